//! Large sorted sets whose order only memory has, and which sets those are.
//!
//! A set that is used much gets an order in memory (`ranks`), and what it has stored of it goes: then a new score changes one small node
//! instead of a dozen. The order is made of the members a page at a time, by their places, while the set is in use. So it has all members
//! up to some place, and after a restart it is made anew when somebody asks for it. A set that is not used any more, or for which there is
//! no room, stores its order again. `lift` does all that.

use super::collection::{score_bytes, score_of};
use super::db::{Db, Done, Space, damaged};
use super::ranks::{Name, Ranks, Score};
use super::tree::{PLACES, place_of};
use ringkv_base::map::{Map, Seeded};
use ringkv_base::time::WallMs;
use std::cell::Cell;
use std::collections::VecDeque;

/// Sets with fewer members store their order. The second is for one that has become smaller.
pub(crate) const MEMBERS_MIN: u64 = 64;
pub(crate) const MEMBERS_LEAST: u64 = 32;
/// An order is made when a set was used for so large a part of its members, and so often.
const USED_PART: u64 = 8;
const USES_MIN: u64 = 32;
/// Sets of which uses are counted.
const COUNTED_MAX: usize = 4096;
/// The rows of one set may take so large a part of the memory.
const SET_PART: usize = 4;
/// New orders leave so large a part free. Sizes are estimates, and an order that does not fit would be made and stored again and again.
const FREE_PART: usize = 8;
/// A set that was not used for so long makes room for another.
const IDLE_MS: u64 = 60_000;
/// Where room is needed, so many orders are looked at, and the one goes that was not used for the longest time.
const LOOKS: usize = 16;
/// One load makes an order whole. If it is still missing after so many, the set is not where it should be.
const LOADS_MAX: usize = 8;
/// Work that waits for the background. A set that is used goes on asking for it.
const WORK_MAX: usize = 1024;

/// What is to be done for a set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Work {
    /// Its order is made in memory.
    Lift { volume: u8, key: Vec<u8> },
    /// It stores its order again.
    Settle { volume: u8, key: Vec<u8>, index_id: u64 },
    /// A command has made it store its order. If that command came to its end, the order in memory goes.
    Check { volume: u8, key: Vec<u8>, index_id: u64 },
}

#[derive(Debug)]
struct RankIndex {
    volume: u8,
    key: Vec<u8>,
    ranks: Ranks,
    /// It has the members before this place.
    covered: u64,
    /// The log record that changed it last.
    changed: Cell<u64>,
    used_ms: Cell<WallMs>,
}

impl RankIndex {
    /// Memory that it takes.
    fn bytes(&self) -> usize {
        size_of::<RankIndex>() + self.key.len() + self.ranks.bytes()
    }
}

/// A member's score before the command that runs now, and after it.
#[derive(Debug)]
struct Undo {
    index_id: u64,
    name: Name,
    had: Option<Score>,
    new: Option<Score>,
}

/// See the head of this file.
#[derive(Debug)]
pub struct RankIndexes {
    all: Map<u64, RankIndex>,
    /// All numbers in the order in which they are looked at, and some that have gone.
    ring: VecDeque<u64>,
    uses: Map<u64, u64>,
    bytes: usize,
    bytes_max: usize,
    undo: Vec<Undo>,
    work: VecDeque<Work>,
}

fn number(score: f64) -> Score {
    u64::from_be_bytes(score_bytes(score))
}

/// And back.
pub(crate) fn score_at(score: Score) -> f64 {
    score_of(&score.to_be_bytes())
}

impl RankIndexes {
    /// `seed` of the tables, see `base::map`.
    pub fn new(bytes_max: usize, seed: u64) -> RankIndexes {
        let (all, uses) = (Map::with_hasher(Seeded(seed)), Map::with_hasher(Seeded(seed)));
        RankIndexes { all, ring: VecDeque::new(), uses, bytes: 0, bytes_max, undo: Vec::new(), work: VecDeque::new() }
    }

    /// Memory that all orders take.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Checks the byte count in a debug build. The sum takes linear time, so it is rarely taken where there are many indexes.
    fn check_bytes(&self) {
        if cfg!(debug_assertions) && (self.all.len() <= LOOKS || self.all.len().is_power_of_two()) {
            assert_eq!(self.bytes, self.all.values().map(RankIndex::bytes).sum::<usize>(), "the bytes of the rank indexes add up");
        }
    }

    /// An order that has all members, and the log record that changed it last.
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

    /// False: its place is not covered.
    fn set(&mut self, index_id: u64, name: &[u8], had: Option<Score>, new: Option<Score>) -> bool {
        let Some(found) = self.all.get_mut(&index_id) else { return false };
        if found.covered < PLACES && place_of(name) >= found.covered {
            return false;
        }
        let before = found.ranks.bytes();
        if !found.ranks.change(name, had, new) {
            // It is not that of the set, and is made anew.
            debug_assert!(false, "an order lacks a member");
            (found.ranks, found.covered) = (Ranks::default(), 0);
        }
        self.bytes = self.bytes + found.ranks.bytes() - before;
        true
    }

    /// The command that runs now has not come to its end.
    pub fn undo(&mut self) {
        while let Some(Undo { index_id, name, had, new }) = self.undo.pop() {
            self.set(index_id, name.bytes(), new, had);
        }
    }

    /// Its changes are stored, by this log record. True: there is work.
    pub fn store(&mut self, seq: u64) -> bool {
        for undo in self.undo.drain(..) {
            if let Some(index_id) = self.all.get(&undo.index_id) {
                index_id.changed.set(seq);
            }
        }
        if self.bytes > self.bytes_max && self.work.is_empty() {
            self.make_room(WallMs::MAX);
        }
        !self.work.is_empty()
    }

