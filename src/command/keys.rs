//! Commands for keys of any type.

pub mod audit;
pub mod describe;
pub mod dump;
pub mod expiry;
pub mod glob;
pub mod scan;
pub(crate) mod sort;
pub(crate) mod whole;

use super::db::{Class, CommandError, Content, Db, Done, NO_SUCH_KEY, SYNTAX, Stored, Use};
use super::{bloom, json};
use crate::keys::whole::type_word;
use crate::storage::collection::{List, Members, SCORE_BYTES, SortedSet, copied, roots_of};
use crate::storage::members::due_of;
use crate::streams::stream::{Id, Stream, number};
use crate::strings::long_strings::pieces_of;
use ringkv_base::record::CollectionType;
use ringkv_base::time::WallMs;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Answer, Args};

/// Redis keeps short strings beside their key's object, and clients may ask which form one has.
const EMBEDDED_BYTES_MAX: usize = 44;
/// RENAME puts a longer string into pieces.
const MOVED_BYTES_MAX: usize = 16 * 1024;
/// No collection of more elements counts as small, whatever the settings say: all of them are looked at for that.
const COMPACT_LEN_MAX: u64 = 16 * 1024;
/// Whole numbers below this share one object in Redis, and the count of its users is this.
const SHARED_BELOW: i64 = 10_000;
const SHARED_COUNT: i64 = i32::MAX as i64;
const NO_FREQUENCY: &str = "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching \
                            between policies at runtime LRU and LFU data will take some time to adjust.";
const NO_IDLE_TIME: &str = "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching between \
                            policies at runtime LRU and LFU data will take some time to adjust.";

pub fn del(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    db.without_bytes(|db| db.want_named(args.from(1).iter()))?;
    let mut gone = 0;
    for key in args.from(1).iter() {
        if db.remove(key)? {
            db.event(Class::Generic, "del", key);
            gone += 1;
        }
    }
    out.int(gone);
    Ok(())
}

/// DEL, where keys have to make room for others.
pub fn evict(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    evict_keys(db, args, false, out)
}

/// The same for the `volatile-*` policies. A key stays if it has lost its deadline since it was chosen.
pub fn evict_expiring(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    evict_keys(db, args, true, out)
}

fn evict_keys(db: &mut Db<'_>, args: Args<'_>, needs_deadline: bool, out: &mut Answer<'_>) -> Done {
    db.without_bytes(|db| db.want_named(args.from(1).iter()))?;
    let mut removed = 0;
    for key in args.from(1).iter() {
        if (!needs_deadline || db.deadline(key)? != Some(0)) && db.remove(key)? {
            db.record_removal(key);
            db.event(Class::Evicted, "evicted", key);
            removed += 1;
        }
    }
    out.int(removed);
    Ok(())
}

pub fn exists(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    db.set_silent(true);
    touch(db, args, out)
}

/// Counts the keys that are there, as EXISTS does, and each counts as used.
pub(crate) fn touch(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    db.without_bytes(|db| db.want_named(args.from(1).iter()))?;
    let mut found = 0;
    for key in args.from(1).iter() {
        found += i64::from(db.exists(key)?);
    }
    out.int(found);
    Ok(())
}

