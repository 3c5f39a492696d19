//! The replicas of one partition agree on the order of its batches: Raft (Ongaro and Ousterhout, "In Search of an Understandable Consensus
//! Algorithm", 2014; changes of members and hand-over as in Ongaro's thesis, chapters 3, 4 and 9). No I/O, no clock, no randomness: events
//! go in, and an `Output` says what to log and to send. `strict` drives the group of a cluster's databases.
//!
//! # How a node drives a group
//!
//! | when | call |
//! | --- | --- |
//! | the node starts | `new` or `recover` |
//! | a client's batch is ready, at the leader | `propose` |
//! | a message arrives | `on_message` |
//! | after each of these and those below | `persist`: appends the records, returns the promises, sealed |
//! | the log was flushed | `Sealed::open`; then send, or `on_durable` |
//! | then | `next_decided` until it has nothing more: apply it, answer its client |
//! | the leader's node is silent, has restarted or says that it does not lead | `on_silent`, and soon `campaign` on one of the replicas |
//! | now and then until it returns true, and when a link is new | `nudge`: sends again what may be lost |
//! | the topology names other owners | `reconfigure`, again and again until it is done |
//! | the node is to stop | `hand_over` |
//!
//! A group alone on its node is led by it and sends nothing. An idle group costs nothing but its memory.
//!
//! # What differs from the paper
//!
//! - A replica asks whether it would be elected before it stands for election, and nobody who knows a live leader says yes. So a node that
//!   comes back does not depose anyone (thesis, section 9.6).
//! - Decided entries stay in memory until all replicas have them, and at most `KEPT_MAX` of them. A replica that lacks more gets its
//!   place in the log without the data (`Body::Install`), takes new batches, and copies the data meanwhile. Until then (`missing`) it
//!   cannot lead, and entries that it has do not count.
//! - A leader that hands over stops for good in its term, and says so until a newer term answers.
//! - A leader may answer batches before they are decided (`interval`).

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

use super::plant::Plant;
use election::Candidacy;
use leader::Leadership;
use log::Log;
use members::Members;
use message::{Body, Change, Data, Entry, EntryId, Ignored, Message, NodeId, Record};
use seal::{Output, Own, OwnPart, Promise, Sealed, Seq};
use std::rc::Rc;
use std::vec::Drain;

/// A leader takes no more batches while this many are undecided: enough to fill the time of a flush and a round trip.
const UNDECIDED_MAX: u64 = 8;
/// Applied entries that are kept for replicas that lack them. The node bounds their bytes (`Group::forget_upto`).
const KEPT_MAX: usize = if cfg!(test) { 64 } else { 1 << 16 };
/// No elections lead to a term this far ahead of one that is known. A peer that claims it is broken.
const TERM_STEP_MAX: u64 = 1 << 32;
/// No log is this long.
const INDEX_MAX: u64 = 1 << 56;

/// Bugs that tests plant to check the checker. In the product nobody can.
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
}

#[derive(Clone, Debug)]
enum Role {
    Follower,
    Candidate(Box<Candidacy>),
    Leader(Box<Leadership>),
}

/// One replica of one partition. The table above says who calls what.
#[derive(Clone, Debug)]
pub struct Group<P> {
    me: NodeId,
    term: u64,
    vote: Option<NodeId>,
    /// Whom this replica follows; itself if it leads.
    leader: Option<NodeId>,
    /// The last leader that it obeyed, and that has not stopped since.
    follows: Option<NodeId>,
    role: Role,
    log: Log<P>,
    /// Everything up to here is decided.
    commit: u64,
    applied: u64,
    /// The log equals that of this term's leader up to here.
    verified: u64,
    /// All replicas have the log up to here.
    all_have: u64,
    /// Data of entries up to here may be missing; 0 if none is.
    missing: u64,
    /// The place behind this group's last record.
    logged: Seq,
    /// The newest configuration in the log, decided or not, and its place.
    members: Rc<Members>,
    members_index: u64,
    /// The configuration as of the log's base.
    base_members: Rc<Members>,
    planted: Plant<Planted>,
}

