//! How long a core works before it looks for new input again. A request that arrives meanwhile waits for the rest of that turn.

use ringkv_base::metrics::Buckets;
use ringkv_base::time::Mono;
use std::cell::Cell;

/// The bounds of the histogram, in microseconds.
const BOUNDS_US: [u64; 10] = [50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 100_000];

/// Turns without work do not count, so the sum is the time for which the core was busy.
#[derive(Default)]
pub(crate) struct TurnTimes {
    since: Cell<Option<Mono>>,
    counts: [Cell<u64>; BOUNDS_US.len() + 1],
    sum_ns: Cell<u64>,
}

impl TurnTimes {
    /// The turn that began then has done some work.
    pub(crate) fn has_worked(&self, since: Mono) {
        self.since.set(Some(since));
    }

    /// The next turn begins, or the core goes to sleep.
    #[inline]
    pub(crate) fn end(&self, now: Mono) {
        let Some(since) = self.since.take() else { return };
        let ns = now.0.saturating_sub(since.0);
        self.counts[BOUNDS_US.iter().take_while(|us| **us * 1000 < ns).count()].update(|count| count + 1);
        self.sum_ns.update(|sum| sum + ns);
    }

    /// In seconds.
    pub(crate) fn buckets(&self) -> Buckets {
        let bounds = BOUNDS_US.iter().map(|us| *us as f64 / 1e6).chain([f64::INFINITY]);
        Buckets { counts: bounds.zip(self.counts.iter().map(Cell::get)).collect(), sum: self.sum_ns.get() as f64 / 1e9 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_turns_with_work_count() {
        let times = TurnTimes::default();
        times.has_worked(Mono(1_000_000));
        times.end(Mono(3_000_000));
        times.end(Mono(900_000_000));
        let buckets = times.buckets();
        assert_eq!((buckets.count(), buckets.quantile(1.0), buckets.sum), (1, Some(0.0025), 0.002));
    }
}
