//! Floors rise: past a write that is then retried, and after a replica was silent.

use crate::checks::buried::fill;
use crate::checks::final_look::Quiet;
use crate::clients::workload::FIRST_NAMESPACE;
use crate::cluster::{Run, address};
use ringkv_client::{Answer, ClientError};
use ringkv_wire::command::{Command, Condition, Delete, Level, LevelsAsked, Put, WriteOptions};
use std::time::Duration;

const KEY: &[u8] = b"key";

/// No replica has stored the first try. Each has the value in a table, and only a newer deadline in its memtable.
#[test]
fn a_delete_below_the_floor_is_refused_while_the_value_is_on_disk() {
    let mut run = Run::without_faults(1, None, 3, 1);
    run.pace.lag_ms = 1_000;
    (0..3).for_each(|node| run.start(node));
    run.world.run_for(Duration::from_secs(1));
    let node = address(run.nodes[0].machine);
    let talk = async move |io: ringkv_io::Io| {
        let (mut quiet, write, condition) = (Quiet::open(io.clone(), node).await?, WriteOptions::default(), Condition::Always);
        quiet.set_levels(LevelsAsked::both(Level::All));
        let put = |key| Command::Put(Put { key, value: b"value", ttl_ms: 0, condition, write });
        quiet.insist(FIRST_NAMESPACE, || put(KEY)).await?;
        let later = quiet.insist(FIRST_NAMESPACE, || put(b"other")).await?;
        fill(io.clone(), node, FIRST_NAMESPACE, 0).await?;
        io.sleep(Duration::from_secs(5)).await;
        quiet.insist(FIRST_NAMESPACE, || Command::Expire { key: KEY, ttl_ms: 3_600_000, write }).await?;
        let retry = Delete { key: KEY, condition, write: WriteOptions { version: Some(later), ..write } };
        let deleted = quiet.ask(FIRST_NAMESPACE, Command::Delete(retry)).await?;
        let got = quiet.ask(FIRST_NAMESPACE, Command::Get { key: KEY }).await?;
        assert!(matches!(got, Ok(Answer::Value(_))), "{got:?}");
        assert!(matches!(deleted, Err(ClientError::Unknown { .. })), "{deleted:?}");
        Ok(())
    };
    assert_eq!(run.converse("a late retry", talk), Ok(()));
}

/// The replica keeps its links, but cannot store a fence. So only the leader's timeout ends the session.
#[test]
fn floors_rise_again_after_a_purge_whose_replica_fell_silent() {
    let mut run = Run::without_faults(1, None, 3, 1);
    run.pace.lag_ms = 1_000;
    run.pace.dwell = Duration::ZERO;
    (0..3).for_each(|node| run.start(node));
    run.world.run_for(Duration::from_secs(2));
    run.world.faults(run.nodes[2].machine, |faults| faults.disk_hangs = true);
    run.world.run_for(Duration::from_secs(30));
    run.world.faults(run.nodes[2].machine, |faults| faults.disk_hangs = false);
    run.world.run_for(Duration::from_secs(5));
    for node in [0, 1] {
        let (void, lag_ms) = (run.figure(node, "forget_sessions_void_total"), run.figure(node, "forget_floor_lag_ms"));
        assert!(void > 0 && (1..5_000).contains(&lag_ms), "node {node}: {void} void sessions, and floors lie {lag_ms} ms back");
    }
}
