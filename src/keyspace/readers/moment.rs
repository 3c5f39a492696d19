//! One host's part in a cut: its databases as they were at one moment. `crossing::cut` takes all hosts through the steps of `Step`.
//!
//! Writers wait from `Hold` to `Confirm`. The data is then read piece by piece, as fast as its client takes it.

use crate::database::DatabasePart;
use crate::databases::Databases;
use crate::execution::cut_gate::Closed;
use crate::execution::run::storage_error;
use crate::execution::turns::{Held, OLDEST, Turns};
use crate::execution::yielder::Yielder;
use crate::leading::{Leading, Planted};
use crate::messages::coded::{Coded, coded_enum};
use crate::places::order_of;
use crate::readers::frozen::{FrozenDatabase, Grace};
use ringkv_base::limits::CLOCK_SKEW_MS_MAX;
use ringkv_base::time::{Mono, WallMs};
use ringkv_command::db::{CommandError, Db, Done, Space};
use ringkv_command::migrate::rows::{put_rows, put_rows_of};
use ringkv_command::rdb::snapshot::{Contents, put_database, survey};
use ringkv_command::rdb::write::{FieldDeadlines, Sink};
use ringkv_engine::Frozen;
use ringkv_io::executor::signal::{Signal, all};
use ringkv_io::{Class, Io};
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::node::is_snapshot_name;
use ringkv_spread::locks::Owner;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::{Rc, Weak};
use std::time::Duration;

/// Data is passed on in pieces of this size.
pub const PIECE_BYTES: usize = 256 * 1024;
/// Each cut keeps old tables on disk.
const CUTS_MAX: usize = 4;
/// A cut ends after this long without a step. It gives way to a new one after `GIVES_WAY_AFTER`.
const IDLE_MAX: Duration = Duration::from_secs(300);
const GIVES_WAY_AFTER: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// `Step::Keep` is answered within this time. Long commands go on after `CLOSED_IDLE_MAX` without a step: the coordinator may be lost.
const QUEUE_ROUND: Duration = Duration::from_millis(500);
const CLOSED_IDLE_MAX: Duration = QUEUE_ROUND.saturating_mul(3);

/// A base has the keys that expired this long ago. A later change may have run by a clock that is behind.
const BASE_GRACE_MS: u64 = 60_000;
pub const LOST: &str = "NOCUT the data of that moment is gone: a leader has changed, or it was not read for five minutes";
pub(crate) const NOT_HELD: &str = "BUSY a long command or script keeps running, or a partition answers too slowly";

/// What a host is asked to do. A step may come twice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Flush the memtables, so that the cut holds little memory. Answer with the oldest holder of a lock, or with nothing.
    Begin,
    /// Wait for all crossing locks, and keep writers out. Whatever happens, they go on so many milliseconds from now.
    /// Answer with the host's clock.
    Hold(u64),
    /// Keep the data of this moment.
    Freeze,
    /// Let the writers go on, and fail if they have already. Answer with the index and database of each part, once the data is decided.
    /// Their partitions follow.
    Confirm,
    /// Answer with the `Survey` of a part.
    Survey(u16),
    /// Answer with a piece of a part. Pieces count from 0, and an empty one is the end.
    Read {
        index: u16,
        form: Form,
        piece: u64,
    },
    /// Put the data into the snapshot of this name.
    Snapshot(String),
    /// The cut is still in use. Before `Hold`, also keep new long commands out, and wait a while for the commands that hold locks. Answer
    /// with nothing once they have ended.
    Keep,
    End,
    /// `Freeze` for a base of the feed, which has the changes up to this stamp (F6).
    Seal(u64),
    /// `Read` of piece 0, for some of the rows of a part (F14).
    ReadSome(u16, Selection),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// See `ringkv_command::migrate::rows`.
    Rows,
    /// It needs `Step::Survey` first.
    Rdb(FieldDeadlines),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection {
    /// This key, and all that follow it in the part.
    From(Vec<u8>),
    Keys(Vec<Vec<u8>>),
}

coded_enum!(Selection { 0 => From(key), 1 => Keys(keys) });
coded_enum!(Step {
    0 => Begin,
    1 => Hold(ms),
    2 => Freeze,
    3 => Confirm,
    4 => Survey(index),
    5 => Read { index, form, piece },
    6 => Snapshot(name),
    7 => Keep,
    8 => End,
    9 => Seal(stamp),
    10 => ReadSome(index, selection),
});
coded_enum!(Form { 0 => Rows, 1 => Rdb(deadlines) });
coded_enum!(FieldDeadlines { 0 => Redis, 1 => Valkey, 2 => Drop });

