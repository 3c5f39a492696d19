//! `interval` durability: a leader answers a batch once a majority has it in memory. This module is pure, and works beside a `Group`.
//!
//! Raft itself is unchanged. An entry is *committed* when a majority has it on disk, and only committed entries reach tables and the data
//! of followers. So replicas never diverge, whatever is lost. An entry is *answerable* earlier, when a majority has sent a *receipt*, which
//! says that it has the entry in memory.
//!
//! A replica puts a *mark* on its disk before its first receipt, and removes it when its log is synced. A replica that starts with the mark
//! was killed, and is *in doubt*: it may have lost answered entries. It votes as if its log still ended at a *floor*, and does not stand
//! for election until its log is there. The floor is the lowest of these:
//!
//! - the first entry of any term after the one in which it was killed
//! - the last entry of a leader of that term or a later one, asked after the start
//! - the newest entry of all other voters, each asked twice after the start
//!
//! So an answered entry is lost only if a majority has lost it in crashes.
//!
//! | when | call |
//! | --- | --- |
//! | the node starts | `new` |
//! | the leader turns `interval` on or off, here or by `Note::Mode` | `set_term` |
//! | `wants_mark` differs from the disk | write the mark, then `on_marked`; or `unmark`, sync the log, and remove it |
//! | the group logs a record | `log` |
//! | after each event of the group | `review`, `receipt`, and at the leader `answerable` |
//! | the group is asked for a vote or a pre-vote, or is to stand for election | only if `lets_vote` |
//! | periodically while `is_in_doubt` | `ask` |
//! | another note arrives | `on_note` |

use super::Group;
use super::codec::{put_id, put_some, read_id, read_some};
use super::message::{Change, Data, Entry, EntryId, NodeId, Record};
use super::seal::{Durable, Output, Seq};
use ringkv_base::codec::{Malformed, Reader, put_varint};
use std::collections::BTreeMap;

/// A leader refuses batches while this many entries are uncommitted.
pub(crate) const AHEAD_MAX: u64 = 1024;
/// Every 64th batch is synced at once. A follower applies all that one sync commits without a pause, and sends no receipts meanwhile.
const SYNC_EVERY: u64 = 64;
const _: () = assert!(4 * SYNC_EVERY <= AHEAD_MAX, "a leader goes on while a sync is under way");
/// The first byte of a note. The first byte of a `codec::Envelope` is lower.
const NOTE: u8 = 0x40;

/// The messages of `interval`, which replicas exchange beside those of Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Note {
    /// The leader of `term` wants receipts, or no longer does.
    Mode { term: u64, is_on: bool },
    /// The sender's log in memory equals that of the leader of `term` up to `index`.
    Receipt { term: u64, index: u64 },
    /// Asks for the id of the receiver's last entry.
    AskLast { round: u64 },
    /// The answer to `AskLast`. `leads` is the term in which the sender leads, if it does.
    Last { round: u64, last: EntryId, leads: Option<u64> },
}

impl Note {
    pub fn put(&self, out: &mut Vec<u8>) {
        let mut tagged = |tag: u8, numbers: &[u64]| {
            out.extend([NOTE, tag]);
            numbers.iter().for_each(|number| put_varint(out, *number));
        };
        match *self {
            Note::Mode { term, is_on } => tagged(u8::from(is_on), &[term]),
            Note::Receipt { term, index } => tagged(2, &[term, index]),
            Note::AskLast { round } => tagged(3, &[round]),
            Note::Last { round, last, leads } => {
                tagged(4, &[round]);
                put_id(out, last);
                put_some(out, leads);
            }
        }
    }

    /// Returns `None` if the bytes are something else, such as an envelope.
    pub fn read(bytes: &[u8]) -> Result<Option<Note>, Malformed> {
        let reader = &mut Reader::new(bytes);
        if reader.u8()? != NOTE {
            return Ok(None);
        }
        let note = match reader.u8()? {
            tag @ (0 | 1) => Note::Mode { term: reader.varint()?, is_on: tag == 1 },
            2 => Note::Receipt { term: reader.varint()?, index: reader.varint()? },
            3 => Note::AskLast { round: reader.varint()? },
            4 => Note::Last { round: reader.varint()?, last: read_id(reader)?, leads: read_some(reader)? },
            _ => return Err(Malformed("an unknown note")),
        };
        if reader.is_empty() { Ok(Some(note)) } else { Err(Malformed("bytes behind a note")) }
    }
}

/// What a replica in doubt has found out so far.
#[derive(Clone, Debug)]
struct Doubt {
    /// The term in which the replica was killed. It has sent no receipt in a later term.
    term: u64,
    floor: EntryId,
    /// The first and the current round of `AskLast` since this start.
    first_round: u64,
    round: u64,
    answers: BTreeMap<NodeId, EntryId>,
    /// The newest answer of the round before. One round is not enough: a voter may get an entry after it has answered, and the leader
    /// may count that, be killed, and answer without the entry.
    newest_before: Option<EntryId>,
}

