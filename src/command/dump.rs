//! A whole value on its way: DUMP and RESTORE, and MOVE and COPY to another database.

use super::collection::{List, Members, SCORE_BYTES, SortedSet};
use super::db::{Class, CommandError, Content, Db, Done, NOT_INTEGER, SYNTAX, Stored, damaged};
use super::hashes::check_element;
use super::quota::{Quota, needs_too_much};
use super::rdb::{Plain, PlainGroup, PlainStream, Refused, decode_in_slices, encode_in_slices};
use super::slices::{each, in_slices, mapped, sorted};
use super::stream::{ENTRIES, Group, Id, Pending, Stream, TOO_MANY_NAMES, entry_of, fields_of};
use super::strings::{check_len, integer};
use super::tree::Builder;
use ringkv_base::limits::{CHUNK_BYTES, REDIS_ANSWER_BYTES_MAX, VALUE_BYTES_MAX};
use ringkv_base::record::CollectionType;
use ringkv_base::time::WallMs;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Answer, Args};
use std::collections::HashMap;
use xxhash_rust::xxh3::xxh3_64;

const BAD_FORMAT: &str = "ERR Bad data format";
/// To read so many bytes of a value takes about as long as to look up a key.
const BYTES_OF_LOOKUP: usize = 256;
/// What an element takes beside its own bytes, at least.
const ELEMENT_BYTES: usize = 2;
/// The same of a group, a consumer or a pending entry, at most.
const PENDING_BYTES: usize = 48;

/// The limits of a value that is gathered for DUMP. They ensure that RESTORE can take it again.
struct Quotas {
    payload: Quota,
    memory: Quota,
}

impl Quotas {
    /// Counts one element of `bytes`.
    fn take(&mut self, bytes: usize) -> Done {
        self.payload.take(bytes + ELEMENT_BYTES, || {
            format!("ERR the value has more than {} MiB, which is the most that is given out at once", VALUE_BYTES_MAX >> 20).into()
        })?;
        self.memory.hold(0)
    }
}

/// A key's value with all that it has, and when it expires.
fn gather(db: &mut Db<'_>, key: &[u8]) -> Result<Option<(Plain, WallMs)>, CommandError> {
    let kind = db.look(key, |stored| {
        stored.map(|Stored { content, deadline_ms }| match content {
            Content::String(text) => (Err(text.to_vec()), deadline_ms),
            Content::Collection { of, .. } => (Ok(of), deadline_ms),
        })
    })?;
    let Some((kind, deadline_ms)) = kind else { return Ok(None) };
    let mut quotas = Quotas { payload: Quota::new(VALUE_BYTES_MAX), memory: Quota::new(REDIS_ANSWER_BYTES_MAX) };
    let value = match kind {
        Err(text) => Plain::String(text),
        Ok(of @ (CollectionType::Hash | CollectionType::Set)) => {
            let is_hash = of == CollectionType::Hash;
            let members = if is_hash { Members::hash(db, key)? } else { Members::set(db, key)? };
            let mut all = Vec::new();
            members.walk(db, &mut |first, second| {
                quotas.take(first.len() + second.len())?;
                all.push((first.to_vec(), second.to_vec()));
                Ok(true)
            })?;
            if is_hash {
                let times: HashMap<Vec<u8>, WallMs> = members.times(db)?.into_iter().collect();
                Plain::Hash(mapped(db, all, |(field, value)| {
                    let at_ms = times.get(&field).copied().unwrap_or(0);
                    (field, value, at_ms)
                })?)
            } else {
                Plain::Set(mapped(db, all, |(member, _)| member)?)
            }
        }
        Ok(CollectionType::SortedSet) => {
            let (mut all, set) = (Vec::new(), SortedSet::open(db, key)?.map_or_else(SortedSet::empty, |(set, _)| set));
            set.walk(db, 0, false, &mut |member, score| {
                quotas.take(SCORE_BYTES + member.len())?;
                all.push((member.to_vec(), score));
                Ok(true)
            })?;
            Plain::SortedSet(all)
        }
        Ok(CollectionType::List) => {
            let (mut all, list) = (Vec::new(), List::open(db, key)?.map_or_else(List::empty, |(list, _)| list));
            list.walk(db, 0, false, &mut |value| {
                quotas.take(value.len())?;
                all.push(value.to_vec());
                Ok(true)
            })?;
            Plain::List(all)
        }
        Ok(CollectionType::Stream) => {
            let stream = Stream::open(db, key)?.map_or_else(Stream::empty, |(stream, _)| stream);
            Plain::Stream(gather_stream(db, &stream, &mut quotas)?)
        }
    };
    Ok(Some((value, deadline_ms)))
}

