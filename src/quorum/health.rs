//! Core 0 watches whether its node can serve as a part of the cluster, and leaves the result in `ringkv_runtime::health`.
//!
//! A failover must not take the remaining nodes out of a load balancer. So a healthy node turns unhealthy only when the trouble has lasted.
//! An unhealthy one, as every node is at its start, turns healthy only when it hears a majority and knows a leader.

use super::cluster::Cluster;
use crate::metadata::vitals::Poller;
use ringkv_base::limits::RF_DEFAULT;
use ringkv_base::time::Mono;
use ringkv_cluster::gossip::member::State;
use ringkv_cluster::quorum::majority;
use ringkv_cluster::topology::{NodeState, Topology};
use ringkv_cluster::words;
use ringkv_conflict::policy::Policy;
use ringkv_peers::links::{At, LinkState};
use ringkv_peers::view::{DatabasesView, NamespaceView};
use ringkv_peers::watcher::{LeaderWatcher, listed};
use ringkv_runtime::health::{Ailment, Cause, Members, Standing};
use ringkv_wire::command::{Level, LevelsAsked};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(100);
/// A node counts as cut off when it has heard no majority for this long. A broken link is made anew in less.
const MINORITY_MAX: Duration = Duration::from_secs(1);

/// Runs as long as the shard does.
pub(crate) async fn keep_watching(cluster: Rc<Cluster>, watcher: Rc<LeaderWatcher>) {
    let mut majority_at = None::<Mono>;
    let (mut judged_epoch, mut bad_placement) = (0, None);
    let mut poller = Poller::default();
    watcher.begin_probing();
    while !cluster.is_ending() {
        let (now, topology) = (cluster.io.now(), cluster.topology());
        if std::mem::replace(&mut judged_epoch, topology.epoch()) != topology.epoch() {
            bad_placement = topology.bad_placement();
            if let Some(bad) = &bad_placement {
                cluster.node.warn(&format!("bad placement: {}; {}", bad.what, bad.remedy));
            }
        }
        let heard = heard(&cluster, &topology);
        let minority = why_minority(&topology, &heard);
        if minority.is_none() && topology.is_founded() {
            majority_at = Some(now);
        }
        let mut databases = watcher.view();
        if topology.is_founded() && (heard.contains(&false) || databases.down().next().is_some()) {
            databases.namespaces = namespaces(&cluster, &topology, &heard);
        }
        let found = if topology.is_founded() {
            vec![
                (Cause::NoMember, topology.index_of(cluster.me).is_none().then(|| "this node is no member of the cluster".to_owned())),
                (Cause::CutOff, minority.clone().filter(|_| majority_at.is_none_or(|at| now.since(at) > MINORITY_MAX))),
                (Cause::Databases, why_unhealthy(&watcher, &databases)),
            ]
        } else {
            vec![(Cause::Unfounded, Some(words::waits_for_founders(&topology, cluster.me, |node| cluster.is_alive(node))))]
        };
        let ailments = found.into_iter().filter_map(|(cause, why)| Some(Ailment { cause, why: why? })).collect();
        let members = Members { topology, heard };
        poller.turn(&cluster, &members);
        cluster.node.health().publish(Standing {
            members: Some(members),
            ailments,
            minority,
            moves: moves(&cluster, &databases),
            databases,
            bad_placement: bad_placement.clone(),
        });
        cluster.io.tick(LOOK_EVERY).await;
    }
}

/// Why clients should go elsewhere. If all nodes said so for one partition, a load balancer would cut off the other partitions, too.
fn why_unhealthy(first: &Rc<LeaderWatcher>, databases: &DatabasesView) -> Option<String> {
    let watcher = |group| if group == first.group() { first.clone() } else { first.of(group) };
    let is_total = databases.in_use().all(|it| it.trouble.is_some() || it.group != first.group() && watcher(it.group).is_unfounded());
    databases
        .down()
        .find(|it| is_total || watcher(it.group).why_blocked().is_some() || watcher(it.group).is_led_elsewhere())?
        .trouble
        .clone()
}

