//! Keeps the order of one connection's requests that depend on each other. A queue keeps its own order, so a request only waits here if an
//! earlier one with one of its keys is in another queue, or waits here itself.
//!
//! That happens around commands over several partitions, reads from replicas, and moves of keys. A request without keys depends on all.

use ringkv_io::executor::signal::Signal;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

/// What a request uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Use {
    /// Every request is listed under this.
    Any,
    /// The hash of a key.
    Key(u64),
    /// The leader of a database that is not spread. All its commands keep their order.
    Leader,
    ReadsAll,
    WritesAll,
}

/// By what they use, and then by their arrival.
type Entries<Q> = BTreeMap<(Use, u64), Rc<Entry<Q>>>;

/// The unfinished requests of one connection to one database or namespace. `Q` names a queue.
pub(super) struct Order<Q> {
    open: RefCell<Entries<Q>>,
    arrived: Cell<u64>,
    /// The client sends nothing more.
    pub has_ended: Cell<bool>,
}

struct Entry<Q> {
    /// Set once it is in its queue.
    queue: Cell<Option<Q>>,
    uses_all: bool,
    changed: Signal,
}

/// The position of a request in an `Order`, until it is dropped.
pub(super) struct Position<Q> {
    pub order: Rc<Order<Q>>,
    entry: Rc<Entry<Q>>,
    number: u64,
    uses: Vec<Use>,
    writes: bool,
}

impl<Q> Default for Order<Q> {
    fn default() -> Order<Q> {
        Order { open: RefCell::default(), arrived: Cell::new(0), has_ended: Cell::new(false) }
    }
}

impl<Q> Order<Q> {
    pub(super) fn join(self: &Rc<Self>, uses: Vec<Use>, writes: bool) -> Position<Q> {
        let uses_all = uses.iter().any(|used| matches!(used, Use::ReadsAll | Use::WritesAll));
        let entry = Rc::new(Entry { queue: Cell::new(None), uses_all, changed: Signal::new() });
        let number = self.arrived.replace(self.arrived.get() + 1);
        self.open.borrow_mut().extend(uses.iter().chain([&Use::Any]).map(|used| ((*used, number), entry.clone())));
        Position { order: self.clone(), entry, number, uses, writes }
    }
}

impl<Q: Copy + PartialEq> Position<Q> {
    /// An earlier request that this one could overtake. If the last user of a key is in the queue, so are all before it.
    fn blocker(&self, queue: Q) -> Option<Rc<Entry<Q>>> {
        let open = self.order.open.borrow();
        let earlier = |used: Use| open.range((used, 0)..(used, self.number)).rev().map(|(_, entry)| entry);
        let is_elsewhere = |entry: &&Rc<Entry<Q>>| entry.queue.get() != Some(queue);
        if self.entry.uses_all {
            return earlier(Use::Any).find(|entry| entry.uses_all || is_elsewhere(entry)).filter(is_elsewhere).cloned();
        }
        let conflicts = self.uses.iter().copied().chain([Use::WritesAll]).chain(self.writes.then_some(Use::ReadsAll));
        conflicts.filter_map(|used| earlier(used).next()).find(is_elsewhere).cloned()
    }

    /// True: the caller must append the request to that queue now.
    pub(super) fn try_enter(&self, queue: Q) -> bool {
        let is_free = self.blocker(queue).is_none();
        if is_free {
            self.entry.queue.set(Some(queue));
            self.entry.changed.raise();
        }
        is_free
    }

    /// Waits until `try_enter` will succeed.
    pub(super) async fn wait(&self, queue: Q) {
        while let Some(blocker) = self.blocker(queue) {
            blocker.changed.wait().await;
        }
    }
}

impl<Q> Drop for Position<Q> {
    fn drop(&mut self) {
        for used in self.uses.iter().chain([&Use::Any]) {
            self.order.open.borrow_mut().remove(&(*used, self.number));
        }
        self.entry.changed.raise();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;

    fn depends(later: &Position<u64>, earlier: &Position<u64>) -> bool {
        later.entry.uses_all
            || earlier.entry.uses_all && (earlier.writes || later.writes)
            || later.uses.iter().any(|used| earlier.uses.contains(used))
    }

    #[test]
    fn a_request_waits_exactly_for_those_that_it_depends_on_and_could_overtake() {
        let (mut prng, order, mut open) = (Prng::new(1), Rc::new(Order::default()), Vec::new());
        for _ in 0..20_000 {
            let writes = prng.one_in(2);
            let all = prng.one_in(8).then(|| vec![if writes { Use::WritesAll } else { Use::ReadsAll }]);
            let uses = all.unwrap_or_else(|| (0..=prng.below(2)).map(|_| Use::Key(prng.below(5))).collect());
            open.push((order.join(uses, writes), prng.below(2)));
            for (at, (position, queue)) in open.iter().enumerate().filter(|(_, (it, _))| it.entry.queue.get().is_none()) {
                let is_free = open[..at].iter().all(|(other, _)| !depends(position, other) || other.entry.queue.get() == Some(*queue));
                assert_eq!(position.try_enter(*queue), is_free);
            }
            // Any request may end first, by its deadline.
            while open.len() as u64 > prng.below(12) {
                open.remove(prng.below(open.len() as u64) as usize);
            }
        }
        open.clear();
        assert!(order.open.borrow().is_empty());
    }
}
