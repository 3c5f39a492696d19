//! What was measured, and how it is shown: a table for people, JSON for scripts (`html` draws it).

mod json;
mod table;

use crate::availability::Availability;
use crate::evidence::{Evidence, Premises};
use crate::generator::Generator;
use crate::histogram::Latencies;
use crate::interval_log::IntervalLog;
use crate::options::Bounds;
use crate::plan::{KINDS, OpKind, RMW};
use crate::protocol::Protocol;
use crate::search::Search;
use crate::verdict::gaps;
use std::collections::BTreeMap;

/// Kinds of errors that are told apart; further ones count as one kind.
const ERROR_KINDS_MAX: usize = 64;

/// The requests of one kind, or of one node.
#[derive(Clone, Default)]
pub struct OpTally {
    /// From the planned time to the answer; errors are not among them.
    pub latencies: Latencies,
    pub errors: u64,
}

impl OpTally {
    pub fn requests(&self) -> u64 {
        self.latencies.count() + self.errors
    }

    fn merge(&mut self, other: &OpTally) {
        self.latencies.merge(&other.latencies);
        self.errors += other.errors;
    }
}

/// What a thread counted. Only requests planned in the counted window are in `ops`.
#[derive(Clone, Default)]
pub struct Tally {
    pub ops: [OpTally; KINDS.len()],
    /// By the address of the node that was asked first.
    pub nodes: BTreeMap<String, OpTally>,
    pub errors: BTreeMap<String, u64>,
    /// Answers that arrived within the counted window, errors not among them.
    pub answered: u64,
    /// Answers of any kind, the warm-up's too.
    pub answers: u64,
    /// The longest time within the window in which a thread got no answer but errors, in nanoseconds.
    pub longest_gap_ns: u64,
    /// Planned within the window and never sent.
    pub unsent: u64,
    /// Gets that found nothing.
    pub absent: u64,
    /// Gets that found less than the least size of a value.
    pub too_short: u64,
    /// Keys that `--verify-all` has read.
    pub swept: u64,
    /// Sent to a core that does not own the key.
    pub hops: u64,
    /// Further tries of the native client: after a failed one, and beside a late one.
    pub retries: u64,
    pub hedges: u64,
    pub checked: u64,
    pub wrong: u64,
    pub lost: u64,
    /// Writes of which nobody knows whether they took effect.
    pub unknown: u64,
    /// What was wrong or lost, in words, and how often.
    pub findings: BTreeMap<String, u64>,
    pub reconnects: u64,
    /// Connections that have ended or fallen silent, and dials that have failed.
    pub disconnects: u64,
    /// Requests that waited for room among those in flight.
    pub held_back: u64,
    /// Answers that were not judged, because another generator writes the same keys.
    pub contested: u64,
    /// Keys that a fill could not write, and that a check could not read back.
    pub unwritten: u64,
    pub unread: u64,
    /// The warm-up included.
    pub availability: Availability,
    /// How late requests were handed to the kernel through the generator's own fault.
    pub lateness: Latencies,
    pub cpu_ns: u64,
    /// The highest share of a core that a thread used.
    pub busy_max: f64,
}

/// Names the counts that add up. The JSON has each under the name of its field.
macro_rules! sums {
    ($($field:ident)*) => {
        pub fn sums(&self) -> impl Iterator<Item = (&'static str, u64)> {
            [$((stringify!($field), self.$field)),*].into_iter()
        }

        pub fn sums_mut(&mut self) -> impl Iterator<Item = (&'static str, &mut u64)> {
            [$((stringify!($field), &mut self.$field)),*].into_iter()
        }
    };
}

impl Tally {
    sums! {
        wrong lost checked absent unsent hops retries hedges reconnects unknown
        answered answers disconnects held_back contested unwritten unread cpu_ns too_short swept
    }

