//! Strings and counters.

pub(crate) mod bits;
pub(crate) mod compare;
pub(crate) mod hyperloglog;
pub(crate) mod increx;
pub(crate) mod long_strings;
pub(crate) mod pf;
pub mod window;

use super::db::{Class, CommandError, Content, Db, Done, NOT_FLOAT, NOT_INTEGER, SYNTAX, Stored};
use crate::keys::expiry::{Unit, deadline_of};
use crate::strings::compare::Comparison;
use crate::strings::long_strings::{Text, too_long};
use ringkv_base::record::CollectionType;
use ringkv_base::time::WallMs;
use ringkv_wire::number::{add_decimals, parse_f64, parse_i64, put_i64};
use ringkv_wire::resp::{Answer, Args};

/// Redis reads no longer string as a number.
const FLOAT_BYTES_MAX: usize = 5 * 1024 - 1;
/// Bytes of the table by which LCS compares two strings.
const LCS_BYTES_MAX: usize = 64 * 1024 * 1024;
/// To fill so many cells of it costs as much as a lookup.
const LCS_CELLS_OF_LOOKUP: usize = 512;

pub fn integer(text: &[u8]) -> Result<i64, CommandError> {
    parse_i64(text).ok_or_else(|| NOT_INTEGER.into())
}

pub(crate) fn get(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let is_answered = db.look(&args[1], |stored| {
        match stored {
            None => out.null(),
            Some(Stored { content: Content::String(value), .. }) => out.bulk(value),
            Some(_) => return false,
        }
        true
    })?;
    if is_answered { Ok(()) } else { answer_string(db, &args[1], out).map(drop) }
}

/// Replies with a string of any length, or with null. Returns its deadline, if it exists.
#[inline(never)]
fn answer_string(db: &mut Db<'_>, key: &[u8], out: &mut Answer<'_>) -> Result<Option<WallMs>, CommandError> {
    let text = Text::open(db, key)?;
    match &text {
        Some(text) => text.answer(db, key, 0..text.len, out)?,
        None => out.null(),
    }
    Ok(text.map(|text| text.deadline_ms))
}

/// What SET, MSETEX and GETEX may say beside key and value.
#[derive(Default)]
struct Options {
    only_new: bool,
    only_old: bool,
    get: bool,
    keep_ttl: bool,
    persist: bool,
    expires: Option<(Unit, usize)>,
    /// With the place of the value or digest.
    comparison: Option<(Comparison, usize)>,
}

impl Options {
    fn parse(args: Args<'_>, first: usize, is_set: bool) -> Result<Options, CommandError> {
        let (mut options, mut at) = (Options::default(), first);
        while at < args.len() {
            let has_time = options.expires.is_some() || options.keep_ttl || options.persist;
            let unit = Unit::ALL.into_iter().find(|unit| args.is(at, unit.word()));
            // The same one may be said again: the last time counts.
            let is_again = unit.is_some() && options.expires.map(|(unit, _)| unit) == unit;
            match unit {
                Some(unit) if (!has_time || is_again) && at + 1 < args.len() => {
                    options.expires = Some((unit, at + 1));
                    at += 1;
                }
                Some(_) => return Err(SYNTAX.into()),
                None if is_set && args.is(at, "nx") && !options.only_old && options.comparison.is_none() => options.only_new = true,
                None if is_set && args.is(at, "xx") && !options.only_new && options.comparison.is_none() => options.only_old = true,
                None if is_set && args.is(at, "get") => options.get = true,
                None if is_set && args.is(at, "keepttl") && (!has_time || options.keep_ttl) => options.keep_ttl = true,
                None if !is_set && args.is(at, "persist") && (!has_time || options.persist) => options.persist = true,
                None => {
                    let is_only = |new: &Comparison| options.comparison.is_none_or(|(old, _)| old == *new);
                    let is_allowed = is_set && !options.only_new && !options.only_old && at + 1 < args.len();
                    let comparison = Comparison::at(args, at).filter(|new| is_allowed && is_only(new)).ok_or(SYNTAX)?;
                    options.comparison = Some((comparison, at + 1));
                    at += 1;
                }
            }
            at += 1;
        }
        Ok(options)
    }

    fn deadline(&self, db: &Db<'_>, args: Args<'_>, name: &str) -> Result<Option<WallMs>, CommandError> {
        self.expires.map(|(unit, at)| deadline_of(db.now_ms, unit, &args[at], name)).transpose()
    }
}

