//! Imports and exports of long strings, long elements, JSON documents and Bloom filters.

use super::files::{import as import_file, import_bytes, log};
use super::follow::Follower;
use super::{Redis, import};
use crate::common::typed::Typed;
use crate::common::{Folder, Node, one_core};
use crate::export::export;
use ringkv::wire::reply::Reply;

/// More than the smallest node takes in one request.
const LONG_BYTES: usize = 18 << 20;
const LOOKS: [&str; 7] =
    ["get string", "strlen bits", "bitcount bits", "bitpos bits 1 1", "pexpiretime bits", "lrange list 0 -1", "xrange stream - +"];

fn start(folder: &Folder, name: &str) -> Node {
    Node::start(&folder.path().join(name), &["--cores", &one_core(), "--memory", "1GiB"])
}

fn fill(client: &mut Typed) {
    let value = b"0123456".repeat(LONG_BYTES / 7);
    for head in ["set string", "rpush list a", "xadd stream 1-1 f"] {
        let reply = client.reply(&head.split(' ').map(str::as_bytes).chain([&value[..]]).collect::<Vec<_>>());
        assert!(!matches!(reply, Reply::Error(_)), "{head}: {reply:?}");
    }
    ["setbit bits 200000000 1", "setbit bits 7 1", "pexpireat bits 4102444800000"].into_iter().for_each(|line| _ = client.type_in(line));
}

fn assert_same(source: &mut Typed, node: &Node, more: &[&str]) {
    let mut target = Typed::connect(node.redis);
    LOOKS.iter().chain(more).for_each(|look| assert!(source.type_in(look) == target.type_in(look), "{look}"));
    assert!(matches!(target.type_in("memory usage bits"), Reply::Int(..10_000)), "holes stay holes");
    assert_eq!(target.type_in("keys ringkv-import:*"), Reply::Array(Vec::new()));
    target.type_in("flushall");
}

#[test]
fn they_pass_through_a_file_and_a_live_import_and_filters_are_named() {
    let folder = Folder::new();
    let (from, into, file) = (start(&folder, "from"), start(&folder, "into"), folder.path().join("dump.rdb"));
    let mut source = Typed::connect(from.redis);
    fill(&mut source);
    let large = format!("json.set large $ [{}]", vec![format!(r#"{{"a":"{}"}}"#, "x".repeat(999)); 1_200].join(","));
    [&large, r#"json.set small $ {"b":1.0,"a":[]}"#, "bf.add seen\x1b a"].into_iter().for_each(|line| _ = source.type_in(line));
    let documents = ["json.get large", "json.get small"];

    let said = export(&from, &file, &[]);
    let lacks =
        "2 JSON documents need Redis 8 or a JSON module; it lacks 1 Bloom filters, which Redis cannot read: seen\\x1b of database 0";
    assert!(said.code == 1 && said.err.contains("exported 6 keys") && said.err.contains(lacks), "{said:?}");
    let said = import_file(&file, &into, &[]);
    assert!(said.code == 0 && said.out.contains("2 strings, 1 lists, 1 streams, 2 JSON documents"), "{said:?}");
    assert_same(&mut source, &into, &documents);

    for part in ["copied 6 keys", "6 were up to date"] {
        let said = import(from.redis, &into, &[]);
        assert!(
            said.code == 1 && said.out.contains(part) && said.out.contains("seen\\x1b of database 0: it is a Bloom filter"),
            "{said:?}"
        );
    }
    assert_same(&mut source, &into, &documents);

    // As `redis-cli --rdb` asks, which would not tell that the file lacks something.
    source.type_in("replconf rdb-only 1");
    assert!(matches!(source.reply(&[b"sync"]), Reply::Error(why) if String::from_utf8_lossy(&why).contains("such as seen\\x1b")));
}

#[test]
fn a_log_replays_documents_and_new_filters_but_adds_to_no_lost_filter() {
    let folder = Folder::new();
    let node = start(&folder, "node");
    let lines =
        ["json.set d $ [1]", "json.arrappend d $ 2", "bf.insert f capacity 1 nonscaling items a b", "bf.loadchunk g 1 x", "bf.add g a"];
    let said = import_bytes(&folder, &log(&lines), &node, &[]);
    for part in ["non scaling filter is full", "skipped bf.loadchunk g", "skipped bf.add g", "3 skipped"] {
        assert!(said.code == 1 && said.out.contains(part), "{part}: {said:?}");
    }
    let answers = ["json.get d", "bf.exists f a", "exists g"].map(|line| Typed::connect(node.redis).type_in(line));
    assert_eq!(answers, [Reply::Bulk(b"[1,2]".into()), Reply::Int(1), Reply::Int(0)]);
}

#[test]
fn long_values_of_redis_arrive_in_its_snapshot_and_in_its_stream() {
    needs!("redis-server");
    let (folder, redis) = (Folder::new(), Redis::start(&[]));
    let (node, mut source) = (start(&folder, "node"), Typed::connect(redis.address));
    fill(&mut source);
    let follower = Follower::in_sync(&redis, &node, &[]);
    source.reply(&[b"hset", b"hash", b"f", &vec![b'x'; LONG_BYTES]]);
    follower.stop(0);
    assert_same(&mut source, &node, &["hget hash f"]);
}
