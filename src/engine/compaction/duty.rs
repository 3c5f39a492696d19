//! Spreads flushes and merges over the time that they have. `pace` slows writes when this work is behind; this slows the work when it is
//! ahead.
//!
//! At full speed, a flush or a merge fills the disk's queue, and gets wait behind it. So while the core has traffic, such work gets a *duty
//! cycle*: it takes a small step and then pauses. The duty cycle follows from the rate of writes and the rate that `pace` would allow. It
//! reaches 1 long before a write has to wait.

use crate::EngineError;
use crate::store::{Core, Engine};
use ringkv_base::time::Mono;
use std::cell::Cell;
use std::time::Duration;

/// The default of `EngineConfig::duty_min`.
pub(crate) const DUTY_MIN: f64 = 1.0 / 16.0;
/// The least duty cycle of `Engine::flush_gently`, and half of the highest. Writers that a flush holds up would look like no traffic.
const GENTLE_DUTY: f64 = 0.25;
/// Work that pauses reads and writes about this many bytes in a step.
pub(crate) const STEP_BYTES: usize = 64 * 1024;
/// Work goes this many times as fast as it must. Then it ends with about half of its room unused.
const MARGIN: f64 = 4.0;
/// Traffic is measured over at least this time. No pause is longer, so a burst of writes is soon noticed.
pub(crate) const WINDOW: Duration = Duration::from_millis(20);
/// A core with fewer lookups and writes a second counts as idle.
const BUSY_RATE: f64 = 500.0;

/// Counts of what clients have asked for.
#[derive(Clone, Copy, Default)]
struct Totals {
    requests: u64,
    written_bytes: u64,
}

/// Measures a core's traffic whenever somebody asks for it.
#[derive(Default)]
pub(crate) struct Traffic {
    window_start: Cell<(Mono, Totals)>,
    /// Bytes written a second in the last window. `None` if the core was idle.
    write_rate: Cell<Option<f64>>,
}

impl Traffic {
    fn write_rate(&self, now: Mono, totals: Totals) -> Option<f64> {
        let (since, before) = self.window_start.get();
        if now.since(since) >= WINDOW {
            let rate = |count: u64| count as f64 / now.since(since).as_secs_f64();
            let is_busy = rate(totals.requests.saturating_sub(before.requests)) >= BUSY_RATE;
            self.write_rate.set(is_busy.then(|| rate(totals.written_bytes - before.written_bytes)));
            self.window_start.set((now, totals));
        }
        self.write_rate.get()
    }
}

impl Engine {
    /// The part of the time for background work that no write waits for.
    pub fn least_duty(&self) -> f64 {
        self.core.traffic().map_or(1.0, |_| self.core.config.duty_min)
    }

    /// As `flush`, but in small steps with pauses, unless another memtable waits.
    pub async fn flush_gently(&self) -> Result<(), EngineError> {
        self.core.gentle_upto.set(Some(self.core.wal.last()));
        self.flush().await
    }
}

impl Core {
    /// Bytes written a second lately. `None` if background work need not pause.
    fn traffic(&self) -> Option<f64> {
        let totals = Totals { requests: self.counters.peeks.get() + self.wal.last(), written_bytes: self.counters.written_bytes.get() };
        let may_pause = self.config.duty_min < 1.0 && self.takes_writes();
        self.traffic.write_rate(self.io.now(), totals).filter(|_| may_pause)
    }

    /// `allowed` gives the rate of writes that the work would keep up with if it never paused.
    fn duty(&self, allowed: impl FnOnce() -> Option<f64>) -> f64 {
        let needed = self.traffic().and_then(|written| Some(MARGIN * written / allowed()?));
        needed.map_or(1.0, |needed| needed.clamp(self.config.duty_min, 1.0))
    }

    /// The part of the time in which the flush should work.
    pub(crate) fn flush_duty(&self) -> f64 {
        let sealed = &self.mems.borrow().sealed;
        let usual = || self.duty(|| self.rate_by_flushes());
        // A step that fills a cold cache takes a page fault of milliseconds.
        let gentle = || if self.cells.is_cold() { GENTLE_DUTY } else { usual().clamp(GENTLE_DUTY, 2.0 * GENTLE_DUTY) };
        match sealed.front() {
            _ if sealed.len() > 1 => 1.0,
            Some(only) if only.void.is_none() && Some(only.last) <= self.gentle_upto.get() => gentle(),
            _ if self.is_flush_awaited.get() => 1.0,
            _ => usual(),
        }
    }

    /// Whether writes come at over half of the rate that merges allow. Merges then need a larger share of a busy core.
    pub(crate) fn is_merge_late(&self) -> bool {
        self.traffic().zip(self.rate_by_merges()).is_some_and(|(written, allowed)| 2.0 * written > allowed)
    }

    /// The part of the time in which the merge should work.
    pub(crate) fn merge_duty(&self) -> f64 {
        if self.tables.is_stalled() { 1.0 } else { self.duty(|| self.rate_by_merges()) }
    }
}