    pub fn merge(&mut self, other: &Tally) {
        self.ops.iter_mut().zip(&other.ops).for_each(|(mine, theirs)| mine.merge(theirs));
        other.nodes.iter().for_each(|(address, theirs)| self.nodes.entry(address.clone()).or_default().merge(theirs));
        other.errors.iter().for_each(|(kind, count)| *self.errors.entry(kind.clone()).or_default() += count);
        other.findings.iter().for_each(|(kind, count)| *self.findings.entry(kind.clone()).or_default() += count);
        self.sums_mut().zip(other.sums()).for_each(|((_, mine), (_, theirs))| *mine += theirs);
        self.longest_gap_ns = self.longest_gap_ns.max(other.longest_gap_ns);
        self.availability.merge(&other.availability);
        self.lateness.merge(&other.lateness);
        self.busy_max = self.busy_max.max(other.busy_max);
    }

    /// The kinds of requests that have occurred.
    pub fn kinds(&self) -> impl Iterator<Item = (&'static str, &OpTally)> {
        KINDS.into_iter().zip(&self.ops).filter(|(_, op)| op.requests() > 0)
    }

    /// All requests of the counted window, whatever became of them.
    pub fn planned(&self) -> u64 {
        self.ops.iter().map(OpTally::requests).sum::<u64>() + self.unsent
    }

    pub fn reads(&self) -> u64 {
        self.ops[OpKind::Get as usize].requests() + self.ops[RMW].requests()
    }

    /// What is shown where it is not 0.
    pub fn counts(&self) -> [(&'static str, u64); 7] {
        [
            ("absent", self.absent),
            ("unsent", self.unsent),
            ("unknown", self.unknown),
            ("hops", self.hops),
            ("retries", self.retries),
            ("hedges", self.hedges),
            ("reconnects", self.reconnects),
        ]
    }

    /// Counts an error of a kind.
    pub fn error(&mut self, kind: &str) {
        let is_new = !self.errors.contains_key(kind);
        let kind = if is_new && self.errors.len() >= ERROR_KINDS_MAX { "other errors" } else { kind };
        match self.errors.get_mut(kind) {
            Some(count) => *count += 1,
            None => drop(self.errors.insert(kind.to_owned(), 1)),
        }
    }
}

/// What was measured within a fraction of a second, by the time of the answer.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Point {
    /// From the start of the warm-up.
    pub at_s: f64,
    /// Answers a second.
    pub rate: f64,
    pub errors: u64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub p999_us: f64,
    pub max_us: f64,
}

/// A finished run.
#[derive(Clone, Default)]
pub struct Report {
    pub phase: &'static str,
    pub tally: Tally,
    /// None in a closed loop.
    pub rate_wanted: Option<f64>,
    /// Length of the counted window.
    pub seconds: f64,
    pub conns: usize,
    pub threads: usize,
    pub server_cores: usize,
    pub target: String,
    /// The target has several addresses.
    pub is_cluster: bool,
    /// What the server says it is.
    pub server: String,
    /// Threads never slept: their processor time says nothing.
    pub spun: bool,
    pub warmup_s: f64,
    /// When it began, in milliseconds since 1970; the times of `availability` count from here.
    pub started_unix_ms: u64,
    /// How the run went on, the warm-up included.
    pub course: Vec<Point>,
    /// The search that this run is the last of.
    pub search: Option<Search>,
    /// Why the run ended early.
    pub died: Option<String>,
    pub log: IntervalLog,
    pub generators: Vec<Generator>,
    /// `merge` has made it, so it stands for all shares.
    pub is_merged: bool,
    pub bounds: Bounds,
    /// A second run, in which a node was lost.
    pub outage: Option<Box<Report>>,
    /// The keys that an earlier fill had written.
    pub resumed: u64,
    pub title: Option<String>,
    pub workload: String,
    pub premises: Premises,
    pub settings: Vec<(String, String)>,
}

/// An open loop holds a rate if this share of it is answered within the counted time.
const RATE_SHARE_MIN: f64 = 0.99;

impl Report {
    /// What the first generator has learned from the nodes.
    pub fn evidence(&self) -> Option<&Evidence> {
        self.generators.first()?.evidence.as_ref()
    }

