//! A core's cache of single cells: what a get asks first.
//!
//! Entries lie one behind another in chunks of a log, so a cell costs its bytes, 8 of header and some 8 of index, and a hit touches one
//! line of the index and the entry. The index is set-associative: a bucket is one cache line of twelve (tag, address) pairs, and what
//! finds no place in its bucket or the neighbour replaces another entry, so it never grows, never rehashes, and keys chosen to collide
//! cost only each other.
//!
//! Eviction is S3-FIFO (Yang et al., "FIFO queues are all you need for cache eviction", SOSP 2023): a small log through which newcomers
//! pass, a main log for what was asked for again, and ghosts: fingerprints of what left the small log lately. The oldest chunk of a log
//! is looked through entry by entry as room is needed: what was used is copied to the front of the main log, the rest is forgotten. An
//! entry is alive while the index names its address.

use crate::format::{PLACE_HEADER_BYTES, parse_cell, place_namespace_token};
use crate::memory::budget::SHRINK_BYTES;
use crate::memory::cache::CacheStats;
use ringkv_base::prefetch::prefetch;
use ringkv_base::record::{Kind, NamespaceId, Record, Token, vnode_of};
use ringkv_io::memory::pages::{HUGE_PAGE_BYTES, Pages};
use std::cell::RefCell;
use std::collections::VecDeque;

/// The small log's share of the budget: 1 / this.
const SMALL_SHARE: usize = 10;
const USES_MAX: u16 = 3;
/// More uses than this in the small log lead to the main one.
const USES_TO_STAY: u16 = 1;
/// Entries of the main log that are kept a call, so that one insertion does not turn the whole of it.
const KEPT_MAX: usize = 64;

/// Words of a bucket: 3 of tags, four a word; 12 addresses; how many of its entries lie with the neighbour.
const BUCKET_WORDS: usize = 16;
const SLOTS: usize = 12;
const ADDRS: usize = 3;
const SPILLED: usize = 15;
const LINE_BYTES: usize = 64;
/// The index is made for entries of this size: with larger ones it has room to spare, with smaller ones it is what bounds their number.
const ENTRY_BYTES_USUAL: usize = 144;
/// With so many entries for each huge page of the index, all of its pages are likely to be in use.
const WARM_ENTRIES: usize = 8;

/// hash u32 | tail length u16, its two top bits the uses | cell length u16 | tail | cell. The tail is the place of a head without what all
/// heads have at their end and what follows from the rest: namespace (a byte; `NAMESPACE_LONG` and four where it is not so small) | key.
const HEADER_BYTES: usize = 8;
const NAMESPACE_LONG: u8 = u8::MAX;
/// The end of a head's place: the key's end, the kind, no element. Only heads are kept.
const HEAD_END: [u8; 3] = [0, 1, Kind::Head as u8];
const USES_SHIFT: u32 = 14;
const TAIL_BYTES_MAX: usize = (1 << USES_SHIFT) - 1;
const UNIT_BYTES: usize = 4;
const CHUNK_BYTES_MAX: usize = 256 * 1024;
const CHUNK_BYTES_MIN: usize = 1024;

/// What both logs hold at most, so that addresses suffice.
const LOG_BYTES_MAX: usize = u32::MAX as usize * UNIT_BYTES - CHUNKS_OPEN * CHUNK_BYTES_MAX;
/// Chunks beyond what the bytes in the logs fill: the newest and the oldest of each may be partly empty, and one is being filled.
const CHUNKS_OPEN: usize = 6;

/// A log of chunks, oldest first.
#[derive(Debug, Default)]
struct Log {
    chunks: VecDeque<u32>,
    /// Bytes used of the newest chunk.
    head: usize,
    /// Bytes looked through of the oldest one.
    tail: usize,
    /// Bytes between tail and head.
    bytes: usize,
}

#[derive(Debug)]
struct State {
    /// Buckets, each on a cache line of its own.
    lines: Pages,
    buckets: u32,
    ghosts: Vec<u16>,
    /// The chunks of both logs; memory of the host where they were used.
    log: Pages,
    /// How many were.
    chunks: u32,
    free: Vec<u32>,
    /// So many of the first free chunks were given back to the host.
    released: usize,
    /// The largest budget that the index and the logs are made for.
    capacity_bytes: usize,
    chunk_bytes: usize,
    small: Log,
    main: Log,
    /// Bytes that both logs may hold.
    log_bytes_max: usize,
    entries: usize,
    /// The bytes of those entries. The logs also hold dead ones.
    live_bytes: usize,
    scratch: Vec<u8>,
    stats: CacheStats,
}

/// See the module.
#[derive(Debug)]
pub struct CellCache {
    state: RefCell<State>,
    seed: u64,
    /// How often each vnode was forgotten. It is part of each hash, so older entries are not found again. Empty until one is.
    generations: RefCell<Vec<u8>>,
}

/// A place's hash, for `prefetch_index`, `prefetch_entry` and `get`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CellHash(u32);

impl CellHash {
    /// Of bits that do not choose the bucket. Never 0, which marks an empty slot.
    fn tag(self) -> u8 {
        (self.0 as u8).max(1)
    }

