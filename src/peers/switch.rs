//! Takes the messages of streams to their other ends.
//!
//! A stream to this node goes by mail to the group's core. A stream to another node goes over this core's link to it, which ends at the
//! core with the same number. If that is not the group's core, it passes the messages on by mail. So the number of sockets depends neither
//! on groups nor on clients. `switch/links.rs` opens and watches the links, and `switch/twins.rs` uses one of two for both directions.

mod links;
mod reader;
mod twins;

use super::credits::End;
use super::dial::Network;
use super::links::{At, Link, Links};
use super::notice::{Notice, Packet};
use super::stream::Stream;
use crate::nodes::CLIENT_SIDE;
use ringkv_cluster::groups::{GroupId, core_of_group};
use ringkv_io::executor::signal::Signal;
use ringkv_io::{Chunk, Io, Socket};
use ringkv_wire::peer_stream::StreamMessage;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// The most streams of one link. The clients of a core have far fewer.
const STREAMS_MAX: usize = 1 << 17;

/// Names an end of a stream on this core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum EndId {
    Opened(u64),
    /// At a replica. Its messages go to this core: see `Packet`.
    Accepted {
        core: u16,
        link: Option<u32>,
        stream: u64,
    },
}

/// A link that is up.
struct Carrying {
    link: Rc<Link>,
    is_incoming: bool,
    streams: BTreeMap<u64, Carried>,
}

#[derive(Clone, Copy)]
struct Carried {
    group: GroupId,
    is_watched: bool,
}

pub(crate) struct Switch {
    pub io: Io,
    pub network: Rc<dyn Network>,
    pub cores: u16,
    /// Sends mail to another core.
    pub post: Box<dyn Fn(u16, Notice)>,
    /// Takes a new stream for a group, from a node.
    accept: Box<dyn Fn(GroupId, u64, Socket)>,
    ends: RefCell<BTreeMap<EndId, Rc<End>>>,
    last_stream: Cell<u64>,
    /// The packets of this turn for each core, this one included.
    packets: RefCell<Vec<Vec<Packet>>>,
    has_packets: Cell<bool>,
    links: Links,
    /// By `Link::index`.
    carrying: RefCell<BTreeMap<u32, Carrying>>,
    /// The incoming links over which this core may open streams, with their indexes.
    twins: RefCell<BTreeSet<(At, u32)>>,
    dials: links::Dials,
    /// Raised when an outgoing link goes up or down.
    changed: Signal,
    /// Links that were closed for a malformed frame.
    pub malformed: Cell<u64>,
}

impl Switch {
    pub(crate) fn new(
        io: &Io,
        network: Rc<dyn Network>,
        cores: u16,
        post: Box<dyn Fn(u16, Notice)>,
        accept: Box<dyn Fn(GroupId, u64, Socket)>,
    ) -> Switch {
        Switch {
            io: io.clone(),
            network,
            cores,
            post,
            accept,
            ends: RefCell::default(),
            last_stream: Cell::new(0),
            packets: RefCell::new((0..cores).map(|_| Vec::new()).collect()),
            has_packets: Cell::new(false),
            links: Links::new(io.random_u64()),
            carrying: RefCell::default(),
            twins: RefCell::default(),
            dials: links::Dials::default(),
            changed: Signal::new(),
            malformed: Cell::new(0),
        }
    }

    pub(crate) fn core(&self) -> u16 {
        self.io.core() as u16
    }

    pub(crate) fn core_of(&self, group: GroupId) -> u16 {
        if group == CLIENT_SIDE { self.core() } else { core_of_group(group, self.cores) }
    }

    fn add_end(self: &Rc<Switch>, id: EndId, send: impl Fn(&Switch, StreamMessage) + 'static) -> Socket {
        let weak = Rc::downgrade(self);
        let end = End::new(move |message| {
            let Some(switch) = weak.upgrade() else { return };
            if message == StreamMessage::Close {
                switch.ends.borrow_mut().remove(&id);
            }
            send(&switch, message);
        });
        self.ends.borrow_mut().insert(id, end.clone());
        self.io.carried_socket(&end.inlet, end.clone())
    }

    /// Opens a stream over a link that is up, or without one to this node.
    fn open_over(self: &Rc<Switch>, link: Option<u32>, group: GroupId, is_watched: bool) -> Stream {
        Stream::new(&self.io, self.open_socket(link, (group, self.core_of(group)), is_watched))
    }

    /// `core` counts only without a link.
    pub(crate) fn open_socket(self: &Rc<Switch>, link: Option<u32>, (group, core): (GroupId, u16), is_watched: bool) -> Socket {
        self.last_stream.update(|last| last + 1);
        let is_reversed = link.is_some_and(|link| self.carrying.borrow().get(&link).is_some_and(|it| it.is_incoming));
        let (stream, from) = (self.last_stream.get() | if is_reversed { twins::REVERSED } else { 0 }, Some(self.network.me()));
        let send = move |switch: &Switch, message| match link {
            Some(link) => switch.say(link, stream, &message),
            None => switch.mail(core, Packet { link, stream, from, message }),
        };
        send(self, StreamMessage::Open { group, is_watched });
        self.add_end(EndId::Opened(stream), send)
    }

    fn mail(&self, core: u16, packet: Packet) {
        self.packets.borrow_mut()[usize::from(core)].push(packet);
        self.has_packets.set(true);
    }

