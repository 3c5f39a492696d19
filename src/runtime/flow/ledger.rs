//! The rules of a core's memory account: who gets bytes, and who waits. There is no I/O here. `account` adds leases and futures.
//!
//! - **Bounded.** Grants come from one pool. Each stage has a cap, and a floor that the others leave to it.
//! - **Fair.** A grant must leave headroom that grows with its holder, so smaller holders still fit. The smallest need goes first.
//! - **Live.** In each stage one holder may overdraw: the *debtor*. The oldest waiter is the next one. Work waits only for later stages
//!   than those that it holds, so each debtor can finish.

use std::collections::{BTreeMap, BTreeSet};

/// What bytes are held for, in the order in which work may wait for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Requests that are arriving. At the Redis port also those that run, or are queued in a transaction.
    Request,
    /// Native requests that have arrived, and wait.
    Waiting,
    /// Replies to native calls that wait for their connection.
    Call,
    /// Replies at the client's core.
    Reply,
    /// Jobs of other cores at their leader.
    Job,
    /// Replies that have not left their leader.
    JobReply,
    /// Push messages, other buffers that several connections share, hints, and the queues of links.
    Message,
    /// What a cross-partition command has fetched and built.
    Fetch,
    /// The writes and the reply of a long command in one partition. Without room it gives up its locks, waits, and starts again.
    Build,
    /// Values that commands have loaded from disk, or from the replicas of a namespace.
    Load,
    /// A replica's answers to coordinators, and the large values that it stores for them. Their gets hold `Reply` and `Load` meanwhile,
    /// also on this core.
    Peer,
}

/// Caps and floors count in so many parts of the limit. Each floor is one part. `Build` and `Peer` have few holders, and need none.
const PARTS: usize = 48;

impl Stage {
    pub const ALL: [Stage; 11] = [
        Stage::Request,
        Stage::Waiting,
        Stage::Call,
        Stage::Reply,
        Stage::Job,
        Stage::JobReply,
        Stage::Message,
        Stage::Fetch,
        Stage::Build,
        Stage::Load,
        Stage::Peer,
    ];

    /// Its name in metrics, the log and CLIENT LIST.
    pub fn name(self) -> &'static str {
        ["request", "waiting", "call", "reply", "job", "job_reply", "message", "fetch", "build", "load", "peer"][self as usize]
    }

    /// Stages whose bytes are copied on their way get less.
    fn cap_parts(self) -> usize {
        match self {
            Stage::Reply | Stage::Message => 40,
            Stage::Waiting | Stage::Call | Stage::Load | Stage::Peer => 16,
            Stage::Request | Stage::Fetch => 12,
            Stage::Job | Stage::JobReply | Stage::Build => 6,
        }
    }

    /// Whether a holder may need more before it can release anything. In other stages its bytes drain while it waits.
    fn accumulates(self) -> bool {
        matches!(self, Stage::Request | Stage::Job | Stage::JobReply | Stage::Build)
    }
}

pub(super) type HolderId = usize;
/// Names a waiting demand. Older ones have lower numbers.
pub(super) type Ticket = u64;

#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    pub holder: HolderId,
    pub bytes: usize,
    /// All that the holder is known to lack, `bytes` included. It must be free, but is not taken.
    pub claim: usize,
}

struct Balance {
    stage: Stage,
    held: usize,
    tickets: BTreeSet<Ticket>,
}

#[derive(Default)]
struct Book {
    cap: usize,
    floor: usize,
    /// The bytes of all holders but the debtor.
    pooled: usize,
    debtor: Option<HolderId>,
    /// The size that the debtor has announced.
    debtor_size: usize,
    by_need: BTreeSet<(usize, Ticket)>,
    /// The waiters that may overdraw.
    by_age: BTreeSet<Ticket>,
}

/// After each change, call `next_grant` until it returns `None`.
pub(super) struct Ledger {
    limit: usize,
    held: usize,
    books: [Book; Stage::ALL.len()],
    balances: Vec<Balance>,
    vacant: Vec<HolderId>,
    /// Each with its key in `Book::by_need`.
    waiting: BTreeMap<Ticket, (Demand, usize)>,
    last_ticket: Ticket,
}

