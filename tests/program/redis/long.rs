//! Transactions and commands that take longer than one turn of a core.

use crate::common::typed::Typed;
use crate::common::{Folder, Node, one_core, two_cores};
use std::io::Write;

/// More keys than one record of the log takes.
const KEYS: usize = 12_000;
const FIELDS: usize = 1_000;

#[test]
fn a_large_transaction_is_one_step_that_holds_up_nobody_and_survives_kill_9() {
    let folder = Folder::new();
    let node = node_that_writes_changes(&folder);
    let (mut client, mut other) = (Typed::connect(node.redis), Typed::connect(node.redis));
    // The new fields are in rows of changes, and the transaction changes another one.
    assert!((0..3).all(|at| client.ask(&format!("hset hash new:{at} 1")) == ":1"));
    // These lie in memory, and a large write goes past it.
    assert_eq!((client.ask("set key:7 old"), client.ask("get key:7")), ("+OK".to_owned(), "old".to_owned()));
    let lines: String = (0..KEYS).map(|at| format!("set key:{at} {at}\r\n")).collect();
    client
        .reader
        .get_mut()
        .write_all(format!("multi\r\n{lines}hset hash field:7 2\r\nincr key:7\r\nexec\r\n").as_bytes())
        .expect("the node reads");
    assert!((0..KEYS + 3).all(|_| client.answer().len() > 2), "queued");
    let mut seen = vec![other.ask("get key:7")];
    while seen.last().is_some_and(|last| last == "old") {
        assert_eq!(other.ask("ping"), "+PONG");
        seen.push(other.ask("get key:7"));
    }
    assert_eq!(seen.pop().as_deref(), Some("8"), "no step in between shows");
    assert_eq!(other.ask("exists key:0 key:11999"), ":2");
    let answers = client.answer();
    assert!(answers.starts_with("[+OK +OK") && answers.ends_with("+OK :0 :8]"));
    assert_eq!(client.ask("hlen hash"), format!(":{}", FIELDS + 3));
    node.kill();
    let node = Node::start(&folder.data(), &[]);
    let mut client = Typed::connect(node.redis);
    assert_eq!((client.ask("get key:7"), client.ask("get key:11999")), ("8".to_owned(), "11999".to_owned()));
    assert_eq!((client.ask("hlen hash"), client.ask("hget hash field:7")), (format!(":{}", FIELDS + 3), "2".to_owned()));
    assert_eq!(client.ask("dbsize"), format!(":{}", KEYS + 1));
}

/// Has a large hash, and stores only what changes in it: see `docs/internals/format.md`.
fn node_that_writes_changes(folder: &Folder) -> Node {
    let node = Node::start(&folder.data(), &[]);
    let layout = || std::fs::read(folder.data().join("LAYOUT")).expect("the node has made it");
    let (mut client, new) = (Typed::connect(node.redis), layout());
    let fields: String = (0..FIELDS).map(|at| format!(" field:{at} 1")).collect();
    assert_eq!(client.ask(&format!("hset hash{fields}")), format!(":{FIELDS}"));
    while layout() == new {
        assert_eq!(client.ask("ping"), "+PONG");
    }
    node.kill();
    Node::start(&folder.data(), &[])
}

#[test]
fn a_transaction_never_lands_in_the_wrong_database() {
    let cores = two_cores().unwrap_or_else(one_core);
    let node = Node::fresh(&["--cores", &cores]);
    let mut client = Typed::connect(node.redis);
    // Database 1 lies on another core if there are two, database 2 on this one.
    for number in [1, 2] {
        client.dialogue(&format!("multi -> +OK; set a of-0 -> +QUEUED; select {number} -> +QUEUED; set b there -> +QUEUED"));
        client.dialogue("select 0 -> +QUEUED; exec -> [+OK +OK +OK +OK]; mget a b -> [of-0 $-1]");
        client.dialogue(&format!("select {number} -> +OK; mget a b -> [$-1 there]; select 0 -> +OK"));
    }
    client.dialogue("multi -> +OK; del a -> +QUEUED; swapdb 0 1 -> not supported; exec -> EXECABORT; exists a -> :1");
    let lines = [("multi", "+OK"), ("set a 1", "+QUEUED"), ("flushdb", "+QUEUED"), ("set b 1", "+QUEUED"), ("exec", "[+OK +OK +OK]")];
    lines.iter().for_each(|(line, answer)| assert_eq!(client.ask(line), *answer));
    assert_eq!((client.ask("exists a"), client.ask("exists b")), (":0".to_owned(), ":1".to_owned()));
}

#[test]
fn a_long_script_lets_others_go_on_and_waits_for_what_is_on_disk() {
    let folder = Folder::new();
    let node = Node::start(&folder.data(), &[]);
    let mut client = Typed::connect(node.redis);
    let values: String = (0..2_000).map(|at| format!(" k{at} {at}")).collect();
    assert_eq!(client.ask(&format!("mset{values}")), "+OK");
    node.kill();
    let node = Node::start(&folder.data(), &[]);
    let (mut client, mut other) = (Typed::connect(node.redis), Typed::connect(node.redis));
    let script = "local s = 0 for r = 1, 20 do for at = 0, 1999 do s = s + redis.call('get', 'k' .. at) end end \
                  redis.call('set', 'sum', s) return s";
    client.send(&format!("eval \"{script}\" 0"));
    while other.ask("get sum") == "$-1" {}
    assert_eq!((client.answer(), other.ask("get sum")), (":39980000".to_owned(), "39980000".to_owned()));
}

#[test]
fn a_script_that_does_not_end_is_killed_and_nothing_of_it_has_happened() {
    let node = Node::fresh(&[]);
    let (mut client, mut other) = (Typed::connect(node.redis), Typed::connect(node.redis));
    assert_eq!((other.ask("config set busy-reply-threshold 1"), other.ask("set a old")), ("+OK".to_owned(), "+OK".to_owned()));
    assert_eq!(other.ask("script kill"), "-NOTBUSY No scripts in execution right now.");
    client.send("eval \"redis.call('set', 'a', 'new') while true do pcall(function() while true do end end) end\" 0");
    while !other.ask("set b 1").starts_with("-BUSY Redis is busy running a script. You can only call SCRIPT KILL") {}
    assert_eq!((other.ask("get a"), other.ask("function kill").starts_with("-BUSY")), ("old".to_owned(), true));
    // A transaction that could not begin is over, whether it writes or needs the database for itself.
    for line in ["set b 1", "ping"] {
        assert_eq!((other.ask("multi"), other.ask(line)), ("+OK".to_owned(), "+QUEUED".to_owned()));
        assert!(other.ask("exec").starts_with("-EXECABORT Transaction discarded because of: BUSY Redis is busy running a script."));
        assert_eq!(other.ask("exec"), "-ERR EXEC without MULTI");
    }
    assert_eq!(other.ask("script kill"), "+OK");
    assert!(client.answer().starts_with("-ERR Script killed by user with SCRIPT KILL... script: "));
    assert_eq!((other.ask("set b 1"), other.ask("get a")), ("+OK".to_owned(), "old".to_owned()));
    let whole =
        "return {redis.call('dbsize'), redis.call('keys', '*'), redis.call('scan', 0), redis.call('flushdb'), redis.call('dbsize')}";
    assert_eq!(client.ask(&format!("eval \"redis.call('del', 'a') {whole}\" 0")), "[:1 [b] [0 [b]] +OK :0]");
}
