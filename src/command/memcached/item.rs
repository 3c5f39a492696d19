//! An item of memcached as a string of a database, and the changes that the classic and the meta commands share.
//!
//! An item without flags and marks is its value, so Redis clients see the same string. Any other item has a header before its value:
//!
//! ```text
//! header = MAGIC | flags u32 | marks u8 | if marks has OWN_TOKEN: token u64, written u64      (little-endian)
//! ```
//!
//! A `cas` token is the hybrid clock in the version of the key's record. So every write changes it, and every replica has the same. A
//! write that must keep or choose the token stores it in the header, with the clock of that write. It holds while the record has that
//! clock.

use super::{NOT_A_COUNTER, Stop, VALUE_BYTES_MAX, number};
use crate::db::{Class, CommandError, Content, Db, Done, Stored, WRONG_TYPE};
use ringkv_base::codec::Reader;
use ringkv_base::time::WallMs;
use ringkv_feed::change::Found;

/// No text in UTF-8 begins like this. A value that does gets a header, too.
const MAGIC: &[u8; 8] = b"\xffmemc\xfe\x00\x01";
const STALE: u8 = 1;
const CLAIMED: u8 = 2;
const OWN_TOKEN: u8 = 4;
/// A larger expiration time is a Unix time.
const RELATIVE_SECONDS_MAX: i64 = 30 * 24 * 3600;
/// A deadline that has passed.
const EXPIRED: WallMs = 1;

/// The deadline for an expiration time. 0 means never.
pub(super) fn deadline_of(now_ms: WallMs, exptime: i64) -> WallMs {
    match exptime {
        0 => 0,
        ..0 => EXPIRED,
        1..=RELATIVE_SECONDS_MAX => now_ms + 1000 * exptime as u64,
        _ => 1000 * exptime.min(u32::MAX.into()) as u64,
    }
}

/// All of an item but its value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Head {
    pub flags: u32,
    /// The item was invalidated, and is served until somebody replaces it.
    pub is_stale: bool,
    /// A client was told to compute the item.
    pub is_claimed: bool,
    pub deadline_ms: WallMs,
    /// The token in the header, and the clock of the write that stored it.
    pub own_token: Option<(u64, u64)>,
}

impl Head {
    pub(super) fn new(flags: u32, deadline_ms: WallMs) -> Head {
        Head { flags, deadline_ms, ..Head::default() }
    }

    /// Splits a stored string.
    #[inline]
    fn read(stored: &[u8], deadline_ms: WallMs) -> (Head, &[u8]) {
        let with_header = |rest| {
            let mut reader = Reader::new(rest);
            let (flags, marks) = (reader.u32().ok()?, reader.u8().ok()?);
            let own_token = if marks & OWN_TOKEN == 0 { None } else { Some((reader.u64().ok()?, reader.u64().ok()?)) };
            Some((Head { flags, is_stale: marks & STALE != 0, is_claimed: marks & CLAIMED != 0, deadline_ms, own_token }, reader.rest()))
        };
        stored.strip_prefix(MAGIC).and_then(with_header).unwrap_or((Head::new(0, deadline_ms), stored))
    }

    fn with_value(&self, value: &[u8]) -> Vec<u8> {
        let mark = |is_set: bool, mark: u8| if is_set { mark } else { 0 };
        let marks = mark(self.is_stale, STALE) | mark(self.is_claimed, CLAIMED) | mark(self.own_token.is_some(), OWN_TOKEN);
        if self.flags == 0 && marks == 0 && !value.starts_with(MAGIC) {
            return value.to_vec();
        }
        let token = self.own_token.map(|(token, written)| [token.to_le_bytes(), written.to_le_bytes()]);
        [&MAGIC[..], &self.flags.to_le_bytes()[..], &[marks], token.as_slice().as_flattened().as_flattened(), value].concat()
    }

    /// The token of an item whose record has this clock.
    pub(super) fn token(&self, clock: u64) -> u64 {
        self.own_token.filter(|(_, written)| *written == clock).map_or(clock, |(token, _)| token)
    }

    pub(super) fn is_expired(&self, now_ms: WallMs) -> bool {
        (1..=now_ms).contains(&self.deadline_ms)
    }
}

/// Calls `show` with an item. A key of another type is a miss, as for MGET.
#[inline]
pub(super) fn see<R>(db: &mut Db<'_>, key: &[u8], show: impl FnOnce(Head, &[u8]) -> R) -> Result<Option<R>, CommandError> {
    db.look_joined(key, |stored| match stored {
        Some(Stored { content: Content::String(bytes), deadline_ms }) => {
            let (head, value) = Head::read(bytes, deadline_ms);
            Some(show(head, value))
        }
        _ => None,
    })
}

/// A copy of an item that is to be changed.
///
/// # Errors
/// The key has another type.
pub(super) fn load(db: &mut Db<'_>, key: &[u8]) -> Result<Option<(Head, Vec<u8>)>, CommandError> {
    match see(db, key, |head, value| (head, value.to_vec()))? {
        None if db.exists(key)? => Err(WRONG_TYPE.into()),
        found => Ok(found),
    }
}

