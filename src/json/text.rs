//! Reads canonical text without decoding it. These functions do not check their input. On other bytes they give nonsense, but they end
//! and do not panic.

use super::number::Number;
use std::borrow::Cow;
use std::ops::Range;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

impl Kind {
    #[inline]
    pub fn of(text: &[u8]) -> Kind {
        match text.first() {
            Some(b'{') => Kind::Object,
            Some(b'[') => Kind::Array,
            Some(b'"') => Kind::String,
            Some(b't' | b'f') => Kind::Boolean,
            Some(b'n') | None => Kind::Null,
            Some(_) => Kind::Number,
        }
    }

    #[inline]
    pub fn is_container(self) -> bool {
        matches!(self, Kind::Array | Kind::Object)
    }
}

/// What JSON.TYPE calls a value.
pub fn type_name(text: &[u8]) -> &'static str {
    match Kind::of(text) {
        Kind::Null => "null",
        Kind::Boolean => "boolean",
        Kind::Number if matches!(Number::of(text), Some(Number::Integer(_))) => "integer",
        Kind::Number => "number",
        Kind::String => "string",
        Kind::Array => "array",
        Kind::Object => "object",
    }
}

/// The offset of the first quote, backslash or control character from `at` on, or the length of the text. It tests eight bytes at a time
/// (Warren, Hacker's Delight, 6-1).
#[inline(always)]
pub(crate) fn plain_end(text: &[u8], mut at: usize) -> usize {
    const ONES: u64 = u64::MAX / 255;
    while let Some(eight) = text.get(at..).and_then(<[u8]>::first_chunk) {
        let word = u64::from_le_bytes(*eight);
        // Flipping bit 1 turns the quote into 0x20, and keeps the control characters below it.
        let low = (word ^ (ONES * 2)).wrapping_sub(ONES * 0x21);
        let backslashes = (word ^ (ONES * u64::from(b'\\'))).wrapping_sub(ONES);
        let found = (low | backslashes) & !word & (ONES * 0x80);
        if found != 0 {
            return at + found.trailing_zeros() as usize / 8;
        }
        at += 8;
    }
    while text.get(at).is_some_and(|byte| !matches!(byte, b'"' | b'\\' | ..0x20)) {
        at += 1;
    }
    at.min(text.len())
}

/// The end of the string that begins at `start`.
#[inline(always)]
pub fn string_end(text: &[u8], start: usize) -> usize {
    let mut at = start + 1;
    loop {
        at = plain_end(text, at);
        match text.get(at) {
            Some(b'"') => return at + 1,
            Some(_) => at += 2,
            None => return text.len(),
        }
    }
}

/// The end of the value that begins at `start`.
#[inline]
pub(crate) fn value_end(text: &[u8], start: usize) -> usize {
    match text.get(start) {
        Some(b'"') => string_end(text, start),
        Some(b'[' | b'{') => container_end(text, start),
        Some(_) => text[start..].iter().position(|byte| matches!(byte, b',' | b']' | b'}')).map_or(text.len(), |len| start + len),
        None => text.len(),
    }
}

fn container_end(text: &[u8], start: usize) -> usize {
    let (mut at, mut open) = (start + 1, 1_usize);
    while let Some(byte) = text.get(at) {
        match byte {
            b'"' => at = string_end(text, at) - 1,
            b'[' | b'{' => open += 1,
            b']' | b'}' if open == 1 => return at + 1,
            b']' | b'}' => open -= 1,
            _ => {}
        }
        at += 1;
    }
    text.len()
}

/// Where an element or a member lies in a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The start of a member's name. For an element it equals `start`.
    pub from: usize,
    /// The range of the value.
    pub start: usize,
    pub end: usize,
}

impl Entry {
    /// The entry that is all of `text`: `"name":value` for a member, or else a value.
    #[inline]
    pub fn whole(text: &[u8], is_member: bool) -> Entry {
        Entry { from: 0, start: if is_member { (string_end(text, 0) + 1).min(text.len()) } else { 0 }, end: text.len() }
    }

