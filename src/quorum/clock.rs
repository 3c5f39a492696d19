//! One core's time, and the ceiling of its versions. `ringkv_cluster::clock` decides; this module reads the clocks and stores the ceiling.

use crate::ring::Ring;
use ringkv_base::record::Version;
use ringkv_base::time::{Mono, WallMs};
use ringkv_cluster::clock::{Clock, Look, Others, Stamps};
use ringkv_cluster::liveness::registry::MemberRegistry;
use ringkv_engine::EngineError;
use ringkv_peers::links::Notices;
use ringkv_runtime::Common;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

const CEILING_EVERY: Duration = Duration::from_millis(200);
/// How often a node that has just started looks whether it has heard the clocks of others.
const CLOCKS_EVERY: Duration = Duration::from_millis(2);

/// Before a write is stamped, `may_stamp` must hold or `stamps_are_safe` must have returned, and `why_not_stamp` must give nothing.
pub struct CoreClock {
    common: Rc<Common>,
    ring: Rc<Ring>,
    registry: Option<Arc<MemberRegistry>>,
    state: RefCell<Clock>,
    /// The last reading of both clocks, and what `now_ms` made of it.
    last_time: Cell<((Mono, WallMs), WallMs)>,
    notices: Notices,
}

impl CoreClock {
    pub(crate) fn new(common: &Rc<Common>, ring: &Rc<Ring>, registry: Option<Arc<MemberRegistry>>) -> CoreClock {
        let (state, last_time, notices) = Default::default();
        CoreClock { common: common.clone(), ring: ring.clone(), registry, state, last_time, notices }
    }

    fn look_at(&self, now: Mono, wall_ms: WallMs) -> Look {
        let others = match self.registry.as_ref().map(|registry| (registry.clocks(), registry.is_one_against_one())) {
            Some((Some(bounds), true)) => Others::One(bounds),
            Some((Some(bounds), false)) => Others::Most(bounds),
            Some((None, _)) if self.ring.node_count() > 1 => Others::Unheard,
            _ => Others::None,
        };
        Look { now, wall_ms, others }
    }

    fn look(&self) -> Look {
        self.look_at(self.common.io.now(), self.common.io.wall_ms())
    }

    fn stamps(&self) -> Stamps {
        Stamps { last: self.common.engine.with_clock(|clock| clock.last()), ceiling: self.common.engine.ceiling() }
    }

    /// The wall clock, or where it is certainly wrong, what those of most other nodes show.
    #[inline]
    pub fn now_ms(&self) -> WallMs {
        let (clocks, (known, time_ms)) = ((self.common.io.now(), self.common.io.wall_ms()), self.last_time.get());
        if clocks == known { time_ms } else { self.renew_time(clocks) }
    }

    #[cold]
    fn renew_time(&self, (now, wall_ms): (Mono, WallMs)) -> WallMs {
        let time_ms = self.look_at(now, wall_ms).time_ms();
        self.last_time.set(((now, wall_ms), time_ms));
        time_ms
    }

    pub(crate) fn is_known(&self) -> bool {
        self.look().is_known()
    }

    pub(crate) fn has_compared(&self) -> bool {
        self.state.borrow_mut().has_compared(self.look())
    }

    pub fn may_stamp(&self) -> bool {
        self.stamps().are_covered(self.now_ms()) && self.has_compared()
    }

    /// Why this node gives no versions: its clock is wrong.
    pub(crate) fn why_not_stamp(&self) -> Option<String> {
        self.look().why_not_stamp()?;
        // `now` is from the start of this turn, and the wall clock may have been read much later. Only a fresh pair is proof.
        let why = self.look_at(self.common.io.read_clock(), self.common.io.wall_ms()).why_not_stamp()?;
        self.notice("our clock", || why.clone());
        Some(why)
    }

    /// Why other nodes refuse new links of this one, if its clock is that far off.
    pub(crate) fn why_refused(&self, now: Mono, wall_ms: WallMs) -> Option<String> {
        self.look_at(now, wall_ms).why_refused()
    }

    /// What is wrong with clocks, a sentence each.
    pub(crate) fn troubles(&self) -> Vec<String> {
        self.registry.as_ref().map_or(Vec::new(), |registry| registry.clock_troubles(self.common.io.now(), self.common.io.wall_ms()))
    }

    /// Logs a warning, unless it was logged recently.
    pub(crate) fn notice(&self, what: &'static str, sentence: impl FnOnce() -> String) {
        if self.notices.is_due(self.common.io.now(), 0, what) {
            self.common.node.warn(&sentence());
        }
    }

    /// Waits until `may_stamp` holds.
    pub async fn stamps_are_safe(&self) -> Result<(), EngineError> {
        while !self.has_compared() {
            self.common.io.sleep(CLOCKS_EVERY).await;
        }
        if self.may_stamp() { Ok(()) } else { self.raise_ceiling().await }
    }

    pub(crate) async fn raise_ceiling(&self) -> Result<(), EngineError> {
        self.common.engine.make_ceiling_durable(Version::put(self.stamps().next_ceiling(self.now_ms()), 0)).await
    }

    /// Lets the engine reclaim what has expired by the clocks of most nodes.
    pub(crate) async fn keep_trusted_time(&self) {
        while !self.common.is_ending() {
            if let Some(until_ms) = self.state.borrow_mut().trusted_until(self.look()) {
                self.common.engine.trust_time_until(until_ms);
            }
            self.common.io.tick(CEILING_EVERY).await;
        }
    }

    /// Keeps the ceiling ahead of the clock.
    pub(crate) async fn keep_ceiling(&self) {
        while !self.common.is_ending() {
            if !self.has_compared() {
                self.common.io.sleep(CLOCKS_EVERY).await;
                continue;
            }
            // A failure of the disk is told by who writes data.
            if self.stamps().is_ceiling_due(self.now_ms()) {
                drop(self.raise_ceiling().await);
            }
            self.common.io.sleep(CEILING_EVERY).await;
        }
    }
}
