//! The leader's side of the log. Its engine applies writes at once, and the writes of one or more turns become one entry.

use super::{Over, Replica};
use crate::Planted;
use ringkv_cluster::raft::codec::{Payload, begin_batch, put_batch, read_batch};
use ringkv_engine::format::wal::RECORD_BYTES_MAX;
use ringkv_engine::wal::Wal;
use ringkv_engine::wal::log::Journal;
use ringkv_engine::{EngineError, Seq};
use ringkv_io::executor::signal::Signal;
use std::cell::Cell;

/// Writers wait while this many bytes have not been proposed yet.
const PENDING_BYTES_MAX: usize = 2 << 20;
/// How many entries may be unanswered. One is written while the next is on the network; more would only make each entry smaller.
pub(super) const UNCOMMITTED_MAX: u64 = 2;
/// A smaller batch waits until the entry before it is committed. Its own flush on all disks would cost more than that wait.
const SECOND_ENTRY_BYTES_MIN: usize = 16 * 1024;
/// What an entry takes in the log beside its records, and room for a vote behind it.
const ENTRY_BYTES: usize = 1024;
/// The log refuses entries when it is this full.
const FULL: f64 = 0.95;

/// Which of the pending records may be proposed.
#[derive(Default)]
pub(super) struct Proposals {
    /// The first pending record.
    first: Cell<Seq>,
    /// See `Journal::hold_after`.
    held_after: Cell<Seq>,
    made: Signal,
}

/// Removes the records up to `last` from a batch that has later ones, too.
fn take_front(batch: &mut Vec<u8>, last: Seq) -> Payload {
    let mut front = Vec::new();
    let read = read_batch(&std::mem::take(batch), |seq, record| {
        let part = if seq <= last { &mut front } else { &mut *batch };
        if part.is_empty() {
            begin_batch(part, seq);
        }
        put_batch(part, record);
    });
    read.expect("a batch that was encoded here");
    front[..].into()
}

impl Replica {
    /// Waits until the log has all writes so far.
    pub(super) async fn until_proposed(&self) {
        let last = self.engine().last();
        self.proposals.made.until(|| self.state.borrow().pending.is_empty() || self.proposals.first.get() > last).await;
    }

    /// Removes the pending records that are not held. Returns them, and the sequence of the last one.
    fn take_pending(&self, pending: &mut Vec<u8>) -> (Payload, Seq) {
        let last = self.proposals.held_after.get().min(self.engine().last());
        self.proposals.first.set(last + 1);
        self.proposals.made.raise();
        if last < self.engine().last() {
            return (take_front(pending, last), last);
        }
        let payload = pending[..].into();
        pending.clear();
        pending.shrink_to(PENDING_BYTES_MAX);
        (payload, last)
    }

    /// Whether the log has room for an entry of this size.
    pub(super) fn log_takes(&self, bytes: usize) -> Result<(), EngineError> {
        match self.log.fullness() > FULL {
            true if self.log.is_disk_full() => Err(EngineError::DiskFull),
            true => Err(EngineError::Overloaded),
            false => self.log.may_append(bytes + ENTRY_BYTES),
        }
    }

    /// Whether writes are waiting for room in the log.
    pub(super) fn is_log_blocked(&self) -> bool {
        let pending = self.state.borrow().pending.len();
        pending > 0 && self.log.may_append(pending + ENTRY_BYTES).is_err()
    }

    pub(super) fn entry_bytes_max(&self) -> usize {
        RECORD_BYTES_MAX.min(self.setup.plan.engine.wal_segment_bytes / 8 * 7) - ENTRY_BYTES
    }
}

impl Journal for Replica {
    fn admits(&self, bytes: usize) -> Result<(), EngineError> {
        // The last 1/32 of an entry is reserved for `Engine::write_beside`.
        let (pending, most) = (self.state.borrow().pending.len(), self.entry_bytes_max() / 32 * 31);
        if bytes > most {
            return Err(EngineError::TooLarge);
        }
        // Writers of a leader that resigns wait until their connections end.
        if self.is_resigning() || pending > PENDING_BYTES_MAX || pending + bytes > most {
            return Err(EngineError::Overloaded);
        }
        self.log_takes(pending + bytes)
    }

    fn append(&self, seq: Seq, record: &[u8]) {
        let pending = &mut self.state.borrow_mut().pending;
        if pending.is_empty() {
            begin_batch(pending, seq);
            self.proposals.first.set(seq);
        }
        put_batch(pending, record);
    }

    fn hold_after(&self, seq: Seq) {
        self.proposals.held_after.set(seq);
    }

    fn room_bytes(&self) -> usize {
        self.entry_bytes_max().saturating_sub(self.state.borrow().pending.len())
    }

    fn release(&self, upto: Seq) {
        self.applied.flushed.set(upto);
        self.changed.raise();
    }

    fn wal(&self) -> &Wal {
        &self.log
    }

    fn has_lease(&self) -> bool {
        Replica::has_lease(self) || Planted::LeaseIgnored.is_in(self.planted)
    }

    fn copies(&self, seq: Seq) -> (usize, usize) {
        let (state, index) = (self.state.borrow(), self.applied.index_of(seq));
        if seq > 0 {
            self.hurry_announcement(index.unwrap_or(state.group.last().index));
        }
        // A follower shows an entry only if it knows of the commit.
        (index.map_or(0, |index| state.group.informed_followers(index)), state.group.followers().count())
    }

    fn end_turn(&self) {
        let mut state = self.state.borrow_mut();
        if state.pending.is_empty() || self.proposals.first.get() > self.proposals.held_after.get() {
            return;
        }
        let group = &state.group;
        let is_early = self.is_early(&state);
        let last = group.last().index;
        let answered = group.commit().max(self.early.answered.get());
        let unanswered_max = if is_early || state.pending.len() >= SECOND_ENTRY_BYTES_MIN { UNCOMMITTED_MAX } else { 1 };
        if last - answered >= unanswered_max || !if is_early { group.has_room_ahead() } else { group.has_room() } {
            return;
        }
        match self.log.may_append(state.pending.len() + ENTRY_BYTES) {
            Ok(()) => {
                let (payload, last_record) = self.take_pending(&mut state.pending);
                drop(state);
                self.note_proposed(last + 1, last_record);
                self.drive(|group, out| {
                    let id = group.propose_ahead(payload, out).expect("the group has room");
                    assert_eq!(id.index, last + 1, "the batch got another index than was noted for it");
                });
            }
            Err(EngineError::Overloaded) => {}
            // The engine has writes that can never be committed.
            Err(_) => {
                drop(state);
                self.end(Over::Resigned);
            }
        }
    }
}
