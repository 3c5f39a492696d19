//! What repair needs of the engine: every cell of a range of tokens in order, with its versions; the cells at given places; and storing
//! those of another replica. What is given here is durable: whoever is told that a cell is held may forget, on the strength of it, what is
//! older (docs/internals/replication.md G2).
//!
//! A large string is one cell here, as it is between nodes: it is read with its chunks, and stored with them in one batch. Copied apart, a
//! chunk of a newer string would come over one of the older string that is still held, and neither could be read.

use crate::compaction::merge::elements_dead_below;
use crate::format::key_blocks::without_payload;
use crate::format::{PLACE_HEADER_BYTES, behind_key, key_prefix_len, parse_cell, parse_place, put_cell, put_key_prefix, unescape};
use crate::memory::memtable::expired_form;
use crate::store::batch::{Batch, KeyRef};
use crate::store::read::ReadCell;
use crate::store::scan::{Copied, Source, Walk, Wanted};
use crate::store::{Core, Engine};
use crate::table::iter::TableIter;
use crate::{Cause, EngineError, Seq};
use ringkv_base::codec::{Malformed, Reader, put_varint};
use ringkv_base::limits::{CHUNK_BYTES, KEY_BYTES_MAX, VALUE_BYTES_MAX};
use ringkv_base::record::{Body, Kind, NamespaceId, Record, Token, Version, token_of, vnode_of};
use ringkv_base::time::WallMs;

/// What a cell costs of a list beside its place: about what its versions take.
const LISTED_BYTES: usize = 40;
/// A list looks at so many times the bytes that it may give: the dead cost, too.
const LOOKED_AT: usize = 16;

/// Tokens of one vnode, both ends included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenRange {
    pub namespace: NamespaceId,
    pub first: Token,
    pub last: Token,
}

/// A cell of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedCell {
    pub place: Vec<u8>,
    pub kind: Kind,
    /// Versions, deadline, and which body it has; without payload.
    pub cell: Record<'static>,
}

/// How long a list may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListMax {
    /// Bytes of places and versions; one cell may lie beyond.
    pub bytes: usize,
    /// Bytes of cells that are given with their payload; none where it is 0.
    pub found: usize,
    /// It ends with those: whoever asks wants everything. But the first cell may be a large string, which is never given so.
    pub ends_with_found: bool,
    pub cause: Cause,
    /// Tables without a cell of this version or a newer one are skipped. So older cells may be listed wrongly, or not at all.
    pub from: Version,
    /// The list is only counted, so it does not wait until its cells are durable.
    pub is_estimate: bool,
}

impl ListMax {
    /// Versions only, for repair. Such a list reads key blocks.
    pub fn of(bytes: usize) -> ListMax {
        ListMax { bytes, found: 0, ends_with_found: false, cause: Cause::Repair, from: Version::ZERO, is_estimate: false }
    }
}

/// A part of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CellList {
    /// In order of places.
    pub cells: Vec<ListedCell>,
    /// The first of them, as `cells_at` would give them.
    pub found: Vec<FoundCell>,
    /// Where to go on: give it as `after`. `None`: the range ends here.
    pub stopped_at: Option<Vec<u8>>,
}

/// A cell that was looked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundCell {
    pub place: Vec<u8>,
    /// Encoded.
    pub bytes: Vec<u8>,
}

impl FoundCell {
    pub fn cell(&self) -> Record<'_> {
        parse_cell(&self.bytes).expect("encoded here")
    }
}

