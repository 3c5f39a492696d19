//! `cjson.decode`.

use super::Settings;
use crate::vm::{Error, Outcome, Returned, Stack};
use std::borrow::Cow;

const BYTES_READ_PER_STEP: usize = 8;
/// Slots that one more level needs: a table, a key and a value, and three more while they are stored.
const LEVEL_SLOTS: usize = 6;

#[derive(Debug, PartialEq)]
enum Token<'t> {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    Colon,
    Comma,
    End,
    Null,
    Boolean(bool),
    Number(f64),
    String(Cow<'t, [u8]>),
    Error(&'static str),
}

impl Token<'_> {
    /// As errors name it.
    fn name(&self) -> &'static str {
        match self {
            Token::ObjectBegin => "T_OBJ_BEGIN",
            Token::ObjectEnd => "T_OBJ_END",
            Token::ArrayBegin => "T_ARR_BEGIN",
            Token::ArrayEnd => "T_ARR_END",
            Token::Colon => "T_COLON",
            Token::Comma => "T_COMMA",
            Token::End => "T_END",
            Token::Null => "T_NULL",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Number(_) => "T_NUMBER",
            Token::String(_) => "T_STRING",
            Token::Error(why) => why,
        }
    }
}

struct Reader<'a> {
    text: &'a [u8],
    at: usize,
    /// Where the last token began, or where it went wrong.
    token_at: usize,
    settings: &'a Settings,
}

impl<'a> Reader<'a> {
    fn peek(&self, ahead: usize) -> u8 {
        self.text.get(self.at + ahead).copied().unwrap_or(0)
    }

    fn unexpected<T>(&self, wanted: &str, found: &Token<'_>) -> Result<T, Error> {
        Err(format!("Expected {wanted} but found {} at character {}", found.name(), self.token_at + 1).into())
    }

    fn lost(&mut self, why: &'static str) -> Token<'a> {
        self.token_at = self.at;
        Token::Error(why)
    }

    /// Reads a token and pays for it.
    fn next(&mut self, stack: &Stack<'_>) -> Result<Token<'a>, Error> {
        let (begun, token) = (self.at, self.token());
        stack.spend(2 + (self.at - begun) / BYTES_READ_PER_STEP)?;
        Ok(token)
    }

    fn token(&mut self) -> Token<'a> {
        while matches!(self.peek(0), b' ' | b'\t' | b'\n' | b'\r') {
            self.at += 1;
        }
        self.token_at = self.at;
        let single = match self.peek(0) {
            b'{' => Token::ObjectBegin,
            b'}' => Token::ObjectEnd,
            b'[' => Token::ArrayBegin,
            b']' => Token::ArrayEnd,
            b':' => Token::Colon,
            b',' => Token::Comma,
            0 => return Token::End,
            b'"' => return self.string(),
            _ => return self.word(),
        };
        self.at += 1;
        single
    }

    fn word(&mut self) -> Token<'a> {
        let rest = &self.text[self.at..];
        if matches!(rest[0], b'-' | b'0'..=b'9') {
            return if !self.settings.decodes_invalid && is_invalid(rest) { self.lost("invalid number") } else { self.number() };
        }
        for (word, token) in [("true", Token::Boolean(true)), ("false", Token::Boolean(false)), ("null", Token::Null)] {
            if rest.starts_with(word.as_bytes()) {
                self.at += word.len();
                return token;
            }
        }
        let may_be_number = matches!(rest[0], b'+' | b'i' | b'I' | b'n' | b'N');
        if may_be_number && self.settings.decodes_invalid && is_invalid(rest) { self.number() } else { self.lost("invalid token") }
    }

