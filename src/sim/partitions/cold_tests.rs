//! Keys that only the disk has: shared writes to them, and the warm-up of a successor.

use super::directed::Directed;
use super::sharing_tests::{replies, send_together};
use crate::databases::lines;
use std::sync::atomic::Ordering;

fn run(cluster: &Directed, commands: Vec<String>) {
    let task = cluster.connect(0, async move |talk, _| {
        for some in commands.chunks(50) {
            talk.ask(&lines(&Vec::from_iter(some.iter().map(String::as_str)))).await?;
        }
        Some(())
    });
    cluster.await_client(&task);
    cluster.pass(1);
}

/// The oldest keys are in no memtable, and a follower has none of them in its caches.
fn filled() -> Directed {
    let cluster = Directed::steady();
    run(&cluster, (0..12_000).map(|key| format!("set k{key} {key:0100}")).collect());
    cluster
}

#[test]
#[ignore = "full tier"]
fn a_leader_that_stops_leaves_a_warm_successor_and_a_killed_one_does_not() {
    let misses = [true, false].map(|is_planned| {
        let mut cluster = filled();
        let hot = |times: usize| (0..60 * times).map(|at| format!("get k{}", at % 60)).collect();
        run(&cluster, hot(5));
        if is_planned {
            cluster.run.nodes[2].life.as_ref().expect("it runs").plan.stop.store(true, Ordering::Release);
            cluster.run.world.wake(cluster.machine(2), 0);
            cluster.await_that("it has stopped", |it| it.run.world.cores(it.machine(2)) == 0);
        }
        cluster.kill(2);
        cluster.pass(5);
        let before = cluster.total("disk_reads_total");
        run(&cluster, hot(1));
        cluster.total("disk_reads_total") - before
    });
    assert!(misses[0] == 0 && misses[1] > 0, "{misses:?}");
}

#[test]
#[ignore = "full tier"]
fn writes_to_cold_keys_share_jobs_and_count_once() {
    let cluster = filled();
    let reads = cluster.total("disk_reads_total");
    for round in 0..4 {
        let shared = cluster.total("redis_commands_shared_total");
        let commands = Vec::from_iter((0..30).map(|client| format!("append k{} x", 300 * client + round)));
        assert_eq!(replies(&send_together(&cluster, &commands)), [":101"; 30]);
        cluster.pass(1);
        assert!(cluster.total("redis_commands_shared_total") >= shared + 15, "round {round}");
    }
    assert!(cluster.total("disk_reads_total") >= reads + 30);
}
