//! The routing core of all clients. It does no I/O and reads no clock, so the simulator can run it.
//!
//! | file | what it decides |
//! | --- | --- |
//! | `topology` | which nodes and cores serve a key |
//! | `health` | when an answer is late, which nodes to avoid, and the budget of hedges |
//! | `operation` | whether a request may be sent again |
//! | `dispatch` | which connection gets a try |
//! | `answers` | what follows from an answer or a failure |
//! | `links` | when connections open and close |
//! | `renewal` | when a silent connection is replaced |
//! | `identity` | whether a connection has the right cluster and namespace |
//! | `waits` | where waiting calls go, and how they are cancelled |
//! | `timers` | what follows from a missing answer |
//! | `order`, `pipeline` | the order of a pipeline's calls, and how many are open |

/// An event for the feature `tracing`. Events never hold keys or values.
macro_rules! event {
    ($level:ident, $($fields:tt)*) => {
        #[cfg(feature = "tracing")]
        tracing::$level!(target: "ringkv_client", $($fields)*);
    };
}

mod answers;
mod dispatch;
mod health;
mod identity;
mod links;
mod operation;
mod order;
mod pipeline;
mod renewal;
mod slab;
#[cfg(test)]
mod tests;
mod timers;
mod topology;
mod waits;

pub use crate::options::Options;
pub(crate) use identity::NameId;
pub use pipeline::PipelineRun;
pub use ringkv_base::time::Mono;
pub use waits::Pop;

use crate::answer::{Answer, ClientError, ServerInfo};
use crate::options::{Counters, Routing};
use crate::request::{ClientConfig, Outcome};
use health::Pace;
use links::{Link, Seeds};
use operation::{CallIds, Operation, Owner, Spares, Wait};
use order::Lane;
use ringkv_base::map::Map;
use ringkv_base::prng::Prng;
use ringkv_wire::command::Command;
use slab::Slab;
use std::collections::VecDeque;
use std::time::Duration;
use topology::Topology;

/// Bounds of the open operations.
const OPERATIONS_MAX: usize = 65_536;
const BYTES_MAX: usize = 256 << 20;
/// The longest tick of a kernel's timers.
const TICK_MAX: Duration = Duration::from_millis(10);
const NEVER: Mono = Mono(u64::MAX);

/// Names a connection. A router never uses a name twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LinkId(pub usize);

/// Names an operation, to cancel it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Ticket(u64, usize);

/// What a router asks of its driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Connect to this `host:port` in the background. Then send the link's `output`, or report `closed`.
    Dial(LinkId, String),
    /// The link's `output` was empty and has bytes now. Send until it is empty again.
    Send(LinkId),
    /// Close the connection, or stop connecting.
    Close(LinkId),
}

/// Routes requests to the nodes of a cluster, and retries them where that is safe.
///
/// A driver owns the sockets and the clock. It repeats these steps:
///
/// 1. `submit` starts operations, once `status` is `Ok`.
/// 2. `poll_action` says what to do with sockets. `output` and `mark_sent` hand over the bytes.
/// 3. The driver waits for its sockets, until `next_timeout` at most. It reports with `receive` and `closed`.
/// 4. `handle_timeout` follows the reads. Otherwise a pause of the program would look like a silent node.
/// 5. `poll_finished` gives the results.
pub struct Router {
    config: ClientConfig,
    routing: Routing,
    prng: Prng,
    /// The latest time that the driver has given.
    now: Mono,
    /// No timer is due before this.
    wake_at: Mono,
    status: Option<Result<(), ClientError>>,
    seeds: Seeds,
    topology: Topology,
    names: identity::Names,
    pace: Pace,
    call_ids: CallIds,
    links: Map<LinkId, Link>,
    operations: Slab,
    /// The bytes of their frames.
    bytes: usize,
    lanes: Map<u64, Lane>,
    /// The last number of a ticket, a request or a lane.
    serial: u64,
    /// Operations that wait for a connection.
    parked: Vec<Ticket>,
    /// Operations to dispatch before the driver's call returns.
    runnable: VecDeque<Ticket>,
    spare_frames: Spares,
    spare_values: Spares,
    actions: VecDeque<Action>,
    finished: VecDeque<(u64, Option<u64>, Outcome)>,
    counters: Counters,
}

