//! Reading: what memory can answer at once (`peek`), what may need the disk (`read`), and strings with their chunks (`read_value`).

use crate::format::{parse_cell, place_namespace_token, put_cell};
use crate::lsm::levels::{TableRef, Tree, is_settled};
use crate::lsm::manifest::VnodeRecords;
use crate::lsm::tables::Tables;
use crate::memory::memtable::Memtable;
use crate::store::batch::{KeyRef, key_prefix};
use crate::store::{Core, Engine, NeedsDisk, add};
use crate::table::block::{BlockCache, CellBuf};
use crate::table::filter::{Filter, prefix_hash};
use crate::table::version_index::Indexed;
use crate::table::{Cause, Peeked, Table};
use crate::{EngineError, FEED_NAMESPACES, Planted, Seq};
use arrayvec::ArrayVec;
use ringkv_base::checksum::hash64_seeded;
use ringkv_base::codec::Malformed;
use ringkv_base::limits::CHUNK_BYTES;
use ringkv_base::record::{Body, Kind, NamespaceId, Record, Version, join, vnode_of};
use ringkv_base::time::WallMs;
use ringkv_io::Io;
use std::cell::Cell;
use std::rc::Rc;

/// How often a large string is begun anew that is overwritten while it is read.
const ATTEMPTS_MAX: usize = 64;

/// Once the cache of cells is full, a string that was read leaves its block in the cache as well one time in so many: the others in it are
/// no likelier to be asked for than any, but what was asked for twice there stays, and a block costs as much to keep as its read.
const STRING_BLOCKS_SHARE: u64 = 8;

/// A lookup prefetches the filters of this many runs together.
const RUNS_AT_ONCE: usize = 16;

/// Keys whose lookups are prefetched together.
pub const PREFETCH_MAX: usize = 16;

/// What is stored at a place, all tables and memtables joined.
#[derive(Clone, Debug, Default)]
pub struct ReadCell {
    pub(crate) cell: Option<CellBuf>,
    /// The log sequence that must be durable before this may be shown to anybody; 0 if it is already.
    pub settled: Seq,
}

impl ReadCell {
    pub(crate) fn bytes(&self) -> usize {
        self.cell.as_ref().map_or(0, |cell| cell.bytes().len())
    }

    /// The cell; `None` where nothing was ever stored, or nothing is left of it.
    pub fn cell(&self) -> Option<Record<'_>> {
        self.cell.as_ref().map(CellBuf::cell)
    }
}

impl From<Option<CellBuf>> for ReadCell {
    fn from(cell: Option<CellBuf>) -> ReadCell {
        ReadCell { cell, settled: 0 }
    }
}

/// A head with all of its string.
#[derive(Clone, Debug, Default)]
pub struct Whole {
    pub(crate) head: ReadCell,
    /// The chunks of a large one, put together.
    pub(crate) chunks: Option<Vec<u8>>,
}

impl Whole {
    /// The cell, a large string in one piece.
    pub fn cell(&self) -> Option<Record<'_>> {
        let cell = self.head.cell()?;
        Some(match &self.chunks {
            Some(bytes) => Record { body: Body::Bytes(bytes), ..cell },
            None => cell,
        })
    }

    /// Takes the bytes of a large string, without a copy. `cell` shows only its head then.
    pub fn take_chunks(&mut self) -> Option<Vec<u8>> {
        self.chunks.take()
    }

    /// As in `ReadCell`.
    #[inline]
    pub fn settled(&self) -> Seq {
        self.head.settled
    }
}

/// A live string.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    pub version: Version,
    pub bytes: Vec<u8>,
    /// 0: never.
    pub deadline_ms: WallMs,
    /// As in `ReadCell`.
    pub settled: Seq,
}

/// Two cells of one place from tables.
fn join_bufs(a: Option<CellBuf>, b: CellBuf) -> CellBuf {
    let Some(a) = a else { return b };
    let joined = join(a.cell(), b.cell());
    if joined == a.cell() {
        return a;
    }
    if joined == b.cell() {
        return b;
    }
    copied(&joined)
}

