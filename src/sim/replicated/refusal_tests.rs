//! Clients that cannot be served are told why, and soon.

use super::{Planted, Run, Setup, port};
use crate::partitions::deadly_tests::{DEADLY_SCRIPT, next_victim};
use ringkv_io::{Class, Task};
use ringkv_peers::watcher::LeaderWatcher;
use std::rc::Rc;
use std::time::Duration;

/// A cluster without faults, and the node that leads it.
fn led() -> (Run, u64) {
    led_with(1)
}

pub(super) fn led_with(seed: u64) -> (Run, u64) {
    led_with_bug(seed, None)
}

pub(super) fn led_with_bug(seed: u64, planted: Option<Planted>) -> (Run, u64) {
    let mut run = Run::new(&Setup::of(seed, planted));
    let watcher = run.sites[0].1.clone();
    watch(&watcher);
    run.wait("nobody leads", |_| watcher.leader().is_some()).unwrap();
    run.pass(1_000).unwrap();
    (run, watcher.leader().expect("it still leads").node)
}

fn watch(watcher: &Rc<LeaderWatcher>) {
    let watching = watcher.clone();
    drop(watcher.io.spawn(Class::Foreground, async move { watching.find().await }));
}

#[test]
fn an_election_is_not_reported_as_a_lost_majority() {
    let (mut run, leader) = led();
    let watcher = run.sites[0].1.clone();
    run.nodes[leader as usize - 1].fall(false);
    run.wait("the dead leader still answers", |_| watcher.is_missing(leader)).unwrap();
    assert_eq!(watcher.trouble(), format!("the databases have no leader yet; no answer from {leader}"));
    run.world.end();
}

#[test]
fn a_leader_that_is_left_alone_takes_no_new_clients_and_soon_lets_its_own_go() {
    let (mut run, leader) = led();
    let watcher = run.sites[0].1.clone();
    let others: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    others.iter().for_each(|node| run.nodes[*node as usize - 1].fall(false));

    run.pass(200).unwrap();
    assert_eq!(watcher.leader(), None, "a new client would wait at a leader that cannot answer");
    run.pass(1_500).unwrap();
    assert!(watcher.is_down() && watcher.trouble().ends_with(&format!("no answer from {}, {}", others[0], others[1])));
    assert!(run.history.timeline.borrow().iter().any(|line| line.contains("it hears no majority")));

    run.nodes[others[0] as usize - 1].is_wanted = true;
    run.wait("two nodes elect nobody", |_| watcher.leader().is_some()).unwrap();
    run.world.end();
}

#[test]
fn a_node_whose_clock_is_far_off_says_so_at_once() {
    let (mut run, _) = led();
    let (machine, watcher) = run.sites[0].clone();
    let mut connect = |clock_off_ms| {
        machine.set_clock_off(clock_off_ms);
        let connecting = ask_once(&watcher, "exists a\r\n".to_owned());
        run.pass(200).unwrap();
        connecting.take_result()
    };
    assert_eq!(connect(2_000), Some(Some(b":0\r\n".to_vec())), "the leader's clock is the one that counts");
    assert_eq!(connect(-3_600_000), Some(Some(b"-CLUSTERDOWN its clock is off\r\n".to_vec())));

    assert_eq!(connect(0), Some(Some(b":0\r\n".to_vec())));
    run.world.end();
}

/// Node 3 founds the databases, so at first no other node has a log.
#[test]
fn a_founder_whose_clock_is_off_passes_its_log_on() {
    for (seed, off_ms) in [(1, -2_000), (2, 2_000), (3, -2_000)] {
        let mut run = Run::new(&Setup::of(seed, None));
        run.nodes[2].machine.set_clock_off(off_ms);
        let watcher = run.sites[0].1.clone();
        watch(&watcher);
        run.pass(8_000).unwrap();
        assert!(watcher.leader().is_some_and(|leader| leader.node != 3), "{:#?}", run.history.timeline.borrow());
        let written = ask_once(&watcher, "incr a\r\n".to_owned());
        run.pass(1_000).unwrap();
        assert_eq!(written.take_result(), Some(Some(b":1\r\n".to_vec())));
        run.world.end();
    }
}

