//! The memory of an engine that shares a node's budget with others (`EngineConfig::shared`). The node asks each engine for its `Load`, and
//! then sets the size of its memtables and caches.

use super::{Engine, EngineConfig};
use std::cell::Cell;
use std::ops::RangeInclusive;

/// The smallest memtable is 1 / this of the largest, and no smaller than `MEMTABLE_BYTES_MIN`.
const MEMTABLE_PART: usize = 16;
const MEMTABLE_BYTES_MIN: usize = 1 << 20;
/// A cache shrinks by this much before other tasks run.
pub(super) const SHRINK_BYTES: usize = 256 * 1024;
/// The caches hold all data if they are this many times as large: each has half, and small cells have overhead.
const CACHE_FACTOR: usize = 4;

/// What an engine does, and what it could use.
#[derive(Clone, Debug)]
pub struct Load {
    /// Both count from the start.
    pub lookups: u64,
    pub written_bytes: u64,
    pub memtable_bytes: RangeInclusive<usize>,
    /// Larger caches would stay empty.
    pub cache_bytes_max: usize,
}

pub(super) struct Budget {
    pub memtable_bytes: Cell<usize>,
    cache_bytes: Cell<usize>,
    lent_bytes: Cell<usize>,
}

impl Budget {
    pub(super) fn new(config: &EngineConfig) -> Budget {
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

    pub(super) fn memtable_bytes_min(&self) -> usize {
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
        Load {
            lookups: core.counters.peeks.get() + core.counters.reads.get(),
            written_bytes: core.counters.written_bytes.get(),
            memtable_bytes: core.config.memtable_bytes_min()..=core.config.memtable_bytes,
            cache_bytes_max: CACHE_FACTOR * data_bytes + 2 * index_bytes,
        }
    }

    /// The bytes of the cells in memtables.
    pub fn unflushed_bytes(&self) -> usize {
        self.core.mems.borrow().all().map(|table| table.live_bytes()).sum()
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
        }
    }

    /// Moves both caches a step towards this size in all. Returns whether they have reached it.
    pub fn step_cache_bytes(&self, bytes: usize) -> bool {
        let core = &self.core;
        let (used, lent) = (core.tables.cache.stats().bytes, core.budget.lent_bytes.get());
        let least = used.checked_sub(SHRINK_BYTES).map_or(0, |left| 2 * (left + lent));
        core.budget.cache_bytes.set(bytes.max(least));
        self.lend(lent);
        core.cells.step_budget(bytes / 2) && bytes >= least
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
