//! How many keys the databases of a core have, without counting them.
//!
//! A write does not look whether its key was there, so a plain counter could not follow. Instead a core keeps a **sample**: all keys whose
//! place (a part of the key's hash) lies below a bound, each with its deadline. Places are spread evenly, so the whole is to the sample as
//! all places are to those below the bound. While the sample has all keys, the count is exact.
//!
//! The samples of a core's databases share `entries_max`. When they outgrow it, the largest one lowers its bound and lets go of what lies
//! above. When there is room again, and after a start, `keep_counting` raises bounds: it reads the keys above, a page at a time. The
//! error is one in the root of the entries: 0.25 % where one large database has the 200,000 of a core with much memory, 0.5 % with the
//! 50,000 of a small one (one standard deviation).
//!
//! The first count after a start goes on until the sample is whole or has to give way. No size is told before that, so a start or a new
//! leader does not turn an exact count into an estimate.
//!
//! All writes to keys come by `wrote` when they are committed. What changes a database in another way says so: `emptied` and `forget`.

use crate::places::INDEXES;
use crate::places::PLACES;
use ringkv_base::limits::DATABASES;
use ringkv_base::map::{Map, Seeded};
use ringkv_base::record::SLOT_BITS;
use ringkv_base::time::WallMs;
use ringkv_command::db::{New, Write};
use ringkv_io::Io;
use ringkv_io::executor::signal::Signal;
use ringkv_spread::map::Order;
use std::cell::{Cell, RefCell};
use std::time::Duration;

/// Entries of a core with little memory, and with much. A table of a power of two is full with seven eighths of that.
const ENTRIES_MIN: usize = (1 << 16) / 8 * 7;
const ENTRIES_MAX: usize = (1 << 18) / 8 * 7;
/// Between these, one part in so many of a core's memory.
const MEMORY_PART: usize = 32;
/// From so many entries on, the error is about half a percent, and nobody waits for more.
const KNOWN: usize = 1 << 15;
/// Writes that may come in while a page is read; after more it is read again.
const MEANWHILE_MAX: usize = 64 * 1024;
/// Of a small sample, expired entries go whenever somebody asks; of a larger one, this often.
const PURGED_AT_ONCE: usize = 16 * 1024;
const PURGE_EVERY_MS: u64 = 1_000;
/// Of `entries_max`, so much must be free for bounds to rise.
const FREE_PART: usize = 4;
/// A client waits at most this long for a count. A working disk takes a fraction of a second.
const PATIENCE: Duration = Duration::from_secs(30);

/// How many keys a database has, how many of them expire, and in how many milliseconds on average.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    pub database: u16,
    pub keys: u64,
    pub expires: u64,
    pub ttl_ms: u64,
}

impl Size {
    /// Adds another part of the same database.
    pub fn add(&mut self, other: &Size) {
        let ttl_sum = u128::from(self.ttl_ms) * u128::from(self.expires) + u128::from(other.ttl_ms) * u128::from(other.expires);
        self.keys += other.keys;
        self.expires += other.expires;
        self.ttl_ms = (ttl_sum / u128::from(self.expires.max(1))) as u64;
    }
}

/// A hash, a deadline, and a table that is not quite full.
const ENTRY_BYTES: usize = 20;

/// What has become of a key: its deadline, or none: it is gone.
type Change = (u64, Option<WallMs>);

/// The sample of one database.
struct Sample {
    /// All keys whose place lies below are in it.
    bound: u64,
    /// By the key's hash; 0: it never expires.
    deadlines: Map<u64, WallMs>,
    /// Those that expire, and the sum of their deadlines.
    expires: u64,
    deadline_sum: u128,
    /// None of them has expired before.
    due_ms: WallMs,
    /// When expired ones were last let go.
    purged_ms: WallMs,
    /// While a page is read from the bound on: what changes there meanwhile.
    meanwhile: Option<Vec<Change>>,
    /// It has not given way since it began with no keys.
    is_new: bool,
    /// The last page could not be read.
    has_failed: bool,
}

