//! Clients of Sentinel find the leader at every node, under the name that it announces. `failover_sentinel.py` has real libraries.

use crate::common::cluster::{Cluster, NODES};
use crate::common::typed::Typed;
use crate::common::{Node, PATIENCE, becomes, eventually, run};
use ringkv::wire::command::Level;
use std::time::Duration;

pub(super) const ASK: &str = "sentinel get-master-addr-by-name mymaster";
/// A failover that has changed nothing is asked for again after this long.
const FAILOVER_AGAIN: Duration = Duration::from_secs(10);

/// The answer is empty while the node hears no majority.
fn ask(cluster: &Cluster, at: usize, line: &str) -> String {
    Typed::connect(cluster.node(at).sentinel).try_ask(line)
}

/// Asks again while the node hangs up.
pub(super) fn answer(node: &Node, line: &str) -> String {
    eventually(|| Some(Typed::connect(node.sentinel).try_ask(line)).filter(|said| !said.is_empty()).ok_or(line))
}

/// Waits until all nodes that run name the same one of them, and returns its place.
fn master(cluster: &Cluster) -> usize {
    let running = || (0..NODES).filter(|at| cluster.nodes[*at].is_some());
    eventually(|| {
        let told: Vec<_> = running().map(|at| ask(cluster, at, ASK)).collect();
        running().find(|at| told.iter().all(|told| told.ends_with(&format!(" {}]", cluster.node(*at).redis.port())))).ok_or(told)
    })
}

/// Asks one node for a failover, and says whether a subscriber at another hears of it. As with Redis Sentinel, `OK` only means that it
/// has begun: the same node may win the election. A node that misses the majority for a moment also ends its subscribers.
fn is_failover_told(cluster: &Cluster, asked: usize, heard: usize) -> bool {
    let mut listener = Typed::connect(cluster.node(heard).sentinel);
    let mut said = listener.try_ask("subscribe +switch-master");
    if said.is_empty() || ask(cluster, asked, "sentinel failover mymaster") != "+OK" {
        return false;
    }
    becomes(FAILOVER_AGAIN, || {
        said = listener.try_ask("ping");
        !said.starts_with("[pong")
    });
    said.starts_with("[message +switch-master mymaster 127.0.0.1 ")
}

#[test]
fn every_node_names_the_leader_and_one_without_a_majority_hangs_up() {
    let mut cluster = Cluster::plan(NODES, &["--vnodes", "16"]).found();
    let first = master(&cluster);
    let (second, third) = ((first + 1) % NODES, (first + 2) % NODES);
    let is_whole = |text: String| text.contains(" num-slaves 0 num-other-sentinels 2 quorum 2 ");
    assert!(becomes(PATIENCE, || is_whole(ask(&cluster, second, "sentinel master mymaster"))));
    // Clients reject a replica that says `master` to ROLE, as every node does.
    assert_eq!(["replicas", "slaves"].map(|word| answer(cluster.node(second), &format!("sentinel {word} mymaster"))), ["[]"; 2]);
    assert!(
        answer(cluster.node(second), "sentinel sentinels mymaster").contains(&format!(" port {} ", cluster.node(third).sentinel.port()))
    );

    assert!(becomes(PATIENCE, || is_failover_told(&cluster, third, second)));

    let killed = master(&cluster);
    cluster.kill(killed);
    let next = master(&cluster);
    assert!(becomes(PATIENCE, || Typed::connect(cluster.node(next).redis).try_ask("set a 1") == "+OK"));
    assert!(becomes(PATIENCE, || ask(&cluster, next, "sentinel sentinels mymaster").contains("s_down,sentinel")));

    let last = (0..NODES).find(|at| ![killed, next].contains(at)).expect("three nodes");
    let mut listener = Typed::connect(cluster.node(last).sentinel);
    listener.try_ask("subscribe none");
    master(&cluster);
    cluster.kill(next);
    assert_eq!(listener.answer(), "", "a subscriber must look for another Sentinel");
    assert!(becomes(PATIENCE, || ask(&cluster, last, "sentinel ckquorum mymaster").starts_with("-NOQUORUM 1 ")));
    for line in [ASK, "hello 3", "ping", "auth word", "sentinel masters", "sentinel slaves mymaster", "subscribe +switch-master"] {
        assert_eq!(ask(&cluster, last, line), "", "{line}");
    }
    assert!(ask(&cluster, last, "info").contains("status=odown"));
}

#[test]
fn what_a_node_announces_is_told_by_the_others_on_every_port() {
    let mut cluster = Cluster::plan(NODES, &["--vnodes", "16"]).found();
    cluster.kill(2);
    let announce = ["--announce", "three.example.net,native=17400,redis=16379,redis-cluster=16378,sentinel=26379"];
    cluster.nodes[2] = Some(cluster.launch(2, &announce));
    let is_in_ring =
        || cluster.client(0, Level::One).server().nodes.iter().any(|node| node.host == "three.example.net" && node.port == 17400);
    assert!(becomes(PATIENCE, is_in_ring));
    assert!(answer(cluster.node(0), "sentinel sentinels mymaster").contains(" ip three.example.net port 26379 "));
    let port = cluster.ports[0].to_string();
    assert!(becomes(PATIENCE, || {
        run(&["namespace", "create", "shop", "--strict", "--port", &port]);
        Typed::connect(cluster.node(0).slots).ask("cluster slots").contains("[three.example.net :16378 ")
    }));
    let mut client = Typed::connect(cluster.node(0).slots);
    assert!(becomes(PATIENCE, || (0..50).any(|key| client.ask(&format!("get {key}")).ends_with(" three.example.net:16378"))));
}
