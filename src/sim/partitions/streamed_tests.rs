//! Large replies cross a cluster in pieces. Stress mode makes replies large from 128 KiB on.

use super::directed::Directed;
use crate::databases::{Talk, encoded, lines};
use ringkv_command::db::stress::{Path, Size, Stress};
use ringkv_io::Io;
use std::time::Duration;

/// Twelve calls give each key 2.4 MB. The last key is almost only a hole.
const FILL: &str = "local pad = string.rep('v', 2000) for at = ARGV[1] * 100 + 1, ARGV[1] * 100 + 100 do \
    local word = string.format('%04d', at) .. pad \
    redis.call('append', KEYS[1], word) redis.call('hset', KEYS[2], word, word) redis.call('sadd', KEYS[3], word) \
    redis.call('rpush', KEYS[4], word) redis.call('zadd', KEYS[5], 0, word) redis.call('xadd', KEYS[6], at .. '-0', 'field', word) end \
    return redis.call('setrange', KEYS[7], 20000000, 'end')";
const READS: [&str; 14] = [
    "get {a}text",
    "get {a}sparse",
    "getrange {a}text 7 -7",
    "mget {a}text {a}missing {a}hash {a}text",
    "hgetall {a}hash",
    "hkeys {a}hash",
    "hvals {a}hash",
    "smembers {a}set",
    "lrange {a}list 1 -1",
    "zrange {a}sorted 0 -1 withscores",
    "zrevrangebyscore {a}sorted +inf -inf",
    "zrangebylex {a}sorted - +",
    "xrange {a}stream - +",
    "xrevrange {a}stream + - count 1100",
];

fn talk<T: 'static>(cluster: &Directed, node: usize, talk: impl AsyncFnOnce(Talk, Io) -> Option<T> + 'static) -> T {
    cluster.finish(120, &cluster.connect(node, talk)).expect("it stays connected")
}

fn with_filled_cluster(test: impl FnOnce(Directed)) {
    let cluster = Directed::spread();
    let keys = ["text", "hash", "set", "list", "sorted", "stream", "sparse"].map(|key| format!("{{a}}{key}"));
    for call in 0..12 {
        let fill = Vec::from_iter(["eval", FILL, "7"].map(str::to_owned).into_iter().chain(keys.clone()).chain([call.to_string()]));
        assert_eq!(talk(&cluster, 0, async move |talk, _| talk.ask(&[fill]).await), [[":20000003"]]);
    }
    Stress::during(Some(Stress::only_with(Path::SliceEnded, Size::Reply, 3)), || test(cluster));
}

#[test]
#[ignore = "full tier"]
fn a_streamed_reply_equals_that_of_a_transaction_and_keeps_its_place_in_a_pipeline() {
    with_filled_cluster(|cluster| {
        for (at, read) in READS.into_iter().enumerate() {
            let commands = lines(&["strlen {a}text", read, "strlen {a}text", "multi", read, "exec"]);
            let replies = talk(&cluster, at % 3, async move |talk, _| {
                talk.send(&commands).await.then_some(())?;
                talk.receive(commands.len()).await
            });
            assert_eq!([&replies[0], &replies[2]], [b":2404800\r\n"; 2], "{read}");
            assert!(replies[1].len() > 2_000_000 && replies[5] == [b"*1\r\n", &replies[1][..]].concat(), "{read}");
            cluster.pass(1);
            assert_eq!(cluster.total("replies_streamed_total"), at as u64 + 1, "{read}");
        }
        assert_eq!(cluster.total("account_held_bytes"), 0);
    });
}

/// Clients begin to read 20 MB, `write` runs, and their leader is killed. `check` gets the value's bytes that each other node has sent.
fn lose_leader_in_a_reply(write: &'static str, check: fn(&[u8])) {
    with_filled_cluster(|mut cluster| {
        let ports = [0, 1, 2].map(|node| cluster.redis_port(node));
        let open = |port| {
            cluster.spawn(async move |io| {
                let socket = io.connect(port).await.unwrap();
                io.send(&socket, encoded(&lines(&["get {a}sparse", "ping", "quit"]))).await.unwrap();
                io.sleep(Duration::from_secs(10)).await;
                let mut bytes = Vec::new();
                while let Ok(Some(chunk)) = io.receive_chunk(&socket).await {
                    bytes.extend_from_slice(&chunk);
                }
                bytes
            })
        };
        let readers = ports.map(open);
        cluster.pass(5);
        let leader = (0..3).find(|node| cluster.run.figure(*node, "replies_streamed_total") == 3).expect("one leader streams to all");
        assert_eq!(talk(&cluster, leader, async move |talk, _| talk.ask(&lines(&[write])).await), [[":20000003"]]);
        cluster.kill(leader);
        cluster.pass(30);
        for reader in readers.iter().enumerate().filter(|(node, _)| *node != leader).map(|(_, reader)| reader) {
            let bytes = reader.take_result().expect("the connection has ended");
            check(bytes.strip_prefix(b"$20000003\r\n").expect("the reply has begun"));
        }
    });
}

#[test]
#[ignore = "full tier"]
fn the_next_leader_goes_on_with_a_reply_whose_beginning_is_unchanged() {
    lose_leader_in_a_reply("setrange {a}sparse 20000000 new", |bytes| {
        let (hole, end) = bytes.split_at_checked(20_000_000).expect("the reply is whole");
        assert!(hole.iter().all(|byte| *byte == 0) && end == b"new\r\n+PONG\r\n+OK\r\n");
    });
}

#[test]
#[ignore = "full tier"]
fn a_reply_that_has_changed_and_loses_its_leader_ends_the_connection_and_nothing_follows_it() {
    lose_leader_in_a_reply("setrange {a}sparse 0 new", |bytes| assert!(bytes.len() < 20_000_000 && bytes.iter().all(|byte| *byte == 0)));
}
