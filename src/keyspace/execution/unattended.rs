//! Runs commands that have no session on this core: internal ones, and those that another core or node sends to their partition.

use crate::database::DatabasePart;
use crate::execution::long::Checks;
use crate::execution::program::{Portion, Program, Step, Work};
use crate::execution::run::{Attempt, Barred, Bundle, Retry, RunError, free_reply_bytes, storage_error};
use crate::execution::task::{Ended, Rules, Task};
use crate::execution::view::Guard;
pub use crate::messages::forwarded::{Forwarded, Replies};
use crate::messages::forwarded::{may_write, steps_of};
use ringkv_base::time::Mono;
use ringkv_command::db::{FIRST_SLICE, Space};
use ringkv_command::table::words::row_of;
use ringkv_command::table::{Command, CommandSpec, How};
use ringkv_engine::{EngineError, PREFETCH_MAX};
use ringkv_runtime::conn::move_behind;
use ringkv_runtime::flow::account::Stage;
use ringkv_runtime::flow::pace;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::command::Durability;
use ringkv_wire::resp::{Answer, OwnedArgs};
use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

/// Forwarded commands stop once their replies have this many bytes. The session sends the rest again.
const REPLIES_BYTES_MAX: usize = 256 * 1024;

/// Why the next unit of a job has not run from memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Halt {
    /// Others have a turn first.
    Yields,
    /// It needs a key of another partition, or one that a crossing command has locked.
    Crosses,
    /// Only the disk has one of its keys: see `DatabasePart::load_ahead`.
    Loads,
    Waits,
}

/// Where the quick commands and scripts end that may run together from `at` on.
fn end_of_bundle(job: &Forwarded, at: usize) -> usize {
    let is_short = |row: &CommandSpec| row.is_quick && matches!(row.how, How::Run(_)) || matches!(row.how, How::Eval) && may_write(row);
    let is_alike = |row: &&&CommandSpec| is_short(row) && may_write(row) == may_write(job.rows[at]);
    at + job.rows[at..].iter().take(PREFETCH_MAX).take_while(is_alike).count()
}

impl DatabasePart {
    /// Runs an internal command on what this part stores, however long it takes, and returns its reply.
    ///
    /// # Errors
    /// Nothing was committed.
    pub(crate) async fn run_for_node(self: &Rc<DatabasePart>, run: Command, words: &OwnedArgs) -> Result<Vec<u8>, EngineError> {
        let mut job = Forwarded { writes: true, ..Forwarded::default() };
        job.program.push(Work::Pure(run), words.args().iter());
        let mut replies = Replies::default();
        self.run_range(&job, 0..1, true, Guard::Locks, &mut replies).await?;
        Ok(replies.bytes)
    }

    /// Runs commands in their order, up to the first that needs a key of another partition.
    ///
    /// # Errors
    /// A transaction could not be stored. Independent commands get error replies instead.
    pub async fn run_forwarded(self: &Rc<DatabasePart>, job: &Forwarded) -> Result<Replies, EngineError> {
        let mut replies = Replies::with_room_for(job);
        if job.rows.is_empty() {
            if job.writes {
                self.shared.wait_for_pace(pace::cost(job.program.word_bytes(), job.program.len())).await;
            }
            if job.is_limited && !self.room.is_enough(self.shared.limit.get()) && !Box::pin(self.has_room_for(&job.program)).await? {
                return Ok(Replies { refusal: Some(self.shared.refuse_write(self.volume)), ..replies });
            }
            Box::pin(self.run_range(job, 0..job.program.len(), job.writes, Guard::Owner, &mut replies)).await?;
            self.keep_room();
        }
        while replies.ends.len() < job.rows.len() && replies.bytes.len() < REPLIES_BYTES_MAX && self.number.get() == job.number {
            let at = replies.ends.len();
            if self.run_next(job, &mut replies, true).is_err() && replies.wanted == 0 {
                Box::pin(self.run_single(job, at, &mut replies)).await;
            }
            if replies.ends.len() == at {
                break;
            } else if replies.ends.len() < job.rows.len() && self.io().slice_is_over() {
                self.io().yield_now().await;
            }
        }
        Ok(replies)
    }

