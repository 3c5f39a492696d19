//! Checks JSON (RFC 8259) and makes canonical text of it, in one pass. Input that is canonical already is copied in long runs.
//!
//! The errors have the words and positions that Redis gives.

use super::number::Number;
use super::text::{hex, of_surrogates, plain_end, put_escaped, short_escape};
use super::{BYTES_OF_LOOKUP, Error, LEVELS_MAX, NAME_BYTES_MAX, NAME_TOO_LONG, Result, STRING_BYTES_MAX, STRING_TOO_LONG, Work};
use super::{DOCUMENT_BYTES_MAX, DOCUMENT_TOO_LARGE};
use std::collections::BTreeMap;
use std::ops::Range;

/// Work is reported after this many bytes of input.
const PAID_BYTES: usize = 16 * 1024;
/// In an object with more members, repeated names are searched with a map.
const FILTERED_NAMES_MAX: usize = 256;
/// A double keeps this many decimal digits exactly.
const EXACT_DIGITS: usize = 15;
/// Every integer with this many digits fits into 64 bits.
const INTEGER_DIGITS: usize = 18;

const END_IN_VALUE: &str = "EOF while parsing a value";
const END_IN_STRING: &str = "EOF while parsing a string";
const END_IN_LIST: &str = "EOF while parsing a list";
const END_IN_OBJECT: &str = "EOF while parsing an object";
const INVALID_NUMBER: &str = "invalid number";
const INVALID_ESCAPE: &str = "invalid escape";

/// Appends the canonical text of `input` to `out`. Returns how deeply its arrays and objects nest: 0 for a scalar.
///
/// # Errors
/// The input is not JSON, or is beyond a bound of the crate, or `work` failed.
pub fn parse(input: &[u8], out: &mut Vec<u8>, work: Work<'_>) -> Result<usize> {
    if input.len() > DOCUMENT_BYTES_MAX {
        return Err(DOCUMENT_TOO_LARGE.into());
    }
    if !input.is_ascii() && std::str::from_utf8(input).is_err() {
        return Err("ERR Couldn't parse as UTF-8 string".into());
    }
    out.reserve(input.len());
    let mut parser = Parser { input, out, copied: 0, names: Vec::new(), deepest: 0, paid: 0, work, error: Error::Retry };
    match parser.document() {
        Ok(()) => Ok(parser.deepest),
        Err(Failed) => Err(parser.error),
    }
}

/// The reason is in `Parser::error`. Results stay small that way.
struct Failed;

/// The offset behind what was read.
type Next = std::result::Result<usize, Failed>;
type Checked = std::result::Result<(), Failed>;

struct Parser<'a, 'w> {
    input: &'a [u8],
    out: &'a mut Vec<u8>,
    /// The input before this offset is in `out`. What was read since then is canonical.
    copied: usize,
    /// Where the names of the open objects lie in `out`.
    names: Vec<Range<usize>>,
    deepest: usize,
    /// Work was reported up to this offset.
    paid: usize,
    work: Work<'w>,
    error: Error,
}

impl Parser<'_, '_> {
    fn document(&mut self) -> Checked {
        let start = self.blanks(0);
        let end = self.value(start, 0)?;
        let end = self.blanks(end);
        if end < self.input.len() {
            return Err(self.fault(end, "trailing characters"));
        }
        self.flush(end);
        self.pay(end)
    }

    /// Notes an error at the byte with offset `at`.
    #[cold]
    fn fault(&mut self, at: usize, what: &str) -> Failed {
        let read = &self.input[..(at + 1).min(self.input.len())];
        let line = 1 + read.iter().filter(|byte| **byte == b'\n').count();
        let column = read.iter().rev().take_while(|byte| **byte != b'\n').count();
        self.fail(format!("ERR {what} at line {line} column {column}").into())
    }

    /// Notes an error at `at`: `at_end` if the input ends there, or else `what`.
    #[cold]
    fn unexpected(&mut self, at: usize, what: &str, at_end: &str) -> Failed {
        self.fault(at, if at < self.input.len() { what } else { at_end })
    }

