//! What a shard knows of its cluster: the topology, who of the nodes answers, the links to them, the requests that it coordinates.
//!
//! A node that is alone has none of this: its requests take the short road (`execute`). The topology is a value that is replaced whole
//! (`Cluster::learn`); core 0 makes each one durable before any core uses it.

use crate::metadata::reach::Reach;
use crate::moves::takeovers::Moves;
use crate::regions::Sinks;
use crate::repair::forgetting::Forgetting;
use crate::repair::hints::Handoff;
use crate::repair::trees::Repair;
use crate::serving::requests::Requests;
use ringkv_base::checksum::checksum;
use ringkv_base::limits::{CLOCK_SKEW_MS_MAX, PEER_VERSION_MIN, REPAIR_SHARE, RF_DEFAULT, cluster_version};
use ringkv_base::record::{NamespaceId, Token, vnode_of};
use ringkv_base::time::{Mono, WallMs};
use ringkv_cluster::coordinator::{Effect, Planted, Roster, Turn, View};
use ringkv_cluster::gossip::member::Profile;
use ringkv_cluster::gossip::wire::Key;
use ringkv_cluster::liveness::detector::Detector;
use ringkv_cluster::liveness::registry::{Member, MemberRegistry, Members};
use ringkv_cluster::standing::SharedStanding;
use ringkv_cluster::topology::decide::Acceptor;
use ringkv_cluster::topology::takeover::TakenOver;
use ringkv_cluster::topology::{Change, NodeSpec, Seating, Topology};
use ringkv_cluster::{topology::codec as topology_codec, topology::words};
use ringkv_io::SocketAddr;
use ringkv_peers::Peers;
use ringkv_peers::links::{At, Links, Notices};
use ringkv_peers::published::Published;
use ringkv_peers::watcher::LeaderWatcher;
use ringkv_runtime::Common;
use ringkv_runtime::namespaces::{Namespace, NamespaceTable};
use ringkv_runtime::plan::{ClusterPlan, Late};
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::peer::Head;
use std::cell::{Cell, OnceCell, Ref, RefCell};
use std::collections::BTreeMap;
use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

type ErrandHook = Box<dyn Fn(Ticket, Head, &[u8])>;

/// See the module.
pub struct Cluster {
    common: Rc<Common>,
    pub me: u64,
    pub key: Key,
    /// Tells this process from another that claims the same id.
    pub boot: u64,
    /// From `Io::planted`, so always `None` in a serving node.
    pub planted: Option<Planted>,
    /// What the whole node has taken over.
    pub taken: Arc<TakenOver>,
    pub(crate) standing: Arc<SharedStanding>,
    pub links: Links,
    pub requests: Requests,
    pub notices: Notices,
    pub handoff: Handoff,
    pub repair: Repair,
    pub moves: Moves,
    pub forget: Forgetting,
    pub(crate) sinks: Sinks,
    pub late: Option<Late>,
    /// The way to the replicas of the databases, and the first group's watcher. Simulated nodes for plain values have neither.
    pub peers: Option<Rc<Peers>>,
    pub watcher: Option<Rc<LeaderWatcher>>,
    /// Answers what other nodes ask in `Message::Errand`.
    pub on_errand: OnceCell<ErrandHook>,
    /// Core 0: this node's part in decisions about namespaces.
    pub(super) namespaces_acceptor: RefCell<Acceptor>,
    pub detector: RefCell<Detector>,
    /// A peer knows of an epoch that this core has not: it is to be got.
    pub wants_topology: Cell<u64>,
    /// When a topology was last asked for.
    pub asked_topology: Cell<Mono>,
    /// Until then the first writes wait to hear a clock of another node; 0: there was none yet.
    clocks_due: Cell<Mono>,
    /// The last reading of both clocks, and what `now_ms` made of it.
    corrected_clock: Cell<((Mono, WallMs), WallMs)>,
    topology: RefCell<Arc<Topology>>,
    /// How many replicas each namespace was created with, unless that is the default. Sorted.
    factors: RefCell<Vec<(NamespaceId, u8)>>,
    pub registry: Option<Arc<MemberRegistry>>,
    /// As gossip said last.
    members: RefCell<Arc<Members>>,
    /// Where the topology's nodes are, by both.
    reach: RefCell<Reach>,
    /// See `ClusterPlan`.
    trusted: Option<Vec<SocketAddr>>,
    seen_members: Cell<u64>,
}

