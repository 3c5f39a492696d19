//! Scanning a vnode's keys in order, a page at a time. A page costs what it looks at, and it looks at no more than a bound.

use crate::format::{
    PLACE_HEADER_BYTES, behind_key, lead_of, parse_cell, parse_place, place_namespace_token, put_cell, put_key_prefix, unescape,
};
use crate::lsm::levels::Tree;
use crate::memory::memtable::Memtable;
use crate::store::batch::KeyRef;
use crate::store::repair::is_head;
use crate::store::{Core, Engine};
use crate::table::iter::TableIter;
use crate::table::{Table, breathe};
use crate::{EngineError, Seq};
use ringkv_base::limits::SCAN_ENTRIES_MAX;
use ringkv_base::record::{Body, CollectionType, Kind, NamespaceId, Record, Token, Version, join, token_of};
use ringkv_base::time::WallMs;
use ringkv_io::executor::signal::all;
use std::cmp::Ordering;
use std::rc::Rc;

/// A page ends when its values take so much.
const PAGE_BYTES: usize = 1024 * 1024;
/// Keys that a page looks at for each entry that it may give: the dead cost, too.
const KEYS_PER_ENTRY: usize = 16;
/// Live keys that a page copies out of an older memtable, at least: a newer one may have deleted some.
const OLDER_KEYS_MIN: usize = 64;
/// A page of heads copies strings out of a memtable up to this size. Of a longer one it takes the length.
const COPIED_BYTES_MAX: usize = 64;
/// A scan reads the clock once in so many entries. That costs about as much as an entry.
const ENTRIES_OF_STEP: usize = 16;

/// A live string of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanEntry {
    pub key: Vec<u8>,
    pub version: Version,
    pub deadline_ms: WallMs,
    pub value: Vec<u8>,
}

/// A part of a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// In order of (token, key).
    pub entries: Vec<ScanEntry>,
    /// Where to go on: give it as `after`. `None`: the vnode ends here.
    pub next: Option<Vec<u8>>,
    /// The log sequence that must be durable before this may be shown; 0 if it is already.
    pub settled: Seq,
    /// The indexes of the entries whose values `scan_small` has left out.
    pub unread: Vec<usize>,
}

/// A live key of any type, as `scan_heads` gives it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Head {
    pub token: Token,
    pub key: Vec<u8>,
    /// None: a string.
    pub collection: Option<CollectionType>,
    pub version: Version,
    pub deadline_ms: WallMs,
    /// Of the key and what it holds itself, and `usage::ROW_BYTES`.
    pub bytes: usize,
}

/// Entries that were copied out of a memtable, in their order.
#[derive(Default)]
pub(crate) struct Copied {
    bytes: Vec<u8>,
    /// Where the place and the cell of each entry end.
    ends: Vec<(usize, usize)>,
}

impl Copied {
    pub(crate) fn push(&mut self, place: &[u8], cell: &[u8]) {
        self.push_with(place, |out| out.extend_from_slice(cell));
    }

    /// `put` appends the encoded cell.
    pub(crate) fn push_with(&mut self, place: &[u8], put: impl FnOnce(&mut Vec<u8>)) {
        self.bytes.extend_from_slice(place);
        let place_end = self.bytes.len();
        put(&mut self.bytes);
        self.ends.push((place_end, self.bytes.len()));
    }

    #[inline]
    fn get(&self, at: usize) -> Option<(&[u8], &[u8])> {
        let (start, (place_end, end)) = (at.checked_sub(1).and_then(|before| self.ends.get(before)), *self.ends.get(at)?);
        Some((&self.bytes[start.map_or(0, |(_, end)| *end)..place_end], &self.bytes[place_end..end]))
    }
}

/// Where a walk goes: a memtable's entries, taken out of it, or a table.
pub(crate) enum Source {
    Memory { entries: Copied, at: usize },
    Table { iter: Box<TableIter>, is_over: bool },
}

