//! A host's answers: it locks and reads keys (rules X1 to X3), and does what a coordinator asks of a whole part.

use super::hints::{Extent, add_hinted_nodes, short_bytes_max};
use super::messages::{Read, Reply, Request, Value, Values, Wishes};
use super::{Answered, Crossing};
use crate::collections::ids::GROUP_IDS_FROM;
use crate::database::DatabasePart;
use crate::execution::run::Attempt;
use crate::execution::scripting::{Ended, RunningScript};
use crate::execution::turns::Held;
use crate::execution::view::{Guard, View};
use crate::places::{Part, place_of};
use crate::upkeep;
use ringkv_base::record::{CollectionType, Version};
use ringkv_command::db::current::committed;
use ringkv_command::db::{CommandError, Content, Keyspace, Space};
use ringkv_engine::{EngineError, PREFETCH_MAX};
use ringkv_io::Boxed;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_spread::PartitionId;
use ringkv_spread::locks::{Claim, Mode, Owner, Verdict};
use ringkv_wire::command::Durability;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

/// A reply has room for values of this length from the start.
const USUAL_BYTES: usize = 128;
const RESERVED_BYTES_MAX: usize = 1 << 20;

/// What one try of a crossing command holds in one part.
pub(super) struct Visit {
    database: Rc<DatabasePart>,
    held: Held,
    /// It has got an exclusive lock.
    is_writer: Cell<bool>,
    is_builder: Cell<bool>,
    script: Cell<Option<Rc<RunningScript>>>,
}

impl Visit {
    fn claim_of(&self, read: &Read) -> Claim {
        let places = read.keys.args().iter().map(|key| self.database.place(key)).collect();
        Claim { mode: read.mode, places, range: None, stops_local: true }
    }

    /// Returns the reply if the claim is refused.
    async fn acquire(&self, claim: Claim, is_patient: bool) -> Result<Option<Reply>, EngineError> {
        Ok(match self.held.acquire(&claim, is_patient).await? {
            Verdict::Granted => {
                self.is_writer.update(|is_writer| is_writer || claim.mode == Mode::Exclusive);
                None
            }
            Verdict::Full => Some(Reply::TooManyLocks),
            Verdict::Die | Verdict::Wait => Some(Reply::GiveWay(claim)),
        })
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        self.database.visits.update(|visits| visits - 1);
        self.database.builders_ended.update(|ended| ended + u64::from(self.is_builder.get()));
    }
}

impl Crossing {
    /// The visit that a request belongs to, if any.
    pub(super) fn visit(&self, part: Part, request: &Request) -> Option<Rc<Visit>> {
        Some(self.visit_of(request.owner()?, part))
    }

    fn visit_of(&self, owner: Owner, part: Part) -> Rc<Visit> {
        let begin = || {
            let database = self.databases.part(part).clone();
            database.visits.update(|visits| visits + 1);
            Rc::new(Visit {
                held: database.turns.holder(owner),
                database,
                is_writer: Cell::new(false),
                is_builder: Cell::new(false),
                script: Cell::new(None),
            })
        };
        self.visits.borrow_mut().entry((owner, part)).or_insert_with(begin).clone()
    }

    pub(super) fn end_visit(&self, owner: Owner, part: Part) {
        self.visits.borrow_mut().remove(&(owner, part));
        self.visit_ended.raise();
    }

    pub(super) fn end_visits_of(&self, coordinator: PartitionId) {
        let ended: Vec<_> = self.visits.borrow_mut().extract_if(|(owner, _), _| owner.coordinator == coordinator).collect();
        drop(ended);
        self.visit_ended.raise();
    }

    /// Waits until this log has the writes of all crossing commands that are committed by now. Such a command is answered before its
    /// hosts have stored it. Locks hide that from a leader's readers, but followers have no locks.
    pub async fn await_deliveries(&self) {
        let Some(groups) = &self.groups else { return };
        self.visit_ended.until(|| !groups.is_gated.get()).await;
        let writers: Vec<_> = self.visits.borrow().iter().filter(|(_, visit)| visit.is_writer.get()).map(|(name, _)| *name).collect();
        for name in writers {
            self.visit_ended.until(|| !self.visits.borrow().contains_key(&name)).await;
        }
    }

