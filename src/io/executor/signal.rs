//! Waiting within one core: a signal that wakes whoever waits for it, a race of two futures, and several at a time.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

pub use super::race::{Either, either, race};

/// Wakes who waits. A waiter looks at its own condition again after each wake, so a signal without a cause is harmless.
#[derive(Default)]
pub struct Signal {
    round: Cell<u64>,
    waiting: RefCell<VecDeque<Waker>>,
}

impl Signal {
    pub fn new() -> Signal {
        Signal::default()
    }

    /// Wakes all who wait now.
    #[inline]
    pub fn raise(&self) {
        self.round.set(self.round.get() + 1);
        // One by one: the queue keeps its memory, and nothing is borrowed while a waker runs.
        let waiting = self.waiting.borrow().len();
        for _ in 0..waiting {
            let Some(next) = self.waiting.borrow_mut().pop_front() else { return };
            next.wake();
        }
    }

    /// Wakes only the one who has waited longest: for a budget, where waking all would cost more than it gives.
    pub fn raise_first(&self) {
        self.round.set(self.round.get() + 1);
        let first = self.waiting.borrow_mut().pop_front();
        if let Some(first) = first {
            first.wake();
        }
    }

    /// Whether anybody has begun to wait since the last `raise`.
    pub fn has_waiters(&self) -> bool {
        !self.waiting.borrow().is_empty()
    }

    /// Completes at the first `raise` after this call (not after the first poll).
    pub fn wait(&self) -> Wait<'_> {
        Wait { seen: self.round.get(), signal: self }
    }

    /// Waits until `done` says true; `done` is asked now and after every `raise`.
    pub async fn until(&self, mut done: impl FnMut() -> bool) {
        while !done() {
            self.wait().await;
        }
    }
}

/// A wait for a signal.
pub struct Wait<'a> {
    signal: &'a Signal,
    seen: u64,
}

impl Future for Wait<'_> {
    type Output = ();
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.signal.round.get() != self.seen {
            return Poll::Ready(());
        }
        let mut waiting = self.signal.waiting.borrow_mut();
        if !waiting.iter().any(|waker| waker.will_wake(context.waker())) {
            waiting.push_back(context.waker().clone());
        }
        Poll::Pending
    }
}

/// Completes when all have, with what each gave. All are polled whenever one wakes: for a few.
pub async fn all<F: Future>(futures: Vec<F>) -> Vec<F::Output> {
    let mut waiting: Vec<_> = futures.into_iter().map(|future| (Some(Box::pin(future)), None)).collect();
    std::future::poll_fn(|context| {
        let mut is_over = true;
        for (future, given) in &mut waiting {
            if let Some(begun) = future {
                match begun.as_mut().poll(context) {
                    Poll::Ready(result) => (*future, *given) = (None, Some(result)),
                    Poll::Pending => is_over = false,
                }
            }
        }
        if is_over { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    waiting.into_iter().filter_map(|(_, given)| given).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;

    fn poll<F: Future>(future: Pin<&mut F>) -> Poll<F::Output> {
        future.poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn a_raise_between_the_call_and_the_first_poll_is_seen() {
        let signal = Signal::new();
        let mut called = pin!(signal.wait());
        signal.raise();
        assert!(poll(called.as_mut()).is_ready());
        assert!(poll(pin!(signal.wait())).is_pending());
    }

    #[test]
    fn several_are_begun_together_and_what_they_gave_keeps_their_order() {
        let (signals, begun) = ([Signal::new(), Signal::new()], Cell::new(0));
        let wait = |at: usize| {
            let (wait, begun) = (signals[at].wait(), &begun);
            async move {
                begun.set(begun.get() + 1);
                wait.await;
                at
            }
        };
        let mut together = pin!(all(vec![wait(0), wait(1)]));
        assert!(poll(together.as_mut()).is_pending() && begun.get() == 2);
        signals[1].raise();
        assert!(poll(together.as_mut()).is_pending());
        signals[0].raise();
        assert_eq!(poll(together.as_mut()), Poll::Ready(vec![0, 1]));
    }

    #[test]
    fn a_condition_is_asked_after_each_raise_and_a_race_ends_with_either() {
        let (signal, done) = (Signal::new(), Cell::new(false));
        let mut until = pin!(signal.until(|| done.get()));
        assert!(poll(until.as_mut()).is_pending());
        signal.raise();
        assert!(poll(until.as_mut()).is_pending());
        done.set(true);
        signal.raise_first();
        assert!(poll(until.as_mut()).is_ready());
        let other = Signal::new();
        let mut first = pin!(race(signal.wait(), other.wait()));
        assert!(poll(first.as_mut()).is_pending());
        other.raise();
        assert!(poll(first.as_mut()).is_ready());
    }
}
