//! One thread of the generator: an epoll loop over its clients.
//!
//! A turn: take what is due from the plan, fill clients that have room, hand each connection's bytes to the kernel in one write, wait
//! for answers or for the next planned time, read all that is there. Clocks are read a few times a turn, not once a request.
//!
//! Latency counts from the planned time to the reading of the answer. Lateness is what the generator itself adds: from the instant at
//! which a request could have been sent (its planned time, or when its client had room again) to the write that sent it.

use crate::books::{Books, NO_ANSWER, Sequel};
use crate::keys::KeyNames;
use crate::ledger::{ReadTicket, WriteEnd, WriteTicket};
use crate::nodes::{NO_NODE, Nodes};
use crate::plan::OpKind;
use crate::poll::{is_interrupted, sharpen_timers, thread_cpu_ns, thread_run_delay_ns};
use crate::pool::{Pool, Sink};
use crate::progress::{Intervals, tell};
use crate::protocol::{Client, Ending, Request};
use crate::report::Tally;
use crate::slots::{Planned, Slots};
use crate::source::{Source, Work};
use crate::value::Stamp;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Planned requests that may wait in a thread before it stops looking ahead. Their planned times stay what they are.
const BACKLOG_MAX: usize = 1 << 20;
/// No wait is longer than this, so that progress and ends are seen.
const WAIT_NS_MAX: u64 = 50_000_000;
/// To sleep for less costs more than to look again.
const SLEEP_NS_MIN: u64 = 3000;
/// A server that is gone for longer is gone for good.
const OUTAGE_NS_MAX: u64 = 120_000_000_000;
/// Before a refused request of a fill is tried again.
const RETRY_NS: u64 = 10_000_000;

/// What all threads of a phase share.
pub struct Shared {
    pub start: Instant,
    pub start_unix_us: u64,
    pub nodes: Nodes,
    /// Of each key. A string has one.
    pub elements: u64,
    pub run: u32,
    /// The run waits for a server that has gone.
    pub reconnects: bool,
    /// Each client connects to all nodes of a cluster. The server has gone only when they all have.
    pub follows_ring: bool,
    pub spins: bool,
    /// How long a thread sleeps after each round.
    pub rest: Duration,
    /// So long after its end a phase waits for answers.
    pub grace: Duration,
    /// Some thread found the server gone: all stop.
    pub stop: AtomicBool,
}

/// The requests of one client.
pub struct Queue {
    slots: Slots,
    backlog: VecDeque<Planned>,
}

impl Queue {
    pub fn new(inflight_max: usize) -> Queue {
        Queue { slots: Slots::new(inflight_max), backlog: VecDeque::new() }
    }
}

/// A thread's part of a phase.
pub struct Worker<'a, C> {
    shared: &'a Shared,
    books: Books<'a>,
    source: Source,
    names: KeyNames,
    pool: Pool<C>,
    /// One for each client of the pool.
    queues: Vec<Queue>,
    spare_list: Vec<usize>,
    backlog: usize,
    /// When the requests of this turn could have been sent.
    sendable_ns: Vec<u64>,
    value: Vec<u8>,
    untracked_seq: u32,
    /// How long a spinning thread has found nothing to do.
    idle_ns: u64,
    /// When a connection was last open.
    connected_ns: u64,
    has_told_loss: bool,
    died: Option<String>,
}

/// What a thread hands back.
pub struct Outcome {
    pub tally: Tally,
    /// When the last answer came, from the start.
    pub last_ns: u64,
    /// See `Generator::saturation`.
    pub saturation: f64,
    pub died: Option<String>,
}

impl<'a, C: Client> Worker<'a, C> {
    pub fn new(shared: &'a Shared, books: Books<'a>, source: Source, names: KeyNames, mut pool: Pool<C>, queues: Vec<Queue>) -> Self {
        pool.begin(shared.start);
        Worker {
            shared,
            books,
            source,
            names,
            pool,
            queues,
            spare_list: Vec::new(),
            backlog: 0,
            sendable_ns: Vec::new(),
            value: Vec::new(),
            untracked_seq: 0,
            idle_ns: 0,
            connected_ns: 0,
            has_told_loss: false,
            died: None,
        }
    }

