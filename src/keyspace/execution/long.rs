//! Commands that take long: a script that runs for seconds, a range of a million elements, the transaction of a bulk job.
//!
//! Such a command runs as a coroutine and yields after each slice of work, so the core serves other clients meanwhile. It waits for disk
//! reads instead of starting again. Other writes to its database wait until it ends. Reads go on, and see the state before the command.

use crate::database::DatabasePart;
use crate::execution::commit::{CELL_BYTES, admission_of};
use crate::execution::computed::Computed;
use crate::execution::pins::Pins;
use crate::execution::program::{Portion, Work};
use crate::execution::queue::TicketGuard;
use crate::execution::run::{Attempt, Barred, HasRoom, Retry, RunError, TOO_SLOW, lacks_room};
use crate::execution::scripting::Ended;
use crate::execution::turns::Held;
use crate::execution::view::Guard;
use crate::execution::yielder::{Want, Yielder};
use crate::parts::Committed;
use crate::shared::BEHIND_PAUSE;
use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult};
use ringkv_base::limits::CHUNK_BYTES;
use ringkv_base::time::WallMs;
use ringkv_command::db::stress::{self, Path, Size};
use ringkv_command::db::{Done, Space, Writes};
use ringkv_command::storage::nodes::Subtrees;
use ringkv_engine::EngineError;
use ringkv_io::executor::signal::race;
use ringkv_io::memory::allocator::Growth;
use ringkv_io::{Boxed, Class};
use ringkv_runtime::flow::account::{Account, Lease, Stage};
use ringkv_runtime::flow::overdraft::{Builder, NO_MEMORY, Verdict};
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::resp::Answer;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// The stack of a coroutine. The library functions of scripts can nest deeply.
const STACK_BYTES: usize = 2 * 1024 * 1024;
/// A long command commits as one log record up to this many bytes and writes. Larger commits are written directly as tables.
const RECORD_BYTES_MAX: usize = 4 * 1024 * 1024;
const RECORD_ROWS_MAX: usize = 8192;
/// A long command builds so much without the account. Each database runs one at a time.
pub(crate) const BUILT_BYTES_FREE: usize = 1 << 20;
/// A large commit takes about 1 / this of its writes' memory beside them.
const COMMIT_PART: usize = 2;

/// A running long command, which ends with a `T`.
pub(crate) struct CommandCoroutine<T: 'static> {
    coroutine: Coroutine<(), Want, T, DefaultStack>,
    /// Set to an error reply to make the command stop.
    pub ended: Ended,
    growth: Growth,
}

impl<T> CommandCoroutine<T> {
    pub(crate) fn begin(run: impl FnOnce(&Yielder<'_>) -> T + 'static) -> std::io::Result<CommandCoroutine<T>> {
        let ended = Ended::default();
        let to_end = ended.clone();
        let coroutine = Coroutine::with_stack(DefaultStack::new(STACK_BYTES)?, move |inner: &corosensei::Yielder<(), Want>, ()| {
            run(&Yielder { inner, ended: &to_end })
        });
        Ok(CommandCoroutine { coroutine, ended, growth: Growth::default() })
    }

    pub(crate) fn resume(&mut self) -> CoroutineResult<Want, T> {
        self.growth.during(|| self.coroutine.resume(()))
    }

    /// About the memory of the reply and the writes that it has built so far.
    pub(crate) fn built_bytes(&self) -> usize {
        self.growth.bytes()
    }
}

impl<T> Drop for CommandCoroutine<T> {
    /// Runs the coroutine to its end, so that it drops the values on its stack. Every further step of the command fails.
    fn drop(&mut self) {
        self.ended.set(Some("ERR the command was given up"));
        while !self.coroutine.done() {
            let _ = self.coroutine.resume(());
        }
    }
}

#[inline]
fn record_bytes(writes: &Writes) -> usize {
    writes.bytes() + CELL_BYTES * writes.len()
}

/// What the caller of `run_long` is asked.
#[derive(Clone, Copy)]
pub struct Checks<'a> {
    /// Asked once other writers are kept out. True: the commands do not run.
    pub is_lost: &'a dyn Fn() -> bool,
    pub has_room: HasRoom<'a>,
    /// Asked after each slice with the bytes built so far, while other writers are kept out. True: the run ends with `Retry::Room`.
    pub stops_at: &'a dyn Fn(usize) -> bool,
}

impl<'a> Checks<'a> {
    pub fn new(is_lost: &'a dyn Fn() -> bool, has_room: HasRoom<'a>) -> Checks<'a> {
        Checks { is_lost, has_room, stops_at: &|_| false }
    }

    /// For the whole reply. The last slice can have built most of it, from values that are in memory.
    fn refuses_reply(&self, bytes: usize) -> bool {
        (self.stops_at)(bytes) || lacks_room(self.has_room, bytes)
    }
}

