//! The meta commands `mg`, `ms`, `md` and `ma`.
//!
//! Stampede control is a mark in the item. The client that sets it gets the flag `W`, and later ones get `Z`. Setting the mark is an
//! ordinary write, so it holds on all nodes and at the next leader.

use super::item::{self, Head, Mode, Outcome, Store};
use super::{BAD_CHUNK, BAD_LINE, Served, Stop, Words, number, put_number};
use crate::db::{CommandError, Db, SYNTAX, Use};
use ringkv_base::time::WallMs;

const OPAQUE_BYTES_MAX: usize = 32;
const BAD_TOKEN: Stop = Stop::Refused("CLIENT_ERROR bad token in command line format\r\n");

/// Whether `mg` came as a read or as a write command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
}

/// Whether a flag of `mg` changes the item.
pub(super) fn is_change(flag: &[u8]) -> bool {
    matches!(flag.first(), Some(b'N' | b'R' | b'T'))
}

/// The flags of a request, checked.
struct Flags<'a> {
    /// The key as the client wrote it.
    key: &'a [u8],
    words: Words<'a>,
    /// A bit for each letter.
    letters: u64,
}

const fn bit(letter: u8) -> u64 {
    1 << (letter % 64)
}

/// All meta commands accept all these flags, and ignore those that are not theirs.
const KNOWN: u64 = {
    let (mut letters, mut known) = (b"bcfhklqstuvxCDEFIJLMNOPRT".as_slice(), 0);
    while let [letter, rest @ ..] = letters {
        known |= bit(*letter);
        letters = rest;
    }
    known
};

impl<'a> Flags<'a> {
    #[inline]
    fn parse(key: Option<&'a [u8]>, words: Words<'a>) -> Result<Flags<'a>, Stop> {
        let mut letters = 0;
        for word in words.clone() {
            let (letter, token) = (word[0], &word[1..]);
            let is_valid = match letter {
                _ if !letter.is_ascii_alphabetic() || KNOWN & bit(letter) == 0 => {
                    return Err(Stop::Refused("CLIENT_ERROR invalid flag\r\n"));
                }
                _ if letters & bit(letter) != 0 => return Err(Stop::Refused("CLIENT_ERROR duplicate flag\r\n")),
                b'O' if token.len() > OPAQUE_BYTES_MAX => return Err(Stop::Refused("CLIENT_ERROR opaque token too long\r\n")),
                b'N' | b'R' | b'T' => number::<i64>(token).is_some(),
                b'C' | b'D' | b'E' | b'J' => number::<u64>(token).is_some(),
                b'F' => number::<u32>(token).is_some(),
                _ => true,
            };
            if !is_valid {
                return Err(BAD_TOKEN);
            }
            letters |= bit(letter);
        }
        Ok(Flags { key: key.ok_or(Stop::Refused(BAD_LINE))?, words, letters })
    }

    fn has(&self, letter: u8) -> bool {
        self.letters & bit(letter) != 0
    }

    fn token(&self, letter: u8) -> Option<&'a [u8]> {
        if self.has(letter) { self.words.clone().find_map(|word| word.strip_prefix(&[letter])) } else { None }
    }

    fn number<T: TryFrom<i128>>(&self, letter: u8) -> Option<T> {
        self.token(letter).and_then(number)
    }

    fn deadline(&self, letter: u8, now_ms: WallMs) -> Option<WallMs> {
        self.number(letter).map(|exptime| item::deadline_of(now_ms, exptime))
    }

    /// Appends the flags that the client asked for, in its order. `fact` gives the number for a letter, or `None` to leave it out.
    fn put(&self, out: &mut Vec<u8>, mut fact: impl FnMut(u8) -> Option<i128>) {
        for word in self.words.clone() {
            match word[0] {
                b'O' => out.extend([&b" "[..], word].into_iter().flatten()),
                b'k' => out.extend([&b" k"[..], self.key, if self.has(b'b') { b" b" } else { b"" }].into_iter().flatten()),
                letter => {
                    let Some(number) = fact(letter) else { continue };
                    out.extend_from_slice(&[b' ', letter]);
                    out.extend((number < 0).then_some(b'-'));
                    put_number(out, number.unsigned_abs() as u64);
                }
            }
        }
    }

    /// Appends a whole reply that shows nothing of an item.
    fn put_status(&self, status: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(status);
        self.put(out, |_| None);
        out.extend_from_slice(b"\r\n");
    }
}

/// What a reply can show of an item.
#[derive(Default)]
struct Shown {
    head: Head,
    /// The deadline before the request. A `t` that comes before `T` shows it.
    had_ms: WallMs,
    token: u64,
    idle_ms: u64,
    /// Flags that the client did not ask for.
    marks: &'static str,
}

