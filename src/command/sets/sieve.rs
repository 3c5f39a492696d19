//! Intersections and differences of sets, plain or sorted. The members of the first set go through the other sets a page at a time.
//!
//! Large sets are stored in the order of their members' hashes. So a page lies within a few leaves of each other set, and one pass over
//! these leaves finds all of its members.

use crate::db::{CommandError, Db, Done};
use crate::keys::scan::PAGE_ELEMENTS;
use crate::sorted_sets::scored::Show;
use crate::storage::ahead::descend;
use crate::storage::collection::{Members, SortedSet, score_of};
use crate::storage::tree::{Descent, PLACES, Tree};
use std::ops::Range;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A walk passes so many members in the time that it takes to look one up.
const WALKED_A_LOOKUP: u64 = 16;
/// `Db::known_leaf` remembers so many leaves.
const LOOKUPS_AT_ONCE: usize = 16;
/// Pages begin small, because a command with a `LIMIT` may need only one. They double up to this many members.
const PAGE_MEMBERS_MAX: u64 = 1024;
/// The index of a page has at least so many slots for each member, so most probes end at their first slot.
const SLOTS_OF_MEMBER: usize = 8;
const USUAL_MEMBER_BYTES: usize = 16;

/// A set that a command names. Each member of a plain set has the score 1.
pub(crate) enum Input {
    Plain(Members),
    Sorted(SortedSet),
}

impl Input {
    pub(crate) fn len(&self) -> u64 {
        match self {
            Input::Plain(set) => set.len(),
            Input::Sorted(set) => set.len(),
        }
    }

    pub(crate) fn walk(&self, db: &mut Db<'_>, show: &mut Show<'_>) -> Done {
        match self {
            Input::Plain(set) => set.walk(db, &mut |member, _| show(member, 1.0)),
            Input::Sorted(set) => set.walk(db, 0, false, show),
        }
    }

    /// The hashed tree of its members. A small sorted set has none.
    fn by_member(&self) -> Option<&Tree> {
        match self {
            Input::Plain(set) => Some(set.tree()),
            Input::Sorted(set) => set.by_member(),
        }
    }
}

/// The score of an item of `Input::by_member`.
fn score_in(second: &[u8]) -> f64 {
    if second.is_empty() { 1.0 } else { score_of(second) }
}

/// A member of a page.
#[derive(Clone, Copy)]
struct Candidate {
    /// Its range of `Sieve::names`.
    name: (u32, u32),
    score: f64,
}

impl Candidate {
    #[inline]
    fn name_in<'n>(&self, names: &'n [u8]) -> &'n [u8] {
        &names[self.name.0 as usize..self.name.1 as usize]
    }
}

/// A command calls `next_page`, then `sift` for each other set, and then takes the `members` that are left.
pub(crate) struct Sieve {
    /// The places of the page. The next one begins at their end.
    places: Range<u64>,
    /// About how many members the next page has.
    count: u64,
    names: Vec<u8>,
    page: Vec<Candidate>,
}

impl Sieve {
    pub(crate) fn new() -> Sieve {
        Sieve { places: 0..0, count: PAGE_ELEMENTS, names: Vec::new(), page: Vec::new() }
    }

    /// Reads a page of the first set. `weighted` gives the score of a member. Returns false at the end.
    pub(crate) fn next_page(&mut self, db: &mut Db<'_>, first: &Input, weighted: impl Fn(f64) -> f64) -> Result<bool, CommandError> {
        let (from, count) = (self.places.end, self.count);
        if from == PLACES {
            return Ok(false);
        }
        self.names.clear();
        self.page.clear();
        self.page.reserve(count.min(first.len()) as usize);
        self.names.reserve(USUAL_MEMBER_BYTES * self.page.capacity());
        let mut add = |member: &[u8], score: f64| {
            let start = self.names.len() as u32;
            self.names.extend_from_slice(member);
            self.page.push(Candidate { name: (start, self.names.len() as u32), score: weighted(score) });
        };
        let next = match first {
            Input::Plain(set) => set.scan(db, from, count, &mut |member, _| add(member, 1.0))?,
            Input::Sorted(set) => set.scan(db, from, count, &mut add)?,
        };
        (self.places, self.count) = (from..if next == 0 { PLACES } else { next }, PAGE_MEMBERS_MAX.min(2 * count));
        Ok(true)
    }

