//! The engine of one core: WAL, memtables, tables, and the hybrid logical clock. This file has its state and its write path.
//!
//! A write appends one log record and joins its cells into the memtable. It is visible at once, and durable a little later. A read returns
//! the sequence that its result depends on (`settled`), and the caller waits for that before it replies. A full memtable is sealed and
//! flushed to a table in the background; then the log's segments are released. A read joins the cells of a place from memtables and tables,
//! and stops as soon as version bounds rule out older data.

pub(crate) mod batch;
pub mod bulk;
#[cfg(test)]
mod bulk_tests;
pub(crate) mod busy;
#[cfg(test)]
mod busy_tests;
pub(crate) mod deltas;
#[cfg(test)]
mod deltas_tests;
pub mod fields;
pub(crate) mod frozen;
pub(crate) mod horizon;
pub mod ingest;
pub(crate) mod journal;
pub(crate) mod keep;
pub mod marks;
pub(crate) mod open;
#[cfg(test)]
mod planted_tests;
pub(crate) mod read;
pub mod repair;
#[cfg(test)]
mod repair_tests;
pub mod scan;
#[cfg(test)]
mod scan_tests;
#[cfg(test)]
mod tests;
pub(crate) mod versions;
#[cfg(test)]
mod versions_tests;
pub(crate) mod void;
pub mod warm;
pub(crate) mod work;

use super::format::wal::BatchCell;
use super::format::wal::VoidRecord;
use super::wal::{CEILING_AHEAD, DurableHook, WalStats};
use super::{EngineError, Planted, Seq};
use crate::compaction::duty::{DUTY_MIN, Traffic};
use crate::compaction::expire::Lags;
use crate::compaction::pace::rate;
use crate::compaction::pick::Policy;
use crate::damage::{Care, Damage};
use crate::folder::recover::NodeStore;
use crate::lsm::tables::Tables;
use crate::memory::cell_cache::CellCache;
use crate::memory::memtable::{self, Memtable, MemtableConfig, Tag, oldest_part};
use crate::space::room::{Room, RoomHook};
use crate::space::usage::Usage;
use crate::store::batch::{Admission, Batch, KeyRef};
use crate::store::busy::Busy;
use crate::store::marks::RemnantFloors;
use crate::wal::log::Log;
use ringkv_base::limits::{
    BLOCK_BYTES, CHUNK_BYTES, LARGE_VALUE_BYTES, TABLE_BYTES_MAX, VERSION_AHEAD_MS_MAX, WAL_SEGMENT_BYTES, is_of_database,
};
use ringkv_base::record::{Body, Kind, NAMESPACE_SYSTEM, NamespaceId, Record, Version, vnode_of};
use ringkv_base::time::{HybridClock, WallMs, hlc_ms};
use ringkv_io::Io;
use ringkv_io::executor::signal::Signal;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

/// The most memtables that may wait for a flush.
pub(super) const SEALED_MAX: usize = 2;
/// 1 / this of the last memtable is reserved for writes that were admitted before it filled up.
const RESERVE_PART: usize = 16;
/// About what a cell takes in a memtable beside its place and value.
const CELL_BYTES: usize = 64;
/// When the log is fuller than this, the memtable is flushed early.
const LOG_FULL: f64 = 0.7;
/// How long to wait for the disk reserve to be released after the disk was found full.
const RESERVE_COMES: Duration = Duration::from_millis(20);
/// The log has 384 MiB of segments. A flush is forced at 70 %, so at least 256 MiB can be live.
const WAL_SEGMENTS: usize = 12;

/// The settings of one core's engine.
#[derive(Clone, Debug)]
pub struct EngineConfig {
    pub core: u16,
    /// This node's writer id, which is part of each version that it issues.
    pub writer: u16,
    /// The size of one memtable. There are up to three.
    pub memtable_bytes: usize,
    pub memtable_chunk_bytes: usize,
    /// Half is for the block cache, half for the cell cache.
    pub cache_bytes: usize,
    pub wal_segment_bytes: usize,
    pub wal_segments_max: usize,
    pub wal_pending_bytes_max: usize,
    /// The least part of the time in which a flush or a merge works: see `duty`. With 1 they never pause.
    pub duty_min: f64,
    pub table_bytes_max: u64,
    pub block_bytes: usize,
    /// Whether the tables of the numbered databases are compressed. Namespaces have their own setting: see `Engine::set_packed`.
    pub packs_databases: bool,
    /// On a single node, a tombstone may be dropped after this long. With `None`, only a raised floor allows that.
    pub forget_after_ms: Option<u64>,
    /// In a cluster: this long after all nodes know that a value has expired, every operation that began while it was live is over, by
    /// every node's clock. It is `None` on a single node.
    pub begun_is_over_ms: Option<u64>,
    /// Expired values are reclaimed this much later. Until then, a node whose clock is behind may give them a new deadline.
    pub reclaim_after_ms: u64,
    /// The wall clock alone is no reason to reclaim a value: see `Engine::trust_time_until`.
    pub doubts_wall_clock: bool,
    /// The size of the file system at the start, if the host tells it.
    pub disk_bytes: Option<u64>,
    /// Seeds the hash tables. It is drawn at random at the start.
    pub hash_seed: u64,
    /// The compaction policy.
    pub policy: Policy,
    /// See `EngineConfig::shared`.
    pub is_shared: bool,
    /// With it, tables are scrubbed and damage is confined: see `damage`.
    pub care: Option<Arc<Care>>,
}

