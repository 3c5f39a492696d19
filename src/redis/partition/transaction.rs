//! The state of MULTI and WATCH: the commands that a client has queued, and the keys that it watches. `exec` runs them.

use super::executor::CommandRunner;
use crate::Redis;
use crate::client::Client;
use crate::jobs::Job;
use crate::jobs::lanes::Watching;
use crate::session::messages::yield_within;
use crate::session::responder::{Carried, Responder};
use ringkv_base::time::WallMs;
use ringkv_command::db::Space;
use ringkv_command::keys::expiry::pexpiretime;
use ringkv_command::server::publish;
use ringkv_command::table::words::row_of;
use ringkv_command::table::{CommandSpec, Flag, How, Server};
use ringkv_engine::space::spool::Spool;
use ringkv_io::Class;
use ringkv_keyspace::crossing::commands::{number_of, target_of};
use ringkv_keyspace::crossing::flags::Watch;
use ringkv_keyspace::database::DatabasePart;
use ringkv_keyspace::execution::program::{Portion, Program, Step, Work};
use ringkv_keyspace::execution::watchers::Touched;
use ringkv_wire::resp::{Args, OwnedArgs};
use std::ops::Range;
use std::rc::Rc;

pub(crate) const ABORTED: &str = "EXECABORT Transaction discarded because of: ";
pub(crate) const NO_MULTI: &str = "ERR EXEC without MULTI";
/// A larger transaction is freed in pieces, in the background.
const LARGE_BYTES: usize = 4 * 1024 * 1024;
/// The memory of a queued command, and of each of its words, beside their bytes.
const OVERHEAD_BYTES: usize = 8;
/// The offsets of a `Program` have 32 bits.
const QUEUED_BYTES_MAX: usize = 3 << 30;
/// The node's memory is measured each time that a transaction has grown by this much.
pub(crate) const CHECKED_BYTES: usize = 4 << 20;

/// A key whose change makes the next EXEC fail.
pub(crate) struct Watched {
    pub touched: Touched,
    /// When the key expires, which counts as a change. 0 means never.
    pub deadline_ms: WallMs,
    pub volume: u8,
    pub key: Vec<u8>,
    /// Keeps the flag at the key's host, if the database is spread.
    watch: Option<Watch>,
}

impl Watched {
    /// The arguments for `pexpiretime`.
    pub(crate) fn expiry_request(key: &[u8]) -> OwnedArgs {
        [b"watch", key].into_iter().collect()
    }

    /// `expiry` is the reply to that request.
    pub(crate) fn new(database: &DatabasePart, key: &[u8], expiry: &[u8], touched: Touched, watch: Option<Watch>) -> Watched {
        let deadline_ms = std::str::from_utf8(expiry.get(1..).unwrap_or_default()).ok().and_then(|text| text.trim_end().parse().ok());
        if expiry == b":-2\r\n" {
            database.watchers.note_absent(&touched);
        }
        Watched { touched, deadline_ms: deadline_ms.unwrap_or(0), volume: database.volume, key: key.to_vec(), watch }
    }

    pub(crate) fn is_changed(&self, now_ms: WallMs) -> bool {
        self.touched.get() || self.deadline_ms != 0 && self.deadline_ms <= now_ms
    }

    /// Whether this part knows without a lock that the key has not changed.
    pub(crate) fn is_unchanged_in(&self, database: &DatabasePart, now_ms: WallMs) -> bool {
        let is_here = self.watch.is_none() && self.volume == database.volume && database.owns(&self.key);
        is_here && !self.is_changed(now_ms) && !database.turns.blocks(database.place(&self.key), false)
    }
}

/// The part of a session that holds its transaction. The methods also keep the figures that CLIENT LIST shows up to date.
#[derive(Default)]
pub(crate) struct Transaction {
    /// Set from MULTI until EXEC or DISCARD.
    pub queue: Option<Queued>,
    /// The first commands of the queue, if those are on the disk.
    pub spooled: Option<Box<Spooled>>,
    /// At a leader: the queued commands, if they stay in their job.
    pub of_job: Option<Portion>,
    pub watched: Vec<Watched>,
    /// Set instead if a leader has the watched keys.
    pub watching: Option<Watching>,
}

