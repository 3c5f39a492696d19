//! The state of a core's links to the cores of other nodes. `dialler` connects them and reads from them.

use ringkv_base::limits::LINKS_MAX;
use ringkv_base::map::{Map, Seeded};
use ringkv_base::time::Mono;
use ringkv_cluster::liveness::pulse::{Beat, Patience, Pulse};
use ringkv_io::executor::signal::Signal;
use ringkv_io::{Io, OnSent, Socket};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ops::{Deref, Range};
use std::rc::Rc;
use std::time::Duration;

/// A warning about one peer is repeated at most this often.
const NOTICE_EVERY: Duration = Duration::from_secs(10);
/// How many recent warnings are remembered for that.
const NOTICES_MAX: usize = 256;
/// A buffer that grew for one large message is not kept for small ones.
const SPARE_BYTES_MAX: usize = 1024 * 1024;
/// A shared value is copied for its send in slices of this size.
const SLICE_BYTES: usize = SPARE_BYTES_MAX / 2;

/// A core of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct At {
    pub node: u64,
    /// For a link with streams, its `TrafficClass`. The other node chooses the core.
    pub core: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// Not in use.
    Idle,
    /// The first connection is being made. Messages are buffered meanwhile.
    Connecting,
    Up,
    /// The connection broke or could not be made. It is retried in the background.
    Down,
}

/// A part of a buffer that a request and its links hold together.
#[derive(Clone)]
pub struct SharedValue(Rc<[u8]>, Range<usize>);

impl SharedValue {
    /// Shares `value` if it lies in `buffer`, and copies it otherwise.
    pub fn new(value: &[u8], buffer: Option<&Rc<[u8]>>) -> SharedValue {
        let shared = buffer.and_then(|buffer| Some(SharedValue(buffer.clone(), buffer.subslice_range(value)?.into())));
        shared.unwrap_or_else(|| SharedValue(value.into(), 0..value.len()))
    }
}

impl Deref for SharedValue {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0[self.1.clone()]
    }
}

/// One link. Messages written to it leave at the end of the turn, or as soon as it is up.
pub struct Link {
    pub at: At,
    /// Its number among the core's links.
    pub index: u32,
    pub state: Cell<LinkState>,
    /// Rises when a connection begins or ends, so that a late completion from an old connection can be ignored.
    pub(crate) life: Cell<u32>,
    pub out: RefCell<Vec<u8>>,
    /// What leaves before `out`, each with the number of its bytes that have left. Other links may hold the same values.
    ahead: RefCell<VecDeque<(SharedValue, usize)>>,
    ahead_bytes: Cell<usize>,
    spare: Cell<Vec<u8>>,
    pub(crate) sending: Cell<usize>,
    /// The largest message of `write` since the link was last empty.
    largest_bytes: Cell<usize>,
    pub(crate) socket: RefCell<Option<(Io, Socket)>>,
    dirty: Cell<bool>,
    pub(crate) pulse: Cell<Pulse>,
    /// A task is checking why the link is silent.
    pub(crate) doubted: Cell<bool>,
    /// How often the time for a handshake has been doubled.
    pub(crate) doublings: Cell<u32>,
    /// Raised when the node is reported alive, to end the pause before the next attempt.
    pub(crate) redial: Signal,
}

/// A send in progress, and the `life` of the link in which it began.
struct Sending {
    link: Rc<Link>,
    life: u32,
}

impl Link {
    pub(crate) fn new(at: At, index: u32) -> Rc<Link> {
        Rc::new(Link {
            at,
            index,
            state: Cell::new(LinkState::Idle),
            life: Cell::new(0),
            out: RefCell::default(),
            ahead: RefCell::default(),
            ahead_bytes: Cell::new(0),
            spare: Cell::default(),
            sending: Cell::new(0),
            largest_bytes: Cell::new(0),
            socket: RefCell::default(),
            dirty: Cell::new(false),
            pulse: Cell::default(),
            doubted: Cell::new(false),
            doublings: Cell::new(0),
            redial: Signal::default(),
        })
    }

    pub(crate) fn begin(&self, io: &Io, socket: &Socket) {
        self.life.update(|life| life.wrapping_add(1));
        self.socket.replace(Some((io.clone(), socket.clone())));
        self.pulse.take();
    }

    /// Drops the connection, and what was to be sent.
    pub(crate) fn end(&self) {
        self.close();
        self.life.update(|life| life.wrapping_add(1));
        self.socket.take();
        self.sending.set(0);
        self.out.take();
        self.ahead.take();
        self.ahead_bytes.set(0);
    }

