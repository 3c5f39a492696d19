//! What tools read of a node: counts of keys, INFO, settings, times of use.

use crate::common::typed::Typed;
use crate::common::{Folder, Node, one_core, two_cores};

/// A line of INFO.
fn fact(client: &mut Typed, name: &str) -> String {
    let text = client.ask("info everything");
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    line.unwrap_or_else(|| panic!("INFO has no {name}: {text}")).to_owned()
}

fn number(client: &mut Typed, name: &str) -> u64 {
    fact(client, name).parse().unwrap_or_else(|_| panic!("{name} is a whole number"))
}

#[test]
fn keys_are_counted_through_writes_expiry_flushes_and_a_restart() {
    let folder = Folder::new();
    let cores = two_cores().unwrap_or_else(one_core);
    let node = Node::start(&folder.data(), &["--cores", &cores]);
    let mut client = Typed::connect(node.redis);
    let pairs: Vec<String> = (0..3_000).map(|at| format!("k{at} v")).collect();
    assert_eq!(client.ask("dbsize"), ":0");
    assert_eq!((client.ask(&format!("mset {}", pairs.join(" "))), client.ask("dbsize")), ("+OK".to_owned(), ":3000".to_owned()));
    assert_eq!(
        (client.ask("set k1 other"), client.ask("del k2 k3 k3 none"), client.ask("dbsize")),
        ("+OK".into(), ":2".into(), ":2998".into())
    );
    assert_eq!(
        (client.ask("pexpire k4 1000000"), client.ask("pexpire k5 1"), client.ask("rename k6 k7")),
        (":1".into(), ":1".into(), "+OK".into())
    );
    while client.ask("exists k5") == ":1" {}
    assert_eq!(client.ask("dbsize"), ":2996");
    assert_eq!((client.ask("move k8 1"), client.ask("dbsize")), (":1".to_owned(), ":2995".to_owned()));
    let sizes = |client: &mut Typed| (fact(client, "db0"), fact(client, "db1"));
    let (first, second) = sizes(&mut client);
    assert!(first.starts_with("keys=2995,expires=1,avg_ttl=99") && second.starts_with("keys=1,expires=0,avg_ttl=0"), "{first} {second}");
    node.kill();

    let node = Node::start(&folder.data(), &["--cores", &cores]);
    let mut client = Typed::connect(node.redis);
    assert_eq!(client.ask("dbsize"), ":2995");
    assert!(sizes(&mut client).1.starts_with("keys=1,"));
    assert_eq!((client.ask("flushdb"), client.ask("dbsize"), client.ask("set a 1")), ("+OK".to_owned(), ":0".to_owned(), "+OK".to_owned()));
    assert_eq!((client.ask("dbsize"), client.ask("flushall"), client.ask("dbsize")), (":1".to_owned(), "+OK".to_owned(), ":0".to_owned()));
    assert_eq!(client.ask("info keyspace").trim_end(), "# Keyspace");
}

