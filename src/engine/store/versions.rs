//! Reads the versions of a native cell without its value, and decides which tables keep a version index in memory.
//!
//! A newer table may hold an older copy, so a lookup joins the memtables and every table that may matter, as a read of the value does.
//! If memory is short, the newest tables keep their indexes, and lookups in the others read key blocks.

use crate::format::key_blocks::without_payload;
use crate::format::put_place;
use crate::lsm::levels::TableRef;
use crate::store::read::{Lookup, join_some};
use crate::store::{Core, NeedsDisk, add};
use crate::table::version_index::Indexed;
use crate::table::{Cause, Table};
use crate::{Engine, EngineError, KeyRef, Seq};
use ringkv_base::record::{Kind, Record};
use ringkv_io::Class;
use std::rc::Rc;
use std::time::Duration;

/// An index is loaded only if 1 / this of the limit stays free. So a limit that wavers loads nothing twice.
const SLACK_PART: usize = 16;
const RETRY: Duration = Duration::from_secs(1);

/// What is stored at a place, all tables and memtables joined, without the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    pub cell: Option<Record<'static>>,
    /// The log sequence that must be durable before this may be shown; 0 if it is already.
    pub settled: Seq,
}

impl Core {
    fn versions_in_memtables(&self, place: &[u8]) -> Versions {
        self.in_memory(place, None, |cell, seq| Versions { cell: cell.as_ref().map(without_payload), settled: self.settled(seq) })
    }

    /// Drops the indexes that do not fit. Returns the newest table that lacks one and has room for it.
    fn fit_version_indexes(&self) -> Option<Rc<TableRef<Table>>> {
        let (bytes_max, mut bytes, mut wanted) = (self.tables.indexing.bytes_max.get(), 0, None);
        for table in self.tables.tree().tables().filter(|table| table.table.version_index_bytes() > 0) {
            bytes += table.table.version_index_bytes();
            if bytes > bytes_max {
                table.table.drop_version_index();
            } else if !table.table.has_version_index() && bytes <= bytes_max - bytes_max / SLACK_PART {
                wanted.get_or_insert_with(|| table.clone());
            }
        }
        wanted
    }
}

async fn index_loop(core: Rc<Core>) {
    while !core.closing.get() {
        let changed = core.tables.indexing.changed.wait();
        match core.fit_version_indexes() {
            None => changed.await,
            // A disk that fails is reported by those who ask for data.
            Some(table) if table.table.load_version_index(core.config.hash_seed, table.start()).await.is_err() => {
                core.io.sleep(RETRY).await
            }
            Some(_) => core.io.yield_now().await,
        }
    }
}

impl Engine {
    /// Begins to keep version indexes. Until `set_version_bytes_max`, they may take half as much memory as the caches.
    pub fn keep_versions(&self) {
        let core = &self.core;
        if core.tables.indexing.seed.replace(Some(core.config.hash_seed)).is_none() {
            self.set_version_bytes_max(core.config.cache_bytes / 2);
            drop(core.io.spawn(Class::Background, index_loop(core.clone())));
        }
    }

    pub fn set_version_bytes_max(&self, bytes: usize) {
        let indexing = &self.core.tables.indexing;
        if indexing.bytes_max.replace(bytes) != bytes {
            indexing.changed.raise();
        }
    }

    /// The memory that the version indexes take, and what those of all tables would take.
    pub(crate) fn version_bytes(&self) -> (usize, usize) {
        let (tree, is_on) = (self.core.tables.tree(), self.core.tables.indexing.seed.get().is_some());
        let sizes = tree.tables().take_while(|_| is_on).map(|table| (table.table.has_version_index(), table.table.version_index_bytes()));
        sizes.fold((0, 0), |(held, wanted), (is_held, bytes)| (held + if is_held { bytes } else { 0 }, wanted + bytes))
    }

    /// Like `peek`, but the head's value may be missing.
    ///
    /// # Errors
    /// A block must be read first: `read_versions`.
    pub fn peek_versions(&self, key: KeyRef<'_>) -> Result<Versions, NeedsDisk> {
        add(&self.core.counters.peeks, 1);
        let mut place = self.core.scratch.take();
        place.clear();
        put_place(&mut place, key.namespace, key.token, key.key, Kind::Head, b"");
        let cached = |cell: &Record<'_>| Versions { cell: Some(without_payload(cell)), settled: self.core.settled_of_cached(&place) };
        let found = self.core.cells.with(&place, cached).map_or_else(|| self.peek_versions_at(&place), Ok);
        self.core.scratch.replace(place);
        found
    }

    /// The versions at the encoded place of a head or field, if memory has them.
    ///
    /// # Errors
    /// As `peek_versions`.
    pub fn peek_versions_at(&self, place: &[u8]) -> Result<Versions, NeedsDisk> {
        let (core, tree) = (&self.core, self.core.tables.tree());
        let mut found = core.versions_in_memtables(place);
        if core.needs_no_table(found.cell.as_ref()) {
            return Ok(found);
        }
        let lookup = Lookup::new(core, &tree, place);
        let mut tables = lookup.candidates();
        while let Some(table) = lookup.next_needed(&mut tables, found.cell) {
            let Indexed::Known(cell) = table.peek_versions(place, &core.tables.cache) else { return Err(NeedsDisk) };
            found.cell = join_some(found.cell, cell);
        }
        lookup.check_losses(|| found.cell).map_err(|_| NeedsDisk)?;
        Ok(found)
    }

    /// The same from memory or disk.
    ///
    /// # Errors
    /// As `read`.
    pub async fn read_versions(&self, place: &[u8], cause: Cause) -> Result<Versions, EngineError> {
        let core = &self.core;
        // Callers read hundreds of places in a row.
        crate::table::breathe(&core.io).await;
        let (mut found, tree) = (core.versions_in_memtables(place), core.tables.tree());
        let lookup = Lookup::new(core, &tree, place);
        let mut tables = lookup.candidates();
        while let Some(table) = lookup.next_needed(&mut tables, found.cell) {
            found.cell = join_some(found.cell, table.read_versions(place, &core.tables.cache, cause).await?);
        }
        lookup.because(cause).check_losses(|| found.cell)?;
        Ok(found)
    }
}
