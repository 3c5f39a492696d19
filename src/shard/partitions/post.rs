//! Letters between the cores of different nodes. All letters of a turn for one core leave as one message, and nothing answers it.
//!
//! Idle groups are silent. Instead each core asks every core that it may share groups with for a lease, four times a second. That is also
//! its heartbeat.

use super::Partitions;
use super::fitness::Fitness;
use super::question::{LETTERS, errand};
use crate::replica::cluster::Cluster;
use crate::replica::links::{At, Link};
use crate::replica::requests::NOBODY;
use ringkv_base::codec::{Malformed, Reader, put_varint};
use ringkv_base::record::core_of;
use ringkv_base::time::Mono;
use ringkv_cluster::coordinator::Planted;
use ringkv_cluster::lease::{GRANTED, Generation, Leases};
use ringkv_cluster::raft::codec::{Envelope, put_envelope, read_envelope};
use ringkv_cluster::raft::message::NodeId;
use ringkv_wire::peer::Message;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

pub(crate) const BEAT_EVERY: Duration = Duration::from_millis(GRANTED.as_millis() as u64 / 4);
/// A message takes no further letter from this size on.
const MESSAGE_BYTES: usize = 256 * 1024;

/// What is known of another core.
#[derive(Default)]
struct Peer {
    /// For how long it has said nothing. Time in which this core stood still does not count.
    quiet: Duration,
    fitness: Fitness,
    /// Its node's port for Redis Cluster clients; 0: none.
    port: u16,
    /// Which of its starts it is in; 0: not known.
    start: u32,
}

/// See the module.
pub(crate) struct Post {
    pub leases: RefCell<Leases>,
    /// By `name_of`.
    peers: RefCell<BTreeMap<u64, Peer>>,
    outboxes: RefCell<BTreeMap<(NodeId, u16), Vec<u8>>>,
    /// A core has fallen silent, is back, or has changed its mind about leading.
    pub has_news: Cell<bool>,
}

impl Post {
    pub(crate) fn new(now: Mono) -> Post {
        let (peers, outboxes, has_news) = Default::default();
        Post { leases: RefCell::new(Leases::new(now, 0, true)), peers, outboxes, has_news }
    }

    /// There are other cores, and all are silent.
    pub(super) fn hears_nobody(&self) -> bool {
        let peers = self.peers.borrow();
        !peers.is_empty() && peers.values().all(|peer| peer.quiet >= GRANTED)
    }

    /// So much time has passed.
    pub(crate) fn pass(&self, time: Duration) {
        for peer in self.peers.borrow_mut().values_mut().filter(|peer| peer.quiet < GRANTED) {
            peer.quiet += time;
            self.has_news.update(|has_news| has_news || peer.quiet >= GRANTED);
        }
    }
}

/// One number for a core of a node. Ids of nodes have 16 bits.
fn name_of(at: At) -> u64 {
    at.node << u16::BITS | u64::from(at.core)
}

impl Partitions {
    /// The core that has a vnode at another node.
    pub(super) fn core_at(&self, node: NodeId, vnode: u32) -> At {
        At { node, core: self.cluster.as_ref().and_then(|cluster| cluster.core_of_vnode(node, vnode)).unwrap_or(u16::MAX) }
    }

    fn heard<R>(&self, node: NodeId, vnode: u32, look: impl FnOnce(&Peer) -> R) -> Option<R> {
        self.post.peers.borrow().get(&name_of(self.core_at(node, vnode))).filter(|peer| peer.quiet < GRANTED).map(look)
    }

    /// Whether a node's replica of a vnode of this core is alive.
    pub(super) fn hears(&self, node: NodeId, vnode: u32) -> bool {
        node == self.me || self.heard(node, vnode, |_| ()).is_some()
    }

    /// What that replica's core says of itself. None: it is silent.
    pub(super) fn fitness_of(&self, node: NodeId, vnode: u32) -> Option<Fitness> {
        if node == self.me { Some(self.health.fitness.get()) } else { self.heard(node, vnode, |peer| peer.fitness) }
    }

    /// It is alive, and would lead.
    pub(super) fn is_willing(&self, node: NodeId, vnode: u32) -> bool {
        self.fitness_of(node, vnode) == Some(Fitness::Well)
    }

