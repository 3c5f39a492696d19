//! Bits flip in the tables of one engine. No read is wrong, few keys are refused, and the engine goes on.

use super::Care;
use crate::offline::verify_folder::verify_folder;
use crate::store::repair::TokenRange;
use crate::test_core::{on, open_alone};
use crate::{Batch, Engine, EngineConfig, EngineError, KeyRef};
use ringkv_base::prng::{Prng, seeds};
use ringkv_base::record::{Kind, NAMESPACE_SYSTEM, Record, token_of};
use ringkv_io::sim::{Faults, MachineId, World};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const NOTE: KeyRef<'static> = KeyRef { namespace: NAMESPACE_SYSTEM, token: 0, key: b"note" };
/// The last value of each key.
type Model = BTreeMap<[u8; 8], Option<Vec<u8>>>;

fn key(name: &[u8]) -> KeyRef<'_> {
    KeyRef { namespace: 1, token: token_of(name), key: name }
}

#[derive(Clone)]
struct Machine(World, MachineId);

impl Machine {
    fn new(seed: u64) -> Machine {
        let world = World::new(seed);
        Machine(world.clone(), world.add_machine(Faults::default()))
    }

    /// One life of the engine. A loss of power ends it.
    fn live<T: 'static>(&self, life: impl AsyncFnOnce(&Engine, &Care, &Machine) -> T + 'static) -> T {
        self.live_as(false, life)
    }

    fn live_as<T: 'static>(&self, is_in_cluster: bool, life: impl AsyncFnOnce(&Engine, &Care, &Machine) -> T + 'static) -> T {
        let config = EngineConfig { begun_is_over_ms: is_in_cluster.then_some(3_600_000), ..EngineConfig::new(0, 32 << 20, 1) };
        let (machine, care) = (self.clone(), Arc::new(Care::default()));
        let ended = on(&self.0, self.1, |io| async move {
            let engine = open_alone(&io, EngineConfig { care: Some(care.clone()), ..config }).await;
            engine.resize_caches(0).await;
            let ended = life(&engine, &care, &machine).await;
            assert_eq!(engine.stopped(), None);
            ended
        });
        self.0.crash(self.1);
        ended.expect("the life ends")
    }

    /// Flips a bit in one of the tables, at the offset that `at` chooses.
    fn flip(&self, engine: &Engine, which: usize, at: impl FnOnce(&crate::table::Table) -> u64) {
        let tree = engine.core.tables.tree();
        let table = tree.tables().nth(which % tree.tables().count()).unwrap();
        self.0.rot(self.1, &table.file.path, at(&table.table)).unwrap();
    }
}

/// Flushes runs of puts and deletes. Some values lie in chunks, and some have deadlines.
async fn fill(engine: &Engine, prng: &mut Prng, runs: usize, model: &mut Model) {
    for _ in 0..runs {
        let mut batch = Batch::new(true);
        batch.put_value(NOTE, b"promised", engine.next_version(), 0);
        for _ in 0..200 {
            let (name, bytes) = (prng.below(400).to_be_bytes(), if prng.one_in(100) { 70_000 } else { prng.below(1500) });
            let value = (!prng.one_in(4)).then(|| vec![prng.next_u64() as u8; bytes as usize]);
            match &value {
                Some(value) => batch.put_value(key(&name), value, engine.next_version(), prng.below(2) << 50),
                None => batch.push(key(&name), Kind::Head, b"", &Record::tombstone(engine.next_version())),
            }
            model.insert(name, value);
        }
        engine.write(&batch).unwrap();
        engine.flush().await.unwrap();
    }
}

async fn scrub(engine: &Engine, care: &Care) {
    care.order_scrub();
    while care.condition().scrub_percent.is_some() || care.condition().waiting_tables > 0 {
        engine.core.io.sleep(Duration::from_millis(100)).await;
    }
}

