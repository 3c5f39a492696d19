//! Core 0 watches whether its node can serve as a part of the cluster, and leaves the result in `ringkv_runtime::health`.
//!
//! A failover must not take the remaining nodes out of a load balancer. So a healthy node turns unhealthy only when the trouble has lasted.
//! An unhealthy one, as every node is at its start, turns healthy only when it hears a majority and knows a leader.

use super::cluster::Cluster;
use crate::metadata::vitals::Poller;
use crate::repair::mend::needs_copy_of;
use ringkv_base::limits::{RF_DEFAULT, RF_MAX};
use ringkv_base::time::Mono;
use ringkv_cluster::coordinator::Planted;
use ringkv_cluster::gossip::member::State;
use ringkv_cluster::groups::databases::Placement;
use ringkv_cluster::quorum::majority;
use ringkv_cluster::topology::decide::acceptors;
use ringkv_cluster::topology::takeover::all_takers;
use ringkv_cluster::topology::words;
use ringkv_cluster::topology::{Change, NodeState, Topology};
use ringkv_conflict::policy::Policy;
use ringkv_peers::links::{At, LinkState};
use ringkv_peers::view::{DatabasesView, NamespaceView};
use ringkv_peers::watcher::{LeaderWatcher, listed};
use ringkv_runtime::health::{Ailment, Cause, Members, Standing};
use ringkv_runtime::upkeep::comparisons_left;
use ringkv_runtime::vitals::Vitals;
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
    let (mut poller, mut log) = (Poller::default(), Log::default());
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
        let vitals = cluster.node.all_vitals(&cluster.io);
        judge_keys(&cluster, &topology, &heard, &vitals, &mut databases);
        log.look(&cluster, &vitals, &databases);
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

/// What the log has said last.
#[derive(Default)]
struct Log {
    has_refused_keys: bool,
    is_catching_up: bool,
}

impl Log {
    fn look(&mut self, cluster: &Cluster, vitals: &BTreeMap<u64, Vitals>, view: &DatabasesView) {
        if std::mem::replace(&mut self.has_refused_keys, view.has_refused_keys) != view.has_refused_keys {
            let line = if view.has_refused_keys { "some keys are refused; ringkv cluster status says why" } else { "no keys are refused" };
            cluster.node.warn(line);
        }
        let is_behind = comparisons_left(cluster.me, vitals) != Some(0);
        if vitals.len() > 1 && std::mem::replace(&mut self.is_catching_up, is_behind) && !is_behind {
            cluster.node.warn("this node has caught up with the others");
        }
    }
}

/// Fills in which keys are not served. A node that refuses writes counts like one that is not heard.
pub(crate) fn judge_keys(cluster: &Cluster, topology: &Topology, heard: &[bool], vitals: &BTreeMap<u64, Vitals>, view: &mut DatabasesView) {
    let upkeep = |node: u64| vitals.get(&node)?.upkeep.as_ref().filter(|_| !Planted::StatusTrustsAnswers.is_in(cluster.planted));
    let nodes = || topology.nodes().iter().zip(heard).map(|(node, is_heard)| (upkeep(node.spec.id).filter(|_| *is_heard), *is_heard));
    let serving =
        Vec::from_iter(nodes().map(|(upkeep, is_heard)| is_heard && upkeep.is_none_or(|it| !it.refuses_writes || it.has_sound_cores)));
    if topology.is_founded() && (serving.contains(&false) || view.down().next().is_some()) {
        view.namespaces = namespaces(cluster, topology, &serving);
    }
    view.has_refused_keys = nodes().any(|(upkeep, _)| upkeep.is_some_and(|it| it.obstacle.is_some()))
        || serving != heard && down_share(topology, RF_DEFAULT, Level::Quorum, &serving) > 0.0;
}

/// Advice if dead nodes hold changes up. Without a majority of the members nothing is decided, and so no move is cancelled either.
pub(crate) fn advice_on_dead(cluster: &Cluster, topology: &Topology, vitals: &BTreeMap<u64, Vitals>) -> Option<String> {
    let (alive, dead): (Vec<u64>, Vec<u64>) = acceptors(topology).into_iter().partition(|node| cluster.is_alive(*node));
    if !topology.is_founded() || alive.len() >= majority(alive.len() + dead.len()) {
        return waits_for_dead(cluster, topology, vitals);
    }
    let ids: String = dead.iter().map(|node| format!(" {node}")).collect();
    Some(format!(
        "too few members answer to decide a change: start or reach them; if their disks are gone, see ringkv cluster plan lost{ids}"
    ))
}

