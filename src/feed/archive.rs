//! The objects of an archive, and the rules of writing, pruning and restoring it. `tools/archive/storage.rs` lists their names.
//!
//! The *log* is numbered segments, each with one page. A *chain* is consecutive segments without a gap in the feed; it can span histories.
//! A *base* is a backup of one position of a chain. So a chain can be restored from its oldest base to its end.
//!
//! # Bytes
//!
//! Each object but `ARCHIVE` is `RINGKVAR`, the version 1, 2 or 3 (u8), the length of its body (varint), the body as an LZ4 block, and a
//! checksum of all that (u64, XXH3, seeded with the XXH3 of the object's name). No object is ever overwritten. Only a segment with tracks
//! and the manifest of a base with cells have version 3, which is version 2 otherwise. So earlier programs refuse just those archives.
//!
//! A *position* is the two numbers of a stream id (varints). A base's manifest has these varints: id, chain, a segment that ends at or
//! before the base, parts, bytes, things left out, begin and end in ms, history. Then comes its position. Version 2 adds its time, and 1 if
//! the position is its last change.
//!
//! A segment has these fields:
//!
//! - The chain's random id, its first segment, the cluster, and a random number (varints).
//! - The time up to which the chain is complete, and the time of writing (varints, in ms).
//! - The chain's last change (position).
//! - A catalog, or nothing if it has not changed (bytes).
//! - In version 2: 0, the checksum of that change, the source's run, the writer's site, the retention in ms, the last segment whose time
//!   went back, and the time before it (varints).
//! - In version 2: the quorum namespaces that have keys and no track (bytes).
//! - In version 3: 0, the number of tracks (varints), and the tracks (see `tracks`).
//! - Its page: the bytes 1 and 0, the history (u64), the end of the previous page and its own (positions), and the time up to which it is
//!   complete, or 0 (varint).
//! - The rows of the page (bytes). Each has a stamp (u64), a host (u16) and its changes (bytes; see `change`).
//! - The XXH3 of the page (u64).

mod goal;
mod times;
mod tracks;
mod writer;

use crate::anchor::Anchor;
use crate::id::Id;
use crate::page::Page;
use crate::state::{Point, Status, alias};
pub use goal::{Cursor, Goal, Log, Miss, Moment, Plan, Request, end_of_chain, is_restoring, passes};
use ringkv_base::checksum::{hash64, hash64_seeded};
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::time::{WallMs, hlc_ms};
use ringkv_regions::wire::Wire;
pub use times::time_of;
pub use tracks::{Course, Gap, Survey, Track, as_of, nearest};
pub use writer::{Step, Writer};

/// An idle cluster gets one segment in this time.
pub const IDLE_MS: u64 = 15_000;
/// After this silence, the archiver of a former source counts as gone.
pub const SILENCE_MS: u64 = 2 * IDLE_MS;
pub const LATER_RELEASE: Malformed = Malformed("a later release wrote it");
const MAGIC: [u8; 8] = *b"RINGKVAR";
/// Releases before 0.1.15 wrote 1.
const FORMAT: u8 = 2;
const FORMAT_WITH_CELLS: u8 = 3;
const LZ4_RATIO_MAX: u64 = 255;

/// Compresses an object. The checksum covers its name, so it is valid in one place only.
pub fn pack(name: &str, body: &[u8]) -> Vec<u8> {
    pack_as(name, body, false)
}

/// As `pack`, for a segment or a manifest that may stand for cells.
pub fn pack_as(name: &str, body: &[u8], has_cells: bool) -> Vec<u8> {
    let mut out = [&MAGIC[..], &[if has_cells { FORMAT_WITH_CELLS } else { FORMAT }]].concat();
    put_varint(&mut out, body.len() as u64);
    out.extend_from_slice(&lz4_flex::block::compress(body));
    out.extend(hash64_seeded(&out, hash64(name.as_bytes())).to_le_bytes());
    out
}

