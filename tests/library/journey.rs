//! The quick tier's tests of real processes: a lone node, and one cluster from its founding to a restore.

use crate::common::cluster::{Cluster, NODES};
use crate::common::dialogue::{answer, answers, keys_at_rest, tool_words};
use crate::common::{Folder, Node, PATIENCE, becomes, eventually};
use ringkv::client::{Data, PutOptions, TimeToLive};
use std::time::Duration;

const DAY: Duration = Duration::from_secs(86_400);
/// A write and its reply, then a read and its reply. `#` stands for a number.
const KINDS: [[(&str, &str); 2]; 6] = [
    [("set text# v#", "+OK"), ("get text#", "v#")],
    [("set timed# v pxat 4102444800000", "+OK"), ("pexpiretime timed#", ":4102444800000")],
    [("rpush list# b # b", ":3"), ("lrange list# 0 -1", "[b # b]")],
    [("sadd set# b # b", ":2"), ("sort_ro set# alpha", "[# b]")],
    [("hset hash# a # b 2", ":2"), ("hgetall hash#", "[a # b 2]")],
    [("zadd board# # b -1 a", ":2"), ("zrange board# 0 -1 withscores", "[a -1 b #]")],
];

/// Writes a native key and a Redis key of each kind.
fn write(node: &Node, number: u8) {
    let mut client = node.client();
    eventually(|| client.put_with(&[number], &[number; 100], PutOptions { ttl: Some(DAY), ..PutOptions::default() }));
    for [(line, reply), _] in KINDS {
        let line = line.replace('#', &number.to_string());
        // This deletes the key, so that the dialogue can start again after an election.
        let clear = format!("sunionstore {} none", line.split(' ').nth(1).expect("a key"));
        answers(node, &[(&clear, ":0"), (&line, reply)]);
    }
}

/// The node has exactly what `write` stored for the numbers below `count`.
fn assert_has(node: &Node, count: u8) {
    let mut client = node.client();
    for number in 0..count {
        assert_eq!(eventually(|| client.get(&[number])).map(|found| found.value), Some(vec![number; 100]));
        assert!(matches!(eventually(|| client.ttl(&[number])), TimeToLive::Remaining(left) if left > DAY / 2));
        for [_, (line, reply)] in KINDS {
            let [line, reply] = [line, reply].map(|text| text.replace('#', &number.to_string()));
            answers(node, &[(&line, &reply)]);
        }
    }
    assert_eq!(answer(node, "dbsize"), format!(":{}", KINDS.len() * usize::from(count)));
    assert_eq!(tool_words(node, &["scan", "--hex"]).lines().count(), usize::from(count));
}

#[test]
fn a_lone_node_serves_both_protocols_and_keeps_acknowledged_writes_through_kill_9() {
    let folder = Folder::new();
    let node = Node::start(&folder.data(), &[]);
    let mut client = node.client();
    client.put(b"deleted", b"v").expect("a put");
    client.delete(b"deleted").expect("a delete");
    answers(&node, &[("set brief v px 1", "+OK")]);
    assert!(becomes(PATIENCE, || answer(&node, "dbsize") == ":0"), "the key never expires");
    (0..8).for_each(|number| write(&node, number));
    assert_eq!(client.database(0).call("llen", &[&"list7"]), Ok(Data::Number(3)), "both protocols show the same database");
    node.kill();
    assert_has(&Node::start(&folder.data(), &[]), 8);
}

#[test]
fn a_cluster_is_spread_loses_a_node_and_is_restored_from_a_backup() {
    let mut cluster = Cluster::start();
    (0..4).for_each(|number| write(cluster.node(0), number));
    answers(cluster.node(1), &[("database spread 0", "+OK")]);
    assert!(keys_at_rest(cluster.node(2), NODES).iter().all(|keys| *keys > 0));
    tool_words(cluster.node(1), &["cluster", "can-stop", "1"]);
    cluster.kill(0);
    (4..6).for_each(|number| write(cluster.node(1), number));
    assert_has(cluster.node(2), 6);

    let (file, empty) = (cluster.folder.arg("backup"), Node::fresh(&[]));
    tool_words(cluster.node(1), &["backup", &file]);
    tool_words(&empty, &["restore", &file]);
    assert_has(&empty, 6);
}
