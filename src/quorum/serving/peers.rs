//! Outgoing links to the cores of other nodes. A link is opened on first use, and sends all messages of a turn at once.
//!
//! A link carries this core's requests and their answers. The other core's requests come over a link of its own (`replicate`). In the first
//! three frames both sides prove that they have the cluster key (`ringkv_wire::peer_hello`). A link within a node goes by mail.
//!
//! When a link breaks or cannot be opened, every request that waits on it is told. The link is retried after a pause, and no request waits
//! for it meanwhile. A link that stays silent is checked, and replaced if it is stuck (`ringkv_peers::dialler`). The send buffer is
//! bounded: while it is full, the node counts as unreachable.

use crate::cluster::Cluster;
use crate::serving::requests::NOBODY;
use ringkv_base::limits::PEER_FRAME_BYTES_MAX;
use ringkv_cluster::coordinator::Planted;
use ringkv_cluster::liveness::pulse::{Beat, LOOK_EVERY, QUORUM, stretch};
use ringkv_io::{Chunk, Class, Io, SocketAddr};
use ringkv_peers::dial::{Attempt, Called, Caller, call};
use ringkv_peers::dialler::{self, Dialler};
use ringkv_peers::links::{At, Link, LinkState, Links, Unreachable};
use ringkv_runtime::flow::account::Stage;
use ringkv_wire::frame::{Frame, FrameReader};
use ringkv_wire::peer::{AnyMessage, Head, Message, decode_any, encode, encode_move, encode_repair};
use ringkv_wire::peer_moves::MoveMessage;
use ringkv_wire::peer_repair::RepairMessage;
use std::rc::Rc;

/// The account learns of the links' queues in such steps.
const QUEUED_STEP_BYTES: usize = 64 * 1024;

impl Cluster {
    /// The link to a core. An idle link begins to connect.
    pub(crate) fn link(self: &Rc<Cluster>, at: At) -> Result<Rc<Link>, Unreachable> {
        let link = self.links.get(at).ok_or(Unreachable)?;
        match link.state.get() {
            LinkState::Down => return Err(Unreachable),
            LinkState::Idle => dialler::connect(self, &link, Class::Read),
            LinkState::Connecting | LinkState::Up => {}
        }
        if link.backlog_bytes() > self.admit.link_bytes_max() { Err(Unreachable) } else { Ok(link) }
    }

    /// Writes a message to a link; it leaves at the end of the turn.
    pub fn say(&self, link: &Rc<Link>, id: u64, head: Head, message: &Message<'_>) {
        link.write(|out| encode(out, id, head, message));
        self.links.mark_dirty(link);
    }

    /// The same for a repair message.
    pub(crate) fn say_repair(&self, link: &Rc<Link>, id: u64, head: Head, message: &RepairMessage) {
        link.write(|out| encode_repair(out, id, head, message));
        self.links.mark_dirty(link);
    }

    /// The same for a message about moving vnodes.
    pub(crate) fn say_move(&self, link: &Rc<Link>, id: u64, head: Head, message: &MoveMessage) {
        link.write(|out| encode_move(out, id, head, message));
        self.links.mark_dirty(link);
    }

    /// Logs a warning about a peer, unless it was logged recently.
    pub(crate) fn notice(&self, about: u64, what: &'static str, sentence: impl FnOnce() -> String) {
        if self.notices.is_due(self.io.now(), about, what) {
            self.node.warn(&sentence());
        }
    }
}

