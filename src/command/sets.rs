//! Sets, and what two or more of them have in common.

pub(crate) mod gathered;
pub(crate) mod set_algebra;
pub(crate) mod sieve;

use super::db::{Class, CommandError, Db, Done, SYNTAX};
use super::hashes::check_element;
use super::lists::positive;
use super::strings::integer;
use crate::db::slices::{each, mapped};
use crate::keys::scan::{cursor_of, scan_members};
use crate::sets::gathered::Gathered;
use crate::sets::sieve::{Input, Sieve};
use crate::storage::collection::Members;
use crate::storage::draw;
use crate::storage::small;
use ringkv_base::record::CollectionType;
use ringkv_feed::change::Found;
use ringkv_wire::resp::{Answer, Args};
use std::collections::HashSet;

pub(crate) fn sadd(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    args.from(2).iter().try_for_each(check_element)?;
    let add_all = |db: &mut Db<'_>, mut set: Members| {
        let mut new = 0;
        for member in args.from(2).iter() {
            new += i64::from(set.put(db, member, b"")?.is_none());
        }
        if new > 0 {
            set.save(db, &args[1])?;
        }
        Ok(new)
    };
    let new = match args.len() {
        3 => small::add(db, (&args[1], &args[2]), add_all)?,
        _ => Members::set(db, &args[1]).and_then(|set| add_all(db, set))?,
    };
    if new > 0 {
        db.event(Class::Set, "sadd", &args[1]);
    }
    out.int(new);
    Ok(())
}

fn save_smaller(db: &mut Db<'_>, set: &Members, key: &[u8], name: &'static str) -> Done {
    let is_gone = set.save(db, key)?;
    db.event(Class::Set, name, key);
    if is_gone {
        db.event(Class::Generic, "del", key);
    }
    Ok(())
}

pub(crate) fn srem(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let mut set = Members::set(db, &args[1])?;
    let mut gone = 0;
    for member in args.from(2).iter() {
        gone += i64::from(!set.is_empty() && set.remove(db, member)?.is_some());
    }
    if gone > 0 {
        save_smaller(db, &set, &args[1], "srem")?;
    }
    out.int(gone);
    Ok(())
}

pub(crate) fn sismember(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    small::get(db, (&args[1], CollectionType::Set), &args[2], |found| out.int(i64::from(found.is_some())))
}

pub(crate) fn smismember(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let set = Members::set(db, &args[1])?;
    out.array(args.len() - 2);
    for member in args.from(2).iter() {
        let found = set.get(db, member)?;
        out.int(i64::from(found.is_some()));
    }
    Ok(())
}

pub(crate) fn scard(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    out.int(Members::set(db, &args[1])?.len() as i64);
    Ok(())
}

pub(crate) fn smembers(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    small::all(db, (&args[1], CollectionType::Set), out, |out, len| out.set(len), |out, member, _| out.bulk(member))
}

pub(crate) fn smove(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (from, to, member) = (&args[1], &args[2], &args[3]);
    let mut source = Members::set(db, from)?;
    if source.is_empty() {
        out.int(0);
        return Ok(());
    }
    let target = Members::set(db, to)?;
    if source.get(db, member)?.is_none() {
        out.int(0);
        return Ok(());
    }
    if from != to {
        if target.is_empty() {
            db.need_room_for_name()?;
        }
        source.remove(db, member)?;
        save_smaller(db, &source, from, "srem")?;
        let mut target = target;
        if target.put(db, member, b"")?.is_none() {
            target.save(db, to)?;
            db.event(Class::Set, "sadd", to);
        }
    }
    out.int(1);
    Ok(())
}

pub(crate) fn srandmember(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    if args.len() > 3 {
        return Err(SYNTAX.into());
    }
    let (count, _) = draw::wanted(args, "")?;
    let set = Members::set(db, &args[1])?;
    let Some(count) = count else {
        let one = if set.is_empty() { None } else { Some(set.any(db)?.0) };
        out.bulk_or_null(one.as_deref());
        return Ok(());
    };
    let drawn = draw::members(db, &set, count)?;
    out.array(drawn.len());
    drawn.iter().for_each(|(member, _)| out.bulk(member));
    Ok(())
}

pub(crate) fn spop(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    if args.len() > 3 {
        return Err(SYNTAX.into());
    }
    let count = match args.get(2) {
        Some(text) => Some(integer(text).ok().filter(|count| *count >= 0).ok_or("ERR value is out of range, must be positive")?),
        None => None,
    };
    let mut set = Members::set(db, &args[1])?;
    let drawn = draw::members(db, &set, count.unwrap_or(1))?;
    for (member, _) in &drawn {
        set.remove(db, member)?;
    }
    if !drawn.is_empty() {
        save_smaller(db, &set, &args[1], "spop")?;
        db.record_at(b"SREM", (&args[1], Found::Present), drawn.iter().map(|(member, _)| &member[..]));
    }
    if count.is_some() {
        out.set(drawn.len());
        drawn.iter().for_each(|(member, _)| out.bulk(member));
    } else {
        out.bulk_or_null(drawn.first().map(|(member, _)| &member[..]));
    }
    Ok(())
}