pub(crate) fn set(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let options = Options::parse(args, 3, true)?;
    let deadline_ms = options.deadline(db, args, "set")?;
    db.check_string_len(args[2].len())?;
    let key = &args[1];
    if options.get || options.comparison.is_some() {
        let before = db.string(key)?;
        let before = before.as_ref().map(|(value, _)| &value[..]);
        let is_held = match options.comparison {
            Some((comparison, at)) => !comparison.holds(before, &args[at])?,
            None => options.only_new && before.is_some() || options.only_old && before.is_none(),
        };
        if !is_held {
            store(db, key, &args[2], &options, deadline_ms)?;
        }
        match (options.get, is_held) {
            (true, _) => out.bulk_or_null(before),
            (false, true) => out.null(),
            (false, false) => out.ok(),
        }
        return Ok(());
    }
    if (options.only_new || options.only_old) && db.exists(key)? == options.only_new {
        out.null();
        return Ok(());
    }
    store(db, key, &args[2], &options, deadline_ms)?;
    out.ok();
    Ok(())
}

fn store(db: &mut Db<'_>, key: &[u8], value: &[u8], options: &Options, deadline_ms: Option<WallMs>) -> Done {
    let kept_ms = if options.keep_ttl { db.deadline(key)?.unwrap_or(0) } else { 0 };
    db.put_string(key, value, deadline_ms.unwrap_or(kept_ms))?;
    db.event(Class::String, "set", key);
    if deadline_ms.is_some() {
        db.event(Class::Generic, "expire", key);
    }
    Ok(())
}

pub(crate) fn setnx(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let is_new = !db.exists(&args[1])?;
    if is_new {
        db.check_string_len(args[2].len())?;
        store(db, &args[1], &args[2], &Options::default(), None)?;
    }
    out.int(i64::from(is_new));
    Ok(())
}

fn set_until(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, unit: Unit, name: &str) -> Done {
    let deadline_ms = deadline_of(db.now_ms, unit, &args[2], name)?;
    db.check_string_len(args[3].len())?;
    store(db, &args[1], &args[3], &Options::default(), Some(deadline_ms))?;
    out.ok();
    Ok(())
}

pub(crate) fn setex(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    set_until(db, args, out, Unit::Seconds, "setex")
}

pub(crate) fn psetex(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    set_until(db, args, out, Unit::Millis, "psetex")
}

pub(crate) fn getset(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    answer_string(db, &args[1], out)?;
    db.check_string_len(args[2].len())?;
    store(db, &args[1], &args[2], &Options::default(), None)
}

pub(crate) fn getdel(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    if answer_string(db, &args[1], out)?.is_some() {
        db.remove(&args[1])?;
        db.event(Class::Generic, "del", &args[1]);
    }
    Ok(())
}

pub(crate) fn getex(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let options = Options::parse(args, 2, false)?;
    let key = &args[1];
    let Some(had_ms) = answer_string(db, key, out)? else { return Ok(()) };
    match options.deadline(db, args, "getex")? {
        Some(deadline_ms) if deadline_ms <= db.now_ms => {
            db.remove(key)?;
            db.event(Class::Generic, "del", key);
        }
        Some(deadline_ms) => {
            db.set_deadline(key, deadline_ms)?;
            db.event(Class::Generic, "expire", key);
        }
        None if options.persist && had_ms != 0 => {
            db.set_deadline(key, 0)?;
            db.event(Class::Generic, "persist", key);
        }
        None => {}
    }
    Ok(())
}

pub(crate) fn mget(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    db.want_named(args.from(1).iter())?;
    let mut quota = db.quota();
    out.array(args.len() - 1);
    for key in args.from(1).iter() {
        let mut long = None;
        db.look(key, |stored| match stored.map(|stored| stored.content) {
            Some(Content::String(value)) => quota.answer(value.len()).map(|()| out.bulk(value)),
            Some(Content::Collection { of: CollectionType::String, bytes }) => Text::of_head(bytes).map(|text| long = Some(text)),
            _ => quota.answer(0).map(|()| out.null()),
        })??;
        if let Some(text) = long {
            quota.answer(text.len)?;
            text.answer(db, key, 0..text.len, out)?;
        }
        quota.pass_on(out);
    }
    Ok(())
}

fn pairs<'a>(
    db: &Db<'_>,
    args: Args<'a>,
    name: &str,
) -> Result<impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone + use<'a>, CommandError> {
    if args.len().is_multiple_of(2) {
        return Err(format!("ERR wrong number of arguments for '{name}' command").into());
    }
    let pair = move |at: usize| (args.get(at).expect("even"), args.get(at + 1).expect("even"));
    (1..args.len()).step_by(2).try_for_each(|at| db.check_string_len(args[at + 1].len()))?;
    Ok((1..args.len()).step_by(2).map(pair))
}

pub(crate) fn mset(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    for (key, value) in pairs(db, args, "mset")? {
        db.work(0)?;
        store(db, key, value, &Options::default(), None)?;
    }
    out.ok();
    Ok(())
}

