//! `call` of the native protocol beside the Redis port of the same node: the same commands, the same data, the same answers; and what a
//! connection with many requests under way may rely on.

use crate::common::cluster::Cluster;
use crate::common::typed::Typed;
use crate::common::{Folder, Node, eventually, one_core, two_cores};
use ringkv::base::limits::{FRAME_BYTES_MAX, KEY_BYTES_MAX};
use ringkv::base::prng::Prng;
use ringkv::client::{Argument, Client, ClientConfig, ClientError, Data, Database, TimeToLive};
use ringkv::command::table::{CommandSpec, How, Server, TABLE, find};
use ringkv::wire::call::{Item, READS};
use ringkv::wire::command::*;
use ringkv::wire::frame::FrameReader;
use ringkv::wire::native::{decode_reply, encode_request};
use std::io::{BufRead, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

impl Typed {
    /// Sends words, and returns a RESP3 reply as a native call would.
    fn data(&mut self, words: &[&str]) -> Data {
        self.send_words(words);
        self.next_data()
    }

    fn next_data(&mut self) -> Data {
        let mut line = String::new();
        self.reader.read_line(&mut line).expect("an answer in time");
        let (sign, text) = line.trim_end_matches("\r\n").split_at(1);
        let mut many = |each: usize| (0..text.parse::<usize>().expect("a count") * each).map(|_| self.next_data()).collect::<Vec<_>>();
        match sign {
            "_" => Data::Null,
            ":" => Data::Number(text.parse().expect("a number")),
            "#" => Data::Number(i64::from(text == "t")),
            "+" | "," => Data::Bytes(text.into()),
            "-" => Data::Error(text.into()),
            "*" | "~" => Data::Array(many(1)),
            "%" => Data::Map(many(2).chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect()),
            "$" | "=" => {
                let mut bytes = vec![0; text.parse::<usize>().expect("a length") + 2];
                self.reader.read_exact(&mut bytes).expect("the rest");
                bytes.truncate(bytes.len() - 2);
                Data::Bytes(if sign == "=" { bytes.split_off(4) } else { bytes })
            }
            _ => panic!("no answer begins like this: {line:?}"),
        }
    }
}

fn call(database: &mut Database<'_>, words: &[&str]) -> Data {
    let arguments: Vec<&dyn Argument> = words[1..].iter().map(|word| word as &dyn Argument).collect();
    match database.call(words[0], &arguments) {
        Ok(data) => data,
        Err(ClientError::Failed { code: ErrorCode::Failed, message }) => Data::Error(message),
        Err(other) => panic!("{words:?}: {other:?}"),
    }
}

/// About a connection of the Redis port.
fn is_refused(row: &CommandSpec) -> bool {
    use Server::*;
    let refused =
        [Auth, Client, Discard, Exec, Hello, Multi, Psubscribe, Punsubscribe, Quit, Reset, Select, Subscribe, Unsubscribe, Unwatch, Watch];
    let refused = refused.iter().chain(&[Monitor, Ssubscribe, Sunsubscribe]);
    matches!(row.how, How::Own(what) if refused.clone().any(|one| *one == what))
}

/// Answers that depend on the time, on chance or on the core: only their form is compared.
const VARYING: &[&str] = &[
    "hrandfield",
    "info",
    "lastsave",
    "latency",
    "lolwut",
    "memory",
    "object",
    "pttl",
    "randomkey",
    "spop",
    "srandmember",
    "time",
    "ttl",
    "xautoclaim",
    "xclaim",
    "xinfo",
    "xpending",
    "zrandmember",
];
/// What takes a time to live as a number: a key that expires between two answers would be luck. And `move`: its words name a database, so
/// they mean something else in each.
const LEFT_OUT: &[&str] = &["expire", "expireat", "getex", "move", "pexpire", "pexpireat", "psetex", "setex", "pfselftest", "shutdown"];
/// Requests that make sense, so that there is something to work on. Keys, members and numbers are drawn in the places of `K`, `M` and `N`.
const SENSIBLE: &[&str] = &[
    "set K M",
    "set K N",
    "setrange K N M",
    "append K M",
    "incrby K N",
    "incrbyfloat K 1.25",
    "getdel K",
    "hset K M N M M",
    "hincrby K M N",
    "hgetall K",
    "hdel K M",
    "rpush K M N M",
    "lpush K M",
    "lpop K",
    "rpop K 2",
    "lrange K N N",
    "linsert K before M N",
    "lmove K K left right",
    "sadd K M M N",
    "srem K M",
    "smembers K",
    "sinterstore K K K",
    "zadd K N M N M",
    "zincrby K 0.5 M",
    "zrange K N N withscores",
    "zrangebyscore K -inf (N withscores limit 0 2",
    "zrank K M",
    "zscore K M",
    "zunionstore K 2 K K weights 2 3",
    "zpopmin K",
    "del K",
    "rename K K",
    "copy K K replace",
    "type K",
    "persist K",
    "xadd K 99-N a M",
    "xrange K - +",
    "xadd K 100-* M N",
    "xgroup create K M 0 mkstream",
    "xreadgroup group M M count 2 streams K >",
    "xread count 2 streams K 0",
    "expireat K 99999999999",
    "expiretime K",
    "scan 0 count 100",
    "keys *",
    "mset K M K N",
    "mget K K K",
    "eval return{redis.call('incr',KEYS[1]),{ARGV[1]}} 1 K M",
    "eval return{1,{err='a'},false,{double=1.5}} 0",
    "blpop K 0.01",
    "bzpopmin K 0.01",
    "blmove K K left left 0.01",
    "xread block 1 streams K $",
    "dbsize",
];

fn draw<'a>(prng: &mut Prng, words: &[&'a str]) -> &'a str {
    prng.pick(words).expect("there are some")
}

