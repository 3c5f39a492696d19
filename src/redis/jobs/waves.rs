//! Decides how long a shared job waits for more writes. Pure.
//!
//! An *eager* client writes again as soon as it has a reply. Many such clients drift into small groups, and each group costs
//! messages and flushes. In a *wave* their writes leave together, once the clients of the last wave are back.
//!
//! That pays if flushes or CPUs are scarce, and otherwise it only delays. So the core compares the time from one write of a client to its
//! next, with waves and without. It keeps the quicker way, and tries the other ever less often. No other client waits for a wave.

use ringkv_base::time::Mono;
use std::time::Duration;

/// An eager client pauses for at most so many usual round trips of a job. A wave waits no longer, either.
const PATIENCE_TRIPS: u32 = 4;
const PATIENCE_MAX: Duration = Duration::from_millis(10);
/// A wave does not wait for the last 1 / this of the clients.
const LATE_PART: usize = 16;
/// It leaves once it has so many commands.
const COMMANDS_MAX: usize = 256;
/// Fewer eager clients get no waves.
const CLIENTS_MIN: u32 = 8;
/// The commands of one measurement.
const WINDOW: u32 = 512;
/// Waves must save 1 / this of the time.
const GAIN_PART: u32 = 32;
/// The slower way gets at least one of 2 ^ this windows.
const LEAD_MAX: i32 = 8;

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
    /// The next wave: its number, its commands, and when the first came.
    pub number: u64,
    commands: usize,
    since: Mono,
    /// It waits for so many more clients of the last one.
    awaited: usize,
    trial: Trial,
}

#[derive(Default)]
struct Trial {
    has_waves: bool,
    /// The current window: its start, its commands, and the sum of the times between them and those before them.
    since: Mono,
    commands: u32,
    sum: Duration,
    /// The sum of the last window, if that went the other way.
    other: Option<Duration>,
    /// By how many comparisons waves are ahead.
    lead: i32,
    /// The windows since the last change of the way.
    windows: u32,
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
        let eager = last.filter(|last| now.since(last.answered_at) <= self.patience());
        if let Some(last) = eager.filter(|last| last.wave.is_some() == self.trial.has_waves) {
            self.trial.add(now, now.since(last.came_at));
        }
        let wave = (eager.is_some() && self.trial.has_waves).then_some(self.number);
        if self.commands == 0 {
            self.since = now;
        }
        self.commands += usize::from(wave.is_some());
        Trip { came_at: now, answered_at: now, wave }
    }

    pub(super) fn on_reply(&mut self, now: Mono, sent_at: Mono, trip: Trip) -> Trip {
        self.usual = (63 * self.usual + now.since(sent_at).min(PATIENCE_MAX)) / 64;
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

impl Trial {
    fn add(&mut self, now: Mono, took: Duration) {
        (self.commands, self.sum) = (self.commands + 1, self.sum + took);
        if self.commands == WINDOW {
            self.end_window(now);
        }
    }

    fn end_window(&mut self, now: Mono) {
        let (sum, length) = (std::mem::take(&mut self.sum), now.since(std::mem::replace(&mut self.since, now)));
        (self.commands, self.windows) = (0, self.windows.saturating_add(1));
        // By Little's law, the sum over the length is the number of clients.
        if sum < CLIENTS_MIN * length {
            return (self.has_waves, self.other, self.windows) = (false, None, 0);
        }
        if let Some(other) = self.other.take() {
            let (with, without) = if self.has_waves { (sum, other) } else { (other, sum) };
            let step = if with < without - without / GAIN_PART { 1 } else { -1 };
            self.lead = (self.lead + step).clamp(-LEAD_MAX, LEAD_MAX);
        }
        if self.has_waves != (self.lead > 0) || self.windows >= 1 << self.lead.abs() {
            (self.has_waves, self.other, self.windows) = (!self.has_waves, Some(sum), 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// In how many of 1,000 windows there are waves. A client writes every so many µs with waves, and without them.
    fn windows_with_waves(trial: &mut Trial, clients: u32, (with, without): (u64, u64)) -> usize {
        let mut window = || {
            let (has_waves, took) = (trial.has_waves, Duration::from_micros(if trial.has_waves { with } else { without }));
            let end = trial.since.plus(WINDOW * took / clients);
            (0..WINDOW).for_each(|_| trial.add(end, took));
            has_waves
        };
        (0..1_000).filter(|_| window()).count()
    }

    #[test]
    fn waves_stay_only_while_they_are_quicker() {
        let mut trial = Trial::default();
        assert!(windows_with_waves(&mut trial, 50, (900, 1_000)) > 980);
        assert!(windows_with_waves(&mut trial, 50, (1_100, 1_000)) < 400);
        assert!(windows_with_waves(&mut trial, 50, (1_000, 1_000)) < 10);
        assert!(windows_with_waves(&mut trial, 50, (900, 1_000)) > 600);
    }

    #[test]
    fn few_clients_get_no_waves() {
        assert_eq!(windows_with_waves(&mut Trial::default(), CLIENTS_MIN - 1, (500, 1_000)), 0);
    }

    fn with_waves() -> Waves {
        Waves { usual: MS, trial: Trial { has_waves: true, ..Trial::default() }, ..Waves::default() }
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
