//! What the wall clocks of other nodes show, so that a node finds out when its own is wrong.
//!
//! A node that answers a question reads its clock after the question was sent and before the answer arrives. So an answer bounds that
//! clock from both sides, however long it was on its way or lay unread (Cristian, "Probabilistic Clock Synchronization", 1989). The bounds
//! are kept against this process's monotonic clock, which nobody can set. So a step of this node's wall clock shows at once, and not only
//! with the next answer.
//!
//! `crate::clock` says what follows from them. The clock of a node that was removed does not count.

use super::Now;
use ringkv_base::limits::GOSSIP_CLOCK_MS_MAX;
use ringkv_base::time::{Mono, WallMs};
use std::collections::VecDeque;
use std::time::Duration;

/// Questions whose time is remembered: those of some seconds.
const ASKED_MAX: usize = 128;
/// Nodes whose clocks are kept. A majority of so many is as good as one of all.
const READINGS_MAX: usize = 15;
/// Until then the clock of a node that is heard no more counts: the monotonic clock drifts by less than 100 ms meanwhile.
const READING_COUNTS: Duration = Duration::from_secs(600);

/// Bounds of a wall clock, less this process's monotonic clock, in ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    pub(crate) least: i64,
    pub(crate) most: i64,
}

impl Bounds {
    pub(crate) fn of(now: Mono, wall_ms: WallMs) -> Bounds {
        let shown = less(wall_ms, now);
        Bounds { least: shown, most: shown }
    }

    /// Whether nodes with these two clocks are too far apart for a link.
    pub(crate) fn is_refused_by(self, other: Bounds) -> bool {
        self.least.saturating_sub(other.most).max(other.least.saturating_sub(self.most)) > GOSSIP_CLOCK_MS_MAX as i64
    }

    /// How far a wall clock that shows `wall_ms` is ahead of these bounds, at least; negative: behind them; 0: it may be right.
    pub fn lead_ms(self, now: Mono, wall_ms: WallMs) -> i64 {
        let ours = less(wall_ms, now);
        (ours - self.most).max(0) + (ours - self.least).min(0)
    }
}

fn less(wall_ms: WallMs, mono: Mono) -> i64 {
    i64::try_from(wall_ms).unwrap_or(i64::MAX).saturating_sub((mono.0 / 1_000_000) as i64)
}

/// What the clock of one node showed last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reading {
    pub node: u64,
    pub bounds: Bounds,
    at: Mono,
}

/// See the head of this file.
#[derive(Debug, Default)]
pub struct PeerClocks {
    /// Numbers of questions, and when each was sent first.
    asked: VecDeque<(u32, Mono)>,
    /// The oldest first, one a node.
    readings: VecDeque<Reading>,
    /// Rises with each reading.
    generation: u64,
}

impl PeerClocks {
    /// A question leaves. Sent again under its number, it counts from the first time: either may be answered.
    pub(super) fn asked(&mut self, now: Mono, nonce: u32) {
        if self.asked.iter().all(|(known, _)| *known != nonce) {
            self.asked.truncate(ASKED_MAX - 1);
            self.asked.push_front((nonce, now));
        }
    }

    /// `node` answered question `nonce` when its clock showed `wall_ms`.
    pub(super) fn answered(&mut self, now: Mono, node: u64, nonce: u32, wall_ms: WallMs) {
        if let Some((_, sent)) = self.asked.iter().find(|(known, _)| *known == nonce) {
            // Each bound is a rounded number.
            let bounds = Bounds { least: less(wall_ms, now) - 1, most: less(wall_ms, *sent) + 1 };
            self.keep(Reading { node, bounds, at: now });
        }
    }

    /// `node` says `wall_ms` unasked. For clocks so far off that the time under way does not matter.
    pub(crate) fn told(&mut self, now: Now, node: u64, wall_ms: WallMs) {
        self.keep(Reading { node, bounds: Bounds::of(now.mono, wall_ms), at: now.mono });
    }

