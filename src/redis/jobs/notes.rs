//! Each job runs once, through any change of the leader.
//!
//! When jobs write, a *note* goes into the same entry of the log. It has their replies so far. A later leader has both the writes and the
//! note, or neither. It answers a repeated job from its newest note, and runs it only if there is none. A note can also say that a job is
//! *in doubt*: a command has written and is not through. Of long replies it has only a digest (`kept`).
//!
//! All jobs of a lane that write in one turn share a note. Its key has a *slot*, which is used again when the sender has all their replies.
//! So most notes are overwritten before they reach a table.
//!
//! A note begins with its number among those of its connection. Each job that wrote in the turn follows: its number, and a byte 0 if it is
//! in doubt. Else come a byte 1, a list of where its replies end, and the replies in RESP. In a digest all replies are empty but the last,
//! which is a byte 0 and the xxh3 of their bytes, u64. Notes whose key has no slot are of earlier releases, and nothing reads them.

use super::frames::{Hello, LaneId};
use super::kept::Digest;
use ringkv_base::codec::Reader;
use ringkv_base::limits::ROUND_ANSWER_BYTES_MAX;
use ringkv_base::record::token_of;
use ringkv_engine::{EngineError, KeyRef};
use ringkv_keyspace::messages::coded::{Coded, Decoded};
use ringkv_keyspace::messages::forwarded::Replies;
use ringkv_keyspace::places::NOTES;
use ringkv_runtime::Common;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

/// What a lane's earlier leaders have done, by the numbers of the jobs. `None` means that a job is in doubt.
pub(super) type Noted = BTreeMap<u64, Option<Replies>>;

/// The note in this slot stays until this is dropped.
pub(super) struct Slot {
    number: u32,
    free: Rc<RefCell<Vec<u32>>>,
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.free.borrow_mut().push(self.number);
    }
}

/// The notes of one connection. Jobs call `add`, and the end of the turn calls `store`.
#[derive(Default)]
pub(super) struct Notes {
    pub id: LaneId,
    free: Rc<RefCell<Vec<u32>>>,
    slots: u32,
    stored: u64,
    /// The note of this turn: its slot, its bytes, and its jobs with the offsets of their parts.
    slot: Option<Rc<Slot>>,
    bytes: Vec<u8>,
    jobs: Vec<(u64, usize)>,
}

/// A note as it was before `Notes::shorten`.
pub(super) struct WholeNote {
    pub name: [u8; 20],
    pub bytes: Vec<u8>,
    slot: Weak<Slot>,
}

impl WholeNote {
    /// Whether its slot still has the shortened note.
    pub(super) fn is_current(&self) -> bool {
        self.slot.strong_count() > 0
    }
}

fn name_of((high, low): LaneId, slot: u32) -> [u8; 20] {
    let mut name = [0; 20];
    name[..8].copy_from_slice(&high.to_le_bytes());
    name[8..16].copy_from_slice(&low.to_le_bytes());
    name[16..].copy_from_slice(&slot.to_le_bytes());
    name
}

pub(super) fn key_of(name: &[u8]) -> KeyRef<'_> {
    KeyRef { namespace: NOTES, token: token_of(name), key: name }
}

impl Notes {
    pub(super) fn new(id: LaneId) -> Notes {
        Notes { id, ..Notes::default() }
    }

    pub(super) fn is_due(&self) -> bool {
        self.slot.is_some()
    }

    /// Notes the replies of a job as their ends and bytes, or without any that it is in doubt.
    pub(super) fn add(&mut self, job: u64, replies: Option<(&[usize], &[u8])>) -> Rc<Slot> {
        if self.slot.is_none() {
            assert!(self.jobs.is_empty() && self.bytes.is_empty(), "the last deduplication record was stored");
            self.stored += 1;
            self.stored.put(&mut self.bytes);
        }
        match self.jobs.last() {
            Some((last, at)) if *last == job => self.bytes.truncate(*at),
            _ => self.jobs.push((job, self.bytes.len())),
        }
        let replies = replies.filter(|(ends, _)| ends.last().is_none_or(|end| *end <= ROUND_ANSWER_BYTES_MAX));
        (job, replies.is_some()).put(&mut self.bytes);
        if let Some((ends, bytes)) = replies {
            assert!(ends.last().is_none_or(|end| *end <= bytes.len()), "a deduplication record has whole replies");
            Replies::put_first(ends, bytes, &mut self.bytes);
        }
        let new = || {
            let number = self.free.borrow_mut().pop().unwrap_or(self.slots);
            self.slots = self.slots.max(number + 1);
            Rc::new(Slot { number, free: self.free.clone() })
        };
        self.slot.get_or_insert_with(new).clone()
    }