/// Takes a copy of another replica apart: a place as `format` writes it, with the token of its key, and a cell that may stand there.
///
/// # Errors
/// What is wrong with it.
pub fn check_copy<'a>(place: &[u8], cell: &'a [u8]) -> Result<Record<'a>, Malformed> {
    let parsed = parse_place(place)?;
    let key = unescape(parsed.escaped_key);
    if parsed.kind == Kind::Chunk || parsed.kind == Kind::Head && !parsed.element.is_empty() {
        return Err(Malformed("no place that nodes exchange"));
    }
    if key.len() > KEY_BYTES_MAX || parsed.element.len() > KEY_BYTES_MAX {
        return Err(Malformed("a key or an element longer than any"));
    }
    if parsed.token != token_of(&key) {
        return Err(Malformed("the token of another key"));
    }
    let cell = parse_cell(cell)?;
    let is_silent = cell.body == Body::Silent;
    if matches!(cell.body, Body::Chunked { .. }) || is_silent != (cell.version == Version::ZERO) || cell.newest() == Version::ZERO {
        return Err(Malformed("no cell that nodes exchange"));
    }
    let bytes_max = if parsed.kind == Kind::Head { VALUE_BYTES_MAX } else { CHUNK_BYTES };
    match cell.body {
        Body::Bytes(bytes) if bytes.len() > bytes_max => Err(Malformed("a value longer than any")),
        _ => Ok(cell),
    }
}

/// Whether an encoded place is that of a key's head.
pub fn is_head(place: &[u8]) -> bool {
    parse_place(place).is_ok_and(|place| place.kind == Kind::Head)
}

/// The key of an encoded place.
///
/// # Errors
/// It is no place.
pub fn key_of_place(place: &[u8]) -> Result<Vec<u8>, Malformed> {
    Ok(unescape(parse_place(place)?.escaped_key))
}

/// The key of an encoded place, and its element.
///
/// # Errors
/// It is no place.
pub fn key_and_element(place: &[u8]) -> Result<(Vec<u8>, &[u8]), Malformed> {
    parse_place(place).map(|place| (unescape(place.escaped_key), place.element))
}

/// What sorts behind all places of a key, and before the next key.
pub fn place_behind(namespace: NamespaceId, key: &[u8]) -> Vec<u8> {
    let mut prefix = Vec::new();
    put_key_prefix(&mut prefix, namespace, token_of(key), key);
    behind_key(&prefix).expect("a key's prefix is one")
}

impl TokenRange {
    /// Whether these bytes are a place in the range.
    pub fn has(&self, place: &[u8]) -> bool {
        parse_place(place).is_ok_and(|it| it.namespace == self.namespace && (self.first..=self.last).contains(&it.token))
    }

    pub fn put(&self, out: &mut Vec<u8>) {
        [self.namespace.into(), self.first, self.last].into_iter().for_each(|number| put_varint(out, number));
    }

    /// # Errors
    /// The bytes are no range.
    pub fn read(reader: &mut Reader<'_>) -> Result<TokenRange, Malformed> {
        match (NamespaceId::try_from(reader.varint()?), reader.varint()?, reader.varint()?) {
            (Ok(namespace), first, last) if first <= last => Ok(TokenRange { namespace, first, last }),
            _ => Err(Malformed("impossible range of tokens")),
        }
    }

    /// All tokens of one of `vnodes` vnodes.
    pub fn of_vnode(namespace: NamespaceId, vnode: u32, vnodes: u32) -> TokenRange {
        let first = Token::from(vnode) << (Token::BITS - vnodes.trailing_zeros());
        TokenRange { namespace, first, last: first | Token::MAX >> vnodes.trailing_zeros() }
    }

    /// The first place, or the first behind `after`; and the first behind the range.
    pub(crate) fn places(&self, after: Option<&[u8]>) -> (Vec<u8>, Vec<u8>) {
        let place = |namespace: NamespaceId, token: Token| [&namespace.to_be_bytes()[..], &token.to_be_bytes()].concat();
        let first = place(self.namespace, self.first);
        // No place lies between one and the same with a zero behind it.
        let from = after.map_or(first.clone(), |after| [after, &[0]].concat().max(first));
        let to = match (self.last.checked_add(1), self.namespace.checked_add(1)) {
            (Some(token), _) => place(self.namespace, token),
            (None, Some(namespace)) => place(namespace, 0),
            (None, None) => vec![0xFF; PLACE_HEADER_BYTES + 1],
        };
        (from, to)
    }
}

