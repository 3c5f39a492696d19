//! The ceiling of this core's clock: versions are given below it only, and it is on disk. So no version that a client was told is given
//! twice, even if nothing was stored under it and the power failed.

use crate::cluster::Cluster;
use ringkv_base::limits::{CLOCK_SKEW_MS_MAX, GOSSIP_CLOCK_MS_MAX};
use ringkv_base::record::Version;
use ringkv_base::time::{HLC_COUNTER_BITS, hlc_ms};
use ringkv_engine::EngineError;
use ringkv_io::Class;
use ringkv_runtime::ticket::RequestId;
use std::rc::Rc;
use std::time::Duration;

/// The ceiling of the clock lies so far ahead, and is renewed when less than half of it is left.
const CEILING_MS: u64 = 2 * (CLOCK_SKEW_MS_MAX + 500);
/// Gossip counts its statements above the mark, which must stay below the ceiling.
const MARK_BELOW_MS: u64 = 200;
const CEILING_EVERY: Duration = Duration::from_millis(200);
/// How often a node that has just started looks whether it has heard the clocks of others.
const CLOCKS_EVERY: Duration = Duration::from_millis(2);
const _: () = assert!(CEILING_MS < GOSSIP_CLOCK_MS_MAX / 2, "gossip takes a mark that lies so far ahead");

impl Cluster {
    /// What this core may stamp now lies below the ceiling that is durable: no version that a client was told is given twice, even if
    /// nothing was stored under it and the power failed.
    pub fn may_stamp(&self) -> bool {
        let last = self.engine.with_clock(|clock| clock.last());
        let highest = last.max((self.now_ms() + CLOCK_SKEW_MS_MAX) << HLC_COUNTER_BITS);
        self.engine.ceiling() > highest && self.has_compared_clocks()
    }

    /// Why this node gives no versions: its clock is wrong.
    pub(crate) fn why_not_stamp(&self) -> Option<String> {
        self.clock_is_ahead(self.io.now(), self.io.wall_ms())?;
        // `now` is from the start of this turn, and the wall clock may have been read much later. Only a fresh pair is proof.
        let why = self.clock_is_ahead(self.io.read_clock(), self.io.wall_ms())?;
        self.notice(0, "our clock", || why.clone());
        Some(why)
    }

    /// Waits until what this core may stamp now lies below the ceiling. That is told by a clock that was compared with others.
    pub async fn stamps_are_safe(&self) -> Result<(), EngineError> {
        while !self.has_compared_clocks() {
            self.io.sleep(CLOCKS_EVERY).await;
        }
        if self.may_stamp() { Ok(()) } else { self.raise_ceiling().await }
    }

    /// The ceiling is to lie above what a put is stamped with.
    pub(crate) fn raise_ceiling_for(self: &Rc<Cluster>, put: RequestId) {
        let cluster = self.clone();
        drop(self.io.spawn(Class::Foreground, async move {
            // If the disk fails, the put ends at its deadline.
            if cluster.raise_ceiling().await.is_ok() {
                cluster.requests.with_put(&cluster, put, |put, turn| put.on_ceiling(turn));
            }
        }));
    }

    async fn raise_ceiling(&self) -> Result<(), EngineError> {
        let last = self.engine.with_clock(|clock| clock.last());
        let ahead_ms = hlc_ms(last).max(self.now_ms()) + CEILING_MS;
        self.engine.make_ceiling_durable(Version::put(ahead_ms << HLC_COUNTER_BITS, 0)).await
    }

    /// Lets the engine reclaim what has expired by the clocks of most nodes. While none is heard, the last known time runs on.
    pub(crate) async fn keep_trusted_time(&self) {
        let mut known = None;
        while !self.io.is_shutting_down() && !self.is_closing() {
            let now = self.io.now();
            if self.knows_clocks() {
                known = Some((now, self.now_ms()));
            }
            if let Some((then, wall_ms)) = known {
                // The lead keeps the bound out of the way of a right clock until the next round.
                self.engine.trust_time_until(wall_ms + now.since(then).as_millis() as u64 + CLOCK_SKEW_MS_MAX);
            }
            self.io.tick(CEILING_EVERY).await;
        }
    }

    /// Keeps the ceiling ahead of the clock.
    pub(crate) async fn keep_ceiling(&self) {
        // The first mark of a life lies above all of the life before, so the ceiling is raised first however far it lies.
        let mut is_raised = false;
        while !self.io.is_shutting_down() && !self.is_closing() {
            if !self.has_compared_clocks() {
                self.io.sleep(CLOCKS_EVERY).await;
                continue;
            }
            // Stamps go on from the hybrid clock, which may be ahead of the wall clock by hours.
            let stamping_ms = hlc_ms(self.engine.with_clock(|clock| clock.last())).max(self.now_ms());
            let left_ms = hlc_ms(self.engine.ceiling()).saturating_sub(stamping_ms);
            // A failure of the disk is told by who writes data.
            if !is_raised || left_ms < CEILING_MS / 2 + CLOCK_SKEW_MS_MAX {
                is_raised |= self.raise_ceiling().await.is_ok();
            }
            if is_raised {
                self.tell_mark();
            }
            self.io.sleep(CEILING_EVERY).await;
        }
    }

    /// The other nodes remember how far the ceiling of core 0 was: so a data folder that was set back is known when it starts.
    fn tell_mark(&self) {
        let ceiling_ms = hlc_ms(self.engine.ceiling()).min(self.io.wall_ms() + CEILING_MS);
        // Marks above a life's first one count as its own. So a clock that is behind must not make that first one.
        let is_clock_right = self.knows_clocks() && self.clock_is_refused(self.io.now(), self.io.wall_ms()).is_none();
        let registry = self.registry.iter().filter(|it| self.core() == 0 && (is_clock_right || it.first_mark().is_some()));
        registry.for_each(|registry| registry.set_mark(ceiling_ms.saturating_sub(MARK_BELOW_MS)));
    }
}
