//! The tree that stores a collection of any size. A small collection is one leaf, inline in its key's cell. A larger one is a counted
//! B+-tree (Bayer and McCreight 1972; with counts, Knuth 6.2.3) of small nodes. So a change writes a few small nodes, and a lookup by rank
//! or position reads only a few.
//!
//! Three orders:
//! - **Hashed**: fields of a hash, members of a set. Items are ordered by hash, which is also the cursor of a SCAN.
//! - **Sorted**: by bytes.
//! - **Listed**: by position.
//!
//! A **leaf** is a sequence of items. An item is one or two length-prefixed byte strings. A **branch** is a sequence of children. A child
//! has a node id, the count of items below it, and a **border**: the lower bound of its keys.
//!
//! Hashed trees store no counts, so a change writes one leaf and no branch. In other trees, the count of a branch's last child is the
//! branch's total minus the counts of its siblings; its stored count may be stale. So an append writes only one leaf, too.

use crate::db::stress::{self, Path, Size};
use crate::db::{CommandError, Db, damaged};
use crate::storage::nodes::EDITED_BYTES_MAX;
use crate::storage::order::ORDERED_LEN_MAX;
pub(crate) use audit::count_leaf;
pub(crate) use build::Builder;
pub use ringkv_base::bytes::is_same;
use ringkv_base::bytes::replace;
use ringkv_base::checksum::hash64;
use ringkv_base::codec::{Reader, put_bytes, put_varint};
use ringkv_base::prefetch::prefetch_lines;
use std::ops::Range;
pub(crate) use twins::Address;
pub(crate) use way::Descent;
use way::{Change, Way, head_of, is_above};

mod audit;
mod branch;
mod build;
mod numbered;
mod popped;
mod spread;
mod twins;
mod way;

/// The largest inline leaf. With the bytes that a change adds it stays within 1 KiB, up to which allocators are fast.
const ROOT_BYTES_MAX: usize = 896;
/// The largest inline leaf of a wide tree with few items. It is about one block of a table, which is one disk read.
const WIDE_BYTES_MAX: usize = 4096;
const WIDE_LEN_MAX: u64 = 64;
/// A leaf that grows beyond this is split. Leaves are searched linearly.
const LEAF_BYTES_MAX: usize = 512;
/// The leaf size of lists and streams, whose leaves are added full or grow at their ends.
const ROW_LEAF_BYTES_MAX: usize = 2048;
/// A leaf below 1 / this of the maximum size is merged with its neighbour, if both are small.
const SPARSE_PART: usize = 4;
/// How many nodes are loaded together when one is missing.
const AHEAD: usize = 64;
const PLACE_BITS: u32 = 52;
/// The number of places in a hashed tree. An item's place is its truncated hash.
pub(crate) const PLACES: u64 = 1 << PLACE_BITS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Hashed,
    Sorted,
    Listed,
}

/// The order of a tree and the form of its items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shape {
    pub order: Order,
    /// Whether items have a second string, such as a field's value.
    pub has_second: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Root {
    /// The inline leaf of a tree of height 0.
    Leaf(Vec<u8>),
    /// The id of a leaf at height 1, or of a branch above that.
    Node(u64),
}

/// The part of a tree that is stored in the key's cell: item count, height and root. Nodes are read and written through a `Db`.
///
/// A command gets a tree from `new`, `decode` or `build`. It accesses items by key (`get`, `put`, `remove`, `rank`), by position (`set_at`,
/// `insert_at`, `remove_at`) or in sequence (`walk`, `scan`). After a change it stores the result of `encode`.
#[derive(Clone, Debug)]
pub(crate) struct Tree {
    shape: Shape,
    len: u64,
    height: u8,
    root: Root,
    /// Whether the inline leaf may be larger: see `Keyspace::has_wide_hashes`.
    is_wide: bool,
}

/// The largest inline leaf for `len` items.
pub(crate) fn root_bytes_max(len: u64, is_wide: bool) -> usize {
    if is_wide && len <= WIDE_LEN_MAX { stress::size(Size::Leaf, WIDE_BYTES_MAX) } else { inline_bytes_max() }
}

fn inline_bytes_max() -> usize {
    stress::size(Size::Leaf, ROOT_BYTES_MAX)
}

/// Both strings of an item.
pub(crate) type OwnedItem = (Vec<u8>, Vec<u8>);

/// An item, and its byte range in its leaf.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Item<'a> {
    pub first: &'a [u8],
    pub second: &'a [u8],
    start: usize,
    end: usize,
}

impl Item<'_> {
    /// The item's byte range in its leaf.
    pub(crate) fn range(&self) -> Range<usize> {
        self.start..self.end
    }
}

/// Decodes the items of a leaf in sequence.
pub(crate) struct Items<'a> {
    reader: Reader<'a>,
    len: usize,
    has_second: bool,
}

