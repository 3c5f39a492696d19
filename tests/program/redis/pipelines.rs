//! Requests that come together are answered as if they came one by one.

use crate::common::typed::Typed;
use crate::common::{Folder, Node};
use ringkv::base::prng::Prng;
use std::io::Write;

impl Typed {
    /// Sends requests at once, as libraries write them.
    fn send_all(&mut self, lines: &[String]) {
        let mut bytes = Vec::new();
        for line in lines {
            let words: Vec<&str> = line.split(' ').collect();
            bytes.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
            words.iter().for_each(|word| bytes.extend_from_slice(format!("${}\r\n{word}\r\n", word.len()).as_bytes()));
        }
        self.reader.get_mut().write_all(&bytes).expect("the node takes it");
    }

    pub fn ask_all(&mut self, lines: &[String]) -> Vec<String> {
        self.send_all(lines);
        lines.iter().map(|_| self.answer()).collect()
    }
}

fn read(prng: &mut Prng) -> String {
    let (key, other, member) = (prng.below(4), prng.below(12), prng.below(300));
    match prng.below(9) {
        0 => format!("get list:{key}"),
        1 => format!("get string:{key}"),
        2 => format!("hget hash:{key} field:{other}"),
        3 => format!("zrank board:{key} member:{member}"),
        4 => format!("zscore board:{key} member:{member}"),
        5 => format!("sismember set:{key} member:{member}"),
        6 => format!("llen list:{key}"),
        7 => format!("lindex list:{key} {other}"),
        _ => format!("get number:{other}"),
    }
}

/// Mostly writes. Some fail: they meet another type, or have no meaning.
fn command(prng: &mut Prng) -> String {
    let (key, other, value) = (prng.below(4), prng.below(12), "v".repeat(prng.below(200) as usize + 1));
    match prng.below(48) {
        40..=43 => format!("eval return(redis.call('incr',KEYS[1])) 1 number:{other}"),
        44 => format!("eval redis.call('rpush',KEYS[1],ARGV[1]);return(redis.call('llen',KEYS[1])) 1 list:{key} {value}"),
        // What a script wrote before its error stays, once.
        45 => format!("eval redis.call('incr',KEYS[1]);redis.call('incr',KEYS[2]) 2 number:{other} list:{key}"),
        46 => format!("eval redis.call('incr',KEYS[1]);return(redis.error_reply('NO')) 1 number:{other}"),
        47 => format!("eval_ro return(redis.call('get',KEYS[1])) 1 number:{other}"),
        0 => format!("lpush string:{key} {value}"),
        1 => format!("incr list:{key}"),
        2 => format!("hincrby hash:{key} text 1"),
        3 => format!("get string:{key}"),
        4 => format!("lrange list:{key} 0 -1"),
        5 => "multi".to_owned(),
        6 => "exec".to_owned(),
        7 => format!("del list:{key}"),
        8 => format!("setrange string:{key} -1 x"),
        9..=13 => format!("lpush list:{key} {value}"),
        14..=17 => format!("rpop list:{key}"),
        18..=21 => format!("hset hash:{key} field:{other} {value}"),
        22 => format!("hset hash:{key} text {value}"),
        23..=26 => format!("zadd board:{key} {other} member:{}", prng.below(300)),
        27 => format!("zrem board:{key} member:{}", prng.below(300)),
        28..=31 => format!("incr number:{other}"),
        32..=35 => format!("set string:{key} {value}"),
        _ => format!("sadd set:{key} member:{}", prng.below(300)),
    }
}

#[test]
fn requests_that_come_together_are_answered_as_those_that_come_alone() {
    let folder = Folder::new();
    let node = Node::start(&folder.data(), &[]);
    let (mut together, mut alone, mut prng) = (Typed::connect(node.redis), Typed::connect(node.redis), Prng::new(5));
    assert_eq!(alone.ask("select 1"), "+OK");
    let look = |at: u64| [format!("lrange list:{at} 0 -1"), format!("zrange board:{at} 0 -1 withscores")];
    for _ in 0..100 {
        let (mut lines, count) = (Vec::new(), prng.between(1, 50) as usize);
        while lines.len() < count {
            let one = if prng.one_in(2) { read } else { command };
            lines.extend((0..prng.between(1, 20)).map(|_| one(&mut prng)));
        }
        let answers: Vec<String> = lines.iter().map(|line| alone.ask(line)).collect();
        assert_eq!(together.ask_all(&lines), answers, "{lines:?}");
    }
    // What a transaction that is still open has of these does not count.
    assert_eq!(together.ask("discard"), alone.ask("discard"));
    for lines in (0..4).map(look) {
        assert_eq!(together.ask_all(&lines), alone.ask_all(&lines));
    }
    assert_eq!(alone.ask("config resetstat"), "+OK");
    let counted: Vec<String> = (1..=100).map(|at| format!(":{at}")).collect();
    assert_eq!(together.ask_all(&vec!["incr counter".to_owned(); 100]), counted);
    assert!(alone.ask("info commandstats").contains("cmdstat_incr:calls=100,"), "each is counted");
    node.kill();
    let node = Node::start(&folder.data(), &[]);
    let (mut client, mut other) = (Typed::connect(node.redis), Typed::connect(node.redis));
    assert_eq!(other.ask("select 1"), "+OK");
    for lines in (0..4).map(look) {
        assert_eq!(client.ask_all(&lines), other.ask_all(&lines), "after kill -9");
    }
}

