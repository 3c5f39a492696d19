//! A long sequence of bytes in pieces, so that a change costs only what it changes. Long strings and Bloom filters are stored this way.
//!
//! The pieces are the items of a sorted tree: the piece's number (4 bytes, big-endian), then exactly `PIECE_BYTES` bytes. Each has a leaf
//! of its own. A missing piece is a hole: it reads as zeros and takes no room. All bytes behind the end are zero.

use crate::db::{CommandError, Db, Done, damaged};
use crate::keys::audit::Audit;
use crate::storage::tree::{Builder, Items, Order, Shape, Tree};
use ringkv_base::codec::{Reader, put_varint};
use std::ops::Range;

/// A piece takes one disk read.
pub(crate) const PIECE_BYTES: usize = 4096;
pub(crate) static ZEROS: [u8; PIECE_BYTES] = [0; PIECE_BYTES];
const SHAPE: Shape = Shape { order: Order::Sorted, has_second: true };
/// A read of more pieces walks the tree, which loads missing nodes together. Fewer are looked up one by one.
const LOOKED_UP_MAX: usize = 2;

/// The id of a piece's leaf, and the offset of its bytes there.
type Place = (u64, usize);
/// Takes the offset and the bytes of a stored part, and returns whether to go on.
pub(crate) type Show<'s> = dyn FnMut(usize, &[u8]) -> Result<bool, CommandError> + 's;

fn key_of(number: usize) -> [u8; 4] {
    u32::try_from(number).expect("callers bound the length").to_be_bytes()
}

/// The offset of a piece's bytes in a leaf. `None`: the leaf has another piece.
fn place_in(leaf: &[u8], number: usize) -> Result<Option<usize>, CommandError> {
    let item = Items::new(leaf, SHAPE).next_item()?.filter(|item| item.second.len() == PIECE_BYTES && item.range().end == leaf.len());
    Ok((item.ok_or_else(damaged)?.first == key_of(number)).then(|| leaf.len() - PIECE_BYTES))
}

pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(PIECE_BYTES).all(|some| *some == ZEROS[..some.len()])
}

/// The part of the pieces that lies in a key's head. After a change, the caller stores the result of `encode`.
#[derive(Clone, Debug)]
pub(crate) struct Pieces {
    len: usize,
    tree: Tree,
}

impl Pieces {
    /// So many zeros.
    pub(crate) fn zeros(len: usize) -> Pieces {
        Pieces { len, tree: Tree::new(SHAPE) }
    }

    /// Reads the rest of a head.
    pub(crate) fn decode(mut reader: Reader<'_>) -> Result<Pieces, CommandError> {
        let len = reader.varint().ok().filter(|len| *len / PIECE_BYTES as u64 <= u64::from(u32::MAX)).ok_or_else(damaged)?;
        Ok(Pieces { len: len as usize, tree: Tree::read(SHAPE, &mut reader)? })
    }

    /// Appends the end of a head.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len as u64);
        self.tree.encode(out);
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// See `Audit`.
    pub(crate) fn audit(&mut self, db: &mut Db<'_>, audit: &mut Audit) -> Done {
        self.tree.audit(db, audit, "pieces", &mut |_| Ok(()))
    }

