//! Writes the sorted copies of a moving vnode straight into a table, so that a new owner need not log and flush them.
//!
//! The table passes the log and the memtables. It joins a run of level 1 that has nothing in its range, so the runs stay few. Cells
//! are joined by their versions, and therefore the order of runs does not matter.
//!
//! So no log shows that an older manifest lacks such a table. The number of the manifest's next run does: it never falls, and leaps with
//! each such table. It is the manifest's *mark*.

use crate::format::Identity;
use crate::format::manifest::{Edit, Level, TableRecord};
use crate::lsm::manifest;
use crate::lsm::tables::{NewTable, Output, Tables, or_full};
use crate::store::batch::Admission;
use crate::store::bulk::Alone;
use crate::table::{Cause, breathe};
use crate::{Batch, Engine, EngineError};
use ringkv_base::record::Record;
use ringkv_io::{Boxed, Io};
use std::path::Path;

/// Several such tables are written at a time, so each has 1 / this of the usual size.
const TABLE_PART: u64 = 4;
/// Less than 1 / this of the usual size is not worth a table.
const WORTH_PART: u64 = 64;
/// A start on an older manifest begins far fewer runs than this before it is checked.
const MARK_LEAP: u64 = 1 << 16;

/// The mark of the manifest in a shard's folder.
///
/// # Errors
/// Damage; of the disk.
pub fn mark_in<'a>(io: &'a Io, dir: &'a Path, identity: Identity) -> Boxed<'a, Result<u64, EngineError>> {
    Box::pin(async move { Ok(manifest::load(io, dir, identity).await?.0.next_run) })
}

/// A table that is being written. Call `add` until it `is_full`, and then `show`. After an error of `add`, call `abandon`.
pub struct Ingest<'e> {
    engine: &'e Engine,
    output: Output<'e>,
    /// The engine's count of voids when it began. A void covers only the tables that are visible.
    voids: u64,
}

impl Engine {
    /// The manifest's mark.
    pub fn ingest_mark(&self) -> u64 {
        self.core.tables.manifest().state().next_run
    }

    /// The durable mark of the last table that was shown since the start.
    pub fn ingested(&self) -> Option<u64> {
        self.core.counters.ingested.get()
    }

    /// Whether a stream of copies that has brought this much should go on with `ingest`.
    pub fn is_worth_ingesting(&self, bytes: u64) -> bool {
        bytes >= self.core.config.table_bytes_max / WORTH_PART
    }

    /// Begins a table. It will not be shown if any vnode is made void meanwhile.
    ///
    /// # Errors
    /// As `write`.
    pub async fn ingest(&self) -> Result<Ingest<'_>, EngineError> {
        let seq = self.core.take_sequence()?;
        // After a crash, the log must not give out sequences that a table has.
        self.wait_durable(seq).await?;
        // The run may become as large as the last level, and gets filters for that.
        Ok(Ingest {
            engine: self,
            voids: self.core.counters.voids.get(),
            output: self.core.tables.output((Level::One, 0), (seq, seq), u64::MAX),
        })
    }
}

impl<'e> Ingest<'e> {
    /// Adds heads, as for `Engine::store_copies`. Their places must rise, also from call to call.
    ///
    /// # Errors
    /// As `Engine::write`; of the disk.
    pub fn add(&mut self, copies: &[(&[u8], Record<'_>)]) -> Boxed<'_, Result<(), EngineError>> {
        let mut batch = Batch::new(true);
        copies.iter().for_each(|(place, cell)| batch.push_copy(place, cell));
        Box::pin(async move {
            self.engine.admit(Admission::Data, batch.bytes())?;
            self.engine.observe(batch.newest());
            let (core, mut cells, mut entries) = (&self.engine.core, batch.cells(), Vec::new());
            while let Some(cell) = cells.next_cell().expect("a batch that was encoded here") {
                let mut bytes = Vec::new();
                crate::format::put_cell(&mut bytes, &cell.cell);
                core.note_namespace(cell.place);
                entries.push((cell.place.to_vec(), bytes));
            }
            // A batch need not have a large string's head before its chunks.
            entries.sort();
            for (place, cell) in &entries {
                core.noted(self.output.add(place, cell).await.map_err(or_full))?;
                self.output.set_small_writes(true);
            }
            Ok(())
        })
    }

    pub fn is_full(&self) -> bool {
        self.output.is_above(self.engine.core.config.table_bytes_max / TABLE_PART)
    }

    /// Removes what was written.
    pub fn abandon(self) -> Boxed<'e, ()> {
        Box::pin(self.output.abandon())
    }

    /// Makes all cells visible and durable.
    ///
    /// # Errors
    /// As `add`, and `Superseded` after a void. Then none is stored.
    pub fn show(mut self) -> Boxed<'e, Result<(), EngineError>> {
        Box::pin(async move {
            let core = &self.engine.core;
            let _alone = match self.prepare().await {
                Ok(alone) => alone,
                Err(error) => {
                    self.output.abandon().await;
                    return core.noted(Err(or_full(error)));
                }
            };
            for mut new in self.output.take() {
                // No merge begins or ends a slice meanwhile.
                let _turn = core.tables.expiry().turn().await;
                new.record.run = core.tables.run_with_room_for(&new.record);
                core.tables.stats().note_written(Cause::Move, new.record.bytes);
                let mark = self.engine.ingest_mark() + MARK_LEAP;
                let edits = vec![Edit::AddTable(new.record.clone()), Edit::Numbers { table: 0, run: mark }];
                core.checked(core.tables.adopt(edits, vec![new], 0).await)?;
                core.counters.ingested.set(Some(mark));
            }
            core.progress.raise();
            Ok(())
        })
    }

    /// Completes the file, and takes its keys out of the cache of cells.
    async fn prepare(&mut self) -> Result<Alone, EngineError> {
        self.output.finish().await?;
        let (core, alone) = (&self.engine.core, Alone::begin(&self.engine.core));
        for NewTable { table, .. } in self.output.finished() {
            let mut keys = table.iter(&[], None).because(Cause::Move).without_values();
            while keys.advance().await? {
                core.cells.remove(keys.place());
                breathe(&core.io).await;
            }
        }
        if core.counters.voids.get() == self.voids { Ok(alone) } else { Err(EngineError::Superseded) }
    }
}

impl Tables {
    /// A run of level 1 that no merge uses and that has nothing in a table's range, or else a new run.
    fn run_with_room_for(&self, new: &TableRecord) -> u64 {
        let is_merged = |id| self.manifest.state().merges.iter().any(|merge| merge.run == id || merge.inputs.contains(&id));
        let (tree, behind) = (self.tree(), [&new.last[..], &[0]].concat());
        let has_room =
            |id| tree.runs.iter().filter(|lane| lane.id == id).all(|lane| lane.overlapping(&new.first, Some(&behind)).is_empty());
        let run = tree.runs.iter().find(|run| run.level == Level::One && !is_merged(run.id) && has_room(run.id));
        run.map_or_else(|| self.manifest.draw_run(), |run| run.id)
    }
}
