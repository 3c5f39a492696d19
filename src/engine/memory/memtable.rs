//! The memtable: the newest cell of each place that was written since the last flush.
//!
//! Entries live in an arena of equal chunks, which is freed as a whole. So memory never fragments, and `bytes` is exactly what a drop
//! frees. A chunk is a huge page if the kernel gives one (`io::pages`). A write to an existing place is joined with its entry
//! (`base::record::join`), and overwrites the entry if it fits. Otherwise a new entry replaces it. The old one is garbage until the flush,
//! and still counts in `bytes`.
//!
//! There are three indexes. Lookups use a hash table that grows incrementally (`place_index`); its hash is seeded, because clients choose
//! the keys. Scans and flushes use lists of addresses (`chains`), so they touch and sort only one vnode's entries at a time. A scan keeps
//! the order for the next one, which sorts only the new entries. The index of deadlines
//! is ordered by time, so expiry takes time in proportion to the expired entries.

use crate::format::wal::BatchCell;
use crate::format::{PLACE_HEADER_BYTES, overwrite_expiry, parse_cell, place_namespace_token, put_cell, put_place};
use crate::memory::chains::{ChainKey, Chains};
use crate::memory::place_index::{Addr, PlaceIndex};
use crate::{KeyRef, Seq};
use ringkv_base::bytes::{is_same, position};
use ringkv_base::checksum::hash64_seeded;
use ringkv_base::limits::is_of_database;
use ringkv_base::map::{Map, Seeded};
use ringkv_base::prefetch::{prefetch, prefetch_lines};
use ringkv_base::record::{Body, Kind, NamespaceId, Record, Token, Version, join, vnode_of};
use ringkv_base::time::WallMs;
use ringkv_io::memory::pages::{HUGE_PAGE_BYTES, Pages};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

/// The settings of a memtable.
#[derive(Clone, Copy, Debug)]
pub struct MemtableConfig {
    /// The number of vnodes in the ring.
    pub vnodes: u32,
    /// Seed of the lookup hash, drawn at start.
    pub hash_seed: u64,
    /// The size of one arena chunk, a multiple of 16. Only tests and small memtables use less than `CHUNK_BYTES`.
    pub chunk_bytes: usize,
}

/// The default chunk size.
pub const CHUNK_BYTES: usize = HUGE_PAGE_BYTES;

/// The size of a CPU cache line.
const LINE_BYTES: usize = 64;
/// How many bytes of an entry are prefetched before its length is known.
const FIRST_BYTES: usize = 3 * LINE_BYTES;
const UNIT_BYTES: usize = 16;
const HEADER_BYTES: usize = 20;
const PLACE_LEN_AT: usize = 8;
const CELL_LEN_AT: usize = 12;
const CELL_ROOM_AT: usize = 16;
const DEAD: u32 = u32::MAX;
/// A scan prefetches this many entries ahead.
const AHEAD: usize = 8;
/// How many deadlines `dismantle` frees at a time.
const DISMANTLED_TOGETHER: usize = 1024;
/// What one deadline costs in the ordered index: 16 bytes in nodes that are two thirds full.
const DEADLINE_BYTES: usize = 24;

/// A database cell that outgrows its entry gets 1 / this of extra capacity.
const GROWTH_SHARE: usize = 2;
/// A cell of this size gets room for a new deadline, if it has one.
const RENEWABLE_BYTES_MIN: usize = 256;

const _: () = assert!(CHUNK_BYTES.is_multiple_of(UNIT_BYTES));

#[derive(Debug)]
struct Chunk {
    pages: Pages,
    used: usize,
}

impl Chunk {
    fn new(bytes: usize) -> Chunk {
        Chunk { pages: Pages::new(bytes), used: 0 }
    }
}

/// Stores entries one after another. An address counts units of 16 bytes. The layout of an entry is:
/// seq u64 | place length u32 | cell length u32 | cell capacity u32 | place | cell.
#[derive(Debug)]
struct Arena {
    chunks: Vec<Chunk>,
    chunk_bytes: usize,
    /// The lowest bits of an address count units within a chunk, and the others are the chunk's number.
    unit_bits: u32,
    reserved_bytes: usize,
    /// Chunks of a flushed memtable. They are used before new ones, which the kernel would have to zero.
    spare: Vec<Pages>,
}

impl Arena {
    fn new(chunk_bytes: usize) -> Arena {
        let unit_bits = (chunk_bytes / UNIT_BYTES).next_power_of_two().trailing_zeros();
        Arena { chunks: Vec::new(), chunk_bytes, unit_bits, reserved_bytes: 0, spare: Vec::new() }
    }

    #[inline]
    fn split(&self, addr: Addr) -> (usize, usize) {
        (addr as usize >> self.unit_bits, (addr as usize & ((1 << self.unit_bits) - 1)) * UNIT_BYTES)
    }

    /// Finds space for `bytes`, a multiple of 16. Returns the address and the chunk, or `None` if addresses have run out (at about 64 GiB).
    fn reserve(&mut self, bytes: usize) -> Option<(Addr, usize)> {
        let room = |last: &Chunk| !last.pages.is_empty() && self.chunk_bytes - last.used >= bytes;
        let mut index = self.chunks.len().wrapping_sub(1);
        if !self.chunks.last().is_some_and(room) {
            index = self.chunks.len();
            let capacity = bytes.max(self.chunk_bytes);
            // An oversized chunk frees spare chunks of the same total size.
            let spare = self.spare.drain(self.spare.len().saturating_sub(capacity.div_ceil(self.chunk_bytes))..).next();
            let pages = spare.filter(|pages| pages.len() == capacity).unwrap_or_else(|| Pages::new(capacity));
            self.chunks.push(Chunk { pages, used: 0 });
            self.reserved_bytes += capacity;
            // An oversized chunk takes as many chunk numbers as it covers.
            self.chunks.resize_with(index + capacity.div_ceil(self.chunk_bytes), || Chunk::new(0));
        }
        let addr = Addr::try_from((index << self.unit_bits) + self.chunks[index].used / UNIT_BYTES).ok()?;
        Some((addr, index))
    }

