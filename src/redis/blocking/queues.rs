//! The wait queues of clients that block on keys of several partitions. These are rules without I/O: `probes` and the sessions act.
//!
//! A client has one *ticket*, which stands in the queue of each of its keys. Clients that want the same of a key form a *line* there.
//! The queue *probes* its key for all of them: after a client has arrived, and after a write. If the key has something for a line, the
//! first ticket is *called*, and only that client runs its command. So no event costs more because other clients wait.
//!
//! A ticket is *checked* once each of its keys has had nothing for it since it arrived. Only then does its client block, or time out.

#[cfg(test)]
#[path = "queues_tests.rs"]
mod tests;

use super::replies::Reply;
use super::wait::Wish;
use ringkv_base::checksum::hash64;
use ringkv_command::blocking::Summary;
use ringkv_command::streams::stream::Id;
use ringkv_io::executor::signal::Signal;
use ringkv_keyspace::crossing::flags::Watch;
use ringkv_runtime::flow::budget::Budget;
use ringkv_runtime::flow::receipt::Receipt;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::{Rc, Weak};

/// So many called readers use a key at a time. A client that writes uses it alone.
pub(crate) const READERS_MAX: usize = 16;
/// A queue with up to so many lines puts its probe off while each has a called ticket.
const BUSY_LINES_MAX: usize = 4;
/// The size of `Queues::backlogged`.
const BACKLOGGED_MAX: usize = 32;

/// The number of a database, and a key. A number stays right after SWAPDB.
pub(crate) type KeyName = (u8, Rc<[u8]>);
/// What the tickets want, and the hash of their `Request::signature`.
type LineName = (Wish, u64);
/// A logical time. Arrivals, probes and tries each take the next one.
pub(crate) type Tick = u64;

/// The queues of a core, or of a group's leader.
#[derive(Default)]
pub(crate) struct Queues {
    all: RefCell<BTreeMap<KeyName, Rc<Queue>>>,
    clock: Cell<Tick>,
    due: RefCell<VecDeque<Rc<Queue>>>,
    /// Raised when a probe is due.
    pub(super) work: Signal,
    pub(super) has_prober: Cell<bool>,
    /// The hashes of key sets whose last client did not have to block. The next one is called without a probe.
    backlogged: [Cell<u64>; BACKLOGGED_MAX],
}

pub(crate) struct Queue {
    pub name: KeyName,
    lines: RefCell<BTreeMap<LineName, Rc<Line>>>,
    /// The lines that wait for the next probe, even if the key has not changed.
    asking: RefCell<BTreeSet<LineName>>,
    /// What the key held, and the receipt of that state.
    pub summary: RefCell<Option<(Summary, Receipt)>>,
    /// When the summary arrived, and when the last successful probe began.
    read_at: Cell<Tick>,
    confirmed_at: Cell<Tick>,
    needs_probe: Cell<bool>,
    is_probing: Cell<bool>,
    /// The watch that the last read has left, and whether the key has a deadline.
    pub(super) watch: Cell<Option<(Watch, bool)>>,
    /// Called clients pass this semaphore, so that they do not fight for the key's lock.
    pub gate: Rc<Budget>,
    /// The length of the last reply. The next client first waits for that much room.
    pub reply_bytes: Cell<usize>,
}

struct Line {
    name: LineName,
    tickets: RefCell<BTreeMap<Tick, Weak<Ticket>>>,
    /// Tickets that came before this are checked here.
    checked_at: Cell<Tick>,
    /// When the last try began that found nothing.
    empty_at: Cell<Tick>,
    /// How many called tickets have left since the last probe.
    served: Cell<u64>,
}

/// What a client waits for.
pub(crate) struct Request {
    pub database: u8,
    /// No pair comes twice.
    pub wishes: Vec<(Vec<u8>, Wish)>,
    /// See `wait::signature_of`.
    pub signature: Option<Vec<u8>>,
    /// The command has not blocked before, so a key of another type is an error.
    pub is_new: bool,
}

