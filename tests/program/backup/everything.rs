//! Every kind of data at every size class goes from a node through a backup into an empty cluster, and is compared with ordinary commands.

use super::{Keys, array, bytes};
use crate::common::cluster::{Cluster, NODES};
use crate::common::dialogue::answers;
use crate::common::typed::Typed;
use crate::common::{Folder, Node};
use ringkv::backup::{Extras, restore, save};
use ringkv::base::limits::{ELEMENT_BYTES_MAX, KEY_BYTES_MAX, STRICT_WRITE_BYTES_MAX, VALUE_BYTES_MAX};
use ringkv::base::prng::Prng;
use ringkv::client::{Context, Data, NamespaceChanges, NamespaceOptions, PolicyInfo, TimeToLive};
use ringkv::io::host;
use ringkv::wire::reply::Reply;
use std::time::Duration;

/// The year 2100.
const LATER_MS: u64 = 4_102_444_800_000;
const FLAGS: [&str; 4] = ["--vnodes", "16", "--memory", "128MiB"];
const LIBRARY: &[u8] = b"#!lua name=shop\nredis.register_function('hello', function() return 'hi' end)";
const MERGE: &[u8] = b"return VALUES[1]";

/// How many elements a collection has, and how long each is.
type Size = (usize, usize);
/// In the key's own cell, around the bounds of small collections, in several writes, and with the longest elements.
const SIZES: [Size; 7] = [(1, 0), (5, 8), (128, 8), (129, 70), (2_500, 12), (20, 30_000), (2, ELEMENT_BYTES_MAX)];

fn drawn(prng: &mut Prng, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    prng.fill(&mut bytes);
    bytes
}

fn number(number: impl ToString) -> Vec<u8> {
    number.to_string().into_bytes()
}

fn fill_collection(keys: &mut Keys, prng: &mut Prng, command: &str, key: &[u8], (count, len): Size) {
    // A strict namespace takes 8 MiB in one write.
    let together = (100_000 / len.max(1)).clamp(1, 500);
    for first in (0..count).step_by(together) {
        let (mut words, mut timed) = (vec![key.to_vec()], Vec::new());
        for at in first..count.min(first + together) {
            let element = drawn(prng, len);
            match command {
                "hset" => {
                    let field = [number(at), drawn(prng, len.min(50))].concat();
                    timed.extend(prng.one_in(3).then(|| field.clone()));
                    words.extend([field, element]);
                }
                "zadd" => {
                    let scores = [f64::NEG_INFINITY, 0.1, 0.1, 5e-324, prng.unit() * 1e300, f64::INFINITY];
                    words.extend([format!("{:e}", prng.pick(&scores).expect("some")).into_bytes(), element]);
                }
                _ => words.push(element),
            }
        }
        keys.call(command, &words.iter().map(Vec::as_slice).collect::<Vec<_>>());
        if !timed.is_empty() {
            let head = [key.to_vec(), number(LATER_MS + prng.below(1_000)), b"fields".to_vec(), number(timed.len())];
            keys.call("hpexpireat", &head.iter().chain(&timed).map(Vec::as_slice).collect::<Vec<_>>());
        }
    }
}

/// With groups, idle consumers, and pending entries whose messages were deleted or trimmed.
fn fill_stream(keys: &mut Keys, prng: &mut Prng, key: &str, (count, len): Size) {
    let add = b"for id = ARGV[1], ARGV[2] do redis.call('xadd', KEYS[1], id .. '-7', 'id', id, 'body', ARGV[3]) end";
    let together = (100_000 / len.max(1)).clamp(1, 500);
    for first in (1..=count).step_by(together) {
        keys.call("eval", &[add, b"1", key.as_bytes(), &number(first), &number(count.min(first + together - 1)), &drawn(prng, len)]);
    }
    keys.lines(&format!("xgroup create {key} work 0; xgroup create {key} audit $ entriesread 1; xgroup createconsumer {key} work idle"));
    keys.lines(&format!("xreadgroup group work ada count {} streams {key} >", (count / 2).clamp(1, 2_000)));
    keys.lines(&format!("xreadgroup group work ben count 2 streams {key} >; xclaim {key} work eve 0 2-7 time 1000 retrycount 9 justid"));
    if count > 4 {
        keys.lines(&format!("xack {key} work 4-7; xdel {key} 3-7 {count}-7; xtrim {key} minid 2"));
    }
}

