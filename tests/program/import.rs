//! `ringkv import`: what a node has afterwards is what the source has, and what cannot be done is told.

mod cluster;
mod evictions;
mod files;
mod follow;
mod harm;
mod json;
mod large_values;
mod trust;

use crate::common::cluster::Cluster;
use crate::common::typed::Typed;
use crate::common::{BINARY, Ended, Folder, Node, PATIENCE, Process, becomes, free_port, free_ports, run};
use ringkv::wire::number::parse_f64;
use ringkv::wire::reply::Reply;
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex};

impl Typed {
    /// Words with spaces between them; the answer is no error.
    fn type_in(&mut self, line: &str) -> Reply {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let reply = self.reply(&words);
        assert!(!matches!(reply, Reply::Error(_)), "{line:.200}: {reply:?}");
        reply
    }

    /// One value of INFO.
    fn info(&mut self, name: &str) -> String {
        let Reply::Bulk(text) = self.type_in("info") else { panic!("no text") };
        let text = String::from_utf8_lossy(&text);
        text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).expect("the server tells it").to_owned()
    }

    /// All keys of a database with type, deadline and value.
    fn all(&mut self, database: u8) -> BTreeMap<Vec<u8>, Vec<Reply>> {
        self.type_in(&format!("select {database}"));
        let keys = words(self.type_in("keys *"));
        keys.into_iter().map(|key| (key.clone(), self.value(&key))).collect()
    }

    fn value(&mut self, key: &[u8]) -> Vec<Reply> {
        let (of, deadline) = (self.reply(&[b"type", key]), self.reply(&[b"pexpiretime", key]));
        let Reply::Status(name) = &of else { panic!("{of:?}") };
        let value = match &name[..] {
            b"string" => self.reply(&[b"get", key]),
            b"list" => self.reply(&[b"lrange", key, b"0", b"-1"]),
            b"set" => sorted(self.reply(&[b"smembers", key]), 1),
            b"hash" => sorted(self.reply(&[b"hgetall", key]), 2),
            b"zset" => {
                let text = words(self.reply(&[b"zrange", key, b"0", b"-1", b"withscores"]));
                let number = |at: usize| parse_f64(&text[at]).expect("a score").to_string().into_bytes();
                (0..text.len()).map(|at| Reply::Bulk(if at % 2 == 1 { number(at) } else { text[at].clone() })).collect()
            }
            _ => self.stream(key),
        };
        vec![of, deadline, value]
    }

    fn stream(&mut self, key: &[u8]) -> Reply {
        let mut parts = vec![self.reply(&[b"xrange", key, b"-", b"+"])];
        let about = pairs(self.reply(&[b"xinfo", b"stream", key]));
        parts.extend(["length", "last-generated-id", "entries-added", "max-deleted-entry-id"].map(|name| about[name.as_bytes()].clone()));
        let Reply::Array(groups) = self.reply(&[b"xinfo", b"groups", key]) else { panic!("no groups") };
        for group in groups.into_iter().map(pairs) {
            let Reply::Bulk(name) = &group[&b"name"[..]] else { panic!("a group has a name") };
            let Reply::Array(pending) = self.reply(&[b"xpending", key, name, b"-", b"+", b"10000"]) else { panic!("no list") };
            for row in pending {
                let Reply::Array(mut row) = row else { panic!("no row") };
                // The time since it was given.
                row.remove(2);
                parts.push(Reply::Array(row));
            }
            parts.extend(["name", "consumers", "last-delivered-id", "entries-read"].map(|name| group[name.as_bytes()].clone()));
        }
        Reply::Array(parts)
    }
}

fn words(reply: Reply) -> Vec<Vec<u8>> {
    let Reply::Array(parts) = reply else { panic!("no list: {reply:?}") };
    parts.into_iter().map(|part| if let Reply::Bulk(word) = part { word } else { panic!("no word: {part:?}") }).collect()
}

