//! Long strings and long values of collections on a single node.

use crate::common::typed::Typed;
use crate::common::{Folder, Node, PATIENCE, becomes, one_core};
use ringkv::base::limits::ELEMENT_VALUE_BYTES_MAX;

/// Sends a command whose last word is long.
fn ask_with(client: &mut Typed, line: &str, value: &str) -> String {
    client.send_words(&Vec::from_iter(line.split(' ').chain([value])));
    client.answer()
}

#[test]
fn the_longest_values_survive_a_kill() {
    let (folder, flags) = (Folder::new(), ["--memory", "1GiB"]);
    let (node, value) = (Node::start(&folder.data(), &flags), "0123456789abcdef".repeat(ELEMENT_VALUE_BYTES_MAX / 16));
    let mut client = Typed::connect(node.redis);
    assert_eq!(ask_with(&mut client, "rpush queue before", &value), ":2");
    assert_eq!(ask_with(&mut client, "set text", &value), "+OK");
    let too_long = ask_with(&mut client, "hset hash field", &format!("{value}x"));
    assert_eq!(too_long, "-ERR a value in a list or a hash has at most 67108864 bytes");
    client.dialogue("append text end -> :67108867; setrange text 5 new -> :67108867; rename text moved -> +OK");
    client.dialogue("setbit bits 4294967295 1 -> :0; setbit bits 9 1 -> :0");
    node.kill();
    let node = Node::start(&folder.data(), &flags);
    let mut client = Typed::connect(node.redis);
    assert!(client.ask("rpop queue") == value && client.ask("get moved") == format!("01234new{}end", &value[8..]));
    client.dialogue("lrange queue 0 -1 -> [before]; bitcount bits -> :2; strlen bits -> :536870912; type bits -> +string");
    client.dialogue("get bits -> --memory");
}

#[test]
fn a_small_node_refuses_a_long_request_at_its_first_bytes() {
    let node = Node::fresh(&["--memory", "64MiB"]);
    let mut client = Typed::connect(node.redis);
    client.dialogue("config get proto-max-bulk-len -> [proto-max-bulk-len 16777216]");
    client.send("*3\r\n$3\r\nset\r\n$1\r\nk\r\n$20000000");
    let refusal = client.answer();
    assert!(refusal.contains("at most 17825792 bytes") && refusal.contains("--memory"), "{refusal}");
}

#[test]
fn strict_memory_refuses_what_cannot_run_within_the_bound() {
    for is_strict in [true, false] {
        let node = Node::fresh(&["--cores", &one_core(), "--memory", "128MiB", &format!("--strict-memory={is_strict}")]);
        let (mut client, value) = (Typed::connect(node.redis), "v".repeat(1 << 20));
        client.ask("multi");
        let queued = Vec::from_iter((0..20).map(|at| ask_with(&mut client, &format!("set key{at}"), &value)));
        assert_eq!((queued[15] == "+QUEUED", queued[19].contains("--strict-memory")), (true, is_strict));
        assert_eq!((client.ask("discard"), ask_with(&mut client, "set key", &value)), ("+OK".to_owned(), "+OK".to_owned()));
        assert!(client.ask(&format!("mget{}", " key".repeat(15))).starts_with('['));
        assert_eq!(client.ask(&format!("mget{}", " key".repeat(40))).starts_with("-ERR"), is_strict);
    }
}

#[test]
fn scripts_that_write_much_take_turns_even_in_different_databases() {
    const SCRIPT: &str = "local value = string.rep('v', 100000) for key = 1, 200 do redis.call('set', key, value) end return 1";
    let node = Node::fresh(&["--cores", &one_core(), "--memory", "128MiB"]);
    let mut clients = Vec::from_iter((0..6).map(|_| Typed::connect(node.redis)));
    for (database, client) in clients.iter_mut().enumerate() {
        assert_eq!(client.ask(&format!("select {database}")), "+OK");
    }
    clients.iter_mut().for_each(|client| client.send_words(&["eval", SCRIPT, "0"]));
    assert!(clients.iter_mut().all(|client| client.answer() == ":1" && client.ask("dbsize") == ":200"));
    assert!(becomes(PATIENCE, || node.metric("ringkv_account_peak_bytes") > 18e6));
    assert!(node.metric("ringkv_account_peak_bytes") < 36e6, "the account has held the writes of two scripts");
}

#[test]
#[ignore = "full tier"]
fn a_command_that_waits_for_memory_holds_no_lock_and_counts_once() {
    const HOG: &str = "local value = string.rep('v', 100000) for key = 1, 200 do redis.call('set', key, value) end while true do end";
    let node = Node::fresh(&["--memory", "128MiB"]);
    let of_build = |name: &str| -> f64 {
        let (_, text) = node.ask("/metrics");
        let lines = text.lines().filter(|line| line.starts_with(name) && line.contains("\"build\""));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
    };
    let [mut hog, mut waiter, mut polite] = [(); 3].map(|()| Typed::connect(node.redis));
    waiter.dialogue("select 1 -> +OK; multi -> +OK; incr runs -> +QUEUED");
    (0..200).for_each(|key| assert_eq!(ask_with(&mut waiter, &format!("set {key}"), &"v".repeat(100_000)), "+QUEUED"));
    hog.send_words(&["eval", HOG, "0"]);
    assert!(becomes(PATIENCE, || of_build("ringkv_account_held_bytes") > 18e6));
    waiter.send("exec");
    assert!(becomes(PATIENCE, || of_build("ringkv_clients_slowed_total") > 0.0));
    polite.dialogue("select 1 -> +OK; incr runs -> :1; select 0 -> +OK; script kill -> +OK");
    assert!(hog.answer().starts_with('-') && waiter.answer().starts_with("[:2 +OK"));
    waiter.dialogue("get runs -> 2; dbsize -> :201");
}