fn gather_stream(db: &mut Db<'_>, stream: &Stream, quotas: &mut Quotas) -> Result<PlainStream, CommandError> {
    let (mut entries, mut groups) = (Vec::new(), Vec::new());
    stream.each(db, (Id::default(), Id::MAX), false, &mut |id, entry| {
        quotas.take(entry.len())?;
        let words = fields_of(entry)?;
        words.iter().step_by(2).try_for_each(|_| quotas.memory.hold(0))?;
        entries.push((id, words.into_iter().map(<[u8]>::to_vec).collect()));
        Ok(true)
    })?;
    for group in &stream.groups {
        let Group { name, last, read, consumers, .. } = group;
        let mut given = PlainGroup { name: name.clone(), last: *last, read: *read, consumers: consumers.clone(), pending: Vec::new() };
        let places: HashMap<&[u8], usize> = consumers.iter().enumerate().map(|(at, consumer)| (&consumer.name[..], at)).collect();
        group.each_pending(db, Id::default(), &mut |id, Pending { consumer, given_ms, times }| {
            quotas.take(SCORE_BYTES)?;
            let whose = *places.get(&consumer[..]).ok_or_else(damaged)?;
            given.pending.push((id, whose, given_ms, times));
            Ok(true)
        })?;
        groups.push(given);
    }
    let Stream { last, max_deleted, added, .. } = *stream;
    Ok(PlainStream { last, max_deleted, added, entries, groups })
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
        Plain::String(_) | Plain::List(_) | Plain::Stream(_) => false,
    };
    if has_doubles {
        return Err(BAD_FORMAT.into());
    }
    match value {
        Plain::String(text) => check_len(text.len()),
        Plain::List(texts) | Plain::Set(texts) => texts.iter().try_for_each(|text| check_element(text)),
        Plain::Hash(fields) => fields.iter().try_for_each(|(field, value, _)| check_element(field).and_then(|()| check_element(value))),
        Plain::SortedSet(members) => members.iter().try_for_each(|(member, _)| check_element(member)),
        Plain::Stream(stream) => {
            for (_, words) in &stream.entries {
                db.work(1)?;
                entry_of(|| words.iter().map(Vec::as_slice))?;
            }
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
    let PlainStream { last, max_deleted, added, entries, groups } = given;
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
        stream.groups.push(Group { name, last, read, consumers, pending: builder.finish(db)? });
    }
    Ok(stream)
}

/// A key's value as DUMP has it, and when it expires.
pub(crate) fn pack(db: &mut Db<'_>, key: &[u8]) -> Result<Option<(Vec<u8>, WallMs)>, CommandError> {
    let Some((value, deadline_ms)) = gather(db, key)? else { return Ok(None) };
    Ok(Some((encoded(db, value)?, deadline_ms)))
}

pub(crate) fn dump(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    match pack(db, &args[1])? {
        Some((value, _)) => out.bulk(&value),
        None => out.null(),
    }
    Ok(())
}

/// A value as DUMP gives it.
fn encoded(db: &mut Db<'_>, value: Plain) -> Result<Vec<u8>, CommandError> {
    let payload = in_slices(db, |pause| encode_in_slices(&value, pause))?;
    match value {
        Plain::List(texts) | Plain::Set(texts) => each(db, texts, drop)?,
        Plain::Hash(fields) => each(db, fields, drop)?,
        Plain::SortedSet(members) => each(db, members, drop)?,
        Plain::String(_) | Plain::Stream(_) => {}
    }
    Ok(payload)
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
    let deadline_ms = if is_absolute || ttl == 0 { ttl } else { db.now_ms.saturating_add(ttl) };
    if deadline_ms != 0 && deadline_ms <= db.now_ms {
        if db.remove(&args[1])? {
            db.event(Class::Generic, "del", &args[1]);
        }
    } else {
        spread(db, &args[1], value, deadline_ms)?;
        db.event(Class::Generic, "restore", &args[1]);
    }
    out.ok();
    Ok(())
}

// To another database: `send` there, `arrive` here, and for MOVE `leave` there.

/// For MOVE and COPY: the words that `arrive` takes, or 0 where there is no such key.
pub fn send(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let Some((value, deadline_ms)) = pack(db, &args[1])? else {
        out.int(0);
        return Ok(());
    };
    let is_move = args.is(0, "move");
    out.array(5);
    out.bulk(if is_move { b"move_to" } else { b"copy_to" });
    out.bulk(&args[if is_move { 1 } else { 2 }]);
    out.bulk(deadline_ms.to_string().as_bytes());
    out.bulk(&value);
    out.bulk(if !is_move && (3..args.len()).any(|at| args.is(at, "replace")) { b"replace" } else { b"" });
    Ok(())
}

pub fn arrive(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    if !args.is(4, "replace") && db.exists(&args[1])? {
        out.int(0);
        return Ok(());
    }
    let value = decoded(db, &args[3])?;
    spread(db, &args[1], value, integer(&args[2])? as WallMs)?;
    db.event(Class::Generic, if args.is(0, "move_to") { "move_to" } else { "copy_to" }, &args[1]);
    out.int(1);
    Ok(())
}

pub fn leave(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    db.remove(&args[1])?;
    db.event(Class::Generic, "move_from", &args[1]);
    out.int(1);
    Ok(())
}

/// MOVE where nothing may be waited for.
pub(crate) fn move_at_once(_: &mut Db<'_>, _: Args<'_>, _: &mut Answer<'_>) -> Done {
    Err("ERR MOVE is not supported inside a transaction or a script".into())
}
