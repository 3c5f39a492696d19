//! Which nodes and cores serve a key.
//!
//! A hello names the nodes, and the first owner of each vnode. Routes add racks, replicas and leaders. A client that does not follow the
//! ring sees one node, whichever answers at its addresses.

use super::LinkId;
use super::health::Health;
use crate::answer::{NamespaceInfo, ServerInfo};
use crate::request::ClientConfig;
use arrayvec::ArrayVec;
use ringkv_base::map::{Map, Set};
use ringkv_base::record::{NamespaceId, core_of, token_of, vnode_of};
use ringkv_base::time::Mono;
use ringkv_wire::command::{Level, LevelsAsked};
use ringkv_wire::commands::Commands;
use ringkv_wire::routes::{NamespaceKind, Partition, Routes};

const SEATS_MAX: usize = 8;
const HEAD_LEN: usize = 4;
/// The slots of Redis Cluster. A token begins with its key's slot.
const SLOTS: u32 = 16_384;

/// A core of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Seat {
    pub node: u64,
    pub core: u16,
}

/// The seats that serve a request, best first.
pub(super) type Seats = ArrayVec<Seat, SEATS_MAX>;

/// Where a request belongs. Each try looks the seats up again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// The answer depends on the node, so another one is asked only after this one has failed.
    Only(u64),
    /// Any node will do, and this one comes first.
    Any(u64),
    /// Any replica of a vnode. `is_near`: the client's rack comes first. `is_one`: a read asks only that replica.
    Vnode { namespace: NamespaceId, vnode: u32, is_near: bool, is_one: bool },
    /// The leader of a partition.
    Leader(u16),
    /// Any replica of a partition. `turn` spreads the keys over them.
    Replica { partition: u16, turn: u32 },
}

#[derive(Debug, Default)]
pub(super) struct Node {
    /// `host:port`.
    pub address: String,
    /// The connection to each core.
    pub links: Vec<Option<LinkId>>,
    pub health: Health,
    /// The other nodes consider it dead.
    is_reported_dead: bool,
    is_near: bool,
}

impl Node {
    pub(super) fn is_suspect(&self, now: Mono) -> bool {
        self.is_reported_dead || self.health.is_avoided(now)
    }
}

/// The state of the requests for routes.
#[derive(Default)]
pub(super) struct Refresh {
    pub open: u8,
    pub asked_at: Option<Mono>,
    pub digest: u64,
    /// The node to ask soon, because the routes seem stale.
    pub wanted_from: Option<u64>,
}

#[derive(Default)]
pub(super) struct Topology {
    pub server: Option<ServerInfo>,
    pub routes: Option<Routes>,
    /// The head of each preference list in `routes`, padded with `u16::MAX`. Each list there would cost a request two cache misses.
    heads: Vec<[u16; HEAD_LEN]>,
    pub commands: Option<Commands>,
    pub refresh: Refresh,
    pub nodes: Map<u64, Node>,
    /// The node for commands without keys.
    pub home: u64,
    /// The client connects to several nodes.
    pub is_cluster: bool,
    pub follows_ring: bool,
    is_single: bool,
    has_one_seat: bool,
    rack: Option<String>,
    /// Namespaces whose own read level is `one`.
    read_at_one: Set<NamespaceId>,
}

fn is_one(level: Level) -> bool {
    matches!(level, Level::One | Level::Exactly(1))
}

impl Topology {
    pub(super) fn new(config: &ClientConfig, rack: Option<String>) -> Topology {
        let is_single = config.single_connection;
        Topology { follows_ring: config.follow_ring && !is_single, is_single, rack, ..Topology::default() }
    }

    /// All nodes say the same of an epoch. But a lone node may have restarted, and a node may have learned new addresses.
    fn is_news(&self, told: &ServerInfo) -> bool {
        let Some(known) = &self.server else { return true };
        let is_revised = !self.is_cluster || told.node_id == known.node_id && told.nodes != known.nodes;
        told.cluster_id != known.cluster_id || told.epoch > known.epoch || told.epoch == known.epoch && is_revised
    }