    /// Runs the next unit of a job within this turn, or with `may_bundle` several quick commands.
    pub fn run_next(self: &Rc<DatabasePart>, job: &Forwarded, replies: &mut Replies, may_bundle: bool) -> Result<(), Halt> {
        let unit = job.unit_at(replies.ends.len());
        let (steps, bundle) = (job.program.steps(steps_of(&unit)), unit.start..end_of_bundle(job, unit.start));
        let writes = job.rows[unit.clone()].iter().any(|row| may_write(row));
        let has_room = || {
            let all = job.program.steps(unit.start..unit.end.max(bundle.end));
            self.room.is_enough(self.shared.limit.get())
                && self.shared.common.may_write(pace::cost(all.clone().map(|step| step.args.span_bytes()).sum(), all.len()))
        };
        let is_pure = steps.len() <= FIRST_SLICE as usize && !steps.clone().any(|step| matches!(step.run, Work::Own(_)));
        if !is_pure || !self.turns.admits(writes) || writes && !has_room() {
            return Err(Halt::Waits);
        }
        let is_simple = unit.len() == 1 && matches!(job.rows[unit.start].keys, (1, 1, _));
        let mut is_own = true;
        for step in steps.filter(|_| !is_simple && self.is_spread()) {
            step.for_each_key(|key| is_own = is_own && self.owns(key));
            if !is_own {
                return Err(Halt::Crosses);
            }
        }
        if may_bundle && bundle.len() > 1 && self.run_bundle(job, bundle.clone(), replies) {
            return Ok(());
        }
        let is_quick = !bundle.is_empty() && matches!(job.rows[unit.start].how, How::Run(_));
        let is_timed = !may_bundle || !is_quick || job.program.step(unit.start).args.len() > PREFETCH_MAX;
        let (attempt, at, began) = (Attempt::new(self), replies.bytes.len(), is_timed.then(|| self.io().read_clock()));
        attempt.may_be_older.set(!job.writes && !job.sees_newest && unit.end == 1 && self.may_show_older());
        replies.begin_unit(&unit);
        if let Err(error) = self.try_range(job, steps_of(&unit), &attempt, replies) {
            replies.bytes.truncate(at);
            if let RunError::Retry(Retry::Room(bytes)) = error
                && bytes > job.reply_bytes_max()
            {
                replies.wanted = bytes;
            }
            if matches!(&error, RunError::Retry(Retry::Load(missing)) if matches!(missing[..], [(Space::Keys, _)])) {
                return Err(Halt::Loads);
            }
            let crosses = matches!(error, RunError::Retry(Retry::Barred(barred)) if barred == Barred::Foreign || !is_simple);
            return Err(if crosses && self.is_spread() { Halt::Crosses } else { Halt::Waits });
        }
        match began {
            Some(began) => replies.end_unit(&unit, self.io().read_clock().since(began).as_nanos() as u64),
            None => replies.ends.push(replies.bytes.len()),
        }
        Ok(())
    }

    /// Makes room for a transaction that may add data. A script may start in a full database, because its commands are checked one by one.
    async fn has_room_for(self: &Rc<DatabasePart>, program: &Program) -> Result<bool, EngineError> {
        let is_script = |step: Step<'_>| matches!(step.run, Work::Script(_));
        let steps = || program.steps(0..program.len());
        let adds = steps().any(|step| !is_script(step) && row_of(step.args).is_some_and(|row| row.may_add));
        Ok(if adds || steps().any(is_script) { self.make_room().await? || !adds } else { true })
    }

    async fn run_single(self: &Rc<DatabasePart>, job: &Forwarded, at: usize, replies: &mut Replies) {
        let row = job.rows[at];
        if may_write(row) {
            self.shared.wait_for_pace(pace::cost(job.program.step(at).args.span_bytes(), 1)).await;
        }
        // A script may start in a full database, because its commands are checked one by one.
        let is_script = matches!(row.how, How::Eval);
        let refusal = match if row.may_add { self.make_room().await.map(|fits| fits || is_script) } else { Ok(true) } {
            Ok(true) => {
                self.run_range(job, at..at + 1, may_write(row), Guard::Owner, replies).await.err().map(|error| storage_error(&error))
            }
            Ok(false) => Some(self.shared.refuse_write(self.volume)),
            Err(error) => Some(storage_error(&error)),
        };
        if let Some(text) = refusal {
            Answer { out: &mut replies.bytes, is_resp3: job.is_resp3 }.error(&text);
            replies.ends.push(replies.bytes.len());
        }
    }

    /// Returns false if none of the commands has run.
    fn run_bundle(self: &Rc<DatabasePart>, job: &Forwarded, range: Range<usize>, replies: &mut Replies) -> bool {
        let writes = may_write(job.rows[range.start]);
        self.prefetch(job.program.steps(range.clone()).map(|step| step.args.likely_key()), writes);
        let mut attempt = Attempt::of_bundle(self, if writes { Bundle::Writes } else { Bundle::Reads }, &job.rows[range.clone()]);
        attempt.ends = Some(RefCell::new(std::mem::take(&mut replies.ends)));
        // The session has waited until all that its client saw before was durable.
        attempt.may_be_older.set(!job.sees_newest && !writes && replies.receipt == Receipt::FULFILLED && self.may_show_older());
        let has_run = self.try_range(job, range.clone(), &attempt, replies).is_ok();
        replies.ends = attempt.ends.take().unwrap_or_default().into_inner();
        if !has_run {
            replies.ends.truncate(range.start);
        }
        has_run
    }

