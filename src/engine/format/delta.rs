//! A delta describes the payload of a cell by an earlier payload of its place, the *base*. Only log records have deltas.
//!
//! A delta is encoded like its cell, but has this in the place of the payload:
//!
//!   version of the base 16 BE | checksum u32 of the payload | steps
//!   step: varint length, new bytes | varint offset, varint length of bytes from the base
//!
//! The encoder knows nothing of data types. It looks up a few bytes from the middle of the payload in the base, extends that match in both
//! directions, and does the same with what is left on each side.
//!
//! A delta stands for a head or node of a database, of at most 64 KiB. The payload is the string's bytes, or what follows the collection's
//! floor. The checksum is the low 32 bits of its xxh3.
//!
//! The base is the place's value before the record, and may lie in a table. A reader skips the delta if it has a value that is at least as
//! new. Any other version than the base's is damage, which a replica mends with a copy.

use super::parse_cell;
use memchr::memmem;
use ringkv_base::checksum::hash64;
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::limits::CHUNK_BYTES;
use ringkv_base::record::{Body, Record, Version};
use std::ops::Range;

/// The longest payload that a delta describes. A longer string lies in chunks.
pub const PAYLOAD_BYTES_MAX: usize = CHUNK_BYTES;

/// A match begins with this many equal bytes.
const ANCHOR_BYTES: usize = 16;
/// No match is sought for fewer bytes.
const SOUGHT_BYTES_MIN: usize = 2 * ANCHOR_BYTES;
/// How often one delta may search its base, and how many hits of a search it compares. They keep the work linear.
const SEARCHES_MAX: usize = 8;
const HITS_MAX: usize = 64;

/// The bytes of a string, or of a collection's head. They end the encoded cell.
pub(crate) fn payload_of<'a>(cell: &Record<'a>) -> Option<&'a [u8]> {
    match cell.body {
        Body::Bytes(bytes) | Body::Collection { context: bytes, .. } => Some(bytes),
        Body::Silent | Body::Tombstone | Body::Chunked { .. } => None,
    }
}

/// A delta, taken apart.
pub(crate) struct Delta<'a> {
    pub version: Version,
    pub base: Version,
    /// The encoded cell up to its payload.
    header: &'a [u8],
    checksum: u32,
    steps: &'a [u8],
}

impl<'a> Delta<'a> {
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Delta<'a>, Malformed> {
        let cell = parse_cell(bytes)?;
        let payload = payload_of(&cell).ok_or(Malformed("a delta without a payload"))?;
        let mut reader = Reader::new(payload);
        let (base, checksum) = (Version::from_bytes(reader.array()?), reader.u32()?);
        Ok(Delta { version: cell.version, base, header: &bytes[..bytes.len() - payload.len()], checksum, steps: reader.rest() })
    }

    /// Whether `expand` needs no more than this cell: it is the base, or it makes the delta obsolete.
    pub(crate) fn is_decided_by(&self, stored: &Record<'_>) -> bool {
        stored.version == self.base || stored.version >= self.version
    }

    /// Whether `expand` would miss its base.
    pub(crate) fn lacks_base(&self, stored: Option<&Record<'_>>) -> bool {
        !stored.is_some_and(|stored| stored.version >= self.version || stored.version == self.base && payload_of(stored).is_some())
    }

    /// Replaces `out` with the encoded cell. Returns false if the delta is obsolete.
    ///
    /// # Errors
    /// `stored` is not the base, or the delta is damaged.
    pub(crate) fn expand(&self, stored: Option<Record<'_>>, out: &mut Vec<u8>) -> Result<bool, Malformed> {
        if stored.is_some_and(|stored| stored.version >= self.version) {
            return Ok(false);
        }
        let base = stored.filter(|stored| stored.version == self.base).as_ref().and_then(payload_of);
        let base = base.ok_or(Malformed("the base of a delta is missing"))?;
        out.clear();
        out.extend_from_slice(self.header);
        let mut steps = Reader::new(self.steps);
        while !steps.is_empty() {
            out.extend_from_slice(steps.bytes()?);
            let (offset, len) = (steps.varint()? as usize, steps.varint()? as usize);
            out.extend_from_slice(base.get(offset..offset.saturating_add(len)).ok_or(Malformed("a delta reaches beyond its base"))?);
            if out.len() - self.header.len() > PAYLOAD_BYTES_MAX {
                return Err(Malformed("a delta is too long"));
            }
        }
        if hash64(&out[self.header.len()..]) as u32 == self.checksum { Ok(true) } else { Err(Malformed("checksum of a delta")) }
    }
}

