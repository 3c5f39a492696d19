//! The locks of one partition's part of a database: shared or exclusive, on single places or on a range of places.
//!
//! Deadlocks are prevented by wait-die. On a conflict an older command waits; a younger one frees everything and begins anew with its
//! first age, so in the end it is the oldest. A command that holds nothing anywhere may always wait. Queued claims keep younger commands
//! out, so a stream of readers cannot starve a writer.
//!
//! The table wakes nobody, and locks never time out. A waiter repeats [`Locks::acquire`] whenever [`Locks::changes`] has risen.

#[cfg(test)]
#[path = "locks_tests.rs"]
mod tests;

use crate::PartitionId;
use ringkv_base::map::{Map, Seeded};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::ops::Range;

/// An empty table keeps room for this many places. A claim of a range walks over all of that room.
const IDLE_PLACES_MAX: usize = 4096;
const CLEARED_A_REMOVAL: usize = 64;

/// One try of a command. A smaller owner is older.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner {
    /// When the command was first tried. It stays the same in later tries.
    pub age: u64,
    pub coordinator: PartitionId,
    /// New for each try.
    pub number: u64,
}

impl Owner {
    const OLDEST: Owner = Owner { age: 0, coordinator: 0, number: 0 };
}

impl Hash for Owner {
    /// The seeded hasher would take a `u16` as a byte string, which is slower.
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.age);
        state.write_u64(self.number ^ (u64::from(self.coordinator) << 48));
    }
}

/// Shared locks go together; an exclusive lock conflicts with every other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    Shared,
    Exclusive,
}

impl Mode {
    fn conflicts(self, other: Mode) -> bool {
        self == Mode::Exclusive || other == Mode::Exclusive
    }
}

/// The locks that an owner asks for in one step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// All claims of an owner have the same mode.
    pub mode: Mode,
    /// Places may repeat, and the owner may hold some already.
    pub places: Vec<u64>,
    pub range: Option<Range<u64>>,
    /// Whether [`Locks::blocks`] sees the range. It always sees the places.
    pub stops_local: bool,
}

/// The answer to a claim. Only `Granted` changes what the owner holds, and only `Wait` leaves a claim in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Granted,
    /// Ask again after the next change of the table.
    Wait,
    /// An older owner is in the way. Release all locks at all partitions, and begin anew with the same age.
    Die,
    /// The table would hold too many places.
    Full,
}

#[derive(Debug)]
struct PlaceLock {
    mode: Mode,
    oldest: Owner,
    /// How many more owners hold the place. They are in `Locks::sharers`.
    sharers: u32,
}

#[derive(Debug)]
struct RangeLock {
    owner: Owner,
    mode: Mode,
    range: Range<u64>,
    stops_local: bool,
}

#[derive(Debug)]
struct Holder {
    mode: Mode,
    places: Vec<u64>,
}

/// A lock table. No result depends on the seed.
#[derive(Debug)]
pub struct Locks {
    places_max: usize,
    places: Map<u64, PlaceLock>,
    /// The holders of each shared place, except the oldest.
    sharers: BTreeSet<(u64, Owner)>,
    /// Ranges are few: moves, scans, and commands on a whole database.
    ranges: Vec<RangeLock>,
    holders: Map<Owner, Holder>,
    queue: Queue,
    changes: u64,
}

impl Locks {
    /// A table that holds at most `places_max` different places. `seed` is for its hash maps.
    pub fn new(seed: u64, places_max: usize) -> Locks {
        Locks {
            places_max,
            places: Map::with_hasher(Seeded(seed)),
            sharers: BTreeSet::new(),
            ranges: Vec::new(),
            holders: Map::with_hasher(Seeded(seed)),
            queue: Queue::default(),
            changes: 0,
        }
    }

