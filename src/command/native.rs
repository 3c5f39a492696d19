//! The commands that carry requests of the native protocol into a strict namespace. They show and check the versions of keys, each as its
//! clock (`versions`).
//!
//! | command | reply |
//! | --- | --- |
//! | `NATIVE-GET key...` | for each key a clock (0: absent), the milliseconds to live (0: for ever), and the value (null: a collection) |
//! | `NATIVE-PUT (key value ttl condition)...` | 1 and the new clock; or 0 and the clock of the key whose condition is not met |
//! | `NATIVE-UPDATE key ttl condition` | the same. It sets the time to live, or deletes the key if that is -1 |
//! | `NATIVE-ADOPT key clock [deadline value]` | OK. It stores a string, or the value that is there, under an earlier clock |
//!
//! A `ttl` is in milliseconds, and 0 means never. A `condition` is `any`, `absent`, `present`, or a clock.

use crate::db::{Class, CommandError, Content, Db, Done, NOT_INTEGER, SYNTAX, Space};
use ringkv_base::limits::{TTL_MS_MAX, VALUE_BYTES_MAX};
use ringkv_base::time::WallMs;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Answer, Args};

pub const ANSWER_TOO_LARGE: &str = "ERR the answer is over 16 MiB: ask for fewer keys";

fn unsigned(word: &[u8]) -> Result<u64, CommandError> {
    parse_i64(word).and_then(|number| u64::try_from(number).ok()).ok_or_else(|| NOT_INTEGER.into())
}

fn deadline_after(db: &Db<'_>, ttl: &[u8]) -> Result<WallMs, CommandError> {
    unsigned(ttl).map(|ttl_ms| if ttl_ms == 0 { 0 } else { db.now_ms + ttl_ms.min(TTL_MS_MAX) })
}

/// 0: the key is absent.
fn clock_if_present(db: &mut Db<'_>, key: &[u8]) -> Result<u64, CommandError> {
    match db.exists(key)? {
        false => Ok(0),
        true if db.writes.find(Space::Keys, key).is_some() => db.clock_of_commit(),
        true => db.clock_of(key),
    }
}

/// Replies if the condition is not met.
fn is_met(db: &mut Db<'_>, key: &[u8], condition: &[u8], out: &mut Answer<'_>) -> Result<bool, CommandError> {
    if condition == b"any" {
        return Ok(true);
    }
    let clock = clock_if_present(db, key)?;
    let is_met = match condition {
        b"absent" => clock == 0,
        b"present" => clock != 0,
        wanted => clock != 0 && clock == unsigned(wanted)?,
    };
    if !is_met {
        put_outcome(out, false, clock);
    }
    Ok(is_met)
}

fn put_outcome(out: &mut Answer<'_>, is_done: bool, clock: u64) {
    out.array(2);
    out.int(is_done.into());
    out.int(clock as i64);
}

pub(crate) fn get(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (keys, now_ms, mut bytes) = (args.from(1), db.now_ms, 0);
    if keys.len() > 1 {
        db.want(keys.iter())?;
    }
    out.array(3 * keys.len());
    for key in keys.iter() {
        out.int(clock_if_present(db, key)? as i64);
        bytes += db.look_joined(key, |stored| {
            let deadline_ms = stored.map_or(0, |stored| stored.deadline_ms);
            out.int(if deadline_ms == 0 { 0 } else { (deadline_ms - now_ms) as i64 });
            let value = stored.and_then(|stored| if let Content::String(value) = stored.content { Some(value) } else { None });
            out.bulk_or_null(value);
            value.map_or(0, <[u8]>::len)
        })?;
        if bytes > VALUE_BYTES_MAX {
            return Err(ANSWER_TOO_LARGE.into());
        }
    }
    Ok(())
}

pub(crate) fn put(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    if args.len() % 4 != 1 {
        return Err(SYNTAX.into());
    }
    for at in (1..args.len()).step_by(4) {
        unsigned(&args[at + 2])?;
        db.check_string_len(args[at + 1].len())?;
        if !is_met(db, &args[at], &args[at + 3], out)? {
            return Ok(());
        }
    }
    for at in (1..args.len()).step_by(4) {
        db.set_string(&args[at], args[at + 1].to_vec(), deadline_after(db, &args[at + 2])?)?;
        db.event(Class::String, "set", &args[at]);
    }
    put_outcome(out, true, db.clock_of_commit()?);
    Ok(())
}

pub(crate) fn update(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (key, deadline_ms) = (&args[1], if &args[2] == b"-1" { None } else { Some(deadline_after(db, &args[2])?) });
    if !is_met(db, key, &args[3], out)? {
        return Ok(());
    }
    match deadline_ms {
        _ if !db.exists(key)? => {}
        None => db.remove(key).map(|_| db.event(Class::Generic, "del", key))?,
        Some(0) => db.set_deadline(key, 0).map(|()| db.event(Class::Generic, "persist", key))?,
        Some(deadline_ms) => db.set_deadline(key, deadline_ms).map(|()| db.event(Class::Generic, "expire", key))?,
    }
    put_outcome(out, true, db.clock_of_commit()?);
    Ok(())
}

pub(crate) fn adopt(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (key, clock) = (&args[1], unsigned(&args[2])?);
    match args.len() {
        3 if db.exists(key)? => db.write_again(key)?,
        3 => {}
        5 => db.set_string(key, args[4].to_vec(), unsigned(&args[3])?)?,
        _ => return Err(SYNTAX.into()),
    }
    db.keep_clock(key, clock);
    out.ok();
    Ok(())
}