/// A client's place in the queues, until it leaves or is dropped. A called client uses `begin_try`, then `found` or `found_nothing`.
pub(crate) struct Ticket {
    queues: Rc<Queues>,
    arrived_at: Tick,
    /// In the order of the keys.
    places: Vec<(Rc<Queue>, Rc<Line>)>,
    signature: Option<Vec<u8>>,
    is_new: bool,
    unchecked: Cell<usize>,
    is_called: Cell<bool>,
    has_left: Cell<bool>,
    /// The reply that an equal reader has got, or the error of a probe.
    pub reply: Cell<Option<(Receipt, Rc<Reply>)>>,
    /// Raised when it is called or checked, and when it becomes the first of a line.
    pub changed: Signal,
}

/// A probe that is under way.
pub(super) struct Probe {
    pub queue: Rc<Queue>,
    began_at: Tick,
    asking: BTreeSet<LineName>,
}

pub(super) enum Probed {
    Unchanged,
    Read(Summary, Receipt),
    Failed(Rc<Reply>),
}

/// About how many clients with this wish would get a reply. It is 0 only if none would. `None`: the key has another type.
fn supply(summary: &Summary, wish: &Wish) -> Option<u64> {
    match (wish, summary) {
        // Without their group, all get an error.
        (Wish::Group(wish), _) => {
            Some(summary.group(&wish.name).map_or(u64::MAX, |it| it.lag.max(u64::from(wish.claim_ms.is_some() && it.pending > 0))))
        }
        (_, Summary::Absent) => Some(0),
        (Wish::List, Summary::List(len)) | (Wish::SortedSet, Summary::SortedSet(len)) => Some(*len),
        (Wish::After(id), Summary::Stream { last, .. }) => Some(if Id::parse(id, 0).is_some_and(|id| id < *last) { u64::MAX } else { 0 }),
        _ => None,
    }
}

impl Line {
    fn new(name: LineName) -> Rc<Line> {
        let (tickets, checked_at, empty_at, served) = Default::default();
        Rc::new(Line { name, tickets, checked_at, empty_at, served })
    }

    fn first(&self) -> Option<Rc<Ticket>> {
        self.tickets.borrow().values().next()?.upgrade()
    }

    fn arrived_between(&self, from: Tick, to: Tick) -> Vec<Rc<Ticket>> {
        self.tickets.borrow().range(from..to.max(from)).filter_map(|(_, ticket)| ticket.upgrade()).collect()
    }
}

impl Queue {
    fn new(name: KeyName) -> Rc<Queue> {
        let (lines, asking, summary, read_at, confirmed_at, needs_probe, is_probing, watch, reply_bytes) = Default::default();
        let gate = Budget::new(READERS_MAX);
        Rc::new(Queue { name, lines, asking, summary, read_at, confirmed_at, needs_probe, is_probing, watch, gate, reply_bytes })
    }

    fn ask_for_probe(&self, line: &Line) {
        self.asking.borrow_mut().insert(line.name.clone());
        self.needs_probe.set(true);
    }

    /// Checks and calls the tickets of a line, by what is known of the key.
    fn review(&self, line: &Line) {
        let Some(supply) = self.summary.borrow().as_ref().map(|(summary, _)| supply(summary, &line.name.0)) else { return };
        // A summary may promise too much, for example entries that were deleted. A later try knows better.
        let left = supply.filter(|_| line.empty_at.get() < self.read_at.get()).unwrap_or(0);
        let checked_at = self.confirmed_at.get().min(if left == 0 { Tick::MAX } else { line.empty_at.get() });
        for ticket in line.arrived_between(line.checked_at.get(), checked_at) {
            ticket.unchecked.update(|count| count - 1);
            if supply.is_none() && ticket.is_new {
                ticket.call();
            } else if ticket.is_checked() {
                ticket.changed.raise();
            }
        }
        line.checked_at.update(|before| before.max(checked_at));
        match line.first() {
            Some(first) if line.served.get() < left => first.call(),
            Some(_) if left > 0 => self.ask_for_probe(line),
            _ => {}
        }
    }
}

impl Queues {
    fn tick(&self) -> Tick {
        self.clock.update(|clock| clock + 1);
        self.clock.get()
    }