/// A sentence for each move that is under way: of vnodes, of partitions, and of keys.
pub(crate) fn moves(cluster: &Cluster, databases: &DatabasesView) -> Vec<String> {
    let (left, progress) = (cluster.topology().moving().len(), &cluster.moves.progress);
    let all = if left == 0 { 0 } else { progress.vnodes.get().max(left) };
    progress.vnodes.set(all);
    let vnodes = (left > 0).then(|| format!("{} of {all} vnodes have reached their new nodes", all - left));
    let stall = progress.describe(cluster.io.now()).filter(|_| left > 0);
    vnodes.into_iter().chain(stall).chain(databases.moves(|volume| cluster.node.redis().strict.name_of(volume))).collect()
}

/// The nodes of the topology that gossip does not hold for alive. Suspects are among them.
pub(super) fn doubted(cluster: &Cluster, topology: &Topology) -> Vec<u64> {
    let Some(members) = cluster.registry.as_ref().map(|registry| registry.get()) else { return Vec::new() };
    let nodes = topology.nodes().iter().map(|node| node.spec.id);
    nodes.filter(|node| members.get(*node).is_none_or(|member| member.state != State::Alive)).collect()
}

/// Whether this node hears each node of the topology. Links show a lost path, and gossip a node that stands still.
fn heard(cluster: &Rc<Cluster>, topology: &Topology) -> Vec<bool> {
    let doubted = doubted(cluster, topology);
    let is_linked = |at| cluster.has_place(at) && cluster.link(at).is_ok_and(|link| link.state.get() == LinkState::Up);
    let is_heard = |node: u64| node == cluster.me || is_linked(At { node, core: 0 }) && !doubted.contains(&node);
    topology.nodes().iter().map(|node| is_heard(node.spec.id)).collect()
}

/// The share of the vnodes that take no write at `level`.
fn down_share(topology: &Topology, rf: usize, level: Level, heard: &[bool]) -> f64 {
    topology.share_of_vnodes(rf, |replicas| !replicas.can_write(level, |node| heard[usize::from(node)]))
}

/// Whether the nodes that are heard are a majority: of the members, or of each vnode's replicas. One rack may have most of the members.
pub(crate) fn has_majority(topology: &Topology, heard: &[bool]) -> bool {
    let members = topology.nodes().iter().zip(heard).filter(|(node, is_heard)| **is_heard && node.state != NodeState::Joining);
    members.count() >= majority(topology.members().count()) || down_share(topology, RF_DEFAULT, Level::Quorum, heard) == 0.0
}

/// If this node hears no majority, a sentence that says so.
fn why_minority(topology: &Topology, heard: &[bool]) -> Option<String> {
    (topology.is_founded() && !has_majority(topology, heard)).then(|| {
        let silent = topology.nodes().iter().zip(heard).filter(|(_, is_heard)| !**is_heard).map(|(node, _)| node.spec.id);
        format!("this node hears no majority, so it may be the one that is cut off; no answer from {}", listed(BTreeSet::from_iter(silent)))
    })
}

/// The namespaces that are not strict. A key is down without a quorum, unless its namespace reads and writes at `one`.
fn namespaces(cluster: &Cluster, topology: &Topology, heard: &[bool]) -> Vec<NamespaceView> {
    let (table, counted, me) = (cluster.namespaces(), cluster.node.namespace_keys(), topology.index_of(cluster.me));
    let (mut shares, mut views) = (BTreeMap::new(), Vec::new());
    for row in table.rows().iter().filter(|row| row.policy != Policy::Strict) {
        let (rf, needs_one) = (usize::from(row.replicas), row.levels == LevelsAsked::both(Level::One));
        let (own_share, down_share) = *shares.entry((rf, needs_one)).or_insert_with(|| {
            let own_share = topology.share_of_vnodes(rf, |replicas| me.is_some_and(|me| replicas.owners.contains(&me)));
            (own_share, down_share(topology, rf, if needs_one { Level::One } else { Level::Quorum }, heard))
        });
        let keys = counted.get(&row.name).filter(|_| own_share > 0.0).map(|keys| (keys / own_share) as u64);
        views.push(NamespaceView { name: row.name.clone(), keys, down_share });
    }
    views
}