pub(super) fn copied(cell: &Record<'_>) -> CellBuf {
    let mut bytes = Vec::new();
    put_cell(&mut bytes, cell);
    CellBuf::copied(&bytes).expect("a cell that was encoded here")
}

#[inline]
pub(super) fn join_some<'a>(a: Option<Record<'a>>, b: Option<Record<'a>>) -> Option<Record<'a>> {
    match (a, b) {
        (Some(a), Some(b)) => Some(join(a, b)),
        (a, b) => a.or(b),
    }
}

/// What these memtables hold of a place.
pub(crate) fn join_memtables<'m>(memtables: impl Iterator<Item = &'m Memtable>, place: &[u8]) -> Option<CellBuf> {
    memtables.filter_map(|table| Some(table.get(place)?.0)).reduce(join).map(|cell| copied(&cell))
}

/// The chunks of one write; `None` if another one has come over them. `read` gives the cell of a place.
pub(crate) async fn read_chunks(
    io: &Io,
    key: KeyRef<'_>,
    version: Version,
    len: usize,
    read: impl AsyncFn(Vec<u8>) -> Result<ReadCell, EngineError>,
) -> Result<Option<Vec<u8>>, EngineError> {
    io.expect_value(len);
    let mut bytes = Vec::with_capacity(len.min(ringkv_base::limits::NODE_BYTES_MAX));
    for number in 0..len.div_ceil(CHUNK_BYTES) as u32 {
        match read(key.place(Kind::Chunk, &number.to_be_bytes())).await?.cell() {
            Some(Record { version: of, body: Body::Bytes(part), .. }) if of == version => bytes.extend_from_slice(part),
            _ => return Ok(None),
        }
    }
    Ok((bytes.len() == len).then_some(bytes))
}

