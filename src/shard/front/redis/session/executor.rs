//! Runs a client's commands against its database, and waits for what they need: the disk, memory, write pacing, or the database's lock.

use super::output::{GATHERED_BYTES_MAX, Output};
use crate::flow::pace;
use crate::flow::receipt::Receipt;
use crate::front::redis::Redis;
use crate::front::redis::client::Client;
use crate::keyspace::database::Database;
use crate::keyspace::evict::NO_ROOM;
use crate::keyspace::program::{Portion, Step};
use crate::keyspace::run::{Attempt, Retry, RunError, storage_error};
use crate::keyspace::turns::Alone;
use ringkv_base::limits::{CONNECTION_OUT_BYTES_FREE, DATABASES};
use ringkv_base::time::Mono;
use ringkv_engine::EngineError;
use ringkv_wire::command::Durability;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// Steps of a transaction that run within one turn.
const STEPS_AT_ONCE: usize = 4096;
/// A command that still misses something after so many loads waits in place for what it needs, and other writers wait with it. A new
/// score in a large sorted set takes a dozen loads where only the disk has the set.
const LOADS_MAX: usize = 24;
/// A write that cannot go on because merges are behind is tried again after this long.
const BEHIND_PAUSE: Duration = Duration::from_millis(5);

/// Why a command was not carried out. Nothing of it has happened.
#[derive(Debug)]
pub(super) enum SessionError {
    Failed(EngineError),
    /// SWAPDB has given its client another database meanwhile. It begins anew there.
    Swapped,
}

impl From<EngineError> for SessionError {
    fn from(error: EngineError) -> SessionError {
        SessionError::Failed(error)
    }
}

pub(super) type Carried = Result<(), SessionError>;

/// What runs as one.
#[derive(Clone, Copy)]
pub(super) enum Steps<'a> {
    Few(&'a [Step<'a>]),
    Many(&'a Portion),
}

impl Steps<'_> {
    fn len(&self) -> usize {
        match self {
            Steps::Few(steps) => steps.len(),
            Steps::Many(portion) => portion.range.len(),
        }
    }
}

/// The part of a session that commands run in. `run` is the usual entry; it calls `try_steps` until nothing is missing.
pub(super) struct Executor {
    pub redis: Rc<Redis>,
    pub client: Rc<Client>,
    /// The selected database.
    pub database: Rc<Database>,
    pub output: Output,
    /// Set while a read-only command runs for a client that watches no key. It may then see a key's last durable value, not the newest.
    pub may_be_older: bool,
    /// The deadline of a native `call`. Blocking commands stop waiting then.
    pub deadline: Option<Mono>,
}

impl Executor {
    pub(super) fn new(redis: Rc<Redis>, client: Rc<Client>, database: Rc<Database>) -> Executor {
        let output = Output::new(client.clone(), &redis.common.engine);
        Executor { redis, client, database, output, may_be_older: false, deadline: None }
    }

    /// Makes room in a database that has reached its limit. Who asks for each command looks first whether it has. A script may run in a
    /// full one, and its commands are looked at one by one.
    ///
    /// # Errors
    /// No key may go.
    pub(super) async fn find_room(&mut self, database: &Rc<Database>, is_script: bool) -> Result<(), String> {
        if database.room.is_enough(self.redis.shared.limit.get()) {
            return Ok(());
        }
        self.output.give();
        match database.make_room().await {
            Ok(fits) if fits || is_script => Ok(()),
            Ok(_) => Err(NO_ROOM.into()),
            Err(error) => Err(storage_error(&error)),
        }
    }

