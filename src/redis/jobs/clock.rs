//! Carries a node's feed clock over a lane, so that a client's next write gets a higher stamp than its last one (F3).
//!
//! The clock goes ahead of a job or a reply if it has risen. It is 0 until the feed is first turned on.

use ringkv_feed::Planted;
use ringkv_feed::state::Role;
use ringkv_keyspace::shared::Shared;
use ringkv_runtime::Common;
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// One end of a connection.
#[derive(Clone, Default)]
pub(super) struct LaneClock {
    node: Arc<AtomicU64>,
    /// The other end has at least this.
    known: Cell<u64>,
}

impl LaneClock {
    pub(super) fn new(common: &Common) -> LaneClock {
        if common.io.planted() == Some(Planted::JobWithoutClock) {
            return LaneClock::default();
        }
        LaneClock { node: common.node.redis().feed_clock.clone(), known: Cell::new(0) }
    }

    /// A new leader may answer from a deduplication record. Only its engine's clock is known to be above the stamp of that write.
    pub(super) fn at_leader(shared: &Shared) -> LaneClock {
        let clock = LaneClock::new(&shared.common);
        if shared.feed.role() != Role::Off {
            clock.node.fetch_max(shared.common.engine.clock(), Ordering::AcqRel);
        }
        clock
    }

    /// The clock, if the other end needs it. The caller sends it.
    #[inline]
    pub(super) fn news(&self) -> Option<u64> {
        Some(self.node.load(Ordering::Acquire)).filter(|stamp| *stamp > self.known.get()).inspect(|stamp| self.known.set(*stamp))
    }

    pub(super) fn hear(&self, stamp: u64) {
        self.node.fetch_max(stamp, Ordering::AcqRel);
        self.known.update(|known| known.max(stamp));
    }

    /// A new connection begins.
    pub(super) fn reset(&self) {
        self.known.set(0);
    }
}