impl Sample {
    fn new(seed: u64) -> Sample {
        let deadlines = Map::with_hasher(Seeded(seed));
        Sample {
            bound: 0,
            deadlines,
            expires: 0,
            deadline_sum: 0,
            due_ms: WallMs::MAX,
            purged_ms: 0,
            meanwhile: None,
            is_new: true,
            has_failed: false,
        }
    }

    fn len(&self) -> usize {
        self.deadlines.len()
    }

    fn is_whole(&self) -> bool {
        self.bound == PLACES
    }

    fn is_in_first_count(&self) -> bool {
        self.is_new && !self.is_whole()
    }

    fn change(&mut self, (hash, deadline): Change) {
        let before = match deadline {
            Some(deadline_ms) => self.deadlines.insert(hash, deadline_ms),
            None => self.deadlines.remove(&hash),
        };
        if let Some(before_ms @ 1..) = before {
            self.expires -= 1;
            self.deadline_sum -= u128::from(before_ms);
        }
        if let Some(deadline_ms @ 1..) = deadline {
            self.count_deadline(deadline_ms);
        }
    }

    fn count_deadline(&mut self, deadline_ms: WallMs) {
        self.expires += 1;
        self.deadline_sum += u128::from(deadline_ms);
        self.due_ms = self.due_ms.min(deadline_ms);
    }

    /// Checks the totals against the entries. It takes linear time, and does nothing in a release build.
    fn check_invariants(&self) {
        let deadlines = || self.deadlines.values().copied().filter(|deadline_ms| *deadline_ms > 0);
        debug_assert_eq!(self.expires, deadlines().count() as u64, "the count of expiring keys matches the sample");
        debug_assert_eq!(self.deadline_sum, deadlines().map(u128::from).sum::<u128>(), "the deadlines of the sample add up");
        debug_assert!(deadlines().all(|deadline_ms| deadline_ms >= self.due_ms), "no key of the sample expires before `due_ms`");
    }

    /// Lets go of the others.
    fn retain(&mut self, mut is_kept: impl FnMut(u64, WallMs) -> bool) {
        self.check_invariants();
        let mut deadlines = std::mem::replace(&mut self.deadlines, Map::with_hasher(Seeded(0)));
        (self.expires, self.deadline_sum, self.due_ms) = (0, 0, WallMs::MAX);
        deadlines.retain(|hash, deadline_ms| {
            let is_kept = is_kept(*hash, *deadline_ms);
            if is_kept && *deadline_ms > 0 {
                self.count_deadline(*deadline_ms);
            }
            is_kept
        });
        self.deadlines = deadlines;
    }

    /// Lets go of what has expired. That looks at all entries: of many, once a second at most, unless there `is_need`.
    fn purge(&mut self, now_ms: WallMs, is_need: bool) {
        let is_soon = now_ms.saturating_sub(self.purged_ms) < PURGE_EVERY_MS && self.len() > PURGED_AT_ONCE;
        if self.due_ms <= now_ms && (is_need || !is_soon) {
            self.purged_ms = now_ms;
            self.retain(|_, deadline_ms| deadline_ms == 0 || deadline_ms > now_ms);
        }
    }

    /// Lets go of the upper eighth.
    fn lower(&mut self) {
        self.bound -= self.bound.div_ceil(8);
        self.meanwhile = None;
        self.is_new = false;
        let bound = self.bound;
        self.retain(|hash, _| hash >> SLOT_BITS < bound);
    }

    fn clear(&mut self, bound: u64) {
        self.retain(|_, _| false);
        (self.bound, self.meanwhile) = (bound, None);
        self.is_new = true;
        self.has_failed = false;
    }