impl EngineConfig {
    /// The default settings for a core whose whole memory budget is `memory_bytes`.
    pub fn new(core: u16, memory_bytes: usize, hash_seed: u64) -> EngineConfig {
        let memtable_bytes = (memory_bytes / 8).clamp(1 << 20, 64 << 20);
        EngineConfig {
            core,
            writer: 0,
            memtable_bytes,
            memtable_chunk_bytes: memtable::CHUNK_BYTES.min(memtable_bytes / 8).next_multiple_of(4096),
            cache_bytes: memory_bytes.saturating_sub(3 * memtable_bytes + memory_bytes / 16),
            wal_segment_bytes: WAL_SEGMENT_BYTES,
            wal_segments_max: WAL_SEGMENTS,
            wal_pending_bytes_max: WAL_SEGMENT_BYTES,
            duty_min: DUTY_MIN,
            table_bytes_max: (memory_bytes as u64 / 4).clamp(4 << 20, TABLE_BYTES_MAX / 4),
            block_bytes: BLOCK_BYTES,
            packs_databases: true,
            forget_after_ms: None,
            begun_is_over_ms: None,
            reclaim_after_ms: 0,
            doubts_wall_clock: false,
            disk_bytes: None,
            hash_seed,
            policy: Policy::new(memtable_bytes as u64),
            is_shared: false,
            care: None,
        }
    }
}

/// Memory cannot answer the lookup. The caller must use `read`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NeedsDisk;

/// Called with the namespace and key of an expired value.
type ExpiredHook = Box<dyn Fn(NamespaceId, &[u8])>;

/// One core's storage engine. It is cheap to clone, and belongs to one thread.
///
/// `open` recovers it, and `close` ends it. A writer takes a version from `stamp`, fills a `batch`, calls `write`, and waits with
/// `wait_durable`. A reader tries `peek`, and calls `read` if that needs the disk. `write_rate` and `is_behind` tell writers when to slow
/// down.
#[derive(Clone)]
pub struct Engine {
    pub(super) core: Rc<Core>,
}

/// A memtable that takes no more writes.
pub(super) struct Sealed {
    pub(super) table: Rc<Memtable>,
    /// The last log record that may have written to it.
    pub(super) last: Seq,
    /// Set if that record voids namespaces of a vnode. It takes effect when the memtable is flushed.
    pub(super) void: Option<VoidRecord>,
}

pub(super) struct Mems {
    pub(super) active: Memtable,
    /// Oldest first.
    pub(super) sealed: VecDeque<Sealed>,
}

impl Mems {
    /// Oldest first.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Memtable> {
        self.sealed.iter().map(|sealed| &*sealed.table).chain([&self.active])
    }

    /// Whether at most `reserve` bytes can be written before a flush must finish.
    fn is_full(&self, memtable_bytes: usize, reserve: usize) -> bool {
        self.sealed.len() >= SEALED_MAX && self.active.bytes() + reserve >= memtable_bytes
    }

    /// The bytes that can be written until memory is full, and the size of the next memtable to flush. Returns `None` if no flush is due.
    fn ahead(&self, memtable_bytes: usize) -> Option<(u64, u64)> {
        let first = self.sealed.front()?;
        let used = self.sealed.len() * memtable_bytes + self.active.bytes() + memtable_bytes / RESERVE_PART;
        let room = ((SEALED_MAX + 1) * memtable_bytes).saturating_sub(used);
        Some((room as u64, first.table.live_bytes() as u64))
    }
}

