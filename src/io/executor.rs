//! The executor of one core: tasks in classes with shares, timers, the inbox, and operations waiting for their completions.
//!
//! One round: take completions, fire timers, look at the inbox, run ready tasks, end the turn. Shares are by time (stride scheduling,
//! Waldspurger and Weihl, 1995): each class has a pass that grows by the time its tasks took, times its stride, and the ready class with
//! the lowest pass goes next; within a class tasks are FIFO. What foreground tasks submitted reaches the kernel before a background slice
//! begins.
//!
//! It keeps no state in thread-locals or globals: a simulated world turns many executors in one thread.

pub(crate) mod alarm;
pub(crate) mod race;
pub(crate) mod ready;
pub(crate) mod scope;
pub mod signal;
pub mod spsc;
pub(crate) mod tasks;
pub(crate) mod turn_times;
pub mod wakers;

use super::driver::Driver;
use super::{Class, FileHandle, Io, OnSent};
use crate::disk::budget::Permit;
use crate::driver::op::{Completion, Done, Fd, Op, OpId};
use crate::driver::stream::{Arrival, Arrivals, Next};
use crate::executor::scope::{ROOT, Scope, ScopeId};
use crate::executor::tasks::{Task, Tasks};
use crate::executor::turn_times::TurnTimes;
use crate::executor::wakers::Wakers;
use crate::memory::large::Large;
use crate::memory::pool::Pool;
use ringkv_base::limits::SLICE_US;
use ringkv_base::time::{Mono, WallMs};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// A round ends after this many polls, or after a slice's time, so that completions are taken.
const POLLS_A_ROUND_MAX: usize = 256;
/// How long `run` looks for work before it parks, unless told otherwise.
const SPIN_DEFAULT: Duration = Duration::from_micros(20);
/// Operations in flight on one core. The other crates have much lower bounds.
const OPERATIONS_MAX: usize = 1 << 24;

/// What a turn left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    /// Something is ready: turn again.
    Busy,
    /// Nothing to do before `until` (for ever, if `None`) unless a completion or a wake comes. The core counts as asleep.
    Idle { until: Option<Mono> },
}

/// One core's executor. `run` it on a real driver; a simulated world calls `turn`.
pub struct Executor {
    inner: Rc<Inner>,
    spin: Duration,
}

/// An operation that has not been taken by its waiter.
enum Waiting {
    /// A future waits for it.
    Future(Option<Waker>),
    Ended(io::Result<Done>),
    /// Nobody waits; a file whose operation it is stays open until then.
    Forgotten(#[expect(dead_code, reason = "held until the operation ends")] Option<Rc<FileHandle>>),
    /// A send whose end is told, without a task.
    Sent(Rc<dyn OnSent>),
    Receive(Rc<Arrivals<crate::memory::buffer::Chunk>>),
    Accept(Rc<Arrivals<(Fd, SocketAddr)>>),
}

#[derive(Default)]
struct Operations {
    /// Generation, what waits, whether it goes on at shutdown (closes do), and its scope.
    slots: Vec<(u32, Option<Waiting>, bool, ScopeId)>,
    free: Vec<u32>,
    /// Sockets that are being detached. No handle owns them any more, so the executor closes those that stay.
    leaving: Vec<(OpId, Fd)>,
    /// Background operations give their permits back when they end, whenever their futures are polled.
    permits: Vec<(OpId, Permit)>,
}

impl Operations {
    fn insert(&mut self, waiting: Waiting, survives: bool, scope: ScopeId) -> OpId {
        let index = self.free.pop().unwrap_or_else(|| {
            assert!(self.slots.len() < OPERATIONS_MAX, "operations without bound");
            self.slots.push((0, None, false, ROOT));
            (self.slots.len() - 1) as u32
        });
        let slot = &mut self.slots[index as usize];
        assert!(slot.1.is_none());
        // The top bit of an id is the driver's.
        *slot = ((slot.0 + 1) & 0x7FFF_FFFF, Some(waiting), survives, scope);
        (u64::from(slot.0) << 32) | u64::from(index)
    }

    fn get(&mut self, id: OpId) -> Option<&mut Option<Waiting>> {
        let slot = self.slots.get_mut(id as u32 as usize)?;
        (u64::from(slot.0) == id >> 32 && slot.1.is_some()).then_some(&mut slot.1)
    }

