//! Hashes and sets as commands use them: elements by name, their order (`order`), and the deadlines of fields (`field_times`).

use crate::db::{CommandError, Db, Done, damaged};
use crate::hashes::field_times::{FieldTimes, ends_of};
use crate::keys::audit::Audit;
use crate::storage::collection::{HASH, LAYOUT, SET, TIMED_LAYOUT};
use crate::storage::order::{NUMBERS_LEN_MAX, ORDERED_LEN_MAX, Row, is_short, place_of_number};
use crate::storage::tree::{Items, OwnedItem, Shape, Tree, mark_of, put_item};
use ringkv_base::codec::Reader;
use ringkv_base::record::CollectionType;
use ringkv_base::time::WallMs;
use ringkv_wire::number::parse_i64;
use std::collections::HashSet;

/// Gets a field and its value, or a member and an empty value. Returns false to stop.
type Show<'s> = dyn FnMut(&[u8], &[u8]) -> Result<bool, CommandError> + 's;

/// After this many random draws of expired fields, `any` lists the live fields instead.
const DRAWS_MAX: usize = 64;

/// An open hash or set. A command opens it with `hash` or `set`, reads and changes elements, and calls `save`.
///
/// Expired fields count as removed, even while they are still stored.
#[derive(Debug)]
pub struct Members {
    of: CollectionType,
    tree: Tree,
    /// The order of the elements. It is used only if the tree has nodes.
    row: Row,
    times: FieldTimes,
    deadline_ms: WallMs,
    is_there: bool,
    /// The deadline of its row in `Space::Times`, or 0 if it has none.
    listed_ms: WallMs,
    /// The head as it was read.
    stored: Vec<u8>,
}

impl Members {
    fn empty(of: CollectionType) -> Members {
        let tree = Tree::new(if of == CollectionType::Hash { HASH } else { SET });
        Members { of, tree, row: Row::Free, times: FieldTimes::none(), deadline_ms: 0, is_there: false, listed_ms: 0, stored: Vec::new() }
    }

    /// Decodes a head.
    pub(crate) fn decode(of: CollectionType, bytes: &[u8]) -> Result<Members, CommandError> {
        let mut reader = Reader::new(bytes);
        let mut members = Members::empty(of);
        match reader.u8() {
            Ok(LAYOUT) => {}
            Ok(TIMED_LAYOUT) if of == CollectionType::Hash => {
                members.times = FieldTimes::read(&mut reader)?;
                members.listed_ms = members.times.first_ms();
            }
            _ => return Err(damaged()),
        }
        members.tree = Tree::read(members.tree.shape(), &mut reader)?;
        members.row = Row::decode(reader.rest());
        Ok(members)
    }

    fn encode(&self, db: &mut Db<'_>) -> Result<Vec<u8>, CommandError> {
        let mut out = Vec::with_capacity(self.tree.leaf_bytes().map_or(self.stored.len(), <[u8]>::len) + 16);
        out.push(if self.times.is_empty() { LAYOUT } else { TIMED_LAYOUT });
        if !self.times.is_empty() {
            self.times.encode(db, self.tree.len(), &mut out)?;
        }
        self.tree.encode(&mut out);
        if self.tree.root().is_some() {
            self.row.encode(&mut out);
        }
        Ok(out)
    }

    fn open(db: &mut Db<'_>, key: &[u8], of: CollectionType) -> Result<Members, CommandError> {
        let stored = db.collection(key, of)?;
        Members::of_stored(db, of, stored)
    }

    /// Opens the result of `Db::collection`.
    pub(crate) fn of_stored(db: &mut Db<'_>, of: CollectionType, stored: Option<(Vec<u8>, WallMs)>) -> Result<Members, CommandError> {
        let mut members = stored.as_ref().map_or(Ok(Members::empty(of)), |(bytes, _)| Members::decode(of, bytes))?;
        if of == CollectionType::Hash && db.keys.has_wide_hashes() {
            members.tree.widen();
        }
        let Some((bytes, deadline_ms)) = stored else { return Ok(members) };
        (members.stored, members.deadline_ms, members.is_there) = (bytes, deadline_ms, true);
        members.times.look(db)?;
        if members.is_empty() {
            // The key and its deadline ended when the last field expired.
            (members.deadline_ms, members.stored) = (0, Vec::new());
        }
        Ok(members)
    }