/// Asserts that no answer is wrong. Returns the keys that are refused.
async fn refused(engine: &Engine, model: &Model) -> Vec<[u8; 8]> {
    assert_eq!(engine.read_value(NOTE, 0).await.unwrap().unwrap().bytes, b"promised");
    let mut refused = Vec::new();
    for (name, value) in model {
        match engine.read_value(key(name), 0).await {
            Ok(found) => assert!(found.map(|found| found.bytes) == *value, "{name:?}"),
            Err(EngineError::Lost(_)) => {
                let scanned = engine.scan_heads(1, engine.vnode_of(key(name)), 0, 1000, 0).await;
                assert!(matches!(scanned, Err(EngineError::Lost(_))), "a scan would leave {name:?} out");
                refused.push(*name);
            }
            Err(other) => panic!("{name:?}: {other}"),
        }
    }
    refused
}

#[test]
fn flipped_bits_cost_a_few_keys_through_merges_and_restarts_until_those_are_written_again() {
    for seed in seeds(12) {
        let machine = Machine::new(seed);
        let (mut model, lost) = machine.live(async move |engine, care, machine| {
            let (mut prng, mut model) = (Prng::new(seed), Model::new());
            fill(engine, &mut prng, 4, &mut model).await;
            machine.flip(engine, 0, |table| table.offset_of(b"").unwrap());
            (1..6).for_each(|which| machine.flip(engine, which, |table| prng.below(table.footer.volatile)));
            // In half of the seeds a merge meets the damage first.
            if seed % 2 == 0 {
                crate::space::room::merge_everything(&engine.core, crate::compaction::pick::Major::AtOnce).await;
                engine.core.io.sleep(Duration::from_secs(3)).await;
            }
            scrub(engine, care).await;
            assert!(care.take_news().iter().any(|line| line.contains("checksum")));
            let lost = refused(engine, &model).await;
            (model, lost)
        });
        assert!((1..100).contains(&lost.len()), "seed {seed}: {} keys are refused", lost.len());
        machine.live(async move |engine, care, _| {
            assert_eq!(refused(engine, &model).await, lost);
            let mut batch = Batch::new(true);
            for name in lost {
                batch.put_value(key(&name), b"again", engine.next_version(), 0);
                model.insert(name, Some(b"again".to_vec()));
            }
            engine.write(&batch).unwrap();
            assert_eq!(refused(engine, &model).await.len(), 0);
            scrub(engine, care).await;
            assert!(care.condition().damaged_tables == 0 && care.condition().obstacle.is_some());
            care.accept_loss();
            scrub(engine, care).await;
            assert_eq!((engine.lost_ranges(), care.condition().obstacle), (Vec::new(), None));
        });
    }
}

#[test]
fn damage_outside_the_blocks_costs_no_key_whether_a_scrub_or_a_start_finds_it() {
    for (section, restarts) in (0..7).flat_map(|section| [(section, false), (section, true)]) {
        let machine = Machine::new(1);
        let (model, found) = machine.live(async move |engine, care, machine| {
            let mut model = Model::new();
            fill(engine, &mut Prng::new(1), 2, &mut model).await;
            machine.flip(engine, 0, |crate::table::Table { footer: it, .. }| {
                [0, it.volatile, it.filter, it.index, it.properties, it.end, it.bytes - 20][section] + 3
            });
            if !restarts {
                scrub(engine, care).await;
            }
            (model, care.condition().damaged_tables)
        });
        machine.live(async move |engine, care, _| {
            scrub(engine, care).await;
            assert_eq!((found + care.condition().damaged_tables, refused(engine, &model).await.len()), (1, 0), "section {section}");
            assert_eq!(verify_folder(&engine.core.io, Path::new("/data")).await.unwrap().damage, []);
        });
    }
}

#[test]
fn a_start_that_meets_a_bad_filter_or_header_and_a_bad_block_loses_only_that_block() {
    for seed in 0..8 {
        let machine = Machine::new(seed);
        let model = machine.live(async move |engine, _, machine| {
            let mut model = Model::new();
            fill(engine, &mut Prng::new(seed), 1, &mut model).await;
            machine.flip(engine, 0, |table| seed % 2 * table.footer.filter + 3);
            machine.flip(engine, 0, |table| table.footer.volatile * (seed + 1) / 8 - 1);
            model
        });
        machine.live(async move |engine, _, _| {
            let lost = refused(engine, &model).await.len();
            assert!((1..20).contains(&lost), "seed {seed}: {lost} keys are refused");
        });
    }
}

