//! Commits writes; nothing else changes a database's data. The writes of a command or transaction are stored atomically, normally as one
//! log record.

use crate::database::DatabasePart;
use crate::execution::computed::Computed;
use crate::execution::watchers::{number_of, number_of_node};
use crate::feed::append::Entry;
use crate::places::{order_of, time_of};
use ringkv_base::limits::CHUNK_BYTES;
use ringkv_base::record::{Body, Expiry, Kind, Record, Version};
use ringkv_base::time::{WallMs, hlc_ms};
use ringkv_command::db::stress::{self, Path, Size};
use ringkv_command::db::{New, Space, Write, Writes};
use ringkv_command::storage::nodes::{Subtrees, remains_key};
use ringkv_engine::format::delta::PAYLOAD_BYTES_MAX;
use ringkv_engine::store::bulk::Bulk;
use ringkv_engine::{Admission, Batch, EngineError, Seq};
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::command::Durability;
use std::collections::HashSet;
use std::rc::Rc;

/// What a cell takes in a log record beside its key and value, at most.
pub(crate) const CELL_BYTES: usize = 80;
/// A shorter value is logged whole. Its delta would take half as much.
const DELTA_BYTES_MIN: usize = 192;
/// How many writes are encoded between two checks of the time slice.
const ROWS_AT_ONCE: usize = 64;
/// How many nodes are dropped from memory between two checks of the time slice.
const NODES_AT_ONCE: usize = 4096;

/// What a full disk does with the writes of commands.
pub(crate) fn admission_of(writes: &Writes) -> Admission {
    let is_value = |write: &Write| write.space == Space::Keys && write.new != New::Absent;
    match writes.only_removes {
        true if writes.has_nodes() || writes.rows().iter().any(is_value) => Admission::Removal,
        true => Admission::Always,
        false => Admission::Data,
    }
}

impl DatabasePart {
    /// Commits the writes of commands and notifies the observer. The replies may be sent once the receipt is fulfilled.
    ///
    /// # Errors
    /// Nothing was stored.
    pub(crate) fn commit(self: &Rc<DatabasePart>, computed: &Computed, now_ms: WallMs) -> Result<Receipt, EngineError> {
        self.commit_with(computed, computed.writes.recorded().map(Entry::of).as_ref(), now_ms)
    }

    /// The same with their entry for the feed.
    pub(crate) fn commit_with(
        self: &Rc<DatabasePart>,
        computed: &Computed,
        entry: Option<&Entry<'_>>,
        now_ms: WallMs,
    ) -> Result<Receipt, EngineError> {
        computed.writes.check_invariants();
        assert!(computed.writes.has_changes() || !self.has_pending_edits(), "the writes count every edit in place");
        let durability = self.durability();
        let stored = if computed.writes.is_empty() && entry.is_none_or(Entry::is_empty) {
            None
        } else {
            self.store(&computed.writes, entry, now_ms, durability)?
        };
        let receipt = if let Some(seq) = stored {
            self.shared.common.receipt(seq, durability)
        } else if durability == Durability::Sync {
            computed.seen
        } else {
            Receipt::FULFILLED
        };
        assert!(!self.has_pending_edits(), "a commit stores every edit in place");
        self.read_ahead(computed.writes.next_leaves());
        self.tell(computed, receipt);
        Ok(receipt)
    }

