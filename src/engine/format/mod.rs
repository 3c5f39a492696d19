//! Every byte on disk. Nothing else in the engine builds or takes apart a structure that outlives the process.
//! `docs/internals/format.md` gives the conventions and the main formats. Each file here has the details of its own.

pub mod block;
pub mod delta;
pub(crate) mod hints;
pub(crate) mod key_blocks;
pub mod layout;
pub mod lz4;
pub mod manifest;
pub(crate) mod search;
pub mod table;
pub mod table_index;
pub mod wal;

use ringkv_base::bytes::position;
use ringkv_base::codec::{Malformed, Reader};
use ringkv_base::record::{Body, CollectionType, Expiry, Kind, NamespaceId, Record, Token, Version};

/// Whose a file is: in every header, and mixed into the checksums of what follows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    pub cluster: u64,
    pub node: u64,
}

// ---------------------------------------------------------------------------------------------------------------------------------
// Places. Encoded so that bytes compare as places do: (namespace, token, key, kind, element).
//
//   namespace u32 BE | token u64 BE | key with 00 → 00 FF | 00 01 | kind u8 | element
//
// The prefix up to and with `00 01` names the key: filters hash it, and all cells of a key follow each other.

/// Bytes before the key in an encoded place.
pub(crate) const PLACE_HEADER_BYTES: usize = 12;

/// A place, taken apart. The key is still escaped where it holds zeros (`unescape`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place<'a> {
    pub namespace: NamespaceId,
    pub token: Token,
    pub escaped_key: &'a [u8],
    pub kind: Kind,
    pub element: &'a [u8],
}

/// Appends the part of a place that names the key.
#[inline(always)]
pub(crate) fn put_key_prefix(out: &mut Vec<u8>, namespace: NamespaceId, token: Token, key: &[u8]) {
    out.reserve(PLACE_HEADER_BYTES + key.len() + 3);
    let header = (u128::from(namespace) << Token::BITS | u128::from(token)).to_be_bytes();
    out.extend_from_slice(&header[header.len() - PLACE_HEADER_BYTES..]);
    if position(key, 0).is_some() {
        put_escaped(out, key)
    } else {
        out.extend_from_slice(key)
    }
    out.extend_from_slice(&[0, 1]);
}

#[inline(never)]
fn put_escaped(out: &mut Vec<u8>, mut rest: &[u8]) {
    while let Some(zero) = position(rest, 0) {
        out.extend_from_slice(&rest[..zero]);
        out.extend_from_slice(&[0, 0xFF]);
        rest = &rest[zero + 1..];
    }
    out.extend_from_slice(rest);
}

/// Appends an encoded place.
#[inline(always)]
pub fn put_place(out: &mut Vec<u8>, namespace: NamespaceId, token: Token, key: &[u8], kind: Kind, element: &[u8]) {
    put_key_prefix(out, namespace, token, key);
    out.push(kind as u8);
    out.extend_from_slice(element);
}

/// The length of the prefix that names the key.
pub(crate) fn key_prefix_len(place: &[u8]) -> Result<usize, Malformed> {
    let mut at = PLACE_HEADER_BYTES;
    loop {
        let zero = place.get(at..).and_then(|rest| position(rest, 0)).ok_or(Malformed("place without end of key"))?;
        at += zero + 2;
        match place.get(at - 1) {
            Some(1) => return Ok(at),
            Some(0xFF) => {}
            _ => return Err(Malformed("bad escape in a key")),
        }
    }
}

/// Behind all places of the key whose place this is, and before those of any other.
pub(crate) fn behind_key(place: &[u8]) -> Result<Vec<u8>, Malformed> {
    let end = key_prefix_len(place)?;
    // A key's prefix ends with 1.
    Ok([&place[..end - 1], &[2]].concat())
}

