//! A database that is spread over two cores. The simulator has power cuts and more cores, and the step `spread-answers` single commands.

use crate::common::dialogue::tool;
use crate::common::typed::Typed;
use crate::common::{Folder, Node, PATIENCE, becomes, one_core, two_cores};
use std::sync::atomic::{AtomicUsize, Ordering};

/// Enough keys that both cores have some.
const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
const TRANSFER: &str = "redis.call('decr',ARGV[1]) return redis.call('incr',ARGV[2])";

fn start(folder: &Folder, flags: &[&str]) -> Node {
    Node::start(&folder.data(), &[&["--cores", &two_cores().unwrap_or_else(one_core), "--memory", "256MiB"], flags].concat())
}

fn spread(folder: &Folder) -> (Node, Typed) {
    let node = start(folder, &["--spread", "0"]);
    assert!(becomes(PATIENCE, || tool(&node, "database show 0").contains("state: spread")));
    let client = Typed::connect(node.redis);
    (node, client)
}

fn pairs(value: &str) -> String {
    KEYS.map(|key| format!("{key} {value}")).join(" ")
}

/// Sends a command with `count` elements, in several requests.
fn fill(client: &mut Typed, command: &str, count: usize, element: impl Fn(usize) -> String) {
    for first in (0..count).step_by(200) {
        client.send(&format!("{command} {}", (first..first + 200).map(&element).collect::<Vec<_>>().join(" ")));
    }
    (0..count).step_by(200).for_each(|_| assert!(!client.answer().starts_with('-')));
}

#[test]
fn large_values_move_between_cores_and_databases_and_come_back() {
    let folder = Folder::new();
    let node = start(&folder, &[]);
    let mut client = Typed::connect(node.redis);
    // More than one commit holds.
    fill(&mut client, "rpush {a}list", 100_000, |at| format!("{at:0200}"));
    fill(&mut client, "zadd {b}board", 20_000, |at| format!("{at} m{at}"));
    fill(&mut client, "mset", 5_000, |at| format!("key:{at} {at}"));
    client.dialogue("setrange {a}text 16777215 x -> :16777216; expire {b}board 9000 -> :1");
    assert!(tool(&node, "database spread 0").contains("rule: together 'bull:*:'"));
    // Tags a and b lie on different cores.
    client.dialogue("rename {a}list {b}list -> +OK; rename {b}board {a}board -> +OK; rename {a}text {b}text -> +OK; dbsize -> :5003");
    assert_eq!(client.ask("info spread").contains("crossing_commands:3\r"), two_cores().is_some());
    client.dialogue(
        "multi -> +OK; zadd {a}board -1 new -> +QUEUED; zrank {a}board m7 -> +QUEUED; lpush {b}list x -> +QUEUED; exec -> [:1 :8 :100001]",
    );
    client.dialogue("copy {a}board board db 1 -> :1; move key:7 1 -> :1");
    node.kill();
    let node = Node::start(&folder.data(), &["--memory", "256MiB"]);
    let mut client = Typed::connect(node.redis);
    client.dialogue("mget key:1 key:2 key:7 -> [1 2 $-1]");
    assert!(tool(&node, "database gather 0").contains("state: gathered"));
    client.dialogue(&format!("dbsize -> :5002; lindex {{b}}list 77778 -> {:0200}; getrange {{b}}text -1 -1 -> x", 77_777));
    client.dialogue("persist {a}board -> :1; select 1 -> +OK; zrange board 0 1 -> [new m0]; zcard board -> :20001; get key:7 -> 7");
}