    #[cold]
    fn fail(&mut self, error: Error) -> Failed {
        self.error = error;
        Failed
    }

    /// The byte at `at`. Behind the input it is 0, which is valid nowhere.
    #[inline(always)]
    fn byte(&self, at: usize) -> u8 {
        self.input.get(at).copied().unwrap_or(0)
    }

    fn pay(&mut self, at: usize) -> Checked {
        let bytes = at - std::mem::replace(&mut self.paid, at);
        self.report((bytes * 2 / BYTES_OF_LOOKUP) as u32)?;
        if self.out.len() > 2 * DOCUMENT_BYTES_MAX { Err(self.fail(DOCUMENT_TOO_LARGE.into())) } else { Ok(()) }
    }

    fn report(&mut self, lookups: u32) -> Checked {
        (self.work)(lookups).map_err(|error| self.fail(error))
    }

    #[inline]
    fn flush(&mut self, at: usize) {
        self.out.extend_from_slice(&self.input[self.copied..at]);
        self.copied = at;
    }

    /// Leaves a range of the input out of the output.
    #[inline]
    fn omit(&mut self, range: Range<usize>) {
        self.flush(range.start);
        self.copied = range.end;
    }

    /// Where the byte at `at` will lie in `out`.
    #[inline(always)]
    fn offset(&self, at: usize) -> usize {
        self.out.len() + at - self.copied
    }

    #[inline(always)]
    fn blanks(&mut self, start: usize) -> usize {
        if self.byte(start) > b' ' {
            return start;
        }
        let mut at = start;
        while matches!(self.byte(at), b' ' | b'\n' | b'\r' | b'\t') {
            at += 1;
        }
        self.omit(start..at);
        at
    }

    /// Reads a value that lies inside `depth` arrays and objects.
    #[inline(always)]
    fn value(&mut self, at: usize, depth: usize) -> Next {
        if at - self.paid > PAID_BYTES {
            self.pay(at)?;
        }
        match self.byte(at) {
            b'"' => self.string(at),
            b'-' | b'0'..=b'9' => self.number(at),
            b'{' => self.object(at, depth + 1),
            b'[' => self.array(at, depth + 1),
            b't' => self.word(at, b"true"),
            b'f' => self.word(at, b"false"),
            b'n' => self.word(at, b"null"),
            _ => Err(self.unexpected(at, "expected value", END_IN_VALUE)),
        }
    }

    #[inline(always)]
    fn word(&mut self, at: usize, word: &[u8]) -> Next {
        if self.input[at..].starts_with(word) {
            return Ok(at + word.len());
        }
        let same = self.input[at..].iter().zip(word).take_while(|(one, other)| one == other).count();
        Err(self.unexpected(at + same, "expected ident", END_IN_VALUE))
    }

    /// Reads an opening bracket and the blanks behind it.
    #[inline(always)]
    fn open(&mut self, at: usize, depth: usize) -> Next {
        if depth >= LEVELS_MAX {
            return Err(self.fault(at, "recursion limit exceeded"));
        }
        self.deepest = self.deepest.max(depth);
        Ok(self.blanks(at + 1))
    }

    fn array(&mut self, start: usize, depth: usize) -> Next {
        let mut at = self.open(start, depth)?;
        match self.input.get(at) {
            Some(b']') => return Ok(at + 1),
            Some(_) => {}
            None => return Err(self.fault(at, END_IN_LIST)),
        }
        loop {
            at = self.value(at, depth)?;
            at = self.blanks(at);
            match self.byte(at) {
                b',' => at = self.blanks(at + 1),
                b']' => return Ok(at + 1),
                _ => return Err(self.unexpected(at, "expected `,` or `]`", END_IN_LIST)),
            }
            if self.byte(at) == b']' {
                return Err(self.fault(at, "trailing comma"));
            }
        }
    }

