//! One replica's share of an item, and its bytes.
//!
//! An empty share is a tombstone. Any other is the byte 1, the number of entries (varint), the entries, and notes up to its end. An entry
//! is a dot u64, when it was written in ms (varint), and one of these, by its first byte:
//!
//! - 0, value: its own deadline (varint, 0: none), bytes.
//! - 1, count: the dot of its first increment u64, a total.
//! - 2, deadline of the key: when it expires (varint, 0: never; 1: a reset, so older deadlines hold only for the writes before it), when it
//!   last expired (varint).
//!
//! A note is another replica's name u64, the dot u64 up to which its writes are replaced, and its total at that dot. A total has 128 bits
//! in zigzag form: two varints, the low half first.

use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::time::WallMs;

/// The name under which a replica writes. It changes when the replica has lost or dropped its data (C2).
pub(crate) type ReplicaName = u64;
/// With a replica's name it names one write. It is a stamp of the replica's hybrid clock, so it is not given again when a key was
/// forgotten and begins anew.
pub(crate) type Dot = u64;

const FORMAT: u8 = 1;

/// The `at_ms` of a *reset*: the key's content was replaced or deleted, so older deadlines do not hold for what is written from then on.
/// Older programs read it as a deadline that passed before any write.
pub(crate) const RESET: WallMs = 1;

/// What a write has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Payload<'a> {
    /// A sibling, a string, a field's value, or nothing for a member. Only siblings have deadlines of their own; 0 is none.
    Value { bytes: &'a [u8], deadline_ms: WallMs },
    /// The sum of this replica's increments from the dot `since` on.
    Count { since: Dot, total: i128 },
    /// When the key expires (0: never; or `RESET`), and when it last did.
    Deadline { at_ms: WallMs, past_ms: WallMs },
}

/// A write that its replica has not replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry<'a> {
    pub dot: Dot,
    pub written_ms: WallMs,
    pub payload: Payload<'a>,
}

impl Entry<'_> {
    /// Orders concurrent writes: the newer one is greater.
    pub(crate) fn order(&self) -> (WallMs, Dot) {
        (self.written_ms, self.dot)
    }

    pub(crate) fn is_reset(&self) -> bool {
        matches!(self.payload, Payload::Deadline { at_ms: RESET, .. })
    }

    /// The oldest write that it stands for.
    pub(crate) fn first_dot(&self) -> Dot {
        if let Payload::Count { since, .. } = self.payload { since } else { self.dot }
    }
}

/// Says that all writes of another replica up to a dot are replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Replaced {
    pub replica: ReplicaName,
    pub up_to: Dot,
    /// That replica's count at this dot. Later increments count from there.
    pub total: i128,
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Share<'a> {
    pub entries: Vec<Entry<'a>>,
    pub replaced: Vec<Replaced>,
}

impl<'a> Share<'a> {
    /// Notes what is replaced, unless more of that replica is replaced already.
    pub(crate) fn replace(&mut self, more: Replaced) {
        match self.replaced.iter_mut().find(|known| known.replica == more.replica) {
            Some(known) if known.up_to < more.up_to => *known = more,
            Some(_) => {}
            None => self.replaced.push(more),
        }
    }

    /// An empty share has no bytes, and is stored as a tombstone.
    pub(crate) fn encode(&self) -> Vec<u8> {
        if *self == Share::default() {
            return Vec::new();
        }
        let mut out = Vec::with_capacity(64);
        out.push(FORMAT);
        put_varint(&mut out, self.entries.len() as u64);
        for entry in &self.entries {
            out.extend(entry.dot.to_le_bytes());
            put_varint(&mut out, entry.written_ms);
            match entry.payload {
                Payload::Value { bytes, deadline_ms } => {
                    out.push(0);
                    put_varint(&mut out, deadline_ms);
                    put_bytes(&mut out, bytes);
                }
                Payload::Count { since, total } => {
                    out.push(1);
                    out.extend(since.to_le_bytes());
                    put_total(&mut out, total);
                }
                Payload::Deadline { at_ms, past_ms } => {
                    out.push(2);
                    put_varint(&mut out, at_ms);
                    put_varint(&mut out, past_ms);
                }
            }
        }
        for replaced in &self.replaced {
            out.extend(replaced.replica.to_le_bytes());
            out.extend(replaced.up_to.to_le_bytes());
            put_total(&mut out, replaced.total);
        }
        out
    }

    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Share<'a>, Malformed> {
        let (mut reader, mut share) = (Reader::new(bytes), Share::default());
        if bytes.is_empty() {
            return Ok(share);
        }
        if reader.u8()? != FORMAT {
            return Err(Malformed("unknown format of a share"));
        }
        for _ in 0..reader.varint()? {
            let (dot, written_ms) = (reader.u64()?, reader.varint()?);
            let payload = match reader.u8()? {
                0 => Payload::Value { deadline_ms: reader.varint()?, bytes: reader.bytes()? },
                1 => Payload::Count { since: reader.u64()?, total: total(&mut reader)? },
                2 => Payload::Deadline { at_ms: reader.varint()?, past_ms: reader.varint()? },
                _ => return Err(Malformed("unknown kind of entry in a share")),
            };
            share.entries.push(Entry { dot, written_ms, payload });
        }
        while !reader.is_empty() {
            share.replaced.push(Replaced { replica: reader.u64()?, up_to: reader.u64()?, total: total(&mut reader)? });
        }
        Ok(share)
    }
}

/// Zigzag, the low half first.
fn put_total(out: &mut Vec<u8>, total: i128) {
    let zigzag = ((total << 1) ^ (total >> 127)) as u128;
    put_varint(out, zigzag as u64);
    put_varint(out, (zigzag >> 64) as u64);
}

fn total(reader: &mut Reader<'_>) -> Result<i128, Malformed> {
    let zigzag = u128::from(reader.varint()?) | u128::from(reader.varint()?) << 64;
    Ok((zigzag >> 1) as i128 ^ -((zigzag & 1) as i128))
}