fn kind_of(place: &[u8]) -> Result<Kind, EngineError> {
    parse_place(place).map(|place| place.kind).map_err(|what| EngineError::corrupt("a table", 0, what))
}

/// What a list has taken out of memory.
struct InMemory {
    sources: Vec<Source>,
    /// Up to which place all were taken, if not to the end.
    bound: Option<Vec<u8>>,
    /// The first place whose payload was left out.
    light_from: Option<Vec<u8>>,
    /// The newest log record that touched any of them.
    seq: Seq,
}

impl Core {
    fn list_memory(&self, namespace: NamespaceId, vnode: u32, (from, to): (&[u8], &[u8]), max: ListMax) -> InMemory {
        let drop_seq = self.tables.manifest().state().vnodes.get(namespace, vnode).drop_seq;
        let mems = self.mems.borrow();
        let mut found = InMemory { sources: Vec::new(), bound: None, light_from: None, seq: 0 };
        for table in mems.sealed.iter().map(|sealed| &*sealed.table).chain([&mems.active]) {
            let (mut entries, mut bytes, mut whole_bytes, mut last) = (Copied::default(), 0, 0, &[][..]);
            for (place, cell, seq) in table.entries_between(namespace, vnode, from, Some(to)).filter(|(.., seq)| *seq >= drop_seq) {
                if bytes >= max.bytes {
                    found.bound = Some(found.bound.filter(|bound| bound[..] < *last).unwrap_or_else(|| last.to_vec()));
                    break;
                }
                (bytes, last) = (bytes + place.len() + LISTED_BYTES, place);
                found.seq = found.seq.max(seq);
                // The first one whatever its size, so that a list never ends before it.
                if whole_bytes < max.found {
                    whole_bytes += place.len() + cell.len() + LISTED_BYTES;
                    entries.push(place, cell);
                    continue;
                }
                if found.light_from.as_ref().is_none_or(|from| place < &from[..]) {
                    found.light_from = Some(place.to_vec());
                }
                entries.push_with(place, |out| put_cell(out, &without_payload(&parse_cell(cell).expect("a cell that was encoded here"))));
            }
            found.sources.push(Source::Memory { entries, at: 0 });
        }
        found
    }
}

/// The key that passes by, and up to which version its head makes elements dead (itself included where the second is true).
#[derive(Default)]
struct Key {
    prefix: Vec<u8>,
    dead: Option<(Version, bool)>,
}

impl Key {
    fn set_head(&mut self, head: Option<Record<'_>>, now_ms: WallMs) {
        // As a merge does, which may have dropped them here and not at the other replica.
        self.dead = head.and_then(|head| {
            let is_expired = head.is_expired(now_ms);
            elements_dead_below(&if is_expired { expired_form(head) } else { head }, is_expired)
        });
    }

    fn is_dead(&self, cell: &Record<'_>) -> bool {
        self.dead.is_some_and(|(bound, inclusive)| cell.newest() < bound || inclusive && cell.newest() == bound)
    }
}

