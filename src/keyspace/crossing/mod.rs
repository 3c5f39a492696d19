//! Commands over several partitions, and moving keys between partitions. `docs/reference/spread.md` has the rules X1 to X8.
//!
//! The core that has the client is the command's *coordinator*. The partitions with its keys are its *hosts*.
//!
//! 1. A host locks keys and returns their stored values. Of a large collection it returns the head, and later the nodes that are asked for.
//! 2. The coordinator runs the ordinary command on these values. If one is missing, it is fetched like a value on disk.
//! 3. The coordinator logs one record: the writes for its own core, and an outbox row for each other host. That is the commit.
//! 4. Durable rows go to their hosts, which store them and free the locks.
//!
//! Cores share no state for this. All of it goes through `Message`. In a cluster, the leaders of the groups take the place of the cores.
//!
//! | files | contents |
//! | --- | --- |
//! | `messages`, `host` | what cores send each other; how a host answers |
//! | `transaction`, `fetched`, `draft` | the coordinator's locks; the values that it has; the keyspace that its commands see |
//! | `hints`, `hot_nodes` | what comes with a key: because the command will read it, or the last one has used it |
//! | `heavy_keys` | the keys whose commands should run at their hosts |
//! | `commands`, `batch`, `whole`, `flags` | the commands of one client, and of several; looks at all keys; watched keys |
//! | `share`, `commit`, `delivery` | the writes for each host; logging them; outboxes and inboxes |
//! | `parcels` | commits that are too large for one log record |
//! | `stored` | the rows on disk, and recovery |
//! | `mover`, `cut`, `tally` | moving keys; one moment of all partitions; counts for operators |
//! | `feed`, `replay` | the change feed of all hosts; replaying one on a mirror |
//! | `groups` | the connections between the groups of a cluster, and recovery when one fails |

mod batch;
pub mod commands;
mod commit;
pub mod cut;
mod delivery;
mod draft;
mod effects;
mod feed;
mod fetched;
pub mod flags;
mod groups;
mod heavy_keys;
mod hints;
mod host;
mod hot_nodes;
pub mod messages;
pub(crate) mod mover;
mod parcels;
mod replay;
mod share;
pub(super) mod stored;
pub mod tally;
pub mod transaction;
mod whole;

use super::databases::Databases;
use super::places::{PARTITIONS, Part};
use crate::execution::unattended::{Forwarded, Replies};
use crate::leading::Leading;
use crate::readers::moment::Moments;
use messages::{Message, Reply, Request};
use ringkv_base::map::{Map, Seeded};
use ringkv_engine::EngineError;
use ringkv_io::Class;
use ringkv_io::executor::signal::Signal;
use ringkv_runtime::Common;
use ringkv_spread::locks::Owner;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

type Answered = Result<Reply, EngineError>;

/// One core's side of all crossing commands, as their coordinator and as their host.
///
/// A start calls `load`, and then `recover` on core 0, or `begin_leading` in a cluster. Sessions call `run` and `forward`. The core passes
/// mail to `hear`, and calls `on_durable` when its log has grown.
pub struct Crossing {
    common: Rc<Common>,
    databases: Rc<Databases>,
    last_number: Cell<u64>,
    /// Requests that another core has not answered yet.
    open: RefCell<Map<u64, Rc<Slot>>>,
    visits: RefCell<Map<(Owner, Part), Rc<host::Visit>>>,
    visit_ended: Signal,
    flags: flags::Tables,
    lines: delivery::Lines,
    moves: mover::Moves,
    moments: Rc<Moments>,
    feeding: feed::Feeding,
    replay: replay::Replay,
    hot_nodes: RefCell<hot_nodes::HotNodes>,
    pub heavy_keys: RefCell<heavy_keys::HeavyKeys>,
    pub tally: RefCell<tally::Tally>,
    /// The folder had partitions at the start, so background work waits for their recovery.
    pub needs_recovery: bool,
    /// Set at the leader of a cluster's group.
    pub groups: Option<groups::Groups>,
}

#[derive(Default)]
struct Slot {
    answer: RefCell<Option<Answered>>,
    filled: Signal,
}

impl Slot {
    fn fill(&self, answer: Answered) {
        self.answer.replace(Some(answer));
        self.filled.raise();
    }
}

/// A request that is under way. One for this core runs in the caller's task, once it is awaited.
#[expect(clippy::large_enum_variant, reason = "a box would cost each request an allocation")]
enum Sent {
    Here(Part, Request),
    There(Rc<Slot>),
}

impl Crossing {
    pub fn new(databases: &Rc<Databases>, leading: Option<Leading>) -> Rc<Crossing> {
        let shared = &databases.shared;
        let (io, engine) = (&shared.common.io, &shared.common.engine);
        let crossing = Rc::new(Crossing {
            common: shared.common.clone(),
            databases: databases.clone(),
            // Other groups may remember the numbers of an earlier leader.
            last_number: Cell::new(if leading.is_some() { io.random_u64() >> 24 } else { 0 }),
            open: RefCell::new(Map::with_hasher(Seeded(shared.seed))),
            visits: RefCell::new(Map::with_hasher(Seeded(shared.seed))),
            visit_ended: Signal::new(),
            flags: flags::Tables::default(),
            lines: delivery::Lines::default(),
            moves: mover::Moves::default(),
            moments: Rc::default(),
            feeding: feed::Feeding::default(),
            replay: replay::Replay::default(),
            hot_nodes: RefCell::default(),
            heavy_keys: RefCell::default(),
            tally: RefCell::default(),
            needs_recovery: if leading.is_some() { engine.has_namespace(PARTITIONS) } else { engine.has_partitions() },
            groups: leading.map(groups::Groups::new),
        });
        if crossing.groups.is_some() {
            shared.common.groups.get_or_init(|| Rc::<Crossing>::downgrade(&crossing));
        }
        shared.parts.get_or_init(|| Rc::<Crossing>::downgrade(&crossing));
        crossing
    }

