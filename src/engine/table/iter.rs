//! Reading a table in order: entries by sequential reads that grow from small to large, and the cells that will expire, page by page,
//! forward as time passes. Only readers of keys use the cache of blocks.

use crate::EngineError;
use crate::format::block::{BlockCursor, BlockView};
use crate::format::key_blocks::{PaddedCell, is_native};
use crate::format::lz4;
use crate::format::table::{Stored, VolatileAt, VolatileEntry, next_volatile, unseal};
use crate::format::table_index::{BlockRef, TableIndex};
use crate::format::{behind_key, is_chunked, lead_of};
use crate::table::block::{Block, BlockCache};
use crate::table::front::Hold;
use crate::table::{Cause, Table};
use ringkv_base::limits::BLOCK_BYTES;
use ringkv_base::time::WallMs;
use ringkv_io::disk::budget::Permit;
use ringkv_io::memory::buffer::Buf;
use std::collections::{BTreeSet, VecDeque};
use std::future::{Future, poll_fn};
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;

/// The first read of an iterator; each later one is twice as large.
const READ_BYTES_MIN: u64 = 16 * 1024;
/// The largest. From then on the next read is under way while this one's entries are taken.
const READ_BYTES_MAX: u64 = 128 * 1024;
/// Reads under way beyond the one whose entries are taken, for those that read ahead. It begins with one; each time that it had not ended
/// when it was needed there is one more, so that the run that gives a merge most of its entries is read as fast as they are taken, and the
/// others hold little memory.
const READS_AHEAD_MAX: usize = 6;
/// Blocks that are known ahead for each read under way, at least. No read takes more full ones, however well they are compressed.
const BLOCKS_AHEAD: usize = 40;
/// Blocks after the first that are known from the start. They are enough for most pages of keys.
const FIRST_BLOCKS_AHEAD: u32 = 4;
/// A larger block holds mostly one value, so a reader of keys does not cache it.
const CACHED_BYTES_MAX: u32 = 16 * 1024;

type Reading = Pin<Box<dyn Future<Output = std::io::Result<(Buf, usize)>>>>;

/// A read that was begun, of the bytes from `start` to `end`.
struct Read {
    start: u64,
    end: u64,
    reading: Reading,
}

/// A walk through a part of a table, in order of places.
pub(crate) struct TableIter {
    table: Rc<Table>,
    cause: Cause,
    /// Of the blocks that it has not read yet.
    hold: Hold,
    from: Option<Vec<u8>>,
    to: Option<Vec<u8>>,
    to_lead: u128,
    /// The number of the first block that is not in `refs` yet, and of the last block that can matter.
    next_number: u32,
    last_number: u32,
    /// Whether `to` has lowered `last_number`. Only reads of the disk need that.
    has_last: bool,
    refs: VecDeque<BlockRef>,
    read_bytes: u64,
    chunk: Option<(u64, Buf)>,
    /// The reads after that, under way, and how many there should be.
    ahead: VecDeque<Read>,
    depth: usize,
    depth_max: usize,
    /// The block it stands in.
    block: Option<BlockRef>,
    /// Its content, in the chunk; where it is packed there, it is in `unpacked`.
    content: Range<usize>,
    unpacked: Vec<u8>,
    is_packed: bool,
    cursor: BlockCursor,
    cell: Range<usize>,
    is_over: bool,
    /// It passes the chunks of large strings by.
    is_without_chunks: bool,
    /// The offsets of blocks that it leaves out.
    skipped: BTreeSet<u64>,
    /// Set if it reads the key blocks: the current cell.
    padded: Option<PaddedCell>,
    cache: Option<Rc<BlockCache>>,
    /// The current block, if it is from the cache.
    cached: Option<Rc<Block>>,
}

impl Table {
    /// Whether its key blocks have all that belongs into them, from this place on.
    pub(super) fn has_key_blocks_from(&self, place: &[u8]) -> bool {
        self.key_index.is_some() && (self.properties.counts.listed > 0 || !is_native(place))
    }

    pub(super) fn index_of(&self, are_key_blocks: bool) -> &TableIndex {
        self.key_index.as_ref().filter(|_| are_key_blocks).unwrap_or(&self.index)
    }