    /// Runs pure commands together, and waits for what they need. `bytes`: of a write. Gives the place in `out` where the answer begins:
    /// those before it may have been given out meanwhile.
    pub(super) async fn run(&mut self, steps: &[Step<'_>], bytes: Option<usize>) -> Result<usize, SessionError> {
        self.run_unless(&|| false, false, Steps::Few(steps), bytes).await.map(Option::unwrap_or_default)
    }

    /// The same for who has the database alone.
    pub(super) async fn run_alone(&mut self, steps: Steps<'_>, bytes: Option<usize>) -> Carried {
        self.run_unless(&|| false, true, steps, bytes).await.map(drop)
    }

    /// The last durable value of a key is as good to the client as a newer one that no answer has shown yet. It is not where the client
    /// has seen or written something newer, where it wants to know of changes from now on, and where it is shown what is not durable.
    fn sees_durable(&self) -> bool {
        self.output.is_all_durable(&self.redis.common.engine)
            && !self.client.keeps_reads()
            && self.redis.shared.durability() == Durability::Sync
    }

    /// Tries to run steps with what memory has.
    pub(super) fn try_steps(
        &mut self,
        database: &Rc<Database>,
        steps: Steps<'_>,
        attempt: &Attempt,
        loads: usize,
    ) -> Result<Receipt, RunError> {
        self.begin_reads(steps);
        attempt.may_be_older.set(self.may_be_older && loads == 0 && self.sees_durable());
        database.room.is_untouched.set(self.client.tally.is_no_touch.get());
        let tried = match steps {
            _ if loads > LOADS_MAX => Err(RunError::Retry(Retry::Yield)),
            Steps::Few(steps) => database.run(steps.iter().copied(), attempt, &mut self.output.answer()),
            Steps::Many(portion) if portion.range.len() > STEPS_AT_ONCE => Err(RunError::Retry(Retry::Yield)),
            Steps::Many(portion) => database.run(portion.steps(), attempt, &mut self.output.answer()),
        };
        database.room.is_untouched.set(false);
        self.redis.tracking.end(database);
        tried
    }

    /// The same, unless `is_lost` says at that moment that they are not to run.
    pub(super) async fn run_unless(
        &mut self,
        is_lost: &dyn Fn() -> bool,
        is_alone: bool,
        steps: Steps<'_>,
        bytes: Option<usize>,
    ) -> Result<Option<usize>, SessionError> {
        let (redis, database) = (self.redis.clone(), self.database.clone());
        if let Some(bytes) = bytes {
            let cost = pace::cost(bytes, steps.len());
            if !redis.common.may_write(cost) {
                self.output.give();
                Box::pin(redis.common.pace.join(cost, redis.common.io.now(), &redis.common.engine).come()).await;
            }
        }
        // Who has the database alone waits for no client, and the answer to a call counts where it waits.
        let is_counted = !is_alone && self.deadline.is_none();
        let (mut attempt, mut reservation, mut loads) = (Attempt::new(&database), None, 0);
        loop {
            // Somebody may have taken the database while this waited for the disk, too.
            if !is_alone && !database.turns.admits(bytes.is_some()) {
                self.output.give();
                drop(attempt);
                Box::pin(database.turns.admitted(bytes.is_some())).await;
                attempt = Attempt::new(&database);
            }
            if is_lost() {
                return Ok(None);
            }
            if !is_alone && self.is_swapped() {
                return Err(SessionError::Swapped);
            }
            let at = self.output.bytes.len();
            match self.try_steps(&database, steps, &attempt, loads) {
                Ok(receipt) => {
                    let beyond = (self.output.bytes.len() - at).saturating_sub(CONNECTION_OUT_BYTES_FREE);
                    if beyond > 0 && is_counted && reservation.is_none() {
                        reservation = redis.common.admit.answers.try_take(beyond);
                        if reservation.is_none() && bytes.is_none() {
                            // A read takes no memory while it waits for some, and is done again.
                            self.output.bytes.truncate(at);
                            self.output.bytes.shrink_to(GATHERED_BYTES_MAX);
                            self.output.give();
                            drop(attempt);
                            reservation = Box::pin(redis.common.admit.answers.take(beyond)).await;
                            attempt = Attempt::new(&database);
                            continue;
                        }
                    }
                    self.output.reservations.extend(reservation);
                    self.output.depend_on(receipt);
                    return Ok(Some(at));
                }
                Err(RunError::Retry(Retry::Load(missing))) => {
                    Box::pin(attempt.load(&database, missing)).await?;
                    loads += 1;
                }
                Err(RunError::Retry(Retry::Yield)) => {
                    drop(attempt);
                    return Box::pin(self.run_long(is_lost, is_alone, steps)).await;
                }
                Err(RunError::Retry(Retry::Backoff)) => Box::pin(redis.common.io.sleep(BEHIND_PAUSE)).await,
                Err(RunError::Failed(error)) => return Err(error.into()),
            }
        }
    }

    async fn run_long(&mut self, is_lost: &dyn Fn() -> bool, is_alone: bool, steps: Steps<'_>) -> Result<Option<usize>, SessionError> {
        self.output.give();
        let portion = match steps {
            Steps::Few(steps) => Portion::of(steps),
            Steps::Many(portion) => portion.clone(),
        };
        let (database, is_resp3) = (self.database.clone(), self.client.about.borrow().is_resp3);
        let is_swapped = Cell::new(false);
        let is_off = || {
            is_lost() || {
                is_swapped.set(!is_alone && self.is_swapped());
                is_swapped.get()
            }
        };
        let Some((receipt, mut answers)) = database.run_long(portion, (is_alone, is_resp3), &is_off).await? else {
            return if is_swapped.get() { Err(SessionError::Swapped) } else { Ok(None) };
        };
        self.output.depend_on(receipt);
        self.void_long_reads();
        let at = self.output.bytes.len();
        if at == 0 {
            self.output.bytes = answers
        } else {
            self.output.bytes.append(&mut answers)
        }
        Ok(Some(at))
    }

    /// These are about to run: what they read is remembered if the client keeps copies.
    fn begin_reads(&self, steps: Steps<'_>) {
        let tracking = &self.redis.tracking;
        match steps {
            Steps::Few(steps) => tracking.begin(&self.client, &self.database, steps.iter().copied()),
            Steps::Many(portion) => tracking.begin(&self.client, &self.database, portion.steps()),
        }
    }

    /// A long command has run. Others may have changed what it read since, so the client is to keep nothing.
    fn void_long_reads(&self) {
        if self.client.keeps_reads() {
            self.redis.tracking.void(&self.client, None, Receipt::FULFILLED);
        }
    }

    /// In a cluster: the answer waits until all that the command can have seen or written is decided.
    pub(super) fn wait_for_all(&mut self) {
        if self.redis.common.engine.has_journal() {
            self.output.needed = Receipt::of_all(&self.redis.common.engine);
        }
    }

    /// SWAPDB has given the client's number to another database than this session has.
    pub(super) fn is_swapped(&self) -> bool {
        self.database.number.get() != self.client.about.borrow().database
    }

    /// Has the client's database alone.
    pub(super) async fn take_alone(&self) -> Result<Alone, SessionError> {
        let alone = self.database.turns.take().await;
        if self.is_swapped() { Err(SessionError::Swapped) } else { Ok(alone) }
    }

    /// Has the client's database alone, and those that it selects. None: SWAPDB has brought one of them to another core.
    pub(super) async fn take_all(&self, selected: &[u8]) -> Result<Option<Vec<Alone>>, SessionError> {
        let redis = &self.redis;
        loop {
            let numbers = || selected.iter().copied().filter(|number| *number < DATABASES);
            let Some(databases) = numbers().map(|number| redis.databases.get(number)).collect::<Option<Vec<_>>>() else { return Ok(None) };
            // In the order of volumes, as SWAPDB does, so that two who do so never wait for each other.
            let in_order: BTreeMap<u8, _> = databases.into_iter().chain([&self.database]).map(|found| (found.volume, found)).collect();
            let mut alone = Vec::new();
            for database in in_order.values() {
                alone.push(database.turns.take().await);
            }
            if self.is_swapped() {
                return Err(SessionError::Swapped);
            }
            if numbers().all(|number| redis.databases.get(number).is_some_and(|database| in_order.contains_key(&database.volume))) {
                return Ok(Some(alone));
            }
        }
    }
}
