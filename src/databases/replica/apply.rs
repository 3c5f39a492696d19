//! Applies committed entries to the engine, and releases them from the log once tables have them.

use super::{Over, Replica};
use crate::folder::Start;
use crate::lost_base;
use ringkv_base::codec::Malformed;
use ringkv_base::limits::IDLE_TICK_MS;
use ringkv_cluster::raft::codec::{Payload, read_batch};
use ringkv_cluster::raft::members::Members;
use ringkv_cluster::raft::message::{Data, Entry, EntryId};
use ringkv_cluster::standing::NOTE_EVERY;
use ringkv_engine::Frozen;
use ringkv_engine::{EngineError, MissingBases, Seq};
use ringkv_io::executor::signal::{Signal, race};
use ringkv_keyspace::readers::row_index::RowIndexes;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// After entries of this size, other tasks run.
const SLICE_BYTES: usize = 128 * 1024;
/// A follower that lacks a base also reads those of the next entries, up to this size.
const AHEAD_BYTES: usize = 32 * 1024;
const LOOK_EVERY: Duration = Duration::from_millis(IDLE_TICK_MS);

/// An entry that has been applied to the engine.
#[derive(Clone)]
struct Covered {
    id: EntryId,
    /// The sequence of the engine's last record as of this entry.
    last: Seq,
    members: Rc<Members>,
}

/// How far the log has been applied and flushed.
pub(super) struct Applied {
    /// The applied entries, from the one that `START` names on. Never empty.
    covered: RefCell<VecDeque<Covered>>,
    /// Tables have the engine's records up to here.
    pub flushed: Cell<Seq>,
    rows: Rc<RowIndexes>,
    /// The next entry has deltas whose bases are only on disk.
    lacks_bases: Cell<bool>,
    /// Raised when that changes.
    stalled: Signal,
    has_diverged: Cell<bool>,
    /// The size of all entries that this life has applied.
    bytes: Cell<u64>,
}

impl Applied {
    pub(crate) fn new(start: &Start) -> Applied {
        let first = Covered { id: start.applied, last: 0, members: Rc::new(start.members.clone()) };
        let (flushed, rows, lacks_bases, has_diverged, stalled, bytes) = Default::default();
        Applied { covered: RefCell::new([first].into()), flushed, rows, lacks_bases, has_diverged, stalled, bytes }
    }

    /// The index of the last applied entry.
    pub(super) fn index(&self) -> u64 {
        self.covered.borrow().back().expect("never empty").id.index
    }

    fn newest(&self) -> Covered {
        self.covered.borrow().back().expect("never empty").clone()
    }

    /// The index of an applied entry at or before which the log has the engine's record `seq`. `None` if that record is not committed.
    pub(crate) fn index_of(&self, seq: Seq) -> Option<u64> {
        let covered = self.covered.borrow();
        let found = covered.get(covered.partition_point(|covered| covered.last < seq));
        found.or(covered.back().filter(|_| seq <= self.flushed.get())).map(|covered| covered.id.index)
    }

    /// The last entry that is completely in tables, if that has advanced since the last call.
    fn take_flushed(&self) -> Option<Covered> {
        let mut covered = self.covered.borrow_mut();
        let at = covered.partition_point(|covered| covered.last <= self.flushed.get()).checked_sub(1).filter(|at| *at > 0)?;
        covered.drain(..at);
        covered.front().cloned()
    }
}

impl Replica {
    /// Applies a slice of committed entries, while the engine has memory for them. The timer applies the rest. Returns whether the slice
    /// was full.
    pub(super) fn apply(&self) -> bool {
        let engine = self.engine();
        let (mut upto, mut bytes) = (None, 0);
        // A leader's engine has the records already.
        while !self.is_over() && (self.is_serving.get() || bytes < SLICE_BYTES && engine.has_memory() && self.has_bases()) {
            let previous = self.applied.newest();
            let last = match self.next_batch().map_or(Ok(Some(previous.last)), |payload| self.take_batch(&payload)) {
                Ok(Some(last)) => last,
                Ok(None) => {
                    upto = Some(engine.last());
                    self.changed.raise();
                    break;
                }
                Err(_) if self.has_diverged() => break,
                Err(error) => {
                    self.end(Over::Failed(error));
                    return false;
                }
            };
            let next = self.state.borrow_mut().group.next_committed().map(|(id, data)| (id, data.clone()));
            let Some((id, data)) = next else { break };
            assert_eq!(id.index, previous.id.index + 1, "entries are applied out of order");
            let members = if let Data::Members(members) = &data { members.clone() } else { previous.members };
            let covered = Covered { id, last, members };
            upto = Some(covered.last);
            self.applied.covered.borrow_mut().push_back(covered);
            bytes += self.keep(previous.id, Entry { term: id.term, data });
        }
        self.trim_backlog();
        if let Some(upto) = upto {
            engine.commit(upto);
            self.advance_reads();
        }
        bytes >= SLICE_BYTES
    }

