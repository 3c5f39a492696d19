//! The Redis port of a real node: what must hold over restarts, between connections and across cores. `tests/compat/redis_diff.py` compares
//! single answers with those of Redis, `tests/compat/redis_clients.py` has other people's libraries.

mod busy;
mod cache;
mod conflicts;
mod connections;
mod earlier;
mod effects;
mod facts;
mod fields;
mod growing;
mod json;
mod large_values;
mod long;
mod long_strings;
mod memory_bound;
mod messages;
mod migrate;
mod operate;
mod pipelines;
mod scripts;
mod sentinel;
mod shapes;
mod slots;
mod spread;
mod swap;
mod tracking;
mod unread;
mod users;
mod waiting;

use crate::common::cluster::Cluster;
use crate::common::dialogue::answers;
use crate::common::typed::Typed;
use crate::common::{Folder, Node, one_core, two_cores};
use std::io::{Read, Write};
use std::net::TcpStream;

#[test]
fn what_was_acknowledged_is_there_after_kill_9_in_all_types_and_databases() {
    let folder = Folder::new();
    let cores = two_cores().unwrap_or_else(one_core);
    let node = Node::start(&folder.data(), &["--cores", &cores]);
    let mut client = Typed::connect(node.redis);
    let members: Vec<String> = (0..3_000).map(|at| format!("{at} m{at}")).collect();
    for database in [0, 1] {
        assert_eq!(client.ask(&format!("select {database}")), "+OK");
        assert_eq!(client.ask("set string text ex 1000"), "+OK");
        assert_eq!(client.ask("hset hash a 1 b 2"), ":2");
        assert_eq!(client.ask(&format!("zadd scores {}", members.join(" "))), ":3000");
        assert_eq!(client.ask(&format!("rpush list {}", members.join(" "))), ":6000");
        assert_eq!(client.ask("sadd set x"), ":1");
        assert_eq!(client.ask("xadd stream 5-1 a 1"), "5-1");
        assert_eq!(client.ask("xgroup create stream group 0"), "+OK");
        assert_eq!(client.ask("xreadgroup group group me streams stream >"), "[[stream [[5-1 [a 1]]]]]");
    }
    node.kill();
    let node = Node::start(&folder.data(), &[]);
    let mut client = Typed::connect(node.redis);
    for database in [0, 1] {
        assert_eq!(client.ask(&format!("select {database}")), "+OK");
        assert_eq!(client.ask("get string"), "text");
        assert!(matches!(client.ask("ttl string")[1..].parse(), Ok(1..=1000)));
        assert_eq!(client.ask("hgetall hash"), "[a 1 b 2]");
        assert_eq!(client.ask("zrange scores 2998 -1 withscores"), "[m2998 2998 m2999 2999]");
        assert_eq!(client.ask("zrank scores m1234"), ":1234");
        assert_eq!((client.ask("llen list"), client.ask("lindex list -1")), (":6000".to_owned(), "m2999".to_owned()));
        assert_eq!(client.ask("xpending stream group"), "[:1 5-1 5-1 [[me 1]]]");
        assert_eq!((client.ask("dbsize"), client.ask("del scores list hash stream")), (":6".to_owned(), ":4".to_owned()));
        assert_eq!((client.ask("flushdb"), client.ask("dbsize")), ("+OK".to_owned(), ":0".to_owned()));
    }
}

#[test]
fn who_waits_first_is_served_first_and_a_transaction_is_one_step() {
    let node = Node::fresh(&[]);
    let (mut first, mut second, mut client) = (Typed::connect(node.redis), Typed::connect(node.redis), Typed::connect(node.redis));
    first.send("blpop jobs 0");
    client.await_clients("blocked_clients:1");
    second.send("blpop jobs 0");
    client.await_clients("blocked_clients:2");
    assert_eq!(client.ask("eval \"return redis.call('rpush', 'jobs', 'a', 'b', 'c')\" 0"), ":3");
    assert_eq!((first.answer(), second.answer()), ("[jobs a]".to_owned(), "[jobs b]".to_owned()));
    assert_eq!(client.ask("lrange jobs 0 -1"), "[c]");
    assert_eq!(client.ask("watch jobs"), "+OK");
    assert_eq!(second.ask("rpush jobs d"), ":2");
    assert_eq!(
        (client.ask("multi"), client.ask("del jobs"), client.ask("exec")),
        ("+OK".to_owned(), "+QUEUED".to_owned(), "*-1".to_owned())
    );
    for (line, answer) in [("multi", "+OK"), ("incr jobs", "+QUEUED"), ("incr count", "+QUEUED")] {
        assert_eq!(client.ask(line), answer);
    }
    assert_eq!(client.ask("exec"), "[-WRONGTYPE Operation against a key holding the wrong kind of value :1]");
    assert_eq!((client.ask("multi"), client.ask("nope").starts_with("-ERR unknown command")), ("+OK".to_owned(), true));
    assert!(client.ask("exec").starts_with("-EXECABORT"));
}

