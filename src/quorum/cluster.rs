//! One core's part in a cluster: it holds the parts together, and knows which nodes answer.
//!
//! `ring` says who owns what, `clock` what time it is, `store` what this replica may read and store, and `standing` whether the data folder
//! may vote. The jobs that use them are functions of their modules. A node that is alone has none of this.

use crate::clock::CoreClock;
use crate::moves::takeovers::Moves;
use crate::regions::sinks::Sinks;
use crate::repair::forgetting::Forgetting;
use crate::repair::hints::Handoff;
use crate::repair::trees::Repair;
use crate::ring::Ring;
use crate::serving::requests::Requests;
use crate::store::Store;
use ringkv_base::limits::REPAIR_SHARE;
use ringkv_base::time::{Mono, WallMs};
use ringkv_cluster::coordinator::{Effect, Planted, Turn, View};
use ringkv_cluster::gossip::wire::Key;
use ringkv_cluster::liveness::detector::Detector;
use ringkv_cluster::liveness::registry::MemberRegistry;
use ringkv_cluster::standing::SharedStanding;
use ringkv_cluster::topology::Topology;
use ringkv_cluster::topology::decide::Acceptor;
use ringkv_cluster::topology::takeover::TakenOver;
use ringkv_cluster::topology::words;
use ringkv_engine::in_place::InPlace;
use ringkv_io::Task;
use ringkv_peers::Peers;
use ringkv_peers::links::{Links, Notices};
use ringkv_peers::published::Published;
use ringkv_peers::watcher::LeaderWatcher;
use ringkv_runtime::Common;
use ringkv_runtime::namespaces::NamespaceTable;
use ringkv_runtime::plan::{ClusterPlan, Late};
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::peer::Head;
use std::cell::{Cell, OnceCell, RefCell};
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
    /// On core 0: the task that writes the standing. It gives its file back when the core closes.
    pub(crate) keeper: Cell<Option<Task<InPlace>>>,
    pub ring: Rc<Ring>,
    pub clock: Rc<CoreClock>,
    pub(crate) store: Store,
    pub links: Links,
    pub requests: Requests,
    pub notices: Notices,
    pub handoff: Handoff,
    pub repair: Repair,
    pub moves: Rc<Moves>,
    pub forget: Rc<Forgetting>,
    pub sinks: Rc<Sinks>,
    pub late: Option<Late>,
    /// The way to the replicas of the databases, and the first group's watcher. Simulated nodes for plain values have neither.
    pub peers: Option<Rc<Peers>>,
    pub watcher: Option<Rc<LeaderWatcher>>,
    /// Answers what other nodes ask in `Message::Errand`.
    pub on_errand: OnceCell<ErrandHook>,
    /// Core 0: this node's part in decisions about namespaces.
    pub(super) namespaces_acceptor: RefCell<Acceptor>,
    pub detector: RefCell<Detector>,
    /// When a topology was last asked for.
    pub asked_topology: Cell<Mono>,
    pub registry: Option<Arc<MemberRegistry>>,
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
        let repair = Repair::new(topology.cluster(), topology.vnodes(), seed, memory_bytes / REPAIR_SHARE);
        let ring = Rc::new(Ring::new(&common, plan, topology));
        let clock = Rc::new(CoreClock::new(&common, &ring, plan.registry.clone()));
        let (moves, forget) = (Rc::<Moves>::default(), Rc::new(Forgetting::new(plan.forget, planted)));
        let sinks = Rc::new(Sinks::new(&common, (&ring, &clock, &forget), seed, memory_bytes));
        let peers = plan.bridge.clone().map(|bridge| {
            let (network, mailbox) = (Published::of(&common.io, plan.node, bridge.clone()), common.mailbox.clone());
            let post = Box::new(move |core: u16, notice| mailbox.send_letter(core.into(), Box::new(notice)));
            Peers::new(&common.io, network, bridge, common.node.cores, post)
        });
        Cluster {
            watcher: peers.as_ref().map(|peers| peers.watcher.clone()),
            requests: Requests::new(&common.io, seed),
            store: Store::new(&common, (&ring, &clock), (&moves, &forget), (&repair.trees, &sinks)),
            ring,
            clock,
            sinks,
            common,
            me: plan.node,
            key: plan.key.clone(),
            boot: plan.boot,
            planted,
            taken: plan.taken.clone(),
            standing: plan.standing.clone(),
            keeper: None.into(),
            links: Links::new(seed),
            notices: Notices::default(),
            handoff,
            repair,
            moves,
            forget,
            late: plan.late.clone(),
            peers,
            on_errand: OnceCell::new(),
            namespaces_acceptor: RefCell::default(),
            detector: RefCell::new(Detector::new(seed)),
            asked_topology: Cell::default(),
            registry: plan.registry.clone(),
        }
    }

    pub fn topology(&self) -> Arc<Topology> {
        self.ring.topology()
    }

    /// See `CoreClock::now_ms`.
    #[inline]
    pub fn now_ms(&self) -> WallMs {
        self.clock.now_ms()
    }

    pub fn epoch(&self) -> u64 {
        self.common.epoch.get()
    }

    /// The node is held for dead by gossip; where gossip knows nothing of it, it cannot be reached. A broken link alone says little: what
    /// this is asked for cannot be taken back.
    pub fn is_gone(&self, node: u64) -> bool {
        !self.ring.is_live(node).unwrap_or_else(|| self.links.is_reachable(node))
    }

    /// Gossip does not hold the node for dead, and no link to it is known to be broken.
    pub fn is_alive(&self, node: u64) -> bool {
        node == self.me || self.links.is_reachable(node) && !self.ring.is_away(node)
    }

    pub fn set_namespaces(self: &Rc<Cluster>, table: Arc<NamespaceTable>) {
        let before = self.namespaces();
        let ids = self.ring.set_factors(&before, &table);
        self.common.set_namespaces(table.clone());
        for id in ids.into_iter().filter(|id| before.get(*id) != table.get(*id)) {
            self.set_repair_pairs_of(id..=id);
        }
        self.requests.on_emptied(self);
    }

    /// Tells every core the namespaces as they are now.
    pub fn publish_namespaces(self: &Rc<Cluster>, table: Arc<NamespaceTable>) {
        self.tell_namespaces(&table);
        self.set_namespaces(table);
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
        let Some((before, members)) = self.ring.take_members() else { return };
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
        if self.ring.replace(topology) {
            self.standing.lock().founding = topology.founding();
            self.begin_moves();
            self.set_repair_pairs();
            self.repair.forgive();
            self.catch_up_after_move(first_new_epoch);
            self.requests.on_topology(self, topology);
        }
    }
}
