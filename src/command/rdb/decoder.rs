//! Reads a value in any of Redis's forms, element by element. RESTORE reads from its payload, and `ringkv import` from a file or a socket.
//!
//! The decoder holds one element or one packed row at a time, and the pending entries of one consumer group. So a value of any size takes
//! bounded memory.

use super::module::ModuleType;
use super::{HAS_SAME_FIELDS, HASH, IS_DELETED, LIST, MODULE_VALUE, SET, SORTED_SET, STREAM, STRING, TIMED_HASH, UNKNOWN, VALKEY_VERSION};
use crate::migrate::piece::{GroupHash, ITEM_BYTES_MAX, Item};
use crate::rdb::packed::{Words, expanded, intset, listpack, number, signed, ziplist};
use crate::streams::stream::Id;
use crate::streams::stream::producers::{Idempotency, Message};
use ringkv_base::codec::{Malformed, put_bytes};
use ringkv_base::limits::{FIELD_DEADLINE_MS_MAX, STRING_BYTES_MAX, VALUE_BYTES_MAX};
use ringkv_base::time::WallMs;
use ringkv_wire::number::{parse_f64, parse_i64};
use std::borrow::Cow;

/// The form of streams in Redis 5 and 6.
pub(super) const OLD_STREAM: u8 = 15;
/// A longer element or packed row is passed over. No node would take it.
pub const TEXT_BYTES_MAX: usize = ITEM_BYTES_MAX;
/// Pending entries of one group. They take 40 bytes each until their consumers are known.
pub const PENDING_MAX: usize = 1 << 21;
/// The first byte of a value names no form that is known here.
pub const UNKNOWN_TYPE: Malformed = Malformed("an unknown type");
const NO_SCORE: Malformed = Malformed("a score is no number");

type Decoded = Result<(), Malformed>;

/// Takes the items of a value. An error ends the decoding.
pub type Sink<'s> = dyn FnMut(Item<'_>) -> Decoded + 's;

/// Where the bytes come from. Each method fails if there are too few.
pub trait Input<'a> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed>;

    /// `len` is at most `TEXT_BYTES_MAX`.
    fn take(&mut self, len: usize) -> Result<Cow<'a, [u8]>, Malformed>;

    fn skip(&mut self, len: u64) -> Decoded;

    /// Called before each element, so that other work can run. An error ends the decoding.
    fn pause(&mut self) -> Decoded {
        Ok(())
    }
}

/// A part of a value that was passed over, because no node would take it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Excess {
    /// A string or packed row of so many bytes.
    Text(u64),
    /// A group with so many pending entries.
    Pending(u64),
    /// A value of another module.
    Module(ModuleType),
    /// A JSON document in a binary form that cannot be read.
    Json(Malformed),
}

/// What stands before the bytes of a string.
#[derive(Clone, Copy)]
pub(super) struct TextHead {
    pub len: u64,
    /// `None`: it is not compressed.
    pub packed_len: Option<u64>,
}

/// Call `value` for each value, and then look at `excess`. The other public methods read what a file has between its values.
pub struct Decoder<I> {
    pub input: I,
    /// Set if something was passed over. The items of that value are incomplete then, but the input stands at its end.
    pub excess: Option<Excess>,
    /// Bytes that compressed strings may still expand to.
    pub(super) room: u64,
    is_of_valkey: bool,
}

/// A pending entry of a group, until the consumer that has it is read.
struct Pending {
    id: Id,
    given_ms: WallMs,
    times: u64,
    has_consumer: bool,
}

type Unpack = fn(&[u8]) -> Result<Words<'_>, Malformed>;

/// What the words of a packed row are.
#[derive(Clone, Copy)]
enum Row {
    List,
    Set,
    SortedSet,
    Hash,
    /// A hash with a deadline behind each value.
    TimedHash,
}

impl Row {
    fn words(self) -> usize {
        match self {
            Row::List | Row::Set => 1,
            Row::SortedSet | Row::Hash => 2,
            Row::TimedHash => 3,
        }
    }

