//! Strings as rows of bits. The first bit is the highest of the first byte.

use crate::db::{Class, CommandError, Db, Done, SYNTAX};
use crate::strings::integer;
use crate::strings::long_strings::{StringBuilder, Text};
use ringkv_base::limits::STRING_BYTES_MAX;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Answer, Args};
use std::collections::BTreeMap;
use std::ops::Range;

const BAD_OFFSET: &str = "ERR bit offset is not an integer or out of range";
/// To combine so many bytes costs as much as a lookup.
const BYTES_OF_LOOKUP: usize = 1024;
/// A field of 64 bits that does not begin at a byte has so many.
const FIELD_BYTES_MAX: usize = 9;
/// BITOP combines so many bytes of each key at a time.
const COMBINED_BYTES: usize = 256 * 1024;

fn offset(text: &[u8]) -> Result<usize, CommandError> {
    let offset = parse_i64(text).and_then(|offset| usize::try_from(offset).ok());
    offset.filter(|offset| offset / 8 < STRING_BYTES_MAX).ok_or_else(|| BAD_OFFSET.into())
}

/// The byte that has a bit. Behind the end it is zero.
fn byte_at(db: &mut Db<'_>, key: &[u8], text: &Text, at: usize) -> Result<[u8; 1], CommandError> {
    let mut byte = [0];
    text.read_into(db, key, at / 8, &mut byte)?;
    Ok(byte)
}

fn bit(bytes: &[u8], at: usize) -> bool {
    bytes.get(at / 8).is_some_and(|byte| byte >> (7 - at % 8) & 1 == 1)
}

fn set_bit(bytes: &mut [u8], at: usize, is_set: bool) {
    let mask = 1 << (7 - at % 8);
    if is_set { bytes[at / 8] |= mask } else { bytes[at / 8] &= !mask }
}

pub(crate) fn setbit(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let at = offset(&args[2])?;
    let is_set = match parse_i64(&args[3]) {
        Some(bit @ (0 | 1)) => bit == 1,
        _ => return Err("ERR bit is not an integer or out of range".into()),
    };
    let text = Text::or_empty(db, &args[1])?;
    let mut byte = byte_at(db, &args[1], &text, at)?;
    let had = bit(&byte, at % 8);
    out.int(i64::from(had));
    if had != is_set || at / 8 >= text.len {
        set_bit(&mut byte, at % 8, is_set);
        text.write(db, &args[1], at / 8 + 1, [(at / 8, &byte[..])])?;
        db.event(Class::String, "setbit", &args[1]);
    }
    Ok(())
}

pub(crate) fn getbit(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let at = offset(&args[2])?;
    let text = Text::or_empty(db, &args[1])?;
    out.int(bit(&byte_at(db, &args[1], &text, at)?, at % 8).into());
    Ok(())
}

/// The bits that `start`, `end` and BYTE or BIT mean, from the argument at `at` on; the second: whether an end is said.
fn bits(args: Args<'_>, at: usize, len: usize) -> Result<(Range<usize>, bool), CommandError> {
    let unit = match args.get(at + 2) {
        None => 8,
        Some(_) if args.is(at + 2, "byte") => 8,
        Some(_) if args.is(at + 2, "bit") => 1,
        Some(_) => return Err(SYNTAX.into()),
    };
    let start = args.get(at).map(integer).transpose()?.unwrap_or(0);
    let end = args.get(at + 1).map(integer).transpose()?;
    let len = (len * 8 / unit) as i64;
    let from_end = |index: i64| if index < 0 { len.saturating_add(index).max(0) } else { index };
    let (first, last) = (from_end(start), from_end(end.unwrap_or(-1)).min(len - 1));
    let range = if first > last { 0..0 } else { first as usize * unit..(last as usize + 1) * unit };
    Ok((range, end.is_some()))
}

/// Shows the bytes that a range of bits covers, each with ones where its bits belong to the range.
fn bytes_of(value: &[u8], range: Range<usize>) -> impl Iterator<Item = (usize, u8, u8)> {
    (range.start / 8..range.end.div_ceil(8)).map(move |at| {
        let first = range.start.saturating_sub(at * 8);
        let behind = (range.end - at * 8).min(8);
        (at, value[at], (0xff_u8 >> first) & (0xff_u16 << (8 - behind)) as u8)
    })
}

