//! The one loop in which commands wait at a partition: try from memory, load or wait, try again, and at last run as a long command.
//!
//! Clients, jobs of other cores and nodes, blocked clients, replay and upkeep all use it. Each brings a `Task`, which knows its commands
//! and where their replies go.

use crate::database::DatabasePart;
use crate::execution::run::{Attempt, Barred, LOADS_MAX, Retry, RunError};
use crate::execution::view::Guard;
use ringkv_command::db::CommandError;
use ringkv_engine::EngineError;
use std::rc::Rc;

/// Commands that want to run in one part of a database.
pub trait Task {
    type Done;

    /// Called before each try, in the same turn. The task ends with what it returns.
    fn ends_early(&mut self) -> Option<Ended<Self::Done>> {
        None
    }

    /// Runs the commands within this turn. `loads` counts the loads and waits so far.
    ///
    /// # Errors
    /// As `DatabasePart::run`.
    fn try_now(&mut self, attempt: &Attempt, loads: usize) -> Result<Self::Done, RunError>;

    /// Runs them with `DatabasePart::run_long`, and fails as that does.
    fn run_long(&mut self) -> impl Future<Output = Result<Self::Done, RunError>>;

    /// Called before the task waits for another client.
    fn before_wait(&mut self) {}
}

/// How a task waits.
#[derive(Clone, Copy)]
pub struct Rules {
    pub writes: bool,
    /// The caller holds the database's lock.
    pub is_alone: bool,
    /// The task fails with BUSY if a script keeps it out for too long.
    pub fails_if_busy: bool,
    pub guard: Guard,
    /// After more loads, the task runs as a long command.
    pub loads_max: u16,
}

impl Rules {
    /// A task with this limit loads as much as it needs.
    pub const ANY_LOADS: u16 = u16::MAX;

    /// The rules for the commands of a client.
    #[inline]
    pub fn new(writes: bool) -> Rules {
        Rules { writes, is_alone: false, fails_if_busy: false, guard: Guard::Owner, loads_max: LOADS_MAX as u16 }
    }
}

/// How a task has ended. Only `Done` may have had an effect.
pub enum Ended<T> {
    Done(T),
    /// Another partition owns one of its keys.
    Foreign,
    /// There is no room for a reply of this length.
    NoRoom(usize),
}

impl DatabasePart {
    /// Runs a task, and waits for what it needs: its turn, locks, the disk, the Lua machine, or compactions.
    ///
    /// # Errors
    /// Nothing was committed.
    pub async fn run_task<T: Task>(self: &Rc<DatabasePart>, task: &mut T, rules: Rules) -> Result<Ended<T::Done>, EngineError> {
        let (mut attempt, mut loads) = (None, 0_u16);
        loop {
            // Another client may have locked the database while this task waited for the disk.
            if !rules.is_alone && !self.turns.admits(rules.writes) {
                attempt = None;
                task.before_wait();
                Box::pin(self.wait_for_turn(rules)).await?;
            }
            if let Some(ended) = task.ends_early() {
                return Ok(ended);
            }
            let running = attempt.get_or_insert_with(|| Attempt::new(self));
            running.set_guard(rules.guard, &self.shared);
            let retry = match (loads <= rules.loads_max).then(|| task.try_now(running, loads.into())) {
                None | Some(Err(RunError::Retry(Retry::Yield))) => break,
                Some(Err(RunError::Retry(retry))) if retry.is_wait() => retry,
                Some(tried) => return end_of(tried),
            };
            if matches!(retry, Retry::Machine) {
                task.before_wait();
            }
            loads = loads.saturating_add(Box::pin(running.prepare(self, retry)).await? as u16);
        }
        drop(attempt);
        end_of(Box::pin(task.run_long()).await)
    }

    async fn wait_for_turn(&self, rules: Rules) -> Result<(), EngineError> {
        if rules.fails_if_busy
            && let Err(CommandError::Reply(busy)) = self.wait_for_script().await
        {
            return Err(EngineError::Stopped(busy.into_owned()));
        }
        self.turns.admitted(rules.writes).await;
        Ok(())
    }
}

#[inline]
fn end_of<T>(tried: Result<T, RunError>) -> Result<Ended<T>, EngineError> {
    match tried {
        Ok(done) => Ok(Ended::Done(done)),
        Err(RunError::Failed(error)) => Err(error),
        Err(RunError::Retry(Retry::Room(bytes))) => Ok(Ended::NoRoom(bytes)),
        Err(RunError::Retry(Retry::Barred(Barred::Foreign))) => Ok(Ended::Foreign),
        Err(RunError::Retry(retry)) => unreachable!("a long command waits by itself for {retry:?}"),
    }
}
