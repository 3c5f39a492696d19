//! What a core knows of forgetting the dead (`cluster::forget`): up to where each vnode has forgotten. `forget` carries it on.

use crate::repair::antientropy::{parts, parts_of, take_namespaces};
use ringkv_base::metrics::{Meaning, Report, counter, gauge, peak};
use ringkv_base::record::{NamespaceId, Record, Version};
use ringkv_base::time::{Mono, WallMs, hlc_ms};
use ringkv_cluster::coordinator;
use ringkv_cluster::repair::Scope;
use ringkv_cluster::repair::forget::{Admit, Follower, Marks, Planted, Road, Session, SessionId, admits_cell};
use ringkv_cluster::repair::merkle::Digest;
use ringkv_cluster::replica::Held;
use ringkv_engine::Engine;
use ringkv_runtime::plan::ForgetTimes;
use ringkv_wire::peer;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};
use std::time::Duration;

/// A vnode whose session came to nothing is due again after this part of the lag.
const AGAIN_PART: u64 = 8;
/// And after so long at most, if it had begun.
const AGAIN_FENCED_MS_MAX: u64 = 2_000;
/// A vnode of a namespace.
type Pair = (NamespaceId, u32);

/// A vnode of which this core has a copy.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ours {
    pub namespace: NamespaceId,
    pub vnode: u32,
    pub epoch: u64,
    pub leads: bool,
}

/// What the fences let through of a cell.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Verdict<'c> {
    /// It may be stored, but for parts that are here.
    Take(Record<'c>),
    /// All of it is here, or was forgotten here.
    IsHere,
    /// It is refused, unless memory knows that all of it is here.
    UnlessHeld,
    /// What lies on disk decides.
    Look,
}

/// One core's.
pub struct Forgetting {
    pub(crate) times: ForgetTimes,
    pub(crate) planted: Option<Planted>,
    pairs: RefCell<BTreeMap<Pair, Ours>>,
    followers: RefCell<BTreeMap<Pair, Follower>>,
    /// No fence of any vnode lies higher.
    pub(crate) highest: Cell<Version>,
    /// When the vnodes that this core leads have their next session.
    due: RefCell<BTreeMap<Pair, Mono>>,
    /// The one that had the last.
    last: Cell<Option<Pair>>,
    done: Cell<u64>,
    void: Cell<u64>,
    pub(crate) floors: Cell<u64>,
}

static DONE: Meaning =
    counter("forget_sessions_total", "Sessions of forgetting that this node led and that all replicas took part in to their end.");
static VOID: Meaning =
    counter("forget_sessions_void_total", "Sessions of forgetting that this node led and that came to nothing: a replica was away.");
static FLOORS: Meaning = counter("forget_floors_total", "Floors raised, of vnodes that this node has a copy of.");
static LAG: Meaning = peak("forget_floor_lag_ms", "Behind this node's clock, the oldest floor of a vnode that has one.");
static NEVER: Meaning = gauge("forget_vnodes_without_floor", "Vnodes and namespaces of which nothing was ever forgotten.");

pub(crate) fn add_one(cell: &Cell<u64>) {
    cell.set(cell.get() + 1);
}

impl Forgetting {
    pub fn new(times: ForgetTimes, planted: Option<coordinator::Planted>) -> Forgetting {
        Forgetting {
            times,
            planted: Planted::of(planted),
            pairs: RefCell::default(),
            followers: RefCell::default(),
            // Until `start` has looked.
            highest: Cell::new(Version::MAX),
            due: RefCell::default(),
            last: Cell::new(None),
            done: Cell::new(0),
            void: Cell::new(0),
            floors: Cell::new(0),
        }
    }

