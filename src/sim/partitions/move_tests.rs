//! A partition of many pages moves, whatever happens in the middle of its copy. A move that stands still says what it waits for.

use super::directed::{Directed, keys};
use crate::cluster::VNODES;
use ringkv_client::Data;
use ringkv_cluster::databases::Placement;
use ringkv_cluster::topology::{Change, Proposal, Topology};
use ringkv_cluster::words::join_words;
use ringkv_wire::command::Level;
use std::time::Duration;

/// A page has 16 cells in the simulator.
const CELLS: i64 = 600;
const FILL: &str = "for n = ARGV[1], ARGV[1] + 49 do redis.call('SET', KEYS[1] .. n, string.rep('x', 200)) end return 1";
const COUNT: &str = "local all = 0 for n = 0, ARGV[1] - 1 do all = all + redis.call('EXISTS', KEYS[1] .. n) end return all";
const PAGES: &str = "partition_copy_pages_total";
/// The node that comes, and the one that goes.
const NEW: usize = 3;
const OLD: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Join,
    Leave,
    Replace,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Restart {
    Nobody,
    Newcomer,
    Leader,
}

/// A cluster that is ready for a change.
struct Planned {
    cluster: Directed,
    words: String,
    /// A hash tag of a partition that `NEW` is to get, and the node that leads it meanwhile.
    tag: String,
    leader: usize,
}

fn plan(kind: Kind) -> Planned {
    let mut cluster = Directed::new(if kind == Kind::Leave { 4 } else { 3 }, 1);
    let (spec, old) = (cluster.run.specs[NEW].clone(), OLD as u64 + 1);
    let (words, change) = match kind {
        Kind::Join => (join_words(&spec), Change::Join(spec)),
        Kind::Leave => (format!("leave {old}"), Change::Leave { node: old }),
        Kind::Replace => (join_words(&spec).replacen("join", &format!("replace {old}"), 1), Change::Replace { dead: old, new: spec }),
    };
    let apply = |to: &Topology, change| to.apply(&Proposal { cluster: to.cluster(), vnodes: VNODES, epoch: to.epoch(), change }).unwrap();
    let after = apply(&apply(&cluster.run.founding, Change::Found), change);
    let new = NEW as u64 + 1;
    let is_suitable = |it: &Placement| it.newcomers().any(|node| node == new) && it.destination.contains(&it.owners[0]);
    let placed = |vnode| Some((vnode, Placement::of_vnode(&after, vnode).filter(is_suitable)?));
    let (vnode, placement) = (0..VNODES).find_map(placed).expect("a partition that comes to the new node");
    let tag = format!("{{{}}}", keys()[vnode as usize]);
    for first in (0..CELLS).step_by(50) {
        cluster.call(0, None, &["eval", FILL, "1", &tag, &first.to_string()]).unwrap();
    }
    if kind == Kind::Replace {
        cluster.kill(OLD);
        cluster.pass(2);
    }
    if kind != Kind::Leave {
        cluster.run.start(NEW);
    }
    Planned { cluster, words, tag, leader: placement.owners[0] as usize - 1 }
}

fn await_rest(cluster: &Directed) {
    cluster.await_that("nothing moves", |it| it.order(0, "status").contains("nothing moves"));
}

fn move_large_partition(kind: Kind, restart: Restart) {
    let Planned { mut cluster, words, tag, leader } = plan(kind);
    // A page takes longer than a tick, as a real one does.
    cluster.run.world.faults(cluster.machine(NEW), |faults| faults.net_us = 15_000);
    let counter = cluster.count(if leader == 0 { 1 } else { 0 }, format!("{tag}count"), Duration::from_millis(20));
    cluster.order(0, &words);
    if restart != Restart::Nobody {
        cluster.await_that("the copy is under way", |it| it.run.figure(NEW, PAGES) >= 5);
        assert!(cluster.run.figure(NEW, PAGES) < CELLS as u64 / 16, "the copy is over already");
        let node = if restart == Restart::Leader { leader } else { NEW };
        cluster.kill(node);
        cluster.run.start(node);
        cluster.run.world.run_for(Duration::from_millis(200));
    }
    await_rest(&cluster);
    counter.is_stopped.set(true);
    cluster.pass(2);
    // While one owner is dead and another restarts, the partition has no majority.
    let is_excused = |error: &String| (kind, restart) == (Kind::Replace, Restart::Leader) && error.contains("unavailable");
    assert_eq!(counter.errors.borrow().iter().find(|error| !is_excused(error)), None, "{kind:?}, {restart:?}");
    // The newcomer answers from its own data.
    (0..NEW).for_each(|node| cluster.kill(node));
    let ask = |words: &[&str]| cluster.call(NEW, Some(Level::One), words);
    assert_eq!(ask(&["eval_ro", COUNT, "1", &tag, &CELLS.to_string()]), Ok(Data::Number(CELLS)));
    let number = "return tonumber(redis.call('GET', KEYS[1]))";
    assert_eq!(ask(&["eval_ro", number, "1", &counter.key]), Ok(Data::Number(counter.acknowledged.get())));
}

#[test]
fn a_partition_of_many_pages_moves_under_writes() {
    for kind in [Kind::Join, Kind::Leave, Kind::Replace] {
        move_large_partition(kind, Restart::Nobody);
    }
}

#[test]
fn a_partition_moves_although_a_node_restarts_during_the_copy() {
    for (kind, restart) in [
        (Kind::Join, Restart::Leader),
        (Kind::Leave, Restart::Newcomer),
        (Kind::Replace, Restart::Newcomer),
        (Kind::Replace, Restart::Leader),
    ] {
        move_large_partition(kind, restart);
    }
}

const STALLED: &str = "no progress";

#[test]
fn a_move_without_progress_says_what_it_waits_for() {
    let Planned { mut cluster, words, .. } = plan(Kind::Replace);
    cluster.run.world.faults(cluster.machine(NEW), |faults| faults.net_us = 15_000);
    cluster.order(0, &words);
    cluster.await_that("the copy is under way", |it| it.run.figure(NEW, PAGES) >= 5);
    cluster.run.world.set_capacity(cluster.machine(NEW), 0);
    cluster.pass(55);
    assert!(!cluster.order(0, "status").contains(STALLED));
    cluster.pass(15);
    for node in [0, 1, NEW] {
        let status = cluster.order(node, "status");
        assert!(status.contains(STALLED) && status.contains("the disk of node 4 is full"), "{status}");
    }
    cluster.kill(1);
    cluster.pass(10);
    let status = cluster.order(0, "status");
    assert!(status.contains("node 2 does not answer") && status.contains("no leader"), "{status}");
    cluster.kill(NEW);
    cluster.pass(10);
    let status = cluster.order(0, "status");
    assert!(status.contains("plain data of vnodes 0, 1, 2 and 13 more is not copied to node 4"), "{status}");
    let logged = cluster.run.said.lock().unwrap().iter().filter(|line| line.starts_with("node 1:") && line.contains(STALLED)).count();
    assert_eq!(logged, 1);
    cluster.run.world.set_capacity(cluster.machine(NEW), u64::MAX);
    [1, NEW].into_iter().for_each(|node| cluster.run.start(node));
    await_rest(&cluster);
    assert!(!cluster.order(0, "status").contains(STALLED));
}