    /// What a ghost remembers. Never 0.
    fn ghost(self) -> u16 {
        (self.0 as u16).max(1)
    }

    /// One of `count` places, by the upper bits.
    fn of(self, count: usize) -> usize {
        ((u64::from(self.0) * count as u64) >> 32) as usize
    }
}

impl CellCache {
    /// An empty cache of at most `budget_bytes`, its index included.
    pub fn new(budget_bytes: usize, seed: u64) -> CellCache {
        CellCache { state: State::new(budget_bytes).into(), seed, generations: RefCell::default() }
    }

    /// The hash of any place of a key. Made of the token, which clients can choose to collide: that costs them the cache, nobody else.
    #[inline]
    pub fn hash(&self, namespace: NamespaceId, token: Token) -> CellHash {
        let mixed = u128::from(token ^ self.seed ^ u64::from(namespace).rotate_left(40)) * 0x9FB2_1C65_1E98_DF25_u128;
        let generations = self.generations.borrow();
        let generation = if generations.is_empty() { 0 } else { generations[vnode_of(token, generations.len() as u32) as usize] };
        CellHash((mixed >> 64) as u32 ^ mixed as u32 ^ u32::from(generation))
    }

    #[inline]
    fn hash_of(&self, place: &[u8]) -> CellHash {
        let (namespace, token) = place_namespace_token(place);
        self.hash(namespace, token)
    }

    /// Begins to load the index's line.
    #[inline]
    pub fn prefetch_index(&self, hash: CellHash) {
        let state = self.state.borrow();
        if state.entries > 0 {
            prefetch(state.bucket(state.home(hash)));
        }
    }

    /// Begins to load the entry, once the index's line is there. False: there is none, as far as the index tells.
    #[inline]
    pub fn prefetch_entry(&self, hash: CellHash) -> bool {
        let state = self.state.borrow();
        if state.entries == 0 {
            return false;
        }
        let home = state.home(hash);
        let likely = |bucket| slots_with(bucket, hash.tag()).next().map(|slot| bucket[ADDRS + slot]);
        let spilled = || if state.bucket(home)[SPILLED] == 0 { None } else { likely(state.bucket(home ^ 1)) };
        let Some(addr) = likely(state.bucket(home)).or_else(spilled) else { return false };
        let entry = state.entry(addr);
        prefetch(entry);
        // Key and a small value reach over two or three lines more, by where the entry begins in its first.
        for at in [LINE_BYTES, 2 * LINE_BYTES, ENTRY_BYTES_USUAL - UNIT_BYTES] {
            entry.get(at..).inspect(|next| prefetch(next));
        }
        true
    }