    /// The port for Redis Cluster clients of a node that is alive and has one.
    pub(crate) fn port_of(&self, node: NodeId) -> Option<u16> {
        self.offer_of(node).map(|(port, _)| port)
    }

    /// That port, and whether the node wants to lead nothing.
    pub(super) fn offer_of(&self, node: NodeId) -> Option<(u16, bool)> {
        let (peers, cores) = (self.post.peers.borrow(), name_of(At { node, core: 0 })..=name_of(At { node, core: u16::MAX }));
        let heard = || peers.range(cores).find(|(_, peer)| peer.quiet < GRANTED).map(|(_, peer)| (peer.port, peer.fitness));
        if node == self.me { Some((self.node.announced_slots_port(), self.health.fitness.get())) } else { heard() }
            .filter(|(port, _)| *port != 0)
            .map(|(port, fitness)| (port, fitness != Fitness::Well))
    }

    /// The port that a node named last, and whether all its cores have fallen silent since. None: no heartbeat of it is expected yet.
    pub(super) fn last_heard(&self, node: NodeId) -> Option<(u16, bool)> {
        let (peers, cores) = (self.post.peers.borrow(), name_of(At { node, core: 0 })..=name_of(At { node, core: u16::MAX }));
        peers.range(cores).map(|(_, peer)| peer).min_by_key(|peer| peer.quiet).map(|peer| (peer.port, peer.quiet >= GRANTED))
    }

    /// The era of this core's promise to the leader of a vnode.
    pub(super) fn vouches(&self, leader: NodeId, vnode: u32) -> Option<Generation> {
        self.post.leases.borrow().granted_to(self.io.read_clock(), name_of(self.core_at(leader, vnode)))
    }

    /// As `Leases::lets_vote`.
    pub(super) fn lets_vote(&self, vnode: u32, follows: Option<NodeId>, candidate: NodeId) -> bool {
        let name = |node| name_of(self.core_at(node, vnode));
        self.post.leases.borrow().lets_vote(self.io.read_clock(), follows.map(name), name(candidate))
    }

    /// No other node can have become the leader by now.
    pub(super) fn has_lease(&self, vnode: u32, state: &super::replica::State) -> bool {
        let (leases, name) = (self.post.leases.borrow(), |node| name_of(self.core_at(node, vnode)));
        let holds = state.lead.as_ref().is_some_and(|lead| lead.vouchers.may_read_by(self.io.read_clock(), &leases, &state.group, name));
        holds || self.is_planted(Planted::PartitionIgnoresLease)
    }

    pub(super) fn send_letter(&self, to: NodeId, vnode: u32, letter: &Envelope) {
        self.post_letter(self.core_at(to, vnode), vnode, letter);
    }

    /// What every message says of its sender, before its letters.
    fn put_heartbeat(&self, out: &mut Vec<u8>) {
        let (fitness, port) = (self.health.fitness.get(), self.node.announced_slots_port());
        [self.me, self.core().into(), fitness as u64, port.into()].into_iter().for_each(|number| put_varint(out, number));
    }

    /// A message without letters.
    pub(super) fn heartbeat(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.put_heartbeat(&mut out);
        out
    }

    fn post_letter(&self, at: At, vnode: u32, letter: &Envelope) {
        let Some(cluster) = &self.cluster else { return };
        let mut outboxes = self.post.outboxes.borrow_mut();
        let out = outboxes.entry((at.node, at.core)).or_default();
        if out.is_empty() {
            out.extend(errand(LETTERS));
            self.put_heartbeat(out);
        }
        put_varint(out, vnode.into());
        let start = out.len() + size_of::<u32>();
        out.resize(start, 0);
        put_envelope(out, letter);
        let len = (out.len() - start) as u32;
        out[start - size_of::<u32>()..start].copy_from_slice(&len.to_le_bytes());
        if out.len() >= MESSAGE_BYTES {
            send(cluster, at, &std::mem::take(out));
        }
    }

    /// Gives the letters of this turn to the links.
    pub(super) fn flush_letters(&self) {
        let Some(cluster) = &self.cluster else { return };
        for (&(node, core), out) in self.post.outboxes.borrow_mut().iter_mut().filter(|(_, out)| !out.is_empty()) {
            send(cluster, At { node, core }, out);
            out.clear();
        }
    }