    #[inline]
    fn at(&self, addr: Addr) -> &[u8] {
        let (chunk, offset) = self.split(addr);
        &self.chunks[chunk].pages[offset..]
    }

    fn at_mut(&mut self, addr: Addr) -> &mut [u8] {
        let (chunk, offset) = self.split(addr);
        &mut self.chunks[chunk].pages[offset..]
    }

    #[inline(always)]
    fn u32(&self, addr: Addr, offset: usize) -> u32 {
        u32::from_le_bytes(self.at(addr)[offset..offset + 4].try_into().expect("4 bytes"))
    }

    fn set_u32(&mut self, addr: Addr, offset: usize, value: u32) {
        self.at_mut(addr)[offset..offset + 4].copy_from_slice(&value.to_le_bytes());
    }

    #[inline(always)]
    fn seq(&self, addr: Addr) -> Seq {
        u64::from_le_bytes(*self.at(addr).first_chunk().expect("8 bytes"))
    }

    #[inline(always)]
    fn place_len(&self, addr: Addr) -> usize {
        self.u32(addr, PLACE_LEN_AT) as usize
    }

    #[inline(always)]
    fn cell_len(&self, addr: Addr) -> usize {
        self.u32(addr, CELL_LEN_AT) as usize
    }

    /// The largest cell that can overwrite this one in place.
    fn cell_room(&self, addr: Addr) -> usize {
        self.u32(addr, CELL_ROOM_AT) as usize
    }

    fn is_dead(&self, addr: Addr) -> bool {
        self.u32(addr, CELL_LEN_AT) == DEAD
    }

    #[inline(always)]
    fn place(&self, addr: Addr) -> &[u8] {
        &self.at(addr)[HEADER_BYTES..HEADER_BYTES + self.place_len(addr)]
    }

    #[inline(always)]
    fn cell_bytes(&self, addr: Addr) -> &[u8] {
        let start = HEADER_BYTES + self.place_len(addr);
        &self.at(addr)[start..start + self.cell_len(addr)]
    }

    /// The place, the cell and the log record of an entry. `None` if it is dead.
    #[inline]
    fn entry(&self, addr: Addr) -> Option<(&[u8], &[u8], Seq)> {
        (!self.is_dead(addr)).then(|| (self.place(addr), self.cell_bytes(addr), self.seq(addr)))
    }

    #[inline(always)]
    fn cell(&self, addr: Addr) -> Record<'_> {
        parse_cell(self.cell_bytes(addr)).expect("a cell that was encoded here")
    }

    #[cfg(test)]
    fn entry_bytes(&self, addr: Addr) -> usize {
        (HEADER_BYTES + self.place_len(addr) + self.cell_room(addr)).next_multiple_of(UNIT_BYTES)
    }

    fn set_seq(&mut self, addr: Addr, seq: Seq) {
        self.at_mut(addr)[..8].copy_from_slice(&seq.to_le_bytes());
    }

    /// Overwrites the cell; the caller knows that it fits.
    #[inline(always)]
    fn set_cell(&mut self, addr: Addr, cell: &[u8], seq: Seq) {
        let start = HEADER_BYTES + self.place_len(addr);
        let entry = self.at_mut(addr);
        entry[..PLACE_LEN_AT].copy_from_slice(&seq.to_le_bytes());
        entry[CELL_LEN_AT..CELL_ROOM_AT].copy_from_slice(&(cell.len() as u32).to_le_bytes());
        entry[start..start + cell.len()].copy_from_slice(cell);
    }

    /// Appends an entry. `room` is the size to which its cell may grow in place.
    fn push(&mut self, seq: Seq, place: &[u8], cell: &[u8], room: usize) -> Option<Addr> {
        let bytes = (HEADER_BYTES + place.len() + room).next_multiple_of(UNIT_BYTES);
        let (addr, chunk) = self.reserve(bytes)?;
        let Chunk { pages, used } = &mut self.chunks[chunk];
        let (header, rest) = pages[*used..][..bytes].split_at_mut(HEADER_BYTES);
        header[..PLACE_LEN_AT].copy_from_slice(&seq.to_le_bytes());
        for (at, len) in [(PLACE_LEN_AT, place.len()), (CELL_LEN_AT, cell.len()), (CELL_ROOM_AT, room)] {
            header[at..at + 4].copy_from_slice(&(len as u32).to_le_bytes());
        }
        let (to_place, rest) = rest.split_at_mut(place.len());
        to_place.copy_from_slice(place);
        rest[..cell.len()].copy_from_slice(cell);
        *used += bytes;
        Some(addr)
    }
}

/// Whether the cell is a value without a deadline.
fn is_lasting(cell: &Record<'_>) -> bool {
    !matches!(cell.body, Body::Silent | Body::Tombstone) && cell.expiry.deadline_ms == 0
}

