//! A leader that is half dead gives way, and clients of the other nodes go on. All times are simulated.

use super::Run;
use super::refusal_tests::{ask_once, led_with};
use ringkv_base::time::Mono;
use ringkv_io::sim::MachineId;
use ringkv_io::{Class, Task};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

const GAP_MAX: Duration = Duration::from_secs(2);

/// What a client sees that writes without a pause.
#[derive(Default)]
struct Writer {
    written: Cell<u64>,
    /// Writes that were answered by an error.
    refused: Cell<u64>,
    last_written: Cell<Mono>,
    longest_gap: Cell<Duration>,
}

impl Writer {
    fn start(run: &Run) -> Rc<Writer> {
        let (writer, watcher) = (Rc::new(Writer::default()), run.sites[0].1.clone());
        writer.last_written.set(run.world.now());
        let seen = writer.clone();
        drop(watcher.io.clone().spawn(Class::Foreground, async move {
            for number in 0..u64::MAX {
                let value: String = (0..60).map(|_| format!("{:016x}", watcher.io.random_u64())).collect();
                match ask_once(&watcher, format!("set k{number} {value}\r\n")).await {
                    Some(answer) if answer == b"+OK\r\n" => {
                        let now = watcher.io.now();
                        seen.longest_gap.update(|gap| gap.max(now.since(seen.last_written.replace(now))));
                        seen.written.update(|count| count + 1);
                    }
                    _ => seen.refused.update(|count| count + 1),
                }
                watcher.io.sleep(Duration::from_millis(if seen.refused.get() > 20 { 500 } else { 10 })).await;
            }
        }));
        writer
    }

    /// The longest time without a write, up to now.
    fn gap(&self, run: &Run) -> Duration {
        self.longest_gap.get().max(run.world.now().since(self.last_written.get()))
    }
}

fn machine(run: &Run, node: u64) -> MachineId {
    run.nodes[node as usize - 1].machine.id
}

fn hang(run: &Run, node: u64, hangs: bool) {
    run.world.faults(machine(run, node), |faults| faults.disk_hangs = hangs);
}

fn fill(run: &Run, node: u64) {
    run.world.set_capacity(machine(run, node), run.world.disk_bytes(machine(run, node)));
}

fn term(run: &Run) -> Option<u64> {
    run.sites[0].1.leader().map(|leader| leader.term)
}

/// The fault strikes the leader under load, with several seeds and at several moments. Exactly one other leader follows, in time.
fn leader_gives_way(fault: fn(&Run, u64)) {
    for seed in 1..=4 {
        let (mut run, leader) = led_with(seed);
        let writer = Writer::start(&run);
        run.pass(300 + 70 * seed).unwrap();
        fault(&run, leader);
        run.wait("the sick leader stays", |run| run.sites[0].1.leader().is_some_and(|next| next.node != leader)).unwrap();
        let next = term(&run);
        run.pass(4_000).unwrap();
        assert!(writer.gap(&run) < GAP_MAX, "seed {seed}: no write for {:?}", writer.gap(&run));
        assert_eq!(term(&run), next, "seed {seed}: the sick node has disturbed the next leader");
        run.world.end();
    }
}

#[test]
#[ignore = "full tier"]
fn a_leader_whose_disk_hangs_gives_way() {
    leader_gives_way(|run, node| hang(run, node, true));
}

#[test]
#[ignore = "full tier"]
fn a_leader_whose_disk_is_full_gives_way() {
    leader_gives_way(fill);
}

#[test]
#[ignore = "full tier"]
fn a_leader_behind_a_firewall_gives_way() {
    leader_gives_way(|run, node| run.world.firewall(machine(run, node), true));
}

#[test]
#[ignore = "full tier"]
fn a_leader_that_is_heard_and_hears_nothing_gives_way() {
    leader_gives_way(|run, node| (1..=3).filter(|other| *other != node).for_each(|it| run.world.cut(machine(run, it), machine(run, node))));
}

#[test]
#[ignore = "full tier"]
fn a_leader_to_which_no_other_node_can_connect_gives_way() {
    leader_gives_way(|run, leader| run.nodes.iter().for_each(|node| node.machine.blocked_leader.set(Some(leader))));
}

#[test]
fn a_leader_stays_if_only_one_node_cannot_connect_to_it() {
    let (mut run, leader) = led_with(1);
    let first = term(&run);
    run.nodes[leader as usize % 3].machine.blocked_leader.set(Some(leader));
    run.pass(3_000).unwrap();
    assert_eq!(term(&run), first);
    run.world.end();
}

#[test]
fn leadership_stays_if_all_disks_stall_together() {
    let (mut run, _) = led_with(1);
    let (writer, first) = (Writer::start(&run), term(&run));
    for _ in 0..4 {
        run.pass(300).unwrap();
        (1..=3).for_each(|node| hang(&run, node, true));
        run.pass(3_000).unwrap();
        (1..=3).for_each(|node| hang(&run, node, false));
    }
    run.pass(300).unwrap();
    assert_eq!((term(&run), writer.refused.get()), (first, 0));
    run.world.end();
}

