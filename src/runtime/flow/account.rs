//! The one account of a core for bytes in flight. The core's shard and the leaders on that core share it. `ledger` has the rules.
//!
//! While you hold a `Lease`, wait only for a later `Stage`. With the lock of a database, wait for none.

pub use super::ledger::Stage;
use super::ledger::{Demand, HolderId, Ledger, Ticket};
use ringkv_base::limits::CORE_ANSWER_BYTES_MIN;
use ringkv_base::metrics::{Meaning, Report, counter, gauge};
use ringkv_io::Io;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// A node holds so many bytes in flight beside full caches. Beyond that, the caches shrink in steps.
const BESIDE_CACHES_BYTES: usize = 16 << 20;
const SHRINK_STEP_BYTES: usize = 4 << 20;
/// `Io::expect_in_flight` frees at least so many times its bytes.
const VALUE_COPIES: usize = 7;
/// A connection with its session, while that blocks or uses its free allowance.
const CONNECTION_BYTES: usize = 20 * 1024;

static HELD: Meaning = gauge("account_held_bytes", "Bytes of requests, replies and messages in flight, by stage.");
static PEAK: Meaning = gauge("account_peak_bytes", "The most bytes that were in flight.");
static LIMIT: Meaning = gauge("account_limit_bytes", "The limit of the bytes in flight.");
static SLOWED: Meaning = counter("clients_slowed_total", "Times that a client waited for memory, by stage.");
static STREAMED: Meaning = counter("replies_streamed_total", "Large replies that were streamed from a snapshot.");

/// See the module.
pub struct Account {
    ledger: RefCell<Ledger>,
    /// One for each demand that waits.
    wakers: RefCell<BTreeMap<Ticket, Waker>>,
    /// The core whose caches make room, and its part of `BESIDE_CACHES_BYTES`.
    caches: Option<(Io, usize)>,
    /// With the sessions that jobs have at their leaders.
    connections: Cell<usize>,
    peak: Cell<usize>,
    slowed: [Cell<u64>; Stage::ALL.len()],
    streamed: Cell<u64>,
}

/// Memory has about so many copies of the bytes of a stage.
fn copies(stage: Stage) -> usize {
    match stage {
        Stage::Request | Stage::Job => COPIES_MAX,
        Stage::Waiting | Stage::JobReply | Stage::Build => 2,
        Stage::Call | Stage::Reply | Stage::Message | Stage::Fetch | Stage::Load | Stage::Peer => 1,
    }
}
const COPIES_MAX: usize = 4;

impl Account {
    /// One connection can get two thirds of the limit for its replies, which is a quarter of the core's memory.
    pub fn of_core(io: &Io, memory_bytes: usize, cores: u16) -> Rc<Account> {
        let limit = (memory_bytes / 4).max(CORE_ANSWER_BYTES_MIN) / 2 * 3;
        Account::new(limit, Some((io.clone(), BESIDE_CACHES_BYTES / usize::from(cores) + memory_bytes / 32)))
    }

    pub fn new(limit: usize, caches: Option<(Io, usize)>) -> Rc<Account> {
        let (wakers, connections, peak, slowed, streamed) = Default::default();
        Rc::new(Account { ledger: RefCell::new(Ledger::new(limit)), wakers, caches, connections, peak, slowed, streamed })
    }

    pub fn holder(self: &Rc<Account>, stage: Stage) -> Rc<Holder> {
        Rc::new(Holder { account: self.clone(), id: self.ledger.borrow_mut().open(stage), stage })
    }

    /// Whether `try_reserve` would succeed.
    pub fn fits(&self, stage: Stage, bytes: usize) -> bool {
        let ledger = self.ledger.borrow();
        ledger.need(stage, 0, bytes) <= ledger.free(stage)
    }

    /// It never overdraws, so the caller may keep the lease while it waits for any stage.
    pub fn try_reserve(self: &Rc<Account>, stage: Stage, bytes: usize) -> Option<Lease> {
        self.fits(stage, bytes).then(|| self.charge(stage, bytes))
    }

    /// Waits for room. It is safe to cancel.
    pub async fn reserve(self: &Rc<Account>, stage: Stage, bytes: usize) -> Lease {
        self.holder(stage).reserve(bytes).await
    }

    /// Counts bytes that exist already, whether they fit or not.
    pub fn charge(self: &Rc<Account>, stage: Stage, bytes: usize) -> Lease {
        self.holder(stage).charge(bytes)
    }