    /// Entries from place `from` on, up to `to` (excluded) if given.
    pub(crate) fn iter(self: &Rc<Self>, from: &[u8], to: Option<&[u8]>) -> TableIter {
        TableIter {
            table: self.clone(),
            cause: Cause::Scan,
            hold: Hold::new(&self.front, 0),
            from: Some(from.to_vec()),
            to: to.map(<[u8]>::to_vec),
            to_lead: to.map_or(0, lead_of),
            next_number: 0,
            last_number: 0,
            has_last: false,
            refs: VecDeque::new(),
            read_bytes: READ_BYTES_MIN,
            chunk: None,
            ahead: VecDeque::new(),
            depth: 1,
            depth_max: 1,
            block: None,
            content: 0..0,
            unpacked: Vec::new(),
            is_packed: false,
            cursor: BlockCursor::default(),
            cell: 0..0,
            is_over: false,
            is_without_chunks: false,
            skipped: BTreeSet::new(),
            padded: None,
            cache: None,
            cached: None,
        }
    }

    /// Cells that will expire, from deadline `from_ms` on, in order of deadlines.
    pub(crate) fn expiring(self: &Rc<Self>, from_ms: WallMs) -> Expiring {
        // The page before the first that begins at `from_ms` may hold the first ones.
        let page = self.properties.pages.partition_point(|page| page.first_deadline_ms < from_ms).saturating_sub(1);
        let offset = self.footer.volatile + self.properties.pages[..page].iter().map(|page| u64::from(page.bytes)).sum::<u64>();
        Expiring { table: self.clone(), from_ms, page, offset, loaded: None }
    }
}

impl TableIter {
    /// For a reader that will read on to the end, and of which there are few: it may have more reads under way where it has to wait for
    /// them.
    pub(crate) fn reading_ahead(self) -> TableIter {
        TableIter { depth_max: READS_AHEAD_MAX, ..self }
    }

    /// For a reader that no client waits for.
    pub(crate) fn because(self, cause: Cause) -> TableIter {
        TableIter { cause, ..self }
    }

    /// For a reader of keys: of large strings it mostly reads the first chunk and the last one, and not those between.
    pub(crate) fn without_chunks(self) -> TableIter {
        TableIter { is_without_chunks: true, ..self }
    }

    /// For a reader of heads and native fields. The bytes of their values may be arbitrary, and other cells may be left out.
    pub(crate) fn without_values(self) -> TableIter {
        if self.from.as_deref().is_some_and(|from| self.table.has_key_blocks_from(from)) {
            TableIter { padded: Some(PaddedCell::default()), ..self }
        } else {
            self.without_chunks()
        }
    }

    /// Leaves out the blocks at these offsets.
    pub(crate) fn without_blocks(self, skipped: BTreeSet<u64>) -> TableIter {
        TableIter { skipped, ..self }
    }

    /// For a reader of short pages. The blocks that one page has read beyond its end are in the cache for the next page.
    pub(crate) fn through(self, cache: Rc<BlockCache>) -> TableIter {
        TableIter { cache: Some(cache), ..self }
    }

    /// The next place and cell, both encoded; None at the end.
    ///
    /// # Errors
    /// `Corrupt` naming file and offset, I/O errors. After an error it is over.
    #[cfg(test)]
    pub(crate) async fn next(&mut self) -> Result<Option<(&[u8], &[u8])>, EngineError> {
        if !self.advance().await? {
            return Ok(None);
        }
        Ok(Some((self.place(), self.cell())))
    }

    /// Goes to the next entry (the first, at the first call); false at the end.
    ///
    /// # Errors
    /// As `next`.
    pub(crate) async fn advance(&mut self) -> Result<bool, EngineError> {
        if self.is_over {
            return Ok(false);
        }
        let stepped = match self.skip_chunks() {
            Ok(()) => self.step().await,
            Err(error) => Err(error),
        };
        self.end_unless(stepped)
    }

    /// Reads and checks the next block, without its entries. False at the end.
    ///
    /// # Errors
    /// As `next`.
    pub(crate) async fn advance_to_next_block(&mut self) -> Result<bool, EngineError> {
        if self.block.is_none() { self.begin().await } else { self.next_block().await }
    }

