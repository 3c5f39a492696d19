//! The figures of this core as they are now.

use super::Redis;
use super::facts::{Facts, Memory};
use crate::front::shard::Shard;

impl Redis {
    /// CONFIG RESETSTAT.
    pub(crate) fn reset_stats(&self) {
        self.times.reset();
        self.figures.reset();
    }
}

impl Shard {
    /// Memory that this core has in use.
    pub(crate) fn memory(&self) -> Memory {
        let stats = self.engine.stats();
        let parts = self.redis.databases.shared.kept.borrow().bytes();
        let uses: usize = self.redis.databases.all().map(|database| database.room.uses.bytes()).sum();
        Memory {
            data: (stats.memtable_bytes + stats.cache.bytes + stats.cells.bytes + parts) as u64,
            indexes: stats.table_memory_bytes as u64,
            clients: self.admit.answers.held() as u64,
            samples: (self.redis.databases.shared.counts.bytes() + uses) as u64,
        }
    }

    /// The figures of this core.
    pub(super) fn facts(&self) -> Facts {
        let (redis, memory) = (&self.redis, self.memory());
        let (figures, clients, databases) = (&redis.figures, redis.clients.all(), &redis.databases);
        figures.note_memory(memory.total());
        let (now_ms, (tracked_keys, tracked_items)) = (self.io.wall_ms(), redis.tracking.sizes());
        let (blocking_keys, group_keys) = redis.waiters.keys();
        Facts {
            counted: figures.counted(),
            sizes: databases.all().map(|database| databases.shared.counts.size(database.volume, now_ms)).collect(),
            memory,
            clients: clients.len() as u64,
            blocked: redis.waiters.count() as u64 + redis.pause.waiting.get() as u64,
            blocking_keys,
            group_keys,
            watched_keys: databases.all().map(|database| database.watchers.count()).sum::<usize>() as u64,
            watching: clients.iter().filter(|client| !client.tally.watched.borrow().is_empty()).count() as u64,
            subscribed: clients.iter().filter(|client| client.is_subscribed()).count() as u64,
            tracking: clients.iter().filter(|client| client.about.borrow().tracking.is_some()).count() as u64,
            tracked_keys: tracked_keys as u64,
            tracked_items: tracked_items as u64,
            log_bytes: self.engine.wal_stats().live_bytes,
            unsynced: self.engine.last().saturating_sub(self.engine.synced()),
            times: redis.times.all(),
        }
    }

    /// The same once the sizes of its databases are known well.
    pub(super) async fn good_facts(&self) -> Facts {
        for database in self.redis.databases.all() {
            database.size().await;
        }
        self.facts()
    }
}
