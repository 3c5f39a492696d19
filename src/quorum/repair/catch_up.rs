//! Compares the replicas of namespaces with a conflict policy at once when they may have missed writes.
//!
//! Their writes are acknowledged by one replica, and reads trust one. Hints are lost in a crash and know nothing of later owners, and the
//! background repair takes minutes for a round. So a core compares the vnodes in which it has data with their other owners: all of them
//! when it starts, those of a node that goes or comes back, and those that move. `cluster::catch_up` gives the order.

use crate::cluster::Cluster;
use crate::repair::Comparison;
use crate::repair::trees::{Events, PEER_COMPARISONS, Peer};
use ringkv_base::record::{NamespaceId, core_of};
use ringkv_cluster::coordinator::Planted;
use ringkv_cluster::repair::catch_up::Due;
use ringkv_cluster::repair::plan::Pair;
use ringkv_io::Class;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// Events within this time are handled together.
const GATHER: Duration = Duration::from_millis(50);
/// How often a backlog that pauses, or whose node is down, is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// A comparison may send this much before its rate counts. Most need less, and never wait.
const FREE_BYTES: usize = 16 * 1024;

/// Begins to catch up when the core starts.
pub(crate) fn start(cluster: &Rc<Cluster>) {
    cluster.repair.catch_up.is_on.set(!Planted::RepairOff.is_in(cluster.planted));
    cluster.catch_up_after_move(0);
}

impl Cluster {
    /// A node has gone or come back.
    pub(crate) fn catch_up_around(self: &Rc<Cluster>, node: u64) {
        note(self, |events| _ = events.nodes.insert(node));
    }

    /// The owners have changed in the vnodes of this epoch and later ones.
    pub(crate) fn catch_up_after_move(self: &Rc<Cluster>, epoch: u64) {
        note(self, |events| events.moved_from = Some(events.moved_from.map_or(epoch, |known| known.min(epoch))));
    }
}

fn namespaces(cluster: &Cluster) -> Vec<NamespaceId> {
    cluster.namespaces().rows().iter().map(|row| row.id).filter(|id| cluster.is_merging(*id)).collect()
}

fn lives(cluster: &Cluster) -> bool {
    !cluster.io.is_shutting_down() && !cluster.is_closing()
}

fn note(cluster: &Rc<Cluster>, event: impl FnOnce(&mut Events)) {
    let catch_up = &cluster.repair.catch_up;
    if !catch_up.is_on.get() || namespaces(cluster).is_empty() {
        return;
    }
    let mut events = catch_up.events.borrow_mut();
    if events.is_none() {
        drop(cluster.io.spawn(Class::Background, fill_backlogs(cluster.clone())));
    }
    event(events.get_or_insert_default());
}

async fn fill_backlogs(cluster: Rc<Cluster>) {
    cluster.io.sleep(GATHER).await;
    let Events { nodes, moved_from } = cluster.repair.catch_up.events.take().unwrap_or_default();
    let topology = cluster.topology();
    let mut by_peer = BTreeMap::<u64, Vec<Due>>::new();
    for namespace in namespaces(&cluster) {
        for vnode in (0..topology.vnodes()).filter(|vnode| core_of(*vnode, cluster.node.cores) == cluster.core()) {
            if cluster.io.slice_is_over() {
                cluster.io.yield_now().await;
            }
            let Some(newest) = cluster.engine.newest_version(namespace, vnode) else { continue };
            let roster = cluster.ring.roster(namespace, cluster.first_token(vnode));
            // An owner that stays compares when the move is over. One that goes has to do it before.
            let pending = topology.replicas(vnode, cluster.ring.rf(namespace)).pending;
            let stays = pending.zip(topology.index_of(cluster.me)).is_some_and(|(pending, me)| pending.contains(&me));
            let has_moved = !stays && moved_from.is_some_and(|epoch| topology.epoch_of(vnode) >= epoch);
            if roster.owners().contains(&cluster.me) && (has_moved || roster.nodes().iter().any(|node| nodes.contains(node))) {
                for peer in roster.owners().iter().filter(|node| **node != cluster.me) {
                    by_peer.entry(*peer).or_default().push(Due { newest, namespace, vnode });
                }
            }
        }
    }
    for (node, due) in by_peer {
        let peer = cluster.repair.catch_up.peers.borrow_mut().entry(node).or_default().clone();
        peer.backlog.borrow_mut().add(due);
        for _ in peer.workers.replace(PEER_COMPARISONS)..PEER_COMPARISONS {
            drop(cluster.io.spawn(Class::Background, work_off(cluster.clone(), node, peer.clone())));
        }
    }
}

/// Compares with one node until its backlog is empty, or it has left the cluster.
async fn work_off(cluster: Rc<Cluster>, node: u64, peer: Rc<Peer>) {
    while lives(&cluster) && !peer.backlog.borrow().is_empty() && cluster.topology().index_of(node).is_some() {
        let next = if cluster.is_alive(node) { peer.backlog.borrow_mut().next(cluster.io.now()) } else { None };
        let Some(due) = next else {
            cluster.io.sleep(LOOK_EVERY).await;
            continue;
        };
        if compare(&cluster, Pair { namespace: due.namespace, vnode: due.vnode, peer: node }).await {
            peer.backlog.borrow_mut().succeeded();
        } else {
            peer.backlog.borrow_mut().failed(cluster.io.now(), due);
        }
        cluster.io.yield_now().await;
    }
    peer.workers.update(|workers| workers - 1);
    if peer.workers.get() == 0 {
        cluster.repair.catch_up.peers.borrow_mut().remove(&node);
    }
}

/// False: it has to be repeated.
async fn compare(cluster: &Rc<Cluster>, pair: Pair) -> bool {
    let _place = cluster.repair.catch_up.places.take(1).await;
    let roster = cluster.ring.roster(pair.namespace, cluster.first_token(pair.vnode));
    if ![cluster.me, pair.peer].iter().all(|node| roster.owners().contains(node)) {
        return true;
    }
    let Some(comparison) = Comparison::new(cluster, pair) else { return false };
    Comparison { free_bytes: FREE_BYTES, ..comparison }.run(None).await.is_ok()
}