pub(super) struct Core {
    pub(super) on_field: std::cell::OnceCell<crate::store::fields::FieldHook>,
    pub(super) io: Io,
    pub(super) store: Arc<NodeStore>,
    pub(super) config: EngineConfig,
    pub(super) budget: crate::memory::budget::Budget,
    pub(super) planted: Option<Planted>,
    pub(super) wal: Log,
    pub(super) tables: Tables,
    pub(super) mems: RefCell<Mems>,
    pub(super) busy: Busy,
    pub(super) deltas: deltas::Deltas,
    /// Caches heads, joined over all tables, of places that are in no memtable except the one being flushed. A write removes its place, so
    /// a hit is complete. Flushes and compactions do not invalidate entries.
    pub(super) cells: CellCache,
    pub(super) clock: RefCell<HybridClock>,
    /// Namespaces that were ever written here, sorted.
    pub(super) namespaces: RefCell<Vec<NamespaceId>>,
    /// Namespaces whose floors a lone node does not raise.
    pub(super) unforgotten: RefCell<Vec<NamespaceId>>,
    /// See `Engine::set_linked`.
    pub(super) linked: RefCell<Vec<NamespaceId>>,
    pub(super) has_floors: Cell<bool>,
    pub(super) remnant_floors: RemnantFloors,
    pub(super) room: Room,
    pub(super) damage: Damage,
    pub(super) stopped: RefCell<Option<String>>,
    pub(super) closing: Cell<bool>,
    /// Raised when there is a memtable to flush, or the engine is closing.
    pub(super) flush_work: Signal,
    /// Raised when a flush or a compaction has ended.
    pub(super) progress: Signal,
    /// A sealed memtable is needed on disk, as for a snapshot. Its flush does not pause.
    pub(super) is_flush_awaited: Cell<bool>,
    /// Memtables up to this log record are flushed for `Engine::flush_gently`.
    pub(super) gentle_upto: Cell<Option<Seq>>,
    /// `Wal::logged_bytes` when the last memtable was sealed.
    pub(super) logged_at_seal: Cell<u64>,
    pub(super) traffic: Traffic,
    pub(super) counters: Counters,
    /// Called for each expired key of a database.
    pub(super) expired_hook: RefCell<Option<ExpiredHook>>,
    /// The number of bulk writes that are about to become visible: see `bulk`.
    pub(super) showing: Cell<usize>,
    /// See `Engine::set_unread`.
    pub(super) unread: RefCell<Range<NamespaceId>>,
    /// See `Engine::has_only_replaced`.
    pub(super) has_only_replaced: Cell<bool>,
    /// See `Engine::follow_usage`.
    pub(super) usages: RefCell<Vec<Weak<Usage>>>,
    /// A buffer for encoding places.
    pub(super) scratch: RefCell<Vec<u8>>,
    pub(super) spare_batch: Cell<Option<Batch>>,
    /// See `Engine::prefetch_writes`.
    pub(super) next_write: Cell<Option<Tag>>,
}

#[derive(Default)]
pub(super) struct Counters {
    /// See `Engine::ingested`.
    pub(super) ingested: Cell<Option<u64>>,
    pub(super) peeks: Cell<u64>,
    pub(super) peek_misses: Cell<u64>,
    pub(super) reads: Cell<u64>,
    /// About the bytes of all cells that were written.
    pub(super) written_bytes: Cell<u64>,
    /// The cells that were written, without the node's own notes. An idle node goes on writing those.
    pub(super) data_cells: Cell<u64>,
    /// `data_cells` when the last flush ended.
    pub(super) data_cells_at_flush: Cell<u64>,
    pub(super) flushes: Cell<u64>,
    pub(super) flushed_bytes: Cell<u64>,
    pub(super) merges: Cell<u64>,
    pub(super) merges_nested: Cell<u64>,
    pub(super) merged_bytes: Cell<u64>,
    pub(super) expired: Cell<u64>,
    pub(super) forgotten: Cell<u64>,
    /// How often vnodes were made void.
    pub(super) voids: Cell<u64>,
    pub(super) lags: RefCell<Lags>,
}

pub(super) fn add(counter: &Cell<u64>, n: u64) {
    counter.set(counter.get() + n);
}

impl Core {
    pub(super) fn memtable_config(&self) -> MemtableConfig {
        memtable_config(&self.config, self.store.vnodes())
    }

    /// Reports that the newest deadline of a place has passed.
    pub(super) fn tell_expired(&self, place: &[u8]) {
        let namespace = super::format::place_namespace_token(place).0;
        if is_of_database(namespace)
            && let (Some(hook), Ok(parsed)) = (&*self.expired_hook.borrow(), super::format::parse_place(place))
        {
            hook(namespace, &super::format::unescape(parsed.escaped_key));
        }
    }

