//! The tables of one shard: its tree, its manifest, and the work between memory and disk. A flush makes a table of a memtable; `compact`
//! merges tables; `expire` counts what their deadlines end; `snapshot` links them. Files go when nothing shows them any more (`reap`).

use crate::compaction::duty::STEP_BYTES;
use crate::compaction::expire::DiskExpiry;
use crate::compaction::pace::{Behind, FLUSHES_OVER, MERGES_OVER, Meter};
use crate::compaction::pick::{Major, Policy, TreeShape};
use crate::damage::{Care, rebuild};
use crate::format::manifest::{Edit, Level, TableId, TableRecord};
use crate::format::table::Header;
use crate::format::{Identity, key_prefix_len};
use crate::lsm::levels::{Levels, Release, TableFile, TableRef, Tree};
use crate::lsm::manifest::Manifest;
use crate::memory::memtable::Memtable;
use crate::table::block::BlockCache;
use crate::table::filter::{bits_for_false_positives, prefix_hash};
use crate::table::version_index::VersionIndex;
use crate::table::writer::{TableOptions, TableWriter};
use crate::table::{Cause, Table, TableStats};
use crate::{EngineError, Planted, Seq, is_disk_full};
use arrayvec::ArrayVec;
use ringkv_base::codec::Malformed;
use ringkv_base::limits::{BLOCK_BYTES, TABLE_BYTES_MAX};
use ringkv_base::record::{NamespaceId, Version};
use ringkv_base::time::WallMs;
use ringkv_io::Io;
use ringkv_io::executor::signal::Signal;
use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A flush is cut into tables of this share of a merge's. A merge lets go of each input table as soon as it is consumed, with its filter,
/// its index and its file; so what it still holds of consumed inputs is, over a full level 0, about one table's worth and a half.
const FLUSH_TABLE_SHARE: u64 = 8;
/// But not into smaller ones: a file and its sync would cost more than they free.
const FLUSH_TABLE_BYTES_MIN: u64 = 64 * 1024;

/// Entries that a flush takes from its memtable at a time.
pub(crate) const FLUSHED_TOGETHER: usize = 16;

