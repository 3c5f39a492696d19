//! Lookups of versions agree with reads of values, and read little or nothing. Ingested tables count in both.

use crate::format::key_blocks::without_payload;
use crate::test_core::{on, open_alone};
use crate::{Batch, Cause, Engine, EngineConfig, KeyRef};
use ringkv_base::prng::{Prng, seeds};
use ringkv_base::record::{Kind, Record, Version, token_of};
use ringkv_io::sim::{Faults, World};
use std::time::Duration;

/// Indexes are loaded by then.
const LOADED: Duration = Duration::from_millis(500);

fn key(name: &[u8]) -> KeyRef<'_> {
    KeyRef { namespace: 1, token: token_of(name), key: name }
}

fn with_engine(seed: u64, test: impl AsyncFnOnce(Engine) + 'static) {
    let world = World::new(seed);
    let ended = on(&world, world.add_machine(Faults::default()), |io| async move {
        let engine = open_alone(&io, EngineConfig::new(0, 32 << 20, seed)).await;
        engine.keep_versions();
        test(engine).await;
    });
    assert_eq!(ended, Some(()));
}

/// Flushes 2,000 values of 1 KiB.
async fn fill(engine: &Engine) -> Vec<[u8; 4]> {
    let (names, mut batch) = (Vec::from_iter((0..2000).map(u32::to_be_bytes)), Batch::new(true));
    names.iter().for_each(|name| batch.put_value(key(name), &[7; 1024], engine.next_version(), 0));
    engine.write(&batch).unwrap();
    engine.flush().await.unwrap();
    engine.resize_caches(0).await;
    names
}

#[test]
fn versions_are_those_of_a_read_whatever_the_order_of_writes_and_the_memory() {
    for seed in seeds(20) {
        with_engine(seed, async move |engine| {
            let (mut prng, value) = (Prng::new(seed), vec![1; 70_000]);
            for _ in 0..30 {
                let (mut batch, longest) = (Batch::new(true), *prng.pick(&[10, 2_000, 2_000, 70_000]).unwrap());
                for _ in 0..10 {
                    let version = Version::put(prng.between(1, 1 << 40), 1);
                    let put = Record::value(version, &value[..prng.between(longest * 3 / 4, longest) as usize]);
                    let cells = [put, put.with_deadline(1 << 50), Record::tombstone(version), Record::expire(version, 1 << 51)];
                    batch.put_copy(key(&[prng.below(40) as u8]), Kind::Head, b"", prng.pick(&cells).unwrap());
                }
                engine.write(&batch).unwrap();
                if !prng.one_in(4) {
                    engine.flush().await.unwrap();
                }
                engine.set_version_bytes_max(prng.below(2_000) as usize);
                engine.drop_caches();
                for name in (0..42).map(|number| [number]) {
                    let peeked = engine.peek_versions(key(&name));
                    let found = engine.read_versions(&key(&name).place(Kind::Head, b""), Cause::Lookup).await.unwrap().cell;
                    assert_eq!(found, engine.read(key(&name)).await.unwrap().cell().as_ref().map(without_payload), "seed {seed}");
                    assert!(peeked.ok().is_none_or(|peeked| peeked.cell == found), "seed {seed}");
                }
            }
        });
    }
}

#[test]
fn indexes_follow_their_limit_and_are_loaded_from_key_blocks() {
    with_engine(1, async |engine| {
        let names = fill(&engine).await;
        let known = || names.iter().filter(|name| engine.peek_versions(key(*name)).is_ok()).count();
        assert_eq!((known(), engine.read_bytes(Cause::Versions)), (names.len(), 0));
        let (_, wanted) = engine.version_bytes();
        for (limit, expected) in [(0, 0..1), (wanted * 2 / 3, 1..names.len()), (2 * wanted, names.len()..usize::MAX)] {
            engine.set_version_bytes_max(limit);
            engine.core.io.sleep(LOADED).await;
            assert!(expected.contains(&known()) && engine.version_bytes().0 <= limit, "{} keys in {limit} bytes", known());
        }
        assert!(engine.read_bytes(Cause::Versions) < engine.stats().table_bytes / 20);
    });
}

#[test]
fn a_value_of_one_kib_is_read_with_five() {
    with_engine(1, async |engine| {
        let names = fill(&engine).await;
        for name in &names {
            engine.read(key(name)).await.unwrap().cell().unwrap();
        }
        assert!((4096..5300).contains(&(engine.read_bytes(Cause::Lookup) / names.len() as u64)));
    });
}

#[test]
fn a_scan_without_values_reads_none() {
    with_engine(1, async |engine| {
        let (names, mut found) = (fill(&engine).await, 0);
        for vnode in 0..16 {
            found += engine.scan(1, vnode, None, (1000, false), 0).await.unwrap().entries.len();
        }
        assert!(found == names.len() && engine.read_bytes(Cause::Scan) < engine.stats().table_bytes / 10);
    });
}

#[test]
fn ingested_tables_share_a_run_pass_the_log_and_replace_cached_cells() {
    with_engine(1, async |engine| {
        let mut names = fill(&engine).await;
        names.sort_by_key(|name| token_of(name));
        engine.resize_caches(8 << 20).await;
        engine.read(key(&names[0])).await.unwrap();
        let (logged, large) = (engine.wal_stats().written_bytes, vec![9; 100_000]);
        let copy = Record::value(engine.next_version(), &large);
        for (range, runs) in [(0..5, 2), (10..15, 2), (5..10, 2), (4..6, 3)] {
            let mut ingest = engine.ingest().await.unwrap();
            for name in &names[range.clone()] {
                ingest.add(&[(&key(name).place(Kind::Head, b""), copy)]).await.unwrap();
            }
            ingest.show().await.unwrap();
            assert_eq!(engine.core.tables.tree().runs.len(), runs);
            for name in &names[range] {
                assert_eq!(engine.read_whole(key(name)).await.unwrap().cell(), Some(copy));
            }
        }
        assert!(engine.wal_stats().written_bytes - logged < large.len() as u64);
    });
}

#[test]
fn an_ingested_table_is_refused_if_its_vnode_was_dropped_meanwhile() {
    with_engine(1, async |engine| {
        let (key, mut ingest) = (key(b"key"), engine.ingest().await.unwrap());
        ingest.add(&[(&key.place(Kind::Head, b""), Record::value(engine.next_version(), b"old"))]).await.unwrap();
        engine.void_vnodes(&[engine.vnode_of(key)], |_, _| true, 9).await.unwrap();
        assert!(matches!(ingest.show().await, Err(crate::EngineError::Superseded)));
        assert_eq!(engine.read(key).await.unwrap().cell(), None);
    });
}