/// Splits a range of bits into those before its whole words of 64 bits, the words, and the bits behind them.
fn words_of(value: &[u8], range: Range<usize>) -> (Range<usize>, &[[u8; 8]], Range<usize>) {
    let start = range.start.next_multiple_of(8).min(range.end);
    let words = value[start / 8..range.end / 8].as_chunks().0;
    (range.start..start, words, start + 64 * words.len()..range.end)
}

/// The bits of a range that lie in a part of a string, counted from that part's start.
fn bits_within(range: &Range<usize>, offset: usize, part: &[u8]) -> Range<usize> {
    range.start.saturating_sub(8 * offset)..(range.end - 8 * offset).min(8 * part.len())
}

fn count_ones(value: &[u8], range: Range<usize>) -> i64 {
    let (before, words, behind) = words_of(value, range);
    let edges = bytes_of(value, before).chain(bytes_of(value, behind)).map(|(_, byte, mask)| i64::from((byte & mask).count_ones()));
    edges.sum::<i64>() + words.iter().map(|word| i64::from(u64::from_ne_bytes(*word).count_ones())).sum::<i64>()
}

/// The first bit of a range that has the wanted value.
fn find_bit(value: &[u8], range: Range<usize>, wanted: bool) -> Option<usize> {
    let (before, words, after) = words_of(value, range);
    let passed = before.end + 64 * words.iter().take_while(|word| **word == [if wanted { 0 } else { 0xff }; 8]).count();
    bytes_of(value, before).chain(bytes_of(value, passed..after.end)).find_map(|(at, byte, mask)| {
        let hits = if wanted { byte & mask } else { !byte & mask };
        (hits != 0).then(|| at * 8 + hits.leading_zeros() as usize)
    })
}

pub(crate) fn bitcount(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    if args.len() == 3 || args.len() > 5 {
        return Err(SYNTAX.into());
    }
    // Wrong words are an error without a value, too.
    bits(args, 2, 0)?;
    let text = Text::or_empty(db, &args[1])?;
    let ((range, _), mut count) = (bits(args, 2, text.len)?, 0);
    let index = |at: usize| args.get(at).and_then(parse_i64).unwrap_or(0);
    // Two places that count from the end and are reversed mean nothing here, also where both lie before the first bit.
    if !(index(3) < 0 && index(2) < 0 && index(2) > index(3)) {
        text.each(db, &args[1], range.start / 8..range.end.div_ceil(8), &mut |offset, part| {
            count += count_ones(part, bits_within(&range, offset, part));
            Ok(true)
        })?;
    }
    out.int(count);
    Ok(())
}

pub(crate) fn bitpos(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let wanted = match integer(&args[2])? {
        bit @ (0 | 1) => bit == 1,
        _ => return Err("ERR The bit argument must be 1 or 0.".into()),
    };
    if args.len() > 6 {
        return Err(SYNTAX.into());
    }
    bits(args, 3, 0)?;
    let Some(text) = Text::open(db, &args[1])? else {
        out.int(if wanted { -1 } else { 0 });
        return Ok(());
    };
    let (range, has_end) = bits(args, 3, text.len)?;
    // No bit before `next` is the wanted one.
    let (mut next, mut found) = (range.start, None);
    text.each(db, &args[1], range.start / 8..range.end.div_ceil(8), &mut |offset, part| {
        if !wanted && next < 8 * offset {
            return Ok(false);
        }
        let within = bits_within(&range, offset, part);
        next = 8 * offset + within.end;
        found = find_bit(part, within, wanted).map(|at| 8 * offset + at);
        Ok(found.is_none())
    })?;
    // A hole has zeros. Without an end, the string goes on with zeros for ever.
    let is_zero_next = next < range.end || !has_end && !range.is_empty();
    out.int(found.or((!wanted && is_zero_next).then_some(next)).map_or(-1, |at| at as i64));
    Ok(())
}

/// Combines two strings byte by byte. The shorter one is padded with zeros.
fn combine(sum: &mut Vec<u8>, value: &[u8], how: impl Fn(u8, u8) -> u8) {
    sum.resize(sum.len().max(value.len()), 0);
    let (shared, rest) = sum.split_at_mut(value.len());
    shared.iter_mut().zip(value).for_each(|(byte, other)| *byte = how(*byte, *other));
    rest.iter_mut().for_each(|byte| *byte = how(*byte, 0));
}

