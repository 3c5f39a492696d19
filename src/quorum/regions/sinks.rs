//! What a core owes to the sinks of its namespaces (rules S3 and S5). Only `Store` adds to that.

use crate::clock::CoreClock;
use crate::repair::antientropy::Pair;
use crate::repair::forgetting::Forgetting;
use crate::ring::Ring;
use ringkv_base::record::{NamespaceId, Record, Version};
use ringkv_base::time::Mono;
use ringkv_cluster::repair::forget::SessionId;
use ringkv_engine::format::{parse_place, unescape};
use ringkv_engine::{KeyRef, Seq};
use ringkv_io::executor::signal::Signal;
use ringkv_regions::Planted;
use ringkv_regions::accord::{Accord, Told};
use ringkv_regions::backlog::Backlog;
use ringkv_regions::cell::Cell;
use ringkv_regions::ties::{SinkKind, Ties};
use ringkv_runtime::Common;
use ringkv_runtime::flow::budget::Budget;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Arc;

/// The queues of all sinks take this part of a core's memory.
const QUEUE_SHARE: usize = 16;
const ROOM_BYTES_MIN: usize = 4 << 20;
pub(super) const BEHIND: &str = "this node does not know the namespace with that sink";
const LOST: &str = "the cluster was restored or has lost nodes since the link was made; link it anew with `ringkv region link --replace`";

/// One core's.
pub struct Sinks {
    common: Rc<Common>,
    pub(super) ring: Rc<Ring>,
    pub(super) clock: Rc<CoreClock>,
    pub(super) forget: Rc<Forgetting>,
    /// Of the namespaces that have any. Most cores have none, and each put looks here.
    pub(super) ties: RefCell<BTreeMap<NamespaceId, Arc<Ties>>>,
    pub(super) backlog: RefCell<Backlog>,
    pub(super) accord: RefCell<Accord>,
    /// The resolved point of each sink, as its reader has told it.
    pub(super) resolved: RefCell<BTreeMap<(NamespaceId, u64), Told>>,
    /// The barrier that this replica has set at its fence (S8).
    pub(super) barriers: RefCell<BTreeMap<Pair, (SessionId, u64)>>,
    /// The sessions that this core leads. `Some` is one that has ended, and the time from which another region may ask for the next.
    pub(super) sittings: RefCell<BTreeMap<Pair, Option<Mono>>>,
    /// For the cells that this replica is storing.
    pub(super) room: Rc<Budget>,
    /// For the values that it stores again with a renewed deadline. One of any size fits alone.
    pub(crate) renewals: Rc<Budget>,
    /// Raised when a sink has confirmed cells, or is gone.
    pub(super) confirmed: Signal,
    /// Tells this start of the core from earlier ones.
    pub(super) life: u64,
    pub(super) has_started: std::cell::Cell<bool>,
    pub(crate) planted: Option<Planted>,
}

impl Deref for Sinks {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.common
    }
}

impl Sinks {
    pub(crate) fn new(
        common: &Rc<Common>,
        (ring, clock, forget): (&Rc<Ring>, &Rc<CoreClock>, &Rc<Forgetting>),
        seed: u64,
        memory_bytes: usize,
    ) -> Sinks {
        let (planted, mut accord) = (common.io.planted(), Accord::default());
        accord.planted = planted;
        Sinks {
            common: common.clone(),
            ring: ring.clone(),
            clock: clock.clone(),
            forget: forget.clone(),
            ties: RefCell::default(),
            backlog: RefCell::new(Backlog::new(memory_bytes / QUEUE_SHARE, planted)),
            accord: RefCell::new(accord),
            resolved: RefCell::default(),
            barriers: RefCell::default(),
            sittings: RefCell::default(),
            room: Budget::new((memory_bytes / QUEUE_SHARE).max(ROOM_BYTES_MIN)),
            renewals: Budget::new(ROOM_BYTES_MIN),
            confirmed: Signal::new(),
            life: seed,
            has_started: false.into(),
            planted,
        }
    }

    pub(crate) fn ties(&self, namespace: NamespaceId) -> Option<Arc<Ties>> {
        self.ties.borrow().get(&namespace).cloned()
    }

    /// The region in the versions of a namespace (S2). `None`: it has never had a sink, so no version names one.
    #[inline]
    pub(crate) fn region(&self, namespace: NamespaceId) -> Option<u16> {
        let is_named = !Planted::VersionWithoutRegion.is_in(self.planted);
        self.ties.borrow().get(&namespace).map(|ties| if is_named { ties.own.region } else { 0 })
    }

    /// A digest of the links of all namespaces, which an old owner tells to a new one.
    pub(crate) fn links(&self) -> u128 {
        self.ties.borrow().values().map(|ties| u128::from(ties.stamp())).sum()
    }

    pub(crate) fn stamp(&self, namespace: NamespaceId) -> u64 {
        self.ties.borrow().get(&namespace).map_or(0, |ties| ties.stamp())
    }

