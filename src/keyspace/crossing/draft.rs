//! One run of a crossing command at its coordinator. It reads fetched values, and buffers its writes for each database.

use super::fetched::{Fetched, Need};
use super::hints::Extent;
use crate::collections::ids::new_id;
use crate::databases::Databases;
use crate::execution::yielder::Yielder;
use crate::figures::{Looks, RunCounts};
use crate::places::{Part, VolumeSet, is_strict};
use ringkv_base::prng::Prng;
use ringkv_base::record::Version;
use ringkv_base::time::WallMs;
use ringkv_command::db::{CommandError, Compact, Db, Done, Keyspace, NOT_FOR_SCRIPTS, Page, Space, Stored, Use, Writes};
use ringkv_command::effects::Recorder;
use ringkv_command::storage::nodes::Subtrees;
use ringkv_command::strings::window::Window;
use ringkv_command::table::Server;
use ringkv_feed::state::Role;
use ringkv_spread::map::Layout;
use ringkv_wire::resp::{Answer, Args};
use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

/// The writes to one volume.
pub(super) struct Section {
    pub volume: u8,
    pub writes: Writes,
    /// All stored keys are removed before the writes.
    pub is_emptied: bool,
    /// Set for the keys that a move brings to their new owners. Nothing is stored under them there.
    pub arrives_by: Option<Rc<Layout>>,
}

/// The volumes that a transaction has locked whole.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Whole {
    pub volumes: VolumeSet,
    /// Readers wait, too.
    pub empties: bool,
}

/// A job calls `with` for each command. Then `split` divides the writes among the hosts.
pub(super) struct Draft<'a> {
    pub databases: &'a Databases,
    pub fetched: &'a RefCell<Fetched>,
    pub yielder: Option<&'a Yielder<'a>>,
    pub whole: Whole,
    pub now_ms: WallMs,
    pub random: Prng,
    pub sections: Vec<Section>,
    /// The hit and miss counts of the last call of `with`.
    pub looks: Looks,
    pub ran: RunCounts,
    /// The sections take turns with it, so that their effects keep their order. It is `None` while the feed is off.
    pub recorder: Option<Box<Recorder>>,
    /// The role when the run began, and the volume for which the recorder is set up.
    pub role: Role,
    pub recorded_volume: Option<u8>,
    /// The source's time, while effects are replayed.
    pub replay_ms: Option<WallMs>,
}

