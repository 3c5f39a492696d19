//! Pages of keys: they show what is live, and cost what they show.

use crate::Cause;
use crate::store::batch::{Batch, KeyRef};
use crate::store::{Engine, EngineConfig};
use crate::table::verify::verify_table;
use crate::test_core::{on, open_alone};
use ringkv_base::limits::DATABASE_NAMESPACE_FIRST;
use ringkv_base::prng::Prng;
use ringkv_base::record::{Body, CollectionType, Kind, Record, Token, Version};
use ringkv_io::sim::{Faults, World};
use std::collections::BTreeMap;

fn with_engine(test: impl AsyncFnOnce(Engine) + 'static) {
    let world = World::new(1);
    let config = EngineConfig { memtable_bytes: 8 << 20, cache_bytes: 32 << 20, ..EngineConfig::new(0, 8 << 20, 7) };
    on(&world, world.add_machine(Faults::default()), |io| async move { test(open_alone(&io, config).await).await }).expect("it ends");
}

/// A token of vnode 0. Three keys share it.
fn token_of(engine: &Engine, number: u64) -> Token {
    (number / 3).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> engine.core.store.vnodes().trailing_zeros()
}

/// Sets a key to a string of some length, or deletes it.
fn write(engine: &Engine, number: u64, len: Option<usize>) {
    let (mut batch, name) = (Batch::new(true), number.to_be_bytes());
    let key = KeyRef { namespace: DATABASE_NAMESPACE_FIRST, token: token_of(engine, number), key: &name };
    match len {
        Some(len) => batch.put_value(key, &vec![7; len], engine.next_version(), 0),
        None => batch.push(key, Kind::Head, b"", &Record::tombstone(engine.next_version())),
    }
    engine.write(&batch).unwrap();
}

/// The token, number and length of each key, read in pages of `limit`.
async fn scan(engine: &Engine, limit: usize) -> Vec<((Token, u64), usize)> {
    let (mut all, mut from) = (Vec::new(), Some(0));
    while let Some(token) = from {
        let (heads, next) = engine.scan_heads(DATABASE_NAMESPACE_FIRST, 0, token, limit, 0).await.unwrap();
        for head in heads {
            let len = head.bytes - crate::space::usage::row_bytes(head.key.len(), &Record::tombstone(head.version));
            all.push(((head.token, u64::from_be_bytes(head.key.try_into().unwrap())), len));
        }
        assert!(next.is_none_or(|next| next > token));
        from = next;
    }
    all
}

#[test]
fn pages_of_any_size_show_what_memtables_and_tables_hold_together() {
    with_engine(async |engine| {
        let (mut prng, mut model) = (Prng::new(3), BTreeMap::new());
        for round in 0..24 {
            for _ in 0..prng.below(300) {
                let (number, len) =
                    (prng.below(500), (!prng.one_in(3)).then(|| prng.below(if round % 12 < 6 { 200 } else { 2000 }) as usize));
                write(&engine, number, len);
                model.insert((token_of(&engine, number), number), len);
            }
            match round % 6 {
                2 => _ = engine.core.seal(),
                5 => engine.flush().await.unwrap(),
                _ => {}
            }
            let live: Vec<_> = model.iter().filter_map(|(key, len)| Some((*key, (*len)?))).collect();
            for limit in [1, 7, 1000] {
                assert_eq!(scan(&engine, limit).await, live, "round {round}, pages of {limit}");
            }
        }
    });
}

#[test]
fn a_scan_sorts_only_the_entries_that_are_new_since_the_last_one() {
    with_engine(async |engine| {
        let sorted = || engine.core.mems.borrow().active.sorted_entries.take();
        (0..3000).for_each(|number| write(&engine, number, Some(10)));
        assert_eq!((scan(&engine, 4).await.len(), sorted()), (3000, 3000));
        (2990..3010).for_each(|number| write(&engine, number, Some(10)));
        assert_eq!((scan(&engine, 4).await.len(), sorted()), (3010, 10));
    });
}