    /// Stores the writes as one log record and returns its sequence. Returns `None` if there was nothing to store.
    fn store(
        &self,
        writes: &Writes,
        entry: Option<&Entry<'_>>,
        now_ms: WallMs,
        durability: Durability,
    ) -> Result<Option<Seq>, EngineError> {
        if stress::happens(Path::CommitRefused) {
            return Err(EngineError::Overloaded);
        }
        let engine = self.engine();
        let mut batch = engine.batch(durability == Durability::Sync);
        let stamped = match entry {
            Some(entry) => Some((entry, self.shared.feed.put_first(&mut batch, entry)?)),
            None => None,
        };
        if writes.has_changes() {
            self.put_changes(&mut batch, now_ms);
        }
        self.observe_clocks(writes);
        let version = writes.stamp.unwrap_or_else(|| engine.stamp(now_ms));
        self.put_rows(&mut batch, writes, version, writes.has_changed_string);
        if writes.has_changes() {
            self.put_parts(&mut batch, writes, version, now_ms);
        }
        if writes.only_removes {
            batch.admit_as(admission_of(writes));
        }
        let deltas = stress::is_on().then(|| engine.deltas_logged());
        let stored = if batch.is_empty() { Ok(None) } else { engine.write_stamped(&batch).map(Some) };
        if deltas.is_some_and(|before| engine.deltas_logged() > before) {
            stress::took(Path::DeltaLogged);
        }
        engine.give_back(batch);
        let stored = stored?;
        if let Some((entry, stamp)) = stamped {
            self.shared.feed.stored(entry, stamp);
        }
        if writes.has_changes() || self.shared.kept.borrow().has_heads() {
            self.stored_parts(writes, stored.unwrap_or(0));
        }
        if self.shared.rank_indexes.borrow_mut().store(stored.unwrap_or(0)) {
            self.shared.has_ranking.raise();
        }
        self.note(writes.rows(), version, stored.is_some() && !engine.has_only_replaced());
        self.note_due(writes);
        self.watchers.touch(writes.rows());
        Ok(stored)
    }

    /// Commits writes that are too large for one log record. They are durable when this returns. The caller must keep other writers out of
    /// the database.
    ///
    /// Parcels could store them, too. But those write the bytes several times, and keep readers out until all are stored.
    ///
    /// # Errors
    /// Nothing was stored.
    pub(crate) async fn commit_large(self: &Rc<DatabasePart>, computed: &Computed, now_ms: WallMs) -> Result<Receipt, EngineError> {
        let io = self.io();
        let writes = &computed.writes;
        self.observe_clocks(writes);
        let version = writes.stamp.unwrap_or_else(|| self.engine().stamp(now_ms));
        writes.check_invariants();
        let mut bulk = self.engine().bulk()?;
        bulk.admission = admission_of(writes).max(Admission::Removal);
        let mut batch = Batch::new(true);
        for rows in writes.rows().chunks(ROWS_AT_ONCE) {
            batch.clear();
            rows.iter().for_each(|write| self.put(&mut batch, write, writes.version_of(write, version)));
            bulk.add(&batch)?;
            if io.slice_is_over() {
                io.yield_now().await;
            }
        }
        for nodes in writes.nodes().chunks(ROWS_AT_ONCE) {
            batch.clear();
            for node in nodes {
                match node.bytes.as_deref() {
                    Some(long) if long.len() > CHUNK_BYTES => self.add_long_node(&mut bulk, node.id, long, version).await?,
                    bytes => self.put_node(&mut batch, node.id, bytes, version),
                }
            }
            bulk.add(&batch)?;
            if io.slice_is_over() {
                io.yield_now().await;
            }
        }
        let ready = bulk.write().await?.prepare().await;
        // No other writer runs, so the keys can be counted before they are visible.
        let mut written = HashSet::with_capacity(writes.len());
        for rows in writes.rows().chunks(ROWS_AT_ONCE) {
            self.note(rows, version, true);
            written.extend(rows.iter().map(number_of));
            if io.slice_is_over() {
                io.yield_now().await;
            }
        }
        written.extend(writes.nodes().iter().map(|node| number_of_node(node.id)));
        // Readers wait, too, while the writes become visible.
        let shown = ready.show(|| self.turns.interrupt()).await;
        let alone = shown.inspect_err(|_| self.shared.counts.forget(self.index))?;
        // Keep a head if only its nodes have changed: the engine may lack its last edits.
        self.forget_parts(|key| key.is_some_and(|key| !writes.leaves_value(key))).await;
        for nodes in writes.nodes().chunks(NODES_AT_ONCE) {
            self.forget_nodes(nodes.iter().map(|node| node.id));
            if io.slice_is_over() {
                io.yield_now().await;
            }
        }
        self.watchers.touch_these(&written);
        self.note_due(writes);
        self.room.gauge.bulk_writes.update(|count| count + 1);
        drop(alone);
        stress::took(Path::BulkCommit);
        self.tell(computed, Receipt::FULFILLED);
        Ok(computed.seen)
    }

