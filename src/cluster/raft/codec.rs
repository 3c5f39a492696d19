//! The encoding of Raft's records and messages. Numbers are varints (`ringkv_base::codec`).
//!
//! A record of the log is a byte 1, then the term, the vote, the index up to which all is decided, and 0. A byte says what follows: 0
//! nothing, 1 an entry, 2 a new beginning of the log. An entry is its index, its term, and 0 for nothing, 1 for a batch or 2 for members. A
//! batch is the sequence of its first record, and batch records of the write-ahead log, each with its length. Members are the epoch of the
//! topology and three lists: voters, those that are to follow, and learners. A vote is a byte 0, or 1 and the node.
//!
//! A batch may also have a record that empties namespaces, for `FLUSHDB`: the byte 0x80, a vnode u32, and namespaces u32.

use crate::groups::lease::{Ask, Generation, Grant};
use crate::raft::members::Members;
use crate::raft::message::{Body, Change, Data, Entry, EntryId, Message, NodeId, Record};
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::time::{Mono, WallMs};
use std::rc::Rc;

/// The content of a batch: records of an engine. See `put_batch`.
pub type Payload = Rc<[u8]>;

/// The first byte of a logged record.
const FORMAT: u8 = 1;
/// A longer list of members is malformed.
const MEMBERS_MAX: u64 = 64;

/// A message between replicas: of Raft, or of leases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Envelope {
    /// If the sender follows the receiver, `generation` is that of the lease which it has granted to the receiver.
    Raft {
        generation: Option<Generation>,
        message: Message<Payload>,
    },
    /// A request for a lease, with the leader's wall clock.
    Ask {
        ask: Ask,
        wall_ms: WallMs,
    },
    Grant(Grant),
}

impl Envelope {
    /// If it carries a payload of at least so many bytes: its encoding up to that payload, and the payload.
    pub fn split(&self, bytes_min: usize) -> Option<(Vec<u8>, Payload)> {
        self.entry_bytes().filter(|bytes| *bytes >= bytes_min)?;
        let (mut empty, mut head) = (self.clone(), Vec::new());
        let Envelope::Raft { message: Message { body: Body::Append { entry, .. }, .. }, .. } = &mut empty else { return None };
        let Data::Batch(payload) = &mut entry.as_mut()?.data else { return None };
        let payload = std::mem::take(payload);
        put_envelope(&mut head, &empty);
        assert_eq!(head.pop(), Some(0), "an envelope ends with its payload");
        put_varint(&mut head, payload.len() as u64);
        Some((head, payload))
    }

    /// The size of the entry's payload, if the envelope carries an entry.
    pub fn entry_bytes(&self) -> Option<usize> {
        let Envelope::Raft { message: Message { body: Body::Append { entry, .. }, .. }, .. } = self else { return None };
        entry.as_ref().map(|entry| if let Data::Batch(payload) = &entry.data { payload.len() } else { 0 })
    }
}

/// Begins a batch with the sequence of its first record.
pub fn begin_batch(out: &mut Vec<u8>, first: u64) {
    put_varint(out, first);
}

/// Appends an engine's record to a batch.
pub fn put_batch(out: &mut Vec<u8>, record: &[u8]) {
    put_bytes(out, record);
}

/// The records of a batch, each with its sequence.
pub fn read_batch(payload: &[u8], mut take: impl FnMut(u64, &[u8])) -> Result<(), Malformed> {
    let mut reader = Reader::new(payload);
    let mut seq = reader.varint()?;
    while !reader.is_empty() {
        take(seq, reader.bytes()?);
        seq = seq.saturating_add(1);
    }
    Ok(())
}

pub fn put_some(out: &mut Vec<u8>, value: Option<u64>) {
    out.push(u8::from(value.is_some()));
    if let Some(value) = value {
        put_varint(out, value);
    }
}

pub fn read_some(reader: &mut Reader<'_>) -> Result<Option<u64>, Malformed> {
    match reader.u8()? {
        0 => Ok(None),
        1 => reader.varint().map(Some),
        _ => Err(Malformed("neither there nor not")),
    }
}

fn read_bool(reader: &mut Reader<'_>) -> Result<bool, Malformed> {
    match reader.u8()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(Malformed("neither true nor false")),
    }
}