impl Transaction {
    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        self.queue.is_some()
    }

    /// What the session pays for the queued commands.
    #[inline]
    pub(crate) fn used_bytes(&self) -> usize {
        self.queue.as_ref().map_or(0, |queue| queue.used_bytes)
    }

    /// MULTI.
    pub(crate) fn begin(&mut self, client: &Client) {
        (self.queue, self.of_job) = (Some(Queued::default()), None);
        client.queued.set(Some(0));
    }

    /// Queues these rows of a job without a copy. None of them may need the session.
    pub(crate) fn adopt(&mut self, job: &Rc<Job>, range: Range<usize>) {
        let queue = self.queue.insert(Queued::default());
        job.commands.rows[range.clone()].iter().for_each(|row| queue.add_flags(row));
        self.of_job = Some(Portion { source: job.clone(), range });
    }

    /// Makes EXEC fail, if a transaction is open.
    pub(crate) fn void(&mut self) {
        if let Some(queue) = &mut self.queue {
            queue.is_void = true;
        }
    }

    /// Adds a command to the open transaction.
    ///
    /// # Errors
    /// The command is not allowed in a transaction, or the transaction is too large.
    pub(crate) fn enqueue(
        &mut self,
        redis: &Redis,
        client: &Client,
        row: &'static CommandSpec,
        args: Args<'_>,
    ) -> Result<(), &'static str> {
        if row.has_flag(Flag::NoMulti) {
            return Err("ERR Command not allowed inside a transaction");
        }
        if let Some(why) = cannot_join(row) {
            return Err(why);
        }
        let queue = self.queue.as_mut().expect("the caller has seen that a transaction is open");
        // The client's node has checked the size of a job.
        if client.job.is_none() && queue.spooled_bytes + queue.used_bytes > QUEUED_BYTES_MAX.min(redis.common.admit.limits.queued_bytes) {
            return Err("ERR the transaction is too large: it takes more than half of a core's memory, or 1/16 with --strict-memory");
        }
        queue.used_bytes += queued_bytes(args);
        queue.checked.get_or_insert(redis.common.users.generation());
        queue.add(redis, client, row, args);
        client.queued.set(Some(queue.len()));
        client.tally.queue_bytes.set(queue.bytes());
        Ok(())
    }

    /// Whether this command takes the open transaction past a multiple of `CHECKED_BYTES`.
    #[inline]
    pub(crate) fn is_due_for_check(&self, args: Args<'_>) -> bool {
        self.used_bytes() % CHECKED_BYTES + queued_bytes(args) >= CHECKED_BYTES
    }

    /// Frees the queued commands. The transaction stays open, and the caller makes it void.
    pub(crate) fn drop_commands(&mut self, client: &Client) {
        self.begin(client);
        self.spooled = None;
        client.tally.queue_bytes.set(0);
    }

    /// Drops the queued commands and the watched keys.
    pub(crate) fn forget(&mut self, client: &Client) {
        (self.queue, self.spooled) = (None, None);
        self.unwatch(client);
        client.tally.queue_bytes.set(0);
        client.queued.set(None);
    }

    /// EXEC has taken the queue. This ends the rest, and returns whether the commands are to run. If not, the client has its reply.
    pub(crate) fn end(&mut self, responder: &mut Responder, (queue, program): (&Queued, &Program), is_changed: bool) -> bool {
        let is_lost = is_changed || responder.client.about.borrow().has_lost_watch;
        self.forget(&responder.client);
        if queue.is_void {
            responder.answer().error("EXECABORT Transaction discarded because of previous errors.");
        } else if is_lost {
            responder.answer().null_array();
        } else if responder.redis.monitors.is_on() {
            for Step { args, .. } in program.steps(0..program.len()) {
                row_of(args).inspect(|row| responder.show(row, args));
            }
        }
        !queue.is_void && !is_lost
    }

    pub(crate) async fn watch(&mut self, executor: &mut CommandRunner<'_>, args: Args<'_>) -> Carried {
        for key in args.from(1).iter() {
            let watch = executor.database.is_spread().then(|| executor.redis.crossing.new_watch());
            let touched = watch.as_ref().map_or_else(|| executor.database.watchers.watch(Space::Keys, key), |watch| watch.touched.clone());
            let asked = Watched::expiry_request(key);
            let steps = [Step { run: Work::Pure(pexpiretime), args: asked.args() }];
            let at = match &watch {
                Some(watch) => Box::pin(executor.run_watching(watch, &steps, false)).await?,
                None => executor.run(&steps, None).await?,
            };
            let said = executor.output.bytes.split_off(at);
            executor.client.tally.watched.borrow_mut().push(touched.clone());
            self.watched.push(Watched::new(executor.database, key, &said, touched, watch));
            yield_within(&executor.redis, args).await;
        }
        executor.output.answer().ok();
        Ok(())
    }

    pub(crate) fn unwatch(&mut self, client: &Client) {
        self.watched.clear();
        self.watching = None;
        client.tally.watched.borrow_mut().clear();
        client.about.borrow_mut().has_lost_watch = false;
    }
}

