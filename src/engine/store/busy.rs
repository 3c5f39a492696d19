//! Places that some write again and again while others read them.
//!
//! What was written last is durable only after the next write of the log. Readers would wait for that each time, though the value before it
//! is on the disk. So of a place that readers had to wait for, the last durable cell is kept beside the new one.

use crate::Seq;
use crate::format::put_cell;
use ringkv_base::map::{Map, Seeded};
use ringkv_base::record::Record;
use std::cell::{Cell, Ref, RefCell};
use std::collections::VecDeque;

/// Places whose cells are kept.
const PLACES_MAX: usize = 256;
/// A place with a larger cell is not kept: all together take a few MiB at most.
const CELL_BYTES_MAX: usize = 4096;
/// A place that is written so often between two reads is forgotten.
const UNREAD_MAX: u32 = 10_000;
/// After so many places have found no room, those that no reader has used meanwhile are forgotten.
const REFUSED_MAX: usize = PLACES_MAX;
/// Places for which somebody has waited once.
const WAITED_SLOTS: usize = 1024;

/// The cells of one place.
#[derive(Debug)]
struct Versions {
    /// In the order of the log, each with its record. Of those in one group of the log only the last one is here, since a group becomes
    /// durable as a whole.
    cells: VecDeque<(Seq, Vec<u8>)>,
    /// Writes since somebody looked.
    unread: Cell<u32>,
    /// Whether a reader has looked since room was last made.
    is_used: Cell<bool>,
}

/// See the head of this file. It belongs to the memtable that is written to.
#[derive(Debug)]
pub(crate) struct Busy {
    places: RefCell<Map<Vec<u8>, Versions>>,
    len: Cell<usize>,
    /// Places that found no room since it was last made.
    refused: Cell<usize>,
    /// Hashes of places, so that one wait alone costs later writes nothing.
    waited: RefCell<Vec<u64>>,
}

impl Busy {
    pub(crate) fn new(seed: u64) -> Busy {
        Busy { places: RefCell::new(Map::with_hasher(Seeded(seed))), len: Cell::new(0), refused: Cell::new(0), waited: RefCell::default() }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.len.get() == 0
    }

    /// Somebody has to wait for what `seq` put into a place. From the second time on, the place's cells are kept.
    pub(crate) fn waits(&self, place: &[u8], hash: u64, cell: &Record<'_>, seq: Seq) {
        let mut waited = self.waited.borrow_mut();
        waited.resize(WAITED_SLOTS, 0);
        let slot = &mut waited[hash as usize % WAITED_SLOTS];
        if std::mem::replace(slot, hash) != hash {
            return;
        }
        let mut places = self.places.borrow_mut();
        let bytes = encoded(Vec::new(), cell);
        if bytes.len() > CELL_BYTES_MAX || places.contains_key(place) {
            return;
        }
        if places.len() >= PLACES_MAX {
            self.refused.update(|refused| (refused + 1) % REFUSED_MAX);
            if self.refused.get() == 0 {
                places.retain(|_, versions| versions.is_used.take());
            }
        }
        if places.len() < PLACES_MAX {
            let cells = VecDeque::from([(seq, bytes)]);
            places.insert(place.to_vec(), Versions { cells, unread: Cell::new(0), is_used: Cell::new(false) });
        }
        self.len.set(places.len());
    }

    /// A place has this cell now. `group`: the first record of the group that `seq` goes to the log with.
    pub(crate) fn wrote(&self, place: &[u8], cell: &Record<'_>, (seq, group): (Seq, Seq), durable: Seq) {
        let mut places = self.places.borrow_mut();
        let Some(Versions { cells, unread, .. }) = places.get_mut(place) else { return };
        let mut spare = Vec::new();
        // Of the durable ones only the last one counts.
        while cells.get(1).is_some_and(|(next, _)| *next <= durable) {
            spare = cells.pop_front().map(|(_, bytes)| bytes).unwrap_or_default();
        }
        if cells.back().is_some_and(|(last, _)| *last >= group) {
            spare = cells.pop_back().map(|(_, bytes)| bytes).unwrap_or_default();
        }
        let bytes = encoded(spare, cell);
        if unread.replace(unread.get() + 1) >= UNREAD_MAX || bytes.len() > CELL_BYTES_MAX {
            places.remove(place);
            self.len.set(places.len());
        } else {
            cells.push_back((seq, bytes));
        }
    }

