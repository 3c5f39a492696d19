//! A large write is there whole or not at all, wherever the power fails, and comes over what memory had.

use super::batch::{Batch, KeyRef};
use super::store::{Engine, EngineConfig};
use super::test_core::{on, open_alone};
use crate::base::record::token_of;
use crate::io::Io;
use crate::io::sim::{CrashSite, Faults, World};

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
