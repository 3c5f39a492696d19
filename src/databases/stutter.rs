//! Whether a core stutters: it stands still again and again, but too briefly for an election. Pure.
//!
//! A *pause* is a timer that fires late although the core has hardly worked, as under swapping or a starved virtual CPU. Work is no pause,
//! since it would follow the leadership to any node.
//!
//! A leader that stutters gives way only if most replicas have paused much less, or are away. So leaders stay if most nodes are slow.
//! The core gets no leadership back for a while, and that time doubles with each relapse.

use ringkv_base::time::Mono;
use std::collections::VecDeque;
use std::time::Duration;

/// The period of the timer. Each core of a cluster wakes this often anyway.
pub(crate) const TICK: Duration = Duration::from_millis(25);
/// A shorter delay is no pause, and a longer one counts only this much.
const PAUSE_MIN: Duration = Duration::from_millis(40);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// A delay is work if the core was on a CPU for more than 1 / this of it.
const WORK_PART: u32 = 10;
/// A core stutters if it has so many long pauses within the window.
const LONG_PAUSES: usize = 3;
const LONG: Duration = Duration::from_millis(100);
const WINDOW: Duration = Duration::from_secs(20);
/// By then the followers have reported a pause that they shared with their leader.
const REPORTED_AFTER: Duration = Duration::from_millis(750);
/// A successor has paused for at most 1 / this of its leader's time.
const STEADIER_TIMES: u32 = 4;
/// The longest wait for a core to count as steady. Relapses are forgotten after it has been steady for as long.
const PROBATION_MAX: Duration = Duration::from_secs(640);

/// What a core knows of its recent pauses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Steadiness {
    /// The sum of the pauses in the window.
    pub(crate) paused: Duration,
    /// Set while it stutters: the most that a successor may have paused.
    pub(crate) gives_way_below: Option<Duration>,
    /// It stutters, or has not been steady for long enough since.
    pub(crate) is_on_probation: bool,
}

/// The pauses of one core. Call `on_tick` every `TICK`.
#[derive(Default)]
pub(crate) struct Pauses {
    /// The clock and the core's CPU time at the last tick.
    last: Option<(Mono, Duration)>,
    /// End and length of each pause in the window.
    recent: VecDeque<(Mono, Duration)>,
    probation: Duration,
    steady_from: Mono,
}

impl Pauses {
    pub(crate) fn on_tick(&mut self, now: Mono, cpu_time: Duration) -> Steadiness {
        let (then, cpu_then) = self.last.replace((now, cpu_time)).unwrap_or((now, cpu_time));
        self.recent.retain(|(at, _)| now.since(*at) <= WINDOW);
        let delay = now.since(then).saturating_sub(TICK);
        if delay >= PAUSE_MIN && cpu_time.saturating_sub(cpu_then) <= TICK + delay / WORK_PART {
            self.recent.push_back((now, delay.min(PAUSE_MAX)));
            if delay >= LONG && stutters(self.older_than(Duration::ZERO, now)) {
                self.extend_probation(now);
            }
        }
        let reported = || self.older_than(REPORTED_AFTER, now);
        Steadiness {
            paused: self.older_than(Duration::ZERO, now).sum(),
            gives_way_below: stutters(reported()).then(|| reported().sum::<Duration>() / STEADIER_TIMES),
            is_on_probation: now < self.steady_from,
        }
    }

    fn older_than(&self, age: Duration, now: Mono) -> impl Iterator<Item = Duration> {
        self.recent.iter().filter(move |(at, _)| now.since(*at) >= age).map(|(_, pause)| *pause)
    }

    fn extend_probation(&mut self, now: Mono) {
        if now >= self.steady_from {
            let is_relapse = now.since(self.steady_from) < PROBATION_MAX;
            self.probation = if is_relapse { (2 * self.probation).clamp(WINDOW, PROBATION_MAX) } else { WINDOW };
        }
        self.steady_from = now.plus(self.probation);
    }
}

fn stutters(pauses: impl Iterator<Item = Duration>) -> bool {
    pauses.filter(|pause| *pause >= LONG).count() >= LONG_PAUSES
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tick(pauses: &mut Pauses, late_ms: u64, cpu_ms: u64) -> Steadiness {
        let (then, cpu_time) = pauses.last.unwrap_or_default();
        pauses.on_tick(then.plus(TICK + Duration::from_millis(late_ms)), cpu_time + Duration::from_millis(cpu_ms))
    }

    fn calm(pauses: &mut Pauses, seconds: u64) -> Steadiness {
        (0..40 * seconds).fold(Steadiness::default(), |_, _| tick(pauses, 0, 0))
    }

    /// So many delays, each followed by a calm second.
    fn suffer(pauses: &mut Pauses, times: usize, late_ms: u64, cpu_ms: u64) -> Steadiness {
        (0..times).fold(calm(pauses, 1), |_, _| {
            tick(pauses, late_ms, cpu_ms);
            calm(pauses, 1)
        })
    }

    #[test]
    fn only_repeated_long_pauses_without_work_are_a_stutter() {
        for (what, times, late_ms, cpu_ms, is_stutter) in [
            ("an idle core is stopped", 3, 300, 0, true),
            ("a busy core is stopped", 3, 300, 25, true),
            ("two freezes", 2, 5_000, 0, false),
            ("a CPU quota", 30, 75, 25, false),
            ("a long script", 30, 300, 325, false),
            ("a long script on a shared CPU", 30, 900, 200, false),
        ] {
            let found = suffer(&mut Pauses::default(), times, late_ms, cpu_ms);
            assert_eq!((found.gives_way_below.is_some(), found.is_on_probation), (is_stutter, is_stutter), "{what}");
        }
    }

    #[test]
    fn probation_doubles_with_each_relapse_and_is_forgotten() {
        let mut pauses = Pauses::default();
        for (steady_s, probation_s) in [(0, 20), (5, 40), (100, 80), (700, 20)] {
            calm(&mut pauses, steady_s);
            suffer(&mut pauses, 5, 300, 0);
            assert_eq!((2..).find(|_| !calm(&mut pauses, 1).is_on_probation), Some(probation_s));
        }
    }
}