fn sorted(reply: Reply, step: usize) -> Reply {
    let text = words(reply);
    let mut elements: Vec<&[Vec<u8>]> = text.chunks(step).collect();
    elements.sort();
    elements.concat().into_iter().map(Reply::Bulk).collect()
}

fn pairs(reply: Reply) -> BTreeMap<Vec<u8>, Reply> {
    let Reply::Array(parts) = reply else { panic!("no map: {reply:?}") };
    let name = |part: &Reply| if let Reply::Bulk(name) = part { name.clone() } else { panic!("no name: {part:?}") };
    parts.as_chunks::<2>().0.iter().map(|pair| (name(&pair[0]), pair[1].clone())).collect()
}

/// A `redis-server` that ends with the test.
pub struct Redis {
    process: Process,
    pub address: SocketAddr,
    folder: Folder,
}

impl Redis {
    pub fn start(flags: &[&str]) -> Redis {
        // A master of a cluster listens on a second port.
        let (folder, port) = (Folder::new(), free_ports(1, &[0, 10_000])[0]);
        let mut command = Command::new("redis-server");
        command.args(["--repl-diskless-sync-delay", "0"]);
        command.args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", "", "--dir"]).arg(folder.path()).args(flags);
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        let redis = Redis { process: Process::spawn(&mut command), address, folder };
        assert!(becomes(PATIENCE, || TcpStream::connect(address).is_ok()), "redis-server does not listen");
        redis
    }

    /// Starts a replica, and waits until it has the data.
    fn replica(&self) -> Redis {
        let replica = Redis::start(&["--replicaof", "127.0.0.1", &self.address.port().to_string()]);
        replica.shows("info", "master_link_status:up");
        replica
    }

    /// Runs a command over a new connection.
    fn type_in(&self, line: &str) -> Reply {
        Typed::connect(self.address).type_in(line)
    }

    /// Waits until the text that a command answers has this part.
    fn shows(&self, line: &str, part: &str) {
        let mut client = Typed::connect(self.address);
        let has_part = || matches!(client.type_in(line), Reply::Bulk(text) if String::from_utf8_lossy(&text).contains(part));
        assert!(becomes(PATIENCE, has_part), "`{line}` never shows {part}");
    }
}

/// An address that leads to a server. `action` runs once, before the first request with `word` is passed on.
fn interpose(server: SocketAddr, word: &'static str, action: impl FnOnce() + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let (address, action) = (listener.local_addr().expect("it is bound"), Arc::new(Mutex::new(Some(action))));
    std::thread::spawn(move || {
        for mut client in listener.incoming().map_while(Result::ok) {
            let (mut server, action) = (TcpStream::connect(server).expect("the server listens"), action.clone());
            let [mut from, mut to] = [&server, &client].map(|stream| stream.try_clone().expect("a stream is cloned"));
            std::thread::spawn(move || std::io::copy(&mut from, &mut to));
            std::thread::spawn(move || {
                let mut buffer = vec![0; 1 << 16];
                while let Ok(len @ 1..) = client.read(&mut buffer) {
                    let is_due = String::from_utf8_lossy(&buffer[..len]).contains(word);
                    if let Some(action) = action.lock().expect("the action succeeds").take_if(|_| is_due) {
                        action();
                    }
                    let _ = server.write_all(&buffer[..len]);
                }
            });
        }
    });
    address
}

fn import(source: SocketAddr, node: &Node, flags: &[&str]) -> Ended {
    run(&[&["import", &format!("redis://{source}"), "--port", &node.redis.port().to_string()], flags].concat())
}

