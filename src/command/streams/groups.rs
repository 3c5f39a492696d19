//! Groups of readers: each entry of a stream goes to one of them, who acknowledges it when it is done.

use crate::db::quota::Quota;
use crate::db::{Class, CommandError, Db, Done, SYNTAX, damaged};
use crate::effects::words_of;
use crate::storage::tree::Tree;
use crate::streams::stream::{Consumer, Group, Id, Pending, Stream, TOO_MANY_NAMES, number};
use crate::streams::{Reading, border, finish, id, name_stream, put_entry, put_entry_with};
use crate::strings::integer;
use ringkv_base::limits::CHUNK_BYTES;
use ringkv_base::time::WallMs;
use ringkv_wire::resp::{Answer, Args};
use std::collections::BTreeMap;

fn no_group(key: &[u8], group: &[u8]) -> CommandError {
    format!("NOGROUP No such key '{}' or consumer group '{}'", key.escape_ascii(), group.escape_ascii()).into()
}

/// A stream with such a group.
fn open(db: &mut Db<'_>, key: &[u8], group: &[u8]) -> Result<(Stream, WallMs), CommandError> {
    let found = Stream::open(db, key)?;
    found.filter(|(stream, _)| stream.groups.iter().any(|known| known.name == group)).ok_or_else(|| no_group(key, group))
}

fn group_of<'s>(stream: &'s mut Stream, key: &[u8], name: &[u8]) -> Result<&'s mut Group, CommandError> {
    stream.group(name).ok_or_else(|| no_group(key, name))
}

fn wrong_options(args: Args<'_>) -> CommandError {
    let name = args[0].to_ascii_uppercase();
    format!("ERR unknown subcommand or wrong number of arguments for '{}'. Try {} HELP.", args[1].escape_ascii(), name.escape_ascii())
        .into()
}

pub(crate) fn xgroup(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let is = |word: &str, words: std::ops::RangeInclusive<usize>| args.is(1, word) && words.contains(&args.len());
    if is("create", 5..=8) {
        return create(db, args, out);
    }
    let is_known = is("setid", 5..=7) || is("destroy", 4..=4) || is("createconsumer", 5..=5) || is("delconsumer", 5..=5);
    if !is_known {
        let word = args[1].to_ascii_lowercase();
        if word == b"setid" && args.len() > 5 {
            return Err(wrong_options(args));
        }
        let exists = ["create", "setid", "destroy", "createconsumer", "delconsumer"].iter().any(|known| known.as_bytes() == word);
        return Err(if exists {
            format!("ERR wrong number of arguments for 'xgroup|{}' command", word.escape_ascii()).into()
        } else {
            format!("ERR unknown subcommand '{}'. Try XGROUP HELP.", args[1].escape_ascii()).into()
        });
    }
    if args.is(1, "setid") && args.len() > 5 && !(args.is(5, "entriesread") && args.len() == 7) {
        return Err(wrong_options(args));
    }
    let (key, name) = (&args[2], &args[3]);
    let (mut stream, deadline_ms) = Stream::open(db, key)?.ok_or(
        "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an \
         empty stream automatically.",
    )?;
    let missing = || format!("NOGROUP No such consumer group '{}' for key name '{}'", name.escape_ascii(), key.escape_ascii());
    let at = stream.groups.iter().position(|group| group.name == name);
    if args.is(1, "destroy") {
        let Some(at) = at else {
            out.int(0);
            return Ok(());
        };
        let group = stream.groups.remove(at);
        group.trees().filter_map(Tree::root).for_each(|(id, height)| db.drop_tree(id, height));
        out.int(1);
        db.event(Class::Stream, "xgroup-destroy", key);
        return stream.save(db, key, deadline_ms);
    }
    let at = at.ok_or_else(missing)?;
    if args.is(1, "setid") {
        let last = match &args[4] {
            b"$" => stream.last,
            b"+" => Id::MAX,
            b"-" => Id::default(),
            text => id(text, 0)?,
        };
        stream.groups[at].last = last;
        stream.groups[at].read = args.get(6).map_or(Ok(None), entries_read)?;
        out.ok();
        db.event(Class::Stream, "xgroup-setid", key);
    } else if args.is(1, "createconsumer") {
        out.int(i64::from(join(db, &mut stream.groups[at], key, &args[4])?));
    } else {
        let removed = stream.groups[at].remove_consumer(db, &args[4])?;
        out.count(removed.unwrap_or(0));
        if removed.is_some() {
            db.event(Class::Stream, "xgroup-delconsumer", key);
        }
    }
    stream.save(db, key, deadline_ms)
}

