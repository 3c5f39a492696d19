//! The rank indexes of a core. A rank index holds the order of a large sorted set in memory.
//!
//! A heavily used set gets a rank index (`ranks`), and its stored order is deleted. Then a new score changes one small node instead of a
//! dozen. The index is built a page at a time, in the order of the members' places, while the set is in use. So it covers all members below
//! some place. After a restart it is rebuilt on demand. A set stores its order again when it is idle or memory is short. `lift` has the
//! commands that do this.

use crate::db::stress::{self, Size};
use crate::db::{Db, Done, Space, damaged};
use crate::sorted_sets::ranks::{Name, Ranks, Score};
use crate::storage::collection::{score_bytes, score_of};
use crate::storage::tree::{PLACES, place_of};
use ringkv_base::map::{Map, Seeded};
use ringkv_base::time::WallMs;
use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::RangeInclusive;

/// A set needs `MEMBERS_MIN` members to get a rank index. It loses the index when it shrinks below `MEMBERS_LEAST`.
pub(crate) const MEMBERS_MIN: u64 = 64;
pub(crate) const MEMBERS_LEAST: u64 = 32;
/// A set gets an index once its uses exceed both 1 / `USED_PART` of its members and `USES_MIN`.
const USED_PART: u64 = 8;
const USES_MIN: u64 = 32;
/// The most sets whose uses are counted.
const COUNTED_MAX: usize = 4096;
/// The rows of one index may take 1 / this of the memory.
const SET_PART: usize = 4;
/// A new index must leave 1 / this of the memory free. Sizes are estimates, and an index that does not fit would be built and dropped
/// repeatedly.
const FREE_PART: usize = 8;
/// Indexes may grow by 1 / this beyond the memory that admits new ones. A growing set that loses its index gets ten times slower.
const GROWTH_PART: usize = 2;
/// An index that was unused for this long may be evicted for another.
const IDLE_MS: u64 = 60_000;
/// Eviction looks at this many indexes, and takes the least recently used.
const LOOKS: usize = 16;
/// One load should complete an index. If it is incomplete after this many, the set is reported as damaged.
const LOADS_MAX: usize = 8;
/// Before a planned hand-over, sets with so many members store their order. The next leader would rebuild a smaller one in a few
/// milliseconds, and storing a larger one would hold up all writers of its database for too long.
const HANDED_OVER: RangeInclusive<u64> = 4096..=500_000;
/// The most queued background tasks. Further ones are dropped; a set in use asks again.
const WORK_MAX: usize = 1024;

/// A background task for a sorted set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Work {
    /// Build its rank index.
    Lift { database: u16, key: Vec<u8> },
    /// Store its order again, and drop the index.
    Settle { database: u16, key: Vec<u8>, index_id: u64 },
    /// A command has written the set without its index. Drop the index if that command has committed.
    Check { database: u16, key: Vec<u8>, index_id: u64 },
}

#[derive(Debug)]
struct RankIndex {
    database: u16,
    key: Vec<u8>,
    ranks: Ranks,
    /// The index has all members whose place is below this.
    covered: u64,
    /// The log record that changed it last.
    changed: Cell<u64>,
    used_ms: Cell<WallMs>,
}

impl RankIndex {
    /// The memory in use.
    fn bytes(&self) -> usize {
        size_of::<RankIndex>() + self.key.len() + self.ranks.bytes()
    }
}

/// A member's score before and after the running command.
#[derive(Debug)]
struct Undo {
    index_id: u64,
    name: Name,
    had: Option<Score>,
    new: Option<Score>,
}

/// The rank indexes of a core, by id, with their memory budget and their queue of background tasks.
///
/// Commands change indexes through `Db`. Then the keyspace calls `store` if they commit, and `undo` if not. Its background task calls
/// `next_work`.
#[derive(Debug)]
pub struct RankIndexes {
    all: Map<u64, RankIndex>,
    /// The ids in the order in which eviction visits them. It may hold ids of removed indexes.
    ring: VecDeque<u64>,
    uses: Map<u64, u64>,
    /// Sets that get no index until a time: see `keep_stored`.
    stays_stored: Map<u64, WallMs>,
    bytes: usize,
    bytes_max: usize,
    undo: Vec<Undo>,
    work: VecDeque<Work>,
    /// No set gets a new index.
    is_closed: bool,
}

