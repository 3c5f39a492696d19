//! A client of the Redis port: its settings, and its answers between the session and the socket.
//!
//! Answers leave in the order of the requests. None leaves before the commits that it depends on are durable. So a read never shows what a
//! crash could lose, and a worker never sees a job before the job's data.

pub(crate) mod pause;
pub mod rights;
pub(crate) mod unread;

use crate::jobs::JobOutput;
use crate::stats::times::Meter;
use ringkv_acl::{DEFAULT, UserId};
use ringkv_base::limits::{CONNECTION_OUT_BYTES_FREE, CONNECTION_REQUESTS_MAX, STALLED_MS_MAX};
use ringkv_base::time::Mono;
use ringkv_command::memcached::Translator;
use ringkv_command::table::CommandSpec;
use ringkv_io::SocketAddr;
use ringkv_io::executor::signal::{Signal, either};
use ringkv_keyspace::execution::watchers::Touched;
use ringkv_keyspace::figures::Count;
use ringkv_keyspace::shared::Shared;
use ringkv_runtime::Common;
use ringkv_runtime::conn::{Conn, Piece, SharedBytes, move_behind};
use ringkv_runtime::flow::account::{Lease, Stage};
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::pressure::Cut;
use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::{Rc, Weak};

/// A client with unread replies goes on when there is room for so many more bytes.
const NEXT_REPLIES_BYTES: usize = 64 * 1024;
/// Above the account's limit, the backlogs of listeners are compared each time that so many more bytes are held.
const BACKLOG_STEP_BYTES: usize = 1 << 20;

/// A client yields to others after this many commands. If they are small, that is less than a millisecond.
const COMMANDS_IN_A_ROW: usize = 128;

/// Which answers a client wants (CLIENT REPLY).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wants {
    All,
    None,
    /// All but the next one.
    SkipNext,
    /// All but this one.
    Skip,
}

/// The kinds of subscription. Each kind has its own set of names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Topic {
    Channel,
    Pattern,
    /// A sharded channel. On a single node it differs from a channel only in its commands.
    Shard,
    /// A prefix of keys whose invalidations a client wants (CLIENT TRACKING with BCAST).
    Prefix,
}

impl Topic {
    pub(crate) const ALL: [Topic; 4] = [Topic::Channel, Topic::Pattern, Topic::Shard, Topic::Prefix];

    /// The name of the command that subscribes, or with `is_end` of the one that unsubscribes.
    pub(crate) fn word(self, is_end: bool) -> &'static [u8] {
        match (self, is_end) {
            (Topic::Pattern, false) => b"psubscribe",
            (Topic::Pattern, true) => b"punsubscribe",
            (Topic::Shard, false) => b"ssubscribe",
            (Topic::Shard, true) => b"sunsubscribe",
            (_, false) => b"subscribe",
            (_, true) => b"unsubscribe",
        }
    }
}

/// Which of its reads a client caches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Keeps {
    #[default]
    All,
    /// OPTIN: only reads that follow CLIENT CACHING YES.
    Named,
    /// OPTOUT: all reads but those that follow CLIENT CACHING NO.
    Others,
}

/// The options of CLIENT TRACKING.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mode {
    /// The id of the client that receives the invalidations instead. 0 means none.
    pub redirect: u64,
    pub is_broadcast: bool,
    pub keeps: Keeps,
    /// NOLOOP: the client's own writes send it no invalidation.
    pub skips_own: bool,
    pub prefixes: BTreeSet<Vec<u8>>,
    /// The target of `redirect` has disconnected.
    pub is_target_gone: bool,
    /// An invalidation could not be delivered to that target.
    pub is_broken: bool,
}

/// The port through which a client came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// The Redis port, or the Unix socket.
    Redis,
    /// The port for clients of Redis Cluster, while it has nothing to show.
    Cluster,
    /// The same port while it shows a database. `node` is the one that the client has called.
    Slots {
        node: u64,
    },
    /// The port under which a node is listed as a replica. Its clients get `Cluster`, and `About::is_at_replica_port`.
    Replica,
    Sentinel,
    Memcached {
        database: u8,
    },
}

/// In the place of a node in `Port::Slots`: the client has sent ASKING first, so it sees all slots and gets no `MOVED`.
pub(crate) const ALL_NODES: u64 = u64::MAX;