/// The token of an item that was just read or written.
pub(super) fn token(db: &mut Db<'_>, key: &[u8]) -> Result<u64, CommandError> {
    let clock = db.clock_of(key)?;
    Ok(see(db, key, |head, _| head.token(clock))?.unwrap_or(clock))
}

/// Stores an item. It gets a new token unless one is given.
pub(super) fn save(db: &mut Db<'_>, key: &[u8], mut head: Head, value: &[u8], token: Option<u64>) -> Done {
    db.keep_clocks_apart(key)?;
    if head.is_expired(db.now_ms) {
        return remove(db, key).map(drop);
    }
    head.own_token = match token {
        Some(token) => Some((token, db.clock_of_commit()?)),
        None => None,
    };
    db.set_string(key, head.with_value(value), head.deadline_ms)?;
    db.event(Class::String, "set", key);
    Ok(())
}

pub(super) fn remove(db: &mut Db<'_>, key: &[u8]) -> Result<bool, CommandError> {
    let was_there = db.remove(key)?;
    if was_there {
        db.event(Class::Generic, "del", key);
    }
    Ok(was_there)
}

/// Changes the deadline of an item that exists. Its token stays.
pub(super) fn touch(db: &mut Db<'_>, key: &[u8], had_ms: WallMs, deadline_ms: WallMs) -> Done {
    if (1..=db.now_ms).contains(&deadline_ms) {
        remove(db, key)?;
    } else if deadline_ms != had_ms {
        db.set_deadline(key, deadline_ms)?;
        db.event(Class::Generic, if deadline_ms == 0 { "persist" } else { "expire" }, key);
    }
    Ok(())
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Mode {
    #[default]
    Set,
    Add,
    Replace,
    Append,
    Prepend,
}

/// A storage request.
#[derive(Clone, Copy, Default)]
pub(super) struct Store<'a> {
    pub mode: Mode,
    pub head: Head,
    pub value: &'a [u8],
    /// The token that the item must have.
    pub compare: Option<u64>,
    /// With an older token, the item is stored as stale.
    pub invalidates: bool,
    /// `Append` and `Prepend` create a missing item, with this deadline.
    pub creates_ms: Option<WallMs>,
    pub new_token: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// With the length of the value.
    Stored(usize),
    NotStored,
    Exists,
    NotFound,
}

impl Store<'_> {
    pub(super) fn run(&self, db: &mut Db<'_>, key: &[u8]) -> Result<Outcome, CommandError> {
        let save = |db: &mut Db<'_>, head, value: &[u8]| save(db, key, head, value, self.new_token).map(|()| Outcome::Stored(value.len()));
        if self.mode == Mode::Set && self.compare.is_none() {
            return save(db, self.head, self.value);
        }
        let Some((old, old_value)) = load(db, key)? else {
            return match (self.mode, self.creates_ms) {
                (Mode::Add, _) => save(db, self.head, self.value),
                (Mode::Append | Mode::Prepend, Some(deadline_ms)) => save(db, Head { deadline_ms, ..self.head }, self.value),
                (Mode::Set | Mode::Replace, _) if self.compare.is_some() => Ok(Outcome::NotFound),
                _ => Ok(Outcome::NotStored),
            };
        };
        let order = match self.compare {
            Some(compare) if self.mode != Mode::Add => compare.cmp(&token(db, key)?),
            _ => std::cmp::Ordering::Equal,
        };
        db.writes.has_changed_string |= matches!(self.mode, Mode::Append | Mode::Prepend);
        match self.mode {
            Mode::Add => Ok(Outcome::NotStored),
            Mode::Set | Mode::Replace if order.is_lt() && self.invalidates => {
                save(db, Head { flags: self.head.flags, is_stale: true, ..old }, self.value)
            }
            _ if order.is_ne() => Ok(Outcome::Exists),
            Mode::Set | Mode::Replace => save(db, self.head, self.value),
            _ if old_value.len() + self.value.len() > VALUE_BYTES_MAX => Ok(Outcome::NotStored),
            Mode::Append => {
                let (head, value) = (Head::new(old.flags, old.deadline_ms), [&old_value, self.value].concat());
                if db.is_recording() && self.new_token.is_none() {
                    db.keep_clocks_apart(key)?;
                    record_append(db, key, &head.with_value(&value))?;
                }
                save(db, head, &value)
            }
            Mode::Prepend => save(db, Head::new(old.flags, old.deadline_ms), &[self.value, &old_value].concat()),
        }
    }
}

/// Records APPEND instead of the whole `new` string, unless the header changes.
fn record_append(db: &mut Db<'_>, key: &[u8], new: &[u8]) -> Done {
    if let Some(added) = db.string(key)?.and_then(|(old, _)| new.strip_prefix(&old[..])) {
        db.record_at(b"APPEND", (key, Found::Present), [added]);
    }
    Ok(())
}

/// A counter after a step. It wraps at 2^64 on the way up, and stops at 0 on the way down.
pub(super) fn stepped(value: &[u8], is_up: bool, delta: u64) -> Result<u64, Stop> {
    let digits = value.trim_ascii_start().split(|byte| byte.is_ascii_whitespace() || *byte == 0).next();
    let had: u64 = digits.and_then(number).ok_or(Stop::Refused(NOT_A_COUNTER))?;
    Ok(if is_up { had.wrapping_add(delta) } else { had.saturating_sub(delta) })
}
