//! The record model that every room shares: tokens, versions, places and cells, and the join of two cells.
//!
//! A **place** names a cell: (namespace, token, key, kind, element). A **cell** has a value part and an expiry part, each under
//! a version of its own. Two cells of one place merge part by part (`join`), so that
//! merging, expiry, replication, repair and compaction share one rule.

use super::checksum::{crc16, hash64};
use super::time::{WallMs, hlc_ms};

/// A namespace's number. 0 is the system's own, 1 the default one.
pub type NamespaceId = u32;
/// Holds what a node must remember about namespaces and the cluster.
pub const NAMESPACE_SYSTEM: NamespaceId = 0;
/// Where a client that names none works.
pub const NAMESPACE_DEFAULT: NamespaceId = 1;

/// A key's place on the ring: the top 14 bits are its Redis Cluster slot, the other 50 are xxh3 of the key.
pub type Token = u64;

/// Bits of a token that are the Redis Cluster slot.
pub const SLOT_BITS: u32 = 14;

/// The Redis Cluster slot: CRC16 of the key, or of its {hash tag} where it has one that is not empty.
pub fn slot_of(key: &[u8]) -> u16 {
    let tag = crate::bytes::position(key, b'{').and_then(|open| {
        let rest = &key[open + 1..];
        let len = rest.iter().position(|&b| b == b'}')?;
        (len > 0).then(|| &rest[..len])
    });
    crc16(tag.unwrap_or(key)) & ((1 << SLOT_BITS) - 1)
}

/// The token of a key.
#[inline]
pub fn token_of(key: &[u8]) -> Token {
    (u64::from(slot_of(key)) << (64 - SLOT_BITS)) | (hash64(key) >> SLOT_BITS)
}

/// The vnode of a token, of `vnodes` equal arcs (a power of two).
#[inline]
pub fn vnode_of(token: Token, vnodes: u32) -> u32 {
    debug_assert!(vnodes.is_power_of_two() && vnodes > 1);
    (token >> (64 - vnodes.trailing_zeros())) as u32
}

/// The core (index into a node's list of data cores) that owns a vnode.
///
/// Round robin: vnodes are equal arcs, so cores differ by one vnode at most, and nodes with equal core counts agree on every vnode's core.
#[inline]
pub fn core_of(vnode: u32, cores: u16) -> u16 {
    debug_assert!(cores > 0);
    (vnode % u32::from(cores)) as u16
}

/// A version: hybrid clock (64 bits), writer (16), term (20), seq (28), compared in this order. docs/internals/replication.md "Versions".
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(pub u128);

const TERM_BITS: u32 = 20;
const SEQ_BITS: u32 = 28;
const MOVED_BIT: u32 = TERM_BITS + SEQ_BITS - 1;
/// The term of a put in a linked namespace is this, plus the number of its region.
const REGION_TERM: u32 = 1 << 18;
const _: () = assert!(64 + 16 + TERM_BITS + SEQ_BITS == 128);

/// A put keeps the lead of its clock over the wall clock if it is longer than this. Shorter leads are ordinary: clocks of nodes differ.
pub const LEAD_MS_MIN: u64 = 500;
/// A lead is kept as a number of this many bits, and above it the power of two that it is multiplied by.
const LEAD_BITS: u32 = 24;
const LEAD_SHIFT_MAX: u32 = (1 << (SEQ_BITS - LEAD_BITS)) - 1;

impl Version {
    /// Below every version that anything was ever written with.
    pub const ZERO: Version = Version(0);
    /// Above or equal to every version.
    pub const MAX: Version = Version(u128::MAX);

    /// A plain put's version: term and seq are 0.
    pub fn put(hlc: u64, writer: u16) -> Version {
        Version(u128::from(hlc) << 64 | u128::from(writer) << (TERM_BITS + SEQ_BITS))
    }

    /// The version of a put that is stamped when the wall clock shows `now_ms`. A hybrid clock never goes back, so after the wall clock was
    /// set back it is ahead of it, perhaps by hours. Then seq holds that lead, rounded down to 24 significant bits: exact up to 4 hours,
    /// to 2 s for a year, and at most 17 years. So every node finds the same deadline for every try of a put.
    #[inline]
    pub fn put_at(hlc: u64, writer: u16, now_ms: WallMs) -> Version {
        let lead_ms = hlc_ms(hlc).saturating_sub(now_ms);
        if lead_ms <= LEAD_MS_MIN {
            return Version::put(hlc, writer);
        }
        let shift = (u64::BITS - lead_ms.leading_zeros()).saturating_sub(LEAD_BITS).min(LEAD_SHIFT_MAX);
        let lead = (lead_ms >> shift).min((1 << LEAD_BITS) - 1);
        Version(Version::put(hlc, writer).0 | u128::from(shift << LEAD_BITS) | u128::from(lead))
    }