impl Source {
    #[inline]
    fn place(&self) -> Option<&[u8]> {
        match self {
            Source::Memory { entries, at } => entries.get(*at).map(|(place, _)| place),
            Source::Table { iter, is_over } => (!is_over).then(|| iter.place()),
        }
    }

    #[inline]
    fn cell(&self) -> &[u8] {
        match self {
            Source::Memory { entries, at } => entries.get(*at).map_or(&[], |(_, cell)| cell),
            Source::Table { iter, .. } => iter.cell(),
        }
    }
}

/// What a scan needs of the cells.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// All but the bytes of strings. Clients ask for such pages, so their blocks are cached.
    Heads,
    Values,
}

impl Need {
    fn reading(self, core: &Core, iter: TableIter) -> TableIter {
        match self {
            Need::Heads => iter.through(core.tables.cache.clone()).without_values(),
            Need::Values => iter.without_chunks(),
        }
    }
}

type PlaceHeader = [u8; PLACE_HEADER_BYTES];

/// The places of a vnode of a namespace: the first, and the first behind.
fn range_of(namespace: NamespaceId, vnode: u32, vnodes: u32) -> (PlaceHeader, PlaceHeader) {
    let shift = 64 - vnodes.trailing_zeros();
    let from = first_place(namespace, u64::from(vnode) << shift);
    (from, if vnode + 1 == vnodes { first_place(namespace + 1, 0) } else { first_place(namespace, u64::from(vnode + 1) << shift) })
}

/// What sorts before all places of a token.
fn first_place(namespace: NamespaceId, token: Token) -> PlaceHeader {
    let mut place = [0; PLACE_HEADER_BYTES];
    let (first, second) = place.split_at_mut(size_of::<NamespaceId>());
    first.copy_from_slice(&namespace.to_be_bytes());
    second.copy_from_slice(&token.to_be_bytes());
    place
}

/// The heads that memtables hold for one page.
struct InMemory {
    sources: Vec<Source>,
    /// The page must end before this token, because a memtable has more from there on.
    bound: Option<Token>,
    /// The newest log record that touched any of them.
    seq: Seq,
}

/// Copies the heads for a page of `limit` live keys out of memtables, which come oldest first. Keys of one token come together.
fn scan_memory<'m>(
    memtables: impl Iterator<Item = &'m Memtable>,
    (namespace, vnode): (NamespaceId, u32),
    from: &[u8],
    (limit, need): (usize, Need),
    now_ms: WallMs,
) -> InMemory {
    let (mut found, mut memtables) = (InMemory { sources: Vec::new(), bound: None, seq: 0 }, memtables.peekable());
    while let Some(table) = memtables.next() {
        let live_max = if memtables.peek().is_some() { limit.max(OLDER_KEYS_MIN) } else { limit };
        let (mut entries, mut live, mut last) = (Copied::default(), 0, None);
        for (place, bytes, seq) in table.entries_between(namespace, vnode, from, None).filter(|(place, ..)| is_head(place)) {
            let token = place_namespace_token(place).1;
            let is_full =
                live >= live_max || entries.ends.len() >= live_max.saturating_mul(KEYS_PER_ENTRY) || entries.bytes.len() >= PAGE_BYTES;
            if found.bound.is_some_and(|bound| bound <= token) || is_full && last.is_some_and(|last| last != token) {
                found.bound = Some(found.bound.map_or(token, |bound| bound.min(token)));
                break;
            }
            if last.is_none() {
                let expected = live_max.min(table.len());
                entries = Copied { bytes: Vec::with_capacity(expected * COPIED_BYTES_MAX), ends: Vec::with_capacity(expected) };
            }
            let cell = parse_cell(bytes).expect("a cell that was encoded here");
            match cell.body {
                Body::Bytes(value) if need == Need::Heads && value.len() > COPIED_BYTES_MAX => {
                    entries.push_with(place, |out| put_cell(out, &Record { body: Body::Chunked { len: value.len() as u32 }, ..cell }));
                }
                _ => entries.push(place, bytes),
            }
            (live, last, found.seq) = (live + usize::from(cell.is_live(now_ms)), Some(token), found.seq.max(seq));
        }
        found.sources.push(Source::Memory { entries, at: 0 });
    }
    found
}

