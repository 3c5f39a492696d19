//! What a restore aims at, and its way from a base to there.

use super::times::position_at;
use super::{Header, Manifest, Segment, read_numbers};
use crate::id::Id;
use crate::page::{Page, rows_of};
use crate::state::{Point, Role, State, is_alias};
use ringkv_base::codec::{Malformed, Reader, put_varint};
use ringkv_base::time::WallMs;
use std::ops::RangeInclusive;

/// The segments of an archive. An error is a failure of the store.
pub trait Log {
    /// The last sound segment that has at most this number.
    fn segment_upto(&self, number: u64) -> Result<Option<Segment>, String>;

    fn header_upto(&self, number: u64) -> Result<Option<Header>, String> {
        Ok(self.segment_upto(number)?.map(|segment| segment.header))
    }
}

/// Finds the first segment of a range for which `is_reached` holds. It must hold for all later ones, too.
pub(super) fn first_segment(
    log: &dyn Log,
    numbers: RangeInclusive<u64>,
    is_reached: impl Fn(&Header) -> bool,
) -> Result<Option<Header>, String> {
    let (mut low, mut high, mut found) = (1.max(*numbers.start()), *numbers.end(), None);
    let mut probe = low;
    while low <= high {
        match log.header_upto(probe)?.filter(|header| header.number >= low && is_reached(header)) {
            Some(header) => (high, found) = (header.number - 1, Some(header)),
            None => low = probe + 1,
        }
        probe = low.midpoint(high);
    }
    Ok(found)
}

/// The last sound segment of a base's chain.
pub fn end_of_chain(log: &dyn Log, base: &Manifest) -> Result<Option<Header>, String> {
    let mut end = log.header_upto(u64::MAX)?;
    while let Some(later) = end.filter(|header| header.chain_start > base.segment) {
        end = log.header_upto(later.chain_start - 1)?;
    }
    Ok(end.filter(|header| header.chain == base.chain))
}

/// Whether one of these segments of a chain begins or ends at a position, or has a row of its stamp.
pub fn passes(log: &dyn Log, numbers: RangeInclusive<u64>, id: Id) -> Result<bool, String> {
    let Some(header) = first_segment(log, numbers, |header| header.end.id >= id)? else { return Ok(false) };
    let Some(Segment { page, .. }) = log.segment_upto(header.number)? else { return Ok(false) };
    Ok([page.after.stamp, page.end.stamp].into_iter().chain(rows_of(&page.rows).map(|row| row.stamp)).any(|stamp| stamp == id.stamp))
}

/// The moment that a restore is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    Newest,
    Before(Id),
    At(WallMs),
    /// An earlier run has found it.
    Fixed(Moment),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment {
    pub chain: u64,
    /// The last position that it includes.
    pub limit: Id,
    pub time_ms: WallMs,
}

/// Why a goal cannot be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Miss {
    BeforeBase,
    /// It lies behind the end of this chain.
    Beyond(u64),
    /// The source's clock was wrong. The time may be that of any of these positions.
    Unclear(Vec<Id>),
    Failed(String),
}

impl From<String> for Miss {
    fn from(why: String) -> Miss {
        Miss::Failed(why)
    }
}

/// Chains can overlap after a source was set back, or had a rival. The one that has the change is meant.
fn chain_before(log: &dyn Log, bases: &[Manifest], id: Id) -> Result<u64, Miss> {
    let (mut found, limit) = (None, id.previous());
    for chain in bases.chunk_by(|one, next| one.chain == next.chain).rev() {
        let Some(base) = chain.iter().rfind(|base| base.point.id <= limit) else { continue };
        let end = end_of_chain(log, base)?.unwrap_or_default();
        let last = end.end.id.max(base.point.id);
        if last == limit || last > limit && passes(log, base.segment..=end.number, id)? {
            return Ok(base.chain);
        }
        found.get_or_insert(if last > limit { Ok(base.chain) } else { Err(Miss::Beyond(base.chain)) });
    }
    found.unwrap_or(Err(Miss::BeforeBase))
}

impl Goal {
    /// Finds the moment, and the best of these bases for it.
    pub fn locate<'a>(self, log: &dyn Log, bases: &'a [Manifest]) -> Result<(&'a Manifest, Moment), Miss> {
        let newest = bases.last().ok_or(Miss::BeforeBase)?;
        let moment = match self {
            Goal::Fixed(moment) => moment,
            Goal::Before(id) => Moment { chain: chain_before(log, bases, id)?, limit: id.previous(), time_ms: id.ms() },
            Goal::Newest => {
                let is_led_to = |last: &Header| last.chain == newest.chain && last.number >= newest.segment;
                let last = log.header_upto(u64::MAX)?.filter(is_led_to).ok_or(Miss::Beyond(newest.chain))?;
                let time_ms = last.time_ms.max(last.written_ms).max(newest.time_ms);
                Moment { chain: last.chain, limit: last.end.id.max(newest.point.id), time_ms }
            }
            Goal::At(time_ms) => {
                let (chain, limit) = match (position_at(log, time_ms), bases.iter().rfind(|base| base.time_ms == time_ms)) {
                    (Err(Miss::Beyond(_) | Miss::BeforeBase), Some(base)) => (base.chain, base.point.id),
                    (found, _) => found?,
                };
                // A base of an earlier release may lie behind the end of an idle log.
                let old = bases.iter().rfind(|base| base.chain == chain && !base.is_in_log && base.point.id.ms() <= time_ms);
                Moment { chain, limit: old.map_or(limit, |base| limit.max(base.point.id)), time_ms }
            }
        };
        let mut fitting = bases.iter().filter(|base| base.chain == moment.chain && base.point.id <= moment.limit);
        // Quorum namespaces come from the base, so it should be older than the moment.
        let base = fitting.clone().rfind(|base| base.time_ms <= moment.time_ms).or_else(|| fitting.next());
        Ok((base.ok_or(Miss::BeforeBase)?, moment))
    }
}

