//! A whole value on its way: DUMP and RESTORE.

use crate::db::quota::{Quota, needs_too_much};
use crate::db::slices::{each, in_slices, mapped, sorted};
use crate::db::{Class, CommandError, Db, Done, NOT_INTEGER, SYNTAX};
use crate::effects::time_word;
use crate::hashes::{check_element, check_value};
use crate::migrate::restore_piece;
use crate::rdb::write::{Sink, payload};
use crate::rdb::{Plain, PlainGroup, PlainStream, Refused, decode_in_slices};
use crate::storage::collection::{List, Members, SortedSet};
use crate::storage::tree::Builder;
use crate::streams::stream::producers::Message;
use crate::streams::stream::{ENTRIES, Group, Pending, Stream, TOO_MANY_NAMES, entry_of};
use crate::strings::integer;
use ringkv_base::limits::{CHUNK_BYTES, REDIS_ANSWER_BYTES_MAX};
use ringkv_base::record::CollectionType;
use ringkv_base::time::WallMs;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Answer, Args};
use xxhash_rust::xxh3::xxh3_64;

const BAD_FORMAT: &str = "ERR Bad data format";
/// To read so many bytes of a value takes about as long as to look up a key.
const BYTES_OF_LOOKUP: usize = 256;
/// What an element takes beside its own bytes, at least.
const ELEMENT_BYTES: usize = 2;
/// The same of a group, a consumer or a pending entry, at most.
const PENDING_BYTES: usize = 48;

/// The payload of DUMP while it is written. `memory` is what RESTORE needs for its elements.
struct Dumped {
    bytes: Vec<u8>,
    payload: Quota,
    payload_max: usize,
    memory: Quota,
}

impl Sink for Dumped {
    fn bytes(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    fn count(&mut self, bytes: usize, strings: usize) -> Done {
        self.payload.take(bytes + ELEMENT_BYTES, || {
            format!("ERR the value has more than {} MiB, which is the most that is given out at once", self.payload_max >> 20).into()
        })?;
        (0..strings).try_for_each(|_| self.memory.hold(0))
    }
}

/// Some names are the same. They are sorted, since a hash table of a million would touch another page of memory with each name.
fn has_doubles<'a>(db: &mut Db<'_>, names: impl ExactSizeIterator<Item = &'a [u8]>) -> Result<bool, CommandError> {
    let mut hashed = Vec::with_capacity(names.len());
    each(db, names, |name| hashed.push((xxh3_64(name), name)))?;
    let (hashed, mut last, mut has_doubles) = (sorted(db, hashed, Ord::cmp)?, None, false);
    each(db, hashed, |this| has_doubles |= last.replace(this) == Some(this))?;
    Ok(has_doubles)
}

/// Whether a value keeps within our bounds; a command may not fail once it has written something.
fn check(db: &mut Db<'_>, value: &Plain) -> Done {
    let has_doubles = match value {
        Plain::Set(members) => has_doubles(db, members.iter().map(|member| &member[..]))?,
        Plain::Hash(fields) => has_doubles(db, fields.iter().map(|(field, ..)| &field[..]))?,
        Plain::SortedSet(members) => has_doubles(db, members.iter().map(|(member, _)| &member[..]))?,
        Plain::String(_) | Plain::List(_) | Plain::Stream(_) | Plain::Piece(_) => false,
    };
    if has_doubles {
        return Err(BAD_FORMAT.into());
    }
    match value {
        Plain::String(text) => db.check_string_len(text.len()),
        Plain::Piece(piece) => restore_piece::checked(piece).map(drop),
        Plain::List(texts) => texts.iter().try_for_each(|text| check_value(text)),
        Plain::Set(texts) => texts.iter().try_for_each(|text| check_element(text)),
        Plain::Hash(fields) => fields.iter().try_for_each(|(field, value, _)| check_element(field).and_then(|()| check_value(value))),
        Plain::SortedSet(members) => members.iter().try_for_each(|(member, _)| check_element(member)),
        Plain::Stream(stream) => {
            for (_, words) in &stream.entries {
                db.work(1)?;
                entry_of(|| words.iter().map(Vec::as_slice))?;
            }
            stream.messages.iter().try_for_each(|(producer, name, _)| Message { producer, name }.check())?;
            // Groups lie in the key's own cell, with what is pending as long as that is little.
            let name = |group: &PlainGroup, at: usize| group.consumers[at].name.len() + PENDING_BYTES;
            let room = |group: &PlainGroup| {
                let consumers: usize = (0..group.consumers.len()).map(|at| name(group, at)).sum();
                let pending: usize = group.pending.iter().map(|(_, whose, ..)| name(group, *whose)).sum();
                group.name.len() + PENDING_BYTES + consumers + pending.min(1024)
            };
            if stream.groups.iter().map(room).sum::<usize>() > CHUNK_BYTES - PENDING_BYTES {
                return Err(TOO_MANY_NAMES.into());
            }
            Ok(())
        }
    }
}