/// Why node `me` may not go on from one topology to a newer one: it has lost what it had (rule M3).
pub(crate) fn lost_disk(
    (before, newer): (&Topology, &Topology),
    me: u64,
    said_yes: bool,
    taken: &TakenOver,
    planted: Option<Planted>,
) -> Option<String> {
    let has_forgotten = before.has_forgotten(newer, me, said_yes, |vnode, since| taken.has(vnode, since));
    (has_forgotten && !Planted::RestoredReplicaVotes.is_in(planted)).then(|| words::lost_disk(me, newer.epoch()))
}

impl Deref for Cluster {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.common
    }
}

impl Cluster {
    pub fn common(&self) -> &Rc<Common> {
        &self.common
    }

    /// `memory_bytes`: the core's budget, of which values of gets, hash trees and copies have their shares.
    pub fn new(common: Rc<Common>, plan: &ClusterPlan, topology: Arc<Topology>, memory_bytes: usize, handoff: Handoff) -> Cluster {
        let seed = common.io.random_u64();
        let planted = common.io.planted();
        common.epoch.set(topology.epoch());
        let peers = plan.bridge.clone().map(|bridge| {
            let (network, mailbox) = (Published::of(&common.io, plan.node, bridge.clone()), common.mailbox.clone());
            let post = Box::new(move |core: u16, notice| mailbox.send_letter(core.into(), Box::new(notice)));
            Peers::new(&common.io, network, bridge, common.node.cores, post)
        });
        Cluster {
            watcher: peers.as_ref().map(|peers| peers.watcher.clone()),
            requests: Requests::new(&common.io, seed),
            sinks: Sinks::new(&common.io, seed, memory_bytes),
            common,
            me: plan.node,
            key: plan.key.clone(),
            boot: plan.boot,
            planted,
            taken: plan.taken.clone(),
            standing: plan.standing.clone(),
            links: Links::new(seed),
            notices: Notices::default(),
            handoff,
            repair: Repair::new(topology.cluster(), topology.vnodes(), seed, memory_bytes / REPAIR_SHARE),
            moves: Moves::default(),
            forget: Forgetting::new(plan.forget, planted),
            late: plan.late.clone(),
            peers,
            on_errand: OnceCell::new(),
            namespaces_acceptor: RefCell::default(),
            detector: RefCell::new(Detector::new(seed)),
            wants_topology: Cell::new(0),
            asked_topology: Cell::default(),
            reach: RefCell::new(Reach::new(&topology, &Members::default(), plan.trusted.as_deref())),
            trusted: plan.trusted.clone(),
            clocks_due: Cell::default(),
            corrected_clock: Cell::default(),
            topology: RefCell::new(topology),
            factors: RefCell::default(),
            registry: plan.registry.clone(),
            members: RefCell::default(),
            seen_members: Cell::new(0),
        }
    }

    pub fn topology(&self) -> Arc<Topology> {
        self.topology.borrow().clone()
    }

    pub fn node_count(&self) -> usize {
        self.topology.borrow().nodes().len()
    }