/// Keys of all types, small and large ones, in three databases.
fn fill(client: &mut Typed) {
    for database in [0, 3, 15] {
        client.type_in(&format!("select {database}"));
        (0..1_200).for_each(|at| _ = client.type_in(&format!("set string:{at} {at}")));
        client.type_in(&format!("set database {database} px 100000000"));
        client.type_in("hset hash a 1 b 2");
        client.type_in("pexpire hash 90000000");
        client.type_in("zadd scores 0.1 a -inf b 1e300 c 0.1 d");
        client.type_in("rpush list x y x");
        client.type_in("sadd set 1 2 three");
    }
    client.type_in("select 0");
    client.reply(&[b"set", b"bytes\r\n\0\xff", &[7, 0, 255, b'\r'].repeat(1 << 20)]);
    client.reply(&[b"set", b"empty", b""]);
    for from in (0..6_000).step_by(1_000) {
        let each = |text: &dyn Fn(i32) -> String| (from..from + 1_000).map(text).collect::<Vec<_>>().join(" ");
        client.type_in(&format!("rpush large:list {}", each(&|at| format!("v{at}"))));
        client.type_in(&format!("sadd large:set {}", each(&|at| format!("v{at}"))));
        client.type_in(&format!("hset large:hash {}", each(&|at| format!("f{at} v{at}"))));
        client.type_in(&format!("zadd large:scores {}", each(&|at| format!("{}.5 v{at}", at % 77))));
    }
    client.type_in("pexpire large:list 80000000");
    (0..4).for_each(|_| _ = client.reply(&[b"rpush", b"long", &[b'x'; 900_000]]));
    (1..=1_500).for_each(|at| _ = client.type_in(&format!("xadd stream {at}-1 field {at} other x")));
    client.type_in("xdel stream 1500-1 7-1");
    client.type_in("xgroup create stream readers 0");
    client.type_in("xgroup create stream idle 1200-1");
    client.type_in("xgroup createconsumer stream readers nobody");
    client.type_in("xreadgroup group readers ada count 1100 streams stream >");
    client.type_in("xreadgroup group readers ben count 5 streams stream >");
    client.type_in("xreadgroup group readers ben streams stream 0");
    client.type_in("xack stream readers 1-1 2-1");
    // It stays pending.
    client.type_in("xdel stream 9-1");
    client.type_in("xgroup create stream:empty readers 0 mkstream");
}

fn assert_same(source: &mut Typed, node: &mut Typed) {
    for database in 0..16 {
        let (there, here) = (source.all(database), node.all(database));
        assert!(there.keys().eq(here.keys()), "database {database} has other keys");
        for (key, value) in there {
            assert!(value == here[&key], "{} of database {database} differs", key.escape_ascii());
        }
    }
}

#[test]
fn a_node_has_all_that_a_redis_server_has_and_follows_it() {
    needs!("redis-server");
    let (folder, redis) = (Folder::new(), Redis::start(&[]));
    let node = Node::start(&folder.data(), &[]);
    let (mut source, mut target) = (Typed::connect(redis.address), Typed::connect(node.redis));
    fill(&mut source);
    let first = import(redis.address, &node, &[]);
    assert_eq!(first.code, 0, "{first:?}");
    assert!(first.out.contains("copied 3624 keys") && first.out.contains("2 streams"), "{first:?}");
    assert_same(&mut source, &mut target);
    let again = import(redis.address, &node, &[]);
    assert!(again.code == 0 && again.out.contains("copied 0 keys") && again.out.contains("3624 were up to date"), "{again:?}");

    let changes = [
        "set string:1 other",
        "del string:2",
        "persist hash",
        "pexpire list 70000000",
        "sadd set 4",
        "lset large:list 5999 other",
        "hset large:hash f77 other",
        "zadd large:scores 1000 v3",
        "srem large:set v9",
        "sadd large:set v-9",
        "xadd stream 1501-1 a b",
        "xack stream readers 3-1",
        "del scores",
        "set scores text",
    ];
    source.type_in("select 0");
    changes.iter().for_each(|line| _ = source.type_in(line));
    target.type_in("select 7");
    target.type_in("set mine 1");
    let third = import(redis.address, &node, &[]);
    assert!(
        third.code == 1 && third.err.contains("has 2 keys that the source does not") && third.out.contains("copied 10 keys"),
        "{third:?}"
    );
    target.type_in("select 0");
    assert_eq!(target.type_in("get string:2"), Reply::Bulk(b"2".into()), "what vanished stays until it is to be deleted");
    let last = import(redis.address, &node, &["--delete"]);
    assert!(last.code == 0 && last.out.contains("2 deleted"), "{last:?}");
    assert_same(&mut source, &mut target);
}