/// Replaces `out` with the delta from `base` to an encoded cell. Returns `None` if that would save less than a quarter of the payload.
pub(crate) fn encode(base: &Record<'_>, cell: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let parsed = parse_cell(cell).ok().filter(|cell| cell.version > base.version)?;
    let (old, new) = (payload_of(base)?, payload_of(&parsed).filter(|new| new.len() <= PAYLOAD_BYTES_MAX)?);
    out.clear();
    out.extend_from_slice(&cell[..cell.len() - new.len()]);
    out.extend_from_slice(&base.version.to_bytes());
    out.extend_from_slice(&(hash64(new) as u32).to_le_bytes());
    let first = Match { old: 0, new: 0, len: common_prefix(old, new) };
    let len = common_suffix(old, &new[first.len..]);
    let last = Match { old: old.len() - len, new: new.len() - len, len };
    let mut encoder = Encoder { old, new, out, done: 0, searches: 0 };
    encoder.put(first);
    encoder.put_between(first.len..last.new, [first, last]);
    encoder.put(last);
    (out.len() <= cell.len() - new.len() / 4).then_some(())
}

/// Equal bytes, and their offsets in both payloads.
#[derive(Clone, Copy)]
struct Match {
    old: usize,
    new: usize,
    len: usize,
}

struct Encoder<'a> {
    old: &'a [u8],
    new: &'a [u8],
    out: &'a mut Vec<u8>,
    /// The steps so far describe this many bytes of `new`.
    done: usize,
    searches: usize,
}

impl Encoder<'_> {
    fn put(&mut self, found: Match) {
        put_bytes(self.out, &self.new[self.done..found.new]);
        put_varint(self.out, found.old as u64);
        put_varint(self.out, found.len as u64);
        self.done = found.new + found.len;
    }

    /// Puts the matches in a range of `new`, which lies between two other matches. Each call at least halves the range.
    fn put_between(&mut self, range: Range<usize>, [before, after]: [Match; 2]) {
        if range.len() < SOUGHT_BYTES_MIN {
            return;
        }
        if let Some(found) = self.match_in_middle(&range, [before, after]) {
            self.put_between(range.start..found.new, [before, found]);
            self.put(found);
            self.put_between(found.new + found.len..range.end, [found, after]);
        } else {
            let middle = range.start.midpoint(range.end);
            self.put_between(range.start..middle, [before, after]);
            self.put_between(middle..range.end, [before, after]);
        }
    }

    fn match_in_middle(&mut self, range: &Range<usize>, neighbours: [Match; 2]) -> Option<Match> {
        let (old, new) = (self.old, self.new);
        let at = range.start + (range.len() - ANCHOR_BYTES) / 2;
        let anchor: &[u8; ANCHOR_BYTES] = new[at..].first_chunk()?;
        let extend = |from: usize| {
            let back = common_suffix(&old[..from], &new[range.start..at]);
            Match { old: from - back, new: at - back, len: back + common_prefix(&old[from..], &new[at..range.end]) }
        };
        // Most bytes have moved as far as a neighbour has.
        let likely = neighbours.into_iter().filter_map(|near| (near.old + at).checked_sub(near.new));
        let is_hit = |from: &usize| old.get(*from..).and_then(<[u8]>::first_chunk) == Some(anchor);
        let mut best = None::<Match>;
        let mut is_long_enough = |from: usize| {
            let found = extend(from);
            best = best.filter(|best| best.len >= found.len).or(Some(found));
            found.len >= range.len() / 3
        };
        if !likely.filter(is_hit).any(&mut is_long_enough) && self.searches < SEARCHES_MAX {
            self.searches += 1;
            _ = memmem::find_iter(old, anchor).take(HITS_MAX).any(is_long_enough);
        }
        best
    }
}

/// Vector instructions compare this many bytes at once.
const LANE_BYTES: usize = 32;