impl Ledger {
    pub(super) fn new(limit: usize) -> Ledger {
        let books = Stage::ALL.map(|stage| Book {
            cap: limit / PARTS * stage.cap_parts(),
            floor: if matches!(stage, Stage::Build | Stage::Peer) { 0 } else { limit / PARTS },
            ..Book::default()
        });
        Ledger { limit, held: 0, books, balances: Vec::new(), vacant: Vec::new(), waiting: BTreeMap::new(), last_ticket: 0 }
    }

    pub(super) fn open(&mut self, stage: Stage) -> HolderId {
        let Some(holder) = self.vacant.pop() else {
            self.balances.push(Balance { stage, held: 0, tickets: BTreeSet::new() });
            return self.balances.len() - 1;
        };
        self.balances[holder].stage = stage;
        holder
    }

    pub(super) fn close(&mut self, holder: HolderId) {
        assert!(self.balances[holder].held == 0 && self.balances[holder].tickets.is_empty(), "a holder outlives its leases and waits");
        self.vacant.push(holder);
    }

    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    pub(super) fn cap(&self, stage: Stage) -> usize {
        self.books[stage as usize].cap
    }

    pub(super) fn held(&self) -> usize {
        self.held
    }

    pub(super) fn held_in(&self, stage: Stage) -> usize {
        let book = &self.books[stage as usize];
        book.pooled + book.debtor.map_or(0, |debtor| self.held_by(debtor))
    }

    pub(super) fn pooled(&self, stage: Stage) -> usize {
        self.books[stage as usize].pooled
    }

    pub(super) fn held_by(&self, holder: HolderId) -> usize {
        self.balances[holder].held
    }

    pub(super) fn is_debtor(&self, holder: HolderId) -> bool {
        self.books[self.balances[holder].stage as usize].debtor == Some(holder)
    }

    #[inline]
    pub(super) fn is_full(&self, stage: Stage) -> bool {
        self.books[stage as usize].pooled >= self.books[stage as usize].cap
    }

    /// Whether somebody waits for the bytes of others.
    pub(super) fn is_contended(&self, stage: Stage) -> bool {
        !self.books[stage as usize].by_age.is_empty()
    }

    pub(super) fn free(&self, stage: Stage) -> usize {
        let book = &self.books[stage as usize];
        let others = self.books.iter().map(|book| book.pooled.max(book.floor)).sum::<usize>() - book.pooled.max(book.floor);
        self.limit.saturating_sub(others).clamp(book.floor, book.cap).saturating_sub(book.pooled)
    }

    #[inline]
    pub(super) fn spare(&self, stage: Stage) -> usize {
        let book = &self.books[stage as usize];
        book.cap.saturating_sub(book.pooled).min(self.limit.saturating_sub(self.held)).saturating_sub(book.cap / 8) / 2
    }

    /// What must be free for a grant. A pipeline, whose bytes would drain, always leaves a tenth of the cap.
    pub(super) fn need(&self, stage: Stage, held: usize, claim: usize) -> usize {
        let (size, tenth) = (held + claim, self.cap(stage) / 10);
        claim + size / 8 + if held > 0 && !stage.accumulates() { tenth } else { tenth.min(size) }
    }

    fn need_of(&self, Demand { holder, claim, .. }: Demand) -> usize {
        let Balance { stage, held, .. } = self.balances[holder];
        match self.is_debtor(holder) {
            true if stage.accumulates() => 0,
            true => usize::MAX,
            false => self.need(stage, held, claim),
        }
    }

    fn may_overdraw(&self, holder: HolderId) -> bool {
        self.balances[holder].held == 0 || self.balances[holder].stage.accumulates()
    }

    /// Grants a demand now, or changes nothing. It overtakes only waiters with a larger need.
    pub(super) fn try_grant(&mut self, demand: Demand) -> bool {
        let Balance { stage, held, .. } = self.balances[demand.holder];
        self.settle(stage);
        let (fits, may_overdraw) = (self.need_of(demand) <= self.free(stage), self.may_overdraw(demand.holder));
        let book = &mut self.books[stage as usize];
        if !fits {
            if book.debtor.is_some() || !may_overdraw {
                return false;
            }
            book.debtor = Some(demand.holder);
            book.pooled -= held;
        }
        if book.debtor == Some(demand.holder) {
            book.debtor_size = held + demand.claim;
        }
        self.adjust(demand.holder, 0, demand.bytes);
        true
    }

