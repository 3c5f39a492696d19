//! Two of five nodes are down. Some partitions have no majority, and clients must still find the others.

use crate::common::cluster::Cluster;
use crate::common::dialogue::{answers, tool};
use crate::common::typed::{Typed, set_long};
use crate::common::{PATIENCE, becomes};
use std::collections::{BTreeMap, BTreeSet};

const NODES: usize = 5;

/// The places of each partition's nodes.
fn holders(cluster: &Cluster) -> BTreeMap<u16, BTreeSet<usize>> {
    let mut all = BTreeMap::<u16, BTreeSet<usize>>::new();
    for line in tool(cluster.node(0), "cluster databases").lines() {
        let (partition, rest) = line.strip_prefix("partition ").and_then(|line| line.split_once(": ")).unwrap_or(("0", line));
        let node: usize = rest.split(' ').nth(1).and_then(|id| id.parse().ok()).expect(line);
        all.entry(partition.parse().expect(line)).or_default().insert(node - 1);
    }
    all
}

#[test]
fn nodes_stay_healthy_and_name_the_partitions_that_are_down() {
    let mut cluster = Cluster::plan(NODES, &["--vnodes", "16", "--redis-maxmemory", "10MiB"]).found();
    tool(cluster.node(0), "database spread 0");
    for is_first_down in [false, true] {
        for id in [1, 2] {
            tool(cluster.node(0), &format!("cluster can-stop {id}"));
        }
        assert!(becomes(PATIENCE, || cluster.nodes.iter().flatten().all(|node| node.ask("/health") == (200, "ok\n".to_owned()))));
        let holders = holders(&cluster);
        let lost_with = |pair: &[usize; 2]| -> Vec<u16> {
            holders.iter().filter(|(_, nodes)| pair.iter().all(|at| nodes.contains(at))).map(|(partition, _)| *partition).collect()
        };
        let pairs = (0..NODES).flat_map(|one| (0..one).map(move |other| [one, other])).map(|pair| (pair, lost_with(&pair)));
        let fitting = pairs.filter(|(_, down)| !down.is_empty() && down.contains(&0) == is_first_down);
        let (pair, down) = fitting.min_by_key(|(_, down)| down.len()).expect("partitions lie on different nodes");
        pair.iter().for_each(|at| cluster.kill(*at));
        for node in cluster.nodes.iter().flatten() {
            let mut health = (0, String::new());
            let is_told = becomes(PATIENCE, || {
                health = node.ask("/health");
                health.0 == 200 && health.1.matches("\ndown: ").count() == down.len()
            });
            assert!(is_told, "{health:?}, {down:?}");
            let metrics = node.ask("/metrics").1;
            for partition in &down {
                assert!(*partition == 0 || health.1.contains(&format!("partition {partition} need")), "{health:?}");
                assert!(metrics.contains(&format!("ringkv_partition_down{{partition=\"{partition}\"}} 1")));
            }
            let master = super::sentinel::answer(node, super::sentinel::ASK);
            assert!(master.starts_with("[127.0.0.1 "), "{master}");
        }
        // Each of these writes has the size measured again, and that must not need the partitions that are down.
        let node = cluster.nodes.iter().flatten().next().expect("three nodes run");
        let key = (0..100).find(|key| Typed::connect(node.redis).try_ask(&format!("exists {key}")) == ":0").expect("a served key");
        answers(node, &[(set_long(&key.to_string(), "v", 400_000).as_str(), ":1"); 3]);
        if !is_first_down {
            pair.iter().for_each(|at| cluster.restart(*at));
        }
    }
}
