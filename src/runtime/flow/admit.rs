//! What a core takes on at a time. Refusing early costs little and keeps what was taken on within its deadline.

use super::budget::{Budget, Reservation};
use ringkv_base::limits::{CORE_READS_MAX, CORE_REQUESTS_MAX};
use ringkv_io::signal::Signal;
use std::cell::Cell;
use std::rc::Rc;

/// Disk reads of one command at a time.
const ELEMENTS_AT_ONCE_MAX: usize = 32;
/// Requests up to this size are taken in whatever else is kept.
const REQUEST_BYTES_FREE: usize = 4096;

/// The budgets of one core.
pub struct Admit {
    /// Bytes of values that are being read.
    bytes: Rc<Budget>,
    /// Requests that wait for something: a disk, a lock, another core, the log.
    waiting: Cell<usize>,
    /// Disk reads under way, each counted as one.
    reads: Rc<Budget>,
    /// Bytes of requests that are kept while they wait, for all connections of the core; bounded by `kept_max`.
    kept: Cell<usize>,
    kept_max: usize,
    kept_freed: Signal,
    /// Bytes of answers that connections hold beyond what is free to each, made or promised.
    pub answers: Rc<Budget>,
    /// The same of clients that listen to channels: a message cannot wait until there is room.
    pub messages: Rc<Budget>,
    /// Bytes of answers to calls that wait until their connection has room.
    pub called: Rc<Budget>,
    /// Bytes that commands have loaded from the disk and need until they are through.
    pub loaded: Rc<Budget>,
    /// Bytes of large requests whose end has not come.
    pub unfinished: Rc<Budget>,
    /// Bytes of commands that transactions have queued, beyond what is free to each.
    pub queued: Rc<Budget>,
    /// What one command or transaction may write.
    pub written_max: usize,
}

/// A place among the disk reads and its memory, given back when dropped.
pub struct Permit {
    _read: Reservation,
    _bytes: Reservation,
}

impl Admit {
    /// `bytes_max` for what is read, `kept_max` for requests that wait and for those that are coming in, `answers_max` for answers and for
    /// messages that nobody has read.
    pub fn new(bytes_max: usize, kept_max: usize, answers_max: usize) -> Rc<Admit> {
        Admit::with_written_max(bytes_max, kept_max, answers_max, 4 * bytes_max)
    }

    pub fn with_written_max(bytes_max: usize, kept_max: usize, answers_max: usize, written_max: usize) -> Rc<Admit> {
        let zero = || Cell::new(0);
        let (bytes, reads) = (Budget::new(bytes_max), Budget::new(CORE_READS_MAX));
        let budget = || Budget::new(kept_max);
        let (called, loaded, unfinished) = (budget(), budget(), budget());
        let (answers, messages) = (Budget::new(answers_max), Budget::new(answers_max));
        let (kept_freed, queued) = (Signal::default(), Budget::new(2 * bytes_max));
        let (waiting, kept) = (zero(), zero());
        Rc::new(Admit {
            bytes,
            waiting,
            reads,
            kept,
            kept_max,
            kept_freed,
            answers,
            messages,
            called,
            loaded,
            unfinished,
            queued,
            written_max,
        })
    }

    /// A request of `bytes` may be taken in. Small ones always may: their number is bounded.
    pub fn may_keep(&self, bytes: usize) -> bool {
        bytes <= REQUEST_BYTES_FREE || self.kept.get() == 0 || self.kept.get() + bytes <= self.kept_max
    }

    /// Waits until it may. One that is larger than the whole budget waits until it is alone.
    pub async fn room_to_keep(&self, bytes: usize) {
        self.kept_freed.until(|| self.may_keep(bytes)).await;
        self.kept_freed.raise_first();
    }

    /// A request of `bytes` waits from now on.
    pub fn keep(&self, bytes: usize) {
        self.kept.set(self.kept.get() + bytes);
    }

    /// It does no more.
    pub fn let_go(&self, bytes: usize) {
        self.kept.set(self.kept.get() - bytes);
        self.kept_freed.raise_first();
    }

    /// One more request that will wait; false: the core has taken on what it can.
    #[must_use]
    pub fn begin(&self) -> bool {
        let fits = self.waiting.get() < CORE_REQUESTS_MAX;
        if fits {
            self.waiting.set(self.waiting.get() + 1);
        }
        fits
    }

    pub fn end(&self) {
        assert!(self.waiting.get() > 0, "more requests ended than began");
        self.waiting.set(self.waiting.get() - 1);
    }

    pub fn waiting(&self) -> usize {
        self.waiting.get()
    }

    /// Waits for a place among the disk reads and for `bytes` of memory, in the order of asking. A request larger than the whole budget
    /// waits until it is alone.
    pub async fn read(&self, bytes: usize) -> Permit {
        const NEVER_CLOSED: &str = "these budgets are never closed";
        let read = self.reads.take(1).await.expect(NEVER_CLOSED);
        let bytes = self.bytes.take(bytes).await.expect(NEVER_CLOSED);
        Permit { _read: read, _bytes: bytes }
    }

    /// How many reads of up to `bytes` each one command may start together, and leave room for others.
    pub fn reads_at_once(&self, bytes: usize) -> usize {
        (self.bytes.max() / 4 / bytes).clamp(1, ELEMENTS_AT_ONCE_MAX)
    }

    /// Bytes taken now.
    #[cfg(test)]
    fn bytes(&self) -> usize {
        self.bytes.held()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    #[test]
    fn bytes_and_reads_are_bounded_and_come_back() {
        let admit = Admit::new(100, 100, 100);
        let context = &mut Context::from_waker(Waker::noop());
        let Poll::Ready(first) = pin!(admit.read(80)).poll(context) else { panic!("fits") };
        let mut second = pin!(admit.read(500));
        assert!(second.as_mut().poll(context).is_pending());
        drop(first);
        assert!(second.as_mut().poll(context).is_ready());
        assert_eq!(admit.bytes(), 0);
    }
}
