//! A connection of the Redis port: reads requests, carries them out one after the other, and answers in their order.
//!
//! A connection lies on the core that has its database, and moves there when it selects another one.

pub mod accept;
mod blocking;
mod bundle;
mod caching;
pub(crate) mod call;
mod call_relay;
mod far;
mod login;
mod merging;
mod messages;
mod migrate;
mod moving;
mod operate;
mod rounds;
mod scripting;
mod slots;
mod transaction;
mod users;

use super::client::{Client, Topic, Wants};
use super::functions::script_word;
use super::monitor::Giver;
use super::relayed::{Progress, Relayed};
use super::serve::serve_all_waiters;
use super::server;
use super::stored_scripts::store_scripts;
use super::words::Question;
use crate::common::line::Line;
use crate::flow::budget::Reservation;
use crate::flow::pace;
use crate::flow::receipt::Receipt;
use crate::front::redis::server::clients::client_word;
use crate::front::redis::server::config::config_command;
use crate::front::redis::server::info::ask_info;
use crate::front::shard::Shard;
use crate::keyspace::database::Database;
use crate::keyspace::evict::NO_ROOM;
use crate::keyspace::figures::Count;
use crate::keyspace::program::{Portion, Step, Work};
use crate::keyspace::run::{Attempt, Retry, RunError, storage_error};
use crate::keyspace::turns::Alone;
use crate::keyspace::watchers::Touched;
use blocking::{Behind, wait_seconds};
use moving::{Restart, SessionError};
use ringkv_base::limits::{CONNECTION_OUT_BYTES_FREE, UNFINISHED_BYTES_FREE};
use ringkv_base::time::{Mono, WallMs};
use ringkv_command::db::{CommandError, Done, SYNTAX};
use ringkv_command::docs::help;
use ringkv_command::scan::ScanOptions;
use ringkv_command::streams;
use ringkv_command::table::{Action, CommandSpec, Flag, How, Server};
use ringkv_command::words::row_of;
use ringkv_io::Socket;
use ringkv_wire::command::{Durability, ErrorCode, ErrorReply, Reply};
use ringkv_wire::frame::hello_id;
use ringkv_wire::native::encode_reply;
use ringkv_wire::resp::{Ahead, Answer, Args, OwnedArgs, RequestReader};
use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;
use transaction::Queue;

/// Answers that are gathered before they go out while there are more requests.
const GATHERED_BYTES_MAX: usize = 64 * 1024;
/// Steps of a transaction that run within one turn.
const STEPS_AT_ONCE: usize = 4096;
/// A command that still misses something after so many loads waits in place for what it needs, and other writers wait with it. A new
/// score in a large sorted set takes a dozen loads where only the disk has the set.
const LOADS_MAX: usize = 24;
/// A write that cannot go on because merges are behind is tried again after this long.
const BEHIND_PAUSE: Duration = Duration::from_millis(5);

/// So long is a client heard whose requests make no sense, and so long after its last bytes.
const LISTEN_ON_MAX: Duration = Duration::from_secs(10);
const LISTEN_ON_PAUSE: Duration = Duration::from_millis(100);

/// Takes in what a client goes on sending after a request that makes no sense: a connection that is closed with unread bytes is reset, and
/// the client would not see why.
async fn listen_on(shard: &Shard, socket: &Socket) {
    let until = shard.common.io.now().plus(LISTEN_ON_MAX);
    while shard.common.io.now() < until
        && let Some(Ok(Some(_))) = shard.common.io.within(LISTEN_ON_PAUSE, shard.common.io.receive_chunk(socket)).await
    {}
}

/// How a connection's stay on this core ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// What was asked for is still answered.
    Done,
    Broken,
    Moves(usize),
    /// It goes on at the leader of the cluster's databases.
    Relayed,
}

/// The state of a command that is carried out is moved with each command. What may wait for long, and seldom does, is boxed.
const HANDLED_BYTES_MAX: usize = 1280;

#[inline(always)]
fn small<F>(handled: F) -> F {
    debug_assert!(size_of::<F>() <= HANDLED_BYTES_MAX, "{} bytes", size_of::<F>());
    handled
}

/// What runs as one.
#[derive(Clone, Copy)]
enum Steps<'a> {
    Few(&'a [Step<'a>]),
    Many(&'a Portion),
}

