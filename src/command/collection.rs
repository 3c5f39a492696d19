//! How collections lie in their keys' cells: a byte for the layout, then what the type has.
//!
//! | type | behind the layout |
//! | --- | --- |
//! | hash, set | a hashed tree, and behind its highest node the order of a small one (`order`) |
//! | hash with fields that expire | another layout: when they do (`field_times`), then the same |
//! | sorted set | a sorted tree of scores with members; where that has nodes, a hashed tree from members to scores, too |
//! | sorted set in much use | another layout: a number for its order in memory (`rank_indexes`), then the same; the sorted tree may be empty |
//! | stream | see `stream` |
//! | list | its first items and its last ones, each with count and length, and between them a listed tree |

use super::db::{CommandError, Db, damaged};
pub(crate) use super::members::Members;
pub(crate) use super::scored::SortedSet;
use super::stream::Stream;
use super::tree::{Builder, Items, Order, Shape, Tree, put_item};
use ringkv_base::bytes::replace;
use ringkv_base::codec::{Reader, put_bytes, put_varint};
use ringkv_base::record::CollectionType;
use ringkv_base::time::WallMs;

pub(crate) const LAYOUT: u8 = 1;
/// Of a hash with fields that expire.
pub(crate) const TIMED_LAYOUT: u8 = 2;
/// As `LAYOUT`, and the last child of a branch may have any count. Programs that do not know this refuse the key.
const COUNTED_LAYOUT: u8 = 3;
/// Of a sorted set with an order in memory: the number of that (8 bytes) is next.
pub(crate) const RANKED_LAYOUT: u8 = 4;
/// What the head of a list takes beside its items, at most.
const HEAD_BYTES: usize = 48;
/// The ends of a list hold so much before they become nodes. Of one that has nodes only changes are written, so there it is more.
const END_BYTES_MAX: usize = 512;
pub(crate) const LONG_END_BYTES_MAX: usize = 2048;

pub(crate) const HASH: Shape = Shape { order: Order::Hashed, has_second: true };
pub(crate) const SET: Shape = Shape { order: Order::Hashed, has_second: false };
pub(crate) const SCORES: Shape = Shape { order: Order::Sorted, has_second: false };
pub(crate) const LIST: Shape = Shape { order: Order::Listed, has_second: false };
/// A score's bytes, which are in the order of the numbers.
pub(crate) const SCORE_BYTES: usize = 8;

/// The beginning of the bytes of a collection with these counted trees.
pub(crate) fn start_body<'t>(mut trees: impl Iterator<Item = &'t Tree>) -> Vec<u8> {
    let has_branches = trees.any(|tree| tree.root().is_some_and(|(_, height)| height > 1));
    vec![if has_branches { COUNTED_LAYOUT } else { LAYOUT }]
}

/// What stands behind the layout.
pub(crate) fn body(bytes: &[u8]) -> Result<Reader<'_>, CommandError> {
    let mut reader = Reader::new(bytes);
    if matches!(reader.u8(), Ok(LAYOUT | COUNTED_LAYOUT)) { Ok(reader) } else { Err(damaged()) }
}

/// The trees of a collection that have nodes: the highest node of each, and its height.
pub(crate) fn roots_of(of: CollectionType, bytes: &[u8]) -> Result<Vec<(u64, u8)>, CommandError> {
    let trees = match of {
        CollectionType::Hash | CollectionType::Set => return Ok(Members::decode(of, bytes)?.roots()),
        CollectionType::SortedSet => return Ok(SortedSet::decode(bytes)?.roots()),
        CollectionType::List => vec![List::decode(bytes)?.middle],
        CollectionType::Stream => Stream::decode(bytes)?.trees().cloned().collect(),
    };
    Ok(trees.iter().filter_map(Tree::root).collect())
}

/// A copy of what a key holds, whose nodes are its own.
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
            stream.entries = stream.entries.copied(db)?;
            for group in &mut stream.groups {
                group.pending = group.pending.copied(db)?;
            }
            stream.encode()
        }
    })
}

/// A score as bytes that sort as the numbers do. Both zeros are the same score.
pub(crate) fn score_bytes(score: f64) -> [u8; SCORE_BYTES] {
    let bits = if score == 0.0 { 0 } else { score.to_bits() };
    let sign = 1 << 63;
    (if bits & sign == 0 { bits | sign } else { !bits }).to_be_bytes()
}

/// And back.
pub(crate) fn score_of(bytes: &[u8]) -> f64 {
    let bits = bytes.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
    let sign = 1 << 63;
    f64::from_bits(if bits & sign == 0 { !bits } else { bits ^ sign })
}

/// The place of a member among those of its score.
pub(crate) fn scored(score: f64, member: &[u8]) -> Vec<u8> {
    [&score_bytes(score)[..], member].concat()
}

/// Some items of a list in its key's cell.
#[derive(Clone, Debug, Default)]
struct End {
    leaf: Vec<u8>,
    len: u64,
}

/// A list. What is pushed lies in the key's cell, and goes into a node when some have gathered there: so a push writes little however long
/// the list is.
#[derive(Debug)]
pub(crate) struct List {
    front: End,
    middle: Tree,
    back: End,
}

impl List {
    /// One that no key has yet.
    pub(crate) fn empty() -> List {
        List { front: End::default(), middle: Tree::new(LIST), back: End::default() }
    }