impl Draft<'_> {
    /// Runs commands in a database.
    pub(super) fn with<R>(&mut self, volume: u8, run: impl FnOnce(&mut Db<'_>) -> R) -> R {
        self.with_section(volume, None, run)
    }

    /// The same, or with a layout: for keys that arrive where that layout wants them.
    pub(super) fn with_section<R>(&mut self, volume: u8, arrives_by: Option<&Rc<Layout>>, run: impl FnOnce(&mut Db<'_>) -> R) -> R {
        if let Some(recorder) = self.recorder.as_mut().filter(|_| self.replay_ms.is_none())
            && self.recorded_volume.replace(volume) != Some(volume)
        {
            self.databases.shared.aim(recorder, self.role, self.databases.volumes().number_of(volume));
        }
        self.section(volume, arrives_by);
        let (own, others) = self.sections.split_first_mut().expect("there is one");
        let mut view = View {
            databases: self.databases,
            fetched: self.fetched,
            yielder: self.yielder,
            whole: self.whole,
            now_ms: self.now_ms,
            volume,
            is_emptied: own.is_emptied,
            arrives_by,
            others,
            window: None,
            looks: Looks::default(),
        };
        std::mem::swap(&mut own.writes.recorder, &mut self.recorder);
        let given = run(&mut Db::new(&mut view, &mut own.writes, &mut self.random, self.replay_ms.unwrap_or(self.now_ms)));
        std::mem::swap(&mut own.writes.recorder, &mut self.recorder);
        self.looks = view.looks;
        given
    }

    /// Drops all writes and their effects.
    pub(super) fn clear(&mut self) {
        self.sections.clear();
        if let Some(recorder) = &mut self.recorder {
            recorder.clear();
        }
    }

    /// Finds or adds a section, and makes it the first.
    fn section(&mut self, volume: u8, arrives_by: Option<&Rc<Layout>>) -> &mut Section {
        let is_it = |section: &Section| section.volume == volume && section.arrives_by.is_some() == arrives_by.is_some();
        let at = self.sections.iter().position(is_it).unwrap_or_else(|| {
            let (mut writes, _) = self.databases.shared.empty_writes(0, self.databases.shared.seed);
            // The disk of any host may be full.
            writes.only_removes = true;
            writes.perhaps_cut_slice(Some(self.now_ms));
            self.sections.reserve_exact(1);
            self.sections.push(Section { volume, writes, is_emptied: false, arrives_by: arrives_by.cloned() });
            self.sections.len() - 1
        });
        if at > 0 {
            self.sections.swap(0, at);
        }
        &mut self.sections[0]
    }

    /// Stops this try, unless it has locked these volumes whole.
    pub(super) fn need_whole(&self, volumes: VolumeSet, empties: bool) -> Done {
        need_whole(self.fetched, self.whole, volumes, empties)
    }

    /// Removes all keys of a volume that is locked for that.
    pub(super) fn empty(&mut self, volume: u8) {
        assert!(self.whole.empties && self.whole.volumes.has_all(VolumeSet::of(volume)));
        let section = self.section(volume, None);
        section.writes.take_rows();
        section.is_emptied = true;
    }

    /// The bytes of the written keys and values.
    pub(super) fn bytes(&self) -> usize {
        self.sections.iter().map(|section| section.writes.bytes()).sum()
    }

    #[inline]
    fn bytes_max(&self) -> usize {
        let shared = &self.databases.shared;
        let record_bytes = shared.common.engine.record_bytes_max();
        let may_be_large = || self.sections.iter().all(|section| shared.has_large_values(section.volume));
        if self.bytes() > record_bytes && may_be_large() {
            shared.common.admit.limits.written_bytes.min(crate::shared::CROSSING_BYTES_MAX)
        } else {
            record_bytes
        }
    }

    /// Stops a command that has run into a bound.
    pub(super) fn check_bounds(&self, reply_bytes: usize) -> Done {
        let is_over = |Section { writes, .. }: &Section| writes.is_too_large() || reply_bytes > writes.quota_bytes;
        if self.sections.iter().any(is_over) || self.bytes() > self.bytes_max() {
            return stop(self.fetched, Need::Less);
        }
        Ok(())
    }
}

fn stop(fetched: &RefCell<Fetched>, need: Need) -> Done {
    fetched.borrow_mut().need.get_or_insert(need);
    Err(CommandError::Retry)
}

fn need_whole(fetched: &RefCell<Fetched>, whole: Whole, volumes: VolumeSet, empties: bool) -> Done {
    if whole.volumes.has_all(volumes) && (whole.empties || !empties) { Ok(()) } else { stop(fetched, Need::Whole { volumes, empties }) }
}

/// The `Keyspace` of one section. It edits nothing in place.
struct View<'a> {
    databases: &'a Databases,
    fetched: &'a RefCell<Fetched>,
    yielder: Option<&'a Yielder<'a>>,
    whole: Whole,
    now_ms: WallMs,
    volume: u8,
    is_emptied: bool,
    arrives_by: Option<&'a Rc<Layout>>,
    /// A collection that is copied from another database may have nodes among its writes.
    others: &'a [Section],
    window: Option<Window>,
    looks: Looks,
}

impl View<'_> {
    fn is_blank(&self) -> bool {
        self.is_emptied || self.arrives_by.is_some()
    }

    fn part_of(&self, key: &[u8]) -> Part {
        let partition = self.arrives_by.map_or_else(|| self.fetched.borrow_mut().map(self.volume).owner(key), |layout| layout.owner(key));
        Part { partition, volume: self.volume }
    }

    /// Without one, the command starts again as a long command.
    fn yielder(&self) -> Result<&Yielder<'_>, CommandError> {
        self.fetched.borrow_mut().is_long = true;
        self.yielder.ok_or(CommandError::Retry)
    }
}