impl<'a> Items<'a> {
    pub(crate) fn new(leaf: &'a [u8], shape: Shape) -> Items<'a> {
        Items { reader: Reader::new(leaf), len: leaf.len(), has_second: shape.has_second }
    }

    #[inline(always)]
    pub(crate) fn next_item(&mut self) -> Result<Option<Item<'a>>, CommandError> {
        if self.reader.is_empty() {
            return Ok(None);
        }
        let start = self.len - self.reader.rest().len();
        let first = self.reader.bytes().map_err(|_| damaged())?;
        let second = if self.has_second { self.reader.bytes().map_err(|_| damaged())? } else { b"" };
        Ok(Some(Item { first, second, start, end: self.len - self.reader.rest().len() }))
    }

    fn all(mut self) -> Result<Vec<Item<'a>>, CommandError> {
        let mut all = Vec::new();
        while let Some(item) = self.next_item()? {
            all.push(item);
        }
        Ok(all)
    }

    pub(crate) fn find(mut self, is_it: impl Fn(&Item<'a>) -> bool) -> Result<Option<Item<'a>>, CommandError> {
        while let Some(item) = self.next_item()? {
            if is_it(&item) {
                return Ok(Some(item));
            }
        }
        Ok(None)
    }
}

pub(crate) fn put_item(out: &mut Vec<u8>, shape: Shape, first: &[u8], second: &[u8]) {
    put_bytes(out, first);
    if shape.has_second {
        put_bytes(out, second);
    }
}

/// The place of an item in a hashed tree. It is also the SCAN cursor, and some clients keep only 53 bits of a number.
pub(crate) fn place_of(first: &[u8]) -> u64 {
    hash64(first) >> (64 - PLACE_BITS)
}

/// The top 16 bits of an item's place. They identify the elements of a small collection: see `order`.
pub(crate) fn mark_of(first: &[u8]) -> u16 {
    (place_of(first) >> (PLACE_BITS - 16)) as u16
}

/// A child that is to be encoded into a branch.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Child {
    id: u64,
    len: u64,
    /// The child's border: no item below it sorts before this. The border of a first child is not used.
    from: Vec<u8>,
}

/// A decoded child, with its byte offsets in the branch.
#[derive(Clone, Copy, Debug)]
struct Seen<'a> {
    id: u64,
    len: u64,
    from: &'a [u8],
    start: usize,
    /// The offset at which its count ends.
    count_end: usize,
    end: usize,
}

impl Seen<'_> {
    fn to_child(self) -> Child {
        Child { id: self.id, len: self.len, from: self.from.to_vec() }
    }
}

/// The sum of the children's counts, for assertions. It cannot overflow, whatever a damaged branch says.
fn count_of(children: &[Child]) -> u128 {
    children.iter().map(|child| u128::from(child.len)).sum()
}

fn put_child(out: &mut Vec<u8>, child: &Child) {
    out.extend_from_slice(&child.id.to_be_bytes());
    put_varint(out, child.len);
    put_bytes(out, &child.from);
}

/// The fast path of decoding a child. `bytes` begin at offset `start` of the branch. Returns the child and the remaining bytes, or `None`
/// if its count or border length is unusually large.
#[inline(always)]
fn short_child(bytes: &[u8], start: usize) -> Option<(Seen<'_>, &[u8])> {
    let (id, rest) = bytes.split_first_chunk()?;
    let (len, used) = match *rest {
        [one @ 0..0x80, ..] => (u64::from(one), 1),
        [one, two @ 0..0x80, ..] => (u64::from(one & 0x7f) | u64::from(two) << 7, 2),
        _ => return None,
    };
    let from_len = rest.get(used).copied().filter(|len| *len < 0x80)?;
    let (from, behind) = rest[used + 1..].split_at_checked(usize::from(from_len))?;
    let count_end = start + size_of::<u64>() + used;
    let end = count_end + 1 + from.len();
    Some((Seen { id: u64::from_be_bytes(*id), len, from, start, count_end, end }, behind))
}

/// Decodes the children of a branch in sequence.
struct Children<'a> {
    reader: Reader<'a>,
    len: usize,
}

impl<'a> Children<'a> {
    fn new(branch: &'a [u8]) -> Children<'a> {
        Children { reader: Reader::new(branch), len: branch.len() }
    }

    #[inline(always)]
    fn next_child(&mut self) -> Result<Option<Seen<'a>>, CommandError> {
        if self.reader.is_empty() {
            return Ok(None);
        }
        let start = self.len - self.reader.rest().len();
        if let Some((seen, rest)) = short_child(self.reader.rest(), start) {
            self.reader = Reader::new(rest);
            return Ok(Some(seen));
        }
        let mut count_left = 0;
        let mut read = || {
            let id = u64::from_be_bytes(self.reader.array()?);
            let len = self.reader.varint()?;
            count_left = self.reader.rest().len();
            Ok((id, len, self.reader.bytes()?))
        };
        let (id, len, from) = read().map_err(|_: ringkv_base::codec::Malformed| damaged())?;
        Ok(Some(Seen { id, len, from, start, count_end: self.len - count_left, end: self.len - self.reader.rest().len() }))
    }

    fn all(mut self) -> Result<Vec<Seen<'a>>, CommandError> {
        let mut all = Vec::with_capacity(self.len / 16 + 1);
        while let Some(child) = self.next_child()? {
            all.push(child);
        }
        Ok(all)
    }
}

