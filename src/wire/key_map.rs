//! Which partition owns a key.
//!
//! A [`Layout`] has a database's partitions and its prefix rules. A [`KeyMap`] has two layouts and a cursor, so it also describes a
//! database whose keys are moving. Placement is a disk format: a key is looked for only where these functions put it.
//!
//! An encoded map has these fields. Integers are little-endian.
//!
//! | part | fields |
//! | --- | --- |
//! | map | order `u8`, epoch `u64`, plan `u64`, cursor `u64`, is_undoing `u8`, old layout, new layout, sources if any |
//! | source | partition `u16`, cursor `u64` |
//! | layout | count `u16`, partitions `u16` with home first, count `u16`, rules sorted by prefix |
//! | rule | kind `u8`, length `u16`, prefix |

mod layout;
#[cfg(test)]
mod tests;

pub use layout::{Kind, Layout, PREFIX_BYTES_MAX, PartitionId, QUEUE_PREFIXES, RULES_MAX, Rule};

use layout::SLOTS;
use ringkv_base::checksum::hash64;
use ringkv_base::codec::{Malformed, Reader};
use ringkv_base::record::{SLOT_BITS, token_of};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// How many places there are.
pub const PLACES: u64 = 1 << (64 - SLOT_BITS);

/// The place of a key among those of its database. Scans and moves go through keys in this order.
#[inline]
pub fn place_of(key: &[u8]) -> u64 {
    hash64(key) >> SLOT_BITS
}

/// The order in which a database stores its keys. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// By `place_of`. Keys are spread evenly over the places.
    Hash = 1,
    /// By their tokens, so the keys of a slot or a vnode lie side by side.
    Slot = 2,
}

impl Order {
    /// A number for a key, whose upper bits are its place.
    #[inline]
    pub fn hash(self, key: &[u8]) -> u64 {
        if self == Order::Hash { hash64(key) } else { token_of(key) }
    }

    #[inline]
    pub fn place(self, key: &[u8]) -> u64 {
        self.hash(key) >> SLOT_BITS
    }
}

/// The slot of a place in `Order::Slot`.
pub fn slot_at(place: u64) -> u16 {
    (place / (PLACES / u64::from(SLOTS))) as u16
}

/// Where the keys of a database lie now. A move is `begin`, then `advanced` until the map is at rest; `turned` reverses it.
///
/// At rest, `old` equals `new` and the cursor is 0.
///
/// A *source* is a partition that loses keys. After `divided`, each source has a cursor of its own, and moves its keys beside the others
/// (`stepped`). That leaves the epoch as it is, so maps of one epoch differ, and must be `merged`. A partition knows the cursors of the
/// sources that it gives or takes keys for. Whoever changes the epoch then must lock all places in all partitions, and merge their maps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyMap {
    /// Rises with every change but `stepped`.
    pub epoch: u64,
    /// Rises when a move begins and when it ends.
    pub plan: u64,
    pub old: Arc<Layout>,
    pub new: Arc<Layout>,
    /// Places below the cursor follow `new`, the others `old`.
    pub cursor: u64,
    /// In a divided move these count instead, sorted by source. `cursor` then is 0, or while undoing the highest of them.
    pub cursors: Vec<(PartitionId, u64)>,
    /// Whether the cursor is going back to 0.
    pub is_undoing: bool,
    pub order: Order,
}

impl KeyMap {
    /// The map of a database that was never spread.
    pub fn plain(home: PartitionId) -> KeyMap {
        let layout = Arc::new(Layout::plain(home));
        KeyMap {
            epoch: 0,
            plan: 0,
            old: layout.clone(),
            new: layout,
            cursor: 0,
            cursors: Vec::new(),
            is_undoing: false,
            order: Order::Hash,
        }
    }

