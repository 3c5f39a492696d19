//! `RESTORE-PIECE key ttl piece [ABSTTL] [AFTER count]`: stores a piece that `DUMP-PIECE` gave, or a part of one.
//!
//! Without `AFTER` the piece replaces the key. With it the piece is added, and `count` is the number of items that were sent before,
//! without hash fields that have a deadline. Sending a piece twice changes nothing. `ttl` is as in `RESTORE`.
//!
//! `RESTORE-STAGED key ttl string [ABSTTL] [AFTER count]` does the same with a piece that is too long for a request. It lies in a string.

use super::piece::{GroupHash, ITEM_BYTES_MAX, Item};
use crate::bloom::Filter;
use crate::db::{Class, CommandError, Db, Done, SYNTAX};
use crate::hashes::{check_element, check_value};
use crate::json;
use crate::storage::collection::{List, Members, SortedSet};
use crate::streams::stream::{ENTRY_BYTES_MAX, Group, Id, Pending, Stream, number};
use crate::strings::long_strings::{Text, too_long};
use ringkv_base::codec::Reader;
use ringkv_base::limits::{CHUNK_BYTES, FIELD_DEADLINE_MS_MAX, STRING_BYTES_MAX};
use ringkv_base::record::CollectionType;
use ringkv_wire::resp::{Answer, Args};

const DAMAGED: &str = "ERR this is no piece that DUMP-PIECE gave";
const LOST: &str = "ERR the key does not have the pieces before this one";
/// Items of one command. They are decoded all at once.
const ITEMS_MAX: usize = 65_536;
/// Checking so many bytes, or comparing so many names, takes about as long as looking up a key.
const BYTES_OF_LOOKUP: usize = 256;
const NAMES_OF_LOOKUP: usize = 64;

pub(crate) fn restore_piece(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    restore(db, args, &args[3], out)
}

pub(crate) fn restore_staged(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (staged, mut piece) = (Text::open(db, &args[3])?.ok_or(LOST)?, Vec::new());
    if staged.len > ITEM_BYTES_MAX {
        return Err(format!("ERR a staged piece has at most {ITEM_BYTES_MAX} bytes").into());
    }
    staged.read(db, &args[3], 0..staged.len, &mut piece)?;
    restore(db, args, &piece, out)
}

fn restore(db: &mut Db<'_>, args: Args<'_>, piece: &[u8], out: &mut Answer<'_>) -> Done {
    let (key, is_absolute) = (&args[1], args.is(4, "absttl"));
    let options = args.from(4 + usize::from(is_absolute));
    let after = match options.len() {
        0 => None,
        2 if options.is(0, "after") => Some(number(&options[1]).ok_or("ERR Invalid AFTER value, must be >= 0")?),
        _ => return Err(SYNTAX.into()),
    };
    let ttl = number(&args[2]).ok_or("ERR Invalid TTL value, must be >= 0")?;
    let deadline_ms = if is_absolute || ttl == 0 { ttl } else { db.now_ms.saturating_add(ttl).min(i64::MAX as u64) };
    db.work((piece.len() / BYTES_OF_LOOKUP) as u32)?;
    store(db, key, &checked(piece)?, deadline_ms, after)?;
    out.ok();
    Ok(())
}

/// `RESTORE-KEYS (key deadline piece)...` stores whole keys. A deadline counts from 1970, and 0 is none.
pub(crate) fn restore_keys(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    if args.len() % 3 != 1 {
        return Err(SYNTAX.into());
    }
    let deadline_at = |at: usize| number(&args[at + 1]).ok_or("ERR Invalid TTL value, must be >= 0");
    for at in (1..args.len()).step_by(3) {
        db.work((args[at + 2].len() / BYTES_OF_LOOKUP) as u32)?;
        deadline_at(at)?;
        checked(&args[at + 2])?;
    }
    db.want(args.from(1).iter().step_by(3))?;
    for at in (1..args.len()).step_by(3) {
        store(db, &args[at], &checked(&args[at + 2])?, deadline_at(at)?, None)?;
    }
    out.ok();
    Ok(())
}

fn store(db: &mut Db<'_>, key: &[u8], items: &[Item<'_>], deadline_ms: u64, after: Option<u64>) -> Done {
    if (1..=db.now_ms).contains(&deadline_ms) {
        if db.remove(key)? {
            db.event(Class::Generic, "del", key);
        }
        return Ok(());
    }
    db.building(key, |db| put(db, key, items, deadline_ms, after))?;
    db.event(Class::Generic, "restore", key);
    Ok(())
}