/// A consumer asks for something, and is made if need be; true if so.
pub(crate) fn join(db: &mut Db<'_>, group: &mut Group, key: &[u8], name: &[u8]) -> Result<bool, CommandError> {
    if name.len() >= CHUNK_BYTES {
        return Err(TOO_MANY_NAMES.into());
    }
    let (consumer, is_new) = group.consumer(name, db.now_ms);
    consumer.seen_ms = db.now_ms;
    if is_new {
        db.need_room_for_name()?;
        db.event(Class::Stream, "xgroup-createconsumer", key);
    }
    Ok(is_new)
}

/// How many entries a group was given; none: nobody knows.
fn entries_read(text: &[u8]) -> Result<Option<u64>, CommandError> {
    match integer(text)? {
        -1 => Ok(None),
        count => u64::try_from(count).map(Some).map_err(|_| "ERR value for ENTRIESREAD must be positive or -1".into()),
    }
}

fn create(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (key, name) = (&args[2], &args[3]);
    let (mut makes, mut read, mut at) = (false, None, 5);
    while at < args.len() {
        if args.is(at, "mkstream") {
            makes = true;
        } else if args.is(at, "entriesread") && at + 1 < args.len() {
            read = entries_read(&args[at + 1])?;
            at += 1;
        } else {
            return Err(wrong_options(args));
        }
        at += 1;
    }
    let found = Stream::open(db, key)?;
    if found.is_none() && !makes {
        return Err(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to \
                    create an empty stream automatically."
                .into(),
        );
    }
    let (mut stream, deadline_ms) = found.unwrap_or_else(|| (Stream::empty(), 0));
    let last = if &args[4] == b"$" { stream.last } else { id(&args[4], 0)? };
    if stream.group(name).is_some() {
        return Err("BUSYGROUP Consumer Group name already exists".into());
    }
    stream.groups.push(Group::new(name, last, read));
    stream.save(db, key, deadline_ms)?;
    db.event(Class::Stream, "xgroup-create", key);
    out.ok();
    Ok(())
}

const NO_LAST_ID: &str = "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
                          specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set.";

pub(crate) fn xreadgroup(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let reading = Reading::parse(args)?;
    let (name, consumer) = reading.group.ok_or("ERR Missing GROUP option for XREADGROUP")?;
    db.want(reading.keys.iter())?;
    // All mistakes are found before any stream is read.
    let mut starts = Vec::with_capacity(reading.keys.len());
    for (key, after) in reading.keys.iter().zip(reading.ids.iter()) {
        open(db, key, name).map_err(|stop| match stop {
            CommandError::Reply(text) if text.starts_with("NOGROUP") => {
                CommandError::from(format!("{text} in XREADGROUP with GROUP option"))
            }
            other => other,
        })?;
        starts.push(match after {
            b"$" => return Err(NO_LAST_ID.into()),
            b"+" => return Err(NO_LAST_ID.replace('$', "+").into()),
            b">" => None,
            _ => Some(id(after, 0)?),
        });
    }
    let (at, mut streams, mut quota) = (out.out.len(), 0, db.quota());
    for (key, after) in reading.keys.iter().zip(starts) {
        let (mut stream, deadline_ms) = open(db, key, name)?;
        let here = out.out.len();
        let count = match after {
            None => give_new(db, &mut stream, (key, name, consumer), &reading, out, &mut quota)?,
            Some(after) => Some(give_again(db, &mut stream, (key, name, consumer), after, reading.count, out, &mut quota)?),
        };
        stream.save(db, key, deadline_ms)?;
        if let Some(count) = count {
            out.array_from(here, count);
            name_stream(out, here, key);
            streams += 1;
        }
    }
    if let Some(block_at) = reading.block_at {
        db.record(b"XREADGROUP", words_of(args.first(block_at).from(1)).chain(words_of(args.from(block_at + 2))));
    }
    finish(out, at, streams);
    Ok(())
}

