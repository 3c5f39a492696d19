//! What the pipelines of Redis clients put into the log.

use super::directed::{Directed, keys};
use crate::databases::{Talk, encoded, lines};
use ringkv_command::db::stress::Stress;
use std::time::Duration;

#[test]
#[ignore = "full tier"]
fn a_deposed_leaders_own_clients_get_the_replies_that_its_notes_lack() {
    let cluster = Directed::spread();
    let (world, own, others) = (&cluster.run.world, cluster.machine(0), [1, 2].map(|node| cluster.machine(node)));
    let start = |key: String| {
        cluster.connect(0, async move |talk, io| {
            let value = |round: u32| format!("{round:0600}");
            talk.ask(&lines(&[&format!("mset {key} {} {key}.read same", value(0))])).await?;
            for round in 1..10 {
                io.sleep(Duration::from_millis(100)).await;
                let (read, write) = (format!("get {key}.read"), format!("getset {key} {}", value(round)));
                let answers = talk.ask(&lines(&[&read, &read, &read, &read, &write, &format!("get {key}")])).await?;
                assert_eq!(answers.concat(), ["same", "same", "same", "same", &value(round - 1), &value(round)]);
            }
            Some(())
        })
    };
    let clients: Vec<_> = keys().into_iter().map(start).collect();
    world.run_for(Duration::from_millis(400));
    // The others store the next entry, and the leader does not hear of that.
    others.iter().for_each(|other| world.cut(*other, own));
    world.run_for(Duration::from_millis(120));
    others.iter().for_each(|other| world.cut(own, *other));
    world.run_for(Duration::from_millis(1_600));
    for other in others {
        world.heal(own, other);
        world.heal(other, own);
    }
    cluster.pass(10);
    assert!(clients.iter().all(|client| client.take_result() == Some(Some(()))), "a client was disconnected");
    assert!(cluster.run.figure(0, "redis_jobs_repeated_total") > 0);
}

/// Clients that multiplex one connection send this way.
#[test]
fn writes_that_arrive_one_by_one_share_their_commits() {
    let cluster = Directed::new(3, 1);
    (1..3).for_each(|node| cluster.run.world.faults(cluster.machine(node), |faults| faults.net_us = 5_000));
    let (node, before) = (cluster.redis_port(0), cluster.run.figure(0, "databases_log_index"));
    let client = cluster.spawn(async move |io| {
        let socket = io.connect(node).await.ok()?;
        for _ in 0..200 {
            io.send(&socket, encoded(&lines(&["incr n", "publish news x", "ping", "xread streams none 0"]))).await.ok()?;
            io.sleep(Duration::from_micros(200)).await;
        }
        io.sleep(Duration::from_secs(5)).await;
        Talk::open(&io, node).await?.ask(&lines(&["get n"])).await
    });
    cluster.pass(6);
    assert_eq!(client.take_result().flatten().unwrap(), [["200"]]);
    let entries = cluster.run.figure(0, "databases_log_index") - before;
    assert!((1..30).contains(&entries), "{entries}");
}

#[test]
#[ignore = "full tier"]
fn a_busy_leader_goes_on_while_any_one_disk_hangs() {
    let cluster = Directed::new(3, 1);
    let (world, machines) = (&cluster.run.world, [0, 1, 2].map(|node| cluster.machine(node)));
    for machine in machines {
        world.faults(machine, |faults| (faults.sync_us, faults.slow_one_in, faults.pause_one_in) = (1_000, 0, 0));
    }
    // One tag, so one partition.
    let counters: Vec<_> = (0..6).map(|at| cluster.count(0, format!("{{tag}}{at}"), Duration::from_micros(100 * at))).collect();
    let written = || counters.iter().map(|counter| counter.acknowledged.get()).sum::<i64>();
    world.run_for(Duration::from_millis(100));
    for machine in machines {
        let before = written();
        world.faults(machine, |faults| faults.disk_hangs = true);
        world.run_for(Duration::from_millis(40));
        assert!(written() > before + 3 * counters.len() as i64, "{before}, then {}", written());
        world.faults(machine, |faults| faults.disk_hangs = false);
        world.run_for(Duration::from_millis(100));
    }
    assert!(counters.iter().all(|counter| counter.errors.borrow().is_empty()));
}

/// Cache misses make a job change between its session and the path from memory.
#[test]
#[ignore = "full tier"]
fn a_read_shows_the_writes_of_its_own_pipeline_on_any_path() {
    let cluster = Directed::steady();
    let mut count = 0;
    for seed in 1..=8 {
        let reader = cluster.connect(0, async move |talk, _| {
            for _ in 0..300 {
                talk.ask(&lines(&["get busy"])).await?;
            }
            Some(())
        });
        let writer = cluster.connect(0, async move |talk, _| {
            let mut replies = Vec::new();
            for _ in 0..100 {
                replies.extend(talk.ask(&lines(&["get busy", "incr busy", "get busy"])).await?.pop()?);
            }
            Some(replies)
        });
        Stress::during(Some(Stress::new(seed)), || cluster.await_that("both are done", |_| reader.is_done() && writer.is_done()));
        for reply in writer.take_result().flatten().unwrap() {
            count += 1;
            assert_eq!(reply, count.to_string(), "seed {seed}");
        }
    }
}
