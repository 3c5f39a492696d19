//! Rule S10: the history of quorum namespaces in an archive.
//!
//! A segment has a *track* for each namespace that the archiver follows, also if it has no new cells. A base has the cells of the
//! namespaces whose tracks are in its own segment. A restore loads those, and then the later cells whose write began by its moment.
//!
//! A track is its first segment (varint) and a `Portion`, in the bytes of `ringkv_regions::wire`.

use super::goal::{Log, first_segment};
use super::{Header, Manifest};
use ringkv_base::codec::{Malformed, Reader};
use ringkv_base::record::{Expiry, Record};
use ringkv_base::time::WallMs;
use ringkv_regions::cell::Cell;
use ringkv_regions::resolved::Cover;
use ringkv_regions::tap::Portion;
use ringkv_regions::wire::{Bytes, Wire};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::rc::Rc;

/// A search remembers so many segments, without their cells.
const REMEMBERED_MAX: usize = 256;

/// One namespace in one segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Track {
    /// All segments from this one on have a track of the same sink.
    pub first: u64,
    pub portion: Portion,
}

impl Wire for Track {
    fn put(&self, out: &mut Vec<u8>) {
        self.first.put(out);
        self.portion.put(out);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Track, Malformed> {
        Ok(Track { first: u64::read(reader)?, portion: Portion::read(reader)? })
    }
}

impl Track {
    /// The same track in a segment without new cells.
    #[must_use]
    pub fn without_cells(&self) -> Track {
        let Portion { name, sink, is_whole, since_ms, cover, .. } = &self.portion;
        let (name, cells) = (name.clone(), Bytes::default());
        Track { first: self.first, portion: Portion { name, sink: *sink, is_whole: *is_whole, since_ms: *since_ms, cover: *cover, cells } }
    }

    /// Takes a tap's cover, in a segment of this time. Searches rely on three things: a stored cover is empty only at first, it never
    /// begins earlier than the last one, and it ends by the time of its segment.
    pub fn advance(&mut self, new: Cover, written_ms: WallMs) {
        let Portion { cover: old, since_ms, .. } = self.portion;
        let next = Cover { from_ms: new.from_ms.max(old.from_ms).max(since_ms), until_ms: new.until_ms.max(old.until_ms).min(written_ms) };
        let is_usable = next.from_ms < next.until_ms && next.from_ms < new.until_ms;
        self.portion.cover = if is_usable { next } else { Cover { until_ms: old.until_ms.min(written_ms), ..old } };
    }

    /// The moments that the log can tell up to here.
    pub fn covered(&self) -> Range<WallMs> {
        self.portion.cover.from_ms..self.portion.cover.until_ms
    }

    /// Whether this base and the log behind it have all cells of the sink.
    pub fn fits(&self, base: &Manifest) -> bool {
        self.portion.is_whole || self.first <= base.segment
    }
}

/// The parts of a cell that were written by a moment. The value and the deadline each have their own version.
pub fn as_of(cell: Cell<'_>, time_ms: WallMs) -> Option<Cell<'_>> {
    let Record { version, expiry, .. } = cell.record;
    let has = |version: ringkv_base::record::Version| version.0 != 0 && version.begun_ms() <= time_ms;
    let record = match (has(version), has(expiry.version)) {
        (true, true) => cell.record,
        (true, false) => Record { expiry: Expiry::default(), ..cell.record },
        (false, true) => Record::expire(expiry.version, expiry.deadline_ms),
        (false, false) => return None,
    };
    Some(Cell { record, ..cell })
}

/// Where a restore finds the cells of one namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Course {
    pub name: String,
    pub sink: u64,
    /// Otherwise the log has all its cells, and what the base has under this name does not count.
    pub is_in_base: bool,
    /// Empty if its track has ended before the moment. Then it comes back as of the base.
    pub segments: Range<u64>,
    /// The log has all writes that were acknowledged before this time. `None`: its track has ended.
    pub until_ms: Option<WallMs>,
}

/// Why some namespace cannot be restored to a moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Gap {
    /// The base was still being read at that moment.
    BeforeBase,
    /// The log of this namespace has not come so far.
    Beyond(String),
    /// Only a scan covers the moment, or the sink was lost.
    Uncovered(String),
    /// The source's clock was set back over the moment.
    Unclear,
    Failed(String),
}

impl From<String> for Gap {
    fn from(why: String) -> Gap {
        Gap::Failed(why)
    }
}

/// A segment without its cells.
#[derive(Default)]
struct Outline {
    header: Header,
    tracks: Vec<Track>,
}