impl Core {
    /// What the memtables hold of a place, handed to `f`, with the newest log record that put it there. Where that is not durable yet and
    /// `durable` is given, the last durable cell takes its place, if it is known: then `durable` is set.
    pub(crate) fn in_memory<R>(&self, place: &[u8], durable: Option<&Cell<bool>>, f: impl FnOnce(Option<Record<'_>>, Seq) -> R) -> R {
        let mems = self.mems.borrow();
        let (mut found, mut seq) = mems.active.get(place).map_or((None, 0), |(cell, seq)| (Some(cell), seq));
        let older;
        if let (Some(is_older), Some(newest)) = (durable, found)
            && self.settled(seq) > 0
        {
            let is_planted = Planted::StaleCellShown.is_in(self.planted);
            older = self.busy.durable_cell(place, if is_planted { self.wal.durable().saturating_sub(2) } else { self.wal.durable() });
            match &older {
                Some(bytes) => {
                    (found, seq) = (Some(parse_cell(bytes).expect("a cell that was encoded here")), 0);
                    is_older.set(true);
                }
                None => self.busy.waits(place, hash64_seeded(place, self.config.hash_seed), &newest, seq),
            }
        }
        for sealed in &mems.sealed {
            if let Some((cell, at)) = sealed.table.get(place) {
                (found, seq) = (join_some(found, Some(cell)), seq.max(at));
            }
        }
        f(found, seq)
    }

    #[inline]
    pub(super) fn settled(&self, seq: Seq) -> Seq {
        if seq > self.wal.durable() { seq } else { 0 }
    }

    /// `settled` for a cell in the cache. A flush caches the cells of its memtable, and may be ahead of the log.
    #[inline]
    pub(super) fn settled_of_cached(&self, place: &[u8]) -> Seq {
        let mems = self.mems.borrow();
        let flushed = mems.sealed.front().filter(|sealed| self.settled(sealed.last) > 0);
        flushed.and_then(|sealed| sealed.table.get(place)).map_or(0, |(_, seq)| self.settled(seq))
    }

    pub(super) fn peek_place<R>(
        &self,
        place: &[u8],
        durable: Option<&Cell<bool>>,
        f: impl FnOnce(Option<&Record<'_>>, Seq) -> R,
    ) -> Result<R, NeedsDisk> {
        // Handed on to whichever place knows the answer; only one does.
        let mut f = Some(f);
        let mut answer = |cell: Option<&Record<'_>>, seq| f.take().expect("called once")(cell, seq);
        if let Some(given) = self.cells.with(place, |cell| answer(Some(cell), self.settled_of_cached(place))) {
            return Ok(given);
        }
        let (given, found) = self.in_memory(place, durable, |above, seq| {
            if self.needs_no_table(above.as_ref()) {
                return Ok((answer(above.as_ref(), self.settled(seq)), None));
            }
            let below = self.peek_tables(place, above)?;
            let joined = join_some(above, below.as_ref().map(CellBuf::cell));
            Ok((answer(joined.as_ref(), self.settled(seq)), below.filter(|_| above.is_none())))
        })?;
        if let Some(cell) = found {
            self.remember(place, &cell, &self.tables.tree());
        }
        Ok(given)
    }

    /// Whether no table can add to what the memtables hold of a place.
    #[inline]
    pub(super) fn needs_no_table(&self, above: Option<&Record<'_>>) -> bool {
        let tree = self.tables.tree();
        tree.lost.is_empty() && (tree.runs.is_empty() || above.is_some_and(|cell| is_settled(cell, tree.newest_from(0, Tables::newest_of))))
    }

    /// What tables say of a place, as far as memory knows, joined over `above`.
    fn peek_tables(&self, place: &[u8], above: Option<Record<'_>>) -> Result<Option<CellBuf>, NeedsDisk> {
        let tree = self.tables.tree();
        let lookup = Lookup::new(self, &tree, place);
        let mut below: Option<CellBuf> = None;
        let mut tables = lookup.candidates();
        while let Some(table) = lookup.next_needed(&mut tables, join_some(above, below.as_ref().map(CellBuf::cell))) {
            match table.peek(place, &self.tables.cache).map_err(|_| NeedsDisk)? {
                Peeked::Hit(cell) => below = Some(join_bufs(below.take(), cell)),
                Peeked::Absent => {}
                Peeked::NeedsRead => return Err(NeedsDisk),
            }
        }
        lookup.check_losses(|| join_some(above, below.as_ref().map(CellBuf::cell))).map_err(|_| NeedsDisk)?;
        Ok(below)
    }

    /// Everything that is stored at a place.
    pub(crate) async fn read_place(&self, place: &[u8]) -> Result<ReadCell, EngineError> {
        add(&self.counters.reads, 1);
        if let Some(cell) = self.cells.with(place, copied) {
            return Ok(ReadCell { cell: Some(cell), settled: self.settled_of_cached(place) });
        }
        // Memory and tree are looked at in one instant: what a flush moves meanwhile is seen once, here or there.
        let (above, seq) = self.in_memory(place, None, |cell, seq| (cell.map(|cell| copied(&cell)), seq));
        let tree = self.tables.tree();
        let lookup = Lookup::new(self, &tree, place);
        // What memtables have a part of is not remembered below.
        let is_block_cached = above.is_some() || self.cells.has_room() || self.counters.reads.get().is_multiple_of(STRING_BLOCKS_SHARE);
        let kept_bytes_max = if is_block_cached { 0 } else { self.cells.cell_bytes_max(place) };
        let found = lookup.join(above.clone(), &self.tables.cache, kept_bytes_max).await?;
        // A vnode that was made void meanwhile has forgotten it.
        if let Some(cell) = found.as_ref().filter(|_| above.is_none() && lookup.drop_seq == Lookup::new(self, &tree, place).drop_seq) {
            self.remember(place, cell, &tree);
        }
        Ok(ReadCell { cell: found, settled: self.settled(seq) })
    }

    /// Like `read_place`, for background work. It leaves the cache of cells to what clients read.
    pub(crate) async fn read_place_for(&self, place: &[u8], cause: Cause) -> Result<ReadCell, EngineError> {
        let (above, seq) = self.in_memory(place, None, |cell, seq| (cell.map(|cell| copied(&cell)), seq));
        let tree = self.tables.tree();
        let lookup = Lookup::new(self, &tree, place).because(cause);
        Ok(ReadCell { cell: lookup.join(above, &self.tables.cache, usize::MAX).await?, settled: self.settled(seq) })
    }

    /// Keeps a head that was joined over all tables of `tree`, unless something was written there meanwhile, or moved, or is about to
    /// be. Elements stay in their blocks.
    fn remember(&self, place: &[u8], cell: &CellBuf, tree: &Rc<Tree<Table>>) {
        let is_head = place.len() == key_prefix(place).len() + 1 && place.last() == Some(&(Kind::Head as u8));
        if is_head
            && !FEED_NAMESPACES.contains(&place_namespace_token(place).0)
            && self.showing.get() == 0
            && Rc::ptr_eq(tree, &self.tables.tree())
            && self.in_memory(place, None, |cell, _| cell.is_none())
        {
            self.cells.insert(place, cell.bytes());
        }
    }
}

/// Where the tables of one tree may hold a place.
pub(crate) struct Lookup<'a> {
    tree: &'a Tree<Table>,
    place: &'a [u8],
    namespace: NamespaceId,
    vnode: u32,
    drop_seq: Seq,
    cause: Cause,
}

impl<'a> Lookup<'a> {
    pub(crate) fn new(core: &'a Core, tree: &'a Tree<Table>, place: &'a [u8]) -> Lookup<'a> {
        Lookup::of(core, tree, &core.tables.manifest().state().vnodes, place)
    }

    /// For tables that no engine has opened yet.
    pub(crate) fn in_tables(tables: &Tables, tree: &'a Tree<Table>, place: &'a [u8]) -> Lookup<'a> {
        Lookup::in_ring(tables.config().vnodes, tree, &tables.manifest().state().vnodes, place)
    }

