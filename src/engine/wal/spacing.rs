//! Decides how often the log writes. Pure.
//!
//! A disk with a quota stalls when it is flushed too often, and a virtual machine may stall with it. While that happens, the log keeps a
//! *gap* between the starts of two groups, so each gathers more records. The gap doubles until the stalls end, and shrinks slowly.
//!
//! Holding a group helps only if more records come. They do not if all writers wait for the log already. So a lone writer is never held,
//! and each hold that gathers nothing lets more of the next groups go at once.

use ringkv_base::time::Mono;
use std::time::Duration;

/// The default of `EngineConfig::wal_gap_max`.
pub(crate) const GAP_MAX: Duration = Duration::from_micros(2_500);
/// A group of this many bytes is worth its flush. It is not held, and it may take long.
const LARGE_BYTES: usize = 32 * 1024;
/// A small group that takes this long has met a stall.
const STALL: Duration = Duration::from_millis(2);
/// The gap grows after two windows in a row that had stalls for more than this part of their time.
const WINDOW: Duration = Duration::from_millis(200);
const STALLED_PART: u32 = 50;
/// Without stalls, the gap shrinks to a third within this time.
const FADE: Duration = Duration::from_secs(40);
/// A shorter hold is not worth a timer.
const HOLD_MIN: Duration = Duration::from_micros(100);
/// At most so many groups go at once before a hold is tried again.
const UNHELD_MAX: u32 = 512;

/// The log calls `on_record` for each urgent record, `held_until` while a group is due, and then `on_launch` and `on_durable`.
#[derive(Default)]
pub(crate) struct Spacing {
    gap_max: Duration,
    gap: Duration,
    window: Window,
    was_stalled: bool,
    /// When the last group was to start, and whether it was large.
    last: (Mono, bool),
    /// The urgent records since the last group started.
    records: u32,
    record_at: Mono,
    /// The last group had several urgent records, or one came while it was written.
    has_company: bool,
    /// The start and the end of the current hold.
    hold: Option<(Mono, Mono)>,
    /// How many groups still go at once, and how many did after the last useless hold.
    unheld: (u32, u32),
    /// Groups that were held so far.
    pub held: u64,
}

#[derive(Default)]
struct Window {
    since: Mono,
    groups: u32,
    stalled: Duration,
}

impl Spacing {
    pub(crate) fn new(gap_max: Duration) -> Spacing {
        Spacing { gap_max, ..Spacing::default() }
    }

    pub(crate) fn on_record(&mut self, now: Mono) {
        (self.records, self.record_at) = (self.records.saturating_add(1), now);
    }

    /// When a due group of so many bytes should start, unless that is now.
    pub(crate) fn held_until(&mut self, now: Mono, bytes: usize) -> Option<Mono> {
        let end = self.last.0.plus(self.gap);
        if self.hold.is_none() && self.has_company && self.unheld.0 == 0 && bytes < LARGE_BYTES && end.since(now) >= HOLD_MIN {
            self.hold = Some((now, end));
        }
        self.hold.map(|(_, end)| end).filter(|end| *end > now && bytes < LARGE_BYTES)
    }

    pub(crate) fn on_launch(&mut self, now: Mono, bytes: usize) {
        let (hold, is_large) = (self.hold.take(), bytes >= LARGE_BYTES);
        let longer = (2 * self.unheld.1).clamp(1, UNHELD_MAX);
        self.unheld = match hold {
            Some((start, end)) if is_large || self.record_at.since(start) >= end.since(start) / 2 => (0, 0),
            Some(_) => (longer, longer),
            None => (self.unheld.0.saturating_sub(1), self.unheld.1),
        };
        self.held += u64::from(hold.is_some());
        // A stall of the whole machine shows as a late timer, too.
        self.last = (hold.map_or(now, |(_, end)| end.min(now)), is_large);
        self.has_company = std::mem::take(&mut self.records) > 1;
    }