/// Stores items that `checked` gave. What can fail is found out before the key is removed.
pub(crate) fn put(db: &mut Db<'_>, key: &[u8], items: &[Item<'_>], deadline_ms: u64, after: Option<u64>) -> Done {
    match (after, items[0]) {
        (None, Item::FilterSlice { .. }) | (Some(_), Item::String(_) | Item::Json(_) | Item::Filter(_)) => return Err(DAMAGED.into()),
        (None, Item::String(text)) => db.check_string_len(text.len())?,
        // A crossing command takes its lock with this look. It should not build twice.
        (None, Item::Json(_) | Item::Filter(_)) => _ = db.exists(key)?,
        (None, Item::Slice { len, .. }) => db.check_string_len(len as usize).and_then(|()| db.remove(key).map(drop))?,
        (None, _) => _ = db.remove(key)?,
        (Some(1..), _) if !db.exists(key)? => return Err(LOST.into()),
        (Some(_), _) => {}
    }
    match (items[0], items[0].collection()) {
        (Item::String(text), _) => db.put_string(key, text, deadline_ms)?,
        (Item::Json(text), _) => {
            json::head_of(db, text).and_then(|head| db.set_collection(key, CollectionType::Json, head, deadline_ms))?
        }
        (Item::Slice { len, .. }, _) => add_to_string(db, key, len as usize, items)?,
        (_, Some(CollectionType::Bloom)) => add_to_filter(db, key, items)?,
        (_, Some(CollectionType::List)) => add_to_list(db, key, items, after.unwrap_or(0))?,
        (_, Some(CollectionType::SortedSet)) => add_to_sorted_set(db, key, items)?,
        (_, Some(CollectionType::Stream)) => add_to_stream(db, key, items)?,
        _ => add_members(db, key, items)?,
    }
    if db.deadline(key)?.is_some_and(|had_ms| had_ms != deadline_ms) {
        db.set_deadline(key, deadline_ms)?;
    }
    Ok(())
}

/// Whether an item may stand in a piece that begins with `first`.
fn may_follow(first: Item<'_>, item: Item<'_>) -> bool {
    match (first, item) {
        (_, Item::String(_) | Item::Json(_) | Item::Filter(_)) => false,
        (Item::Slice { len, .. }, Item::Slice { len: other, .. }) => len == other,
        _ => first.collection() == item.collection(),
    }
}

/// The items of a piece: at least one, all of one type, and all within a node's bounds.
pub(crate) fn checked(piece: &[u8]) -> Result<Vec<Item<'_>>, CommandError> {
    let (mut reader, mut items) = (Reader::new(piece), Vec::<Item<'_>>::new());
    while items.is_empty() || !reader.is_empty() {
        let item = Item::read(&mut reader).map_err(|_| DAMAGED)?;
        if items.first().is_some_and(|first| !may_follow(*first, item)) {
            return Err(DAMAGED.into());
        }
        if items.len() == ITEMS_MAX {
            return Err(format!("ERR a piece has at most {ITEMS_MAX} items; cut it between two of them").into());
        }
        check(item)?;
        items.push(item);
    }
    Ok(items)
}

fn check(item: Item<'_>) -> Done {
    match item {
        Item::Slice { len, .. } if len > STRING_BYTES_MAX as u64 => Err(too_long()),
        Item::Slice { len, offset, bytes } if offset.saturating_add(bytes.len() as u64) > len => Err(DAMAGED.into()),
        Item::Filter(description) => Filter::described(description).map(drop),
        Item::String(_) | Item::Slice { .. } | Item::FilterSlice { .. } | Item::Json(_) => Ok(()),
        Item::Scored { score, .. } if score.is_nan() => Err(DAMAGED.into()),
        Item::Field { deadline_ms, .. } if deadline_ms > FIELD_DEADLINE_MS_MAX => Err(DAMAGED.into()),
        Item::ListValue(text) => check_value(text),
        Item::SetMember(text) | Item::Scored { member: text, .. } => check_element(text),
        Item::Field { name, value, .. } => check_element(name).and_then(|()| check_value(value)),
        Item::Entry { fields: [], .. } => Err(DAMAGED.into()),
        Item::Entry { fields, .. } if fields.len() > ENTRY_BYTES_MAX => {
            Err(format!("ERR an entry of a stream has at most {ENTRY_BYTES_MAX} bytes").into())
        }
        Item::Entry { fields, .. } => {
            let mut reader = Reader::new(fields);
            while !reader.is_empty() {
                for _field_and_value in 0..2 {
                    reader.bytes().map_err(|_| DAMAGED)?;
                }
            }
            Ok(())
        }
        Item::Group { name, .. } | Item::Consumer { name, .. } | Item::Pending { consumer: name, .. } if name.len() > CHUNK_BYTES => {
            Err(DAMAGED.into())
        }
        Item::Message { message, .. } => message.check(),
        Item::Idempotency(_) | Item::Counters { .. } | Item::Group { .. } | Item::Consumer { .. } | Item::Pending { .. } => Ok(()),
    }
}

fn add_to_string(db: &mut Db<'_>, key: &[u8], len: usize, items: &[Item<'_>]) -> Done {
    let slices =
        items.iter().filter_map(|item| if let Item::Slice { offset, bytes, .. } = *item { Some((offset as usize, bytes)) } else { None });
    Text::or_empty(db, key)?.write(db, key, len, slices)
}

