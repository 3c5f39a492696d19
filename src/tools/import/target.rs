//! The node that takes in a file or a replication stream: its connection, and the deadlines that are held there.
//!
//! While a server is followed, each batch of commands is applied exactly once: see `marks`.

mod marks;

use super::deadlines::{Deadlines, Place, retimed};
use super::json::{Dialect, OTHER_MEANING};
use super::link::{Link, Server};
use super::masters::Slots;
use super::tally::Tally;
use super::temporary::{PREFIX, Temporary};
use super::{SCAN_KEYS, Signals, check_node, facts, show, streams};
use marks::Marks;
use ringkv_base::limits::{DATABASES, KEY_BYTES_MAX, REDIS_REQUEST_BYTES_MAX, STRING_BYTES_MAX, VALUE_BYTES_MAX};
use ringkv_base::time::{Mono, WallMs};
use ringkv_io::host;
use ringkv_wire::reply::{Batch, Reply};
use ringkv_wire::resp::{Args, RequestReader};
use std::ops::Range;
use std::time::Duration;

/// Deadlines are looked after so often, and so many together.
const TEND_EVERY: Duration = Duration::from_millis(250);
const TENDED_MAX: usize = 2048;
/// The log counts as far behind from this lag on.
const BEHIND_MS: u64 = 2_000;

/// Why an import cannot go on as it was.
#[derive(Debug)]
pub(super) enum Stop {
    /// The connection to the source has broken.
    Source(String),
    /// It is not known what the node has. Only a new copy helps.
    Node(String),
    Fatal(String),
}

impl Stop {
    /// From an error of the node's connection. Some of them do not pass by themselves.
    pub(super) fn node(why: String) -> Stop {
        let is_lasting = ["NOPERM", "NOAUTH", "OOM ", "password", "interrupted"].iter().any(|word| why.contains(word));
        if is_lasting { Stop::Fatal(why) } else { Stop::Node(why) }
    }

    pub(super) fn why(self) -> String {
        let (Stop::Source(why) | Stop::Node(why) | Stop::Fatal(why)) = self;
        why
    }
}

/// One command for the node.
pub(super) struct Change {
    request: Batch,
    /// Where it stands in the file or stream.
    pub offset: Option<u64>,
    /// A JSON document that may differ from the source's if this command fails.
    document: Option<Box<[u8]>>,
}

impl Change {
    pub(super) fn of(words: &[&[u8]]) -> Change {
        let mut request = Batch { bytes: Vec::with_capacity(words.iter().map(|word| word.len() + 12).sum::<usize>() + 8), count: 0 };
        request.add(words);
        Change { request, offset: None, document: None }
    }

    pub(super) fn vouching_for(self, document: &[u8]) -> Change {
        Change { document: Some(document.into()), ..self }
    }

    pub(super) fn bytes(&self) -> usize {
        self.request.bytes.len()
    }
}

/// A command's name and its first argument, which mostly is its key.
pub(super) fn describe(words: Args<'_>, offset: Option<u64>) -> String {
    let head: Vec<String> = words.first(2).iter().map(show).collect();
    format!("{}{}", head.join(" "), offset.map_or(String::new(), |offset| format!(" at offset {offset}")))
}

pub(super) struct Target<'a> {
    pub link: Link,
    server: &'a Server,
    pub tally: &'a mut Tally,
    pub signals: Signals,
    /// The databases that are copied.
    pub databases: Range<u8>,
    takes_all: bool,
    /// The slots of the master that is followed. Other followers write the rest. None: all slots.
    pub slots: Option<Slots>,
    selected: Option<u8>,
    pub temporary: Temporary,
    /// The database in which the temporary key grows.
    pub growing_in: u8,
    /// None: no commands follow the snapshot, so no deadline is held.
    pub deadlines: Option<Deadlines>,
    /// The largest request that the node takes.
    pub request_bytes_max: usize,
    /// A Bloom filter of the source was not copied. An add to its key would create one that lacks items.
    pub lacks_filter: bool,
    /// Of the last snapshot.
    pub dialect: Dialect,
    tended: Mono,
    marks: Marks,
}

