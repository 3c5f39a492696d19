//! Runs a router on tokio: one task for each connection, and one for the timers.
//!
//! Callers submit under a short lock, and wait for their results. A connection's task sends all that has gathered with one write. No system
//! call runs under the lock. If a runtime ends with its tasks, the next caller starts new ones on its own.

use super::socket;
use crate::answer::ClientError;
use crate::blocking::driver::{POLL_EVERY, random_seed};
use crate::options::{Options, Routing};
use crate::request::{ClientConfig, Outcome};
use crate::router::{Action, LinkId, PipelineRun, Pop, Router, Ticket};
use ::tokio::sync::Notify;
use ::tokio::task::yield_now;
use ::tokio::time::{Instant, sleep_until, timeout};
use ringkv_base::map::Map;
use ringkv_base::time::Mono;
use ringkv_wire::command::Command;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

/// A tag has the caller's number above the index of its command.
const INDEX_BITS: u32 = 32;

/// Owns the tasks: they end when it is dropped.
pub(super) struct Driver(Arc<Shared>);

pub(super) struct Shared {
    pub config: ClientConfig,
    start: Instant,
    /// When the router was last used, in nanoseconds.
    used_at: AtomicU64,
    state: Mutex<State>,
    /// The router has connected, or has room again.
    changed: AssertUnwindSafe<Notify>,
}

pub(super) struct State {
    pub router: Router,
    /// The task of each open connection.
    pub links: Map<LinkId, Waker>,
    /// The task of the timers, and when it wakes by itself.
    timer: Option<(Waker, Option<Mono>)>,
    callers: Map<u32, Caller>,
    last_caller: u32,
    /// Somebody waits for `changed`.
    is_watched: bool,
    is_dropped: bool,
}

struct Caller {
    waker: Waker,
    /// The first result needs no allocation.
    first: Option<Outcome>,
    others: Vec<(u64, Outcome)>,
}

/// What happens after the lock is released.
#[derive(Default)]
struct Effects {
    first_waker: Option<Waker>,
    wakers: Vec<Waker>,
    dials: Vec<(LinkId, String)>,
    starts_timer: bool,
    has_changed: bool,
}

impl Effects {
    fn wake(&mut self, waker: Waker) {
        if self.first_waker.is_none() { self.first_waker = Some(waker) } else { self.wakers.push(waker) }
    }
}

fn take(waker: &mut Waker) -> Waker {
    std::mem::replace(waker, Waker::noop().clone())
}

impl State {
    fn add_caller(&mut self, waker: &Waker) -> u32 {
        loop {
            self.last_caller = self.last_caller.wrapping_add(1);
            if self.callers.try_insert(self.last_caller, Caller { waker: waker.clone(), first: None, others: Vec::new() }).is_ok() {
                return self.last_caller;
            }
        }
    }

    fn collect_effects(&mut self) -> Effects {
        let mut effects = Effects::default();
        if self.is_dropped {
            return effects;
        }
        while let Some(action) = self.router.poll_action() {
            match action {
                Action::Dial(link, address) => {
                    self.links.insert(link, Waker::noop().clone());
                    effects.dials.push((link, address));
                }
                Action::Send(link) => self.links.get_mut(&link).into_iter().for_each(|task| effects.wake(take(task))),
                Action::Close(link) => self.links.remove(&link).into_iter().for_each(|task| effects.wake(task)),
            }
        }
        while let Some((tag, outcome)) = self.router.poll_finished() {
            let Some(caller) = self.callers.get_mut(&((tag >> INDEX_BITS) as u32)) else { continue };
            if caller.others.is_empty() {
                effects.wake(take(&mut caller.waker));
            }
            if tag as u32 == 0 { caller.first = Some(outcome) } else { caller.others.push((tag, outcome)) }
        }
        match (&mut self.timer, self.router.next_timeout()) {
            (None, _) => (self.timer, effects.starts_timer) = (Some((Waker::noop().clone(), None)), true),
            (Some((task, armed)), Some(due)) if armed.is_none_or(|armed| due < armed) => {
                *armed = Some(due);
                effects.wake(take(task));
            }
            _ => {}
        }
        effects.has_changed = self.is_watched && self.router.has_room() && self.router.status().is_some();
        self.is_watched &= !effects.has_changed;
        effects
    }
}