pub(crate) fn bitop(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let word = ["and", "or", "xor", "not", "diff", "diff1", "andor", "one"].into_iter().find(|word| args.is(1, word)).ok_or(SYNTAX)?;
    if word == "not" && args.len() != 4 {
        return Err("ERR BITOP NOT must be called with a single source key.".into());
    }
    let sets_first_apart = matches!(word, "diff" | "diff1" | "andor");
    if sets_first_apart && args.len() < 5 {
        return Err(format!("ERR BITOP {} must be called with at least two source keys.", word.to_ascii_uppercase()).into());
    }
    db.want_heads(args.from(3).iter())?;
    let texts = args.from(3).iter().map(|key| Text::or_empty(db, key)).collect::<Result<Vec<_>, _>>()?;
    let (key, len) = (&args[2], texts.iter().map(|text| text.len).max().unwrap_or(0));
    out.count(len);
    if len == 0 {
        if db.remove(key)? {
            db.event(Class::Generic, "del", key);
        }
        return Ok(());
    }
    let mut result = StringBuilder::new(key);
    for start in (0..len).step_by(COMBINED_BYTES) {
        let part = combined(db, word, args.from(3).iter().zip(&texts), start..len.min(start + COMBINED_BYTES))?;
        result.push(db, &part)?;
    }
    result.finish(db, 0)?;
    db.event(Class::String, "set", key);
    Ok(())
}

/// A range of the result of BITOP.
fn combined<'a>(
    db: &mut Db<'_>,
    word: &str,
    sources: impl Iterator<Item = (&'a [u8], &'a Text)>,
    range: Range<usize>,
) -> Result<Vec<u8>, CommandError> {
    // `others` has the bits that were set twice for ONE, and else the bits of all keys but the first.
    let (mut sum, mut others, mut value) = (Vec::new(), Vec::new(), Vec::new());
    for (at, (key, text)) in sources.enumerate() {
        value.clear();
        text.read(db, key, range.clone(), &mut value)?;
        db.work((value.len().max(sum.len()).max(others.len()) / BYTES_OF_LOOKUP) as u32)?;
        match word {
            _ if at == 0 => std::mem::swap(&mut sum, &mut value),
            "and" => combine(&mut sum, &value, |one, other| one & other),
            "or" => combine(&mut sum, &value, |one, other| one | other),
            "xor" => combine(&mut sum, &value, |one, other| one ^ other),
            "one" => {
                combine(&mut sum, &value, |one, other| one ^ other);
                combine(&mut value, &sum, |new, odd| new & !odd);
                combine(&mut others, &value, |one, other| one | other);
            }
            _ => combine(&mut others, &value, |one, other| one | other),
        }
    }
    match word {
        "not" => sum.iter_mut().for_each(|byte| *byte = !*byte),
        "diff" | "one" => combine(&mut sum, &others, |first, other| first & !other),
        "diff1" => combine(&mut sum, &others, |first, other| !first & other),
        "andor" => combine(&mut sum, &others, |first, other| first & other),
        _ => {}
    }
    debug_assert_eq!(sum.len(), range.len(), "the longest key fills the range");
    Ok(sum)
}

/// What a number does that its field cannot hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy, Debug)]
enum What {
    Get,
    Set(i64),
    Add(i64),
}

/// One step of BITFIELD.
#[derive(Clone, Copy, Debug)]
struct Field {
    is_signed: bool,
    width: usize,
    at: usize,
    what: What,
    overflow: Overflow,
}

impl Field {
    /// The type and the place of a field, as `i16 #2`.
    fn parse(kind: &[u8], at: &[u8], overflow: Overflow) -> Result<Field, CommandError> {
        let width = kind.get(1..).and_then(parse_i64).unwrap_or(0);
        let (is_signed, most) = match kind.first() {
            Some(b'i') => (true, 64),
            Some(b'u') => (false, 63),
            _ => (false, 0),
        };
        if !(1..=most).contains(&width) {
            return Err("ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.".into());
        }
        let width = width as usize;
        let at = match at.strip_prefix(b"#") {
            Some(index) => offset(index)?.checked_mul(width).filter(|at| at / 8 < STRING_BYTES_MAX).ok_or(BAD_OFFSET)?,
            None => offset(at)?,
        };
        Ok(Field { is_signed, width, at, what: What::Get, overflow })
    }

    fn read(&self, bytes: &[u8]) -> i128 {
        let number = (self.at..self.at + self.width).fold(0_i128, |sum, at| sum << 1 | i128::from(bit(bytes, at)));
        self.signed(number)
    }

    fn signed(&self, number: i128) -> i128 {
        let is_below_zero = self.is_signed && number >> (self.width - 1) & 1 == 1;
        if is_below_zero { number - (1 << self.width) } else { number }
    }

