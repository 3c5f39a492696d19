//! How commands read and write strings of any length. A string is stored whole in its key's cell, or in `pieces` as a collection of the
//! type `String`.
//!
//! A string goes into pieces when it is set with more than `WHOLE_BYTES_MAX`, or when a part of it changes and it has more than one piece.
//! It stays there until it is replaced. Every change writes its head, so that the key gets a new version.

use crate::db::outlet::piece_bytes;
use crate::db::stress::{self, Path, Size};
use crate::db::{COPIED_BYTES_MAX, CommandError, Content, Db, Done, New, Space, Stored, WRONG_TYPE};
use crate::storage::collection::{COUNTED_LAYOUT, body};
use crate::storage::pieces::{PIECE_BYTES, Pieces, PiecesBuilder, Show};
use ringkv_base::limits::{STRING_BYTES_MAX, VALUE_BYTES_MAX};
use ringkv_base::record::CollectionType;
use ringkv_base::time::WallMs;
use ringkv_wire::resp::Answer;
use std::ops::Range;

/// Up to this size, a value that is set and read whole is faster in one cell. Its first partial change costs this much, once.
pub(crate) const WHOLE_BYTES_MAX: usize = 1 << 20;

/// The pieces in the head of a long string.
pub(crate) fn pieces_of(head: &[u8]) -> Result<Pieces, CommandError> {
    Pieces::decode(body(head)?)
}

pub(crate) fn head_of(pieces: &Pieces) -> Vec<u8> {
    stress::took(Path::StringInPieces);
    let mut head = Vec::with_capacity(24);
    head.push(COUNTED_LAYOUT);
    pieces.encode(&mut head);
    head
}

/// CONFIG GET tells the size under that name.
pub(crate) fn too_long() -> CommandError {
    "ERR string exceeds maximum allowed size (proto-max-bulk-len)".into()
}

/// A string that was looked up. Read it before the command writes its key.
#[derive(Debug)]
pub(crate) struct Text {
    pub len: usize,
    pub deadline_ms: WallMs,
    /// `None`: it is stored whole.
    pieces: Option<Pieces>,
}

impl Text {
    /// Looks up a string without reading its bytes. Returns `None` if the key is missing.
    ///
    /// # Errors
    /// The key holds another type.
    pub(crate) fn open(db: &mut Db<'_>, key: &[u8]) -> Result<Option<Text>, CommandError> {
        db.keys.set_window(Some(0..0));
        let found = db.look(key, |stored| match stored {
            None => Ok(None),
            Some(Stored { content: Content::String(bytes), deadline_ms }) => Ok(Some(Text { len: bytes.len(), deadline_ms, pieces: None })),
            Some(Stored { content: Content::Collection { of: CollectionType::String, bytes }, deadline_ms }) => {
                Text::of_head(bytes).map(|text| Some(Text { deadline_ms, ..text }))
            }
            Some(_) => Err(WRONG_TYPE.into()),
        });
        let whole_len = db.keys.set_window(None);
        Ok(found??.map(|text| Text { len: whole_len.unwrap_or(text.len), ..text }))
    }

    /// The string in pieces that has this head, without its deadline.
    pub(crate) fn of_head(head: &[u8]) -> Result<Text, CommandError> {
        pieces_of(head).map(|pieces| Text { len: pieces.len(), deadline_ms: 0, pieces: Some(pieces) })
    }

    /// Like `open`, but a missing key is an empty string.
    pub(crate) fn or_empty(db: &mut Db<'_>, key: &[u8]) -> Result<Text, CommandError> {
        Ok(Text::open(db, key)?.unwrap_or(Text { len: 0, deadline_ms: 0, pieces: None }))
    }

    /// Calls `show` with the offset and the bytes of each stored part of a range, in order, until it returns false. It skips holes.
    pub(crate) fn each(&self, db: &mut Db<'_>, key: &[u8], range: Range<usize>, show: &mut Show<'_>) -> Done {
        let range = range.start..range.end.min(self.len);
        match &self.pieces {
            Some(pieces) => pieces.each(db, range, show),
            None if range.is_empty() => Ok(()),
            None => db.see_window(key, range.clone(), |bytes| show(range.start, bytes))?.map(drop),
        }
    }