#[test]
fn short_pages_read_each_block_of_a_table_once() {
    with_engine(async |engine| {
        (0..3000).for_each(|number| write(&engine, number, Some(100)));
        engine.flush().await.unwrap();
        let counted = std::cell::Cell::new(0);
        let read_bytes = || engine.read_bytes(Cause::Scan) - counted.replace(engine.read_bytes(Cause::Scan));
        assert_eq!(scan(&engine, 4).await.len(), 3000);
        // Reads are aligned, so neighbours overlap.
        assert!((1..2 * engine.stats().table_bytes).contains(&read_bytes()));
        assert_eq!((scan(&engine, 4).await.len(), read_bytes()), (3000, 0));
    });
}

#[test]
fn pages_of_keys_read_no_values_and_verify_checks_their_blocks() {
    with_engine(async |engine| {
        let (mut prng, mut batch, mut model) = (Prng::new(5), Batch::new(true), BTreeMap::new());
        for number in 0..2000_u64 {
            let (name, mut noise) = (number.to_be_bytes(), vec![0; if number % 500 == 0 { 100_000 } else { prng.below(2000) as usize }]);
            prng.fill(&mut noise);
            let key = KeyRef { namespace: DATABASE_NAMESPACE_FIRST, token: token_of(&engine, number), key: &name };
            if number % 2 == 0 {
                batch.put_value(key, &noise, engine.next_version(), 0);
            } else {
                let body = Body::Collection { of: CollectionType::Hash, floor: Version::ZERO, context: &noise };
                batch.push(key, Kind::Head, b"", &Record { body, ..Record::tombstone(engine.next_version()) });
            }
            model.insert((key.token, number), noise.len());
        }
        batch.put_value(KeyRef { namespace: 1, token: 0, key: b"plain" }, b"", engine.next_version(), 0);
        engine.write(&batch).unwrap();
        engine.flush().await.unwrap();
        engine.drop_caches();
        assert_eq!(scan(&engine, 100).await, Vec::from_iter(model));
        assert!((1..engine.stats().table_bytes / 20).contains(&engine.core.tables.stats().read_bytes(Cause::Scan)));
        assert_eq!(engine.scan_heads(1, 0, 0, 9, 0).await.unwrap().0.len(), 1);

        let (io, table) = (&engine.core.io, engine.core.tables.tree().tables().next().unwrap().table.clone());
        for at in [table.footer.end, table.footer.key_index().start] {
            for is_sound in [false, true] {
                let mut block = io.read(&table.file, at / 4096 * 4096, 4096).await.unwrap();
                block[at as usize % 4096] ^= 1;
                io.write(&table.file, at / 4096 * 4096, block, true).await.unwrap();
                assert_eq!(verify_table(io, table.path.as_ref()).await.is_ok(), is_sound);
            }
        }
    });
}

#[test]
fn hot_places_fill_an_empty_cache_and_a_bad_list_is_refused() {
    with_engine(async |engine| {
        (0..300).for_each(|number| write(&engine, number, Some(if number == 0 { 100_000 } else { 1000 })));
        engine.flush().await.unwrap();
        assert!(engine.stats().table_bytes < engine.stats().table_raw_bytes / 4, "databases are compressed");
        let disk_reads_for = async |count: u64| {
            let before = engine.stats().disk_reads;
            for number in (0..count).cycle().take(3 * count as usize) {
                let key = KeyRef { namespace: DATABASE_NAMESPACE_FIRST, token: token_of(&engine, number), key: &number.to_be_bytes() };
                engine.read_value(key, 0).await.unwrap().unwrap();
            }
            engine.stats().disk_reads - before
        };
        disk_reads_for(30).await;
        let (mut cursor, mut list) = Default::default();
        while engine.list_hot(&mut cursor, &|_, key| vec![1, token_of(&engine, u64::from_be_bytes(key.try_into().unwrap()))], &mut list) {}
        engine.drop_caches();
        assert!((129_000..131_000).contains(&engine.warm(&list).await.unwrap()));
        assert!(disk_reads_for(30).await == 0 && disk_reads_for(300).await > 0);
        assert_eq!([engine.warm(&list[..9]).await, engine.warm(b"\x02no").await], [None; 2]);
    });
}
