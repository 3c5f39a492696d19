//! Writes that are too large for one record of the log. Their cells become tables at once, which one edit of the manifest shows: all of
//! them, or none after a crash.
//!
//! What else is written to the same keys meanwhile may win or lose, as versions say; whoever needs an order keeps others out.

use crate::format::manifest::Edit;
use crate::format::wal::put_ceiling;
use crate::lsm::tables::{KEEPS_NONE, NewTable};
use crate::memory::memtable::Memtable;
use crate::store::batch::{Admission, Batch};
use crate::store::{Core, Engine};
use crate::table::breathe;
use crate::{EngineError, Seq};
use ringkv_base::time::WallMs;
use ringkv_io::Boxed;
use std::rc::Rc;

/// Cells that `prepare` forgets between two looks at the clock.
const FORGOTTEN_AT_ONCE: usize = 256;

/// A large write that is being gathered.
pub struct Bulk {
    core: Rc<Core>,
    cells: Memtable,
    seq: Seq,
    /// `Admission::Data`, unless the caller knows better.
    pub admission: Admission,
    bytes: usize,
}

/// A large write that is on the disk, and that nobody sees yet.
pub struct Written {
    bulk: Bulk,
    tables: Vec<NewTable>,
}

/// The same, and nothing in memory hides it.
pub struct Ready {
    alone: Alone,
    tables: Vec<NewTable>,
    counted_ms: WallMs,
}

impl Core {
    /// A sequence of the log for tables that pass it. With that of the last record, they would count as older than a drop sequence that was
    /// set since (`store::void`).
    pub(super) fn take_sequence(&self) -> Result<Seq, EngineError> {
        let mut record = Vec::new();
        put_ceiling(&mut record, 0);
        let seq = self.noted(self.wal.append(&record, true))?;
        self.mems.borrow_mut().active.cover(seq);
        if self.is_due() {
            self.seal();
        }
        Ok(seq)
    }
}

impl Engine {
    /// Begins a large write.
    ///
    /// # Errors
    /// As `write`.
    pub fn bulk(&self) -> Result<Bulk, EngineError> {
        let (core, seq) = (self.core.clone(), self.core.take_sequence()?);
        Ok(Bulk { cells: Memtable::new(core.memtable_config()), seq, core, admission: Admission::Data, bytes: 0 })
    }
}

impl Bulk {
    /// Adds cells.
    ///
    /// # Errors
    /// `Superseded`, as `Engine::write`.
    pub fn add(&mut self, batch: &Batch) -> Result<(), EngineError> {
        Engine { core: self.core.clone() }.is_above_floors(batch)?;
        self.bytes += batch.bytes();
        let mut cells = batch.cells();
        while let Some(cell) = cells.next_cell().expect("a batch that was encoded here") {
            self.cells.insert_encoded(&cell, self.seq);
        }
        self.core.clock.borrow_mut().observe(batch.newest().hlc());
        self.core.wal.raise_clock(batch.newest().hlc());
        Ok(())
    }

    /// Writes the tables.
    ///
    /// # Errors
    /// `DiskFull`, `Overloaded`, `Stopped`; of the disk. Nothing has changed.
    pub fn write(self) -> Boxed<'static, Result<Written, EngineError>> {
        Box::pin(async move {
            let engine = Engine { core: self.core.clone() };
            engine.admit(self.admission, self.bytes)?;
            // After a crash, the log must not give out sequences that a table has.
            engine.wait_durable(self.seq).await?;
            let tables = self.core.noted(self.core.tables.write_out(&self.cells, KEEPS_NONE, None).await)?;
            Ok(Written { bulk: self, tables })
        })
    }
}

impl Written {
    /// Forgets what memory has of these places, so that `show` takes a moment only. Others go on, and see the old values.
    pub fn prepare(self) -> Boxed<'static, Ready> {
        Box::pin(async move {
            let Written { bulk: Bulk { core, mut cells, .. }, tables } = self;
            let alone = Alone::begin(&core);
            for (number, (place, cell)) in cells.sorted().enumerate() {
                core.note_usage(place, &crate::format::parse_cell(cell).expect("a cell that was encoded here"));
                core.cells.remove(place);
                core.note_namespace(place);
                if number.is_multiple_of(FORGOTTEN_AT_ONCE) {
                    breathe(&core.io).await;
                }
            }
            let counted_ms = cells.counted_ms();
            while cells.dismantle() {
                breathe(&core.io).await;
            }
            Ready { alone, tables, counted_ms }
        })
    }
}

/// Keeps the cache of cells from taking any: it might be one that is about to be replaced.
pub(super) struct Alone(Rc<Core>);

impl Alone {
    pub(super) fn begin(core: &Rc<Core>) -> Alone {
        core.showing.set(core.showing.get() + 1);
        Alone(core.clone())
    }
}

impl Drop for Alone {
    fn drop(&mut self) {
        self.0.showing.set(self.0.showing.get() - 1);
    }
}

impl Ready {
    /// Shows all of it at once. When this has ended, it is durable. What `hold` gives keeps others out from shortly before on, and comes
    /// back.
    ///
    /// # Errors
    /// As `write`.
    pub async fn show<H>(self, hold: impl FnOnce() -> H) -> Result<H, EngineError> {
        let Ready { alone, tables, counted_ms } = self;
        let core = &alone.0;
        let turn = core.tables.expiry().turn().await;
        let edits = tables.iter().map(|new| Edit::AddTable(new.record.clone())).collect();
        let held = hold();
        core.checked(core.tables.adopt(edits, tables, counted_ms).await).inspect_err(|_| core.recount_usage(|_, _| true))?;
        drop(turn);
        core.progress.raise();
        Ok(held)
    }
}