/// With CLAIM, takes over the entries that have been idle longest. Returns how many.
fn give_idle(
    db: &mut Db<'_>,
    stream: &mut Stream,
    (key, name, consumer): (&[u8], &[u8], &[u8]),
    reading: &Reading<'_>,
    out: &mut Answer<'_>,
    quota: &mut Quota,
) -> Result<usize, CommandError> {
    let Some(idle_ms) = reading.claim_ms else { return Ok(0) };
    let Stream { entries, groups, .. } = stream;
    let group = groups.iter_mut().find(|group| group.name == name).ok_or_else(|| no_group(key, name))?;
    let (ids, now_ms) = (db.building(key, |db| group.idle(db, entries, idle_ms, reading.count))?, db.now_ms);
    for id in &ids {
        let had = Pending::decode(&group.pending.get(db, &id.bytes())?.ok_or_else(damaged)?)?;
        let entry = entries.get(db, &id.bytes())?.ok_or_else(damaged)?;
        put_entry_with(out, quota, *id, &entry, &[now_ms.saturating_sub(had.given_ms), had.times])?;
        let times = had.times.saturating_add(1).min(i64::MAX as u64);
        group.put_pending(db, &[*id], &Pending { consumer: consumer.to_vec(), given_ms: now_ms, times })?;
    }
    Ok(ids.len())
}

/// Idle entries that are claimed, and then entries that nobody of the group had; none: there are no such.
fn give_new(
    db: &mut Db<'_>,
    stream: &mut Stream,
    (key, name, consumer): (&[u8], &[u8], &[u8]),
    reading: &Reading<'_>,
    out: &mut Answer<'_>,
    quota: &mut Quota,
) -> Result<Option<usize>, CommandError> {
    let now_ms = db.now_ms;
    join(db, group_of(stream, key, name)?, key, consumer)?;
    let claimed = give_idle(db, stream, (key, name, consumer), reading, out, quota)?;
    let (last, most) = (group_of(stream, key, name)?.last, reading.count - claimed as u64);
    // With CLAIM, each entry has its idle time and its earlier deliveries.
    let numbers: &[u64] = if reading.claim_ms.is_some() { &[0, 0] } else { &[] };
    let mut given = Vec::new();
    if let Some(from) = last.next().filter(|_| most > 0) {
        stream.each(db, (from, Id::MAX), false, &mut |id, entry| {
            put_entry_with(out, quota, id, entry, numbers)?;
            given.push(id);
            Ok((given.len() as u64) < most)
        })?;
    }
    let mut read = group_of(stream, key, name)?.read;
    for id in &given {
        read = match read {
            Some(read) if !stream.has_gap_from(*id) => Some(read.saturating_add(1)),
            _ => stream.count_to(db, *id)?,
        };
    }
    let group = group_of(stream, key, name)?;
    if claimed == 0 && given.is_empty() {
        return Ok(None);
    }
    group.consumer(consumer, now_ms).0.active_ms = now_ms;
    group.last = given.last().copied().unwrap_or(last);
    group.read = read;
    if !reading.keeps_none {
        group.put_pending(db, &given, &Pending { consumer: consumer.to_vec(), given_ms: now_ms, times: 1 })?;
    }
    Ok(Some(claimed + given.len()))
}

/// What this consumer had already and has not acknowledged.
fn give_again(
    db: &mut Db<'_>,
    stream: &mut Stream,
    (key, name, consumer): (&[u8], &[u8], &[u8]),
    after: Id,
    most: u64,
    out: &mut Answer<'_>,
    quota: &mut Quota,
) -> Result<usize, CommandError> {
    let now_ms = db.now_ms;
    let group = group_of(stream, key, name)?;
    join(db, group, key, consumer)?;
    let mut theirs = Vec::new();
    if let Some(from) = after.next() {
        group.each_pending_of(db, Some(consumer), (from, Id::MAX), &mut |id, pending| {
            quota.answer(size_of::<(Id, u64)>())?;
            theirs.push((id, pending.times));
            Ok((theirs.len() as u64) < most)
        })?;
    }
    for (id, times) in &theirs {
        if put_or_null(db, stream, *id, out, quota)? {
            let again = Pending { consumer: consumer.to_vec(), given_ms: now_ms, times: times.saturating_add(1) };
            group_of(stream, key, name)?.put_pending(db, &[*id], &again)?;
        }
    }
    Ok(theirs.len())
}