    /// The cell at `place`, given to `f`; it counts as used.
    #[inline]
    pub fn with<R>(&self, place: &[u8], f: impl FnOnce(&Record<'_>) -> R) -> Option<R> {
        let tail = Tail::of(place)?;
        let mut state = self.state.borrow_mut();
        let state = &mut *state;
        let Some((_, _, addr)) = (if state.entries == 0 { None } else { state.find(self.hash_of(place), tail) }) else {
            state.stats.misses += 1;
            return None;
        };
        state.stats.hits += 1;
        let entry = &mut state.log[addr as usize * UNIT_BYTES..];
        let word = u16_at(entry, 4);
        if word >> USES_SHIFT < USES_MAX {
            entry[4..6].copy_from_slice(&(word + (1 << USES_SHIFT)).to_le_bytes());
        }
        let (_, cell) = parts(entry);
        Some(f(&parse_cell(cell).expect("a cell that was encoded here")))
    }

    /// Puts the encoded cell of a head in, in place of an older one. False: it is not taken, since it is large against the cache or
    /// another kind of cell.
    pub fn insert(&self, place: &[u8], cell: &[u8]) -> bool {
        let hash = self.hash_of(place);
        let Some(tail) = Tail::of(place) else { return false };
        let mut state = self.state.borrow_mut();
        let state = &mut *state;
        state.remove(hash, tail);
        if cell.len() > state.cell_bytes_max(tail) {
            return false;
        }
        let tail_bytes = tail.len();
        let bytes = (HEADER_BYTES + tail_bytes + cell.len()).next_multiple_of(UNIT_BYTES);
        // Only newcomers of the main log push its dead entries out.
        let is_known = state.forget_ghost(hash) || state.is_full() && state.is_sparse();
        state.make_room(bytes);
        let addr = state.reserve(is_known, bytes);
        let entry = &mut state.log[addr as usize * UNIT_BYTES..][..bytes];
        entry[..4].copy_from_slice(&hash.0.to_le_bytes());
        entry[4..6].copy_from_slice(&(tail_bytes as u16).to_le_bytes());
        entry[6..8].copy_from_slice(&(cell.len() as u16).to_le_bytes());
        tail.write(&mut entry[HEADER_BYTES..HEADER_BYTES + tail_bytes]);
        entry[HEADER_BYTES + tail_bytes..][..cell.len()].copy_from_slice(cell);
        state.add(hash, addr);
        state.live_bytes += bytes;
        state.stats.insertions += 1;
        true
    }

    /// Encoded cells of `place` up to this length are taken; 0 where none is.
    pub(crate) fn cell_bytes_max(&self, place: &[u8]) -> usize {
        Tail::of(place).map_or(0, |tail| self.state.borrow().cell_bytes_max(tail))
    }

    /// Whether another cell takes unused memory, or mostly that of dead entries.
    pub(crate) fn has_room(&self) -> bool {
        let state = self.state.borrow();
        !state.is_full() || state.is_sparse()
    }

    /// Whether an insertion is likely to touch a new huge page of the index. The kernel takes up to milliseconds to zero one.
    pub(crate) fn is_cold(&self) -> bool {
        let state = self.state.borrow();
        state.entries < state.lines.len() / HUGE_PAGE_BYTES * WARM_ENTRIES
    }

    /// Takes one entry out.
    #[inline]
    pub(crate) fn remove(&self, place: &[u8]) {
        if let Some(tail) = Tail::of(place) {
            self.state.borrow_mut().remove(self.hash_of(place), tail);
        }
    }

    /// Takes an entry out because the memtable has a newer cell. If it was in use, it leaves a ghost.
    #[inline]
    pub(crate) fn overwritten(&self, place: &[u8]) {
        let (hash, mut state) = (self.hash_of(place), self.state.borrow_mut());
        if let Some((number, slot, addr)) = Tail::of(place).and_then(|tail| state.find(hash, tail)) {
            if u16_at(state.entry(addr), 4) >> USES_SHIFT > 0 {
                state.leave_ghost(hash);
            }
            let home = state.home(hash);
            state.clear_slot(home, number, slot);
        }
    }

    /// Whether a key was here lately, and is likely to be read again.
    pub(crate) fn has_ghost(&self, hash: CellHash) -> bool {
        let state = self.state.borrow();
        state.stats.hits > 0 && state.ghosts[state.ghost_at(hash)] == hash.ghost()
    }

    /// Shows the hash, namespace and escaped key of the entries in one bucket of the index that were used more than once. False: there is
    /// no such bucket.
    pub(crate) fn show_hot(&self, bucket: usize, mut show: impl FnMut(CellHash, NamespaceId, &[u8])) -> bool {
        let state = self.state.borrow();
        if state.entries == 0 || bucket >= state.buckets as usize {
            return false;
        }
        let bucket = state.bucket(bucket as u32);
        let entries = (0..SLOTS).filter(|slot| bucket[slot / 4].to_le_bytes()[slot % 4] != 0).map(|slot| state.entry(bucket[ADDRS + slot]));
        for entry in entries.filter(|entry| u16_at(entry, 4) >> USES_SHIFT > USES_TO_STAY) {
            match *parts(entry).0 {
                [NAMESPACE_LONG, a, b, c, d, ref key @ ..] => show(hash_at(entry), u32::from_be_bytes([a, b, c, d]), key),
                [namespace, ref key @ ..] => show(hash_at(entry), namespace.into(), key),
                [] => {}
            }
        }
        true
    }

    /// Hides all entries of one of `vnodes` vnodes. Newcomers push them out.
    pub(crate) fn forget_vnode(&self, vnode: u32, vnodes: u32) {
        let mut generations = self.generations.borrow_mut();
        generations.resize(vnodes as usize, 0);
        if let Some(next) = generations[vnode as usize].checked_add(1) {
            generations[vnode as usize] = next;
        } else {
            generations.clear();
            self.clear();
        }
    }

    /// Takes everything out.
    pub(crate) fn clear(&self) {
        let mut state = self.state.borrow_mut();
        let capacity_bytes = state.capacity_bytes;
        state.renew(capacity_bytes);
    }

    /// Moves the budget a step towards `bytes`. Returns whether it is there. Growth beyond the capacity empties the cache, so it is rare.
    pub(crate) fn step_budget(&self, bytes: usize) -> bool {
        let state = &mut *self.state.borrow_mut();
        if bytes > state.capacity_bytes + state.capacity_bytes / 2 {
            state.renew(2 * bytes);
        }
        let used = state.small.bytes + state.main.bytes;
        let least = used.checked_sub(SHRINK_BYTES).map_or(0, |left| left + state.overhead_bytes());
        let before = state.log_bytes_max;
        state.set_budget(bytes.max(least));
        if state.log_bytes_max == 0 && state.chunks > 0 {
            state.renew(state.capacity_bytes);
        } else if state.log_bytes_max < before {
            state.make_room(0);
            for chunk in &state.free[std::mem::replace(&mut state.released, state.free.len())..] {
                state.log.release(*chunk as usize * state.chunk_bytes..(*chunk as usize + 1) * state.chunk_bytes);
            }
        }
        bytes >= least
    }

    /// With a budget of only this, the cache holds nothing.
    pub(crate) fn overhead_bytes(&self) -> usize {
        self.state.borrow().overhead_bytes()
    }

    /// What the cache takes while it is empty.
    pub(crate) fn index_bytes(&self) -> usize {
        self.state.borrow().stats.bytes
    }

    /// Counters since the start, and the state now.
    pub(crate) fn stats(&self) -> CacheStats {
        let state = self.state.borrow();
        let chunks = (state.chunks as usize - state.released) * state.chunk_bytes;
        CacheStats { entries: state.entries, bytes: state.stats.bytes + chunks, ..state.stats }
    }
}

/// What an entry keeps of a head's place.
#[derive(Clone, Copy)]
struct Tail<'a> {
    namespace: [u8; 4],
    key: &'a [u8],
}