fn name_of(database: u16, key: &[u8]) -> u64 {
    place_of(key) ^ u64::from(database) << 50
}

fn number(score: f64) -> Score {
    u64::from_be_bytes(score_bytes(score))
}

/// The inverse of `number`.
pub(crate) fn score_at(score: Score) -> f64 {
    score_of(&score.to_be_bytes())
}

impl RankIndexes {
    /// `seed` seeds the hash tables: see `base::map`.
    pub fn new(bytes_max: usize, seed: u64) -> RankIndexes {
        let (all, uses) = (Map::with_hasher(Seeded(seed)), Map::with_hasher(Seeded(seed)));
        RankIndexes {
            all,
            ring: VecDeque::new(),
            uses,
            stays_stored: Map::with_hasher(Seeded(seed)),
            bytes: 0,
            bytes_max,
            undo: Vec::new(),
            work: VecDeque::new(),
            is_closed: false,
        }
    }

    /// The memory of all indexes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Checks the byte count in a debug build. The sum takes linear time, so it is rarely taken where there are many indexes.
    fn check_bytes(&self) {
        if cfg!(debug_assertions) && (self.all.len() <= LOOKS || self.all.len().is_power_of_two()) {
            assert_eq!(self.bytes, self.all.values().map(RankIndex::bytes).sum::<usize>(), "the bytes of the rank indexes add up");
        }
    }

    /// The index, if it is complete, and the log record that changed it last.
    fn whole(&self, index_id: u64, now_ms: WallMs) -> Option<(&Ranks, u64)> {
        let found = self.all.get(&index_id).filter(|found| found.covered == PLACES)?;
        found.used_ms.set(now_ms);
        Some((&found.ranks, found.changed.get()))
    }

    fn change(&mut self, index_id: u64, name: Name, had: Option<Score>, new: Option<Score>) {
        if self.set(index_id, name.bytes(), had, new) {
            self.undo.push(Undo { index_id, name, had, new });
        }
    }

    /// Changes a member's score. Returns false if the index is missing or does not cover the member's place.
    fn set(&mut self, index_id: u64, name: &[u8], had: Option<Score>, new: Option<Score>) -> bool {
        let Some(found) = self.all.get_mut(&index_id) else { return false };
        if found.covered < PLACES && place_of(name) >= found.covered {
            return false;
        }
        let before = found.ranks.bytes();
        if !found.ranks.change(name, had, new) {
            // The index disagrees with the set, so it is rebuilt.
            debug_assert!(false, "an order lacks a member");
            (found.ranks, found.covered) = (Ranks::default(), 0);
        }
        self.bytes = self.bytes + found.ranks.bytes() - before;
        true
    }

    /// Undoes the changes of commands that did not commit.
    pub fn undo(&mut self) {
        while let Some(Undo { index_id, name, had, new }) = self.undo.pop() {
            self.set(index_id, name.bytes(), new, had);
        }
    }

    /// Records that the changes were stored by log record `seq`. Returns true if background tasks are queued.
    pub fn store(&mut self, seq: u64) -> bool {
        for undo in self.undo.drain(..) {
            if let Some(index) = self.all.get(&undo.index_id) {
                index.changed.set(seq);
            }
        }
        if self.bytes > self.bytes_max.saturating_add(self.bytes_max / GROWTH_PART) && self.work.is_empty() {
            self.make_room(WallMs::MAX);
        }
        !self.work.is_empty()
    }

    /// Called when another partition reads a large set. It needs the stored order, so the set gets no index for a while.
    pub fn keep_stored(&mut self, database: u16, key: &[u8], now_ms: WallMs) {
        if self.stays_stored.len() >= COUNTED_MAX {
            self.stays_stored.clear();
        }
        self.stays_stored.insert(name_of(database, key), now_ms + drawn(IDLE_MS));
    }