    fn item<'w>(self, words: &'w [Cow<'_, [u8]>]) -> Result<Item<'w>, Malformed> {
        Ok(match self {
            Row::List => Item::ListValue(&words[0]),
            Row::Set => Item::SetMember(&words[0]),
            Row::SortedSet => Item::Scored { member: &words[0], score: checked_score(parse_f64(&words[1]))? },
            Row::Hash => Item::Field { name: &words[0], value: &words[1], deadline_ms: 0 },
            Row::TimedHash => {
                let at_ms = parse_i64(&words[2]).ok_or(Malformed("a deadline is no number"))?;
                Item::Field { name: &words[0], value: &words[1], deadline_ms: deadline(at_ms as u64)? }
            }
        })
    }
}

fn deadline(at_ms: u64) -> Result<WallMs, Malformed> {
    if at_ms <= FIELD_DEADLINE_MS_MAX { Ok(at_ms) } else { Err(Malformed("a deadline lies too far ahead")) }
}

fn checked_score(score: Option<f64>) -> Result<f64, Malformed> {
    score.filter(|score| !score.is_nan()).ok_or(NO_SCORE)
}

fn id_of(bytes: [u8; 16]) -> Id {
    let both = u128::from_be_bytes(bytes);
    Id { ms: (both >> 64) as u64, seq: both as u64 }
}

impl<'a, I: Input<'a>> Decoder<I> {
    /// `version` is that of the file or payload.
    pub fn new(input: I, version: u16) -> Decoder<I> {
        Decoder { input, excess: None, room: u64::MAX, is_of_valkey: version >= VALKEY_VERSION }
    }

    /// Reads a value whose first byte was `form`. An empty collection has no items.
    ///
    /// A string above `VALUE_BYTES_MAX` gives slices.
    ///
    /// A stream gives its entries, its counters, and then its groups. Each consumer comes after its group and before its pending entries.
    ///
    /// # Errors
    /// The value is damaged or of an `UNKNOWN_TYPE`; those of the input and of the sink.
    pub fn value(&mut self, form: u8, sink: &mut Sink<'_>) -> Decoded {
        match form {
            STRING => match self.text_head()? {
                Ok(head) if head.len > VALUE_BYTES_MAX as u64 && head.len <= STRING_BYTES_MAX as u64 => self.long_string(head, sink),
                head => sink(Item::String(&self.text_behind(head)?)),
            },
            LIST => self.many(|this| sink(Item::ListValue(&this.text()?))),
            SET => self.many(|this| sink(Item::SetMember(&this.text()?))),
            3 => self.many(|this| sink(Item::Scored { member: &this.text()?, score: this.old_score()? })),
            HASH => self.many(|this| sink(Item::Field { name: &this.text()?, value: &this.text()?, deadline_ms: 0 })),
            SORTED_SET => self.many(|this| sink(Item::Scored { member: &this.text()?, score: this.score()? })),
            MODULE_VALUE => self.module_value(sink),
            10 => self.row(ziplist, Row::List, sink),
            11 => self.row(intset, Row::Set, sink),
            12 => self.row(ziplist, Row::SortedSet, sink),
            13 => self.row(ziplist, Row::Hash, sink),
            14 => self.many(|this| this.row(ziplist, Row::List, sink)),
            OLD_STREAM => self.stream(1, sink),
            16 => self.row(listpack, Row::Hash, sink),
            17 => self.row(listpack, Row::SortedSet, sink),
            18 => self.many(|this| this.part_of_list(sink)),
            STREAM => self.stream(2, sink),
            20 => self.row(listpack, Row::Set, sink),
            21 => self.stream(3, sink),
            22 if self.is_of_valkey => self.many(|this| {
                let (name, value, at_ms) = (this.text()?, this.text()?, this.u64()?);
                sink(Item::Field { name: &name, value: &value, deadline_ms: if at_ms == UNKNOWN { 0 } else { deadline(at_ms)? } })
            }),
            // The release candidates of Redis 7.4 wrote 22 and 23.
            22 => self.timed_hash(1, sink),
            23 if !self.is_of_valkey => self.row(listpack, Row::TimedHash, sink),
            TIMED_HASH if !self.is_of_valkey => {
                let first_ms = self.u64()?;
                self.timed_hash(first_ms, sink)
            }
            25 => {
                self.u64()?;
                self.row(listpack, Row::TimedHash, sink)
            }
            super::IDMP_STREAM => self.stream(4, sink),
            27 => self.stream(5, sink),
            _ => Err(UNKNOWN_TYPE),
        }
    }