    /// Seals the active memtable, unless it is empty. Returns false if too many already wait for a flush.
    pub(super) fn seal(&self) -> bool {
        let mems = self.mems.borrow();
        if mems.active.is_empty() && mems.active.seqs().is_none() {
            self.is_flush_awaited.set(!mems.sealed.is_empty());
            return true;
        }
        if mems.sealed.len() >= SEALED_MAX {
            return false;
        }
        drop(mems);
        self.seal_with(None);
        true
    }

    /// Seals the active memtable, even if it is empty or too many wait.
    pub(super) fn seal_with(&self, void: Option<VoidRecord>) {
        self.is_flush_awaited.update(|is_awaited| is_awaited || void.is_some() || !self.is_due());
        let mut mems = self.mems.borrow_mut();
        let next = mems.active.successor();
        let table = Rc::new(std::mem::replace(&mut mems.active, next));
        mems.sealed.push_back(Sealed { table, last: self.wal.last(), void });
        self.busy.clear();
        self.deltas.expanded_bytes.set(0);
        self.wal.with_wal(|wal| self.logged_at_seal.set(wal.logged_bytes()));
        drop(mems);
        self.flush_work.raise();
    }

    /// Joins a cell into the memtable. `group` is `Log::last_group`, or 0 if no place is busy.
    fn put_into(&self, mems: &mut Mems, new: &BatchCell<'_>, (seq, group): (Seq, Seq)) {
        let BatchCell { place, cell, .. } = new;
        let value_bytes = if let Body::Bytes(bytes) = cell.body { bytes.len() } else { 0 };
        add(&self.counters.written_bytes, (CELL_BYTES + place.len() + value_bytes) as u64);
        let entries = mems.active.len();
        mems.active.insert_encoded(new, seq);
        self.note_usage(place, cell);
        // A place that was already in the memtable cannot be in the cache.
        if mems.active.len() > entries {
            self.cells.overwritten(place);
        }
        if group > 0
            && let Some((joined, seq)) = mems.active.get(place)
        {
            self.busy.wrote(place, &joined, (seq, group), self.wal.durable());
        }
        let namespace = self.note_namespace(place);
        if namespace == NAMESPACE_SYSTEM {
            self.copy_note(place, *cell);
        } else {
            add(&self.counters.data_cells, 1);
        }
        if namespace == horizon::NAMESPACE {
            self.tables.expiry().horizon.note(cell, seq);
        }
    }

    #[inline]
    pub(super) fn note_namespace(&self, place: &[u8]) -> NamespaceId {
        let (namespace, mut all) = (super::format::place_namespace_token(place).0, self.namespaces.borrow_mut());
        if let Err(at) = all.binary_search(&namespace) {
            all.insert(at, namespace);
        }
        namespace
    }

    /// Joins a cell into the memtable, for a log record that `write` did not append.
    pub(super) fn put_into_memory(&self, cell: &BatchCell<'_>, seq: Seq) {
        self.put_into(&mut self.mems.borrow_mut(), cell, (seq, 0));
    }

    /// Whether the memtable should be flushed, because it or the log is full.
    pub(super) fn is_due(&self) -> bool {
        let mems = self.mems.borrow();
        let is_log_full = || self.wal.fullness() > LOG_FULL || self.deltas.expanded_bytes.get() > deltas::EXPANDED_BYTES_MAX;
        mems.active.bytes() >= self.budget.memtable_bytes.get() || (is_log_full() && mems.sealed.is_empty())
    }

    /// Whether the engine runs, and its disk has space.
    pub(super) fn takes_writes(&self) -> bool {
        let is_stopped = self.closing.get() || self.wal.stopped().is_some() || self.stopped.borrow().is_some();
        !is_stopped && !self.room.is_lacking() && !self.wal.is_disk_full()
    }

    /// The bytes per second of writes that flushes keep up with. `None` if no flush is due.
    pub(super) fn rate_by_flushes(&self) -> Option<f64> {
        let (room, sealed_bytes) = self.mems.borrow().ahead(self.budget.memtable_bytes.get())?;
        // A flush frees space in the log too.
        let in_log = (1.0 - self.wal.fullness()) * (self.config.wal_segments_max * self.config.wal_segment_bytes) as f64;
        let flushing = &self.tables.flushing;
        Some(rate(room.min(in_log.max(0.0) as u64), flushing.left().unwrap_or(sealed_bytes), flushing.speed(self.io.now())))
    }