    /// Runs the phase to its end.
    pub fn run(mut self, intervals: &Intervals) -> Outcome {
        sharpen_timers();
        std::thread::sleep(self.shared.start.saturating_duration_since(Instant::now()));
        let (delay_start_ns, cpu_start_ns, began_ns) = (thread_run_delay_ns(), thread_cpu_ns(), self.now_ns());
        let mut idle_since_ns = None;
        loop {
            let now_ns = self.now_ns();
            self.idle_ns += idle_since_ns.map_or(0, |since_ns| now_ns - since_ns);
            if self.books.publish(now_ns, intervals) {
                self.tick(now_ns, intervals);
            }
            self.plan(now_ns);
            let has_worked = self.fill(now_ns);
            self.judge_connections(now_ns);
            if self.died.is_some() || self.shared.stop.load(Ordering::Relaxed) || self.is_over(now_ns) {
                break;
            }
            idle_since_ns = (!self.wait_and_read() && !has_worked).then_some(now_ns);
        }
        let share = |ns: u64| (ns as f64 / (self.now_ns() - began_ns).max(1) as f64).min(1.0);
        let runnable_ns = thread_cpu_ns() - cpu_start_ns + thread_run_delay_ns().saturating_sub(delay_start_ns);
        let saturation = if self.shared.spins { 1.0 - share(self.idle_ns) } else { share(runnable_ns) };
        self.publish_filled(intervals);
        self.wind_up();
        let now_ns = self.now_ns();
        self.books.publish_rest(now_ns, intervals);
        let wall_ns = (self.now_ns() - began_ns).max(1);
        let tally = &mut self.books.tally;
        self.pool.count(tally);
        tally.cpu_ns = thread_cpu_ns() - cpu_start_ns;
        let asked = self.books.nodes.into_iter().enumerate().filter(|(_, node)| node.requests() > 0);
        tally.nodes = asked.map(|(number, node)| (self.shared.nodes.address(number), node)).collect();
        // A thread that never sleeps is always busy; its lateness tells.
        tally.busy_max = if self.shared.spins { 0.0 } else { tally.cpu_ns as f64 / wall_ns as f64 };
        Outcome { tally: self.books.tally, last_ns: self.books.last_ns, saturation, died: self.died }
    }

    fn tick(&mut self, now_ns: u64, intervals: &Intervals) {
        self.publish_filled(intervals);
        if is_interrupted() {
            self.died = Some(format!("interrupted after {:.3} s", now_ns as f64 / 1e9));
        } else if self.source.is_exhaustive() && now_ns.saturating_sub(self.books.good_ns) > OUTAGE_NS_MAX {
            self.died = Some(format!("no request has succeeded for {} s", OUTAGE_NS_MAX / 1_000_000_000));
        }
    }

    fn publish_filled(&self, intervals: &Intervals) {
        if let Some(filled) = self.source.filled(self.queues.iter().flat_map(|queue| queue.slots.open()).map(|slot| slot.planned.key)) {
            intervals.filled.store(filled, Ordering::Relaxed);
        }
    }

    fn now_ns(&self) -> u64 {
        self.pool.now_ns()
    }

    fn ledger_ms(&self) -> u32 {
        self.books.ledger.map_or(0, |ledger| ledger.now_ms())
    }

