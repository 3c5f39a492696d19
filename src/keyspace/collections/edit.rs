//! Changing a part of a collection where it lies, and how a row of changes says that.
//!
//! A row has, for each change: whose it is (`NODE` and its number, or `HEAD` and its key), how long the part was before, where the change
//! begins, how many bytes go, and what comes in their place.

use ringkv_base::bytes::replace;
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_command::db::Space;
use std::ops::Range;

/// Changes that take more, or are more, are divided among several rows.
pub(crate) const ROW_BYTES_MAX: usize = 4096;
pub(crate) const ROW_CHANGES_MAX: usize = 64;
/// One that takes more writes its part whole.
pub(crate) const CHANGE_BYTES_MAX: usize = 1024;
/// What stands before the name of a part in a row.
pub(crate) const NODE: u8 = 0;
pub(crate) const HEAD: u8 = 1;

/// Appends to a row, behind the name of a part of this length, that `new` takes the place of some bytes.
pub(crate) fn put_change(row: &mut Vec<u8>, len: usize, place: &Range<usize>, new: &[u8]) {
    put_varint(row, len as u64);
    put_varint(row, place.start as u64);
    put_varint(row, place.len() as u64);
    put_bytes(row, new);
}

/// A change of a part.
pub(crate) struct Change<'a> {
    /// Where the part lies, and under which key.
    pub of: (Space, &'a [u8]),
    /// Bytes of the part before.
    len: usize,
    start: usize,
    /// Bytes that go.
    gone: usize,
    new: &'a [u8],
}

impl<'a> Change<'a> {
    pub(crate) fn read(reader: &mut Reader<'a>) -> Result<Change<'a>, Malformed> {
        let of = match reader.u8()? {
            NODE => (Space::Nodes, reader.take(size_of::<u64>())?),
            HEAD => (Space::Keys, reader.bytes()?),
            _ => return Err(Malformed("a change of an unknown part")),
        };
        let (len, start, gone) = (reader.varint()? as usize, reader.varint()? as usize, reader.varint()? as usize);
        Ok(Change { of, len, start, gone, new: reader.bytes()? })
    }

    /// # Errors
    /// It belongs to another state of the part.
    pub(crate) fn make(&self, part: &mut Vec<u8>) -> Result<(), Malformed> {
        if part.len() != self.len {
            return Err(Malformed("a change of a part that has another length"));
        }
        let end = self.start.checked_add(self.gone).filter(|end| *end <= part.len()).ok_or(Malformed("a change beyond its part"))?;
        replace(part, self.start..end, self.new);
        Ok(())
    }
}
