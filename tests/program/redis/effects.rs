//! What the change feed records for commands that need a node, and that a mirror of another shape replays it.

use crate::common::dialogue::tool;
use crate::common::typed::Typed;
use crate::common::{BINARY, Folder, Node, PATIENCE, Process, becomes, one_core, two_cores};
use ringkv::wire::reply::Reply;
use std::process::Command;

struct Consumer {
    client: Typed,
    after: String,
}

fn items(reply: &Reply) -> &[Reply] {
    if let Reply::Array(items) = reply { items } else { panic!("{reply:?}") }
}

fn text(reply: &Reply) -> String {
    if let Reply::Bulk(bytes) = reply { String::from_utf8_lossy(bytes).into_owned() } else { panic!("{reply:?}") }
}

impl Consumer {
    /// The next changes, as `0 SET a 1; 2 DEL b | 0 SET c 1`. Each command follows its database.
    fn next(&mut self, count: usize) -> String {
        let mut changes = Vec::new();
        for _ in 0..count {
            let reply = self.client.reply(&["xread", "count", "1", "block", "0", "streams", "__feed__", &self.after].map(str::as_bytes));
            let entry = items(&items(&items(&items(&reply)[0])[1])[0]);
            self.after = text(&entry[0]);
            let mut commands = Vec::<Vec<String>>::new();
            for pair in items(&entry[1]).chunks(2) {
                match (text(&pair[0]).split('.').nth(1), commands.last_mut()) {
                    (Some("command"), _) => commands.push(vec![text(&pair[1])]),
                    (Some("db" | "namespace"), Some(words)) => words.insert(0, text(&pair[1])),
                    (Some("arg"), Some(words)) => words.push(text(&pair[1])),
                    _ => {}
                }
            }
            changes.push(Vec::from_iter(commands.iter().map(|words| words.join(" "))).join("; "));
        }
        changes.join(" | ")
    }

    /// Sends commands as one pipeline.
    fn expect(&mut self, client: &mut Typed, commands: &str, changes: &str) {
        client.send(&commands.replace("; ", "\r\n"));
        commands.split("; ").for_each(|_| drop(client.answer()));
        assert_eq!(self.next(changes.split(" | ").count()), changes, "{commands}");
    }
}

fn start(is_spread: bool) -> Node {
    let cores = two_cores().filter(|_| is_spread).unwrap_or_else(one_core);
    let node = Node::fresh(&["--cores", &cores, "--memory", "256MiB", "--redis-cluster-port", "0"]);
    if is_spread {
        tool(&node, "database spread 0");
    }
    node
}

fn source(is_spread: bool) -> (Node, Typed, Consumer) {
    let node = start(is_spread);
    tool(&node, "feed on");
    let (client, consumer) = (Typed::connect(node.redis), Consumer { client: Typed::connect(node.redis), after: "0".to_owned() });
    (node, client, consumer)
}

const CASES: [(&str, &str); 8] = [
    ("incr a; incr a; get a; lpush a x; incr a", "0 SET a 1 | 0 SET a 2 | 0 SET a 3"),
    ("multi; flushall; mset a 1 b 2 c 3; exec", "0 FLUSHALL; 0 SET a 1; 0 SET b 2; 0 SET c 3"),
    ("multi; incr a; select 1; sadd s x; incr s; select 0; incr b; exec", "0 SET a 2; 1 SADD s x; 0 SET b 3"),
    ("eval \"redis.call('incr','a') redis.call('rpush','l',1,2) error('late')\" 0", "0 SET a 3; 0 RPUSH l 1 2"),
    ("copy l m db 2; move l 1; move l 1; copy a d", "0 COPY l m DB 2 REPLACE | 0 MOVE l 1 | 0 COPY a d"),
    ("select 3; set k v; eval \"redis.call('flushdb')\" 0; set k w; flushdb; select 0", "3 SET k v | 3 DEL k | 3 SET k w | 3 FLUSHDB"),
    ("rpush e 1 2 3; blpop f g e 0; blmove e h left left 0", "0 RPUSH e 1 2 3 | 0 LPOP e | 0 LMOVE e h left left"),
    ("select 4; set k v; swapdb 4 5; set k w; select 0", "4 SET k v | 0 SWAPDB 4 5 | 4 SET k w"),
];

#[test]
#[ignore = "full tier"]
fn changes_keep_their_borders_and_a_mirror_of_another_shape_replays_them() {
    for is_spread in [false, true] {
        let ((node, mut client, mut consumer), other, folder) = (source(is_spread), start(!is_spread), Folder::new());
        let words = ["mirror", "follow", &node.native.to_string(), "--port", &other.native.port().to_string()].map(str::to_owned);
        let _follower = Process::spawn(Command::new(BINARY).args(words).current_dir(folder.path()));
        let mut mirror = Typed::connect(other.redis);
        assert!(becomes(PATIENCE, || mirror.ask("feed status").contains("role:mirror")));
        for (commands, changes) in CASES {
            consumer.expect(&mut client, commands, changes);
        }
        client.dialogue("set done 1 -> +OK");
        assert!(becomes(PATIENCE, || mirror.ask("get done") == "1"));
        let looks = "mget a b c d; lrange e 0 9; lrange h 0 9; dbsize; select 1; lrange l 0 9; smembers s; select 2; lrange m 0 9; \
                     select 3; dbsize; select 4; get k; select 5; get k; select 0";
        // The batches of one window commit one after the other.
        assert!(becomes(PATIENCE, || looks.split("; ").filter(|look| mirror.ask(look) != client.ask(look)).count() == 0));
        mirror.dialogue("del none -> READONLY; mset a 1 b 2 -> READONLY; move a 1 -> READONLY; flushall -> READONLY; get a -> 3");
        mirror.dialogue("eval \"redis.call('del','none')\" 0 -> READONLY; eval \"return redis.call('get','a')\" 0 -> 3");
    }
}

#[test]
fn what_the_node_does_by_itself_is_recorded() {
    let ((node, mut client, mut consumer), target) = (source(false), start(false));
    let mut waiter = Typed::connect(node.redis);
    waiter.send("blpop jobs 0");
    client.await_clients("blocked_clients:1");
    consumer.expect(&mut client, "rpush jobs a b", "0 RPUSH jobs a b | 0 LPOP jobs");
    consumer.expect(&mut client, &format!("migrate 127.0.0.1 {} jobs 0 60000", target.redis.port()), "0 DEL jobs");
    client.dialogue("set short v px 1 -> +OK");
    assert!(consumer.next(2).ends_with(" | 0 EXPIRED short"));
    client.dialogue("hsetex hash px 1 fields 1 field v -> :1");
    assert!(consumer.next(2).ends_with(" | 0 HDEL hash field; 0 DEL hash"));
}

#[test]
#[ignore = "full tier"]
fn a_strict_namespace_is_recorded_by_name_until_it_is_removed() {
    let (node, _, mut consumer) = source(false);
    tool(&node, "namespace create accounts --strict");
    consumer.expect(&mut Typed::connect(node.slots), "hset ann cents 5", "accounts HSET ann cents 5");
    tool(&node, "namespace remove accounts --yes");
    assert_eq!(consumer.next(1), "accounts FLUSHDB");
    // The name could have been taken again before the old keys were removed.
    tool(&node, "namespace create accounts --strict");
    consumer.expect(&mut Typed::connect(node.slots), "set bob 1", "accounts FLUSHDB | accounts SET bob 1");
}
