//! Runs a command, a transaction or a bundle. It either completes within one turn of the core or has no effect. If it needs more than one
//! turn, it starts again as a long command: see `long`.

use crate::database::DatabasePart;
use crate::execution::computed::{Computed, Edits};
use crate::execution::pins::Pins;
use crate::execution::program::{Step, Work};
use crate::execution::replay::{self, DIVERGED};
use crate::execution::scripting::Scripting;
use crate::execution::scripting::gate_of;
use crate::execution::view::{Guard, View, Visibility};
use crate::execution::yielder::Yielder;
use crate::figures::{Looks, RunCounts};
use crate::shared::{BEHIND_PAUSE, Shared};
use ringkv_base::limits::{CHUNK_BYTES, CONNECTION_OUT_BYTES_FREE, ELEMENT_BYTES_MAX, VALUE_BYTES_MAX};
use ringkv_base::prng::Prng;
use ringkv_base::time::WallMs;
use ringkv_command::db::stress::{self, Path, Size};
use ringkv_command::db::{Class, CommandError, Db, Done, FIRST_SLICE, Space, TOO_MUCH, Writes};
use ringkv_command::effects::READONLY;
use ringkv_command::storage::ahead::find_leaves;
use ringkv_command::table::words::row_of;
use ringkv_command::table::{CommandSpec, Flag};
use ringkv_engine::EngineError;
use ringkv_runtime::flow::account::{Lease, Stage};
use ringkv_runtime::flow::overdraft::NO_MEMORY;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::resp::{Answer, Args};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// A command may hold this many loaded bytes without a reservation.
pub(crate) const LOADED_BYTES_FREE: usize = 64 * 1024;
/// After this many loads and waits for locks, a command runs as a long command. That loads in place and blocks other writers meanwhile.
/// For scale: a new score in a large sorted set that is only on disk takes a dozen loads.
pub(crate) const LOADS_MAX: usize = 24;
/// A bundle ends once its client has this many bytes of unsent replies.
const BUNDLE_ANSWERS_BYTES: usize = 64 * 1024;
/// If the scripts of a bundle take longer in total, they run one by one. Then other clients are served in between, and the slow log gets
/// the time of each script.
const BUNDLE_SCRIPTS_MAX: Duration = Duration::from_millis(1);
/// How the error begins if a command needs a group without a leader.
pub const CLUSTER_DOWN: &str = "CLUSTERDOWN ";
pub const DISK_FULL: &str = "OOM command not allowed: the disk is full. Reads and deletes go on";
/// Native clients cannot send SCRIPT KILL, so a script of a strict namespace ends after `STRICT_RUN_MS_MAX`.
pub(crate) const TOO_SLOW: &str = "ERR a script of a strict namespace may take 5 s; nothing was written";
/// The most writes that are committed within one turn.
const WRITTEN_AT_ONCE: usize = 8192;

/// Independent commands of a pipeline that run together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bundle {
    /// Read commands. If one fails or needs the disk, the commands before it still count as run.
    Reads,
    /// Commands that may write. If one fails or needs the disk, none has run.
    Writes,
}

/// The state that a command keeps across its retries: time, random seed and loaded values.
pub struct Attempt {
    pub now_ms: WallMs,
    random: u64,
    pub pins: RefCell<Pins>,
    /// The bytes that the pins may hold, reserved from the core's account.
    reservation: Option<Lease>,
    /// If the pins hold more, the command becomes a long command, which can release them.
    pub(crate) bytes_max: usize,
    /// Whether a read may return the last durable value of a key that has newer writes. The caller sets it before each run.
    pub may_be_older: Cell<bool>,
    bundle: Option<Bundle>,
    /// Whether some command of the bundle names an element of a collection.
    has_elements: bool,
    /// How many commands of the bundle have run.
    pub ran: Cell<usize>,
    /// If it is set, it gets the offset at which each reply ends.
    pub(crate) ends: Option<RefCell<Vec<usize>>>,
    pub(crate) guard: Guard,
}