    pub(crate) fn of(core: &Core, tree: &'a Tree<Table>, vnodes: &VnodeRecords, place: &'a [u8]) -> Lookup<'a> {
        Lookup::in_ring(core.store.vnodes(), tree, vnodes, place)
    }

    fn in_ring(ring_vnodes: u32, tree: &'a Tree<Table>, vnodes: &VnodeRecords, place: &'a [u8]) -> Lookup<'a> {
        let (namespace, token) = place_namespace_token(place);
        let vnode = vnode_of(token, ring_vnodes);
        let drop_seq = vnodes.get(namespace, vnode).drop_seq;
        Lookup { tree, place, namespace, vnode, drop_seq, cause: Cause::Lookup }
    }

    /// Joins what the tables hold with what was `found` above them. For `kept_bytes_max` see `Table::get_kept`.
    pub(crate) async fn join(
        &self,
        mut found: Option<CellBuf>,
        cache: &BlockCache,
        kept_bytes_max: usize,
    ) -> Result<Option<CellBuf>, EngineError> {
        let mut tables = self.candidates();
        while let Some(table) = self.next_needed(&mut tables, found.as_ref().map(CellBuf::cell)) {
            if let Some(cell) = table.get_kept(self.place, cache, kept_bytes_max, self.cause).await? {
                found = Some(join_bufs(found.take(), cell));
            }
        }
        self.check_losses(|| found.as_ref().map(CellBuf::cell))?;
        Ok(found)
    }

    pub(super) fn because(self, cause: Cause) -> Lookup<'a> {
        Lookup { cause, ..self }
    }

    /// Each lookup ends with this. It fails if a bad block may have had something newer than what was `found`.
    #[inline]
    pub(super) fn check_losses<'c>(&self, found: impl FnOnce() -> Option<Record<'c>>) -> Result<(), EngineError> {
        if self.tree.lost.is_empty() || self.cause == Cause::Mend { Ok(()) } else { self.tree.lost.check_place(self.place, found()) }
    }

    /// Begins a walk over the tables whose ranges have the place.
    #[inline]
    pub(super) fn candidates(&self) -> Candidates<'a> {
        Candidates { hash: prefix_hash(key_prefix(self.place)), next_run: 0, ahead: ArrayVec::new() }
    }

    /// The next table that may change `found`, newest run first.
    pub(super) fn next_needed(&self, tables: &mut Candidates<'a>, found: Option<Record<'_>>) -> Option<&'a Table> {
        loop {
            while let Some((run, (table, filter))) = tables.ahead.pop() {
                if self.ends_before(run, found) {
                    return None;
                }
                if filter.may_hold(tables.hash) && table.counts_at(self.place, self.vnode, self.drop_seq) && self.needs(&table.table, found)
                {
                    return Some(&table.table);
                }
            }
            // Filters are seldom in the CPU's cache. This lets their misses overlap.
            let runs = tables.next_run..self.tree.runs.len().min(tables.next_run + RUNS_AT_ONCE);
            if runs.is_empty() {
                return None;
            }
            tables.next_run = runs.end;
            let find = |run: usize| self.tree.runs[run].find_with_filter(self.place, |table| table.filter.clone());
            tables.ahead.extend(runs.rev().filter_map(|run| Some((run, find(run)?))));
            tables.ahead.iter().rev().for_each(|(_, (_, filter))| filter.prefetch(tables.hash));
        }
    }

    /// Whether `found` is newer than all of this run and the older ones. The output of a merge that is under way keeps this false.
    fn ends_before(&self, run: usize, found: Option<Record<'_>>) -> bool {
        found.is_some_and(|cell| is_settled(&cell, self.tree.newest_from(run, Tables::newest_of)))
    }

    /// Whether a table that may hold the key may change `found`. While runs are merged, only the version index can rule that out.
    fn needs(&self, table: &Table, found: Option<Record<'_>>) -> bool {
        let Some(found) = found else { return true };
        !is_settled(&found, Tables::newest_in(table, self.namespace, self.vnode).unwrap_or(Version::ZERO))
            && !matches!(table.indexed(self.place), Indexed::Known(cell) if cell.is_none_or(|cell| is_settled(&found, cell.newest())))
    }
}