    /// The range of the name, with its quotes. It is empty for an element.
    #[inline]
    pub fn name(&self) -> Range<usize> {
        self.from..self.start.saturating_sub(1).max(self.from)
    }

    #[inline]
    pub fn value(&self) -> Range<usize> {
        self.start..self.end
    }
}

/// The entry that begins at `from`, or `None` if its array or object ends there. The next entry begins at `end + 1`.
#[inline]
pub(crate) fn entry_at(text: &[u8], from: usize, is_member: bool) -> Option<Entry> {
    let is_over = matches!(text.get(from.wrapping_sub(1)), Some(b']' | b'}')) || matches!(text.get(from), Some(b']' | b'}') | None);
    if is_over {
        return None;
    }
    let start = if is_member { (string_end(text, from) + 1).min(text.len()) } else { from };
    Some(Entry { from, start, end: value_end(text, start) })
}

/// The entries of the array or object that begins at `start`. Other values have none.
#[inline]
pub fn entries(text: &[u8], start: usize) -> impl Iterator<Item = Entry> {
    let kind = Kind::of(text.get(start..).unwrap_or_default());
    let mut from = if kind.is_container() { start + 1 } else { text.len() };
    std::iter::from_fn(move || entry_at(text, from, kind == Kind::Object).inspect(|entry| from = entry.end + 1))
}

/// The text without its first and last byte, which are quotes or brackets.
#[inline]
pub fn inside(text: &[u8]) -> &[u8] {
    text.get(1..text.len().saturating_sub(1)).unwrap_or_default()
}

/// The UTF-8 bytes that a string stands for.
pub fn unquoted(string: &[u8]) -> Cow<'_, [u8]> {
    let text = inside(string);
    let mut plain = plain_end(text, 0);
    if plain == text.len() {
        return text.into();
    }
    let (mut out, mut at) = (Vec::with_capacity(text.len()), 0);
    while plain < text.len() {
        out.extend_from_slice(&text[at..plain]);
        // Canonical text uses `\u` only for control characters, which take one byte.
        let (byte, len) = match text.get(plain + 1) {
            Some(b'u') => (text.get(plain + 2..plain + 6).and_then(hex).unwrap_or(0) as u8, 6),
            letter => (letter.copied().and_then(short_escape).unwrap_or(0), 2),
        };
        out.push(byte);
        at = (plain + len).min(text.len());
        plain = plain_end(text, at);
    }
    out.extend_from_slice(&text[at..]);
    out.into()
}

/// The byte that a backslash and this letter stand for.
pub(crate) fn short_escape(letter: u8) -> Option<u8> {
    Some(match letter {
        b'"' | b'\\' | b'/' => letter,
        b'b' => 0x08,
        b'f' => 0x0C,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        _ => return None,
    })
}

/// The value of four hexadecimal digits.
pub(crate) fn hex(digits: &[u8]) -> Option<u32> {
    digits.iter().try_fold(0, |value, digit| Some(value << 4 | char::from(*digit).to_digit(16)?))
}

/// The character of a UTF-16 surrogate pair, or `None` if these are not one.
pub(crate) fn of_surrogates(high: u32, low: u32) -> Option<char> {
    char::decode_utf16([high as u16, low as u16]).next()?.ok().filter(|joined| joined.len_utf16() == 2)
}

/// Appends UTF-8 bytes as they are spelled inside a canonical string.
pub(crate) fn put_escaped(out: &mut Vec<u8>, bytes: &[u8]) {
    for byte in bytes {
        match byte {
            b'"' | b'\\' => out.extend_from_slice(&[b'\\', *byte]),
            0x08 => out.extend_from_slice(b"\\b"),
            0x0C => out.extend_from_slice(b"\\f"),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            ..0x20 => out.extend_from_slice(&[b'\\', b'u', b'0', b'0', b'0' + (byte >> 4), b"0123456789abcdef"[usize::from(byte & 15)]]),
            _ => out.push(*byte),
        }
    }
}

/// The canonical string of UTF-8 bytes.
pub fn quoted(bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(bytes.len() + 2);
    out.push(b'"');
    put_escaped(&mut out, bytes);
    out.push(b'"');
    out
}
