//! Pushing onto a long list and taking from it where it lies in memory. A queue does nothing else, so it is not taken apart for that:
//! only the bytes change that say how long an end is, and those of the value.

use crate::db::stress::{self, Size};
use crate::db::{CommandError, Db, New, Space, damaged};
use crate::storage::collection::{LIST, LONG_END_BYTES_MAX, body};
use crate::storage::tree::{Items, put_item};
use ringkv_base::codec::{Malformed, Reader, put_varint};
use ringkv_base::record::CollectionType;
use std::ops::Range;

/// After so many changes in place for each key, commands that run together write a list's ends whole, once. That takes less time than more
/// changes, and a flush gets only the last state of the ends.
const CHANGES_MAX: usize = 2;

/// An end of a list in what its key holds.
#[derive(Clone, Debug)]
struct End {
    len: u64,
    /// Where its length and its size stand, and where its values lie.
    head: Range<usize>,
    values: Range<usize>,
}

impl End {
    fn read(bytes: &[u8], reader: &mut Reader<'_>) -> Result<End, Malformed> {
        let at = |reader: &Reader<'_>| bytes.len() - reader.rest().len();
        let start = at(reader);
        let len = reader.varint()?;
        let values = reader.bytes()?.len();
        let end = at(reader);
        Ok(End { len, head: start..end - values, values: end - values..end })
    }

    /// What stands before its values when they are others.
    fn head_of(len: u64, bytes: usize) -> Vec<u8> {
        let mut head = Vec::with_capacity(128);
        put_varint(&mut head, len);
        put_varint(&mut head, bytes as u64);
        head
    }
}

/// Both ends, the front first, and how many values the list has. None: it has no nodes, and is written whole.
fn read(bytes: &[u8]) -> Result<Option<([End; 2], u64)>, CommandError> {
    let mut reader = body(bytes)?;
    let mut ends = || {
        let ends = [End::read(bytes, &mut reader)?, End::read(bytes, &mut reader)?];
        Ok((ends, reader.u8()?, reader.varint()?))
    };
    let (ends, height, middle) = ends().map_err(|_: Malformed| damaged())?;
    let len = middle + ends[0].len + ends[1].len;
    Ok((height > 0).then_some((ends, len)))
}

/// Pushes a value; how many the list has then. None: it is not a long one in memory, or its end is full.
pub(crate) fn push(db: &mut Db<'_>, key: &[u8], is_front: bool, value: &[u8]) -> Result<Option<u64>, CommandError> {
    if db.writes.edits >= CHANGES_MAX * db.writes.keys()
        && db.writes.find(Space::Keys, key).is_some_and(|write| write.new == New::Parts)
        && let Some((bytes, deadline_ms)) = db.collection(key, CollectionType::List)?
    {
        db.write(Space::Keys, key, New::Collection(CollectionType::List, bytes), deadline_ms);
    }
    let Some((([front, back], len), deadline_ms)) = db.see_head(key, CollectionType::List, read)? else { return Ok(None) };
    let end = if is_front { front } else { back };
    let mut item = Vec::with_capacity(value.len() + 4);
    put_item(&mut item, LIST, value, b"");
    let bytes = end.values.len() + item.len();
    if bytes > stress::size(Size::Leaf, LONG_END_BYTES_MAX) {
        return Ok(None);
    }
    let mut head = End::head_of(end.len + 1, bytes);
    let is_done = if is_front {
        head.extend_from_slice(&item);
        db.edit_head(key, &[(end.head, &head)], deadline_ms)
    } else {
        db.edit_head(key, &[(end.values.end..end.values.end, &item), (end.head, &head)], deadline_ms)
    };
    Ok(is_done.then_some(len + 1))
}

/// Takes a value. None: the list is not a long one in memory, or that end is empty.
pub(crate) fn pop(db: &mut Db<'_>, key: &[u8], is_front: bool) -> Result<Option<Vec<u8>>, CommandError> {
    let see = |bytes: &[u8]| {
        let Some(([front, back], _)) = read(bytes)? else { return Ok(None) };
        let end = if is_front { front } else { back };
        let mut values = Items::new(&bytes[end.values.clone()], LIST);
        let mut taken = values.next_item()?;
        while let (false, Some(next)) = (is_front, values.next_item()?) {
            taken = Some(next);
        }
        Ok(taken.map(|taken| (end, (taken.first.to_vec(), taken.range()))))
    };
    let Some(((end, (value, place)), deadline_ms)) = db.see_head(key, CollectionType::List, see)? else { return Ok(None) };
    let head = End::head_of(end.len - 1, end.values.len() - place.len());
    let place = end.values.start + place.start..end.values.start + place.end;
    let is_done = if is_front {
        db.edit_head(key, &[(end.head.start..place.end, &head)], deadline_ms)
    } else {
        db.edit_head(key, &[(place, &[]), (end.head, &head)], deadline_ms)
    };
    Ok(is_done.then_some(value))
}
