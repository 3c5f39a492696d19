//! The files that a shard needs at its next start, for whoever looks whether they are still there.

use crate::format::manifest::TableId;
use crate::lsm::manifest::file_name;
use crate::store::Engine;
use crate::wal::segments::segment_path;
use std::path::{Path, PathBuf};

/// Names of files, by their numbers, none of which is ever used again for another file.
#[derive(Clone, Debug, Default)]
pub struct LiveFiles {
    shard: PathBuf,
    tables: PathBuf,
    manifest: u64,
    segments: Vec<u64>,
    table_ids: Vec<TableId>,
}

impl LiveFiles {
    /// Every file, with its folder.
    pub fn paths(&self) -> impl Iterator<Item = PathBuf> + '_ {
        let segments = self.segments.iter().map(|&number| segment_path(&self.shard, number));
        let tables = self.table_ids.iter().map(|id| self.tables.join(id.file_name()));
        segments.chain(tables).chain([self.shard.join(file_name(self.manifest))])
    }

    /// The folders that they lie in.
    pub fn folders(&self) -> [&Path; 2] {
        [&self.shard, &self.tables]
    }
}

impl Engine {
    /// What the manifest and the log name now. A file that is no longer needed may be named until the end of its removal.
    pub fn live_files(&self) -> LiveFiles {
        let core = &self.core;
        let manifest = core.tables.manifest();
        LiveFiles {
            shard: manifest.dir().to_owned(),
            tables: core.store.tables_dir(),
            manifest: manifest.number(),
            segments: core.wal.segment_numbers(),
            table_ids: manifest.state().tables.keys().copied().collect(),
        }
    }
}
