//! INCREX: adds to a counter within bounds, and sets its deadline in the same step.

use crate::db::{Class, CommandError, Db, Done, NOT_FLOAT, NOT_INTEGER, SYNTAX};
use crate::keys::expiry::{Unit, deadline_of};
use crate::strings::{integer, stored_number};
use ringkv_wire::number::{add_decimals, parse_f64, parse_i64};
use ringkv_wire::resp::{Answer, Args};

const CROSSED_BOUNDS: &str = "ERR LBOUND can't be greater than UBOUND";
const OVERFLOW: &str = "ERR applied increment would overflow";
/// The bounds of BYFLOAT where the command names none.
const FLOAT_MIN: &[u8] = b"-1.7976931348623157e308";
const FLOAT_MAX: &[u8] = b"1.7976931348623157e308";

#[derive(Default)]
struct Options<'a> {
    increment: Option<&'a [u8]>,
    is_float: bool,
    low: Option<&'a [u8]>,
    high: Option<&'a [u8]>,
    saturates: bool,
    expires: Option<(Unit, &'a [u8])>,
    persists: bool,
    /// ENX: a key that has a deadline keeps it.
    keeps_deadline: bool,
}

impl<'a> Options<'a> {
    fn parse(args: Args<'a>) -> Result<Options<'a>, CommandError> {
        let (mut options, mut words) = (Options::default(), args.from(2).iter());
        while let Some(word) = words.next() {
            let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
            let mut value = || words.next().ok_or(SYNTAX);
            let has_time = options.expires.is_some() || options.persists;
            match Unit::ALL.into_iter().find(|unit| is(unit.word())) {
                Some(unit) if !has_time => options.expires = Some((unit, value()?)),
                _ if is("persist") && !has_time && !options.keeps_deadline => options.persists = true,
                _ if is("enx") && !options.persists && !options.keeps_deadline => options.keeps_deadline = true,
                _ if is("saturate") && !options.saturates => options.saturates = true,
                _ if is("lbound") && options.low.is_none() => options.low = Some(value()?),
                _ if is("ubound") && options.high.is_none() => options.high = Some(value()?),
                _ if (is("byint") || is("byfloat")) && options.increment.is_none() => {
                    (options.increment, options.is_float) = (Some(value()?), is("byfloat"));
                    options.check_number("Increment", options.increment)?;
                    if options.increment.and_then(parse_f64).is_some_and(f64::is_infinite) {
                        return Err("ERR BYFLOAT increment cannot be Infinity".into());
                    }
                }
                _ => return Err(SYNTAX.into()),
            }
        }
        options.check_number("LBOUND", options.low)?;
        options.check_number("UBOUND", options.high)?;
        let ((low, high), (float_low, float_high)) = (options.integer_bounds(), options.float_bounds());
        let are_crossed = if options.is_float { is_below(float_high, float_low) } else { high < low };
        if are_crossed {
            return Err(CROSSED_BOUNDS.into());
        }
        if options.keeps_deadline && options.expires.is_none() {
            return Err("ERR ENX flag requires an expiration".into());
        }
        Ok(options)
    }

    fn check_number(&self, name: &str, text: Option<&[u8]>) -> Done {
        match text {
            Some(text) if self.is_float && parse_f64(text).is_none() => Err(format!("ERR {name} is not a valid float").into()),
            Some(text) if !self.is_float && parse_i64(text).is_none() => {
                Err(format!("ERR {name} is not an integer or out of range").into())
            }
            _ => Ok(()),
        }
    }

    fn integer_bounds(&self) -> (i64, i64) {
        (self.low.and_then(parse_i64).unwrap_or(i64::MIN), self.high.and_then(parse_i64).unwrap_or(i64::MAX))
    }

    fn float_bounds(&self) -> (&'a [u8], &'a [u8]) {
        (self.low.unwrap_or(FLOAT_MIN), self.high.unwrap_or(FLOAT_MAX))
    }

    /// Answers the value and the increment that was applied. Returns the new value, or `None` if the bounds refuse it.
    fn add_integer(&self, had: &[u8], out: &mut Answer<'_>) -> Result<Option<Vec<u8>>, CommandError> {
        let (had, increment, (low, high)) = (integer(had)?, self.increment.map_or(Ok(1), integer)?, self.integer_bounds());
        let bounded = had.saturating_add(increment).clamp(low, high);
        let is_applied = self.saturates || had.checked_add(increment) == Some(bounded);
        let value = if is_applied { bounded } else { had };
        out.array(2);
        out.int(value);
        out.int(value.checked_sub(had).ok_or(OVERFLOW)?);
        Ok(is_applied.then(|| value.to_string().into_bytes()))
    }

    /// Like `add_integer`. Numbers stay text, so that they add as exactly as in INCRBYFLOAT.
    fn add_float(&self, had: &[u8], out: &mut Answer<'_>) -> Result<Option<Vec<u8>>, CommandError> {
        if parse_f64(had).ok_or(NOT_FLOAT)?.is_infinite() {
            return Err("ERR value cannot be Infinity".into());
        }
        let (increment, (low, high)) = (self.increment.unwrap_or(b"1"), self.float_bounds());
        let sum = add_decimals(had, increment);
        let (bounded, is_applied) = match sum.as_deref() {
            None => (if increment.starts_with(b"-") { low } else { high }, self.saturates),
            Some(sum) if is_below(sum, low) => (low, self.saturates),
            Some(sum) if is_below(high, sum) => (high, self.saturates),
            Some(sum) => (sum, true),
        };
        let value = if is_applied { bounded } else { had };
        let (applied, value) = difference(value, had).zip(add_decimals(value, b"0")).ok_or(OVERFLOW)?;
        out.array(2);
        out.decimal(&String::from_utf8_lossy(&value));
        out.decimal(&String::from_utf8_lossy(&applied));
        Ok(is_applied.then_some(value))
    }
}

/// `None` if it is not finite.
fn difference(one: &[u8], other: &[u8]) -> Option<Vec<u8>> {
    match other {
        [b'-', digits @ ..] => add_decimals(one, digits),
        [b'+', digits @ ..] | digits => add_decimals(one, &[b"-", digits].concat()),
    }
}

fn is_below(one: &[u8], other: &[u8]) -> bool {
    let (rounded, other_rounded) = (parse_f64(one), parse_f64(other));
    rounded < other_rounded || rounded == other_rounded && difference(one, other).is_some_and(|text| text.starts_with(b"-"))
}

pub(crate) fn increx(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (key, options) = (&args[1], Options::parse(args)?);
    let asked_ms = options.expires.map(|(unit, time)| deadline_of(db.now_ms, unit, time, "increx")).transpose()?;
    let (had, had_ms) = stored_number(db, key, if options.is_float { NOT_FLOAT } else { NOT_INTEGER })?;
    let value = if options.is_float { options.add_float(&had, out)? } else { options.add_integer(&had, out)? };
    let Some(value) = value else { return Ok(()) };
    let new_ms = asked_ms.filter(|_| !options.keeps_deadline || had_ms == 0);
    if new_ms.is_some_and(|new_ms| new_ms <= db.now_ms) {
        if db.remove(key)? {
            db.event(Class::Generic, "del", key);
        }
        return Ok(());
    }
    db.set_string(key, value, if options.persists { 0 } else { new_ms.unwrap_or(had_ms) })?;
    db.event(Class::String, if options.is_float { "incrbyfloat" } else { "incrby" }, key);
    if new_ms.is_some() {
        db.event(Class::Generic, "expire", key);
    } else if options.persists && had_ms != 0 {
        db.event(Class::Generic, "persist", key);
    }
    Ok(())
}