/// An entry, or its id alone where it was deleted meanwhile. Returns whether the entry exists.
fn put_or_null(db: &mut Db<'_>, stream: &Stream, id: Id, out: &mut Answer<'_>, quota: &mut Quota) -> Result<bool, CommandError> {
    match stream.entries.get(db, &id.bytes())? {
        Some(entry) => put_entry(out, quota, id, &entry).map(|()| true),
        None => {
            out.array(2);
            out.bulk(id.text().as_bytes());
            out.null_array();
            Ok(false)
        }
    }
}

pub(crate) fn xack(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let mut done = 0;
    if let Some((mut stream, deadline_ms)) = Stream::open(db, &args[1])?
        && let Some(group) = stream.group(&args[2])
    {
        let ids: Result<Vec<Id>, CommandError> = args.from(3).iter().map(|text| id(text, 0)).collect();
        for id in ids? {
            done += i64::from(group.remove_pending(db, id)?);
        }
        if done > 0 {
            stream.save(db, &args[1], deadline_ms)?;
        }
    }
    out.int(done);
    Ok(())
}

pub(crate) fn xpending(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    if args.len() > 3 {
        return list_pending(db, args, out);
    }
    let (mut stream, _) = open(db, &args[1], &args[2])?;
    let group = group_of(&mut stream, &args[1], &args[2])?;
    let (ends, mut counts) = (group.pending_ends(db)?, counted_consumers(db, group)?);
    counts.retain(|(_, count)| *count > 0);
    out.array(4);
    out.int(group.pending.len() as i64);
    let Some((first, last)) = ends else {
        out.null();
        out.null();
        out.null_array();
        return Ok(());
    };
    out.bulk(first.text().as_bytes());
    out.bulk(last.text().as_bytes());
    out.array(counts.len());
    for (consumer, count) in counts {
        out.array(2);
        out.bulk(&consumer.name);
        out.bulk(count.to_string().as_bytes());
    }
    Ok(())
}

fn list_pending(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (idle_ms, at) = if args.is(3, "idle") { (integer(args.get(4).ok_or(SYNTAX)?)?.max(0) as u64, 5) } else { (0, 3) };
    if args.len() > at + 4 {
        return Err(SYNTAX.into());
    }
    let most = integer(args.get(at + 2).ok_or(SYNTAX)?)?;
    let (from, to, most) = (border(&args[at], true)?, border(&args[at + 1], false)?, most.max(0) as usize);
    let (consumer, now_ms) = (args.get(at + 3), db.now_ms);
    let (mut stream, _) = open(db, &args[1], &args[2])?;
    let group = group_of(&mut stream, &args[1], &args[2])?;
    let (mut all, mut quota) = (Vec::new(), db.quota());
    group.each_pending_of(db, consumer, (from, to), &mut |id, pending| {
        if all.len() < most && now_ms.saturating_sub(pending.given_ms) >= idle_ms {
            quota.hold(pending.consumer.len())?;
            all.push((id, pending));
        }
        Ok(all.len() < most)
    })?;
    out.array(all.len());
    for (id, pending) in all {
        out.array(4);
        out.bulk(id.text().as_bytes());
        out.bulk(&pending.consumer);
        out.int(now_ms.saturating_sub(pending.given_ms) as i64);
        out.int(pending.times as i64);
    }
    Ok(())
}

/// How XCLAIM takes entries over.
struct Claim {
    given_ms: WallMs,
    times: Option<u64>,
    forces: bool,
    only_ids: bool,
}

/// Makes one entry this consumer's, if it was idle for long enough; none: it was not, or is no more.
fn claim(
    db: &mut Db<'_>,
    stream: &mut Stream,
    (key, name, consumer): (&[u8], &[u8], &[u8]),
    (id, idle_ms): (Id, u64),
    how: &Claim,
) -> Result<bool, CommandError> {
    let (now_ms, exists) = (db.now_ms, stream.entries.get(db, &id.bytes())?.is_some());
    let group = group_of(stream, key, name)?;
    let had = group.pending.get(db, &id.bytes())?.map(|bytes| Pending::decode(&bytes)).transpose()?;
    if !exists {
        group.remove_pending(db, id)?;
        return Ok(false);
    }
    let had = match had {
        Some(had) if now_ms.saturating_sub(had.given_ms) < idle_ms => return Ok(false),
        Some(had) => had,
        None if how.forces => Pending { consumer: Vec::new(), given_ms: now_ms, times: 1 },
        None => return Ok(false),
    };
    let times = how.times.unwrap_or(had.times.saturating_add(u64::from(!how.only_ids)));
    let new = Pending { consumer: consumer.to_vec(), given_ms: how.given_ms, times };
    group.put_pending(db, &[id], &new)?;
    let (consumer, _) = group.consumer(consumer, now_ms);
    (consumer.seen_ms, consumer.active_ms) = (now_ms, now_ms);
    Ok(true)
}

