//! `ringkv export` and SYNC: the file has one moment, Redis loads it, and a replica is refused.

use crate::common::typed::{Typed, set_long};
use crate::common::{Ended, Folder, Node, PATIENCE, becomes, one_core, run, run_program, two_cores};
use crate::import::Redis;
use ringkv::config::exit;
use std::io::{BufRead, Read};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

pub fn export(node: &Node, file: &Path, flags: &[&str]) -> Ended {
    run(&[&["export", file.to_str().expect("plain names"), "--port", &node.redis.port().to_string()], flags].concat())
}

fn start(folder: &Folder) -> Node {
    Node::start(&folder.data(), &["--cores", &two_cores().unwrap_or_else(one_core)])
}

/// Sends all lines at once. No answer is an error.
fn type_in(client: &mut Typed, lines: &[String]) {
    client.send(&lines.join("\r\n"));
    for line in lines {
        let answer = client.answer();
        assert!(!answer.starts_with('-'), "{line:.80}: {answer}");
    }
}

fn each(count: usize, text: impl Fn(usize) -> String) -> String {
    (0..count).map(text).collect::<Vec<_>>().join(" ")
}

/// A `redis-server` that has loaded the `dump.rdb` of a folder, and ends with the test.
fn load(folder: &Folder) -> Redis {
    let checked = run_program("redis-check-rdb", &[folder.path().join("dump.rdb").to_str().expect("plain names")]);
    assert!(checked.code == 0 && checked.out.contains("Checksum OK"), "{checked:?}");
    let redis = Redis::start(&["--sanitize-dump-payload", "yes", "--dir", &folder.arg("")]);
    assert!(becomes(PATIENCE, || Typed::connect(redis.address).try_ask("ping") == "+PONG"));
    redis
}

#[test]
fn redis_loads_every_type_from_an_export() {
    needs!("redis-server");
    let folder = Folder::new();
    let node = start(&folder);
    let mut lines = vec![
        format!("mset {}", each(1_100, |at| format!("k{at} {at}"))),
        "setrange long 200000 end".to_owned(),
        "setrange long 4090 across".to_owned(),
        "set soon 1 px 90000000".to_owned(),
        r##"function load "#!lua name=l\nredis.register_function('f', function() return 7 end)""##.to_owned(),
        "select 1".to_owned(),
        format!("rpush list {}", each(2_000, |at| at.to_string())),
        format!("sadd set {}", each(1_000, |at| format!("m{at}"))),
        format!("hset hash {}", each(1_000, |at| format!("f{at} {at}"))),
        format!("zadd board {}", each(2_000, |at| format!("{at} m{at}"))),
        "pexpire board 90000000".to_owned(),
    ];
    lines.extend((1..250).map(|at| format!("xadd stream {at}-1 a {at}")));
    lines.extend(["xdel stream 2-1", "xgroup create stream g 0", "xgroup create empty g $ mkstream"].map(str::to_owned));
    lines.extend(["ann", "ben", "ann"].map(|name| format!("xreadgroup group g {name} count 60 streams stream >")));
    let mut client = Typed::connect(node.redis);
    type_in(&mut client, &lines);
    // Such edits are stored as change rows, and not in the nodes.
    for round in 0..4 {
        let edits = (0..40).flat_map(|at| [format!("zincrby board 500 m{}", 7 * at + round), format!("hincrby hash f{at} 3")]);
        type_in(&mut client, &edits.chain(["lpop list".to_owned()]).collect::<Vec<_>>());
    }
    client.dialogue("swapdb 1 4 -> +OK");
    let ended = export(&node, &folder.path().join("dump.rdb"), &[]);
    assert!(ended.code == 0 && ended.err.contains("exported 1108 keys of 2 databases and 1 function libraries"), "{ended:?}");
    let redis = load(&folder);
    let (mut ours, mut theirs) = (Typed::connect(node.redis), Typed::connect(redis.address));
    let (keys, fields) = (each(1_100, |at| format!("k{at}")), each(1_000, |at| format!("f{at}")));
    let looks = format!(
        "mget {keys};get long;pexpiretime soon;fcall f 0;select 4;lrange list 0 -1;sort set alpha;hmget hash {fields};pexpiretime board;\
         zrange board 0 -1 withscores;xrange stream - +;xpending stream g;xinfo groups stream;xinfo groups empty;select 1;dbsize"
    );
    looks.split(';').for_each(|look| assert_eq!(ours.ask(look), theirs.ask(look), "{look:.40}"));
}

