//! The *horizon*: values of databases that expire after it are not reclaimed. A mirror replays old commands at their own time, so it needs
//! values that have expired by the wall clock (`docs/internals/feed.md`, F8). Their expiry is still counted by the wall clock.
//!
//! The horizon is a logged cell, so followers, copies and restarts have it before they compact. Its value is the time in 8 bytes, little
//! endian. A tombstone lifts it. Each vnode that can hold a database has a copy, because the number of cores may change.

use crate::store::batch::{Batch, KeyRef};
use crate::store::{Core, Engine};
use crate::{EngineError, FEED_NAMESPACES, Seq};
use ringkv_base::limits::{CORES_MAX, is_of_database};
use ringkv_base::record::{Body, Kind, NamespaceId, Record, Token, Version};
use ringkv_base::time::WallMs;
use std::cell::Cell;

pub(crate) const NAMESPACE: NamespaceId = FEED_NAMESPACES.start - 1;

/// `WallMs::MAX` stands for none.
pub(crate) struct Horizon {
    /// What compactions obey. It falls at once. It rises only when its record is synced, since a lost record cannot bring values back.
    in_force_ms: Cell<WallMs>,
    logged: Cell<(WallMs, Seq)>,
}

impl Default for Horizon {
    fn default() -> Horizon {
        Horizon { in_force_ms: Cell::new(WallMs::MAX), logged: Cell::new((WallMs::MAX, 0)) }
    }
}

impl Horizon {
    /// Values of this namespace with later deadlines stay.
    #[inline]
    pub(crate) fn of(&self, namespace: NamespaceId) -> WallMs {
        if is_of_database(namespace) { self.in_force_ms.get() } else { WallMs::MAX }
    }

    /// Takes a cell of `NAMESPACE`.
    #[cold]
    pub(crate) fn note(&self, cell: &Record<'_>, seq: Seq) {
        let horizon_ms = match cell.body {
            Body::Bytes(bytes) => bytes.first_chunk().map_or(0, |bytes| WallMs::from_le_bytes(*bytes)),
            _ => WallMs::MAX,
        };
        self.logged.set((horizon_ms, seq));
        self.in_force_ms.update(|in_force_ms| in_force_ms.min(horizon_ms));
    }

    pub(crate) fn settle(&self, synced: Seq) {
        let (horizon_ms, seq) = self.logged.get();
        if seq <= synced {
            self.in_force_ms.set(horizon_ms);
        }
    }
}

impl Core {
    fn horizon_keys(&self) -> impl Iterator<Item = KeyRef<'static>> {
        let vnodes = self.store.vnodes();
        let copies = if self.wal.kept().is_some() { 1 } else { vnodes.min(CORES_MAX as u32) };
        let owned = (0..copies).filter(|vnode| self.store.owner(*vnode) == self.config.core);
        owned.map(move |vnode| KeyRef { namespace: NAMESPACE, token: Token::from(vnode) << (Token::BITS - vnodes.ilog2()), key: b"" })
    }
}

impl Engine {
    /// The horizon that was logged last.
    #[inline]
    pub fn horizon_ms(&self) -> Option<WallMs> {
        Some(self.core.tables.expiry().horizon.logged.get().0).filter(|horizon_ms| *horizon_ms != WallMs::MAX)
    }

    /// Adds the cells that set or lift the horizon. The version comes from `stamp`.
    pub fn put_horizon(&self, batch: &mut Batch, horizon_ms: Option<WallMs>, version: Version) {
        let bytes = horizon_ms.map(WallMs::to_le_bytes);
        let cell = bytes.as_ref().map_or(Record::tombstone(version), |bytes| Record::value(version, bytes));
        self.core.horizon_keys().for_each(|key| batch.push(key, Kind::Head, b"", &cell));
    }

    /// Reads the horizon before background work begins. Of copies that several cores have written, the earliest holds.
    pub(crate) async fn load_horizon(&self) -> Result<(), EngineError> {
        let horizon = &self.core.tables.expiry().horizon;
        if self.has_namespace(NAMESPACE) {
            for key in self.core.horizon_keys() {
                match self.read(key).await {
                    // The replica has to start to get a sound copy. It reclaims nothing until then.
                    Err(error) if error.is_damage() && self.core.wal.kept().is_some() => horizon.in_force_ms.set(0),
                    found => found?.cell().iter().for_each(|cell| horizon.note(cell, 0)),
                }
            }
            horizon.logged.set((horizon.in_force_ms.get(), 0));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
