//! The health of a node, and the pace of answers by which it is judged.
//!
//! A node is *down* from a missed ping or a failed connect until its next sign of life. It is *avoided* for a while after it was slow, and
//! for twice as long each time. So a node that stutters gets hardly any request that another replica can serve.
//! If many nodes are slow, the cause is load. Avoiding them would only make the load uneven.
//! Hedging follows Dean and Barroso, "The Tail at Scale" (2013). The estimate of latency follows RFC 6298.

use ringkv_base::time::Mono;
use std::time::Duration;

const LATE_MIN: Duration = Duration::from_millis(5);
const AVOID_MIN: Duration = Duration::from_millis(500);
const AVOID_DOUBLINGS_MAX: u32 = 4;
/// A node that serves well for this long starts again at `AVOID_MIN`.
const RECOVERED_AFTER: Duration = Duration::from_secs(3);
/// So many requests pay for one hedge.
const HEDGE_COST: i32 = 100;
const CREDIT_MAX: i32 = 100 * HEDGE_COST;
/// Requests at a silent node may borrow this much, so that a new client fails over at once, too.
const DEBT_MAX: i32 = 32 * HEDGE_COST;
/// So many requests pay for one retry after `Overloaded`. A burst may use what was saved.
const OVERLOAD_COST: u32 = 5;
const OVERLOAD_CREDIT_MAX: u32 = 4096 * OVERLOAD_COST;

#[derive(Debug, Default)]
pub(super) struct Health {
    pub is_down: bool,
    /// Connects that failed in a row.
    pub failures: u32,
    /// The end of the backoff after the last of them.
    pub dial_at: Mono,
    /// Until then it counts as recently slow, whether it is avoided or not.
    pub recovered_at: Mono,
    avoided_until: Mono,
    doublings: u32,
}

impl Health {
    pub(super) fn is_avoided(&self, now: Mono) -> bool {
        now < self.avoided_until
    }

    pub(super) fn was_slow(&self, now: Mono) -> bool {
        now < self.recovered_at && !self.is_down
    }

    pub(super) fn note_slow(&mut self, now: Mono, is_load: bool) {
        self.recovered_at = now.plus(RECOVERED_AFTER);
        if !is_load {
            self.avoid(now);
        }
    }

    /// Load explains a first slowness. A node that was slow again and again stays avoided.
    pub(super) fn excuse(&mut self) {
        if self.doublings == 0 {
            self.avoided_until = Mono(0);
        }
    }

    /// Requests that are slow together count once.
    pub(super) fn avoid(&mut self, now: Mono) {
        if !self.is_avoided(now) {
            let is_relapse = self.avoided_until > Mono(0) && now.since(self.avoided_until) < RECOVERED_AFTER;
            self.doublings = if is_relapse { (self.doublings + 1).min(AVOID_DOUBLINGS_MAX) } else { 0 };
        }
        self.avoided_until = now.plus(AVOID_MIN * (1 << self.doublings));
    }
}

/// The usual latency of small reads, and the budget of extra requests.
#[derive(Debug)]
pub(super) struct Pace {
    mean_ns: u64,
    deviation_ns: u64,
    /// When the last late answer came.
    raised_at: Mono,
    credit: i32,
    overload_credit: u32,
}

impl Default for Pace {
    fn default() -> Pace {
        Pace { mean_ns: 0, deviation_ns: 0, raised_at: Mono(0), credit: 2 * HEDGE_COST, overload_credit: OVERLOAD_CREDIT_MAX }
    }
}

impl Pace {
    /// A small read is late after this time.
    pub(super) fn late(&self) -> Duration {
        Duration::from_nanos(self.late_ns())
    }

    fn late_ns(&self) -> u64 {
        (2 * self.mean_ns + 4 * self.deviation_ns).max(LATE_MIN.as_nanos() as u64)
    }

    /// One pause delays many answers. Only the first counts, and only up to a bound, so that the next pause is still noticed.
    pub(super) fn note_answer(&mut self, sent_at: Mono, now: Mono) {
        let (took, late) = (now.0.saturating_sub(sent_at.0), self.late_ns());
        if took > late {
            if sent_at < self.raised_at {
                return;
            }
            self.raised_at = now;
        }
        let took = took.min(late);
        self.deviation_ns = (3 * self.deviation_ns + took.abs_diff(self.mean_ns)) / 4;
        self.mean_ns = (7 * self.mean_ns + took) / 8;
    }

    pub(super) fn note_request(&mut self) {
        self.credit = (self.credit + 1).min(CREDIT_MAX);
        self.overload_credit = (self.overload_credit + 1).min(OVERLOAD_CREDIT_MAX);
    }

    /// Pays for a retry after `Overloaded`. Without a budget, retries would triple the load just when it is too high.
    pub(super) fn pay_for_overload(&mut self) -> bool {
        self.overload_credit.checked_sub(OVERLOAD_COST).map(|left| self.overload_credit = left).is_some()
    }

    pub(super) fn may_hedge(&self) -> bool {
        self.credit >= HEDGE_COST
    }

    pub(super) fn may_fail_over(&self, requests: usize) -> bool {
        ((self.credit + DEBT_MAX) / HEDGE_COST) as usize >= requests
    }

    pub(super) fn note_hedge(&mut self) {
        self.credit = (self.credit - HEDGE_COST).max(-DEBT_MAX);
    }

    /// No other retry is refused, since its request would fail. It uses up the credit for hedges.
    pub(super) fn note_retry(&mut self) {
        self.credit -= self.credit.clamp(0, HEDGE_COST);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lasting_overload_gets_a_retry_for_one_request_in_five() {
        let mut pace = Pace::default();
        let mut retries = |requests| {
            let retried = |_: &usize| {
                pace.note_request();
                pace.pay_for_overload()
            };
            (0..requests).filter(retried).count()
        };
        assert_eq!(retries(4096), 4096);
        retries(10_000);
        assert_eq!(retries(10_000), 2000);
    }
}
