//! What the disk has of one group: a single cell with its state and the entries that are not applied. A large batch has a cell of its own,
//! so that it is written once. `docs/format.md` has the bytes.

use super::row::Moment;
use ringkv_base::codec::{Malformed, Reader, put_varint};
use ringkv_cluster::raft::codec::{Payload, put_entry, put_id, put_members, put_some, read_entry, read_id, read_members, read_some};
use ringkv_cluster::raft::members::Members;
use ringkv_cluster::raft::message::{Change, Corrupt, Data, Entry, EntryId, NodeId, Record};
use ringkv_cluster::raft::{Group, recover};
use std::rc::Rc;

const FORMAT: u8 = 1;
/// The key of a group's state in `row::GROUPS`.
pub(crate) const STATE_KEY: &[u8] = b"";
/// Larger batches have cells of their own.
const INLINE_BYTES_MAX: usize = 2048;

/// What a replica's data has of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Applied {
    pub id: EntryId,
    /// As of that entry. None: the replica knows no group.
    pub members: Rc<Members>,
    pub moment: Moment,
    /// A copy may have brought cells of later entries. The data is of one moment again when this index is applied.
    pub whole_at: u64,
    /// The last entry that it had when it dropped its data. It votes for nobody with an older log, as if it still had that.
    pub dropped: EntryId,
    /// It was restored from a snapshot, so it may have forgotten votes and entries. It stands for no election.
    pub is_restored: bool,
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stored {
    /// The term, and the vote in it.
    pub ballot: (u64, Option<NodeId>),
    pub commit: u64,
    pub applied: Applied,
    /// Those behind `applied`. After `decode`, a batch that has a cell of its own is empty.
    pub entries: Vec<Entry<Payload>>,
}

/// The batch of an entry, if it has a cell of its own.
pub(crate) fn outside(entry: &Entry<Payload>) -> Option<&Payload> {
    match &entry.data {
        Data::Batch(payload) if payload.len() > INLINE_BYTES_MAX || payload.is_empty() => Some(payload),
        _ => None,
    }
}

/// The key of that cell in `row::GROUPS`.
pub(crate) fn batch_key(id: EntryId) -> Vec<u8> {
    [id.index.to_be_bytes(), id.term.to_be_bytes()].concat()
}

impl Stored {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let (mut out, applied) = (Vec::with_capacity(256), &self.applied);
        out.extend([FORMAT, u8::from(applied.is_restored)]);
        out.extend(applied.moment.to_bytes());
        [self.ballot.0, self.commit, applied.whole_at].into_iter().for_each(|number| put_varint(&mut out, number));
        put_some(&mut out, self.ballot.1);
        put_id(&mut out, applied.id);
        put_id(&mut out, applied.dropped);
        put_members(&mut out, &applied.members);
        for entry in &self.entries {
            match outside(entry) {
                Some(_) => put_entry(&mut out, &Entry { term: entry.term, data: Data::Batch(Payload::default()) }),
                None => put_entry(&mut out, entry),
            }
        }
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Stored, Malformed> {
        let reader = &mut Reader::new(bytes);
        let [FORMAT, is_restored @ (0 | 1)] = reader.array()? else { return Err(Malformed("a later format of a partition's state")) };
        let (moment, term, commit, whole_at) = (Moment::read(reader)?, reader.varint()?, reader.varint()?, reader.varint()?);
        let (vote, id, dropped, members) = (read_some(reader)?, read_id(reader)?, read_id(reader)?, Rc::new(read_members(reader)?));
        let mut entries = Vec::new();
        while !reader.is_empty() {
            entries.push(read_entry(reader)?);
        }
        let applied = Applied { id, members, moment, whole_at, dropped, is_restored: is_restored == 1 };
        Ok(Stored { ballot: (term, vote), commit, applied, entries })
    }

    /// The group as it was.
    pub(crate) fn group(&self, me: NodeId) -> Result<Group<Payload>, Corrupt> {
        let record = |change| Record { term: self.ballot.0, vote: self.ballot.1, commit: self.commit, missing: 0, change };
        let entries = (self.applied.id.index + 1..).zip(&self.entries).map(|(index, entry)| Change::Entry { index, entry: entry.clone() });
        let start = recover::Start { applied: self.applied.id, members: self.applied.members.clone() };
        Group::recover(me, start, std::iter::once(Change::None).chain(entries).map(record))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::record::Version;

    fn example(batch_bytes: usize) -> Stored {
        let (id, dropped, members) = (EntryId { term: 2, index: 9 }, EntryId { term: 1, index: 5 }, Rc::new(Members::new(7, &[1, 2])));
        let applied = Applied { id, members, moment: Moment { stamp: Version(3), clock_ms: 2 }, whole_at: 8, dropped, is_restored: false };
        let entries = vec![Entry { term: 3, data: Data::Empty }, Entry { term: 4, data: Data::Batch(vec![6; batch_bytes].into()) }];
        Stored { ballot: (4, Some(2)), commit: 10, applied, entries }
    }

    #[test]
    fn a_state_comes_back_as_later_versions_read_it() {
        let (stored, bytes) = (example(1), example(1).encode());
        assert_eq!(bytes[..2], [1, 0]);
        assert_eq!(bytes[17..], [3, 2, 0, 0, 0, 0, 0, 0, 0, 4, 10, 8, 1, 2, 2, 9, 1, 5, 7, 2, 1, 2, 0, 0, 3, 0, 4, 1, 1, 6]);
        assert_eq!(Stored::decode(&bytes), Ok(stored.clone()));
        let group = stored.group(1).unwrap();
        assert_eq!((group.ballot(), group.commit(), group.last()), ((4, Some(2)), 10, EntryId { term: 4, index: 11 }));
        assert!(Stored::decode(&[&[2], &bytes[1..]].concat()).is_err(), "a later format");
    }

    #[test]
    fn a_large_batch_is_left_out_and_contradictory_terms_are_refused() {
        assert_eq!(Stored::decode(&example(INLINE_BYTES_MAX + 1).encode()), Ok(example(0)));
        assert_eq!(Stored { ballot: (3, None), ..example(1) }.group(1).err(), Some(Corrupt::ImpossibleTerm { index: 11 }));
    }
}