    pub fn is_native(&self) -> bool {
        self.target.starts_with(Protocol::Native.scheme())
    }

    pub fn inflight_max(&self) -> u64 {
        self.generators.iter().map(|generator| generator.inflight_max).sum()
    }

    /// Those of all generators.
    pub fn seeds(&self) -> String {
        Vec::from_iter(self.generators.iter().filter_map(|generator| generator.seed.as_deref())).join(", ")
    }

    /// Whether the generators asked for this rate. Their shares add up with a rounding error.
    pub fn offers(&self, rate: f64) -> bool {
        self.rate_wanted.is_none_or(|wanted| wanted + 0.001 * self.generators.len() as f64 >= rate)
    }

    /// Arrivals are random, so an open loop is judged by the share of them that was answered.
    pub fn holds_rate(&self, rate: f64) -> bool {
        let Some(wanted) = self.rate_wanted.filter(|_| self.rate_reached() < rate) else { return self.rate_reached() >= rate };
        let answered = wanted * self.tally.answered as f64 / self.tally.planned().max(1) as f64;
        // Four deviations of the number of arrivals.
        let luck = 4.0 * (wanted / self.seconds.max(1e-3)).sqrt();
        self.offers(rate) && answered.min(self.rate_reached() + luck) >= rate * RATE_SHARE_MIN
    }

    pub fn kept_up(&self) -> bool {
        self.rate_wanted.is_none_or(|wanted| self.holds_rate(wanted))
    }

    /// Planned requests that failed, never left, or were answered too late.
    pub fn unavailable(&self) -> u64 {
        let within_ns = self.bounds.available_within.saturating_mul(1_000_000);
        self.tally.planned() - self.tally.kinds().map(|(_, op)| op.latencies.count_within(within_ns)).sum::<u64>()
    }

    /// Rounded down to five decimals, so that 100 means all.
    pub fn availability_percent(&self) -> f64 {
        let planned = u128::from(self.tally.planned());
        ((planned - u128::from(self.unavailable())) * 10_000_000 / planned.max(1)) as f64 / 1e5
    }

    pub fn rate_reached(&self) -> f64 {
        if self.seconds > 0.0 { self.tally.answered as f64 / self.seconds } else { 0.0 }
    }

    /// The highest p99 of a kind of request.
    pub fn p99_us(&self) -> f64 {
        self.tally.ops.iter().map(|op| op.latencies.quantile_us(0.99)).fold(0.0, f64::max)
    }

    /// Processor time of the generator a request; None where it spun.
    pub fn cpu_ns_a_request(&self) -> Option<f64> {
        (!self.spun && self.tally.answers > 0).then(|| self.tally.cpu_ns as f64 / self.tally.answers as f64)
    }

    /// Why the generator rather than the server may set the figures.
    pub fn generator_limit(&self) -> Option<String> {
        self.generators.iter().find_map(|generator| {
            let limit = generator.limit(self.bounds.latency_us())?;
            Some(if self.generators.len() > 1 {
                format!("generator {} {limit}", generator.name())
            } else {
                format!("the generator {limit}")
            })
        })
    }

