//! Waiting for the first of two futures, or for one until some time.
//!
//! None of these is an `async fn`, which would have room for each argument twice. Races nest, and every waiting client holds some.

use crate::Io;
use pin_project_lite::pin_project;
use ringkv_base::time::Mono;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// The result of one of two futures.
pub enum Either<A, B> {
    One(A),
    Other(B),
}

pin_project! {
    /// `other` is dropped first.
    struct Both<A, B> {
        #[pin]
        other: B,
        #[pin]
        one: A,
    }
}

pin_project! {
    /// Drops both futures as soon as one completes, and converts its result.
    struct Race<A, B, F> {
        #[pin]
        both: Option<Both<A, B>>,
        convert: F,
    }
}

impl<A: Future, B: Future, T, F: Fn(Either<A::Output, B::Output>) -> T> Future for Race<A, B, F> {
    type Output = T;

    #[inline]
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let mut race = self.project();
        let both = race.both.as_mut().as_pin_mut().expect("a race is not polled after its end").project();
        let first = match both.one.poll(context) {
            Poll::Ready(result) => Either::One(result),
            Poll::Pending => Either::Other(ready!(both.other.poll(context))),
        };
        race.both.set(None);
        Poll::Ready((race.convert)(first))
    }
}

#[inline]
fn first_of<A, B, T>(
    one: impl Future<Output = A>,
    other: impl Future<Output = B>,
    convert: impl Fn(Either<A, B>) -> T,
) -> impl Future<Output = T> {
    Race { both: Some(Both { other, one }), convert }
}

/// The result of the future that completes first; the other is dropped. `one` is polled first.
#[inline]
pub fn either<A, B>(one: impl Future<Output = A>, other: impl Future<Output = B>) -> impl Future<Output = Either<A, B>> {
    first_of(one, other, |first| first)
}

/// Completes when either does; the other is dropped.
#[inline]
pub fn race(one: impl Future<Output = ()>, other: impl Future<Output = ()>) -> impl Future<Output = ()> {
    first_of(one, other, drop)
}

/// A future's result, if it comes in time.
#[inline]
pub fn within<T>(io: &Io, until: Mono, future: impl Future<Output = T>) -> impl Future<Output = Option<T>> {
    first_of(future, io.sleep_until(until), |first| if let Either::One(result) = first { Some(result) } else { None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};
    use std::pin::pin;
    use std::rc::Rc;
    use std::task::Waker;

    #[test]
    fn nested_races_hold_each_future_once() {
        let state = [0u8; 1000];
        let large = async move {
            pending::<()>().await;
            std::hint::black_box(state);
        };
        let bytes = size_of_val(&large);
        let nested = either(race(pending(), race(pending(), race(large, pending()))), pending::<()>());
        assert!((bytes..bytes + 64).contains(&size_of_val(&nested)), "{}", size_of_val(&nested));
    }

    #[test]
    fn the_first_future_wins_a_tie_and_the_loser_is_dropped_at_once() {
        let held = Rc::new(());
        let mut tie = pin!(either(ready(7), ready(held.clone())));
        assert_eq!(Rc::strong_count(&held), 2);
        assert!(matches!(tie.as_mut().poll(&mut Context::from_waker(Waker::noop())), Poll::Ready(Either::One(7))));
        assert_eq!(Rc::strong_count(&held), 1);
    }
}