    /// When a put with this version began, in milliseconds since 1970: a time to live counts from here.
    pub fn begun_ms(self) -> WallMs {
        let (shift, lead) = (self.seq() >> LEAD_BITS, u64::from(self.seq()) & ((1 << LEAD_BITS) - 1));
        let lead_ms = if self.is_of_put() { lead << shift } else { 0 };
        hlc_ms(self.hlc()).saturating_sub(lead_ms)
    }

    /// The same put's version in this region. Writers of two regions may have the same number, so their versions differ by this.
    #[inline]
    #[must_use]
    pub fn in_region(self, region: u16) -> Version {
        let term = if region == 0 { 0 } else { REGION_TERM | u32::from(region) };
        Version(self.0 & !(((1 << TERM_BITS) - 1) << SEQ_BITS) | u128::from(term) << SEQ_BITS)
    }

    /// The region of a put. It is 0 in a namespace that was never linked, and in the region that began the link.
    #[inline]
    pub fn region(self) -> u16 {
        if self.term() >> u16::BITS == REGION_TERM >> u16::BITS { self.term() as u16 } else { 0 }
    }

    /// Whether a put in some region can have this version.
    #[inline]
    pub fn is_of_put(self) -> bool {
        self.term() == 0 || self.region() != 0
    }

    /// A read-modify-write's version: the clock and writer of what it read, and the leader's term and next seq.
    pub fn rmw(base: Version, term: u32, seq: u32) -> Version {
        assert!(term < 1 << TERM_BITS && seq < 1 << SEQ_BITS, "term {term} seq {seq}");
        let kept = base.0 >> (TERM_BITS + SEQ_BITS) << (TERM_BITS + SEQ_BITS);
        Version(kept | u128::from(term) << SEQ_BITS | u128::from(seq))
    }

    pub fn hlc(self) -> u64 {
        (self.0 >> 64) as u64
    }

    /// The version with which a value of a database is stored anew, although no client has written it. It sorts by the new clock, and
    /// has `first_hlc` in the place of writer, term and seq. The highest bit of the term marks it.
    #[must_use]
    pub fn moved_from(self, first_hlc: u64) -> Version {
        let low = (first_hlc >> MOVED_BIT << (MOVED_BIT + 1)) | 1 << MOVED_BIT | first_hlc & ((1 << MOVED_BIT) - 1);
        Version(u128::from(self.hlc()) << 64 | u128::from(low))
    }

    /// In a database: the clock of the client's write that gave a key this value, wherever it has moved since.
    pub fn first_hlc(self) -> u64 {
        let low = self.0 as u64;
        if low >> MOVED_BIT & 1 == 0 { self.hlc() } else { low >> (MOVED_BIT + 1) << MOVED_BIT | low & ((1 << MOVED_BIT) - 1) }
    }

    pub fn writer(self) -> u16 {
        (self.0 >> (TERM_BITS + SEQ_BITS)) as u16
    }

    pub fn term(self) -> u32 {
        (self.0 >> SEQ_BITS) as u32 & ((1 << TERM_BITS) - 1)
    }

    pub fn seq(self) -> u32 {
        self.0 as u32 & ((1 << SEQ_BITS) - 1)
    }

    /// Big-endian, so that bytes compare as versions do.
    pub fn to_bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }

    pub fn from_bytes(bytes: [u8; 16]) -> Version {
        Version(u128::from_be_bytes(bytes))
    }
}

impl std::fmt::Debug for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}.{}.{}", self.hlc(), self.writer(), self.term(), self.seq())
    }
}

/// What sort of cell a place holds. The number is part of the disk format and orders cells within a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Kind {
    /// The key itself: a string's value, or a collection's type and floor. Its element is empty.
    Head = 0,
    /// 64 KiB of a large string; the element is its number, u32 big-endian.
    Chunk = 1,
    /// An element of a collection whose elements lie by themselves. The head's floor makes older ones dead.
    Field = 2,
}

impl Kind {
    #[inline]
    pub fn from_u8(byte: u8) -> Option<Kind> {
        Some(match byte {
            0 => Kind::Head,
            1 => Kind::Chunk,
            2 => Kind::Field,
            _ => return None,
        })
    }
}

/// A collection's type, in its head.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum CollectionType {
    Hash = 1,
    Set = 2,
    SortedSet = 3,
    List = 4,
    /// A long string in pieces. Clients see it as any other string.
    String = 5,
    Stream = 7,
    Json = 8,
    Bloom = 9,
}

impl CollectionType {
    /// The type that a byte on disk stands for.
    #[inline]
    pub fn from_u8(byte: u8) -> Option<CollectionType> {
        use CollectionType::{Bloom, Hash, Json, List, Set, SortedSet, Stream, String};
        [Hash, Set, SortedSet, List, String, Stream, Json, Bloom].into_iter().find(|of| *of as u8 == byte)
    }
}