impl<'a> Tail<'a> {
    /// None: not a head's place.
    #[inline]
    fn of(place: &'a [u8]) -> Option<Tail<'a>> {
        let key = place.get(PLACE_HEADER_BYTES..)?.strip_suffix(&HEAD_END)?;
        Some(Tail { namespace: *place.first_chunk()?, key })
    }

    #[inline]
    fn is_short(self) -> bool {
        self.namespace[..3] == [0; 3] && self.namespace[3] != NAMESPACE_LONG
    }

    fn len(self) -> usize {
        (if self.is_short() { 1 } else { 5 }) + self.key.len()
    }

    fn write(self, out: &mut [u8]) {
        let key_at = out.len() - self.key.len();
        out[key_at..].copy_from_slice(self.key);
        if self.is_short() {
            out[0] = self.namespace[3];
        } else {
            out[0] = NAMESPACE_LONG;
            out[1..5].copy_from_slice(&self.namespace);
        }
    }

    #[inline]
    fn is(self, tail: &[u8]) -> bool {
        if self.is_short() {
            tail.len() == 1 + self.key.len() && tail[0] == self.namespace[3] && tail[1..] == *self.key
        } else {
            tail.len() == 5 + self.key.len() && tail[0] == NAMESPACE_LONG && tail[1..5] == self.namespace && tail[5..] == *self.key
        }
    }
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes([bytes[at], bytes[at + 1]])
}

/// Tail and cell of an entry.
#[inline]
fn parts(entry: &[u8]) -> (&[u8], &[u8]) {
    let (tail, cell) = (usize::from(u16_at(entry, 4)) & TAIL_BYTES_MAX, usize::from(u16_at(entry, 6)));
    entry[HEADER_BYTES..HEADER_BYTES + tail + cell].split_at(tail)
}

fn hash_at(entry: &[u8]) -> CellHash {
    CellHash(u32::from_le_bytes([entry[0], entry[1], entry[2], entry[3]]))
}

fn entry_bytes(entry: &[u8]) -> usize {
    let (tail, cell) = (usize::from(u16_at(entry, 4)) & TAIL_BYTES_MAX, usize::from(u16_at(entry, 6)));
    (HEADER_BYTES + tail + cell).next_multiple_of(UNIT_BYTES)
}

/// The slots that have a tag, in order. All tags are compared at once: a loop over them would end in a mispredicted branch.
#[inline]
fn slots_with(bucket: &[u32; BUCKET_WORDS], tag: u8) -> impl Iterator<Item = usize> + use<> {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    const LOW_BITS: u64 = 0x7F * ONES;
    /// Moves the lowest bit of each byte into the top byte.
    const GATHER: u64 = 0x0102_0408_1020_4080;
    let equal = |tags: u64| {
        let differing = tags ^ (u64::from(tag) * ONES);
        let zero_bytes = !(((differing & LOW_BITS) + LOW_BITS) | differing | LOW_BITS);
        (zero_bytes >> 7).wrapping_mul(GATHER) >> 56
    };
    let mut slots = (equal(u64::from(bucket[0]) | u64::from(bucket[1]) << 32) | equal(bucket[2].into()) << 8) & ((1 << SLOTS) - 1);
    std::iter::from_fn(move || {
        let slot = (slots != 0).then(|| slots.trailing_zeros() as usize)?;
        slots &= slots - 1;
        Some(slot)
    })
}

fn set_slot(bucket: &mut [u32; BUCKET_WORDS], slot: usize, tag: u8, addr: u32) {
    let shift = slot % 4 * 8;
    bucket[slot / 4] = bucket[slot / 4] & !(0xFF << shift) | u32::from(tag) << shift;
    bucket[ADDRS + slot] = addr;
}

impl State {
    fn new(budget_bytes: usize) -> State {
        // Even, so that each has a neighbour.
        let buckets = (budget_bytes / ENTRY_BYTES_USUAL / (SLOTS - 2)).next_multiple_of(2).max(2);
        let lines = Pages::new(buckets * LINE_BYTES);
        let ghosts = vec![0u16; buckets * SLOTS / 2];
        let index_bytes = lines.len() + ghosts.len() * 2;
        let chunk_bytes = (budget_bytes / 256).clamp(CHUNK_BYTES_MIN, CHUNK_BYTES_MAX).next_power_of_two().min(CHUNK_BYTES_MAX);
        // Each log's newest and oldest chunk may be partly empty.
        let log_bytes_max = budget_bytes.saturating_sub(index_bytes + 4 * chunk_bytes).min(LOG_BYTES_MAX);
        State {
            lines,
            buckets: buckets as u32,
            ghosts,
            log: Pages::new((log_bytes_max / chunk_bytes + CHUNKS_OPEN) * chunk_bytes),
            chunks: 0,
            free: Vec::new(),
            released: 0,
            capacity_bytes: budget_bytes,
            chunk_bytes,
            small: Log::default(),
            main: Log::default(),
            log_bytes_max,
            entries: 0,
            live_bytes: 0,
            scratch: Vec::new(),
            stats: CacheStats { budget_bytes, bytes: index_bytes, ..CacheStats::default() },
        }
    }

