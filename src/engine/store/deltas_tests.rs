//! Every reader of a log expands its deltas, wherever their bases lie by then.

use crate::folder::recover::{NodeConfig, NodeStore};
use crate::offline::at_rest::AtRest;
use crate::test_core::on;
use crate::{Batch, Engine, EngineConfig, KeyRef};
use ringkv_base::limits::DATABASE_NAMESPACE_FIRST;
use ringkv_base::prng::Prng;
use ringkv_base::record::{Kind, Record, core_of, token_of, vnode_of};
use ringkv_io::Io;
use ringkv_io::sim::{Faults, MachineId, World};
use std::path::Path;

const VNODES: u32 = 16;
const KEYS: u8 = 60;
const VALUE_BYTES: u64 = 2_000;
/// A memtable that holds all keys, and one that does not.
const LARGE: usize = 4 << 20;
const SMALL: usize = 96 << 10;

fn key_of(key: &[u8]) -> KeyRef<'_> {
    KeyRef { namespace: DATABASE_NAMESPACE_FIRST, token: token_of(key), key }
}

async fn open(io: &Io, data: &str, cores: u16, memtable_bytes: usize) -> Vec<Engine> {
    let store = NodeStore::open(io, Path::new(data), NodeConfig { cores, vnodes: VNODES, identity: None, core_of }).await.unwrap();
    let config = |core| EngineConfig {
        memtable_bytes,
        memtable_chunk_bytes: 4096,
        wal_segment_bytes: 512 << 10,
        wal_pending_bytes_max: 512 << 10,
        ..EngineConfig::new(core, 8 << 20, 7)
    };
    for core in 0..cores {
        Engine::read_old_logs(io, &store, &config(core)).await.unwrap();
    }
    let mut engines = Vec::new();
    for core in 0..cores {
        engines.push(Engine::open(io, &store, config(core)).await.unwrap().0);
    }
    store.commit(io).await.unwrap();
    engines
}

/// Edits, deletes and renews keys. Returns their values; that of a deleted key is empty.
async fn edit(io: Io, seed: u64) -> Vec<Vec<u8>> {
    let (engine, mut prng) = (open(&io, "/data", 1, LARGE).await.remove(0), Prng::new(seed));
    let mut values = vec![Vec::new(); KEYS.into()];
    for _ in 0..300 {
        let (mut batch, version, first) = (Batch::new(true), engine.stamp(io.wall_ms()), prng.below(KEYS.into()) as u8);
        for name in (first..KEYS).take(3).map(|number| [number]) {
            let (key, value) = (key_of(&name), &mut values[usize::from(name[0])]);
            if prng.one_in(40) {
                value.clear();
                batch.push(key, Kind::Head, b"", &Record::tombstone(version));
            } else if prng.one_in(4) {
                batch.push(key, Kind::Head, b"", &Record::expire(version, io.wall_ms() + 3_600_000));
            } else {
                value.resize_with(VALUE_BYTES as usize, || prng.next_u64() as u8);
                value.insert(prng.below(VALUE_BYTES) as usize, first);
                batch.put_value(key, value, version, 0);
                batch.mark_changed();
            }
        }
        let seq = engine.write(&batch).unwrap();
        if prng.one_in(8) {
            engine.wait_durable(seq).await.unwrap();
        }
    }
    engine.wait_durable(engine.last()).await.unwrap();
    assert!(engine.deltas_logged() > 500 && engine.wal_stats().record_bytes < 150 * VALUE_BYTES);
    values
}

fn values_after_crash(world: &World, machine: MachineId, data: &'static str, (cores, memtable_bytes): (u16, usize)) -> Vec<Vec<u8>> {
    world.crash(machine);
    let read = on(world, machine, |io| async move {
        let (engines, mut values) = (open(&io, data, cores, memtable_bytes).await, Vec::new());
        for name in (0..KEYS).map(|number| [number]) {
            let engine = &engines[usize::from(core_of(vnode_of(token_of(&name), VNODES), cores))];
            values.push(engine.read_value(key_of(&name), io.wall_ms()).await.unwrap().map_or(Vec::new(), |value| value.bytes));
        }
        values
    });
    read.unwrap()
}

#[test]
fn a_restart_with_any_memory_and_cores_finds_every_base() {
    let lives = [[(1, LARGE), (3, LARGE)], [(1, SMALL), (1, LARGE)], [(1, SMALL), (2, LARGE)], [(2, SMALL), (1, SMALL)]];
    for (seed, lives) in (0..).zip(lives) {
        let world = World::new(seed);
        let machine = world.add_machine(Faults::default());
        let written = on(&world, machine, |io| edit(io, seed)).unwrap();
        for life in lives {
            assert!(values_after_crash(&world, machine, "/data", life) == written, "{life:?} of {lives:?}");
        }
    }
}

#[test]
fn offline_tools_find_bases_in_tables() {
    let world = World::new(1);
    let machine = world.add_machine(Faults::default());
    let written = on(&world, machine, |io| edit(io, 1)).unwrap();
    values_after_crash(&world, machine, "/data", (1, SMALL));
    world.crash(machine);
    let expected = written.clone();
    let checked = on(&world, machine, |io| async move {
        let store = NodeStore::open_to_read(&io, Path::new("/data")).await.unwrap().unwrap();
        let (frozen, _) = AtRest::open(&io, &store, 0).await.unwrap().unwrap().freeze(&io).await.unwrap();
        for (name, value) in (0..).zip(expected) {
            let found = frozen.read_whole(key_of(&[name])).await.unwrap();
            assert!(found.cell().as_ref().and_then(crate::format::delta::payload_of).unwrap_or_default() == value);
        }
        drop((frozen, store));
        assert_eq!(crate::offline::salvage::salvage(&io, Path::new("/data"), Path::new("/saved")).await.unwrap().lost, []);
    });
    checked.unwrap();
    assert!(values_after_crash(&world, machine, "/saved", (1, LARGE)) == written);
}
