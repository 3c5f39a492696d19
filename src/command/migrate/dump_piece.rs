//! `DUMP-PIECE key cursor bytes [WHOLE]`: reads a value of any size, about `bytes` at a time.
//!
//! The first cursor is `0`. The answer is null if there is no such key. Else it is the next cursor (`0` at the end), the key's deadline,
//! and the piece in chunks. With `WHOLE` there are no chunks unless the whole value fits.
//!
//! Others may write between two pieces. The pieces have every element that is there all the time: hashes and sets are read in the order of
//! their hashes, streams by id, and lists by an index that follows its values when they shift (`Anchor`). Long strings and Bloom
//! filters are read by offset, without their holes. A JSON document is one item.

use super::piece::{GroupHash, Item, read_id};
use crate::bloom::Filter;
use crate::db::{CommandError, Content, Db, Done, SYNTAX, Stored};
use crate::json;
use crate::storage::collection::{List, Members, SortedSet};
use crate::storage::pieces::Pieces;
use crate::streams::stream::{Id, Pending, Stream, number};
use crate::strings::long_strings::pieces_of;
use ringkv_base::checksum::hash64;
use ringkv_base::codec::{Malformed, Reader};
use ringkv_base::limits::VALUE_BYTES_MAX;
use ringkv_base::record::CollectionType;
use ringkv_wire::resp::{Answer, Args};
use std::collections::VecDeque;
use std::ops::Range;

/// The cursor before the first piece and behind the last one.
pub const NO_CURSOR: &[u8] = b"0";
pub const CHANGED: &str = "ERR the key has changed too much since this cursor was given; start again at 0";
/// One string of an answer. A native call takes none above 16 MiB, and a piece may be longer.
const CHUNK_BYTES: usize = 1024 * 1024;
/// Elements that one step of a scan asks for.
const SCANNED_MAX: usize = 256;
/// An anchor has the last values of a piece, up to so many and so many bytes, and at least one.
const ANCHOR_VALUES_MAX: usize = 64;
const ANCHOR_BYTES_MAX: usize = 64 * 1024;
/// The search for an anchor ends after so many bytes of the list. Each value counts 16 more than it has.
const SEARCHED_BYTES_MAX: usize = 48 * 1024 * 1024;
/// The odd factor of the anchor's rolling hash.
const FACTOR: u64 = 0x9E37_79B9_7F4A_7C15;

/// Where the next piece begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cursor {
    Start,
    /// `left` ends the reading of a list that grows faster than it is read.
    List {
        anchor: Anchor,
        left: u64,
    },
    Set(u64),
    Hash(u64),
    SortedSet(u64),
    Pending {
        group: GroupHash,
        from: Id,
    },
    /// A place among the messages that a stream remembers of its producers.
    Messages(Id),
    Entries {
        from: Id,
        to: Id,
    },
    /// `root` is the id of the value's highest node, which shows whether the value was replaced.
    Slices {
        root: u64,
        from: u64,
        end: u64,
    },
}

impl Cursor {
    fn encode(self) -> Vec<u8> {
        let (kind, numbers, ids): (u8, &[u64], &[Id]) = match self {
            Cursor::Start => return NO_CURSOR.to_vec(),
            Cursor::List { anchor, left } => (b'l', &[anchor.end, anchor.len, anchor.hash, left], &[]),
            Cursor::Set(place) => (b's', &[place], &[]),
            Cursor::Hash(place) => (b'h', &[place], &[]),
            Cursor::SortedSet(place) => (b'z', &[place], &[]),
            Cursor::Pending { group, from } => (b'p', &[group.0], &[from]),
            Cursor::Messages(from) => (b'm', &[], &[from]),
            Cursor::Entries { from, to } => (b'e', &[], &[from, to]),
            Cursor::Slices { root, from, end } => (b'b', &[root, from, end], &[]),
        };
        [kind]
            .into_iter()
            .chain(numbers.iter().flat_map(|number| number.to_le_bytes()))
            .chain(ids.iter().flat_map(|id| id.bytes()))
            .collect()
    }

