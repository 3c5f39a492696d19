//! A command's interface to its database: reads and buffered writes.
//!
//! If a command reads a key that is only on disk, it stops with `CommandError::Retry`. It runs again from the start once the key is loaded.
//! That is safe because writes are only buffered (`Writes`), and are stored together when the command or transaction ends. Later commands
//! of a transaction see the writes of earlier ones.
//!
//! A command checks the client's input before its first write. If it hits a limit after that, nothing of its transaction or script is
//! stored (`Db::run`).

pub mod current;
mod default_ttl;
pub(crate) mod framing;
pub mod outlet;
pub mod quota;
mod running;
pub(crate) mod slices;
pub mod stress;
pub(crate) mod versions;
pub(crate) mod writes;

use super::table::Server;
use crate::db::current::Search;
use crate::db::quota::Quota;
pub use crate::db::writes::{New, Write, Writes};
use crate::sorted_sets::rank_indexes::RankIndexes;
use crate::storage::collection::roots_of;
use crate::storage::members::due_of;
use crate::storage::nodes::{Subtrees, remains_key};
use ringkv_base::limits::KEY_BYTES_MAX;
use ringkv_base::prng::Prng;
use ringkv_base::record::{CollectionType, Version};
use ringkv_base::time::WallMs;
use ringkv_wire::resp::{Answer, Args, OwnedArgs};
use std::borrow::Cow;
use std::cell::RefMut;
use std::ops::Range;

/// The work of a command's first slice, in lookups: a few milliseconds. A command that needs more starts again as a long command.
pub const FIRST_SLICE: u32 = 4096;

/// A few copies of this size fit into one slice.
pub(crate) const COPIED_BYTES_MAX: usize = 16 << 20;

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
const NO_VERSIONS: &str = "ERR this command needs a database, not a namespace";
const SHOWN_ONCE: &str = "a value is shown once";
const DAMAGED: &str = "ERR what is stored under that key cannot be read; see `ringkv database mend`";

/// The kinds of rows in a database. Each kind has its own keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Space {
    /// The keys of clients.
    Keys,
    /// The nodes of large collections, keyed by id.
    Nodes,
    /// The roots of trees that no key refers to. The sweep deletes their nodes.
    Remains,
    /// Hashes with expiring fields, keyed by the earliest deadline (8 bytes, big-endian) and the hash's key.
    Times,
    /// Large collections that expire, keyed by the deadline (8 bytes, big-endian) and the collection's key. The value lists their roots.
    Ends,
    /// Edits of nodes and heads that are not stored whole yet: see `shard/keyspace/changes.rs`.
    Changes,
    /// Function libraries, keyed by name. Only database 0 has them.
    Functions,
    /// Not stored. Requests a page of keys, named by its first place and its length.
    Pages,
    /// Not stored. Requests the rank index of a sorted set, named by the set's key.
    Ranks,
}

/// One key of a `Page`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    pub key: Vec<u8>,
    /// `None` for a string.
    pub collection: Option<CollectionType>,
    /// 0 means that it never expires.
    pub deadline_ms: WallMs,
}

/// Keys in the order of their places, and the place where the next page begins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    pub keys: Vec<Listed>,
    pub next: Option<u64>,
}

