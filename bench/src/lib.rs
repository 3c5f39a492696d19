//! Micro-benchmarks, by component: `cargo bench`, or one component by `--bench wire`, or what holds a word: `--bench wire -- decode`.
//!
//! A benchmark runs in rounds of some milliseconds each. The quickest round is what the code takes when nothing disturbs it, the median
//! shows how disturbed this machine was: figures of two builds are compared by the quickest, and only if the medians are near.

use std::hint::black_box;
use std::time::{Duration, Instant};

const ROUND: Duration = Duration::from_millis(5);
const ROUNDS: usize = 40;

/// What one benchmark took.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Timing {
    /// Nanoseconds an operation, in the quickest round and in the median one.
    pub best_ns: f64,
    pub median_ns: f64,
}

/// The benchmarks of one room, and which of them were asked for.
pub struct Suite {
    room: &'static str,
    wanted: Option<String>,
}

impl Suite {
    /// Takes the word to look for from the command line.
    pub fn new(room: &'static str) -> Suite {
        Suite { room, wanted: std::env::args().skip(1).find(|word| !word.starts_with('-')) }
    }

    /// Measures `work`, which does `ops` operations a call, and prints a line.
    pub fn run<T>(&self, name: &str, ops: usize, mut work: impl FnMut() -> T) {
        let name = format!("{}/{name}", self.room);
        if self.wanted.as_ref().is_some_and(|wanted| !name.contains(wanted.as_str())) {
            return;
        }
        let timing = measure(ops, &mut work);
        println!("{name:<44}{:>10.1} ns{:>12.1} ns median{:>14.0}/s", timing.best_ns, timing.median_ns, 1e9 / timing.best_ns);
    }
}

/// Times `work`, which does `ops` operations a call.
pub fn measure<T>(ops: usize, work: &mut impl FnMut() -> T) -> Timing {
    measure_rounds(ops, |calls| {
        let start = Instant::now();
        (0..calls).for_each(|_| _ = black_box(work()));
        start.elapsed()
    })
}

/// `round` makes so many calls, and returns how long they took.
fn measure_rounds(ops: usize, mut round: impl FnMut(u32) -> Duration) -> Timing {
    assert!(ops > 0);
    let mut calls = 1u32;
    // As many calls as fill a round; the way there warms up.
    while calls < 1 << 30 && round(calls) < ROUND {
        calls *= 2;
    }
    let mut took: Vec<f64> = (0..ROUNDS).map(|_| round(calls).as_nanos() as f64 / f64::from(calls) / ops as f64).collect();
    took.sort_by(f64::total_cmp);
    Timing { best_ns: took[0], median_ns: took[ROUNDS / 2] }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_quickest_round_counts_and_the_median_shows_disturbance() {
        let mut rounds = 0;
        let timing = measure_rounds(10, |calls| {
            rounds += 1;
            // Three rounds of four are disturbed.
            calls * Duration::from_micros(if rounds % 4 == 0 { 1 } else { 3 })
        });
        assert_eq!(timing, Timing { best_ns: 100.0, median_ns: 300.0 });
    }
}
