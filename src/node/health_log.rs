//! Writes into the log why the node cannot serve, and when it serves again. It also passes on what the engines say about damage.

use super::figures::Figures;
use ringkv_base::time::Mono;
use ringkv_runtime::health::{Ailment, Cause};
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
}

impl HealthLog {
    pub(crate) fn look(&mut self, figures: &Figures, now: Mono, warn: &dyn Fn(&str)) {
        let (ailments, down) = (figures.ailments(now), figures.plan.registry.health.partitions_down());
        figures.plan.engine.care.iter().flat_map(|care| care.take_news()).for_each(|line| warn(&line));
        self.turn(now.since(figures.since), &ailments, warn);
        if ailments.is_empty() && self.has_outage == down.is_empty() {
            self.has_outage = !down.is_empty();
            match down.values().next() {
                Some(why) => warn(&format!("some keys are not served: {why}")),
                None => warn("all partitions are served again"),
            }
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
}