    /// For requests: `topology` changes a reference count that all cores share.
    pub(crate) fn borrow_topology(&self) -> Ref<'_, Topology> {
        Ref::map(self.topology.borrow(), Arc::as_ref)
    }

    pub fn epoch(&self) -> u64 {
        self.common.epoch.get()
    }

    /// Takes a newer topology into use; false: it is not newer.
    fn replace(&self, topology: &Arc<Topology>) -> bool {
        let is_newer = topology.epoch() > self.epoch();
        if is_newer {
            *self.topology.borrow_mut() = topology.clone();
            self.common.epoch.set(topology.epoch());
            if self.core() == 0 {
                self.node.set_version(topology.version());
            }
            self.find_all();
            self.tell_gossip();
        }
        is_newer
    }

    /// Where everybody is, whenever the topology or the members have changed.
    fn find_all(&self) {
        *self.reach.borrow_mut() = Reach::new(&self.topology.borrow(), &self.members.borrow(), self.trusted.as_deref());
    }

    /// Whether the cluster was started from the files of another. Its topology may then have the addresses of that one.
    pub fn is_restored(&self) -> bool {
        self.key.restores() > 0
    }

    /// Gossip spreads that this node has the topology, and looks for nodes where that has them.
    fn tell_gossip(&self) {
        if let Some(registry) = &self.registry {
            let (topology, mut bytes) = (self.topology(), Vec::new());
            topology_codec::encode(&topology, &mut bytes);
            registry.set_topology(topology.epoch(), checksum(&bytes));
            registry.set_nodes(topology.nodes().iter().map(|node| node.spec.id).collect());
            let others = topology.nodes().iter().filter(|node| node.spec.id != self.me && !self.is_restored());
            registry.set_homes(others.map(|node| node.spec.gossip.clone()).collect());
        }
    }

    /// The node is held for dead by gossip; where gossip knows nothing of it, it cannot be reached. A broken link alone says little: what
    /// this is asked for cannot be taken back.
    pub(crate) fn is_gone(&self, node: u64) -> bool {
        self.members.borrow().get(node).map_or(!self.links.is_reachable(node), |member| !member.state.is_live())
    }

    /// Gossip does not hold the node for dead, and no link to it is known to be broken.
    pub fn is_alive(&self, node: u64) -> bool {
        node == self.me || self.links.is_reachable(node) && !self.reach.borrow().is_away(node)
    }

    /// Gossip has heard of it.
    pub(crate) fn is_known_to_gossip(&self, node: u64) -> bool {
        self.members.borrow().get(node).is_some()
    }

    /// There is gossip, and it knows nothing of the node.
    pub(crate) fn is_unheard_of(&self, node: u64) -> bool {
        self.registry.is_some() && !self.is_known_to_gossip(node)
    }

    /// The newest version that all of these nodes know, as gossip says; the oldest there is where one is not known to it.
    pub fn version_of_all(&self, nodes: impl IntoIterator<Item = u64>) -> u16 {
        self.members.borrow().version_of_all(nodes).map_or(PEER_VERSION_MIN, |version| version.min(cluster_version()))
    }

    /// The live nodes that gossip knows.
    pub(crate) fn known_specs(&self) -> Vec<NodeSpec> {
        let spec = |member: &Member| {
            let Profile { native, gossip, cores, weight, rack, .. } = &member.profile;
            let (native, gossip, rack) = (native.to_string(), gossip.to_string(), rack.as_str().to_owned());
            NodeSpec { id: member.node, native, gossip, cores: *cores, weight: *weight, rack }
        };
        self.members.borrow().list().iter().filter(|member| member.state.is_live()).map(spec).collect()
    }

    /// What has changed of this node's addresses and cores since the topology was told; None: nothing, or it is no member.
    pub(crate) fn relocation(&self, topology: &Topology) -> Option<Change> {
        let spec = &topology.nodes()[usize::from(topology.index_of(self.me)?)].spec;
        let Profile { native, gossip, cores, .. } = self.members.borrow().get(self.me)?.profile;
        let [native, gossip] = [native, gossip].map(|address| address.to_string().parse::<SocketAddr>().ok());
        // The same address may be spelled in several ways.
        let is_same = (spec.native.parse().ok(), spec.gossip.parse().ok(), spec.cores) == (native, gossip, cores);
        let (native, gossip) = (native?.to_string(), gossip?.to_string());
        (!is_same).then_some(Change::Relocate { node: self.me, native, gossip, cores })
    }

    /// Racks and weights that live nodes say of themselves and the topology does not have; `of`: whose.
    pub(crate) fn seatings(&self, topology: &Topology, of: impl Fn(u64) -> bool) -> Vec<Seating> {
        let said = self.known_specs().into_iter().filter(|spec| of(spec.id));
        let differing = said.filter_map(|NodeSpec { id, weight, rack, .. }| {
            let known = &topology.nodes()[usize::from(topology.index_of(id)?)].spec;
            let (weight, rack) = (Some(weight).filter(|said| *said != known.weight), Some(rack).filter(|said| *said != known.rack));
            (weight.is_some() || rack.is_some()).then_some(Seating { node: id, weight, rack })
        });
        differing.collect()
    }

    pub(crate) fn created_rf(&self, namespace: NamespaceId) -> usize {
        let factors = self.factors.borrow();
        factors.binary_search_by_key(&namespace, |(id, _)| *id).map_or(RF_DEFAULT, |at| factors[at].1.into())
    }

    /// The replication factor of a namespace, for `Topology::replicas`. It is no count while that changes.
    pub fn rf(&self, namespace: NamespaceId) -> usize {
        self.rf_in(&self.topology.borrow(), namespace)
    }

    pub(crate) fn rf_in(&self, topology: &Topology, namespace: NamespaceId) -> usize {
        topology.factor_of(namespace, self.created_rf(namespace))
    }

    /// How many replicas a namespace has now, unless it is strict.
    pub fn copies(&self, row: &Namespace) -> u8 {
        self.topology.borrow().copies_of(row.id, row.replicas.into()) as u8
    }

    pub(crate) fn has_singles(&self) -> bool {
        self.namespaces().rows().iter().any(|row| self.copies(row) == 1)
    }

    pub fn set_namespaces(&self, table: Arc<NamespaceTable>) {
        // A namespace that was just removed keeps its factor, for the work that is under way.
        let before = self.namespaces();
        let all = BTreeMap::from_iter(before.rows().iter().chain(table.rows()).map(|row| (row.id, row.replicas)));
        *self.factors.borrow_mut() = all.iter().map(|(id, rf)| (*id, *rf)).filter(|(_, rf)| usize::from(*rf) != RF_DEFAULT).collect();
        self.common.set_namespaces(table.clone());
        for id in all.into_keys().filter(|id| before.get(*id) != table.get(*id)) {
            self.set_repair_pairs_of(id..=id);
        }
    }

    /// Tells every core the namespaces as they are now.
    pub fn publish_namespaces(&self, table: Arc<NamespaceTable>) {
        self.tell_namespaces(&table);
        self.set_namespaces(table);
    }

    /// The replicas of a key's vnode.
    pub fn roster(&self, namespace: NamespaceId, token: Token) -> Roster {
        let topology = self.topology.borrow();
        Roster::of_namespace(&topology, vnode_of(token, topology.vnodes()), namespace, self.created_rf(namespace))
    }

    /// The node owns a copy of the vnode, and has no other owner to wait for.
    pub fn is_owner(&self, namespace: NamespaceId, vnode: u32) -> bool {
        self.topology.borrow().owns(self.me, vnode, self.rf(namespace))
    }

    /// Whether this node owns the vnode and may answer for it. A founder that has lost its disk knows of no founding (M3).
    pub(crate) fn has_copy(&self, namespace: NamespaceId, vnode: u32) -> bool {
        self.borrow_topology().is_founded() && self.is_owner(namespace, vnode)
    }

    /// Which core of `node` owns the vnode of a token.
    pub(crate) fn core_at(&self, node: u64, token: Token) -> Option<u16> {
        self.core_of_vnode(node, vnode_of(token, self.topology.borrow().vnodes()))
    }

    /// Which core of `node` has a vnode.
    pub fn core_of_vnode(&self, node: u64, vnode: u32) -> Option<u16> {
        self.reach.borrow().core_at(node, vnode)
    }

    /// How many cores a node has.
    pub(crate) fn cores_of(&self, node: u64) -> u16 {
        self.reach.borrow().cores_of(node)
    }

    /// Where a node's cores are reached.
    pub fn address_of(&self, node: u64) -> Option<SocketAddr> {
        self.reach.borrow().address_of(node)
    }

    /// There is such a core, and a way to it.
    pub(crate) fn has_place(&self, at: At) -> bool {
        self.address_of(at.node).is_some() && at.core < self.cores_of(at.node)
    }

    /// How far this node's wall clock is ahead of those of most other nodes, at least; negative: behind them. 0: it may be right.
    fn clock_lead_ms(&self, now: Mono, wall_ms: WallMs) -> i64 {
        let clocks = self.registry.as_ref().and_then(|registry| registry.clocks());
        clocks.map_or(0, |clocks| clocks.lead_ms(now, wall_ms))
    }

    /// The wall clock, or where it is certainly wrong, what those of most other nodes show.
    #[inline]
    pub fn now_ms(&self) -> WallMs {
        let (clocks, (known, corrected)) = ((self.io.now(), self.io.wall_ms()), self.corrected_clock.get());
        if clocks == known { corrected } else { self.correct_clock(clocks) }
    }

    #[cold]
    fn correct_clock(&self, (now, wall_ms): (Mono, WallMs)) -> WallMs {
        let lead_ms = self.clock_lead_ms(now, wall_ms);
        let corrected = if lead_ms.unsigned_abs() > CLOCK_SKEW_MS_MAX { wall_ms.saturating_add_signed(-lead_ms) } else { wall_ms };
        self.corrected_clock.set(((now, wall_ms), corrected));
        corrected
    }

    /// This node has compared its clock with others, or there are none.
    pub(crate) fn knows_clocks(&self) -> bool {
        self.registry.as_ref().is_none_or(|registry| registry.clocks().is_some()) || self.topology.borrow().nodes().len() < 2
    }

    /// It has, or there is none that can be heard.
    pub(crate) fn has_compared_clocks(&self) -> bool {
        let now = self.io.now();
        if self.knows_clocks() {
            return true;
        }
        if self.clocks_due.get() == Mono::default() {
            self.clocks_due.set(now.plus(COMPARE_MAX));
        }
        now >= self.clocks_due.get()
    }

    /// Why this node stamps nothing: its clock is too far ahead. (One that is behind does no harm: `now_ms` stands in for it.)
    pub(crate) fn clock_is_ahead(&self, now: Mono, wall_ms: WallMs) -> Option<String> {
        let lead_ms = self.clock_lead_ms(now, wall_ms);
        (lead_ms > CLOCK_SKEW_MS_MAX as i64).then(|| words::clock_off(lead_ms))
    }

    /// Why other nodes refuse new links of this one, if its clock is that far off.
    pub(crate) fn clock_is_refused(&self, now: Mono, wall_ms: WallMs) -> Option<String> {
        let lead_ms = self.clock_lead_ms(now, wall_ms);
        (lead_ms.unsigned_abs() > ringkv_base::limits::GOSSIP_CLOCK_MS_MAX).then(|| words::clock_off(lead_ms))
    }

    /// What is wrong with clocks, a sentence each.
    pub(crate) fn clock_troubles(&self, now: Mono, wall_ms: WallMs) -> Vec<String> {
        self.registry.as_ref().map_or(Vec::new(), |registry| registry.clock_troubles(now, wall_ms))
    }

    /// What a message begins with: of a question that is waited for until `deadline`, or of an answer.
    pub fn head(&self, now: Mono, deadline: Option<Mono>) -> Head {
        let left = |deadline: Mono| u32::try_from(deadline.since(now).as_millis()).unwrap_or(u32::MAX).max(1);
        Head { epoch: self.epoch(), deadline_ms: deadline.map_or(0, left) }
    }

    /// One call of a state machine, with its effects behind `out`.
    pub fn turn<R>(&self, out: &mut Vec<Effect>, f: impl FnOnce(&mut Turn<'_>) -> R) -> R {
        let (now, now_ms, ceiling) = (self.io.now(), self.now_ms(), self.engine.ceiling());
        let health = Health { cluster: self, now };
        self.engine.with_clock(|clock| f(&mut Turn { now, now_ms, clock, ceiling, view: &health, out }))
    }
}