pub fn put_id(out: &mut Vec<u8>, id: EntryId) {
    put_varint(out, id.term);
    put_varint(out, id.index);
}

pub fn read_id(reader: &mut Reader<'_>) -> Result<EntryId, Malformed> {
    Ok(EntryId { term: reader.varint()?, index: reader.varint()? })
}

/// Appends a configuration.
pub fn put_members(out: &mut Vec<u8>, members: &Members) {
    put_varint(out, members.epoch);
    for nodes in [&members.voters, &members.next, &members.learners] {
        put_varint(out, nodes.len() as u64);
        nodes.iter().for_each(|node| put_varint(out, *node));
    }
}

/// Reads a configuration.
pub fn read_members(reader: &mut Reader<'_>) -> Result<Members, Malformed> {
    let epoch = reader.varint()?;
    let mut nodes = || -> Result<Box<[NodeId]>, Malformed> {
        match reader.varint()? {
            count @ 0..=MEMBERS_MAX => (0..count).map(|_| reader.varint()).collect(),
            _ => Err(Malformed("too many members")),
        }
    };
    Ok(Members { epoch, voters: nodes()?, next: nodes()?, learners: nodes()? })
}

pub fn put_entry(out: &mut Vec<u8>, entry: &Entry<Payload>) {
    let payload = put_entry_head(out, entry);
    out.extend_from_slice(payload);
}

/// Appends an entry up to its payload, and returns that.
fn put_entry_head<'e>(out: &mut Vec<u8>, entry: &'e Entry<Payload>) -> &'e [u8] {
    put_varint(out, entry.term);
    match &entry.data {
        Data::Empty => out.push(0),
        Data::Batch(payload) => {
            out.push(1);
            put_varint(out, payload.len() as u64);
            return payload;
        }
        Data::Members(members) => {
            out.push(2);
            put_members(out, members);
        }
    }
    &[]
}

pub fn read_entry(reader: &mut Reader<'_>) -> Result<Entry<Payload>, Malformed> {
    let term = reader.varint()?;
    let data = match reader.u8()? {
        0 => Data::Empty,
        1 => Data::Batch(Rc::from(reader.bytes()?)),
        2 => Data::Members(Rc::new(read_members(reader)?)),
        _ => return Err(Malformed("unknown data of an entry")),
    };
    Ok(Entry { term, data })
}

/// Appends a record for the log.
pub fn put_record(out: &mut Vec<u8>, record: &Record<Payload>) {
    let payload = put_record_head(out, record);
    out.extend_from_slice(payload);
}

/// Appends a record up to the payload of its entry, and returns that.
pub fn put_record_head<'r>(out: &mut Vec<u8>, record: &'r Record<Payload>) -> &'r [u8] {
    out.push(FORMAT);
    put_varint(out, record.term);
    put_some(out, record.vote);
    put_varint(out, record.commit);
    put_varint(out, record.missing);
    match &record.change {
        Change::None => out.push(0),
        Change::Entry { index, entry } => {
            out.push(1);
            put_varint(out, *index);
            return put_entry_head(out, entry);
        }
        Change::Base { base, members } => {
            out.push(2);
            put_id(out, *base);
            put_members(out, members);
        }
    }
    &[]
}

/// Reads a record of the log.
pub fn read_record(bytes: &[u8]) -> Result<Record<Payload>, Malformed> {
    let mut reader = Reader::new(bytes);
    if reader.u8()? != FORMAT {
        return Err(Malformed("a later format of the replicas' log"));
    }
    let (term, vote) = (reader.varint()?, read_some(&mut reader)?);
    let (commit, missing) = (reader.varint()?, reader.varint()?);
    let change = match reader.u8()? {
        0 => Change::None,
        1 => Change::Entry { index: reader.varint()?, entry: read_entry(&mut reader)? },
        2 => Change::Base { base: read_id(&mut reader)?, members: Rc::new(read_members(&mut reader)?) },
        _ => return Err(Malformed("unknown change of the replicas' log")),
    };
    reader.end()?;
    Ok(Record { term, vote, commit, missing, change })
}

