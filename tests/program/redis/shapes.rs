//! Requests of odd shapes and sizes: each gets an answer or an error, and the node goes on.

use crate::common::typed::Typed;
use crate::common::{Folder, Node};

/// Asks with words of any length.
fn ask(client: &mut Typed, words: &[&str]) -> String {
    client.send_words(words);
    client.answer()
}

/// A sorted set of 2 MB, whose members have one score and differ only at their ends.
fn add_jobs(client: &mut Typed) {
    for first in (0..1_000).step_by(20) {
        let members: Vec<String> = (first..first + 20).map(job).collect();
        let words: Vec<&str> = ["zadd", "jobs"].into_iter().chain(members.iter().flat_map(|member| ["0", member])).collect();
        assert_eq!(ask(client, &words), ":20");
    }
}

fn job(number: usize) -> String {
    format!("{number:02000}")
}

fn freed(client: &mut Typed) -> u64 {
    let info = client.ask("info memory");
    info.lines().find_map(|line| line.strip_prefix("lazyfreed_objects:")?.parse().ok()).expect("INFO has it")
}

#[test]
fn a_large_result_is_stored_ahead_and_removed_if_its_command_fails() {
    let folder = Folder::new();
    let node = Node::start(&folder.data(), &[]);
    let mut client = Typed::connect(node.redis);
    add_jobs(&mut client);
    client.dialogue("copy jobs copy -> :1; zunionstore union 2 jobs copy -> :1000");
    // The second consumer's name does not fit, which is found after its entry is pending.
    let names = ["a".repeat(40_000), "b".repeat(40_000)];
    let entry = "v".repeat(2_000);
    client.dialogue(&format!("xadd s 1 f {entry} -> 1-0; xadd s 2 f v -> 2-0; xgroup create s g 0 -> +OK"));
    assert!(ask(&mut client, &["xreadgroup", "group", "g", &names[0], "count", "1", "streams", "s", ">"]).starts_with("[[s"));
    client.dialogue("multi -> +OK; copy jobs lost -> +QUEUED");
    assert_eq!(ask(&mut client, &["xreadgroup", "group", "g", &names[1], "streams", "s", ">"]), "+QUEUED");
    client.dialogue("exec -> Nothing of it has happened; exists lost -> :0");
    node.kill();
    let node = Node::start(&folder.data(), &[]);
    let mut client = Typed::connect(node.redis);
    // Each sweep removes all that is listed, so it has passed the results, too.
    for _ in 0..2 {
        let before = freed(&mut client);
        client.dialogue("copy jobs gone -> :1; del gone -> :1");
        while freed(&mut client) == before {}
    }
    assert!(client.ask("xpending s g").starts_with("[:1 1-0 1-0"));
    let all = format!("[{}]", (0..1_000).map(job).collect::<Vec<_>>().join(" "));
    for key in ["jobs", "copy", "union"] {
        assert!(client.ask(&format!("zrange {key} 0 -1")) == all, "{key}");
        assert_eq!(client.ask(&format!("zinterstore same 2 {key} jobs")), ":1000");
    }
}

#[test]
fn the_longest_keys_and_elements_expire_and_an_entry_may_have_many_of_them() {
    let folder = Folder::new();
    let node = Node::start(&folder.data(), &[]);
    let (mut client, key, long) = (Typed::connect(node.redis), "k".repeat(32 * 1024), "e".repeat((1 << 20) - 1));
    for end in ["a", "b", "c"] {
        let field = format!("{long}{end}");
        assert_eq!(ask(&mut client, &["hset", &key, &field, &field]), ":1");
        assert_eq!(ask(&mut client, &["hpexpireat", &key, "4102444800000", "fields", "1", &field]), "[:1]");
    }
    assert_eq!(ask(&mut client, &["pexpireat", &key, "4102444800000"]), ":1");
    let entry: Vec<&str> = ["xadd", "stream", "1-1"].into_iter().chain([&long[..]; 16]).collect();
    assert_eq!(ask(&mut client, &entry), "1-1");
    node.kill();
    let node = Node::start(&folder.data(), &[]);
    assert_eq!(ask(&mut Typed::connect(node.redis), &["hlen", &key]), ":3");
    assert!(ask(&mut Typed::connect(node.redis), &["xrange", "stream", "-", "+"]) == format!("[[1-1 [{}]]]", entry[3..].join(" ")));
}

#[test]
fn a_client_waits_at_very_many_keys() {
    let node = Node::fresh(&[]);
    let (mut client, mut other) = (Typed::connect(node.redis), Typed::connect(node.redis));
    let keys: Vec<String> = (0..5_000).map(|at| format!("k{at}")).collect();
    client.send(&format!("blpop {} 0", keys.join(" ")));
    other.await_clients("blocked_clients:1");
    other.dialogue("flushall -> +OK; rpush k4999 job -> :1");
    assert_eq!(client.answer(), "[k4999 job]");
    let keys: Vec<String> = (0..40_000).map(|at| at.to_string()).collect();
    let words: Vec<&str> = std::iter::once("blpop").chain(keys.iter().map(String::as_str)).collect();
    assert_eq!(ask(&mut client, &words), "-ERR a command waits at 32768 keys at most");
}

#[test]
fn patterns_and_prefixes_are_bounded() {
    let node = Node::fresh(&[]);
    let (mut client, pattern) = (Typed::connect(node.redis), format!("*{}*", "?".repeat(5_000)));
    assert_eq!(client.ask("sadd set a"), ":1");
    for front in
        ["keys", "scan 0 match", "sscan set 0 match", "psubscribe", "pubsub channels", "config get", "command list filterby pattern"]
    {
        assert!(client.ask(&format!("{front} {pattern}")).starts_with("-ERR a pattern has at most"), "{front}");
    }
    let prefixes: String = (0..2_000).map(|at| format!(" prefix {at}:")).collect();
    assert!(client.ask(&format!("client tracking on bcast{prefixes}")).starts_with("-ERR a client may have 1024 prefixes"));
}

/// One seek serves several calls, and the keys change between them.
#[test]
fn randomkey_gives_only_keys_that_exist_until_none_is_left() {
    let node = Node::fresh(&["--redis-durability", "interval"]);
    let mut client = Typed::connect(node.redis);
    let each = |code: &str| format!("eval \"for i = 1, 100 do redis.call({code}) end return 1\" 0");
    for removal in [each("'del', i"), each("'pexpireat', i, 1"), each("'rename', i, 'one'"), "flushdb".to_owned()] {
        assert_eq!(client.ask(&each("'set', i, i")), ":1");
        client.send(&format!("randomkey\r\n{removal}\r\nset one 1\r\nrandomkey"));
        assert_eq!([(); 4].map(|()| client.answer())[3], "one", "{removal}");
    }
    assert_eq!(client.ask(&each("'set', i, i")), ":1");
    for _ in 0..=100 {
        let key = client.ask("randomkey");
        assert_eq!(client.ask(&format!("del {key}")), ":1");
    }
    assert_eq!(client.ask("randomkey"), client.ask("get one"));
}
