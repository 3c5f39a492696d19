//! What a job sees of its partition: the leader's undecided cells, what was loaded for it, and what the engine has in memory.

use super::Partitions;
use super::job::Job;
use super::lead::Cells;
use super::replica::{Replica, State};
use super::row::{namespace_of, put_row};
use crate::keyspace::yielder::Yielder;
use ringkv_base::limits::STRICT_WRITE_BYTES_MAX;
use ringkv_base::record::{Body, NamespaceId, Record, Version, slot_of};
use ringkv_base::time::WallMs;
use ringkv_command::db::{CommandError, Content, Done, Keyspace, Page, Space, Stored};
use ringkv_command::members::due_of;
use ringkv_engine::format::parse_cell;
use std::cell::RefCell;
use std::rc::Rc;

const OTHER_SLOT: &str = "ERR Script attempted to access keys that do not hash to the same slot";
/// What the engine needs for a cell beside its key and its value, at most.
const CELL_BYTES: usize = 64;

/// The state that a job reads. If that is over, what it has read is void.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Basis {
    /// The newest, at the leader of this term. No other job runs meanwhile.
    Leader(u64),
    /// The applied data at this index.
    Applied(u64),
}

impl Basis {
    pub(crate) fn holds(self, state: &State) -> bool {
        match self {
            Basis::Leader(term) => state.leads_in(term).is_some(),
            Basis::Applied(index) => state.applied.id.index == index && state.is_whole(),
        }
    }
}

/// What stays the same however often a job begins anew.
pub(crate) struct Attempt {
    pub partitions: Rc<Partitions>,
    pub replica: Rc<Replica>,
    pub job: Rc<Job>,
    pub basis: Basis,
    pub now_ms: WallMs,
    pub seed: u64,
    pub pins: RefCell<Cells>,
    /// What has to be loaded.
    pub missing: RefCell<Vec<(NamespaceId, Vec<u8>)>>,
}

/// What a job writes.
#[derive(Default)]
pub(crate) struct Rows {
    pub bytes: Vec<u8>,
    /// The same by namespace and key, with encoded cells.
    pub cells: Vec<(NamespaceId, Vec<u8>, Vec<u8>)>,
    /// What they take in the engine's log, at most.
    weight: usize,
}

impl Rows {
    pub(crate) fn add(&mut self, namespace: NamespaceId, key: &[u8], cell: &Record<'_>) {
        let cell = put_row(&mut self.bytes, namespace, key, cell);
        self.weight += CELL_BYTES + 2 * key.len() + if cell.len() > CELL_BYTES { cell.len() } else { 0 };
        self.cells.push((namespace, key.to_vec(), cell));
    }

    pub(crate) fn is_too_large(&self) -> bool {
        self.weight > STRICT_WRITE_BYTES_MAX
    }
}

/// See the module.
pub(crate) struct View<'a> {
    pub attempt: &'a Attempt,
    /// Where the job can stop and go on later; none: it begins anew.
    yielder: Option<&'a Yielder<'a>>,
    /// It stopped because it takes long, not because something is missing.
    pub is_long: bool,
    /// The newest undecided batch that it has seen.
    pub seen: u64,
    /// The latest deadline that it has seen pass.
    pub passed_ms: WallMs,
}

