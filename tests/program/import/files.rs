//! `ringkv import FILE`: RDB files and AOFs of real servers, whole and damaged.

use super::{Redis, assert_same, fill};
use crate::common::typed::Typed;
use crate::common::{BINARY, Ended, Folder, Node, PATIENCE, becomes, run};
use ringkv::base::prng::Prng;
use ringkv::import::fuzz;
use ringkv::wire::reply::{Batch, Reply};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The files of `tests/vectors/rdb`, and their RDB versions.
const VECTORS: [(&str, u16); 4] = [("redis-6.2.rdb", 9), ("redis-7.4.rdb", 12), ("redis-8.8.rdb", 14), ("valkey-9.1.rdb", 80)];

fn vector(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/vectors/rdb").join(name)
}

pub(super) fn import(path: &Path, node: &Node, flags: &[&str]) -> Ended {
    run(&[&["import", path.to_str().expect("plain names"), "--port", &node.redis.port().to_string()], flags].concat())
}

pub(super) fn import_bytes(folder: &Folder, bytes: &[u8], node: &Node, flags: &[&str]) -> Ended {
    let path = folder.path().join("file");
    std::fs::write(&path, bytes).expect("the folder takes a file");
    import(&path, node, flags)
}

/// Lines of words as an AOF.
pub(super) fn log(lines: &[&str]) -> Vec<u8> {
    let mut batch = Batch::default();
    lines.iter().for_each(|line| batch.add(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()));
    batch.bytes
}

/// Runs the commands that a server of this RDB version got.
fn type_commands(client: &mut Typed, version: u16) {
    let text = std::fs::read_to_string(vector("commands.txt")).expect("the vectors are there");
    client.type_in("flushall");
    client.type_in("function flush");
    client.type_in("select 0");
    for (since, line) in text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(' ')) {
        let expand = |word: &str| match word.split_once('*') {
            Some((text, times)) => text.repeat(times.parse().expect("a count")),
            None => word.replace('~', " ").replace('|', "\n"),
        };
        let words: Vec<String> = line.split(' ').map(expand).collect();
        if since.parse::<u16>().expect("a version") <= version {
            let reply = client.reply(&words.iter().map(String::as_bytes).collect::<Vec<_>>());
            assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
        }
    }
}

#[test]
fn files_of_redis_and_valkey_give_what_their_commands_give() {
    let folder = Folder::new();
    let (typed, node) = (Node::start(&folder.path().join("typed"), &[]), Node::start(&folder.data(), &[]));
    let (mut wanted, mut target) = (Typed::connect(typed.redis), Typed::connect(node.redis));
    for (name, version) in VECTORS {
        type_commands(&mut wanted, version);
        target.type_in("function flush");
        let said = import(&vector(name), &node, &["--delete"]);
        assert!(said.code == 0 && said.out.contains("8 strings, 2 lists, 3 sets"), "{name}: {said:?}");
        if version == 9 {
            // Redis counts what a group of an old file has read, also where that is nothing.
            wanted.type_in("select 0");
            wanted.type_in("xgroup setid stream idle 0 entriesread 0");
            wanted.type_in("xgroup setid stream:empty readers 0 entriesread 0");
        }
        assert_same(&mut wanted, &mut target);
        for line in ["select 0", "function list", "hpexpiretime timed:packed fields 2 a b", "hpexpiretime timed:table fields 3 a b c"] {
            assert_eq!(target.type_in(line), wanted.type_in(line), "{name}: {line}");
        }
    }
}

#[test]
fn every_cut_and_every_damaged_byte_is_named_with_its_offset() {
    let mut prng = Prng::new(48);
    for (name, _) in VECTORS {
        let whole = std::fs::read(vector(name)).expect("the vectors are there");
        assert!(fuzz::file(&whole).is_ok_and(|keys| keys >= 19), "{name}");
        for at in 1..whole.len() {
            let why = fuzz::file(&whole[..at]).expect_err("it is cut");
            assert!(why.contains(&format!("it ends at offset {at},")), "{name}: {why}");
            let mut damaged = whole.clone();
            damaged[at] ^= 1 + prng.below(255) as u8;
            assert!(fuzz::file(&damaged).is_err_and(|why| why.contains("offset ")), "{name}, byte {at}: {:?}", fuzz::file(&damaged));
        }
    }
    // An AOF has no checksum. Whatever comes of a damaged one, it ends.
    let lines =
        ["set k v px 5 nx", "msetex 1 k v ex 9", "hsetex h pxat 7 fields 1 f v", "hpexpireat h 7 gt fields 1 f", "xtrim s maxlen = 1"];
    let whole = log(&lines);
    assert_eq!(fuzz::file(&whole), Ok(5));
    for _ in 0..3_000 {
        let mut damaged = whole.clone();
        damaged[prng.below(whole.len() as u64) as usize] = *prng.pick(b"0129*$-\nx").expect("some");
        assert!(fuzz::file(&damaged).err().is_none_or(|why| why.contains("offset ")));
    }
}

