//! The engine of one core: log, memtables, tables, and the clock that stamps. Everything the shard above needs of storage.
//!
//! A write is one log record joined into the memtable at once: visible, and durable a little later. What shows a cell that is not durable
//! yet says so (`settled`), and whoever shows it to the world waits for that. A full memtable is sealed and written as a table in the
//! background; then the log's segments are released. Reads join what memtables and tables hold of a place and stop as soon as
//! version bounds say that nothing older can matter.

use super::batch::{Batch, KeyRef};
use super::busy::Busy;
use super::cell_cache::CellCache;
use super::expire::Lags;
use super::format::wal::VoidRecord;
use super::log::Log;
use super::memtable::{self, Memtable, MemtableConfig, Tag, oldest_part};
use super::pace::rate;
use super::pick::Policy;
use super::recover::NodeStore;
use super::room::{Room, RoomHook};
use super::store_marks::RemnantFloors;
use super::tables::Tables;
use super::wal::{CEILING_AHEAD, DurableHook, WalStats};
use super::{EngineError, Planted, Seq};
use ringkv_base::limits::{BLOCK_BYTES, CLOCK_SKEW_MS_MAX, DATABASE_NAMESPACE_FIRST, TABLE_BYTES_MAX, WAL_SEGMENT_BYTES};
use ringkv_base::record::{NamespaceId, Record, Version, vnode_of};
use ringkv_base::time::{HybridClock, Mono, WallMs, hlc_ms};
use ringkv_io::Io;
use ringkv_io::signal::Signal;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Memtables that wait for their flush.
pub(super) const SEALED_MAX: usize = 2;
/// This part of the last memtable is for writes that were let in already when the rest was full.
const RESERVE_PART: usize = 16;
/// The log is so full that the memtable is flushed before it is.
const LOG_FULL: f64 = 0.7;
/// By then the reserve is given up that a full disk has.
const RESERVE_COMES: Duration = Duration::from_millis(20);
/// Segments of the log: 384 MiB, of which 0.7 fill before a flush is forced, so at least 256 MiB can be live.
const WAL_SEGMENTS: usize = 12;

/// How one core's engine is run.
#[derive(Clone, Debug)]
pub struct EngineConfig {
    pub core: u16,
    /// This node among its cluster's writers.
    pub writer: u16,
    /// Of one memtable; there are up to three.
    pub memtable_bytes: usize,
    pub memtable_chunk_bytes: usize,
    /// Half of it for blocks of tables, half for single cells.
    pub cache_bytes: usize,
    pub wal_segment_bytes: usize,
    pub wal_segments_max: usize,
    pub wal_pending_bytes_max: usize,
    pub table_bytes_max: u64,
    pub block_bytes: usize,
    /// A tombstone may be forgotten after this long, where this node alone holds the data; `None`: only by `set_floor`.
    pub forget_after_ms: Option<u64>,
    /// In a cluster: what was begun while a value was alive is over, by every node's clock, so long after all know that it has expired.
    /// `None`: this node alone holds the data.
    pub begun_is_over_ms: Option<u64>,
    /// What has expired is reclaimed so much later: until then a node whose clock is behind may give it another deadline.
    pub reclaim_after_ms: u64,
    /// Seeds the hash tables; drawn at start.
    pub hash_seed: u64,
    /// When tables are merged.
    pub policy: Policy,
}

impl EngineConfig {
    /// The usual shares of `memory_bytes`, this core's whole budget.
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
            table_bytes_max: (memory_bytes as u64 / 4).clamp(4 << 20, TABLE_BYTES_MAX / 4),
            block_bytes: BLOCK_BYTES,
            forget_after_ms: None,
            begun_is_over_ms: None,
            reclaim_after_ms: 0,
            hash_seed,
            policy: Policy::new(memtable_bytes as u64),
        }
    }
}

/// Memory alone does not decide: `read` does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NeedsDisk;

/// Gets the namespace and the key.
type ExpiredHook = Box<dyn Fn(NamespaceId, &[u8])>;