impl<'a> View<'a> {
    pub(crate) fn new(attempt: &'a Attempt, yielder: Option<&'a Yielder<'a>>) -> View<'a> {
        View { attempt, yielder, is_long: false, seen: 0, passed_ms: 0 }
    }

    pub(crate) fn namespace(&self, space: Space) -> NamespaceId {
        namespace_of(self.attempt.job.namespace, space)
    }

    /// Whether the job may touch this key of a client.
    pub(crate) fn check_slot(&self, key: &[u8]) -> Done {
        if self.attempt.job.slot.is_none_or(|slot| slot == slot_of(key)) { Ok(()) } else { Err(OTHER_SLOT.into()) }
    }

    /// Shows a cell if memory has it, else notes it as missing.
    fn try_cell(&mut self, namespace: NamespaceId, key: &[u8], show: &mut dyn FnMut(Option<&Record<'_>>)) -> Done {
        let Attempt { partitions, replica, basis, now_ms, pins, missing, .. } = self.attempt;
        let (state, pins) = (replica.state.borrow(), pins.borrow());
        if !basis.holds(&state) {
            return Err("ERR the partition has changed".into());
        }
        let mut show = |cell: Option<&Record<'_>>| {
            self.passed_ms = self.passed_ms.max(cell.map_or(0, |cell| passed_ms(cell, *now_ms)));
            show(cell);
        };
        let undecided = state.lead.as_ref().filter(|_| matches!(basis, Basis::Leader(_))).and_then(|lead| lead.cells.get(namespace, key));
        if let Some((batch, bytes)) = undecided.or_else(|| pins.get(namespace, key)) {
            self.seen = self.seen.max(batch);
            show(parse_cell(bytes).ok().as_ref());
            return Ok(());
        }
        // The pieces of a long string are elsewhere.
        let is_whole = |cell: Option<&Record<'_>>| !matches!(cell, Some(Record { body: Body::Chunked { .. }, .. }));
        if let Ok(Some(())) = partitions.engine.peek(replica.token_range.key(namespace, key), |cell, _| is_whole(cell).then(|| show(cell)))
        {
            return Ok(());
        }
        missing.borrow_mut().push((namespace, key.to_vec()));
        Err(CommandError::Retry)
    }

    /// Shows a cell if it is live.
    pub(crate) fn live<R>(
        &mut self,
        namespace: NamespaceId,
        key: &[u8],
        mut show: impl FnMut(Option<&Record<'_>>) -> R,
    ) -> Result<R, CommandError> {
        let (mut shown, now_ms) = (None, self.attempt.now_ms);
        loop {
            match self.try_cell(namespace, key, &mut |cell| shown = Some(show(cell.filter(|cell| cell.is_live(now_ms))))) {
                Err(CommandError::Retry) => self.load()?,
                other => return other.map(|()| shown.expect("it was shown")),
            }
        }
    }

    /// Asks for keys of clients, so that they are loaded together.
    pub(crate) fn want_all<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) -> Done {
        let missed = keys.filter(|key| self.try_cell(self.namespace(Space::Keys), key, &mut |_| ()).is_err()).count();
        if missed > 0 { self.load() } else { Ok(()) }
    }

    /// The version of a client's key; zero if it is absent.
    pub(crate) fn version(&mut self, key: &[u8]) -> Result<Version, CommandError> {
        self.check_slot(key)?;
        self.live(self.namespace(Space::Keys), key, |cell| cell.map_or(Version::ZERO, |cell| cell.version))
    }

    /// The version that `WATCH` compares. Every write of the key changes it, also one that leaves the key absent.
    pub(crate) fn watched_version(&mut self, key: &[u8]) -> Result<Version, CommandError> {
        let version = self.version(key)?;
        if version != Version::ZERO {
            return Ok(version);
        }
        let Attempt { partitions, replica, basis, .. } = self.attempt;
        let state = replica.state.borrow();
        let Some(lead) = state.lead.as_ref().filter(|lead| *basis == Basis::Leader(lead.term)) else {
            return Ok(state.applied.moment.stamp);
        };
        // The client must not get the stamp of a batch that may yet be lost.
        self.seen = self.seen.max(lead.newest());
        Ok(partitions.absent.borrow_mut().version(self.namespace(Space::Keys), key, lead.term, state.moment().stamp))
    }

    fn has(&self, space: Space) -> bool {
        let (namespace, state) = (self.namespace(space), self.attempt.replica.state.borrow());
        self.attempt.partitions.engine.has_namespace(namespace) || state.lead.as_ref().is_some_and(|lead| lead.cells.has(namespace))
    }
}

/// The latest deadline of a cell that is over at `now_ms`; 0: none is. Of the fields of a hash, any may be.
fn passed_ms(cell: &Record<'_>, now_ms: WallMs) -> WallMs {
    match cell.body {
        _ if cell.is_expired(now_ms) => cell.expiry.deadline_ms,
        Body::Collection { of, context, .. } if (1..=now_ms).contains(&due_of(of, context).1) => now_ms,
        _ => 0,
    }
}

impl Keyspace for View<'_> {
    fn look(&mut self, space: Space, key: &[u8], show: &mut dyn FnMut(Option<Stored<'_>>)) -> Done {
        if space == Space::Keys {
            self.check_slot(key)?;
        }
        self.try_cell(self.namespace(space), key, &mut |cell| {
            show(cell.and_then(|cell| {
                let content = match cell.body {
                    Body::Bytes(bytes) => Content::String(bytes),
                    Body::Collection { of, context, .. } => Content::Collection { of, bytes: context },
                    _ => return None,
                };
                Some(Stored { content, deadline_ms: cell.expiry.deadline_ms })
            }));
        })
    }

    fn new_id(&mut self) -> u64 {
        self.attempt.partitions.engine.next_version().hlc()
    }

    fn has_nodes(&self) -> bool {
        self.has(Space::Nodes)
    }

    fn has_times(&self) -> bool {
        self.has(Space::Times)
    }

    fn load(&mut self) -> Done {
        self.yielder.ok_or(CommandError::Retry)?.load(Vec::new())
    }

    fn pause(&mut self) -> Result<u32, CommandError> {
        self.is_long |= self.yielder.is_none();
        self.yielder.ok_or(CommandError::Retry)?.pause()
    }

    fn page(&mut self, _: u64, _: usize) -> Result<Page, CommandError> {
        Err("ERR a script of a strict namespace sees only the keys of its slot".into())
    }

    fn is_long(&self) -> bool {
        self.yielder.is_some()
    }

    fn log(&mut self, line: &str) {
        self.attempt.partitions.node.warn(&format!("a script says: {line}"));
    }
}