#[test]
fn a_cached_head_does_not_outlive_the_chunks_that_were_lost() {
    Machine::new(1).live(async |engine, care, machine| {
        engine.resize_caches(16 << 20).await;
        let mut batch = Batch::new(true);
        batch.put_value(key(b"large"), &[7; 70_000], engine.next_version(), 0);
        engine.write(&batch).unwrap();
        engine.flush().await.unwrap();
        assert!(engine.read_value(key(b"large"), 0).await.unwrap().is_some());
        assert!(engine.core.cells.with(&key(b"large").place(Kind::Head, b""), |_| ()).is_some(), "the head is cached");
        machine.flip(engine, 0, |table| table.offset_of(b"").unwrap());
        scrub(engine, care).await;
        engine.give_up_losses(|_, _| true).await.unwrap();
        assert!(engine.read_value(key(b"large"), 0).await.unwrap().is_none());
    });
}

#[test]
fn a_loss_ends_only_for_one_who_has_seen_it_and_goes_with_its_namespace() {
    Machine::new(1).live(async |engine, care, machine| {
        fill(engine, &mut Prng::new(1), 1, &mut Model::new()).await;
        let before = engine.losses();
        machine.flip(engine, 0, |table| table.footer.volatile / 2);
        scrub(engine, care).await;
        let ended = engine.end_loss(vec![TokenRange { namespace: 1, first: 0, last: u64::MAX }], before).await;
        assert!(matches!(ended, Err(EngineError::Superseded)) && engine.has_lost_ranges());
        assert!(!verify_folder(&engine.core.io, Path::new("/data")).await.unwrap().damage.is_empty());
        engine.void_namespace(1).await.unwrap();
        assert!(!engine.has_lost_ranges());
    });
}

#[test]
fn a_start_gets_over_a_bad_block_of_notes_that_were_replaced() {
    let machine = Machine::new(1);
    machine.live(async |engine, _, machine| {
        fill(engine, &mut Prng::new(1), 2, &mut Model::new()).await;
        machine.flip(engine, 1, |table| table.offset_of(b"").unwrap());
    });
    machine.live(async |engine, care, _| {
        scrub(engine, care).await;
        assert!(care.condition().damaged_tables == 1 && !engine.has_lost_in(NAMESPACE_SYSTEM, 0));
    });
}

#[test]
fn an_unreadable_sector_costs_only_the_keys_in_it() {
    for (eighths, meets_merge) in [(0, false), (3, false), (5, true), (8, false)] {
        Machine::new(eighths).live(async move |engine, care, machine| {
            let (mut prng, mut model) = (Prng::new(1), Model::new());
            fill(engine, &mut prng, 2, &mut model).await;
            let newest = engine.core.tables.tree().tables().max_by_key(|table| table.record.id).cloned().unwrap();
            machine.0.spoil(machine.1, &newest.file.path, (newest.record.bytes - 1) * eighths / 8).unwrap();
            drop(newest);
            if meets_merge {
                crate::space::room::merge_everything(&engine.core, crate::compaction::pick::Major::AtOnce).await;
            }
            scrub(engine, care).await;
            assert_eq!(care.condition().damaged_tables, 1, "at {eighths} eighths");
            let lost = refused(engine, &model).await.len();
            assert!(if eighths == 8 { lost == 0 } else { (1..model.len() / 5).contains(&lost) }, "{lost} keys at {eighths} eighths");
        });
    }
}

