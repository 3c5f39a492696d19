//! All items of a key. `State::join` takes in shares in any order and any number of times, and the result is the same.

use super::item::{Horizon, Item};
use super::share::{Entry, Payload, ReplicaName, Share};
use ringkv_base::checksum::{hash64, hash64_seeded};
use ringkv_base::codec::Malformed;
use ringkv_base::record::{Record, Version};
use ringkv_base::time::WallMs;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// Memory of an item and of a share, beside their bytes.
pub(super) const ITEM_BYTES: usize = 112;
pub(super) const SHARE_BYTES: usize = 56;

/// What an item is. The numbers are stored. Where replicas have given a key several types, the highest shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Sort {
    Deadline = 0,
    Value = 1,
    Member = 2,
    Field = 3,
    Element = 4,
}

const SORTS: [Sort; 5] = [Sort::Deadline, Sort::Value, Sort::Member, Sort::Field, Sort::Element];

/// The name of an element of a list: see `lists`.
pub(super) type Position = [u8; 21];

/// Names an item. Items lie in the order of their hashes, so that ranges of hashes divide a key evenly.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ItemName {
    /// 0 for the value and the deadline.
    pub hash: u64,
    pub sort: Sort,
    pub bytes: Box<[u8]>,
}

impl ItemName {
    pub(crate) fn new(sort: Sort, bytes: &[u8]) -> ItemName {
        ItemName { hash: if sort >= Sort::Member { hash_of(bytes) } else { 0 }, sort, bytes: bytes.into() }
    }

    pub(crate) fn value() -> ItemName {
        ItemName::new(Sort::Value, b"")
    }

    pub(crate) fn deadline() -> ItemName {
        ItemName::new(Sort::Deadline, b"")
    }

    /// From the stored number of its sort.
    pub(crate) fn decode(sort: u8, bytes: &[u8]) -> Result<ItemName, Malformed> {
        let sort = SORTS.get(usize::from(sort)).filter(|sort| **sort >= Sort::Member || bytes.is_empty());
        let sort = sort.filter(|sort| **sort != Sort::Element || bytes.len() == size_of::<Position>());
        Ok(ItemName::new(*sort.ok_or(Malformed("unknown sort of item"))?, bytes))
    }

    fn position(&self) -> Option<Position> {
        Position::try_from(&*self.bytes).ok().filter(|_| self.sort == Sort::Element)
    }

    /// The element of the cell that has a replica's share.
    pub(crate) fn element(&self, replica: ReplicaName) -> Vec<u8> {
        [&[self.sort as u8][..], &self.bytes, &replica.to_be_bytes()].concat()
    }

    pub(crate) fn of_element(element: &[u8]) -> Result<(ItemName, ReplicaName), Malformed> {
        match element.split_last_chunk() {
            Some(([sort, bytes @ ..], replica)) => Ok((ItemName::decode(*sort, bytes)?, u64::from_be_bytes(*replica))),
            _ => Err(Malformed("the place of a share is too short")),
        }
    }
}

/// Of a member or field. It is also the cursor of a scan, so it fits the numbers of any language.
pub(crate) fn hash_of(member: &[u8]) -> u64 {
    (hash64(member) >> 11).max(1)
}

/// All hashes.
pub(crate) const WHOLE: RangeInclusive<u64> = 0..=u64::MAX >> 11;

/// A share as it is stored and sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareCell {
    pub element: Vec<u8>,
    pub version: Version,
    /// None for a tombstone.
    pub bytes: Vec<u8>,
}

impl ShareCell {
    pub fn cell(&self) -> Record<'_> {
        if self.bytes.is_empty() { Record::tombstone(self.version) } else { Record::value(self.version, &self.bytes) }
    }
}

/// An item as memory keeps it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Packed {
    /// In the order of names.
    pub shares: Vec<(ReplicaName, Version, Box<[u8]>)>,
    pub sum: u64,
    /// Of the newest write that is not replaced; 0: there is none.
    pub written_ms: WallMs,
}

