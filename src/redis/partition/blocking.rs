//! Blocking commands (BLPOP and the like, XREAD and XREADGROUP with BLOCK), WAIT, and waiting for the end of CLIENT PAUSE.

use super::executor::{CommandRunner, Steps};
use super::queueing::{Queueing, Tried};
use super::routing::Route;
use super::transaction::Transaction;
use crate::blocking::claims::keep_claiming;
use crate::blocking::put_back::put_back;
use crate::blocking::queues::Ticket;
use crate::blocking::replies::Given;
use crate::blocking::serve::serve_ready;
use crate::blocking::wait::can_go_back;
use crate::blocking::wait::{Waiter, Wish, wishes_of};
use crate::cores::words::{OperatorQuestion, Question};
use crate::jobs::Caller;
use crate::server::alone::Copies;
use crate::session::output::End;
use crate::session::responder::{Carried, Responder, SessionError};
use ringkv_base::limits::{REDIS_REQUEST_BYTES_MAX, UNFINISHED_BYTES_FREE};
use ringkv_base::time::Mono;
use ringkv_command::db::CommandError;
use ringkv_command::streams;
use ringkv_command::table::{Command, CommandSpec, How, Server};
use ringkv_io::executor::signal::{Either, either, race};
use ringkv_io::within;
use ringkv_keyspace::execution::program::{Step, Work};
use ringkv_keyspace::execution::run::{is_nothing, storage_error};
use ringkv_runtime::Common;
use ringkv_runtime::conn::Conn;
use ringkv_runtime::flow::account::{Lease, Stage};
use ringkv_runtime::flow::receipt::{COPIES_EVERY, Receipt};
use ringkv_wire::number::parse_f64;
use ringkv_wire::resp::{Args, OwnedArgs, RequestReader};
use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

/// At most this much input is buffered while a command blocks. The rest stays in the socket.
const BEHIND_BYTES_MAX: usize = 1024 * 1024;
/// One command blocks on at most this many keys. Each takes one to three KiB meanwhile.
const WAITED_KEYS_MAX: usize = 32_768;
/// Timeouts are capped at this, so that the clock cannot overflow.
const SECONDS_MAX: f64 = 1e9;
/// The deadline of a wait without a timeout.
pub(crate) const FOREVER: Mono = Mono(u64::MAX);

/// Parses the timeout of a blocking command.
pub(crate) fn wait_seconds(text: &[u8]) -> Result<f64, &'static str> {
    match parse_f64(text).ok_or("ERR timeout is not a float or out of range")? {
        seconds if seconds < 0.0 => Err("ERR timeout is negative"),
        seconds if seconds > streams::WAIT_SECONDS_MAX => Err("ERR timeout is out of range"),
        seconds => Ok(seconds),
    }
}

/// Replaces `$` and `+` in XREAD by ids, so that entries added during the wait come after them.
async fn with_last_ids(executor: &mut CommandRunner<'_>, args: Args<'_>) -> Result<OwnedArgs, SessionError> {
    let at = executor.run(&[Step { run: Work::Pure(streams::last_ids), args }], None).await?;
    let said = executor.output.bytes.split_off(at);
    if !said.starts_with(b"*") {
        // This is an error. The command itself will report it.
        return Ok(args.to_owned());
    }
    let mut reader = RequestReader::new(REDIS_REQUEST_BYTES_MAX);
    reader.feed(&said);
    let Ok(Some(ids)) = reader.next_request() else { return Ok(args.to_owned()) };
    let mut asked = OwnedArgs::default();
    args.first(args.len() - ids.len().min(args.len())).iter().chain(ids.iter()).for_each(|word| asked.push(word));
    Ok(asked)
}

/// A command that restarts, for example in another database.
pub(crate) struct Restart {
    pub words: OwnedArgs,
    /// A blocking command times out then, whatever its own timeout says.
    pub until: Mono,
}

/// The part of a session that waits: for data, for the end of CLIENT PAUSE, or to restart a command in another database.
#[derive(Default)]
pub(crate) struct Blocking {
    pub behind: Behind,
    /// The command that runs next, before any further request.
    pub again: Option<Restart>,
    /// Set if the running command was restarted, here or by a new leader. It blocks no longer than until then.
    pub resumed: Option<Mono>,
    /// A command that restarts keeps its place.
    pub ticket: Option<Rc<Ticket>>,
    /// The command restarts because its node has accepted an offer. It does not stand in line for another one.
    has_accepted: bool,
}

impl Blocking {
    /// Makes this command the next one to run.
    pub(crate) fn begin_anew(&mut self, args: Args<'_>) {
        let until = self.resumed.unwrap_or(FOREVER);
        self.again.get_or_insert_with(|| Restart { words: args.to_owned(), until });
    }