impl Port {
    /// Whether its clients use the databases, so that in a cluster the leader serves them.
    pub(crate) fn shows_databases(self) -> bool {
        matches!(self, Port::Redis | Port::Slots { .. } | Port::Memcached { .. })
    }

    pub(crate) fn slots_node(self) -> Option<u64> {
        if let Port::Slots { node } = self { Some(node) } else { None }
    }

    pub(crate) fn is_for_cluster_clients(self) -> bool {
        matches!(self, Port::Cluster | Port::Slots { .. })
    }

    /// An error of Redis, as clients of this port read it.
    pub(crate) fn error(self, text: &str) -> Vec<u8> {
        format!("{}{text}\r\n", if matches!(self, Port::Memcached { .. }) { "SERVER_ERROR " } else { "-" }).into_bytes()
    }
}

/// The state of a client that moves with its connection to another core.
#[derive(Clone, Debug)]
pub(crate) struct About {
    pub id: u64,
    pub address: SocketAddr,
    pub since: Mono,
    pub name: Vec<u8>,
    pub library: Vec<u8>,
    pub library_version: Vec<u8>,
    pub is_resp3: bool,
    /// The client has authenticated, or needs no password.
    pub is_known: bool,
    pub user: UserId,
    pub database: u8,
    pub channels: BTreeSet<Vec<u8>>,
    pub patterns: BTreeSet<Vec<u8>>,
    pub shard_channels: BTreeSet<Vec<u8>>,
    /// Set if client-side caching is on.
    pub tracking: Option<Mode>,
    /// Other clients redirect their invalidations to this one.
    pub is_target: bool,
    /// The client has sent MONITOR.
    pub is_monitor: bool,
    /// The client watched keys on the core that it left, so its next EXEC fails.
    pub has_lost_watch: bool,
    /// The client has used a spread database, and was given a core for it.
    pub is_placed: bool,
    /// A replica may answer its reads: see `set_readonly`. Only its own node knows that.
    pub reads_anywhere: bool,
    pub is_at_replica_port: bool,
    pub port: Port,
    /// Set for a client of the memcached port while it is on its way. A `Client` takes it out.
    pub translator: Option<Box<Translator>>,
}

impl About {
    /// A client that has just connected.
    pub(crate) fn new(id: u64, address: SocketAddr, since: Mono) -> About {
        About {
            id,
            address,
            since,
            name: Vec::new(),
            library: Vec::new(),
            library_version: Vec::new(),
            is_resp3: false,
            is_known: false,
            user: DEFAULT,
            database: 0,
            channels: BTreeSet::new(),
            patterns: BTreeSet::new(),
            shard_channels: BTreeSet::new(),
            tracking: None,
            is_target: false,
            is_monitor: false,
            has_lost_watch: false,
            is_placed: false,
            reads_anywhere: false,
            is_at_replica_port: false,
            port: Port::Redis,
            translator: None,
        }
    }

    /// READONLY or READWRITE. They change nothing at a master of Redis Cluster, and some clients send READONLY on every connection.
    pub(crate) fn set_readonly(&mut self, is_on: bool) {
        self.reads_anywhere = is_on && (self.is_at_replica_port || !self.port.is_for_cluster_clients());
    }

    /// The commands that bytes from the socket mean, for a client that is on its way.
    pub(crate) fn commands_of(&mut self, bytes: &[u8]) -> Vec<u8> {
        commands_of(self.translator.as_deref_mut(), bytes).into_owned()
    }

    /// The names of its subscriptions of one kind.
    pub(crate) fn names(&mut self, kind: Topic) -> &mut BTreeSet<Vec<u8>> {
        match kind {
            Topic::Channel => &mut self.channels,
            Topic::Pattern => &mut self.patterns,
            Topic::Shard => &mut self.shard_channels,
            Topic::Prefix => &mut self.tracking.get_or_insert_default().prefixes,
        }
    }

    /// All of its subscriptions.
    pub(crate) fn all_names(&self) -> Vec<(Topic, Vec<u8>)> {
        let prefixes = self.tracking.iter().flat_map(|mode| &mode.prefixes).map(|name| (Topic::Prefix, name.clone()));
        let named = |kind| move |name: &Vec<u8>| (kind, name.clone());
        let channels = self.channels.iter().map(named(Topic::Channel)).chain(self.patterns.iter().map(named(Topic::Pattern)));
        channels.chain(self.shard_channels.iter().map(named(Topic::Shard))).chain(prefixes).collect()
    }
}

