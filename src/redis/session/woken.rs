//! Hands a shared reply (`blocking::replies`) to one of its clients.

use super::responder::Responder;
use crate::blocking::replies::{Buffer, Reply, is_large};
use crate::client::Wants;
use ringkv_keyspace::messages::forwarded::Replies;
use ringkv_runtime::conn::SharedBytes;
use ringkv_runtime::flow::account::Stage;
use std::rc::Rc;

impl Responder {
    /// Whether the reply of the running command goes to a socket as it is.
    fn replies_directly(&self) -> bool {
        self.client.job.is_none() && self.deadline.is_none() && self.client.wants.get() == Wants::All
    }

    fn give_shared(&mut self, bytes: &SharedBytes) {
        let receipt = self.output.needed;
        self.output.give();
        self.client.give_shared(receipt, bytes);
    }

    /// Adds a reply by reference if it can. Otherwise it waits for room, and copies it.
    pub(crate) async fn add_shared_reply(&mut self, reply: Rc<Reply>) {
        let (client, is_call) = (self.client.clone(), self.deadline.is_some());
        match &reply.buffer {
            Buffer::Small(bytes) => self.output.bytes.extend_from_slice(bytes),
            Buffer::Large(bytes) if self.replies_directly() => self.give_shared(bytes),
            Buffer::Large(bytes) if !is_call && client.job.as_ref().is_some_and(|job| job.send_shared(&reply, bytes)) => {}
            Buffer::Large(bytes) => {
                let Some(lease) = client.conn.reserve_reply(bytes.len()).await else { return };
                self.output.reservations.push(lease);
                self.output.bytes.extend_from_slice(bytes);
            }
        }
    }

    /// At the client's node: gives out a leader's large reply to a blocking command, and leaves an empty one in its place. `carried` is
    /// set if the lane has carried it apart. A reply for which there is no room stays in `replies`.
    pub(crate) fn share_leader_reply(&mut self, replies: &mut Replies, carried: Option<Rc<Vec<u8>>>) {
        let (redis, bytes) = (self.redis.clone(), carried.as_deref().unwrap_or(&replies.bytes));
        let (account, len) = (&redis.common.admit.account, bytes.len());
        if !is_large(len) || replies.ends.len() != 1 || bytes.starts_with(b"-") {
            return;
        }
        let known = redis.port.recent_replies.find(bytes).filter(|_| self.replies_directly());
        if let Some(carried) = carried.filter(|_| known.is_none()) {
            (replies.bytes, replies.ends[0]) = (Rc::unwrap_or_clone(carried), len);
        }
        let add = || {
            let lease = account.try_reserve(Stage::Reply, len)?;
            Some(redis.port.recent_replies.add(std::mem::take(&mut replies.bytes), lease))
        };
        if self.replies_directly()
            && let Some(shared) = known.or_else(add)
        {
            (replies.bytes, replies.ends[0]) = (Vec::new(), 0);
            self.give_shared(&shared);
        }
    }
}