/// Which tables a scan reads.
#[derive(Clone, Copy)]
pub(crate) enum Wanted {
    All,
    /// Those that may hold the key with this hash for filters.
    Key(u64),
    /// Those with a cell of this version or a newer one.
    From(Version),
}

/// Adds the tables of a tree that hold something between two places of a vnode. See `Core::scan_tables`.
async fn scan_tree(
    (tree, drop_seq): (&Tree<Table>, Seq),
    vnode: u32,
    (from, to): (&[u8], &[u8]),
    (wanted, reading): (Wanted, impl Fn(TableIter) -> TableIter),
    sources: &mut Vec<Source>,
) -> Result<(), EngineError> {
    let mut begun = Vec::new();
    for run in &tree.runs {
        for table in run.overlapping(from, Some(to)).iter().filter(|table| !table.is_void(drop_seq)) {
            let bounds = || table.table.version_bounds(place_namespace_token(from).0, vnode);
            let is_wanted = match wanted {
                Wanted::All | Wanted::From(Version::ZERO) => true,
                Wanted::Key(hash) => table.table.may_hold(hash),
                Wanted::From(version) => bounds().is_none_or(|(_, newest)| newest >= version),
            };
            if !is_wanted {
                continue;
            }
            let Some(start) = table.record.start_of(vnode).map(|start| start.max(from)) else { continue };
            let mut iter = Box::new(reading(table.table.iter(start, Some(to))));
            begun.push(async move { iter.advance().await.map(|has_one| Source::Table { iter, is_over: !has_one }) });
        }
    }
    // Their first reads are under way together.
    for source in all(begun).await {
        sources.push(source?);
    }
    Ok(())
}

/// One page of `Engine::scan_cells`. `begin` looks at the memtables, and `finish` at the tree of the same instant.
pub(crate) struct HeadScan {
    vnode: u32,
    from: PlaceHeader,
    to: PlaceHeader,
    limit: usize,
    need: Need,
    now_ms: WallMs,
    memory: InMemory,
}

impl HeadScan {
    pub(crate) fn begin<'m>(
        core: &Core,
        memtables: impl Iterator<Item = &'m Memtable>,
        (namespace, vnode): (NamespaceId, u32),
        from: Token,
        (limit, need): (usize, Need),
        now_ms: WallMs,
    ) -> HeadScan {
        let (start, to) = range_of(namespace, vnode, core.store.vnodes());
        let from = start.max(first_place(namespace, from));
        HeadScan { vnode, from, to, limit, need, now_ms, memory: scan_memory(memtables, (namespace, vnode), &from, (limit, need), now_ms) }
    }

    pub(crate) async fn finish<T>(
        self,
        core: &Core,
        tree: Rc<Tree<Table>>,
        drop_seq: Seq,
        take: impl Fn(Head, &Record<'_>) -> T,
    ) -> Result<(Vec<T>, Option<Token>), EngineError> {
        let HeadScan { vnode, from, to, limit, need, now_ms, memory: InMemory { mut sources, bound, .. } } = self;
        let keys_max = limit * KEYS_PER_ENTRY;
        let reading = |iter| need.reading(core, iter);
        // A walk over all vnodes finds most of them empty. Each would cost a block of every table.
        let (namespace, _) = place_namespace_token(&from);
        if tree.tables().any(|table| table.table.version_bounds(namespace, vnode).is_some()) {
            scan_tree((&tree, drop_seq), vnode, (&from, &to), (Wanted::All, reading), &mut sources).await?;
        }
        // Only a page that reaches a lost range fails.
        let lost = tree.lost.clone();
        let checked = |next: Option<Token>| lost.check_between(&from, &next.map_or(to, |next| first_place(namespace, next))).map(|()| next);
        drop(tree);
        let (mut walk, mut found, mut keys, mut last) = (Walk::new(sources), Vec::new(), 0, None);
        while walk.next().await? {
            if walk.has_ended_a_step() {
                breathe(&core.io).await;
            }
            let (place, token) = (walk.place(), place_namespace_token(walk.place()).1);
            if bound.is_some_and(|bound| bound <= token) {
                break;
            }
            if last != Some(token) && (found.len() >= limit || keys >= keys_max) {
                return Ok((found, checked(Some(token))?));
            }
            let Some(place) = parse_place(place).ok().filter(|place| place.kind == Kind::Head) else { continue };
            (keys, last) = (keys + 1, Some(token));
            let cell = parse_cell(walk.cell()).map_err(|what| EngineError::corrupt("a table", 0, what))?;
            if cell.is_live(now_ms) {
                let key = unescape(place.escaped_key);
                let collection = if let Body::Collection { of, .. } = cell.body { Some(of) } else { None };
                let bytes = crate::space::usage::row_bytes(key.len(), &cell);
                let head = Head { token, key, collection, version: cell.version, deadline_ms: cell.expiry.deadline_ms, bytes };
                if found.is_empty() {
                    found.reserve(limit.min(SCAN_ENTRIES_MAX));
                }
                found.push(take(head, &cell));
            }
        }
        Ok((found, checked(bound)?))
    }
}