pub(crate) fn xclaim(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (mut stream, deadline_ms) = open(db, &args[1], &args[2])?;
    let idle_ms = integer(&args[4]).map_err(|_| "ERR Invalid min-idle-time argument for XCLAIM")?.max(0) as u64;
    let ids: Vec<Id> = args.from(5).iter().map_while(|text| Id::parse(text, 0)).collect();
    let (mut how, mut last, mut at) = (Claim { given_ms: db.now_ms, times: None, forces: false, only_ids: false }, None, 5 + ids.len());
    while at < args.len() {
        let value = || args.get(at + 1).ok_or(SYNTAX);
        let count = || {
            let wrong = || format!("ERR Invalid {} option argument for XCLAIM", args[at].to_ascii_uppercase().escape_ascii());
            value().map_err(CommandError::from).and_then(|text| number(text).ok_or_else(|| wrong().into()))
        };
        let step = match () {
            () if args.is(at, "force") => {
                how.forces = true;
                1
            }
            () if args.is(at, "justid") => {
                how.only_ids = true;
                1
            }
            () if args.is(at, "idle") => {
                how.given_ms = db.now_ms.saturating_sub(count()?);
                2
            }
            () if args.is(at, "time") => {
                how.given_ms = count()?.min(db.now_ms);
                2
            }
            () if args.is(at, "retrycount") => {
                how.times = Some(count()?);
                2
            }
            () if args.is(at, "lastid") => {
                last = Some(id(value()?, 0)?);
                2
            }
            () => return Err(format!("ERR Unrecognized XCLAIM option '{}'", args[at].escape_ascii()).into()),
        };
        at += step;
    }
    let who = (&args[1], &args[2], &args[3]);
    let group = group_of(&mut stream, who.0, who.1)?;
    join(db, group, who.0, who.2)?;
    group.last = last.map_or(group.last, |last| group.last.max(last));
    let (here, mut count, mut quota) = (out.out.len(), 0, db.quota());
    for id in ids {
        if claim(db, &mut stream, who, (id, idle_ms), &how)? {
            if how.only_ids {
                out.bulk(id.text().as_bytes())
            } else {
                put_or_null(db, &stream, id, out, &mut quota)?;
            }
            count += 1;
        }
    }
    out.array_from(here, count);
    stream.save(db, &args[1], deadline_ms)
}

/// Gives entries back to their group. They go to the consumer without a name, and count as idle since 1970, so anybody can claim them.
pub(crate) fn xnack(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (mut stream, deadline_ms) = open(db, &args[1], &args[2])?;
    let mode = ["silent", "fail", "fatal"].into_iter().find(|mode| args.is(3, mode)).ok_or("ERR mode must be SILENT, FAIL, or FATAL")?;
    let (mut ids, mut times, mut forces, mut at) = (None, (mode == "fatal").then_some(i64::MAX as u64), false, 4);
    while at < args.len() {
        let rest = args.from(at + 1);
        if args.is(at, "ids") && !rest.is_empty() {
            let count = number(&rest[0]).filter(|count| *count > 0).ok_or("ERR numids must be a positive integer")?;
            let count = usize::try_from(count).ok().filter(|count| *count < rest.len()).ok_or("ERR number of IDs doesn't match numids")?;
            ids = Some(rest.from(1).first(count));
            at += 2 + count;
        } else if args.is(at, "retrycount") && !rest.is_empty() {
            times = Some(u64::try_from(integer(&rest[0])?).map_err(|_| "ERR Invalid RETRYCOUNT value, must be >= 0")?);
            at += 2;
        } else if args.is(at, "force") {
            forces = true;
            at += 1;
        } else {
            return Err(format!("ERR Unrecognized XNACK option '{}'", args[at].escape_ascii()).into());
        }
    }
    let ids = ids.ok_or("ERR syntax error, expected IDS keyword")?;
    let mut count = 0;
    for id in ids.iter().map(|text| id(text, 0)).collect::<Result<Vec<Id>, CommandError>>()? {
        let may_create = forces && stream.entries.get(db, &id.bytes())?.is_some();
        let group = group_of(&mut stream, &args[1], &args[2])?;
        let had = match group.pending.get(db, &id.bytes())? {
            Some(bytes) => Pending::decode(&bytes)?.times,
            None if may_create => 0,
            None => continue,
        };
        let times = times.unwrap_or(had.saturating_sub(u64::from(mode == "silent")));
        group.put_pending(db, &[id], &Pending { consumer: Vec::new(), given_ms: 0, times })?;
        count += 1;
    }
    if count > 0 {
        stream.save(db, &args[1], deadline_ms)?;
    }
    out.int(count);
    Ok(())
}