    fn number(&mut self) -> Token<'a> {
        match number_at(&self.text[self.at..]) {
            Some((number, len)) => {
                self.at += len;
                Token::Number(number)
            }
            None => self.lost("invalid number"),
        }
    }

    fn string(&mut self) -> Token<'a> {
        let rest = &self.text[self.at + 1..];
        let plain = &rest[..rest.iter().position(|byte| matches!(byte, b'"' | b'\\' | 0)).unwrap_or(rest.len())];
        self.at += 1 + plain.len();
        if self.peek(0) == b'"' {
            self.at += 1;
            return Token::String(Cow::Borrowed(plain));
        }
        let mut out = plain.to_vec();
        loop {
            match self.peek(0) {
                b'"' => {
                    self.at += 1;
                    return Token::String(Cow::Owned(out));
                }
                0 => return self.lost("unexpected end of string"),
                b'\\' => {
                    let sign = match self.peek(1) {
                        b'n' => b'\n',
                        b'r' => b'\r',
                        b't' => b'\t',
                        b'b' => 8,
                        b'f' => 12,
                        sign @ (b'"' | b'\\' | b'/') => sign,
                        b'u' if self.unicode(&mut out).is_some() => continue,
                        b'u' => return self.lost("invalid unicode escape code"),
                        _ => return self.lost("invalid escape code"),
                    };
                    out.push(sign);
                    self.at += 2;
                }
                other => {
                    out.push(other);
                    self.at += 1;
                }
            }
        }
    }

    fn four_digits(&self, ahead: usize) -> Option<u32> {
        let digits = self.text.get(self.at + ahead..self.at + ahead + 4)?;
        digits.iter().try_fold(0, |code, digit| Some(code << 4 | (*digit as char).to_digit(16)?))
    }

    /// A sign as its code, or as two where it lies beyond 16 bits.
    fn unicode(&mut self, out: &mut Vec<u8>) -> Option<()> {
        let (mut code, mut len) = (self.four_digits(2)?, 6);
        if (0xD800..0xE000).contains(&code) {
            let is_pair = code < 0xDC00 && self.peek(6) == b'\\' && self.peek(7) == b'u';
            let low = self.four_digits(8).filter(|low| is_pair && (0xDC00..0xE000).contains(low))?;
            (code, len) = (0x10000 + ((code - 0xD800) << 10) + (low - 0xDC00), 12);
        }
        out.extend_from_slice(char::from_u32(code)?.encode_utf8(&mut [0; 4]).as_bytes());
        self.at += len;
        Some(())
    }
}

/// What C reads as a number and JSON does not have: a plus, hexadecimal digits, zeros in front, infinities.
fn is_invalid(text: &[u8]) -> bool {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let begins = |word: &[u8]| digits.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word));
    match digits {
        [b'+', ..] => true,
        [b'0', next, ..] => matches!(next, b'x' | b'X' | b'0'..=b'9'),
        _ => begins(b"inf") || begins(b"nan"),
    }
}

/// The number at the beginning of a text, as C's `strtod` reads it, and its length.
fn number_at(text: &[u8]) -> Option<(f64, usize)> {
    let signed = usize::from(matches!(text.first(), Some(b'-' | b'+')));
    let (sign, rest) = (if text[0] == b'-' { -1.0 } else { 1.0 }, &text[signed..]);
    for (word, value) in [("infinity", f64::INFINITY), ("inf", f64::INFINITY), ("nan", f64::NAN)] {
        if rest.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes())) {
            return Some((sign * value, signed + word.len()));
        }
    }
    let digits = |from: usize| rest[from.min(rest.len())..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    if matches!(rest, [b'0', b'x' | b'X', digit, ..] if digit.is_ascii_hexdigit()) {
        let hex = rest[2..].iter().take_while(|byte| byte.is_ascii_hexdigit());
        let (value, len) =
            hex.fold((0.0, 0), |(value, len), digit| (value * 16.0 + f64::from((*digit as char).to_digit(16).unwrap_or(0)), len + 1));
        return Some((sign * value, signed + 2 + len));
    }
    let whole = digits(0);
    let mut len = whole;
    if rest.get(len) == Some(&b'.') {
        let part = digits(len + 1);
        if whole + part == 0 {
            return None;
        }
        len += 1 + part;
    }
    if len == 0 {
        return None;
    }
    if matches!(rest.get(len), Some(b'e' | b'E')) {
        let sign = usize::from(matches!(rest.get(len + 1), Some(b'-' | b'+')));
        let power = digits(len + 1 + sign);
        len += if power > 0 { 1 + sign + power } else { 0 };
    }
    let value: f64 = std::str::from_utf8(&rest[..len]).ok()?.parse().ok()?;
    Some((sign * value, signed + len))
}

