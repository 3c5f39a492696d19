//! Lists: values in the order in which they were pushed, taken from either end.

pub(crate) mod queue;

use super::db::{Class, CommandError, Db, Done, NO_SUCH_KEY, SYNTAX};
use super::hashes::check_value;
use super::sets::numkeys;
use super::strings::{integer, part};
use crate::effects::words_of;
use crate::storage::collection::List;
use crate::storage::tree::is_same;
use ringkv_wire::resp::{Answer, Args};

fn push(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, is_front: bool, must_exist: bool) -> Done {
    args.from(2).iter().try_for_each(check_value)?;
    let (class, name) = (Class::List, if is_front { "lpush" } else { "rpush" });
    if args.len() == 3
        && let Some(len) = queue::push(db, &args[1], is_front, &args[2])?
    {
        out.int(len as i64);
        db.event(class, name, &args[1]);
        return Ok(());
    }
    let found = List::open(db, &args[1])?;
    if must_exist && found.is_none() {
        out.int(0);
        return Ok(());
    }
    let (mut list, deadline_ms) = found.unwrap_or_else(|| (List::empty(), 0));
    for value in args.from(2).iter() {
        list.push(db, is_front, value)?;
    }
    out.int(list.len() as i64);
    list.save(db, &args[1], deadline_ms)?;
    db.event(class, name, &args[1]);
    Ok(())
}

pub fn lpush(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    push(db, args, out, true, false)
}

pub fn rpush(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    push(db, args, out, false, false)
}

pub(crate) fn lpushx(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    push(db, args, out, true, true)
}

pub(crate) fn rpushx(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    push(db, args, out, false, true)
}

/// Takes up to `count` values from an end of a key's list; none: there is no list.
fn take(db: &mut Db<'_>, key: &[u8], is_front: bool, count: u64) -> Result<Option<Vec<Vec<u8>>>, CommandError> {
    if count == 1
        && let Some(value) = queue::pop(db, key, is_front)?
    {
        db.event(Class::List, if is_front { "lpop" } else { "rpop" }, key);
        return Ok(Some(vec![value]));
    }
    let Some((mut list, deadline_ms)) = List::open(db, key)? else { return Ok(None) };
    let (mut taken, mut quota) = (Vec::new(), db.quota());
    while (taken.len() as u64) < count {
        db.work(1)?;
        let Some(value) = list.pop(db, is_front)? else { break };
        quota.hold(value.len())?;
        taken.push(value);
    }
    if !taken.is_empty() {
        let is_gone = list.save(db, key, deadline_ms)?;
        db.event(Class::List, if is_front { "lpop" } else { "rpop" }, key);
        if is_gone {
            db.event(Class::Generic, "del", key);
        }
    }
    Ok(Some(taken))
}

fn pop(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, is_front: bool) -> Done {
    let Some(text) = args.get(2) else {
        let one = take(db, &args[1], is_front, 1)?;
        out.bulk_or_null(one.as_ref().and_then(|one| one.first()).map(|value| &value[..]));
        return Ok(());
    };
    if args.len() > 3 {
        let name = if is_front { "lpop" } else { "rpop" };
        return Err(format!("ERR wrong number of arguments for '{name}' command").into());
    }
    let count = integer(text).ok().and_then(|count| u64::try_from(count).ok()).ok_or("ERR value is out of range, must be positive")?;
    match take(db, &args[1], is_front, count)? {
        None => out.null_array(),
        Some(values) => put_all(out, &values),
    }
    Ok(())
}

fn put_all(out: &mut Answer<'_>, values: &[Vec<u8>]) {
    out.array(values.len());
    values.iter().for_each(|value| out.bulk(value));
}

pub(crate) fn lpop(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    pop(db, args, out, true)
}

pub(crate) fn rpop(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    pop(db, args, out, false)
}

pub(crate) fn llen(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    out.int(List::open(db, &args[1])?.map_or(0, |(list, _)| list.len() as i64));
    Ok(())
}

pub(crate) fn lrange(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (start, end) = (integer(&args[2])?, integer(&args[3])?);
    let Some((list, _)) = List::open(db, &args[1])? else {
        out.array(0);
        return Ok(());
    };
    let part = part(list.len() as usize, start, end);
    out.array(part.len());
    let mut left = part.len();
    if left > 0 {
        let mut quota = db.quota();
        list.walk(db, part.start as u64, false, &mut |value| {
            quota.answer(value.len())?;
            out.bulk(value);
            quota.pass_on(out);
            left -= 1;
            Ok(left > 0)
        })?;
    }
    Ok(())
}

/// A position that may count from the end.
fn position(len: u64, index: i64) -> Option<u64> {
    let at = if index < 0 { len as i64 + index } else { index };
    u64::try_from(at).ok().filter(|at| *at < len)
}