#[test]
fn info_has_true_figures_of_all_cores() {
    let cores = two_cores().unwrap_or_else(one_core);
    let node = Node::fresh(&["--cores", &cores]);
    let (mut client, mut other) = (Typed::connect(node.redis), Typed::connect(node.redis));
    assert_eq!((other.ask("select 1"), other.ask("set b 1"), other.ask("get b")), ("+OK".to_owned(), "+OK".to_owned(), "1".to_owned()));
    assert_eq!((client.ask("mset a 1 c 2"), client.ask("mget a b c")), ("+OK".to_owned(), "[1 $-1 2]".to_owned()));
    assert_eq!(
        (client.ask("lpop none"), client.ask("incr a"), client.ask("get none")),
        ("$-1".to_owned(), ":2".to_owned(), "$-1".to_owned())
    );
    assert_eq!((number(&mut client, "keyspace_hits"), number(&mut client, "keyspace_misses")), (3, 2), "only reads count");
    assert!(client.ask("lpush a 1").starts_with("-WRONGTYPE") && client.ask("nope").starts_with("-ERR"));
    assert_eq!((fact(&mut client, "errorstat_WRONGTYPE"), number(&mut client, "total_error_replies")), ("count=1".to_owned(), 2));
    assert_eq!((number(&mut client, "total_connections_received"), number(&mut client, "connected_clients")), (2, 2));
    assert_eq!(number(&mut client, "rdb_changes_since_last_save"), 4);
    let (used, peak, resident) =
        (number(&mut client, "used_memory"), number(&mut client, "used_memory_peak"), number(&mut client, "used_memory_rss"));
    assert!(used > 0 && peak >= used && resident > 1 << 20, "{used} {peak} {resident}");
    assert!(number(&mut client, "total_net_input_bytes") > 100 && fact(&mut client, "used_cpu_user").contains('.'));
    let commands = number(&mut client, "total_commands_processed");
    assert!(commands > 20 && number(&mut client, "total_commands_processed") == commands + 1);
    assert_eq!(client.ask("config resetstat"), "+OK");
    assert_eq!((number(&mut client, "keyspace_hits"), number(&mut client, "total_commands_processed")), (0, 2));
    assert!(!client.ask("info").contains("errorstat_") && client.ask("info server").starts_with("# Server"));
    let mut last = String::new();
    for _ in 0..100 {
        let now = client.ask("time");
        let padded = now.split_once(' ').map(|(seconds, us)| format!("{seconds}.{:0>7}", us)).expect("two numbers");
        assert!(padded > last, "time goes on");
        last = padded;
    }
}

#[test]
fn used_memory_is_what_counts_against_maxmemory() {
    let node = Node::fresh(&["--cores", &one_core(), "--memory", "1GiB"]);
    let mut client = Typed::connect(node.redis);
    assert!(number(&mut client, "used_memory") < 4 << 20, "memory that is only reserved does not count");
    assert_eq!(fact(&mut client, "mem_fragmentation_ratio"), "1.00");
    assert_eq!(client.ask("config set maxmemory 1mb maxmemory-policy allkeys-lru"), "+OK");
    assert_eq!(number(&mut client, "used_memory"), 0);
    let mut write = |keys: std::ops::Range<u32>| {
        keys.for_each(|at| assert_eq!(client.ask(&format!("set k{at} {}", "v".repeat(10_000))), "+OK"));
        number(&mut client, "used_memory")
    };
    let (half, full) = (write(0..50), write(50..300));
    assert!((500_000..520_000).contains(&half) && (900_000..1_150_000).contains(&full), "{half} {full}");
    assert!(client.ask("memory stats").contains("ringkv.limit :1073741824"));
    assert_eq!((client.ask("flushall"), number(&mut client, "used_memory")), ("+OK".to_owned(), 0));
    assert!(number(&mut client, "used_memory_peak") >= full);
}

#[test]
fn settings_change_together_on_all_cores_and_are_kept() {
    let folder = Folder::new();
    let cores = two_cores().unwrap_or_else(one_core);
    let node = Node::start(&folder.data(), &["--cores", &cores, "--redis-maxmemory-policy", "volatile-ttl"]);
    let (mut client, mut other) = (Typed::connect(node.redis), Typed::connect(node.redis));
    assert_eq!(other.ask("select 1"), "+OK");
    assert_eq!(client.ask("config set slowlog-max-len 5 maxmemory 1gb notify-keyspace-events Ex"), "+OK");
    assert_eq!(
        other.ask("config get slowlog-max-len maxmemory notify*"),
        "[maxmemory 1073741824 notify-keyspace-events xE slowlog-max-len 5]"
    );
    let refused = [
        ("config set slowlog-max-len 6 timeout -1", "(possibly related to argument 'timeout') - argument must be between 0 and 2147483647"),
        ("config set slowlog-max-len 6 nope 1", "Unknown option or number of arguments for CONFIG SET - 'nope'"),
        ("config set slowlog-max-len 6 slowlog-max-len 7", "duplicate parameter"),
        ("config set slowlog-max-len 6 port 1", "can't set immutable config"),
        ("config set maxmemory-policy lru", "argument(s) must be one of the following: volatile-lru, volatile-lfu"),
        ("config set client-output-buffer-limit normal", "Wrong number of arguments"),
    ];
    for (line, why) in refused {
        let said = client.ask(line);
        assert!(said.starts_with("-ERR") && said.contains(why), "{line}: {said}");
    }
    assert_eq!(other.ask("config get slowlog-max-len"), "[slowlog-max-len 5]", "all or nothing");
    assert_eq!((other.ask("config set maxmemory-policy allkeys-lfu"), client.ask("set a 1")), ("+OK".to_owned(), "+OK".to_owned()));
    assert_eq!(client.ask("object freq a"), ":5");
    assert!(client.ask("object idletime a").starts_with("-ERR An LFU maxmemory policy is selected"));
    let said = other.ask("config rewrite");
    assert!(said.contains("all is kept but maxmemory-policy"), "a flag says something else: {said}");
    drop(node);

    let node = Node::start(&folder.data(), &["--redis-maxmemory-policy", "volatile-ttl", "--redis-notify-keyspace-events", "K$"]);
    let mut client = Typed::connect(node.redis);
    let kept = "[maxmemory 1073741824 maxmemory-policy volatile-ttl notify-keyspace-events $K slowlog-max-len 5]";
    assert_eq!(client.ask("config get slowlog-max-len maxmemory maxmemory-policy notify*"), kept);
}