    fn remove(&mut self, id: OpId) -> Option<Waiting> {
        let waiting = self.get(id)?.take();
        self.free.push(id as u32);
        waiting
    }

    /// Those in flight, of one scope or of all.
    fn cancellable(&self, of: Option<ScopeId>) -> Vec<OpId> {
        let named = self.slots.iter().enumerate();
        named
            .filter(|(_, (.., scope))| of.is_none_or(|of| of == *scope))
            .filter(|(_, (_, waiting, survives, _))| !survives && !matches!(waiting, None | Some(Waiting::Ended(_))))
            .map(|(index, slot)| (u64::from(slot.0) << 32) | index as u64)
            .collect()
    }
}

/// Timers by instant, then by order of setting.
#[derive(Default)]
pub(super) struct Timers {
    sequence: u64,
    by_time: BTreeMap<(Mono, u64), Waker>,
}

type Pending = Rc<dyn Fn() -> bool>;

pub(super) struct Inner {
    pub(super) driver: RefCell<Driver>,
    pub(super) core: usize,
    pub(super) wakers: Wakers,
    pub(super) now: Cell<Mono>,
    /// Wall time, where somebody asked for it since `now` was read.
    wall_ms: Cell<Option<WallMs>>,
    pub(super) root: Rc<Scope>,
    /// The other scopes.
    pub(super) scopes: RefCell<Vec<Rc<Scope>>>,
    pub(super) last_scope: Cell<ScopeId>,
    slice_start: Cell<Mono>,
    pub(super) turn_times: TurnTimes,
    pub(super) tasks: Tasks,
    operations: RefCell<Operations>,
    timers: RefCell<Timers>,
    inbox: RefCell<Option<Pending>>,
    inbox_waiters: RefCell<Vec<Waker>>,
    pub(super) stopping: Cell<bool>,
    stopped: Cell<bool>,
    /// The executor is gone: nothing is submitted any more.
    pub(super) dead: Cell<bool>,
    asleep: Cell<bool>,
    /// Whether the last round has run a task or taken a completion.
    has_worked: Cell<bool>,
    pub(super) large: Large,
    pub(super) hold_ends: Cell<Option<Mono>>,
    pub(super) are_logs_held: RefCell<Option<std::sync::Arc<std::sync::atomic::AtomicBool>>>,
    /// Durable writes and syncs in flight.
    pub(super) syncing: Cell<usize>,
    completions: RefCell<Vec<Completion>>,
    pub(super) pool: Rc<Pool>,
    /// Bytes that came in on sockets and were not taken.
    pub(super) unread: Rc<Cell<usize>>,
}

impl Inner {
    fn start(&self, op: Op, waiting: Waiting) -> OpId {
        let survives = matches!(op, Op::Close { .. });
        self.submit(&self.root, op, waiting, survives)
    }

    /// `survives`: a shutdown neither refuses nor cancels it.
    fn submit(&self, scope: &Scope, op: Op, waiting: Waiting, survives: bool) -> OpId {
        let refused = self.dead.get() || scope.has_ended.get() || (self.stopping.get() && !survives);
        let id = self.operations.borrow_mut().insert(waiting, survives, scope.id);
        if let Op::Detach { socket } = op {
            self.operations.borrow_mut().leaving.push((id, socket));
        }
        if refused {
            self.complete(Completion { id, result: Err(shut_down()), more: false });
        } else {
            self.driver.borrow_mut().submit(id, op);
        }
        id
    }

    /// Submits a send whose end `sink` is told.
    pub(super) fn send_to(&self, scope: &Scope, socket: Fd, bytes: Vec<u8>, sink: Rc<dyn OnSent>) {
        self.submit(scope, Op::Send { socket, bytes }, Waiting::Sent(sink), false);
    }

    /// Submits the last bytes of a socket that is closed next. They are sent during a shutdown, too: the close ends the operation.
    pub(super) fn send_last(&self, socket: Fd, bytes: Vec<u8>) {
        if !self.dead.get() {
            self.submit(&self.root, Op::Send { socket, bytes }, Waiting::Forgotten(None), true);
        }
    }

    /// Submits an operation whose end nobody waits for.
    pub(super) fn forget(&self, op: Op) {
        if !self.dead.get() {
            self.start(op, Waiting::Forgotten(None));
        }
    }

