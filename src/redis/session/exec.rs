//! EXEC. The commands of a transaction run as one commit: in one partition, or as a crossing command. With commands about the server they
//! run in turn instead, and hold the locks of their databases until all are done.

use super::Session;
use super::executor::{Carried, SessionError, Steps};
use super::scripting::yield_between_scripts;
use super::transaction::{Queued, Watched};
use crate::blocking::serve::serve_all_waiters;
use crate::client::rights::as_it_came;
use crate::stats::monitor::Giver;
use ringkv_command::db::CommandError;
use ringkv_command::table::{CommandSpec, How, Server};
use ringkv_command::words::row_of;
use ringkv_feed::state::Role;
use ringkv_io::Class;
use ringkv_keyspace::crossing::transaction::Stop;
use ringkv_keyspace::program::{Portion, Program, Step, Work};
use ringkv_wire::resp::Args;
use std::rc::Rc;

pub(super) const ABORTED: &str = "EXECABORT Transaction discarded because of: ";
/// A larger transaction is freed in pieces, in the background.
const LARGE_BYTES: usize = 4 * 1024 * 1024;

impl Session {
    /// Whether the transaction may run: its user still has the rights, its databases have room, and no busy script holds them. If not, the
    /// transaction is discarded and the client gets the error.
    pub(super) async fn can_exec(&mut self) -> bool {
        let Some(queue) = self.transaction.queue.as_ref().filter(|queue| !queue.is_void) else { return true };
        let unchecked = if queue.checked == Some(self.redis.common.users.generation()) { 0 } else { queue.program.len() };
        let lost = queue.program.steps(0..unchecked).find_map(|step| {
            let (row, words) = as_it_came(step.args)?;
            (!self.access.has_rights(row, words.args())).then(|| self.access.denial(row, words.args(), true))
        });
        if let Some(why) = lost {
            self.forget_transaction();
            self.answer().error(&why);
            return false;
        }
        let may_add = queue.may_add;
        let needs_all = queue.is_write || !queue.own.is_empty();
        let redis = self.redis.clone();
        let numbers: Vec<u8> = queue.databases.iter().copied().chain([self.executor.database.number.get()]).collect();
        for number in numbers.into_iter().filter(|_| redis.lanes.is_none()) {
            let database = redis.databases.get(number);
            let mut ready = match database {
                _ if !may_add => Ok(()),
                Some(database) => self.executor.find_room(database, false).await,
                None => Box::pin(self.executor.find_room_in(number)).await,
            };
            if let Some(database) = database
                && ready.is_ok()
                && needs_all
                && !database.turns.admits(true)
            {
                self.executor.output.give();
                ready = match database.wait_for_script().await {
                    Err(CommandError::Reply(text)) => Err(text.to_string()),
                    _ => Ok(()),
                };
            }
            if let Err(text) = ready {
                self.forget_transaction();
                self.answer().error(&format!("{ABORTED}{text}"));
                return false;
            }
        }
        true
    }

    pub(super) async fn exec(&mut self) -> Carried {
        let Some(mut queue) = self.transaction.queue.take() else {
            self.answer().error("ERR EXEC without MULTI");
            return Ok(());
        };
        let mut program = Rc::new(std::mem::take(&mut queue.program));
        let mut watched = std::mem::take(&mut self.transaction.watched);
        self.executor.watched.extend(watched.iter_mut().map(|watched| (watched.volume, std::mem::take(&mut watched.key))));
        let done = self.run_queue(&queue, &mut program, &watched).await;
        if matches!(done, Err(SessionError::NoRoom(_))) {
            // The job comes again, and the keys stay watched until then.
            watched.iter_mut().zip(self.executor.watched.drain(..)).for_each(|(watched, (_, key))| watched.key = key);
            self.transaction.watched = watched;
        }
        self.executor.watched.clear();
        if matches!(done, Err(SessionError::Swapped)) {
            // EXEC restarts once the session has the other database.
            queue.program = Rc::into_inner(program).expect("nobody runs it any more");
            self.transaction.queue = Some(queue);
        } else {
            self.free_program(program);
        }
        done
    }

