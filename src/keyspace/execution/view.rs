//! Serves a command's reads from memory and from the values loaded for it (`pins`). Keys that need the disk are recorded as missing.

use crate::collections::ids::new_id;
use crate::collections::kept::{Head, Name};
use crate::database::DatabasePart;
use crate::execution::pins::{Owned, Pins};
use crate::execution::run::Barred;
use crate::execution::yielder::Yielder;
use crate::figures::Looks;
use crate::leading::Planted;
use crate::places::place_of;
use ringkv_base::record::{Body, CollectionType, Record, Version};
use ringkv_base::time::WallMs;
use ringkv_cluster::groups::group_of;
use ringkv_command::db::stress::{self, Path};
use ringkv_command::db::{CommandError, Compact, Content, Done, Keyspace, NOT_FOR_SCRIPTS, New, Page, Space, Stored as Seen, Use};
use ringkv_command::sorted_sets::rank_indexes::RankIndexes;
use ringkv_command::storage::nodes::Subtrees;
use ringkv_command::strings::window::Window;
use ringkv_command::table::Server;
use ringkv_engine::{Engine, Seq};
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::resp::{Answer, Args};
use std::cell::{Cell, RefCell, RefMut};
use std::ops::Range;

/// A string in chunks is joined at once up to this size. A longer one is loaded, with a reservation of memory.
const JOINED_BYTES_MAX: usize = 1 << 20;
/// Lookups that go down a tree together miss the same nodes. A node is listed once among so many misses.
const RECENT_MISSES: usize = 64;

/// Which value a command reads when a key has writes that are not durable yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Visibility {
    /// The newest value. The reply waits until it is durable.
    Newest,
    /// The last durable value, if it is known. So far it was always the newest one, too.
    MayBeOlder,
    /// The command has read an older value. Everything else that it reads must be durable, too.
    Older,
    /// The command has read both an older value and one that is not durable. It must run again.
    Mixed,
}

/// What is checked before a command uses a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guard {
    None,
    /// No crossing command has locked it. This is for upkeep, which works on whatever the partition stores.
    Locks,
    /// That, and this partition owns it.
    Owner,
}

/// The `Keyspace` of one run of commands. It looks in the kept parts, the engine's memory and the pins, and never waits for the disk
/// itself.
pub(crate) struct View<'a> {
    pub engine: &'a Engine,
    pub database: &'a DatabasePart,
    pub pins: &'a RefCell<Pins>,
    /// Suspends a long command. Without it, a command that has to wait starts again.
    pub yielder: Option<&'a Yielder<'a>>,
    /// Whether the command stopped because it needs more time, rather than data.
    pub is_long: bool,
    /// The keys to load before the command can go on.
    pub missing: Vec<(Space, Vec<u8>)>,
    /// Fulfilled once everything that was read is durable.
    pub seen: Receipt,
    pub now_ms: WallMs,
    /// The hit and miss counts of the running command.
    pub looks: Looks,
    pub visibility: Visibility,
    pub guard: Guard,
    /// Why the guard has stopped the command.
    pub barred: Option<Barred>,
    pub window: Option<Window>,
}