impl Packed {
    pub(crate) fn item(&self) -> Item<'_> {
        let shares =
            self.shares.iter().map(|(replica, version, bytes)| (*replica, *version, Share::decode(bytes).expect("checked by join")));
        Item { shares: shares.collect() }
    }

    fn is_live(&self, expired_ms: WallMs) -> bool {
        self.written_ms >= expired_ms.max(1)
    }
}

/// What a share adds to the sums that replicas compare.
fn sum_of(hash: u64, sort: Sort, replica: ReplicaName, version: Version) -> u64 {
    hash64_seeded(&version.to_bytes(), hash ^ replica.wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(sort as u32))
}

/// What the deadlines of a key come to at some moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Expiry {
    /// All that was written before this time has expired.
    pub expired_ms: WallMs,
    /// When the whole key will expire; 0: never.
    pub deadline_ms: WallMs,
    pub older: Option<OlderDeadline>,
}

/// A deadline that is still to come, and holds only for the writes before a reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OlderDeadline {
    at_ms: WallMs,
    reset_ms: WallMs,
}

/// What clients can read of some items of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LiveSize {
    /// Of their names and values. All siblings count.
    pub bytes: usize,
    /// Some of it will expire.
    pub expires: bool,
}

/// Items that `State::live_size` looks at in one call.
const MEASURED_ITEMS_MAX: usize = 256;

/// See the module. Call `settle` before reading.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    items: BTreeMap<ItemName, Packed>,
    /// Items that are there, by sort.
    live: [usize; SORTS.len()],
    /// The elements that are there.
    list: BTreeSet<Position>,
    sum: u64,
    bytes: usize,
    floor: Version,
    expiry: Expiry,
    /// No write in it is newer.
    newest_ms: WallMs,
}

impl State {
    /// Takes in a share, unless a newer one of that replica is here.
    ///
    /// # Errors
    /// It is no share; nothing has changed.
    pub fn join(&mut self, element: &[u8], version: Version, bytes: &[u8]) -> Result<(), Malformed> {
        let (name, replica) = ItemName::of_element(element)?;
        self.newest_ms = Share::decode(bytes)?.entries.iter().map(|entry| entry.written_ms).fold(self.newest_ms, u64::max);
        let (hash, sort, name_bytes, position) = (name.hash, name.sort, name.bytes.len(), name.position());
        let packed = self.items.entry(name).or_default();
        let mut more = sum_of(hash, sort, replica, version);
        match packed.shares.binary_search_by_key(&replica, |(name, ..)| *name) {
            Ok(at) if packed.shares[at].1 >= version => return Ok(()),
            Ok(at) => {
                let (_, old_version, old_bytes) = std::mem::replace(&mut packed.shares[at], (replica, version, bytes.into()));
                more = more.wrapping_sub(sum_of(hash, sort, replica, old_version));
                self.bytes -= old_bytes.len();
            }
            Err(at) => {
                self.bytes += SHARE_BYTES + if packed.shares.is_empty() { ITEM_BYTES + name_bytes } else { 0 };
                packed.shares.reserve_exact(1);
                packed.shares.insert(at, (replica, version, bytes.into()));
            }
        }
        self.bytes += bytes.len();
        (packed.sum, self.sum) = (packed.sum.wrapping_add(more), self.sum.wrapping_add(more));
        self.live[sort as usize] -= usize::from(packed.is_live(self.expiry.expired_ms));
        let written_ms = packed.item().entries().map(|entry| entry.written_ms).max();
        packed.written_ms = written_ms.unwrap_or(0);
        self.live[sort as usize] += usize::from(packed.is_live(self.expiry.expired_ms));
        if let Some(position) = position {
            _ = if packed.is_live(self.expiry.expired_ms) { self.list.insert(position) } else { self.list.remove(&position) };
        }
        Ok(())
    }