impl<'a> Target<'a> {
    pub(super) fn connect(server: &'a Server, only: Option<u8>, signals: &Signals, tally: &'a mut Tally) -> Result<Target<'a>, String> {
        let mut link = Link::connect_to_node(server, signals.after(2)).map_err(|why| format!("the node: {why}"))?;
        let temporary = Temporary::new();
        check_node(&mut link, &temporary.name)?;
        link.bytes_max = KEY_BYTES_MAX;
        Ok(Target {
            request_bytes_max: request_bytes_max(&mut link)?,
            lacks_filter: false,
            dialect: Dialect::Unknown,
            link,
            server,
            tally,
            signals: signals.clone(),
            databases: only.map_or(0..DATABASES, |number| number..number + 1),
            takes_all: only.is_none(),
            slots: None,
            selected: None,
            temporary,
            growing_in: 0,
            deadlines: None,
            tended: host::mono(),
            marks: Marks::new(),
        })
    }

    /// Call it before the first write.
    pub(super) fn keep_to(&mut self, slots: Slots) {
        self.marks.move_into(&slots);
        self.slots = Some(slots);
    }

    /// Whether the key is in the slots of this follower.
    pub(super) fn owns(&self, key: &[u8]) -> bool {
        self.slots.as_ref().is_none_or(|slots| slots.have(key))
    }

    pub(super) fn reconnect(&mut self) -> Result<(), String> {
        self.link.close();
        self.link = Link::connect_to_node(self.server, self.signals.after(2))?;
        self.link.bytes_max = KEY_BYTES_MAX;
        self.selected = None;
        self.marks.watched = None;
        Ok(())
    }

    /// The node's number for a database of the source. None: it is not copied.
    pub(super) fn database(&self, number: u64) -> Option<u8> {
        u8::try_from(number).ok().filter(|number| self.databases.contains(number))
    }

    /// Whether the user has asked for all databases.
    pub(super) fn takes_all(&self) -> bool {
        self.takes_all
    }

    /// Returns true if the caller must send SELECT before its next command.
    pub(super) fn switches_to(&mut self, database: u8) -> bool {
        self.selected.replace(database) != Some(database)
    }

    pub(super) fn select(&mut self, database: u8) -> Result<(), String> {
        if self.switches_to(database) {
            self.marks.watched = None;
            self.link.must(&[b"SELECT", database.to_string().as_bytes()])?;
        }
        Ok(())
    }

    /// Replayed commands give the right result only if the node has nothing else.
    pub(super) fn check_empty(&mut self) -> Result<(), Stop> {
        for database in self.databases.clone() {
            if let Reply::Int(keys @ 1..) = self.select(database).and_then(|()| self.link.must(&[b"DBSIZE"])).map_err(Stop::node)? {
                let why = "replaying commands needs empty databases, and --delete empties them first";
                return Err(Stop::Fatal(format!("the node has {keys} keys in database {database}; {why}")));
            }
        }
        Ok(())
    }

    /// Deletes all keys of the copied databases.
    pub(super) fn empty(&mut self) -> Result<(), Stop> {
        self.forget();
        for database in self.databases.clone() {
            self.select(database).and_then(|()| self.link.must(&[b"FLUSHDB"])).map_err(Stop::node)?;
        }
        Ok(())
    }

    /// The same, but leaves the keys of other followers.
    pub(super) fn empty_own(&mut self) -> Result<(), Stop> {
        let Some(slots) = self.slots.clone() else { return self.empty() };
        let mut batch = Batch::default();
        batch.add(&[b"UNLINK", &self.temporary.name]);
        batch.add(&[b"UNLINK", &self.marks.key]);
        self.forget();
        self.databases.clone().try_for_each(|database| self.ask(database, &batch).and_then(|_| self.delete_slots(database, &slots)))
    }

    fn forget(&mut self) {
        self.marks.clear();
        self.lacks_filter = false;
        self.deadlines.iter_mut().for_each(Deadlines::clear);
        self.temporary = Temporary::new();
    }

    /// Deletes the keys of these slots, except for the import's own.
    pub(super) fn delete_slots(&mut self, database: u8, slots: &Slots) -> Result<(), Stop> {
        let mut cursor = b"0".to_vec();
        while self.signals.count() < 2 {
            let (keys, mut batch) = (self.scan(database, &mut cursor)?, Batch::default());
            for key in keys.iter().filter(|key| slots.have(key) && !key.starts_with(PREFIX.as_bytes())) {
                batch.add(&[b"UNLINK", key]);
                self.deadlines.iter_mut().for_each(|deadlines| deadlines.delete(&Place::of_key(database, key)));
            }
            let replies = self.ask(database, &batch)?;
            if let Some(why) = self.link.refusal(&replies).map_err(Stop::node)? {
                return Err(Stop::Fatal(format!("a key cannot be deleted: {why}")));
            }
            if cursor == b"0" {
                return Ok(());
            }
        }
        Err(Stop::Fatal("interrupted".to_owned()))
    }

    /// The next page of this follower's keys.
    fn scan(&mut self, database: u8, cursor: &mut Vec<u8>) -> Result<Vec<Vec<u8>>, Stop> {
        let keys;
        let mut question = Batch::default();
        question.add(&[b"SCAN", cursor, b"COUNT", SCAN_KEYS]);
        (*cursor, keys) = facts::scanned(self.ask(database, &question)?.remove(0)).map_err(Stop::Fatal)?;
        Ok(facts::names(keys).filter(|key| self.owns(key)).collect())
    }

    /// Sends requests that may be repeated.
    fn ask(&mut self, database: u8, batch: &Batch) -> Result<Vec<Reply>, Stop> {
        loop {
            let replies = self.select(database).and_then(|()| self.link.ask(batch));
            match replies.and_then(|replies| self.link.check(&replies).map(|()| replies)) {
                Ok(replies) => return Ok(replies),
                Err(why) => _ = self.recover(why, None)?,
            }
        }
    }

    /// Runs commands of one database in their order. Those that the node refuses are named and counted.
    pub(super) fn apply(&mut self, database: u8, changes: &[Change]) -> Result<(), Stop> {
        if self.marks.is_on && !changes.is_empty() { self.apply_once(database, changes) } else { self.apply_plainly(database, changes) }
    }

    /// The same without a transaction. After an error it is not known which commands have run.
    pub(super) fn apply_plainly(&mut self, database: u8, changes: &[Change]) -> Result<(), Stop> {
        let mut batch = Batch::default();
        add_all(&mut batch, changes);
        let replies = self.select(database).and_then(|()| self.link.ask(&batch)).map_err(Stop::node)?;
        self.name_refused(database, changes, &replies)
    }

    fn name_refused(&mut self, database: u8, changes: &[Change], replies: &[Reply]) -> Result<(), Stop> {
        self.link.check(replies).map_err(Stop::node)?;
        for (change, reply) in changes.iter().zip(replies) {
            // BF.MADD ends its reply with the error.
            let last = if let Reply::Array(inner) = reply { inner.last() } else { Some(reply) };
            let Some(Reply::Error(why)) = last else { continue };
            // Each master of a cluster deletes the same library.
            if self.slots.is_some() && why == b"ERR Library not found" {
                continue;
            }
            if let Some(key) = &change.document {
                self.tally.doubt(database, key, OTHER_MEANING);
                continue;
            }
            let mut reader = RequestReader::new(2 * self.request_bytes_max);
            reader.feed(&change.request.bytes);
            let what = reader.next_request().ok().flatten().map_or("a command".to_owned(), |words| describe(words, change.offset));
            self.tally.leave_out(&format!("{what} of database {database}"), &format!("the node refuses it: {}", show(why)));
        }
        Ok(())
    }

    /// The deadline that the node is to store for a key, or for one of its fields.
    pub(super) fn stored_deadline(&mut self, database: u8, key: &[u8], field: Option<&[u8]>, at_ms: WallMs) -> WallMs {
        match &mut self.deadlines {
            Some(deadlines) if at_ms != 0 => {
                deadlines.note(Place { field: field.map(Into::into), ..Place::of_key(database, key) }, at_ms, host::wall_ms())
            }
            _ => at_ms,
        }
    }

    /// Fails if the import has stood still for so long that a key has expired on the node. The source may have extended it.
    pub(super) fn check_deadlines(&self) -> Result<(), Stop> {
        if self.marks.is_on && self.deadlines.as_ref().is_some_and(|deadlines| deadlines.has_missed(host::wall_ms())) {
            return Err(Stop::Node("keys have expired on the node while the import stood still".to_owned()));
        }
        Ok(())
    }

    pub(super) fn should_tend(&self) -> bool {
        self.deadlines.is_some() && host::mono().since(self.tended) >= TEND_EVERY
    }

    /// Holds deadlines that come near, and releases those that the log has passed. The node must have all that was noted so far.
    ///
    /// `passed_ms`: the node has all that the source had at this time; 0 if no such time is known.
    pub(super) fn tend(&mut self, passed_ms: WallMs) -> Result<(), Stop> {
        self.check_deadlines()?;
        let now_ms = host::wall_ms();
        let is_behind = passed_ms.saturating_add(BEHIND_MS) < now_ms;
        while let Some(deadlines) = &mut self.deadlines {
            if deadlines.unwatched_ms.is_some_and(|at_ms| is_behind && at_ms < now_ms) {
                self.tally.warn_of_deadlines();
            }
            let due = deadlines.to_hold(now_ms).chain(deadlines.to_release(passed_ms));
            let due: Vec<Place> = due.take(TENDED_MAX).map(|(_, place)| place.clone()).collect();
            if due.is_empty() {
                break;
            }
            self.retime(due, passed_ms)?;
        }
        if !is_behind {
            self.sweep()?;
        }
        self.tended = host::mono();
        Ok(())
    }

    /// Asks the node for these deadlines, and holds or releases them.
    fn retime(&mut self, mut due: Vec<Place>, passed_ms: WallMs) -> Result<(), Stop> {
        due.sort_by_key(|place| place.database);
        for some in due.chunk_by(|one, other| one.database == other.database) {
            let (database, mut questions, mut changes, mut watched) = (some[0].database, Batch::default(), Vec::new(), Vec::new());
            for Place { key, field, .. } in some {
                match field {
                    Some(field) => questions.add(&[b"HPEXPIRETIME", key, b"FIELDS", b"1", field]),
                    None => questions.add(&[b"PEXPIRETIME", key]),
                }
            }
            for (place, reply) in some.iter().zip(self.ask(database, &questions)?) {
                let told = if let Reply::Array(fields) = &reply { fields.first() } else { Some(&reply) };
                let Some(&Reply::Int(stored_ms @ 1..)) = told else { continue };
                let (wanted_ms, is_watched) = retimed(stored_ms as u64, host::wall_ms(), passed_ms);
                let text = wanted_ms.to_string();
                changes.extend((wanted_ms != stored_ms as u64).then(|| match &place.field {
                    Some(field) => Change::of(&[b"HPEXPIREAT", &place.key, text.as_bytes(), b"FIELDS", b"1", field]),
                    None => Change::of(&[b"PEXPIREAT", &place.key, text.as_bytes()]),
                }));
                watched.extend(is_watched.then(|| (place.clone(), wanted_ms)));
            }
            self.apply(database, &changes)?;
            if let Some(deadlines) = &mut self.deadlines {
                some.iter().for_each(|place| deadlines.remove(place));
                watched.into_iter().for_each(|(place, stored_ms)| deadlines.insert(place, stored_ms));
            }
        }
        Ok(())
    }

    /// Scans for a short while for held keys that the index does not have, and releases them.
    fn sweep(&mut self) -> Result<(), Stop> {
        let began = host::mono();
        while let Some((database, mut cursor)) = self.deadlines.as_ref().and_then(|deadlines| deadlines.sweep.clone())
            && host::mono().since(began) < TEND_EVERY / 2
        {
            if self.databases.contains(&database) {
                let keys = self.scan(database, &mut cursor)?.into_iter().map(|key| Place::of_key(database, &key));
                let unknown = keys.filter(|place| !self.deadlines.as_ref().is_some_and(|deadlines| deadlines.has(place)));
                self.retime(unknown.collect(), WallMs::MAX)?;
            }
            if let Some(deadlines) = &mut self.deadlines {
                let database = database + u8::from(cursor == b"0");
                deadlines.sweep = (database < DATABASES).then_some((database, cursor));
            }
        }
        Ok(())
    }

    /// Leaves nothing of the import's own on the node: no held deadline, no temporary key and no mark.
    pub(super) fn finish<T>(&mut self, outcome: Result<T, String>) -> Result<T, String> {
        let cleaned = self.clean(outcome.is_ok()).map_err(Stop::why);
        let is_held = |deadlines: &Deadlines| deadlines.sweep.is_some() || deadlines.to_release(WallMs::MAX).next().is_some();
        let rest = match self.deadlines.as_ref().is_some_and(is_held) {
            true => "; some keys of the node expire far too late, so import again with --delete",
            false => "",
        };
        outcome.and_then(|value| cleaned.map(|()| value)).map_err(|why| why + rest)
    }

    /// `is_in_order`: no request is on its way, and the node has all that was sent.
    fn clean(&mut self, is_in_order: bool) -> Result<(), Stop> {
        if !is_in_order {
            self.marks.is_on = false;
            self.reconnect().map_err(Stop::node)?;
        }
        if self.temporary.is_there {
            self.select(self.growing_in).and_then(|()| self.temporary.remove(&mut self.link)).map_err(Stop::node)?;
        }
        loop {
            self.tend(WallMs::MAX)?;
            if self.deadlines.as_ref().is_none_or(|deadlines| deadlines.sweep.is_none()) {
                return self.remove_marks();
            }
            if self.signals.count() > 1 {
                return Err(Stop::Fatal("interrupted".to_owned()));
            }
        }
    }
}

/// Asks the node for its bound. If it does not tell, the result is what every node takes.
fn request_bytes_max(node: &mut Link) -> Result<usize, String> {
    let told = streams::text(&node.one(&[b"CONFIG", b"GET", b"proto-max-bulk-len"])?, "proto-max-bulk-len");
    let value_bytes = told.and_then(|text| ringkv_command::streams::stream::number(&text)).unwrap_or(0) as usize;
    Ok(value_bytes.clamp(VALUE_BYTES_MAX, STRING_BYTES_MAX) + REDIS_REQUEST_BYTES_MAX - VALUE_BYTES_MAX)
}

fn add_all(batch: &mut Batch, changes: &[Change]) {
    changes.iter().for_each(|change| batch.bytes.extend_from_slice(&change.request.bytes));
    batch.count += changes.len();
}
