//! One connection of the Redis port. The session reads requests, runs them one after the other, and answers in the same order.
//!
//! A session runs on the core that owns its database. The connection moves to another core when the client selects a database there. For a
//! spread database, see `partition::routing`. In a cluster it stays where it is, and sends jobs (`plan`, `forward`).

pub(crate) mod accept;
pub(crate) mod access;
mod bundle;
mod caching;
pub mod call;
mod cluster_view;
pub(crate) mod cut;
mod export;
mod far;
mod feed;
mod forward;
pub mod gate;
mod login;
mod merging;
pub(crate) mod messages;
mod moved;
mod moving;
mod near;
mod operate;
pub(crate) mod output;
mod own;
mod plan;
mod publishing;
mod replica_port;
pub(crate) mod responder;
mod room;
mod round_size;
mod scatter;
pub(crate) mod scripting;
mod sentinel;
mod stream;
mod users;
mod woken;

use crate::Redis;
use crate::calls::commands::{CallCommands, aborted, is_transaction};
use crate::client::rights::as_it_came;
use crate::client::{Client, Wants};
use crate::jobs::waves::Writer;
use crate::partition::blocking::{Behind, Blocking};
use crate::partition::entry::Pending;
use crate::partition::executor::{CommandRunner, Selected};
use crate::partition::transaction::Transaction;
use crate::routing::slot_map::NO_SELECT;
use crate::server::cut;
use crate::swap::find_database;
use access::Access;
use bundle::Pipeline;
use messages::stop_listening;
use output::End;
use responder::{Carried, Responder};
use ringkv_acl::DEFAULT;
use ringkv_base::time::Mono;
use ringkv_command::table::{Action, CommandSpec, Flag, How, Server, left_out};
use ringkv_command::words::row_of;
use ringkv_io::{Io, Socket};
use ringkv_keyspace::figures::Count;
use ringkv_keyspace::places::is_strict;
use ringkv_keyspace::run::CLUSTER_DOWN;
use ringkv_runtime::flow::account::Lease;
use ringkv_runtime::flow::overdraft::NO_MEMORY;
use ringkv_wire::call_id::CallId;
use ringkv_wire::command::{ErrorCode, ErrorReply, Reply};
use ringkv_wire::frame::hello_id;
use ringkv_wire::native::encode_reply;
use ringkv_wire::resp::{Answer, Args, OwnedArgs, RequestReader};
use scripting::yield_between_scripts;
use std::fmt::Display;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

/// After a protocol error, input is drained for at most 10 s, or until the client is silent for 100 ms.
const LISTEN_ON_MAX: Duration = Duration::from_secs(10);
const LISTEN_ON_PAUSE: Duration = Duration::from_millis(100);

/// Drains the client's input after a protocol error. Closing a socket with unread bytes resets it, and the client would miss the error.
async fn listen_on(io: &Io, socket: &Socket) {
    let until = io.now().plus(LISTEN_ON_MAX);
    while io.now() < until
        && let Some(Ok(Some(_))) = io.within(LISTEN_ON_PAUSE, io.receive_chunk(socket)).await
    {}
}

/// The future of `handle` is moved for each command, so it must stay small. Rare waits are boxed for that reason.
const HANDLED_BYTES_MAX: usize = 1280;

#[inline(always)]
fn small<F>(handled: F) -> F {
    debug_assert!(size_of::<F>() <= HANDLED_BYTES_MAX, "{} bytes", size_of::<F>());
    handled
}

/// One client of the port on one core: a connection, or a native call.
///
/// `read` is the loop of a connection. It passes each request to `handle`, and `carry_out` checks it. Then it goes to the partitions of
/// this core (`CommandRunner::execute`), or as a job to a leader (`forward`).
struct Session {
    redis: Rc<Redis>,
    client: Rc<Client>,
    access: Access,
    responder: Responder,
    /// None in a cluster, whose databases lie at their leaders.
    selected: Option<Selected>,
    transaction: Transaction,
    pipeline: Pipeline,
    round: plan::Round,
    writer: Writer,
    moved: moved::MovedSlots,
    blocking: Blocking,
    /// Pays for pipelined requests that were received ahead.
    read_ahead: Option<Lease>,
}

