//! Recovery of a group from its records on disk, and the records that make older ones unnecessary.

use super::log::Log;
use super::members::Members;
use super::message::{Change, Corrupt, Data, Entry, EntryId, NodeId, Record};
#[cfg(test)]
use super::seal::Durable;
use super::seal::Output;
use super::{Group, Role};
use crate::checks::plant::Plant;
use std::collections::VecDeque;
use std::rc::Rc;

/// The state of the group as of the applied data. It is stored with the data and changes with it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Start {
    /// The last entry that the data includes. If there was data before the group, begin at index 1. Joining replicas then know that the log
    /// alone is not enough.
    pub applied: EntryId,
    /// The configuration as of that entry; empty for a replica that has yet to hear from the group.
    pub members: Rc<Members>,
}

/// Entries as the records have them, from the oldest record on.
struct Replay<P> {
    /// The index of the first entry.
    first: u64,
    entries: VecDeque<Entry<P>>,
}

impl<P> Replay<P> {
    fn put(&mut self, index: u64, entry: Entry<P>) {
        let at = index.checked_sub(self.first).map_or(usize::MAX, |at| usize::try_from(at).unwrap_or(usize::MAX));
        if at > self.entries.len() {
            // The records in between are gone. Their entries were applied, or are logged again further on.
            self.first = index;
            self.entries.clear();
        } else if self.entries.get(at).is_some_and(|old| old.term == entry.term) {
            return;
        } else {
            self.entries.truncate(at);
        }
        self.entries.push_back(entry);
    }

    /// The entries after `start`.
    fn behind(mut self, start: EntryId) -> Result<VecDeque<Entry<P>>, Corrupt> {
        if self.entries.is_empty() {
            return Ok(self.entries);
        }
        if self.first > start.index + 1 {
            return Err(Corrupt::Gap { after: start.index });
        }
        let skipped = usize::try_from(start.index + 1 - self.first).unwrap_or(usize::MAX);
        let before = skipped.checked_sub(1).map(|at| self.entries.get(at).map(|entry| entry.term));
        if before.is_some_and(|term| term != Some(start.term)) {
            // These entries were replaced, or all of them are applied.
            self.entries.clear();
        }
        self.entries.drain(..skipped.min(self.entries.len()));
        Ok(self.entries)
    }
}

impl<P: Clone> Group<P> {
    /// A group that has never logged anything.
    pub(crate) fn new(me: NodeId, start: Start) -> Group<P> {
        let Start { applied, members } = start;
        Group {
            me,
            term: applied.term,
            vote: None,
            leader: None,
            follows: None,
            role: Role::Follower,
            log: Log::new(applied),
            commit: applied.index,
            applied: applied.index,
            match_index: applied.index,
            min_match_index: 0,
            missing: 0,
            logged: 0,
            members: members.clone(),
            members_index: applied.index,
            base_members: members,
            planted: Plant::none(),
        }
    }

    /// Recovers a group from its durable records, in the order in which they were appended. Records from before the last `relog` may be
    /// missing.
    pub fn recover(me: NodeId, start: Start, records: impl IntoIterator<Item = Record<P>>) -> Result<Group<P>, Corrupt> {
        let mut start = start;
        let (mut term, mut vote, mut commit, mut missing) = (0, None, 0, 0);
        let mut replay = Replay { first: start.applied.index + 1, entries: VecDeque::new() };
        for record in records {
            if record.term < term {
                return Err(Corrupt::TermFalls { from: term, to: record.term });
            }
            if record.term == term && vote.is_some() && vote != record.vote {
                return Err(Corrupt::TwoVotes { term });
            }
            (term, vote, missing) = (record.term, record.vote, record.missing);
            commit = commit.max(record.commit);
            match record.change {
                Change::None => {}
                Change::Entry { index, entry } if entry.term > term => return Err(Corrupt::ImpossibleTerm { index }),
                Change::Entry { index, entry } => replay.put(index, entry),
                Change::Base { base, members } => {
                    replay = Replay { first: base.index + 1, entries: VecDeque::new() };
                    if base.index > start.applied.index {
                        start = Start { applied: base, members };
                    }
                }
            }
        }
        let entries = replay.behind(start.applied)?;
        let mut group = Group::new(me, start);
        if term >= group.term {
            (group.term, group.vote) = (term, vote);
        }
        group.missing = missing;
        for entry in entries {
            if let Data::Members(members) = &entry.data {
                (group.members, group.members_index) = (members.clone(), group.log.last_index() + 1);
            }
            group.log.push(entry);
        }
        group.commit = commit.clamp(group.applied, group.log.last_index());
        group.match_index = group.commit;
        Ok(group)
    }

    /// What to store with the data once it includes all that `next_committed` returned. `None` while records are not durable yet, because
    /// data on disk must not be ahead of the log.
    #[cfg(test)]
    pub(crate) fn start(&self, durable: Durable) -> Option<Start> {
        if durable < Durable::up_to(self.logged) {
            return None;
        }
        let applied = EntryId { term: self.log.term_at(self.applied).expect("the last applied entry is known"), index: self.applied };
        Some(Start { applied, members: self.members_at(self.applied).clone() })
    }

    /// Restores a term and a vote that were stored outside the log. The log's own records of them may be gone.
    pub fn remember(&mut self, (term, vote): (u64, Option<NodeId>)) {
        if term > self.term {
            (self.term, self.vote) = (term, vote);
        } else if term == self.term {
            self.vote = self.vote.or(vote);
        }
    }

    /// Logs the term, the vote and all unapplied entries again. Older records may be dropped once these and the data's `Start` are durable.
    pub fn relog(&self, out: &mut Output<P>) {
        out.records.push(self.record(Change::None));
        for index in self.applied + 1..=self.log.last_index() {
            let entry = self.log.get(index).expect("entries stay until they are applied").clone();
            out.records.push(self.record(Change::Entry { index, entry }));
        }
    }
}
