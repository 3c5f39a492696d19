//! The end of a turn: leaders propose their open batches, and the engine gets what groups have logged and decided.
//!
//! One record of the engine has a group's state, its new entries, and the cells of the entries that it applies. So the data is never ahead
//! of the log, and the state always says what the data has.

use super::Partitions;
use super::replica::{Journal, Replica, State};
use super::row::{GROUPS, Moment, read_row};
use super::stored::{Applied, STATE_KEY, Stored, batch_key, outside};
use ringkv_base::codec::{Malformed, Reader};
use ringkv_base::record::{Kind, Record};
use ringkv_cluster::raft::codec::Payload;
use ringkv_cluster::raft::message::{Data, Entry, EntryId};
use ringkv_engine::{Batch, EngineError};
use std::rc::Rc;

/// Entries under way. One is written while the next travels; more would only make them smaller.
const UNDECIDED_MAX: u64 = 2;
/// A record takes no further entry from this size on.
const RECORD_BYTES: usize = 256 * 1024;
/// What an entry takes in memory beside its batch.
const ENTRY_BYTES: usize = 64;
/// Applied entries for replicas that lag take this part of a core's memory.
const KEPT_SHARE: usize = 32;
/// For a replica that copies, entries may take so many times their share.
const HELD_FACTOR: usize = 4;

/// Puts the cells of a decided entry into a record.
pub(super) fn apply(batch: &mut Batch, replica: &Replica, applied: &mut Applied, entry: &Entry<Payload>) -> Result<(), Malformed> {
    applied.id = EntryId { term: entry.term, index: applied.id.index + 1 };
    match &entry.data {
        Data::Empty => {}
        Data::Members(members) => applied.members = members.clone(),
        Data::Batch(payload) => {
            let mut rows = Reader::new(payload);
            applied.moment = applied.moment.max(Moment::read(&mut rows)?);
            while !rows.is_empty() {
                let (key, cell) = read_row(&mut rows, replica.token_range)?;
                batch.put_copy(key, Kind::Head, b"", &cell);
            }
        }
    }
    Ok(())
}

impl Partitions {
    /// Ends a turn of the core, before its links are flushed. True: tasks may have been woken.
    pub(crate) fn settle(&self) -> bool {
        if !self.life.is_on.get() {
            return false;
        }
        let dirty = self.work.dirty.take();
        for replica in &dirty {
            self.propose(replica);
            self.save(replica);
        }
        self.flush_letters();
        !dirty.is_empty()
    }

    fn propose(&self, replica: &Rc<Replica>) {
        let mut state = replica.state.borrow_mut();
        let State { group, lead, journal, .. } = &mut *state;
        let has_room = group.has_room() && group.last().index - group.commit() < UNDECIDED_MAX && !journal.is_stuck;
        let Some(lead) = lead.as_mut().filter(|lead| has_room && lead.open_bytes() > 0) else { return };
        let payload = lead.close(group.last().index + 1).into();
        drop(state);
        self.drive(replica, |group, out| group.propose(payload, out).expect("the group has room"));
    }

    /// Writes until the engine has everything. If it refuses, `tend` tries again.
    pub(super) fn save(&self, replica: &Rc<Replica>) {
        let state = &mut *replica.state.borrow_mut();
        let (before, mut saved) = (state.applied.id.index, Ok(()));
        while saved.is_ok() && (state.journal.records > state.journal.saved || state.group.commit() > state.applied.id.index) {
            let mut batch = self.engine.batch(state.journal.records > state.journal.saved);
            saved = self.save_some(replica, state, &mut batch);
            self.engine.give_back(batch);
        }
        (state.journal.is_dirty, state.journal.is_stuck) = (false, saved.is_err());
        if let Err(error) = saved {
            self.work.awake.borrow_mut().insert(replica.token_range.vnode);
            if !matches!(error, EngineError::Overloaded) && !self.is_ending() {
                if !matches!(error, EngineError::DiskFull) {
                    self.health.refused_at.set(Some(self.io.now()));
                }
                self.notice("partitions", || format!("a partition of the strict namespaces cannot store its log: {error}"));
            }
        }
        if state.applied.id.index > before {
            state.lead.iter_mut().for_each(|lead| lead.on_applied(state.applied.id.index));
            replica.changed.raise();
        }
        self.trim(state);
    }