    /// Grants all of a claim or nothing. It conflicts with locks of other owners and with queued claims of older owners, except where
    /// `owner` has the lock already. `is_patient` says that the owner holds and awaits nothing else at any partition.
    ///
    /// # Panics
    /// If the owner is granted a lock while it holds one of the other mode.
    pub fn acquire(&mut self, owner: Owner, claim: &Claim, is_patient: bool) -> Verdict {
        let verdict = self.judge(owner, claim, is_patient);
        let has_queue_changed = if verdict == Verdict::Wait { self.queue.insert(owner, claim) } else { self.queue.remove(owner) };
        let has_new_locks = verdict == Verdict::Granted && self.grant(owner, claim);
        self.changes += u64::from(has_queue_changed || has_new_locks);
        verdict
    }

    /// Frees all locks of an owner and drops its queued claim. An unknown owner is ignored.
    pub fn release(&mut self, owner: Owner) {
        self.changes += u64::from(self.queue.remove(owner));
        let Some(holder) = self.holders.remove(&owner) else { return };
        self.changes += 1;
        self.ranges.retain(|lock| lock.owner != owner);
        // Clearing walks over all room of the table, but is far faster for each entry.
        if self.holders.is_empty() && CLEARED_A_REMOVAL * holder.places.len() >= self.places.capacity() {
            self.places.clear();
        } else {
            holder.places.into_iter().for_each(|place| self.release_place(owner, place));
        }
        if self.holders.is_empty() {
            debug_assert!(self.places.is_empty() && self.sharers.is_empty() && self.ranges.is_empty(), "a lock has no holder");
            self.places.shrink_to(IDLE_PLACES_MAX);
        }
    }

    /// Releases every owner of one coordinator.
    pub fn release_coordinator(&mut self, coordinator: PartitionId) {
        let all = self.holders.keys().chain(self.queue.claims.keys());
        let owners: BTreeSet<Owner> = all.filter(|owner| owner.coordinator == coordinator).copied().collect();
        for owner in owners {
            self.release(owner);
        }
    }

    /// Whether a command that takes no locks must wait before it reads or writes a place. Queued claims do not stop it.
    ///
    /// Such a command has no turn in the queue, so overlapping locks can block it for ever. To get a turn it must `acquire` patiently.
    #[inline]
    pub fn blocks(&self, place: u64, writes: bool) -> bool {
        let stops = |mode| writes || mode == Mode::Exclusive;
        self.places.get(&place).is_some_and(|lock| stops(lock.mode))
            || self.ranges.iter().any(|lock| lock.stops_local && stops(lock.mode) && lock.range.contains(&place))
    }

    /// The oldest owner that holds a lock.
    pub fn oldest_holder(&self) -> Option<Owner> {
        self.holders.keys().min().copied()
    }

    /// The owners that hold a lock.
    pub fn holders(&self) -> BTreeSet<Owner> {
        self.holders.keys().copied().collect()
    }

    /// Whether a lock of one of these owners is in the way of a claim. Of a shared lock, only the oldest holder counts.
    pub fn is_barred_by(&self, owners: &BTreeSet<Owner>, claim: &Claim) -> bool {
        let bars = |owner: &Owner, mode: Mode| mode.conflicts(claim.mode) && owners.contains(owner);
        let overlaps = |range: &Range<u64>| {
            claim.places.iter().any(|place| range.contains(place))
                || claim.range.as_ref().is_some_and(|claimed| claimed.start < range.end && range.start < claimed.end)
        };
        claim.places.iter().filter_map(|place| self.places.get(place)).any(|lock| bars(&lock.oldest, lock.mode))
            || self.ranges.iter().any(|lock| bars(&lock.owner, lock.mode) && overlaps(&lock.range))
    }

    pub fn is_holder(&self, owner: Owner) -> bool {
        self.holders.contains_key(&owner)
    }

