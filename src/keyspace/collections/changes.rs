//! Stores the edits of collection parts as change rows, instead of storing the parts whole.
//!
//! One new score in a leaderboard of 100,000 players changes about ten nodes by a few bytes each. Storing them whole would write a hundred
//! times the changed bytes. So a commit stores its edits of parts in memory (`kept`) as change rows, usually one. Each part is stored whole
//! only once for many edits. The deltas of the log cannot replace this, because they still copy each whole part into the memtable.
//!
//! Before a row is overwritten, the parts that still need it are stored whole; `ring` decides when. `replay` applies the rows after a
//! restart.
//!
//! A change begins with a byte 0 and a node's number (u64 BE), or a byte 1 and a client's key (bytes). Three varints follow: the length
//! before the change (of the node, or of what follows the collection's floor), the offset of the change, and the length that goes. Last
//! come the new contents (bytes).
//!
//! A reader takes the rows in the order of their cells' versions, not of their numbers. It applies a change if the cell exists and is older
//! than the row. A salvaged folder may lack rows, so there a cell's changes end at the first one that does not fit its length.

use crate::collections::kept::{CollectionCache, Head, Name, Turn, Whole};
use crate::collections::ring::{Bounds, Slot};
use crate::database::DatabasePart;
use ringkv_base::record::{Body, CollectionType, Expiry, Kind, Record, Version};
use ringkv_base::time::WallMs;
use ringkv_command::db::stress::{self, Size};
use ringkv_command::db::{New, Space, Write, Writes};
use ringkv_command::storage::small::KEPT_HASH_BYTES_MIN;
use ringkv_engine::{Batch, EngineError, Seq};
use std::ops::Range;

/// Bytes of the key of a row.
const ROW_KEY_BYTES: usize = 3;
/// The memory of kept parts is taken from the engine's cache in steps of this size.
const LENT_STEP: usize = 1 << 20;

/// The most rows and open parts that a restart may have to read. That takes a single node a few seconds. A new leader of a cluster must be
/// faster.
const ALONE: Bounds = Bounds { rows: 64 * 1024, parts: 96 * 1024 };
const IN_CLUSTER: Bounds = Bounds { rows: 8 * 1024, parts: 8 * 1024 };

impl DatabasePart {
    pub(crate) fn bounds(&self) -> Bounds {
        let bounds = if self.engine().has_journal() { IN_CLUSTER } else { ALONE };
        Bounds { rows: if self.engine().has_changes() { bounds.rows.min(self.shared.change_rows) } else { 0 }, ..bounds }
    }

    pub(crate) fn turn(&self) -> Turn {
        self.ring.borrow().turn(self.bounds())
    }

    /// Whether a command on this core has made edits in place that are neither stored nor undone.
    pub(crate) fn has_pending_edits(&self) -> bool {
        self.shared.kept.borrow().rows_len() > 0
    }

    /// See `Keyspace::has_wide_hashes`. It is false in a cluster: a new leader reads all rows before it serves, and must be fast.
    pub(crate) fn has_wide_hashes(&self) -> bool {
        !self.engine().has_journal() && !self.is_strict()
    }

    /// Changes a node in memory, if it is there: see `CollectionCache::edit_node`.
    pub(crate) fn edit_node(&self, id: u64, place: Range<usize>, new: &[u8]) -> bool {
        !self.is_strict() && self.shared.kept.borrow_mut().edit_node(Name::node(self.index, id), place, new, self.turn())
    }

    /// Replaces a head in memory, if it is there.
    pub(crate) fn edit_head(&self, head: &Head<'_>) -> bool {
        self.shared.kept.borrow_mut().edit_head(self.index, head, self.turn())
    }

    /// Replaces byte ranges of a head in memory, if it is there.
    pub(crate) fn edit_head_at(&self, key: &[u8], changes: &[(Range<usize>, &[u8])]) -> bool {
        self.shared.kept.borrow_mut().edit_head_at((self.index, key), changes, self.turn())
    }

    /// Adds the commit's edits in place to its batch, as change rows. Everything that it stores whole gets a newer version than the rows.
    pub(crate) fn put_changes(&self, batch: &mut Batch, now_ms: WallMs) {
        let kept = self.shared.kept.borrow();
        let ring = self.ring.borrow();
        for (row, slot) in kept.rows().zip(ring.slots()) {
            batch.put_value(self.key(Space::Changes, &key_of(slot)), row, self.engine().stamp(now_ms), 0);
        }
    }

