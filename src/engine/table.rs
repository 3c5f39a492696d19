//! A table on disk, open for reading. Filter, index and version bounds are in memory; a point read is one aligned read of the block's span.
//!
//! The order of a lookup: `may_hold` (no I/O), `peek` (no I/O: the block may be in the cache), `get` (reads at most one block). Several
//! lookups of one block that is not in the cache share one read.

pub mod block;
pub(crate) mod disk;
pub mod filter;
pub(crate) mod front;
pub(crate) mod iter;
mod keys;
pub(crate) mod stats;
#[cfg(test)]
mod tests;
pub(crate) mod verify;
pub(crate) mod version_index;
mod versions;
pub(crate) mod writer;

use super::EngineError;
use super::format::Identity;
use super::format::block::{BlockCursor, BlockView};
use super::format::key_blocks::parse_key_index;
use super::format::lz4;
use super::format::table::{Bad, FOOTER_BYTES, Footer, HEADER_BYTES, Header, Properties, Stored, unseal, unseal_block};
use super::format::table_index::{BlockRef, TableIndex};
use crate::table::block::{Block, BlockCache, BlockKey, CellBuf};
use crate::table::disk::OnDisk;
use crate::table::filter::Filter;
use crate::table::front::{Front, Hold};
use crate::table::writer::TableInfo;
use ringkv_base::codec::Malformed;
use ringkv_base::limits::BLOCK_BYTES;
use ringkv_base::record::{Body, NamespaceId, Version};
use ringkv_io::disk::budget::Permit;
use ringkv_io::driver::op::OpenHow;
use ringkv_io::memory::buffer::Buf;
use ringkv_io::{File, Io};
use std::cell::{Cell, OnceCell, RefCell};
use std::future::poll_fn;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use std::task::{Poll, Waker};

pub(crate) use stats::{Cause, TableStats};

pub(super) fn bump(counter: &Cell<u64>, by: u64) {
    counter.set(counter.get() + by);
}

/// Yields if this task has run for a slice: for long work that is cut into short steps.
pub(super) async fn breathe(io: &Io) {
    if io.slice_is_over() {
        io.yield_now().await;
    }
}

/// What a table can say without I/O.
#[derive(Clone, Debug)]
pub(crate) enum Peeked {
    Hit(CellBuf),
    Absent,
    NeedsRead,
}

/// A read of a block that several lookups wait for.
#[derive(Default)]
struct Flight {
    /// The reader has ended, well or not.
    is_over: Cell<bool>,
    block: RefCell<Option<Rc<Block>>>,
    wakers: RefCell<Vec<Waker>>,
}

/// An open table.
pub(crate) struct Table {
    pub(super) io: Io,
    pub(super) file: File,
    pub(super) path: String,
    id: u64,
    pub(super) header: Header,
    pub(super) footer: Footer,
    pub(super) filter: Filter,
    pub(super) index: TableIndex,
    /// The index of its key blocks, if it has any.
    pub(super) key_index: Option<TableIndex>,
    pub(super) properties: Properties,
    versions: versions::Versions,
    pub(super) stats: Rc<TableStats>,
    info: TableInfo,
    pub(super) front: Rc<Front>,
    /// The first damage that a reader has met.
    pub(super) damage: OnceCell<String>,
    flights: RefCell<Vec<(u64, Rc<Flight>)>>,
}

impl std::fmt::Debug for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "table {}", self.path)
    }
}

impl Table {
    /// Opens a table of `identity`. `table_id` names it in this core's cache and is never reused.
    ///
    /// # Errors
    /// `Corrupt` with the offset, `Unsupported` naming the feature, I/O errors.
    pub(crate) async fn open(
        io: &Io,
        path: &Path,
        identity: Identity,
        table_id: u64,
        stats: &Rc<TableStats>,
    ) -> Result<Rc<Table>, EngineError> {
        // For writing, because the front of a table that a merge has consumed is given back through it.
        let table = Table::open_how(io, path, table_id, stats, OpenHow::ReadWrite).await?;
        if table.header.identity != identity {
            return Err(table.corrupt(0, Malformed("the table of another cluster or node")));
        }
        Ok(table)
    }