    pub(super) fn arm_receive(&self, arrivals: &Rc<Arrivals<crate::memory::buffer::Chunk>>) {
        if arrivals.is_idle() && !self.dead.get() && !self.stopping.get() {
            let id = self.start(Op::Receive { socket: arrivals.fd }, Waiting::Receive(arrivals.clone()));
            arrivals.armed(id);
        }
    }

    pub(super) fn arm_accept(&self, arrivals: &Rc<Arrivals<(Fd, SocketAddr)>>) {
        if arrivals.is_idle() && !self.dead.get() && !self.stopping.get() {
            let id = self.start(Op::Accept { listener: arrivals.fd }, Waiting::Accept(arrivals.clone()));
            arrivals.armed(id);
        }
    }

    /// When the scope's oldest write began that the disk has not finished. A busy core may take long to poll the task of a finished one.
    pub(super) fn oldest_write(&self, scope: &Scope) -> Option<Mono> {
        let mut operations = self.operations.borrow_mut();
        scope.writing.borrow().iter().find(|(_, id)| matches!(operations.get(*id), Some(Some(Waiting::Future(_))))).map(|(began, _)| *began)
    }

    fn is_awaited(&self, send: OpId) -> bool {
        self.is_stopping() || !matches!(self.operations.borrow_mut().get(send), Some(Some(Waiting::Sent(sink))) if !sink.is_awaited())
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.get() || self.dead.get()
    }

    /// Hands a completion to whom it belongs. Nothing is borrowed while foreign code (wakers, drops) runs.
    fn complete(&self, completion: Completion) {
        let Completion { id, result, more } = completion;
        if let Some(fd) = self.take_leaving(id).filter(|_| result.is_err()) {
            self.forget(Op::Close { fd });
        }
        let mut operations = self.operations.borrow_mut();
        operations.permits.retain(|(other, _)| *other != id);
        let Some(slot) = operations.get(id) else { panic!("a completion for no operation: {id:x}") };
        match slot.as_mut().expect("get gives what is there") {
            Waiting::Future(waker) => {
                assert!(!more, "a single operation with more to come");
                let waker = waker.take();
                *slot = Some(Waiting::Ended(result));
                drop(operations);
                if let Some(waker) = waker {
                    waker.wake();
                }
            }
            Waiting::Ended(_) => panic!("an operation ended twice: {id:x}"),
            Waiting::Sent(_) => {
                let waiting = operations.remove(id);
                drop(operations);
                if let Some(Waiting::Sent(sink)) = waiting {
                    sink.sent(result.map(super::sent_bytes));
                }
            }
            Waiting::Forgotten(_) => {
                let waiting = if more { None } else { operations.remove(id) };
                drop(operations);
                drop(waiting);
                if let Ok(done) = result {
                    self.give_back(done);
                }
            }
            Waiting::Receive(arrivals) => {
                let arrivals = arrivals.clone();
                let ended = if more { None } else { operations.remove(id) };
                drop(operations);
                drop(ended);
                let next = self.arrive(&arrivals, result, more);
                if next {
                    self.arm_receive(&arrivals);
                }
            }
            Waiting::Accept(arrivals) => {
                let arrivals = arrivals.clone();
                let ended = if more { None } else { operations.remove(id) };
                drop(operations);
                drop(ended);
                if self.arrive(&arrivals, result, more) {
                    self.arm_accept(&arrivals);
                }
            }
        }
    }

    /// The socket that this operation detaches, if it is such a one.
    fn take_leaving(&self, id: OpId) -> Option<Fd> {
        let leaving = &mut self.operations.borrow_mut().leaving;
        Some(leaving.swap_remove(leaving.iter().position(|(other, _)| *other == id)?).1)
    }

    /// True if the multishot operation is to be armed again.
    fn arrive<T: Arrival + Orphan>(&self, arrivals: &Arrivals<T>, result: io::Result<Done>, more: bool) -> bool {
        let (orphan, next) = arrivals.on_completion(result, more);
        if let Some(fd) = orphan.and_then(Orphan::fd) {
            self.forget(Op::Close { fd });
        }
        if let Next::Cancel(id) = next {
            self.driver.borrow_mut().cancel(id);
        }
        next == Next::Arm
    }

    /// Nobody took what an operation gave: descriptors are closed, buffers dropped.
    fn give_back(&self, done: Done) {
        match done {
            Done::Opened(fd) | Done::Bound(fd, _) | Done::Accepted(fd, _) => self.forget(Op::Close { fd }),
            _ => {}
        }
    }

