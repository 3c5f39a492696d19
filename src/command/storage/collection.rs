//! The heads of collections, and lists. A head is the value in the key's own cell: a layout byte, followed by the data of the type.
//!
//! | type | after the layout byte |
//! | --- | --- |
//! | hash, set | a hashed tree; a small one with nodes adds the order of its elements (`order`) |
//! | hash with fields that expire | the deadlines (`field_times`), then the same as a hash |
//! | sorted set | a sorted tree of scores with members; if that has nodes, also a hashed tree from members to scores |
//! | sorted set with a rank index | the id of the index (`rank_indexes`), then the same; the sorted tree may be empty |
//! | stream | see `stream` |
//! | long string | its length, then the tree of its pieces (`pieces`) |
//! | JSON document, Bloom filter | see `json` and `bloom` |
//! | list | its first items and its last ones, each with count and length, and between them a listed tree |

use crate::db::stress::{self, Size};
use crate::db::{CommandError, Db, damaged};
use crate::keys::audit::Audit;
pub(crate) use crate::sorted_sets::scored::SortedSet;
pub(crate) use crate::storage::members::Members;
use crate::storage::tree::{Builder, Items, Order, Shape, Tree, count_leaf, put_item, show_leaf};
use crate::streams::stream::Stream;
use crate::strings::long_strings::{head_of, pieces_of};
use crate::{bloom, json};
use ringkv_base::bytes::replace;
use ringkv_base::codec::{Reader, put_bytes, put_varint};
use ringkv_base::record::CollectionType;
use ringkv_base::time::WallMs;

pub(crate) const LAYOUT: u8 = 1;
/// The layout of a hash with expiring fields.
pub(crate) const TIMED_LAYOUT: u8 = 2;
/// Like `LAYOUT`, but the stored count of a branch's last child may be stale. Versions that do not know this layout refuse the key.
pub(crate) const COUNTED_LAYOUT: u8 = 3;
/// The layout of a sorted set with a rank index. The index's id (8 bytes) comes next.
pub(crate) const RANKED_LAYOUT: u8 = 4;
/// The most bytes that a list's head takes besides its items.
const HEAD_BYTES: usize = 48;
/// An end of a list becomes a node beyond this size. A list with nodes allows more, because only the edits of its ends are written.
const END_BYTES_MAX: usize = 512;
pub(crate) const LONG_END_BYTES_MAX: usize = 2048;

pub(crate) const HASH: Shape = Shape { order: Order::Hashed, has_second: true };
pub(crate) const SET: Shape = Shape { order: Order::Hashed, has_second: false };
pub(crate) const SCORES: Shape = Shape { order: Order::Sorted, has_second: false };
pub(crate) const LIST: Shape = Shape { order: Order::Listed, has_second: false };
/// The size of an encoded score: see `score_bytes`.
pub(crate) const SCORE_BYTES: usize = 8;

/// Starts a head with the layout byte that these counted trees need.
pub(crate) fn start_body<'t>(mut trees: impl Iterator<Item = &'t Tree>) -> Vec<u8> {
    let has_branches = trees.any(|tree| tree.root().is_some_and(|(_, height)| height > 1));
    vec![if has_branches { COUNTED_LAYOUT } else { LAYOUT }]
}

/// Checks the layout byte, and returns a reader of the rest.
pub(crate) fn body(bytes: &[u8]) -> Result<Reader<'_>, CommandError> {
    let mut reader = Reader::new(bytes);
    if matches!(reader.u8(), Ok(LAYOUT | COUNTED_LAYOUT)) { Ok(reader) } else { Err(damaged()) }
}

/// The root and height of each of a collection's trees that has nodes.
pub fn roots_of(of: CollectionType, bytes: &[u8]) -> Result<Vec<(u64, u8)>, CommandError> {
    let trees = match of {
        // Decoding would copy the inline leaf.
        CollectionType::Hash | CollectionType::Set if matches!(bytes, [LAYOUT, 0, _, ..]) => return Ok(Vec::new()),
        CollectionType::Hash | CollectionType::Set => return Ok(Members::decode(of, bytes)?.roots()),
        CollectionType::SortedSet => return Ok(SortedSet::decode(bytes)?.roots()),
        CollectionType::List => vec![List::decode(bytes)?.middle],
        CollectionType::Stream => Stream::decode(bytes)?.trees().cloned().collect(),
        CollectionType::String => return Ok(Vec::from_iter(pieces_of(bytes)?.root())),
        CollectionType::Json => return json::roots(bytes),
        CollectionType::Bloom => return bloom::roots(bytes),
    };
    Ok(trees.iter().filter_map(Tree::root).collect())
}

