//! Opening an engine: the manifest's tables, the log's records, the clock above everything that was ever stamped; with another core count
//! first the move from the old folders (`moving`). And closing it.

use crate::damage::{Damage, keep_scrubbing};
use crate::folder::moving::vnode_edits;
use crate::folder::recover::NodeStore;
use crate::format::layout::{CHANGES, PARTITIONS};
use crate::format::manifest::Edit;
use crate::format::wal::{LogRecord, VnodesRecord, parse_record};
use crate::lsm::manifest::{self, Manifest, State};
use crate::lsm::tables::{Tables, TablesConfig};
use crate::memory::cache::Cache;
use crate::memory::cell_cache::CellCache;
use crate::memory::memtable::Memtable;
use crate::space::room::{self, Room, room_loop};
use crate::store::busy::Busy;
use crate::store::deltas::Expander;
use crate::store::marks::RemnantFloors;
use crate::store::{Core, Counters, Engine, EngineConfig, Mems, Sealed, add, memtable_config};
use crate::wal::log::Log;
use crate::wal::replay::WalReader;
use crate::wal::{Wal, WalConfig, WalReport};
use crate::{EngineError, Planted, Seq};
use ringkv_base::limits::PARTITION_NAMESPACES;
use ringkv_base::record::{NamespaceId, Version};
use ringkv_base::time::{HybridClock, hlc_ms};
use ringkv_io::executor::signal::Signal;
use ringkv_io::{Boxed, Class, Io};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

/// What opening found.
#[derive(Clone, Debug, Default)]
pub struct OpenReport {
    /// This shard's log; from `read_old_logs` what it read of the old shards' logs.
    pub(crate) wal: WalReport,
    pub(crate) tables: usize,
    /// Tables that were written while the log was replayed.
    pub flushes: u64,
    /// The data came from another list of cores.
    pub(crate) moved: bool,
}

/// What replaying fills.
pub(crate) struct Replayed {
    pub(crate) active: Memtable,
    pub(crate) deltas: Expander,
    pub(crate) newest: Version,
    namespaces: BTreeSet<NamespaceId>,
    pub(crate) vnodes: Vec<VnodesRecord>,
    pub(crate) last: Seq,
}

impl Replayed {
    pub(crate) fn new(config: &EngineConfig, vnodes: u32) -> Replayed {
        let active = Memtable::new(memtable_config(config, vnodes));
        Replayed { active, deltas: Expander::default(), newest: Version::ZERO, namespaces: BTreeSet::new(), vnodes: Vec::new(), last: 0 }
    }

    /// Joins a record in. Some of its deltas may wait for `settle`.
    pub(crate) fn take(&mut self, seq: Seq, record: &[u8]) -> Result<(), EngineError> {
        self.take_some(seq, record, |_| true)
    }

    /// The same for the cells of some places.
    pub(crate) fn take_some(&mut self, seq: Seq, record: &[u8], is_wanted: impl Fn(&[u8]) -> bool) -> Result<(), EngineError> {
        let damaged = |what| EngineError::corrupt("a record of the log", seq, what);
        match parse_record(record).map_err(damaged)? {
            LogRecord::Batch(mut batch) => {
                let mut deltas = batch.deltas();
                while let Some(delta) = deltas.next_cell().map_err(damaged)? {
                    self.newest = self.newest.max(delta.cell.newest());
                    if is_wanted(delta.place) {
                        self.deltas.take(&mut self.active, &delta, seq).map_err(damaged)?;
                    }
                }
                while let Some(cell) = batch.next_cell().map_err(damaged)? {
                    self.newest = self.newest.max(cell.cell.newest());
                    if is_wanted(cell.place) {
                        self.active.insert_encoded(&cell, seq);
                    }
                    self.namespaces.insert(crate::format::place_namespace_token(cell.place).0);
                }
            }
            LogRecord::Vnodes(record) => self.vnodes.push(record),
            LogRecord::Ceiling(hlc) => {
                self.newest = self.newest.max(Version::put(hlc, 0));
                self.active.cover(seq);
            }
        }
        self.last = self.last.max(seq);
        Ok(())
    }

