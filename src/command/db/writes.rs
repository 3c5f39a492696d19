//! The buffered writes of commands, which are stored together at the commit. Commands write through `Db`.

use crate::db::stress::{self, Path};
use crate::db::{Content, Event, FIRST_SLICE, Space, Stored};
use crate::effects::Recorder;
use crate::storage::nodes::{NodeWrite, NodeWrites};
use crate::storage::tree::is_same;
use hashbrown::HashTable;
use ringkv_base::bytes::replace;
use ringkv_base::limits::REDIS_ANSWER_BYTES_MAX;
use ringkv_base::record::{CollectionType, Version};
use ringkv_base::shorten::shorten;
use ringkv_base::time::WallMs;
use ringkv_wire::resp::OwnedArgs;
use std::collections::BTreeMap;
use std::ops::Range;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Up to this many rows are searched linearly. More get a hash index.
const LISTED_MAX: usize = 32;
/// How many rows `dismantle` frees at a time. That takes a fraction of a millisecond.
const DROPPED_AT_ONCE: usize = 2048;

/// Copying this many bytes costs as much as one lookup. So a first slice allows a few copies of the largest value.
const BYTES_OF_LOOKUP: usize = 16 * 1024;

/// The new state of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum New {
    Absent,
    String(Vec<u8>),
    Collection(CollectionType, Vec<u8>),
    /// Only the deadline changes.
    Deadline,
    /// The collection's nodes have changed, or its head was edited in place. The key's cell is not written.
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

    pub(crate) fn stored(&self) -> Option<Stored<'_>> {
        let content = match &self.new {
            New::Absent | New::Deadline | New::Parts => return None,
            New::String(bytes) => Content::String(bytes),
            New::Collection(of, bytes) => Content::Collection { of: *of, bytes },
        };
        Some(Stored { content, deadline_ms: self.deadline_ms })
    }
}

/// The writes of a command or transaction: one row for each key, in the order of their first write.
#[derive(Debug)]
pub struct Writes {
    pub(crate) rows: Vec<Write>,
    /// The written nodes of collections. They are not among `rows`.
    pub(crate) nodes: NodeWrites,
    /// The number of edits in place, of nodes and heads.
    pub(crate) edits: usize,
    /// Whether an existing hash or JSON document was saved with a changed head.
    pub has_changed_hash: bool,
    /// Whether a string may be mostly its old value. Only then does the commit compare strings with the stored ones.
    pub has_changed_string: bool,
    /// Maps the hash of a key to its position in `rows`.
    index: HashTable<u32>,
    /// The `bit_of` each key in `rows`. It spares most searches for other keys.
    key_bits: u64,
    /// Seeds those hashes, so that no client can choose keys that collide.
    pub(crate) seed: u64,
    /// The work left in the current slice, in lookups.
    pub(crate) left: u32,
    /// The bytes of written keys and values, and the number of written client keys.
    pub(crate) bytes: usize,
    keys: usize,
    /// The approximate memory of the writes, and its limit.
    pub(crate) memory: usize,
    pub memory_max: usize,
    /// The size of a command's `Quota`.
    pub quota_bytes: usize,
    /// Set if the reply is streamed.
    pub(crate) outlet: Option<std::rc::Rc<super::outlet::Outlet>>,
    /// Counts writes of values and nodes: see `Db::run`.
    pub(crate) revision: u32,
    /// The original key of each renamed sorted set, by the id of its rank index.
    pub(crate) renamed: BTreeMap<u64, Vec<u8>>,
    /// Whether nodes or expiry rows were written.
    pub(crate) has_parts: bool,
    /// The version that the commit must have, if a command has asked for it.
    pub stamp: Option<Version>,
    /// A key was written again after that. So the version that was shown may stand for two of its values.
    pub has_rewritten: bool,
    /// Keys that are stored without counting as changed, each with the clock that clients know: see `Version::moved_from`.
    pub clocks: BTreeMap<Vec<u8>, u64>,
    pub events: Vec<Event>,
    /// The messages to publish at the commit: channel, text, and whether SPUBLISH sent it.
    pub messages: Vec<(Vec<u8>, Vec<u8>, bool)>,
    pub(crate) wants_events: bool,
    /// Whether `new` events are enabled. Then a command checks whether its key existed.
    pub wants_new: bool,
    /// No command has run that adds data. Whoever wants to know sets it before the first command, and `Db::run` clears it.
    pub only_removes: bool,
    /// The commands that scripts ran, for MONITOR. It is `None` if no client monitors.
    pub shown: Option<Vec<OwnedArgs>>,
    /// It is `None` while the change feed is off.
    pub recorder: Option<Box<Recorder>>,
}