    /// Whether the map is at rest with all keys at home.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.old.is_plain() && self.new.is_plain()
    }

    #[inline]
    pub fn is_moving(&self) -> bool {
        self.cursor != 0 || self.old != self.new
    }

    #[inline]
    pub fn home(&self) -> PartitionId {
        self.old.home()
    }

    #[inline]
    pub fn owner(&self, key: &[u8]) -> PartitionId {
        if self.cursor == 0 && self.cursors.is_empty() { self.old.owner(key) } else { self.owner_in_move(key) }
    }

    fn owner_in_move(&self, key: &[u8]) -> PartitionId {
        let source = self.old.owner(key);
        if self.order.place(key) < self.cursor_of(source) { self.new.owner(key) } else { source }
    }

    /// The keys that `old` puts into this partition follow `new` below this place.
    pub fn cursor_of(&self, source: PartitionId) -> u64 {
        self.cursors.binary_search_by_key(&source, |(source, _)| *source).map_or(self.cursor, |at| self.cursors[at].1)
    }

    /// Whether the sources move their own keys now. Undoing has one cursor for all.
    pub fn is_divided(&self) -> bool {
        !self.cursors.is_empty() && !self.is_undoing
    }

    /// The partitions that may get keys from a source, sorted.
    pub fn targets_of(&self, source: PartitionId) -> Vec<PartitionId> {
        let mut targets: BTreeSet<_> = if self.old.rules() == self.new.rules() {
            self.moving_slots().filter(|(from, _)| *from == source).map(|(_, to)| to).collect()
        } else {
            self.new.partitions().iter().copied().collect()
        };
        targets.remove(&source);
        targets.into_iter().collect()
    }

    /// The old and the new partition of each slot that changes its partition.
    fn moving_slots(&self) -> impl Iterator<Item = (PartitionId, PartitionId)> {
        (0..SLOTS as u16).map(|slot| (self.old.partition_of_slot(slot), self.new.partition_of_slot(slot))).filter(|(from, to)| from != to)
    }

    /// Divides a move that has just begun, unless all keys come from home.
    pub fn divided(self) -> KeyMap {
        assert!(self.cursor == 0 && self.cursors.is_empty() && !self.is_undoing, "a move is divided at its beginning");
        let sources: BTreeSet<_> = if self.old.rules() == self.new.rules() {
            self.moving_slots().map(|(from, _)| from).collect()
        } else {
            self.old.partitions().iter().copied().filter(|source| self.new.partitions() != [*source]).collect()
        };
        if self.old.is_plain() { self } else { KeyMap { cursors: sources.into_iter().map(|source| (source, 0)).collect(), ..self } }
    }

    /// What a source and its targets merge into their maps after a step. It says nothing of other sources, whose keys may still be on their
    /// way there.
    pub fn stepped(&self, source: PartitionId, cursor: u64) -> KeyMap {
        assert!(self.is_divided() && (self.cursor_of(source)..=PLACES).contains(&cursor), "the cursor goes the wrong way");
        KeyMap {
            cursors: self.cursors.iter().map(|(other, _)| (*other, if *other == source { cursor } else { 0 })).collect(),
            ..self.clone()
        }
    }

    /// The sources of a divided move that have keys left, each with its cursor.
    pub fn open_sources(&self) -> impl Iterator<Item = (PartitionId, u64)> {
        self.cursors.iter().copied().filter(|(_, cursor)| self.is_divided() && *cursor < PLACES)
    }

    /// Whether `other` knows of a change that this map does not.
    pub fn lags_behind(&self, other: &KeyMap) -> bool {
        other.epoch > self.epoch
            || other.epoch == self.epoch && self.cursors.iter().any(|(source, cursor)| other.cursor_of(*source) > *cursor)
    }

    /// The map with all changes that either one knows of.
    pub fn merged(&self, other: &KeyMap) -> KeyMap {
        let mut merged = if other.epoch >= self.epoch { other } else { self }.clone();
        for (source, cursor) in merged.cursors.iter_mut().filter(|_| other.epoch == self.epoch) {
            *cursor = self.cursor_of(*source).max(*cursor);
        }
        merged
    }

    /// The places whose keys may have another owner in a later map of the same move, or in the one that ends it.
    pub fn changed_in(&self, next: &KeyMap) -> Range<u64> {
        let end = if self.is_undoing { 0 } else { PLACES };
        let whole = self.cursors.is_empty().then_some((self.home(), self.cursor));
        let pairs = self
            .cursors
            .iter()
            .copied()
            .chain(whole)
            .map(|(source, had)| [had, if next.is_moving() { next.cursor_of(source) } else { end }]);
        let places = pairs.filter(|[had, has]| had != has).flatten();
        places.clone().min().unwrap_or(0)..places.max().unwrap_or(0)
    }

    /// The partitions of both layouts, sorted.
    pub fn partitions(&self) -> Vec<PartitionId> {
        let mut all = [self.old.partitions(), self.new.partitions()].concat();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// The partitions that may have keys at these places, sorted.
    pub fn partitions_at(&self, places: &Range<u64>) -> Vec<PartitionId> {
        let is_by_slot = |layout: &Layout| matches!(layout.rules(), [Rule { kind: Kind::Spread, prefix }] if prefix.is_empty());
        if self.order == Order::Hash || self.is_moving() || !is_by_slot(&self.new) || places.is_empty() || places.end == PLACES {
            return self.partitions();
        }
        let slots = slot_at(places.start)..=slot_at(places.end - 1);
        slots.map(|slot| self.new.partition_of_slot(slot)).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// The layout at which the map will come to rest.
    pub fn target(&self) -> &Layout {
        if self.is_undoing { &self.old } else { &self.new }
    }

    /// Begins a move. If `layout` is the present one, the result is at rest.
    ///
    /// # Panics
    /// If keys are moving, or `layout` has another home.
    pub fn begin(&self, layout: Layout) -> KeyMap {
        assert!(!self.is_moving(), "a move begins at rest");
        assert_eq!(layout.home(), self.home(), "a move keeps the home");
        KeyMap { epoch: self.epoch + 1, plan: self.plan + 1, new: shared(&self.old, layout), ..self.clone() }
    }

    /// Reverses a move. Even at cursor 0, only `advanced` ends it.
    ///
    /// # Panics
    /// If the map is at rest.
    pub fn turned(&self) -> KeyMap {
        assert!(self.is_moving(), "only a move can turn");
        let cursor = self.cursors.iter().map(|(_, cursor)| if self.is_undoing { 0 } else { *cursor }).max().unwrap_or(self.cursor);
        KeyMap { epoch: self.epoch + 1, is_undoing: !self.is_undoing, cursor, ..self.clone() }
    }

    /// Sets the cursor. The move ends at [`PLACES`], or at 0 while undoing.
    ///
    /// # Panics
    /// If the map is at rest, or `cursor` is not between the present one and the end.
    pub fn advanced(&self, cursor: u64) -> KeyMap {
        assert!(self.is_moving(), "only a move can advance");
        let (end, target) = if self.is_undoing { (0, &self.old) } else { (PLACES, &self.new) };
        assert!((self.cursor.min(end)..=self.cursor.max(end)).contains(&cursor), "the cursor goes the wrong way");
        assert!(!self.is_divided() || cursor == end && self.open_sources().next().is_none(), "a divided move ends after its sources");
        if cursor != end {
            let cursors = self.cursors.iter().map(|(source, own)| (*source, cursor.min(*own))).collect();
            return KeyMap { epoch: self.epoch + 1, cursor, cursors, ..self.clone() };
        }
        KeyMap {
            epoch: self.epoch + 1,
            plan: self.plan + 1,
            old: target.clone(),
            new: target.clone(),
            cursor: 0,
            cursors: Vec::new(),
            is_undoing: false,
            order: self.order,
        }
    }

    /// The share of places that follow [`KeyMap::target`], from 0 to 100. At rest it is 100.
    pub fn progress_percent(&self) -> f64 {
        let cursor = self.cursors.iter().map(|(_, cursor)| cursor / self.cursors.len() as u64).sum::<u64>().max(self.cursor);
        let done = if self.is_moving() && !self.is_undoing { cursor } else { PLACES - cursor };
        done as f64 / PLACES as f64 * 100.0
    }

    /// Appends the map's stored form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.order as u8);
        for number in [self.epoch, self.plan, self.cursor] {
            out.extend(number.to_le_bytes());
        }
        out.push(u8::from(self.is_undoing));
        self.old.encode(out);
        self.new.encode(out);
        for (source, cursor) in &self.cursors {
            out.extend(source.to_le_bytes());
            out.extend(cursor.to_le_bytes());
        }
    }

    /// Reads exactly one map, and refuses states that no move can reach.
    pub fn decode(bytes: &[u8]) -> Result<KeyMap, Malformed> {
        let mut reader = Reader::new(bytes);
        let order = match reader.u8()? {
            1 => Order::Hash,
            2 => Order::Slot,
            _ => return Err(Malformed("unknown format of a key map")),
        };
        let epoch = reader.u64()?;
        let plan = reader.u64()?;
        let cursor = reader.u64()?;
        let is_undoing = match reader.u8()? {
            0 => false,
            1 => true,
            _ => return Err(Malformed("unknown direction of a move")),
        };
        let old = Arc::new(Layout::decode(&mut reader)?);
        let new = shared(&old, Layout::decode(&mut reader)?);
        let mut cursors = Vec::new();
        while !reader.is_empty() {
            cursors.push((reader.u16()?, reader.u64()?));
        }
        if let Some(highest) = cursors.iter().map(|(_, cursor)| *cursor).max() {
            let are_sources = cursors.is_sorted_by(|a, b| a.0 < b.0) && cursors.iter().all(|(source, _)| old.partitions().contains(source));
            if !are_sources || old == new || highest > PLACES || cursor != if is_undoing { highest } else { 0 } {
                return Err(Malformed("a key map has impossible sources"));
            }
        }
        if cursor >= PLACES && cursors.is_empty() || epoch.max(plan) > u64::MAX / 2 {
            return Err(Malformed("a number in a key map is too large"));
        }
        if old.home() != new.home() {
            return Err(Malformed("a key map has two homes"));
        }
        if old == new && (cursor != 0 || is_undoing) {
            return Err(Malformed("a key map moves between equal layouts"));
        }
        Ok(KeyMap { epoch, plan, old, new, cursor, cursors, is_undoing, order })
    }
}

/// Equal layouts share one allocation, so that `is_moving` compares only pointers at rest.
fn shared(known: &Arc<Layout>, layout: Layout) -> Arc<Layout> {
    if **known == layout { known.clone() } else { Arc::new(layout) }
}