    pub(crate) fn flush(self: &Rc<Link>) {
        if self.state.get() != LinkState::Up || self.sending.get() > 0 || self.out.borrow().is_empty() {
            return;
        }
        let Some((io, socket)) = self.socket.borrow().clone() else { return };
        let out = if self.ahead_bytes.get() == 0 { self.out.replace(self.spare.take()) } else { self.next_slice() };
        self.sending.set(out.len());
        self.feel(|pulse| pulse.sent(out.len()));
        io.send_to(&socket, out, Rc::new(Sending { link: self.clone(), life: self.life.get() }));
    }

    /// The front of `ahead`. If that is all of it, a short `out` goes along.
    #[cold]
    fn next_slice(&self) -> Vec<u8> {
        let (mut slice, mut ahead, mut out) = (self.spare.take(), self.ahead.borrow_mut(), self.out.borrow_mut());
        slice.reserve_exact(SLICE_BYTES);
        while let Some((bytes, sent)) = ahead.front_mut().filter(|_| slice.len() < SLICE_BYTES) {
            let end = bytes.len().min(*sent + SLICE_BYTES - slice.len());
            slice.extend_from_slice(&bytes[std::mem::replace(sent, end)..end]);
            ahead.pop_front_if(|(bytes, sent)| *sent == bytes.len());
        }
        self.ahead_bytes.update(|bytes| bytes - slice.len());
        if ahead.is_empty() && slice.len() + out.len() <= SPARE_BYTES_MAX {
            slice.append(&mut out);
        }
        slice
    }

    pub(crate) fn feel<T>(&self, what: impl FnOnce(&mut Pulse) -> T) -> T {
        let mut pulse = self.pulse.get();
        let felt = what(&mut pulse);
        self.pulse.set(pulse);
        felt
    }

    /// Closes the connection, if there is one. Its reader then sees the end and reports the broken link.
    pub(crate) fn close(&self) {
        if let Some((io, socket)) = &*self.socket.borrow() {
            io.close(socket);
        }
    }

    #[inline]
    pub fn bytes(&self) -> usize {
        self.out.borrow().len() + self.ahead_bytes.get() + self.sending.get()
    }

    /// Appends one message.
    #[inline]
    pub fn write(&self, encode: impl FnOnce(&mut Vec<u8>)) {
        let before = self.bytes();
        encode(&mut self.out.borrow_mut());
        self.note_written(before);
    }

    /// Appends one message, and shares its value instead of copying it. `encode` leaves the value out, and returns where it belongs.
    pub fn write_around(&self, value: SharedValue, encode: impl FnOnce(&mut Vec<u8>) -> usize) {
        let before = self.bytes();
        let mut out = self.out.take();
        let at = encode(&mut out);
        assert!(at < out.len(), "`out` is not empty while anything is ahead of it");
        self.ahead_bytes.update(|bytes| bytes + at + value.len());
        self.ahead.borrow_mut().extend([(SharedValue::new(&out[..at], None), 0), (value, 0)]);
        out.drain(..at);
        self.out.replace(out);
        self.note_written(before);
    }

    #[inline]
    fn note_written(&self, before: usize) {
        self.largest_bytes.update(|largest| (self.bytes() - before).max(if before == 0 { 0 } else { largest }));
    }

    /// The queued bytes without the largest message. So one large value does not make a link look stuck.
    #[inline]
    pub fn backlog_bytes(&self) -> usize {
        self.bytes().saturating_sub(self.largest_bytes.get())
    }
}

impl OnSent for Sending {
    fn is_awaited(&self) -> bool {
        !self.link.out.borrow().is_empty()
    }

    fn sent(self: Rc<Sending>, outcome: std::io::Result<Vec<u8>>) {
        let link = &self.link;
        if link.life.get() != self.life {
            return;
        }
        link.sending.set(0);
        match outcome {
            Err(_) => link.close(),
            Ok(emptied) => {
                if emptied.capacity() <= SPARE_BYTES_MAX {
                    link.spare.set(emptied);
                }
                link.flush();
            }
        }
    }
}

/// The links of one core.
pub struct Links {
    by_place: RefCell<Map<(u64, u64), u32>>,
    all: RefCell<Vec<Rc<Link>>>,
    dirty: RefCell<Vec<Rc<Link>>>,
    /// How many links are down.
    down: Cell<usize>,
}

/// No message can be sent to the node now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unreachable;

