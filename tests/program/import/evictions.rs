//! An import during which the node evicts keys ends with code 1.

use super::{Client, PATIENCE, Redis};
use crate::common::{Folder, Node, becomes, free_ports, run};

const SMALL_CACHE: [&str; 4] = ["--redis-maxmemory", "1MiB", "--redis-maxmemory-policy", "allkeys-lru"];

fn large_source() -> Redis {
    let redis = Redis::start(&["--enable-debug-command", "yes"]);
    redis.type_in("debug populate 600 key 8000");
    redis
}

fn assert_evicts(node: &Node, words: &[&str]) {
    let said = run(&[&["import", "--delete", "--port", &node.redis.port().to_string()], words].concat());
    assert!(said.code == 1 && said.err.contains("has evicted") && !said.out.contains("has all writes"), "{words:?}: {said:?}");
}

#[test]
#[ignore = "needs redis-server"]
fn each_way_to_import_notices_them() {
    let (folder, redis) = (Folder::new(), large_source());
    let (node, url) = (Node::start(&folder.data(), &SMALL_CACHE), format!("redis://{}", redis.address));
    redis.type_in("save");
    assert_evicts(&node, &[redis.folder.path().join("dump.rdb").to_str().expect("plain names")]);
    assert_evicts(&node, &[&url]);
    assert_evicts(&node, &[&url, "--follow", "--until-idle", "100ms"]);
    Client::connect(node.redis).type_in("config set maxmemory 0");
    let said = super::import(redis.address, &node, &[]);
    assert_eq!(said.code, 0, "earlier evictions do not count: {said:?}");
}

#[test]
#[ignore = "needs redis-server"]
fn every_node_of_a_spread_cluster_counts_all_of_them() {
    let (folder, redis, ports) = (Folder::new(), large_source(), free_ports(3, &[0, 1]));
    let founders = format!("1=127.0.0.1:{},2=127.0.0.1:{},3=127.0.0.1:{}", ports[0], ports[1], ports[2]);
    let nodes = [0, 1, 2].map(|at| {
        let (id, port, gossip) = ((at + 1).to_string(), ports[at].to_string(), (ports[at] + 1).to_string());
        let flags =
            ["--port", &port, "--node-id", &id, "--founders", &founders, "--gossip-port", &gossip, "--spin-us", "0", "--spread", "0"];
        Node::start(&folder.path().join(&id), &[&flags[..], &SMALL_CACHE].concat())
    });
    let show = || run(&["database", "show", "0", "--port", &ports[0].to_string()]).out;
    let is_spread = |shown: String| shown.contains("state: spread") && shown.matches("\npartition ").count() == 3;
    assert!(becomes(PATIENCE, || is_spread(show())), "{}", show());
    for node in &nodes[..2] {
        assert_evicts(node, &[&format!("redis://{}", redis.address)]);
    }
}
