//! Decides whether shared jobs wait for more reads. Pure.
//!
//! The messages of a job cost as much CPU as several reads. A core that finds many reads in one turn is behind its clients, and larger jobs
//! help it to catch up. Its next jobs then wait for a moment, unless a `Trial` shows that clients get slower by that.

use super::trial::{Terms, Trial};
use ringkv_base::time::Mono;
use std::time::Duration;

/// So many reads in one turn show a backlog, which counts for this long.
const BACKLOG_READS: usize = 12;
const BACKLOG_LASTS: Duration = Duration::from_millis(10);
/// So many reads wait for no more.
const READS_MAX: usize = 24;
/// Holds save CPU, so they may cost a little time.
const TERMS: Terms = Terms { clients_min: READS_MAX as u32, percent_max: 103 };
/// A longer pause of a client is not measured.
const PAUSE_MAX: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct Backlog {
    until: Mono,
    trial: Trial,
    /// How long jobs are held, and how often they were.
    pub hold: Duration,
    pub holds: u64,
}

impl Backlog {
    /// A client reads. Its read before came at `last`.
    pub(super) fn on_read(&mut self, now: Mono, last: Mono) {
        if now < self.until && now.since(last) <= PAUSE_MAX {
            self.trial.add(now, now.since(last), TERMS);
        }
    }

    /// Returns until when the reads of a turn wait for more. None: they leave now.
    pub(super) fn on_turn(&mut self, now: Mono, reads: usize) -> Option<Mono> {
        let holds = now < self.until && self.trial.holds && reads < READS_MAX && !self.hold.is_zero();
        if reads >= BACKLOG_READS {
            self.until = now.plus(BACKLOG_LASTS);
        }
        self.holds += u64::from(holds);
        holds.then(|| now.plus(self.hold))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOLD: Duration = Duration::from_micros(200);

    /// How many of 100,000 turns are held. Each has so many reads, and takes so many µs with a hold and without one.
    fn held_turns(hold: Duration, clients: u64, reads: usize, (with, without): (u64, u64)) -> u64 {
        let (mut backlog, mut now) = (Backlog { hold, ..Backlog::default() }, Mono(1 << 40));
        for _ in 0..100_000 {
            let ns = 1_000 * if backlog.on_turn(now, reads).is_some() { with } else { without };
            now.0 += ns;
            (0..reads).for_each(|_| backlog.on_read(now, Mono(now.0 - ns * clients / reads as u64)));
        }
        backlog.holds
    }

    #[test]
    fn reads_wait_only_while_clients_get_no_slower() {
        assert!(held_turns(HOLD, 50, BACKLOG_READS, (300, 300)) > 98_000);
        assert!(held_turns(HOLD, 50, BACKLOG_READS, (330, 300)) < 1_000);
    }

    #[test]
    fn reads_wait_only_behind_a_backlog_of_many_clients() {
        assert_eq!(held_turns(HOLD, 50, BACKLOG_READS - 1, (200, 300)), 0);
        assert_eq!(held_turns(HOLD, 50, READS_MAX, (200, 300)), 0);
        assert_eq!(held_turns(HOLD, 20, BACKLOG_READS, (200, 300)), 0);
        assert_eq!(held_turns(Duration::ZERO, 50, BACKLOG_READS, (200, 300)), 0);
    }
}
