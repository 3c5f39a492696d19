//! Runs a client's commands against its database, and waits for what they need: the disk, memory, write pacing, or the database's lock.

use super::routing::{Habit, Route};
use crate::pubsub::tracking::keys_read_by;
use crate::session::gate::{GROWTH, Gate, LargeReply};
use crate::session::responder::{Carried, Responder, SessionError};
use ringkv_base::limits::DATABASES;
use ringkv_command::db::FIRST_SLICE;
use ringkv_command::table::words::row_of;
use ringkv_command::table::{CommandSpec, How, Server};
use ringkv_keyspace::database::DatabasePart;
use ringkv_keyspace::execution::long::Checks;
use ringkv_keyspace::execution::program::{Portion, Program, Step, Work};
use ringkv_keyspace::execution::run::{Attempt, Retry, RunError, storage_error};
use ringkv_keyspace::execution::task::{Ended, Rules, Task};
use ringkv_keyspace::execution::turns::Alone;
use ringkv_keyspace::execution::view::Guard;
use ringkv_keyspace::messages::forwarded::TAKES_PIECES;
use ringkv_keyspace::readers::streamed::{StreamedRead, streamed_from};
use ringkv_runtime::flow::pace;
use ringkv_runtime::flow::receipt::Receipt;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::pin::pin;
use std::rc::Rc;

/// A transaction with more steps runs as a long command, in slices.
const STEPS_AT_ONCE: usize = 4096;

/// Commands that run atomically.
#[derive(Clone, Copy)]
pub(crate) enum Steps<'a> {
    Few(&'a [Step<'a>]),
    Many(&'a Portion),
}

impl<'a> Steps<'a> {
    pub(crate) fn get(self, at: usize) -> Step<'a> {
        match self {
            Steps::Few(steps) => steps[at],
            Steps::Many(portion) => portion.program().step(portion.range.start + at),
        }
    }

    pub(crate) fn to_portion(self) -> Portion {
        match self {
            Steps::Few(steps) => Portion::of(steps),
            Steps::Many(portion) => portion.clone(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            Steps::Few(steps) => steps.len(),
            Steps::Many(portion) => portion.range.len(),
        }
    }
}

/// A transaction that is stored in parts cannot give way to a cut once it turns out to be long, so this is a guess.
fn may_be_long(program: &Program) -> bool {
    let is_slow = |step: Step<'_>| match step.run {
        Work::Own(row) => matches!(row.how, How::Own(Server::Keys)),
        Work::Script(_) => true,
        _ => row_of(step.args).is_some_and(|row| !row.is_quick),
    };
    program.len() > FIRST_SLICE as usize || program.steps(0..program.len()).any(is_slow)
}

/// A client's database on this core.
pub(crate) struct Selected {
    /// The database, or one of its parts.
    pub database: Rc<DatabasePart>,
    pub habit: Habit,
}

impl Selected {
    pub(crate) fn new(database: Rc<DatabasePart>) -> Selected {
        Selected { database, habit: Habit::default() }
    }
}

/// Runs one command of a client at the partitions of this core. `execute` is the entry. It derefs to the client's `Responder`.
pub(crate) struct CommandRunner<'a> {
    pub responder: &'a mut Responder,
    pub database: &'a mut Rc<DatabasePart>,
    pub habit: &'a mut Habit,
    /// Set for a read-only command of a client that watches no key. It may then see a key's last durable value, not the newest.
    pub may_be_older: bool,
    /// Set for a single command whose reply goes straight to the client. Only such a reply may be streamed.
    pub streamed_row: Option<&'static CommandSpec>,
    /// Set during EXEC: the watched keys, with their volumes.
    pub watched: &'a [(u8, Vec<u8>)],
}

impl Deref for CommandRunner<'_> {
    type Target = Responder;

    #[inline]
    fn deref(&self) -> &Responder {
        self.responder
    }
}

impl DerefMut for CommandRunner<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Responder {
        self.responder
    }
}

