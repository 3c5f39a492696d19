//! Comparisons that cannot wait for their turn in the repair plan, as one core owes them to one other replica.
//!
//! A crash or a move can leave the last writes on some replicas only. So the vnode with the newest write comes first, and the time until
//! those writes are everywhere does not depend on the amount of older data.

use ringkv_base::record::{NamespaceId, Version};
use ringkv_base::time::Mono;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The pause after a failed comparison doubles between these.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// A vnode to compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Due {
    /// The newest version that this replica has in it.
    pub newest: Version,
    pub namespace: NamespaceId,
    pub vnode: u32,
}

/// See the module. `add` leaves each vnode of a namespace in it once.
#[derive(Debug, Default)]
pub struct Backlog {
    /// The next one is at the back.
    due: VecDeque<Due>,
    pause: Duration,
    paused_until: Mono,
}

impl Backlog {
    pub fn add(&mut self, more: Vec<Due>) {
        let once: BTreeMap<_, _> = self.due.drain(..).chain(more).map(|due| ((due.namespace, due.vnode), due)).collect();
        self.due.extend(once.into_values());
        self.due.make_contiguous().sort_unstable();
    }

    pub fn len(&self) -> usize {
        self.due.len()
    }

    pub fn is_empty(&self) -> bool {
        self.due.is_empty()
    }

    /// None: it is empty, or it pauses after a failure.
    pub fn next(&mut self, now: Mono) -> Option<Due> {
        if now >= self.paused_until { self.due.pop_back() } else { None }
    }

    pub fn succeeded(&mut self) {
        self.pause = Duration::ZERO;
    }

    /// The vnode is tried again after the others, so that it cannot hold them up.
    pub fn failed(&mut self, now: Mono, due: Due) {
        self.due.push_front(due);
        if now >= self.paused_until {
            self.pause = (self.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
            self.paused_until = now.plus(self.pause);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_vnode_comes_first_and_one_that_failed_comes_last() {
        let due = |vnode, newest| Due { newest: Version(newest), namespace: 2, vnode };
        let mut backlog = Backlog::default();
        backlog.add(vec![due(1, 5), due(2, 7), due(3, 6)]);
        backlog.add(vec![due(1, 9)]);
        assert_eq!((backlog.len(), backlog.next(Mono(0))), (3, Some(due(1, 9))));
        backlog.failed(Mono(0), due(1, 9));
        assert_eq!(backlog.next(Mono(0)), None);
        let rest: Vec<Due> = std::iter::from_fn(|| backlog.next(Mono(0).plus(PAUSE_MIN))).collect();
        assert_eq!(rest, [due(2, 7), due(3, 6), due(1, 9)]);
    }
}
