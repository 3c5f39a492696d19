//! The objects of an archive, and the rules of writing, pruning and restoring it. docs/internals/format.md describes the bytes.
//!
//! The *log* is numbered segments, each with one page. A *chain* is consecutive segments without a gap in the feed; it can span histories.
//! A *base* is a backup of one position of a chain. So a chain can be restored from its oldest base to its end.

use crate::id::Id;
use crate::page::Page;
use crate::state::{Point, Role, Status};
use ringkv_base::checksum::{hash64, hash64_seeded};
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::time::{WallMs, hlc_ms};

/// An idle cluster gets one segment in this time.
pub const IDLE_MS: u64 = 15_000;
/// After this silence, the archiver of a former source counts as gone.
const SILENCE_MS: u64 = 2 * IDLE_MS;
pub const LATER_RELEASE: Malformed = Malformed("a later release wrote it");
const MAGIC: [u8; 8] = *b"RINGKVAR";
const FORMAT: u8 = 1;
const LZ4_RATIO_MAX: u64 = 255;

/// Compresses an object. The checksum covers its name, so it is valid in one place only.
pub fn pack(name: &str, body: &[u8]) -> Vec<u8> {
    let mut out = [&MAGIC[..], &[FORMAT]].concat();
    put_varint(&mut out, body.len() as u64);
    out.extend_from_slice(&lz4_flex::block::compress(body));
    out.extend(hash64_seeded(&out, hash64(name.as_bytes())).to_le_bytes());
    out
}

pub fn unpack(name: &str, object: &[u8]) -> Result<Vec<u8>, Malformed> {
    let is_sound = |(bytes, sum): &(&[u8], &[u8; 8])| hash64_seeded(bytes, hash64(name.as_bytes())).to_le_bytes() == **sum;
    let mut reader = Reader::new(object.split_last_chunk().filter(is_sound).ok_or(Malformed("its checksum is wrong"))?.0);
    if (reader.array()?, reader.u8()?) != (MAGIC, FORMAT) {
        return Err(LATER_RELEASE);
    }
    let len = reader.varint()?;
    let body = lz4_flex::block::decompress(reader.rest(), len.min(LZ4_RATIO_MAX * object.len() as u64) as usize);
    body.ok().filter(|body| body.len() as u64 == len).ok_or(Malformed("it cannot be decompressed"))
}

fn read_numbers<const N: usize>(reader: &mut Reader<'_>) -> Result<[u64; N], Malformed> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = reader.varint()?;
    }
    Ok(numbers)
}

/// The state of the log after a segment. An archiver needs nothing else to go on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The first is 1.
    pub number: u64,
    /// A random id.
    pub chain: u64,
    /// The number of the chain's first segment.
    pub chain_start: u64,
    pub cluster: u64,
    /// The cluster that wrote the log before this one, or 0.
    pub former_cluster: u64,
    /// The chain can be restored up to this time of the source.
    pub time_ms: WallMs,
    /// The source's time when the segment was made.
    pub written_ms: WallMs,
    /// No change lies between this position and `end`.
    pub changed: Id,
    pub end: Point,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Segment {
    pub header: Header,
    /// A backup without keys: users, settings and namespaces. It is empty if they have not changed.
    pub catalog: Vec<u8>,
    pub page: Page,
}

impl Header {
    /// What the first segment of a new chain follows.
    #[must_use]
    pub fn with_new_chain(self, chain: u64, end: Point) -> Header {
        Header { chain, chain_start: self.number + 1, time_ms: 0, changed: end.id, end, ..self }
    }

    /// The next segment. No change may lie between `self.end` and the page.
    pub fn next(self, cluster: u64, written_ms: WallMs, page: Page, catalog: Vec<u8>) -> Segment {
        let header = Header {
            number: self.number + 1,
            cluster,
            former_cluster: if cluster == self.cluster { self.former_cluster } else { self.cluster },
            time_ms: self.time_ms.max(page.complete_ms).max(page.end.ms()),
            written_ms,
            changed: page.changes().last().map_or(self.changed, |(id, _)| id),
            end: Point { history: page.history, id: page.end },
            ..self
        };
        Segment { header, catalog, page: Page { after: self.end.id, ..page } }
    }
}

impl Segment {
    pub fn encode(&self) -> Vec<u8> {
        let (Header { chain, chain_start, cluster, former_cluster, time_ms, written_ms, changed, .. }, mut out) = (self.header, Vec::new());
        for number in [chain, chain_start, cluster, former_cluster, time_ms, written_ms] {
            put_varint(&mut out, number);
        }
        changed.put(&mut out);
        put_bytes(&mut out, &self.catalog);
        out.extend_from_slice(&self.page.encode());
        out
    }

    pub fn decode(number: u64, bytes: &[u8]) -> Result<Segment, Malformed> {
        let reader = &mut Reader::new(bytes);
        let [chain, chain_start, cluster, former_cluster, time_ms, written_ms] = read_numbers(reader)?;
        let (changed, catalog, page) = (Id::read(reader)?, reader.bytes()?.to_vec(), Page::decode(reader.rest())?);
        if !(1..=number).contains(&chain_start) {
            return Err(Malformed("it lies outside its chain"));
        }
        let end = Point { history: page.history, id: page.end };
        let header = Header { number, chain, chain_start, cluster, former_cluster, time_ms, written_ms, changed, end };
        Ok(Segment { header, catalog, page })
    }
}

