//! A large partition moves, whatever happens in the middle of its copy. A move that stands still says what it waits for.

use super::directed::{Directed, UNKNOWN, keys};
use ringkv_client::Data;
use ringkv_cluster::topology::words::join_words;
use ringkv_wire::command::Level;
use std::time::Duration;

/// Keys for each hash tag.
const CELLS: i64 = 50;
const FILL: &str = "for n = 0, ARGV[1] - 1 do redis.call('SET', KEYS[1] .. n, string.rep(redis.sha1hex(KEYS[1] .. n), 5)) end return 1";
const COUNT: &str = "local all = 0 for n = 0, ARGV[1] - 1 do all = all + redis.call('EXISTS', KEYS[1] .. n) end return all";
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

/// A cluster with data, and the words that change it.
fn plan(kind: Kind) -> (Directed, String) {
    let mut cluster = if kind == Kind::Leave { Directed::new(4, 1) } else { Directed::joinable() };
    let (join, old) = (join_words(&cluster.run.specs[NEW]), OLD + 1);
    let words = match kind {
        Kind::Join => join,
        Kind::Leave => format!("leave {old}"),
        Kind::Replace => join.replacen("join", &format!("replace {old}"), 1),
    };
    for key in keys() {
        cluster.call(0, None, &["eval", FILL, "1", &format!("{{{key}}}"), &CELLS.to_string()]).unwrap();
    }
    if kind == Kind::Replace {
        cluster.kill(OLD);
        cluster.pass(2);
    }
    if kind != Kind::Leave {
        cluster.run.start(NEW);
        cluster.pass(2);
    }
    // A copy takes longer than a tick, as a real one does.
    cluster.run.world.faults(cluster.machine(NEW), |faults| faults.net_us = 15_000);
    (cluster, words)
}

fn await_rest(cluster: &Directed) {
    cluster.await_that("nothing moves", |it| it.order(1, "status").contains("nothing moves"));
}

fn await_copy(cluster: &Directed) {
    let before = cluster.run.world.disk_bytes(cluster.machine(NEW));
    cluster.await_that("the copy is under way", |it| it.run.world.disk_bytes(it.machine(NEW)) > before + 30_000);
    assert!(!cluster.order(1, "status").contains("nothing moves"), "the copy is over already");
}

fn move_large_partition(kind: Kind, restart: Restart) {
    let (mut cluster, words) = plan(kind);
    let counters = Vec::from_iter(keys().iter().take(4).map(|key| cluster.count(1, format!("{{{key}}}count"), Duration::from_millis(50))));
    cluster.order(0, &words);
    if restart != Restart::Nobody {
        await_copy(&cluster);
        let node = if restart == Restart::Leader { 0 } else { NEW };
        cluster.kill(node);
        cluster.run.start(node);
        cluster.run.world.run_for(Duration::from_millis(200));
    }
    await_rest(&cluster);
    counters.iter().for_each(|counter| counter.is_stopped.set(true));
    cluster.pass(2);
    // While one owner is dead and another restarts, a partition has no majority. A write under way may pass its deadline.
    let is_excused =
        |error: &String| (kind, restart) == (Kind::Replace, Restart::Leader) && (error.contains("unavailable") || error.contains(UNKNOWN));
    for counter in &counters {
        assert_eq!(counter.errors.borrow().iter().find(|error| !is_excused(error)), None, "{kind:?}, {restart:?}");
    }
    // As one of three nodes, the newcomer answers from its own data.
    if kind != Kind::Join {
        cluster.pass(10);
        (0..NEW).for_each(|node| cluster.kill(node));
    }
    let ask = |words: &[&str]| cluster.call(NEW, Some(Level::One), words);
    for key in keys() {
        assert_eq!(ask(&["eval_ro", COUNT, "1", &format!("{{{key}}}"), &CELLS.to_string()]), Ok(Data::Number(CELLS)));
    }
    for counter in &counters {
        let number = "return tonumber(redis.call('GET', KEYS[1]))";
        assert_eq!(ask(&["eval_ro", number, "1", &counter.key]), Ok(Data::Number(counter.acknowledged.get())));
    }
}

#[test]
#[ignore = "full tier"]
fn a_large_partition_moves_under_writes() {
    for kind in [Kind::Join, Kind::Leave, Kind::Replace] {
        move_large_partition(kind, Restart::Nobody);
    }
}

#[test]
#[ignore = "full tier"]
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

/// The newcomer gets its votes before any vnode flips. With a dead owner, its groups have no majority without it.
#[test]
#[ignore = "full tier"]
fn a_cancelled_join_takes_no_majority_from_a_group() {
    let mut cluster = Directed::joinable();
    cluster.run.start(NEW);
    cluster.kill(OLD);
    cluster.pass(3);
    cluster.order(0, &join_words(&cluster.run.specs[NEW]));
    // The newcomer gets no plain data, so no vnode flips.
    cluster.run.world.cut(cluster.machine(NEW), cluster.machine(0));
    cluster.pass(3);
    assert!(cluster.order(0, "status").contains("moving: 0 of"));
    assert!(cluster.try_order(0, "cancel").unwrap_err().contains("nodes 3, 4 are down"));
    assert!(cluster.order(1, "cancel").contains("node 4 has data and stays"));
    cluster.run.world.heal(cluster.machine(NEW), cluster.machine(0));
    cluster.pass(10);
    cluster.order(1, "leave 4");
    await_rest(&cluster);
    for key in keys() {
        assert_eq!(cluster.call(0, None, &["incr", &key]), Ok(Data::Number(1)));
    }
}

const STALLED: &str = "no progress";

#[test]
#[ignore = "full tier"]
fn a_move_without_progress_says_what_it_waits_for() {
    let (mut cluster, words) = plan(Kind::Replace);
    cluster.order(0, &words);
    await_copy(&cluster);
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
    assert!(status.contains("plain data of vnodes 0, 2, 7 is not copied to node 4"), "{status}");
    let logged = cluster.run.said.lock().unwrap().iter().filter(|line| line.starts_with("node 1:") && line.contains(STALLED)).count();
    assert_eq!(logged, 1);
    cluster.run.world.set_capacity(cluster.machine(NEW), u64::MAX);
    [1, NEW].into_iter().for_each(|node| cluster.run.start(node));
    cluster.pass(1);
    await_rest(&cluster);
    assert!(!cluster.order(0, "status").contains(STALLED));
}
