//! The memory of an engine that shares a node's budget with others (`EngineConfig::shared`). The node asks each engine for its `Load`, and
//! then sets the size of its memtables and caches. An engine with a fixed budget only makes room for large values.

use crate::store::SEALED_MAX;
use crate::wal::log::Log;
use crate::{Engine, EngineConfig};
use ringkv_io::executor::signal::race;
use ringkv_io::host;
use std::cell::Cell;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The smallest memtable is 1 / this of the largest, and no smaller than `MEMTABLE_BYTES_MIN`.
const MEMTABLE_PART: usize = 16;
const MEMTABLE_BYTES_MIN: usize = 1 << 20;
/// Two full groups keep the disk busy.
const LOG_QUEUE_BYTES_MIN: usize = 2 * ringkv_base::limits::POOL_BUFFER_BYTES_MAX;
/// A cache shrinks by this much before other tasks run.
pub(crate) const SHRINK_BYTES: usize = 256 * 1024;
/// The allocator keeps at most so much of the blocks that a shrinking cache frees. Large values cannot use that memory.
const FREED_BYTES_MAX: usize = 16 << 20;
/// The caches hold all data if they are this many times as large: each has half, and small cells have overhead.
const CACHE_FACTOR: usize = 4;
/// A node by itself holds so many copies of a large value. Its caches keep 1 / `LEAST_PART` of their size.
const VALUE_COPIES: usize = 7;
const LEAST_PART: usize = 8;
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// What an engine does, and what it could use.
#[derive(Clone, Debug)]
pub struct Load {
    /// Both count from the start.
    pub lookups: u64,
    pub written_bytes: u64,
    pub memtable_bytes: RangeInclusive<usize>,
    /// Larger caches would stay empty.
    pub cache_bytes_max: usize,
    /// What the version indexes of all its tables need.
    pub version_bytes: usize,
}

pub(crate) struct Budget {
    pub memtable_bytes: Cell<usize>,
    cache_bytes: Cell<usize>,
    lent_bytes: Cell<usize>,
}

impl Budget {
    pub(crate) fn new(config: &EngineConfig) -> Budget {
        Budget { memtable_bytes: config.memtable_bytes_min().into(), cache_bytes: config.cache_bytes.into(), lent_bytes: Cell::new(0) }
    }
}

impl EngineConfig {
    /// The same for an engine among others. It begins with small memtables, a small reserve and a short log.
    pub fn shared(mut self) -> EngineConfig {
        self.is_shared = true;
        self.memtable_chunk_bytes = self.memtable_chunk_bytes.min((self.memtable_bytes_min() / 2).next_multiple_of(4096));
        self
    }

    pub(crate) fn memtable_bytes_min(&self) -> usize {
        let small = (self.memtable_bytes / MEMTABLE_PART).max(MEMTABLE_BYTES_MIN);
        if self.is_shared { small.min(self.memtable_bytes) } else { self.memtable_bytes }
    }
}

impl Engine {
    pub fn load(&self) -> Load {
        let core = &self.core;
        let in_tables: u64 = core.tables.tree().tables().map(|table| table.table.properties().counts.raw_bytes).sum();
        let data_bytes = in_tables as usize + self.unflushed_bytes() + core.budget.lent_bytes.get();
        // A little data does without the index of the cell cache.
        let index_bytes = if data_bytes > SHRINK_BYTES { core.cells.overhead_bytes() } else { 0 };
        // A larger memtable would only take a larger reserve of the disk.
        let in_memory: usize = core.mems.borrow().all().map(|table| table.bytes()).sum();
        let (least, useful) = (core.config.memtable_bytes_min(), (2 * (in_tables as usize + in_memory)).next_power_of_two());
        Load {
            lookups: core.counters.peeks.get() + core.counters.reads.get(),
            written_bytes: core.counters.written_bytes.get(),
            memtable_bytes: least..=useful.max(self.memtable_bytes()).clamp(least, core.config.memtable_bytes),
            version_bytes: self.version_bytes().1,
            cache_bytes_max: CACHE_FACTOR * data_bytes + 2 * index_bytes,
        }
    }

    /// The bytes of the cells in memtables.
    pub fn unflushed_bytes(&self) -> usize {
        self.core.mems.borrow().all().map(|table| table.live_bytes()).sum()
    }

    /// Waits until a large value and its copy for the log fit into the memtables' budget, or no flush would make room.
    pub async fn room_for_value(&self, bytes: usize) {
        let core = &self.core;
        let fits = || {
            let mems = core.mems.borrow();
            let held_bytes: usize = mems.all().map(|table| table.bytes()).sum();
            mems.sealed.is_empty() || held_bytes + 2 * bytes <= (SEALED_MAX + 1) * self.memtable_bytes()
        };
        core.progress.until(|| fits() || !core.takes_writes()).await;
    }

    /// Whether the records that wait for the engine's own log have used up their memory. Writers wait while this is true.
    #[inline]
    pub fn is_log_behind(&self) -> bool {
        let core = &self.core;
        let bytes_max = (core.config.memtable_bytes / 2).max(LOG_QUEUE_BYTES_MIN);
        matches!(&core.wal, Log::Own(wal) if wal.pending_bytes() > bytes_max) && core.takes_writes()
    }

    /// The size of one memtable now.
    pub fn memtable_bytes(&self) -> usize {
        self.core.budget.memtable_bytes.get()
    }