    /// A set without an order in memory was used for its order.
    fn used(&mut self, volume: u8, key: &[u8], members: u64) {
        let place = place_of(key) ^ u64::from(volume) << 56;
        if self.uses.len() >= COUNTED_MAX && !self.uses.contains_key(&place) {
            self.uses.clear();
        }
        let uses = self.uses.entry(place).or_default();
        *uses += 1;
        if *uses > USES_MIN.max(members / USED_PART) {
            self.uses.remove(&place);
            self.ask(Work::Lift { volume, key: key.to_vec() });
        }
    }

    /// Whether a set of so many members may have an order here, if each has so much memory of its own. If not, one that was not used for
    /// long goes.
    pub(crate) fn admits(&mut self, (members, name_bytes): (u64, usize), now_ms: WallMs) -> bool {
        let bytes = Ranks::bytes_of(members).saturating_add(name_bytes.saturating_mul(members as usize));
        let bytes_max = self.bytes_max - self.bytes_max / FREE_PART;
        if Ranks::bytes_of(members) > self.bytes_max / SET_PART || bytes > bytes_max {
            return false;
        }
        let has_room = self.bytes + bytes <= bytes_max;
        if !has_room {
            self.make_room(now_ms.saturating_sub(IDLE_MS));
        }
        has_room
    }

    /// An order goes that was last used before `used_ms`, if one of the next few was.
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
        if let Some(RankIndex { volume, key, .. }) = self.all.get(&index_id) {
            self.ask(Work::Settle { volume: *volume, key: key.clone(), index_id });
        }
    }

    fn ask(&mut self, work: Work) {
        if self.work.len() < WORK_MAX {
            self.work.push_back(work);
        }
    }

    /// What is to be done next.
    pub fn next_work(&mut self) -> Option<Work> {
        self.work.pop_front()
    }

    /// Begins an order, where there is none.
    pub(crate) fn begin(&mut self, index_id: u64, (volume, key): (u8, &[u8]), now_ms: WallMs) {
        if self.all.contains_key(&index_id) {
            return;
        }
        let (ranks, changed, used_ms) = (Ranks::default(), Cell::default(), Cell::new(now_ms));
        let new = RankIndex { volume, key: key.to_vec(), ranks, covered: 0, changed, used_ms };
        self.bytes += new.bytes();
        self.all.insert(index_id, new);
        self.check_bytes();
        self.ring.push_back(index_id);
        if self.ring.len() > 2 * self.all.len() + LOOKS {
            self.ring = self.all.keys().copied().collect();
        }
    }

    /// Up to where an order has the members; `PLACES`: all. None: there is none.
    pub(crate) fn covered(&self, index_id: u64) -> Option<u64> {
        self.all.get(&index_id).map(|found| found.covered)
    }

    /// Adds all members from where an order ends up to the place `next`.
    pub(crate) fn add(&mut self, index_id: u64, members: Vec<(Vec<u8>, f64)>, next: u64) {
        let Some(found) = self.all.get_mut(&index_id) else { return };
        let before = found.ranks.bytes();
        members.into_iter().for_each(|(name, score)| found.ranks.insert(number(score), Name::new(&name)));
        found.covered = next;
        self.bytes = self.bytes + found.ranks.bytes() - before;
    }

    /// Takes an order out. Its memory is given back by `Ranks::dismantle`.
    pub fn take(&mut self, index_id: u64) -> Ranks {
        let Some(found) = self.all.remove(&index_id) else { return Ranks::default() };
        self.bytes -= found.bytes();
        self.check_bytes();
        found.ranks
    }

    /// Those of a database.
    pub fn of(&self, volume: u8) -> Vec<u64> {
        self.all.iter().filter(|(_, found)| found.volume == volume).map(|(index_id, _)| *index_id).collect()
    }
}

impl Db<'_> {
    /// A member of the set of a key, which has this order in memory, has another score, is new or has gone.
    pub(super) fn change_rank_index(&mut self, (index_id, key): (u64, &[u8]), member: &[u8], had: Option<f64>, new: Option<f64>) {
        let now_ms = self.now_ms;
        if let Some((mut rank_indexes, volume)) = self.keys.rank_indexes() {
            if rank_indexes.covered(index_id).is_none() {
                // After a restart. Somebody will ask for it.
                rank_indexes.begin(index_id, (volume, key), now_ms);
                rank_indexes.ask(Work::Lift { volume, key: key.to_vec() });
            }
            rank_indexes.change(index_id, Name::new(member), had.map(number), new.map(number));
        }
    }

    /// The set of a key is written without this order.
    pub(super) fn leave_rank_index(&mut self, index_id: u64, key: &[u8]) {
        if let Some((mut rank_indexes, volume)) = self.keys.rank_indexes() {
            rank_indexes.ask(Work::Check { volume, key: key.to_vec(), index_id });
        }
    }

    /// Shows the order of a set that only memory has.
    ///
    /// # Errors
    /// `Missing`.
    pub(super) fn see_rank_index(&mut self, index_id: u64, key: &[u8], show: &mut dyn FnMut(&Ranks)) -> Done {
        self.work(1)?;
        for _ in 0..LOADS_MAX {
            let Some((rank_indexes, _)) = self.keys.rank_indexes() else { return Err(damaged()) };
            let seen = rank_indexes.whole(index_id, self.now_ms).map(|(ranks, changed)| {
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

    /// A large set that stores its order was used for that.
    pub(super) fn use_order(&mut self, key: &[u8], members: u64) {
        if let Some((mut rank_indexes, volume)) = self.keys.rank_indexes() {
            rank_indexes.used(volume, key, members);
        }
    }
}
