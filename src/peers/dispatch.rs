//! One core's part in the databases of its cluster: it takes connections, streams and mail to where they belong.

use super::bridge::DatabasesBridge;
use super::dial::{LinkWish, Network, TrafficClass};
use super::inbox::{Delivery, ReplicaInbox};
use super::nodes::Nodes;
use super::notice::{Notice, Order};
use super::stream::Stream;
use super::switch::Switch;
use super::watcher::LeaderWatcher;
use crate::nodes::CLIENT_SIDE;
use ringkv_base::limits::HELLO_MS_MAX;
use ringkv_base::metrics::{Meaning, Report, counter, gauge};
use ringkv_cluster::groups::{FIRST, GroupId, is_group};
use ringkv_engine::EngineError;
use ringkv_io::executor::signal::{Signal, all};
use ringkv_io::{Boxed, Class, Io, Socket};
use ringkv_wire::relay::{Purpose, Status};
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::{Rc, Weak};
use std::sync::{Arc, mpsc};
use std::time::Duration;

static LINKS: Meaning = gauge("stream_links", "Connections to and from other nodes that carry the streams of the databases.");
static STREAMS: Meaning = gauge("streams", "Ends of streams to replicas of the databases.");
static MALFORMED: Meaning = counter("stream_frames_malformed_total", "Links of the databases closed because what came was no message.");

/// A replica drops its tasks when it gives up the lead. Its next life is then asked for the snapshot.
pub(crate) const SNAPSHOT_TRIES: usize = 3;
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// Marks the stream of an `own_link`.
const NO_GROUP: GroupId = GroupId::MAX;

type OnVisitor = Box<dyn Fn(u64, Stream)>;

pub struct Peers {
    pub(crate) switch: Rc<Switch>,
    pub bridge: Arc<DatabasesBridge>,
    /// That of the first group, which has the others.
    pub watcher: Rc<LeaderWatcher>,
    /// Those of this core's replicas.
    inboxes: RefCell<BTreeMap<GroupId, Rc<ReplicaInbox>>>,
    /// Raised when there is a new inbox. The supervisor then starts its replica.
    pub opened: Signal,
    /// Takes the other end of an `own_link`.
    pub on_own_link: OnceCell<Box<dyn Fn(Socket)>>,
    /// Takes the other end of `Nodes::visit`, with the node that it comes from.
    pub on_visitor: OnceCell<OnVisitor>,
}

impl Peers {
    /// `post` sends mail to another of the node's `cores`, in order and without loss.
    pub fn new(io: &Io, network: Rc<dyn Network>, bridge: Arc<DatabasesBridge>, cores: u16, post: Box<dyn Fn(u16, Notice)>) -> Rc<Peers> {
        Rc::new_cyclic(|weak: &Weak<Peers>| {
            let weak = weak.clone();
            let accept = move |group, from, socket| {
                let Some(peers) = weak.upgrade() else { return };
                match peers.on_own_link.get().filter(|_| group == NO_GROUP && from == peers.switch.network.me()) {
                    Some(serve) => serve(socket),
                    None => peers.accept(group, from, Stream::new(&peers.switch.io, socket)),
                }
            };
            let switch = Rc::new(Switch::new(io, network, cores, post, Box::new(accept)));
            drop(io.spawn(Class::Control, switch.clone().keep_watching()));
            let watcher = LeaderWatcher::first(Nodes { switch: switch.clone(), group: FIRST }, &bridge);
            Peers {
                switch,
                bridge,
                watcher,
                inboxes: RefCell::default(),
                opened: Signal::new(),
                on_own_link: OnceCell::new(),
                on_visitor: OnceCell::new(),
            }
        })
    }

    /// The core that runs a group on this node.
    pub fn core_of(&self, group: GroupId) -> u16 {
        self.switch.core_of(group)
    }

    /// A connection by mail to a core of this node, for a link of the quorum protocol.
    pub fn own_link(&self, core: u16) -> Socket {
        self.switch.open_socket(None, (NO_GROUP, core), false)
    }

    /// This core has a replica of the group from now on.
    pub fn open(&self, group: GroupId) -> Rc<ReplicaInbox> {
        assert_eq!(self.core_of(group), self.switch.core(), "group {group} belongs to another core");
        let new = || {
            self.bridge.set_replica(group, true);
            self.opened.raise();
            Rc::default()
        };
        self.inboxes.borrow_mut().entry(group).or_insert_with(new).clone()
    }

    /// The replica is gone, with its folder.
    pub fn forget(&self, group: GroupId) {
        self.bridge.set_replica(group, false);
        self.inboxes.borrow_mut().remove(&group);
    }

    pub fn inboxes(&self) -> BTreeMap<GroupId, Rc<ReplicaInbox>> {
        self.inboxes.borrow().clone()
    }