#[test]
fn functions_are_there_after_kill_9_and_on_all_cores() {
    let folder = Folder::new();
    let cores = two_cores().unwrap_or_else(one_core);
    let node = Node::start(&folder.data(), &["--cores", &cores]);
    let mut client = Typed::connect(node.redis);
    let code = "#!lua name=counters\\nredis.register_function('count', function(keys) return redis.call('incr', keys[1]) end)";
    // From the core that does not have them.
    assert_eq!((client.ask("select 1"), client.ask(&format!("function load \"{code}\""))), ("+OK".to_owned(), "counters".to_owned()));
    assert_eq!(
        (client.ask("fcall count 1 a"), client.ask("select 0"), client.ask("fcall count 1 a")),
        (":1".into(), "+OK".into(), ":1".into())
    );
    assert_eq!((client.ask("flushall"), client.ask("fcall count 1 a")), ("+OK".to_owned(), ":1".to_owned()));
    node.kill();
    let node = Node::start(&folder.data(), &[]);
    let mut client = Typed::connect(node.redis);
    assert_eq!((client.ask("select 1"), client.ask("fcall count 1 a")), ("+OK".to_owned(), ":1".to_owned()));
    assert_eq!((client.ask("function delete counters"), client.ask("fcall count 1 a")), ("+OK".into(), "-ERR Function not found".into()));
    node.kill();
    let node = Node::start(&folder.data(), &[]);
    assert_eq!(Typed::connect(node.redis).ask("function list"), "[]");
}

#[test]
fn a_full_database_lets_scripts_release_their_locks() {
    let node = Node::fresh(&[]);
    let mut client = Typed::connect(node.redis);
    assert_eq!(
        (client.ask(&format!("set lock {}", "x".repeat(2000))), client.ask("config set maxmemory 1000")),
        ("+OK".into(), "+OK".into())
    );
    let (set, release) = ("return redis.call('set', 'other', 1)", "return redis.call('del', KEYS[1])");
    assert!(client.ask(&format!("eval \"{set}\" 0")).starts_with("-OOM command not allowed when used memory > 'maxmemory'. script: "));
    assert_eq!(client.ask(&format!("eval \"{release}\" 1 lock")), ":1");
}

#[test]
fn messages_reach_clients_of_all_databases() {
    let cores = two_cores().unwrap_or_else(one_core);
    let node = Node::fresh(&["--cores", &cores]);
    let (mut here, mut there, mut client) = (Typed::connect(node.redis), Typed::connect(node.redis), Typed::connect(node.redis));
    assert_eq!(there.ask("select 1"), "+OK");
    assert_eq!(
        (here.ask("subscribe news"), there.ask("psubscribe n*")),
        ("[subscribe news :1]".to_owned(), "[psubscribe n* :1]".to_owned())
    );
    while client.ask("publish news hello") != ":2" {}
    let heard = (0..100).map(|_| there.answer()).find(|heard| heard == "[pmessage n* news hello]");
    assert!(heard.is_some() && here.answer() == "[message news hello]");
}

#[test]
fn a_password_is_asked_for_and_bad_requests_end_no_node() {
    let folder = Folder::new();
    let password = folder.file("password", "open sesame\r\n");
    let mut node = Node::start(&folder.data(), &["--redis-password-file", password.to_str().unwrap()]);
    let mut client = Typed::connect(node.redis);
    assert_eq!(client.ask("get a"), "-NOAUTH Authentication required.");
    assert!(client.ask("auth wrong").starts_with("-WRONGPASS"));
    assert_eq!((client.ask("auth default \"open sesame\""), client.ask("get a")), ("+OK".to_owned(), "$-1".to_owned()));
    for (text, why) in
        [("*1\r\n$99999999999\r\n", "unauthenticated bulk length"), ("*x\r\n", "invalid multibulk length"), ("\"a\r\n", "unbalanced")]
    {
        let mut odd = Typed::connect(node.redis);
        odd.reader.get_mut().write_all(text.as_bytes()).unwrap();
        assert!(odd.answer().contains(why), "{text:?}");
        assert_eq!(odd.reader.read(&mut [0]).unwrap(), 0, "the connection ends");
    }
    node.assert_alive();
    assert_eq!(client.ask("ping"), "+PONG");
}

