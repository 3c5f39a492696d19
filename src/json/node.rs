//! The values of a document, and how they are read.
//!
//! A document consists of *pieces* of canonical text. A small document is one piece. In a large one, each large array or object is
//! replaced by a *stub* with an id. Its entries are pieces of their own, which a `Store` has.

use super::number::Number;
use super::text::{Entry, Kind, entries, entry_at};
use super::{BYTES_OF_LOOKUP, LEVELS_MAX, Result};
use std::rc::Rc;

/// The work that a `Reader` may do is counted in bytes scanned. It gets this much, and more for each byte of its document.
const WORK_MIN: usize = 32 << 20;
const WORK_OF_BYTE: usize = 128;
/// The work of visiting a value, and of asking the store.
pub(crate) const VISIT_WORK: usize = 24;
const STORE_WORK: usize = 256;
/// Entries are fetched from the store until they have this many bytes, with `PIECE_BYTES` for each.
const BATCH_BYTES: usize = 32 * 1024;
/// The memory of a piece besides its text.
const PIECE_BYTES: usize = 96;

pub(crate) const TOO_MUCH_WORK: &str = "ERR the path needs too much work for this document";

/// The stub of a large array or object: its opening bracket, a zero byte, and its id.
pub fn stub(kind: Kind, id: u64) -> [u8; 10] {
    let mut stub = [if kind == Kind::Object { b'{' } else { b'[' }; 10];
    stub[1] = 0;
    stub[2..].copy_from_slice(&id.to_le_bytes());
    stub
}

/// The id in a stub, or `None` for canonical text.
#[inline]
pub fn id_of(value: &[u8]) -> Option<u64> {
    if let [b'[' | b'{', 0, id @ ..] = value { id.try_into().ok().map(u64::from_le_bytes) } else { None }
}

/// The entries of the large arrays and objects of one document. Ids are above 0.
///
/// An entry is `"name":value` for a member, and the value for an element. It has a *slot*: the index of an element, or a number that
/// identifies a member.
pub trait Store {
    /// See `Work`.
    fn work(&mut self, lookups: u32) -> Result<()>;

    fn count(&mut self, id: u64) -> Result<u64>;

    /// The slot and the entry of a member. `name` is a canonical string.
    fn member(&mut self, id: u64, name: &[u8]) -> Result<Option<(u64, Vec<u8>)>>;

    fn element(&mut self, id: u64, index: u64) -> Result<Option<Vec<u8>>>;

    /// Shows the slots and entries in order, without the first `skip`, until `show` returns false.
    fn walk(&mut self, id: u64, skip: u64, show: &mut dyn FnMut(u64, &[u8]) -> bool) -> Result<()>;
}

/// The root of a document, or an entry of a large array or object.
#[derive(Debug)]
pub struct Piece {
    pub text: Vec<u8>,
    /// The large array or object that has it, and its slot there. `None` for the root.
    pub home: Option<(Node, u64)>,
}

/// A value in a document.
#[derive(Clone, Debug)]
pub struct Node {
    pub piece: Rc<Piece>,
    /// Where it lies in the piece.
    pub entry: Entry,
    /// How many arrays and objects lie around it.
    pub depth: usize,
}

impl Node {
    /// The root of a document, from its canonical text or its stub.
    #[inline]
    pub fn root(text: Vec<u8>) -> Node {
        Node { entry: Entry::whole(&text, false), piece: Rc::new(Piece { text, home: None }), depth: 0 }
    }

    /// The canonical text, or the stub.
    #[inline]
    pub fn text(&self) -> &[u8] {
        &self.piece.text[self.entry.value()]
    }

    /// The name of a member, as a canonical string.
    #[inline]
    pub fn name(&self) -> &[u8] {
        &self.piece.text[self.entry.name()]
    }

    #[inline]
    pub fn kind(&self) -> Kind {
        Kind::of(self.text())
    }

    /// The id of a large array or object.
    #[inline]
    pub fn id(&self) -> Option<u64> {
        id_of(self.text())
    }

    pub fn number(&self) -> Option<Number> {
        if self.kind() == Kind::Number { Number::of(self.text()) } else { None }
    }

    /// Whether it is all of its piece.
    #[inline]
    pub fn is_piece(&self) -> bool {
        self.entry.from == 0
    }

    fn inner(&self, entry: Entry) -> Node {
        Node { piece: self.piece.clone(), entry, depth: self.depth + 1 }
    }

    fn stored(&self, slot: u64, text: Vec<u8>) -> Node {
        let entry = Entry::whole(&text, self.kind() == Kind::Object);
        Node { piece: Rc::new(Piece { text, home: Some((self.clone(), slot)) }), entry, depth: self.depth + 1 }
    }
}

/// Goes through the entries of an array or object. Other values have none.
#[derive(Debug)]
pub struct Children {
    parent: Node,
    /// In a text, the offset of the next entry. In the store, the number of entries before the next batch. `None` at the end.
    next: Option<u64>,
    batch: std::vec::IntoIter<Node>,
}

