//! Raft: the replicas of a group agree on the order of its batches (Ongaro and Ousterhout, "In Search of an Understandable Consensus
//! Algorithm", 2014). Membership changes, leadership transfer and pre-vote follow Ongaro's thesis, chapters 3, 4 and 9.
//!
//! This module has no I/O, no clock and no randomness. Events go in, and an `Output` says what to log and what to send. The crate
//! `ringkv-databases` drives the group of a cluster's databases.
//!
//! # How a node drives a group
//!
//! | when | call |
//! | --- | --- |
//! | the node starts | `new` or `recover` |
//! | a client's batch is ready, at the leader | `propose` |
//! | a message arrives | `on_message` |
//! | after each of these and those below | `persist`: appends the records, and returns the promises that wait for the log |
//! | the log was flushed | `Sealed::open`; then send, or `on_durable` |
//! | then | `next_committed` until it returns `None`: apply the entry, answer its client |
//! | the leader's node is silent, has restarted or says that it does not lead | `on_silent`, and soon `campaign` on one of the replicas |
//! | periodically until it returns true, and when a link is new | `heartbeat`: also resends entries that may be lost |
//! | soon after a commit that no new entry has followed | `announce_commit` |
//! | the topology names other owners | `reconfigure`, repeatedly until it is done |
//! | the node is about to stop | `hand_over` (leadership transfer) |
//!
//! A group with one member is led by that member and sends nothing. An idle group sends no heartbeats, so it costs only its memory.
//!
//! # What differs from the paper
//!
//! - Pre-vote (thesis, section 9.6): a replica first asks whether it would be elected. A replica that knows a live leader does not agree.
//!   So a node that comes back deposes nobody.
//! - Committed entries stay in memory until all replicas have them, up to `KEPT_MAX` entries. A replica that is further behind gets a log
//!   position without the data (`Body::Install`). It accepts new batches and copies the data meanwhile. Until the copy is done (`missing`),
//!   it cannot lead, and its entries do not count towards a majority.
//! - A leader that hands over never resumes in its term. It repeats `Body::Freed` until it learns of a newer term.
//! - A leader may answer batches before they are committed (`interval`).

#[cfg(test)]
mod checker;
pub mod codec;
#[cfg(test)]
mod dialogue;
mod election;
pub mod interval;
pub mod leader;
mod log;
pub mod members;
pub mod message;
pub mod recover;
pub mod seal;
#[cfg(test)]
mod tests;

use crate::checks::plant::Plant;
use election::Candidacy;
use leader::Leadership;
use log::Log;
use members::Members;
use message::{Body, Change, Data, Entry, EntryId, Ignored, Message, NodeId, Record};
use seal::{Output, Own, OwnPart, Promise, Sealed, Seq};
use std::rc::Rc;
use std::vec::Drain;

/// A leader refuses batches while this many entries are uncommitted. That is enough to cover a flush and a round trip.
const UNCOMMITTED_MAX: u64 = 8;
/// How many applied entries are kept for replicas that lag. The node bounds their bytes (`Group::forget_upto`).
const KEPT_MAX: usize = if cfg!(test) { 64 } else { 1 << 16 };
/// A peer that raises a known term by more is broken. A group that is founded again after `cluster lost` raises it by 2^46 for each loss.
const TERM_STEP_MAX: u64 = 1 << 56;
/// No log is this long. A peer that claims such an index is broken.
const INDEX_MAX: u64 = 1 << 56;

/// Bugs that tests plant to check the checker. They exist only with `cfg(test)`; see `Plant`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Planted {
    CountsOldTerm,
    VotesBlindly,
    VotesTwice,
    AcknowledgesEarly,
    IgnoresPrevious,
    InstallClears,
    ResumesAfterHandOver,
    LearnerCounts,
    LeavesJointEarly,
    IgnoresEpoch,
    MissingDataCounts,
    #[cfg(test)]
    KilledVotes,
    #[cfg(test)]
    NewcomerVotes,
}

