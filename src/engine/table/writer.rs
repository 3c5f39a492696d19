//! Writing a table: entries come in order of places and leave in large sequential writes.

use crate::EngineError;
use crate::compaction::duty::STEP_BYTES;
use crate::format::Identity;
use crate::format::block::{BLOCK_TARGET_MAX, BlockBuilder};
use crate::format::key_blocks::{is_head, put_key_index};
use crate::format::lz4::Packer;
use crate::format::table::{
    Bounds, Counts, FOOTER_BYTES, Footer, Header, PropertiesDraft, TRAILER_BYTES, VOLATILE_PAGE_BYTES, VolatileAt, VolatileEntry,
    VolatilePage, put_volatile, seal, seal_packed,
};
use crate::format::table_index::{IndexBuilder, separator};
use crate::format::{key_prefix_len, parse_cell, place_namespace_token};
use crate::table::block::{Block, BlockCache, BlockKey};
use crate::table::breathe;
use crate::table::filter::{FilterDraft, prefix_hash};
use crate::table::keys::{KeyBlock, KeyBlocks};
use ringkv_base::codec::Malformed;
use ringkv_base::limits::{BLOCK_BYTES, DATABASE_NAMESPACE_FIRST, VNODES_DEFAULT};
use ringkv_base::record::{Body, NamespaceId, Record, Version, vnode_of};
use ringkv_base::time::WallMs;
use ringkv_io::disk::budget::Urgency;
use ringkv_io::driver::op::OpenHow;
use ringkv_io::memory::buffer::Buf;
use ringkv_io::{File, Io};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::path::Path;
use std::pin::Pin;
use std::rc::Rc;

/// Bytes of one write.
const WRITE_BYTES: usize = 256 * 1024;
const _: () = assert!(WRITE_BYTES.is_multiple_of(STEP_BYTES) && STEP_BYTES.is_multiple_of(BLOCK_BYTES));
/// Deadlines that are sorted at once, and keys that the filter takes at once: a tenth of a millisecond each.
const SORTED_TOGETHER: usize = 4096;
const HASHED_TOGETHER: usize = 4096;
/// The namespaces of the numbered databases. Those of strict namespaces follow.
const DATABASES: std::ops::Range<NamespaceId> = DATABASE_NAMESPACE_FIRST..2 * DATABASE_NAMESPACE_FIRST;
const _: () =
    assert!(DATABASES.start <= crate::FEED_NAMESPACES.start && crate::FEED_NAMESPACES.end <= DATABASES.end, "rows are compressed");
/// A string of this size gets a block of its own, unless it is compressed. A get then reads 1.3 pages for 1 KiB instead of 2.
const LONE_VALUE_BYTES: usize = 512;
/// Key blocks stay in memory until the table ends. They may take 1 / this of its size limit.
const KEY_BLOCKS_PART: u64 = 8;

/// How a table is written.
#[derive(Clone, Debug)]
pub(crate) struct TableOptions {
    pub identity: Identity,
    /// Different for every table of a node: seeds its checksums.
    pub table_id: u64,
    /// Equal arcs of the ring: version bounds are kept for each.
    pub vnodes: u32,
    /// The size of the Bloom filter. It depends on the table's level: see `Policy::false_positives`.
    pub filter_bits_per_key: f32,
    /// A block is closed when it reaches this. It may grow by a quarter, if one aligned read of this and another `BLOCK_BYTES` covers it.
    pub block_bytes: usize,
    /// Namespaces whose blocks are packed, where that is worth it.
    pub packed: Rc<[NamespaceId]>,
    /// The same for all numbered databases.
    pub packs_databases: bool,
}

impl Default for TableOptions {
    fn default() -> TableOptions {
        let identity = Identity::default();
        let packed = Rc::from([]);
        TableOptions {
            identity,
            table_id: 0,
            vnodes: VNODES_DEFAULT,
            filter_bits_per_key: 10.0,
            block_bytes: 4096,
            packed,
            packs_databases: false,
        }
    }
}