    /// Some owners keep their locks for long. See `Turns::stall`.
    pub(super) fn stall_visits(&self, is_stuck: impl Fn(&Owner) -> bool, why: &str) {
        let (owners, parts): (BTreeSet<Owner>, BTreeSet<Part>) =
            self.visits.borrow().keys().filter(|(owner, _)| is_stuck(owner)).copied().unzip();
        parts.into_iter().for_each(|part| self.databases.part(part).turns.stall(owners.clone(), why));
    }

    /// The locks of a core's commands stay until the next start, so nobody may wait for them.
    pub(super) fn fail_visits(&self, core: u16, why: &str) {
        for (_, visit) in self.visits.borrow().iter().filter(|((owner, _), _)| owner.coordinator == core) {
            visit.held.let_writers_in();
            visit.database.turns.fail(why);
        }
    }

    pub(super) async fn serve(self: &Rc<Crossing>, from: u16, part: Part, visit: Option<Rc<Visit>>, request: Request) -> Answered {
        match (request, visit) {
            (Request::Read(read), Some(visit)) => self.read(from, &visit, &read).await,
            (Request::Run(job), _) => {
                let mut replies = self.databases.part(part).run_forwarded(&job).await?;
                replies.receipt = self.decided(from, replies.receipt).await?;
                if let Some(delivered) =
                    self.databases.shared.observer().filter(|_| job.rows.is_empty()).and_then(|it| it.deliver_messages())
                {
                    delivered.await;
                }
                Ok(Reply::Ran(replies))
            }
            (request, Some(visit)) => Box::pin(self.serve_visit(from, &visit, request)).await,
            (request, None) => self.serve_others(from, part, request).await,
        }
    }

    /// X3: another core gets only what is durable. This core gets the receipt, because its commit follows in the same log.
    async fn decided(&self, from: u16, seen: Receipt) -> Result<Receipt, EngineError> {
        let engine = &self.common.engine;
        if from == self.databases.here() {
            return Ok(seen);
        }
        if !seen.is_synced(engine) {
            engine.hurry();
            seen.synced(engine).await?;
        }
        Ok(Receipt::FULFILLED)
    }

    /// Under `interval`, a command that only reads does not wait for the disk.
    fn must_be_decided(database: &DatabasePart, mode: Mode) -> bool {
        mode == Mode::Exclusive || database.durability() == Durability::Sync
    }

    async fn read(self: &Rc<Crossing>, from: u16, visit: &Visit, read: &Read) -> Answered {
        let (database, keys) = (&visit.database, read.keys.args());
        if let Some(refusal) = visit.acquire(visit.claim_of(read), read.is_patient).await? {
            return Ok(refusal);
        }
        if !keys.iter().all(|key| database.owns(key)) {
            return Ok(Reply::NotOwner((*database.map()).clone()));
        }
        if let Some((reader, observer)) = read.wishes.reader.and_then(|reader| Some((reader, database.shared.observer()?))) {
            keys.iter().for_each(|key| observer.has_read(reader, database.volume, key));
        }
        let mut values = Values {
            rows: Vec::with_capacity(keys.len() + read.nodes.len()),
            bytes: Vec::with_capacity(USUAL_BYTES * keys.len()),
            ..Values::default()
        };
        let mut attempt = Attempt::new(database);
        attempt.guard = Guard::None;
        values.now_ms = attempt.now_ms;
        loop {
            let missing = read_from_memory(attempt.view(database, None), read, &mut values);
            if missing.is_empty() {
                break;
            }
            Box::pin(database.fetch_some(missing, &attempt.pins)).await?;
        }
        if !read.hints.element_keys.is_empty() || read.hints.extents.contains(&Extent::Tree) {
            add_hinted_nodes(attempt.view(database, None), read, &mut values);
        }
        if let Some(flag) = read.wishes.flag {
            for (at, key) in keys.iter().enumerate() {
                self.watch_for(from, flag, database, key, values.rows.get(at).is_some_and(|value| value.bytes.is_none()));
            }
        }
        values.is_disk_full = self.common.engine.is_disk_full();
        values.clock = self.common.engine.clock();
        values.seen =
            if Crossing::must_be_decided(database, read.mode) { self.decided(from, values.seen).await? } else { Receipt::FULFILLED };
        values.hinted.is_unlocked = read.hints.is_last && values.rows.len() >= keys.len() && !has_nodes(&values);
        if values.hinted.is_unlocked {
            self.end_visit(read.owner, database.part());
        }
        Ok(Reply::Values(values))
    }