/// An entry whose cell is about to be replaced.
struct Outdated {
    addr: Addr,
    tag: Tag,
    /// See `indexed_deadline`.
    deadline_ms: WallMs,
    /// Its version, if it `is_lasting`.
    lasting: Option<Version>,
}

/// A cell that `pop_expired` turned into its remnant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Expired {
    pub place: Vec<u8>,
    pub deadline_ms: WallMs,
    /// The payload bytes that the expiry has dropped.
    pub freed_bytes: usize,
}

/// An entry in an `Order`. Its token decides nearly every comparison, which saves a read of the arena.
#[derive(Clone, Copy, Debug)]
#[repr(Rust, packed(4))]
struct Ordered {
    token: Token,
    addr: Addr,
}

/// The entries of a chain in the order of their places. Some may have died since they were sorted.
#[derive(Clone, Debug, Default)]
struct Order {
    entries: Vec<Ordered>,
    /// How many addresses of the chain it covers.
    covered: usize,
}

impl Order {
    fn bytes(&self) -> usize {
        self.entries.capacity() * size_of::<Ordered>() + if self.covered > 0 { 2 * size_of::<Order>() } else { 0 }
    }
}

/// A place's hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tag(u32);

/// The memtable of one shard.
///
/// The engine calls `insert` and `get`, and seals the memtable when `bytes` reaches its limit. A flush reads `sorted`. Then `inherit`
/// passes the chunks to the active memtable, and `dismantle` frees the rest.
#[derive(Debug)]
pub struct Memtable {
    config: MemtableConfig,
    arena: Arena,
    index: PlaceIndex,
    chains: Chains,
    /// Of the chains that were scanned.
    orders: RefCell<Map<ChainKey, Rc<Order>>>,
    orders_bytes: Cell<usize>,
    /// How many entries were read in order to sort them.
    #[cfg(test)]
    pub(crate) sorted_entries: Cell<usize>,
    deadlines: BTreeSet<(WallMs, Addr)>,
    entries: usize,
    live_bytes: usize,
    seqs: Option<(Seq, Seq)>,
    counted_ms: WallMs,
    scratch: Vec<u8>,
    /// See `take_replaced`.
    replaced: (usize, Version),
}

impl Memtable {
    pub fn new(config: MemtableConfig) -> Memtable {
        assert!(config.chunk_bytes >= UNIT_BYTES && config.chunk_bytes.is_multiple_of(UNIT_BYTES));
        Memtable {
            config,
            arena: Arena::new(config.chunk_bytes),
            index: PlaceIndex::default(),
            chains: Chains::new(config.hash_seed),
            orders: RefCell::new(Map::with_hasher(Seeded(config.hash_seed))),
            orders_bytes: Cell::new(0),
            #[cfg(test)]
            sorted_entries: Cell::new(0),
            deadlines: BTreeSet::new(),
            entries: 0,
            live_bytes: 0,
            seqs: None,
            counted_ms: 0,
            scratch: Vec::new(),
            replaced: (0, Version::MAX),
        }
    }

    /// The place's hash, for `prefetch_index` and `prefetch_entry`.
    #[inline]
    pub(crate) fn tag(&self, place: &[u8]) -> Tag {
        // A follower prefetches the places of a record before it has checked them.
        let Some((middle, end)) = place.get(PLACE_HEADER_BYTES..).and_then(<[u8]>::split_last_chunk) else { return Tag(0) };
        let (namespace, token) = place_namespace_token(place);
        self.tag_of_parts(namespace, token, middle, *end)
    }

    /// The same for a place that is not encoded. Most are heads whose keys need no escapes, and are hashed without a copy.
    #[inline(always)]
    pub(crate) fn tag_of(&self, key: KeyRef<'_>, kind: Kind, element: &[u8], scratch: &mut Vec<u8>) -> Tag {
        if element.is_empty() && position(key.key, 0).is_none() {
            return self.tag_of_parts(key.namespace, key.token, key.key, [0, 1, kind as u8]);
        }
        scratch.clear();
        put_place(scratch, key.namespace, key.token, key.key, kind, element);
        self.tag(scratch)
    }

    #[inline(always)]
    fn tag_of_parts(&self, namespace: NamespaceId, token: Token, middle: &[u8], [a, b, c]: [u8; 3]) -> Tag {
        let mix = |word: u64| {
            let wide = u128::from(word) * 0x9E37_79B9_7F4A_7C15;
            wide as u64 ^ (wide >> 64) as u64
        };
        let rest = u64::from(namespace) << 32 | u64::from(u32::from_be_bytes([0, a, b, c]));
        Tag(mix(mix(hash64_seeded(middle, self.config.hash_seed) ^ rest) ^ token) as u32)
    }

    #[inline(always)]
    fn find(&self, tag: Tag, place: &[u8]) -> Option<Addr> {
        self.index.find(
            tag.0,
            #[inline(always)]
            |addr| is_same(self.arena.place(addr), place),
        )
    }

    /// Prefetches the index's cache line for a place.
    #[inline]
    pub(crate) fn prefetch_index(&self, tag: Tag) {
        self.index.prefetch(tag.0);
    }

    /// Prefetches the start of the place's likely entry. Call it some time after `prefetch_index`.
    #[inline(always)]
    pub(crate) fn prefetch_entry(&self, tag: Tag) -> Option<&[u8]> {
        let entry = self.arena.at(self.index.likely(tag.0)?);
        match entry.first_chunk::<FIRST_BYTES>() {
            Some(first) => prefetch_lines(first),
            None => prefetch(entry),
        }
        Some(entry)
    }