/// Advice for a move that needs a node that has died since it began.
fn waits_for_dead(cluster: &Cluster, topology: &Topology, vitals: &BTreeMap<u64, Vitals>) -> Option<String> {
    let only_copy = |vnode| Some(topology.replicas(vnode, 1)).filter(|it| it.pending.is_some()).map(|it| it.owners[0]);
    let sources =
        topology.moving().take_while(|_| cluster.ring.has_singles()).filter_map(only_copy).filter(|at| !topology.is_replaced(*at));
    let needed = topology.moving().flat_map(|vnode| all_takers(topology, vnode));
    let mut needed = BTreeSet::from_iter(needed.chain(sources.map(|at| topology.nodes()[usize::from(at)].spec.id)));
    for group in topology.moving().filter_map(|vnode| Placement::of_vnode(topology, vnode)) {
        needed.extend(group.newcomers());
    }
    let last_flip = Change::MoveDone { vnodes: topology.moving().collect() };
    if topology.moving().len() > 0 && cluster.check_majorities(topology, &last_flip).is_err() {
        needed.extend(topology.members().map(|node| node.spec.id));
    }
    let waits = |dead| format!("the move waits for node {dead}, which is down: start it, or say ringkv cluster cancel");
    if let Some(dead) = needed.into_iter().find(|node| !cluster.is_alive(*node)) {
        return Some(waits(dead) + " and repeat the change");
    }
    // A group that a cancelled move has taken away from a dead owner cannot go back.
    let learners = vitals.values().filter_map(|it| it.upkeep.as_ref()).flat_map(|it| it.learners.iter().copied());
    let is_needed = |node: &u64| crate::moves::awaited_groups(cluster, topology).any(|group| group.destination.contains(node));
    if let Some(dead) = learners.filter(|node| !cluster.is_alive(*node)).find(is_needed) {
        return Some(waits(dead) + ", replace that node or let it leave, and repeat the change");
    }
    // Other damage may need the dead nodes that are leaving now, so all must go in one change.
    let dead = awaited_for_damage(cluster, topology, vitals)?;
    let leaving = topology.nodes().iter().filter(|node| node.state == NodeState::Leaving).map(|node| node.spec.id);
    let others: String = leaving.filter(|node| !cluster.is_alive(*node)).map(|node| format!(" {node}")).collect();
    Some(format!("{} and then ringkv cluster leave {dead}{others}", waits(dead)))
}

/// A dead node whose copy another owner of a moving vnode needs to mend its damage. A damaged owner hands nothing over, and the dead node
/// cannot be removed during the move.
fn awaited_for_damage(cluster: &Cluster, topology: &Topology, vitals: &BTreeMap<u64, Vitals>) -> Option<u64> {
    let is_awaited = |dead: &u64| {
        let obstacle = Some(needs_copy_of(*dead));
        let mut damaged = vitals.iter().filter(|(_, it)| it.upkeep.as_ref().is_some_and(|upkeep| upkeep.obstacle == obstacle));
        damaged.any(|(node, _)| topology.moving().any(|vnode| topology.owns(*node, vnode, RF_MAX) && topology.owns(*dead, vnode, RF_MAX)))
    };
    let staying = topology.nodes().iter().filter(|node| node.state == NodeState::Member).map(|node| node.spec.id);
    staying.filter(|node| !cluster.is_alive(*node)).find(is_awaited)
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
    let vnodes = (left > 0).then(|| match cluster.topology().resize() {
        Some(resize) => {
            let name = cluster.namespaces().get(resize.namespace).map_or_else(|| resize.namespace.to_string(), |row| row.name.clone());
            format!("namespace {name} changes from {} to {} replicas, when all its vnodes are copied", resize.from, resize.to)
        }
        None => format!("{} of {all} vnodes have reached their new nodes", all - left),
    });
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
pub(crate) fn heard(cluster: &Rc<Cluster>, topology: &Topology) -> Vec<bool> {
    let doubted = doubted(cluster, topology);
    let is_linked = |at| cluster.ring.has_place(at) && cluster.link(at).is_ok_and(|link| link.state.get() == LinkState::Up);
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
        let (rf, needs_one) = (cluster.ring.rf_in(topology, row.id), row.levels == LevelsAsked::both(Level::One));
        let (own_share, down_share) = *shares.entry((rf, needs_one)).or_insert_with(|| {
            let own_share = topology.share_of_vnodes(rf, |replicas| me.is_some_and(|me| replicas.owners.contains(&me)));
            (own_share, down_share(topology, rf, if needs_one { Level::One } else { Level::Quorum }, heard))
        });
        let keys = counted.get(&row.name).filter(|_| own_share > 0.0).map(|keys| (keys / own_share) as u64);
        views.push(NamespaceView { name: row.name.clone(), keys, down_share });
    }
    views
}