impl Attempt {
    pub fn new(database: &DatabasePart) -> Attempt {
        if stress::is_on() {
            database.shake();
        }
        let io = database.io();
        let now_ms = io.wall_ms();
        let random = io.random_u64();
        Attempt {
            now_ms,
            random,
            pins: RefCell::default(),
            reservation: None,
            bytes_max: database.shared.pinned_bytes_max() + 2 * VALUE_BYTES_MAX,
            may_be_older: Cell::new(false),
            bundle: None,
            has_elements: false,
            ran: Cell::new(0),
            ends: None,
            guard: Guard::Owner,
        }
    }

    #[inline]
    pub fn of_bundle(database: &DatabasePart, bundle: Bundle, rows: &[&CommandSpec]) -> Attempt {
        let has_elements = rows.iter().any(|row| row.element > 0);
        Attempt { bundle: Some(bundle), has_elements, ..Attempt::new(database) }
    }

    /// Only upkeep has another guard than `Owner`. It also works on the expired data that the horizon keeps.
    #[inline]
    pub(crate) fn set_guard(&mut self, guard: Guard, shared: &Shared) {
        self.guard = guard;
        if guard != Guard::Owner {
            self.now_ms = shared.within_horizon(self.now_ms);
        }
    }

    /// The view through which its commands read.
    pub(crate) fn view<'a>(&'a self, database: &'a DatabasePart, yielder: Option<&'a Yielder<'a>>) -> View<'a> {
        View {
            engine: &database.shared.common.engine,
            database,
            pins: &self.pins,
            yielder,
            is_long: false,
            guard: if database.is_guarded() { self.guard } else { Guard::None },
            barred: None,
            window: None,
            missing: Vec::new(),
            seen: Receipt::FULFILLED,
            now_ms: self.now_ms,
            looks: Looks::default(),
            visibility: if self.may_be_older.get() { Visibility::MayBeOlder } else { Visibility::Newest },
        }
    }

    #[inline]
    fn count_step(&self, reply_end: usize) {
        self.ran.set(self.ran.get() + 1);
        if let Some(ends) = &self.ends {
            ends.borrow_mut().push(reply_end);
        }
    }

    /// Reuses the attempt for another command, or starts a new one if this one has loaded much.
    pub(crate) fn lightened(self, database: &DatabasePart) -> Attempt {
        if self.pins.borrow().bytes() > LOADED_BYTES_FREE { Attempt::new(database) } else { self }
    }

    /// Waits for what a command needs before it runs here again. Returns how much that counts towards `LOADS_MAX`.
    ///
    /// # Errors
    /// A disk has failed.
    pub(crate) async fn prepare(&mut self, database: &Rc<DatabasePart>, retry: Retry) -> Result<usize, EngineError> {
        match retry {
            Retry::Load(missing) => self.load(database, missing).await?,
            Retry::Barred(Barred::Locked { place, writes }) => {
                self.pins.borrow_mut().clear();
                self.reservation = None;
                database.turns.wait_for_place(place, writes, self.now_ms).await?;
                self.now_ms = database.io().wall_ms();
            }
            Retry::Machine => {
                self.pins.borrow_mut().clear();
                self.reservation = None;
                database.shared.scripting.idle().await;
                self.now_ms = database.io().wall_ms();
                // A script that needs the disk would wait again after each load. As a long command it keeps the machine.
                return Ok(LOADS_MAX / 2);
            }
            Retry::Backoff => {
                database.io().sleep(BEHIND_PAUSE).await;
                return Ok(0);
            }
            Retry::Yield | Retry::Room(_) | Retry::Barred(Barred::Foreign) => unreachable!("such a command runs in another way"),
        }
        Ok(1)
    }