    fn object(&mut self, start: usize, depth: usize) -> Next {
        let mut at = self.open(start, depth)?;
        match self.input.get(at) {
            Some(b'}') => return Ok(at + 1),
            Some(_) => {}
            None => return Err(self.fault(at, END_IN_OBJECT)),
        }
        let first = self.names.len();
        self.names.reserve(32);
        loop {
            at = self.name(at)?;
            at = self.value(at, depth)?;
            at = self.blanks(at);
            match self.byte(at) {
                b',' => at = self.blanks(at + 1),
                b'}' => break,
                _ => return Err(self.unexpected(at, "expected `,` or `}`", END_IN_OBJECT)),
            }
        }
        if self.names.len() > first + 1 {
            self.flush(at);
            if may_repeat(self.out, &self.names[first..]) {
                self.drop_repeats(first)?;
            }
        }
        self.names.truncate(first);
        Ok(at + 1)
    }

    /// Reads a member up to its value.
    #[inline(always)]
    fn name(&mut self, start: usize) -> Next {
        match self.byte(start) {
            b'"' => {}
            b'}' => return Err(self.fault(start, "trailing comma")),
            _ => return Err(self.unexpected(start, "key must be a string", END_IN_VALUE)),
        }
        let from = self.offset(start);
        let end = self.string(start)?;
        let name = from..self.offset(end);
        if name.len() > NAME_BYTES_MAX {
            return Err(self.fail(NAME_TOO_LONG.into()));
        }
        self.names.push(name);
        let colon = self.blanks(end);
        if self.byte(colon) == b':' { Ok(self.blanks(colon + 1)) } else { Err(self.unexpected(colon, "expected `:`", END_IN_OBJECT)) }
    }

    /// Rewrites the members at the end of `out`, so that a repeated name has its first position and its last value.
    #[cold]
    fn drop_repeats(&mut self, first: usize) -> Checked {
        let names = self.names.split_off(first);
        let out = std::mem::take(self.out);
        let (mut positions, mut members) = (BTreeMap::new(), Vec::new());
        for (at, name) in names.iter().enumerate() {
            self.report(1)?;
            let member = name.start..names.get(at + 1).map_or(out.len(), |next| next.start - 1);
            let position = *positions.entry(&out[name.clone()]).or_insert(members.len());
            if position == members.len() { members.push(member) } else { members[position] = member }
        }
        let has_repeats = members.len() < names.len();
        let kept = has_repeats.then(|| members.into_iter().map(|member| &out[member]).collect::<Vec<_>>().join(&b','));
        *self.out = out;
        let Some(kept) = kept else { return Ok(()) };
        self.out.truncate(names[0].start);
        self.out.extend_from_slice(&kept);
        self.report((kept.len() / BYTES_OF_LOOKUP / 16) as u32)
    }

    #[inline(always)]
    fn string(&mut self, start: usize) -> Next {
        let at = plain_end(self.input, start + 1);
        if self.byte(at) == b'"' && at - start < STRING_BYTES_MAX { Ok(at + 1) } else { self.escaped_string(start, at) }
    }

    /// Reads the rest of a string from `at` on.
    fn escaped_string(&mut self, start: usize, mut at: usize) -> Next {
        let from = self.offset(start);
        loop {
            match self.byte(at) {
                b'"' if self.offset(at) - from < STRING_BYTES_MAX => return Ok(at + 1),
                b'"' => return Err(self.fail(STRING_TOO_LONG.into())),
                b'\\' => at = plain_end(self.input, self.escape(at)?),
                _ => return Err(self.unexpected(at, "control character (\\u0000-\\u001F) found while parsing a string", END_IN_STRING)),
            }
            if at - self.paid > PAID_BYTES {
                self.pay(at)?;
            }
        }
    }

    fn escape(&mut self, start: usize) -> Next {
        let (character, end) = match self.byte(start + 1) {
            b'u' => self.code_point(start + 2)?,
            b'/' => ('/', start + 2),
            letter if short_escape(letter).is_some() => return Ok(start + 2),
            _ => return Err(self.unexpected(start + 1, INVALID_ESCAPE, END_IN_STRING)),
        };
        self.omit(start..end);
        put_escaped(self.out, character.encode_utf8(&mut [0; 4]).as_bytes());
        Ok(end)
    }