    pub fn limit(&self) -> usize {
        self.ledger.borrow().limit()
    }

    /// The part of the limit that a stage can get.
    pub fn cap(&self, stage: Stage) -> usize {
        self.ledger.borrow().cap(stage)
    }

    /// What one command may build within the node's bound. Beyond that, it streams its reply or takes the node's `Overdraft`.
    pub fn command_bytes(&self) -> usize {
        self.cap(Stage::Reply) / 2
    }

    pub fn held(&self) -> usize {
        self.ledger.borrow().held()
    }

    pub fn held_in(&self, stage: Stage) -> usize {
        self.ledger.borrow().held_in(stage)
    }

    /// `held_in` without the overdraft.
    pub fn pooled(&self, stage: Stage) -> usize {
        self.ledger.borrow().pooled(stage)
    }

    pub fn free(&self, stage: Stage) -> usize {
        self.ledger.borrow().free(stage)
    }

    /// Less than `free`, and quicker to compute. A charge of this size leaves headroom for others.
    #[inline]
    pub fn spare(&self, stage: Stage) -> usize {
        self.ledger.borrow().spare(stage)
    }

    /// Whether a stage has reached its cap. Grants leave headroom, so only `charge` can cause that.
    #[inline]
    pub fn is_full(&self, stage: Stage) -> bool {
        self.ledger.borrow().is_full(stage)
    }

    /// Whether somebody waits for the bytes of others.
    pub fn is_contended(&self, stage: Stage) -> bool {
        self.ledger.borrow().is_contended(stage)
    }

    pub fn count_slowed(&self, stage: Stage) {
        self.slowed[stage as usize].update(|count| count + 1);
    }

    pub fn count_streamed(&self) {
        self.streamed.update(|count| count + 1);
    }

    pub fn report(&self, report: &mut Report) {
        for stage in Stage::ALL {
            report.count(&HELD, &[("stage", stage.name())], self.held_in(stage) as u64);
            report.count(&SLOWED, &[("stage", stage.name())], self.slowed[stage as usize].get());
        }
        report.count(&STREAMED, &[], self.streamed.get());
        report.count(&PEAK, &[], self.peak.get() as u64);
        report.count(&LIMIT, &[], self.limit() as u64);
    }

    /// Makes the caches shrink for all that is held, and for the connections. Call it twice a second.
    pub fn make_room(&self) {
        self.shrink_caches(&self.ledger.borrow());
    }

    /// Makes the caches give up so much more, because the process has grown by what no account knows. Call it twice a second.
    pub fn make_room_for(&self, bytes: usize) {
        if let Some((io, _)) = &self.caches {
            io.expect_in_flight(bytes / VALUE_COPIES);
        }
    }

    pub(crate) fn count_connections(&self, change: isize) {
        self.connections.update(|count| count.strict_add_signed(change));
        if change > 0 {
            self.make_room();
        }
    }

    fn shrink_caches(&self, ledger: &Ledger) {
        let fixed = CONNECTION_BYTES * self.connections.get();
        if let Some((io, beside)) = self.caches.as_ref().filter(|(_, beside)| fixed + COPIES_MAX * ledger.held() > *beside) {
            let bytes = fixed + Stage::ALL.into_iter().map(|stage| copies(stage) * ledger.held_in(stage)).sum::<usize>();
            io.expect_in_flight(bytes.saturating_sub(*beside).next_multiple_of(SHRINK_STEP_BYTES) / VALUE_COPIES);
        }
    }

    /// Changes the ledger, and wakes the waiters that have room afterwards.
    fn change<T>(&self, change: impl FnOnce(&mut Ledger) -> T) -> T {
        let ledger = &mut *self.ledger.borrow_mut();
        let result = change(ledger);
        while let Some(ticket) = ledger.next_grant() {
            self.wakers.borrow_mut().remove(&ticket).expect("each waiter has a waker").wake();
        }
        self.peak.update(|peak| peak.max(ledger.held()));
        self.shrink_caches(ledger);
        result
    }
}

/// The unit of fairness in a stage: a connection, a job or a message.
pub struct Holder {
    account: Rc<Account>,
    id: HolderId,
    pub stage: Stage,
}

impl Holder {
    pub fn held(&self) -> usize {
        self.account.ledger.borrow().held_by(self.id)
    }