    /// Whether a stopping core should wait: for replies of other cores, or for the delivery of its rows.
    pub fn is_busy(&self) -> bool {
        (self.outbox_rows() > 0 || !self.open.borrow().is_empty()) && self.common.engine.stopped().is_none()
    }

    fn next_number(&self) -> u64 {
        self.last_number.set(self.last_number.get() + 1);
        self.last_number.get()
    }

    /// Messages to one core arrive in their order. Those to this core arrive at once.
    fn tell(self: &Rc<Crossing>, core: u16, message: Message) {
        if core == self.databases.here() {
            self.hear(core, message);
        } else if self.groups.is_some() {
            self.tell_group(core, message);
        } else {
            self.common.mailbox.send_letter(core.into(), Box::new(message));
        }
    }

    pub fn hear(self: &Rc<Crossing>, from: u16, message: Message) {
        match message {
            Message::Request { ticket, part, request } => {
                // The visit must exist before a later message ends it.
                let (crossing, visit) = (self.clone(), self.visit(part, &request));
                drop(self.common.io.spawn(Class::Foreground, async move {
                    let answer = crossing.serve(from, part, visit, request).await;
                    crossing.tell(from, Message::Reply { ticket, answer });
                }));
            }
            Message::Reply { ticket, answer } => {
                let slot = self.open.borrow_mut().remove(&ticket).expect("each request is answered once");
                slot.fill(answer);
            }
            Message::Release { owner, part } => self.end_visit(owner, part),
            Message::Deliver(delivery) => self.take_delivery(delivery),
            Message::Acknowledge { line, number } => self.take_acknowledgement(line, number),
            Message::Failed(why) => self.fail_visits(from, &why),
            Message::Raise { flag } => self.flags.raise(flag),
            Message::Unwatch { flag } => self.flags.unwatch(from, flag),
        }
    }

    fn send(self: &Rc<Crossing>, part: Part, request: Request) -> Sent {
        if self.databases.is_here(part.partition) {
            return Sent::Here(part, request);
        }
        if self.groups.is_some() {
            return Sent::There(self.ask_group(self.databases.core_of_partition(part.partition), part, request));
        }
        let (ticket, slot) = (self.next_number(), Rc::new(Slot::default()));
        self.open.borrow_mut().insert(ticket, slot.clone());
        self.tell(self.databases.core_of_partition(part.partition), Message::Request { ticket, part, request });
        Sent::There(slot)
    }

    async fn answer_to(self: &Rc<Crossing>, sent: Sent) -> Answered {
        match sent {
            Sent::Here(part, request) => self.serve(self.databases.here(), part, self.visit(part, &request), request).await,
            Sent::There(slot) => {
                slot.filled.until(|| slot.answer.borrow().is_some()).await;
                slot.answer.take().expect("it is filled")
            }
        }
    }

    async fn ask(self: &Rc<Crossing>, part: Part, request: Request) -> Answered {
        self.answer_to(self.send(part, request)).await
    }

    /// Asks several parts at once, and waits for all. The answers of this core come first.
    async fn ask_all(self: &Rc<Crossing>, requests: impl IntoIterator<Item = (Part, Request)>) -> Vec<(Part, Answered)> {
        let mut sent: Vec<_> = requests.into_iter().map(|(part, request)| (part, self.send(part, request))).collect();
        if let Some(here) = sent.iter().position(|(_, sent)| matches!(sent, Sent::Here(..))) {
            sent.swap(0, here);
        }
        let mut answers = Vec::with_capacity(sent.len());
        for (part, sent) in sent {
            answers.push((part, self.answer_to(sent).await));
        }
        answers
    }

    /// Asks every core of the node.
    async fn ask_cores(self: &Rc<Crossing>, request: impl Fn() -> Request) -> Result<Vec<Reply>, EngineError> {
        let requests = (0..self.common.node.cores).map(|core| (Part { partition: core, volume: 0 }, request()));
        self.ask_all(requests).await.into_iter().map(|(_, answer)| answer).collect()
    }

    /// Runs commands in the parts that own their keys: see `DatabasePart::run_forwarded`. The receipts are of this core.
    pub async fn forward(self: &Rc<Crossing>, jobs: Vec<(Part, Forwarded)>) -> Vec<(Part, Result<Replies, EngineError>)> {
        let answers = self.ask_all(jobs.into_iter().map(|(part, job)| (part, Request::Run(job)))).await;
        let replies_of = |reply| if let Reply::Ran(replies) = reply { replies } else { unreachable!("the reply to `Run`") };
        answers.into_iter().map(|(part, answer)| (part, answer.map(replies_of))).collect()
    }
}