impl Core {
    /// What lies in tables between two places of a vnode, read as `reading` says. The tree is looked at before anything is waited for,
    /// so in one instant with what the caller has just taken from memory. The caller checks for lost ranges.
    pub(crate) async fn scan_tables(
        &self,
        namespace: NamespaceId,
        vnode: u32,
        between: (&[u8], &[u8]),
        how: (Wanted, impl Fn(TableIter) -> TableIter),
        sources: &mut Vec<Source>,
    ) -> Result<(), EngineError> {
        let drop_seq = self.tables.manifest().state().vnodes.get(namespace, vnode).drop_seq;
        scan_tree((&self.tables.tree(), drop_seq), vnode, between, how, sources).await
    }
}

/// A source that is not over, and the `lead_of` its place.
struct Placed {
    lead: u128,
    source: Source,
}

impl Placed {
    #[inline]
    fn compare(&self, other: &Placed) -> Ordering {
        self.lead.cmp(&other.lead).then_with(|| self.source.place().cmp(&other.source.place()))
    }
}

/// Walks all sources together. `place` and `cell` show the entry that `next` has found.
pub(crate) struct Walk {
    /// Those that are not over, by place, the next one last: the one that has just given a place mostly gives the next, or nearly so, and
    /// finds its new position within a comparison or two.
    sources: Vec<Placed>,
    /// The cell, if several sources had the place. Else it is empty.
    joined: Vec<u8>,
    /// How often `next` was called.
    steps: usize,
}

impl Walk {
    pub(crate) fn new(sources: Vec<Source>) -> Walk {
        let mut sources: Vec<_> =
            sources.into_iter().filter_map(|source| Some(Placed { lead: lead_of(source.place()?), source })).collect();
        sources.sort_by(|one, other| other.compare(one));
        Walk { sources, joined: Vec::new(), steps: 0 }
    }

    #[inline]
    pub(crate) fn place(&self) -> &[u8] {
        self.sources.last().and_then(|first| first.source.place()).unwrap_or_default()
    }

    #[inline]
    pub(crate) fn cell(&self) -> &[u8] {
        self.sources.last().filter(|_| self.joined.is_empty()).map_or(&self.joined, |first| first.source.cell())
    }

    /// Whether it is time to look at the clock.
    pub(crate) fn has_ended_a_step(&self) -> bool {
        self.steps.is_multiple_of(ENTRIES_OF_STEP)
    }