    pub(crate) fn on_durable(&mut self, now: Mono) {
        self.has_company |= self.records > 0;
        let (took, is_large) = (now.since(self.last.0), self.last.1);
        self.window.groups += 1;
        if took > STALL && !is_large {
            self.window.stalled += took;
        }
        let length = now.since(self.window.since);
        if length < WINDOW {
            return;
        }
        let Window { groups, stalled, .. } = std::mem::replace(&mut self.window, Window { since: now, ..Window::default() });
        let is_stalled = stalled > length / STALLED_PART;
        // A disk that stalls although it is seldom flushed gains nothing from a gap.
        let was_between = (length - stalled.min(length)) / groups;
        self.gap = if std::mem::replace(&mut self.was_stalled, is_stalled) && is_stalled && was_between < self.gap_max {
            (2 * was_between.max(self.gap)).min(self.gap_max)
        } else {
            self.gap.saturating_sub(self.gap.mul_f64(length.min(FADE).div_duration_f64(FADE)))
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;

    const STEP: Duration = Duration::from_micros(10);
    const PERIOD: Duration = Duration::from_millis(100);

    /// A log on a disk whose flush takes 200 µs. One beyond the quota waits for the next period.
    struct Model {
        spacing: Spacing,
        now: Mono,
        quota: u32,
        /// The flushes of the current period, and its end.
        used: (u32, Mono),
        queued: Vec<Mono>,
        writing: Option<(Mono, Vec<Mono>)>,
    }

    impl Model {
        fn new(gap_max: Duration, quota: u32) -> Model {
            Model { spacing: Spacing::new(gap_max), now: Mono(0), quota, used: (0, Mono(0)), queued: Vec::new(), writing: None }
        }

        /// `sends` gets the number of waiting records, and says whether another one comes. Returns the sorted waits, in µs.
        fn run(&mut self, seconds: u64, mut sends: impl FnMut(usize) -> bool) -> Vec<u128> {
            let (end, mut waits) = (self.now.plus(Duration::from_secs(seconds)), Vec::new());
            while self.now < end {
                self.now = self.now.plus(STEP);
                let now = self.now;
                if let Some((_, records)) = self.writing.take_if(|(done, _)| *done <= now) {
                    self.spacing.on_durable(now);
                    waits.extend(records.iter().map(|sent| now.since(*sent).as_micros()));
                }
                if sends(self.queued.len() + self.writing.as_ref().map_or(0, |(_, records)| records.len())) {
                    self.queued.push(now);
                    self.spacing.on_record(now);
                }
                let bytes = 100 * self.queued.len();
                if self.writing.is_none() && bytes > 0 && self.spacing.held_until(now, bytes).is_none() {
                    self.spacing.on_launch(now, bytes);
                    self.used = if now >= self.used.1 { (1, now.plus(PERIOD)) } else { (self.used.0 + 1, self.used.1) };
                    let start = if self.used.0 > self.quota { self.used.1 } else { now };
                    self.writing = Some((start.plus(Duration::from_micros(200)), std::mem::take(&mut self.queued)));
                }
            }
            waits.sort_unstable();
            waits
        }

        /// The p99 of 5,000 independent records a second, after two seconds of them.
        fn open_loop(&mut self) -> u128 {
            let mut prng = Prng::new(1);
            self.run(2, |_| prng.one_in(20));
            let waits = self.run(10, |_| prng.one_in(20));
            waits[waits.len() * 99 / 100]
        }
    }

    #[test]
    fn a_log_stays_within_the_quota_of_its_disk() {
        assert!(Model::new(Duration::ZERO, 100).open_loop() > 50_000);
        assert!(Model::new(GAP_MAX, 100).open_loop() < 3_000);
    }

    #[test]
    fn a_disk_without_stalls_holds_nobody() {
        let mut model = Model::new(GAP_MAX, u32::MAX);
        assert!(model.open_loop() <= 400);
        assert_eq!(model.spacing.held, 0);
    }

    #[test]
    fn the_gap_ends_when_the_stalls_have_ended() {
        let mut model = Model::new(GAP_MAX, 100);
        model.open_loop();
        model.quota = u32::MAX;
        model.run(60, |_| false);
        assert!(model.open_loop() <= 400);
    }

    #[test]
    fn writers_that_wait_for_their_answers_keep_their_rate() {
        for writers in [1, 2, 8] {
            let mut model = Model::new(GAP_MAX, 100);
            model.open_loop();
            model.quota = u32::MAX;
            model.run(1, |waiting| waiting < writers);
            let held = model.spacing.held;
            let answered = model.run(1, |waiting| waiting < writers).len();
            let unheld = Model::new(Duration::ZERO, u32::MAX).run(1, |waiting| waiting < writers).len();
            assert!(answered * 100 >= unheld * 95, "{writers} writers: {answered} of {unheld}");
            assert!(writers > 1 || model.spacing.held == held, "a lone writer is held");
        }
    }
}
