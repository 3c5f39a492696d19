//! Streams as they are stored: entries by their ids in a sorted tree, and groups of readers with what each has read and not acknowledged.
//!
//! A group with many pending entries also stores how many each consumer has, so that no command must walk them all.

mod idle;
pub mod producers;

use crate::db::{CommandError, Db, Done, damaged};
use crate::keys::audit::Audit;
use crate::storage::collection::{body, start_body};
use crate::storage::tree::{Item, Order, OwnedItem, Shape, Tree, is_same};
use idle::time_key;
use producers::Producers;
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint, varint_len};
use ringkv_base::limits::{CHUNK_BYTES, ELEMENT_BYTES_MAX, ELEMENT_VALUE_BYTES_MAX};
use ringkv_base::record::CollectionType;
use ringkv_base::time::WallMs;
use ringkv_wire::number::{parse_i64, put_i64};
use std::collections::BTreeMap;

pub(crate) const ENTRIES: Shape = Shape { order: Order::Sorted, has_second: true };
/// The layout of a stream in which some group has `counts`.
const COUNTS_LAYOUT: u8 = 5;
/// The layout of a stream that has `producers`, or in which some group has `by_time`.
const INDEXES_LAYOUT: u8 = 6;
/// The bits of the byte behind a group, in those two layouts.
const HAS_COUNTS: u8 = 1;
const HAS_INDEX: u8 = 2;
/// What a stream without groups takes, about.
const HEAD_BYTES: usize = 64;
/// Bytes of an id, in the order of the ids.
const ID_BYTES: usize = 16;
/// To decode so many bytes of groups and consumers costs as much as a lookup.
const BYTES_OF_LOOKUP: usize = 256;
/// The largest entry as it is stored. It has room for the longest value and its field's name.
pub const ENTRY_BYTES_MAX: usize = ELEMENT_VALUE_BYTES_MAX + ELEMENT_BYTES_MAX;
pub(crate) const BAD_ID: &str = "ERR Invalid stream ID specified as stream command argument";
pub(crate) const TOO_MANY_NAMES: &str = "ERR the stream has too many groups and consumers";

/// Milliseconds since 1970, and a number among those of the same millisecond.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id {
    pub ms: u64,
    pub seq: u64,
}

impl Id {
    pub const MAX: Id = Id { ms: u64::MAX, seq: u64::MAX };

    /// `1526919030474-55`, or only the milliseconds; then `seq` stands for the rest.
    pub fn parse(text: &[u8], seq: u64) -> Option<Id> {
        match text.iter().position(|byte| *byte == b'-') {
            Some(at) => Some(Id { ms: Id::part(&text[..at])?, seq: Id::part(&text[at + 1..])? }),
            None => Some(Id { ms: Id::part(text)?, seq }),
        }
    }

    /// One of the two numbers of an id, each of which may take all of its 64 bits.
    pub(crate) fn part(text: &[u8]) -> Option<u64> {
        let is_number = text.iter().all(u8::is_ascii_digit);
        std::str::from_utf8(text).ok().filter(|_| is_number)?.parse().ok()
    }

    pub fn text(self) -> String {
        let (Ok(ms), Ok(seq)) = (i64::try_from(self.ms), i64::try_from(self.seq)) else { return format!("{}-{}", self.ms, self.seq) };
        let mut text = Vec::with_capacity(48);
        put_i64(&mut text, ms);
        text.push(b'-');
        put_i64(&mut text, seq);
        String::from_utf8(text).expect("digits")
    }

    pub(crate) fn bytes(self) -> [u8; ID_BYTES] {
        (u128::from(self.ms) << 64 | u128::from(self.seq)).to_be_bytes()
    }

    fn of(bytes: &[u8]) -> Result<Id, CommandError> {
        let both = u128::from_be_bytes(*bytes.first_chunk().ok_or_else(damaged)?);
        Ok(Id { ms: (both >> 64) as u64, seq: both as u64 })
    }

    pub fn next(self) -> Option<Id> {
        match self.seq.checked_add(1) {
            Some(seq) => Some(Id { seq, ..self }),
            None => self.ms.checked_add(1).map(|ms| Id { ms, seq: 0 }),
        }
    }

    pub fn before(self) -> Option<Id> {
        match self.seq.checked_sub(1) {
            Some(seq) => Some(Id { seq, ..self }),
            None => self.ms.checked_sub(1).map(|ms| Id { ms, seq: u64::MAX }),
        }
    }
}