/// Pays for what a long command builds.
struct Payer {
    lease: Lease,
    /// Upkeep has none, because a command with the overdraft may wait for it.
    builder: Option<Builder>,
}

impl Payer {
    /// See `Builder::check`. False: there is no room, and the command must start again.
    ///
    /// # Errors
    /// The process is at its memory limit.
    async fn pay(&mut self, built_bytes: usize, due_bytes: usize, may_restart: bool) -> Result<bool, EngineError> {
        if let Some(builder) = &mut self.builder {
            match builder.check(built_bytes, due_bytes).await {
                Verdict::Refuse => return Err(EngineError::Stopped(NO_MEMORY.to_owned())),
                Verdict::Wait if may_restart => return Ok(false),
                Verdict::Wait | Verdict::GoOn => {}
            }
        }
        let more = built_bytes.saturating_sub(BUILT_BYTES_FREE + self.lease.bytes());
        if more > 0 && !self.lease.try_grow(more, more) {
            if may_restart {
                return Ok(false);
            }
            self.lease.resize(self.lease.bytes() + more);
        }
        Ok(true)
    }

    /// Waits until a command that holds no lock may build `bytes`.
    async fn wait(&mut self, account: &Rc<Account>, bytes: usize) {
        self.lease.resize(0);
        account.count_slowed(Stage::Build);
        if let Some(builder) = &mut self.builder {
            builder.wait().await;
        }
        self.lease = account.reserve(Stage::Build, bytes).await;
    }
}

/// How one run of a long command has ended.
enum Outcome {
    Committed(Receipt, Vec<u8>),
    Retry(Retry),
    /// There is no room for the bytes that it has built.
    Unpaid(usize, Payer),
}

/// While this guard lives, the sweep skips the database's new nodes.
struct Unfinished(Rc<DatabasePart>);

impl Unfinished {
    fn begin(database: &Rc<DatabasePart>) -> Unfinished {
        database.unfinished_from.set(database.engine().next_version().hlc());
        Unfinished(database.clone())
    }

    /// Waits until a commit is stored, and frees its memory in slices. Other writers stay out until then.
    async fn end(self, storing: Option<Boxed<'static, ()>>, mut writes: Writes, _held: (Option<Held>, Payer)) {
        if let Some(storing) = storing {
            storing.await;
        }
        while writes.dismantle() {
            self.0.io().yield_now().await;
        }
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        self.0.unfinished_from.set(u64::MAX);
    }
}

/// What a long command holds while it runs.
struct LongLocks {
    /// `None` if its caller holds the database.
    quiet: Option<Held>,
    /// `None` if it has no script.
    machine: Option<TicketGuard>,
}

impl DatabasePart {
    /// Runs slow commands atomically, and returns their receipt and replies. Returns `None` if `checks.is_lost` says so.
    /// `is_alone` says that the caller already holds the database exclusively.
    ///
    /// In a cluster, a client's command returns in the turn of its commit, so that its note has its reply. The database may admit nobody
    /// for a while after that.
    ///
    /// # Errors
    /// Nothing was committed. A `Retry` is `Barred::Foreign` or `Room`.
    pub async fn run_long(
        self: &Rc<DatabasePart>,
        program: Portion,
        (is_alone, is_resp3): (bool, bool),
        guard: Guard,
        checks: Checks<'_>,
    ) -> Result<Option<(Receipt, Vec<u8>)>, RunError> {
        let has_script = program.steps().any(|step| matches!(step.run, Work::Script(_)));
        let account = &self.shared.common.admit.account;
        let builder = (guard == Guard::Owner).then(|| Builder::new(&self.shared.common));
        let mut payer = Payer { lease: account.charge(Stage::Build, 0), builder };
        loop {
            let locks = Box::pin(self.lock_for_long(is_alone, has_script)).await.map_err(RunError::Failed)?;
            if (checks.is_lost)() {
                return Ok(None);
            }
            match self.run_in_slices(program.clone(), is_resp3, guard, checks, locks, payer).await.map_err(RunError::Failed)? {
                Outcome::Committed(receipt, answers) => return Ok(Some((receipt, answers))),
                Outcome::Retry(retry) => return Err(RunError::Retry(retry)),
                // It has no lock now. With twice as much, it starts again only a few times.
                Outcome::Unpaid(bytes, unpaid) => {
                    payer = unpaid;
                    Box::pin(payer.wait(account, 2 * bytes)).await;
                }
            }
        }
    }

