//! What a stream remembers of its producers' latest messages, so that `XADD IDMP` adds each message once.
//!
//! A message is forgotten when its producer has `messages_max` later ones, or `duration_s` after the time in its entry's id. Readers
//! pass over expired messages, and each XADD removes some of them.

use super::{ENTRIES, ID_BYTES, Id, item_at, put_tree};
use crate::db::{CommandError, Db, Done, damaged};
use crate::storage::tree::Tree;
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::limits::KEY_BYTES_MAX;
use ringkv_base::time::WallMs;

/// The bounds of XCFGSET, as in Redis.
pub(crate) const DURATION_S_MAX: u64 = 86_400;
pub(crate) const MESSAGES_MAX: u64 = 10_000;
/// One XADD removes at most so many expired messages. It adds at most one, so they cannot pile up.
const REMOVED_MAX: usize = 4;

/// The settings of XCFGSET, and the counters that XINFO shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Idempotency {
    pub duration_s: u64,
    pub messages_max: u64,
    pub added: u64,
    pub duplicates: u64,
}

impl Default for Idempotency {
    fn default() -> Idempotency {
        Idempotency { duration_s: 100, messages_max: 100, added: 0, duplicates: 0 }
    }
}

impl Idempotency {
    pub(crate) fn numbers(self) -> [u64; 4] {
        [self.duration_s, self.messages_max, self.added, self.duplicates]
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Idempotency, Malformed> {
        let (duration_s, messages_max) = (reader.varint()?, reader.varint()?);
        Idempotency { duration_s, messages_max, added: reader.varint()?, duplicates: reader.varint()? }.checked()
    }

    pub(crate) fn checked(self) -> Result<Idempotency, Malformed> {
        let is_valid = (1..=DURATION_S_MAX).contains(&self.duration_s) && (1..=MESSAGES_MAX).contains(&self.messages_max);
        if is_valid { Ok(self) } else { Err(Malformed("an IDMP setting is out of range")) }
    }
}

/// A producer, and the idempotent id that it has given to a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Message<'a> {
    pub producer: &'a [u8],
    pub name: &'a [u8],
}

impl Message<'_> {
    pub(crate) fn check(self) -> Done {
        if self.producer.len().max(self.name.len()) > KEY_BYTES_MAX {
            return Err(format!("ERR a producer ID or an idempotent ID has at most {KEY_BYTES_MAX} bytes").into());
        }
        Ok(())
    }
}

/// A key that begins with a producer. The keys of one producer lie together.
fn key_of(producer: &[u8], rest: &[u8]) -> Vec<u8> {
    let mut key = Vec::new();
    put_bytes(&mut key, producer);
    key.extend_from_slice(rest);
    key
}

/// The inverse of `key_of`.
fn split(key: &[u8]) -> Result<Message<'_>, CommandError> {
    let mut reader = Reader::new(key);
    Ok(Message { producer: reader.bytes().map_err(|_| damaged())?, name: reader.rest() })
}

/// An entry's id, and the bytes behind it.
fn split_id(value: &[u8]) -> Result<(Id, &[u8]), CommandError> {
    Ok((Id::of(value)?, &value[ID_BYTES..]))
}

/// Each message has a serial number, and an item in each of three sorted trees.
#[derive(Clone, Debug)]
pub(crate) struct Producers {
    pub about: Idempotency,
    next_serial: u64,
    /// From producer and name to the entry's id and the serial number.
    by_name: Tree,
    /// From producer and serial number to the entry's id and the name.
    by_producer: Tree,
    /// From the time of the entry's id and the serial number to the key in `by_name`.
    by_time: Tree,
}