/// The largest COUNT of XAUTOCLAIM, as in Redis.
const CLAIMED_MAX: u64 = i64::MAX as u64 / 16;

pub(crate) fn xautoclaim(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let idle_ms = integer(&args[4]).map_err(|_| "ERR Invalid min-idle-time argument for XAUTOCLAIM")?.max(0) as u64;
    let (from, mut most, mut only_ids, mut at) = (border(&args[5], true)?, 100, false, 6);
    while at < args.len() {
        if args.is(at, "count") && at + 1 < args.len() {
            most = number(&args[at + 1]).filter(|count| (1..=CLAIMED_MAX).contains(count)).ok_or("ERR COUNT must be > 0")?;
            at += 1;
        } else if args.is(at, "justid") {
            only_ids = true;
        } else {
            return Err(SYNTAX.into());
        }
        at += 1;
    }
    let (mut stream, deadline_ms) = open(db, &args[1], &args[2])?;
    let now_ms = db.now_ms;
    let group = group_of(&mut stream, &args[1], &args[2])?;
    join(db, group, &args[1], &args[3])?;
    let group = group.clone();
    let (mut seen, mut idle, mut next, mut quota) = (Vec::new(), 0, Id::default(), db.quota());
    group.each_pending(db, from, &mut |id, pending| {
        // It looks at ten times as many as it gives.
        if idle == most || seen.len() as u64 == most.saturating_mul(10) {
            next = id;
            return Ok(false);
        }
        let is_idle = now_ms.saturating_sub(pending.given_ms) >= idle_ms;
        idle += u64::from(is_idle);
        seen.push((id, is_idle));
        quota.hold(0).map(|()| true)
    })?;
    let how = Claim { given_ms: now_ms, times: None, forces: false, only_ids };
    let (mut claimed, mut deleted) = (Vec::new(), Vec::new());
    let first = stream.first(db)?.unwrap_or(Id::MAX);
    for (id, is_idle) in seen {
        if (claimed.len() + deleted.len()) as u64 == most {
            next = id;
            break;
        }
        // A deleted entry is reported even if it is not idle.
        let may_be_deleted = id < first || id <= stream.max_deleted;
        if !is_idle && (!may_be_deleted || stream.entries.see(db, &id.bytes(), |entry| entry.is_some())?) {
            continue;
        }
        if claim(db, &mut stream, (&args[1], &args[2], &args[3]), (id, idle_ms), &how)? { claimed.push(id) } else { deleted.push(id) }
    }
    out.array(3);
    out.bulk(next.text().as_bytes());
    out.array(claimed.len());
    for id in claimed {
        if only_ids { out.bulk(id.text().as_bytes()) } else { _ = put_or_null(db, &stream, id, out, &mut quota)? }
    }
    out.array(deleted.len());
    deleted.iter().for_each(|id| out.bulk(id.text().as_bytes()));
    stream.save(db, &args[1], deadline_ms)
}

fn put(out: &mut Answer<'_>, name: &str, value: u64) {
    out.bulk(name.as_bytes());
    out.int(value as i64);
}

/// Entries that lie together in Redis, with its usual settings: for what XINFO says of its trees.
const REDIS_NODE_ENTRIES: u64 = 100;

