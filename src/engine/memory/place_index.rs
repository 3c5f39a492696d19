//! Where a memtable finds a place: from the place's hash to an address in its arena.
//!
//! A bucket is one line of the processor's caches: seven hashes of 32 bits with their addresses, so a lookup costs one miss and knows
//! whether the entry is worth a second one. It grows by linear hashing (Litwin, "Linear hashing: a new tool for file and table addressing",
//! 1980): one bucket after another is split in two, a few an insertion, and what is needed for that stands in the bucket. So no insertion
//! ever moves all. What finds no place in its bucket lies in a small table beside, and the bucket remembers that there is something.

use hashbrown::HashTable;
use ringkv_base::prefetch::prefetch;
use ringkv_io::memory::pages::{HUGE_PAGE_BYTES, Pages};

/// What a lookup gives: an address in the memtable's arena.
pub(crate) type Addr = u32;

/// One line: hashes, their addresses, how many there are, and a mark for each of its entries that lies, or lay, beside.
type Bucket = [u32; BUCKET_WORDS];
const BUCKET_WORDS: usize = 16;
const SLOTS: usize = 7;
const ADDRS: usize = SLOTS;
const LEN: usize = 2 * SLOTS;
const MARKS: usize = LEN + 1;

/// Buckets are split when they hold so many on average; one in eight has more than it can take then.
const LOAD_MAX: usize = 5;
/// Splits an insertion, once it is time: all buckets are split before they hold much more.
const SPLITS: usize = 2;
/// Buckets of the first segment, 16 KiB, and of the second; each further one has as many as all before it.
const FIRST: usize = 256;

const _: () = assert!(BUCKET_WORDS * size_of::<u32>() == 64 && MARKS < BUCKET_WORDS, "one line");
const _: () = assert!(FIRST.is_power_of_two());

/// A bit for each slot that has the tag.
#[inline]
fn matching(bucket: &Bucket, tag: u32) -> u32 {
    let equal = bucket[..SLOTS].iter().enumerate().fold(0, |bits, (slot, other)| bits | u32::from(*other == tag) << slot);
    equal & ((1 << bucket[LEN]) - 1)
}

/// One of 32 bits. Marks stay when buckets are split, so with a single one most lookups would have to ask the table beside.
#[inline]
fn mark(tag: u32) -> u32 {
    1 << (tag >> 27)
}

/// False: there is no room.
fn push(bucket: &mut Bucket, tag: u32, addr: Addr) -> bool {
    let slot = bucket[LEN] as usize;
    if slot == SLOTS {
        return false;
    }
    (bucket[slot], bucket[ADDRS + slot]) = (tag, addr);
    bucket[LEN] += 1;
    true
}

fn take_out(bucket: &mut Bucket, slot: usize) {
    bucket[LEN] -= 1;
    let last = bucket[LEN] as usize;
    (bucket[slot], bucket[ADDRS + slot]) = (bucket[last], bucket[ADDRS + last]);
}

/// The index of one memtable.
#[derive(Debug)]
pub(crate) struct PlaceIndex {
    /// Memory of the host as far as there are buckets.
    segments: Vec<Pages>,
    /// In use: from `round` to twice as many, of which the first `buckets - round` are split already.
    buckets: usize,
    /// A power of two.
    round: usize,
    entries: usize,
    spilled: HashTable<(u32, Addr)>,
}

impl Default for PlaceIndex {
    fn default() -> PlaceIndex {
        PlaceIndex { segments: vec![segment(FIRST)], buckets: FIRST, round: FIRST, entries: 0, spilled: HashTable::new() }
    }
}

fn segment(buckets: usize) -> Pages {
    Pages::new(buckets * size_of::<Bucket>())
}

/// The segment of a bucket, and its place there.
#[inline]
fn split_number(at: usize) -> (usize, usize) {
    let segment = (usize::BITS - (at / FIRST).leading_zeros()) as usize;
    (segment, if segment == 0 { at } else { at - (FIRST << (segment - 1)) })
}

/// For the table beside, which wants more bits than a tag has.
fn spread(tag: u32) -> u64 {
    let wide = u64::from(tag).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    wide ^ wide >> 32
}

impl PlaceIndex {
    /// Where a tag's entry belongs: among twice as many as in this round's beginning, where that bucket was split off already.
    #[inline]
    fn home(&self, tag: u32) -> usize {
        let wide = tag as usize & (2 * self.round - 1);
        if wide < self.buckets { wide } else { wide - self.round }
    }

    #[inline]
    fn bucket(&self, at: usize) -> &Bucket {
        let (segment, at) = split_number(at);
        &self.segments[segment].words().as_chunks().0[at]
    }

    fn bucket_mut(&mut self, at: usize) -> &mut Bucket {
        let (segment, at) = split_number(at);
        &mut self.segments[segment].words_mut().as_chunks_mut().0[at]
    }

    /// The address under `tag` that `is_it`.
    #[inline(always)]
    pub(crate) fn find(&self, tag: u32, is_it: impl Fn(Addr) -> bool) -> Option<Addr> {
        let bucket = self.bucket(self.home(tag));
        let mut matching = matching(bucket, tag);
        while matching != 0 {
            let addr = bucket[ADDRS + matching.trailing_zeros() as usize];
            if is_it(addr) {
                return Some(addr);
            }
            matching &= matching - 1;
        }
        self.find_beside(bucket, tag, is_it)
    }