/// Gossip hears the others' clocks within a few milliseconds after the start. If it does not, nobody may be there.
const COMPARE_MAX: Duration = Duration::from_millis(500);

/// What this shard believes of the nodes' health.
struct Health<'a> {
    cluster: &'a Cluster,
    now: Mono,
}

impl View for Health<'_> {
    fn is_alive(&self, node: u64) -> bool {
        self.cluster.is_alive(node)
    }

    fn p99(&self, node: u64) -> Option<Duration> {
        self.cluster.detector.borrow().hedge_after(node)
    }

    fn try_hedge(&self) -> bool {
        self.cluster.detector.borrow_mut().try_hedge()
    }

    /// Oneself first: no network lies between.
    fn order(&self, nodes: &mut [u64]) {
        let own = nodes.iter().position(|node| *node == self.cluster.me);
        (0..own.unwrap_or(0)).rev().for_each(|at| nodes.swap(at, at + 1));
        let others = usize::from(own.is_some());
        self.cluster.detector.borrow().order(self.now, &mut nodes[others..]);
    }
}

impl Cluster {
    /// Takes in what gossip has said since the last time.
    pub fn look_at_members(self: &Rc<Cluster>) {
        let Some(registry) = &self.registry else { return };
        if self.core() == 0
            && let Some(newer) = registry.take_newer()
        {
            self.fetch_topology(newer.from);
        }
        let generation = registry.generation();
        if self.seen_members.replace(generation) == generation {
            return;
        }
        let members = registry.get();
        let before = self.members.replace(members.clone());
        self.find_all();
        for member in members.list().iter().filter(|member| member.node != self.me) {
            match (before.is_live(member.node), member.state.is_live()) {
                // What it was asked it will not answer; a link of a machine that is gone may never tell.
                (_, false) if before.get(member.node).is_none_or(|before| before.state.is_live()) => {
                    self.links.cut(member.node);
                    self.requests.on_gone(self, member.node);
                    self.catch_up_around(member.node);
                }
                (false, true) => self.links.redial(member.node),
                (true, true) if before.get(member.node).is_some_and(|before| before.profile.native != member.profile.native) => {
                    self.links.cut(member.node);
                    self.links.redial(member.node);
                }
                _ => {}
            }
        }
    }

    /// A turn of the core ends: what this core has answered to itself is heard, and what was written to links goes out.
    pub fn settle(self: &Rc<Cluster>) {
        while let Some((id, attempt, frame)) = self.answers.next_local() {
            self.on_local_frame(id, attempt, &frame);
        }
        self.requests.flush(self);
        self.links.flush();
    }

    /// A topology that is durable on this node: every request under way hears of it.
    pub fn learn_topology(self: &Rc<Cluster>, topology: &Arc<Topology>) {
        let first_new_epoch = self.epoch() + 1;
        if self.replace(topology) {
            self.begin_moves();
            self.set_repair_pairs();
            self.repair.forgive();
            self.catch_up_after_move(first_new_epoch);
            self.requests.on_topology(self, topology);
        }
    }
}
