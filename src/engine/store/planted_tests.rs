//! A script for each planted bug of the engine. The model of the random tests judges what a restart finds.

use super::tests::{Model, Node, key_ref, wrong};
use crate::test_core::on;
use crate::{EngineError, Planted};
use ringkv_base::prng::seeds;
use ringkv_base::record::Body;
use ringkv_io::Io;
use ringkv_io::sim::{Faults, MachineId, World};
use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

const KEY: &[u8] = b"k";
const HOUR_MS: i64 = 3_600_000;

type Verdict = Result<(), EngineError>;
type Script = fn(&Machine) -> Verdict;

#[derive(Clone)]
struct Machine {
    world: World,
    id: MachineId,
    model: Rc<Model>,
}

struct Life {
    io: Io,
    node: Node,
    machine: Machine,
}

impl Machine {
    /// Starts the engine, compares it with the model, does the work, and cuts the power.
    fn live(&self, work: impl AsyncFnOnce(&Life, &super::Engine) -> Verdict + 'static) -> Verdict {
        let machine = self.clone();
        let ended = on(&self.world, self.id, |io| async move {
            let life = Life { node: Node::open(&io, 1).await?.0, io, machine };
            life.machine.model.recover(&life.io, &life.node).await?;
            work(&life, life.node.engine(KEY)).await
        });
        self.world.crash(self.id);
        ended.expect("the life ends")
    }
}

impl Life {
    /// `None` deletes the key.
    fn write(&self, key: &[u8], value: Option<&[u8]>) -> Verdict {
        self.machine.model.put(&self.io, &self.node, key.into(), (value.map(Vec::from), 0), true)
    }

    async fn acknowledge(&self) -> Verdict {
        let engine = self.node.engine(KEY);
        engine.wait_durable(engine.last()).await?;
        self.machine.model.acknowledge(0, engine.durable());
        Ok(())
    }

    /// Flushes so many runs of so many new keys. Three runs cause a merge, and it waits for that.
    async fn fill(&self, runs: u8, keys: u8) -> Verdict {
        let engine = self.node.engine(KEY);
        for _ in 0..runs {
            (0..keys).try_for_each(|_| self.write(&engine.last().to_be_bytes(), Some(&[7; 1000])))?;
            engine.compact_all().await?;
        }
        self.acknowledge().await
    }
}

/// A power cut may keep a write without a sync, so there are many cuts.
fn cut_power_after_writes(machine: &Machine) -> Verdict {
    (0..24).try_for_each(|_| {
        machine.live(async |life, _| {
            life.write(KEY, Some(b"acknowledged"))?;
            life.acknowledge().await
        })
    })
}

/// The last write is not acknowledged, and a block in its middle differs from what was written.
fn tear_last_write(machine: &Machine) -> Verdict {
    const MIDDLE: &[u8] = b"middle";
    machine.live(async |life, engine| {
        life.write(KEY, Some(&[&[7; 6000], MIDDLE, &[7; 6000]].concat()))?;
        engine.wait_durable(engine.last()).await
    })?;
    let Machine { world, id, .. } = machine;
    let find = |path: &str| world.file_bytes(*id, Path::new(path)).ok()?.windows(MIDDLE.len()).position(|bytes| bytes == MIDDLE);
    let (at, path) = world.tree(*id).into_keys().find_map(|path| Some((find(&path)?, path))).expect("the log has the value");
    Ok(world.rot(*id, Path::new(&path), at as u64)?)
}

/// The value lies in the last level, and its tombstone is merged into level 1.
fn merge_above_deleted_value(machine: &Machine) -> Verdict {
    machine.live(async |life, _| {
        life.write(KEY, Some(b"deleted"))?;
        life.fill(3, 50).await?;
        life.write(KEY, None)?;
        life.fill(3, 1).await
    })
}

fn restart_an_hour_earlier(machine: &Machine) -> Verdict {
    machine.live(async |life, _| life.fill(1, 1).await)?;
    machine.world.set_wall_offset_ms(machine.id, -HOUR_MS);
    machine.live(async |life, _| life.write(KEY, Some(b"later")))
}