struct Moment {
    frozen: Frozen,
    now_ms: WallMs,
    receipt: Receipt,
    /// The parts that may have keys, by index.
    parts: BTreeMap<u16, FrozenPart>,
}

struct FrozenPart {
    database: Rc<DatabasePart>,
    /// The number that its database had then.
    number: u8,
    contents: Cell<Contents>,
    grace: Option<Grace>,
}

impl Moment {
    fn list(&self) -> Vec<u8> {
        let mut out = Vec::from_iter(self.parts.iter().map(|(index, part)| (*index, part.number))).encoded();
        self.parts.values().for_each(|part| part.database.part().partition.put(&mut out));
        out
    }

    fn of(&self, index: u16) -> Result<(&FrozenPart, FrozenDatabase<'_>), CommandError> {
        let part = self.parts.get(&index).ok_or("ERR the cut has no such part")?;
        Ok((
            part,
            FrozenDatabase { database: part.database.stored(), frozen: &self.frozen, grace: part.grace.as_ref(), now_ms: self.now_ms },
        ))
    }
}

#[derive(Default)]
struct Kept {
    used_at: Cell<Mono>,
    gate: Cell<Option<Closed>>,
    /// The owners that held locks when the gate closed.
    ahead: OnceCell<Vec<(Rc<Turns>, BTreeSet<Owner>)>>,
    was_held: Cell<bool>,
    held: RefCell<Option<Vec<Held>>>,
    moment: RefCell<Option<Rc<Moment>>>,
    reading: RefCell<Rc<Reading>>,
    is_ended: Cell<bool>,
}

/// The cuts that a host takes part in, by their ids.
#[derive(Default)]
pub(crate) struct Moments(RefCell<BTreeMap<u64, Rc<Kept>>>);

impl Moments {
    /// # Errors
    /// An error reply for the client.
    pub(crate) async fn step(
        self: &Rc<Moments>,
        databases: &Databases,
        leading: Option<&Leading>,
        id: u64,
        step: Step,
    ) -> Result<Vec<u8>, CommandError> {
        let common = &databases.shared.common;
        if step == Step::Begin {
            self.begin(databases, id)?;
        }
        let kept = self.0.borrow().get(&id).cloned().ok_or(LOST)?;
        let moment = || kept.moment.borrow().clone().ok_or(LOST);
        kept.used_at.set(common.io.now());
        match step {
            Step::Begin => {
                // A full disk must not prevent a backup.
                drop(common.engine.flush_gently().await);
                let oldest = databases.all().filter_map(|database| database.turns.oldest_holder()).min();
                return Ok(oldest.map_or(Vec::new(), |owner| vec![owner.age, owner.coordinator.into(), owner.number].encoded()));
            }
            Step::Hold(ms) => {
                kept.hold(databases, Duration::from_millis(ms).min(LOOK_EVERY)).await?;
                return Ok(databases.shared.feed.summary().clock.encoded());
            }
            Step::Seal(stamp) => kept.seal(databases, stamp)?,
            Step::Freeze => kept.freeze(databases, 0)?,
            Step::Confirm => {
                kept.gate.take();
                kept.held.take().ok_or(NOT_HELD)?;
                let moment = moment()?;
                // This needs the lease, too. So no other leader has taken a write during the hold.
                common.engine.hurry();
                moment.receipt.synced(&common.engine).await.map_err(|error| storage_error(&error))?;
                return Ok(moment.list());
            }
            Step::Survey(index) => {
                let moment = moment()?;
                let (part, database) = moment.of(index)?;
                let found = database.read(|db, _| survey(db), async || !kept.is_ended.get()).await?;
                part.contents.set(found.contents);
                return Ok(found.encode());
            }
            Step::ReadSome(index, selection) => return kept.begin_reading(&common.io, index, Form::Rows, Some(selection)).await,
            Step::Read { index, form, piece: 0 } => return kept.begin_reading(&common.io, index, form, None).await,
            Step::Read { index, piece, .. } => {
                let reading = kept.reading.borrow().clone();
                return reading.take(index, piece).await;
            }
            Step::Snapshot(name) => {
                let moment = kept.moment.take().filter(|_| is_snapshot_name(&name)).ok_or(LOST)?;
                let stored = match leading {
                    Some(leading) => leading.replica.upgrade().ok_or(LOST)?.snapshot(&moment.frozen, &name).await,
                    None => moment.frozen.snapshot(&common.node.snapshots_dir().join(name)).await,
                };
                stored.map_err(|error| storage_error(&error))?;
            }
            Step::Keep if kept.was_held.get() || common.io.planted() == Some(Planted::CutsWithoutHold) => {}
            Step::Keep => return Ok(if kept.queue(databases).await { Vec::new() } else { vec![1] }),
            Step::End => self.end(id),
        }
        Ok(Vec::new())
    }

