//! What a core counts of its databases and their clients. Counting is one addition to a plain cell.

use crate::messages::coded::coded_as;
use ringkv_base::time::{Mono, WallMs};
use ringkv_command::db::Writes;
use ringkv_command::memcached::COUNTERS;
use ringkv_command::table::{CommandSpec, Flag, How, find};
use ringkv_runtime::refusals::{Reason, Refusals};
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::Args;
use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// What is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Count {
    Commands,
    Connections,
    /// Connections that were refused.
    Rejected,
    /// Keys that reading commands looked for, and found or not.
    Hits,
    Misses,
    Expired,
    Evicted,
    /// Writes refused because a database has reached its `maxmemory`.
    Refused,
    /// Trees of large collections that were deleted, replaced or have expired, and whose nodes were removed.
    Freed,
    /// Answers that are errors.
    Errors,
    BytesIn,
    BytesOut,
    /// Keys written since the last SAVE. It must stay the last one.
    Changes,
}

/// The counters of the memcached port follow those of `Count`.
const MEMCACHED: usize = Count::Changes as usize + 1;
const COUNTS: usize = MEMCACHED + COUNTERS.len();
/// What INFO shows as rates.
const RATES: [Count; 3] = [Count::Commands, Count::BytesIn, Count::BytesOut];
/// Rates are those of the last 1.6 seconds, as in Redis.
const SAMPLES: usize = 16;
const SAMPLE_EVERY: Duration = Duration::from_millis(100);
/// Errors that are told apart by their first word.
const ERRORS_MAX: usize = 128;

/// How often a command looked at keys, and found something there.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Looks {
    pub all: u64,
    pub found: u64,
    /// They do not count as uses of these keys.
    pub are_silent: bool,
}

/// What there is to count of commands that run together.
#[derive(Default)]
pub struct RunCounts {
    /// Of the last command that looked at keys.
    row: Option<&'static CommandSpec>,
    hits: u64,
    misses: u64,
    commands: usize,
    errors: Vec<Cow<'static, str>>,
}

impl RunCounts {
    /// Only reading commands count, and each key once, as in Redis. All keys of a command are looked at equally often.
    pub(crate) fn looked(&mut self, args: Args<'_>, looks: Looks) {
        self.commands += 1;
        let reads = |row: &&CommandSpec| !row.is_write || row.has_flag(Flag::CountsHits);
        if looks.all == 0 {
            return;
        }
        self.row = self.row.filter(|row| row.is_named(args)).or_else(|| find(&args[0]));
        let Some(row) = self.row.filter(reads) else { return };
        let keys = match row.keys {
            _ if matches!(row.how, How::Eval) => args.get(2).and_then(parse_i64).map_or(0, i64::unsigned_abs),
            (0, ..) => row.key_places(args).len() as u64,
            (first, last, _) if i64::from(first) == i64::from(last) => 1,
            (first, last, step) => {
                let last = if last < 0 { args.len() as i64 + i64::from(last) } else { i64::from(last) };
                ((last - i64::from(first)) / i64::from(step.max(1)) + 1).max(0) as u64
            }
        };
        let hits = if looks.found == looks.all { keys } else { (looks.found * keys + looks.all / 2) / looks.all };
        self.hits += hits;
        self.misses += keys.saturating_sub(hits);
    }

    pub fn failed(&mut self, text: Cow<'static, str>) {
        self.commands += 1;
        self.errors.push(text);
    }
}

/// The counters of a core. They only rise.
#[derive(Default)]
pub struct Figures {
    counts: [Cell<u64>; COUNTS],
    /// As they were at the last CONFIG RESETSTAT.
    reset: RefCell<[u64; COUNTS]>,
    errors: RefCell<BTreeMap<String, u64>>,
    samples: RefCell<VecDeque<(Mono, [u64; RATES.len()])>>,
    pub refusals: Refusals,
    /// The most memory that was in use.
    peak_bytes: Cell<u64>,
    saved_ms: Cell<WallMs>,
}

impl Figures {
    /// Since the core began.
    #[inline]
    pub fn total(&self, what: Count) -> u64 {
        self.counts[what as usize].get()
    }

    /// Call it again and again.
    pub fn sample(&self, now: Mono) {
        let mut samples = self.samples.borrow_mut();
        if samples.back().is_some_and(|(at, _)| now.since(*at) < SAMPLE_EVERY) {
            return;
        }
        samples.push_back((now, RATES.map(|what| self.total(what))));
        if samples.len() > SAMPLES + 1 {
            samples.pop_front();
        }
    }

    fn rates(&self) -> [f64; RATES.len()] {
        let samples = self.samples.borrow();
        let (Some((from, before)), Some((to, after))) = (samples.front(), samples.back()) else { return Default::default() };
        let seconds = to.since(*from).as_secs_f64().max(SAMPLE_EVERY.as_secs_f64());
        std::array::from_fn(|at| (after[at] - before[at]) as f64 / seconds)
    }

    fn since_reset(&self) -> [u64; COUNTS] {
        let reset = self.reset.borrow();
        std::array::from_fn(|at| self.counts[at].get() - reset[at])
    }

    /// CONFIG RESETSTAT.
    pub fn reset(&self) {
        let mut reset = self.reset.borrow_mut();
        *reset = std::array::from_fn(|at| self.counts[at].get());
        reset[Count::Changes as usize] = 0;
        self.errors.borrow_mut().clear();
        self.samples.borrow_mut().clear();
    }

