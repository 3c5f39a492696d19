//! Decides how long a shared job waits for more writes. Pure.
//!
//! An *eager* client writes again as soon as it has a reply. Many such clients drift into small groups, and each group costs
//! messages and flushes. In a *wave* their writes leave together, once the clients of the last wave are back.
//!
//! That pays if flushes or CPUs are scarce, and otherwise it only delays. So a `Trial` decides. No other client waits for a wave.
//! On fast machines the trial itself would raise the p99, so it runs only while most jobs are slow.

use super::trial::Trial;
use ringkv_base::time::Mono;
use std::time::Duration;

/// An eager client pauses for at most so many usual round trips of a job. A wave waits no longer, either.
const PATIENCE_TRIPS: u32 = 4;
const PATIENCE_MAX: Duration = Duration::from_millis(10);
/// A wave does not wait for the last 1 / this of the clients.
const LATE_PART: usize = 16;
/// It leaves once it has so many commands.
const COMMANDS_MAX: usize = 256;
/// A job with a longer round trip is slow. A write that just misses one such job takes more than a millisecond.
const SLOW_TRIP: Duration = Duration::from_micros(500);
/// Slow writes must outnumber quick ones by so many. One pause of a disk delays fewer.
const SLOW_WRITES: u32 = 512;

/// A write of a client.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trip {
    came_at: Mono,
    answered_at: Mono,
    /// The wave that took it.
    pub wave: Option<u64>,
}

/// The core calls `on_write`, later `on_reply`, and `on_back` when that client sends anything again. A wave waits until it `is_whole`, or
/// for `held_until`. Then `on_launch` follows.
#[derive(Default)]
pub(super) struct Waves {
    /// The moving average of a job's round trip.
    usual: Duration,
    /// Rises with each slow write, and falls with each quick one.
    slowness: u32,
    /// The next wave: its number, its commands, and when the first came.
    pub number: u64,
    commands: usize,
    since: Mono,
    /// It waits for so many more clients of the last one.
    awaited: usize,
    trial: Trial,
}

impl Waves {
    fn patience(&self) -> Duration {
        PATIENCE_MAX.min(PATIENCE_TRIPS * self.usual)
    }

    pub(super) fn on_back(&mut self, last: Trip) {
        if last.wave.is_some_and(|wave| wave + 1 == self.number) {
            self.awaited = self.awaited.saturating_sub(1);
        }
    }

    pub(super) fn on_write(&mut self, now: Mono, last: Option<Trip>) -> Trip {
        let eager = last.filter(|last| self.slowness >= SLOW_WRITES && now.since(last.answered_at) <= self.patience());
        if let Some(last) = eager.filter(|last| last.wave.is_some() == self.trial.holds) {
            self.trial.add(now, now.since(last.came_at));
        }
        let wave = (eager.is_some() && self.trial.holds).then_some(self.number);
        if self.commands == 0 {
            self.since = now;
        }
        self.commands += usize::from(wave.is_some());
        Trip { came_at: now, answered_at: now, wave }
    }

    pub(super) fn on_reply(&mut self, now: Mono, sent_at: Mono, trip: Trip) -> Trip {
        let took = now.since(sent_at);
        self.usual = (63 * self.usual + took.min(PATIENCE_MAX)) / 64;
        self.slowness = if took > SLOW_TRIP { (self.slowness + 1).min(2 * SLOW_WRITES) } else { self.slowness.saturating_sub(1) };
        Trip { answered_at: now, ..trip }
    }

    /// Whether the next wave has all that it waits for.
    pub(super) fn is_whole(&self) -> bool {
        self.commands > 0 && (self.awaited == 0 || self.commands >= COMMANDS_MAX)
    }

    /// When the next wave leaves even if it is not whole.
    pub(super) fn held_until(&self) -> Mono {
        self.since.plus(self.patience())
    }

    pub(super) fn on_launch(&mut self) {
        let commands = std::mem::take(&mut self.commands);
        (self.number, self.awaited) = (self.number + 1, commands - commands / LATE_PART);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn with_waves() -> Waves {
        let mut waves = Waves { usual: MS, slowness: SLOW_WRITES, ..Waves::default() };
        waves.trial.holds = true;
        waves
    }

    #[test]
    fn waves_need_most_jobs_to_be_slow() {
        let mut waves = with_waves();
        let first = waves.on_write(Mono(0), None);
        for (slow_percent, has_waves) in [(30, false), (70, true), (0, false)] {
            for write in 0..5_000 {
                waves.on_reply(Mono(0).plus(if write % 100 < slow_percent { 5 * MS } else { SLOW_TRIP }), Mono(0), first);
            }
            assert_eq!(waves.on_write(Mono(0), Some(first)).wave.is_some(), has_waves, "{slow_percent}");
        }
    }

    #[test]
    fn a_new_or_slow_client_waits_for_no_wave() {
        let mut waves = with_waves();
        let first = waves.on_write(Mono(0), None);
        assert_eq!(first.wave, None);
        assert_eq!(waves.on_write(Mono(1).plus(PATIENCE_TRIPS * MS), Some(first)).wave, None);
        assert_eq!(waves.on_write(Mono(0).plus(MS), Some(first)).wave, Some(0));
    }

    #[test]
    fn a_wave_waits_for_most_clients_of_the_last_one_and_not_for_long() {
        let (mut waves, now) = (with_waves(), Mono(0).plus(MS));
        let first = waves.on_write(Mono(0), None);
        let trips = Vec::from_iter((0..2 * LATE_PART).map(|_| waves.on_write(Mono(0), Some(first))));
        waves.on_launch();
        for trip in &trips[2..] {
            assert!(!waves.is_whole());
            waves.on_back(*trip);
            waves.on_write(now, Some(*trip));
        }
        assert!(waves.is_whole());
        assert_eq!(waves.held_until(), now.plus(PATIENCE_TRIPS * MS));
    }
}