    fn index_bytes(&self) -> usize {
        self.lines.len() + self.ghosts.len() * 2
    }

    fn overhead_bytes(&self) -> usize {
        self.index_bytes() + 4 * self.chunk_bytes
    }

    fn set_budget(&mut self, bytes: usize) {
        self.stats.budget_bytes = bytes.min(self.capacity_bytes);
        self.log_bytes_max = self.stats.budget_bytes.saturating_sub(self.overhead_bytes()).min(LOG_BYTES_MAX);
        // An index that is never touched takes no memory.
        self.stats.bytes = if self.log_bytes_max == 0 { 0 } else { self.index_bytes() };
    }

    /// Drops all entries, and keeps the counters and the budget.
    fn renew(&mut self, capacity_bytes: usize) {
        *self = State { stats: self.stats, ..State::new(capacity_bytes) };
        self.set_budget(self.stats.budget_bytes);
    }

    fn is_full(&self) -> bool {
        self.small.bytes + self.main.bytes + self.chunk_bytes > self.log_bytes_max
    }

    /// Whether the live entries leave a quarter of the logs and of the index unused.
    fn is_sparse(&self) -> bool {
        self.live_bytes < self.log_bytes_max / 4 * 3 && self.entries < self.buckets as usize * SLOTS / 4 * 3
    }

    /// See `CellCache::cell_bytes_max`.
    fn cell_bytes_max(&self, tail: Tail<'_>) -> usize {
        let entry_bytes_max = (self.chunk_bytes / 4).min(self.log_bytes_max) / UNIT_BYTES * UNIT_BYTES;
        match tail.len() {
            tail_bytes if tail_bytes > TAIL_BYTES_MAX => 0,
            tail_bytes => entry_bytes_max.saturating_sub(HEADER_BYTES + tail_bytes).min(usize::from(u16::MAX)),
        }
    }

    #[inline]
    fn home(&self, hash: CellHash) -> u32 {
        hash.of(self.buckets as usize) as u32
    }

    #[inline]
    fn bucket(&self, number: u32) -> &[u32; BUCKET_WORDS] {
        let at = number as usize * BUCKET_WORDS;
        self.lines.words()[at..at + BUCKET_WORDS].try_into().expect("so many words")
    }

    fn bucket_mut(&mut self, number: u32) -> &mut [u32; BUCKET_WORDS] {
        let at = number as usize * BUCKET_WORDS;
        (&mut self.lines.words_mut()[at..at + BUCKET_WORDS]).try_into().expect("so many words")
    }

    /// From an entry on.
    #[inline]
    fn entry(&self, addr: u32) -> &[u8] {
        &self.log[addr as usize * UNIT_BYTES..]
    }

    #[inline]
    fn is_at(&self, addr: u32, hash: CellHash, tail: Tail<'_>) -> bool {
        let entry = self.entry(addr);
        hash_at(entry) == hash && tail.is(parts(entry).0)
    }

    /// Bucket, slot and address of a place.
    #[inline]
    fn find(&self, hash: CellHash, tail: Tail<'_>) -> Option<(u32, usize, u32)> {
        // While all data fits into the memtable, the index need not be touched.
        if self.entries == 0 {
            return None;
        }
        let home = self.home(hash);
        let bucket = self.bucket(home);
        let found = self.find_in(home, hash, tail);
        if found.is_some() || bucket[SPILLED] == 0 { found } else { self.find_in(home ^ 1, hash, tail) }
    }

    #[inline]
    fn find_in(&self, number: u32, hash: CellHash, tail: Tail<'_>) -> Option<(u32, usize, u32)> {
        let bucket = self.bucket(number);
        let is_here = |&slot: &usize| self.is_at(bucket[ADDRS + slot], hash, tail);
        slots_with(bucket, hash.tag()).find(is_here).map(|slot| (number, slot, bucket[ADDRS + slot]))
    }

    /// Bucket and slot that name an address.
    fn find_addr(&self, hash: CellHash, addr: u32) -> Option<(u32, usize)> {
        let home = self.home(hash);
        let in_bucket = |number: u32| {
            let bucket = self.bucket(number);
            slots_with(bucket, hash.tag()).find(|&slot| bucket[ADDRS + slot] == addr).map(|slot| (number, slot))
        };
        in_bucket(home).or_else(|| if self.bucket(home)[SPILLED] == 0 { None } else { in_bucket(home ^ 1) })
    }