/// Copies a collection with all its nodes, and returns the head of the copy.
pub(crate) fn copied(db: &mut Db<'_>, key: &[u8], of: CollectionType, bytes: &[u8]) -> Result<Vec<u8>, CommandError> {
    Ok(match of {
        CollectionType::Hash | CollectionType::Set => Members::decode(of, bytes)?.copied(db)?,
        CollectionType::SortedSet => SortedSet::decode(bytes)?.of_key(key).copied(db)?.encode(),
        CollectionType::List => {
            let list = List::decode(bytes)?;
            List { middle: list.middle.copied(db)?, ..list }.encode()
        }
        CollectionType::Stream => {
            let mut stream = Stream::decode(bytes)?;
            for tree in stream.trees_mut() {
                *tree = tree.copied(db)?;
            }
            stream.encode()
        }
        CollectionType::String => head_of(&pieces_of(bytes)?.copied(db)?),
        CollectionType::Json => json::copied(db, bytes)?,
        CollectionType::Bloom => bloom::copied(db, bytes)?,
    })
}

/// A score as bytes that sort as the numbers do. Both zeros are the same score.
pub(crate) fn score_bytes(score: f64) -> [u8; SCORE_BYTES] {
    let bits = if score == 0.0 { 0 } else { score.to_bits() };
    let sign = 1 << 63;
    (if bits & sign == 0 { bits | sign } else { !bits }).to_be_bytes()
}

/// The inverse of `score_bytes`.
pub(crate) fn score_of(bytes: &[u8]) -> f64 {
    let bits = bytes.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
    let sign = 1 << 63;
    f64::from_bits(if bits & sign == 0 { !bits } else { bits ^ sign })
}

/// The key of a member in the sorted tree: its score, then its name.
pub(crate) fn scored(score: f64, member: &[u8]) -> Vec<u8> {
    [&score_bytes(score)[..], member].concat()
}

/// The first or last items of a list, which are stored in its head.
#[derive(Clone, Debug, Default)]
struct End {
    leaf: Vec<u8>,
    len: u64,
}

/// An open list. Pushed values collect in the head and move into a node when an end is full. So a push writes little, however long the list
/// is.
#[derive(Debug)]
pub(crate) struct List {
    front: End,
    middle: Tree,
    back: End,
}

impl List {
    /// An empty list. No key refers to it yet.
    pub(crate) fn empty() -> List {
        List { front: End::default(), middle: Tree::new(LIST), back: End::default() }
    }

