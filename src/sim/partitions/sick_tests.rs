//! Leaders that cannot work resign, and the other nodes serve their partitions within two seconds of simulated time.

use super::directed::{Counter, Directed, keys};
use ringkv_client::Data;
use std::rc::Rc;
use std::time::Duration;

const GAP_MAX: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(100);
/// The node that falls ill.
const SICK: usize = 0;
const ELECTIONS: &str = "partition_terms";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Firewall,
    /// Nothing comes to the node, or nothing leaves it.
    CutInward,
    CutOutward,
    DiskHangs,
    DiskFull,
    DiskFails,
}

fn set(cluster: &Directed, node: usize, fault: Fault, is_on: bool) {
    let (world, machine) = (&cluster.run.world, cluster.machine(node));
    match fault {
        Fault::Firewall => world.firewall(machine, is_on),
        Fault::CutInward | Fault::CutOutward => {
            for other in cluster.run.nodes.iter().map(|node| node.machine).filter(|other| *other != machine) {
                let (from, to) = if fault == Fault::CutInward { (other, machine) } else { (machine, other) };
                if is_on { world.cut(from, to) } else { world.heal(from, to) }
            }
        }
        Fault::DiskHangs => world.faults(machine, |faults| faults.disk_hangs = is_on),
        // Another program takes whatever room the node gives up.
        Fault::DiskFull => world.set_capacity(machine, if is_on { 0 } else { u64::MAX }),
        Fault::DiskFails => world.faults(machine, |faults| faults.write_error_one_in = u64::from(is_on)),
    }
}

/// A client for each partition, spread over these nodes.
fn count_everywhere(cluster: &Directed, nodes: &[usize]) -> Vec<Rc<Counter>> {
    keys().into_iter().zip(nodes.iter().cycle()).map(|(key, node)| cluster.count(*node, key, PAUSE)).collect()
}

fn assert_served(cluster: &Directed, counters: &[Rc<Counter>], fault: Fault) {
    let gap = counters.iter().map(|counter| counter.longest_gap(cluster.run.world.now())).max().unwrap();
    assert!(gap < GAP_MAX, "{fault:?}: a partition took no write for {gap:?}");
    for counter in counters {
        assert_eq!(counter.errors.borrow().first(), None, "{fault:?}: {}", counter.key);
    }
}

/// One node has a fault for a while. Clients of the others go on, and so do its own if it can still talk.
fn survive(founders: usize, cores: u16, fault: Fault) {
    let cluster = Directed::new(founders, cores);
    let has_clients = matches!(fault, Fault::DiskHangs | Fault::DiskFull | Fault::DiskFails);
    let counters = count_everywhere(&cluster, &Vec::from_iter((0..founders).filter(|node| has_clients || *node != SICK)));
    cluster.pass(1);
    let leading = || cluster.leading(SICK);
    let share = leading();
    assert!(share > 0);
    set(&cluster, SICK, fault, true);
    cluster.await_that(&format!("{fault:?}: the sick node has resigned"), |_| leading() == 0);
    cluster.pass(2);
    let terms = cluster.total(ELECTIONS);
    cluster.pass(4);
    assert_eq!((leading(), cluster.total(ELECTIONS)), (0, terms), "{fault:?}: the new leaders are disturbed");
    if matches!(fault, Fault::CutInward | Fault::CutOutward) {
        let asked = cluster.run.world.now();
        assert!(cluster.call(SICK, None, &["set", "key", "1"]).is_err());
        assert!(cluster.run.world.now().since(asked) < PAUSE, "{fault:?}: the refusal is late");
    }
    assert_served(&cluster, &counters, fault);
    counters.iter().for_each(|counter| counter.is_stopped.set(true));
    // A node whose disk has failed needs a restart.
    if fault != Fault::DiskFails {
        set(&cluster, SICK, fault, false);
        // A disk that was sick stays in doubt for a minute.
        cluster.pass(if has_clients { 50 } else { 0 });
        cluster.await_that("the node leads again", |_| leading() == share);
    }
}

#[test]
#[ignore = "full tier"]
fn a_leader_that_hears_no_majority_resigns() {
    for fault in [Fault::Firewall, Fault::CutInward, Fault::CutOutward] {
        survive(3, 1, fault);
    }
    survive(5, 2, Fault::Firewall);
}

#[test]
#[ignore = "full tier"]
fn a_leader_whose_disk_stores_nothing_resigns() {
    for fault in [Fault::DiskHangs, Fault::DiskFull, Fault::DiskFails] {
        survive(3, 1, fault);
    }
    survive(5, 2, Fault::DiskHangs);
}

/// Large writes fill the memory of the node whose disk hangs, so requests wait there for room.
#[test]
#[ignore = "full tier"]
fn requests_that_wait_for_a_hung_disk_go_to_the_next_leader() {
    let cluster = Directed::new(3, 1);
    let value = "x".repeat(40_000);
    set(&cluster, SICK, Fault::DiskHangs, true);
    for key in keys().iter().cycle().take(48) {
        let asked = cluster.run.world.now();
        assert_eq!(cluster.call(SICK, None, &["set", key, &value]).err(), None);
        assert!(cluster.run.world.now().since(asked) < GAP_MAX, "a write has waited too long");
    }
    cluster.await_that("the sick node has resigned", |it| it.leading(SICK) == 0);
}

#[test]
#[ignore = "full tier"]
fn leaders_stay_and_answer_reads_if_no_majority_is_well() {
    for (fault, sick) in [(Fault::DiskFull, 3), (Fault::DiskFull, 2), (Fault::DiskHangs, 3)] {
        let cluster = Directed::new(3, 1);
        for key in keys() {
            cluster.call(0, None, &["set", &key, "1"]).unwrap();
        }
        cluster.pass(1);
        (0..sick).for_each(|node| set(&cluster, node, fault, true));
        // Disks show their faults when they are written to.
        let writers: Vec<_> = keys().into_iter().map(|key| cluster.count(2, format!("{{{key}}}n"), PAUSE)).collect();
        if fault == Fault::DiskFull {
            cluster.await_that("the disks are full", |it| it.total("disk_full") >= sick as u64);
        }
        // The first leader that finds its disk full may still hand over.
        cluster.pass(2);
        let terms = cluster.total(ELECTIONS);
        cluster.pass(6);
        for (key, node) in keys().iter().zip((0..3).cycle()) {
            assert_eq!(cluster.call(node, None, &["exists", key]), Ok(Data::Number(1)), "{fault:?} at {sick} nodes");
        }
        assert_eq!(cluster.total(ELECTIONS), terms, "{fault:?} at {sick} nodes");
        (0..sick).for_each(|node| set(&cluster, node, fault, false));
        writers.iter().for_each(|writer| writer.is_stopped.set(true));
        cluster.pass(4);
        for key in keys() {
            assert_eq!(cluster.call(0, None, &["del", &key]), Ok(Data::Number(1)), "{fault:?} at {sick} nodes");
        }
    }
}

#[test]
#[ignore = "full tier"]
fn terms_stay_bounded_if_a_leader_is_lost_and_the_other_disks_hang() {
    let mut cluster = Directed::new(3, 1);
    [1, 2].into_iter().for_each(|node| set(&cluster, node, Fault::DiskHangs, true));
    cluster.kill(0);
    cluster.pass(4);
    let terms = cluster.total(ELECTIONS);
    cluster.pass(10);
    assert_eq!(cluster.total(ELECTIONS), terms);
    [1, 2].into_iter().for_each(|node| set(&cluster, node, Fault::DiskHangs, false));
    cluster.await_that("all partitions have leaders", |it| it.total("partitions_leading") == 3);
}