#[inline]
fn commands_of<'a>(translator: Option<&mut Translator>, bytes: &'a [u8]) -> Cow<'a, [u8]> {
    let Some(translator) = translator else { return bytes.into() };
    let mut commands = Vec::with_capacity(2 * bytes.len() + 64);
    translator.requests(bytes, &mut commands);
    commands.into()
}

/// A connected client, as its session and the rest of the core see it.
///
/// The session calls `begin_answer` and `end_answer` around each command, and `give` with the answers. Others call `push` to send it
/// messages. `Clients::on_fulfilled` releases what waited for the log.
pub(crate) struct Client {
    clients: Rc<Clients>,
    pub about: RefCell<About>,
    pub conn: Rc<Conn>,
    pub wants: Cell<Wants>,
    pub last: Cell<Mono>,
    pub last_command: Cell<Option<&'static CommandSpec>>,
    /// The number of queued commands, while a transaction is open.
    pub queued: Cell<Option<usize>>,
    /// The client is blocked on keys (`wait`).
    pub is_waiting: Cell<bool>,
    /// Set by CLIENT UNBLOCK: true for ERROR, false for TIMEOUT.
    pub unblocked: Cell<Option<bool>>,
    pub woken: Signal,
    /// When the running commands arrived.
    pub asked: Cell<Mono>,
    /// Answers that wait for their receipts, each with the time at which its requests arrived. Push messages have none.
    held: RefCell<VecDeque<(Receipt, Option<Mono>, Piece)>>,
    /// A command is running. Push messages wait in `pushed` and follow its answer.
    is_answering: Cell<bool>,
    pushed: RefCell<Vec<u8>>,
    pushed_lease: Cell<Option<Lease>>,
    /// The receipt that `pushed` waits for.
    pushed_after: Cell<Receipt>,
    /// The running command answers with push messages. They are sent even after CLIENT REPLY OFF.
    pub answers_by_push: Cell<bool>,
    /// CLIENT CACHING applies to the next command.
    pub names_kept: Cell<bool>,
    /// Commands since the client last yielded.
    in_a_row: Cell<usize>,
    /// Since when its unread output has been above the soft limit of its class.
    past_limit_since: Cell<Option<Mono>>,
    pub meter: Meter,
    pub tally: Tally,
    /// Set if it stands for the caller of a job. Its answers go there.
    pub job: Option<Rc<dyn JobOutput>>,
    /// Its blocked command has been served.
    pub is_served: Cell<bool>,
    /// Set for a client of the memcached port. All bytes from and to its socket pass through it.
    translator: RefCell<Option<Box<Translator>>>,
}

/// Figures and flags of a client, mostly for CLIENT LIST.
#[derive(Default)]
pub(crate) struct Tally {
    /// Bytes of requests that have arrived and not run yet.
    pub input_bytes: Cell<usize>,
    /// Bytes of the running command. `queue_bytes` are those of the queued ones.
    pub argument_bytes: Cell<usize>,
    pub queue_bytes: Cell<usize>,
    /// The keys that it watches.
    pub watched: RefCell<Vec<Touched>>,
    /// It waits for the end of CLIENT PAUSE.
    pub is_paused: Cell<bool>,
    pub is_no_evict: Cell<bool>,
    /// Its commands do not count as a use of their keys.
    pub is_no_touch: Cell<bool>,
    /// The client is changing users. It stays connected until it has the answer, even if it deletes its own user.
    pub changes_users: Cell<bool>,
}

impl Client {
    pub(crate) fn new(mut about: About, conn: Rc<Conn>, clients: &Rc<Clients>) -> Client {
        let now = clients.common.io.now();
        conn.name.set(Some((about.id, about.address)));
        Client {
            clients: clients.clone(),
            translator: RefCell::new(about.translator.take()),
            about: RefCell::new(about),
            conn,
            wants: Cell::new(Wants::All),
            last: Cell::new(now),
            last_command: Cell::new(None),
            queued: Cell::new(None),
            is_waiting: Cell::new(false),
            unblocked: Cell::new(None),
            woken: Signal::default(),
            asked: Cell::new(now),
            held: RefCell::default(),
            is_answering: Cell::new(false),
            pushed: RefCell::default(),
            pushed_lease: Cell::new(None),
            pushed_after: Cell::default(),
            answers_by_push: Cell::new(false),
            names_kept: Cell::new(false),
            in_a_row: Cell::new(0),
            past_limit_since: Cell::new(None),
            meter: Meter::new(now),
            tally: Tally::default(),
            job: None,
            is_served: Cell::new(false),
        }
    }