#[test]
fn a_bank_keeps_its_sum_through_moves_kill_9_and_snapshots() {
    let folder = Folder::new();
    let sum = |node: &Node| {
        Typed::connect(node.redis).ask(&format!("mget {}", KEYS.join(" "))).split(['[', ' ', ']']).flat_map(str::parse::<i64>).sum::<i64>()
    };
    let (mut node, mut client) = spread(&folder);
    client.dialogue(&format!("mset {} -> +OK", pairs("100")));
    fill(&mut client, "mset", 10_000, |at| format!("key:{at} {at}"));
    for line in ["snapshot one", "database gather 0 --no-wait", "database spread 0 --no-wait"] {
        let (address, done) = (node.redis, &AtomicUsize::new(0));
        std::thread::scope(|scope| {
            for teller in 1..5 {
                let mut client = Typed::connect(address);
                let transfer = move |at: usize| format!("eval \"{TRANSFER}\" 0 {} {}", KEYS[at % 8], KEYS[(at + teller) % 8]);
                scope.spawn(move || while client.try_ask(&transfer(done.fetch_add(1, Ordering::Relaxed))).starts_with(':') {});
            }
            // A failed assertion must end the node, or the tellers would never stop.
            let node = node;
            assert!(becomes(PATIENCE, || done.load(Ordering::Relaxed) > 100));
            assert_eq!(sum(&node), 800);
            tool(&node, line);
            node.kill();
        });
        node = start(&folder, &[]);
        assert_eq!(sum(&node), 800, "after {line}");
    }
    tool(&node, "database spread 0");
    Typed::connect(node.redis).dialogue("dbsize -> :10008");
    assert_eq!(sum(&Node::start(&folder.data().join("snapshots/one"), &[])), 800);
}

#[test]
fn watchers_blocked_clients_and_caching_clients_hear_of_keys_on_every_core() {
    let folder = Folder::new();
    let (node, mut client) = spread(&folder);
    let (mut other, mut caching, mut listener) = (Typed::connect(node.redis), Typed::connect_resp3(node.redis), Typed::connect(node.redis));
    caching.dialogue("client tracking on -> +OK; config set notify-keyspace-events Eg -> +OK");
    listener.ask("subscribe __keyevent@0__:del");
    for key in KEYS {
        client.dialogue(&format!(
            "watch {key} -> +OK; multi -> +OK; set x 1 -> +QUEUED; ping -> +QUEUED; exec -> [+OK +PONG]; watch {key} -> +OK"
        ));
        caching.dialogue(&format!("get {key} -> _"));
        other.dialogue(&format!("set {key} 1 -> +OK; del {} -> :1", KEYS.join(" ")));
        client.dialogue("multi -> +OK; set x 2 -> +QUEUED; exec -> *-1");
        assert_eq!(caching.answer(), format!("[invalidate [{key}]]"));
        assert_eq!(listener.answer(), format!("[message __keyevent@0__:del {key}]"));
    }
    for (keys, key, between) in
        [("a b", "a", "show"), ("a b", "b", "show"), ("a", "a", "gather"), ("a", "a", "spread"), ("b", "b", "gather")]
    {
        client.send(&format!("blpop {keys} 0"));
        other.await_clients("blocked_clients:1");
        tool(&node, &format!("database {between} 0"));
        other.ask(&format!("rpush {key} job"));
        assert_eq!(client.answer(), format!("[{key} job]"));
    }
}

#[test]
fn transactions_reach_all_databases_and_may_be_larger_than_a_log_record() {
    let folder = Folder::new();
    let (_node, mut client) = spread(&folder);
    client.dialogue(&format!("mset {} -> +OK; multi -> +OK", pairs("1")));
    for line in ["move a 1", "select 1", "incr a", "flushall", "set z 9", "copy z y db 0", "keys *"] {
        assert_eq!(client.ask(line), "+QUEUED");
    }
    client.dialogue("exec -> [:1 +OK :2 +OK +OK :1 [z]]; get z -> 9; select 0 -> +OK; keys * -> [y]; multi -> +OK");
    let fill = |key: &str| format!("eval \"for i = 1, 20 do redis.call('set', '{key}' .. i, string.rep('x', 500000)) end\" 0 -> +QUEUED");
    client.dialogue(&format!("{}; select 1 -> +QUEUED; move z 0 -> +QUEUED; {}", fill("a"), fill("b")));
    client.dialogue("exec -> [$-1 +OK :1 $-1]; dbsize -> :20; strlen b20 -> :500000; select 0 -> +OK; dbsize -> :22; strlen a1 -> :500000");
    client.dialogue("database spread 16 -> out of range; database together 0 -> try DATABASE");
}