    /// Like `advance`, if the next entry is in the same block. Else it does nothing and returns `None`.
    #[inline]
    pub(crate) fn advance_in_block(&mut self) -> Option<Result<bool, EngineError>> {
        if self.from.is_some() || self.is_without_chunks && is_chunked(self.cell()) {
            return None;
        }
        match self.step_in_block() {
            Ok(false) => None,
            Ok(true) if self.is_before_end() => Some(Ok(true)),
            stepped => Some(self.end_unless(stepped.map(|_| false))),
        }
    }

    #[inline]
    fn is_before_end(&self) -> bool {
        self.to.as_ref().is_none_or(|to| lead_of(&self.cursor.place) < self.to_lead || self.cursor.place < *to)
    }

    fn end_unless(&mut self, stepped: Result<bool, EngineError>) -> Result<bool, EngineError> {
        self.is_over = !matches!(stepped, Ok(true));
        if self.is_over {
            (self.chunk, self.block, self.cached) = (None, None, None);
            self.ahead.clear();
            self.hold.raise(u64::MAX);
        }
        stepped
    }

    /// The encoded place it stands on.
    pub(crate) fn place(&self) -> &[u8] {
        &self.cursor.place
    }

    /// The encoded cell it stands on.
    #[inline]
    pub(crate) fn cell(&self) -> &[u8] {
        match &self.padded {
            Some(padded) => padded.bytes(),
            None => self.content().map_or(&[], |content| &content[self.cell.clone()]),
        }
    }

    /// The block's content.
    #[inline]
    fn content(&self) -> Option<&[u8]> {
        if let Some(cached) = &self.cached {
            return Some(cached.bytes());
        }
        let (_, buf) = self.chunk.as_ref()?;
        Some(if self.is_packed { &self.unpacked } else { &buf[self.content.clone()] })
    }

    /// The file, and where in it the current block begins.
    pub(crate) fn position(&self) -> (String, u64) {
        (self.table.path.clone(), self.block.map_or(0, |block| block.offset))
    }

    /// The current block is packed on disk.
    pub(crate) fn is_packed(&self) -> bool {
        self.is_packed
    }

    /// The number of the current block.
    pub(crate) fn block_number(&self) -> Option<u32> {
        self.block.map(|block| block.number)
    }

    /// On the head of a large string, goes on behind its chunks. The block of the last one may hold other keys, too.
    fn skip_chunks(&mut self) -> Result<(), EngineError> {
        let Some(block) = self.block.filter(|_| self.is_without_chunks && is_chunked(self.cell())) else { return Ok(()) };
        let corrupt = |what| self.table.corrupt(block.offset, what);
        let behind = behind_key(self.place()).map_err(corrupt)?;
        let Some(next) = self.table.locate(&behind)?.filter(|next| next.number > block.number) else { return Ok(()) };
        self.from = Some(behind);
        self.refs.retain(|known| known.number >= next.number);
        self.next_number = self.next_number.max(next.number);
        if self.chunk.as_ref().is_some_and(|(start, buf)| start + (buf.len() as u64) < next.end()) {
            // What is read ahead lies between.
            self.ahead.clear();
            self.read_bytes = READ_BYTES_MIN;
        }
        Ok(())
    }

    async fn step(&mut self) -> Result<bool, EngineError> {
        if self.block.is_none() && !self.begin().await? {
            return Ok(false);
        }
        loop {
            if self.step_in_block()? {
                if self.from.as_ref().is_some_and(|from| self.cursor.place < *from) {
                    continue;
                }
                self.from = None;
                return Ok(self.is_before_end());
            }
            if !self.next_block().await? {
                return Ok(false);
            }
        }
    }