    fn fire_timers(&self) {
        loop {
            let mut timers = self.timers.borrow_mut();
            let due = match timers.by_time.first_entry() {
                Some(entry) if entry.key().0 <= self.now.get() || self.stopping.get() => entry.remove(),
                _ => break,
            };
            drop(timers);
            due.wake();
        }
    }

    fn inbox_pending(&self) -> bool {
        let pending = self.inbox.borrow().clone();
        pending.is_some_and(|pending| pending())
    }

    fn look_at_inbox(&self) {
        if !self.inbox_waiters.borrow().is_empty() && (self.stopping.get() || self.inbox_pending()) {
            let waiters = std::mem::take(&mut *self.inbox_waiters.borrow_mut());
            waiters.into_iter().for_each(Waker::wake);
        }
    }

    /// Once: tasks are dropped but `main`, operations cancelled.
    fn stop(&self) {
        if !self.stopping.get() || self.stopped.replace(true) {
            return;
        }
        drop(self.tasks.take_all(true));
        let ids = self.operations.borrow().cancellable(None);
        for id in ids {
            self.driver.borrow_mut().cancel(id);
        }
    }

    pub(super) fn read_clock(&self) -> Mono {
        let now = self.driver.borrow().now();
        self.now.set(now);
        self.wall_ms.set(None);
        now
    }

    /// Read once for each reading of `now`, if at all.
    #[inline]
    pub(super) fn wall_ms(&self) -> WallMs {
        self.wall_ms.get().unwrap_or_else(|| {
            let ms = self.driver.borrow().wall_ms();
            self.wall_ms.set(Some(ms));
            ms
        })
    }

    pub(super) fn slice_is_over(&self) -> bool {
        self.read_clock().since(self.slice_start.get()) >= Duration::from_micros(SLICE_US)
    }

    /// True if any was ready.
    fn run_tasks(&self, without_background: bool) -> bool {
        let begin = self.now.get();
        for polls in 0..POLLS_A_ROUND_MAX {
            if self.stopping.get() && !self.stopped.get() {
                // `shutdown` was called in this round: the next one begins with it.
                return true;
            }
            let Some(class) = self.tasks.next_class(without_background) else { return polls > 0 };
            if class == Class::Background && polls > 0 {
                return true;
            }
            let start = self.now.get();
            self.slice_start.set(start);
            self.tasks.poll_one(class);
            let end = self.read_clock();
            self.tasks.charge(class, end.since(start));
            if end.since(begin) > Duration::from_micros(SLICE_US) {
                return true;
            }
        }
        true
    }

    /// Calls the hooks of the scopes, and returns whether one wants another turn.
    ///
    /// A replica's hook wakes the tasks that log and send its entry. They run at once if no others wait, so that all writes and sends
    /// of the turn share one system call.
    fn end_scopes(&self, has_worked: bool) -> bool {
        let call_hooks = |has_worked| self.scopes.borrow().iter().fold(false, |goes_on, scope| goes_on | scope.end_turn(has_worked));
        let was_drained = !self.tasks.any_ready(true);
        let goes_on = call_hooks(has_worked);
        if !was_drained || !self.tasks.any_ready(true) {
            return goes_on;
        }
        self.read_clock();
        self.run_tasks(true);
        self.has_worked.set(true);
        call_hooks(true)
    }

    fn round(&self) -> Turn {
        if self.asleep.replace(false) {
            self.wakers.get_up(self.core);
        }
        let mut completions = self.completions.take();
        self.driver.borrow_mut().poll(&mut completions);
        let began = self.read_clock();
        self.turn_times.end(began);
        let any_completed = !completions.is_empty();
        for completion in completions.drain(..) {
            self.complete(completion);
        }
        *self.completions.borrow_mut() = completions;
        self.stop();
        self.fire_timers();
        self.look_at_inbox();
        let has_worked = self.run_tasks(false) || any_completed;
        self.has_worked.set(has_worked);
        if has_worked {
            self.turn_times.has_worked(began);
        }
        // What the scopes leave to send goes out with the root's hook.
        let mut goes_on = !self.scopes.borrow().is_empty() && self.end_scopes(has_worked);
        goes_on |= self.root.end_turn(has_worked);
        if goes_on || self.tasks.any_ready(false) || (self.stopping.get() && !self.stopped.get()) {
            return Turn::Busy;
        }
        let until = self.timers.borrow().by_time.first_key_value().map(|(key, _)| key.0);
        match until {
            Some(until) if until <= self.now.get() => Turn::Busy,
            until => Turn::Idle { until },
        }
    }