/// How far a `Lookup` has come.
pub(super) struct Candidates<'a> {
    hash: u64,
    next_run: usize,
    /// Tables of the runs before that, with the numbers of their runs. The next one is last.
    ahead: ArrayVec<(usize, FilteredTable<'a>), RUNS_AT_ONCE>,
}

type FilteredTable<'a> = (&'a Rc<TableRef<Table>>, &'a Filter);

/// A cell that is looked up soon.
#[derive(Clone, Copy)]
pub struct Wanted<'k> {
    pub key: KeyRef<'k>,
    pub kind: Kind,
    pub element: &'k [u8],
    /// A write looks into the memtable even if the cache of cells has the cell.
    pub is_written: bool,
}

impl<'k> Wanted<'k> {
    pub fn head(key: KeyRef<'k>, is_written: bool) -> Wanted<'k> {
        Wanted { key, kind: Kind::Head, element: b"", is_written }
    }
}

impl Engine {
    /// Begins to load what the write after the next one looks at: its index line now, its entry when this is called again.
    pub fn prefetch_writes(&self, key: KeyRef<'_>) {
        let (mems, mut place) = (self.core.mems.borrow(), self.core.scratch.take());
        let tag = mems.active.tag_of(key, Kind::Head, b"", &mut place);
        mems.active.prefetch_index(tag);
        // All memtables of a core have one seed.
        if let Some(next) = self.core.next_write.replace(Some(tag)) {
            mems.active.prefetch_entry(next);
        }
        self.core.scratch.replace(place);
    }

    /// Begins to load what `peek` looks at, for keys that are looked up next: all their index lines, then their entries, so that their
    /// misses overlap; of those that the cache of cells has not, what memtables have. What is beyond `PREFETCH_MAX` is left alone.
    #[inline]
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = KeyRef<'k>>) {
        self.prefetch_cells(keys.map(|key| Wanted::head(key, false)));
    }

