//! Commands that do not fit into `--memory` spill to disk.

use crate::common::typed::{Typed, set_long};
use crate::common::{Folder, Node, PATIENCE, becomes};
use std::io::BufRead;
use std::os::unix::fs::MetadataExt;

const FLAGS: [&str; 2] = ["--memory", "128MiB"];
const BOUND_BYTES: u64 = (128 + 64) << 20;

fn can_spill(node: &Node) -> bool {
    node.metric("ringkv_spill_available") == 1.0
}

/// The disk space of the node's files that never had a name.
fn spill_file_bytes(node: &Node) -> u64 {
    let open = std::fs::read_dir(format!("/proc/{}/fd", node.pid())).unwrap().flatten().map(|entry| entry.path());
    let unnamed = open.filter(|path| path.read_link().is_ok_and(|target| target.to_string_lossy().contains("/#")));
    unnamed.flat_map(|path| path.metadata()).map(|about| about.blocks() * 512).sum()
}

/// Asks for a reply of 240 MB, and calls `meanwhile` while the node holds it.
fn read_much(node: &Node, meanwhile: impl FnOnce()) {
    let (mut client, value) = (Typed::connect(node.redis), "0123456789".repeat(100_000));
    assert_eq!(client.ask(&set_long("key", "0123456789", 100_000)), ":1");
    client.send(&format!("mget{}", " key".repeat(240)));
    assert_eq!((&mut client.reader).lines().next().unwrap().unwrap(), "*240");
    meanwhile();
    assert!((0..240).all(|_| client.answer() == value));
}

#[test]
#[ignore = "full tier"]
fn a_reply_above_the_bound_waits_on_disk_and_its_space_comes_back() {
    let node = Node::fresh(&FLAGS);
    if !can_spill(&node) {
        return eprintln!("skipped: the test folder is on neither ext4 nor xfs");
    }
    read_much(&node, || assert!(spill_file_bytes(&node) > 200_000_000 && becomes(PATIENCE, || node.rss_bytes() < BOUND_BYTES)));
    assert!(becomes(PATIENCE, || spill_file_bytes(&node) < 1 << 20 && node.metric("ringkv_spill_bytes") == 0.0));
    assert!(becomes(PATIENCE, || node.said().contains("has spilled to disk")));
}

#[test]
#[ignore = "full tier"]
fn without_a_spill_file_the_reply_comes_and_the_log_says_why() {
    let folder = Folder::in_memory();
    let node = Node::start(&folder.data(), &FLAGS);
    read_much(&node, || assert!(can_spill(&node) || becomes(PATIENCE, || node.said().contains("cannot spill"))));
}

#[test]
#[ignore = "full tier"]
fn small_pieces_spill_and_their_writes_survive_a_kill() {
    const FILL: &str = "local kept, tail = {}, string.rep('v', 1900) for at = 1, 25000 do kept[at] = at .. tail end \
        for at = 1, 60000 do redis.call('set', at, kept[at % 25000 + 1]) end return 1";
    let folder = Folder::new();
    let node = Node::start(&folder.data(), &FLAGS);
    let mut client = Typed::connect(node.redis);
    client.send_words(&["eval", FILL, "0"]);
    assert_eq!(client.answer(), ":1");
    assert_eq!(node.metric("ringkv_spilled_bytes_total") > 0.0, can_spill(&node));
    node.kill();
    let node = Node::start(&folder.data(), &FLAGS);
    let mut client = Typed::connect(node.redis);
    for at in (1..=60_000).rev().step_by(97) {
        assert_eq!(client.ask(&format!("get {at}")), format!("{}{}", at % 25_000 + 1, "v".repeat(1900)));
    }
}
