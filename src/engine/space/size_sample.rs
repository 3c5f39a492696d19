//! The total size of many rows, in bounded memory and with a bounded error for any mix of sizes. Pure.
//!
//! This is threshold sampling (Duffield, Lund and Thorup, "Learn More, Sample Less", 2005). A row of at least `threshold` bytes is always
//! in the sample, and counts exactly. A smaller row is in it with the chance `bytes / threshold`, and counts as `threshold`. The row's
//! name decides that, so a write need not know the row's old size.
//!
//! The variance is at most `threshold × total`. The threshold begins at 1, so up to `ROWS_MAX` rows are counted exactly. It rises when the
//! sample is full. One standard deviation is then at most 0.7 % of the total.

use ringkv_base::checksum::hash64;
use ringkv_base::map::{Map, Seeded};
use ringkv_base::time::WallMs;

/// As many as a hash table of 32,768 slots takes.
const ROWS_MAX: usize = (1 << 15) / 8 * 7;
/// A full sample gives up about 1 / this of its rows.
const DROPPED_PART: usize = 6;
/// A sample is fine enough for a size of this many thresholds: one standard deviation is then below 0.8 % of that size.
const FINE: u64 = 1 << 14;

/// What a write does to a row.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Change {
    Stored { bytes: usize, deadline_ms: WallMs },
    Deadline(WallMs),
    Deleted,
}

struct Row {
    bytes: u32,
    /// 0: never.
    deadline_ms: WallMs,
    /// It is about to be deleted, and no longer counts.
    is_doomed: bool,
}

impl Row {
    fn is_live(&self, now_ms: WallMs) -> bool {
        self.deadline_ms == 0 || self.deadline_ms > now_ms
    }
}

pub(crate) struct SizeSample {
    rows: Map<u64, Row>,
    threshold: u64,
}

/// The highest threshold at which a row is in the sample.
fn priority(name: u64, bytes: u32) -> u64 {
    (u64::from(bytes) << 32) / ((hash64(&name.to_le_bytes()) >> 32) + 1)
}

impl SizeSample {
    pub(crate) fn new(seed: u64) -> SizeSample {
        SizeSample { rows: Map::with_hasher(Seeded(seed)), threshold: 1 }
    }

    pub(crate) fn clear(&mut self) {
        *self = SizeSample::new(self.rows.hasher().0);
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.rows.allocation_size()
    }

    pub(crate) fn change(&mut self, name: u64, change: Change, now_ms: WallMs) {
        match change {
            Change::Stored { bytes, deadline_ms } if priority(name, bytes as u32) >= self.threshold => {
                let row = self.rows.entry(name).or_insert(Row { bytes: 0, deadline_ms, is_doomed: false });
                row.bytes = bytes as u32;
                row.deadline_ms = deadline_ms;
                if self.rows.len() >= ROWS_MAX {
                    self.thin_out(now_ms);
                }
            }
            Change::Stored { .. } | Change::Deleted => _ = self.rows.remove(&name),
            Change::Deadline(deadline_ms) => {
                if let Some(row) = self.rows.get_mut(&name) {
                    row.deadline_ms = deadline_ms;
                }
            }
        }
    }

    /// Drops expired rows, and raises the threshold if that does not make enough room.
    fn thin_out(&mut self, now_ms: WallMs) {
        self.rows.retain(|_, row| row.is_live(now_ms));
        let Some(excess) = self.rows.len().checked_sub(ROWS_MAX - ROWS_MAX / DROPPED_PART) else { return };
        let mut priorities: Vec<u64> = self.rows.iter().map(|(name, row)| priority(*name, row.bytes)).collect();
        self.threshold = *priorities.select_nth_unstable(excess).1 + 1;
        self.rows.retain(|name, row| priority(*name, row.bytes) >= self.threshold);
    }

    fn weight_of(&self, row: &Row) -> u64 {
        if row.is_doomed { 0 } else { self.threshold.max(row.bytes.into()) }
    }

    /// What a row adds to the total.
    pub(crate) fn weight(&self, name: u64) -> u64 {
        self.rows.get(&name).map_or(0, |row| self.weight_of(row))
    }

