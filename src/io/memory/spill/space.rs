//! Which parts of the spill file are taken. There is no I/O here, and no allocation after `new`.
//!
//! The file has units of one size. A large piece is a *run* of units. A small one is a slot of a *slab*: a unit for one size class.
//! All bookkeeping stays in RAM, so freeing a piece never reads it from disk. General allocators keep their free lists in the pieces.

use std::ops::Range;

/// The largest folio of the page cache. A write needs disk space for its whole folio, so none may reach into a hole.
pub(super) const UNIT_BYTES: usize = 2 << 20;
pub(super) const SLOT_BYTES_MAX: usize = UNIT_BYTES / 2;
const SLOT_BYTES_MIN: usize = 32;
const SLAB_WORDS: usize = UNIT_BYTES / SLOT_BYTES_MIN / 64;
/// Each doubling of the size has four classes.
const CLASSES: usize = 4 * (SLOT_BYTES_MAX.ilog2() as usize + 1);
/// A growing run of at least so many units is placed far from others.
const LONG_UNITS_MIN: usize = 4;
/// Page faults wait while the file system punches a hole, so holes are short.
const PUNCH_UNITS_MAX: usize = 8;

/// The states of a unit. Any other number is the slot size of a slab. Zeroed tables take no memory until they are used.
const HOLE: u32 = 0;
const RUN: u32 = 1;
/// It has no piece, but still has disk space.
const FREED: u32 = 2;

pub(super) struct Space {
    states: Vec<u32>,
    /// For each slab: how many slots are taken, and a bit for each.
    counts: Vec<u32>,
    bits: Vec<u64>,
    /// For each class: the slab in use, and a word of its bits before which no slot is free.
    open: [Option<(usize, usize)>; CLASSES],
    /// No slab has been beyond this unit.
    slabs_end: usize,
    holes: usize,
    has_freed: bool,
}

/// The class and its slot size. If `bytes` is a multiple of a power of two, the slot size is one too.
fn class_of(bytes: usize) -> (usize, usize) {
    let slot_bytes = bytes.next_multiple_of((bytes.next_power_of_two() / 8).max(SLOT_BYTES_MIN));
    let log = slot_bytes.ilog2() as usize;
    (4 * log + (slot_bytes >> (log - 2) & 3), slot_bytes)
}

impl Space {
    pub(super) fn new(units: usize) -> Space {
        let (states, counts, bits) = (vec![HOLE; units], vec![0; units], vec![0; units * SLAB_WORDS]);
        Space { states, counts, bits, open: [None; CLASSES], slabs_end: 0, holes: units, has_freed: false }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.holes == self.states.len()
    }

    /// Returns the first unit.
    pub(super) fn take_run(&mut self, units: usize, is_growing: bool) -> Option<usize> {
        let is_apart = is_growing && units >= LONG_UNITS_MIN;
        let (mut start, mut widest) = (0, 0..0);
        for (unit, state) in self.states.iter().enumerate() {
            if *state != HOLE {
                start = unit + 1;
            } else if unit + 1 - start > widest.len() {
                widest = start..unit + 1;
                if !is_apart && widest.len() == units {
                    break;
                }
            }
        }
        let first = widest.start + widest.len().checked_sub(units)? / 2;
        self.take_exactly(first..first + units).then_some(first)
    }

    /// False: one of them is no hole.
    pub(super) fn take_exactly(&mut self, units: Range<usize>) -> bool {
        let Some(states) = self.states.get_mut(units).filter(|states| states.iter().all(|state| *state == HOLE)) else { return false };
        states.fill(RUN);
        self.holes -= states.len();
        true
    }

    pub(super) fn free_run(&mut self, units: Range<usize>) {
        self.states[units].fill(FREED);
        self.has_freed = true;
    }

    /// Returns the slot's offset. None: call `open_slab`.
    pub(super) fn take_slot(&mut self, bytes: usize) -> Option<usize> {
        let (class, slot_bytes) = class_of(bytes);
        let slots = UNIT_BYTES / slot_bytes;
        let has_free = |unit: usize, free: usize| self.states[unit] as usize == slot_bytes && self.counts[unit] as usize + free <= slots;
        // A slab that is nearly full would soon cause the next search.
        let search = || (0..self.slabs_end).find(|unit| has_free(*unit, slots.div_ceil(4))).map(|unit| (unit, 0));
        let (unit, word) = self.open[class].filter(|(unit, _)| has_free(*unit, 1)).or_else(search)?;
        Some(self.take_slot_in(unit, word))
    }

    /// Turns a run of one unit into a slab, and takes a slot of it.
    pub(super) fn open_slab(&mut self, unit: usize, bytes: usize) -> usize {
        self.states[unit] = class_of(bytes).1 as u32;
        self.slabs_end = self.slabs_end.max(unit + 1);
        self.take_slot_in(unit, 0)
    }

    fn take_slot_in(&mut self, unit: usize, mut word: usize) -> usize {
        let ((class, slot_bytes), bits) = (class_of(self.states[unit] as usize), &mut self.bits[unit * SLAB_WORDS..]);
        while bits[word] == u64::MAX {
            word += 1;
        }
        let bit = bits[word].trailing_ones() as usize;
        bits[word] |= 1 << bit;
        self.counts[unit] += 1;
        self.open[class] = Some((unit, word));
        unit * UNIT_BYTES + (64 * word + bit) * slot_bytes
    }