    /// Writes one record. Nothing changes if it fails.
    fn save_some(&self, replica: &Rc<Replica>, state: &mut State, batch: &mut Batch) -> Result<(), EngineError> {
        let State { group, journal, kept, .. } = state;
        let (first, mut applied) = (state.applied.id.index + 1, state.applied.clone());
        let (decided, mut taken) = ((group.commit() + 1 - first) as usize, 0);
        while taken < decided && batch.bytes() < RECORD_BYTES {
            let damaged = |what| EngineError::corrupt("an entry of a partition's log", first + taken as u64, what);
            apply(batch, replica, &mut applied, &journal.entries[taken]).map_err(damaged)?;
            taken += 1;
        }
        self.engine.observe(applied.moment.stamp);
        let (version, id_at) =
            (self.engine.next_version(), |at: usize| EntryId { term: journal.entries[at].term, index: first + at as u64 });
        let mut logged = journal.logged.max(taken);
        while logged < journal.entries.len() && batch.bytes() < RECORD_BYTES {
            if let Some(payload) = outside(&journal.entries[logged]) {
                batch.put_value(replica.token_range.key(GROUPS, &batch_key(id_at(logged))), payload, version, 0);
            }
            logged += 1;
        }
        let spent = (0..taken.min(journal.logged)).filter(|at| outside(&journal.entries[*at]).is_some()).map(id_at);
        // An entry may have been replaced, and have come back.
        let is_back = |id: &EntryId| (taken..logged).any(|at| id_at(at) == *id);
        for id in journal.garbage.iter().copied().filter(|id| !is_back(id)).chain(spent) {
            batch.push(replica.token_range.key(GROUPS, &batch_key(id)), Kind::Head, b"", &Record::tombstone(version));
        }
        let entries = journal.entries.range(taken..logged).cloned().collect();
        let stored = Stored { ballot: group.ballot(), commit: group.commit(), applied, entries };
        batch.put_value(replica.token_range.key(GROUPS, STATE_KEY), &stored.encode(), version, 0);
        let seq = self.engine.write_admitted(batch)?;
        for (index, entry) in (first..).zip(journal.entries.drain(..taken)) {
            let bytes = ENTRY_BYTES + if let Data::Batch(payload) = &entry.data { payload.len() } else { 0 };
            kept.push_back((index, bytes));
            self.work.kept_bytes.update(|all| all + bytes);
            group.next_committed();
        }
        journal.garbage.clear();
        (journal.logged, state.applied) = (logged - taken, stored.applied);
        let Journal { records, saved, logged, entries, .. } = journal;
        if *logged == entries.len() && std::mem::replace(saved, *records) < *records {
            self.work.flushing.borrow_mut().push_back((seq, replica.clone(), *records));
        }
        Ok(())
    }

    /// Forgets applied entries that all replicas have, and others if the core keeps too many.
    pub(super) fn trim(&self, state: &mut State) {
        let (State { group, kept, held_until, .. }, all) = (state, &self.work.kept_bytes);
        if group.has_applied_all() {
            group.next_committed();
        }
        let most = self.memory_bytes / KEPT_SHARE * if self.io.now() < *held_until { HELD_FACTOR } else { 1 };
        // The newest stays: the slower follower may not have been sent it yet.
        while let Some(&(index, bytes)) = kept.front()
            && (index <= group.base() || all.get() > most && kept.len() > 1)
        {
            group.forget_upto(index);
            all.set(all.get() - bytes);
            kept.pop_front();
        }
    }

    /// The engine's log has come further: promises may leave.
    pub(crate) fn on_durable(&self) {
        let durable = self.engine.durable();
        loop {
            let is_due = self.work.flushing.borrow().front().is_some_and(|(seq, ..)| *seq <= durable);
            let next = is_due.then(|| self.work.flushing.borrow_mut().pop_front()).flatten();
            let Some((_, replica, records)) = next else { return };
            replica.state.borrow_mut().journal.durable = records;
            self.drive(&replica, |_, _| ());
        }
    }
}