    /// Goes to the next place, and joins its cells. False at the end.
    pub(crate) async fn next(&mut self) -> Result<bool, EngineError> {
        self.joined.clear();
        self.steps += 1;
        let mut passed = self.sources.len().checked_sub(1).filter(|_| self.steps > 1);
        loop {
            if let Some(at) = passed {
                match &mut self.sources[at].source {
                    Source::Memory { at, .. } => *at += 1,
                    Source::Table { iter, is_over } => {
                        *is_over = !match iter.advance_in_block() {
                            Some(advanced) => advanced?,
                            None => iter.advance().await?,
                        };
                    }
                }
                self.put_back(at);
            }
            let [.., second, first] = &self.sources[..] else { return Ok(!self.sources.is_empty()) };
            if second.compare(first).is_ne() {
                return Ok(true);
            }
            let (damaged, mut joined) = (|what| EngineError::corrupt("a table", 0, what), Vec::new());
            put_cell(&mut joined, &join(parse_cell(self.cell()).map_err(damaged)?, parse_cell(second.source.cell()).map_err(damaged)?));
            (self.joined, passed) = (joined, Some(self.sources.len() - 2));
        }
    }

    /// Moves a source that has advanced to its new position.
    #[inline]
    fn put_back(&mut self, mut at: usize) {
        let Some(place) = self.sources[at].source.place() else { return drop(self.sources.remove(at)) };
        self.sources[at].lead = lead_of(place);
        while at > 0 && self.sources[at - 1].compare(&self.sources[at]).is_lt() {
            self.sources.swap(at - 1, at);
            at -= 1;
        }
    }
}

impl Engine {
    /// A page of the live strings of a vnode, behind key `after` (`None`: from the start), at most `limit` of them (a page may be
    /// smaller, even empty, and not the last). Unless `with_values`, the values are empty, and none is read.
    ///
    /// # Errors
    /// `Corrupt` naming file and offset; of the disk; as `read_value`.
    pub async fn scan(
        &self,
        namespace: NamespaceId,
        vnode: u32,
        after: Option<&[u8]>,
        wanted: (usize, bool),
        now_ms: WallMs,
    ) -> Result<Page, EngineError> {
        self.scan_small((namespace, vnode), after, wanted, u32::MAX, now_ms).await
    }

    /// The same, but a value in chunks is not read if it has over `len_max` bytes.
    ///
    /// # Errors
    /// As `scan`.
    pub async fn scan_small(
        &self,
        (namespace, vnode): (NamespaceId, u32),
        after: Option<&[u8]>,
        (limit, with_values): (usize, bool),
        len_max: u32,
        now_ms: WallMs,
    ) -> Result<Page, EngineError> {
        let core = &self.core;
        let limit = limit.clamp(1, SCAN_ENTRIES_MAX);
        let keys_max = limit * KEYS_PER_ENTRY;
        let (from, to) = range_of(namespace, vnode, core.store.vnodes());
        let mut from = from.to_vec();
        if let Some(after) = after {
            from.clear();
            put_key_prefix(&mut from, namespace, token_of(after), after);
            from = behind_key(&from).expect("a key's prefix is one");
        }
        let need = if with_values { Need::Values } else { Need::Heads };
        let InMemory { mut sources, bound, seq } = scan_memory(core.mems.borrow().all(), (namespace, vnode), &from, (limit, need), now_ms);
        core.tables.tree().lost.check_between(&from, &to)?;
        core.scan_tables(namespace, vnode, (&from, &to), (Wanted::All, |iter| need.reading(core, iter)), &mut sources).await?;
        let mut walk = Walk::new(sources);
        let mut page = Page { settled: if seq > core.wal.durable() { seq } else { 0 }, ..Page::default() };
        let (mut keys, mut bytes, mut last) = (0, 0, None);
        while walk.next().await? && bound.is_none_or(|bound| place_namespace_token(walk.place()).1 < bound) {
            breathe(&core.io).await;
            let Some(place) = parse_place(walk.place()).ok().filter(|place| place.kind == Kind::Head) else { continue };
            keys += 1;
            let cell = parse_cell(walk.cell()).map_err(|what| EngineError::corrupt("a table", 0, what))?;
            let unread_bytes = if let (true, Body::Chunked { len }) = (with_values, cell.body)
                && len > len_max
            {
                len as usize
            } else {
                0
            };
            let is_left_out = unread_bytes > 0 || !with_values && matches!(cell.body, Body::Bytes(_) | Body::Chunked { .. });
            let cell = if is_left_out { Record { body: Body::Bytes(b""), ..cell } } else { cell };
            let key = last.insert(unescape(place.escaped_key));
            if let Some(entry) = self.entry_of(namespace, key, &cell, now_ms).await? {
                bytes += entry.key.len() + entry.value.len() + unread_bytes;
                page.unread.extend((unread_bytes > 0).then_some(page.entries.len()));
                page.entries.push(entry);
            }
            if page.entries.len() >= limit || keys >= keys_max || bytes >= PAGE_BYTES {
                return Ok(Page { next: last, ..page });
            }
        }
        Ok(Page { next: last.filter(|_| bound.is_some()), ..page })
    }

