//! Flushes and merges of a whole engine under steady traffic, on virtual time.

use crate::lsm::tables::FREED_BYTES;
use crate::store::batch::{Batch, KeyRef};
use crate::store::{Engine, EngineConfig};
use crate::test_core::{on, open_alone};
use ringkv_base::record::token_of;
use ringkv_io::Class;
use ringkv_io::sim::{Faults, World};
use std::time::Duration;

const TICK: Duration = Duration::from_millis(1);
const VALUE_BYTES: usize = 4000;
const KEYS: u64 = 3000;

fn key(number: u64) -> KeyRef<'static> {
    KeyRef { namespace: 1, token: token_of(&(number % KEYS).to_le_bytes()), key: b"key" }
}

fn put(engine: &Engine, number: u64) {
    let mut batch = Batch::new(true);
    batch.put_value(key(number), &[number as u8; VALUE_BYTES], engine.next_version(), 0);
    engine.write(&batch).unwrap();
}

/// Runs a test on an engine with memtables of 1 MiB.
fn with_engine<T: 'static>(duty_min: f64, test: impl AsyncFnOnce(Engine) -> T + 'static) -> T {
    let world = World::new(1);
    let config = EngineConfig { duty_min, wal_segment_bytes: 4 << 20, ..EngineConfig::new(0, 8 << 20, 7) };
    on(&world, world.add_machine(Faults::default()), |io| async move { test(open_alone(&io, config).await).await }).expect("it ends")
}

/// Writes a value in each tick, and returns in how many ticks a flush and a merge were under way.
async fn overwrite(engine: Engine) -> [u32; 2] {
    let tables = &engine.core.tables;
    let (mut ticks, mut has_seen_step) = ([0; 2], false);
    for number in 0..4 * KEYS {
        put(&engine, number);
        assert!(engine.write_rate().is_none_or(|rate| rate * TICK.as_secs_f64() > VALUE_BYTES as f64), "write {number} would wait");
        ticks[0] += u32::from(tables.flushing.left().is_some());
        ticks[1] += u32::from(tables.merging.left().is_some());
        has_seen_step |= tables.tree().tables().any(|table| table.table.front.freed.get() == FREED_BYTES);
        engine.core.io.tick(TICK).await;
    }
    assert!(engine.stats().merges >= 3);
    assert!(has_seen_step || engine.stats().pauses == 0, "the front of a table is freed in steps");
    for number in 3 * KEYS..4 * KEYS {
        assert_eq!(engine.read_value(key(number), 0).await.unwrap().unwrap().bytes, [number as u8; VALUE_BYTES]);
    }
    ticks
}

#[test]
#[ignore = "full tier"]
fn work_is_spread_over_time_and_still_keeps_up_with_writes() {
    // The least duty cycle alone would be far too little for these writes.
    let (at_once, spread) = (with_engine(1.0, overwrite), with_engine(1e-6, overwrite));
    assert!(spread[0] > 2 * at_once[0] && spread[1] > 2 * at_once[1], "{spread:?} ticks against {at_once:?}");
}

#[test]
fn a_flush_pauses_only_under_traffic_and_while_nobody_waits_for_it() {
    for (between_requests, is_awaited, has_pauses) in [(TICK, false, true), (TICK, true, false), (50 * TICK, false, false)] {
        let pauses = with_engine(crate::compaction::duty::DUTY_MIN, async move |engine| {
            let (io, writer) = (engine.core.io.clone(), engine.clone());
            drop(io.spawn(Class::Foreground, async move {
                for number in 0..KEYS {
                    put(&writer, number);
                    writer.core.io.sleep(between_requests).await;
                }
            }));
            if is_awaited {
                io.sleep(150 * TICK).await;
                engine.flush().await.unwrap();
            }
            engine.core.progress.until(|| engine.stats().flushes > 0).await;
            engine.stats().pauses
        });
        assert_eq!(pauses > 0, has_pauses, "a request every {between_requests:?}, awaited: {is_awaited}");
    }
}

#[test]
fn a_gentle_flush_pauses_after_each_step_unless_another_memtable_waits() {
    const VALUES: u64 = 100;
    let pauses = |is_gentle: bool, is_followed: bool| {
        with_engine(crate::compaction::duty::DUTY_MIN, async move |engine| {
            (0..VALUES).for_each(|number| put(&engine, number));
            if is_followed {
                assert!(engine.core.seal());
                put(&engine, VALUES);
            }
            if is_gentle { engine.flush_gently().await } else { engine.flush().await }.unwrap();
            assert_eq!(engine.unflushed_bytes(), 0);
            let pauses = engine.stats().pauses;
            (0..VALUES).for_each(|number| put(&engine, number));
            engine.flush().await.unwrap();
            assert_eq!(engine.stats().pauses, pauses, "the next flush is not gentle");
            pauses
        })
    };
    let steps = VALUES * VALUE_BYTES as u64 / (crate::compaction::duty::STEP_BYTES + VALUE_BYTES) as u64;
    assert!(pauses(true, false) >= steps);
    assert!(pauses(true, true) <= 1, "only the flush of the last value may pause");
    assert_eq!(pauses(false, false), 0);
}