    /// The commands that bytes from the socket mean.
    #[inline]
    pub(crate) fn commands_of<'a>(&self, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        commands_of(self.translator.borrow_mut().as_deref_mut(), bytes)
    }

    /// The state with which the connection goes on elsewhere.
    pub(crate) fn about_to_leave(&self) -> About {
        About { translator: self.translator.take(), ..self.about.borrow().clone() }
    }

    /// Turns RESP answers into the client's protocol.
    #[inline]
    fn translate(&self, answers: &mut Vec<u8>) {
        if let Some(translator) = self.translator.borrow_mut().as_mut() {
            let mut replies = Vec::with_capacity(answers.capacity());
            translator.replies(answers, &mut replies);
            if let Some(counts) = translator.take_counts() {
                self.clients.shared.figures.add_memcached(&counts);
            }
            *answers = replies;
        }
    }

    /// Sends answers after all earlier ones, once the receipt is fulfilled. A client above its output limit is disconnected.
    pub(crate) fn give(self: &Rc<Client>, receipt: Receipt, answers: &mut Vec<u8>) {
        self.send(receipt, answers, Some(self.asked.get()));
    }

    /// `give` for push messages. No request has asked for them, so they have no latency.
    pub(crate) fn give_pushed(self: &Rc<Client>, receipt: Receipt, messages: &mut Vec<u8>) {
        self.send(receipt, messages, None);
    }

    fn send(self: &Rc<Client>, receipt: Receipt, answers: &mut Vec<u8>, asked: Option<Mono>) {
        if let Some(job) = &self.job {
            return job.give(receipt, answers);
        }
        if self.conn.closed.get() {
            answers.clear();
        }
        if answers.is_empty() {
            return;
        }
        // A quiet write has no reply. It is held all the same, because the next reply acknowledges it.
        self.translate(answers);
        let (clients, common) = (&self.clients, &self.clients.common);
        clients.shared.figures.add(Count::BytesOut, answers.len() as u64);
        if self.held.borrow().is_empty() && receipt.is_fulfilled(&common.engine) {
            self.conn.append(answers);
            asked.iter().for_each(|asked| self.conn.usage.took(common, *asked));
            common.mark_dirty(&self.conn);
        } else {
            let mut own = Vec::new();
            move_behind(&mut own, answers);
            self.hold(receipt, asked, Piece::Own(own));
        }
        self.keep_within_limits();
    }

    /// `give` for bytes that other clients get, too.
    pub(crate) fn give_shared(self: &Rc<Client>, receipt: Receipt, bytes: &SharedBytes) {
        if self.conn.closed.get() && self.job.is_none() {
            return;
        }
        if self.job.is_some() || self.translator.borrow().is_some() {
            return self.give_pushed(receipt, &mut bytes.to_vec());
        }
        let common = &self.clients.common;
        self.clients.shared.figures.add(Count::BytesOut, bytes.len() as u64);
        if self.held.borrow().is_empty() && receipt.is_fulfilled(&common.engine) {
            self.conn.append_shared(bytes);
            common.mark_dirty(&self.conn);
        } else {
            self.hold(receipt, None, Piece::Shared(bytes.clone()));
        }
        self.keep_within_limits();
    }

    #[inline]
    fn hold(self: &Rc<Client>, receipt: Receipt, asked: Option<Mono>, piece: Piece) {
        let mut held = self.held.borrow_mut();
        if held.is_empty() {
            self.clients.waiting.borrow_mut().push(self.clone());
        }
        self.conn.begin_request();
        self.conn.held_bytes.update(|bytes| bytes + piece.bytes().len());
        self.conn.held_shared_bytes.update(|bytes| bytes + piece.shared_bytes());
        held.push_back((receipt, asked, piece));
    }

    #[inline]
    fn end_hold(&self, piece: &Piece) {
        self.conn.held_bytes.update(|bytes| bytes - piece.bytes().len());
        self.conn.held_shared_bytes.update(|bytes| bytes - piece.shared_bytes());
        self.conn.end_request();
    }

    /// Sends the held answers whose receipts are fulfilled. Returns false if some still wait.
    fn release(&self) -> bool {
        let common = &self.clients.common;
        let mut held = self.held.borrow_mut();
        while held.front().is_some_and(|(receipt, ..)| receipt.is_fulfilled(&common.engine)) {
            let Some((_, asked, piece)) = held.pop_front() else { break };
            self.end_hold(&piece);
            match piece {
                _ if self.conn.closed.get() => {}
                Piece::Own(mut answers) => {
                    self.conn.append(&mut answers);
                    asked.iter().for_each(|asked| self.conn.usage.took(common, *asked));
                }
                Piece::Shared(bytes) => self.conn.append_shared(&bytes),
            }
            common.mark_dirty(&self.conn);
        }
        held.is_empty()
    }

    /// Called when the log has failed. Drops the held answers, sends an error and closes the connection.
    fn give_up(&self, why: &str) {
        self.forget_held();
        self.conn.append(&mut self.about.borrow().port.error(&format!("MISCONF {why}")));
        self.conn.flush();
        self.conn.close();
    }

    fn forget_held(&self) {
        for (.., piece) in self.held.take() {
            self.end_hold(&piece);
        }
    }

    /// Sends a push message. It never lands in the middle of an answer.
    pub(crate) fn push(self: &Rc<Client>, receipt: Receipt, words: &mut Vec<u8>) {
        if !self.is_answering.get() || self.conn.closed.get() && self.job.is_none() {
            return self.give_pushed(receipt, words);
        }
        self.pushed_after.set(self.pushed_after.get().and(receipt));
        self.conn.held_bytes.set(self.conn.held_bytes.get() + words.len());
        // These bytes cannot drain while the command waits for room, so they do not count as replies.
        self.conn.held_shared_bytes.update(|bytes| bytes + words.len());
        self.pushed.borrow_mut().append(words);
        let lease = self.pushed_lease.take().unwrap_or_else(|| self.clients.common.admit.account.charge(Stage::Message, 0));
        lease.resize(self.pushed.borrow().len());
        self.pushed_lease.set(Some(lease));
        self.keep_within_limits();
    }

    /// `push` for bytes that other clients get, too.
    pub(crate) fn push_shared(self: &Rc<Client>, receipt: Receipt, bytes: &SharedBytes) {
        if self.is_answering.get() { self.push(receipt, &mut bytes.to_vec()) } else { self.give_shared(receipt, bytes) }
    }

    /// Called when a command starts.
    pub(crate) fn begin_answer(&self) {
        self.is_answering.set(true);
    }

    /// Called when the answer is complete or the command blocks. Returns the push messages that arrived meanwhile, with their receipt.
    pub(crate) fn end_answer(&self) -> (Receipt, Vec<u8>) {
        self.is_answering.set(false);
        if self.conn.is_listening() && !self.hears() {
            self.conn.set_listening(false);
        }
        (self.pushed_after.take(), self.take_pushed())
    }

    #[inline]
    fn take_pushed(&self) -> Vec<u8> {
        let pushed = self.pushed.take();
        if !pushed.is_empty() {
            self.conn.held_bytes.update(|bytes| bytes - pushed.len());
            self.conn.held_shared_bytes.update(|bytes| bytes - pushed.len());
            self.pushed_lease.take();
        }
        pushed
    }

    /// Disconnects this client if it is above its output limit.
    fn keep_within_limits(&self) {
        if self.conn.out_bytes() <= CONNECTION_OUT_BYTES_FREE {
            return self.past_limit_since.set(None);
        }
        self.conn.recount();
        let (clients, common) = (&self.clients, &self.clients.common);
        let limits = clients.shared.values.output_limits.get();
        let limit = if self.is_subscribed() { limits.pubsub } else { limits.normal };
        let mut since = self.past_limit_since.get();
        let is_past = unread::is_past(limit, self.conn.out_bytes(), &mut since, common.io.now());
        self.past_limit_since.set(since);
        if is_past {
            self.cut_for(Cut::OutputLimit);
        } else if self.conn.is_listening() {
            clients.limit_backlogs();
        }
    }

    /// Disconnects a client that does not read.
    pub(crate) fn cut(&self) {
        self.cut_for(Cut::NotReading);
    }

    /// Disconnects a client, drops its unsent output, and reports why.
    pub(crate) fn cut_for(&self, why: Cut) {
        let common = &self.clients.common;
        if !self.conn.closed.get() {
            common.pressure.note_cut(&common.node, common.io.now(), &self.conn, why);
        }
        self.forget_held();
        self.take_pushed();
        self.conn.abandon();
        self.end();
    }

    /// Closes the connection and its socket, so that the session's read returns at once.
    pub(crate) fn end(&self) {
        let common = &self.clients.common;
        self.conn.close();
        if let Some(socket) = common.connections.socket_of(&self.conn) {
            common.io.close(&socket);
        }
    }

    /// Waits until the session may make more answers. A slow reader's answers are buffered up to its share of the account. After that the
    /// session stops reading requests. `cut_stalled` disconnects a client that takes no answers then.
    pub(crate) async fn room(&self) {
        let conn = &self.conn;
        conn.drained.until(|| conn.pending() < CONNECTION_REQUESTS_MAX || conn.closed.get()).await;
        if conn.out_bytes() > CONNECTION_OUT_BYTES_FREE {
            let is_drained = || {
                conn.recount();
                conn.replies.held() == 0
            };
            Box::pin(either(conn.drained.until(is_drained), conn.reserve_reply(NEXT_REPLIES_BYTES))).await;
        }
    }

    /// How many batches of answers wait for the log, and their bytes.
    pub(crate) fn held(&self) -> (usize, usize) {
        (self.held.borrow().len(), self.conn.held_bytes.get())
    }

    /// Nothing waits to be sent.
    pub(crate) fn is_quiet(&self) -> bool {
        self.held.borrow().is_empty() && self.conn.out_bytes() == 0
    }

    pub(crate) fn is_subscribed(&self) -> bool {
        let about = self.about.borrow();
        !about.channels.is_empty() || !about.patterns.is_empty() || !about.shard_channels.is_empty()
    }

    /// Whether the client may receive push messages.
    fn hears(&self) -> bool {
        let about = self.about.borrow();
        about.tracking.is_some()
            || about.is_target
            || about.is_monitor
            || !about.channels.is_empty()
            || !about.patterns.is_empty()
            || !about.shard_channels.is_empty()
    }

    /// Counts commands that have run, and yields now and then. Otherwise a pipeline of a million would block the core for a second.
    pub(crate) async fn take_turns(&self, commands: usize) {
        self.in_a_row.set(self.in_a_row.get() + commands);
        if self.in_a_row.get() >= COMMANDS_IN_A_ROW {
            self.in_a_row.set(0);
            self.clients.common.io.yield_now().await;
        }
    }

    /// See `JobOutput::apply_cancel`.
    pub(crate) fn apply_cancel(&self) {
        if let Some(job) = &self.job {
            job.apply_cancel();
        }
    }

    /// See `JobOutput::note_doubt`.
    pub(crate) fn note_doubt(&self) {
        if let Some(job) = &self.job {
            job.note_doubt();
        }
    }

    /// Whether the client caches what its next command reads.
    pub(crate) fn keeps_reads(&self) -> bool {
        // Every tracking client is listening, so other clients skip the borrow.
        self.conn.is_listening()
            && self.about.borrow().tracking.as_ref().is_some_and(|mode| {
                let is_kept = match mode.keeps {
                    Keeps::All => true,
                    Keeps::Named => self.names_kept.get(),
                    Keeps::Others => !self.names_kept.get(),
                };
                is_kept && !mode.is_broadcast
            })
    }
}

