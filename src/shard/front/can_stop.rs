//! `ringkv cluster can-stop`: whether a node can be stopped now, so that all requests go on at the others.
//!
//! All other members must be up, nothing may be moving, and the other replicas of each Raft group on the node must have caught up
//! (`ringkv_cluster::stopping`). Plain values need no waiting: any majority of their replicas has every write that a quorum took.

use super::shard::Shard;
use ringkv_base::time::Mono;
use ringkv_cluster::stopping::{Obstacle, Statuses, goal, obstacle};
use ringkv_peers::view::PartitionView;
use ringkv_peers::watcher::{LeaderWatcher, STATUS_EVERY};
use ringkv_quorum::cluster::Cluster;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// A replica has caught up if it is less than this behind. A node that stands still is noticed within this time, too.
const LAG_MAX: Duration = Duration::from_millis(750);

/// Judges `node`, or else this node.
///
/// # Errors
/// Why it cannot be stopped, a line for each reason.
pub(super) async fn can_stop(shard: &Shard, cluster: &Rc<Cluster>, node: Option<u64>, deadline: Mono) -> Result<String, String> {
    let (topology, node) = (cluster.topology(), node.unwrap_or(cluster.me));
    if topology.index_of(node).is_none() {
        return if node == cluster.me {
            Ok(format!("node {node} can be stopped: it is no member"))
        } else {
            Err(format!("there is no node {node}"))
        };
    }
    cluster.try_all(&topology).await;
    let others: Vec<u64> = topology.members().map(|member| member.spec.id).filter(|other| *other != node).collect();
    let mut reasons: Vec<String> =
        others.iter().filter(|other| !cluster.is_alive(**other)).map(|it| format!("node {it} is down")).collect();
    if others.len() < 2 {
        reasons.push("a cluster of fewer than three members has no majority without it".to_owned());
    }
    if topology.moving().len() > 0 {
        reasons.push(format!("{} vnodes are still moving", topology.moving().len()));
    }
    if let Some(watcher) = &cluster.watcher {
        if reasons.is_empty() {
            reasons.extend(obstacles(watcher, node, deadline).await.iter().map(|obstacle| format!("the databases: {obstacle}")));
        } else {
            reasons.extend(cluster.view().outage());
        }
    }
    if !reasons.is_empty() {
        return Err(format!("node {node} cannot be stopped now:\n  {}", reasons.join("\n  ")));
    }
    let namespaces = shard.common.namespaces();
    let single = namespaces.rows().iter().filter(|row| row.replicas == 1);
    let notes: String =
        single.map(|row| format!("\nnamespace {} has one replica, so the node's keys of it will be away", row.name)).collect();
    Ok(format!("node {node} can be stopped{notes}"))
}

/// What keeps the groups on `node` from going on without it.
async fn obstacles(watcher: &Rc<LeaderWatcher>, node: u64, deadline: Mono) -> BTreeSet<Obstacle> {
    let io = &watcher.io;
    let said = |partition: &PartitionView| -> Statuses {
        partition.replicas.iter().filter_map(|it| Some((it.node, it.status.clone()?))).collect()
    };
    // By then the view has all that happened before the question.
    io.sleep_until(deadline.min(io.now().plus(STATUS_EVERY))).await;
    let goals: BTreeMap<_, _> = watcher.view().partitions.iter().map(|partition| (partition.group, goal(&said(partition)))).collect();
    io.sleep_until(deadline.min(io.now().plus(LAG_MAX))).await;
    let judge = |partition: &PartitionView| {
        let owners: Vec<u64> = partition.replicas.iter().map(|replica| replica.node).collect();
        obstacle(&owners, node, goals.get(&partition.group).copied().unwrap_or_default(), &said(partition))
            .filter(|_| owners.contains(&node))
    };
    watcher.view().partitions.iter().filter_map(judge).collect()
}