impl Producers {
    pub(super) fn new() -> Producers {
        let tree = || Tree::new(ENTRIES);
        Producers { about: Idempotency::default(), next_serial: 0, by_name: tree(), by_producer: tree(), by_time: tree() }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Producers, CommandError> {
        let wrong = |_: Malformed| damaged();
        let (about, next_serial) = (Idempotency::read(reader).map_err(wrong)?, reader.varint().map_err(wrong)?);
        let mut tree = || Tree::decode(ENTRIES, reader.bytes().map_err(wrong)?);
        Ok(Producers { about, next_serial, by_name: tree()?, by_producer: tree()?, by_time: tree()? })
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        self.about.numbers().into_iter().chain([self.next_serial]).for_each(|number| put_varint(out, number));
        self.trees().into_iter().for_each(|tree| put_tree(out, tree));
    }

    pub(super) fn trees(&self) -> [&Tree; 3] {
        [&self.by_name, &self.by_producer, &self.by_time]
    }

    pub(super) fn trees_mut(&mut self) -> [&mut Tree; 3] {
        [&mut self.by_name, &mut self.by_producer, &mut self.by_time]
    }

    /// Messages whose entries are older have expired.
    fn oldest_ms(&self, db: &Db<'_>) -> WallMs {
        (db.now_ms + 1).saturating_sub(self.about.duration_s * 1000)
    }

    fn expired(&self, db: &mut Db<'_>) -> Result<u64, CommandError> {
        self.by_time.rank(db, &self.oldest_ms(db).to_be_bytes())
    }

    /// How many messages are remembered.
    pub(crate) fn messages(&self, db: &mut Db<'_>) -> Result<u64, CommandError> {
        Ok(self.by_time.len().saturating_sub(self.expired(db)?))
    }

    /// The entry that was added for a message.
    pub(crate) fn find(&self, db: &mut Db<'_>, message: Message<'_>) -> Result<Option<Id>, CommandError> {
        let id = self.by_name.see(db, &key_of(message.producer, message.name), |value| value.map(Id::of))?.transpose()?;
        Ok(id.filter(|id| id.ms >= self.oldest_ms(db)))
    }

    /// Makes a message the latest of its producer. The counters stay as they are.
    pub(crate) fn remember(&mut self, db: &mut Db<'_>, message: Message<'_>, id: Id) -> Done {
        self.forget(db, message)?;
        if id.ms < self.oldest_ms(db) {
            return Ok(());
        }
        let (producer, key, serial) = (message.producer, key_of(message.producer, message.name), self.next_serial.to_be_bytes());
        self.next_serial += 1;
        self.by_name.put(db, &key, &[&id.bytes()[..], &serial].concat())?;
        self.by_producer.put(db, &key_of(producer, &serial), &[&id.bytes()[..], message.name].concat())?;
        self.by_time.put(db, &[id.ms.to_be_bytes(), serial].concat(), &key)?;
        let first = self.by_producer.rank(db, &key_of(producer, b""))?;
        if self.rank_behind(db, producer)? > first + self.about.messages_max {
            let (_, oldest) = item_at(db, &self.by_producer, first)?.ok_or_else(damaged)?;
            self.forget(db, Message { producer, name: split_id(&oldest)?.1 })?;
        }
        Ok(())
    }

    fn rank_behind(&self, db: &mut Db<'_>, producer: &[u8]) -> Result<u64, CommandError> {
        self.by_producer.rank(db, &key_of(producer, &u64::MAX.to_be_bytes()))
    }

    fn forget(&mut self, db: &mut Db<'_>, message: Message<'_>) -> Done {
        if let Some(value) = self.by_name.remove(db, &key_of(message.producer, message.name))? {
            let (id, serial) = split_id(&value)?;
            self.by_producer.remove(db, &key_of(message.producer, serial))?;
            self.by_time.remove(db, &[&id.ms.to_be_bytes()[..], serial].concat())?;
        }
        Ok(())
    }

    pub(crate) fn forget_all(&mut self, db: &mut Db<'_>) {
        for tree in self.trees_mut() {
            if let Some((id, height)) = std::mem::replace(tree, Tree::new(ENTRIES)).root() {
                db.drop_tree(id, height);
            }
        }
    }

    pub(crate) fn remove_some_expired(&mut self, db: &mut Db<'_>) -> Done {
        let expired = self.expired(db)?;
        if expired == self.by_time.len() {
            self.forget_all(db);
            return Ok(());
        }
        for _ in (0..expired).take(REMOVED_MAX) {
            let (_, key) = item_at(db, &self.by_time, 0)?.ok_or_else(damaged)?;
            self.forget(db, split(&key)?)?;
        }
        Ok(())
    }

    /// Calls `show` with each producer that has messages.
    pub(crate) fn each_producer(&self, db: &mut Db<'_>, mut show: impl FnMut(&mut Db<'_>, &[u8]) -> Done) -> Done {
        let mut rank = 0;
        while let Some((key, _)) = item_at(db, &self.by_producer, rank)? {
            let (producer, mut has_messages) = (split(&key)?.producer, false);
            self.each_of(db, producer, |_, _| {
                has_messages = true;
                Ok(false)
            })?;
            if has_messages {
                show(db, producer)?;
            }
            rank = self.rank_behind(db, producer)?.max(rank + 1);
        }
        Ok(())
    }

    /// How many producers have messages.
    pub(crate) fn count(&self, db: &mut Db<'_>) -> Result<u64, CommandError> {
        let mut count = 0;
        self.each_producer(db, |_, _| {
            count += 1;
            Ok(())
        })?;
        Ok(count)
    }

    /// Shows the name and the entry of a producer's messages, the oldest first, until `show` says false.
    pub(crate) fn each_of(&self, db: &mut Db<'_>, producer: &[u8], mut show: impl FnMut(&[u8], Id) -> Result<bool, CommandError>) -> Done {
        let (prefix, oldest_ms) = (key_of(producer, b""), self.oldest_ms(db));
        let first = self.by_producer.rank(db, &prefix)?;
        self.by_producer.walk(db, first, false, &mut |item| {
            let (id, name) = split_id(item.second)?;
            Ok(item.first.starts_with(&prefix) && (id.ms < oldest_ms || show(name, id)?))
        })
    }

    /// Offers all messages by time, from a place on. Returns the place of the one that `take` refuses. A place has the form of an id.
    pub(crate) fn offer(
        &self,
        db: &mut Db<'_>,
        from: Id,
        mut take: impl FnMut(Message<'_>, Id) -> bool,
    ) -> Result<Option<Id>, CommandError> {
        let mut rank = self.by_time.rank(db, &from.bytes())?.max(self.expired(db)?);
        while let Some((place, key)) = item_at(db, &self.by_time, rank)? {
            let message = split(&key)?;
            if !take(message, self.find(db, message)?.ok_or_else(damaged)?) {
                return Id::of(&place).map(Some);
            }
            rank += 1;
        }
        Ok(None)
    }
}
