//! How many flushes and messages ordinary uses cost.

use super::blocked_tests::{KEYS, ask, pass_ms, send};
use super::directed::{Directed, keys};
use crate::databases::{Talk, pipeline};
use crate::faults::harm::is_log;
use ringkv_io::Task;
use std::path::Path;
use std::time::Duration;

/// The disk operations and the sends of all nodes during `work`.
fn cost(cluster: &Directed, work: impl FnOnce()) -> (u64, u64) {
    let counts = || ((0..3).map(|node| cluster.run.world.disk_ops(cluster.machine(node))).sum::<u64>(), cluster.run.world.traffic().1);
    let before = counts();
    work();
    (counts().0 - before.0, counts().1 - before.1)
}

/// The blocks that the logs of all nodes get during `work`. Each flush takes at least one.
fn log_blocks(cluster: &Directed, work: impl FnOnce()) -> usize {
    let (world, began) = (&cluster.run.world, cluster.run.world.now());
    work();
    let of_node = |node| {
        let (machine, tree) = (cluster.machine(node), world.tree(cluster.machine(node)));
        let blocks = tree.keys().filter(|path| is_log(path)).flat_map(|path| world.written_blocks(machine, Path::new(path)));
        blocks.filter(|(written, _)| *written > began).count()
    };
    (0..3).map(of_node).sum()
}

/// One client for each key repeats some round trips, with a pause in between. Its key stands in the place of `@`.
fn repeat(cluster: &Directed, keys: &[String], trips: &[&str], rounds: u64, pause: Duration) {
    let start = |key: &String| {
        let trips = Vec::from_iter(trips.iter().map(|trip| pipeline(&trip.replace('@', key))));
        let node = cluster.redis_port(0);
        cluster.spawn(async move |io| {
            let talk = Talk::open(&io, node).await.unwrap();
            for _ in 0..rounds {
                io.sleep(pause + Duration::from_micros(io.random_u64() % 200)).await;
                for trip in &trips {
                    talk.ask(trip).await.unwrap();
                }
            }
        })
    };
    let clients = Vec::from_iter(keys.iter().map(start));
    cluster.await_that("all clients are through", |_| clients.iter().all(Task::is_done));
}

#[test]
#[ignore = "full tier"]
fn transactions_behind_reads_leave_in_waves_but_not_on_fast_machines() {
    for sync_us in [50, 2_000] {
        let cluster = Directed::steady();
        for node in 0..3 {
            cluster.run.world.faults(cluster.machine(node), |it| (it.sync_us, it.write_us, it.net_us) = (sync_us, 10, 20));
        }
        repeat(&cluster, &keys(), &["watch @", "get @", "multi; incr @; exec"], 100, Duration::ZERO);
        cluster.pass(1);
        assert_eq!(cluster.total("redis_waves_total") > 0, sync_us > 50);
        assert_eq!(ask(&cluster, &format!("mget {KEYS}")), ["100"; 6].join(" "));
    }
}

#[test]
#[ignore = "full tier"]
fn a_steady_flow_has_no_announcements_until_a_follower_is_read() {
    let cluster = Directed::steady();
    let sends = || cost(&cluster, || repeat(&cluster, &keys()[..1], &["incr @"], 200, Duration::from_millis(5))).1;
    let unread = sends();
    pass_ms(&cluster, 45);
    for node in 0..3 {
        assert_eq!(cluster.await_client(&send(&cluster, node, "readonly; get k0")), "200");
    }
    // An announcement and its reply for each of two followers.
    let read = sends();
    assert!(read > unread + 3 * 200, "{read} and {unread}");
}

#[test]
#[ignore = "full tier"]
fn a_crossing_write_that_changes_nothing_logs_nothing() {
    let (cluster, unlink) = (Directed::steady(), format!("unlink {KEYS}"));
    // The first commands open the lock sessions.
    repeat(&cluster, &keys()[..1], &[&unlink], 20, Duration::ZERO);
    let (disk_ops, _) = cost(&cluster, || repeat(&cluster, &keys()[..1], &[&unlink], 100, Duration::ZERO));
    assert!(disk_ops < 50, "{disk_ops}");
}

#[test]
#[ignore = "full tier"]
fn fields_that_expire_one_by_one_share_their_flushes() {
    let cluster = Directed::steady();
    ask(&cluster, &Vec::from_iter((0..200).map(|field| format!("hsetex h px {} fields 1 {field} v", 500 + 3 * field))).join("; "));
    let [expiring, idle] = [(); 2].map(|()| log_blocks(&cluster, || pass_ms(&cluster, 1_300)));
    assert!((idle + 1..idle + 200).contains(&expiring), "{expiring} and {idle}");
    assert_eq!(ask(&cluster, "keys *"), "");
}

#[test]
#[ignore = "full tier"]
fn a_read_with_one_other_host_sends_no_release() {
    let cluster = Directed::steady();
    let sends = |command: String| cost(&cluster, || repeat(&cluster, &keys()[..1], &[&command], 100, Duration::from_millis(1))).1;
    sends(format!("mget {KEYS}"));
    // A script may want more keys, so its hosts keep their locks.
    let saved = |key: &String| sends(format!("eval_ro return(1) 2 @ {key}")).saturating_sub(sends(format!("exists @ {key}")));
    let saved = Vec::from_iter(keys()[1..].iter().map(saved));
    assert!(saved.iter().filter(|sends| **sends >= 80).count() >= 2, "{saved:?}");
}