/// Takes an encoded place apart.
#[inline]
pub fn parse_place(place: &[u8]) -> Result<Place<'_>, Malformed> {
    let prefix = key_prefix_len(place)?;
    let mut reader = Reader::new(place);
    let namespace = NamespaceId::from_be_bytes(reader.array()?);
    let token = Token::from_be_bytes(reader.array()?);
    let kind = place.get(prefix).and_then(|&b| Kind::from_u8(b)).ok_or(Malformed("unknown kind of cell"))?;
    Ok(Place { namespace, token, escaped_key: &place[PLACE_HEADER_BYTES..prefix - 2], kind, element: &place[prefix + 1..] })
}

/// The namespace and token of an encoded place; cheap, for a place that was checked before.
#[inline]
pub fn place_namespace_token(place: &[u8]) -> (NamespaceId, Token) {
    let namespace = NamespaceId::from_be_bytes(place[..4].try_into().expect("4 bytes"));
    let token = Token::from_be_bytes(place[4..12].try_into().expect("8 bytes"));
    (namespace, token)
}

/// The first bytes of a place. Places whose leads differ compare as these do, and most places differ in their tokens.
#[inline]
pub(crate) fn lead_of(place: &[u8]) -> u128 {
    u128::from_be_bytes(block::leading(place))
}

/// The key itself.
#[inline]
pub fn unescape(escaped: &[u8]) -> Vec<u8> {
    if escaped.iter().all(|byte| *byte != 0) {
        return escaped.to_vec();
    }
    let mut key = Vec::with_capacity(escaped.len());
    let mut zero = false;
    for &byte in escaped {
        if !(zero && byte == 0xFF) {
            key.push(byte);
        }
        zero = byte == 0 && !zero;
    }
    key
}

// ---------------------------------------------------------------------------------------------------------------------------------
// Cells. The container gives the length.
//
//   flags u8: bits 0-2 body, bits 4-5 expiry; the others are zero
//   version 16 BE (not for a silent body) | deadline u64 LE (expiry 2, 3) | expiry version 16 BE (expiry 3) | body
//   expiry: 0 says nothing, 1 none under the cell's version, 2 deadline under the cell's version, 3 deadline under a version of its own

const BODY_SILENT: u8 = 0;
const BODY_BYTES: u8 = 1;
const BODY_CHUNKED: u8 = 2;
const BODY_COLLECTION: u8 = 3;
const BODY_TOMBSTONE: u8 = 6;

#[inline]
fn form_of_expiry(cell: &Record<'_>) -> u8 {
    match cell.expiry {
        Expiry { version: Version::ZERO, .. } => 0,
        Expiry { version, deadline_ms: 0 } if version == cell.version => 1,
        Expiry { version, .. } if version == cell.version => 2,
        _ => 3,
    }
}

/// How many bytes `put_cell` appends.
#[inline(always)]
fn cell_len(cell: &Record<'_>) -> usize {
    const VERSION_BYTES: usize = size_of::<Version>();
    let body = match cell.body {
        Body::Silent => 0,
        Body::Tombstone => VERSION_BYTES,
        Body::Bytes(bytes) => VERSION_BYTES + bytes.len(),
        Body::Chunked { .. } => VERSION_BYTES + 4,
        Body::Collection { context, .. } => 2 * VERSION_BYTES + 1 + context.len(),
    };
    1 + body + [0, 0, 8, 8 + VERSION_BYTES][usize::from(form_of_expiry(cell))]
}

/// Appends an encoded cell.
pub fn put_cell(out: &mut Vec<u8>, cell: &Record<'_>) {
    let body = match cell.body {
        Body::Silent => BODY_SILENT,
        Body::Bytes(_) => BODY_BYTES,
        Body::Chunked { .. } => BODY_CHUNKED,
        Body::Collection { .. } => BODY_COLLECTION,
        Body::Tombstone => BODY_TOMBSTONE,
    };
    let expiry = form_of_expiry(cell);
    out.reserve(cell_len(cell));
    out.push(body | expiry << 4);
    if body != BODY_SILENT {
        out.extend_from_slice(&cell.version.to_bytes());
    }
    if expiry >= 2 {
        out.extend_from_slice(&cell.expiry.deadline_ms.to_le_bytes());
    }
    if expiry == 3 {
        out.extend_from_slice(&cell.expiry.version.to_bytes());
    }
    match cell.body {
        Body::Silent | Body::Tombstone => {}
        Body::Bytes(bytes) => out.extend_from_slice(bytes),
        Body::Chunked { len } => out.extend_from_slice(&len.to_le_bytes()),
        Body::Collection { of, floor, context } => {
            out.push(of as u8);
            out.extend_from_slice(&floor.to_bytes());
            out.extend_from_slice(context);
        }
    }
}

