//! Changes are cancelled while a Raft group and its vnode have different nodes.

use crate::cluster::air::Air;
use crate::cluster::operator::{ADVISED, CANCEL, LEAVE};
use crate::cluster::{Run, STUCK, VNODES};
use crate::databases::{Talk, lines};
use ringkv_io::sim::Faults;
use std::time::Duration;

pub(super) fn ask_first_node(run: &Run, line: &'static str) -> String {
    let node = run.redis_ports()()[0];
    run.world.run_task(run.world.add_machine(Faults::default()), STUCK, move |io| async move {
        Talk::open(&io, node).await.unwrap().ask(&lines(&[line])).await.unwrap().concat().concat()
    })
}

#[test]
#[ignore = "full tier"]
fn the_missing_copies_are_made_and_the_group_then_survives_a_lost_node() {
    let mut run = Run::without_faults(1, None, 3, 1);
    run.found_with(2, VNODES);
    run.air = Some(Air::draw(&run.world, &mut run.prng, false));
    run.boot_with_groups();
    assert_eq!(ask_first_node(&run, "incr count"), ":1");
    run.order_join(2);
    // The newcomer's disk is so slow that the group moves last.
    run.world.faults(run.nodes[2].machine, |faults| faults.sync_us = 20_000);
    run.world.run_until(STUCK, || (1..VNODES as usize).contains(&run.operator.known().moving().len()));
    run.order("cancel".to_owned(), CANCEL);
    run.world.run_until(STUCK, || run.operator.is_idle());
    let cancelled = run.operator.known();
    assert_eq!((cancelled.nodes().len(), cancelled.replicas(0, 3).owners.len()), (3, 2));

    run.await_moves().unwrap();
    run.fall(1, true);
    run.world.run_for(Duration::from_secs(5));
    assert_eq!(ask_first_node(&run, "incr count"), ":2");
}

#[test]
#[ignore = "full tier"]
fn a_move_that_waits_for_a_group_to_return_to_a_dead_owner_says_so() {
    let mut run = Run::without_faults(1, None, 5, 1);
    run.air = Some(Air::draw(&run.world, &mut run.prng, false));
    run.boot_with_groups();
    assert_eq!(ask_first_node(&run, "incr count"), ":1");
    let owners = Vec::from_iter(run.operator.known().replicas(0, 3).owners.iter().map(|at| usize::from(*at)));
    run.bury(owners[2]);
    run.world.run_for(Duration::from_secs(5));
    // The group moves with its leader's help alone. The vnode needs both living owners.
    let status = run.say("status").unwrap();
    let follower = owners[usize::from(status.contains(&format!("node {} leads the databases", owners[0] + 1)))];
    let takers = Vec::from_iter((0..5).filter(|node| !owners.contains(node)).map(|node| run.nodes[node].machine));
    takers.iter().for_each(|taker| run.world.cut(*taker, run.nodes[follower].machine));
    run.order(format!("leave {}", owners[2] + 1), LEAVE);
    run.world.run_for(Duration::from_secs(15));
    assert!(run.operator.known().moving().any(|vnode| vnode == 0));
    run.order("cancel".to_owned(), CANCEL);
    run.world.run_until(STUCK, || run.operator.is_idle());
    takers.iter().for_each(|taker| run.world.heal(*taker, run.nodes[follower].machine));
    run.world.run_for(Duration::from_secs(5));

    run.order(format!("leave {}", follower + 1), LEAVE);
    run.world.run_for(Duration::from_secs(30));
    let status = run.say("status").unwrap();
    assert!(status.contains("say ringkv cluster cancel, replace that node or let it leave"), "{status}");
    run.await_moves().unwrap();
    assert!(run.outcome.faults.contains_key(ADVISED));
}

#[test]
#[ignore = "full tier"]
fn a_move_that_has_lost_most_members_is_not_advised_to_be_cancelled() {
    let mut run = Run::without_faults(1, None, 3, 1);
    run.found_with(2, VNODES);
    run.air = Some(Air::draw(&run.world, &mut run.prng, false));
    run.boot_with_groups();
    run.order_join(2);
    run.world.faults(run.nodes[2].machine, |faults| faults.sync_us = 20_000);
    run.world.run_until(STUCK, || run.operator.known().moving().len() > 0);
    run.bury(1);
    run.world.run_for(Duration::from_secs(10));
    let status = run.say("status").unwrap();
    assert!(status.contains("ringkv cluster plan lost 2\n") && !status.contains("cluster cancel"), "{status}");
}