    /// Counts a use of a set's stored order, and asks for an index once there were enough.
    fn used(&mut self, database: u16, key: &[u8], members: u64, now_ms: WallMs) {
        let place = name_of(database, key);
        if self.stays_stored.get(&place).is_some_and(|until_ms| now_ms < *until_ms) {
            return;
        }
        if self.uses.len() >= COUNTED_MAX && !self.uses.contains_key(&place) {
            self.uses.clear();
        }
        let uses = self.uses.entry(place).or_default();
        *uses += 1;
        if *uses > drawn(USES_MIN).max(members / USED_PART) {
            self.uses.remove(&place);
            self.ask(Work::Lift { database, key: key.to_vec() });
        }
    }

    /// Whether an index of `members` fits, if each takes `name_bytes` of extra memory. If memory is short, it asks to evict an idle index.
    pub(crate) fn admits(&mut self, (members, name_bytes): (u64, usize), now_ms: WallMs) -> bool {
        let bytes = Ranks::bytes_of(members).saturating_add(name_bytes.saturating_mul(members as usize));
        let bytes_max = self.bytes_max - self.bytes_max / FREE_PART;
        if self.is_closed || Ranks::bytes_of(members) > self.bytes_max / SET_PART || bytes > bytes_max {
            return false;
        }
        let has_room = self.bytes + bytes <= bytes_max;
        if !has_room {
            self.make_room(now_ms.saturating_sub(IDLE_MS));
        }
        has_room
    }

    /// Asks to evict the least recently used of the next few indexes, if its last use was before `used_ms`.
    fn make_room(&mut self, used_ms: WallMs) {
        let mut oldest: Option<(WallMs, u64)> = None;
        for _ in 0..LOOKS.min(self.ring.len()) {
            let Some(index_id) = self.ring.pop_front() else { break };
            if let Some(found) = self.all.get(&index_id) {
                self.ring.push_back(index_id);
                let this = (found.used_ms.get(), index_id);
                oldest = Some(oldest.map_or(this, |oldest| oldest.min(this)));
            }
        }
        let Some((_, index_id)) = oldest.filter(|(last_ms, _)| *last_ms < used_ms) else { return };
        if let Some(RankIndex { database, key, .. }) = self.all.get(&index_id) {
            self.ask(Work::Settle { database: *database, key: key.clone(), index_id });
        }
    }

    fn ask(&mut self, work: Work) {
        if self.work.len() < WORK_MAX {
            self.work.push_back(work);
        }
    }

    /// Called before another leader takes over. Returns the tasks that store the orders of busy large sets, the last used first.
    pub fn close(&mut self, now_ms: WallMs) -> Vec<Work> {
        self.is_closed = true;
        let is_busy = |index: &RankIndex| index.used_ms.get() + IDLE_MS > now_ms && HANDED_OVER.contains(&index.ranks.len());
        let mut busy: Vec<_> = self.all.iter().filter(|(_, index)| is_busy(index)).collect();
        busy.sort_by_key(|(index_id, index)| std::cmp::Reverse((index.used_ms.get(), **index_id)));
        busy.into_iter()
            .map(|(index_id, index)| Work::Settle { database: index.database, key: index.key.clone(), index_id: *index_id })
            .collect()
    }

    /// Takes the next background task.
    pub fn next_work(&mut self) -> Option<Work> {
        self.work.pop_front()
    }

    /// Creates an empty index, unless it exists.
    pub(crate) fn begin(&mut self, index_id: u64, (database, key): (u16, &[u8]), now_ms: WallMs) {
        if self.all.contains_key(&index_id) {
            return;
        }
        let ranks = Ranks::default();
        let changed = Cell::default();
        let used_ms = Cell::new(now_ms);
        let new = RankIndex { database, key: key.to_vec(), ranks, covered: 0, changed, used_ms };
        self.bytes += new.bytes();
        self.all.insert(index_id, new);
        self.check_bytes();
        self.ring.push_back(index_id);
        if self.ring.len() > 2 * self.all.len() + LOOKS {
            self.ring = self.all.keys().copied().collect();
        }
    }

    /// The place below which an index has all members. It is `PLACES` for a complete index, and `None` for a missing one.
    pub(crate) fn covered(&self, index_id: u64) -> Option<u64> {
        self.all.get(&index_id).map(|found| found.covered)
    }