impl<'a> CommandRunner<'a> {
    #[inline]
    pub(crate) fn new(responder: &'a mut Responder, Selected { database, habit }: &'a mut Selected) -> CommandRunner<'a> {
        CommandRunner { responder, database, habit, may_be_older: false, streamed_row: None, watched: &[] }
    }

    /// The runner for a transaction that watches these keys.
    pub(crate) fn watching<'b>(&'b mut self, watched: &'b [(u8, Vec<u8>)]) -> CommandRunner<'b> {
        let CommandRunner { responder, database, habit, .. } = self;
        CommandRunner { responder, database, habit, may_be_older: false, streamed_row: None, watched }
    }

    /// Evicts keys from a database that has reached its memory limit. Callers on the hot path check `room.is_enough` first. A script may
    /// start in a full database, because its commands are checked one by one.
    ///
    /// # Errors
    /// The database is full and no key may be evicted, or the disk failed.
    pub(crate) async fn find_room(&mut self, database: &Rc<DatabasePart>, is_script: bool) -> Result<(), String> {
        if database.room.is_enough(self.redis.shared.limit.get()) {
            return Ok(());
        }
        self.output.give();
        match database.make_room().await {
            Ok(true) => Ok(()),
            Ok(false) => {
                let error = self.redis.shared.refuse_write(database.volume);
                if is_script { Ok(()) } else { Err(error) }
            }
            Err(error) => Err(storage_error(&error)),
        }
    }

    /// Runs commands atomically, and waits for what they need. `bytes` is the size of a write, and `None` for a read.
    ///
    /// Returns the offset of the answer in `output.bytes`. Earlier answers may have been handed to the client meanwhile.
    pub(crate) async fn run(&mut self, steps: &[Step<'_>], bytes: Option<usize>) -> Result<usize, SessionError> {
        self.run_unless(&|| false, false, Steps::Few(steps), bytes).await.map(Option::unwrap_or_default)
    }

    /// `run` for a caller that holds the database's lock.
    pub(crate) async fn run_alone(&mut self, steps: Steps<'_>, bytes: Option<usize>) -> Carried {
        self.run_unless(&|| false, true, steps, bytes).await.map(drop)
    }

    /// Whether a read may return a key's last durable value while a newer write waits for the log. It may not if the client has seen or
    /// written something that is not durable yet, if the client caches its reads, or if answers do not wait for the disk anyway.
    fn sees_durable(&self) -> bool {
        self.output.is_all_durable(&self.redis.common.engine)
            && self.client.job.as_ref().is_none_or(|job| !job.sees_newest())
            && !self.client.keeps_reads()
            && self.database.may_show_older()
    }

    /// Tries to run the steps from memory alone. `loads` counts the loads from disk that were done for them.
    pub(crate) fn try_steps(&mut self, steps: Steps<'_>, (attempt, gate): (&Attempt, &Gate), loads: usize) -> Result<Receipt, RunError> {
        self.begin_reads(steps);
        attempt.may_be_older.set(self.may_be_older && loads == 0 && self.sees_durable());
        let database = &self.database;
        database.room.is_untouched.set(self.client.tally.is_no_touch.get());
        let has_room = &|bytes| gate.admits(bytes);
        let tried = match steps {
            Steps::Few(steps) => database.run_if(has_room, steps.iter().copied(), attempt, &mut self.responder.answer()),
            Steps::Many(portion) if portion.range.len() > STEPS_AT_ONCE => Err(RunError::Retry(Retry::Yield)),
            Steps::Many(portion) => database.run_if(has_room, portion.steps(), attempt, &mut self.responder.answer()),
        };
        database.room.is_untouched.set(false);
        self.redis.tracking.end(database);
        tried
    }

    /// Like `run`, but asks `is_lost` just before each try, and returns `None` without running if that says true. `is_alone` means that the
    /// caller holds the database's lock.
    pub(crate) async fn run_unless(
        &mut self,
        is_lost: &dyn Fn() -> bool,
        is_alone: bool,
        steps: Steps<'_>,
        bytes: Option<usize>,
    ) -> Result<Option<usize>, SessionError> {
        if let Some(bytes) = bytes {
            let (common, cost) = (&self.responder.redis.common, pace::cost(bytes, steps.len()));
            if !common.may_write(cost) {
                self.responder.output.give();
                Box::pin(common.pace.join(cost, common.io.now(), &common.engine).come()).await;
            }
        }
        let (gate, writes) = (self.gate(is_alone), bytes.is_some());
        loop {
            let ran = 'ran: {
                let mut route = if self.database.is_spread() { self.route(steps) } else { Route::Here };
                if route == Route::Here {
                    let database = self.database.clone();
                    let mut task = StepsTask { runner: self, steps, is_lost, gate: &gate, is_alone, has_flushed: false };
                    match database.run_task(&mut task, Rules { is_alone, ..Rules::new(writes) }).await? {
                        Ended::Done(done) => break 'ran done,
                        Ended::NoRoom(bytes) => break 'ran Err(SessionError::NoRoom(bytes)),
                        Ended::Foreign => route = Route::Crossing,
                    }
                }
                Box::pin(self.run_elsewhere(route, (is_lost, &gate), steps, writes)).await
            };
            match ran {
                Err(SessionError::NoRoom(bytes)) => Box::pin(self.wait_at(&gate, bytes)).await?,
                ran => return Ok(ran?.inspect(|at| self.responder.pass(&gate, self.responder.output.bytes.len() - at))),
            }
        }
    }

    /// For the command that is about to run as a long command.
    fn large_reply(&self) -> LargeReply {
        let from = streamed_from(&self.redis.common.admit.account);
        match self.client.job.as_ref().map(|job| job.allowance()) {
            _ if !self.streamed_row.is_some_and(|row| self.takes_pieces(row)) => LargeReply::Built,
            None | Some(TAKES_PIECES) => LargeReply::Streamed,
            Some(allowance) => LargeReply::GivenBack(allowance.saturating_mul(GROWTH).max(from)),
        }
    }

    /// Called before the steps run. With client-side caching, the keys that they read are tracked.
    fn begin_reads(&self, steps: Steps<'_>) {
        let tracking = &self.redis.tracking;
        match steps {
            Steps::Few(steps) => tracking.begin(&self.client, self.database, steps.iter().copied()),
            Steps::Many(portion) => tracking.begin(&self.client, self.database, portion.steps()),
        }
    }

    /// Whether SWAPDB has given the client's database number to another database than the one held here.
    pub(crate) fn is_swapped(&self) -> bool {
        self.database.number.get() != self.client.about.borrow().database
    }

    /// Locks the client's database and the `selected` ones. Returns `None` if SWAPDB has moved one of those to another core.
    pub(crate) async fn take_all(&self, selected: &[u8], program: &Program) -> Result<Option<Vec<Alone>>, SessionError> {
        let (redis, mut ignores_cuts) = (&self.redis, false);
        loop {
            let numbers = || selected.iter().copied().filter(|number| *number < DATABASES);
            let Some(databases) = numbers().map(|number| redis.databases.get(number)).collect::<Option<Vec<_>>>() else { return Ok(None) };
            // Lock in the order of volumes, as SWAPDB does, to avoid deadlock.
            let in_order: BTreeMap<u8, _> = databases.into_iter().chain([&*self.database]).map(|found| (found.volume, found)).collect();
            let (mut alone, age) = (Vec::new(), redis.common.io.wall_ms());
            for database in in_order.values().rev() {
                database.turns.wait_for_older(age).await?;
            }
            for database in in_order.values() {
                alone.push(database.turns.take().await?);
            }
            if !ignores_cuts && !redis.shared.cut_gate.is_open() && may_be_long(program) {
                drop(alone);
                ignores_cuts = Box::pin(redis.shared.cut_gate.wait(&redis.common.io, false)).await;
                continue;
            }
            if self.is_swapped() || in_order.values().any(|database| database.is_spread()) {
                return Err(SessionError::Swapped);
            }
            if numbers().all(|number| redis.databases.get(number).is_some_and(|database| in_order.contains_key(&database.volume))) {
                return Ok(Some(alone));
            }
        }
    }
}

