//! Pieces: the form in which values of any size leave a node (`DUMP-PIECE`) and enter one (`RESTORE-PIECE`). Backups and imports use them.
//!
//! A piece is a sequence of items. Each item stands for itself, so a piece can be cut between any two of them, and an item that is stored
//! twice does no harm. Only the values of a list need their position: see `Progress`.
//!
//! All items of a piece are of one type. An item begins with its kind. An id is 16 bytes, big-endian. A group is named by the XXH3 hash of
//! its name (u64). Times are milliseconds since 1970 (varint), and 0 means never.
//!
//! - 1, string; 2, value of a list; 3, member of a set: bytes.
//! - 4, field of a hash: name (bytes), value (bytes), deadline.
//! - 5, member of a sorted set: score f64, member (bytes).
//! - 6, counters of a stream: last id, highest deleted id, entries ever added (varint).
//! - 7, entry of a stream: id, then as bytes: each field and value (bytes).
//! - 8, consumer group: last delivered id, name (bytes), entries read plus 1 (varint; 0: unknown).
//! - 9, consumer: group, name (bytes), when it was seen, when it was active.
//! - 10, pending entry: group, id, consumer (bytes), when it was delivered, deliveries (varint).
//! - 11, slice of a string: bytes, their offset (varint), the length of the string (varint). Bytes that no slice has are zero.
//! - 12, Bloom filter: its description (bytes), as `BF.SCANDUMP key 0` gives it. It is the first item of its key.
//! - 13, slice of a Bloom filter: bytes, their offset (varint).
//! - 14, JSON document: its text (bytes).
//! - 15, `IDMP` of a stream: duration in seconds, most ids of a producer, ids ever added, duplicates (varints).
//! - 16, idempotent id: id of its entry, producer (bytes), idempotent id (bytes).
//!
//! An item has at most 66 MiB. A string goes in slices if it has more than 16 MiB, or if holes are more than half of it. The cursor of a
//! string or a filter becomes void when the value is replaced.
//!
//! `DUMP` gives the RDB form. A string with holes is compressed with LZF, and a JSON document has the module type `ReJSON-RL`, version 3. A
//! Bloom filter has the module type `ringkv-BF`, version 1: its description as a string, then the offset (unsigned) and the bytes (string)
//! of each slice.

use crate::rdb::{Plain, PlainStream};
use crate::storage::pieces::{PIECE_BYTES, is_zero};
use crate::streams::stream::Id;
use crate::streams::stream::producers::{Idempotency, Message};
use ringkv_base::checksum::hash64;
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::limits::{ELEMENT_BYTES_MAX, ELEMENT_VALUE_BYTES_MAX, VALUE_BYTES_MAX};
use ringkv_base::record::CollectionType;
use ringkv_base::time::WallMs;

/// How the names begin under which `ringkv restore` and `ringkv import` put pieces together. Such keys are never evicted.
pub const RESTORE_PREFIX: &str = "ringkv-restore:";
pub const IMPORT_PREFIX: &str = "ringkv-import:";
/// Items of one `RESTORE-PIECE`. Each may rewrite a few nodes of a tree, and together they must fit into one write of a cluster.
pub const ITEMS_MAX: usize = 1024;
/// Bytes of one `RESTORE-PIECE`, unless it has a single item.
const BYTES_MAX: usize = 256 * 1024;
/// The longest item: a value with its name, an entry of a stream, or a JSON document.
pub const ITEM_BYTES_MAX: usize = ELEMENT_VALUE_BYTES_MAX + 2 * ELEMENT_BYTES_MAX;
/// An item that is too long for one word is staged in slices of this size.
const STAGED_BYTES: usize = 1024 * 1024;

/// Names a consumer group by a hash, since its name may be long and every pending entry refers to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupHash(pub u64);

impl GroupHash {
    pub fn of(name: &[u8]) -> GroupHash {
        GroupHash(hash64(name))
    }
}

