//! Which shares nobody needs any more (C5). A replica tidies the shares of all, also of those that have left, where every replica has the
//! same. One pass takes out the writes that are replaced or expired. The next takes out the notes that replaced them. An empty share is a
//! tombstone, which is forgotten like any other.

use super::item::{Horizon, Item};
use super::share::{Dot, Entry, Payload, RESET, Replaced};
use super::state::{Expiry, ShareCell, Sort, State, WHOLE};
use ringkv_base::limits::CLOCK_SKEW_MS_MAX;
use ringkv_base::record::Version;
use ringkv_base::time::{WallMs, hlc_ms};
use std::ops::RangeInclusive;

/// Items that are looked at in one step, and about the bytes that it writes.
const ITEMS_MAX: usize = 512;
const BYTES_MAX: usize = 256 * 1024;

/// Shares that may be stored if all replicas have the same in `range` and in the key's deadline.
pub struct Rewrite {
    pub range: RangeInclusive<u64>,
    pub cells: Vec<ShareCell>,
}

/// Rule S9: what a region may tidy of a linked namespace. It cannot ask the other regions, but all have the shares up to its floor.
#[derive(Clone, Copy)]
pub struct Linked<'a> {
    pub floor: Version,
    /// Whether it rewrites the shares that this region has written.
    pub tidies: &'a dyn Fn(u16) -> bool,
}

/// What can go from the items from a hash on, under `version`; and the hash to go on at.
pub fn plan(state: &State, from: u64, version: Version, now_ms: WallMs, linked: Option<Linked<'_>>) -> (Vec<Rewrite>, Option<u64>) {
    let is_settled = |range: &RangeInclusive<u64>| {
        linked
            .is_none_or(|linked| state.range(range).flat_map(|(_, packed)| &packed.shares).all(|(_, version, _)| *version <= linked.floor))
    };
    // Expired by every clock.
    let now_ms = linked.map_or(now_ms, |linked| now_ms.min(hlc_ms(linked.floor.hlc()))).saturating_sub(2 * CLOCK_SKEW_MS_MAX);
    let is_deadline_settled = is_settled(&(0..=0));
    let Expiry { expired_ms, deadline_ms, older } = state.expiry(now_ms);
    let will_expire = deadline_ms != 0 || older.is_some();
    let (horizon, mut rewrites, mut bytes) = (Horizon { now_ms, expired_ms }, Vec::new(), 0);
    for (seen, (name, packed)) in state.range(&(from..=u64::MAX)).enumerate() {
        if (seen >= ITEMS_MAX || bytes > BYTES_MAX) && name.hash > from {
            return (rewrites, Some(name.hash));
        }
        let (item, mut cells) = (packed.item(), Vec::new());
        let is_idle = name.sort == Sort::Deadline && is_deadline_idle(state, horizon, will_expire);
        // Remove the winning deadline last; otherwise a losing one would take effect in between.
        let holding = item.entries().max_by_key(strength).filter(|_| is_idle && item.entries().count() > 1);
        let range = if is_idle { WHOLE } else { name.hash..=name.hash };
        let may_rewrite = is_deadline_settled && is_settled(&range);
        let is_ours = |version: &Version| may_rewrite && linked.is_none_or(|linked| (linked.tidies)(version.region()));
        for (replica, _, share) in item.shares.iter().filter(|(_, version, _)| is_ours(version)) {
            let mut kept = item.kept(*replica, horizon);
            kept.entries.retain(|entry| !is_idle || Some(*entry) == holding);
            kept.replaced.retain(|replaced| is_needed(&item, replaced, state.floor()));
            if kept != *share {
                cells.push(ShareCell { element: name.element(*replica), version, bytes: kept.encode() });
            }
        }
        if !cells.is_empty() {
            bytes += cells.iter().map(|cell| cell.element.len() + cell.bytes.len()).sum::<usize>();
            rewrites.push(Rewrite { range, cells });
        }
    }
    (rewrites, None)
}

/// Orders concurrent deadlines by what they protect: `PERSIST` before the newest reset, and that before the latest deadline.
fn strength(entry: &Entry<'_>) -> (u8, (WallMs, Dot)) {
    match entry.payload {
        Payload::Deadline { at_ms: 0, .. } => (2, entry.order()),
        Payload::Deadline { at_ms: RESET, .. } => (1, entry.order()),
        Payload::Deadline { at_ms, .. } => (0, (at_ms, entry.dot)),
        _ => (0, (0, 0)),
    }
}

/// The key's deadline hides nothing, and will not.
fn is_deadline_idle(state: &State, horizon: Horizon, will_expire: bool) -> bool {
    let mut others = state.range(&WHOLE).filter(|(name, packed)| name.sort != Sort::Deadline && packed.written_ms != 0);
    others.all(|(_, packed)| !will_expire && (horizon.expired_ms == 0 || packed.item().entries().all(|entry| horizon.shows(&entry))))
}

/// A write that the note replaces is still here, or may yet come.
fn is_needed(item: &Item<'_>, replaced: &Replaced, floor: Version) -> bool {
    let share = item.shares.iter().find(|(replica, ..)| *replica == replaced.replica);
    let known = share.map_or(floor, |(_, version, _)| floor.max(*version));
    known.hlc() < replaced.up_to || share.is_some_and(|(.., share)| share.entries.iter().any(|entry| entry.first_dot() <= replaced.up_to))
}