/// A client's commands in the selected part. It ends as `CommandRunner::run_unless` does.
struct StepsTask<'a, 'r> {
    runner: &'a mut CommandRunner<'r>,
    steps: Steps<'a>,
    is_lost: &'a dyn Fn() -> bool,
    gate: &'a Gate,
    is_alone: bool,
    /// It has flushed the memtables for its streamed reply. That happens once, because writes may fill them again.
    has_flushed: bool,
}

impl Task for StepsTask<'_, '_> {
    type Done = Result<Option<usize>, SessionError>;

    #[inline]
    fn ends_early(&mut self) -> Option<Ended<Self::Done>> {
        if (self.is_lost)() {
            Some(Ended::Done(Ok(None)))
        } else if !self.is_alone && self.runner.is_swapped() {
            Some(Ended::Done(Err(SessionError::Swapped)))
        } else {
            (!self.runner.watched.is_empty() && !self.runner.are_watched_at_hand()).then_some(Ended::Foreign)
        }
    }

    #[inline]
    fn try_now(&mut self, attempt: &Attempt, loads: usize) -> Result<Self::Done, RunError> {
        let at = self.runner.output.bytes.len();
        let receipt = self.runner.try_steps(self.steps, (attempt, self.gate), loads)?;
        self.runner.output.depend_on(receipt);
        Ok(Ok(Some(at)))
    }