    /// Builds a list of these values. No key refers to it yet.
    pub(crate) fn build(db: &mut Db<'_>, values: Vec<Vec<u8>>) -> Result<List, CommandError> {
        let mut builder = Builder::new(LIST, values.len() as u64);
        values.into_iter().try_for_each(|value| builder.push(db, (value, Vec::new())))?;
        Ok(List { middle: builder.finish(db)?, ..List::empty() })
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<List, CommandError> {
        let mut reader = body(bytes)?;
        let mut end = || Ok(End { len: reader.varint()?, leaf: reader.bytes()?.to_vec() });
        let (front, back) = (end(), end());
        let ends = front.and_then(|front| Ok((front, back?)));
        let (front, back) = ends.map_err(|_: ringkv_base::codec::Malformed| damaged())?;
        Ok(List { front, back, middle: Tree::decode(LIST, reader.rest())? })
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = start_body(std::iter::once(&self.middle));
        out.reserve(self.front.leaf.len() + self.back.leaf.len() + self.middle.leaf_bytes().map_or(0, <[u8]>::len) + HEAD_BYTES);
        for end in [&self.front, &self.back] {
            put_varint(&mut out, end.len);
            put_bytes(&mut out, &end.leaf);
        }
        self.middle.encode(&mut out);
        out
    }

    /// Opens a list and returns it with its deadline, or `None` if the key is missing.
    ///
    /// # Errors
    /// `Retry`, or the key holds another type.
    pub(crate) fn open(db: &mut Db<'_>, key: &[u8]) -> Result<Option<(List, WallMs)>, CommandError> {
        db.see_collection(key, CollectionType::List, |bytes, deadline_ms| Ok((List::decode(bytes)?, deadline_ms)))?.transpose()
    }

    pub(crate) fn len(&self) -> u64 {
        self.front.len + self.middle.len() + self.back.len
    }

    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The size at which an end becomes a node. It is larger if the end is edited in place rather than written whole.
    fn end_bytes_max(&self) -> usize {
        stress::size(Size::Leaf, if self.middle.root().is_some() { LONG_END_BYTES_MAX } else { END_BYTES_MAX })
    }

    pub(crate) fn push(&mut self, db: &mut Db<'_>, is_front: bool, value: &[u8]) -> Result<(), CommandError> {
        let len_before = self.len();
        let bytes_max = self.end_bytes_max();
        db.pause_beside(value.len())?;
        let end = if is_front { &mut self.front } else { &mut self.back };
        let mut item = Vec::with_capacity(value.len() + 4);
        put_item(&mut item, LIST, value, b"");
        if end.len > 0 && end.leaf.len() + item.len() > bytes_max {
            let full = std::mem::take(end);
            self.middle.push_leaf(db, is_front, full.leaf, full.len)?;
        }
        let end = if is_front { &mut self.front } else { &mut self.back };
        let at = if is_front { 0 } else { end.leaf.len() };
        if end.len == 0 && item.len() > bytes_max {
            end.leaf = item;
        } else {
            replace(&mut end.leaf, at..at, &item);
        }
        end.len += 1;
        // A large value does not fit into the key's cell.
        if end.leaf.len() > bytes_max {
            let full = std::mem::take(end);
            self.middle.push_leaf(db, is_front, full.leaf, full.len)?;
        }
        debug_assert_eq!(self.len(), len_before + 1, "a push adds one value");
        Ok(())
    }

    pub(crate) fn pop(&mut self, db: &mut Db<'_>, is_front: bool) -> Result<Option<Vec<u8>>, CommandError> {
        let len_before = self.len();
        let (near, far) = if is_front { (&mut self.front, &mut self.back) } else { (&mut self.back, &mut self.front) };
        if near.len == 0 && !self.middle.is_empty() {
            (near.leaf, near.len) = self.middle.pop_leaf(db, is_front)?;
        }
        let bytes_max = stress::size(Size::Leaf, if self.middle.root().is_some() { LONG_END_BYTES_MAX } else { 2 * END_BYTES_MAX });
        let end = if near.len == 0 { far } else { near };
        if end.len == 0 {
            return Ok(None);
        }
        db.pause_beside(end.leaf.len())?;
        let mut items = Items::new(&end.leaf, LIST);
        let mut item = items.next_item()?.ok_or_else(damaged)?;
        while !is_front && let Some(next) = items.next_item()? {
            item = next;
        }
        let value = item.first.to_vec();
        let place = item.range();
        end.leaf.drain(place);
        end.len -= 1;
        // An end that was refilled from a leaf may be too large for the head.
        if end.leaf.len() > bytes_max {
            let rest = std::mem::take(end);
            self.middle.push_leaf(db, is_front, rest.leaf, rest.len)?;
        }
        debug_assert_eq!(self.len() + 1, len_before, "a pop removes one value");
        Ok(Some(value))
    }

    /// Moves both ends into the middle tree, so that it can be changed by position.
    fn gather(&mut self, db: &mut Db<'_>) -> Result<(), CommandError> {
        if let Some(middle) = self.middle.leaf_bytes() {
            let all = [&self.front.leaf, middle, &self.back.leaf].concat();
            if let Some(tree) = Tree::of_leaf(LIST, all, self.len()) {
                *self = List { front: End::default(), middle: tree, back: End::default() };
                return Ok(());
            }
        }
        for is_front in [true, false] {
            let end = std::mem::take(if is_front { &mut self.front } else { &mut self.back });
            if end.len > 0 {
                self.middle.push_leaf(db, is_front, end.leaf, end.len)?;
            }
        }
        Ok(())
    }

    pub(crate) fn set_at(&mut self, db: &mut Db<'_>, position: u64, value: &[u8]) -> Result<(), CommandError> {
        self.gather(db)?;
        self.middle.set_at(db, position, value)
    }

    pub(crate) fn insert_at(&mut self, db: &mut Db<'_>, position: u64, value: &[u8]) -> Result<(), CommandError> {
        self.gather(db)?;
        self.middle.insert_at(db, position, value)
    }

    pub(crate) fn remove_at(&mut self, db: &mut Db<'_>, position: u64) -> Result<(), CommandError> {
        let (end, at) = match position.checked_sub(self.front.len) {
            Some(at) if at < self.middle.len() => return self.middle.remove_at(db, at),
            Some(at) => (&mut self.back, at - self.middle.len()),
            None => (&mut self.front, position),
        };
        db.work(1)?;
        let mut items = Items::new(&end.leaf, LIST);
        for _ in 0..at {
            items.next_item()?;
        }
        let place = items.next_item()?.ok_or_else(damaged)?.range();
        end.leaf.drain(place);
        end.len -= 1;
        Ok(())
    }

    /// Removes `front` values from the front and `back` values from the back, whole leaves at a time where possible.
    pub(crate) fn drop_ends(&mut self, db: &mut Db<'_>, front: u64, back: u64) -> Result<(), CommandError> {
        for (is_front, mut count) in [(true, front), (false, back)] {
            while count > 0 {
                let near = if is_front { &mut self.front } else { &mut self.back };
                if near.len == 0 && !self.middle.is_empty() {
                    (near.leaf, near.len) = self.middle.pop_leaf(db, is_front)?;
                }
                if near.len > 0 && near.len <= count {
                    count -= std::mem::take(near).len;
                } else {
                    self.pop(db, is_front)?;
                    count -= 1;
                }
            }
        }
        Ok(())
    }

    /// Calls `show` for the values from a position on, until it returns false.
    pub(crate) fn walk(
        &self,
        db: &mut Db<'_>,
        from: u64,
        is_back: bool,
        show: &mut impl FnMut(&[u8]) -> Result<bool, CommandError>,
    ) -> Result<(), CommandError> {
        // `skip` counts from the end at which the walk starts.
        let mut skip = if is_back { (self.len() - 1).saturating_sub(from) } else { from };
        let (first, last) = if is_back { (&self.back, &self.front) } else { (&self.front, &self.back) };
        if !first.walk(&mut skip, is_back, show)? {
            return Ok(());
        }
        let middle = self.middle.len();
        if skip < middle {
            let position = if is_back { middle - 1 - skip } else { skip };
            let mut is_over = false;
            self.middle.walk(db, position, is_back, &mut |item| {
                is_over = !show(item.first)?;
                Ok(!is_over)
            })?;
            if is_over {
                return Ok(());
            }
            skip = 0;
        } else {
            skip -= middle;
        }
        last.walk(&mut skip, is_back, show).map(|_| ())
    }

    /// Up to `count` values from a position on.
    pub(crate) fn range(&self, db: &mut Db<'_>, from: u64, count: u64) -> Result<Vec<Vec<u8>>, CommandError> {
        let mut found = Vec::new();
        let mut quota = db.quota();
        if count > 0 && from < self.len() {
            self.walk(db, from, false, &mut |value| {
                quota.hold(value.len())?;
                found.push(value.to_vec());
                Ok((found.len() as u64) < count)
            })?;
        }
        Ok(found)
    }

    /// See `Audit`. Returns the corrected head, unless the list is empty.
    pub(crate) fn audit(mut self, db: &mut Db<'_>, audit: &mut Audit) -> Result<Option<Vec<u8>>, CommandError> {
        for end in [&mut self.front, &mut self.back] {
            audit.recount("values at an end", &mut end.len, count_leaf(&end.leaf, LIST, &mut |_| Ok(()))?);
        }
        self.middle.audit(db, audit, "values between its ends", &mut |_| Ok(()))?;
        Ok((!self.is_empty()).then(|| self.encode()))
    }

    /// Saves a changed list. An empty list deletes the key; then the result is true.
    ///
    /// # Errors
    /// `Retry`.
    pub(crate) fn save(&self, db: &mut Db<'_>, key: &[u8], deadline_ms: WallMs) -> Result<bool, CommandError> {
        if self.is_empty() {
            db.forget(key);
            return Ok(true);
        }
        db.save(key, CollectionType::List, self.encode(), deadline_ms)?;
        Ok(false)
    }

    /// Stores it under a key, replacing a value of any type.
    ///
    /// # Errors
    /// `Retry`.
    pub(crate) fn replace(&self, db: &mut Db<'_>, key: &[u8]) -> Result<(), CommandError> {
        if self.is_empty() { db.remove(key).map(|_| ()) } else { db.set_collection(key, CollectionType::List, self.encode(), 0) }
    }
}

impl End {
    /// Returns false if `show` has stopped the walk.
    fn walk(
        &self,
        skip: &mut u64,
        is_back: bool,
        show: &mut impl FnMut(&[u8]) -> Result<bool, CommandError>,
    ) -> Result<bool, CommandError> {
        if *skip >= self.len {
            *skip -= self.len;
            return Ok(true);
        }
        show_leaf(&self.leaf, LIST, (skip, is_back), &mut |item| show(item.first))
    }
}
