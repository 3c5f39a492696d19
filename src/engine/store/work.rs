//! The engine's background work: flushes, merges, expiry, forgetting; and what asks for it: `flush`, `compact_all`, `snapshot`.

use crate::compaction::expire::expire_memory;
use crate::compaction::garbage::Surveyor;
use crate::compaction::pick::Major;
use crate::folder::snapshot::Image;
use crate::format::manifest::{Edit, VnodeRecord};
use crate::lsm::manifest::State;
use crate::lsm::tables::Memory;
use crate::memory::cache::CacheStats;
use crate::space::log_size::LogSizer;
use crate::space::room::{has_room_for_garbage, is_merge_due, merge_everything};
use crate::store::{Core, Engine, Mems, add};
use crate::table::{Cause, Table, breathe};
use crate::wal::WalStats;
use crate::{EngineError, Seq};
use ringkv_base::limits::{IDLE_TICK_MS, is_of_database};
use ringkv_base::record::{NamespaceId, Version};
use ringkv_base::time::{HLC_COUNTER_BITS, WallMs};
use ringkv_io::Boxed;
use ringkv_io::executor::signal::race;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// How long until a full disk is tried again.
const DISK_FULL_RETRY: Duration = Duration::from_millis(500);
/// Spare chunks are given back when writes have taken none for so long.
const SPARE_UNUSED_MAX: Duration = Duration::from_secs(3);
/// How often deadlines are looked at.
const EXPIRY_PERIOD: Duration = Duration::from_millis(10);
/// Expiries in memory between two looks at the clock: each asks the filters of all runs.
const EXPIRY_BATCH: usize = 32;
/// How often merges are looked for without a flush.
const MERGE_PERIOD: Duration = Duration::from_secs(1);

impl Memory for Core {
    fn owns(&self, vnode: u32) -> bool {
        self.store.owner(vnode) == self.config.core
    }

    fn oldest(&self, namespace: NamespaceId, vnode: u32) -> Option<Version> {
        let mems = self.mems.borrow();
        let sealed = mems.sealed.iter().filter_map(|sealed| sealed.table.version_bounds(namespace, vnode));
        let all = sealed.chain(mems.active.version_bounds(namespace, vnode));
        all.map(|(oldest, _)| oldest).min()
    }

    fn newest(&self, place: &[u8]) -> Option<Version> {
        let mems = self.mems.borrow();
        let sealed = mems.sealed.iter().filter_map(|sealed| sealed.table.get(place).map(|(cell, _)| cell.newest()));
        let active = mems.active.get(place).map(|(cell, _)| cell.newest());
        sealed.chain(active).max()
    }

    fn remnant_floor(&self, namespace: NamespaceId, vnode: u32) -> Version {
        Core::remnant_floor(self, namespace, vnode)
    }

    fn has_one_writer(&self, namespace: NamespaceId) -> bool {
        is_of_database(namespace) && self.config.forget_after_ms.is_some()
    }

    fn expired(&self, place: &[u8]) {
        self.cells.remove(place);
        add(&self.counters.expired, 1);
        self.tell_expired(place);
    }

    fn is_merge_late(&self) -> bool {
        Core::is_merge_late(self)
    }

    fn merge_duty(&self) -> f64 {
        Core::merge_duty(self)
    }
}

/// Writes sealed memtables as tables, oldest first.
pub(crate) async fn flush_loop(core: Rc<Core>) {
    let mut has_met_damage = false;
    let spare = || core.mems.borrow().active.spare_chunks();
    loop {
        let wait = core.flush_work.wait();
        if core.closing.get() || core.stopped.borrow().is_some() {
            break;
        }
        match flush_oldest(&core).await {
            Ok(true) => has_met_damage = false,
            // The new table did not read back. Its cells are still in memory.
            Err(error) if error.is_damage() && core.config.care.is_some() && !has_met_damage => has_met_damage = true,
            Ok(false) if spare() == 0 => wait.await,
            Ok(false) => {
                let before = spare();
                race(wait, core.io.sleep(SPARE_UNUSED_MAX)).await;
                if spare() == before && core.mems.borrow().sealed.is_empty() {
                    while core.mems.borrow_mut().active.free_spare_chunk() {
                        breathe(&core.io).await;
                    }
                }
            }
            Err(EngineError::DiskFull) => {
                core.room.flushed(false);
                core.progress.raise();
                race(wait, core.io.sleep(DISK_FULL_RETRY)).await;
            }
            Err(error) => {
                core.stop(&error);
                break;
            }
        }
    }
    core.progress.raise();
}

