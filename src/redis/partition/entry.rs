//! The one entry of a partition: a command arrives from a connection, a native call or a job, and has passed the checks of its port.

use super::blocking::{Blocking, wait_seconds};
use super::executor::{CommandRunner, Steps};
use super::routing::Route;
use super::selecting::needs_database;
use super::transaction::Transaction;
use super::{migrate, whole};
use crate::session::gate::Gate;
use crate::session::responder::{Carried, SessionError};
use ringkv_command::db::CommandError;
use ringkv_command::keys::describe::describe;
use ringkv_command::streams;
use ringkv_command::table::{Command, CommandSpec, How, Server};
use ringkv_keyspace::crossing::commands::target_of;
use ringkv_keyspace::execution::program::{Step, Work};
use ringkv_wire::resp::{Args, OwnedArgs};

/// What a client keeps from one command to the next.
pub(crate) struct Pending<'a> {
    pub blocking: &'a mut Blocking,
    pub transaction: &'a mut Transaction,
}

impl CommandRunner<'_> {
    /// Runs a command, and adds its reply to the output. A command that must restart is in `Blocking::again` afterwards.
    pub(crate) async fn execute(&mut self, pending: &mut Pending<'_>, row: &'static CommandSpec, args: Args<'_>) {
        if !self.is_ready_for(row) && !Box::pin(self.prepare(pending, row, args)).await {
            return;
        }
        if (row.is_write || matches!(row.how, How::Eval)) && !self.database.turns.admits(true) {
            self.output.give();
            if let Err(CommandError::Reply(text)) = Box::pin(self.database.wait_for_script()).await {
                return self.refuse(pending, &text);
            }
        }
        self.begin_command(row, args);
        let done = match row.how {
            How::Run(_) | How::Eval => {
                let (run, bytes) = if let How::Run(run) = row.how {
                    (self.may_be_older, self.streamed_row) = (!row.is_write && pending.transaction.watched.is_empty(), Some(row));
                    (Work::Pure(run), row.is_write.then_some(args.bytes()))
                } else {
                    (Work::Script(self.user()), Some(args.bytes()))
                };
                self.run_unless(&|| false, false, Steps::Few(&[Step { run, args }]), bytes).await.map(drop)
            }
            How::Own(what) => Box::pin(self.run_own(pending, what, row, args)).await,
            How::Wait(..) | How::WaitIf(_) => Box::pin(self.run_blocking(pending.blocking, row, args)).await,
            How::Between(run) => Box::pin(between(self, row, run, args)).await,
        };
        self.end_command(pending.blocking, row, args, done);
    }

    /// Whether the command needs no `prepare`.
    #[inline]
    pub(crate) fn is_ready_for(&self, row: &CommandSpec) -> bool {
        !self.is_swapped() && (!row.may_add || self.database.room.is_enough(self.redis.shared.limit.get()))
    }

    /// Finds the client's database after SWAPDB, and makes room there. False: the command is refused, or restarts on another core.
    pub(crate) async fn prepare(&mut self, pending: &mut Pending<'_>, row: &CommandSpec, args: Args<'_>) -> bool {
        if needs_database(row) && self.is_swapped() && !self.follow_swap().await {
            pending.blocking.begin_anew(args);
            return false;
        }
        let found = if row.may_add { self.find_room(&self.database.clone(), matches!(row.how, How::Eval)).await } else { Ok(()) };
        found.inspect_err(|text| self.refuse(pending, text)).is_ok()
    }

    fn refuse(&mut self, pending: &mut Pending<'_>, text: &str) {
        pending.blocking.ticket = None;
        pending.transaction.void();
        self.answer().error(text);
    }

    async fn run_own(&mut self, pending: &mut Pending<'_>, what: Server, row: &'static CommandSpec, args: Args<'_>) -> Carried {
        if what == Server::Exec && !self.can_exec(pending.transaction).await {
            return Ok(());
        }
        self.wait_to_publish(pending.transaction, what, args).await;
        self.prepare_own(what, row).await;
        match what {
            Server::Exec => self.exec(pending.blocking, pending.transaction).await,
            Server::Watch => pending.transaction.watch(self, args).await,
            _ => self.own(pending.blocking, what, row, args).await,
        }
    }

    /// Runs a command about a whole database or the server, by itself or in a transaction.
    pub(crate) async fn own(&mut self, blocking: &Blocking, what: Server, row: &'static CommandSpec, args: Args<'_>) -> Carried {
        match what {
            Server::Select if self.client.about.borrow().port.slots_node().is_none() => {
                self.select(args).inspect(|number| self.go_to(*number));
                Ok(())
            }
            Server::Migrate => migrate::migrate(self, args).await,
            Server::Flushdb | Server::Flushall => across(self, row, args).await,
            Server::Keys | Server::Scan | Server::NativeScan | Server::Dbsize | Server::Randomkey => whole::whole(self, what, args).await,
            Server::Debug if describes_key(row, args) => self.run(&[Step { run: Work::Pure(describe), args }], None).await.map(drop),
            _ => self.responder.own(blocking, what, row, args).await,
        }
    }

    async fn run_blocking(&mut self, blocking: &mut Blocking, row: &'static CommandSpec, args: Args<'_>) -> Carried {
        // A pop over several partitions would be refused only once it finds data.
        if row.is_write && !self.redis.shared.feed.role().takes_writes() {
            return Err(SessionError::Refused(ringkv_command::effects::READONLY.into()));
        }
        let (run, seconds, asked) = match row.how {
            How::Wait(run, 0) => (run, wait_seconds(&args[args.len() - 1]).map(Some), args.to_owned()),
            // The non-blocking form has no timeout in front of its keys.
            How::Wait(run, place) => (run, wait_seconds(&args[place]).map(Some), without(args, place)),
            How::WaitIf(run) => (run, streams::wait_seconds(args), args.to_owned()),
            _ => unreachable!("no other command blocks"),
        };
        blocking.run_or_wait(self, row, run, seconds, (args, asked)).await
    }
}

/// DEBUG OBJECT.
pub(super) fn describes_key(row: &CommandSpec, args: Args<'_>) -> bool {
    matches!(row.how, How::Own(Server::Debug)) && args.is(1, "object") && args.len() >= 3
}

/// MOVE or COPY.
async fn between(executor: &mut CommandRunner<'_>, row: &'static CommandSpec, run: Command, args: Args<'_>) -> Carried {
    let target = target_of(args);
    if target == Ok(None) {
        return executor.run(&[Step { run: Work::Pure(run), args }], Some(args.bytes())).await.map(drop);
    }
    if let Ok(Some(number)) = target
        && let Err(text) = executor.find_room_in(number).await
    {
        executor.output.answer().error(&text);
        return Ok(());
    }
    across(executor, row, args).await
}

/// Runs MOVE, COPY, FLUSHDB or FLUSHALL as a crossing command.
async fn across(executor: &mut CommandRunner<'_>, row: &'static CommandSpec, args: Args<'_>) -> Carried {
    executor.output.give();
    let steps = [Step { run: Work::Own(row), args }];
    Box::pin(executor.run_elsewhere(Route::Crossing, (&|| false, &Gate::default()), Steps::Few(&steps), true)).await.map(drop)
}

/// The words of a command, without the one at `place`.
fn without(args: Args<'_>, place: usize) -> OwnedArgs {
    let mut rest = OwnedArgs::default();
    args.iter().enumerate().filter(|(at, _)| *at != place).for_each(|(_, word)| rest.push(word));
    rest
}