impl Shown {
    /// `letters` are the flags that the command answers.
    fn put(&self, flags: &Flags<'_>, letters: &[u8], value: &[u8], now_ms: WallMs, out: &mut Vec<u8>) {
        let has_value = flags.has(b'v') && flags.number(b'C').is_none_or(|token: u64| token != self.token || !letters.contains(&b's'));
        out.extend_from_slice(if has_value { b"VA " } else { b"HD" });
        if has_value {
            put_number(out, value.len() as u64);
        }
        let mut deadline_ms = self.had_ms;
        flags.put(out, |letter| {
            if letter == b'T' {
                deadline_ms = self.head.deadline_ms;
            }
            Some(match letter {
                b'c' | b'f' | b'h' | b'l' | b's' | b't' if !letters.contains(&letter) => return None,
                b'c' => self.token.into(),
                b'f' => self.head.flags.into(),
                // A database does not record whether a key was ever read.
                b'h' => 0,
                b'l' => (self.idle_ms / 1000).into(),
                b's' => value.len() as i128,
                b't' if deadline_ms == 0 => -1,
                b't' => deadline_ms.saturating_sub(now_ms).div_ceil(1000).into(),
                _ => return None,
            })
        });
        out.extend_from_slice(self.marks.as_bytes());
        out.extend_from_slice(b"\r\n");
        if has_value {
            out.extend_from_slice(value);
            out.extend_from_slice(b"\r\n");
        }
    }
}

const OF_GET: &[u8] = b"cfhlst";

pub(super) fn get(db: &mut Db<'_>, key: &[u8], mut words: Words<'_>, access: Access, out: &mut Vec<u8>) -> Served {
    let (flags, now_ms) = (Flags::parse(words.next(), words)?, db.now_ms);
    if access == Access::Read && flags.letters & (bit(b'N') | bit(b'R') | bit(b'T')) != 0 {
        return Err(CommandError::from(SYNTAX).into());
    }
    let idle_ms = if let Some(Use::IdleMs(ms)) = flags.has(b'l').then(|| db.use_of(key)).flatten() { ms } else { 0 };
    db.set_silent(flags.has(b'u'));
    let clock = if flags.has(b'c') || flags.has(b'C') { db.clock_of(key)? } else { 0 };
    let found = item::see(db, key, |had, value| {
        let head = Head { deadline_ms: flags.deadline(b'T', now_ms).unwrap_or(had.deadline_ms), ..had };
        let is_due = flags.deadline(b'R', now_ms).is_some_and(|soon_ms| (1..soon_ms).contains(&had.deadline_ms));
        let wins = !had.is_claimed && (had.is_stale || is_due);
        let marks = match (had.is_claimed, had.is_stale) {
            (true, true) => " Z X",
            (true, false) => " Z",
            (false, true) => " X W",
            (false, false) if wins => " W",
            (false, false) => "",
        };
        Shown { head, had_ms: had.deadline_ms, token: had.token(clock), idle_ms, marks }.put(&flags, OF_GET, value, now_ms, out);
        (head, had.deadline_ms, wins.then(|| value.to_vec()))
    })?;
    match found {
        Some(_) if db.is_read_only() => {}
        Some((head, had_ms, None)) => item::touch(db, key, had_ms, head.deadline_ms)?,
        Some((head, _, Some(value))) => {
            if access == Access::Read {
                db.keep_writers_out()?;
            }
            let token = item::token(db, key)?;
            item::save(db, key, Head { is_claimed: true, ..head }, &value, Some(token))?;
        }
        None if flags.has(b'N') && !db.exists(key)? => {
            let head = Head { is_claimed: true, ..Head::new(0, flags.deadline(b'N', now_ms).unwrap_or(0)) };
            item::save(db, key, head, b"", flags.number(b'E'))?;
            let token = if flags.has(b'c') { item::token(db, key)? } else { 0 };
            Shown { head, had_ms: head.deadline_ms, token, idle_ms: 0, marks: " W" }.put(&flags, OF_GET, b"", now_ms, out);
        }
        None if flags.has(b'q') => {}
        None => flags.put_status(b"EN", out),
    }
    Ok(())
}

