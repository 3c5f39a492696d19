//! How a large document lies in its two trees.
//!
//! The root, and each array or object with more than `PIECE_BYTES_MAX` of text, has an id. Each of its entries is one item of a sorted
//! tree, as canonical text. If such an entry is large itself, the item has a stub with its id (`ringkv_json::node`).
//!
//! | tree | key | value |
//! | --- | --- | --- |
//! | `entries` | an array's id, `ELEMENT` | an element. All elements of an array have the same key: see `tree::twins` |
//! | `entries` | an object's id, a slot | `"name":value`. Slots rise, so members keep their order |
//! | `names` | an object's id, `"name"` | the member's slot |
//!
//! An id or slot is a byte with its length, and then its bytes, the highest first. So numbers sort as their bytes do.
//!
//! The head has these bytes:
//!
//! ```text
//! 2 | first byte of the text | next id varint | bytes of the text varint | sorted tree `entries` (bytes) | hashed tree `names`
//! ```
//!
//! The root has the id 1, and a long string at the root is its only element. A stub is a bracket, a zero byte and the id (u64).

use super::super::db::{CommandError, Db, Done, damaged};
use crate::db::stress::{self, Path, Size};
use crate::keys::audit::Audit;
use crate::storage::collection::HASH;
use crate::storage::ends::Roots;
use crate::storage::tree::{Address, Builder, Items, Order, Shape, Tree};
use ringkv_base::codec::{Reader, put_bytes, put_varint};
use ringkv_json::BYTES_OF_LOOKUP;
use ringkv_json::node::{Node, id_of, stub};
use ringkv_json::text::{Entry, Kind, entries};
use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::{Deref, Range};

/// A larger array or object is split into its entries.
const PIECE_BYTES_MAX: usize = 1024;
const ENTRIES: Shape = Shape { order: Order::Sorted, has_second: true };
const ROOT_ID: u64 = 1;
/// What follows the id in the key of an element, and in a bound above all keys with that id.
const ELEMENT: u8 = 0xFE;
const BEHIND: u8 = 0xFF;

/// An id, and what follows it in a key.
#[derive(Clone, Copy, Debug, Default)]
struct Key {
    bytes: [u8; 18],
    len: usize,
}

impl Key {
    fn of(id: u64) -> Key {
        Key::default().and(id)
    }

    /// The key of a member, or of an element if there is no slot.
    fn of_entry(id: u64, slot: Option<u64>) -> Key {
        slot.map_or_else(|| Key::of(id).and_byte(ELEMENT), |slot| Key::of(id).and(slot))
    }

    fn and(self, number: u64) -> Key {
        let zeros = number.leading_zeros() as usize / 8;
        number.to_be_bytes()[zeros..].iter().fold(self.and_byte(8 - zeros as u8), |key, byte| key.and_byte(*byte))
    }

    fn and_byte(mut self, byte: u8) -> Key {
        self.bytes[self.len] = byte;
        Key { len: self.len + 1, ..self }
    }
}

impl Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

fn name_key(id: u64, name: &[u8]) -> Vec<u8> {
    [&Key::of(id), name].concat()
}

/// The slot that these bytes encode, or `None` for `ELEMENT`.
fn slot_of(bytes: &[u8]) -> Option<u64> {
    let (_, number) = bytes.split_first().filter(|(len, _)| **len != ELEMENT)?;
    Some(number.iter().fold(0, |slot, byte| slot << 8 | u64::from(*byte)))
}

/// An item of `entries` that is to be stored.
struct Row<'t> {
    id: u64,
    /// The slot and the name of a member.
    member: Option<(u64, &'t [u8])>,
    text: Cow<'t, [u8]>,
}

impl Row<'_> {
    fn key(&self) -> Key {
        Key::of_entry(self.id, self.member.map(|(slot, _)| slot))
    }
}

fn is_large(value: &[u8]) -> bool {
    value.len() > stress::size(Size::Document, PIECE_BYTES_MAX) && Kind::of(value).is_container()
}