/// A place and its cell, both encoded.
pub(crate) type Entry<'a> = (&'a [u8], &'a [u8]);
/// Is shown the entries of a flush. It tells for the first ones, at least one, whether readers can do without their blocks. The others are
/// shown again.
pub(crate) type Keeper<'a> = &'a dyn Fn(&[Entry<'_>]) -> Kept;
pub(crate) type Kept = ArrayVec<bool, FLUSHED_TOGETHER>;
pub(crate) const KEEPS_NONE: Keeper<'static> = &|entries| entries.iter().map(|_| false).collect();

/// Gives the duty cycle of a flush or a merge.
pub(crate) type Duty<'a> = &'a dyn Fn() -> f64;

/// Room goes back to the file system in steps of this size. On a disk that discards it, reads wait about a millisecond for each MiB.
pub(crate) const FREED_BYTES: u64 = 512 * 1024;

/// How a shard's tables are kept.
#[derive(Clone, Debug)]
pub(crate) struct TablesConfig {
    /// The folder of all tables of the node.
    pub dir: PathBuf,
    pub shard: u16,
    /// Equal arcs of the ring.
    pub vnodes: u32,
    /// Bytes of one table that a merge writes: the extra space that it takes, and how far a crash sets it back.
    pub table_bytes: u64,
    /// As in `EngineConfig`.
    pub reclaim_after_ms: u64,
    pub policy: Policy,
    /// A block of a table is closed when it reaches this.
    pub block_bytes: usize,
    /// As in `EngineConfig`.
    pub packs_databases: bool,
    /// As in `EngineConfig`.
    pub care: Option<Arc<Care>>,
    /// The tables of a database's replica: a copy replaces them all if any range is lost.
    pub is_replica: bool,
    /// In a cluster: the vnodes of this core, whose lost ranges other nodes can bring back.
    pub replicated_vnodes: Option<Vec<u32>>,
    /// A sync of the folder of tables failed, whichever shard asked for it: names that were waiting are lost, and no later sync says so.
    pub is_folder_lost: Arc<AtomicBool>,
}

/// What a shard's memtables hold, for work that runs beside them. Asked again and again, never remembered.
pub(crate) trait Memory {
    /// This shard owns the vnode.
    fn owns(&self, vnode: u32) -> bool;
    /// The least version in any memtable of a vnode, the one being flushed included.
    fn oldest(&self, namespace: NamespaceId, vnode: u32) -> Option<Version>;
    /// The greatest version of any part of the cell at a place in any memtable.
    fn newest(&self, place: &[u8]) -> Option<Version>;
    /// The floor for what expired values left (`merge::World`).
    fn remnant_floor(&self, _namespace: NamespaceId, _vnode: u32) -> Version {
        Version::MAX
    }
    /// Whether the writes of a namespace arrive in the order of their versions.
    fn has_one_writer(&self, _namespace: NamespaceId) -> bool {
        false
    }
    /// A cell on disk expired and was counted: what caches hold of it can go.
    fn expired(&self, place: &[u8]);
    /// The shard is closing: a merge stops at its next slice.
    fn is_closing(&self) -> bool {
        false
    }
    /// See `Core::is_merge_late`.
    fn is_merge_late(&self) -> bool {
        false
    }
    /// The part of the time in which a merge should work.
    fn merge_duty(&self) -> f64 {
        1.0
    }
}

/// The tables of one shard.
pub(crate) struct Tables {
    pub(crate) io: Io,
    pub(crate) config: TablesConfig,
    pub(crate) planted: Option<Planted>,
    pub(crate) manifest: Manifest,
    pub(crate) levels: Levels<Table>,
    pub(crate) expiry: DiskExpiry,
    pub(crate) cache: Rc<BlockCache>,
    pub(crate) indexing: Indexing,
    stats: Rc<TableStats>,
    /// Namespaces whose blocks are packed, in tables that are begun from now on.
    packed: RefCell<Rc<[NamespaceId]>>,
    /// Of what merges took into the last level, the share that replaced something.
    pub(crate) overwritten_share: Cell<f64>,
    /// See `TreeShape::has_room`.
    pub(crate) has_room: Cell<bool>,
    /// How far the flush and the merge under way are.
    pub(crate) flushing: Meter,
    pub(crate) merging: Meter,
    pub(crate) underway: Cell<Underway>,
    /// Bytes that an output table of a merge may have now, where that is less than `table_bytes`.
    pub(crate) slice_bytes: Cell<u64>,
    /// This merge runs when no other is due.
    pub(crate) major: Cell<Option<Major>>,
    /// The file system can give back the front of a file, as far as is known.
    pub(crate) has_holes: Cell<bool>,
    /// Files that no tree shows and that could not be removed yet.
    unremoved: RefCell<Vec<PathBuf>>,
}

/// Whether tables get version indexes: see `store::versions`.
#[derive(Default)]
pub(crate) struct Indexing {
    /// `None`: they get none.
    pub seed: Cell<Option<u64>>,
    pub bytes_max: Cell<usize>,
    /// Raised when the limit or the tree has changed.
    pub changed: Signal,
}

/// Merges under way, as far as the pace of writes depends on them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Underway {
    /// Runs of level 0 that the one under way takes in.
    pub level0: usize,
    pub is_into_last: bool,
    /// Runs of level 0 that others take in, which wait; what is left of them, in flushes, and bytes that these still have to go through.
    pub held: usize,
    pub held_flushes: f64,
    pub held_left: u64,
    /// Bytes of level 1 that a merge into the last level does not take in, and of the last level.
    pub above: u64,
    pub last: u64,
}

/// A table that is written but not shown by any tree yet.
pub(crate) struct NewTable {
    pub record: TableRecord,
    pub table: Rc<Table>,
    pub file: Arc<TableFile>,
}

impl Tables {
    /// Opens the tables that a manifest names. `file` gives a table's file, the same for all shards that hold it.
    ///
    /// # Errors
    /// A table is missing or damaged.
    pub(crate) async fn open(
        io: &Io,
        config: TablesConfig,
        manifest: Manifest,
        cache: Rc<BlockCache>,
        stats: Rc<TableStats>,
        file: impl Fn(TableId) -> Arc<TableFile>,
    ) -> Result<Tables, EngineError> {
        assert!(config.table_bytes <= TABLE_BYTES_MAX);
        let expiry = DiskExpiry::new(io.wall_ms());
        let (io, packed, overwritten_share) = (io.clone(), RefCell::new(Rc::from([])), Cell::new(0.0));
        let (flushing, merging) = (Meter::new(FLUSHES_OVER), Meter::new(MERGES_OVER));
        let tables = Tables {
            planted: io.planted(),
            io,
            slice_bytes: Cell::new(config.table_bytes),
            config,
            manifest,
            levels: Levels::default(),
            expiry,
            cache,
            stats,
            packed,
            overwritten_share,
            flushing,
            merging,
            indexing: Indexing::default(),
            has_room: Cell::new(false),
            underway: Cell::default(),
            major: Cell::default(),
            has_holes: Cell::new(true),
            unremoved: RefCell::default(),
        };
        let (records, mut opened) = (tables.manifest.state().tables.clone(), Vec::new());
        for (id, record) in records {
            let file = file(id);
            match open_table(&tables.io, tables.manifest.identity(), &file, &tables.stats).await {
                Err(why) if why.is_damage() && tables.config.care.is_some() => {
                    let new = Box::pin(rebuild(&tables, &record, why)).await?;
                    opened.extend(new.into_iter().map(|new| (new.record.id, new.table, new.file)));
                }
                table => opened.push((id, table?, file)),
            }
        }
        tables.levels.adopt(&tables.manifest.state(), opened)?;
        tables.look_at_merges(false);
        Ok(tables)
    }

    /// The tree as it is now, for a read.
    #[inline]
    pub(crate) fn tree(&self) -> Rc<Tree<Table>> {
        self.levels.current()
    }

    /// Counters of reads and filters.
    pub(crate) fn stats(&self) -> &TableStats {
        &self.stats
    }

    /// The namespaces whose blocks are packed from now on. What is in tables stays as it is until a merge rewrites it.
    pub(crate) fn set_packed(&self, namespaces: &[NamespaceId]) {
        *self.packed.borrow_mut() = namespaces.into();
    }

    pub(crate) fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    pub(crate) fn config(&self) -> &TablesConfig {
        &self.config
    }

    pub(crate) fn expiry(&self) -> &DiskExpiry {
        &self.expiry
    }

    /// Level 0 is so full that writes must wait for compaction. With writes at the pace that merges allow it never is.
    pub(crate) fn is_stalled(&self) -> bool {
        self.level0().iter().sum::<f64>() >= self.config.policy.stall_runs() as f64
    }

    /// Level 0 in flushes: runs that no merge takes in, those that the merge under way does, and those of one that waits for it. Of a run
    /// that is consumed in part the rest counts, which is what lies on the disk and what reads look at.
    fn level0(&self) -> [f64; 3] {
        let Underway { level0, held, held_flushes, .. } = self.underway.get();
        let free = self.tree().level0_runs().saturating_sub(level0 + held);
        [free as f64, level0 as f64 * self.merging.part_left().unwrap_or(1.0), held_flushes]
    }

    /// Level 0 over the size at which its merge is due.
    pub(crate) fn backlog(&self) -> f64 {
        self.level0().iter().sum::<f64>() / self.config.policy.level0_runs as f64
    }

    /// How far merges are behind, where `in_memory` bytes wait above them; None: no merge is due.
    pub(crate) fn behind(&self, memtable_bytes: u64, in_memory: u64) -> Option<Behind> {
        let (left, policy, underway) = (self.merging.left(), &self.config.policy, self.underway.get());
        let bytes = self.level0().map(|runs| (runs * memtable_bytes as f64) as u64);
        let [free, inputs, held] = bytes;
        match left {
            // What the merge under way consumes comes back by its end.
            Some(left) => Some(Behind {
                waiting: free + in_memory,
                held,
                above: underway.above + if underway.held_left > 0 { inputs } else { 0 },
                left,
                left_behind: underway.held_left,
                gives_way: underway.is_into_last && underway.level0 == 0 && left > policy.nest_bytes,
            }),
            // One is about to begin.
            None if free >= policy.level0_runs as u64 * memtable_bytes => {
                Some(Behind { waiting: in_memory, held, left: free, ..Behind::default() })
            }
            None => None,
        }
    }

    /// The greatest version of any cell in a table, for `Tree::newest_from`.
    pub(crate) fn newest_of(table: &Table) -> Version {
        table.info().versions.1
    }

    /// The greatest version of a vnode in a table.
    pub(crate) fn newest_in(table: &Table, namespace: NamespaceId, vnode: u32) -> Option<Version> {
        table.version_bounds(namespace, vnode).map(|(_, greatest)| greatest)
    }

    /// Writes a memtable as a run of level 0 and releases the log up to `released`, in one edit.
    ///
    /// # Errors
    /// `DiskFull`: nothing has changed, try again later. Others as `Manifest::commit`.
    pub(crate) async fn flush(&self, memtable: &Memtable, released: Seq) -> Result<(), EngineError> {
        self.flush_keeping(memtable, released, KEEPS_NONE, &|| 1.0).await
    }

    /// The same where somebody keeps entries in memory.
    pub(crate) async fn flush_keeping(
        &self,
        memtable: &Memtable,
        released: Seq,
        keeper: Keeper<'_>,
        duty: Duty<'_>,
    ) -> Result<(), EngineError> {
        let bytes = memtable.live_bytes() as u64;
        self.flushing.begin(self.io.now(), bytes, bytes);
        let flushed = self.write_run(memtable, released, keeper, duty).await;
        self.flushing.end(self.io.now());
        flushed
    }

    async fn write_run(&self, memtable: &Memtable, released: Seq, keeper: Keeper<'_>, duty: Duty<'_>) -> Result<(), EngineError> {
        let tables = self.write_out(memtable, keeper, Some((&self.flushing, duty))).await?;
        let turn = self.expiry.turn().await;
        let mut edits: Vec<Edit> = tables.iter().map(|new| Edit::AddTable(new.record.clone())).collect();
        edits.push(Edit::Released(released));
        self.adopt(edits, tables, memtable.counted_ms()).await?;
        drop(turn);
        Ok(())
    }

    /// Writes a memtable as tables of one run, which `adopt` shows.
    pub(crate) async fn write_out(
        &self,
        memtable: &Memtable,
        keeper: Keeper<'_>,
        progress: Option<(&Meter, Duty<'_>)>,
    ) -> Result<Vec<NewTable>, EngineError> {
        let run = self.manifest.draw_run();
        let seqs = memtable.seqs().unwrap_or((0, 0));
        let mut output = self.output((Level::Zero, run), seqs, memtable.len() as u64);
        // What was written lately is read most: it is not to be gone from memory from one moment to the next.
        if self.cache.has_room_for(memtable.live_bytes()) {
            output.fill(self.cache.clone());
        }
        if let Err(error) = output.write_entries(memtable.sorted(), keeper, progress).await {
            output.abandon().await;
            return Err(or_full(error));
        }
        let tables = output.take();
        self.stats.note_written(Cause::Flush, tables.iter().map(|new| new.record.bytes).sum());
        Ok(tables)
    }

    /// For the tables of a run; `entries` is about how many it will have.
    pub(crate) fn output(&self, run: (Level, u64), seqs: (Seq, Seq), entries: u64) -> Output<'_> {
        let Tables { io, config, manifest, stats, packed, .. } = self;
        let shop = Workshop { io, config, identity: manifest.identity(), numbers: manifest, stats, packed };
        let tree = self.tree();
        let last = tree.tables().filter(|table| table.record.level == Level::Last).map(|table| table.record.entries).sum();
        Output { index_seed: self.indexing.seed.get(), ..Output::new(shop, run, seqs, entries, last) }
    }

    /// Commits edits that add tables and makes the tree follow. The deadlines of the new ones are counted from `counted_ms` on.
    pub(crate) async fn adopt(&self, edits: Vec<Edit>, new: Vec<NewTable>, counted_ms: WallMs) -> Result<(), EngineError> {
        let paths: Vec<_> = new.iter().map(|new| new.file.path.clone()).collect();
        let mut adopted = Ok(());
        let committed = self.manifest.commit(edits, |state| {
            new.iter().for_each(|new| self.expiry.start(new.record.id, counted_ms));
            let opened = new.into_iter().map(|new| (new.record.id, new.table, new.file)).collect();
            adopted = self.levels.adopt(state, opened);
            // The next count of deadlines lets go of the tables that are gone.
            self.expiry.due_ms.set(0);
            self.indexing.changed.raise();
        });
        match committed.await {
            Err(EngineError::DiskFull) => {
                self.unremoved.borrow_mut().extend(paths);
                self.remove_files().await?;
                Err(EngineError::DiskFull)
            }
            other => other.and(adopted),
        }
    }

    /// Removes the files, and gives back the fronts, that no tree shows any more. Call it after flushes and merges, and now and then.
    ///
    /// # Errors
    /// Of the operations; what was not reached is removed when the node starts again. It is no error where the disk is too full even for
    /// this (btrfs): the next call tries again.
    pub(crate) async fn reap(&self) -> Result<(), EngineError> {
        self.reap_with(async || ()).await
    }

    /// The same, and awaits `pause` after each step.
    pub(crate) async fn reap_with(&self, pause: impl AsyncFn()) -> Result<(), EngineError> {
        let mut outcome = self.remove_files().await;
        let is_careless = Planted::FrontGivenBackEarly.is_in(self.planted);
        // A place that is not found holds everything.
        let is_front_read = |table: &TableRef<Table>| {
            !is_careless && table.table.front.is_read_below(table.table.offset_of(table.start()).unwrap_or(u64::MAX))
        };
        for release in self.levels.release(is_front_read) {
            // One that fails does not keep the others.
            let released = self.give_back(release, &pause).await;
            outcome = outcome.and(released);
        }
        outcome
    }

    async fn give_back(&self, release: Release<Table>, pause: &impl AsyncFn()) -> Result<(), EngineError> {
        match release {
            Release::Remove(file) => {
                if let Some(path) = TableFile::let_go(file) {
                    self.unremoved.borrow_mut().push(path);
                    self.remove_files().await?;
                    pause().await;
                }
            }
            Release::Punch(table) => {
                // The first block holds the header. The cache may keep blocks of the front; nobody asks for them.
                let block = BLOCK_BYTES as u64;
                let (freed, to) = (&table.table.front.freed, table.table.offset_of(table.start())? / block * block);
                while freed.get().max(block) < to {
                    let end = to.min(freed.get() + FREED_BYTES);
                    // From the start each time, because the file system's blocks may be larger than ours.
                    match self.io.punch(&table.table.file, block, end - block).await {
                        // The next front of this table takes it along, or the file's end does.
                        Err(error) if is_disk_full(&error) => break,
                        // From now on tables are cut smaller, since each gives its room back only as a whole.
                        Err(error) if error.kind() == std::io::ErrorKind::Unsupported => {
                            self.has_holes.set(false);
                            break;
                        }
                        other => other?,
                    }
                    freed.update(|freed| freed.max(end));
                    pause().await;
                }
            }
        }
        Ok(())
    }

    /// Removes files that nothing shows any more.
    async fn remove_files(&self) -> Result<(), EngineError> {
        let mut outcome = Ok(());
        for path in self.unremoved.take() {
            match self.io.remove_in_steps(&path, FREED_BYTES).await {
                Err(error) if is_disk_full(&error) => self.unremoved.borrow_mut().push(path),
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                other => outcome = outcome.and(other.map_err(EngineError::from)),
            }
        }
        outcome
    }

    /// Removes the tables of which everything is void, because its vnodes were dropped after it was written: what a FLUSHALL leaves needs
    /// no merge. Call it after drop sequences rose. Gives how many went.
    ///
    /// # Errors
    /// As `Manifest::commit`.
    pub(crate) async fn drop_void(&self) -> Result<usize, EngineError> {
        let turn = self.expiry.turn().await;
        let newest = self.manifest.state().vnodes.iter().map(|(.., record)| record.drop_seq).max().unwrap_or(0);
        let mut void = Vec::new();
        for table in self.tree().tables().filter(|table| table.is_void(newest)) {
            let is_void = {
                let state = self.manifest.state();
                let drop_seq = |namespace, vnode| state.vnodes.get(namespace, vnode).drop_seq;
                let bounds = table.table.properties().bounds.iter();
                let mut valid = bounds.filter(|bound| table.record.start_of(bound.vnode).is_some());
                valid.all(|bound| table.is_void(drop_seq(bound.namespace, bound.vnode)))
            };
            void.extend(is_void.then_some(table.record.id));
            if self.io.slice_is_over() {
                self.io.yield_now().await;
            }
        }
        if !void.is_empty() {
            self.adopt(void.iter().copied().map(Edit::RemoveTable).collect(), Vec::new(), 0).await?;
        }
        drop(turn);
        self.reap().await?;
        Ok(void.len())
    }

    /// The tree as the picker sees it.
    pub(crate) fn shape(&self) -> TreeShape {
        let state = self.manifest.state();
        let left = state.merges.first().map_or(0, |merge| self.bytes_of(merge).left());
        let tree = self.tree();
        let last = tree.tables().filter(|table| table.record.level == Level::Last);
        let saved_bytes = last.map(|table| (saved_bytes(&table.table) as f64 * share(table)) as u64).sum();
        let sizes = |table: &TableRef<Table>| {
            let bytes = valid_bytes(table);
            (bytes, (bytes as f64 * self.dead_share(table)) as u64)
        };
        TreeShape { saved_bytes, has_room: self.has_room.get(), ..tree.shape(&state, (self.overwritten_share.get(), left), sizes) }
    }

    /// May any table but those of `inputs` hold a cell of the key with a version that `matters` (given the bounds of its vnode)?
    pub(crate) fn may_hold_elsewhere(
        &self,
        prefix: &[u8],
        vnode: u32,
        inputs: &std::collections::BTreeSet<TableId>,
        matters: impl Fn((Version, Version)) -> bool,
    ) -> bool {
        let namespace = NamespaceId::from_be_bytes(prefix[..4].try_into().expect("a place begins with its namespace"));
        let drop_seq = self.manifest.state().vnodes.get(namespace, vnode).drop_seq;
        let hash = prefix_hash(prefix);
        let mut end = prefix.to_vec();
        // A prefix ends with 1; no place of the key reaches the one that ends with 2.
        *end.last_mut().expect("a prefix is not empty") = 2;
        self.tree().runs.iter().flat_map(|run| run.overlapping(prefix, Some(&end))).any(|table| {
            !inputs.contains(&table.record.id)
                && !table.is_void(drop_seq)
                && table.record.start_of(vnode).is_some_and(|start| start < &end[..])
                && table.table.version_bounds(namespace, vnode).is_some_and(&matters)
                && table.table.may_hold(hash)
        })
    }
}

/// The error that callers can act on, where the disk is full.
pub(crate) fn or_full(error: EngineError) -> EngineError {
    match error {
        EngineError::Io(error) if is_disk_full(&error) => EngineError::DiskFull,
        other => other,
    }
}

/// About the bytes that compression saves of a table.
pub(crate) fn saved_bytes(table: &Table) -> u64 {
    if table.header.has_packed { table.info().counts.raw_bytes.saturating_sub(table.info().bytes) } else { 0 }
}

/// The share of a table that is valid here.
pub(crate) fn share(table: &TableRef<Table>) -> f64 {
    table.share(|table| table.properties().bounds.iter().map(|bound| bound.vnode).collect())
}

/// A table's bytes from its start on.
pub(crate) fn valid_bytes(table: &TableRef<Table>) -> u64 {
    let consumed = if table.record.from.is_empty() { 0 } else { table.table.offset_of(table.start()).unwrap_or(0) };
    (table.record.bytes.saturating_sub(consumed) as f64 * share(table)) as u64
}

/// The id that names a table in caches and seeds its checksums: no two tables of a node share it.
pub(crate) fn cache_id(id: TableId) -> u64 {
    assert!(id.number < 1 << 48, "numbers of tables have run out");
    u64::from(id.shard) << 48 | id.number
}

async fn open_table(io: &Io, identity: Identity, file: &TableFile, stats: &Rc<TableStats>) -> Result<Rc<Table>, EngineError> {
    let table = Table::open(io, &file.path, identity, cache_id(file.id), stats).await?;
    // All checksums of another table are right, too.
    if table.header.salt != Header::new(identity, cache_id(file.id)).salt {
        return Err(EngineError::corrupt(&file.path.display().to_string(), 0, Malformed("a table under another's name")));
    }
    Ok(table)
}

/// Who numbers tables.
pub(crate) trait TableNumbers {
    fn draw_table(&self) -> u64;
}

impl TableNumbers for Manifest {
    fn draw_table(&self) -> u64 {
        Manifest::draw_table(self)
    }
}

impl TableNumbers for Cell<u64> {
    fn draw_table(&self) -> u64 {
        self.replace(self.get() + 1)
    }
}

/// What it takes to make a table.
#[derive(Clone, Copy)]
pub(crate) struct Workshop<'a> {
    pub io: &'a Io,
    pub config: &'a TablesConfig,
    pub identity: Identity,
    pub numbers: &'a dyn TableNumbers,
    pub stats: &'a Rc<TableStats>,
    /// Namespaces whose blocks are packed.
    pub packed: &'a RefCell<Rc<[NamespaceId]>>,
}

