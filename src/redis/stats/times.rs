//! How long commands keep their core busy, as it is counted. `measure` reads the clock.

use ringkv_base::time::Mono;
use ringkv_command::table::CommandSpec;
use ringkv_io::Io;
use ringkv_wire::resp::Answer;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::time::Duration;

/// Powers of two, in microseconds.
const BOUNDS: usize = 32;

/// How often a command ran, and how long.
#[derive(Clone, Debug, Default)]
pub(crate) struct Figure {
    pub calls: u64,
    pub ns: u64,
    /// It answered with an error.
    pub failed: u64,
    /// Of each, how many took at most 1, 2, 4 … microseconds and more than the one before.
    counts: [u64; BOUNDS],
}

impl Figure {
    pub(crate) fn note(&mut self, ns: u64, calls: u64) {
        self.calls += calls;
        self.ns += ns * calls;
        let us = ns.div_ceil(1000).max(1);
        self.counts[(us.next_power_of_two().trailing_zeros() as usize).min(BOUNDS - 1)] += calls;
    }

    fn add(&mut self, other: &Figure) {
        self.calls += other.calls;
        self.ns += other.ns;
        self.failed += other.failed;
        self.counts.iter_mut().zip(&other.counts).for_each(|(sum, count)| *sum += count);
    }

    /// The time within which this part of the calls was done, in microseconds.
    pub(crate) fn percentile(&self, part: f64) -> f64 {
        let (wanted, mut so_far) = (part * self.calls as f64, 0);
        let at = self.counts.iter().position(|count| {
            so_far += count;
            so_far as f64 >= wanted
        });
        (1_u64 << at.unwrap_or(0)) as f64
    }

    /// As LATENCY HISTOGRAM has it.
    pub(crate) fn put(&self, answer: &mut Answer<'_>) {
        answer.map(2);
        answer.bulk(b"calls");
        answer.int(self.calls as i64);
        answer.bulk(b"histogram_usec");
        answer.map(self.counts.iter().filter(|count| **count > 0).count());
        let mut so_far = 0;
        for (at, count) in self.counts.iter().enumerate().filter(|(_, count)| **count > 0) {
            so_far += count;
            answer.int(1 << at);
            answer.int(so_far as i64);
        }
    }
}

/// The figures of a core.
#[derive(Default)]
pub(crate) struct Times {
    /// By the place of the name in memory, which is found faster than the name.
    rows: RefCell<HashMap<usize, (&'static str, Figure), Plain>>,
}

type Plain = std::hash::BuildHasherDefault<PlainHasher>;

/// Addresses differ enough as they are.
#[derive(Default)]
struct PlainHasher(u64);

impl std::hash::Hasher for PlainHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.0 = self.0.rotate_left(8) ^ u64::from(*byte));
    }

    fn write_usize(&mut self, number: usize) {
        self.0 = (number as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    }
}

impl Times {
    pub(crate) fn change(&self, row: &CommandSpec, change: impl FnOnce(&mut Figure)) {
        let mut rows = self.rows.borrow_mut();
        change(&mut rows.entry(row.name.as_ptr() as usize).or_insert_with(|| (row.name, Figure::default())).1);
    }

    /// Every command that ran, in no order.
    pub(crate) fn all(&self) -> Vec<(&'static str, Figure)> {
        let mut all = Vec::new();
        add_times(&mut all, self.rows.borrow().values().cloned().collect());
        all
    }

    /// The command has answered with an error.
    pub(crate) fn failed(&self, row: &CommandSpec) {
        self.change(row, |figure| figure.failed += 1);
    }

    pub(crate) fn reset(&self) {
        self.rows.borrow_mut().clear();
    }
}

/// The times of one client's commands.
pub(crate) struct Meter {
    /// The last reading of the clock.
    read: Cell<Mono>,
    /// What the command has taken before it waited.
    pub(crate) before_ns: Cell<u64>,
    pub(crate) has_waited: Cell<bool>,
    /// Quick commands since the last reading.
    pub(crate) shared: RefCell<Vec<&'static CommandSpec>>,
}

impl Meter {
    pub(crate) fn new(now: Mono) -> Meter {
        Meter { read: Cell::new(now), before_ns: Cell::new(0), has_waited: Cell::new(false), shared: RefCell::default() }
    }

    /// Requests have come, and the core begins with them.
    pub(crate) fn begin(&self, now: Mono) {
        self.read.set(now);
    }

    /// The command counts as if it had taken so much longer.
    pub(crate) fn add(&self, time: Duration) {
        self.before_ns.set(self.before_ns.get() + time.as_nanos() as u64);
    }

    pub(crate) fn since(&self, now: Mono) -> u64 {
        now.since(self.read.replace(now)).as_nanos() as u64
    }

    /// Divides the time since the last reading among the quick commands.
    pub(crate) fn settle(&self, io: &Io, times: &Times) {
        let mut shared = self.shared.borrow_mut();
        if shared.is_empty() {
            return;
        }
        let each = self.since(io.read_clock()) / shared.len() as u64;
        for same in shared.chunk_by(|one, other| std::ptr::eq(one.name, other.name)) {
            times.change(same[0], |figure| figure.note(each, same.len() as u64));
        }
        shared.clear();
    }
}

/// Figures of several cores together.
pub(crate) fn add_times(all: &mut Vec<(&'static str, Figure)>, more: Vec<(&'static str, Figure)>) {
    for (name, figure) in more {
        match all.iter_mut().find(|(known, _)| *known == name) {
            Some((_, sum)) => sum.add(&figure),
            None => all.push((name, figure)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_counted_by_powers_of_two() {
        let mut figure = Figure::default();
        [(1, 1), (1_000, 1), (1_001, 2), (3_000, 1), (u64::MAX / 4, 1)].into_iter().for_each(|(ns, calls)| figure.note(ns, calls));
        let mut out = Vec::new();
        figure.put(&mut Answer { out: &mut out, is_resp3: false });
        let text = String::from_utf8(out).expect("numbers").replace("\r\n", " ");
        assert_eq!(text, "*4 $5 calls :6 $14 histogram_usec *8 :1 :2 :2 :4 :4 :5 :2147483648 :6 ");
        assert_eq!((figure.percentile(0.5), figure.percentile(0.7), figure.percentile(0.8)), (2.0, 4.0, 4.0));
    }
}