fn set_clock_back_before_ttl(machine: &Machine) -> Verdict {
    machine.live(async |life, engine| {
        life.write(KEY, Some(b"earlier"))?;
        life.machine.world.set_wall_offset_ms(life.machine.id, -HOUR_MS);
        // A core reads its clock once in a turn.
        life.io.sleep(Duration::from_millis(1)).await;
        let now_ms = life.io.wall_ms();
        let ttl_ms = engine.deadline_ms(engine.stamp(now_ms), 1_000) - now_ms;
        if ttl_ms == 1_000 { Ok(()) } else { Err(wrong(format!("a TTL of one second lasts {} minutes", ttl_ms / 60_000))) }
    })
}

/// A reader stands at the start of a table while a merge consumes that table in slices.
fn merge_under_reader(machine: &Machine) -> Verdict {
    machine.live(async |life, engine| {
        life.fill(1, 60).await?;
        let mut reader = engine.core.tables.tree().tables().next().expect("a run was flushed").table.iter(b"", None);
        life.fill(2, 60).await?;
        while reader.advance().await? {}
        Ok(())
    })
}

/// Three groups of the log write a busy key. A reader comes when two of them are durable.
fn read_between_groups(machine: &Machine) -> Verdict {
    machine.live(async |life, engine| {
        let read =
            || engine.peek_as(key_ref(KEY), Some(&Cell::new(false)), |cell, _| cell.map(|cell| cell.body) == Some(Body::Bytes(b"2")));
        let set_hanging = |hangs| life.machine.world.faults(life.machine.id, |faults| faults.disk_hangs = hangs);
        life.write(KEY, Some(b"1"))?;
        // A key counts as busy once two readers have waited for it.
        _ = [read(), read()];
        life.acknowledge().await?;
        set_hanging(true);
        (0..2).try_for_each(|_| life.write(KEY, Some(b"2")))?;
        life.io.sleep(Duration::from_millis(20)).await;
        life.write(KEY, Some(b"3"))?;
        set_hanging(false);
        engine.wait_durable(engine.last() - 1).await?;
        if matches!(read(), Ok(true)) { Ok(()) } else { Err(wrong("a reader misses the last durable value".to_owned())) }
    })
}

#[test]
fn each_planted_bug_breaks_its_promise() {
    for bug in Planted::ALL {
        let (script, broken): (Script, _) = match bug {
            Planted::SyncSkipped => (cut_power_after_writes, "an acknowledged write is lost"),
            Planted::TornTailAccepted => (tear_last_write, "a value is invented"),
            Planted::TombstoneDroppedEarly => (merge_above_deleted_value, "a deleted value is back"),
            Planted::ClockRestartedLow => (restart_an_hour_earlier, "versions go back"),
            Planted::TtlFromHybridClock => (set_clock_back_before_ttl, "a TTL of one second lasts 60 minutes"),
            Planted::FrontGivenBackEarly => (merge_under_reader, "Corrupt"),
            Planted::StaleCellShown => (read_between_groups, "a reader misses the last durable value"),
            // `compaction/garbage_tests.rs` has its script.
            Planted::RenewedCountsAsDead => continue,
            // They are in the crates above, so `sim/scenario/planted_tests.rs` has their scripts.
            Planted::ChangesForgotten | Planted::DeliversEarly | Planted::DeliversTwice => continue,
            // `sim/cluster/planted_tests.rs` has their scripts.
            Planted::LogEndUnknown | Planted::BadSectorIsNoDamage => continue,
        };
        for seed in seeds(1) {
            let found = [None, Some(bug)].map(|planted| {
                let world = World::new(seed);
                world.plant(planted);
                let machine = Machine { id: world.add_machine(Faults::default()), world, model: Rc::default() };
                script(&machine).and_then(|()| machine.live(async |_, _| Ok(()))).map_err(|why| format!("{why:?}"))
            });
            assert!(matches!(&found, [Ok(()), Err(why)] if why.contains(broken)), "{bug:?}, seed {seed}: {found:?}");
        }
    }
}
