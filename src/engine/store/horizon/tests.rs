//! What the horizon keeps through expiry, merges and restarts; and the namespaces of the feed.

use super::*;
use crate::compaction::pick::Major;
use crate::folder::recover::{NodeConfig, NodeStore};
use crate::space::room::merge_everything;
use crate::store::EngineConfig;
use crate::test_core::{on, open_alone};
use crate::wal::Wal;
use crate::wal::log::Journal;
use ringkv_base::limits::DATABASE_NAMESPACE_FIRST;
use ringkv_base::record::core_of;
use ringkv_io::Io;
use ringkv_io::sim::{Faults, World};
use std::path::Path;
use std::rc::Weak;
use std::sync::Arc;
use std::time::Duration;

/// Namespaces and deadlines. All lie in vnode 1.
const VALUES: [(NamespaceId, WallMs); 3] = [(1, 300), (DATABASE_NAMESPACE_FIRST, 100), (DATABASE_NAMESPACE_FIRST + 4, 300)];

fn key(namespace: NamespaceId) -> KeyRef<'static> {
    KeyRef { namespace, token: 1 << 60, key: b"key" }
}

/// The engine that has vnode 1.
async fn open(io: &Io, cores: u16) -> Engine {
    let store = NodeStore::open(io, Path::new("/data"), NodeConfig { cores, vnodes: 16, identity: None, core_of }).await.unwrap();
    let (config, mut engines) = (|core| EngineConfig::new(core, 1 << 20, 7), Vec::new());
    for core in 0..cores {
        Engine::read_old_logs(io, &store, &config(core)).await.unwrap();
    }
    for core in 0..cores {
        engines.push(Engine::open(io, &store, config(core)).await.unwrap().0);
    }
    store.commit(io).await.unwrap();
    engines.swap_remove(core_of(1, cores).into())
}

fn write(engine: &Engine, fill: impl FnOnce(&mut Batch, Version)) {
    let mut batch = Batch::new(true);
    fill(&mut batch, engine.next_version());
    engine.write(&batch).unwrap();
}

/// Which values are left after a merge of everything.
async fn left(engine: &Engine) -> [bool; 3] {
    let (core, mut left) = (&engine.core, [false; 3]);
    write(engine, |batch, version| batch.put_value(key(2), b"", version, 0));
    core.io.sleep(Duration::from_secs(2)).await;
    let merges = core.counters.merges.get();
    assert!(merge_everything(core, Major::AtOnce).await);
    core.io.sleep(Duration::from_secs(5)).await;
    assert!((1..=2).contains(&(core.counters.merges.get() - merges)));
    core.cells.clear();
    for (is_left, (namespace, _)) in left.iter_mut().zip(VALUES) {
        *is_left = engine.read_value(key(namespace), 0).await.unwrap().is_some_and(|value| value.bytes.len() == 70_000);
    }
    left
}

#[test]
fn the_horizon_keeps_expired_values_of_databases_also_with_other_cores() {
    let world = World::new(1);
    let machine = world.add_machine(Faults::default());
    let first = on(&world, machine, async |io| {
        let engine = open(&io, 1).await;
        write(&engine, |batch, version| engine.put_horizon(batch, Some(200), version));
        engine.flush().await.unwrap();
        for (namespace, deadline_ms) in VALUES {
            write(&engine, |batch, version| batch.put_value(key(namespace), &[7; 70_000], version, deadline_ms));
        }
        (left(&engine).await, engine.expired())
    });
    assert_eq!(first, Some(([false, false, true], 3)));
    world.crash(machine);
    let second = on(&world, machine, async |io| {
        let engine = open(&io, 2).await;
        assert_eq!((engine.horizon_ms(), left(&engine).await), (Some(200), [false, false, true]));
        write(&engine, |batch, version| engine.put_horizon(batch, None, version));
        let horizon = &engine.core.tables.expiry().horizon;
        horizon.settle(engine.synced());
        assert_eq!(horizon.of(DATABASE_NAMESPACE_FIRST), 200, "it holds until the record is synced");
        left(&engine).await
    });
    assert_eq!(second, Some([false; 3]));
}

#[test]
fn rows_of_the_feed_enter_no_cell_cache_and_empty_none() {
    let world = World::new(1);
    let checked = on(&world, world.add_machine(Faults::default()), async |io| {
        let (engine, row) = (open_alone(&io, EngineConfig::new(0, 8 << 20, 7)).await, key(FEED_NAMESPACES.start));
        for key in [row, key(DATABASE_NAMESPACE_FIRST)] {
            write(&engine, |batch, version| batch.put_value(key, b"value", version, 0));
        }
        engine.flush().await.unwrap();
        assert_eq!((engine.read_value(row, 0).await.unwrap().is_some(), engine.stats().cells.entries), (true, 1));
        engine.void_vnodes(&[1], |namespace, _| namespace == row.namespace, 0).await.unwrap();
        assert_eq!((engine.read_value(row, 0).await.unwrap().is_some(), engine.stats().cells.entries), (false, 1));
    });
    checked.expect("no crash");
}

/// The type of a journal that is gone. A replica's engine opens without it.
enum NoJournal {}

impl Journal for NoJournal {
    fn admits(&self, _: usize) -> Result<(), EngineError> {
        match *self {}
    }

    fn append(&self, _: Seq, _: &[u8]) {
        match *self {}
    }

    fn room_bytes(&self) -> usize {
        match *self {}
    }

    fn release(&self, _: Seq) {
        match *self {}
    }

    fn wal(&self) -> &Wal {
        match *self {}
    }

    fn has_lease(&self) -> bool {
        match *self {}
    }

    fn copies(&self, _: Seq) -> (usize, usize) {
        match *self {}
    }

    fn end_turn(&self) {
        match *self {}
    }

    fn hold_after(&self, _: Seq) {
        match *self {}
    }
}

#[test]
fn a_replica_whose_horizon_is_damaged_starts_and_reclaims_nothing() {
    let world = World::new(1);
    let machine = world.add_machine(Faults::default());
    let written = on(&world, machine, async |io| {
        let engine = open(&io, 1).await;
        write(&engine, |batch, version| engine.put_horizon(batch, Some(200), version));
        engine.flush().await.unwrap();
        let table = engine.core.tables.tree().tables().next().cloned().unwrap();
        (table.file.path.clone(), table.table.offset_of(b"").unwrap())
    });
    let (path, first_block) = written.unwrap();
    let horizon_of_replica = || {
        world.crash(machine);
        on(&world, machine, async |io| {
            let node = NodeConfig { cores: 1, vnodes: 16, identity: None, core_of };
            let store = NodeStore::open(&io, Path::new("/data"), node).await.unwrap();
            let config = EngineConfig { care: Some(Arc::default()), ..EngineConfig::new(0, 1 << 20, 7) };
            let engine = Engine::open_with(&io, &store, config, Weak::<NoJournal>::new()).await.unwrap();
            engine.core.tables.expiry().horizon.of(DATABASE_NAMESPACE_FIRST)
        })
    };
    assert_eq!(horizon_of_replica(), Some(200));
    world.rot(machine, &path, first_block).unwrap();
    assert_eq!(horizon_of_replica(), Some(0));
}