/// In a cluster, the id of a client has that of its node above so many bits. It still fits into a double.
const ID_BITS: u32 = 37;

pub(crate) fn is_client_of(id: u64, node: u64) -> bool {
    (id >> ID_BITS) as u16 == node as u16
}

/// The clients of a core.
pub(crate) struct Clients {
    pub common: Rc<Common>,
    pub shared: Rc<Shared>,
    /// Pays for messages on their way to other cores. They are no backlog of these clients.
    pub in_transit: Rc<Lease>,
    /// All clients, by id.
    all: RefCell<BTreeMap<u64, Weak<Client>>>,
    last: Cell<u64>,
    /// The id of a node in a cluster, or 0.
    node: u64,
    /// The clients that have answers waiting for a receipt.
    waiting: RefCell<Vec<Rc<Client>>>,
    /// The least that the account has held since the backlogs were last compared.
    least_held: Cell<usize>,
}

impl Clients {
    pub(crate) fn new(shared: &Rc<Shared>, node: u64) -> Clients {
        Clients {
            node,
            common: shared.common.clone(),
            shared: shared.clone(),
            in_transit: Rc::new(shared.common.admit.account.charge(Stage::Message, 0)),
            all: RefCell::default(),
            last: Cell::new(0),
            least_held: Cell::new(0),
            waiting: RefCell::default(),
        }
    }