impl Engine {
    /// The cells of a range behind place `after` (`None`: from its start): heads and elements, the dead included, without those elements
    /// that their key's head makes dead and without chunks. Ends at `max`, or when it has looked at many times that. All of it is
    /// durable.
    ///
    /// # Errors
    /// `Corrupt` naming file and offset; of the disk; `Stopped` where something listed never will be durable. Panics if the tokens are not
    /// of one vnode.
    pub async fn list_cells(&self, range: TokenRange, after: Option<&[u8]>, max: ListMax, now_ms: WallMs) -> Result<CellList, EngineError> {
        let core = &self.core;
        let vnode = vnode_of(range.first, core.store.vnodes());
        assert!(range.first <= range.last && vnode_of(range.last, core.store.vnodes()) == vnode, "{range:?} is of one vnode");
        let (from, to) = range.places(after);
        if max.cause != Cause::Mend {
            core.tables.tree().lost.check_between(&from, &to)?;
        }
        let max = ListMax { bytes: max.bytes.max(1), ..max };
        let mut memory = core.list_memory(range.namespace, vnode, (&from, &to), max);
        let reading = |iter: TableIter| {
            let iter = iter.because(max.cause).through(core.tables.cache.clone());
            if max.found == 0 { iter.without_values() } else { iter.without_chunks() }
        };
        core.scan_tables(range.namespace, vnode, (&from, &to), (Wanted::From(max.from), reading), &mut memory.sources).await?;
        let (mut walk, bound, mut seq) = (Walk::new(memory.sources), memory.bound, memory.seq);
        let (mut list, mut key, mut looked_at, mut bytes) = (CellList::default(), Key::default(), 0, 0);
        let (mut found_bytes, mut finds) = (0, max.found > 0);
        while walk.next().await? {
            if walk.has_ended_a_step() && core.io.slice_is_over() {
                core.io.yield_now().await;
            }
            let damaged = |what| EngineError::corrupt("a table", 0, what);
            let (kind, cell) = (kind_of(walk.place())?, without_payload(&parse_cell(walk.cell()).map_err(damaged)?));
            let cost = walk.place().len() + LISTED_BYTES;
            looked_at += cost;
            seq = seq.max(self.enter(&mut key, (walk.place(), &from), (kind, &cell), max.cause, now_ms).await?);
            if kind == Kind::Head || kind == Kind::Field && !key.is_dead(&cell) {
                let is_light =
                    matches!(cell.body, Body::Chunked { .. }) || memory.light_from.as_ref().is_some_and(|from| from[..] <= *walk.place());
                found_bytes += walk.place().len() + walk.cell().len() + LISTED_BYTES;
                finds &= !is_light && (found_bytes <= max.found || list.found.is_empty());
                if finds {
                    list.found.push(FoundCell { place: walk.place().to_vec(), bytes: walk.cell().to_vec() });
                } else if max.ends_with_found
                    && let Some(last) = list.cells.last()
                {
                    list.stopped_at = Some(last.place.clone());
                    break;
                }
                bytes += cost;
                list.cells.push(ListedCell { place: walk.place().to_vec(), kind, cell });
            }
            let is_bound = bound.as_ref().is_some_and(|bound| bound[..] <= *walk.place());
            if bytes >= max.bytes || looked_at >= max.bytes.saturating_mul(LOOKED_AT) || is_bound {
                list.stopped_at = Some(walk.place().to_vec());
                break;
            }
        }
        self.wait_durable(if max.is_estimate { 0 } else { seq }).await?;
        Ok(list)
    }