impl Children {
    pub fn of(parent: &Node) -> Children {
        let first = if parent.id().is_some() { 0 } else { parent.entry.start as u64 + 1 };
        let has_some = parent.kind().is_container() && parent.depth < LEVELS_MAX;
        Children { parent: parent.clone(), next: has_some.then_some(first), batch: Vec::new().into_iter() }
    }

    /// The same without the first `skip` entries.
    ///
    /// # Errors
    /// As `Reader::pay`.
    pub fn skipping(reader: &mut Reader<'_>, parent: &Node, skip: u64) -> Result<Children> {
        let mut children = Children::of(parent);
        if parent.id().is_some() {
            children.next = Some(skip);
        } else {
            (0..skip).try_for_each(|_| children.read(reader).map(drop))?;
        }
        Ok(children)
    }

    /// The next entry.
    ///
    /// # Errors
    /// As `Reader::pay`.
    pub fn read(&mut self, reader: &mut Reader<'_>) -> Result<Option<Node>> {
        let parent = &self.parent;
        let Some(id) = parent.id() else {
            let entry = self.next.and_then(|from| entry_at(&parent.piece.text, from as usize, parent.kind() == Kind::Object));
            self.next = entry.map(|entry| entry.end as u64 + 1);
            reader.pay(VISIT_WORK + entry.map_or(0, |entry| entry.end - entry.from))?;
            return Ok(entry.map(|entry| parent.inner(entry)));
        };
        if let (0, Some(skip)) = (self.batch.len(), self.next) {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            reader.store.walk(id, skip, &mut |slot, text| {
                batch.push(parent.stored(slot, text.to_vec()));
                bytes += PIECE_BYTES + text.len();
                bytes < BATCH_BYTES
            })?;
            reader.pay(STORE_WORK + bytes / 2)?;
            self.next = (bytes >= BATCH_BYTES).then_some(skip + batch.len() as u64);
            self.batch = batch.into_iter();
        }
        Ok(self.batch.next())
    }
}

/// Reads one document for one command, within bounds on work and memory.
///
/// `select` evaluates a path. `count`, `member`, `element`, `Children` and `print` read what it found.
pub struct Reader<'s> {
    store: &'s mut dyn Store,
    work_left: usize,
    /// Work that the store was not told of yet.
    unpaid: usize,
    pub(crate) memory_left: usize,
    memory_max: usize,
}