#[derive(Clone, Debug)]
enum Role {
    Follower,
    Candidate(Box<Candidacy>),
    Leader(Box<Leadership>),
}

/// One replica of a Raft group. The table at the top of this module says when to call what.
#[derive(Clone, Debug)]
pub struct Group<P> {
    me: NodeId,
    term: u64,
    vote: Option<NodeId>,
    /// The leader of this term, if it is known and not silent. It is `me` if this replica leads.
    leader: Option<NodeId>,
    /// The last leader that this replica accepted, unless that leader has stepped down since. See `Group::follows`.
    follows: Option<NodeId>,
    role: Role,
    log: Log<P>,
    /// The commit index.
    commit: u64,
    applied: u64,
    /// The follower's own match index: its log equals that of this term's leader up to here.
    match_index: u64,
    /// The lowest match index of all replicas: every replica has the log up to here.
    min_match_index: u64,
    /// The data of entries up to this index may be missing; 0 if none is missing.
    missing: u64,
    /// The log sequence of this group's last record.
    logged: Seq,
    /// The newest configuration in the log, committed or not, and its index.
    members: Rc<Members>,
    members_index: u64,
    /// The configuration as of the log's base.
    base_members: Rc<Members>,
    planted: Plant<Planted>,
}

/// An idle group has only `Members` on the heap, and groups with the same owners can share that. A leader also needs about 230 bytes for
/// two peers. Test builds have one more field.
#[cfg(not(test))]
const _: () = assert!(size_of::<Group<Rc<[u8]>>>() <= 200, "a node has thousands of idle groups");

impl<P: Clone> Group<P> {
    pub(crate) fn me(&self) -> NodeId {
        self.me
    }

    pub fn term(&self) -> u64 {
        self.term
    }