    /// Replaces `before` bytes of a holder with `after`, whether they fit or not.
    pub(super) fn adjust(&mut self, holder: HolderId, before: usize, after: usize) {
        let balance = &mut self.balances[holder];
        let book = &mut self.books[balance.stage as usize];
        balance.held = balance.held - before + after;
        self.held = self.held - before + after;
        if book.debtor != Some(holder) {
            book.pooled = book.pooled - before + after;
        } else if balance.held == 0 {
            book.debtor = None;
        } else if after < before || balance.held > book.debtor_size {
            book.debtor_size = balance.held;
        }
        if !balance.tickets.is_empty() {
            self.requeue(holder);
        }
    }

    pub(super) fn drop_claim(&mut self, holder: HolderId) {
        let Balance { stage, held, .. } = self.balances[holder];
        if self.is_debtor(holder) {
            self.books[stage as usize].debtor_size = held;
            self.settle(stage);
        }
    }

    /// Moves the debtor into the pool, if it fits by now.
    fn settle(&mut self, stage: Stage) {
        let Book { debtor: Some(debtor), debtor_size, .. } = self.books[stage as usize] else { return };
        if self.need(stage, 0, debtor_size) <= self.free(stage) {
            self.books[stage as usize].debtor = None;
            self.books[stage as usize].pooled += self.held_by(debtor);
            self.requeue(debtor);
        }
    }

    pub(super) fn enqueue(&mut self, demand: Demand) -> Ticket {
        self.last_ticket += 1;
        self.insert(self.last_ticket, demand);
        self.last_ticket
    }

    fn insert(&mut self, ticket: Ticket, demand: Demand) {
        let (need, may_overdraw) = (self.need_of(demand), self.may_overdraw(demand.holder));
        let balance = &mut self.balances[demand.holder];
        let book = &mut self.books[balance.stage as usize];
        balance.tickets.insert(ticket);
        book.by_need.insert((need, ticket));
        book.by_age.extend(may_overdraw.then_some(ticket));
        self.waiting.insert(ticket, (demand, need));
    }

    /// Takes a demand out of the queue. None: it was granted.
    pub(super) fn cancel(&mut self, ticket: Ticket) -> Option<Demand> {
        let (demand, need) = self.waiting.remove(&ticket)?;
        let balance = &mut self.balances[demand.holder];
        let book = &mut self.books[balance.stage as usize];
        balance.tickets.remove(&ticket);
        book.by_need.remove(&(need, ticket));
        book.by_age.remove(&ticket);
        Some(demand)
    }

    fn requeue(&mut self, holder: HolderId) {
        for ticket in std::mem::take(&mut self.balances[holder].tickets) {
            let demand = self.cancel(ticket).expect("it waits");
            self.insert(ticket, demand);
        }
    }