/// A list or an object that is not read whole. It is on the stack, and an object's current key lies above it.
struct Open {
    table: usize,
    is_list: bool,
    items: i32,
}

/// Decodes the only argument.
pub(crate) fn decode(stack: &mut Stack<'_>) -> Outcome {
    let (text, settings) = (stack.text_argument(1)?, stack.locals().json.get());
    if text.len() >= 2 && (text[0] == 0 || text[1] == 0) {
        return Err("JSON parser does not support UTF-16 or UTF-32".into());
    }
    let (mut reader, mut open) = (Reader { text, at: 0, token_at: 0, settings: &settings }, Vec::new());
    let mut token = reader.next(stack)?;
    loop {
        let mut next = begin_value(stack, &mut reader, &mut open, token)?;
        token = loop {
            match (next, open.last_mut()) {
                (Some(token), _) => break token,
                (None, Some(innermost)) => next = add_value(stack, &mut reader, innermost)?,
                (None, None) => {
                    let last = reader.next(stack)?;
                    return if last == Token::End { Ok(Returned::Values(1)) } else { reader.unexpected("the end", &last) };
                }
            }
            if next.is_none() {
                open.pop();
            }
        };
    }
}

/// Pushes the value that begins with a token. If it is a table that stays open, returns the first token of its first value.
fn begin_value<'t>(
    stack: &mut Stack<'_>,
    reader: &mut Reader<'t>,
    open: &mut Vec<Open>,
    token: Token<'t>,
) -> Result<Option<Token<'t>>, Error> {
    match token {
        Token::String(text) => stack.push_bytes(&text)?,
        Token::Number(number) => stack.push_number(number)?,
        Token::Boolean(is_true) => stack.push_boolean(is_true)?,
        Token::Null => stack.push_null()?,
        Token::ArrayBegin | Token::ObjectBegin => {
            if open.len() >= reader.settings.decode_depth as usize || stack.reserve(LEVEL_SLOTS).is_err() {
                return Err(format!("Found too many nested data structures ({}) at character {}", open.len() + 1, reader.at).into());
            }
            let (table, is_list, first) = (stack.push_table(0, 0)?, token == Token::ArrayBegin, reader.next(stack)?);
            if first != (if is_list { Token::ArrayEnd } else { Token::ObjectEnd }) {
                open.push(Open { table, is_list, items: 0 });
                return if is_list { Ok(Some(first)) } else { push_key(stack, reader, first).map(Some) };
            }
        }
        other => return reader.unexpected("value", &other),
    }
    Ok(None)
}

/// Pops a value into its table. Returns the first token of the next value, or none if the table ends.
fn add_value<'t>(stack: &mut Stack<'_>, reader: &mut Reader<'t>, open: &mut Open) -> Result<Option<Token<'t>>, Error> {
    open.items += 1;
    if open.is_list { stack.set_item(open.table, open.items) } else { stack.set(open.table) }?;
    match (reader.next(stack)?, open.is_list) {
        (Token::Comma, true) => reader.next(stack).map(Some),
        (Token::Comma, false) => {
            let key = reader.next(stack)?;
            push_key(stack, reader, key).map(Some)
        }
        (Token::ArrayEnd, true) | (Token::ObjectEnd, false) => Ok(None),
        (found, true) => reader.unexpected("comma or array end", &found),
        (found, false) => reader.unexpected("comma or object end", &found),
    }
}

/// Pushes a key, and returns the first token of its value.
fn push_key<'t>(stack: &mut Stack<'_>, reader: &mut Reader<'t>, token: Token<'t>) -> Result<Token<'t>, Error> {
    let Token::String(key) = token else { return reader.unexpected("object key string", &token) };
    stack.push_bytes(&key)?;
    match reader.next(stack)? {
        Token::Colon => reader.next(stack),
        found => reader.unexpected("colon", &found),
    }
}
