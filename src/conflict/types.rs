//! Commands of `crdt` namespaces: strings, counters, sets and hashes. A removal takes what its replica has seen, and no more.

use super::commands::{Done, Lifetime, answer_ttl, deadline_of};
use super::edit::{Edit, EditError};
use super::item::number_of;
use super::share::Payload;
use super::state::{ItemName, Sort};
use ringkv_base::limits::VALUE_BYTES_MAX;
use ringkv_command::db::SYNTAX;
use ringkv_command::keys::scan::{self, ScanOptions};
use ringkv_command::strings::integer;
use ringkv_wire::resp::{Answer, Args, OwnedArgs};

const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";

pub(super) fn expect(edit: &Edit<'_>, sort: Sort) -> Done {
    if edit.state.sort().is_none_or(|has| has == sort) { Ok(()) } else { Err(WRONG_TYPE.into()) }
}

/// The same before something is added. A key that begins anew does not keep the deadline of its last life.
pub(super) fn expect_to_add(edit: &mut Edit<'_>, sort: Sort) -> Done {
    expect(edit, sort)?;
    edit.keep_deadline(edit.default_deadline_ms())
}

/// Commands of hashes begin with an H.
fn sort_of(edit: &Edit<'_>, args: Args<'_>) -> Result<Sort, EditError> {
    let sort = if args[0][0].eq_ignore_ascii_case(&b'h') { Sort::Field } else { Sort::Member };
    expect(edit, sort).map(|()| sort)
}

fn fits(out: &Answer<'_>) -> Done {
    if out.out.len() > VALUE_BYTES_MAX { Err(EditError::TooLarge("the answer is over 16 MiB; use SSCAN or HSCAN")) } else { Ok(()) }
}

pub(crate) fn get(edit: &mut Edit<'_>, _: Args<'_>, out: &mut Answer<'_>) -> Done {
    expect(edit, Sort::Value)?;
    let item = edit.state.item(&ItemName::value());
    edit.found.dot = item.entries().map(|entry| entry.dot).max().unwrap_or(0);
    (edit.found.deadline_ms, edit.found.replicas) = (edit.state.deadline_ms(), item.shares.len());
    out.bulk_or_null(item.value(edit.horizon()).as_deref());
    Ok(())
}

/// Returns false if the key is not as `NX` or `XX` demands. The condition holds for what the read level shows.
fn set_if(edit: &mut Edit<'_>, bytes: &[u8], options: Args<'_>, must_exist: Option<bool>) -> Result<bool, EditError> {
    let lifetime = Lifetime::parse(edit, options)?;
    if must_exist.is_some_and(|must_exist| must_exist != edit.state.sort().is_some()) {
        return Ok(false);
    }
    // First, so that a value that is too large removes nothing.
    edit.set(ItemName::value(), Payload::Value { bytes, deadline_ms: 0 })?;
    edit.clear_members()?;
    match lifetime {
        Lifetime::Until(at_ms) => edit.reset_deadline(at_ms)?,
        Lifetime::Kept => edit.keep_deadline(0)?,
    }
    Ok(true)
}

pub(crate) fn set(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (mut options, mut must_exist) = (OwnedArgs::default(), None);
    for at in 3..args.len() {
        let is_xx = args.is(at, "xx");
        if !is_xx && !args.is(at, "nx") {
            options.push(&args[at]);
        } else if must_exist.replace(is_xx) == Some(!is_xx) {
            return Err(SYNTAX.into());
        }
    }
    set_if(edit, &args[2], options.args(), must_exist).map(|is_set| if is_set { out.ok() } else { out.null() })
}

pub(crate) fn setnx(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    set_if(edit, &args[2], args.from(3), Some(false)).map(|is_set| out.count(is_set.into()))
}

pub(crate) fn getdel(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    get(edit, args, out)?;
    if edit.state.sort().is_some() { clear(edit) } else { Ok(()) }
}

pub(crate) fn getex(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let Lifetime::Until(at_ms) = Lifetime::parse(edit, args.from(2))? else { return Err(SYNTAX.into()) };
    get(edit, args, out)?;
    match at_ms {
        _ if args.len() == 2 || edit.state.sort().is_none() => Ok(()),
        1.. if at_ms <= edit.writer.now_ms => clear(edit),
        _ => edit.set_deadline(at_ms),
    }
}

pub(crate) fn hsetnx(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    if edit.state.has(&ItemName::new(Sort::Field, &args[2])) {
        return expect(edit, Sort::Field).map(|()| out.count(0));
    }
    insert(edit, args, out)
}

fn add(edit: &mut Edit<'_>, name: ItemName, by: i128, no_number: &'static str, out: &mut Answer<'_>) -> Done {
    expect_to_add(edit, name.sort)?;
    let before = edit.state.item(&name).value(edit.horizon()).map_or(Some(0), |text| number_of(&text)).ok_or(no_number)?;
    out.int(i64::try_from(before.saturating_add(by)).map_err(|_| "ERR increment or decrement would overflow")?);
    edit.add(name, by)
}

/// `INCR`, `INCRBY`, `DECR` and `DECRBY`.
pub(crate) fn incr(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let by = i128::from(args.get(2).map_or(Ok(1), integer)?);
    let by = if args[0][0].eq_ignore_ascii_case(&b'd') { -by } else { by };
    add(edit, ItemName::value(), by, "ERR value is not an integer or out of range", out)
}

pub(crate) fn hincrby(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    add(edit, ItemName::new(Sort::Field, &args[2]), integer(&args[3])?.into(), "ERR hash value is not an integer", out)
}

