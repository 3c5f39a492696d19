//! Carrying out commands: one alone, or all of a transaction. Each runs whole in one turn of the core, or it has not happened. One that
//! takes longer than a turn may begins anew, see `long`.

use super::computed::{Computed, Edits};
use super::database::Database;
use super::figures::{Looks, RunCounts};
use super::pins::Pins;
use super::program::{Step, Work};
use super::scripting::gate_of;
use super::view::{View, Visibility};
use super::yielder::Yielder;
use crate::flow::budget::Reservation;
use crate::flow::receipt::Receipt;
use ringkv_base::limits::{CHUNK_BYTES, ELEMENT_BYTES_MAX, VALUE_BYTES_MAX};
use ringkv_base::prng::Prng;
use ringkv_base::time::WallMs;
use ringkv_command::ahead::find_leaves;
use ringkv_command::db::{Class, CommandError, Db, Done, FIRST_SLICE, Space, TOO_MUCH, Writes};
use ringkv_command::table::{CommandSpec, Flag};
use ringkv_command::words::row_of;
use ringkv_engine::EngineError;
use ringkv_wire::resp::{Answer, Args};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// So much may every command hold of what it loads.
const LOADED_BYTES_FREE: usize = 64 * 1024;
/// A bundle ends where its client has so many bytes of answers to take.
const BUNDLE_ANSWERS_BYTES: usize = 64 * 1024;
/// Scripts that take longer together run one by one. Others are served between them then, and the slow log gets the time of each.
const BUNDLE_SCRIPTS_MAX: Duration = Duration::from_millis(1);
/// More keys than these are not written within one turn.
const WRITTEN_AT_ONCE: usize = 8192;

/// Commands that run together, and are each one by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bundle {
    /// Those before one that fails or lacks something have run.
    Reads,
    /// If one fails or lacks something, none has run: `Retry::Yield`.
    Writes,
}

/// What stays the same however often a command begins anew.
pub(crate) struct Attempt {
    pub now_ms: WallMs,
    random: u64,
    pub pins: RefCell<Pins>,
    /// What the pins may hold, of that which all commands may.
    reservation: Option<(usize, Reservation)>,
    /// With more in its pins, it becomes a long command, which can let go of them.
    pub(super) bytes_max: usize,
    /// It reads for a client that may see the last durable value of a key to which others write now. Said before each run.
    pub may_be_older: Cell<bool>,
    bundle: Option<Bundle>,
    /// The bundle's commands name elements of collections.
    has_elements: bool,
    /// Commands of the bundle that have run.
    pub ran: Cell<usize>,
}

impl Attempt {
    pub(crate) fn new(database: &Database) -> Attempt {
        let io = database.io();
        let (now_ms, random) = (io.wall_ms(), io.random_u64());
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
        }
    }

    pub(crate) fn of_bundle(database: &Database, bundle: Bundle, rows: &[&CommandSpec]) -> Attempt {
        let has_elements = rows.iter().any(|row| row.element > 0);
        Attempt { bundle: Some(bundle), has_elements, ..Attempt::new(database) }
    }

    /// What its commands see.
    fn view<'a>(&'a self, database: &'a Database, yielder: Option<&'a Yielder<'a>>) -> View<'a> {
        View {
            engine: &database.shared.common.engine,
            database,
            pins: &self.pins,
            yielder,
            is_long: false,
            missing: Vec::new(),
            seen: Receipt::FULFILLED,
            now_ms: self.now_ms,
            looks: Looks::default(),
            visibility: if self.may_be_older.get() { Visibility::MayBeOlder } else { Visibility::Newest },
        }
    }

    /// The same for another command, without what was loaded, if that is much.
    pub(crate) fn lightened(self, database: &Database) -> Attempt {
        if self.pins.borrow().bytes() > LOADED_BYTES_FREE { Attempt::new(database) } else { self }
    }

    /// Loads what a command missed. Where all commands hold too much, this one lets go of what it has, and begins anew when there is room.
    ///
    /// # Errors
    /// Of the disk.
    pub(crate) async fn load(&mut self, database: &Rc<Database>, missing: Vec<(Space, Vec<u8>)>) -> Result<(), EngineError> {
        let admit = &database.shared.common.admit;
        let (at_once, mut missing) = (admit.reads_at_once(read_bytes_max(&missing)), missing.into_iter());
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
            let reserved = self.reservation.as_ref().map_or(LOADED_BYTES_FREE, |(bytes, _)| *bytes);
            if held <= reserved {
                continue;
            }
            // It may need more, and is not to begin anew for each piece.
            let bytes = 2 * held;
            self.reservation = None;
            self.reservation = admit.loaded.try_take(bytes).map(|reservation| (bytes, reservation));
            if self.reservation.is_none() {
                self.pins.borrow_mut().clear();
                let reservation = admit.loaded.take(bytes).await.map(|reservation| (bytes, reservation));
                *self = Attempt { reservation, bytes_max: self.bytes_max, ..Attempt::new(database) };
                return Ok(());
            }
        }
    }
}