    #[inline]
    pub fn add(&self, what: Count, more: u64) {
        let cell = &self.counts[what as usize];
        cell.set(cell.get() + more);
    }

    pub fn add_memcached(&self, more: &[u32]) {
        self.counts[MEMCACHED..].iter().zip(more).for_each(|(cell, more)| cell.set(cell.get() + u64::from(*more)));
    }

    /// The answer to a command, or to a part of it: if it is an error, it counts.
    pub fn answered(&self, answer: &[u8]) {
        if answer.first() == Some(&b'-') {
            self.failed(&String::from_utf8_lossy(&answer[1..answer.len().min(64)]));
        }
    }

    fn failed(&self, text: &str) {
        self.add(Count::Errors, 1);
        Reason::of_redis(text).iter().for_each(|reason| self.refusals.add(*reason));
        let (code, mut errors) = (text.split_whitespace().next().unwrap_or("ERR"), self.errors.borrow_mut());
        if let Some(count) = errors.get_mut(code) {
            *count += 1;
        } else if errors.len() < ERRORS_MAX {
            errors.insert(code.to_owned(), 1);
        }
    }

    /// Commands that ran, once it is certain that they do not run again.
    pub fn ran(&self, ran: &RunCounts, writes: &Writes) {
        self.add(Count::Changes, writes.keys() as u64);
        self.add(Count::Hits, ran.hits);
        self.add(Count::Misses, ran.misses);
        // The answer to a single command is looked at by itself.
        if ran.commands > 1 {
            ran.errors.iter().for_each(|text| self.failed(text));
        }
    }

    pub fn note_memory(&self, bytes: u64) {
        self.peak_bytes.set(self.peak_bytes.get().max(bytes));
    }

    /// The counters since the last CONFIG RESETSTAT.
    pub fn counted(&self) -> CoreCounters {
        let counts = self.since_reset();
        CoreCounters {
            counts,
            all_commands: counts[Count::Commands as usize],
            all_evicted: self.total(Count::Evicted),
            errors: self.errors.borrow().clone(),
            rates: self.rates(),
            peak_bytes: self.peak_bytes.get(),
            saved_ms: self.saved_ms.get(),
        }
    }
}

/// The counters of a core at one moment, or of several cores.
#[derive(Clone, Debug, Default)]
pub struct CoreCounters {
    counts: [u64; COUNTS],
    /// Commands of the clients of all nodes.
    pub all_commands: u64,
    /// Keys that were evicted for the clients of all nodes. CONFIG RESETSTAT leaves it. It is encoded among `counts`.
    pub all_evicted: u64,
    /// Errors by their first word.
    pub errors: BTreeMap<String, u64>,
    rates: [f64; RATES.len()],
    pub peak_bytes: u64,
    pub saved_ms: WallMs,
}

coded_as!(
    CoreCounters,
    ((Vec<u64>, Vec<f64>), (Vec<(String, u64)>, (u64, u64))),
    |it| {
        let counts = [&it.counts[..MEMCACHED], &[it.all_evicted], &it.counts[MEMCACHED..]].concat();
        ((counts, it.rates.to_vec()), (it.errors.clone().into_iter().collect(), (it.all_commands, it.peak_bytes)))
    },
    |((counts, rates), (errors, (all_commands, peak_bytes)))| {
        // Another version may count more or fewer things.
        let all_evicted = counts.get(MEMCACHED).or(counts.get(Count::Evicted as usize)).copied().unwrap_or(0);
        let counts = std::array::from_fn(|at| counts.get(at + usize::from(at >= MEMCACHED)).copied().unwrap_or(0));
        let rates = std::array::from_fn(|at| rates.get(at).copied().unwrap_or(0.0));
        Some(CoreCounters { counts, all_commands, all_evicted, errors: errors.into_iter().collect(), rates, peak_bytes, saved_ms: 0 })
    }
);

impl CoreCounters {
    pub fn count(&self, what: Count) -> u64 {
        self.counts[what as usize]
    }

    pub fn memcached(&self) -> impl Iterator<Item = (&'static str, &u64)> {
        COUNTERS.into_iter().zip(&self.counts[MEMCACHED..])
    }

    /// Only the counts that are about keys, and not about clients.
    pub fn of_data(&self) -> CoreCounters {
        let mut kept = CoreCounters { all_evicted: self.all_evicted, ..CoreCounters::default() };
        for what in [Count::Expired, Count::Evicted, Count::Refused, Count::Freed] {
            kept.counts[what as usize] = self.count(what);
        }
        kept
    }

    /// A second.
    pub fn rate(&self, what: Count) -> f64 {
        RATES.iter().position(|rate| *rate == what).map_or(0.0, |at| self.rates[at])
    }

    pub fn add(&mut self, other: &CoreCounters) {
        self.counts.iter_mut().zip(other.counts).for_each(|(sum, count)| *sum += count);
        other.errors.iter().for_each(|(code, count)| *self.errors.entry(code.clone()).or_default() += count);
        self.rates.iter_mut().zip(other.rates).for_each(|(sum, rate)| *sum += rate);
        self.all_commands += other.all_commands;
        self.all_evicted += other.all_evicted;
        self.peak_bytes += other.peak_bytes;
        self.saved_ms = self.saved_ms.max(other.saved_ms);
    }
}