    fn remove(&mut self, hash: CellHash, tail: Tail<'_>) {
        if let Some((number, slot, _)) = self.find(hash, tail) {
            self.clear_slot(self.home(hash), number, slot);
        }
    }

    fn clear_slot(&mut self, home: u32, number: u32, slot: usize) {
        self.live_bytes -= entry_bytes(self.entry(self.bucket(number)[ADDRS + slot]));
        set_slot(self.bucket_mut(number), slot, 0, 0);
        if number != home {
            self.bucket_mut(home)[SPILLED] -= 1;
        }
        self.entries -= 1;
    }

    /// Names an address in the index; where both buckets are full, in place of another entry.
    fn add(&mut self, hash: CellHash, addr: u32) {
        let home = self.home(hash);
        let free = |state: &State, number| slots_with(state.bucket(number), 0).next();
        let slot = free(self, home).map(|slot| (home, slot)).or_else(|| free(self, home ^ 1).map(|slot| (home ^ 1, slot)));
        let (number, slot) = slot.unwrap_or_else(|| {
            // The least used, from anywhere on: what a scan brings does not push out what is asked for again and again.
            let from = hash.0 as usize / 256;
            let uses = |&slot: &usize| u16_at(self.entry(self.bucket(home)[ADDRS + slot]), 4) >> USES_SHIFT;
            let victim = (0..SLOTS).map(|step| (from + step) % SLOTS).min_by_key(uses).expect("a bucket has slots");
            let its_home = self.home(hash_at(self.entry(self.bucket(home)[ADDRS + victim])));
            self.clear_slot(its_home, home, victim);
            self.stats.evictions += 1;
            (home, victim)
        });
        set_slot(self.bucket_mut(number), slot, hash.tag(), addr);
        if number != home {
            self.bucket_mut(home)[SPILLED] += 1;
        }
        self.entries += 1;
    }

    fn ghost_at(&self, hash: CellHash) -> usize {
        CellHash(hash.0.wrapping_mul(0x9E37_79B1)).of(self.ghosts.len())
    }

    fn leave_ghost(&mut self, hash: CellHash) {
        let at = self.ghost_at(hash);
        self.ghosts[at] = hash.ghost();
    }

    fn forget_ghost(&mut self, hash: CellHash) -> bool {
        let at = self.ghost_at(hash);
        let is_known = self.ghosts[at] == hash.ghost();
        if is_known {
            self.ghosts[at] = 0;
        }
        is_known
    }

    /// The address of room in the main log, or in the small one.
    fn reserve(&mut self, in_main: bool, bytes: usize) -> u32 {
        let log = if in_main { &mut self.main } else { &mut self.small };
        if log.chunks.is_empty() || log.head + bytes > self.chunk_bytes {
            if let Some(&full) = log.chunks.back() {
                // Zeros up to the chunk's end: whoever looks through it stops there.
                let start = full as usize * self.chunk_bytes;
                self.log[start + log.head..start + self.chunk_bytes].fill(0);
                log.bytes += self.chunk_bytes - log.head;
            }
            let chunk = self.free.pop().unwrap_or_else(|| {
                self.chunks += 1;
                self.chunks - 1
            });
            self.released = self.released.min(self.free.len());
            log.chunks.push_back(chunk);
            log.head = 0;
        }
        let chunk = *log.chunks.back().expect("there is one now") as usize;
        let offset = log.head;
        log.head += bytes;
        log.bytes += bytes;
        ((chunk * self.chunk_bytes + offset) / UNIT_BYTES) as u32
    }

    fn make_room(&mut self, bytes: usize) {
        let mut kept = 0;
        while self.small.bytes + self.main.bytes + bytes > self.log_bytes_max && self.look_at_oldest(&mut kept) {}
    }

    /// Looks at the oldest entry of the log that has more than its share: it goes, or is kept in the main log. False: both are empty.
    fn look_at_oldest(&mut self, kept: &mut usize) -> bool {
        let from_small = self.main.bytes == 0 || self.small.bytes > self.log_bytes_max / SMALL_SHARE;
        let log = if from_small { &mut self.small } else { &mut self.main };
        let Some(&chunk) = log.chunks.front() else { return false };
        let is_newest = log.chunks.len() == 1;
        let end = if is_newest { log.head } else { self.chunk_bytes };
        let start = chunk as usize * self.chunk_bytes;
        let entry = &self.log[start + log.tail.min(end)..start + end];
        if entry.len() < HEADER_BYTES || parts(entry).0.is_empty() {
            // The chunk's end.
            log.bytes -= end - log.tail;
            log.tail = 0;
            log.chunks.pop_front();
            if is_newest {
                log.head = 0;
            }
            self.free.push(chunk);
            return true;
        }
        let (bytes, hash) = (entry_bytes(entry), hash_at(entry));
        let uses = u16_at(entry, 4) >> USES_SHIFT;
        let addr = ((start + log.tail) / UNIT_BYTES) as u32;
        log.tail += bytes;
        log.bytes -= bytes;
        let Some((number, slot)) = self.find_addr(hash, addr) else { return true };
        let stays = if from_small { uses > USES_TO_STAY } else { uses > 0 && *kept < KEPT_MAX };
        if stays {
            *kept += usize::from(!from_small);
            self.keep(addr, bytes, if from_small { 0 } else { uses - 1 }, (number, slot));
        } else {
            self.clear_slot(self.home(hash), number, slot);
            self.stats.evictions += 1;
            if from_small {
                self.leave_ghost(hash);
            }
        }
        true
    }