    #[inline]
    fn step_in_block(&mut self) -> Result<bool, EngineError> {
        let Some(block) = self.block else { return Ok(false) };
        let content = match (&self.cached, &self.chunk) {
            (Some(cached), _) => cached.bytes(),
            (None, Some(_)) if self.is_packed => &self.unpacked[..],
            (None, Some((_, buf))) => &buf[self.content.clone()],
            (None, None) => return Ok(false),
        };
        let advanced = BlockView::new(content).and_then(|view| {
            if let Some(from) = self.from.as_ref().filter(|from| self.cursor.is_at_start() && !from.is_empty()) {
                self.cursor.seek(&view, from)?;
            }
            self.cursor.advance(&view)
        });
        let Some(cell) = advanced.map_err(|what| self.table.corrupt(block.offset, what))? else { return Ok(false) };
        if let Some(padded) = &mut self.padded {
            padded.set(&content[cell.clone()]).map_err(|what| self.table.corrupt(block.offset, what))?;
        }
        self.cell = cell;
        Ok(true)
    }

    /// Finds the first block.
    async fn begin(&mut self) -> Result<bool, EngineError> {
        let (from, properties) = (self.from.as_deref().unwrap_or_default(), &self.table.properties);
        if properties.counts.entries == 0 || *from > *properties.last || self.to.as_ref().is_some_and(|to| *to <= properties.first) {
            return Ok(false);
        }
        let index = self.table.index_of(self.padded.is_some());
        let found = index.find_from(from, FIRST_BLOCKS_AHEAD, &mut self.refs);
        found.map_err(|what| self.table.corrupt(self.table.footer.index, what))?;
        let (Some(first), Some(last)) = (self.refs.front(), self.refs.back()) else { return Ok(false) };
        self.hold.raise(first.offset);
        (self.next_number, self.last_number) = (last.number + 1, index.blocks().saturating_sub(1));
        self.next_block().await
    }

    /// Finds enough blocks for whole reads, so that no short one follows each group of the index.
    fn fill_refs(&mut self) -> Result<(), EngineError> {
        if let Some(to) = self.to.as_ref().filter(|to| !self.has_last && **to <= self.table.properties.last) {
            let found = self.table.index_of(self.padded.is_some()).find(to);
            let last = found.map_err(|what| self.table.corrupt(self.table.footer.index, what))?.map_or(0, |block| block.number);
            self.refs.retain(|block| block.number <= last);
            (self.last_number, self.has_last) = (last, true);
        }
        self.find_blocks(self.blocks_a_read() * (self.depth + 1))
    }

    /// Small blocks that are not compressed take no more memory than their read, so it may have more of them.
    fn blocks_a_read(&self) -> usize {
        let counts = &self.table.properties.counts;
        let fitting = if self.padded.is_some() { 0 } else { self.read_bytes / (counts.raw_bytes / counts.blocks.max(1)).max(512) };
        BLOCKS_AHEAD.max(fitting as usize)
    }

    fn find_blocks(&mut self, wanted: usize) -> Result<(), EngineError> {
        while self.refs.len() < wanted && self.next_number <= self.last_number {
            let filled = self.table.index_of(self.padded.is_some()).blocks_from(self.next_number, &mut self.refs);
            filled.map_err(|what| self.table.corrupt(self.table.footer.index, what))?;
            let last = self.last_number;
            self.refs.retain(|block| block.number <= last);
            self.next_number = self.refs.back().map_or(last, |block| block.number) + 1;
        }
        Ok(())
    }

    async fn next_block(&mut self) -> Result<bool, EngineError> {
        self.find_blocks(1)?;
        while self.refs.front().is_some_and(|block| self.skipped.contains(&block.offset)) {
            self.refs.pop_front();
            self.find_blocks(1)?;
        }
        let Some(&block) = self.refs.front() else { return Ok(false) };
        self.cursor.reset();
        self.cached = self.cache.as_ref().and_then(|cache| cache.peek(&self.table.key_of(&block)));
        if self.cached.is_some() {
            self.block = self.refs.pop_front();
            return Ok(true);
        }
        self.fill_refs()?;
        let Some(block) = self.refs.pop_front() else { return Ok(false) };
        if !self.chunk.as_ref().is_some_and(|chunk| holds(chunk, &block)) {
            self.read_chunk(&block).await?;
            self.cache_chunk(&block);
        }
        let Some((start, buf)) = &self.chunk else { return Ok(false) };
        let stored = self.table.unseal_in(buf, *start, &block)?;
        self.is_packed = matches!(stored, Stored::Packed(_));
        match stored {
            Stored::Raw(content) => {
                let at = (block.offset - start) as usize;
                self.content = at..at + content.len();
            }
            Stored::Packed(packed) => lz4::unpack(packed, &mut self.unpacked).map_err(|what| self.table.corrupt(block.offset, what))?,
        }
        self.block = Some(block);
        Ok(true)
    }