    /// Takes the locks of a `Read` in a part of this core, for a command that holds none.
    pub(super) async fn lock_here(&self, part: Part, read: &Read) -> Answered {
        let visit = self.visit_of(read.owner, part);
        Ok(visit.acquire(visit.claim_of(read), true).await?.unwrap_or(Reply::Done))
    }

    async fn serve_visit(&self, from: u16, visit: &Visit, request: Request) -> Answered {
        let (database, engine) = (&visit.database, &self.common.engine);
        match request {
            Request::Lock { is_patient, claim, .. } => {
                let takes_range = claim.mode == Mode::Exclusive && claim.range.is_some();
                let keeps_writers_out = takes_range && !claim.stops_local;
                if let Some(refusal) = visit.acquire(claim, is_patient).await? {
                    return Ok(refusal);
                }
                if keeps_writers_out {
                    visit.held.keep_writers_out().await;
                }
                // The coordinator may list the range. A key that is missing there must not come back after a crash.
                let seen = if takes_range { self.decided(from, Receipt::of_all(engine)).await? } else { Receipt::FULFILLED };
                let has_data = database.has(Space::Keys) || database.has(Space::Nodes);
                let (map, is_disk_full) = ((*database.map()).clone(), engine.is_disk_full());
                return Ok(Reply::Locked { map, has_data, is_disk_full, seen, clock: engine.clock() });
            }
            Request::Busy { script, is_only, .. } => {
                let running = database.shared.scripting.note(database.volume, self.common.io.now(), (script, is_only), &Ended::default());
                visit.script.set(Some(running));
                database.turns.admission.wake_all();
            }
            Request::Build { subtrees, .. } => {
                database.builders_begun.update(|begun| begun + u64::from(!visit.is_builder.replace(true)));
                subtrees.nodes.iter().filter(|(id, _)| *id < GROUP_IDS_FROM).for_each(|(id, _)| engine.observe(Version::put(*id, 0)));
                database.store_ahead(subtrees).await?;
            }
            _ => unreachable!("no other request has a visit"),
        }
        Ok(Reply::Done)
    }

    fn serve_others<'a>(self: &'a Rc<Crossing>, from: u16, part: Part, request: Request) -> Boxed<'a, Answered> {
        Box::pin(async move {
            let database = || self.databases.part(part);
            match request {
                Request::StoreOrder(key) => database().store_order(&key).await?,
                Request::Page { from, limit } => {
                    return database().own_keys_from(from, limit).await.map(|(heads, next)| Reply::Page(heads, next));
                }
                Request::Count => return Ok(Reply::Count(database().own_size().await)),
                Request::Empty => _ = self.decided(from, empty(database()).await?).await?,
                Request::MakeRoom { written } => {
                    let room = &database().room;
                    if written > 0 {
                        room.add_written(written);
                    }
                    let fits = database().make_room().await?;
                    return Ok(Reply::Room { fits, taken: room.taken.get() + room.written.get() });
                }
                Request::Measure => return database().own_bytes().await.map(Reply::Bytes),
                Request::Evict { policy, wanted, taken } => return database().evict(policy, wanted, taken).await.map(Reply::Evicted),
                Request::Ask(question) => {
                    let observer = self.databases.shared.observer().ok_or(EngineError::Overloaded)?;
                    return observer.answer_group(question).await.map(Reply::Told);
                }
                Request::Maps => return Ok(Reply::Maps(self.databases.all().map(|part| (part.volume, (*part.map()).clone())).collect())),
                Request::Move => {
                    let trouble = self.move_own_keys(part).await.err().map(|stop| stop.text());
                    let map = (*self.databases.map(part.volume)).clone();
                    self.decided(from, Receipt::of_all(&self.common.engine)).await?;
                    return Ok(Reply::Moved(map, trouble));
                }
                Request::Feed(request) => return self.serve_feed(request).await.map(Reply::Told),
                Request::Replay(bytes) => return self.serve_replay(part, bytes).await.map(Reply::Told),
                Request::Retire => return self.retire().await,
                Request::DeliverAll => self.deliver_all().await?,
                Request::Cut(id, step) => return Ok(self.serve_cut(id, step).await),
                Request::Learn(maps) => maps.iter().for_each(|(volume, map)| self.databases.learn_map(*volume, map)),
                Request::Serve(maps) => {
                    self.adopt_maps(maps);
                    upkeep::begin(&self.databases);
                    self.begin_feed();
                }
                _ => unreachable!("`serve` answers the others"),
            }
            Ok(Reply::Done)
        })
    }
}