impl Session {
    /// The error is the core that has the client's database.
    async fn open(redis: Rc<Redis>, client: Rc<Client>) -> Result<Session, u16> {
        let number = client.about.borrow().database;
        let selected = if redis.has_databases_elsewhere() { None } else { Some(Selected::new(find_database(&redis, number).await?)) };
        let names = client.about.borrow().all_names();
        for (kind, name) in &names {
            redis.channels.listen_to(&client, *kind, name);
        }
        redis.tracking.void_after_move(&client);
        let is_monitor = client.about.borrow().is_monitor;
        redis.monitors.set(&client, is_monitor);
        Ok(Session {
            access: Access::new(&redis, client.clone()),
            responder: Responder::new(redis.clone(), client.clone()),
            selected,
            transaction: Transaction::default(),
            pipeline: Pipeline::default(),
            round: plan::Round::default(),
            writer: Writer::default(),
            moved: moved::MovedSlots::default(),
            blocking: Blocking::default(),
            read_ahead: None,
            redis,
            client,
        })
    }

    /// Only for a session whose databases lie on this node.
    #[inline]
    fn runner(&mut self) -> CommandRunner<'_> {
        CommandRunner::new(&mut self.responder, self.selected.as_mut().expect("the databases are here"))
    }

    /// Runs one command of a native `call`, and returns the receipt and the answer. Returns `None`, with nothing done, if another core owns
    /// the database now.
    async fn run_call(
        redis: &Rc<Redis>,
        client: Rc<Client>,
        deadline: Mono,
        id: Option<CallId>,
        args: &OwnedArgs,
    ) -> Option<output::Output> {
        let mut session = Session::open(redis.clone(), client).await.ok()?;
        session.responder.deadline = Some(deadline);
        session.responder.call_id = id.map(Box::new);
        if !is_transaction(args.args()) {
            session.handle(args.args()).await;
        } else if let Err(text) = Box::pin(session.handle_transaction(args)).await {
            session.forget_transaction();
            session.answer().error(&text);
        }
        while let Some(again) = session.blocking.again.take() {
            if session.responder.output.end.is_some() {
                return None;
            }
            session.blocking.resumed = Some(again.until);
            session.handle(again.words.args()).await;
        }
        session.responder.deliver_published().await;
        Some(session.responder.output)
    }

    /// Runs the transaction of a native call. Only the reply to EXEC stays in the output.
    async fn handle_transaction(&mut self, words: &OwnedArgs) -> Result<(), String> {
        let commands = CallCommands::parse(words.args().to_owned())?;
        self.responder.output.is_kept = true;
        for args in std::iter::once(words.args().first(1)).chain(commands.iter().map(|(_, args)| args)) {
            self.handle(args).await;
            match std::mem::take(&mut self.responder.output.bytes).split_first() {
                Some((b'+', _)) => self.client.take_turns(1).await,
                Some((_, error)) => return Err(aborted(&String::from_utf8_lossy(error.trim_ascii_end()))),
                None => {
                    self.blocking.again = None;
                    return Err(aborted("TRYAGAIN the database was swapped or paused"));
                }
            }
        }
        self.handle(OwnedArgs::from_iter([&b"exec"[..]]).args()).await;
        Ok(())
    }

    async fn read(&mut self, socket: &Socket, reader: &mut RequestReader) -> End {
        let mut prefetched = 0;
        loop {
            loop {
                let is_far = self.access.has_databases_elsewhere && !reader.rest().is_empty() && self.blocking.again.is_none();
                if is_far && let Some(count) = self.run_ahead(reader).await {
                    self.release_input(reader);
                    self.client.take_turns(count).await;
                    match self.responder.output.end_or_give().await {
                        Some(end) => return end,
                        None => continue,
                    }
                }
                let is_spread = self.selected.as_ref().is_some_and(|selected| selected.database.is_spread());
                if (self.access.is_merging() || self.access.shows_slots || is_spread && self.is_due(reader))
                    && let Some(end) = Box::pin(self.ask_ahead(reader)).await
                {
                    return end;
                }
                let again = self.blocking.again.take();
                self.blocking.resumed = again.as_ref().map(|again| again.until);
                if let (None, Some(selected)) = (&again, &mut self.selected) {
                    prefetched = self.pipeline.prefetch(&selected.database, reader, prefetched);
                    let runner = &mut CommandRunner::new(&mut self.responder, selected);
                    let bundled = self.pipeline.run_bundle(runner, &self.access, &self.transaction, reader, prefetched + 1);
                    if bundled > 0 {
                        prefetched = prefetched + 1 - bundled;
                        self.release_input(reader);
                        self.client.take_turns(bundled).await;
                        if let Some(end) = self.responder.output.end_or_give().await {
                            return end;
                        }
                        continue;
                    }
                }
                reader.is_stranger = !self.client.about.borrow().is_known;
                self.client.tally.input_bytes.set(reader.rest().len());
                match again.as_ref().map_or_else(|| reader.next_request(), |again| Ok(Some(again.words.args()))) {
                    Ok(Some(args)) => {
                        small(self.handle(args)).await;
                        self.release_input(reader);
                        self.take_input_behind(reader);
                        self.take_turns().await;
                    }
                    Ok(None) => break,
                    Err(error) => return self.refuse_protocol(socket, error.0).await,
                }
                if let Some(end) = self.responder.output.end_or_give().await {
                    return end;
                }
            }
            if let Some(end) = self.end_input(reader).await {
                return end;
            }
            if let Err(end) = self.receive(socket, reader).await {
                return end;
            }
        }
    }

    /// Called when all complete requests have run. It waits until there is room for more.
    #[inline]
    async fn end_input(&mut self, reader: &RequestReader) -> Option<End> {
        if self.refuses_native(reader.rest()) {
            return Some(End::Done);
        }
        self.responder.deliver_published().await;
        self.redis.profiler.settle(&self.client.meter);
        self.responder.output.give();
        self.redis.common.io.expect_value(reader.unfinished());
        self.client.room().await;
        if !self.is_input_free(reader) {
            Box::pin(self.reserve_input(reader)).await;
        }
        self.read_ahead = None;
        self.client.conn.closed.get().then_some(End::Broken)
    }

    /// Passes on what has arrived while a command blocked. If the command restarts here, that stays under the bound of `Behind`.
    #[inline]
    fn take_input_behind(&mut self, reader: &mut RequestReader) {
        if self.blocking.again.is_none() || self.responder.output.end.is_some() {
            let Behind { bytes, .. } = std::mem::take(&mut self.blocking.behind);
            if !bytes.is_empty() {
                self.redis.figures.add(Count::BytesIn, bytes.len() as u64);
                reader.feed(&self.client.commands_of(&bytes));
            }
        }
    }

    /// Answers a request that is not valid RESP. The session ends, because it cannot find the start of the next request.
    async fn refuse_protocol(&mut self, socket: &Socket, why: impl Display) -> End {
        self.answer().error(&format!("ERR Protocol error: {why}"));
        self.responder.output.give();
        listen_on(&self.redis.common.io, socket).await;
        End::Done
    }

    /// Whether the client of a spread database is to move to another core now, or its next commands are to be scattered.
    #[inline(never)]
    fn is_due(&mut self, reader: &RequestReader) -> bool {
        self.blocking.again.is_none() && (self.next_core().is_some() || self.plan_round(reader))
    }

    /// Runs the next requests of a client whose database lies elsewhere, and returns how many they were. None: the next needs `handle`.
    async fn run_ahead(&mut self, reader: &mut RequestReader) -> Option<usize> {
        if reader.rest()[0].is_ascii_alphabetic() && self.client.about.borrow().is_known {
            plan::spell_out(reader);
        }
        if let Some(lanes) = &self.redis.lanes {
            lanes.on_request(&mut self.writer);
        }
        let group = self.group_of_read(reader);
        let mut count = group.and_then(|group| self.read_here(reader, group));
        if let Some(group) = group.filter(|_| count.is_none() && self.client.about.borrow().reads_anywhere) {
            count = match self.read_own_replica(reader, group) {
                None => Box::pin(self.read_nearest(reader, group)).await,
                count => count,
            };
        }
        if count.is_none() && self.plan_round(reader) {
            count = Some(self.scatter(reader).await);
        }
        count
    }

    fn next_core(&self) -> Option<u16> {
        self.selected.as_ref()?.habit.wanted.filter(|_| !self.transaction.is_open() && self.responder.can_move())
    }

    /// Runs the next pipelined commands concurrently, for a client whose keys are in a namespace or a spread database.
    async fn ask_ahead(&mut self, reader: &mut RequestReader) -> Option<End> {
        if self.access.shows_slots {
            return self.look_for_database().await;
        }
        if self.access.is_merging() {
            return Box::pin(self.merge_ahead(reader)).await;
        }
        if let Some(core) = self.next_core() {
            return Some(End::Moves(core.into()));
        }
        loop {
            let count = self.scatter(reader).await;
            self.release_input(reader);
            self.client.take_turns(count).await;
            let end = self.responder.output.end_or_give().await;
            if end.is_some() || !self.plan_round(reader) {
                return end;
            }
        }
    }

    /// Called after a command that ran outside a bundle. Yields to other clients now and then.
    async fn take_turns(&self) {
        self.client.take_turns(1).await;
        yield_between_scripts(&self.redis.common.io, self.pipeline.last_row).await;
    }

    async fn receive(&mut self, socket: &Socket, reader: &mut RequestReader) -> Result<(), End> {
        let bytes = {
            let chunk = self.redis.common.io.receive_chunk(socket).await.map_err(|_| End::Broken)?.ok_or(End::Done)?;
            reader.feed(&self.client.commands_of(&chunk));
            chunk.len()
        };
        self.client.conn.awaits_input.set(false);
        // Reading ahead would pass the reservation of a large request.
        if self.access.has_databases_elsewhere && reader.unfinished() <= plan::BYTES_MAX {
            self.read_ahead(reader).await;
        }
        let (redis, client) = (&self.redis, &self.client);
        client.conn.has_heard.set(true);
        client.asked.set(redis.common.io.now());
        redis.figures.add(Count::BytesIn, bytes as u64);
        redis.port.sampler.note(client, reader);
        client.meter.begin(redis.common.io.now());
        Ok(())
    }

    /// If the input is a hello of the native protocol, answers in that protocol that this is the wrong port, and returns true.
    fn refuses_native(&mut self, said: &[u8]) -> bool {
        let Some(id) = hello_id(said) else { return false };
        let why = format!("this port is for Redis clients; connect to port {}", self.redis.common.node.port());
        encode_reply(&mut self.responder.output.bytes, id, &Reply::Error(ErrorReply::new(ErrorCode::BadRequest, &why)));
        self.responder.output.give();
        true
    }

    #[inline]
    fn answer(&mut self) -> Answer<'_> {
        self.responder.output.answer()
    }

    /// Answers with an error. Inside a transaction this also makes EXEC fail.
    fn refuse(&mut self, text: &str) {
        self.blocking.ticket = None;
        self.transaction.void();
        self.answer().error(text);
    }

    fn enqueue(&mut self, row: &'static CommandSpec, args: Args<'_>) {
        if matches!(row.how, How::Own(Server::Select)) && self.access.slots_node.is_some() {
            return self.refuse(NO_SELECT);
        }
        match self.transaction.enqueue(&self.redis, &self.client, row, args) {
            Ok(()) => self.answer().status("QUEUED"),
            Err(why) => self.refuse(why),
        }
    }

    /// False: the command is refused, or restarts on another core.
    async fn prepare_to_enqueue(&mut self, row: &CommandSpec, args: Args<'_>) -> bool {
        if let Some(selected) = &mut self.selected {
            let mut pending = Pending { blocking: &mut self.blocking, transaction: &mut self.transaction };
            if !CommandRunner::new(&mut self.responder, selected).prepare(&mut pending, row, args).await {
                return false;
            }
        }
        let has_memory = !self.transaction.is_due_for_check(args) || self.has_memory_for(args.span_bytes()).await;
        if !has_memory {
            self.transaction.drop_commands(&self.client);
            self.refuse(NO_MEMORY);
        }
        has_memory
    }

    fn forget_transaction(&mut self) {
        self.transaction.forget(&self.client);
    }

    async fn handle(&mut self, args: Args<'_>) {
        self.redis.figures.add(Count::Commands, 1);
        self.client.last.set(self.redis.common.io.now());
        if self.client.wants.get() != Wants::All {
            // The client wanted the earlier answers. They may be sent while this command waits.
            self.responder.output.give();
        }
        self.responder.output.begun = self.responder.output.bytes.len();
        self.client.begin_answer();
        let (redis, client) = (self.redis.clone(), self.client.clone());
        // Clients often repeat a command, so try the last row before the table.
        self.pipeline.last_row = self.pipeline.last_row.filter(|row| row.is_named(args)).or_else(|| row_of(args));
        match self.pipeline.last_row {
            _ if self.access.is_sentinel => Box::pin(self.answer_as_sentinel(args)).await,
            Some(row) => {
                redis.profiler.measured(&client, row, args, pin!(self.carry_out(row, args))).await;
                if self.responder.output.bytes.get(self.responder.output.begun) == Some(&b'-') {
                    redis.profiler.times.failed(row);
                }
            }
            None if self.access.is_merging() && merging::is_own(args) => Box::pin(self.merge_own(args)).await,
            None => self.refuse_unknown(args),
        }
        if self.blocking.again.is_some() {
            // The command will restart, and has no answer yet.
            return self.responder.output.end_answer(self.transaction.is_open());
        }
        // If the output was handed over while the command ran, `begun` was reset with it.
        let at = self.responder.output.begun.min(self.responder.output.bytes.len());
        self.redis.figures.answered(&self.responder.output.bytes[at..]);
        let is_push = self.client.answers_by_push.take();
        match self.client.wants.get() {
            Wants::All => {}
            Wants::SkipNext => self.client.wants.set(Wants::Skip),
            wants => {
                if !is_push {
                    self.responder.output.bytes.truncate(at);
                }
                if wants == Wants::Skip {
                    self.client.wants.set(Wants::All);
                }
            }
        }
        self.responder.output.end_answer(self.transaction.is_open());
    }

    fn refuse_unknown(&mut self, args: Args<'_>) {
        // This is an HTTP request, which a hostile web page can make a browser send. Its body must not run as commands.
        if self.responder.deadline.is_none() && (args.is(0, "post") || args.is(0, "host:")) {
            self.responder.output.end = Some(End::Broken);
            return;
        }
        if let Some(error) = left_out(&args[0]) {
            return self.refuse(error);
        }
        let shown: String = args.from(1).iter().take(20).map(|word| format!("'{}' ", cut(word))).collect();
        self.refuse(&format!("ERR unknown command '{}', with args beginning with: {shown}", cut(&args[0])));
    }

    /// Checks the subcommand, the login, the arity, the ACL, and the limits on subscribers and monitors. On failure it answers with the
    /// error.
    fn is_allowed(&mut self, row: &'static CommandSpec, args: Args<'_>) -> bool {
        if row.has_words && args.len() > 1 {
            let command = row.name.to_ascii_uppercase();
            self.refuse(&format!("ERR unknown subcommand '{}'. Try {command} HELP.", cut(&args[1])));
            return false;
        }
        self.client.last_command.set(Some(row));
        if !self.client.about.borrow().is_known && !row.is_open {
            // A health check without a password must see that, too.
            let down = self.redis.first_watcher().filter(|it| it.is_down() && !it.has_any_leader() && self.is_tested(row));
            self.refuse(&down.map_or_else(|| "NOAUTH Authentication required.".to_owned(), |it| format!("{CLUSTER_DOWN}{}", it.trouble())));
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
        if !self.access.has_rights(row, args) {
            self.refuse_for_rights(row, args);
            return false;
        }
        if is_strict(self.client.about.borrow().database) && leaves_namespace(row, args) {
            self.refuse(&format!("ERR {} is about the numbered databases, and not allowed in cluster mode", row.name.to_ascii_uppercase()));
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
        let redis = &self.redis;
        if redis.monitors.is_on() && redis.monitors.has(&self.client) && (row.is_write || row.has_flag(Flag::ReadOnly)) {
            self.refuse("ERR Replica can't interact with the keyspace");
            return false;
        }
        true
    }

    fn refuse_for_rights(&mut self, row: &CommandSpec, args: Args<'_>) {
        let why = self.access.deny(&mut self.responder.output, row, args, self.transaction.is_open());
        if matches!(row.how, How::Own(Server::Exec)) {
            self.forget_transaction();
            return self.refuse(&format!("EXECABORT Transaction discarded because of: {why}"));
        }
        self.refuse(&why);
    }

    async fn carry_out(&mut self, row: &'static CommandSpec, args: Args<'_>) {
        self.client.tally.argument_bytes.set(args.span_bytes());
        if !self.is_allowed(row, args)
            || self.redis.needs_session(row, args) && Box::pin(self.answer_in_session(row, args)).await
            || self.access.may_be_elsewhere() && Box::pin(self.went_elsewhere(row, args)).await
        {
            return;
        }
        if self.redis.pause.is_on() {
            Box::pin(self.blocking.wait_out_pause(&mut self.responder, &self.transaction, row)).await;
            if self.responder.output.end.is_some() {
                return;
            }
        }
        if self.transaction.is_open() {
            if !is_never_queued(row) {
                let is_plain = self.selected.is_none() || self.runner().is_ready_for(row);
                if is_plain && !self.transaction.is_due_for_check(args) || Box::pin(self.prepare_to_enqueue(row, args)).await {
                    self.enqueue(row, args);
                }
                return;
            } else if matches!(row.how, How::Own(Server::Exec)) && !self.keeps_rights() {
                return;
            }
        }
        match &mut self.selected {
            Some(selected) if !is_about_session(row, &self.transaction) => {
                let mut pending = Pending { blocking: &mut self.blocking, transaction: &mut self.transaction };
                CommandRunner::new(&mut self.responder, selected).execute(&mut pending, row, args).await;
            }
            _ => Box::pin(self.carry_out_at_port(row, args)).await,
        }
    }

    /// Whether the user may still run all queued commands. If not, the transaction is discarded and the client gets the error.
    fn keeps_rights(&mut self) -> bool {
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
        true
    }

    /// Runs a command that is about the session itself, or any command if the databases lie elsewhere.
    async fn carry_out_at_port(&mut self, row: &'static CommandSpec, args: Args<'_>) {
        self.responder.begin_command(row, args);
        let How::Own(what) = row.how else { return Box::pin(self.forward(row, args)).await };
        self.responder.wait_to_publish(&self.transaction, what, args).await;
        let mut done = Ok(());
        match what {
            Server::Multi if self.transaction.is_open() => self.answer().error("ERR MULTI calls can not be nested"),
            Server::Watch if self.transaction.is_open() => self.answer().error("ERR WATCH inside MULTI is not allowed"),
            Server::Discard if !self.transaction.is_open() => self.answer().error("ERR DISCARD without MULTI"),
            Server::Multi => {
                self.transaction.begin(&self.client);
                self.answer().ok();
            }
            Server::Discard | Server::Unwatch => {
                self.forget_transaction();
                self.answer().ok();
            }
            Server::Reset => self.reset(),
            _ => done = Box::pin(self.own(what, row, args)).await,
        }
        self.responder.end_command(&mut self.blocking, row, args, done);
    }

    /// Runs a command about the connection or the server without a database of this core.
    async fn own(&mut self, what: Server, row: &'static CommandSpec, args: Args<'_>) -> Carried {
        self.responder.prepare_own(what, row).await;
        if self.access.has_databases_elsewhere && Box::pin(self.forward_own(what, row, args)).await {
            return Ok(());
        }
        self.responder.own(&self.blocking, what, row, args).await
    }

    fn reset(&mut self) {
        self.forget_transaction();
        stop_listening(&self.redis, &self.client);
        {
            let mut about = self.client.about.borrow_mut();
            about.channels.clear();
            about.patterns.clear();
            about.shard_channels.clear();
            about.tracking = None;
            about.is_monitor = false;
            about.reads_anywhere = false;
            about.name.clear();
            about.is_resp3 = false;
            about.is_known = self.access.is_open();
            about.user = DEFAULT;
        }
        self.client.conn.set_listening(false);
        self.client.wants.set(Wants::All);
        self.answer().status("RESET");
        if self.access.slots_node.is_none() {
            self.go_to(0);
        }
    }
}

/// Whether a command runs at once even inside a transaction.
fn is_never_queued(row: &CommandSpec) -> bool {
    matches!(row.how, How::Own(Server::Exec | Server::Discard | Server::Multi | Server::Watch | Server::Quit | Server::Reset))
}

/// Whether a command only changes the state of the session.
#[inline]
fn is_about_session(row: &CommandSpec, transaction: &Transaction) -> bool {
    let How::Own(what) = row.how else { return false };
    matches!(what, Server::Multi | Server::Discard | Server::Unwatch | Server::Reset) || what == Server::Watch && transaction.is_open()
}

/// Whether a command would take a client of a strict namespace to other data.
pub fn leaves_namespace(row: &CommandSpec, args: Args<'_>) -> bool {
    match row.how {
        How::Own(Server::Swapdb | Server::Database | Server::Cut) => true,
        How::Between(_) => args.is(0, "move") || (3..args.len()).any(|at| args.is(at, "db")),
        _ => row.action == Action::Sync,
    }
}