/// What a reader was given and has not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pending {
    pub consumer: Vec<u8>,
    pub given_ms: WallMs,
    pub times: u64,
}

impl Pending {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Pending, CommandError> {
        let mut reader = Reader::new(bytes);
        let mut read = || Ok(Pending { given_ms: reader.varint()?, times: reader.varint()?, consumer: reader.rest().to_vec() });
        read().map_err(|_: Malformed| damaged())
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.given_ms);
        put_varint(&mut out, self.times);
        out.extend_from_slice(&self.consumer);
        out
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Consumer {
    pub name: Vec<u8>,
    /// When it asked last, and when it was given something last.
    pub seen_ms: WallMs,
    pub active_ms: WallMs,
}

/// Readers who share the entries of a stream.
#[derive(Clone, Debug)]
pub(crate) struct Group {
    pub name: Vec<u8>,
    /// What lies behind it was given to nobody yet.
    pub last: Id,
    /// Entries that were given so far; none: nobody knows.
    pub read: Option<u64>,
    pub consumers: Vec<Consumer>,
    /// `Pending` by id. Only `put_pending` and `remove_pending` may change its items.
    pub pending: Tree,
    /// The pending entries of each of `consumers`. `None` if they are not stored.
    counts: Option<Vec<u64>>,
    /// The pending entries by the time of their delivery: see `idle`. It may lack those that were deleted from the stream.
    by_time: Option<Tree>,
}

impl Group {
    pub(crate) fn new(name: &[u8], last: Id, read: Option<u64>) -> Group {
        Group::of(name.to_vec(), (last, read), Vec::new(), Tree::new(ENTRIES))
    }

    pub(crate) fn of(name: Vec<u8>, (last, read): (Id, Option<u64>), consumers: Vec<Consumer>, pending: Tree) -> Group {
        Group { name, last, read, consumers, pending, counts: None, by_time: None }
    }

    pub(crate) fn trees(&self) -> impl Iterator<Item = &Tree> {
        std::iter::once(&self.pending).chain(&self.by_time)
    }

    fn place_of(&self, consumer: &[u8]) -> Option<usize> {
        self.consumers.iter().position(|known| is_same(&known.name, consumer))
    }

    /// The consumer of that name, who is made if need be; true if so.
    pub(crate) fn consumer(&mut self, name: &[u8], now_ms: WallMs) -> (&mut Consumer, bool) {
        let known = self.place_of(name);
        let at = known.unwrap_or_else(|| {
            self.consumers.push(Consumer { name: name.to_vec(), seen_ms: now_ms, active_ms: 0 });
            self.counts.iter_mut().for_each(|counts| counts.push(0));
            self.consumers.len() - 1
        });
        (&mut self.consumers[at], known.is_none())
    }

    /// Removes a consumer with its pending entries, and returns how many those were. `None` if there is no such consumer.
    pub(crate) fn remove_consumer(&mut self, db: &mut Db<'_>, name: &[u8]) -> Result<Option<usize>, CommandError> {
        let Some(at) = self.place_of(name) else { return Ok(None) };
        let (mut theirs, mut quota) = (Vec::new(), db.quota());
        self.each_pending_of(db, Some(name), (Id::default(), Id::MAX), &mut |id, _| {
            theirs.push(id);
            quota.hold(0).map(|()| true)
        })?;
        for id in &theirs {
            self.remove_pending(db, *id)?;
        }
        self.consumers.remove(at);
        self.counts.iter_mut().for_each(|counts| _ = counts.remove(at));
        Ok(Some(theirs.len()))
    }

    /// Gives entries to a consumer, who is made if need be. Another one may have had them.
    pub(crate) fn put_pending(&mut self, db: &mut Db<'_>, ids: &[Id], pending: &Pending) -> Done {
        self.consumer(&pending.consumer, pending.given_ms);
        let bytes = pending.encode();
        self.count(&pending.consumer, ids.len() as i64);
        for id in ids {
            if let Some(had) = self.pending.put(db, &id.bytes(), &bytes)? {
                self.unlist(db, *id, &had)?;
            }
            if let Some(index) = &mut self.by_time {
                index.put(db, &time_key(pending.given_ms, *id), b"")?;
            }
        }
        Ok(())
    }