/// A request that makes sense, or a command of the table with words in any order.
fn request(prng: &mut Prng, row: Option<&CommandSpec>) -> Vec<String> {
    const KEYS: &[&str] = &["a", "b", "c", "d", "e"];
    const MEMBERS: &[&str] = &["one", "two", "three", "x\r\ny", "", "17"];
    const NUMBERS: &[&str] = &["0", "1", "2", "3", "-1", "-2", "7"];
    const OPTIONS: &[&str] =
        &["count", "withscores", "limit", "left", "streams", "nx", "xx", "get", "match", "(1", "[b", "+", "-", "inf", "1.5"];
    let Some(row) = row else {
        let line = draw(prng, SENSIBLE);
        let fill = |word: &str| match word {
            "K" => draw(prng, KEYS).to_owned(),
            "M" => draw(prng, MEMBERS).to_owned(),
            "N" => draw(prng, NUMBERS).to_owned(),
            word => word.replace('N', "1"),
        };
        return line.split(' ').map(fill).collect();
    };
    let count = usize::from(row.arity.unsigned_abs()) - 1 + if row.arity < 0 { prng.below(4) as usize } else { 0 };
    let mut words = vec![row.name.to_owned()];
    for at in 0..count {
        let pool = if at == 0 { KEYS } else { [KEYS, MEMBERS, NUMBERS, OPTIONS][prng.below(4) as usize] };
        words.push(draw(prng, pool).to_owned());
    }
    if let How::Wait(_, place) = row.how {
        // Nobody comes to end a longer one.
        let place = if place == 0 { words.len() - 1 } else { place };
        words[place] = "0.01".to_owned();
    }
    words
}

fn is_alike(one: &Data, other: &Data) -> bool {
    std::mem::discriminant(one) == std::mem::discriminant(other)
}

#[test]
fn all_commands_answer_the_same_through_both_ports() {
    let cores = two_cores().unwrap_or_else(one_core);
    let node = Node::fresh(&["--cores", &cores]);
    let config = ClientConfig { single_connection: true, ..node.config() };
    // One connection, so one of the two databases lies on another core than it.
    let mut native = Client::connect(config).expect("the node takes a client in");
    let mut redis = [node.redis; 2].map(Typed::connect_resp3);
    assert_eq!([redis[0].ask("select 2"), redis[1].ask("select 3")], ["+OK"; 2]);
    let mut prng = Prng::new(0xCA11);
    let mut succeeded = 0;
    // The two databases give their keys different versions.
    let has_versions = |row: &CommandSpec| row.name.starts_with("native-");
    let rows: Vec<&CommandSpec> = TABLE.iter().filter(|row| !LEFT_OUT.contains(&row.name) && !has_versions(row)).collect();
    for round in 0..6_000 {
        // All rows in turn, and between them what makes sense.
        let row = (round % 4 == 0).then(|| rows[round / 4 % rows.len()]);
        let words = request(&mut prng, row);
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        if row.is_some_and(is_refused) {
            let Data::Error(why) = call(&mut native.database(2), &words) else { panic!("{words:?} is refused") };
            assert!(why.contains("is about a connection of the Redis port") || why.contains("wrong number of"), "{words:?}: {why}");
            continue;
        }
        // Both databases see the same commands, each now through this port and now through the other.
        let swapped = usize::from(prng.one_in(2));
        let by_call = call(&mut native.database(2 + swapped as u8), &words);
        let by_redis = redis[1 - swapped].data(&words);
        let is_varying = VARYING.contains(&words[0]);
        assert!(by_call == by_redis || is_varying && is_alike(&by_call, &by_redis), "round {round}, {words:?}: {by_call:?}, {by_redis:?}");
        succeeded += usize::from(!matches!(by_call, Data::Error(_) | Data::Null));
        // What is drawn by chance leaves different things behind.
        if words[0] == "spop" {
            (2..4).for_each(|number| drop(call(&mut native.database(number), &["del", words[1]])));
        }
    }
    assert!(succeeded > 2_000, "{succeeded} answers were neither errors nor nothing");
}