/// What a finished table is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TableInfo {
    /// Of the whole file.
    pub bytes: u64,
    pub counts: Counts,
    /// First and last place; empty without entries.
    pub first: Vec<u8>,
    pub last: Vec<u8>,
    /// Least and greatest vnode of any namespace.
    pub vnodes: (u32, u32),
    /// Least and greatest version of any part of a cell; (MAX, ZERO) without any.
    pub versions: (Version, Version),
}

/// The oldest and newest version of any part that says something; None where nothing does.
pub(crate) fn cell_versions(cell: &Record<'_>) -> Option<(Version, Version)> {
    let (low, high) = (cell.version.min(cell.expiry.version), cell.newest());
    (high != Version::ZERO).then_some((if low == Version::ZERO { high } else { low }, high))
}

/// Belongs into the list of cells that will expire.
pub(crate) fn is_volatile(cell: &Record<'_>) -> bool {
    cell.expiry.deadline_ms != 0 && cell.body != Body::Tombstone
}

type Writing = Pin<Box<dyn Future<Output = std::io::Result<Buf>>>>;

/// Where bytes go: a buffer, then the file. While one buffer is on its way to the disk the next is filled.
struct Sink {
    io: Io,
    file: File,
    buf: Option<Buf>,
    /// The write of the buffer before.
    writing: Option<Writing>,
    fill: usize,
    /// A write begins when `fill` reaches a multiple of this.
    write_bytes: usize,
    /// Where the buffer begins.
    offset: u64,
    /// The file's first block once it is written, for `rewrite_header`.
    head: Vec<u8>,
}

impl Sink {
    fn position(&self) -> u64 {
        self.offset + self.fill as u64
    }

    async fn push(&mut self, mut bytes: &[u8]) -> Result<(), EngineError> {
        while !bytes.is_empty() {
            let Some(buf) = self.buf.as_mut() else { return Err(lost_buffer()) };
            let taken = bytes.len().min(self.write_bytes - self.fill % self.write_bytes);
            buf[self.fill..self.fill + taken].copy_from_slice(&bytes[..taken]);
            self.fill += taken;
            bytes = &bytes[taken..];
            if self.fill.is_multiple_of(self.write_bytes) {
                self.flush().await?;
                breathe(&self.io).await;
            }
        }
        Ok(())
    }

    /// Begins to write what there is; whole blocks, since the table ends with one.
    async fn flush(&mut self) -> Result<(), EngineError> {
        let Some(mut buf) = self.buf.take() else { return Err(lost_buffer()) };
        let spare = self.written().await?;
        if self.fill > 0 {
            if self.offset == 0 {
                self.head = buf[..BLOCK_BYTES].to_vec();
            }
            buf.truncate(self.fill);
            let urgency = if self.write_bytes == STEP_BYTES { Urgency::Paced } else { Urgency::Hurried };
            let permit = self.io.permit(self.fill as u64, urgency).await;
            self.writing = Some(Box::pin(self.io.begin_write(&self.file, self.offset, buf, permit)));
        }
        self.offset += self.fill as u64;
        self.fill = 0;
        self.buf = Some(spare.filter(|spare| spare.len() == WRITE_BYTES).unwrap_or_else(|| self.io.buf_to_fill(WRITE_BYTES)));
        Ok(())
    }

    /// Waits until all that was flushed is written; the buffer of the last write, if one was under way.
    async fn written(&mut self) -> Result<Option<Buf>, EngineError> {
        match self.writing.take() {
            Some(writing) => Ok(Some(writing.await.map_err(write_error)?)),
            None => Ok(None),
        }
    }
}

impl Sink {
    /// Another header over the one that is written. The whole file is written, and not synced yet.
    async fn rewrite_header(&mut self, header: &[u8]) -> Result<(), EngineError> {
        let mut buf = self.io.buf(BLOCK_BYTES);
        buf.copy_from_slice(&self.head);
        buf[..header.len()].copy_from_slice(header);
        drop(self.io.write(&self.file, 0, buf, false).await.map_err(write_error)?);
        Ok(())
    }
}