    /// The size of the whole database.
    fn size(&self, database: u16, now_ms: WallMs) -> Size {
        let whole = |part: u64| (u128::from(part) * u128::from(PLACES)).checked_div(u128::from(self.bound)).unwrap_or(0) as u64;
        let later_ms = self.deadline_sum.checked_div(u128::from(self.expires)).unwrap_or(0) as u64;
        Size { database, keys: whole(self.len() as u64), expires: whole(self.expires), ttl_ms: later_ms.saturating_sub(now_ms) }
    }
}

/// Estimates the number of keys in each database of a core, from a sample of their hashes.
pub struct Counts {
    samples: RefCell<Vec<Sample>>,
    /// Writes to places from here on are of no interest, by database.
    filters: Box<[Cell<u64>]>,
    entries_max: usize,
    /// A bound may rise; a bound has risen.
    pub has_room: Signal,
    pub risen: Signal,
    /// Whether `keep_counting` runs. It does not on the cores of a cluster.
    pub is_kept: Cell<bool>,
    /// A client has asked for a size that is not known yet.
    pub is_awaited: Cell<bool>,
}

impl Counts {
    /// For a core with so much memory.
    pub fn new(seed: u64, core_bytes: usize) -> Counts {
        Counts::with_entries(seed, (core_bytes / MEMORY_PART / ENTRY_BYTES).clamp(ENTRIES_MIN, ENTRIES_MAX))
    }

    fn with_entries(seed: u64, entries_max: usize) -> Counts {
        Counts {
            samples: RefCell::new((0..DATABASES).map(|_| Sample::new(seed)).collect()),
            filters: vec![Cell::new(0); INDEXES].into(),
            entries_max,
            has_room: Signal::default(),
            risen: Signal::default(),
            is_kept: Cell::new(false),
            is_awaited: Cell::new(false),
        }
    }

    /// Adds empty samples, up to that of a new part of a spread database.
    pub(crate) fn extend_to(&self, database: u16, seed: u64) {
        let had = self.samples.borrow().len() as u16;
        for new in had..=database {
            self.samples.borrow_mut().push(Sample::new(seed));
            self.emptied(new);
        }
    }

    /// Bytes of the samples, nearly.
    pub fn bytes(&self) -> usize {
        let bytes = |sample: &Sample| sample.deadlines.capacity() * ENTRY_BYTES;
        self.samples.borrow().iter().map(bytes).sum()
    }

    /// Loads the entries of keys that `wrote` is told of next. Lookups in a row wait for memory together.
    pub fn prefetch(&self, database: u16, order: Order, writes: &[Write]) {
        let (sample, filter) = (&self.samples.borrow()[usize::from(database)], self.filters[usize::from(database)].get());
        let hashes = writes.iter().filter(|write| write.new != New::Parts).map(|write| order.hash(&write.key));
        std::hint::black_box(hashes.filter(|hash| hash >> SLOT_BITS < filter && sample.deadlines.contains_key(hash)).count());
    }

    /// A write to a key of a database was stored.
    pub fn wrote(&self, database: u16, order: Order, write: &Write, now_ms: WallMs) {
        let deadline = if write.new == New::Absent { None } else { Some(write.deadline_ms) };
        self.change(database, (order.hash(&write.key), deadline), now_ms);
    }

    #[inline]
    fn change(&self, database: u16, change: Change, now_ms: WallMs) {
        if change.0 >> SLOT_BITS < self.filters[usize::from(database)].get() {
            self.change_sample(database, change, now_ms);
        }
    }

    fn change_sample(&self, database: u16, change: Change, now_ms: WallMs) {
        let mut samples = self.samples.borrow_mut();
        let sample = &mut samples[usize::from(database)];
        debug_assert!(self.filters[usize::from(database)].get() >= sample.bound, "the filter passes every write to the sample");
        if change.0 >> SLOT_BITS < sample.bound {
            sample.change(change);
        } else if let Some(meanwhile) = &mut sample.meanwhile {
            meanwhile.push(change);
            if meanwhile.len() > MEANWHILE_MAX {
                sample.meanwhile = None;
            }
        }
        if change.1.is_some() {
            self.bound_entries(&mut samples, now_ms);
        }
        self.set_filter(database, &samples);
        if change.1.is_none() && !samples[usize::from(database)].is_whole() && self.next_to_rise(&samples).is_some() {
            self.has_room.raise();
        }
    }