pub(crate) fn msetnx(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let pairs = pairs(db, args, "msetnx")?;
    db.want_heads(pairs.clone().map(|(key, _)| key))?;
    for (key, _) in pairs.clone() {
        if db.exists(key)? {
            out.int(0);
            return Ok(());
        }
    }
    for (key, value) in pairs {
        db.work(0)?;
        store(db, key, value, &Options::default(), None)?;
    }
    out.int(1);
    Ok(())
}

pub(crate) fn msetex(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let count = parse_i64(&args[1]).filter(|count| (1..=i64::from(i32::MAX)).contains(count)).ok_or("ERR invalid numkeys value")?;
    let end = 2 + 2 * count as usize;
    if end > args.len() {
        return Err("ERR wrong number of key-value pairs".into());
    }
    let options = Options::parse(args, end, true)?;
    if options.get || options.comparison.is_some() {
        return Err(SYNTAX.into());
    }
    let (deadline_ms, places) = (options.deadline(db, args, "msetex")?, (2..end).step_by(2));
    places.clone().try_for_each(|at| db.check_string_len(args[at + 1].len()))?;
    if options.only_new || options.only_old || options.keep_ttl {
        db.want_heads(places.clone().map(|at| &args[at]))?;
    }
    for at in places.clone().filter(|_| options.only_new || options.only_old) {
        if db.exists(&args[at])? == options.only_new {
            out.int(0);
            return Ok(());
        }
    }
    for at in places {
        db.work(0)?;
        store(db, &args[at], &args[at + 1], &options, deadline_ms)?;
    }
    out.int(1);
    Ok(())
}

pub(crate) fn append(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let text = Text::or_empty(db, &args[1])?;
    let (offset, len) = (text.len, text.len + args[2].len());
    text.write(db, &args[1], len, [(offset, &args[2])])?;
    db.event(Class::String, "append", &args[1]);
    out.count(len);
    Ok(())
}

pub(crate) fn strlen(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    out.count(Text::or_empty(db, &args[1])?.len);
    Ok(())
}

fn add(db: &mut Db<'_>, key: &[u8], more: i64, out: &mut Answer<'_>) -> Done {
    let mut sum = 0;
    db.change_number(key, |had| {
        sum = had.map_or(Ok(0), integer)?.checked_add(more).ok_or("ERR increment or decrement would overflow")?;
        let mut text = Vec::new();
        put_i64(&mut text, sum);
        Ok(text)
    })?;
    db.event(Class::String, "incrby", key);
    out.int(sum);
    Ok(())
}

pub(crate) fn incr(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    add(db, &args[1], 1, out)
}

pub(crate) fn decr(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    add(db, &args[1], -1, out)
}

pub(crate) fn incrby(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    add(db, &args[1], integer(&args[2])?, out)
}

pub(crate) fn decrby(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let less = integer(&args[2])?.checked_neg().ok_or("ERR decrement would overflow")?;
    add(db, &args[1], less, out)
}

/// The sum of two numbers in words.
pub(crate) fn float_sum(had: &[u8], more: &[u8], why: &'static str) -> Result<Vec<u8>, CommandError> {
    parse_f64(had).ok_or(why)?;
    parse_f64(more).ok_or(NOT_FLOAT)?;
    add_decimals(had, more).ok_or_else(|| "ERR increment would produce NaN or Infinity".into())
}

/// The text of a counter and its deadline. A missing key counts as 0. A string that is too long for a number gives the error `why`.
pub(crate) fn stored_number(db: &mut Db<'_>, key: &[u8], why: &'static str) -> Result<(Vec<u8>, WallMs), CommandError> {
    if Text::or_empty(db, key)?.len > FLOAT_BYTES_MAX {
        return Err(why.into());
    }
    Ok(db.string(key)?.unwrap_or_else(|| (b"0".to_vec(), 0)))
}

pub(crate) fn incrbyfloat(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (value, deadline_ms) = stored_number(db, &args[1], NOT_FLOAT)?;
    let sum = float_sum(&value, &args[2], NOT_FLOAT)?;
    out.bulk(&sum);
    db.set_string(&args[1], sum, deadline_ms)?;
    db.event(Class::String, "incrbyfloat", &args[1]);
    Ok(())
}

/// The part that two indexes mean, which may count from the end.
pub(crate) fn part(len: usize, start: i64, end: i64) -> std::ops::Range<usize> {
    let len = len as i64;
    let from_end = |index: i64| if index < 0 { len.saturating_add(index) } else { index };
    let (start, end) = (from_end(start).max(0), from_end(end).min(len - 1));
    if start > end { 0..0 } else { start as usize..end as usize + 1 }
}