pub fn unpack(name: &str, object: &[u8]) -> Result<Vec<u8>, Malformed> {
    let is_sound = |(bytes, sum): &(&[u8], &[u8; 8])| hash64_seeded(bytes, hash64(name.as_bytes())).to_le_bytes() == **sum;
    let mut reader = Reader::new(object.split_last_chunk().filter(is_sound).ok_or(Malformed("its checksum is wrong"))?.0);
    if !matches!((reader.array()?, reader.u8()?), (MAGIC, 1..=FORMAT_WITH_CELLS)) {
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
    /// See `Status::run` and `Writer::site`. These and the next three are 0 in format 1.
    pub run: u64,
    pub site: u64,
    /// How far back a restore must reach.
    pub keep_ms: u64,
    /// The last segment whose time lies before that of its predecessor, or 0; and that predecessor's time.
    pub stepped: u64,
    pub stepped_from_ms: WallMs,
    /// The chain can be restored up to this time of the source.
    pub time_ms: WallMs,
    /// The source's time when the segment was made.
    pub written_ms: WallMs,
    /// The last change up to `end`.
    pub anchor: Anchor,
    pub end: Point,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Segment {
    pub header: Header,
    /// A backup without keys: users, settings and namespaces. It is empty if they have not changed.
    pub catalog: Vec<u8>,
    pub page: Page,
    /// The names of the quorum namespaces that have had keys, and have no track. Format 1 does not tell.
    pub unlogged: Option<String>,
    pub tracks: Vec<Track>,
    /// Random, so that a writer whose reply was lost knows its own object.
    pub nonce: u64,
}

impl Header {
    /// What the first segment of a new chain follows.
    #[must_use]
    pub fn with_new_chain(self, chain: u64, end: Point) -> Header {
        Header { chain, chain_start: self.number + 1, anchor: Anchor::at(end.id), end, ..self }
    }

    /// The next segment. No change may lie between `self.end` and the page.
    pub fn next(self, writer: &Writer, status: &Status, page: Page) -> Segment {
        let changed = page.changes().last().map(|(id, change)| (id, time_of(id, change)));
        let ((last, last_ms), until_ms) = (changed.unwrap_or((self.end.id, self.time_ms)), hlc_ms(status.state.until));
        // Behind a fence, the writes go on at the heir. Its stamp tells when that was, unless stamps were ahead.
        let complete_ms = match until_ms {
            0 => page.complete_ms,
            _ if until_ms <= page.complete_ms + times::SKEW_MS && last.ms() <= last_ms + times::SKEW_MS => until_ms,
            _ => 0,
        };
        let read_ms = match (complete_ms, changed.map(|(_, ms)| ms)) {
            (0, changed_ms) => changed_ms.unwrap_or(self.time_ms),
            (_, changed_ms) => changed_ms.filter(|ms| (complete_ms..complete_ms + IDLE_MS).contains(ms)).unwrap_or(complete_ms),
        };
        let (number, time_ms) = (self.number + 1, times::advance(self.time_ms, read_ms));
        let (stepped, stepped_from_ms) = if time_ms < self.time_ms { (number, self.time_ms) } else { (self.stepped, self.stepped_from_ms) };
        let header = Header {
            number,
            cluster: writer.cluster,
            run: status.run,
            site: writer.site,
            stepped,
            stepped_from_ms,
            time_ms,
            written_ms: status.now_ms,
            anchor: self.anchor.after(&page),
            end: Point { history: page.history, id: page.end },
            ..self
        };
        Segment { header, page: Page { after: self.end.id, ..page }, ..Segment::default() }
    }

    /// Whether it is worth an object, after this one.
    pub fn is_news_after(&self, last: &Header) -> bool {
        let essence = |it: &Header| (it.chain, it.end, it.run, it.keep_ms, it.stepped);
        essence(self) != essence(last) || self.written_ms.abs_diff(last.written_ms) >= IDLE_MS
    }
}

impl Segment {
    pub fn encode(&self) -> Vec<u8> {
        let Header { chain, chain_start, cluster, run, site, keep_ms, stepped, stepped_from_ms, time_ms, written_ms, anchor, .. } =
            self.header;
        let mut out = Vec::new();
        for number in [chain, chain_start, cluster, self.nonce, time_ms, written_ms] {
            put_varint(&mut out, number);
        }
        anchor.id.put(&mut out);
        put_bytes(&mut out, &self.catalog);
        // No page begins with 0.
        for number in [0, anchor.sum, run, site, keep_ms, stepped, stepped_from_ms] {
            put_varint(&mut out, number);
        }
        put_bytes(&mut out, self.unlogged.as_deref().unwrap_or_default().as_bytes());
        if !self.tracks.is_empty() {
            out.push(0);
            self.tracks.put(&mut out);
        }
        out.extend_from_slice(&self.page.encode());
        out
    }

    pub fn decode(number: u64, bytes: &[u8]) -> Result<Segment, Malformed> {
        let reader = &mut Reader::new(bytes);
        let [chain, chain_start, cluster, nonce, time_ms, written_ms] = read_numbers(reader)?;
        let (id, catalog) = (Id::read(reader)?, reader.bytes()?.to_vec());
        let ([_, sum, run, site, keep_ms, stepped, stepped_from_ms], unlogged) = match reader.rest() {
            [0, ..] => (read_numbers(reader)?, Some(String::from_utf8_lossy(reader.bytes()?).into_owned())),
            _ => ([0; 7], None),
        };
        let tracks = match reader.rest() {
            [0, ..] => reader.u8().and_then(|_| Vec::<Track>::read(reader))?,
            _ => Vec::new(),
        };
        let page = Page::decode(reader.rest())?;
        if !(1..=number).contains(&chain_start) || stepped > number || tracks.iter().any(|track| track.first > number) {
            return Err(Malformed("it lies outside its chain"));
        }
        let (anchor, end) = (Anchor { id, sum }, Point { history: page.history, id: page.end });
        let header =
            Header { number, chain, chain_start, cluster, run, site, keep_ms, stepped, stepped_from_ms, time_ms, written_ms, anchor, end };
        Ok(Segment { header, catalog, page, unlogged, tracks, nonce })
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
    /// The source's time of the data.
    pub time_ms: WallMs,
    /// `point` is that of its last change, and the log has it. Otherwise it is the clock of its cut.
    pub is_in_log: bool,
}

impl Manifest {
    pub fn encode(&self) -> Vec<u8> {
        let (Manifest { id, chain, segment, parts, bytes, left_out, begun_ms, ended_ms, point, .. }, mut out) = (*self, Vec::new());
        for number in [id, chain, segment, parts, bytes, left_out, begun_ms, ended_ms, point.history] {
            put_varint(&mut out, number);
        }
        point.id.put(&mut out);
        [self.time_ms, self.is_in_log.into()].into_iter().for_each(|number| put_varint(&mut out, number));
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Manifest, Malformed> {
        let reader = &mut Reader::new(bytes);
        let [id, chain, segment, parts, bytes, left_out, begun_ms, ended_ms, history] = read_numbers(reader)?;
        let point = Point { history, id: Id::read(reader)? };
        let [time_ms, is_in_log] = if reader.is_empty() { [point.id.ms(), 0] } else { read_numbers(reader)? };
        Ok(Manifest { id, chain, segment, parts, bytes, left_out, begun_ms, ended_ms, point, time_ms, is_in_log: is_in_log != 0 })
    }

    /// Sets its moment from that of a cut. `now_ms` is the source's time soon after the cut.
    #[must_use]
    pub fn of_cut(self, point: Point, anchor: Anchor, now_ms: WallMs) -> Manifest {
        let time_ms = if point.id.ms() > now_ms + times::SKEW_MS { now_ms } else { point.id.ms() };
        let point = if anchor.is_known() { Point { id: Id::end_of(anchor.id.stamp), ..point } } else { point };
        Manifest { point, time_ms, is_in_log: anchor.is_known(), ..self }
    }

    /// The point under which a restore loads it.
    pub fn alias(&self) -> Point {
        Point { history: alias(self.id), ..self.point }
    }
}

/// How many of the oldest bases no moment of the last `keep_ms` needs. `bases` are in the order of their segments. The log is needed from
/// the segment of the next base on. A base had a wrong clock if it lies in the future, or before an earlier base. The next one decides.
pub fn outdated_bases(bases: &[Manifest], now_ms: WallMs, keep_ms: u64) -> usize {
    let is_old = |base: &Manifest| base.begun_ms.max(base.ended_ms).max(base.time_ms).saturating_add(keep_ms) <= now_ms;
    let candidates = bases.iter().take_while(|base| is_old(base) || base.time_ms > now_ms + SILENCE_MS).count();
    (0..candidates).filter(|at| is_old(&bases[*at])).max_by_key(|at| bases[*at].time_ms).unwrap_or(0)
}

#[cfg(test)]
mod tests;