    /// No other node was heard lately. The cluster may have been founded again meanwhile, with the same id and an earlier epoch.
    pub(super) fn allow_earlier_epoch(&mut self, told: &ServerInfo) {
        let of_routes = self.routes.as_ref().map_or(0, |routes| routes.epoch);
        if let Some(known) = self.server.as_mut().filter(|known| !told.owners.is_empty() && told.epoch < known.epoch.max(of_routes)) {
            known.epoch = 0;
            self.routes.iter_mut().for_each(|routes| routes.epoch = 0);
            self.refresh.digest = 0;
        }
    }

    /// Takes a hello. If its list of nodes is inconsistent, only its sender is used.
    pub(super) fn take_hello(&mut self, told: ServerInfo) {
        self.take_levels(&told.namespaces);
        if !self.is_news(&told) {
            return;
        }
        if self.server.as_ref().is_some_and(|known| known.cluster_id != told.cluster_id) {
            self.routes = None;
        }
        let is_sound = told.owners.len() == told.vnodes as usize
            && told.owners.iter().all(|&owner| usize::from(owner) < told.nodes.len())
            && told.nodes.iter().all(|node| node.cores > 0 && node.port > 0);
        let is_member = told.nodes.iter().any(|node| node.id == told.node_id);
        let was_cluster = self.is_cluster;
        self.is_cluster = self.follows_ring && is_sound && (was_cluster || is_member && told.nodes.len() > 1);
        if self.is_cluster {
            self.home = if is_member { told.node_id } else { told.nodes[0].id };
            told.nodes.iter().for_each(|node| self.set_node(node.id, &node.host, node.port, node.cores));
        } else {
            // Behind a load balancer, each connection may reach another node. They all count as the first one.
            self.home = if was_cluster || self.server.is_none() { told.node_id } else { self.home };
            self.set_node(self.home, "", 0, if self.is_single { 1 } else { told.cores });
        }
        if self.routes.as_ref().is_none_or(|routes| routes.epoch < told.epoch) {
            self.refresh.wanted_from = Some(self.home);
        }
        self.has_one_seat = !self.is_cluster && (self.is_single || told.cores == 1);
        self.server = Some(told);
        self.drop_former_nodes();
    }

    pub(super) fn take_levels(&mut self, namespaces: &[NamespaceInfo]) {
        for row in namespaces {
            if row.levels.read.is_some_and(is_one) {
                self.read_at_one.insert(row.id);
            } else {
                self.read_at_one.remove(&row.id);
            }
        }
    }

    pub(super) fn take_routes(&mut self, routes: Routes, digest: u64) {
        if self.is_cluster && self.routes.as_ref().is_some_and(|known| known.epoch > routes.epoch) {
            return;
        }
        let is_ahead = self.is_cluster && self.server.as_ref().is_some_and(|server| server.epoch < routes.epoch);
        for told in &routes.nodes {
            if is_ahead && told.cores > 0 {
                self.set_node(told.id, &told.host, told.port, told.cores);
            }
            if let Some(node) = self.nodes.get_mut(&told.id) {
                (node.is_near, node.is_reported_dead) = (self.rack.as_ref() == Some(&told.rack), !told.is_alive);
            }
        }
        self.heads = routes.vnodes.iter().map(|list| std::array::from_fn(|at| list.get(at).copied().unwrap_or(u16::MAX))).collect();
        (self.routes, self.refresh.digest) = (Some(routes), digest);
        self.drop_former_nodes();
    }

    fn set_node(&mut self, id: u64, host: &str, port: u16, cores: u16) {
        let node = self.nodes.entry(id).or_default();
        node.address = if host.contains(':') && !host.starts_with('[') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        node.links.resize(usize::from(cores), None);
    }

    fn drop_former_nodes(&mut self) {
        let Some(server) = &self.server else { return };
        let members: Set<u64> = match &self.routes {
            _ if !self.is_cluster => Set::from_iter([self.home]),
            Some(routes) if routes.epoch > server.epoch => routes.nodes.iter().map(|node| node.id).collect(),
            _ => server.nodes.iter().map(|node| node.id).collect(),
        };
        self.nodes.retain(|id, _| members.contains(id));
    }

    /// The entry for a seat's connection. `None`: the node or the core is gone.
    pub(super) fn slot(&mut self, seat: Seat) -> Option<&mut Option<LinkId>> {
        self.nodes.get_mut(&seat.node)?.links.get_mut(usize::from(seat.core))
    }

    pub(super) fn is_lone_node(&self) -> bool {
        self.server.as_ref().is_some_and(|server| server.owners.is_empty())
    }