/// Pings quiet links, checks those that stay silent, and pays for their queues (O1). Runs until the shard stops.
pub(crate) async fn watch(cluster: Rc<Cluster>) {
    let queued = cluster.admit.account.charge(Stage::Message, 0);
    while !cluster.is_closing() && !cluster.io.is_shutting_down() {
        cluster.io.tick(LOOK_EVERY).await;
        queued.resize(cluster.links.bytes() / QUEUED_STEP_BYTES * QUEUED_STEP_BYTES);
        for (link, beat) in cluster.links.look(QUORUM, stretch(cluster.topology().nodes().len())) {
            match beat {
                // Every version of ringkv answers this at once, from memory. A deadline above zero says that an answer is wanted.
                Beat::Ask => {
                    let head = Head { deadline_ms: 1, ..cluster.head(cluster.io.now(), None) };
                    encode(&mut link.out.borrow_mut(), NOBODY, head, &Message::AskClock);
                    cluster.links.mark_dirty(&link);
                }
                Beat::Silent if link.at.node == cluster.me && cluster.peers.is_some() => {}
                Beat::Silent if !Planted::SilentLinkKept.is_in(cluster.planted) => dialler::check(&cluster, link),
                Beat::Silent | Beat::Well => {}
            }
        }
    }
}

impl Cluster {
    pub(crate) fn caller(&self) -> Caller {
        let topology = self.topology();
        let cluster = topology.cluster();
        let vnodes = topology.vnodes();
        let (epoch, version) = (topology.epoch(), topology.version());
        Caller { me: self.me, boot: self.boot, key: self.key.clone(), cluster, vnodes, epoch, version, standing: self.standing.clone() }
    }
}

fn on_link_frame(cluster: &Rc<Cluster>, link: &Rc<Link>, frame: &Frame<'_>) -> Option<()> {
    match decode_any(frame).ok()? {
        (head, AnyMessage::Plain(message)) => cluster.requests.on_answer(cluster, link, frame.id, head, &message),
        (head, AnyMessage::Move(message)) => cluster.requests.on_move_answer(cluster, link, frame.id, head, message),
        (head, AnyMessage::Repair(message)) => cluster.requests.on_repair_answer(frame.id, head, message),
    }
    Some(())
}

impl Dialler for Cluster {
    fn io(&self) -> &Io {
        &self.io
    }

    fn links(&self) -> &Links {
        &self.links
    }

    fn address(&self, node: u64) -> Option<SocketAddr> {
        self.ring.address_of(node)
    }

    fn wants(&self, at: At) -> bool {
        !self.is_closing() && self.ring.has_place(at)
    }

    async fn greet(&self, at: At) -> Attempt {
        if let Some(peers) = self.peers.as_ref().filter(|_| at.node == self.me) {
            return (at.core < self.node.cores).then(|| Called { socket: peers.own_link(at.core), rest: Vec::new() }).ok_or(None);
        }
        let address = self.ring.address_of(at.node).ok_or_else(|| Some("its address is no IP address and port".to_owned()))?;
        call(&self.io, &self.caller(), address, (at.node, at.core), None).await
    }

    fn on_up(self: &Rc<Cluster>, link: &Rc<Link>) {
        if let Some(registry) = self.registry.as_ref().filter(|_| link.at.node != self.me) {
            registry.set_accepted_clock(self.io.read_clock(), self.io.wall_ms());
        }
        self.repair.is_back(link.at.node);
        self.catch_up_around(link.at.node);
    }

    fn reader(self: &Rc<Cluster>, link: &Rc<Link>) -> impl FnMut(Chunk) -> Option<()> {
        let mut reader = FrameReader::new(PEER_FRAME_BYTES_MAX);
        move |chunk| {
            reader.feed(&chunk).try_for_each(|frame| on_link_frame(self, link, &frame.ok()?))?;
            reader.release();
            Some(())
        }
    }

    fn on_malformed(&self, node: u64) {
        self.stats.malformed();
        self.notice(node, "malformed", || format!("the link to node {node} is closed: what came over it is no message"));
    }

    fn on_down(self: &Rc<Cluster>, link: &Rc<Link>, refusal: Option<String>) {
        if let Some(why) = refusal {
            self.notice(link.at.node, "refused", || format!("no link to node {}: {why}", link.at.node));
        }
        self.detector.borrow_mut().reset(link.at.node);
        if self.ring.borrow_topology().is_founded() {
            self.repair.plan.borrow_mut().is_missed(link.at.node);
        }
        self.requests.on_broken_link(self, link);
    }
}
