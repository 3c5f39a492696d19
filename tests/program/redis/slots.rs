//! Strict namespaces on a node by itself: the port for Redis Cluster clients, native requests, a restart and a backup.

use crate::common::typed::Typed;
use crate::common::{Folder, Node, PATIENCE, becomes, one_core, run, run_program, two_cores};
use ringkv::client::{ClientError, Data, PutOptions, TimeToLive};
use ringkv::wire::command::{Condition, PutItem};
use std::time::Duration;

fn start(folder: &Folder, cores: &str) -> Node {
    Node::start(&folder.data(), &["--redis-cluster-port", "0", "--vnodes", "16", "--cores", cores])
}

fn shell(node: &Node, line: &str) -> String {
    let ended = run(&format!("{line} --port {}", node.native.port()).split(' ').collect::<Vec<_>>());
    ended.out + &ended.err
}

fn with_accounts(folder: &Folder) -> Node {
    let node = start(folder, &two_cores().unwrap_or_else(one_core));
    Typed::connect(node.slots).dialogue("ping -> +PONG; get k -> ringkv database spread 0");
    assert!(shell(&node, "namespace create accounts --strict").ends_with("durability=sync strict"));
    node
}

#[test]
fn clients_of_redis_cluster_find_slots_transactions_and_scripts() {
    let folder = Folder::new();
    let node = with_accounts(&folder);
    let (mut client, mut other) = (Typed::connect(node.slots), Typed::connect(node.slots));
    assert!(client.ask("cluster slots").starts_with(&format!("[[:0 :16383 [127.0.0.1 :{} ", node.slots.port())));
    assert!(
        client.ask("cluster nodes").ends_with("connected 0-16383\n") && client.ask("cluster shards").starts_with("[[slots [:0 :16383]")
    );
    assert!(client.ask("cluster info").contains("cluster_state:ok") && client.ask("info cluster").contains("cluster_enabled:1"));
    client.dialogue(
        "cluster keyslot foo -> :12182; set a 1 -> +OK; set b 5 -> +OK; incr a -> :2; lpush a x -> WRONGTYPE; get b -> 5; \
         mget a b -> [2 5]; mset {u}a 1 {u}b 2 -> +OK; rename {u}a {u}c -> +OK; dbsize -> :4; keys {u}c -> [{u}c]; \
         select 1 -> not allowed in cluster mode; move a 1 -> not allowed in cluster mode; \
         multi -> +OK; get a -> +QUEUED; get b -> +QUEUED; exec -> [2 5]; get a -> 2; \
         multi -> +OK; incr {u}b -> +QUEUED; ping -> +QUEUED; blmpop 0 1 {u}l left -> +QUEUED; exec -> [:3 +PONG *-1]; \
         eval \"return redis.call('incr', KEYS[1])\" 1 a -> :3; eval \"return redis.call('get', 'b')\" 1 a -> 5; \
         eval \"return redis.call('publish', 'news', 1)\" 0 -> :0; evalsha ffff 0 -> NOSCRIPT; blpop none 0.001 -> *-1",
    );
    let script = client.ask("script load \"return redis.call('get', KEYS[1])\"");
    other.dialogue(&format!("evalsha {script} 1 b -> 5"));
    Typed::connect(node.redis).dialogue("dbsize -> :0; cluster slots -> cluster support disabled");

    // A change of a large collection, which leaves its head as it is, counts for WATCH too.
    let fields: String = (0..500).map(|field| format!(" field{field} value")).collect();
    client.dialogue(&format!("hset h{fields} -> :500; watch h -> +OK"));
    other.dialogue("hset h field7 other -> :0");
    client.dialogue("multi -> +OK; del h -> +QUEUED; exec -> *-1; watch h -> +OK; multi -> +OK; hlen h -> +QUEUED; exec -> [:500]");

    other.send("blpop jobs 0");
    client.dialogue("rpush jobs one -> :1");
    assert_eq!(other.answer(), "[jobs one]");
    // The answers of a pipeline that are too large together come one by one.
    client.dialogue("setrange {u}big 99999 x -> :100000");
    client.send("incr {u}b\r\nget {u}big\r\nincr {u}b");
    assert_eq!((client.answer(), client.answer().len(), client.answer()), (":4".to_owned(), 100_000, ":5".to_owned()));
    client.dialogue("setrange {u}big 9000000 x -> :9000001; del h -> :1");
    client.dialogue("flushall -> +OK; dbsize -> :0");
}