#[test]
fn a_script_over_all_cores_can_be_killed_and_busy_prefixes_are_suggested() {
    let folder = Folder::new();
    let (node, mut client) = spread(&folder);
    let mut other = Typed::connect(node.redis);
    other.dialogue("config set busy-reply-threshold 1 -> +OK");
    client.send("eval \"redis.call('set','a',1) redis.call('set','b',1) while true do end\" 2 a b");
    assert!(becomes(PATIENCE, || other.ask("script kill") == "+OK"));
    assert!(client.answer().contains("killed"));
    client.dialogue("dbsize -> :0; eval \"for i=1,3000 do redis.call('set',i,i) end return #redis.call('keys','*')\" 0 -> :3000");
    (0..250).for_each(|_| drop(client.ask(&format!("eval \"{TRANSFER}\" 0 bank:{{a}} bank:{{b}}"))));
    assert_eq!(tool(&node, "database show").contains("ringkv database together 0 'bank:'"), two_cores().is_some());
    assert!(becomes(PATIENCE, || node.ask("/").1.contains("Database 0 is spread")));
    assert!(!tool(&node, "database together 0 bank:").contains("suggestion"));
}

#[test]
fn a_pipeline_gets_its_replies_in_order_also_large_ones_and_errors() {
    let folder = Folder::new();
    let (_node, mut client) = spread(&folder);
    let large = format!("{}x", "\0".repeat(300_000));
    let mut pairs = Vec::new();
    for (command, reply) in [
        ("incr K", ":1"),
        ("lpop K", "-WRONGTYPE"),
        ("mget K a b", "[1 1 1]"),
        ("del K", ":1"),
        ("setrange K 300000 x", ":300001"),
        ("get K", &large),
        ("del K", ":1"),
        ("exists K a b", ":0"),
    ] {
        pairs.extend(KEYS.map(|key| (command.replace('K', key), reply)));
    }
    // Only requests in this form are looked at ahead.
    let words = |line: &str| line.split(' ').map(|word| format!("\r\n${}\r\n{word}", word.len())).collect::<String>();
    client.send(&pairs.iter().map(|(line, _)| format!("*{}{}", line.split(' ').count(), words(line))).collect::<Vec<_>>().join("\r\n"));
    pairs.iter().for_each(|(line, reply)| assert!(client.answer().starts_with(reply), "{line}"));
}

#[test]
fn the_setting_leaves_a_database_in_use_alone_and_says_so() {
    let folder = Folder::new();
    let node = start(&folder, &[]);
    Typed::connect(node.redis).dialogue("set a 1 -> +OK");
    node.kill();
    let node = start(&folder, &["--spread", "0,1"]);
    assert!(becomes(PATIENCE, || node.said().contains("run `ringkv database spread 0`")));
    assert!(tool(&node, "database show 0").contains("gathered") && tool(&node, "database show 1").contains("rule: spread"));
}

#[test]
fn maxmemory_bounds_all_parts_together() {
    let folder = Folder::new();
    let (_node, mut client) = spread(&folder);
    client.dialogue("config set maxmemory 500000 maxmemory-policy allkeys-random -> +OK");
    let set = |at| format!("set key:{at} {at:01000}");
    (0..1_500).for_each(|at| client.send(&set(at)));
    (0..1_500).for_each(|_| assert_eq!(client.answer(), "+OK"));
    let keys: usize = client.ask("dbsize")[1..].parse().expect("a number");
    assert!((300..600).contains(&keys), "{keys} keys of 1 kB");
    client.dialogue("config set maxmemory-policy noeviction -> +OK");
    assert!((2_000..2_300).any(|at| client.ask(&set(at)).starts_with("-OOM")));
    client.dialogue(&format!("flushdb -> +OK; mset {} -> +OK", pairs("1")));
}
