//! Which rows of changes (`changes`) a database still needs, and in which slots they are stored.
//!
//! A row is needed while some part lacks one of its changes in the engine. Rows are few while few parts are open, as in a queue: the same
//! slots are then written over in the memtable, and hardly any row reaches a table. With many open parts they live longer, so that each
//! part is stored whole once for many changes. A start reads all rows and the parts that they name, so both have a bound.

use crate::collections::kept::{CollectionCache, Open, Turn};
use ringkv_command::db::stress::{self, Size};
use ringkv_engine::Seq;
use std::collections::{BTreeSet, VecDeque};

/// A row lives until so many have come behind it for each open part, and at least `ROWS_MIN`.
const ROWS_OF_PART: u64 = 8;
const ROWS_MIN: u64 = 128;
/// Slots that are kept for later rows. Others are deleted, so many with each commit.
const SPARE_MAX: usize = 64;
const DELETED_AT_ONCE: usize = 2;
/// Debug builds check all kept parts once in this many rows, or less often where the parts are many.
const CHECK_ROWS_MIN: u64 = 16;

/// The number in the key of a row.
pub(crate) type Slot = u32;

/// What a start may have to read, give or take one commit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    /// 0: the folder does not allow rows yet.
    pub rows: u64,
    pub parts: usize,
}

/// Assigns slots to a database's change rows, and decides when rows are freed. Each commit calls `stored`.
#[derive(Debug, Default)]
pub(crate) struct Ring {
    /// The number of the next row, counted from the start.
    next: u64,
    /// Parts with a change in an earlier row are stored whole. The next commit does that for the first `leaving` of `open`.
    horizon: u64,
    leaving: usize,
    open: Open,
    /// The slots of the rows that are needed, the oldest first.
    needed: VecDeque<Slot>,
    /// All others before `end`.
    spare: BTreeSet<Slot>,
    end: Slot,
}

impl Ring {
    /// After a start: so many slots have rows, which no part needs.
    pub(crate) fn of_spare(end: Slot) -> Ring {
        Ring { spare: (0..end).collect(), end, ..Ring::default() }
    }

    pub(crate) fn turn(&self, bounds: Bounds) -> Turn {
        let has_room = bounds.rows > 0 && self.open.len() < bounds.parts;
        Turn { next: self.next, horizon: self.horizon, leaving: self.leaving, seldom: bounds.rows / 2, has_room }
    }

    pub(crate) fn open(&self) -> &Open {
        &self.open
    }

    /// Where the next rows go.
    pub(crate) fn slots(&self) -> impl Iterator<Item = Slot> {
        self.spare.iter().copied().chain(self.end..)
    }

    /// The slots that the next commit deletes. Its rows take none of them.
    pub(crate) fn deleted(&self) -> impl Iterator<Item = Slot> {
        let count = if self.spare.len() > SPARE_MAX { DELETED_AT_ONCE } else { 0 };
        (0..self.end).rev().take(count).take_while(|slot| self.spare.contains(slot))
    }

    /// A commit has stored the rows of `kept`, the parts that were leaving, and the tombstones of `deleted`.
    pub(crate) fn stored(&mut self, kept: &mut CollectionCache, seq: Seq, bounds: Bounds) {
        let (turn, rows) = (self.turn(bounds), kept.rows_len());
        debug_assert!(
            self.slots().take(rows as usize).all(|slot| self.deleted().all(|gone| gone != slot)),
            "no row goes into a deleted slot"
        );
        for _ in 0..self.deleted().count() {
            self.spare.pop_last();
            self.end -= 1;
        }
        for _ in 0..rows {
            let slot = self.spare.pop_first().unwrap_or(self.end);
            self.end = self.end.max(slot + 1);
            self.needed.push_back(slot);
        }
        kept.left(&mut self.open, turn);
        kept.store(seq, turn, &mut self.open);
        self.next += rows;
        let oldest = self.open.front().map_or(self.next, |(since, _)| *since);
        while self.needed.len() as u64 > self.next - oldest {
            self.spare.extend(self.needed.pop_front());
        }
        // Parts that nobody changes any more must not keep others out.
        let is_crowded = self.open.len() >= bounds.parts || kept.is_crowded();
        let wanted = if is_crowded { 0 } else { (ROWS_OF_PART * kept.open_len() as u64).max(ROWS_MIN).min(bounds.rows) };
        let wanted = wanted.min(stress::size(Size::Rows, wanted as usize) as u64);
        // Rows go faster than they come, but not all at once.
        self.horizon = self.next.saturating_sub(wanted).min(oldest + 2 * rows + 1);
        self.leaving = kept.count_leaving(&self.open, self.horizon);
        assert_eq!(self.needed.len() as u64, self.next - oldest, "each row that an open part needs has a slot");
        assert_eq!(self.needed.len() + self.spare.len(), self.end as usize, "each slot is either needed or spare");
        if cfg!(debug_assertions) {
            let every = kept.check_cost().max(CHECK_ROWS_MIN).next_power_of_two();
            if turn.next / every != self.next / every {
                kept.check_invariants();
            }
        }
    }
}