impl Links {
    /// `seed` seeds the hash table; see `ringkv_base::map`.
    pub fn new(seed: u64) -> Links {
        Links {
            by_place: RefCell::new(Map::with_hasher(Seeded(seed))),
            all: RefCell::default(),
            dirty: RefCell::default(),
            down: Cell::new(0),
        }
    }

    /// Whether no link to the node is down.
    pub fn is_reachable(&self, node: u64) -> bool {
        self.down.get() == 0 || !self.all.borrow().iter().any(|link| link.at.node == node && link.state.get() == LinkState::Down)
    }

    pub(crate) fn set_state(&self, link: &Link, state: LinkState) {
        let before = link.state.replace(state);
        self.down.set(self.down.get() + usize::from(state == LinkState::Down) - usize::from(before == LinkState::Down));
    }

    /// Whether a link to the node is up. If so, the two nodes have compared their clocks.
    pub fn is_up(&self, node: u64) -> bool {
        self.all.borrow().iter().any(|link| link.at.node == node && link.state.get() == LinkState::Up)
    }

    /// Whether a link to the node is being connected, and none is up yet.
    pub fn is_connecting(&self, node: u64) -> bool {
        !self.is_up(node) && self.all.borrow().iter().any(|link| link.at.node == node && link.state.get() == LinkState::Connecting)
    }

    /// What all links have queued.
    pub fn bytes(&self) -> usize {
        self.all.borrow().iter().map(|link| link.bytes()).sum()
    }

    /// How many links are up.
    pub fn up(&self) -> usize {
        self.all.borrow().iter().filter(|link| link.state.get() == LinkState::Up).count()
    }

    #[inline]
    pub fn get(&self, at: At) -> Option<Rc<Link>> {
        if let Some(&index) = self.by_place.borrow().get(&(at.node, u64::from(at.core))) {
            return Some(self.all.borrow()[index as usize].clone());
        }
        let mut all = self.all.borrow_mut();
        if all.len() >= LINKS_MAX {
            return None;
        }
        let index = all.len() as u32;
        all.push(Link::new(at, index));
        self.by_place.borrow_mut().insert((at.node, u64::from(at.core)), index);
        all.last().cloned()
    }

    pub fn by_index(&self, index: u32) -> Option<Rc<Link>> {
        self.all.borrow().get(index as usize).cloned()
    }

    /// A message was written to the link, and a client may wait for it.
    #[inline]
    pub fn mark_used(&self, link: &Rc<Link>) {
        link.feel(Pulse::used);
        self.mark_dirty(link);
    }

    /// The same for a keepalive or for work in the background.
    #[inline]
    pub fn mark_dirty(&self, link: &Rc<Link>) {
        if !link.dirty.replace(true) {
            self.dirty.borrow_mut().push(link.clone());
        }
    }

    /// Sends the buffered messages at the end of the turn.
    #[inline]
    pub fn flush(&self) {
        if self.dirty.borrow().is_empty() {
            return;
        }
        for link in self.dirty.take() {
            link.dirty.set(false);
            link.flush();
        }
    }

    /// Retries the links to a node at once, because it is reported alive.
    pub fn redial(&self, node: u64) {
        self.all.borrow().iter().filter(|link| link.at.node == node).for_each(|link| link.redial.raise());
    }

    /// Closes the connections to a node that is dead or has been replaced.
    pub fn cut(&self, node: u64) {
        self.all.borrow().iter().filter(|link| link.at.node == node).for_each(|link| link.close());
    }

    /// Checks the pulse of each link that is up. Returns those that need a ping or have gone silent.
    pub fn look(&self, patience: Patience, stretch: u32) -> Vec<(Rc<Link>, Beat)> {
        let all = self.all.borrow();
        let up = all.iter().filter(|link| link.state.get() == LinkState::Up);
        up.map(|link| (link.clone(), link.feel(|pulse| pulse.look(patience, stretch)))).filter(|(_, beat)| *beat != Beat::Well).collect()
    }
}

/// Recent warnings about peers, kept to limit how often each is repeated.
#[derive(Default)]
pub struct Notices {
    said: RefCell<Vec<(u64, &'static str, Mono)>>,
}

impl Notices {
    pub fn is_due(&self, now: Mono, about: u64, what: &'static str) -> bool {
        let mut said = self.said.borrow_mut();
        said.retain(|(_, _, at)| now.since(*at) < NOTICE_EVERY);
        let is_due = said.len() < NOTICES_MAX && !said.iter().any(|(node, known, _)| (*node, *known) == (about, what));
        if is_due {
            said.push((about, what, now));
        }
        is_due
    }
}