    /// Looks the members of the page up in another set. `keep` gets the score of each, and its score there if it has one. It returns the
    /// new score, or `None` to drop the member.
    pub(crate) fn sift(&mut self, db: &mut Db<'_>, other: &Input, keep: impl Fn(f64, Option<f64>) -> Option<f64>) -> Done {
        db.work(1 + (self.page.len() as u64 / PAGE_ELEMENTS) as u32)?;
        let (mut left, scores) = (0, self.scores_in(db, other)?);
        for (at, there) in scores.into_iter().enumerate() {
            // No branch depends on the outcome, which a CPU cannot predict.
            let score = keep(self.page[at].score, there);
            self.page[left] = Candidate { score: score.unwrap_or_default(), ..self.page[at] };
            left += usize::from(score.is_some());
        }
        self.page.truncate(left);
        Ok(())
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = (&[u8], f64)> {
        self.page.iter().map(|member| (member.name_in(&self.names), member.score))
    }

    /// The lookups wait together: for memory, for the disk, and for another partition.
    fn look_up(&self, db: &mut Db<'_>, tree: &Tree) -> Result<Vec<Option<f64>>, CommandError> {
        let mut scores = Vec::with_capacity(self.page.len());
        for some in self.page.chunks(LOOKUPS_AT_ONCE) {
            let members = some.iter().map(|member| member.name_in(&self.names));
            db.writes.nodes.forget_leaves();
            let mut descents = Vec::with_capacity(some.len());
            descents.extend(members.clone().filter_map(|member| Descent::begin(tree, member)));
            descend(db, descents);
            for member in members {
                match tree.see(db, member, |found| found.map(score_in)) {
                    Err(CommandError::Retry) => {}
                    score => scores.push(score?),
                }
            }
        }
        if scores.len() == self.page.len() { Ok(scores) } else { Err(CommandError::Retry) }
    }

    fn scores_in(&self, db: &mut Db<'_>, other: &Input) -> Result<Vec<Option<f64>>, CommandError> {
        let Range { start: mut from, end } = self.places;
        let expected = |from: u64| (u128::from(end - from) * u128::from(other.len()) / u128::from(PLACES)) as u64;
        if let Some(tree) = other.by_member().filter(|_| expected(from) >= WALKED_A_LOOKUP * self.page.len() as u64) {
            return self.look_up(db, tree);
        }
        let (index, mut scores) = (Index::of(self, db.writes.seed), vec![None; self.page.len()]);
        let Some(tree) = other.by_member() else {
            other.walk(db, &mut |member, score| {
                index.find(member).into_iter().for_each(|at| scores[at] = Some(score));
                Ok(true)
            })?;
            return Ok(scores);
        };
        while from < end {
            let next = tree.scan(db, from, expected(from), &mut |item| {
                index.find(item.first).into_iter().for_each(|at| scores[at] = Some(score_in(item.second)));
                Ok(())
            })?;
            from = if next == 0 { PLACES } else { next };
        }
        Ok(scores)
    }
}

/// Finds the members of a page by name, with linear probing.
struct Index<'s> {
    sieve: &'s Sieve,
    /// So that no client can choose members that collide.
    seed: u64,
    /// The position of a member in its page plus 1, or 0.
    slots: Vec<u32>,
}

impl<'s> Index<'s> {
    fn of(sieve: &'s Sieve, seed: u64) -> Index<'s> {
        let mut index = Index { sieve, seed, slots: vec![0; (SLOTS_OF_MEMBER * sieve.page.len()).next_power_of_two()] };
        for (number, (member, _)) in (1..).zip(sieve.members()) {
            let slot = index.slot_of(member);
            index.slots[slot] = number;
        }
        index
    }

    /// The slot that has the member, or the empty one where it belongs.
    #[inline(always)]
    fn slot_of(&self, member: &[u8]) -> usize {
        let (Sieve { names, page, .. }, mask) = (self.sieve, self.slots.len() - 1);
        let mut slot = xxh3_64_with_seed(member, self.seed) as usize & mask;
        while self.slots[slot].checked_sub(1).is_some_and(|at| page[at as usize].name_in(names) != member) {
            slot = (slot + 1) & mask;
        }
        slot
    }

    #[inline(always)]
    fn find(&self, member: &[u8]) -> Option<usize> {
        (self.slots[self.slot_of(member)] as usize).checked_sub(1)
    }
}
