//! `XREADGROUP CLAIM` and `XADD IDMP` in a cluster.

use super::blocked_tests;
use super::directed::{Directed, keys};
use ringkv_io::Task;
use std::time::Duration;

/// Sends commands, with `; ` between them, and lets 500 ms pass. The task gives the last reply.
fn send(cluster: &Directed, commands: String) -> Task<Option<String>> {
    let client = blocked_tests::send(cluster, 0, &commands);
    cluster.run.world.run_for(Duration::from_millis(500));
    client
}

fn reply(client: Task<Option<String>>) -> String {
    client.take_result().flatten().expect("a reply")
}

#[test]
#[ignore = "full tier"]
fn a_blocked_reader_claims_what_becomes_idle() {
    let cluster = Directed::steady();
    // The streams lie in an unspread database, in one partition, and in several.
    for (database, streams) in [(1, &keys()[..1]), (0, &keys()[..1]), (0, &keys()[1..9])] {
        let send = |commands: &str| send(&cluster, format!("select {database}; {}", commands.replace('@', &streams[0])));
        let read =
            |options: &str| send(&format!("xreadgroup group g {options} streams {}{}", streams.join(" "), " >".repeat(streams.len())));
        let creates: String = streams.iter().map(|key| format!("xgroup create {key} g 0 mkstream; ")).collect();
        reply(send(&format!("{creates}xadd @ 1-1 f v")));
        assert!(reply(read("first")).ends_with("1-1 f v"));
        let (plain, patient, eager) = (read("plain block 0"), read("patient block 0 claim 900000"), read("eager block 0 claim 2500"));
        assert!(!eager.is_done());
        cluster.pass(1);
        assert!(reply(eager).contains("1-1 f v :2") && !patient.is_done());
        reply(send("xnack @ g fail ids 1 1-1"));
        assert!(reply(patient).ends_with(" :2") && !plain.is_done());
        assert!(!reply(read("late block 300 claim 900000")).contains("1-1"));
        reply(send("xadd @ 2-1 f v"));
        assert!(reply(plain).ends_with("2-1 f v"));
    }
}

#[test]
#[ignore = "full tier"]
fn idempotent_ids_outlive_moves_between_partitions_and_a_lost_leader() {
    let mut cluster = Directed::steady();
    let adds = |key: &str| (0..60).map(|at| format!("xadd {key} idmp p message{at} * f v; ")).collect::<String>() + &format!("xlen {key}");
    let expect_all = |cluster: &Directed, commands: String| {
        assert_eq!(cluster.await_client(&send(cluster, commands)), ":60");
    };
    let names = &keys()[..8];
    expect_all(&cluster, format!("select 1; {}", adds("k0")));
    expect_all(&cluster, "select 1; move k0 0; select 0; xlen k0".to_owned());
    for (from, to) in names.iter().zip(&names[1..]) {
        expect_all(&cluster, format!("rename {from} {to}; copy {to} {from}; xlen {from}"));
    }
    cluster.kill(1);
    cluster.pass(5);
    names.iter().for_each(|key| expect_all(&cluster, adds(key)));
}