    /// Whether nothing is held or queued.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.holders.is_empty() && !self.has_waiters()
    }

    #[inline]
    pub fn has_waiters(&self) -> bool {
        !self.queue.claims.is_empty()
    }

    /// The number of held places and ranges. A place with several holders counts once.
    pub fn len(&self) -> usize {
        self.places.len() + self.ranges.len()
    }

    /// A counter that rises with every grant and release, and whenever a claim enters or leaves the queue.
    #[inline]
    pub fn changes(&self) -> u64 {
        self.changes
    }

    fn judge(&self, owner: Owner, claim: &Claim, is_patient: bool) -> Verdict {
        if self.is_empty() && claim.places.len() <= self.places_max {
            return Verdict::Granted;
        }
        // A claim that can never fit does not enter the queue.
        if claim.places.len() > self.places_max && count_distinct(claim.places.iter()) > self.places_max {
            return Verdict::Full;
        }
        let at_places = claim.places.iter().filter_map(|place| self.rival_at(owner, claim.mode, *place));
        let in_range = claim.range.iter().filter_map(|range| self.rival_in(owner, claim.mode, range));
        let mut has_rival = false;
        for rival in at_places.chain(in_range) {
            if is_patient {
                return Verdict::Wait;
            }
            if rival < owner {
                return Verdict::Die;
            }
            has_rival = true;
        }
        if has_rival {
            return Verdict::Wait;
        }
        let room = self.places_max - self.places.len();
        let new = claim.places.iter().filter(|place| !self.places.contains_key(*place));
        if claim.places.len() > room && count_distinct(new) > room { Verdict::Full } else { Verdict::Granted }
    }

    /// An owner that conflicts at one place: an older one than `owner`, if there is one.
    fn rival_at(&self, owner: Owner, mode: Mode, place: u64) -> Option<Owner> {
        if self.has_waiters()
            && let Some(waiter) = self.queue.older_at(owner, mode, place)
            && !self.holds_place(owner, place)
        {
            return Some(waiter);
        }
        let holder = self.places.get(&place).filter(|lock| lock.mode.conflicts(mode)).map(|lock| lock.oldest);
        let ranges = self.ranges.iter().filter(|lock| lock.mode.conflicts(mode) && lock.range.contains(&place));
        ranges.map(|lock| lock.owner).chain(holder).filter(|rival| *rival != owner).min()
    }

    /// The same for a range.
    fn rival_in(&self, owner: Owner, mode: Mode, range: &Range<u64>) -> Option<Owner> {
        if self.holds_range(owner, range) {
            return None;
        }
        let is_in_the_way = |claim: &Claim| {
            claim.range.as_ref().is_some_and(|wanted| !self.holds_range(owner, &overlap(range, wanted)))
                || claim.places.iter().any(|place| range.contains(place) && !self.holds_place(owner, *place))
        };
        if let Some((waiter, _)) = self.queue.claims.range(..owner).find(|(_, claim)| claim.mode.conflicts(mode) && is_in_the_way(claim)) {
            return Some(*waiter);
        }
        let places = self.places.iter().filter(|(place, lock)| lock.mode.conflicts(mode) && range.contains(place));
        let ranges = self.ranges.iter().filter(|lock| lock.mode.conflicts(mode) && !overlap(range, &lock.range).is_empty());
        places.map(|(_, lock)| lock.oldest).chain(ranges.map(|lock| lock.owner)).filter(|rival| *rival != owner).min()
    }

    fn holds_place(&self, owner: Owner, place: u64) -> bool {
        self.places.get(&place).is_some_and(|lock| lock.oldest == owner || self.sharers.contains(&(place, owner)))
            || self.ranges.iter().any(|lock| lock.owner == owner && lock.range.contains(&place))
    }

    fn holds_range(&self, owner: Owner, range: &Range<u64>) -> bool {
        range.is_empty() || self.ranges_over(owner, range).next().is_some()
    }

    /// The owner's range locks that cover all of `range`.
    fn ranges_over(&self, owner: Owner, range: &Range<u64>) -> impl Iterator<Item = &RangeLock> {
        self.ranges.iter().filter(move |lock| lock.owner == owner && overlap(range, &lock.range) == *range)
    }

    /// Returns whether the owner holds more than before.
    fn grant(&mut self, owner: Owner, claim: &Claim) -> bool {
        let Claim { mode, stops_local, .. } = *claim;
        let is_new =
            |range: &Range<u64>| !self.ranges_over(owner, range).any(|lock| lock.mode == mode && (lock.stops_local || !stops_local));
        let range = claim.range.clone().filter(|range| !range.is_empty() && is_new(range));
        if range.is_none() && claim.places.is_empty() {
            return false;
        }
        let holder = self.holders.entry(owner).or_insert(Holder { mode, places: Vec::new() });
        assert_eq!(holder.mode, mode, "an owner uses one mode only");
        let held_before = holder.places.len();
        holder.places.reserve(claim.places.len());
        for &place in &claim.places {
            let lock = self.places.entry(place).or_insert_with(|| {
                holder.places.push(place);
                PlaceLock { mode, oldest: owner, sharers: 0 }
            });
            if lock.oldest != owner && self.sharers.insert((place, lock.oldest.max(owner))) {
                debug_assert!(!lock.mode.conflicts(mode), "an exclusive lock has two holders");
                lock.oldest = lock.oldest.min(owner);
                lock.sharers += 1;
                holder.places.push(place);
            }
        }
        let Some(range) = range else { return holder.places.len() > held_before };
        self.ranges.push(RangeLock { owner, mode, range, stops_local });
        true
    }

    fn release_place(&mut self, owner: Owner, place: u64) {
        let mut lock = self.places.remove(&place).expect("a holder's place is locked");
        if lock.sharers == 0 {
            return;
        }
        if lock.oldest == owner {
            lock.oldest = self.sharers.range((place, owner)..).next().expect("the place has another holder").1;
            self.sharers.remove(&(place, lock.oldest));
        } else {
            self.sharers.remove(&(place, owner));
        }
        lock.sharers -= 1;
        self.places.insert(place, lock);
    }
}