impl Shared {
    pub(super) fn now(&self) -> Mono {
        let now = Mono(0).plus(self.start.elapsed());
        self.used_at.store(now.0, Ordering::Relaxed);
        now
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the state, and carries out what follows. It needs a running runtime.
    pub(super) fn update<T>(self: &Arc<Shared>, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.lock();
        let result = change(&mut state);
        let effects = state.collect_effects();
        drop(state);
        effects.first_waker.into_iter().chain(effects.wakers).for_each(Waker::wake);
        for (link, address) in effects.dials {
            ::tokio::spawn(Task { shared: self.clone(), link: Some(link) }.serve(link, address));
        }
        if effects.starts_timer {
            ::tokio::spawn(Task { shared: self.clone(), link: None }.run_timers());
        }
        if effects.has_changed {
            self.changed.notify_waiters();
        }
        result
    }

    /// Waits until the router has connected, or has room.
    async fn until<T>(self: &Arc<Shared>, check: impl Fn(&Router) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            let found = self.update(|state| {
                let found = check(&state.router);
                state.is_watched |= found.is_none();
                found
            });
            match found {
                Some(found) => return found,
                None => changed.await,
            }
        }
    }
}

/// The task of a connection or of the timers. Its runtime may drop it at any time.
struct Task {
    shared: Arc<Shared>,
    link: Option<LinkId>,
}

impl Task {
    async fn serve(self, link: LinkId, address: String) {
        if let Err(error) = socket::serve(&self.shared, link, &address).await {
            let now = self.shared.now();
            self.shared.update(|state| state.router.closed(now, link, &error.to_string()));
        }
    }

    async fn run_timers(self) {
        let shared = &self.shared;
        let mut sleep = pin!(sleep_until(shared.start));
        loop {
            let is_due = poll_fn(|context| {
                let mut state = shared.lock();
                if state.is_dropped {
                    return Poll::Ready(false);
                }
                let due = state.router.next_timeout();
                state.timer = Some((context.waker().clone(), due));
                drop(state);
                let Some(due) = due else { return Poll::Pending };
                sleep.as_mut().reset(shared.start + Duration::from_nanos(due.0));
                sleep.as_mut().poll(context).map(|()| true)
            });
            if !is_due.await {
                return;
            }
            let now = shared.now();
            let_sockets_be_read().await;
            shared.update(|state| state.router.handle_timeout(now));
        }
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        match self.link {
            Some(link) if state.links.remove(&link).is_some() => state.router.closed(self.shared.now(), link, "its runtime has ended"),
            Some(_) => return,
            None => state.timer = None,
        }
        // This runtime cannot start tasks any more. The callers on other runtimes do it.
        let callers: Vec<Waker> = state.callers.values_mut().map(|caller| take(&mut caller.waker)).collect();
        drop(state);
        callers.into_iter().for_each(Waker::wake);
    }
}

/// The runtime polls its sockets during the first yield, and their tasks run during the second.
async fn let_sockets_be_read() {
    yield_now().await;
    yield_now().await;
}

/// A caller that waits. If its future is dropped, its operations are cancelled.
struct Waiting<'s, 'c> {
    shared: &'s Shared,
    caller: Option<u32>,
    ticket: Option<Ticket>,
    pop: Option<Pop>,
    run: Option<Box<PipelineRun<'c>>>,
}

impl Drop for Waiting<'_, '_> {
    fn drop(&mut self) {
        let Some(caller) = self.caller else { return };
        let mut state = self.shared.lock();
        if let Some((Ok(answer), pop)) = state.callers.remove(&caller).and_then(|caller| caller.first).zip(self.pop) {
            state.router.put_back(pop, answer);
        }
        state.router.cancel(self.shared.now(), self.run.as_ref().map_or(self.ticket.as_slice(), |run| run.tickets()).iter().copied());
        // There may be no runtime here. The tasks of the connections carry out what follows.
        let tasks = if state.router.has_actions() { state.links.values_mut().map(take).collect() } else { Vec::new() };
        drop(state);
        tasks.into_iter().for_each(Waker::wake);
        self.shared.changed.notify_waiters();
    }
}

impl Driver {
    pub(super) async fn connect(config: ClientConfig, routing: Routing) -> Result<Driver, ClientError> {
        let router = Router::new(config.clone(), routing, random_seed(), Mono(0));
        let (links, callers) = (Map::default(), Map::default());
        let state = Mutex::new(State { router, links, timer: None, callers, last_caller: 0, is_watched: false, is_dropped: false });
        let changed = AssertUnwindSafe(Notify::new());
        let driver = Driver(Arc::new(Shared { config, start: Instant::now(), used_at: AtomicU64::new(0), state, changed }));
        driver.0.until(Router::status).await.map(|()| driver)
    }

