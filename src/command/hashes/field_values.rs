//! Fields of a hash together with their deadlines, as Redis 8 has them: HGETEX, HSETEX and HGETDEL.

use crate::db::{Class, CommandError, Db, Done, SYNTAX};
use crate::effects::{time_word, words_of};
use crate::hashes::check_pairs;
use crate::hashes::field_expiry::{TOO_FEW, deadline_of, fields};
use crate::keys::expiry::Unit;
use crate::storage::members::Members;
use ringkv_base::time::WallMs;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Answer, Args};

/// What becomes of the deadlines of the fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Time {
    /// Nothing was said.
    Usual,
    At(WallMs),
    /// PERSIST or KEEPTTL, as the command has it.
    Word,
}

/// What a command says behind its key, in any order.
struct Asked<'a> {
    time: Time,
    /// FNX or FXX: whether the fields must be there.
    are_there: Option<bool>,
    /// NX or XX: whether the key must exist.
    has_key: Option<bool>,
    /// Each with its value, if the command has some.
    fields: Args<'a>,
}

impl<'a> Asked<'a> {
    /// `step`: words of each field.
    fn parse(db: &Db<'_>, args: Args<'a>, (name, word, step): (&str, &str, usize)) -> Result<Asked<'a>, CommandError> {
        let (mut time, mut are_there, mut found, mut at) = (Time::Usual, None, None, 2);
        let mut has_key = None;
        while at < args.len() {
            let unit = Unit::ALL.into_iter().find(|unit| args.is(at, unit.word()));
            if (unit.is_some() || args.is(at, word)) && time != Time::Usual {
                let word = word.to_ascii_uppercase();
                return Err(format!("ERR Only one of EX, PX, EXAT, PXAT or {word} arguments can be specified").into());
            }
            if let Some(unit) = unit {
                at += 1;
                time = Time::At(deadline_of(db, args.get(at).ok_or("ERR missing expire time")?, unit, name)?);
            } else if args.is(at, word) {
                time = Time::Word;
            } else if step == 2 && (args.is(at, "fnx") || args.is(at, "fxx")) {
                if are_there.replace(args.is(at, "fxx")).is_some() {
                    return Err("ERR Only one of FXX or FNX arguments can be specified".into());
                }
            } else if step == 2 && (args.is(at, "nx") || args.is(at, "xx")) {
                if has_key.replace(args.is(at, "xx")) == Some(args.is(at, "nx")) {
                    return Err(SYNTAX.into());
                }
            } else if args.is(at, "fields") && found.is_none() {
                let count = args.get(at + 1).and_then(parse_i64).and_then(|count| usize::try_from(count).ok()).filter(|count| *count > 0);
                let words = count.ok_or("ERR invalid number of fields")?.checked_mul(step);
                let words = words.filter(|words| *words <= args.len() - at - 2).ok_or("ERR wrong number of arguments")?;
                found = Some(args.from(at + 2).first(words));
                at += 1 + words;
            } else {
                return Err(format!("ERR unknown argument: {}", args[at].escape_ascii()).into());
            }
            at += 1;
        }
        Ok(Asked { time, are_there, has_key, fields: found.ok_or("ERR missing FIELDS argument")? })
    }

    /// Records the command with an absolute time and without its conditions, which were met. `step` is as in `parse`.
    fn record(&self, db: &mut Db<'_>, name: &[u8], key: &[u8], step: usize) {
        if let (Time::At(at_ms), true) = (self.time, db.is_recording()) {
            let (time, count) = (time_word(at_ms), (self.fields.len() / step).to_string());
            db.record(name, [key, b"PXAT", &time, b"FIELDS", count.as_bytes()].into_iter().chain(words_of(self.fields)));
        }
    }
}

/// Stores a hash of which fields got this deadline, or went with it, and tells of that.
fn save(db: &mut Db<'_>, key: &[u8], hash: &Members, event: &'static str) -> Done {
    let is_gone = hash.save(db, key)?;
    db.event(Class::Hash, event, key);
    if is_gone {
        db.event(Class::Generic, "del", key);
    }
    Ok(())
}

pub(crate) fn hgetex(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let mut hash = Members::hash(db, &args[1])?;
    let asked = Asked::parse(db, args, ("hgetex", "persist", 1))?;
    out.array(asked.fields.len());
    let (mut event, mut quota) = (None, db.quota());
    for field in asked.fields.iter() {
        let value = hash.get(db, field)?;
        quota.answer(value.as_ref().map_or(0, Vec::len))?;
        out.bulk_or_null(value.as_deref());
        match asked.time {
            _ if value.is_none() => {}
            Time::At(at_ms) if at_ms <= db.now_ms => {
                hash.remove(db, field)?;
                event = Some("hdel");
            }
            Time::At(at_ms) => {
                hash.set_time(db, field, at_ms)?;
                event = Some("hexpire");
            }
            Time::Word if hash.time(db, field)? != Some(0) => {
                hash.set_time(db, field, 0)?;
                event = Some("hpersist");
            }
            Time::Word | Time::Usual => {}
        }
    }
    event.map_or(Ok(()), |event| save(db, &args[1], &hash, event))?;
    asked.record(db, b"HGETEX", &args[1], 1);
    Ok(())
}

pub(crate) fn hsetex(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let mut hash = Members::hash(db, &args[1])?;
    let asked = Asked::parse(db, args, ("hsetex", "keepttl", 2))?;
    check_pairs(asked.fields)?;
    if asked.has_key == Some(hash.is_empty()) {
        out.int(0);
        return Ok(());
    }
    let words: Vec<&[u8]> = asked.fields.iter().collect();
    for field in words.iter().step_by(2).filter(|_| asked.are_there.is_some()) {
        if Some(hash.get(db, field)?.is_some()) != asked.are_there {
            out.int(0);
            return Ok(());
        }
    }
    let mut event = None;
    for pair in words.as_chunks::<2>().0 {
        match asked.time {
            Time::Word => drop(hash.change(db, pair[0], pair[1])?),
            _ => drop(hash.put(db, pair[0], pair[1])?),
        }
        match asked.time {
            Time::At(at_ms) if at_ms <= db.now_ms => {
                hash.remove(db, pair[0])?;
                event = Some("hdel");
            }
            Time::At(at_ms) => {
                hash.set_time(db, pair[0], at_ms)?;
                event = Some("hexpire");
            }
            _ => {}
        }
    }
    let is_gone = hash.save(db, &args[1])?;
    asked.record(db, b"HSETEX", &args[1], 2);
    db.event(Class::Hash, "hset", &args[1]);
    event.inspect(|event| db.event(Class::Hash, event, &args[1]));
    if is_gone {
        db.event(Class::Generic, "del", &args[1]);
    }
    out.int(1);
    Ok(())
}

pub(crate) fn hgetdel(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let mut hash = Members::hash(db, &args[1])?;
    let (fields, mut gone) = (fields(args, 2, TOO_FEW)?, 0);
    out.array(fields.len());
    let mut quota = db.quota();
    for field in fields.iter() {
        let value = hash.remove(db, field)?;
        quota.answer(value.as_ref().map_or(0, Vec::len))?;
        out.bulk_or_null(value.as_deref());
        gone += usize::from(value.is_some());
    }
    if gone > 0 { save(db, &args[1], &hash, "hdel") } else { Ok(()) }
}