/// Flushes one memtable. False where there is none.
async fn flush_oldest(core: &Rc<Core>) -> Result<bool, EngineError> {
    let oldest = core.mems.borrow().sealed.front().map(|sealed| (sealed.table.clone(), sealed.last, sealed.void.clone()));
    let Some((table, last, void)) = oldest else { return Ok(false) };
    core.wal.settled(last).await?;
    // A record that makes something void is released in the same edit that does so.
    let (released, first) = (last - Seq::from(void.is_some()), table.seqs().map_or(0, |(first, _)| first));
    core.tables.flush_keeping(&table, released, &|entries| core.keep_flushed(entries, first), &|| core.flush_duty()).await?;
    if let Some(void) = void {
        let is_told = |namespace, _| void.namespaces.contains(&namespace);
        Engine { core: core.clone() }.void_flushed(&[void.vnode], is_told, 0, Some(last)).await?;
    }
    core.mems.borrow_mut().sealed.pop_front();
    core.is_flush_awaited.update(|is_awaited| is_awaited && !core.mems.borrow().sealed.is_empty());
    add(&core.counters.flushes, 1);
    core.counters.data_cells_at_flush.set(core.counters.data_cells.get());
    add(&core.counters.flushed_bytes, table.live_bytes() as u64);
    core.wal.release(last);
    core.room.flushed(true);
    core.progress.raise();
    // Reads take what they need out of it within one turn, so nobody else holds it.
    if let Ok(mut table) = Rc::try_unwrap(table) {
        core.mems.borrow_mut().active.inherit(&mut table);
        while table.dismantle() {
            breathe(&core.io).await;
        }
    }
    core.tables.reap().await?;
    Ok(true)
}

/// Merges tables as they become due.
pub(crate) async fn merge_loop(core: Rc<Core>) {
    let (mut surveyor, mut has_met_damage) = (Surveyor::new(&core), false);
    loop {
        let wait = core.progress.wait();
        if core.closing.get() || core.stopped.borrow().is_some() {
            return;
        }
        if !core.store.is_complete() {
            // The old order of cores may still come back, and reads the same files.
            core.io.sleep(EXPIRY_PERIOD).await;
            continue;
        }
        let damage = core.tables.stats().damage_changed.wait();
        if let Some(table) = core.tables.damaged() {
            match Box::pin(Engine { core: core.clone() }.rewrite(table)).await {
                Ok(true) => continue,
                // A merge may make the room that the rewrite lacks.
                Ok(false) => core.io.sleep(DISK_FULL_RETRY).await,
                Err(_) if core.closing.get() => return,
                Err(error) => return core.stop(&error),
            }
        }
        core.tables.has_room.set(has_room_for_garbage(&core).await);
        let (removal_bytes, changes) = (core.room.removal_bytes.get(), core.changes());
        let is_everything = is_merge_due(&core) && merge_everything(&core, Major::AtOnce).await;
        let began = core.io.now();
        match core.noted(core.tables.compact(&*core).await) {
            Ok(Some(merged)) => {
                has_met_damage = false;
                if is_everything && merged.is_done {
                    core.room.merged(began, core.io.now());
                    // Another merge may have gone first.
                    core.room.merged_changes.set(core.tables.major.get().is_none().then_some(changes));
                    core.room.release_removals(removal_bytes);
                }
                add(if merged.is_done { &core.counters.merges } else { &core.counters.merges_nested }, 1);
                add(&core.counters.merged_bytes, merged.written_bytes);
                add(&core.counters.forgotten, merged.tally.forgotten);
                core.progress.raise();
            }
            // There was nothing to merge.
            Ok(None) if is_everything && removal_bytes > 0 => core.room.release_removals(removal_bytes),
            Ok(None) if surveyor.finds_garbage(&core).await => _ = merge_everything(&core, Major::InSteps).await,
            Ok(None) => race(race(wait, damage), core.io.tick(MERGE_PERIOD)).await,
            Err(error) if error.is_damage() && core.tables.damaged().is_some() => {}
            // As for a flush.
            Err(error) if error.is_damage() && core.config.care.is_some() && !has_met_damage => has_met_damage = true,
            Err(EngineError::DiskFull) => race(wait, core.io.sleep(DISK_FULL_RETRY)).await,
            Err(_) if core.closing.get() => return,
            Err(error) => return core.stop(&error),
        }
        if let Err(error) = core.tables.reap().await {
            return core.stop(&error);
        }
    }
}

