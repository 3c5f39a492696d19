//! One key that is written all the time, and its readers, on the simulated disk.

use crate::store::EngineConfig;
use crate::store::batch::{Batch, KeyRef};
use crate::test_core::{on, open_alone};
use ringkv_base::prng::{Prng, seeds};
use ringkv_base::record::{Body, Kind, Record, token_of};
use ringkv_io::sim::{Faults, World};
use std::cell::Cell;
use std::time::Duration;

/// What readers met.
struct Met {
    older: u32,
    waited: u32,
    flushes: u64,
    /// Values that they should not have seen.
    wrong: u32,
}

fn live(seed: u64) -> Met {
    let world = World::new(seed);
    let machine = world.add_machine(Faults::default());
    let met = on(&world, machine, move |io| async move {
        // So little memory that it is flushed now and then.
        let config = EngineConfig { memtable_bytes: 64 << 10, memtable_chunk_bytes: 4096, ..EngineConfig::new(0, 1 << 20, 7) };
        let engine = open_alone(&io, config).await;
        let key = KeyRef { namespace: 1, token: token_of(b"busy"), key: b"busy" };
        let mut prng = Prng::new(seed);
        // Each record of the key with what it left there; none: it was deleted.
        let mut written = vec![(0, None)];
        let mut met = Met { older: 0, waited: 0, flushes: 0, wrong: 0 };
        for number in 0..4000u64 {
            let (mut batch, version) = (Batch::new(true), engine.stamp(io.wall_ms()));
            let value = (!prng.one_in(20)).then(|| vec![number as u8; prng.below(60) as usize]);
            match &value {
                Some(value) => batch.put_value(key, value, version, 0),
                None => batch.push(key, Kind::Head, b"", &Record::tombstone(version)),
            }
            // Another key fills the memory.
            let other = number.to_be_bytes();
            batch.put_value(KeyRef { namespace: 1, token: token_of(&other), key: &other }, &[7; 200], version, 0);
            let Ok(seq) = engine.write(&batch) else { continue };
            written.push((seq, value));
            // A group of the log may end meanwhile, and the next one begin.
            if prng.one_in(3) {
                io.sleep(Duration::from_micros(prng.below(200))).await;
            }
            let is_older = Cell::new(false);
            let seen = engine.peek_as(key, Some(&is_older), |cell, settled| match cell.map(|cell| cell.body) {
                Some(Body::Bytes(bytes)) => (Some(bytes.to_vec()), settled),
                _ => (None, settled),
            });
            let (seen, settled) = seen.unwrap();
            let shown = if settled > 0 { engine.last() } else { engine.durable() };
            let expected = written.iter().rev().find(|(seq, _)| *seq <= shown);
            met.wrong += u32::from(expected.map(|(_, value)| value) != Some(&seen));
            met.older += u32::from(is_older.get());
            met.waited += u32::from(settled > 0);
        }
        met.flushes = engine.stats().flushes;
        met
    });
    met.unwrap()
}

#[test]
fn a_reader_sees_the_last_durable_value_and_seldom_waits() {
    for seed in seeds(8) {
        let Met { older, waited, flushes, wrong } = live(seed);
        assert_eq!(wrong, 0, "seed {seed}");
        assert!(older > 10 * waited && flushes > 2, "seed {seed}: {older} saw an older value, {waited} would wait; {flushes} flushes");
    }
}