    /// The next committed entry, if it is a batch.
    fn next_batch(&self) -> Option<Payload> {
        let group = &self.state.borrow().group;
        if let Some(Data::Batch(payload)) = group.unapplied().next().filter(|_| !group.has_applied_all()) {
            Some(payload.clone())
        } else {
            None
        }
    }

    /// A follower has met two histories, because a node has voted on a folder that was set back. It applies no more, does not lead, and
    /// replaces its data and its log by a copy.
    pub(super) fn diverge(&self, why: &str) {
        if !self.is_serving.get() && !self.applied.has_diverged.replace(true) {
            self.setup.host.warn(&format!("this node's replica of {} fetches a copy, because {why}", self.setup.name()));
        }
    }

    pub(crate) fn has_diverged(&self) -> bool {
        self.applied.has_diverged.get()
    }

    /// Whether no entry is applied until a copy comes.
    pub(crate) fn is_stalled(&self) -> bool {
        self.engine().has_lost_base() || self.has_diverged()
    }

    /// Whether the next committed entry needs no disk read. An entry is applied within one turn, so that no reader sees a part of it.
    fn has_bases(&self) -> bool {
        if self.is_stalled() {
            return false;
        }
        if !self.applied.lacks_bases.get() && !self.missing_bases(0).is_empty() {
            self.applied.lacks_bases.set(true);
            self.applied.stalled.raise();
        }
        !self.applied.lacks_bases.get()
    }

    /// What the next committed entry lacks, and those that begin within `ahead_bytes` of it.
    fn missing_bases(&self, ahead_bytes: usize) -> MissingBases {
        let (group, mut missing, mut bytes) = (&self.state.borrow().group, MissingBases::default(), 0);
        for data in group.unapplied().take(group.commit().saturating_sub(self.applied.index()) as usize) {
            if let Data::Batch(payload) = data {
                self.find_bases(payload, &mut missing);
                bytes += payload.len();
            }
            if bytes >= ahead_bytes {
                break;
            }
        }
        missing
    }

    fn find_bases(&self, payload: &Payload, missing: &mut MissingBases) {
        // `take_batch` reports a damaged entry.
        _ = read_batch(payload, |seq, record| self.engine().find_bases(seq, record, missing));
    }

    /// Reads the bases for which `apply` has stopped. Returns false if it has not.
    pub(super) async fn load_bases(&self) -> Result<bool, EngineError> {
        if self.applied.lacks_bases.get() {
            self.engine().load_bases(self.missing_bases(AHEAD_BYTES)).await?;
        }
        self.applied.stalled.raise();
        Ok(self.applied.lacks_bases.take())
    }

    /// Waits while bases are read.
    pub(super) async fn await_bases(&self) {
        self.applied.stalled.until(|| !self.applied.lacks_bases.get()).await;
    }

    pub(crate) async fn keep_loading_bases(self: Rc<Replica>) {
        while !self.is_over() {
            self.applied.stalled.until(|| self.applied.lacks_bases.get()).await;
            match self.load_bases().await {
                Ok(_) => self.drive(|_, _| ()),
                Err(error) => self.end(Over::Failed(error)),
            }
            self.io.yield_now().await;
        }
    }

    pub(crate) fn applied_bytes(&self) -> u64 {
        self.applied.bytes.get()
    }

    pub(crate) fn row_indexes(&self) -> Rc<RowIndexes> {
        self.applied.rows.clone()
    }

    /// Gives the engine the records that it lacks. Returns the sequence of the batch's last one, or `None` at a lost base.
    fn take_batch(&self, payload: &Payload) -> Result<Option<Seq>, EngineError> {
        let engine = self.engine();
        let mut taken = Ok(Some(0));
        let (has, applied) = (engine.last(), self.applied.newest().last);
        self.applied.bytes.update(|bytes| bytes + payload.len() as u64);
        let read = read_batch(payload, |seq, record| {
            if matches!(taken, Ok(Some(_))) {
                taken = if seq <= applied || seq > engine.last() + 1 {
                    self.diverge("the records of its log do not follow each other");
                    Err(EngineError::corrupt("a record of the journal", seq, Malformed("it does not follow the one before it")))
                } else if seq > has {
                    self.applied.rows.take_record(record);
                    engine.take_record(seq, record).map(|is_taken| is_taken.then_some(seq))
                } else {
                    Ok(Some(seq))
                };
            }
        });
        read.map_err(|what| EngineError::corrupt("an entry of the databases' log", 0, what)).and(taken)
    }

    /// The `Start` of a replica whose tables have all entries that were applied here.
    pub(crate) fn start(&self) -> Start {
        self.start_at(&self.applied.newest())
    }

    fn start_at(&self, entry: &Covered) -> Start {
        let (ballot, is_marked) = (self.state.borrow().group.ballot(), self.written.borrow().is_marked);
        Start {
            ballot,
            is_marked,
            flushed: self.written.borrow().flushed,
            applied: entry.id,
            members: (*entry.members).clone(),
            ..self.begun.clone()
        }
    }

