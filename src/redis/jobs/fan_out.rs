//! A large reply for many blocked readers crosses a lane once.
//!
//! The first job brings it in a `Share`. Further jobs name that job in a `Same`. `Unshare` follows when the leader has dropped the reply.
//! The `Done` of all these jobs has an empty reply.

use super::frames::FromLeader;
use super::serve::Guest;
use crate::Redis;
use crate::blocking::replies::Reply;
use ringkv_runtime::flow::account::Stage;
use std::rc::{Rc, Weak};

/// A sender keeps the reply of the job `first`, until this is dropped.
struct RemoteCopy {
    guest: Weak<Guest>,
    first: u64,
}

impl Drop for RemoteCopy {
    fn drop(&mut self) {
        if let Some(guest) = self.guest.upgrade() {
            guest.send(FromLeader::Unshare { first: self.first });
        }
    }
}

/// Sends the reply of a job, which has these bytes. False: the job needs a copy of its own.
pub(super) fn send_shared(redis: &Redis, guest: &Rc<Guest>, number: u64, (reply, bytes): (&Rc<Reply>, &[u8])) -> bool {
    let mut copies = reply.copies.borrow_mut();
    let known = copies.iter().filter_map(|copy| copy.downcast_ref::<RemoteCopy>()).find(|copy| copy.guest.as_ptr() == Rc::as_ptr(guest));
    if let Some(copy) = known {
        guest.send(FromLeader::Same { number, first: copy.first });
        return true;
    }
    if Rc::strong_count(reply) == 1 {
        return false;
    }
    let Some(lease) = redis.common.admit.account.try_reserve(Stage::Reply, bytes.len()) else { return false };
    guest.send_charged(FromLeader::Share { number, bytes: bytes.to_vec() }, lease);
    copies.push(Box::new(RemoteCopy { guest: Rc::downgrade(guest), first: number }));
    true
}
