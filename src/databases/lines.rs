//! The streams over which a replica sends messages to the others. Messages on a broken stream are lost, and Raft resends what matters.
//!
//! The receiver sends a *pulse* back at the start and at each change. It says how its disk is doing, whether its node fails to open new
//! connections to the sender, whether it declines to lead, how long its core has paused of late, and whether it serves reads.

use super::replica::Replica;
use super::send_queue::SendQueue;
use ringkv_cluster::raft::codec::Envelope;
use ringkv_cluster::raft::interval::Note;
use ringkv_cluster::raft::message::NodeId;
use ringkv_io::executor::signal::{Signal, race};
use ringkv_io::{Class, Io, Socket};
use ringkv_peers::nodes::Nodes;
use ringkv_wire::relay::{Disk, Purpose, put_frame};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

const RETRY: Duration = Duration::from_millis(50);
const PULSE_EVERY: Duration = Duration::from_millis(500);
/// The first byte of a pulse.
const READS_NOTES: u8 = 1;

/// The messages that are queued for one node.
#[derive(Default)]
struct Outbox {
    frames: RefCell<SendQueue>,
    work: Signal,
    /// A note was to be sent, so a connection is wanted.
    is_wanted: Cell<bool>,
    /// The connection has had its first pulse.
    is_up: Cell<bool>,
    /// The receiver's disk, as of its last pulse.
    disk: Cell<Disk>,
    /// The receiver's node cannot open new connections to this one.
    is_blocked: Cell<bool>,
    /// The receiver's clock is off, its core has stuttered, or it has lost a base.
    declines: Cell<bool>,
    /// See `Steadiness::paused`.
    paused_ms: Cell<u16>,
    /// See `Replica::is_read`.
    is_read: Cell<bool>,
}

/// The connections to all other replicas.
pub(crate) struct Lines {
    io: Io,
    nodes: Nodes,
    outboxes: RefCell<BTreeMap<NodeId, Rc<Outbox>>>,
    /// A connection is new, so messages may have been lost.
    pub is_renewed: Cell<bool>,
}

impl Lines {
    pub(crate) fn new(io: &Io, nodes: Nodes) -> Rc<Lines> {
        Rc::new(Lines { io: io.clone(), nodes, outboxes: RefCell::default(), is_renewed: Cell::new(false) })
    }

    fn outbox(self: &Rc<Lines>, to: NodeId) -> Rc<Outbox> {
        let mut outboxes = self.outboxes.borrow_mut();
        let outbox = outboxes.entry(to).or_insert_with(|| {
            let outbox = Rc::new(Outbox::default());
            drop(self.io.spawn(Class::Control, self.clone().keep_up(to, outbox.clone())));
            outbox
        });
        outbox.clone()
    }

    /// Sends an envelope as soon as there is a connection.
    pub(crate) fn send(self: &Rc<Lines>, to: NodeId, envelope: &Envelope) {
        let outbox = self.outbox(to);
        outbox.frames.borrow_mut().push(envelope);
        outbox.work.raise();
    }

    /// Sends a note if there is a connection. Else the note is lost, but the node is dialled.
    pub(crate) fn send_note(self: &Rc<Lines>, to: NodeId, note: &Note) {
        let outbox = self.outbox(to);
        if outbox.is_up.get() {
            outbox.frames.borrow_mut().push_note(note);
        }
        outbox.is_wanted.set(true);
        outbox.work.raise();
    }