    fn begin(self: &Rc<Moments>, databases: &Databases, id: u64) -> Done {
        let (common, moments) = (databases.shared.common.clone(), self.clone());
        self.end(id);
        if self.0.borrow().len() >= CUTS_MAX {
            let idle =
                self.0.borrow().iter().find(|(_, kept)| common.io.now().since(kept.used_at.get()) > GIVES_WAY_AFTER).map(|(id, _)| *id);
            self.end(idle.ok_or_else(|| format!("BUSY {CUTS_MAX} backups, exports or snapshots are running already"))?);
        }
        self.0.borrow_mut().insert(id, Rc::default());
        drop(common.io.clone().spawn(Class::Foreground, async move {
            while !common.is_ending()
                && moments.0.borrow().get(&id).is_some_and(|kept| common.io.now().since(kept.used_at.get()) < IDLE_MAX)
            {
                common.io.sleep(LOOK_EVERY).await;
                if let Some(kept) = moments.0.borrow().get(&id).filter(|kept| common.io.now().since(kept.used_at.get()) > CLOSED_IDLE_MAX) {
                    kept.gate.take();
                }
            }
            moments.end(id);
        }));
        Ok(())
    }

    pub(crate) fn keep(&self, id: u64, now: Mono) {
        if let Some(kept) = self.0.borrow().get(&id) {
            kept.used_at.set(now);
        }
    }

    pub(crate) fn end(&self, id: u64) {
        if let Some(kept) = self.0.borrow_mut().remove(&id) {
            kept.is_ended.set(true);
            kept.gate.take();
            kept.held.take();
            kept.reading.take().finish(Err(LOST.into()));
        }
    }
}

impl Kept {
    async fn begin_reading(&self, io: &Io, index: u16, form: Form, selection: Option<Selection>) -> Result<Vec<u8>, CommandError> {
        let (reading, moment) = (Rc::new(Reading { index: Some(index), ..Reading::default() }), self.moment.borrow().clone().ok_or(LOST)?);
        drop(io.spawn(Class::Foreground, reading.clone().produce(moment, index, form, selection)));
        self.reading.replace(reading.clone()).finish(Err(LOST.into()));
        reading.take(index, 0).await
    }

    /// Returns whether the commands ahead of the cut have ended within one round.
    async fn queue(&self, databases: &Databases) -> bool {
        self.gate.set(Some(databases.shared.cut_gate.close()));
        let ahead = self.ahead.get_or_init(|| databases.all().map(|database| (database.turns.clone(), database.turns.holders())).collect());
        let ended = all(ahead.iter().map(|(turns, owners)| turns.wait_for_release(owners)).collect());
        databases.shared.common.io.within(QUEUE_ROUND, ended).await.is_some()
    }

    async fn hold(self: &Rc<Kept>, databases: &Databases, limit: Duration) -> Done {
        let io = databases.shared.common.io.clone();
        let until = io.now().plus(limit);
        if self.was_held.replace(true) {
            return Err(NOT_HELD.into());
        }
        // In the order of volumes, as all who lock several databases.
        let take_all = async {
            let mut held = Vec::new();
            for database in databases.all().filter(|_| io.planted() != Some(Planted::CutsWithoutHold)) {
                held.push(database.turns.take_writes(OLDEST).await.map_err(|error| storage_error(&error))?);
            }
            Ok::<_, String>(held)
        };
        let held = io.within(limit, take_all).await.ok_or(NOT_HELD)??;
        self.held.replace(Some(held));
        let kept: Weak<Kept> = Rc::downgrade(self);
        drop(io.clone().spawn(Class::Foreground, async move {
            io.sleep_until(until).await;
            drop(kept.upgrade().map(|kept| kept.held.take()));
        }));
        Ok(())
    }

    fn seal(&self, databases: &Databases, stamp: u64) -> Done {
        let feed = &databases.shared.feed;
        if !feed.is_planted(ringkv_feed::Planted::CutWithoutSeal) {
            feed.log_seal(stamp).map_err(|_| NOT_HELD)?;
        }
        self.freeze(databases, BASE_GRACE_MS)
    }