    /// One that no key has yet, of these values.
    pub(crate) fn build(db: &mut Db<'_>, values: Vec<Vec<u8>>) -> Result<List, CommandError> {
        let mut builder = Builder::new(LIST, values.len() as u64);
        values.into_iter().try_for_each(|value| builder.push(db, (value, Vec::new())))?;
        Ok(List { middle: builder.finish(db)?, ..List::empty() })
    }

    fn decode(bytes: &[u8]) -> Result<List, CommandError> {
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

    /// With when it expires; none: there is no such key.
    ///
    /// # Errors
    /// `Missing`; the key holds something else.
    pub(crate) fn open(db: &mut Db<'_>, key: &[u8]) -> Result<Option<(List, WallMs)>, CommandError> {
        let found = db.collection(key, CollectionType::List)?;
        found.map(|(bytes, deadline_ms)| Ok((List::decode(&bytes)?, deadline_ms))).transpose()
    }

    pub(crate) fn len(&self) -> u64 {
        self.front.len + self.middle.len() + self.back.len
    }

    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes that an end holds before they go into a node: more where it is changed in place than where it is written whole.
    fn end_bytes_max(&self) -> usize {
        if self.middle.root().is_some() { LONG_END_BYTES_MAX } else { END_BYTES_MAX }
    }

    pub(crate) fn push(&mut self, db: &mut Db<'_>, is_front: bool, value: &[u8]) -> Result<(), CommandError> {
        let len_before = self.len();
        let bytes_max = self.end_bytes_max();
        let end = if is_front { &mut self.front } else { &mut self.back };
        let mut item = Vec::with_capacity(value.len() + 4);
        put_item(&mut item, LIST, value, b"");
        if end.len > 0 && end.leaf.len() + item.len() > bytes_max {
            let full = std::mem::take(end);
            self.middle.push_leaf(db, is_front, full.leaf, full.len)?;
        }
        let end = if is_front { &mut self.front } else { &mut self.back };
        let at = if is_front { 0 } else { end.leaf.len() };
        replace(&mut end.leaf, at..at, &item);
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
        let bytes_max = if self.middle.root().is_some() { LONG_END_BYTES_MAX } else { 2 * END_BYTES_MAX };
        let end = if near.len == 0 { far } else { near };
        if end.len == 0 {
            return Ok(None);
        }
        let mut items = Items::new(&end.leaf, LIST);
        let mut item = items.next_item()?.ok_or_else(damaged)?;
        while let (false, Some(next)) = (is_front, items.next_item()?) {
            item = next;
        }
        let (value, place) = (item.first.to_vec(), item.range());
        end.leaf.drain(place);
        end.len -= 1;
        // What came out of a node as it was may be too large for the key's cell.
        if end.leaf.len() > bytes_max {
            let rest = std::mem::take(end);
            self.middle.push_leaf(db, is_front, rest.leaf, rest.len)?;
        }
        debug_assert_eq!(self.len() + 1, len_before, "a pop removes one value");
        Ok(Some(value))
    }

    /// All lie in the middle: for changes there.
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
        self.gather(db)?;
        self.middle.remove_at(db, position)
    }

    /// Drops so many values at the front and at the back: whole nodes at a time, where it can.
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

    /// Shows values from a position on, until `show` says false.
    pub(crate) fn walk(
        &self,
        db: &mut Db<'_>,
        from: u64,
        is_back: bool,
        show: &mut dyn FnMut(&[u8]) -> Result<bool, CommandError>,
    ) -> Result<(), CommandError> {
        // Positions count from the end where it goes.
        let mut skip = if is_back { (self.len() - 1).saturating_sub(from) } else { from };
        let (first, last) = if is_back { (&self.back, &self.front) } else { (&self.front, &self.back) };
        if !first.walk(&mut skip, is_back, show)? {
            return Ok(());
        }
        let middle = self.middle.len();
        if skip < middle {
            let (position, mut is_over) = (if is_back { middle - 1 - skip } else { skip }, false);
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
        let (mut found, mut quota) = (Vec::new(), db.quota());
        if count > 0 && from < self.len() {
            self.walk(db, from, false, &mut |value| {
                quota.hold(value.len())?;
                found.push(value.to_vec());
                Ok((found.len() as u64) < count)
            })?;
        }
        Ok(found)
    }

    /// After a change: without values there is no key. True if it has gone with that.
    ///
    /// # Errors
    /// `Missing`.
    pub(crate) fn save(&self, db: &mut Db<'_>, key: &[u8], deadline_ms: WallMs) -> Result<bool, CommandError> {
        if self.is_empty() {
            db.forget(key);
            return Ok(true);
        }
        db.save(key, CollectionType::List, self.encode(), deadline_ms)?;
        Ok(false)
    }

    /// Stores it under a key in place of whatever is there.
    ///
    /// # Errors
    /// `Missing`.
    pub(crate) fn replace(&self, db: &mut Db<'_>, key: &[u8]) -> Result<(), CommandError> {
        if self.is_empty() { db.remove(key).map(|_| ()) } else { db.set_collection(key, CollectionType::List, self.encode(), 0) }
    }
}

impl End {
    /// False: no more is wanted.
    fn walk(&self, skip: &mut u64, is_back: bool, show: &mut dyn FnMut(&[u8]) -> Result<bool, CommandError>) -> Result<bool, CommandError> {
        if *skip >= self.len {
            *skip -= self.len;
            return Ok(true);
        }
        let (mut items, mut values) = (Items::new(&self.leaf, LIST), Vec::new());
        while let Some(item) = items.next_item()? {
            values.push(item.first);
        }
        if is_back {
            values.reverse();
        }
        for value in values.into_iter().skip(std::mem::take(skip) as usize) {
            if !show(value)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
