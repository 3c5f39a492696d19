//! What a flush leaves in memory. Values that were written lately are likely to be asked for again, so the cache of cells takes them
//! while it has room. It always takes back keys that were being read when they were overwritten. Whatever it does not take stays
//! in the cache of blocks, if that has room.

use crate::format::{parse_cell, place_namespace_token};
use crate::lsm::levels::is_settled;
use crate::lsm::tables::{Entry, Kept, Tables};
use crate::store::{Core, Engine};
use crate::{FEED_NAMESPACES, Seq};
use ringkv_base::limits::is_of_database;
use ringkv_base::record::{NamespaceId, vnode_of};
use std::ops::Range;

/// A core with fewer lookups is only being filled. It caches just the values of databases, whose writes mostly read, too.
const PEEKS_MIN: u64 = 4096;

impl Engine {
    /// Only a start reads these namespaces, so caches get nothing of them from a flush.
    pub fn set_unread(&self, namespaces: Range<NamespaceId>) {
        self.core.unread.replace(namespaces);
    }
}

impl Core {
    /// Offers entries of the oldest memtable to the cache of cells, while it is flushed. Its log records begin with `first`. See `Keeper`.
    /// A cold cache takes one entry at a time, so that the flush can pause between its page faults.
    pub(crate) fn keep_flushed(&self, entries: &[Entry<'_>], first: Seq) -> Kept {
        let (mems, unread) = (self.mems.borrow(), self.unread.borrow());
        let newer = || mems.sealed.iter().skip(1).map(|sealed| &*sealed.table).chain([&mems.active]);
        let (has_room, is_read) = (self.cells.has_room(), self.counters.peeks.get() >= PEEKS_MIN);
        let is_unread = |namespace| unread.contains(&namespace) || FEED_NAMESPACES.contains(&namespace);
        let is_wanted = |namespace, token| {
            let fits = has_room && (is_read || is_of_database(namespace));
            let is_likely = fits || self.cells.has_ghost(self.cells.hash(namespace, token));
            is_likely && self.showing.get() == 0 && !is_unread(namespace)
        };
        for (place, _) in entries {
            let (namespace, token) = place_namespace_token(place);
            if is_wanted(namespace, token) {
                self.cells.prefetch_index(self.cells.hash(namespace, token));
                newer().for_each(|memtable| memtable.prefetch_index(memtable.tag(place)));
            }
        }
        // A large write (`bulk`) goes past memtables, so a table may have something newer.
        let (in_tables, now_ms) = (self.tables.tree().newest_from(0, Tables::newest_of), self.io.wall_ms());
        let take = |place: &[u8], bytes: &[u8]| {
            let (namespace, token) = place_namespace_token(place);
            if !is_wanted(namespace, token) {
                return is_unread(namespace);
            }
            let drop_seq = self.tables.manifest().state().vnodes.get(namespace, vnode_of(token, self.store.vnodes())).drop_seq;
            let now_ms = now_ms.min(self.tables.expiry().horizon.of(namespace));
            let is_whole = parse_cell(bytes).is_ok_and(|cell| is_settled(&cell, in_tables) && !cell.is_expired(now_ms));
            is_whole && first >= drop_seq && (newer().any(|memtable| memtable.get(place).is_some()) || self.cells.insert(place, bytes))
        };
        let (mut kept, is_cold) = (Kept::new(), self.cells.is_cold());
        for (place, bytes) in entries {
            kept.push(take(place, bytes));
            if is_cold && kept.ends_with(&[true]) {
                break;
            }
        }
        kept
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::put_cell;
    use crate::store::EngineConfig;
    use crate::store::batch::{Batch, KeyRef};
    use crate::test_core::{on, open_alone};
    use ringkv_base::limits::DATABASE_NAMESPACE_FIRST;
    use ringkv_base::record::{Kind, Record};
    use ringkv_io::sim::{Faults, World};

    #[test]
    fn what_was_flushed_is_in_one_cache_and_what_nobody_reads_in_none() {
        // Cells, and whether there are blocks.
        for (namespace, cached) in [(1, (0, true)), (DATABASE_NAMESPACE_FIRST, (100, false)), (DATABASE_NAMESPACE_FIRST + 1, (0, false))] {
            let world = World::new(1);
            let checked = on(&world, world.add_machine(Faults::default()), move |io| async move {
                let (engine, mut batch) = (open_alone(&io, EngineConfig::new(0, 8 << 20, 7)).await, Batch::new(true));
                engine.set_unread(DATABASE_NAMESPACE_FIRST + 1..DATABASE_NAMESPACE_FIRST + 2);
                let keys = (0..100).map(|token| KeyRef { namespace, token, key: b"key" });
                keys.clone().for_each(|key| batch.put_value(key, &[7; 100], engine.next_version(), 0));
                engine.write(&batch).unwrap();
                engine.flush().await.unwrap();
                assert_eq!((engine.stats().cells.entries, engine.stats().cache.entries > 0), cached);
                assert!(keys.into_iter().all(|key| engine.peek(key, |cell, _| assert!(cell.is_some())).is_ok() == (cached != (0, false))));
            });
            checked.expect("no crash");
        }
    }

    #[test]
    fn a_cold_cache_takes_one_entry_in_a_step_of_a_flush() {
        let world = World::new(1);
        let checked = on(&world, world.add_machine(Faults::default()), |io| async move {
            let engine = open_alone(&io, EngineConfig { cache_bytes: 256 << 20, ..EngineConfig::new(0, 8 << 20, 7) }).await;
            let (core, mut batch, mut steps) = (&engine.core, Batch::new(true), Vec::new());
            let keys = (0..100).map(|token| KeyRef { namespace: DATABASE_NAMESPACE_FIRST, token, key: b"key" });
            keys.for_each(|key| batch.put_value(key, b"value", engine.next_version(), 0));
            engine.write(&batch).unwrap();
            engine.flush().await.unwrap();
            assert_eq!(engine.stats().cells.entries, 100, "no entry is left out");
            core.cells.clear();
            let mut cell = Vec::new();
            put_cell(&mut cell, &Record::value(engine.next_version(), b"value"));
            let place = |token| KeyRef { namespace: DATABASE_NAMESPACE_FIRST, token, key: b"key" }.place(Kind::Head, b"");
            for first in 0..18 {
                let places = [place(2 * first), place(2 * first + 1)];
                steps.push(core.keep_flushed(&[(&places[0], &cell), (&places[1], &cell)], Seq::MAX).len());
            }
            // The index has two huge pages.
            assert_eq!(steps, [&[1; 16][..], &[2; 2]].concat());
        });
        checked.expect("no crash");
    }

    #[test]
    fn a_key_that_is_read_and_overwritten_is_cached_again_by_its_flush() {
        let world = World::new(1);
        let checked = on(&world, world.add_machine(Faults::default()), |io| async move {
            let engine = open_alone(&io, EngineConfig::new(0, 8 << 20, 7)).await;
            let [read, unread] = [1, 2].map(|token| KeyRef { namespace: 1, token, key: b"key" });
            for (value, cached) in [(b"one", 0), (b"two", 1), (b"six", 1)] {
                let mut batch = Batch::new(true);
                [read, unread].into_iter().for_each(|key| batch.put_value(key, value, engine.next_version(), 0));
                engine.write(&batch).unwrap();
                engine.flush().await.unwrap();
                assert_eq!(engine.stats().cells.entries, cached);
                for _ in 0..2 {
                    assert_eq!(engine.read_value(read, 0).await.unwrap().unwrap().bytes, value);
                }
            }
        });
        checked.expect("no crash");
    }

    #[test]
    fn data_that_fits_stays_cached_however_often_it_is_overwritten() {
        let world = World::new(1);
        let checked = on(&world, world.add_machine(Faults::default()), |io| async move {
            let engine = open_alone(&io, EngineConfig { cache_bytes: 1 << 20, ..EngineConfig::new(0, 8 << 20, 7) }).await;
            for round in 0..10 {
                let mut batch = Batch::new(true);
                let keys = (0..500).map(|token| KeyRef { namespace: DATABASE_NAMESPACE_FIRST, token, key: b"key" });
                keys.for_each(|key| batch.put_value(key, &[round; 300], engine.next_version(), 0));
                engine.write(&batch).unwrap();
                engine.flush().await.unwrap();
                assert_eq!(engine.stats().cells.entries, 500, "round {round}");
            }
        });
        checked.expect("no crash");
    }

    #[test]
    fn keys_that_were_read_from_a_memtable_need_no_disk_after_its_flush() {
        let world = World::new(1);
        let checked = on(&world, world.add_machine(Faults::default()), |io| async move {
            let (engine, mut batch) = (open_alone(&io, EngineConfig::new(0, 8 << 20, 7)).await, Batch::new(true));
            // Too many bytes for the cache of blocks to take them from a flush.
            let keys = (0..500).map(|token| KeyRef { namespace: 1, token, key: b"key" });
            keys.clone().for_each(|key| batch.put_value(key, &[7; 1000], engine.next_version(), 0));
            engine.write(&batch).unwrap();
            for _ in 0..2 {
                assert!(keys.clone().cycle().take(PEEKS_MIN as usize).all(|key| engine.peek(key, |cell, _| cell.is_some()) == Ok(true)));
                engine.flush().await.unwrap();
            }
        });
        checked.expect("no crash");
    }
}
