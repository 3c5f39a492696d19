//! Crossing commands and their hosts: nodes that are guessed.

use super::directed::{Directed, keys};
use crate::databases::lines;
use std::time::Duration;

#[test]
#[ignore = "full tier"]
fn the_nodes_that_were_used_last_come_with_their_key() {
    const TRIP: Duration = Duration::from_millis(5);
    let cluster = Directed::steady();
    (1..3).for_each(|node| cluster.run.world.faults(cluster.machine(node), |faults| faults.net_us = TRIP.as_micros() as u64));
    let client = cluster.connect(0, async move |talk, io| {
        let (queues, mut times) = (&keys()[..8], Vec::new());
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