#[test]
fn databases_that_a_node_of_a_cluster_got_by_itself_are_not_dropped() {
    let cluster = Cluster::plan(1, &[]);
    for is_alone in [false, true] {
        let node = if is_alone { Node::start(&cluster.data(0), &[]) } else { cluster.launch(0, &[]) };
        answers(&node, &[("set a 1", "+OK")]);
        assert_eq!(node.stop().err.contains("a cluster's databases"), is_alone);
    }
    let ended = cluster.refused(0, &[]);
    assert!(ended.code == 2 && ended.err.contains("databases of a node by itself"), "{ended:?}");
}

/// The size of a database is estimated, and keys are drawn: what is asserted lies far from both.
#[test]
fn a_cache_stays_within_its_limit_and_keeps_what_is_used() {
    let node = Node::fresh(&["--redis-maxmemory", "1MiB", "--redis-maxmemory-policy", "allkeys-lru"]);
    let mut client = Typed::connect(node.redis);
    let used = |client: &mut Typed| (0..50).filter(|at| client.ask(&format!("get used{at}")) == "yes").count();
    for at in 0..50 {
        assert_eq!(client.ask(&format!("set used{at} yes")), "+OK");
    }
    let value = "x".repeat(1000);
    for round in 0..50 {
        (0..100).for_each(|at| client.send(&format!("set {round}:{at} {value}")));
        (0..100).for_each(|_| assert_eq!(client.answer(), "+OK"));
        // Times of use have steps of 64 ms. A fast machine would fill the whole cache within one.
        std::thread::sleep(std::time::Duration::from_millis(64));
        assert!(used(&mut client) >= 45);
    }
    let keys = |client: &mut Typed| client.ask("dbsize")[1..].parse::<u64>().expect("a number");
    let left = keys(&mut client);
    assert!((500..1400).contains(&left), "{left} keys of 1 KB are in 1 MiB");

    // Without a key that may go, writes are refused, while reads and deletes go on.
    assert_eq!(client.ask("config set maxmemory 512kb maxmemory-policy volatile-ttl"), "+OK");
    let said = client.ask(&format!("set more {value}"));
    assert!(said.starts_with("-OOM"), "{said} with {left} keys");
    assert_eq!((client.ask("del used0"), used(&mut client) >= 44), (":1".to_owned(), true));
    assert_eq!(client.ask("config set maxmemory-policy noeviction maxmemory 0"), "+OK");
    assert_eq!(client.ask(&format!("set more {value}")), "+OK");
}

#[test]
fn all_events_of_one_large_transaction_reach_a_client_of_another_core() {
    const KEYS: usize = 9_000;
    let Some(cores) = two_cores() else { return };
    let mut node = Node::fresh(&["--cores", &cores]);
    let (mut here, mut there) = (Typed::connect(node.redis), Typed::connect(node.redis));
    assert_eq!((there.ask("select 1"), here.ask("config set notify-keyspace-events E$")), ("+OK".to_owned(), "+OK".to_owned()));
    assert_eq!(there.ask("subscribe __keyevent@0__:set"), "[subscribe __keyevent@0__:set :1]");
    while here.ask("publish __keyevent@0__:set ready") != ":1" {}
    assert_eq!(here.ask("multi"), "+OK");
    for first in (0..KEYS).step_by(1_000) {
        let pairs: Vec<String> = (first..first + 1_000).map(|at| format!("k{at} v")).collect();
        assert_eq!(here.ask(&format!("mset {}", pairs.join(" "))), "+QUEUED");
    }
    // The other core takes nothing in meanwhile.
    let mut busy = Typed::connect(node.redis);
    assert_eq!(busy.ask("select 1"), "+OK");
    busy.send("eval \"for i = 1, 3e7 do end\" 0");
    here.send("exec");
    let heard = (0..).map(|_| there.answer()).filter(|heard| !heard.ends_with("ready]")).take(KEYS);
    assert!(heard.enumerate().all(|(at, heard)| heard.ends_with(&format!(" k{at}]"))), "each in its turn");
    assert!(here.answer().starts_with('['));
    node.assert_alive();
}