    /// Prefetches the rest of the entry. Call it some time after `prefetch_entry`.
    #[inline]
    pub(crate) fn prefetch_rest(entry: &[u8]) {
        let len = |at: usize| entry[at..].first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes) as usize);
        // Add one line, since the entry need not start at a line boundary.
        let end = HEADER_BYTES + len(PLACE_LEN_AT) + len(CELL_LEN_AT) + LINE_BYTES - UNIT_BYTES;
        if let Some(rest) = entry.get(FIRST_BYTES..end) {
            prefetch_lines(rest);
        }
    }

    /// Joins `cell`, from log record `seq`, into its place. Returns false if the stored cell is newer or equal, so that nothing changed.
    ///
    /// Panics when addresses run out, some 64 GiB after the owner should have rotated it.
    pub fn insert(&mut self, place: &[u8], cell: &Record<'_>, seq: Seq) -> bool {
        let mut bytes = std::mem::take(&mut self.scratch);
        bytes.clear();
        put_cell(&mut bytes, cell);
        let has_changed = self.insert_encoded(&BatchCell { place, cell: *cell, bytes: &bytes }, seq);
        self.scratch = bytes;
        has_changed
    }

    /// The same for a cell of a log record. Its bytes are stored as they are, unless a part of the old cell stays.
    pub(crate) fn insert_encoded(&mut self, new: &BatchCell<'_>, seq: Seq) -> bool {
        let (place, cell, tag) = (new.place, &new.cell, self.tag(new.place));
        self.cover(seq);
        let Some(addr) = self.find(tag, place) else {
            // A renewed deadline adds a version to the cell. Without room for that, the whole value would move.
            let more = if cell.expiry.deadline_ms != 0 && new.bytes.len() >= RENEWABLE_BYTES_MIN { size_of::<Version>() } else { 0 };
            self.push(tag, seq, place, (new.bytes, new.bytes.len() + more), cell);
            return true;
        };
        let (old, seq) = (self.arena.cell(addr), seq.max(self.arena.seq(addr)));
        let outdated = Outdated { addr, tag, deadline_ms: indexed_deadline(&old), lasting: is_lasting(&old).then_some(old.version) };
        if cell.version > old.version && cell.expiry >= old.expiry {
            self.replace(&outdated, new, seq);
        } else if !self.renew_deadline(&outdated, cell, seq) {
            let old = self.arena.cell(addr);
            let joined = join(old, *cell);
            if joined == old {
                self.arena.set_seq(addr, seq);
                return false;
            }
            let mut bytes = std::mem::take(&mut self.scratch);
            bytes.clear();
            put_cell(&mut bytes, &joined);
            let cell = parse_cell(&bytes).expect("a cell that was encoded here");
            self.replace(&outdated, &BatchCell { place, cell, bytes: &bytes }, seq);
            self.scratch = bytes;
        }
        self.chains.touch(self.chain_key(place), versions(cell), None);
        true
    }

    /// Stores a cell that only has a newer deadline, without copying the value. Returns false if the two must be joined.
    fn renew_deadline(&mut self, old: &Outdated, new: &Record<'_>, seq: Seq) -> bool {
        let is_newer = new.body == Body::Silent && new.expiry.version > self.arena.cell(old.addr).newest();
        let start = HEADER_BYTES + self.arena.place_len(old.addr);
        if !is_newer || !overwrite_expiry(&mut self.arena.at_mut(old.addr)[start..], new.expiry) {
            return false;
        }
        self.arena.set_seq(old.addr, seq);
        self.deadlines.remove(&(old.deadline_ms, old.addr));
        self.index_deadline(old.addr, indexed_deadline(&self.arena.cell(old.addr)));
        true
    }

    #[inline(always)]
    fn replace(&mut self, old: &Outdated, BatchCell { place, cell, bytes }: &BatchCell<'_>, seq: Seq) {
        if let Some(version) = old.lasting.filter(|_| is_lasting(cell)) {
            self.replaced = (self.replaced.0 + 1, self.replaced.1.min(version));
        }
        if bytes.len() <= self.arena.cell_room(old.addr) {
            self.live_bytes = self.live_bytes + bytes.len() - self.arena.cell_len(old.addr);
            self.arena.set_cell(old.addr, bytes, seq);
            if indexed_deadline(cell) != old.deadline_ms {
                self.deadlines.remove(&(old.deadline_ms, old.addr));
                self.index_deadline(old.addr, indexed_deadline(cell));
            }
        } else {
            self.kill(old.addr, old.tag);
            // The collections of databases grow in many small steps.
            let more = if !is_of_database(self.chain_key(place).0) { 0 } else { bytes.len() / GROWTH_SHARE };
            self.push(old.tag, seq, place, (bytes, bytes.len() + more), cell);
        }
    }

    fn push(&mut self, tag: Tag, seq: Seq, place: &[u8], (bytes, room): (&[u8], usize), cell: &Record<'_>) {
        let addr = self.arena.push(seq, place, bytes, room).expect("the owner rotates a memtable before addresses run out");
        self.chains.touch(self.chain_key(place), versions(cell), Some(addr));
        self.index.insert(tag.0, addr);
        self.entries += 1;
        self.live_bytes += place.len() + bytes.len();
        self.index_deadline(addr, indexed_deadline(cell));
    }

    fn index_deadline(&mut self, addr: Addr, deadline_ms: WallMs) {
        if deadline_ms != 0 {
            self.deadlines.insert((deadline_ms, addr));
        }
    }

    fn kill(&mut self, addr: Addr, tag: Tag) {
        self.deadlines.remove(&(indexed_deadline(&self.arena.cell(addr)), addr));
        self.live_bytes -= self.arena.place(addr).len() + self.arena.cell_bytes(addr).len();
        self.entries -= 1;
        self.index.remove(tag.0, addr);
        self.arena.set_u32(addr, CELL_LEN_AT, DEAD);
    }

    fn chain_key(&self, place: &[u8]) -> ChainKey {
        let (namespace, token) = place_namespace_token(place);
        (namespace, vnode_of(token, self.config.vnodes), self.part_of(namespace, token))
    }

    /// The part of its vnode that a token belongs to. Parts are in token order.
    fn part_of(&self, namespace: NamespaceId, token: Token) -> u8 {
        let below_vnode = token << self.config.vnodes.trailing_zeros();
        if !is_of_database(namespace) { 0 } else { (below_vnode >> (Token::BITS - u8::BITS)) as u8 }
    }

    /// The cell at a place and the newest log record that touched it.
    #[inline(always)]
    pub fn get(&self, place: &[u8]) -> Option<(Record<'_>, Seq)> {
        let (bytes, seq) = self.get_encoded(place)?;
        Some((parse_cell(bytes).expect("a cell that was encoded here"), seq))
    }

    fn get_encoded(&self, place: &[u8]) -> Option<(&[u8], Seq)> {
        let addr = self.find(self.tag(place), place)?;
        Some((self.arena.cell_bytes(addr), self.arena.seq(addr)))
    }

    /// All memory it holds, garbage and indexes included.
    pub(crate) fn bytes(&self) -> usize {
        self.arena.reserved_bytes
            + self.index.bytes()
            + self.deadlines.len() * DEADLINE_BYTES
            + self.chains.bytes()
            + self.orders_bytes.get()
    }

    /// Bytes of places and cells that a flush would write.
    pub(crate) fn live_bytes(&self) -> usize {
        self.live_bytes
    }

    /// Entries that a flush would write.
    pub(crate) fn len(&self) -> usize {
        self.entries
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries == 0
    }

    /// How many values without a deadline were replaced by another such value since the last call, and the oldest replaced version.
    pub(crate) fn take_replaced(&mut self) -> (usize, Version) {
        std::mem::replace(&mut self.replaced, (0, Version::MAX))
    }

    /// Extends the range of covered log records, even by one without cells. A flush releases the log up to the end of that range.
    pub(crate) fn cover(&mut self, seq: Seq) {
        self.seqs = Some(self.seqs.map_or((seq, seq), |(first, last)| (first.min(seq), last.max(seq))));
    }

    /// The first and last log record that it covers.
    pub(crate) fn seqs(&self) -> Option<(Seq, Seq)> {
        self.seqs
    }

    /// The oldest and newest version ever put into a vnode of a namespace. Compactions ask this for each tombstone.
    pub(crate) fn version_bounds(&self, namespace: NamespaceId, vnode: u32) -> Option<(Version, Version)> {
        self.chains.version_bounds(namespace, vnode)
    }

    /// The entries of one vnode of a namespace in order of places, from the encoded place `from` on. They end before `to`, if given. Each
    /// comes with the newest log record that touched it.
    pub(crate) fn entries_between(
        &self,
        namespace: NamespaceId,
        vnode: u32,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> impl Iterator<Item = (&[u8], &[u8], Seq)> {
        let start = (from.len() >= PLACE_HEADER_BYTES).then(|| place_namespace_token(from));
        let first =
            start.filter(|_| from >= &self.vnode_start(namespace, vnode)[..]).map_or(0, |(_, token)| self.part_of(namespace, token));
        let is_before = move |entry: &Ordered| match start.filter(|start| *start != (namespace, entry.token)) {
            Some(start) => (namespace, entry.token) < start,
            None => self.arena.place(entry.addr) < from,
        };
        let entries = self.chains.parts(namespace, vnode).starting_at(first).flat_map(move |part| {
            let order = self.kept_order((namespace, vnode, part));
            self.entries_of(order.entries.partition_point(is_before), order)
        });
        entries.take_while(move |(place, ..)| to.is_none_or(|to| *place < to))
    }

    /// The living entries of an order, from an index on.
    fn entries_of(&self, first: usize, order: Rc<Order>) -> impl Iterator<Item = (&[u8], &[u8], Seq)> {
        let load = |entry: &Ordered| self.arena.at(entry.addr).chunks(LINE_BYTES).take(2).for_each(prefetch);
        order.entries[first..].iter().take(AHEAD).for_each(load);
        (first..order.entries.len()).filter_map(move |at| {
            order.entries.get(at + AHEAD).map(load);
            self.arena.entry(order.entries[at].addr)
        })
    }

    /// The order of a chain. It stays for the next scan.
    fn kept_order(&self, key: ChainKey) -> Rc<Order> {
        let (mut orders, len) = (self.orders.borrow_mut(), self.chains.len(key));
        if len == 0 {
            return Rc::default();
        }
        let order = orders.entry(key).or_default();
        if order.covered < len {
            let before = order.bytes();
            self.complete(key, Rc::make_mut(order));
            self.orders_bytes.update(|bytes| bytes + order.bytes() - before);
        }
        order.clone()
    }

    /// Sorts the new entries of a chain into its order.
    fn complete(&self, key: ChainKey, order: &mut Order) {
        let (old, new) = (order.entries.len(), self.living(key, order.covered));
        #[cfg(test)]
        self.sorted_entries.update(|sorted| sorted + new.len());
        order.covered = self.chains.len(key);
        order.entries.reserve_exact(new.len());
        order.entries.extend(new.into_iter().map(|addr| Ordered { token: place_namespace_token(self.arena.place(addr)).1, addr }));
        let by_place =
            |a: &Ordered, b: &Ordered| { a.token }.cmp(&{ b.token }).then_with(|| self.arena.place(a.addr).cmp(self.arena.place(b.addr)));
        order.entries[old..].sort_unstable_by(by_place);
        if old > 0 {
            // The stable sort finds both runs, and only merges them.
            order.entries.sort_by(by_place);
        }
    }

    fn vnode_start(&self, namespace: NamespaceId, vnode: u32) -> [u8; PLACE_HEADER_BYTES] {
        let mut start = [0; PLACE_HEADER_BYTES];
        start[..4].copy_from_slice(&namespace.to_be_bytes());
        start[4..].copy_from_slice(&(u64::from(vnode) << (Token::BITS - self.config.vnodes.trailing_zeros())).to_be_bytes());
        start
    }

    /// The vnodes that were written to. A vnode appears once for each of its namespaces.
    pub(crate) fn vnodes(&self) -> impl Iterator<Item = u32> {
        let mut all: Vec<(NamespaceId, u32)> = self.chains.keys().map(|(namespace, vnode, _)| (namespace, vnode)).collect();
        all.sort_unstable();
        all.dedup();
        all.into_iter().map(|(_, vnode)| vnode)
    }

    /// Everything, in order of places, for a flush. Sorts one vnode at a time.
    pub fn sorted(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.sorted_of(|_| true)
    }

    /// Like `sorted`, for the wanted vnodes only.
    pub(crate) fn sorted_of(&self, wanted: impl Fn(u32) -> bool) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut keys: Vec<_> = self.chains.keys().filter(|&(_, vnode, _)| wanted(vnode)).collect();
        keys.sort_unstable();
        keys.into_iter().flat_map(|key| {
            let mut order = Order::default();
            self.complete(key, &mut order);
            self.entries_of(0, Rc::new(order)).map(|(place, cell, _)| (place, cell))
        })
    }

    /// Everything, in any order, with the newest log record that touched it.
    #[cfg(test)]
    fn entries(&self) -> impl Iterator<Item = (&[u8], &[u8], Seq)> {
        let addrs = self.chains.keys().flat_map(|key| self.living(key, 0));
        addrs.map(|addr| (self.arena.place(addr), self.arena.cell_bytes(addr), self.arena.seq(addr)))
    }

    /// Addresses of the entries of a vnode that were not replaced, without the first `skipped` that came.
    fn living(&self, key: ChainKey, skipped: usize) -> Vec<Addr> {
        let addrs = self.chains.addrs(key, skipped);
        let lives = |at: &usize| {
            if let Some(ahead) = addrs.get(at + AHEAD) {
                prefetch(self.arena.at(*ahead));
            }
            !self.arena.is_dead(addrs[*at])
        };
        (0..addrs.len()).filter(lives).map(|at| addrs[at]).collect()
    }

    /// The next deadline of a cell here.
    pub(crate) fn next_deadline_ms(&self) -> Option<WallMs> {
        self.deadlines.first().map(|&(deadline_ms, _)| deadline_ms)
    }

    /// Pops the earliest deadline up to `now_ms`, or returns `None` if there is none. The cell becomes its remnant only if `is_newest`
    /// confirms that no table has a newer deadline. `is_newest` gets the place and the version of the deadline.
    pub(crate) fn pop_expired(&mut self, now_ms: WallMs, is_newest: impl FnOnce(&[u8], Version) -> bool) -> Option<Expired> {
        let Some(&(deadline_ms, addr)) = self.deadlines.first().filter(|(deadline_ms, _)| *deadline_ms <= now_ms) else {
            self.counted_ms = self.counted_ms.max(now_ms);
            return None;
        };
        self.deadlines.pop_first();
        let place = self.arena.place(addr);
        let cell = self.arena.cell(addr);
        let mut expired = Expired { place: place.to_vec(), deadline_ms, freed_bytes: 0 };
        if is_newest(place, cell.expiry.version) {
            let mut scratch = std::mem::take(&mut self.scratch);
            scratch.clear();
            put_cell(&mut scratch, &expired_form(cell));
            expired.freed_bytes = self.arena.cell_bytes(addr).len() - scratch.len();
            let seq = self.arena.seq(addr);
            self.arena.set_cell(addr, &scratch, seq);
            self.live_bytes -= expired.freed_bytes;
            self.scratch = scratch;
        }
        Some(expired)
    }

    /// `pop_expired` has taken every deadline up to this time.
    pub(crate) fn counted_ms(&self) -> WallMs {
        self.counted_ms
    }

    /// Takes over the chunks of a flushed memtable, if they are huge pages. It keeps at most as many spare chunks as that memtable had.
    pub(crate) fn inherit(&mut self, flushed: &mut Memtable) {
        let bytes = self.config.chunk_bytes;
        let chunks = &mut flushed.arena.chunks;
        let wanted = if bytes < HUGE_PAGE_BYTES { 0 } else { chunks.len().saturating_sub(self.arena.spare.len()) };
        let is_huge_page = |chunk: &mut Chunk| chunk.pages.len() == bytes;
        self.arena.spare.extend(chunks.extract_if(.., is_huge_page).take(wanted).map(|chunk| chunk.pages));
    }

    /// Creates an empty memtable that takes over this one's spare chunks.
    pub(crate) fn successor(&mut self) -> Memtable {
        let mut next = Memtable::new(self.config);
        next.arena.spare = std::mem::take(&mut self.arena.spare);
        next
    }

    pub(crate) fn spare_chunks(&self) -> usize {
        self.arena.spare.len()
    }

    /// Frees one spare chunk. Returns false if there was none.
    pub(crate) fn free_spare_chunk(&mut self) -> bool {
        self.arena.spare.pop().is_some()
    }

    /// Frees a piece of its memory; freeing all at once would take milliseconds. Returns false once nothing is left.
    pub(crate) fn dismantle(&mut self) -> bool {
        for _ in 0..DISMANTLED_TOGETHER {
            if self.deadlines.pop_first().is_none() {
                return self.arena.chunks.pop().is_some() || self.chains.dismantle();
            }
        }
        true
    }

    /// Removes the entries of a vnode of a namespace that were last written before log record `seq`.
    pub(crate) fn void_below(&mut self, namespace: NamespaceId, vnode: u32, seq: Seq) {
        let all = self.chains.parts(namespace, vnode).flat_map(|part| self.living((namespace, vnode, part), 0));
        let void: Vec<Addr> = all.filter(|&addr| self.arena.seq(addr) < seq).collect();
        for addr in void {
            self.kill(addr, self.tag(self.arena.place(addr)));
        }
    }

    /// Bytes of the arena that no living entry uses.
    #[cfg(test)]
    fn garbage_bytes(&self) -> usize {
        let used: usize = self.chains.keys().flat_map(|key| self.living(key, 0)).map(|addr| self.arena.entry_bytes(addr)).sum();
        self.arena.chunks.iter().map(|chunk| chunk.used).sum::<usize>() - used
    }
}