#[test]
fn watch_sees_an_absent_key_come_and_go() {
    let folder = Folder::new();
    let node = with_accounts(&folder);
    let (mut client, mut other) = (Typed::connect(node.slots), Typed::connect(node.slots));
    let histories = [
        "set {q}job 1 -> +OK; del {q}job -> :1",
        "multi -> +OK; rpush {q}job 1 -> +QUEUED; lpop {q}job -> +QUEUED; exec -> [:1 1]",
        "eval \"redis.call('set', KEYS[1], 1) return redis.call('del', KEYS[1])\" 1 {q}job -> :1",
        "set {q}job 1 -> +OK; rename {q}job {q}done -> +OK",
        "set {q}job 1 px 1 -> +OK",
        "set {q}job 1 -> +OK; flushall -> +OK",
        "set {q}job 1 -> +OK; del {q}job -> :1; watch {q}job -> +OK; unwatch -> +OK",
    ];
    for history in histories {
        client.dialogue("watch {q}job -> +OK");
        history.split("; ").for_each(|line| other.dialogue(line));
        assert!(becomes(PATIENCE, || other.ask("exists {q}job") == ":0"));
        client.dialogue("multi -> +OK; incr {q}taken -> +QUEUED");
        assert_eq!(client.ask("exec"), "*-1", "{history}");
    }
    // Writes of other keys, and commands that change nothing, do not count.
    client.dialogue("watch {q}job -> +OK");
    other.dialogue("set {q}other 1 -> +OK; del {q}other -> :1; del {q}job -> :0; watch {q}job -> +OK");
    client.dialogue("multi -> +OK; incr {q}taken -> +QUEUED; exec -> [:1]");
}

#[test]
fn rules_of_users_hold_for_commands_and_scripts() {
    let folder = Folder::new();
    let node = with_accounts(&folder);
    Typed::connect(node.redis).dialogue("acl setuser ada on >secret +@all -del ~ada* -> +OK");
    Typed::connect(node.slots).dialogue(
        "auth ada secret -> +OK; set ada1 1 -> +OK; set bob 1 -> NOPERM; del ada1 -> NOPERM; \
         eval \"return redis.call('del', KEYS[1])\" 1 ada1 -> no permissions; get ada1 -> 1",
    );
    // Only nodes write programs, which name their user.
    let forged = node.client_of("accounts").types().call("\0", &[&"ada1", &"\0\0\0\0\0\0"]);
    assert!(forged.is_err_and(|why| why.to_string().contains("unknown command")));
}

#[test]
fn native_requests_outlive_a_kill_and_other_cores_and_come_back_from_a_backup() {
    let (folder, other) = (Folder::new(), Folder::new());
    let node = with_accounts(&folder);
    assert!(shell(&node, "namespace create fast --strict --durability interval").contains("durability sync"));
    assert!(shell(&node, "namespace create five --strict --replicas 5").contains("3 replicas"));
    assert!(shell(&node, "namespace create second --strict --ttl 1h").contains("strict"));
    assert!(shell(&node, "cluster partitions").contains("partitions\n0 of "));
    let (mut client, under) = (node.client_of("accounts"), |condition| PutOptions { condition, ..PutOptions::default() });
    let first = client.put_with(b"k", b"one", under(Condition::IfAbsent)).unwrap();
    let second = client.put_with(b"k", b"two", under(Condition::IfVersion(first))).unwrap();
    assert_eq!(client.put_with(b"k", b"late", under(Condition::IfVersion(first))), Err(ClientError::NotMet { present: Some(second) }));
    client.expire(b"k", Duration::from_secs(3600)).unwrap();
    let item = |key: &'static str| PutItem { key: key.as_bytes(), value: b"v", ttl_ms: 0 };
    client.multi_put(&[item("{u}a"), item("{u}b")]).unwrap();
    client.multi_put(&[item("a"), item("b")]).unwrap();
    let both = client.multi_get(&[b"{u}a", b"{u}b"]).unwrap();
    assert!(both[0].is_some() && both[0] == both[1], "keys of one tag are written at once: {both:?}");
    node.client_of("second").put(b"k", b"other").unwrap();
    let members: String = (0..12_000).map(|member| format!(" member{member}")).collect();
    let (front, back) = members.split_at(members.find(" member4000").unwrap());
    let (middle, back) = back.split_at(back.find(" member8000").unwrap());
    [front, middle, back].iter().for_each(|some| Typed::connect(node.slots).dialogue(&format!("sadd set{some} -> :4000")));

    node.kill();
    let (node, restored, file) = (start(&folder, &one_core()), start(&other, &one_core()), folder.path().join("backup"));
    assert!(shell(&node, &format!("backup {}", file.display())).contains("saved 7 keys"));
    assert!(shell(&restored, &format!("restore {}", file.display())).contains("restored 7 keys"));
    for node in [node, restored] {
        let (mut client, mut second) = (node.client_of("accounts"), node.client_of("second"));
        for (client, value) in [(&mut client, "two"), (&mut second, "other")] {
            assert!(client.get(b"k").unwrap().is_some_and(|found| found.value == value.as_bytes() && found.remaining.is_some()));
        }
        assert_eq!((client.types().call("scard", &[&"set"]), client.ttl(b"set")), (Ok(Data::Number(12_000)), Ok(TimeToLive::Never)));
        assert!(client.get(b"set").is_err_and(|why| why.to_string().contains("WRONGTYPE")));
    }
}