/// What a flush or a merge writes: tables of one run, one after another.
pub(crate) struct Output<'a> {
    shop: Workshop<'a>,
    level: Level,
    run: u64,
    seqs: (Seq, Seq),
    filter_bits_per_key: f32,
    writer: Option<(TableWriter, TableRecord, Arc<TableFile>)>,
    done: Vec<NewTable>,
    /// See `Indexing::seed`. The index is that of the table under way.
    index_seed: Option<u64>,
    index: Option<VersionIndex>,
    cache: Option<Rc<BlockCache>>,
}

impl<'a> Output<'a> {
    /// `entries` is about how many the whole run will have, `last_entries` how many the last level has.
    pub(crate) fn new(shop: Workshop<'a>, (level, run): (Level, u64), seqs: (Seq, Seq), entries: u64, last_entries: u64) -> Output<'a> {
        let false_positives = shop.config.policy.false_positives(level, entries, last_entries);
        let filter_bits_per_key = bits_for_false_positives(false_positives);
        Output { shop, level, run, seqs, filter_bits_per_key, writer: None, done: Vec::new(), index_seed: None, index: None, cache: None }
    }

    /// Has `cache` get the blocks that `write_entries` writes and readers need.
    fn fill(&mut self, cache: Rc<BlockCache>) {
        self.cache = Some(cache);
    }

    /// The table under way has so many bytes.
    pub(crate) fn is_above(&self, bytes: u64) -> bool {
        self.writer.as_ref().is_some_and(|(writer, ..)| writer.is_above(bytes))
    }

    /// Ends a step that has gone through so many bytes, and pauses as `duty` asks. Work that pauses makes smaller writes.
    pub(crate) async fn end_step(&mut self, meter: &Meter, bytes: u64, duty: f64) {
        meter.advance(self.shop.io.now(), bytes);
        self.set_small_writes(duty < 1.0);
        meter.pause(self.shop.io, duty).await;
    }

    /// See `TableWriter::set_small_writes`. It holds for the table under way.
    pub(crate) fn set_small_writes(&mut self, are_small: bool) {
        if let Some((writer, ..)) = &mut self.writer {
            writer.set_small_writes(are_small);
        }
    }

    /// Adds an entry; places rise.
    pub(crate) async fn add(&mut self, place: &[u8], cell: &[u8]) -> Result<(), EngineError> {
        if self.writer.is_none() {
            let Workshop { io, config, identity, numbers, packed, .. } = self.shop;
            let id = TableId { shard: config.shard, number: numbers.draw_table() };
            let file = TableFile::new(&config.dir, id);
            let options = TableOptions {
                identity,
                table_id: cache_id(id),
                vnodes: config.vnodes,
                filter_bits_per_key: self.filter_bits_per_key,
                block_bytes: config.block_bytes,
                packed: packed.borrow().clone(),
                packs_databases: config.packs_databases,
            };
            let writer = TableWriter::create(io, &file.path, options).await?;
            let (level, run, first) = (self.level, self.run, place.to_vec());
            let record = TableRecord { id, level, run, first, seqs: self.seqs, ..TableRecord::default() };
            self.writer = Some((writer, record, file));
            self.index = self.index_seed.map(|seed| VersionIndex::new(seed, b""));
        }
        let (writer, record, _) = self.writer.as_mut().expect("made above");
        writer.add(place, cell).await?;
        if let Some(index) = &mut self.index {
            index.add(place, cell).map_err(|what| EngineError::corrupt("an entry for a new table", 0, what))?;
        }
        record.last.clear();
        record.last.extend_from_slice(place);
        Ok(())
    }

    /// Writes the entries of a memtable, or some of them, in their order. A flush passes its meter and its duty cycle.
    pub(crate) async fn write_entries(
        &mut self,
        mut entries: impl Iterator<Item = Entry<'_>>,
        keeper: Keeper<'_>,
        progress: Option<(&Meter, Duty<'_>)>,
    ) -> Result<(), EngineError> {
        let table_bytes = (self.shop.config.table_bytes / FLUSH_TABLE_SHARE).max(FLUSH_TABLE_BYTES_MIN);
        let (mut bytes, mut some) = (0, Vec::with_capacity(FLUSHED_TOGETHER));
        loop {
            some.extend(entries.by_ref().take(FLUSHED_TOGETHER - some.len()));
            if some.is_empty() {
                return self.finish().await;
            }
            let are_kept = keeper(&some);
            for ((place, cell), is_kept) in some.drain(..are_kept.len()).zip(are_kept) {
                if self.is_above(table_bytes) {
                    self.cut().await?;
                }
                self.add(place, cell).await?;
                if let (false, Some(cache), Some((writer, ..))) = (is_kept, &self.cache, &mut self.writer) {
                    writer.cache_block(cache);
                }
                bytes += (place.len() + cell.len()) as u64;
                let is_slice_over = self.shop.io.slice_is_over();
                if let Some((meter, duty)) = progress
                    && (is_slice_over || bytes >= STEP_BYTES as u64)
                {
                    self.end_step(meter, std::mem::take(&mut bytes), duty()).await;
                }
                if is_slice_over {
                    self.shop.io.yield_now().await;
                }
            }
        }
    }

    /// Ends the table under way, and what all tables hold is durable under their names when this returns.
    pub(crate) async fn finish(&mut self) -> Result<(), EngineError> {
        self.cut().await?;
        if self.done.is_empty() {
            return Ok(());
        }
        let Workshop { io, config, .. } = self.shop;
        // Once for all of them: each sync of a folder is a commit of the file system's journal, and the log waits behind it.
        let synced = io.sync_dir(&config.dir).await;
        config.is_folder_lost.fetch_or(synced.is_err(), Ordering::AcqRel);
        synced?;
        if config.is_folder_lost.load(Ordering::Acquire) {
            return Err(EngineError::Stopped("a sync of the folder of tables failed".to_owned()));
        }
        Ok(())
    }

    /// Ends the table under way. Its content is durable when this returns, its name is not yet.
    async fn cut(&mut self) -> Result<(), EngineError> {
        let Some((writer, mut record, file)) = self.writer.take() else { return Ok(()) };
        let Workshop { io, identity, stats, .. } = self.shop;
        let finished = writer.finish().await;
        if finished.is_err() {
            // `abandon` does not know this file any more, and it may hold the last free room of the disk.
            drop(io.remove(&file.path).await);
        }
        let info = finished?;
        (record.bytes, record.entries, record.vnodes) = (info.bytes, info.counts.entries, info.vnodes);
        let table = open_table(io, identity, &file, stats).await?;
        if let Some(index) = self.index.take() {
            table.set_version_index(index);
        }
        self.done.push(NewTable { record, table, file });
        Ok(())
    }

    /// The tables that were ended.
    pub(crate) fn finished(&self) -> &[NewTable] {
        &self.done
    }

    /// Hands them over.
    pub(crate) fn take(&mut self) -> Vec<NewTable> {
        std::mem::take(&mut self.done)
    }

    /// Something went wrong: the files that no edit names go at once, as far as that works.
    pub(crate) async fn abandon(mut self) {
        let under_way = self.writer.take().map(|(writer, _, file)| {
            drop(writer);
            file
        });
        for file in self.done.drain(..).map(|new| new.file).chain(under_way) {
            drop(self.shop.io.remove(&file.path).await);
        }
    }
}

/// The part of a place that names the key.
pub(crate) fn prefix_of(place: &[u8]) -> &[u8] {
    &place[..key_prefix_len(place).unwrap_or(place.len())]
}