#[test]
#[ignore = "full tier"]
fn leadership_stays_if_all_disks_are_full() {
    let (mut run, _) = led_with(1);
    let (writer, first) = (Writer::start(&run), term(&run));
    (1..=3).for_each(|node| fill(&run, node));
    run.wait("no write is refused", |_| writer.refused.get() > 0).unwrap();
    run.pass(3_000).unwrap();
    let settled = term(&run);
    assert!(settled <= first.map(|term| term + 2), "the replicas notice within a second of each other, and yet the term is {settled:?}");
    run.pass(70_000).unwrap();
    assert_eq!(term(&run), settled);
    let deleting = ask_once(&run.sites[0].1, "del k0\r\n".to_owned());
    run.wait("a delete hangs", |_| deleting.is_done()).unwrap();
    assert_eq!(deleting.take_result(), Some(Some(b":1\r\n".to_vec())));
    run.world.end();
}

#[test]
fn writes_are_refused_while_the_disks_of_both_followers_are_full() {
    let (mut run, leader) = led_with(1);
    let writer = Writer::start(&run);
    let followers: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    followers.iter().for_each(|node| fill(&run, *node));
    run.wait("writes hang", |_| writer.refused.get() > 10).unwrap();
    let written = writer.written.get();
    run.world.set_capacity(machine(&run, followers[0]), u64::MAX);
    run.wait("writes do not resume", |_| writer.written.get() > written + 10).unwrap();
    run.world.end();
}

#[test]
fn writers_are_let_go_if_the_disks_of_both_followers_hang_for_long() {
    let (mut run, leader) = led_with(1);
    let writer = Writer::start(&run);
    (1..=3).filter(|node| *node != leader).for_each(|node| hang(&run, node, true));
    run.pass(14_000).unwrap();
    assert!(writer.refused.get() > 0, "the writer still waits");
    assert!(run.sites[0].1.trouble().contains("the disk hangs at"), "{}", run.sites[0].1.trouble());
    let written = writer.written.get();
    (1..=3).for_each(|node| hang(&run, node, false));
    run.wait("writes do not resume", |_| writer.written.get() > written).unwrap();
    run.world.end();
}

/// The group cannot move back while an owner is dead. Clients that connect anew look for its leader only among the owners.
#[test]
fn a_leader_whose_move_is_cancelled_hands_over_to_an_owner() {
    let (mut run, _) = led_with(1);
    run.is_flip_held = true;
    run.place(vec![1, 2, 3], vec![3, 4, 5]);
    run.wait("the databases do not move", |run| run.sites[0].1.has_moved(&run.placement)).unwrap();
    run.nodes[2].stop();
    run.wait("no newcomer leads", |run| run.sites[0].1.leader().is_some_and(|leader| leader.node > 3)).unwrap();
    run.nodes[2].is_wanted = true;
    run.nodes[0].fall(true);
    run.pass(3_000).unwrap();
    run.place(vec![1, 2, 3], vec![1, 2, 3]);
    run.wait("no owner leads", |run| run.sites[0].1.leader().is_some_and(|leader| leader.node == 3)).unwrap();
    let writer = Writer::start(&run);
    run.wait("no write is answered", |_| writer.written.get() > 0).unwrap();
}

#[test]
#[ignore = "full tier"]
fn a_follower_that_needs_a_copy_gets_it_while_the_other_follower_stores_nothing() {
    let (mut run, leader) = led_with(1);
    let (lagging, other) = (leader as usize % 3, (leader as usize + 1) % 3);
    let writer = Writer::start(&run);
    run.nodes[lagging].fall(false);
    run.pass(15_000).unwrap();
    hang(&run, other as u64 + 1, true);
    run.pass(100).unwrap();
    let written = writer.written.get();
    run.nodes[lagging].is_wanted = true;
    run.pass(10_000).unwrap();
    assert!(writer.written.get() > written, "two of three replicas run, and no write is answered");
    run.world.end();
}

/// Begins to store a value that takes most of a segment of the log.
fn set_large(run: &Run, key: u64) -> Task<Option<Vec<u8>>> {
    ask_once(&run.sites[0].1, format!("eval return(redis.call('set',KEYS[1],string.rep('v',300000))) 1 k{key}\r\n"))
}

/// A young log has no spare segment. So it accepts writes before it finds that the disk is full, and can never store them.
#[test]
fn a_leader_whose_log_closes_on_a_full_disk_starts_again() {
    let (mut run, leader) = led_with(1);
    let first = set_large(&run, 0);
    run.world.run_until(Duration::from_secs(10), || first.is_done());
    fill(&run, leader);
    let _stuck = Vec::from_iter((0..8).map(|key| set_large(&run, key)));
    run.wait("the full leader stays", |run| run.sites[0].1.leader().is_some_and(|next| next.node != leader)).unwrap();
    run.pass(2_000).unwrap();
    run.world.set_capacity(machine(&run, leader), u64::MAX);
    run.nodes[leader as usize % 3].fall(false);
    let writer = Writer::start(&run);
    run.wait("the former leader makes no majority", |_| writer.written.get() > 0).unwrap();
    run.world.end();
}

/// The followers make files slowly, so their flushes fall behind and their logs fill up. An entry that they drop would come again only
/// with a heartbeat, after up to 400 ms.
#[test]
#[ignore = "full tier"]
fn followers_whose_logs_wait_for_a_flush_need_no_entry_twice() {
    let (mut run, leader) = led_with(1);
    (1..=3).filter(|node| *node != leader).for_each(|node| run.world.faults(machine(&run, node), |faults| faults.name_us = 2_000));
    for key in 0..30 {
        let write = set_large(&run, key);
        run.world.run_until(Duration::from_millis(200), || write.is_done());
        assert_eq!(write.take_result(), Some(Some(b"+OK\r\n".to_vec())), "write {key}");
    }
    run.pass(0).unwrap();
    run.world.end();
}