/// Removes all keys of a part that a crossing command has locked.
pub(super) async fn empty(database: &Rc<DatabasePart>) -> Result<Receipt, EngineError> {
    let emptied = database.empty().await;
    if let Some(observer) = database.shared.observer() {
        observer.emptied(database);
    }
    emptied
}

fn has_nodes(values: &Values) -> bool {
    let mut heads = values.rows.iter().filter_map(|value| value.collection.zip(value.bytes_in(&values.bytes)));
    heads.any(|(of, head)| !ringkv_command::roots_of(of, head).is_ok_and(|roots| roots.is_empty()))
}

/// Appends the next values, up to the first that needs the disk. Returns what must be loaded for it and for later ones.
fn read_from_memory(mut view: View<'_>, read: &Read, values: &mut Values) -> Vec<(Space, Vec<u8>)> {
    let keys = read.keys.args();
    // `read_key` marks the keys that it finds as used.
    view.set_silent(true);
    for at in values.rows.len()..keys.len() + read.nodes.len() {
        if values.bytes.len() >= read.bytes_max {
            break;
        }
        if at.is_multiple_of(PREFETCH_MAX) && at + 1 < keys.len() {
            view.database.prefetch((at..keys.len().min(at + PREFETCH_MAX)).filter_map(|at| keys.get(at)), false);
        }
        let is_next = at == values.rows.len();
        // It is filled in place: a copy would wait for the stores of its fields.
        values.rows.push(Value::default());
        let value = values.rows.last_mut().expect("it was pushed");
        let mut keep = |bytes: &[u8]| {
            let start = values.bytes.len() as u32;
            if at == PREFETCH_MAX / 2 {
                // The first values tell how long the others are.
                values.bytes.reserve((values.bytes.len() * keys.len() / at).min(RESERVED_BYTES_MAX));
            }
            values.bytes.extend_from_slice(if is_next { bytes } else { &[] });
            start..values.bytes.len() as u32
        };
        let found = match keys.get(at) {
            Some(key) => {
                let may_omit = read.hints.extents.get(at) == Some(&Extent::Metadata);
                let omitted = read_key(&mut view, key, (&read.wishes, may_omit), value, &mut keep);
                omitted.map(|len| values.hinted.omitted.extend(len.filter(|_| is_next).map(|len| (at as u32, len as u32))))
            }
            None => view.node(read.nodes[at - keys.len()], &mut |node| value.bytes = node.map(&mut keep)),
        };
        debug_assert!(found.is_ok() || found == Err(CommandError::Retry) && !view.missing.is_empty(), "only the disk stops a read");
        if found.is_err() || !is_next {
            values.rows.pop();
        }
    }
    values.seen = values.seen.and(view.seen);
    view.missing
}

/// Returns the length of a string that it has left out.
fn read_key(
    view: &mut View<'_>,
    key: &[u8],
    (wishes, may_omit): (&Wishes, bool),
    value: &mut Value,
    keep: &mut impl FnMut(&[u8]) -> std::ops::Range<u32>,
) -> Result<Option<usize>, CommandError> {
    value.used = Some(view.database.room.uses.of_new_key());
    if wishes.with_versions {
        value.version = view.version_of(key)?;
    }
    let (database, now_ms, mut omitted) = (view.database, view.now_ms, None);
    view.set_window(may_omit.then_some(0..0));
    let found = committed(view, key, &mut |stored| {
        let Some(stored) = stored else { return };
        let (bytes, collection) = match stored.content {
            Content::String(bytes) if may_omit && bytes.len() > short_bytes_max() => {
                omitted = Some(bytes.len());
                (&bytes[..0], None)
            }
            Content::String(bytes) => (bytes, None),
            Content::Collection { of, bytes } => (bytes, Some(of)),
        };
        value.bytes = Some(keep(bytes));
        value.collection = collection;
        value.deadline_ms = stored.deadline_ms;
        value.used = Some(database.room.uses.of(place_of(key), now_ms));
        if !wishes.is_silent {
            database.room.use_key(key, now_ms);
        }
        if collection == Some(CollectionType::SortedSet)
            && ringkv_command::roots_of(CollectionType::SortedSet, bytes).is_ok_and(|roots| !roots.is_empty())
        {
            database.shared.rank_indexes.borrow_mut().keep_stored(database.index, key, now_ms);
        }
    });
    let omitted = view.set_window(None).or(omitted);
    found.map(|()| omitted)
}
