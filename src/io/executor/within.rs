//! Waiting no longer than until some time.

use crate::Io;
use ringkv_base::time::Mono;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;

/// A future's result, if it comes in time.
pub async fn within<T>(io: &Io, until: Mono, future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    let mut timer = pin!(io.sleep_until(until));
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(value) => Poll::Ready(Some(value)),
        Poll::Pending => timer.as_mut().poll(context).map(|()| None),
    })
    .await
}
