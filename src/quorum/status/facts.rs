//! The state of the cluster at one moment, as this node sees it.

use crate::cluster::Cluster;
use crate::health;
use ringkv_base::limits::DATABASES;
use ringkv_cluster::groups::PlacementPlan;
use ringkv_cluster::topology::words::{NodeRow, node_rows};
use ringkv_cluster::topology::{NodeState, Topology};
use ringkv_peers::routing::RoutingTable;
use ringkv_peers::view::{DatabasesView, PartitionView};
use ringkv_runtime::upkeep::Upkeep;
use ringkv_runtime::vitals::Vitals;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

pub(super) struct Facts {
    pub me: u64,
    pub topology: Arc<Topology>,
    pub nodes: Vec<NodeRow>,
    /// The partitions and the namespaces.
    pub view: DatabasesView,
    /// A sentence for each move that is under way or due.
    pub moves: Vec<String>,
    /// See `Health::minority`.
    pub minority: Option<String>,
    /// What the nodes that are up have told last.
    pub vitals: BTreeMap<u64, Vitals>,
    /// Each node has a link and is not suspected. A node counts as up for longer: until it is known to be down.
    hears_all: bool,
}

impl Facts {
    pub(super) fn of(cluster: &Rc<Cluster>) -> Facts {
        let (topology, standing, me) = (cluster.topology(), cluster.node.health(), cluster.me);
        let (own, others) = (cluster.node.announcements().own(), cluster.node.announcements().others());
        let release = |node| {
            let announced = if node == me { own } else { others.get(&node) };
            announced.map(|it| it.release.clone()).filter(|release| !release.is_empty())
        };
        let mut view = cluster.watcher.as_ref().map(|watcher| watcher.view()).unwrap_or_default();
        let mut vitals = cluster.node.all_vitals(&cluster.io);
        vitals.retain(|node, _| cluster.is_alive(*node));
        health::judge_keys(cluster, &topology, &health::heard(cluster, &topology), &vitals, &mut view);
        // A leader of another release may choose other partitions, and an upgrade must not wait for a move that never begins.
        if let Some(leader) = view.leader().filter(|leader| release(*leader).is_none_or(|theirs| Some(theirs) == release(me)))
            && let Some(routing) = cluster.watcher.as_ref().and_then(|watcher| watcher.routing())
        {
            mark_due_moves(&mut view, &topology, &routing, leader);
        }
        Facts {
            me,
            nodes: node_rows(&topology, |node| cluster.is_alive(node), release),
            moves: health::moves(cluster, &view),
            minority: standing.minority(),
            hears_all: standing.members().is_some_and(|members| !members.heard.contains(&false)),
            topology,
            view,
            vitals,
        }
    }

    pub(super) fn upkeep(&self, node: u64) -> Option<&Upkeep> {
        self.vitals.get(&node)?.upkeep.as_ref()
    }

    pub(super) fn serves_all(&self) -> bool {
        self.topology.is_founded() && self.minority.is_none() && self.view.serves_all()
    }

    /// Whether a script may begin its next step.
    pub(super) fn is_settled(&self) -> bool {
        let are_members = self.topology.nodes().iter().all(|node| node.state == NodeState::Member);
        let is_well = |node: &NodeRow| node.is_up && self.upkeep(node.spec.id).is_none_or(|it| !it.refuses_writes && !it.is_damaged());
        let are_up = self.hears_all && self.nodes.iter().all(is_well);
        let is_placed = self.moves.is_empty() && self.topology.short_vnodes() == 0;
        are_members && are_up && is_placed && self.serves_all() && self.view.in_use().all(PartitionView::is_well)
    }
}

/// After the last vnode has moved, the leader needs a moment to found partitions before keys move. This repeats its choice.
fn mark_due_moves(view: &mut DatabasesView, topology: &Topology, routing: &RoutingTable, leader: u64) {
    // With fewer vnodes than databases, a leader may be unable to spread them.
    if view.spread.is_empty() || topology.vnodes() < DATABASES.into() {
        return;
    }
    let Some(plan) = PlacementPlan::of(topology) else { return };
    let plan = plan.without(|group| routing.ending.contains(&group) || routing.ended.contains(&group));
    for spread in view.spread.iter_mut().filter(|spread| spread.moved_percent.is_none()) {
        if let Some([_home, current @ ..]) = routing.map(spread.number).map(|map| map.target().partitions()) {
            spread.is_move_due = plan.choose(current, &routing.groups, leader) != current;
        }
    }
}