impl Outline {
    fn track(&self, name: &str) -> Option<&Track> {
        self.tracks.iter().find(|track| track.portion.name == name)
    }
}

/// Searches the tracks of one chain.
pub struct Survey<'a> {
    log: &'a dyn Log,
    /// The chain's last segment.
    last: u64,
    remembered: BTreeMap<u64, Rc<Outline>>,
}

impl<'a> Survey<'a> {
    pub fn new(log: &'a dyn Log, last: u64) -> Survey<'a> {
        Survey { log, last, remembered: BTreeMap::new() }
    }

    fn upto(&mut self, number: u64) -> Result<Rc<Outline>, String> {
        if let Some(outline) = self.remembered.get(&number) {
            return Ok(outline.clone());
        }
        let outline = Rc::new(self.log.segment_upto(number)?.map_or_else(Outline::default, |segment| Outline {
            header: segment.header,
            tracks: segment.tracks.iter().map(Track::without_cells).collect(),
        }));
        if self.remembered.len() >= REMEMBERED_MAX {
            self.remembered.clear();
        }
        self.remembered.insert(number, outline.clone());
        Ok(outline)
    }

    /// It has no tracks if it is lost.
    fn of_base(&mut self, base: &Manifest) -> Result<Rc<Outline>, String> {
        Ok(Some(self.upto(base.segment)?).filter(|outline| outline.header.number == base.segment).unwrap_or_default())
    }

    /// The first segment for which `is_reached` holds. It must hold for all later ones, too. Near ones are found in few steps.
    fn first(&mut self, numbers: RangeInclusive<u64>, is_reached: impl Fn(&Outline) -> bool) -> Result<Option<Rc<Outline>>, String> {
        let (mut low, mut high, mut found, mut step) = (1.max(*numbers.start()), *numbers.end(), None, 0_u64);
        while low <= high {
            let probe = low.midpoint(high).min(low.saturating_add(step));
            match Some(self.upto(probe)?).filter(|outline| outline.header.number >= low && is_reached(outline)) {
                Some(outline) => (high, found) = (outline.header.number - 1, Some(outline)),
                None => (low, step) = (probe + 1, step.saturating_mul(8).max(1)),
            }
        }
        Ok(found)
    }

    /// Whether the clock has shown this time twice since the base.
    fn is_unclear(&mut self, base: &Manifest, time_ms: WallMs) -> Result<bool, String> {
        let mut end = self.upto(self.last)?.header;
        while end.stepped > base.segment {
            let first = first_segment(self.log, end.stepped..=end.number, |_| true)?.unwrap_or(end);
            if (first.time_ms..=first.stepped_from_ms).contains(&time_ms) {
                return Ok(true);
            }
            end = self.upto(end.stepped - 1)?.header;
        }
        Ok(false)
    }

    /// How the namespaces of a moment are restored from a base. `None` is the newest moment, which takes all cells.
    pub fn courses(&mut self, base: &Manifest, time_ms: Option<WallMs>) -> Result<Vec<Course>, Gap> {
        let in_base = self.of_base(base)?;
        let crossing = match time_ms {
            Some(time_ms) => self.first(base.segment + 1..=self.last, |outline| outline.header.written_ms > time_ms)?,
            None => None,
        };
        let next = crossing.map_or(self.last.max(base.segment) + 1, |outline| outline.header.number);
        let (before, mut courses) = (self.upto(next - 1)?, Vec::new());
        let open = if before.header.chain == base.chain { &before.tracks[..] } else { &[] };
        if let Some(time_ms) = time_ms.filter(|_| !open.is_empty() || !in_base.tracks.is_empty()) {
            if time_ms < base.ended_ms && (!in_base.tracks.is_empty() || open.iter().any(|track| track.first <= base.segment)) {
                return Err(Gap::BeforeBase);
            }
            if self.is_unclear(base, time_ms)? {
                return Err(Gap::Unclear);
            }
        }
        for track in open {
            let name = &track.portion.name;
            let (track, last) = match time_ms {
                Some(time_ms) => self.covering(name, next, time_ms)?,
                None if track.first <= base.segment || !track.covered().is_empty() => (track.clone(), self.last),
                // Its first scan has not ended, and the base has its keys.
                None if in_base.track(name).is_none() => continue,
                None => return Err(Gap::Uncovered(name.clone())),
            };
            if !track.fits(base) {
                return Err(Gap::Uncovered(name.clone()));
            }
            let (Portion { sink, cover, .. }, is_in_base) = (track.portion, track.first <= base.segment);
            let segments = track.first.max(base.segment + 1)..last + 1;
            courses.push(Course { name: name.clone(), sink, is_in_base, segments, until_ms: Some(cover.until_ms) });
        }
        for Track { portion, .. } in in_base.tracks.iter().filter(|track| before.track(&track.portion.name).is_none()) {
            courses.push(Course { name: portion.name.clone(), sink: portion.sink, is_in_base: true, segments: 0..0, until_ms: None });
        }
        Ok(courses)
    }

    /// The first track that covers a moment, and its segment. `next` is the first segment that was written after the moment.
    fn covering(&mut self, name: &str, next: u64, time_ms: WallMs) -> Result<(Track, u64), Gap> {
        let is_past = |outline: &Outline| outline.track(name).is_none_or(|track| track.first > next || track.covered().end > time_ms);
        let found = self.first(next..=self.last, is_past)?.ok_or_else(|| Gap::Beyond(name.to_owned()))?;
        let track = found.track(name).filter(|track| track.covered().contains(&time_ms));
        Ok((track.ok_or_else(|| Gap::Uncovered(name.to_owned()))?.clone(), found.header.number))
    }

    /// The moments to which each namespace can be restored, in their order. `bases` are those of the chain.
    pub fn stretches(&mut self, bases: &[Manifest]) -> Result<BTreeMap<String, Vec<Range<WallMs>>>, String> {
        let (mut names, mut all) = (BTreeSet::new(), BTreeMap::new());
        for number in bases.iter().map(|base| base.segment).chain([self.last]) {
            names.extend(self.upto(number)?.tracks.iter().map(|track| track.portion.name.clone()));
        }
        for name in names {
            let stretches = self.stretches_of(&name, bases)?;
            all.insert(name, stretches);
        }
        Ok(all)
    }

    /// Walks back from one beginning of a cover to the next.
    fn stretches_of(&mut self, name: &str, bases: &[Manifest]) -> Result<Vec<Range<WallMs>>, String> {
        let (mut stretches, mut number) = (Vec::<Range<WallMs>>::new(), self.last);
        while let Some(oldest) = bases.first().filter(|oldest| oldest.segment <= number && number > 0) {
            let outline = self.upto(number)?;
            let Some(track) = outline.track(name) else {
                // The track has ended. It did so after the last base that has it.
                let Some(base) = bases.iter().rfind(|base| base.segment < number) else { break };
                let ended = self.first(base.segment..=number, |outline| outline.track(name).is_none())?;
                number = ended.map_or(0, |outline| outline.header.number - 1).max(base.segment);
                continue;
            };
            let (Range { start, end }, sink) = (track.covered(), track.portion.sink);
            let base_ms = bases.iter().find(|base| track.fits(base)).map_or(end, |base| base.ended_ms.max(base.time_ms));
            match (start.max(base_ms)..end, stretches.last_mut()) {
                (stretch, _) if stretch.is_empty() => {}
                (stretch, Some(later)) if later.start <= stretch.end => later.start = later.start.min(stretch.start),
                (stretch, _) => stretches.push(stretch),
            }
            let is_same = |outline: &Outline| outline.track(name).is_some_and(|it| it.portion.sink == sink && it.covered().start >= start);
            let began = self.first(track.first.max(oldest.segment)..=outline.header.number, is_same)?;
            number = began.map_or(0, |outline| outline.header.number - 1);
        }
        stretches.reverse();
        Ok(stretches)
    }
}

/// The last moment before a time and the first one after it that all namespaces have. A namespace does not count before its first stretch
/// or after its last one, except the one that is `needed`.
pub fn nearest(all: &BTreeMap<String, Vec<Range<WallMs>>>, needed: &str, time_ms: WallMs) -> (Option<WallMs>, Option<WallMs>) {
    let is_good = |ms: &WallMs| {
        all.iter().all(|(name, stretches)| {
            let is_outside = stretches.iter().all(|it| *ms < it.start) || stretches.iter().all(|it| *ms >= it.end + super::SILENCE_MS);
            stretches.iter().any(|stretch| stretch.contains(ms)) || is_outside && name != needed && !needed.is_empty()
        })
    };
    let edges = || all.values().flatten().flat_map(|stretch| [stretch.start, stretch.end - 1]).filter(is_good);
    (edges().filter(|ms| *ms < time_ms).max(), edges().filter(|ms| *ms > time_ms).min())
}

#[cfg(test)]
mod tests;
