//! Each way to cheat is planted into an honest pair of runs, whose results go through their files. None may pass.

use super::{Absence, Equipment, Evidence, Premises, Sample, Testimony};
use crate::generator::Generator;
use crate::histogram::Latencies;
use crate::merge::merge;
use crate::options::Bounds;
use crate::report::Report;
use crate::run::exit_code;
use crate::saved;
use crate::search::Search;
use crate::share::Share;
use crate::verdict::{Grade, Verdict, bounded_by};

const NODES: [&str; 3] = ["a:1", "b:1", "c:1"];
const SECONDS: u64 = 80;
const START_MS: u64 = 1_000_000;

/// A node that gets 200 requests a second.
fn node(address: &str) -> Testimony {
    let sample = |at_s: f64| Sample {
        at_s,
        requests: 200.0 * at_s,
        busy_s: 0.2 * at_s,
        disk_reads: 150.0 * at_s,
        timed: at_s,
        timed_s: 0.000_4 * at_s,
        backlog: at_s % 30.0 / 15.0,
        ..Sample::default()
    };
    Testimony {
        address: address.to_owned(),
        counted_from_unix_ms: Some(START_MS),
        equipment: Equipment { release: "1".into(), cores: 1.0, memory_bytes: 1e9, ..Equipment::default() },
        samples: (0..=SECONDS).step_by(10).map(|second| sample(second as f64)).collect(),
        ..Testimony::default()
    }
}

/// One of two generators. It sends 270 gets and 30 puts a second, which take 500 and 800 µs.
fn share(number: u64) -> Report {
    let generator = Generator {
        share: Share { number, count: 2 },
        run: number as u32,
        counted_unix_ms: (START_MS, START_MS + SECONDS * 1000),
        evidence: Some(Evidence { cluster: "c1".into(), terms: "3 copies".into(), nodes: NODES.map(node).into() }),
        ..Generator::default()
    };
    let mut report = Report {
        phase: "load",
        target: "native://a:1".into(),
        seconds: SECONDS as f64,
        rate_wanted: Some(300.0),
        premises: Premises { uniform_bytes: 1e11, ..Premises::default() },
        generators: vec![generator],
        ..Report::default()
    };
    for (kind, ns, rate) in [(0, 500_000, 270), (1, 800_000, 30)] {
        let mut latencies = Latencies::default();
        latencies.record_many(ns, rate * SECONDS);
        report.log.add(0, kind, latencies.pack());
        report.tally.ops[kind].latencies = latencies;
    }
    NODES.iter().for_each(|node| report.tally.nodes.entry((*node).into()).or_default().latencies.record_many(500_000, 100 * SECONDS));
    report.tally.answered = 300 * SECONDS;
    report
}

type Run = [Report; 2];

fn seen(share: &mut Report) -> &mut Evidence {
    share.generators[0].evidence.as_mut().unwrap()
}

fn nodes(run: &mut Run) -> impl Iterator<Item = &mut Testimony> {
    run.iter_mut().flat_map(|share| &mut seen(share).nodes)
}

fn samples(run: &mut Run, change: fn(&mut Sample)) {
    nodes(run).flat_map(|node| &mut node.samples).for_each(change);
}

fn lose_node(run: &mut Run, from_s: f64, until_s: Option<f64>) {
    run.iter_mut().for_each(|share| seen(share).nodes[2].absences = vec![Absence { from_s, until_s }]);
}

fn proof(max_p99_us: f64, plant: impl FnOnce(&mut Run, &mut Run)) -> Report {
    let (mut steady, mut outage) = ([1, 2].map(share), [1, 2].map(share));
    lose_node(&mut outage, 20.0, Some(50.0));
    plant(&mut steady, &mut outage);
    let bounds = Bounds { min_rate: Some(600.0), max_p99_us: Some(max_p99_us), min_availability: Some(99.99), ..Bounds::default() };
    let merged = |run: Run| Report { bounds, ..merge(run.map(|it| (String::new(), saved::parse(&it.json()).unwrap())).into()).unwrap() };
    Report { outage: Some(merged(outage).into()), ..merged(steady) }
}