#[test]
fn what_clients_try_again_only_reads() {
    let reads = |name: &&str| find(name.as_bytes()).is_some_and(|row| row.has_flag(ringkv::command::table::Flag::ReadOnly));
    assert_eq!(READS.iter().find(|name| !reads(name)), None);
}

#[test]
fn typed_methods_do_what_they_say_and_survive_kill_9() {
    let folder = Folder::new();
    let node = Node::start(&folder.data(), &[]);
    let mut client = node.client();
    let mut db = client.database(15);
    let text = |text: &str| text.as_bytes().to_vec();
    assert_eq!((db.incr(b"n", 5), db.incr(b"n", -7), db.get(b"n")), (Ok(5), Ok(-2), Ok(Some(text("-2")))));
    assert_eq!(
        (db.hset(b"h", &[(b"a", b"1"), (b"b", b"")]), db.hget(b"h", b"a"), db.hget(b"h", b"c")),
        (Ok(2), Ok(Some(text("1"))), Ok(None))
    );
    assert_eq!((db.hgetall(b"h"), db.hdel(b"h", &[b"b", b"c"])), (Ok(vec![(text("a"), text("1")), (text("b"), text(""))]), Ok(1)));
    assert_eq!((db.rpush(b"l", &[b"b", b"c"]), db.lpush(b"l", &[b"a"]), db.llen(b"l")), (Ok(2), Ok(3), Ok(3)));
    assert_eq!(db.lrange(b"l", 0, -2), Ok(vec![text("a"), text("b")]));
    assert_eq!((db.lpop(b"l"), db.rpop(b"l"), db.lpop(b"none")), (Ok(Some(text("a"))), Ok(Some(text("c"))), Ok(None)));
    assert_eq!((db.sadd(b"s", &[b"x", b"y", b"x"]), db.srem(b"s", &[b"y"]), db.scard(b"s")), (Ok(2), Ok(1), Ok(1)));
    assert_eq!((db.sismember(b"s", b"x"), db.sismember(b"s", b"y"), db.smembers(b"s")), (Ok(true), Ok(false), Ok(vec![text("x")])));
    assert_eq!(
        (db.zadd(b"z", &[(1.5, b"m"), (f64::INFINITY, b"n")]), db.zrank(b"z", b"n"), db.zrank(b"z", b"o")),
        (Ok(2), Ok(Some(1)), Ok(None))
    );
    assert_eq!(db.zrange(b"z", 0, -1), Ok(vec![(text("m"), 1.5), (text("n"), f64::INFINITY)]));
    assert_eq!((db.zscore(b"z", b"m"), db.zscore(b"none", b"m"), db.zrem(b"z", &[b"n"])), (Ok(Some(1.5)), Ok(None), Ok(1)));
    assert_eq!((db.expire(b"z", Duration::from_secs(1000)), db.expire(b"none", Duration::from_secs(1))), (Ok(true), Ok(false)));
    assert!(matches!(db.ttl(b"z"), Ok(TimeToLive::Remaining(left)) if left > Duration::from_secs(900)));
    assert_eq!((db.ttl(b"s"), db.ttl(b"none")), (Ok(TimeToLive::Never), Ok(TimeToLive::Absent)));
    assert!(matches!(db.hget(b"l", b"a"), Err(ClientError::Failed { message, .. }) if message.starts_with("WRONGTYPE")));
    assert_eq!(db.set(b"last", b"one"), Ok(()));
    for (key, fits) in [(vec![0; KEY_BYTES_MAX], true), (vec![0; KEY_BYTES_MAX + 1], false)] {
        assert_eq!((db.set(&key, b"").is_ok(), db.sadd(&key[1..], &[b"m"]).is_ok()), (fits, true));
        assert_eq!((db.delete(&key).is_ok(), db.delete(&key[1..])), (fits, Ok(true)));
    }
    assert!(matches!(client.database(16).get(b"a"), Err(ClientError::Failed { code: ErrorCode::BadRequest, .. })));
    node.kill();
    let node = Node::start(&folder.data(), &[]);
    let mut client = node.client();
    let mut db = client.database(15);
    assert_eq!((db.get(b"last"), db.hgetall(b"h")), (Ok(Some(text("one"))), Ok(vec![(text("a"), text("1"))])));
    assert_eq!((db.lrange(b"l", 0, -1), db.zscore(b"z", b"m"), db.delete(b"z")), (Ok(vec![text("b")]), Ok(Some(1.5)), Ok(true)));
}