    /// Adds a node a chunk at a time, so that memory has no further copy of it.
    async fn add_long_node(&self, bulk: &mut Bulk, id: u64, node: &[u8], version: Version) -> Result<(), EngineError> {
        let (name, mut batch) = (id.to_be_bytes(), Batch::new(true));
        let key = self.key(Space::Nodes, &name);
        batch.put_head_of_chunks(key, node.len(), version, 0);
        for (chunk, offset) in node.chunks(CHUNK_BYTES).zip((0..).step_by(CHUNK_BYTES)) {
            batch.put_chunks(key, offset, chunk, version);
            bulk.add(&batch)?;
            batch.clear();
            if self.io().slice_is_over() {
                self.io().yield_now().await;
            }
        }
        Ok(())
    }

    /// Later writes of these keys get higher clocks than those that they keep.
    #[inline]
    pub(crate) fn observe_clocks(&self, writes: &Writes) {
        writes.clocks.values().for_each(|clock| self.engine().observe(Version::put(*clock, 0)));
    }

    /// Adds this part's writes of a crossing command to a batch. They have no edits in place.
    pub(crate) fn put_share(&self, batch: &mut Batch, writes: &Writes, version: Version) {
        // A share does not say which commands wrote its strings.
        self.put_rows(batch, writes, version, true);
        writes.nodes().iter().for_each(|node| self.put_node(batch, node.id, node.bytes.as_deref(), version));
    }

    /// Updates what memory has, after that batch was stored as log record `seq`.
    pub(crate) fn stored_share(&self, writes: &Writes, version: Version, seq: Seq) {
        if writes.has_nodes() || self.shared.kept.borrow().has_heads() {
            self.stored_whole(&mut self.shared.kept.borrow_mut(), writes, seq, self.turn());
        }
        self.note(writes.rows(), version, true);
        self.note_due(writes);
        self.watchers.touch(writes.rows());
        self.room.wrote(writes.len(), writes.bytes());
    }

    /// Commits internal rows without notifying anyone: the cleanup of deleted collections, marks and functions.
    ///
    /// # Errors
    /// Nothing was stored.
    pub fn commit_rows(&self, is_urgent: bool, fill: impl FnOnce(&mut Batch, Version)) -> Result<Receipt, EngineError> {
        let engine = self.engine();
        let version = self.engine().stamp(self.io().wall_ms());
        let mut batch = engine.batch(is_urgent);
        fill(&mut batch, version);
        let stored = if batch.is_empty() { Ok(0) } else { engine.write(&batch) };
        engine.give_back(batch);
        stored.map(Receipt::of)
    }

    /// Commits new nodes of a long command, ahead of its other writes.
    ///
    /// # Errors
    /// Nothing was stored.
    pub(crate) fn commit_subtrees(&self, Subtrees { nodes, listed, unlisted }: &Subtrees) -> Result<(), EngineError> {
        self.commit_rows(false, |batch, version| {
            nodes.iter().for_each(|(id, node)| self.put_node(batch, *id, Some(node), version));
            for (roots, new) in [(listed, New::String(Vec::new())), (unlisted, New::Absent)] {
                for (id, height) in roots {
                    self.put(
                        batch,
                        &Write { space: Space::Remains, key: remains_key(*id, *height), new: new.clone(), deadline_ms: 0 },
                        version,
                    );
                }
            }
        })?;
        self.room.wrote(nodes.len(), nodes.iter().map(|(_, node)| node.len()).sum());
        Ok(())
    }