    /// Says that this core sleeps, then looks once more: false if there is something to do after all.
    fn lie_down(&self) -> bool {
        self.turn_times.end(self.now.get());
        self.asleep.set(true);
        self.wakers.lie_down(self.core);
        let waited_for = !self.inbox_waiters.borrow().is_empty();
        !(self.tasks.any_ready(false) || (waited_for && self.inbox_pending()))
    }
}

trait Orphan {
    fn fd(self) -> Option<Fd>;
}

impl Orphan for crate::memory::buffer::Chunk {
    fn fd(self) -> Option<Fd> {
        None
    }
}

impl Orphan for (Fd, SocketAddr) {
    fn fd(self) -> Option<Fd> {
        Some(self.0)
    }
}

pub(super) fn shut_down() -> io::Error {
    io::Error::new(io::ErrorKind::Interrupted, "the executor has shut down")
}

impl Executor {
    /// An executor for core `core` of those that `wakers` knows.
    pub fn new(driver: Driver, core: usize, wakers: Wakers) -> Executor {
        assert!(core < wakers.cores(), "core {core} of {}", wakers.cores());
        crate::memory::allocator::keep_spare_pieces();
        let (now, pool) = (driver.now(), driver.pool());
        let inner = Inner {
            driver: RefCell::new(driver),
            core,
            wakers,
            now: Cell::new(now),
            wall_ms: Cell::new(None),
            root: Scope::new(ROOT),
            scopes: RefCell::default(),
            last_scope: Cell::new(ROOT),
            slice_start: Cell::new(now),
            turn_times: TurnTimes::default(),
            tasks: Tasks::default(),
            operations: RefCell::default(),
            timers: RefCell::default(),
            inbox: RefCell::default(),
            inbox_waiters: RefCell::default(),
            stopping: Cell::new(false),
            stopped: Cell::new(false),
            dead: Cell::new(false),
            asleep: Cell::new(false),
            has_worked: Cell::new(false),
            large: Large::default(),
            hold_ends: Cell::default(),
            are_logs_held: RefCell::default(),
            syncing: Cell::new(0),
            completions: RefCell::default(),
            pool,
            unread: Rc::default(),
        };
        Executor { inner: Rc::new(inner), spin: SPIN_DEFAULT }
    }

    /// How long `run` looks for work before it parks (a knob: latency against the CPU of an idle core).
    pub fn set_spin(&mut self, spin: Duration) {
        self.spin = spin;
    }

    /// The handle that tasks use.
    pub fn handle(&self) -> Io {
        Io { inner: self.inner.clone(), scope: self.inner.root.clone() }
    }

    /// Spawns `main` for who calls `turn`: `shutdown` does not drop it, and its end is a shutdown.
    #[cfg(debug_assertions)]
    pub(crate) fn start<T: 'static>(&mut self, main: impl Future<Output = T> + 'static) -> Task<T> {
        let inner = Rc::downgrade(&self.inner);
        self.inner.tasks.spawn_main(async move {
            let result = main.await;
            if let Some(inner) = inner.upgrade() {
                inner.stopping.set(true);
            }
            result
        })
    }

    /// One round. On `Idle` the core counts as asleep until the next turn: a `wake` reaches its driver as `Op::Wake`.
    #[cfg(debug_assertions)]
    pub(crate) fn turn(&mut self) -> Turn {
        match self.inner.round() {
            Turn::Idle { .. } if !self.inner.lie_down() => Turn::Busy,
            turn => turn,
        }
    }

    /// After a shutdown: no task is left and nothing is in flight.
    pub(crate) fn is_finished(&self) -> bool {
        self.inner.stopped.get() && self.inner.tasks.count() == 0 && self.inner.driver.borrow().in_flight() == 0
    }

