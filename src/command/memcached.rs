//! The text, meta and binary protocols of memcached 1.6, as a view of one Redis database. The source is memcached's `protocol.txt`.
//!
//! A [`Translator`] sits at the client's socket. It turns each request into one Redis command, and that command's reply back. So sessions,
//! users, routing and replication see an ordinary Redis client. Three commands do the work, and answer with memcached's text in a bulk
//! string:
//!
//! | command | requests |
//! | --- | --- |
//! | `MEMCACHED-GET key... line` | `get`, `gets`, and `mg` without flags that change the item |
//! | `MEMCACHED-SET key line data` | `set`, `add`, `replace`, `append`, `prepend`, `cas`, `ms`; `mg` and `ma` with `N` |
//! | `MEMCACHED-UPDATE key... line` | `delete`, `incr`, `decr`, `touch`, `gat`, `gats`, `md`, and any other `mg` or `ma` |
//!
//! `line` is the request's line. That of `get` and `gat` lacks the keys. `data` is the data block with its line end. Only the
//! second command creates items, so only it evicts keys, and is refused in a full database.

mod binary;
mod classic;
mod item;
mod meta;
mod replies;
mod requests;
mod stats;
#[cfg(test)]
mod tests;
mod translator;

pub use stats::COUNTERS;
pub use translator::{Translator, fuzz_translator};

use super::db::{CommandError, Db, Done, SYNTAX};
use ringkv_base::bytes::replace;
use ringkv_wire::resp::{Answer, Args};

/// The version of memcached whose protocol this is.
const VERSION: &str = "1.6.38";
const BAD_LINE: &str = "CLIENT_ERROR bad command line format\r\n";
const BAD_CHUNK: &str = "CLIENT_ERROR bad data chunk\r\n";
const NOT_A_COUNTER: &str = "CLIENT_ERROR cannot increment or decrement non-numeric value\r\n";
/// The longest value. With its key and header it fits into one entry of a cluster's log.
const VALUE_BYTES_MAX: usize = 15 << 20;
const _: () = assert!(VALUE_BYTES_MAX + (1 << 20) <= ringkv_base::limits::VALUE_BYTES_MAX);

/// Why a request has no ordinary reply. It has changed nothing.
enum Stop {
    /// The request is wrong. This is the reply.
    Refused(&'static str),
    Failed(CommandError),
}

impl From<CommandError> for Stop {
    fn from(error: CommandError) -> Stop {
        Stop::Failed(error)
    }
}

type Served = Result<(), Stop>;

/// The words of a line. Only spaces separate them.
#[derive(Clone)]
struct Words<'a>(&'a [u8]);

impl<'a> Iterator for Words<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let mut rest = self.0;
        while *rest.first()? == b' ' {
            rest = &rest[1..];
        }
        let word;
        (word, self.0) = rest.split_at(find(b' ', rest).unwrap_or(rest.len()));
        Some(word)
    }
}

/// Whether the line of a MEMCACHED-SET shows nothing of the old value. `mg` and `ma` do.
pub(crate) fn only_stores(line: &[u8]) -> bool {
    matches!(Words(line).next(), Some(b"set" | b"add" | b"replace" | b"append" | b"prepend" | b"cas" | b"ms"))
}

/// The first position of a byte. It tests eight bytes at a time, and needs no call: words are too short for `memchr`.
#[inline(always)]
fn find(byte: u8, bytes: &[u8]) -> Option<usize> {
    const EACH: u64 = u64::MAX / 0xFF;
    let mut rest = bytes;
    while let Some((eight, more)) = rest.split_first_chunk() {
        let differences = u64::from_le_bytes(*eight) ^ (u64::from(byte) * EACH);
        // The lowest set bit lies in the first byte that is zero.
        let zeros = differences.wrapping_sub(EACH) & !differences & (0x80 * EACH);
        if zeros != 0 {
            return Some(bytes.len() - rest.len() + zeros.trailing_zeros() as usize / 8);
        }
        rest = more;
    }
    Some(bytes.len() - rest.len() + rest.iter().position(|other| *other == byte)?)
}

/// A decimal number that fits its type.
#[inline]
fn number<T: TryFrom<i128>>(word: &[u8]) -> Option<T> {
    let (sign, digits) = match word {
        [b'-', digits @ ..] => (-1, digits),
        [b'+', digits @ ..] => (1, digits),
        digits => (1, digits),
    };
    let add = |sum: u64, digit: &u8| sum.checked_mul(10)?.checked_add(u64::from(digit.checked_sub(b'0').filter(|digit| *digit < 10)?));
    let size = digits.iter().try_fold(0, add).filter(|_| !digits.is_empty())?;
    T::try_from(sign * i128::from(size)).ok()
}