    /// The number as the field holds it; none: it does not, and the step fails.
    fn fit(&self, number: i128) -> Option<i128> {
        let (least, most) =
            if self.is_signed { (-(1_i128 << (self.width - 1)), (1 << (self.width - 1)) - 1) } else { (0, (1 << self.width) - 1) };
        match self.overflow {
            _ if (least..=most).contains(&number) => Some(number),
            Overflow::Wrap => Some(self.signed(number & ((1 << self.width) - 1))),
            Overflow::Saturate => Some(number.clamp(least, most)),
            Overflow::Fail => None,
        }
    }

    /// Carries it out: the answer.
    fn apply(&self, bytes: &mut [u8]) -> Option<i128> {
        let had = self.read(bytes);
        let new = match self.what {
            What::Get => return Some(had),
            What::Set(number) if self.is_signed => i128::from(number),
            What::Set(number) => i128::from(number as u64),
            What::Add(number) => had + i128::from(number),
        };
        let new = self.fit(new)?;
        for (place, at) in (self.at..self.at + self.width).enumerate() {
            set_bit(bytes, at, new >> (self.width - 1 - place) & 1 == 1);
        }
        Some(if matches!(self.what, What::Set(_)) { had } else { new })
    }
}

fn fields(args: Args<'_>, only_reads: bool) -> Result<Vec<Field>, CommandError> {
    let (mut fields, mut overflow, mut at) = (Vec::new(), Overflow::Wrap, 2);
    while at < args.len() {
        let has = |words: usize| at + words < args.len();
        if args.is(at, "overflow") && has(1) {
            let all = [("wrap", Overflow::Wrap), ("sat", Overflow::Saturate), ("fail", Overflow::Fail)];
            let named = all.into_iter().find(|(word, _)| args.is(at + 1, word));
            overflow = named.ok_or("ERR Invalid OVERFLOW type specified")?.1;
            at += 2;
            continue;
        }
        let is_get = args.is(at, "get") && has(2);
        let is_set = args.is(at, "set") && has(3);
        if !(is_get || is_set || args.is(at, "incrby") && has(3)) {
            return Err(SYNTAX.into());
        }
        let mut field = Field::parse(&args[at + 1], &args[at + 2], overflow)?;
        if !is_get {
            let number = integer(&args[at + 3])?;
            field.what = if is_set { What::Set(number) } else { What::Add(number) };
        }
        fields.push(field);
        at += if is_get { 3 } else { 4 };
    }
    if only_reads && fields.iter().any(|field| !matches!(field.what, What::Get)) {
        return Err("ERR BITFIELD_RO only supports the GET subcommand".into());
    }
    Ok(fields)
}

fn run_fields(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, only_reads: bool) -> Done {
    let fields = fields(args, only_reads)?;
    let ends = fields.iter().filter(|field| !matches!(field.what, What::Get)).map(|field| (field.at + field.width).div_ceil(8));
    let (key, len) = (&args[1], ends.max().unwrap_or(0));
    let text = Text::or_empty(db, key)?;
    db.check_string_len(len).map_err(|_| BAD_OFFSET)?;
    // The bytes that earlier steps have changed, by their offsets.
    let mut changed = BTreeMap::new();
    out.array(fields.len());
    for field in &fields {
        db.work(1)?;
        let (place, mut buffer) = (field.at / 8..(field.at + field.width).div_ceil(8), [0; FIELD_BYTES_MAX]);
        text.read_into(db, key, place.start, &mut buffer[..place.len()])?;
        changed.range(place.clone()).for_each(|(at, byte)| buffer[at - place.start] = *byte);
        let had = buffer;
        match (Field { at: field.at % 8, ..*field }).apply(&mut buffer) {
            Some(number) => out.int(number as i64),
            None => out.null(),
        }
        changed.extend(place.zip(buffer).zip(had).filter(|((_, byte), had)| byte != had).map(|(new, _)| new));
    }
    if !changed.is_empty() || len > text.len {
        let (offsets, bytes): (Vec<usize>, Vec<u8>) = changed.into_iter().unzip();
        let mut rest = &bytes[..];
        let runs =
            offsets.chunk_by(|one, next| one + 1 == *next).map(|run| (run[0], rest.split_off(..run.len()).expect("a byte for each")));
        text.write(db, key, len, runs)?;
        db.event(Class::String, "setbit", key);
    }
    Ok(())
}

pub(crate) fn bitfield(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    run_fields(db, args, out, false)
}

pub(crate) fn bitfield_ro(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    run_fields(db, args, out, true)
}
