//! A leader whose followers are both killed.

use super::{Run, Setup};
use crate::io::Class;

#[test]
fn a_leader_that_is_left_alone_takes_no_new_clients_and_soon_lets_its_own_go() -> Result<(), String> {
    let mut run = Run::new(&Setup::of(1, None));
    let gateway = run.sites[0].1.clone();
    let finding = gateway.clone();
    drop(gateway.io.spawn(Class::Foreground, async move { finding.find().await }));
    run.wait("nobody leads", |_| gateway.leader().is_some())?;
    run.pass(1_000)?;
    let leader = gateway.leader().ok_or("the leader is gone")?.node;
    let others: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    others.iter().for_each(|node| run.nodes[*node as usize - 1].fall(false));

    run.pass(200)?;
    assert_eq!(gateway.leader(), None, "a new client would wait at a leader that cannot answer");
    run.pass(1_300)?;
    assert!(gateway.is_down() && gateway.trouble().ends_with(&format!("no answer from {}, {}", others[0], others[1])));
    assert!(run.history.timeline.borrow().iter().any(|line| line.contains("it hears no majority")));

    run.nodes[others[0] as usize - 1].is_wanted = true;
    run.wait("two nodes elect nobody", |_| gateway.leader().is_some())?;
    run.world.end();
    Ok(())
}