    /// Stores a node as several log records: a tombstone, its chunks, and then its head. Nobody may use the node meanwhile. `admit` gets
    /// each batch.
    ///
    /// # Errors
    /// The node may be missing.
    pub(crate) async fn store_long_node(&self, id: u64, node: &[u8], admit: &dyn Fn(&mut Batch)) -> Result<(), EngineError> {
        let (shared, name) = (&self.shared, id.to_be_bytes());
        let key = self.key(Space::Nodes, &name);
        let write = |fill: &dyn Fn(&mut Batch, Version)| {
            self.commit_rows(true, |batch, version| {
                fill(batch, version);
                admit(batch);
            })?;
            self.forget_nodes(std::iter::once(id));
            self.watchers.touch_nodes(std::iter::once(id));
            Ok(())
        };
        shared.write_paced(|| write(&|batch, version| self.put_node(batch, id, None, version))).await?;
        let (version, step) = (self.engine().stamp(self.io().wall_ms()), shared.parcel_bytes());
        for (chunks, offset) in node.chunks(step).zip((0..).step_by(step)) {
            shared.write_paced(|| write(&|batch, _| batch.put_chunks(key, offset, chunks, version))).await?;
        }
        self.room.wrote(1, node.len());
        shared.write_paced(|| write(&|batch, _| batch.put_head_of_chunks(key, node.len(), version, 0))).await
    }

    fn tell(self: &Rc<DatabasePart>, computed: &Computed, receipt: Receipt) {
        self.shared.figures.ran(&computed.ran, &computed.writes);
        if !computed.writes.is_empty() {
            self.room.wrote(computed.writes.len(), computed.writes.bytes());
        }
        if let Some(observer) = self.shared.observer() {
            observer.committed(self, &computed.writes, receipt);
        }
    }

    /// Updates the key counts and the eviction statistics for stored writes.
    fn note(&self, rows: &[Write], version: Version, has_new: bool) {
        let now_ms = hlc_ms(version.hlc());
        if has_new && rows.len() > 1 {
            self.shared.counts.prefetch(self.index, order_of(self.volume), rows);
        }
        for write in rows.iter().filter(|write| write.space == Space::Keys) {
            if has_new && write.new != New::Parts {
                self.shared.counts.wrote(self.index, order_of(self.volume), write, now_ms);
            }
            self.room.stored(write, now_ms);
        }
    }

    fn note_due(&self, writes: &Writes) {
        if !writes.has_parts() {
            return;
        }
        let times = writes.rows().iter().filter(|write| matches!(write.space, Space::Times | Space::Ends) && write.new != New::Absent);
        times.for_each(|write| self.due(write.space).at(time_of(&write.key)));
    }

    /// Lets the log take a delta for the batch's last cell, which has a payload of this size.
    #[inline]
    pub(crate) fn allow_delta(&self, batch: &mut Batch, bytes: usize) {
        if (stress::size(Size::Leaf, DELTA_BYTES_MIN)..=PAYLOAD_BYTES_MAX).contains(&bytes) {
            batch.mark_changed();
        }
    }

    #[inline]
    fn put_rows(&self, batch: &mut Batch, writes: &Writes, version: Version, compares_strings: bool) {
        for write in writes.rows() {
            self.put(batch, write, writes.version_of(write, version));
            if compares_strings && let (Space::Keys, New::String(value)) = (write.space, &write.new) {
                self.allow_delta(batch, value.len());
            }
        }
    }

    fn put(&self, batch: &mut Batch, write: &Write, version: Version) {
        let key = self.key(write.space, &write.key);
        let deadline_ms = write.deadline_ms;
        if write.space == Space::Keys && !matches!(write.new, New::Parts) {
            self.hide_outdated_head(&write.key);
        }
        match &write.new {
            New::Absent => batch.push(key, Kind::Head, b"", &Record::tombstone(version)),
            New::String(value) => batch.put_value(key, value, version, deadline_ms),
            New::Collection(of, context) => {
                let body = Body::Collection { of: *of, floor: Version::ZERO, context };
                let expiry = Expiry { version, deadline_ms };
                batch.push(key, Kind::Head, b"", &Record { version, body, expiry });
                self.allow_delta(batch, context.len());
            }
            New::Parts => {}
            New::Deadline => self.put_deadline(batch, &write.key, version, deadline_ms),
        }
    }
}
