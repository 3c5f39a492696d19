//! Restores are rehearsed beside a running cluster, with its key and with its addresses in their files.

use super::folders::copy;
use super::spread::{is_filled, spread_cluster};
use super::status;
use crate::common::cluster::{Cluster, NODES};
use crate::common::dialogue::{answers, tool};
use crate::common::typed::Typed;
use crate::common::{Node, PATIENCE, becomes};
use ringkv::client::{Client, ClientConfig};

/// A cluster with the snapshots of `live` as its folders. The nodes in `same_ports` have the ports of `live`.
fn copy_of(live: &Cluster, same_ports: &[usize]) -> Cluster {
    let mut new = Cluster::plan(NODES, &[]);
    (0..NODES).for_each(|at| copy(&live.data(at).join("snapshots/monday"), &new.data(at)));
    same_ports.iter().for_each(|at| new.ports[*at] = live.ports[*at]);
    new
}

/// The node reaches no other, and sends its clients to none.
fn assert_alone(node: &Node) {
    assert!(Typed::connect(node.redis).ask("flushall").starts_with("-CLUSTERDOWN "));
    let mut client = Client::connect(ClientConfig { follow_ring: true, retries: 0, ..node.config() }).expect("a client");
    assert!((0..8).all(|key| client.put(&[key], b"of the copy").is_err()));
    let status = status(&mut client);
    assert!(status.contains("this is restore 1 of the cluster") && !status.contains(" yes "), "{status}");
}

#[test]
fn a_restored_cluster_has_all_keys_and_talks_neither_to_its_original_nor_to_another_copy() {
    let mut live = spread_cluster();
    super::spread::under_load(&mut live, |live, work| {
        work();
        tool(live.node(1), "snapshot monday --cluster");
    });
    let epoch = |live: &Cluster| status(&mut live.node(1).client()).lines().next().map(str::to_owned);
    let before = epoch(&live);
    // By mistake, the flags name the live nodes, too.
    let careless = copy_of(&live, &[1, 2]);
    for more in [&["--restored"][..], &[]] {
        assert_alone(&careless.launch(0, more));
    }
    let rehearsal = copy_of(&live, &[]);
    let mut nodes = Vec::from([0, 1, 2].map(|at| rehearsal.launch(at, &["--restored"])));
    is_filled(&nodes[2]);
    answers(&nodes[0], &[("flushall", "+OK"), ("set a copy", "+OK")]);
    // A flag that stays in place restores nothing.
    nodes.pop().expect("three nodes").kill();
    answers(&rehearsal.launch(2, &["--restored"]), &[("get a", "copy")]);
    drop(nodes);
    is_filled(live.node(1));
    assert_eq!(epoch(&live), before);

    // The live cluster is restored in place. It takes a new node, and the same snapshots are rehearsed again.
    (0..NODES).for_each(|at| live.kill(at));
    let in_place = copy_of(&live, &[0, 1, 2]);
    let nodes = [0, 1, 2].map(|at| in_place.launch(at, &["--restored"]));
    is_filled(&nodes[0]);
    let joiner = live.launch(3, &["--standby"]);
    assert!(becomes(PATIENCE, || status(&mut joiner.client()).matches(" yes ").count() == NODES), "{}", joiner.said());
    assert_alone(&copy_of(&live, &[]).launch(0, &["--restored"]));
    is_filled(&nodes[1]);
}
