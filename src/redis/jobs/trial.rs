//! Finds out whether it pays to hold commands back. Pure.
//!
//! It compares the time from one command of a client to its next, with holds and without. It keeps the better way, and tries the other ever
//! less often.

use ringkv_base::time::Mono;
use std::time::Duration;

/// The commands of one measurement.
const WINDOW: u32 = 512;
/// The worse way gets at least one of 2 ^ this windows.
const LEAD_MAX: i32 = 8;
/// Holds need so many clients, and may take at most this much of the time without them.
const CLIENTS_MIN: u32 = 8;
const PERCENT_MAX: u32 = 97;
/// A time counts as at most so many means of the last window. Otherwise one pause of a disk would decide a comparison.
const MEANS_MAX: u32 = 3;

#[derive(Default)]
pub(super) struct Trial {
    pub holds: bool,
    /// The current window: its start, its commands, and the sum of the times between them and those before them.
    since: Mono,
    commands: u32,
    sum: Duration,
    /// The part of that sum that lies above `took_max`.
    excess: Duration,
    took_max: Option<Duration>,
    /// The sum of the last window, if that went the other way.
    other: Option<Duration>,
    /// By how many comparisons holds are ahead.
    lead: i32,
    /// The windows since the last change of the way.
    windows: u32,
}

impl Trial {
    pub(super) fn add(&mut self, now: Mono, took: Duration) {
        (self.commands, self.sum) = (self.commands + 1, self.sum + took);
        self.excess += self.took_max.map_or(Duration::ZERO, |max| took.saturating_sub(max));
        if self.commands == WINDOW {
            self.end_window(now);
        }
    }

    fn end_window(&mut self, now: Mono) {
        let (sum, length) = (std::mem::take(&mut self.sum), now.since(std::mem::replace(&mut self.since, now)));
        (self.commands, self.windows) = (0, self.windows.saturating_add(1));
        let counted = sum - std::mem::take(&mut self.excess);
        self.took_max = Some(MEANS_MAX * sum / WINDOW);
        // By Little's law, the sum over the length is the number of clients.
        if sum < CLIENTS_MIN * length {
            return (self.holds, self.other, self.windows) = (false, None, 0);
        }
        if let Some(other) = self.other.take() {
            let (with, without) = if self.holds { (counted, other) } else { (other, counted) };
            let step = if 100 * with < PERCENT_MAX * without { 1 } else { -1 };
            self.lead = (self.lead + step).clamp(-LEAD_MAX, LEAD_MAX);
        }
        if self.holds != (self.lead > 0) || self.windows >= 1 << self.lead.abs() {
            (self.holds, self.other, self.windows) = (!self.holds, Some(counted), 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In how many of 1,000 windows there are holds. A client sends every so many µs with holds, and without them.
    fn windows_with_holds(trial: &mut Trial, clients: u32, (with, without): (u64, u64)) -> usize {
        let mut window = || {
            let (holds, took) = (trial.holds, Duration::from_micros(if trial.holds { with } else { without }));
            let end = trial.since.plus(WINDOW * took / clients);
            (0..WINDOW).for_each(|_| trial.add(end, took));
            holds
        };
        (0..1_000).filter(|_| window()).count()
    }

    #[test]
    fn holds_stay_only_while_they_are_quicker() {
        let mut trial = Trial::default();
        assert!(windows_with_holds(&mut trial, 50, (900, 1_000)) > 980);
        assert!(windows_with_holds(&mut trial, 50, (1_100, 1_000)) < 400);
        assert!(windows_with_holds(&mut trial, 50, (1_000, 1_000)) < 10);
        assert!(windows_with_holds(&mut trial, 50, (900, 1_000)) > 600);
    }

    #[test]
    fn a_pause_of_the_disk_decides_nothing() {
        let (mut trial, mut now) = (Trial::default(), Mono(0));
        for command in 0..2 * WINDOW {
            let took = Duration::from_micros(if trial.holds { 700 } else { 1_000 } * if command >= 2 * WINDOW - 20 { 30 } else { 1 });
            now = now.plus(took / 20);
            trial.add(now, took);
        }
        assert!(trial.holds && trial.lead == 1);
    }

    #[test]
    fn few_clients_get_no_holds() {
        assert_eq!(windows_with_holds(&mut Trial::default(), CLIENTS_MIN - 1, (500, 1_000)), 0);
    }
}
