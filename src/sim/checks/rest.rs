//! Work ends (rule T10): without clients and faults, the nodes stop writing and reading tables, whatever deadlines pass.

use crate::faults::ages::{Ages, DAY_MS, draw_span_ms};
use ringkv_io::sim::{MachineId, TableBytes, World};
use std::time::Duration;

/// Idle nodes write at most this many times the bytes that they store. Each round of deadlines may cause a merge of all tables.
const REWRITES_MAX: u64 = 10;
/// They may also flush their memtables. The files of a small table take about this much.
const FLUSHED_BYTES: u64 = 1 << 20;
/// A survey of garbage is due after this time.
const QUIET: Duration = Duration::from_millis(5_500);
/// A merge that is due has begun after this time.
const MERGE_DUE: Duration = Duration::from_millis(1_200);
const WAITS_MAX: u32 = 12;
/// Waits in a row that read tables and change none. A sweep may take one, and a survey that awaits the end of its writes the next.
const READ_WAITS_MAX: u32 = 3;

struct Watch<'a> {
    world: &'a World,
    machines: &'a [MachineId],
    written_max: u64,
}

impl Watch<'_> {
    fn bytes(&self) -> TableBytes {
        let all = self.machines.iter().map(|machine| self.world.table_bytes(*machine));
        all.fold(TableBytes::default(), |sum, one| TableBytes { read: sum.read + one.read, written: sum.written + one.written })
    }

    fn stored(&self) -> u64 {
        let files = self.machines.iter().flat_map(|machine| self.world.tree(*machine));
        files.filter(|(name, _)| name.ends_with(".table")).map(|(_, bytes)| bytes).sum()
    }

    /// Runs until no table was written or removed for this long. Returns the bytes that were read in that time.
    fn await_quiet(&self, time: Duration) -> Result<u64, String> {
        for _ in 0..WAITS_MAX {
            let (before, stored) = (self.bytes(), self.stored());
            self.world.run_until(time, || self.bytes().written > self.written_max);
            match self.bytes() {
                after if after.written > self.written_max => break,
                // A merge of nothing but garbage writes nothing.
                after if after.written == before.written && self.stored() == stored => return Ok(after.read - before.read),
                _ => {}
            }
        }
        Err("idle nodes do not stop writing tables".to_owned())
    }
}

/// Lets deadlines pass in a few leaps, and waits after each until the nodes are quiet.
///
/// # Errors
/// They write more than `REWRITES_MAX` times their tables, or do not stop writing or reading.
pub(crate) fn await_rest(world: &World, machines: &[MachineId], ages: &mut Ages) -> Result<(), String> {
    let mut watch = Watch { world, machines, written_max: 0 };
    watch.written_max = watch.bytes().written + REWRITES_MAX * (watch.stored() + FLUSHED_BYTES * machines.len() as u64);
    for span_ms in [draw_span_ms(&mut ages.prng), 100 * DAY_MS] {
        ages.leap(world, span_ms);
        watch.await_quiet(MERGE_DUE)?;
    }
    let mut read_waits = 0;
    for _ in 0..WAITS_MAX {
        let tables = (watch.bytes().written, watch.stored());
        if watch.await_quiet(QUIET)? == 0 {
            return Ok(());
        }
        // Each core flushes and merges at a time of its own, and then surveys the result.
        read_waits = if (watch.bytes().written, watch.stored()) == tables { read_waits + 1 } else { 0 };
        if read_waits == READ_WAITS_MAX {
            break;
        }
    }
    Err("idle nodes do not stop reading tables".to_owned())
}