/// One replica's state for `interval`. The table at the top of this module says when to call what.
#[derive(Clone, Debug)]
pub struct Interval {
    doubt: Option<Doubt>,
    /// The mark is on disk, and is not being removed.
    is_marked: bool,
    /// The term whose leader wants receipts.
    term: Option<u64>,
    /// The term of the last record.
    logged_term: u64,
    /// The sequence of the last record that has a new term or is not a batch. Receipts wait until it is durable, because after a crash the
    /// replica must know its term and the members.
    firm: Seq,
    /// Term and index of the last receipt.
    told: (u64, u64),
}

impl Interval {
    /// `group` is as it was recovered. `life` rises each time the replica starts. `is_marked`: the disk has the mark.
    pub fn new<P: Clone>(group: &Group<P>, life: u32, is_marked: bool) -> Interval {
        let (term, round) = (group.term(), u64::from(life) << 32);
        let floor = EntryId { term: term.saturating_add(1), index: 0 };
        let doubt = is_marked.then(|| Doubt { term, floor, first_round: round, round, answers: BTreeMap::new(), newest_before: None });
        Interval { doubt, is_marked, term: None, logged_term: term, firm: 0, told: (0, 0) }
    }

    /// Sets the term whose leader wants receipts, or `None` if no leader does.
    pub fn set_term(&mut self, term: Option<u64>) {
        self.term = term;
    }

    /// The term whose leader wants receipts.
    pub fn term(&self) -> Option<u64> {
        self.term
    }

    /// Whether the disk should have the mark.
    pub fn wants_mark(&self) -> bool {
        self.term.is_some() || self.is_in_doubt()
    }

    /// The mark is durable.
    pub fn on_marked(&mut self) {
        self.is_marked = true;
    }

    /// Stops sending receipts. The mark may be removed once all that is logged by now is durable.
    pub fn unmark(&mut self) {
        self.is_marked = false;
    }

    fn is_on_in(&self, term: u64) -> bool {
        self.is_marked && self.term == Some(term)
    }

    /// Logs a record with `append`, whose argument says whether to sync at once. Returns the record's sequence.
    pub fn log<P, E>(&mut self, record: &Record<P>, append: impl FnOnce(bool) -> Result<Seq, E>) -> Result<Seq, E> {
        let batch = match record.change {
            Change::Entry { index, entry: Entry { data: Data::Batch(_), .. } } if record.term == self.logged_term => Some(index),
            _ => None,
        };
        let seq = append(!self.is_on_in(record.term) || batch.is_none_or(|index| index.is_multiple_of(SYNC_EVERY)))?;
        if batch.is_none() {
            (self.logged_term, self.firm) = (record.term, seq);
        }
        Ok(seq)
    }

    /// Whether this replica may count entries that are only in its memory.
    fn counts_memory<P: Clone>(&self, group: &Group<P>, durable: Durable) -> bool {
        self.is_on_in(group.term) && durable >= Durable::up_to(self.firm) && group.missing == 0
    }

    /// A new receipt for the leader. The group's records must have been logged.
    pub fn receipt<P: Clone>(&mut self, group: &Group<P>, durable: Durable) -> Option<(NodeId, Note)> {
        let (term, index) = (group.term, group.match_index);
        let leader =
            group.leader.filter(|leader| *leader != group.me && self.counts_memory(group, durable) && (term, index) > self.told)?;
        self.told = (term, index);
        Some((leader, Note::Receipt { term, index }))
    }

    /// At the leader: the index up to which entries may be answered. While the members change, only committed ones may.
    pub fn answerable<P: Clone>(&self, group: &Group<P>, durable: Durable) -> u64 {
        let is_early = self.counts_memory(group, durable) && group.is_ready() && group.is_settled();
        let index = if is_early { group.received().max(group.commit) } else { group.commit };
        debug_assert!(index <= group.last().index, "entry {index} is answerable, but the log ends at {:?}", group.last());
        index
    }

    /// Whether the replica may have lost entries that were answered.
    pub fn is_in_doubt(&self) -> bool {
        self.doubt.is_some()
    }

    /// Ends the doubt if the log has reached the floor.
    pub fn review<P: Clone>(&mut self, group: &Group<P>) {
        self.doubt.take_if(|doubt| group.last() >= doubt.floor);
    }

    /// Whether the replica may vote for a candidate whose log ends at `last`, itself included.
    pub fn lets_vote(&self, last: EntryId) -> bool {
        self.doubt.as_ref().is_none_or(|doubt| last >= doubt.floor)
    }

    /// The question of a replica in doubt, and the voters that have not answered it yet. A voter `is_excused` if it is being removed, or
    /// runs a version that sends no receipts.
    pub fn ask<P: Clone>(&mut self, group: &Group<P>, is_excused: impl Fn(NodeId) -> bool) -> Option<(Note, Vec<NodeId>)> {
        let (doubt, members) = (self.doubt.as_mut()?, &group.members);
        let asked = || members.all().filter(|node| *node != group.me && members.is_voter(*node) && !is_excused(*node));
        if asked().all(|node| doubt.answers.contains_key(&node)) {
            let newest = std::mem::take(&mut doubt.answers).into_values().max().unwrap_or_default();
            if let Some(before) = doubt.newest_before.replace(newest) {
                doubt.floor = doubt.floor.min(newest.max(before));
            }
            doubt.round += 1;
        }
        Some((Note::AskLast { round: doubt.round }, asked().filter(|node| !doubt.answers.contains_key(node)).collect()))
    }