/// What the first read of one of these gives at most. A longer node is stored in chunks, which are read apart.
fn read_bytes_max(missing: &[(Space, Vec<u8>)]) -> usize {
    if missing.iter().all(|(space, _)| *space == Space::Nodes) { CHUNK_BYTES } else { ELEMENT_BYTES_MAX }
}

/// What must happen before commands run again. They have changed nothing so far.
#[derive(Debug)]
pub(crate) enum Retry {
    /// Load these keys from disk.
    Load(Vec<(Space, Vec<u8>)>),
    /// The commands take too long for one turn. Run them with `Database::run_long`, which yields to other clients.
    Yield,
    /// Pause, because flushes or compactions are behind.
    Backoff,
}

/// Why commands were not committed.
#[derive(Debug)]
pub(crate) enum RunError {
    Retry(Retry),
    Failed(EngineError),
}

impl From<EngineError> for RunError {
    fn from(error: EngineError) -> RunError {
        if matches!(error, EngineError::Overloaded) { RunError::Retry(Retry::Backoff) } else { RunError::Failed(error) }
    }
}

/// What an error of storage is to a client of Redis: the words by which its libraries know it.
pub(crate) fn storage_error(error: &EngineError) -> String {
    match error {
        EngineError::DiskFull => "OOM command not allowed: the disk is full. Reads and deletes go on".to_owned(),
        EngineError::TooLarge => {
            format!("{TOO_MUCH} (in a cluster, {} MiB), or has run into another bound. Nothing of it has happened", VALUE_BYTES_MAX >> 20)
        }
        other => format!("MISCONF {other}"),
    }
}

