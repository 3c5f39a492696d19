//! What the engines of a node share: its memory, the room on its disk, and the turns for copies.

use super::memory::{Budget, Demand, Share, divide};
use ringkv_engine::Engine;
use ringkv_io::Io;
use ringkv_io::executor::signal::race;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(100);
/// What is left of past reads and writes after each look. They halve in seven seconds.
const DECAY: f64 = 0.99;
/// An engine counts as written from so many recent bytes on, and a follower as read from so many recent lookups on.
const WRITTEN_BYTES_MIN: f64 = 512.0 * 1024.0;
const READS_MIN: f64 = 1.0;
/// A node sends at most so many copies at a time, and receives as many.
const COPIES_MAX: usize = 2;

/// All cores of a node have the same one.
pub struct Resources {
    budget: Budget,
    ledger: Mutex<Ledger>,
}

/// Engines are named by their core, or by `ringkv_peers::bridge::endpoint_of`.
#[derive(Default)]
struct Ledger {
    demands: BTreeMap<u16, Demand>,
    shares: BTreeMap<u16, Share>,
    /// The engines that have found the disk full.
    full: BTreeSet<u16>,
    /// The copies under way, with their sizes.
    copies: Vec<(Direction, u64)>,
    /// `Io::large_excess_bytes` of each core.
    excess: BTreeMap<usize, usize>,
}

impl Ledger {
    fn divide(&mut self, budget: Budget) {
        let budget = budget.beside(self.excess.values().sum());
        self.shares = self.demands.keys().copied().zip(divide(budget, &Vec::from_iter(self.demands.values()))).collect();
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Sending,
    Receiving,
}

/// What an engine's owner knows of it.
pub(crate) struct Role {
    pub is_replica: bool,
    pub has_clients: bool,
    pub is_disk_full: bool,
}

struct OnDrop<F: Fn()>(F);

impl<F: Fn()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}

impl Resources {
    pub fn new(budget: Budget) -> Resources {
        Resources { budget, ledger: Mutex::default() }
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether any engine has found the disk full. Then none takes new data, so that what is left goes to votes, deletes and merges.
    pub(crate) fn is_disk_full(&self) -> bool {
        !self.ledger().full.is_empty()
    }

    /// Begins a copy, which lasts until the result is dropped. None: too many are under way.
    pub(crate) fn begin_copy(&self, direction: Direction, bytes: u64) -> Option<impl Drop + '_> {
        let copies = &mut self.ledger().copies;
        (copies.iter().filter(|(other, _)| *other == direction).count() < COPIES_MAX).then(|| copies.push((direction, bytes)))?;
        Some(OnDrop(move || {
            let copies = &mut self.ledger().copies;
            copies.swap_remove(copies.iter().position(|copy| *copy == (direction, bytes)).expect("it has begun"));
        }))
    }

    /// The size of the copies that are arriving.
    pub(crate) fn arriving_bytes(&self) -> u64 {
        self.ledger().copies.iter().filter(|(direction, _)| *direction == Direction::Receiving).map(|(_, bytes)| bytes).sum()
    }

    fn share_of(&self, (core, excess): (usize, usize), id: u16, demand: Demand, is_disk_full: bool) -> Share {
        let ledger = &mut *self.ledger();
        _ = if is_disk_full { ledger.full.insert(id) } else { ledger.full.remove(&id) };
        let kind = |demand: &Demand| (demand.is_written, demand.cache_bytes_max > 0);
        let has_changed = ledger.excess.insert(core, excess) != Some(excess) || ledger.demands.get(&id).map(kind) != Some(kind(&demand));
        ledger.demands.insert(id, demand);
        // One engine follows the gradual changes for all.
        if has_changed || ledger.demands.keys().next() == Some(&id) {
            ledger.divide(self.budget);
        }
        ledger.shares[&id]
    }

    /// The recent lookups of an engine.
    pub(crate) fn reads_of(&self, id: u16) -> f64 {
        self.ledger().demands.get(&id).map_or(0.0, |demand| demand.reads)
    }

    /// Credits an engine with the lookups of the leader that it will replace. Returns the new size of its caches.
    pub(crate) fn expect_reads(&self, id: u16, reads: f64, cache_bytes_max: usize) -> Option<usize> {
        let ledger = &mut *self.ledger();
        let demand = ledger.demands.get_mut(&id)?;
        demand.reads = demand.reads.max(reads).max(2.0 * READS_MIN);
        demand.cache_bytes_max = cache_bytes_max;
        ledger.divide(self.budget);
        Some(ledger.shares[&id].cache_bytes)
    }

    /// Gives an engine its share of the memory, until this is dropped.
    pub(crate) async fn keep_sharing(&self, io: &Io, id: u16, engine: &Engine, role: impl Fn() -> Role) {
        let _leaves = OnDrop(|| {
            let mut ledger = self.ledger();
            ledger.demands.remove(&id);
            ledger.full.remove(&id);
        });
        let (mut lookups, mut written_bytes, mut written) = (0, 0, 0.0);
        loop {
            let (load, Role { is_replica, has_clients, is_disk_full }) = (engine.load(), role());
            let reads = self.reads_of(id) * DECAY + (load.lookups - std::mem::replace(&mut lookups, load.lookups)) as f64;
            written = written * DECAY + (load.written_bytes - std::mem::replace(&mut written_bytes, load.written_bytes)) as f64;
            let demand = Demand {
                is_replica,
                is_written: written >= WRITTEN_BYTES_MIN,
                reads,
                memtable_bytes: load.memtable_bytes,
                version_bytes: load.version_bytes,
                cache_bytes_max: if has_clients || reads >= READS_MIN { load.cache_bytes_max } else { 0 },
            };
            let excess = io.large_excess_bytes();
            let share = self.share_of((io.core(), excess), id, demand, is_disk_full);
            engine.set_memtable_bytes(share.memtable_bytes);
            engine.set_version_bytes_max(share.version_bytes_max);
            if !is_replica {
                engine.set_replicas_full(self.is_disk_full() && !is_disk_full);
            }
            engine.resize_caches(share.cache_bytes).await;
            race(io.tick(LOOK_EVERY), io.large_excess_above(excess)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caches_make_room_for_the_large_values_of_all_cores() {
        let resources = Resources::new(Budget { all_bytes: 200 << 20, replicas_bytes: 200 << 20 });
        let demand = Demand {
            version_bytes: 0,
            is_replica: true,
            is_written: false,
            reads: 1.0,
            memtable_bytes: 0..=0,
            cache_bytes_max: usize::MAX,
        };
        for (core, excess_mib, left_mib) in [(0, 0, 200), (0, 5, 150), (1, 8, 70), (0, 0, 120)] {
            assert_eq!(resources.share_of((core, excess_mib << 20), 0, demand.clone(), false).cache_bytes.div_ceil(1 << 20), left_mib);
        }
    }

    #[test]
    fn two_copies_arrive_at_a_time() {
        let resources = Resources::new(Budget { all_bytes: 0, replicas_bytes: 0 });
        let [first, second, third] = [1, 2, 4].map(|bytes| resources.begin_copy(Direction::Receiving, bytes));
        assert!(second.is_some() && third.is_none() && resources.begin_copy(Direction::Sending, 8).is_some());
        drop(first);
        assert!(resources.arriving_bytes() == 2 && resources.begin_copy(Direction::Receiving, 4).is_some());
    }
}