    /// Loads the keys that a command missed. If the core's budget is used up, the attempt releases its pins, waits for memory and starts
    /// again.
    ///
    /// # Errors
    /// A disk read failed.
    pub async fn load(&mut self, database: &Rc<DatabasePart>, missing: Vec<(Space, Vec<u8>)>) -> Result<(), EngineError> {
        let admit = &database.shared.common.admit;
        // Ranks are loaded by an attempt of their own, which may need the overdraft.
        if missing.iter().any(|(space, _)| *space == Space::Ranks) {
            self.reservation = self.reservation.take().map(|lease| admit.account.charge(Stage::Load, lease.bytes()));
        }
        let at_once = admit.reads_at_once(read_bytes_max(&missing));
        let mut missing = missing.into_iter();
        loop {
            let some: Vec<_> = missing.by_ref().take(at_once).collect();
            if some.is_empty() {
                return Ok(());
            }
            database.fetch(some, &self.pins, self.bytes_max).await?;
            let held = self.pins.borrow().bytes();
            if held > self.bytes_max {
                return Ok(());
            }
            let reserved = self.reservation.as_ref().map_or(stress::size(Size::Loaded, LOADED_BYTES_FREE), Lease::bytes);
            if held <= reserved {
                continue;
            }
            // Reserve twice as much, so that a command that needs more does not restart for each key.
            let bytes = 2 * held;
            self.reservation = None;
            self.reservation = admit.account.holder(Stage::Load).try_reserve(bytes).filter(|_| !stress::happens(Path::ReservationRefused));
            if self.reservation.is_none() {
                self.pins.borrow_mut().clear();
                let reservation = Some(admit.account.reserve(Stage::Load, bytes).await);
                *self = Attempt { reservation, bytes_max: self.bytes_max, guard: self.guard, ..Attempt::new(database) };
                return Ok(());
            }
        }
    }
}

/// The most bytes that the first read of one of these keys returns. A longer node is stored in chunks, which are read separately.
fn read_bytes_max(missing: &[(Space, Vec<u8>)]) -> usize {
    if missing.iter().all(|(space, _)| *space == Space::Nodes) { CHUNK_BYTES } else { ELEMENT_BYTES_MAX }
}

/// What must happen before commands run again. They have changed nothing so far.
#[derive(Debug)]
pub enum Retry {
    /// Load these keys from disk.
    Load(Vec<(Space, Vec<u8>)>),
    /// The commands take too long for one turn. Run them with `DatabasePart::run_long`, which yields to other clients.
    Yield,
    /// Pause, because flushes or compactions are behind.
    Backoff,
    /// Wait for the long script that runs on the core's Lua machine.
    Machine,
    /// Wait for memory for a reply of this length.
    Room(usize),
    Barred(Barred),
}

impl Retry {
    /// Whether `Attempt::prepare` can wait for it.
    #[inline]
    pub(crate) fn is_wait(&self) -> bool {
        !matches!(self, Retry::Yield | Retry::Room(_) | Retry::Barred(Barred::Foreign))
    }
}

/// Why a command may not use a key here and now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Barred {
    /// A crossing command has locked it. Wait with `Turns::wait_for_place`.
    Locked { place: u64, writes: bool },
    /// Another partition owns it. Run the commands with `Crossing::run`.
    Foreign,
}

/// Why commands were not committed.
#[derive(Debug)]
pub enum RunError {
    Retry(Retry),
    Failed(EngineError),
}

impl From<EngineError> for RunError {
    fn from(error: EngineError) -> RunError {
        if matches!(error, EngineError::Overloaded) { RunError::Retry(Retry::Backoff) } else { RunError::Failed(error) }
    }
}

