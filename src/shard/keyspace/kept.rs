//! Parts of collections that are in use, in memory: nodes, and heads, which are what the keys of large collections and of long hashes
//! hold themselves. A command finds them here without a look into the engine, and changes them in place. What it has changed is stored
//! as a row of changes (`changes`), and the part whole only now and then.
//!
//! Changes of a command that does not come to its end are undone. Nobody has seen them: a command runs within one turn of its core.

use super::edit::{CHANGE_BYTES_MAX, HEAD, NODE, ROW_BYTES_MAX, ROW_CHANGES_MAX, put_change};
use hashbrown::HashTable;
use ringkv_base::bytes::{differ, replace};
use ringkv_base::checksum::hash64_seeded;
use ringkv_base::codec::put_bytes;
use ringkv_base::prefetch::prefetch_lines;
use ringkv_base::record::CollectionType;
use ringkv_base::time::WallMs;
use ringkv_command::nodes::EDITED_BYTES_MAX;
use ringkv_engine::{PREFETCH_MAX, Seq};
use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;

/// The engine has the part as it is here.
const CLOSED: u64 = u64::MAX;
/// It was changed by the command that runs now.
const PENDING: u64 = u64::MAX - 1;
/// Parts lie in small tables, one for so many bytes: a table that grows moves all that it has.
const TABLE_BYTES: usize = 1 << 20;
const TABLES_MAX: usize = 1 << 16;
/// Tables that are looked through for parts that may go.
const LOOKS: usize = 4;
/// What a part takes beside its bytes: its place in a table that may be half empty.
const PART_BYTES: usize = 2 * size_of::<Part>() + 16;
/// A longer part is always stored whole, and not kept: the engine has it in pieces.
const LONG_BYTES: usize = EDITED_BYTES_MAX;
/// A longer node is mostly a full leaf of a list or a stream, which nobody reads for a while. The engine has it, so it is kept only
/// once somebody does.
const FULL_LEAF_BYTES: usize = 1024;
/// Up to this share of the memory, parts may have open changes.
const OPEN_SHARE: usize = 2;
/// A part that has grown gets so much more room, 1 in this.
const GROWTH_SHARE: usize = 4;
/// Rows of a commit. When they are full, parts are written whole.
const ROWS_MAX: usize = 8;
/// What one commit stores of parts for rows that go. It is far below what a record of the log holds.
const LEAVING_BYTES_MAX: usize = 64 * LONG_BYTES;
/// What a change takes in a row beside the name of its part and its new bytes.
const CHANGE_BYTES: usize = 32;
/// Before the key of a head: its type and its deadline.
const HEAD_BYTES: usize = 1 + size_of::<WallMs>();

/// Which part: a node by its number, or a head by the hash of its key. In which volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Name {
    id: u64,
    volume: u8,
    is_head: bool,
}

impl Name {
    pub(crate) fn node(volume: u8, id: u64) -> Name {
        Name { id, volume, is_head: false }
    }

    fn hash(self) -> u64 {
        // Numbers are those of a clock, and hashes have a seed: no client chooses them.
        let place = u64::from(self.volume) << 56 ^ u64::from(self.is_head) << 48;
        let wide = (self.id ^ place).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        wide ^ wide >> 32
    }

    /// Its table, within which other bits of the hash count. Heads have their own: most keys have none, and learn that from empty tables.
    fn table(self, tables: usize) -> usize {
        ((self.hash() >> 32 << 1) as usize | usize::from(self.is_head)) & (tables - 1)
    }
}

#[derive(Debug)]
struct Part {
    name: Name,
    is_used: Cell<bool>,
    /// Of a head: bytes before its content.
    skip: u16,
    bytes: Vec<u8>,
    /// The log record that changed it last; 0: it is known to be durable.
    seq: Cell<Seq>,
    /// The row with the first change that the engine's copy lacks.
    open_since: u64,
    /// The row that came next when it was changed last.
    changed: u64,
}

/// What the key of a collection holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Head<'k> {
    pub key: &'k [u8],
    pub of: CollectionType,
    /// 0: never.
    pub deadline_ms: WallMs,
    pub bytes: &'k [u8],
}

/// A part as it is now.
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

/// How a change is undone: these bytes of the part give way to those that it had there.
#[derive(Debug)]
struct Undo {
    name: Name,
    new: Range<usize>,
    /// In `Kept::had`.
    had: usize,
    was_closed: bool,
}