    /// Grants one waiting demand. Later stages go first, because their work is nearer to its end.
    pub(super) fn next_grant(&mut self) -> Option<Ticket> {
        if self.waiting.is_empty() {
            return None;
        }
        for stage in Stage::ALL.into_iter().rev() {
            self.settle(stage);
            let book = &self.books[stage as usize];
            let oldest = book.by_age.first().filter(|_| book.debtor.is_none());
            let smallest = || book.by_need.first().filter(|(need, _)| *need <= self.free(stage)).map(|(_, ticket)| ticket);
            if let Some(&ticket) = oldest.or_else(smallest) {
                let demand = self.cancel(ticket).expect("it waits");
                assert!(self.try_grant(demand), "it fits, or may overdraw");
                return Some(ticket);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;

    const LIMIT: usize = 48_000;

    fn take(ledger: &mut Ledger, holder: HolderId, bytes: usize) -> bool {
        ledger.try_grant(Demand { holder, bytes, claim: bytes })
    }

    /// Work that takes bytes stage by stage, and releases nothing before it has all.
    struct Work {
        demands: Vec<Demand>,
        granted: usize,
        ticket: Option<Ticket>,
    }

    fn draw_work(ledger: &mut Ledger, prng: &mut Prng) -> Work {
        let mut demands = Vec::new();
        for stage in Stage::ALL {
            let (holder, scale) = (ledger.open(stage), prng.between(4, 17));
            let (bytes, is_announced) = (1 + prng.below(1 << scale) as usize, prng.one_in(2));
            let steps = prng.below(if stage.accumulates() { 5 } else { 2 }) as usize;
            demands.extend((0..steps).map(|step| Demand {
                holder,
                bytes,
                claim: if is_announced { (steps - step) * bytes } else { bytes },
            }));
        }
        Work { demands, granted: 0, ticket: None }
    }

    fn check(ledger: &Ledger) {
        assert!(ledger.books.iter().map(|book| book.pooled).sum::<usize>() <= LIMIT, "bounded");
        assert_eq!(Stage::ALL.map(|stage| ledger.held_in(stage)).iter().sum::<usize>(), ledger.held);
        for (demand, need) in ledger.waiting.values() {
            let stage = ledger.balances[demand.holder].stage;
            assert!(*need == ledger.need_of(*demand) && *need > ledger.free(stage), "nobody waits who fits");
        }
    }

    #[test]
    fn any_crowd_stays_within_the_limit_and_finishes() {
        let mut waits = 0;
        for seed in 0..60 {
            let (mut ledger, mut prng) = (Ledger::new(LIMIT), Prng::new(seed));
            let mut crowd = Vec::from_iter((0..40).map(|_| draw_work(&mut ledger, &mut prng)));
            while !crowd.is_empty() {
                let ready = Vec::from_iter((0..crowd.len()).filter(|at| crowd[*at].ticket.is_none()));
                let (next, leaves) = (*prng.pick(&ready).unwrap_or_else(|| panic!("seed {seed}: deadlock")), prng.one_in(50));
                let at = if leaves { prng.below(crowd.len() as u64) as usize } else { next };
                match crowd[at].demands.get(crowd[at].granted).copied().filter(|_| !leaves) {
                    Some(demand) if ledger.try_grant(demand) => crowd[at].granted += 1,
                    Some(demand) => crowd[at].ticket = Some(ledger.enqueue(demand)),
                    None => {
                        let work = crowd.swap_remove(at);
                        assert!(work.ticket.is_none_or(|ticket| ledger.cancel(ticket).is_some()));
                        work.demands[..work.granted].iter().for_each(|demand| ledger.adjust(demand.holder, demand.bytes, 0));
                    }
                }
                while let Some(ticket) = ledger.next_grant() {
                    let work = crowd.iter_mut().find(|work| work.ticket == Some(ticket)).unwrap();
                    (work.granted, work.ticket, waits) = (work.granted + 1, None, waits + 1);
                }
                check(&ledger);
            }
            assert_eq!(ledger.held(), 0, "seed {seed}");
        }
        assert!(waits > 1_000, "{waits}");
    }

    #[test]
    fn frozen_holders_leave_room_for_smaller_ones() {
        for seed in 0..200 {
            let (mut ledger, mut prng) = (Ledger::new(LIMIT), Prng::new(seed));
            let (stage, least) = (*prng.pick(&Stage::ALL).unwrap(), prng.between(30, 600));
            for _ in 0..prng.between(1, 100) {
                let (holder, bytes) = (ledger.open(stage), prng.between(least, 20 * least) as usize);
                (0..prng.between(1, 50)).for_each(|_| _ = take(&mut ledger, holder, bytes));
            }
            for stage in Stage::ALL.into_iter().filter(|stage| !matches!(stage, Stage::Build | Stage::Peer)) {
                let polite = ledger.open(stage);
                assert!(take(&mut ledger, polite, least as usize / 3) && !ledger.is_debtor(polite), "seed {seed}");
                ledger.adjust(polite, least as usize / 3, 0);
            }
        }
    }

    #[test]
    fn the_oldest_waiter_overdraws_and_a_pipeline_never_does() {
        let mut ledger = Ledger::new(LIMIT);
        let [pipeline, debtor, old, young] = [(); 4].map(|()| ledger.open(Stage::Reply));
        while take(&mut ledger, pipeline, 100) {}
        assert_eq!(ledger.held(), LIMIT / 3 * 2);
        assert!(take(&mut ledger, debtor, LIMIT) && !take(&mut ledger, debtor, 1));
        let demands = [(pipeline, 100), (old, 9 * LIMIT), (young, LIMIT)];
        let tickets = demands.map(|(holder, bytes)| ledger.enqueue(Demand { holder, bytes, claim: bytes }));
        assert_eq!(ledger.next_grant(), None);
        ledger.adjust(debtor, LIMIT, 0);
        assert_eq!([ledger.next_grant(), ledger.next_grant()], [Some(tickets[1]), None]);
        ledger.adjust(pipeline, 100, 0);
        assert_eq!([ledger.next_grant(), ledger.next_grant()], [Some(tickets[0]), None]);
    }
}
