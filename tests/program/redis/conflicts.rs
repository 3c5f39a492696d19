//! Namespaces with a conflict policy on a node by itself, through both protocols, a restart and a backup.

use crate::common::typed::Typed;
use crate::common::{Folder, Node, PATIENCE, becomes, one_core, run, two_cores};
use ringkv::client::{ClientConfig, ClientError, Context, NamespaceOptions, PolicyInfo, TimeToLive};
use ringkv::wire::command::{ErrorCode, PutItem};
use std::time::Duration;

fn start(folder: &Folder) -> Node {
    Node::start(&folder.data(), &["--redis-port", "0", "--vnodes", "16", "--cores", &two_cores().unwrap_or_else(one_core)])
}

fn shell(node: &Node, line: &str) -> String {
    let ended = run(&format!("{line} --port {}", node.native.port()).split(' ').collect::<Vec<_>>());
    ended.out + &ended.err
}

fn dialogue(node: &Node, lines: &str) {
    Typed::connect(node.redis).dialogue(lines);
}

#[test]
fn a_database_merges_or_refuses_and_never_hides_keys() {
    let folder = Folder::new();
    let node = start(&folder);
    dialogue(&node, "set k strict -> +OK");
    assert!(shell(&node, "namespace create likes --on-conflict crdt --redis-database 0").contains("database 0 has keys"));
    assert!(shell(&node, "namespace create likes --on-conflict crdt --durability interval").contains("durability sync"));
    let mut early = ["select 9 -> +OK; multi -> +OK", "multi -> +OK; select 9 -> +QUEUED"].map(|lines| {
        let mut client = Typed::connect(node.redis);
        client.dialogue(&format!("{lines}; set hidden 1 -> +QUEUED"));
        client
    });
    assert!(shell(&node, "namespace create likes --on-conflict crdt --redis-database 9").contains("redis-database=9"));
    early.iter_mut().for_each(|client| client.dialogue("exec -> EXECABORT; ping -> +PONG"));
    dialogue(
        &node,
        "move k 9 -> strict data; swapdb 0 9 -> strict data; select 9 -> +OK; incr k -> :1; incrby k 4 -> :5; hset h f 1 -> :1; \
         hgetall h -> [f 1]; type h -> +hash; sadd h m -> WRONGTYPE; append a b -> strict data; blpop l 0 -> strict data; \
         multi -> strict data; incr k -> strict data; exec -> EXECABORT; mget k k -> [5 5]; dbsize -> :2; keys h* -> [h]; \
         scan 0 type hash -> [0 [h]]; siblings k -> policy siblings; exists k h none -> :2; flushdb -> +OK; dbsize -> :0; \
         select 0 -> +OK; get k -> strict",
    );
    assert_eq!((node.client().database(9).incr(b"n", 2), node.client_of("likes").types().incr(b"n", 3)), (Ok(2), Ok(5)));
    assert!(run(&["local", "--cut", "1", "--port", &node.native.port().to_string()]).err.contains("only a node in a cluster of"));
}

#[test]
fn siblings_functions_and_sets_outlive_a_kill_and_come_back_from_a_backup() {
    let (folder, other) = (Folder::new(), Folder::new());
    let node = start(&folder);
    let lua = folder.file("last.lua", "\u{feff}table.sort(VALUES)\r\nreturn VALUES[#VALUES]\r\n");
    assert_eq!(run(&["merge", "test", lua.to_str().unwrap(), "a", "b"]).code, 0);
    assert_eq!(shell(&node, &format!("merge store last {}", lua.display())), "OK");
    for (name, policy) in [("carts", "siblings"), ("words", "merge:last"), ("likes", "crdt --redis-database 3")] {
        assert!(shell(&node, &format!("ns create {name} --on-conflict {policy}")).contains("on-conflict="));
    }
    assert!(shell(&node, "merge delete last").contains("a namespace uses"));

    let mut carts = node.client_of("carts");
    let values: Vec<String> = (0..100).map(|number| number.to_string()).collect();
    carts.multi_put(&values.iter().map(|value| PutItem { key: b"k", value: value.as_bytes(), ttl_ms: 0 }).collect::<Vec<_>>()).unwrap();
    assert!(matches!(carts.put(b"k", b"more"), Err(ClientError::Failed { code: ErrorCode::TooLarge, .. })));
    assert!(becomes(PATIENCE, || node.said().contains("the key \"k\"") && node.metric("ringkv_conflict_siblings") == 100.0));
    let read = carts.siblings(b"k").unwrap();
    carts.resolve(b"k", &read.context, b"one", None).unwrap();
    carts.resolve(b"k", &read.context, b"two", Some(Duration::from_secs(3600))).unwrap();
    carts.delete_read(b"k", &Context::default()).unwrap();
    node.client_of("words").put(b"k", b"m").unwrap();
    let members: Vec<String> = (0..3_000).map(|number| number.to_string()).collect();
    dialogue(&node, &format!("select 3 -> +OK; sadd s {} -> :3000; expire s 3600 -> :1; incrby n 7 -> :7", members.join(" ")));

    node.kill();
    let (node, restored, file) = (start(&folder), start(&other), folder.path().join("backup"));
    assert!(shell(&node, &format!("backup {}", file.display())).contains("saved 4 keys"));
    (0..2).for_each(|_| assert!(shell(&restored, &format!("restore {}", file.display())).contains("restored 4 keys")));
    for node in [node, restored] {
        let (mut carts, mut words) = (node.client_of("carts"), node.client_of("words"));
        assert_eq!(carts.siblings(b"k").unwrap().values, [b"one", b"two"]);
        assert!(carts.get(b"k").unwrap().unwrap().remaining.is_some() && carts.ttl(b"k") == Ok(TimeToLive::Never));
        words.put(b"k", b"a").unwrap();
        assert_eq!(words.multi_get(&[b"k"]).unwrap().remove(0).unwrap().1, b"m");
        dialogue(&node, "select 3 -> +OK; scard s -> :3000; persist s -> :1; incr n -> :8; del s n -> :2; scard s -> :0");
    }
}

