//! Links to the cores of other nodes: opened when somebody has something to say, all of a turn's messages in one send.
//!
//! A link carries this core's questions and their answers; what the other core asks comes over a link of its own (`replicate`). Its first
//! three frames show both sides that the other has the cluster's key (`wire::peer_hello`). A link that breaks, or cannot be had, is told
//! to every request that waits for its node. It is tried again after a pause, and until it is up no request waits for it. A link that
//! stays silent is looked into, and replaced if it is stuck (`cluster::pulse`). What waits to be sent is bounded: beyond the bound the
//! node counts as gone for the message.

use super::cluster::Cluster;
use super::links::{At, Link, LinkState, Unreachable};
use super::requests::NOBODY;
use crate::common::bridge::Caller;
use crate::common::dial::{Attempt, call};
use ringkv_base::limits::{LINK_ATTEMPT_MS, LINK_BYTES_MAX, LINK_CONNECT_MS_MAX, LINK_RETRY_MS, LINK_RETRY_MS_MAX};
use ringkv_cluster::coordinator::Planted;
use ringkv_cluster::pulse::{Beat, CONNECTED_WITHIN, LOOK_EVERY, Pulse};
use ringkv_io::signal::{Signal, race};
use ringkv_io::{Class, Socket, within};
use ringkv_wire::frame::FrameReader;
use ringkv_wire::peer::{AnyMessage, Head, Message, decode_any, encode, encode_move, encode_repair};
use ringkv_wire::peer_moves::MoveMessage;
use ringkv_wire::peer_repair::RepairMessage;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

impl Cluster {
    /// The link to a core, which begins to connect where it does not already.
    pub(crate) fn link(self: &Rc<Cluster>, at: At) -> Result<Rc<Link>, Unreachable> {
        let link = self.links.get(at).ok_or(Unreachable)?;
        match link.state.get() {
            LinkState::Down => return Err(Unreachable),
            LinkState::Idle => {
                self.links.set_state(&link, LinkState::Connecting);
                let (cluster, dialled) = (self.clone(), link.clone());
                drop(self.io.spawn(Class::Replication, async move { keep_up(cluster, dialled).await }));
            }
            LinkState::Connecting | LinkState::Up => {}
        }
        if link.bytes() > LINK_BYTES_MAX { Err(Unreachable) } else { Ok(link) }
    }

    /// Writes a message to a link; it leaves at the end of the turn.
    pub(crate) fn say(&self, link: &Rc<Link>, id: u64, head: Head, message: &Message<'_>) {
        encode(&mut link.out.borrow_mut(), id, head, message);
        self.links.mark_dirty(link);
    }

    /// The same for a message of repair.
    pub(crate) fn say_repair(&self, link: &Rc<Link>, id: u64, head: Head, message: &RepairMessage) {
        encode_repair(&mut link.out.borrow_mut(), id, head, message);
        self.links.mark_dirty(link);
    }

    /// The same for a message of moves.
    pub(crate) fn say_move(&self, link: &Rc<Link>, id: u64, head: Head, message: &MoveMessage) {
        encode_move(&mut link.out.borrow_mut(), id, head, message);
        self.links.mark_dirty(link);
    }

    /// Says something about a peer, once in a while.
    pub(crate) fn notice(&self, about: u64, what: &'static str, sentence: impl FnOnce() -> String) {
        if self.notices.is_due(self.io.now(), about, what) {
            self.node.warn(&sentence());
        }
    }
}

/// Asks links that bring nothing, and looks into those that stay silent, as long as the shard lives.
pub(crate) async fn watch(cluster: Rc<Cluster>) {
    while !cluster.is_closing() && !cluster.io.is_shutting_down() {
        cluster.io.sleep(LOOK_EVERY).await;
        for (link, beat) in cluster.links.look() {
            match beat {
                // Every version answers this at once, from memory. The deadline says that an answer is wanted.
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

/// Whether a silent link is to be replaced: its path is lost, or its node answers over a new connection and still not over this one. A node
/// that is only slow answers over neither.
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

/// Dials again and again while the shard lives and the node has such a core and an address.
async fn keep_up(cluster: Rc<Cluster>, link: Rc<Link>) {
    let mut pause_ms = LINK_RETRY_MS;
    while !cluster.is_closing() && !cluster.io.is_shutting_down() && cluster.has_place(link.at) {
        let was_up = dial(&cluster, &link).await;
        pause_ms = if was_up { LINK_RETRY_MS } else { (pause_ms * 2).min(LINK_RETRY_MS_MAX) };
        race(cluster.io.sleep(Duration::from_millis(pause_ms)), link.redial.wait()).await;
    }
    cluster.links.set_state(&link, LinkState::Idle);
}

/// A link's life from the dial to its end; whether it was up.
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

/// Attempts to open one link, beside each other; the first that ends counts.
#[derive(Default)]
struct Attempts {
    first: Cell<Option<Attempt>>,
    is_over: Cell<bool>,
    ended: Signal,
}

/// Connects and says hello, with another attempt beside those that take long. None: nobody answered in time.
async fn greet_soon(cluster: &Rc<Cluster>, at: At) -> Option<Attempt> {
    let until = cluster.io.now().plus(Duration::from_millis(LINK_CONNECT_MS_MAX));
    let attempts = Rc::new(Attempts::default());
    while !attempts.is_over.get() && cluster.io.now() < until {
        let (too, ours) = (cluster.clone(), attempts.clone());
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
        let (cluster, vnodes, epoch) = (topology.cluster(), topology.vnodes(), topology.epoch());
        Caller { me: self.me, boot: self.boot, key: self.key.clone(), cluster, vnodes, epoch }
    }
}

async fn greet(cluster: &Rc<Cluster>, at: At) -> Attempt {
    let address = cluster.address_of(at.node).ok_or_else(|| Some("its address is no IP address and port".to_owned()))?;
    call(&cluster.io, &cluster.caller(), address, (at.node, at.core)).await
}

/// Takes answers in until the link ends.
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

/// False: the stream cannot be trusted any more.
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