impl View<'_> {
    #[inline]
    fn may_read(&mut self, key: &[u8]) -> Done {
        if self.guard == Guard::None { Ok(()) } else { self.check(key, false) }
    }

    /// Stops a command that may not use a key now.
    #[inline(never)]
    pub(crate) fn check(&mut self, key: &[u8], writes: bool) -> Done {
        let database = self.database;
        if database.visits.get() > 0 && database.turns.blocks(database.place(key), writes) {
            self.barred.get_or_insert(Barred::Locked { place: database.place(key), writes });
        } else if self.guard == Guard::Owner && !database.owns(key) {
            self.barred = Some(Barred::Foreign);
        } else {
            return Ok(());
        }
        Err(CommandError::Retry)
    }

    /// Records that a value was read.
    ///
    /// # Errors
    /// `Retry`: the value is inconsistent with an earlier read.
    fn saw(&mut self, receipt: Receipt, is_older: bool) -> Done {
        self.seen = self.seen.and(receipt);
        if is_older && self.visibility == Visibility::MayBeOlder {
            self.visibility = Visibility::Older;
        }
        if self.visibility == Visibility::Older && self.seen != Receipt::FULFILLED {
            self.visibility = Visibility::Mixed;
        }
        if self.visibility == Visibility::Mixed { Err(CommandError::Retry) } else { Ok(()) }
    }

    /// The receipt for the log record `seq`. A durable `seq` is reset to 0.
    fn receipt_of(&self, seq: &Cell<Seq>) -> Receipt {
        if seq.get() > 0 && seq.get() <= self.engine.durable() {
            seq.set(0);
        }
        Receipt::of(seq.get())
    }

    /// Counts a lookup of a client's key, and marks the key as used.
    #[inline(always)]
    fn looked(&mut self, key: &[u8], is_there: bool) {
        self.looks.all += 1;
        self.looks.found += u64::from(is_there);
        if !self.looks.are_silent {
            self.database.room.use_key(key, self.now_ms);
        }
    }

    /// The bytes of a string in chunks, if memory has them: those of the window, or all of a string that is short enough.
    #[cold]
    fn window_of(&mut self, (space, key): (Space, &[u8]), version: Version, len: usize) -> Option<Vec<u8>> {
        let Some(window) = &mut self.window else {
            let is_wanted = len <= JOINED_BYTES_MAX && self.pins.borrow().find(space, key).is_none();
            return is_wanted.then(|| self.engine.peek_chunks(self.database.key(space, key), version, 0..len))?;
        };
        let part = self.engine.peek_chunks(self.database.key(space, key), version, window.within(len))?;
        window.whole_len = Some(len);
        Some(part)
    }

    /// See `Keyspace::look_at_head`. It is apart, so that a core without collections pays little for the question.
    #[inline(never)]
    fn show_head(&mut self, key: &[u8], show: &mut dyn FnMut(Seen<'_>)) -> Result<bool, CommandError> {
        let kept = self.database.shared.kept.borrow();
        let Some((head, seq)) = kept.head(self.database.index, key) else { return Ok(false) };
        if stress::is_uncached(key) && self.database.io().planted() == Some(Planted::PinHidesHead) {
            return Ok(false);
        }
        self.may_read(key)?;
        show(Seen { content: Content::Collection { of: head.of, bytes: head.bytes }, deadline_ms: head.deadline_ms });
        let is_there = head.deadline_ms == 0 || head.deadline_ms > self.now_ms;
        let receipt = self.receipt_of(seq);
        drop(kept);
        self.saw(receipt, false)?;
        self.looked(key, is_there);
        Ok(true)
    }

    /// Calls `see` with a cell, if the engine's memory has it. For `durable` see `Engine::peek_as`.
    #[inline(always)]
    fn peek<R>(
        &self,
        (space, key): (Space, &[u8]),
        durable: Option<&Cell<bool>>,
        see: impl FnOnce(Option<&Record<'_>>, Seq) -> R,
    ) -> Option<R> {
        if stress::is_uncached(key) { None } else { self.engine.peek_as(self.database.key(space, key), durable, see).ok() }
    }
}

impl Keyspace for View<'_> {
    fn look(&mut self, space: Space, key: &[u8], show: &mut dyn FnMut(Option<Seen<'_>>)) -> Done {
        if space == Space::Keys {
            self.may_read(key)?;
        }
        let now_ms = self.now_ms;
        let mut chunked = None;
        let is_there = Cell::new(false);
        let mut show = |seen: Option<Seen<'_>>| {
            is_there.set(seen.is_some_and(|seen| seen.deadline_ms == 0 || seen.deadline_ms > now_ms));
            show(seen);
        };
        let is_older = Cell::new(false);
        let durable = (self.visibility != Visibility::Newest).then_some(&is_older);
        let peeked = self.peek((space, key), durable, |cell, settled| {
            let seen = |content| Some(Seen { content, deadline_ms: cell.map_or(0, |cell| cell.expiry.deadline_ms) });
            match cell.map(|cell| cell.body) {
                Some(Body::Bytes(bytes)) => show(seen(Content::String(bytes))),
                Some(Body::Collection { of, context, .. }) => show(seen(Content::Collection { of, bytes: context })),
                // The value is stored in chunks, which must be loaded.
                Some(Body::Chunked { len }) => chunked = cell.map(|cell| (cell.version, len as usize, cell.expiry.deadline_ms)),
                _ => show(None),
            }
            Receipt::of(settled)
        });
        if let Some((version, len, deadline_ms)) = chunked
            && let Some(part) = self.window_of((space, key), version, len)
        {
            show(Some(Seen { content: Content::String(&part), deadline_ms }));
            chunked = None;
        }
        if chunked.is_none()
            && let Some(receipt) = peeked
        {
            self.saw(receipt, is_older.get())?;
            if space == Space::Keys {
                self.looked(key, is_there.get());
            }
            return Ok(());
        }
        let pins = self.pins;
        let pins = pins.borrow();
        let Some(Owned { new, deadline_ms, receipt, .. }) = pins.find(space, key) else {
            self.missing.push((space, key.to_vec()));
            return Err(CommandError::Retry);
        };
        stress::took(Path::PinRead);
        self.saw(*receipt, false)?;
        let seen = |content| Some(Seen { content, deadline_ms: *deadline_ms });
        show(match new {
            New::String(bytes) => seen(Content::String(bytes)),
            New::Collection(of, bytes) => seen(Content::Collection { of: *of, bytes }),
            New::Absent | New::Deadline | New::Parts => None,
        });
        if space == Space::Keys {
            self.looked(key, is_there.get());
        }
        Ok(())
    }

    fn node(&mut self, id: u64, show: &mut dyn FnMut(Option<&[u8]>)) -> Done {
        let database = self.database;
        if let Some((bytes, seq)) = database.shared.kept.borrow().node(Name::node(database.index, id)) {
            show(Some(bytes));
            return self.saw(self.receipt_of(seq), false);
        }
        let key = id.to_be_bytes();
        let mut found = None;
        let mut is_long = false;
        let peeked = self.peek((Space::Nodes, &key), None, |cell, settled| {
            match cell.map(|cell| cell.body) {
                Some(Body::Bytes(bytes)) => found = Some(bytes.to_vec()),
                // The node is stored in chunks, which must be loaded.
                Some(Body::Chunked { .. }) => is_long = true,
                _ => {}
            }
            settled
        });
        if !is_long && let Some(settled) = peeked {
            show(found.as_deref());
            if let Some(bytes) = found {
                database.keep_node(id, bytes, settled);
            }
            return self.saw(Receipt::of(settled), false);
        }
        let pins = self.pins;
        let pins = pins.borrow();
        let Some(Owned { new, receipt, .. }) = pins.find(Space::Nodes, &key) else {
            if !self.missing.iter().rev().take(RECENT_MISSES).any(|(space, name)| *space == Space::Nodes && *name == key) {
                self.missing.push((Space::Nodes, key.to_vec()));
            }
            return Err(CommandError::Retry);
        };
        show(if let New::String(bytes) = new { Some(bytes) } else { None });
        self.saw(*receipt, false)
    }

    fn set_window(&mut self, bytes: Option<Range<usize>>) -> Option<usize> {
        std::mem::replace(&mut self.window, bytes.map(|bytes| Window { bytes, whole_len: None }))?.whole_len
    }

    fn prefetch_nodes(&self, ids: &[u64]) {
        self.database.shared.kept.borrow().prefetch_nodes(self.database.index, ids);
    }

    fn peek_head(&self, key: &[u8], show: &mut dyn FnMut(CollectionType, &[u8])) {
        if let Some((head, _)) = self.database.shared.kept.borrow().head(self.database.index, key) {
            show(head.of, head.bytes);
        }
    }

    fn look_at_head(&mut self, key: &[u8], show: &mut dyn FnMut(Seen<'_>)) -> Result<bool, CommandError> {
        if self.database.shared.kept.borrow().has_heads() { self.show_head(key, show) } else { Ok(false) }
    }

    fn edit_head(&mut self, key: &[u8], new: &Seen<'_>) -> bool {
        let Content::Collection { of, bytes } = new.content else { return false };
        let head = Head { key, of, deadline_ms: new.deadline_ms, bytes };
        self.yielder.is_none() && self.database.edit_head(&head)
    }

    fn edit_head_at(&mut self, key: &[u8], changes: &[(Range<usize>, &[u8])]) -> bool {
        self.yielder.is_none() && self.database.edit_head_at(key, changes)
    }

    fn has_wide_hashes(&self) -> bool {
        self.database.has_wide_hashes()
    }

    fn feed_role(&self) -> ringkv_feed::state::Role {
        self.database.shared.feed.role()
    }

    fn has_large_values(&self) -> bool {
        self.database.shared.has_large_values(self.database.volume)
    }

    fn edit_node(&mut self, id: u64, place: Range<usize>, new: &[u8]) -> bool {
        // A long command cannot edit in place: other commands would see its uncommitted changes.
        self.yielder.is_none() && self.database.edit_node(id, place, new)
    }

    fn load(&mut self) -> Done {
        let Some(yielder) = self.yielder.filter(|_| self.barred.is_none()) else { return Err(CommandError::Retry) };
        yielder.load(std::mem::take(&mut self.missing))
    }

    fn pause(&mut self) -> Result<u32, CommandError> {
        let Some(yielder) = self.yielder else {
            self.is_long = true;
            return Err(CommandError::Retry);
        };
        yielder.pause()
    }

    /// Only long commands may page through keys. They keep writers out, so the pages are consistent.
    fn page(&mut self, from: u64, limit: usize) -> Result<Page, CommandError> {
        if self.database.is_spread() {
            self.barred = Some(Barred::Foreign);
            return Err(CommandError::Retry);
        }
        let Some(yielder) = self.yielder else {
            self.is_long = true;
            return Err(CommandError::Retry);
        };
        let name = [from.to_be_bytes(), (limit as u64).to_be_bytes()].concat();
        loop {
            if let Some(page) = self.pins.borrow_mut().take_page(&name) {
                return Ok(page);
            }
            yielder.load(vec![(Space::Pages, name.clone())])?;
        }
    }

    fn can_store_ahead(&self) -> bool {
        true
    }

    fn store_ahead(&mut self, subtrees: Subtrees) -> Done {
        let Some(yielder) = self.yielder else {
            self.is_long = true;
            return Err(CommandError::Retry);
        };
        yielder.store(subtrees)
    }

    fn new_id(&mut self) -> u64 {
        // A new group's clock is near 0. The sweep would take such an id for one from after the next wrap of the clock's bits.
        let now_ms = if self.engine.has_journal() { self.now_ms } else { 0 };
        new_id(self.engine, group_of(self.database.part().partition), now_ms)
    }

    fn version_of(&mut self, key: &[u8]) -> Result<Version, CommandError> {
        self.may_read(key)?;
        let is_older = Cell::new(false);
        let durable = (self.visibility != Visibility::Newest).then_some(&is_older);
        let peeked =
            self.peek((Space::Keys, key), durable, |cell, settled| (cell.map_or(Version::ZERO, |cell| cell.version), Receipt::of(settled)));
        let pinned = || self.pins.borrow().find(Space::Keys, key).map(|owned| (owned.version, owned.receipt));
        let Some((version, receipt)) = peeked.or_else(pinned) else {
            self.missing.push((Space::Keys, key.to_vec()));
            return Err(CommandError::Retry);
        };
        self.saw(receipt, is_older.get()).map(|()| version)
    }

    fn stamp(&mut self) -> Result<Version, CommandError> {
        Ok(self.engine.stamp(self.now_ms))
    }

    fn reclaimed_ms(&self) -> WallMs {
        self.engine.reclaimed_elsewhere_ms()
    }

    fn has_nodes(&self) -> bool {
        self.database.has(Space::Nodes)
    }

    fn has_times(&self) -> bool {
        self.database.has(Space::Times)
    }

    fn reads(&self) -> Option<RefMut<'_, Vec<Vec<u8>>>> {
        RefMut::filter_map(self.database.reads.borrow_mut(), Option::as_mut).ok()
    }

    fn use_of(&self, key: &[u8]) -> Option<Use> {
        Some(self.database.room.uses.of(place_of(key), self.now_ms))
    }

    fn set_silent(&mut self, is_silent: bool) {
        self.looks.are_silent = is_silent;
    }

    fn compact(&self) -> Compact {
        self.database.shared.values.compact()
    }

    fn is_full(&self) -> bool {
        self.database.room.is_full(self.database.shared.limit.get())
    }

    fn size_refusal(&self) -> Option<String> {
        self.database.shared.size_refusal(self.database.volume)
    }

    fn want(&mut self, space: Space, key: Vec<u8>) {
        self.missing.push((space, key));
    }

    fn is_long(&self) -> bool {
        self.yielder.is_some()
    }

    fn rank_indexes(&self) -> Option<(RefMut<'_, RankIndexes>, u16)> {
        (!self.database.is_strict()).then(|| (self.database.shared.rank_indexes.borrow_mut(), self.database.index))
    }

    fn saw_change(&mut self, seq: Seq) -> Done {
        self.saw(self.receipt_of(&Cell::new(seq)), false)
    }

    fn listeners(&self, channel: &[u8], is_sharded: bool) -> usize {
        self.database.shared.observer().map_or(0, |observer| observer.listeners(channel, is_sharded))
    }

    fn running_clock(&self) -> Option<WallMs> {
        self.yielder.map(|_| self.database.io().wall_ms())
    }

    fn ask(&mut self, what: Server, args: Args<'_>, answer: &mut Answer<'_>) -> Done {
        let observer = self.database.shared.observer().ok_or(NOT_FOR_SCRIPTS)?;
        observer.ask(self.database.volume, what, args, answer)
    }

    fn log(&mut self, line: &str) {
        if let Some(observer) = self.database.shared.observer() {
            observer.log(line);
        }
    }
}
