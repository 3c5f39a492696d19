//! A start on a folder of which one part is gone, short or unreadable. It is damage that names the part, and no table is removed.

use crate::folder::recover::{NodeConfig, NodeStore};
use crate::test_core::{on, open_alone};
use crate::{Batch, Engine, EngineConfig, EngineError, KeyRef};
use ringkv_io::sim::{Faults, MachineId, World};
use std::path::Path;

fn assert_refused(part: &str, harm: impl FnOnce(&World, MachineId, &Path) -> std::io::Result<()>) {
    let (world, config) = (World::new(1), || EngineConfig::new(0, 32 << 20, 1));
    let machine = world.add_machine(Faults::default());
    on(&world, machine, |io| async move {
        let (engine, mut batch) = (open_alone(&io, config()).await, Batch::new(true));
        batch.put_value(KeyRef { namespace: 1, token: 0, key: b"key" }, b"value", engine.next_version(), 0);
        engine.write(&batch).unwrap();
        engine.flush().await.unwrap();
        engine.close().await.unwrap();
    });
    world.crash(machine);
    let path = format!("/data/{part}");
    harm(&world, machine, Path::new(&path)).unwrap();
    let opened = on(&world, machine, |io| async move {
        let store =
            NodeStore::open(&io, Path::new("/data"), NodeConfig { cores: 1, vnodes: 16, identity: None, core_of: |_, _| 0 }).await?;
        Engine::open(&io, &store, config()).await.map(drop)
    });
    let names_part = |file: &str, what: &str| file == path || what.starts_with(&format!("names {path},"));
    assert!(matches!(&opened, Some(Err(EngineError::Corrupt { file, what, .. })) if names_part(file, what)), "{part}: {opened:?}");
    assert!(world.tree(machine).keys().any(|name| name.ends_with(".table")), "{part}: the table is removed");
}

#[test]
fn a_missing_part_never_lets_the_folder_begin_anew() {
    for part in ["LAYOUT", "g1-s0", "g1-s0/CURRENT", "g1-s0/MANIFEST-1"] {
        assert_refused(part, World::lose);
    }
}

#[test]
fn a_bad_sector_in_any_file_is_damage() {
    for part in ["LAYOUT", "g1-s0/CURRENT", "g1-s0/MANIFEST-1", "g1-s0/wal-1.seg"] {
        assert_refused(part, |world, machine, path| world.spoil(machine, path, 0));
    }
}

#[test]
fn an_empty_file_is_damage() {
    for part in ["LAYOUT", "g1-s0/CURRENT", "g1-s0/MANIFEST-1", "g1-s0/wal-1.seg"] {
        assert_refused(part, |world, machine, path| world.cut_file(machine, path, 0));
    }
}

#[test]
fn a_manifest_that_has_lost_its_last_edits_is_damaged() {
    for blocks in 1..4 {
        assert_refused("g1-s0/MANIFEST-1", |world, machine, path| world.cut_file(machine, path, blocks * 4096));
    }
    assert_refused("g1-s0/MANIFEST-1", |world, machine, path| {
        // Only a seal has no edits, so its length field is 0.
        let bytes = world.file_bytes(machine, path)?;
        let last = bytes.chunks(4096).rposition(|block| block[20..24] != [0; 4]).unwrap();
        world.rot(machine, path, last as u64 * 4096)
    });
}