    /// Drops the tombstones that a floor has passed, as compaction does (G3).
    pub fn forget(&mut self, floor: Version) {
        if floor <= std::mem::replace(&mut self.floor, floor) {
            return;
        }
        self.items.retain(|name, packed| {
            for (replica, version, _) in packed.shares.extract_if(.., |(_, version, bytes)| bytes.is_empty() && *version <= floor) {
                let less = sum_of(name.hash, name.sort, replica, version);
                (packed.sum, self.sum) = (packed.sum.wrapping_sub(less), self.sum.wrapping_sub(less));
                self.bytes -= SHARE_BYTES;
            }
            self.bytes -= if packed.shares.is_empty() { ITEM_BYTES + name.bytes.len() } else { 0 };
            !packed.shares.is_empty()
        });
    }

    /// What the key's deadlines come to at `now_ms`. Of concurrent ones the latest holds. One that is older than a reset holds only for the
    /// writes before that reset.
    pub(super) fn expiry(&self, now_ms: WallMs) -> Expiry {
        let item = self.item(&ItemName::deadline());
        let reset = item.entries().filter(Entry::is_reset).map(|entry| entry.order()).max();
        let (mut expiry, mut latest_ms, mut latest_older_ms) = (Expiry::default(), 0, 0);
        for entry in item.entries() {
            let Payload::Deadline { at_ms, past_ms } = entry.payload else { continue };
            expiry.expired_ms = expiry.expired_ms.max(past_ms);
            if !entry.is_reset() {
                let latest_ms = if Some(entry.order()) < reset { &mut latest_older_ms } else { &mut latest_ms };
                *latest_ms = (*latest_ms).max(if at_ms == 0 { WallMs::MAX } else { at_ms });
            }
        }
        match latest_ms {
            WallMs::MAX => return expiry,
            at_ms if at_ms <= now_ms => expiry.expired_ms = expiry.expired_ms.max(at_ms),
            at_ms => expiry.deadline_ms = at_ms,
        }
        let reset_ms = reset.map_or(0, |(written_ms, _)| written_ms);
        match latest_older_ms {
            WallMs::MAX => {}
            at_ms if at_ms <= now_ms => expiry.expired_ms = expiry.expired_ms.max(at_ms.min(reset_ms)),
            at_ms => expiry.older = (reset_ms > expiry.expired_ms).then_some(OlderDeadline { at_ms, reset_ms }),
        }
        expiry
    }

    /// Lets time pass.
    pub(crate) fn settle(&mut self, now_ms: WallMs) {
        let before_ms = self.expiry.expired_ms;
        self.expiry = self.expiry(now_ms);
        if self.expiry.expired_ms != before_ms {
            (self.live, self.list) = Default::default();
            for (name, _) in self.items.iter().filter(|(_, packed)| packed.is_live(self.expiry.expired_ms)) {
                self.live[name.sort as usize] += 1;
                self.list.extend(name.position());
            }
        }
    }

    pub(super) fn horizon(&self, now_ms: WallMs) -> Horizon {
        Horizon { now_ms, expired_ms: self.expiry.expired_ms }
    }

    /// When all of the key will have expired; 0: never.
    pub(super) fn deadline_ms(&self) -> WallMs {
        self.older_deadline_ms().unwrap_or(self.expiry.deadline_ms)
    }

    /// The key's deadline, if it is one from before a reset. That is so while the key has nothing that was written after the reset.
    pub(super) fn older_deadline_ms(&self) -> Option<WallMs> {
        let older = self.expiry.older.filter(|_| self.expiry.deadline_ms == 0)?;
        self.live_from(0).all(|(_, packed)| packed.written_ms < older.reset_ms).then_some(older.at_ms)
    }

    pub(super) fn newest_ms(&self) -> WallMs {
        self.newest_ms
    }

    pub(super) fn floor(&self) -> Version {
        self.floor
    }