    #[inline]
    fn find_beside(&self, bucket: &Bucket, tag: u32, is_it: impl Fn(Addr) -> bool) -> Option<Addr> {
        if bucket[MARKS] & mark(tag) == 0 {
            return None;
        }
        self.spilled.find(spread(tag), |(other, addr)| *other == tag && is_it(*addr)).map(|(_, addr)| *addr)
    }

    /// Begins to load what `find` looks at first.
    #[inline]
    pub(crate) fn prefetch(&self, tag: u32) {
        prefetch(self.bucket(self.home(tag)));
    }

    /// The address that a lookup is likely to read, once the bucket is there.
    #[inline(always)]
    pub(crate) fn likely(&self, tag: u32) -> Option<Addr> {
        let bucket = self.bucket(self.home(tag));
        let matching = matching(bucket, tag);
        if matching == 0 { self.find_beside(bucket, tag, |_| true) } else { Some(bucket[ADDRS + matching.trailing_zeros() as usize]) }
    }

    /// Adds an address that is not there.
    pub(crate) fn insert(&mut self, tag: u32, addr: Addr) {
        self.entries += 1;
        if self.entries > LOAD_MAX * self.buckets || self.buckets > self.round {
            (0..SPLITS).for_each(|_| self.split());
        }
        let home = self.home(tag);
        self.place(home, tag, addr);
    }

    fn place(&mut self, at: usize, tag: u32, addr: Addr) {
        let bucket = self.bucket_mut(at);
        if !push(bucket, tag, addr) {
            bucket[MARKS] |= mark(tag);
            self.spilled.insert_unique(spread(tag), (tag, addr), |(tag, _)| spread(*tag));
        }
    }

    /// Splits the next bucket: what has one more bit of the tag set moves to a new one at the end.
    fn split(&mut self) {
        let (from, to) = (self.buckets - self.round, self.buckets);
        if split_number(to).0 == self.segments.len() {
            self.segments.push(segment(to));
        }
        let old = std::mem::take(self.bucket_mut(from));
        for at in [from, to] {
            self.bucket_mut(at)[MARKS] = old[MARKS];
        }
        for slot in 0..old[LEN] as usize {
            let at = if old[slot] as usize & self.round == 0 { from } else { to };
            self.place(at, old[slot], old[ADDRS + slot]);
        }
        self.buckets += 1;
        if self.buckets == 2 * self.round {
            self.round = self.buckets;
        }
    }

    /// Takes an address out that is there.
    pub(crate) fn remove(&mut self, tag: u32, addr: Addr) {
        self.entries -= 1;
        let home = self.home(tag);
        let bucket = self.bucket_mut(home);
        if let Some(slot) = (0..bucket[LEN] as usize).find(|&slot| bucket[ADDRS + slot] == addr) {
            return take_out(bucket, slot);
        }
        let found = self.spilled.find_entry(spread(tag), |(_, other)| *other == addr);
        found.expect("what is removed is there").remove();
    }

    /// All memory that it holds.
    pub(crate) fn bytes(&self) -> usize {
        let reserved = self.segments.iter().map(|segment| segment.len()).sum::<usize>();
        // Of the last segment, which may be large, only what has buckets.
        let touched = (self.buckets * size_of::<Bucket>()).next_multiple_of(HUGE_PAGE_BYTES);
        touched.min(reserved) + self.spilled.allocation_size()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;
    use std::collections::BTreeMap;

    /// Few bits, so that some tags have several addresses.
    fn tag_of(addr: Addr) -> u32 {
        (addr.wrapping_mul(0x85EB_CA6B) >> 12) ^ addr << 20
    }

    #[test]
    fn what_was_put_in_is_found_while_it_grows_and_what_was_taken_out_is_not() {
        let mut prng = Prng::new(11);
        let (mut index, mut model) = (PlaceIndex::default(), BTreeMap::new());
        for _ in 0..120_000 {
            let addr = prng.below(60_000) as Addr;
            if model.remove(&addr).is_some() {
                index.remove(tag_of(addr), addr);
            } else {
                index.insert(tag_of(addr), addr);
                model.insert(addr, ());
            }
        }
        assert!((0..60_000).all(|addr| index.find(tag_of(addr), |found| found == addr).is_some() == model.contains_key(&addr)));
        assert_eq!(index.entries, model.len());
    }

    #[test]
    fn few_lie_beside_and_an_entry_costs_little_memory() {
        let (mut index, mut prng) = (PlaceIndex::default(), Prng::new(2));
        for addr in 0..500_000 {
            index.insert(prng.next_u64() as u32, addr);
            let spilled = index.spilled.len();
            assert!(addr < 10_000 || spilled < addr as usize / 10, "{spilled} of {addr}");
        }
        assert!(index.bytes() < 500_000 * 28, "{} bytes", index.bytes());
    }

    #[test]
    fn tags_that_are_all_the_same_are_found_too() {
        let mut index = PlaceIndex::default();
        (0..1000).for_each(|addr| index.insert(7, addr));
        assert!((0..1000).all(|addr| index.find(7, |found| found == addr) == Some(addr)));
        assert_eq!(index.find(7, |_| false), None);
    }
}