#[test]
fn an_export_has_one_moment_of_all_databases_while_a_client_writes() {
    needs!("redis-server");
    let folder = Folder::new();
    let node = start(&folder);
    let (mut client, is_over) = (Typed::connect(node.redis), AtomicBool::new(false));
    client.dialogue("config set appendfsync no -> +OK; set n 0 -> +OK; select 1 -> +OK; set n 0 -> +OK");
    let address = node.redis;
    let ended = std::thread::scope(|scope| {
        scope.spawn(|| {
            let [mut first, mut second] = [address; 2].map(Typed::connect);
            second.ask("select 1");
            while !is_over.load(Ordering::Relaxed) {
                first.ask("incr n");
                second.ask("incr n");
            }
        });
        becomes(PATIENCE, || client.ask("get n") != "0");
        let ended = export(&node, &folder.path().join("dump.rdb"), &[]);
        is_over.store(true, Ordering::Relaxed);
        ended
    });
    assert_eq!(ended.code, 0, "{ended:?}");
    let redis = load(&folder);
    let mut loaded = Typed::connect(redis.address);
    let [first, _, second] = ["get n", "select 1", "get n"].map(|line| loaded.ask(line).parse::<u64>().unwrap_or(0));
    assert!(second > 0 && (second..=second + 1).contains(&first), "{first} and {second}");
}

/// Starts an export through `reader` and does not read it, while `writer` replaces all data. The file must be as the data was before.
/// The error is an export that was cut off.
pub fn read_slowly(writer: &Node, reader: &Node, folder: &Path) -> Result<(), String> {
    let mut client = Typed::connect(writer.redis);
    let fill = |value: &str| (0..6).map(|at| set_long(&format!("long{at}"), value, 1_000_000)).collect::<Vec<_>>();
    type_in(
        &mut client,
        &[vec!["flushall".to_owned()], fill("old"), vec![format!("select 1\r\nrpush list {}", each(2_000, |at| at.to_string()))]].concat(),
    );
    assert_eq!(client.answer(), ":2000");
    let file = folder.join("before.rdb");
    let ended = export(reader, &file, &[]);
    if ended.err.contains("the leader may have changed") {
        return Err(ended.err);
    }
    assert_eq!(ended.code, 0, "{ended:?}");

    let (mut slow, mut mark) = (Typed::connect(reader.redis), String::new());
    slow.dialogue("replconf capa eof -> +OK; replconf rdb-only 1 -> +OK");
    slow.send("sync");
    while !mark.starts_with("$EOF:") {
        mark.clear();
        assert!(slow.reader.read_line(&mut mark).expect("an answer") > 0 && !mark.starts_with('-'), "{mark}");
    }
    type_in(&mut client, &[vec!["lset list 900 new".to_owned(), "flushall".to_owned()], fill("new")].concat());
    let mut late = Vec::new();
    slow.reader.read_to_end(&mut late).expect("the whole file");
    let late = late.strip_suffix(mark["$EOF:".len()..].trim_end().as_bytes()).ok_or("the file ends before its mark")?;
    // The time in the header differs, and so the checksum.
    let early = std::fs::read(file).expect("it was written");
    assert!(late.len() == early.len() && late[100..late.len() - 8] == early[100..early.len() - 8]);
    Ok(())
}

#[test]
fn a_slow_reader_gets_the_old_data_and_stops_no_writer() {
    let folder = Folder::new();
    let node = start(&folder);
    read_slowly(&node, &node, folder.path()).unwrap();
}

#[test]
fn the_version_is_the_lowest_that_holds_the_data() {
    let folder = Folder::new();
    let (node, file) = (start(&folder), folder.path().join("dump.rdb"));
    let mut client = Typed::connect(node.redis);
    for (change, form, magic, said) in [
        ("hset h f 1 g 2", "redis", "REDIS0009", "Redis 5"),
        ("xadd s * a 1", "redis", "REDIS0010", "Redis 7 "),
        ("hexpire h 9000 fields 1 f", "redis", "REDIS0012", "only Redis 7.4"),
        ("ping", "valkey", "VALKEY080", "only Valkey 9"),
        ("del s", "drop", "REDIS0009", "deadlines of 1 hashes are dropped"),
    ] {
        client.ask(change);
        let ended = export(&node, &file, &["--field-deadlines", form]);
        assert!(ended.code == 0 && ended.err.contains(said), "{ended:?}");
        assert!(std::fs::read(&file).expect("it was written").starts_with(magic.as_bytes()), "{magic}");
    }
}

#[test]
fn replicas_and_users_without_the_right_are_refused() {
    let folder = Folder::new();
    let (node, file) = (start(&folder), folder.file("dump.rdb", "earlier"));
    let refused = "cannot be the master of a Redis replica";
    // A replica tries SYNC after PSYNC has failed.
    Typed::connect(node.redis).dialogue(&format!(
        "replconf listening-port 1 -> {refused}; replconf capa eof capa psync2 -> +OK; psync ? -1 -> {refused}; sync -> {refused}; \
         replconf rdb-only -> syntax; acl setuser app on >word ~* +@all -sync -> +OK; acl setuser saver on >word +sync +replconf -> +OK"
    ));
    let secret = folder.file("secret", "word\n");
    let as_user = |user| export(&node, &file, &["--user", user, "--secret-file", secret.to_str().expect("plain names")]);
    let ended = as_user("app");
    assert!(ended.code == exit::FAILED && ended.err.contains("NOPERM"), "{ended:?}");
    assert_eq!(std::fs::read(&file).expect("it stays"), b"earlier");
    assert_eq!(as_user("saver").code, exit::CLEAN);
}
