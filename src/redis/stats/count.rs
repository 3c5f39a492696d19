//! The figures of this core as they are now.

use crate::Redis;
use crate::stats::facts::{Facts, Memory};
use ringkv_keyspace::capacity::room::Measured;
use ringkv_runtime::flow::account::Stage;

/// Memory that this core has in use.
pub(crate) fn core_memory(redis: &Redis) -> Memory {
    let stats = redis.common.engine.stats();
    let parts = redis.databases.shared.kept.borrow().bytes();
    let uses: usize = redis.databases.all().map(|database| database.room.uses.bytes() + database.room.gauge.memory_bytes()).sum();
    Memory {
        data: (stats.memtable_bytes + stats.cache.bytes + stats.cells.bytes - stats.cell_index_bytes + parts) as u64,
        indexes: stats.table_memory_bytes as u64,
        clients: redis.common.admit.account.held_in(Stage::Reply) as u64,
        samples: (redis.databases.shared.counts.bytes() + uses) as u64,
    }
}

/// The figures of this core.
pub(crate) fn core_facts(redis: &Redis) -> Facts {
    let memory = core_memory(redis);
    let (figures, databases) = (&redis.figures, &redis.databases);
    let clients = redis.clients.all();
    let blocked_here = redis.partition.waiters.count() + redis.feed.blocked_count();
    let waiting = if redis.lanes.is_some() { clients.iter().filter(|it| it.is_waiting.get()).count() } else { blocked_here };
    figures.note_memory(memory.total());
    let (tracked_keys, tracked_items) = redis.tracking.sizes();
    let (blocking_keys, group_keys) = redis.partition.waiters.keys();
    let mut facts = Facts {
        core: databases.here(),
        crossings: redis.crossing.tally.borrow().clone(),
        locks: databases.all().map(|database| database.turns.locked() as u64).sum(),
        outbox_rows: redis.crossing.outbox_rows() as u64,
        counted: figures.counted(),
        sizes: databases.numbered().filter_map(|database| database.estimated_size()).collect(),
        memory,
        fullest: databases.all().map(|database| database.room.size.get()).fold(Measured::default(), Measured::max),
        all_clients: clients.len() as u64,
        clients: clients.len() as u64,
        blocked: (waiting + redis.pause.waiting.get()) as u64,
        blocking_keys,
        group_keys,
        watched_keys: databases.all().map(|database| database.watchers.count()).sum::<usize>() as u64,
        watching: clients.iter().filter(|client| !client.tally.watched.borrow().is_empty()).count() as u64,
        subscribed: clients.iter().filter(|client| client.is_subscribed()).count() as u64,
        tracking: clients.iter().filter(|client| client.about.borrow().tracking.is_some()).count() as u64,
        tracked_keys: tracked_keys as u64,
        tracked_items: tracked_items as u64,
        log_bytes: redis.common.engine.wal_stats().live_bytes,
        unsynced: redis.common.engine.last().saturating_sub(redis.common.engine.synced()),
        times: redis.profiler.times.all(),
    };
    // A node counts what happens to the keys of the partitions that it leads.
    for leader in redis.leaders() {
        let Facts { counted, blocking_keys, group_keys, watched_keys, tracked_keys, tracked_items, .. } = core_facts(&leader);
        facts.add(&Facts {
            counted: counted.of_data(),
            blocking_keys,
            group_keys,
            watched_keys,
            tracked_keys,
            tracked_items,
            ..Facts::default()
        });
    }
    facts
}

/// The same once the sizes of its databases are known well.
pub(crate) async fn good_facts(redis: &Redis) -> Facts {
    let indexes: Vec<u16> = redis.databases.numbered().map(|database| database.index).collect();
    redis.databases.shared.counts.wait_for(&redis.common.io, indexes.iter().copied()).await;
    for database in redis.databases.all() {
        database.measure().await;
    }
    core_facts(redis)
}