/// One core's engine. Cheap to clone; belongs to one thread.
#[derive(Clone)]
pub struct Engine {
    pub(super) core: Rc<Core>,
}

/// A memtable that takes no more writes.
pub(super) struct Sealed {
    pub(super) table: Rc<Memtable>,
    /// The last log record that may have put something into it.
    pub(super) last: Seq,
    /// That record makes these namespaces of a vnode void, once the memtable is flushed.
    pub(super) void: Option<VoidRecord>,
}

pub(super) struct Mems {
    pub(super) active: Memtable,
    /// Oldest first.
    pub(super) sealed: VecDeque<Sealed>,
}

impl Mems {
    /// No more than `reserve` bytes can be written before a flush has ended.
    fn is_full(&self, memtable_bytes: usize, reserve: usize) -> bool {
        self.sealed.len() >= SEALED_MAX && self.active.bytes() + reserve >= memtable_bytes
    }

    /// Bytes that may be written before memory is full, and bytes of the memtable whose flush makes room; None: no flush is due.
    fn ahead(&self, memtable_bytes: usize) -> Option<(u64, u64)> {
        let first = self.sealed.front()?;
        let used = self.sealed.len() * memtable_bytes + self.active.bytes() + memtable_bytes / RESERVE_PART;
        let room = ((SEALED_MAX + 1) * memtable_bytes).saturating_sub(used);
        Some((room as u64, first.table.live_bytes() as u64))
    }
}

pub(super) struct Core {
    pub(super) on_field: std::cell::OnceCell<super::store_fields::FieldHook>,
    pub(super) io: Io,
    pub(super) store: Arc<NodeStore>,
    pub(super) config: EngineConfig,
    pub(super) planted: Option<Planted>,
    pub(super) wal: Log,
    pub(super) tables: Tables,
    pub(super) mems: RefCell<Mems>,
    pub(super) busy: Busy,
    /// Heads, joined over all tables, of places that no memtable holds, or only the one that is being flushed. A write takes its place
    /// out, so what is here is all there is. Flushes and merges change no meaning.
    pub(super) cells: CellCache,
    pub(super) clock: RefCell<HybridClock>,
    /// Namespaces that were ever written here.
    pub(super) namespaces: RefCell<BTreeSet<NamespaceId>>,
    pub(super) has_floors: Cell<bool>,
    pub(super) remnant_floors: RemnantFloors,
    pub(super) room: Room,
    pub(super) stopped: RefCell<Option<String>>,
    pub(super) closing: Cell<bool>,
    /// There is something to flush, or the end has come.
    pub(super) flush_work: Signal,
    /// A flush or a merge has ended.
    pub(super) progress: Signal,
    pub(super) counters: Counters,
    /// Told of keys of databases that have expired.
    pub(super) expired_hook: RefCell<Option<ExpiredHook>>,
    /// Large writes that are about to be shown: see `bulk`.
    pub(super) showing: Cell<usize>,
    /// See `Engine::set_unread`.
    pub(super) unread: RefCell<Range<NamespaceId>>,
    /// See `Engine::has_only_replaced`.
    pub(super) has_only_replaced: Cell<bool>,
    /// For encoding places.
    pub(super) scratch: RefCell<Vec<u8>>,
    pub(super) spare_batch: Cell<Option<Batch>>,
    /// See `Engine::prefetch_writes`.
    pub(super) next_write: Cell<Option<Tag>>,
}

#[derive(Default)]
pub(super) struct Counters {
    pub(super) peeks: Cell<u64>,
    pub(super) reads: Cell<u64>,
    pub(super) flushes: Cell<u64>,
    pub(super) flushed_bytes: Cell<u64>,
    pub(super) merges: Cell<u64>,
    pub(super) merges_nested: Cell<u64>,
    pub(super) merged_bytes: Cell<u64>,
    pub(super) expired: Cell<u64>,
    pub(super) forgotten: Cell<u64>,
    pub(super) lags: RefCell<Lags>,
}