    /// What a reader must know before trusting the figures.
    pub fn warnings(&self) -> Vec<String> {
        let tally = &self.tally;
        let mut warnings: Vec<String> = self.generator_limit().into_iter().chain(gaps(self)).collect();
        let idle: Vec<&str> = tally.nodes.iter().filter(|(_, node)| node.requests() == 0).map(|(address, _)| address.as_str()).collect();
        if self.phase == "load" && !idle.is_empty() {
            warnings.push(format!("these nodes got no request: {}", idle.join(", ")));
        }
        if tally.contested > 0 {
            let count = tally.contested;
            warnings.push(format!("another generator writes the same keys, so {count} answers were not judged; give each a --share"));
        }
        warnings.extend(self.evidence().into_iter().flat_map(Evidence::warnings));
        let reads = tally.reads();
        if (self.bounds.is_set() || self.search.is_some()) && tally.absent > reads / 2 {
            warnings.push(format!("{} of {reads} reads found nothing, which is cheap; --fill the keys first", tally.absent));
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> Report {
        let mut tally =
            Tally { answered: 1000, wrong: 2, lost: 1, checked: 910, busy_max: 0.25, longest_gap_ns: 41_500_000, ..Tally::default() };
        (1..=1000u64).for_each(|us| tally.ops[OpKind::Get as usize].latencies.record(us * 1000));
        tally.ops[OpKind::Put as usize].errors = 3;
        tally.error("overloaded \"now\"");
        tally.lateness.record(5_000);
        tally.availability.answer(0, 20_000_000);
        tally.availability.error(50_000_000, 250_000_000, "lost");
        Report { phase: "load", tally, rate_wanted: Some(100.0), seconds: 10.0, conns: 2, threads: 1, server_cores: 2, ..Report::default() }
    }

    #[test]
    fn the_table_shows_each_kind_with_its_percentiles() {
        let table = report().table();
        let get = table.lines().find(|line| line.starts_with("get")).unwrap();
        let cells: Vec<&str> = get.split_whitespace().collect();
        assert_eq!(&cells[..3], &["get", "1000", "0"]);
        let p50: f64 = cells[3].parse().unwrap();
        let p99: f64 = cells[5].parse().unwrap();
        assert!((499.0..502.0).contains(&p50) && (988.0..992.0).contains(&p99), "{get}");
        assert!(table.contains("wanted 100/s, reached 100/s") && table.contains("2 wrong, 1 lost"), "{table}");
        assert!(table.contains("trouble   200 ms from 0.05 s: 1 errors, 0 answers over 100 ms"), "{table}");
        assert!(!table.contains("\ndel"), "kinds that did not occur are left out");
    }

    #[test]
    fn the_json_holds_what_scripts_rely_on() {
        let json = report().json();
        for piece in [
            "\"rate_wanted\": 100.000",
            "\"rate_reached\": 100.000",
            "\"wrong\": 2",
            "\"lost\": 1",
            "\"longest_gap_ms\": 41.500",
            "\"get\": {\"count\": 1000, \"errors\": 0, \"p50_us\": ",
            "\"p90_us\": ",
            "\"p99_us\": ",
            "\"p999_us\": ",
            "\"max_us\": ",
            "\"put\": {\"count\": 0, \"errors\": 3",
            "\"overloaded \\\"now\\\"\": 1",
            "\"availability\": {\"slot_ms\": 100, \"slots\": [{\"at_s\": 0.0, \"answered\": 1, \"longest_ms\": 20.000}, ",
            "{\"at_s\": 0.2, \"answered\": 0, \"longest_ms\": 200.000, \"errors\": {\"lost\": 1}, \"bad_s\": [0.050, 0.250]}",
        ] {
            assert!(json.contains(piece), "{piece} is missing in {json}");
        }
        assert_eq!(json.matches('{').count(), json.matches('}').count());
    }

    #[test]
    fn the_report_says_when_the_generator_is_the_limit() {
        let mut report = report();
        assert_eq!(report.generator_limit(), None);
        report.generators.push(Generator { saturation: 0.97, host: "g1".into(), ..Generator::default() });
        assert!(report.table().contains("warning   the generator was busy 97 %"));
        report.generators.insert(0, Generator::default());
        assert!(report.table().contains("warning   generator 1/1 on g1 was busy"), "one among several is enough");
    }

    #[test]
    fn kinds_of_errors_are_bounded() {
        let mut tally = Tally::default();
        (0..1000).for_each(|kind| tally.error(&format!("E{kind}")));
        (0..10).for_each(|_| tally.error("E3"));
        assert_eq!((tally.errors.len(), tally.errors["E3"], tally.errors["other errors"]), (ERROR_KINDS_MAX + 1, 11, 936));
    }
}
