//! Scanning a vnode's keys in order, a page at a time. A page costs what it looks at, and it looks at no more than a bound.

use super::batch::KeyRef;
use super::format::{PLACE_HEADER_BYTES, behind_key, parse_cell, parse_place, place_namespace_token, put_cell, put_key_prefix, unescape};
use super::levels::Tree;
use super::memtable::Memtable;
use super::store::{Core, Engine};
use super::table::Table;
use super::table_iter::TableIter;
use super::{EngineError, Seq};
use ringkv_base::limits::SCAN_ENTRIES_MAX;
use ringkv_base::record::{Body, CollectionType, Kind, NamespaceId, Record, Token, Version, join, token_of};
use ringkv_base::time::WallMs;
use ringkv_io::signal::all;
use std::rc::Rc;

/// A page ends when its values take so much.
const PAGE_BYTES: usize = 1024 * 1024;
/// Keys that a page looks at for each entry that it may give: the dead cost, too.
const KEYS_PER_ENTRY: usize = 16;
/// Keys that are copied out of each memtable for a page of heads; more than can share a token.
const MEMORY_KEYS_MIN: usize = 64;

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

/// Where a walk goes: a memtable's entries, taken out of it, or a table.
pub(super) enum Source {
    Memory { entries: Vec<(Vec<u8>, Vec<u8>)>, at: usize },
    Table { iter: Box<TableIter>, is_over: bool },
}

impl Source {
    fn entry(&self) -> Option<(&[u8], &[u8])> {
        match self {
            Source::Memory { entries, at } => entries.get(*at).map(|(place, cell)| (&place[..], &cell[..])),
            Source::Table { is_over: true, .. } => None,
            Source::Table { iter, .. } => Some((iter.place(), iter.cell())),
        }
    }

    async fn advance(&mut self) -> Result<(), EngineError> {
        match self {
            Source::Memory { at, .. } => *at += 1,
            Source::Table { iter, is_over } => *is_over = !iter.advance().await?,
        }
        Ok(())
    }
}

/// The places of a vnode of a namespace: the first, and the first behind.
fn range_of(namespace: NamespaceId, vnode: u32, vnodes: u32) -> (Vec<u8>, Vec<u8>) {
    let shift = 64 - vnodes.trailing_zeros();
    let place = |namespace: u32, token: u64| [&namespace.to_be_bytes()[..], &token.to_be_bytes()[..]].concat();
    let from = place(namespace, u64::from(vnode) << shift);
    let to = if vnode + 1 == vnodes { place(namespace + 1, 0) } else { place(namespace, u64::from(vnode + 1) << shift) };
    assert_eq!(from.len(), PLACE_HEADER_BYTES);
    (from, to)
}

fn is_head(place: &[u8]) -> bool {
    parse_place(place).is_ok_and(|place| place.kind == Kind::Head)
}

/// What these memtables hold from `from` on, heads only, at most `keys_max` of each. Also the last place up to which all were seen, if not
/// to the end; and the newest log record that touched any of the vnode.
fn scan_memory<'m>(
    memtables: impl Iterator<Item = &'m Memtable>,
    (namespace, vnode): (NamespaceId, u32),
    from: &[u8],
    keys_max: usize,
) -> (Vec<Source>, Option<Vec<u8>>, Seq) {
    let (mut sources, mut bound, mut seq) = (Vec::new(), None::<Vec<u8>>, 0);
    for table in memtables {
        let mut heads = table.entries_between(namespace, vnode, from, None).filter(|(place, ..)| is_head(place));
        let mut entries = Vec::new();
        for (place, cell, written) in heads.by_ref().take(keys_max) {
            entries.push((place.to_vec(), cell.to_vec()));
            seq = seq.max(written);
        }
        if heads.next().is_some() {
            let last = entries.last().map(|(place, _)| place.clone()).unwrap_or_default();
            bound = Some(bound.map_or(last.clone(), |bound| bound.min(last)));
        }
        sources.push(Source::Memory { entries, at: 0 });
    }
    (sources, bound, seq)
}

