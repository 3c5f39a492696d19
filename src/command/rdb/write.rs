//! Writes a value in the RDB format, element by element, so that its size does not matter. DUMP and snapshot files (`snapshot`) use it.
//!
//! It writes the plain forms, which every version can read, and streams as Redis 7.0 has them. A hash whose fields expire has no form
//! that all servers read: see `FieldDeadlines`. A stream that uses IDMP has the form of Redis 8.6.

use super::{
    HASH, IDMP_STREAM, IDMP_STREAM_VERSION, LIST, MODULE_VALUE, SET, SORTED_SET, STREAM, STREAM_VERSION, STRING, TIMED_HASH,
    TIMED_HASH_VERSION, UNKNOWN, VALKEY_VERSION, VERSION,
};
use super::{long_string, module, put_id, put_len, put_text, with_foot};
use crate::bloom::Filter;
use crate::db::{CommandError, Content, Db, Done, Stored, damaged};
use crate::rdb::packed::Listpack;
use crate::storage::collection::{List, Members, SCORE_BYTES, SortedSet};
use crate::streams::stream::producers::Producers;
use crate::streams::stream::{Consumer, Group, Id, Stream, fields_of};
use crate::strings::long_strings::pieces_of;
use ringkv_base::record::CollectionType;
use ringkv_base::time::WallMs;
use std::collections::HashMap;

const VALKEY_TIMED_HASH: u8 = 22;
/// Stands before a key of a file that has a deadline.
const DEADLINE_MS: u8 = 252;
/// The entries of a stream are written in rows of about this size, as in Redis.
const ROW_ENTRIES_MAX: u64 = 100;
const ROW_BYTES_MAX: usize = 4096;
/// A long value is passed to a sink in parts of this size.
const DRAINED_BYTES: usize = 32 * 1024;
/// Fields that are read together from a hash with deadlines.
const FIELDS_AT_ONCE: u64 = 16;
/// One pass through a group's pending entries collects at most this many ids for their consumers: 16 MiB.
const PENDING_AT_ONCE: u64 = if cfg!(test) { 4 } else { 1 << 20 };

/// How the deadlines of hash fields are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FieldDeadlines {
    /// As Redis 7.4 and later read them.
    #[default]
    Redis,
    /// As Valkey 9 and later read them.
    Valkey,
    /// The fields are written without their deadlines.
    Drop,
}

impl FieldDeadlines {
    pub fn of(name: &[u8]) -> Option<FieldDeadlines> {
        match &name.to_ascii_lowercase()[..] {
            b"redis" => Some(FieldDeadlines::Redis),
            b"valkey" => Some(FieldDeadlines::Valkey),
            b"drop" => Some(FieldDeadlines::Drop),
            _ => None,
        }
    }

    /// The first version of the format that has this form.
    pub(super) fn version(self) -> u16 {
        match self {
            FieldDeadlines::Redis => TIMED_HASH_VERSION,
            FieldDeadlines::Valkey => VALKEY_VERSION,
            FieldDeadlines::Drop => VERSION,
        }
    }
}

/// Takes the bytes of values.
pub trait Sink {
    fn bytes(&mut self) -> &mut Vec<u8>;

    /// Called once for each element of a collection, with its size and the number of strings that a reader must keep for it.
    ///
    /// # Errors
    /// The value is too large.
    fn count(&mut self, _bytes: usize, _strings: usize) -> Done {
        Ok(())
    }

    /// Called after bytes were added. The sink may take them away, and suspend the writer.
    ///
    /// # Errors
    /// Nobody wants the rest.
    fn drain(&mut self) -> Done {
        Ok(())
    }

    /// Adds any number of bytes, and drains them on the way.
    ///
    /// # Errors
    /// As `drain`.
    fn put(&mut self, bytes: &[u8]) -> Done {
        for some in bytes.chunks(DRAINED_BYTES) {
            self.bytes().extend_from_slice(some);
            self.drain()?;
        }
        Ok(())
    }

    /// The same for a string of the RDB format.
    ///
    /// # Errors
    /// As `drain`.
    fn put_text(&mut self, text: &[u8]) -> Done {
        put_len(self.bytes(), text.len() as u64);
        if text.is_empty() { self.drain() } else { self.put(text) }
    }
}

/// Writes one key.
pub(super) struct Writer<'a> {
    pub sink: &'a mut dyn Sink,
    pub key: &'a [u8],
    pub field_deadlines: FieldDeadlines,
    /// A file has the deadline and the key with each value. DUMP has neither.
    pub is_in_file: bool,
}

