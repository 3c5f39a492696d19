//! Answers that wait for the log: a write's until it is durable, a read's until what it saw is.
//!
//! The log has one group under way at a time, and what comes meanwhile is the next one, so answers lie in two bundles: those that wait for
//! no more than was queued when the last group became durable, and those that wait for more. A group that becomes durable answers a whole
//! bundle in one pass; no answer has an allocation or a task of its own.

use super::bundle::Bundle;
use super::receipt::Receipt;
use ringkv_base::record::Version;
use ringkv_base::time::Mono;

/// Bytes of answers whose memory is kept for the next group.
const SPARE_BYTES_MAX: usize = 2 * 1024 * 1024;

/// An answer that waits: whom it is for, and what to say should it never become true. Its frame is sent once the receipt is fulfilled.
#[derive(Clone, Debug)]
pub struct Pending<T> {
    pub receipt: Receipt,
    pub deadline: Mono,
    pub ticket: T,
    /// The version to name in `Unknown`; none for a read, which just fails.
    pub stamp: Option<Version>,
}

/// The answers of one core that wait for its log.
pub(crate) struct Commits<T> {
    /// Wait for `upto` at most.
    first: Bundle<Pending<T>>,
    upto: Receipt,
    /// Wait for more, up to `last`.
    then: Bundle<Pending<T>>,
    last: Receipt,
    spare: Bundle<Pending<T>>,
}

impl<T> Default for Commits<T> {
    fn default() -> Commits<T> {
        Commits {
            first: Bundle::default(),
            upto: Receipt::FULFILLED,
            then: Bundle::default(),
            last: Receipt::FULFILLED,
            spare: Bundle::default(),
        }
    }
}

impl<T: Clone> Commits<T> {
    /// Holds an answer until its receipt is fulfilled; `write` appends its frame.
    pub(crate) fn hold(&mut self, held: Pending<T>, write: impl FnOnce(&mut Vec<u8>)) {
        if held.receipt <= self.upto {
            self.first.push(held, write);
        } else {
            self.last = self.last.and(held.receipt);
            self.then.push(held, write);
        }
    }

    /// How many answers wait.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.first.len() + self.then.len()
    }

    #[cfg(test)]
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Takes out some of what `durable` covers; nothing when there is no more of it.
    pub(crate) fn ready(&mut self, durable: Receipt) -> Bundle<Pending<T>> {
        if self.first.is_empty() {
            // What is queued by now goes with the next group.
            (self.upto, self.last) = (self.last, Receipt::FULFILLED);
            self.first = std::mem::replace(&mut self.then, std::mem::take(&mut self.spare));
        }
        if self.upto <= durable { std::mem::take(&mut self.first) } else { self.first.extract(|held| held.receipt <= durable) }
    }

    /// Keeps a bundle's buffers for the next one.
    pub(crate) fn give_back(&mut self, bundle: Bundle<Pending<T>>) {
        self.spare = bundle.emptied(SPARE_BYTES_MAX);
    }

    /// Takes out some of what will not be true in time; nothing when there is no more of it.
    pub(crate) fn overdue(&mut self, now: Mono) -> Bundle<Pending<T>> {
        let late = self.first.extract(|held| held.deadline <= now);
        if late.is_empty() { self.then.extract(|held| held.deadline <= now) } else { late }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hold(commits: &mut Commits<u64>, seq: u64, deadline: u64) {
        let held = Pending { receipt: Receipt::of(seq), deadline: Mono(deadline), ticket: seq, stamp: None };
        commits.hold(held, |frame| frame.extend_from_slice(&seq.to_le_bytes()));
    }

    /// All that comes out, each with the frame that it went in with.
    fn all(mut next: impl FnMut() -> Bundle<Pending<u64>>) -> Vec<u64> {
        let bundles = std::iter::from_fn(|| Some(next()).filter(|bundle| !bundle.is_empty()));
        let seqs = |bundle: Bundle<Pending<u64>>| {
            let rows = bundle.iter().inspect(|(held, frame)| assert_eq!(*frame, held.ticket.to_le_bytes()));
            rows.map(|(held, _)| held.ticket).collect::<Vec<_>>()
        };
        bundles.flat_map(seqs).collect()
    }

    #[test]
    fn a_group_releases_what_it_carried_and_nothing_else() {
        let mut commits = Commits::default();
        [1, 2, 2, 5, 5, 1, 3].into_iter().for_each(|seq| hold(&mut commits, seq, 100));
        assert_eq!(all(|| commits.ready(Receipt::of(2))), [1, 2, 2, 1]);
        // A write behind the group that is under way, and a read of what that has.
        [7, 3, 6].into_iter().for_each(|seq| hold(&mut commits, seq, 100));
        assert_eq!(commits.len(), 6);
        assert_eq!(all(|| commits.ready(Receipt::of(5))), [5, 5, 3, 3]);
        assert_eq!(all(|| commits.ready(Receipt::of(6))), [6]);
        assert_eq!(all(|| commits.ready(Receipt::of(9))), [7]);
        assert!(commits.is_empty());
    }

    #[test]
    fn what_is_overdue_leaves_the_others_waiting() {
        let mut commits = Commits::default();
        [(1, 10), (2, 30), (3, 10)].into_iter().for_each(|(seq, deadline)| hold(&mut commits, seq, deadline));
        assert!(all(|| commits.ready(Receipt::of(0))).is_empty());
        [(4, 10), (5, 30)].into_iter().for_each(|(seq, deadline)| hold(&mut commits, seq, deadline));
        assert_eq!(all(|| commits.overdue(Mono(20))), [1, 3, 4]);
        assert_eq!(all(|| commits.ready(Receipt::of(9))), [2, 5]);
    }
}