    /// Runs a blocking command: at once if there is data, else when data arrives.
    ///
    /// `seconds` is the timeout; 0 means none, and `None` means that it does not block. `args` is the request, `asked` its non-blocking
    /// form.
    pub(crate) async fn run_or_wait(
        &mut self,
        executor: &mut CommandRunner<'_>,
        row: &CommandSpec,
        run: Command,
        seconds: Result<Option<f64>, &'static str>,
        (args, mut asked): (Args<'_>, OwnedArgs),
    ) -> Carried {
        let Ok(seconds) = seconds.inspect_err(|text| executor.output.answer().error(text)) else { return Ok(()) };
        let Some(seconds) = seconds else {
            let steps = [Step { run: Work::Pure(run), args }];
            return Box::pin(executor.run(&steps, row.is_write.then_some(args.bytes()))).await.map(drop);
        };
        let (client, redis, had) = (executor.client.clone(), executor.redis.clone(), self.ticket.take());
        let until = self.end_of_wait(redis.common.io.now(), seconds).min(executor.deadline.unwrap_or(FOREVER));
        let crosses = executor.database.is_spread() && self.crosses(executor, &[Step { run: Work::Pure(run), args: asked.args() }])?;
        let (database, had) = (executor.database.clone(), had.filter(|_| crosses));
        let epoch = database.map().epoch;
        if args.is(0, "xread") && args.iter().any(|word| word == b"+" || word == b"$" && !crosses) {
            asked = Box::pin(with_last_ids(executor, args)).await?;
        }
        let mut wishes = wishes_of(row, args, asked.args());
        if wishes.len() > WAITED_KEYS_MAX {
            executor.output.answer().error(&format!("ERR a command waits at {WAITED_KEYS_MAX} keys at most"));
            return Ok(());
        }
        let (tried, mut ticket) = if crosses {
            let (is_new, has_accepted) = (self.resumed.is_none(), self.has_accepted);
            Box::pin(Queueing { executor, row, run, asked: &mut asked, is_new, has_accepted }.run(had, std::mem::take(&mut wishes))).await?
        } else {
            (Box::pin(self.try_here(executor, row, (run, asked.args()), &wishes)).await?, None)
        };
        let mut popped = None;
        if let Tried::Answered(at) = tried {
            let Some(pop) = undurable_pop(executor, row, at) else { return Ok(()) };
            popped = Some(pop);
        }
        executor.output.end_answer(false);
        executor.output.give();
        // A restarted XREAD keeps the ids that replaced `$` and `+`.
        let words = if matches!(row.how, How::WaitIf(_)) { asked.clone() } else { args.to_owned() };
        let waiter = Waiter::new(client.clone(), row, run, asked, wishes);
        client.unblocked.set(None);
        client.conn.begin_request();
        if let Some((receipt, answer)) = popped {
            waiter.give(receipt, answer);
        } else {
            client.apply_cancel();
            redis.partition.waiters.add(database.index, &waiter);
            // The command may have run in another partition, where something has come since.
            let has_moved = !crosses && (database.map().epoch != epoch || !waiter.keys().all(|key| database.owns(key)));
            waiter.is_sent_away.set(has_moved || matches!(tried, Tried::Silent));
        }
        if matches!(tried, Tried::Behind) {
            redis.partition.waiters.of(database.index).these_changed(&waiter);
            serve_ready(&redis, &database);
        }
        let (waiting, held) = (Waiting { until, words: args.is(0, "xread").then(|| words.args()) }, ticket.clone());
        let claiming = keep_claiming(&redis, &database, &waiter, held.as_deref());
        let Either::One(end) = either(self.wait(executor, &waiter, waiting, &mut ticket), claiming).await;
        redis.partition.waiters.remove(database.index, &waiter);
        if matches!(end, WaitEnd::SentAway) {
            (self.again, self.ticket) = (Some(Restart { words, until }), ticket);
        }
        Box::pin(end_wait(executor, &waiter, end)).await
    }

    /// Decides how a command waits in a spread database. If its keys lie in one partition, it waits in line there, and its connection
    /// moves to that core. Otherwise this returns true, and it waits in `blocking::queues`.
    fn crosses(&self, executor: &mut CommandRunner<'_>, steps: &[Step<'_>]) -> Result<bool, SessionError> {
        // While keys move, a line in one partition could miss them.
        let is_moving = executor.redis.databases.map(executor.database.volume).is_moving();
        match executor.route(Steps::Few(steps)) {
            Route::Here if !is_moving && !executor.database.map().is_moving() => Ok(false),
            Route::There(part) if !is_moving && self.resumed.is_none() && executor.can_move() => {
                executor.output.end = Some(End::Moves(executor.redis.databases.core_of_partition(part.partition).into()));
                Err(SessionError::Swapped)
            }
            _ => Ok(true),
        }
    }

