//! Keeps keys from expiring on the node before their time has come in the log that is replayed. Pure.
//!
//! A replayed command is late. If it extends a deadline that has just passed, the node would have dropped the key already. So a deadline
//! that is near or past is *held*: the node stores it plus `SHIFT_MS`, until the log has passed it or the import ends. This index knows the
//! deadlines of keys and of hash fields. It says which ones to hold because they come near, and which ones to release.
//!
//! An entry may be stale, since many commands clear a deadline. The node is asked before a deadline is changed.

use ringkv_base::time::WallMs;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// About 1,100 years. A held deadline is known by its size, and still fits into a field of a hash.
pub(super) const SHIFT_MS: u64 = 1 << 45;
/// A deadline is held from so long before it is due.
const NEAR_MS: u64 = 10_000;
/// The clock of the source may be so far behind ours.
const SKEW_MS: u64 = 5_000;
/// Stands for a deadline that only the node knows. It is due at once, so the node is asked soon.
const UNSURE_MS: WallMs = 0;
const BYTES_MAX: usize = 96 << 20;
/// What an entry takes in both trees, beside its names.
const ENTRY_BYTES: usize = 200;

/// A key, or a field of a hash.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub database: u8,
    pub key: Rc<[u8]>,
    pub field: Option<Rc<[u8]>>,
}

impl Place {
    pub(super) fn of_key(database: u8, key: &[u8]) -> Place {
        Place { database, key: key.into(), field: None }
    }

    pub(super) fn with_field(&self, field: &[u8]) -> Place {
        Place { field: Some(field.into()), ..self.clone() }
    }

    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.key.len() + self.field.as_ref().map_or(0, |field| field.len())
    }
}

/// The real deadline, if the stored one is held.
fn released(stored_ms: WallMs, now_ms: WallMs) -> Option<WallMs> {
    // The day allows for a clock that was set back.
    stored_ms.checked_sub(SHIFT_MS).filter(|at_ms| *at_ms < now_ms + 86_400_000).map(|at_ms| at_ms.max(1))
}

/// What the node should store in place of `stored_ms`, and whether the index must go on watching it.
///
/// `passed_ms`: the node has all that the source had at this time.
pub(super) fn retimed(stored_ms: WallMs, now_ms: WallMs, passed_ms: WallMs) -> (WallMs, bool) {
    match released(stored_ms, now_ms).unwrap_or(stored_ms) {
        at_ms if at_ms >= SHIFT_MS || at_ms + SKEW_MS < passed_ms => (at_ms, false),
        at_ms if at_ms < now_ms + NEAR_MS => (at_ms + SHIFT_MS, true),
        at_ms => (at_ms, true),
    }
}

pub(super) struct Deadlines {
    /// Deadlines as the node stores them, so the held ones sort last.
    by_place: BTreeMap<Place, WallMs>,
    by_time: BTreeSet<(WallMs, Place)>,
    bytes: usize,
    bytes_max: usize,
    /// The database and the cursor of a scan for held keys that found no room here. None: there are no such keys.
    pub sweep: Option<(u8, Vec<u8>)>,
    /// The first deadline that found no room here and is not held.
    pub unwatched_ms: Option<WallMs>,
}

impl Deadlines {
    pub(super) fn new() -> Deadlines {
        Deadlines { by_place: BTreeMap::new(), by_time: BTreeSet::new(), bytes: 0, bytes_max: BYTES_MAX, sweep: None, unwatched_ms: None }
    }

    /// One of `count` indexes that share the bound on memory.
    pub(super) fn one_of(count: usize) -> Deadlines {
        Deadlines { bytes_max: BYTES_MAX / count, ..Deadlines::new() }
    }

    pub(super) fn clear(&mut self) {
        *self = Deadlines { bytes_max: self.bytes_max, ..Deadlines::new() };
    }

    /// Notes a deadline that is about to be written. Returns what the node is to store.
    pub(super) fn note(&mut self, place: Place, at_ms: WallMs, now_ms: WallMs) -> WallMs {
        self.remove(&place);
        if at_ms == 0 || at_ms >= SHIFT_MS {
            return at_ms;
        }
        let stored_ms = if at_ms < now_ms + NEAR_MS { at_ms + SHIFT_MS } else { at_ms };
        if self.make_room(place.bytes(), at_ms) {
            self.insert(place, stored_ms);
        } else if stored_ms != at_ms && place.field.is_none() {
            self.sweep_again();
        } else {
            self.unwatch(at_ms);
            return at_ms;
        }
        stored_ms
    }

    /// Drops the farthest deadlines that are not held, as far as they lie behind `at_ms`.
    fn make_room(&mut self, bytes: usize, at_ms: WallMs) -> bool {
        while self.bytes + bytes > self.bytes_max {
            let farthest = self.by_time.range(..(SHIFT_MS, Place::of_key(0, b""))).next_back();
            let Some((far_ms, place)) = farthest.filter(|(far_ms, _)| *far_ms > at_ms).cloned() else { return false };
            self.remove(&place);
            self.unwatch(far_ms);
        }
        true
    }

    fn unwatch(&mut self, at_ms: WallMs) {
        self.unwatched_ms = Some(self.unwatched_ms.map_or(at_ms, |first_ms| first_ms.min(at_ms)));
    }

    fn sweep_again(&mut self) {
        self.sweep = Some((0, b"0".to_vec()));
    }

    pub(super) fn insert(&mut self, place: Place, stored_ms: WallMs) {
        self.remove(&place);
        self.bytes += place.bytes();
        self.by_time.insert((stored_ms, place.clone()));
        self.by_place.insert(place, stored_ms);
    }