    /// Makes the place's key the current one. A head that lies before the list's start is read. Gives the log sequence that decided.
    async fn enter(
        &self,
        key: &mut Key,
        (place, start): (&[u8], &[u8]),
        (kind, cell): (Kind, &Record<'_>),
        cause: Cause,
        now_ms: WallMs,
    ) -> Result<Seq, EngineError> {
        let len = key_prefix_len(place).map_err(|what| EngineError::corrupt("a table", 0, what))?;
        let is_same = key.prefix == place[..len];
        if !is_same {
            key.prefix.clear();
            key.prefix.extend_from_slice(&place[..len]);
        }
        if kind == Kind::Head {
            key.set_head(Some(*cell), now_ms);
        } else if !is_same && start.starts_with(&key.prefix) {
            let head = Box::pin(self.read_versions(&[&place[..len], &[Kind::Head as u8]].concat(), cause)).await?;
            key.set_head(head.cell, now_ms);
            return Ok(head.settled);
        } else if !is_same {
            key.set_head(None, now_ms);
        }
        Ok(0)
    }

    /// What is stored at an encoded place; nothing where it is none that `check_copy` takes. It may not be durable yet (`settled`).
    ///
    /// # Errors
    /// As `read`.
    async fn read_at(&self, place: &[u8]) -> Result<ReadCell, EngineError> {
        // Callers read hundreds of places in a row.
        crate::table::breathe(&self.core.io).await;
        match parse_place(place) {
            Ok(_) => self.core.read_place_for(place, Cause::Repair).await,
            _ => Ok(ReadCell::default()),
        }
    }

    /// How long the string at a place is, if it lies in chunks.
    ///
    /// # Errors
    /// As `read`.
    pub async fn large_at(&self, place: &[u8]) -> Result<Option<usize>, EngineError> {
        if !is_head(place) {
            return Ok(None);
        }
        match self.read_versions(place, Cause::Repair).await?.cell {
            Some(Record { body: Body::Chunked { len }, .. }) => Ok(Some(len as usize)),
            _ => Ok(None),
        }
    }

    /// The cells at encoded places, in the order given, until `bytes_max` bytes are read, the first whatever its size: at how many places
    /// it looked, and what it found there. All of it is durable. A large string comes in one piece; it is read where its place is the first
    /// one, and ends the list before it where it is not. One that lacks chunks counts as not found: it must
    /// not keep others from being copied, and is reported by who reads it.
    ///
    /// # Errors
    /// As `read`; `Stopped` where something found never will be durable.
    pub async fn cells_at(&self, places: &[Vec<u8>], bytes_max: usize, now_ms: WallMs) -> Result<(usize, Vec<FoundCell>), EngineError> {
        let (mut found, mut bytes, mut seq, mut looked_at) = (Vec::new(), 0, 0, 0);
        for place in places {
            if self.core.io.slice_is_over() {
                self.core.io.yield_now().await;
            }
            let read = self.read_at(place).await?;
            if matches!(read.cell(), Some(Record { body: Body::Chunked { .. }, .. })) {
                if looked_at > 0 {
                    break;
                }
                if let Some((encoded, settled)) = self.in_one_piece(place, &read, now_ms).await? {
                    (bytes, seq) = (place.len() + encoded.len() + LISTED_BYTES, settled);
                    found.push(FoundCell { place: place.clone(), bytes: encoded });
                }
            } else if let Some(cell) = read.cell() {
                let mut encoded = Vec::new();
                put_cell(&mut encoded, &cell);
                bytes += place.len() + encoded.len() + LISTED_BYTES;
                if bytes > bytes_max && !found.is_empty() {
                    break;
                }
                seq = seq.max(read.settled);
                found.push(FoundCell { place: place.clone(), bytes: encoded });
            }
            looked_at += 1;
        }
        self.wait_durable(seq).await?;
        Ok((looked_at, found))
    }

    /// A large string, encoded, and its log sequence. `head` is what was just read at its place.
    async fn in_one_piece(&self, place: &[u8], head: &ReadCell, now_ms: WallMs) -> Result<Option<(Vec<u8>, Seq)>, EngineError> {
        let parsed = parse_place(place).map_err(|what| EngineError::corrupt("a table", 0, what))?;
        let key = unescape(parsed.escaped_key);
        let mut encoded = Vec::new();
        match self.read_whole(KeyRef { namespace: parsed.namespace, token: parsed.token, key: &key }).await {
            Ok(whole) => {
                let Some(cell) = whole.cell() else { return Ok(None) };
                put_cell(&mut encoded, &cell);
                Ok(Some((encoded, whole.settled())))
            }
            // A merge has dropped the chunks, and would make of the head what it is as good as already.
            Err(EngineError::Corrupt { .. }) if !self.has_damage() => {
                let Some(cell) = head.cell().filter(|cell| cell.is_expired(now_ms)) else { return Ok(None) };
                put_cell(&mut encoded, &cell.remnant());
                Ok(Some((encoded, head.settled)))
            }
            Err(error) => Err(error),
        }
    }

    /// Joins copies in as one batch: places and cells that `check_copy` took, of vnodes of this shard, with only those parts that
    /// `cluster::forget::admits_cell` has let through in this turn. Durable when `durable()` has reached what this gives.
    ///
    /// # Errors
    /// As `write_admitted`. Panics if there are none.
    pub fn store_copies(&self, copies: &[(&[u8], Record<'_>)]) -> Result<Seq, EngineError> {
        let mut batch = Batch::new(true);
        for (place, cell) in copies {
            batch.push_copy(place, cell);
        }
        self.write_admitted(&batch)
    }
}