#[test]
fn what_a_node_cannot_hold_is_named_and_an_older_server_is_read_too() {
    needs!("redis-server");
    let flags = ["--rename-command", "PEXPIRETIME", "", "--requirepass", "p@ss", "--databases", "20"];
    let (folder, redis) = (Folder::new(), Redis::start(&flags));
    let node = Node::start(&folder.data(), &[]);
    let mut source = Typed::connect(redis.address);
    source.type_in("auth p@ss");
    source.type_in("set good 1 px 5000000");
    source.reply(&[b"sadd", b"too\x1blong", &vec![b'x'; (1 << 20) + 1]]);
    source.reply(&[b"hset", b"element", &vec![b'f'; (1 << 20) + 1], b"x"]);
    source.reply(&[b"set", &[b'k'; 33_000], b"1"]);
    source.type_in("select 17");
    source.type_in("set far 1");
    let said = run(&["import", &format!("redis://:p%40ss@{}", redis.address), "--port", &node.redis.port().to_string()]);
    assert_eq!(said.code, 1, "{said:?}");
    for part in
        ["too\\x1blong", "an element has 1048577 bytes", "skipped element", "33000 bytes", "database 17", "4 skipped", "copied 1 keys"]
    {
        assert!(said.out.contains(part), "{part}: {said:?}");
    }
    let mut target = Typed::connect(node.redis);
    let (Reply::Int(here), Reply::Int(there)) = (target.type_in("pttl good"), {
        source.type_in("select 0");
        source.type_in("pttl good")
    }) else {
        panic!("both tell")
    };
    assert!(here.abs_diff(there) < 1_000, "{here} {there}");
    let wrong = run(&["import", &format!("redis://:no@{}", redis.address), "--port", &node.redis.port().to_string()]);
    assert!(wrong.code == 1 && wrong.err.contains("refuses this password"), "{wrong:?}");
    let none = run(&["import", &format!("redis://{}", redis.address), "--port", &node.redis.port().to_string()]);
    assert!(none.code == 1 && none.err.contains("asks for a password"), "{none:?}");
}

#[test]
fn a_master_of_a_redis_cluster_gives_its_part() {
    needs!("redis-server");
    let (folder, redis) = (Folder::new(), Redis::start(&["--cluster-enabled", "yes"]));
    let node = Node::start(&folder.data(), &[]);
    let (mut source, mut target) = (Typed::connect(redis.address), Typed::connect(node.redis));
    source.type_in("cluster addslotsrange 0 8191");
    source.type_in("config set cluster-require-full-coverage no");
    assert!(becomes(PATIENCE, || !matches!(source.reply(&[b"exists", b"b"]), Reply::Error(_))), "the cluster serves");
    let mut taken = 0;
    for at in 0..300 {
        taken += i64::from(source.reply(&[b"hset", format!("key {at}").as_bytes(), b"field", b"value"]) == Reply::Int(1));
    }
    let said = import(redis.address, &node, &[]);
    assert!(said.code == 0 && said.out.contains("--all-masters copies them all"), "{said:?}");
    assert!(taken > 100 && target.type_in("dbsize") == Reply::Int(taken), "{taken}: {said:?}");
    let refused = import(redis.address, &node, &["--delete"]);
    assert!(refused.code == 1 && refused.err.contains("--delete cannot be used"), "{refused:?}");
}