    /// The same for merges.
    pub(super) fn rate_by_merges(&self) -> Option<f64> {
        let tables = &self.tables;
        let memtable_bytes = self.budget.memtable_bytes.get() as u64;
        let in_memory = {
            let mems = self.mems.borrow();
            mems.sealed.len() as u64 * memtable_bytes + mems.active.bytes() as u64
        };
        let policy = &tables.config().policy;
        let above_max = (tables.underway.get().last as f64 * policy.above_room_share) as u64;
        let behind = tables.behind(memtable_bytes, in_memory)?;
        Some(behind.rate(policy.pace_runs() as u64 * memtable_bytes, above_max, tables.merging.speed(self.io.now())))
    }

    /// Checks the result of a manifest write. Any error but a full disk stops the shard.
    pub(super) fn checked(&self, committed: Result<(), EngineError>) -> Result<(), EngineError> {
        let committed = self.noted(committed);
        if let Err(why) = committed.as_ref()
            && !matches!(why, EngineError::DiskFull)
        {
            self.stop(why);
        }
        committed
    }

    pub(super) fn stop(&self, why: &EngineError) {
        self.stopped.borrow_mut().get_or_insert(why.to_string());
        self.flush_work.raise();
        self.progress.raise();
    }
}

pub(super) fn memtable_config(config: &EngineConfig, vnodes: u32) -> MemtableConfig {
    MemtableConfig { vnodes, hash_seed: config.hash_seed, chunk_bytes: config.memtable_chunk_bytes }
}

impl Engine {
    /// A version for a write that begins now. It is above every version stored here, and above every one issued before a restart.
    #[inline]
    pub fn stamp(&self, now_ms: WallMs) -> Version {
        let hlc = self.core.clock.borrow_mut().stamp(now_ms);
        self.core.wal.raise_clock(hlc);
        Version::put_at(hlc, self.core.config.writer, now_ms)
    }

    /// A version above every one stored here, without reading the wall clock. It is for data that only this node keeps.
    pub fn next_version(&self) -> Version {
        self.stamp(0)
    }

    /// See `EngineConfig::doubts_wall_clock`.
    pub fn doubts_wall_clock(&self) -> bool {
        self.core.config.doubts_wall_clock
    }

    /// Lets the engine reclaim the values that expire by this time, as its wall clock gets there. A cluster calls it with the time that
    /// its nodes agree on. So a node whose clock is ahead keeps the values that are live on the other replicas.
    pub fn trust_time_until(&self, wall_ms: WallMs) {
        self.core.tables.expiry().trusted_ms.set(wall_ms);
    }

    /// The deadline of a put with this version and time to live.
    pub fn deadline_ms(&self, version: Version, ttl_ms: u64) -> WallMs {
        let begun_ms = if Planted::TtlFromHybridClock.is_in(self.core.planted) { hlc_ms(version.hlc()) } else { version.begun_ms() };
        begun_ms.saturating_add(ttl_ms)
    }

    /// Tells the hybrid clock the current wall time.
    pub fn look_at_clock(&self, now_ms: WallMs) {
        self.core.clock.borrow_mut().look(now_ms);
    }

    /// Lends the core's clock to a caller that issues and observes versions by its own rules.
    pub fn with_clock<R>(&self, f: impl FnOnce(&mut HybridClock) -> R) -> R {
        let mut clock = self.core.clock.borrow_mut();
        let given = f(&mut clock);
        self.core.wal.raise_clock(clock.last());
        given
    }

    /// The last value of the hybrid clock.
    pub fn clock(&self) -> u64 {
        self.core.clock.borrow().last()
    }

    /// After a restart, all new versions are above this clock value.
    #[inline]
    pub fn ceiling(&self) -> u64 {
        self.core.tables.manifest().state().clock_ceiling
    }

    /// Whether this node may have issued `version`, as far as this core knows.
    pub fn may_have_given(&self, version: Version, now_ms: WallMs) -> bool {
        let mut clock = self.core.clock.borrow_mut();
        clock.look(now_ms);
        clock.may_have_given(version, VERSION_AHEAD_MS_MAX)
    }

    /// Advances the clock past `version`, which came from elsewhere.
    pub fn observe(&self, version: Version) {
        self.core.clock.borrow_mut().observe(version.hlc());
        self.core.wal.raise_clock(version.hlc());
    }