fn lost_buffer() -> EngineError {
    EngineError::Io(std::io::Error::other("an earlier write of this table failed"))
}

fn write_error(error: std::io::Error) -> EngineError {
    if error.kind() == std::io::ErrorKind::StorageFull { EngineError::DiskFull } else { EngineError::Io(error) }
}

/// Where a cell with a deadline lies in `Volatile`: its deadline, start and length. In their order they are in order of (deadline, place).
type VolatileRef = (WallMs, u32, u32);

/// Cells with a deadline, collected until the end. The arena holds (version, place) of each.
#[derive(Default)]
struct Volatile {
    arena: Vec<u8>,
    /// In runs of `SORTED_TOGETHER`, each sorted when it is full: to sort all at the end would take too long at once.
    refs: Vec<VolatileRef>,
}

impl Volatile {
    fn add(&mut self, deadline_ms: WallMs, version: Version, place: &[u8]) {
        let start = u32::try_from(self.arena.len()).expect("a table is below 4 GiB");
        self.arena.extend_from_slice(&version.to_bytes());
        self.arena.extend_from_slice(place);
        self.refs.push((deadline_ms, start, self.arena.len() as u32 - start));
        if self.refs.len().is_multiple_of(SORTED_TOGETHER) {
            let run = self.refs.len() - SORTED_TOGETHER;
            self.refs[run..].sort_unstable();
        }
    }

    /// Sorts the run that is not full; from then on `merged` gives all.
    fn complete(&mut self) {
        let run = self.refs.len() / SORTED_TOGETHER * SORTED_TOGETHER;
        self.refs[run..].sort_unstable();
    }

    /// Merges the runs.
    fn merged(&self) -> impl Iterator<Item = VolatileEntry<'_>> {
        let firsts = self.refs.chunks(SORTED_TOGETHER).enumerate().map(|(run, refs)| Reverse((refs[0], run * SORTED_TOGETHER)));
        let mut heap: BinaryHeap<Reverse<(VolatileRef, usize)>> = firsts.collect();
        std::iter::from_fn(move || {
            let mut first = heap.peek_mut()?;
            let Reverse((found, at)) = *first;
            match self.refs.get(at + 1).filter(|_| !(at + 1).is_multiple_of(SORTED_TOGETHER)) {
                Some(next) => *first = Reverse((*next, at + 1)),
                None => _ = PeekMut::pop(first),
            }
            Some(self.entry(found))
        })
    }

    fn entry(&self, (deadline_ms, start, len): VolatileRef) -> VolatileEntry<'_> {
        let bytes = &self.arena[start as usize..(start + len) as usize];
        let (version, place) = bytes.split_first_chunk::<16>().expect("put in by add");
        VolatileEntry { deadline_ms, version: Version::from_bytes(*version), place }
    }
}

/// Writes one table. Dropped before `finish`, it leaves a file that is no table: the caller removes it.
pub(crate) struct TableWriter {
    sink: Sink,
    options: TableOptions,
    header: Header,
    block: BlockBuilder,
    packer: Packer,
    keys: KeyBlocks,
    /// The block under construction is to be packed: all of its keys' namespaces are.
    is_packing: bool,
    /// The block under construction has a string that shares it with nothing.
    is_lone: bool,
    index: IndexBuilder,
    /// Of the block under construction.
    separator: Vec<u8>,
    /// Length of the key prefix of the last place.
    prefix_len: usize,
    hashes: Vec<u64>,
    volatile: Volatile,
    properties: PropertiesDraft,
    scratch: Vec<u8>,
    /// Gets the block under construction when it is written.
    cache: Option<Rc<BlockCache>>,
}