    /// Appends those bytes of a range that lie before the end.
    pub(crate) fn read(&self, db: &mut Db<'_>, key: &[u8], range: Range<usize>, out: &mut Vec<u8>) -> Done {
        match &self.pieces {
            Some(pieces) => pieces.read(db, range, out),
            None => self.each(db, key, range, &mut |_, bytes| {
                out.extend_from_slice(bytes);
                Ok(true)
            }),
        }
    }

    /// Copies the bytes from an offset on into a buffer of zeros.
    pub(crate) fn read_into(&self, db: &mut Db<'_>, key: &[u8], offset: usize, zeros: &mut [u8]) -> Done {
        self.each(db, key, offset..offset + zeros.len(), &mut |at, bytes| {
            zeros[at - offset..][..bytes.len()].copy_from_slice(bytes);
            Ok(true)
        })
    }

    /// Replies with a range that lies before the end.
    pub(crate) fn answer(&self, db: &mut Db<'_>, key: &[u8], range: Range<usize>, out: &mut Answer<'_>) -> Done {
        let mut quota = db.quota();
        quota.value(range.len())?;
        let step = if quota.is_streamed() { piece_bytes() } else { COPIED_BYTES_MAX };
        out.begin_bulk_within(range.len(), if quota.is_streamed() { step } else { usize::MAX });
        for start in range.clone().step_by(step) {
            // Holes take no lookup, so nothing else would end the slice.
            if start > range.start {
                quota.pass_on(out);
                db.pause()?;
            }
            self.read(db, key, start..range.end.min(start + step), out.out)?;
        }
        out.end_bulk();
        Ok(())
    }

    /// Overwrites parts of the string, each at its offset, and grows it to at least `len` bytes. The parts lie before that end.
    ///
    /// # Errors
    /// The string would be too long. Nothing is written then.
    pub(crate) fn write<'p>(self, db: &mut Db<'_>, key: &[u8], len: usize, parts: impl IntoIterator<Item = (usize, &'p [u8])>) -> Done {
        let len = len.max(self.len);
        let is_new = self.pieces.is_none();
        let mut pieces = match self.pieces {
            Some(pieces) => pieces,
            None => {
                db.check_string_len(len)?;
                let (mut value, _) = db.string(key)?.unwrap_or_default();
                if len <= PIECE_BYTES || !db.keys.has_large_values() {
                    value.resize(len, 0);
                    parts.into_iter().for_each(|(offset, bytes)| value[offset..offset + bytes.len()].copy_from_slice(bytes));
                    return db.change_string(key, value, self.deadline_ms);
                }
                db.split(key, &value)?
            }
        };
        if len > STRING_BYTES_MAX {
            return Err(too_long());
        }
        pieces.grow(len);
        parts.into_iter().try_for_each(|(offset, bytes)| pieces.write(db, offset, bytes))?;
        let head = head_of(&pieces);
        if is_new {
            return db.set_collection(key, CollectionType::String, head, self.deadline_ms);
        }
        db.list_new_roots(key, CollectionType::String, &head, self.deadline_ms)?;
        db.write(Space::Keys, key, New::Collection(CollectionType::String, head), self.deadline_ms);
        Ok(())
    }
}

/// Builds a string of any length from first byte to last. Call `push` any number of times, then `finish`.
pub(crate) struct StringBuilder<'k> {
    key: &'k [u8],
    len: usize,
    whole: Vec<u8>,
    pieces: Option<PiecesBuilder>,
}