    /// Runs until `main` has ended and everything in flight was cancelled and drained. When a task calls `shutdown`, the other tasks are
    /// dropped, and `main` must end by itself: from then on operations fail, sleeps and `inbox` end at once.
    pub fn run<T: 'static>(&mut self, main: impl Future<Output = T> + 'static) -> T {
        let main: Task<T> = self.inner.tasks.spawn_main(main);
        self.run_until(&|| main.is_done());
        main.take_result().expect("main has ended")
    }

    /// This is not generic, because the callers' crates are not optimized for speed.
    fn run_until(&self, is_main_done: &dyn Fn() -> bool) {
        let inner = &self.inner;
        let (mut idle_since, mut woke_at) = (None, None);
        loop {
            let turn = inner.round();
            // A yield costs the thread the rest of its slice, so a core that is about to sleep does without. One that has just woken
            // mostly needs one more round to log and send, and then sleeps again.
            let has_just_woken = inner.now.get().since(*woke_at.get_or_insert(inner.now.get())) < Duration::from_micros(SLICE_US);
            let is_to_sleep = if turn == Turn::Busy { has_just_woken } else { self.spin.is_zero() };
            if !is_to_sleep && (inner.syncing.get() > 0 || inner.driver.borrow().lends_cpu()) {
                // The kernel finishes a durable write in a worker of this CPU, and file threads live here. A core that never sleeps
                // would keep them waiting for a whole scheduler slice (measured: 4 ms instead of 0.1). This round's answers and writes
                // go first, or they would wait for whoever gets the CPU.
                inner.driver.borrow_mut().hand_over();
                std::thread::yield_now();
            }
            let is_done = is_main_done();
            if is_done {
                inner.stopping.set(true);
                if self.is_finished() {
                    break;
                }
            }
            let Turn::Idle { until } = turn else {
                idle_since = None;
                continue;
            };
            let stuck = inner.stopped.get() && inner.driver.borrow().in_flight() == 0 && until.is_none();
            assert!(!stuck || is_done, "main waits for what shutdown has dropped");
            if is_done && !inner.stopped.get() {
                continue;
            }
            let now = inner.now.get();
            if now.since(*idle_since.get_or_insert(now)) < self.spin {
                std::hint::spin_loop();
                continue;
            }
            if inner.lie_down() {
                inner.driver.borrow_mut().park(until, |send| inner.is_awaited(send));
            }
            (idle_since, woke_at) = (None, None);
        }
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        self.inner.dead.set(true);
        drop(self.inner.tasks.take_all(false));
        // Ids stay used: futures that outlive the executor must not find another's operation.
        let operations: Vec<_> = self.inner.operations.borrow_mut().slots.iter_mut().filter_map(|slot| slot.1.take()).collect();
        let timers = std::mem::take(&mut *self.inner.timers.borrow_mut());
        let waiters = std::mem::take(&mut *self.inner.inbox_waiters.borrow_mut());
        let inbox = self.inner.inbox.borrow_mut().take();
        let turn_end: Vec<_> = self.inner.scopes.take().iter().chain([&self.inner.root]).map(|scope| scope.turn_end.take()).collect();
        drop((operations, timers, waiters, inbox, turn_end));
    }
}

/// Counts a durable write or a sync while it is in flight.
pub(super) struct Syncing(Rc<Inner>);

impl Syncing {
    pub(super) fn begin(inner: &Rc<Inner>) -> Syncing {
        inner.syncing.set(inner.syncing.get() + 1);
        Syncing(inner.clone())
    }
}

impl Drop for Syncing {
    fn drop(&mut self) {
        self.0.syncing.set(self.0.syncing.get() - 1);
    }
}

/// The future of one operation. Dropped early, the operation runs on to its end (a connect is cancelled) and what it gives is given back.
pub(super) struct OpFuture {
    inner: Rc<Inner>,
    id: OpId,
    file: Option<Rc<FileHandle>>,
    cancel_on_drop: bool,
    /// Set for a write to the disk: its entry in `Scope::writing`.
    writing_since: Option<(Rc<Scope>, Mono)>,
    taken: bool,
}

impl OpFuture {
    pub(super) fn new(Io { inner, scope }: &Io, op: Op, file: Option<&Rc<FileHandle>>) -> OpFuture {
        let cancel_on_drop = matches!(op, Op::Connect { .. });
        // Freeing the blocks of a large file takes long on a healthy disk, too.
        let writing_since = (op.changes_disk() && !matches!(op, Op::Unlink { .. } | Op::Punch { .. })).then(|| inner.now.get());

        let id = inner.submit(scope, op, Waiting::Future(None), false);
        scope.writing.borrow_mut().extend(writing_since.map(|since| (since, id)));
        let writing_since = writing_since.map(|since| (scope.clone(), since));
        OpFuture { inner: inner.clone(), id, file: file.cloned(), cancel_on_drop, writing_since, taken: false }
    }

