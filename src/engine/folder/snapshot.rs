//! A snapshot of a shard: hard links to its tables and a manifest, in a folder that a node can open. Writes and merges go on meanwhile. The
//! log is not part of it.

use crate::EngineError;
use crate::Seq;
use crate::format::manifest::{Edit, TableId};
use crate::lsm::levels::Tree;
use crate::lsm::manifest::{State, write_new};
use crate::lsm::tables::{KEEPS_NONE, Tables};
use crate::memory::memtable::Memtable;
use crate::table::Table;
use std::path::Path;
use std::rc::Rc;

/// The data of a shard at one moment. Its files stay whole while it is held.
pub(crate) struct Image {
    pub tree: Rc<Tree<Table>>,
    pub state: State,
    /// Sealed memtables, oldest first, each with its last record.
    pub memtables: Vec<(Rc<Memtable>, Seq)>,
}

impl Tables {
    /// What the tables have now.
    pub(crate) fn image(&self) -> Image {
        Image { tree: self.tree(), state: self.manifest.state().clone(), memtables: Vec::new() }
    }

    /// Puts the tables of an image into `tables_dir`, and their manifest into `manifest_dir`. Both folders exist, and have no files of this
    /// shard. All is durable when it returns the tables.
    ///
    /// # Errors
    /// Of the disk. What was linked until then stays for the caller to remove.
    pub(crate) async fn snapshot(&self, image: &Image, tables_dir: &Path, manifest_dir: &Path) -> Result<Vec<TableId>, EngineError> {
        // Neither side may give back the front of a file that the other reads. A table that a merge has replaced goes only as a whole.
        let mut state = State { merges: Vec::new(), ..image.state.clone() };
        state.tables.values_mut().for_each(|record| record.linked = true);
        let turn = self.expiry.turn().await;
        let edits = state.tables.keys().filter(|id| self.manifest.state().tables.contains_key(id)).copied().map(Edit::LinkTable).collect();
        self.adopt(edits, Vec::new(), 0).await?;
        drop(turn);
        for table in image.tree.tables() {
            match self.io.link(&table.file.path, &tables_dir.join(table.record.id.file_name())).await {
                // Another shard that refers to the same file was first.
                Err(error) if table.record.shared && error.kind() == std::io::ErrorKind::AlreadyExists => {}
                other => other?,
            }
        }
        for (memtable, last) in image.memtables.iter().filter(|(_, last)| *last > image.state.released) {
            for new in self.write_out(memtable, KEEPS_NONE, None).await? {
                let linked = self.io.link(&new.file.path, &tables_dir.join(new.record.id.file_name())).await;
                self.io.remove(&new.file.path).await.and(linked)?;
                state.next_table = state.next_table.max(new.record.id.number + 1);
                state.apply(&Edit::AddTable(new.record)).expect("the table is new");
            }
            state.released = *last;
        }
        self.io.sync_dir(tables_dir).await?;
        write_new(&self.io, manifest_dir, self.manifest.identity(), &state).await?;
        Ok(state.tables.keys().copied().collect())
    }
}