#[test]
fn a_whole_redis_cluster_fills_a_spread_database() {
    needs!("redis-server");
    let (folder, masters) = (Folder::new(), [0, 1].map(|_| Redis::start(&["--cluster-enabled", "yes"])));
    let node = Node::start(&folder.data(), &["--spread", "0"]);
    let mut sources = [0, 1].map(|at| Typed::connect(masters[at].address));
    sources[0].type_in("cluster addslotsrange 0 8191");
    let refused = import(masters[0].address, &node, &["--all-masters"]);
    assert!(refused.code == 1 && refused.err.contains("serve 8192 of 16384 slots"), "{refused:?}");
    sources[1].type_in("cluster addslotsrange 8192 16383");
    sources[1].type_in(&format!("cluster meet 127.0.0.1 {}", masters[0].address.port()));
    for (source, key) in sources.iter_mut().zip(["b", "a"]) {
        assert!(becomes(PATIENCE, || source.reply(&[b"exists", key.as_bytes()]) == Reply::Int(0)), "the cluster serves");
    }
    for at in 0..300 {
        assert!(sources.iter_mut().any(|source| source.reply(&[b"sadd", format!("key {at}").as_bytes(), b"member"]) == Reply::Int(1)));
    }
    let said = import(masters[1].address, &node, &["--all-masters"]);
    assert!(said.code == 0 && said.out.contains("master 2 of 2"), "{said:?}");
    assert_eq!(Typed::connect(node.redis).type_in("dbsize"), Reply::Int(300));
}

#[test]
fn an_interrupted_import_leaves_no_part_of_a_key() {
    needs!("redis-server");
    let (folder, redis) = (Folder::new(), Redis::start(&[]));
    let node = Node::start(&folder.data(), &[]);
    let (mut source, mut target) = (Typed::connect(redis.address), Typed::connect(node.redis));
    for from in (0..400_000).step_by(10_000) {
        source.type_in(&format!("sadd large {}", (from..from + 10_000).map(|at| at.to_string()).collect::<Vec<_>>().join(" ")));
    }
    let mut command = Command::new(BINARY);
    command.args(["import", &format!("redis://{}", redis.address), "--port", &node.redis.port().to_string()]);
    let mut running = Process::spawn(&mut command);
    assert!(becomes(PATIENCE, || !words(target.type_in("keys ringkv-import:*")).is_empty()));
    assert_eq!(running.stop().code, 1);
    assert_eq!(target.type_in("dbsize"), Reply::Int(0));
}

#[test]
fn a_source_with_one_database_is_copied_in_two_passes_with_its_functions() {
    needs!("redis-server");
    let (folder, redis) = (Folder::new(), Redis::start(&["--databases", "1"]));
    let node = Node::start(&folder.data(), &[]);
    let (mut source, mut target) = (Typed::connect(redis.address), Typed::connect(node.redis));
    source.type_in("set kept 1");
    source.reply(&[b"function", b"load", b"#!lua name=mine\nredis.register_function('seven', function() return 7 end)"]);
    ["set deleted 1", "select 1", "set mine 1"].iter().for_each(|line| _ = target.type_in(line));
    let said = import(redis.address, &node, &["--delete"]);
    assert_eq!(said.code, 0, "{said:?}");
    assert_eq!(source.all(0), target.all(0));
    assert_eq!((target.all(1).len(), target.type_in("fcall seven 0")), (1, Reply::Int(7)));
}

#[test]
fn a_server_is_added_to_other_keys_but_a_second_pass_must_not_miss_deletes() {
    let folder = Folder::new();
    let [from, to] = ["from", "to"].map(|name| Node::start(&folder.path().join(name), &[]));
    let (mut source, mut target) = (Typed::connect(from.redis), Typed::connect(to.redis));
    source.type_in("mset a 1 b 2");
    target.type_in("set mine 1");
    assert_eq!(import(from.redis, &to, &[]).code, 0);
    target.type_in("del mine");
    for line in ["del a", "del b"] {
        source.type_in(line);
        assert_eq!(import(from.redis, &to, &[]).code, 1, "{line}");
    }
}