    /// It does not count as a use.
    pub(super) fn now(&self) -> Mono {
        Mono(0).plus(self.0.start.elapsed())
    }

    pub(super) fn inspect<T>(&self, look: impl FnOnce(&mut Router) -> T) -> T {
        look(&mut self.0.lock().router)
    }

    /// Returns the time. The runtime may have stood still since the last call, so closed connections are noticed first.
    async fn catch_up(&self) -> Mono {
        let (used_at, now) = (Mono(self.0.used_at.load(Ordering::Relaxed)), self.0.now());
        if now.since(used_at) < POLL_EVERY {
            return now;
        }
        let_sockets_be_read().await;
        self.0.now()
    }

    /// Waits for room in the router, within the time of an operation that began at `start`.
    async fn await_room(&self, options: &Options, start: Mono) -> bool {
        let limit = options.deadline.or(options.timeout).unwrap_or(self.0.config.request_timeout);
        let room = self.0.until(|router| router.has_room().then_some(()));
        Box::pin(timeout(limit.saturating_sub(self.0.now().since(start)), room)).await.is_ok()
    }

    pub(super) async fn call(&self, options: &Options, command: Command<'_>) -> Outcome {
        let start = self.catch_up().await;
        let (mut waiting, mut command) =
            (Waiting { shared: &self.0, caller: None, ticket: None, pop: Pop::of(&command), run: None }, Some(command));
        let mut now = start;
        loop {
            let outcome = poll_fn(|context| {
                self.0.update(|state| {
                    if let Some(command) = command.take_if(|_| state.router.has_room()) {
                        let caller = *waiting.caller.insert(state.add_caller(context.waker()));
                        let options = options.after(now.since(start));
                        waiting.ticket = Some(state.router.submit(now, u64::from(caller) << INDEX_BITS, &options, command));
                        return Poll::Pending;
                    }
                    let Some(caller) = waiting.caller.and_then(|caller| state.callers.get_mut(&caller)) else { return Poll::Ready(None) };
                    if caller.first.is_none() {
                        caller.waker.clone_from(context.waker());
                        return Poll::Pending;
                    }
                    Poll::Ready(waiting.caller.take().and_then(|caller| state.callers.remove(&caller)?.first))
                })
            });
            if let Some(outcome) = outcome.await {
                return outcome;
            }
            if !self.await_room(options, start).await {
                return Err(ClientError::Full);
            }
            now = self.0.now();
        }
    }

    pub(super) async fn run(&self, options: Options, commands: Vec<Command<'_>>) -> Vec<Outcome> {
        let mut since = self.catch_up().await;
        let (start, id) = (since, self.0.lock().add_caller(Waker::noop()));
        let (mut waiting, first_tag) =
            (Waiting { shared: &self.0, caller: Some(id), ticket: None, pop: None, run: None }, u64::from(id) << INDEX_BITS);
        let run = waiting.run.insert(Box::new(PipelineRun::new(&mut self.0.lock().router, start, first_tag, options, commands)));
        let mut waits_for_room = true;
        while !run.is_done() {
            poll_fn(|context| {
                let now = self.0.now();
                self.0.update(|state| {
                    let caller = state.callers.get_mut(&id).expect("the caller waits");
                    caller.waker.clone_from(context.waker());
                    for (tag, outcome) in caller.first.take().map(|first| (first_tag, first)).into_iter().chain(caller.others.drain(..)) {
                        run.take(tag, outcome);
                        since = now;
                    }
                    if state.router.has_room() || !waits_for_room {
                        run.feed(&mut state.router, now);
                    }
                    if run.is_waiting() { Poll::Pending } else { Poll::Ready(()) }
                })
            })
            .await;
            waits_for_room = !run.is_done() && self.await_room(&options, if options.deadline.is_some() { start } else { since }).await;
        }
        self.0.lock().callers.remove(&id);
        waiting.caller = None;
        waiting.run.take().map(|run| run.into_results()).unwrap_or_default()
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.is_dropped = true;
        let (links, timer) = (std::mem::take(&mut state.links), state.timer.take());
        drop(state);
        links.into_values().chain(timer.map(|(task, _)| task)).for_each(Waker::wake);
    }
}