/// Appends an envelope.
pub fn put_envelope(out: &mut Vec<u8>, envelope: &Envelope) {
    match envelope {
        Envelope::Raft { generation, message } => {
            out.push(0);
            put_some(out, generation.map(|generation| generation.0));
            put_message(out, message);
        }
        Envelope::Ask { ask, wall_ms } => {
            out.push(1);
            put_ask(out, ask);
            put_varint(out, *wall_ms);
        }
        Envelope::Grant(grant) => {
            out.push(2);
            put_ask(out, &grant.ask);
            put_varint(out, grant.generation.0);
        }
    }
}

fn put_ask(out: &mut Vec<u8>, ask: &Ask) {
    put_varint(out, u64::from(ask.start));
    put_varint(out, ask.sent.0);
}

fn read_ask(reader: &mut Reader<'_>) -> Result<Ask, Malformed> {
    let start = u32::try_from(reader.varint()?).map_err(|_| Malformed("an impossible start"))?;
    Ok(Ask { start, sent: Mono(reader.varint()?) })
}

/// Reads an envelope.
pub fn read_envelope(bytes: &[u8]) -> Result<Envelope, Malformed> {
    let mut reader = Reader::new(bytes);
    let envelope = match reader.u8()? {
        0 => Envelope::Raft { generation: read_some(&mut reader)?.map(Generation), message: read_message(&mut reader)? },
        1 => Envelope::Ask { ask: read_ask(&mut reader)?, wall_ms: reader.varint()? },
        2 => Envelope::Grant(Grant { ask: read_ask(&mut reader)?, generation: Generation(reader.varint()?) }),
        _ => return Err(Malformed("an unknown letter")),
    };
    reader.end()?;
    Ok(envelope)
}

fn put_message(out: &mut Vec<u8>, message: &Message<Payload>) {
    put_varint(out, message.term);
    let mut tagged = |tag: u8, numbers: &[u64]| {
        out.push(tag);
        numbers.iter().for_each(|number| put_varint(out, *number));
    };
    match &message.body {
        Body::RequestPreVote { last } => tagged(0, &[last.term, last.index]),
        Body::PreVote => tagged(1, &[]),
        Body::RequestVote { last, is_successor } => tagged(2, &[last.term, last.index, u64::from(*is_successor)]),
        Body::Vote => tagged(3, &[]),
        Body::Append { prev, entry, commit, min_match_index } => {
            tagged(4, &[prev.term, prev.index, *commit, *min_match_index]);
            out.push(u8::from(entry.is_some()));
            if let Some(entry) = entry {
                put_entry(out, entry);
            }
        }
        Body::Install { base, members } => {
            tagged(5, &[base.term, base.index]);
            put_members(out, members);
        }
        Body::Appended { match_index, commit, has_all_data } => tagged(6, &[*match_index, *commit, u64::from(*has_all_data)]),
        Body::Mismatch { prev, retry } => tagged(7, &[*prev, *retry]),
        Body::Newer => tagged(8, &[]),
        Body::Confirm { round } => tagged(9, &[*round]),
        Body::Confirmed { round } => tagged(10, &[*round]),
        Body::Freed { successor } => tagged(11, &[*successor]),
    }
}