/// One of 64 bits, chosen by the end of a key, where most keys differ.
#[inline]
fn bit_of(key: &[u8]) -> u64 {
    let end = key.last_chunk().map_or_else(|| key.last().map_or(0, |last| u64::from(*last)), |eight| u64::from_be_bytes(*eight));
    1 << (end.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 58)
}

impl Writes {
    pub fn new(wants_events: bool, seed: u64) -> Writes {
        let rows = Vec::new();
        let index = HashTable::new();
        Writes {
            rows,
            nodes: NodeWrites::default(),
            edits: 0,
            has_changed_hash: false,
            has_changed_string: false,
            index,
            key_bits: 0,
            seed,
            left: FIRST_SLICE,
            bytes: 0,
            keys: 0,
            memory: 0,
            memory_max: usize::MAX,
            quota_bytes: REDIS_ANSWER_BYTES_MAX,
            outlet: None,
            revision: 0,
            renamed: BTreeMap::new(),
            has_parts: false,
            stamp: None,
            has_rewritten: false,
            clocks: BTreeMap::new(),
            events: Vec::new(),
            messages: Vec::new(),
            wants_events,
            wants_new: false,
            only_removes: false,
            shown: None,
            recorder: None,
        }
    }

    /// The version of one row, in a commit that has `version`.
    #[inline]
    pub fn version_of(&self, write: &Write, version: Version) -> Version {
        let is_value = || write.space == Space::Keys && matches!(write.new, New::String(_) | New::Collection(..));
        self.clocks.get(&write.key).filter(|_| is_value()).map_or(version, |clock| version.moved_from(*clock))
    }

    /// All writes except those of nodes.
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

    /// Whether nodes were written whole, or anything was edited in place.
    pub fn has_nodes(&self) -> bool {
        self.edits > 0 || !self.nodes().is_empty()
    }

    /// Whether `has_nodes` or `has_changed_hash` is true. Then the commit must update the cache of parts.
    pub fn has_changes(&self) -> bool {
        self.has_nodes() || self.has_changed_hash
    }

    /// Whether neither the cell nor the deadline of a key was written.
    pub fn leaves_value(&self, key: &[u8]) -> bool {
        self.find(Space::Keys, key).is_none_or(|write| write.new == New::Parts)
    }

    /// The number of rows, nodes and edits in place.
    pub fn len(&self) -> usize {
        self.rows.len() + self.nodes().len() + self.edits
    }

    /// Reserves capacity for the writes of this many commands. Growing later would take time in proportion to the rows.
    pub fn expect(&mut self, commands: usize) {
        if commands > LISTED_MAX {
            self.rows.reserve(commands);
            self.index.reserve(commands, |_| 0);
        }
    }

    /// Frees some rows. Returns false once none is left.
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

    /// The number of written client keys.
    pub fn keys(&self) -> usize {
        self.keys
    }