#[test]
fn a_damaged_file_ends_with_code_1_and_leaves_the_node_in_order() {
    let (folder, mut prng) = (Folder::new(), Prng::new(7));
    let node = Node::start(&folder.data(), &[]);
    let whole = std::fs::read(vector("redis-8.8.rdb")).expect("the vectors are there");
    for round in 0..16 {
        let (mut bytes, at) = (whole.clone(), prng.below(whole.len() as u64) as usize);
        if round % 2 == 0 {
            bytes.truncate(at)
        } else {
            bytes[at] ^= 1 << prng.below(8)
        }
        let said = import_bytes(&folder, &bytes, &node, &[]);
        assert!(said.code == 1 && said.err.contains("offset "), "round {round}, byte {at}: {said:?}");
    }
    let said = import_bytes(&folder, &whole, &node, &["--delete"]);
    assert!(said.code == 0 && said.out.contains("copied 22 keys"), "{said:?}");
    for (bytes, part) in [(&b"\x1f\x8b\x08"[..], "gzip -dc"), (b"", "is empty"), (b"# redis.conf\n", "neither"), (b"RINGKVBU", "restore")] {
        let said = import_bytes(&folder, bytes, &node, &["--delete"]);
        assert!(said.code == 1 && said.err.contains(part), "{part}: {said:?}");
    }
    assert_eq!(Typed::connect(node.redis).type_in("dbsize"), Reply::Int(21), "a wrong file deletes nothing");
    let (missing, other) = (import(&folder.path().join("none"), &node, &[]), import(&vector(""), &node, &[]));
    assert!(missing.code == 2 && missing.err.contains("there is no file"), "{missing:?}");
    assert!(other.code == 1 && other.err.contains("has no manifest") && other.err.contains("redis-6.2.rdb"), "{other:?}");
}

#[test]
fn what_a_node_cannot_hold_is_named_with_its_offset_and_the_rest_is_copied() {
    let folder = Folder::new();
    let node = Node::start(&folder.data(), &[]);
    let long = |len: u32| [&[0x80][..], &len.to_be_bytes(), &vec![b'x'; len as usize]].concat();
    let records: [&[u8]; 10] = [
        b"REDIS0009",
        // A key of RedisBloom: the id of its type, a number, a string and the end.
        b"\x07\x04seen\x81\x30\x16\xe5\xa2\x89\xbe\xf8\x04\x02\x05\x05\x02{}\x00",
        // A compressed string that says it has 1 GiB.
        b"\x00\x04huge",
        b"\xc3\x02\x80\x40\0\0\0\0x",
        b"\x02\x03set\x02\x01a",
        &long((1 << 20) + 1),
        b"\xfc\x01\0\0\0\0\0\0\0\x00\x03old\x01v",
        b"\x00\x04good\x01v",
        b"\xfe\x11\x00\x03far\x01v",
        b"\xff\0\0\0\0\0\0\0\0",
    ];
    let said = import_bytes(&folder, &records.concat(), &node, &[]);
    assert_eq!(said.code, 1, "{said:?}");
    let module = "seen of database 0 at offset 9: it is a Bloom filter";
    for part in [module, "1073741824 bytes", "skipped set", "far of database 17", "copied 1 keys", "1 had expired; 4 skipped"] {
        assert!(said.out.contains(part), "{part}: {said:?}");
    }
    assert_eq!(Typed::connect(node.redis).type_in("keys *"), Reply::Array(vec![Reply::Bulk(b"good".into())]));
}

#[test]
fn arrays_and_data_of_modules_at_keys_are_named_and_the_rest_is_copied() {
    let folder = Folder::new();
    let node = Node::start(&folder.data(), &[]);
    let records: [&[u8]; 6] = [
        b"REDIS0014",
        // An integer, a float and a string, with a deadline. Then two short strings with a cursor.
        b"\xfc\x01\0\0\0\0\0\0\0\x1c\x05mixed\x03\x00\x05\x01\x0c\0\0\0\0\0\0\0\x06\x02\0\0\0\0\0\0\xf8?\x07\x00\x0ahellohello",
        b"\x1c\x04ring\x02\x01\x01\x00\x03\x01p\x01\x03\x01q",
        b"\x00\x04good\x01v",
        b"\xfc\0\0\0\0\0\x04\0\0\xf3\x01name\x02\x07\x00\x00\x06tagged\x01v",
        b"\xff\0\0\0\0\0\0\0\0",
    ];
    let said = import_bytes(&folder, &records.concat(), &node, &[]);
    for part in ["mixed of database 0 at offset 9: a node has no type array", "skipped ring", "has attached", "2 strings; 3 skipped"] {
        assert!(said.code == 1 && said.out.contains(part), "{part}: {said:?}");
    }
    assert_eq!(Typed::connect(node.redis).type_in("pexpiretime tagged"), Reply::Int(1 << 42));
}