impl Steps<'_> {
    fn len(&self) -> usize {
        match self {
            Steps::Few(steps) => steps.len(),
            Steps::Many(portion) => portion.range.len(),
        }
    }
}

/// A key whose change makes the next transaction fail.
struct Watched {
    touched: Touched,
    /// It may also expire; 0: never.
    deadline_ms: WallMs,
}

struct Session {
    shard: Rc<Shard>,
    client: Rc<Client>,
    database: Rc<Database>,
    /// Answers that were not given out yet, and the receipt that holds them.
    out: Vec<u8>,
    needed: Receipt,
    /// The same of all answers so far, those that were given out among them.
    seen: Receipt,
    /// The command that runs only reads, and its client may see the last durable value of a key to which others write now.
    may_be_older: bool,
    /// Where the answer begins to the command that runs.
    begun: usize,
    /// The share of the core's budget that large ones take.
    reservations: Vec<Reservation>,
    queue: Option<Queue>,
    watched: Vec<Watched>,
    end: Option<End>,
    /// The deadline of a `call`, which then stops waiting for others.
    waits_until: Option<Mono>,
    behind: Behind,
    /// Of the last command.
    row: Option<&'static CommandSpec>,
    /// Requests that were looked at, to run together, and how many run one by one before others are looked at.
    ahead: Ahead,
    apart: usize,
    /// What it carries out next.
    again: Option<Restart>,
    /// The command that runs has begun anew, and waits for others no longer than until then.
    resumed: Option<Mono>,
    /// Of a client of Redis Cluster.
    slots: Option<Box<slots::Slots>>,
}

type Carried = Result<(), SessionError>;

/// Where the requests of a relayed client come from.
struct Rounds {
    line: Line,
    relayed: Rc<Relayed>,
    /// What earlier leaders have done of the first round, until that has come.
    first: Option<Progress>,
    /// A native call waits for others no longer than this.
    patience: Option<Duration>,
}

impl Session {
    fn new(shard: Rc<Shard>, client: Rc<Client>, database: Rc<Database>) -> Session {
        let names = client.about.borrow().all_names();
        names.iter().for_each(|(kind, name)| shard.redis.channels.listen_to(&client, *kind, name));
        shard.redis.tracking.void_after_move(&client);
        let is_monitor = client.about.borrow().is_monitor;
        shard.redis.monitors.set(&client, is_monitor);
        let (out, watched) = (Vec::new(), Vec::new());
        let (reservations, behind) = (Vec::new(), Behind::default());
        let (queue, end, waits_until, again, resumed) = (None, None, None, None, None);
        // The client may have written here before.
        let (seen, may_be_older) = (Receipt::of_all(&shard.common.engine), false);
        let slots = client.about.borrow().shows_slots.then(Box::default);
        Session {
            slots,
            shard,
            client,
            database,
            out,
            needed: Receipt::FULFILLED,
            seen,
            may_be_older,
            begun: 0,
            reservations,
            queue,
            watched,
            end,
            waits_until,
            behind,
            row: None,
            ahead: Ahead::default(),
            apart: 0,
            again,
            resumed,
        }
    }

