//! Clients that cannot be served are told why, and soon.

use super::{Run, Setup};
use crate::io::Class;
use crate::shard::common::gateway::Gateway;
use crate::shard::common::upstream::{Stranded, Upstream};
use crate::wire::relay::Introduction;
use std::rc::Rc;

/// A cluster without faults, and the node that leads it.
fn led() -> (Run, u64) {
    let mut run = Run::new(&Setup::of(1, None));
    let gateway = run.sites[0].1.clone();
    watch(&gateway);
    run.wait("nobody leads", |_| gateway.leader().is_some()).unwrap();
    run.pass(1_000).unwrap();
    (run, gateway.leader().expect("it still leads").node)
}

fn watch(gateway: &Rc<Gateway>) {
    let watching = gateway.clone();
    drop(gateway.io.spawn(Class::Foreground, async move { watching.find().await }));
}

#[test]
fn a_leader_that_is_left_alone_takes_no_new_clients_and_soon_lets_its_own_go() {
    let (mut run, leader) = led();
    let gateway = run.sites[0].1.clone();
    let others: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    others.iter().for_each(|node| run.nodes[*node as usize - 1].fall(false));

    run.pass(200).unwrap();
    assert_eq!(gateway.leader(), None, "a new client would wait at a leader that cannot answer");
    run.pass(1_500).unwrap();
    assert!(gateway.is_down() && gateway.trouble().ends_with(&format!("no answer from {}, {}", others[0], others[1])));
    assert!(run.history.timeline.borrow().iter().any(|line| line.contains("it hears no majority")));

    run.nodes[others[0] as usize - 1].is_wanted = true;
    run.wait("two nodes elect nobody", |_| gateway.leader().is_some()).unwrap();
    run.world.end();
}

#[test]
fn a_node_whose_clock_is_far_off_says_so_at_once() {
    let (mut run, _) = led();
    let (machine, gateway) = run.sites[0].clone();
    let mut connect = |clock_off_ms| {
        machine.set_clock_off(clock_off_ms);
        let mut upstream = Upstream::new(&gateway, Introduction::default());
        let connecting = gateway.io.spawn(Class::Foreground, async move { upstream.connect().await });
        run.pass(100).unwrap();
        connecting.take_result()
    };
    assert_eq!(connect(2_000), Some(Ok(())), "the leader's clock is the one that counts");
    assert_eq!(connect(-3_600_000), Some(Err(Stranded::NoLeader)));
    assert_eq!(gateway.trouble(), "its clock is off");
    assert_eq!(connect(0), Some(Ok(())));
    run.world.end();
}