    fn freeze(&self, databases: &Databases, grace_ms: u64) -> Done {
        let common = &databases.shared.common;
        // A part that is new since the hold may have writers.
        let is_held = self.held.borrow().as_ref().is_some_and(|held| held.len() == databases.all().count());
        if !is_held && common.io.planted() != Some(Planted::CutsWithoutHold) {
            return Err(NOT_HELD.into());
        }
        // A group reclaims keys twice the skew after their deadline, and a lone node at once.
        let (now_ms, skew_ms) = (common.io.wall_ms(), if common.engine.has_journal() { CLOCK_SKEW_MS_MAX } else { 0 });
        let reclaimed_ms = now_ms.saturating_sub(skew_ms);
        let grace = |it: &DatabasePart| Grace {
            now_ms: now_ms + skew_ms,
            reclaimed_ms,
            map: it.is_spread().then(|| it.map()),
            partition: it.vnode,
        };
        let part = |it: &Rc<DatabasePart>| {
            (
                it.index,
                FrozenPart {
                    database: it.clone(),
                    number: it.number.get(),
                    contents: Cell::default(),
                    grace: (grace_ms > 0).then(|| grace(it)),
                },
            )
        };
        self.moment.replace(Some(Rc::new(Moment {
            frozen: common.engine.freeze().ok_or("BUSY the disk does not keep up with the writes, or is full")?,
            now_ms: common.io.wall_ms().saturating_sub(grace_ms),
            receipt: Receipt::of_all(&common.engine),
            parts: databases.all().filter(|it| it.has_storage() && it.has(Space::Keys)).map(part).collect(),
        })));
        Ok(())
    }
}

/// The pieces of one part, on their way from the task that makes them.
#[derive(Default)]
struct Reading {
    index: Option<u16>,
    pieces: RefCell<VecDeque<Vec<u8>>>,
    /// How many pieces were given, and the last one. Its answer may have been lost.
    given: Cell<u64>,
    last: RefCell<Vec<u8>>,
    /// Set when no more pieces come.
    outcome: OnceCell<Done>,
    changed: Signal,
}

impl Reading {
    fn finish(&self, outcome: Done) {
        self.outcome.get_or_init(|| outcome);
        self.changed.raise();
    }

    async fn produce(self: Rc<Reading>, moment: Rc<Moment>, index: u16, form: Form, selection: Option<Selection>) {
        let (part, database) = match moment.of(index) {
            Ok(found) => found,
            Err(error) => return self.finish(Err(error)),
        };
        let has_room = async || {
            self.changed.until(|| self.pieces.borrow().is_empty() || self.outcome.get().is_some()).await;
            self.outcome.get().is_none()
        };
        let (reading, about, order) = (self.clone(), (part.number, part.contents.get()), order_of(part.database.volume));
        let write = move |db: &mut Db<'_>, yielder: &Yielder<'_>| {
            let mut sink = Pieces { reading: &reading, yielder, bytes: Vec::new() };
            match (form, selection) {
                (Form::Rows, None) => put_rows(db, 0, &mut sink)?,
                (Form::Rows, Some(Selection::From(key))) => put_rows(db, order.place(&key), &mut sink)?,
                (Form::Rows, Some(Selection::Keys(keys))) => {
                    keys.iter().try_for_each(|key| put_rows_of(db, key, order.place(key), &mut sink))?
                }
                (Form::Rdb(field_deadlines), _) => put_database(db, about, field_deadlines, &mut sink)?,
            }
            sink.pass_on()
        };
        self.finish(database.read(write, has_room).await);
    }

    async fn take(&self, index: u16, piece: u64) -> Result<Vec<u8>, CommandError> {
        let is_next = || self.index == Some(index) && self.given.get() == piece;
        self.changed.until(|| !is_next() || !self.pieces.borrow().is_empty() || self.outcome.get().is_some()).await;
        self.outcome.get().cloned().unwrap_or(Ok(()))?;
        if is_next() {
            self.last.replace(self.pieces.borrow_mut().pop_front().unwrap_or_default());
            self.given.set(piece + 1);
            self.changed.raise();
        }
        if self.index != Some(index) || self.given.get().checked_sub(1) != Some(piece) {
            return Err("ERR the pieces of a part are read in their order".into());
        }
        Ok(self.last.borrow().clone())
    }
}

/// Cuts what is written into pieces, and suspends the writer until they are taken.
struct Pieces<'a> {
    reading: &'a Reading,
    yielder: &'a Yielder<'a>,
    bytes: Vec<u8>,
}

impl Pieces<'_> {
    fn pass_on(&mut self) -> Done {
        self.reading.pieces.borrow_mut().extend(self.bytes.chunks(PIECE_BYTES).map(<[u8]>::to_vec));
        self.bytes.clear();
        self.bytes.shrink_to(2 * PIECE_BYTES);
        self.reading.changed.raise();
        self.yielder.pause().map(drop)
    }
}

impl Sink for Pieces<'_> {
    fn bytes(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    fn drain(&mut self) -> Done {
        if self.bytes.len() >= PIECE_BYTES / 8 * 7 { self.pass_on() } else { Ok(()) }
    }
}
