//! Outgoing links to the cores of other nodes. A link is opened on first use, and sends all messages of a turn at once.
//!
//! A link carries this core's requests and their answers. The other core's requests come over a link of its own (`replicate`). In the first
//! three frames both sides prove that they have the cluster key (`ringkv_wire::peer_hello`).
//!
//! When a link breaks or cannot be opened, every request that waits on it is told. The link is retried after a pause, and no request waits
//! for it meanwhile. A link that stays silent is checked, and replaced if it is stuck (`ringkv_cluster::pulse`). The send buffer is
//! bounded: while it is full, the node counts as unreachable.

use super::cluster::Cluster;
use super::requests::NOBODY;
use ringkv_base::limits::{LINK_ATTEMPT_MS, LINK_BYTES_MAX, LINK_CONNECT_MS_MAX, LINK_RETRY_MS, LINK_RETRY_MS_MAX};
use ringkv_cluster::coordinator::Planted;
use ringkv_cluster::pulse::{Beat, CONNECTED_WITHIN, LOOK_EVERY, Pulse};
use ringkv_io::signal::{Signal, race};
use ringkv_io::{Class, Socket, within};
use ringkv_peers::bridge::Caller;
use ringkv_peers::dial::{Attempt, call};
use ringkv_peers::links::{At, Link, LinkState, Unreachable};
use ringkv_wire::frame::FrameReader;
use ringkv_wire::peer::{AnyMessage, Head, Message, decode_any, encode, encode_move, encode_repair};
use ringkv_wire::peer_moves::MoveMessage;
use ringkv_wire::peer_repair::RepairMessage;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

impl Cluster {
    /// The link to a core. An idle link begins to connect.
    pub(crate) fn link(self: &Rc<Cluster>, at: At) -> Result<Rc<Link>, Unreachable> {
        let link = self.links.get(at).ok_or(Unreachable)?;
        match link.state.get() {
            LinkState::Down => return Err(Unreachable),
            LinkState::Idle => {
                self.links.set_state(&link, LinkState::Connecting);
                let cluster = self.clone();
                let dialled = link.clone();
                drop(self.io.spawn(Class::Replication, async move { keep_up(cluster, dialled).await }));
            }
            LinkState::Connecting | LinkState::Up => {}
        }
        if link.bytes() > LINK_BYTES_MAX { Err(Unreachable) } else { Ok(link) }
    }

    /// Writes a message to a link; it leaves at the end of the turn.
    pub fn say(&self, link: &Rc<Link>, id: u64, head: Head, message: &Message<'_>) {
        encode(&mut link.out.borrow_mut(), id, head, message);
        self.links.mark_dirty(link);
    }

    /// The same for a repair message.
    pub(crate) fn say_repair(&self, link: &Rc<Link>, id: u64, head: Head, message: &RepairMessage) {
        encode_repair(&mut link.out.borrow_mut(), id, head, message);
        self.links.mark_dirty(link);
    }

    /// The same for a message about moving vnodes.
    pub(crate) fn say_move(&self, link: &Rc<Link>, id: u64, head: Head, message: &MoveMessage) {
        encode_move(&mut link.out.borrow_mut(), id, head, message);
        self.links.mark_dirty(link);
    }

    /// Logs a warning about a peer, unless it was logged recently.
    pub(crate) fn notice(&self, about: u64, what: &'static str, sentence: impl FnOnce() -> String) {
        if self.notices.is_due(self.io.now(), about, what) {
            self.node.warn(&sentence());
        }
    }
}

/// Pings quiet links, and checks those that stay silent. Runs until the shard stops.
pub(crate) async fn watch(cluster: Rc<Cluster>) {
    while !cluster.is_closing() && !cluster.io.is_shutting_down() {
        cluster.io.tick(LOOK_EVERY).await;
        for (link, beat) in cluster.links.look() {
            match beat {
                // Every version of ringkv answers this at once, from memory. A deadline above zero says that an answer is wanted.
                Beat::Ask => {
                    let head = Head { deadline_ms: 1, ..cluster.head(cluster.io.now(), None) };
                    cluster.say(&link, NOBODY, head, &Message::AskClock);
                }
                Beat::Silent if cluster.planted != Some(Planted::SilentLinkKept) && !link.doubted.replace(true) => {
                    let cluster = cluster.clone();
                    drop(cluster.clone().io.spawn(Class::Foreground, async move {
                        if is_stuck(&cluster, &link).await {
                            link.close();
                        }
                        link.doubted.set(false);
                    }));
                }
                Beat::Silent | Beat::Well => {}
            }
        }
    }
}

/// Whether a silent link must be replaced: the network path is lost, or the node answers on a new connection but still not on this one. A
/// node that is only slow answers on neither, and keeps its link.
async fn is_stuck(cluster: &Rc<Cluster>, link: &Rc<Link>) -> bool {
    let (life, Some(address)) = (link.life.get(), cluster.address_of(link.at.node)) else { return true };
    let until = cluster.io.now().plus(CONNECTED_WITHIN);
    if let Some(Ok(socket)) = within(&cluster.io, until, cluster.io.connect(address)).await {
        cluster.io.close(&socket);
        match greet_soon(cluster, link.at).await {
            Some(Ok((socket, ..))) => cluster.io.close(&socket),
            Some(Err(_)) => {}
            None => return false,
        }
    }
    link.life.get() == life && link.feel(|pulse| pulse.is_silent())
}