    /// The first stream for a group starts the replica on a node that is to have one.
    fn accept(&self, group: GroupId, from: u64, mut line: Stream) {
        if let Some(serve) = self.on_visitor.get().filter(|_| group == CLIENT_SIDE) {
            return serve(from, line);
        }
        if !is_group(group) || self.watcher.has_ended(group) {
            return;
        }
        let (network, io) = (&self.switch.network, self.switch.io.clone());
        let is_holder = || network.placement(group).is_some_and(|placement| placement.holders().contains(&network.me()));
        if self.inboxes.borrow().contains_key(&group) || is_holder() {
            return self.open(group).deliver(Delivery::Stream { from, line });
        }
        // A group is founded only when all nodes have said what they have of it.
        let epoch = network.placement(group).map_or(0, |placement| placement.epoch);
        drop(self.switch.io.spawn(Class::Foreground, async move {
            let purpose = Purpose::read(io.within(Duration::from_millis(HELLO_MS_MAX), line.receive()).await??);
            (purpose == Ok(Purpose::Status)).then_some(())?;
            line.send(|out| Status { epoch, ..Status::default() }.put(out)).await
        }));
    }

    /// Takes a connection from a node that has shown the cluster's key.
    pub fn take_connection(&self, from: u64, LinkWish { core, traffic }: LinkWish, socket: Socket, rest: Vec<u8>) {
        let core = core % self.switch.cores;
        if core == self.switch.core() {
            return self.serve(from, traffic, socket, rest);
        }
        let switch = self.switch.clone();
        drop(self.switch.io.spawn(Class::Control, async move {
            if let Ok((parcel, unread)) = switch.io.detach(socket).await {
                (switch.post)(core, Notice::Connection { from, traffic, parcel, rest: [rest, unread].concat() });
            }
        }));
    }

    fn serve(&self, from: u64, traffic: TrafficClass, socket: Socket, rest: Vec<u8>) {
        drop(self.switch.io.spawn(Class::Control, self.switch.clone().serve(from, traffic, socket, rest)));
    }

    /// Takes mail from another core.
    pub fn hear(self: &Rc<Peers>, core: u16, notice: Notice) {
        match notice {
            Notice::Packets(packets) => packets.into_iter().for_each(|packet| self.switch.take(core, packet)),
            Notice::Connection { from, traffic, parcel, rest } => {
                let peers = self.clone();
                drop(self.switch.io.spawn(Class::Control, async move {
                    if let Ok(socket) = peers.switch.io.attach(parcel).await {
                        peers.serve(from, traffic, socket, rest);
                    }
                }));
            }
            Notice::Order(group, order) => self.order(group, order),
            Notice::Watch(group) => self.watcher.get(group).begin_watching(),
            Notice::Changed(group) => self.watcher.get(group).refresh(),
        }
    }

    /// Sends what this turn has left.
    #[inline]
    pub fn flush(&self) {
        self.switch.flush();
    }

    /// Passes an order to this node's replica of a group, if it has one.
    pub fn order(&self, group: GroupId, order: Order) {
        if self.core_of(group) != self.switch.core() {
            (self.switch.post)(self.core_of(group), Notice::Order(group, order));
        } else if let Some(inbox) = self.inboxes.borrow().get(&group) {
            inbox.deliver(Delivery::Order(order));
        }
    }

    /// Adds all replicas of the node to the snapshot in `to`.
    ///
    /// # Errors
    /// Of the disk; `Stopped` if a replica has stopped, or restarts again and again.
    pub fn snapshot<'a>(&'a self, to: &'a Path) -> Boxed<'a, Result<(), EngineError>> {
        let each = self.bridge.replicas().into_iter().map(|group| self.snapshot_of(group, to)).collect();
        Box::pin(async { all(each).await.into_iter().collect() })
    }

    async fn snapshot_of(&self, group: GroupId, to: &Path) -> Result<(), EngineError> {
        for _ in 0..SNAPSHOT_TRIES {
            let (done, outcome) = mpsc::channel();
            self.order(group, Order::Snapshot { to: to.to_owned(), done });
            loop {
                match outcome.try_recv() {
                    Ok(outcome) => return outcome,
                    Err(mpsc::TryRecvError::Empty) => self.switch.io.sleep(LOOK_EVERY).await,
                    Err(mpsc::TryRecvError::Disconnected) => break,
                }
            }
        }
        Err(EngineError::Stopped("this node's databases are not open".into()))
    }

    pub fn report(&self, report: &mut Report) {
        let (links, streams) = self.switch.counts();
        report.count(&LINKS, &[], links as u64);
        report.count(&STREAMS, &[], streams as u64);
        report.count(&MALFORMED, &[], self.switch.malformed.get());
    }
}
