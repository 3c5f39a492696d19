//! Checks the commands of one client, and sends each where it runs: to the partitions of this core, as a job to a leader (`forward`), or to
//! a namespace (`merging`). Connections and native calls both begin here.

use super::access::Access;
use super::messages::stop_listening;
use super::output::End;
use super::responder::{Carried, Responder};
use crate::Redis;
use crate::client::rights::as_it_came;
use crate::client::{Client, Wants};
use crate::jobs::waves::Writer;
use crate::partition::blocking::Blocking;
use crate::partition::entry::Pending;
use crate::partition::executor::{CommandRunner, Selected};
use crate::partition::transaction::Transaction;
use crate::routing::slot_map::NO_SELECT;
use crate::server::cut;
use crate::swap::find_database;
use ringkv_acl::DEFAULT;
use ringkv_base::record::slot_of;
use ringkv_base::time::Mono;
use ringkv_command::table::words::row_of;
use ringkv_command::table::{Action, CommandSpec, Flag, How, Server, left_out};
use ringkv_keyspace::execution::run::CLUSTER_DOWN;
use ringkv_keyspace::places::is_strict;
use ringkv_runtime::flow::overdraft::NO_MEMORY;
use ringkv_wire::resp::{Answer, Args};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::pin::pin;
use std::rc::Rc;

/// The slots for which one client has got `MOVED` lately.
#[derive(Default)]
pub(super) struct MovedSlots {
    pub slots: BTreeSet<u16>,
    pub last: Cell<Mono>,
}

impl MovedSlots {
    pub(super) fn has(&self, key: &[u8]) -> bool {
        !self.slots.is_empty() && self.slots.contains(&slot_of(key))
    }
}

/// What the port keeps for one client. `handle` takes a command; `is_allowed` and `carry_out` follow.
pub(super) struct Dispatcher {
    pub redis: Rc<Redis>,
    pub client: Rc<Client>,
    pub access: Access,
    pub responder: Responder,
    /// None in a cluster, whose databases lie at their leaders.
    pub selected: Option<Selected>,
    pub transaction: Transaction,
    pub blocking: Blocking,
    pub writer: Writer,
    pub moved: MovedSlots,
}

impl Dispatcher {
    /// The error is the core that has the client's database.
    pub(super) async fn open(redis: Rc<Redis>, client: Rc<Client>) -> Result<Dispatcher, u16> {
        let number = client.about.borrow().database;
        let selected = if redis.has_databases_elsewhere() { None } else { Some(Selected::new(find_database(&redis, number).await?)) };
        Ok(Dispatcher {
            access: Access::new(&redis, client.clone()),
            responder: Responder::new(redis.clone(), client.clone()),
            selected,
            transaction: Transaction::default(),
            writer: Writer::default(),
            moved: MovedSlots::default(),
            blocking: Blocking::default(),
            redis,
            client,
        })
    }

    /// Only for a client whose databases lie on this node.
    #[inline]
    pub(super) fn runner(&mut self) -> CommandRunner<'_> {
        CommandRunner::new(&mut self.responder, self.selected.as_mut().expect("the databases are here"))
    }

    #[inline]
    pub(super) fn answer(&mut self) -> Answer<'_> {
        self.responder.output.answer()
    }

    /// Answers with an error. Inside a transaction this also makes EXEC fail.
    pub(super) fn refuse(&mut self, text: &str) {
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

    /// See `Overdraft::admits`.
    pub(super) async fn has_memory_for(&self, bytes: usize) -> bool {
        self.redis.common.node.redis().overdraft.admits(&self.redis.common.io, bytes).await
    }

    /// The client has another database from now on.
    pub(super) fn go_to(&mut self, number: u8) {
        match &mut self.selected {
            Some(selected) => CommandRunner::new(&mut self.responder, selected).go_to(number),
            None => self.client.about.borrow_mut().database = number,
        }
    }

    pub(super) fn forget_transaction(&mut self) {
        self.transaction.forget(&self.client);
    }

    /// `last_row` is the row of the client's last command, and becomes that of this one.
    pub(super) async fn handle(&mut self, last_row: &mut Option<&'static CommandSpec>, args: Args<'_>) {
        self.redis.count_commands(&self.client, 1);
        self.client.last.set(self.redis.common.io.now());
        if self.client.wants.get() != Wants::All {
            // The client wanted the earlier answers. They may be sent while this command waits.
            self.responder.output.give();
        }
        self.responder.output.begun = self.responder.output.bytes.len();
        self.client.begin_answer();
        let (redis, client) = (self.redis.clone(), self.client.clone());
        // Clients often repeat a command, so try the last row before the table.
        *last_row = last_row.filter(|row| row.is_named(args)).or_else(|| row_of(args));
        match *last_row {
            row if self.access.is_sentinel => Box::pin(self.answer_as_sentinel(row, args)).await,
            Some(row) => {
                redis.profiler.measured(&client, row, args, pin!(self.carry_out(row, args))).await;
                if self.responder.output.bytes.get(self.responder.output.begun) == Some(&b'-') {
                    redis.profiler.times.failed(row);
                }
            }
            // Some commands exist only in namespaces with a conflict policy.
            None if self.access.is_merging() && ringkv_conflict::commands::named(&args[0]).is_some() => {
                Box::pin(self.merge_own(args)).await
            }
            None => self.refuse_unknown(args),
        }
        if self.blocking.again.is_some() {
            // The command will restart, and has no answer yet.
            return self.responder.output.end_answer(self.transaction.is_open());
        }
        // If the output was handed over while the command ran, `begun` was reset with it.
        let at = self.responder.output.begun.min(self.responder.output.bytes.len());
        self.redis.count_answer(&self.client, &self.responder.output.bytes[at..]);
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

    pub(super) fn refuse_unknown(&mut self, args: Args<'_>) {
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
        if !self.access.has_rights(row, args) && !self.frames_native_transaction(row) {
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

    /// A native transaction needs only the rights of its commands.
    fn frames_native_transaction(&self, row: &CommandSpec) -> bool {
        self.responder.deadline.is_some() && matches!(row.how, How::Own(Server::Multi | Server::Exec))
    }

    pub(super) fn refuse_for_rights(&mut self, row: &CommandSpec, args: Args<'_>) {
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
            } else if matches!(row.how, How::Own(Server::Exec))
                && (self.transaction.spooled.is_some() && !Box::pin(self.load_for_exec()).await || !self.keeps_rights())
            {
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
    pub(super) async fn own(&mut self, what: Server, row: &'static CommandSpec, args: Args<'_>) -> Carried {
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
