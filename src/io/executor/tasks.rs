//! The tasks of one executor: where they live, which are ready, and whose turn it is.

use crate::Class;
use crate::executor::ready::{CLASSES, Ready, waker_of};
use crate::executor::scope::{ROOT, ScopeId};
use std::cell::{Cell, RefCell};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

const ALL: [Class; CLASSES] = [Class::Control, Class::Read, Class::Foreground, Class::Replication, Class::Background];
/// What a microsecond of each class costs it: shares are 16 : 16 : 16 : 4 : 1 while all are ready.
const STRIDES: [u64; CLASSES] = [1, 1, 1, 4, 16];
/// A poll is charged at least this, so that shares hold for the shortest ones too.
const CHARGE_NS_MIN: u64 = 1000;
/// And at most this: what took longer was mostly not the poll's doing (the thread was preempted, the machine stood still), and a class
/// that paid for it in full would stand still for many times as long.
const CHARGE_NS_MAX: u64 = 1_000_000;
/// Tasks of one core. The other crates have much lower bounds.
const TASKS_MAX: usize = 1 << 22;

/// A task outside its poll.
pub(crate) struct Body {
    future: Pin<Box<dyn Future<Output = ()>>>,
    waker: Waker,
}

struct Slot {
    generation: u64,
    is_main: bool,
    scope: ScopeId,
    body: Option<Body>,
}

#[derive(Default)]
struct Table {
    slots: Vec<Option<Slot>>,
    free: Vec<usize>,
    generation: u64,
    count: usize,
}

/// All tasks of an executor.
#[derive(Default)]
pub(crate) struct Tasks {
    table: RefCell<Table>,
    ready: Rc<Ready>,
    passes: Cell<[u64; CLASSES]>,
    /// The pass of the class that went last: who wakes up later starts from here, without credit for its sleep.
    floor: Cell<u64>,
    /// Which classes were ready when last looked.
    awake: Cell<[bool; CLASSES]>,
    /// See `Io::set_class`.
    pub(crate) new_class: Cell<Option<Class>>,
}

impl Tasks {
    pub(crate) fn spawn<T: 'static>(&self, scope: ScopeId, class: Class, future: impl Future<Output = T> + 'static) -> Task<T> {
        self.insert(scope, class, future, false)
    }

    pub(crate) fn spawn_main<T: 'static>(&self, future: impl Future<Output = T> + 'static) -> Task<T> {
        self.insert(ROOT, Class::Foreground, future, true)
    }

    fn insert<T: 'static>(&self, scope: ScopeId, class: Class, future: impl Future<Output = T> + 'static, is_main: bool) -> Task<T> {
        let join = Rc::new(Join { result: Cell::new(None), waker: RefCell::new(None), done: Cell::new(false) });
        let shared = join.clone();
        // An async block that awaits a captured future has room for it twice.
        let future = Box::pin(future);
        let future = Box::pin(async move { shared.set(future.await) });
        self.schedule(scope, class, future, is_main);
        Task { join }
    }

    /// The part of `insert` that is the same for every future, and so is compiled once.
    fn schedule(&self, scope: ScopeId, class: Class, future: Pin<Box<dyn Future<Output = ()>>>, is_main: bool) {
        let mut table = self.table.borrow_mut();
        table.generation += 1;
        table.count += 1;
        let generation = table.generation;
        let index = table.free.pop().unwrap_or_else(|| {
            assert!(table.slots.len() < TASKS_MAX, "tasks without bound");
            table.slots.push(None);
            table.slots.len() - 1
        });
        let waker = waker_of(&self.ready, index, generation, class as u8);
        waker.wake_by_ref();
        table.slots[index] = Some(Slot { generation, is_main, scope, body: Some(Body { future, waker }) });
    }

    pub(crate) fn count(&self) -> usize {
        self.table.borrow().count
    }

    /// Takes the tasks out (but `main`, if it is to be kept), to be dropped while nothing is borrowed. Not during a poll.
    pub(crate) fn take_all(&self, keep_main: bool) -> Vec<Body> {
        self.take_if(|slot| !(keep_main && slot.is_main))
    }

    /// The same for the tasks of a scope. None of them may be in its poll.
    pub(crate) fn take_of(&self, scope: ScopeId) -> Vec<Body> {
        self.take_if(|slot| slot.scope == scope)
    }

    fn take_if(&self, goes: impl Fn(&Slot) -> bool) -> Vec<Body> {
        let mut table = self.table.borrow_mut();
        let mut bodies = Vec::new();
        for index in 0..table.slots.len() {
            if table.slots[index].as_ref().is_some_and(&goes) {
                bodies.extend(table.slots[index].take().and_then(|slot| slot.body));
                table.free.push(index);
                table.count -= 1;
            }
        }
        bodies
    }

    pub(crate) fn any_ready(&self, without_background: bool) -> bool {
        let classes = CLASSES - usize::from(without_background);
        self.ready.borrow()[..classes].iter().any(|queue| !queue.is_empty())
    }

    /// The ready class with the lowest pass.
    pub(crate) fn next_class(&self, without_background: bool) -> Option<Class> {
        let queues = self.ready.borrow();
        let (mut passes, mut awake) = (self.passes.get(), self.awake.get());
        let mut best = None;
        for class in ALL {
            let index = class as usize;
            let ready = !(queues[index].is_empty() || without_background && class == Class::Background);
            if ready && !awake[index] {
                passes[index] = passes[index].max(self.floor.get());
            }
            awake[index] = ready;
            if ready && best.is_none_or(|best: Class| passes[index] < passes[best as usize]) {
                best = Some(class);
            }
        }
        self.passes.set(passes);
        self.awake.set(awake);
        if let Some(best) = best {
            self.floor.set(passes[best as usize]);
        }
        best
    }

    /// A poll of this class took so long.
    pub(crate) fn charge(&self, class: Class, took: Duration) {
        let mut passes = self.passes.get();
        passes[class as usize] += (took.as_nanos() as u64).clamp(CHARGE_NS_MIN, CHARGE_NS_MAX) * STRIDES[class as usize];
        self.passes.set(passes);
    }

    /// Polls the first ready task of a class.
    pub(crate) fn poll_one(&self, class: Class) {
        let Some(header) = self.ready.borrow_mut()[class as usize].pop_front() else { return };
        header.is_queued.set(false);
        let (index, generation) = (header.index, header.generation);
        let mut table = self.table.borrow_mut();
        let slot = table.slots[index].as_mut().filter(|slot| slot.generation == generation);
        let Some(mut body) = slot.and_then(|slot| slot.body.take()) else { return };
        drop(table);
        let polled = body.future.as_mut().poll(&mut Context::from_waker(&body.waker));
        if let Some(class) = self.new_class.take() {
            header.class.set(class as u8);
        }
        let mut table = self.table.borrow_mut();
        match polled {
            Poll::Pending => table.slots[index].as_mut().expect("it was being polled").body = Some(body),
            Poll::Ready(()) => {
                table.slots[index] = None;
                table.free.push(index);
                table.count -= 1;
                drop(table);
                drop(body);
            }
        }
    }
}