/// Passes the rows of a value with this id to `add`, in the order of their keys. The large values inside it get the following ids. A
/// string is the only element under its id. Returns a number above all ids and slots that were used.
fn split<'t>(db: &mut Db<'_>, value: &'t [u8], id: u64, add: &mut dyn FnMut(&mut Db<'_>, Row<'t>) -> Done) -> Result<u64, CommandError> {
    if !Kind::of(value).is_container() {
        return add(db, Row { id, member: None, text: value.into() }).map(|()| id + 1);
    }
    let (mut waiting, mut next_id, mut slots, mut unpaid) = (VecDeque::from([(id, value)]), id + 1, 0, 0);
    while let Some((id, value)) = waiting.pop_front() {
        for (entry, slot) in entries(value, 0).zip(0..) {
            unpaid += BYTES_OF_LOOKUP / 8 + entry.end - entry.from;
            db.work((unpaid / BYTES_OF_LOOKUP) as u32)?;
            unpaid %= BYTES_OF_LOOKUP;
            let inner = &value[entry.value()];
            let text = if is_large(inner) {
                waiting.push_back((next_id, inner));
                next_id += 1;
                [&value[entry.from..entry.start], &stub(Kind::of(inner), next_id - 1)].concat().into()
            } else {
                value[entry.from..entry.end].into()
            };
            let member = (Kind::of(value) == Kind::Object).then(|| (slot, &value[entry.name()]));
            slots = slots.max(member.map_or(0, |(slot, _)| slot + 1));
            add(db, Row { id, member, text })?;
        }
    }
    Ok(next_id.max(slots))
}

/// The trees of an open document.
///
/// It comes from `build` or `decode`. It is read with `count`, `member`, `element` and `walk`, and changed with `replace`, `remove`,
/// `insert`, `add` and `remove_range`. Then the command stores the result of `encode`.
#[derive(Debug)]
pub(super) struct Trees {
    /// An array, an object or a string.
    kind: Kind,
    /// The next id or slot.
    next: u64,
    /// The length of all entries, with a byte more for each. That is about the length of the document's text.
    pub bytes: usize,
    entries: Tree,
    names: Tree,
    /// The id that was looked up last, and the position of its first entry.
    known: Option<(u64, u64)>,
}

impl Trees {
    /// Stores a canonical text.
    pub(super) fn build(db: &mut Db<'_>, text: &[u8]) -> Result<Trees, CommandError> {
        stress::took(Path::DocumentInTrees);
        let (mut count, mut bytes, mut names, mut quota) = (0, 0, Vec::new(), db.quota());
        let next = split(db, text, ROOT_ID, &mut |_, row| {
            (count, bytes) = (count + 1, bytes + row.text.len() + 1);
            let Some((slot, name)) = row.member else { return Ok(()) };
            names.push((name_key(row.id, name), Key::of(slot).to_vec()));
            quota.hold(name.len() + size_of::<(Vec<u8>, Vec<u8>)>())
        })?;
        let mut builder = Builder::new(ENTRIES, count);
        split(db, text, ROOT_ID, &mut |db, row| builder.push(db, (row.key().to_vec(), row.text.into_owned())))?;
        let entries = builder.finish(db)?;
        Ok(Trees { kind: Kind::of(text), next, bytes, entries, names: Tree::build(db, HASH, names)?, known: None })
    }

    /// See `Audit`.
    pub(super) fn audit(&mut self, db: &mut Db<'_>, audit: &mut Audit) -> Done {
        let (mut bytes, mut highest) = (0, 0);
        self.entries.audit(db, audit, "entries", &mut |item| {
            let (id, slot) = item.first.first().and_then(|len| item.first.split_at_checked(1 + usize::from(*len))).ok_or_else(damaged)?;
            highest = highest.max(slot_of(id).max(slot_of(slot)).unwrap_or(0));
            bytes += item.second.len() + 1;
            Ok(())
        })?;
        if highest >= self.next {
            audit.found("it would use an id twice");
        }
        audit.recount("bytes", &mut (self.bytes as u64), bytes as u64);
        (self.bytes, self.next) = (bytes, self.next.max(highest.saturating_add(1)));
        self.names.audit(db, audit, "names", &mut |_| Ok(()))
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Trees, CommandError> {
        let mut reader = Reader::new(bytes);
        let (Ok(first), Ok(next), Ok(bytes), Ok(entries)) = (reader.u8(), reader.varint(), reader.varint(), reader.bytes()) else {
            return Err(damaged());
        };
        let (entries, names) = (Tree::decode(ENTRIES, entries)?, Tree::read(HASH, &mut reader)?);
        Ok(Trees {
            kind: Kind::of(&[first]),
            next,
            bytes: u32::try_from(bytes).map_err(|_| damaged())? as usize,
            entries,
            names,
            known: None,
        })
    }

    /// Appends the first byte of the document's text, `next`, `bytes`, `entries` with its length, and `names`.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.push(if self.kind == Kind::String { b'"' } else { stub(self.kind, ROOT_ID)[0] });
        put_varint(out, self.next);
        put_varint(out, self.bytes as u64);
        let mut entries = Vec::with_capacity(32);
        self.entries.encode(&mut entries);
        put_bytes(out, &entries);
        self.names.encode(out);
    }