    /// Whether it has the overdraft of its stage.
    pub fn is_debtor(&self) -> bool {
        self.account.ledger.borrow().is_debtor(self.id)
    }

    /// A debtor that has stopped growing leaves the overdraft to the next one, if its bytes fit into the pool.
    pub fn drop_claim(&self) {
        self.account.change(|ledger| ledger.drop_claim(self.id));
    }

    /// See `Account::is_full`.
    #[inline]
    pub fn is_stage_full(&self) -> bool {
        self.account.is_full(self.stage)
    }

    /// Counts bytes that exist already, whether they fit or not.
    pub fn charge(self: &Rc<Holder>, bytes: usize) -> Lease {
        let lease = Lease { holder: self.clone(), bytes: Cell::new(0) };
        lease.resize(bytes);
        lease
    }

    /// It may overdraw, like `reserve`.
    pub fn try_reserve(self: &Rc<Holder>, bytes: usize) -> Option<Lease> {
        let is_granted = self.account.change(|ledger| ledger.try_grant(Demand { holder: self.id, bytes, claim: bytes }));
        is_granted.then(|| Lease { holder: self.clone(), bytes: Cell::new(bytes) })
    }

    /// Waits for room. It is safe to cancel.
    pub async fn reserve(self: &Rc<Holder>, bytes: usize) -> Lease {
        let lease = self.charge(0);
        lease.grow(bytes, bytes).await;
        lease
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        self.account.ledger.borrow_mut().close(self.id);
    }
}

/// Bytes of the account. They are released on drop.
pub struct Lease {
    holder: Rc<Holder>,
    bytes: Cell<usize>,
}

impl Lease {
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }

    pub fn holder(&self) -> &Rc<Holder> {
        &self.holder
    }

    /// Sets its size, whether that fits or not.
    #[inline]
    pub fn resize(&self, bytes: usize) {
        if bytes != self.bytes.get() {
            self.adjust(bytes);
        }
    }

    fn adjust(&self, bytes: usize) {
        self.holder.account.change(|ledger| ledger.adjust(self.holder.id, self.bytes.replace(bytes), bytes));
    }

    /// Like `grow`, but changes nothing if it would have to wait.
    pub fn try_grow(&self, bytes: usize, claim: usize) -> bool {
        let is_granted = self.holder.account.change(|ledger| ledger.try_grant(Demand { holder: self.holder.id, bytes, claim }));
        if is_granted {
            self.bytes.update(|held| held + bytes);
        }
        is_granted
    }

    /// Waits until `claim` more bytes would fit, and takes `bytes` of them. It is safe to cancel.
    pub async fn grow(&self, bytes: usize, claim: usize) {
        let (account, demand) = (&self.holder.account, Demand { holder: self.holder.id, bytes, claim });
        if self.try_grow(bytes, claim) {
            return;
        }
        let wait = Wait { lease: self, ticket: account.ledger.borrow_mut().enqueue(demand), bytes };
        account.wakers.borrow_mut().insert(wait.ticket, Waker::noop().clone());
        poll_fn(|context| match account.wakers.borrow_mut().get_mut(&wait.ticket) {
            Some(waker) => {
                waker.clone_from(context.waker());
                Poll::Pending
            }
            None => Poll::Ready(()),
        })
        .await;
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// A demand in the queue. On drop it leaves the queue, or adds its grant to the lease.
struct Wait<'a> {
    lease: &'a Lease,
    ticket: Ticket,
    bytes: usize,
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        let account = &self.lease.holder.account;
        account.wakers.borrow_mut().remove(&self.ticket);
        if account.ledger.borrow_mut().cancel(self.ticket).is_none() {
            self.lease.bytes.update(|held| held + self.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Context;

    #[test]
    fn a_cancelled_wait_leaves_nothing_behind() {
        let (account, context) = (Account::new(4_800, None), &mut Context::from_waker(Waker::noop()));
        let debt = account.holder(Stage::Load).try_reserve(9_000);
        let mut waits = [(); 3].map(|()| Box::pin(account.reserve(Stage::Load, 5_000)));
        assert!(waits.iter_mut().all(|wait| wait.as_mut().poll(context).is_pending()));
        let [waiting, granted, mut last] = waits;
        drop((waiting, debt));
        assert!(account.held() == 5_000 && last.as_mut().poll(context).is_pending());
        drop(granted);
        assert!(last.as_mut().poll(context).is_ready());
        assert_eq!(account.held(), 0);
    }
}