    /// Whether every write that a client knows of is durable here. Then a read may skip newer writes.
    #[inline]
    pub fn may_show_older(&self) -> bool {
        let exposed = self.shared.exposed.get();
        self.shared.durability() == Durability::Sync && (exposed == Receipt::FULFILLED || exposed.is_fulfilled(self.engine()))
    }

    fn try_range(
        self: &Rc<DatabasePart>,
        job: &Forwarded,
        range: Range<usize>,
        attempt: &Attempt,
        replies: &mut Replies,
    ) -> Result<(), RunError> {
        self.room.is_untouched.set(job.is_untouched);
        let has_room = |bytes: usize| {
            // The commands of a bundle may have different clients.
            let others = if attempt.ends.is_some() { attempt.ran.get().saturating_sub(1) } else { 0 };
            let may_stay = || !self.engine().has_journal() || self.shared.common.admit.account.fits(Stage::JobReply, bytes);
            bytes.saturating_sub(others * free_reply_bytes()) <= job.reply_bytes_max() && (job.rows.is_empty() || may_stay())
        };
        let ran =
            self.run_if(&has_room, job.program.steps(range), attempt, &mut Answer { out: &mut replies.bytes, is_resp3: job.is_resp3 });
        self.room.is_untouched.set(false);
        ran.map(|receipt| replies.receipt = replies.receipt.and(receipt))
    }

    /// Runs commands atomically, and waits for what they need. It adds no reply if they belong to another partition or database.
    async fn run_range(
        self: &Rc<DatabasePart>,
        job: &Forwarded,
        range: Range<usize>,
        writes: bool,
        guard: Guard,
        replies: &mut Replies,
    ) -> Result<(), EngineError> {
        let is_owner = guard == Guard::Owner;
        // Upkeep must not hold up the writers of a database only because it reads much.
        let loads_max = if is_owner { Rules::new(writes).loads_max } else { Rules::ANY_LOADS };
        let rules = Rules { fails_if_busy: writes && is_owner, guard, loads_max, ..Rules::new(writes) };
        let mut task = RangeTask { database: self, job, range: range.clone(), guard, replies, began: self.io().read_clock() };
        match self.run_task(&mut task, rules).await? {
            Ended::Done(true) => {
                let ns = self.io().read_clock().since(task.began).as_nanos() as u64;
                replies.ends.push(replies.bytes.len());
                replies.times.push((range.start, ns));
            }
            Ended::Done(false) | Ended::Foreign => {}
            Ended::NoRoom(bytes) => replies.wanted = bytes,
        }
        Ok(())
    }
}

/// Some commands of a job that run atomically. It ends with false if SWAPDB has given the job's number to another database.
struct RangeTask<'a> {
    database: &'a Rc<DatabasePart>,
    job: &'a Forwarded,
    range: Range<usize>,
    guard: Guard,
    replies: &'a mut Replies,
    /// When the last try began.
    began: Mono,
}

impl RangeTask<'_> {
    fn is_swapped(&self) -> bool {
        self.guard == Guard::Owner && self.database.number.get() != self.job.number
    }
}

impl Task for RangeTask<'_> {
    type Done = bool;

    fn ends_early(&mut self) -> Option<Ended<bool>> {
        self.began = self.database.io().read_clock();
        self.is_swapped().then_some(Ended::Done(false))
    }

    fn try_now(&mut self, attempt: &Attempt, _loads: usize) -> Result<bool, RunError> {
        self.database.try_range(self.job, self.range.clone(), attempt, self.replies).map(|()| true)
    }

    async fn run_long(&mut self) -> Result<bool, RunError> {
        let (job, portion) = (self.job, Portion::of(&Vec::from_iter(self.job.program.steps(self.range.clone()))));
        let (is_swapped, has_room) = (|| self.is_swapped(), |bytes| bytes <= job.reply_bytes_max());
        let ran = self.database.run_long(portion, (false, job.is_resp3), self.guard, Checks::new(&is_swapped, &has_room)).await?;
        let Some((receipt, mut bytes)) = ran else { return Ok(false) };
        move_behind(&mut self.replies.bytes, &mut bytes);
        self.replies.receipt = self.replies.receipt.and(receipt);
        Ok(true)
    }
}