pub(super) fn add(counter: &Cell<u64>, n: u64) {
    counter.set(counter.get() + n);
}

impl Core {
    pub(super) fn memtable_config(&self) -> MemtableConfig {
        memtable_config(&self.config, self.store.vnodes())
    }

    /// A cell's deadline has passed, and was the newest of its place.
    pub(super) fn tell_expired(&self, place: &[u8]) {
        let namespace = super::format::place_namespace_token(place).0;
        if namespace >= DATABASE_NAMESPACE_FIRST
            && let (Some(hook), Ok(parsed)) = (&*self.expired_hook.borrow(), super::format::parse_place(place))
        {
            hook(namespace, &super::format::unescape(parsed.escaped_key));
        }
    }

    /// Seals the memtable that is being written, unless it is empty. False where too many wait already.
    pub(super) fn seal(&self) -> bool {
        let mems = self.mems.borrow();
        if mems.active.is_empty() && mems.active.seqs().is_none() {
            return true;
        }
        if mems.sealed.len() >= SEALED_MAX {
            return false;
        }
        drop(mems);
        self.seal_with(None);
        true
    }

    /// The same, whatever it holds and however many wait.
    pub(super) fn seal_with(&self, void: Option<VoidRecord>) {
        let mut mems = self.mems.borrow_mut();
        let next = mems.active.successor();
        let table = Rc::new(std::mem::replace(&mut mems.active, next));
        mems.sealed.push_back(Sealed { table, last: self.wal.last(), void });
        self.busy.clear();
        drop(mems);
        self.flush_work.raise();
    }

    /// Joins a cell into the memtable. `group`: as `Log::last_group`, or 0 where no place is busy.
    fn put_into(&self, mems: &mut Mems, place: &[u8], cell: &Record<'_>, (seq, group): (Seq, Seq)) {
        let entries = mems.active.len();
        mems.active.insert(place, cell, seq);
        // Where the memtable had something, the cache has nothing.
        if mems.active.len() > entries {
            self.cells.remove(place);
        }
        if group > 0
            && let Some((joined, seq)) = mems.active.get(place)
        {
            self.busy.wrote(place, &joined, (seq, group), self.wal.durable());
        }
        let namespace = super::format::place_namespace_token(place).0;
        if !self.namespaces.borrow().contains(&namespace) {
            self.namespaces.borrow_mut().insert(namespace);
        }
    }

    /// The same for a record that others have written.
    pub(super) fn put_into_memory(&self, place: &[u8], cell: &Record<'_>, seq: Seq) {
        self.put_into(&mut self.mems.borrow_mut(), place, cell, (seq, 0));
    }

    /// The memtable is to be flushed, for its own size or for the log's.
    pub(super) fn is_due(&self) -> bool {
        let mems = self.mems.borrow();
        mems.active.bytes() >= self.config.memtable_bytes || (self.wal.fullness() > LOG_FULL && mems.sealed.is_empty())
    }

    /// A manifest that can be written no more stops the shard, whoever finds it.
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
    /// A version for a write that begins now: above every version stored here, and above every one given before a restart.
    pub fn stamp(&self, now_ms: WallMs) -> Version {
        let hlc = self.core.clock.borrow_mut().stamp(now_ms);
        self.core.wal.raise_clock(hlc);
        Version::put_at(hlc, self.core.config.writer, now_ms)
    }

    /// A version above every one stored here, whatever the wall clock shows: for what only this node keeps.
    pub fn next_version(&self) -> Version {
        self.stamp(0)
    }

    /// When a put with this version expires that is to live for `ttl_ms`.
    pub fn deadline_ms(&self, version: Version, ttl_ms: u64) -> WallMs {
        let begun_ms = match self.core.planted {
            Some(Planted::TtlFromHybridClock) => hlc_ms(version.hlc()),
            _ => version.begun_ms(),
        };
        begun_ms.saturating_add(ttl_ms)
    }