    /// Stops counting a row that is about to be deleted, even if it is stored again before that.
    pub(crate) fn doom(&mut self, name: u64) {
        if let Some(row) = self.rows.get_mut(&name) {
            row.is_doomed = true;
        }
    }

    /// The bytes of all live rows.
    pub(crate) fn total(&self, now_ms: WallMs) -> u64 {
        self.rows.values().filter(|row| row.is_live(now_ms)).map(|row| self.weight_of(row)).sum()
    }

    /// How much must be taken off `total` before it is compared with `limit`. It is 0 unless the data has been far larger than both.
    pub(crate) fn doubt(&self, total: u64, limit: u64) -> u64 {
        let is_fine = self.threshold <= (total.max(limit) / FINE).max(1);
        if is_fine { 0 } else { 4 * (u128::from(self.threshold) * u128::from(total)).isqrt() as u64 }
    }

    /// Whether the sample is too coarse for `limit`, and a new count would give a finer one.
    pub(crate) fn is_worn(&self, limit: u64, now_ms: WallMs) -> bool {
        self.threshold > (limit / FINE).max(1) && self.rows.values().filter(|row| row.is_live(now_ms)).count() < FINE as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::{Prng, seeds};

    /// Pareto's law, from 40 bytes to 16 MiB. The lower `shape`, the more of all bytes lie in a few rows.
    fn heavy_tailed(prng: &mut Prng, shape: f64) -> usize {
        (40.0 / (1.0 - prng.unit()).powf(1.0 / shape)).min(f64::from(16 << 20)) as usize
    }

    #[test]
    fn the_total_is_within_three_percent_for_heavy_tailed_sizes() {
        for seed in seeds(12) {
            let (mut prng, mut sample) = (Prng::new(seed), SizeSample::new(seed));
            let (shape, first) = ([0.4, 0.7, 1.0, 1.3, 2.0, 50.0][seed as usize % 6], prng.next_u64() / 2);
            let mut rows = vec![(0, 0); 150_000];
            for now_ms in 1..=300_000 {
                let at = prng.below(rows.len() as u64) as usize;
                let deadline_ms = if prng.one_in(4) { now_ms + prng.below(100_000) } else { 0 };
                let is_live = |(bytes, deadline_ms): &(usize, u64)| *bytes > 0 && (*deadline_ms == 0 || *deadline_ms > now_ms);
                let (bytes, change) = match (prng.below(8), heavy_tailed(&mut prng, shape)) {
                    (0, _) => (0, Change::Deleted),
                    (1, _) if is_live(&rows[at]) => (rows[at].0, Change::Deadline(deadline_ms)),
                    (_, bytes) => (bytes, Change::Stored { bytes, deadline_ms }),
                };
                rows[at] = (bytes, deadline_ms);
                sample.change(first + at as u64, change, now_ms);
                if now_ms.is_multiple_of(20_000) {
                    let exact: u64 = rows.iter().filter(|row| is_live(row)).map(|(bytes, _)| *bytes as u64).sum();
                    let (total, allowed) = (sample.total(now_ms), if now_ms == 20_000 { 0 } else { exact * 3 / 100 });
                    assert!(total.abs_diff(exact) <= allowed, "seed {seed}, write {now_ms}: {total} for {exact}");
                    assert!(sample.rows.len() < ROWS_MAX && sample.doubt(total, 1) == 0 && !sample.is_worn(1, now_ms));
                }
            }
        }
    }

    #[test]
    fn a_sample_of_far_more_data_is_not_trusted_with_a_small_limit() {
        let mut sample = SizeSample::new(1);
        for name in 0..200_000 {
            sample.change(name, Change::Stored { bytes: 100, deadline_ms: 0 }, 1);
        }
        for name in 2_000..200_000 {
            sample.doom(name);
        }
        let total = sample.total(1);
        assert!(total - sample.doubt(total, 200_000) < 200_000 && !sample.is_worn(200_000, 1), "{total}");
        for name in 2_000..200_000 {
            sample.change(name, Change::Deleted, 1);
        }
        assert!(sample.is_worn(200_000, 1) && !sample.is_worn(20_000_000, 1));
    }
}