    /// An id that no client of this node has had.
    pub(crate) fn next_id(&self) -> u64 {
        let core = u64::from(self.common.core());
        let cores = u64::from(self.common.node.cores);
        self.last.set(self.last.get() + 1);
        self.shared.figures.add(Count::Connections, 1);
        let id = self.last.get() * cores + core + 1 - cores;
        if self.node == 0 { id } else { u64::from(self.node as u16) << ID_BITS | (id % (1 << ID_BITS)) }
    }

    pub(crate) fn add(&self, client: &Rc<Client>) {
        let mut all = self.all.borrow_mut();
        // Those that have gone are removed in bulk, so that adding many takes linear time.
        if all.len() > 2 * self.common.connections.count() {
            all.retain(|_, client| client.strong_count() > 0);
        }
        all.insert(client.about.borrow().id, Rc::downgrade(client));
    }

    /// The connected client with this id.
    pub(crate) fn get(&self, id: u64) -> Option<Rc<Client>> {
        self.all.borrow().get(&id).and_then(Weak::upgrade).filter(|client| !client.conn.closed.get())
    }

    pub(crate) fn all(&self) -> Vec<Rc<Client>> {
        self.all.borrow().values().filter_map(Weak::upgrade).filter(|client| !client.conn.closed.get()).collect()
    }