    /// A script queues for the Lua machine first, so the writers of its database go on meanwhile. If the database is locked when its turn
    /// comes, it gives the machine back: the lock's holder may need it. It keeps its position in the queue.
    async fn lock_for_long(&self, is_alone: bool, has_script: bool) -> Result<LongLocks, EngineError> {
        let scripting = &self.shared.scripting;
        let (ticket, age) = (scripting.ticket(), self.io().wall_ms());
        let reserve = async || if has_script { Some(scripting.reserve(ticket).await) } else { None };
        if is_alone {
            return Ok(LongLocks { quiet: None, machine: reserve().await });
        }
        loop {
            let ignores_cuts = self.shared.cut_gate.wait(self.io(), has_script).await;
            let machine = reserve().await.filter(|_| self.turns.is_free());
            let quiet = Some(self.turns.take_writes(age).await?);
            let machine = if machine.is_some() { machine } else { reserve().await };
            if ignores_cuts || self.shared.cut_gate.is_open() {
                return Ok(LongLocks { quiet, machine });
            }
        }
    }

    async fn run_in_slices(
        self: &Rc<DatabasePart>,
        program: Portion,
        is_resp3: bool,
        guard: Guard,
        checks: Checks<'_>,
        LongLocks { quiet, machine }: LongLocks,
        mut payer: Payer,
    ) -> Result<Outcome, EngineError> {
        let io = self.io();
        let mut attempt = Attempt::new(self);
        attempt.set_guard(guard, &self.shared);
        let (attempt, unfinished) = (Rc::new(attempt), Unfinished::begin(self));
        let words = program.steps().find(|step| matches!(step.run, Work::Script(_))).map(|step| step.args.to_owned());
        let (is_only, database, its_attempt) = (program.range.len() == 1, self.clone(), attempt.clone());
        let mut running = CommandCoroutine::begin(move |yielder| {
            let mut out = Vec::new();
            let computed = database.compute(program.steps(), &its_attempt, Some(yielder), &mut Answer { out: &mut out, is_resp3 });
            (computed, out)
        })?;
        let noted = words.map(|words| self.shared.scripting.note(self.volume, io.now(), (words, is_only), &running.ended));
        if noted.is_some() {
            // Writers that wait already must learn when to answer BUSY.
            self.turns.admission.wake_all();
        }
        // Its caller's lock cannot be given up here, and a killed script must stay killed.
        let (mut built_bytes, may_restart) = (0, |ended: &Ended| quiet.is_some() && ended.get().is_none());
        let (computed, answers) = loop {
            if (checks.stops_at)(running.built_bytes()) {
                return Ok(Outcome::Retry(Retry::Room(running.built_bytes())));
            } else if !payer.pay(running.built_bytes(), 0, may_restart(&running.ended)).await? {
                return Ok(Outcome::Unpaid(running.built_bytes(), payer));
            }
            match running.resume() {
                CoroutineResult::Yield(_) if noted.as_ref().is_some_and(|script| script.is_overdue(io.now())) => {
                    return Err(EngineError::Stopped(TOO_SLOW.to_owned()));
                }
                CoroutineResult::Yield(Want::Turn) => io.yield_now().await,
                CoroutineResult::Yield(Want::Load(missing)) => self.fetch_some(missing, &attempt.pins).await?,
                CoroutineResult::Yield(Want::Store(subtrees)) => {
                    built_bytes += subtrees.nodes.iter().map(|(_, node)| node.len() as u64).sum::<u64>();
                    self.store_ahead(subtrees).await?;
                }
                CoroutineResult::Yield(Want::Machine(_)) => unreachable!("the machine is reserved already"),
                CoroutineResult::Return(finished) => break finished,
            }
        };
        let written_bytes = computed.as_ref().map_or(0, |computed| computed.writes.memory());
        if !payer.pay(written_bytes, written_bytes / COMMIT_PART, may_restart(&running.ended)).await? {
            return Ok(Outcome::Unpaid(written_bytes, payer));
        }
        drop((running, machine));
        let mut computed = match computed {
            Ok(_) if checks.refuses_reply(answers.len()) => return Ok(Outcome::Retry(Retry::Room(answers.len()))),
            Ok(computed) => computed,
            Err(RunError::Failed(error)) => return Err(error),
            Err(RunError::Retry(foreign @ Retry::Barred(Barred::Foreign))) => return Ok(Outcome::Retry(foreign)),
            Err(_) => return Err(EngineError::Overloaded),
        };
        let mut committed = self.commit_when_possible(&mut computed, attempt.now_ms).await;
        // A measurement before the commit has left these nodes out.
        self.room.add_written(built_bytes);
        let storing = committed.as_mut().ok().and_then(|committed| committed.storing.take());
        if storing.is_some() || computed.writes.dismantle() {
            let is_noted = quiet.is_some() && guard == Guard::Owner && self.engine().has_journal();
            let ending = unfinished.end(storing, computed.writes, (quiet, payer));
            if is_noted { drop(io.spawn(Class::Foreground, ending)) } else { ending.await }
        }
        Ok(Outcome::Committed(committed?.receipt, answers))
    }

