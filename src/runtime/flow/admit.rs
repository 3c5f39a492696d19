//! What a core takes on at a time. Refusing early costs little and keeps what was taken on within its deadline.

use super::account::{Account, Lease, Stage};
use super::budget::{Budget, Reservation};
use ringkv_base::limits::{CORE_READS_MAX, CORE_REQUESTS_MAX, LINK_BYTES_MAX, REDIS_ANSWER_BYTES_MAX, REDIS_REQUEST_BYTES_MAX};
use std::cell::Cell;
use std::rc::Rc;

/// Disk reads of one command at a time.
const ELEMENTS_AT_ONCE_MAX: usize = 32;
/// About what a request takes while it waits, beside its key and value: its task or state machine, and its messages.
pub const WAITING_BYTES: usize = 1024;
/// The account learns of them in such steps, so most requests do not touch it.
const STEP_BYTES: usize = 64 * WAITING_BYTES;

/// The limits of one shard.
pub struct Admit {
    /// The most bytes that the disk reads under way may return. These are estimates, often a hundred times too high, so they are not in
    /// the account: they would shrink the caches, and reads would wait for the memory of slow clients. Loaded values are in `Stage::Load`.
    bytes: Rc<Budget>,
    /// Requests that wait for something: a disk, a lock, another core, the log.
    waiting: Cell<usize>,
    /// The bytes of answered puts that wait for their last replicas.
    owed_bytes: Cell<usize>,
    /// Pays for both.
    held: Lease,
    /// A quarter of `Stage::Waiting`. Owed puts get one, and new requests three.
    quarter_bytes: usize,
    /// Disk reads under way, each counted as one.
    reads: Rc<Budget>,
    /// The bytes in flight. All shards of a core have the same account.
    pub account: Rc<Account>,
    /// How many `Conn`s there are.
    pub(crate) conns: Cell<usize>,
    pub limits: CommandLimits,
}

/// The most bytes of one command or transaction.
#[derive(Clone, Copy, Debug, Default)]
pub struct CommandLimits {
    pub queued_bytes: usize,
    pub written_bytes: usize,
    /// Also for the elements that it gathers.
    pub reply_bytes: usize,
}

impl CommandLimits {
    /// A command is held whole, and in several copies. Only the strict limits leave room for those within the core's memory.
    pub fn of_core(memory_bytes: usize, is_strict: bool) -> CommandLimits {
        if is_strict {
            let bytes = (memory_bytes / 16).max(REDIS_REQUEST_BYTES_MAX);
            CommandLimits { queued_bytes: bytes.min(memory_bytes / 2), written_bytes: memory_bytes.min(2 * bytes), reply_bytes: 2 * bytes }
        } else {
            let reply_bytes = (memory_bytes / 4).max(REDIS_ANSWER_BYTES_MAX);
            CommandLimits { queued_bytes: memory_bytes / 2, written_bytes: memory_bytes, reply_bytes }
        }
    }
}

/// A place among the disk reads and its memory, given back when dropped.
pub struct Permit {
    _read: Reservation,
    _bytes: Reservation,
}

impl Admit {
    /// `read_bytes_max` is for the disk reads under way.
    pub fn new(account: Rc<Account>, read_bytes_max: usize, limits: CommandLimits) -> Rc<Admit> {
        let (bytes, reads) = (Budget::new(read_bytes_max), Budget::new(CORE_READS_MAX));
        let (held, quarter_bytes) = (account.charge(Stage::Waiting, 0), account.cap(Stage::Waiting) / 4);
        let (waiting, owed_bytes, conns) = Default::default();
        Rc::new(Admit { bytes, waiting, owed_bytes, held, quarter_bytes, reads, account, conns, limits })
    }

    /// What each connection could hold of replies, if all got one at once.
    #[inline]
    pub fn reply_share(&self) -> usize {
        self.account.spare(Stage::Reply) / self.conns.get().max(1)
    }

    /// One more request that will wait; false: the core has taken on what it can.
    #[must_use]
    pub fn begin(&self) -> bool {
        let fits = self.waiting.get() < CORE_REQUESTS_MAX;
        if fits {
            self.waiting.set(self.waiting.get() + 1);
            self.recount();
        }
        fits
    }

    pub fn end(&self) {
        assert!(self.waiting.get() > 0, "more requests ended than began");
        self.waiting.set(self.waiting.get() - 1);
        self.recount();
    }

    /// Whether there is memory for a client's new request. Work that another node has admitted only needs `begin`, so it goes first.
    #[inline]
    pub fn has_room(&self) -> bool {
        self.waiting.get() < (3 * self.quarter_bytes / WAITING_BYTES).min(CORE_REQUESTS_MAX / 4 * 3)
    }

    /// Adds or removes the bytes of an answered put.
    #[inline]
    pub fn count_owed(&self, bytes: isize) {
        self.owed_bytes.update(|owed| owed.strict_add_signed(bytes));
        self.recount();
    }

    #[inline]
    pub fn may_owe(&self, more_bytes: usize) -> bool {
        self.owed_bytes.get() + more_bytes <= self.quarter_bytes
    }

    /// The most bytes that a link to another node queues beside its largest message. It is what waiting and owed puts may take.
    #[inline]
    pub fn link_bytes_max(&self) -> usize {
        (5 * self.quarter_bytes).min(LINK_BYTES_MAX)
    }

    #[inline]
    fn recount(&self) {
        self.held.resize((self.waiting.get() * WAITING_BYTES + self.owed_bytes.get()) / STEP_BYTES * STEP_BYTES);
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
    fn waiting_requests_and_owed_puts_pay_into_the_account_and_new_requests_leave_room_for_admitted_work() {
        let admit = Admit::new(Account::new(48 << 20, None), 100, CommandLimits::default());
        while admit.has_room() {
            assert!(admit.begin());
        }
        assert!(admit.account.held() == 12 << 20 && admit.begin());
        admit.count_owed(5 << 20);
        assert!(admit.account.held() == 17 << 20 && !admit.may_owe(0));
        admit.count_owed(-5 << 20);
        (0..admit.waiting()).for_each(|_| admit.end());
        assert!(admit.account.held() == 0 && admit.has_room() && admit.may_owe(0));
    }

    #[test]
    fn bytes_and_reads_are_bounded_and_come_back() {
        let admit = Admit::new(Account::new(100, None), 100, CommandLimits::default());
        let context = &mut Context::from_waker(Waker::noop());
        let Poll::Ready(first) = pin!(admit.read(80)).poll(context) else { panic!("fits") };
        let mut second = pin!(admit.read(500));
        assert!(second.as_mut().poll(context).is_pending());
        drop(first);
        assert!(second.as_mut().poll(context).is_ready());
        assert_eq!(admit.bytes(), 0);
    }
}
