//! Hashes: fields with values under one key.

pub mod field_expiry;
pub(crate) mod field_times;
pub(crate) mod field_values;

use super::db::{Class, CommandError, Db, Done, NOT_FLOAT};
use super::strings::{float_sum, integer};
use crate::keys::scan::{cursor_of, scan_members};
use crate::storage::collection::Members;
use crate::storage::small;
use ringkv_base::limits::{ELEMENT_BYTES_MAX, ELEMENT_VALUE_BYTES_MAX};
use ringkv_base::record::CollectionType::Hash;
use ringkv_wire::number::{parse_f64, parse_i64, put_i64};
use ringkv_wire::resp::{Answer, Args};
use std::cell::Cell;

/// The longest decimal text of an `i64`.
const NUMBER_BYTES_MAX: usize = 20;

/// Refuses a member or a field's name that is too long.
pub(crate) fn check_element(bytes: &[u8]) -> Done {
    if bytes.len() <= ELEMENT_BYTES_MAX {
        return Ok(());
    }
    Err(format!("ERR an element of a collection has at most {ELEMENT_BYTES_MAX} bytes").into())
}

/// The same for a value in a list or a hash.
pub(crate) fn check_value(bytes: &[u8]) -> Done {
    if bytes.len() <= ELEMENT_VALUE_BYTES_MAX {
        return Ok(());
    }
    Err(format!("ERR a value in a list or a hash has at most {ELEMENT_VALUE_BYTES_MAX} bytes").into())
}

/// The same for fields and their values in turn.
pub(crate) fn check_pairs(words: Args<'_>) -> Done {
    words.iter().enumerate().try_for_each(|(at, word)| if at % 2 == 0 { check_element(word) } else { check_value(word) })
}

/// A field and its value.
type Pair<'a> = (&'a [u8], &'a [u8]);

fn pairs<'a>(args: Args<'a>, name: &str) -> Result<Vec<Pair<'a>>, CommandError> {
    if !args.len().is_multiple_of(2) {
        return Err(format!("ERR wrong number of arguments for '{name}' command").into());
    }
    check_pairs(args.from(2))?;
    let words: Vec<&[u8]> = args.from(2).iter().collect();
    Ok(words.as_chunks::<2>().0.iter().map(|pair| (pair[0], pair[1])).collect())
}

fn set(db: &mut Db<'_>, args: Args<'_>, name: &str) -> Result<i64, CommandError> {
    let new = if args.len() == 4 {
        let (field, value) = (&args[2], &args[3]);
        check_element(field).and_then(|()| check_value(value))?;
        small::change(db, (&args[1], field), |_| Ok(value), |db, hash| Ok(hash.put(db, field, value)?.is_none()))?.into()
    } else {
        let pairs = pairs(args, name)?;
        let mut new = 0;
        let mut hash = Members::hash(db, &args[1])?;
        for (field, value) in pairs {
            new += i64::from(hash.put(db, field, value)?.is_none());
        }
        hash.save(db, &args[1])?;
        new
    };
    db.event(Class::Hash, "hset", &args[1]);
    Ok(new)
}

pub(crate) fn hset(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    out.int(set(db, args, "hset")?);
    Ok(())
}

pub(crate) fn hmset(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    set(db, args, "hmset")?;
    out.ok();
    Ok(())
}

pub(crate) fn hsetnx(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    check_pairs(args.from(2))?;
    let mut hash = Members::hash(db, &args[1])?;
    let is_new = hash.get(db, &args[2])?.is_none();
    if is_new {
        hash.put(db, &args[2], &args[3])?;
        hash.save(db, &args[1])?;
        db.event(Class::Hash, "hset", &args[1]);
    }
    out.int(i64::from(is_new));
    Ok(())
}

pub(crate) fn hget(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    small::get(db, (&args[1], Hash), &args[2], |value| out.bulk_or_null(value))
}

pub(crate) fn hmget(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let hash = Members::hash(db, &args[1])?;
    let mut quota = db.quota();
    out.array(args.len() - 2);
    for field in args.from(2).iter() {
        let value = hash.get(db, field)?;
        quota.answer(value.as_ref().map_or(0, Vec::len))?;
        out.bulk_or_null(value.as_deref());
        quota.pass_on(out);
    }
    Ok(())
}