    fn set_filter(&self, database: u16, samples: &[Sample]) {
        let sample = &samples[usize::from(database)];
        self.filters[usize::from(database)].set(if sample.meanwhile.is_some() { PLACES } else { sample.bound });
    }

    /// While there are too many entries, the largest sample gives way.
    fn bound_entries(&self, samples: &mut [Sample], now_ms: WallMs) {
        while samples.iter().map(Sample::len).sum::<usize>() > self.entries_max {
            let largest = (0..samples.len() as u16).max_by_key(|number| samples[usize::from(*number)].len()).unwrap_or(0);
            let sample = &mut samples[usize::from(largest)];
            let before = sample.len();
            sample.purge(now_ms, true);
            if sample.len() > before - before / 8 {
                sample.lower();
            }
            self.set_filter(largest, samples);
        }
    }

    /// The share of a database where all are large.
    fn share(&self, samples: &[Sample]) -> usize {
        self.entries_max / samples.iter().filter(|sample| sample.len() > 0 || !sample.is_whole()).count().max(1)
    }

    /// The database whose bound is to rise: the one that knows least.
    fn next_to_rise(&self, samples: &[Sample]) -> Option<u16> {
        let first = (0..samples.len() as u16).filter(|number| samples[usize::from(*number)].is_in_first_count());
        if let Some(least) = first.min_by_key(|number| (samples[usize::from(*number)].has_failed, samples[usize::from(*number)].len())) {
            return Some(least);
        }
        let least = (0..samples.len() as u16).filter(|number| !samples[usize::from(*number)].is_whole());
        let least = least.min_by_key(|number| samples[usize::from(*number)].len())?;
        let held: usize = samples.iter().map(Sample::len).sum();
        let has_room = held < self.entries_max - self.entries_max / FREE_PART;
        (has_room || samples[usize::from(least)].len() < self.share(samples) / 2).then_some(least)
    }

    /// There are no keys.
    pub fn emptied(&self, database: u16) {
        self.restart(database, PLACES);
    }

    /// The keys have changed in a way that nobody followed: they are looked at anew.
    pub fn forget(&self, database: u16) {
        self.restart(database, 0);
        self.has_room.raise();
    }

    fn restart(&self, database: u16, bound: u64) {
        let mut samples = self.samples.borrow_mut();
        samples[usize::from(database)].clear(bound);
        self.set_filter(database, &samples);
        self.risen.raise();
    }

    /// Begins a page: where it starts.
    pub fn begin(&self, database: u16) -> u64 {
        let mut samples = self.samples.borrow_mut();
        let sample = &mut samples[usize::from(database)];
        sample.meanwhile = Some(Vec::new());
        let bound = sample.bound;
        self.set_filter(database, &samples);
        bound
    }

    /// Ends it. `end`: up to there these are all keys, but for what has changed meanwhile.
    pub fn end(&self, database: u16, end: u64, keys: impl Iterator<Item = (u64, WallMs)>, now_ms: WallMs) {
        let mut samples = self.samples.borrow_mut();
        let sample = &mut samples[usize::from(database)];
        // None: the bound has changed, or too much else.
        if let Some(meanwhile) = sample.meanwhile.take() {
            let keys = keys.map(|(hash, deadline_ms)| (hash, Some(deadline_ms)));
            let below = |change: &Change| change.0 >> SLOT_BITS < end;
            keys.chain(meanwhile).filter(below).for_each(|change| sample.change(change));
            sample.bound = end;
            sample.has_failed = false;
        }
        self.bound_entries(&mut samples, now_ms);
        self.set_filter(database, &samples);
        self.risen.raise();
    }

