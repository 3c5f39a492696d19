//! Changes of collections' parts, which are stored instead of the parts.
//!
//! A score that changes on a rank index of 100,000 players changes some ten nodes by a few bytes each. To store all of them whole would take a
//! hundred times what has changed. So a commit stores its changes of parts that are kept in memory (`kept`) as rows, mostly one, and each
//! part whole only now and then, for many changes.
//!
//! Before a row is written over, the parts are stored whole that still need it: `ring` says when. `replay` reads the rows after a restart.

use super::database::Database;
use super::kept::{Head, Kept, Name, Turn, Whole};
use super::ring::{Bounds, Slot};
use ringkv_base::record::{Body, CollectionType, Expiry, Kind, Record, Version};
use ringkv_base::time::WallMs;
use ringkv_command::db::{New, Space, Write, Writes};
use ringkv_command::small::KEPT_HASH_BYTES_MIN;
use ringkv_engine::{Batch, EngineError, Seq};
use std::ops::Range;

/// Bytes of the key of a row.
const ROW_KEY_BYTES: usize = 3;
/// The memory that parts take counts against the engine's cache in steps of this.
const LENT_STEP: usize = 1 << 20;

/// Rows, and parts with open changes, that a start of a single node may have to read: some seconds.
/// A new leader of a cluster must be quicker.
const ALONE: Bounds = Bounds { rows: 64 * 1024, parts: 96 * 1024 };
const IN_CLUSTER: Bounds = Bounds { rows: 8 * 1024, parts: 8 * 1024 };

impl Database {
    pub(super) fn bounds(&self) -> Bounds {
        let bounds = if self.engine().has_journal() { IN_CLUSTER } else { ALONE };
        Bounds { rows: if self.engine().has_changes() { bounds.rows.min(self.shared.change_rows) } else { 0 }, ..bounds }
    }

    fn turn(&self) -> Turn {
        self.ring.borrow().turn(self.bounds())
    }

    /// Whether a command on this core has made edits in place that are neither stored nor undone.
    pub(super) fn has_pending_edits(&self) -> bool {
        self.shared.kept.borrow().rows_len() > 0
    }

    /// See `Keyspace::has_wide_hashes`. Not in a cluster: a new leader reads all rows before it serves, and must be quick.
    pub(super) fn has_wide_hashes(&self) -> bool {
        !self.engine().has_journal()
    }

    /// Changes a node in memory, if it is there: see `Kept::edit_node`.
    pub(super) fn edit_node(&self, id: u64, place: Range<usize>, new: &[u8]) -> bool {
        self.shared.kept.borrow_mut().edit_node(Name::node(self.volume, id), place, new, self.turn())
    }

    /// The same for what a key holds.
    pub(super) fn edit_head(&self, head: &Head<'_>) -> bool {
        self.shared.kept.borrow_mut().edit_head(self.volume, head, self.turn())
    }

    /// The same for some bytes of it.
    pub(super) fn edit_head_at(&self, key: &[u8], changes: &[(Range<usize>, &[u8])]) -> bool {
        self.shared.kept.borrow_mut().edit_head_at((self.volume, key), changes, self.turn())
    }

    /// Adds to a commit's batch what it has changed in place, as rows. Whatever it stores whole has a newer version than these.
    pub(super) fn put_changes(&self, batch: &mut Batch, now_ms: WallMs) {
        let (kept, ring) = (self.shared.kept.borrow(), self.ring.borrow());
        for (row, slot) in kept.rows().zip(ring.slots()) {
            batch.put_value(self.key(Space::Changes, &key_of(slot)), row, self.engine().stamp(now_ms), 0);
        }
    }