    /// Waits until no restart can issue `version` again. Call it before revealing a version under which nothing is stored here.
    ///
    /// # Errors
    /// `Stopped`, `Overloaded`, `DiskFull`.
    pub async fn make_ceiling_durable(&self, version: Version) -> Result<(), EngineError> {
        // The ceiling goes into the manifest, because the log's groups are dropped after a flush, and their ceilings with them.
        let manifest = self.core.tables.manifest();
        if manifest.state().clock_ceiling >= version.hlc() {
            return Ok(());
        }
        let raise = async || self.core.checked(manifest.raise_ceiling(version.hlc().saturating_add(CEILING_AHEAD)).await);
        match raise().await {
            // A full disk releases its reserve, so try again: it must not keep a node from coordinating.
            Err(EngineError::DiskFull) => {
                self.core.io.sleep(RESERVE_COMES).await;
                raise().await
            }
            other => other,
        }
    }

    /// An empty batch, which reuses the memory from `give_back`. An urgent batch is durable as soon as the disk allows, any other within
    /// `INTERVAL_MS_MAX`.
    pub fn batch(&self, urgent: bool) -> Batch {
        self.core.spare_batch.take().map_or_else(|| Batch::new(urgent), |batch| batch.renewed(urgent))
    }

    /// Keeps a batch's memory for the next one.
    pub fn give_back(&self, batch: Batch) {
        self.core.spare_batch.set(Some(batch).filter(Batch::is_worth_keeping));
    }

    /// Stores a batch and returns its sequence. It is visible at once, and durable when `durable()` reaches that sequence.
    ///
    /// # Errors
    /// Nothing was stored: `Overloaded` (flushes or the log do not keep up), `DiskFull` (only for what stores something), `Superseded` (a
    /// part of a cell is at or below its vnode's floor), `Stopped`, `TooLarge`.
    #[inline]
    pub fn write(&self, batch: &Batch) -> Result<Seq, EngineError> {
        self.is_above_floors(batch)?;
        self.write_admitted(batch)
    }

    /// Like `write`, but does not check the floors. The caller has asked `cluster::forget` in this turn whether the cells may be stored.
    ///
    /// # Errors
    /// As `write`, but never `Superseded`.
    pub fn write_admitted(&self, batch: &Batch) -> Result<Seq, EngineError> {
        let seq = self.append(batch)?;
        self.apply(batch, seq);
        self.seal_if_due();
        Ok(seq)
    }

    /// `write_admitted` for one cell as another replica gave it. A large string's batch is freed before the memtable gets its copy.
    ///
    /// # Errors
    /// As `write_admitted`.
    #[inline]
    pub fn write_copy(&self, key: KeyRef<'_>, kind: Kind, element: &[u8], cell: &Record<'_>, urgent: bool) -> Result<Seq, EngineError> {
        let mut batch = self.batch(urgent);
        batch.put_copy(key, kind, element, cell);
        let seq = self.append(&batch)?;
        if let Body::Bytes(value) = cell.body
            && value.len() > LARGE_VALUE_BYTES
        {
            batch = Batch::new(urgent);
            batch.push(key, kind, element, &Record { body: Body::Chunked { len: value.len() as u32 }, ..*cell });
            for (number, chunk) in value.chunks(CHUNK_BYTES).enumerate() {
                self.apply(&batch, seq);
                batch.clear();
                batch.put_chunks(key, number * CHUNK_BYTES, chunk, cell.version);
            }
        }
        self.apply(&batch, seq);
        self.give_back(batch);
        self.seal_if_due();
        Ok(seq)
    }

    /// Gives a batch to the log. `apply` must follow in the same turn.
    #[inline]
    fn append(&self, batch: &Batch) -> Result<Seq, EngineError> {
        let core = &self.core;
        assert!(core.store.is_committed(), "writes begin when the order of cores is in force");
        assert!(!batch.is_empty());
        self.may_write(batch)?;
        let appended =
            if batch.changed.is_empty() { core.wal.append(batch.record(), batch.is_urgent()) } else { core.append_with_deltas(batch) };
        let seq = core.noted(appended)?;
        core.clock.borrow_mut().observe(batch.newest().hlc());
        core.wal.raise_clock(batch.newest().hlc());
        Ok(seq)
    }