/// Where the rows of changes of a database stand: see `ring`. Rows are counted from the start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    pub next: u64,
    /// Earlier rows are to go.
    pub horizon: u64,
    /// So many entries of `Open` go with this commit.
    pub leaving: usize,
    /// A part changes seldom if so many rows have come since it last did.
    pub seldom: u64,
    /// More parts may get open changes.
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

/// How many parts have open changes, and the memory of their bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Opened {
    len: usize,
    bytes: usize,
}

impl Opened {
    /// The engine has this part as it is now, or it has gone.
    fn remove(&mut self, part: &Part) {
        if part.open_since != CLOSED {
            self.len -= 1;
            self.bytes -= part.bytes.capacity();
        }
    }
}

/// Parts with open changes, each under the row with the first one, which come in this order.
pub(crate) type Open = VecDeque<(u64, Name)>;

/// The parts that a core keeps.
#[derive(Debug)]
pub(crate) struct Kept {
    /// A power of two.
    tables: Vec<HashTable<Part>>,
    /// The table that is looked through next for parts that may go.
    hand: usize,
    heads: usize,
    bytes: usize,
    opened: Opened,
    bytes_max: usize,
    seed: u64,
    /// Of the command that runs now: its rows, where each begins, how many changes the last has, and how they are undone.
    row: Vec<u8>,
    begins: Vec<usize>,
    row_changes: usize,
    undo: Vec<Undo>,
    had: Vec<u8>,
}

