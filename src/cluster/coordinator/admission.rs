//! Tells how long a new request would wait, so that a core refuses at once what it cannot answer in time (rule O2).
//!
//! A busy core answers a request in a time that grows with the requests ahead of it. Each answer is a sample of that time for one request
//! ahead. The slow samples of a period count, because gets from memory overtake those from disk.
//!
//! The estimate rises only when several periods are slow, so that one pause of the machine refuses nothing. It falls slowly, because a core
//! with a short queue looks quicker than it is. It would else take a flood of requests again, and all of them would be late.

use ringkv_base::time::Mono;
use std::time::Duration;

/// So many requests are always taken. They keep the core busy, and give new samples.
const AHEAD_MIN: usize = 64;
const PERIOD: Duration = Duration::from_millis(20);
const PERIODS: usize = 3;
/// The estimate falls by at most 1 / this in a period.
const FALL_PART: u64 = 20;
/// A period keeps at most so many samples, at even distances. 1 / `SLOW_PART` of them may be slower than its slow sample.
const SAMPLES_MAX: usize = 256;
const SLOW_PART: usize = 10;
/// An older estimate says nothing about the load now.
const VALID: Duration = Duration::from_secs(1);
/// A request may be expected to take 1 / this of its time. With less, batches shrink and the core does less. With more, answers are late.
const TIME_PART: u32 = 2;
/// A request that has run into its deadline counts as so many times slower. Nobody knows how long it would have taken.
const LATE_FACTOR: u32 = 2;

/// Bugs that `cargo sim --overload` must find. They reach nodes only through `Io::planted`, so a serving node has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    AdmitsAll,
}

/// See the module.
#[derive(Debug, Default)]
pub struct Admission {
    began: Mono,
    /// The samples of the present period in nanoseconds. They are of each `1 << halvings`th one of its `answers`.
    samples: Vec<u64>,
    answers: usize,
    halvings: u32,
    /// The slow sample of each of the last periods.
    slow: [u64; PERIODS],
    estimate: u64,
}

impl Admission {
    /// A request has ended. When it began, `ahead` others were in flight. One that has not waited at all says nothing about the queues.
    #[inline]
    pub fn on_end(&mut self, now: Mono, took: Duration, ahead: usize, is_late: bool) {
        if took.is_zero() {
            return;
        }
        if now.since(self.began) >= PERIOD {
            self.end_period(now);
        }
        if self.answers.trailing_zeros() >= self.halvings {
            self.add((if is_late { took * LATE_FACTOR } else { took }).as_nanos() as u64 / ahead.max(AHEAD_MIN) as u64);
        }
        self.answers += 1;
    }

    fn add(&mut self, sample: u64) {
        if self.samples.len() == SAMPLES_MAX {
            (0..SAMPLES_MAX / 2).for_each(|at| self.samples[at] = self.samples[2 * at]);
            self.samples.truncate(SAMPLES_MAX / 2);
            self.halvings += 1;
        }
        self.samples.push(sample);
    }

    fn end_period(&mut self, now: Mono) {
        if self.samples.is_empty() || now.since(self.began) > VALID {
            (self.slow, self.estimate) = ([0; PERIODS], 0);
        } else {
            let rank = self.samples.len() - 1 - self.samples.len() / SLOW_PART;
            self.slow.rotate_right(1);
            self.slow[0] = *self.samples.select_nth_unstable(rank).1;
            self.estimate = self.slow.into_iter().fold(u64::MAX, u64::min).max(self.estimate - self.estimate / FALL_PART);
        }
        self.samples.clear();
        (self.began, self.answers, self.halvings) = (now, 0, 0);
    }

    /// How long a request behind `ahead` others would take. It is zero while the queue is short, or nothing is known.
    #[inline]
    pub fn expected(&self, now: Mono, ahead: usize) -> Duration {
        let is_known = ahead >= AHEAD_MIN && now.since(self.began) <= VALID;
        Duration::from_nanos(if is_known { self.estimate.saturating_mul(ahead as u64) } else { 0 })
    }
}

/// Whether a request is admitted that is `expected` to take so long.
#[inline]
pub fn is_in_time(now: Mono, expected: Duration, deadline: Mono) -> bool {
    expected.is_zero() || expected <= deadline.since(now) / TIME_PART
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    const DEADLINE: Duration = Duration::from_millis(100);
    const STEP: Duration = Duration::from_millis(1);

    /// A queue that serves 100 requests in a step. Each is followed by `quick` answers from memory, and `stuck` more never leave. Returns
    /// those in time and those refused in the last second.
    fn offer(rates: [usize; 2], quick: usize, stuck: usize) -> (usize, usize) {
        let (mut admission, mut queue, mut now) = (Admission::default(), VecDeque::<(Mono, usize)>::new(), Mono(0));
        let (mut in_time, mut refused) = (0, 0);
        for step in 0..4000 {
            now = now.plus(STEP);
            if step == 3000 {
                (in_time, refused) = (0, 0);
            }
            for (began, ahead) in queue.drain(..queue.len().min(100)) {
                admission.on_end(now, now.since(began), ahead, false);
                (0..quick).for_each(|_| admission.on_end(now, STEP / 10, ahead, false));
                in_time += usize::from(now.since(began) <= DEADLINE);
            }
            for _ in 0..rates[step / 2000] {
                let ahead = queue.len() + stuck;
                if is_in_time(now, admission.expected(now, ahead), now.plus(DEADLINE)) {
                    queue.push_back((now, ahead))
                } else {
                    refused += 1
                }
            }
        }
        (in_time, refused)
    }

    #[test]
    fn an_overloaded_queue_answers_at_its_full_rate_and_in_time_also_if_most_requests_overtake_it() {
        for (rate, quick) in [(101, 0), (200, 0), (500, 0), (5000, 0), (200, 4)] {
            assert_eq!(offer([rate, rate], quick, 0).0, 100_000, "at {rate}");
        }
    }

    #[test]
    fn nothing_is_refused_after_an_overload_or_beside_requests_that_are_stuck() {
        assert_eq!(offer([500, 90], 0, 0), (90_000, 0));
        assert_eq!(offer([90, 90], 0, 20_000), (90_000, 0));
    }

    #[test]
    fn only_lasting_slowness_refuses_requests_and_only_for_a_while() {
        let (mut admission, mut now) = (Admission::default(), Mono(0));
        for period in 0..=PERIODS {
            assert!(admission.expected(now, 10_000).is_zero(), "after {period} periods");
            now = now.plus(DEADLINE);
            admission.on_end(now, DEADLINE, AHEAD_MIN, false);
        }
        assert_eq!([AHEAD_MIN - 1, 2 * AHEAD_MIN].map(|ahead| admission.expected(now, ahead)), [Duration::ZERO, 2 * DEADLINE]);
        for _ in 0..2 * PERIODS {
            now = now.plus(PERIOD);
            admission.on_end(now, STEP, 0, false);
        }
        assert!((DEADLINE / 2..DEADLINE).contains(&admission.expected(now, AHEAD_MIN)), "a short queue does not open the gate at once");
        assert!(admission.expected(now.plus(2 * VALID), 10_000).is_zero());
    }
}