    /// Joins cells of the log record `seq` into the memtable.
    #[inline]
    fn apply(&self, batch: &Batch, seq: Seq) {
        let core = &self.core;
        {
            let mut mems = core.mems.borrow_mut();
            let group = if core.busy.is_empty() { 0 } else { core.wal.last_group() };
            let mut cells = batch.cells();
            mems.active.take_replaced();
            while let Some(cell) = cells.next_cell().expect("a batch that was encoded here") {
                core.put_into(&mut mems, &cell, (seq, group));
            }
            // A bulk write bypasses the memtables, so a table may have deleted a replaced value that is older than it.
            let (replaced, oldest) = mems.active.take_replaced();
            core.has_only_replaced.set(replaced == batch.len() && oldest > core.tables.tree().newest_from(0, Tables::newest_of));
        }
        if batch.has_fields {
            core.tell_fields(batch, seq);
        }
    }

    #[inline]
    fn seal_if_due(&self) {
        if self.core.is_due() {
            self.core.seal();
        }
    }

    /// Like `write`, for a batch whose versions have just come from `stamp`. Those are above every floor.
    ///
    /// # Errors
    /// As `write`.
    pub fn write_stamped(&self, batch: &Batch) -> Result<Seq, EngineError> {
        debug_assert!(self.is_above_floors(batch).is_ok());
        self.write_admitted(batch)
    }

    fn may_write(&self, batch: &Batch) -> Result<(), EngineError> {
        let core = &self.core;
        self.admit(batch.admission(), batch.bytes())?;
        let is_full = core.mems.borrow().is_full(core.budget.memtable_bytes.get(), 0);
        if is_full { Err(self.behind()) } else { Ok(()) }
    }

    #[inline]
    pub(super) fn admit(&self, admission: Admission, bytes: usize) -> Result<(), EngineError> {
        match admission {
            Admission::Always => self.is_running(),
            Admission::Removal if self.refuses_data() => {
                self.is_running().and_then(|()| self.core.room.admit_removal(bytes, self.core.io.now()))
            }
            Admission::Removal | Admission::Data => self.may_grow(),
        }
    }

    /// Whether new data is refused, because this disk is full or those of the replicas are.
    #[inline]
    pub fn refuses_data(&self) -> bool {
        self.core.room.refuses_data()
    }

    fn is_running(&self) -> Result<(), EngineError> {
        self.core.stopped.borrow().as_ref().map_or(Ok(()), |why| Err(EngineError::Stopped(why.clone())))
    }

    /// Fails unless the engine can take more data: it runs, the disk has space, and compactions keep up.
    pub fn may_grow(&self) -> Result<(), EngineError> {
        self.is_running()?;
        if self.refuses_data() {
            Err(EngineError::DiskFull)
        } else if self.core.tables.is_stalled() {
            Err(self.behind())
        } else {
            Ok(())
        }
    }

    /// A batch of at most this many bytes is never `TooLarge` for the engine's own log. A journal may take a little less.
    pub fn record_bytes_max(&self) -> usize {
        super::format::wal::RECORD_BYTES_MAX.min(self.core.config.wal_segment_bytes / 32 * 31 - 3 * ringkv_base::limits::BLOCK_BYTES)
    }

    /// Makes all batches so far urgent.
    pub fn hurry(&self) {
        self.core.wal.hurry();
    }

    /// Whether this engine has found its disk full, and has not found space since.
    pub fn is_disk_full(&self) -> bool {
        self.core.room.is_lacking()
    }

    /// While this is set, writes are refused as on a full disk, because other engines or replicas have no room.
    pub fn set_replicas_full(&self, are_full: bool) {
        self.core.room.set_replicas_full(are_full);
    }

    /// The journal has found the disk full. The engine gives up its reserve.
    pub fn note_disk_full(&self) {
        self.core.room.lack();
    }

    fn behind(&self) -> EngineError {
        if self.core.room.is_stuck() { EngineError::DiskFull } else { EngineError::Overloaded }
    }

    pub(super) fn is_above_floors(&self, batch: &Batch) -> Result<(), EngineError> {
        let core = &self.core;
        if core.has_floors.get() {
            let mut cells = batch.cells();
            while let Some(cell) = cells.next_cell().expect("a batch that was encoded here") {
                let (namespace, token) = super::format::place_namespace_token(cell.place);
                // Check value and deadline separately: a new deadline could bring an old value back.
                if oldest_part(&cell.cell) <= self.floor_of(namespace, vnode_of(token, core.store.vnodes())) {
                    return Err(EngineError::Superseded);
                }
            }
        }
        Ok(())
    }

    /// The bytes per second at which flushes and compactions keep up without a stall. `None` means no limit.
    pub fn write_rate(&self) -> Option<f64> {
        let core = &self.core;
        if !core.takes_writes() {
            // Waiting would not help: a write is refused at once.
            return None;
        }
        [core.rate_by_flushes(), core.rate_by_merges()].into_iter().flatten().reduce(f64::min)
    }