/// An idle group has nothing on the heap but `Members`, which groups with the same owners can share, and at its leader some 230 bytes for
/// what it knows of two others. Tests have one more field.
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

    /// The leader that this replica has acknowledged last, even if it is silent or the term is over; none if that one has stopped. A lease
    /// protects it from votes for others (`cluster::lease`).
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

    /// The members are decided, and no change of them is under way.
    pub fn is_settled(&self) -> bool {
        self.members_index <= self.commit && !self.members.is_joint() && self.members.learners.is_empty()
    }

    /// The log in memory has all entries behind this index.
    pub fn base(&self) -> u64 {
        self.log.base().index
    }

    /// The entries that `next_decided` has not returned, decided or not: for a replica that founds the group anew.
    pub fn unapplied(&self) -> impl Iterator<Item = &Data<P>> {
        (self.applied + 1..=self.log.last_index()).filter_map(|index| self.log.get(index)).map(|entry| &entry.data)
    }

    /// Everything that is decided was returned by `next_decided`.
    pub fn has_applied_all(&self) -> bool {
        self.applied == self.commit
    }

    /// Whether an `Install` of this base would leave the replica without data: what comes behind `base` says nothing of what is before.
    pub fn lacks(&self, base: EntryId) -> bool {
        base.index > self.commit && !self.log.has(base)
    }

    /// If set, data of entries up to this index may be missing. Compare the partition with a replica that lacks nothing and has applied
    /// this index, then call `on_copied`. Meanwhile new batches are only copies for this comparison to join.
    #[cfg(test)]
    pub(crate) fn missing(&self) -> Option<u64> {
        (self.missing > 0).then_some(self.missing)
    }

    /// The next entry to apply to the data. Each is returned once.
    pub fn next_decided(&mut self) -> Option<(EntryId, &Data<P>)> {
        if self.applied == self.commit {
            self.release();
            return None;
        }
        self.applied += 1;
        let entry = self.log.get(self.applied).expect("entries stay until they are applied");
        Some((EntryId { term: entry.term, index: self.applied }, &entry.data))
    }

    /// Appends what `out` has for the log: `append` returns the place behind a record. Returns the promises that depend on it.
    ///
    /// After an error the group is ahead of its log: drop it and recover it from there.
    pub fn persist<'a, E>(
        &mut self,
        out: &'a mut Output<P>,
        mut append: impl FnMut(Record<P>) -> Result<Seq, E>,
    ) -> Result<Drain<'a, Sealed<P>>, E> {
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

    /// What this replica itself promised counts now.
    pub fn on_durable(&mut self, own: Own, out: &mut Output<P>) {
        if own.term != self.term {
            return;
        }
        match own.what {
            OwnPart::Vote => self.on_vote(self.me, out),
            OwnPart::Log(index) => self.on_own_log(index, out),
        }
    }

    /// `node` is silent, has restarted, or says that it does not lead this group. True if the group has no leader now: `campaign` soon.
    /// A group that nobody tells this may be without a leader for as long as it is idle.
    pub fn on_silent(&mut self, node: NodeId) -> bool {
        if self.leader == Some(node) && node != self.me {
            self.leader = None;
        }
        self.leader.is_none()
    }

    /// The data up to `upto`, as `missing` had it when the comparison began, is here and durable.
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

    /// Follows `from` as the leader of `term`, before a copy of its data comes. False: the term is over.
    pub fn meet(&mut self, from: NodeId, term: u64, out: &mut Output<P>) -> bool {
        let before = self.ballot();
        if term > self.term && term <= self.term.saturating_add(TERM_STEP_MAX) {
            self.follow(term);
        }
        let leads = term == self.term && self.obey(from).is_ok();
        self.log_ballot(before, out);
        leads
    }

    /// A message from another replica. An error says that the sender is broken; what is decided here stays as it is.
    pub fn on_message(&mut self, from: NodeId, message: Message<P>, out: &mut Output<P>) -> Result<(), Ignored> {
        self.check(from, &message)?;
        let Message { term, body } = message;
        match body {
            Body::AskPreVote { last } => return self.on_ask_pre_vote(from, term, last, out),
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
            self.follow(term);
        }
        let done = self.dispatch(from, body, out);
        self.log_ballot(before, out);
        done
    }

    fn dispatch(&mut self, from: NodeId, body: Body<P>, out: &mut Output<P>) -> Result<(), Ignored> {
        match body {
            Body::AskVote { last, .. } => self.on_ask_vote(from, last, out),
            Body::Vote => self.on_vote(from, out),
            Body::Append { prev, entry, commit, all_have } => {
                self.obey(from)?;
                self.all_have = self.all_have.max(all_have);
                self.on_append(from, prev, entry, commit, out)?;
            }
            Body::Install { base, members } => {
                self.obey(from)?;
                self.on_install(from, base, members, out);
            }
            Body::Appended { matched, commit, is_whole } => return self.on_appended(from, matched, commit, is_whole, out),
            Body::Mismatch { prev, retry } => return self.on_mismatch(from, prev, retry, out),
            Body::Confirm { round } => {
                self.obey(from)?;
                // It promises nothing: if a newer leader was elected before the question, a majority knows its term durably.
                self.say(from, Body::Confirmed { round }, out);
            }
            Body::Confirmed { round } => return self.on_confirmed(from, round),
            Body::Freed { successor } => self.on_freed(from, successor, out),
            Body::Newer | Body::AskPreVote { .. } | Body::PreVote => {}
        }
        Ok(())
    }

    /// What no correct peer sends, whatever was lost, late or repeated.
    fn check(&self, from: NodeId, message: &Message<P>) -> Result<(), Ignored> {
        let term = message.term;
        if from == self.me {
            return Err(Ignored::FromItself);
        }
        let (newest, highest) = match &message.body {
            Body::AskPreVote { last } | Body::AskVote { last, .. } => (last.term, last.index),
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

    /// `from` leads this term.
    fn obey(&mut self, from: NodeId) -> Result<(), Ignored> {
        if matches!(self.role, Role::Leader(_)) || self.leader.is_some_and(|leader| leader != from) {
            return Err(Ignored::TwoLeaders);
        }
        self.role = Role::Follower;
        (self.leader, self.follows) = (Some(from), Some(from));
        Ok(())
    }

    fn on_append(&mut self, from: NodeId, prev: EntryId, entry: Option<Entry<P>>, commit: u64, out: &mut Output<P>) -> Result<(), Ignored> {
        let (base, last) = (self.log.base().index, self.log.last_index());
        // Entries before the base are decided, so they are the same.
        if prev.index >= base && !self.log.has(prev) && !(self.planted.has(Planted::IgnoresPrevious) && prev.index <= last) {
            if prev.index <= self.commit {
                return Err(Ignored::ChangesDecided);
            }
            let retry = last.min(prev.index - 1).max(self.commit);
            self.promise(from, Body::Mismatch { prev: prev.index, retry }, out);
            return Ok(());
        }
        self.verify(prev.index, commit);
        if let Some(entry) = entry {
            let index = prev.index + 1;
            if index > base && self.log.term_at(index) != Some(entry.term) {
                if index <= self.commit {
                    return Err(Ignored::ChangesDecided);
                }
                self.truncate(index);
                self.push(entry, out);
            }
            self.verify(index, commit);
        }
        self.promise_appended(from, out);
        Ok(())
    }

    /// The log equals the leader's up to `index`, and what the leader decided of that is decided here, too.
    fn verify(&mut self, index: u64, commit: u64) {
        self.verified = self.verified.max(index);
        self.commit = self.commit.max(commit.min(self.verified));
    }

    fn on_install(&mut self, from: NodeId, base: EntryId, members: Rc<Members>, out: &mut Output<P>) {
        if base.index > self.commit {
            if self.log.has(base) && !self.planted.has(Planted::InstallClears) {
                // Entries behind it stay: this replica may have acknowledged them.
                self.commit = base.index;
            } else {
                self.log = Log::new(base);
                (self.commit, self.applied, self.verified, self.missing) = (base.index, base.index, base.index, base.index);
                (self.base_members, self.members, self.members_index) = (members.clone(), members.clone(), base.index);
                out.records.push(self.record(Change::Base { base, members }));
            }
            self.verified = self.verified.max(base.index);
        }
        self.promise_appended(from, out);
    }

    /// Follows whoever leads `term`, which is newer.
    fn follow(&mut self, term: u64) {
        (self.term, self.vote, self.leader) = (term, None, None);
        self.role = Role::Follower;
        self.verified = self.commit;
    }

    /// Removes undecided entries from `index` on.
    fn truncate(&mut self, index: u64) {
        self.log.truncate(index);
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

    /// Appends an entry here and on disk.
    fn push(&mut self, entry: Entry<P>, out: &mut Output<P>) {
        let index = self.log.last_index() + 1;
        if let Data::Members(members) = &entry.data {
            (self.members, self.members_index) = (members.clone(), index);
        }
        self.log.push(entry.clone());
        out.records.push(self.record(Change::Entry { index, entry }));
    }

    fn record(&self, change: Change<P>) -> Record<P> {
        // Whoever decides alone has decided as soon as the record is durable.
        let decides = matches!(self.role, Role::Leader(_)) && self.members.is_alone(self.me);
        let commit = if decides { self.log.last_index() } else { self.commit };
        Record { term: self.term, vote: self.vote, commit, missing: self.missing, change }
    }

    /// Forgets applied entries even if other replicas lack them, because the node is short of memory. Those replicas then have to copy
    /// data.
    #[cfg(test)]
    fn forget_applied(&mut self) {
        self.release_down_to(0);
    }

    /// The same for those up to `index`.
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

    /// Forgets applied entries that nobody needs.
    fn release(&mut self) {
        self.release_down_to(KEPT_MAX);
    }

    fn release_down_to(&mut self, kept: usize) {
        while self.log.base().index < self.applied && (self.log.base().index < self.all_have || self.log.len() > kept) {
            self.release_first();
        }
    }

    /// The term, and whom this replica voted for in it.
    pub fn ballot(&self) -> (u64, Option<NodeId>) {
        (self.term, self.vote)
    }

    /// A new term or vote is logged, unless a record of this turn has it.
    fn log_ballot(&self, before: (u64, Option<NodeId>), out: &mut Output<P>) {
        let ballot = self.ballot();
        if ballot != before && out.records.last().is_none_or(|record| (record.term, record.vote) != ballot) {
            out.records.push(self.record(Change::None));
        }
    }

    /// Sends something that promises nothing.
    fn say(&self, to: NodeId, body: Body<P>, out: &mut Output<P>) {
        out.messages.push((to, Message { term: self.term, body }));
    }

    fn promise(&self, to: NodeId, body: Body<P>, out: &mut Output<P>) {
        out.promise(Promise::Send { to, message: Message { term: self.term, body } });
    }

    fn promise_appended(&self, to: NodeId, out: &mut Output<P>) {
        let is_whole = self.missing == 0 || self.planted.has(Planted::MissingDataCounts);
        let body = Body::Appended { matched: self.verified, commit: self.commit, is_whole };
        // The last one of a turn says it all.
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