/// A stored value. Its tag is a whole word, because copying a partly written word between closures stalls the CPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub enum Content<'a> {
    String(&'a [u8]),
    Collection { bytes: &'a [u8], of: CollectionType },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stored<'a> {
    pub content: Content<'a>,
    /// 0 means that it never expires.
    pub deadline_ms: WallMs,
}

/// The storage of one database, as commands see it. Only `look`, `new_id`, `has_nodes` and `has_times` are required.
pub trait Keyspace {
    /// Whether the keys that the command names were loaded before it began.
    fn has_named_keys(&self) -> bool {
        false
    }

    /// Calls `show` with the stored cell of a key, even if it has expired. A kept head may be newer, so readers go through `current`.
    ///
    /// # Errors
    /// `Retry`.
    fn look(&mut self, space: Space, key: &[u8], show: &mut dyn FnMut(Option<Stored<'_>>)) -> Done;

    /// Calls `show` with the bytes of a node.
    ///
    /// # Errors
    /// `Retry`.
    fn node(&mut self, id: u64, show: &mut dyn FnMut(Option<&[u8]>)) -> Done {
        self.look(Space::Nodes, &id.to_be_bytes(), &mut |stored| match stored {
            Some(Stored { content: Content::String(bytes), .. }) => show(Some(bytes)),
            _ => show(None),
        })
    }

    /// Sets or ends a `window::Window`. Returns the `whole_len` of the one before.
    fn set_window(&mut self, _bytes: Option<Range<usize>>) -> Option<usize> {
        None
    }

    /// Prefetches nodes into the CPU cache.
    fn prefetch_nodes(&self, _ids: &[u64]) {}

    /// Calls `show` with a cached head, for prefetching. The key does not count as used, and no reply may depend on the result.
    fn peek_head(&self, _key: &[u8], _show: &mut dyn FnMut(CollectionType, &[u8])) {}

    /// Replaces a byte range of a cached node in place. The edit is undone if the command does not commit. Returns false if the node must
    /// be written whole.
    fn edit_node(&mut self, _id: u64, _place: Range<usize>, _new: &[u8]) -> bool {
        false
    }

    /// Calls `show` with the head of a collection, if it is cached. Otherwise it returns false, and the caller uses `look`.
    ///
    /// # Errors
    /// `Retry`.
    fn look_at_head(&mut self, _key: &[u8], _show: &mut dyn FnMut(Stored<'_>)) -> Result<bool, CommandError> {
        Ok(false)
    }

    /// Replaces a cached head in place, like `edit_node`.
    fn edit_head(&mut self, _key: &[u8], _new: &Stored<'_>) -> bool {
        false
    }

    /// Replaces byte ranges of a cached head in place, like `edit_node`. The ranges are ordered from last to first.
    fn edit_head_at(&mut self, _key: &[u8], _changes: &[(Range<usize>, &[u8])]) -> bool {
        false
    }

    /// Whether hashes of a few KiB stay inline in their key's cell. That pays off where heads are cached and edited in place.
    fn has_wide_hashes(&self) -> bool {
        false
    }

    fn feed_role(&self) -> ringkv_feed::state::Role {
        ringkv_feed::state::Role::Off
    }

    /// Whether many pending entries of a stream get an index by time. Tests compare the answers with and without it.
    fn indexes_pending(&self) -> bool {
        true
    }

    /// Whether long strings are stored in pieces, and nodes and commits may be larger than a log record.
    fn has_large_values(&self) -> bool {
        true
    }

    /// A node id that was never used.
    fn new_id(&mut self) -> u64;

    /// The version of the record that holds a key's value, or zero if there is none.
    ///
    /// # Errors
    /// `Retry`.
    fn version_of(&mut self, _key: &[u8]) -> Result<Version, CommandError> {
        Err(NO_VERSIONS.into())
    }

    /// A new version, with which the caller will commit the writes.
    ///
    /// # Errors
    /// The keyspace does not show versions.
    fn stamp(&mut self) -> Result<Version, CommandError> {
        Err(NO_VERSIONS.into())
    }

    /// Other replicas may have reclaimed the values that expire by this time. It is in the future if a clock once was.
    fn reclaimed_ms(&self) -> WallMs {
        0
    }

    /// Whether `store_ahead` can be used.
    fn can_store_ahead(&self) -> bool {
        false
    }

    /// Stores new nodes now, ahead of the command's other writes: see `tree::build`.
    ///
    /// # Errors
    /// As `pause`.
    fn store_ahead(&mut self, _subtrees: Subtrees) -> Done {
        Err(TOO_MUCH.into())
    }

    /// How many clients would receive a message on this channel.
    fn listeners(&self, _channel: &[u8], _is_sharded: bool) -> usize {
        0
    }

    /// Whether some collection may have nodes.
    fn has_nodes(&self) -> bool;

    /// Whether some hash may have expiring fields.
    fn has_times(&self) -> bool;

    /// Loads the keys that `look` has missed, if the command can be suspended.
    ///
    /// # Errors
    /// `Retry`: the command must start again.
    fn load(&mut self) -> Done {
        Err(CommandError::Retry)
    }

    /// Called when a slice of work is used up. Returns the work that the next slice may do.
    ///
    /// # Errors
    /// `Retry`: the command must start again as a long command. `Reply`: it was killed.
    fn pause(&mut self) -> Result<u32, CommandError> {
        Ok(u32::MAX)
    }

    /// The list of keys that a script has read, if its client uses client-side caching.
    fn reads(&self) -> Option<RefMut<'_, Vec<Vec<u8>>>> {
        None
    }

    /// When a key was last used, or how often.
    fn use_of(&self, _key: &[u8]) -> Option<Use> {
        None
    }

    /// While silent, reads do not mark keys as used.
    fn set_silent(&mut self, _is_silent: bool) {}

    /// The size limits of the compact encodings.
    fn compact(&self) -> Compact {
        Compact::default()
    }

    /// Lists about `limit` keys, starting at a place.
    ///
    /// # Errors
    /// `Retry`.
    fn page(&mut self, _from: u64, _limit: usize) -> Result<Page, CommandError> {
        Ok(Page::default())
    }

    /// Whether the database has reached its size limit and cannot evict a key.
    fn is_full(&self) -> bool {
        false
    }

    /// The error of a strict namespace that `is_full`. No script gets past that limit.
    fn size_refusal(&self) -> Option<String> {
        None
    }

    /// Records a key for the next `load`.
    fn want(&mut self, _space: Space, _key: Vec<u8>) {}

    /// The present time, if the command runs over several turns. A shorter command starts again after each disk read, and must ask for
    /// the same keys then, so its clock stands still.
    fn running_clock(&self) -> Option<WallMs> {
        None
    }

    /// Whether the command runs over several turns. Other commands see the state before it meanwhile.
    fn is_long(&self) -> bool {
        false
    }

    /// The core's rank indexes, and this database's index on the core.
    fn rank_indexes(&self) -> Option<(RefMut<'_, RankIndexes>, u16)> {
        None
    }

    /// Called before a command reads the rank index of a sorted set.
    ///
    /// # Errors
    /// `Retry`: another partition has the index, and must store the set's order first.
    fn need_index(&mut self, _index_id: u64) -> Done {
        Ok(())
    }

    /// Whether two keys lie in one partition, so that one can take over the nodes of the other.
    fn are_together(&mut self, _one: &[u8], _other: &[u8]) -> bool {
        true
    }

    /// Says which key will own the nodes that are stored ahead from now on, if that is known.
    fn build_for(&mut self, _key: Option<&[u8]>) {}

    /// Records that the reply depends on log record `seq`.
    ///
    /// # Errors
    /// `Retry`.
    fn saw_change(&mut self, _seq: u64) -> Done {
        Ok(())
    }

    /// Writes a script's line to the node's log.
    fn log(&mut self, _line: &str) {}

    /// Runs a server command for a script.
    ///
    /// # Errors
    /// Scripts may not run that command.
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

/// The limits of Redis's compact encodings, which OBJECT ENCODING reports. Each pair is the number of elements and the bytes of one.
#[derive(Clone, Copy, Debug)]
pub struct Compact {
    pub hash: (u64, usize),
    pub set: (u64, usize),
    pub sorted_set: (u64, usize),
    /// The most members of a set of integers.
    pub numbers: u64,
    /// The most elements of a list, or -1 to -5 for a total size of 4 KiB to 64 KiB.
    pub list: i64,
}

impl Default for Compact {
    fn default() -> Compact {
        Compact { hash: (512, 64), set: (128, 64), sorted_set: (128, 64), numbers: 512, list: -2 }
    }
}

/// A class of keyspace notifications, with its letter in `notify-keyspace-events`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    Generic = b'g' as isize,
    String = b'$' as isize,
    List = b'l' as isize,
    Set = b's' as isize,
    Hash = b'h' as isize,
    SortedSet = b'z' as isize,
    Stream = b't' as isize,
    /// The types that are modules in Redis: JSON documents and Bloom filters.
    Module = b'd' as isize,
    Expired = b'x' as isize,
    Evicted = b'e' as isize,
    /// A key was created. `A` does not include this class.
    New = b'n' as isize,
    /// A read found no key. `A` does not include this class.
    Miss = b'm' as isize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub class: Class,
    pub name: &'static str,
    pub key: Vec<u8>,
}

/// A command's handle to its database. Reads see the buffered `Writes` first, and then the `Keyspace`.
///
/// A command reads with `look`, `string` or `collection`. It writes with `set_*`, `save` or `remove`, and reports that with `event`. Long
/// loops call `work`, so that other clients are served. `run` calls one command.
pub struct Db<'a> {
    /// The ACL check for the commands of the running script. `None` allows everything.
    pub gate: Option<super::table::Gate>,
    pub is_in_script: bool,
    /// Set in a strict namespace: the time to live that commands give to new keys, or 0.
    pub default_ttl_ms: Option<u64>,
    pub(super) keys: &'a mut dyn Keyspace,
    pub(super) writes: &'a mut Writes,
    pub random: &'a mut Prng,
    /// The time of the command. It does not change while the command runs.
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
        Db { gate: None, is_in_script: false, default_ttl_ms: None, keys, writes, random, now_ms }
    }

    /// Runs `build`, whose new trees will all belong to `key`. See `Keyspace::build_for`.
    pub(crate) fn building<R>(&mut self, key: &[u8], build: impl FnOnce(&mut Self) -> R) -> R {
        self.keys.build_for(Some(key));
        let built = build(self);
        self.keys.build_for(None);
        built
    }

    /// Whether a missing key stands for the change feed. A base that is loaded may have an ordinary key of that name.
    pub(crate) fn is_feed(&self, key: &[u8]) -> bool {
        use ringkv_feed::state::Role;
        key == ringkv_feed::entry::STREAM && !matches!(self.keys.feed_role(), Role::Off | Role::Loading)
    }

    /// A memory quota for a reply, or for the elements that a command collects.
    pub(crate) fn quota(&self) -> Quota {
        Quota::new(self.writes.quota_bytes).with_outlet(self.writes.outlet.clone())
    }

    /// Calls `show` with the current value of a key, or `None` if it is missing or expired.
    ///
    /// # Errors
    /// `Retry`, or the key is too long.
    pub(crate) fn look<R>(&mut self, key: &[u8], show: impl FnOnce(Option<Stored<'_>>) -> R) -> Result<R, CommandError> {
        let now_ms = self.now_ms;
        self.look_at_all(key, |stored| show(stored.filter(|stored| !has_gone(stored, now_ms))))
    }

    /// Like `look`, but also shows a hash whose fields have all expired. Its nodes may still need to be removed.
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

    /// Like `look_in`, but does not load a missing key. In that case `show` is not consumed.
    fn try_look<R>(
        &mut self,
        space: Space,
        key: &[u8],
        show: &mut Option<impl FnOnce(Option<Stored<'_>>) -> R>,
    ) -> Result<R, CommandError> {
        let (mut given, mut bytes) = (None, 0);
        self.current((space, key), Search::Everywhere, |stored| {
            bytes = bytes_of(stored);
            given = show.take().map(|show| show(stored));
        })?;
        self.writes.pay_for(key.len() + bytes);
        Ok(given.expect(SHOWN_ONCE))
    }

    /// When a key was last used, or how often.
    pub(crate) fn use_of(&self, key: &[u8]) -> Option<Use> {
        self.keys.use_of(key)
    }

    /// While silent, reads do not mark keys as used.
    pub fn set_silent(&mut self, is_silent: bool) {
        self.keys.set_silent(is_silent);
    }

    /// The size limits of the compact encodings.
    pub(crate) fn compact(&self) -> Compact {
        self.keys.compact()
    }

    /// Loads keys that the command will read, all together.
    ///
    /// # Errors
    /// `Retry`, after all missing keys were recorded.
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

    /// The same for the keys that the command names.
    pub(crate) fn want_named<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) -> Done {
        if self.keys.has_named_keys() { Ok(()) } else { self.want(keys) }
    }

    /// Charges `cost` lookups to the slice, and pauses if it is used up. Loops that read no keys call this, so that other clients are
    /// served.
    ///
    /// # Errors
    /// `Retry`: the command must start again as a long command. `Reply`: it was killed, or it writes too much.
    #[inline]
    pub fn work(&mut self, cost: u32) -> Done {
        if self.writes.is_too_large() {
            return Err(TOO_MUCH.into());
        }
        match self.writes.left.checked_sub(cost) {
            Some(left) => self.writes.left = left,
            None => self.pause()?,
        }
        Ok(())
    }

    /// Call it between two copies of a value. If they are very long, other tasks run in between, so that a leader keeps its lease.
    ///
    /// # Errors
    /// As `work`.
    #[inline]
    pub fn pause_beside(&mut self, bytes: usize) -> Done {
        if bytes > COPIED_BYTES_MAX { self.pause() } else { Ok(()) }
    }

    /// Lets other tasks run.
    ///
    /// # Errors
    /// As `work`.
    pub fn pause(&mut self) -> Done {
        self.writes.nodes.forget_leaves();
        self.writes.left = self.keys.pause()?;
        Ok(())
    }

    /// Loads the keys and nodes that were missed.
    ///
    /// # Errors
    /// `Retry`: the command must start again.
    pub fn load(&mut self) -> Done {
        self.writes.nodes.forget_leaves();
        self.keys.load()
    }

    pub fn exists(&mut self, key: &[u8]) -> Result<bool, CommandError> {
        self.without_bytes(|db| db.look(key, |stored| stored.is_some()))
    }

    /// The deadline of a key (0 means never), or `None` if the key is missing.
    pub(crate) fn deadline(&mut self, key: &[u8]) -> Result<Option<WallMs>, CommandError> {
        self.without_bytes(|db| db.look(key, |stored| stored.map(|stored| stored.deadline_ms)))
    }

    /// A string, and when it expires.
    ///
    /// # Errors
    /// The key holds something else.
    pub(crate) fn string(&mut self, key: &[u8]) -> Result<Option<(Vec<u8>, WallMs)>, CommandError> {
        self.look_joined(key, |stored| match stored {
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

    /// Like `collection`, but passes the bytes to `see` without copying them.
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
        let show = |stored: Option<Stored<'_>>| match stored {
            None => Ok(None),
            Some(Stored { content: Content::Collection { of, bytes }, deadline_ms }) if of == wanted => Ok(Some(see(bytes, deadline_ms))),
            Some(stored) => Err(has_gone(&stored, now_ms)),
        };
        match self.look_at_all(key, show)? {
            Ok(found) => Ok(found),
            Err(false) => Err(WRONG_TYPE.into()),
            Err(true) => self.remove_expired_hash(key).map(|()| None),
        }
    }

    /// Removes a hash whose fields have all expired.
    #[cold]
    pub(crate) fn remove_expired_hash(&mut self, key: &[u8]) -> Done {
        if self.may_remove_expired() {
            self.let_go(key)?;
            self.recording_values(|db| db.forget(key));
        }
        Ok(())
    }

    /// Calls `show` with a head that is cached or was just written. Returns its result and the key's deadline.
    pub(super) fn see_head<R>(
        &mut self,
        key: &[u8],
        wanted: CollectionType,
        show: impl Fn(&[u8]) -> Result<Option<R>, CommandError>,
    ) -> Result<Option<(R, WallMs)>, CommandError> {
        self.work(1)?;
        let mut found = Ok(None);
        self.current((Space::Keys, key), Search::Editable, |stored| {
            if let Some(Stored { content: Content::Collection { of, bytes }, deadline_ms }) = stored
                && of == wanted
            {
                found = show(bytes).map(|shown| Some((shown?, deadline_ms)));
            }
        })?;
        found
    }

    /// Sets a key to a string, replacing a value of any type.
    pub fn set_string(&mut self, key: &[u8], value: Vec<u8>, deadline_ms: WallMs) -> Done {
        if self.is_long_string(&value) {
            return self.set_in_pieces(key, &value, deadline_ms);
        }
        self.look_for_new(key)?;
        self.let_go(key)?;
        self.write(Space::Keys, key, New::String(value), deadline_ms);
        Ok(())
    }

    /// Replaces a whole number by the result of `change`. The deadline stays.
    ///
    /// # Errors
    /// The key holds another type, or `change` failed.
    pub(crate) fn change_number(&mut self, key: &[u8], change: impl FnOnce(Option<&[u8]>) -> Result<Vec<u8>, CommandError>) -> Done {
        let now_ms = self.now_ms;
        let mut has_parts = false;
        let (value, deadline_ms) = self.look_at_all(key, |stored| match stored {
            Some(Stored { content: Content::String(had), deadline_ms }) => Ok((change(Some(had))?, deadline_ms)),
            Some(Stored { content: Content::Collection { of: CollectionType::String, .. }, .. }) => Err(NOT_INTEGER.into()),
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

    /// Sets a key to a new or moved collection, replacing a value of any type.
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

    /// Saves a collection that was opened under this key and changed.
    ///
    /// # Errors
    /// `Retry`.
    pub(crate) fn save(&mut self, key: &[u8], of: CollectionType, bytes: Vec<u8>, deadline_ms: WallMs) -> Done {
        self.list_new_roots(key, of, &bytes, deadline_ms)?;
        let new = Stored { content: Content::Collection { of, bytes: &bytes }, deadline_ms };
        if self.writes.leaves_value(key) && self.keys.edit_head(key, &new) {
            self.writes.edits += 1;
            self.save_parts(key, deadline_ms);
        } else {
            self.write(Space::Keys, key, New::Collection(of, bytes), deadline_ms);
        }
        Ok(())
    }

    /// Updates the row in `Space::Ends` of a collection whose head is about to be saved.
    #[inline]
    pub(super) fn list_new_roots(&mut self, key: &[u8], of: CollectionType, head: &[u8], deadline_ms: WallMs) -> Done {
        if deadline_ms != 0 && self.may_have_nodes() {
            let roots = roots_of(of, head)?;
            if !roots.is_empty() && self.roots(key)?.0 != roots {
                self.list_end(key, deadline_ms, &roots);
            }
        }
        Ok(())
    }

    /// Replaces byte ranges of a head in place, in the cache or among the buffered writes. Returns false if it must be written whole.
    pub(super) fn edit_head(&mut self, key: &[u8], changes: &[(Range<usize>, &[u8])], deadline_ms: WallMs) -> bool {
        debug_assert!(changes.is_sorted_by(|(one, _), (next, _)| next.end <= one.start), "changes run backwards and do not overlap");
        if !self.writes.leaves_value(key) {
            let is_done = self.writes.edit_collection(key, changes);
            if is_done && self.writes.recorder.is_some() {
                self.note_write(Space::Keys, key, &New::Parts, deadline_ms);
            }
            return is_done;
        }
        let is_done = self.keys.edit_head_at(key, changes);
        if is_done {
            self.writes.edits += 1;
            self.writes.bytes += changes.iter().map(|(_, new)| new.len()).sum::<usize>();
            self.save_parts(key, deadline_ms);
        }
        is_done
    }

    /// Records that a collection has changed although its head need not be written.
    pub(crate) fn save_parts(&mut self, key: &[u8], deadline_ms: WallMs) {
        self.write(Space::Keys, key, New::Parts, deadline_ms);
    }

    /// Changes the deadline of a key and keeps its value.
    ///
    /// # Errors
    /// `Retry`.
    pub fn set_deadline(&mut self, key: &[u8], deadline_ms: WallMs) -> Done {
        if self.may_have_nodes() {
            let (roots, had_ms) = self.roots(key)?;
            self.unlist_end(key, had_ms, &roots);
            self.list_end(key, deadline_ms, &roots);
        }
        let needs_value = self.may_be_reclaimed(key)?;
        self.write(Space::Keys, key, New::Deadline, deadline_ms);
        if needs_value { self.write_again(key) } else { Ok(()) }
    }

    /// Deletes a key, and returns whether it existed.
    pub fn remove(&mut self, key: &[u8]) -> Result<bool, CommandError> {
        let is_there = self.exists(key)?;
        if is_there {
            self.let_go(key)?;
            self.forget(key);
        }
        Ok(is_there)
    }

    /// Deletes a key but not its nodes. They belong to another key now, or there are none.
    pub(crate) fn forget(&mut self, key: &[u8]) {
        self.write(Space::Keys, key, New::Absent, 0);
    }

    /// Schedules the nodes of a key's current value for removal, and deletes its expiry rows.
    fn let_go(&mut self, key: &[u8]) -> Done {
        check_key(key)?;
        if !self.keys.has_times() && !self.may_have_nodes() {
            return Ok(());
        }
        let (roots, due_ms, deadline_ms) = self.without_bytes(|db| {
            db.look_at_all(key, |stored| match stored {
                Some(Stored { content: Content::Collection { of, bytes }, deadline_ms }) => {
                    // A damaged value can be deleted, too.
                    (roots_of(of, bytes).unwrap_or_default(), due_of(of, bytes).1, deadline_ms)
                }
                _ => (Vec::new(), 0, 0),
            })
        })?;
        self.unlist_end(key, deadline_ms, &roots);
        for (id, height) in roots {
            self.drop_tree(id, height);
        }
        self.list_times(key, due_ms, 0);
        Ok(())
    }

    /// Whether some collection may have nodes, including one that this command has written.
    pub(super) fn may_have_nodes(&self) -> bool {
        self.writes.has_parts || self.keys.has_nodes()
    }

    /// Moves a hash's row in `Space::Times` from one earliest field deadline to another. 0 means no row.
    pub(crate) fn list_times(&mut self, key: &[u8], had_ms: WallMs, now_ms: WallMs) {
        let row = |at_ms: WallMs| [&at_ms.to_be_bytes()[..], key].concat();
        if had_ms != now_ms && had_ms != 0 {
            self.write(Space::Times, &row(had_ms), New::Absent, 0);
        }
        if had_ms != now_ms && now_ms != 0 {
            self.write(Space::Times, &row(now_ms), New::String(Vec::new()), 0);
        }
    }

    /// Schedules a node and all nodes below it for removal in the background.
    pub(crate) fn drop_tree(&mut self, id: u64, height: u8) {
        self.write(Space::Remains, &remains_key(id, height), New::String(Vec::new()), 0);
    }

    /// Cancels the removal of nodes that were stored ahead: they belong to a collection now.
    pub(super) fn keep_tree(&mut self, id: u64, height: u8) {
        self.write(Space::Remains, &remains_key(id, height), New::Absent, 0);
    }

    /// Loads a key before a blind write, if `new` events are enabled.
    fn look_for_new(&mut self, key: &[u8]) -> Done {
        if self.writes.wants_new { self.exists(key).map(drop) } else { Ok(()) }
    }

    pub(super) fn write(&mut self, space: Space, key: &[u8], new: New, deadline_ms: WallMs) {
        let is_value = space == Space::Keys && matches!(new, New::String(_) | New::Collection(..));
        if self.writes.wants_new && is_value && self.exists(key) == Ok(false) {
            self.event(Class::New, "new", key);
        }
        if self.writes.recorder.is_some() {
            self.note_write(space, key, &new, deadline_ms);
        }
        self.writes.put(Write { space, key: key.to_vec(), new, deadline_ms });
    }

    /// Records the keys that a script's command reads, for client-side caching.
    pub fn note_reads(&mut self, key_places: impl FnOnce() -> Vec<usize>, args: Args<'_>) {
        if let Some(mut reads) = self.keys.reads() {
            reads.extend(key_places().into_iter().map(|at| args[at].to_vec()));
        }
    }

    /// Lists about `limit` keys, starting at a place. Keys that the command has set or deleted are left out.
    ///
    /// # Errors
    /// `Retry`.
    pub fn page(&mut self, from: u64, limit: usize) -> Result<Page, CommandError> {
        let mut page = self.keys.page(from, limit)?;
        let now_ms = self.now_ms;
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

    /// The keys that the command has set, unless they have expired.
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

    /// See `Keyspace::is_full`.
    pub fn is_full(&self) -> bool {
        self.keys.is_full()
    }

    /// See `Keyspace::size_refusal`.
    pub fn size_refusal(&self) -> Option<String> {
        self.keys.size_refusal()
    }

    /// For a command that Redis allows in a full database, when it is about to store a new or longer name.
    ///
    /// # Errors
    /// The strict namespace has reached its limit of size.
    pub(crate) fn need_room_for_name(&self) -> Result<(), CommandError> {
        self.is_full().then(|| self.size_refusal()).flatten().map_or(Ok(()), |refusal| Err(refusal.into()))
    }

    pub fn want_libraries(&mut self) {
        self.keys.want(Space::Functions, Vec::new());
    }

    /// What TIME says in a script. Keys expire by `now_ms`, which never advances.
    pub(crate) fn time_ms(&self) -> WallMs {
        self.keys.running_clock().map_or(self.now_ms, |clock_ms| clock_ms.max(self.now_ms))
    }

    pub fn log(&mut self, line: &str) {
        self.keys.log(line);
    }

    /// # Errors
    /// See `Keyspace::ask`.
    pub(crate) fn ask(&mut self, what: Server, args: Args<'_>, answer: &mut Answer<'_>) -> Done {
        self.keys.ask(what, args, answer)
    }

    /// Queues a message, which is published at the commit. Returns how many clients will receive it.
    pub(crate) fn publish(&mut self, channel: &[u8], text: &[u8], is_sharded: bool) -> usize {
        self.writes.memory += channel.len() + text.len() + size_of::<(Vec<u8>, Vec<u8>, bool)>();
        self.writes.messages.push((channel.to_vec(), text.to_vec(), is_sharded));
        self.keys.listeners(channel, is_sharded)
    }

    /// Records a script's command for MONITOR.
    pub fn show(&mut self, args: Args<'_>) {
        if let Some(shown) = &mut self.writes.shown {
            self.writes.memory += args.span_bytes() + size_of::<OwnedArgs>();
            shown.push(args.to_owned());
        }
    }

    /// Queues a keyspace notification.
    pub fn event(&mut self, class: Class, name: &'static str, key: &[u8]) {
        if self.writes.wants_events {
            self.writes.memory += key.len() + size_of::<Event>();
            self.writes.events.push(Event { class, name, key: key.to_vec() });
        }
    }
}

/// Whether the value is a hash whose fields have all expired.
fn has_gone(stored: &Stored<'_>, now_ms: WallMs) -> bool {
    let Content::Collection { of, bytes } = stored.content else { return false };
    (1..=now_ms).contains(&due_of(of, bytes).0)
}

fn check_key(key: &[u8]) -> Done {
    if key.len() > KEY_BYTES_MAX { Err("ERR a key has at most 32768 bytes".into()) } else { Ok(()) }
}

/// The error for stored bytes that cannot be decoded. It means a bug, since checksums catch the faults of the disk.
pub(crate) fn damaged() -> CommandError {
    DAMAGED.into()
}