pub(super) fn set(db: &mut Db<'_>, key: &[u8], mut words: Words<'_>, data: &[u8], out: &mut Vec<u8>) -> Served {
    let (written_key, _length) = (words.next(), words.next());
    let flags = Flags::parse(written_key, words)?;
    let mode = match flags.token(b'M') {
        None | Some(b"S" | b"s") => Mode::Set,
        Some(b"E" | b"e") => Mode::Add,
        Some(b"R" | b"r") => Mode::Replace,
        Some(b"A" | b"a") => Mode::Append,
        Some(b"P" | b"p") => Mode::Prepend,
        Some(_) => return Err(Stop::Refused("CLIENT_ERROR invalid mode for ms M token\r\n")),
    };
    let store = Store {
        mode,
        head: Head::new(flags.number(b'F').unwrap_or(0), flags.deadline(b'T', db.now_ms).unwrap_or(0)),
        value: data.strip_suffix(b"\r\n").ok_or(Stop::Refused(BAD_CHUNK))?,
        compare: flags.number(b'C'),
        invalidates: flags.has(b'I'),
        creates_ms: flags.deadline(b'N', db.now_ms),
        new_token: flags.number(b'E'),
    };
    let (status, size) = match store.run(db, key)? {
        Outcome::Stored(_) if flags.has(b'q') => return Ok(()),
        Outcome::Stored(size) => (b"HD", Some(size as i128)),
        Outcome::NotStored => (b"NS", None),
        Outcome::Exists => (b"EX", None),
        Outcome::NotFound => (b"NF", None),
    };
    let token = if size.is_some() && flags.has(b'c') { item::token(db, key)? } else { 0 };
    out.extend_from_slice(status);
    flags.put(out, |letter| if letter == b'c' { Some(token.into()) } else { size.filter(|_| letter == b's') });
    out.extend_from_slice(b"\r\n");
    Ok(())
}

/// Whether the request names a token that the item does not have.
fn is_mismatch(db: &mut Db<'_>, key: &[u8], flags: &Flags<'_>) -> Result<bool, CommandError> {
    flags.number(b'C').map_or(Ok(false), |wanted: u64| Ok(wanted != item::token(db, key)?))
}

pub(super) fn delete(db: &mut Db<'_>, key: &[u8], mut words: Words<'_>, out: &mut Vec<u8>) -> Served {
    let flags = Flags::parse(words.next(), words)?;
    let status = if !db.exists(key)? {
        b"NF"
    } else if is_mismatch(db, key, &flags)? {
        b"EX"
    } else {
        let kept = if flags.has(b'I') || flags.has(b'x') { item::load(db, key)? } else { None };
        if let Some((had, value)) = kept {
            let deadline_ms = flags.deadline(b'T', db.now_ms).filter(|_| flags.has(b'I')).unwrap_or(had.deadline_ms);
            let (client_flags, value) = if flags.has(b'x') { (0, &[][..]) } else { (had.flags, &value[..]) };
            item::save(db, key, Head { is_stale: flags.has(b'I'), ..Head::new(client_flags, deadline_ms) }, value, flags.number(b'E'))?;
        } else {
            item::remove(db, key)?;
        }
        b"HD"
    };
    if status != b"HD" || !flags.has(b'q') {
        flags.put_status(status, out);
    }
    Ok(())
}

pub(super) fn count(db: &mut Db<'_>, key: &[u8], mut words: Words<'_>, out: &mut Vec<u8>) -> Served {
    let (flags, now_ms) = (Flags::parse(words.next(), words)?, db.now_ms);
    let is_up = match flags.token(b'M') {
        None | Some(b"I" | b"i" | b"+") => true,
        Some(b"D" | b"d" | b"-") => false,
        Some(_) => return Err(Stop::Refused("CLIENT_ERROR invalid mode for ma M token\r\n")),
    };
    let (had, counter) = match (item::load(db, key)?, flags.deadline(b'N', now_ms)) {
        (Some(_), _) if is_mismatch(db, key, &flags)? => (None, b"EX".to_vec()),
        (Some((head, value)), _) => (Some(head), item::stepped(&value, is_up, flags.number(b'D').unwrap_or(1))?.to_string().into_bytes()),
        (None, Some(deadline_ms)) => (Some(Head::new(0, deadline_ms)), flags.number::<u64>(b'J').unwrap_or(0).to_string().into_bytes()),
        (None, None) => (None, b"NF".to_vec()),
    };
    let Some(had) = had else {
        flags.put_status(&counter, out);
        return Ok(());
    };
    let head = Head::new(had.flags, flags.deadline(b'T', now_ms).unwrap_or(had.deadline_ms));
    item::save(db, key, head, &counter, flags.number(b'E'))?;
    if !flags.has(b'q') {
        let token = if flags.has(b'c') { item::token(db, key)? } else { 0 };
        Shown { head, had_ms: had.deadline_ms, token, ..Shown::default() }.put(&flags, b"ct", &counter, now_ms, out);
    }
    Ok(())
}