    pub(super) fn roots(&self) -> Roots {
        [&self.entries, &self.names].into_iter().filter_map(Tree::root).collect()
    }

    /// The same document with nodes of its own.
    pub(super) fn copied(self, db: &mut Db<'_>) -> Result<Trees, CommandError> {
        Ok(Trees { entries: self.entries.copied(db)?, names: self.names.copied(db)?, ..self })
    }

    /// About the bytes of all nodes.
    pub(super) fn stored_bytes(&self) -> u64 {
        const ENTRY_BYTES: u64 = 6;
        const NAME_BYTES: u64 = 20;
        self.bytes as u64 + ENTRY_BYTES * self.entries.len() + NAME_BYTES * self.names.len()
    }

    /// The stub of the root, or its text if it is a string.
    pub(super) fn root(&mut self, db: &mut Db<'_>) -> Result<Vec<u8>, CommandError> {
        if self.kind.is_container() { Ok(stub(self.kind, ROOT_ID).into()) } else { self.element(db, ROOT_ID, 0)?.ok_or_else(damaged) }
    }

    /// The position of the first entry with an id.
    fn first(&mut self, db: &mut Db<'_>, id: u64) -> Result<u64, CommandError> {
        let first = match self.known {
            _ if id == ROOT_ID => return Ok(0),
            Some((known, first)) if known == id => first,
            _ => self.entries.rank(db, &Key::of(id))?,
        };
        self.known = Some((id, first));
        Ok(first)
    }

    /// Notes that the number of entries with an id changes, which moves those with higher ids.
    fn resize(&mut self, id: u64) {
        self.known.take_if(|(known, _)| *known > id);
    }

    pub(super) fn count(&mut self, db: &mut Db<'_>, id: u64) -> Result<u64, CommandError> {
        self.entries.rank(db, &Key::of(id).and_byte(BEHIND))?.checked_sub(self.first(db, id)?).ok_or_else(damaged)
    }

    pub(super) fn member(&mut self, db: &mut Db<'_>, id: u64, name: &[u8]) -> Result<Option<(u64, Vec<u8>)>, CommandError> {
        let Some(slot) = self.names.see(db, &name_key(id, name), |slot| slot.and_then(slot_of))? else { return Ok(None) };
        Ok(Some((slot, self.entries.get(db, &Key::of_entry(id, Some(slot)))?.ok_or_else(damaged)?)))
    }

    pub(super) fn element(&mut self, db: &mut Db<'_>, id: u64, index: u64) -> Result<Option<Vec<u8>>, CommandError> {
        let (position, key) = (self.first(db, id)?.saturating_add(index), Key::of_entry(id, None));
        self.entries.see_at(db, position, |item| item.filter(|item| *item.first == *key).map(|item| item.second.to_vec()))
    }

    /// See `ringkv_json::node::Store::walk`.
    pub(super) fn walk(&mut self, db: &mut Db<'_>, id: u64, skip: u64, show: &mut dyn FnMut(u64, &[u8]) -> bool) -> Done {
        let (first, key, mut index) = (self.first(db, id)?, Key::of(id), skip);
        self.entries.walk(db, first + skip, false, &mut |item| {
            let Some(rest) = item.first.strip_prefix(&*key) else { return Ok(false) };
            index += 1;
            Ok(show(slot_of(rest).unwrap_or(index - 1), item.second))
        })
    }

    /// What is stored for the text of an entry. A large value gets entries of its own.
    fn piece<'t>(&mut self, db: &mut Db<'_>, text: &'t [u8], is_member: bool) -> Result<Cow<'t, [u8]>, CommandError> {
        let (name, value) = text.split_at(Entry::whole(text, is_member).start);
        if !is_large(value) {
            return Ok(text.into());
        }
        let id = self.next;
        self.next = split(db, value, id, &mut |db, row| self.put_last(db, &row))?;
        Ok([name, &stub(Kind::of(value), id)].concat().into())
    }