    /// The bytes of all pieces, without the holes.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.tree.len() * PIECE_BYTES as u64
    }

    /// The id and height of the tree's root, unless all is a hole.
    pub(crate) fn root(&self) -> Option<(u64, u8)> {
        self.tree.root()
    }

    /// Adds zeros until there are at least `len` bytes.
    pub(crate) fn grow(&mut self, len: usize) {
        self.len = self.len.max(len);
    }

    /// The same bytes in nodes of their own.
    pub(crate) fn copied(&self, db: &mut Db<'_>) -> Result<Pieces, CommandError> {
        Ok(Pieces { len: self.len, tree: self.tree.copied(db)? })
    }

    /// Calls `show` with a piece. Returns its result, and the piece's leaf and its offset there. `None`: the piece is a hole.
    fn find<R>(&self, db: &mut Db<'_>, number: usize, show: impl FnOnce(&[u8]) -> R) -> Result<Option<(R, Place)>, CommandError> {
        let Some(id) = self.tree.leaf_with(db, u32::from_be_bytes(key_of(number)))? else { return Ok(None) };
        db.see_node(id, |leaf| Ok(place_in(leaf, number)?.map(|at| (show(&leaf[at..]), (id, at)))))
    }

    /// Calls `show` with a range that lies in one piece.
    pub(crate) fn see<R>(&self, db: &mut Db<'_>, range: Range<usize>, show: impl Fn(&[u8]) -> R) -> Result<R, CommandError> {
        let within = range.start % PIECE_BYTES..range.start % PIECE_BYTES + range.len();
        let found = self.find(db, range.start / PIECE_BYTES, |piece| show(&piece[within.clone()]))?;
        Ok(found.map_or_else(|| show(&ZEROS[within]), |(shown, _)| shown))
    }

    /// Lets `change` edit the bytes from an offset on, which lie in one piece. `zeros` is the buffer for them. `change` returns whether
    /// it has changed them, and so does this.
    pub(crate) fn change(
        &mut self,
        db: &mut Db<'_>,
        offset: usize,
        zeros: &mut [u8],
        change: impl FnOnce(&mut [u8]) -> bool,
    ) -> Result<bool, CommandError> {
        let found = self.find(db, offset / PIECE_BYTES, |piece| zeros.copy_from_slice(&piece[offset % PIECE_BYTES..][..zeros.len()]))?;
        let is_changed = change(zeros);
        if is_changed {
            self.store(db, found.map(|((), place)| place), offset, zeros)?;
        }
        Ok(is_changed)
    }

    /// Overwrites bytes of one piece, which `find` has found at `place`.
    fn store(&mut self, db: &mut Db<'_>, place: Option<Place>, offset: usize, bytes: &[u8]) -> Done {
        let at = offset % PIECE_BYTES;
        match place {
            Some((id, first)) => db.edit_node(id, first + at..first + at + bytes.len(), bytes),
            None if is_zero(bytes) => Ok(()),
            None => {
                let mut piece = ZEROS;
                piece[at..at + bytes.len()].copy_from_slice(bytes);
                self.tree.put(db, &key_of(offset / PIECE_BYTES), &piece).map(drop)
            }
        }
    }

    /// Calls `show` with the offset and the bytes of each stored part of a range, in order, until it returns false. It skips holes.
    pub(crate) fn each(&self, db: &mut Db<'_>, range: Range<usize>, show: &mut Show<'_>) -> Done {
        let range = range.start..range.end.min(self.len);
        if range.is_empty() {
            return Ok(());
        }
        let numbers = range.start / PIECE_BYTES..range.end.div_ceil(PIECE_BYTES);
        let mut show_piece = |number: usize, piece: &[u8]| {
            let first = number * PIECE_BYTES;
            let (start, end) = (range.start.max(first), range.end.min(first + PIECE_BYTES));
            show(start, piece.get(start - first..end - first).ok_or_else(damaged)?)
        };
        if numbers.len() <= LOOKED_UP_MAX {
            for number in numbers {
                if !self.find(db, number, |piece| show_piece(number, piece))?.map_or(Ok(true), |(goes_on, _)| goes_on)? {
                    break;
                }
            }
            return Ok(());
        }
        let from = if numbers.start == 0 { 0 } else { self.tree.rank(db, &key_of(numbers.start))? };
        self.tree.walk(db, from, false, &mut |item| {
            let number = u32::from_be_bytes(item.first.try_into().map_err(|_| damaged())?) as usize;
            Ok(number < numbers.end && show_piece(number, item.second)? && number + 1 < numbers.end)
        })
    }

    /// Appends those bytes of a range that lie before the end.
    pub(crate) fn read(&self, db: &mut Db<'_>, range: Range<usize>, out: &mut Vec<u8>) -> Done {
        let (begun, len) = (out.len(), range.end.min(self.len).saturating_sub(range.start));
        out.reserve(len);
        self.each(db, range.clone(), &mut |offset, bytes| {
            out.resize(begun + offset - range.start, 0);
            out.extend_from_slice(bytes);
            Ok(true)
        })?;
        db.writes.pay_for(len);
        out.resize(begun + len, 0);
        Ok(())
    }

    /// Overwrites bytes, and grows to hold them. Only these bytes are logged, unless a piece is new or is not in memory.
    pub(crate) fn write(&mut self, db: &mut Db<'_>, mut offset: usize, mut bytes: &[u8]) -> Done {
        self.grow(offset + bytes.len());
        while !bytes.is_empty() {
            let (here, rest) = bytes.split_at(bytes.len().min(PIECE_BYTES - offset % PIECE_BYTES));
            let found = self.find(db, offset / PIECE_BYTES, |_| ())?;
            self.store(db, found.map(|((), place)| place), offset, here)?;
            (offset, bytes) = (offset + here.len(), rest);
        }
        Ok(())
    }
}

/// Builds pieces from first to last, in little memory: see `tree::build`. Call `push` any number of times, then `finish`.
pub(crate) struct PiecesBuilder {
    builder: Builder,
    len: usize,
    /// The bytes of the last piece, while it is not full.
    last: Vec<u8>,
}

impl PiecesBuilder {
    pub(crate) fn new() -> PiecesBuilder {
        PiecesBuilder { builder: Builder::growing(SHAPE), len: 0, last: Vec::new() }
    }

    pub(crate) fn push(&mut self, db: &mut Db<'_>, mut bytes: &[u8]) -> Done {
        while !bytes.is_empty() {
            let (here, rest) = bytes.split_at(bytes.len().min(PIECE_BYTES - self.last.len()));
            self.last.extend_from_slice(here);
            (self.len, bytes) = (self.len + here.len(), rest);
            if self.last.len() == PIECE_BYTES {
                self.end_piece(db)?;
            }
        }
        Ok(())
    }

    fn end_piece(&mut self, db: &mut Db<'_>) -> Done {
        if is_zero(&self.last) {
            self.last.clear();
            return db.work(1);
        }
        self.last.resize(PIECE_BYTES, 0);
        self.builder.push(db, (key_of((self.len - 1) / PIECE_BYTES).to_vec(), std::mem::take(&mut self.last)))
    }

    pub(crate) fn finish(mut self, db: &mut Db<'_>) -> Result<Pieces, CommandError> {
        self.end_piece(db)?;
        Ok(Pieces { len: self.len, tree: self.builder.finish(db)? })
    }
}
