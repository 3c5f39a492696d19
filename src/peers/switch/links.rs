//! The links that carry streams: one from this core to each node for each kind of `TrafficClass`, while it is used.
//!
//! Streams have no keepalive of their own. If their link falls silent, the *watched* ones end: those of Raft, of status, and between
//! leaders. The streams of clients stay until the link itself ends, so clients outlast a short freeze.

use super::reader::{Arrival, LinkReader};
use super::twins::TAKES_STREAMS;
use super::{Carrying, Switch};
use crate::dial::{Attempt, LinkWish, TrafficClass, Unreached};
use crate::dialler::{self, Dialler};
use crate::links::{At, Link, LinkState, Links};
use crate::nodes::CLIENT_SIDE;
use crate::stream::Stream;
use ringkv_base::drill;
use ringkv_base::limits::{LINK_CONNECT_MS_MAX, LINKS_MAX};
use ringkv_base::time::Mono;
use ringkv_cluster::groups::{FIRST, GroupId};
use ringkv_cluster::liveness::pulse::{Beat, LOOK_EVERY, Patience, stretch};
use ringkv_io::{Chunk, Class, Io, Socket, SocketAddr};
use ringkv_wire::peer_stream::StreamMessage;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

const CONNECT_MAX: Duration = Duration::from_millis(LINK_CONNECT_MS_MAX);
/// A link without streams ends this long after it was last asked for.
const WANTED: Duration = Duration::from_secs(5);
/// The side that was dialled asks so many looks later, so that only one side does, unless it has streams of its own on the link.
const INCOMING_LOOKS: u32 = 3;
/// It gives up a link that has been silent for ten minutes.
const ABANDONED_LOOKS: u32 = 6_000;

#[derive(Default)]
pub(super) struct Dials {
    /// When each outgoing link was last asked for, by node and traffic.
    wanted_at: RefCell<BTreeMap<(u64, u16), Mono>>,
    /// Why the last attempt to reach each node has failed.
    failures: RefCell<BTreeMap<u64, Unreached>>,
    accepted: Cell<u32>,
}

fn traffic_of(at: At) -> TrafficClass {
    TrafficClass::ALL[usize::from(at.core)]
}

fn class_of(traffic: TrafficClass) -> Class {
    match traffic {
        TrafficClass::Control => Class::Control,
        TrafficClass::Requests => Class::Read,
        TrafficClass::Copies => Class::Replication,
    }
}

fn patience_of(traffic: TrafficClass) -> Patience {
    match traffic {
        TrafficClass::Control => Patience { asked_after: 4, answered_within: 16 },
        TrafficClass::Requests => Patience { asked_after: 10, answered_within: 20 },
        TrafficClass::Copies => Patience { asked_after: 10, answered_within: 100 },
    }
}

impl Switch {
    /// Opens a stream to a node's replica of a group.
    pub(crate) async fn open(
        self: &Rc<Switch>,
        node: u64,
        group: GroupId,
        traffic: TrafficClass,
        is_watched: bool,
    ) -> Result<Stream, Unreached> {
        if node == self.network.me() {
            return Ok(self.open_over(None, group, is_watched));
        }
        if let Some(link) = self.await_link(At { node, core: traffic as u16 }).await {
            // A twin may end at another core than the link itself.
            let index = if group == CLIENT_SIDE || traffic != TrafficClass::Requests { link.index } else { self.shared_link(&link) };
            return Ok(self.open_over(Some(index), group, is_watched));
        }
        Err(self.dials.failures.borrow().get(&node).copied().unwrap_or(Unreached::Blocked))
    }

    /// Tries whether a node takes a new connection.
    pub(crate) async fn probe(&self, node: u64) -> Result<(), Unreached> {
        let called = self.io.within(CONNECT_MAX, self.greet(At { node, core: TrafficClass::Control as u16 })).await.unwrap_or(Err(None));
        called.map(drop).map_err(|refusal| Unreached::of(refusal.as_deref()))
    }

    /// The link, if it works now or after its next attempt.
    async fn await_link(self: &Rc<Switch>, at: At) -> Option<Rc<Link>> {
        let link = self.links.get(at)?;
        self.dials.wanted_at.borrow_mut().insert((at.node, at.core), self.io.now());
        match link.state.get() {
            LinkState::Idle => dialler::connect(self, &link, class_of(traffic_of(at))),
            LinkState::Down => link.redial.raise(),
            LinkState::Connecting | LinkState::Up => {}
        }
        let (life, works) = (link.life.get(), || link.state.get() == LinkState::Up && !link.pulse.get().is_silent());
        self.io.within(CONNECT_MAX, self.changed.until(|| works() || link.life.get() != life)).await;
        works().then_some(link)
    }

    /// Whether a node owes this core the answer to a keepalive.
    pub(crate) fn is_late(&self, node: u64) -> bool {
        node != self.network.me()
            && self.links.get(At { node, core: TrafficClass::Control as u16 }).is_none_or(|it| it.pulse.get().is_late())
    }