    pub(super) fn is_down(&self, node: u64) -> bool {
        self.nodes.get(&node).is_none_or(|node| node.health.is_down)
    }

    pub(super) fn kind(&self, namespace: NamespaceId) -> Option<NamespaceKind> {
        Some(self.routes.as_ref()?.namespace(namespace)?.kind)
    }

    fn vnodes(&self) -> u32 {
        self.server.as_ref().map_or(2, |server| server.vnodes)
    }

    pub(super) fn vnode_target(&self, namespace: NamespaceId, vnode: u32, read: Option<Level>) -> Target {
        // Writes go where the reads go, so that a client usually reads its own writes.
        let is_one = self.reads_one(namespace, read);
        Target::Vnode { namespace, vnode, is_near: self.rack.is_some() && is_one, is_one }
    }

    fn reads_one(&self, namespace: NamespaceId, read: Option<Level>) -> bool {
        read.map_or_else(|| self.read_at_one.contains(&namespace), is_one)
    }

    fn partition_target(partition: &Partition, key: Option<&[u8]>, reads_replica: bool) -> Target {
        match key {
            Some(key) if reads_replica => Target::Replica { partition: partition.id, turn: token_of(key) as u32 },
            _ => Target::Leader(partition.id),
        }
    }

    /// `suits_replica`: a follower answers the command at level `one`.
    #[inline]
    pub(super) fn in_namespace(&self, namespace: NamespaceId, key: Option<&[u8]>, read: Option<Level>, suits_replica: bool) -> Target {
        match (self.routes.as_ref().and_then(|routes| routes.partition_in_namespace(namespace, key)), key) {
            (Some(partition), _) => Topology::partition_target(partition, key, suits_replica && self.reads_one(namespace, read)),
            // One connection takes all keys, so none is hashed.
            (None, Some(_)) if self.has_one_seat => self.vnode_target(namespace, 0, read),
            (None, Some(key)) => self.vnode_target(namespace, vnode_of(token_of(key), self.vnodes()), read),
            (None, None) => Target::Any(self.home),
        }
    }

    pub(super) fn in_database(&self, database: u32, key: Option<&[u8]>, read: Option<Level>, suits_replica: bool) -> Target {
        if let Some(routes) = &self.routes {
            if let Some(namespace) = routes.behind(database) {
                return self.in_namespace(namespace.id, key, read, suits_replica);
            }
            if let Some(partition) = routes.partition_in_database(database, key) {
                return Topology::partition_target(partition, key, suits_replica && read.is_some_and(is_one));
            }
        }
        Target::Vnode { namespace: 0, vnode: database % self.vnodes(), is_near: false, is_one: true }
    }

    #[inline]
    fn seat(&self, node: u64, number: u32) -> Option<Seat> {
        let node = if self.is_cluster { node } else { self.home };
        Some(Seat { node, core: core_of(number, self.nodes.get(&node)?.links.len() as u16) })
    }

    #[inline]
    fn routed_seat(&self, index: u16, number: u32) -> Option<Seat> {
        self.seat(self.routes.as_ref()?.nodes.get(usize::from(index))?.id, number)
    }

    fn first_owner(&self, vnode: u32) -> Option<u64> {
        let server = self.server.as_ref()?;
        Some(server.nodes.get(usize::from(*server.owners.get(vnode as usize)?))?.id)
    }

    /// The first of `seats`, if it is found without the others.
    #[inline]
    pub(super) fn first_seat(&self, target: Target) -> Option<Seat> {
        match (target, &self.routes) {
            (Target::Vnode { vnode, .. }, _) if !self.is_cluster => self.seat(self.home, vnode),
            (Target::Vnode { vnode, is_near: false, .. }, Some(_)) => self.routed_seat(self.heads.get(vnode as usize)?[0], vnode),
            (Target::Vnode { vnode, .. }, None) => self.seat(self.first_owner(vnode).unwrap_or(self.home), vnode),
            (Target::Leader(id), Some(routes)) => {
                routes.partition(id)?.leader.and_then(|seat| self.routed_seat(seat.node, seat.core.into()))
            }
            _ => None,
        }
    }

    /// One fault explains a rack of three, or two nodes.
    fn nodes_of_one_fault(&self) -> usize {
        self.nodes.len().div_ceil(3).max(2)
    }