    async fn read(&mut self, socket: &Socket, mut rounds: Option<&mut Rounds>, reader: &mut RequestReader) -> End {
        let (shard, conn) = (self.shard.clone(), self.client.conn.clone());
        let (mut reservation, mut prefetched) = (None::<Reservation>, 0);
        loop {
            loop {
                if (self.is_merging() || self.shows_slots())
                    && let Some(end) = Box::pin(self.ask_ahead(reader)).await
                {
                    return end;
                }
                let again = self.again.take();
                self.resumed = again.as_ref().map(|again| again.until);
                if again.is_none() {
                    prefetched = self.prefetch(reader, prefetched);
                }
                let bundled = if again.is_none() { self.run_bundle(reader, prefetched + 1) } else { 0 };
                if bundled > 0 {
                    prefetched = prefetched + 1 - bundled;
                    self.client.take_turns(bundled).await;
                    if let Some(end) = self.end_or_give().await {
                        return end;
                    }
                    continue;
                }
                reader.is_stranger = !self.client.about.borrow().is_known;
                self.client.tally.input_bytes.set(reader.rest().len());
                match again.as_ref().map_or_else(|| reader.next_request(), |again| Ok(Some(again.words.args()))) {
                    Ok(Some(args)) => {
                        reservation = None;
                        if rounds.is_some() {
                            self.handle_relayed(args).await
                        } else {
                            small(self.handle(args)).await
                        }
                        let Behind { bytes, .. } = std::mem::take(&mut self.behind);
                        if !bytes.is_empty() {
                            reader.feed(&bytes);
                        }
                        self.take_turns().await;
                    }
                    Ok(None) => break,
                    Err(error) => {
                        self.answer().error(&format!("ERR Protocol error: {}", error.0));
                        self.give();
                        listen_on(&shard, socket).await;
                        return End::Done;
                    }
                }
                if let Some(end) = self.end_or_give().await {
                    return end;
                }
            }
            if self.refuses_native(reader.rest()) {
                return End::Done;
            }
            shard.redis.profiler.settle(&self.client.meter);
            self.give();
            // What a large request takes while it comes in counts against what the core has for these.
            if reader.unfinished() > UNFINISHED_BYTES_FREE && reservation.is_none() {
                reservation = shard.common.admit.unfinished.take(reader.unfinished()).await;
            }
            self.client.room().await;
            if conn.closed.get() {
                return End::Broken;
            }
            if let Err(end) = self.receive(socket, rounds.as_deref_mut(), reader).await {
                return end;
            }
        }
    }

    /// Carries out the next commands side by side, where a namespace answers them.
    async fn ask_ahead(&mut self, reader: &mut RequestReader) -> Option<End> {
        if self.shows_slots() { self.slots_ahead(reader).await } else { self.merge_ahead(reader).await }
    }

    /// After a command that has run by itself: lets other clients work now and then.
    async fn take_turns(&self) {
        self.client.take_turns(1).await;
        self.yield_between_scripts(self.row).await;
    }

    /// After a command: gives out answers where there are many.
    async fn end_or_give(&mut self) -> Option<End> {
        if self.end.is_some() {
            self.give();
            return self.end;
        }
        if self.out.len() >= GATHERED_BYTES_MAX {
            self.give();
            self.client.room().await;
        }
        self.client.conn.closed.get().then_some(End::Broken)
    }

    async fn receive(&mut self, socket: &Socket, rounds: Option<&mut Rounds>, reader: &mut RequestReader) -> Result<(), End> {
        let bytes = match rounds {
            Some(rounds) => self.next_round(rounds, reader).await?,
            None => {
                let chunk = self.shard.common.io.receive_chunk(socket).await.map_err(|_| End::Broken)?.ok_or(End::Done)?;
                reader.feed(&chunk);
                chunk.len()
            }
        };
        let (shard, client) = (&self.shard, &self.client);
        client.conn.has_heard.set(true);
        client.asked.set(shard.common.io.now());
        shard.redis.figures.add(Count::BytesIn, bytes as u64);
        client.meter.begin(shard.common.io.now());
        Ok(())
    }

    /// Tells a native client where it is, in its own protocol.
    fn refuses_native(&mut self, said: &[u8]) -> bool {
        let Some(id) = hello_id(said) else { return false };
        let why = format!("this port is for Redis clients; connect to port {}", self.shard.common.node.port());
        encode_reply(&mut self.out, id, &Reply::Error(ErrorReply::new(ErrorCode::BadRequest, &why)));
        self.give();
        true
    }

    /// Gives out what was answered so far.
    fn give(&mut self) {
        self.client.give(self.needed, &mut self.out);
        self.seen = self.seen.and(self.needed);
        (self.needed, self.begun) = (Receipt::FULFILLED, 0);
        if !self.reservations.is_empty() {
            // From here on the connection counts them.
            self.client.conn.recount();
            self.reservations.clear();
        }
    }