/// Leaves hold a few such elements, so they are divided and joined between the commands of a bundle.
fn on_large_collection(prng: &mut Prng, at: u64, is_growing: bool, is_write: bool) -> String {
    let (name, value) = (format!("{}{}", "m".repeat(60), prng.below(200)), "v".repeat(prng.below(200) as usize + 1));
    match (is_write, is_growing != prng.one_in(8), prng.below(4)) {
        (false, _, 0) => format!("sismember set {name}"),
        (false, _, 1) => format!("hget hash {name}"),
        (false, _, 2) => format!("zrank board {name}"),
        (false, ..) => format!("xrevrange stream {at} - count 2"),
        (_, true, 0) => format!("sadd set {name}"),
        (_, true, 1) => format!("hset hash {name} {value}"),
        (_, true, 2) => format!("zincrby board {} {name}", prng.below(9)),
        (_, true, _) => format!("xadd stream {at} field {value}"),
        (_, false, 0) => format!("srem set {name}"),
        (_, false, 1) => format!("hdel hash {name}"),
        (_, false, 2) => format!("zrem board {name}"),
        (_, false, _) => format!("xdel stream {}", at.saturating_sub(prng.below(40))),
    }
}

#[test]
fn commands_that_come_together_find_their_leaves_while_trees_grow_and_shrink() {
    let folder = Folder::new();
    let node = Node::start(&folder.data(), &["--redis-durability", "interval"]);
    let (mut together, mut alone, mut prng) = (Typed::connect(node.redis), Typed::connect(node.redis), Prng::new(7));
    assert_eq!(alone.ask("select 1"), "+OK");
    for round in 0..200 {
        let (is_growing, is_write) = (round / 40 % 2 == 0, round % 4 != 3);
        let lines: Vec<String> = (1..=48).map(|at| on_large_collection(&mut prng, 48 * round + at, is_growing, is_write)).collect();
        let answers: Vec<String> = lines.iter().map(|line| alone.ask(line)).collect();
        assert_eq!(together.ask_all(&lines), answers, "{lines:?}");
    }
    let look = ["sort set alpha", "hgetall hash", "zrange board 0 -1 withscores", "xrange stream - +"].map(str::to_owned);
    let all = alone.ask_all(&look);
    assert_eq!(together.ask("config set appendfsync always"), "+OK");
    assert_eq!(together.ask("set last 1"), "+OK");
    node.kill();
    let node = Node::start(&folder.data(), &[]);
    assert_eq!(Typed::connect(node.redis).ask_all(&look), all, "after kill -9");
}

#[test]
fn scripts_of_a_pipeline_are_counted_each_with_their_errors() {
    let node = Node::fresh(&[]);
    let (mut client, mut lines) = (Typed::connect(node.redis), vec!["eval return(redis.call('incr','n')) 0".to_owned(); 60]);
    lines[30] = "eval return(redis.error_reply('OWN\\32text')) 0".to_owned();
    let answers = client.ask_all(&lines);
    assert_eq!([&answers[29], &answers[30], &answers[59]], [":30", "-OWN text", ":59"]);
    let stats = client.ask("info commandstats errorstats");
    assert!(["cmdstat_eval:calls=60,", "failed_calls=1", "errorstat_OWN:count=1"].iter().all(|part| stats.contains(part)), "{stats}");
}

#[test]
fn a_waiting_client_gets_what_its_pipeline_would_take_next() {
    let node = Node::fresh(&[]);
    let (mut client, mut worker) = (Typed::connect(node.redis), Typed::connect(node.redis));
    // The last two do not name the queue as their first key.
    let pushes = [("lpush queue job", ":1"), ("rpoplpush other queue", "job"), ("eval return(redis.call('lpush','queue','job')) 0", ":1")];
    for (push, answer) in pushes {
        worker.send("blpop queue 0");
        client.await_clients("blocked_clients:1");
        let lines = ["del other", "lpush other job", push, "lmpop 2 none queue left", "set c 3"].map(str::to_owned);
        // A new connection tries a bundle at once.
        assert_eq!(Typed::connect(node.redis).ask_all(&lines)[1..], [":1", answer, "*-1", "+OK"]);
        assert_eq!(worker.answer(), "[queue job]");
    }
}

#[test]
fn a_client_without_the_password_writes_nothing_however_it_sends_it() {
    let folder = Folder::new();
    let password = folder.file("password", "sesame");
    let node = Node::start(&folder.data(), &["--redis-password-file", password.to_str().expect("plain names")]);
    let mut client = Typed::connect(node.redis);
    for _ in 0..3 {
        let answers = client.ask_all(&vec!["set a 1".to_owned(); 40]);
        assert!(answers.iter().all(|answer| answer.starts_with("-NOAUTH")), "{answers:?}");
    }
    assert_eq!(client.ask("auth sesame"), "+OK");
    assert_eq!(client.ask("dbsize"), ":0");
}
