//! A second copy of the system's namespace, in memory. It has a few keys, such as the topology and the node's promises in decisions. No
//! other node has those, so this copy replaces a bad block.

use crate::format::{parse_cell, put_cell};
use crate::store::Core;
use crate::table::Cause;
use crate::table::iter::TableIter;
use crate::{Batch, Engine, EngineError};
use ringkv_base::record::{NAMESPACE_SYSTEM, Record, Version, join};
use std::collections::BTreeMap;

const END: [u8; 4] = (NAMESPACE_SYSTEM + 1).to_be_bytes();

/// Encoded cells by their places.
#[derive(Clone, Default)]
pub(super) struct Notes(BTreeMap<Vec<u8>, Vec<u8>>);

impl Notes {
    fn version(&self, place: &[u8]) -> Option<Version> {
        Some(parse_cell(self.0.get(place)?).ok()?.version)
    }

    async fn join_all(&mut self, mut iter: TableIter) -> Option<()> {
        while iter.advance().await.ok()? {
            self.join(iter.place(), parse_cell(iter.cell()).ok()?);
        }
        Some(())
    }

    fn join(&mut self, place: &[u8], cell: Record<'_>) {
        let (known, mut bytes) = (self.0.get(place).and_then(|known| parse_cell(known).ok()), Vec::new());
        put_cell(&mut bytes, &known.map_or(cell, |known| join(known, cell)));
        self.0.insert(place.to_vec(), bytes);
    }
}

impl Core {
    /// Makes the copy, before the first write. There is none if the newest cell of a note may be in a bad block already.
    pub(crate) async fn load_notes(&self) {
        if self.damage.seat.is_some() {
            self.damage.notes.replace(self.read_notes().await);
        }
    }

    async fn read_notes(&self) -> Option<Notes> {
        let (mut notes, mut unread, tree) = (Notes::default(), Notes::default(), self.tables.tree());
        tree.lost.check_between(&[], &END).ok()?;
        for table in tree.runs.iter().flat_map(|run| run.overlapping(&[], Some(&END))) {
            let Some(start) = table.record.start_of(0) else { continue };
            let iter = || table.table.iter(start, Some(&END)).because(Cause::Open);
            if notes.join_all(iter()).await.is_none() {
                // Key blocks tell which versions it had.
                unread.join_all(iter().without_values()).await?;
            }
        }
        for (place, cell, _) in self.mems.borrow().active.entries_between(NAMESPACE_SYSTEM, 0, &[0; 12], Some(&END)) {
            notes.join(place, parse_cell(cell).ok()?);
        }
        unread.0.keys().all(|place| notes.version(place) > unread.version(place)).then_some(notes)
    }

    /// A cell of the system's namespace is written.
    #[cold]
    pub(crate) fn copy_note(&self, place: &[u8], cell: Record<'_>) {
        self.damage.notes.borrow_mut().iter_mut().for_each(|notes| notes.join(place, cell));
    }
}

impl Engine {
    /// Logs the whole copy again. Returns false if there is none.
    pub(super) async fn store_notes(&self) -> Result<bool, EngineError> {
        let Some(Notes(cells)) = self.core.damage.notes.borrow().clone() else { return Ok(false) };
        for (place, cell) in cells {
            let mut batch = Batch::new(true);
            batch.push_at(&place, &parse_cell(&cell).expect("a cell that was encoded here"));
            self.wait_durable(self.write_admitted(&batch)?).await?;
        }
        Ok(true)
    }
}
