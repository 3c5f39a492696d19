//! Entries that reach a follower while its log waits for a flush. The leader would send them again only with its next heartbeat, and
//! commits would stand still until then. So a few of them wait here. To Raft they are messages that come late.

use super::Replica;
use super::journal::UNCOMMITTED_MAX;
use ringkv_cluster::raft::codec::Envelope;
use ringkv_cluster::raft::message::NodeId;
use ringkv_engine::EngineError;
use std::cell::RefCell;
use std::collections::VecDeque;

/// With their senders, oldest first.
#[derive(Default)]
pub(super) struct Parked(RefCell<VecDeque<(NodeId, Envelope)>>);

impl Replica {
    fn room_for(&self, envelope: &Envelope) -> Result<(), EngineError> {
        envelope.entry_bytes().map_or(Ok(()), |bytes| self.log_takes(bytes))
    }

    /// Returns a message that can be handled now. Any other one waits, or is dropped.
    pub(super) fn pass_or_park(&self, from: NodeId, envelope: Envelope) -> Option<Envelope> {
        self.unpark();
        let parked = &mut *self.parked.0.borrow_mut();
        match self.room_for(&envelope) {
            Ok(()) => return Some(envelope),
            Err(EngineError::Overloaded) if parked.len() < UNCOMMITTED_MAX as usize => parked.push_back((from, envelope)),
            Err(_) => {}
        }
        None
    }

    /// Handles the waiting entries that the log has room for.
    pub(super) fn unpark(&self) {
        let next = || {
            let parked = &mut *self.parked.0.borrow_mut();
            self.room_for(&parked.front()?.1).ok().and_then(|()| parked.pop_front())
        };
        while let Some((from, Envelope::Raft { message, .. })) = next() {
            self.on_raft_message(from, None, message, self.io.read_clock());
        }
    }
}