    /// CLIENT UNBLOCK. Returns how many clients were unblocked: 0 or 1.
    pub(crate) fn unblock(&self, id: i64, is_error: bool) -> usize {
        let Some(client) = self.get(id as u64).filter(|client| client.is_waiting.get()) else { return 0 };
        client.unblocked.set(Some(is_error));
        client.woken.raise();
        1
    }

    /// Their receipts will never be fulfilled.
    pub(crate) fn drop_waiting(&self) {
        drop(self.waiting.take());
    }

    /// Called when more receipts are fulfilled, or when the log has failed.
    pub(crate) fn on_fulfilled(&self, failed: Option<&str>) {
        if self.waiting.borrow().is_empty() {
            return;
        }
        let mut waiting = self.waiting.take();
        match failed {
            None => waiting.retain(|client| !client.release()),
            Some(why) => {
                for client in waiting.drain(..) {
                    client.give_up(why);
                    self.common.mark_dirty(&client.conn);
                }
            }
        }
        waiting.append(&mut self.waiting.borrow_mut());
        self.waiting.replace(waiting);
    }

    /// Some messages cannot wait for room. If listeners alone hold more than the account's limit, those with most are disconnected.
    fn limit_backlogs(&self) {
        let account = &self.common.admit.account;
        self.least_held.update(|least| least.min(account.held()));
        if account.held() <= account.limit().max(self.least_held.get() + BACKLOG_STEP_BYTES) {
            return;
        }
        let mut listeners = self.all();
        listeners.retain(|client| client.conn.is_listening() && client.conn.out_bytes() > CONNECTION_OUT_BYTES_FREE);
        listeners.sort_by_key(|client| client.conn.out_bytes());
        // An overdraft was waited for, so it is no reason.
        let pooled = |client: &Rc<Client>| if client.conn.replies.is_debtor() { 0 } else { client.conn.replies.held() };
        let mut own: usize = listeners.iter().map(pooled).sum();
        while own + account.pooled(Stage::Message) > account.limit() + self.in_transit.bytes()
            && let Some(largest) = listeners.pop()
        {
            own = own.saturating_sub(pooled(&largest));
            largest.cut_for(Cut::Backlog);
        }
        self.least_held.set(account.held());
    }

    /// Disconnects clients that have been above a soft limit for too long, and one that blocks on an overdraft for which others wait.
    pub(crate) fn cut_unread(&self) {
        let (now, is_contended) = (self.common.io.now(), self.common.admit.account.is_contended(Stage::Request));
        for client in self.all() {
            client.keep_within_limits();
            let is_stalled = client.is_waiting.get() && now.since(client.asked.get()).as_millis() >= STALLED_MS_MAX.into();
            if is_contended && is_stalled && client.conn.input.holder().is_debtor() {
                client.cut_for(Cut::NotSending);
            }
        }
    }
}