/// A connection that sends calls without waiting for answers.
struct Wire {
    stream: TcpStream,
    reader: FrameReader,
    last: u64,
    deadline_ms: u32,
}

impl Wire {
    fn on(node: &Node, core: u16) -> Wire {
        let mut wire = Wire { stream: node.connect(), reader: FrameReader::new(FRAME_BYTES_MAX), last: 0, deadline_ms: 600_000 };
        let (version_min, version_max) = (PROTOCOL_VERSION_MIN, PROTOCOL_VERSION);
        let hello = Hello { version_min, version_max, core, credential: b"", client_name: "call", wants: HelloWants::default() };
        wire.send(Command::Hello(hello));
        wire.answers(1, |_, _| ());
        wire
    }

    fn send(&mut self, command: Command<'_>) -> u64 {
        let (mut out, levels) = (Vec::new(), LevelsAsked::default());
        self.last += 1;
        encode_request(&mut out, self.last, &Request { deadline_ms: self.deadline_ms, namespace: 0, levels, command });
        self.stream.write_all(&out).expect("the node reads");
        self.last
    }

    fn call(&mut self, database: u32, words: &[&[u8]]) -> u64 {
        self.send(Command::Call(Call { database, words: words.into() }))
    }

    /// Reads until so many requests are answered; `see` gets each frame's bytes.
    fn answers(&mut self, mut count: usize, mut see: impl FnMut(u64, &Reply<'_>)) {
        let mut buffer = vec![0; 256 * 1024];
        while count > 0 {
            let bytes = self.stream.read(&mut buffer).expect("an answer in time");
            assert!(bytes > 0, "the connection stays open");
            for frame in self.reader.feed(&buffer[..bytes]) {
                let frame = frame.expect("the node frames well");
                see(frame.id, &decode_reply(frame.kind, frame.body).expect("the node encodes well"));
                count -= usize::from(!frame.more());
            }
        }
    }
}

#[test]
fn calls_of_a_connection_keep_their_order_and_large_answers_wait_for_their_reader() {
    let cores = two_cores().unwrap_or_else(one_core);
    let node = Node::fresh(&["--cores", &cores]);
    let value = vec![b'v'; 1 << 20];
    // Database 0 lies on core 0, and the second connection on the last core.
    for core in [0, cores.matches(',').count() as u16] {
        let mut wire = Wire::on(&node, core);
        let numbers: Vec<String> = (0..900).map(|number| number.to_string()).collect();
        wire.call(0, &[b"del", b"order", b"large"]);
        numbers.iter().for_each(|number| _ = wire.call(0, &[b"rpush", b"order", number.as_bytes()]));
        wire.answers(901, |_, reply| assert!(matches!(reply, Reply::Called(_)), "{reply:?}"));
        let asked = wire.call(0, &[b"lrange", b"order", b"0", b"-1"]);
        let mut seen = Vec::new();
        wire.answers(1, |id, reply| {
            let Reply::Called(items) = reply else { panic!("{reply:?}") };
            assert_eq!(id, asked);
            seen.extend(items.iter().filter_map(|item| if let Item::Bytes(bytes) = item { Some(bytes.to_vec()) } else { None }));
        });
        assert!(seen.iter().map(Vec::as_slice).eq(numbers.iter().map(String::as_bytes)));
        // Far more than the node's memory, if it were made before it is read.
        (0..12).for_each(|_| _ = wire.call(0, &[b"rpush", b"large", &value]));
        wire.answers(12, |_, _| ());
        let before = node.rss_bytes();
        (0..20).for_each(|_| _ = wire.call(0, &[b"lrange", b"large", b"0", b"-1"]));
        let mut other = Wire::on(&node, 0);
        other.call(0, &[b"llen", b"large"]);
        other.answers(1, |_, _| ());
        let mut bytes = 0;
        wire.answers(20, |_, reply| {
            let Reply::Called(items) = reply else { panic!("{reply:?}") };
            bytes += items.iter().map(|item| if let Item::Bytes(bytes) = item { bytes.len() } else { 0 }).sum::<usize>();
        });
        assert_eq!(bytes, 20 * 12 * value.len());
        let mut wires: Vec<Wire> = (0..24).map(|_| Wire::on(&node, core)).collect();
        wires.iter_mut().for_each(|wire| _ = wire.call(0, &[b"lrange", b"large", b"0", b"-1"]));
        other.call(0, &[b"llen", b"large"]);
        other.answers(1, |_, _| ());
        let grown = node.rss_bytes().saturating_sub(before);
        assert!(grown < 160 << 20, "{} MiB more", grown >> 20);
        // They read at the same time, since each may have to wait for another one.
        std::thread::scope(|scope| {
            for wire in &mut wires {
                scope.spawn(|| {
                    let mut items = 0;
                    wire.answers(1, |_, reply| items += if let Reply::Called(part) = reply { part.len() } else { 0 });
                    assert!(items >= 12, "{items}");
                });
            }
        });
    }
}

#[test]
fn who_waits_holds_up_nobody_and_is_forgotten_with_its_connection() {
    let cores = two_cores().unwrap_or_else(one_core);
    let node = Node::fresh(&["--cores", &cores]);
    let mut redis = Typed::connect(node.redis);
    for core in [0, cores.matches(',').count() as u16] {
        let mut wire = Wire::on(&node, core);
        let waits = wire.call(0, &[b"blpop", b"jobs", b"0"]);
        let behind = wire.call(0, &[b"incr", b"n"]);
        wire.answers(1, |id, _| assert_eq!(id, behind));
        assert_eq!(redis.data(&["rpush", "jobs", "a"]), Data::Number(1));
        wire.answers(1, |id, _| assert_eq!(id, waits));
        wire.call(0, &[b"blpop", b"jobs", b"0"]);
        redis.await_clients("blocked_clients:1");
        drop(wire);
        redis.await_clients("blocked_clients:0");
        assert_eq!((redis.data(&["rpush", "jobs", "b"]), redis.data(&["del", "jobs"])), (Data::Number(1), Data::Number(1)));
    }
    // Its own time limit, and the request's deadline.
    let mut wire = Wire::on(&node, 0);
    wire.deadline_ms = 100;
    wire.call(0, &[b"blpop", b"jobs", b"0"]);
    wire.deadline_ms = 60_000;
    wire.call(0, &[b"blpop", b"jobs", b"0.01"]);
    wire.answers(2, |_, reply| assert_eq!(reply, &Reply::Called(vec![Item::Null].into())));
}

#[test]
fn calls_in_a_cluster_reach_the_databases_of_its_redis_port() {
    let cluster = Cluster::plan(1, &[]);
    let node = cluster.launch(0, &[]);
    let mut client = node.client();
    eventually(|| client.database(0).get(b"a"));
    let mut pipeline = client.pipeline();
    (0..600).for_each(|_| _ = pipeline.add(Command::Call(Call { database: 0, words: vec![&b"incr"[..], b"a"].into() })));
    for (count, outcome) in (1..).zip(pipeline.run()) {
        assert!(matches!(outcome, Ok(ringkv::client::Answer::Called(called)) if called.clone().data().ok() == Some(Data::Number(count))));
    }
    assert_eq!(call(&mut client.database(1), &["get", "a"]), Data::Null);
    assert_eq!(call(&mut client.database(0), &["blpop", "jobs", "0.01"]), Data::Null);
    let mut redis = Typed::connect(node.redis);
    assert_eq!(redis.data(&["incr", "a"]), Data::Number(601));
}

#[test]
fn databases_with_a_password_of_their_own_are_not_open_to_calls() {
    let folder = Folder::new();
    let (password, secret) = (folder.file("password", "one"), folder.file("secret", "two"));
    let node = Node::start(&folder.data(), &["--redis-password-file", password.to_str().unwrap()]);
    let refused = node.client().database(0).get(b"a");
    assert!(matches!(refused, Err(ClientError::Failed { code: ErrorCode::Unauthorized, .. })), "{refused:?}");
    assert_eq!(node.stop().code, 0);
    let flags = ["--redis-password-file", password.to_str().unwrap(), "--secret-file", secret.to_str().unwrap()];
    let node = Node::start(&folder.data(), &flags);
    let mut client = Client::connect(ClientConfig { credential: b"two".into(), ..node.config() }).expect("it knows the secret");
    assert_eq!(client.database(0).get(b"a"), Ok(None));
}
