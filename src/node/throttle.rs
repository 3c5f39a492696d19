//! Notices that the hypervisor or a control group keeps the node from running. Busy cores may then rest (`--rest-us`).

use ringkv_base::time::Mono;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// So much lost time between two looks reaches the p99.
const LOST_MIN: Duration = Duration::from_millis(10);
/// Rests end the throttling, so only doing without them shows whether they are still needed. That is tried after this time.
const HOLD: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct Throttle {
    /// The last look, and the time that was lost until then.
    last: Option<(Mono, Duration)>,
    until: Mono,
}

impl Throttle {
    /// Call this often. `lost` reads `host::throttled_time`.
    pub(super) fn is_on(&mut self, now: Mono, lost: impl FnOnce() -> Duration) -> bool {
        if self.last.is_none_or(|(at, _)| now.since(at) >= LOOK_EVERY) {
            let lost = lost();
            if self.last.replace((now, lost)).is_some_and(|(_, before)| lost >= before + LOST_MIN) {
                self.until = now.plus(HOLD);
            }
        }
        now < self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_throttling_counts() {
        let mut throttle = Throttle::default();
        let is_on = |(second, lost_ms)| throttle.is_on(Mono(0).plus(Duration::from_secs(second)), || Duration::from_millis(lost_ms));
        assert_eq!([(1, 900), (2, 905), (3, 930), (302, 930), (303, 930)].map(is_on), [false, false, true, true, false]);
    }
}