    /// The leader, if one is known; this node if it leads.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    pub fn leads(&self) -> bool {
        self.leader == Some(self.me)
    }

    /// The last leader that this replica accepted, even if it is silent or its term is over. `None` if that leader has stepped down. A
    /// lease keeps this replica from voting against it (`crate::groups::lease`).
    pub fn follows(&self) -> Option<NodeId> {
        self.follows
    }

    pub fn members(&self) -> &Rc<Members> {
        &self.members
    }

    pub fn last(&self) -> EntryId {
        self.log.last()
    }

    pub fn commit(&self) -> u64 {
        self.commit
    }

    /// Whether the configuration is committed and no membership change is under way.
    pub fn is_settled(&self) -> bool {
        self.members_index <= self.commit && !self.members.is_joint() && self.members.learners.is_empty()
    }

    /// All replicas are known to have the log up to here.
    pub fn min_match_index(&self) -> u64 {
        self.min_match_index
    }

    /// The log in memory has all entries after this index.
    pub fn base(&self) -> u64 {
        self.log.base().index
    }

    /// The entries that `next_committed` has not returned yet, committed or not. A replica that founds the group anew needs them.
    pub fn unapplied(&self) -> impl Iterator<Item = &Data<P>> {
        (self.applied + 1..=self.log.last_index()).filter_map(|index| self.log.get(index)).map(|entry| &entry.data)
    }

    /// Whether `next_committed` has returned every committed entry.
    pub fn has_applied_all(&self) -> bool {
        self.applied == self.commit
    }

    /// Whether an `Install` of this base would leave the replica without data: the base is neither committed here nor in the log.
    pub fn lacks(&self, base: EntryId) -> bool {
        base.index > self.commit && !self.log.has(base)
    }

    /// If set, the data of entries up to this index may be missing. Copy it from a replica that has all data and has applied this index,
    /// then call `on_copied`.
    #[cfg(test)]
    pub(crate) fn missing(&self) -> Option<u64> {
        (self.missing > 0).then_some(self.missing)
    }

    /// The next committed entry to apply. Each entry is returned once, in the order of the log.
    pub fn next_committed(&mut self) -> Option<(EntryId, &Data<P>)> {
        if self.applied == self.commit {
            self.release();
            return None;
        }
        self.applied += 1;
        let entry = self.log.get(self.applied).expect("entries stay until they are applied");
        Some((EntryId { term: entry.term, index: self.applied }, &entry.data))
    }

    /// Logs the records of `out` with `append`, which returns a record's sequence. Returns the promises that wait for those records.
    ///
    /// After an error the group is ahead of its log. Drop the group and recover it from the log.
    pub fn persist<'a, E>(
        &mut self,
        out: &'a mut Output<P>,
        mut append: impl FnMut(Record<P>) -> Result<Seq, E>,
    ) -> Result<Drain<'a, Sealed<P>>, E> {
        self.check_invariants();
        let done = out.records.drain(..).try_for_each(|record| {
            self.logged = append(record)?;
            Ok(())
        });
        if let Err(error) = done {
            out.clear();
            return Err(error);
        }
        let after = if self.planted.has(Planted::AcknowledgesEarly) { 0 } else { self.logged };
        Ok(out.seal(after))
    }

    /// Asserts what must hold after every event, in debug builds. `persist` calls it.
    fn check_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }
        let last = self.log.last();
        debug_assert!(self.log.base().index <= self.applied, "entry {} left the log before it was applied", self.log.base().index);
        debug_assert!(self.applied <= self.commit, "entry {} is applied, but the commit index is {}", self.applied, self.commit);
        debug_assert!(self.commit <= last.index, "the commit index {} is beyond the last entry {last:?}", self.commit);
        debug_assert!(last.term <= self.term, "the last entry {last:?} is newer than the term {}", self.term);
        debug_assert!(self.members_index <= last.index, "the configuration at {} is beyond the last entry {last:?}", self.members_index);
        match &self.role {
            Role::Follower => {}
            Role::Candidate(_) => debug_assert_eq!(self.leader, None, "a candidate has a leader"),
            Role::Leader(lead) => {
                debug_assert_eq!(last.term, self.term, "a leader's log does not end in its own term");
                debug_assert!(self.vote == Some(self.me) || self.planted.has(Planted::VotesTwice), "a leader has not voted for itself");
                lead.check_invariants(last.index);
            }
        }
    }

    /// Counts this replica's own vote or own entries, which are durable now.
    pub fn on_durable(&mut self, own: Own, out: &mut Output<P>) {
        if own.term != self.term {
            return;
        }
        match own.what {
            OwnPart::Vote => self.on_vote(self.me, out),
            OwnPart::Log(index) => self.on_own_log(index, out),
        }
    }

    /// Notes that `node` is silent, has restarted, or says that it does not lead this group. Returns true if the group has no leader now:
    /// call `campaign` soon. The group has no election timer, so without this call it never notices a lost leader.
    pub fn on_silent(&mut self, node: NodeId) -> bool {
        if self.leader == Some(node) && node != self.me {
            self.leader = None;
        }
        self.leader.is_none()
    }

    /// Notes that the data up to `upto` has been copied and is durable. `upto` is the value of `missing` when the copy began.
    #[cfg(test)]
    pub(crate) fn on_copied(&mut self, upto: u64, out: &mut Output<P>) {
        if self.missing == upto && upto > 0 {
            self.missing = 0;
            out.records.push(self.record(Change::None));
            if let Some(leader) = self.leader {
                self.promise_appended(leader, out);
            }
        }
    }

    /// Accepts `from` as the leader of `term`, before its data is copied. Returns false if the term is over or has another leader.
    pub fn recognize_leader(&mut self, from: NodeId, term: u64, out: &mut Output<P>) -> bool {
        let before = self.ballot();
        if term > self.term && term <= self.term.saturating_add(TERM_STEP_MAX) {
            self.become_follower(term);
        }
        let leads = term == self.term && self.accept_leader(from).is_ok();
        self.log_ballot(before, out);
        leads
    }

    /// Handles a message from another replica. An error means that the sender is broken. Committed entries never change.
    pub fn on_message(&mut self, from: NodeId, message: Message<P>, out: &mut Output<P>) -> Result<(), Ignored> {
        self.check(from, &message)?;
        let Message { term, body } = message;
        match body {
            Body::RequestPreVote { last } => return self.on_request_pre_vote(from, term, last, out),
            Body::PreVote => return self.on_pre_vote(from, term, out),
            _ if term < self.term => {
                if body.is_request() {
                    self.promise(from, Body::Newer, out);
                }
                return Ok(());
            }
            _ => {}
        }
        let before = self.ballot();
        if term > self.term {
            self.become_follower(term);
        }
        let commit = self.commit;
        let done = self.dispatch(from, body, out);
        debug_assert!(self.commit >= commit, "the commit index fell from {commit} to {}", self.commit);
        self.log_ballot(before, out);
        done
    }

    fn dispatch(&mut self, from: NodeId, body: Body<P>, out: &mut Output<P>) -> Result<(), Ignored> {
        match body {
            Body::RequestVote { last, .. } => self.on_request_vote(from, last, out),
            Body::Vote => self.on_vote(from, out),
            Body::Append { prev, entry, commit, min_match_index } => {
                self.accept_leader(from)?;
                self.min_match_index = self.min_match_index.max(min_match_index);
                self.on_append(from, prev, entry, commit, out)?;
            }
            Body::Install { base, members } => {
                self.accept_leader(from)?;
                self.on_install(from, base, members, out);
            }
            Body::Appended { match_index, commit, has_all_data } => return self.on_appended(from, match_index, commit, has_all_data, out),
            Body::Mismatch { prev, retry } => return self.on_mismatch(from, prev, retry, out),
            Body::Confirm { round } => {
                self.accept_leader(from)?;
                // This answer need not wait for the log. If a newer leader was elected before the question, a majority has that term on
                // disk.
                self.send_now(from, Body::Confirmed { round }, out);
            }
            Body::Confirmed { round } => return self.on_confirmed(from, round),
            Body::Freed { successor } => self.on_freed(from, successor, out),
            Body::Newer | Body::RequestPreVote { .. } | Body::PreVote => {}
        }
        Ok(())
    }

    /// Rejects messages that a correct peer never sends, even if messages are lost, late or repeated.
    fn check(&self, from: NodeId, message: &Message<P>) -> Result<(), Ignored> {
        let term = message.term;
        if from == self.me {
            return Err(Ignored::FromItself);
        }
        let (newest, highest) = match &message.body {
            Body::RequestPreVote { last } | Body::RequestVote { last, .. } => (last.term, last.index),
            Body::Append { prev, entry, .. } => {
                let newest = entry.as_ref().map_or(prev.term, |entry| entry.term);
                if newest < prev.term {
                    return Err(Ignored::ImpossibleTerm);
                }
                (newest, prev.index)
            }
            Body::Install { base, .. } => (base.term, base.index),
            _ => (0, 0),
        };
        if newest > term || term > self.term.saturating_add(TERM_STEP_MAX) {
            return Err(Ignored::ImpossibleTerm);
        }
        if highest >= INDEX_MAX { Err(Ignored::ImpossibleIndex) } else { Ok(()) }
    }

    /// Accepts `from` as the leader of the current term.
    fn accept_leader(&mut self, from: NodeId) -> Result<(), Ignored> {
        if matches!(self.role, Role::Leader(_)) || self.leader.is_some_and(|leader| leader != from) {
            return Err(Ignored::TwoLeaders);
        }
        self.role = Role::Follower;
        (self.leader, self.follows) = (Some(from), Some(from));
        Ok(())
    }

    fn on_append(&mut self, from: NodeId, prev: EntryId, entry: Option<Entry<P>>, commit: u64, out: &mut Output<P>) -> Result<(), Ignored> {
        let base = self.log.base().index;
        let last = self.log.last_index();
        let newest = entry.as_ref().map_or(prev, |entry| EntryId { term: entry.term, index: prev.index + 1 });
        if newest.index <= self.commit && Some(newest.term) > self.log.term_at(self.commit) {
            return Err(Ignored::ChangesCommitted);
        }
        // Entries before the base are committed, so they match the leader's.
        if prev.index >= base && !self.log.has(prev) && !(self.planted.has(Planted::IgnoresPrevious) && prev.index <= last) {
            if prev.index <= self.commit {
                return Err(Ignored::ChangesCommitted);
            }
            let retry = last.min(prev.index - 1).max(self.commit);
            self.promise(from, Body::Mismatch { prev: prev.index, retry }, out);
            return Ok(());
        }
        self.note_match(prev.index, commit);
        if let Some(entry) = entry {
            let index = prev.index + 1;
            if index > base && self.log.term_at(index) != Some(entry.term) {
                if index <= self.commit {
                    return Err(Ignored::ChangesCommitted);
                }
                self.truncate(index);
                self.push(entry, out);
            }
            self.note_match(index, commit);
        }
        self.promise_appended(from, out);
        Ok(())
    }

    /// Notes that the log matches the leader's up to `index`, and follows the leader's commit index as far as the log matches.
    fn note_match(&mut self, index: u64, commit: u64) {
        self.match_index = self.match_index.max(index);
        self.commit = self.commit.max(commit.min(self.match_index));
    }

    fn on_install(&mut self, from: NodeId, base: EntryId, members: Rc<Members>, out: &mut Output<P>) {
        if base.index > self.commit {
            if self.log.has(base) && !self.planted.has(Planted::InstallClears) {
                // The entries after the base stay, because this replica may have acknowledged them.
                self.commit = base.index;
            } else {
                self.log = Log::new(base);
                (self.commit, self.applied, self.match_index, self.missing) = (base.index, base.index, base.index, base.index);
                (self.base_members, self.members, self.members_index) = (members.clone(), members.clone(), base.index);
                out.records.push(self.record(Change::Base { base, members }));
            }
            self.match_index = self.match_index.max(base.index);
        }
        self.promise_appended(from, out);
    }

    /// Becomes a follower in a newer term, whose leader is not known yet.
    fn become_follower(&mut self, term: u64) {
        debug_assert!(term > self.term, "term {term} is not newer than {}", self.term);
        (self.term, self.vote, self.leader) = (term, None, None);
        self.role = Role::Follower;
        self.match_index = self.commit;
    }

    /// Removes the uncommitted entries from `index` on.
    fn truncate(&mut self, index: u64) {
        debug_assert!(index > self.commit, "the committed entry {index} would be removed");
        debug_assert!(!matches!(self.role, Role::Leader(_)), "a leader would remove its own entry {index}");
        self.log.truncate(index);
        // Only a broken leader replaces entries that matched in its term. The commit index must not follow it beyond the log.
        self.match_index = self.match_index.min(index - 1);
        if self.members_index >= index {
            self.members = self.members_at(index).clone();
            let is_it = |(index, entry): (u64, &Entry<P>)| matches!(entry.data, Data::Members(_)).then_some(index);
            self.members_index = self.log.newest_first().find_map(is_it).unwrap_or(self.log.base().index);
        }
    }

    /// The configuration as of the entry at `index`, which is not before the log's base.
    fn members_at(&self, index: u64) -> &Rc<Members> {
        let newest = self.log.newest_first().filter(|(at, _)| *at <= index).find_map(|(_, entry)| match &entry.data {
            Data::Members(members) => Some(members),
            _ => None,
        });
        newest.unwrap_or(&self.base_members)
    }

    /// Appends an entry to the log in memory, and queues its record for the disk.
    fn push(&mut self, entry: Entry<P>, out: &mut Output<P>) {
        let index = self.log.last_index() + 1;
        if let Data::Members(members) = &entry.data {
            (self.members, self.members_index) = (members.clone(), index);
        }
        self.log.push(entry.clone());
        out.records.push(self.record(Change::Entry { index, entry }));
    }

    /// A record of the commit index. Raft does not need it, but a replica that has logged it recovers all that it had applied.
    pub fn commit_record(&self) -> Record<P> {
        self.record(Change::None)
    }

    fn record(&self, change: Change<P>) -> Record<P> {
        // If the leader is the only voter, an entry is committed as soon as its record is durable.
        let commits_alone = matches!(self.role, Role::Leader(_)) && self.members.is_alone(self.me);
        let commit = if commits_alone { self.log.last_index() } else { self.commit };
        Record { term: self.term, vote: self.vote, commit, missing: self.missing, change }
    }

    /// Forgets all applied entries, even if other replicas lack them. Those replicas then have to copy the data.
    #[cfg(test)]
    fn forget_applied(&mut self) {
        self.release_down_to(0);
    }

    /// Forgets the applied entries up to `index` to save memory. Replicas that lack them then have to copy the data.
    pub fn forget_upto(&mut self, index: u64) {
        while self.log.base().index < self.applied.min(index) {
            self.release_first();
        }
    }

    fn release_first(&mut self) {
        if let Some(Entry { data: Data::Members(members), .. }) = self.log.release_first() {
            self.base_members = members;
        }
    }

    /// Forgets applied entries that all replicas have, and those beyond `KEPT_MAX`.
    fn release(&mut self) {
        self.release_down_to(KEPT_MAX);
    }

    fn release_down_to(&mut self, kept: usize) {
        while self.log.base().index < self.applied && (self.log.base().index < self.min_match_index || self.log.len() > kept) {
            self.release_first();
        }
    }

    /// The term, and whom this replica voted for in it.
    pub fn ballot(&self) -> (u64, Option<NodeId>) {
        (self.term, self.vote)
    }

    /// Logs a new term or vote, unless the last record of this turn already has it.
    fn log_ballot(&self, before: (u64, Option<NodeId>), out: &mut Output<P>) {
        let ballot = self.ballot();
        debug_assert!(
            ballot == before
                || ballot.0 > before.0
                || (ballot.0 == before.0 && before.1.is_none())
                || self.planted.has(Planted::VotesTwice),
            "the term fell, or the vote changed within a term: from {before:?} to {ballot:?}"
        );
        if ballot != before && out.records.last().is_none_or(|record| (record.term, record.vote) != ballot) {
            out.records.push(self.record(Change::None));
        }
    }

    /// Queues a message that need not wait for the log.
    fn send_now(&self, to: NodeId, body: Body<P>, out: &mut Output<P>) {
        out.messages.push((to, Message { term: self.term, body }));
    }

    fn promise(&self, to: NodeId, body: Body<P>, out: &mut Output<P>) {
        out.promise(Promise::Send { to, message: Message { term: self.term, body } });
    }

    fn promise_appended(&self, to: NodeId, out: &mut Output<P>) {
        let has_all_data = self.missing == 0 || self.planted.has(Planted::MissingDataCounts);
        let body = Body::Appended { match_index: self.match_index, commit: self.commit, has_all_data };
        // A later acknowledgement in the same turn replaces the earlier one.
        if let Some(Promise::Send { to: same, message: Message { term, body: said @ Body::Appended { .. } } }) = out.last_promise()
            && (*same, *term) == (to, self.term)
        {
            *said = body;
            return;
        }
        self.promise(to, body, out);
    }

    /// For the checker of leases.
    #[cfg(test)]
    pub(super) fn plant_resuming(&mut self) {
        self.planted = Plant::of(Planted::ResumesAfterHandOver);
    }
}