pub(crate) fn getrange(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (start, end) = (integer(&args[2])?, integer(&args[3])?);
    let text = Text::or_empty(db, &args[1])?;
    // An end before the first byte means the first byte here.
    let is_reversed = start < 0 && end < 0 && start > end;
    let end = if end < 0 { end.max(-(text.len as i64)) } else { end };
    text.answer(db, &args[1], if is_reversed { 0..0 } else { part(text.len, start, end) }, out)
}

pub(crate) fn setrange(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let Ok(offset) = usize::try_from(integer(&args[2])?) else { return Err("ERR offset is out of range".into()) };
    let (text, new) = (Text::or_empty(db, &args[1])?, &args[3]);
    if new.is_empty() {
        out.count(text.len);
        return Ok(());
    }
    let len = offset.checked_add(new.len()).ok_or_else(too_long)?.max(text.len);
    text.write(db, &args[1], len, [(offset, new)])?;
    db.event(Class::String, "setrange", &args[1]);
    out.count(len);
    Ok(())
}

/// A stretch that two strings share.
struct Match {
    one: std::ops::Range<usize>,
    other: std::ops::Range<usize>,
}

pub(crate) fn lcs(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    db.want([&args[1], &args[2]].into_iter())?;
    let mut string = |at: usize| match db.string(&args[at]) {
        Err(CommandError::Reply(_)) => Err("ERR The specified keys must contain string values".into()),
        found => Ok::<_, CommandError>(found?.unwrap_or_default().0),
    };
    let (one, other) = (string(1)?, string(2)?);
    let (mut wants_len, mut wants_places, mut with_len, mut len_min, mut at) = (false, false, false, 0, 3);
    while at < args.len() {
        match () {
            () if args.is(at, "len") => wants_len = true,
            () if args.is(at, "idx") => wants_places = true,
            () if args.is(at, "withmatchlen") => with_len = true,
            () if args.is(at, "minmatchlen") && at + 1 < args.len() => {
                len_min = integer(&args[at + 1])?.max(0) as usize;
                at += 1;
            }
            () => return Err(SYNTAX.into()),
        }
        at += 1;
    }
    if wants_len && wants_places {
        return Err("ERR If you want both the length and indexes, please just use IDX.".into());
    }
    let (len, matches) = common(db, &one, &other)?;
    if wants_len {
        out.count(len);
    } else if wants_places {
        out.map(2);
        out.bulk(b"matches");
        let wanted: Vec<&Match> = matches.iter().filter(|found| found.one.len() >= len_min).collect();
        out.array(wanted.len());
        for Match { one, other } in wanted {
            out.array(2 + usize::from(with_len));
            for part in [one, other] {
                out.array(2);
                out.count(part.start);
                out.count(part.end - 1);
            }
            if with_len {
                out.count(one.len());
            }
        }
        out.bulk(b"len");
        out.count(len);
    } else {
        let parts: Vec<&[u8]> = matches.iter().rev().map(|found| &one[found.one.clone()]).collect();
        out.bulk(&parts.concat());
    }
    Ok(())
}

/// The longest common subsequence by the usual table (Cormen et al., 15.4): its length, and its stretches from the end.
fn common(db: &mut Db<'_>, one: &[u8], other: &[u8]) -> Result<(usize, Vec<Match>), CommandError> {
    let width = other.len() + 1;
    let cells = (one.len() + 1).checked_mul(width).filter(|cells| cells.saturating_mul(4) <= LCS_BYTES_MAX);
    let cells = cells.ok_or("ERR Insufficient memory, transient memory for LCS exceeds 64 MiB")?;
    let mut table = vec![0u32; cells];
    for (row, a) in one.iter().enumerate() {
        db.work((((row + 1) * width / LCS_CELLS_OF_LOOKUP) - (row * width / LCS_CELLS_OF_LOOKUP)) as u32)?;
        for (column, b) in other.iter().enumerate() {
            let (here, above) = ((row + 1) * width + column + 1, row * width + column);
            table[here] = if a == b { table[above] + 1 } else { table[above + 1].max(table[here - 1]) };
        }
    }
    let (mut row, mut column, mut matches) = (one.len(), other.len(), Vec::<Match>::new());
    while row > 0 && column > 0 {
        if one[row - 1] == other[column - 1] {
            (row, column) = (row - 1, column - 1);
            match matches.last_mut().filter(|last| last.one.start == row + 1 && last.other.start == column + 1) {
                Some(last) => (last.one.start, last.other.start) = (row, column),
                None => matches.push(Match { one: row..row + 1, other: column..column + 1 }),
            }
        } else if table[(row - 1) * width + column] > table[row * width + column - 1] {
            row -= 1;
        } else {
            column -= 1;
        }
    }
    Ok((table[cells - 1] as usize, matches))
}