/// Keeps a link connected, as long as the shard runs and the node has that core and an address.
async fn keep_up(cluster: Rc<Cluster>, link: Rc<Link>) {
    let mut pause_ms = LINK_RETRY_MS;
    while !cluster.is_closing() && !cluster.io.is_shutting_down() && cluster.has_place(link.at) {
        let was_up = dial(&cluster, &link).await;
        pause_ms = if was_up { LINK_RETRY_MS } else { (pause_ms * 2).min(LINK_RETRY_MS_MAX) };
        race(cluster.io.sleep(Duration::from_millis(pause_ms)), link.redial.wait()).await;
    }
    cluster.links.set_state(&link, LinkState::Idle);
}

/// Connects a link and reads from it until it breaks. Returns whether the connection was made.
async fn dial(cluster: &Rc<Cluster>, link: &Rc<Link>) -> bool {
    let mut was_up = false;
    match greet_soon(cluster, link.at).await {
        Some(Ok((socket, reader, rest))) => {
            link.life.set(link.life.get() + 1);
            *link.socket.borrow_mut() = Some((cluster.io.clone(), socket.clone()));
            link.pulse.set(Pulse::default());
            cluster.links.set_state(link, LinkState::Up);
            was_up = true;
            cluster.repair.is_back(link.at.node);
            cluster.catch_up_around(link.at.node);
            link.flush();
            listen(cluster, link, &socket, reader, rest).await;
            cluster.io.close(&socket);
        }
        Some(Err(Some(why))) => cluster.notice(link.at.node, "refused", || format!("no link to node {}: {why}", link.at.node)),
        Some(Err(None)) | None => {}
    }
    link.life.set(link.life.get() + 1);
    *link.socket.borrow_mut() = None;
    link.sending.set(0);
    *link.out.borrow_mut() = Vec::new();
    cluster.links.set_state(link, LinkState::Down);
    cluster.detector.borrow_mut().reset(link.at.node);
    cluster.requests.on_broken_link(cluster, link);
    was_up
}

/// Concurrent attempts to open one link. The first one to finish counts.
#[derive(Default)]
struct Attempts {
    first: Cell<Option<Attempt>>,
    is_over: Cell<bool>,
    ended: Signal,
}

/// Connects and sends the hello. While attempts take long, starts further ones beside them. Returns `None` if none finishes in time.
async fn greet_soon(cluster: &Rc<Cluster>, at: At) -> Option<Attempt> {
    let until = cluster.io.now().plus(Duration::from_millis(LINK_CONNECT_MS_MAX));
    let attempts = Rc::new(Attempts::default());
    while !attempts.is_over.get() && cluster.io.now() < until {
        let too = cluster.clone();
        let ours = attempts.clone();
        drop(cluster.io.spawn(Class::Replication, async move {
            match within(&too.io, until, greet(&too, at)).await {
                Some(greeting) if !ours.is_over.replace(true) => {
                    ours.first.set(Some(greeting));
                    ours.ended.raise();
                }
                Some(Ok((socket, ..))) => too.io.close(&socket),
                Some(Err(_)) | None => {}
            }
        }));
        race(attempts.ended.wait(), cluster.io.sleep(Duration::from_millis(LINK_ATTEMPT_MS))).await;
    }
    attempts.is_over.set(true);
    attempts.first.take()
}

impl Cluster {
    pub(crate) fn caller(&self) -> Caller {
        let topology = self.topology();
        let cluster = topology.cluster();
        let vnodes = topology.vnodes();
        let epoch = topology.epoch();
        Caller { me: self.me, boot: self.boot, key: self.key.clone(), cluster, vnodes, epoch }
    }
}

async fn greet(cluster: &Rc<Cluster>, at: At) -> Attempt {
    let address = cluster.address_of(at.node).ok_or_else(|| Some("its address is no IP address and port".to_owned()))?;
    call(&cluster.io, &cluster.caller(), address, (at.node, at.core)).await
}

/// Reads answers until the link ends.
async fn listen(cluster: &Rc<Cluster>, link: &Rc<Link>, socket: &Socket, mut reader: FrameReader, rest: Vec<u8>) {
    if !take_in(cluster, link, &mut reader, &rest) {
        return;
    }
    loop {
        match cluster.io.receive_chunk(socket).await {
            Ok(Some(chunk)) if take_in(cluster, link, &mut reader, &chunk) => reader.release(),
            _ => return,
        }
    }
}

/// Handles the answers in a chunk. Returns false if one is malformed, and the link must be closed.
fn take_in(cluster: &Rc<Cluster>, link: &Rc<Link>, reader: &mut FrameReader, chunk: &[u8]) -> bool {
    link.feel(Pulse::heard);
    for frame in reader.feed(chunk) {
        let Ok(frame) = frame else { return malformed(cluster, link) };
        match decode_any(&frame) {
            Ok((head, AnyMessage::Plain(message))) => cluster.requests.on_answer(cluster, link, frame.id, head, &message),
            Ok((head, AnyMessage::Move(message))) => cluster.requests.on_move_answer(cluster, link, frame.id, head, message),
            Ok((head, AnyMessage::Repair(message))) => cluster.requests.on_repair_answer(frame.id, head, message),
            Err(_) => return malformed(cluster, link),
        }
    }
    true
}

fn malformed(cluster: &Rc<Cluster>, link: &Rc<Link>) -> bool {
    cluster.stats.malformed();
    cluster.notice(link.at.node, "malformed", || format!("the link to node {} is closed: what came over it is no message", link.at.node));
    false
}
