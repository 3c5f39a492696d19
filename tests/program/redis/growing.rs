//! Hashes and queues that grow in memory, while the engine has only rows of their changes.

use super::Typed;
use crate::common::{Folder, Node, one_core};
use ringkv::base::prng::Prng;
use std::collections::{BTreeMap, VecDeque};

/// A node whose folder allows rows of changes, which a hash alone brings about.
fn node_with_rows(folder: &Folder, flags: &[&str]) -> (Node, Typed) {
    let node = Node::start(&folder.data(), flags);
    let layout = || std::fs::read(folder.data().join("LAYOUT")).expect("the node has made it");
    let (mut client, new) = (Typed::connect(node.redis), layout());
    for field in ["a", "b"] {
        assert_eq!(client.ask(&format!("hset first {field} {}", "v".repeat(300))), ":1");
    }
    while layout() == new {
        assert_eq!(client.ask("ping"), "+PONG");
    }
    (node, client)
}

#[test]
fn hashes_have_all_their_changes_after_each_kill_9_though_memory_holds_few() {
    let (folder, flags) = (Folder::new(), ["--memory", "16MiB", "--cores", &one_core()]);
    let (mut node, mut client) = node_with_rows(&folder, &flags);
    let (mut prng, mut model) = (Prng::new(5), BTreeMap::<String, BTreeMap<String, String>>::new());
    for _ in 0..3 {
        for _ in 0..8 {
            let (mut lines, mut answers) = (Vec::new(), Vec::new());
            for _ in 0..1_000 {
                // Some become trees, and many more than memory keeps apart change now and then.
                let keys = if prng.one_in(3) { 20 } else { 2_000 };
                let (key, field) = (format!("h{}", prng.below(keys)), format!("f{}", prng.below(60)));
                let (hash, value) = (model.entry(key.clone()).or_default(), format!("{}{}", "v".repeat(200), prng.below(2_000)));
                let (line, count) = match prng.below(200) {
                    0 => (format!("del {key}"), !std::mem::take(hash).is_empty()),
                    1..10 => (format!("expire {key} 10000"), !hash.is_empty()),
                    10..30 => (format!("hdel {key} {field}"), hash.remove(&field).is_some()),
                    _ => (format!("hset {key} {field} {value}"), hash.insert(field, value).is_none()),
                };
                lines.push(line);
                answers.push(format!(":{}", u8::from(count)));
            }
            assert_eq!(client.ask_all(&lines), answers);
        }
        node.kill();
        node = Node::start(&folder.data(), &flags);
        client = Typed::connect(node.redis);
        let lines: Vec<String> = model.keys().map(|key| format!("hgetall {key}")).collect();
        for (answer, (key, hash)) in client.ask_all(&lines).iter().zip(&model) {
            let words: Vec<&str> = answer.trim_matches(['[', ']']).split_whitespace().collect();
            let found: BTreeMap<String, String> = words.chunks(2).map(|pair| (pair[0].to_owned(), pair[1].to_owned())).collect();
            assert_eq!(&found, hash, "{key}");
        }
    }
}

#[test]
fn what_only_rows_have_counts_against_maxmemory() {
    let folder = Folder::new();
    let (_node, mut client) = node_with_rows(&folder, &["--redis-durability", "interval"]);
    assert_eq!(client.ask("config set maxmemory 1mb"), "+OK");
    let mut taken = 0;
    for field in 0..12 {
        let lines: Vec<String> = (0..500).map(|key| format!("hset h{key} f{field} {}", "v".repeat(300))).collect();
        taken += 300 * client.ask_all(&lines).iter().filter(|answer| *answer == ":1").count();
    }
    assert!((800_000..1_300_000).contains(&taken), "{taken} of 1,800,000 bytes were taken");
}

#[test]
fn queues_of_pipelines_are_whole_after_each_kill_9() {
    let (folder, flags) = (Folder::new(), ["--memory", "16MiB", "--cores", &one_core()]);
    let (mut node, mut client) = node_with_rows(&folder, &flags);
    let (mut prng, mut model) = (Prng::new(6), [VecDeque::<String>::new(), VecDeque::new()]);
    for _ in 0..3 {
        for _ in 0..6 {
            let (mut lines, mut answers) = (Vec::new(), Vec::new());
            for _ in 0..100 {
                let (key, is_front, is_push) = (prng.below(2) as usize, prng.one_in(2), !prng.one_in(3));
                let (queue, side) = (&mut model[key], if is_front { 'l' } else { 'r' });
                for _ in 0..prng.below(24) {
                    if is_push {
                        let value = format!("{}{}", "v".repeat(prng.below(400) as usize), prng.below(10_000));
                        lines.push(format!("{side}push q{key} {value}"));
                        queue.insert(if is_front { 0 } else { queue.len() }, value);
                        answers.push(format!(":{}", queue.len()));
                    } else if let Some(value) = if is_front { queue.pop_front() } else { queue.pop_back() } {
                        lines.push(format!("{side}pop q{key}"));
                        answers.push(value);
                    }
                }
            }
            assert_eq!(client.ask_all(&lines), answers);
        }
        node.kill();
        node = Node::start(&folder.data(), &flags);
        client = Typed::connect(node.redis);
        for (key, queue) in model.iter_mut().enumerate() {
            assert_eq!(client.ask(&format!("lrange q{key} 0 -1")), format!("[{}]", queue.make_contiguous().join(" ")));
        }
    }
}