#[test]
fn keys_move_between_databases_and_clients_are_known_on_all_cores() {
    let cores = two_cores().unwrap_or_else(one_core);
    let node = Node::fresh(&["--cores", &cores]);
    let (mut here, mut there) = (Typed::connect(node.redis), Typed::connect(node.redis));
    let members: Vec<String> = (0..3_000).map(|at| format!("{at} m{at}")).collect();
    assert_eq!(here.ask(&format!("zadd scores {}", members.join(" "))), ":3000");
    assert_eq!((here.ask("set text hello ex 1000"), there.ask("select 1")), ("+OK".to_owned(), "+OK".to_owned()));
    let dialogue = [
        ("move scores 1", ":1", ":1", "exists scores"),
        ("move scores 1", ":0", ":3000", "zcard scores"),
        ("copy text text db 1", ":1", "hello", "get text"),
        ("copy text text db 1", ":0", ":1", "persist text"),
        ("move text 1", ":0", ":-1", "ttl text"),
        ("copy text text db 1 replace", ":1", ":1", "persist text"),
        ("move text 0", "-ERR source and destination objects are the same", "m1234", "zrange scores 1234 1234"),
    ];
    for (line, answer, there_now, question) in dialogue {
        assert_eq!((here.ask(line).as_str(), there.ask(question).trim_matches(['[', ']'])), (answer, there_now), "{line}");
    }

    // Each moves a key to the other, at the same time and again and again: nobody waits for ever, and the keys are all there.
    for round in 0..50 {
        assert_eq!((here.ask(&format!("set a{round} 1")), there.ask(&format!("set b{round} 1"))), ("+OK".to_owned(), "+OK".to_owned()));
        here.send(&format!("move a{round} 1"));
        there.send(&format!("move b{round} 0"));
        assert_eq!((here.answer(), there.answer()), (":1".to_owned(), ":1".to_owned()));
    }
    assert_eq!((here.ask("dbsize"), there.ask("dbsize")), (":51".to_owned(), ":52".to_owned()));

    assert_eq!((here.ask("client setname here"), there.ask("client setname there")), ("+OK".to_owned(), "+OK".to_owned()));
    let listed = here.ask("client list");
    assert!(listed.contains("name=here") && listed.contains("name=there") && listed.lines().count() == 2, "{listed}");
    let id = there.ask("client id");
    assert_eq!((here.ask(&format!("client kill id {}", &id[1..])), here.ask("client kill id 999999")), (":1".to_owned(), ":0".to_owned()));
    assert_eq!(there.reader.read(&mut [0]).unwrap_or(0), 0, "the connection ends");
    while here.ask("client list").lines().count() > 1 {}
}

#[test]
fn answers_that_nobody_reads_do_not_fill_the_memory() {
    const ELEMENTS: usize = 12;
    let node = Node::fresh(&[]);
    let mut first = Typed::connect(node.redis);
    let element = "x".repeat(1 << 20);
    let push = format!("*3\r\n$5\r\nrpush\r\n$5\r\nlarge\r\n${}\r\n{element}", element.len());
    (0..ELEMENTS).for_each(|_| assert!(first.ask(&push).starts_with(':')));
    let before = node.rss_bytes();
    let ask = |count: usize| -> Vec<TcpStream> {
        let mut clients: Vec<TcpStream> = (0..count).map(|_| TcpStream::connect(node.redis).expect("the port is open")).collect();
        clients.iter_mut().for_each(|client| client.write_all(b"lrange large 0 -1\r\n").expect("the node reads"));
        clients
    };
    let unread = ask(60);
    // Small answers are given meanwhile.
    (0..100).for_each(|_| assert_eq!(first.ask("llen large"), format!(":{ELEMENTS}")));
    let grown = node.rss_bytes().saturating_sub(before);
    assert!(grown < 400 << 20, "{} MiB more, of 720 that were asked for", grown >> 20);
    drop(unread);
    std::thread::scope(|scope| {
        for mut client in ask(8) {
            let bytes = ELEMENTS * (element.len() + "$1048576\r\n\r\n".len()) + "*12\r\n".len();
            scope.spawn(move || assert!(client.read_exact(&mut vec![0; bytes]).is_ok(), "each gets all of its answer"));
        }
    });
}