    fn answer(&mut self) -> Answer<'_> {
        let is_resp3 = self.client.about.borrow().is_resp3;
        Answer { out: &mut self.out, is_resp3 }
    }

    fn refuse(&mut self, text: &str) {
        // A command that could not be queued: the transaction will not run.
        self.queue.iter_mut().for_each(|queue| queue.queued.is_void = true);
        self.answer().error(text);
    }

    async fn handle(&mut self, args: Args<'_>) {
        self.shard.redis.figures.add(Count::Commands, 1);
        self.client.last.set(self.shard.common.io.now());
        if self.client.wants.get() != Wants::All {
            // What is there was wanted, and may go out while the command waits.
            self.give();
        }
        self.begun = self.out.len();
        self.client.begin_answer();
        let (shard, client) = (self.shard.clone(), self.client.clone());
        // Many clients say the same again and again.
        self.row = self.row.filter(|row| row.is_named(args)).or_else(|| row_of(args));
        match self.row {
            Some(row) => {
                shard.redis.profiler.measured(&client, row, args, pin!(self.carry_out(row, args))).await;
                if self.out.get(self.begun) == Some(&b'-') {
                    shard.redis.profiler.times.failed(row);
                }
            }
            None if self.is_merging() && merging::is_own(args) => Box::pin(self.merge_own(args)).await,
            None => self.refuse_unknown(args),
        }
        if self.again.is_some() {
            // It has no answer yet.
            return self.end_answer();
        }
        // What was given out meanwhile stood before it.
        let at = self.begun.min(self.out.len());
        self.shard.redis.figures.answered(&self.out[at..]);
        let is_push = self.client.answers_by_push.take();
        match self.client.wants.get() {
            Wants::All => {}
            Wants::SkipNext => self.client.wants.set(Wants::Skip),
            wants => {
                if !is_push {
                    self.out.truncate(at);
                }
                if wants == Wants::Skip {
                    self.client.wants.set(Wants::All);
                }
            }
        }
        self.end_answer();
    }

    fn refuse_unknown(&mut self, args: Args<'_>) {
        // A web page made a browser send this. What follows in it may be commands.
        if self.waits_until.is_none() && (args.is(0, "post") || args.is(0, "host:")) {
            self.end = Some(End::Broken);
            return;
        }
        let shown: String = args.from(1).iter().take(20).map(|word| format!("'{}' ", cut(word))).collect();
        self.refuse(&format!("ERR unknown command '{}', with args beginning with: {shown}", cut(&args[0])));
    }

    /// Whether a client may say this now. If not, it was told why.
    fn is_allowed(&mut self, row: &'static CommandSpec, args: Args<'_>) -> bool {
        if row.has_words && args.len() > 1 {
            let command = row.name.to_ascii_uppercase();
            self.refuse(&format!("ERR unknown subcommand '{}'. Try {command} HELP.", cut(&args[1])));
            return false;
        }
        self.client.last_command.set(Some(row));
        if !self.client.about.borrow().is_known && !row.is_open {
            self.refuse("NOAUTH Authentication required.");
            return false;
        }
        if !row.takes(args.len()) {
            let why = format!("wrong number of arguments for '{}' command", row.name);
            if matches!(row.how, How::Own(Server::Exec)) {
                self.forget_transaction();
                self.answer().error(&format!("EXECABORT Transaction discarded because of: {why}"));
                return false;
            }
            self.refuse(&format!("ERR {why}"));
            return false;
        }
        if !self.has_rights(row, args) {
            self.refuse_for_rights(row, args);
            return false;
        }
        let is_free = matches!(row.how, How::Own(Server::Subscribe | Server::Psubscribe | Server::Ssubscribe))
            || matches!(row.how, How::Own(Server::Unsubscribe | Server::Punsubscribe | Server::Sunsubscribe))
            || matches!(row.how, How::Own(Server::Ping | Server::Quit | Server::Reset));
        if !is_free && !self.client.about.borrow().is_resp3 && self.client.is_subscribed() {
            self.refuse(&format!(
                "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
                row.name
            ));
            return false;
        }
        let redis = &self.shard.redis;
        if redis.monitors.is_on() && redis.monitors.has(&self.client) && (row.is_write || row.has_flag(Flag::ReadOnly)) {
            self.refuse("ERR Replica can't interact with the keyspace");
            return false;
        }
        true
    }

    async fn carry_out(&mut self, row: &'static CommandSpec, args: Args<'_>) {
        self.client.tally.argument_bytes.set(args.span_bytes());
        if !self.is_allowed(row, args) || self.may_be_elsewhere() && Box::pin(self.went_elsewhere(row, args)).await {
            return;
        }
        if self.shard.redis.pause.is_on() {
            Box::pin(self.wait_out_pause(row)).await;
            if self.end.is_some() {
                return;
            }
        }
        if moving::needs_database(row) && self.is_swapped() && !Box::pin(self.follow_swap(args)).await {
            return;
        }
        if matches!(row.how, How::Own(Server::Exec)) && !Box::pin(self.can_exec()).await {
            return;
        }
        if row.may_add
            && !self.database.room.is_enough(self.shard.redis.shared.limit.get())
            && let Err(text) = Box::pin(self.find_room(&self.database.clone(), matches!(row.how, How::Eval))).await
        {
            return self.refuse(&text);
        }
        let ends_queue =
            matches!(row.how, How::Own(Server::Exec | Server::Discard | Server::Multi | Server::Watch | Server::Quit | Server::Reset));
        if self.queue.is_some() && !ends_queue {
            return self.enqueue(row, args);
        }
        if (row.is_write || matches!(row.how, How::Eval)) && !self.database.turns.admits(true) {
            self.give();
            if let Err(CommandError::Reply(text)) = Box::pin(self.database.wait_for_script()).await {
                return self.refuse(&text);
            }
        }
        // Monitors see a transaction behind its commands, and who is one no longer does not see how it ended.
        let is_shown_later = matches!(row.how, How::Own(Server::Exec | Server::Reset | Server::Quit));
        if self.shard.redis.monitors.is_on() && !is_shown_later {
            self.shard.redis.monitors.show(Giver::Client(&self.client), self.database.number.get(), row, args);
        }
        let done = match row.how {
            How::Run(run) => {
                self.may_be_older = !row.is_write;
                let done = self.run(&[Step { run: Work::Pure(run), args }], row.is_write.then_some(args.bytes())).await;
                self.may_be_older = false;
                done.map(drop)
            }
            How::Eval => self.run(&[Step { run: Work::Script(self.user()), args }], Some(args.bytes())).await.map(drop),
            How::Wait(run, place) => {
                let seconds = wait_seconds(&args[if place == 0 { args.len() - 1 } else { place }]);
                // The form that does not wait, whose time limit does not stand in front.
                let asked = if place == 0 { args.to_owned() } else { without(args, place) };
                Box::pin(self.run_or_wait(row, run, seconds.map(Some), (args, asked))).await
            }
            How::WaitIf(run) => match Box::pin(self.with_last_ids(args)).await {
                Ok(asked) => Box::pin(self.run_or_wait(row, run, streams::wait_seconds(args), (args, asked))).await,
                Err(error) => Err(error),
            },
            How::Between(run) => Box::pin(self.between(run, args)).await,
            How::Own(what) => Box::pin(self.own(what, row, args)).await,
        };
        match done {
            Ok(()) => {}
            Err(SessionError::Failed(error)) => self.answer().error(&storage_error(&error)),
            Err(SessionError::Swapped) => return self.begin_anew(args),
        }
        let monitors = &self.shard.redis.monitors;
        if is_shown_later && monitors.is_on() && !monitors.has(&self.client) {
            self.shard.redis.monitors.show(Giver::Client(&self.client), self.database.number.get(), row, args);
        }
    }

    /// Makes room in a database that has reached its limit. Who asks for each command looks first whether it has. A script may run in a
    /// full one, and its commands are looked at one by one.
    ///
    /// # Errors
    /// No key may go.
    async fn find_room(&mut self, database: &Rc<Database>, is_script: bool) -> Result<(), String> {
        if database.room.is_enough(self.shard.redis.shared.limit.get()) {
            return Ok(());
        }
        self.give();
        match database.make_room().await {
            Ok(fits) if fits || is_script => Ok(()),
            Ok(_) => Err(NO_ROOM.into()),
            Err(error) => Err(storage_error(&error)),
        }
    }

    /// Runs pure commands together, and waits for what they need. `bytes`: of a write. Gives the place in `out` where the answer begins:
    /// those before it may have been given out meanwhile.
    async fn run(&mut self, steps: &[Step<'_>], bytes: Option<usize>) -> Result<usize, SessionError> {
        self.run_unless(&|| false, false, Steps::Few(steps), bytes).await.map(Option::unwrap_or_default)
    }

    /// The same for who has the database alone.
    async fn run_alone(&mut self, steps: Steps<'_>, bytes: Option<usize>) -> Carried {
        self.run_unless(&|| false, true, steps, bytes).await.map(drop)
    }

    /// The last durable value of a key is as good to the client as a newer one that no answer has shown yet. It is not where the client
    /// has seen or written something newer, where it wants to know of changes from now on, and where it is shown what is not durable.
    fn sees_durable(&self) -> bool {
        let shard = &self.shard;
        let has_seen = !self.seen.and(self.needed).is_fulfilled(&shard.common.engine);
        !has_seen && self.watched.is_empty() && !self.client.keeps_reads() && shard.redis.shared.durability() == Durability::Sync
    }

    /// Tries to run steps with what memory has.
    fn try_steps(&mut self, database: &Rc<Database>, steps: Steps<'_>, attempt: &Attempt, loads: usize) -> Result<Receipt, RunError> {
        let shard = self.shard.clone();
        self.begin_reads(steps);
        attempt.may_be_older.set(self.may_be_older && loads == 0 && self.sees_durable());
        database.room.is_untouched.set(self.client.tally.is_no_touch.get());
        let tried = match steps {
            _ if loads > LOADS_MAX => Err(RunError::Retry(Retry::Yield)),
            Steps::Few(steps) => database.run(steps.iter().copied(), attempt, &mut self.answer()),
            Steps::Many(portion) if portion.range.len() > STEPS_AT_ONCE => Err(RunError::Retry(Retry::Yield)),
            Steps::Many(portion) => database.run(portion.steps(), attempt, &mut self.answer()),
        };
        database.room.is_untouched.set(false);
        shard.redis.tracking.end(database);
        tried
    }

    /// The same, unless `is_lost` says at that moment that they are not to run.
    async fn run_unless(
        &mut self,
        is_lost: &dyn Fn() -> bool,
        is_alone: bool,
        steps: Steps<'_>,
        bytes: Option<usize>,
    ) -> Result<Option<usize>, SessionError> {
        let (shard, database) = (self.shard.clone(), self.database.clone());
        if let Some(bytes) = bytes {
            let cost = pace::cost(bytes, steps.len());
            if !shard.common.may_write(cost) {
                self.give();
                Box::pin(shard.common.pace.join(cost, shard.common.io.now(), &shard.common.engine).come()).await;
            }
        }
        // Who has the database alone waits for no client, and the answer to a call counts where it waits.
        let is_counted = !is_alone && self.waits_until.is_none();
        let (mut attempt, mut reservation, mut loads) = (Attempt::new(&database), None, 0);
        loop {
            // Somebody may have taken the database while this waited for the disk, too.
            if !is_alone && !database.turns.admits(bytes.is_some()) {
                self.give();
                drop(attempt);
                Box::pin(database.turns.admitted(bytes.is_some())).await;
                attempt = Attempt::new(&database);
            }
            if is_lost() {
                return Ok(None);
            }
            if !is_alone && self.is_swapped() {
                return Err(SessionError::Swapped);
            }
            let at = self.out.len();
            match self.try_steps(&database, steps, &attempt, loads) {
                Ok(receipt) => {
                    let beyond = (self.out.len() - at).saturating_sub(CONNECTION_OUT_BYTES_FREE);
                    if beyond > 0 && is_counted && reservation.is_none() {
                        reservation = shard.common.admit.answers.try_take(beyond);
                        if reservation.is_none() && bytes.is_none() {
                            // A read takes no memory while it waits for some, and is done again.
                            self.out.truncate(at);
                            self.out.shrink_to(GATHERED_BYTES_MAX);
                            self.give();
                            drop(attempt);
                            reservation = Box::pin(shard.common.admit.answers.take(beyond)).await;
                            attempt = Attempt::new(&database);
                            continue;
                        }
                    }
                    self.reservations.extend(reservation);
                    self.needed = self.needed.and(receipt);
                    return Ok(Some(at));
                }
                Err(RunError::Retry(Retry::Load(missing))) => {
                    Box::pin(attempt.load(&database, missing)).await?;
                    loads += 1;
                }
                Err(RunError::Retry(Retry::Yield)) => {
                    drop(attempt);
                    return Box::pin(self.run_long(is_lost, is_alone, steps)).await;
                }
                Err(RunError::Retry(Retry::Backoff)) => Box::pin(shard.common.io.sleep(BEHIND_PAUSE)).await,
                Err(RunError::Failed(error)) => return Err(error.into()),
            }
        }
    }

    async fn run_long(&mut self, is_lost: &dyn Fn() -> bool, is_alone: bool, steps: Steps<'_>) -> Result<Option<usize>, SessionError> {
        self.give();
        let portion = match steps {
            Steps::Few(steps) => Portion::of(steps),
            Steps::Many(portion) => portion.clone(),
        };
        let (database, is_resp3) = (self.database.clone(), self.client.about.borrow().is_resp3);
        let is_swapped = Cell::new(false);
        let is_off = || {
            is_lost() || {
                is_swapped.set(!is_alone && self.is_swapped());
                is_swapped.get()
            }
        };
        let Some((receipt, mut answers)) = database.run_long(portion, (is_alone, is_resp3), &is_off).await? else {
            return if is_swapped.get() { Err(SessionError::Swapped) } else { Ok(None) };
        };
        self.needed = self.needed.and(receipt);
        self.void_long_reads();
        let at = self.out.len();
        if at == 0 {
            self.out = answers
        } else {
            self.out.append(&mut answers)
        }
        Ok(Some(at))
    }

    // Commands about the connection, the server and whole databases.

    async fn own(&mut self, what: Server, row: &'static CommandSpec, args: Args<'_>) -> Carried {
        // Many of these are told to other cores.
        while (0..self.shard.common.mailbox.cores()).any(|core| self.shard.common.mailbox.is_far_behind(core)) {
            self.shard.common.io.sleep(Duration::from_millis(1)).await;
        }
        self.yield_between_scripts(Some(row)).await;
        match what {
            Server::Multi if self.queue.is_some() => self.answer().error("ERR MULTI calls can not be nested"),
            Server::Multi => {
                self.queue = Some(Queue::default());
                self.client.queued.set(Some(0));
                self.answer().ok();
            }
            Server::Discard if self.queue.is_none() => self.answer().error("ERR DISCARD without MULTI"),
            Server::Discard => {
                self.forget_transaction();
                self.answer().ok();
            }
            Server::Exec => return self.exec().await,
            Server::Acl => self.acl(row, args).await,
            Server::Watch if self.queue.is_some() => self.answer().error("ERR WATCH inside MULTI is not allowed"),
            Server::Watch => return self.watch(args).await,
            Server::Unwatch => {
                self.watched.clear();
                self.client.tally.watched.borrow_mut().clear();
                self.client.about.borrow_mut().has_lost_watch = false;
                self.answer().ok();
            }
            Server::Select => self.select(args),
            Server::Migrate => return self.migrate(args).await,
            Server::Swapdb => return self.swap_databases(args).await,
            Server::Quit => {
                self.answer().ok();
                self.end = Some(End::Done);
            }
            Server::Reset => self.reset(),
            Server::Subscribe => self.subscribe(args, Topic::Channel).await,
            Server::Psubscribe => self.subscribe(args, Topic::Pattern).await,
            Server::Ssubscribe => self.subscribe(args, Topic::Shard).await,
            Server::Unsubscribe => self.unsubscribe(args, Topic::Channel),
            Server::Punsubscribe => self.unsubscribe(args, Topic::Pattern),
            Server::Sunsubscribe => self.unsubscribe(args, Topic::Shard),
            Server::Client if args.is(1, "tracking") && args.len() > 2 => return self.tracking(args).await,
            Server::Client if args.is(1, "trackinginfo") && args.len() == 2 => self.tracking_info(),
            Server::Client if args.is(1, "getredir") && args.len() == 2 => self.redirection(),
            Server::Keys | Server::Scan | Server::Dbsize | Server::Randomkey | Server::Flushdb | Server::Flushall | Server::Info => {
                self.give();
                return self.whole(what, args).await;
            }
            Server::Config if args.len() == 4 && args.is(1, "set") && args.is(2, "requirepass") => self.require_password(&args[3]).await,
            Server::Config => {
                let shard = self.shard.clone();
                config_command(&shard.redis, args, &mut self.answer()).await?;
            }
            Server::Script if args.is(1, "kill") && args.len() == 2 => return self.function(args).await,
            Server::Function => return self.function(args).await,
            Server::Client if matches!(row.action, Action::ClientList | Action::ClientKill | Action::ClientUnblock) => {
                return self.clients(args).await;
            }
            _ if self.operate(what, row, args).await? => {}
            _ => {
                let at = self.out.len();
                if let Err(CommandError::Reply(text)) = self.at_once(what, row, args) {
                    self.out.truncate(at);
                    self.answer().error(&text);
                }
            }
        }
        Ok(())
    }

    /// In a cluster: the answer waits until all that the command can have seen or written is decided.
    fn wait_for_all(&mut self) {
        if self.shard.common.engine.has_journal() {
            self.needed = Receipt::of_all(&self.shard.common.engine);
        }
    }

    /// What needs neither keys nor others.
    fn at_once(&mut self, what: Server, row: &CommandSpec, args: Args<'_>) -> Done {
        let (shard, client) = (self.shard.clone(), self.client.clone());
        match what {
            Server::Ping => self.ping(args),
            Server::Auth => self.auth(args),
            Server::Hello => self.hello(args),
            Server::Client if args.is(1, "caching") && args.len() == 3 => self.caching(args),
            Server::Client => client_word(&shard.redis, &client, args, &mut self.answer()),
            Server::Command => server::command(row, args, &mut self.answer()),
            Server::Help => {
                help(row, &mut self.answer());
                Ok(())
            }
            Server::Publish | Server::Spublish => {
                let kind = if what == Server::Spublish { Topic::Shard } else { Topic::Channel };
                let heard = shard.redis.channels.publish_as(kind, &args[1], &args[2], self.needed);
                self.answer().count(heard);
                Ok(())
            }
            Server::Pubsub => self.pubsub(args),
            Server::Time => {
                server::time(shard.redis.time_us(), &mut self.answer());
                Ok(())
            }
            Server::Script => {
                script_word(&shard.redis, args, &mut self.answer())?;
                store_scripts(&shard.redis);
                self.wait_for_all();
                Ok(())
            }
            _ => server::small_talk(what, row.action, args, shard.common.io.wall_ms(), &mut self.answer()),
        }
    }

    async fn whole(&mut self, what: Server, args: Args<'_>) -> Carried {
        let (shard, database) = (self.shard.clone(), self.database.clone());
        match what {
            Server::Keys => database.keys(&args[1], &mut self.answer()).await?,
            Server::Scan => match ScanOptions::parse(args, 1) {
                Ok(options) => database.scan_keys(&options, &mut self.answer()).await?,
                Err(CommandError::Reply(text)) => self.answer().error(&text),
                Err(CommandError::Retry) => {}
            },
            Server::Dbsize => {
                let size = database.size().await;
                self.answer().int(size.keys as i64);
            }
            Server::Randomkey => {
                let key = database.random_key().await?;
                self.answer().bulk_or_null(key.as_deref());
            }
            Server::Info => {
                let text = ask_info(&shard.redis, args.from(1)).await;
                self.answer().text(&text);
            }
            _ => {
                if args.len() > 2 || args.len() == 2 && !args.is(1, "sync") && !args.is(1, "async") {
                    self.answer().error(SYNTAX);
                    return Ok(());
                }
                let emptied = if what == Server::Flushall {
                    shard.redis.ask_cores(Question::Flush).await.map(|_| Receipt::FULFILLED)
                } else {
                    let _alone = self.take_alone().await?;
                    database.empty().await
                };
                // When all is gone: whoever reads before that keeps what is void then.
                shard.redis.tracking.void_all();
                self.needed = self.needed.and(emptied?);
                if what == Server::Flushdb {
                    serve_all_waiters(&shard.redis, &database);
                }
                self.answer().ok();
            }
        }
        self.wait_for_all();
        if matches!(what, Server::Keys | Server::Scan | Server::Dbsize | Server::Randomkey) && self.is_swapped() {
            // It may have read what others have written since then.
            self.out.clear();
            return Err(SessionError::Swapped);
        }
        Ok(())
    }

    /// Has the client's database alone.
    async fn take_alone(&self) -> Result<Alone, SessionError> {
        let alone = self.database.turns.take().await;
        if self.is_swapped() { Err(SessionError::Swapped) } else { Ok(alone) }
    }
}

/// The words of a command but one.
fn without(args: Args<'_>, place: usize) -> OwnedArgs {
    let mut rest = OwnedArgs::default();
    args.iter().enumerate().filter(|(at, _)| *at != place).for_each(|(_, word)| rest.push(word));
    rest
}

/// A word as errors show it: 128 bytes, and nothing behind a zero.
fn cut(word: &[u8]) -> String {
    let end = word.iter().take(128).position(|byte| *byte == 0).unwrap_or(word.len().min(128));
    String::from_utf8_lossy(&word[..end]).into_owned()
}