/// `Mono::plus` for durations that a program chooses, such as `Duration::MAX`.
fn after(at: Mono, time: Duration) -> Mono {
    Mono(at.0.saturating_add(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)))
}

impl Router {
    /// Begins to connect. `seed` must be random: the ids of writes come from it, and no two clients may share them.
    pub fn new(config: ClientConfig, routing: Routing, seed: u128, now: Mono) -> Router {
        let mut router = Router {
            topology: Topology::new(&config, routing.rack.clone()),
            config,
            routing,
            prng: Prng::new(seed as u64),
            now,
            wake_at: NEVER,
            status: None,
            seeds: Seeds::default(),
            names: identity::Names::default(),
            pace: Pace::default(),
            call_ids: CallIds::new(seed),
            links: Map::default(),
            operations: Slab::default(),
            bytes: 0,
            lanes: Map::default(),
            serial: 0,
            parked: Vec::new(),
            runnable: VecDeque::new(),
            spare_frames: Spares::default(),
            spare_values: Spares::default(),
            actions: VecDeque::new(),
            finished: VecDeque::new(),
            counters: Counters::default(),
        };
        router.dial_seed();
        router
    }

    /// The result of connecting. It is `None` until a node has described the cluster, or all tries have failed.
    pub fn status(&self) -> Option<Result<(), ClientError>> {
        self.status.clone()
    }

    /// The newest hello of a node.
    #[inline]
    pub fn server(&self) -> Option<&ServerInfo> {
        self.topology.server.as_ref()
    }

    /// What the router has done so far.
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// Whether `submit` takes another operation. Otherwise the operation ends with `Full`.
    #[inline]
    pub fn has_room(&self) -> bool {
        self.operations.len() < OPERATIONS_MAX && self.bytes < BYTES_MAX
    }

    /// Starts an operation. `poll_finished` gives its result once, with `tag`.
    pub fn submit(&mut self, now: Mono, tag: u64, options: &Options, command: Command<'_>) -> Ticket {
        self.step(now, |router| router.start(Owner::Program(tag), options, command, None))
    }

    /// Forgets an open operation. A write that was sent may still take effect. A waiting call is ended at its node.
    pub fn cancel(&mut self, now: Mono, tickets: impl IntoIterator<Item = Ticket>) {
        self.step(now, |router| tickets.into_iter().for_each(|ticket| router.cancel_one(ticket)));
    }

