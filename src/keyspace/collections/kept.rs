//! A cache of the parts of collections in use. A part is a node or a head. A head is the value under the key of a large collection or a
//! long hash. Commands find parts here without asking the engine, and edit them in place. A commit stores the edits as change rows
//! (`changes`), and a whole part only occasionally. A part is *open* while the engine's copy lacks some of its edits.
//!
//! The edits of a command that does not commit are undone. No other command has seen them, because a command runs within one turn of its
//! core.

use crate::collections::edit::{CHANGE_BYTES_MAX, HEAD, NODE, ROW_BYTES_MAX, ROW_CHANGES_MAX, put_change};
use hashbrown::HashTable;
use ringkv_base::bytes::is_same;
use ringkv_base::bytes::{differ, replace};
use ringkv_base::checksum::hash64_seeded;
use ringkv_base::codec::put_bytes;
use ringkv_base::prefetch::prefetch_lines;
use ringkv_base::record::CollectionType;
use ringkv_base::time::WallMs;
use ringkv_command::db::stress::{self, Path};
use ringkv_command::storage::nodes::EDITED_BYTES_MAX;
use ringkv_engine::{PREFETCH_MAX, Seq};
use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;

/// `Part::open_since` of a part that equals the engine's copy.
const CLOSED: u64 = u64::MAX;
/// `Part::open_since` of a part that the running command has opened.
const PENDING: u64 = u64::MAX - 1;
/// There is one hash table for each this many bytes. Tables stay small because growing one moves all its entries.
const TABLE_BYTES: usize = 1 << 20;
const TABLES_MAX: usize = 1 << 16;
/// How many tables one eviction pass visits.
const LOOKS: usize = 4;
/// The overhead of a part: its entry in a table that may be half empty.
const PART_BYTES: usize = 2 * size_of::<Part>() + 16;
/// A longer part is not kept, and is always stored whole. The engine stores it in chunks.
const LONG_BYTES: usize = EDITED_BYTES_MAX;
/// A longer node is usually a full leaf of a list or stream, which will not be read soon. It is cached on a read, not on a write.
const FULL_LEAF_BYTES: usize = 1024;
/// Open parts may take 1 / this of the memory.
const OPEN_SHARE: usize = 2;
/// A part that outgrows its buffer gets 1 / this of extra capacity.
const GROWTH_SHARE: usize = 4;
/// The most change rows of one commit. Further edits write their parts whole.
const ROWS_MAX: usize = 8;
/// The most bytes of parts that one commit stores whole in order to free rows. It is far below the size limit of a log record.
const LEAVING_BYTES_MAX: usize = 64 * LONG_BYTES;
/// The overhead of an edit in a row, besides the part's name and the new bytes.
const CHANGE_BYTES: usize = 32;
/// A head's bytes begin with its type and deadline. The key and the content follow.
const HEAD_BYTES: usize = 1 + size_of::<WallMs>();

/// Identifies a part within a database: a node by its id, a head by the hash of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Name {
    id: u64,
    database: u16,
    is_head: bool,
}

impl Name {
    pub fn node(database: u16, id: u64) -> Name {
        Name { id, database, is_head: false }
    }

    fn hash(self) -> u64 {
        // Ids come from a clock and key hashes are seeded, so no client can choose collisions.
        let place = u64::from(self.database) << 49 ^ u64::from(self.is_head) << 48;
        let wide = (self.id ^ place).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        wide ^ wide >> 32
    }

    /// The index of the part's table, from hash bits that the table itself does not use. Heads have separate tables: most keys have no
    /// head, and a miss in an empty table is cheap.
    fn table(self, tables: usize) -> usize {
        ((self.hash() >> 32 << 1) as usize | usize::from(self.is_head)) & (tables - 1)
    }
}

#[derive(Debug)]
struct Part {
    name: Name,
    is_used: Cell<bool>,
    /// The offset of a head's content in `bytes`; 0 for a node.
    skip: u16,
    bytes: Vec<u8>,
    /// The log record that changed it last, or 0 if that is known to be durable.
    seq: Cell<Seq>,
    /// The row with the first edit that the engine's copy lacks, or `CLOSED` or `PENDING`.
    open_since: u64,
    /// The next row number at the time of its last change.
    changed: u64,
}

