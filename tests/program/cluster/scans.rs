//! The shell's scan and a backup, right after the return of a node that has missed writes.

use crate::common::cluster::Cluster;
use crate::common::dialogue::tool;
use crate::common::{Node, PATIENCE, becomes, run};
use ringkv::wire::command::Level;
use std::collections::BTreeSet;

fn key(number: u32) -> String {
    format!("key{number}")
}

/// The keys 50 to 199 exist. The third node has the keys 0 to 99, and the node with its hints is down.
fn with_stale_node() -> Cluster {
    let mut cluster = Cluster::start();
    // A backup needs the databases, whose three replicas must all be voters by now.
    for id in [1, 3] {
        tool(cluster.node(0), &format!("cluster can-stop {id}"));
    }
    let mut client = cluster.client(0, Level::All);
    (0..100).for_each(|number| _ = client.put(key(number).as_bytes(), b"v").expect("a put"));
    cluster.kill(2);
    let mut client = cluster.client(0, Level::Quorum);
    (0..50).for_each(|number| _ = client.delete(key(number).as_bytes()).expect("a delete"));
    (100..200).for_each(|number| _ = client.put(key(number).as_bytes(), b"v").expect("a put"));
    cluster.kill(0);
    cluster.restart(2);
    cluster
}

/// False: too few replicas have answered.
fn lists_all(node: &Node, level: &str) -> bool {
    let ended = run(&["scan", "--prefix", "key", "--level", level, "--port", &node.native.port().to_string()]);
    if ended.code == 0 {
        assert_eq!(ended.out.lines().map(str::to_owned).collect::<BTreeSet<_>>(), (50..200).map(key).collect());
    } else {
        assert!(["replicas needed", "no node answers"].iter().any(|why| ended.err.contains(why)), "{ended:?}");
    }
    ended.code == 0
}

#[test]
fn the_shell_lists_what_a_returned_node_has_missed() {
    let cluster = with_stale_node();
    assert!(becomes(PATIENCE, || lists_all(cluster.node(2), "quorum")));
    assert!(!lists_all(cluster.node(2), "all"));
}

#[test]
fn a_backup_has_what_a_returned_node_has_missed() {
    let cluster = with_stale_node();
    let file = cluster.folder.path().join("saved");
    tool(cluster.node(2), &format!("backup {}", file.display()));
    let lone = Node::start(&cluster.folder.path().join("lone"), &["--vnodes", "16"]);
    tool(&lone, &format!("restore {}", file.display()));
    assert!(lists_all(&lone, "quorum"));
}