    /// The page could not be read.
    pub fn give_up(&self, database: u16) {
        let mut samples = self.samples.borrow_mut();
        let sample = &mut samples[usize::from(database)];
        sample.meanwhile = None;
        sample.has_failed = true;
        self.set_filter(database, &samples);
        self.risen.raise();
    }

    /// The database whose bound is to rise now.
    pub fn next(&self, now_ms: WallMs) -> Option<u16> {
        let mut samples = self.samples.borrow_mut();
        samples.iter_mut().for_each(|sample| sample.purge(now_ms, false));
        self.next_to_rise(&samples)
    }

    /// Whether the size is as good as the manual promises.
    pub fn is_known(&self, database: u16) -> bool {
        let samples = self.samples.borrow();
        let sample = &samples[usize::from(database)];
        sample.is_whole() || !sample.is_new && sample.len() >= KNOWN.min(self.share(&samples) / 2)
    }

    /// The sample has all keys below this place. 0: no page was read, so there is not even an estimate.
    pub fn bound(&self, database: u16) -> u64 {
        self.samples.borrow()[usize::from(database)].bound
    }

    /// Waits until the sizes of these databases are known. It gives up if the disk fails or hangs.
    pub async fn wait_for(&self, io: &Io, databases: impl Iterator<Item = u16> + Clone) {
        let has_failed = |database| self.samples.borrow()[usize::from(database)].has_failed;
        let is_over = || databases.clone().all(|database| self.is_known(database) || has_failed(database));
        if self.is_kept.get() && !is_over() {
            self.is_awaited.set(true);
            self.has_room.raise();
            io.within(PATIENCE, self.risen.until(is_over)).await;
        }
    }