    /// Opens a hash. A missing key gives an empty one.
    ///
    /// # Errors
    /// `Retry`, or the key holds another type.
    pub(crate) fn hash(db: &mut Db<'_>, key: &[u8]) -> Result<Members, CommandError> {
        Members::open(db, key, CollectionType::Hash)
    }

    /// Opens a set. A missing key gives an empty one.
    ///
    /// # Errors
    /// As `hash`.
    pub(crate) fn set(db: &mut Db<'_>, key: &[u8]) -> Result<Members, CommandError> {
        Members::open(db, key, CollectionType::Set)
    }

    /// Builds a collection of distinct elements. No key refers to it yet.
    pub(crate) fn build(db: &mut Db<'_>, of: CollectionType, elements: Vec<OwnedItem>) -> Result<Members, CommandError> {
        let mut members = Members::empty(of);
        let (row, elements) = ordered(of, elements);
        members.row = row;
        members.tree = Tree::build(db, members.tree.shape(), elements)?;
        Ok(members)
    }

    /// The approximate memory that it takes while it is open.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Members>() + 2 * self.stored.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn len(&self) -> u64 {
        self.tree.len().saturating_sub(self.times.due())
    }

    /// The roots of its trees, with their heights.
    pub(crate) fn roots(&self) -> Vec<(u64, u8)> {
        self.tree.root().into_iter().chain(self.times.roots()).collect()
    }

    /// Copies its nodes, and returns the head of the copy.
    pub(crate) fn copied(self, db: &mut Db<'_>) -> Result<Vec<u8>, CommandError> {
        let tree = self.tree.copied(db)?;
        let times = self.times.copied(db)?;
        Members { tree, times, ..self }.encode(db)
    }

    // Elements.

    /// The value of a field. A member of a set has an empty value.
    pub(crate) fn get(&self, db: &mut Db<'_>, first: &[u8]) -> Result<Option<Vec<u8>>, CommandError> {
        if self.times.is_due(db, first)? { Ok(None) } else { self.tree.get(db, first) }
    }

    /// The tree of a set.
    pub(crate) fn tree(&self) -> &Tree {
        debug_assert!(self.times.is_empty(), "members of sets do not expire");
        &self.tree
    }

    /// Adds an element, or sets a field's value and clears its deadline. Returns the previous value.
    pub(crate) fn put(&mut self, db: &mut Db<'_>, first: &[u8], second: &[u8]) -> Result<Option<Vec<u8>>, CommandError> {
        let had = self.change(db, first, second)?;
        if had.is_some() && !self.times.is_empty() {
            self.times.set(db, first, 0)?;
        }
        Ok(had)
    }

    /// Like `put`, but the field keeps its deadline.
    pub(crate) fn change(&mut self, db: &mut Db<'_>, first: &[u8], second: &[u8]) -> Result<Option<Vec<u8>>, CommandError> {
        if self.times.is_due(db, first)? {
            self.take(db, first)?;
        }
        let had_nodes = self.tree.root().is_some();
        let leaf = if self.tree.may_divide(first.len() + second.len()) { self.tree.leaf_bytes().map(<[u8]>::to_vec) } else { None };
        let had = match self.place_in_leaf(first) {
            Some(at) => {
                self.tree.put_in_leaf(db, at, first, second)?;
                None
            }
            None => self.tree.put(db, first, second)?,
        };
        match leaf {
            _ if had_nodes => self.note(db, first, second, had.is_none())?,
            Some(leaf) if self.tree.root().is_some() => {
                let mut elements = elements_of(&leaf, self.tree.shape())?;
                match elements.iter_mut().find(|(other, _)| other == first) {
                    Some((_, value)) => *value = second.to_vec(),
                    None => elements.push((first.to_vec(), second.to_vec())),
                }
                self.row = ordered(self.of, elements).0;
            }
            _ => {}
        }
        Ok(had)
    }

    /// The offset for a new integer in an inline set of integers, unless it goes at the end.
    fn place_in_leaf(&self, member: &[u8]) -> Option<usize> {
        let mut leaf = self.tree.leaf().filter(|_| self.of == CollectionType::Set)?;
        let members = std::iter::from_fn(|| leaf.next_item().ok()?.map(|item| (item.first, item.range().start)));
        place_of_number(member, members)
    }

    /// Updates the order after a put into a collection with nodes.
    fn note(&mut self, db: &mut Db<'_>, first: &[u8], second: &[u8], is_new: bool) -> Result<(), CommandError> {
        let is_small = self.tree.len() <= ORDERED_LEN_MAX && is_short(first, second);
        match &mut self.row {
            Row::Free => {}
            Row::Numbers if !is_new || self.tree.len() <= NUMBERS_LEN_MAX && parse_i64(first).is_some() => {}
            Row::Numbers if is_small => {
                let mut elements = self.stored(db)?;
                elements.retain(|(other, _)| other != first);
                let marks = Row::Numbers.arrange(elements).iter().map(|(other, _)| mark_of(other)).chain([mark_of(first)]).collect();
                self.row = Row::Listed(marks);
            }
            Row::Listed(marks) if is_small => marks.extend(is_new.then(|| mark_of(first))),
            _ => self.row = Row::Free,
        }
        self.settle()
    }

    /// If the tree has shrunk to an inline leaf, sorts that leaf into the recorded order.
    fn settle(&mut self) -> Result<(), CommandError> {
        if self.row == Row::Free {
            return Ok(());
        }
        let shape = self.tree.shape();
        if let Some(leaf) = self.tree.leaf_bytes() {
            let mut bytes = Vec::with_capacity(leaf.len());
            std::mem::take(&mut self.row)
                .arrange(elements_of(leaf, shape)?)
                .iter()
                .for_each(|(first, second)| put_item(&mut bytes, shape, first, second));
            self.tree = Tree::of_leaf(shape, bytes, self.tree.len()).ok_or_else(damaged)?;
        }
        Ok(())
    }

    /// Removes an element and returns its value.
    pub(crate) fn remove(&mut self, db: &mut Db<'_>, first: &[u8]) -> Result<Option<Vec<u8>>, CommandError> {
        if self.times.is_due(db, first)? { Ok(None) } else { self.take(db, first) }
    }

    /// Like `remove`, but also removes an expired field.
    fn take(&mut self, db: &mut Db<'_>, first: &[u8]) -> Result<Option<Vec<u8>>, CommandError> {
        let had_nodes = self.tree.root().is_some();
        let twins = if had_nodes && self.row.has_twins(first) { self.tree.twins_before(db, first)? } else { 0 };
        let Some(second) = self.tree.remove(db, first)? else { return Ok(None) };
        if !self.times.is_empty() {
            self.times.set(db, first, 0)?;
        }
        if had_nodes {
            self.row.remove(first, twins);
            self.settle()?;
        }
        Ok(Some(second))
    }

    // Many.

    /// All elements in the tree's order, including expired ones.
    fn stored(&self, db: &mut Db<'_>) -> Result<Vec<OwnedItem>, CommandError> {
        let mut all = Vec::new();
        self.tree.walk(db, 0, false, &mut |item| {
            all.push((item.first.to_vec(), item.second.to_vec()));
            Ok(true)
        })?;
        Ok(all)
    }

    /// Whether a scan returns all elements in one page.
    fn is_small(&self) -> bool {
        self.tree.root().is_none() || self.row != Row::Free
    }

    /// Calls `show` for each element, in the order that clients see.
    pub(crate) fn walk(&self, db: &mut Db<'_>, show: &mut Show<'_>) -> Done {
        let expired: HashSet<Vec<u8>> = self.times.expired(db, u64::MAX)?.into_iter().collect();
        let mut show = |first: &[u8], second: &[u8]| if expired.contains(first) { Ok(true) } else { show(first, second) };
        if self.row == Row::Free || self.tree.root().is_none() {
            return self.tree.walk(db, 0, false, &mut |item| show(item.first, item.second));
        }
        for (first, second) in self.row.arrange(self.stored(db)?) {
            if !show(&first, &second)? {
                break;
            }
        }
        Ok(())
    }

    /// Every element.
    ///
    /// # Errors
    /// `Retry`.
    pub(crate) fn all(&self, db: &mut Db<'_>) -> Result<Vec<OwnedItem>, CommandError> {
        let mut all = Vec::new();
        let mut quota = db.quota();
        self.walk(db, &mut |first, second| {
            quota.hold(first.len() + second.len())?;
            all.push((first.to_vec(), second.to_vec()));
            Ok(true)
        })?;
        Ok(all)
    }

    /// Calls `show` for a page of elements; a small collection is one page. Returns the next cursor, or 0 at the end.
    pub(crate) fn scan(&self, db: &mut Db<'_>, from: u64, count: u64, show: &mut impl FnMut(&[u8], &[u8])) -> Result<u64, CommandError> {
        if self.is_small() {
            self.walk(db, &mut |first, second| {
                show(first, second);
                Ok(true)
            })?;
            return Ok(0);
        }
        let mut page = Vec::new();
        let has_due = self.times.due() > 0;
        let next = self.tree.scan(db, from, count, &mut |item| {
            if has_due {
                page.push((item.first.to_vec(), item.second.to_vec()));
            } else {
                show(item.first, item.second);
            }
            Ok(())
        })?;
        for (first, second) in page {
            if !self.times.is_due(db, &first)? {
                show(&first, &second);
            }
        }
        Ok(next)
    }

    /// A random element. The collection must not be empty.
    pub(crate) fn any(&self, db: &mut Db<'_>) -> Result<OwnedItem, CommandError> {
        for _ in 0..DRAWS_MAX {
            let drawn = self.tree.any(db)?;
            if !self.times.is_due(db, &drawn.0)? {
                return Ok(drawn);
            }
        }
        let mut all = self.all(db)?;
        let at = (db.random.next_u64() as usize).checked_rem(all.len()).ok_or_else(damaged)?;
        Ok(all.swap_remove(at))
    }

    // Deadlines of fields.

    /// The deadline of a field (0 means never), or `None` if the field is missing.
    pub(crate) fn time(&self, db: &mut Db<'_>, field: &[u8]) -> Result<Option<WallMs>, CommandError> {
        let is_there = self.get(db, field)?.is_some();
        if is_there { self.times.get(db, field).map(Some) } else { Ok(None) }
    }

    /// Sets a future deadline on an existing field. 0 clears the deadline.
    pub(crate) fn set_time(&mut self, db: &mut Db<'_>, field: &[u8], at_ms: WallMs) -> Done {
        self.times.set(db, field, at_ms)
    }

    /// Whether some field has a deadline.
    pub(crate) fn has_times(&self) -> bool {
        !self.times.is_empty()
    }

    /// Like `time`, for a field that is known to exist.
    pub(crate) fn time_of_known(&self, db: &mut Db<'_>, field: &[u8]) -> Result<WallMs, CommandError> {
        self.times.get(db, field)
    }

    /// The earliest stored deadline of a field, which may have passed. `None`: no field that is left has a deadline.
    pub(crate) fn first_time(&self) -> Option<WallMs> {
        self.times.has_future().then(|| self.times.first_ms())
    }

    /// Gives the fields of a new hash their deadlines.
    pub(crate) fn set_times(&mut self, db: &mut Db<'_>, times: Vec<(Vec<u8>, WallMs)>) -> Done {
        if !times.is_empty() {
            self.times = FieldTimes::build(db, times.into_iter().map(|(field, ms)| (field, ms as f64)).collect())?;
        }
        Ok(())
    }

    /// Whether its row in `Space::Times` has this deadline.
    pub(crate) fn is_listed(&self, at_ms: WallMs) -> bool {
        self.is_there && self.listed_ms == at_ms
    }

    /// Removes up to `count` expired fields, and returns their names.
    pub(crate) fn remove_expired(&mut self, db: &mut Db<'_>, count: u64) -> Result<Vec<Vec<u8>>, CommandError> {
        let expired = self.times.expired(db, count)?;
        for field in &expired {
            self.take(db, field)?;
        }
        Ok(expired)
    }

    /// See `Audit`.
    pub(crate) fn audit(&mut self, db: &mut Db<'_>, audit: &mut Audit) -> Done {
        self.tree.audit(db, audit, "elements", &mut |_| Ok(()))?;
        if audit.fault.is_some() {
            self.row = Row::Free;
        }
        self.times.audit(db, audit, &self.tree)
    }

    /// Saves what `decode` has opened and `audit` has corrected.
    pub(crate) fn save_mended(self, db: &mut Db<'_>, key: &[u8], deadline_ms: WallMs) -> Done {
        Members { deadline_ms, is_there: true, ..self }.save(db, key).map(drop)
    }

    // Storing.

    /// Saves it under the key that it was opened from. An empty collection deletes the key; then the result is true.
    ///
    /// # Errors
    /// `Retry`.
    pub(crate) fn save(&self, db: &mut Db<'_>, key: &[u8]) -> Result<bool, CommandError> {
        if self.is_empty() {
            if self.is_there {
                self.roots().into_iter().for_each(|(id, height)| db.drop_tree(id, height));
                db.list_times(key, self.listed_ms, 0);
                db.forget(key);
            }
            return Ok(self.is_there);
        }
        let bytes = self.encode(db)?;
        db.list_times(key, self.listed_ms, due_of(self.of, &bytes).1);
        if bytes == self.stored {
            db.save_parts(key, self.deadline_ms);
        } else {
            db.writes.has_changed_hash |= self.is_there && self.of == CollectionType::Hash;
            db.save(key, self.of, bytes, self.deadline_ms)?;
        }
        Ok(false)
    }

    /// Stores it under a key, replacing a value of any type.
    ///
    /// # Errors
    /// `Retry`.
    pub(crate) fn replace(&self, db: &mut Db<'_>, key: &[u8]) -> Done {
        if self.is_empty() {
            return db.remove(key).map(|_| ());
        }
        let bytes = self.encode(db)?;
        db.set_collection(key, self.of, bytes, 0)
    }
}

/// When the last field of a hash expires, and when the first one does. 0 means never.
pub fn due_of(of: CollectionType, bytes: &[u8]) -> (WallMs, WallMs) {
    match bytes.split_first() {
        Some((&TIMED_LAYOUT, rest)) if of == CollectionType::Hash => ends_of(rest),
        _ => (0, 0),
    }
}

fn elements_of(leaf: &[u8], shape: Shape) -> Result<Vec<OwnedItem>, CommandError> {
    let mut items = Items::new(leaf, shape);
    let mut elements = Vec::new();
    while let Some(item) = items.next_item()? {
        elements.push((item.first.to_vec(), item.second.to_vec()));
    }
    Ok(elements)
}

/// Puts the elements of a new collection in the order that clients see, and returns the record of that order.
fn ordered(of: CollectionType, mut elements: Vec<OwnedItem>) -> (Row, Vec<OwnedItem>) {
    let is_set = of == CollectionType::Set;
    if is_set && elements.len() as u64 <= NUMBERS_LEN_MAX && elements.iter().all(|(member, _)| parse_i64(member).is_some()) {
        elements = Row::Numbers.arrange(elements);
    }
    (Row::of(is_set, elements.iter().map(|(first, second)| (&first[..], &second[..]))), elements)
}
