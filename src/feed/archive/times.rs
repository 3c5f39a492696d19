//! Rule F13: where a time lies in the log.
//!
//! Stamps never fall, so they stay ahead after a clock was ahead. The log also has the source's wall clock: at the end of each segment, and
//! in each change. That clock *crosses* a time where it first shows a later one. If it was set back, it may cross a time twice. One of the
//! two may be a leap of the same size as that step, and then the other one is meant. Otherwise nobody can tell. A pause of
//! the archiver looks like a leap too, so the step must have only one.

use super::goal::{Log, Miss, first_segment};
use super::{Header, SILENCE_MS, Segment};
use crate::change::Change;
use crate::id::Id;
use ringkv_base::time::WallMs;

/// Times that go back by no more than this are the skew between nodes.
pub(super) const SKEW_MS: u64 = 2_000;
/// A short step casts doubt on the times that lie this near to it.
const NEAR_MS: u64 = 3_600_000;
/// A larger step that is pruned casts no doubt. Otherwise a clock that was years ahead would spoil all those years.
const PRUNED_STEP_MS_MAX: u64 = 86_400_000;

/// When a change ran. That is the time of its id, unless stamps were ahead of the clock.
pub fn time_of(id: Id, change: Change<'_>) -> WallMs {
    change.effects().map(|effect| effect.now_ms).max().filter(|ran_ms| ran_ms + SKEW_MS < id.ms()).unwrap_or(id.ms())
}

/// The clock after one more reading.
pub(super) fn advance(clock_ms: WallMs, read_ms: WallMs) -> WallMs {
    if read_ms + SKEW_MS < clock_ms { read_ms } else { read_ms.max(clock_ms) }
}

/// What a clock has done around one time.
struct Course<T> {
    time_ms: WallMs,
    /// Each with the distance of its two readings.
    crossings: Vec<(T, u64)>,
    /// From and to which time it was set back.
    steps: Vec<(WallMs, WallMs)>,
}

impl<T: PartialEq> Course<T> {
    fn new(time_ms: WallMs) -> Course<T> {
        Course { time_ms, crossings: Vec::new(), steps: Vec::new() }
    }

    /// Takes two consecutive readings, and the place between them.
    fn add(&mut self, (from_ms, to_ms): (WallMs, WallMs), place: T) {
        if to_ms < from_ms {
            self.steps.push((from_ms, to_ms));
        } else if (from_ms..to_ms).contains(&self.time_ms) {
            self.crossings.push((place, to_ms - from_ms));
        }
    }

    /// Segments are lost where the clock was set back, and `next` follows them. The clock may have crossed any earlier time in them.
    fn add_lost_step(&mut self, next: &Header, place: T) {
        self.steps.extend(Some((next.stepped_from_ms, next.time_ms)).filter(|(from_ms, to_ms)| to_ms < from_ms));
        self.crossings.extend((self.time_ms <= next.stepped_from_ms).then_some((place, 0)));
    }

    /// The one true crossing, if that is sure. `around` gives the course of the same clock around another time.
    fn choose(&self, around: impl Fn(WallMs) -> Result<Course<T>, Miss>) -> Result<Option<&T>, Miss> {
        let matters = |(from, to): &&(WallMs, WallMs)| from - to > SILENCE_MS || from.abs_diff(self.time_ms) < NEAR_MS;
        let may_be_leap = |gap: u64| self.steps.iter().filter(matters).any(|(from, to)| gap >= from - to);
        let covering = || self.steps.iter().filter(|(from, to)| (*to..*from).contains(&self.time_ms));
        let is_leap = |gap: u64| covering().any(|(from, to)| (from - to..from - to + 2 * SILENCE_MS).contains(&gap));
        for edge_ms in covering().flat_map(|(from, to)| [*to, from - 1]) {
            if around(edge_ms)?.crossings.iter().any(|rival| is_leap(rival.1) && !self.crossings.contains(rival)) {
                return Ok(None);
            }
        }
        Ok(match &Vec::from_iter(self.crossings.iter().filter(|(_, gap)| !is_leap(*gap)))[..] {
            [(place, gap)] if !may_be_leap(*gap) => Some(place),
            _ => None,
        })
    }
}

/// Two consecutive sound segments. The second one is missing at the end of the log.
type Pair = (Header, Option<u64>);