    pub(super) fn free_slot(&mut self, offset: usize) {
        let unit = offset / UNIT_BYTES;
        let (class, slot_bytes) = class_of(self.states[unit] as usize);
        let slot = offset % UNIT_BYTES / slot_bytes;
        self.bits[unit * SLAB_WORDS + slot / 64] &= !(1 << (slot % 64));
        self.counts[unit] -= 1;
        self.has_freed |= self.counts[unit] == 0;
        if let Some((_, word)) = self.open[class].as_mut().filter(|(open, _)| *open == unit) {
            *word = (slot / 64).min(*word);
        }
    }

    /// Whether `take_freed` may find something.
    pub(super) fn has_freed(&self) -> bool {
        self.has_freed
    }

    /// Takes the next units that have disk space but no piece, as a run. A pass begins at 0.
    pub(super) fn take_freed(&mut self, from: usize) -> Option<Range<usize>> {
        self.has_freed &= from > 0;
        let is_freed = |unit: &usize| self.states[*unit] >= FREED && self.counts[*unit] == 0;
        let first = (from..self.states.len()).find(is_freed)?;
        let end = first + (first..self.states.len()).take(PUNCH_UNITS_MAX).take_while(is_freed).count();
        self.states[first..end].fill(RUN);
        Some(first..end)
    }

    /// A run has become a hole of the file.
    pub(super) fn release(&mut self, units: Range<usize>) {
        self.holes += units.len();
        self.states[units].fill(HOLE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;
    use std::collections::BTreeMap;

    fn take(space: &mut Space, bytes: usize) -> Option<usize> {
        if bytes > SLOT_BYTES_MAX {
            return space.take_run(bytes.div_ceil(UNIT_BYTES), bytes.is_multiple_of(3)).map(|unit| unit * UNIT_BYTES);
        }
        space.take_slot(bytes).or_else(|| space.take_run(1, false).map(|unit| space.open_slab(unit, bytes)))
    }

    fn free(space: &mut Space, start: usize, end: usize) {
        if end - start > SLOT_BYTES_MAX { space.free_run(start / UNIT_BYTES..end.div_ceil(UNIT_BYTES)) } else { space.free_slot(start) }
    }

    fn is_vacant(pieces: &BTreeMap<usize, usize>, start: usize, end: usize) -> bool {
        pieces.range(..end).next_back().is_none_or(|(_, its_end)| *its_end <= start)
    }

    fn sweep(space: &mut Space, pieces: &BTreeMap<usize, usize>) {
        while let Some(units) = space.take_freed(0) {
            assert!(is_vacant(pieces, units.start * UNIT_BYTES, units.end * UNIT_BYTES));
            space.release(units);
        }
    }

    #[test]
    fn pieces_are_aligned_and_apart_and_all_space_comes_back() {
        for seed in 0..24 {
            let (mut space, mut prng, mut pieces, mut starts) = (Space::new(200), Prng::new(seed), BTreeMap::new(), Vec::new());
            for _ in 0..5_000 {
                let (align, scale) = (1 << prng.below(8), prng.between(seed / 2, seed + 1));
                let bytes = (1 + prng.below(1 << scale) as usize).next_multiple_of(align);
                if let Some(start) = take(&mut space, bytes) {
                    assert!(start.is_multiple_of(align) && start + bytes <= 200 * UNIT_BYTES && is_vacant(&pieces, start, start + bytes));
                    pieces.insert(start, start + bytes);
                    starts.push(start);
                }
                while !starts.is_empty() && prng.below(5) < 2 {
                    let start = starts.swap_remove(prng.below(starts.len() as u64) as usize);
                    free(&mut space, start, pieces.remove(&start).unwrap());
                }
                if prng.one_in(20) {
                    sweep(&mut space, &pieces);
                }
            }
            pieces.into_iter().for_each(|(start, end)| free(&mut space, start, end));
            assert!(space.has_freed());
            sweep(&mut space, &BTreeMap::new());
            assert!(space.is_empty() && !space.has_freed(), "seed {seed}");
        }
    }

    #[test]
    fn a_slab_fills_exactly_and_its_slots_are_used_again() {
        for bytes in [32, 96, 5 * 1024, SLOT_BYTES_MAX] {
            let mut space = Space::new(1);
            assert_eq!(std::iter::from_fn(|| take(&mut space, bytes)).count(), UNIT_BYTES / bytes);
            space.free_slot(bytes);
            assert_eq!([take(&mut space, bytes), take(&mut space, bytes)], [Some(bytes), None]);
        }
    }

    #[test]
    fn a_growing_run_has_room_behind_it() {
        let mut space = Space::new(1_000);
        let first = space.take_run(10, true).unwrap();
        assert_eq!(space.take_run(100, false), Some(0));
        assert!(space.take_exactly(first + 10..first + 400) && !space.take_exactly(first + 400..first + 800));
    }
}