/// The Redis error reply for a storage error. It begins with a code that client libraries know.
pub fn storage_error(error: &EngineError) -> String {
    const REPLIES: [&str; 6] = [CLUSTER_DOWN, "BUSY ", READONLY, DIVERGED, TOO_SLOW, NO_MEMORY];
    match error {
        EngineError::DiskFull => DISK_FULL.to_owned(),
        EngineError::TooLarge => format!("{TOO_MUCH} (see --memory), or has run into another bound. Nothing of it has happened"),
        EngineError::Stopped(why) if REPLIES.iter().any(|start| why.starts_with(start)) => why.clone(),
        other => format!("MISCONF {other}"),
    }
}

/// Asked before a commit: whether there is memory for replies of this length.
pub type HasRoom<'a> = &'a dyn Fn(usize) -> bool;

/// A reply of up to this length always has room.
#[inline]
pub fn free_reply_bytes() -> usize {
    stress::size(Size::Reply, CONNECTION_OUT_BYTES_FREE)
}

#[inline]
pub fn lacks_room(has_room: HasRoom<'_>, bytes: usize) -> bool {
    bytes > free_reply_bytes() && !has_room(bytes)
}

/// Whether a reply is null: the command found nothing to take.
pub fn is_nothing(answer: &[u8]) -> bool {
    matches!(answer, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n")
}

/// What must happen before a command that stopped with `CommandError::Retry` runs again.
fn retry_of(view: View<'_>, is_script: bool) -> Retry {
    if let Some(barred) = view.barred {
        Retry::Barred(barred)
    } else if view.visibility == Visibility::Mixed {
        Retry::Load(Vec::new())
    } else if is_script && view.database.shared.scripting.is_running() {
        Retry::Machine
    } else if view.is_long {
        Retry::Yield
    } else {
        Retry::Load(view.missing)
    }
}

/// Adds the values of keys to writes that lack them, for a commit in parcels or else for a strict namespace. Returns true if the commands
/// must run again.
fn add_values(mut db: Db<'_>, has_parcels: bool) -> Result<bool, EngineError> {
    match if has_parcels { db.write_expiring_whole() } else { db.write_whole() } {
        Err(CommandError::Reply(_)) if has_parcels => Err(EngineError::TooLarge),
        done => Ok(done.is_err()),
    }
}

/// The last checks before a commit: the written keys pass the guard, and no older value was read together with a newer one or a write.
#[inline]
fn check_outcome(view: &mut View<'_>, writes: &Writes) -> Result<(), Retry> {
    if view.guard != Guard::None
        && writes.rows().iter().any(|write| write.space == Space::Keys && view.check(&write.key, true).is_err())
        && let Some(barred) = view.barred
    {
        return Err(Retry::Barred(barred));
    }
    let is_too_old = view.visibility == Visibility::Mixed || view.visibility == Visibility::Older && !writes.is_empty();
    if is_too_old { Err(Retry::Load(Vec::new())) } else { Ok(()) }
}

/// Call it after each command of a bundle. Each one is a change of its own in the feed.
#[inline(always)]
fn bundle_goes_on(writes: &mut Writes, answer: &Answer<'_>) -> bool {
    writes.end_change();
    answer.out.len() < BUNDLE_ANSWERS_BYTES
}

/// Emits a `keymiss` event for each missing key of a read-only command.
pub(crate) fn note_misses(db: &mut Db<'_>, args: Args<'_>) {
    let Some(row) = row_of(args).filter(|row| row.has_flag(Flag::ReadOnly) && row.takes(args.len())) else { return };
    for place in row.key_places(args) {
        if db.exists(&args[place]) == Ok(false) {
            db.event(Class::Miss, "keymiss", &args[place]);
        }
    }
}

impl DatabasePart {
    /// Runs commands atomically and commits their writes as one log record. Their replies are appended to `answer`, and may be sent once
    /// the receipt is fulfilled. A command that fails gets an error reply and writes nothing; the others still run.
    ///
    /// # Errors
    /// Nothing was committed, and `answer` is as it was.
    pub fn run<'a>(
        self: &Rc<DatabasePart>,
        steps: impl ExactSizeIterator<Item = Step<'a>> + Clone,
        attempt: &Attempt,
        answer: &mut Answer<'_>,
    ) -> Result<Receipt, RunError> {
        self.run_if(&|_| true, steps, attempt, answer)
    }

    /// `run` that commits only if the replies have room.
    ///
    /// # Errors
    /// As `run`.
    pub fn run_if<'a>(
        self: &Rc<DatabasePart>,
        has_room: HasRoom<'_>,
        steps: impl ExactSizeIterator<Item = Step<'a>> + Clone,
        attempt: &Attempt,
        answer: &mut Answer<'_>,
    ) -> Result<Receipt, RunError> {
        // Each step costs at least one lookup.
        if steps.len() > FIRST_SLICE as usize || attempt.pins.borrow().bytes() > attempt.bytes_max {
            return Err(RunError::Retry(Retry::Yield));
        }
        let (begun, capacity) = (answer.out.len(), answer.out.capacity());
        let done = self.compute(steps, attempt, None, answer).and_then(|computed| match computed.writes.len() {
            // A blocked client must be served right after the write that it waits for, before the next command runs.
            _ if attempt.bundle == Some(Bundle::Writes) && self.is_awaited(&computed.writes) => Err(RunError::Retry(Retry::Yield)),
            _ if lacks_room(has_room, answer.out.len() - begun) => Err(RunError::Retry(Retry::Room(answer.out.len() - begun))),
            0..=WRITTEN_AT_ONCE if self.fits_one_record(&computed.writes) => Ok(self.commit(&computed, attempt.now_ms)?),
            _ => Err(RunError::Retry(Retry::Yield)),
        });
        if done.is_err() {
            let dropped = answer.out.drain(begun..).len();
            // The commands may wait now, and nobody pays for that memory. A long string reserves it before it misses a piece.
            if dropped.max(answer.out.capacity().saturating_sub(capacity)) > CONNECTION_OUT_BYTES_FREE {
                *answer.out = answer.out.clone();
            }
        }
        done
    }

    fn is_awaited(&self, writes: &Writes) -> bool {
        self.shared.observer().is_some_and(|observer| observer.is_awaited(self.index, writes))
    }

    /// Runs commands and collects their writes, without committing them. With a yielder they pause after each slice of work. Without one, a
    /// slow command gives `Retry::Yield`. All replies but the last share one quota.
    pub(crate) fn compute<'a>(
        &self,
        steps: impl ExactSizeIterator<Item = Step<'a>> + Clone,
        attempt: &Attempt,
        yielder: Option<&Yielder<'_>>,
        answer: &mut Answer<'_>,
    ) -> Result<Computed, RunError> {
        let (mut writes, wants_misses) = self.shared.empty_writes(steps.len(), attempt.random);
        self.begin_recording(&mut writes, attempt.guard);
        let (mut random, mut ran) = (Prng::new(attempt.random), RunCounts::default());
        writes.perhaps_cut_slice((attempt.guard == Guard::Owner).then_some(attempt.random));
        let (edits, mut view) = (self.begin_edits(), attempt.view(self, yielder));
        let (mut scripts_began, begun, is_only) = (None, answer.out.len(), steps.len() == 1);
        self.look_ahead(attempt, &mut Db::new(&mut view, &mut writes, &mut random, attempt.now_ms), steps.clone());
        for Step { run, args } in steps {
            if attempt.bundle.is_some() && matches!(run, Work::Script(_)) && scripts_began.is_none() {
                scripts_began = Some(self.io().read_clock());
            }
            view.looks = Looks::default();
            let (at, mut db) = (answer.out.len(), Db::new(&mut view, &mut writes, &mut random, attempt.now_ms));
            let done = self.run_step(&mut db, Step { run, args }, answer);
            if wants_misses {
                note_misses(&mut db, args);
            }
            match done {
                Ok(()) if matches!(run, Work::Trial(_)) => edits.forget(&mut writes),
                Ok(()) if matches!(run, Work::Waiting(_)) && is_nothing(&answer.out[at..]) => edits.forget(&mut writes),
                // The script returned an error. It runs again alone, where errors are counted.
                Ok(()) if scripts_began.is_some() && answer.out.get(at) == Some(&b'-') => return Err(RunError::Retry(Retry::Yield)),
                Ok(()) => ran.looked(args, view.looks),
                Err(_) if attempt.bundle == Some(Bundle::Reads) && attempt.ran.get() > 0 => {
                    answer.out.truncate(at);
                    break;
                }
                Err(CommandError::Reply(_)) if attempt.bundle.is_some() => return Err(RunError::Retry(Retry::Yield)),
                Err(CommandError::Reply(text)) if matches!(run, Work::Replay) => return Err(replay::failure(&text)),
                Err(CommandError::Reply(text)) => {
                    // A single command loses its partial writes. A script keeps those before its error, as in Redis, unless it was killed.
                    if is_only && (!matches!(run, Work::Script(_)) || yielder.is_some_and(Yielder::is_ended)) {
                        edits.forget(&mut writes);
                    }
                    answer.out.truncate(at);
                    answer.error(&text);
                    ran.failed(text);
                }
                Err(CommandError::Retry) => return Err(RunError::Retry(retry_of(view, matches!(run, Work::Script(_))))),
            }
            if writes.is_too_large() || at - begun > writes.quota_bytes {
                return Err(RunError::Failed(EngineError::TooLarge));
            }
            let is_slow = scripts_began.is_some_and(|began| self.io().read_clock().since(began) > BUNDLE_SCRIPTS_MAX);
            if is_slow || writes.has_rewritten && attempt.bundle.is_some() {
                return Err(RunError::Retry(Retry::Yield));
            }
            attempt.count_step(answer.out.len());
            if attempt.bundle.is_some() && !bundle_goes_on(&mut writes, answer) {
                break;
            }
            if yielder.is_some() {
                // The next command loads its own pins.
                attempt.pins.borrow_mut().clear();
            }
        }
        let has_parcels = yielder.is_some() && self.needs_record(&writes) && self.needs_several_records(&writes);
        if (has_parcels || self.is_strict()) && add_values(Db::new(&mut view, &mut writes, &mut random, attempt.now_ms), has_parcels)? {
            return Err(RunError::Retry(retry_of(view, false)));
        }
        check_outcome(&mut view, &writes).map_err(RunError::Retry)?;
        Ok(Computed { writes, seen: view.seen, ran, edits })
    }

    #[inline(always)]
    fn run_step(&self, db: &mut Db<'_>, step: Step<'_>, answer: &mut Answer<'_>) -> Done {
        match step.run {
            Work::Replay => self.replay_step(db, step.args, answer.out),
            _ => self.shared.run_step(db, self.volume, step, answer),
        }
    }

    /// The guard that undoes edits in place unless they are committed. No other command runs within this turn, so none sees them.
    #[inline]
    fn begin_edits(&self) -> Edits {
        assert!(!self.has_pending_edits(), "the edits of the previous command were stored or undone");
        Edits(self.shared.clone())
    }

    /// Looks up the leaves that the commands of a bundle need, all together.
    fn look_ahead<'a>(&self, attempt: &Attempt, db: &mut Db<'_>, steps: impl Iterator<Item = Step<'a>>) {
        let mut row: Option<&CommandSpec> = None;
        let key_and_element = |Step { args, .. }: Step<'a>| {
            row = row.filter(|row| row.is_named(args)).or_else(|| row_of(args));
            args.get(1).zip(args.get(row.filter(|row| row.element > 0)?.element.into()))
        };
        if attempt.has_elements && self.shared.kept.borrow().has_heads() {
            find_leaves(db, steps.filter_map(key_and_element));
        }
    }

    /// Loads keys into `pins`, until the pins hold more than `full_at` bytes.
    pub(crate) async fn fetch(
        self: &Rc<DatabasePart>,
        missing: Vec<(Space, Vec<u8>)>,
        pins: &RefCell<Pins>,
        full_at: usize,
    ) -> Result<(), EngineError> {
        let is_wide = |space: &Space| matches!(space, Space::Functions | Space::Pages | Space::Ranks);
        let (wide, missing): (Vec<_>, Vec<_>) = missing.into_iter().partition(|(space, _)| is_wide(space));
        for (space, name) in wide {
            match space {
                Space::Ranks => self.fill_ranks(&name).await?,
                Space::Pages => {
                    let page = self.page_of(&name).await?;
                    pins.borrow_mut().add_page(name, page);
                }
                _ => {
                    if let Some(observer) = self.shared.observer() {
                        observer.fetch_functions().await?;
                    }
                }
            }
        }
        let admit = &self.shared.common.admit;
        let read_bytes = read_bytes_max(&missing);
        let mut missing = missing.into_iter().peekable();
        while missing.peek().is_some() && pins.borrow().bytes() <= full_at {
            let some: Vec<_> = missing.by_ref().take(admit.reads_at_once(read_bytes)).collect();
            // The sizes are unknown before the read, so reserve the maximum.
            let permit = admit.read(read_bytes * some.len()).await;
            let (found, large) = self.load(some).await?;
            drop(permit);
            found.into_iter().for_each(|pin| pins.borrow_mut().add(pin));
            for (at, string) in large.into_iter().enumerate() {
                if at > 0 && pins.borrow().bytes() > full_at {
                    break;
                }
                let _permit = admit.read(string.len).await;
                let pin = self.load_large(string).await?;
                pins.borrow_mut().add(pin);
            }
        }
        Ok(())
    }
}