impl TableWriter {
    /// Creates the file, which must not exist.
    ///
    /// # Errors
    /// The file cannot be created or written; `DiskFull`.
    pub(crate) async fn create(io: &Io, path: &Path, options: TableOptions) -> Result<TableWriter, EngineError> {
        assert!(options.vnodes.is_power_of_two() && options.vnodes > 1);
        assert!((64..=BLOCK_TARGET_MAX).contains(&options.block_bytes), "block of {}", options.block_bytes);
        let file = io.open(path, OpenHow::Create).await.map_err(write_error)?;
        let mut sink = Sink {
            io: io.clone(),
            file,
            buf: Some(io.buf_to_fill(WRITE_BYTES)),
            writing: None,
            fill: 0,
            write_bytes: WRITE_BYTES,
            offset: 0,
            head: Vec::new(),
        };
        let header = Header::new(options.identity, options.table_id);
        let mut scratch = Vec::new();
        header.put(&mut scratch);
        sink.push(&scratch).await?;
        let index = IndexBuilder::new(sink.position());
        let properties = PropertiesDraft { vnodes: options.vnodes, ..PropertiesDraft::default() };
        Ok(TableWriter {
            sink,
            header,
            block: BlockBuilder::default(),
            packer: Packer::default(),
            keys: KeyBlocks::new(options.block_bytes),
            is_packing: false,
            is_lone: false,
            index,
            separator: Vec::new(),
            prefix_len: 0,
            hashes: Vec::new(),
            volatile: Volatile::default(),
            properties,
            options,
            scratch,
            cache: None,
        })
    }

    /// Has the block with the last entry put into `cache` as well, where whoever opens the table finds it.
    pub(crate) fn cache_block(&mut self, cache: &Rc<BlockCache>) {
        self.cache.get_or_insert_with(|| cache.clone());
    }

    /// Small writes cost more CPU, and hold up the disk's reads for less long.
    pub(crate) fn set_small_writes(&mut self, are_small: bool) {
        self.sink.write_bytes = if are_small { STEP_BYTES } else { WRITE_BYTES };
    }

    /// Whether the table should end, if it may have so many bytes.
    pub(crate) fn is_above(&self, bytes: u64) -> bool {
        let keys = self.keys.stored_bytes as u64;
        (self.bytes() + keys).max(KEY_BLOCKS_PART * keys) >= bytes
    }

    /// About what the finished file will take, without key blocks.
    pub(crate) fn bytes(&self) -> u64 {
        let filter = (self.hashes.len() as f32 * self.options.filter_bits_per_key / 8.0) as u64;
        let volatile = self.volatile.arena.len();
        self.sink.position() + (self.block.len() + self.index.coded_bytes() + volatile + self.properties.bounds.len() * 16) as u64 + filter
    }

    /// The next entry. Places rise.
    ///
    /// # Errors
    /// Place or cell are not well-formed (they came from a disk or a peer); a write fails.
    pub(crate) async fn add(&mut self, place: &[u8], cell: &[u8]) -> Result<(), EngineError> {
        let parsed = parse_cell(cell).map_err(|what| self.refused(what))?;
        let last = &self.properties.last;
        let is_first = self.properties.counts.entries == 0;
        assert!(is_first || last[..] < *place, "places rise");
        let is_new_key = is_first || self.prefix_len > place.len() || last[..self.prefix_len] != place[..self.prefix_len];
        if is_new_key {
            self.prefix_len = key_prefix_len(place).map_err(|what| self.refused(what))?;
            self.hashes.push(prefix_hash(&place[..self.prefix_len]));
            self.properties.counts.keys += 1;
        }
        self.keys.add(&self.properties.last, (place, self.prefix_len), cell, &parsed);
        let namespace = place_namespace_token(place).0;
        let is_packing = self.options.packs_databases && DATABASES.contains(&namespace) || self.options.packed.contains(&namespace);
        let is_large = matches!(parsed.body, Body::Bytes(value) if value.len() >= LONE_VALUE_BYTES);
        let is_lone = is_large && !is_packing && is_head(place, self.prefix_len);
        if self.must_close(place, cell) || (is_packing != self.is_packing || is_lone || self.is_lone) && !self.block.is_empty() {
            self.close_block().await?;
        }
        (self.is_packing, self.is_lone) = (is_packing, is_lone);
        if self.block.is_empty() && !is_first {
            self.separator.clear();
            self.separator.extend_from_slice(separator(&self.properties.last, place));
        }
        self.block.add(place, cell);
        self.count(place, &parsed, (place.len() + cell.len()) as u64);
        if is_first {
            self.properties.first = place.to_vec();
        }
        self.properties.last.clear();
        self.properties.last.extend_from_slice(place);
        Ok(())
    }

