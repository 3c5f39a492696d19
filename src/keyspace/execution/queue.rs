//! Fair waiting within one core. No waiter polls, and none is overtaken for ever.

use ringkv_io::executor::signal::Signal;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// A position in the order of arrival. It serves one wait at a time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(u64);

/// Tasks that wait for a condition. Unlike a `Signal`, it knows whether the tasks that it has woken have run.
#[derive(Default)]
pub(crate) struct WaitQueue {
    last_ticket: Cell<u64>,
    /// A task has no waker from its wake-up until it runs.
    waiters: RefCell<BTreeMap<Ticket, Option<Waker>>>,
    woken: Cell<usize>,
    all_have_run: Signal,
}

/// Takes a task out of the queue, also if it gives up.
struct Waiter<'a>(&'a WaitQueue, Ticket);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let Waiter(queue, ticket) = self;
        let Some(waker) = queue.waiters.borrow_mut().remove(ticket) else { return };
        if waker.is_none() {
            queue.wake(1);
            queue.count_run();
        }
    }
}

impl WaitQueue {
    fn ticket(&self) -> Ticket {
        self.last_ticket.update(|last| last + 1);
        Ticket(self.last_ticket.get())
    }

    /// Waits until `is_ready` is true. It is checked now and after each wake-up.
    pub(crate) async fn until(&self, is_ready: impl Fn() -> bool) {
        self.wait(self.ticket(), is_ready).await;
    }

    async fn wait(&self, ticket: Ticket, is_ready: impl Fn() -> bool) {
        let _waiter = Waiter(self, ticket);
        poll_fn(|context| {
            if is_ready() {
                return Poll::Ready(());
            }
            if let Some(None) = self.waiters.borrow_mut().insert(ticket, Some(context.waker().clone())) {
                self.count_run();
            }
            Poll::Pending
        })
        .await;
    }

    fn count_run(&self) {
        self.woken.update(|woken| woken - 1);
        if self.woken.get() == 0 {
            self.all_have_run.raise();
        }
    }

    fn wake(&self, count: usize) {
        for waker in self.waiters.borrow_mut().values_mut().take(count).filter_map(Option::take) {
            self.woken.update(|woken| woken + 1);
            waker.wake();
        }
    }

    pub(crate) fn wake_all(&self) {
        self.wake(usize::MAX);
    }

    /// Waits until each woken task has checked its condition. Call it before making that condition false again.
    pub(crate) async fn let_woken_run(&self) {
        self.all_have_run.until(|| self.woken.get() == 0).await;
    }
}

/// A lock that goes to the waiter with the oldest ticket. A task that has to give it back unused keeps its ticket.
#[derive(Default)]
pub(crate) struct TicketLock {
    is_held: Cell<bool>,
    queue: WaitQueue,
}

/// Holds a `TicketLock` until it is dropped.
pub(crate) struct TicketGuard(Rc<TicketLock>);

impl TicketLock {
    pub(crate) fn ticket(&self) -> Ticket {
        self.queue.ticket()
    }

    pub(crate) async fn lock(self: &Rc<TicketLock>, ticket: Ticket) -> TicketGuard {
        self.queue.wait(ticket, || !self.is_held.get() && self.queue.waiters.borrow().range(..ticket).next().is_none()).await;
        self.is_held.set(true);
        TicketGuard(self.clone())
    }
}

impl Drop for TicketGuard {
    fn drop(&mut self) {
        self.0.is_held.set(false);
        self.0.queue.wake(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::Pin;
    use std::task::Context;

    fn poll<F: Future>(future: &mut Pin<Box<F>>) -> Poll<F::Output> {
        future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    }

    fn woken(queue: &WaitQueue) -> Vec<u64> {
        queue.waiters.borrow().iter().filter(|(_, waker)| waker.is_none()).map(|(ticket, _)| ticket.0).collect()
    }

    #[test]
    fn a_lock_goes_to_the_oldest_ticket_and_past_a_waiter_that_gives_up() {
        let lock = Rc::new(TicketLock::default());
        let [mut first, mut second, mut third, mut fourth] = [(); 4].map(|()| Box::pin(lock.lock(lock.ticket())));
        let guard = poll(&mut first);
        assert!(guard.is_ready() && poll(&mut third).is_pending() && poll(&mut second).is_pending());
        drop(guard);
        assert!(poll(&mut fourth).is_pending(), "a newcomer does not overtake");
        assert_eq!(woken(&lock.queue), [2]);
        drop(second);
        assert_eq!(woken(&lock.queue), [3]);
        let guard = poll(&mut third);
        assert!(guard.is_ready() && poll(&mut fourth).is_pending());
        drop(guard);
        assert!(woken(&lock.queue) == [4] && poll(&mut fourth).is_ready());
    }

    #[test]
    fn a_woken_task_counts_until_it_goes_on_gives_up_or_waits_again() {
        let (queue, level) = (WaitQueue::default(), &Cell::new(0));
        let mut tasks = [1, 1, 2].map(|wanted| Box::pin(queue.until(move || level.get() >= wanted)));
        assert!(tasks.iter_mut().all(|task| poll(task).is_pending()));
        let [mut goes, gives_up, mut stays] = tasks;
        level.set(1);
        queue.wake_all();
        let mut next = Box::pin(queue.let_woken_run());
        drop(gives_up);
        assert!(poll(&mut goes).is_ready() && poll(&mut next).is_pending());
        assert!(poll(&mut stays).is_pending() && poll(&mut next).is_ready());
    }
}