    /// Returns whether the entry was pending.
    pub(crate) fn remove_pending(&mut self, db: &mut Db<'_>, id: Id) -> Result<bool, CommandError> {
        let Some(had) = self.pending.remove(db, &id.bytes())? else { return Ok(false) };
        if self.counts.is_some() || self.by_time.is_some() {
            self.unlist(db, id, &had)?;
        }
        Ok(true)
    }

    /// Takes a former item of `pending` out of the counts and the index.
    fn unlist(&mut self, db: &mut Db<'_>, id: Id, had: &[u8]) -> Done {
        let had = Pending::decode(had)?;
        self.count(&had.consumer, -1);
        self.by_time.as_mut().map_or(Ok(()), |index| index.remove(db, &time_key(had.given_ms, id)).map(drop))
    }

    fn count(&mut self, consumer: &[u8], more: i64) {
        if let Some(at) = self.counts.as_ref().and_then(|_| self.place_of(consumer))
            && let Some(counts) = &mut self.counts
        {
            counts[at] = counts[at].saturating_add_signed(more);
        }
    }

    /// How many pending entries each of `consumers` has.
    pub(crate) fn counts(&self, db: &mut Db<'_>) -> Result<Vec<u64>, CommandError> {
        if let Some(counts) = &self.counts {
            return Ok(counts.clone());
        }
        let mut counts: BTreeMap<&[u8], u64> = self.consumers.iter().map(|consumer| (&consumer.name[..], 0)).collect();
        self.each_pending(db, Id::default(), &mut |_, pending| {
            counts.get_mut(&pending.consumer[..]).into_iter().for_each(|count| *count += 1);
            Ok(true)
        })?;
        Ok(self.consumers.iter().map(|consumer| counts[&consumer.name[..]]).collect())
    }

    /// The lowest and the highest pending id.
    pub(crate) fn pending_ends(&self, db: &mut Db<'_>) -> Result<Option<(Id, Id)>, CommandError> {
        Ok(id_at(db, &self.pending, 0)?.zip(id_at(db, &self.pending, self.pending.len().saturating_sub(1))?))
    }

    /// Like `each_pending`, up to an id and for one consumer if it is given. It ends when the consumer has no more.
    pub(crate) fn each_pending_of(
        &self,
        db: &mut Db<'_>,
        consumer: Option<&[u8]>,
        (from, to): (Id, Id),
        show: &mut ShowPending<'_>,
    ) -> Done {
        let count = |at: usize| self.counts.as_ref().map_or(u64::MAX, |counts| counts[at]);
        let mut left = consumer.map_or(u64::MAX, |name| self.place_of(name).map_or(0, count));
        if left == 0 {
            return Ok(());
        }
        self.each_pending(db, from, &mut |id, pending| {
            if id > to || consumer.is_some_and(|name| name != pending.consumer) {
                return Ok(id <= to);
            }
            left -= 1;
            Ok(show(id, pending)? && left > 0)
        })
    }

    /// Shows what was not acknowledged, from an id on, until `show` says false.
    pub(crate) fn each_pending(&self, db: &mut Db<'_>, from: Id, show: &mut ShowPending<'_>) -> Done {
        let rank = self.pending.rank(db, &from.bytes())?;
        self.pending.walk(db, rank, false, &mut |item| show(Id::of(item.first)?, Pending::decode(item.second)?))
    }
}

/// The id of the item that has `rank` items before it.
fn id_at(db: &mut Db<'_>, tree: &Tree, rank: u64) -> Result<Option<Id>, CommandError> {
    let mut id = None;
    tree.walk(db, rank, false, &mut |item| {
        id = Some(Id::of(item.first)?);
        Ok(false)
    })?;
    Ok(id)
}

/// A copy of the item that has `rank` items before it.
fn item_at(db: &mut Db<'_>, tree: &Tree, rank: u64) -> Result<Option<OwnedItem>, CommandError> {
    let mut found = None;
    tree.walk(db, rank, false, &mut |item| {
        found = Some((item.first.to_vec(), item.second.to_vec()));
        Ok(false)
    })?;
    Ok(found)
}

fn put_tree(out: &mut Vec<u8>, tree: &Tree) {
    let mut bytes = Vec::with_capacity(HEAD_BYTES);
    tree.encode(&mut bytes);
    put_bytes(out, &bytes);
}

type ShowPending<'a> = dyn FnMut(Id, Pending) -> Result<bool, CommandError> + 'a;
/// Takes an entry; false: that was enough.
type ShowEntry<'a> = dyn FnMut(Id, &[u8]) -> Result<bool, CommandError> + 'a;

#[derive(Clone, Debug)]
pub(crate) struct Stream {
    pub last: Id,
    pub max_deleted: Id,
    /// Entries that it ever got.
    pub added: u64,
    pub entries: Tree,
    pub groups: Vec<Group>,
    /// `None` until IDMP or XCFGSET is used.
    pub producers: Option<Box<Producers>>,
}

impl Stream {
    pub(crate) fn empty() -> Stream {
        Stream {
            last: Id::default(),
            max_deleted: Id::default(),
            added: 0,
            entries: Tree::new(ENTRIES),
            groups: Vec::new(),
            producers: None,
        }
    }