    /// The pool, and what takes the ends of its requests.
    fn pool_and_sink(&mut self) -> (&mut Pool<C>, impl Sink) {
        let Worker { pool, books, source, queues, backlog, died, .. } = self;
        let mut now = (u64::MAX, 0);
        let sink = move |at: usize, id, node, ending: Ending<'_>, now_ns| {
            if now.0 != now_ns {
                now = (now_ns, books.ledger.map_or(0, |ledger| ledger.now_ms()));
            }
            let slots = &mut queues[at].slots;
            let slot = slots.get(id).expect("each request ends once");
            slots.release(id, now_ns);
            let sequel = match ending {
                Ending::Answered(answer) => books.answer(&slot, node, answer, now),
                Ending::Unanswered(why, end) => {
                    books.abandon(&slot, node, why, end, now);
                    Sequel::Retry
                }
            };
            match sequel {
                Sequel::Put => {
                    queues[at].backlog.push_front(Planned { kind: OpKind::Put, ..slot.planned });
                    *backlog += 1;
                }
                Sequel::Retry | Sequel::Failed if source.is_exhaustive() => {
                    if sequel == Sequel::Retry {
                        if source.retry(Planned { at_ns: now_ns + RETRY_NS, ..slot.planned }) {
                            return;
                        }
                        *died = Some("the server refused too often".into());
                    }
                    source.give_up(slot.planned);
                    *if slot.planned.kind == OpKind::Get { &mut books.tally.unread } else { &mut books.tally.unwritten } += 1;
                }
                _ => {}
            }
        };
        (pool, sink)
    }

    /// Takes what is due from the open plan, and gives each request to a random client.
    fn plan(&mut self, now_ns: u64) {
        let until_ns = now_ns.min(self.books.window.until_ns - 1);
        while self.backlog < BACKLOG_MAX {
            let Some(planned) = self.source.arrival(until_ns) else { break };
            let at = self.source.random.below(self.queues.len() as u64) as usize;
            self.queues[at].backlog.push_back(planned);
            self.backlog += 1;
            self.pool.list(at);
        }
    }

    /// Fills all clients that have room and hands their bytes over. Writes take their time, so the plan is looked at again after each.
    /// Returns whether any client had something to do.
    fn fill(&mut self, mut now_ns: u64) -> bool {
        let ledger_ms = self.ledger_ms();
        let may_start = now_ns < self.books.window.until_ns;
        let mut listed = self.pool.take_listed(std::mem::take(&mut self.spare_list));
        let has_work = !listed.is_empty();
        for at in listed.drain(..) {
            let (mut hungry, room_ns) = (false, self.queues[at].slots.freed_ns.max(self.pool.revived_ns(at)));
            while self.queues[at].slots.has_room() && self.pool.client(at).has_room() {
                let Some(planned) = self.next_for(at, now_ns, may_start) else {
                    hungry = may_start && self.source.is_exhaustive();
                    break;
                };
                if !(planned.is_rmw && planned.kind == OpKind::Put) {
                    self.sendable_ns.push(planned.at_ns.max(room_ns));
                    self.books.tally.held_back += u64::from(planned.at_ns < room_ns && self.books.window.contains(planned.at_ns));
                }
                self.send(at, planned, (now_ns, ledger_ms));
            }
            self.flush(at, now_ns);
            if hungry {
                self.pool.list(at);
            }
            if !self.sendable_ns.is_empty() {
                now_ns = self.now_ns();
                let window = self.books.window;
                for together in self.sendable_ns.chunk_by(u64::eq).filter(|together| window.contains(together[0])) {
                    self.books.tally.lateness.record_many(now_ns.saturating_sub(together[0]), together.len() as u64);
                }
                self.sendable_ns.clear();
                self.plan(now_ns);
            }
        }
        self.spare_list = listed;
        has_work
    }

    fn next_for(&mut self, at: usize, now_ns: u64, may_start: bool) -> Option<Planned> {
        if let Some(planned) = self.queues[at].backlog.pop_front() {
            self.backlog -= 1;
            return Some(planned);
        }
        if !may_start || matches!(self.source.work, Work::Open(_)) {
            return None;
        }
        self.source.next(self.books.ledger, now_ns)
    }

    /// Gives one request to its client.
    fn send(&mut self, at: usize, mut planned: Planned, (now_ns, ledger_ms): (u64, u32)) {
        let queue = &mut self.queues[at];
        let (mut write, mut read) = (WriteTicket::default(), ReadTicket::default());
        if let Some(ledger) = self.books.ledger {
            if planned.kind != OpKind::Get {
                match ledger.begin_write(planned.key, planned.kind == OpKind::Del, ledger_ms) {
                    Some(ticket) => write = ticket,
                    // Too many writes of this key follow each other: look at it instead.
                    None => planned.kind = OpKind::Get,
                }
            }
            if planned.kind == OpKind::Get {
                read = ledger.begin_read(planned.key, ledger_ms);
            }
        }
        if planned.kind == OpKind::Put {
            self.untracked_seq = self.untracked_seq.wrapping_add(1);
            let seq = if write.seq > 0 { write.seq } else { self.untracked_seq };
            let wall_ms = ((self.shared.start_unix_us + now_ns / 1000) / 1000) as u32;
            let stamp = Stamp { run: self.shared.run, key: planned.key, seq, wall_ms };
            self.books.values.write(stamp, &mut self.value);
        }
        let (id, now) = (queue.slots.take(planned, write, read), self.pool.clock(now_ns));
        let (key, element) = match self.shared.elements {
            1 => (planned.key, 0),
            elements => (planned.key / elements, planned.key % elements),
        };
        self.pool.client(at).submit(now, id, Request { kind: planned.kind, key: self.names.name(key), element, value: &self.value });
    }

    fn flush(&mut self, at: usize, now_ns: u64) {
        let (pool, mut sink) = self.pool_and_sink();
        pool.flush(at, now_ns, &mut sink);
    }

    /// Returns whether any socket was ready.
    fn wait_and_read(&mut self) -> bool {
        if !self.shared.rest.is_zero() {
            std::thread::sleep(self.shared.rest);
        }
        let now_ns = self.now_ns();
        let next_ns = if self.backlog >= BACKLOG_MAX { None } else { self.source.next_arrival_ns() };
        let mut wait_ns = next_ns.map_or(WAIT_NS_MAX, |next_ns| next_ns.saturating_sub(now_ns)).min(WAIT_NS_MAX);
        let until_ns = self.books.window.until_ns;
        if now_ns < until_ns {
            wait_ns = wait_ns.min(until_ns - now_ns);
        } else {
            wait_ns = wait_ns.max(100_000);
        }
        if self.shared.spins || wait_ns < SLEEP_NS_MIN {
            wait_ns = 0;
        }
        let waited = {
            let (pool, mut sink) = self.pool_and_sink();
            pool.wait(now_ns, wait_ns, &mut sink)
        };
        match &waited {
            Err(error) => self.died = Some(format!("epoll: {error}")),
            // The kernel's workers of this CPU may be what an answer waits for: without this they wait for the next tick.
            Ok(false) if self.shared.spins => std::thread::yield_now(),
            Ok(_) => {}
        }
        waited.unwrap_or(false)
    }

    /// Ends the run if the server has gone. The clients reconnect by themselves.
    fn judge_connections(&mut self, now_ns: u64) {
        let connections = &mut self.pool.connections;
        self.has_told_loss &= connections.missing > 0;
        if connections.open > 0 {
            self.connected_ns = now_ns;
        } else if now_ns - self.connected_ns > OUTAGE_NS_MAX {
            self.died = Some("the server did not come back".into());
        }
        let Some(why) = connections.broken.take() else { return };
        if !(self.shared.reconnects || self.shared.follows_ring && connections.open > 0) {
            self.died = Some(format!("the server went away after {:.3} s: {why}", now_ns as f64 / 1e9));
        } else if !std::mem::replace(&mut self.has_told_loss, true) {
            tell(&format!("connection lost ({why}); trying to reconnect"));
        }
    }

    fn inflight(&self) -> usize {
        self.queues.iter().map(|queue| queue.slots.inflight()).sum()
    }

    fn is_over(&self, now_ns: u64) -> bool {
        if self.source.is_exhaustive() {
            return self.source.is_empty() && self.inflight() == 0;
        }
        if self.source.is_used_up() {
            return self.inflight() == 0 && self.backlog == 0;
        }
        let until_ns = self.books.window.until_ns;
        now_ns >= until_ns && ((self.inflight() == 0 && self.backlog == 0) || now_ns >= until_ns + self.shared.grace.as_nanos() as u64)
    }

    /// Counts what was never answered and what was planned but never sent.
    fn wind_up(&mut self) {
        let (now_ns, ledger_ms) = (self.now_ns(), self.ledger_ms());
        let until_ns = now_ns.min(self.books.window.until_ns - 1);
        let window = self.books.window;
        for queue in &mut self.queues {
            for slot in queue.slots.drain() {
                self.books.abandon(&slot, NO_NODE, NO_ANSWER, WriteEnd::Unknown, (now_ns, ledger_ms));
            }
            self.books.tally.unsent += queue.backlog.iter().filter(|planned| window.contains(planned.at_ns)).count() as u64;
        }
        while let Some(planned) = self.source.arrival(until_ns) {
            self.books.tally.unsent += u64::from(window.contains(planned.at_ns));
        }
    }
}