    /// See `Expander::settle`.
    pub(crate) async fn settle(&mut self, older: &[Memtable], tables: &Tables) -> Result<(), EngineError> {
        self.deltas.settle(&mut self.active, older, tables).await
    }

    /// The memtable, if it is so full that it must be flushed before more is taken.
    pub(crate) fn full(&mut self, config: &EngineConfig, vnodes: u32) -> Option<Memtable> {
        let next = || Memtable::new(memtable_config(config, vnodes));
        (self.active.bytes() >= config.memtable_bytes && !self.active.is_empty()).then(|| std::mem::replace(&mut self.active, next()))
    }
}

impl Engine {
    /// Reads shard `config.core`'s share of the old logs where the data moves to another list of cores; nothing to do otherwise. Every
    /// shard does before any opens.
    ///
    /// # Errors
    /// Damage, with file and offset; a later format; `DiskFull`; of the disk. Nothing of the old order has changed.
    pub fn read_old_logs<'a>(
        io: &'a Io,
        store: &'a Arc<NodeStore>,
        config: &'a EngineConfig,
    ) -> Boxed<'a, Result<OpenReport, EngineError>> {
        Box::pin(async move {
            match store.moving() {
                Some(moving) => Box::pin(moving.read(io, store, config)).await,
                None => Ok(OpenReport::default()),
            }
        })
    }

    /// Opens shard `config.core` of a node's folder, after `read_old_logs`. Writes are taken only after `NodeStore::commit`.
    ///
    /// # Errors
    /// Damage, with file and offset; a later format; of the disk.
    pub fn open<'a>(io: &'a Io, store: &'a Arc<NodeStore>, config: EngineConfig) -> Boxed<'a, Result<(Engine, OpenReport), EngineError>> {
        Box::pin(async move {
            assert!(config.core < store.cores());
            let dir = store.shard_dir(config.core);
            let mut report = OpenReport::default();
            if let Some(moving) = store.moving() {
                report.moved = true;
                manifest::write_new(io, &dir, store.identity(), &moving.state(store, config.core)).await?;
            } else if !manifest::exists(io, &dir).await? {
                manifest::write_new(io, &dir, store.identity(), &State::default()).await?;
            }
            room::give_up(io, &dir).await?;
            let manifest = Manifest::open_settled(io, &dir, store.identity()).await?;
            let released = manifest.state().released;
            let tables = open_tables(io, store, &config, manifest, false).await?;
            report.tables = tables.tree().tables().count();
            let mut reader = WalReader::open(io, &dir, store.identity(), released).await?;
            let mut replayed = Replayed::new(&config, store.vnodes());
            let vnodes = store.vnodes();
            while reader.next_group(&mut |seq, record| replayed.take(seq, record)).await? {
                replayed.settle(&[], &tables).await?;
                if let Some(full) = replayed.full(&config, vnodes) {
                    tables.flush(&full, replayed.last).await?;
                    report.flushes += 1;
                }
            }
            let edits: Vec<Edit> = replayed.vnodes.iter().flat_map(|one| vnode_edits(one, vnodes, &|_| true)).collect();
            if !edits.is_empty() {
                tables.manifest().commit(edits, |_| ()).await?;
            }
            let ceiling = ceiling(&tables, &replayed, reader.ceiling);
            let released = tables.manifest().state().released;
            let wal_config = WalConfig {
                identity: store.identity(),
                segment_bytes: config.wal_segment_bytes,
                segments_max: config.wal_segments_max,
                pending_bytes_max: config.wal_pending_bytes_max,
                begins_short: config.is_shared,
                released,
            };
            let (wal, wal_report) = Wal::start(io, &dir, wal_config, reader).await?;
            report.wal = wal_report;
            let engine = Engine { core: Rc::new(assemble(io, store, config, Log::Own(wal), tables, replayed, ceiling)) };
            engine.count_flushes(report.flushes);
            engine.load_horizon().await?;
            engine.core.load_notes().await;
            engine.start();
            Ok((engine, report))
        })
    }

    /// As `NodeStore::format`.
    pub fn format(&self) -> u16 {
        self.core.store.format()
    }

    /// As `NodeStore::raise_format`. One at a time.
    ///
    /// # Errors
    /// Of the disk.
    pub fn raise_format(&self, format: u16) -> Boxed<'_, Result<(), EngineError>> {
        Box::pin(async move { self.core.store.raise_format(&self.core.io, format).await })
    }

    /// As `NodeStore::is_copy`.
    pub fn is_copy(&self) -> bool {
        self.core.store.is_copy()
    }

    /// Rows of changes may be written: see `Layout::has_changes`.
    #[inline]
    pub fn has_changes(&self) -> bool {
        self.core.store.requires(CHANGES)
    }

    /// Maps and outbox rows may be written: see `Layout::has_partitions`.
    pub fn has_partitions(&self) -> bool {
        self.core.store.requires(PARTITIONS)
    }

    /// Allows them, unless another core is writing the layout.
    ///
    /// # Errors
    /// Of the disk.
    pub fn allow_partitions(&self) -> Boxed<'_, Result<(), EngineError>> {
        self.core.store.require(&self.core.io, PARTITIONS)
    }

    /// As `NodeStore::allow_changes`.
    ///
    /// # Errors
    /// Of the disk.
    pub fn allow_changes(&self) -> Boxed<'_, Result<(), EngineError>> {
        Box::pin(async move { self.core.store.allow_changes(&self.core.io).await })
    }

    /// Counts memtables that were written as tables while logs were read.
    pub fn count_flushes(&self, flushes: u64) {
        add(&self.core.counters.flushes, flushes);
    }

    /// Starts the background work.
    pub(crate) fn start(&self) {
        let io = &self.core.io;
        let core = Rc::downgrade(&self.core);
        self.core.wal.on_full(Box::new(move || core.upgrade().iter().for_each(|core| core.room.lack())));
        drop(io.spawn(Class::Replication, room_loop(self.core.clone())));
        // A fifth of a full core: while a memtable waits to be flushed, every lookup costs more, and writes may have to wait for it.
        drop(io.spawn(Class::Replication, crate::store::work::flush_loop(self.core.clone())));
        drop(io.spawn(Class::Background, crate::store::work::merge_loop(self.core.clone())));
        drop(io.spawn(Class::Background, crate::store::work::expiry_loop(self.core.clone())));
        if self.core.config.care.is_some() {
            drop(io.spawn(Class::Background, keep_scrubbing(self.clone())));
        }
    }

    /// Makes everything durable and ends the background work. No write may follow.
    ///
    /// # Errors
    /// Something is not durable: why.
    pub fn close(&self) -> Boxed<'_, Result<(), EngineError>> {
        Box::pin(async move {
            self.core.closing.set(true);
            self.core.flush_work.raise();
            self.core.progress.raise();
            self.core.tables.indexing.changed.raise();
            self.core.wal.close().await
        })
    }
}