    fn decode(bytes: &[u8]) -> Result<Cursor, Malformed> {
        let reader = &mut Reader::new(bytes);
        let cursor = match reader.u8()? {
            b'0' => Cursor::Start,
            b'l' => Cursor::List { anchor: Anchor { end: reader.u64()?, len: reader.u64()?, hash: reader.u64()? }, left: reader.u64()? },
            b's' => Cursor::Set(reader.u64()?),
            b'h' => Cursor::Hash(reader.u64()?),
            b'z' => Cursor::SortedSet(reader.u64()?),
            b'p' => Cursor::Pending { group: GroupHash(reader.u64()?), from: read_id(reader)? },
            b'm' => Cursor::Messages(read_id(reader)?),
            b'e' => Cursor::Entries { from: read_id(reader)?, to: read_id(reader)? },
            b'b' => Cursor::Slices { root: reader.u64()?, from: reader.u64()?, end: reader.u64()? },
            _ => return Err(Malformed("an unknown cursor")),
        };
        reader.end()?;
        match cursor {
            Cursor::List { anchor, .. } if !(1..=ANCHOR_VALUES_MAX as u64).contains(&anchor.len) => Err(Malformed("an impossible anchor")),
            _ => Ok(cursor),
        }
    }
}

/// The piece that is being filled.
pub(super) struct Piece {
    pub bytes: Vec<u8>,
    pub bytes_max: usize,
}

impl Piece {
    /// Adds an item if it fits, or if it is the first.
    fn offer(&mut self, item: Item<'_>) -> bool {
        let before = self.bytes.len();
        item.put(&mut self.bytes);
        let is_taken = before == 0 || self.bytes.len() <= self.bytes_max;
        if !is_taken {
            self.bytes.truncate(before);
        }
        is_taken
    }

    /// Fills it from a hashed tree. `step` adds about so many elements from a place on, and gives the next place, or 0 at the end. The
    /// steps grow from one element, so that large elements take the piece only a little past its bound.
    fn scan(
        &mut self,
        mut place: u64,
        mut step: impl FnMut(u64, u64, &mut Vec<u8>) -> Result<u64, CommandError>,
    ) -> Result<Option<u64>, CommandError> {
        let (mut count, mut asked) = (1, 0);
        loop {
            place = step(place, count as u64, &mut self.bytes)?;
            if place == 0 {
                return Ok(None);
            }
            let Some(room) = self.bytes_max.checked_sub(self.bytes.len()) else { return Ok(Some(place)) };
            asked += count;
            count = (room / (self.bytes.len() / asked).max(1)).min(2 * count).clamp(1, SCANNED_MAX);
        }
    }
}

pub fn dump_piece(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (key, is_whole) = (&args[1], args.is(4, "whole"));
    if args.len() > 4 + usize::from(is_whole) {
        return Err(SYNTAX.into());
    }
    let cursor = Cursor::decode(&args[2]).map_err(|_| "ERR invalid cursor")?;
    let bytes_max = number(&args[3]).ok_or("ERR the size of a piece must be >= 0")?.min(VALUE_BYTES_MAX as u64) as usize;
    let mut piece = Piece { bytes: Vec::new(), bytes_max };
    let Some((next, deadline_ms)) = read_piece(db, key, (cursor, is_whole), &mut piece)? else {
        out.null();
        return Ok(());
    };
    let is_withheld = is_whole && (next.is_some() || piece.bytes.len() > bytes_max);
    let chunks = piece.bytes[..if is_withheld { 0 } else { piece.bytes.len() }].chunks(CHUNK_BYTES);
    out.array(2 + chunks.len());
    out.bulk(&next.filter(|_| !is_withheld).unwrap_or(Cursor::Start).encode());
    out.int(i64::try_from(deadline_ms).unwrap_or(i64::MAX));
    chunks.for_each(|chunk| out.bulk(chunk));
    Ok(())
}