    /// Adds the rest to the batch: nodes written whole, parts whose oldest change row is about to be reused, and tombstones of spare rows.
    pub(crate) fn put_parts(&self, batch: &mut Batch, writes: &Writes, version: Version, now_ms: WallMs) {
        let (kept, now_ms) = (self.shared.kept.borrow(), self.shared.within_horizon(now_ms));
        writes.nodes().iter().for_each(|node| self.put_node(batch, node.id, node.bytes.as_deref(), version));
        let ring = self.ring.borrow();
        ring.deleted().for_each(|slot| batch.push(self.key(Space::Changes, &key_of(slot)), Kind::Head, b"", &Record::tombstone(version)));
        for part in kept.leaving(ring.open(), self.turn()) {
            match part {
                Whole::Node(id, bytes) if writes.nodes().iter().all(|node| node.id != id) => self.put_node(batch, id, Some(bytes), version),
                Whole::Head(head) if writes.leaves_value(head.key) && (head.deadline_ms == 0 || head.deadline_ms > now_ms) => {
                    self.put_head(batch, &head, version);
                }
                _ => {}
            }
        }
    }

    pub(crate) fn put_node(&self, batch: &mut Batch, id: u64, bytes: Option<&[u8]>, version: Version) {
        let key = &id.to_be_bytes();
        match bytes {
            Some(bytes) => {
                batch.put_value(self.key(Space::Nodes, key), bytes, version, 0);
                self.allow_delta(batch, bytes.len());
            }
            None => batch.push(self.key(Space::Nodes, key), Kind::Head, b"", &Record::tombstone(version)),
        }
    }

    /// Call this before a key's cell is written. Readers may get the cell before it until that write is durable (`Visibility`). They must
    /// not if that cell lacks edits in place, which may have been acknowledged.
    #[inline]
    pub(crate) fn hide_outdated_head(&self, key: &[u8]) {
        if self.engine().has_older_cells() && self.shared.kept.borrow().open_head(self.index, key).is_some() {
            self.engine().forget_older_cells(self.key(Space::Keys, key));
        }
    }

    pub(crate) fn put_head(&self, batch: &mut Batch, head: &Head<'_>, version: Version) {
        self.hide_outdated_head(head.key);
        let body = Body::Collection { of: head.of, floor: Version::ZERO, context: head.bytes };
        let expiry = Expiry { version, deadline_ms: head.deadline_ms };
        batch.push(self.key(Space::Keys, head.key), Kind::Head, b"", &Record { version, body, expiry });
        self.allow_delta(batch, head.bytes.len());
    }

    /// Changes a key's deadline. If the engine lacks the last edits of the key's head, the head is stored too.
    pub(crate) fn put_deadline(&self, batch: &mut Batch, key: &[u8], version: Version, deadline_ms: WallMs) {
        match self.shared.kept.borrow().open_head(self.index, key) {
            Some(head) => self.put_head(batch, &Head { deadline_ms, ..head }, version),
            None => batch.push(self.key(Space::Keys, key), Kind::Head, b"", &Record::expire(version, deadline_ms)),
        }
    }

    /// Updates the kept parts and the ring after the batch was stored as log record `seq`.
    pub(crate) fn stored_parts(&self, writes: &Writes, seq: Seq) {
        let mut kept = self.shared.kept.borrow_mut();
        let turn = self.turn();
        if writes.has_changes() {
            let mut ring = self.ring.borrow_mut();
            self.watchers.touch_nodes(kept.edited());
            ring.stored(&mut kept, seq, self.bounds());
            if let Some(slot) = ring.slots().next() {
                self.engine().prefetch_writes(self.key(Space::Changes, &key_of(slot)));
            }
        }
        self.stored_whole(&mut kept, writes, seq, turn);
    }