pub(crate) fn free_program(redis: &Redis, program: Rc<Program>) {
    if let Some(mut program) = Rc::into_inner(program).filter(|program| program.bytes() > LARGE_BYTES) {
        let io = redis.common.io.clone();
        drop(redis.common.io.spawn(Class::Foreground, async move {
            while program.dismantle() {
                io.yield_now().await;
            }
        }));
    }
}

#[inline]
fn queued_bytes(args: Args<'_>) -> usize {
    args.bytes() + OVERHEAD_BYTES * (1 + args.len())
}

/// Why this command is not allowed in a transaction: it could not be atomic with the other commands.
fn cannot_join(row: &CommandSpec) -> Option<&'static str> {
    match row.how {
        How::Own(Server::Migrate) => Some("ERR MIGRATE is not supported inside a transaction"),
        How::Own(Server::Swapdb) => Some("ERR SWAPDB is not supported inside a transaction"),
        _ => None,
    }
}

/// The first commands of a transaction, as RESP requests. `Queued` counts them.
pub(crate) struct Spooled {
    pub spool: Spool,
    pub words: usize,
    pub word_bytes: usize,
    /// What the transaction had in memory when the disk last refused it.
    pub refused_bytes: usize,
}

/// The commands that a transaction has queued so far.
#[derive(Default)]
pub(crate) struct Queued {
    pub program: Program,
    /// The memory that the program has touched.
    pub used_bytes: usize,
    /// The commands before those of the program, and the memory that they would take.
    pub spooled_len: usize,
    pub spooled_bytes: usize,
    /// Some command may write.
    pub is_write: bool,
    /// Some command may add data.
    pub may_add: bool,
    /// Some command may write or publish, so CLIENT PAUSE WRITE holds EXEC back.
    pub may_write: bool,
    /// A command could not be queued: none will run.
    pub is_void: bool,
    /// The indexes of the commands that the session runs itself (`How::Own`).
    pub own: Vec<usize>,
    /// The databases that it selects, or copies to.
    pub databases: Vec<u8>,
    /// The generation of the user table when the first command was allowed. EXEC checks the rights again if it has changed.
    pub checked: Option<u64>,
}

impl Queued {
    pub(crate) fn len(&self) -> usize {
        self.spooled_len + self.program.len()
    }

    /// Takes the program out. Its commands count as spooled.
    pub(crate) fn take_commands(&mut self) -> Program {
        (self.spooled_len, self.spooled_bytes) = (self.len(), self.spooled_bytes + std::mem::take(&mut self.used_bytes));
        self.own = Vec::new();
        std::mem::take(&mut self.program)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.program.bytes()
    }

    fn add_flags(&mut self, row: &CommandSpec) {
        self.is_write |= row.is_write || matches!(row.how, How::Eval);
        self.may_add |= row.may_add && !matches!(row.how, How::Eval);
        self.may_write |= row.is_write || row.has_flag(Flag::MayWrite);
    }

    fn add(&mut self, redis: &Redis, client: &Client, row: &'static CommandSpec, args: Args<'_>) {
        self.add_flags(row);
        match row.how {
            // The non-blocking form has no timeout in front of its keys.
            How::Wait(run, place) if place > 0 => {
                self.program.push(Work::Pure(run), args.iter().enumerate().filter(|(at, _)| *at != place).map(|(_, word)| word));
            }
            _ => self.add_again(redis, client, row, args),
        }
    }

    /// Adds a command in the form that a program has it in.
    #[inline]
    pub(crate) fn add_again(&mut self, redis: &Redis, client: &Client, row: &'static CommandSpec, args: Args<'_>) {
        let is_spread = || redis.databases.get(client.about.borrow().database).is_some_and(|database| database.is_spread());
        let work = match row.how {
            How::Eval => Work::Script(client.about.borrow().user),
            How::Between(_) if target_of(args) != Ok(None) => self.add_own(row, target_of(args).ok().flatten()),
            How::Run(run) | How::WaitIf(run) | How::Between(run) | How::Wait(run, _) => Work::Pure(run),
            // So the transaction can run in the partition of its keys.
            How::Own(Server::Publish) if is_spread() => Work::Pure(publish),
            How::Own(Server::Select) => self.add_own(row, number_of(&args[1]).ok()),
            How::Own(_) => self.add_own(row, None),
        };
        self.program.push(work, args.iter());
    }

    fn add_own(&mut self, row: &'static CommandSpec, database: Option<u8>) -> Work {
        self.own.push(self.program.len());
        self.databases.extend(database.filter(|number| !self.databases.contains(number)));
        Work::Own(row)
    }
}