/// `pairs`: how many follow in all, without those of IDMP. Only a stream that uses IDMP shows them: a client for Redis 7 may refuse them.
fn put_stream(db: &mut Db<'_>, stream: &Stream, pairs: usize, out: &mut Answer<'_>) -> Done {
    out.map(pairs + if stream.producers.is_some() { 6 } else { 0 });
    put(out, "length", stream.entries.len());
    let nodes = stream.entries.len().div_ceil(REDIS_NODE_ENTRIES);
    put(out, "radix-tree-keys", nodes);
    put(out, "radix-tree-nodes", nodes + 1);
    for (name, id) in [("last-generated-id", stream.last), ("max-deleted-entry-id", stream.max_deleted)] {
        out.bulk(name.as_bytes());
        out.bulk(id.text().as_bytes());
    }
    put(out, "entries-added", stream.added);
    out.bulk(b"recorded-first-entry-id");
    out.bulk(stream.first(db)?.unwrap_or_default().text().as_bytes());
    if let Some(producers) = &stream.producers {
        put(out, "idmp-duration", producers.about.duration_s);
        put(out, "idmp-maxsize", producers.about.messages_max);
        put(out, "pids-tracked", producers.count(db)?);
        put(out, "iids-tracked", producers.messages(db)?);
        put(out, "iids-added", producers.about.added);
        put(out, "iids-duplicates", producers.about.duplicates);
    }
    Ok(())
}

fn put_ends(db: &mut Db<'_>, stream: &Stream, out: &mut Answer<'_>) -> Done {
    put(out, "groups", stream.groups.len() as u64);
    let mut quota = db.quota();
    for (name, is_back) in [("first-entry", false), ("last-entry", true)] {
        out.bulk(name.as_bytes());
        let at = out.out.len();
        stream.each(db, (Id::default(), Id::MAX), is_back, &mut |id, entry| put_entry(out, &mut quota, id, entry).map(|()| false))?;
        if out.out.len() == at {
            out.null();
        }
    }
    Ok(())
}

/// As Redis lists them.
fn by_name(stream: &Stream) -> Vec<&Group> {
    let mut groups: Vec<&Group> = stream.groups.iter().collect();
    groups.sort_by(|one, other| one.name.cmp(&other.name));
    groups
}

fn consumers_by_name(group: &Group) -> Vec<&Consumer> {
    let mut consumers: Vec<&Consumer> = group.consumers.iter().collect();
    consumers.sort_by(|one, other| one.name.cmp(&other.name));
    consumers
}

/// The same, each with the number of its pending entries.
fn counted_consumers<'g>(db: &mut Db<'_>, group: &'g Group) -> Result<Vec<(&'g Consumer, u64)>, CommandError> {
    let mut consumers: Vec<_> = group.consumers.iter().zip(group.counts(db)?).collect();
    consumers.sort_by(|one, other| one.0.name.cmp(&other.0.name));
    Ok(consumers)
}

/// How far a group is.
fn put_progress(db: &mut Db<'_>, stream: &Stream, group: &Group, out: &mut Answer<'_>) -> Done {
    out.bulk(b"last-delivered-id");
    out.bulk(group.last.text().as_bytes());
    for (name, count) in [("entries-read", group.read.map(|read| read as i64)), ("lag", stream.unread(db, group)?)] {
        out.bulk(name.as_bytes());
        match count {
            Some(count) => out.int(count),
            None => out.null(),
        }
    }
    Ok(())
}

fn put_groups(db: &mut Db<'_>, stream: &Stream, out: &mut Answer<'_>) -> Done {
    out.array(stream.groups.len());
    for group in by_name(stream) {
        out.map(6);
        out.bulk(b"name");
        out.bulk(&group.name);
        put(out, "consumers", group.consumers.len() as u64);
        put(out, "pending", group.pending.len());
        put_progress(db, stream, group, out)?;
    }
    Ok(())
}

/// Entries that FULL shows where it says no COUNT.
const FULL_ENTRIES: usize = 10;

