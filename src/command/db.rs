//! What a command sees of its database, and what it writes there.
//!
//! A command looks at keys, and may find that one is only on disk: then it stops (`CommandError::Retry`) and runs again from its start once the
//! key was loaded. Nothing has happened until then, since writes are only gathered here (`Writes`) and stored at once when the command, or
//! the whole transaction, is through. Later commands of a transaction see what earlier ones wrote. A command finds a client's mistakes
//! before its first write. If it runs into a bound after that, nothing of its transaction or script is stored (`Db::run`).

use super::collection::roots_of;
use super::members::due_of;
use super::nodes::{Subtrees, remains_key};
use super::quota::Quota;
use super::rank_indexes::RankIndexes;
use super::table::{Command, Server};
pub use super::writes::{New, Write, Writes};
use ringkv_base::limits::KEY_BYTES_MAX;
use ringkv_base::prng::Prng;
use ringkv_base::record::CollectionType;
use ringkv_base::time::WallMs;
use ringkv_wire::resp::{Answer, Args, OwnedArgs};
use std::borrow::Cow;
use std::cell::RefMut;
use std::ops::Range;

/// What a command may do in its first slice, in lookups: some milliseconds. One that needs more begins anew as a long command.
pub const FIRST_SLICE: u32 = 4096;

/// Why a command did not finish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandError {
    /// It needs data from disk or more time, and has changed nothing. The keyspace has noted which, and runs it again.
    Retry,
    /// The error reply for the client, in the words of Redis.
    Reply(Cow<'static, str>),
}

impl From<&'static str> for CommandError {
    fn from(text: &'static str) -> CommandError {
        CommandError::Reply(text.into())
    }
}

impl From<String> for CommandError {
    fn from(text: String) -> CommandError {
        CommandError::Reply(text.into())
    }
}

pub type Done = Result<(), CommandError>;

pub const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";
pub const SYNTAX: &str = "ERR syntax error";
pub const NOT_INTEGER: &str = "ERR value is not an integer or out of range";
pub(crate) const NOT_FLOAT: &str = "ERR value is not a valid float";
pub const NOT_FOR_SCRIPTS: &str = "ERR This Redis command is not allowed from script";
pub(crate) const NO_SUCH_KEY: &str = "ERR no such key";
pub const TOO_MUCH: &str = "ERR the command or transaction writes more than this node can take at once";
const SHOWN_ONCE: &str = "a value is shown once";
const DAMAGED: &str = "ERR what is stored under that key cannot be read";

/// The sort of thing that a key names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Space {
    /// Keys of clients.
    Keys,
    /// Parts of large collections, each under a number.
    Nodes,
    /// Large collections that nothing names any more, and whose parts are still to be removed.
    Remains,
    /// Hashes with fields that expire, each under its earliest deadline (8 bytes, the highest first) and its name.
    Times,
    /// Large collections that expire, each under its deadline (8 bytes, the highest first) and its name, with its highest nodes.
    Ends,
    /// Changes of nodes that are not stored whole yet: see `shard/keyspace/changes.rs`.
    Changes,
    /// Libraries of functions, each under its name. Only database 0 has some.
    Functions,
    /// Not stored: keys in the order of their places, each page under its first place and its length.
    Pages,
    /// Not stored: orders of sorted sets in memory, each under the set's key.
    Ranks,
}

/// A key among all of a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    pub key: Vec<u8>,
    /// None: a string.
    pub collection: Option<CollectionType>,
    /// 0: never.
    pub deadline_ms: WallMs,
}

/// Some keys, and the place where the next ones begin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    pub keys: Vec<Listed>,
    pub next: Option<u64>,
}

