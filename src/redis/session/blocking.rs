//! Blocking commands (BLPOP and the like, XREAD and XREADGROUP with BLOCK), WAIT, and waiting for the end of CLIENT PAUSE.

use super::executor::{Carried, CommandRunner, SessionError, Steps};
use super::output::End;
use super::routing::Route;
use super::transaction::Transaction;
use crate::blocking::claims::keep_claiming;
use crate::blocking::herds::Membership;
use crate::blocking::put_back::put_back;
use crate::blocking::serve::serve_ready;
use crate::blocking::wait::can_go_back;
use crate::blocking::wait::{Waiter, Wish, wishes_of};
use crate::cores::words::{OperatorQuestion, Question};
use crate::server::alone::Copies;
use ringkv_base::limits::{REDIS_REQUEST_BYTES_MAX, UNFINISHED_BYTES_FREE};
use ringkv_base::time::Mono;
use ringkv_command::db::CommandError;
use ringkv_command::streams;
use ringkv_command::table::{Command, CommandSpec, How, Server};
use ringkv_io::signal::{Either, either, race};
use ringkv_io::within;
use ringkv_keyspace::crossing::flags::Watch;
use ringkv_keyspace::program::{Step, Work};
use ringkv_keyspace::run::{is_nothing, storage_error};
use ringkv_runtime::Common;
use ringkv_runtime::conn::Conn;
use ringkv_runtime::flow::account::{Lease, Stage};
use ringkv_runtime::flow::receipt::{COPIES_EVERY, Receipt};
use ringkv_wire::number::parse_f64;
use ringkv_wire::resp::{Args, OwnedArgs, RequestReader};
use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::time::Duration;

/// At most this much input is buffered while a command blocks. The rest stays in the socket.
const BEHIND_BYTES_MAX: usize = 1024 * 1024;
/// One command blocks on at most this many keys. Each takes about a KiB meanwhile.
const WAITED_KEYS_MAX: usize = 32_768;
/// Timeouts are capped at this, so that the clock cannot overflow.
const SECONDS_MAX: f64 = 1e9;
/// The deadline of a wait without a timeout.
pub(super) const FOREVER: Mono = Mono(u64::MAX);

/// Parses the timeout of a blocking command.
pub(super) fn wait_seconds(text: &[u8]) -> Result<f64, &'static str> {
    match parse_f64(text).ok_or("ERR timeout is not a float or out of range")? {
        seconds if seconds < 0.0 => Err("ERR timeout is negative"),
        seconds if seconds > streams::WAIT_SECONDS_MAX => Err("ERR timeout is out of range"),
        seconds => Ok(seconds),
    }
}