#[test]
fn object_tells_how_redis_would_keep_a_value_and_when_it_was_used() {
    let node = Node::fresh(&[]);
    let mut client = Typed::connect(node.redis);
    let long = "x".repeat(65);
    let few: Vec<String> = (0..200).map(|at| at.to_string()).collect();
    let dialogue = [
        ("set key 12".to_owned(), "int"),
        ("set key short".to_owned(), "embstr"),
        (format!("set key {long}"), "raw"),
        ("rpush key a b".to_owned(), "listpack"),
        (format!("rpush key {} {}", "x".repeat(5_000), "y".repeat(5_000)), "quicklist"),
        ("sadd key 1 2".to_owned(), "intset"),
        ("sadd key 1 b".to_owned(), "listpack"),
        (format!("sadd key {long}"), "hashtable"),
        (format!("sadd key {}", few.join(" ")), "intset"),
        (format!("sadd key b {}", few.join(" ")), "hashtable"),
        ("hset key a 1".to_owned(), "listpack"),
        (format!("hset key a {long}"), "hashtable"),
        ("zadd key 1 a".to_owned(), "listpack"),
        (format!("zadd key 1 {long}"), "skiplist"),
        ("xadd key * a 1".to_owned(), "stream"),
    ];
    for (line, encoding) in dialogue {
        client.ask("del key");
        client.ask(&line);
        assert_eq!(client.ask("object encoding key"), encoding, "{}", &line[..line.len().min(40)]);
    }
    assert_eq!(
        (client.ask("config set zset-max-ziplist-entries 0"), client.ask("del key"), client.ask("zadd key 1 a")),
        ("+OK".into(), ":1".into(), ":1".into())
    );
    assert_eq!(client.ask("object encoding key"), "skiplist", "as the settings say");
    assert_eq!((client.ask("set key 1"), client.ask("object refcount key")), ("+OK".to_owned(), ":2147483647".to_owned()));
    assert_eq!((client.ask("set key a"), client.ask("object refcount key")), ("+OK".to_owned(), ":1".to_owned()));
    // Asking is no use of a key, so its idle time grows until somebody reads it.
    while client.ask("object idletime key") == ":0" {
        assert_eq!((client.ask("type key"), client.ask("exists key")), ("+string".to_owned(), ":1".to_owned()));
    }
    assert_eq!((client.ask("get key"), client.ask("object idletime key")), ("a".to_owned(), ":0".to_owned()));
    assert!(client.ask("object freq key").starts_with("-ERR An LFU maxmemory policy is not selected"));
}