impl Shared {
    /// An empty set of writes, and whether `keymiss` events are enabled.
    #[inline(always)]
    pub(crate) fn empty_writes(&self, commands: usize, seed: u64) -> (Writes, bool) {
        let events = self.events.borrow();
        let mut writes = Writes::new(!events.is_empty(), seed);
        let wants = |class: Class| events.contains(class as u8 as char);
        writes.memory_max = self.common.admit.limits.written_bytes;
        writes.quota_bytes = self.quota_bytes();
        writes.expect(commands);
        writes.only_removes = self.common.engine.refuses_data();
        writes.wants_new = wants(Class::New);
        writes.shown = self.are_scripts_shown.get().then(Vec::new);
        (writes, wants(Class::Miss))
    }

    #[inline]
    pub(crate) fn run_step(&self, db: &mut Db<'_>, volume: u8, step: Step<'_>, answer: &mut Answer<'_>) -> Done {
        self.run_step_on(&self.scripting, db, volume, step, answer)
    }

    #[inline(always)]
    pub(crate) fn run_step_on(
        &self,
        scripting: &Scripting,
        db: &mut Db<'_>,
        volume: u8,
        Step { run, args }: Step<'_>,
        answer: &mut Answer<'_>,
    ) -> Done {
        db.work(1)?;
        db.pause_beside(args.span_bytes())?;
        if crate::places::is_strict(volume) {
            db.default_ttl_ms = Some(self.common.node.redis().strict.default_ttl_ms(volume));
        }
        match run {
            Work::Pure(run) | Work::Waiting(run) | Work::Trial(run) => db.run(run, args, answer),
            Work::Script(user) => {
                db.gate = gate_of(&self.common, user, volume, args);
                if let Some(script) = scripting.run(db, args, answer)?
                    && let Some(observer) = self.observer()
                {
                    observer.learned(script);
                }
                Ok(())
            }
            Work::Replay => unreachable!("effects have programs of their own"),
            Work::Own(row) => Err(format!("ERR {} is carried out by its session", row.name).into()),
        }
    }
}