    /// Whether there is a connection to a node, over which it sends pulses.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.outboxes.borrow().get(&node).is_some_and(|outbox| outbox.is_up.get())
    }

    /// The state of a node's disk, as of its last pulse.
    pub(crate) fn disk(&self, node: NodeId) -> Disk {
        self.outboxes.borrow().get(&node).map_or(Disk::Well, |outbox| outbox.disk.get())
    }

    /// Whether a node says that it cannot open new connections to this one.
    pub(crate) fn is_blocked(&self, node: NodeId) -> bool {
        self.outboxes.borrow().get(&node).is_some_and(|outbox| outbox.is_blocked.get())
    }

    /// Whether a node could lead, as of its last pulse.
    pub(crate) fn is_fit(&self, node: NodeId) -> bool {
        self.is_up(node) && self.disk(node) == Disk::Well && self.outboxes.borrow().get(&node).is_some_and(|it| !it.declines.get())
    }

    /// How long a node's core has paused of late, if there is a connection to it.
    pub(crate) fn paused(&self, node: NodeId) -> Option<Duration> {
        self.outboxes.borrow().get(&node).filter(|it| it.is_up.get()).map(|it| Duration::from_millis(it.paused_ms.get().into()))
    }

    /// Whether any connected replica serves reads.
    pub(crate) fn has_readers(&self) -> bool {
        self.outboxes.borrow().values().any(|outbox| outbox.is_up.get() && outbox.is_read.get())
    }

    async fn keep_up(self: Rc<Lines>, to: NodeId, outbox: Rc<Outbox>) {
        let (io, has_work) = (&self.io, || outbox.work.until(|| !outbox.frames.borrow().is_empty()));
        loop {
            outbox.work.until(|| outbox.is_wanted.get() || !outbox.frames.borrow().is_empty()).await;
            if let Ok(mut line) = self.nodes.open(to, &Purpose::Letters).await {
                self.is_renewed.set(true);
                let socket = line.socket.clone();
                let sending = async {
                    let next = || outbox.frames.borrow_mut().take();
                    has_work().await;
                    while io.send(&socket, next()).await.is_ok() {
                        has_work().await;
                    }
                };
                let listening = async {
                    while let Some(&[_, disk, is_blocked, declines, low, high, is_read, ..]) = line.receive().await {
                        outbox.is_up.set(true);
                        outbox.disk.set(Disk::of_byte(disk));
                        outbox.is_blocked.set(is_blocked == 1);
                        outbox.declines.set(declines == 1);
                        outbox.is_read.set(is_read != 0);
                        outbox.paused_ms.set(u16::from_le_bytes([low, high]));
                    }
                };
                race(sending, listening).await;
            }
            outbox.is_up.set(false);
            outbox.disk.take();
            outbox.is_blocked.set(false);
            outbox.is_wanted.set(false);
            outbox.frames.take();
            io.sleep(RETRY).await;
        }
    }
}

/// Sends pulses back over an incoming connection, until it ends. A change of the disk's state is sent at once.
pub(crate) async fn keep_pulsing(replica: Rc<Replica>, to: NodeId, socket: Socket) {
    let mut last = Vec::new();
    while !replica.io.has_ended(&socket) {
        let (disk, is_read, mut pulse) = (replica.disk(), replica.is_read(), Vec::new());
        let is_blocked = replica.setup.host.blocked_leader() == Some(to);
        let is_clock_off = replica.setup.host.clock_trouble().is_some();
        let steadiness = replica.setup.host.steadiness();
        let is_stuck = replica.stuck_at.get() == Some(replica.commit()) && replica.leader() == Some(to);
        let declines = is_clock_off || steadiness.is_on_probation || replica.needs_copy() || is_stuck;
        let [low, high] = u16::try_from(steadiness.paused.as_millis()).unwrap_or(u16::MAX).to_le_bytes();
        put_frame(&mut pulse, |out| out.extend([READS_NOTES, disk as u8, is_blocked.into(), declines.into(), low, high, is_read.into()]));
        let is_due = std::mem::replace(&mut last, pulse.clone()) != pulse;
        if is_due && replica.io.send(&socket, pulse).await.is_err() {
            return;
        }
        race(replica.io.tick(PULSE_EVERY), replica.changed.until(|| replica.disk() != disk || replica.is_read() != is_read)).await;
    }
}