    /// The live keys of a vnode from a token on, in the order of tokens: some `limit` of them, and where to go on. Keys of one token are
    /// given together.
    ///
    /// # Errors
    /// `Corrupt` naming file and offset; of the disk.
    pub async fn scan_heads(
        &self,
        namespace: NamespaceId,
        vnode: u32,
        from: Token,
        limit: usize,
        now_ms: WallMs,
    ) -> Result<(Vec<Head>, Option<Token>), EngineError> {
        self.scan_page((namespace, vnode), from, (limit, Need::Heads), now_ms, |head, _| head).await
    }

    /// The same, and each is what `take` makes of it and its cell.
    ///
    /// # Errors
    /// As `scan_heads`.
    pub async fn scan_cells<T>(
        &self,
        (namespace, vnode): (NamespaceId, u32),
        from: Token,
        limit: usize,
        now_ms: WallMs,
        take: impl Fn(Head, &Record<'_>) -> T,
    ) -> Result<(Vec<T>, Option<Token>), EngineError> {
        self.scan_page((namespace, vnode), from, (limit, Need::Values), now_ms, take).await
    }

    async fn scan_page<T>(
        &self,
        (namespace, vnode): (NamespaceId, u32),
        from: Token,
        wanted: (usize, Need),
        now_ms: WallMs,
        take: impl Fn(Head, &Record<'_>) -> T,
    ) -> Result<(Vec<T>, Option<Token>), EngineError> {
        let core = &self.core;
        let scan = HeadScan::begin(core, core.mems.borrow().all(), (namespace, vnode), from, wanted, now_ms);
        let drop_seq = core.tables.manifest().state().vnodes.get(namespace, vnode).drop_seq;
        scan.finish(core, core.tables.tree(), drop_seq, take).await
    }

    async fn entry_of(
        &self,
        namespace: NamespaceId,
        key: &[u8],
        cell: &Record<'_>,
        now_ms: WallMs,
    ) -> Result<Option<ScanEntry>, EngineError> {
        if !cell.is_live(now_ms) {
            return Ok(None);
        }
        let (version, deadline_ms) = (cell.version, cell.expiry.deadline_ms);
        match cell.body {
            Body::Bytes(value) => Ok(Some(ScanEntry { key: key.to_vec(), version, deadline_ms, value: value.to_vec() })),
            Body::Chunked { .. } => {
                let whole = self.read_value(KeyRef { namespace, token: token_of(key), key }, now_ms).await?;
                Ok(whole.map(|v| ScanEntry { key: key.to_vec(), version: v.version, deadline_ms: v.deadline_ms, value: v.bytes }))
            }
            _ => Ok(None),
        }
    }
}
