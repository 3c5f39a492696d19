//! Nodes without `--node-id`, as the pods of a StatefulSet are. `tests/packaging/deploy.py` does the same with the flags of that file.

use crate::common::cluster::{Cluster, NODES};
use crate::common::{Node, PATIENCE, becomes, run};
use ringkv::config::exit;

#[test]
fn founders_go_by_their_names_and_an_empty_folder_waits_under_a_new_id() {
    let cluster = Cluster::plan(NODES, &["--node-id", "", "--announce", "localhost", "--standby"]);
    let ports = &cluster.ports;
    let founders = format!("1=localhost:{},2=localhost:{},3=localhost:{}", ports[0], ports[1], ports[2]);
    let start = |at: usize| cluster.launch(at, &["--founders", &founders]);
    let await_health = |node: &Node| assert!(becomes(PATIENCE, || node.ask("/health").0 == 200), "{}", node.said());
    let port = ports[0].to_string();
    let nodes = [0, 1, 2].map(start);
    nodes.iter().for_each(await_health);
    let [first, _second, third] = nodes;
    assert_eq!(third.client().server().node_id, 3);
    assert!(becomes(PATIENCE, || run(&["cluster", "status", "--port", &port]).out.contains(&third.native.to_string())));
    assert!(becomes(PATIENCE, || run(&["cluster", "can-stop", "3", "--port", &port]).code == exit::CLEAN));

    // The first node has not heard the third since its start. A certificate may have only the name.
    third.kill();
    first.kill();
    let first = start(0);
    assert_eq!(first.client().server().nodes.iter().map(|node| node.host.as_str()).collect::<Vec<_>>(), ["localhost"; 3]);

    std::fs::remove_dir_all(cluster.data(2)).unwrap();
    let new = start(2);
    let id = new.client().server().node_id;
    assert!(id > 3 && becomes(PATIENCE, || new.said().contains(&format!("cluster replace DEAD {id}"))), "{}", new.said());
    new.kill();
    let new = start(2);
    assert_eq!((new.client().server().node_id, new.ask("/health").0), (id, 503));
    // The change is refused until gossip has heard of the new node.
    let mut last = None;
    let is_member = becomes(PATIENCE, || {
        last = Some(run(&["cluster", "replace", "3", &id.to_string(), "--port", &port]));
        new.ask("/health").0 == 200
    });
    assert!(is_member, "{last:?}");
}
