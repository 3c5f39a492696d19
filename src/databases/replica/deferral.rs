//! A busy leader sends each entry at once only to the followers that it needs for a majority. The spare ones get several entries together,
//! and store them with one flush. Pure.
//!
//! This only delays messages, so no rule of Raft changes. If a commit is late, the deferred entries leave, and the followers that answer
//! first are the needed ones from then on. A leader whose writes do not queue up defers nothing.

use ringkv_base::limits::RF_MAX;
use ringkv_base::time::Mono;
use ringkv_cluster::raft::message::NodeId;
use std::time::Duration;

/// So many entries or bytes leave together. Raft lets a follower owe the answers to twice as many entries.
const ENTRIES_MAX: u32 = 8;
const BYTES_MAX: usize = 128 * 1024;
/// A commit is late after so many times the usual time, and always after `LATE_MAX`.
const LATE_TIMES: u32 = 3;
const LATE_MAX: Duration = Duration::from_millis(10);
/// Nothing is deferred for this long after a client has asked how many replicas have its write.
const PAUSE: Duration = Duration::from_secs(1);

/// The followers that a commit does not need: one of two or three, and two of four.
type Spares = [Option<NodeId>; RF_MAX / 2];

/// An entry stays in the queues of these followers until then, or until another message follows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Deferred {
    pub nodes: Spares,
    pub until: Mono,
}

/// The leader calls `on_queued` while writes wait for a commit or have come together, and `on_proposal` for each entry.
#[derive(Default)]
pub(super) struct Deferral {
    has_queued: bool,
    proposed_at: Mono,
    /// The moving average of the time from one entry to the next, while writes queue up.
    usual: Duration,
    paused_until: Mono,
    /// The followers that are not needed, and what waits for them.
    spares: Spares,
    entries: u32,
    bytes: usize,
}

impl Deferral {
    pub(super) fn on_queued(&mut self) {
        self.has_queued = true;
    }

    pub(super) fn pause(&mut self, now: Mono) {
        self.paused_until = now.plus(PAUSE);
    }

    /// `followers` has their match indexes, if the leader can commit with any of them.
    pub(super) fn on_proposal(
        &mut self,
        now: Mono,
        bytes: usize,
        followers: Option<impl Iterator<Item = (NodeId, u64)>>,
    ) -> Option<Deferred> {
        let took = now.since(std::mem::replace(&mut self.proposed_at, now));
        let entries = std::mem::take(&mut self.entries) + 1;
        let bytes = std::mem::take(&mut self.bytes) + bytes;
        if !std::mem::take(&mut self.has_queued) {
            return None;
        }
        self.usual = (7 * self.usual + took.min(LATE_MAX)) / 8;
        self.spares = self.slowest(followers?);
        if entries >= ENTRIES_MAX || bytes >= BYTES_MAX || now < self.paused_until {
            return None;
        }
        (self.entries, self.bytes) = (entries, bytes);
        Some(Deferred { nodes: self.spares, until: now.plus(LATE_MAX.min(LATE_TIMES * self.usual)) })
    }

    /// Among equals, a spare follower stays spare.
    fn slowest(&self, followers: impl Iterator<Item = (NodeId, u64)>) -> Spares {
        let (mut ranked, mut count) = ([(0, false, 0); RF_MAX - 1], 0);
        for (rank, (node, index)) in ranked.iter_mut().zip(followers) {
            *rank = (index, !self.spares.contains(&Some(node)), node);
            count += 1;
        }
        ranked[..count].sort_unstable();
        std::array::from_fn(|at| (at < count / 2).then_some(ranked[at].2))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(1);

    /// Proposes writes that have queued up for one step. Nodes 2 and 3 have these match indexes.
    fn propose(deferral: &mut Deferral, bytes: usize, [two, three]: [u64; 2]) -> Option<Deferred> {
        deferral.on_queued();
        deferral.on_proposal(deferral.proposed_at.plus(STEP), bytes, Some([(2, two), (3, three)].into_iter()))
    }

    #[test]
    fn entries_leave_when_they_are_many_or_large() {
        for (bytes, sends) in [(100, 10), (BYTES_MAX / 2, 40), (BYTES_MAX, 80)] {
            let mut deferral = Deferral::default();
            assert_eq!((0..80).filter(|_| propose(&mut deferral, bytes, [5, 5]).is_none()).count(), sends);
        }
    }

    #[test]
    fn the_slower_follower_waits_until_the_other_one_falls_behind() {
        let mut deferral = Deferral::default();
        for (indexes, node) in [([5, 4], 3), ([6, 6], 3), ([6, 7], 2), ([8, 8], 2)] {
            let deferred = propose(&mut deferral, 100, indexes).unwrap();
            assert_eq!(deferred.nodes, [Some(node), None]);
            assert!(deferred.until.since(deferral.proposed_at) <= LATE_TIMES * STEP);
        }
    }

    #[test]
    fn a_majority_gets_each_entry_at_once_in_a_group_of_any_size() {
        for (indexes, spares) in [(&[7][..], [None, None]), (&[7, 5, 6], [Some(3), None]), (&[7, 5, 8, 0], [Some(5), Some(3)])] {
            let mut deferral = Deferral::default();
            deferral.on_queued();
            assert_eq!(deferral.on_proposal(Mono(0), 100, Some((2..).zip(indexes.iter().copied()))).unwrap().nodes, spares);
        }
    }

    #[test]
    fn nothing_waits_for_a_lone_writer_or_while_clients_count_replicas() {
        let mut deferral = Deferral::default();
        assert_eq!(deferral.on_proposal(Mono(0), 100, Some([(2, 5), (3, 5)].into_iter())), None);
        deferral.pause(Mono(0));
        assert_eq!((1..2_000).find(|_| propose(&mut deferral, 100, [5, 5]).is_some()), Some(PAUSE.as_millis()));
    }
}
