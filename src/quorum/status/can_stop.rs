//! `ringkv cluster can-stop`: whether some nodes can be stopped together now, so that all requests go on at the others.
//!
//! All other members must be up and healthy, and have a quorum of every key. Nothing may be moving. The other replicas of each Raft group
//! on these nodes must have caught up (`ringkv_cluster::groups::stopping`). Plain values need no waiting: any majority of their replicas
//! has every write that a quorum took.

use super::facts::Facts;
use super::json;
use crate::cluster::Cluster;
use crate::metadata::vitals;
use ringkv_base::time::Mono;
use ringkv_cluster::groups::stopping::{Statuses, Stopping, goal, obstacle, share_lost};
use ringkv_cluster::quorum::majority;
use ringkv_cluster::topology::Topology;
use ringkv_conflict::policy::Policy;
use ringkv_peers::view::PartitionView;
use ringkv_peers::watcher::{STATUS_EVERY, listed};
use ringkv_wire::command::Level;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// A replica has caught up if it is less than this behind. A node that stands still is noticed within this time, too.
const LAG_MAX: Duration = Duration::from_millis(750);

pub(crate) struct Verdict {
    /// The nodes, as the subject of a sentence.
    subject: String,
    nodes: BTreeSet<u64>,
    /// Why they cannot be stopped. Empty: they can.
    reasons: Vec<String>,
    /// What stopping them costs however long the operator waits.
    notes: Vec<String>,
}

impl Verdict {
    /// As text, a refusal is an error.
    pub(crate) fn show(&self, is_json: bool) -> Result<String, String> {
        let Verdict { subject, nodes, reasons, notes } = self;
        if is_json {
            Ok(json::can_stop(nodes, reasons, notes))
        } else if reasons.is_empty() {
            Ok(notes.iter().fold(format!("{subject} can be stopped"), |text, note| text + "\n" + note))
        } else {
            Err(format!("{subject} cannot be stopped now:\n  {}", reasons.join("\n  ")))
        }
    }
}

/// # Errors
/// A node or the rack is unknown.
pub(crate) async fn judge(cluster: &Rc<Cluster>, stopping: &Stopping, deadline: Mono) -> Result<Verdict, String> {
    let topology = cluster.topology();
    let nodes = stopping.nodes(&topology, cluster.me)?;
    let ids = format!("node{} {}", if nodes.len() == 1 { "" } else { "s" }, listed(nodes.iter().copied()));
    let subject = if let Stopping::Rack(name) = stopping { format!("rack {name} ({ids})") } else { ids };
    if nodes.iter().all(|node| topology.index_of(*node).is_none()) {
        return Ok(Verdict { subject, nodes, reasons: Vec::new(), notes: vec!["it is no member".to_owned()] });
    }
    let mut reasons = known_reasons(cluster, &nodes);
    if reasons.is_empty() {
        reasons = watch_others(cluster, &nodes, deadline).await;
        // A move may have begun meanwhile.
        reasons.extend(known_reasons(cluster, &nodes));
    }
    Ok(Verdict { subject, notes: notes(cluster, &topology, &nodes), nodes, reasons })
}

fn other_members(topology: &Topology, stopping: &BTreeSet<u64>) -> Vec<u64> {
    topology.members().map(|member| member.spec.id).filter(|node| !stopping.contains(node)).collect()
}

/// The reasons that this node knows without waiting.
fn known_reasons(cluster: &Rc<Cluster>, stopping: &BTreeSet<u64>) -> Vec<String> {
    let Facts { topology, view, .. } = Facts::of(cluster);
    let down = other_members(&topology, stopping).into_iter().filter(|node| !cluster.is_alive(*node));
    let mut reasons: Vec<String> = down.map(|node| format!("node {node} is down")).collect();
    if !topology.is_founded() {
        reasons.push("the cluster waits for its founders".to_owned());
    }
    let lost = topology.factors().filter(|rf| *rf > 1).map(|rf| share_lost(&topology, stopping, rf, Level::Quorum)).fold(0.0, f64::max);
    if topology.members().count() < 3 {
        reasons.push("a cluster of fewer than three members has no majority without it".to_owned());
    } else if lost > 0.0 {
        reasons.push(format!("about {:.0} % of the keys of namespaces would lose their quorum", (100.0 * lost).max(1.0)));
    }
    if topology.moving().len() > 0 {
        reasons.push(format!("{} vnodes are still moving", topology.moving().len()));
    }
    reasons.extend(view.key_moves(|volume| cluster.node.redis().strict.name_of(volume)));
    if !reasons.is_empty() {
        reasons.extend(view.outage());
    }
    reasons
}

/// Asks the other members for their health, and watches whether their replicas keep up.
async fn watch_others(cluster: &Rc<Cluster>, stopping: &BTreeSet<u64>, deadline: Mono) -> Vec<String> {
    let (Some(watcher), io) = (&cluster.watcher, &cluster.io) else { return Vec::new() };
    let said = |partition: &PartitionView| -> Statuses {
        partition.replicas.iter().filter_map(|it| Some((it.node, it.status.clone()?))).collect()
    };
    // By then the view has all that happened before the question.
    io.sleep_until(deadline.min(io.now().plus(STATUS_EVERY))).await;
    let goals: BTreeMap<_, _> = watcher.view().partitions.iter().map(|partition| (partition.group, goal(&said(partition)))).collect();
    let (until, mut reasons) = (deadline.min(io.now().plus(LAG_MAX)), Vec::new());
    for (node, vitals) in vitals::fetch(cluster, &other_members(&cluster.topology(), stopping), until).await {
        match vitals {
            Some(vitals) => {
                reasons.extend(vitals.ailment.map(|why| format!("node {node} is unhealthy: {why}")));
                reasons.extend(vitals.upkeep.and_then(|upkeep| Some(upkeep.damage(&format!("node {node}"))?.0)));
            }
            None => reasons.push(format!("node {node} does not answer")),
        }
    }
    io.sleep_until(until).await;
    let judge = |partition: &PartitionView| {
        let owners: Vec<u64> = partition.replicas.iter().map(|replica| replica.node).collect();
        obstacle(&owners, stopping, goals.get(&partition.group).copied().unwrap_or_default(), &said(partition))
    };
    let obstacles: BTreeSet<_> = watcher.view().partitions.iter().filter_map(judge).collect();
    reasons.extend(obstacles.iter().map(|obstacle| format!("the databases: {obstacle}")));
    reasons
}

fn notes(cluster: &Cluster, topology: &Topology, stopping: &BTreeSet<u64>) -> Vec<String> {
    let mut notes = Vec::new();
    for row in cluster.namespaces().rows().iter().filter(|row| row.policy != Policy::Strict) {
        let fails = |level| {
            !matches!(level, Level::One | Level::Quorum)
                && share_lost(topology, stopping, topology.factor_of(row.id, row.replicas.into()), level) > 0.0
        };
        if topology.copies_of(row.id, row.replicas.into()) == 1 {
            notes.push(format!("namespace {} has one replica, so the node's keys of it will be away", row.name));
        } else if [row.levels.read, row.levels.write].into_iter().flatten().any(fails) {
            notes.push(format!("namespace {} has the level {}, so some of its requests will fail", row.name, row.levels));
        }
    }
    if other_members(topology, stopping).len() < majority(topology.members().count()) {
        notes.push("the other members are no majority, so nodes and namespaces cannot be changed meanwhile".to_owned());
    }
    notes
}