#[test]
fn the_port_shows_database_0_once_it_is_spread_or_the_database_that_was_named() {
    let folder = Folder::new();
    let node = start(&folder, &two_cores().unwrap_or_else(one_core));
    let mut client = Typed::connect(node.slots);
    client.dialogue("get a -> CLUSTERDOWN");
    Typed::connect(node.redis).dialogue("set a 1 -> +OK; database spread 0 -> +OK");
    assert!(becomes(PATIENCE, || client.ask("get a") == "1"));
    client.dialogue("mset b 2 c 3 -> +OK; dbsize -> :3; multi -> +OK; select 1 -> not allowed; discard -> +OK");
    assert!(client.ask("cluster slots").starts_with(&format!("[[:0 :16383 [127.0.0.1 :{} ", node.slots.port())));
    node.kill();
    let node = Node::start(&folder.data(), &["--redis-cluster-port", "0", "--vnodes", "16", "--redis-cluster-database", "3"]);
    Typed::connect(node.slots).dialogue("set a 3 -> +OK; select 0 -> +OK; reset -> +RESET; get a -> 3");
    Typed::connect(node.redis).dialogue("get a -> 1; select 3 -> +OK; get a -> 3");
}

#[test]
fn the_port_keeps_its_keys_when_a_strict_namespace_is_created() {
    // The first client makes the choice. Without one, the creation makes it.
    for has_client in [true, false] {
        let (folder, cores) = (Folder::new(), two_cores().unwrap_or_else(one_core));
        let node = start(&folder, &cores);
        Typed::connect(node.redis).dialogue("set balance 100 -> +OK; database spread 0 -> +OK");
        assert!(becomes(PATIENCE, || shell(&node, "database spread 0").contains("state: spread")));
        if has_client {
            Typed::connect(node.slots).dialogue("get balance -> 100");
        }
        assert!(shell(&node, "namespace create locks --strict").ends_with("strict"));
        Typed::connect(node.slots).dialogue("incrby balance 5 -> :105");
        node.kill();
        let node = start(&folder, &cores);
        Typed::connect(node.slots).dialogue("get balance -> 105");
    }
}

#[test]
fn a_restore_leaves_the_port_free_to_choose() {
    let folder = Folder::new();
    let (node, file) = (start(&folder, &one_core()), folder.path().join("backup"));
    shell(&node, &format!("backup {}", file.display()));
    shell(&node, &format!("restore {}", file.display()));
    shell(&node, "namespace create locks --strict");
    Typed::connect(node.slots).dialogue("set a 1 -> +OK");
}

#[test]
fn a_backup_lacks_the_ports_choice_of_a_removed_namespace() {
    let (folder, other) = (Folder::new(), Folder::new());
    let (source, target, file) = (start(&folder, &one_core()), start(&other, &one_core()), folder.path().join("backup"));
    shell(&source, "namespace create gone --strict");
    Typed::connect(source.slots).dialogue("set a 1 -> +OK");
    shell(&source, "namespace remove gone --yes");
    shell(&source, &format!("backup {}", file.display()));
    assert!(file.exists());
    shell(&target, &format!("restore {}", file.display()));
    shell(&target, "namespace create locks --strict");
    Typed::connect(target.slots).dialogue("set a 1 -> +OK");
}

/// Commit `194d8e0` wrote this folder with 16 vnodes, and was killed.
const EARLIER_FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/vectors/strict_folder.tar.gz");
/// The version that it gave the key `k29`.
const EARLIER_VERSION: &str = "01a2bb66656f00000000000000000000";

#[test]
fn a_strict_namespace_of_an_earlier_release_is_converted_whole() {
    let folder = Folder::new();
    std::fs::create_dir_all(folder.data()).unwrap();
    assert_eq!(run_program("tar", &["-xzf", EARLIER_FOLDER, "-C", folder.data().to_str().unwrap()]).code, 0);
    start(&folder, &one_core()).kill();
    for cores in [two_cores().unwrap_or_else(one_core), one_core()] {
        let node = start(&folder, &cores);
        let mut client = Typed::connect(node.slots);
        assert!(becomes(PATIENCE, || client.ask("get k0") == "v0"), "{}", node.said());
        (1..30).filter(|key| *key != 3).for_each(|key| client.dialogue(&format!("get k{key} -> v{key}")));
        client.dialogue(
            "dbsize -> :35; exists k3 -> :0; scard set -> :3000; sismember set 2999 -> :1; hlen h -> :1000; hget h 1998 -> 1999; \
             hpexpiretime h fields 1 0 -> [:9000000000000]; zcard z -> :1000; zrank z 1999 -> :999; xrange s - + -> [[1-1 [a b]]]; \
             xpending s g -> [:1 1-1 1-1 [[c 1]]]",
        );
        assert_eq!(client.ask("lrange list 0 -1"), format!("[{}]", Vec::from_iter((0..3000).map(|at| format!("item{at}"))).join(" ")));
        let mut native = node.client_of("accounts");
        assert!(matches!(native.ttl(b"timed"), Ok(TimeToLive::Remaining(_))));
        assert_eq!(native.get(b"k29").unwrap().unwrap().version.hlc(), u64::from_str_radix(&EARLIER_VERSION[..16], 16).unwrap());
        node.kill();
    }
    let node = start(&folder, &one_core());
    shell(&node, &format!("put k29 new --namespace accounts --if-version {EARLIER_VERSION}"));
    Typed::connect(node.slots).dialogue("get k29 -> new");
}
