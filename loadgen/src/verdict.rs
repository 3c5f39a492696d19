//! Judges a report by its bounds, and says what bounded the run.
//!
//! A check *fails* only if the server is to blame. It *passes* only if the run was whole, had enough requests, and no generator was the
//! limit. The nodes must bear the run out, too (`evidence`). Everything else is *not shown*.

use crate::books::NO_ANSWER;
use crate::chart::{microseconds, short};
use crate::evidence::{cause, checks};
use crate::protocol::TIMED_OUT;
use crate::report::{OpTally, Report};
use crate::search::{self, Search};
use serde::Serialize;

/// A p99 needs so many requests.
const P99_REQUESTS_MIN: u64 = 100;
/// Generators ran together if their starts and ends differ by no more than this share of the run, or by `APART_MS_NOTED`.
const APART_SHARE_MAX: f64 = 0.02;
const APART_MS_NOTED: f64 = 100.0;
/// A node stands out if its figure is this many times the median.
const OUTLIER_FACTOR: f64 = 2.0;

/// From best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(into = "&str")]
pub enum Grade {
    Passed,
    NotShown,
    Failed,
}

impl Grade {
    pub fn words(self) -> &'static str {
        ["passed", "not shown", "failed"][self as usize]
    }
}

impl From<Grade> for &str {
    fn from(grade: Grade) -> Self {
        grade.words()
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct Check {
    pub name: String,
    pub bound: String,
    pub measured: String,
    pub result: Grade,
    /// Why it is not shown.
    pub reason: Option<String>,
}

impl Check {
    fn new(name: &str, bound: String, measured: String, holds: bool) -> Check {
        Check { name: name.to_owned(), bound, measured, result: if holds { Grade::Passed } else { Grade::Failed }, reason: None }
    }

    /// A condition of the run itself. It does not hold if there is a reason.
    pub(crate) fn premise(name: &str, bound: &str, measured: String, reason: Option<String>) -> Check {
        Check::new(name, bound.to_owned(), measured, true).doubt(reason)
    }

    /// With a reason, neither a pass nor a failure stands.
    fn doubt(self, reason: Option<String>) -> Check {
        if reason.is_some() && self.reason.is_none() { Check { result: Grade::NotShown, reason, ..self } } else { self }
    }

    fn doubt_pass(self, reason: Option<String>) -> Check {
        if self.result == Grade::Passed { self.doubt(reason) } else { self }
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct Verdict {
    /// None: the run has no bounds, and nothing has failed.
    pub result: Option<Grade>,
    pub checks: Vec<Check>,
}

impl Verdict {
    pub fn of(report: &Report) -> Verdict {
        let mut checks = Vec::from_iter(report.bounds.min_rate.map(|bound| rate(report, bound)));
        if let Some(bound_us) = report.bounds.max_p99_us {
            checks.extend(report.tally.kinds().map(|(kind, op)| p99(report, kind, op, bound_us)));
            if report.tally.kinds().next().is_none() {
                checks.push(p99(report, "any", &OpTally::default(), bound_us));
            }
        }
        checks.extend(service(report));
        checks.extend(report.search.as_ref().filter(|it| it.found().is_none() && report.died.is_none()).map(fruitless));
        checks.extend(checks::of_load(report).filter(|_| report.bounds.is_set()));
        if let Some(outage) = &report.outage {
            let premise = checks::of_outage(report, outage).doubt(incompleteness(outage));
            let served = service(outage).map(|check| check.doubt_pass(premise.reason.clone()));
            let doubts = checks::of_load(outage).filter(|check| check.result != Grade::Passed || check.name == "keys");
            checks.push(premise.clone());
            checks.extend(served.chain(doubts).map(|check| Check { name: format!("{} with a node lost", check.name), ..check }));
        }
        if !report.bounds.is_set() {
            checks.retain(|check| check.result != Grade::Passed);
        }
        Verdict { result: checks.iter().map(|check| check.result).max(), checks }
    }

    /// Why the result is not a pass.
    pub fn reason(&self) -> Option<String> {
        let failed = self.checks.iter().filter(|check| check.result == Grade::Failed);
        let failed: Vec<&str> = failed.map(|check| check.name.as_str()).collect();
        if failed.is_empty() { self.checks.iter().find_map(|check| check.reason.clone()) } else { Some(failed.join(", ")) }
    }
}

/// The checks that hold during an outage, too.
fn service(report: &Report) -> impl Iterator<Item = Check> {
    [report.bounds.min_availability.map(|percent| availability(report, percent)), breakdown(report), data(report)].into_iter().flatten()
}

fn fruitless(search: &Search) -> Check {
    let has_lagged = search.limit() == Some(search::Verdict::GeneratorLagged);
    Check::new("search", format!("a rate with a p99 of {}", microseconds(search.bound_us)), "none".into(), false)
        .doubt(has_lagged.then(|| "the search has found no rate, and the generator was the limit".to_owned()))
}

fn rate(report: &Report, bound: f64) -> Check {
    let offered = report.rate_wanted.filter(|_| !report.offers(bound) && report.kept_up());
    let check = Check::new("rate", format!("at least {bound:.0}/s"), format!("{:.0}/s", report.rate_reached()), report.holds_rate(bound));
    check.doubt(incompleteness(report)).doubt(report.generator_limit()).doubt(offered.map(|rate| format!("only {rate:.0}/s were offered")))
}

/// A request that failed or never left counts as slower than any answer.
fn p99(report: &Report, kind: &str, op: &OpTally, bound_us: f64) -> Check {
    let sent_share = 1.0 - report.tally.unsent as f64 / report.tally.planned().max(1) as f64;
    let share = 0.99 * op.requests() as f64 / (op.latencies.count() as f64 * sent_share);
    let p99_us = if share > 1.0 { f64::INFINITY } else { op.latencies.quantile_us(share) };
    let measured = if p99_us.is_finite() { microseconds(p99_us) } else { "over 1 % without an answer".to_owned() };
    let late_us = if report.rate_wanted.is_some() { report.tally.lateness.quantile_us(0.99) } else { 0.0 };
    let is_close = p99_us > bound_us && p99_us - late_us <= bound_us;
    Check::new(&format!("{kind} p99"), format!("at most {}", microseconds(bound_us)), measured, p99_us <= bound_us)
        .doubt(report.generator_limit())
        .doubt(is_close.then(|| format!("the generator's lateness of {} may explain the excess", microseconds(late_us))))
        .doubt_pass(incompleteness(report))
        .doubt_pass(too_few(op.requests(), P99_REQUESTS_MIN))
}

fn availability(report: &Report, percent: f64) -> Check {
    let (planned, missed) = (report.tally.planned(), report.unavailable());
    // The factor undoes the rounding of a decimal such as 99.99.
    let allowed_share = (100.0 - percent) / 100.0 * (1.0 + 1e-7);
    let allowed = (planned as f64 * allowed_share) as u64;
    let bound = format!("at least {percent} % within {}", microseconds(report.bounds.available_within as f64 * 1e3));
    let measured = format!("{} % ({missed} of {planned} missed)", report.availability_percent());
    // An overloaded generator makes requests late, and an early end leaves some open. Neither makes the server refuse any.
    let refusals = report.tally.errors.iter().filter(|(kind, _)| ![NO_ANSWER, TIMED_OUT].contains(&kind.as_str()));
    let is_refused = refusals.map(|(_, count)| count).sum::<u64>() > allowed;
    Check::new("availability", bound, measured, missed <= allowed)
        .doubt(report.generator_limit().or_else(|| early_end(report)).filter(|_| !is_refused))
        .doubt_pass(incompleteness(report))
        .doubt_pass(too_few(planned, if allowed_share > 0.0 { allowed_share.recip().ceil() as u64 } else { 1 }))
}

/// Failures that need no bound.
fn breakdown(report: &Report) -> Option<Check> {
    let tally = &report.tally;
    if tally.unwritten > 0 {
        return Some(Check::new("fill", "every key written".into(), format!("{} refused", tally.unwritten), false));
    }
    if report.phase != "load" || report.died.is_some() || report.search.as_ref().is_some_and(|search| search.found().is_some()) {
        return None;
    }
    let measured = match tally.kinds().find(|(_, op)| op.errors > op.latencies.count()) {
        Some((kind, op)) => format!("{} of {} {kind} requests failed", op.errors, op.requests()),
        None if tally.unsent > 0 && tally.unsent == tally.planned() => "none could be sent".to_owned(),
        None => return None,
    };
    let has_only_waited = tally.answered > 0 && tally.errors.keys().all(|kind| kind == NO_ANSWER);
    // Overload leaves a backlog, which only bounds judge.
    (!has_only_waited || report.kept_up()).then(|| Check::new("requests", "most succeed".into(), measured, false))
}

fn data(report: &Report) -> Option<Check> {
    let tally = &report.tally;
    let measured = format!("{} wrong and {} lost of {} judged", tally.wrong, tally.lost, tally.checked);
    let check = Check::new("data", "nothing wrong or lost".into(), measured, tally.wrong + tally.lost == 0);
    let unread = (tally.unread > 0).then(|| format!("{} keys could not be read back", tally.unread));
    (tally.checked + tally.unread > 0).then(|| check.doubt_pass(unread))
}

fn too_few(requests: u64, needed: u64) -> Option<String> {
    (requests < needed).then(|| format!("{requests} requests are too few; this bound needs {needed}"))
}

fn early_end(report: &Report) -> Option<String> {
    report.died.as_ref().map(|why| format!("the run ended early: {why}"))
}

fn incompleteness(report: &Report) -> Option<String> {
    early_end(report).or_else(|| gaps(report))
}

/// Why the generators of a merged report do not make up one whole run.
pub fn gaps(report: &Report) -> Option<String> {
    let generators = &report.generators;
    let count = generators.first().filter(|_| report.is_merged)?.share.count;
    if let Some(number) = (1..=count).find(|number| generators.iter().all(|generator| generator.share.number != *number)) {
        return Some(format!("the result of share {number}/{count} is missing"));
    }
    // A generator's own clock may be wrong.
    let at_nodes: Option<Vec<_>> = generators.iter().map(|generator| generator.counted_at_nodes()).collect();
    let windows = at_nodes.unwrap_or_else(|| generators.iter().map(|generator| generator.counted_unix_ms).collect());
    let windows = || windows.iter().copied();
    let together_ms = windows().map(|(_, until)| until).min()?.saturating_sub(windows().map(|(from, _)| from).max()?) as f64;
    let span_ms = windows().map(|(_, until)| until).max()?.saturating_sub(windows().map(|(from, _)| from).min()?) as f64;
    let apart_ms = (span_ms.max(report.seconds * 1e3) - together_ms) / 2.0;
    (report.phase == "load" && apart_ms > APART_MS_NOTED.max(report.seconds * 1e3 * APART_SHARE_MAX)).then(|| {
        let (together_s, seconds) = (together_ms / 1e3, report.seconds);
        format!("the generators ran together for only {together_s:.1} of {seconds:.1} s; they need equal clocks, --start-at and --seconds")
    })
}

/// What kept the rate from being higher, and the node that stands out.
pub fn bounded_by(report: &Report) -> String {
    let (tally, reached) = (&report.tally, short(report.rate_reached()));
    let error = tally.errors.iter().filter(|(kind, _)| *kind != NO_ANSWER).max_by_key(|(_, count)| **count);
    let is_miss = |check: &Check| check.result == Grade::Failed && check.name != "data" && !check.name.ends_with("lost");
    let is_slow = report.bounds.max_p99_us.is_some_and(|bound_us| report.p99_us() > bound_us);
    let (likely, has_missed) = (cause::of(report), is_slow || !report.kept_up() || Verdict::of(report).checks.iter().any(is_miss));
    let cause = match (error.filter(|(_, count)| **count > tally.planned() / 100), report.generator_limit(), report.rate_wanted) {
        (Some((kind, count)), ..) => format!("errors: {count} requests ended with \"{kind}\""),
        (_, Some(limit), _) => return limit,
        _ if likely.is_some() && has_missed => format!("probably {}", likely.unwrap_or_default()),
        (.., Some(_)) if report.kept_up() && has_missed => "the latency of the server or the network".to_owned(),
        (.., Some(_)) if report.kept_up() => "the offered rate: the server kept up".to_owned(),
        (.., Some(wanted)) => format!("the server or the network: {reached}/s of {}/s were answered", short(wanted)),
        (.., None) => format!("the server's latency, with {} requests in flight", report.inflight_max()),
    };
    let slowest = outlier(report, "p99", |node| node.latencies.quantile_us(0.99));
    let busiest = outlier(report, "number of requests", |node| node.requests() as f64);
    [Some(cause), slowest, busiest].into_iter().flatten().collect::<Vec<_>>().join("; ")
}

fn outlier(report: &Report, name: &str, figure: impl Fn(&OpTally) -> f64) -> Option<String> {
    let answering = report.tally.nodes.iter().filter(|(_, node)| node.latencies.count() >= P99_REQUESTS_MIN);
    let mut nodes: Vec<(f64, &String)> = answering.map(|(address, node)| (figure(node), address)).collect();
    nodes.sort_by(|a, b| a.0.total_cmp(&b.0));
    let (highest, address) = nodes.last()?;
    let factor = highest / nodes[(nodes.len() - 1) / 2].0;
    (factor >= OUTLIER_FACTOR).then(|| format!("{address} has {factor:.1} times the median node's {name}"))
}

#[cfg(test)]
mod tests {
    use super::Grade::{Failed, NotShown, Passed};
    use super::*;
    use crate::generator::Generator;
    use crate::options::Bounds;

    /// 10,000 gets in 10 s. Those that did not fail took 500 µs.
    fn report(errors: u64) -> Report {
        let bounds = Bounds { min_rate: Some(1000.0), max_p99_us: Some(1000.0), min_availability: Some(99.99), ..Bounds::default() };
        let generators = vec![Generator { is_open_loop: true, p99_us: 500.0, counted_unix_ms: (0, 10_000), ..Generator::default() }];
        let mut report = Report { phase: "load", rate_wanted: Some(1000.0), seconds: 10.0, bounds, generators, ..Report::default() };
        (report.tally.answered, report.tally.ops[0].errors) = (10_000 - errors, errors);
        (errors..10_000).for_each(|_| report.tally.ops[0].latencies.record(500_000));
        (0..errors).for_each(|_| report.tally.error("unavailable"));
        report
    }

    fn grades(errors: u64, change: impl FnOnce(&mut Report)) -> Vec<Grade> {
        let mut report = report(errors);
        change(&mut report);
        Verdict::of(&report).checks.iter().filter(|check| check.name != "keys").map(|check| check.result).collect()
    }

    #[test]
    fn each_bound_passes_up_to_its_edge() {
        assert_eq!(grades(1, |_| ()), [Passed; 3]);
        assert_eq!(grades(2, |_| ()), [Passed, Passed, Failed]);
        assert_eq!(grades(200, |_| ()), [Failed; 3], "quick errors make no good p99");
        assert_eq!(grades(0, |report| report.tally.unsent = 200), [Passed, Failed, Failed]);
        assert_eq!(grades(0, |report| report.bounds.max_p99_us = Some(499.0)), [Passed, Failed, Passed]);
        assert_eq!(grades(1, |report| report.tally.ops[0].latencies.record(2_000_000_000)), [Passed, Passed, Failed]);
        assert_eq!(grades(0, |report| (report.tally.checked, report.tally.lost) = (9, 1)), [Passed, Passed, Passed, Failed]);
    }

    #[test]
    fn a_run_that_proves_nothing_never_passes() {
        assert_eq!(grades(0, |report| report.generators[0].lateness_p99_us = 400.0), [NotShown; 3]);
        assert_eq!(grades(2, |report| report.generators[0].lateness_p99_us = 400.0), [NotShown, NotShown, Failed]);
        assert_eq!(grades(0, |report| report.died = Some("interrupted".into())), [NotShown; 3]);
        assert_eq!(grades(0, |report| (report.is_merged, report.generators[0].share.count) = (true, 2)), [NotShown; 3]);
        assert_eq!(grades(0, |report| (report.is_merged, report.seconds) = (true, 15.0)), [NotShown; 3]);
        assert_eq!(grades(0, |report| report.bounds.min_rate = Some(1005.0)), [NotShown, Passed, Passed]);
        assert_eq!(grades(0, |report| report.bounds.min_availability = Some(99.999)), [Passed, Passed, NotShown]);
        assert_eq!(grades(0, |report| report.tally = Default::default())[1..], [NotShown; 2]);
    }

    #[test]
    fn an_outage_run_needs_an_outage() {
        for (errors, grade) in [(0, NotShown), (2, Failed)] {
            let mut outage = report(errors);
            outage.tally.disconnects = 1;
            assert_eq!(grades(0, |report| report.outage = Some(Box::new(outage)))[..5], [Passed, Passed, Passed, NotShown, grade]);
        }
    }

    #[test]
    fn without_bounds_only_a_breakdown_has_a_verdict() {
        assert_eq!(grades(200, |report| report.bounds = Bounds::default()), []);
        assert_eq!(grades(10_000, |report| report.bounds = Bounds::default()), [Failed]);
    }

    #[test]
    fn the_limit_and_the_slow_node_are_named() {
        assert!(bounded_by(&report(200)).starts_with("errors: 200 "));
        let mut report = report(0);
        for (address, ns) in [("a:1", 100), ("b:1", 900), ("c:1", 100)] {
            report.tally.nodes.entry(address.into()).or_default().latencies.record_many(ns, 100);
        }
        assert_eq!(bounded_by(&report), "the offered rate: the server kept up; b:1 has 9.0 times the median node's p99");
        report.tally.answered /= 2;
        assert!(bounded_by(&report).starts_with("the server or the network: 500/s of 1k/s"));
    }
}