    /// Replaces `START`. Only one task at a time may do so.
    pub(super) async fn write_start(&self, start: Start) -> Result<(), EngineError> {
        assert!(start.ballot.0 >= self.written.borrow().ballot.0, "the term in START would fall to {}", start.ballot.0);
        start.write(&self.io, &self.setup.plan.data).await?;
        self.written.replace(start);
        Ok(())
    }

    /// Makes `to` a data folder with links to the tables of a moment, or else to those of the engine after a flush.
    pub(crate) async fn link_data(&self, frozen: Option<&Frozen>, to: &Path) -> Result<(), EngineError> {
        frozen.map_or_else(|| self.engine().snapshot(to), |frozen| frozen.snapshot(to)).await?;
        self.store.replica_layout(&self.io, to).await
    }

    /// Writes `START` whenever tables have more, and releases the log up to there. Also writes and removes the mark of `interval`.
    pub(crate) async fn keep_noting_start(self: Rc<Replica>) {
        let is_mark_due = || self.wants_mark() != self.written.borrow().is_marked;
        while !self.is_over() {
            let durable = self.log.durable();
            self.setup.host.note_log(durable);
            if is_mark_due() {
                self.change_mark().await.unwrap_or_else(|error| self.end(Over::Failed(error)));
                continue;
            }
            // The log must reach back to a copy that is on its way.
            let awaits_copy = self.copy_from.get().is_some() && self.engine().has_lost_ranges();
            let flushed = self.applied.flushed.get();
            let has_work = || self.is_over() || is_mark_due() || self.applied.flushed.get() != flushed;
            let has_grown = async {
                // A log that has stopped reports that itself.
                drop(self.log.wait(durable + 1).await);
                self.io.tick(NOTE_EVERY).await;
            };
            match if awaits_copy { None } else { self.applied.take_flushed() } {
                Some(entry) => self.note_start(&entry).await.unwrap_or_else(|error| self.end(Over::Failed(error))),
                None => race(race(has_grown, self.io.tick(LOOK_EVERY)), self.changed.until(has_work)).await,
            }
        }
    }

    async fn note_start(&self, entry: &Covered) -> Result<(), EngineError> {
        assert!(entry.id.index > self.written.borrow().applied.index, "START would not advance with {:?}", entry.id);
        assert!(entry.id.index <= self.state.borrow().group.commit(), "START would name the uncommitted entry {:?}", entry.id);
        // Other replicas may have committed the entry before it is durable here. Until it is, a crash could bring back entries that it
        // replaced.
        self.log.wait(self.log.last()).await?;
        let released = {
            let places = &mut self.state.borrow_mut().places;
            let flushed = places.iter().rposition(|(index, _)| *index <= entry.id.index);
            places.drain(..flushed.map_or(0, |at| at + 1));
            places.front().map_or(Seq::MAX, |(_, seq)| seq - 1).min(self.log.durable())
        };
        self.write_start(Start { released, flushed: entry.last, ..self.start_at(entry) }).await?;
        self.log.release(released);
        self.unpark();
        Ok(())
    }

    /// Puts all entries into tables, even those not known to be committed. A lost leader may have answered them.
    pub(crate) async fn store_whole_log(&self) -> Result<(), EngineError> {
        let (engine, entries): (_, Vec<_>) = (self.engine(), self.state.borrow().group.unapplied().cloned().collect());
        for data in entries {
            if let Data::Batch(payload) = data {
                loop {
                    let mut missing = MissingBases::default();
                    self.find_bases(&payload, &mut missing);
                    if !missing.is_empty() {
                        engine.load_bases(missing).await?;
                    } else if let Some(last) = self.take_batch(&payload)? {
                        break engine.commit(last);
                    } else {
                        lost_base::give_up(self);
                    }
                }
            }
            if !engine.has_memory() {
                engine.flush().await?;
            }
        }
        engine.flush().await
    }

    /// Whether its tables lack something that only a copy brings back.
    pub(crate) fn needs_copy(&self) -> bool {
        self.is_stalled() || self.engine().has_lost_ranges()
    }

    /// Whether `switch_tables` can go to a copy that has the entries up to this index.
    pub(crate) fn is_mended_by(&self, index: u64) -> bool {
        match self.engine().has_lost_base() {
            true => index > self.start().applied.index,
            false => self.engine().has_lost_ranges() && index >= self.written.borrow().applied.index,
        }
    }

    /// Makes the next life begin with the tables of another data folder, and with the same log. This life's log must be closed.
    pub(crate) async fn switch_tables(&self, data: u64) -> Result<(), EngineError> {
        let start = Start { data, flushed: 0, ..self.written.borrow().clone() };
        self.write_start(start).await
    }

    /// Makes the next life begin at `start`, with an empty log. This life's log must be closed.
    pub(crate) async fn begin_anew_at(&self, start: Start) -> Result<(), EngineError> {
        self.write_start(Start { released: self.log.last(), ballot: self.start().ballot, flushed: 0, ..start }).await
    }
}