    pub(crate) fn join(self: &Rc<Queues>, Request { database, mut wishes, signature, is_new }: Request) -> Rc<Ticket> {
        let (arrived_at, hash) = (self.tick(), signature.as_deref().map_or(0, hash64));
        wishes.sort();
        let place_of = |(key, wish): (Vec<u8>, Wish)| {
            let queue = self.all.borrow_mut().entry((database, key.into())).or_insert_with_key(|name| Queue::new(name.clone())).clone();
            let line = queue.lines.borrow_mut().entry((wish, hash)).or_insert_with_key(|name| Line::new(name.clone())).clone();
            (queue, line)
        };
        let (unchecked, places) = (Cell::new(wishes.len()), wishes.into_iter().map(place_of).collect());
        let (queues, (is_called, has_left, reply, changed)) = (self.clone(), Default::default());
        let ticket = Rc::new(Ticket { queues, arrived_at, places, signature, is_new, unchecked, is_called, has_left, reply, changed });
        for (queue, line) in &ticket.places {
            line.tickets.borrow_mut().insert(arrived_at, Rc::downgrade(&ticket));
            queue.ask_for_probe(line);
        }
        let (slot, hash) = ticket.backlog_slot();
        ticket.is_called.set(slot.get() == hash && !ticket.is_behind());
        ticket.schedule_probes();
        ticket
    }

    fn backlog_slot<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> (&Cell<u64>, u64) {
        let hash = keys.fold(0, |hash, key| hash ^ hash64(key));
        (&self.backlogged[hash as usize % BACKLOGGED_MAX], hash)
    }

    /// Whether the last client of these keys did not have to block, and nobody is blocked at one of them.
    pub(crate) fn has_backlog<'k>(&self, database: u8, mut keys: impl Iterator<Item = &'k [u8]> + Clone) -> bool {
        let (slot, hash) = self.backlog_slot(keys.clone());
        let has_blocked =
            |queue: &Rc<Queue>| queue.lines.borrow().values().any(|line| line.first().is_some_and(|first| first.is_checked()));
        slot.get() == hash && !keys.any(|key| self.all.borrow().get(&(database, key.into())).is_some_and(has_blocked))
    }

    pub(crate) fn end_backlog<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        self.backlog_slot(keys).0.set(0);
    }

    /// The key was written, or its watch was lost.
    pub(super) fn key_changed(&self, queue: &Rc<Queue>) {
        queue.needs_probe.set(true);
        self.schedule(queue);
    }

    fn schedule(&self, queue: &Rc<Queue>) {
        let lines = queue.lines.borrow();
        // A probe would only hold up the called clients. Each of them comes back here.
        let is_busy = || lines.len() <= BUSY_LINES_MAX && lines.values().all(|line| line.first().is_some_and(|first| first.is_called()));
        if queue.needs_probe.get() && !queue.is_probing.get() && !is_busy() {
            queue.is_probing.set(true);
            self.due.borrow_mut().push_back(queue.clone());
            self.work.raise();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.borrow().is_empty()
    }

    /// The next probe that is due. The caller passes its result to `end_probe`.
    pub(super) fn begin_probe(&self) -> Option<Probe> {
        let queue = std::iter::from_fn(|| self.due.borrow_mut().pop_front()).find(|queue| !queue.lines.borrow().is_empty())?;
        queue.needs_probe.set(false);
        Some(Probe { began_at: self.tick(), asking: queue.asking.take(), queue })
    }

    pub(super) fn end_probe(&self, Probe { queue, began_at, asking }: Probe, probed: Probed) {
        let lines: Vec<_> = match probed {
            Probed::Unchanged => asking.iter().filter_map(|name| queue.lines.borrow().get(name).cloned()).collect(),
            _ => queue.lines.borrow().values().cloned().collect(),
        };
        match probed {
            Probed::Unchanged => {}
            Probed::Read(summary, receipt) => {
                queue.summary.replace(Some((summary, receipt)));
                queue.read_at.set(self.tick());
            }
            Probed::Failed(error) => {
                queue.summary.take();
                for ticket in lines.iter().flat_map(|line| line.arrived_between(0, began_at)) {
                    ticket.answer(Receipt::FULFILLED, &error);
                }
            }
        }
        queue.confirmed_at.set(began_at);
        for line in lines {
            line.served.set(0);
            queue.review(&line);
        }
        queue.is_probing.set(false);
        self.schedule(&queue);
    }
}

impl Ticket {
    pub(crate) fn is_called(&self) -> bool {
        self.is_called.get()
    }

    pub(crate) fn is_checked(&self) -> bool {
        self.unchecked.get() == 0
    }