#[test]
fn a_table_that_goes_or_is_emptied_under_a_running_engine_does_not_stop_it() {
    for is_gone in [true, false] {
        Machine::new(1).live(async move |engine, care, Machine(world, machine)| {
            let mut model = Model::new();
            fill(engine, &mut Prng::new(1), 1, &mut model).await;
            let path = engine.core.tables.tree().tables().next().unwrap().file.path.clone();
            if is_gone { world.lose(*machine, &path) } else { world.cut_file(*machine, &path, 0) }.unwrap();
            scrub(engine, care).await;
            // The engine still has the file open that has lost its name.
            assert_eq!((care.condition().damaged_tables, refused(engine, &model).await.is_empty()), (1, is_gone));
        });
    }
}

#[test]
fn a_scrub_takes_one_failed_read_for_no_damage() {
    Machine::new(1).live(async |engine, care, Machine(world, machine)| {
        fill(engine, &mut Prng::new(1), 1, &mut Model::new()).await;
        // The scrub begins with a table's tail. Reads are so slow that the disk is well again before the second one.
        world.faults(*machine, |faults| (faults.read_error_one_in, faults.read_us) = (1, 100_000));
        care.order_scrub();
        while !world.stats().contains_key("EIO read") {
            engine.core.io.sleep(Duration::from_millis(1)).await;
        }
        world.faults(*machine, |faults| *faults = Faults::default());
        scrub(engine, care).await;
        assert_eq!((care.condition().damaged_tables, care.take_news()), (0, Vec::new()));
    });
}

#[test]
fn a_bad_sector_in_any_part_of_a_table_is_damage_for_whoever_meets_it_first() {
    for (section, restarts) in (0..8).flat_map(|section| [(section, false), (section, true)]) {
        let machine = Machine::new(1);
        let (model, found) = machine.live(async move |engine, care, machine| {
            let mut model = Model::new();
            fill(engine, &mut Prng::new(1), 1, &mut model).await;
            let table = engine.core.tables.tree().tables().next().cloned().unwrap();
            let it = &table.table.footer;
            let offset = [it.volatile / 2, it.volatile, it.filter, it.index, it.properties, it.end, it.bytes - 20, 0][section];
            machine.0.spoil(machine.1, &table.file.path, offset).unwrap();
            if !restarts {
                for name in model.keys() {
                    assert!(engine.read_value(key(name), 0).await.err().is_none_or(|error| error.is_damage()), "section {section}");
                }
                let mut deadlines = table.table.expiring(0);
                while let Some(_entry) =
                    deadlines.next_until(u64::MAX).await.inspect_err(|error| assert!(error.is_damage())).unwrap_or(None)
                {}
                assert!(section > 1 || table.table.damage.get().is_some(), "section {section}: a get or the expiry meets it");
                drop((deadlines, table));
                scrub(engine, care).await;
            }
            (model, care.condition().damaged_tables)
        });
        // The first block has the node's own records, and only a running node has a copy of those.
        if section < 7 || !restarts {
            machine.live_as(true, async move |engine, care, _| {
                scrub(engine, care).await;
                assert_eq!(found + care.condition().damaged_tables, 1, "section {section}");
                assert!(refused(engine, &model).await.len() < model.len() / 2, "section {section}");
            });
        }
    }
}

#[test]
fn a_node_of_a_cluster_starts_on_half_a_table_and_loses_the_rest_of_its_range() {
    let machine = Machine::new(1);
    let model = machine.live(async |engine, _, _| {
        let mut model = Model::new();
        fill(engine, &mut Prng::new(1), 1, &mut model).await;
        let table = engine.core.tables.tree().tables().next().cloned().unwrap();
        engine.core.io.resize(&table.table.file, table.record.bytes / 2).await.unwrap();
        engine.core.io.sync(&table.table.file).await.unwrap();
        model
    });
    machine.live_as(true, async move |engine, _, _| {
        let lost = refused(engine, &model).await.len();
        assert!((1..model.len()).contains(&lost), "{lost} keys are refused");
        let vnode_of = |token| ringkv_base::record::vnode_of(token, 16);
        assert!(engine.lost_ranges().iter().all(|lost| vnode_of(lost.tokens.first) == vnode_of(lost.tokens.last)));
    });
}
