//! A large write is there whole or not at all, wherever the power fails, and comes over what memory had.

use crate::store::batch::{Batch, KeyRef};
use crate::store::{Engine, EngineConfig};
use crate::test_core::{on, open_alone};
use ringkv_base::limits::DATABASE_NAMESPACE_FIRST;
use ringkv_base::record::{Kind, Record, token_of};
use ringkv_io::Io;
use ringkv_io::sim::{CrashSite, Faults, World};
use std::time::Duration;

const KEYS: u32 = 300;

async fn open(io: &Io) -> Engine {
    open_alone(io, EngineConfig::new(0, 8 << 20, 7)).await
}

fn batch(engine: &Engine, io: &Io, keys: std::ops::Range<u32>, value: &[u8]) -> Batch {
    let (mut batch, version) = (Batch::new(true), engine.stamp(io.wall_ms()));
    for number in keys {
        let key = number.to_be_bytes();
        batch.put_value(KeyRef { namespace: 1, token: token_of(&key), key: &key }, value, version, 0);
    }
    batch
}

/// The values of all keys, each different one once.
async fn values(engine: &Engine, io: &Io) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    for number in 0..KEYS {
        let key = number.to_be_bytes();
        let value = engine.read_value(KeyRef { namespace: 1, token: token_of(&key), key: &key }, io.wall_ms()).await.unwrap();
        found.push(value.expect("it was written").bytes);
    }
    found.dedup();
    found
}

#[test]
#[ignore = "full tier"]
fn a_large_write_happens_whole_or_not_at_all() {
    let mut seen = [0, 0];
    for (crash_op, site) in (0..24).flat_map(|op| [CrashSite::Before, CrashSite::During, CrashSite::After].map(|site| (op, site))) {
        let world = World::new(crash_op);
        let machine = world.add_machine(Faults::default());
        let made = on(&world, machine, |io| async move {
            let engine = open(&io).await;
            let seq = engine.write(&batch(&engine, &io, 0..KEYS, b"old")).unwrap();
            engine.wait_durable(seq).await.unwrap();
            // Some lie in a table, some in the log only, and all in memory.
            engine.flush().await.unwrap();
            let seq = engine.write(&batch(&engine, &io, 0..KEYS / 2, b"old")).unwrap();
            engine.wait_durable(seq).await.unwrap();
            assert_eq!(values(&engine, &io).await, [b"old"]);
            engine.close().await.unwrap();
        });
        made.expect("no crash yet");
        let opened = world.disk_ops(machine);
        let is_acknowledged = on(&world, machine, |io| {
            let world = world.clone();
            async move {
                let engine = open(&io).await;
                assert_eq!(values(&engine, &io).await, [b"old"]);
                world.crash_at_op(machine, world.disk_ops(machine).max(opened) + crash_op, site);
                let mut bulk = engine.bulk().unwrap();
                for part in 0..3 {
                    bulk.add(&batch(&engine, &io, part * KEYS / 3..(part + 1) * KEYS / 3, b"new")).unwrap();
                }
                bulk.write().await.unwrap().prepare().await.show(|| ()).await.unwrap();
                assert_eq!(values(&engine, &io).await, [b"new"]);
            }
        });
        world.crash_at_op(machine, u64::MAX, site);
        let found = on(&world, machine, |io| async move { values(&open(&io).await, &io).await }).expect("no crash");
        assert_eq!(found.len(), 1, "a part of it is there: operation {crash_op}, {site:?}");
        let is_new = found[0] == b"new";
        assert!(is_new || is_acknowledged.is_none(), "it was acknowledged: operation {crash_op}, {site:?}");
        seen[usize::from(is_new)] += 1;
    }
    assert!(seen.iter().all(|count| *count > 5), "{seen:?}");
}

const OF_DATABASE: KeyRef<'static> = KeyRef { namespace: DATABASE_NAMESPACE_FIRST, token: 1, key: b"key" };

/// A batch that gives one key of a database a value, or deletes it.
fn change(engine: &Engine, value: Option<&[u8]>) -> Batch {
    let (mut batch, version) = (Batch::new(true), engine.next_version());
    batch.push(OF_DATABASE, Kind::Head, b"", &value.map_or(Record::tombstone(version), |value| Record::value(version, value)));
    batch
}

/// The memtable has a value of that key, and a large write has changed it since. Also after a restart, which brings the value back.
fn after_a_large_write(new: Option<&'static [u8]>, check: impl AsyncFnOnce(Engine) + Copy + 'static) {
    for is_restarted in [false, true] {
        let world = World::new(1);
        let checked = on(&world, world.add_machine(Faults::default()), move |io| async move {
            let engine = open(&io).await;
            engine.write(&change(&engine, Some(b"old"))).unwrap();
            let mut bulk = engine.bulk().unwrap();
            bulk.add(&change(&engine, new)).unwrap();
            bulk.write().await.unwrap().prepare().await.show(|| ()).await.unwrap();
            if is_restarted {
                engine.close().await.unwrap();
            }
            check(if is_restarted { open(&io).await } else { engine }).await;
        });
        checked.expect("no crash");
    }
}

#[test]
fn a_flush_does_not_bring_back_what_a_large_write_has_replaced() {
    for new in [Some(&b"new"[..]), None] {
        after_a_large_write(new, async move |engine| {
            engine.flush().await.unwrap();
            // The flush's task has come to its end.
            engine.core.io.sleep(Duration::from_secs(1)).await;
            assert_eq!(engine.read_value(OF_DATABASE, 1).await.unwrap().map(|value| value.bytes).as_deref(), new);
        });
    }
}

#[test]
fn a_key_that_a_large_write_has_deleted_is_new_when_it_comes_again() {
    after_a_large_write(None, async |engine| {
        engine.write(&change(&engine, Some(b"again"))).unwrap();
        assert!(!engine.has_only_replaced());
        engine.write(&change(&engine, Some(b"once more"))).unwrap();
        assert!(engine.has_only_replaced());
    });
}
