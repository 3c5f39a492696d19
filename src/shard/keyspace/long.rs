//! Commands that take long: a script of seconds, a range of a million elements, a transaction of a bulk job.
//!
//! Such a command runs on a stack of its own and stops after each slice of its work, so the core serves others meanwhile. Where it needs
//! what is only on disk, it waits in place. Until it is through, nobody else writes to its database; reads go on and see what was there
//! before.

use super::computed::Computed;
use super::database::Database;
use super::pins::Pins;
use super::program::{Portion, Step, Work};
use super::run::{Attempt, Retry, RunError};
use super::scripting::Ended;
use super::yielder::{Want, Yielder};
use crate::flow::receipt::Receipt;
use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult};
use ringkv_base::time::WallMs;
use ringkv_command::db::{Done, Space};
use ringkv_command::nodes::Subtrees;
use ringkv_command::table::Command;
use ringkv_engine::EngineError;
use ringkv_io::signal::race;
use ringkv_wire::resp::{Answer, OwnedArgs};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// Libraries of scripts call each other deeply.
const STACK_BYTES: usize = 2 * 1024 * 1024;
/// While flushes and merges do not keep up.
const BEHIND_PAUSE: Duration = Duration::from_millis(5);
/// A record of the log takes up to so many bytes of a long command, and up to so many keys; more become tables.
const RECORD_BYTES_MAX: usize = 4 * 1024 * 1024;
const RECORD_ROWS_MAX: usize = 8192;
/// Somebody has a database alone, who may be a script by then.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

type Finished = (Result<Computed, RunError>, Vec<u8>);

/// A long command that is under way.
struct CommandCoroutine {
    coroutine: Coroutine<(), Want, Finished, DefaultStack>,
    /// Why it is to end.
    ended: Ended,
}

impl CommandCoroutine {
    fn begin(database: &Rc<Database>, program: Portion, attempt: Rc<Attempt>, is_resp3: bool) -> std::io::Result<CommandCoroutine> {
        let ended = Ended::default();
        let (database, to_end) = (database.clone(), ended.clone());
        let coroutine = Coroutine::with_stack(DefaultStack::new(STACK_BYTES)?, move |inner: &corosensei::Yielder<(), Want>, ()| {
            let (mut out, yielder) = (Vec::new(), Yielder { inner, ended: &to_end });
            let computed = database.compute(program.steps(), &attempt, Some(&yielder), &mut Answer { out: &mut out, is_resp3 });
            (computed, out)
        });
        Ok(CommandCoroutine { coroutine, ended })
    }
}

impl Drop for CommandCoroutine {
    /// What lies on its stack must be dropped by its own code: it is told to end, and each further step fails.
    fn drop(&mut self) {
        self.ended.set(Some("ERR the command was given up"));
        while !self.coroutine.done() {
            let _ = self.coroutine.resume(());
        }
    }
}

/// While this lives, the sweep leaves all new nodes of a database alone.
struct Unfinished<'a>(&'a Database);

impl<'a> Unfinished<'a> {
    fn begin(database: &'a Database) -> Unfinished<'a> {
        database.unfinished_from.set(database.engine().next_version().hlc());
        Unfinished(database)
    }
}

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        self.0.unfinished_from.set(u64::MAX);
    }
}

impl Database {
    /// Runs commands that take long, as one. Gives their receipt and their answers; none: `is_lost` says at its beginning that they are not
    /// to run. `is_alone`: the caller has the database alone.
    ///
    /// # Errors
    /// Nothing has happened.
    pub(crate) async fn run_long(
        self: &Rc<Database>,
        program: Portion,
        (is_alone, is_resp3): (bool, bool),
        is_lost: &dyn Fn() -> bool,
    ) -> Result<Option<(Receipt, Vec<u8>)>, EngineError> {
        let _quiet = if is_alone { None } else { Some(self.turns.take_writes().await) };
        if is_lost() {
            return Ok(None);
        }
        let (io, attempt) = (self.io(), Rc::new(Attempt::new(self)));
        let (now_ms, _unfinished) = (attempt.now_ms, Unfinished::begin(self));
        let (script, is_only) = (program.steps().find(|step| matches!(step.run, Work::Script(_))), program.range.len() == 1);
        let words = script.map(|step| step.args.to_owned());
        let mut running = CommandCoroutine::begin(self, program, attempt.clone(), is_resp3)?;
        let _running = words.map(|words| self.shared.scripting.note(self.volume, io.now(), (words, is_only), &running.ended));
        let (computed, answers) = loop {
            match running.coroutine.resume(()) {
                CoroutineResult::Yield(Want::Turn) => io.yield_now().await,
                CoroutineResult::Yield(Want::Load(missing)) => self.fetch_some(missing, &attempt.pins).await?,
                CoroutineResult::Yield(Want::Store(subtrees)) => self.store_ahead(&subtrees).await?,
                CoroutineResult::Return(finished) => break finished,
            }
        };
        drop(running);
        let mut computed = match computed {
            Ok(computed) => computed,
            Err(RunError::Failed(error)) => return Err(error),
            Err(_) => return Err(EngineError::Overloaded),
        };
        let committed = self.commit_when_possible(&computed, now_ms).await;
        while computed.writes.dismantle() {
            io.yield_now().await;
        }
        Ok(Some((committed?, answers)))
    }

