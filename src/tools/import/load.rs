//! Writes the keys of an RDB file into the node.
//!
//! Strings go as SET and small collections as RESTORE, in a pipeline: the node stores one batch while the next is read. A large value
//! goes in pieces, through the temporary key.
//!
//! An import may use only the Redis port, and `restore` needs the native one for namespaces. So each has its loader, and both share `Cut`.

use super::deadlines::Deadlines;
use super::input::Fault;
use super::json::{ROUNDED, has_long_number};
use super::plan::{self, Kind, PIECE_BYTES};
use super::snapshot::{Key, Record, Snapshot, no_module};
use super::target::{Change, Stop, Target};
use super::{FILTER_TYPE, show};
use ringkv_base::codec::Malformed;
use ringkv_base::limits::{DATABASES, KEY_BYTES_MAX};
use ringkv_command::migrate::piece::Item;
use ringkv_command::rdb::decoder::{Excess, PENDING_MAX, TEXT_BYTES_MAX};
use ringkv_io::host;
use ringkv_wire::reply::{Batch, Reply};
use std::collections::VecDeque;
use std::io::Read;

/// A batch is sent at this size. So many batches may await their answers, which covers the time of a slow disk.
const BATCH_BYTES: usize = 128 * 1024;
const FLYING_MAX: usize = 32;

/// Why a snapshot was not loaded to its end.
pub(super) enum Failure {
    Input(Fault),
    Node(Stop),
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Failure {
        Failure::Input(fault)
    }
}

impl From<Stop> for Failure {
    fn from(stop: Stop) -> Failure {
        Failure::Node(stop)
    }
}

/// What comes after the snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Then {
    /// Nothing, or the commands of an AOF.
    File,
    /// A replication stream.
    Follow,
}

/// A key that was sent, for the message if the node refuses it.
struct Sent {
    key: Vec<u8>,
    kind: Kind,
    database: u8,
    offset: u64,
}

/// The value that is being read.
#[derive(Default)]
struct Value {
    kind: Option<Kind>,
    /// The piece is a whole string as it is.
    is_text: bool,
    /// It has gone into the temporary key, or differs from what the file has.
    needs_pieces: bool,
    refusal: Option<String>,
}

struct Loader<'t, 'a> {
    target: &'t mut Target<'a>,
    batch: Batch,
    /// One for each request of the batch; none for a SELECT.
    sent: Vec<Option<Sent>>,
    flying: VecDeque<Vec<Option<Sent>>>,
    /// Items that are not in the temporary key yet.
    piece: Vec<u8>,
    /// The time at which the last batch was sent.
    now_ms: u64,
}

/// Loads all records. Keys before a damaged place are stored, too.
pub(super) fn load<R: Read>(snapshot: &mut Snapshot<'_, R>, target: &mut Target<'_>, then: Then) -> Result<(), Failure> {
    let mut loader =
        Loader { target, batch: Batch::default(), sent: Vec::new(), flying: VecDeque::new(), piece: Vec::new(), now_ms: host::wall_ms() };
    let outcome = loader.records(snapshot, then);
    loader.target.dialect = snapshot.dialect;
    if !matches!(outcome, Err(Failure::Node(_))) {
        loader.drain()?;
    }
    outcome
}

fn kind_of(item: &Item<'_>) -> Kind {
    match item {
        Item::String(_) | Item::Slice { .. } => Kind::String,
        Item::Json(_) => Kind::Json,
        Item::ListValue(_) => Kind::List,
        Item::SetMember(_) => Kind::Set,
        Item::Field { .. } => Kind::Hash,
        Item::Scored { .. } => Kind::SortedSet,
        _ => Kind::Stream,
    }
}