/// The claims that wait. Two indexes let a waiter find an older one without a walk over all claims.
#[derive(Debug, Default)]
struct Queue {
    claims: BTreeMap<Owner, Claim>,
    places: BTreeSet<(u64, Mode, Owner)>,
    ranges: BTreeMap<Owner, (Mode, Range<u64>)>,
}

impl Queue {
    /// Returns whether the queue has changed.
    fn insert(&mut self, owner: Owner, claim: &Claim) -> bool {
        if self.claims.get(&owner) == Some(claim) {
            return false;
        }
        self.remove(owner);
        self.places.extend(claim.places.iter().map(|place| (*place, claim.mode, owner)));
        if let Some(range) = &claim.range {
            self.ranges.insert(owner, (claim.mode, range.clone()));
        }
        self.claims.insert(owner, claim.clone());
        true
    }

    /// Returns whether the queue has changed.
    fn remove(&mut self, owner: Owner) -> bool {
        let Some(claim) = self.claims.remove(&owner) else { return false };
        for place in claim.places {
            self.places.remove(&(place, claim.mode, owner));
        }
        self.ranges.remove(&owner);
        true
    }

    /// A waiter that is older than `owner` and conflicts with it at `place`.
    fn older_at(&self, owner: Owner, mode: Mode, place: u64) -> Option<Owner> {
        for other in [Mode::Exclusive, Mode::Shared] {
            if other.conflicts(mode)
                && let Some((_, _, waiter)) = self.places.range((place, other, Owner::OLDEST)..(place, other, owner)).next()
            {
                return Some(*waiter);
            }
        }
        self.ranges.range(..owner).find(|(_, (other, range))| other.conflicts(mode) && range.contains(&place)).map(|(waiter, _)| *waiter)
    }
}

fn overlap(a: &Range<u64>, b: &Range<u64>) -> Range<u64> {
    a.start.max(b.start)..a.end.min(b.end)
}

fn count_distinct<'a>(places: impl Iterator<Item = &'a u64>) -> usize {
    places.collect::<BTreeSet<_>>().len()
}
