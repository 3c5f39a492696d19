//! What commands have written, gathered until all of it is stored at once. They write through `db`.

use super::db::{Content, Event, FIRST_SLICE, Space, Stored};
use super::nodes::{NodeWrite, NodeWrites};
use super::tree::is_same;
use hashbrown::HashTable;
use ringkv_base::bytes::replace;
use ringkv_base::limits::REDIS_ANSWER_BYTES_MAX;
use ringkv_base::record::CollectionType;
use ringkv_base::shorten::shorten;
use ringkv_base::time::WallMs;
use ringkv_wire::resp::OwnedArgs;
use std::collections::BTreeMap;
use std::ops::Range;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Rows that are searched one by one before there is an index.
const LISTED_MAX: usize = 32;
/// Rows whose memory is given back at a time: a fraction of a millisecond.
const DROPPED_AT_ONCE: usize = 2048;

/// To copy so many bytes costs as much as a lookup. So a first slice has room for a few copies of the largest value.
const BYTES_OF_LOOKUP: usize = 16 * 1024;

/// What becomes of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum New {
    Absent,
    String(Vec<u8>),
    Collection(CollectionType, Vec<u8>),
    /// The value stays.
    Deadline,
    /// Value and deadline stay, and parts of the collection have changed.
    Parts,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    pub space: Space,
    pub key: Vec<u8>,
    pub new: New,
    pub deadline_ms: WallMs,
}

impl Write {
    /// Bytes of its key and value.
    fn len(&self) -> usize {
        let value = match &self.new {
            New::String(bytes) | New::Collection(_, bytes) => bytes.len(),
            New::Absent | New::Deadline | New::Parts => 0,
        };
        self.key.len() + value
    }

    pub(super) fn stored(&self) -> Option<Stored<'_>> {
        let content = match &self.new {
            New::Absent | New::Deadline | New::Parts => return None,
            New::String(bytes) => Content::String(bytes),
            New::Collection(of, bytes) => Content::Collection { of: *of, bytes },
        };
        Some(Stored { content, deadline_ms: self.deadline_ms })
    }
}

/// What a command or a transaction writes: one row for each key, in the order in which they were first written.
#[derive(Debug)]
pub struct Writes {
    pub(super) rows: Vec<Write>,
    /// Nodes of collections, apart from the rows.
    pub(super) nodes: NodeWrites,
    /// How often a node was changed in place.
    pub(super) edits: usize,
    /// A hash that was there is written whole, after a change of some fields.
    pub has_changed_hash: bool,
    /// By their keys' hashes: the place of each row.
    index: HashTable<u32>,
    /// Of those hashes, so that no client can choose keys that collide.
    pub(super) seed: u64,
    /// What is left of the slice.
    pub(super) left: u32,
    /// Bytes of keys and values, and how many keys of clients there are.
    pub(super) bytes: usize,
    keys: usize,
    /// Bytes that all of it takes, more or less, and how many it may.
    pub(super) memory: usize,
    pub memory_max: usize,
    /// The size of a command's `Quota`.
    pub quota_bytes: usize,
    /// Counts writes of values and nodes: see `Db::run`.
    pub(super) revision: u32,
    /// Sorted sets that were renamed, by the number of their order in memory: the key that each has in the database.
    pub(super) renamed: BTreeMap<u64, Vec<u8>>,
    /// Some of the rows are parts of collections, or say when fields expire.
    pub(super) has_parts: bool,
    pub events: Vec<Event>,
    /// Channels and texts that are published with the writes, and whether SPUBLISH does it.
    pub messages: Vec<(Vec<u8>, Vec<u8>, bool)>,
    pub(super) wants_events: bool,
    /// Somebody wants to hear of new keys, so commands look whether there was one.
    pub wants_new: bool,
    /// The commands of scripts, for monitors; none: there are no monitors.
    pub shown: Option<Vec<OwnedArgs>>,
}

