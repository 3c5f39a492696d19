//! `ringkv cluster can-stop`: whether a node can be stopped now, so that all requests go on at the others.
//!
//! All other members must be up, nothing may be moving, and the other replicas of each Raft group on the node must have caught up
//! (`ringkv_cluster::stopping`). Plain values need no waiting: any two of their three replicas have every write that a quorum took.

use super::shard::Shard;
use ringkv_base::time::Mono;
use ringkv_cluster::databases::Placement;
use ringkv_cluster::groups::{FIRST, GroupId, vnode_of};
use ringkv_cluster::stopping::{Obstacle, Statuses, goal, obstacle};
use ringkv_io::signal::all;
use ringkv_io::within;
use ringkv_quorum::cluster::Cluster;
use ringkv_wire::relay::{Purpose, Status};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// A replica has caught up if it is less than this behind.
const LAG_MAX: Duration = Duration::from_millis(500);
const LOOK_EVERY: Duration = Duration::from_millis(100);
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Raft groups that have a replica on the node: their owners by vnode.
type Groups = BTreeMap<u32, Vec<u64>>;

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
    let groups = |vnodes: Vec<u32>| -> Groups {
        let owners = vnodes.into_iter().filter_map(|vnode| Some((vnode, Placement::of_vnode(&topology, vnode)?.owners)));
        owners.filter(|(_, owners)| owners.contains(&node)).collect()
    };
    if reasons.is_empty() {
        let databases = obstacles(shard, cluster, &groups(known_groups(cluster).into_iter().map(vnode_of).collect()), node, deadline).await;
        reasons.extend(databases.into_keys().map(|obstacle| format!("the databases: {obstacle}")));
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

/// The groups of the databases.
fn known_groups(cluster: &Cluster) -> Vec<GroupId> {
    let Some(watcher) = &cluster.watcher else { return Vec::new() };
    std::iter::once(FIRST).chain(watcher.routing().iter().flat_map(|routing| routing.groups.clone())).collect()
}

/// What keeps these groups from going on without `node`, and how many groups each obstacle concerns.
async fn obstacles(shard: &Shard, cluster: &Cluster, groups: &Groups, node: u64, deadline: Mono) -> BTreeMap<Obstacle, usize> {
    let io = &shard.common.io;
    let mut said = statuses(shard, cluster, groups).await;
    let until = deadline.min(io.now().plus(LAG_MAX));
    let goals: BTreeMap<u32, _> = said.iter().map(|(vnode, said)| (*vnode, goal(said))).collect();
    loop {
        let mut found = BTreeMap::new();
        for obstacle in groups.iter().filter_map(|(vnode, owners)| obstacle(owners, node, goals[vnode], &said[vnode])) {
            *found.entry(obstacle).or_default() += 1;
        }
        if found.is_empty() || io.now() >= until {
            return found;
        }
        io.sleep(LOOK_EVERY).await;
        said = statuses(shard, cluster, groups).await;
    }
}

/// Asks all replicas of these groups, with one question for each core. The result has an entry for each group.
async fn statuses(shard: &Shard, cluster: &Cluster, groups: &Groups) -> BTreeMap<u32, Statuses> {
    let mut by_core: BTreeMap<(u64, Option<u16>), Vec<u32>> = BTreeMap::new();
    for (vnode, owners) in groups {
        owners.iter().for_each(|owner| by_core.entry((*owner, cluster.core_of_vnode(*owner, *vnode))).or_default().push(*vnode));
    }
    let ask = async |node: u64, vnodes: &[u32]| {
        let mut statuses = Vec::new();
        for vnode in vnodes {
            let group = known_groups(cluster).into_iter().find(|group| vnode_of(*group) == *vnode)?;
            let mut line = cluster.watcher.as_ref()?.nodes.of_group(group).open(node, &Purpose::Status).await.ok()?;
            statuses.push(Status::read(line.receive().await?).ok()?);
        }
        Some(statuses)
    };
    let (io, deadline) = (&shard.common.io, shard.common.io.now().plus(ANSWER_MAX));
    let answers = all(by_core.iter().map(|((node, _), vnodes)| within(io, deadline, ask(*node, vnodes))).collect()).await;
    let mut said: BTreeMap<u32, Statuses> = groups.keys().map(|vnode| (*vnode, Statuses::new())).collect();
    for (((node, _), vnodes), answer) in by_core.iter().zip(answers) {
        for (vnode, status) in vnodes.iter().zip(answer.flatten().unwrap_or_default()) {
            said.entry(*vnode).or_default().insert(*node, status);
        }
    }
    said
}
