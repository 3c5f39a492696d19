//! Applies each batch of a replication stream exactly once, although the connection to the node may break at any moment.
//!
//! Each database that is written to has a *mark*: a hash with the id of this import and the number of batches so far. A batch and its
//! number go into one transaction. So after a break the mark tells whether the batch was applied.
//!
//! The old connection may still deliver its transaction after that. Therefore the mark is watched before a batch is sent, and a new
//! connection changes the mark before it reads it. A late transaction then fails.

use super::{Change, Stop, Target, add_all};
use crate::import::link::find;
use crate::import::masters::Slots;
use ringkv_base::limits::DATABASES;
use ringkv_io::host;
use ringkv_wire::reply::{Batch, Reply};
use std::time::Duration;

const KEY: &str = "ringkv-import:follow";
/// The pause between two attempts to reach the node.
const RETRY_EVERY: Duration = Duration::from_millis(200);
/// A change of the leader also aborts a transaction. So a single command counts as refused only after so many attempts.
const ATTEMPTS: usize = 3;

pub(super) struct Marks {
    /// Whether batches go through the marks. They do from the end of the snapshot on.
    pub is_on: bool,
    pub key: Vec<u8>,
    import: Vec<u8>,
    /// The batches of each database. None: it has no mark.
    batches: [Option<u64>; DATABASES as usize],
    /// The database whose mark the connection watches.
    pub watched: Option<u8>,
}

impl Marks {
    pub(super) fn new() -> Marks {
        Marks {
            is_on: false,
            key: KEY.into(),
            import: format!("{:016x}", host::random_u64()).into_bytes(),
            batches: Default::default(),
            watched: None,
        }
    }

    /// Picks a key in these slots, so that each follower of a cluster has a mark of its own.
    pub(super) fn move_into(&mut self, slots: &Slots) {
        let mut keys = (0..u32::MAX).map(|number| format!("{KEY}:{number}").into_bytes());
        self.key = keys.find(|key| slots.have(key)).expect("a master has a slot, and these names reach every slot");
    }

    fn question(&self) -> [&[u8]; 4] {
        [b"HMGET", &self.key, b"import", b"batches"]
    }

    fn watch(&self, batch: &mut Batch) {
        batch.add(&[b"WATCH", &self.key]);
        batch.add(&self.question());
    }

    pub(super) fn clear(&mut self) {
        (self.is_on, self.batches, self.watched) = (false, Default::default(), None);
    }

    fn marked(&self) -> Vec<u8> {
        (0..DATABASES).filter(|database| self.batches[usize::from(*database)].is_some()).collect()
    }

    /// The number in the answer to `question`. None: there is no mark.
    fn read(&self, reply: Option<&Reply>) -> Result<Option<u64>, Stop> {
        let Some(Reply::Array(fields)) = reply else { return Ok(None) };
        match &fields[..] {
            [Reply::Bulk(import), _] if *import != self.import => Err(Stop::Fatal("another import has taken over the node".to_owned())),
            [Reply::Bulk(_), Reply::Bulk(batches)] => Ok(ringkv_command::streams::stream::number(batches)),
            _ => Ok(None),
        }
    }
}

/// What became of a transaction that the node has answered.
enum Outcome {
    /// The answers to its commands.
    Applied(Vec<Reply>),
    /// The first error.
    Aborted(Reply),
}