    /// Notes what the wall clock shows.
    pub fn look_at_clock(&self, now_ms: WallMs) {
        self.core.clock.borrow_mut().look(now_ms);
    }

    /// The core's clock, for who stamps and observes by rules of its own.
    pub fn with_clock<R>(&self, f: impl FnOnce(&mut HybridClock) -> R) -> R {
        let mut clock = self.core.clock.borrow_mut();
        let given = f(&mut clock);
        self.core.wal.raise_clock(clock.last());
        given
    }

    /// Where the clock stands.
    pub fn clock(&self) -> u64 {
        self.core.clock.borrow().last()
    }

    /// No restart stamps at or below this clock.
    pub fn ceiling(&self) -> u64 {
        self.core.tables.manifest().state().clock_ceiling
    }

    /// A clock of this node may have given `version`, as far as this core knows.
    pub fn may_have_given(&self, version: Version, now_ms: WallMs) -> bool {
        let mut clock = self.core.clock.borrow_mut();
        clock.look(now_ms);
        clock.may_have_given(version, CLOCK_SKEW_MS_MAX)
    }

    /// The next stamp lies above `version`, which came from elsewhere.
    pub fn observe(&self, version: Version) {
        self.core.clock.borrow_mut().observe(version.hlc());
        self.core.wal.raise_clock(version.hlc());
    }

    /// Waits until no restart can stamp `version` again: before it is told to somebody while nothing is stored under it.
    ///
    /// # Errors
    /// `Stopped`, `Overloaded`, `DiskFull`.
    pub async fn make_ceiling_durable(&self, version: Version) -> Result<(), EngineError> {
        // In the manifest, not in the log: the log's groups go when their data is in tables, and with them what they say of the clock.
        let manifest = self.core.tables.manifest();
        if manifest.state().clock_ceiling >= version.hlc() {
            return Ok(());
        }
        let raise = async || self.core.checked(manifest.raise_ceiling(version.hlc().saturating_add(CEILING_AHEAD)).await);
        match raise().await {
            // The reserve is given up for this, among others: a full disk must not keep a node from coordinating.
            Err(EngineError::DiskFull) => {
                self.core.io.sleep(RESERVE_COMES).await;
                raise().await
            }
            other => other,
        }
    }

    /// An empty batch, in the memory of one that was given back. An urgent one is durable as soon as the disk allows, another one within
    /// `INTERVAL_MS_MAX`.
    pub fn batch(&self, urgent: bool) -> Batch {
        self.core.spare_batch.take().map_or_else(|| Batch::new(urgent), |batch| batch.renewed(urgent))
    }

    /// Keeps a batch's memory for the next one.
    pub fn give_back(&self, batch: Batch) {
        self.core.spare_batch.set(Some(batch));
    }

    /// Stores a batch: visible at once, durable when `durable()` has reached what this gives.
    ///
    /// # Errors
    /// Nothing was stored: `Overloaded` (flushes or the log do not keep up), `DiskFull` (only for what stores something), `Superseded` (a
    /// part of a cell is at or below its vnode's floor), `Stopped`, `TooLarge`.
    pub fn write(&self, batch: &Batch) -> Result<Seq, EngineError> {
        self.is_above_floors(batch)?;
        self.write_admitted(batch)
    }