/// Replaces `$` and `+` in XREAD by ids, so that entries added during the wait come after them.
pub(super) async fn with_last_ids(executor: &mut CommandRunner, args: Args<'_>) -> Result<OwnedArgs, SessionError> {
    if args.is(0, "xreadgroup") || !args.iter().any(|word| matches!(word, b"$" | b"+")) {
        return Ok(args.to_owned());
    }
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
pub(super) struct Restart {
    pub words: OwnedArgs,
    /// A blocking command times out then, whatever its own timeout says.
    pub until: Mono,
}

/// The part of a session that waits: for data, for the end of CLIENT PAUSE, or to restart a command in another database.
#[derive(Default)]
pub(super) struct Blocking {
    pub behind: Behind,
    /// The command that runs next, before any further request.
    pub again: Option<Restart>,
    /// Set if the running command was restarted, here or by a new leader. It blocks no longer than until then.
    pub resumed: Option<Mono>,
    /// A command that restarts keeps its place.
    pub membership: Option<Membership>,
    /// The command restarts because its node has accepted an offer. It does not stand in line for another one.
    has_accepted: bool,
}

impl Blocking {
    /// Makes this command the next one to run.
    pub(super) fn begin_anew(&mut self, args: Args<'_>) {
        let until = self.resumed.unwrap_or(FOREVER);
        self.again.get_or_insert_with(|| Restart { words: args.to_owned(), until });
    }

    /// Runs a blocking command: at once if there is data, else when data arrives.
    ///
    /// `seconds` is the timeout; 0 means none, and `None` means that it does not block. `args` is the request, `asked` its non-blocking
    /// form.
    pub(super) async fn run_or_wait(
        &mut self,
        executor: &mut CommandRunner,
        row: &CommandSpec,
        run: Command,
        seconds: Result<Option<f64>, &'static str>,
        (args, asked): (Args<'_>, OwnedArgs),
    ) -> Carried {
        let Ok(seconds) = seconds.inspect_err(|text| executor.output.answer().error(text)) else { return Ok(()) };
        let wishes = if seconds.is_some() { wishes_of(row, args, asked.args()) } else { Vec::new() };
        if wishes.len() > WAITED_KEYS_MAX {
            executor.output.answer().error(&format!("ERR a command waits at {WAITED_KEYS_MAX} keys at most"));
            return Ok(());
        }
        let steps = [Step { run: Work::Pure(run), args: asked.args() }];
        let had = self.membership.take();
        let mut watch = if seconds.is_some() && executor.database.is_spread() { self.watch_for(executor, &steps)? } else { None };
        let (client, redis, database) = (executor.client.clone(), executor.redis.clone(), executor.database.clone());
        let epoch = database.map().epoch;
        let (at, has_run) = self.try_first(executor, row, (run, asked.args()), &wishes, watch.as_ref()).await?;
        let output = &mut executor.output;
        let is_refused = output.bytes[at..].starts_with(b"-");
        let is_answered = if has_run { !is_nothing(&output.bytes[at..]) } else { is_refused };
        // Until the pop is durable, it is undone if the client leaves, just as for a client that blocked.
        let is_popped = is_answered && !is_refused && can_go_back(row.action) && executor.deadline.is_none();
        let popped = (is_popped && !output.needed.is_fulfilled(&redis.common.engine)).then(|| (output.needed, output.bytes.split_off(at)));
        let Some(seconds) = seconds.filter(|_| !is_answered || popped.is_some()) else { return Ok(()) };
        output.bytes.truncate(at);
        output.end_answer(false);
        output.give();
        // A restarted XREAD keeps the ids that replaced `$` and `+`.
        let words = if matches!(row.how, How::WaitIf(_)) { asked.clone() } else { args.to_owned() };
        let waiter = Waiter::new(client.clone(), row, run, asked, if watch.is_some() { Vec::new() } else { wishes });
        client.unblocked.set(None);
        client.conn.begin_request();
        let until = self.end_of_wait(redis.common.io.now(), seconds).min(executor.deadline.unwrap_or(FOREVER));
        let waiting = Waiting { until, words: args.is(0, "xread").then(|| words.args()) };
        let (is_watching, joins) = (watch.is_some(), || redis.herds.join(database.volume, row, &waiter, had));
        let mut membership = (is_watching && popped.is_none()).then(joins).flatten();
        watch.take_if(|_| membership.as_ref().is_some_and(|membership| !membership.is_first()));
        match popped {
            Some((receipt, answer)) => waiter.give(receipt, answer),
            None => {
                executor.client.apply_cancel();
                redis.waiters.add(database.index, &waiter);
                if let Some(watch) = &watch {
                    let waiter = waiter.clone();
                    watch.touched.on_raise(move || waiter.send_away());
                } else if !is_watching && (database.map().epoch != epoch || !waiter.keys().all(|key| database.owns(key))) {
                    // The command may have run in another partition, where something has come since.
                    waiter.send_away();
                }
            }
        }
        if !has_run {
            redis.waiters.of(database.index).these_changed(&waiter);
            serve_ready(&redis, &database);
        }
        let claiming = keep_claiming(&redis, &database, &waiter, is_watching);
        let Either::One(end) = either(self.wait(executor, &waiter, waiting, &mut membership), claiming).await;
        redis.waiters.remove(database.index, &waiter);
        client.asked.set(redis.common.io.now());
        client.begin_answer();
        client.conn.end_request();
        if matches!(end, WaitEnd::SentAway) {
            (self.again, self.membership) = (Some(Restart { words, until }), membership);
            return Err(SessionError::Swapped);
        }
        end_wait(executor, &waiter, end).await
    }

    /// Decides how a command waits in a spread database. If its keys lie in one partition, it waits in line there, and its connection
    /// moves to that core. Otherwise it gets a watch, and is tried again whenever one of its keys is written.
    fn watch_for(&self, executor: &mut CommandRunner, steps: &[Step<'_>]) -> Result<Option<Watch>, SessionError> {
        // While keys move, a line in one partition could miss them.
        let is_moving = executor.redis.databases.map(executor.database.volume).is_moving();
        match executor.route(Steps::Few(steps)) {
            Route::Here if !is_moving && !executor.database.map().is_moving() => Ok(None),
            Route::There(part) if !is_moving && self.resumed.is_none() && executor.can_move() => {
                executor.output.end = Some(End::Moves(executor.redis.databases.core_of_partition(part.partition).into()));
                Err(SessionError::Swapped)
            }
            _ => Ok(Some(executor.redis.crossing.new_watch())),
        }
    }

    /// Runs the form of a command that does not wait. Returns the offset of its answer, and false if it was only checked for errors.
    async fn try_first(
        &self,
        executor: &mut CommandRunner,
        row: &CommandSpec,
        (run, args): (Command, Args<'_>),
        wishes: &[(Vec<u8>, Wish)],
        watch: Option<&Watch>,
    ) -> Result<(usize, bool), SessionError> {
        if let Some(watch) = watch {
            // A try that finds nothing must not write, or it would raise its own flag each time.
            let steps = [Step { run: if self.resumed.is_some() { Work::Waiting(run) } else { Work::Pure(run) }, args }];
            let at = Box::pin(executor.run_watching(watch, &steps, row.is_write)).await?;
            // Another type at a key is no reason to stop waiting.
            if self.resumed.is_some()
                && (can_go_back(row.action) || !row.is_write)
                && executor.output.bytes[at..].starts_with(b"-WRONGTYPE")
            {
                executor.output.bytes.truncate(at);
                executor.output.answer().null_array();
            }
            return Ok((at, true));
        }
        let (redis, bytes) = (executor.redis.clone(), row.is_write.then_some(args.bytes()));
        let lines = redis.waiters.of(executor.database.index);
        // Clients that blocked earlier are served first.
        let has_others_before = || !self.has_accepted && lines.are_loading(wishes);
        match executor.run_unless(&has_others_before, false, Steps::Few(&[Step { run: Work::Pure(run), args }]), bytes).await? {
            Some(at) => Ok((at, true)),
            None => Ok((executor.run(&[Step { run: Work::Trial(run), args }], bytes).await?, false)),
        }
    }

    /// When a command that blocks from now on times out. 0 seconds mean never. A restarted command keeps its first timeout.
    fn end_of_wait(&self, now: Mono, seconds: f64) -> Mono {
        let until = if seconds > 0.0 { now.plus(Duration::from_secs_f64(seconds.min(SECONDS_MAX))) } else { FOREVER };
        until.min(self.resumed.unwrap_or(FOREVER))
    }

    /// Waits until the client is served and its answer is durable. It keeps reading the socket, to notice when the client leaves.
    async fn wait(&mut self, executor: &CommandRunner, waiter: &Waiter, waiting: Waiting<'_>, herd: &mut Option<Membership>) -> WaitEnd {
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
            if let Some(error) = log_ended.take() {
                return WaitEnd::Given(Receipt::FULFILLED, format!("-{}\r\n", storage_error(&error)).into_bytes());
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
                let Some(offer) = offer.as_ref().filter(|_| given.is_none()) else { return std::future::pending().await };
                if within(&redis.common.io, offer.lapses_at, offer.accepted()).await.is_none() {
                    // The next member of the herd gets the offer.
                    *herd = None;
                    offer.accepted().await;
                }
            };
            race(race(telling.as_mut(), told), race(taking_in, race(time, accepted))).await;
        }
    }

    /// WAIT and WAITAOF. They do not wait for more replicas than there are, so a node by itself waits only for its own disk.
    pub(super) async fn wait_for_copies(&self, executor: &mut CommandRunner, args: Args<'_>) -> Carried {
        let copies = match Copies::parse(args) {
            Ok(copies) => copies,
            Err(error) => {
                if let CommandError::Reply(text) = error {
                    executor.output.answer().error(&text);
                }
                return Ok(());
            }
        };
        let redis = executor.redis.clone();
        let (engine, io, conn) = (&redis.common.engine, &redis.common.io, executor.client.conn.clone());
        let (mut receipt, mut has_all) = (Receipt::of_all(engine), copies.replicas == 0);
        if copies.local.is_some() {
            executor.output.give();
        }
        if copies.local == Some(true) && executor.database.is_spread() && !redis.databases.spans_nodes() {
            redis.ask_others(Question::Operator(OperatorQuestion::Save)).await;
        }
        // The fewest replicas that have the writes of another group, once all have synced them.
        let elsewhere = Cell::new((!redis.crossing.has_other_groups()).then_some(usize::MAX));
        let copied = async {
            if !has_all {
                redis.crossing.await_deliveries().await;
                (receipt, has_all) = (Receipt::of_all(engine), true);
            }
            if copies.local == Some(true) || redis.databases.spans_nodes() {
                receipt.synced(engine).await?;
            }
            // The other groups come first, so that a timeout finds their counts.
            while redis.crossing.has_other_groups() && !conn.has_ended() {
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
            executor.client.apply_cancel();
            waiting.keep_telling(executor).await;
        };
        if let Some(Either::One(copied)) = within(io, limit, either(copied, telling)).await {
            copied?;
        }
        let replicas = if has_all { receipt.copies(engine).0.min(elsewhere.get().unwrap_or(0)) } else { 0 };
        copies.put(receipt.is_synced(engine) && elsewhere.get().is_some(), replicas, &mut executor.output.answer());
        Ok(())
    }

    /// Waits while CLIENT PAUSE holds this command back. If its client leaves meanwhile, the session ends.
    pub(super) async fn wait_out_pause(&mut self, executor: &mut CommandRunner, transaction: &Transaction, row: &CommandSpec) {
        let (redis, client) = (executor.redis.clone(), executor.client.clone());
        let has_writes = matches!(row.how, How::Own(Server::Exec)) && transaction.queue.as_ref().is_some_and(|queue| queue.may_write);
        let held = || redis.pause.holds(row, has_writes, redis.common.io.now());
        if held().is_none() {
            return;
        }
        executor.output.give();
        client.tally.is_paused.set(true);
        client.conn.begin_request();
        redis.pause.waiting.set(redis.pause.waiting.get() + 1);
        let is_gone = Cell::new(false);
        while let Some(until) = held() {
            let is_late = executor.deadline.is_some_and(|until| redis.common.io.now() >= until);
            if is_late || is_gone.get() || client.conn.has_ended() || redis.common.is_closing() {
                // Nobody waits for the command any more, so it is not carried out.
                executor.output.end = Some(End::Done);
                break;
            }
            let until = until.min(executor.deadline.unwrap_or(until));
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

async fn end_wait(executor: &mut CommandRunner, waiter: &Waiter, end: WaitEnd) -> Carried {
    match end {
        WaitEnd::Given(receipt, bytes) => {
            executor.output.depend_on(receipt);
            executor.take_replies(bytes);
        }
        WaitEnd::Over => executor.output.answer().null_array(),
        WaitEnd::Unblocked => executor.output.answer().error("UNBLOCKED client unblocked via CLIENT UNBLOCK"),
        WaitEnd::SentAway => {}
        WaitEnd::Gone => {
            // Earlier answers are still sent. Later requests do not run.
            executor.output.end = Some(End::Done);
            if let Some((_, taken)) = waiter.take() {
                executor.client.note_doubt();
                put_back(&executor.redis, &executor.database, waiter, &taken).await?;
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
    async fn keep_telling(self, executor: &CommandRunner) {
        if let Some(job) = &executor.client.job {
            job.keep_telling_wait(executor.output.all_seen(), self.until, self.words).await;
        }
        std::future::pending().await
    }
}

/// How a wait ends.
enum WaitEnd {
    /// The client was served. The answer must wait for the receipt.
    Given(Receipt, Vec<u8>),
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
pub(super) struct Behind {
    pub bytes: Vec<u8>,
    /// Its part of the core's memory budget, if it is large.
    reservation: Option<Lease>,
}

impl Behind {
    /// Buffers input as far as the budget allows, and returns when the client's stream ends.
    pub(super) async fn take_in(&mut self, common: &Common, conn: &Conn) {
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
