//! Commands that do not fit into `--memory`: a reply is streamed, and any other command overdraws.

use crate::common::typed::{Typed, set_long};
use crate::common::{BINARY, Folder, Node, PATIENCE, becomes, two_cores};
use std::io::BufRead;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const FLAGS: [&str; 2] = ["--memory", "128MiB"];
const BOUND_BYTES: u64 = (128 + 64) << 20;
/// It keeps 48 MB in its heap, and writes 114 MB in small values.
const FILL: &str = "local kept, tail = {}, string.rep('v', 1900) for at = 1, 25000 do kept[at] = at .. tail end \
    for at = 1, 60000 do redis.call('set', at, kept[at % 25000 + 1]) end return 1";

fn peak_bytes(node: &Node) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse::<u64>().ok());
    kib.unwrap() << 10
}

/// Asks for a reply of 240 MB, and calls `meanwhile` before it reads more than the header.
fn read_much(node: &Node, meanwhile: impl FnOnce()) {
    let (mut client, value) = (Typed::connect(node.redis), "0123456789".repeat(100_000));
    assert_eq!(client.ask(&set_long("key", "0123456789", 100_000)), ":1");
    client.send(&format!("mget{}\r\nping", " key".repeat(240)));
    assert_eq!((&mut client.reader).lines().next().unwrap().unwrap(), "*240");
    meanwhile();
    assert!((0..240).all(|_| client.answer() == value));
    assert_eq!(client.answer(), "+PONG");
}

#[test]
#[ignore = "full tier"]
fn a_reply_above_the_bound_shows_its_moment_and_keeps_no_writer_waiting() {
    let node = Node::fresh(&FLAGS);
    read_much(&node, || Typed::connect(node.redis).dialogue("set key new -> +OK; get key -> new; flushall -> +OK"));
    assert!(peak_bytes(&node) < BOUND_BYTES, "{}", peak_bytes(&node));
    assert!(becomes(PATIENCE, || node.metric("ringkv_replies_streamed_total") == 1.0));
    assert_eq!(node.metric("ringkv_memory_overdrafts_total"), 0.0);
}

#[test]
#[ignore = "full tier"]
fn a_client_may_write_a_long_pipeline_before_it_reads_a_streamed_reply() {
    let node = Node::fresh(&FLAGS);
    let (mut client, value) = (Typed::connect(node.redis), "0123456789".repeat(100_000));
    assert_eq!(client.ask(&set_long("key", "0123456789", 100_000)), ":1");
    client.reader.get_ref().set_write_timeout(Some(PATIENCE)).unwrap();
    client.send(&format!("mget{}", " key".repeat(60)));
    (0..16).for_each(|_| client.send_words(&["append", "later", &value]));
    assert_eq!((&mut client.reader).lines().next().unwrap().unwrap(), "*60");
    assert!((0..60).all(|_| client.answer() == value));
    (1..=16).for_each(|count| assert_eq!(client.answer(), format!(":{}", count * value.len())));
    assert!(peak_bytes(&node) < BOUND_BYTES, "{}", peak_bytes(&node));
    assert!(becomes(PATIENCE, || node.metric("ringkv_replies_streamed_total") == 1.0));
}

#[test]
#[ignore = "full tier"]
fn many_replies_are_streamed_at_once_beside_writes_and_other_reads() {
    let node = Node::fresh(&FLAGS);
    let (mut client, value) = (Typed::connect(node.redis), "0123456789".repeat(70_000));
    assert_eq!(client.ask(&set_long("key", "0123456789", 70_000)), ":1");
    let downloads = Vec::from_iter((0..10).map(|_| {
        (0..8).for_each(|at| assert_eq!(client.ask(&set_long(&format!("written{at}"), "0123456789", 70_000)), ":1"));
        let mut download = Typed::connect(node.redis);
        download.send(&format!("mget{}", " key".repeat(60)));
        assert_eq!((&mut download.reader).lines().next().unwrap().unwrap(), "*60");
        assert!(client.ask("get key") == value);
        download
    }));
    for mut download in downloads {
        assert!((0..60).all(|_| download.answer() == value));
    }
    assert!(peak_bytes(&node) < BOUND_BYTES, "{}", peak_bytes(&node));
    assert!(becomes(PATIENCE, || node.metric("ringkv_replies_streamed_total") == 10.0));
}

#[test]
#[ignore = "full tier"]
fn a_script_above_the_bound_overdraws_and_its_writes_survive_a_kill() {
    let folder = Folder::new();
    let node = Node::start(&folder.data(), &FLAGS);
    let mut client = Typed::connect(node.redis);
    client.send_words(&["eval", FILL, "0"]);
    assert_eq!((client.answer(), node.metric("ringkv_memory_overdrafts_total")), (":1".to_owned(), 1.0));
    node.kill();
    let node = Node::start(&folder.data(), &FLAGS);
    let mut client = Typed::connect(node.redis);
    for at in (1..=60_000).rev().step_by(97) {
        assert_eq!(client.ask(&format!("get {at}")), format!("{}{}", at % 25_000 + 1, "v".repeat(1900)));
    }
}