    /// The same whatever the floors: for who has asked `cluster::forget` in this turn, which knows what may lie below them.
    ///
    /// # Errors
    /// As `write`, but never `Superseded`.
    pub fn write_admitted(&self, batch: &Batch) -> Result<Seq, EngineError> {
        let core = &self.core;
        assert!(core.store.is_committed(), "writes begin when the order of cores is in force");
        assert!(!batch.is_empty());
        self.may_write(batch)?;
        let seq = core.noted(core.wal.append(batch.record(), batch.is_urgent()))?;
        core.clock.borrow_mut().observe(batch.newest().hlc());
        core.wal.raise_clock(batch.newest().hlc());
        {
            let mut mems = core.mems.borrow_mut();
            let group = if core.busy.is_empty() { 0 } else { core.wal.last_group() };
            let mut cells = batch.cells();
            mems.active.take_replaced();
            while let Some(cell) = cells.next_cell().expect("a batch that was encoded here") {
                core.put_into(&mut mems, cell.place, &cell.cell, (seq, group));
            }
            // A large write (`bulk`) goes past memtables. It may have deleted a value that is older than a table.
            let (replaced, oldest) = mems.active.take_replaced();
            core.has_only_replaced.set(replaced == batch.len() && oldest > core.tables.tree().newest_from(0, Tables::newest_of));
        }
        if batch.has_fields {
            core.tell_fields(batch, seq);
        }
        if core.is_due() {
            core.seal();
        }
        Ok(seq)
    }

    /// The same for a batch whose versions `stamp` has just given: these lie above every floor.
    ///
    /// # Errors
    /// As `write`.
    pub fn write_stamped(&self, batch: &Batch) -> Result<Seq, EngineError> {
        debug_assert!(self.is_above_floors(batch).is_ok());
        self.write_admitted(batch)
    }

    fn may_write(&self, batch: &Batch) -> Result<(), EngineError> {
        let core = &self.core;
        if !batch.has_payload() {
            self.is_running()?;
        } else {
            self.may_grow()?;
        }
        let is_full = core.mems.borrow().is_full(core.config.memtable_bytes, 0);
        if is_full { Err(self.behind()) } else { Ok(()) }
    }

    fn is_running(&self) -> Result<(), EngineError> {
        self.core.stopped.borrow().as_ref().map_or(Ok(()), |why| Err(EngineError::Stopped(why.clone())))
    }