    /// Opens a table of whatever node, to read it.
    pub(super) async fn open_any(io: &Io, path: &Path, table_id: u64, stats: &Rc<TableStats>) -> Result<Rc<Table>, EngineError> {
        Table::open_how(io, path, table_id, stats, OpenHow::Read).await
    }

    async fn open_how(io: &Io, path: &Path, table_id: u64, stats: &Rc<TableStats>, how: OpenHow) -> Result<Rc<Table>, EngineError> {
        let name = path.display().to_string();
        let file = io.open(path, how).await.map_err(|error| crate::reading::or_gone(path, error))?;
        let bytes = io.size(&file).await?;
        let disk = OnDisk { io, file: &file, path: &name };
        let tail_at = bytes.saturating_sub(1) / BLOCK_BYTES as u64 * BLOCK_BYTES as u64;
        let tail = disk.read_range(tail_at, bytes).await?;
        let header = Header::parse(&disk.read_range(0, HEADER_BYTES as u64).await?).map_err(|bad| bad.at(&name, 0))?;
        let footer_at = bytes.saturating_sub(FOOTER_BYTES as u64);
        let footer = Footer::parse(&tail, bytes).map_err(|bad| bad.at(&name, footer_at))?;
        if footer.salt != header.salt {
            return Err(EngineError::corrupt(&name, footer_at, Malformed("header and footer are of different tables")));
        }
        let meta = disk.read_range(footer.filter, footer.end).await?;
        let section = |from: u64, to: u64| {
            let sealed = &meta[(from - footer.filter) as usize..(to - footer.filter) as usize];
            unseal(sealed, header.salt, from).map_err(|bad| bad.at(&name, from))
        };
        let at = |offset: u64| {
            let name = &name;
            move |what| EngineError::corrupt(name, offset, what)
        };
        breathe(io).await;
        let filter = Filter::parse(section(footer.filter, footer.index)?).map_err(at(footer.filter))?;
        breathe(io).await;
        let index = section(footer.index, footer.properties)?;
        let index = TableIndex::parse(index, HEADER_BYTES as u64, footer.volatile).map_err(at(footer.index))?;
        breathe(io).await;
        let properties = section(footer.properties, footer.end)?;
        let properties = Properties::parse(properties, footer.filter - footer.volatile).map_err(at(footer.properties))?;
        let key_index = match footer.key_index() {
            range if range.is_empty() => None,
            Range { start, end } => {
                let sealed = match start.checked_sub(tail_at) {
                    Some(within) => tail[within as usize..(end - tail_at) as usize].to_vec(),
                    None => disk.read_range(start, end).await?,
                };
                let content = unseal(&sealed, header.salt, start).map_err(|bad| bad.at(&name, start))?;
                Some(parse_key_index(content, &footer).map_err(at(start))?)
            }
        };
        stats.note_read(Cause::Open, (2 * BLOCK_BYTES + meta.len()) as u64 + u64::from(footer.key_index_bytes));
        let (stats, flights) = (stats.clone(), RefCell::default());
        let (first, last) = (properties.first.clone(), properties.last.clone());
        let info = TableInfo::new(footer.bytes, properties.counts, first, last, properties.bounds.iter());
        let (io, path, front) = (io.clone(), name.clone(), Rc::default());
        Ok(Rc::new(Table {
            io,
            file,
            path,
            id: table_id,
            header,
            footer,
            filter,
            index,
            key_index,
            properties,
            versions: Default::default(),
            damage: OnceCell::new(),
            stats,
            info,
            front,
            flights,
        }))
    }

    pub(super) fn corrupt(&self, offset: u64, what: Malformed) -> EngineError {
        self.marked(EngineError::corrupt(&self.path, offset, what))
    }

    pub(super) fn bad(&self, offset: u64, bad: Bad) -> EngineError {
        self.marked(bad.at(&self.path, offset))
    }