#[test]
fn the_log_of_redis_8_is_replayed() {
    let folder = Folder::new();
    let node = Node::start(&folder.data(), &[]);
    let lines = [
        "xadd s 1-1 f v",
        "xadd s acked maxlen = 9 limit 5 2-1 f v",
        "xadd s delref idmp producer message maxlen = 2 3-1 f v",
        "xadd s idmp producer message * f v",
        "xgroup create s g 3-1",
        "xnack s g fail ids 1 2-1 retrycount 4 force",
        "xtrim s acked maxlen = 0 limit 5",
        "mset a 1 b 2",
        "trimslots ranges 1 3300 3300",
    ];
    let said = import_bytes(&folder, &log(&lines), &node, &[]);
    assert_eq!(said.code, 0, "{said:?}");
    let mut target = Typed::connect(node.redis);
    assert_eq!(["xlen s", "xack s g 2-1", "exists a", "exists b"].map(|line| target.type_in(line)), [1, 1, 1, 0].map(Reply::Int));
}

#[test]
fn a_log_brings_the_ids_of_idempotent_producers() {
    let folder = Folder::new();
    let node = Node::start(&folder.data(), &[]);
    let lines = [
        "xadd s 9000000000000-1 f v",
        "xcfgset s idmp-duration 100 idmp-maxsize 3",
        "xidmprecord s q recorded 9000000000000-1",
        "xadd s idmp p twice 9000000000000-2 f v",
        "xadd s idmp p twice 9000000000000-3 f v",
        "xadd s idmpauto p maxlen = 0 9000000000000-4 f v",
        "xadd s idmp p forgotten * f v",
    ];
    let said = import_bytes(&folder, &log(&lines), &node, &[]);
    assert_eq!(said.code, 0, "{said:?}");
    let mut target = Typed::connect(node.redis);
    for (option, seq) in [("idmp q recorded", 1), ("idmp p twice", 3), ("idmpauto p", 4), ("idmp p new", 5)] {
        assert_eq!(target.type_in(&format!("xadd s {option} * f v")), Reply::Bulk(format!("9000000000000-{seq}").into()));
    }
}

#[test]
fn keys_of_an_old_log_expire_only_when_it_is_through() {
    let folder = Folder::new();
    let node = Node::start(&folder.data(), &[]);
    let lines = [
        "hset session a 1",
        "pexpireat session 1000",
        "hset session b 2",
        "pexpireat session 4102444800000",
        "set over 1 pxat 1000",
        "incr over",
        "rename over renamed",
        "hset fields a 1 b 2 c 3",
        "hpexpireat fields 1000 fields 2 a b",
        "hpexpireat fields 4102444800000 gt fields 2 a c",
        "xadd stream maxlen = 1 limit 100 1-1 a b",
        "cf.add cuckoo 1",
        "multi",
        "set unfinished 1",
    ];
    let bytes = [&b"#TS:1\r\n"[..], &log(&lines)].concat();
    let said = import_bytes(&folder, &bytes, &node, &[]);
    assert!(said.code == 1 && said.out.contains("skipped cf.add cuckoo at offset "), "{said:?}");
    assert!(said.err.contains(&format!("it ends at offset {}", bytes.len())), "{said:?}");
    let mut target = Typed::connect(node.redis);
    assert_eq!([target.type_in("dbsize"), target.type_in("hlen session")], [Reply::Int(3), Reply::Int(2)]);
    assert_eq!(target.type_in("hpexpiretime fields fields 3 a b c"), [4_102_444_800_000, -2, -1].map(Reply::Int).into_iter().collect());
    let again = import_bytes(&folder, &bytes, &node, &[]);
    assert!(again.code == 1 && again.err.contains("--delete empties them"), "a log is not replayed over its result: {again:?}");
}

#[test]
fn a_node_has_all_that_the_files_of_a_redis_server_have() {
    needs!("redis-server");
    let (folder, redis) = (Folder::new(), Redis::start(&["--appendonly", "yes"]));
    let node = Node::start(&folder.data(), &[]);
    let (mut source, mut target) = (Typed::connect(redis.address), Typed::connect(node.redis));
    fill(&mut source);
    source.type_in("save");
    let file = std::fs::File::open(redis.folder.path().join("dump.rdb")).expect("the server has saved");
    let piped =
        Command::new(BINARY).args(["import", "-", "--port", &node.redis.port().to_string()]).stdin(file).output().expect("it starts");
    assert!(piped.status.success() && String::from_utf8_lossy(&piped.stdout).contains("copied 3624 keys"), "{piped:?}");
    assert_same(&mut source, &mut target);

    source.type_in("bgrewriteaof");
    assert!(becomes(PATIENCE, || source.info("aof_rewrite_in_progress") == "0"));
    let lines = ["select 3", "multi", "incr count", "rpush list z", "exec", "move list 4", "swapdb 3 15", "select 0", "del large:set"];
    lines.iter().for_each(|line| _ = source.type_in(line));
    let said = import(&redis.folder.path().join("appendonlydir"), &node, &["--delete"]);
    assert!(said.code == 0 && said.out.contains("copied 3624 keys") && said.out.contains("5 commands applied"), "{said:?}");
    assert_same(&mut source, &mut target);
}