/// Fills a piece. Returns the next cursor and the key's deadline, unless the key is absent.
pub(super) fn read_piece(
    db: &mut Db<'_>,
    key: &[u8],
    (cursor, is_whole): (Cursor, bool),
    piece: &mut Piece,
) -> Result<Option<(Option<Cursor>, u64)>, CommandError> {
    let mut head = Vec::new();
    let found = db.look(key, |stored| {
        stored.map(|Stored { content, deadline_ms }| match content {
            Content::String(text) => {
                if !is_whole || text.len() <= piece.bytes_max {
                    Item::String(text).put(&mut piece.bytes);
                }
                (None, deadline_ms)
            }
            Content::Collection { of, bytes } => {
                if matches!(of, CollectionType::String | CollectionType::Json) {
                    head = bytes.to_vec();
                }
                (Some(of), deadline_ms)
            }
        })
    })?;
    let Some((collection, deadline_ms)) = found else { return Ok(None) };
    let next = match (collection, cursor) {
        (None, Cursor::Start) => None,
        (Some(CollectionType::String), _) => long_string(db, &pieces_of(&head)?, (cursor, is_whole), piece)?,
        (Some(CollectionType::Bloom), _) => filter(db, key, cursor, piece)?,
        (Some(CollectionType::Json), Cursor::Start) => document(db, &head, is_whole, piece).map(|()| None)?,
        (Some(CollectionType::List), Cursor::Start | Cursor::List { .. }) => list(db, key, cursor, piece)?,
        (Some(CollectionType::Set), Cursor::Start) => set(db, key, 0, piece)?,
        (Some(CollectionType::Set), Cursor::Set(place)) => set(db, key, place, piece)?,
        (Some(CollectionType::Hash), Cursor::Start) => hash(db, key, 0, piece)?,
        (Some(CollectionType::Hash), Cursor::Hash(place)) => hash(db, key, place, piece)?,
        (Some(CollectionType::SortedSet), Cursor::Start) => sorted_set(db, key, 0, piece)?,
        (Some(CollectionType::SortedSet), Cursor::SortedSet(place)) => sorted_set(db, key, place, piece)?,
        (Some(CollectionType::Stream), Cursor::Start | Cursor::Pending { .. } | Cursor::Messages(_) | Cursor::Entries { .. }) => {
            stream(db, key, cursor, piece)?
        }
        _ => return Err(CHANGED.into()),
    };
    Ok(Some((next, deadline_ms)))
}

/// The root of a value in pieces, and the range of its bytes that is left to read.
fn unread(pieces: Option<&Pieces>, len: usize, cursor: Cursor) -> Result<(u64, Range<usize>), CommandError> {
    let id = pieces.and_then(Pieces::root).map_or(0, |(id, _)| id);
    match cursor {
        Cursor::Start => Ok((id, 0..len)),
        Cursor::Slices { root, from, end } if root == id => Ok((root, from as usize..end as usize)),
        _ => Err(CHANGED.into()),
    }
}

fn long_string(
    db: &mut Db<'_>,
    pieces: &Pieces,
    (cursor, is_whole): (Cursor, bool),
    piece: &mut Piece,
) -> Result<Option<Cursor>, CommandError> {
    let len = pieces.len() as u64;
    // Earlier programs know only whole strings. One that they could have stored stays whole, unless most of it is holes.
    if cursor == Cursor::Start && pieces.len() <= VALUE_BYTES_MAX && len <= 2 * pieces.stored_bytes() {
        if !is_whole || pieces.len() <= piece.bytes_max {
            let mut text = Vec::new();
            pieces.read(db, 0..pieces.len(), &mut text)?;
            Item::String(&text).put(&mut piece.bytes);
        }
        return Ok(None);
    }
    let ((root, range), mut next) = (unread(Some(pieces), pieces.len(), cursor)?, None);
    pieces.each(db, range.clone(), &mut |offset, bytes| {
        if !piece.offer(Item::Slice { len, offset: offset as u64, bytes }) {
            next = Some(Cursor::Slices { root, from: offset as u64, end: range.end as u64 });
        }
        Ok(next.is_none())
    })?;
    if piece.bytes.is_empty() {
        Item::Slice { len, offset: 0, bytes: &[] }.put(&mut piece.bytes);
    }
    Ok(next)
}

/// Sub-filters that are added meanwhile are left out, since the description lacks them.
fn filter(db: &mut Db<'_>, key: &[u8], cursor: Cursor, piece: &mut Piece) -> Result<Option<Cursor>, CommandError> {
    let filter = Filter::open(db, key)?.ok_or(CHANGED)?;
    let ((root, range), mut next) = (unread(filter.pieces(), filter.len(), cursor)?, None);
    if cursor == Cursor::Start {
        Item::Filter(&filter.description()).put(&mut piece.bytes);
    }
    filter.each(db, range.clone(), &mut |offset, bytes| {
        if !piece.offer(Item::FilterSlice { offset: offset as u64, bytes }) {
            next = Some(Cursor::Slices { root, from: offset as u64, end: range.end as u64 });
        }
        Ok(next.is_none())
    })?;
    Ok(next)
}