    fn keep(&mut self, reading: Reading) {
        self.readings.retain(|known| known.node != reading.node && reading.at.since(known.at) < READING_COUNTS);
        if self.readings.len() == READINGS_MAX {
            self.readings.pop_front();
        }
        self.readings.push_back(reading);
        self.generation += 1;
    }

    pub fn generation(&self) -> u64 {
        self.generation
    }

    pub(crate) fn readings(&self) -> impl Iterator<Item = Reading> + '_ {
        self.readings.iter().copied()
    }
}

/// A clock beyond `most` is ahead of more than half of these, one below `least` behind more than half. None: no clock is known.
pub(crate) fn majority(readings: impl Iterator<Item = Reading>) -> Option<Bounds> {
    let (mut least, mut most): (Vec<i64>, Vec<i64>) = readings.map(|reading| (reading.bounds.least, reading.bounds.most)).unzip();
    least.sort_unstable_by(|one, other| other.cmp(one));
    most.sort_unstable();
    let half = most.len() / 2;
    Some(Bounds { least: *least.get(half)?, most: *most.get(half)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_MS: u64 = 1_800_000_000_000;

    fn at(ms: u64) -> Mono {
        Mono(ms * 1_000_000)
    }

    /// Node `node`, whose clock is `off_ms` off, answers within 10 ms, and the answer lies unread for `unread_ms`.
    fn ask(clocks: &mut PeerClocks, now_ms: u64, (node, off_ms): (u64, i64), unread_ms: u64) {
        let nonce = clocks.generation() as u32 + 1;
        clocks.asked(at(now_ms), nonce);
        clocks.asked(at(now_ms + 5), nonce);
        clocks.answered(at(now_ms + 10 + unread_ms), node, nonce, (START_MS + now_ms + 5).saturating_add_signed(off_ms));
    }

    fn lead_ms(clocks: &PeerClocks, now_ms: u64, off_ms: i64) -> i64 {
        majority(clocks.readings()).expect("a clock is known").lead_ms(at(now_ms), (START_MS + now_ms).saturating_add_signed(off_ms))
    }

    #[test]
    fn a_clock_is_off_when_most_others_say_so() {
        let mut clocks = PeerClocks::default();
        assert_eq!(majority(clocks.readings()), None);
        ask(&mut clocks, 0, (2, 0), 0);
        assert_eq!([0, 5, -5].map(|off| lead_ms(&clocks, 100, off)), [0; 3]);
        let found = [8000, -8000].map(|off| lead_ms(&clocks, 100, off));
        assert!((7980..=8000).contains(&found[0]) && (-8000..=-7980).contains(&found[1]), "{found:?}");
        // One of two others is wrong: that says nothing about this node.
        ask(&mut clocks, 100, (3, -8000), 0);
        assert_eq!(lead_ms(&clocks, 200, 0), 0);
        ask(&mut clocks, 200, (3, 8000), 0);
        assert_eq!(lead_ms(&clocks, 300, 0), 0);
        ask(&mut clocks, 300, (2, 8000), 0);
        assert!(lead_ms(&clocks, 400, 0) < -7900, "both others say the same");
    }

    #[test]
    fn an_answer_that_lay_unread_accuses_nobody() {
        let mut clocks = PeerClocks::default();
        ask(&mut clocks, 0, (2, 0), 5000);
        assert_eq!(lead_ms(&clocks, 5010, 0), 0);
        assert!(lead_ms(&clocks, 5010, 60_000) > 50_000);
        clocks.answered(at(6000), 3, 99, 5);
        assert_eq!(clocks.readings().count(), 1, "nobody asked that");
    }

    #[test]
    fn what_is_kept_is_bounded_and_ends() {
        let mut clocks = PeerClocks::default();
        (0..1000).for_each(|node| ask(&mut clocks, node, (node, 0), 0));
        assert_eq!((clocks.readings().count(), clocks.asked.len()), (READINGS_MAX, ASKED_MAX));
        ask(&mut clocks, 700_000, (5, 0), 0);
        assert_eq!(clocks.readings().map(|reading| reading.node).collect::<Vec<_>>(), [5]);
    }
}