/// Reads the ends of each stretch in which the clock has only advanced, and searches those that cross the time.
fn course_of_log(log: &dyn Log, time_ms: WallMs) -> Result<Course<Pair>, Miss> {
    let (mut course, mut end) = (Course::new(time_ms), log.header_upto(u64::MAX)?);
    course.crossings.extend(end.filter(|last| last.time_ms <= time_ms).map(|last| ((last, None), 0)));
    while let Some(last) = end {
        let stretch = last.stepped..=last.number;
        let first = if last.stepped == 0 { None } else { first_segment(log, stretch.clone(), |_| true)? };
        let crossing = if last.time_ms > time_ms { first_segment(log, stretch, |it| it.time_ms > time_ms)? } else { None };
        for header in first.into_iter().chain(crossing.filter(|_| crossing != first)) {
            if let Some(before) = log.header_upto(header.number - 1)? {
                course.add((before.time_ms, header.time_ms), (before, Some(header.number)));
                if Some(header) == first && header.number > before.number + 1 {
                    course.add_lost_step(&header, (before, Some(header.number)));
                }
            }
        }
        end = log.header_upto(last.stepped.saturating_sub(1))?;
    }
    Ok(course)
}

/// Each place is the last position before the crossing.
fn course_of_segment(from_ms: WallMs, Segment { header, page, .. }: &Segment, time_ms: WallMs) -> Course<Id> {
    // In a short segment, a change with a fitting stamp and an old time is a command that has run for long.
    let is_short = header.time_ms <= from_ms + SKEW_MS;
    let reading = |id: Id, change| if is_short && id.ms().abs_diff(from_ms) <= SKEW_MS { id.ms() } else { time_of(id, change) };
    let (mut course, mut clock_ms) = (Course::new(time_ms), from_ms);
    for (place, read_ms) in page.changes().map(|(id, change)| (id.previous(), reading(id, change))).chain([(page.end, header.time_ms)]) {
        let next_ms = advance(clock_ms, read_ms);
        course.add((std::mem::replace(&mut clock_ms, next_ms), next_ms), place);
    }
    course
}

/// The clock at the start of a segment. If the segments before it are lost, this is the latest time that their changes may have.
fn start_of(before: &Header, Segment { header, page, .. }: &Segment) -> WallMs {
    match () {
        () if header.number == before.number + 1 => before.time_ms,
        // Ids do not show the times of a clock that is behind.
        () if header.stepped > before.number => WallMs::MAX,
        () => page.after.ms().max(before.time_ms),
    }
}

/// Releases before 0.1.15 took the time of a segment from its stamps. The next segments show whether those were ahead.
fn has_false_time(log: &dyn Log, crossing: &Header) -> Result<bool, Miss> {
    for ahead in [0, 4, 64].into_iter().filter(|_| crossing.run == 0) {
        if log.header_upto(crossing.number + ahead)?.is_some_and(|later| later.written_ms + SILENCE_MS < crossing.time_ms) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the clock had passed a time before the log begins. Then the true crossing may be pruned.
fn is_crossed_before(log: &dyn Log, time_ms: WallMs) -> Result<bool, Miss> {
    let Some(last) = log.header_upto(u64::MAX)?.filter(|last| last.stepped > 0) else { return Ok(false) };
    let oldest = first_segment(log, 1..=last.number, |_| true)?.unwrap_or(last);
    Ok(time_ms < oldest.time_ms || time_ms < oldest.stepped_from_ms && oldest.stepped_from_ms < oldest.time_ms + PRUNED_STEP_MS_MAX)
}

/// The chain that has a time, and its last position up to then.
pub(super) fn position_at(log: &dyn Log, time_ms: WallMs) -> Result<(u64, Id), Miss> {
    let course = course_of_log(log, time_ms)?;
    let chosen = if is_crossed_before(log, time_ms)? { None } else { course.choose(|ms| course_of_log(log, ms))? };
    let mut candidates = Vec::new();
    for (before, number) in course.crossings.iter().rev().map(|(pair, _)| pair).filter(|pair| chosen.is_none_or(|it| it == *pair)) {
        let segment = number.map(|number| log.segment_upto(number)).transpose()?.flatten();
        let is_at_end = before.time_ms == time_ms;
        let goes_on = |next: &Segment| next.header.chain == before.chain && (!is_at_end || next.header.number == before.number + 1);
        let Some(segment) = segment.filter(goes_on) else {
            match chosen {
                Some(_) if is_at_end => return Ok((before.chain, before.end.id)),
                Some(_) => return Err(Miss::Beyond(before.chain)),
                None => candidates.push(before.end.id),
            }
            continue;
        };
        let from_ms = start_of(before, &segment);
        if time_ms < from_ms {
            match chosen {
                // This position needs the lost segments. A later one could fit a base that was taken after the time.
                Some(_) => return Ok((before.chain, before.end.id.next())),
                None => candidates.push(before.end.id),
            }
            continue;
        }
        let inner = course_of_segment(from_ms, &segment, time_ms);
        match chosen.and(inner.choose(|ms| Ok(course_of_segment(from_ms, &segment, ms)))?) {
            Some(place) if !has_false_time(log, &segment.header)? => return Ok((before.chain, *place)),
            _ => candidates.extend(inner.crossings.iter().map(|(place, _)| *place)),
        }
    }
    Err(if candidates.is_empty() { Miss::BeforeBase } else { Miss::Unclear(candidates) })
}