#[test]
#[ignore = "full tier"]
fn the_cores_of_a_node_overdraw_one_at_a_time() {
    const WRITE: &str = "local value = string.rep('v', 100000) for key = 1, 300 do redis.call('set', key, value) end ";
    let Some(cores) = two_cores() else { return };
    let node = Node::fresh(&["--cores", &cores, "--memory", "256MiB"]);
    let [mut hog, mut second, mut other] = [0, 1, 1].map(|database| {
        let mut client = Typed::connect(node.redis);
        assert_eq!(client.ask(&format!("select {database}")), "+OK");
        client
    });
    hog.send_words(&["eval", &format!("{WRITE} while true do end"), "0"]);
    assert!(becomes(PATIENCE, || node.metric("ringkv_memory_overdrafts_total") == 1.0));
    second.send_words(&["eval", &format!("{WRITE} return 1"), "0"]);
    assert!(becomes(PATIENCE, || node.metric("ringkv_memory_overdrafts_total") == 2.0));
    other.dialogue("set small 1 -> +OK; dbsize -> :1; script kill -> +OK");
    assert!(hog.answer().starts_with("-ERR"));
    assert_eq!((second.answer(), other.ask("dbsize")), (":1".to_owned(), ":301".to_owned()));
}

#[test]
#[ignore = "full tier"]
fn a_spooled_transaction_follows_its_database_to_another_core() {
    let Some(cores) = two_cores() else { return };
    let node = Node::fresh(&["--cores", &cores, "--memory", "256MiB"]);
    let (mut client, value) = (Typed::connect(node.redis), "0123456789".repeat(100_000));
    assert_eq!(client.ask("multi"), "+OK");
    for key in 0..20 {
        if key == 10 {
            assert!(becomes(PATIENCE, || node.metric("ringkv_spooled_bytes") > 0.0));
            Typed::connect(node.redis).dialogue("swapdb 0 1 -> +OK");
        }
        client.send_words(&["set", &key.to_string(), &value]);
        assert_eq!(client.answer(), "+QUEUED");
    }
    assert_eq!(client.ask("exec").matches("+OK").count(), 20);
    assert!((0..20).all(|key| client.ask(&format!("get {key}")) == value));
    assert!(becomes(PATIENCE, || node.metric("ringkv_spooled_bytes") == 0.0));
}

/// A control group with a limit on its memory. Dropping it removes the group, once it is empty.
struct Group(PathBuf);

impl Group {
    /// None: this user may make none.
    fn with_limit(bytes: u64) -> Option<Group> {
        let own = std::fs::read_to_string("/proc/self/cgroup").ok()?;
        let (parent, limit) = match own.lines().find_map(|line| line.split_once(":memory:/")) {
            Some((_, path)) => (Path::new("/sys/fs/cgroup/memory").join(path), "memory.limit_in_bytes"),
            None => (PathBuf::from("/sys/fs/cgroup"), "memory.max"),
        };
        let group = Group(parent.join(format!("ringkv-test-{}", std::process::id())));
        std::fs::create_dir(&group.0).ok()?;
        (group.0.join(limit).exists() && std::fs::write(group.0.join(limit), bytes.to_string()).is_ok()).then_some(group)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir(&self.0);
    }
}

#[test]
#[ignore = "full tier"]
fn at_the_limit_of_its_control_group_a_node_streams_or_refuses_and_lives() {
    let Some(group) = Group::with_limit(BOUND_BYTES) else { return eprintln!("skipped: no control group can be made") };
    let folder = Folder::new();
    let program = folder.file("within", &format!("#!/bin/sh\necho $$ > '{}/cgroup.procs' && exec '{BINARY}' \"$@\"\n", group.0.display()));
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
    let node = Node::try_start_program(program.to_str().unwrap(), &folder.data(), &FLAGS).unwrap();
    read_much(&node, || ());
    let mut client = Typed::connect(node.redis);
    // The reply of a transaction is not streamed.
    client.dialogue(&format!("multi -> +OK; set written 1 -> +QUEUED; mget{} -> +QUEUED", " key".repeat(240)));
    let refusal = client.ask("exec");
    assert!(refusal.starts_with("-OOM") && refusal.contains("control group"), "{}", &refusal[..refusal.len().min(200)]);
    client.dialogue("exists written -> :0; strlen key -> :1000000");
    assert!(becomes(PATIENCE, || node.said().contains("a large command was refused")));
    assert_eq!(node.metric("ringkv_memory_refusals_total"), 1.0);
    node.kill();
}