    /// Serves a link that another node has opened, until it ends.
    pub(crate) async fn serve(self: Rc<Switch>, node: u64, traffic: TrafficClass, socket: Socket, rest: Vec<u8>) {
        // These indexes lie above those of outgoing links.
        self.dials.accepted.update(|last| last.wrapping_add(1).max(LINKS_MAX as u32));
        let link = Link::new(At { node, core: traffic as u16 }, self.dials.accepted.get());
        if self.carrying.borrow().len() >= 2 * LINKS_MAX || self.carrying.borrow().contains_key(&link.index) {
            return;
        }
        link.begin(&self.io, &socket);
        link.state.set(LinkState::Up);
        self.carrying.borrow_mut().insert(link.index, Carrying { link: link.clone(), is_incoming: true, streams: BTreeMap::new() });
        self.io.set_class(class_of(traffic));
        dialler::listen(&self, &link, &socket, &rest).await;
        link.end();
        self.forget(&link);
    }

    fn forget(self: &Rc<Switch>, link: &Rc<Link>) {
        self.reset(link, |_, _| true);
        self.carrying.borrow_mut().remove(&link.index);
        self.twins.borrow_mut().remove(&(link.at, link.index));
    }

    pub(crate) async fn keep_watching(self: Rc<Switch>) {
        loop {
            self.io.tick(LOOK_EVERY).await;
            let stretch = stretch(self.network.placement(FIRST).map_or(0, |placement| placement.nodes.len()));
            let links: Vec<_> = self.carrying.borrow().values().map(|it| (it.link.clone(), it.is_incoming, it.streams.len())).collect();
            for (link, is_incoming, streams) in links {
                let is_over = if is_incoming {
                    link.pulse.get().is_unanswered_for(ABANDONED_LOOKS)
                } else {
                    streams == 0 && !self.wants(link.at) && !self.uses_twin(link.at)
                };
                if is_over || drill::is_cut_off() {
                    link.close();
                } else {
                    self.look(&link, is_incoming, if self.network.is_alive(link.at.node) { stretch } else { 1 });
                }
            }
            // A silent link may have answered.
            self.changed.raise();
        }
    }

    fn look(self: &Rc<Switch>, link: &Rc<Link>, is_incoming: bool, stretch: u32) {
        let is_needed = !is_incoming || self.carrying.borrow().get(&link.index).is_some_and(Carrying::has_own_streams);
        let mut patience = patience_of(traffic_of(link.at));
        patience.asked_after += if is_needed { 0 } else { INCOMING_LOOKS };
        match link.feel(|pulse| pulse.look(patience, stretch)) {
            Beat::Well => {}
            Beat::Ask => self.keep_alive(link, &StreamMessage::Ping),
            Beat::Silent => {
                self.reset(link, |_, stream| stream.is_watched);
                if !is_incoming {
                    self.reset_on_twins(link.at, |stream| stream.is_watched);
                }
                if is_needed {
                    dialler::check(self, link.clone());
                }
            }
        }
    }

    fn on_ping(&self, link: &Rc<Link>, id: u64) {
        if id == TAKES_STREAMS && self.carrying.borrow().get(&link.index).is_some_and(|it| it.is_incoming) {
            self.twins.borrow_mut().insert((link.at, link.index));
        }
        self.keep_alive(link, &StreamMessage::Pong);
    }

    fn keep_alive(&self, link: &Rc<Link>, message: &StreamMessage) {
        // Bytes that wait already are as good as a pong.
        if *message == StreamMessage::Ping || link.out.borrow().is_empty() {
            message.encode(&mut link.out.borrow_mut(), 0);
            self.links.mark_dirty(link);
        }
    }
}

impl Dialler for Switch {
    fn io(&self) -> &Io {
        &self.io
    }

    fn links(&self) -> &Links {
        &self.links
    }

    fn address(&self, node: u64) -> Option<SocketAddr> {
        self.network.address(node)
    }

    fn wants(&self, at: At) -> bool {
        self.dials.wanted_at.borrow().get(&(at.node, at.core)).is_some_and(|at| self.io.now().since(*at) < WANTED)
    }

    async fn greet(&self, at: At) -> Attempt {
        self.network.call(at.node, LinkWish { core: self.core(), traffic: traffic_of(at) }).await
    }

    fn on_up(self: &Rc<Switch>, link: &Rc<Link>) {
        self.dials.failures.borrow_mut().remove(&link.at.node);
        StreamMessage::Ping.encode(&mut link.out.borrow_mut(), TAKES_STREAMS);
        self.carrying.borrow_mut().insert(link.index, Carrying { link: link.clone(), is_incoming: false, streams: BTreeMap::new() });
        self.changed.raise();
    }

    fn reader(self: &Rc<Switch>, link: &Rc<Link>) -> impl FnMut(Chunk) -> Option<()> {
        let mut reader = LinkReader::default();
        move |chunk| {
            let (chunk, mut at) = (Rc::new(chunk), 0);
            while let Some((id, arrival)) = reader.next(&chunk, &mut at).ok()? {
                match arrival {
                    Arrival::Data(range) => self.hear_data(link, id, chunk.part(range))?,
                    Arrival::Message(StreamMessage::Ping) => self.on_ping(link, id),
                    Arrival::Message(StreamMessage::Pong) => {}
                    Arrival::Message(message) => self.hear(link, id, message)?,
                }
            }
            Some(())
        }
    }

    fn on_malformed(&self, _: u64) {
        self.malformed.update(|count| count + 1);
    }

    fn on_down(self: &Rc<Switch>, link: &Rc<Link>, refusal: Option<String>) {
        self.dials.failures.borrow_mut().insert(link.at.node, Unreached::of(refusal.as_deref()));
        self.forget(link);
        self.reset_on_twins(link.at, |_| true);
        self.changed.raise();
    }
}
