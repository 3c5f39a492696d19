//! An idle engine gives the disk of dead data back, and leaves live data alone.

use crate::Planted;
use crate::compaction::pick::Policy;
use crate::store::batch::{Batch, KeyRef};
use crate::store::{Engine, EngineConfig};
use crate::test_core::{on, open_alone};
use ringkv_base::limits::DATABASE_NAMESPACE_FIRST;
use ringkv_base::record::{Kind, Record, token_of};
use ringkv_io::Io;
use ringkv_io::sim::{Faults, World};
use std::time::Duration;

const KEPT: u32 = 2_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    Stays,
    Deleted,
    Shortened,
    Expires,
    GetsDeadline,
    Voided,
}

fn key(name: &[u8; 4]) -> KeyRef<'_> {
    KeyRef { namespace: DATABASE_NAMESPACE_FIRST + u32::from(u32::from_le_bytes(*name) >= KEPT), token: token_of(name), key: name }
}

async fn write(engine: &Engine, fill: impl FnOnce(&mut Batch)) {
    let mut batch = Batch::new(false);
    fill(&mut batch);
    engine.write(&batch).unwrap();
    if engine.is_behind() {
        engine.flush().await.unwrap();
    }
}

async fn play(io: Io, fate: Fate, (count, bytes): (u32, usize), nest_bytes: u64) {
    let policy = Policy { nest_bytes, surveyed_bytes_min: 64 << 10, level0_runs: 2, ..Policy::default() };
    let engine = open_alone(
        &io,
        EngineConfig { forget_after_ms: Some(3_600_000), policy, packs_databases: false, ..EngineConfig::new(0, 8 << 20, 7) },
    )
    .await;
    let (stamp, soon_ms) = (|| engine.stamp(io.wall_ms()), io.wall_ms() + 60_000);
    for number in 0..KEPT + count {
        let (bytes, deadline_ms) = if number < KEPT { (20, 0) } else { (bytes, if fate == Fate::Expires { soon_ms } else { 0 }) };
        write(&engine, |batch| batch.put_value(key(&number.to_le_bytes()), &vec![7; bytes], stamp(), deadline_ms)).await;
    }
    engine.compact_all().await.unwrap();
    io.sleep(Duration::from_secs(30)).await;
    let before = engine.stats();
    for name in (KEPT..KEPT + count).map(u32::to_le_bytes) {
        match fate {
            Fate::Deleted => write(&engine, |batch| batch.push(key(&name), Kind::Head, b"", &Record::tombstone(stamp()))).await,
            Fate::Shortened => write(&engine, |batch| batch.put_value(key(&name), b"", stamp(), 0)).await,
            Fate::GetsDeadline => write(&engine, |batch| batch.push(key(&name), Kind::Head, b"", &Record::expire(stamp(), soon_ms))).await,
            Fate::Stays | Fate::Expires | Fate::Voided => {}
        }
    }
    if fate == Fate::Voided {
        engine.void_vnodes(&Vec::from_iter(0..16), |namespace, _| namespace > DATABASE_NAMESPACE_FIRST, 0).await.unwrap();
    }
    io.sleep(Duration::from_secs(60)).await;
    let after = engine.stats();
    let is_right = if fate == Fate::Stays { after.merges == before.merges } else { after.table_bytes < before.table_bytes / 4 };
    assert!(is_right, "{fate:?}, {count} of {bytes} bytes: tables of {} bytes, then {}", before.table_bytes, after.table_bytes);
    io.sleep(Duration::from_secs(60)).await;
    assert_eq!((engine.stats().merges, engine.stats().disk_reads), (after.merges, after.disk_reads), "{fate:?}: it comes to rest");
    for number in (0..KEPT + count).step_by(7) {
        let found = engine.read_value(key(&number.to_le_bytes()), io.wall_ms()).await.unwrap();
        assert_eq!(found.is_some(), number < KEPT || matches!(fate, Fate::Stays | Fate::Shortened), "{fate:?}: key {number}");
    }
}

