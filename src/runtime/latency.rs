//! Histograms of the times of requests.

use ringkv_base::metrics::Buckets;
use std::cell::Cell;

/// The upper bounds of the buckets, in microseconds. The last bucket has none.
const BOUNDS_US: [u64; 13] = [100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000, 5_000_000];

/// One measured time, with its bucket.
#[derive(Clone, Copy)]
pub(crate) struct Latency {
    bucket: usize,
    us: u64,
}

impl Latency {
    pub(crate) const ZERO: Latency = Latency { bucket: 0, us: 0 };

    pub(crate) fn of_us(us: u64) -> Latency {
        Latency { bucket: BOUNDS_US.iter().position(|bound| us <= *bound).unwrap_or(BOUNDS_US.len()), us }
    }
}

#[derive(Default)]
pub(crate) struct Latencies {
    counts: [Cell<u64>; BOUNDS_US.len() + 1],
    sum_us: Cell<u64>,
}

impl Latencies {
    #[inline(always)]
    pub(crate) fn add(&self, Latency { bucket, us }: Latency) {
        self.counts[bucket].update(|count| count + 1);
        self.sum_us.update(|sum| sum + us);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.counts.iter().all(|count| count.get() == 0)
    }

    pub(crate) fn clear(&self) {
        self.counts.iter().chain([&self.sum_us]).for_each(|cell| cell.set(0));
    }

    pub(crate) fn buckets(&self) -> Buckets {
        let bounds = BOUNDS_US.iter().map(|us| *us as f64 / 1e6).chain([f64::INFINITY]);
        Buckets { counts: bounds.zip(self.counts.iter().map(Cell::get)).collect(), sum: self.sum_us.get() as f64 / 1e6 }
    }
}
