//! The reports as JSON. Scripts rely on these fields (`docs/reference/reports.md`): add new ones, and change none.

use super::facts::Facts;
use ringkv_cluster::topology::plan::{NodePlan, Plan};
use ringkv_cluster::topology::words::NodeRow;
use ringkv_peers::view::{PartitionView, ReplicaView};
use ringkv_runtime::upkeep::{comparisons_left, oldest_unrepaired};
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub(super) fn status(facts: &Facts, notes: &[String]) -> String {
    let Facts { topology, view, nodes, moves, .. } = facts;
    let rack = |(name, ids): (&str, BTreeSet<u64>)| {
        let up = nodes.iter().filter(|node| node.is_up && ids.contains(&node.spec.id)).count();
        json!({ "name": name, "nodes": ids, "up": up })
    };
    let status = json!({
        "cluster": format!("{:016x}", topology.cluster()),
        "epoch": topology.epoch(),
        "vnodes": topology.vnodes(),
        "version": topology.version(),
        "asked": facts.me,
        "founded": topology.is_founded(),
        "settled": facts.is_settled(),
        "all_keys_served": facts.serves_all(),
        "keys_down_ratio": view.down_share(),
        "moving": !moves.is_empty(),
        "moves": moves,
        "vnodes_moving": topology.moving().len(),
        "leader": view.leader(),
        "nodes": Value::from_iter(nodes.iter().map(|row| node(facts, row))),
        "oldest_unrepaired_seconds": oldest_unrepaired(&facts.vitals).map(|age| age.as_secs()),
        "racks": Value::from_iter(topology.racks().into_iter().map(rack)),
        "partitions": {
            "in_use": view.in_use().count(),
            "served": view.in_use().count() - view.down().count(),
            "fully_replicated": view.in_use().filter(|partition| partition.is_well()).count(),
            "replicas": topology.least_group_size(),
        },
        "bad_placement": topology.bad_placement().map(|bad| format!("{}; {}", bad.what, bad.remedy)),
        "notes": notes,
    });
    status.to_string()
}

fn node(facts: &Facts, row: &NodeRow) -> Value {
    let upkeep = facts.upkeep(row.spec.id);
    json!({
        "id": row.spec.id,
        "address": row.spec.native,
        "cores": row.spec.cores,
        "weight": row.spec.weight,
        "rack": Some(&row.spec.rack).filter(|rack| !rack.is_empty()),
        "state": row.state,
        "up": row.is_up,
        "serving": row.is_up && upkeep.is_none_or(|it| !it.refuses_writes),
        "caught_up": comparisons_left(row.spec.id, &facts.vitals).map(|left| left == 0),
        "lost_ranges": upkeep.map(|it| it.lost_ranges),
        "scrub_percent": upkeep.and_then(|it| it.scrub_percent),
        "replicas": row.replicas,
        "first": row.first,
        "coming": row.coming,
        "release": row.release,
    })
}

pub(super) fn partitions(facts: &Facts) -> String {
    json!({ "partitions": Value::from_iter(facts.view.partitions.iter().map(partition)), "moves": facts.moves }).to_string()
}

pub(super) fn partitions_alone(partitions: &BTreeSet<u16>) -> String {
    let partition = |id| json!({ "id": id, "leader": 0, "in_use": true, "served": true, "state": "ok", "replicas": [] });
    json!({ "partitions": Value::from_iter(partitions.iter().map(partition)) }).to_string()
}

fn partition(view: &PartitionView) -> Value {
    json!({
        "id": view.group,
        "leader": view.leader,
        "in_use": view.is_in_use,
        "served": view.trouble.is_none(),
        "fully_replicated": view.is_well(),
        "moving": view.is_moving,
        "state": view.state(),
        "trouble": view.trouble,
        "keys": view.keys,
        "bytes": view.bytes,
        "keys_used_per_second": view.load,
        "replicas": Value::from_iter(view.replicas.iter().map(replica)),
    })
}

fn replica(view: &ReplicaView) -> Value {
    json!({
        "node": view.node,
        "healthy": view.is_well,
        "state": view.state,
        "lag_entries": view.lag_entries,
        "copied_percent": view.copied_percent,
    })
}

/// `loses`: see `words::loses`.
pub(crate) fn plan(plan: &Plan, loses: &str) -> String {
    let node = |it: &NodePlan| json!({ "id": it.id, "replicas": it.before, "then": it.after, "coming": it.incoming, "going": it.outgoing });
    let plan = json!({
        "epoch": plan.epoch,
        "replicas": plan.whole,
        "replicas_moved": plan.moved,
        "nodes": Value::from_iter(plan.nodes.iter().map(node)),
        "notes": loses.strip_prefix("; ").as_slice(),
    });
    plan.to_string()
}

pub(super) fn can_stop(nodes: &BTreeSet<u64>, reasons: &[String], notes: &[String]) -> String {
    json!({ "can_stop": reasons.is_empty(), "nodes": nodes, "reasons": reasons, "notes": notes }).to_string()
}