impl Loader<'_, '_> {
    fn records<R: Read>(&mut self, snapshot: &mut Snapshot<'_, R>, then: Then) -> Result<(), Failure> {
        let mut last_database = None;
        loop {
            let record = snapshot.next()?;
            let (number, offset) = (snapshot.database, snapshot.offset);
            let (database, is_asked_for) = (self.target.database(number), self.target.takes_all());
            let name = |key: &[u8]| format!("{} of database {number} at offset {offset}", show(key));
            match (record, database) {
                (Record::End, _) => return Ok(()),
                (Record::Key(key), Some(database)) if key.name.len() <= KEY_BYTES_MAX && self.target.owns(&key.name) => {
                    if last_database.replace(database) != Some(database) && then == Then::Follow {
                        self.drain()?;
                        self.target.mark(database).map_err(Stop::node)?;
                    }
                    self.key(snapshot, key, database)?;
                }
                (Record::Key(key), _) => {
                    snapshot.value(&key, &mut |_| Ok(()))?;
                    let why = match database {
                        Some(_) if !self.target.owns(&key.name) => "its slot belongs to another master".to_owned(),
                        Some(_) => format!("its name has {} bytes, and a node takes {KEY_BYTES_MAX}", key.name.len()),
                        None => format!("a node has databases 0 to {}", DATABASES - 1),
                    };
                    if database.is_some() || is_asked_for {
                        self.target.tally.leave_out(&name(&key.name), &why);
                    }
                }
                (Record::Foreign { key: Some(_), .. }, None) if !is_asked_for => {}
                (Record::Foreign { key, why }, _) => {
                    let what = key.map_or(format!("the data at offset {offset}"), |key| name(&key));
                    self.target.tally.leave_out(&what, &why);
                }
                (Record::Library(code), _) => {
                    let skipped = self.target.tally.skipped;
                    self.alone(&[b"FUNCTION", b"LOAD", b"REPLACE", &code], offset)?;
                    self.target.tally.libraries += u64::from(self.target.tally.skipped == skipped);
                }
                (Record::Script(code), _) => self.alone(&[b"SCRIPT", b"LOAD", &code], offset)?,
                (Record::BaseOfLog, _) if self.target.deadlines.is_none() => {
                    self.drain()?;
                    self.target.check_empty()?;
                    self.target.deadlines = Some(Deadlines::new());
                }
                (Record::BaseOfLog, _) => {}
            }
        }
    }

    fn alone(&mut self, words: &[&[u8]], offset: u64) -> Result<(), Stop> {
        self.drain()?;
        let mut change = Change::of(words);
        change.offset = Some(offset);
        self.target.apply_plainly(self.target.databases.start, &[change])
    }

    fn key<R: Read>(&mut self, snapshot: &mut Snapshot<'_, R>, key: Key, database: u8) -> Result<(), Failure> {
        self.target.tally.database = database;
        if self.target.deadlines.is_none() && (1..=self.now_ms).contains(&key.deadline_ms) {
            snapshot.value(&key, &mut |_| Ok(()))?;
            self.target.tally.expired += 1;
            return Ok(());
        }
        let (mut value, mut stop) = (Value::default(), None);
        self.piece.clear();
        let read = snapshot.value(&key, &mut |item| {
            self.item(&mut value, (database, &key.name), item).map_err(|why| {
                stop = Some(why);
                Malformed("the node has stopped")
            })
        });
        let excess = stop.map_or(read.map_err(Failure::Input), |stop| Err(Failure::Node(stop)))?;
        let sent = Sent { kind: value.kind.unwrap_or(Kind::String), database, offset: snapshot.offset, key: key.name };
        let refusal = match excess {
            Some(Excess::Text(len)) if sent.kind == Kind::String && value.kind.is_some() => Some(plan::too_long(Kind::String, len)),
            Some(Excess::Text(len)) => Some(format!("a part of it has {len} bytes, and an import reads {TEXT_BYTES_MAX}")),
            Some(Excess::Pending(count)) => Some(format!("a group has {count} pending entries, and an import reads {PENDING_MAX}")),
            Some(Excess::Json(why)) => Some(format!("its JSON document cannot be read: {why}")),
            Some(Excess::Module(of)) => {
                self.target.lacks_filter |= of.name() == FILTER_TYPE;
                Some(no_module(of))
            }
            None => value.refusal,
        };
        if refusal.is_some() || value.kind.is_none() {
            return Ok(self.drop_value(&sent, refusal)?);
        }
        let deadline_ms = self.target.stored_deadline(database, &sent.key, None, key.deadline_ms);
        let payload = if value.is_text || value.needs_pieces { None } else { snapshot.payload() };
        if !value.is_text && payload.is_none() {
            return Ok(self.publish(&sent, deadline_ms)?);
        }
        if self.target.switches_to(database) {
            self.batch.add(&[b"SELECT", database.to_string().as_bytes()]);
            self.sent.push(None);
        }
        match (payload, deadline_ms) {
            (Some(payload), 0) => self.batch.add(&[b"RESTORE", &sent.key, b"0", &payload, b"REPLACE"]),
            (Some(payload), at_ms) => {
                self.batch.add(&[b"RESTORE", &sent.key, at_ms.to_string().as_bytes(), &payload, b"REPLACE", b"ABSTTL"])
            }
            (None, 0) => self.batch.add(&[b"SET", &sent.key, &self.piece]),
            (None, at_ms) => self.batch.add(&[b"SET", &sent.key, &self.piece, b"PXAT", at_ms.to_string().as_bytes()]),
        }
        self.sent.push(Some(sent));
        if self.batch.bytes.len() >= BATCH_BYTES {
            self.send()?;
            self.go_on()?;
        }
        Ok(())
    }

