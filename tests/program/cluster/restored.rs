//! Restores are rehearsed beside a running cluster, with its key and with its addresses in their files.

use super::dialogue::answers;
use super::folders::copy;
use super::spread::{is_filled, spread_cluster};
use super::{Cluster, NODES, PATIENCE, data_of, flags, free_ports, status};
use crate::common::typed::Typed;
use crate::common::{Folder, Node, becomes};
use ringkv::client::{Client, ClientConfig};

/// The folders and ports of a copy.
struct Site {
    folder: Folder,
    ports: Vec<u16>,
}

impl Site {
    fn of(cluster: &Cluster, ports: Vec<u16>) -> Site {
        let folder = Folder::new();
        (0..NODES).for_each(|at| copy(&cluster.data(at).join("snapshots/monday"), &data_of(folder.path(), at)));
        Site { folder, ports }
    }

    fn start(&self, at: usize, more: &[&str]) -> Node {
        let flags = flags(at, &self.ports);
        Node::start(&data_of(self.folder.path(), at), &flags.iter().map(String::as_str).chain(more.iter().copied()).collect::<Vec<_>>())
    }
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
        work(live);
        super::cuts::tool(live.node(1), "snapshot monday --cluster");
    });
    let epoch = |live: &Cluster| status(&mut live.node(1).client()).lines().next().map(str::to_owned);
    let before = epoch(&live);
    // By mistake, the flags name the live nodes, too.
    let careless = Site::of(&live, vec![free_ports(1)[0], live.ports[1], live.ports[2]]);
    for more in [&["--restored"][..], &[]] {
        assert_alone(&careless.start(0, more));
    }
    let rehearsal = Site::of(&live, free_ports(NODES));
    let mut nodes = Vec::from([0, 1, 2].map(|at| rehearsal.start(at, &["--restored"])));
    is_filled(&nodes[2]);
    answers(&nodes[0], &[("flushall", "+OK"), ("set a copy", "+OK")]);
    // A flag that stays in place restores nothing.
    nodes.pop().expect("three nodes").kill();
    answers(&rehearsal.start(2, &["--restored"]), &[("get a", "copy")]);
    drop(nodes);
    is_filled(live.node(1));
    assert_eq!(epoch(&live), before);

    // The live cluster is restored in place. It takes a new node, and the same snapshots are rehearsed again.
    (0..NODES).for_each(|at| live.kill(at));
    let in_place = Site::of(&live, live.ports.clone());
    let nodes = [0, 1, 2].map(|at| in_place.start(at, &["--restored"]));
    is_filled(&nodes[0]);
    let joiner = super::launch_joining(&live, 4, &["--standby"]);
    assert!(becomes(PATIENCE, || status(&mut joiner.client()).matches(" yes ").count() == NODES), "{}", joiner.said());
    assert_alone(&Site::of(&live, free_ports(NODES)).start(0, &["--restored"]));
    is_filled(&nodes[1]);
}