    /// Sends a message over a link, unless its stream has ended.
    fn say(&self, link: u32, stream: u64, message: &StreamMessage) {
        if let Some(carrying) = self.carrying.borrow_mut().get_mut(&link)
            && carrying.follow(stream, message).is_some()
        {
            message.encode(&mut carrying.link.out.borrow_mut(), stream);
            self.links.mark_used(&carrying.link);
        }
    }

    /// Takes a message that came over a link. None: it breaks the rules.
    fn hear(self: &Rc<Switch>, link: &Link, stream: u64, message: StreamMessage) -> Option<()> {
        let (is_own, carried) = {
            let mut all = self.carrying.borrow_mut();
            let carrying = all.get_mut(&link.index)?;
            let may_open = || !carrying.is_own(stream) && carrying.streams.len() < STREAMS_MAX && !carrying.streams.contains_key(&stream);
            (!matches!(message, StreamMessage::Open { .. }) || may_open()).then_some(())?;
            (carrying.is_own(stream), carrying.follow(stream, &message))
        };
        match carried.map(|carried| self.core_of(carried.group)) {
            // This side has closed the stream meanwhile.
            None => {}
            Some(_) if is_own => self.give(EndId::Opened(stream), message),
            Some(core) => {
                let packet = Packet { link: Some(link.index), stream, from: Some(link.at.node), message };
                if core == self.core() { self.take(core, packet) } else { self.mail(core, packet) }
            }
        }
        Some(())
    }

    /// The same for bytes of a stream. An end on this core gets them without a copy.
    fn hear_data(self: &Rc<Switch>, link: &Link, stream: u64, bytes: Chunk) -> Option<()> {
        let is_own = self.carrying.borrow().get(&link.index).filter(|it| it.streams.contains_key(&stream)).map(|it| it.is_own(stream));
        let id =
            |is_own| if is_own { EndId::Opened(stream) } else { EndId::Accepted { core: self.core(), link: Some(link.index), stream } };
        let end = is_own.and_then(|is_own| self.ends.borrow().get(&id(is_own)).cloned());
        let Some(end) = end else { return self.hear(link, stream, StreamMessage::Data(bytes.to_vec())) };
        end.hear_data(bytes);
        Some(())
    }

    /// Takes a packet that a core has sent.
    pub(crate) fn take(self: &Rc<Switch>, core: u16, Packet { link, stream, from, message }: Packet) {
        let accepted = EndId::Accepted { core, link, stream };
        match (from, link, message) {
            (Some(from), _, StreamMessage::Open { group, .. }) => {
                let send = move |switch: &Switch, message| switch.mail(core, Packet { link, stream, from: None, message });
                (self.accept)(group, from, self.add_end(accepted, send));
            }
            (Some(_), _, message) => self.give(accepted, message),
            (None, Some(link), message) => self.say(link, stream, &message),
            (None, None, message) => self.give(EndId::Opened(stream), message),
        }
    }

    fn give(&self, id: EndId, message: StreamMessage) {
        let end = if message == StreamMessage::Close { self.ends.borrow_mut().remove(&id) } else { self.ends.borrow().get(&id).cloned() };
        if let Some(end) = end {
            end.hear(message);
        }
    }

    /// Ends some streams of a link at both ends.
    fn reset(self: &Rc<Switch>, link: &Rc<Link>, ends: impl Fn(u64, &Carried) -> bool) {
        let streams = self.carrying.borrow().get(&link.index).map(|carrying| carrying.streams.clone()).unwrap_or_default();
        for (stream, _) in streams.into_iter().filter(|(stream, carried)| ends(*stream, carried)) {
            if link.socket.borrow().is_some() {
                StreamMessage::Close.encode(&mut link.out.borrow_mut(), stream);
                self.links.mark_dirty(link);
            }
            self.hear(link, stream, StreamMessage::Close);
        }
    }

    /// Sends what this turn has left.
    pub(crate) fn flush(self: &Rc<Switch>) {
        while self.has_packets.take() {
            for core in 0..self.cores {
                let packets = std::mem::take(&mut self.packets.borrow_mut()[usize::from(core)]);
                if core == self.core() {
                    packets.into_iter().for_each(|packet| self.take(core, packet));
                } else if !packets.is_empty() {
                    (self.post)(core, Notice::Packets(packets));
                }
            }
        }
        self.links.flush();
    }

    /// The links that are up, in both directions, and the ends of streams on this core.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.carrying.borrow().len(), self.ends.borrow().len())
    }

    #[cfg(test)]
    pub(crate) fn most_streams_of_a_link(&self) -> usize {
        self.carrying.borrow().values().map(|it| it.streams.len()).max().unwrap_or(0)
    }
}

impl Carrying {
    /// Notes that a stream begins or ends with a message. None: there is no such stream.
    fn follow(&mut self, stream: u64, message: &StreamMessage) -> Option<Carried> {
        match *message {
            StreamMessage::Open { group, is_watched } => Some(*self.streams.entry(stream).or_insert(Carried { group, is_watched })),
            StreamMessage::Close => self.streams.remove(&stream),
            _ => self.streams.get(&stream).copied(),
        }
    }
}

impl Drop for Switch {
    /// A send that waits holds its own socket.
    fn drop(&mut self) {
        for end in self.ends.take().into_values() {
            end.hear(StreamMessage::Close);
        }
    }
}