/// XINFO STREAM with FULL: entries, groups, consumers and what is pending, so many of each at most.
fn put_all(db: &mut Db<'_>, stream: &Stream, most: usize, out: &mut Answer<'_>) -> Done {
    put_stream(db, stream, 9, out)?;
    out.bulk(b"entries");
    let (at, mut count, mut quota) = (out.out.len(), 0, db.quota());
    stream.each(db, (Id::default(), Id::MAX), false, &mut |id, entry| {
        put_entry(out, &mut quota, id, entry)?;
        count += 1;
        Ok(count < most)
    })?;
    out.array_from(at, count);
    out.bulk(b"groups");
    out.array(stream.groups.len());
    for group in by_name(stream) {
        // The first entries of the group. Of each consumer, how many it has and the first ones.
        let (mut pending, mut by_consumer) = (Vec::new(), BTreeMap::<Vec<u8>, (u64, Vec<(Id, Pending)>)>::new());
        group.each_pending(db, Id::default(), &mut |id, one| {
            let (count, theirs) = by_consumer.entry(one.consumer.clone()).or_default();
            *count += 1;
            for shown in [&mut pending, theirs].into_iter().filter(|shown| shown.len() < most) {
                quota.hold(one.consumer.len())?;
                shown.push((id, one.clone()));
            }
            Ok(true)
        })?;
        out.map(7);
        out.bulk(b"name");
        out.bulk(&group.name);
        put_progress(db, stream, group, out)?;
        put(out, "pel-count", group.pending.len());
        put_pending(&pending, true, out);
        out.bulk(b"consumers");
        out.array(group.consumers.len());
        for consumer in consumers_by_name(group) {
            let (count, theirs) = by_consumer.remove(&consumer.name).unwrap_or_default();
            out.map(5);
            out.bulk(b"name");
            out.bulk(&consumer.name);
            put(out, "seen-time", consumer.seen_ms);
            out.bulk(b"active-time");
            out.int(if consumer.active_ms == 0 { -1 } else { consumer.active_ms as i64 });
            put(out, "pel-count", count);
            put_pending(&theirs, false, out);
        }
    }
    Ok(())
}

fn put_pending(pending: &[(Id, Pending)], with_names: bool, out: &mut Answer<'_>) {
    out.bulk(b"pending");
    out.array(pending.len());
    for (id, one) in pending {
        out.array(if with_names { 4 } else { 3 });
        out.bulk(id.text().as_bytes());
        if with_names {
            out.bulk(&one.consumer);
        }
        out.int(one.given_ms as i64);
        out.int(one.times as i64);
    }
}

/// What follows XINFO STREAM and its key: how many of each FULL shows; none: it is not FULL.
fn most_of(args: Args<'_>) -> Result<Option<usize>, CommandError> {
    match args.len() {
        3 => Ok(None),
        4 if args.is(3, "full") => Ok(Some(FULL_ENTRIES)),
        6 if args.is(3, "full") && args.is(4, "count") => {
            let count = integer(&args[5])?;
            Ok(Some(match count {
                0 => usize::MAX,
                count => usize::try_from(count).unwrap_or(FULL_ENTRIES),
            }))
        }
        _ => Err(wrong_options(args)),
    }
}

pub(crate) fn xinfo(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let word = ["stream", "groups", "consumers"].into_iter().find(|word| args.is(1, word));
    let (Some(word), Some(key)) = (word, args.get(2)) else {
        return Err(match word {
            Some(word) => format!("ERR wrong number of arguments for 'xinfo|{word}' command").into(),
            None => format!("ERR unknown subcommand '{}'. Try XINFO HELP.", args[1].escape_ascii()).into(),
        });
    };
    if word != "stream" && args.len() > 3 + usize::from(word == "consumers") {
        return Err(wrong_options(args));
    }
    let (stream, _) = Stream::open(db, key)?.ok_or(crate::db::NO_SUCH_KEY)?;
    let now_ms = db.now_ms;
    match word {
        "stream" => match most_of(args)? {
            Some(most) => put_all(db, &stream, most, out)?,
            None => {
                put_stream(db, &stream, 10, out)?;
                put_ends(db, &stream, out)?;
            }
        },
        "groups" => put_groups(db, &stream, out)?,
        _ => {
            let name = args.get(3).ok_or(SYNTAX)?;
            let missing = || format!("NOGROUP No such consumer group '{}' for key name '{}'", name.escape_ascii(), key.escape_ascii());
            let group = stream.groups.iter().find(|group| group.name == name).ok_or_else(missing)?;
            let consumers = counted_consumers(db, group)?;
            out.array(consumers.len());
            for (consumer, count) in consumers {
                out.map(4);
                out.bulk(b"name");
                out.bulk(&consumer.name);
                put(out, "pending", count);
                put(out, "idle", now_ms.saturating_sub(consumer.seen_ms));
                out.bulk(b"inactive");
                out.int(if consumer.active_ms == 0 { -1 } else { now_ms.saturating_sub(consumer.active_ms) as i64 });
            }
        }
    }
    Ok(())
}