/// The payload of DUMP, taken out of the sink, and the key's deadline. `None`: there is no such key.
pub(crate) fn payload(db: &mut Db<'_>, key: &[u8], sink: &mut dyn Sink) -> Result<Option<(Vec<u8>, WallMs)>, CommandError> {
    let written = Writer { sink, key, field_deadlines: FieldDeadlines::Redis, is_in_file: false }.put(db)?;
    Ok(written.map(|deadline_ms| {
        let bytes = std::mem::take(sink.bytes());
        let version = match bytes.first() {
            Some(&STREAM) => STREAM_VERSION,
            Some(&IDMP_STREAM) => IDMP_STREAM_VERSION,
            Some(&TIMED_HASH) => TIMED_HASH_VERSION,
            _ => VERSION,
        };
        (with_foot(bytes, version), deadline_ms)
    }))
}

impl Writer<'_> {
    /// Writes the key's value, and returns its deadline. `None`: there is no such key.
    pub(super) fn put(&mut self, db: &mut Db<'_>) -> Result<Option<WallMs>, CommandError> {
        let (key, mut head) = (self.key, Vec::new());
        let found = db.look(key, |stored| {
            stored.map(|Stored { content, deadline_ms }| match content {
                Content::String(text) => {
                    put_text(self.begin(STRING, deadline_ms), text);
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
        match collection {
            None => {}
            Some(CollectionType::List) => {
                let (list, _) = List::open(db, key)?.ok_or_else(damaged)?;
                put_len(self.begin(LIST, deadline_ms), list.len());
                list.walk(db, 0, false, &mut |value| {
                    self.sink.count(value.len(), 1)?;
                    self.sink.put_text(value).map(|()| true)
                })?;
            }
            Some(CollectionType::Set) => {
                let set = Members::set(db, key)?;
                put_len(self.begin(SET, deadline_ms), set.len());
                set.walk(db, &mut |member, _| self.element(member.len(), |out| put_text(out, member)))?;
            }
            Some(CollectionType::SortedSet) => {
                let (set, _) = SortedSet::open(db, key)?.ok_or_else(damaged)?;
                put_len(self.begin(SORTED_SET, deadline_ms), set.len());
                set.walk_stored(db, &mut |member, score| {
                    self.element(SCORE_BYTES + member.len(), |out| {
                        put_text(out, member);
                        out.extend_from_slice(&score.to_le_bytes());
                    })
                })?;
            }
            Some(CollectionType::Hash) => self.hash(db, deadline_ms)?,
            Some(CollectionType::Stream) => self.stream(db, deadline_ms)?,
            Some(CollectionType::String) => long_string::put(db, &pieces_of(&head)?, self.begun(STRING, deadline_ms))?,
            Some(CollectionType::Json) => module::put_json(db, &head, self.begun(MODULE_VALUE, deadline_ms))?,
            Some(CollectionType::Bloom) => {
                let filter = Filter::open(db, key)?.ok_or_else(damaged)?;
                module::put_filter(db, &filter, self.begun(MODULE_VALUE, deadline_ms))?;
            }
        }
        self.sink.drain()?;
        Ok(Some(deadline_ms))
    }

    /// Writes what stands before a value of this type.
    fn begin(&mut self, kind: u8, deadline_ms: WallMs) -> &mut Vec<u8> {
        let out = self.sink.bytes();
        if self.is_in_file && deadline_ms != 0 {
            out.push(DEADLINE_MS);
            out.extend_from_slice(&deadline_ms.min(i64::MAX as u64).to_le_bytes());
        }
        out.push(kind);
        if self.is_in_file {
            put_text(out, self.key);
        }
        out
    }

    /// Like `begin`, but returns the sink.
    fn begun(&mut self, kind: u8, deadline_ms: WallMs) -> &mut dyn Sink {
        self.begin(kind, deadline_ms);
        self.sink
    }

    /// Writes one element. Returns true, so that a walk goes on.
    fn element(&mut self, bytes: usize, put: impl FnOnce(&mut Vec<u8>)) -> Result<bool, CommandError> {
        self.sink.count(bytes, 1)?;
        put(self.sink.bytes());
        self.sink.drain().map(|()| true)
    }

    fn hash(&mut self, db: &mut Db<'_>, deadline_ms: WallMs) -> Done {
        let hash = Members::hash(db, self.key)?;
        let first_ms = hash.first_time();
        let form = if first_ms.is_some() { self.field_deadlines } else { FieldDeadlines::Drop };
        let first_ms = first_ms.unwrap_or(0);
        match form {
            FieldDeadlines::Redis => self.begin(TIMED_HASH, deadline_ms).extend_from_slice(&first_ms.to_le_bytes()),
            FieldDeadlines::Valkey => drop(self.begin(VALKEY_TIMED_HASH, deadline_ms)),
            FieldDeadlines::Drop => drop(self.begin(HASH, deadline_ms)),
        }
        put_len(self.sink.bytes(), hash.len());
        let mut put = |field: &[u8], value: &[u8], at_ms: WallMs| {
            self.sink.count(field.len() + value.len(), 1)?;
            if form == FieldDeadlines::Redis {
                // Deadlines count from the first one, and 0 is none.
                put_len(self.sink.bytes(), if at_ms == 0 { 0 } else { at_ms.saturating_sub(first_ms) + 1 });
            }
            put_text(self.sink.bytes(), field);
            self.sink.put_text(value)?;
            if form == FieldDeadlines::Valkey {
                self.sink.put(&if at_ms == 0 { UNKNOWN } else { at_ms }.to_le_bytes())?;
            }
            Ok::<_, CommandError>(true)
        };
        if !hash.has_times() {
            return hash.walk(db, &mut |field, value| put(field, value, 0));
        }
        let (mut place, mut fields) = (0, Vec::new());
        loop {
            place = hash.scan(db, place, FIELDS_AT_ONCE, &mut |field, value| fields.push((field.to_vec(), value.to_vec())))?;
            for (field, value) in fields.drain(..) {
                put(&field, &value, hash.time_of_known(db, &field)?)?;
            }
            if place == 0 {
                return Ok(());
            }
        }
    }

    /// The number of rows stands before them, so the entries are read twice.
    fn stream(&mut self, db: &mut Db<'_>, deadline_ms: WallMs) -> Done {
        let (stream, _) = Stream::open(db, self.key)?.ok_or_else(damaged)?;
        let all = (Id::default(), Id::MAX);
        let (mut rows, mut size) = (0, RowSize::default());
        stream.each(db, all, false, &mut |_, entry| {
            self.sink.count(entry.len(), fields_of(entry)?.len() / 2 + 1)?;
            rows += u64::from(size.entries == 0);
            size.add(entry);
            Ok(true)
        })?;
        // The other forms are for servers that lack IDMP.
        let producers = stream.producers.as_deref().filter(|_| self.field_deadlines == FieldDeadlines::Redis);
        let form = if producers.is_some() { IDMP_STREAM } else { STREAM };
        put_len(self.begin(form, deadline_ms), rows);
        let (mut row, mut size) = (None, RowSize::default());
        stream.each(db, all, false, &mut |id, entry| {
            row.get_or_insert_with(|| Row::new(id)).add(id, &fields_of(entry)?);
            size.add(entry);
            if let Some(full) = row.take_if(|_| size.entries == 0) {
                full.put(self.sink.bytes());
            }
            self.sink.drain().map(|()| true)
        })?;
        let (first, out) = (stream.first(db)?.unwrap_or_default(), self.sink.bytes());
        if let Some(last) = row {
            last.put(out);
        }
        put_len(out, stream.entries.len());
        [stream.last, first, stream.max_deleted].into_iter().for_each(|id| put_id(out, id));
        put_len(out, stream.added);
        put_len(out, stream.groups.len() as u64);
        stream.groups.iter().try_for_each(|group| self.group(db, group, form))?;
        producers.map_or(Ok(()), |producers| self.producers(db, producers))
    }

    fn producers(&mut self, db: &mut Db<'_>, producers: &Producers) -> Done {
        let about = producers.about;
        [about.duration_s, about.messages_max, producers.count(db)?].into_iter().for_each(|number| put_len(self.sink.bytes(), number));
        producers.each_producer(db, |db, producer| {
            let mut count = 0;
            producers.each_of(db, producer, |_, _| {
                count += 1;
                Ok(true)
            })?;
            put_text(self.sink.bytes(), producer);
            put_len(self.sink.bytes(), count);
            producers.each_of(db, producer, |name, id| {
                self.element(producer.len() + name.len(), |out| {
                    put_text(out, name);
                    put_id(out, id);
                })
            })
        })?;
        [about.added, about.duplicates].into_iter().for_each(|number| put_len(self.sink.bytes(), number));
        Ok(())
    }

    /// Pending entries are written twice: all of them, and then the ids of each consumer.
    fn group(&mut self, db: &mut Db<'_>, group: &Group, form: u8) -> Done {
        let out = self.sink.bytes();
        put_text(out, &group.name);
        put_id(out, group.last);
        put_len(out, group.read.unwrap_or(UNKNOWN));
        put_len(out, group.pending.len());
        let places: HashMap<&[u8], usize> = group.consumers.iter().enumerate().map(|(at, consumer)| (&consumer.name[..], at)).collect();
        let place_of = |name: &[u8]| places.get(name).copied().ok_or_else(damaged);
        let mut counts = vec![0; group.consumers.len()];
        group.each_pending(db, Id::default(), &mut |id, pending| {
            counts[place_of(&pending.consumer)?] += 1;
            self.element(SCORE_BYTES, |out| {
                out.extend_from_slice(&id.bytes());
                out.extend_from_slice(&pending.given_ms.to_le_bytes());
                put_len(out, pending.times);
            })
        })?;
        put_len(self.sink.bytes(), counts.len() as u64);
        let mut first = 0;
        while first < counts.len() {
            // One pass writes the ids of the first consumer, and collects those of the next ones.
            let mut collected = 0;
            let fits = |count: &&u64| {
                collected += **count;
                collected <= PENDING_AT_ONCE
            };
            let mut later = vec![Vec::new(); counts[first + 1..].iter().take_while(fits).count()];
            self.consumer(&group.consumers[first], counts[first], form);
            group.each_pending(db, Id::default(), &mut |id, pending| {
                match place_of(&pending.consumer)?.checked_sub(first) {
                    Some(0) => self.sink.bytes().extend_from_slice(&id.bytes()),
                    Some(behind) if behind <= later.len() => later[behind - 1].extend_from_slice(&id.bytes()),
                    _ => {}
                }
                self.sink.drain().map(|()| true)
            })?;
            first += 1;
            for ids in later {
                self.consumer(&group.consumers[first], counts[first], form);
                self.sink.bytes().extend(ids);
                self.sink.drain()?;
                first += 1;
            }
        }
        Ok(())
    }

    fn consumer(&mut self, consumer: &Consumer, pending: u64, form: u8) {
        let out = self.sink.bytes();
        put_text(out, &consumer.name);
        out.extend_from_slice(&consumer.seen_ms.to_le_bytes());
        if form == IDMP_STREAM {
            out.extend_from_slice(&if consumer.active_ms == 0 { UNKNOWN } else { consumer.active_ms }.to_le_bytes());
        }
        put_len(out, pending);
    }
}

/// How full the current row of a stream is.
#[derive(Default)]
struct RowSize {
    entries: u64,
    bytes: usize,
}

impl RowSize {
    /// Counts an entry. If that fills the row, the next row begins with 0 entries.
    fn add(&mut self, entry: &[u8]) {
        self.entries += 1;
        self.bytes += entry.len();
        if self.entries == ROW_ENTRIES_MAX || self.bytes > ROW_BYTES_MAX {
            *self = RowSize::default();
        }
    }
}

/// Entries of a stream that are written as one listpack. Their ids count from the first one.
pub(super) struct Row {
    first: Id,
    count: u64,
    entries: Listpack,
}

impl Row {
    pub(super) fn new(first: Id) -> Row {
        Row { first, count: 0, entries: Listpack::default() }
    }

    pub(super) fn add(&mut self, id: Id, words: &[impl AsRef<[u8]>]) {
        let head = [0, id.ms - self.first.ms, id.seq.wrapping_sub(self.first.seq), words.len() as u64 / 2];
        head.into_iter().for_each(|value| self.entries.number(value));
        words.iter().for_each(|word| self.entries.text(word.as_ref()));
        self.entries.number(words.len() as u64 + 4);
        self.count += 1;
    }

    pub(super) fn put(self, out: &mut Vec<u8>) {
        // How many entries there are, how many of them were deleted, and which fields all have: none.
        let mut whole = Listpack::default();
        [self.count, 0, 0, 0].into_iter().for_each(|value| whole.number(value));
        whole.append(self.entries);
        put_text(out, &self.first.bytes());
        put_text(out, &whole.finish());
    }
}
