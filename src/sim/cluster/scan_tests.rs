//! Scans of each kind of namespace, at each of five nodes, after one of them has missed puts and deletes.

use crate::checks::final_look::Quiet;
use crate::cluster::{COMPARED, Run, VNODES, address};
use crate::conflicts::create_namespace;
use ringkv_client::Answer;
use ringkv_cluster::coordinator::Planted;
use ringkv_wire::command::{Command, Condition, Delete, Level, LevelsAsked, Put, Scan, WriteOptions};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

const NODES: usize = 5;

struct Scanned {
    run: Run,
    namespace: u32,
    /// What was acknowledged.
    model: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Scanned {
    /// Nothing is repaired in the background.
    fn new(policy: Option<&'static str>) -> Scanned {
        let mut run = Run::without_faults(1, Some(Planted::RepairOff), NODES, 2);
        if policy == Some("strict") {
            run.add_groups(1);
        }
        (0..NODES).for_each(|node| run.start(node));
        if let Some(policy) = policy {
            create_namespace(&mut run, policy, 3).unwrap();
        }
        run.world.run_for(3 * COMPARED);
        Scanned { run, namespace: 1 + u32::from(policy.is_some()), model: BTreeMap::new() }
    }

    /// Puts or deletes keys through the first node. Key 0 is the empty key.
    fn write(&mut self, keys: Range<u32>, value: Option<Vec<u8>>) {
        let keys: Vec<_> = keys.map(|key| if key == 0 { Vec::new() } else { format!("key{key}").into_bytes() }).collect();
        self.model.retain(|key, _| !keys.contains(key));
        self.model.extend(keys.iter().filter_map(|key| Some((key.clone(), value.clone()?))));
        let (node, namespace) = (address(self.run.nodes[0].machine), self.namespace);
        let talk = move |io| async move {
            let mut quiet = Quiet::open(io, node).await?;
            quiet.set_levels(LevelsAsked::both(Level::Quorum));
            let (condition, write) = (Condition::Always, WriteOptions::default());
            for key in &keys {
                let command = || match &value {
                    Some(value) => Command::Put(Put { key, value, ttl_ms: 0, condition, write }),
                    None => Command::Delete(Delete { key, condition, write }),
                };
                quiet.insist(namespace, command).await?;
            }
            Ok(())
        };
        self.run.converse("writing", talk).unwrap();
    }

    /// Err: a page is refused, or the scan differs from the model.
    fn scan(&mut self, node: usize, level: Level, limit: u32) -> Result<(), String> {
        let (node, namespace, mut left) = (address(self.run.nodes[node].machine), self.namespace, self.model.clone());
        self.run.converse("scanning", move |io| async move {
            let (mut quiet, mut vnode, mut cursor) = (Quiet::open(io, node).await?, 0, Vec::new());
            quiet.set_levels(LevelsAsked::both(level));
            while vnode < VNODES {
                let answer = quiet.ask(namespace, Command::Scan(Scan { vnode, cursor: &cursor, limit, with_values: true })).await?;
                let Ok(Answer::Page(page)) = answer else { return Err(format!("{answer:?}")) };
                if let Some(entry) = page.entries.iter().find(|entry| entry.value.is_none() || left.remove(&entry.key) != entry.value) {
                    return Err(format!("wrong: {} is deleted, old or repeated", entry.key.escape_ascii()));
                }
                (vnode, cursor) = (vnode + u32::from(page.cursor.is_empty()), page.cursor);
            }
            if left.is_empty() { Ok(()) } else { Err(format!("wrong: {} keys are missing", left.len())) }
        })
    }

    fn kill(&mut self, node: usize) {
        self.run.kill(node);
        self.run.world.run_for(Duration::from_secs(3));
    }
}

fn scan_after_a_return(policy: Option<&'static str>) {
    let (mut cluster, stale) = (Scanned::new(policy), NODES - 1);
    cluster.write(0..120, Some(vec![1; 500]));
    cluster.kill(stale);
    cluster.write(1..50, None);
    cluster.write(90..200, Some(vec![2; 500]));
    cluster.write(200..204, Some(vec![3; if policy.is_none() { 200_000 } else { 20_000 }]));
    assert_eq!(cluster.scan(1, Level::Quorum, 0), Ok(()));
    if policy != Some("strict") {
        assert!(cluster.scan(1, Level::All, 0).is_err_and(|why| why.contains("Unavailable")));
    }
    // The first node has the hints.
    cluster.kill(0);
    cluster.run.start(stale);
    cluster.run.world.run_for(Duration::from_secs(3));
    if policy != Some("strict") {
        assert!(cluster.scan(stale, Level::One, 0).is_err_and(|why| why.starts_with("wrong")), "the replica has caught up");
    }
    for (node, limit) in [(stale, 3), (1, 1), (2, 0), (3, 7)] {
        assert_eq!(cluster.scan(node, Level::Quorum, limit), Ok(()), "node {node}");
    }
    cluster.run.start(0);
    cluster.run.world.run_for(Duration::from_secs(3));
    for level in [Level::All, Level::One] {
        (0..NODES).for_each(|node| assert_eq!(cluster.scan(node, level, 5), Ok(()), "node {node} at {level:?}"));
    }
    cluster.run.world.end();
}

#[test]
#[ignore = "full tier"]
fn a_scan_of_plain_values_keeps_its_level() {
    scan_after_a_return(None);
}

#[test]
#[ignore = "full tier"]
fn a_scan_under_a_conflict_policy_keeps_its_level() {
    scan_after_a_return(Some("siblings"));
    scan_after_a_return(Some("crdt"));
}

#[test]
#[ignore = "full tier"]
fn a_scan_of_a_strict_namespace_is_right_at_any_node() {
    scan_after_a_return(Some("strict"));
}

#[test]
fn a_scan_does_not_wait_for_a_silent_replica() {
    let mut cluster = Scanned::new(None);
    cluster.write(0..40, Some(vec![1]));
    let (world, machines): (_, Vec<_>) = (cluster.run.world.clone(), cluster.run.nodes.iter().map(|node| node.machine).collect());
    for silent in &machines[1..] {
        world.cut(*silent, machines[0]);
        let began = world.now();
        assert_eq!(cluster.scan(0, Level::Quorum, 0), Ok(()));
        assert!(world.now().since(began) < Duration::from_millis(500));
        world.heal(*silent, machines[0]);
        world.run_for(Duration::from_secs(3));
    }
    world.end();
}