    /// Whether nodes or expiry rows were written.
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
        (self.edits, self.has_changed_hash, self.has_changed_string) = (0, false, false);
        self.index.clear();
        self.key_bits = 0;
        (self.bytes, self.keys, self.memory) = (0, 0, 0);
        self.clocks.clear();
        self.events.clear();
        self.messages.clear();
        if let Some(recorder) = &mut self.recorder {
            recorder.clear();
        }
    }

    #[inline]
    fn place(&self, space: Space, key: &[u8]) -> Option<usize> {
        if self.key_bits & bit_of(key) == 0 { None } else { self.search(space, key) }
    }

    fn search(&self, space: Space, key: &[u8]) -> Option<usize> {
        if self.rows.len() <= LISTED_MAX {
            return self.rows.iter().position(|row| is_same(&row.key, key) && row.space == space);
        }
        let is_it = |at: &u32| self.rows[*at as usize].space == space && self.rows[*at as usize].key == key;
        self.index.find(self.hash(space, key), is_it).map(|at| *at as usize)
    }

    fn hash(&self, space: Space, key: &[u8]) -> u64 {
        xxh3_64_with_seed(key, self.seed ^ space as u64)
    }

    pub(crate) fn find(&self, space: Space, key: &[u8]) -> Option<&Write> {
        if self.rows.is_empty() { None } else { self.place(space, key).map(|at| &self.rows[at]) }
    }

    /// The approximate memory of the writes and of their row for the feed, in bytes.
    pub fn memory(&self) -> usize {
        self.memory + self.recorded().map_or(0, |recorded| recorded.row.len())
    }

    /// Whether the writes or their row have passed a bound. They must not be committed then.
    #[inline]
    pub fn is_too_large(&self) -> bool {
        self.memory > self.memory_max
    }

    /// Gives the next command a first slice of its own. Returns how much of the last one was used.
    pub fn renew_slice(&mut self) -> u32 {
        FIRST_SLICE.saturating_sub(std::mem::replace(&mut self.left, FIRST_SLICE))
    }

    /// In stress mode, the first slice sometimes ends after a few lookups. Upkeep relies on a whole one, and passes `None`.
    #[inline]
    pub fn perhaps_cut_slice(&mut self, random: Option<u64>) {
        if let Some(random) = random.filter(|_| stress::happens(Path::SliceEnded)) {
            self.left = (random % 64) as u32;
        }
    }

    /// Prevents the commit. Every further command fails, as if too much had been written.
    pub(crate) fn abort(&mut self) {
        (self.memory, self.memory_max) = (self.memory.max(1), 0);
    }

    /// Charges the copying of `bytes` to the slice. The next `Db::work` pauses if the slice is used up.
    #[inline]
    pub(crate) fn pay_for(&mut self, bytes: usize) {
        self.left = self.left.saturating_sub((bytes / BYTES_OF_LOOKUP) as u32);
    }

    /// Counts a written node of `bytes`. `had` is its previous size, if it was already among the writes.
    pub(crate) fn wrote_node(&mut self, bytes: usize, had: Option<usize>) {
        self.has_parts = true;
        self.revision = self.revision.wrapping_add(1);
        self.pay_for(BYTES_OF_LOOKUP + bytes);
        self.bytes = self.bytes + bytes - had.unwrap_or(0);
        self.memory = self.memory + bytes - had.unwrap_or(0) + if had.is_none() { size_of::<NodeWrite>() } else { 0 };
    }

    /// Edits a head among the rows, like `Keyspace::edit_head_at`. Returns false if there is no such row.
    pub(crate) fn edit_collection(&mut self, key: &[u8], changes: &[(Range<usize>, &[u8])]) -> bool {
        let Some(New::Collection(_, bytes)) = self.place(Space::Keys, key).map(|at| &mut self.rows[at].new) else { return false };
        let had = bytes.len();
        changes.iter().for_each(|(place, new)| replace(bytes, place.clone(), new));
        (self.bytes, self.memory) = (self.bytes + bytes.len() - had, self.memory + bytes.len() - had);
        true
    }

    /// Removes the rows and nodes, and returns them. Events and messages stay.
    pub fn take_rows(&mut self) -> (Vec<Write>, Vec<NodeWrite>) {
        self.index.clear();
        self.key_bits = 0;
        (self.bytes, self.keys, self.has_changed_hash) = (0, 0, false);
        (std::mem::take(&mut self.rows), self.nodes.take())
    }

    /// Frees the nodes and the bytes of strings, once they are stored. What clients are told needs neither.
    pub fn drop_values(&mut self) {
        self.nodes.take();
        for row in &mut self.rows {
            if let New::String(bytes) = &mut row.new {
                *bytes = Vec::new();
            }
        }
        self.bytes = self.rows.iter().map(Write::len).sum();
    }

    /// Adds a write, or replaces that of the same key.
    pub fn put(&mut self, write: Write) {
        self.has_parts |= matches!(write.space, Space::Times | Space::Ends);
        // A deletion does not count: any command may delete an expired key, even one that fails afterwards.
        self.revision = self.revision.wrapping_add(u32::from(write.space == Space::Keys && write.new != New::Absent));
        // A command that only writes pauses at its next read, or before the next command.
        self.pay_for(BYTES_OF_LOOKUP + write.len());
        if let Some(at) = self.place(write.space, &write.key) {
            self.has_rewritten |= self.stamp.is_some() && write.space == Space::Keys;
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
        self.key_bits |= bit_of(&write.key);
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
