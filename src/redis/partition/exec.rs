//! EXEC. The commands of a transaction run as one commit: in one partition, or as a crossing command. With commands about the server they
//! run in turn instead, and hold the locks of their databases until all are done.

use super::blocking::Blocking;
use super::entry::describes_key;
use super::executor::{CommandRunner, Steps};
use super::transaction::{ABORTED, NO_MULTI, Queued, Transaction, free_program};
use crate::blocking::serve::serve_all_waiters;
use crate::session::responder::{Carried, SessionError};
use crate::session::scripting::yield_between_scripts;
use ringkv_command::db::CommandError;
use ringkv_command::keys::describe::describe;
use ringkv_command::table::words::row_of;
use ringkv_command::table::{CommandSpec, How, Server};
use ringkv_feed::state::Role;
use ringkv_keyspace::crossing::transaction::Stop;
use ringkv_keyspace::execution::program::{Portion, Program, Step, Work};
use ringkv_wire::resp::Args;
use std::rc::Rc;

/// A transaction that runs.
#[derive(Clone, Copy)]
struct Run<'a> {
    queue: &'a Queued,
    program: &'a Rc<Program>,
    /// Whether a watched key has changed.
    is_changed: &'a dyn Fn() -> bool,
    blocking: &'a Blocking,
}