impl<'k> StringBuilder<'k> {
    pub(crate) fn new(key: &'k [u8]) -> StringBuilder<'k> {
        StringBuilder { key, len: 0, whole: Vec::new(), pieces: None }
    }

    /// # Errors
    /// The string would be too long.
    pub(crate) fn push(&mut self, db: &mut Db<'_>, bytes: &[u8]) -> Done {
        self.len += bytes.len();
        db.check_string_len(self.len)?;
        if self.pieces.is_none() && (self.len <= stress::size(Size::String, WHOLE_BYTES_MAX) || !db.keys.has_large_values()) {
            self.whole.extend_from_slice(bytes);
            return Ok(());
        }
        let (pieces, before) = (self.pieces.get_or_insert_with(PiecesBuilder::new), std::mem::take(&mut self.whole));
        db.building(self.key, |db| [&before, bytes].into_iter().try_for_each(|bytes| pieces.push(db, bytes)))
    }

    /// Sets the key, replacing a value of any type.
    pub(crate) fn finish(self, db: &mut Db<'_>, deadline_ms: WallMs) -> Done {
        let Some(pieces) = self.pieces else { return db.set_string(self.key, self.whole, deadline_ms) };
        let pieces = db.building(self.key, |db| pieces.finish(db))?;
        db.set_collection(self.key, CollectionType::String, head_of(&pieces), deadline_ms)
    }
}

impl Db<'_> {
    /// # Errors
    /// No string may be so long.
    #[inline]
    pub(crate) fn check_string_len(&self, len: usize) -> Done {
        if len <= VALUE_BYTES_MAX || len <= STRING_BYTES_MAX && self.keys.has_large_values() { Ok(()) } else { Err(too_long()) }
    }

    /// Builds the pieces of a value for `key`.
    pub(crate) fn split(&mut self, key: &[u8], value: &[u8]) -> Result<Pieces, CommandError> {
        // A crossing command takes its lock with this look. It should not build twice.
        self.exists(key)?;
        self.building(key, |db| {
            let mut builder = PiecesBuilder::new();
            builder.push(db, value)?;
            builder.finish(db)
        })
    }

    /// Like `set_string`, for a value that is mostly the old one.
    pub(crate) fn change_string(&mut self, key: &[u8], value: Vec<u8>, deadline_ms: WallMs) -> Done {
        self.writes.has_changed_string = true;
        self.set_string(key, value, deadline_ms)
    }

    /// Like `set_string`, but does not copy a long value whole.
    #[inline]
    pub(crate) fn put_string(&mut self, key: &[u8], value: &[u8], deadline_ms: WallMs) -> Done {
        if self.is_long_string(value) {
            self.set_in_pieces(key, value, deadline_ms)
        } else {
            self.set_string(key, value.to_vec(), deadline_ms)
        }
    }

    #[inline]
    pub(crate) fn is_long_string(&self, value: &[u8]) -> bool {
        value.len() > stress::size(Size::String, WHOLE_BYTES_MAX) && self.keys.has_large_values()
    }

    #[cold]
    pub(crate) fn set_in_pieces(&mut self, key: &[u8], value: &[u8], deadline_ms: WallMs) -> Done {
        let pieces = self.split(key, value)?;
        self.set_collection(key, CollectionType::String, head_of(&pieces), deadline_ms)?;
        self.note_long_string(key, value, deadline_ms);
        Ok(())
    }

    /// Like `look`, but shows a string in pieces as a whole one.
    ///
    /// # Errors
    /// As `look`, or the command may not take that much memory.
    #[inline]
    pub(crate) fn look_joined<R>(&mut self, key: &[u8], show: impl FnOnce(Option<Stored<'_>>) -> R) -> Result<R, CommandError> {
        let found = self.look(key, |stored| match stored {
            Some(Stored { content: Content::Collection { of: CollectionType::String, bytes }, deadline_ms }) => {
                Err((show, bytes.to_vec(), deadline_ms))
            }
            other => Ok(show(other)),
        })?;
        found.or_else(|(show, head, deadline_ms)| Ok(show(Some(Stored { content: Content::String(&self.join(&head)?), deadline_ms }))))
    }

    /// All bytes of the long string that has this head.
    #[cold]
    fn join(&mut self, head: &[u8]) -> Result<Vec<u8>, CommandError> {
        let (pieces, mut value) = (pieces_of(head)?, Vec::new());
        self.quota().value(pieces.len())?;
        pieces.read(self, 0..pieces.len(), &mut value)?;
        Ok(value)
    }
}
