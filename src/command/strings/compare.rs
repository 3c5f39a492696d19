//! Commands that compare a string before they write: the conditions of SET and DELEX, and DIGEST, as Redis 8.4 has them; DELIFEQ of Valkey.

use crate::db::{Class, CommandError, Content, Db, Done, WRONG_TYPE};
use crate::keys::del;
use ringkv_wire::resp::{Answer, Args};
use xxhash_rust::xxh3::xxh3_64;

const DIGEST_DIGITS: usize = 16;

/// A condition on a key's string. The word after it is a value or a digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Comparison {
    wants_equal: bool,
    by_digest: bool,
}

fn digest_of(value: &[u8]) -> String {
    format!("{:0DIGEST_DIGITS$x}", xxh3_64(value))
}

impl Comparison {
    const EQUAL: Comparison = Comparison { wants_equal: true, by_digest: false };

    /// The condition that the word at this place names.
    pub(crate) fn at(args: Args<'_>, at: usize) -> Option<Comparison> {
        let words = [("ifeq", true, false), ("ifne", false, false), ("ifdeq", true, true), ("ifdne", false, true)];
        let (_, wants_equal, by_digest) = words.into_iter().find(|(word, ..)| args.is(at, word))?;
        Some(Comparison { wants_equal, by_digest })
    }

    /// Whether it holds for a key's string. An absent key differs from everything.
    pub(crate) fn holds(self, value: Option<&[u8]>, given: &[u8]) -> Result<bool, CommandError> {
        let is_equal = match value {
            None => false,
            Some(_) if self.by_digest && given.len() != DIGEST_DIGITS => return Err("ERR must be exactly 16 hexadecimal characters".into()),
            Some(value) if self.by_digest => digest_of(value).as_bytes().eq_ignore_ascii_case(given),
            Some(value) => value == given,
        };
        Ok(is_equal == self.wants_equal)
    }
}

pub(crate) fn digest(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let found = db.string(&args[1])?.map(|(value, _)| digest_of(&value));
    out.bulk_or_null(found.as_deref().map(str::as_bytes));
    Ok(())
}

/// Deletes the key if it exists and `goes` says so. `goes` gets its string, or `None` for another type.
fn delete_if(db: &mut Db<'_>, key: &[u8], out: &mut Answer<'_>, goes: impl Fn(Option<&[u8]>) -> Result<bool, CommandError>) -> Done {
    let is_gone = db.look_joined(key, |stored| match stored.map(|stored| stored.content) {
        None => Ok(false),
        Some(Content::String(value)) => goes(Some(value)),
        Some(_) => goes(None),
    })??;
    if is_gone {
        db.remove(key)?;
        db.event(Class::Generic, "del", key);
    }
    out.int(i64::from(is_gone));
    Ok(())
}

pub(crate) fn delex(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    match args.len() {
        2 => del(db, args, out),
        4 => delete_if(db, &args[1], out, |value| {
            let value = value.ok_or("ERR Key should be of string type if conditions are specified")?;
            Comparison::at(args, 2).ok_or("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")?.holds(Some(value), &args[3])
        }),
        _ => Err("ERR wrong number of arguments for 'delex' command".into()),
    }
}

pub(crate) fn delifeq(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    delete_if(db, &args[1], out, |value| Comparison::EQUAL.holds(Some(value.ok_or(WRONG_TYPE)?), &args[2]))
}
