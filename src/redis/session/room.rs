//! How a session pays for its requests and replies in the core's account.
//!
//! A request pays while it arrives, and until it has run. A reply pays before its command commits (`gate`), or when it arrives from a
//! leader. A read whose reply finds no room then is dropped, and runs again when there is room.

use super::Session;
use super::gate::{Gate, NO_ROOM_IN_TIME};
use super::output::Output;
use super::plan;
use super::responder::{Responder, SessionError};
use crate::partition::blocking::FOREVER;
use ringkv_base::limits::{CONNECTION_OUT_BYTES_FREE, UNFINISHED_BYTES_FREE};
use ringkv_io::executor::signal::either;
use ringkv_io::within;
use ringkv_runtime::flow::account::{Lease, Stage};
use ringkv_wire::resp::RequestReader;

/// One session reads ahead at most 1 / this of the free memory for requests.
const READ_AHEAD_PART: usize = 16;
/// The buffer of a larger request is freed as soon as that has run.
const LARGE_BYTES: usize = 64 * 1024;

impl Session {
    /// Whether the incomplete request and the open transaction need nothing of the account.
    #[inline]
    pub(super) fn is_input_free(&self, reader: &RequestReader) -> bool {
        reader.unfinished() + self.dispatcher.transaction.used_bytes() <= UNFINISHED_BYTES_FREE && self.client.conn.input.bytes() == 0
    }

    /// Waits until more of them may arrive.
    pub(super) async fn reserve_input(&mut self, reader: &RequestReader) {
        self.dispatcher.spool_transaction().await;
        let queued = self.dispatcher.transaction.used_bytes();
        self.client.conn.reserve_input(queued + reader.rest().len(), queued + reader.unfinished()).await;
    }

    /// Called when requests have run.
    #[inline]
    pub(super) fn release_input(&self, reader: &mut RequestReader) {
        let input = &self.client.conn.input;
        if input.bytes() > 0 && !self.dispatcher.transaction.is_open() && self.dispatcher.blocking.again.is_none() {
            if input.bytes() > LARGE_BYTES {
                free_consumed(reader);
            }
            input.resize(0);
        }
    }

    /// A round may take a commit, so it gets the requests that have arrived.
    pub(super) async fn read_ahead(&mut self, reader: &mut RequestReader) {
        let bytes_max = self.read_ahead_bytes();
        either(self.client.conn.take_in(&mut self.dispatcher.blocking.behind.bytes, bytes_max), async {}).await;
        if !self.dispatcher.blocking.behind.bytes.is_empty() {
            self.read_ahead = Some(self.redis.common.admit.account.charge(Stage::Request, self.dispatcher.blocking.behind.bytes.len()));
        }
        self.take_input_behind(reader);
    }

    /// It leaves half of the stage to requests that are incomplete.
    pub(super) fn read_ahead_bytes(&self) -> usize {
        let account = &self.redis.common.admit.account;
        let spare = (account.cap(Stage::Request) / 2).saturating_sub(account.held_in(Stage::Request));
        plan::BYTES_MAX.min(spare / READ_AHEAD_PART)
    }
}

/// A reader frees what it has consumed only when it runs dry.
pub(super) fn free_consumed(reader: &mut RequestReader) {
    let old = std::mem::replace(reader, reader.emptied());
    reader.feed(old.rest());
}

impl Output {
    /// Pays for a reply of `bytes` if there is room.
    #[inline]
    pub(crate) fn try_cover(&mut self, bytes: usize) -> bool {
        if bytes <= CONNECTION_OUT_BYTES_FREE {
            return true;
        }
        let Some(lease) = self.client.conn.replies.try_reserve(bytes) else { return false };
        self.reservations.push(lease);
        true
    }

    /// Pays for a reply that cannot be dropped. `reserved` is what the session has waited for.
    pub(crate) fn cover(&mut self, bytes: usize, reserved: Option<Lease>) {
        match reserved {
            Some(_) if bytes <= CONNECTION_OUT_BYTES_FREE => {}
            Some(lease) => {
                lease.resize(bytes);
                self.reservations.push(lease);
            }
            None if self.try_cover(bytes) => {}
            None => self.reservations.push(self.client.conn.replies.charge(bytes)),
        }
    }

    /// Pays for a reply. False: there is no room, so the caller drops it, calls `reserve`, and runs the command again.
    #[inline]
    pub(crate) fn settle(&mut self, bytes: usize, reserved: Option<Lease>, may_repeat: impl FnOnce() -> bool) -> bool {
        if reserved.is_none() {
            if self.try_cover(bytes) {
                return true;
            } else if may_repeat() {
                return false;
            }
        }
        self.cover(bytes, reserved);
        true
    }

    /// Pays for the replies of reads from `at` on. If there is no room, it drops them and returns false.
    #[inline]
    pub(crate) fn cover_or_drop(&mut self, at: usize) -> bool {
        let is_covered = self.try_cover(self.bytes.len() - at);
        if !is_covered {
            self.drop_from(at);
        }
        is_covered
    }

    /// Drops replies, and frees their memory.
    pub(crate) fn drop_from(&mut self, at: usize) {
        self.bytes = self.bytes[..at].to_vec();
    }

    /// Waits for room for a reply. None: the connection is closed.
    pub(crate) async fn reserve(&mut self, bytes: usize) -> Option<Lease> {
        self.give();
        self.client.conn.reserve_reply(bytes).await
    }
}

impl Responder {
    /// The holder of a database's lock must not wait for other clients to free memory.
    #[inline]
    pub(crate) fn gate(&self, is_alone: bool) -> Gate {
        if is_alone { Gate::default() } else { Gate::of(&self.client) }
    }

    /// Waits until the gate admits a reply that it has refused.
    ///
    /// # Errors
    /// See `reserve`. Or the job goes back to its sender.
    pub(crate) async fn wait_at(&mut self, gate: &Gate, bytes: usize) -> Result<(), SessionError> {
        gate.lease.take();
        if gate.exceeds_allowance.get() {
            return Err(SessionError::NoRoom(bytes));
        }
        let lease = self.reserve(bytes).await.ok_or_else(|| SessionError::Refused(NO_ROOM_IN_TIME.into()))?;
        gate.lease.replace(Some(lease));
        Ok(())
    }

    /// Waits for room for a reply. None: the client has gone, or the deadline of its native call has passed.
    pub(crate) async fn reserve(&mut self, bytes: usize) -> Option<Lease> {
        let until = self.deadline.filter(|_| self.client.job.is_none()).unwrap_or(FOREVER);
        within(&self.redis.common.io, until, self.output.reserve(bytes)).await?
    }

    /// Hands the room to the output, which has the reply of `bytes` by now.
    #[inline]
    pub(crate) fn pass(&mut self, gate: &Gate, bytes: usize) {
        if bytes > CONNECTION_OUT_BYTES_FREE && gate.client.is_some() {
            self.output.cover(bytes, gate.lease.take());
        }
    }
}