/// The node ids of a branch's children.
pub fn child_ids(branch: &[u8]) -> Result<Vec<u64>, CommandError> {
    let mut children = Children::new(branch);
    let mut ids = Vec::with_capacity(branch.len() / size_of::<u64>());
    while let Some(child) = children.next_child()? {
        ids.push(child.id);
    }
    Ok(ids)
}

/// What a descent looks for.
#[derive(Clone, Copy, Debug)]
enum Target<'a> {
    Key(&'a [u8]),
    /// A place in a hashed tree.
    Place(u64),
    Position(u64),
    /// The position after the last item.
    End,
}

impl Tree {
    pub(crate) fn new(shape: Shape) -> Tree {
        Tree { shape, len: 0, height: 0, root: Root::Leaf(Vec::new()), is_wide: false }
    }

    /// Allows a larger inline leaf from now on.
    pub(crate) fn widen(&mut self) {
        self.is_wide = true;
    }

    pub(crate) fn decode(shape: Shape, bytes: &[u8]) -> Result<Tree, CommandError> {
        Tree::read(shape, &mut Reader::new(bytes))
    }

    /// Like `decode`, but leaves the bytes after a tree with nodes in `reader`.
    pub(crate) fn read(shape: Shape, reader: &mut Reader<'_>) -> Result<Tree, CommandError> {
        let (Ok(height), Ok(len)) = (reader.u8(), reader.varint()) else { return Err(damaged()) };
        let root = match height {
            0 => {
                // With room for one more short item.
                let mut leaf = Vec::with_capacity(reader.rest().len() + 32);
                leaf.extend_from_slice(reader.take(reader.rest().len()).map_err(|_| damaged())?);
                Root::Leaf(leaf)
            }
            _ => Root::Node(u64::from_be_bytes(reader.array().map_err(|_| damaged())?)),
        };
        Ok(Tree { shape, len, height, root, is_wide: false })
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        debug_assert_eq!(self.height == 0, matches!(self.root, Root::Leaf(_)), "only a tree of height 0 has its items inline");
        out.push(self.height);
        put_varint(out, self.len);
        match &self.root {
            Root::Leaf(leaf) => out.extend_from_slice(leaf),
            Root::Node(id) => out.extend_from_slice(&id.to_be_bytes()),
        }
    }

    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn shape(&self) -> Shape {
        self.shape
    }