impl Writes {
    pub fn new(wants_events: bool, seed: u64) -> Writes {
        let (rows, index) = (Vec::new(), HashTable::new());
        Writes {
            rows,
            nodes: NodeWrites::default(),
            edits: 0,
            has_changed_hash: false,
            index,
            seed,
            left: FIRST_SLICE,
            bytes: 0,
            keys: 0,
            memory: 0,
            memory_max: usize::MAX,
            quota_bytes: REDIS_ANSWER_BYTES_MAX,
            revision: 0,
            renamed: BTreeMap::new(),
            has_parts: false,
            events: Vec::new(),
            messages: Vec::new(),
            wants_events,
            wants_new: false,
            shown: None,
        }
    }

    /// All but nodes.
    pub fn rows(&self) -> &[Write] {
        &self.rows
    }

    pub fn nodes(&self) -> &[NodeWrite] {
        self.nodes.rows()
    }

    /// Leaves that later commands will probably need, the nearest first.
    pub fn next_leaves(&self) -> &[u64] {
        &self.nodes.next
    }

    /// Nodes were written whole, or changed in place.
    pub fn has_nodes(&self) -> bool {
        self.edits > 0 || !self.nodes().is_empty()
    }

    /// The same, or a hash has changed that could have been changed in place.
    pub fn has_changes(&self) -> bool {
        self.has_nodes() || self.has_changed_hash
    }

    /// What a key holds itself stays as it is, its deadline too.
    pub fn leaves_value(&self, key: &[u8]) -> bool {
        self.find(Space::Keys, key).is_none_or(|write| write.new == New::Parts)
    }

    /// Rows, nodes, and changes of nodes.
    pub fn len(&self) -> usize {
        self.rows.len() + self.nodes().len() + self.edits
    }

    /// Makes room for what so many commands write. To make more of it later takes the longer, the more there is.
    pub fn expect(&mut self, commands: usize) {
        if commands > LISTED_MAX {
            self.rows.reserve(commands);
            self.index.reserve(commands, |_| 0);
        }
    }