impl Keyspace for View<'_> {
    fn has_named_keys(&self) -> bool {
        self.fetched.borrow().has_named_keys
    }

    fn look(&mut self, space: Space, key: &[u8], show: &mut dyn FnMut(Option<Stored<'_>>)) -> Done {
        debug_assert_eq!(space, Space::Keys, "only upkeep reads other rows");
        let mut fetched = self.fetched.borrow_mut();
        let extent = if self.window.as_ref().is_some_and(|window| window.bytes.is_empty()) { Extent::Metadata } else { Extent::Value };
        let (stored, omitted) =
            if self.is_blank() { (None, None) } else { fetched.lookup(self.volume, key, extent).ok_or(CommandError::Retry)? };
        if let Some(window) = &mut self.window {
            window.whole_len = omitted.map(|len| len as usize);
        }
        self.looks.all += 1;
        self.looks.found += u64::from(stored.is_some_and(|stored| stored.deadline_ms == 0 || stored.deadline_ms > self.now_ms));
        show(stored);
        Ok(())
    }

    fn node(&mut self, id: u64, show: &mut dyn FnMut(Option<&[u8]>)) -> Done {
        match self.others.iter().find_map(|section| section.writes.node(id)) {
            Some(written) => show(written.bytes.as_deref()),
            None => self.fetched.borrow_mut().node(id, show)?,
        }
        Ok(())
    }

    fn prefetch_nodes(&self, ids: &[u64]) {
        self.fetched.borrow().prefetch_nodes(ids);
    }

    fn set_window(&mut self, bytes: Option<Range<usize>>) -> Option<usize> {
        std::mem::replace(&mut self.window, bytes.map(|bytes| Window { bytes, whole_len: None }))?.whole_len
    }

    fn has_wide_hashes(&self) -> bool {
        !self.databases.shared.common.engine.has_journal() && !is_strict(self.volume)
    }

    fn feed_role(&self) -> ringkv_feed::state::Role {
        self.databases.shared.feed.role()
    }

    fn has_large_values(&self) -> bool {
        self.databases.shared.has_large_values(self.volume)
    }

    fn new_id(&mut self) -> u64 {
        new_id(&self.databases.shared.common.engine, self.databases.here(), self.now_ms)
    }

    fn version_of(&mut self, key: &[u8]) -> Result<Version, CommandError> {
        let mut fetched = self.fetched.borrow_mut();
        if !std::mem::replace(&mut fetched.with_versions, true) {
            fetched.drop_values();
        }
        fetched.key(self.volume, key).map(|(value, _)| value.version).ok_or(CommandError::Retry)
    }

    /// The written keys keep its clock at their hosts: see `Draft::split`.
    fn stamp(&mut self) -> Result<Version, CommandError> {
        Ok(self.databases.shared.common.engine.stamp(self.now_ms))
    }

    fn build_for(&mut self, key: Option<&[u8]>) {
        // Emptying would remove what was stored ahead.
        let part = key.filter(|_| !self.is_emptied).map(|key| self.part_of(key));
        self.fetched.borrow_mut().builds_in = part;
    }

    fn can_store_ahead(&self) -> bool {
        self.fetched.borrow().builds_in.is_some()
    }

    fn store_ahead(&mut self, subtrees: Subtrees) -> Done {
        self.yielder()?.store(subtrees)
    }

    fn are_together(&mut self, one: &[u8], other: &[u8]) -> bool {
        self.part_of(one) == self.part_of(other)
    }

    fn need_index(&mut self, index_id: u64) -> Done {
        let set = self.fetched.borrow().set_with_index(index_id);
        set.map_or(Ok(()), |(part, key)| stop(self.fetched, Need::Order(part, key)))
    }

    /// Always true, so that a command looks at each key before it writes it. That look takes the lock.
    fn has_nodes(&self) -> bool {
        true
    }

    fn has_times(&self) -> bool {
        true
    }

    fn load(&mut self) -> Done {
        self.yielder.filter(|_| self.fetched.borrow().need.is_none()).ok_or(CommandError::Retry)?.load(Vec::new())
    }

    fn pause(&mut self) -> Result<u32, CommandError> {
        self.yielder()?.pause()
    }

    fn page(&mut self, from: u64, limit: usize) -> Result<Page, CommandError> {
        if self.is_blank() {
            return Ok(Page::default());
        }
        need_whole(self.fetched, self.whole, VolumeSet::of(self.volume), false)?;
        let yielder = self.yielder()?;
        self.fetched.borrow_mut().wanted_page = Some((self.volume, from, limit));
        yielder.load(Vec::new())?;
        Ok(self.fetched.borrow_mut().page.take().expect("the transaction has listed it"))
    }

    fn want(&mut self, space: Space, _: Vec<u8>) {
        self.fetched.borrow_mut().wants_functions |= space == Space::Functions;
    }

    /// Others do not see its writes before the commit.
    fn is_long(&self) -> bool {
        true
    }

    fn use_of(&self, key: &[u8]) -> Option<Use> {
        self.fetched.borrow_mut().key(self.volume, key)?.0.used
    }

    fn compact(&self) -> Compact {
        self.databases.shared.values.compact()
    }

    fn is_full(&self) -> bool {
        self.databases.parts_of(self.volume).any(|part| part.room.is_full(self.databases.shared.limit.get()))
    }

    fn size_refusal(&self) -> Option<String> {
        self.databases.shared.size_refusal(self.volume)
    }

    fn listeners(&self, channel: &[u8], is_sharded: bool) -> usize {
        self.databases.shared.observer().map_or(0, |observer| observer.listeners(channel, is_sharded))
    }

    fn running_clock(&self) -> Option<WallMs> {
        self.yielder.map(|_| self.databases.shared.common.io.wall_ms())
    }

    fn ask(&mut self, what: Server, args: Args<'_>, answer: &mut Answer<'_>) -> Done {
        self.databases.shared.observer().ok_or(NOT_FOR_SCRIPTS)?.ask(self.volume, what, args, answer)
    }

    fn log(&mut self, line: &str) {
        // A line behind a wrong guess may be untrue.
        if let Some(observer) = self.databases.shared.observer().filter(|_| !self.fetched.borrow().lacks_any()) {
            observer.log(line);
        }
    }
}
