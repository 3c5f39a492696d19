//! The rests of a core (`Io::set_rest`), and the share of its background tasks meanwhile.
//!
//! Background tasks are always ready, and would leave no time for rests. So they may run for half as long as the core has rested.

use ringkv_base::time::Mono;
use std::cell::Cell;
use std::time::Duration;

/// Background tasks wait at most so long. A core that is too busy to rest then gives them about their usual share.
const WAIT_MAX: Duration = Duration::from_millis(3);
/// After so many rests that have gathered no work, the core sleeps until work comes. Further rests would only wake it in vain.
const EMPTY_MAX: u32 = 2;

#[derive(Default)]
pub(crate) struct Rest {
    /// Zero while the core does not rest.
    pub length: Cell<Duration>,
    pub count: Cell<u64>,
    /// The rests since the core last worked.
    pub empty: Cell<u32>,
    /// When a background task last ran.
    background_at: Cell<Mono>,
    /// The time of background tasks that no rest has made up for.
    debt: Cell<Duration>,
}

impl Rest {
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        !self.length.get().is_zero()
    }

    /// Whether a core without work rests now. Waiting background tasks need rests to earn their share.
    pub(crate) fn is_due(&self, has_background: impl FnOnce() -> bool) -> bool {
        self.is_on() && (self.empty.get() < EMPTY_MAX || has_background())
    }

    /// Counts a rest, and returns its length.
    pub(crate) fn begin(&self) -> Duration {
        self.count.update(|count| count + 1);
        self.empty.update(|empty| empty.saturating_add(1));
        self.debt.update(|debt| debt.saturating_sub(self.length.get() / 2));
        self.length.get()
    }

    pub(crate) fn background_ran(&self, start: Mono, end: Mono) {
        let has_waited = start.since(self.background_at.replace(end)) >= WAIT_MAX;
        let before = if has_waited || !self.is_on() { Duration::ZERO } else { self.debt.get() };
        self.debt.set(before + end.since(start));
    }

    #[inline]
    pub(crate) fn background_waits(&self, now: Mono) -> bool {
        self.is_on() && self.debt.get() >= self.length.get() / 2 && now.since(self.background_at.get()) < WAIT_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_micros(200);

    /// How many of 960 steps go to background tasks. In the others the core rests, or serves requests.
    fn background_steps(length: Duration, is_idle: bool) -> u32 {
        let (rest, mut steps) = (Rest { length: length.into(), ..Rest::default() }, 0);
        for now in (0..960).map(|step| Mono(0).plus(step * STEP)) {
            if !rest.background_waits(now) {
                rest.background_ran(now, now.plus(STEP));
                steps += 1;
            } else if is_idle {
                rest.begin();
            }
        }
        steps
    }

    #[test]
    fn empty_rests_end_unless_background_tasks_wait() {
        let rest = Rest { length: STEP.into(), ..Rest::default() };
        for _ in 0..EMPTY_MAX {
            assert!(rest.is_due(|| false));
            rest.begin();
        }
        assert!(!rest.is_due(|| false) && rest.is_due(|| true));
    }

    #[test]
    fn background_tasks_leave_time_for_rests_and_never_starve() {
        assert_eq!(background_steps(Duration::ZERO, true), 960);
        assert_eq!(background_steps(STEP, true), 960 / 3);
        assert_eq!(background_steps(STEP, false), 960 / 16);
    }
}