/// The value part of a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Body<'a> {
    /// This cell says nothing about the value (an EXPIRE); its version is ZERO.
    Silent,
    /// Deleted, or expired. A delete has a version of its own; what an expired value leaves has the value's, and gives way to it: elsewhere
    /// the same value may have got a later deadline.
    Tombstone,
    /// A string that fits, or an element's payload.
    Bytes(&'a [u8]),
    /// A string in chunk cells of the same version; elements below this version are dead.
    Chunked { len: u32 },
    /// A collection: elements below `floor` are dead; `context` is what the type keeps in its head.
    Collection { of: CollectionType, floor: Version, context: &'a [u8] },
}

/// The expiry part of a cell. Under `Version::ZERO` the cell says nothing about expiry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry {
    pub version: Version,
    /// Hidden from this instant on; 0 means never.
    pub deadline_ms: WallMs,
}

/// What one place stores: a version, a body and a deadline. It borrows its bytes. The manual calls a stored record a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    pub version: Version,
    pub body: Body<'a>,
    pub expiry: Expiry,
}

impl<'a> Record<'a> {
    /// A value without expiry. A put always speaks about expiry too, so that an older EXPIRE cannot touch it.
    pub fn value(version: Version, bytes: &'a [u8]) -> Record<'a> {
        Record { version, body: Body::Bytes(bytes), expiry: Expiry { version, deadline_ms: 0 } }
    }

    /// A delete.
    pub fn tombstone(version: Version) -> Record<'static> {
        Record { version, body: Body::Tombstone, expiry: Expiry { version, deadline_ms: 0 } }
    }

    /// Only a new deadline (0: none).
    pub fn expire(version: Version, deadline_ms: WallMs) -> Record<'static> {
        Record { version: Version::ZERO, body: Body::Silent, expiry: Expiry { version, deadline_ms } }
    }

    /// The same cell with a deadline under its own version.
    pub fn with_deadline(mut self, deadline_ms: WallMs) -> Record<'a> {
        self.expiry = Expiry { version: self.version, deadline_ms };
        self
    }

    /// Past its deadline at `now_ms`.
    pub fn is_expired(&self, now_ms: WallMs) -> bool {
        self.expiry.deadline_ms != 0 && self.expiry.deadline_ms <= now_ms
    }

    /// There is a value and it is not past its deadline.
    pub fn is_live(&self, now_ms: WallMs) -> bool {
        !matches!(self.body, Body::Silent | Body::Tombstone) && !self.is_expired(now_ms)
    }

    /// The highest version of any part.
    #[inline]
    pub fn newest(&self) -> Version {
        self.version.max(self.expiry.version)
    }

    /// What remains of an expired cell: the same versions, no payload.
    pub fn remnant(&self) -> Record<'static> {
        Record { version: self.version, body: Body::Tombstone, expiry: self.expiry }
    }
}

/// The join of two cells of one place: part by part the newer one; on equal versions a total order on content decides, a tombstone last.
/// Commutative, associative, idempotent.
pub fn join<'a>(a: Record<'a>, b: Record<'a>) -> Record<'a> {
    let value = if (a.version, a.body) >= (b.version, b.body) { a } else { b };
    Record { expiry: a.expiry.max(b.expiry), ..value }
}

#[cfg(test)]
mod tests {
    use super::super::prng::Prng;
    use super::*;