fn add_to_filter(db: &mut Db<'_>, key: &[u8], items: &[Item<'_>]) -> Done {
    let mut filter =
        if let Item::Filter(description) = items[0] { Filter::described(description)? } else { Filter::open(db, key)?.ok_or(LOST)? };
    let slices = || {
        items.iter().filter_map(|item| if let Item::FilterSlice { offset, bytes } = *item { Some((offset as usize, bytes)) } else { None })
    };
    if slices().any(|(offset, bytes)| offset.saturating_add(bytes.len()) > filter.len()) {
        return Err(DAMAGED.into());
    }
    slices().try_for_each(|(offset, bytes)| filter.write(db, offset, bytes))?;
    filter.save(db, key)
}

fn add_to_list(db: &mut Db<'_>, key: &[u8], items: &[Item<'_>], before: u64) -> Done {
    let (mut list, deadline_ms) = List::open(db, key)?.unwrap_or_else(|| (List::empty(), 0));
    if list.len() == before + items.len() as u64 {
        // The piece has come before, and its answer was lost.
        return Ok(());
    }
    if list.len() != before {
        return Err(LOST.into());
    }
    for item in items {
        db.work(1)?;
        if let Item::ListValue(value) = item {
            list.push(db, false, value)?;
        }
    }
    list.save(db, key, deadline_ms).map(drop)
}

fn add_members(db: &mut Db<'_>, key: &[u8], items: &[Item<'_>]) -> Done {
    let mut members = if matches!(items[0], Item::SetMember(_)) { Members::set(db, key)? } else { Members::hash(db, key)? };
    for item in items {
        db.work(1)?;
        match *item {
            Item::SetMember(member) => _ = members.put(db, member, b"")?,
            Item::Field { name, value, deadline_ms } if deadline_ms == 0 || deadline_ms > db.now_ms => {
                members.put(db, name, value)?;
                if deadline_ms != 0 {
                    members.set_time(db, name, deadline_ms)?;
                }
            }
            _ => {}
        }
    }
    members.save(db, key).map(drop)
}

fn add_to_sorted_set(db: &mut Db<'_>, key: &[u8], items: &[Item<'_>]) -> Done {
    let (mut set, deadline_ms) = SortedSet::open(db, key)?.unwrap_or_else(|| (SortedSet::empty(), 0));
    for item in items {
        db.work(1)?;
        if let Item::Scored { member, score } = *item {
            let had = set.score(db, member)?;
            if had != Some(score) {
                set.put(db, member, score, had)?;
            }
        }
    }
    set.save(db, key, deadline_ms).map(drop)
}

fn add_to_stream(db: &mut Db<'_>, key: &[u8], items: &[Item<'_>]) -> Done {
    let (mut stream, deadline_ms) = Stream::open(db, key)?.unwrap_or_else(|| (Stream::empty(), 0));
    let mut hashes: Vec<GroupHash> = stream.groups.iter().map(|group| GroupHash::of(&group.name)).collect();
    let mut top = None;
    stream.each(db, (Id::default(), Id::MAX), true, &mut |id, _| {
        top = Some(id);
        Ok(false)
    })?;
    for item in items {
        db.work(1 + (hashes.len() / NAMES_OF_LOOKUP) as u32)?;
        let place = |group: GroupHash| hashes.iter().position(|known| *known == group);
        match *item {
            Item::Counters { last, max_deleted, added } => {
                (stream.last, stream.max_deleted, stream.added) = (stream.last.max(last), max_deleted, added);
            }
            Item::Entry { id, fields } if Some(id) > top => {
                stream.entries.append(db, &id.bytes(), fields)?;
                (top, stream.last) = (Some(id), stream.last.max(id));
            }
            Item::Entry { id, fields } => _ = stream.entries.put(db, &id.bytes(), fields)?,
            Item::Group { name, last, read } => match place(GroupHash::of(name)) {
                Some(at) => (stream.groups[at].last, stream.groups[at].read) = (last, read),
                None => {
                    stream.groups.push(Group::new(name, last, read));
                    hashes.push(GroupHash::of(name));
                }
            },
            Item::Consumer { group, .. } | Item::Pending { group, .. } => {
                add_to_group(db, &mut stream.groups[place(group).ok_or(LOST)?], *item)?;
            }
            Item::Idempotency(about) => stream.producers_mut().about = about,
            Item::Message { message, id } => stream.producers_mut().remember(db, message, id)?,
            _ => {}
        }
    }
    stream.added = stream.added.max(stream.entries.len());
    stream.save(db, key, deadline_ms)
}

fn add_to_group(db: &mut Db<'_>, group: &mut Group, item: Item<'_>) -> Done {
    db.work((group.consumers.len() / NAMES_OF_LOOKUP) as u32)?;
    match item {
        Item::Consumer { name, seen_ms, active_ms, .. } => {
            let (consumer, _) = group.consumer(name, seen_ms);
            (consumer.seen_ms, consumer.active_ms) = (seen_ms, active_ms);
        }
        Item::Pending { id, consumer, given_ms, times, .. } => {
            // The consumer is new if it joined the group while the stream was read.
            group.put_pending(db, &[id], &Pending { consumer: consumer.to_vec(), given_ms, times })?;
        }
        _ => {}
    }
    Ok(())
}