    /// Adds an item to the piece; a string is put there as it is.
    fn item(&mut self, value: &mut Value, (database, key): (u8, &[u8]), mut item: Item<'_>) -> Result<(), Stop> {
        value.kind = Some(kind_of(&item));
        if value.refusal.is_some() {
            return Ok(());
        }
        // Only DUMP gives a filter in ringkv's form, so no file has one.
        if let Item::Filter(_) = item {
            value.refusal = Some("it is a Bloom filter; `ringkv restore` loads those".to_owned());
            return Ok(());
        }
        if matches!(item, Item::Json(text) if has_long_number(text)) {
            self.target.tally.doubt(database, key, ROUNDED);
        }
        if let Item::String(text) = item {
            self.piece.extend_from_slice(text);
            value.is_text = true;
            return Ok(());
        }
        if let Item::Field { name, deadline_ms, .. } = &mut item {
            let stored_ms = self.target.stored_deadline(database, key, Some(name), *deadline_ms);
            value.needs_pieces |= std::mem::replace(deadline_ms, stored_ms) != stored_ms;
        }
        item.put(&mut self.piece);
        if self.piece.len() >= PIECE_BYTES {
            value.needs_pieces = true;
            value.refusal = self.grow(database)?;
            // The index has deadlines of fields that the node does not have under their key yet. They must not be looked after now.
            if value.kind == Some(Kind::Hash) { self.show()? } else { self.go_on()? }
        }
        Ok(())
    }

    fn grow(&mut self, database: u8) -> Result<Option<String>, Stop> {
        self.drain()?;
        let target = &mut *self.target;
        target.growing_in = database;
        let refusal = target.select(database).and_then(|()| target.temporary.grow(&mut target.link, &self.piece)).map_err(Stop::node)?;
        self.piece.clear();
        Ok(refusal)
    }

    fn publish(&mut self, sent: &Sent, deadline_ms: u64) -> Result<(), Stop> {
        if let Some(why) = self.grow(sent.database)? {
            return self.drop_value(sent, Some(why));
        }
        let target = &mut *self.target;
        let may_have_expired = target.temporary.progress.may_have_expired();
        match target.temporary.publish(&mut target.link, &sent.key, deadline_ms).map_err(Stop::node)? {
            Some(why) if may_have_expired && why.contains("no such key") => target.tally.expired += 1,
            Some(why) => self.name(sent, &why),
            None => target.tally.copied(sent.kind),
        }
        self.go_on()
    }

    /// Without a reason, the value is an empty collection, which Redis drops too.
    fn drop_value(&mut self, sent: &Sent, why: Option<String>) -> Result<(), Stop> {
        if self.target.temporary.is_there {
            let target = &mut *self.target;
            target.select(sent.database).and_then(|()| target.temporary.remove(&mut target.link)).map_err(Stop::node)?;
        }
        if let Some(why) = why {
            self.name(sent, &why);
        }
        Ok(())
    }

    fn name(&mut self, Sent { key, database, offset, .. }: &Sent, why: &str) {
        self.target.tally.leave_out(&format!("{} of database {database} at offset {offset}", show(key)), why);
    }

    /// Shows progress, and fails after a signal.
    fn show(&mut self) -> Result<(), Stop> {
        self.target.tally.show();
        if self.target.signals.count() > 0 {
            self.drain()?;
            return Err(Stop::Fatal("interrupted".to_owned()));
        }
        Ok(())
    }

    fn go_on(&mut self) -> Result<(), Stop> {
        if self.target.should_tend() {
            self.drain()?;
            self.target.tend(0)?;
        }
        self.show()
    }

    fn send(&mut self) -> Result<(), Stop> {
        if self.flying.len() == FLYING_MAX {
            self.receive()?;
        }
        self.target.link.send(&self.batch).map_err(Stop::node)?;
        self.flying.push_back(std::mem::take(&mut self.sent));
        self.batch.bytes.clear();
        self.batch.count = 0;
        self.now_ms = host::wall_ms();
        Ok(())
    }

    /// Reads the answers to the oldest batch.
    fn receive(&mut self) -> Result<(), Stop> {
        let sent = self.flying.pop_front().unwrap_or_default();
        let replies = self.target.link.receive(sent.len()).map_err(Stop::node)?;
        self.target.link.check(&replies).map_err(Stop::node)?;
        for (sent, reply) in sent.iter().zip(replies) {
            match (sent, reply) {
                (Some(sent), Reply::Error(why)) => self.name(sent, &format!("the node refuses it: {}", show(&why))),
                (Some(sent), _) => self.target.tally.copied(sent.kind),
                (None, Reply::Error(why)) => return Err(Stop::Fatal(self.target.link.refused(&why))),
                (None, _) => {}
            }
        }
        Ok(())
    }

    /// Waits until the node has all that was read so far.
    fn drain(&mut self) -> Result<(), Stop> {
        if !self.sent.is_empty() {
            self.send()?;
        }
        while !self.flying.is_empty() {
            self.receive()?;
        }
        Ok(())
    }
}