/// Stores a value in place of whatever is there.
fn spread(db: &mut Db<'_>, key: &[u8], value: Plain, deadline_ms: WallMs) -> Done {
    match value {
        Plain::String(text) => return db.set_string(key, text, deadline_ms),
        Plain::Piece(piece) => return restore_piece::put(db, key, &restore_piece::checked(&piece)?, deadline_ms, None),
        Plain::List(values) => {
            List::build(db, values)?.replace(db, key)?;
        }
        Plain::Set(members) => {
            let members = mapped(db, members, |member| (member, Vec::new()))?;
            Members::build(db, CollectionType::Set, members)?.replace(db, key)?;
        }
        Plain::Hash(mut fields) => {
            let now_ms = db.now_ms;
            fields.retain(|(.., at_ms)| *at_ms == 0 || *at_ms > now_ms);
            if fields.is_empty() {
                return db.remove(key).map(|_| ());
            }
            let timed = fields.iter().filter(|(.., at_ms)| *at_ms != 0);
            let times = timed.map(|(field, _, at_ms)| (field.clone(), *at_ms)).collect();
            let fields = mapped(db, fields, |(field, value, _)| (field, value))?;
            let mut hash = Members::build(db, CollectionType::Hash, fields)?;
            hash.set_times(db, times)?;
            hash.replace(db, key)?;
        }
        Plain::SortedSet(members) => SortedSet::build(db, members)?.replace(db, key)?,
        Plain::Stream(stream) => {
            db.remove(key)?;
            return spread_stream(db, stream)?.save(db, key, deadline_ms);
        }
    }
    if deadline_ms != 0 {
        db.set_deadline(key, deadline_ms)?;
    }
    Ok(())
}

fn spread_stream(db: &mut Db<'_>, given: PlainStream) -> Result<Stream, CommandError> {
    let PlainStream { last, max_deleted, added, entries, groups, idempotency, messages } = given;
    let mut stream = Stream { last, max_deleted, added, ..Stream::empty() };
    let mut builder = Builder::new(ENTRIES, entries.len() as u64);
    for (id, words) in entries {
        builder.push(db, (id.bytes().to_vec(), entry_of(|| words.iter().map(Vec::as_slice))?))?;
    }
    stream.entries = builder.finish(db)?;
    for PlainGroup { name, last, read, consumers, pending } in groups {
        let mut builder = Builder::new(ENTRIES, pending.len() as u64);
        for (id, whose, given_ms, times) in pending {
            let consumer = consumers[whose].name.clone();
            builder.push(db, (id.bytes().to_vec(), Pending { consumer, given_ms, times }.encode()))?;
        }
        stream.groups.push(Group::of(name, (last, read), consumers, builder.finish(db)?));
    }
    if let Some(about) = idempotency {
        let producers = stream.producers_mut();
        producers.about = about;
        messages.iter().try_for_each(|(producer, name, id)| producers.remember(db, Message { producer, name }, *id))?;
    }
    Ok(stream)
}

/// A key's value as DUMP has it, and when it expires.
pub(crate) fn pack(db: &mut Db<'_>, key: &[u8]) -> Result<Option<(Vec<u8>, WallMs)>, CommandError> {
    // The reply is a second copy.
    let payload_max = db.writes.quota_bytes / 2;
    payload(
        db,
        key,
        &mut Dumped { bytes: Vec::new(), payload: Quota::new(payload_max), payload_max, memory: Quota::new(REDIS_ANSWER_BYTES_MAX) },
    )
}

pub(crate) fn dump(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    match pack(db, &args[1])? {
        Some((value, _)) => out.bulk(&value),
        None => out.null(),
    }
    Ok(())
}

fn decoded(db: &mut Db<'_>, payload: &[u8]) -> Result<Plain, CommandError> {
    match in_slices(db, |pause| decode_in_slices(payload, pause))? {
        Ok(Some(value)) => Ok(value),
        Ok(None) => Err(needs_too_much(REDIS_ANSWER_BYTES_MAX)),
        Err(Refused::Foot) => Err("ERR DUMP payload version or checksum are wrong".into()),
        Err(Refused::Value) => Err(BAD_FORMAT.into()),
    }
}