    pub fn size(&self, database: u16, now_ms: WallMs) -> Size {
        let mut samples = self.samples.borrow_mut();
        let sample = &mut samples[usize::from(database)];
        sample.purge(now_ms, false);
        sample.size(database, now_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;
    use std::collections::BTreeMap;

    const FEW: usize = 2_000;

    /// A database as it is, beside what is known of it.
    struct World {
        counts: Counts,
        keys: BTreeMap<u64, WallMs>,
        prng: Prng,
        now_ms: WallMs,
    }

    impl World {
        fn new(seed: u64) -> World {
            let counts = Counts::with_entries(seed, FEW);
            (0..u16::from(DATABASES)).for_each(|number| counts.emptied(number));
            World { counts, keys: BTreeMap::new(), prng: Prng::new(seed), now_ms: 1_000 }
        }

        /// Sets, overwrites and deletes keys; some expire.
        fn write(&mut self, keys: u64, deletes_of_ten: u64) {
            // Spread over all places as hashes are.
            let hash = self.prng.below(keys).wrapping_add(1).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(17);
            let hash = hash.wrapping_mul(0xD6E8_FEB8_6659_FD93);
            let later_ms = if self.prng.one_in(3) { self.now_ms + 1 + self.prng.below(5_000) } else { 0 };
            let deadline = if self.prng.below(10) < deletes_of_ten { None } else { Some(later_ms) };
            match deadline {
                Some(deadline_ms) => drop(self.keys.insert(hash, deadline_ms)),
                None => drop(self.keys.remove(&hash)),
            }
            self.counts.change(0, (hash, deadline), self.now_ms);
            self.now_ms += u64::from(self.prng.one_in(4));
        }

        /// What `keep_counting` does, with writes while a page is read.
        fn rise(&mut self, meanwhile: u64) {
            while self.counts.next(self.now_ms).is_some() {
                let from = self.counts.begin(0);
                let now_ms = self.now_ms;
                let live = |(_, deadline_ms): &(&u64, &WallMs)| **deadline_ms == 0 || **deadline_ms > now_ms;
                let mut above = self.keys.range(from << SLOT_BITS..).filter(live).map(|(hash, deadline_ms)| (*hash, *deadline_ms));
                let page: Vec<_> = above.by_ref().take(100).collect();
                let end = above.next().map_or(PLACES, |(hash, _)| hash >> SLOT_BITS);
                (0..meanwhile).for_each(|_| self.write(20_000, 3));
                self.counts.end(0, end, page.into_iter(), self.now_ms);
            }
        }

        fn check(&mut self, what: &str) {
            let now_ms = self.now_ms;
            self.keys.retain(|_, deadline_ms| *deadline_ms == 0 || *deadline_ms > now_ms);
            let size = self.counts.size(0, now_ms);
            let (keys, expires) = (self.keys.len() as u64, self.keys.values().filter(|deadline_ms| **deadline_ms != 0).count() as u64);
            let (is_whole, len) = (self.counts.samples.borrow()[0].is_whole(), self.counts.samples.borrow()[0].len());
            assert!(len <= FEW, "{what}: {len} entries");
            if is_whole {
                assert_eq!((size.keys, size.expires), (keys, expires), "{what}");
            }
            // Five standard deviations, of the few that expire nearly three.
            let is_near = |told: u64, is: u64| told.abs_diff(is) as f64 <= 5.0 * is as f64 / (len.max(1) as f64).sqrt() + 1.0;
            assert!(is_near(size.keys, keys) && is_near(size.expires, expires), "{what}: {size:?} of {keys} and {expires}");
        }
    }

    #[test]
    #[ignore = "full tier"]
    fn a_small_database_is_counted_exactly_and_a_large_one_nearly_whatever_happens() {
        for seed in 0..5 {
            let mut world = World::new(seed);
            (0..4_000).for_each(|_| world.write(1_500, 3));
            assert!(world.counts.samples.borrow()[0].is_whole());
            world.check("small");
            (0..60_000).for_each(|_| world.write(30_000, 2));
            assert!(!world.counts.samples.borrow()[0].is_whole());
            world.check("large");
            // A start: nothing is known, and others write on.
            world.counts.forget(0);
            world.rise(5);
            world.check("after a start");
            (0..300_000).for_each(|_| world.write(30_000, 10));
            world.rise(0);
            assert!(world.counts.samples.borrow()[0].is_whole());
            world.check("nearly empty");
            (0..100).for_each(|_| world.write(1_000, 0));
            world.counts.emptied(0);
            world.keys.clear();
            world.check("emptied");
            world.write(10, 0);
            world.check("one");
        }
    }

    #[test]
    fn after_a_start_a_size_is_known_only_once_it_is_as_exact_as_it_was() {
        let mut world = World::new(1);
        let step = u64::MAX / FEW as u64;
        world.keys = (1..FEW as u64).map(|at| (at * step, 0)).collect();
        world.counts.forget(0);
        world.counts.begin(0);
        world.counts.end(0, PLACES / 8 * 7, world.keys.clone().into_iter(), world.now_ms);
        assert!(world.counts.bound(0) > 0 && !world.counts.is_known(0));
        world.rise(0);
        assert!(world.counts.is_known(0));
        assert_eq!(world.counts.size(0, world.now_ms).keys, FEW as u64 - 1);
    }

    #[test]
    fn databases_share_the_entries() {
        let counts = Counts::with_entries(1, FEW);
        (0..u16::from(DATABASES)).for_each(|number| counts.emptied(number));
        let mut prng = Prng::new(7);
        let hashes: Vec<u64> = (0..20_000).map(|_| prng.below(u64::MAX)).collect();
        for (at, hash) in hashes.iter().enumerate() {
            counts.change((at % 2) as u16, (*hash, Some(0)), 0);
        }
        let lens: Vec<usize> = counts.samples.borrow().iter().map(Sample::len).take(2).collect();
        assert!(lens.iter().all(|len| (600..=1_200).contains(len)), "{lens:?}");
        assert!([0, 1].iter().all(|number| counts.size(*number, 0).keys.abs_diff(10_000) < 2_000));
        assert_eq!(counts.size(2, 0), Size { database: 2, ..Size::default() });
    }
}