    pub fn report(&self, report: &mut Report, engine: &Engine, now_ms: WallMs) {
        let (mut oldest, mut without_floor) = (None::<Version>, 0);
        engine.visit_floors(self.pairs.borrow().keys().copied(), |floor| match floor {
            Version::ZERO => without_floor += 1,
            _ => oldest = Some(oldest.map_or(floor, |oldest| oldest.min(floor))),
        });
        report.count(&DONE, &[], self.done.get());
        report.count(&VOID, &[], self.void.get());
        report.count(&FLOORS, &[], self.floors.get());
        report.count(&LAG, &[], oldest.map_or(0, |floor| now_ms.saturating_sub(hlc_ms(floor.hlc()))));
        report.count(&NEVER, &[], without_floor);
    }

    /// This core's vnodes of some namespaces, whenever those or the topology change. A change of a vnode ends its session (G5).
    pub(crate) fn set_pairs(&self, namespaces: &RangeInclusive<NamespaceId>, pairs: &[Ours]) {
        let (mut known, mut followers, mut due) = (self.pairs.borrow_mut(), self.followers.borrow_mut(), self.due.borrow_mut());
        take_namespaces(&mut known, namespaces);
        let (mut old_followers, old_due) = (take_namespaces(&mut followers, namespaces), take_namespaces(&mut due, namespaces));
        for ours in pairs {
            let pair = (ours.namespace, ours.vnode);
            known.insert(pair, *ours);
            if let Some(follower) = old_followers.remove(&pair) {
                followers.entry(pair).or_insert(follower).on_epoch(ours.epoch);
            }
            if ours.leads {
                due.insert(pair, old_due.get(&pair).copied().unwrap_or_default());
            }
        }
    }

    /// Marks of a vnode are about to be durable that were not set in a session: those of its old owners (M2).
    pub(crate) fn inherit(&self, namespace: NamespaceId, vnode: u32, fence: Version) {
        self.followers.borrow_mut().remove(&(namespace, vnode));
        self.highest.set(self.highest.get().max(fence));
    }

    /// What is in force: it may not be durable yet, and what is durable may not have been told to the follower yet.
    pub(crate) fn marks(&self, engine: &Engine, pair: Pair) -> (Marks, Option<SessionId>) {
        let durable = crate::repair::antientropy::marks(engine, pair.0, pair.1);
        match self.followers.borrow().get(&pair) {
            Some(follower) => (durable.inherit([follower.marks()], None), follower.session()),
            None => (durable, None),
        }
    }

    /// The version of what is absent from a vnode (G4). To be looked at before the place is: what a session brings meanwhile is not absent.
    pub(crate) fn absent(&self, engine: &Engine, namespace: NamespaceId, vnode: u32) -> Version {
        crate::repair::antientropy::marks(engine, namespace, vnode).absent(self.planted)
    }