    pub(super) fn free_program(&self, program: Rc<Program>) {
        if let Some(mut program) = Rc::into_inner(program).filter(|program| program.bytes() > LARGE_BYTES) {
            let io = self.redis.common.io.clone();
            drop(self.redis.common.io.spawn(Class::Foreground, async move {
                while program.dismantle() {
                    io.yield_now().await;
                }
            }));
        }
    }

    async fn run_queue(&mut self, queue: &Queued, program: &mut Rc<Program>, watched: &[Watched]) -> Carried {
        let redis = self.redis.clone();
        // Others may change a watched key until the moment in which the commands run.
        let is_changed = || watched.iter().any(|watched| watched.is_changed(redis.common.io.wall_ms()));
        let is_lost = self.client.about.borrow().has_lost_watch || is_changed();
        let watching = self.transaction.watching.take();
        self.forget_transaction();
        if queue.is_void {
            self.answer().error("EXECABORT Transaction discarded because of previous errors.");
            return Ok(());
        }
        if is_lost {
            self.answer().null_array();
            return Ok(());
        }
        let bytes = queue.is_write.then(|| program.bytes());
        if redis.monitors.is_on() {
            for Step { args, .. } in program.steps(0..program.len()) {
                if let Some(row) = row_of(args) {
                    redis.monitors.show(Giver::Client(&self.client), self.executor.database.number.get(), row, args);
                }
            }
        }
        if self.access.has_databases_elsewhere {
            Box::pin(self.forward_transaction(program, watching)).await;
            return Ok(());
        }
        if queue.own.is_empty() {
            let portion = self.transaction.of_job.clone().unwrap_or_else(|| Portion { range: 0..program.len(), source: program.clone() });
            let (len, bytes) = (portion.range.len(), bytes.map(|_| portion.program().bytes()));
            match self.executor.run_unless(&is_changed, false, Steps::Many(&portion), bytes).await {
                Ok(Some(at)) => self.answer().array_from(at, len),
                Ok(None) => self.answer().null_array(),
                Err(SessionError::Refused(text)) => self.answer().error(&format!("{ABORTED}{text}")),
                Err(error) => return Err(error),
            }
            return Ok(());
        }
        let hows = || queue.own.iter().filter_map(|at| if let Work::Own(row) = program.step(*at).run { Some(row.how) } else { None });
        let is_plain = |number: &u8| redis.databases.get(*number).is_some_and(|database| !database.is_spread());
        // The feed has a transaction as one change, so it needs one commit.
        let can_run_in_turn = (!queue.is_write || redis.shared.feed.role() == Role::Off)
            && !self.executor.database.is_spread()
            && queue.databases.iter().all(is_plain)
            && self.executor.are_watched_at_hand()
            && !hows().any(|how| matches!(how, How::Between(_) | How::Own(Server::Flushall)));
        // In turn, a message would leave before the writes that follow it.
        let writes_later = queue.is_write && queue.own[0] + queue.own.len() < program.len();
        let needs_one_commit = (writes_later || hows().any(|how| matches!(how, How::Own(Server::Select | Server::Flushdb))))
            && hows().all(|how| matches!(how, How::Own(Server::Select | Server::Flushdb | Server::Publish | Server::Spublish)));
        // In turn, it could not wait for room for its reply.
        let is_short = self.client.conn.replies.is_stage_full() || self.client.job.as_ref().is_some_and(|job| job.is_congested());
        if !can_run_in_turn || needs_one_commit || is_short {
            match Box::pin(self.run_across(queue, program, &is_changed)).await {
                Err(SessionError::Stopped(stop)) if can_run_in_turn && matches!(*stop, Stop::TooLarge) => {}
                done => return done,
            }
        }
        self.executor.watched.clear();
        match Box::pin(self.run_in_turn(queue, program, bytes, &is_changed)).await {
            // A restart would have forgotten the watched keys.
            Err(SessionError::Swapped) if !watched.is_empty() => self.answer().null_array(),
            done => done?,
        }
        Ok(())
    }