    /// Copies an entry to the front of the main log.
    fn keep(&mut self, addr: u32, bytes: usize, uses: u16, (number, slot): (u32, usize)) {
        let mut entry = std::mem::take(&mut self.scratch);
        entry.clear();
        entry.extend_from_slice(&self.entry(addr)[..bytes]);
        let word = u16_at(&entry, 4) & TAIL_BYTES_MAX as u16 | uses << USES_SHIFT;
        entry[4..6].copy_from_slice(&word.to_le_bytes());
        let addr = self.reserve(true, bytes);
        self.log[addr as usize * UNIT_BYTES..][..bytes].copy_from_slice(&entry);
        self.scratch = entry;
        let bucket = self.bucket_mut(number);
        bucket[ADDRS + slot] = addr;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::{put_cell, put_place};
    use ringkv_base::prng::Prng;
    use ringkv_base::record::{Version, token_of};
    use std::collections::BTreeMap;

    fn place(key: u64) -> Vec<u8> {
        let (mut place, key) = (Vec::new(), format!("key:{key:012}"));
        put_place(&mut place, 1, token_of(key.as_bytes()), key.as_bytes(), Kind::Head, b"");
        place
    }

    #[test]
    fn a_budget_shrinks_in_steps_and_grows_beyond_the_first_one() {
        let cache = CellCache::new(8 << 20, 1);
        let found = |key| cache.with(&place(key), |_| ()).is_some();
        for mib in [8, 2, 0, 6, 20] {
            let (had, steps) = (cache.stats().bytes, (1..99).find(|_| cache.step_budget(mib << 20)).unwrap());
            assert!(cache.stats().bytes <= mib << 20 && steps >= had.saturating_sub(mib << 20) / SHRINK_BYTES / 2, "{mib} MiB");
            assert_eq!((0..30_000).filter(|key| found(*key)).count(), cache.stats().entries);
            assert!(mib != 2 || cache.stats().entries > 1_000);
            (0..30_000).for_each(|key| _ = cache.insert(&place(key), &cell(1, 1_000)));
            assert!(((mib << 20) / 8 * 7..=mib << 20).contains(&cache.stats().bytes), "{mib} MiB: {:?}", cache.stats());
        }
    }

    fn cell(version: u64, bytes: usize) -> Vec<u8> {
        let mut cell = Vec::new();
        put_cell(&mut cell, &Record::value(Version::put(version, 0), &vec![version as u8; bytes]));
        cell
    }

    fn version(cache: &CellCache, key: u64) -> Option<u64> {
        cache.with(&place(key), |cell| cell.version.hlc())
    }

    #[test]
    fn exactly_the_slots_with_a_tag_are_found() {
        let (mut prng, tags) = (ringkv_base::prng::Prng::new(1), [0, 1, 2, 0x7F, 0x80, 0x81, 0xFF]);
        for _ in 0..1000 {
            let held: [u8; SLOTS] = std::array::from_fn(|_| tags[prng.below(tags.len() as u64) as usize]);
            let mut bucket = [0; BUCKET_WORDS];
            (0..SLOTS).for_each(|slot| set_slot(&mut bucket, slot, held[slot], 1));
            assert!(tags.iter().all(|tag| slots_with(&bucket, *tag).eq((0..SLOTS).filter(|slot| held[*slot] == *tag))), "{held:?}");
        }
    }

    #[test]
    fn what_it_gives_is_what_was_put_in_last_whatever_was_evicted() {
        for budget in [0, 700, 20_000, 300_000] {
            let (cache, mut prng, mut model) = (CellCache::new(budget, 7), Prng::new(budget as u64), BTreeMap::new());
            for step in 1..60_000u64 {
                let key = prng.below(2000) * prng.below(2);
                match prng.below(8) {
                    0..=2 => {
                        cache.insert(&place(key), &cell(step, prng.below(300) as usize));
                        model.insert(key, step);
                    }
                    3 => {
                        cache.remove(&place(key));
                        model.remove(&key);
                    }
                    _ => {
                        if let Some(version) = version(&cache, key) {
                            assert_eq!(model.get(&key), Some(&version), "step {step}, key {key}");
                        }
                    }
                }
                let stats = cache.stats();
                assert!(stats.bytes <= budget.max(2000), "{} of {budget} bytes at step {step}", stats.bytes);
            }
            let stats = cache.stats();
            assert!(budget < 20_000 || stats.hits > 1000 && stats.evictions > 1000, "{stats:?}");
        }
    }

    #[test]
    fn it_has_room_until_entries_have_to_leave() {
        let cache = CellCache::new(2 << 20, 3);
        let mut keys = 0..40_000;
        while cache.has_room() {
            let key = keys.next().expect("it fills");
            cache.insert(&place(key), &cell(key + 1, 100));
        }
        let stats = cache.stats();
        assert!(stats.evictions * 50 < stats.entries as u64 && stats.bytes > stats.budget_bytes / 10 * 9, "{stats:?}");
        for key in keys {
            cache.insert(&place(key), &cell(key + 1, 100));
            assert!(!cache.has_room());
        }
    }

    #[test]
    #[ignore = "full tier"]
    fn a_cell_of_100_bytes_under_a_key_of_16_costs_less_than_160() {
        let budget = 32 << 20;
        let cache = CellCache::new(budget, 3);
        // Asked for twice each, so that both logs fill.
        for key in 0..400_000 {
            cache.insert(&place(key), &cell(key + 1, 100));
            version(&cache, key);
            version(&cache, key.saturating_sub(2000));
        }
        let stats = cache.stats();
        assert!(stats.bytes <= budget && stats.bytes / stats.entries < 158, "{} bytes an entry: {stats:?}", stats.bytes / stats.entries);
    }

    #[test]
    fn a_scan_does_not_push_out_what_is_asked_for_again_and_again() {
        let cache = CellCache::new(2 << 20, 3);
        let mut missed = 0;
        for round in 0..40 {
            for hot in 0..3000 {
                if version(&cache, hot).is_none() {
                    missed += usize::from(round > 5);
                    cache.insert(&place(hot), &cell(1, 100));
                }
            }
            for cold in 0..8000 {
                cache.insert(&place(1_000_000 + round * 8000 + cold), &cell(2, 100));
            }
        }
        assert!(missed < 34 * 3000 / 20, "{missed} misses of what is hot");
    }

    #[test]
    fn keys_of_one_bucket_replace_each_other_and_only_each_other() {
        let cache = CellCache::new(1 << 20, 3);
        let mut same = Vec::new();
        // One token: the hash cannot tell them apart.
        for key in 0..100u64 {
            let mut one = Vec::new();
            put_place(&mut one, 1, 42, &key.to_be_bytes(), Kind::Head, b"");
            cache.insert(&one, &cell(key + 1, 10));
            same.push(one);
        }
        let found = same.iter().filter(|one| cache.with(one, |_| ()).is_some()).count();
        assert_eq!(found, 2 * SLOTS, "two buckets full");
        assert_eq!(cache.stats().entries, 2 * SLOTS);
        same.iter().for_each(|one| cache.remove(one));
        assert_eq!(cache.stats().entries, 0);
        assert!(same.iter().all(|one| cache.with(one, |_| ()).is_none()));
    }

    #[test]
    fn places_of_every_namespace_are_told_apart_and_only_heads_are_kept() {
        let cache = CellCache::new(1 << 20, 3);
        let namespaces = [1, 2, 254, 255, 256, 1 << 24, u32::MAX];
        let place = |namespace, kind, element: &[u8]| {
            let mut place = Vec::new();
            put_place(&mut place, namespace, 42, b"key\x00", kind, element);
            place
        };
        for (number, &namespace) in namespaces.iter().enumerate() {
            cache.insert(&place(namespace, Kind::Head, b""), &cell(number as u64 + 1, 10));
            cache.insert(&place(namespace, Kind::Chunk, &[0, 0, 0, 2]), &cell(99, 10));
        }
        for (number, &namespace) in namespaces.iter().enumerate() {
            assert_eq!(cache.with(&place(namespace, Kind::Head, b""), |cell| cell.version.hlc()), Some(number as u64 + 1));
            assert!(cache.with(&place(namespace, Kind::Chunk, &[0, 0, 0, 2]), |_| ()).is_none());
        }
        assert_eq!(cache.stats().entries, namespaces.len());
    }

    #[test]
    fn what_is_too_large_is_not_taken_and_takes_its_older_one_out() {
        let cache = CellCache::new(1 << 20, 3);
        cache.insert(&place(1), &cell(1, 100));
        cache.insert(&place(1), &cell(2, 60_000));
        assert_eq!(version(&cache, 1), None);
        let hash = cache.hash_of(&place(2));
        cache.prefetch_index(hash);
        let _ = cache.prefetch_entry(hash);
    }

    #[test]
    fn a_forgotten_vnode_never_comes_back_and_the_others_stay() {
        let cache = CellCache::new(1 << 20, 3);
        let (gone, kept): (Vec<u64>, Vec<u64>) = (0..1000).partition(|key| vnode_of(place_namespace_token(&place(*key)).1, 4) == 1);
        assert!(gone.len() > 100 && (0..1000).all(|key| cache.insert(&place(key), &cell(1, 10))));
        for round in 1..600 {
            cache.forget_vnode(1, 4);
            assert!(gone.iter().all(|key| version(&cache, *key).is_none()), "round {round}");
            assert!(round > 3 || kept.iter().all(|key| version(&cache, *key) == Some(1)));
            cache.insert(&place(gone[0]), &cell(round, 10));
            assert_eq!(version(&cache, gone[0]), Some(round));
        }
    }
}