/// A command that found nothing to take.
pub(crate) fn is_nothing(answer: &[u8]) -> bool {
    matches!(answer, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n")
}

/// Tells of keys that a reading command looked for in vain.
fn note_misses(db: &mut Db<'_>, args: Args<'_>) {
    let Some(row) = row_of(args).filter(|row| row.has_flag(Flag::ReadOnly) && row.takes(args.len())) else { return };
    for place in row.key_places(args) {
        if db.exists(&args[place]) == Ok(false) {
            db.event(Class::Miss, "keymiss", &args[place]);
        }
    }
}

impl Database {
    /// Runs commands as one: all of their writes are one record. Answers are appended, and an error of one is its answer; then nothing of
    /// it is written, and the others go on. Once the receipt is fulfilled, the answers may be shown.
    ///
    /// # Errors
    /// Nothing has happened yet.
    pub(crate) fn run<'a>(
        self: &Rc<Database>,
        steps: impl ExactSizeIterator<Item = Step<'a>> + Clone,
        attempt: &Attempt,
        answer: &mut Answer<'_>,
    ) -> Result<Receipt, RunError> {
        // Each step is a lookup at least.
        if steps.len() > FIRST_SLICE as usize || attempt.pins.borrow().bytes() > attempt.bytes_max {
            return Err(RunError::Retry(Retry::Yield));
        }
        let begun = answer.out.len();
        let done = self.compute(steps, attempt, None, answer).and_then(|computed| match computed.writes.len() {
            0..=WRITTEN_AT_ONCE => Ok(self.commit(&computed, attempt.now_ms)?),
            _ => Err(RunError::Retry(Retry::Yield)),
        });
        if done.is_err() {
            answer.out.truncate(begun);
        }
        done
    }

    /// Runs commands up to what they write. On a stage they stop now and then; else one that takes long gives `Retry::Yield`.
    /// The answers before the last one share a quota.
    pub(super) fn compute<'a>(
        &self,
        steps: impl ExactSizeIterator<Item = Step<'a>> + Clone,
        attempt: &Attempt,
        yielder: Option<&Yielder<'_>>,
        answer: &mut Answer<'_>,
    ) -> Result<Computed, RunError> {
        let (is_only, shared) = (steps.len() == 1, &self.shared);
        let (mut writes, wants_misses) = self.empty_writes(steps.len(), attempt.random);
        let (mut random, mut ran) = (Prng::new(attempt.random), RunCounts::default());
        // Within one turn, nobody else sees what this changes in place.
        let edits = Edits(shared.clone());
        let (mut view, mut scripts_began, begun) = (attempt.view(self, yielder), None, answer.out.len());
        self.look_ahead(attempt, &mut Db::new(&mut view, &mut writes, &mut random, attempt.now_ms), steps.clone());
        for Step { run, args } in steps {
            let at = answer.out.len();
            if attempt.bundle.is_some() && matches!(run, Work::Script(_)) && scripts_began.is_none() {
                scripts_began = Some(self.io().read_clock());
            }
            view.looks = Looks::default();
            let mut db = Db::new(&mut view, &mut writes, &mut random, attempt.now_ms);
            let done = self.run_step(&mut db, run, args, answer);
            if wants_misses {
                note_misses(&mut db, args);
            }
            match done {
                Ok(()) if matches!(run, Work::Trial(_)) => edits.forget(&mut writes),
                Ok(()) if matches!(run, Work::Waiting(_)) && is_nothing(&answer.out[at..]) => edits.forget(&mut writes),
                // A script has returned an error, which is counted where it runs by itself.
                Ok(()) if scripts_began.is_some() && answer.out.get(at) == Some(&b'-') => return Err(RunError::Retry(Retry::Yield)),
                Ok(()) => ran.looked(args, view.looks),
                Err(_) if attempt.bundle == Some(Bundle::Reads) && attempt.ran.get() > 0 => {
                    answer.out.truncate(at);
                    break;
                }
                Err(CommandError::Reply(_)) if attempt.bundle.is_some() => return Err(RunError::Retry(Retry::Yield)),
                Err(CommandError::Reply(text)) => {
                    // Alone, it has changed nothing, whatever it had begun. What a script did before its error stays, as in Redis.
                    if is_only && (!matches!(run, Work::Script(_)) || yielder.is_some_and(Yielder::is_ended)) {
                        edits.forget(&mut writes);
                    }
                    answer.out.truncate(at);
                    answer.error(&text);
                    ran.failed(text);
                }
                Err(CommandError::Retry) if view.visibility == Visibility::Mixed => return Err(RunError::Retry(Retry::Load(Vec::new()))),
                Err(CommandError::Retry) if view.is_long => return Err(RunError::Retry(Retry::Yield)),
                Err(CommandError::Retry) => return Err(RunError::Retry(Retry::Load(view.missing))),
            }
            if writes.memory() > writes.memory_max || at - begun > writes.quota_bytes {
                return Err(RunError::Failed(EngineError::TooLarge));
            }
            if scripts_began.is_some_and(|began| self.io().read_clock().since(began) > BUNDLE_SCRIPTS_MAX) {
                return Err(RunError::Retry(Retry::Yield));
            }
            attempt.ran.set(attempt.ran.get() + 1);
            if attempt.bundle.is_some() && answer.out.len() >= BUNDLE_ANSWERS_BYTES {
                break;
            }
            if yielder.is_some() {
                // The next command has its own.
                attempt.pins.borrow_mut().clear();
            }
        }
        // It begins anew, and then sees the newest of all keys.
        if view.visibility == Visibility::Mixed || view.visibility == Visibility::Older && !writes.is_empty() {
            return Err(RunError::Retry(Retry::Load(Vec::new())));
        }
        Ok(Computed { writes, seen: view.seen, ran, edits })
    }

    /// Finds the leaves that the commands of a bundle need, all together.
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

    /// What commands write into, and whether somebody wants to hear of keys that they do not find.
    fn empty_writes(&self, commands: usize, seed: u64) -> (Writes, bool) {
        let (shared, events) = (&self.shared, self.shared.events.borrow());
        let mut writes = Writes::new(!events.is_empty(), seed);
        let wants = |class: Class| events.contains(class as u8 as char);
        writes.memory_max = shared.common.admit.written_max;
        writes.quota_bytes = shared.quota_bytes();
        writes.expect(commands);
        (writes.wants_new, writes.shown) = (wants(Class::New), shared.are_scripts_shown.get().then(Vec::new));
        (writes, wants(Class::Miss))
    }

    fn run_step(&self, db: &mut Db<'_>, run: Work, args: Args<'_>, answer: &mut Answer<'_>) -> Done {
        db.work(1)?;
        match run {
            Work::Pure(run) | Work::Waiting(run) | Work::Trial(run) => db.run(run, args, answer),
            Work::Script(user) => {
                db.gate = (!self.shared.common.users.is_unbounded(user)).then(|| gate_of(self.shared.common.clone(), user, args));
                if let Some(script) = self.shared.scripting.run(db, args, answer)? {
                    self.shared.observer().iter().for_each(|observer| observer.learned(script.clone()));
                }
                Ok(())
            }
            Work::Own(row) => Err(format!("ERR {} is carried out by its session", row.name).into()),
        }
    }

    /// Loads keys into `pins`, until those have more than `full_at` bytes.
    pub(super) async fn fetch(
        self: &Rc<Database>,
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
        let (read_bytes, mut missing) = (read_bytes_max(&missing), missing.into_iter().peekable());
        while missing.peek().is_some() && pins.borrow().bytes() <= full_at {
            let some: Vec<_> = missing.by_ref().take(admit.reads_at_once(read_bytes)).collect();
            // What lies there is known only afterwards.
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
