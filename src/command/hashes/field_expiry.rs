//! When fields of a hash expire, as commands say it: HEXPIRE, HTTL, HPERSIST and their kin.

use crate::db::{Class, CommandError, Db, Done, NOT_INTEGER};
use crate::effects::{time_word, words_of};
use crate::keys::expiry::{Unit, invalid};
use crate::storage::members::Members;
use crate::strings::integer;
use ringkv_base::limits::FIELD_DEADLINE_MS_MAX;
use ringkv_base::time::WallMs;
use ringkv_feed::change::Found;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Answer, Args};

/// What is answered for a field.
const NO_FIELD: i64 = -2;
const NO_TIME: i64 = -1;
const NOT_MET: i64 = 0;
const DONE: i64 = 1;
const DELETED: i64 = 2;

/// Fields that the background removes at once.
pub const REMOVED_AT_ONCE: u64 = 256;

/// The fields that a command names behind FIELDS, which stands at `at`.
pub(crate) fn fields<'a>(args: Args<'a>, at: usize, too_few: &'static str) -> Result<Args<'a>, CommandError> {
    if !args.is(at, "fields") {
        return Err("ERR Mandatory argument FIELDS is missing or not at the right position".into());
    }
    let count = args.get(at + 1).and_then(parse_i64).filter(|count| *count > 0).ok_or(too_few)?;
    if count as u64 != args.len().saturating_sub(at + 2) as u64 {
        return Err("ERR The `numfields` parameter must match the number of arguments".into());
    }
    Ok(args.from(at + 2))
}

/// Whether a deadline may take the place of another; 0 there: the field has none.
fn is_met(condition: &str, had_ms: WallMs, at_ms: WallMs) -> bool {
    match condition {
        "nx" => had_ms == 0,
        "xx" => had_ms != 0,
        "gt" => had_ms != 0 && at_ms > had_ms,
        "lt" => had_ms == 0 || at_ms < had_ms,
        _ => true,
    }
}

/// The time at which a field is to expire; it may have passed.
pub(crate) fn deadline_of(db: &Db<'_>, text: &[u8], unit: Unit, name: &str) -> Result<WallMs, CommandError> {
    let time = parse_i64(text).ok_or(NOT_INTEGER)?;
    if time < 0 {
        return Err("ERR invalid expire time, must be >= 0".into());
    }
    let at_ms = unit.at(db.now_ms, time).filter(|at| *at <= FIELD_DEADLINE_MS_MAX as i64);
    Ok(at_ms.ok_or_else(|| invalid(name))? as WallMs)
}

fn expire_by(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, unit: Unit, name: &str) -> Done {
    let mut hash = Members::hash(db, &args[1])?;
    let at_ms = deadline_of(db, &args[2], unit, name)?;
    let condition = ["nx", "xx", "gt", "lt"].into_iter().find(|word| args.is(3, word)).unwrap_or("");
    let fields = fields(args, 3 + usize::from(!condition.is_empty()), "ERR Parameter `numFields` should be greater than 0")?;
    let (mut set, mut deleted) = (0, 0);
    out.array(fields.len());
    for field in fields.iter() {
        out.int(match hash.time(db, field)? {
            None => NO_FIELD,
            Some(had_ms) if !is_met(condition, had_ms, at_ms) => NOT_MET,
            Some(_) if at_ms <= db.now_ms => {
                hash.remove(db, field)?;
                deleted += 1;
                DELETED
            }
            Some(_) => {
                hash.set_time(db, field, at_ms)?;
                set += 1;
                DONE
            }
        });
    }
    if set + deleted > 0 {
        let is_gone = hash.save(db, &args[1])?;
        if db.is_recording() {
            db.record(b"HPEXPIREAT", [&args[1], &time_word(at_ms)].into_iter().chain(words_of(args.from(3))));
        }
        db.event(Class::Hash, if deleted > 0 { "hdel" } else { "hexpire" }, &args[1]);
        if is_gone {
            db.event(Class::Generic, "del", &args[1]);
        }
    }
    Ok(())
}

pub(crate) fn hexpire(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    expire_by(db, args, out, Unit::Seconds, "hexpire")
}

pub(crate) fn hpexpire(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    expire_by(db, args, out, Unit::Millis, "hpexpire")
}

pub(crate) fn hexpireat(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    expire_by(db, args, out, Unit::AtSeconds, "hexpireat")
}

pub(crate) fn hpexpireat(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    expire_by(db, args, out, Unit::AtMillis, "hpexpireat")
}

pub(crate) const TOO_FEW: &str = "ERR Number of fields must be a positive integer";

fn tell(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, say: impl Fn(WallMs, WallMs) -> u64) -> Done {
    let hash = Members::hash(db, &args[1])?;
    let fields = fields(args, 2, TOO_FEW)?;
    out.array(fields.len());
    for field in fields.iter() {
        out.int(match hash.time(db, field)? {
            None => NO_FIELD,
            Some(0) => NO_TIME,
            Some(at_ms) => say(at_ms, db.now_ms) as i64,
        });
    }
    Ok(())
}

pub(crate) fn httl(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    tell(db, args, out, |at_ms, now_ms| (at_ms - now_ms).div_ceil(1000))
}

pub(crate) fn hpttl(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    tell(db, args, out, |at_ms, now_ms| at_ms - now_ms)
}

pub(crate) fn hexpiretime(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    tell(db, args, out, |at_ms, _| at_ms.div_ceil(1000))
}

pub(crate) fn hpexpiretime(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    tell(db, args, out, |at_ms, _| at_ms)
}

pub(crate) fn hpersist(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let mut hash = Members::hash(db, &args[1])?;
    let (fields, mut changed) = (fields(args, 2, TOO_FEW)?, 0);
    out.array(fields.len());
    for field in fields.iter() {
        out.int(match hash.time(db, field)? {
            None => NO_FIELD,
            Some(0) => NO_TIME,
            Some(_) => {
                hash.set_time(db, field, 0)?;
                changed += 1;
                DONE
            }
        });
    }
    if changed > 0 {
        hash.save(db, &args[1])?;
        db.event(Class::Hash, "hpersist", &args[1]);
    }
    Ok(())
}

/// Removes some fields of a hash that have expired: for the background, which has found it under a deadline. The answer says how many.
pub fn remove_expired(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (key, listed_ms) = (&args[1], integer(&args[2])? as WallMs);
    let found = match Members::hash(db, key) {
        Ok(mut hash) if hash.is_listed(listed_ms) => {
            Some(hash.remove_expired(db, REMOVED_AT_ONCE)?).filter(|fields| !fields.is_empty()).map(|fields| (hash, fields))
        }
        Ok(_) | Err(CommandError::Reply(_)) => None,
        Err(CommandError::Retry) => return Err(CommandError::Retry),
    };
    let Some((hash, fields)) = found else {
        // The key has something else since.
        db.list_times(key, listed_ms, 0);
        out.int(0);
        return Ok(());
    };
    let is_gone = hash.save(db, key)?;
    // HDEL sees these fields only before the first one expires.
    db.record_timed(listed_ms - 1, (key, Found::Unread), [&b"HDEL"[..], key].into_iter().chain(fields.iter().map(Vec::as_slice)));
    db.event(Class::Hash, "hexpired", key);
    if is_gone {
        db.record_removal(key);
        db.event(Class::Generic, "del", key);
    }
    out.count(fields.len());
    Ok(())
}