    /// The last durable cell of a place, encoded; none: it is not known.
    pub(crate) fn durable_cell(&self, place: &[u8], durable: Seq) -> Option<Ref<'_, [u8]>> {
        Ref::filter_map(self.places.borrow(), |places| {
            let versions = places.get(place)?;
            versions.unread.set(0);
            versions.is_used.set(true);
            versions.cells.iter().rev().find(|(seq, _)| *seq <= durable).map(|(_, cell)| &cell[..])
        })
        .ok()
    }

    pub(crate) fn forget(&self, place: &[u8]) {
        let mut places = self.places.borrow_mut();
        places.remove(place);
        self.len.set(places.len());
    }

    /// Another memtable is written to from now on.
    pub(crate) fn clear(&self) {
        self.places.borrow_mut().clear();
        self.len.set(0);
    }
}

fn encoded(mut out: Vec<u8>, cell: &Record<'_>) -> Vec<u8> {
    out.clear();
    put_cell(&mut out, cell);
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::parse_cell;
    use ringkv_base::prng::Prng;
    use ringkv_base::record::Version;

    fn cell(seq: Seq) -> Record<'static> {
        Record::value(Version::put(seq, 0), b"v")
    }

    /// The record whose cell is shown.
    fn shown(busy: &Busy, place: &[u8], durable: Seq) -> Option<u64> {
        busy.durable_cell(place, durable).map(|bytes| parse_cell(&bytes).unwrap().version.hlc())
    }

    #[test]
    fn a_place_is_kept_from_its_second_wait_on() {
        let busy = Busy::new(1);
        busy.waits(b"a", 7, &cell(5), 5);
        assert!(busy.is_empty());
        busy.waits(b"a", 7, &cell(5), 5);
        assert_eq!((shown(&busy, b"a", 4), shown(&busy, b"a", 5), shown(&busy, b"b", 5)), (None, Some(5), None));
        busy.clear();
        assert!(busy.is_empty() && shown(&busy, b"a", 5).is_none());
    }

    #[test]
    fn readers_see_what_the_last_group_left_however_writes_fall_into_groups() {
        for seed in 0..50 {
            let (busy, mut prng) = (Busy::new(seed), Prng::new(seed));
            (0..2).for_each(|_| busy.waits(b"a", 1, &cell(1), 1));
            // All records that wrote the place, the groups by their first records, and how many of them are durable.
            let (mut wrote, mut groups, mut written) = (vec![1], vec![1], 0);
            for seq in 2..2000 {
                if prng.one_in(5) {
                    groups.push(seq);
                }
                // The last group may still grow.
                let durable = |written: usize| if written == 0 { 0 } else { groups[written] - 1 };
                if written + 1 < groups.len() && prng.one_in(6) {
                    written += 1;
                }
                if prng.one_in(2) {
                    wrote.push(seq);
                    busy.wrote(b"a", &cell(seq), (seq, groups[groups.len() - 1]), durable(written));
                }
                let newest = wrote.iter().rev().find(|wrote| **wrote <= durable(written));
                assert_eq!(shown(&busy, b"a", durable(written)), newest.copied(), "seed {seed}, record {seq}");
            }
        }
    }

    #[test]
    fn what_nobody_reads_is_forgotten_and_places_are_bounded() {
        let busy = Busy::new(1);
        let wait = |number: u64| (0..2).for_each(|_| busy.waits(&number.to_be_bytes(), number, &cell(1), 1));
        (0..(PLACES_MAX + REFUSED_MAX / 2) as u64).for_each(wait);
        assert_eq!(busy.len.get(), PLACES_MAX);
        let last = Seq::from(UNREAD_MAX) + 2;
        (2..=last).for_each(|seq| busy.wrote(&0u64.to_be_bytes(), &cell(seq), (seq, seq), seq - 1));
        assert_eq!(busy.len.get(), PLACES_MAX - 1);
        let large = vec![0; CELL_BYTES_MAX];
        busy.wrote(&1u64.to_be_bytes(), &Record::value(Version::put(2, 0), &large), (2, 2), 1);
        assert_eq!(busy.len.get(), PLACES_MAX - 2, "a large cell");
    }

    #[test]
    fn keys_that_have_cooled_down_make_room_and_hot_ones_stay() {
        let busy = Busy::new(1);
        let wait = |number: u64| (0..2).for_each(|_| busy.waits(&number.to_be_bytes(), number, &cell(1), 1));
        let is_kept = |number: u64| shown(&busy, &number.to_be_bytes(), 1).is_some();
        (0..PLACES_MAX as u64).for_each(wait);
        assert!((0..PLACES_MAX as u64).all(is_kept));
        let hot = 5000..5100;
        for _ in 0..10 {
            assert!(is_kept(0));
            hot.clone().filter(|number| !is_kept(*number)).for_each(wait);
        }
        assert!(hot.clone().all(is_kept) && !is_kept(1));
    }
}