    /// Caches the blocks that were just read. A damaged one is left to its reader.
    fn cache_chunk(&self, first: &BlockRef) {
        let (Some(cache), Some(chunk @ (start, buf))) = (&self.cache, &self.chunk) else { return };
        let blocks = std::iter::once(first).chain(&self.refs).take_while(|block| holds(chunk, block));
        for block in blocks.filter(|block| block.bytes <= CACHED_BYTES_MAX) {
            let mut content = Vec::new();
            match self.table.unseal_in(buf, *start, block) {
                Ok(Stored::Raw(raw)) => content = raw.to_vec(),
                Ok(Stored::Packed(packed)) if lz4::raw_bytes(packed) <= CACHED_BYTES_MAX && lz4::unpack(packed, &mut content).is_ok() => {}
                _ => continue,
            }
            cache.insert(self.table.key_of(block), Block::of(content));
        }
    }

    /// The bytes from a block on, as far as one read goes. Other reads begin behind it.
    async fn read_chunk(&mut self, first: &BlockRef) -> Result<(), EngineError> {
        let mut used = self.chunk.take().map(|(_, buf)| buf);
        let begun = self.ahead.pop_front().filter(|read| read.start == start_of(first) && first.end() <= read.end);
        let was_ahead = begun.is_some();
        let mut read = match begun {
            Some(read) => read,
            None => {
                self.ahead.clear();
                let span = self.span_of_read(first, 0);
                let permit = self.table.permit(self.cause, span.end - span.start).await;
                self.begin_read(span, None, permit)
            }
        };
        let looked = poll_once(&mut read.reading).await;
        if was_ahead && looked.is_none() {
            self.depth = (self.depth + 1).min(self.depth_max);
            self.fill_refs()?;
        }
        let mut end = self.ahead.back().map_or(read.end, |last| last.end);
        while self.read_bytes == READ_BYTES_MAX && self.cause != Cause::Scrub && self.ahead.len() < self.depth {
            let Some(at) = self.refs.iter().position(|block| block.end() > end) else { break };
            let span = self.span_of_read(&self.refs[at], at + 1);
            let permit = match self.table.stats.urgency(self.cause).map(|urgency| self.table.io.try_permit(span.end - span.start, urgency))
            {
                Some(None) => break,
                granted => granted.flatten(),
            };
            let read = self.begin_read(span, used.take(), permit);
            end = read.end;
            self.ahead.push_back(read);
        }
        let done = match looked {
            Some(done) => done,
            None => read.reading.await,
        };
        let buf = match done {
            Ok((buf, _)) => buf,
            Err(error) => {
                (read.end, self.read_bytes) = (first.end().next_multiple_of(BLOCK_BYTES as u64), READ_BYTES_MIN);
                Box::pin(self.table.read_again(error, first)).await?
            }
        };
        self.chunk = Some((read.start, buf));
        // The next read begins with the first block that does not lie in this one as a whole.
        let next = self.refs.iter().find(|block| block.end() > read.end).map(|block| block.offset);
        self.hold.raise(next.unwrap_or_else(|| self.refs.back().unwrap_or(first).end()));
        Ok(())
    }

    /// The bytes of a read from `first` on. It takes as many whole blocks as fit, from the `rest`th known one on.
    fn span_of_read(&self, first: &BlockRef, rest: usize) -> Range<u64> {
        let start = start_of(first);
        let fits = |block: &&BlockRef| block.end() <= start + self.read_bytes;
        let end = self.refs.iter().skip(rest).take(self.blocks_a_read() - 1).take_while(fits).last().map_or(first.end(), BlockRef::end);
        start..end.next_multiple_of(BLOCK_BYTES as u64)
    }