impl Kept {
    /// `seed` of the hashes of keys.
    pub(crate) fn new(bytes_max: usize, seed: u64) -> Kept {
        let tables = 2 * (bytes_max / TABLE_BYTES).clamp(1, TABLES_MAX).next_power_of_two();
        Kept {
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

    /// Memory that it takes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// It may take so much from now on. What is beyond goes bit by bit.
    pub(crate) fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
        self.make_room(0);
    }

    /// How many parts have open changes.
    pub(crate) fn open_len(&self) -> usize {
        self.opened.len
    }

    /// These take nearly all that they may.
    pub(crate) fn is_crowded(&self) -> bool {
        self.opened.bytes > self.bytes_max / OPEN_SHARE / 8 * 7
    }

    pub(crate) fn has_heads(&self) -> bool {
        self.heads > 0
    }

    /// About how many steps `check_invariants` takes, at most.
    pub(super) fn check_cost(&self) -> u64 {
        (self.tables.len() + self.bytes / PART_BYTES) as u64
    }

    /// Checks the counters against the parts. No command may have edits that are neither stored nor undone.
    pub(super) fn check_invariants(&self) {
        let (mut bytes, mut heads, mut opened) = (0, 0, Opened::default());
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

    fn name_of_head(&self, volume: u8, key: &[u8]) -> Name {
        Name { id: hash64_seeded(key, self.seed), volume, is_head: true }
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
    pub(crate) fn node(&self, name: Name) -> Option<(&[u8], &Cell<Seq>)> {
        let part = self.find(name)?;
        part.is_used.set(true);
        Some((&part.bytes, &part.seq))
    }

    /// The same for what a key holds.
    #[inline]
    pub(crate) fn head(&self, volume: u8, key: &[u8]) -> Option<(Head<'_>, &Cell<Seq>)> {
        if self.heads == 0 {
            return None;
        }
        let part = self.find(self.name_of_head(volume, key))?;
        part.is_used.set(true);
        Some((part.head().filter(|head| head.key == key)?, &part.seq))
    }

    /// Begins to load the heads of keys that are asked for next, and tells which of them are here.
    pub(crate) fn prefetch_heads<'k>(&self, volume: u8, keys: impl Iterator<Item = &'k [u8]>) -> [bool; PREFETCH_MAX] {
        if self.heads == 0 {
            return [false; PREFETCH_MAX];
        }
        // Each step is taken for all keys before the next, so that they wait for memory together.
        let mut names = [None; PREFETCH_MAX];
        names.iter_mut().zip(keys).for_each(|(name, key)| *name = Some(self.name_of_head(volume, key)));
        let parts = names.map(|name| self.find(name?));
        parts.map(|part| part.inspect(|part| part.bytes.chunks(1024).take(2).for_each(prefetch_lines)).is_some())
    }

    /// The same for nodes.
    pub(crate) fn prefetch_nodes(&self, volume: u8, ids: &[u64]) {
        let mut nodes = [&[][..]; PREFETCH_MAX];
        for (node, id) in nodes.iter_mut().zip(ids) {
            *node = self.find(Name::node(volume, *id)).map_or(&[], |part| &part.bytes);
        }
        nodes.into_iter().filter(|node| node.len() <= FULL_LEAF_BYTES).for_each(prefetch_lines);
    }

    /// A head whose last changes the engine lacks.
    pub(crate) fn open_head(&self, volume: u8, key: &[u8]) -> Option<Head<'_>> {
        let part = if self.heads == 0 { None } else { self.find(self.name_of_head(volume, key)) };
        part.filter(|part| part.open_since != CLOSED)?.head().filter(|head| head.key == key)
    }

    /// Keeps a node as the engine has it, where there is room. `next`: the row that comes next.
    pub(crate) fn add_node(&mut self, name: Name, bytes: Vec<u8>, seq: Seq, next: u64) {
        self.add(Part { name, is_used: Cell::default(), skip: 0, bytes, seq: Cell::new(seq), open_since: CLOSED, changed: next });
    }

    fn add(&mut self, part: Part) {
        let (name, bytes) = (part.name, part.bytes.capacity() + PART_BYTES);
        if part.bytes.len() > LONG_BYTES || self.find(name).is_some() || !self.make_room(bytes) {
            return;
        }
        self.bytes += bytes;
        self.heads += usize::from(name.is_head);
        let (hash, tables) = (name.hash(), self.tables.len());
        self.tables[name.table(tables)].insert_unique(hash, part, |part| part.name.hash());
    }

    /// False: there is none to make. Parts with open changes stay, and others that were used since the last look.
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

    /// Forgets a part: the engine has it as it is, or it has gone.
    pub(crate) fn remove(&mut self, name: Name) {
        let (hash, tables) = (name.hash(), self.tables.len());
        if let Ok(entry) = self.tables[name.table(tables)].find_entry(hash, |part| part.name == name) {
            let (part, _) = entry.remove();
            self.bytes -= part.bytes.capacity() + PART_BYTES;
            self.heads -= usize::from(name.is_head);
            self.opened.remove(&part);
        }
    }

    /// The same for what a key holds.
    pub(crate) fn remove_head(&mut self, volume: u8, key: &[u8]) {
        if self.heads > 0 {
            self.remove(self.name_of_head(volume, key));
        }
    }

    /// The engine has let go of a key whose deadline has passed. One that is stored again meanwhile stays.
    pub(crate) fn expire_head(&mut self, volume: u8, key: &[u8], now_ms: WallMs) {
        if self.head(volume, key).is_some_and(|(head, _)| head.deadline_ms != 0 && head.deadline_ms <= now_ms) {
            self.remove_head(volume, key);
        }
    }

    /// Tables, for whoever goes through all with `remove_from`.
    pub(crate) fn tables(&self) -> usize {
        self.tables.len()
    }

    /// Forgets parts of a volume in one table, a fraction of a millisecond's work. `is_gone` gets the key of a head, and nothing of a node.
    pub(crate) fn remove_from(&mut self, table: usize, volume: u8, is_gone: impl Fn(Option<&[u8]>) -> bool) {
        self.remove_where(table, |part| part.name.volume == volume && is_gone(part.head().map(|head| head.key)));
    }

    // Changes.

    /// Changes a node in place: `new` takes the place of some bytes. False: it is not here, or it is better written whole.
    pub(crate) fn edit_node(&mut self, name: Name, place: Range<usize>, new: &[u8], turn: Turn) -> bool {
        self.edit(name, place, new, turn, |row, part| {
            row.push(NODE);
            row.extend_from_slice(&part.name.id.to_be_bytes());
        })
    }

    /// Gives a head other bytes, as `edit_node`. Its type and its deadline must be as they are here.
    pub(crate) fn edit_head(&mut self, volume: u8, new: &Head<'_>, turn: Turn) -> bool {
        let name = self.name_of_head(volume, new.key);
        let Some(had) = self.find(name).filter(|_| self.heads > 0).and_then(Part::head) else { return false };
        if (had.key, had.of, had.deadline_ms) != (new.key, new.of, new.deadline_ms) {
            return false;
        }
        let place = differ(had.bytes, new.bytes);
        let changed = &new.bytes[place.start..new.bytes.len() - (had.bytes.len() - place.end)];
        let skip = HEAD_BYTES + new.key.len();
        self.edit(name, skip + place.start..skip + place.end, changed, turn, put_head_name)
    }

    /// Changes a head in place: see `command::db::Keyspace::edit_head_at`.
    pub(crate) fn edit_head_at(&mut self, (volume, key): (u8, &[u8]), changes: &[(Range<usize>, &[u8])], turn: Turn) -> bool {
        let name = self.name_of_head(volume, key);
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

    /// Whether a part is here that may be changed in place up to `end`, by so many new bytes.
    fn may_edit(&self, name: Name, end: usize, bytes: usize, turn: Turn) -> bool {
        let Some(part) = self.find(name) else { return false };
        let is_full = self.bytes > self.bytes_max || self.opened.bytes > self.bytes_max / OPEN_SHARE;
        // With the key of a head.
        let has_room = !is_full && self.begins.len() < ROWS_MAX && usize::from(part.skip) + bytes + CHANGE_BYTES <= CHANGE_BYTES_MAX;
        let may_be_open = match part.open_since {
            // One that seldom changes would be stored whole for each change all the same.
            CLOSED => turn.has_room && !turn.is_seldom(part.changed),
            PENDING => true,
            since => !turn.is_leaving(since),
        };
        has_room && may_be_open && end <= part.bytes.len() && part.bytes.len() + bytes <= LONG_BYTES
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

    /// The changes of the commands that run now, as rows.
    pub(crate) fn rows(&self) -> impl Iterator<Item = &[u8]> {
        let ends = self.begins.iter().skip(1).copied().chain([self.row.len()]);
        self.begins.iter().zip(ends).map(|(begin, end)| &self.row[*begin..end])
    }

    /// How many these are.
    pub(crate) fn rows_len(&self) -> u64 {
        self.begins.len() as u64
    }

    /// The nodes that it has changed.
    pub(crate) fn edited(&self) -> impl Iterator<Item = u64> {
        self.undo.iter().filter(|undo| !undo.name.is_head).map(|undo| undo.name.id)
    }

    /// The command that runs now has not come to its end.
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
        }
        debug_assert!(self.had.is_empty(), "an undo restores all saved bytes");
        self.row.clear();
        self.begins.clear();
    }

    /// Its changes are stored, by this log record.
    pub(crate) fn store(&mut self, seq: Seq, turn: Turn, open: &mut Open) {
        for Undo { name, was_closed, .. } in self.undo.drain(..) {
            let Some(part) = find_mut(&mut self.tables, name) else { continue };
            part.seq.set(seq);
            part.changed = turn.next;
            if was_closed {
                debug_assert_eq!(part.open_since, PENDING, "a part is opened once by a commit");
                debug_assert!(open.back().is_none_or(|(since, _)| *since <= turn.next), "open parts are listed in the order of their rows");
                part.open_since = turn.next;
                open.push_back((turn.next, name));
            }
        }
        self.row.clear();
        self.begins.clear();
        self.had.clear();
    }

    /// None: it was stored whole since, or has gone.
    fn open_part(&self, (since, name): (u64, Name)) -> Option<&Part> {
        self.find(name).filter(|part| part.open_since == since)
    }

    /// How many entries of `open` one commit takes for the rows before `horizon`. Their parts do not grow any more.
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

    /// The parts that a commit stores whole, so that rows can go.
    pub(crate) fn leaving<'k>(&'k self, open: &'k Open, turn: Turn) -> impl Iterator<Item = Whole<'k>> {
        open.iter().take(turn.leaving).filter_map(|entry| self.open_part(*entry)?.whole())
    }

    /// These were stored whole.
    pub(crate) fn left(&mut self, open: &mut Open, turn: Turn) {
        for (since, name) in open.drain(..turn.leaving) {
            debug_assert!(turn.is_leaving(since), "a part leaves only with a row before the horizon");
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

    /// A node was stored whole, with these bytes.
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

    /// The same for what a key holds.
    pub(crate) fn replace_head(&mut self, volume: u8, head: &Head<'_>, seq: Seq, next: u64) {
        let (name, bytes) = (self.name_of_head(volume, head.key), head.encode());
        self.remove(name);
        let skip = (HEAD_BYTES + head.key.len()) as u16;
        let is_used = Cell::new(true);
        self.add(Part { name, is_used, skip, bytes, seq: Cell::new(seq), open_since: CLOSED, changed: next });
    }
}

fn put_head_name(row: &mut Vec<u8>, part: &Part) {
    row.push(HEAD);
    put_bytes(row, &part.bytes[HEAD_BYTES..usize::from(part.skip)]);
}

/// A function of its own, so that the rest of `Kept` can be used meanwhile.
fn find_mut(tables: &mut [HashTable<Part>], name: Name) -> Option<&mut Part> {
    let hash = name.hash();
    tables[name.table(tables.len())].find_mut(hash, |part| part.name == name)
}