/// The highest clock that may have been given out.
pub(crate) fn ceiling(tables: &Tables, replayed: &Replayed, log: u64) -> u64 {
    log.max(newest_in_tables(tables)).max(replayed.newest.hlc()).max(manifest_ceiling(tables))
}

/// The clock of the newest cell in any table.
pub(crate) fn newest_in_tables(tables: &Tables) -> u64 {
    tables.tree().tables().map(|table| table.table.info().versions.1.hlc()).max().unwrap_or(0)
}

/// New stamps must lie above this clock: one below a fence or floor would be refused. It is stored without a flush, so it can be far ahead
/// of the tables.
pub(crate) fn manifest_ceiling(tables: &Tables) -> u64 {
    let state = tables.manifest().state();
    state.vnodes.iter().map(|(.., record)| record.floor.max(record.fence).hlc()).fold(state.clock_ceiling, u64::max)
}

pub(crate) fn assemble(
    io: &Io,
    store: &Arc<NodeStore>,
    config: EngineConfig,
    wal: Log,
    tables: Tables,
    replayed: Replayed,
    ceiling: u64,
) -> Core {
    let planted = io.planted();
    let above = if Planted::ClockRestartedLow.is_in(planted) { 0 } else { ceiling };
    wal.raise_clock(above);
    let state = tables.manifest().state().clone();
    let has_floors = state.vnodes.iter().any(|(_, _, _, record)| record.floor > Version::ZERO);
    let mut namespaces = replayed.namespaces;
    namespaces.extend(state.vnodes.iter().map(|(namespace, ..)| namespace));
    let tree = tables.tree();
    for table in tree.tables() {
        namespaces.extend(table.table.properties().bounds.iter().map(|bounds| bounds.namespace));
    }
    if let Some(hidden) = namespaces.range(PARTITION_NAMESPACES).next().filter(|_| config.forget_after_ms.is_none()) {
        // The wall clock may be wrong. The floor was raised by one that had been compared with others.
        let passed_ms = hlc_ms(state.vnodes.get(*hidden, 0).floor.hlc()).min(io.wall_ms());
        [&tables.expiry().opened_ms, &tables.expiry().bound_ms].into_iter().for_each(|time| time.set(passed_ms));
    }
    if config.doubts_wall_clock {
        tables.expiry().trusted_ms.set(0);
    }
    // A replica's data folder changes with each copy.
    let folder = store.data.parent().filter(|_| wal.kept().is_some()).unwrap_or(&store.data);
    Core {
        io: io.clone(),
        store: store.clone(),
        clock: RefCell::new(HybridClock::new(above, config.core, store.cores())),
        wal,
        tables,
        busy: Busy::new(config.hash_seed),
        deltas: Default::default(),
        on_field: Default::default(),
        mems: RefCell::new(Mems { active: replayed.active, sealed: VecDeque::<Sealed>::new() }),
        cells: CellCache::new(config.cache_bytes / 2, config.hash_seed),
        namespaces: RefCell::new(Vec::from_iter(namespaces)),
        unforgotten: RefCell::default(),
        linked: RefCell::default(),
        has_floors: Cell::new(has_floors),
        remnant_floors: RemnantFloors::new(io.wall_ms().max(hlc_ms(above))),
        room: Room::new(config.memtable_bytes_min()),
        budget: crate::memory::budget::Budget::new(&config),
        damage: Damage::new(config.care.as_ref(), folder),
        stopped: RefCell::default(),
        closing: Cell::new(false),
        flush_work: Signal::new(),
        progress: Signal::new(),
        is_flush_awaited: Cell::new(false),
        gentle_upto: Cell::new(None),
        logged_at_seal: Cell::new(0),
        traffic: Default::default(),
        counters: Counters::default(),
        expired_hook: Default::default(),
        showing: Default::default(),
        unread: RefCell::default(),
        has_only_replaced: Default::default(),
        usages: RefCell::default(),
        scratch: RefCell::default(),
        spare_batch: Cell::default(),
        next_write: Cell::default(),
        config,
        planted,
    }
}

/// How this shard keeps tables.
pub(crate) fn tables_config(store: &NodeStore, config: &EngineConfig) -> TablesConfig {
    TablesConfig {
        dir: store.tables_dir(),
        shard: config.core,
        vnodes: store.vnodes(),
        table_bytes: config.table_bytes_max,
        reclaim_after_ms: config.reclaim_after_ms,
        policy: config.policy.of_core(config.core),
        block_bytes: config.block_bytes,
        packs_databases: config.packs_databases,
        care: config.care.clone(),
        is_replica: false,
        replicated_vnodes: config
            .begun_is_over_ms
            .map(|_| (0..store.vnodes()).filter(|vnode| store.owner(*vnode) == config.core).collect()),
        is_folder_lost: store.is_folder_lost(),
    }
}

pub(crate) async fn open_tables(
    io: &Io,
    store: &Arc<NodeStore>,
    config: &EngineConfig,
    manifest: Manifest,
    is_replica: bool,
) -> Result<Tables, EngineError> {
    let cache = Rc::new(Cache::new(config.cache_bytes / 2, config.hash_seed));
    Tables::open(io, TablesConfig { is_replica, ..tables_config(store, config) }, manifest, cache, Rc::default(), |id| store.file(id)).await
}