    /// Whether flushes or compactions are so far behind that `write` will soon refuse. Writers wait while this is true.
    pub fn is_behind(&self) -> bool {
        let core = &self.core;
        // If a flush has run out of disk space or the shard has stopped, writes are refused at once. Waiting would not help.
        let is_refused = core.room.is_stuck() || self.stopped().is_some();
        let memtable_bytes = core.budget.memtable_bytes.get();
        let reserve = core.budget.memtable_bytes.get() / RESERVE_PART;
        let mems = core.mems.borrow();
        let is_log_full = match core.wal.journal() {
            Some(journal) => matches!(journal.admits(0), Err(EngineError::Overloaded)),
            None => !mems.sealed.is_empty() && core.wal.fullness() >= 1.0,
        };
        !is_refused && (is_log_full || mems.is_full(memtable_bytes, reserve) || core.tables.is_stalled())
    }

    /// Whether the memtables can take another record, regardless of the log.
    pub fn has_memory(&self) -> bool {
        let memtable_bytes = self.core.budget.memtable_bytes.get();
        let mems = self.core.mems.borrow();
        mems.sealed.len() <= SEALED_MAX && !mems.is_full(memtable_bytes, memtable_bytes / RESERVE_PART) && !self.core.tables.is_stalled()
    }

    /// All namespaces for which `has_namespace` holds.
    pub fn namespaces(&self) -> Vec<NamespaceId> {
        self.core.namespaces.borrow().clone()
    }

    /// Whether anything was ever written to a namespace here.
    #[inline]
    pub fn has_namespace(&self, namespace: NamespaceId) -> bool {
        self.core.namespaces.borrow().binary_search(&namespace).is_ok()
    }

    /// Sets the namespaces whose blocks are compressed. Existing tables follow when compactions rewrite them.
    pub fn set_packed(&self, namespaces: &[NamespaceId]) {
        self.core.tables.set_packed(namespaces);
    }

    /// Whether each cell of the last batch replaced a value, with no deadline on either. Then the number of keys is unchanged.
    pub fn has_only_replaced(&self) -> bool {
        self.core.has_only_replaced.get()
    }

    /// All records up to this sequence are durable.
    #[inline]
    pub fn durable(&self) -> Seq {
        self.core.wal.durable()
    }

    /// The sequence of the last accepted write.
    pub fn last(&self) -> Seq {
        self.core.wal.last()
    }

    /// Waits until `seq` is on the disk.
    ///
    /// # Errors
    /// `Stopped`: it will never be durable.
    pub async fn wait_durable(&self, seq: Seq) -> Result<(), EngineError> {
        self.core.wal.wait(seq).await
    }

    /// Registers a hook. It gets the durable sequence after each group commit, or once the reason why the log stopped.
    pub fn on_durable(&self, hook: DurableHook) {
        self.core.wal.on_durable(hook);
    }

    /// Registers a hook. It is called with `refuses_data`, now and whenever that changes.
    pub fn on_room(&self, hook: RoomHook) {
        self.core.room.on_change(hook);
    }

    /// Registers a hook. It is called shortly after a key of a database expires.
    pub fn on_expired(&self, hook: ExpiredHook) {
        *self.core.expired_hook.borrow_mut() = Some(hook);
    }

    /// How many cells were written since the start, without the node's own notes.
    pub fn written_cells(&self) -> u64 {
        self.core.counters.data_cells.get()
    }

    /// How many values have expired since the start.
    pub fn expired(&self) -> u64 {
        self.core.counters.expired.get()
    }

    /// The reason why this shard has stopped acknowledging writes, if it has.
    pub fn stopped(&self) -> Option<String> {
        self.core.wal.stopped().or_else(|| self.core.stopped.borrow().clone())
    }

    /// Stops all writes and acknowledgements, because further writes would be lost.
    pub fn give_up(&self, why: &str) {
        self.core.stop(&EngineError::Io(std::io::Error::other(why.to_owned())));
    }

    /// The floor of a vnode. Tombstones below it may have been dropped, so writes at or below it are refused.
    fn floor_of(&self, namespace: NamespaceId, vnode: u32) -> Version {
        self.core.tables.manifest().state().vnodes.get(namespace, vnode).floor
    }

    /// The state of the log.
    pub fn wal_stats(&self) -> WalStats {
        self.core.wal.stats()
    }

    /// The vnode of a key.
    pub fn vnode_of(&self, key: KeyRef<'_>) -> u32 {
        vnode_of(key.token, self.core.store.vnodes())
    }
}
