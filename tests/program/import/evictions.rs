//! An import during which the node evicts keys ends with code 1.

use super::Redis;
use crate::common::cluster::{Cluster, NODES};
use crate::common::dialogue::keys_at_rest;
use crate::common::typed::Typed;
use crate::common::{Folder, Node, run};

const SMALL_CACHE: [&str; 4] = ["--redis-maxmemory", "1MiB", "--redis-maxmemory-policy", "allkeys-lru"];

fn large_source() -> Redis {
    let redis = Redis::start(&["--enable-debug-command", "yes"]);
    redis.type_in("debug populate 200 key 16000");
    redis
}

fn assert_evicts(node: &Node, words: &[&str]) {
    let said = run(&[&["import", "--delete", "--port", &node.redis.port().to_string()], words].concat());
    assert!(said.code == 1 && said.err.contains("has evicted") && !said.out.contains("has all writes"), "{words:?}: {said:?}");
}

#[test]
fn each_way_to_import_notices_them() {
    needs!("redis-server");
    let (folder, redis) = (Folder::new(), large_source());
    let (node, url) = (Node::start(&folder.data(), &SMALL_CACHE), format!("redis://{}", redis.address));
    redis.type_in("save");
    assert_evicts(&node, &[redis.folder.path().join("dump.rdb").to_str().expect("plain names")]);
    assert_evicts(&node, &[&url]);
    assert_evicts(&node, &[&url, "--follow", "--until-idle", "100ms"]);
    Typed::connect(node.redis).type_in("config set maxmemory 0");
    let said = super::import(redis.address, &node, &[]);
    assert_eq!(said.code, 0, "earlier evictions do not count: {said:?}");
}

#[test]
fn every_node_of_a_spread_cluster_counts_all_of_them() {
    needs!("redis-server");
    let (redis, cluster) = (large_source(), Cluster::plan(NODES, &[&SMALL_CACHE[..], &["--spread", "0"]].concat()).found());
    keys_at_rest(cluster.node(0), NODES);
    for node in [cluster.node(0), cluster.node(1)] {
        assert_evicts(node, &[&format!("redis://{}", redis.address)]);
    }
}