/// Adds the tables of a tree that hold something between two places of a vnode. See `Core::scan_tables`.
async fn scan_tree(
    (tree, drop_seq): (&Tree<Table>, Seq),
    vnode: u32,
    (from, to): (&[u8], &[u8]),
    (one_key, reading): (Option<u64>, fn(TableIter) -> TableIter),
    sources: &mut Vec<Source>,
) -> Result<(), EngineError> {
    let mut begun = Vec::new();
    for run in &tree.runs {
        for table in run.overlapping(from, Some(to)).iter().filter(|table| !table.is_void(drop_seq)) {
            if one_key.is_some_and(|hash| !table.table.may_hold(hash)) {
                continue;
            }
            let Some(start) = table.record.start_of(vnode).map(|start| start.max(from)) else { continue };
            let mut source = Source::Table { iter: Box::new(reading(table.table.iter(start, Some(to)))), is_over: false };
            begun.push(async move { source.advance().await.map(|()| source) });
        }
    }
    // Their first reads are under way together.
    for source in all(begun).await {
        sources.push(source?);
    }
    Ok(())
}

/// One page of `Engine::scan_cells`. `begin` looks at the memtables, and `finish` at the tree of the same instant.
pub(super) struct HeadScan {
    vnode: u32,
    from: Vec<u8>,
    to: Vec<u8>,
    limit: usize,
    sources: Vec<Source>,
    /// Of the token at which memory was seen last, more may follow.
    bound: Option<Token>,
}

impl HeadScan {
    pub(super) fn begin<'m>(
        core: &Core,
        memtables: impl Iterator<Item = &'m Memtable>,
        (namespace, vnode): (NamespaceId, u32),
        from: Token,
        limit: usize,
    ) -> HeadScan {
        let (start, to) = range_of(namespace, vnode, core.store.vnodes());
        let from = start.max([&namespace.to_be_bytes()[..], &from.to_be_bytes()[..]].concat());
        let (sources, bound, _) = scan_memory(memtables, (namespace, vnode), &from, limit.max(MEMORY_KEYS_MIN));
        HeadScan { vnode, from, to, limit, sources, bound: bound.map(|place| place_namespace_token(&place).1) }
    }

    pub(super) async fn finish<T>(
        self,
        core: &Core,
        tree: Rc<Tree<Table>>,
        drop_seq: Seq,
        now_ms: WallMs,
        take: impl Fn(Head, &Record<'_>) -> T,
    ) -> Result<(Vec<T>, Option<Token>), EngineError> {
        let HeadScan { vnode, from, to, limit, mut sources, bound } = self;
        let keys_max = limit * KEYS_PER_ENTRY;
        scan_tree((&tree, drop_seq), vnode, (&from, &to), (None, TableIter::without_chunks), &mut sources).await?;
        drop(tree);
        let (mut walk, mut found, mut keys, mut last) = (Walk::new(sources), Vec::new(), 0, None);
        while walk.next().await? {
            if core.io.slice_is_over() {
                core.io.yield_now().await;
            }
            let token = place_namespace_token(&walk.place).1;
            let is_full = last != Some(token) && (found.len() >= limit || keys >= keys_max);
            if is_full || bound.is_some_and(|bound| bound <= token && keys > 0 && last != Some(token)) {
                return Ok((found, Some(token)));
            }
            if !is_head(&walk.place) {
                continue;
            }
            (keys, last) = (keys + 1, Some(token));
            let cell = parse_cell(&walk.cell).map_err(|what| EngineError::corrupt("a table", 0, what))?;
            if cell.is_live(now_ms) {
                let key = unescape(parse_place(&walk.place).expect("looked at above").escaped_key);
                let collection = if let Body::Collection { of, .. } = cell.body { Some(of) } else { None };
                let bytes = super::usage::row_bytes(key.len(), &cell);
                let head = Head { token, key, collection, version: cell.version, deadline_ms: cell.expiry.deadline_ms, bytes };
                found.push(take(head, &cell));
            }
        }
        Ok((found, None))
    }
}

impl Core {
    /// What lies in tables between two places of a vnode, read as `reading` says. The tree is looked at before anything is waited for,
    /// so in one instant with what the caller has just taken from memory. `one_key`: the filters' hash of the only key between them.
    pub(super) async fn scan_tables(
        &self,
        namespace: NamespaceId,
        vnode: u32,
        between: (&[u8], &[u8]),
        how: (Option<u64>, fn(TableIter) -> TableIter),
        sources: &mut Vec<Source>,
    ) -> Result<(), EngineError> {
        let drop_seq = self.tables.manifest().state().vnodes.get(namespace, vnode).drop_seq;
        scan_tree((&self.tables.tree(), drop_seq), vnode, between, how, sources).await
    }
}

/// Walks all sources together.
pub(super) struct Walk {
    /// Those that are not over, by place and then by rank, the next one last: the one that has just given a place mostly gives the next, or
    /// nearly so, and finds its new position within a comparison or two.
    sources: Vec<Ranked>,
    pub(super) place: Vec<u8>,
    pub(super) cell: Vec<u8>,
}

