//! The bytes of a row. A *change* is the effects of one command, transaction or script (F1). A row has the changes of one commit.
//!
//! Archives keep these bytes, so they are a released format.

use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::time::WallMs;

/// An id has two bytes for the index of a change.
pub const CHANGES_MAX: usize = u16::MAX as usize;
const NAMED: u8 = u8::MAX;

/// What commands have recorded for their commit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recorded {
    /// Empty for moves, upkeep and replay.
    pub row: Vec<u8>,
    /// Set on a mirror: the commit stores how far its batch has come.
    pub mark: Option<Mark>,
}

/// How many changes of a batch have run (F9).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    /// Where it is stored. The committing host has this partition.
    pub partition: u16,
    pub batch: u16,
    pub window: u64,
    pub changes: u32,
}

/// Where an effect happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Target<'a> {
    Database(u8),
    /// A strict namespace, by its name.
    Namespace(&'a [u8]),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Command,
    /// Its words are `EXPIRED key`. It is for consumers, and replay ignores it.
    Expired,
}

/// What the source found under a key before the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// The result does not depend on it.
    Unread,
    Present,
    Missing,
}

/// One command that wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Effect<'a> {
    pub kind: Kind,
    pub target: Target<'a>,
    /// The source's time of the command.
    pub now_ms: WallMs,
    keys: &'a [u8],
    words: &'a [u8],
}

impl<'a> Effect<'a> {
    /// All keys of its target that it has read or written.
    pub fn keys(&self) -> impl Iterator<Item = (&'a [u8], Found)> + Clone + use<'a> {
        let mut reader = Reader::new(self.keys);
        std::iter::from_fn(move || read_key(&mut reader).ok())
    }

    /// The first is the command's name, in capitals.
    pub fn words(&self) -> impl Iterator<Item = &'a [u8]> + Clone + use<'a> {
        let mut reader = Reader::new(self.words);
        std::iter::from_fn(move || reader.bytes().ok())
    }

    /// The database and the key that `MOVE key db` or `COPY from to DB db` writes. `keys` does not have it.
    pub fn other_key(&self) -> Option<(Target<'a>, &'a [u8])> {
        let mut words = self.words();
        let (key, number) = match words.next()? {
            b"MOVE" => (words.next()?, words.next()?),
            b"COPY" => (words.nth(1)?, words.skip_while(|word| *word != b"DB").nth(1)?),
            _ => return None,
        };
        Some((Target::Database(std::str::from_utf8(number).ok()?.parse().ok()?), key))
    }

    pub fn read(reader: &mut Reader<'a>) -> Result<Effect<'a>, Malformed> {
        let kind = *[Kind::Command, Kind::Expired].get(usize::from(reader.u8()?)).ok_or(Malformed("an effect of an unknown kind"))?;
        let target = match reader.u8()? {
            NAMED => Target::Namespace(reader.bytes()?),
            number if number < ringkv_base::limits::DATABASES => Target::Database(number),
            _ => return Err(Malformed("an effect in an unknown database")),
        };
        let (now_ms, keys, words) = (reader.varint()?, read_list(reader, read_key)?, read_list(reader, Reader::bytes)?);
        if words.is_empty() { Err(Malformed("an effect without a command")) } else { Ok(Effect { kind, target, now_ms, keys, words }) }
    }
}

fn read_key<'a>(reader: &mut Reader<'a>) -> Result<(&'a [u8], Found), Malformed> {
    let found = [Found::Unread, Found::Present, Found::Missing].get(usize::from(reader.u8()?));
    Ok((reader.bytes()?, *found.ok_or(Malformed("a key in an unknown state"))?))
}

/// Checks a counted list, and returns the bytes of its items.
fn read_list<'a, T>(reader: &mut Reader<'a>, read: impl Fn(&mut Reader<'a>) -> Result<T, Malformed>) -> Result<&'a [u8], Malformed> {
    let (count, rest) = (reader.varint()?, reader.rest());
    for _ in 0..count {
        read(reader)?;
    }
    Ok(&rest[..rest.len() - reader.rest().len()])
}

/// The encoded effects of one change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change<'a>(pub &'a [u8]);

impl<'a> Change<'a> {
    pub fn effects(self) -> impl Iterator<Item = Effect<'a>> + Clone {
        let mut reader = Reader::new(self.0);
        std::iter::from_fn(move || Effect::read(&mut reader).ok())
    }
}

fn read_change<'a>(reader: &mut Reader<'a>) -> Result<Change<'a>, Malformed> {
    let len = reader.u32()?;
    reader.take(len as usize).map(Change)
}

/// The changes of a row that has passed `check_row`.
pub fn changes_of(row: &[u8]) -> impl Iterator<Item = Change<'_>> + Clone {
    let mut reader = Reader::new(row);
    std::iter::from_fn(move || read_change(&mut reader).ok())
}

pub fn check_row(row: &[u8]) -> Result<(), Malformed> {
    let mut changes = Reader::new(row);
    for _ in 0..CHANGES_MAX {
        if changes.is_empty() {
            break;
        }
        let mut effects = Reader::new(read_change(&mut changes)?.0);
        while !effects.is_empty() {
            Effect::read(&mut effects)?;
        }
    }
    changes.end()
}

/// Begins a change at the end of a row. Returns what `end_change` needs.
pub fn begin_change(row: &mut Vec<u8>) -> usize {
    row.extend([0; 4]);
    row.len()
}

/// A change without effects is dropped.
pub fn end_change(row: &mut Vec<u8>, begun: usize) {
    match u32::try_from(row.len() - begun).expect("a commit is bounded") {
        0 => row.truncate(begun - 4),
        len => row[begun - 4..begun].copy_from_slice(&len.to_le_bytes()),
    }
}

pub fn put_effect<'k, 'w>(
    row: &mut Vec<u8>,
    (kind, target, now_ms): (Kind, Target<'_>, WallMs),
    keys: impl Iterator<Item = (&'k [u8], Found)> + Clone,
    words: impl Iterator<Item = &'w [u8]> + Clone,
) {
    row.push(kind as u8);
    match target {
        Target::Database(number) => row.push(number),
        Target::Namespace(name) => {
            row.push(NAMED);
            put_bytes(row, name);
        }
    }
    put_varint(row, now_ms);
    put_varint(row, keys.clone().count() as u64);
    for (key, found) in keys {
        row.push(found as u8);
        put_bytes(row, key);
    }
    put_varint(row, words.clone().count() as u64);
    words.for_each(|word| put_bytes(row, word));
}

/// The row of one command without keys, such as SWAPDB.
pub fn row_of_command(now_ms: WallMs, words: &[&[u8]]) -> Vec<u8> {
    let mut row = Vec::new();
    let begun = begin_change(&mut row);
    put_effect(&mut row, (Kind::Command, Target::Database(0), now_ms), std::iter::empty(), words.iter().copied());
    end_change(&mut row, begun);
    row
}