/// The value under a collection's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head<'k> {
    pub key: &'k [u8],
    pub of: CollectionType,
    /// 0 means that it never expires.
    pub deadline_ms: WallMs,
    pub bytes: &'k [u8],
}

/// The current content of a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Whole<'k> {
    Node(u64, &'k [u8]),
    Head(Head<'k>),
}

impl Head<'_> {
    fn encode(&self) -> Vec<u8> {
        [&[self.of as u8][..], &self.deadline_ms.to_le_bytes(), self.key, self.bytes].concat()
    }
}

impl Part {
    fn head(&self) -> Option<Head<'_>> {
        let (first, rest) = self.bytes.split_at_checked(HEAD_BYTES).filter(|_| self.name.is_head)?;
        let (key, bytes) = rest.split_at_checked(usize::from(self.skip).checked_sub(HEAD_BYTES)?)?;
        let of = CollectionType::from_u8(first[0])?;
        Some(Head { key, of, deadline_ms: u64::from_le_bytes(*first[1..].first_chunk()?), bytes })
    }

    fn whole(&self) -> Option<Whole<'_>> {
        if self.name.is_head { self.head().map(Whole::Head) } else { Some(Whole::Node(self.name.id, &self.bytes)) }
    }
}

/// Undoes one edit: the range `new` of the part is replaced by the saved bytes.
#[derive(Debug)]
struct Undo {
    name: Name,
    new: Range<usize>,
    /// The offset of the saved bytes in `CollectionCache::had`.
    had: usize,
    was_closed: bool,
}

/// The state of a database's change rows for one commit: see `ring`. Rows are numbered from the start of the process.
#[derive(Clone, Copy, Debug)]
pub struct Turn {
    pub next: u64,
    /// Rows before this one are to be freed.
    pub horizon: u64,
    /// How many entries of `Open` this commit removes.
    pub leaving: usize,
    /// A part counts as seldom changed if this many rows were written since its last change.
    pub seldom: u64,
    /// Whether more parts may be opened.
    pub has_room: bool,
}

impl Turn {
    fn is_leaving(self, row: u64) -> bool {
        row < self.horizon
    }

    fn is_seldom(self, changed: u64) -> bool {
        self.next - changed >= self.seldom
    }
}

/// The number of open parts, and the capacity of their buffers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Opened {
    len: usize,
    bytes: usize,
}

impl Opened {
    /// Stops counting a part that is being closed or removed.
    fn remove(&mut self, part: &Part) {
        if part.open_since != CLOSED {
            self.len -= 1;
            self.bytes -= part.bytes.capacity();
        }
    }
}

/// The open parts, each with the row of its first edit, sorted by that row.
pub(crate) type Open = VecDeque<(u64, Name)>;

/// The parts that a core keeps in memory.
///
/// A command reads with `node` and `head`, and edits with the `edit_*` methods. Its commit writes `rows` and `leaving`, then calls `left`
/// and `store`, and `replace_*` for parts that it wrote whole. If it does not commit, it calls `undo`.
#[derive(Debug)]
pub struct CollectionCache {
    /// The number of tables is a power of two.
    tables: Vec<HashTable<Part>>,
    /// The clock hand of eviction: the table that was visited last.
    hand: usize,
    heads: usize,
    bytes: usize,
    opened: Opened,
    bytes_max: usize,
    seed: u64,
    /// These fields belong to the running command: its rows, their offsets, the number of edits in the last row, and the undo log.
    row: Vec<u8>,
    begins: Vec<usize>,
    row_changes: usize,
    undo: Vec<Undo>,
    had: Vec<u8>,
}