    pub(super) fn is_loaded(&self, now: Mono) -> bool {
        self.nodes.values().filter(|node| now < node.health.recovered_at).count() > self.nodes_of_one_fault()
    }

    pub(super) fn note_slow(&mut self, id: u64, now: Mono) {
        let slow_others = self.nodes.iter().filter(|(other, node)| **other != id && node.health.was_slow(now)).count();
        let is_load = slow_others >= self.nodes_of_one_fault();
        if let Some(node) = self.nodes.get_mut(&id) {
            node.health.note_slow(now, is_load);
        }
        for node in self.nodes.values_mut().filter(|node| is_load && node.health.was_slow(now)) {
            node.health.excuse();
        }
    }

    /// The other seats that serve a read as well as the first.
    pub(super) fn equal_seats(&self, target: Target) -> impl Iterator<Item = Seat> {
        let (replicas, vnode) = match (target, &self.routes) {
            (Target::Vnode { namespace, vnode, is_one: false, .. }, Some(routes)) => {
                (routes.namespace(namespace).map_or(0, |namespace| namespace.replicas.into()), vnode)
            }
            _ => (0, 0),
        };
        let head = self.heads.get(vnode as usize).map_or(&[][..], |head| &head[..HEAD_LEN.min(replicas)]);
        head.iter().skip(1).filter_map(move |index| self.routed_seat(*index, vnode))
    }

    pub(super) fn seats(&self, target: Target) -> Seats {
        let mut seats = Seats::new();
        match target {
            Target::Only(node) | Target::Any(node) => seats.extend(self.seat(node, 0)),
            Target::Vnode { namespace, vnode, .. } => {
                let replicas = self.routes.as_ref().map_or(&[][..], |routes| routes.replicas(namespace, vnode));
                seats.extend(replicas.iter().filter_map(|index| self.routed_seat(*index, vnode)).take(SEATS_MAX));
                if seats.is_empty() {
                    seats.extend(self.seat(self.first_owner(vnode).unwrap_or(self.home), vnode));
                }
            }
            Target::Leader(id) | Target::Replica { partition: id, .. } => {
                if let Some(partition) = self.routes.as_ref().and_then(|routes| routes.partition(id)) {
                    let followers = partition.replicas.iter().filter(|seat| Some(*seat) != partition.leader.as_ref());
                    let all = partition.leader.iter().chain(followers);
                    seats.extend(all.filter_map(|seat| self.routed_seat(seat.node, seat.core.into())).take(SEATS_MAX));
                }
            }
        }
        if seats.is_empty() {
            seats.extend(self.seat(self.home, 0));
        } else if let Target::Replica { turn, .. } = target {
            let first = turn as usize % seats.len();
            seats.rotate_left(first);
        }
        if matches!(target, Target::Vnode { is_near: true, .. } | Target::Replica { .. }) {
            seats.sort_by_key(|seat| !self.nodes[&seat.node].is_near);
        }
        seats
    }

    /// Groups keys by their first seat, in parts within the server's bound.
    pub(super) fn parts<'k>(
        &self,
        namespace: NamespaceId,
        levels: LevelsAsked,
        is_write: bool,
        keys: impl Iterator<Item = &'k [u8]>,
    ) -> Vec<Vec<usize>> {
        // A strict write is atomic and repeatable only within one slot.
        let by_slot = is_write && self.is_cluster && self.kind(namespace) == Some(NamespaceKind::Strict);
        let read = if is_write { Some(Level::Quorum) } else { levels.read };
        let group = |key| (self.seats(self.in_namespace(namespace, Some(key), read, true)).first().copied(), by_slot.then(|| slot_of(key)));
        let mut grouped: Vec<_> = keys.enumerate().map(|(index, key)| (group(key), index)).collect();
        grouped.sort_unstable();
        let bound = self.server.as_ref().map_or(1, |server| server.limits.multi_keys_max.max(1));
        let parts = grouped.chunk_by(|a, b| a.0 == b.0).flat_map(|run| run.chunks(bound as usize));
        parts.map(|part| part.iter().map(|(_, index)| *index).collect()).collect()
    }
}

pub(super) fn slot_of(key: &[u8]) -> u32 {
    vnode_of(token_of(key), SLOTS)
}