fn common_prefix(one: &[u8], other: &[u8]) -> usize {
    let lanes = one.as_chunks::<LANE_BYTES>().0.iter().zip(other.as_chunks::<LANE_BYTES>().0);
    let len = LANE_BYTES * lanes.take_while(|(one, other)| one == other).count();
    len + one[len..].iter().zip(&other[len..]).take_while(|(one, other)| one == other).count()
}

fn common_suffix(one: &[u8], other: &[u8]) -> usize {
    let lanes = one.as_rchunks::<LANE_BYTES>().1.iter().rev().zip(other.as_rchunks::<LANE_BYTES>().1.iter().rev());
    let len = LANE_BYTES * lanes.take_while(|(one, other)| one == other).count();
    let rest = one[..one.len() - len].iter().rev().zip(other[..other.len() - len].iter().rev());
    len + rest.take_while(|(one, other)| one == other).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::put_cell;
    use ringkv_base::prng::Prng;

    fn value(clock: u64, bytes: &[u8]) -> Record<'_> {
        Record::value(Version::put(clock, 0), bytes)
    }

    /// Also checks that the delta gives the cell back.
    fn delta_of(old: &[u8], new: &[u8]) -> Option<Vec<u8>> {
        let (mut cell, mut delta, mut expanded) = (Vec::new(), Vec::new(), Vec::new());
        put_cell(&mut cell, &value(3, new));
        encode(&value(1, old), &cell, &mut delta)?;
        assert_eq!(Delta::parse(&delta).unwrap().expand(Some(value(1, old)), &mut expanded), Ok(true));
        assert_eq!(expanded, cell);
        Some(delta)
    }

    fn random(prng: &mut Prng, len: u64, letters: u64) -> Vec<u8> {
        (0..len).map(|_| prng.below(letters) as u8).collect()
    }

    #[test]
    fn a_delta_grows_with_the_edits_and_not_with_the_value() {
        let prng = &mut Prng::new(1);
        for round in 0..2_000 {
            let (len, letters, edits) = (prng.below(4_000), [1, 2, 256][round % 3], prng.below(5) as usize);
            let old = random(prng, len, letters);
            let mut new = old.clone();
            for _ in 0..edits {
                let (at, gone, added) = (prng.below(new.len() as u64 + 1) as usize, prng.below(30) as usize, prng.below(30));
                new.splice(at..new.len().min(at + gone), random(prng, added, 256));
            }
            let bytes = delta_of(&old, &new).map_or(new.len() / 2, |delta| delta.len());
            assert!(bytes <= 50 + 100 * edits, "round {round}: {bytes} bytes for {edits} edits");
        }
        assert_eq!(delta_of(&random(prng, 3_000, 256), &random(prng, 3_000, 256)), None);
    }

    #[test]
    fn items_that_look_alike_move_in_one_step() {
        let list = |first: u32| (first..first + 40).map(|id| format!(r#"{{"kind":"a page was viewed","id":{id}}}"#)).collect::<String>();
        assert!(delta_of(list(1_001).as_bytes(), list(1_000).as_bytes()).unwrap().len() < 100);
    }

    #[test]
    fn the_bytes_are_frozen_and_only_the_base_expands_them() {
        let old: Vec<u8> = (0..100).collect();
        let new = [&old[..40], b"new", &old[50..]].concat();
        let (delta, out) = (delta_of(&old, &new).unwrap(), &mut Vec::new());
        let (versions, checksum) = ([3, 1].map(|clock| Version::put(clock, 0).to_bytes()).concat(), hash64(&new) as u32);
        assert_eq!(delta, [&[0x11], &versions[..], &checksum.to_le_bytes(), &[0, 0, 40, 3], b"new", &[50, 50]].concat());
        let parsed = Delta::parse(&delta).unwrap();
        assert_eq!(parsed.expand(Some(value(3, b"")), out), Ok(false));
        for wrong in [None, Some(value(2, &old)), Some(value(1, &[0; 100])), Some(value(1, &old[..99])), Some(value(1, &old).remnant())] {
            assert!(parsed.expand(wrong, out).is_err());
        }
        for len in 0..delta.len() {
            assert!(Delta::parse(&delta[..len]).and_then(|cut| cut.expand(Some(value(1, &old)), out)).is_err());
        }
    }
}
