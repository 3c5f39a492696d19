//! An engine whose records somebody else keeps (`log::Journal`): opening it, and bringing it records that others have written.

use crate::folder::recover::NodeStore;
use crate::format::wal::{LogRecord, VoidRecord, deltas_in, parse_record};
use crate::lsm::manifest::{self, Manifest, State};
use crate::space::room;
use crate::store::batch::Batch;
use crate::store::open::{Replayed, assemble, manifest_ceiling, newest_in_tables, open_tables};
use crate::store::{Engine, EngineConfig};
use crate::wal::log::{Journal, Log, ReplicatedLog};
use crate::{EngineError, PREFETCH_MAX, Seq};
use arrayvec::ArrayVec;
use ringkv_base::codec::Malformed;
use ringkv_base::time::{WallMs, hlc_ms};
use ringkv_io::{Boxed, Io};
use std::rc::{Rc, Weak};
use std::sync::Arc;

impl Engine {
    /// Opens the only shard of a node's folder as its tables have it. The journal then brings the records behind `last()`.
    ///
    /// Until `begin_writing`, its clock is the newest stamp of the records that it has. Keys may expire by that clock.
    ///
    /// # Errors
    /// Damage, with file and offset; a later format; of the disk.
    pub fn open_with<'a>(
        io: &'a Io,
        store: &'a Arc<NodeStore>,
        config: EngineConfig,
        journal: Weak<dyn Journal>,
    ) -> Boxed<'a, Result<Engine, EngineError>> {
        Box::pin(async move {
            let dir = store.shard_dir(config.core);
            if !manifest::exists(io, &dir).await? {
                manifest::write_new(io, &dir, store.identity(), &State::default()).await?;
            }
            room::give_up(io, &dir).await?;
            let manifest = Manifest::open_settled(io, &dir, store.identity()).await?;
            let released = manifest.state().released;
            let tables = open_tables(io, store, &config, manifest, true).await?;
            let replayed = Replayed::new(&config, store.vnodes());
            let above = newest_in_tables(&tables);
            // Records that are still to come may give keys other deadlines, so only time up to the newest stamp has surely passed.
            tables.expiry().opened_ms.set(hlc_ms(above).min(io.host_wall_ms()).saturating_sub(config.reclaim_after_ms));
            let log = Log::Replicated(Box::new(ReplicatedLog::new(Some(journal), released)));
            let engine = Engine { core: Rc::new(assemble(io, store, config, log, tables, replayed, above)) };
            engine.load_horizon().await?;
            engine.start();
            Ok(engine)
        })
    }

    /// Moves the clock above every stamp and floor of earlier lives. Call it when all records are taken, and before the first `stamp`.
    pub fn begin_writing(&self) {
        self.core.clock.borrow_mut().observe(manifest_ceiling(&self.core.tables));
    }

    /// A replica that replays the records so far may reclaim the values that expire by this time. So no new record may rely on those.
    #[inline]
    pub fn reclaimed_elsewhere_ms(&self) -> WallMs {
        if self.has_journal() { hlc_ms(self.clock()) } else { 0 }
    }

    /// Takes the next record, which is committed. Only while it `has_memory`, and after `find_bases`. Returns false if the record
    /// has not been taken, because the engine `has_lost_base`.
    ///
    /// # Errors
    /// It makes no sense.
    pub fn take_record(&self, seq: Seq, record: &[u8]) -> Result<bool, EngineError> {
        if seq != self.last() + 1 {
            return Err(EngineError::corrupt("a record of the journal", seq, Malformed("records before it are missing")));
        }
        self.prefetch_record(record);
        if let Some(deltas) = deltas_in(record)
            && !self.core.join_deltas(deltas, seq).map_err(|what| EngineError::corrupt("a record of the journal", seq, what))?
        {
            return Ok(false);
        }
        self.core.wal.kept().expect("an engine with a journal").took(seq, record.len());
        self.join_record(seq, record).map(|()| true)
    }

    /// Begins to load what the first cells of a record replace, so that their cache misses overlap.
    fn prefetch_record(&self, record: &[u8]) {
        let Ok(LogRecord::Batch(mut cells)) = parse_record(record) else { return };
        let (active, mut tags) = (&self.core.mems.borrow().active, ArrayVec::<_, PREFETCH_MAX>::new());
        while !tags.is_full()
            && let Ok(Some((place, _))) = cells.next_unchecked()
        {
            let tag = active.tag(place);
            active.prefetch_index(tag);
            tags.push(tag);
        }
        for tag in tags.into_iter().skip(1) {
            active.prefetch_entry(tag);
        }
    }

    /// Stores a batch that must be committed together with the records of this turn, however full memory and disk are. It has to fit into
    /// `Journal::room_bytes`.
    pub fn write_beside(&self, batch: &Batch) {
        if let (Some(kept), Some(journal)) = (self.core.wal.kept(), self.journal()) {
            let seq = kept.append_admitted(&*journal, batch.record());
            self.join_record(seq, batch.record()).expect("a batch that was encoded here");
        }
    }

    /// Makes namespaces of a vnode void at every replica, in one step. Nothing may be written to them or read until this returns.
    ///
    /// # Errors
    /// As `write`: nothing has changed. `Stopped`: nobody knows.
    pub fn void_everywhere(&self, void: VoidRecord) -> Boxed<'_, Result<(), EngineError>> {
        Box::pin(async move {
            self.core.wal.append(&void.encode(), true)?;
            self.core.seal_with(Some(void));
            self.core.progress.until(|| !self.is_voiding() || self.stopped().is_some()).await;
            self.stopped().map_or(Ok(()), |why| Err(EngineError::Stopped(why)))
        })
    }

    /// Reads may still find what a record has made void.
    pub fn is_voiding(&self) -> bool {
        self.core.mems.borrow().sealed.iter().any(|sealed| sealed.void.is_some())
    }

    /// Joins a record into memory, without its deltas.
    fn join_record(&self, seq: Seq, record: &[u8]) -> Result<(), EngineError> {
        let core = &self.core;
        let damaged = |what| EngineError::corrupt("a record of the journal", seq, what);
        if let Some(void) = VoidRecord::decode(record).filter(|void| void.vnode < core.store.vnodes()) {
            core.seal_with(Some(void));
            return Ok(());
        }
        if let LogRecord::Batch(mut cells) = parse_record(record).map_err(damaged)? {
            while let Some(cell) = cells.next_cell().map_err(damaged)? {
                core.clock.borrow_mut().observe(cell.cell.newest().hlc());
                core.put_into_memory(&cell, seq);
            }
        }
        if core.mems.borrow().active.bytes() >= core.budget.memtable_bytes.get() {
            core.seal();
        }
        Ok(())
    }

    /// Begins to write memory as a table if that is due, for its own size or for the log's.
    pub fn flush_if_due(&self) {
        if self.core.is_due() {
            self.core.seal();
        }
    }

    /// The journal's records up to `upto` are committed. Also called when `has_lease` has changed.
    pub fn commit(&self, upto: Seq) {
        self.core.wal.kept().iter().for_each(|kept| kept.commit(upto));
    }

    /// Under `interval`: most replicas have the journal's records up to `upto` in memory. They count as durable, but enter no table.
    pub fn answer_early(&self, upto: Seq) {
        self.core.wal.kept().iter().for_each(|kept| kept.answer(upto));
    }

    /// As `durable`, but never ahead of the disks.
    pub fn synced(&self) -> Seq {
        self.core.wal.synced()
    }

    /// Waits until `seq` is durable and `synced`.
    ///
    /// # Errors
    /// `Stopped` when it never will be.
    pub async fn wait_synced(&self, seq: Seq) -> Result<(), EngineError> {
        self.core.wal.settled(seq).await?;
        self.wait_durable(seq).await
    }

    /// Waits until `seq` can never be undone. Unlike `wait_synced`, it needs no lease.
    ///
    /// # Errors
    /// `Stopped` when that will never be.
    pub async fn await_commit(&self, seq: Seq) -> Result<(), EngineError> {
        self.core.wal.settled(seq).await
    }

    /// Whether replicas keep its log together.
    #[inline]
    pub fn has_journal(&self) -> bool {
        self.core.wal.kept().is_some()
    }

    /// As `Journal::has_lease`; an engine with a log of its own has the newest of all that it holds.
    #[inline]
    pub fn has_lease(&self) -> bool {
        self.core.wal.has_lease()
    }

    /// The log that replicas keep together, if this engine has one.
    #[inline]
    pub fn journal(&self) -> Option<Rc<dyn Journal>> {
        self.core.wal.journal()
    }
}