impl<'s> Reader<'s> {
    /// `bytes` is the size of the document and of the command's arguments. The nodes that it finds may take `memory_max` bytes.
    #[inline]
    pub fn new(store: &'s mut dyn Store, bytes: usize, memory_max: usize) -> Reader<'s> {
        Reader { store, work_left: WORK_MIN + WORK_OF_BYTE * bytes, unpaid: 0, memory_left: memory_max, memory_max }
    }

    /// Counts the work of scanning so many bytes.
    ///
    /// # Errors
    /// The work is used up, or the store has failed.
    #[inline]
    pub fn pay(&mut self, bytes: usize) -> Result<()> {
        self.work_left = self.work_left.checked_sub(bytes).ok_or(TOO_MUCH_WORK)?;
        self.report(bytes)
    }

    /// Like `pay`, for work that has a bound of its own, such as the size of a reply.
    ///
    /// # Errors
    /// The store has failed.
    #[inline]
    pub fn report(&mut self, bytes: usize) -> Result<()> {
        self.unpaid += bytes;
        if self.unpaid < BYTES_OF_LOOKUP {
            return Ok(());
        }
        self.store.work((std::mem::take(&mut self.unpaid) / BYTES_OF_LOOKUP) as u32)
    }

    /// Counts memory that the command keeps.
    ///
    /// # Errors
    /// It would keep too much.
    pub fn hold(&mut self, bytes: usize) -> Result<()> {
        let too_much = || format!("ERR the command would need more than {} MiB of memory", self.memory_max >> 20);
        self.memory_left = self.memory_left.checked_sub(bytes).ok_or_else(too_much)?;
        Ok(())
    }

    /// Adds a node to a list, and counts its memory.
    pub(crate) fn keep(&mut self, list: &mut Vec<Node>, node: Node) -> Result<()> {
        let is_counted = node.piece.home.is_none() || list.last().is_some_and(|last| Rc::ptr_eq(&last.piece, &node.piece));
        self.hold(2 * size_of::<Node>() + if is_counted { 0 } else { PIECE_BYTES + node.piece.text.len() })?;
        list.push(node);
        self.pay(VISIT_WORK)
    }

    /// The number of entries of an array or object.
    ///
    /// # Errors
    /// As `pay`.
    pub fn count(&mut self, node: &Node) -> Result<u64> {
        match node.id() {
            Some(id) => self.pay(2 * STORE_WORK).and_then(|()| self.store.count(id)),
            None => self.pay(node.text().len()).map(|()| entries(node.text(), 0).count() as u64),
        }
    }

    /// The member of an object whose name is this canonical string.
    ///
    /// # Errors
    /// As `pay`.
    pub fn member(&mut self, node: &Node, name: &[u8]) -> Result<Option<Node>> {
        if node.kind() != Kind::Object {
            return self.pay(VISIT_WORK).map(|()| None);
        }
        if let Some(id) = node.id() {
            let found = self.store.member(id, name)?;
            self.pay(2 * STORE_WORK + name.len() + found.as_ref().map_or(0, |(_, text)| text.len()))?;
            return Ok(found.map(|(slot, text)| node.stored(slot, text)));
        }
        let text = &node.piece.text;
        let found = entries(text, node.entry.start).find(|entry| text[entry.name()] == *name);
        self.found_in_text(node, found)
    }

    /// The element of an array at an index.
    ///
    /// # Errors
    /// As `pay`.
    pub fn element(&mut self, node: &Node, index: u64) -> Result<Option<Node>> {
        if node.kind() != Kind::Array {
            return self.pay(VISIT_WORK).map(|()| None);
        }
        if let Some(id) = node.id() {
            let found = self.store.element(id, index)?;
            self.pay(STORE_WORK + found.as_ref().map_or(0, Vec::len))?;
            return Ok(found.map(|text| node.stored(index, text)));
        }
        self.found_in_text(node, entries(&node.piece.text, node.entry.start).nth(index as usize))
    }

    fn found_in_text(&mut self, node: &Node, found: Option<Entry>) -> Result<Option<Node>> {
        self.pay(VISIT_WORK + found.unwrap_or(node.entry).end - node.entry.start)?;
        Ok(found.map(|entry| node.inner(entry)))
    }

    /// Passes the canonical text of a value to `show`, in parts.
    ///
    /// # Errors
    /// The store or `show` has failed.
    pub fn print(&mut self, node: &Node, show: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<()> {
        self.print_value(node.text(), node.depth, show)
    }

    fn print_value(&mut self, value: &[u8], depth: usize, show: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<()> {
        let Some(id) = id_of(value).filter(|_| depth < LEVELS_MAX) else {
            self.report(VISIT_WORK + value.len() / 16)?;
            return show(value);
        };
        let is_object = Kind::of(value) == Kind::Object;
        let (mut part, mut count) = (vec![value[0]], 0);
        loop {
            let mut stub = None;
            self.store.walk(id, count, &mut |_, text| {
                let start = Entry::whole(text, is_object).start;
                stub = id_of(&text[start..]).map(|_| text[start..].to_vec());
                part.extend_from_slice(if count > 0 { b"," } else { b"" });
                part.extend_from_slice(if stub.is_some() { &text[..start] } else { text });
                count += 1;
                stub.is_none() && part.len() < BATCH_BYTES
            })?;
            self.report(STORE_WORK + part.len())?;
            if stub.is_none() && part.len() < BATCH_BYTES {
                part.push(if is_object { b'}' } else { b']' });
                return show(&part);
            }
            show(&part)?;
            part.clear();
            if let Some(stub) = stub {
                self.print_value(&stub, depth + 1, show)?;
            }
        }
    }

    /// The canonical text of a value.
    ///
    /// # Errors
    /// The store has failed.
    pub fn text(&mut self, node: &Node) -> Result<Vec<u8>> {
        let mut text = Vec::new();
        self.print(node, &mut |part| {
            text.extend_from_slice(part);
            Ok(())
        })?;
        Ok(text)
    }

    /// The length of a value's canonical text.
    ///
    /// # Errors
    /// As `pay`.
    pub fn measure(&mut self, node: &Node) -> Result<usize> {
        let mut bytes = 0;
        self.print(node, &mut |part| {
            bytes += part.len();
            Ok(())
        })?;
        self.pay(if node.id().is_some() { bytes } else { 0 }).map(|()| bytes)
    }

    /// Whether two values are equal. The order of members does not matter. With `is_strict`, no integer equals a double.
    ///
    /// # Errors
    /// As `pay`.
    pub fn are_equal(&mut self, one: &Node, other: &Node, is_strict: bool) -> Result<bool> {
        self.pay(VISIT_WORK + one.text().len().min(other.text().len()) / 16)?;
        if one.text() == other.text() || one.kind() != other.kind() {
            return Ok(one.kind() == other.kind());
        }
        if let (Some(one), Some(other)) = (one.number(), other.number()) {
            return Ok(if is_strict { one == other } else { one.compare(other).is_some_and(std::cmp::Ordering::is_eq) });
        }
        if !one.kind().is_container() || self.count(one)? != self.count(other)? {
            return Ok(false);
        }
        let (mut ones, mut others) = (Children::of(one), Children::of(other));
        while let Some(child) = ones.read(self)? {
            let partner = if one.kind() == Kind::Object { self.member(other, child.name())? } else { others.read(self)? };
            if !partner.map_or(Ok(false), |partner| self.are_equal(&child, &partner, is_strict))? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