#[test]
fn a_node_whose_clock_is_off_passes_on_a_write_that_the_only_other_node_lacks() {
    let (mut run, leader) = led();
    let (watcher, leader) = (run.sites[0].1.clone(), leader as usize - 1);
    let (skewed, behind) = ((leader + 1) % 3, (leader + 2) % 3);
    run.nodes[behind].fall(false);
    let first = ask_once(&watcher, "incr a\r\n".to_owned());
    run.wait("two nodes take no write", |_| first.is_done()).unwrap();
    run.nodes[skewed].machine.set_clock_off(2_000);
    run.nodes[leader].fall(false);
    run.nodes[behind].is_wanted = true;
    run.pass(8_000).unwrap();
    let second = ask_once(&watcher, "incr a\r\n".to_owned());
    run.pass(1_000).unwrap();
    assert_eq!(second.take_result(), Some(Some(b":2\r\n".to_vec())));
    run.world.end();
}

/// The follower has started often, so its leases have high generations. On its empty folder they begin anew.
#[test]
fn a_leader_serves_with_a_follower_that_has_healed() {
    let (mut run, leader) = led();
    let watcher = run.sites[0].1.clone();
    let (healed, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    for _ in 0..4 {
        restart(&mut run, healed as usize - 1);
        run.pass(1_500).unwrap();
    }
    let before = watcher.leader();
    run.nodes[healed as usize - 1].lose_disk();
    run.place(vec![leader, third], vec![1, 2, 3]);
    run.wait("the node does not heal", |run| run.placement.owners.len() == 3).unwrap();
    run.pass(3_000).unwrap();
    assert_eq!(watcher.leader(), before);
    run.nodes[third as usize - 1].fall(false);
    run.pass(3_000).unwrap();
    let written = ask_once(&watcher, "incr a\r\n".to_owned());
    run.pass(1_000).unwrap();
    assert_eq!(written.take_result(), Some(Some(b":1\r\n".to_vec())));
    run.world.end();
}

/// Sends a request over a new connection. The task ends with the reply, unless the connection ends first.
pub(super) fn ask_once(watcher: &Rc<LeaderWatcher>, request: String) -> Task<Option<Vec<u8>>> {
    let io = watcher.io.clone();
    watcher.io.spawn(Class::Foreground, async move { port::connect(&io).await.exchange(request.as_bytes(), 1, None).await })
}

/// The node is started again at once.
fn restart(run: &mut Run, node: usize) {
    run.nodes[node].fall(true);
    run.world.run_for(Duration::from_millis(1));
    run.nodes[node].is_wanted = true;
    run.nodes[node].keep_alive().unwrap();
}

#[test]
fn a_request_ends_at_most_two_leaders() {
    let (mut run, _) = led();
    let watcher = run.sites[0].1.clone();
    let (deadly, mut crashes) = (ask_once(&watcher, format!("eval '{DEADLY_SCRIPT}' 0\r\n")), 0);
    while !deadly.is_done() && crashes < 4 {
        if let Some(victim) = next_victim(&run.world, Duration::from_millis(50)) {
            crashes += 1;
            let node = run.nodes.iter().position(|node| node.machine.id == victim).expect("only nodes run scripts");
            restart(&mut run, node);
        }
        run.nodes.iter_mut().for_each(|node| node.keep_alive().unwrap());
    }
    assert_eq!((crashes, deadly.take_result()), (2, Some(None)));
    let harmless = ask_once(&watcher, "incr a\r\n".to_owned());
    run.wait("the cluster does not recover", |_| harmless.is_done()).unwrap();
    assert_eq!(harmless.take_result(), Some(Some(b":1\r\n".to_vec())));
    run.world.end();
}

#[test]
fn a_client_that_only_waits_outlives_any_number_of_leaders() {
    let (mut run, _) = led();
    let watcher = run.sites[0].1.clone();
    let waiting = ask_once(&watcher, "blpop queue 0\r\n".to_owned());
    for _ in 0..3 {
        run.pass(1_000).unwrap();
        let leader = watcher.leader().expect("somebody leads");
        restart(&mut run, leader.node as usize - 1);
        run.wait("nobody takes over", |_| watcher.leader().is_some_and(|next| next.term > leader.term)).unwrap();
    }
    let _pushing = ask_once(&watcher, "rpush queue job\r\n".to_owned());
    run.wait("the client gets nothing", |_| waiting.is_done()).unwrap();
    assert_eq!(waiting.take_result(), Some(Some(b"*2\r\n$5\r\nqueue\r\n$3\r\njob\r\n".to_vec())));
    run.world.end();
}
