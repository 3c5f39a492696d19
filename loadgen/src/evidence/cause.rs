//! The likely cause of a missed bound, by the nodes' figures.

use super::checks::falls_behind;
use super::{Evidence, Testimony};
use crate::chart::{microseconds, short};
use crate::plan::OpKind;
use crate::report::Report;

/// Queues get long on cores that are busier than this.
const BUSY_MAX: f64 = 0.6;
/// This share of the requests sets the p99.
const TAIL: f64 = 0.01;

/// None: the nodes have told nothing.
pub fn of(report: &Report) -> Option<String> {
    let evidence = report.evidence()?;
    if let Some(node) = evidence.nodes.iter().find(|node| !node.absences.is_empty()) {
        return Some(format!("{} stopped answering after {:.1} s", node.address, node.absences[0].from_s));
    }
    let slowed = most(evidence, |node| node.rate(|it| it.writes_slowed))?;
    let (busiest, slowed_rate) = (most(evidence, Testimony::busy)?, slowed.rate(|it| it.writes_slowed));
    let cause = if slowed_rate > 0.0 {
        format!("compactions: {} writes a second waited for them at {}", short(slowed_rate), slowed.address)
    } else if busiest.busy() > BUSY_MAX {
        format!("the nodes' CPU: the cores of {} were busy {:.0} % of the time", busiest.address, busiest.busy() * 100.0)
    } else if let Some(node) = evidence.nodes.iter().find(|node| falls_behind(node)) {
        format!("compactions: they fell behind at {}", node.address)
    } else {
        format!("{}; no node's cores were busy over {:.0} % of the time", of_waits(report, evidence), (busiest.busy() * 100.0).ceil())
    };
    Some(cause)
}

fn most(evidence: &Evidence, figure: impl Fn(&Testimony) -> f64) -> Option<&Testimony> {
    evidence.nodes.iter().filter(|node| node.samples.len() > 1).max_by(|one, other| figure(one).total_cmp(&figure(other)))
}

/// What the requests have waited for, at nodes that had CPU to spare.
fn of_waits(report: &Report, evidence: &Evidence) -> String {
    let (gets, bound_us) = (&report.tally.ops[OpKind::Get as usize].latencies, report.bounds.max_p99_us);
    let inside_us = evidence.rate(|it| it.timed_s) * 1e6 / evidence.rate(|it| it.timed);
    let median_us = report.tally.kinds().map(|(_, op)| op.latencies.quantile_us(0.5)).fold(f64::MAX, f64::min);
    let outside_us = median_us - inside_us;
    let disk_reads = evidence.rate(|it| it.disk_reads) * report.seconds / report.tally.reads().max(1) as f64;
    let background_mb = evidence.rate(|it| it.background_read_bytes + it.background_written_bytes) / 1e6 / evidence.nodes.len() as f64;
    let beside = format!("beside {background_mb:.1} MB/s of background work at each node");
    let slow_us = bound_us.unwrap_or(report.p99_us() / 2.0);
    if outside_us > inside_us && outside_us > slow_us / 2.0 {
        format!(
            "the network: the median request took {}, and the mean one {} in its node",
            microseconds(median_us),
            microseconds(inside_us)
        )
    } else if gets.quantile_us(0.99) <= slow_us && report.p99_us() > slow_us {
        format!("durable writes: only writes were slow, {beside}")
    } else if disk_reads > TAIL {
        format!("disk reads: {disk_reads:.2} for each get, {beside}")
    } else {
        "pauses of the machines or of the network: the reads came from memory".to_owned()
    }
}