#[test]
#[ignore = "full tier"]
fn dead_data_of_any_size_leaves_the_disk_without_further_writes() {
    for fate in [Fate::Stays, Fate::Deleted, Fate::Shortened, Fate::Expires, Fate::GetsDeadline, Fate::Voided] {
        // The second tree counts as large, so its level 0 is merged first.
        for (shape, nest_bytes) in [((6, 500_000), u64::MAX), ((600, 5_000), 1), ((20_000, 1), u64::MAX)] {
            if (fate, shape.1) != (Fate::Shortened, 1) {
                let world = World::new(1);
                assert_eq!(on(&world, world.add_machine(Faults::default()), |io| play(io, fate, shape, nest_bytes)), Some(()));
            }
        }
    }
}

#[test]
fn the_last_table_goes_although_its_keys_would_have_expired_much_later() {
    let world = World::new(1);
    let files = on(&world, world.add_machine(Faults::default()), |io| async move {
        let engine =
            open_alone(&io, EngineConfig { forget_after_ms: Some(3_600_000), packs_databases: false, ..EngineConfig::new(0, 8 << 20, 7) })
                .await;
        let stamp = || engine.stamp(io.wall_ms());
        write(&engine, |batch| batch.put_value(key(b"only"), &[7; 400_000], stamp(), io.wall_ms() + 86_400_000)).await;
        engine.flush().await.unwrap();
        io.sleep(Duration::from_secs(30)).await;
        write(&engine, |batch| batch.push(key(b"only"), Kind::Head, b"", &Record::tombstone(stamp()))).await;
        io.sleep(Duration::from_secs(30)).await;
        io.list("/data/tables".as_ref()).await.unwrap().len()
    });
    assert_eq!(files, Some(0));
}

/// What happens to 400 values of 2 kB in tables, before their deadlines pass one by one.
#[derive(Clone, Copy, Debug)]
enum Renewal {
    None,
    Deadline,
    Value,
}

/// The bytes that merges write while the engine is idle, over those of its tables.
fn rewrites(renewal: Renewal, restarts: bool, planted: Option<Planted>) -> u64 {
    let world = World::new(1);
    world.plant(planted);
    let rewrites = on(&world, world.add_machine(Faults::default()), move |io| async move {
        let policy = Policy { dead_bytes_min: 16 << 10, surveyed_bytes_min: 16 << 10, ..Policy::default() };
        let config = EngineConfig { policy, packs_databases: false, memtable_bytes: 2 << 20, ..EngineConfig::new(0, 8 << 20, 7) };
        let (mut engine, now_ms) = (open_alone(&io, config.clone()).await, io.wall_ms());
        let names = || (0..400).map(u32::to_le_bytes);
        for (name, deadline_ms) in names().zip((now_ms + 1_000..).step_by(10)) {
            write(&engine, |batch| batch.put_value(key(&name), &[7; 2_000], engine.stamp(now_ms), deadline_ms)).await;
        }
        engine.compact_all().await.unwrap();
        for name in names() {
            match renewal {
                Renewal::None => {}
                Renewal::Deadline => {
                    write(&engine, |it| it.push(key(&name), Kind::Head, b"", &Record::expire(engine.stamp(now_ms), 0))).await
                }
                Renewal::Value => write(&engine, |batch| batch.put_value(key(&name), &[8; 2_000], engine.stamp(now_ms), 0)).await,
            }
        }
        if restarts {
            engine.close().await.unwrap();
            io.sleep(Duration::from_secs(6)).await;
            engine = open_alone(&io, config).await;
        }
        let before = engine.stats();
        for _ in 0..200 {
            io.sleep(Duration::from_millis(100)).await;
            if engine.stats().merged_bytes > 20 * before.table_bytes {
                break;
            }
        }
        for name in names() {
            let found = engine.read_value(key(&name), io.wall_ms()).await.unwrap();
            assert!(found.is_some() || matches!(renewal, Renewal::None), "{renewal:?}");
        }
        (engine.stats().merged_bytes - before.merged_bytes).div_ceil(before.table_bytes)
    });
    rewrites.expect("it ends")
}

#[test]
fn deadlines_that_pass_cause_few_merges_whatever_was_renewed() {
    for (renewal, restarts) in [Renewal::None, Renewal::Deadline, Renewal::Value].into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let rewrites = rewrites(renewal, restarts, None);
        assert!(rewrites <= 3, "{renewal:?}, with a restart: {restarts}: the tables were written {rewrites} times");
    }
    assert!(rewrites(Renewal::Deadline, false, Some(Planted::RenewedCountsAsDead)) >= 20);
}