/// Reclaims what has expired, and lets tombstones be forgotten where this node alone decides that. It also keeps the log short.
pub(crate) async fn expiry_loop(core: Rc<Core>) {
    let mut forget_at = core.io.now();
    let mut last = core.wal.last();
    let mut log_sizer = LogSizer::new(&core);
    loop {
        let due_ms = core.mems.borrow().active.next_deadline_ms().unwrap_or(WallMs::MAX).min(core.tables.expiry().due_ms.get());
        let is_idle = std::mem::replace(&mut last, core.wal.last()) == last && due_ms > core.tables.reclaim_ms() + IDLE_TICK_MS;
        core.io.tick(if is_idle { Duration::from_millis(IDLE_TICK_MS) } else { EXPIRY_PERIOD }).await;
        if core.closing.get() || core.stopped.borrow().is_some() {
            return;
        }
        log_sizer.look(&core);
        core.tables.expiry().horizon.settle(core.wal.synced());
        while expire_in_memory(&core) {
            breathe(&core.io).await;
        }
        let worked = core.tables.expire(&*core).await;
        let forgotten = match core.config.forget_after_ms.filter(|_| core.io.now() >= forget_at) {
            Some(after_ms) => {
                forget_at = core.io.now().plus(Duration::from_millis((after_ms / 8).clamp(100, 600_000)));
                let floor = core.io.wall_ms().saturating_sub(after_ms) << HLC_COUNTER_BITS;
                raise_floors(&core, Version::put(floor, 0)).await
            }
            None => Ok(()),
        };
        match worked.and(forgotten) {
            Ok(()) | Err(EngineError::DiskFull) => {}
            // The merge loop rewrites the table.
            Err(error) if error.is_damage() && core.config.care.is_some() => {}
            Err(_) if core.closing.get() => return,
            Err(error) => return core.stop(&error),
        }
    }
}

/// One batch; true if more are due.
fn expire_in_memory(core: &Core) -> bool {
    let now_ms = core.tables.reclaim_ms();
    let mut mems = core.mems.borrow_mut();
    let Mems { active, sealed } = &mut *mems;
    let newest = |place: &[u8], version: Version| {
        let above = sealed.iter().all(|one| one.table.get(place).is_none_or(|(cell, _)| cell.expiry.version <= version));
        // A value that the horizon or another region may need is only counted. A merge reclaims it later.
        let is_linked = core.linked.borrow().contains(&crate::format::place_namespace_token(place).0);
        above && !is_linked && core.tables.reclaim_ms_at(place) >= now_ms && core.tables.is_newest_in_memory(place, version)
    };
    let mut lags = core.counters.lags.borrow_mut();
    expire_memory(active, now_ms, EXPIRY_BATCH, &mut lags, newest, |expired| {
        add(&core.counters.expired, 1);
        core.tell_expired(&expired.place);
    })
}

/// Raises the floors of all vnodes.
async fn raise_floors(core: &Core, floor: Version) -> Result<(), EngineError> {
    let namespaces = Vec::from_iter(core.namespaces.borrow().iter().copied().filter(|id| !core.unforgotten.borrow().contains(id)));
    if namespaces.is_empty() {
        return Ok(());
    }
    // Set before it is durable: what is refused a moment too early was not promised to anybody.
    core.has_floors.set(true);
    core.clock.borrow_mut().observe(floor.hlc());
    let vnodes = core.store.vnodes();
    let raised = |state: &State| namespaces.iter().flat_map(|&namespace| raised(state, namespace, vnodes, floor)).collect();
    core.tables.manifest().update(raised).await
}

/// The records of a namespace that a floor changes.
fn raised(state: &State, namespace: NamespaceId, vnodes: u32, floor: Version) -> Vec<Edit> {
    let edit = |(first, last, record): (u32, u32, VnodeRecord)| {
        let raised = VnodeRecord { floor: record.floor.max(floor), fence: record.fence.max(floor), ..record };
        (raised != record).then_some(Edit::Vnodes { namespace, first, last, record: raised })
    };
    state.vnodes.ranges(namespace, vnodes).filter_map(edit).collect()
}

impl Engine {
    /// Keeps the tombstones of these namespaces on a lone node, because a restore stores old cells there.
    pub fn set_unforgotten(&self, namespaces: Vec<NamespaceId>) {
        *self.core.unforgotten.borrow_mut() = namespaces;
    }