struct Join<T> {
    result: Cell<Option<T>>,
    waker: RefCell<Option<Waker>>,
    done: Cell<bool>,
}

impl<T> Join<T> {
    fn set(&self, result: T) {
        self.result.set(Some(result));
        self.done.set(true);
        let waker = self.waker.borrow_mut().take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// A spawned task's result, to await. Dropping it lets the task run on. A task that shutdown dropped never gives one.
pub struct Task<T> {
    join: Rc<Join<T>>,
}

impl<T> Task<T> {
    /// One that never gives a result.
    pub(crate) fn never() -> Task<T> {
        Task { join: Rc::new(Join { result: Cell::new(None), waker: RefCell::new(None), done: Cell::new(false) }) }
    }

    /// The task has ended.
    pub fn is_done(&self) -> bool {
        self.join.done.get()
    }

    pub fn take_result(&self) -> Option<T> {
        self.join.result.take()
    }
}

impl<T> Future for Task<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        if let Some(result) = self.join.result.take() {
            return Poll::Ready(result);
        }
        assert!(!self.join.done.get(), "polled after its end");
        let old = self.join.waker.borrow_mut().replace(context.waker().clone());
        drop(old);
        Poll::Pending
    }
}

/// Pending once, and woken at once.
#[derive(Default)]
pub(crate) struct YieldNow {
    yielded: bool,
}

impl Future for YieldNow {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if std::mem::replace(&mut self.yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All classes that are always ready, in a new table.
    fn busy() -> Tasks {
        let tasks = Tasks::default();
        for class in ALL {
            drop(tasks.spawn(ROOT, class, std::future::pending::<()>()));
        }
        tasks
    }

    #[test]
    fn shares_are_16_to_16_to_16_to_4_to_1() {
        let tasks = busy();
        let mut turns = [0; CLASSES];
        for _ in 0..53_000 {
            let class = tasks.next_class(false).expect("all are ready");
            tasks.charge(class, Duration::from_micros(10));
            turns[class as usize] += 1;
        }
        assert!(turns.iter().zip([16_000u32, 16_000, 16_000, 4_000, 1_000]).all(|(turns, share)| share.abs_diff(*turns) <= 2), "{turns:?}");
    }

    #[test]
    fn a_read_goes_ahead_of_a_burst_of_other_requests() {
        let tasks = Tasks::default();
        let burst: Vec<_> = (0..50).map(|_| tasks.spawn(ROOT, Class::Foreground, async {})).collect();
        let poll = || {
            let class = tasks.next_class(false).expect("some are ready");
            tasks.poll_one(class);
            tasks.charge(class, Duration::from_micros(10));
        };
        poll();
        let read = tasks.spawn(ROOT, Class::Read, async {});
        poll();
        assert!(read.is_done() && !burst[1].is_done());
    }

    #[test]
    fn a_task_is_woken_in_the_class_that_it_has_set() {
        let (tasks, signal) = (Rc::new(Tasks::default()), Rc::new(crate::executor::signal::Signal::default()));
        let (ours, awaited) = (tasks.clone(), signal.clone());
        let task = tasks.spawn(ROOT, Class::Foreground, async move {
            for class in [Some(Class::Read), None, Some(Class::Foreground)] {
                ours.new_class.set(class);
                awaited.wait().await;
            }
        });
        for class in [Class::Foreground, Class::Read, Class::Read, Class::Foreground] {
            assert_eq!(tasks.next_class(false), Some(class));
            tasks.poll_one(class);
            signal.raise();
        }
        assert!(task.is_done());
    }

    /// The machine stands still for ten seconds while a class is polled: the others do not get the core for as long, or many times as long.
    #[test]
    fn a_class_does_not_pay_for_the_time_in_which_the_machine_stood_still() {
        for unlucky in ALL {
            let tasks = busy();
            tasks.charge(unlucky, Duration::from_secs(10));
            let mut others = Duration::ZERO;
            while let Some(class) = tasks.next_class(false).filter(|class| *class != unlucky) {
                let took = Duration::from_micros(10);
                tasks.charge(class, took);
                others += took;
            }
            assert!(others < Duration::from_millis(56), "{unlucky:?} waits for {others:?} of the others' work");
        }
    }
}