    /// Loads the first of what is missing, and more while there is room. The command asks again for the rest. Nobody else writes, so it can
    /// also read again what it has let go.
    async fn fetch_some(self: &Rc<Database>, missing: Vec<(Space, Vec<u8>)>, pins: &RefCell<Pins>) -> Result<(), EngineError> {
        let bytes_max = self.shared.pinned_bytes_max();
        if pins.borrow().bytes() > bytes_max {
            pins.borrow_mut().clear();
            self.watchers.tidy();
        }
        let full_at = pins.borrow().bytes() + bytes_max;
        self.fetch(missing, pins, full_at).await
    }

    async fn store_ahead(&self, subtrees: &Subtrees) -> Result<(), EngineError> {
        loop {
            match if self.engine().is_behind() { Err(EngineError::Overloaded) } else { self.commit_subtrees(subtrees) } {
                Err(EngineError::Overloaded) => self.io().sleep(BEHIND_PAUSE).await,
                other => break other?,
            }
        }
        // The log's buffer holds what is not durable yet.
        Receipt::of_all(self.engine()).fulfilled(self.engine()).await
    }

    async fn commit_when_possible(self: &Rc<Database>, computed: &Computed, now_ms: WallMs) -> Result<Receipt, EngineError> {
        let writes = &computed.writes;
        // In a cluster, everything goes through the log.
        let is_large = !self.engine().has_journal() && (writes.len() > RECORD_ROWS_MAX || writes.bytes() > RECORD_BYTES_MAX);
        loop {
            let committed = if is_large { self.commit_large(computed, now_ms).await } else { self.commit(computed, now_ms) };
            match committed {
                Err(EngineError::Overloaded) => self.io().sleep(BEHIND_PAUSE).await,
                other => return other,
            }
        }
    }

    /// Runs a command that no client has sent, however long it takes, and gives its answer.
    ///
    /// # Errors
    /// Nothing has happened.
    pub(crate) async fn run_for_node(self: &Rc<Database>, run: Command, words: &OwnedArgs) -> Result<Vec<u8>, EngineError> {
        let (mut attempt, mut said) = (Attempt::new(self), Vec::new());
        loop {
            self.turns.admitted(true).await;
            let steps = [Step { run: Work::Pure(run), args: words.args() }];
            match self.run(steps.into_iter(), &attempt, &mut Answer { out: &mut said, is_resp3: false }) {
                Ok(_) => return Ok(said),
                Err(RunError::Retry(Retry::Load(missing))) => attempt.load(self, missing).await?,
                Err(RunError::Retry(Retry::Yield)) => {
                    let done = self.run_long(Portion::of(&steps), (false, false), &|| false).await?;
                    return Ok(done.map(|(_, said)| said).unwrap_or_default());
                }
                Err(RunError::Retry(Retry::Backoff)) => self.io().sleep(BEHIND_PAUSE).await,
                Err(RunError::Failed(error)) => return Err(error),
            }
        }
    }

    /// Waits until the database takes writes.
    ///
    /// # Errors
    /// A script has had it for as long as `busy-reply-threshold` says.
    pub(crate) async fn wait_for_script(&self) -> Done {
        let (io, threshold_ms) = (self.io(), &self.shared.values.busy_reply_ms);
        while !self.turns.admits(true) {
            let until = match self.shared.scripting.running_in(self.volume).filter(|_| threshold_ms.get() > 0) {
                Some(running) => {
                    let until = running.since.plus(Duration::from_millis(threshold_ms.get() as u64));
                    if io.now() >= until {
                        return Err(running.busy().into());
                    }
                    until
                }
                None => io.now().plus(LOOK_AGAIN),
            };
            race(self.turns.changed(), io.sleep_until(until)).await;
        }
        Ok(())
    }
}