/// With `is_whole` it stops reading a document that is too large for the piece, and adds nothing.
fn document(db: &mut Db<'_>, head: &[u8], is_whole: bool, piece: &mut Piece) -> Done {
    let (mut text, mut fits) = (Vec::new(), true);
    let read = json::text_of(db, head, &mut |part| {
        text.extend_from_slice(part);
        fits = !is_whole || text.len() <= piece.bytes_max;
        if fits { Ok(()) } else { Err("ERR the document does not fit".into()) }
    });
    if fits { read.map(|()| Item::Json(&text).put(&mut piece.bytes)) } else { Ok(()) }
}

fn set(db: &mut Db<'_>, key: &[u8], place: u64, piece: &mut Piece) -> Result<Option<Cursor>, CommandError> {
    let members = Members::set(db, key)?;
    let next = piece.scan(place, |place, count, bytes| members.scan(db, place, count, &mut |member, _| Item::SetMember(member).put(bytes)));
    Ok(next?.map(Cursor::Set))
}

fn hash(db: &mut Db<'_>, key: &[u8], place: u64, piece: &mut Piece) -> Result<Option<Cursor>, CommandError> {
    let members = Members::hash(db, key)?;
    let next = piece.scan(place, |place, count, bytes| {
        if !members.has_times() {
            return members.scan(db, place, count, &mut |name, value| Item::Field { name, value, deadline_ms: 0 }.put(bytes));
        }
        let mut fields = Vec::new();
        let next = members.scan(db, place, count, &mut |name, value| fields.push((name.to_vec(), value.to_vec())))?;
        for (name, value) in &fields {
            Item::Field { name, value, deadline_ms: members.time(db, name)?.unwrap_or(0) }.put(bytes);
        }
        Ok(next)
    });
    Ok(next?.map(Cursor::Hash))
}

fn sorted_set(db: &mut Db<'_>, key: &[u8], place: u64, piece: &mut Piece) -> Result<Option<Cursor>, CommandError> {
    let (set, _) = SortedSet::open(db, key)?.ok_or(CHANGED)?;
    let next =
        piece.scan(place, |place, count, bytes| set.scan(db, place, count, &mut |member, score| Item::Scored { member, score }.put(bytes)));
    Ok(next?.map(Cursor::SortedSet))
}

/// The groups come first and the entries last. So no group or producer refers to a new entry that the pieces lack.
fn stream(db: &mut Db<'_>, key: &[u8], cursor: Cursor, piece: &mut Piece) -> Result<Option<Cursor>, CommandError> {
    let (stream, _) = Stream::open(db, key)?.ok_or(CHANGED)?;
    let (from, to) = match cursor {
        Cursor::Entries { to, .. } if stream.last < to => return Err(CHANGED.into()),
        Cursor::Entries { from, to } => (from, to),
        _ => {
            if let Some(next) = groups(db, &stream, cursor, piece)? {
                return Ok(Some(next));
            }
            if let Some(next) = messages(db, &stream, cursor, piece)? {
                return Ok(Some(next));
            }
            Item::Counters { last: stream.last, max_deleted: stream.max_deleted, added: stream.added }.put(&mut piece.bytes);
            (Id::default(), stream.last)
        }
    };
    let mut next = None;
    stream.each(db, (from, to), false, &mut |id, fields| {
        if !piece.offer(Item::Entry { id, fields }) {
            next = Some(Cursor::Entries { from: id, to });
        }
        Ok(next.is_none())
    })?;
    Ok(next)
}

fn groups(db: &mut Db<'_>, stream: &Stream, cursor: Cursor, piece: &mut Piece) -> Result<Option<Cursor>, CommandError> {
    let (first, mut resumed) = match cursor {
        Cursor::Pending { group, from } => {
            (stream.groups.iter().position(|known| GroupHash::of(&known.name) == group).ok_or(CHANGED)?, Some(from))
        }
        Cursor::Messages(_) => return Ok(None),
        _ => (0, None),
    };
    for stored in &stream.groups[first..] {
        let (group, mut next) = (GroupHash::of(&stored.name), None);
        if resumed.is_none() {
            Item::Group { name: &stored.name, last: stored.last, read: stored.read }.put(&mut piece.bytes);
            for consumer in &stored.consumers {
                let (name, seen_ms, active_ms) = (&consumer.name[..], consumer.seen_ms, consumer.active_ms);
                Item::Consumer { group, name, seen_ms, active_ms }.put(&mut piece.bytes);
            }
        }
        stored.each_pending(db, resumed.take().unwrap_or_default(), &mut |id, Pending { consumer, given_ms, times }| {
            if !piece.offer(Item::Pending { group, id, consumer: &consumer, given_ms, times }) {
                next = Some(Cursor::Pending { group, from: id });
            }
            Ok(next.is_none())
        })?;
        if next.is_some() {
            return Ok(next);
        }
    }
    Ok(None)
}

