//! `maxmemory` with values of very different sizes. The tests add up the sizes themselves.

use crate::common::typed::Typed;
use crate::common::{Folder, Node, PATIENCE, becomes, one_core, two_cores};
use ringkv::base::prng::{Prng, seeds};
use std::collections::BTreeMap;

/// What a key counts beside its name and its value.
const KEY_BYTES: usize = 32;
const FULL: &str = "-OOM command not allowed when used memory > 'maxmemory'.";

fn start(folder: &Folder, flags: &[&str]) -> (Node, Typed) {
    let cores = two_cores().unwrap_or_else(one_core);
    let node = Node::start(&folder.data(), &[&["--cores", &cores, "--memory", "256MiB", "--redis-durability", "interval"], flags].concat());
    let client = Typed::connect(node.redis);
    (node, client)
}

fn evicted(client: &mut Typed) -> usize {
    let info = client.ask("info stats");
    info.lines().find_map(|line| line.strip_prefix("evicted_keys:")?.parse().ok()).expect("a figure")
}

/// Stores values of these sizes in one pipeline. Returns what they count.
fn set(client: &mut Typed, values: &[(String, usize)]) -> usize {
    values.iter().for_each(|(key, bytes)| client.send_words(&["set", key, &"v".repeat(*bytes)]));
    values.iter().for_each(|(key, _)| assert_eq!(client.answer(), "+OK", "{key}"));
    values.iter().map(|(key, bytes)| KEY_BYTES + key.len() + bytes).sum()
}

/// Pushes about so many megabytes.
fn push(client: &mut Typed, key: &str, megabytes: usize) {
    let line = format!("rpush {key}{}", format!(" {}", "e".repeat(100)).repeat(500));
    (1..=20 * megabytes).for_each(|count| assert_eq!(client.ask(&line), format!(":{}", 500 * count)));
}

#[test]
fn heavy_tailed_values_stay_between_95_and_110_percent_of_the_limit() {
    const LIMIT: usize = 10_000_000;
    for seed in seeds(3) {
        let (folder, mut prng, shape) = (Folder::new(), Prng::new(seed), [0.9, 0.7, 0.4][seed as usize % 3]);
        let flags = ["--redis-maxmemory", "10000000", "--redis-maxmemory-policy", "allkeys-random", "--spread", "0"];
        let flags = &flags[..if seed % 2 == 1 { 6 } else { 4 }];
        let (mut node, mut client) = start(&folder, flags);
        let (mut sizes, mut written) = (BTreeMap::new(), 0);
        for percent in [92, 105, 125] {
            while written < LIMIT / 100 * percent {
                let mut values = Vec::new();
                while values.len() < 500 && values.iter().map(|(_, bytes)| bytes).sum::<usize>() < LIMIT / 100 {
                    let bytes = (16.0 / (1.0 - prng.unit()).powf(1.0 / shape)) as usize;
                    values.push((format!("key{}", sizes.len() + values.len()), bytes.min(LIMIT / 50)));
                }
                written += set(&mut client, &values);
                sizes.extend(values);
            }
            let keys = client.ask("keys *");
            let used: usize = keys.trim_matches(['[', ']']).split(' ').map(|key| KEY_BYTES + key.len() + sizes[key]).sum();
            let allowed = if percent < 95 { written..=written } else { LIMIT / 100 * 95..=LIMIT / 100 * 110 };
            assert!(allowed.contains(&used), "seed {seed}: {used} bytes are left of {written}");
            // The size is counted again after a start.
            if percent == 92 {
                node.stop();
                (node, client) = start(&folder, flags);
            }
        }
    }
}

#[test]
fn a_collection_counts_once_while_it_moves_and_not_at_all_when_it_is_gone() {
    let folder = Folder::new();
    let (_node, mut client) = start(&folder, &["--redis-maxmemory", "8000000", "--redis-maxmemory-policy", "allkeys-lru"]);
    let overwrite = |client: &mut Typed| (0..3).for_each(|_| _ = set(client, &[("hot".to_owned(), 200_000)]));
    push(&mut client, "a", 6);
    client.dialogue("database spread 0 -> +OK");
    while client.ask("info spread").contains("state=moving") {
        overwrite(&mut client);
    }
    for line in ["rename a b -> +OK", "rename b a -> +OK", "llen a -> :60000"] {
        overwrite(&mut client);
        client.dialogue(line);
    }
    for (line, gone, next) in [("del a -> :1", "a", "b"), ("pexpire b 1 -> :1", "b", "c")] {
        client.dialogue(line);
        assert!(becomes(PATIENCE, || client.ask(&format!("exists {gone}")) == ":0"));
        push(&mut client, next, 6);
    }
    assert_eq!(evicted(&mut client), 0);
}

#[test]
fn no_more_collections_go_than_make_room_and_a_lower_limit_needs_no_write() {
    let folder = Folder::new();
    let (_node, mut client) = start(&folder, &["--redis-maxmemory-policy", "allkeys-lru"]);
    (0..8).for_each(|at| push(&mut client, &format!("list{at}"), 1));
    client.dialogue("config set maxmemory 5800000 -> +OK");
    assert!(becomes(PATIENCE, || evicted(&mut client) > 0));
    client.dialogue("set small 1 -> +OK; dbsize -> :6");
}

#[test]
fn a_delete_in_any_partition_makes_room_at_once() {
    let folder = Folder::new();
    let (_node, mut client) = start(&folder, &["--redis-maxmemory", "1000000", "--spread", "0"]);
    for key in ["a", "b", "c", "d"] {
        set(&mut client, &[(key.to_owned(), 1_050_000)]);
        assert_eq!(client.ask(&format!("set {{{key}}}more 1")), FULL);
        client.dialogue(&format!("del {key} -> :1"));
        client.dialogue("set {a}more 1 -> +OK; set {b}more 1 -> +OK");
    }
}

/// A connection stays on one core, and only the owner of the key has seen the large write.
#[test]
fn a_full_database_refuses_the_clients_of_every_core() {
    let folder = Folder::new();
    let (node, mut filler) = start(&folder, &["--redis-maxmemory", "1000000", "--spread", "0"]);
    let mut clients = [(); 2].map(|()| Typed::connect(node.redis));
    for key in ["a", "b", "c", "d"] {
        clients.iter_mut().for_each(|client| client.dialogue("set {a}more 1 -> +OK; set {b}more 1 -> +OK"));
        set(&mut filler, &[(key.to_owned(), 1_050_000)]);
        for client in &mut clients {
            assert_eq!(client.ask(&format!("set {{{key}}}more 1")), FULL);
        }
        filler.dialogue(&format!("del {key} -> :1"));
    }
}