    fn on_disk(&self) -> OnDisk<'_> {
        OnDisk { io: &self.io, file: &self.file, path: &self.path }
    }

    /// See `OnDisk::read_again`. The result is the block alone, in whole blocks of the disk.
    async fn read_again(&self, error: std::io::Error, at: &BlockRef) -> Result<Buf, EngineError> {
        let span = at.offset / BLOCK_BYTES as u64 * BLOCK_BYTES as u64..at.end().next_multiple_of(BLOCK_BYTES as u64);
        self.on_disk().read_again(error, span, at.offset).await.map_err(|error| self.marked(error))
    }

    /// Marks the table for a rewrite if the error is damage.
    #[cold]
    pub(super) fn marked(&self, error: EngineError) -> EngineError {
        if error.is_damage() && self.damage.set(error.to_string()).is_ok() {
            self.stats.has_met_damage.set(true);
            self.stats.damage_changed.raise();
        }
        error
    }

    /// Whose table it is.
    pub(crate) fn identity(&self) -> Identity {
        self.header.identity
    }

    /// The same that the writer gave.
    pub(crate) fn info(&self) -> &TableInfo {
        &self.info
    }

    /// Counts, first and last place, bounds.
    pub(crate) fn properties(&self) -> &Properties {
        &self.properties
    }

    /// False: no cell of the key with this `filter::prefix_hash` is here.
    #[inline]
    pub(crate) fn may_hold(&self, prefix_hash: u64) -> bool {
        self.filter.may_hold(prefix_hash)
    }

    /// Least and greatest version of any part of a cell in a vnode of a namespace; None where the table holds nothing of it.
    pub(crate) fn version_bounds(&self, namespace: NamespaceId, vnode: u32) -> Option<(Version, Version)> {
        self.properties.bounds.get(namespace, vnode)
    }

    /// Bytes of filter, index, bounds and directory in memory.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.filter_and_index_bytes() + self.key_index.as_ref().map_or(0, TableIndex::memory_bytes) + self.properties.memory_bytes()
    }

    /// Bytes of filter and index in memory.
    pub(crate) fn filter_and_index_bytes(&self) -> usize {
        self.filter.memory_bytes() + self.index.memory_bytes()
    }

    /// Where the block begins that would hold `place`: everything before, the file's first `BLOCK_BYTES` excepted, is not needed for
    /// reads from `place` on and may be punched.
    ///
    /// # Errors
    /// The index is damaged (it was checked when the table was opened).
    pub(crate) fn offset_of(&self, place: &[u8]) -> Result<u64, EngineError> {
        Ok(self.locate(place)?.map_or(self.footer.volatile, |block| block.offset))
    }

    /// The bytes of the file that the block has which would hold `place`. Errors: as `offset_of`.
    pub(crate) fn block_at(&self, place: &[u8]) -> Result<std::ops::Range<u64>, EngineError> {
        let end = self.footer.volatile;
        Ok(self.locate(place)?.map_or(end..end, |block| block.offset..block.offset + u64::from(block.bytes)))
    }

    pub(super) fn locate(&self, place: &[u8]) -> Result<Option<BlockRef>, EngineError> {
        self.index.find(place).map_err(|what| self.corrupt(self.footer.index, what))
    }

    fn is_outside(&self, place: &[u8]) -> bool {
        self.properties.counts.entries == 0 || *place < *self.properties.first || *place > *self.properties.last
    }

    pub(super) fn key_of(&self, block: &BlockRef) -> BlockKey {
        BlockKey { table: self.id, offset: block.offset }
    }

    fn find_in(&self, block: Rc<Block>, at: u64, place: &[u8]) -> Result<Option<CellBuf>, EngineError> {
        let range = BlockView::new(block.bytes()).and_then(|view| view.find(place)).map_err(|what| self.corrupt(at, what))?;
        let Some(range) = range else {
            bump(&self.stats.filter_false_positives, 1);
            return Ok(None);
        };
        CellBuf::new(block, range).map(Some).map_err(|what| self.corrupt(at, what))
    }

    /// What can be said about `place` without I/O, after the filter said maybe.
    ///
    /// # Errors
    /// A cached block or the index is not well-formed.
    pub(crate) fn peek(&self, place: &[u8], cache: &BlockCache) -> Result<Peeked, EngineError> {
        if self.is_outside(place) {
            return Ok(Peeked::Absent);
        }
        let Some(at) = self.locate(place)? else { return Ok(Peeked::Absent) };
        let Some(block) = cache.get(&self.key_of(&at)) else { return Ok(Peeked::NeedsRead) };
        Ok(self.find_in(block, at.offset, place)?.map_or(Peeked::Absent, Peeked::Hit))
    }

    /// The cell at `place`, after the filter said maybe: from the cache, else by one read, whose block goes into the cache.
    ///
    /// # Errors
    /// `Corrupt` naming file and offset, I/O errors.
    pub(crate) async fn get(&self, place: &[u8], cache: &BlockCache) -> Result<Option<CellBuf>, EngineError> {
        self.get_kept(place, cache, 0, Cause::Lookup).await
    }

    /// As `get`, for a caller who keeps strings by themselves if their cells have up to `kept_bytes_max`. The block of such a one is not
    /// cached: its neighbours are of other keys, and no likelier to be asked for next than any.
    ///
    /// # Errors
    /// As `get`.
    pub(crate) async fn get_kept(
        &self,
        place: &[u8],
        cache: &BlockCache,
        kept_bytes_max: usize,
        cause: Cause,
    ) -> Result<Option<CellBuf>, EngineError> {
        if self.is_outside(place) {
            return Ok(None);
        }
        let Some(at) = self.locate(place)? else { return Ok(None) };
        let key = self.key_of(&at);
        let block = match cache.get(&key) {
            Some(block) => block,
            None => match self.read_shared(&at, cache, cause, |content| lone_string(content, place, kept_bytes_max)).await? {
                Landed::Block(block) => block,
                Landed::Lone(cell) => return Ok(Some(cell)),
            },
        };
        self.find_in(block, at.offset, place)
    }

    /// The place and the cell that have about this byte of the file. Their block is not cached.
    ///
    /// # Errors
    /// As `get`.
    pub(super) async fn entry_at(&self, offset: u64) -> Result<Option<(Vec<u8>, Vec<u8>)>, EngineError> {
        let corrupt = |what| self.corrupt(offset, what);
        let Some(at) = self.index.block_at(offset).map_err(corrupt)? else { return Ok(None) };
        let Landed::Block(block) = self.read_block(&at, Cause::Survey, |_| None).await? else { return Ok(None) };
        let wanted = (offset - at.offset) * block.bytes().len() as u64 / u64::from(at.bytes);
        let (view, mut cursor) = (BlockView::new(block.bytes()).map_err(corrupt)?, BlockCursor::default());
        while let Some(cell) = cursor.advance(&view).map_err(corrupt)? {
            if cell.end as u64 > wanted {
                super::format::parse_place(&cursor.place).map_err(corrupt)?;
                return Ok(Some((cursor.place, block.bytes()[cell].to_vec())));
            }
        }
        Ok(None)
    }

    /// Reads a block, or waits for who is reading it already. What `lone` takes out of its content is all that is kept of it, unless
    /// others wait for the block.
    async fn read_shared(
        &self,
        at: &BlockRef,
        cache: &BlockCache,
        cause: Cause,
        lone: impl FnOnce(&[u8]) -> Option<CellBuf>,
    ) -> Result<Landed, EngineError> {
        loop {
            let found = self.flights.borrow().iter().find(|(offset, _)| *offset == at.offset).map(|(_, flight)| flight.clone());
            let Some(flight) = found else { break };
            poll_fn(|context| {
                if flight.is_over.get() {
                    return Poll::Ready(());
                }
                flight.wakers.borrow_mut().push(context.waker().clone());
                Poll::Pending
            })
            .await;
            // A reader that failed or was dropped leaves nothing: then this one tries itself.
            if let Some(block) = flight.block.borrow().clone() {
                return Ok(Landed::Block(block));
            }
        }
        let flight = Rc::new(Flight::default());
        // No client may wait for a background read, which waits for its permit.
        let landing = (cause == Cause::Lookup).then(|| {
            self.flights.borrow_mut().push((at.offset, flight.clone()));
            Landing { table: self, offset: at.offset, flight: &flight }
        });
        let lone = |content: &[u8]| if flight.wakers.borrow().is_empty() { lone(content) } else { None };
        let landed = self.read_block(at, cause, lone).await?;
        if let Landed::Block(block) = &landed {
            cache.insert(self.key_of(at), block.clone());
            *flight.block.borrow_mut() = Some(block.clone());
        }
        drop(landing);
        Ok(landed)
    }

    /// Waits for the disk's budget, if the cause is background work.
    pub(super) async fn permit(&self, cause: Cause, bytes: u64) -> Option<Permit> {
        let urgency = self.stats.urgency(cause)?;
        Some(Box::pin(self.io.permit(bytes, urgency)).await)
    }

    async fn read_block(&self, at: &BlockRef, cause: Cause, lone: impl FnOnce(&[u8]) -> Option<CellBuf>) -> Result<Landed, EngineError> {
        let start = at.offset / BLOCK_BYTES as u64 * BLOCK_BYTES as u64;
        let bytes = (at.end().next_multiple_of(BLOCK_BYTES as u64) - start) as usize;
        let _hold = Hold::new(&self.front, at.offset);
        self.stats.note_read(cause, bytes as u64);
        let permit = self.permit(cause, bytes as u64).await;
        let buf = match self.io.begin_read(&self.file, start, self.io.buf_to_fill(bytes), permit).await {
            Ok((buf, _)) => buf,
            Err(error) => Box::pin(self.read_again(error, at)).await?,
        };
        Ok(match self.unseal_in(&buf, start, at)? {
            Stored::Raw(content) => lone(content).map_or_else(|| Landed::Block(Block::copied(content)), Landed::Lone),
            Stored::Packed(packed) => {
                let mut content = Vec::new();
                lz4::unpack(packed, &mut content).map_err(|what| self.corrupt(at.offset, what))?;
                lone(&content).map_or_else(|| Landed::Block(Block::of(content)), Landed::Lone)
            }
        })
    }

    /// A block that lies in a buffer read at `start`.
    pub(super) fn unseal_in<'a>(&self, buf: &'a Buf, start: u64, at: &BlockRef) -> Result<Stored<'a>, EngineError> {
        let sealed = buf.get((at.offset - start) as usize..(at.end() - start) as usize);
        let sealed = sealed.ok_or_else(|| self.corrupt(at.offset, Malformed("the table ends too early")))?;
        let stored = unseal_block(sealed, self.header.salt, at.offset).map_err(|bad| self.bad(at.offset, bad))?;
        if matches!(stored, Stored::Packed(_)) && !self.header.has_packed && at.offset < self.footer.volatile {
            return Err(self.corrupt(at.offset, Malformed("a packed block in a table whose header knows of none")));
        }
        Ok(stored)
    }
}

/// What is kept of a block that was read.
enum Landed {
    Block(Rc<Block>),
    Lone(CellBuf),
}

/// A copy of the cell at `place`, if it is a string and its cell has up to `bytes_max`. What is damaged is left to `find_in`.
fn lone_string(content: &[u8], place: &[u8], bytes_max: usize) -> Option<CellBuf> {
    if bytes_max == 0 {
        return None;
    }
    let range = BlockView::new(content).ok()?.find(place).ok()??;
    let cell = content.get(range).filter(|cell| cell.len() <= bytes_max)?;
    CellBuf::copied(cell).ok().filter(|cell| matches!(cell.cell().body, Body::Bytes(_)))
}

/// Ends a flight, however its reader ends.
struct Landing<'a> {
    table: &'a Table,
    offset: u64,
    flight: &'a Flight,
}

impl Drop for Landing<'_> {
    fn drop(&mut self) {
        self.table.flights.borrow_mut().retain(|(offset, _)| *offset != self.offset);
        self.flight.is_over.set(true);
        self.flight.wakers.take().into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
impl Table {
    /// Nobody reads a block now.
    pub(super) fn flights_are_over(&self) -> bool {
        self.flights.borrow().is_empty()
    }
}
