//! How one generator has fared, and whether it was itself the limit of the run.

use crate::evidence::Evidence;
use crate::share::Share;
use serde::{Deserialize, Serialize};

/// Without bounds, lateness above this at p99 makes the latencies the generator's own.
const LATENESS_US_MAX: f64 = 1000.0;
/// With bounds, this much does so whatever they allow.
const BOUNDED_LATENESS_US_MAX: f64 = 100_000.0;
/// Less does so, too, from here on, where it is half of the latency or more.
const LATENESS_US_NOTED: f64 = 100.0;
/// Lateness below this share of the bound on latency does not matter.
const BOUND_SHARE_NOTED: f64 = 0.1;
/// A thread that is busier than this has no room left.
const SATURATION_MAX: f64 = 0.9;
/// One that is also late takes turns with the server, and both wait for each other.
const LATE_SATURATION_MAX: f64 = 0.5;
/// A server that lets so many requests queue up is the limit itself.
const INFLIGHT_AMPLE: u64 = 1024;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Generator {
    pub host: String,
    pub machine: String,
    pub share: Share,
    /// The number in its values.
    pub run: u32,
    /// Of its keys and arrivals. Earlier releases do not tell it.
    pub seed: Option<String>,
    /// The counted time, in milliseconds since 1970.
    pub counted_unix_ms: (u64, u64),
    pub is_open_loop: bool,
    pub rate_reached: f64,
    pub fell_behind: bool,
    pub p99_us: f64,
    pub lateness_p99_us: f64,
    /// The highest share of time in which a thread had work, whether it had a CPU or not.
    pub saturation: f64,
    pub inflight_max: u64,
    /// The share of requests that waited because `inflight_max` were in flight.
    pub held_back: f64,
    /// None: it has not asked the nodes.
    pub evidence: Option<Evidence>,
}

impl Generator {
    /// Why the generator rather than the server may set the figures. `bound_us` is the run's tightest bound on latency.
    pub fn limit(&self, bound_us: Option<f64>) -> Option<String> {
        let late_us = self.lateness_p99_us;
        let (noted_us, max_us) = bound_us.map_or((0.0, LATENESS_US_MAX), |bound| (bound * BOUND_SHARE_NOTED, BOUNDED_LATENESS_US_MAX));
        let is_behind = self.fell_behind || self.held_back > 0.5;
        let saturation_max = if self.is_open_loop && late_us > LATENESS_US_MAX { LATE_SATURATION_MAX } else { SATURATION_MAX };
        if self.is_open_loop && late_us > noted_us.max(LATENESS_US_NOTED).max(self.p99_us / 2.0).min(max_us) {
            Some(format!("was late: {late_us:.0} µs at p99; give it more --cores or a lower --rate"))
        } else if self.saturation > saturation_max && (is_behind || !self.is_open_loop) {
            Some(format!("was busy {:.0} % of the time; give it more --cores", self.saturation * 100.0))
        } else if self.is_open_loop && is_behind && self.held_back > 0.01 && self.inflight_max < INFLIGHT_AMPLE {
            Some(format!("held {:.0} % of the requests back; raise --conns or --pipeline", self.held_back * 100.0))
        } else {
            None
        }
    }

    /// The counted time by the nodes' clocks, if they have told it.
    pub fn counted_at_nodes(&self) -> Option<(u64, u64)> {
        let from_ms = self.evidence.as_ref()?.counted_from_unix_ms()?;
        Some((from_ms, from_ms + self.counted_unix_ms.1.saturating_sub(self.counted_unix_ms.0)))
    }

    pub fn name(&self) -> String {
        format!("{} on {}", self.share, self.host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lateness_counts_against_the_latency_and_its_bound() {
        for (lateness_p99_us, p99_us, bound_us, is_limit) in [
            (50.0, 60.0, Some(100.0), false),
            (400.0, 600.0, Some(1000.0), true),
            (400.0, 600.0, Some(50_000.0), false),
            (2000.0, 30_000.0, Some(1000.0), false),
            (2000.0, 30_000.0, None, true),
            (200_000.0, 900_000.0, Some(60e6), true),
        ] {
            let generator = Generator { is_open_loop: true, lateness_p99_us, p99_us, ..Generator::default() };
            assert_eq!(generator.limit(bound_us).is_some(), is_limit, "{generator:?} {bound_us:?}");
        }
    }

    #[test]
    fn a_backlog_is_the_generators_fault_only_without_cpu_or_room() {
        let behind = Generator { is_open_loop: true, fell_behind: true, held_back: 0.9, inflight_max: 1024, ..Generator::default() };
        assert_eq!(behind.limit(None), None);
        assert!(Generator { saturation: 0.97, ..behind.clone() }.limit(None).unwrap().contains("busy 97 %"));
        assert!(Generator { inflight_max: 4, ..behind }.limit(None).unwrap().contains("--pipeline"));
        let busy = Generator { saturation: 0.97, ..Generator::default() };
        assert!(busy.limit(None).is_some());
        assert_eq!(Generator { is_open_loop: true, ..busy }.limit(None), None, "an open loop may be busy and on time");
    }
}