    /// The same for any cells.
    #[inline]
    pub fn prefetch_cells<'k>(&self, wanted: impl Iterator<Item = Wanted<'k>>) {
        let core = &self.core;
        let mut hashes = ArrayVec::<_, PREFETCH_MAX>::new();
        hashes.extend(wanted.take(PREFETCH_MAX).map(|one| (core.cells.hash(one.key.namespace, one.key.token), one)));
        hashes.iter().for_each(|(hash, _)| core.cells.prefetch_index(*hash));
        let mems = core.mems.borrow();
        let all = || std::iter::once(&mems.active).chain(mems.sealed.iter().map(|sealed| &*sealed.table)).filter(|table| !table.is_empty());
        // What the cache of cells has not, memtables may: their indexes first, too, so that no miss waits for another.
        let mut tags = ArrayVec::<_, PREFETCH_MAX>::new();
        let mut place = core.scratch.take();
        for (hash, Wanted { key, kind, element, is_written }) in &hashes {
            if !core.cells.prefetch_entry(*hash) || *is_written {
                // All memtables of a core have one seed.
                let tag = mems.active.tag_of(*key, *kind, element, &mut place);
                all().for_each(|memtable| memtable.prefetch_index(tag));
                tags.push(tag);
            }
        }
        core.scratch.replace(place);
        let mut entries = ArrayVec::<_, PREFETCH_MAX>::new();
        entries.extend(tags.iter().filter_map(|tag| all().fold(None, |newer, memtable| newer.or(memtable.prefetch_entry(*tag)))));
        entries.iter().copied().for_each(Memtable::prefetch_rest);
    }

    /// The head of a key, if memory alone decides: cells in the cache, memtables, blocks in the cache, filters, version bounds. `f` gets
    /// the joined cell and the log sequence that must be durable before it may be shown (0: it is).
    ///
    /// # Errors
    /// A block must be read first: `read`.
    pub fn peek<R>(&self, key: KeyRef<'_>, f: impl FnOnce(Option<&Record<'_>>, Seq) -> R) -> Result<R, NeedsDisk> {
        self.peek_as(key, None, f)
    }

    /// Some bytes of a long string with this version, if memory has their chunks.
    pub fn peek_chunks(&self, key: KeyRef<'_>, version: Version, bytes: std::ops::Range<usize>) -> Option<Vec<u8>> {
        let mut found = Vec::with_capacity(bytes.len());
        while found.len() < bytes.len() {
            let (at, left) = (bytes.start + found.len(), bytes.len() - found.len());
            let add = |cell: Option<&Record<'_>>, _| {
                let Body::Bytes(chunk) = cell.filter(|cell| cell.version == version)?.body else { return None };
                chunk.get(at % CHUNK_BYTES..CHUNK_BYTES.min(at % CHUNK_BYTES + left)).map(|part| found.extend_from_slice(part))
            };
            self.core.peek_place(&key.place(Kind::Chunk, &((at / CHUNK_BYTES) as u32).to_be_bytes()), None, add).ok()??;
        }
        Some(found)
    }

    /// Like `peek`, but shows the last durable cell and not the newest, where others write to the key all the time.
    /// `durable` is set where it is given. It is one turn's answer: what is seen together must be all durable, or all newest.
    ///
    /// # Errors
    /// As `peek`.
    pub fn peek_as<R>(
        &self,
        key: KeyRef<'_>,
        durable: Option<&Cell<bool>>,
        f: impl FnOnce(Option<&Record<'_>>, Seq) -> R,
    ) -> Result<R, NeedsDisk> {
        let core = &self.core;
        add(&core.counters.peeks, 1);
        let mut place = core.scratch.take();
        place.clear();
        crate::format::put_place(&mut place, key.namespace, key.token, key.key, Kind::Head, b"");
        let given = core.peek_place(&place, durable, f);
        core.scratch.replace(place);
        if given.is_err() {
            add(&core.counters.peek_misses, 1);
        }
        given
    }

    /// Whether `peek_as` may have an older cell of any key.
    #[inline]
    pub fn has_older_cells(&self) -> bool {
        !self.core.busy.is_empty()
    }

    /// `peek_as` will not show what the key has held so far in the place of its next write.
    pub fn forget_older_cells(&self, key: KeyRef<'_>) {
        self.core.busy.forget(&key.place(Kind::Head, b""));
    }

    /// Looks at a cell and the log record that put it there, as far as memory knows. What is only on disk is not looked for.
    pub fn held<R>(&self, key: KeyRef<'_>, kind: Kind, element: &[u8], look: impl Fn(&Record<'_>, Seq) -> R) -> Option<R> {
        let core = &self.core;
        let mut place = core.scratch.take();
        place.clear();
        crate::format::put_place(&mut place, key.namespace, key.token, key.key, kind, element);
        let found = core.in_memory(&place, None, |cell, seq| cell.map(|cell| look(&cell, seq)));
        let found = found.or_else(|| core.cells.with(&place, |cell| look(cell, 0)));
        core.scratch.replace(place);
        found
    }

    /// The head of a key.
    ///
    /// # Errors
    /// `Corrupt` naming file and offset; of the disk.
    pub async fn read(&self, key: KeyRef<'_>) -> Result<ReadCell, EngineError> {
        self.core.read_place(&key.place(Kind::Head, b"")).await
    }

    /// Any cell of a key.
    ///
    /// # Errors
    /// As `read`.
    pub async fn read_element(&self, key: KeyRef<'_>, kind: Kind, element: &[u8]) -> Result<ReadCell, EngineError> {
        self.core.read_place(&key.place(kind, element)).await
    }

    /// A live string, its chunks put together; `None` where there is none at `now_ms`, or something else.
    ///
    /// # Errors
    /// As `read`; `Overloaded` where it is overwritten again and again while it is read.
    pub async fn read_value(&self, key: KeyRef<'_>, now_ms: WallMs) -> Result<Option<Value>, EngineError> {
        let mut missing = Version::ZERO;
        for _ in 0..ATTEMPTS_MAX {
            let head = self.read(key).await?;
            let Some(cell) = head.cell().filter(|cell| cell.is_live(now_ms)) else { return Ok(None) };
            let (version, deadline_ms, settled) = (cell.version, cell.expiry.deadline_ms, head.settled);
            let bytes = match cell.body {
                Body::Bytes(bytes) => Some(bytes.to_vec()),
                Body::Chunked { len } => self.read_chunks(key, version, len as usize).await?,
                _ => return Ok(None),
            };
            if let Some(bytes) = bytes {
                return Ok(Some(Value { version, bytes, deadline_ms, settled }));
            }
            // It was alive when the caller asked. Meanwhile a merge has dropped its chunks.
            if head.cell().is_some_and(|cell| cell.is_expired(self.core.io.wall_ms())) {
                return Ok(None);
            }
            if missing == version {
                let what = Malformed("a chunk of a string is missing");
                return Err(EngineError::corrupt(&format!("the tables of shard {}", self.core.config.core), 0, what));
            }
            missing = version;
        }
        Err(EngineError::Overloaded)
    }

    /// The head of a key as it is stored, live or not, and a large string's chunks with it. Of one that has expired the remnant may be all
    /// that is left.
    ///
    /// # Errors
    /// As `read_value`.
    pub async fn read_whole(&self, key: KeyRef<'_>) -> Result<Whole, EngineError> {
        let mut missing = Version::ZERO;
        for _ in 0..ATTEMPTS_MAX {
            let head = self.read(key).await?;
            let Some(Record { version, body: Body::Chunked { len }, .. }) = head.cell() else { return Ok(Whole { head, chunks: None }) };
            if let Some(bytes) = self.read_chunks(key, version, len as usize).await? {
                return Ok(Whole { head, chunks: Some(bytes) });
            }
            // A cache may still show the head as it was before a merge dropped the chunks.
            if let Some(cell) = head.cell().filter(|cell| cell.is_expired(self.core.io.wall_ms())) {
                let remnant = ReadCell { cell: Some(copied(&cell.remnant())), settled: head.settled };
                return Ok(Whole { head: remnant, chunks: None });
            }
            if missing == version {
                let what = Malformed("a chunk of a string is missing");
                return Err(EngineError::corrupt(&format!("the tables of shard {}", self.core.config.core), 0, what));
            }
            missing = version;
        }
        Err(EngineError::Overloaded)
    }

    async fn read_chunks(&self, key: KeyRef<'_>, version: Version, len: usize) -> Result<Option<Vec<u8>>, EngineError> {
        read_chunks(&self.core.io, key, version, len, async |place| self.core.read_place(&place).await).await
    }
}