/// Describes a base. It is written after all its parts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    /// A random id.
    pub id: u64,
    pub chain: u64,
    /// A segment of its chain that ends at or before `point`.
    pub segment: u64,
    pub parts: u64,
    /// Before compression.
    pub bytes: u64,
    /// How many things could not be read into it.
    pub left_out: u64,
    /// Its quorum namespaces were read between these two times.
    pub begun_ms: WallMs,
    pub ended_ms: WallMs,
    pub point: Point,
}

impl Manifest {
    pub fn encode(&self) -> Vec<u8> {
        let (Manifest { id, chain, segment, parts, bytes, left_out, begun_ms, ended_ms, point }, mut out) = (*self, Vec::new());
        for number in [id, chain, segment, parts, bytes, left_out, begun_ms, ended_ms, point.history] {
            put_varint(&mut out, number);
        }
        point.id.put(&mut out);
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Manifest, Malformed> {
        let reader = &mut Reader::new(bytes);
        let [id, chain, segment, parts, bytes, left_out, begun_ms, ended_ms, history] = read_numbers(reader)?;
        Ok(Manifest { id, chain, segment, parts, bytes, left_out, begun_ms, ended_ms, point: Point { history, id: Id::read(reader)? } })
    }
}

/// What an archiver does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The chain goes on with the changes after this point.
    Continue(Point),
    NewChain,
    /// The cluster records no changes now.
    AwaitSource,
    /// The former source's archiver may still write its last changes.
    AwaitFormer,
    /// The archive belongs to another cluster.
    Refuse,
}

/// `last` is the default for an empty log.
pub fn next_step(last: &Header, cluster: u64, &Status { state, first, now_ms, .. }: &Status) -> Step {
    let since = Id::end_of(state.since);
    let is_readable = state.history != 0 && state.since != 0;
    let (is_same, is_child) = (state.history == last.end.history, state.parent.history == last.end.history && last.end.history != 0);
    if is_readable && is_same && first <= last.end.id && (state.until == 0 || last.end.id < Id::end_of(state.until)) {
        return Step::Continue(last.end);
    }
    let is_own = is_same || last.cluster == cluster || last.cluster == 0;
    // A copy of a cluster that has lived on is not its heir.
    let is_heir = (is_child || last.former_cluster == cluster) && last.time_ms <= hlc_ms(state.since) + SILENCE_MS;
    let has_same_data = is_child && (last.changed..=last.end.id).contains(&state.parent.id);
    if is_readable && (is_own || is_heir) && has_same_data && last.end.id.max(first) <= since {
        return Step::Continue(Point { history: state.history, id: since });
    }
    match () {
        () if !is_readable || state.role != Role::Source => Step::AwaitSource,
        () if is_own => Step::NewChain,
        () if !is_heir => Step::Refuse,
        () if now_ms.saturating_sub(last.written_ms) < SILENCE_MS => Step::AwaitFormer,
        () => Step::NewChain,
    }
}

/// How many of the oldest bases no moment since `oldest_ms` needs. `bases` are in the order of their segments. The log is needed from the
/// segment of the next base on.
pub fn outdated_bases(bases: &[Manifest], oldest_ms: WallMs) -> usize {
    bases.iter().take_while(|base| base.begun_ms.max(base.point.id.ms()) <= oldest_ms).count().saturating_sub(1)
}

/// The moment that a restore aims at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    Newest,
    Before(Id),
    At(WallMs),
}

impl Goal {
    /// The last position that it includes.
    pub fn limit(self) -> Id {
        match self {
            Goal::Newest => Id::MAX,
            Goal::Before(id) => id.previous(),
            Goal::At(ms) => Id::of_stream(ms, u64::MAX),
        }
    }

    /// The newest base that is not too new.
    pub fn base(self, bases: &[Manifest]) -> Option<&Manifest> {
        bases.iter().rfind(|base| base.point.id <= self.limit())
    }
}

/// Follows a chain from a base to a goal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    pub chain: u64,
    pub goal: Goal,
    pub point: Point,
    /// The data at `point` is that of this time.
    pub time_ms: WallMs,
}

impl Cursor {
    pub fn new(base: &Manifest, goal: Goal) -> Cursor {
        Cursor { chain: base.chain, goal, point: base.point, time_ms: base.point.id.ms() }
    }

    /// Whether the chain may end here.
    pub fn has_reached_goal(&self) -> bool {
        self.point.id >= self.goal.limit() || matches!(self.goal, Goal::At(ms) if ms <= self.time_ms)
    }

    /// Moves to the end of a segment, or to the goal.
    pub fn skip(&mut self, header: &Header) {
        if header.end.id >= self.point.id {
            self.point = Point { id: header.end.id.min(self.goal.limit()), ..header.end };
        }
        self.time_ms = self.time_ms.max(header.time_ms.min(self.goal.limit().ms()));
    }

    /// Takes the next segment, and returns the part of its page that must be replayed.
    pub fn advance(&mut self, header: &Header, page: Page) -> Result<Option<Page>, Malformed> {
        let after = self.point.id;
        if header.chain != self.chain || page.after > after {
            return Err(Malformed("it does not follow the segment before it"));
        }
        self.skip(header);
        Ok((self.point.id > after).then_some(Page { after, end: self.point.id, ..page }))
    }
}

#[cfg(test)]
mod tests;