    /// Reads the digits behind `\u`, and the second half of a surrogate pair.
    fn code_point(&mut self, at: usize) -> std::result::Result<(char, usize), Failed> {
        const LONE: &str = "lone leading surrogate in hex escape";
        let high = self.code_unit(at)?;
        if let Some(character) = char::from_u32(high) {
            return Ok((character, at + 4));
        }
        if high >= 0xDC00 {
            return Err(self.fault(at + 3, LONE));
        }
        if let Some((wrong, _)) = (at + 4..).zip(b"\\u").find(|(at, byte)| self.byte(*at) != **byte) {
            return Err(self.unexpected(wrong, "unexpected end of hex escape", END_IN_STRING));
        }
        let low = self.code_unit(at + 6)?;
        Ok((of_surrogates(high, low).ok_or_else(|| self.fault(at + 9, LONE))?, at + 10))
    }

    fn code_unit(&mut self, at: usize) -> std::result::Result<u32, Failed> {
        self.input.get(at..at + 4).and_then(hex).ok_or_else(|| self.unexpected(at + 3, INVALID_ESCAPE, END_IN_STRING))
    }

    /// Reads one or more digits.
    #[inline(always)]
    fn digits(&mut self, start: usize) -> Next {
        let mut at = start;
        while self.byte(at).is_ascii_digit() {
            at += 1;
        }
        if at > start { Ok(at) } else { Err(self.unexpected(at, INVALID_NUMBER, END_IN_VALUE)) }
    }

    #[inline(always)]
    fn number(&mut self, start: usize) -> Next {
        let first = start + usize::from(self.byte(start) == b'-');
        let point = self.digits(first)?;
        let is_zero = self.byte(first) == b'0';
        if is_zero && point > first + 1 {
            return Err(self.fault(first + 1, INVALID_NUMBER));
        }
        let (end, is_canonical) = if self.byte(point) == b'.' {
            let end = self.digits(point + 1)?;
            let has_spare_zero = self.byte(end - 1) == b'0' && end > point + 2;
            let is_tiny = is_zero && self.input[point..].starts_with(b".0000");
            (end, end - first <= EXACT_DIGITS + 1 && !has_spare_zero && !is_tiny)
        } else {
            (point, point - first <= INTEGER_DIGITS && !(is_zero && first > start))
        };
        if is_canonical && self.byte(end) | 0x20 != b'e' { Ok(end) } else { self.respell_number(start, end) }
    }

    /// Reads the exponent at `end`, if there is one, and writes the number anew.
    fn respell_number(&mut self, start: usize, mut end: usize) -> Next {
        if self.byte(end) | 0x20 == b'e' {
            end = self.digits(end + 1 + usize::from(matches!(self.byte(end + 1), b'+' | b'-')))?;
        }
        let number = Number::of(&self.input[start..end]).ok_or_else(|| self.fault(end - 1, "number out of range"))?;
        self.omit(start..end);
        number.put(self.out);
        Ok(end)
    }
}

/// False if all these names of `text` differ. A filter of bits spares nearly all comparisons.
#[inline]
fn may_repeat(text: &[u8], names: &[Range<usize>]) -> bool {
    if names.len() > FILTERED_NAMES_MAX {
        return true;
    }
    let mut seen = [0_u64; 32];
    names.iter().enumerate().any(|(at, name)| {
        let name = &text[name.clone()];
        let ends = match (name.first_chunk(), name.last_chunk()) {
            (Some(first), Some(last)) => u64::from(u32::from_le_bytes(*first)) << 32 | u64::from(u32::from_le_bytes(*last)),
            _ => u64::from(name[1]),
        };
        let hash = ((ends ^ (name.len() as u64) << 24).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 53) as usize;
        let had = seen[hash / 64];
        seen[hash / 64] |= 1 << (hash % 64);
        had == seen[hash / 64] && names[..at].iter().any(|other| text[other.clone()] == *name)
    })
}