    /// About the memory that it takes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Measures some items from the hash `from` on, and returns the hash to go on at. The size is `None` if all of them are removed or
    /// expired.
    pub fn live_size(&mut self, from: u64, now_ms: WallMs) -> (Option<LiveSize>, Option<u64>) {
        self.settle(now_ms);
        let (horizon, mut size) = (self.horizon(now_ms), None);
        let expires = self.expiry.deadline_ms != 0 || self.expiry.older.is_some();
        for (seen, (name, packed)) in self.live_from(from).enumerate() {
            if seen >= MEASURED_ITEMS_MAX && name.hash > from {
                return (size, Some(name.hash));
            }
            for (at, entry) in packed.item().entries().filter(|entry| horizon.shows(entry)).enumerate() {
                let size = size.get_or_insert(LiveSize { bytes: 0, expires });
                size.bytes += if at == 0 { name.bytes.len() } else { 0 };
                match entry.payload {
                    Payload::Value { bytes, deadline_ms } => {
                        size.bytes += bytes.len();
                        size.expires |= deadline_ms != 0;
                    }
                    _ => size.bytes += size_of::<i64>(),
                }
            }
        }
        (size, None)
    }

    /// Items, the removed ones among them.
    pub(crate) fn items(&self) -> usize {
        self.items.len()
    }

    pub(super) fn item(&self, name: &ItemName) -> Item<'_> {
        self.items.get(name).map(Packed::item).unwrap_or_default()
    }

    pub(super) fn has(&self, name: &ItemName) -> bool {
        self.items.get(name).is_some_and(|packed| packed.is_live(self.expiry.expired_ms))
    }

    pub(super) fn count(&self, sort: Sort) -> usize {
        self.live[sort as usize]
    }

    pub(super) fn list(&self) -> &BTreeSet<Position> {
        &self.list
    }

    /// The key's type; None: it is absent.
    pub(super) fn sort(&self) -> Option<Sort> {
        SORTS[1..].iter().copied().rfind(|sort| self.count(*sort) > 0)
    }

    pub(super) fn range(&self, hashes: &RangeInclusive<u64>) -> impl Iterator<Item = (&ItemName, &Packed)> + use<'_> {
        let (first, last) = (ItemName { hash: *hashes.start(), ..ItemName::deadline() }, *hashes.end());
        self.items.range(first..).take_while(move |(name, _)| name.hash <= last)
    }

    /// The value, members and fields that are there, from a hash on.
    pub(super) fn live_from(&self, hash: u64) -> impl Iterator<Item = (&ItemName, &Packed)> {
        self.range(&(hash..=u64::MAX)).filter(|(name, packed)| name.sort != Sort::Deadline && packed.is_live(self.expiry.expired_ms))
    }

    /// Equal on two replicas if they have the same shares in a range.
    pub fn sum(&self, hashes: &RangeInclusive<u64>) -> u64 {
        if *hashes == WHOLE { self.sum } else { self.range(hashes).fold(0, |sum, (_, packed)| sum.wrapping_add(packed.sum)) }
    }

    /// The shares in a range.
    pub(crate) fn cells(&self, hashes: &RangeInclusive<u64>) -> impl Iterator<Item = ShareCell> + use<'_> {
        self.range(hashes).flat_map(|(name, packed)| {
            let shares = packed.shares.iter();
            shares.map(|(replica, version, bytes)| ShareCell { element: name.element(*replica), version: *version, bytes: bytes.to_vec() })
        })
    }

    /// Whether another replica's share is newer than what is here. Below the floor nothing is (G4).
    pub(crate) fn lacks(&self, cell: &ShareCell) -> bool {
        let Ok((name, replica)) = ItemName::of_element(&cell.element) else { return false };
        let held = self.items.get(&name).and_then(|packed| packed.shares.iter().find(|(name, ..)| *name == replica));
        cell.version > self.floor && held.is_none_or(|(_, version, _)| *version < cell.version)
    }
}
