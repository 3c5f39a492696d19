//! What goes on in the background in the databases of a core, as long as it lives.

pub(crate) mod due;
pub(crate) mod expiry;
pub(crate) mod horizon;

use super::database::DatabasePart;
use super::databases::Databases;
use super::places::{NOTES, PLACES, order_of};
use crate::collections::ranking::keep_ranking;
use crate::collections::sweep::sweep;
use ringkv_base::limits::DATABASES;
use ringkv_base::record::{Kind, Record};
use ringkv_command::db::Space;
use ringkv_engine::{Batch, EngineError, KeyRef};
use ringkv_io::executor::signal::race;
use ringkv_io::{Class, host};
use std::rc::Rc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(1);
const LOOK_AGAIN: Duration = Duration::from_millis(20);
/// Keys that are read at a time to be counted.
const PAGE_KEYS: usize = 4096;

/// Begins all of it.
pub fn begin(databases: &Rc<Databases>) {
    let io = &databases.shared.common.io;
    drop(io.spawn(Class::Background, keep_sweeping(databases.clone())));
    drop(io.spawn(Class::Background, allow_changes(databases.clone())));
    databases.shared.counts.is_kept.set(true);
    drop(io.spawn(Class::Background, keep_counting(databases.clone())));
    drop(io.spawn(Class::Background, keep_ranking(databases.clone())));
    drop(io.spawn(Class::Background, keep_freeing(databases.clone())));
    databases.all().for_each(expiry::begin);
}

/// Does what would otherwise wait for a client's next write: it keeps the limit, and lets followers see keys expire.
async fn keep_freeing(databases: Rc<Databases>) {
    let (common, mut told) = (&databases.shared.common, 0);
    while !common.is_ending() {
        common.io.tick(LOOK_EVERY).await;
        databases.numbered().filter(|database| database.has(Space::Keys)).for_each(DatabasePart::keep_room);
        for database in databases.all().filter(|database| database.is_strict()) {
            // A strict namespace whose limit was removed stops measuring its writes.
            if database.limit().bytes_max == 0 { database.room.limit_to(databases.shared.limit.get()) } else { database.keep_room() }
        }
        let (engine, expired) = (&common.engine, common.engine.expired());
        if engine.has_journal() && expired > told {
            // A follower's clock stands at the newest write. A tombstone is a write that a full disk takes, too.
            let (mut batch, key) = (Batch::new(false), KeyRef { namespace: NOTES, token: 0, key: b"clock" });
            batch.push(key, Kind::Head, b"", &Record::tombstone(engine.stamp(common.io.wall_ms())));
            if engine.write(&batch).is_ok() {
                told = expired;
            }
        }
    }
}

/// Allows rows of changes as soon as there is a large collection, or a long hash that changes: see `changes`.
async fn allow_changes(databases: Rc<Databases>) {
    let (shared, common) = (&databases.shared, &databases.shared.common);
    let has_parts = || shared.kept.borrow().has_heads() || databases.numbered().any(|database| database.has(Space::Nodes));
    while !common.is_ending() && !has_parts() {
        race(common.io.tick(LOOK_EVERY), shared.has_parts.wait()).await;
    }
    while !common.engine.has_changes() && !common.is_ending() {
        // A full disk may have room later; and another core may be at it.
        let tried = common.engine.allow_changes().await;
        common.io.sleep(if tried.is_err() { LOOK_EVERY } else { LOOK_AGAIN }).await;
    }
}

async fn keep_sweeping(databases: Rc<Databases>) {
    let shared = &databases.shared;
    while !shared.common.is_ending() {
        for database in databases.all() {
            // A disk that fails is told by those who ask for data.
            let _ = sweep(database).await;
            database.watchers.tidy();
        }
        host::give_own_memory_back_if_short();
        shared.common.io.tick(LOOK_EVERY).await;
    }
}

/// Raises the bounds of samples where there is room: see `counts`.
async fn keep_counting(databases: Rc<Databases>) {
    let (counts, common) = (&databases.shared.counts, &databases.shared.common);
    for index in 0..u16::from(DATABASES) {
        if databases.at(index).is_none_or(|database| !database.has(Space::Keys)) {
            counts.emptied(index);
        }
    }
    while !common.is_ending() {
        let database = counts.next(common.io.wall_ms()).and_then(|index| databases.at(index));
        let is_read = match database {
            // A busy core leaves the background little time, so a count that a client waits for takes turns with the clients.
            Some(database) if counts.is_awaited.get() => {
                let database = database.clone();
                common.io.spawn(Class::Foreground, async move { count_page(&database).await.is_ok() }).await
            }
            Some(database) => count_page(database).await.is_ok(),
            None => false,
        };
        if !is_read {
            counts.is_awaited.set(false);
            // A disk that fails is told by those who ask for data.
            race(common.io.tick(LOOK_EVERY), counts.has_room.wait()).await;
        }
    }
}

async fn count_page(database: &DatabasePart) -> Result<(), EngineError> {
    let (counts, index) = (&database.shared.counts, database.index);
    let from = database.token_at(counts.begin(index));
    match database.page(Space::Keys, from, PAGE_KEYS).await {
        Ok((heads, next)) => {
            let end = next.map_or(PLACES, |token| database.place_at(token));
            let keys = heads.iter().map(|head| (order_of(database.volume).hash(&head.key), head.deadline_ms));
            counts.end(index, end, keys, database.io().wall_ms());
            Ok(())
        }
        Err(error) => {
            counts.give_up(index);
            Err(error)
        }
    }
}