/// As TYPE says it.
fn type_name(content: &Content<'_>) -> &'static str {
    type_word(if let Content::Collection { of, .. } = content { Some(*of) } else { None })
}

pub fn type_of(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    db.set_silent(true);
    let missing = if db.is_feed(&args[1]) { "stream" } else { "none" };
    out.status(db.without_bytes(|db| db.look(&args[1], |stored| stored.map_or(missing, |stored| type_name(&stored.content))))?);
    Ok(())
}

/// A value on its way to another key.
pub enum Taken {
    String(Vec<u8>),
    Collection(CollectionType, Vec<u8>),
}

/// The value of a key, and its deadline.
///
/// # Errors
/// `Retry`.
pub fn take(db: &mut Db<'_>, key: &[u8]) -> Result<Option<(Taken, WallMs)>, CommandError> {
    db.look(key, |stored| {
        stored.map(|Stored { content, deadline_ms }| match content {
            Content::String(value) => (Taken::String(value.to_vec()), deadline_ms),
            Content::Collection { of, bytes } => (Taken::Collection(of, bytes.to_vec()), deadline_ms),
        })
    })
}

fn put(db: &mut Db<'_>, key: &[u8], (value, deadline_ms): (Taken, WallMs)) -> Done {
    match value {
        Taken::String(value) => db.set_string(key, value, deadline_ms),
        Taken::Collection(of, bytes) => db.set_collection(key, of, bytes, deadline_ms),
    }
}

/// Stores a copy of the value that `from` has. It shares neither nodes nor a rank index with it.
///
/// # Errors
/// `Retry`.
pub fn put_copy(db: &mut Db<'_>, from: &[u8], to: &[u8], (mut value, deadline_ms): (Taken, WallMs)) -> Done {
    if let Taken::Collection(of, bytes) = &mut value
        && (!roots_of(*of, bytes)?.is_empty() || *of == CollectionType::SortedSet && crate::sorted_sets::lift::index_of(bytes).is_some())
    {
        *bytes = db.building(to, |db| copied(db, from, *of, bytes))?;
    }
    put(db, to, (value, deadline_ms))
}

/// Within a partition, the nodes of a large collection stay where they are: only its key changes.
fn move_key(db: &mut Db<'_>, from: &[u8], to: &[u8]) -> Done {
    let value = take(db, from)?.ok_or(NO_SUCH_KEY)?;
    if from == to {
        return Ok(());
    }
    if to.len() > from.len() {
        db.need_room_for_name()?;
    }
    if db.keys.are_together(from, to) {
        let due_ms = if let Taken::Collection(of, bytes) = &value.0 { due_of(*of, bytes).1 } else { 0 };
        let (roots, deadline_ms) = db.roots(from)?;
        if let Taken::Collection(CollectionType::SortedSet, bytes) = &value.0
            && let Some(index_id) = SortedSet::decode(bytes)?.index_id()
        {
            db.writes.renamed.entry(index_id).or_insert_with(|| from.to_vec());
        }
        match value {
            // This costs as much as a copy, and the next RENAME copies nothing.
            (Taken::String(value), deadline_ms) if value.len() > MOVED_BYTES_MAX && db.keys.has_large_values() => {
                db.set_in_pieces(to, &value, deadline_ms)?;
            }
            value => put(db, to, value)?,
        }
        db.list_times(from, due_ms, 0);
        db.unlist_end(from, deadline_ms, &roots);
        db.forget(from);
    } else {
        put_copy(db, from, to, value)?;
        db.remove(from)?;
    }
    db.event(Class::Generic, "rename_from", from);
    db.event(Class::Generic, "rename_to", to);
    Ok(())
}

pub(crate) fn rename(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    move_key(db, &args[1], &args[2])?;
    out.ok();
    Ok(())
}

pub(crate) fn renamenx(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    if !db.exists(&args[1])? {
        return Err(NO_SUCH_KEY.into());
    }
    let is_free = !db.exists(&args[2])?;
    if is_free {
        move_key(db, &args[1], &args[2])?;
    }
    out.int(i64::from(is_free));
    Ok(())
}

pub(crate) fn copy(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (mut replaces, mut at) = (false, 3);
    while at < args.len() {
        if args.is(at, "replace") {
            replaces = true;
        } else if args.is(at, "db") && at + 1 < args.len() {
            return Err("ERR COPY to another database is not supported inside a script".into());
        } else {
            return Err(SYNTAX.into());
        }
        at += 1;
    }
    if args[1] == args[2] {
        return Err("ERR source and destination objects are the same".into());
    }
    let Some(value) = take(db, &args[1])? else {
        out.int(0);
        return Ok(());
    };
    if !replaces && db.exists(&args[2])? {
        out.int(0);
        return Ok(());
    }
    put_copy(db, &args[1], &args[2], value)?;
    db.event(Class::Generic, "copy_to", &args[2]);
    out.int(1);
    Ok(())
}

/// OBJECT: what Redis would say of a key that is not kept as Redis keeps it.
pub(crate) fn object(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let word = ["encoding", "refcount", "idletime", "freq"].into_iter().find(|word| args.is(1, word));
    let (Some(word), 3) = (word, args.len()) else {
        return Err(
            format!("ERR unknown subcommand or wrong number of arguments for '{}'. Try OBJECT HELP.", args[1].escape_ascii()).into()
        );
    };
    db.set_silent(true);
    if !db.exists(&args[2])? {
        out.null();
        return Ok(());
    }
    match (word, db.use_of(&args[2])) {
        ("encoding", _) => {
            let name = encoding(db, &args[2])?;
            out.bulk(name.as_bytes());
        }
        ("refcount", _) => {
            let is_shared = db.look(&args[2], |stored| match stored.map(|stored| stored.content) {
                Some(Content::String(text)) => parse_i64(text).is_some_and(|number| (0..SHARED_BELOW).contains(&number)),
                _ => false,
            })?;
            out.int(if is_shared { SHARED_COUNT } else { 1 });
        }
        ("idletime", Some(Use::IdleMs(idle_ms))) => out.int((idle_ms / 1000) as i64),
        ("idletime", Some(Use::Frequency(_))) => return Err(NO_IDLE_TIME.into()),
        ("idletime", None) => out.int(0),
        (_, Some(Use::Frequency(frequency))) => out.int(i64::from(frequency)),
        _ => return Err(NO_FREQUENCY.into()),
    }
    Ok(())
}

/// Beside a key and its value, and beside each node of a large collection.
const KEY_BYTES: u64 = 48;
const NODE_BYTES: f64 = 1.4;
const SAMPLES: u64 = 5;

/// MEMORY USAGE: what a key takes, mostly on disk, estimated from some of its elements.
pub(crate) fn memory(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    match args.len() {
        3 | 5 if args.is(1, "usage") => {
            let samples = match args.get(4) {
                Some(count) if args.is(3, "samples") => number(count).ok_or(SYNTAX)?,
                Some(_) => return Err(SYNTAX.into()),
                None => SAMPLES,
            };
            match usage(db, &args[2], if samples == 0 { u64::MAX } else { samples })? {
                Some(bytes) => out.int(bytes as i64),
                None => out.null(),
            }
        }
        _ => return Err(SYNTAX.into()),
    }
    Ok(())
}

fn usage(db: &mut Db<'_>, key: &[u8], samples: u64) -> Result<Option<u64>, CommandError> {
    let Some((value, _)) = take(db, key)? else { return Ok(None) };
    let (of, bytes) = match value {
        Taken::String(value) => return Ok(Some(KEY_BYTES + (key.len() + value.len()) as u64)),
        Taken::Collection(of, bytes) => (of, bytes),
    };
    let own = KEY_BYTES + (key.len() + bytes.len()) as u64;
    if roots_of(of, &bytes)?.is_empty() {
        return Ok(Some(own));
    }
    let (mut seen, mut taken) = (0u64, 0u64);
    let mut look = |bytes: usize| {
        (seen, taken) = (seen + 1, taken + bytes as u64);
        Ok(seen < samples)
    };
    let len = match of {
        CollectionType::Hash | CollectionType::Set => {
            let members = if of == CollectionType::Hash { Members::hash(db, key)? } else { Members::set(db, key)? };
            members.walk(db, &mut |first, second| look(first.len() + second.len()))?;
            members.len()
        }
        // A large one has its members twice.
        CollectionType::SortedSet => {
            let set = SortedSet::open(db, key)?.map_or_else(SortedSet::empty, |(set, _)| set);
            set.walk(db, 0, false, &mut |member, _| look(2 * (SCORE_BYTES + member.len())))?;
            set.len()
        }
        CollectionType::List => {
            let list = List::open(db, key)?.map_or_else(List::empty, |(list, _)| list);
            list.walk(db, 0, false, &mut |value| look(value.len()))?;
            list.len()
        }
        CollectionType::String => return Ok(Some(own + pieces_of(&bytes)?.stored_bytes())),
        CollectionType::Json => return Ok(Some(own + json::node_bytes(db, &bytes)?)),
        CollectionType::Bloom => return Ok(Some(own + bloom::node_bytes(&bytes)?)),
        CollectionType::Stream => {
            let stream = Stream::open(db, key)?.map_or_else(Stream::empty, |(stream, _)| stream);
            stream.each(db, (Id::default(), Id::MAX), false, &mut |_, entry| look(entry.len()))?;
            stream.entries.len()
        }
    };
    Ok(Some(own + (taken as f64 / seen.max(1) as f64 * len as f64 * NODE_BYTES) as u64))
}

/// The name that Redis 7.4 has for the form in which it would keep the value.
pub(super) fn encoding(db: &mut Db<'_>, key: &[u8]) -> Result<&'static str, CommandError> {
    let Some((value, _)) = take(db, key)? else { return Ok("raw") };
    let compact = db.compact();
    let is_few = |len: u64, (len_max, _): (u64, usize)| len <= len_max.min(COMPACT_LEN_MAX);
    Ok(match value {
        Taken::String(value) if parse_i64(&value).is_some() => "int",
        Taken::String(value) if value.len() <= EMBEDDED_BYTES_MAX => "embstr",
        Taken::String(_) | Taken::Collection(CollectionType::String | CollectionType::Json | CollectionType::Bloom, _) => "raw",
        Taken::Collection(CollectionType::Hash, _) => {
            let (hash, bytes_max) = (Members::hash(db, key)?, compact.hash.1);
            let is_small =
                is_few(hash.len(), compact.hash) && are_all(db, &hash, |field, value| field.len().max(value.len()) <= bytes_max)?;
            match (is_small, hash.has_times()) {
                (true, false) => "listpack",
                (true, true) => "listpackex",
                (false, _) => "hashtable",
            }
        }
        Taken::Collection(CollectionType::Set, _) => {
            let (set, bytes_max) = (Members::set(db, key)?, compact.set.1);
            if is_few(set.len(), (compact.numbers, 0)) && are_all(db, &set, |member, _| parse_i64(member).is_some())? {
                "intset"
            } else if is_few(set.len(), compact.set) && are_all(db, &set, |member, _| member.len() <= bytes_max)? {
                "listpack"
            } else {
                "hashtable"
            }
        }
        Taken::Collection(CollectionType::SortedSet, _) => {
            let (set, bytes_max) = (SortedSet::open(db, key)?.map_or_else(SortedSet::empty, |(set, _)| set), compact.sorted_set.1);
            let mut is_small = is_few(set.len(), compact.sorted_set);
            if is_small {
                set.walk(db, 0, false, &mut |member, _| {
                    is_small = member.len() <= bytes_max;
                    Ok(is_small)
                })?;
            }
            if is_small { "listpack" } else { "skiplist" }
        }
        Taken::Collection(CollectionType::Stream, _) => "stream",
        Taken::Collection(CollectionType::List, _) => {
            let list = List::open(db, key)?.map_or_else(List::empty, |(list, _)| list);
            if is_small_list(db, &list, compact.list)? { "listpack" } else { "quicklist" }
        }
    })
}

fn are_all(db: &mut Db<'_>, members: &Members, is_so: impl Fn(&[u8], &[u8]) -> bool) -> Result<bool, CommandError> {
    let mut are_all = true;
    members.walk(db, &mut |first, second| {
        are_all = is_so(first, second);
        Ok(are_all)
    })?;
    Ok(are_all)
}

/// Whether Redis would keep a list in one piece: up to a number of elements, or up to a number of bytes in the form of a listpack.
fn is_small_list(db: &mut Db<'_>, list: &List, most: i64) -> Result<bool, CommandError> {
    if most >= 0 {
        return Ok(list.len() <= most as u64);
    }
    let (bytes_max, mut bytes) = (4096 << (-1 - most.max(-5)), 7);
    list.walk(db, 0, false, &mut |value| {
        let own = match parse_i64(value).map(|number| number.unsigned_abs().leading_zeros()) {
            Some(57..) => 1,
            Some(52..) => 2,
            Some(32..) => 5,
            Some(_) => 9,
            None => value.len() + if value.len() < 64 { 1 } else { 2 },
        };
        bytes += own + if own < 128 { 1 } else { 2 };
        Ok(bytes <= bytes_max)
    })?;
    Ok(bytes <= bytes_max)
}
