//! Decides whether a throttled core *rests*: it sleeps for a fixed time whenever it runs out of work, and no request wakes it. Pure.
//!
//! A core that is woken for each request uses a whole CPU at a fraction of its capacity, because the hypervisor polls during short sleeps.
//! Under a CPU quota the machine is then stopped for milliseconds in each period. Rests keep it within the quota. They raise the median
//! and cut the tail.
//!
//! Clients that send only after an answer get slower with rests. So the core compares the rate of requests with and without them, and
//! tries ever less often while they lower it.

use std::time::Duration;

/// The usual period of a CPU quota.
pub const WINDOW: Duration = Duration::from_millis(100);
/// With fewer requests in a window, the core sleeps long enough by itself.
const REQUESTS_MIN: u64 = 700;
/// Rests may lower the rate by 1 / this. A smaller change is noise.
const LOST_PART: u64 = 16;
/// A stall moves requests into the next window. So rests end only when 1 / this of a window's requests are missing beyond that.
const MISSING_PART: u64 = 4;
/// After so many windows with rests, one without them measures the rate again.
const RESTING_WINDOWS: u32 = 50;
/// The most windows between two tries.
const PAUSE_MAX: u32 = 128;

/// The core calls `after_window` once for each `WINDOW`.
#[derive(Default)]
pub struct Rests {
    /// While the core rests: the requests of a window without rests, and the windows until the next such one.
    resting: Option<(u64, u32)>,
    missing: u64,
    /// The requests of the last window.
    last: u64,
    /// The windows until the next try, and the length of the last pause.
    pause_left: u32,
    pause: u32,
}

impl Rests {
    /// Returns whether the core rests in the next window.
    pub fn after_window(&mut self, requests: u64, is_throttled: bool) -> bool {
        let last = std::mem::replace(&mut self.last, requests);
        if !is_throttled || requests.max(last) < REQUESTS_MIN {
            *self = Rests { last: requests, ..Rests::default() };
            return false;
        }
        self.missing = self.resting.map_or(0, |(without, _)| (self.missing + without - without / LOST_PART).saturating_sub(requests));
        match self.resting.take() {
            Some((without, _)) if self.missing > without / MISSING_PART => {
                self.pause = (4 * self.pause).clamp(1, PAUSE_MAX);
                self.pause_left = self.pause;
            }
            Some((_, 0)) => self.pause = 0,
            Some((without, left)) => self.resting = Some((without, left - 1)),
            None if self.pause_left > 0 => self.pause_left -= 1,
            // The rate must be steady, or there is nothing to compare with.
            None if requests.abs_diff(last) > 2 * requests / LOST_PART => {}
            None => self.resting = Some((requests.midpoint(last), RESTING_WINDOWS)),
        }
        self.resting.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;

    /// How many of 1,000 windows have rests, if clients send so many requests without and with them, give or take 4 %.
    fn resting_windows(rests: &mut Rests, [without, with]: [u64; 2], is_throttled: bool) -> usize {
        let (mut prng, mut is_resting) = (Prng::new(1), rests.resting.is_some());
        let window = |_: &u32| {
            is_resting = rests.after_window(if is_resting { with } else { without } * prng.between(96, 104) / 100, is_throttled);
            is_resting
        };
        (0..1000).filter(window).count()
    }

    #[test]
    fn only_a_busy_throttled_core_rests() {
        assert!(resting_windows(&mut Rests::default(), [5_000; 2], true) > 950);
        assert_eq!(resting_windows(&mut Rests::default(), [5_000; 2], false), 0);
        assert_eq!(resting_windows(&mut Rests::default(), [300; 2], true), 0);
    }

    #[test]
    fn clients_that_wait_for_their_answers_seldom_meet_rests() {
        for rates in [[3_000, 350], [20_000, 16_000]] {
            assert!(resting_windows(&mut Rests::default(), rates, true) < 35, "{rates:?}");
        }
    }

    #[test]
    fn rests_end_when_such_a_client_comes_and_begin_again_when_it_goes() {
        let mut rests = Rests::default();
        resting_windows(&mut rests, [5_000; 2], true);
        assert!(resting_windows(&mut rests, [8_000, 5_350], true) < 80);
        assert!(resting_windows(&mut rests, [5_000; 2], true) > 800);
    }
}