    /// Keeps a permit until the operation has ended.
    pub(super) fn holding(self, permit: Option<Permit>) -> OpFuture {
        if let Some(permit) = permit {
            let mut operations = self.inner.operations.borrow_mut();
            if matches!(operations.get(self.id), Some(Some(Waiting::Future(_)))) {
                operations.permits.push((self.id, permit));
            }
        }
        self
    }
}

impl Future for OpFuture {
    type Output = io::Result<Done>;

    fn poll(mut self: std::pin::Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<Done>> {
        assert!(!self.taken, "polled after its end");
        let inner = self.inner.clone();
        let mut operations = inner.operations.borrow_mut();
        match operations.get(self.id) {
            None => Poll::Ready(Err(shut_down())),
            Some(Some(Waiting::Future(waker))) => {
                if !waker.as_ref().is_some_and(|old| old.will_wake(context.waker())) {
                    *waker = Some(context.waker().clone());
                }
                Poll::Pending
            }
            Some(_) => {
                let Some(Waiting::Ended(result)) = operations.remove(self.id) else { panic!("not this future's operation") };
                self.taken = true;
                Poll::Ready(result)
            }
        }
    }
}

impl Drop for OpFuture {
    fn drop(&mut self) {
        if let Some((scope, since)) = self.writing_since.take() {
            let mut writing = scope.writing.borrow_mut();
            let at = writing.iter().position(|write| *write == (since, self.id)).expect("the write is listed");
            writing.remove(at);
        }
        if self.taken {
            return;
        }
        let mut operations = self.inner.operations.borrow_mut();
        let ended = match operations.get(self.id) {
            None => return,
            Some(slot @ Some(Waiting::Future(_))) => {
                *slot = Some(Waiting::Forgotten(self.file.take()));
                None
            }
            Some(_) => operations.remove(self.id),
        };
        drop(operations);
        match ended {
            Some(Waiting::Ended(Ok(done))) => self.inner.give_back(done),
            Some(_) => {}
            None if self.cancel_on_drop && !self.inner.dead.get() => self.inner.driver.borrow_mut().cancel(self.id),
            None => {}
        }
    }
}

/// Ends at an instant, or at shutdown.
pub(super) struct Sleep {
    inner: Rc<Inner>,
    at: Mono,
    /// Its number among the timers, and the waker that they have.
    set: Option<(u64, Waker)>,
}

impl Sleep {
    pub(super) fn new(inner: &Rc<Inner>, at: Mono) -> Sleep {
        Sleep { inner: inner.clone(), at, set: None }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: std::pin::Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.inner.now.get() >= self.at || self.inner.is_stopping() {
            return Poll::Ready(());
        }
        if self.set.as_ref().is_some_and(|(_, waker)| waker.will_wake(context.waker())) {
            return Poll::Pending;
        }
        let mut timers = self.inner.timers.borrow_mut();
        timers.sequence += 1;
        let number = self.set.as_ref().map_or(timers.sequence, |(number, _)| *number);
        let old = timers.by_time.insert((self.at, number), context.waker().clone());
        drop(timers);
        drop(old);
        self.set = Some((number, context.waker().clone()));
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        let waker = self.set.as_ref().and_then(|(number, _)| self.inner.timers.borrow_mut().by_time.remove(&(self.at, *number)));
        drop(waker);
    }
}

/// Ends when the inbox's hook says so.
pub(super) struct Inbox {
    pub(super) inner: Rc<Inner>,
}

impl Future for Inbox {
    type Output = ();

    fn poll(self: std::pin::Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.inner.is_stopping() || self.inner.inbox_pending() {
            return Poll::Ready(());
        }
        let mut waiters = self.inner.inbox_waiters.borrow_mut();
        if !waiters.iter().any(|waiter| waiter.will_wake(context.waker())) {
            waiters.push(context.waker().clone());
        }
        Poll::Pending
    }
}

impl Inner {
    /// Rings another core's driver.
    pub(super) fn ring(&self, core: usize) {
        if !self.dead.get() {
            self.driver.borrow_mut().submit(0, Op::Wake { core });
        }
    }

    pub(super) fn set_inbox(&self, pending: Box<dyn Fn() -> bool>) {
        let old = self.inbox.borrow_mut().replace(Rc::from(pending));
        drop(old);
    }

    pub(super) fn operations_of(&self, scope: ScopeId) -> Vec<OpId> {
        self.operations.borrow().cancellable(Some(scope))
    }
}