impl Target<'_> {
    /// Gives a database its mark, unless it has one. A later check of the mark then notices if the node has lost the database.
    pub(in crate::import) fn mark(&mut self, database: u8) -> Result<(), String> {
        if self.marks.batches[usize::from(database)].is_none() {
            self.select(database)?;
            self.link.must(&[b"HSET", &self.marks.key, b"import", &self.marks.import, b"batches", b"0"])?;
            self.marks.batches[usize::from(database)] = Some(0);
            self.marks.watched = None;
        }
        Ok(())
    }

    /// From now on a broken connection is mended, and `apply` runs each command exactly once.
    pub(in crate::import) fn begin_following(&mut self) {
        self.marks.is_on = true;
    }

    /// Runs a command that no transaction can hold. It may delete or move marks, so they are written again.
    pub(in crate::import) fn apply_alone(&mut self, database: u8, change: Change, also_marked: &[u8]) -> Result<(), Stop> {
        if !self.marks.is_on {
            return self.apply_plainly(database, &[change]);
        }
        // This mends a connection that has broken while it was idle.
        let mut ping = Batch::default();
        ping.add(&[b"PING"]);
        self.ask(database, &ping)?;
        self.apply_plainly(database, &[change])?;
        for database in self.marks.marked().iter().chain(also_marked) {
            if !also_marked.is_empty() {
                self.marks.batches[usize::from(*database)] = None;
            }
            self.mark(*database).map_err(Stop::node)?;
        }
        Ok(())
    }

    pub(super) fn remove_marks(&mut self) -> Result<(), Stop> {
        let (mut read, mut remove) = (Batch::default(), Batch::default());
        read.add(&self.marks.question());
        remove.add(&[b"UNLINK", &self.marks.key]);
        for database in self.marks.marked() {
            let replies = self.ask(database, &read)?;
            self.marks.read(replies.first())?;
            self.marks.batches[usize::from(database)] = None;
            self.ask(database, &remove)?;
        }
        Ok(())
    }

    pub(super) fn apply_once(&mut self, database: u8, changes: &[Change]) -> Result<(), Stop> {
        let mut aborts = 0;
        loop {
            match self.transact(database, changes) {
                Ok(Outcome::Applied(replies)) => return self.name_refused(database, changes, &replies),
                Ok(Outcome::Aborted(_)) if changes.len() > 1 => {
                    // The node refuses one command, or the size of the whole.
                    let (first, second) = changes.split_at(changes.len() / 2);
                    return self.apply_once(database, first).and_then(|()| self.apply_once(database, second));
                }
                Ok(Outcome::Aborted(error)) if aborts + 1 == ATTEMPTS => return self.name_refused(database, changes, &[error]),
                Ok(Outcome::Aborted(_)) => aborts += 1,
                Err(why) => {
                    if self.recover(why, Some(database))? {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// After an error it is not known whether the transaction was applied.
    fn transact(&mut self, database: u8, changes: &[Change]) -> Result<Outcome, String> {
        const CHANGED: &str = "the import's own key has changed";
        self.mark(database)?;
        let before = self.marks.batches[usize::from(database)];
        if self.marks.watched != Some(database) {
            let mut batch = Batch::default();
            if self.switches_to(database) {
                batch.add(&[b"SELECT", database.to_string().as_bytes()]);
            }
            batch.add(&[b"UNWATCH"]);
            self.marks.watch(&mut batch);
            let replies = self.link.ask(&batch)?;
            self.link.check(&replies)?;
            if self.marks.read(replies.last()).ok() != Some(before) {
                return Err(CHANGED.to_owned());
            }
        }
        let (mut batch, after) = (Batch::default(), before.unwrap_or(0) + 1);
        batch.add(&[b"MULTI"]);
        add_all(&mut batch, changes);
        batch.add(&[b"HSET", &self.marks.key, b"batches", after.to_string().as_bytes()]);
        batch.add(&[b"EXEC"]);
        self.marks.watch(&mut batch);
        let mut replies = self.link.ask(&batch)?;
        self.link.check(&replies)?;
        self.marks.watched = Some(database);
        let found = self.marks.read(replies.last()).ok().flatten();
        let first_error = replies.iter().find(|reply| matches!(reply, Reply::Error(_))).cloned();
        match (replies.swap_remove(changes.len() + 2), first_error) {
            (Reply::Array(replies), _) if found == Some(after) => {
                self.marks.batches[usize::from(database)] = found;
                Ok(Outcome::Applied(replies))
            }
            _ if found != before => Err(CHANGED.to_owned()),
            (Reply::Error(why), _) if find(&why, b"because of: ") => Err(self.link.refused(&why)),
            (Reply::Array(mut replies), _) if !replies.is_empty() => Ok(Outcome::Aborted(replies.swap_remove(0))),
            (_, Some(error)) => Ok(Outcome::Aborted(error)),
            (_, None) => Err("a transaction was dropped, as happens when the leader changes".to_owned()),
        }
    }

    /// Connects again after an error, and checks all marks. Returns whether the transaction that was on its way to `sent_to` was applied.
    pub(super) fn recover(&mut self, mut why: String, sent_to: Option<u8>) -> Result<bool, Stop> {
        if !self.marks.is_on {
            return Err(Stop::node(why));
        }
        let broken = host::mono();
        loop {
            why = match Stop::node(why) {
                Stop::Node(why) => why,
                fatal => return Err(fatal),
            };
            self.tally.trouble(&format!("the node: {why}; trying again"));
            host::sleep(RETRY_EVERY);
            match self.read_marks() {
                Ok(marks) => return self.compare_marks(marks, sent_to),
                // A signal does not wait long for the node.
                Err(why) if self.signals.count() > 0 && host::mono().since(broken) > 25 * RETRY_EVERY => return Err(Stop::Fatal(why)),
                Err(again) => why = again,
            }
        }
    }

    fn read_marks(&mut self) -> Result<Vec<(u8, Option<Reply>)>, String> {
        self.reconnect()?;
        let (mut batch, mut marks) = (Batch::default(), Vec::new());
        batch.add(&[b"HINCRBY", &self.marks.key, b"connections", b"1"]);
        batch.add(&self.marks.question());
        for database in self.marks.marked() {
            self.select(database)?;
            let mut replies = self.link.ask(&batch)?;
            self.link.check(&replies)?;
            marks.push((database, replies.pop()));
        }
        Ok(marks)
    }

    fn compare_marks(&mut self, marks: Vec<(u8, Option<Reply>)>, sent_to: Option<u8>) -> Result<bool, Stop> {
        let mut was_applied = false;
        for (database, reply) in marks {
            let (found, known) = (self.marks.read(reply.as_ref())?, &mut self.marks.batches[usize::from(database)]);
            if sent_to == Some(database) && found == known.map(|batches| batches + 1) {
                (*known, was_applied) = (found, true);
            } else if found != *known {
                return Err(Stop::Node(format!("database {database} of the node has lost writes, or was emptied")));
            }
        }
        self.check_deadlines()?;
        self.tally.recovered();
        self.tally.say("the node answers again");
        Ok(was_applied)
    }
}
