//! At the first host: readers that have caught up wait at the same position. They share one read, and one copy of its page.

use super::FeedReply;
use crate::Redis;
use ringkv_feed::anchor::Anchor;
use ringkv_feed::state::Point;
use ringkv_io::executor::signal::Signal;
use std::cell::{OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

pub(super) const WAIT_MAX: Duration = Duration::from_secs(2);
/// The bytes of a page end it before that.
pub(super) const ROWS_MAX: usize = 1 << 20;

#[derive(Clone, Copy)]
pub(super) struct Read {
    pub after: (Point, Anchor),
    pub rows_max: usize,
    pub wait: Duration,
}

/// A read that may wait, while it runs.
struct SharedRead {
    read: Read,
    reply: OnceCell<FeedReply>,
    done: Signal,
}

#[derive(Default)]
pub(super) struct Reads {
    open: RefCell<Vec<Rc<SharedRead>>>,
}

impl Reads {
    /// Returns an encoded page. The future must run to its end.
    pub(super) async fn read(&self, redis: &Redis, read: Read) -> FeedReply {
        let is_like = |other: Read| (other.after, other.rows_max) == (read.after, read.rows_max);
        // A read that does not wait must show all writes before it, so it joins no earlier one.
        let found = self.open.borrow().iter().find(|open| !read.wait.is_zero() && is_like(open.read)).cloned();
        if let Some(shared) = found {
            redis.common.io.within(read.wait, shared.done.until(|| shared.reply.get().is_some())).await;
            return match shared.reply.get() {
                Some(reply) => reply.clone(),
                None => read_alone(redis, Read { wait: Duration::ZERO, ..read }).await,
            };
        }
        let shared = Rc::new(SharedRead { read, reply: OnceCell::new(), done: Signal::new() });
        self.open.borrow_mut().extend((!read.wait.is_zero()).then(|| shared.clone()));
        let reply = read_alone(redis, read).await;
        self.open.borrow_mut().retain(|open| !Rc::ptr_eq(open, &shared));
        shared.done.raise();
        shared.reply.get_or_init(|| reply).clone()
    }
}

async fn read_alone(redis: &Redis, read: Read) -> FeedReply {
    Ok(Arc::new(redis.crossing.feed_read(read.after, read.rows_max, read.wait).await?.encode()))
}
