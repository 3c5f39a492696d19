//! A spread database on the port for Redis Cluster clients.

use super::spread::{KEYS, spread_cluster};
use crate::common::cluster::{Cluster, NODES};
use crate::common::dialogue::{answers, without_election};
use crate::common::typed::Typed;
use crate::common::{PATIENCE, becomes};
use std::collections::BTreeSet;

/// `fill` also writes eight accounts and a sorted set.
const ALL_KEYS: usize = KEYS + 17;

fn connect(cluster: &Cluster, at: usize) -> Typed {
    Typed::connect(cluster.node(at).slots)
}

/// Waits until each of these nodes says that they all have slots, and no others.
pub(super) fn wait_for_masters(cluster: &Cluster, nodes: &[usize]) {
    let size = format!("cluster_size:{}", nodes.len());
    let is_whole = |at: &usize| ["cluster_state:ok", &size].iter().all(|part| connect(cluster, *at).try_ask("cluster info").contains(part));
    assert!(becomes(PATIENCE, || nodes.iter().all(is_whole)), "{}", connect(cluster, nodes[0]).try_ask("cluster nodes"));
}

/// Scans one page, and returns the next cursor.
fn page(client: &mut Typed, cursor: u64, seen: &mut Vec<String>) -> u64 {
    let answer = client.ask(&format!("scan {cursor} count 100"));
    let mut words = answer.split(['[', ']', ' ']).filter(|word| !word.is_empty());
    let next = words.next().and_then(|word| word.parse().ok()).unwrap_or_else(|| panic!("{answer}"));
    assert!(next < 1 << 53);
    seen.extend(words.map(str::to_owned));
    next
}

fn scan_to_end(client: &mut Typed, mut cursor: u64, seen: &mut Vec<String>) {
    while cursor != 0 {
        cursor = page(client, cursor, seen);
    }
}

/// Whether each key is in the answers of one master, which also serves it. A change of leaders meanwhile may make it false.
fn masters_share_the_keys(cluster: &Cluster) -> bool {
    let (mut all, mut is_right) = (Vec::new(), true);
    for at in 0..NODES {
        let (mut client, mut seen) = (connect(cluster, at), Vec::new());
        let cursor = page(&mut client, 0, &mut seen);
        scan_to_end(&mut client, cursor, &mut seen);
        let Some(key) = seen.iter().find(|key| key.starts_with("key:")) else { return false };
        let slot = client.ask(&format!("cluster keyslot {key}"));
        let moved = format!("-MOVED {} {}", &slot[1..], cluster.node(at).slots);
        is_right &= client.ask("dbsize") == format!(":{}", seen.len()) && client.ask("keys *").split(' ').count() == seen.len();
        is_right &= client.ask(&format!("get {key}")) == key["key:".len()..];
        is_right &= connect(cluster, (at + 1) % NODES).ask(&format!("get {key}")) == moved;
        all.append(&mut seen);
    }
    is_right && all.len() == ALL_KEYS && all.iter().collect::<BTreeSet<_>>().len() == ALL_KEYS
}

/// Sends a pipeline to a node that is not the master of its slot. Nothing behind a redirected command may run there.
fn keep_order_after_moved(cluster: &Cluster) -> Result<(), String> {
    wait_for_masters(cluster, &[0, 1, 2]);
    answers(cluster.node(0), &[("set a 100", "+OK")]);
    let mut asked = (0..NODES).map(|at| connect(cluster, at)).map(|mut client| (client.try_ask("get a"), client));
    let (moved, mut client) = asked.find(|(answer, _)| answer.starts_with("-MOVED ")).ok_or("no node redirects")?;
    let large = format!("*3\r\n$3\r\nset\r\n$1\r\na\r\n$600000\r\n{}", "v".repeat(600_000));
    let script = "eval \"return redis.call('incr', KEYS[1])\" 1 a";
    let lines = [script, "del a {a}2", "mget b c", &large, "multi", "incr a", "exec", "blpop {a}list 1", "mget b a"];
    client.send(&lines.join("\r\n"));
    let got = lines.map(|_| client.answer().replace(&moved, "MOVED")).join(", ");
    let aborted = "-EXECABORT Transaction discarded because of previous errors.";
    if got == format!("MOVED, MOVED, [100 100], MOVED, +OK, MOVED, {aborted}, MOVED, [100 100]") { Ok(()) } else { Err(got) }
}

#[test]
fn clients_of_redis_cluster_see_a_spread_database_and_its_leaders() {
    let mut cluster = spread_cluster();
    let has_scanned = std::cell::Cell::new(false);
    without_election(&cluster, |_| {
        wait_for_masters(&cluster, &[0, 1, 2]);
        // Scans repeat keys for five seconds after one that met an election.
        if has_scanned.replace(true) {
            std::thread::sleep(std::time::Duration::from_secs(6));
        }
        masters_share_the_keys(&cluster).then_some(()).ok_or("the masters do not share the keys".to_owned())
    });
    without_election(&cluster, |_| keep_order_after_moved(&cluster));
    let names: BTreeSet<String> = (0..NODES).map(|at| connect(&cluster, at).ask("cluster myid")[..8].to_owned()).collect();
    assert_eq!(names.len(), NODES);

    let library = r##"function load "#!lua name=l\nredis.register_function('f', function(keys) return redis.call('get', keys[2]) end)""##;
    for at in 0..NODES {
        let mut client = connect(&cluster, at);
        assert_eq!(client.ask(library), "l");
        client.dialogue("mget a b c -> [100 100 100]; fcall f 2 a b -> 100; role -> [master :0 []]; readonly -> +OK");
        client.dialogue("config get cluster-enabled -> [cluster-enabled yes]; select 0 -> +OK; select 1 -> not allowed in cluster mode");
        assert!(client.ask("info").contains("cluster_enabled:1") && client.ask("hello 2").contains("mode cluster"));
    }
    assert!(connect(&cluster, 0).ask(&library.replace("keys[2]", "keys[1]")).contains("already exists"));
    (0..NODES).for_each(|at| connect(&cluster, at).dialogue("function delete l -> +OK"));
    let mut subscriber = connect(&cluster, 0);
    subscriber.dialogue("ssubscribe news -> [ssubscribe news :1]");
    connect(&cluster, 1).ask("spublish news hello");
    assert_eq!(subscriber.try_ask(""), "[smessage news hello]");

    // A scan of two masters misses nothing when the third comes back.
    cluster.kill(2);
    wait_for_masters(&cluster, &[0, 1]);
    let mut seen = Vec::new();
    let cursors = [0, 1].map(|at| page(&mut connect(&cluster, at), 0, &mut seen));
    cluster.restart(2);
    wait_for_masters(&cluster, &[0, 1, 2]);
    [0, 1].into_iter().for_each(|at| scan_to_end(&mut connect(&cluster, at), cursors[at], &mut seen));
    assert_eq!(seen.iter().collect::<BTreeSet<_>>().len(), ALL_KEYS);
}

#[test]
fn the_port_shows_database_0_as_soon_as_it_is_spread() {
    let cluster = Cluster::start();
    answers(cluster.node(1), &[("set key value", "+OK")]);
    assert!(connect(&cluster, 1).try_ask("get key").contains("database 0 is not spread"));
    without_election(&cluster, |_| {
        answers(cluster.node(1), &[("database spread 0", "+OK")]);
        let answer = connect(&cluster, 1).try_ask("get key");
        if answer.contains("is not spread") { Err(answer) } else { Ok(()) }
    });
}