    /// Keeps the expired values of these namespaces until their memtable is flushed. The log does not record that a value was freed, and
    /// another region may still renew its deadline. A replay would then revive the value in this region alone.
    pub fn set_linked(&self, namespaces: Vec<NamespaceId>) {
        *self.core.linked.borrow_mut() = namespaces;
    }

    /// Writes everything that is in memory as tables.
    ///
    /// # Errors
    /// `DiskFull`, `Stopped`.
    pub fn flush(&self) -> Boxed<'_, Result<(), EngineError>> {
        Box::pin(async move {
            let core = &self.core;
            // The memtable may have to wait for its seal, and takes more records meanwhile.
            let mut sealed_at: Option<Seq> = None;
            loop {
                let wait = core.progress.wait();
                if let Some(why) = self.stopped() {
                    return Err(EngineError::Stopped(why));
                }
                if core.closing.get() {
                    return Err(EngineError::Stopped("closed".into()));
                }
                sealed_at = sealed_at.or_else(|| core.seal().then(|| core.wal.last()));
                if sealed_at.is_some_and(|upto| core.mems.borrow().sealed.front().is_none_or(|sealed| sealed.last > upto)) {
                    return Ok(());
                }
                if core.room.is_stuck() {
                    return Err(EngineError::DiskFull);
                }
                race(wait, core.io.sleep(DISK_FULL_RETRY)).await;
            }
        })
    }

    /// Flushes, then merges until no merge is due.
    ///
    /// # Errors
    /// As `flush`; of the disk.
    #[cfg(test)]
    pub(crate) async fn compact_all(&self) -> Result<(), EngineError> {
        self.flush().await?;
        loop {
            let shape = self.core.tables.shape();
            if shape.merges.is_empty() && crate::compaction::pick::choose(&shape, &self.core.tables.config().policy).is_none() {
                return Ok(());
            }
            if let Some(why) = self.stopped() {
                return Err(EngineError::Stopped(why));
            }
            if self.core.room.is_lacking() {
                return Err(EngineError::DiskFull);
            }
            self.core.progress.raise();
            self.core.io.sleep(EXPIRY_PERIOD).await;
        }
    }

    /// A copy of this shard by hard links below `to`, a folder on the same file system laid out as a node's: `to/tables` and this shard's
    /// folder are made; `NodeStore::snapshot_layout` completes it when all shards are done.
    ///
    /// # Errors
    /// As `flush`; of the disk.
    pub fn snapshot<'a>(&'a self, to: &'a Path) -> Boxed<'a, Result<(), EngineError>> {
        Box::pin(async move {
            self.flush().await?;
            self.snapshot_of(&self.core.tables.image(), to).await
        })
    }

    pub(crate) async fn snapshot_of(&self, image: &Image, to: &Path) -> Result<(), EngineError> {
        let core = &self.core;
        let (tables, shard) = (to.join("tables"), to.join(core.store.shard_name(core.config.core)));
        for dir in [to, &tables, &shard] {
            core.io.make_dir(dir).await?;
        }
        core.tables.snapshot(image, &tables, &shard).await?;
        Ok(core.io.sync_dir(to).await?)
    }

    /// Counters and sizes.
    pub fn stats(&self) -> EngineStats {
        let core = &self.core;
        let (memtable_bytes, memtable_entries) = {
            let mems = core.mems.borrow();
            let sealed = mems.sealed.iter().map(|sealed| &*sealed.table);
            sealed.chain([&mems.active]).fold((0, 0), |sum, table| (sum.0 + table.bytes(), sum.1 + table.len()))
        };
        let tree = core.tables.tree();
        let sum = |of: fn(&Table) -> usize| tree.tables().map(|table| of(&table.table)).sum();
        let disk = core.tables.expiry().lags();
        let memory = core.counters.lags.borrow();
        EngineStats {
            peeks: core.counters.peeks.get(),
            peek_misses: core.counters.peek_misses.get(),
            reads: core.counters.reads.get(),
            flushes: core.counters.flushes.get(),
            flushed_bytes: core.counters.flushed_bytes.get(),
            merges: core.counters.merges.get(),
            merges_nested: core.counters.merges_nested.get(),
            merged_bytes: core.counters.merged_bytes.get(),
            pauses: core.tables.flushing.pauses() + core.tables.merging.pauses(),
            expired: core.counters.expired.get(),
            forgotten: core.counters.forgotten.get(),
            lag_memory_p50_ms: memory.quantile_ms(0.5),
            lag_memory_p99_ms: memory.quantile_ms(0.99),
            lag_disk_p50_ms: disk.quantile_ms(0.5),
            lag_disk_p99_ms: disk.quantile_ms(0.99),
            memtable_bytes,
            memtable_entries,
            tables: tree.tables().count(),
            table_bytes: tree.tables().map(|table| table.record.bytes).sum(),
            table_raw_bytes: tree.tables().map(|table| table.table.info().counts.raw_bytes).sum(),
            table_entries: tree.tables().map(|table| table.record.entries).sum(),
            level0_runs: tree.level0_runs(),
            filter_and_index_bytes: sum(Table::filter_and_index_bytes),
            table_memory_bytes: sum(Table::memory_bytes),
            cache: core.tables.cache.stats(),
            cells: core.cells.stats(),
            cell_index_bytes: core.cells.index_bytes(),
            wal: core.wal.stats(),
            disk_full: core.room.is_lacking() || core.wal.stats().disk_full,
            kept_free_bytes: core.room.kept_free_bytes(core.wal.wanted_bytes()),
            disk_reads: core.tables.stats().reads(Cause::Lookup),
            disk_read_bytes: core.tables.stats().read_bytes(Cause::Lookup),
        }
    }
}