    /// Runs the transaction as a crossing command. Its commands about the connection or the server run after the commit.
    async fn run_across(&mut self, queue: &Queued, program: &Rc<Program>, is_changed: &dyn Fn() -> bool) -> Carried {
        for Step { args, .. } in queue.own.iter().map(|at| program.step(*at)) {
            if args.is(0, "script") && args.is(1, "load") {
                // A later command may call it. An error shows when the command itself runs.
                let _ = self.redis.scripts().and_then(|scripts| scripts.load(&args[2]));
                yield_between_scripts(&self.redis.common.io, row_of(args)).await;
            }
        }
        let portion = Portion { range: 0..program.len(), source: program.clone() };
        let gate = self.executor.gate(false);
        let ran = loop {
            match self.executor.cross((is_changed, &|bytes| gate.admits(bytes)), Steps::Many(&portion), queue.is_write, None).await {
                Err(SessionError::NoRoom(bytes)) => self.executor.wait_at(&gate, bytes).await?,
                ran => break ran?,
            }
        };
        let Some(ran) = ran else {
            self.answer().null_array();
            return Ok(());
        };
        self.answer().array(program.len());
        let mut given = 0;
        for (at, end) in ran.left {
            self.executor.add_replies(&ran.replies[std::mem::replace(&mut given, end)..end]);
            if let Step { run: Work::Own(row), args } = program.step(at)
                && let Err(error) = self.own_queued(row, args).await
            {
                self.answer().error(&error.text().unwrap_or_else(|| "ERR the database was swapped".to_owned()));
            }
        }
        self.executor.add_replies(&ran.replies[given..]);
        self.executor.pass(&gate, ran.replies.len());
        if ran.number != self.client.about.borrow().database {
            self.go_to(ran.number);
        }
        Ok(())
    }

    /// Runs the commands one after the other, in databases of this core that stay locked. They are stored in parts.
    async fn run_in_turn(
        &mut self,
        queue: &Queued,
        program: &Rc<Program>,
        mut bytes: Option<usize>,
        is_changed: &dyn Fn() -> bool,
    ) -> Carried {
        self.executor.output.give();
        let alone = self.executor.take_all(&queue.databases, program).await;
        if is_changed() {
            self.answer().null_array();
            return Ok(());
        }
        // The feed may have been turned on meanwhile. EXEC then restarts, too.
        let alone = alone?.filter(|_| !queue.is_write || self.redis.shared.feed.role() == Role::Off).ok_or(SessionError::Swapped)?;
        self.answer().array(program.len());
        let mut at = 0;
        for end in queue.own.iter().copied().chain([program.len()]) {
            if end > at {
                let portion = Portion { range: at..end, source: program.clone() };
                // Only the first part waits for the pace of writes. A pause between two parts would store them separately.
                self.executor.run_alone(Steps::Many(&portion), bytes.take()).await?;
            }
            if end < program.len()
                && let Step { run: Work::Own(row), args } = program.step(end)
            {
                self.own_queued(row, args).await?;
            }
            at = end + 1;
        }
        drop(alone);
        Ok(())
    }

    pub(super) async fn own_queued(&mut self, row: &'static CommandSpec, args: Args<'_>) -> Carried {
        match row.how {
            How::Own(Server::Flushdb) => {
                let redis = self.redis.clone();
                let database = self.executor.database.clone();
                let emptied = database.empty().await;
                redis.tracking.void_all();
                self.executor.output.depend_on(emptied?);
                serve_all_waiters(&redis, &database);
                self.answer().ok();
                Ok(())
            }
            How::Own(what) => Box::pin(self.own(what, row, args)).await,
            _ => Ok(()),
        }
    }
}