    pub(super) fn remove(&mut self, place: &Place) {
        if let Some((place, stored_ms)) = self.by_place.remove_entry(place) {
            self.bytes -= place.bytes();
            self.by_time.remove(&(stored_ms, place));
        }
    }

    /// The deadline that was noted last may not have been set.
    pub(super) fn doubt(&mut self, place: Place) {
        if self.has(&place) {
            self.insert(place, UNSURE_MS);
        }
    }

    /// A deadline has passed without being held.
    pub(super) fn has_missed(&self, now_ms: WallMs) -> bool {
        self.to_hold(now_ms).find(|(at_ms, _)| *at_ms != UNSURE_MS).is_some_and(|(at_ms, _)| *at_ms <= now_ms)
    }

    pub(super) fn has(&self, place: &Place) -> bool {
        self.by_place.contains_key(place)
    }

    /// The entries of a key and of its fields.
    fn of_key(&self, key: &Place) -> Vec<(Place, WallMs)> {
        let entries = self.by_place.range(key..).take_while(|(place, _)| place.database == key.database && place.key == key.key);
        entries.map(|(place, stored_ms)| (place.clone(), *stored_ms)).collect()
    }

    pub(super) fn delete(&mut self, key: &Place) {
        self.of_key(key).iter().for_each(|(place, _)| self.remove(place));
    }

    /// A key was renamed or moved, or else copied.
    pub(super) fn carry(&mut self, from: &Place, to: &Place, is_copy: bool) {
        let entries = self.of_key(from);
        if !is_copy {
            self.delete(from);
        }
        self.delete(to);
        let is_unknown = self.sweep.is_some() && entries.first().is_none_or(|(place, _)| place.field.is_some());
        for (place, stored_ms) in entries {
            let place = Place { field: place.field, ..to.clone() };
            // No scan would find a held field.
            if self.make_room(place.bytes(), 0) || place.field.is_some() && stored_ms >= SHIFT_MS {
                self.insert(place, stored_ms);
            } else {
                self.sweep_again();
            }
        }
        if is_unknown {
            // The key may be held, and may have gone where the scan has been.
            self.sweep_again();
        }
    }

    pub(super) fn swap(&mut self, one: u8, other: u8) {
        (self.by_time, self.bytes) = (BTreeSet::new(), 0);
        for (place, stored_ms) in std::mem::take(&mut self.by_place) {
            let database = [(one, other), (other, one)].into_iter().find(|(from, _)| *from == place.database);
            self.insert(Place { database: database.map_or(place.database, |(_, to)| to), ..place }, stored_ms);
        }
        if self.sweep.is_some() {
            self.sweep_again();
        }
    }

    /// Deadlines that come near and are not held yet, the nearest first.
    pub(super) fn to_hold(&self, now_ms: WallMs) -> impl Iterator<Item = &(WallMs, Place)> {
        self.by_time.iter().take_while(move |(at_ms, _)| *at_ms < now_ms + NEAR_MS)
    }

    /// Held deadlines that were past when the log was at `passed_ms`.
    pub(super) fn to_release(&self, passed_ms: WallMs) -> impl Iterator<Item = &(WallMs, Place)> {
        let held = self.by_time.range((SHIFT_MS, Place::of_key(0, b""))..);
        held.take_while(move |(stored_ms, _)| stored_ms - SHIFT_MS + SKEW_MS < passed_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    fn key(name: &str) -> Place {
        Place::of_key(0, name.as_bytes())
    }

    fn names<'a>(entries: impl Iterator<Item = &'a (WallMs, Place)>) -> Vec<String> {
        entries.map(|(_, place)| format!("{}:{}", place.database, place.key.escape_ascii())).collect()
    }

    #[test]
    fn near_deadlines_are_held_until_the_log_has_passed_them() {
        let mut deadlines = Deadlines::new();
        assert_eq!(released(deadlines.note(key("near"), NOW_MS + 5, NOW_MS), NOW_MS), Some(NOW_MS + 5));
        assert_eq!(deadlines.note(key("far"), NOW_MS + 60_000, NOW_MS), NOW_MS + 60_000);
        assert_eq!(released(deadlines.note(key("never"), i64::MAX as u64, NOW_MS), NOW_MS), None);
        assert!(deadlines.to_hold(NOW_MS).next().is_none() && deadlines.to_release(NOW_MS + 6).next().is_none());
        deadlines.carry(&key("near"), &key("renamed"), false);
        deadlines.swap(0, 4);
        assert_eq!(names(deadlines.to_hold(NOW_MS + 55_000)), ["4:far"]);
        assert_eq!(names(deadlines.to_release(NOW_MS + 6_000)), ["4:renamed"]);
    }

    #[test]
    fn a_full_index_drops_far_deadlines_and_then_asks_for_a_scan() {
        let mut deadlines = Deadlines { bytes_max: 2 * (ENTRY_BYTES + 1), ..Deadlines::new() };
        for (name, after_ms) in [("a", 90_000), ("b", 70_000), ("c", 80_000), ("d", 99_000)] {
            deadlines.note(key(name), NOW_MS + after_ms, NOW_MS);
        }
        assert_eq!(names(deadlines.to_hold(2 * NOW_MS)), ["0:b", "0:c"]);
        assert_eq!((deadlines.unwatched_ms, &deadlines.sweep), (Some(NOW_MS + 90_000), &None));
        for name in ["e", "f", "g"] {
            assert_eq!(deadlines.note(key(name), NOW_MS, NOW_MS), NOW_MS + SHIFT_MS);
        }
        assert!(deadlines.sweep.is_some() && names(deadlines.to_release(u64::MAX)) == ["0:e", "0:f"]);
    }
}