fn fill_types(keys: &mut Keys, prng: &mut Prng) {
    for len in [0, 1, 65_536, 65_537, 1 << 20] {
        keys.call("set", &[format!("string:{len}").as_bytes(), &drawn(prng, len)]);
    }
    for size in SIZES {
        for command in ["rpush", "sadd", "hset", "zadd", "xadd"] {
            let key = format!("{command}:{}:{}", size.0, size.1);
            if command == "xadd" {
                fill_stream(keys, prng, &key, size);
            } else {
                fill_collection(keys, prng, command, key.as_bytes(), size);
            }
            if prng.one_in(2) {
                keys.lines(&format!("pexpireat {key} {}", LATER_MS + prng.below(1_000)));
            }
        }
    }
    for key in [&b""[..], b"ringkv-restore", b"a{}b}\r\n\xff", &drawn(prng, KEY_BYTES_MAX)] {
        fill_collection(keys, prng, "rpush", key, (1_100, 3));
    }
    keys.lines("pexpireat string:1 9223372036854775807; sadd numbers 3 1 2; pfadd estimate a b c; xgroup create empty group 0 mkstream");
    keys.lines("xadd emptied 18446744073709551615-5 f v; xtrim emptied maxlen 0; xgroup create crowd group 0 mkstream");
    // RESTORE would refuse so many consumers.
    keys.call("eval", &[b"for n = 1, 1300 do redis.call('xgroup', 'createconsumer', KEYS[1], 'group', n) end", b"1", b"crowd"]);
}

/// An entry with more words than a native call takes.
fn fill_wide_entry(node: &Node) {
    let words = [&[&b"xadd"[..], b"wide", b"1-1"], &[&b"f"[..]; 70_000][..]].concat();
    assert_eq!(Typed::connect(node.redis).reply(&words), Reply::Bulk(b"1-1".to_vec()));
}

fn fill_namespaces(node: &Node, prng: &mut Prng) {
    let mut client = node.client();
    client.set_merge_function("first", Some(MERGE)).expect("it is stored");
    client.set_merge_function("unused", Some(MERGE)).expect("it is stored");
    for (name, policy) in [("carts", "siblings"), ("merged", "merge:first"), ("types", "crdt"), ("strict", "strict")] {
        let policy = PolicyInfo { namespace: name.to_owned(), policy: policy.to_owned(), redis_database: None };
        client.namespace_create_merging(&policy, NamespaceOptions::default()).expect("it is made");
    }
    for len in [0, 65_537, 1 << 20] {
        client.put(&number(len), &drawn(prng, len)).expect("it is stored");
    }
    let hour = NamespaceChanges { default_ttl: Some(Duration::from_secs(3_600)), ..NamespaceChanges::default() };
    client.namespace_alter_with("default", hour).expect("it is changed");
    let mut carts = node.client_of("carts");
    (0..3).for_each(|_| carts.resolve(b"cart", &Context::default(), &drawn(prng, 20_000), None).expect("it is stored"));
    node.client_of("merged").put(b"one", b"1").expect("it is stored");
    let mut types = Keys::of_namespace(node, "types");
    types.lines(&format!("incrby count 5; hset hash a 1 b 2; pexpireat hash {LATER_MS}"));
    fill_collection(&mut types, prng, "sadd", b"members", (3_000, 10));
    fill_collection(&mut types, prng, "sadd", b"long", (30, 16 * 1024));
}

/// All that ordinary commands show of a key.
fn shown(keys: &mut Keys, key: &[u8]) -> Vec<Data> {
    let (kind, deadline) = (keys.call("type", &[key]), keys.call("pexpiretime", &[key]));
    let mut all = vec![kind.clone(), deadline];
    match kind {
        _ if kind == bytes("string") => all.push(keys.call("get", &[key])),
        _ if kind == bytes("set") => all.push(keys.call("smembers", &[key])),
        _ if kind == bytes("zset") => all.push(keys.call("zrange", &[key, b"0", b"-1", b"withscores"])),
        _ if kind == bytes("list") => all.push(keys.call("lrange", &[key, b"0", b"-1"])),
        _ if kind == bytes("stream") => all.push(keys.call("xinfo", &[b"stream", key, b"full", b"count", b"0"])),
        _ => {
            let fields = sorted(keys.call("hkeys", &[key]));
            for some in fields.chunks(50) {
                let some: Vec<&[u8]> = some.iter().map(Vec::as_slice).collect();
                all.push(keys.call("hmget", &[&[key], &some[..]].concat()));
                all.push(keys.call("hpexpiretime", &[&[key, b"fields", &number(some.len())], &some[..]].concat()));
            }
            all.extend(fields.into_iter().map(Data::Bytes));
        }
    }
    all
}

fn sorted(answer: Data) -> Vec<Vec<u8>> {
    let mut all: Vec<_> = array(answer).into_iter().map(|one| if let Data::Bytes(one) = one { one } else { panic!("{one:?}") }).collect();
    all.sort();
    all
}

fn assert_same_keys(mut from: Keys, mut into: Keys) {
    let names = sorted(from.lines("keys *"));
    assert!(names.len() > 1 && names == sorted(into.lines("keys *")), "the keys differ");
    for key in names {
        let [mut original, mut restored] = [&mut from, &mut into].map(|keys| shown(keys, &key));
        if original[0] == bytes("set") {
            [&mut original, &mut restored].into_iter().for_each(|all| all[2] = Data::Bytes(sorted(all[2].clone()).join(&b' ')));
        }
        assert!(original == restored, "{:.60} differs", key.escape_ascii().to_string());
    }
}