    /// The size of this turn's note.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Replaces those replies in this turn's note for which `digest_of` returns a digest. It may take them then.
    pub(super) fn shorten(&mut self, mut digest_of: impl FnMut(u64, &mut Replies) -> Option<Digest>) -> Option<WholeNote> {
        let (slot, bytes) = (self.slot.clone()?, std::mem::take(&mut self.bytes));
        let (number, noted) = read_note(&bytes).expect("a note that was encoded here");
        self.jobs.clear();
        number.put(&mut self.bytes);
        for (job, mut replies) in noted {
            match replies.as_mut().and_then(|replies| digest_of(job, replies)) {
                Some(digest) => self.add(job, Some((&digest.ends, &digest.bytes))),
                None => self.add(job, replies.as_ref().map(|replies| (&replies.ends[..], &replies.bytes[..]))),
            };
        }
        Some(WholeNote { name: name_of(self.id, slot.number), bytes, slot: Rc::downgrade(&slot) })
    }

    /// Gives the note of this turn to `put`. If it is longer than `room_bytes`, all its jobs are in doubt.
    pub(super) fn store(&mut self, room_bytes: usize, put: impl FnOnce(KeyRef<'_>, &[u8])) {
        let Some(slot) = self.slot.take() else { return };
        assert!(self.free.borrow().len() < self.slots as usize, "the slot of a new deduplication record is not free");
        if self.bytes.len() > room_bytes {
            self.bytes.truncate(self.jobs[0].1);
            for (job, _) in &self.jobs {
                (*job, false).put(&mut self.bytes);
            }
        }
        put(key_of(&name_of(self.id, slot.number)), &self.bytes);
        self.jobs.clear();
        self.bytes.clear();
        self.bytes.shrink_to(ROUND_ANSWER_BYTES_MAX);
    }
}

/// The number of a note among those of its connection, and its jobs.
fn read_note(bytes: &[u8]) -> Decoded<(u64, Noted)> {
    let reader = &mut Reader::new(bytes);
    let (number, mut noted) = (u64::read(reader)?, Noted::new());
    while !reader.is_empty() {
        let (job, has_replies) = <(u64, bool)>::read(reader)?;
        noted.insert(job, has_replies.then(|| Replies::read_first(reader)).transpose()?);
    }
    Ok((number, noted))
}

/// Reads the notes of a lane's earlier connections.
pub(super) async fn load(common: &Common, hello: &Hello) -> Result<Noted, EngineError> {
    let mut noted = Noted::new();
    for id in &hello.earlier {
        let mut notes = BTreeMap::new();
        for slot in 0..hello.slots {
            if let Some(note) = common.engine.read_value(key_of(&name_of(*id, slot)), 0).await? {
                let (number, jobs) = read_note(&note.bytes).map_err(|what| EngineError::corrupt("the note of a lane", 0, what))?;
                notes.insert(number, jobs);
            }
            if common.io.slice_is_over() {
                common.io.yield_now().await;
            }
        }
        noted.extend(notes.into_values().flatten());
    }
    Ok(noted)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(notes: &mut Notes, room_bytes: usize) -> Vec<(u64, Option<Vec<u8>>)> {
        let mut noted = Noted::new();
        notes.store(room_bytes, |_, bytes| noted = read_note(bytes).unwrap().1);
        noted.into_iter().map(|(job, replies)| (job, replies.map(|replies| replies.bytes))).collect()
    }

    #[test]
    fn the_last_word_about_a_job_counts() {
        let mut notes = Notes::new((1, 2));
        notes.add(1, None);
        notes.add(2, Some((&[2], b"ab")));
        notes.add(2, None);
        notes.add(1, Some((&[1, 3], b"xyz and a later read")));
        assert_eq!(stored(&mut notes, 100), [(1, Some(b"xyz".to_vec())), (2, None)]);
    }

    #[test]
    fn replies_without_room_leave_their_jobs_in_doubt() {
        let (mut notes, long) = (Notes::new((1, 2)), vec![0; ROUND_ANSWER_BYTES_MAX + 1]);
        notes.add(1, Some((&[long.len()], &long)));
        assert_eq!(stored(&mut notes, usize::MAX), [(1, None)]);
        notes.add(2, Some((&[50], &long)));
        assert_eq!(stored(&mut notes, 49), [(2, None)]);
    }

    #[test]
    fn a_slot_is_used_again_when_no_job_holds_it() {
        let mut notes = Notes::new((1, 2));
        let (first, second) = (notes.add(1, None), notes.add(2, None));
        stored(&mut notes, 100);
        drop(first);
        let third = notes.add(3, None);
        stored(&mut notes, 100);
        assert_eq!((second.number, third.number), (0, 1));
        drop(second);
        assert_eq!(notes.add(4, None).number, 0);
    }
}