/// Overwrites the expiry of an encoded value. Returns false if its expiry has no version of its own, so that a new one does not fit.
pub(crate) fn overwrite_expiry(cell: &mut [u8], expiry: Expiry) -> bool {
    let fits = cell[0] >> 4 == 3 && cell[0] & 7 != BODY_SILENT;
    if fits {
        let (deadline, version) = cell[1 + size_of::<Version>()..].split_at_mut(size_of::<u64>());
        deadline.copy_from_slice(&expiry.deadline_ms.to_le_bytes());
        version[..size_of::<Version>()].copy_from_slice(&expiry.version.to_bytes());
    }
    fits
}

/// Whether an encoded cell is the head of a string in chunks.
#[inline]
pub(crate) fn is_chunked(cell: &[u8]) -> bool {
    cell.first().is_some_and(|flags| flags & 7 == BODY_CHUNKED)
}

/// Takes an encoded cell apart, without a copy. Inlined: a caller that copies what it gave through memory stalls the processor.
#[inline(always)]
pub fn parse_cell(bytes: &[u8]) -> Result<Record<'_>, Malformed> {
    let mut reader = Reader::new(bytes);
    let flags = reader.u8()?;
    if flags & 0b1100_1000 != 0 {
        return Err(Malformed("unknown flag of a cell"));
    }
    let body = flags & 7;
    let version = if body == BODY_SILENT { Version::ZERO } else { Version::from_bytes(reader.array()?) };
    let expiry = match flags >> 4 & 3 {
        0 => Expiry::default(),
        1 => Expiry { version, deadline_ms: 0 },
        2 => Expiry { version, deadline_ms: reader.u64()? },
        _ => {
            let deadline_ms = reader.u64()?;
            Expiry { version: Version::from_bytes(reader.array()?), deadline_ms }
        }
    };
    let body = match body {
        BODY_SILENT | BODY_TOMBSTONE => {
            reader.end()?;
            if body == BODY_SILENT { Body::Silent } else { Body::Tombstone }
        }
        BODY_BYTES => Body::Bytes(reader.rest()),
        BODY_CHUNKED => {
            let len = reader.u32()?;
            reader.end()?;
            Body::Chunked { len }
        }
        BODY_COLLECTION => {
            let of = CollectionType::from_u8(reader.u8()?).ok_or(Malformed("unknown type of collection"))?;
            Body::Collection { of, floor: Version::from_bytes(reader.array()?), context: reader.rest() }
        }
        _ => return Err(Malformed("unknown body of a cell")),
    };
    Ok(Record { version, body, expiry })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;
    use ringkv_base::record::token_of;

    #[test]
    fn encoded_places_compare_as_places_do() {
        let mut prng = Prng::new(3);
        let mut places = Vec::new();
        for _ in 0..500 {
            let key: Vec<u8> = (0..prng.below(4)).map(|_| [0, 1, 0xFF, b'a'][prng.below(4) as usize]).collect();
            let element: Vec<u8> = (0..prng.below(3)).map(|_| prng.below(3) as u8).collect();
            let kind = [Kind::Head, Kind::Field][prng.below(2) as usize];
            places.push((prng.below(3) as u32, prng.below(3), key, kind, element));
        }
        let encode = |p: &(u32, u64, Vec<u8>, Kind, Vec<u8>)| {
            let mut out = Vec::new();
            put_place(&mut out, p.0, p.1, &p.2, p.3, &p.4);
            out
        };
        for pair in places.windows(2) {
            assert_eq!(pair[0].cmp(&pair[1]), encode(&pair[0]).cmp(&encode(&pair[1])), "{pair:?}");
            let bytes = encode(&pair[0]);
            let parsed = parse_place(&bytes).unwrap();
            assert_eq!((parsed.namespace, parsed.token, unescape(parsed.escaped_key)), (pair[0].0, pair[0].1, pair[0].2.clone()));
            assert_eq!((parsed.kind, parsed.element), (pair[0].3, &pair[0].4[..]));
        }
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn the_bytes_of_places_cells_and_tokens_are_frozen() {
        let mut place = Vec::new();
        put_place(&mut place, 0x0102_0304, 0x1112_1314_1516_1718, b"a\0b", Kind::Field, b"\0e");
        assert_eq!(hex(&place), "0102030411121314151617186100ff620001020065");
        let kinds = [0u8, 1, 2];
        assert!(kinds.iter().all(|&byte| Kind::from_u8(byte).is_some_and(|kind| kind as u8 == byte)));
        assert_eq!((0..=255).filter(|&byte| Kind::from_u8(byte).is_some()).count(), kinds.len());
        let v = Version::rmw(Version::put(0x0102_0304_0506_0708, 0x090A), 0xB_CDEF, 0x123_4567);
        let own = Expiry { version: Version::put(0x21, 0x22), deadline_ms: 0x3132 };
        let (none, late) = (Expiry { version: v, deadline_ms: 0 }, Expiry { version: v, deadline_ms: 0x3132 });
        let cell = |body, expiry| Record { version: v, body, expiry };
        let of = CollectionType::List;
        let frozen = [
            (cell(Body::Bytes(b"hi"), Expiry::default()), "01 V 6869"),
            (cell(Body::Chunked { len: 0x1234_5678 }, none), "12 V 78563412"),
            (cell(Body::Collection { of, floor: v, context: b"c" }, late), "23 V 3231000000000000 04 V 63"),
            (cell(Body::Bytes(b"z"), own), "31 V 3231000000000000 E 7a"),
            (cell(Body::Tombstone, none), "16 V"),
            (Record::expire(own.version, 5), "30 0500000000000000 E"),
        ];
        for (cell, expected) in frozen {
            let mut out = Vec::new();
            put_cell(&mut out, &cell);
            assert_eq!(cell_len(&cell), out.len());
            let expected = expected.replace('V', "0102030405060708090abcdef1234567").replace('E', "00000000000000210022000000000000");
            assert_eq!(hex(&out), expected.replace(' ', ""), "{cell:?}");
        }
        let tokens = [b"123456789".as_slice(), b"{user}.a", b"{user}.b", b"{}x", b""].map(token_of);
        assert_eq!(tokens.map(|token| token >> 50), [0x31C3, 5474, 5474, 10_595, 0], "slots of Redis Cluster");
        assert_eq!(tokens[4], 0x2D06_8005_38D3_94C2 >> 14, "xxh3 of nothing, by its specification");
    }

    #[test]
    fn cells_round_trip() {
        let v = Version::put(77, 1);
        let e = Expiry { version: Version::put(99, 1), deadline_ms: 5 };
        let of = CollectionType::List;
        for body in [
            Body::Bytes(b"hello"),
            Body::Bytes(b""),
            Body::Chunked { len: 70_000 },
            Body::Collection { of, floor: v, context: b"ctx" },
            Body::Tombstone,
        ] {
            for expiry in [Expiry::default(), Expiry { version: v, deadline_ms: 0 }, Expiry { version: v, deadline_ms: 8 }, e] {
                let cell = Record { version: v, body, expiry };
                let mut out = Vec::new();
                put_cell(&mut out, &cell);
                assert_eq!((parse_cell(&out), cell_len(&cell)), (Ok(cell), out.len()));
            }
        }
        let mut out = Vec::new();
        put_cell(&mut out, &Record::expire(v, 3));
        assert_eq!(parse_cell(&out), Ok(Record::expire(v, 3)));
        assert!(parse_cell(&[0xFF]).is_err() && parse_cell(&[]).is_err());
    }
}