pub(crate) fn sscan(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    cursor_of(&args[2])?;
    let set = Members::set(db, &args[1])?;
    scan_members(db, &set, args, out, false)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Algebra {
    Inter,
    Union,
    Diff,
}

/// Opens the different sets of some keys. A key that is named again changes no result.
fn open_sets(db: &mut Db<'_>, keys: Args<'_>) -> Result<Vec<Input>, CommandError> {
    let (mut sets, mut named, mut quota) = (Vec::new(), HashSet::new(), db.quota());
    for key in keys.iter() {
        db.work(1)?;
        if keys.len() == 1 || named.insert(key) {
            let set = Members::set(db, key)?;
            quota.hold(set.bytes())?;
            sets.push(Input::Plain(set));
        }
    }
    Ok(sets)
}

/// Shows the members of an intersection or a difference, until `show` says false.
fn filter(db: &mut Db<'_>, keys: Args<'_>, how: Algebra, show: &mut impl FnMut(&[u8]) -> Result<bool, CommandError>) -> Done {
    db.want_named(keys.iter())?;
    let (mut first, mut others) = (Input::Plain(Members::set(db, &keys[0])?), open_sets(db, keys.from(1))?);
    if how == Algebra::Inter {
        others.insert(0, first);
        others.sort_by_key(Input::len);
        first = others.remove(0);
    }
    let mut sieve = Sieve::new();
    while sieve.next_page(db, &first, |score| score)? {
        for other in &others {
            sieve.sift(db, other, |score, there| (there.is_some() == (how == Algebra::Inter)).then_some(score))?;
        }
        for (member, _) in sieve.members() {
            if !show(member)? {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// The members that several sets give.
fn combine(db: &mut Db<'_>, keys: Args<'_>, how: Algebra) -> Result<Vec<Vec<u8>>, CommandError> {
    if how == Algebra::Union {
        db.want(keys.iter())?;
        let sets = open_sets(db, keys)?;
        let mut all = Gathered::new(db, sets.iter().map(Input::len).max().unwrap_or(0));
        for set in sets {
            set.walk(db, &mut |member, _| all.add(member, 0.0).map(|_| true))?;
        }
        return mapped(db, all.into_members(), |(member, _)| member);
    }
    let (mut found, mut quota) = (Vec::new(), db.quota());
    filter(db, keys, how, &mut |member| {
        quota.hold(member.len())?;
        found.push(member.to_vec());
        Ok(true)
    })?;
    Ok(found)
}

fn show(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, how: Algebra) -> Done {
    let found = combine(db, args.from(1), how)?;
    out.set(found.len());
    each(db, found, |member| out.bulk(&member))
}

fn store(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, how: Algebra, name: &'static str) -> Done {
    let found = combine(db, args.from(2), how)?;
    let (was_there, len) = (db.exists(&args[1])?, found.len());
    let members = mapped(db, found, |member| (member, Vec::new()))?;
    db.building(&args[1], |db| Members::build(db, CollectionType::Set, members))?.replace(db, &args[1])?;
    if len > 0 {
        db.event(Class::Set, name, &args[1]);
    } else if was_there {
        db.event(Class::Generic, "del", &args[1]);
    }
    out.count(len);
    Ok(())
}

pub(crate) fn sinter(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    show(db, args, out, Algebra::Inter)
}

pub(crate) fn sunion(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    show(db, args, out, Algebra::Union)
}

pub(crate) fn sdiff(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    show(db, args, out, Algebra::Diff)
}

pub(crate) fn sinterstore(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    store(db, args, out, Algebra::Inter, "sinterstore")
}

pub(crate) fn sunionstore(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    store(db, args, out, Algebra::Union, "sunionstore")
}

pub(crate) fn sdiffstore(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    store(db, args, out, Algebra::Diff, "sdiffstore")
}

/// How many keys a command names.
pub(crate) fn numkeys(args: Args<'_>, at: usize) -> Result<usize, CommandError> {
    let count = integer(&args[at]).ok().and_then(|count| usize::try_from(count).ok()).filter(|count| *count > 0);
    count.ok_or_else(|| "ERR numkeys should be greater than 0".into())
}

pub(crate) fn sintercard(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let count = numkeys(args, 1)?;
    if count > args.len() - 2 {
        return Err("ERR Number of keys can't be greater than number of args".into());
    }
    let mut limit = 0;
    for at in (2 + count..args.len()).step_by(2) {
        let (true, Some(text)) = (args.is(at, "limit"), args.get(at + 1)) else { return Err(SYNTAX.into()) };
        limit = positive(text, "ERR LIMIT can't be negative")?;
    }
    let mut found = 0;
    filter(db, args.from(2).first(count), Algebra::Inter, &mut |_| {
        found += 1;
        Ok(found != limit)
    })?;
    out.int(found as i64);
    Ok(())
}
