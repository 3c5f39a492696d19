//! Which rows a host keeps (F7). They fill a ring of segments, and the oldest segment is dropped whole.
//!
//! The ring has eight namespaces. Trimming logs the last change of the oldest one as the *floor*, and then voids it. The hosts on one disk
//! get equal shares of the limit on bytes. A full disk trims first. If the rows of one second exceed a share, they go at once, and even a
//! current reader can fall below the floor.

use crate::id::Stamp;
use ringkv_base::time::{WallMs, hlc_ms};

pub const SEGMENTS: u64 = 8;
/// So many segments cover the time to keep. One more is filling, and one is being dropped.
const FULL_SEGMENTS: u64 = SEGMENTS - 2;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Segment {
    /// The stamps of its rows lie between these. Both are 0 if it has none.
    pub first: Stamp,
    pub last: Stamp,
    /// Of the last change in the last row.
    pub last_index: u16,
    pub bytes: u64,
}

/// Segments are numbered from 0. Each lies at its number modulo `SEGMENTS`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ring {
    /// Rows up to this stamp may be gone.
    pub floor: Stamp,
    /// A reader that has this change of that row has missed nothing.
    pub floor_index: u16,
    /// The segments below this number are erased.
    pub erased: u64,
    /// The number of the oldest segment that is kept.
    pub oldest: u64,
    /// Oldest first.
    pub closed: Vec<Segment>,
    pub open: Segment,
}

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub now_ms: WallMs,
    pub keep_ms: u64,
    /// See `State::outdated_upto`.
    pub outdated_upto: Stamp,
    pub bytes_max: u64,
    pub is_disk_full: bool,
}

/// A host logs the ring after each step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Begin a new segment.
    Close,
    /// Raise the floor above the oldest segment.
    Trim,
    /// Remove the data of this segment from the disk, once the floor is durable.
    Erase(u64),
}

impl Ring {
    #[inline]
    pub fn open_number(&self) -> u64 {
        self.oldest + self.closed.len() as u64
    }

    /// With their numbers, oldest first.
    pub fn segments(&self) -> impl Iterator<Item = (u64, &Segment)> {
        (self.oldest..).zip(self.closed.iter().chain([&self.open]))
    }

    pub fn bytes(&self) -> u64 {
        self.segments().map(|(_, segment)| segment.bytes).sum()
    }

    /// No row has a higher stamp.
    pub fn newest(&self) -> Stamp {
        self.segments().map(|(_, segment)| segment.last).fold(self.floor, Stamp::max)
    }

    #[inline]
    pub fn add(&mut self, stamp: Stamp, last_index: u16, bytes: usize) {
        debug_assert!(stamp > self.newest(), "the stamps of a host rise");
        let first = if self.open.first == 0 { stamp } else { self.open.first };
        self.open = Segment { first, last: stamp, last_index, bytes: self.open.bytes + bytes as u64 };
    }

    pub fn next_step(&self, limits: &Limits) -> Option<Step> {
        if self.erased < self.oldest {
            return Some(Step::Erase(self.erased));
        }
        let (open, is_over) = (&self.open, limits.is_disk_full || self.bytes() > limits.bytes_max);
        let is_old =
            hlc_ms(open.first).saturating_add(limits.keep_ms / FULL_SEGMENTS) <= limits.now_ms || open.last <= limits.outdated_upto;
        // A full disk takes only deletes. Their few rows are worth more to a mirror than their room.
        let bytes_max = limits.bytes_max / if limits.is_disk_full { SEGMENTS * SEGMENTS } else { SEGMENTS };
        let must_close = open.bytes > 0 && (is_old || open.bytes >= bytes_max);
        let has_free = self.closed.len() as u64 + 1 < SEGMENTS;
        match self.closed.first() {
            Some(oldest) if is_over || oldest.last <= limits.outdated_upto => Some(Step::Trim),
            _ => (must_close && has_free).then_some(Step::Close),
        }
    }

    pub fn take(&mut self, step: Step) {
        match step {
            Step::Close => self.closed.push(std::mem::take(&mut self.open)),
            Step::Trim => {
                let Segment { last, last_index, .. } = self.closed.remove(0);
                (self.floor, self.floor_index) = (self.floor, self.floor_index).max((last, last_index));
                self.oldest += 1;
            }
            Step::Erase(number) => self.erased = number + 1,
        }
        assert!(self.open_number() < self.erased + SEGMENTS, "a segment is erased before its place is used again");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;

    #[test]
    fn rows_go_only_for_their_age_or_for_room_and_all_go_in_the_end() {
        for seed in 0..50 {
            let (mut prng, mut ring) = (Prng::new(seed), Ring::default());
            let (keep_ms, bytes_max) = (prng.between(60, 600), prng.between(1_000, 40_000));
            for now_ms in 1_000..5_000 {
                if now_ms < 4_000 && prng.one_in(1 + now_ms / 500 % 3 * 20) {
                    ring.add(now_ms << 16, 0, prng.between(1, 100) as usize);
                }
                let limits = Limits { now_ms, keep_ms, outdated_upto: (now_ms - keep_ms) << 16, bytes_max, is_disk_full: false };
                while let Some(step) = ring.next_step(&limits) {
                    let had = ring.bytes();
                    ring.take(step);
                    assert!(step != Step::Trim || had > bytes_max || ring.floor <= limits.outdated_upto);
                }
                assert!(ring.bytes() <= bytes_max);
            }
            assert_eq!((ring.bytes(), ring.erased), (0, ring.open_number()));
        }
    }
}
