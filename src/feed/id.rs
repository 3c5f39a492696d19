//! Positions in the feed, and their form as the ids of a Redis stream.

use ringkv_base::codec::{Malformed, Reader, put_varint};
use ringkv_base::time::{HLC_COUNTER_BITS, WallMs, hlc_ms};
use std::fmt;

/// A value of the hybrid clock.
pub type Stamp = u64;

const SEQUENCE_MAX: u64 = (1 << 48) - 1;
const MS_MAX: WallMs = u64::MAX >> HLC_COUNTER_BITS;

/// The id of a change. As a position, it includes that change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id {
    pub stamp: Stamp,
    pub host: u16,
    /// Among the changes of its row.
    pub index: u16,
}

impl Id {
    pub const MAX: Id = Id::end_of(Stamp::MAX);

    /// The position behind all changes with this stamp.
    pub const fn end_of(stamp: Stamp) -> Id {
        Id { stamp, host: u16::MAX, index: u16::MAX }
    }

    /// The highest id that is not above the stream id `ms-sequence`.
    pub fn of_stream(ms: WallMs, sequence: u64) -> Id {
        if ms > MS_MAX {
            return Id::MAX;
        }
        let sequence = sequence.min(SEQUENCE_MAX);
        Id { stamp: ms << HLC_COUNTER_BITS | sequence >> 32, host: (sequence >> 16) as u16, index: sequence as u16 }
    }

    /// Reads `ms-sequence`, or `ms` for `ms-0`.
    pub fn parse(text: &[u8]) -> Option<Id> {
        let text = std::str::from_utf8(text).ok()?;
        let (ms, sequence) = text.split_once('-').unwrap_or((text, "0"));
        Some(Id::of_stream(ms.parse().ok()?, sequence.parse().ok()?))
    }

    pub fn ms(self) -> WallMs {
        hlc_ms(self.stamp)
    }

    /// The second number of its stream id. A double holds it exactly.
    pub fn sequence(self) -> u64 {
        u64::from(self.stamp as u16) << 32 | u64::from(self.host) << 16 | u64::from(self.index)
    }

    /// The position right before it. The lowest id stays.
    #[must_use]
    pub fn previous(self) -> Id {
        match (self.ms(), self.sequence()) {
            (0, 0) => self,
            (ms, 0) => Id::of_stream(ms - 1, SEQUENCE_MAX),
            (ms, sequence) => Id::of_stream(ms, sequence - 1),
        }
    }

    /// The position right after it. The highest id stays.
    #[must_use]
    pub fn next(self) -> Id {
        if self.sequence() == SEQUENCE_MAX { Id::of_stream(self.ms() + 1, 0) } else { Id::of_stream(self.ms(), self.sequence() + 1) }
    }

    /// The highest stamp of which it includes all changes.
    pub fn whole_stamp(self) -> Stamp {
        if self == Id::end_of(self.stamp) { self.stamp } else { self.stamp.saturating_sub(1) }
    }

    pub fn put(self, out: &mut Vec<u8>) {
        put_varint(out, self.ms());
        put_varint(out, self.sequence());
    }

    pub fn read(reader: &mut Reader<'_>) -> Result<Id, Malformed> {
        Ok(Id::of_stream(reader.varint()?, reader.varint()?))
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms(), self.sequence())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_keep_their_order_as_stream_ids() {
        let first = Id { stamp: 5 << 16, host: 0, index: 0 };
        let ids = [first.previous(), first, Id { index: 9, ..first }, Id { host: 257, ..first }, Id::end_of(first.stamp + 1), Id::MAX];
        assert!(ids.is_sorted() && ids.map(|id| (id.ms(), id.sequence())).is_sorted());
        assert_eq!(ids.map(|id| Id::parse(id.to_string().as_bytes())), ids.map(Some));
        assert_eq!(first.previous(), Id::end_of(first.whole_stamp()));
        assert_eq!(Id::parse(b"4-18446744073709551615"), Some(first.previous()));
        assert_eq!([&b"5"[..], b"5-", b"x", b""].map(Id::parse), [Some(first), None, None, None]);
    }
}