    async fn run_long(&mut self) -> Result<Self::Done, RunError> {
        let StepsTask { runner, steps, is_lost, gate, is_alone, has_flushed } = self;
        runner.output.give();
        let (database, is_resp3, is_swapped) = (runner.database.clone(), runner.client.about.borrow().is_resp3, Cell::new(false));
        // Called once other writers are kept out.
        let is_off = || {
            if let Some(reads) = database.reads.borrow_mut().as_mut() {
                *reads = keys_read_by((0..steps.len()).map(|at| steps.get(at)));
            }
            is_lost() || {
                is_swapped.set(!*is_alone && runner.is_swapped());
                is_swapped.get()
            }
        };
        let (portion, large, stream) = (steps.to_portion(), runner.large_reply(), RefCell::new(None));
        let streamed_from = streamed_from(&runner.redis.common.admit.account);
        let stops_at = |bytes| match large {
            LargeReply::Built => false,
            LargeReply::GivenBack(wanted) => {
                gate.exceeds_allowance.set(bytes > wanted);
                bytes > wanted
            }
            LargeReply::Streamed => {
                let begin = || StreamedRead::begin(&database, &portion, is_resp3, gate.lease.borrow().as_ref());
                stream.replace((bytes > streamed_from).then(begin).flatten());
                stream.borrow().is_some()
            }
        };
        let checks = Checks { is_lost: &is_off, has_room: &|bytes| gate.admits(bytes), stops_at: &stops_at };
        let run = database.run_long(portion.clone(), (*is_alone, is_resp3), Guard::Owner, checks);
        let ran = runner.redis.tracking.track_slices(&runner.client, &database, pin!(run)).await;
        if let Some(read) = stream.take() {
            gate.lease.take();
            if read.holds_large_memtables() && !std::mem::replace(has_flushed, true) {
                read.flush_instead().await;
                return Box::pin(self.run_long()).await;
            }
            if let Some(at) = runner.stream(read).await {
                return Ok(Ok(Some(at)));
            }
            runner.streamed_row = None;
            return Box::pin(self.run_long()).await;
        }
        let (receipt, answers) = match ran {
            Err(RunError::Retry(Retry::Room(bytes))) => return Err(RunError::Retry(Retry::Room(large.wanted(bytes)))),
            Ok(None) => return Ok(if is_swapped.get() { Err(SessionError::Swapped) } else { Ok(None) }),
            ran => ran?.expect("it has run"),
        };
        runner.output.depend_on(receipt);
        let at = runner.output.bytes.len();
        runner.take_replies(answers);
        Ok(Ok(Some(at)))
    }

    /// Earlier replies do not wait for another client.
    fn before_wait(&mut self) {
        self.runner.output.give();
    }
}