impl CommandRunner<'_> {
    /// Whether the transaction may run: its databases have room, and no busy script holds them. If not, the transaction is discarded and
    /// the client gets the error.
    pub(crate) async fn can_exec(&mut self, transaction: &mut Transaction) -> bool {
        let Some(queue) = transaction.queue.as_ref().filter(|queue| !queue.is_void) else { return true };
        let may_add = queue.may_add;
        let needs_all = queue.is_write || !queue.own.is_empty();
        let redis = self.redis.clone();
        let numbers: Vec<u8> = queue.databases.iter().copied().chain([self.database.number.get()]).collect();
        for number in numbers {
            let database = redis.databases.get(number);
            let mut ready = match database {
                _ if !may_add => Ok(()),
                Some(database) => self.find_room(database, false).await,
                None => Box::pin(self.find_room_in(number)).await,
            };
            if let Some(database) = database
                && ready.is_ok()
                && needs_all
                && !database.turns.admits(true)
            {
                self.output.give();
                ready = match database.wait_for_script().await {
                    Err(CommandError::Reply(text)) => Err(text.to_string()),
                    _ => Ok(()),
                };
            }
            if let Err(text) = ready {
                transaction.forget(&self.client);
                self.answer().error(&format!("{ABORTED}{text}"));
                return false;
            }
        }
        true
    }

    pub(crate) async fn exec(&mut self, blocking: &Blocking, transaction: &mut Transaction) -> Carried {
        let Some(mut queue) = transaction.queue.take() else {
            self.answer().error(NO_MULTI);
            return Ok(());
        };
        let (redis, program) = (self.redis.clone(), Rc::new(std::mem::take(&mut queue.program)));
        let mut watched = std::mem::take(&mut transaction.watched);
        let keys = Vec::from_iter(watched.iter_mut().map(|watched| (watched.volume, std::mem::take(&mut watched.key))));
        // Others may change a watched key until the moment in which the commands run.
        let is_changed = || watched.iter().any(|watched| watched.is_changed(redis.common.io.wall_ms()));
        let mut done = Ok(());
        if transaction.end(self.responder, (&queue, &program), is_changed()) {
            let run = Run { queue: &queue, program: &program, is_changed: &is_changed, blocking };
            done = self.watching(&keys).run_queue(run, transaction.of_job.clone()).await;
        }
        if matches!(done, Err(SessionError::NoRoom(_))) {
            // The job comes again, and the keys stay watched until then.
            watched.iter_mut().zip(keys).for_each(|(watched, (_, key))| watched.key = key);
            transaction.watched = watched;
        }
        if matches!(done, Err(SessionError::Swapped)) {
            // EXEC restarts once the session has the other database.
            queue.program = Rc::into_inner(program).expect("nobody runs it any more");
            transaction.queue = Some(queue);
        } else {
            free_program(&redis, program);
        }
        done
    }

    /// `of_job` is set if the commands have stayed in their job.
    async fn run_queue(&mut self, run: Run<'_>, of_job: Option<Portion>) -> Carried {
        let (redis, Run { queue, program, is_changed, .. }) = (self.redis.clone(), run);
        let bytes = queue.is_write.then(|| program.bytes());
        if queue.own.is_empty() {
            let portion = of_job.unwrap_or_else(|| Portion { range: 0..program.len(), source: program.clone() });
            let (len, bytes) = (portion.range.len(), bytes.map(|_| portion.program().bytes()));
            match self.run_unless(is_changed, false, Steps::Many(&portion), bytes).await {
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
            && !self.database.is_spread()
            && queue.databases.iter().all(is_plain)
            && self.are_watched_at_hand()
            && !hows().any(|how| matches!(how, How::Between(_) | How::Own(Server::Flushall)));
        // In turn, a message would leave before the writes that follow it.
        let writes_later = queue.is_write && queue.own[0] + queue.own.len() < program.len();
        let needs_one_commit = (writes_later || hows().any(|how| matches!(how, How::Own(Server::Select | Server::Flushdb))))
            && hows().all(|how| matches!(how, How::Own(Server::Select | Server::Flushdb | Server::Publish | Server::Spublish)));
        // In turn, it could not wait for room for its reply.
        let is_short = self.client.conn.replies.is_stage_full() || self.client.job.as_ref().is_some_and(|job| job.is_congested());
        if !can_run_in_turn || needs_one_commit || is_short {
            match Box::pin(self.run_across(run)).await {
                Err(SessionError::Stopped(stop)) if can_run_in_turn && matches!(*stop, Stop::TooLarge) => {}
                done => return done,
            }
        }
        let watched = std::mem::take(&mut self.watched);
        match Box::pin(self.run_in_turn(run, bytes)).await {
            // A restart would have forgotten the watched keys.
            Err(SessionError::Swapped) if !watched.is_empty() => self.answer().null_array(),
            done => done?,
        }
        Ok(())
    }

    /// Runs the transaction as a crossing command. Its commands about the connection or the server run after the commit.
    async fn run_across(&mut self, Run { queue, program, is_changed, blocking }: Run<'_>) -> Carried {
        for Step { args, .. } in queue.own.iter().map(|at| program.step(*at)) {
            if args.is(0, "script") && args.is(1, "load") {
                // A later command may call it. An error shows when the command itself runs.
                let _ = self.redis.scripts().and_then(|scripts| scripts.load(&args[2]));
                yield_between_scripts(&self.redis.common.io, row_of(args)).await;
            }
        }
        let portion = Portion { range: 0..program.len(), source: program.clone() };
        let gate = self.gate(false);
        let ran = loop {
            match self.cross((is_changed, &|bytes| gate.admits(bytes)), Steps::Many(&portion), queue.is_write, None).await {
                Err(SessionError::NoRoom(bytes)) => self.wait_at(&gate, bytes).await?,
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
            self.add_replies(&ran.replies[std::mem::replace(&mut given, end)..end]);
            if let Step { run: Work::Own(row), args } = program.step(at)
                && let Err(error) = self.own_queued(blocking, row, args).await
            {
                self.answer().error(&error.text().unwrap_or_else(|| "ERR the database was swapped".to_owned()));
            }
        }
        self.add_replies(&ran.replies[given..]);
        self.pass(&gate, ran.replies.len());
        if ran.number != self.client.about.borrow().database {
            self.go_to(ran.number);
        }
        Ok(())
    }

    /// Runs the commands one after the other, in databases of this core that stay locked. They are stored in parts.
    async fn run_in_turn(&mut self, Run { queue, program, is_changed, blocking }: Run<'_>, mut bytes: Option<usize>) -> Carried {
        self.output.give();
        let alone = self.take_all(&queue.databases, program).await;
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
                self.run_alone(Steps::Many(&portion), bytes.take()).await?;
            }
            if end < program.len()
                && let Step { run: Work::Own(row), args } = program.step(end)
            {
                if describes_key(row, args) {
                    // By itself it would wait for the lock that this transaction holds.
                    self.run_alone(Steps::Few(&[Step { run: Work::Pure(describe), args }]), None).await?;
                } else {
                    self.own_queued(blocking, row, args).await?;
                }
            }
            at = end + 1;
        }
        drop(alone);
        Ok(())
    }

    async fn own_queued(&mut self, blocking: &Blocking, row: &'static CommandSpec, args: Args<'_>) -> Carried {
        match row.how {
            How::Own(Server::Flushdb) => {
                let redis = self.redis.clone();
                let database = self.database.clone();
                let emptied = database.empty().await;
                redis.tracking.void_all();
                self.output.depend_on(emptied?);
                serve_all_waiters(&redis, &database);
                self.answer().ok();
                Ok(())
            }
            How::Own(what) => {
                self.prepare_own(what, row).await;
                Box::pin(self.own(blocking, what, row, args)).await
            }
            _ => Ok(()),
        }
    }
}