/// Appends a number in decimal. Most are small lengths, counts or flags, and take a single copy.
#[inline(always)]
fn put_number(out: &mut Vec<u8>, number: u64) {
    let digit = |unit: u16| b'0' + (number as u16 / unit % 10) as u8;
    match number {
        0..10 => out.push(digit(1)),
        10..100 => out.extend_from_slice(&[digit(10), digit(1)]),
        100..1000 => out.extend_from_slice(&[digit(100), digit(10), digit(1)]),
        _ => put_large_number(out, number),
    }
}

fn put_large_number(out: &mut Vec<u8>, number: u64) {
    match i64::try_from(number) {
        Ok(number) => ringkv_wire::number::put_i64(out, number),
        Err(_) => out.extend_from_slice(number.to_string().as_bytes()),
    }
}

/// Answers with the text that `serve` appends, as a bulk string.
#[inline]
fn answer(out: &mut Answer<'_>, serve: impl FnOnce(&mut Vec<u8>) -> Served) -> Done {
    // A reply of 100 to 999 bytes need not move when its length is filled in, and a shorter one is cheap to move.
    const HEAD: &[u8] = b"$000\r\n";
    let at = out.out.len();
    out.out.extend_from_slice(HEAD);
    let text = at + HEAD.len();
    match serve(out.out) {
        Ok(()) => {}
        Err(Stop::Refused(reply)) => {
            out.out.truncate(text);
            out.out.extend_from_slice(reply.as_bytes());
        }
        Err(Stop::Failed(error)) => return Err(error),
    }
    let (mut digits, mut from, mut len) = ([0; 20], 20, out.out.len() - text);
    while len > 0 || from == digits.len() {
        from -= 1;
        digits[from] = b'0' + (len % 10) as u8;
        len /= 10;
    }
    match digits[from..] {
        [hundreds, tens, ones] => out.out[at + 1..at + 4].copy_from_slice(&[hundreds, tens, ones]),
        _ => replace(out.out, at + 1..text - 2, &digits[from..]),
    }
    out.out.extend_from_slice(b"\r\n");
    Ok(())
}

pub(crate) fn get(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (keys, mut words) = (args.first(args.len() - 1).from(1), Words(&args[args.len() - 1]));
    answer(out, |out| match words.next().unwrap_or_default() {
        b"get" => classic::get(db, keys, false, None, out),
        b"gets" => classic::get(db, keys, true, None, out),
        b"mg" => meta::get(db, &keys[0], words, meta::Access::Read, out),
        _ => Err(CommandError::from(SYNTAX).into()),
    })
}

pub(crate) fn set(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (key, mut words, data) = (&args[1], Words(&args[2]), &args[3]);
    answer(out, |out| match words.next().unwrap_or_default() {
        b"ms" => meta::set(db, key, words, data, out),
        b"mg" => meta::get(db, key, words, meta::Access::Write, out),
        b"ma" => meta::count(db, key, words, out),
        verb => classic::store(db, key, verb, words, data, out),
    })
}

pub(crate) fn update(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (keys, mut words) = (args.first(args.len() - 1).from(1), Words(&args[args.len() - 1]));
    answer(out, |out| match words.next().unwrap_or_default() {
        verb @ (b"gat" | b"gats") => {
            let deadline_ms = classic::exptime(db, words.next())?;
            classic::get(db, keys, verb == b"gats", Some(deadline_ms), out)
        }
        b"delete" => classic::delete(db, &keys[0], words, out),
        verb @ (b"incr" | b"decr") => classic::count(db, &keys[0], verb == b"incr", words, out),
        b"touch" => classic::touch(db, &keys[0], words, out),
        // The first word is the key. The flag `N` would create an item, also in a full database.
        b"mg" | b"ma" if words.clone().skip(1).any(|flag| flag[0] == b'N') => Err(CommandError::from(SYNTAX).into()),
        b"mg" => meta::get(db, &keys[0], words, meta::Access::Write, out),
        b"md" => meta::delete(db, &keys[0], words, out),
        b"ma" => meta::count(db, &keys[0], words, out),
        _ => Err(CommandError::from(SYNTAX).into()),
    })
}