    pub fn u8(&mut self) -> Result<u8, Malformed> {
        self.input.array().map(u8::from_le_bytes)
    }

    /// Eight bytes, the lowest first.
    pub fn u64(&mut self) -> Result<u64, Malformed> {
        self.input.array().map(u64::from_le_bytes)
    }

    /// A length, or else the special form in which a string is written.
    fn head(&mut self) -> Result<Result<u64, u8>, Malformed> {
        let first = self.u8()?;
        Ok(match (first >> 6, first) {
            (0, _) => Ok(u64::from(first)),
            (1, _) => Ok(u64::from(first & 0x3F) << 8 | u64::from(self.u8()?)),
            (2, 0x80) => Ok(u64::from(u32::from_be_bytes(self.input.array()?))),
            (2, 0x81) => Ok(u64::from_be_bytes(self.input.array()?)),
            (3, _) => Err(first & 0x3F),
            _ => return Err(Malformed("an unknown length")),
        })
    }

    /// A length, a count or another number of one to nine bytes.
    pub fn number(&mut self) -> Result<u64, Malformed> {
        self.head()?.map_err(|_| Malformed("a string in place of a length"))
    }

    /// A string in any form. One above `TEXT_BYTES_MAX` sets `excess` and is given as empty.
    pub fn text(&mut self) -> Result<Cow<'a, [u8]>, Malformed> {
        let head = self.text_head()?;
        self.text_behind(head)
    }

    /// The inner error is the size of a number that stands for the string.
    fn text_head(&mut self) -> Result<Result<TextHead, usize>, Malformed> {
        match self.head()? {
            Ok(len) => Ok(Ok(TextHead { len, packed_len: None })),
            Err(form @ 0..=2) => Ok(Err(1 << form)),
            Err(3) => Ok(Ok(TextHead { packed_len: Some(self.number()?), len: self.number()? })),
            Err(_) => Err(Malformed("an unknown form of a string")),
        }
    }

