//! The ceiling of this core's clock: versions are given below it only, and it is on disk. So no version that a client was told is given
//! twice, even if nothing was stored under it and the power failed.

use crate::cluster::Cluster;
use ringkv_base::limits::CLOCK_SKEW_MS_MAX;
use ringkv_base::record::Version;
use ringkv_base::time::{HLC_COUNTER_BITS, hlc_ms};
use ringkv_engine::EngineError;
use ringkv_io::Class;
use ringkv_runtime::ticket::RequestId;
use std::rc::Rc;
use std::time::Duration;

/// The ceiling of the clock lies so far ahead, and is renewed when less than half of it is left.
const CEILING_MS: u64 = 2 * (CLOCK_SKEW_MS_MAX + 500);
const CEILING_EVERY: Duration = Duration::from_millis(200);
/// How often a node that has just started looks whether it has heard the clocks of others.
const CLOCKS_EVERY: Duration = Duration::from_millis(2);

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
        while !self.io.is_shutting_down() && !self.is_closing() {
            if !self.has_compared_clocks() {
                self.io.sleep(CLOCKS_EVERY).await;
                continue;
            }
            // Stamps go on from the hybrid clock, which may be ahead of the wall clock by hours.
            let stamping_ms = hlc_ms(self.engine.with_clock(|clock| clock.last())).max(self.now_ms());
            let left_ms = hlc_ms(self.engine.ceiling()).saturating_sub(stamping_ms);
            // A failure of the disk is told by who writes data.
            if left_ms < CEILING_MS / 2 + CLOCK_SKEW_MS_MAX {
                drop(self.raise_ceiling().await);
            }
            self.io.sleep(CEILING_EVERY).await;
        }
    }
}