    /// Handles a note from another replica, and returns the answer. The caller handles `Note::Mode`, because the mode expires with time.
    pub fn on_note<P: Clone>(&mut self, group: &mut Group<P>, from: NodeId, note: Note, out: &mut Output<P>) -> Option<Note> {
        match (note, &mut self.doubt) {
            (Note::Receipt { term, index }, _) if term == group.term => group.on_receipt(from, index, out),
            (Note::AskLast { round }, _) => {
                // The sender is in doubt, so it does not lead. No pre-vote will reveal that, because it may not stand for election.
                group.on_silent(from);
                // A replica that cannot lead has counted only for committed entries, and its log cannot win an election.
                let last = if group.leads() || group.check_can_lead().is_ok() { group.last() } else { EntryId::default() };
                return Some(Note::Last { round, last, leads: group.leads().then_some(group.term) });
            }
            (Note::Last { round, last, leads }, Some(doubt)) if (doubt.first_round..=doubt.round).contains(&round) => {
                if leads.is_some_and(|term| term >= doubt.term) {
                    doubt.floor = doubt.floor.min(last);
                }
                if round == doubt.round && group.members.is_voter(from) {
                    doubt.answers.entry(from).or_insert(last);
                }
            }
            _ => {}
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::codec::read_envelope;
    use crate::raft::members::Members;
    use crate::raft::recover::Start;
    use std::rc::Rc;

    fn id(term: u64, index: u64) -> EntryId {
        EntryId { term, index }
    }

    #[test]
    fn notes_keep_their_bytes_and_are_no_envelopes() {
        let notes: [(Note, &[u8]); 5] = [
            (Note::Mode { term: 7, is_on: false }, &[0x40, 0, 7]),
            (Note::Mode { term: 7, is_on: true }, &[0x40, 1, 7]),
            (Note::Receipt { term: 7, index: 9 }, &[0x40, 2, 7, 9]),
            (Note::AskLast { round: 5 }, &[0x40, 3, 5]),
            (Note::Last { round: 5, last: id(7, 9), leads: Some(8) }, &[0x40, 4, 5, 7, 9, 1, 8]),
        ];
        for (note, bytes) in notes {
            let mut put = Vec::new();
            note.put(&mut put);
            assert_eq!((&put[..], Note::read(bytes)), (bytes, Ok(Some(note))));
            assert!(read_envelope(bytes).is_err() && Note::read(&[bytes, &[0]].concat()).is_err());
            assert!((0..bytes.len()).all(|len| Note::read(&bytes[..len]).is_err()));
        }
        assert!(Note::read(&[0, 1]) == Ok(None) && Note::read(&[0x40, 5, 0]).is_err());
    }

    /// Node 1 of three in its second life, killed in term 3 with a log up to entry 10.
    fn killed() -> (Group<u64>, Interval) {
        let group = Group::new(1, Start { applied: id(3, 10), members: Rc::new(Members::new(1, &[1, 2, 3])) });
        let interval = Interval::new(&group, 2, true);
        (group, interval)
    }

    #[test]
    fn a_killed_replica_believes_only_a_leader_that_it_has_asked_in_this_life() {
        let (mut group, mut interval) = killed();
        assert!(!interval.lets_vote(id(3, 99)) && interval.lets_vote(id(4, 11)));
        for (round, leads, is_believed) in [(1 << 32, 3, false), (2 << 32, 2, false), (2 << 32, 3, true)] {
            interval.on_note(&mut group, 2, Note::Last { round, last: id(3, 12), leads: Some(leads) }, &mut Output::default());
            assert_eq!(interval.lets_vote(id(3, 12)), is_believed);
        }
        interval.review(&group);
        assert!(interval.is_in_doubt() && interval.wants_mark() && !interval.lets_vote(id(3, 11)));
    }

    #[test]
    fn without_a_leader_all_voters_answer_twice_unless_they_are_excused() {
        let (mut group, mut interval) = killed();
        for index in [12, 11] {
            let Some((Note::AskLast { round }, asked)) = interval.ask(&group, |_| false) else { panic!("it is in doubt") };
            assert!(asked == [2, 3] && !interval.lets_vote(id(3, 99)));
            for from in asked {
                interval.on_note(&mut group, from, Note::Last { round, last: id(3, index), leads: None }, &mut Output::default());
            }
        }
        interval.ask(&group, |_| false);
        assert!(interval.lets_vote(id(3, 12)) && !interval.lets_vote(id(3, 11)));
        (0..2).for_each(|_| _ = interval.ask(&group, |_| true));
        interval.review(&group);
        assert!(!interval.is_in_doubt() && !interval.wants_mark());
    }
}