    /// The items of the inline leaf, or `None` if the tree has nodes.
    pub(crate) fn leaf(&self) -> Option<Items<'_>> {
        match &self.root {
            Root::Leaf(leaf) => Some(Items::new(leaf, self.shape)),
            Root::Node(_) => None,
        }
    }

    /// The bytes of the inline leaf, or `None` if the tree has nodes.
    pub(crate) fn leaf_bytes(&self) -> Option<&[u8]> {
        if let Root::Leaf(leaf) = &self.root { Some(leaf) } else { None }
    }

    /// A tree with this inline leaf, or `None` if the leaf is too large.
    pub(crate) fn of_leaf(shape: Shape, leaf: Vec<u8>, len: u64) -> Option<Tree> {
        (leaf.len() <= inline_bytes_max()).then_some(Tree { len, root: Root::Leaf(leaf), ..Tree::new(shape) })
    }

    /// The id and height of the root, if the tree has nodes.
    pub(crate) fn root(&self) -> Option<(u64, u8)> {
        match self.root {
            Root::Leaf(_) => None,
            Root::Node(id) => Some((id, self.height)),
        }
    }

    fn is_row(&self) -> bool {
        self.shape.order == Order::Listed || self.shape == (Shape { order: Order::Sorted, has_second: true })
    }

    fn leaf_bytes_max(&self) -> usize {
        stress::size(Size::Leaf, if self.is_row() { ROW_LEAF_BYTES_MAX } else { LEAF_BYTES_MAX })
    }

    /// The count that a branch stores for `len` items. It is 0 in a hashed tree.
    fn counted(&self, len: u64) -> u64 {
        if self.shape.order == Order::Hashed { 0 } else { len }
    }

    /// Like `counted`, after a change by `more`. A count that would fall below zero was wrong.
    fn recounted(&self, len: u64, more: i64) -> Result<u64, CommandError> {
        if self.shape.order == Order::Hashed { Ok(0) } else { len.checked_add_signed(more).ok_or_else(damaged) }
    }

    /// Stores a changed leaf whose item count differs by `more`. It is split, merged with its neighbour or dropped as needed, and so are
    /// the branches above it.
    fn store(&mut self, db: &mut Db<'_>, mut way: Way, leaf: Vec<u8>, more: i64) -> Result<(), CommandError> {
        self.len = self.len.checked_add_signed(more).ok_or_else(damaged)?;
        let Some(id) = way.id else {
            // A removal never splits an inline leaf, even a wide one in a tree that is no longer wide.
            if more < 0 {
                self.root = Root::Leaf(leaf);
                return Ok(());
            }
            return self.store_root_leaf(db, leaf);
        };
        if way.steps.is_empty() && leaf.len() <= inline_bytes_max() / 2 {
            db.drop_node(id);
            (self.height, self.root) = (0, Root::Leaf(leaf));
            return Ok(());
        }
        let is_last = way.is_last();
        let len = way.steps.last().map_or(Ok(self.counted(self.len)), |step| self.recounted(step.len, more))?;
        let change = if leaf.is_empty() {
            db.drop_node(id);
            Change::Children(Vec::new())
        } else if leaf.len() < self.leaf_bytes_max() / SPARSE_PART
            && let Some(joined) = self.join(db, &mut way, &leaf, len)?
        {
            Change::Children(vec![joined])
        } else if leaf.len() <= self.leaf_bytes_max() {
            db.put_node(id, leaf);
            Change::Count(len)
        } else {
            let from = way.steps.last_mut().map_or(Ok(Vec::new()), |step| Ok::<_, CommandError>(step.taken(db)?.from))?;
            Change::Children(self.divide_leaf(db, Child { id, len, from }, leaf, is_last)?)
        };
        self.replace(db, way.steps, change)
    }

    fn store_root_leaf(&mut self, db: &mut Db<'_>, leaf: Vec<u8>) -> Result<(), CommandError> {
        if leaf.len() <= root_bytes_max(self.len, self.is_wide) {
            self.root = Root::Leaf(leaf);
            return Ok(());
        }
        let first = Child { id: db.add_node(Vec::new()), len: self.counted(self.len), from: Vec::new() };
        let new = self.divide_leaf(db, first, leaf, true)?;
        self.height = 1;
        self.raise(db, new);
        Ok(())
    }

    /// Merges a leaf with its right sibling, or the left one if it is the last. Returns `None` if there is none or they do not fit.
    fn join(&mut self, db: &mut Db<'_>, way: &mut Way, leaf: &[u8], len: u64) -> Result<Option<Child>, CommandError> {
        let Some(step) = way.steps.last_mut() else { return Ok(None) };
        let total = step.total;
        let start = step.child.start;
        let children = self.children(step.bytes(db)?, total)?;
        let at = children.iter().position(|child| child.start == start).ok_or_else(damaged)?;
        let other = if at + 1 < children.len() { at + 1 } else { at.wrapping_sub(1) };
        let Some(neighbour) = children.get(other) else { return Ok(None) };
        let beside = db.node(neighbour.id)?;
        if beside.len() + leaf.len() > self.leaf_bytes_max() * 3 / 4 {
            return Ok(None);
        }
        let (joined, first) = if other > at { ([leaf, &beside].concat(), at) } else { ([&beside, leaf].concat(), other) };
        let (keeps, goes) = (children[first], children[first + 1]);
        db.drop_node(goes.id);
        db.put_node(keeps.id, joined);
        // The merged leaf replaces both children.
        let joined = Child { len: len + neighbour.len, ..keeps.to_child() };
        let place = keeps.start..goes.end;
        step.len += neighbour.len;
        step.child = place;
        Ok(Some(joined))
    }

    /// Splits a leaf into as many as needed. The first one keeps the id, unless a large item stays as it is stored.
    fn divide_leaf(&self, db: &mut Db<'_>, child: Child, leaf: Vec<u8>, is_last: bool) -> Result<Vec<Child>, CommandError> {
        let mut items = if leaf.len() <= self.leaf_bytes_max() { Vec::new() } else { Items::new(&leaf, self.shape).all()? };
        if items.len() <= 1 {
            db.put_node(child.id, leaf);
            return Ok(vec![child]);
        }
        if self.shape.order == Order::Hashed {
            items.sort_by_cached_key(|item| place_of(item.first));
        }
        let sizes: Vec<usize> = items.iter().map(|item| item.end - item.start).collect();
        let together = |at: usize| self.are_together(items[at - 1].first, items[at].first, sizes[at - 1] + sizes[at]);
        let mut parts = Vec::new();
        for part in divide(&sizes, self.leaf_bytes_max(), is_last && self.shape.order != Order::Hashed, together) {
            db.pause_beside(leaf.len())?;
            // Within a leaf, items stay in the order in which they were added.
            let mut ranges: Vec<Range<usize>> = items[part.clone()].iter().map(Item::range).collect();
            ranges.sort_unstable_by_key(|range| range.start);
            let bytes = ranges.into_iter().map(|range| &leaf[range]).collect::<Vec<_>>().concat();
            debug_assert!(self.is_leaf_within_bounds(&bytes, part.len()), "a split leaves no leaf too large");
            parts.push((part, bytes));
        }
        let unchanged = match leaf.len() > EDITED_BYTES_MAX {
            true => {
                db.see_node(child.id, |stored| Ok(parts.iter().position(|(_, bytes)| stored.len() > EDITED_BYTES_MAX && bytes == stored)))?
            }
            false => None,
        };
        let mut new = Vec::new();
        for (at, (part, bytes)) in parts.into_iter().enumerate() {
            let id = if at == unchanged.unwrap_or(0) { child.id } else { db.keys.new_id() };
            if Some(at) != unchanged {
                db.put_node(id, bytes);
            }
            let from = if at == 0 { child.from.clone() } else { self.border(items[part.start - 1].first, items[part.start].first) };
            new.push(Child { id, len: self.counted(part.len() as u64), from });
        }
        debug_assert_eq!(count_of(&new), u128::from(self.counted(items.len() as u64)), "a split of a leaf keeps every item");
        debug_assert!(
            self.shape.order != Order::Hashed || new[1..].is_sorted_by(|one, next| one.from < next.from),
            "the borders of hashed leaves rise"
        );
        Ok(new)
    }

    /// Whether a new leaf of `len` items has an allowed size. A single item may be larger, and so may items that share a hash.
    fn is_leaf_within_bounds(&self, leaf: &[u8], len: usize) -> bool {
        leaf.len() <= self.leaf_bytes_max() || len == 1 || self.shape.order == Order::Hashed
    }

    /// Whether two neighbouring items of so many bytes must stay in one leaf. A collection with large items has no order.
    fn are_together(&self, one: &[u8], next: &[u8], bytes: usize) -> bool {
        let is_ordered = self.len <= ORDERED_LEN_MAX && bytes <= EDITED_BYTES_MAX;
        self.shape.order == Order::Hashed && (place_of(one) == place_of(next) || is_ordered && mark_of(one) == mark_of(next))
    }

    /// The border between two neighbouring items. In a sorted tree it is the shortest key above `one` and not above `next`.
    fn border(&self, one: &[u8], next: &[u8]) -> Vec<u8> {
        match self.shape.order {
            Order::Listed => Vec::new(),
            Order::Hashed => place_of(next).to_be_bytes().to_vec(),
            Order::Sorted => {
                let shared = one.iter().zip(next).take_while(|(a, b)| a == b).count();
                let border = &next[..(shared + 1).min(next.len())];
                debug_assert!(one >= next || one < border && border <= next, "a border separates its two items");
                border.to_vec()
            }
        }
    }

    /// Sets the root from the nodes of the top level. While there are several, it adds a level of branches.
    fn raise(&mut self, db: &mut Db<'_>, mut top: Vec<Child>) {
        while top.len() > 1 {
            let id = db.keys.new_id();
            let below = top.len();
            top = self.divide_branch(db, id, Vec::new(), top, true);
            assert!(top.len() < below, "each level of a tree is shorter than the one below");
            self.height += 1;
            if self.height > 2 {
                stress::took(Path::TreeRaised);
            }
        }
        match top.pop() {
            Some(child) => self.root = Root::Node(child.id),
            None => (self.height, self.root) = (0, Root::Leaf(Vec::new())),
        }
    }

    /// Removes root branches that have only one child, which saves a read.
    fn lower(&mut self, db: &mut Db<'_>) -> Result<(), CommandError> {
        while let (Root::Node(id), 2..) = (&self.root, self.height) {
            let id = *id;
            let branch = db.node(id)?;
            let Some(child) = Children::new(&branch).next_child()?.filter(|child| child.end == branch.len()) else { return Ok(()) };
            db.drop_node(id);
            (self.height, self.root) = (self.height - 1, Root::Node(child.id));
        }
        Ok(())
    }

    // By key.

    /// An item's second string.
    pub(crate) fn get(&self, db: &mut Db<'_>, first: &[u8]) -> Result<Option<Vec<u8>>, CommandError> {
        self.see(db, first, |second| second.map(<[u8]>::to_vec))
    }

    /// Like `get`, but passes the string to `show` without copying it.
    pub(crate) fn see<R>(&self, db: &mut Db<'_>, first: &[u8], show: impl FnOnce(Option<&[u8]>) -> R) -> Result<R, CommandError> {
        self.look(db, Target::Key(first), |leaf, _| {
            Ok(show(Items::new(leaf, self.shape).find(|item| is_same(item.first, first))?.map(|item| item.second)))
        })
    }

    /// Adds an item or replaces its second string. Returns the previous second string.
    pub(crate) fn put(&mut self, db: &mut Db<'_>, first: &[u8], second: &[u8]) -> Result<Option<Vec<u8>>, CommandError> {
        let way = self.way(db, Target::Key(first))?;
        let (place, before, len) = self.see_leaf(db, &way, |leaf| {
            let mut place = leaf.len()..leaf.len();
            let mut before = None;
            let mut items = Items::new(leaf, self.shape);
            let head = head_of(first);
            while let Some(item) = items.next_item()? {
                if is_same(item.first, first) {
                    (place, before) = (item.range(), Some(item.second.to_vec()));
                    break;
                }
                if self.shape.order == Order::Sorted && is_above(item.first, first, head) {
                    place = item.start..item.start;
                    break;
                }
            }
            Ok((place, before, leaf.len()))
        })?;
        if before.as_ref().is_some_and(|before| is_same(before, second)) {
            return Ok(before);
        }
        self.put_at(db, way, (place, len), (first, second), before.is_none())?;
        Ok(before)
    }

    /// Adds an item that sorts after all others of a sorted tree, without a search.
    pub(crate) fn append(&mut self, db: &mut Db<'_>, first: &[u8], second: &[u8]) -> Result<(), CommandError> {
        debug_assert_eq!(self.shape.order, Order::Sorted, "only a sorted tree is appended to");
        let way = self.way(db, Target::End)?;
        let len = match (way.id, self.leaf_bytes()) {
            (Some(id), _) => db.see_node(id, |leaf| Ok(leaf.len()))?,
            (None, leaf) => leaf.ok_or_else(damaged)?.len(),
        };
        self.put_at(db, way, (len..len, len), (first, second), true)
    }

    /// Replaces a byte range of a leaf by an item. The leaf is at the end of `way`, and has `len` bytes.
    fn put_at(
        &mut self,
        db: &mut Db<'_>,
        way: Way,
        (place, len): (Range<usize>, usize),
        (first, second): (&[u8], &[u8]),
        is_new: bool,
    ) -> Result<(), CommandError> {
        let mut item = Vec::with_capacity(first.len() + second.len() + 4);
        put_item(&mut item, self.shape, first, second);
        let is_at_end = self.shape.order == Order::Sorted && place == (len..len) && way.is_last();
        if is_at_end && way.id.is_some() && len > 0 && len + item.len() > self.leaf_bytes_max() {
            self.begin_leaf(db, way, first, item)
        } else {
            self.splice(db, way, (place, len), &item, i64::from(is_new))
        }
    }

    /// Starts a new last leaf with one item, because the last leaf of a sorted tree is full. `first` is the item's key.
    fn begin_leaf(&mut self, db: &mut Db<'_>, way: Way, first: &[u8], item: Vec<u8>) -> Result<(), CommandError> {
        let mut way = self.with_steps(db, way)?;
        let (from, bytes) = self.see_leaf(db, &way, |leaf| {
            let mut items = Items::new(leaf, self.shape);
            let mut last = None;
            while let Some(item) = items.next_item()? {
                last = Some(item.first);
            }
            Ok((self.border(last.ok_or_else(damaged)?, first), leaf.len()))
        })?;
        let id = way.id.ok_or_else(damaged)?;
        let len = way.steps.last().map_or(self.len, |step| step.len);
        let here =
            Child { id, len, from: way.steps.last_mut().map_or(Ok(Vec::new()), |step| Ok::<_, CommandError>(step.taken(db)?.from))? };
        // A longer leaf is already stored whole. Closing it would only make this write larger.
        if self.is_row() && bytes <= EDITED_BYTES_MAX {
            db.close_leaf(id)?;
        }
        self.len += 1;
        let next = Child { id: db.add_node(item), len: 1, from };
        self.replace(db, way.steps, Change::Children(vec![here, next]))
    }

    /// Inserts a new item into the inline leaf, at byte offset `at`.
    pub(crate) fn put_in_leaf(&mut self, db: &mut Db<'_>, at: usize, first: &[u8], second: &[u8]) -> Result<(), CommandError> {
        let mut item = Vec::with_capacity(first.len() + second.len() + 4);
        put_item(&mut item, self.shape, first, second);
        let mut leaf = self.leaf_bytes().ok_or_else(damaged)?.to_vec();
        db.pause_beside(item.len())?;
        replace(&mut leaf, at..at, &item);
        self.len += 1;
        self.store_root_leaf(db, leaf)
    }

    /// Whether an item of this size may make the inline leaf split into nodes.
    pub(crate) fn may_divide(&self, bytes: usize) -> bool {
        const LENGTHS_BYTES: usize = 8;
        self.leaf_bytes().is_some_and(|leaf| leaf.len() + bytes + LENGTHS_BYTES > root_bytes_max(self.len + 1, self.is_wide))
    }

    /// Removes an item and returns its second string.
    pub(crate) fn remove(&mut self, db: &mut Db<'_>, first: &[u8]) -> Result<Option<Vec<u8>>, CommandError> {
        let way = self.way(db, Target::Key(first))?;
        let found = self.see_leaf(db, &way, |leaf| {
            let item = Items::new(leaf, self.shape).find(|item| is_same(item.first, first))?;
            Ok(item.map(|item| (item.second.to_vec(), (item.range(), leaf.len()))))
        })?;
        let Some((second, place)) = found else { return Ok(None) };
        self.splice(db, way, place, &[], -1)?;
        Ok(Some(second))
    }

    /// Calls `show` with the leaf at the end of `way`.
    fn see_leaf<R>(&self, db: &mut Db<'_>, way: &Way, show: impl FnOnce(&[u8]) -> Result<R, CommandError>) -> Result<R, CommandError> {
        match (way.id, &self.root) {
            (Some(id), _) => db.see_node(id, |leaf| {
                prefetch_lines(leaf);
                show(leaf)
            }),
            (None, Root::Leaf(leaf)) => show(leaf),
            (None, Root::Node(_)) => Err(damaged()),
        }
    }

    /// Replaces a byte range of a leaf of `len` bytes by `new`. The item count changes by `more`.
    fn splice(
        &mut self,
        db: &mut Db<'_>,
        way: Way,
        (place, len): (Range<usize>, usize),
        new: &[u8],
        more: i64,
    ) -> Result<(), CommandError> {
        debug_assert!(place.start <= place.end && place.end <= len, "a change lies within its leaf");
        let len = len - place.len() + new.len();
        let least =
            if way.steps.is_empty() && way.skipped.is_none() { inline_bytes_max() / 2 + 1 } else { self.leaf_bytes_max() / SPARSE_PART };
        if let Some(id) = way.id
            && (least..=self.leaf_bytes_max()).contains(&len)
        {
            db.edit_node(id, place, new)?;
            self.len = self.len.checked_add_signed(more).ok_or_else(damaged)?;
            let Some(above) = way.steps.last() else { return Ok(()) };
            let below = self.recounted(above.len, more)?;
            return self.replace(db, way.steps, Change::Count(below));
        }
        let mut leaf = match (way.id, &mut self.root) {
            (None, Root::Leaf(leaf)) => std::mem::take(leaf),
            (None, Root::Node(_)) => return Err(damaged()),
            (Some(id), _) => db.node(id)?,
        };
        let way = self.with_steps(db, way)?;
        db.pause_beside(len)?;
        replace(&mut leaf, place, new);
        self.store(db, way, leaf, more)
    }

    /// How many items of a sorted tree lie before `key`.
    pub(crate) fn rank(&self, db: &mut Db<'_>, key: &[u8]) -> Result<u64, CommandError> {
        self.look(db, Target::Key(key), |leaf, before| {
            let mut items = Items::new(leaf, self.shape);
            let mut rank = before;
            let head = head_of(key);
            while items.next_item()?.is_some_and(|item| !is_same(item.first, key) && !is_above(item.first, key, head)) {
                rank += 1;
            }
            Ok(rank)
        })
    }

    // By position.

    /// The byte range of the item at a position, and the size of its leaf.
    fn at(&self, db: &mut Db<'_>, way: &Way, position: u64) -> Result<(Range<usize>, usize), CommandError> {
        self.see_leaf(db, way, |leaf| {
            let mut items = Items::new(leaf, self.shape);
            for _ in way.before..position {
                items.next_item()?;
            }
            Ok((items.next_item()?.map_or(leaf.len()..leaf.len(), |item| item.range()), leaf.len()))
        })
    }

    /// Replaces the item at a position of a listed tree.
    pub(crate) fn set_at(&mut self, db: &mut Db<'_>, position: u64, first: &[u8]) -> Result<(), CommandError> {
        self.splice_at(db, position, first, 0)
    }

    /// Puts an item of a listed tree before the one at `position`, or at the end.
    pub(crate) fn insert_at(&mut self, db: &mut Db<'_>, position: u64, first: &[u8]) -> Result<(), CommandError> {
        self.splice_at(db, position, first, 1)
    }

    fn splice_at(&mut self, db: &mut Db<'_>, position: u64, first: &[u8], more: i64) -> Result<(), CommandError> {
        debug_assert_eq!(self.shape.order, Order::Listed, "an item placed by position would break another order");
        let way = self.way(db, Target::Position(position))?;
        let (place, len) = self.at(db, &way, position)?;
        let mut item = Vec::with_capacity(first.len() + 4);
        put_item(&mut item, self.shape, first, b"");
        self.splice(db, way, (if more == 0 { place } else { place.start..place.start }, len), &item, more)
    }

    pub(crate) fn remove_at(&mut self, db: &mut Db<'_>, position: u64) -> Result<(), CommandError> {
        let way = self.way(db, Target::Position(position))?;
        let place = self.at(db, &way, position)?;
        self.splice(db, way, place, &[], -1)
    }

    /// Puts a whole leaf of a listed tree before all others, or behind them.
    pub(crate) fn push_leaf(&mut self, db: &mut Db<'_>, is_front: bool, leaf: Vec<u8>, len: u64) -> Result<(), CommandError> {
        debug_assert_eq!(self.shape.order, Order::Listed, "a whole leaf would break another order");
        if self.is_empty() {
            *self = Tree { len, height: 1, root: Root::Node(db.add_node(leaf)), ..self.clone() };
            return Ok(());
        }
        let new = Child { id: db.add_node(leaf), len, from: Vec::new() };
        if let Root::Leaf(only) = &self.root {
            let only = only.clone();
            (self.height, self.root) = (1, Root::Node(db.add_node(only)));
        }
        let way = self.way(db, Target::Position(if is_front { 0 } else { self.len }))?;
        let here = Child { id: way.id.ok_or_else(damaged)?, len: way.steps.last().map_or(self.len, |step| step.len), from: Vec::new() };
        self.len += len;
        let both = if is_front { vec![new, here] } else { vec![here, new] };
        self.replace(db, way.steps, Change::Children(both))
    }

    /// Removes the first or last leaf of a listed tree. Returns its bytes and its item count.
    pub(crate) fn pop_leaf(&mut self, db: &mut Db<'_>, is_front: bool) -> Result<(Vec<u8>, u64), CommandError> {
        let way = self.way(db, Target::Position(if is_front { 0 } else { self.len }))?;
        let len = way.steps.last().map_or(self.len, |step| step.len);
        let leaf = match (way.id, &mut self.root) {
            (None, Root::Leaf(leaf)) => std::mem::take(leaf),
            (None, Root::Node(_)) => return Err(damaged()),
            (Some(id), _) => {
                let leaf = db.node(id)?;
                db.writes.nodes.next = popped::next(db, &way, is_front)?;
                db.drop_node(id);
                self.replace(db, way.steps, Change::Children(Vec::new()))?;
                leaf
            }
        };
        self.len = self.len.checked_sub(len).ok_or_else(damaged)?;
        Ok((leaf, len))
    }

    // Many.

    /// Calls `show` for the items from a position on, forwards or backwards, until it returns false. Hashed trees are walked from their
    /// start.
    pub(crate) fn walk(
        &self,
        db: &mut Db<'_>,
        from: u64,
        is_back: bool,
        show: &mut dyn FnMut(&Item<'_>) -> Result<bool, CommandError>,
    ) -> Result<(), CommandError> {
        if from >= self.len {
            return Ok(());
        }
        let mut skip = if is_back { self.len - 1 - from } else { from };
        match &self.root {
            Root::Leaf(leaf) => {
                db.work(1)?;
                show_leaf(leaf, self.shape, (&mut skip, is_back), show).map(|_| ())
            }
            Root::Node(id) => loop {
                match self.walk_node(db, (*id, self.height, self.len), (&mut skip, is_back), show) {
                    Err(CommandError::Retry) => db.load()?,
                    other => break other.map(|_| ()),
                }
            },
        }
    }

    fn walk_node(
        &self,
        db: &mut Db<'_>,
        (id, height, total): (u64, u8, u64),
        (skip, is_back): (&mut u64, bool),
        show: &mut dyn FnMut(&Item<'_>) -> Result<bool, CommandError>,
    ) -> Result<bool, CommandError> {
        if height == 1 {
            return db.see_node_here(id, |leaf| show_leaf(leaf, self.shape, (skip, is_back), show));
        }
        let branch = db.see_node_here(id, |branch| Ok(branch.to_vec()))?;
        let mut children = self.children(&branch, total)?;
        if is_back {
            children.reverse();
        }
        let mut at = 0;
        while at < children.len() {
            if self.shape.order != Order::Hashed && *skip >= children[at].len {
                *skip -= children[at].len;
                at += 1;
                continue;
            }
            match self.walk_node(db, (children[at].id, height - 1, children[at].len), (skip, is_back), show) {
                Ok(true) => at += 1,
                Err(CommandError::Retry) => {
                    // The following children will be needed too, so they are loaded together.
                    children[at..].iter().take(AHEAD).for_each(|child| drop(db.has_node(child.id)));
                    db.load()?;
                }
                other => return other,
            }
        }
        Ok(true)
    }

    /// How many items before this one in its leaf have the same mark.
    pub(crate) fn twins_before(&self, db: &mut Db<'_>, first: &[u8]) -> Result<usize, CommandError> {
        self.look(db, Target::Key(first), |leaf, _| {
            let items = Items::new(leaf, self.shape).all()?;
            Ok(items.iter().take_while(|item| item.first != first).filter(|item| mark_of(item.first) == mark_of(first)).count())
        })
    }
}

/// Returns false if `show` has stopped the walk.
pub(crate) fn show_leaf(
    leaf: &[u8],
    shape: Shape,
    (skip, is_back): (&mut u64, bool),
    show: &mut dyn FnMut(&Item<'_>) -> Result<bool, CommandError>,
) -> Result<bool, CommandError> {
    if is_back {
        for item in Items::new(leaf, shape).all()?.iter().rev().skip(std::mem::take(skip) as usize) {
            if !show(item)? {
                return Ok(false);
            }
        }
        return Ok(true);
    }
    let mut items = Items::new(leaf, shape);
    while let Some(item) = items.next_item()? {
        if *skip > 0 {
            *skip -= 1;
        } else if !show(&item)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Splits items of these sizes into ranges that each fit into `bytes_max`. A single item may exceed it. There is no cut before an index for
/// which `together` is true, whatever the size. With `is_last`, the last item starts a range of its own if the others fit: a tree that
/// grows at its end leaves full leaves behind.
fn divide(sizes: &[usize], bytes_max: usize, is_last: bool, together: impl Fn(usize) -> bool) -> Vec<Range<usize>> {
    let total: usize = sizes.iter().sum();
    if total <= bytes_max || sizes.len() < 2 {
        return std::iter::once(0..sizes.len()).collect();
    }
    let last = sizes.len() - 1;
    if is_last && total - sizes[last] <= bytes_max {
        return vec![0..last, last..sizes.len()];
    }
    let aim = total.div_ceil(total.div_ceil(bytes_max * 3 / 4));
    let mut parts = Vec::new();
    let mut start = 0;
    let mut bytes = 0;
    for (at, size) in sizes.iter().enumerate() {
        if at > start && (bytes >= aim || bytes + size > bytes_max) && !together(at) {
            parts.push(start..at);
            (start, bytes) = (at, 0);
        }
        bytes += size;
    }
    parts.push(start..sizes.len());
    debug_assert!(parts.iter().all(|part| !part.is_empty()), "a split makes no empty leaf");
    parts
}