    /// Runs the form of a command that does not wait, in the partition that has all its keys.
    async fn try_here(
        &self,
        executor: &mut CommandRunner<'_>,
        row: &CommandSpec,
        (run, args): (Command, Args<'_>),
        wishes: &[(Vec<u8>, Wish)],
    ) -> Result<Tried, SessionError> {
        let (redis, bytes) = (executor.redis.clone(), row.is_write.then_some(args.bytes()));
        let lines = redis.partition.waiters.of(executor.database.index);
        // Clients that blocked earlier are served first. A reader takes nothing from them.
        let has_others_before = || row.is_write && !self.has_accepted && lines.are_loading(wishes);
        let ran = executor.run_unless(&has_others_before, false, Steps::Few(&[Step { run: Work::Pure(run), args }]), bytes).await?;
        let at = match ran {
            Some(at) => at,
            // It is only checked for errors.
            None => executor.run(&[Step { run: Work::Trial(run), args }], bytes).await?,
        };
        let reply = &executor.output.bytes[at..];
        if reply.starts_with(b"-") || ran.is_some() && !is_nothing(reply) {
            return Ok(Tried::Answered(at));
        }
        executor.output.drop_from(at);
        Ok(if ran.is_some() { Tried::Blocks } else { Tried::Behind })
    }

    /// When a command that blocks from now on times out. 0 seconds mean never. A restarted command keeps its first timeout.
    pub(crate) fn end_of_wait(&self, now: Mono, seconds: f64) -> Mono {
        let until = if seconds > 0.0 { now.plus(Duration::from_secs_f64(seconds.min(SECONDS_MAX))) } else { FOREVER };
        until.min(self.resumed.unwrap_or(FOREVER))
    }

    /// Waits until the client is served and its answer is durable. It keeps reading the socket, to notice when the client leaves.
    async fn wait(
        &mut self,
        executor: &CommandRunner<'_>,
        waiter: &Waiter,
        waiting: Waiting<'_>,
        ticket: &mut Option<Rc<Ticket>>,
    ) -> WaitEnd {
        let (redis, client) = (executor.redis.clone(), executor.client.clone());
        let until = (waiting.until < FOREVER).then_some(waiting.until);
        let mut telling = pin!(waiting.keep_telling(executor));
        let (is_gone, log_ended) = (Cell::new(false), RefCell::new(None));
        let mut offer = None;
        loop {
            if is_gone.get() || client.conn.has_ended() {
                return WaitEnd::Gone;
            }
            let given = waiter.given();
            waiter.is_sent_away.update(|is_sent_away| is_sent_away || ticket.as_ref().is_some_and(|ticket| ticket.is_called()));
            if let Some(error) = log_ended.take() {
                return WaitEnd::Given(Receipt::FULFILLED, Given::Own(format!("-{}\r\n", storage_error(&error)).into_bytes(), None));
            }
            if given.is_some_and(|receipt| receipt.is_fulfilled(&redis.common.engine))
                && let Some((receipt, answer)) = waiter.take()
            {
                return WaitEnd::Given(receipt, answer);
            }
            if given.is_none() {
                let is_over = until.is_some_and(|until| redis.common.io.now() >= until) || redis.common.is_closing();
                if waiter.is_sent_away.get() && !is_over && client.unblocked.get().is_none() {
                    offer = offer.or_else(|| waiter.remote_taker().map(|job| job.offer()));
                    if offer.as_ref().is_none_or(|offer| offer.is_accepted()) {
                        self.has_accepted = offer.is_some();
                        return WaitEnd::SentAway;
                    }
                }
                match client.unblocked.take() {
                    Some(true) => return WaitEnd::Unblocked,
                    Some(false) => return WaitEnd::Over,
                    None if is_over => return WaitEnd::Over,
                    None => {}
                }
            }
            let told = race(waiter.woken.wait(), race(client.woken.wait(), client.conn.drained.wait()));
            let taking_in = async {
                self.behind.take_in(&redis.common, &client.conn).await;
                is_gone.set(true);
            };
            let time = async {
                match (given, until) {
                    (Some(receipt), _) => {
                        drop(receipt.fulfilled(&redis.common.engine).await.map_err(|error| log_ended.replace(Some(error))))
                    }
                    (None, Some(until)) => redis.common.io.sleep_until(until).await,
                    (None, None) => std::future::pending().await,
                }
            };
            let accepted = async {
                let Some(offer) = offer.as_ref().filter(|_| given.is_none()) else {
                    let Some(ticket) = ticket else { return std::future::pending().await };
                    return ticket.changed.until(|| ticket.is_called()).await;
                };
                if within(&redis.common.io, offer.lapses_at, offer.accepted()).await.is_none() {
                    // The next client of the line gets the offer.
                    ticket.take().inspect(|ticket| ticket.leave());
                    offer.accepted().await;
                }
            };
            race(race(telling.as_mut(), told), race(taking_in, race(time, accepted))).await;
        }
    }

    /// WAIT and WAITAOF. They do not wait for more replicas than there are, so a node by itself waits only for its own disk.
    pub(crate) async fn wait_for_copies(&self, responder: &mut Responder, args: Args<'_>) -> Carried {
        let copies = match Copies::parse(args) {
            Ok(copies) => copies,
            Err(error) => {
                if let CommandError::Reply(text) = error {
                    responder.output.answer().error(&text);
                }
                return Ok(());
            }
        };
        let redis = responder.redis.clone();
        let (engine, io, conn) = (&redis.common.engine, &redis.common.io, responder.client.conn.clone());
        let (mut receipt, mut has_all) = (Receipt::of_all(engine), copies.replicas == 0);
        if copies.local.is_some() {
            responder.output.give();
        }
        if copies.local == Some(true) && responder.is_in_spread() && !redis.databases.spans_nodes() {
            redis.ask_others(Question::Operator(OperatorQuestion::Save)).await;
        }
        let asks_others = || redis.crossing.has_other_groups() && responder.client.about.borrow().id != Caller::ONE_GROUP;
        // The fewest replicas that have the writes of another group, once all have synced them.
        let elsewhere = Cell::new((!asks_others()).then_some(usize::MAX));
        let copied = async {
            if !has_all {
                redis.crossing.await_deliveries().await;
                (receipt, has_all) = (Receipt::of_all(engine), true);
            }
            if copies.local == Some(true) || redis.databases.spans_nodes() {
                receipt.synced(engine).await?;
            }
            // The other groups come first, so that a timeout finds their counts.
            while asks_others() && !conn.has_ended() {
                let told = redis.ask_groups(&Question::Operator(OperatorQuestion::Copies(copies.replicas))).await?.text;
                let groups = told.as_chunks().0.iter().map(|[have, all]| (usize::from(*have), usize::from(*all)));
                elsewhere.set(groups.clone().map(|(have, _)| have).min());
                if groups.into_iter().all(|(have, all)| have >= copies.replicas.min(all)) {
                    break;
                }
            }
            while matches!(receipt.copies(engine), (have, all) if have < copies.replicas.min(all)) && !conn.has_ended() {
                io.sleep(COPIES_EVERY).await;
            }
            Ok::<(), SessionError>(())
        };
        let until = self.end_of_wait(io.now(), copies.timeout_ms as f64 / 1000.0);
        let limit = until.min(io.now().plus(Duration::from_secs_f64(SECONDS_MAX)));
        let telling = async {
            let waiting = Waiting { until, words: None };
            responder.client.apply_cancel();
            waiting.keep_telling(responder).await;
        };
        if let Some(Either::One(copied)) = within(io, limit, either(copied, telling)).await {
            copied?;
        }
        let replicas = if has_all { receipt.copies(engine).0.min(elsewhere.get().unwrap_or(0)) } else { 0 };
        copies.put(receipt.is_synced(engine) && elsewhere.get().is_some(), replicas, &mut responder.output.answer());
        Ok(())
    }

    /// Waits while CLIENT PAUSE holds this command back. If its client leaves meanwhile, the session ends.
    pub(crate) async fn wait_out_pause(&mut self, responder: &mut Responder, transaction: &Transaction, row: &CommandSpec) {
        let (redis, client) = (responder.redis.clone(), responder.client.clone());
        let has_writes = matches!(row.how, How::Own(Server::Exec)) && transaction.queue.as_ref().is_some_and(|queue| queue.may_write);
        let held = || redis.pause.holds(row, has_writes, redis.common.io.now());
        if held().is_none() {
            return;
        }
        responder.output.give();
        client.tally.is_paused.set(true);
        client.conn.begin_request();
        redis.pause.waiting.set(redis.pause.waiting.get() + 1);
        let is_gone = Cell::new(false);
        while let Some(until) = held() {
            let is_late = responder.deadline.is_some_and(|until| redis.common.io.now() >= until);
            if is_late || is_gone.get() || client.conn.has_ended() || redis.common.is_closing() {
                // Nobody waits for the command any more, so it is not carried out.
                responder.output.end = Some(End::Done);
                break;
            }
            let until = until.min(responder.deadline.unwrap_or(until));
            let changed = race(redis.pause.changed.wait(), client.conn.drained.wait());
            let taking_in = async {
                self.behind.take_in(&redis.common, &client.conn).await;
                is_gone.set(true);
            };
            race(race(changed, taking_in), redis.common.io.sleep_until(until)).await;
        }
        redis.pause.waiting.set(redis.pause.waiting.get() - 1);
        client.conn.end_request();
        client.tally.is_paused.set(false);
    }
}

/// Takes the reply at `at` out of the output, if it is that of a pop that is not durable yet. Until then the pop is undone if the client
/// leaves, just as for a client that has blocked.
fn undurable_pop(executor: &mut CommandRunner<'_>, row: &CommandSpec, at: usize) -> Option<(Receipt, Given)> {
    let Responder { redis, output, deadline, .. } = executor.responder;
    let is_popped = can_go_back(row.action) && deadline.is_none() && !output.bytes[at..].starts_with(b"-");
    if !is_popped || output.needed.is_fulfilled(&redis.common.engine) {
        return None;
    }
    let reply = output.bytes.split_off(at);
    output.drop_from(at);
    Some((output.needed, Given::Own(reply, output.reservations.pop())))
}

async fn end_wait(executor: &mut CommandRunner<'_>, waiter: &Waiter, end: WaitEnd) -> Carried {
    executor.client.asked.set(executor.redis.common.io.now());
    executor.client.begin_answer();
    executor.client.conn.end_request();
    match end {
        WaitEnd::Given(receipt, Given::Own(bytes, lease)) => {
            executor.output.depend_on(receipt);
            executor.output.reservations.extend(lease);
            executor.take_replies(bytes);
        }
        WaitEnd::Given(receipt, Given::Shared(reply)) => {
            executor.output.depend_on(receipt);
            executor.add_shared_reply(reply).await;
        }
        WaitEnd::Over => executor.output.answer().null_array(),
        WaitEnd::Unblocked => executor.output.answer().error("UNBLOCKED client unblocked via CLIENT UNBLOCK"),
        WaitEnd::SentAway => return Err(SessionError::Swapped),
        WaitEnd::Gone => {
            // Earlier answers are still sent. Later requests do not run.
            executor.output.end = Some(End::Done);
            if let Some((_, Given::Own(taken, _))) = waiter.take() {
                executor.client.note_doubt();
                Box::pin(put_back(&executor.redis, executor.database, (waiter.action, waiter.args.args()), &taken)).await?;
            }
        }
    }
    Ok(())
}

/// A command that waits.
#[derive(Clone, Copy)]
struct Waiting<'a> {
    until: Mono,
    /// Another leader runs these in the request's place.
    words: Option<Args<'a>>,
}