#[test]
fn what_reads_or_touches_a_key_is_a_use_of_it_also_in_a_script() {
    let node = Node::fresh(&[]);
    let mut client = Typed::connect(node.redis);
    assert_eq!(client.ask("config set maxmemory-policy allkeys-lfu lfu-log-factor 0 lfu-decay-time 0"), "+OK");
    assert_eq!((client.ask("set key a"), client.ask("object freq key")), ("+OK".to_owned(), ":5".to_owned()));
    let mut uses = |line: &str| {
        let before = client.ask("object freq key");
        // Uses within the same millisecond count once.
        (0..200).any(|_| !client.ask(line).starts_with('-') && client.ask("object freq key") != before)
    };
    let script = "eval \"redis.call('exists', 'key') return redis.call('get', 'key')\" 0";
    ["get key", "touch key", script].iter().for_each(|line| assert!(uses(line), "{line}"));
    ["exists key", "type key", "ttl key", "object encoding key"].iter().for_each(|line| assert!(!uses(line), "{line}"));
}

#[test]
fn clients_that_wait_or_watch_are_counted_with_their_keys() {
    let node = Node::fresh(&[]);
    let (mut client, mut worker, mut reader) = (Typed::connect(node.redis), Typed::connect(node.redis), Typed::connect(node.redis));
    let names = ["blocked_clients", "total_blocking_keys", "total_blocking_keys_on_nokey", "total_watched_keys", "watching_clients"];
    assert_eq!((client.ask("xgroup create s g $ mkstream"), client.ask("watch a b a")), ("+OK".to_owned(), "+OK".to_owned()));
    worker.send("blpop a b 0");
    reader.send("xreadgroup group g me block 0 streams s >");
    while number(&mut client, "blocked_clients") < 2 {}
    assert_eq!(names.map(|name| number(&mut client, name)), [2, 3, 1, 2, 1]);
    assert_eq!((client.ask("unwatch"), client.ask("del s")), ("+OK".to_owned(), ":1".to_owned()));
    assert!(client.ask("rpush a 1") == ":1" && reader.answer().starts_with("-NOGROUP") && worker.answer() == "[a 1]");
    assert_eq!(names.map(|name| number(&mut client, name)), [0; 5]);
}

#[test]
fn writes_refused_at_maxmemory_are_counted() {
    let node = Node::fresh(&["--redis-maxmemory", "1KiB"]);
    let mut client = Typed::connect(node.redis);
    assert_eq!(client.ask(&format!("set a {}", "x".repeat(5_000))), "+OK");
    while !client.ask("set b 1").starts_with("-OOM") {}
    // Also a transaction that came while there was room.
    let mut other = Typed::connect(node.redis);
    assert_eq!(other.ask("config set maxmemory 0"), "+OK");
    assert_eq!((client.ask("multi"), client.ask("append a x")), ("+OK".to_owned(), "+QUEUED".to_owned()));
    assert_eq!(other.ask("config set maxmemory 1kb"), "+OK");
    assert!(client.ask("exec").starts_with("-EXECABORT Transaction discarded because of: OOM command not allowed"));
    assert!(client.ask("set b 1").starts_with("-OOM"));
    // Each of a pipeline counts.
    client.send(&["set b 1"; 20].join("\r\n"));
    (0..20).for_each(|_| assert!(client.answer().starts_with("-OOM")));
    let refused = number(&mut client, "ringkv_refused_writes");
    let errors = (fact(&mut client, "errorstat_OOM"), fact(&mut client, "errorstat_EXECABORT"));
    assert!(refused >= 3 && errors == (format!("count={}", refused - 1), "count=1".to_owned()));
}

#[test]
fn a_native_call_takes_no_longer_in_the_statistics_than_its_client_waits() {
    let folder = crate::common::Folder::new();
    let node = crate::common::Node::start(&folder.data(), &[]);
    let began = std::time::Instant::now();
    node.client().database(0).call("database", &[&"show"]).expect("it is answered");
    let stats = crate::common::typed::Typed::connect(node.redis).ask("info commandstats");
    let us = stats.split_once("cmdstat_database:calls=1,usec=").and_then(|(_, rest)| rest.split(',').next()?.parse::<u128>().ok());
    assert!(us.is_some_and(|us| us <= began.elapsed().as_micros()), "{stats}");
}
