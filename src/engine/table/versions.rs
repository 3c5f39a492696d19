//! Looks up a native cell of one table without its value: in the version index, or else in a key block. A table without key blocks uses
//! the cell's own block.

use crate::EngineError;
use crate::format::block::BlockView;
use crate::format::key_blocks::{is_native, parse_stripped, without_payload};
use crate::format::parse_cell;
use crate::format::table_index::BlockRef;
use crate::table::block::{Block, BlockCache};
use crate::table::version_index::{Indexed, KEY_BYTES, VersionIndex};
use crate::table::{Cause, Landed, Table, breathe};
use ringkv_base::limits::DATABASE_NAMESPACE_FIRST;
use ringkv_base::record::Record;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// A table's version index, while memory has room for it.
#[derive(Default)]
pub(super) struct Versions {
    index: RefCell<Option<VersionIndex>>,
    /// The size of the last index that was built. It is 0 if the table is too damaged to have one.
    bytes: Cell<Option<usize>>,
}

impl Table {
    pub(crate) fn has_version_index(&self) -> bool {
        self.versions.index.borrow().is_some()
    }

    /// The memory that its version index takes, or would take.
    pub(crate) fn version_index_bytes(&self) -> usize {
        let has_native = || is_native(&self.properties.first) || is_native(&self.properties.last);
        let estimate = || if has_native() { self.properties.counts.keys as usize * KEY_BYTES } else { 0 };
        self.versions.bytes.get().unwrap_or_else(estimate)
    }

    pub(crate) fn set_version_index(&self, index: VersionIndex) {
        self.versions.bytes.set(Some(index.memory_bytes()));
        self.versions.index.replace(Some(index.finish()));
    }

    pub(crate) fn drop_version_index(&self) {
        self.versions.index.take();
    }

    /// Builds the version index from the place `from` on.
    ///
    /// # Errors
    /// Of the disk. After `Corrupt`, the table asks for no index any more.
    pub(crate) async fn load_version_index(self: &Rc<Table>, seed: u64, from: &[u8]) -> Result<(), EngineError> {
        let databases = DATABASE_NAMESPACE_FIRST.to_be_bytes();
        let to = (!is_native(&self.properties.last)).then_some(&databases[..]);
        let mut iter = self.iter(from, to).because(Cause::Versions).without_values();
        let load = async {
            let mut index = VersionIndex::new(seed, from);
            loop {
                let has_more = match iter.advance_in_block() {
                    Some(advanced) => advanced?,
                    None => {
                        breathe(&self.io).await;
                        iter.advance().await?
                    }
                };
                if !has_more {
                    return Ok(index);
                }
                index.add(iter.place(), iter.cell()).map_err(|what| self.corrupt(iter.position().1, what))?;
            }
        };
        let loaded = load.await;
        if matches!(loaded, Err(EngineError::Corrupt { .. })) {
            self.versions.bytes.set(Some(0));
        }
        loaded.map(|index| self.set_version_index(index))
    }

    /// What the version index alone says.
    #[inline]
    pub(crate) fn indexed(&self, place: &[u8]) -> Indexed {
        self.versions.index.borrow().as_ref().map_or(Indexed::Unknown, |index| index.get(place))
    }

    /// What the version index or a cached block says of a head or field. Damage is left to `read_versions`.
    pub(crate) fn peek_versions(&self, place: &[u8], cache: &BlockCache) -> Indexed {
        let cached = || {
            let at = self.block_with_versions(place).ok()??;
            self.versions_in(&*cache.get(&self.key_of(&at))?, &at, place).ok()
        };
        match self.indexed(place) {
            Indexed::Unknown => cached().map_or(Indexed::Unknown, Indexed::Known),
            known => known,
        }
    }

    /// The head or field at a place, without its value. It reads at most one block.
    ///
    /// # Errors
    /// As `get`.
    pub(crate) async fn read_versions(
        &self,
        place: &[u8],
        cache: &BlockCache,
        cause: Cause,
    ) -> Result<Option<Record<'static>>, EngineError> {
        if let Indexed::Known(cell) = self.peek_versions(place, cache) {
            return Ok(cell);
        }
        let Some(at) = self.block_with_versions(place)? else { return Ok(None) };
        let Landed::Block(block) = self.read_shared(&at, cache, cause, |_| None).await? else { unreachable!("no cell was taken out") };
        self.versions_in(&block, &at, place)
    }

    fn block_with_versions(&self, place: &[u8]) -> Result<Option<BlockRef>, EngineError> {
        let index = self.index_of(is_native(place) && self.has_key_blocks_from(place));
        index.find(place).map_err(|what| self.corrupt(self.footer.index, what))
    }

    fn versions_in(&self, block: &Block, at: &BlockRef, place: &[u8]) -> Result<Option<Record<'static>>, EngineError> {
        let corrupt = |what| self.corrupt(at.offset, what);
        let Some(range) = BlockView::new(block.bytes()).and_then(|view| view.find(place)).map_err(corrupt)? else { return Ok(None) };
        let parse = if at.offset >= self.footer.end { parse_stripped } else { parse_cell };
        Ok(Some(without_payload(&parse(&block.bytes()[range]).map_err(corrupt)?)))
    }
}
