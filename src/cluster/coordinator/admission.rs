//! Tells how long a new request would wait, so that a core refuses at once what it cannot answer in time (rule O2).
//!
//! A busy core answers a request in a time that grows with the requests ahead of it. Each answer is a sample of that time for one request
//! ahead. The least sample of a short period counts, because requests that wait for a silent replica delay no others.

use ringkv_base::time::Mono;
use std::time::Duration;

/// So many requests are always taken. They keep the core busy, and give new samples.
const AHEAD_MIN: usize = 512;
const PERIOD: Duration = Duration::from_millis(20);
/// An older estimate may come from a pause of the machine.
const VALID: Duration = Duration::from_secs(1);
/// A request may be expected to take 1 / this of its time. The samples are of the quickest gets, and a put has two rounds and a sync.
const TIME_PART: u32 = 4;

/// See the module.
#[derive(Debug, Default)]
pub struct Admission {
    /// The start of the present period, and its least sample.
    period: Option<(Mono, Duration)>,
    /// The end of the last period, and its least sample.
    estimate: (Mono, Duration),
}

impl Admission {
    /// A request has ended. When it began, `ahead` others were in flight. One that has not waited at all says nothing about the queues.
    pub fn on_answer(&mut self, now: Mono, took: Duration, ahead: usize) {
        if took.is_zero() {
            return;
        }
        let sample = Duration::from_nanos(took.as_nanos() as u64 / ahead.max(AHEAD_MIN) as u64);
        match &mut self.period {
            Some((began, least)) if now.since(*began) < PERIOD => *least = sample.min(*least),
            period => {
                if let Some((began, least)) = period.replace((now, sample)) {
                    self.estimate = (began.plus(PERIOD), least.min(sample));
                }
            }
        }
    }

    /// Whether a request behind `ahead` others would be answered before its deadline.
    #[inline]
    pub fn is_in_time(&self, now: Mono, ahead: usize, deadline: Mono) -> bool {
        let (since, each) = self.estimate;
        ahead < AHEAD_MIN || now.since(since) > VALID || each.saturating_mul(ahead as u32) <= deadline.since(now) / TIME_PART
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    const DEADLINE: Duration = Duration::from_millis(100);
    const STEP: Duration = Duration::from_millis(1);

    /// A queue that serves 100 requests in a step. `stuck` more never leave it. Returns those in time and those refused in the last second.
    fn offer(rates: [usize; 2], stuck: usize) -> (usize, usize) {
        let (mut admission, mut queue, mut now) = (Admission::default(), VecDeque::<(Mono, usize)>::new(), Mono(0));
        let (mut in_time, mut refused) = (0, 0);
        for step in 0..4000 {
            now = now.plus(STEP);
            if step == 3000 {
                (in_time, refused) = (0, 0);
            }
            for (began, ahead) in queue.drain(..queue.len().min(100)) {
                admission.on_answer(now, now.since(began), ahead);
                in_time += usize::from(now.since(began) <= DEADLINE);
            }
            if stuck > 0 {
                admission.on_answer(now, 10 * DEADLINE, stuck);
            }
            for _ in 0..rates[step / 2000] {
                let ahead = queue.len() + stuck;
                if admission.is_in_time(now, ahead, now.plus(DEADLINE)) { queue.push_back((now, ahead)) } else { refused += 1 }
            }
        }
        (in_time, refused)
    }

    #[test]
    fn an_overloaded_queue_answers_at_its_full_rate_and_in_time() {
        for rate in [101, 200, 500, 5000] {
            assert_eq!(offer([rate, rate], 0).0, 100_000, "at {rate}");
        }
    }

    #[test]
    fn nothing_is_refused_after_an_overload_or_beside_requests_that_are_stuck() {
        assert_eq!(offer([500, 90], 0), (90_000, 0));
        assert_eq!(offer([90, 90], 20_000), (90_000, 0));
    }

    #[test]
    fn the_estimate_of_a_pause_runs_out() {
        let (mut admission, pause) = (Admission::default(), Duration::from_secs(5));
        [Mono(0), Mono(0).plus(PERIOD)].into_iter().for_each(|now| admission.on_answer(now, pause, 1));
        let is_in_time = |now: Mono, ahead| admission.is_in_time(now, ahead, now.plus(DEADLINE));
        assert!(is_in_time(Mono(0).plus(PERIOD), AHEAD_MIN - 1) && !is_in_time(Mono(0).plus(PERIOD), AHEAD_MIN));
        assert!(is_in_time(Mono(0).plus(2 * VALID), 10_000));
    }
}