/// What an engine has done and what it holds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct EngineStats {
    pub peeks: u64,
    /// Those that memory could not answer.
    pub peek_misses: u64,
    /// Lookups that went through `read` (they may still have found everything in memory).
    pub(crate) reads: u64,
    /// Reads of blocks for lookups.
    pub(crate) disk_reads: u64,
    pub(crate) disk_read_bytes: u64,
    pub(crate) flushes: u64,
    pub(crate) flushed_bytes: u64,
    pub(crate) merges: u64,
    /// Times that one gave way to another.
    pub(crate) merges_nested: u64,
    pub(crate) merged_bytes: u64,
    /// Of flushes and merges: see `duty`.
    pub(crate) pauses: u64,
    pub(crate) expired: u64,
    /// Tombstones, what expired values left, and deadlines that merges dropped.
    pub(crate) forgotten: u64,
    /// From deadline to reclaim.
    pub(crate) lag_memory_p50_ms: u64,
    pub(crate) lag_memory_p99_ms: u64,
    pub(crate) lag_disk_p50_ms: u64,
    pub(crate) lag_disk_p99_ms: u64,
    pub memtable_bytes: usize,
    pub(crate) memtable_entries: usize,
    pub(crate) tables: usize,
    pub table_bytes: u64,
    /// Of places and cells before any coding.
    pub table_raw_bytes: u64,
    pub(crate) table_entries: u64,
    pub(crate) level0_runs: usize,
    pub(crate) filter_and_index_bytes: usize,
    pub table_memory_bytes: usize,
    /// Of blocks.
    pub cache: CacheStats,
    pub cells: CacheStats,
    /// The part of `cells.bytes` that is reserved at the start, whatever the cache holds.
    pub cell_index_bytes: usize,
    pub(crate) wal: WalStats,
    pub(crate) disk_full: bool,
    /// Free bytes of a full disk that flushes and merges need.
    pub(crate) kept_free_bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::batch::{Batch, KeyRef};
    use crate::store::{EngineConfig, SEALED_MAX};
    use crate::test_core::{on, open_alone};
    use ringkv_base::record::token_of;
    use ringkv_io::Class;
    use ringkv_io::sim::{Faults, World};

    fn put(engine: &Engine) -> Seq {
        let mut batch = Batch::new(true);
        batch.put_value(KeyRef { namespace: 1, token: token_of(b"key"), key: b"key" }, b"value", engine.stamp(1), 0);
        engine.write(&batch).unwrap()
    }

    #[test]
    fn a_flush_that_waits_for_its_seal_covers_all_earlier_records() {
        let world = World::new(1);
        let ended = on(&world, world.add_machine(Faults::default()), |io| async move {
            let engine = open_alone(&io, EngineConfig::new(0, 1 << 20, 7)).await;
            for _ in 0..SEALED_MAX {
                put(&engine);
                assert!(engine.core.seal());
            }
            let (earlier, writer) = (put(&engine), engine.clone());
            drop(io.spawn(Class::Foreground, async move { put(&writer) }));
            engine.flush().await.unwrap();
            assert!(engine.core.tables.manifest().state().released >= earlier);
        });
        assert_eq!(ended, Some(()));
    }
}