    /// Follows a change of these namespaces, or of the topology.
    pub(crate) fn set_lanes(&self, ids: &RangeInclusive<NamespaceId>) {
        let (table, topology) = (self.namespaces(), self.ring.topology());
        let all = BTreeMap::from_iter(table.rows().iter().filter_map(|row| Some((row.id, row.ties.clone()?))));
        let has_sink = |namespace: NamespaceId, sink: u64| all.get(&namespace).is_some_and(|ties| ties.sink(sink).is_some());
        self.accord.borrow_mut().retain(|namespace| all.contains_key(&namespace), has_sink);
        self.resolved.borrow_mut().retain(|(namespace, sink), _| has_sink(*namespace, *sink));
        self.barriers.borrow_mut().retain(|(namespace, _), _| all.contains_key(namespace));
        self.sittings.borrow_mut().retain(|(namespace, _), ended| ended.is_none() || all.contains_key(namespace));
        let mut backlog = self.backlog.borrow_mut();
        backlog.retain_namespaces(|namespace| all.contains_key(&namespace));
        let forgets = Planted::RestartOwesNothing.is_in(self.planted) && !self.has_started.get()
            || Planted::NewOwnerOwesNothing.is_in(self.planted) && self.has_started.get() && ids.start() != ids.end();
        for (&namespace, ties) in all.range(ids.clone()) {
            let owed = Vec::from_iter(ties.sinks.iter().filter(|sink| sink.kind != SinkKind::Loader).map(|sink| (sink.id, sink.kind)));
            let is_ours = |vnode: &u32| self.owner(self.first_token(*vnode)) == self.core() && self.ring.has_copy(namespace, *vnode);
            let count = |vnode| if is_ours(&vnode) { topology.replicas(vnode, self.ring.rf(namespace)).owners.len() as u8 } else { 0 };
            let owners = Vec::from_iter((0..topology.vnodes()).map(count));
            // A scan of any other vnode would find nothing.
            let has_cells = |vnode| self.engine.newest_version(namespace, vnode).is_some() || self.engine.has_lost_in(namespace, vnode);
            let before = self.ties(namespace);
            let mark = |id, vnode| {
                let sink = ties.sink(id).filter(|_| !forgets && has_cells(vnode))?;
                // No session has waited for a sink that this replica did not know.
                let is_new = self.has_started.get() && before.as_ref().is_none_or(|before| before.sink(id).is_none());
                Some(if is_new && sink.owes_all { Version::ZERO } else { ties.mark(sink, self.engine.marks(namespace, vnode).floor) })
            };
            backlog.set_lanes(namespace, &owed, &owners, mark);
        }
        *self.ties.borrow_mut() = all;
        self.confirmed.raise();
    }

    /// Rule S3: this replica has stored a cell as log record `seq`.
    #[inline]
    pub(crate) fn owe(&self, key: KeyRef<'_>, cell: &Cell<'_>, seq: Seq) {
        if !self.backlog.borrow().is_empty() {
            self.add_debt(key, cell, seq);
        }
    }

    fn add_debt(&self, key: KeyRef<'_>, cell: &Cell<'_>, seq: Seq) {
        let is_left_out = Planted::OnlyFirstReplicaOwes.is_in(self.planted)
            && self.ring.roster(key.namespace, key.token).owners().first() != Some(&self.ring.me())
            || Planted::NoRelay.is_in(self.planted) && Some(cell.record.newest().region()) != self.region(key.namespace);
        if !is_left_out {
            self.backlog.borrow_mut().owe((key.namespace, self.engine.vnode_of(key)), cell, seq, self.clock.now_ms());
        }
    }

    /// The same for cells at encoded places.
    pub(crate) fn owe_copies(&self, copies: &[(&[u8], Record<'_>)], seq: Seq) {
        if !self.backlog.borrow().is_empty() {
            copies.iter().for_each(|(place, record)| with_cell(place, *record, |key, cell| self.add_debt(key, cell, seq)));
        }
    }

    /// Rule S5: cells of a vnode have come by a road without a queue.
    pub(crate) fn owe_vnode(&self, pair @ (namespace, vnode): Pair) {
        if let Some(ties) = self.ties(namespace) {
            let floor = self.engine.marks(namespace, vnode).floor;
            self.backlog.borrow_mut().owe_all(pair, |sink| ties.sink(sink).map_or(Version::ZERO, |sink| ties.mark(sink, floor)));
        }
    }

    /// The kind of a sink that this cluster may still serve (S1).
    pub(crate) fn check_sink(&self, namespace: NamespaceId, id: u64) -> Result<SinkKind, &'static str> {
        let ties = self.ties(namespace).filter(|_| self.ring.borrow_topology().is_founded()).ok_or(BEHIND)?;
        let sink = ties.sink(id).ok_or(BEHIND)?;
        if sink.lineage == self.ring.lineage() { Ok(sink.kind) } else { Err(LOST) }
    }
}

/// The cell at an encoded place that was checked.
pub(super) fn with_cell<R>(place: &[u8], record: Record<'_>, look: impl FnOnce(KeyRef<'_>, &Cell<'_>) -> R) -> R {
    let parsed = parse_place(place).expect("a place of the engine");
    let (key, is_share) = (unescape(parsed.escaped_key), parsed.kind == ringkv_base::record::Kind::Field);
    let cell = Cell { key: &key, element: is_share.then_some(parsed.element), record };
    look(KeyRef { namespace: parsed.namespace, token: parsed.token, key: &key }, &cell)
}
