//! Crossing commands and their hosts: locks that are lost (rule X6), and nodes that are guessed.

use super::directed::{Directed, keys};
use crate::databases::{Talk, lines};
use ringkv_keyspace::leading::Planted;
use std::time::Duration;

/// It changes nothing, unless it commits without its locks.
const WRITE_BACK: &str = "for _, key in ipairs(KEYS) do redis.call('set', key, redis.call('get', key) or 0) end";

/// While a script waits for one host, its line to the other breaks, and clients write there. Returns the wrong counts that they get.
fn wrong_counts(planted: Option<Planted>) -> usize {
    let cluster = Directed::new(3, 1);
    let world = &cluster.run.world;
    world.plant(planted);
    let script = [vec!["eval".to_owned(), WRITE_BACK.to_owned(), keys().len().to_string()], keys()].concat();
    let mut wrong = 0;
    // One of the three coordinates the script.
    for node in 0..3 {
        let [coordinator, broken, slow] = [0, 1, 2].map(|step| cluster.machine((node + step) % 3));
        keys().iter().for_each(|key| drop(cluster.call(node, None, &["del", key]).unwrap()));
        cluster.call(node, None, &script.iter().map(String::as_str).collect::<Vec<_>>()).unwrap();
        let counters: Vec<_> = keys().into_iter().map(|key| cluster.count((node + 1) % 3, key, Duration::from_millis(50))).collect();
        world.run_for(Duration::from_millis(100));
        world.cut(coordinator, slow);
        cluster.begin_call(node, script.clone());
        world.run_for(Duration::from_millis(50));
        world.reset_connections(coordinator, broken);
        world.run_for(Duration::from_millis(900));
        world.heal(coordinator, slow);
        cluster.pass(2);
        counters.iter().for_each(|counter| counter.is_stopped.set(true));
        cluster.pass(5);
        wrong += counters.iter().filter(|counter| counter.errors.borrow().iter().any(|error| error.starts_with("Ok("))).count();
    }
    wrong
}

#[test]
fn a_command_that_has_lost_its_locks_begins_anew() {
    assert_eq!(wrong_counts(None), 0);
    assert!(wrong_counts(Some(Planted::KeepsLostLocks)) > 0, "the planted bug goes unnoticed");
}

#[test]
fn the_nodes_that_were_used_last_come_with_their_key() {
    const TRIP: Duration = Duration::from_millis(5);
    let cluster = Directed::steady();
    (1..3).for_each(|node| cluster.run.world.faults(cluster.machine(node), |faults| faults.net_us = TRIP.as_micros() as u64));
    let node = cluster.redis_port(0);
    let client = cluster.spawn(async move |io| {
        let (talk, queues, mut times) = (Talk::open(&io, node).await?, &keys()[..8], Vec::new());
        let for_all = |command: &str| Vec::from_iter(queues.iter().flat_map(|key| lines(&[&command.replace('@', key)])));
        talk.ask(&for_all(&format!("rpush @ {}", Vec::from_iter((0..600).map(|at| format!("{at:0100}"))).join(" ")))).await?;
        let calls = Vec::from_iter(queues.iter().map(|key| format!("redis.call('lindex','{key}',100)")));
        let read_all = format!("eval_ro return{{{}}} {} {}", calls.join(","), queues.len(), queues.join(" "));
        let overwrite = format!("lset @ 100 {:0100}", 7);
        for (change, item) in [("llen @", 100); 8].into_iter().chain([(&overwrite[..], 7), ("ltrim @ 300 -1", 400)]) {
            talk.ask(&for_all(change)).await?;
            let began = io.now();
            let replies = talk.ask(&lines(&[&read_all])).await?;
            assert_eq!(replies.last(), Some(&vec![format!("{item:0100}"); queues.len()]));
            times.push(io.now().since(began));
        }
        Some(times)
    });
    cluster.pass(5);
    let times = client.take_result().flatten().unwrap();
    assert!(matches!(times[..], [.., known, unknown] if known < 2 * TRIP && unknown > 2 * TRIP), "{times:?}");
}