#[test]
fn sessions_and_lists_work_at_the_redis_port_and_a_large_pop_runs_once() {
    let folder = Folder::new();
    let node = start(&folder);
    shell(&node, "namespace create sessions --on-conflict crdt --redis-database 0");
    dialogue(
        &node,
        "set s one ex 9000 nx -> +OK; setnx s two -> :0; getex s persist -> one; ttl s -> :-1; mset s two t 3 -> +OK; getdel s -> two; \
         mset s -> wrong number; rpush l a b c -> :3; ltrim l 1 -1 -> +OK; lpop l 5 -> [b c]; dbsize -> :1",
    );
    // One connection, so that some keys belong to another core.
    let config = ClientConfig { addresses: vec![node.native.to_string()], single_connection: true, ..ClientConfig::default() };
    let mut client = ringkv::client::Client::connect(ClientConfig { request_timeout: PATIENCE, ..config }).unwrap();
    let (mut lists, elements) = (client.database(0), [0, 1, 2, 3].map(|byte| vec![byte; 60_000]));
    for key in ["a", "b", "c", "d", "e", "f"] {
        assert_eq!(lists.with_ttl(PATIENCE).rpush(key.as_bytes(), &elements.each_ref().map(Vec::as_slice)), Ok(4));
        assert!(lists.call_as::<Vec<Vec<u8>>>("lpop", &[&key, &2]).unwrap() == elements[..2]);
        assert!(matches!((lists.llen(key.as_bytes()), lists.ttl(key.as_bytes())), (Ok(2), Ok(TimeToLive::Remaining(_)))));
    }
}

#[test]
fn the_default_ttl_covers_all_types_only_in_a_new_strict_namespace_also_after_a_restore() {
    let (folder, other) = (Folder::new(), Folder::new());
    let (node, restored, file) = (start(&folder), start(&other), other.path().join("backup"));
    assert!(shell(&node, "namespace create new --strict --ttl 9h").contains("ttl-covers=all"));
    let old = PolicyInfo { namespace: "old".to_owned(), policy: "strict".to_owned(), redis_database: None };
    let options = NamespaceOptions { default_ttl: Duration::from_secs(9000), ..NamespaceOptions::default() };
    node.client().namespace_create_as(&old, options, false).unwrap();
    let expiring = |node: &Node, name: &str, lines: &str| {
        let (mut client, mut batch) = (node.client_of(name), ringkv::client::Batch::new());
        lines.split("; ").for_each(|line| _ = batch.add_words(line.split(' ').map(Vec::from).collect()));
        assert!(client.types().pipeline(&batch).iter().all(Result::is_ok), "{lines}");
        String::from_iter(('a'..='z').filter(|key| matches!(client.ttl(&[*key as u8]), Ok(TimeToLive::Remaining(_)))))
    };
    let lines = "mset a 1 b 2; hset c f 1; rpush d 1 2; sadd e 1; zadd f 1 m; eval redis.call('incr',KEYS[1]) 1 g; set x 1 persist; \
                 set x 2 nx; incr x; sadd y 1; persist y; sadd y 2; sunionstore h y; smove y i 2; lmove d j left left; rename y z";
    assert_eq!([expiring(&node, "new", lines), expiring(&node, "old", lines)], ["abcdefghij", ""]);
    shell(&node, &format!("backup {}", file.display()));
    shell(&restored, &format!("restore {}", file.display()));
    assert_eq!([expiring(&restored, "new", "incr k"), expiring(&restored, "old", "incr k")], ["abcdefghijk", ""]);
    assert!(shell(&restored, "namespace list").contains("ttl-covers=puts"));
}