    /// The same for the nodes and heads that were written whole.
    #[inline]
    pub(crate) fn stored_whole(&self, kept: &mut CollectionCache, writes: &Writes, seq: Seq, turn: Turn) {
        self.watchers.touch_nodes(writes.nodes().iter().map(|node| node.id));
        for node in writes.nodes() {
            let name = Name::node(self.index, node.id);
            match &node.bytes {
                Some(bytes) if !node.is_full => kept.replace_node(name, bytes, seq, turn.next),
                _ => kept.remove(name),
            }
        }
        // Keep the heads of long hashes and documents, and of collections with nodes. Others are written whole each time.
        let keeps_hashes = writes.has_changed_hash && self.has_wide_hashes();
        let is_long_hash = |of, bytes: &[u8]| {
            matches!(of, CollectionType::Hash | CollectionType::Json) && bytes.len() >= stress::size(Size::Leaf, KEPT_HASH_BYTES_MIN)
        };
        for Write { key, new, deadline_ms, .. } in writes.rows().iter().filter(|write| write.space == Space::Keys) {
            match new {
                New::Parts => {}
                New::Collection(of, bytes) if !self.is_strict() && (writes.has_nodes() || keeps_hashes && is_long_hash(*of, bytes)) => {
                    kept.replace_head(self.index, &Head { key, of: *of, deadline_ms: *deadline_ms, bytes }, seq, turn.next);
                }
                _ => kept.remove_head(self.index, key),
            }
        }
        if (kept.has_heads() || !writes.nodes().is_empty()) && !self.engine().has_changes() {
            self.shared.has_parts.raise();
        }
        self.lend(kept);
    }

    /// Divides memory: rank indexes come first, then kept parts, then the engine's block cache.
    pub(crate) fn lend(&self, kept: &mut CollectionCache) {
        let orders = self.shared.rank_indexes.borrow().bytes();
        kept.set_bytes_max(self.shared.kept_bytes_max(orders));
        let lent = (kept.bytes() + orders).next_multiple_of(LENT_STEP);
        if self.shared.lent.replace(lent) != lent {
            self.engine().lend(lent);
        }
    }

    /// Caches a node that was read from the engine.
    pub(crate) fn keep_node(&self, id: u64, bytes: Vec<u8>, seq: Seq) {
        let mut kept = self.shared.kept.borrow_mut();
        kept.add_node(Name::node(self.index, id), bytes, seq, self.turn().next);
        self.lend(&mut kept);
    }

    /// Drops nodes from memory. They must be stored whole, or deleted.
    pub(crate) fn forget_nodes(&self, ids: impl Iterator<Item = u64>) {
        let mut kept = self.shared.kept.borrow_mut();
        ids.for_each(|id| kept.remove(Name::node(self.index, id)));
    }

    /// Drops all parts for which `is_gone` is true: see `CollectionCache::remove_from`.
    pub(crate) async fn forget_parts(&self, is_gone: impl Fn(Option<&[u8]>) -> bool) {
        let tables = self.shared.kept.borrow().tables();
        for table in 0..tables {
            self.shared.kept.borrow_mut().remove_from(table, self.index, &is_gone);
            if self.io().slice_is_over() {
                self.io().yield_now().await;
            }
        }
        self.lend(&mut self.shared.kept.borrow_mut());
    }

    /// Reads the current bytes of a node.
    ///
    /// # Errors
    /// A disk read failed.
    pub(crate) async fn read_node(&self, id: u64) -> Result<Option<Vec<u8>>, EngineError> {
        let kept = self.shared.kept.borrow().node(Name::node(self.index, id)).map(|(bytes, _)| bytes.to_vec());
        if kept.is_some() {
            return Ok(kept);
        }
        Ok(self.engine().read_value(self.key(Space::Nodes, &id.to_be_bytes()), 0).await?.map(|value| value.bytes))
    }
}

/// The key of the row in a slot. It has no zero byte, because the engine would escape that.
fn key_of(slot: Slot) -> [u8; ROW_KEY_BYTES] {
    assert!(slot < 1 << (7 * ROW_KEY_BYTES), "each slot has a key of its own");
    std::array::from_fn(|at| 0x80 | (slot >> (7 * (ROW_KEY_BYTES - 1 - at))) as u8)
}

/// The inverse of `key_of`. Returns `None` for a key in the format of an earlier version.
pub(crate) fn slot_of(key: &[u8]) -> Option<Slot> {
    (key.len() == ROW_KEY_BYTES).then(|| key.iter().fold(0, |slot, byte| slot << 7 | Slot::from(byte & 0x7F)))
}