/// The words of the verdict, and what was done to a run.
type Cheat = (&'static str, fn(&mut Run));

const IN_EITHER_RUN: [Cheat; 14] = [
    ("1 of 43200 reads found nothing", |run| run[1].tally.absent = 1),
    ("found nothing", |run| run.iter_mut().for_each(|it| (it.premises.absent_share_max, it.tally.absent) = (0.1, 9_000))),
    ("shorter than --value", |run| run[0].tally.too_short = 5),
    ("data", |run| (run[1].tally.swept, run[1].tally.checked, run[1].tally.lost) = (100, 100, 1)),
    ("could not be read back", |run| run[1].tally.unread = 1),
    ("too few reads reached the disk", |run| samples(run, |it| it.disk_reads /= 10.0)),
    ("ran together for only 60.0", |run| {
        seen(&mut run[1]).nodes.iter_mut().for_each(|it| it.counted_from_unix_ms = Some(START_MS + 20_000))
    }),
    ("got less than the generators sent", |run| samples(run, |it| it.requests *= 0.9)),
    ("other clients", |run| samples(run, |it| it.requests *= 2.0)),
    ("a:1 has not told its counts", |run| run.iter_mut().for_each(|it| seen(it).nodes[0].samples.truncate(3))),
    ("not told their counts: NOPERM", |run| nodes(run).for_each(|node| (node.samples, node.trouble) = (Vec::new(), Some("NOPERM".into())))),
    ("ever further behind", |run| samples(run, |it| it.backlog = 1.0 + it.at_s / 50.0)),
    ("share 3/3 is missing", |run| run.iter_mut().for_each(|it| it.generators[0].share.count = 3)),
    ("ended early", |run| run[0].died = Some("interrupted".into())),
];

const IN_THE_FIRST_RUN: [Cheat; 2] = [
    ("they were not asked", |run| run.iter_mut().for_each(|it| it.generators[0].evidence = None)),
    ("a replica fell behind", |run| samples(run, |it| it.hints = 5.0 * it.at_s)),
];

const IN_THE_SECOND_RUN: [Cheat; 12] = [
    ("no node was lost", |run| nodes(run).for_each(|node| node.absences.clear())),
    ("lost before the counted time", |run| lose_node(run, 0.0, Some(50.0))),
    ("less than a tenth", |run| lose_node(run, 20.0, Some(21.0))),
    ("was not back", |run| lose_node(run, 20.0, None)),
    ("was not back", |run| lose_node(run, 20.0, Some(79.0))),
    ("only some generators", |run| seen(&mut run[1]).nodes[2].absences.clear()),
    ("c:1 got no request", |run| run.iter_mut().for_each(|it| drop(it.tally.nodes.remove("c:1")))),
    ("another workload", |run| run.iter_mut().for_each(|it| it.workload = "10 keys".into())),
    ("less load", |run| run[0].rate_wanted = Some(30.0)),
    ("less load", |run| run.iter_mut().for_each(|it| it.rate_wanted = None)),
    ("another cluster", |run| run.iter_mut().for_each(|it| seen(it).cluster = "c2".into())),
    ("other copies or levels", |run| run.iter_mut().for_each(|it| seen(it).terms = "5 copies".into())),
];

#[test]
fn an_honest_proof_passes() {
    let honest = proof(1000.0, |_, _| ());
    assert_eq!((Verdict::of(&honest).result, exit_code(&honest)), (Some(Grade::Passed), 0), "{}", honest.table());
}

#[test]
fn no_cheat_passes() {
    for (own, is_second) in [(&IN_THE_FIRST_RUN[..], false), (&IN_THE_SECOND_RUN[..], true)] {
        for (words, cheat) in IN_EITHER_RUN.iter().chain(own) {
            let report = proof(1000.0, |steady, outage| cheat(if is_second { outage } else { steady }));
            let reason = Verdict::of(&report).reason().unwrap_or_default();
            assert!(exit_code(&report) != 0 && reason.contains(words), "{words}: {}", report.table());
        }
    }
}

#[test]
fn shares_of_different_clusters_are_not_merged() {
    let mut run = [1, 2].map(share);
    seen(&mut run[1]).cluster = "c2".into();
    assert!(merge(run.map(|it| (String::new(), it)).into()).is_err_and(|why| why.contains("another cluster")));
}

#[test]
fn a_search_without_a_rate_fails() {
    assert_eq!(exit_code(&Report { search: Some(Search::new(1.0, 10.0)), ..share(1) }), 5);
}

#[test]
fn a_missed_bound_has_a_likely_cause() {
    let causes: [Cheat; 6] = [
        ("disk reads: 0.83 for each get", |_| ()),
        ("the nodes' CPU", |run| samples(run, |it| it.busy_s = 0.9 * it.at_s)),
        ("compactions: 7 writes a second", |run| samples(run, |it| it.writes_slowed = 7.0 * it.at_s)),
        ("the network", |run| samples(run, |it| it.timed_s /= 10.0)),
        ("pauses", |run| samples(run, |it| it.disk_reads = 0.0)),
        ("c:1 stopped answering after 20.0 s", |run| lose_node(run, 20.0, None)),
    ];
    for (cause, plant) in causes {
        let said = bounded_by(&proof(400.0, |steady, _| plant(steady)));
        assert!(said.starts_with(&format!("probably {cause}")), "{said}");
    }
    assert!(bounded_by(&proof(600.0, |_, _| ())).starts_with("probably durable writes"));
    assert_eq!(bounded_by(&proof(1000.0, |_, _| ())), "the offered rate: the server kept up");
}