pub(crate) fn restore(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (mut replaces, mut is_absolute, mut at) = (false, false, 4);
    // A key has one or the other.
    let (mut has_idle, mut has_frequency) = (false, false);
    while at < args.len() {
        if args.is(at, "replace") {
            replaces = true;
        } else if args.is(at, "absttl") {
            is_absolute = true;
        } else if args.is(at, "idletime") && at + 1 < args.len() && !has_frequency {
            at += 1;
            has_idle = true;
            if integer(&args[at])? < 0 {
                return Err("ERR Invalid IDLETIME value, must be >= 0".into());
            }
        } else if args.is(at, "freq") && at + 1 < args.len() && !has_idle {
            at += 1;
            has_frequency = true;
            if !(0..=255).contains(&integer(&args[at])?) {
                return Err("ERR Invalid FREQ value, must be >= 0 and <= 255".into());
            }
        } else {
            return Err(SYNTAX.into());
        }
        at += 1;
    }
    if !replaces && db.exists(&args[1])? {
        return Err("BUSYKEY Target key name already exists.".into());
    }
    let ttl = u64::try_from(parse_i64(&args[2]).ok_or(NOT_INTEGER)?).map_err(|_| "ERR Invalid TTL value, must be >= 0")?;
    // A large one runs as a long command from here on.
    db.work((args[3].len() / BYTES_OF_LOOKUP) as u32)?;
    let value = decoded(db, &args[3])?;
    check(db, &value)?;
    let deadline_ms = if is_absolute || ttl == 0 { ttl } else { db.now_ms.saturating_add(ttl).min(i64::MAX as u64) };
    if deadline_ms != 0 && deadline_ms <= db.now_ms {
        if db.remove(&args[1])? {
            db.record_removal(&args[1]);
            db.event(Class::Generic, "del", &args[1]);
        }
    } else {
        db.building(&args[1], |db| spread(db, &args[1], value, deadline_ms))?;
        db.record(b"RESTORE", [&args[1], &time_word(deadline_ms), &args[3], b"REPLACE", b"ABSTTL"]);
        db.event(Class::Generic, "restore", &args[1]);
    }
    out.ok();
    Ok(())
}

/// MOVE in a script, which has only one database.
pub(crate) fn move_at_once(_: &mut Db<'_>, _: Args<'_>, _: &mut Answer<'_>) -> Done {
    Err("ERR MOVE is not supported inside a script".into())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::db::{Keyspace, Space, Stored, Writes};
    use crate::rdb::decode;
    use crate::streams::stream::{Consumer, Id};
    use ringkv_base::prng::Prng;

    /// A database that has only what the running command writes.
    struct Empty(u64);

    impl Keyspace for Empty {
        fn look(&mut self, _: Space, _: &[u8], show: &mut dyn FnMut(Option<Stored<'_>>)) -> Done {
            show(None);
            Ok(())
        }

        fn new_id(&mut self) -> u64 {
            self.0 += 1;
            self.0
        }

        fn has_nodes(&self) -> bool {
            false
        }

        fn has_times(&self) -> bool {
            false
        }
    }

    /// What DUMP answers for a key with this value.
    pub(crate) fn encode(value: &Plain) -> Vec<u8> {
        let (mut keys, mut writes, mut random) = (Empty(0), Writes::new(false, 0), Prng::new(0));
        let db = &mut Db::new(&mut keys, &mut writes, &mut random, 1);
        spread(db, b"k", value.clone(), 0).unwrap();
        pack(db, b"k").unwrap().expect("the key was stored").0
    }

    #[test]
    fn pending_entries_keep_their_consumers_over_several_passes() {
        let consumers = (0..7).map(|name| Consumer { name: vec![name], seen_ms: 5, active_ms: 5 }).collect();
        let pending = (0..24).map(|ms| (Id { ms, seq: 1 }, [0, 2, 2, 2, 3, 5, 2, 6, 2, 2, 2, 2][ms as usize % 12], 9, ms)).collect();
        let groups = vec![PlainGroup { name: b"g".to_vec(), last: Id::default(), read: None, consumers, pending }];
        let value = Plain::Stream(PlainStream { last: Id { ms: 30, seq: 0 }, groups, ..PlainStream::default() });
        assert_eq!(decode(&encode(&value)), Ok(value));
    }
}