    /// Call this again and again. Memtables grow once the disk's reserve has grown. They shrink while none waits for its flush, because
    /// writes that were admitted count on the room.
    pub fn set_memtable_bytes(&self, bytes: usize) {
        let core = &self.core;
        let bytes = core.room.cover(bytes.clamp(core.config.memtable_bytes_min(), core.config.memtable_bytes));
        if bytes > self.memtable_bytes() {
            core.budget.memtable_bytes.set(bytes);
            core.progress.raise();
        } else if bytes < self.memtable_bytes() && core.mems.borrow().sealed.is_empty() && core.takes_writes() && core.showing.get() == 0 {
            core.budget.memtable_bytes.set(bytes);
            self.flush_if_due();
        } else if bytes == self.memtable_bytes() && core.mems.borrow().sealed.is_empty() && core.takes_writes() {
            core.room.uncover(bytes);
        }
    }

    /// Moves both caches a step towards this size in all. Returns whether they have reached it.
    fn step_cache_bytes(&self, bytes: usize) -> bool {
        let core = &self.core;
        let (used, lent) = (core.tables.cache.stats().bytes, core.budget.lent_bytes.get());
        let least = used.checked_sub(SHRINK_BYTES).map_or(0, |left| 2 * (left + lent));
        core.budget.cache_bytes.set(bytes.max(least));
        self.lend(lent);
        core.cells.step_budget(bytes / 2) && bytes >= least
    }

    /// For an engine with a fixed budget: shrinks its caches while large values pass its core. It never returns.
    pub async fn keep_room_for_values(self) {
        let (io, all) = (&self.core.io, self.core.config.cache_bytes);
        let mut excess = 0;
        loop {
            let grown = io.large_excess_above(excess);
            if excess == 0 {
                grown.await
            } else {
                race(grown, io.tick(LOOK_EVERY)).await
            }
            excess = io.large_excess_bytes();
            self.resize_caches(all.saturating_sub(VALUE_COPIES * excess).max(all / LEAST_PART)).await;
        }
    }

    /// Gives both caches this size in all. Other tasks run while they shrink.
    pub async fn resize_caches(&self, bytes: usize) {
        let blocks_bytes = || self.core.tables.cache.stats().bytes;
        let mut held = blocks_bytes();
        while !self.step_cache_bytes(bytes) {
            if held > blocks_bytes() + FREED_BYTES_MAX {
                held = blocks_bytes();
                host::give_memory_back();
            }
            self.core.io.yield_now().await;
        }
    }

    /// Empties both caches, for stress mode.
    pub fn drop_caches(&self) {
        self.core.cells.clear();
        self.core.tables.cache.set_budget(0);
        self.lend(self.core.budget.lent_bytes.get());
    }

    /// Shrinks the block cache by `bytes`, which the caller uses instead.
    pub fn lend(&self, bytes: usize) {
        self.core.budget.lent_bytes.set(bytes);
        self.core.tables.cache.set_budget((self.core.budget.cache_bytes.get() / 2).saturating_sub(bytes));
    }

    /// What a shared engine has to lend. None: the engine has a fixed budget.
    #[inline]
    pub fn lendable_bytes(&self) -> Option<usize> {
        self.core.config.is_shared.then(|| self.core.budget.cache_bytes.get() / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_core::open_alone;
    use crate::{Batch, KeyRef};
    use ringkv_base::limits::DATABASE_NAMESPACE_FIRST;
    use ringkv_io::Class;
    use ringkv_io::memory::large::LARGE_HOLDS;
    use ringkv_io::sim::{Faults, World};

    #[test]
    fn caches_make_room_for_a_large_value_and_grow_again_later() {
        const CACHE_BYTES: usize = 4 << 20;
        let world = World::new(1);
        world.run_task(world.add_machine(Faults::default()), 2 * LARGE_HOLDS, |io| async move {
            let engine = open_alone(&io, EngineConfig { cache_bytes: CACHE_BYTES, ..EngineConfig::new(0, 16 << 20, 7) }).await;
            drop(io.spawn(Class::Control, engine.clone().keep_room_for_values()));
            let cached = || engine.stats().cells.bytes + engine.stats().cache.bytes;
            let fill = async || {
                let mut batch = Batch::new(true);
                for token in 0..3_000 {
                    batch.put_value(
                        KeyRef { namespace: DATABASE_NAMESPACE_FIRST, token, key: b"key" },
                        &[7; 300],
                        engine.next_version(),
                        0,
                    );
                }
                engine.write(&batch).unwrap();
                engine.flush().await.unwrap();
            };
            fill().await;
            for (value_bytes, has_shrunk) in [(1 << 20, false), (4 << 20, true)] {
                io.expect_value(value_bytes);
                io.sleep(Duration::from_millis(10)).await;
                assert_eq!(cached() <= CACHE_BYTES / LEAST_PART, has_shrunk, "{}", cached());
            }
            io.sleep(LARGE_HOLDS + LOOK_EVERY).await;
            fill().await;
            assert_eq!(engine.stats().cells.entries, 3_000);

            io.expect_in_flight(1 << 20);
            io.sleep(Duration::from_millis(10)).await;
            assert!(cached() <= CACHE_BYTES / LEAST_PART);
            io.sleep(Duration::from_secs(2)).await;
            fill().await;
            assert_eq!(engine.stats().cells.entries, 3_000, "two seconds after a burst, the caches are as large as before");
        });
    }
}