    /// Adds its other nodes, parts whose first changes are in rows that are to go, and tombstones of rows.
    pub(super) fn put_parts(&self, batch: &mut Batch, writes: &Writes, version: Version, now_ms: WallMs) {
        let kept = self.shared.kept.borrow();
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

    pub(super) fn put_node(&self, batch: &mut Batch, id: u64, bytes: Option<&[u8]>, version: Version) {
        let key = &id.to_be_bytes();
        match bytes {
            Some(bytes) => batch.put_value(self.key(Space::Nodes, key), bytes, version, 0),
            None => batch.push(self.key(Space::Nodes, key), Kind::Head, b"", &Record::tombstone(version)),
        }
    }

    pub(super) fn put_head(&self, batch: &mut Batch, head: &Head<'_>, version: Version) {
        let body = Body::Collection { of: head.of, floor: Version::ZERO, context: head.bytes };
        let expiry = Expiry { version, deadline_ms: head.deadline_ms };
        batch.push(self.key(Space::Keys, head.key), Kind::Head, b"", &Record { version, body, expiry });
    }

    /// A key gets another deadline. Where the engine lacks the last changes of what it holds, that is stored with it.
    pub(super) fn put_deadline(&self, batch: &mut Batch, key: &[u8], version: Version, deadline_ms: WallMs) {
        match self.shared.kept.borrow().open_head(self.volume, key) {
            Some(head) => self.put_head(batch, &Head { deadline_ms, ..head }, version),
            None => batch.push(self.key(Space::Keys, key), Kind::Head, b"", &Record::expire(version, deadline_ms)),
        }
    }

    /// That batch is stored.
    pub(super) fn stored_parts(&self, writes: &Writes, seq: Seq) {
        let (mut kept, turn) = (self.shared.kept.borrow_mut(), self.turn());
        if writes.has_changes() {
            let mut ring = self.ring.borrow_mut();
            self.watchers.touch_nodes(kept.edited());
            ring.stored(&mut kept, seq, self.bounds());
            ring.slots().take(1).for_each(|slot| self.engine().prefetch_writes(self.key(Space::Changes, &key_of(slot))));
        }
        self.watchers.touch_nodes(writes.nodes().iter().map(|node| node.id));
        for node in writes.nodes() {
            let name = Name::node(self.volume, node.id);
            match &node.bytes {
                Some(bytes) if !node.is_full => kept.replace_node(name, bytes, seq, turn.next),
                _ => kept.remove(name),
            }
        }
        // A collection that changes nodes is a large one. What smaller ones hold is written whole each time, but for long hashes.
        let keeps_hashes = writes.has_changed_hash && self.has_wide_hashes();
        let is_long_hash = |of, bytes: &[u8]| of == CollectionType::Hash && bytes.len() >= KEPT_HASH_BYTES_MIN;
        for Write { key, new, deadline_ms, .. } in writes.rows().iter().filter(|write| write.space == Space::Keys) {
            match new {
                New::Parts => {}
                New::Collection(of, bytes) if writes.has_nodes() || keeps_hashes && is_long_hash(*of, bytes) => {
                    kept.replace_head(self.volume, &Head { key, of: *of, deadline_ms: *deadline_ms, bytes }, seq, turn.next);
                }
                _ => kept.remove_head(self.volume, key),
            }
        }
        if (kept.has_heads() || !writes.nodes().is_empty()) && !self.engine().has_changes() {
            self.shared.has_parts.raise();
        }
        self.lend(&mut kept);
    }

    /// Parts give way to orders of sorted sets, and the engine's cache to both.
    pub(super) fn lend(&self, kept: &mut Kept) {
        let orders = self.shared.rank_indexes.borrow().bytes();
        kept.set_bytes_max(self.shared.kept_bytes_max(orders));
        let lent = (kept.bytes() + orders).next_multiple_of(LENT_STEP);
        if self.shared.lent.replace(lent) != lent {
            self.engine().lend(lent);
        }
    }

    /// Keeps a node as the engine has it.
    pub(super) fn keep_node(&self, id: u64, bytes: Vec<u8>, seq: Seq) {
        let mut kept = self.shared.kept.borrow_mut();
        kept.add_node(Name::node(self.volume, id), bytes, seq, self.turn().next);
        self.lend(&mut kept);
    }

    /// The engine has these whole, or they have gone.
    pub(super) fn forget_nodes(&self, ids: impl Iterator<Item = u64>) {
        let mut kept = self.shared.kept.borrow_mut();
        ids.for_each(|id| kept.remove(Name::node(self.volume, id)));
    }

    /// The same for all parts that `is_gone` says yes to: see `Kept::remove_from`.
    pub(super) async fn forget_parts(&self, is_gone: impl Fn(Option<&[u8]>) -> bool) {
        let tables = self.shared.kept.borrow().tables();
        for table in 0..tables {
            self.shared.kept.borrow_mut().remove_from(table, self.volume, &is_gone);
            if self.io().slice_is_over() {
                self.io().yield_now().await;
            }
        }
        self.lend(&mut self.shared.kept.borrow_mut());
    }

    /// A node as it is now.
    ///
    /// # Errors
    /// Of the disk.
    pub(super) async fn read_node(&self, id: u64) -> Result<Option<Vec<u8>>, EngineError> {
        let kept = self.shared.kept.borrow().node(Name::node(self.volume, id)).map(|(bytes, _)| bytes.to_vec());
        if kept.is_some() {
            return Ok(kept);
        }
        Ok(self.engine().read_value(self.key(Space::Nodes, &id.to_be_bytes()), 0).await?.map(|value| value.bytes))
    }
}

/// The key of a row. No byte of it is 0: such bytes would be escaped in its place.
fn key_of(slot: Slot) -> [u8; ROW_KEY_BYTES] {
    debug_assert!(slot < 1 << (7 * ROW_KEY_BYTES), "each slot has a key of its own");
    std::array::from_fn(|at| 0x80 | (slot >> (7 * (ROW_KEY_BYTES - 1 - at))) as u8)
}

/// And back. None: an earlier program has named the row.
pub(super) fn slot_of(key: &[u8]) -> Option<Slot> {
    (key.len() == ROW_KEY_BYTES).then(|| key.iter().fold(0, |slot, byte| slot << 7 | Slot::from(byte & 0x7F)))
}