pub(crate) fn lindex(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let mut value = None;
    if let Some((list, _)) = List::open(db, &args[1])?
        && let Some(at) = position(list.len(), integer(&args[2])?)
    {
        value = list.range(db, at, 1)?.pop();
    }
    out.bulk_or_null(value.as_deref());
    Ok(())
}

pub(crate) fn lset(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let found = List::open(db, &args[1])?;
    let (mut list, deadline_ms) = found.ok_or(NO_SUCH_KEY)?;
    let at = position(list.len(), integer(&args[2])?).ok_or("ERR index out of range")?;
    check_value(&args[3])?;
    list.set_at(db, at, &args[3])?;
    list.save(db, &args[1], deadline_ms)?;
    db.event(Class::List, "lset", &args[1]);
    out.ok();
    Ok(())
}

pub(crate) fn linsert(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let behind = match () {
        () if args.is(2, "before") => 0,
        () if args.is(2, "after") => 1,
        () => return Err(SYNTAX.into()),
    };
    check_value(&args[4])?;
    let Some((mut list, deadline_ms)) = List::open(db, &args[1])? else {
        out.int(0);
        return Ok(());
    };
    let (mut at, mut is_found) = (0, false);
    list.walk(db, 0, false, &mut |value| {
        is_found = is_same(value, &args[3]);
        at += u64::from(!is_found);
        Ok(!is_found)
    })?;
    if !is_found {
        out.int(-1);
        return Ok(());
    }
    list.insert_at(db, at + behind, &args[4])?;
    out.int(list.len() as i64);
    list.save(db, &args[1], deadline_ms)?;
    db.event(Class::List, "linsert", &args[1]);
    Ok(())
}

pub(crate) fn lrem(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let count = integer(&args[2])?;
    let Some((mut list, deadline_ms)) = List::open(db, &args[1])? else {
        out.int(0);
        return Ok(());
    };
    let most = if count == 0 { u64::MAX } else { count.unsigned_abs() };
    let (is_back, mut found, len) = (count < 0, Vec::new(), list.len());
    let (mut at, mut quota) = (if is_back { len } else { 0 }, db.quota());
    list.walk(db, if is_back { len - 1 } else { 0 }, is_back, &mut |value| {
        at -= u64::from(is_back);
        if is_same(value, &args[3]) {
            quota.answer(size_of::<u64>())?;
            found.push(at);
        }
        at += u64::from(!is_back);
        Ok((found.len() as u64) < most)
    })?;
    if is_back {
        found.reverse();
    }
    for at in found.iter().rev() {
        list.remove_at(db, *at)?;
    }
    if !found.is_empty() {
        let is_gone = list.save(db, &args[1], deadline_ms)?;
        db.event(Class::List, "lrem", &args[1]);
        if is_gone {
            db.event(Class::Generic, "del", &args[1]);
        }
    }
    out.count(found.len());
    Ok(())
}

pub(crate) fn ltrim(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (start, end) = (integer(&args[2])?, integer(&args[3])?);
    out.ok();
    let Some((mut list, deadline_ms)) = List::open(db, &args[1])? else { return Ok(()) };
    let len = list.len();
    let part = part(len as usize, start, end);
    if part.is_empty() {
        db.remove(&args[1])?;
    } else {
        list.drop_ends(db, part.start as u64, len - part.end as u64)?;
        list.save(db, &args[1], deadline_ms)?;
    }
    db.event(Class::List, "ltrim", &args[1]);
    if part.is_empty() {
        db.event(Class::Generic, "del", &args[1]);
    }
    Ok(())
}

/// 0 or more.
pub(crate) fn positive(text: &[u8], why: &'static str) -> Result<u64, CommandError> {
    integer(text).ok().and_then(|number| u64::try_from(number).ok()).ok_or_else(|| why.into())
}

pub(crate) fn lpos(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (mut rank, mut count, mut most, mut at) = (1, None, 0, 3);
    while at < args.len() {
        let Some(text) = args.get(at + 1) else { return Err(SYNTAX.into()) };
        match () {
            () if args.is(at, "rank") => {
                rank = integer(text)?;
                if rank == 0 {
                    return Err("ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to \
                                start from the end of the list"
                        .into());
                }
            }
            () if args.is(at, "count") => count = Some(positive(text, "ERR COUNT can't be negative")?),
            () if args.is(at, "maxlen") => most = positive(text, "ERR MAXLEN can't be negative")?,
            () => return Err(SYNTAX.into()),
        }
        at += 2;
    }
    if rank == i64::MIN {
        return Err("ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807".into());
    }
    let (mut found, mut quota) = (Vec::new(), db.quota());
    if let Some((list, _)) = List::open(db, &args[1])? {
        let (is_back, len) = (rank < 0, list.len());
        let (mut seen, mut skip, wanted) = (0, rank.unsigned_abs() - 1, count.unwrap_or(1));
        list.walk(db, if is_back { len - 1 } else { 0 }, is_back, &mut |value| {
            if is_same(value, &args[2]) {
                if skip > 0 {
                    skip -= 1;
                } else {
                    quota.answer(size_of::<u64>())?;
                    found.push(if is_back { len - 1 - seen } else { seen });
                }
            }
            seen += 1;
            Ok((most == 0 || seen < most) && (wanted == 0 || (found.len() as u64) < wanted))
        })?;
    }
    match (count, found.first()) {
        (Some(_), _) => {
            out.array(found.len());
            found.iter().for_each(|at| out.int(*at as i64));
        }
        (None, Some(at)) => out.int(*at as i64),
        (None, None) => out.null(),
    }
    Ok(())
}