    fn leads(&self, line: &Line) -> bool {
        line.tickets.borrow().keys().next() == Some(&self.arrived_at)
    }

    /// Whether an earlier ticket stands in one of its lines.
    pub(crate) fn is_behind(&self) -> bool {
        !self.places.iter().all(|(_, line)| self.leads(line))
    }

    /// The queues in which it is the first of its line.
    pub(crate) fn led_queues(&self) -> impl Iterator<Item = &Rc<Queue>> {
        self.places.iter().filter(|(_, line)| self.leads(line)).map(|(queue, _)| queue)
    }

    /// Each of its queues once, in the order of their keys.
    pub(crate) fn queues(&self) -> impl Iterator<Item = &Rc<Queue>> {
        self.places.chunk_by(|one, next| Rc::ptr_eq(&one.0, &next.0)).map(|places| &places[0].0)
    }

    /// The id that `$` means at one of its keys.
    pub(crate) fn last_id(&self, key: &[u8]) -> Option<Id> {
        let at = self.places.binary_search_by(|(queue, _)| queue.name.1[..].cmp(key)).ok()?;
        let summary = self.places[at].0.summary.borrow();
        Some(if let (Summary::Stream { last, .. }, _) = summary.as_ref()? { *last } else { Id::default() })
    }

    /// The receipt of all that is known of its keys.
    pub(crate) fn seen(&self) -> Receipt {
        self.queues().filter_map(|queue| Some(queue.summary.borrow().as_ref()?.1)).fold(Receipt::FULFILLED, Receipt::and)
    }

    /// Tells the client to run its command.
    pub(crate) fn call(&self) {
        if !self.is_called.replace(true) {
            self.changed.raise();
        }
    }

    fn answer(&self, receipt: Receipt, reply: &Rc<Reply>) {
        self.leave();
        self.reply.set(Some((receipt, reply.clone())));
        self.call();
    }

    fn backlog_slot(&self) -> (&Cell<u64>, u64) {
        self.queues.backlog_slot(self.queues().map(|queue| &queue.name.1[..]))
    }

    pub(crate) fn begin_try(&self) -> Tick {
        self.queues.tick()
    }

    /// The try has got a reply. Equal readers that came before it began get the same, if `share` finds room for it.
    pub(crate) fn found(&self, began_at: Tick, receipt: Receipt, share: impl FnOnce() -> Option<Rc<Reply>>) {
        if let Some((_, line)) = self.places.first().filter(|(_, line)| self.signature.is_some() && line.tickets.borrow().len() > 1)
            && let Some(reply) = share()
        {
            for other in line.arrived_between(self.arrived_at + 1, began_at).iter().filter(|other| other.signature == self.signature) {
                other.answer(receipt, &reply);
            }
        }
        let (slot, hash) = self.backlog_slot();
        slot.set(if self.is_checked() { 0 } else { hash });
        self.leave();
    }

    /// The try has found nothing. The ticket keeps its place.
    pub(crate) fn found_nothing(&self, began_at: Tick) {
        if self.has_left.get() {
            return;
        }
        self.backlog_slot().0.set(0);
        self.is_called.set(false);
        for (queue, line) in &self.places {
            line.empty_at.update(|before| before.max(began_at));
            queue.review(line);
        }
        self.schedule_probes();
    }

    /// Gives its places to the next tickets.
    pub(crate) fn leave(&self) {
        if self.has_left.replace(true) {
            return;
        }
        for (queue, line) in &self.places {
            let was_first = self.leads(line);
            line.tickets.borrow_mut().remove(&self.arrived_at);
            line.served.update(|served| served + u64::from(self.is_called()));
            match line.first() {
                Some(next) if was_first => {
                    next.changed.raise();
                    queue.review(line);
                }
                Some(_) => {}
                None => {
                    queue.lines.borrow_mut().remove(&line.name);
                    queue.asking.borrow_mut().remove(&line.name);
                }
            }
            if queue.lines.borrow().is_empty() {
                self.queues.all.borrow_mut().remove(&queue.name);
                self.queues.work.raise();
            }
        }
        self.schedule_probes();
    }

    fn schedule_probes(&self) {
        for queue in self.queues() {
            self.queues.schedule(queue);
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.leave();
    }
}