impl Waiting<'_> {
    /// Tells the sender of a job that it waits. It never returns.
    async fn keep_telling(self, responder: &Responder) {
        if let Some(job) = &responder.client.job {
            job.keep_telling_wait(responder.output.all_seen(), self.until, self.words).await;
        }
        std::future::pending().await
    }
}

/// How a wait ends.
enum WaitEnd {
    /// The client was served. The answer must wait for the receipt.
    Given(Receipt, Given),
    /// The timeout has passed, or CLIENT UNBLOCK simulates that.
    Over,
    Unblocked,
    /// SWAPDB has given the client another database, where the command begins anew.
    SentAway,
    /// The client went away.
    Gone,
}

/// The input that arrives while a command blocks.
#[derive(Default)]
pub(crate) struct Behind {
    pub bytes: Vec<u8>,
    /// Its part of the core's memory budget, if it is large.
    reservation: Option<Lease>,
}

impl Behind {
    /// Buffers input as far as the budget allows, and returns when the client's stream ends.
    pub(crate) async fn take_in(&mut self, common: &Common, conn: &Conn) {
        if self.bytes.len() < UNFINISHED_BYTES_FREE
            && self.reservation.is_none()
            && conn.take_in(&mut self.bytes, UNFINISHED_BYTES_FREE).await
        {
            return;
        }
        if self.reservation.is_none() {
            self.reservation = common.admit.account.try_reserve(Stage::Request, BEHIND_BYTES_MAX);
        }
        let room = if self.reservation.is_some() { BEHIND_BYTES_MAX } else { 0 };
        if !conn.take_in(&mut self.bytes, room).await {
            conn.ended().await;
        }
    }
}
