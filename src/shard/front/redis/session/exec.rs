//! EXEC. The commands of a transaction run in one turn, or hold the locks of their databases until all are done.

use super::Session;
use super::executor::{Carried, SessionError, Steps};
use super::transaction::{Queued, Watched};
use crate::front::redis::monitor::Giver;
use crate::front::redis::serve::serve_all_waiters;
use crate::front::rights::as_it_came;
use crate::keyspace::program::{Portion, Program, Step, Work};
use ringkv_command::db::CommandError;
use ringkv_command::table::{CommandSpec, How, Server};
use ringkv_command::words::row_of;
use ringkv_io::Class;
use ringkv_wire::resp::Args;
use std::rc::Rc;

/// A larger transaction is freed in pieces, in the background.
const LARGE_BYTES: usize = 4 * 1024 * 1024;
const SELECTS_SWAPPED: &str = "EXECABORT Transaction discarded: it selects a database that SWAPDB has brought to another core meanwhile.";

impl Session {
    /// Whether the transaction may run: its user still has the rights, its databases have room, and no busy script holds them. If not, the
    /// transaction is discarded and the client gets the error.
    pub(super) async fn can_exec(&mut self) -> bool {
        let Some(queue) = self.transaction.queue.as_ref().map(|queue| &queue.queued).filter(|queue| !queue.is_void) else { return true };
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
        let selected = queue.databases.iter().filter_map(|number| redis.databases.get(*number));
        let databases: Vec<_> = selected.chain([&self.executor.database]).cloned().collect();
        for database in databases {
            let mut ready = if may_add { self.executor.find_room(&database, false).await } else { Ok(()) };
            if ready.is_ok() && needs_all && !database.turns.admits(true) {
                self.executor.output.give();
                ready = match database.wait_for_script().await {
                    Err(CommandError::Reply(text)) => Err(text.to_string()),
                    _ => Ok(()),
                };
            }
            if let Err(text) = ready {
                self.forget_transaction();
                self.answer().error(&format!("EXECABORT Transaction discarded because of: {text}"));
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
        let program = Rc::new(std::mem::take(&mut queue.queued.program));
        let done = self.run_queue(&queue.queued, &program).await;
        if matches!(done, Err(SessionError::Swapped)) {
            // EXEC restarts once the session has the other database.
            queue.queued.program = Rc::into_inner(program).expect("nobody runs it any more");
            self.transaction.queue = Some(queue);
        } else if program.bytes() > LARGE_BYTES
            && let Some(mut program) = Rc::into_inner(program)
        {
            let io = self.redis.common.io.clone();
            drop(self.redis.common.io.spawn(Class::Background, async move {
                while program.dismantle() {
                    io.yield_now().await;
                }
                // This releases its part of the memory budget.
                drop(queue);
            }));
        }
        done
    }

    async fn run_queue(&mut self, queue: &Queued, program: &Rc<Program>) -> Carried {
        let redis = self.redis.clone();
        let watched = std::mem::take(&mut self.transaction.watched);
        let has_expired = |watched: &Watched| watched.deadline_ms != 0 && watched.deadline_ms <= redis.common.io.wall_ms();
        // Others may change a watched key until the moment in which the commands run.
        let is_changed = || watched.iter().any(|watched| watched.touched.get() || has_expired(watched));
        let is_lost = self.client.about.borrow().has_lost_watch || is_changed();
        self.forget_transaction();
        if queue.is_void {
            self.answer().error("EXECABORT Transaction discarded because of previous errors.");
            return Ok(());
        }
        if is_lost {
            self.answer().null_array();
            return Ok(());
        }
        let mut bytes = queue.is_write.then(|| program.bytes());
        if redis.monitors.is_on() {
            for Step { args, .. } in program.steps(0..program.len()) {
                if let Some(row) = row_of(args) {
                    redis.monitors.show(Giver::Client(&self.client), self.executor.database.number.get(), row, args);
                }
            }
        }
        if queue.own.is_empty() {
            let portion = Portion { range: 0..program.len(), program: program.clone() };
            let len = portion.range.len();
            match self.executor.run_unless(&is_changed, false, Steps::Many(&portion), bytes).await? {
                Some(at) => self.answer().array_from(at, len),
                None => self.answer().null_array(),
            }
            return Ok(());
        }
        // Some commands are about the server or a whole database. The databases stay locked until all commands are done.
        self.executor.output.give();
        let alone = self.executor.take_all(&queue.databases).await;
        if is_changed() {
            self.answer().null_array();
            return Ok(());
        }
        let Some(alone) = alone? else {
            self.answer().error(SELECTS_SWAPPED);
            return Ok(());
        };
        self.answer().array(program.len());
        let mut at = 0;
        for end in queue.own.iter().copied().chain([program.len()]) {
            if end > at {
                let portion = Portion { range: at..end, program: program.clone() };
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

    async fn own_queued(&mut self, row: &'static CommandSpec, args: Args<'_>) -> Carried {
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
