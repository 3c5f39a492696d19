//! Where the cells of strict namespaces lie, and how batches and copies name them. `docs/format.md` has the bytes.
//!
//! They lie in hidden namespaces, which repair and moves of plain values leave alone. Every cell is written whole, under a version that
//! rises with the log. So applying a row twice, or before an older one, changes nothing.

use crate::common::namespaces::{PARTS, hidden_parts};
use ringkv_base::checksum::hash64;
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::limits::{KEY_BYTES_MAX, PARTITION_NAMESPACES, VALUE_BYTES_MAX};
use ringkv_base::record::{Body, NamespaceId, Record, Token, Version, token_of, vnode_of};
use ringkv_base::time::WallMs;
use ringkv_command::db::Space;
use ringkv_engine::KeyRef;
use ringkv_engine::format::{parse_cell, put_cell};

/// The state and the log of groups.
pub(crate) const GROUPS: NamespaceId = PARTITION_NAMESPACES.start;
/// What coordinators were answered last. Namespaces from here on are replicated.
pub(crate) const NOTES: NamespaceId = GROUPS + 1;
/// The parts that there are, in the order of their numbers.
const SPACES: [Space; 5] = [Space::Keys, Space::Nodes, Space::Remains, Space::Times, Space::Ends];
/// What stands before the key in a list of deadlines.
const KEY_PREFIX_BYTES: usize = 8;

/// The hidden namespace that has a part of a strict one. Parts that strict namespaces lack share one, which stays empty.
pub(crate) fn namespace_of(strict: NamespaceId, space: Space) -> NamespaceId {
    hidden_parts(strict).start + SPACES.iter().position(|known| *known == space).unwrap_or(SPACES.len()) as u32
}

/// The strict namespace that a hidden one belongs to, and which part it is.
pub(crate) fn part_of(namespace: NamespaceId) -> Option<(NamespaceId, Space)> {
    let above = namespace.checked_sub(GROUPS).filter(|above| *above >= PARTS && PARTITION_NAMESPACES.contains(&namespace))?;
    Some((above / PARTS, *SPACES.get((above % PARTS) as usize)?))
}

/// Whether a hidden namespace has data, which all replicas have alike.
pub(crate) fn is_replicated(namespace: NamespaceId) -> bool {
    (NOTES..PARTITION_NAMESPACES.end).contains(&namespace)
}

/// One partition's arc of the ring.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TokenRange {
    pub vnode: u32,
    pub vnodes: u32,
}

impl TokenRange {
    pub(crate) fn first(self) -> Token {
        Token::from(self.vnode) << (Token::BITS - self.vnodes.trailing_zeros())
    }

    /// Keys of clients have their own tokens. All else is spread over the arc.
    pub(crate) fn key(self, namespace: NamespaceId, key: &[u8]) -> KeyRef<'_> {
        let is_clients = matches!(part_of(namespace), Some((_, Space::Keys)));
        KeyRef {
            namespace,
            token: if is_clients { token_of(key) } else { self.first() | hash64(key) >> self.vnodes.trailing_zeros() },
            key,
        }
    }
}

/// Appends a row, and gives the bytes of its cell.
pub(crate) fn put_row(out: &mut Vec<u8>, namespace: NamespaceId, key: &[u8], cell: &Record<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_cell(&mut bytes, cell);
    put_varint(out, namespace.into());
    put_bytes(out, key);
    put_bytes(out, &bytes);
    bytes
}

/// The next row, which must be one of this partition.
pub(crate) fn read_row<'a>(reader: &mut Reader<'a>, token_range: TokenRange) -> Result<(KeyRef<'a>, Record<'a>), Malformed> {
    let namespace = u32::try_from(reader.varint()?).ok().filter(|id| is_replicated(*id)).ok_or(Malformed("a row of another namespace"))?;
    let (key, cell) = (token_range.key(namespace, reader.bytes()?), parse_cell(reader.bytes()?)?);
    let is_whole = match cell.body {
        Body::Bytes(bytes) | Body::Collection { context: bytes, .. } => bytes.len() <= VALUE_BYTES_MAX,
        Body::Tombstone => true,
        Body::Silent | Body::Chunked { .. } => false,
    };
    let fits = key.key.len() <= KEY_BYTES_MAX + KEY_PREFIX_BYTES && vnode_of(key.token, token_range.vnodes) == token_range.vnode;
    if is_whole && fits { Ok((key, cell)) } else { Err(Malformed("a row that no partition has")) }
}

/// How far a log has come in time. Each batch begins with its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Moment {
    /// At least the version of each row so far. It may be far ahead of the wall clock.
    pub stamp: Version,
    /// Deadlines up to here have passed for every later leader (R11).
    pub clock_ms: WallMs,
}

impl Moment {
    pub(crate) const BYTES: usize = size_of::<Version>() + size_of::<WallMs>();

    #[must_use]
    pub(crate) fn max(self, other: Moment) -> Moment {
        Moment { stamp: self.stamp.max(other.stamp), clock_ms: self.clock_ms.max(other.clock_ms) }
    }

    pub(crate) fn to_bytes(self) -> [u8; Moment::BYTES] {
        let mut bytes = [0; Moment::BYTES];
        let (stamp, clock) = bytes.split_at_mut(size_of::<Version>());
        stamp.copy_from_slice(&self.stamp.to_bytes());
        clock.copy_from_slice(&self.clock_ms.to_le_bytes());
        bytes
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Moment, Malformed> {
        Ok(Moment { stamp: Version::from_bytes(reader.array()?), clock_ms: reader.u64()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;

    const ARC: TokenRange = TokenRange { vnode: 11, vnodes: 16 };

    #[test]
    fn parts_have_namespaces_of_their_own() {
        assert_eq!((GROUPS, NOTES, namespace_of(2, Space::Keys), namespace_of(256, Space::Ends)), (1024, 1025, 1040, 3076), "on disk");
        assert!(SPACES.iter().all(|space| part_of(namespace_of(7, *space)) == Some((7, *space))));
        assert_eq!([1, GROUPS, NOTES, namespace_of(7, Space::Pages), 4096].map(part_of), [None; 5]);
        assert_eq!(vnode_of(ARC.key(namespace_of(2, Space::Nodes), b"any").token, 16), 11);
    }

    #[test]
    fn a_row_comes_back_only_in_its_partition_and_damage_is_no_panic() {
        let (keys, cell, mut bytes) = (namespace_of(2, Space::Keys), Record::value(Version(5), b"v").with_deadline(9), Vec::new());
        put_row(&mut bytes, keys, b"foo", &cell);
        assert_eq!(read_row(&mut Reader::new(&bytes), ARC), Ok((ARC.key(keys, b"foo"), cell)), "slot 12182");
        assert!(read_row(&mut Reader::new(&bytes), TokenRange { vnode: 10, ..ARC }).is_err());
        let mut foreign = Vec::new();
        put_row(&mut foreign, GROUPS, b"foo", &cell);
        assert!(read_row(&mut Reader::new(&foreign), ARC).is_err());
        let mut prng = Prng::new(1);
        for _ in 0..5000 {
            let mut changed = bytes[..prng.between(1, bytes.len() as u64) as usize].to_vec();
            let at = prng.below(changed.len() as u64) as usize;
            changed[at] = prng.below(256) as u8;
            let read = read_row(&mut Reader::new(&changed), ARC);
            assert!(read.is_err() || read.is_ok_and(|(key, _)| is_replicated(key.namespace)));
        }
    }
}