pub(crate) fn hgetall(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let show = |out: &mut Answer<'_>, field: &[u8], value: &[u8]| [field, value].into_iter().for_each(|text| out.bulk(text));
    small::all(db, (&args[1], Hash), out, |out, len| out.map(len), show)
}

pub(crate) fn hkeys(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    small::all(db, (&args[1], Hash), out, |out, len| out.array(len), |out, field, _| out.bulk(field))
}

pub(crate) fn hvals(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    small::all(db, (&args[1], Hash), out, |out, len| out.array(len), |out, _, value| out.bulk(value))
}

pub(crate) fn hlen(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    out.int(Members::hash(db, &args[1])?.len() as i64);
    Ok(())
}

pub(crate) fn hexists(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    small::get(db, (&args[1], Hash), &args[2], |value| out.int(i64::from(value.is_some())))
}

pub(crate) fn hstrlen(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    small::get(db, (&args[1], Hash), &args[2], |value| out.count(value.map_or(0, <[u8]>::len)))
}

pub(crate) fn hdel(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let mut hash = Members::hash(db, &args[1])?;
    let mut gone = 0;
    for field in args.from(2).iter() {
        gone += i64::from(!hash.is_empty() && hash.remove(db, field)?.is_some());
    }
    if gone > 0 {
        let is_gone = hash.save(db, &args[1])?;
        db.event(Class::Hash, "hdel", &args[1]);
        if is_gone {
            db.event(Class::Generic, "del", &args[1]);
        }
    }
    out.int(gone);
    Ok(())
}

pub(crate) fn hincrby(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let more = integer(&args[3])?;
    check_element(&args[2])?;
    let field = &args[2];
    let sum = Cell::new(0);
    let value_of = |had: Option<&[u8]>| {
        let had = had.map_or(Some(0), parse_i64).ok_or("ERR hash value is not an integer")?;
        sum.set(had.checked_add(more).ok_or("ERR increment or decrement would overflow")?);
        let mut text = Vec::with_capacity(NUMBER_BYTES_MAX);
        put_i64(&mut text, sum.get());
        Ok(text)
    };
    small::change(db, (&args[1], field), value_of, |db, hash| {
        let text = value_of(hash.get(db, field)?.as_deref())?;
        Ok(hash.change(db, field, &text)?.is_none())
    })?;
    db.event(Class::Hash, "hincrby", &args[1]);
    out.int(sum.get());
    Ok(())
}

pub(crate) fn hincrbyfloat(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let more = parse_f64(&args[3]).ok_or(NOT_FLOAT)?;
    if more.is_infinite() {
        return Err("ERR value is NaN or Infinity".into());
    }
    check_element(&args[2])?;
    let mut hash = Members::hash(db, &args[1])?;
    let had = hash.get(db, &args[2])?.unwrap_or_else(|| b"0".to_vec());
    let sum = float_sum(&had, &args[3], "ERR hash value is not a float")?;
    hash.change(db, &args[2], &sum)?;
    hash.save(db, &args[1])?;
    db.event(Class::Hash, "hincrbyfloat", &args[1]);
    out.bulk(&sum);
    Ok(())
}

pub(crate) fn hrandfield(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (count, with_values) = crate::storage::draw::wanted(args, "withvalues")?;
    let hash = Members::hash(db, &args[1])?;
    let Some(count) = count else {
        let one = if hash.is_empty() { None } else { Some(hash.any(db)?.0) };
        out.bulk_or_null(one.as_deref());
        return Ok(());
    };
    let drawn = crate::storage::draw::members(db, &hash, count)?;
    let is_nested = with_values && out.is_resp3;
    out.array(if with_values && !is_nested { 2 * drawn.len() } else { drawn.len() });
    for (field, value) in drawn {
        if is_nested {
            out.array(2);
        }
        out.bulk(&field);
        if with_values {
            out.bulk(&value);
        }
    }
    Ok(())
}

pub(crate) fn hscan(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    cursor_of(&args[2])?;
    let hash = Members::hash(db, &args[1])?;
    scan_members(db, &hash, args, out, true)
}
