//! One write may wake many clients. Their large replies are one buffer if they are equal, and are otherwise made as the account has room.

use crate::Redis;
use ringkv_base::limits::CONNECTION_OUT_BYTES_FREE;
use ringkv_runtime::conn::{SharedBytes, WeakBytes};
use ringkv_runtime::flow::account::{Lease, Stage};
use std::any::Any;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

/// A reply from a leader is compared with so many earlier ones.
const RECENT_MAX: usize = 8;

/// Whether a reply of this length needs room in the account.
pub(crate) fn is_large(len: usize) -> bool {
    len > CONNECTION_OUT_BYTES_FREE
}

/// The stage to which the replies of blocked clients are charged.
pub(crate) fn reply_stage(redis: &Redis) -> Stage {
    if redis.crossing.groups.is_some() { Stage::JobReply } else { Stage::Reply }
}

/// What a blocked client is served with.
pub(crate) enum Given {
    Own(Vec<u8>, Option<Lease>),
    Shared(Rc<Reply>),
}

/// A reply for several clients.
pub(crate) struct Reply {
    pub buffer: Buffer,
    /// One for each lane that has carried it: see `jobs::fan_out`.
    pub copies: RefCell<Vec<Box<dyn Any>>>,
}

pub(crate) enum Buffer {
    Small(Vec<u8>),
    Large(SharedBytes),
}

impl Reply {
    pub(crate) fn small(bytes: Vec<u8>) -> Rc<Reply> {
        Rc::new(Reply { buffer: Buffer::Small(bytes), copies: RefCell::default() })
    }

    pub(crate) fn error(text: &str) -> Rc<Reply> {
        Reply::small(format!("-{}\r\n", text.replace(['\r', '\n'], " ")).into_bytes())
    }

    /// `None`: the account has no room. It never overdraws, because its clients may have to wait for room to copy it.
    pub(crate) fn try_new(redis: &Redis, bytes: Vec<u8>) -> Option<Rc<Reply>> {
        if !is_large(bytes.len()) {
            return Some(Reply::small(bytes));
        }
        let lease = redis.common.admit.account.try_reserve(Stage::Reply, bytes.len())?;
        Some(Rc::new(Reply { buffer: Buffer::Large(SharedBytes::new(bytes, lease)), copies: RefCell::default() }))
    }
}

/// At the clients' node: the last large replies to blocking commands, while a connection still sends them.
#[derive(Default)]
pub(crate) struct Recent(RefCell<VecDeque<WeakBytes>>);

impl Recent {
    pub(crate) fn find(&self, bytes: &[u8]) -> Option<SharedBytes> {
        self.0.borrow().iter().filter_map(WeakBytes::upgrade).find(|known| **known == *bytes)
    }

    pub(crate) fn add(&self, bytes: Vec<u8>, lease: Lease) -> SharedBytes {
        let (shared, mut all) = (SharedBytes::new(bytes, lease), self.0.borrow_mut());
        all.retain(|known| known.upgrade().is_some());
        all.truncate(RECENT_MAX - 1);
        all.push_front(shared.downgrade());
        shared
    }
}