    /// Of a cell that a coordinator sends; `held`: what is known of its place, all of it where `is_all`. `told`: what the old owners of a
    /// vnode that is being taken over have told, whose own marks are not here yet.
    pub(crate) fn verdict<'c>(
        &self,
        engine: &Engine,
        pair: Pair,
        told: Marks,
        (road, cell): (peer::Road, &Record<'c>),
        held: Option<Held>,
        is_all: bool,
    ) -> Verdict<'c> {
        if oldest_of(cell) > self.highest.get().max(told.fence) {
            return Verdict::Take(*cell);
        }
        let (marks, session) = self.marks(engine, pair);
        let marks = marks.inherit([told], None);
        let held = held.map(|held| Digest { value: held.version, is_gone: held.is_gone, expiry: held.expiry }).unwrap_or_default();
        let admitted = admits_cell(parts(cell), road.into(), marks, session, held, self.planted);
        match (is_all, admitted) {
            // A tombstone counts as forgotten only where the key is absent. Memory may have just a deadline, whose value is on disk.
            (false, (Admit::AckHeld, _)) if held.value < cell.version => Verdict::Look,
            (_, (Admit::AckHeld, Admit::AckHeld)) => Verdict::IsHere,
            (true, (Admit::RefuseFenced, _) | (_, Admit::RefuseFenced)) => Verdict::UnlessHeld,
            (false, (Admit::RefuseFenced, _) | (_, Admit::RefuseFenced)) => Verdict::Look,
            _ => parts_of(*cell, admitted).map_or(Verdict::UnlessHeld, Verdict::Take),
        }
    }

    /// Of a copy in a comparison, within a session or without.
    /// `is_taken_over`: the vnode is, and what its old owners hold is to be held here, too, whatever fence an earlier try has left.
    pub(crate) fn admit_copy(
        &self,
        engine: &Engine,
        scope: &Scope,
        session: Option<Session>,
        is_taken_over: bool,
        (cell, held): (Digest, Digest),
    ) -> (Admit, Admit) {
        let (mut marks, current) = self.marks(engine, (scope.namespace, scope.vnode));
        if is_taken_over {
            marks.fence = marks.floor;
        }
        let road = match session {
            Some(session) => Road::Repair(session.id),
            // Nobody keeps the copies of sessions apart from others.
            None if Planted::RepairCopyBelowFloor.is_in(self.planted) => Road::Repair(SessionId { number: 0, leader: 0 }),
            None => Road::Copy,
        };
        admits_cell(cell, road, marks, current, held, self.planted)
    }

    /// Whether a comparison within a session is served.
    pub(crate) fn serves(&self, engine: &Engine, scope: &Scope, session: Session) -> bool {
        self.with_follower(engine, (scope.namespace, scope.vnode), |follower| follower.serves(scope, Some(session))).unwrap_or(false)
    }

    /// This core's part in a vnode; none where it has no copy of it.
    pub(crate) fn with_follower<R>(&self, engine: &Engine, pair: Pair, step: impl FnOnce(&mut Follower) -> R) -> Option<R> {
        let ours = *self.pairs.borrow().get(&pair)?;
        let scope = Scope { namespace: ours.namespace, vnode: ours.vnode, epoch: ours.epoch };
        let fresh = || Follower::new(scope, crate::repair::antientropy::marks(engine, pair.0, pair.1), self.times.lag_ms, self.planted);
        Some(step(self.followers.borrow_mut().entry(pair).or_insert_with(fresh)))
    }

    pub(crate) fn leads(&self, pair: Pair) -> bool {
        self.due.borrow().contains_key(&pair)
    }

    /// The vnodes of a namespace whose sessions this core leads.
    pub(crate) fn led(&self, namespace: NamespaceId) -> Vec<Pair> {
        self.due.borrow().range((namespace, 0)..=(namespace, u32::MAX)).map(|(pair, _)| *pair).collect()
    }

    /// The vnode whose turn it is, if it is due. The turn passes on.
    pub(crate) fn next(&self, now: Mono) -> Option<Pair> {
        let due = self.due.borrow();
        let behind = self.last.get().map_or(Bound::Unbounded, Bound::Excluded);
        let is_due = |(_, at): &(&Pair, &Mono)| **at <= now;
        let next = due.range((behind, Bound::Unbounded)).find(is_due).or_else(|| due.iter().find(is_due));
        next.map(|(pair, _)| *pair).inspect(|pair| self.last.set(Some(*pair)))
    }

    pub(crate) fn ended(&self, now: Mono, pair: Pair, is_done: Option<bool>) {
        let again_ms = match is_done {
            Some(true) => self.times.lag_ms,
            // Its fence stands, and nothing but a session brings what lies below it.
            Some(false) => (self.times.lag_ms / AGAIN_PART).clamp(1, AGAIN_FENCED_MS_MAX),
            None => (self.times.lag_ms / AGAIN_PART).max(1),
        };
        match is_done {
            Some(true) => add_one(&self.done),
            Some(false) => add_one(&self.void),
            None => {}
        }
        if let Some(due) = self.due.borrow_mut().get_mut(&pair) {
            *due = now.plus(Duration::from_millis(again_ms));
        }
    }
}

/// The least version of any part.
fn oldest_of(cell: &Record<'_>) -> Version {
    let parts = [cell.version, cell.expiry.version].into_iter().filter(|version| *version > Version::ZERO);
    parts.min().unwrap_or(Version::ZERO)
}