/// A string, a JSON document, or one part of a larger value. Times count from 1970, and a time of 0 means never.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Item<'a> {
    String(&'a [u8]),
    ListValue(&'a [u8]),
    SetMember(&'a [u8]),
    Field { name: &'a [u8], value: &'a [u8], deadline_ms: WallMs },
    Scored { member: &'a [u8], score: f64 },
    Counters { last: Id, max_deleted: Id, added: u64 },
    // The fields and values are encoded as a stream stores them: see `entry_fields`.
    Entry { id: Id, fields: &'a [u8] },
    Group { name: &'a [u8], last: Id, read: Option<u64> },
    Consumer { group: GroupHash, name: &'a [u8], seen_ms: WallMs, active_ms: WallMs },
    Pending { group: GroupHash, id: Id, consumer: &'a [u8], given_ms: WallMs, times: u64 },
    // Some bytes of a string of `len` bytes. Bytes that no slice has are zero.
    Slice { len: u64, offset: u64, bytes: &'a [u8] },
    // The description of a Bloom filter. Its slices follow.
    Filter(&'a [u8]),
    FilterSlice { offset: u64, bytes: &'a [u8] },
    // The text of a document.
    Json(&'a [u8]),
    // The IDMP settings of a stream. They come before its messages, unless they are the defaults.
    Idempotency(Idempotency),
    Message { message: Message<'a>, id: Id },
}

const STRING: u8 = 1;
const LIST_VALUE: u8 = 2;
const SET_MEMBER: u8 = 3;
const FIELD: u8 = 4;
const SCORED: u8 = 5;
const COUNTERS: u8 = 6;
const ENTRY: u8 = 7;
const GROUP: u8 = 8;
const CONSUMER: u8 = 9;
const PENDING: u8 = 10;
const SLICE: u8 = 11;
const FILTER: u8 = 12;
const FILTER_SLICE: u8 = 13;
const JSON: u8 = 14;
const IDEMPOTENCY: u8 = 15;
const MESSAGE: u8 = 16;

pub(super) fn read_id(reader: &mut Reader<'_>) -> Result<Id, Malformed> {
    let both = u128::from_be_bytes(reader.array()?);
    Ok(Id { ms: (both >> 64) as u64, seq: both as u64 })
}

impl<'a> Item<'a> {
    /// The type of key that it belongs to. None: a whole string.
    pub(crate) fn collection(&self) -> Option<CollectionType> {
        match self {
            Item::String(_) => None,
            Item::ListValue(_) => Some(CollectionType::List),
            Item::SetMember(_) => Some(CollectionType::Set),
            Item::Field { .. } => Some(CollectionType::Hash),
            Item::Scored { .. } => Some(CollectionType::SortedSet),
            Item::Slice { .. } => Some(CollectionType::String),
            Item::Filter(_) | Item::FilterSlice { .. } => Some(CollectionType::Bloom),
            Item::Json(_) => Some(CollectionType::Json),
            _ => Some(CollectionType::Stream),
        }
    }

    /// Appends it to a piece. Every item is written as its kind, its parts of fixed length, its byte strings and its varints.
    pub fn put(&self, piece: &mut Vec<u8>) {
        let mut put = |kind: u8, fixed: &[&[u8]], texts: &[&[u8]], numbers: &[u64]| {
            piece.push(kind);
            fixed.iter().for_each(|bytes| piece.extend_from_slice(bytes));
            texts.iter().for_each(|text| put_bytes(piece, text));
            numbers.iter().for_each(|number| put_varint(piece, *number));
        };
        match *self {
            Item::String(text) => put(STRING, &[], &[text], &[]),
            Item::ListValue(value) => put(LIST_VALUE, &[], &[value], &[]),
            Item::SetMember(member) => put(SET_MEMBER, &[], &[member], &[]),
            Item::Field { name, value, deadline_ms } => put(FIELD, &[], &[name, value], &[deadline_ms]),
            Item::Scored { member, score } => put(SCORED, &[&score.to_le_bytes()], &[member], &[]),
            Item::Counters { last, max_deleted, added } => put(COUNTERS, &[&last.bytes(), &max_deleted.bytes()], &[], &[added]),
            Item::Entry { id, fields } => put(ENTRY, &[&id.bytes()], &[fields], &[]),
            Item::Group { name, last, read } => put(GROUP, &[&last.bytes()], &[name], &[read.map_or(0, |read| read.saturating_add(1))]),
            Item::Consumer { group, name, seen_ms, active_ms } => put(CONSUMER, &[&group.0.to_le_bytes()], &[name], &[seen_ms, active_ms]),
            Item::Pending { group, id, consumer, given_ms, times } => {
                put(PENDING, &[&group.0.to_le_bytes(), &id.bytes()], &[consumer], &[given_ms, times]);
            }
            Item::Slice { len, offset, bytes } => put(SLICE, &[], &[bytes], &[offset, len]),
            Item::Filter(description) => put(FILTER, &[], &[description], &[]),
            Item::FilterSlice { offset, bytes } => put(FILTER_SLICE, &[], &[bytes], &[offset]),
            Item::Json(text) => put(JSON, &[], &[text], &[]),
            Item::Idempotency(about) => put(IDEMPOTENCY, &[], &[], &about.numbers()),
            Item::Message { message, id } => put(MESSAGE, &[&id.bytes()], &[message.producer, message.name], &[]),
        }
    }

    /// # Errors
    /// The bytes are no item.
    pub fn read(reader: &mut Reader<'a>) -> Result<Item<'a>, Malformed> {
        Ok(match reader.u8()? {
            STRING => Item::String(reader.bytes()?),
            LIST_VALUE => Item::ListValue(reader.bytes()?),
            SET_MEMBER => Item::SetMember(reader.bytes()?),
            FIELD => Item::Field { name: reader.bytes()?, value: reader.bytes()?, deadline_ms: reader.varint()? },
            SCORED => Item::Scored { score: f64::from_le_bytes(reader.array()?), member: reader.bytes()? },
            COUNTERS => Item::Counters { last: read_id(reader)?, max_deleted: read_id(reader)?, added: reader.varint()? },
            ENTRY => Item::Entry { id: read_id(reader)?, fields: reader.bytes()? },
            GROUP => Item::Group { last: read_id(reader)?, name: reader.bytes()?, read: reader.varint()?.checked_sub(1) },
            CONSUMER => Item::Consumer {
                group: GroupHash(reader.u64()?),
                name: reader.bytes()?,
                seen_ms: reader.varint()?,
                active_ms: reader.varint()?,
            },
            PENDING => Item::Pending {
                group: GroupHash(reader.u64()?),
                id: read_id(reader)?,
                consumer: reader.bytes()?,
                given_ms: reader.varint()?,
                times: reader.varint()?,
            },
            SLICE => Item::Slice { bytes: reader.bytes()?, offset: reader.varint()?, len: reader.varint()? },
            FILTER => Item::Filter(reader.bytes()?),
            FILTER_SLICE => Item::FilterSlice { bytes: reader.bytes()?, offset: reader.varint()? },
            JSON => Item::Json(reader.bytes()?),
            IDEMPOTENCY => Item::Idempotency(Idempotency::read(reader)?),
            MESSAGE => Item::Message { id: read_id(reader)?, message: Message { producer: reader.bytes()?, name: reader.bytes()? } },
            _ => return Err(Malformed("an unknown kind of item")),
        })
    }
}

/// Cuts the bytes of a string from an offset on into slices, each with its offset. Those that are all zero are left out.
pub fn slices(offset: u64, bytes: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    (offset..).step_by(PIECE_BYTES).zip(bytes.chunks(PIECE_BYTES)).filter(|(_, slice)| !is_zero(slice))
}

/// Encodes the fields and values of a stream's entry, for `Item::Entry`.
pub fn entry_fields(words: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut fields = Vec::new();
    words.iter().for_each(|word| put_bytes(&mut fields, word.as_ref()));
    fields
}

/// A whole value as one piece.
pub fn of_plain(value: &Plain) -> Vec<u8> {
    let mut piece = Vec::new();
    match value {
        Plain::String(text) => Item::String(text).put(&mut piece),
        Plain::List(values) => values.iter().for_each(|value| Item::ListValue(value).put(&mut piece)),
        Plain::Set(members) => members.iter().for_each(|member| Item::SetMember(member).put(&mut piece)),
        Plain::Hash(fields) => {
            fields.iter().for_each(|(name, value, at_ms)| Item::Field { name, value, deadline_ms: *at_ms }.put(&mut piece))
        }
        Plain::SortedSet(members) => members.iter().for_each(|(member, score)| Item::Scored { member, score: *score }.put(&mut piece)),
        Plain::Stream(stream) => put_stream(stream, &mut piece),
        Plain::Piece(bytes) => piece.clone_from(bytes),
    }
    piece
}

fn put_stream(stream: &PlainStream, piece: &mut Vec<u8>) {
    for given in &stream.groups {
        let group = GroupHash::of(&given.name);
        Item::Group { name: &given.name, last: given.last, read: given.read }.put(piece);
        for consumer in &given.consumers {
            Item::Consumer { group, name: &consumer.name, seen_ms: consumer.seen_ms, active_ms: consumer.active_ms }.put(piece);
        }
        for &(id, whose, given_ms, times) in &given.pending {
            Item::Pending { group, id, consumer: &given.consumers[whose].name, given_ms, times }.put(piece);
        }
    }
    if let Some(about) = stream.idempotency {
        Item::Idempotency(about).put(piece);
    }
    for (producer, name, id) in &stream.messages {
        Item::Message { message: Message { producer, name }, id: *id }.put(piece);
    }
    Item::Counters { last: stream.last, max_deleted: stream.max_deleted, added: stream.added }.put(piece);
    for (id, words) in &stream.entries {
        Item::Entry { id: *id, fields: &entry_fields(words) }.put(piece);
    }
}

/// The front of a piece: as much as one `RESTORE-PIECE` should carry.
#[derive(Clone, Copy, Debug)]
pub struct Cut<'a> {
    pub bytes: &'a [u8],
    pub items: usize,
    /// Its items without the hash fields that have a deadline.
    lasting: u64,
}

impl<'a> Cut<'a> {
    /// Whether every node takes it as one word of a command.
    pub fn fits_word(&self) -> bool {
        self.bytes.len() <= VALUE_BYTES_MAX
    }

    /// Takes between one and `items_max` items.
    ///
    /// # Errors
    /// The piece is empty or damaged.
    pub fn of(piece: &'a [u8], items_max: usize) -> Result<Cut<'a>, Malformed> {
        let (mut reader, mut cut) = (Reader::new(piece), Cut { bytes: &[], items: 0, lasting: 0 });
        loop {
            let item = Item::read(&mut reader)?;
            let bytes = &piece[..piece.len() - reader.rest().len()];
            if cut.items > 0 && bytes.len() > BYTES_MAX {
                return Ok(cut);
            }
            let is_lasting = !matches!(item, Item::Field { deadline_ms: 1.., .. });
            cut = Cut { bytes, items: cut.items + 1, lasting: cut.lasting + u64::from(is_lasting) };
            if reader.is_empty() || cut.items >= items_max {
                return Ok(cut);
            }
        }
    }
}

/// How much of a value was sent to a node. With it the node notices a key that was lost between two pieces, and a piece that comes twice.
#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    /// None: nothing was sent.
    lasting: Option<u64>,
}

impl Progress {
    /// The commands that send the next cut, in their order. The key expires `ttl_ms` after them.
    ///
    /// A cut that fits no word is first staged in a string, whose name begins with the key. So the key needs a hash tag where slots
    /// matter. The last command deletes that string; send it even if another one fails.
    pub fn commands(&self, key: &[u8], ttl_ms: u64, cut: &Cut<'_>) -> Vec<Vec<Vec<u8>>> {
        if cut.fits_word() {
            return vec![self.command(b"restore-piece", key, ttl_ms, cut.bytes.to_vec())];
        }
        let (staged, len, mut commands) = ([key, b":staged"].concat(), cut.bytes.len() as u64, Vec::new());
        for (bytes, count) in cut.bytes.chunks(STAGED_BYTES).zip(0..) {
            let mut piece = Vec::new();
            Item::Slice { len, offset: count * STAGED_BYTES as u64, bytes }.put(&mut piece);
            commands.push(Progress { lasting: (count > 0).then_some(count) }.command(b"restore-piece", &staged, ttl_ms, piece));
        }
        commands.extend([self.command(b"restore-staged", key, ttl_ms, staged.clone()), vec![b"unlink".to_vec(), staged]]);
        commands
    }

    fn command(&self, name: &[u8], key: &[u8], ttl_ms: u64, piece: Vec<u8>) -> Vec<Vec<u8>> {
        let mut words = vec![name.to_vec(), key.to_vec(), ttl_ms.to_string().into_bytes(), piece];
        if let Some(lasting) = self.lasting {
            words.extend([b"after".to_vec(), lasting.to_string().into_bytes()]);
        }
        words
    }

    pub fn add(&mut self, cut: &Cut<'_>) {
        self.lasting = Some(self.lasting.unwrap_or(0) + cut.lasting);
    }

    /// All that was sent are hash fields with deadlines, so the key may have gone by itself.
    pub fn may_have_expired(&self) -> bool {
        self.lasting == Some(0)
    }
}
