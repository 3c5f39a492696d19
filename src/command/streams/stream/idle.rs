//! Finds the pending entries that have been idle longest, for `XREADGROUP CLAIM`.
//!
//! A few pending entries are sorted for each command. A group with many gets an index by time at its first CLAIM.

use super::{ENTRIES, Group, Id, item_at};
use crate::db::slices::{mapped, sorted};
use crate::db::{CommandError, Db, damaged};
use crate::storage::tree::Tree;
use ringkv_base::time::WallMs;

/// A group gets its index at the first number of pending entries, and loses it below the second.
const INDEXED_FROM: u64 = 256;
const INDEXED_MIN: u64 = 64;

/// The key of a pending entry in the index.
pub(super) fn time_key(given_ms: WallMs, id: Id) -> Vec<u8> {
    [&given_ms.to_be_bytes()[..], &id.bytes()].concat()
}

impl Group {
    /// Up to `most` pending entries that are idle for `idle_ms` and are still among `entries`. The longest idle comes first.
    pub(crate) fn idle(&mut self, db: &mut Db<'_>, entries: &Tree, idle_ms: u64, most: u64) -> Result<Vec<Id>, CommandError> {
        if self.by_time.is_none() && self.pending.len() >= INDEXED_FROM && db.keys.indexes_pending() {
            let all = self.given_until(db, WallMs::MAX)?;
            let items = mapped(db, all, |(given_ms, id)| (time_key(given_ms, id), Vec::new()))?;
            self.by_time = Some(Tree::build(db, ENTRIES, items)?);
        }
        let (mut found, mut quota) = (Vec::new(), db.quota());
        // The clock of an earlier leader may have been ahead. Its deliveries count as idle for 0 ms.
        let Some(until_ms) = (if idle_ms == 0 { Some(WallMs::MAX) } else { db.now_ms.checked_sub(idle_ms) }) else { return Ok(found) };
        let exists = |db: &mut Db<'_>, id: Id| entries.see(db, &id.bytes(), |entry| entry.is_some());
        let Some(index) = &mut self.by_time else {
            let idle = self.given_until(db, until_ms)?;
            for (_, id) in sorted(db, idle, Ord::cmp)? {
                if (found.len() as u64) < most && exists(db, id)? {
                    found.push(id);
                }
            }
            return Ok(found);
        };
        while (found.len() as u64) < most
            && let Some((key, _)) = item_at(db, index, found.len() as u64)?
        {
            let (given_ms, id) = key.split_first_chunk().ok_or_else(damaged)?;
            if WallMs::from_be_bytes(*given_ms) > until_ms {
                break;
            }
            let id = Id::of(id)?;
            if exists(db, id)? {
                quota.hold(0)?;
                found.push(id);
            } else {
                // A deleted entry stays pending, but no later command needs to pass over it.
                index.remove(db, &key)?.ok_or_else(damaged)?;
            }
        }
        Ok(found)
    }

    fn given_until(&self, db: &mut Db<'_>, until_ms: WallMs) -> Result<Vec<(WallMs, Id)>, CommandError> {
        let (mut given, mut quota) = (Vec::new(), db.quota());
        self.each_pending(db, Id::default(), &mut |id, pending| {
            if pending.given_ms <= until_ms {
                quota.hold(0)?;
                given.push((pending.given_ms, id));
            }
            Ok(true)
        })?;
        Ok(given)
    }

    pub(super) fn drop_needless_index(&mut self, db: &mut Db<'_>) {
        if let Some((id, height)) = self.by_time.take_if(|_| self.pending.len() < INDEXED_MIN).and_then(|index| index.root()) {
            db.drop_tree(id, height);
        }
    }
}