/// The deadline under which a cell is indexed. It is 0 for a tombstone or a cell without a deadline.
fn indexed_deadline(cell: &Record<'_>) -> WallMs {
    if cell.body == Body::Tombstone { 0 } else { cell.expiry.deadline_ms }
}

/// The remnant of an expired cell. A cell that has only a deadline stays, because the value that it hides is stored elsewhere.
pub(crate) fn expired_form(cell: Record<'_>) -> Record<'_> {
    if cell.body == Body::Silent { cell } else { cell.remnant() }
}

/// The oldest and the newest version of a cell's parts.
fn versions(cell: &Record<'_>) -> (Version, Version) {
    (oldest_part(cell), cell.newest())
}

/// The older of the versions of a cell's value and deadline. An unset part is ignored.
pub(crate) fn oldest_part(cell: &Record<'_>) -> Version {
    match (cell.version, cell.expiry.version) {
        (Version::ZERO, version) | (version, Version::ZERO) => version,
        (a, b) => a.min(b),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;
    use ringkv_base::record::token_of;
    use std::collections::BTreeMap;

    fn small() -> Memtable {
        Memtable::new(MemtableConfig { vnodes: 16, hash_seed: 7, chunk_bytes: 4096 })
    }

    fn place(namespace: NamespaceId, key: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        put_place(&mut out, namespace, token_of(key), key, Kind::Head, b"");
        out
    }

    fn encoded(cell: &Record<'_>) -> Vec<u8> {
        let mut out = Vec::new();
        put_cell(&mut out, cell);
        out
    }

    #[test]
    fn random_writes_in_any_order_of_versions_match_a_map_that_joins() {
        let mut prng = Prng::new(3);
        let mut memtable = small();
        let mut model: BTreeMap<Vec<u8>, (Vec<u8>, Seq)> = BTreeMap::new();
        for seq in 1..20_000u64 {
            let place = place(prng.below(2) as u32, format!("k{}", prng.below(700)).as_bytes());
            let mut payload = vec![0; if prng.one_in(500) { 9000 } else { prng.below(200) as usize }];
            prng.fill(&mut payload);
            let version = Version::put(prng.below(1000) + 1, 0);
            let cell = match prng.below(5) {
                0 => Record::tombstone(version),
                1 => Record::expire(version, prng.below(1000)),
                2 => Record::value(version, &payload).with_deadline(prng.below(1000)),
                _ => Record::value(version, &payload),
            };
            memtable.insert(&place, &cell, seq);
            let slot = model.entry(place.clone()).or_insert_with(|| (encoded(&cell), seq));
            let joined = encoded(&join(parse_cell(&slot.0).unwrap(), cell));
            *slot = (joined, seq);
            let (found, at) = memtable.get(&place).unwrap();
            assert_eq!((encoded(&found), at), *slot);
        }
        assert_eq!(memtable.len(), model.len());
        assert!(memtable.sorted().eq(model.iter().map(|(place, (cell, _))| (&place[..], &cell[..]))));
        assert_eq!(memtable.live_bytes(), model.iter().map(|(place, (cell, _))| place.len() + cell.len()).sum::<usize>());
        let deadlines = model.values().filter(|(cell, _)| {
            let cell = parse_cell(cell).unwrap();
            cell.expiry.deadline_ms != 0 && cell.body != Body::Tombstone
        });
        assert_eq!(memtable.deadlines.len(), deadlines.count());
        assert!(memtable.garbage_bytes() > 0 && memtable.bytes() > memtable.live_bytes());
        assert_eq!(memtable.seqs(), Some((1, 19_999)));
    }

    #[test]
    fn each_place_has_its_own_tag_whether_it_is_encoded_or_not() {
        let (memtable, mut tags) = (small(), BTreeSet::new());
        for key in [&b""[..], b"a", b"a\0b", b"a key of more than sixteen bytes"] {
            for (namespace, token) in [(1, 7), (2, 7), (1, 8)] {
                for (kind, element) in [(Kind::Head, &b""[..]), (Kind::Field, b""), (Kind::Field, b"f"), (Kind::Field, b"field")] {
                    let key = KeyRef { namespace, token, key };
                    let tag = memtable.tag(&key.place(kind, element));
                    assert_eq!(memtable.tag_of(key, kind, element, &mut Vec::new()), tag);
                    assert!(tags.insert(tag.0));
                }
            }
        }
    }

    #[test]
    fn a_place_that_is_cut_off_is_not_found() {
        let (mut memtable, place) = (small(), place(1, b"key"));
        memtable.insert(&place, &Record::value(Version::put(1, 0), b"v"), 1);
        assert!((0..place.len()).all(|len| memtable.get(&place[..len]).is_none()));
    }

    #[test]
    fn the_numbered_elements_of_one_key_spread_over_the_buckets() {
        let (memtable, key, mut buckets) = (small(), KeyRef { namespace: 1, token: 7, key: b"k" }, [0; 1024]);
        for number in 0..65_536_u32 {
            buckets[memtable.tag(&key.place(Kind::Field, &number.to_be_bytes())).0 as usize % 1024] += 1;
        }
        assert!(buckets.iter().all(|count| (24..=104).contains(count)), "five standard deviations around 64");
    }

    #[test]
    fn a_scan_of_a_vnode_gives_its_entries_in_order_from_a_cursor() {
        let mut memtable = small();
        let mut places: Vec<_> = (0..500).map(|n| place(1, format!("key {n}").as_bytes())).collect();
        for (seq, place) in places.iter().enumerate() {
            memtable.insert(place, &Record::value(Version::put(seq as u64 + 1, 0), b"v"), seq as u64);
        }
        places.sort();
        let of_vnode: Vec<_> = places.iter().filter(|place| vnode_of(place_namespace_token(place).1, 16) == 5).collect();
        assert!(of_vnode.len() > 10);
        let found: Vec<_> = memtable.entries_between(1, 5, of_vnode[3], None).map(|(place, ..)| place).collect();
        assert_eq!(found, of_vnode[3..]);
        assert_eq!(memtable.entries_between(2, 5, b"", None).count(), 0);
    }

    #[test]
    fn expiry_turns_exactly_what_is_due_into_remnants_in_order_of_deadlines() {
        let mut memtable = small();
        let payload = vec![7; 300];
        for n in 0..100u64 {
            let cell = Record::value(Version::put(n + 1, 0), &payload).with_deadline(1000 - n);
            memtable.insert(&place(1, &n.to_be_bytes()), &cell, n);
        }
        // A later deadline and a removed one are not due.
        memtable.insert(&place(1, &99u64.to_be_bytes()), &Record::expire(Version::put(500, 0), 5000), 200);
        memtable.insert(&place(1, &98u64.to_be_bytes()), &Record::expire(Version::put(500, 0), 0), 201);
        let due: Vec<_> = std::iter::from_fn(|| memtable.pop_expired(950, |_, _| true)).collect();
        assert_eq!(due.iter().map(|expired| expired.deadline_ms).collect::<Vec<_>>(), (903..=950).collect::<Vec<_>>());
        assert!(due.iter().all(|expired| expired.freed_bytes == 300));
        let (cell, seq) = memtable.get(&place(1, &60u64.to_be_bytes())).unwrap();
        assert!(!cell.is_live(0) && cell.version == Version::put(61, 0) && seq == 60);
        assert_eq!(memtable.next_deadline_ms(), Some(951));
    }

    #[test]
    fn chunks_of_a_flushed_memtable_are_used_again_and_show_nothing_of_it() {
        let fill = |memtable: &mut Memtable, byte: u8| {
            let value = [byte; 50_000];
            (0..100u64).for_each(|n| _ = memtable.insert(&place(1, &[byte, n as u8]), &Record::value(Version::put(1, 0), &value), n));
        };
        let mut first = Memtable::new(MemtableConfig { vnodes: 16, hash_seed: 7, chunk_bytes: HUGE_PAGE_BYTES });
        let [mut second, mut active] = [first.successor(), first.successor()];
        fill(&mut first, 1);
        fill(&mut second, 2);
        active.inherit(&mut first);
        active.inherit(&mut second);
        let mut next = active.successor();
        assert_eq!((active.spare_chunks(), next.spare_chunks()), (0, 3), "those of one memtable");
        fill(&mut next, 3);
        assert_eq!((next.spare_chunks(), next.len()), (0, 100));
        assert!(next.entries().all(|(_, cell, _)| cell == encoded(&Record::value(Version::put(1, 0), &[3; 50_000]))));
    }

    #[test]
    fn what_lies_below_a_drop_is_void_and_what_lies_above_stays() {
        let mut memtable = small();
        for n in 0..200u64 {
            memtable.insert(&place(1, &n.to_be_bytes()), &Record::value(Version::put(1, 0), b"v").with_deadline(9), n);
        }
        (0..16).for_each(|vnode| memtable.void_below(1, vnode, 150));
        assert_eq!(memtable.len(), 50);
        assert!(memtable.get(&place(1, &149u64.to_be_bytes())).is_none());
        assert!(memtable.get(&place(1, &150u64.to_be_bytes())).is_some());
        assert_eq!(memtable.deadlines.len(), 50);
    }
}