    /// Loads the first missing key, and more while memory allows. The command asks again for the rest. No other writer runs, so a released
    /// value can be read again.
    pub(crate) async fn fetch_some(
        self: &Rc<DatabasePart>,
        missing: Vec<(Space, Vec<u8>)>,
        pins: &RefCell<Pins>,
    ) -> Result<(), EngineError> {
        let bytes_max = self.shared.pinned_bytes_max();
        if pins.borrow().bytes() > bytes_max {
            pins.borrow_mut().clear();
            self.watchers.tidy();
        }
        let full_at = pins.borrow().bytes() + bytes_max;
        self.fetch(missing, pins, full_at).await
    }

    pub(crate) async fn store_ahead(&self, mut subtrees: Subtrees) -> Result<(), EngineError> {
        let shared = &self.shared;
        let long: Vec<_> = subtrees.nodes.extract_if(.., |(_, node)| node.len() > shared.commit_bytes_max()).collect();
        // Only a leaf can be that long. It is listed until its parent is stored, so that the sweep finds its chunks.
        for (id, leaf) in long {
            shared.write_paced(|| self.commit_subtrees(&Subtrees { listed: vec![(id, 1)], ..Subtrees::default() })).await?;
            self.store_long_node(id, &leaf, &|_| ()).await?;
            if !subtrees.listed.contains(&(id, 1)) {
                subtrees.unlisted.push((id, 1));
            }
        }
        shared.write_paced(|| self.commit_subtrees(&subtrees)).await
    }

    /// Whether one log record cannot hold these writes, and they may take several.
    #[inline]
    pub(crate) fn needs_several_records(&self, writes: &Writes) -> bool {
        let bytes = record_bytes(writes);
        bytes > CHUNK_BYTES && bytes > self.shared.commit_bytes_max() && self.shared.has_large_values(self.volume)
    }

    /// Whether these writes and their row for the feed can be committed within this turn.
    #[inline]
    pub(crate) fn fits_one_record(&self, writes: &Writes) -> bool {
        !self.needs_several_records(writes) && writes.recorded().is_none_or(|it| self.shared.has_room_for_row(it, record_bytes(writes)))
    }

    /// Replicas and the feed need a record for each commit. Otherwise a large one is written directly as tables.
    pub(crate) fn needs_record(&self, writes: &Writes) -> bool {
        self.engine().has_journal() || writes.recorded().is_some()
    }

    async fn commit_when_possible(self: &Rc<DatabasePart>, computed: &mut Computed, now_ms: WallMs) -> Result<Committed, EngineError> {
        let writes = &computed.writes;
        let (needs_record, needs_several) = (self.needs_record(writes), self.needs_several_records(writes));
        if needs_record && needs_several {
            stress::took(Path::Parcels);
            let committed = self.shared.parts()?.commit_in_parcels(self.part(), &mut computed.writes).await?;
            self.shared.figures.ran(&computed.ran, &computed.writes);
            self.shared.observer().inspect(|observer| observer.announced(self.volume, &computed.writes, committed.receipt));
            return Ok(committed);
        }
        let entry = match writes.recorded() {
            Some(recorded) => Some(self.shared.entry_of(recorded, record_bytes(writes), admission_of(writes)).await?),
            None => None,
        };
        let is_large = !needs_record
            && (needs_several || writes.len() > stress::size(Size::Commit, RECORD_ROWS_MAX) || writes.bytes() > RECORD_BYTES_MAX);
        loop {
            let committed =
                if is_large { self.commit_large(computed, now_ms).await } else { self.commit_with(computed, entry.as_ref(), now_ms) };
            match committed {
                Err(EngineError::Overloaded) => self.io().sleep(BEHIND_PAUSE).await,
                other => return other.map(|receipt| Committed { receipt, storing: None }),
            }
        }
    }

    /// Waits until the database admits writes.
    ///
    /// # Errors
    /// A script has blocked the database for `busy-reply-threshold`.
    pub async fn wait_for_script(&self) -> Done {
        let io = self.io();
        let threshold_ms = &self.shared.values.busy_reply_ms;
        // When the running script counts as busy, and the error for that.
        let limit = || {
            let running = self.shared.scripting.running_in(self.volume).filter(|_| threshold_ms.get() > 0 && !self.is_strict())?;
            Some((running.since.plus(Duration::from_millis(threshold_ms.get() as u64)), running.busy()))
        };
        while !self.turns.admits(true) {
            let known = limit();
            let changed = self.turns.admission.until(|| self.turns.admits(true) || limit() != known);
            match known {
                Some((until, busy)) if io.now() >= until => return Err(busy.into()),
                Some((until, _)) => race(changed, io.sleep_until(until)).await,
                None => changed.await,
            }
        }
        Ok(())
    }
}