    fn refused(&self, what: Malformed) -> EngineError {
        EngineError::corrupt("an entry for a new table", self.sink.position(), what)
    }

    fn must_close(&self, place: &[u8], cell: &[u8]) -> bool {
        if self.block.is_empty() {
            return false;
        }
        let (target, len) = (self.options.block_bytes, self.block.len_with(place, cell));
        let into = (self.sink.position() % BLOCK_BYTES as u64) as usize;
        let span_max = target.next_multiple_of(BLOCK_BYTES) + BLOCK_BYTES;
        self.block.len() >= target || len > target + target / 4 || into + len > span_max
    }

    async fn close_block(&mut self) -> Result<(), EngineError> {
        self.scratch.clear();
        let (salt, offset) = (self.header.salt, self.sink.position());
        if let Some(cache) = self.cache.take() {
            cache.insert(BlockKey { table: self.options.table_id, offset }, Block::of(self.block.content()));
        }
        if self.is_packing {
            self.header.has_packed |= self.block.finish_packed(&mut self.packer, salt, offset, &mut self.scratch);
        } else {
            self.block.finish(salt, offset, &mut self.scratch);
        }
        let bytes = u32::try_from(self.scratch.len()).expect("a block is below 4 GiB");
        self.index.add(&self.separator, bytes);
        self.properties.counts.blocks += 1;
        self.sink.push(&self.scratch).await
    }

    fn count(&mut self, place: &[u8], cell: &Record<'_>, raw_bytes: u64) {
        let counts = &mut self.properties.counts;
        counts.entries += 1;
        counts.raw_bytes += raw_bytes;
        counts.tombstones += u64::from(cell.body == Body::Tombstone);
        if is_volatile(cell) {
            counts.volatile += 1;
            self.volatile.add(cell.expiry.deadline_ms, cell.expiry.version, place);
        }
        let Some((least, greatest)) = cell_versions(cell) else { return };
        let (namespace, token) = place_namespace_token(place);
        let vnode = vnode_of(token, self.options.vnodes);
        match self.properties.bounds.last_mut() {
            Some(bound) if (bound.namespace, bound.vnode) == (namespace, vnode) => {
                bound.least = bound.least.min(least);
                bound.greatest = bound.greatest.max(greatest);
            }
            _ => self.properties.bounds.push(Bounds { namespace, vnode, least, greatest }),
        }
    }

    /// Seals what `scratch` holds as a section of its own and returns where it begins.
    async fn push_section(&mut self) -> Result<u64, EngineError> {
        let offset = self.sink.position();
        seal(&mut self.scratch, 0, self.header.salt, offset);
        self.sink.push(&self.scratch).await?;
        self.scratch.clear();
        Ok(offset)
    }

    async fn push_volatile(&mut self) -> Result<(), EngineError> {
        let mut volatile = std::mem::take(&mut self.volatile);
        volatile.complete();
        let (mut at, mut first_deadline_ms) = (VolatileAt::default(), 0);
        self.scratch.clear();
        for (n, entry) in volatile.merged().enumerate() {
            if self.scratch.is_empty() {
                (at, first_deadline_ms) = (VolatileAt::default(), entry.deadline_ms);
            }
            put_volatile(&mut self.scratch, &mut at, &entry);
            if self.scratch.len() >= VOLATILE_PAGE_BYTES || n + 1 == volatile.refs.len() {
                let start = self.push_section().await?;
                let bytes = (self.sink.position() - start) as u32;
                self.properties.pages.push(VolatilePage { first_deadline_ms, bytes });
                breathe(&self.sink.io).await;
            }
        }
        Ok(())
    }