    /// Splits the keys of a multi-key operation. Each part has the indexes of the keys of one request.
    pub fn parts<'k>(&self, options: &Options, is_write: bool, keys: impl Iterator<Item = &'k [u8]>) -> Vec<Vec<usize>> {
        self.topology.parts(self.namespace_of(options), options.levels.or(self.config.levels), is_write, keys)
    }

    /// Whether the namespace is known to keep only the newest value of a key.
    pub(crate) fn keeps_newest(&self, options: &Options) -> bool {
        self.topology.kind(self.namespace_of(options)) == Some(ringkv_wire::routes::NamespaceKind::Plain)
    }

    /// Whether one request of several puts may be atomic.
    pub(crate) fn may_be_atomic(&self, options: &Options) -> bool {
        !self.topology.is_cluster || !self.keeps_newest(options)
    }

    /// Sets what new connections log in with: a user's password, or without a user the nodes' secret.
    pub fn set_password(&mut self, user: Option<&str>, password: &[u8]) {
        self.config.credential = user.map_or(password.to_vec(), |name| ringkv_base::credential::of_user(name.as_bytes(), password));
    }

    /// Whether no operation is open. A cancelled wait is open until its node has ended it.
    pub fn is_idle(&self) -> bool {
        self.operations.is_empty()
    }

    /// Whether `poll_action` has something.
    pub fn has_actions(&self) -> bool {
        !self.actions.is_empty()
    }

    /// The next thing to do with a socket.
    #[inline]
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// The tag and the result of an operation that has ended.
    pub fn poll_finished(&mut self) -> Option<(u64, Result<Answer, ClientError>)> {
        self.finished.pop_front().map(|(tag, _, outcome)| (tag, outcome))
    }

    /// As `poll_finished`, with the id of the node that got the first try. It is `None` if the request never left.
    #[inline]
    pub fn poll_finished_with_node(&mut self) -> Option<(u64, Option<u64>, Result<Answer, ClientError>)> {
        self.finished.pop_front()
    }

    /// Takes back the buffer of a value that the program is done with. That saves a later get its allocation.
    #[inline]
    pub fn reuse(&mut self, value: Vec<u8>) {
        self.spare_values.put(value);
    }

    /// The bytes to send on a connection.
    pub fn output(&self, link: LinkId) -> &[u8] {
        self.links.get(&link).map_or(&[], |link| link.outbox.unsent())
    }

    /// The first `bytes` of the output have left, or may leave from now on.
    pub fn mark_sent(&mut self, link: LinkId, bytes: usize) {
        let Some(open) = self.links.get_mut(&link) else { return };
        open.outbox.mark_sent(bytes);
        if !open.queue.is_empty() {
            self.step(self.now, |router| router.drain_queue(link));
        }
    }

    /// Whether all that is open waits for this connection alone, with no deadline soon. A driver may then sleep in its socket.
    pub(crate) fn is_only_awaited(&self, link: LinkId) -> bool {
        let Some(link) = self.links.get(&link).filter(|link| self.operations.len() == 1 && link.flights.len() == 1) else { return false };
        link.flights.values().all(|flight| flight.is_alone && flight.deadline > self.now.plus(TICK_MAX))
    }

    /// Takes bytes that a connection has received.
    pub fn receive(&mut self, now: Mono, link: LinkId, bytes: &[u8]) {
        self.step(now, |router| router.take_bytes(link, bytes));
    }

    /// A connection has ended, or could not be opened.
    pub fn closed(&mut self, now: Mono, link: LinkId, why: &str) {
        self.step(now, |router| router.close(link, crate::request::gone(why)));
    }

    /// When `handle_timeout` is due. Every other call can move it.
    #[inline]
    pub fn next_timeout(&self) -> Option<Mono> {
        (self.wake_at != NEVER).then_some(self.wake_at)
    }

    /// Handles late answers, pauses and deadlines. It does nothing before `next_timeout`.
    pub fn handle_timeout(&mut self, now: Mono) {
        if now >= self.wake_at {
            self.step(now, Router::run_timers);
        }
    }

    /// Handles an event, then dispatches what the event has made runnable. So no rule calls itself.
    fn step<T>(&mut self, now: Mono, event: impl FnOnce(&mut Router) -> T) -> T {
        self.now = self.now.max(now);
        let result = event(self);
        while let Some(ticket) = self.runnable.pop_front() {
            self.dispatch(ticket);
        }
        result
    }

    fn wake(&mut self, at: Mono) {
        self.wake_at = self.wake_at.min(at);
    }

    fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    fn backoff(&mut self, attempt: u32) -> Mono {
        after(self.now, crate::core::backoff(attempt, self.config.backoff_min, self.config.backoff_max, self.prng.unit()))
    }

    fn operation(&mut self, ticket: Ticket) -> &mut Operation {
        self.operations.get_mut(&ticket).expect("the operation is open")
    }

    fn link(&mut self, id: LinkId) -> &mut Link {
        self.links.get_mut(&id).expect("the link is open")
    }

    fn set_wait(&mut self, ticket: Ticket, wait: Wait) {
        let operation = self.operation(ticket);
        operation.wait = wait;
        let due = operation.due();
        self.wake(due);
    }
}