    pub(crate) fn open(db: &mut Db<'_>, key: &[u8]) -> Result<Option<(Stream, WallMs)>, CommandError> {
        let found = db.collection(key, CollectionType::Stream)?;
        let Some((bytes, deadline_ms)) = found else {
            return if db.is_feed(key) { Err(super::FEED_IS_READ_ONLY.into()) } else { Ok(None) };
        };
        db.work((bytes.len() / BYTES_OF_LOOKUP) as u32)?;
        Ok(Some((Stream::decode(&bytes)?, deadline_ms)))
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Stream, CommandError> {
        let (has_flags, mut reader) = match bytes {
            [COUNTS_LAYOUT | INDEXES_LAYOUT, rest @ ..] => (true, Reader::new(rest)),
            _ => (false, body(bytes)?),
        };
        let wrong = |_: Malformed| damaged();
        let last = Id::of(reader.take(ID_BYTES).map_err(wrong)?)?;
        let max_deleted = Id::of(reader.take(ID_BYTES).map_err(wrong)?)?;
        let added = reader.varint().map_err(wrong)?;
        let entries = Tree::decode(ENTRIES, reader.bytes().map_err(wrong)?)?;
        let has_producers = bytes[0] == INDEXES_LAYOUT && reader.u8().map_err(wrong)? != 0;
        let producers = has_producers.then(|| Producers::decode(&mut reader).map(Box::new)).transpose()?;
        let mut groups = Vec::new();
        while !reader.is_empty() {
            let name = reader.bytes().map_err(wrong)?.to_vec();
            let last = Id::of(reader.take(ID_BYTES).map_err(wrong)?)?;
            let read = reader.varint().map_err(wrong)?.checked_sub(1);
            let mut consumers = Vec::new();
            for _ in 0..reader.varint().map_err(wrong)? {
                let mut next = || Ok(Consumer { name: reader.bytes()?.to_vec(), seen_ms: reader.varint()?, active_ms: reader.varint()? });
                consumers.push(next().map_err(wrong)?);
            }
            let pending = Tree::decode(ENTRIES, reader.bytes().map_err(wrong)?)?;
            let flags = if has_flags { reader.u8().map_err(wrong)? } else { 0 };
            let (is_counted, is_indexed) = (flags & HAS_COUNTS != 0, flags & HAS_INDEX != 0);
            let counts = is_counted.then(|| consumers.iter().map(|_| reader.varint()).collect()).transpose().map_err(wrong)?;
            let by_time = is_indexed.then(|| Tree::decode(ENTRIES, reader.bytes().map_err(wrong)?)).transpose()?;
            groups.push(Group { name, last, read, consumers, pending, counts, by_time });
        }
        Ok(Stream { last, max_deleted, added, entries, groups, producers })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let has_indexes = self.producers.is_some() || self.groups.iter().any(|group| group.by_time.is_some());
        let has_flags = has_indexes || self.groups.iter().any(|group| group.counts.is_some());
        let mut out = if has_flags { vec![if has_indexes { INDEXES_LAYOUT } else { COUNTS_LAYOUT }] } else { start_body(self.trees()) };
        out.reserve(HEAD_BYTES);
        out.extend_from_slice(&self.last.bytes());
        out.extend_from_slice(&self.max_deleted.bytes());
        put_varint(&mut out, self.added);
        put_tree(&mut out, &self.entries);
        out.extend(has_indexes.then_some(u8::from(self.producers.is_some())));
        if let Some(producers) = &self.producers {
            producers.encode(&mut out);
        }
        for group in &self.groups {
            put_bytes(&mut out, &group.name);
            out.extend_from_slice(&group.last.bytes());
            put_varint(&mut out, group.read.map_or(0, |read| read.saturating_add(1)));
            put_varint(&mut out, group.consumers.len() as u64);
            for consumer in &group.consumers {
                put_bytes(&mut out, &consumer.name);
                put_varint(&mut out, consumer.seen_ms);
                put_varint(&mut out, consumer.active_ms);
            }
            put_tree(&mut out, &group.pending);
            let flags = group.counts.as_ref().map_or(0, |_| HAS_COUNTS) | group.by_time.as_ref().map_or(0, |_| HAS_INDEX);
            out.extend(has_flags.then_some(flags));
            group.counts.iter().flatten().for_each(|count| put_varint(&mut out, *count));
            if let Some(index) = &group.by_time {
                put_tree(&mut out, index);
            }
        }
        out
    }

    /// All trees of it.
    pub(crate) fn trees(&self) -> impl Iterator<Item = &Tree> {
        let of_producers = self.producers.iter().flat_map(|producers| producers.trees());
        std::iter::once(&self.entries).chain(self.groups.iter().flat_map(Group::trees)).chain(of_producers)
    }

    pub(crate) fn trees_mut(&mut self) -> impl Iterator<Item = &mut Tree> {
        let of_groups = self.groups.iter_mut().flat_map(|group| std::iter::once(&mut group.pending).chain(&mut group.by_time));
        let of_producers = self.producers.iter_mut().flat_map(|producers| producers.trees_mut());
        std::iter::once(&mut self.entries).chain(of_groups).chain(of_producers)
    }

    /// Its `producers`, which are made if need be.
    pub(crate) fn producers_mut(&mut self) -> &mut Producers {
        self.producers.get_or_insert_with(|| Box::new(Producers::new()))
    }

    /// # Errors
    /// Its groups do not fit into the key's cell.
    pub(crate) fn save(&mut self, db: &mut Db<'_>, key: &[u8], deadline_ms: WallMs) -> Result<(), CommandError> {
        self.groups.iter_mut().for_each(|group| group.drop_needless_index(db));
        let mut bytes = self.encode();
        // The counts must not make the head too large.
        if bytes.len() <= CHUNK_BYTES / 2 && self.begin_counts(db)? {
            bytes = self.encode();
        }
        if bytes.len() > CHUNK_BYTES {
            return Err(TOO_MANY_NAMES.into());
        }
        db.save(key, CollectionType::Stream, bytes, deadline_ms)
    }

    /// See `Audit`. Returns the corrected head.
    pub(crate) fn audit(mut self, db: &mut Db<'_>, audit: &mut Audit) -> Result<Vec<u8>, CommandError> {
        let (counted, mut highest) = (self.entries.len(), self.last);
        self.entries.audit(db, audit, "entries", &mut |item| Id::of(item.first).map(|id| highest = highest.max(id)))?;
        if std::mem::replace(&mut self.last, highest) < highest {
            audit.found("an entry lies behind its last id");
        }
        self.added = self.added.saturating_add(self.entries.len().saturating_sub(counted));
        for group in &mut self.groups {
            let mut found: BTreeMap<Vec<u8>, u64> = BTreeMap::new();
            group.pending.audit(db, audit, "pending entries", &mut |item| {
                *found.entry(Pending::decode(item.second)?.consumer).or_default() += 1;
                Ok(())
            })?;
            for name in found.keys() {
                if group.consumer(name, db.now_ms).1 {
                    audit.found("a pending entry has an unknown consumer");
                }
            }
            for (count, consumer) in group.counts.iter_mut().flatten().zip(&group.consumers) {
                audit.recount("pending entries of a consumer", count, found.get(&consumer.name).copied().unwrap_or(0));
            }
        }
        let of_producers = self.producers.iter_mut().flat_map(|producers| producers.trees_mut());
        for index in self.groups.iter_mut().flat_map(|group| &mut group.by_time).chain(of_producers) {
            index.audit(db, audit, "items of an index", &mut |_| Ok(()))?;
        }
        Ok(self.encode())
    }

    /// Counts the pending entries of each group that has many and no counts. Returns whether there was such a group.
    fn begin_counts(&mut self, db: &mut Db<'_>) -> Result<bool, CommandError> {
        let mut has_begun = false;
        for group in self.groups.iter_mut().filter(|group| group.counts.is_none() && group.pending.root().is_some()) {
            (group.counts, has_begun) = (Some(group.counts(db)?), true);
        }
        Ok(has_begun)
    }

    pub(crate) fn group(&mut self, name: &[u8]) -> Option<&mut Group> {
        self.groups.iter_mut().find(|group| group.name == name)
    }

    pub(crate) fn first(&self, db: &mut Db<'_>) -> Result<Option<Id>, CommandError> {
        self.id_at(db, 0)
    }

    /// The id of the entry that has `rank` entries before it.
    pub(crate) fn id_at(&self, db: &mut Db<'_>, rank: u64) -> Result<Option<Id>, CommandError> {
        id_at(db, &self.entries, rank)
    }

    /// True if an entry at `id` or behind it was deleted: what lies there cannot be counted.
    pub(crate) fn has_gap_from(&self, id: Id) -> bool {
        !self.entries.is_empty() && self.max_deleted != Id::default() && id <= self.max_deleted
    }

    /// Entries that were ever added up to `id`, itself included; none: deleted ones hide that.
    pub(crate) fn count_to(&self, db: &mut Db<'_>, id: Id) -> Result<Option<u64>, CommandError> {
        if id < self.last && self.has_gap_from(id) && self.first(db)?.is_none_or(|first| first <= self.max_deleted) {
            return Ok(None);
        }
        let behind = id.next().map_or(Ok(self.entries.len()), |next| self.entries.rank(db, &next.bytes()))?;
        Ok(Some(self.added.saturating_sub(self.entries.len() - behind)))
    }

    /// Entries that a group has not been given yet; none: deleted ones hide that.
    ///
    /// As in Redis it is negative where XGROUP SETID named more entries than there ever were.
    pub(crate) fn unread(&self, db: &mut Db<'_>, group: &Group) -> Result<Option<i64>, CommandError> {
        let read = match group.read {
            Some(read) if !self.has_gap_from(group.last) => Some(read),
            _ => self.count_to(db, group.last)?,
        };
        Ok(read.map(|read| (self.added as i64).saturating_sub(read as i64)))
    }

    /// Shows entries between two ids, both included, until `show` says false.
    pub(crate) fn each(&self, db: &mut Db<'_>, (from, to): (Id, Id), is_back: bool, show: &mut ShowEntry<'_>) -> Result<(), CommandError> {
        let start = if is_back {
            let behind = to.next().map_or(Ok(self.entries.len()), |next| self.entries.rank(db, &next.bytes()))?;
            let Some(start) = behind.checked_sub(1) else { return Ok(()) };
            start
        } else {
            self.entries.rank(db, &from.bytes())?
        };
        self.entries.walk(db, start, is_back, &mut |item: &Item<'_>| {
            let id = Id::of(item.first)?;
            Ok((from..=to).contains(&id) && show(id, item.second)?)
        })
    }
}

/// Encodes the fields and values of an entry.
///
/// # Errors
/// They are too large.
pub(crate) fn entry_of<'w, W: Iterator<Item = &'w [u8]>>(words: impl Fn() -> W) -> Result<Vec<u8>, CommandError> {
    let bytes: usize = words().map(|word| varint_len(word.len() as u64) + word.len()).sum();
    if bytes > ENTRY_BYTES_MAX {
        return Err(format!("ERR an entry of a stream has at most {ENTRY_BYTES_MAX} bytes").into());
    }
    let mut entry = Vec::with_capacity(bytes);
    words().for_each(|word| put_bytes(&mut entry, word));
    Ok(entry)
}

/// Fields and values of an entry, as it is stored.
pub(crate) fn fields_of(mut entry: &[u8]) -> Result<Vec<&[u8]>, CommandError> {
    let mut words = Vec::new();
    while !entry.is_empty() {
        let mut reader = Reader::new(entry);
        words.push(reader.bytes().map_err(|_| damaged())?);
        entry = reader.rest();
    }
    Ok(words)
}

/// A whole number that is not negative.
pub fn number(text: &[u8]) -> Option<u64> {
    parse_i64(text).and_then(|number| u64::try_from(number).ok())
}