    /// Gives the memory of some rows back. False: none is left.
    pub fn dismantle(&mut self) -> bool {
        shorten(&mut self.rows, DROPPED_AT_ONCE) || self.nodes.dismantle(DROPPED_AT_ONCE)
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes of keys and values.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Keys of clients.
    pub fn keys(&self) -> usize {
        self.keys
    }

    /// Some rows are parts of collections, or say when something expires.
    pub fn has_parts(&self) -> bool {
        self.has_parts
    }

    /// Checks the counters against the rows. It takes linear time, and does nothing in a release build.
    #[inline]
    pub fn check_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }
        let keys = self.rows.iter().filter(|row| row.space == Space::Keys).count();
        assert_eq!(self.keys, keys, "the count of written keys matches the rows");
        // An edit in place counts its bytes and has no row.
        let bytes = self.rows.iter().map(Write::len).sum::<usize>() + self.nodes.bytes();
        assert!(self.bytes == bytes || self.edits > 0 && self.bytes > bytes, "the written bytes add up");
        assert!(self.memory >= bytes, "the counted memory covers the written bytes");
        assert!(self.rows.len() <= LISTED_MAX || self.index.len() == self.rows.len(), "the index has each row once");
    }

    pub fn clear(&mut self) {
        self.rows.clear();
        self.nodes.clear();
        (self.edits, self.has_changed_hash) = (0, false);
        self.index.clear();
        (self.bytes, self.keys, self.memory) = (0, 0, 0);
        self.events.clear();
        self.messages.clear();
    }

    fn place(&self, space: Space, key: &[u8]) -> Option<usize> {
        if self.rows.len() <= LISTED_MAX {
            return self.rows.iter().position(|row| is_same(&row.key, key) && row.space == space);
        }
        let is_it = |at: &u32| self.rows[*at as usize].space == space && self.rows[*at as usize].key == key;
        self.index.find(self.hash(space, key), is_it).map(|at| *at as usize)
    }

    fn hash(&self, space: Space, key: &[u8]) -> u64 {
        xxh3_64_with_seed(key, self.seed ^ space as u64)
    }

    pub(super) fn find(&self, space: Space, key: &[u8]) -> Option<&Write> {
        if self.rows.is_empty() { None } else { self.place(space, key).map(|at| &self.rows[at]) }
    }

    /// Bytes of memory that all of it takes, more or less.
    pub fn memory(&self) -> usize {
        self.memory
    }

    /// Nothing of this may be stored. Every further command fails, as it does when too much was written.
    pub(super) fn abort(&mut self) {
        (self.memory, self.memory_max) = (self.memory.max(1), 0);
    }

    /// Takes the work for so many bytes from the slice. The next `Db::work` pauses if that is used up.
    #[inline]
    pub(super) fn pay_for(&mut self, bytes: usize) {
        self.left = self.left.saturating_sub((bytes / BYTES_OF_LOOKUP) as u32);
    }

    /// A node of so many bytes was written; `had`: it was before, and had so many.
    pub(super) fn wrote_node(&mut self, bytes: usize, had: Option<usize>) {
        self.has_parts = true;
        self.revision = self.revision.wrapping_add(1);
        self.pay_for(BYTES_OF_LOOKUP + bytes);
        self.bytes = self.bytes + bytes - had.unwrap_or(0);
        self.memory = self.memory + bytes - had.unwrap_or(0) + if had.is_none() { size_of::<NodeWrite>() } else { 0 };
    }

    /// Changes a collection that was written whole, as `Keyspace::edit_head_at` does. False: there is none.
    pub(super) fn edit_collection(&mut self, key: &[u8], changes: &[(Range<usize>, &[u8])]) -> bool {
        let Some(New::Collection(_, bytes)) = self.place(Space::Keys, key).map(|at| &mut self.rows[at].new) else { return false };
        let had = bytes.len();
        changes.iter().for_each(|(place, new)| replace(bytes, place.clone(), new));
        (self.bytes, self.memory) = (self.bytes + bytes.len() - had, self.memory + bytes.len() - had);
        true
    }

    pub(super) fn put(&mut self, write: Write) {
        self.has_parts |= matches!(write.space, Space::Times | Space::Ends);
        // Any command may remove what has expired, also one that fails afterwards.
        self.revision = self.revision.wrapping_add(u32::from(write.space == Space::Keys && write.new != New::Absent));
        // A command that only writes is stopped at its next look, or by the next command.
        self.pay_for(BYTES_OF_LOOKUP + write.len());
        if let Some(at) = self.place(write.space, &write.key) {
            let row = &mut self.rows[at];
            row.deadline_ms = write.deadline_ms;
            let is_as_it_was = match write.new {
                New::Parts => true,
                New::Deadline => row.new != New::Parts,
                _ => false,
            };
            if !is_as_it_was {
                self.memory = self.memory + write.len() - row.len();
                self.bytes = self.bytes + write.len() - row.len();
                row.new = write.new;
            }
            return;
        }
        self.memory += write.len() + size_of::<Write>();
        self.bytes += write.len();
        self.keys += usize::from(write.space == Space::Keys);
        self.rows.push(write);
        if self.rows.len() > LISTED_MAX {
            let mut index = std::mem::take(&mut self.index);
            let hash = |at: &u32| self.hash(self.rows[*at as usize].space, &self.rows[*at as usize].key);
            for at in index.len() as u32..self.rows.len() as u32 {
                index.insert_unique(hash(&at), at, hash);
            }
            self.index = index;
        }
    }
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "the written bytes add up")]
    fn a_row_that_changes_without_being_counted_is_caught() {
        let mut writes = Writes::new(false, 1);
        writes.put(Write { space: Space::Keys, key: b"key".to_vec(), new: New::String(b"value".to_vec()), deadline_ms: 0 });
        writes.rows[0].new = New::Absent;
        writes.check_invariants();
    }
}