/// Which end a word names.
fn is_front(args: Args<'_>, at: usize) -> Result<bool, CommandError> {
    match () {
        () if args.is(at, "left") => Ok(true),
        () if args.is(at, "right") => Ok(false),
        () => Err(SYNTAX.into()),
    }
}

fn move_one(db: &mut Db<'_>, from: (&[u8], bool), to: (&[u8], bool), out: &mut Answer<'_>) -> Done {
    if List::open(db, from.0)?.is_none() {
        out.null();
        return Ok(());
    }
    let target = List::open(db, to.0)?;
    // A list of one value that rotates must not become empty in between: it would lose its deadline.
    if let Some((list, deadline_ms)) = target.filter(|(list, _)| list.len() == 1 && from.0 == to.0) {
        out.bulk(&list.range(db, 0, 1)?.pop().ok_or_else(super::db::damaged)?);
        list.save(db, to.0, deadline_ms)?;
        db.event(Class::List, if to.1 { "lpush" } else { "rpush" }, to.0);
        db.event(Class::List, if from.1 { "lpop" } else { "rpop" }, from.0);
        return Ok(());
    }
    let value = take(db, from.0, from.1, 1)?.and_then(|mut taken| taken.pop()).ok_or_else(super::db::damaged)?;
    let (mut list, deadline_ms) = List::open(db, to.0)?.unwrap_or_else(|| (List::empty(), 0));
    list.push(db, to.1, &value)?;
    list.save(db, to.0, deadline_ms)?;
    db.event(Class::List, if to.1 { "lpush" } else { "rpush" }, to.0);
    out.bulk(&value);
    Ok(())
}

pub(crate) fn lmove(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (from, to) = (is_front(args, 3)?, is_front(args, 4)?);
    move_one(db, (&args[1], from), (&args[2], to), out)?;
    db.record(b"LMOVE", words_of(args.first(5).from(1)));
    Ok(())
}

pub(crate) fn rpoplpush(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    move_one(db, (&args[1], false), (&args[2], true), out)?;
    db.record(b"RPOPLPUSH", [&args[1], &args[2]]);
    Ok(())
}

/// LMPOP, and BLMPOP from its second argument on.
pub(crate) fn lmpop(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let keys = numkeys(args, 1)?;
    let at = keys.saturating_add(2);
    if at >= args.len() {
        return Err(SYNTAX.into());
    }
    let is_front = is_front(args, at)?;
    let count = count_option(args, at + 1)?;
    for key in args.from(2).first(keys).iter() {
        if let Some(values) = take(db, key, is_front, count)? {
            db.record_pop(if is_front { b"LPOP" } else { b"RPOP" }, key, values.len());
            out.array(2);
            out.bulk(key);
            put_all(out, &values);
            return Ok(());
        }
    }
    out.null_array();
    Ok(())
}

/// `COUNT n` at the end of a command, or 1.
pub(crate) fn count_option(args: Args<'_>, at: usize) -> Result<u64, CommandError> {
    if at == args.len() {
        return Ok(1);
    }
    let (true, Some(text)) = (args.is(at, "count"), args.get(at + 1)) else { return Err(SYNTAX.into()) };
    let count = positive(text, "ERR count should be greater than 0")?;
    match args.len() - at {
        _ if count == 0 => Err("ERR count should be greater than 0".into()),
        2 => Ok(count),
        _ => Err(SYNTAX.into()),
    }
}

/// BLPOP as it is once one of its lists has something.
pub(crate) fn blpop(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    pop_any(db, args, out, true)
}

pub(crate) fn brpop(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    pop_any(db, args, out, false)
}

fn pop_any(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, is_front: bool) -> Done {
    for key in args.from(1).first(args.len() - 2).iter() {
        if let Some(value) = take(db, key, is_front, 1)?.and_then(|mut taken| taken.pop()) {
            db.record_pop(if is_front { b"LPOP" } else { b"RPOP" }, key, 1);
            out.array(2);
            out.bulk(key);
            out.bulk(&value);
            return Ok(());
        }
    }
    out.null_array();
    Ok(())
}
