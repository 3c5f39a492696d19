//! The classic text commands: retrieval, storage, `delete`, `incr`, `decr` and `touch`.

use super::item::{self, Head, Mode, Outcome, Store};
use super::{BAD_CHUNK, BAD_LINE, Served, Stop, Words, number, put_number};
use crate::db::{CommandError, Db, SYNTAX};
use ringkv_base::time::WallMs;
use ringkv_wire::resp::Args;

/// The deadline that the expiration time of `touch` or `gat` means.
pub(super) fn exptime(db: &Db<'_>, word: Option<&[u8]>) -> Result<WallMs, Stop> {
    let exptime = word.and_then(number).ok_or(Stop::Refused("CLIENT_ERROR invalid exptime argument\r\n"))?;
    Ok(item::deadline_of(db.now_ms, exptime))
}

/// The values of the keys. The translator adds `END`, because a long request comes in several parts.
pub(super) fn get(db: &mut Db<'_>, keys: Args<'_>, with_tokens: bool, touch_ms: Option<WallMs>, out: &mut Vec<u8>) -> Served {
    if keys.len() > 1 {
        db.want(keys.iter())?;
    }
    let mut quota = db.quota();
    for key in keys.iter() {
        let clock = if with_tokens { Some(db.clock_of(key)?) } else { None };
        let found = item::see(db, key, |head, value| {
            quota.answer(key.len() + value.len())?;
            out.extend_from_slice(b"VALUE ");
            out.extend_from_slice(key);
            out.push(b' ');
            put_number(out, head.flags.into());
            out.push(b' ');
            put_number(out, value.len() as u64);
            if let Some(clock) = clock {
                out.push(b' ');
                put_number(out, head.token(clock));
            }
            out.extend_from_slice(b"\r\n");
            out.extend_from_slice(value);
            out.extend_from_slice(b"\r\n");
            Ok::<_, CommandError>(head.deadline_ms)
        })?;
        if let Some((had_ms, deadline_ms)) = found.transpose()?.zip(touch_ms) {
            item::touch(db, key, had_ms, deadline_ms)?;
        }
    }
    Ok(())
}

pub(super) fn store(db: &mut Db<'_>, key: &[u8], verb: &[u8], mut words: Words<'_>, data: &[u8], out: &mut Vec<u8>) -> Served {
    let mode = match verb {
        b"set" | b"cas" => Mode::Set,
        b"add" => Mode::Add,
        b"replace" => Mode::Replace,
        b"append" => Mode::Append,
        b"prepend" => Mode::Prepend,
        _ => return Err(CommandError::from(SYNTAX).into()),
    };
    let flags = words.nth(1).and_then(number).ok_or(Stop::Refused(BAD_LINE))?;
    let exptime = words.next().and_then(number).ok_or(Stop::Refused(BAD_LINE))?;
    let compare = if verb == b"cas" { Some(words.nth(1).and_then(number).ok_or(Stop::Refused(BAD_LINE))?) } else { None };
    let value = data.strip_suffix(b"\r\n").ok_or(Stop::Refused(BAD_CHUNK))?;
    let head = Head::new(flags, item::deadline_of(db.now_ms, exptime));
    out.extend_from_slice(match (Store { mode, head, value, compare, ..Store::default() }).run(db, key)? {
        Outcome::Stored(_) => b"STORED\r\n",
        Outcome::NotStored => b"NOT_STORED\r\n",
        Outcome::Exists => b"EXISTS\r\n",
        Outcome::NotFound => b"NOT_FOUND\r\n",
    });
    Ok(())
}

pub(super) fn delete(db: &mut Db<'_>, key: &[u8], mut words: Words<'_>, out: &mut Vec<u8>) -> Served {
    // Old clients send a hold time of 0.
    if !matches!((words.nth(1), words.next()), (None | Some(b"0" | b"noreply"), None) | (Some(b"0"), Some(b"noreply"))) {
        return Err(Stop::Refused("CLIENT_ERROR bad command line format.  Usage: delete <key> [noreply]\r\n"));
    }
    out.extend_from_slice(if item::remove(db, key)? { b"DELETED\r\n" } else { b"NOT_FOUND\r\n" });
    Ok(())
}

pub(super) fn count(db: &mut Db<'_>, key: &[u8], is_up: bool, mut words: Words<'_>, out: &mut Vec<u8>) -> Served {
    let delta = words.nth(1).and_then(number).ok_or(Stop::Refused("CLIENT_ERROR invalid numeric delta argument\r\n"))?;
    let Some((head, value)) = item::load(db, key)? else {
        out.extend_from_slice(b"NOT_FOUND\r\n");
        return Ok(());
    };
    let at = out.len();
    put_number(out, item::stepped(&value, is_up, delta)?);
    item::save(db, key, Head::new(head.flags, head.deadline_ms), &out[at..], None)?;
    out.extend_from_slice(b"\r\n");
    Ok(())
}

pub(super) fn touch(db: &mut Db<'_>, key: &[u8], mut words: Words<'_>, out: &mut Vec<u8>) -> Served {
    let deadline_ms = exptime(db, words.nth(1))?;
    let had_ms = item::see(db, key, |head, _| head.deadline_ms)?;
    if let Some(had_ms) = had_ms {
        item::touch(db, key, had_ms, deadline_ms)?;
    }
    out.extend_from_slice(if had_ms.is_some() { b"TOUCHED\r\n" } else { b"NOT_FOUND\r\n" });
    Ok(())
}