/// A source, and how many are asked before it where they stand on one place.
struct Ranked {
    rank: usize,
    source: Source,
}

impl Ranked {
    fn key(&self) -> Option<(&[u8], usize)> {
        self.source.entry().map(|(place, _)| (place, self.rank))
    }
}

impl Walk {
    pub(super) fn new(sources: Vec<Source>) -> Walk {
        let mut walk = Walk { sources: Vec::new(), place: Vec::new(), cell: Vec::new() };
        sources.into_iter().enumerate().for_each(|(rank, source)| walk.put_back(Ranked { rank, source }));
        walk
    }

    fn put_back(&mut self, source: Ranked) {
        let Some(key) = source.key() else { return };
        let before = self.sources.iter().rposition(|other| other.key() > Some(key));
        self.sources.insert(before.map_or(0, |at| at + 1), source);
    }

    /// The next place, its cells joined; false at the end.
    pub(super) async fn next(&mut self) -> Result<bool, EngineError> {
        let mut has_one = false;
        while let Some((place, cell)) = self.sources.last().and_then(|first| first.source.entry()) {
            if !has_one {
                self.place.clear();
                self.place.extend_from_slice(place);
                self.cell.clear();
                self.cell.extend_from_slice(cell);
                has_one = true;
            } else if place == self.place {
                let damaged = |what| EngineError::corrupt("a table", 0, what);
                let joined = join(parse_cell(&self.cell).map_err(damaged)?, parse_cell(cell).map_err(damaged)?);
                let mut out = Vec::new();
                put_cell(&mut out, &joined);
                self.cell = out;
            } else {
                break;
            }
            if let Some(mut first) = self.sources.pop() {
                first.source.advance().await?;
                self.put_back(first);
            }
        }
        Ok(has_one)
    }
}

impl Engine {
    /// A page of the live strings of a vnode, behind key `after` (`None`: from the start), at most `limit` of them (a page may be
    /// smaller, even empty, and not the last).
    ///
    /// # Errors
    /// `Corrupt` naming file and offset; of the disk; as `read_value`.
    pub async fn scan(
        &self,
        namespace: NamespaceId,
        vnode: u32,
        after: Option<&[u8]>,
        limit: usize,
        now_ms: WallMs,
    ) -> Result<Page, EngineError> {
        let core = &self.core;
        let limit = limit.clamp(1, SCAN_ENTRIES_MAX);
        let keys_max = limit * KEYS_PER_ENTRY;
        let (mut from, to) = range_of(namespace, vnode, core.store.vnodes());
        if let Some(after) = after {
            from.clear();
            put_key_prefix(&mut from, namespace, token_of(after), after);
            from = behind_key(&from).expect("a key's prefix is one");
        }
        let (mut sources, bound, seq) = scan_memory(core.mems.borrow().all(), (namespace, vnode), &from, keys_max);
        core.scan_tables(namespace, vnode, (&from, &to), (None, TableIter::without_chunks), &mut sources).await?;
        let mut walk = Walk::new(sources);
        let mut page = Page { settled: if seq > core.wal.durable() { seq } else { 0 }, ..Page::default() };
        let (mut keys, mut bytes) = (0, 0);
        while walk.next().await? {
            if core.io.slice_is_over() {
                core.io.yield_now().await;
            }
            if !is_head(&walk.place) {
                continue;
            }
            keys += 1;
            let cell = parse_cell(&walk.cell).map_err(|what| EngineError::corrupt("a table", 0, what))?;
            let key = unescape(parse_place(&walk.place).expect("looked at above").escaped_key);
            if let Some(entry) = self.entry_of(namespace, &key, &cell, now_ms).await? {
                bytes += entry.key.len() + entry.value.len();
                page.entries.push(entry);
            }
            let is_bound = bound.as_ref().is_some_and(|bound| *bound <= walk.place);
            if page.entries.len() >= limit || keys >= keys_max || bytes >= PAGE_BYTES || is_bound {
                page.next = Some(key);
                return Ok(page);
            }
        }
        Ok(page)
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
        self.scan_cells((namespace, vnode), from, limit, now_ms, |head, _| head).await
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
        let core = &self.core;
        let scan = HeadScan::begin(core, core.mems.borrow().all(), (namespace, vnode), from, limit);
        let drop_seq = core.tables.manifest().state().vnodes.get(namespace, vnode).drop_seq;
        scan.finish(core, core.tables.tree(), drop_seq, now_ms, take).await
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