    fn put_last(&mut self, db: &mut Db<'_>, row: &Row<'_>) -> Done {
        self.resize(row.id);
        self.bytes += row.text.len() + 1;
        if let Some((slot, name)) = row.member {
            self.names.put(db, &name_key(row.id, name), &Key::of(slot))?;
        }
        self.entries.put_last(db, &row.key(), &row.text)
    }

    /// Gives the piece of a node a new text.
    pub(super) fn replace(&mut self, db: &mut Db<'_>, node: &Node, text: &[u8]) -> Done {
        let (id, slot, is_member) = home_of(node)?;
        self.remove_all(db, node.id().into_iter().collect())?;
        let (piece, key) = (self.piece(db, text, is_member)?, Key::of_entry(id, Some(slot)));
        let address = if is_member { Address::Key(&key) } else { Address::Position(self.first(db, id)? + slot) };
        self.bytes = (self.bytes + piece.len()).saturating_sub(self.entries.set_second(db, address, &piece)?);
        Ok(())
    }

    /// Removes the piece of a node.
    pub(super) fn remove(&mut self, db: &mut Db<'_>, node: &Node) -> Done {
        let (id, slot, is_member) = home_of(node)?;
        let index =
            if is_member { self.entries.rank(db, &Key::of_entry(id, Some(slot)))?.checked_sub(self.first(db, id)?) } else { Some(slot) };
        let index = index.ok_or_else(damaged)?;
        self.remove_range(db, id, index..index + 1)
    }

    /// Puts the elements of `array` before an element, or at the end.
    pub(super) fn insert(&mut self, db: &mut Db<'_>, id: u64, index: u64, array: &[u8]) -> Done {
        let is_at_end = index >= self.count(db, id)?;
        for (entry, index) in entries(array, 0).zip(index..) {
            let row = Row { id, member: None, text: self.piece(db, &array[entry.value()], false)? };
            if is_at_end {
                self.put_last(db, &row)?;
            } else {
                let position = self.first(db, id)? + index;
                self.bytes += row.text.len() + 1;
                self.entries.put_before(db, position, &row.key(), &row.text)?;
            }
        }
        Ok(())
    }

    /// Appends the members of `object`.
    pub(super) fn add(&mut self, db: &mut Db<'_>, id: u64, object: &[u8]) -> Done {
        for entry in entries(object, 0) {
            let text = self.piece(db, &object[entry.from..entry.end], true)?;
            self.next += 1;
            self.put_last(db, &Row { id, member: Some((self.next - 1, &object[entry.name()])), text })?;
        }
        Ok(())
    }

    /// Removes the entries of an array or object at these indexes, with everything inside them.
    pub(super) fn remove_range(&mut self, db: &mut Db<'_>, id: u64, indexes: Range<u64>) -> Done {
        let mut inner = Vec::new();
        self.take(db, id, indexes, &mut inner)?;
        self.remove_all(db, inner)
    }

    fn remove_all(&mut self, db: &mut Db<'_>, mut ids: Vec<u64>) -> Done {
        while let Some(id) = ids.pop() {
            let count = self.count(db, id)?;
            self.take(db, id, 0..count, &mut ids)?;
        }
        Ok(())
    }

    /// Removes entries, a leaf at a time, and adds the ids of their stubs to `inner`.
    fn take(&mut self, db: &mut Db<'_>, id: u64, mut indexes: Range<u64>, inner: &mut Vec<u64>) -> Done {
        let (position, key) = (self.first(db, id)? + indexes.start, Key::of(id));
        while !indexes.is_empty() {
            let (run, count) = self.entries.take_run(db, position, indexes.end - indexes.start)?;
            indexes.end -= count;
            let mut items = Items::new(&run, ENTRIES);
            while let Some(item) = items.next_item()? {
                let is_member = slot_of(item.first.strip_prefix(&*key).ok_or_else(damaged)?).is_some();
                let entry = Entry::whole(item.second, is_member);
                if is_member {
                    self.names.remove(db, &name_key(id, &item.second[entry.name()]))?;
                }
                inner.extend(id_of(&item.second[entry.value()]));
                self.bytes = self.bytes.saturating_sub(item.second.len() + 1);
            }
        }
        Ok(())
    }
}

/// The id of the array or object that has a node's piece, the slot there, and whether it is an object.
fn home_of(node: &Node) -> Result<(u64, u64, bool), CommandError> {
    let (home, slot) = node.piece.home.as_ref().ok_or_else(damaged)?;
    Ok((home.id().ok_or_else(damaged)?, *slot, home.kind() == Kind::Object))
}
