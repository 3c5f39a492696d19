//! The keys of a whole database as rows of pieces. `CUT READ` gives them, and a backup file holds them.

use super::dump_piece::{Cursor, Piece, read_piece};
use crate::db::{Db, Done};
use crate::rdb::snapshot::each_key;
use crate::rdb::write::Sink;
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};

const PIECE_BYTES: usize = 1024 * 1024;

/// A key with its value, as a record holds them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
    /// Milliseconds since 1970; 0: the key stays.
    pub deadline_ms: u64,
}

impl<'a> Row<'a> {
    pub fn has_expired(&self, now_ms: u64) -> bool {
        (1..=now_ms).contains(&self.deadline_ms)
    }

    pub fn put(&self, out: &mut Vec<u8>) {
        self.put_head(out);
        out.extend_from_slice(self.value);
    }

    /// Writes all that stands before the bytes of its value.
    fn put_head(&self, out: &mut Vec<u8>) {
        put_varint(out, self.deadline_ms);
        put_bytes(out, self.key);
        put_varint(out, self.value.len() as u64);
    }

    pub fn read(reader: &mut Reader<'a>) -> Result<Row<'a>, Malformed> {
        Ok(Row { deadline_ms: reader.varint()?, key: reader.bytes()?, value: reader.bytes()? })
    }
}

/// Which part of its key a piece is. The pieces of a key follow each other, and the last one has the deadline that counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Whole = 0,
    First = 1,
    Middle = 2,
    Last = 3,
    /// The pieces before this one are void: the key was deleted while it was read, or it is read again.
    Dropped = 4,
}

pub fn read_row<'a>(reader: &mut Reader<'a>) -> Result<(Part, Row<'a>), Malformed> {
    let parts = [Part::Whole, Part::First, Part::Middle, Part::Last, Part::Dropped];
    let part = *parts.get(usize::from(reader.u8()?)).ok_or(Malformed("an unknown part of a key"))?;
    Ok((part, Row::read(reader)?))
}

/// Writes all keys of a keyspace that does not change, from a place on.
pub fn put_rows(db: &mut Db<'_>, first_place: u64, sink: &mut dyn Sink) -> Done {
    let mut piece = Piece { bytes: Vec::new(), bytes_max: PIECE_BYTES };
    each_key(db, first_place, |db, listed| put_key(db, &listed.key, &mut piece, sink))
}

/// Writes one key, if `put_rows` would.
pub fn put_rows_of(db: &mut Db<'_>, key: &[u8], place: u64, sink: &mut dyn Sink) -> Done {
    let is_listed = db.page(place, 1)?.keys.iter().any(|listed| listed.key == key);
    if is_listed { put_key(db, key, &mut Piece { bytes: Vec::new(), bytes_max: PIECE_BYTES }, sink) } else { Ok(()) }
}

fn put_key(db: &mut Db<'_>, key: &[u8], piece: &mut Piece, sink: &mut dyn Sink) -> Done {
    let mut from = Some(Cursor::Start);
    while let Some(cursor) = from
        && let Some((next, deadline_ms)) = read_piece(db, key, (cursor, false), piece)?
    {
        let part = match (cursor == Cursor::Start, next.is_none()) {
            // All fields of a hash have expired.
            (true, true) if piece.bytes.is_empty() => break,
            (true, true) => Part::Whole,
            (true, false) => Part::First,
            (false, false) => Part::Middle,
            (false, true) => Part::Last,
        };
        sink.bytes().push(part as u8);
        Row { key, value: &piece.bytes, deadline_ms }.put_head(sink.bytes());
        sink.put(&piece.bytes)?;
        piece.bytes.clear();
        piece.bytes.shrink_to(2 * PIECE_BYTES);
        from = next;
    }
    Ok(())
}
