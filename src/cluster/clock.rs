//! What time it is for a node, and whether it may give versions. Pure: a `Look` goes in, and the answers come out.
//!
//! A node goes by its wall clock, unless most other nodes show that it is wrong. It gives versions only below a *ceiling* that is on its
//! disk. So no version that a client was told is given twice, even if nothing was stored under it and the power failed.

use crate::gossip::clocks::Bounds;
use crate::topology::words;
use ringkv_base::limits::{CLOCK_SKEW_MS_MAX, GOSSIP_CLOCK_MS_MAX};
use ringkv_base::time::{HLC_COUNTER_BITS, Mono, WallMs, hlc_ms};
use std::time::Duration;

/// Gossip hears the others' clocks within a few milliseconds after the start. If it does not, nobody may be there.
const COMPARE_MAX: Duration = Duration::from_millis(500);
/// The ceiling lies so far ahead, and is renewed when less than half of that is left.
const CEILING_MS: u64 = 2 * (CLOCK_SKEW_MS_MAX + 500);

/// What the clocks of other nodes say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Others {
    /// The node is the only one of its cluster.
    None,
    Unheard,
    /// Only one is heard, and nothing has confirmed this node's own clock. If the two differ, either may be wrong.
    One(Bounds),
    /// Most of them are within these bounds.
    Most(Bounds),
}

/// All clocks at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Look {
    pub now: Mono,
    pub wall_ms: WallMs,
    pub others: Others,
}

impl Look {
    /// How far the wall clock is from the others, at least. It is negative if that is behind, and 0 if it may be right.
    pub fn lead_ms(self) -> i64 {
        match self.others {
            Others::One(bounds) | Others::Most(bounds) => bounds.lead_ms(self.now, self.wall_ms),
            Others::None | Others::Unheard => 0,
        }
    }

    fn is_off(self) -> bool {
        self.lead_ms().unsigned_abs() > CLOCK_SKEW_MS_MAX
    }

    /// One clock does not outvote another.
    pub fn is_disputed(self) -> bool {
        matches!(self.others, Others::One(_)) && self.is_off()
    }

    /// The wall clock, or where it is certainly wrong, what those of most other nodes show.
    pub fn time_ms(self) -> WallMs {
        if self.is_off() && !self.is_disputed() { self.wall_ms.saturating_add_signed(-self.lead_ms()) } else { self.wall_ms }
    }

    /// Whether `time_ms` is confirmed, or there is nobody who could.
    pub fn is_known(self) -> bool {
        self.others != Others::Unheard && !self.is_disputed()
    }

    /// Why the node gives no versions. A clock that is certainly behind does no harm, because `time_ms` stands in for it.
    pub fn why_not_stamp(self) -> Option<String> {
        if self.is_disputed() {
            return Some(words::clock_disputed(self.lead_ms()));
        }
        (self.lead_ms() > CLOCK_SKEW_MS_MAX as i64).then(|| words::clock_off(self.lead_ms()))
    }

    /// Why other nodes refuse new links of this one.
    pub fn why_refused(self) -> Option<String> {
        (self.lead_ms().unsigned_abs() > GOSSIP_CLOCK_MS_MAX).then(|| words::clock_off(self.lead_ms()))
    }
}

/// What a core remembers between its looks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock {
    /// Until then the first writes wait to hear a clock of another node.
    compared_by: Option<Mono>,
    /// The last time that was known.
    known: Option<(Mono, WallMs)>,
}

impl Clock {
    /// The time is known, or the node has waited for long enough.
    pub fn has_compared(&mut self, look: Look) -> bool {
        look.is_known() || look.now >= *self.compared_by.get_or_insert(look.now.plus(COMPARE_MAX))
    }

    /// Values that have expired by then may be reclaimed. While no clock is heard, the last known time runs on. The lead keeps this bound
    /// out of the way of a right clock until the next look.
    pub fn trusted_until(&mut self, look: Look) -> Option<WallMs> {
        if look.is_known() {
            self.known = Some((look.now, look.time_ms()));
        }
        self.known.map(|(then, time_ms)| time_ms + look.now.since(then).as_millis() as u64 + CLOCK_SKEW_MS_MAX)
    }
}

/// A core's hybrid logical clock, and its durable ceiling.
#[derive(Clone, Copy, Debug)]
pub struct Stamps {
    pub last: u64,
    pub ceiling: u64,
}

impl Stamps {
    /// Whether all that may be stamped at this time lies below the ceiling.
    #[inline]
    pub fn are_covered(self, time_ms: WallMs) -> bool {
        self.ceiling > self.last.max((time_ms + CLOCK_SKEW_MS_MAX) << HLC_COUNTER_BITS)
    }

    pub fn is_ceiling_due(self, time_ms: WallMs) -> bool {
        hlc_ms(self.ceiling).saturating_sub(self.stamping_ms(time_ms)) < CEILING_MS / 2 + CLOCK_SKEW_MS_MAX
    }

    pub fn next_ceiling(self, time_ms: WallMs) -> u64 {
        (self.stamping_ms(time_ms) + CEILING_MS) << HLC_COUNTER_BITS
    }

    /// Stamps go on from the hybrid clock, which may be ahead of the time by hours.
    fn stamping_ms(self, time_ms: WallMs) -> WallMs {
        hlc_ms(self.last).max(time_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RIGHT_MS: WallMs = 1_800_000_000_000;
    const HOUR_MS: u64 = 3_600_000;

    fn look(wall_ms: WallMs, others: fn(Bounds) -> Others) -> Look {
        Look { now: Mono(0), wall_ms, others: others(Bounds::of(Mono(0), RIGHT_MS)) }
    }

    #[test]
    fn most_clocks_correct_a_node_and_one_clock_only_stops_its_writes() {
        for wall_ms in [RIGHT_MS - HOUR_MS, RIGHT_MS + HOUR_MS] {
            let (outvoted, disputed) = (look(wall_ms, Others::Most), look(wall_ms, Others::One));
            assert_eq!((outvoted.time_ms(), outvoted.why_not_stamp().is_some()), (RIGHT_MS, wall_ms > RIGHT_MS));
            assert_eq!((disputed.time_ms(), disputed.why_not_stamp().is_some()), (wall_ms, true));
            assert_eq!(Clock::default().trusted_until(disputed), None, "nothing is reclaimed");
        }
        let confirmed = look(RIGHT_MS + 100, Others::One);
        assert_eq!((confirmed.is_known(), confirmed.why_not_stamp()), (true, None));
    }

    #[test]
    fn a_node_that_hears_nobody_waits_once_and_its_last_known_time_runs_on() {
        let (mut clock, later) = (Clock::default(), |ms: u64| Look { now: Mono(ms * 1_000_000), wall_ms: 5, others: Others::Unheard });
        assert_eq!([0, 499, 500].map(|ms| clock.has_compared(later(ms))), [false, false, true]);
        clock.trusted_until(look(RIGHT_MS, Others::Most));
        assert_eq!(clock.trusted_until(later(2_000)), Some(RIGHT_MS + 2_000 + CLOCK_SKEW_MS_MAX));
    }
}