/// A value as it is stored. Its parts are whole words: copies of odd bytes from one closure to the next stall the processor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub enum Content<'a> {
    String(&'a [u8]),
    Collection { bytes: &'a [u8], of: CollectionType },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stored<'a> {
    pub content: Content<'a>,
    /// 0: never.
    pub deadline_ms: WallMs,
}

/// Where the keys of a database lie.
pub trait Keyspace {
    /// Shows what is stored under a key, whether its deadline has passed or not.
    ///
    /// # Errors
    /// `Missing`.
    fn look(&mut self, space: Space, key: &[u8], show: &mut dyn FnMut(Option<Stored<'_>>)) -> Done;

    /// The same for a node of a collection.
    ///
    /// # Errors
    /// `Missing`.
    fn node(&mut self, id: u64, show: &mut dyn FnMut(Option<&[u8]>)) -> Done {
        self.look(Space::Nodes, &id.to_be_bytes(), &mut |stored| match stored {
            Some(Stored { content: Content::String(bytes), .. }) => show(Some(bytes)),
            _ => show(None),
        })
    }

    /// Begins to load nodes that are looked at next.
    fn prefetch_nodes(&self, _ids: &[u64]) {}

    /// Shows a collection that is kept in memory apart. This is no use of its key, and no answer may depend on it.
    fn peek_head(&self, _key: &[u8], _show: &mut dyn FnMut(CollectionType, &[u8])) {}

    /// Changes a node where it lies in memory: `new` takes the place of some bytes. That is undone if the command does not come to its
    /// end. False: it is to be written whole.
    fn edit_node(&mut self, _id: u64, _place: Range<usize>, _new: &[u8]) -> bool {
        false
    }

    /// Shows what a key holds, if it is a collection that is kept in memory apart. False: it is not, and `look` knows.
    ///
    /// # Errors
    /// `Missing`.
    fn look_at_head(&mut self, _key: &[u8], _show: &mut dyn FnMut(Stored<'_>)) -> Result<bool, CommandError> {
        Ok(false)
    }

    /// As `look`, for a key that probably has a collection.
    ///
    /// # Errors
    /// `Missing`.
    fn look_at_collection(&mut self, key: &[u8], show: &mut dyn FnMut(Option<Stored<'_>>)) -> Done {
        if self.look_at_head(key, &mut |stored| show(Some(stored)))? { Ok(()) } else { self.look(Space::Keys, key, show) }
    }

    /// Changes what a key holds where it lies in memory, as `edit_node`.
    fn edit_head(&mut self, _key: &[u8], _new: &Stored<'_>) -> bool {
        false
    }

    /// The same for some bytes of it: each of these places gets others. The last place comes first.
    fn edit_head_at(&mut self, _key: &[u8], _changes: &[(Range<usize>, &[u8])]) -> bool {
        false
    }

    /// Hashes of a few KiB stay in their key's own cell. That pays where those in use are kept in memory and changed in place.
    fn has_wide_hashes(&self) -> bool {
        false
    }

    /// A number that no node had before.
    fn new_id(&mut self) -> u64;

    /// Whether `store_ahead` can be used.
    fn can_store_ahead(&self) -> bool {
        false
    }

    /// Stores new nodes at once, ahead of the command's writes: see `tree::build`.
    ///
    /// # Errors
    /// As `pause`.
    fn store_ahead(&mut self, _subtrees: Subtrees) -> Done {
        Err(TOO_MUCH.into())
    }

    /// How many clients would hear a message.
    fn listeners(&self, _channel: &[u8], _is_sharded: bool) -> usize {
        0
    }

    /// There may be collections that have nodes.
    fn has_nodes(&self) -> bool;

    /// There may be hashes with fields that expire.
    fn has_times(&self) -> bool;

    /// Loads what `look` has missed, where a command can wait in place.
    ///
    /// # Errors
    /// `Missing`: it has to begin anew.
    fn load(&mut self) -> Done {
        Err(CommandError::Retry)
    }

    /// A slice of a command's work is over. Gives what it may do in the next one.
    ///
    /// # Errors
    /// `Missing`: it has to begin anew, as a long command. An error: somebody ended it.
    fn pause(&mut self) -> Result<u32, CommandError> {
        Ok(u32::MAX)
    }

    /// Where the keys are noted that a script reads: whoever keeps copies of them is told of changes.
    fn reads(&self) -> Option<RefMut<'_, Vec<Vec<u8>>>> {
        None
    }

    /// When a key was last used, or how often.
    fn use_of(&self, _key: &[u8]) -> Option<Use> {
        None
    }

    /// Whether what the command looks at counts as used.
    fn set_silent(&mut self, _is_silent: bool) {}

    /// Up to where collections count as small.
    fn compact(&self) -> Compact {
        Compact::default()
    }

    /// About so many keys from a place on.
    ///
    /// # Errors
    /// `Missing`.
    fn page(&mut self, _from: u64, _limit: usize) -> Result<Page, CommandError> {
        Ok(Page::default())
    }

    /// The database has reached its limit, and no key may go.
    fn is_full(&self) -> bool {
        false
    }

    /// Notes what has to be loaded.
    fn want(&mut self, _space: Space, _key: Vec<u8>) {}

    /// It goes on over several turns, and others see meanwhile what was there before.
    fn is_long(&self) -> bool {
        false
    }

    /// The orders of sorted sets in memory, and by which number they know this database.
    fn rank_indexes(&self) -> Option<(RefMut<'_, RankIndexes>, u8)> {
        None
    }

    /// What this record of the log has changed was seen.
    ///
    /// # Errors
    /// `Missing`.
    fn saw_change(&mut self, _seq: u64) -> Done {
        Ok(())
    }

    /// A script has something to say to whoever runs the node.
    fn log(&mut self, _line: &str) {}

    /// Answers what a script asks the server.
    ///
    /// # Errors
    /// A script may not ask that.
    fn ask(&mut self, _what: Server, _args: Args<'_>, _answer: &mut Answer<'_>) -> Done {
        Err(NOT_FOR_SCRIPTS.into())
    }
}

/// How a key was used. Which of the two is known depends on `maxmemory-policy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Use {
    IdleMs(u64),
    Frequency(u8),
}

/// Up to where Redis keeps collections in a short form, which OBJECT ENCODING tells. Elements, and bytes of each.
#[derive(Clone, Copy, Debug)]
pub struct Compact {
    pub hash: (u64, usize),
    pub set: (u64, usize),
    pub sorted_set: (u64, usize),
    /// Sets of nothing but whole numbers.
    pub numbers: u64,
    /// Elements, or -1 to -5: 4 KiB to 64 KiB in all.
    pub list: i64,
}

impl Default for Compact {
    fn default() -> Compact {
        Compact { hash: (512, 64), set: (128, 64), sorted_set: (128, 64), numbers: 512, list: -2 }
    }
}

/// A class of events that clients may want to hear of, as `notify-keyspace-events` names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    Generic = b'g' as isize,
    String = b'$' as isize,
    List = b'l' as isize,
    Set = b's' as isize,
    Hash = b'h' as isize,
    SortedSet = b'z' as isize,
    Stream = b't' as isize,
    Expired = b'x' as isize,
    Evicted = b'e' as isize,
    /// A key was made; this is not one of those that `A` stands for.
    New = b'n' as isize,
    /// A read found no key; the same.
    Miss = b'm' as isize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub class: Class,
    pub name: &'static str,
    pub key: Vec<u8>,
}

/// See the head of this file.
pub struct Db<'a> {
    /// Of the script that runs. None: it may do everything.
    pub gate: Option<super::table::Gate>,
    pub(super) keys: &'a mut dyn Keyspace,
    pub(super) writes: &'a mut Writes,
    pub random: &'a mut Prng,
    /// The same for the whole command, however often it begins anew.
    pub(crate) now_ms: WallMs,
}

pub(super) fn live(stored: Option<Stored<'_>>, now_ms: WallMs) -> Option<Stored<'_>> {
    stored.filter(|stored| stored.deadline_ms == 0 || stored.deadline_ms > now_ms)
}

fn bytes_of(stored: Option<Stored<'_>>) -> usize {
    stored.map_or(0, |Stored { content: Content::String(bytes) | Content::Collection { bytes, .. }, .. }| bytes.len())
}

impl<'a> Db<'a> {
    pub fn new(keys: &'a mut dyn Keyspace, writes: &'a mut Writes, random: &'a mut Prng, now_ms: WallMs) -> Db<'a> {
        Db { gate: None, keys, writes, random, now_ms }
    }

    /// Runs one command of a transaction or script. If it fails after it has written, its collection may be half changed. Then nothing of
    /// the transaction or script is stored.
    ///
    /// # Errors
    /// Of the command.
    #[inline]
    pub fn run(&mut self, command: Command, args: Args<'_>, out: &mut Answer<'_>) -> Done {
        let revision = self.writes.revision;
        let done = command(self, args, out);
        if matches!(done, Err(CommandError::Reply(_))) && self.writes.revision != revision {
            self.writes.abort();
        }
        done
    }

    /// Memory for an answer, or for elements that a command gathers.
    pub(crate) fn quota(&self) -> Quota {
        Quota::new(self.writes.quota_bytes)
    }

    /// Shows what a key holds now.
    ///
    /// # Errors
    /// `Missing`, and a key that is too long.
    pub(crate) fn look<R>(&mut self, key: &[u8], show: impl FnOnce(Option<Stored<'_>>) -> R) -> Result<R, CommandError> {
        let now_ms = self.now_ms;
        self.look_at_all(key, |stored| show(stored.filter(|stored| !has_gone(stored, now_ms))))
    }

    /// The same, and a hash whose fields have all expired is shown, too: its parts may still be there.
    pub(super) fn look_at_all<R>(&mut self, key: &[u8], show: impl FnOnce(Option<Stored<'_>>) -> R) -> Result<R, CommandError> {
        check_key(key)?;
        self.work(1)?;
        self.look_in(Space::Keys, key, show)
    }

    pub(super) fn look_in<R>(&mut self, space: Space, key: &[u8], show: impl FnOnce(Option<Stored<'_>>) -> R) -> Result<R, CommandError> {
        let mut show = Some(show);
        loop {
            match self.try_look(space, key, &mut show) {
                Err(CommandError::Retry) if show.is_some() => self.load()?,
                other => return other,
            }
        }
    }

    /// The same, and what is missing is not loaded yet. Then `show` is still there.
    fn try_look<R>(
        &mut self,
        space: Space,
        key: &[u8],
        show: &mut Option<impl FnOnce(Option<Stored<'_>>) -> R>,
    ) -> Result<R, CommandError> {
        let (now_ms, mut deadline_ms) = (self.now_ms, None);
        match self.writes.find(space, key) {
            Some(Write { new: New::Deadline, deadline_ms: later, .. }) => deadline_ms = Some(*later),
            Some(Write { new: New::Parts, .. }) => {}
            Some(write) => {
                let show = show.take().expect(SHOWN_ONCE);
                let (bytes, given) = (bytes_of(write.stored()), show(live(write.stored(), now_ms)));
                self.writes.pay_for(key.len() + bytes);
                return Ok(given);
            }
            None => {}
        }
        let (mut given, mut bytes) = (None, 0);
        self.keys.look(space, key, &mut |stored| {
            bytes = bytes_of(stored);
            let stored = stored.map(|stored| Stored { deadline_ms: deadline_ms.unwrap_or(stored.deadline_ms), ..stored });
            given = show.take().map(|show| show(live(stored, now_ms)));
        })?;
        self.writes.pay_for(key.len() + bytes);
        Ok(given.expect(SHOWN_ONCE))
    }

    /// When a key was last used, or how often.
    pub(crate) fn use_of(&self, key: &[u8]) -> Option<Use> {
        self.keys.use_of(key)
    }

    /// What the command looks at from now on does not count as used, or does again.
    pub fn set_silent(&mut self, is_silent: bool) {
        self.keys.set_silent(is_silent);
    }

    /// Up to where collections count as small.
    pub(crate) fn compact(&self) -> Compact {
        self.keys.compact()
    }

    /// Asks for keys that the command will look at, so that they are loaded together.
    ///
    /// # Errors
    /// `Missing`, once all were asked for.
    pub(crate) fn want<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) -> Done {
        let mut is_missing = false;
        for key in keys {
            self.work(1)?;
            check_key(key)?;
            match self.try_look(Space::Keys, key, &mut Some(|_: Option<Stored<'_>>| ())) {
                Err(CommandError::Retry) => is_missing = true,
                other => other?,
            }
        }
        if is_missing { self.load() } else { Ok(()) }
    }

    /// Counts work as so many lookups. Whoever goes through much without looking at keys calls this, so that others are served meanwhile.
    ///
    /// # Errors
    /// `Missing`: the command has to begin anew, as a long one. An error: somebody ended it, or it writes too much.
    pub fn work(&mut self, cost: u32) -> Done {
        if self.writes.memory > self.writes.memory_max {
            return Err(TOO_MUCH.into());
        }
        match self.writes.left.checked_sub(cost) {
            Some(left) => self.writes.left = left,
            None => self.pause()?,
        }
        Ok(())
    }

    /// Lets others work first.
    ///
    /// # Errors
    /// As `work`.
    pub fn pause(&mut self) -> Done {
        self.writes.nodes.forget_leaves();
        self.writes.left = self.keys.pause()?;
        Ok(())
    }

    /// Loads what `node_here` has missed.
    ///
    /// # Errors
    /// `Missing`: the command has to begin anew.
    pub fn load(&mut self) -> Done {
        self.writes.nodes.forget_leaves();
        self.keys.load()
    }

    pub fn exists(&mut self, key: &[u8]) -> Result<bool, CommandError> {
        self.look(key, |stored| stored.is_some())
    }

    /// When a key expires (0: never); none where there is none.
    pub(crate) fn deadline(&mut self, key: &[u8]) -> Result<Option<WallMs>, CommandError> {
        self.look(key, |stored| stored.map(|stored| stored.deadline_ms))
    }

    /// A string, and when it expires.
    ///
    /// # Errors
    /// The key holds something else.
    pub(crate) fn string(&mut self, key: &[u8]) -> Result<Option<(Vec<u8>, WallMs)>, CommandError> {
        self.look(key, |stored| match stored {
            None => Ok(None),
            Some(Stored { content: Content::String(bytes), deadline_ms }) => Ok(Some((bytes.to_vec(), deadline_ms))),
            Some(_) => Err(WRONG_TYPE.into()),
        })?
    }

    /// A collection's bytes, and when it expires.
    ///
    /// # Errors
    /// The key holds something else.
    pub(crate) fn collection(&mut self, key: &[u8], wanted: CollectionType) -> Result<Option<(Vec<u8>, WallMs)>, CommandError> {
        self.see_collection(key, wanted, |bytes, deadline_ms| (bytes.to_vec(), deadline_ms))
    }

    /// Shows the same where it lies.
    ///
    /// # Errors
    /// As `collection`.
    pub(crate) fn see_collection<R>(
        &mut self,
        key: &[u8],
        wanted: CollectionType,
        mut see: impl FnMut(&[u8], WallMs) -> R,
    ) -> Result<Option<R>, CommandError> {
        let now_ms = self.now_ms;
        let mut show = |stored: Option<Stored<'_>>| match stored {
            None => Ok(None),
            Some(Stored { content: Content::Collection { of, bytes }, deadline_ms }) if of == wanted => Ok(Some(see(bytes, deadline_ms))),
            Some(stored) => Err(has_gone(&stored, now_ms)),
        };
        let mut found = None;
        if self.writes.leaves_value(key) {
            check_key(key)?;
            self.work(1)?;
            while let Err(stop) = self.keys.look_at_collection(key, &mut |stored| found = Some(show(live(stored, now_ms)))) {
                if stop != CommandError::Retry || found.is_some() {
                    return Err(stop);
                }
                self.load()?;
            }
        }
        let found = match found {
            Some(found) => found,
            None => self.look_at_all(key, show)?,
        };
        match found {
            Ok(found) => Ok(found),
            Err(false) => Err(WRONG_TYPE.into()),
            Err(true) => {
                self.let_go(key)?;
                self.forget(key);
                Ok(None)
            }
        }
    }

    /// Shows what a key holds, if that is kept in memory apart or was just written. What `show` makes of it comes with the deadline.
    pub(super) fn see_head<R>(
        &mut self,
        key: &[u8],
        wanted: CollectionType,
        show: impl Fn(&[u8]) -> Result<Option<R>, CommandError>,
    ) -> Result<Option<(R, WallMs)>, CommandError> {
        self.work(1)?;
        let (mut found, now_ms) = (Ok(None), self.now_ms);
        let mut see = |stored: Stored<'_>| {
            if let Some(Stored { content: Content::Collection { of, bytes }, deadline_ms }) = live(Some(stored), now_ms)
                && of == wanted
            {
                found = show(bytes).map(|shown| Some((shown?, deadline_ms)));
            }
        };
        match self.writes.find(Space::Keys, key).filter(|write| write.new != New::Parts) {
            Some(write) => write.stored().into_iter().for_each(see),
            None => _ = self.keys.look_at_head(key, &mut see)?,
        }
        found
    }

    /// What was there is replaced, whatever it was.
    pub fn set_string(&mut self, key: &[u8], value: Vec<u8>, deadline_ms: WallMs) -> Done {
        self.look_for_new(key)?;
        self.let_go(key)?;
        self.write(Space::Keys, key, New::String(value), deadline_ms);
        Ok(())
    }

    /// The same for a string that `change` makes of the one that is there. Its deadline stays.
    ///
    /// # Errors
    /// The key holds something else; what `change` gives.
    pub(crate) fn change_string(&mut self, key: &[u8], change: impl FnOnce(Option<&[u8]>) -> Result<Vec<u8>, CommandError>) -> Done {
        let (now_ms, mut has_parts) = (self.now_ms, false);
        let (value, deadline_ms) = self.look_at_all(key, |stored| match stored {
            Some(Stored { content: Content::String(had), deadline_ms }) => Ok((change(Some(had))?, deadline_ms)),
            Some(stored) if !has_gone(&stored, now_ms) => Err(CommandError::from(WRONG_TYPE)),
            gone => {
                has_parts = gone.is_some();
                Ok((change(None)?, 0))
            }
        })??;
        if has_parts {
            self.let_go(key)?;
        }
        self.write(Space::Keys, key, New::String(value), deadline_ms);
        Ok(())
    }

    /// As `set_string` for a collection that was made anew, or moved here.
    pub(crate) fn set_collection(&mut self, key: &[u8], of: CollectionType, bytes: Vec<u8>, deadline_ms: WallMs) -> Done {
        self.look_for_new(key)?;
        self.let_go(key)?;
        self.list_times(key, 0, due_of(of, &bytes).1);
        if deadline_ms != 0 {
            self.list_end(key, deadline_ms, &roots_of(of, &bytes)?);
        }
        self.write(Space::Keys, key, New::Collection(of, bytes), deadline_ms);
        Ok(())
    }

    /// A collection as it is after a change of its own.
    ///
    /// # Errors
    /// `Missing`.
    pub(crate) fn save(&mut self, key: &[u8], of: CollectionType, bytes: Vec<u8>, deadline_ms: WallMs) -> Done {
        if deadline_ms != 0 && self.may_have_nodes() {
            let roots = roots_of(of, &bytes)?;
            if !roots.is_empty() && self.roots(key)?.0 != roots {
                self.list_end(key, deadline_ms, &roots);
            }
        }
        let new = Stored { content: Content::Collection { of, bytes: &bytes }, deadline_ms };
        if self.writes.leaves_value(key) && self.keys.edit_head(key, &new) {
            self.writes.edits += 1;
            self.save_parts(key, deadline_ms);
        } else {
            self.write(Space::Keys, key, New::Collection(of, bytes), deadline_ms);
        }
        Ok(())
    }

    /// Changes what a key holds where it lies: in memory (`Keyspace::edit_head_at`), or among the writes. False: it is to be written whole.
    pub(super) fn edit_head(&mut self, key: &[u8], changes: &[(Range<usize>, &[u8])], deadline_ms: WallMs) -> bool {
        debug_assert!(changes.is_sorted_by(|(one, _), (next, _)| next.end <= one.start), "changes run backwards and do not overlap");
        if !self.writes.leaves_value(key) {
            return self.writes.edit_collection(key, changes);
        }
        let is_done = self.keys.edit_head_at(key, changes);
        if is_done {
            self.writes.edits += 1;
            self.writes.bytes += changes.iter().map(|(_, new)| new.len()).sum::<usize>();
            self.save_parts(key, deadline_ms);
        }
        is_done
    }

    /// The same where only nodes have changed: what the key's own cell says is as it was.
    pub(crate) fn save_parts(&mut self, key: &[u8], deadline_ms: WallMs) {
        self.write(Space::Keys, key, New::Parts, deadline_ms);
    }

    /// The value stays.
    ///
    /// # Errors
    /// `Missing`.
    pub fn set_deadline(&mut self, key: &[u8], deadline_ms: WallMs) -> Done {
        if self.may_have_nodes() {
            let (roots, had_ms) = self.roots(key)?;
            self.unlist_end(key, had_ms, &roots);
            self.list_end(key, deadline_ms, &roots);
        }
        self.write(Space::Keys, key, New::Deadline, deadline_ms);
        Ok(())
    }

    /// Whether there was something.
    pub fn remove(&mut self, key: &[u8]) -> Result<bool, CommandError> {
        let is_there = self.exists(key)?;
        if is_there {
            self.let_go(key)?;
            self.forget(key);
        }
        Ok(is_there)
    }

    /// The key goes, and the parts of its collection stay: they have gone elsewhere, or there are none.
    pub(crate) fn forget(&mut self, key: &[u8]) {
        self.write(Space::Keys, key, New::Absent, 0);
    }

    /// The parts of what a key holds now are to be removed later.
    fn let_go(&mut self, key: &[u8]) -> Done {
        check_key(key)?;
        if !self.keys.has_times() && !self.may_have_nodes() {
            return Ok(());
        }
        let (roots, due_ms, deadline_ms) = self.look_at_all(key, |stored| match stored {
            Some(Stored { content: Content::Collection { of, bytes }, deadline_ms }) => {
                Ok::<_, CommandError>((roots_of(of, bytes)?, due_of(of, bytes).1, deadline_ms))
            }
            _ => Ok((Vec::new(), 0, 0)),
        })??;
        self.unlist_end(key, deadline_ms, &roots);
        for (id, height) in roots {
            self.drop_tree(id, height);
        }
        self.list_times(key, due_ms, 0);
        Ok(())
    }

    /// Some collection may be large, also one that this command has written.
    pub(super) fn may_have_nodes(&self) -> bool {
        self.writes.has_parts || self.keys.has_nodes()
    }

    /// The first field of a hash expires at another time now (0: never), by which the background finds it.
    pub(crate) fn list_times(&mut self, key: &[u8], had_ms: WallMs, now_ms: WallMs) {
        let row = |at_ms: WallMs| [&at_ms.to_be_bytes()[..], key].concat();
        if had_ms != now_ms && had_ms != 0 {
            self.write(Space::Times, &row(had_ms), New::Absent, 0);
        }
        if had_ms != now_ms && now_ms != 0 {
            self.write(Space::Times, &row(now_ms), New::String(Vec::new()), 0);
        }
    }

    /// The nodes from this one down are removed later, in the background.
    pub(crate) fn drop_tree(&mut self, id: u64, height: u8) {
        self.write(Space::Remains, &remains_key(id, height), New::String(Vec::new()), 0);
    }

    /// Nodes that were stored ahead are part of a collection now, and are not removed.
    pub(super) fn keep_tree(&mut self, id: u64, height: u8) {
        self.write(Space::Remains, &remains_key(id, height), New::Absent, 0);
    }

    /// Loads a key that is written without having been read, if somebody wants to hear of new ones.
    fn look_for_new(&mut self, key: &[u8]) -> Done {
        if self.writes.wants_new { self.exists(key).map(drop) } else { Ok(()) }
    }

    pub(super) fn write(&mut self, space: Space, key: &[u8], new: New, deadline_ms: WallMs) {
        let is_value = space == Space::Keys && matches!(new, New::String(_) | New::Collection(..));
        if self.writes.wants_new && is_value && self.exists(key) == Ok(false) {
            self.event(Class::New, "new", key);
        }
        self.writes.put(Write { space, key: key.to_vec(), new, deadline_ms });
    }

    /// A script runs a command that reads these keys, `key_places` of `args`.
    pub fn note_reads(&mut self, key_places: impl FnOnce() -> Vec<usize>, args: Args<'_>) {
        if let Some(mut reads) = self.keys.reads() {
            reads.extend(key_places().into_iter().map(|at| args[at].to_vec()));
        }
    }

    /// About so many keys from a place on, without those that the command has written.
    ///
    /// # Errors
    /// `Missing`.
    pub(crate) fn page(&mut self, from: u64, limit: usize) -> Result<Page, CommandError> {
        let (mut page, now_ms) = (self.keys.page(from, limit)?, self.now_ms);
        page.keys.retain_mut(|listed| {
            match self.writes.find(Space::Keys, &listed.key) {
                Some(Write { new: New::Deadline, deadline_ms, .. }) => listed.deadline_ms = *deadline_ms,
                Some(Write { new: New::Parts, .. }) => {}
                Some(_) => return false,
                None => {}
            }
            listed.deadline_ms == 0 || listed.deadline_ms > now_ms
        });
        Ok(page)
    }

    /// Keys that the command has written, as far as they are there.
    pub(crate) fn written(&self) -> Vec<Listed> {
        let listed = |write: &Write| {
            let collection = match &write.new {
                New::String(_) => None,
                New::Collection(of, _) => Some(*of),
                New::Absent | New::Deadline | New::Parts => return None,
            };
            let is_there = write.space == Space::Keys && (write.deadline_ms == 0 || write.deadline_ms > self.now_ms);
            is_there.then(|| Listed { key: write.key.clone(), collection, deadline_ms: write.deadline_ms })
        };
        self.writes.rows.iter().filter_map(listed).collect()
    }

    /// What a script needs to know beside the keys.
    pub fn is_full(&self) -> bool {
        self.keys.is_full()
    }

    pub fn want_libraries(&mut self) {
        self.keys.want(Space::Functions, Vec::new());
    }

    pub fn log(&mut self, line: &str) {
        self.keys.log(line);
    }

    /// # Errors
    /// See `Keyspace::ask`.
    pub(crate) fn ask(&mut self, what: Server, args: Args<'_>, answer: &mut Answer<'_>) -> Done {
        self.keys.ask(what, args, answer)
    }

    /// Publishes a message once the command is through: how many will hear it.
    pub(crate) fn publish(&mut self, channel: &[u8], text: &[u8], is_sharded: bool) -> usize {
        self.writes.memory += channel.len() + text.len() + size_of::<(Vec<u8>, Vec<u8>, bool)>();
        self.writes.messages.push((channel.to_vec(), text.to_vec(), is_sharded));
        self.keys.listeners(channel, is_sharded)
    }

    /// A script gives this command.
    pub fn show(&mut self, args: Args<'_>) {
        if let Some(shown) = &mut self.writes.shown {
            self.writes.memory += args.span_bytes() + size_of::<OwnedArgs>();
            shown.push(args.to_owned());
        }
    }

    /// Tells who listens that something has happened to a key.
    pub fn event(&mut self, class: Class, name: &'static str, key: &[u8]) {
        if self.writes.wants_events {
            self.writes.memory += key.len() + size_of::<Event>();
            self.writes.events.push(Event { class, name, key: key.to_vec() });
        }
    }
}

/// A hash whose fields have all expired.
fn has_gone(stored: &Stored<'_>, now_ms: WallMs) -> bool {
    let Content::Collection { of, bytes } = stored.content else { return false };
    (1..=now_ms).contains(&due_of(of, bytes).0)
}

fn check_key(key: &[u8]) -> Done {
    if key.len() > KEY_BYTES_MAX { Err("ERR a key has at most 32768 bytes".into()) } else { Ok(()) }
}

/// Stored bytes that make no sense: a bug, since the disk's own faults are found by checksums.
pub(crate) fn damaged() -> CommandError {
    DAMAGED.into()
}