#[test]
fn a_node_is_copied_into_another() {
    let folder = Folder::new();
    let (from, into) = (Node::start(&folder.path().join("from"), &[]), Node::start(&folder.path().join("into"), &[]));
    let (mut source, mut target) = (Typed::connect(from.redis), Typed::connect(into.redis));
    source.type_in("set string text px 1000000");
    source.type_in("select 2");
    source.type_in("rpush list a b");
    source.type_in("xadd stream 1-1 a b");
    source.type_in("hset hash a 1 b 2");
    source.type_in("hpexpireat hash 4102444800000 fields 1 a");
    let one = run(&["import", &format!("redis://{}/2", from.redis), "--port", &into.redis.port().to_string()]);
    assert!(one.code == 0 && one.out.contains("copied 3 keys"), "{one:?}");
    target.type_in("select 2");
    let times = target.type_in("hpexpiretime hash fields 2 a b");
    assert_eq!(times, Reply::Array(vec![Reply::Int(4_102_444_800_000), Reply::Int(-1)]), "fields keep their deadlines");
    let all = import(from.redis, &into, &[]);
    assert!(all.code == 0 && all.out.contains("1 strings; 3 were up to date"), "{all:?}");
    assert_same(&mut source, &mut target);
    let itself = import(from.redis, &from, &["--delete"]);
    assert!(itself.code == 1 && itself.err.contains("are the same server"), "{itself:?}");
    assert_same(&mut source, &mut target);
}

#[test]
fn idempotent_ids_that_are_left_out_are_reported_in_each_pass() {
    let folder = Folder::new();
    let (from, into) = (Node::start(&folder.path().join("from"), &[]), Node::start(&folder.path().join("into"), &[]));
    let mut source = Typed::connect(from.redis);
    source.type_in("xadd orders 1-1 a b");
    source.type_in("xcfgset orders idmp-duration 86400");
    assert_eq!(import(from.redis, &into, &[]).code, 0, "the settings are copied");
    source.type_in("xadd orders idmp shop first * a b");
    for summary in ["copied 1 keys", "1 were up to date"] {
        let ended = import(from.redis, &into, &[]);
        assert!(ended.code == 1 && ["orders", "1 idempotent ids", summary].iter().all(|part| ended.out.contains(part)), "{ended:?}");
    }
    assert_eq!(Typed::connect(into.redis).type_in("xlen orders"), Reply::Int(2));
}

#[test]
fn what_cannot_be_imported_is_told() {
    let folder = Folder::new();
    let password = folder.file("password", "secret\n");
    let node = Node::start(&folder.data(), &["--redis-password-file", password.to_str().expect("plain names")]);
    let (port, file) = (node.redis.port().to_string(), password.to_str().expect("plain names"));
    let nowhere = free_port();
    let tls = run(&["import", &format!("rediss://:secret@127.0.0.1:{nowhere}"), "--port", &port]);
    assert!(tls.code == 1 && tls.err.contains("no server answers") && !tls.err.contains("secret"), "{tls:?}");
    let plain = run(&["import", &format!("redis://127.0.0.1:{nowhere}"), "--port", &port, "--source-tls-ca", file]);
    assert!(plain.code == 2 && plain.err.contains("begins with rediss://"), "{plain:?}");
    let user = run(&["import", &format!("redis://ada@127.0.0.1:{nowhere}")]);
    assert!(user.code == 2 && user.err.contains("a user name needs a password"), "{user:?}");
    let none = run(&["import", &format!("redis://127.0.0.1:{nowhere}"), "--port", &port]);
    assert!(none.code == 1 && none.err.contains(&format!("no server answers at 127.0.0.1:{nowhere}")), "{none:?}");
    let url = format!("redis://:secret@{}", node.redis);
    let bare = run(&["import", &url, "--port", &port]);
    assert!(bare.code == 1 && bare.err.contains("the node: ") && bare.err.contains("asks for a password"), "{bare:?}");
    let files = ["--secret-file", file, "--source-secret-file", file];
    let itself = run(&[&["import", &format!("redis://{}", node.redis), "--port", &port], &files[..]].concat());
    assert!(itself.code == 1 && itself.err.contains("are the same server"), "{itself:?}");

    let cluster = Cluster::plan(1, &[]);
    let member = cluster.launch(0, &[]);
    let copied = run(&["import", &url, "--port", &member.redis.port().to_string()]);
    assert!(copied.code == 0 && copied.out.contains("copied"), "a cluster is a target like any other: {copied:?}");
}