    /// Asks all cores that may share groups with this one for a lease.
    pub(super) fn beat(&self) {
        let Some(cluster) = &self.cluster else { return };
        let (topology, mut known) = (cluster.topology(), self.post.peers.take());
        let ask = Envelope::Ask { ask: self.post.leases.borrow().ask(self.io.read_clock()), wall_ms: 0 };
        for node in topology.nodes().iter().map(|node| node.spec.id).filter(|node| *node != self.me) {
            // Vnodes go round the cores of both nodes, so the first few of this core meet all.
            let vnodes = (u32::from(self.core())..self.node.vnodes).step_by(self.node.cores.into()).take(cluster.cores_of(node).into());
            for at in vnodes.map(|vnode| self.core_at(node, vnode)) {
                self.post.peers.borrow_mut().entry(name_of(at)).or_insert_with(|| {
                    self.post_letter(at, 0, &ask);
                    known.remove(&name_of(at)).unwrap_or_default()
                });
            }
        }
        // Nodes that have left, and cores that their nodes have no more.
        self.post.has_news.update(|has_news| has_news || !known.is_empty());
    }

    /// A message from another core.
    pub(super) fn take_letters(&self, mut reader: Reader<'_>) -> Result<(), Malformed> {
        let from = At { node: reader.varint()?, core: reader.varint()? as u16 };
        let (fitness, port) = (Fitness::from_number(reader.varint()?), reader.varint()? as u16);
        // A core that cannot be answered counts as silent, and gets no lease. Otherwise a deaf leader would keep its followers.
        let is_reached = self.cluster.as_ref().is_some_and(|cluster| link_to(cluster, from).is_some());
        if is_reached && let Some(peer) = self.post.peers.borrow_mut().get_mut(&name_of(from)) {
            self.post.has_news.update(|has_news| has_news || peer.quiet >= GRANTED || peer.fitness != fitness);
            *peer = Peer { quiet: Duration::ZERO, fitness, port, start: peer.start };
        }
        while !reader.is_empty() {
            let (vnode, len) = (reader.varint()?, reader.u32()?);
            match read_envelope(reader.take(len as usize)?)? {
                Envelope::Ask { ask, .. } => {
                    self.note_start(from, ask.start);
                    if is_reached {
                        let grant = self.post.leases.borrow_mut().on_ask(self.io.read_clock(), name_of(from), ask);
                        self.post_letter(from, 0, &Envelope::Grant(grant));
                    }
                }
                Envelope::Grant(grant) => self.post.leases.borrow_mut().on_grant(self.io.read_clock(), name_of(from), grant),
                // Both nodes must agree on the cores that have the group, or their leases would not cover it.
                Envelope::Raft { generation, message } if self.is_here(vnode) && self.core_at(from.node, vnode as u32) == from => {
                    self.hear(&self.meet(vnode as u32), from.node, generation, message);
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// A core that has restarted leads nothing, however short it was away.
    fn note_start(&self, at: At, start: u32) {
        let before = self.post.peers.borrow_mut().get_mut(&name_of(at)).map(|peer| std::mem::replace(&mut peer.start, start));
        if before.is_some_and(|before| before != start) {
            self.post.has_news.set(true);
            for replica in self.all_replicas().iter().filter(|replica| self.core_at(at.node, replica.token_range.vnode) == at) {
                self.drive(replica, |group, _| group.on_silent(at.node));
            }
        }
    }

    /// Whether this core has a vnode of that number.
    pub(super) fn is_here(&self, vnode: u64) -> bool {
        vnode < u64::from(self.node.vnodes) && core_of(vnode as u32, self.node.cores) == self.core()
    }
}

fn link_to(cluster: &Rc<Cluster>, at: At) -> Option<Rc<Link>> {
    if cluster.has_place(at) { cluster.link(at).ok() } else { None }
}

/// Without a link the letters are lost. Groups repeat what matters.
fn send(cluster: &Rc<Cluster>, at: At, bytes: &[u8]) {
    if let Some(link) = link_to(cluster, at) {
        cluster.say(&link, NOBODY, cluster.head(cluster.io.now(), None), &Message::Errand { bytes });
    }
}