/// `SADD`, `HSET` and `HMSET`. A member that is there is added again, so that it outlives a concurrent removal.
pub(crate) fn insert(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    if !args.is(0, "sadd") && args.len() % 2 == 1 {
        return Err(super::commands::wrong_number(&args[0]));
    }
    let (sort, mut words, mut added) = (sort_of(edit, args)?, args.from(2).iter(), 0);
    expect_to_add(edit, sort)?;
    while let Some(member) = words.next() {
        let (name, bytes) = (ItemName::new(sort, member), if sort == Sort::Field { words.next().unwrap_or_default() } else { b"" });
        added += usize::from(!edit.state.has(&name) && !edit.has_changed(&name));
        edit.set(name, Payload::Value { bytes, deadline_ms: 0 })?;
    }
    if args.is(0, "hmset") {
        out.ok()
    } else {
        out.count(added)
    }
    Ok(())
}

/// `SREM` and `HDEL`.
pub(crate) fn remove(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (sort, mut removed) = (sort_of(edit, args)?, 0);
    for name in args.from(2).iter().map(|member| ItemName::new(sort, member)) {
        removed += usize::from(edit.state.has(&name) && !edit.has_changed(&name));
        edit.remove(name)?;
    }
    out.count(removed);
    Ok(())
}

/// `SISMEMBER`, `SMISMEMBER` and `HEXISTS`.
pub(crate) fn contains(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let sort = sort_of(edit, args)?;
    if args.is(0, "smismember") {
        out.array(args.len() - 2);
    }
    args.from(2).iter().for_each(|member| out.count(usize::from(edit.state.has(&ItemName::new(sort, member)))));
    Ok(())
}

/// `HGET` and `HMGET`.
pub(crate) fn hget(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    expect(edit, Sort::Field)?;
    if args.is(0, "hmget") {
        out.array(args.len() - 2);
    }
    args.from(2).iter().try_for_each(|field| {
        out.bulk_or_null(edit.state.item(&ItemName::new(Sort::Field, field)).value(edit.horizon()).as_deref());
        fits(out)
    })
}

/// `SCARD` and `HLEN`.
pub(crate) fn count(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    sort_of(edit, args).map(|sort| out.count(edit.state.count(sort)))
}

/// `SMEMBERS`, `HKEYS`, `HVALS` and `HGETALL`.
pub(crate) fn all(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (sort, has_both, has_values) = (sort_of(edit, args)?, args.is(0, "hgetall"), args.is(0, "hvals"));
    if has_both {
        out.map(edit.state.count(sort))
    } else {
        out.array(edit.state.count(sort))
    }
    edit.state.live_from(1).filter(|(name, _)| name.sort == sort).try_for_each(|(name, packed)| {
        if !has_values {
            out.bulk(&name.bytes);
        }
        if has_values || has_both {
            out.bulk_or_null(packed.item().value(edit.horizon()).as_deref());
        }
        fits(out)
    })
}

/// `SSCAN` and `HSCAN`. The cursor is a hash, so it holds at every replica.
pub(crate) fn scan(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (sort, options) = (sort_of(edit, args)?, ScanOptions::parse(args, 2)?);
    let mut page = Answer { out: &mut Vec::new(), is_resp3: true };
    let (mut next, mut last, mut found) = (0, 0, 0);
    for (seen, (name, packed)) in edit.state.live_from(options.cursor).filter(|(name, _)| name.sort == sort).enumerate() {
        if std::mem::replace(&mut last, name.hash) != name.hash && (seen as u64 >= options.count || page.out.len() > 1 << 20) {
            next = name.hash;
            break;
        }
        if options.wants(&name.bytes) {
            page.bulk(&name.bytes);
            found += 1;
            if sort == Sort::Field && !options.only_fields {
                page.bulk_or_null(packed.item().value(edit.horizon()).as_deref());
                found += 1;
            }
        }
    }
    scan::answer(out, next, found, page.out);
    Ok(())
}

pub(crate) fn exists(edit: &mut Edit<'_>, _: Args<'_>, out: &mut Answer<'_>) -> Done {
    out.count(usize::from(edit.state.sort().is_some()));
    Ok(())
}

pub(crate) fn type_of(edit: &mut Edit<'_>, _: Args<'_>, out: &mut Answer<'_>) -> Done {
    out.status(match edit.state.sort() {
        Some(Sort::Element) => "list",
        Some(Sort::Field) => "hash",
        Some(Sort::Member) => "set",
        Some(_) => "string",
        None => "none",
    });
    Ok(())
}

fn clear(edit: &mut Edit<'_>) -> Done {
    edit.clear_members()?;
    edit.remove(ItemName::value())?;
    edit.reset_deadline(0)
}

pub(crate) fn del(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    clear(edit)?;
    exists(edit, args, out)
}

pub(crate) fn ttl(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    answer_ttl(edit, args, edit.state.sort().map(|_| edit.state.deadline_ms()), out)
}

/// `EXPIRE` and `PERSIST`.
pub(crate) fn expire(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (at_ms, is_there) = (deadline_of(edit, args)?, edit.state.sort().is_some());
    edit.found.dot = if is_there { edit.writer.version.hlc() } else { 0 };
    if (1..=edit.writer.now_ms).contains(&at_ms) {
        return del(edit, args, out);
    }
    out.count(usize::from(is_there && (at_ms != 0 || edit.state.deadline_ms() != 0)));
    if is_there { edit.set_deadline(at_ms) } else { Ok(()) }
}