    fn text_behind(&mut self, head: Result<TextHead, usize>) -> Result<Cow<'a, [u8]>, Malformed> {
        match head {
            Ok(TextHead { len, packed_len: None }) if len > TEXT_BYTES_MAX as u64 => self.pass_over(len, len),
            Ok(TextHead { len, packed_len: None }) => self.input.take(len as usize),
            Ok(TextHead { len, packed_len: Some(packed) }) => {
                self.room = self.room.checked_sub(len).ok_or(Malformed("too long"))?;
                if packed.max(len) > TEXT_BYTES_MAX as u64 {
                    return self.pass_over(packed, len);
                }
                Ok(expanded(&self.input.take(packed as usize)?, len as usize)?.into())
            }
            Err(size) => Ok(number(signed(&self.input.take(size)?))),
        }
    }

    fn pass_over(&mut self, stored_bytes: u64, len: u64) -> Result<Cow<'a, [u8]>, Malformed> {
        self.input.skip(stored_bytes)?;
        self.excess.get_or_insert(Excess::Text(len));
        Ok(Cow::Borrowed(&[]))
    }

    /// Reads a count, and calls `next` so often. Each call must take a byte at least, so a wrong count ends with the input.
    pub fn many(&mut self, mut next: impl FnMut(&mut Self) -> Decoded) -> Decoded {
        for _ in 0..self.number()? {
            self.input.pause()?;
            next(self)?;
        }
        Ok(())
    }

    fn row(&mut self, unpack: Unpack, row: Row, sink: &mut Sink<'_>) -> Decoded {
        let packed = self.text()?;
        if self.excess.is_some() {
            return Ok(());
        }
        let words = unpack(&packed)?;
        if !words.len().is_multiple_of(row.words()) {
            return Err(Malformed("a field without a value"));
        }
        for element in words.chunks_exact(row.words()) {
            self.input.pause()?;
            sink(row.item(element)?)?;
        }
        Ok(())
    }

    /// One long value, or a listpack of some.
    fn part_of_list(&mut self, sink: &mut Sink<'_>) -> Decoded {
        match self.number()? {
            1 => sink(Item::ListValue(&self.text()?)),
            2 => self.row(listpack, Row::List, sink),
            _ => Err(Malformed("an unknown part of a list")),
        }
    }

    /// A deadline stands before its field. 1 stands for `first_ms`, and 0 for none.
    fn timed_hash(&mut self, first_ms: WallMs, sink: &mut Sink<'_>) -> Decoded {
        self.many(|this| {
            let deadline_ms = match this.number()? {
                0 => 0,
                after_ms => deadline(first_ms.saturating_sub(1).saturating_add(after_ms))?,
            };
            sink(Item::Field { name: &this.text()?, value: &this.text()?, deadline_ms })
        })
    }

    fn score(&mut self) -> Result<f64, Malformed> {
        checked_score(Some(f64::from_le_bytes(self.input.array()?)))
    }

    /// Digits behind their length. Three lengths stand for scores without digits.
    fn old_score(&mut self) -> Result<f64, Malformed> {
        match self.u8()? {
            253 => Err(NO_SCORE),
            254 => Ok(f64::INFINITY),
            255 => Ok(f64::NEG_INFINITY),
            len => checked_score(parse_f64(&self.input.take(usize::from(len))?)),
        }
    }

    fn id(&mut self) -> Result<Id, Malformed> {
        Ok(Id { ms: self.number()?, seq: self.number()? })
    }

    /// `form`: 1 to 5, each with more than the one before.
    fn stream(&mut self, form: u8, sink: &mut Sink<'_>) -> Decoded {
        const NO_ORDER: Malformed = Malformed("ids without order");
        let (mut first, mut top) = (None, None);
        self.many(|this| {
            this.entries(&mut |id, fields| {
                if top.replace(id) >= Some(id) {
                    return Err(NO_ORDER);
                }
                first.get_or_insert(id);
                sink(Item::Entry { id, fields })
            })
        })?;
        let (len, last) = (self.number()?, self.id()?);
        if top > Some(last) {
            return Err(NO_ORDER);
        }
        let (mut max_deleted, mut added) = (Id::default(), len);
        if form >= 2 {
            self.id()?;
            (max_deleted, added) = (self.id()?, self.number()?);
        }
        sink(Item::Counters { last, max_deleted, added })?;
        self.many(|this| {
            let (name, last) = (this.text()?, this.id()?);
            // The oldest form does not count what was read. As in Redis, that is known only at the ends of the stream.
            let read = match form {
                2.. => Some(this.number()?).filter(|read| *read != UNKNOWN),
                _ if Some(last) >= top => Some(len),
                _ if Some(last) <= first => Some(u64::from(Some(last) == first)),
                _ => None,
            };
            sink(Item::Group { name: &name, last, read })?;
            this.consumers(form, GroupHash::of(&name), sink)
        })?;
        if form >= 4 { self.producers(sink) } else { Ok(()) }
    }

    /// One row of entries. Their ids count from the row's own, and the row names the fields that most of them have.
    fn entries(&mut self, show: &mut dyn FnMut(Id, &[u8]) -> Decoded) -> Decoded {
        let (first, row) = (self.text()?, self.text()?);
        if self.excess.is_some() {
            return Ok(());
        }
        let first = id_of(*first.first_chunk().ok_or(Malformed("no id"))?);
        let mut words = listpack(&row)?.into_iter();
        let mut next = || words.next().ok_or(Malformed("an entry without its end"));
        let whole = |word: Cow<'_, [u8]>| parse_i64(&word).ok_or(Malformed("no number"));
        let all = whole(next()?)?.checked_add(whole(next()?)?).ok_or(Malformed("too many entries"))?;
        let names: Words<'_> = (0..whole(next()?)?).map(|_| next()).collect::<Result<_, _>>()?;
        next()?;
        let mut fields = Vec::new();
        for _ in 0..all {
            self.input.pause()?;
            let (flags, ms, seq) = (whole(next()?)?, whole(next()?)?, whole(next()?)?);
            let is_live = flags & IS_DELETED == 0;
            fields.clear();
            let mut put = |name: &[u8], value: &[u8]| {
                if is_live {
                    put_bytes(&mut fields, name);
                    put_bytes(&mut fields, value);
                }
            };
            if flags & HAS_SAME_FIELDS != 0 {
                for name in &names {
                    put(name, &next()?);
                }
            } else {
                for _ in 0..whole(next()?)? {
                    put(&next()?, &next()?);
                }
            }
            next()?;
            if is_live {
                show(Id { ms: first.ms.wrapping_add(ms as u64), seq: first.seq.wrapping_add(seq as u64) }, &fields)?;
            }
        }
        Ok(())
    }

    /// The pending entries of a group, and then its consumers, each with the ids of those that it has.
    fn consumers(&mut self, form: u8, group: GroupHash, sink: &mut Sink<'_>) -> Decoded {
        let (count, mut pending) = (self.number()?, Vec::new());
        if count > PENDING_MAX as u64 {
            self.excess.get_or_insert(Excess::Pending(count));
        }
        for _ in 0..count {
            self.input.pause()?;
            let entry = Pending { id: id_of(self.input.array()?), given_ms: self.u64()?, times: self.number()?, has_consumer: false };
            pending.extend(self.excess.is_none().then_some(entry));
        }
        pending.sort_unstable_by_key(|entry| entry.id);
        let mut give = |this: &mut Self, consumer: &[u8], sink: &mut Sink<'_>| {
            let id = id_of(this.input.array()?);
            if this.excess.is_some() {
                return Ok(());
            }
            let at = pending.binary_search_by_key(&id, |entry| entry.id).map_err(|_| Malformed("an entry that nobody was given"))?;
            let Pending { given_ms, times, has_consumer, .. } = &mut pending[at];
            if std::mem::replace(has_consumer, true) {
                return Err(Malformed("an entry that is pending twice"));
            }
            sink(Item::Pending { group, id, consumer, given_ms: *given_ms, times: *times })
        };
        let mut has_nameless = false;
        self.many(|this| {
            let (name, seen_ms) = (this.text()?, this.u64()?);
            let active_ms = if form >= 3 { Some(this.u64()?).filter(|time| *time != UNKNOWN).unwrap_or(0) } else { seen_ms };
            has_nameless |= name.is_empty();
            sink(Item::Consumer { group, name: &name, seen_ms, active_ms })?;
            this.many(|this| give(this, &name, sink))
        })?;
        if form >= 5 {
            // Entries that were given back belong to a consumer without a name, from whom others claim them.
            self.many(|this| {
                if !std::mem::replace(&mut has_nameless, true) {
                    sink(Item::Consumer { group, name: b"", seen_ms: 0, active_ms: 0 })?;
                }
                give(this, b"", sink)
            })?;
        }
        let is_whole = self.excess.is_some() || pending.iter().all(|entry| entry.has_consumer);
        if is_whole { Ok(()) } else { Err(Malformed("an entry without its reader")) }
    }

    /// What a stream remembers of its producers. One that has never used IDMP gives no items.
    fn producers(&mut self, sink: &mut Sink<'_>) -> Decoded {
        let settings = Idempotency { duration_s: self.number()?, messages_max: self.number()?, ..Idempotency::default() }.checked()?;
        if settings != Idempotency::default() {
            sink(Item::Idempotency(settings))?;
        }
        self.many(|this| {
            let producer = this.text()?;
            this.many(|this| sink(Item::Message { message: Message { producer: &producer, name: &this.text()? }, id: this.id()? }))
        })?;
        let counted = Idempotency { added: self.number()?, duplicates: self.number()?, ..settings };
        if counted == settings { Ok(()) } else { sink(Item::Idempotency(counted)) }
    }
}