fn messages(db: &mut Db<'_>, stream: &Stream, cursor: Cursor, piece: &mut Piece) -> Result<Option<Cursor>, CommandError> {
    let Some(producers) = &stream.producers else { return Ok(None) };
    let from = if let Cursor::Messages(from) = cursor {
        from
    } else {
        Item::Idempotency(producers.about).put(&mut piece.bytes);
        Id::default()
    };
    Ok(producers.offer(db, from, |message, id| piece.offer(Item::Message { message, id }))?.map(Cursor::Messages))
}

fn list(db: &mut Db<'_>, key: &[u8], cursor: Cursor, piece: &mut Piece) -> Result<Option<Cursor>, CommandError> {
    let (list, _) = List::open(db, key)?.ok_or(CHANGED)?;
    let (mut end, mut left) = match cursor {
        Cursor::List { anchor, left } => (anchor.find(db, &list)?, left),
        _ => (0, list.len().saturating_mul(2)),
    };
    let (mut last, mut is_full) = (VecDeque::new(), false);
    list.walk(db, end, false, &mut |value| {
        is_full = left > 0 && !piece.offer(Item::ListValue(value));
        if left == 0 || is_full {
            return Ok(false);
        }
        if last.len() == ANCHOR_VALUES_MAX {
            last.pop_front();
        }
        last.push_back((hash64(value), value.len()));
        (end, left) = (end + 1, left - 1);
        Ok(true)
    })?;
    Ok(is_full.then(|| Cursor::List { anchor: Anchor::of(end, last), left }))
}

/// The last values of a piece of a list. Pushes and pops at the front shift every index, so the next piece looks for these values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Anchor {
    /// The index behind them when they were read.
    end: u64,
    len: u64,
    /// A polynomial of their hashes, as in the search of Karp and Rabin.
    hash: u64,
}

impl Anchor {
    /// `last` has the hash and the length of each value.
    fn of(end: u64, mut last: VecDeque<(u64, usize)>) -> Anchor {
        while last.len() > 1 && last.iter().map(|(_, bytes)| bytes).sum::<usize>() > ANCHOR_BYTES_MAX {
            last.pop_front();
        }
        let hash = last.iter().fold(0_u64, |sum, (hash, _)| sum.wrapping_mul(FACTOR).wrapping_add(*hash));
        Anchor { end, len: last.len() as u64, hash }
    }

    /// The index behind the values now. Of several places with the same values, it takes the one nearest to where they were.
    fn find(&self, db: &mut Db<'_>, list: &List) -> Result<u64, CommandError> {
        let (center, mut reach, mut searched) = (self.end.min(list.len()), 0_u64, 0);
        let oldest_weight = FACTOR.wrapping_pow(self.len as u32);
        loop {
            let (first, end) = (center.saturating_sub(reach + self.len), (center + reach).min(list.len()));
            let (mut at, mut window, mut sum, mut nearest) = (first, VecDeque::new(), 0_u64, None::<u64>);
            list.walk(db, first, false, &mut |value| {
                let hash = hash64(value);
                (at, searched) = (at + 1, searched + value.len() + 16);
                window.push_back(hash);
                sum = sum.wrapping_mul(FACTOR).wrapping_add(hash);
                if window.len() as u64 > self.len {
                    sum = sum.wrapping_sub(window.pop_front().unwrap_or(0).wrapping_mul(oldest_weight));
                }
                let is_nearer = nearest.is_none_or(|found| at.abs_diff(center) < found.abs_diff(center));
                if window.len() as u64 == self.len && sum == self.hash && is_nearer {
                    nearest = Some(at);
                }
                Ok(at < end && searched <= SEARCHED_BYTES_MAX)
            })?;
            if let Some(found) = nearest {
                return Ok(found);
            }
            if searched > SEARCHED_BYTES_MAX || first == 0 && end == list.len() {
                return Err(CHANGED.into());
            }
            db.work(1)?;
            reach = 4 * reach.max(1);
        }
    }
}