    /// `used` is a buffer to be used again.
    fn begin_read(&mut self, Range { start, end }: Range<u64>, used: Option<Buf>, permit: Option<Permit>) -> Read {
        let (table, bytes) = (&self.table, end - start);
        table.stats.note_read(self.cause, bytes);
        self.read_bytes = (self.read_bytes * 2).min(READ_BYTES_MAX);
        let buf = used.filter(|buf| buf.len() as u64 == bytes).unwrap_or_else(|| table.io.buf_to_fill(bytes as usize));
        Read { start, end, reading: Box::pin(table.io.begin_read(&table.file, start, buf, permit)) }
    }
}

/// The result of a read, if it has ended.
async fn poll_once(reading: &mut Reading) -> Option<std::io::Result<(Buf, usize)>> {
    poll_fn(|context| {
        Poll::Ready(match reading.as_mut().poll(context) {
            Poll::Ready(done) => Some(done),
            Poll::Pending => None,
        })
    })
    .await
}

fn holds((start, buf): &(u64, Buf), block: &BlockRef) -> bool {
    *start <= block.offset && block.end() <= start + buf.len() as u64
}

fn start_of(block: &BlockRef) -> u64 {
    block.offset / BLOCK_BYTES as u64 * BLOCK_BYTES as u64
}

/// Reads the cells that will expire, forward. Holds one page while inside it.
pub(crate) struct Expiring {
    table: Rc<Table>,
    from_ms: WallMs,
    /// The page that is read next, and where it lies.
    page: usize,
    offset: u64,
    loaded: Option<(Vec<u8>, VolatileAt)>,
}

impl Expiring {
    /// A deadline that no entry still to come lies below; None when none is to come. No I/O.
    pub(crate) fn next_deadline_ms(&self) -> Option<WallMs> {
        if let Some((content, at)) = &self.loaded
            && let Ok(Some(entry)) = next_volatile(content, &mut at.clone())
        {
            return Some(entry.deadline_ms.max(self.from_ms));
        }
        self.table.properties.pages.get(self.page).map(|page| page.first_deadline_ms.max(self.from_ms))
    }

    /// The next entry whose deadline is at or before `until_ms`; None if there is none (yet).
    ///
    /// # Errors
    /// `Corrupt` naming file and offset, I/O errors.
    pub(crate) async fn next_until(&mut self, until_ms: WallMs) -> Result<Option<VolatileEntry<'_>>, EngineError> {
        loop {
            if self.loaded.is_none() {
                // No page is read before its first deadline has come.
                if self.next_deadline_ms().is_none_or(|deadline_ms| deadline_ms > until_ms) {
                    return Ok(None);
                }
                self.load().await?;
            }
            let Some((content, at)) = &mut self.loaded else { return Ok(None) };
            let before = *at;
            match next_volatile(content, at) {
                Ok(Some(entry)) if entry.deadline_ms < self.from_ms => {}
                Ok(Some(entry)) if entry.deadline_ms > until_ms => {
                    *at = before;
                    return Ok(None);
                }
                // Taken apart once more, for a loop may not give away a borrow.
                Ok(Some(_)) => return self.entry_at(before),
                Ok(None) => self.loaded = None,
                Err(what) => return Err(self.table.corrupt(self.offset, what)),
            }
        }
    }

    fn entry_at(&self, mut at: VolatileAt) -> Result<Option<VolatileEntry<'_>>, EngineError> {
        let Some((content, _)) = &self.loaded else { return Ok(None) };
        next_volatile(content, &mut at).map_err(|what| self.table.corrupt(self.offset, what))
    }

    async fn load(&mut self) -> Result<(), EngineError> {
        let table = &self.table;
        let Some(page) = table.properties.pages.get(self.page) else { return Ok(()) };
        let end = self.offset + u64::from(page.bytes);
        table.stats.note_read(Cause::Expiry, page.bytes.into());
        let sealed = table.on_disk().read_range(self.offset, end).await.map_err(|error| table.marked(error))?;
        let content = unseal(&sealed, table.header.salt, self.offset).map_err(|bad| table.bad(self.offset, bad))?.to_vec();
        self.loaded = Some((content, VolatileAt::default()));
        self.page += 1;
        self.offset = end;
        Ok(())
    }
}