    fn any_cell(prng: &mut Prng) -> Record<'static> {
        let version = Version::put(prng.below(4), prng.below(2) as u16);
        let of = |n| if n == 0 { CollectionType::Hash } else { CollectionType::List };
        let body = match prng.below(6) {
            0 => Body::Silent,
            1 => Body::Tombstone,
            2 => Body::Bytes(b"a"),
            3 => Body::Bytes(b"b"),
            4 => Body::Chunked { len: prng.below(3) as u32 },
            _ => Body::Collection { of: of(prng.below(2)), floor: Version::put(prng.below(3), 0), context: b"" },
        };
        let version = if body == Body::Silent { Version::ZERO } else { version };
        let expiry = Expiry { version: Version::put(prng.below(4), 0), deadline_ms: prng.below(3) };
        Record { version, body, expiry }
    }

    #[test]
    fn join_is_commutative_associative_and_idempotent() {
        let mut prng = Prng::new(1);
        for _ in 0..20_000 {
            let [a, b, c] = [any_cell(&mut prng), any_cell(&mut prng), any_cell(&mut prng)];
            assert_eq!(join(a, b), join(b, a));
            assert_eq!(join(join(a, b), c), join(a, join(b, c)));
            assert_eq!(join(a, a), a);
        }
    }

    #[test]
    fn an_expire_that_raced_with_a_put_touches_only_what_is_older() {
        let put = Record::value(Version::put(5, 0), b"new");
        let old = join(put, Record::expire(Version::put(4, 0), 10));
        assert_eq!(old, put);
        let new = join(put, Record::expire(Version::put(6, 0), 10));
        assert_eq!((new.body, new.expiry.deadline_ms), (Body::Bytes(b"new"), 10));
        assert!(new.is_live(9) && !new.is_live(10));
    }

    #[test]
    fn what_an_expired_value_left_gives_way_to_the_value_with_a_later_deadline() {
        let (put, later) = (Version::put(5, 0), Version::put(6, 0));
        let left = Record::value(put, b"v").with_deadline(10).remnant();
        let kept = Record { expiry: Expiry { version: later, deadline_ms: 0 }, ..Record::value(put, b"v") };
        assert!(join(left, kept) == kept && join(left, kept).is_live(11));
        let same = join(left, Record::value(put, b"v").with_deadline(10));
        assert!(!same.is_live(10), "under the deadline that it died of it stays hidden");
        assert_eq!(join(Record::tombstone(later), kept).body, Body::Tombstone, "a delete is newer than what it deletes");
    }

    #[test]
    fn versions_compare_by_clock_then_writer_then_term_then_seq() {
        let put = Version::put(9, 3);
        let rmw = Version::rmw(put, 2, 7);
        assert!(put < rmw && rmw < Version::put(9, 4) && Version::rmw(put, 2, 8) > rmw);
        assert_eq!((rmw.hlc(), rmw.writer(), rmw.term(), rmw.seq()), (9, 3, 2, 7));
        assert_eq!(Version::from_bytes(rmw.to_bytes()), rmw);
        assert_eq!(rmw.begun_ms(), hlc_ms(rmw.hlc()), "the seq of a leader is no lead");
        for first in [1, 1 << MOVED_BIT, 1_800_000_000_000 << 16 | 5, u64::MAX >> 1] {
            let moved = Version::put(7, u16::MAX).moved_from(first);
            assert_eq!((moved.hlc(), moved.first_hlc(), Version::put_at(first, u16::MAX, 1).first_hlc()), (7, first, first));
        }
    }

    #[test]
    fn a_region_changes_only_the_order_of_equal_versions() {
        let put = Version::put_at(1_800_000_900_000 << 16, 3, 1_800_000_000_000);
        for region in [0, 1, 2, u16::MAX] {
            let ours = put.in_region(7).in_region(region);
            assert_eq!((ours.region(), ours.hlc(), ours.writer(), ours.begun_ms()), (region, put.hlc(), 3, 1_800_000_000_000));
            assert!(ours.is_of_put() && (ours == put) == (region == 0) && ours < Version::put(put.hlc(), 4));
        }
        assert!(!Version::rmw(put, 2, 7).is_of_put() && !put.moved_from(5).is_of_put());
    }

    #[test]
    fn slots_match_redis_cluster() {
        assert_eq!(slot_of(b"123456789"), 0x31C3 & 0x3FFF);
        assert_eq!(slot_of(b"{user1000}.following"), slot_of(b"{user1000}.followers"));
        assert_eq!(slot_of(b"foo{}{bar}"), crc16(b"foo{}{bar}") & 0x3FFF);
        assert_eq!(vnode_of(token_of(b"foo"), 16384), u32::from(slot_of(b"foo")));
    }

    #[test]
    fn a_version_tells_when_its_put_began_however_far_its_clock_is_ahead() {
        const NOW_MS: u64 = 1_800_000_000_000;
        let begun = |lead_ms: u64| {
            let version = Version::put_at((NOW_MS + lead_ms) << 16 | 7, 3, NOW_MS);
            assert_eq!((version.hlc(), version.writer(), version.term()), ((NOW_MS + lead_ms) << 16 | 7, 3, 0));
            version.begun_ms() - NOW_MS
        };
        assert_eq!([0, LEAD_MS_MIN].map(begun), [0, LEAD_MS_MIN], "ordinary: the version is a plain one");
        assert_eq!([LEAD_MS_MIN + 1, 3_600_000, 4 * 3_600_000].map(begun), [0; 3]);
        let (day, year) = (86_400_000, 365 * 86_400_000);
        assert!(begun(day + 1) < 8 && begun(30 * day + 1) < 256 && begun(year + 1) < 2048 && begun(17 * year + 1) < 32_768);
        assert!(begun(80 * year) > 60 * year, "longer leads are not kept");
        assert_eq!(Version::put_at(5 << 16, 3, NOW_MS), Version::put(5 << 16, 3), "a clock behind the wall clock");
    }
}
