//! A directed test for each planted bug of forgetting (rules G1 to G4, and M2). The steps use one key and the replicas 0, 1 and 2.

use crate::repair::Question;
use crate::repair::forget::{self, Planted};
use crate::repair::world::{Body, LAG_MS, Packet, World};
use ringkv_base::prng::seeds;

const KEY: u64 = 1;
const DELETE: u64 = 0;
const PUT: u64 = 2;
const ALL: &[usize] = &[0, 1, 2];
const LOST: &str = "an acknowledged value is lost";
const BACK: &str = "a deleted value is back";

/// The steps that show a bug, and the promise that it breaks.
fn case(bug: Planted) -> (fn(&mut World), &'static str) {
    match bug {
        Planted::DropWithoutFence => (a_put_arrives_between_comparison_and_floor, LOST),
        Planted::FloorLocalOnly => (the_leader_has_missed_a_put, LOST),
        Planted::RepairCopyBelowFloor => (copies_of_an_old_session_arrive_again, BACK),
        Planted::AbsentIsVersionZero => (one_replica_keeps_a_tombstone_that_the_others_drop, "a session never found all equal"),
        Planted::FloorNotInherited => (an_old_hint_reaches_two_new_owners, BACK),
    }
}

#[test]
fn each_planted_bug_breaks_its_promise() {
    for bug in crate::coordinator::Planted::ALL.iter().filter_map(|bug| Planted::of(Some(*bug))) {
        let (steps, promise) = case(bug);
        let verdict = |seed, planted| {
            let mut world = World::new(seed, planted);
            steps(&mut world);
            // The read must ask the two other owners.
            world.crash(0);
            world.read_checked(KEY).and_then(|()| world.check_sessions())
        };
        for seed in seeds(1) {
            assert_eq!(verdict(seed, None), Ok(()), "without {bug:?}");
            let broken = verdict(seed, Some(bug));
            assert!(broken.as_ref().is_err_and(|why| why.starts_with(promise)), "with {bug:?}: {broken:?}");
        }
    }
}

/// Returns the messages to the replicas that the write does not reach.
fn write(world: &mut World, kind: u64, reaches: &[usize]) -> Vec<Packet> {
    world.write(0, KEY, kind);
    world.settle_except(|packet| !reaches.contains(&packet.to))
}

/// Runs a session that covers all writes so far, and drops the dead. Returns the messages that were held back.
fn session(world: &mut World, leader: usize, is_held: impl FnMut(&Packet) -> bool) -> Vec<Packet> {
    world.wait(2 * LAG_MS);
    world.start_forgetting(leader);
    let held = world.settle_except(is_held);
    for at in world.everybody() {
        world.drop_dead(at);
    }
    held
}

fn is_floor(packet: &Packet) -> bool {
    matches!(&packet.body, Body::Forget(message) if message.body == forget::Body::Floor)
}

fn a_put_arrives_between_comparison_and_floor(world: &mut World) {
    let puts = write(world, PUT, &[]);
    let floors = session(world, 0, is_floor);
    world.net.extend(puts.into_iter().filter(|put| put.to != 2).chain(floors));
    world.settle();
}

fn the_leader_has_missed_a_put(world: &mut World) {
    write(world, PUT, &[0, 1]);
    session(world, 2, |_| false);
}

fn copies_of_an_old_session_arrive_again(world: &mut World) {
    write(world, PUT, &[0]);
    let mut sent = Vec::new();
    session(world, 0, |packet| {
        sent.push(packet.clone());
        false
    });
    write(world, DELETE, ALL);
    session(world, 0, |_| false);
    world.net = sent;
    world.net.retain(|packet| matches!(&packet.body, Body::Ask(ask) if matches!(ask.question, Question::Push(_))));
    world.settle();
}

fn one_replica_keeps_a_tombstone_that_the_others_drop(world: &mut World) {
    write(world, DELETE, ALL);
    session(world, 0, |packet| is_floor(packet) && packet.to == 2);
    // The leader restarts, so it does not repeat the lost message.
    world.crash(0);
    world.restart(0);
    session(world, 0, |_| false);
}

fn an_old_hint_reaches_two_new_owners(world: &mut World) {
    let Body::Put { cell, .. } = write(world, PUT, &[0, 1]).remove(0).body else { panic!("replica 2 misses the put") };
    write(world, DELETE, ALL);
    session(world, 0, |_| false);
    for old in [1, 2] {
        world.start_move(old);
        world.finish_move();
        world.send(0, world.owners[old], Body::Copy(cell.clone()));
    }
    world.settle();
}