impl CollectionCache {
    /// `seed` seeds the hashes of keys.
    pub fn new(bytes_max: usize, seed: u64) -> CollectionCache {
        let tables = 2 * (bytes_max / TABLE_BYTES).clamp(1, TABLES_MAX).next_power_of_two();
        CollectionCache {
            tables: std::iter::repeat_with(HashTable::new).take(tables).collect(),
            hand: 0,
            heads: 0,
            bytes: 0,
            opened: Opened::default(),
            bytes_max,
            seed,
            row: Vec::new(),
            begins: Vec::new(),
            row_changes: 0,
            undo: Vec::new(),
            had: Vec::new(),
        }
    }

    /// The memory in use.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Sets the memory limit. Parts beyond it are evicted gradually.
    pub(crate) fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
        self.make_room(0);
    }

    /// The number of open parts.
    pub(crate) fn open_len(&self) -> usize {
        self.opened.len
    }

    /// Whether the open parts have nearly used up their share of the memory.
    pub(crate) fn is_crowded(&self) -> bool {
        self.opened.bytes > self.bytes_max / OPEN_SHARE / 8 * 7
    }

    pub(crate) fn has_heads(&self) -> bool {
        self.heads > 0
    }

    /// About how many steps `check_invariants` takes, at most.
    pub(crate) fn check_cost(&self) -> u64 {
        (self.tables.len() + self.bytes / PART_BYTES) as u64
    }

    /// Checks the counters against the parts. No command may have edits that are neither stored nor undone.
    pub(crate) fn check_invariants(&self) {
        let mut bytes = 0;
        let mut heads = 0;
        let mut opened = Opened::default();
        for part in self.tables.iter().flatten() {
            assert!(part.open_since != PENDING, "no part has pending edits between commands");
            assert!(part.bytes.len() <= LONG_BYTES, "no kept part is too long");
            bytes += part.bytes.capacity() + PART_BYTES;
            heads += usize::from(part.name.is_head);
            if part.open_since != CLOSED {
                opened.len += 1;
                opened.bytes += part.bytes.capacity();
            }
        }
        assert_eq!(self.bytes, bytes, "the bytes of the kept parts add up");
        assert_eq!(self.heads, heads, "the count of heads matches the parts");
        assert_eq!(self.opened, opened, "the counters of open parts match the parts");
    }

    #[inline(always)]
    fn name_of_head(&self, database: u16, key: &[u8]) -> Name {
        Name { id: hash64_seeded(key, self.seed), database, is_head: true }
    }

    #[inline]
    fn find(&self, name: Name) -> Option<&Part> {
        let hash = name.hash();
        self.tables[name.table(self.tables.len())].find(hash, |part| part.name == name)
    }

    fn find_mut(&mut self, name: Name) -> Option<&mut Part> {
        find_mut(&mut self.tables, name)
    }

    /// The bytes of a node, and the log record that changed it last.
    #[inline]
    pub fn node(&self, name: Name) -> Option<(&[u8], &Cell<Seq>)> {
        let part = self.find(name)?;
        part.is_used.set(true);
        Some((&part.bytes, &part.seq))
    }

    /// The head of a key, and the log record that changed it last.
    #[inline]
    pub fn head(&self, database: u16, key: &[u8]) -> Option<(Head<'_>, &Cell<Seq>)> {
        if self.heads == 0 {
            return None;
        }
        let part = self.find(self.name_of_head(database, key))?;
        part.is_used.set(true);
        Some((part.head().filter(|head| is_same(head.key, key))?, &part.seq))
    }

    /// Prefetches the heads of these keys, and returns which of them are kept.
    pub(crate) fn prefetch_heads<'k>(&self, database: u16, keys: impl Iterator<Item = &'k [u8]>) -> [bool; PREFETCH_MAX] {
        if self.heads == 0 {
            return [false; PREFETCH_MAX];
        }
        // Each step runs for all keys before the next one, so that the cache misses overlap.
        let mut names = [None; PREFETCH_MAX];
        names.iter_mut().zip(keys).for_each(|(name, key)| *name = Some(self.name_of_head(database, key)));
        let parts = names.map(|name| self.find(name?));
        parts.map(|part| part.inspect(|part| part.bytes.chunks(1024).take(2).for_each(prefetch_lines)).is_some())
    }

    /// Prefetches these nodes.
    pub(crate) fn prefetch_nodes(&self, database: u16, ids: &[u64]) {
        let mut nodes = [&[][..]; PREFETCH_MAX];
        for (node, id) in nodes.iter_mut().zip(ids) {
            *node = self.find(Name::node(database, *id)).map_or(&[], |part| &part.bytes);
        }
        nodes.into_iter().filter(|node| node.len() <= FULL_LEAF_BYTES).for_each(prefetch_lines);
    }

    /// The head of a key, if the engine lacks its last edits.
    pub(crate) fn open_head(&self, database: u16, key: &[u8]) -> Option<Head<'_>> {
        let part = if self.heads == 0 { None } else { self.find(self.name_of_head(database, key)) };
        part.filter(|part| part.open_since != CLOSED)?.head().filter(|head| head.key == key)
    }

    /// Caches a node that equals the engine's copy, if there is memory for it. `next` is the next row number.
    pub(crate) fn add_node(&mut self, name: Name, bytes: Vec<u8>, seq: Seq, next: u64) {
        self.add(Part { name, is_used: Cell::default(), skip: 0, bytes, seq: Cell::new(seq), open_since: CLOSED, changed: next });
    }

    fn add(&mut self, part: Part) {
        let name = part.name;
        let bytes = part.bytes.capacity() + PART_BYTES;
        if part.bytes.len() > LONG_BYTES || self.find(name).is_some() || !self.make_room(bytes) {
            return;
        }
        self.bytes += bytes;
        self.heads += usize::from(name.is_head);
        let (hash, tables) = (name.hash(), self.tables.len());
        self.tables[name.table(tables)].insert_unique(hash, part, |part| part.name.hash());
    }

    /// Evicts parts until `bytes` more fit, and returns whether they do. Open parts stay, and so do parts used since the last pass.
    fn make_room(&mut self, bytes: usize) -> bool {
        for _ in 0..LOOKS {
            if self.bytes + bytes <= self.bytes_max {
                return true;
            }
            self.hand = (self.hand + 1) % self.tables.len();
            self.remove_where(self.hand, |part| part.open_since == CLOSED && !part.is_used.replace(false));
        }
        self.bytes + bytes <= self.bytes_max
    }

    /// The parts of one table that were used lately, each with its database.
    pub(crate) fn used_parts(&self, table: usize) -> impl Iterator<Item = (u16, Whole<'_>)> {
        self.tables[table].iter().filter(|part| part.is_used.get()).filter_map(|part| Some((part.name.database, part.whole()?)))
    }

    /// Evicts all that may be evicted.
    pub(crate) fn drop_closed(&mut self) {
        for table in 0..self.tables.len() {
            self.remove_where(table, |part| part.open_since == CLOSED);
        }
    }

    fn remove_where(&mut self, table: usize, is_gone: impl Fn(&Part) -> bool) {
        let (bytes, opened, heads) = (&mut self.bytes, &mut self.opened, &mut self.heads);
        self.tables[table].retain(|part| {
            let is_gone = is_gone(part);
            if is_gone {
                *bytes -= part.bytes.capacity() + PART_BYTES;
                *heads -= usize::from(part.name.is_head);
                opened.remove(part);
            }
            !is_gone
        });
    }

    /// Drops a part. It must be stored whole, or deleted.
    pub fn remove(&mut self, name: Name) {
        let (hash, tables) = (name.hash(), self.tables.len());
        if let Ok(entry) = self.tables[name.table(tables)].find_entry(hash, |part| part.name == name) {
            let (part, _) = entry.remove();
            self.bytes -= part.bytes.capacity() + PART_BYTES;
            self.heads -= usize::from(name.is_head);
            self.opened.remove(&part);
        }
    }

    /// Drops the head of a key, like `remove`.
    pub(crate) fn remove_head(&mut self, database: u16, key: &[u8]) {
        if self.heads > 0 {
            self.remove(self.name_of_head(database, key));
        }
    }

    /// Drops the head of a key that the engine has expired. A head with a later deadline stays: the key was written again.
    pub fn expire_head(&mut self, database: u16, key: &[u8], now_ms: WallMs) {
        if self.head(database, key).is_some_and(|(head, _)| head.deadline_ms != 0 && head.deadline_ms <= now_ms) {
            self.remove_head(database, key);
        }
    }

    /// The number of tables, for callers of `remove_from`.
    pub(crate) fn tables(&self) -> usize {
        self.tables.len()
    }

    /// Drops parts of a database from one table, which takes well under a millisecond. `is_gone` gets a head's key, or `None` for a node.
    pub(crate) fn remove_from(&mut self, table: usize, database: u16, is_gone: impl Fn(Option<&[u8]>) -> bool) {
        self.remove_where(table, |part| part.name.database == database && is_gone(part.head().map(|head| head.key)));
    }

    // Changes.

    /// Replaces a byte range of a node in place. Returns false if the node is not kept or should be written whole.
    pub(crate) fn edit_node(&mut self, name: Name, place: Range<usize>, new: &[u8], turn: Turn) -> bool {
        self.edit(name, place, new, turn, |row, part| {
            stress::took(Path::NodeEdited);
            row.push(NODE);
            row.extend_from_slice(&part.name.id.to_be_bytes());
        })
    }

    /// Replaces a head's content, like `edit_node`. Returns false if its type or deadline differs from the kept one.
    pub(crate) fn edit_head(&mut self, database: u16, new: &Head<'_>, turn: Turn) -> bool {
        if self.heads == 0 {
            return false;
        }
        let name = self.name_of_head(database, new.key);
        let Some(had) = self.find(name).and_then(Part::head) else { return false };
        if (had.key, had.of, had.deadline_ms) != (new.key, new.of, new.deadline_ms) {
            return false;
        }
        let place = differ(had.bytes, new.bytes);
        let changed = &new.bytes[place.start..new.bytes.len() - (had.bytes.len() - place.end)];
        let skip = HEAD_BYTES + new.key.len();
        self.edit(name, skip + place.start..skip + place.end, changed, turn, put_head_name)
    }

    /// Changes a head in place: see `command::db::Keyspace::edit_head_at`.
    pub(crate) fn edit_head_at(&mut self, (database, key): (u16, &[u8]), changes: &[(Range<usize>, &[u8])], turn: Turn) -> bool {
        let name = self.name_of_head(database, key);
        let bytes = changes.iter().map(|(_, new)| key.len() + new.len()).sum();
        if self.heads == 0
            || !self.may_edit(name, 0, bytes, turn)
            || self.find(name).and_then(Part::head).is_none_or(|head| head.key != key)
        {
            return false;
        }
        let skip = HEAD_BYTES + key.len();
        changes.iter().for_each(|(place, new)| self.change(name, skip + place.start..skip + place.end, new, put_head_name));
        true
    }

    fn edit(&mut self, name: Name, place: Range<usize>, new: &[u8], turn: Turn, put_name: impl Fn(&mut Vec<u8>, &Part)) -> bool {
        let may_edit = self.may_edit(name, place.end, new.len(), turn);
        if may_edit {
            self.change(name, place, new, put_name);
        }
        may_edit
    }

    /// Whether the part is kept, has at least `end` bytes, and may take an edit of `bytes` new bytes.
    fn may_edit(&self, name: Name, end: usize, bytes: usize, turn: Turn) -> bool {
        let Some(part) = self.find(name) else { return false };
        let is_full = self.bytes > self.bytes_max || self.opened.bytes > self.bytes_max / OPEN_SHARE;
        // The row also holds the key of a head.
        let has_room = !is_full && self.begins.len() < ROWS_MAX && usize::from(part.skip) + bytes + CHANGE_BYTES <= CHANGE_BYTES_MAX;
        let may_be_open = match part.open_since {
            // A part that seldom changes would be stored whole once per edit anyway.
            CLOSED => turn.has_room && !turn.is_seldom(part.changed),
            PENDING => true,
            since => !turn.is_leaving(since),
        };
        has_room && may_be_open && end <= part.bytes.len() && part.bytes.len() + bytes <= LONG_BYTES && !stress::happens(Path::EditRefused)
    }

    fn change(&mut self, name: Name, place: Range<usize>, new: &[u8], put_name: impl Fn(&mut Vec<u8>, &Part)) {
        let Some(part) = find_mut(&mut self.tables, name) else { return };
        let skip = usize::from(part.skip);
        let end = self.row.len() + skip + new.len() + CHANGE_BYTES;
        if self.begins.last().is_none_or(|begin| end - begin > ROW_BYTES_MAX) || self.row_changes == ROW_CHANGES_MAX {
            self.begins.push(self.row.len());
            self.row_changes = 0;
        }
        self.row_changes += 1;
        put_name(&mut self.row, part);
        put_change(&mut self.row, part.bytes.len() - skip, &(place.start - skip..place.end - skip), new);
        debug_assert!(
            self.begins.last().is_some_and(|begin| self.row.len() - begin <= ROW_BYTES_MAX),
            "a row of changes is within its bound"
        );
        let (had, had_capacity) = (self.had.len(), part.bytes.capacity());
        self.had.extend_from_slice(&part.bytes[place.clone()]);
        self.undo.push(Undo { name, new: place.start..place.start + new.len(), had, was_closed: part.open_since == CLOSED });
        let len = part.bytes.len() - place.len() + new.len();
        if len > had_capacity {
            part.bytes.reserve_exact(len + len / GROWTH_SHARE - part.bytes.len());
        }
        replace(&mut part.bytes, place, new);
        let has_capacity = part.bytes.capacity();
        self.bytes = self.bytes + has_capacity - had_capacity;
        if part.open_since == CLOSED {
            part.open_since = PENDING;
            self.opened = Opened { len: self.opened.len + 1, bytes: self.opened.bytes + has_capacity };
        } else {
            self.opened.bytes = self.opened.bytes + has_capacity - had_capacity;
        }
    }

    /// The edits of the running commands, encoded as change rows.
    pub fn rows(&self) -> impl Iterator<Item = &[u8]> {
        let ends = self.begins.iter().skip(1).copied().chain([self.row.len()]);
        self.begins.iter().zip(ends).map(|(begin, end)| &self.row[*begin..end])
    }

    /// The number of those rows.
    pub(crate) fn rows_len(&self) -> u64 {
        self.begins.len() as u64
    }

    /// The ids of the nodes that the running commands have edited.
    pub(crate) fn edited(&self) -> impl Iterator<Item = u64> {
        self.undo.iter().filter(|undo| !undo.name.is_head).map(|undo| undo.name.id)
    }

    /// Undoes the edits of commands that did not commit.
    pub(crate) fn undo(&mut self) {
        while let Some(Undo { name, new, had, was_closed }) = self.undo.pop() {
            if let Some(part) = find_mut(&mut self.tables, name) {
                let had_capacity = part.bytes.capacity();
                replace(&mut part.bytes, new, &self.had[had..]);
                let has_capacity = part.bytes.capacity();
                self.bytes = self.bytes + has_capacity - had_capacity;
                self.opened.bytes = self.opened.bytes + has_capacity - had_capacity;
                if was_closed {
                    self.opened.remove(part);
                    part.open_since = CLOSED;
                }
            }
            self.had.truncate(had);
            stress::took(Path::EditsUndone);
        }
        assert!(self.had.is_empty(), "an undo restores all saved bytes");
        self.row.clear();
        self.begins.clear();
    }

    /// Records that the edits were stored by log record `seq`, and appends newly opened parts to `open`.
    pub fn store(&mut self, seq: Seq, turn: Turn, open: &mut Open) {
        for Undo { name, was_closed, .. } in self.undo.drain(..) {
            let Some(part) = find_mut(&mut self.tables, name) else { continue };
            part.seq.set(seq);
            part.changed = turn.next;
            if was_closed {
                assert_eq!(part.open_since, PENDING, "a part is opened once by a commit");
                assert!(open.back().is_none_or(|(since, _)| *since <= turn.next), "open parts are listed in the order of their rows");
                part.open_since = turn.next;
                open.push_back((turn.next, name));
            }
        }
        self.row.clear();
        self.begins.clear();
        self.had.clear();
    }

    /// The part of an `Open` entry. Returns `None` if it was stored whole or removed since.
    fn open_part(&self, (since, name): (u64, Name)) -> Option<&Part> {
        self.find(name).filter(|part| part.open_since == since)
    }

    /// How many entries of `open` the next commit removes to free rows before `horizon`. Those parts take no more edits, so they cannot
    /// grow.
    pub(crate) fn count_leaving(&self, open: &Open, horizon: u64) -> usize {
        let mut bytes = 0;
        let is_taken = |entry: &&(u64, Name)| {
            entry.0 < horizon && {
                bytes += self.open_part(**entry).map_or(0, |part| part.bytes.len());
                bytes <= LEAVING_BYTES_MAX
            }
        };
        open.iter().take_while(is_taken).count()
    }

    /// The parts that a commit stores whole, so that their rows can be freed.
    pub(crate) fn leaving<'k>(&'k self, open: &'k Open, turn: Turn) -> impl Iterator<Item = Whole<'k>> {
        self.open_parts(open, 0..turn.leaving)
    }

    /// The parts that some entries of `open` name, if they are still open.
    pub(crate) fn open_parts<'k>(&'k self, open: &'k Open, entries: Range<usize>) -> impl Iterator<Item = Whole<'k>> {
        open.range(entries.start..entries.end.min(open.len())).filter_map(|entry| self.open_part(*entry)?.whole())
    }

    /// Closes the parts of `leaving`, after they were stored whole.
    pub fn left(&mut self, open: &mut Open, turn: Turn) {
        for (since, name) in open.drain(..turn.leaving) {
            assert!(turn.is_leaving(since), "a part leaves only with a row before the horizon");
            match self.open_part((since, name)) {
                Some(part) if !name.is_head && part.bytes.len() > FULL_LEAF_BYTES && turn.is_seldom(part.changed) => self.remove(name),
                Some(_) => self.close(name),
                None => {}
            }
        }
    }

    fn close(&mut self, name: Name) {
        let Some(part) = find_mut(&mut self.tables, name) else { return };
        self.opened.remove(part);
        part.open_since = CLOSED;
    }

    /// Updates the cache after a node was stored whole.
    pub(crate) fn replace_node(&mut self, name: Name, bytes: &[u8], seq: Seq, next: u64) {
        if bytes.len() > LONG_BYTES {
            return self.remove(name);
        }
        self.close(name);
        let Some(part) = self.find_mut(name) else {
            if bytes.len() <= FULL_LEAF_BYTES {
                self.add_node(name, bytes.to_vec(), seq, next);
            }
            return;
        };
        let had = part.bytes.capacity();
        part.bytes.clear();
        part.bytes.extend_from_slice(bytes);
        part.seq.set(seq);
        part.changed = next;
        part.is_used.set(true);
        let has = part.bytes.capacity();
        self.bytes = self.bytes + has - had;
        self.make_room(0);
    }

    /// Updates the cache after a head was stored whole.
    pub(crate) fn replace_head(&mut self, database: u16, head: &Head<'_>, seq: Seq, next: u64) {
        let name = self.name_of_head(database, head.key);
        let bytes = head.encode();
        self.remove(name);
        let skip = (HEAD_BYTES + head.key.len()) as u16;
        let is_used = Cell::new(true);
        self.add(Part { name, is_used, skip, bytes, seq: Cell::new(seq), open_since: CLOSED, changed: next });
    }
}

fn put_head_name(row: &mut Vec<u8>, part: &Part) {
    let key = &part.bytes[HEAD_BYTES..usize::from(part.skip)];
    if stress::is_uncached(key) {
        stress::took(Path::ColdHeadEdited);
    }
    row.push(HEAD);
    put_bytes(row, key);
}

/// This is a free function, so that it borrows only the tables of `CollectionCache`.
fn find_mut(tables: &mut [HashTable<Part>], name: Name) -> Option<&mut Part> {
    let hash = name.hash();
    tables[name.table(tables.len())].find_mut(hash, |part| part.name == name)
}