fn read_message(reader: &mut Reader<'_>) -> Result<Message<Payload>, Malformed> {
    let term = reader.varint()?;
    let body = match reader.u8()? {
        0 => Body::RequestPreVote { last: read_id(reader)? },
        1 => Body::PreVote,
        2 => Body::RequestVote { last: read_id(reader)?, is_successor: read_bool(reader)? },
        3 => Body::Vote,
        4 => {
            let (prev, commit, min_match_index) = (read_id(reader)?, reader.varint()?, reader.varint()?);
            let entry = if read_bool(reader)? { Some(read_entry(reader)?) } else { None };
            Body::Append { prev, entry, commit, min_match_index }
        }
        5 => Body::Install { base: read_id(reader)?, members: Rc::new(read_members(reader)?) },
        6 => Body::Appended { match_index: reader.varint()?, commit: reader.varint()?, has_all_data: read_bool(reader)? },
        7 => Body::Mismatch { prev: reader.varint()?, retry: reader.varint()? },
        8 => Body::Newer,
        9 => Body::Confirm { round: reader.varint()? },
        10 => Body::Confirmed { round: reader.varint()? },
        11 => Body::Freed { successor: reader.varint()? },
        _ => return Err(Malformed("an unknown message between replicas")),
    };
    Ok(Message { term, body })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;

    fn members(epoch: u64) -> Rc<Members> {
        Rc::new(Members { epoch, voters: [1, 2, 3].into(), next: [3, u64::MAX].into(), learners: [9].into() })
    }

    fn entries() -> Vec<Entry<Payload>> {
        let mut batch = Vec::new();
        begin_batch(&mut batch, 300);
        [&b"one"[..], b"", b"three"].iter().for_each(|record| put_batch(&mut batch, record));
        let data = [Data::Empty, Data::Batch(batch.into()), Data::Members(members(4))];
        data.into_iter().map(|data| Entry { term: 5, data }).collect()
    }

    fn envelopes() -> Vec<Envelope> {
        let (id, round) = (EntryId { term: 2, index: 1 << 40 }, 7);
        let (ask, mut bodies) = (Ask { start: 3, sent: Mono(u64::MAX) }, Vec::new());
        for entry in entries().into_iter().map(Some).chain([None]) {
            bodies.push(Body::Append { prev: id, entry, commit: 3, min_match_index: 2 });
        }
        bodies.extend([Body::RequestPreVote { last: id }, Body::PreVote, Body::RequestVote { last: id, is_successor: true }, Body::Vote]);
        bodies.extend([Body::Install { base: id, members: members(1) }, Body::Appended { match_index: 1, commit: 0, has_all_data: true }]);
        bodies.extend([Body::Mismatch { prev: 5, retry: 4 }, Body::Newer, Body::Confirm { round }, Body::Confirmed { round }]);
        bodies.push(Body::Freed { successor: 2 });
        let raft = |(at, body)| Envelope::Raft { generation: (at % 2 == 0).then_some(Generation(9)), message: Message { term: 5, body } };
        let said = bodies.into_iter().enumerate().map(raft);
        said.chain([Envelope::Ask { ask, wall_ms: 5 }, Envelope::Grant(Grant { ask, generation: Generation(1) })]).collect()
    }

    fn records() -> Vec<Record<Payload>> {
        let changes = entries().into_iter().map(|entry| Change::Entry { index: 12, entry });
        let base = Change::Base { base: EntryId { term: 1, index: 2 }, members: members(2) };
        let all = changes.chain([Change::None, base]).enumerate();
        all.map(|(at, change)| Record { term: 5, vote: (at % 2 == 0).then_some(0), commit: 11, missing: 1, change }).collect()
    }

    #[test]
    fn everything_comes_back_as_it_was() {
        for envelope in envelopes() {
            let mut bytes = Vec::new();
            put_envelope(&mut bytes, &envelope);
            assert_eq!(read_envelope(&bytes), Ok(envelope));
        }
        for record in records() {
            let mut bytes = Vec::new();
            put_record(&mut bytes, &record);
            assert_eq!(read_record(&bytes), Ok(record));
        }
        let mut seen = Vec::new();
        let Data::Batch(batch) = &entries()[1].data else { panic!("a batch") };
        read_batch(batch, |seq, record| seen.push((seq, record.to_vec()))).unwrap();
        assert_eq!(seen, [(300, b"one".to_vec()), (301, Vec::new()), (302, b"three".to_vec())]);
    }

    #[test]
    fn the_bytes_of_records_stay_readable() {
        let mut bytes = Vec::new();
        put_record(&mut bytes, &records()[1]);
        assert_eq!(bytes, b"\x01\x05\x00\x0b\x01\x01\x0c\x05\x01\x0d\xac\x02\x03one\x00\x05three");
    }

    #[test]
    fn bytes_that_were_cut_or_changed_panic_nobody() {
        let mut prng = Prng::new(1);
        for envelope in envelopes() {
            let mut bytes = Vec::new();
            put_envelope(&mut bytes, &envelope);
            (0..bytes.len()).for_each(|len| assert!(read_envelope(&bytes[..len]).is_err(), "{envelope:?} cut to {len}"));
            for _ in 0..200 {
                let mut changed = bytes.clone();
                changed[prng.below(bytes.len() as u64) as usize] = prng.next_u64() as u8;
                let _ = read_envelope(&changed);
                let _ = read_record(&changed);
            }
        }
    }
}