/// What the operator has typed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    /// A hash of the words that name the goal. `10m ago` has the same one at any time.
    pub words: u64,
    pub goal: Goal,
}

/// A cluster keeps this from before the first step of a restore until after the last one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub words: u64,
    pub moment: Moment,
    /// What the cluster was before the first run.
    pub was_off: bool,
    pub was_source: bool,
    pub had_quorum_keys: bool,
    /// Keys of the loaded base that their quorum namespaces have refused. Plans of 0.1.15 lack this field.
    pub missed_keys: u64,
}

/// Whether a restore has begun, and keeps the cluster from taking writes.
pub fn is_restoring(state: &State) -> bool {
    is_alias(if state.role == Role::Fenced { state.successor } else { state.base.history })
}

impl Request {
    /// The same command has the same goal. The error is the earlier time if only the operator knows which one he means: that run has left
    /// the cluster usable, so it may have been given up long ago.
    pub fn goal_after(self, earlier: Option<Plan>, state: &State, bases: &[Manifest]) -> Result<Goal, WallMs> {
        let Some(Plan { moment, .. }) = earlier.filter(|plan| plan.words == self.words) else { return Ok(self.goal) };
        match self.goal {
            _ if is_restoring(state) && bases.iter().any(|base| base.chain == moment.chain) => Ok(Goal::Fixed(moment)),
            Goal::At(time_ms) if time_ms != moment.time_ms => Err(moment.time_ms),
            goal => Ok(goal),
        }
    }
}

impl Plan {
    pub fn encode(&self) -> Vec<u8> {
        let (Plan { words, moment, was_off, was_source, had_quorum_keys, missed_keys }, mut out) = (*self, Vec::new());
        for number in [words, moment.chain, moment.time_ms, was_off.into(), was_source.into(), had_quorum_keys.into()] {
            put_varint(&mut out, number);
        }
        moment.limit.put(&mut out);
        put_varint(&mut out, missed_keys);
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Plan, Malformed> {
        let reader = &mut Reader::new(bytes);
        let [words, chain, time_ms, flags @ ..] = read_numbers::<6>(reader)?;
        let [was_off, was_source, had_quorum_keys] = flags.map(|flag| flag != 0);
        let moment = Moment { chain, limit: Id::read(reader)?, time_ms };
        let missed_keys = if reader.is_empty() { 0 } else { reader.varint()? };
        Ok(Plan { words, moment, was_off, was_source, had_quorum_keys, missed_keys })
    }
}

/// Follows a chain from a base to a moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    pub goal: Moment,
    pub point: Point,
    /// The data at `point` is that of this time.
    pub time_ms: WallMs,
}

impl Cursor {
    pub fn new(base: &Manifest, goal: Moment) -> Cursor {
        Cursor { goal, point: base.point, time_ms: base.time_ms.min(goal.time_ms) }
    }

    /// It goes on to the end of the chain.
    pub fn endless(base: &Manifest) -> Cursor {
        Cursor::new(base, Moment { chain: base.chain, limit: Id::MAX, time_ms: WallMs::MAX })
    }

    /// Whether the chain may end here.
    pub fn has_reached_goal(&self) -> bool {
        self.point.id >= self.goal.limit
    }

    /// Moves to the end of a segment, or to the goal.
    pub fn skip(&mut self, header: &Header) {
        if header.end.id >= self.point.id {
            self.point = Point { id: header.end.id.min(self.goal.limit), ..header.end };
        }
        let time_ms = header.time_ms.min(self.goal.time_ms);
        self.time_ms = if header.stepped == header.number { time_ms } else { time_ms.max(self.time_ms) };
    }

    /// Takes the next segment, and returns the part of its page that must be replayed.
    pub fn advance(&mut self, header: &Header, page: Page) -> Result<Option<Page>, Malformed> {
        let after = self.point.id;
        if header.chain != self.goal.chain || page.after > after {
            return Err(Malformed("it does not follow the segment before it"));
        }
        self.skip(header);
        Ok((self.point.id > after).then_some(Page { after, end: self.point.id, ..page }))
    }
}
