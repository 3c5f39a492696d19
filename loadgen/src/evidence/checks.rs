//! Checks that a run was what it claims to be. Each one passes, or is *not shown*.

use super::{Absence, Evidence, Testimony};
use crate::chart::short;
use crate::plan::{OpKind, RMW};
use crate::report::Report;
use crate::verdict::Check;

/// The counts of both sides may differ by this share, and by the requests of `STALE_S`.
const COUNTS_APART_MAX: f64 = 0.03;
/// A node's metrics are up to half a second old.
const STALE_S: f64 = 0.6;
/// The nodes must have been watched for this share of the run.
const WATCHED_MIN: f64 = 0.8;
/// A merge of level 0 is due at 1, and the next flushes come while it runs.
const BACKLOG_USUAL: f64 = 1.5;
/// The share of the writes that a replica may still lack at the end.
const HINTED_MAX: f64 = 0.01;
/// A node must stay away for this share of a run, and be back for as long.
const OUTAGE_SHARE_MIN: f64 = 0.1;

/// The checks of any load with bounds.
pub fn of_load(report: &Report) -> impl Iterator<Item = Check> {
    let of_nodes = match report.evidence().filter(|it| it.has_figures()) {
        Some(evidence) => vec![Some(counts(report, evidence)), Some(upkeep(report, evidence)), disk_reads(report, evidence)],
        None => vec![report.is_native().then(|| unasked(report))],
    };
    keys(report).into_iter().chain(of_nodes.into_iter().flatten())
}

fn unasked(report: &Report) -> Check {
    let trouble = report.evidence().and_then(|it| it.nodes.iter().find_map(|node| node.trouble.as_deref()));
    let reason = format!("the nodes have not told their counts: {}", trouble.unwrap_or("they were not asked"));
    Check::premise("nodes' counts", "those of the generators", "none".to_owned(), Some(reason))
}

fn keys(report: &Report) -> Option<Check> {
    let (tally, premises, reads) = (&report.tally, report.premises, report.tally.reads());
    let (absent, too_short) = (tally.absent, if premises.has_counters { 0 } else { tally.too_short });
    let reason = if absent as f64 > reads as f64 * premises.absent_share_max {
        Some(format!("{absent} of {reads} reads found nothing: those keys are lost, have expired, or were never filled"))
    } else {
        (too_short > 0).then(|| format!("{too_short} values were shorter than --value; fill the keys with the same flags"))
    };
    let bound = match premises.absent_share_max {
        0.0 => "every read finds its key".to_owned(),
        share => format!("at most {:.0} % absent", share * 100.0),
    };
    let all = if tally.swept > 0 { format!("; then all {} were read", tally.swept) } else { String::new() };
    (reads + tally.swept > 0).then(|| Check::premise("keys", &bound, format!("{absent} of {reads} absent{all}"), reason))
}

/// A node that was away has lost its counts, so the requests that went to it first may be missing.
fn counts(report: &Report, evidence: &Evidence) -> Check {
    let (tally, seconds) = (&report.tally, report.seconds.max(1e-3));
    let (steady, away): (Vec<_>, Vec<_>) = evidence.nodes.iter().partition(|node| node.absences.is_empty());
    let counted = steady.iter().map(|node| node.rate(|it| it.requests)).sum::<f64>().abs();
    let (planned, puts_of_rmw) = (tally.planned() - tally.unsent, tally.ops[RMW].requests());
    let excused: u64 = away.iter().filter_map(|node| tally.nodes.get(&node.address)).map(|node| node.requests()).sum();
    let (sent, slack) = ((planned + puts_of_rmw) as f64 / seconds, COUNTS_APART_MAX + STALE_S / seconds);
    let answered = sent * tally.answered.saturating_sub(excused) as f64 / planned.max(1) as f64;
    let least = answered * (1.0 - slack);
    let most = (sent + (tally.retries + tally.hedges) as f64 / seconds) * (1.0 + slack);
    let is_whole = report.generators.iter().all(|it| it.share.count as usize <= report.generators.len());
    let of_them = if answered < sent * (1.0 - COUNTS_APART_MAX) { format!(", {}/s answered", short(answered)) } else { String::new() };
    let measured = format!("{}/s counted, {}/s sent{of_them}", short(counted), short(sent));
    let reason = if slack > 0.4 {
        Some("the nodes' counts need a run of 2 s".to_owned())
    } else if let Some(node) =
        steady.iter().find(|node| node.seconds() < seconds * WATCHED_MIN).or(away.first().filter(|_| steady.is_empty()))
    {
        Some(format!("{} has not told its counts: {}", node.address, node.trouble.as_deref().unwrap_or("it answered late")))
    } else if counted < least {
        Some(format!("the nodes got less than the generators sent in the same seconds ({measured})"))
    } else {
        (is_whole && counted > most).then(|| format!("the nodes had other clients, too ({measured})"))
    };
    Check::premise("nodes' counts", "those of the generators", measured, reason)
}