    /// Returns the content of the key index, or nothing if the table gets no key blocks.
    async fn push_key_blocks(&mut self, blocks: Vec<KeyBlock>) -> Result<Vec<u8>, EngineError> {
        let (start, mut content) = (self.sink.position(), Vec::new());
        let mut index = IndexBuilder::new(start);
        for mut block in blocks {
            let seal = if block.is_packed { seal_packed } else { seal };
            seal(&mut block.stored, 0, self.header.salt, self.sink.position());
            index.add(&block.separator, block.stored.len() as u32);
            self.sink.push(&block.stored).await?;
        }
        if self.sink.position() > start {
            put_key_index(&mut content, index, self.sink.position());
        }
        Ok(content)
    }

    /// Puts the filter into `scratch`.
    async fn make_filter(&mut self) {
        let hashes = std::mem::take(&mut self.hashes);
        let mut draft = FilterDraft::new(hashes.len(), self.options.filter_bits_per_key);
        for some in hashes.chunks(HASHED_TOGETHER) {
            draft.add(some);
            breathe(&self.sink.io).await;
        }
        self.scratch = draft.finish();
    }

    /// Completes the file and makes its content durable; its name becomes durable when the caller syncs the folder.
    ///
    /// # Errors
    /// A write or the sync fails; `DiskFull`.
    pub(crate) async fn finish(mut self) -> Result<TableInfo, EngineError> {
        if !self.block.is_empty() {
            self.close_block().await?;
        }
        let mut footer = Footer { volatile: self.sink.position(), salt: self.header.salt, ..Footer::default() };
        self.push_volatile().await?;
        self.make_filter().await;
        footer.filter = self.push_section().await?;
        self.scratch = std::mem::take(&mut self.index).finish();
        footer.index = self.push_section().await?;
        let key_blocks = self.keys.finish();
        self.properties.counts.listed = if key_blocks.is_empty() { 0 } else { self.keys.native };
        self.properties.put(&mut self.scratch);
        footer.properties = self.push_section().await?;
        footer.end = self.sink.position();
        let mut key_index = self.push_key_blocks(key_blocks).await?;
        footer.key_index_bytes = if key_index.is_empty() { 0 } else { (key_index.len() + TRAILER_BYTES) as u32 };
        footer.bytes =
            (self.sink.position() + u64::from(footer.key_index_bytes) + FOOTER_BYTES as u64).next_multiple_of(BLOCK_BYTES as u64);
        self.scratch.resize((footer.key_index().start - self.sink.position()) as usize, 0);
        if !key_index.is_empty() {
            seal(&mut key_index, 0, self.header.salt, footer.key_index().start);
            self.scratch.append(&mut key_index);
        }
        footer.put(&mut self.scratch);
        self.sink.push(&self.scratch).await?;
        self.sink.flush().await?;
        self.sink.written().await?;
        if self.header.has_packed {
            self.scratch.clear();
            self.header.put(&mut self.scratch);
            self.sink.rewrite_header(&self.scratch).await?;
        }
        self.sink.io.sync(&self.sink.file).await.map_err(write_error)?;
        Ok(info_of(&self.properties, footer.bytes))
    }
}

fn info_of(properties: &PropertiesDraft, bytes: u64) -> TableInfo {
    let bounds = properties.bounds.iter().copied();
    let (counts, first, last) = (properties.counts, properties.first.clone(), properties.last.clone());
    TableInfo::new(bytes, counts, first, last, bounds)
}

impl TableInfo {
    /// From what a table's properties say.
    pub(crate) fn new(bytes: u64, counts: Counts, first: Vec<u8>, last: Vec<u8>, bounds: impl Iterator<Item = Bounds>) -> TableInfo {
        let (mut vnodes, mut versions) = ((u32::MAX, 0), (Version::MAX, Version::ZERO));
        for bound in bounds {
            vnodes = (vnodes.0.min(bound.vnode), vnodes.1.max(bound.vnode));
            versions = (versions.0.min(bound.least), versions.1.max(bound.greatest));
        }
        vnodes.0 = vnodes.0.min(vnodes.1);
        TableInfo { bytes, counts, first, last, vnodes, versions }
    }
}