fn assert_same_namespaces(from: &Node, into: &Node) {
    let (mut original, mut restored) = (from.client(), into.client());
    assert_eq!(original.namespaces(), restored.namespaces());
    assert_eq!((original.policies(), original.merge_functions()), (restored.policies(), restored.merge_functions()));
    for key in [0, 65_537, 1 << 20].map(number) {
        let [one, other] = [&mut original, &mut restored].map(|client| client.get(&key).expect("an answer").expect("a value").value);
        assert!(one == other && restored.ttl(&key) == Ok(TimeToLive::Never));
    }
    for (name, key) in [("carts", &b"cart"[..]), ("merged", b"one")] {
        let [one, other] = [from, into].map(|node| node.client_of(name).siblings(key).expect("an answer").values);
        assert!(!one.is_empty() && one == other, "{name}");
    }
    let (mut original, mut restored) = (Keys::of_namespace(from, "types"), Keys::of_namespace(into, "types"));
    for line in ["get count", "hmget hash a b", "pexpiretime hash"] {
        assert_eq!(original.lines(line), restored.lines(line));
    }
    assert!(["smembers members", "smembers long"].iter().all(|line| sorted(original.lines(line)) == sorted(restored.lines(line))));
}

#[test]
fn every_kind_of_data_at_every_size_comes_back_in_an_empty_cluster() {
    let (folder, mut prng) = (Folder::new(), Prng::new(0xBAC45));
    let from = Node::start(&folder.data(), &FLAGS);
    fill_namespaces(&from, &mut prng);
    let (mut strict, mut database) = (Keys::of_namespace(&from, "strict"), Keys::of_database(&from, 0));
    fill_types(&mut strict, &mut prng);
    fill_types(&mut database, &mut prng);
    fill_wide_entry(&from);
    // It is larger than one write of a strict namespace.
    fill_collection(&mut strict, &mut prng, "hset", b"sessions", (90, 100_000));
    database.call("function", &[b"load", LIBRARY]);
    database.lines("config set slowlog-max-len 7; acl setuser shop on >secret ~cart:* &news +@read (+set ~own:*)");

    let mut file = Vec::new();
    let saved = save(&from.config(), &host::wall_ms, &mut file, &mut |why| panic!("{why}")).expect("it is saved");
    assert_eq!((saved.libraries, saved.merge_functions, saved.users), (1, 2, 2));
    let (cluster, extras) = (Cluster::plan(NODES, &FLAGS).found(), Extras { users: true, settings: true });
    let into = cluster.node(1);
    answers(into, &[("dbsize", ":0")]);
    let restored = restore(&into.config(), extras, &host::wall_ms, &mut &file[..], &mut |why| panic!("{why}"));
    assert_eq!(restored.map(|restored| restored.keys), Ok(saved.keys));

    assert_same_namespaces(&from, into);
    let mut restored = Keys::of_database(into, 0);
    for line in ["fcall hello 0", "function list withcode", "acl list", "config get slowlog-max-len"] {
        assert_eq!(database.lines(line), restored.lines(line));
    }
    assert_same_keys(strict, Keys::of_namespace(into, "strict"));
    assert_same_keys(database, restored);
}

/// These go to a single node: a write of many MiB can cost a cluster on a busy machine its leader.
#[test]
fn the_longest_strings_and_entries_and_collections_above_one_answer_come_back() {
    let (folder, mut prng) = (Folder::new(), Prng::new(0xBAC46));
    let [from, into] = ["from", "into"].map(|name| Node::start(&folder.path().join(name), &FLAGS));
    from.client().namespace_create_strict("strict", NamespaceOptions::default()).expect("it is made");
    let (mut strict, mut database) = (Keys::of_namespace(&from, "strict"), Keys::of_database(&from, 0));
    strict.call("set", &[b"string", &drawn(&mut prng, STRICT_WRITE_BYTES_MAX - 1_024)]);
    database.call("set", &[b"string", &drawn(&mut prng, VALUE_BYTES_MAX), b"pxat", &number(LATER_MS)]);
    fill_collection(&mut strict, &mut prng, "hset", b"sessions", (170, 100_000));
    fill_stream(&mut database, &mut prng, "events", (20, ELEMENT_BYTES_MAX));
    // Two of these entries are more than one write of a strict namespace, and they become neighbours.
    let word = drawn(&mut prng, 450_000);
    for id in [b"1-0", b"3-0"] {
        strict.call("xadd", &[&[&b"heavy"[..], id], &[&word[..]; 10][..]].concat());
        strict.lines(if id == b"1-0" { "xadd heavy 2-0 f v" } else { "xdel heavy 2-0" });
    }

    let mut file = Vec::new();
    save(&from.config(), &host::wall_ms, &mut file, &mut |why| panic!("{why}")).expect("it is saved");
    let extras = Extras { users: false, settings: false };
    restore(&into.config(), extras, &host::wall_ms, &mut &file[..], &mut |why| panic!("{why}")).expect("it is restored");
    assert_same_keys(strict, Keys::of_namespace(&into, "strict"));
    assert_same_keys(database, Keys::of_database(&into, 0));
}