/// Whether the backlog is unusual at the end, and all through the last third of the run above that of the first third.
pub(crate) fn falls_behind(node: &Testimony) -> bool {
    let (backlogs, third) = (|| node.samples.iter().map(|it| it.backlog), node.samples.len().div_ceil(3));
    let early = backlogs().take(third).fold(0.0, f64::max);
    backlogs().next_back() > Some(BACKLOG_USUAL) && backlogs().rev().take(third).all(|late| late > early)
}

/// Work that is put off makes a run look better than the next one can be.
fn upkeep(report: &Report, evidence: &Evidence) -> Check {
    let (writes, hinted) = (report.tally.planned() - report.tally.ops[OpKind::Get as usize].requests(), evidence.rate(|it| it.hints));
    let is_steady = evidence.nodes.iter().all(|node| node.absences.is_empty());
    let reason = match evidence.nodes.iter().find(|node| falls_behind(node)) {
        Some(node) => Some(format!("the compactions of {} fell ever further behind, so this load cannot last", node.address)),
        None if is_steady && writes > 0 && hinted * report.seconds > writes as f64 * HINTED_MAX => {
            Some(format!("a replica fell behind by {} writes a second, so this load cannot last", short(hinted)))
        }
        None => None,
    };
    let backlog = evidence.nodes.iter().filter_map(|node| node.samples.last()).map(|it| it.backlog).fold(0.0, f64::max);
    let measured = format!("backlog {backlog:.1}, {:.1} MB/s written", evidence.rate(|it| it.background_written_bytes) / 1e6);
    Check::premise("background work", "keeps up", measured, reason)
}

/// Uniform gets find at most the memory's share of the data in memory. Half of the rest must have gone to the disk.
fn disk_reads(report: &Report, evidence: &Evidence) -> Option<Check> {
    let memory_bytes: Option<f64> = evidence.nodes.iter().map(|node| Some(node.equipment.memory_bytes).filter(|it| *it > 0.0)).sum();
    let (least, reads) = ((1.0 - memory_bytes? / report.premises.uniform_bytes) / 2.0, report.tally.reads() as f64 / report.seconds);
    let share = evidence.rate(|it| it.disk_reads) / reads;
    let reason = "too few reads reached the disk for so much data; an earlier run with the same --seed has filled the caches";
    let (bound, measured) = (format!("at least {least:.2} a get"), format!("{share:.2} a get"));
    (least > 0.0 && reads > 0.0).then(|| Check::premise("disk reads", &bound, measured, (share < least).then(|| reason.to_owned())))
}

/// Whether the second run has repeated the first one's load, and has lost a node and got it back within its counted time.
pub fn of_outage(steady: &Report, outage: &Report) -> Check {
    let (least_s, seconds) = (outage.seconds * OUTAGE_SHARE_MIN, outage.seconds);
    let absences = |evidence: &Evidence| -> Vec<(String, Absence)> {
        evidence.nodes.iter().flat_map(|node| node.absences.iter().map(|it| (node.address.clone(), *it))).collect()
    };
    let length_s = |it: &Absence| it.until_s.unwrap_or(seconds) - it.from_s;
    let longest = outage.evidence().into_iter().flat_map(absences).max_by(|(_, one), (_, other)| length_s(one).total_cmp(&length_s(other)));
    let is_seen_by_all = |address: &str| {
        let has_seen = |evidence| absences(evidence).iter().any(|(other, it)| other == address && length_s(it) >= least_s / 2.0);
        outage.generators.iter().all(|generator| generator.evidence.as_ref().is_some_and(has_seen))
    };
    let place = |report: &Report| report.evidence().map(|it| (it.cluster.clone(), it.terms.clone(), it.nodes.len()));
    let has_same_rate = match (steady.rate_wanted, outage.rate_wanted) {
        (Some(rate), Some(_)) => outage.offers(rate),
        (None, None) => outage.inflight_max() >= steady.inflight_max(),
        _ => false,
    };
    let reason = match &longest {
        _ if outage.phase != "load" || outage.workload != steady.workload => Some("the second run had another workload".to_owned()),
        _ if !has_same_rate => Some("the second run offered less load".to_owned()),
        _ if place(outage) != place(steady) => Some("the second run had another cluster, or other copies or levels".to_owned()),
        None => Some("no node was lost in the counted time of the second run".to_owned()),
        Some((node, it)) if it.from_s < STALE_S => Some(format!("{node} was lost before the counted time")),
        Some((node, it)) if length_s(it) < least_s => Some(format!("{node} was away for less than a tenth of the run")),
        Some((node, it)) if it.from_s + length_s(it) > seconds - least_s => {
            Some(format!("{node} was not back for the last tenth of the run"))
        }
        Some((node, _)) if !is_seen_by_all(node) => Some(format!("only some generators have lost {node}")),
        Some((node, _)) if outage.tally.nodes.get(node).is_none_or(|it| it.requests() == 0) => Some(format!("{node} got no request")),
        Some(_) => None,
    };
    let measured = longest.map(|(node, it)| format!("{node} from {:.1} s on, for {:.1} of {seconds:.0} s", it.from_s, length_s(&it)));
    Check::premise("outage", "a node is lost, and returns", measured.unwrap_or_else(|| "none".to_owned()), reason)
}
