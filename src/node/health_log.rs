//! Writes into the log why the node cannot serve, and when it serves again. It names each thread that stops or hangs, and other nodes that
//! go down (`members`). It also passes on what the engines say about damage.

mod members;

use super::figures::Figures;
use members::MemberLog;
use ringkv_base::time::Mono;
use ringkv_peers::bridge::group_at;
use ringkv_runtime::health::{Ailment, Cause};
use std::collections::BTreeSet;
use std::time::Duration;

/// Every node of a cluster starts without a majority and without a leader. That is news only if it lasts this long.
const START_MAX: Duration = Duration::from_secs(10);

/// Call `look` often.
#[derive(Default)]
pub(crate) struct HealthLog {
    has_served: bool,
    /// The causes that were told since the node last served. Each is told once.
    told: Vec<Cause>,
    /// Whether it was told that some partitions are down.
    has_outage: bool,
    /// The threads that were told to have stopped, and to hang.
    stopped: BTreeSet<u16>,
    hung: BTreeSet<u16>,
    members: MemberLog,
}

impl HealthLog {
    pub(crate) fn look(&mut self, figures: &Figures, now: Mono, warn: &dyn Fn(&str)) {
        let (ailments, down) = (figures.ailments(now), figures.plan.registry.health.partitions_down());
        figures.plan.engine.care.iter().flat_map(|care| care.take_news()).for_each(|line| warn(&line));
        if ailments.iter().all(|ailment| ailment.cause != Cause::Stopping) {
            let registry = &figures.plan.registry;
            self.look_at_threads(registry.stopped_threads(), registry.health.hung_threads(now), warn);
            if let Some((cluster, members)) = figures.plan.cluster.as_ref().zip(registry.health.members()) {
                self.members.look(&members, cluster.node, now, warn);
            }
        }
        self.turn(now.since(figures.since), &ailments, warn);
        if ailments.is_empty() && self.has_outage == down.is_empty() {
            self.has_outage = !down.is_empty();
            match down.values().next() {
                Some(why) => warn(&format!("some keys are not served: {why}")),
                None => warn("all partitions are served again"),
            }
        }
    }

    /// Takes the cores and replicas that have stopped and those that hang, each with a sentence that names it and the cause.
    fn look_at_threads(&mut self, stopped: Vec<(u16, String)>, hung: Vec<(u16, String)>, warn: &dyn Fn(&str)) {
        let is_core = |thread: u16| group_at(thread).is_none();
        // A replica logs its own end.
        for (_, why) in stopped.iter().filter(|(thread, _)| is_core(*thread) && self.stopped.insert(*thread)) {
            warn(&format!("unhealthy: {why}"));
        }
        // Replicas hang with their core, so its line stands for them.
        let has_core = hung.iter().any(|(thread, _)| is_core(*thread));
        for (_, why) in hung.iter().filter(|(thread, _)| !self.hung.contains(thread) && (is_core(*thread) || !has_core)) {
            warn(&format!("unhealthy: {why}"));
        }
        self.hung = hung.iter().map(|(thread, _)| *thread).collect();
        if !hung.is_empty() && !self.told.contains(&Cause::DiskHangs) {
            self.told.push(Cause::DiskHangs);
        }
    }

    fn turn(&mut self, uptime: Duration, ailments: &[Ailment], warn: &dyn Fn(&str)) {
        if ailments.is_empty() {
            self.has_served = true;
            if !std::mem::take(&mut self.told).is_empty() {
                warn("this node is healthy");
            }
        }
        if !self.has_served && uptime < START_MAX || ailments.iter().any(|ailment| ailment.cause == Cause::Stopping) {
            return;
        }
        for Ailment { cause, why } in ailments.iter().filter(|ailment| ailment.cause.remedy().is_some()) {
            if !self.told.contains(cause) {
                self.told.push(*cause);
                warn(&format!("unhealthy: {why}"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    #[test]
    fn each_cause_is_told_once_and_an_ordinary_start_is_not() {
        let said = |turns: &[(u64, &[Cause])]| {
            let (mut log, lines) = (HealthLog::default(), RefCell::new(Vec::new()));
            for (seconds, causes) in turns {
                let ailments: Vec<_> = causes.iter().map(|cause| Ailment { cause: *cause, why: format!("{cause:?}") }).collect();
                log.turn(Duration::from_secs(*seconds), &ailments, &|line| lines.borrow_mut().push(line.to_owned()));
            }
            lines.into_inner()
        };
        let (cut, both) = (&[Cause::CutOff][..], &[Cause::CutOff, Cause::Databases][..]);
        assert_eq!(said(&[(0, both), (1, &[]), (2, &[Cause::Stopping, Cause::Databases])]), [""; 0]);
        assert_eq!(said(&[(0, cut), (11, cut), (12, cut)]), ["unhealthy: CutOff"]);
        assert_eq!(said(&[(0, &[]), (1, cut), (2, both), (3, &[])]), ["unhealthy: CutOff", "unhealthy: Databases", "this node is healthy"]);
    }

    #[test]
    fn each_core_that_stops_or_hangs_is_told_once() {
        let (mut log, replica) = (HealthLog::default(), ringkv_peers::bridge::endpoint_of(ringkv_cluster::groups::FIRST));
        let mut said = |stopped: &[u16], hung: &[u16]| {
            let named = |threads: &[u16], what: &str| Vec::from_iter(threads.iter().map(|thread| (*thread, format!("{thread} {what}"))));
            let lines = RefCell::new(Vec::new());
            log.look_at_threads(named(stopped, "stopped"), named(hung, "hangs"), &|line| lines.borrow_mut().push(line.to_owned()));
            lines.into_inner()
        };
        assert_eq!(said(&[1, replica], &[0, replica]), ["unhealthy: 1 stopped", "unhealthy: 0 hangs"]);
        assert_eq!(said(&[1, 3], &[0, 2]), ["unhealthy: 3 stopped", "unhealthy: 2 hangs"]);
        assert_eq!(said(&[1, 3], &[replica]), [format!("unhealthy: {replica} hangs")]);
        assert_eq!(said(&[1, 3], &[0]), ["unhealthy: 0 hangs"]);
    }
}
