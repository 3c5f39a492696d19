//! A cell outside its cluster. It has no namespace id and no token, because those differ between clusters.
//!
//! ```text
//! cell:  flags u8 | key (bytes) | [element (bytes)] | version 16 | [version of the deadline 16] | deadline (varint) | [value (bytes)]
//! flags: 0 only a deadline, 1 tombstone, 2 value; + 4 with an element; + 8 if the deadline has its own version
//! ```

use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::limits::{CHUNK_BYTES, KEY_BYTES_MAX, VALUE_BYTES_MAX};
use ringkv_base::record::{Body, Expiry, Kind, Record, Token, Version, token_of};

const HAS_ELEMENT: u8 = 4;
const HAS_EXPIRY_VERSION: u8 = 8;

/// A plain value, or one replica's share of an item under a conflict policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cell<'a> {
    pub key: &'a [u8],
    /// Only a share has one.
    pub element: Option<&'a [u8]>,
    pub record: Record<'a>,
}

impl<'a> Cell<'a> {
    pub fn kind(&self) -> Kind {
        if self.element.is_some() { Kind::Field } else { Kind::Head }
    }

    /// Sorts as the engine does.
    pub fn order(&self) -> (Token, &'a [u8], u8, &'a [u8]) {
        (token_of(self.key), self.key, self.kind() as u8, self.element.unwrap_or_default())
    }

    /// The same cell for an offer, which names only the versions.
    #[must_use]
    pub fn without_value(self) -> Cell<'a> {
        let body = if let Body::Bytes(_) = self.record.body { Body::Bytes(b"") } else { self.record.body };
        Cell { record: Record { body, ..self.record }, ..self }
    }

    /// One version is one value, so this tells copies of a cell from other cells.
    pub fn id(&self, scratch: &mut Vec<u8>) -> u128 {
        scratch.clear();
        self.without_value().put(scratch);
        xxhash_rust::xxh3::xxh3_128(scratch)
    }

    /// About the length of its bytes.
    pub fn bytes(&self) -> usize {
        let value = if let Body::Bytes(value) = self.record.body { value.len() } else { 0 };
        self.key.len() + self.element.map_or(0, <[u8]>::len) + value + 32
    }

    pub fn put(&self, out: &mut Vec<u8>) {
        let Record { version, body, expiry } = self.record;
        let form = match body {
            Body::Silent => 0,
            // The remnant of a deadline without a value is still only a deadline.
            Body::Tombstone => u8::from(version != Version::ZERO),
            Body::Bytes(_) => 2,
            Body::Chunked { .. } | Body::Collection { .. } => unreachable!("cells leave a node whole, and databases have no sinks"),
        };
        out.push(form | (u8::from(self.element.is_some()) * HAS_ELEMENT) | (u8::from(expiry.version != version) * HAS_EXPIRY_VERSION));
        [Some(self.key), self.element].into_iter().flatten().for_each(|bytes| put_bytes(out, bytes));
        out.extend_from_slice(&version.to_bytes());
        if expiry.version != version {
            out.extend_from_slice(&expiry.version.to_bytes());
        }
        put_varint(out, expiry.deadline_ms);
        if let Body::Bytes(value) = body {
            put_bytes(out, value);
        }
    }

    /// Refuses what no replica can have stored.
    pub fn read(reader: &mut Reader<'a>) -> Result<Cell<'a>, Malformed> {
        let (flags, key) = (reader.u8()?, reader.bytes()?);
        let element = (flags & HAS_ELEMENT != 0).then(|| reader.bytes()).transpose()?;
        let version = Version::from_bytes(reader.array()?);
        let expiry_version = if flags & HAS_EXPIRY_VERSION != 0 { Version::from_bytes(reader.array()?) } else { version };
        let expiry = Expiry { version: expiry_version, deadline_ms: reader.varint()? };
        let body = match flags & !(HAS_ELEMENT | HAS_EXPIRY_VERSION) {
            0 => Body::Silent,
            1 => Body::Tombstone,
            2 => Body::Bytes(reader.bytes()?),
            _ => return Err(Malformed("unknown flags of a cell")),
        };
        let (record, bytes_max) = (Record { version, body, expiry }, if element.is_some() { CHUNK_BYTES } else { VALUE_BYTES_MAX });
        if key.len().max(element.map_or(0, <[u8]>::len)) > KEY_BYTES_MAX || matches!(body, Body::Bytes(value) if value.len() > bytes_max) {
            return Err(Malformed("a cell is too large"));
        }
        if (body == Body::Silent) != (version == Version::ZERO) || record.newest() == Version::ZERO {
            return Err(Malformed("a cell lacks its version"));
        }
        Ok(Cell { key, element, record })
    }
}

/// The cells that stand one after the other in these bytes.
pub fn cells_of(bytes: &[u8]) -> Result<Vec<Cell<'_>>, Malformed> {
    let (mut reader, mut cells) = (Reader::new(bytes), Vec::new());
    while !reader.is_empty() {
        cells.push(Cell::read(&mut reader)?);
    }
    Ok(cells)
}
