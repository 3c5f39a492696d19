//! The bytes of a table's key blocks: a second copy of its heads and native fields, without their values. Whoever counts, lists or
//! compares keys reads these. They lie where releases before 0.1.12 expect padding, so those still read the table.
//!
//! ```text
//! … | properties | key block … | zeros | key index | footer
//! cell of a key block:  length of the value varint | the cell up to its value
//! key index:            end of the key blocks u64 | index | trailer
//! ```
//!
//! Key blocks repeat the heads of all namespaces from 4096 on. If the properties count *listed* cells, they also repeat all heads and
//! fields of the lower namespaces, which releases up to 0.1.14 ignore. A table has key blocks if they take at most a fifth of its entries,
//! which needs values of about 200 bytes. The omitted value has at most 1 MiB.
//!
//! In all else they are ordinary blocks. They begin at the properties' end, and may be packed whatever the header says.

use super::lz4::RAW_BYTES_MAX;
use super::table::Footer;
use super::table_index::{IndexBuilder, TableIndex};
use ringkv_base::codec::{Malformed, Reader, put_varint};
use ringkv_base::limits::is_of_database;
use ringkv_base::record::{Body, Kind, Record};

/// Whether this place lies before those of all databases. Key blocks have such places only if `Counts::listed` says so.
#[inline]
pub(crate) fn is_native(place: &[u8]) -> bool {
    place.first_chunk().is_none_or(|namespace| !is_of_database(u32::from_be_bytes(*namespace)))
}

/// Whether this place belongs into key blocks. `prefix_len` is its `key_prefix_len`.
pub(crate) fn is_listed(place: &[u8], prefix_len: usize) -> bool {
    is_head(place, prefix_len) || is_native(place) && place.get(prefix_len) == Some(&(Kind::Field as u8))
}

/// Whether this place is a head. `prefix_len` is its `key_prefix_len`.
pub(crate) fn is_head(place: &[u8], prefix_len: usize) -> bool {
    place.get(prefix_len) == Some(&(Kind::Head as u8))
}

/// Appends an encoded cell without its value.
pub(crate) fn put_stripped(out: &mut Vec<u8>, cell: &[u8], parsed: &Record<'_>) {
    let omitted = match parsed.body {
        Body::Bytes(value) | Body::Collection { context: value, .. } => value.len().min(RAW_BYTES_MAX),
        Body::Chunked { .. } | Body::Tombstone | Body::Silent => 0,
    };
    put_varint(out, omitted as u64);
    out.extend_from_slice(&cell[..cell.len() - omitted]);
}

/// A cell of a key block. Its value is missing.
pub(crate) fn parse_stripped(stripped: &[u8]) -> Result<Record<'_>, Malformed> {
    let mut reader = Reader::new(stripped);
    reader.varint()?;
    super::parse_cell(reader.rest())
}

/// What is compared of a cell.
#[inline]
pub(crate) fn without_payload(cell: &Record<'_>) -> Record<'static> {
    let body = match cell.body {
        Body::Silent => Body::Silent,
        Body::Bytes(_) => Body::Bytes(b""),
        Body::Chunked { len } => Body::Chunked { len },
        Body::Collection { of, floor, .. } => Body::Collection { of, floor, context: b"" },
        Body::Tombstone => Body::Tombstone,
    };
    Record { version: cell.version, body, expiry: cell.expiry }
}

/// A cell of a key block in the usual encoding. Its value has the right length, and arbitrary bytes.
#[derive(Default)]
pub(crate) struct PaddedCell {
    bytes: Vec<u8>,
    len: usize,
}

impl PaddedCell {
    #[inline]
    pub(crate) fn set(&mut self, stripped: &[u8]) -> Result<(), Malformed> {
        let mut reader = Reader::new(stripped);
        let (omitted, front) = (reader.varint()?, reader.rest());
        if omitted > RAW_BYTES_MAX as u64 {
            return Err(Malformed("a key block names a value that is too long"));
        }
        self.len = front.len() + omitted as usize;
        self.bytes.resize(self.bytes.len().max(self.len), 0);
        self.bytes[..front.len()].copy_from_slice(front);
        Ok(())
    }

    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

pub(crate) fn put_key_index(out: &mut Vec<u8>, index: IndexBuilder, blocks_end: u64) {
    out.extend_from_slice(&blocks_end.to_le_bytes());
    out.append(&mut index.finish());
}

pub(crate) fn parse_key_index(content: &[u8], footer: &Footer) -> Result<TableIndex, Malformed> {
    let mut reader = Reader::new(content);
    let blocks_end = reader.u64()?;
    if blocks_end > footer.key_index().start {
        return Err(Malformed("the key blocks overlap their index"));
    }
    TableIndex::parse(reader.rest(), footer.end, blocks_end)
}