    /// Tables may be added.
    pub fn may_grow(&self) -> Result<(), EngineError> {
        self.is_running()?;
        match () {
            () if self.core.room.is_lacking() => Err(EngineError::DiskFull),
            () if self.core.tables.is_stalled() => Err(self.behind()),
            () => Ok(()),
        }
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
                // Each part by itself: under a new deadline an old value could come back.
                if oldest_part(&cell.cell) <= self.floor_of(namespace, vnode_of(token, core.store.vnodes())) {
                    return Err(EngineError::Superseded);
                }
            }
        }
        Ok(())
    }

    /// Bytes a second that may be written so that flushes and merges keep up without a cliff; None: as fast as they come.
    pub fn write_rate(&self) -> Option<f64> {
        let core = &self.core;
        if core.room.is_lacking() || core.wal.is_disk_full() || core.closing.get() || self.stopped().is_some() {
            // Waiting would not help: a write is refused at once.
            return None;
        }
        let now = core.io.now();
        let flushes = core.mems.borrow().ahead(core.config.memtable_bytes).map(|(room, sealed_bytes)| {
            // A flush makes room in the log too.
            let in_log = (1.0 - core.wal.fullness()) * (core.config.wal_segments_max * core.config.wal_segment_bytes) as f64;
            let room = room.min(in_log.max(0.0) as u64);
            let (left, speed) = (core.tables.flushing.left().unwrap_or(sealed_bytes), core.tables.flushing.speed(now));
            rate(room, left, speed)
        });
        [flushes, self.merge_rate(now)].into_iter().flatten().reduce(f64::min)
    }

    fn merge_rate(&self, now: Mono) -> Option<f64> {
        let core = &self.core;
        let (tables, memtable_bytes) = (&core.tables, core.config.memtable_bytes as u64);
        let in_memory = {
            let mems = core.mems.borrow();
            mems.sealed.len() as u64 * memtable_bytes + mems.active.bytes() as u64
        };
        let policy = &tables.config().policy;
        let above_max = (tables.underway.get().last as f64 * policy.above_room_share) as u64;
        let behind = tables.behind(memtable_bytes, in_memory)?;
        Some(behind.rate(policy.pace_runs() as u64 * memtable_bytes, above_max, tables.merging.speed(now)))
    }

    /// Flushes and merges are so far behind that `write` will soon refuse: a writer waits until they are not.
    pub fn is_behind(&self) -> bool {
        let core = &self.core;
        // Where not even a flush finds room, or the shard stopped, it is refused at once: waiting would not help.
        let is_refused = core.room.is_stuck() || self.stopped().is_some();
        let (memtable_bytes, reserve) = (core.config.memtable_bytes, core.config.memtable_bytes / RESERVE_PART);
        let mems = core.mems.borrow();
        let is_log_full = match core.wal.journal() {
            Some(journal) => matches!(journal.admits(0), Err(EngineError::Overloaded)),
            None => !mems.sealed.is_empty() && core.wal.fullness() >= 1.0,
        };
        !is_refused && (is_log_full || mems.is_full(memtable_bytes, reserve) || core.tables.is_stalled())
    }

    /// Flushes and merges leave room for another record, whatever the log has.
    pub fn has_memory(&self) -> bool {
        let memtable_bytes = self.core.config.memtable_bytes;
        let mems = self.core.mems.borrow();
        mems.sealed.len() <= SEALED_MAX && !mems.is_full(memtable_bytes, memtable_bytes / RESERVE_PART) && !self.core.tables.is_stalled()
    }

    /// All namespaces for which `has_namespace` holds.
    pub fn namespaces(&self) -> Vec<NamespaceId> {
        self.core.namespaces.borrow().iter().copied().collect()
    }

    /// Something was written here to a namespace, ever.
    pub fn has_namespace(&self, namespace: NamespaceId) -> bool {
        self.core.namespaces.borrow().contains(&namespace)
    }

    /// The namespaces whose tables are packed from now on; what is on disk follows when merges rewrite it.
    pub fn set_packed(&self, namespaces: &[NamespaceId]) {
        self.core.tables.set_packed(namespaces);
    }

    /// Each cell of the last batch took the place of a value, and neither had a deadline: there are as many keys as before.
    pub fn has_only_replaced(&self) -> bool {
        self.core.has_only_replaced.get()
    }

    /// So much of the memory of the cache of blocks is somebody else's.
    pub fn lend(&self, bytes: usize) {
        self.core.tables.cache.set_budget((self.core.config.cache_bytes / 2).saturating_sub(bytes));
    }

    /// Everything up to here is on the disk.
    pub fn durable(&self) -> Seq {
        self.core.wal.durable()
    }

    /// The sequence of the last write that was taken.
    pub fn last(&self) -> Seq {
        self.core.wal.last()
    }

    /// Waits until `seq` is on the disk.
    ///
    /// # Errors
    /// `Stopped` when it never will be.
    pub async fn wait_durable(&self, seq: Seq) -> Result<(), EngineError> {
        self.core.wal.wait(seq).await
    }

    /// Has `hook` called with the durable sequence after each group of the log, or once with why the log stopped.
    pub fn on_durable(&self, hook: DurableHook) {
        self.core.wal.on_durable(hook);
    }

    /// Has `hook` called now, and whenever the disk is found full (true) or writes are taken again (false).
    pub fn on_room(&self, hook: RoomHook) {
        self.core.room.on_change(hook);
    }

    /// Has `hook` called for each key of a database that expires, within a moment.
    pub fn on_expired(&self, hook: ExpiredHook) {
        *self.core.expired_hook.borrow_mut() = Some(hook);
    }

    /// Why this shard acknowledges nothing any more.
    pub fn stopped(&self) -> Option<String> {
        self.core.wal.stopped().or_else(|| self.core.stopped.borrow().clone())
    }

    /// From here on nothing is acknowledged and nothing is written, since what is written would be lost.
    pub fn give_up(&self, why: &str) {
        self.core.stop(&EngineError::Io(std::io::Error::other(why.to_owned())));
    }

    /// Below a vnode's floor the dead may have been forgotten: writes at or below it are refused.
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