    /// Extends an index to the place `next`. `members` are all members in the added range.
    pub(crate) fn add(&mut self, index_id: u64, members: Vec<(Vec<u8>, f64)>, next: u64) {
        let Some(found) = self.all.get_mut(&index_id) else { return };
        let before = found.ranks.bytes();
        members.into_iter().for_each(|(name, score)| found.ranks.insert(number(score), Name::new(&name)));
        found.covered = next;
        self.bytes = self.bytes + found.ranks.bytes() - before;
    }

    /// Removes an index. The caller frees its memory with `Ranks::dismantle`.
    pub fn take(&mut self, index_id: u64) -> Ranks {
        let Some(found) = self.all.remove(&index_id) else { return Ranks::default() };
        self.bytes -= found.bytes();
        self.check_bytes();
        found.ranks
    }

    /// The ids of a database's indexes.
    pub fn of(&self, database: u16) -> Vec<u64> {
        self.all.iter().filter(|(_, found)| found.database == database).map(|(index_id, _)| *index_id).collect()
    }
}

impl Db<'_> {
    /// Updates the index of a set after a member was added, removed or given a new score.
    pub(crate) fn change_rank_index(&mut self, (index_id, key): (u64, &[u8]), member: &[u8], had: Option<f64>, new: Option<f64>) {
        let now_ms = self.own_ms();
        if let Some((mut rank_indexes, database)) = self.keys.rank_indexes() {
            if rank_indexes.covered(index_id).is_none() {
                // The index was lost in a restart. Rebuild it now, since reads will need it.
                rank_indexes.begin(index_id, (database, key), now_ms);
                rank_indexes.ask(Work::Lift { database, key: key.to_vec() });
            }
            rank_indexes.change(index_id, Name::new(member), had.map(number), new.map(number));
        }
    }

    /// Records that the set is written without its index.
    pub(crate) fn leave_rank_index(&mut self, index_id: u64, key: &[u8]) {
        if let Some((mut rank_indexes, database)) = self.keys.rank_indexes() {
            rank_indexes.ask(Work::Check { database, key: key.to_vec(), index_id });
        }
    }

    /// Calls `show` with the complete rank index of a set, which is loaded first if necessary.
    ///
    /// # Errors
    /// `Retry`.
    pub(crate) fn see_rank_index(&mut self, index_id: u64, key: &[u8], show: &mut dyn FnMut(&Ranks)) -> Done {
        self.work(1)?;
        self.keys.need_index(index_id)?;
        for _ in 0..LOADS_MAX {
            let Some((rank_indexes, _)) = self.keys.rank_indexes() else { return Err(damaged()) };
            let seen = rank_indexes.whole(index_id, self.own_ms()).map(|(ranks, changed)| {
                show(ranks);
                changed
            });
            drop(rank_indexes);
            if let Some(changed) = seen {
                return self.keys.saw_change(changed);
            }
            self.keys.want(Space::Ranks, self.writes.renamed.get(&index_id).map_or(key, Vec::as_slice).to_vec());
            self.load()?;
        }
        Err(damaged())
    }

    /// Counts a use of the stored order of a large set.
    pub(crate) fn use_order(&mut self, key: &[u8], members: u64) {
        if let Some((mut rank_indexes, database)) = self.keys.rank_indexes() {
            rank_indexes.used(database, key, members, self.own_ms());
        }
    }
}

/// A threshold of rank indexes. It is smaller in stress mode.
pub(crate) fn drawn(usual: u64) -> u64 {
    stress::size(Size::Ranked, usual as usize) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn before_a_hand_over_busy_large_sets_store_their_order_and_none_gets_an_index() {
        let mut indexes = RankIndexes::new(1 << 30, 1);
        for (index_id, members, used_ms) in [(1, 5000, 100_000), (2, 100, 100_000), (3, 5000, 1), (4, 5000, 110_000)] {
            indexes.begin(index_id, (0, b"key"), used_ms);
            indexes.add(index_id, (0..members).map(|at: u32| (at.to_string().into_bytes(), f64::from(at))).collect(), PLACES);
        }
        assert!(indexes.admits((5000, 0), 120_000));
        assert_eq!(indexes.close(120_000), [4, 1].map(|index_id| Work::Settle { database: 0, key: b"key".to_vec(), index_id }));
        assert!(!indexes.admits((5000, 0), 120_000));
    }
}
