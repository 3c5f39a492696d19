//! Messages between the cores of a node: bounded single-producer single-consumer queues, a pair for every two cores.
//!
//! A forward is a request's frame as it came, so that the owner decodes it once and nothing is encoded twice; the answer is the frame
//! that the client gets. Those of a turn travel together (`bundle`). The number of forwards in flight is bounded so that no queue can be
//! full, which is why sending never waits and two cores can never block each other. Wakes are gathered: one for all that a turn sent,
//! none to a core that is awake.
//!
//! A node with many cores has shorter rings and smaller spare buffers, so that their memory does not grow with the square of the cores.
//! What a short ring cannot take waits at the sender.

use super::conn::{Kept, Promise};
use super::namespaces::NamespaceTable;
use super::plan::StartFailure;
use super::ticket::{Origin, Ticket};
use crate::flow::bundle::Bundle;
use ringkv_acl::UserId;
use ringkv_base::limits::{FORWARDS_MAX, MAILBOX_MAX};
use ringkv_cluster::topology::Topology;
use ringkv_engine::folder::recover::NodeStore;
use ringkv_io::SocketAddr;
use ringkv_io::executor::spsc::{Consumer, Producer};
use ringkv_io::{Class, Io, Parcel, executor::spsc};
use ringkv_wire::command::HelloWants;
use ringkv_wire::native::Form;
use ringkv_wire::peer_hello::PeerHello;
use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Places that no connection takes, beside those of forwards and their answers.
const OTHERS_MAX: usize = 512;
/// So many requests or answers go at once, before the turn ends: a core that is awake begins with them.
const BUNDLE_MAX: usize = 64;
const _: () = assert!(FORWARDS_MAX * 3 + OTHERS_MAX < MAILBOX_MAX, "connections can be handed over");

/// Letters that wait for one core; beyond, whoever causes more waits.
const LETTERS_BYTES_MAX: usize = 32 * 1024 * 1024;
const LETTER_BYTES: usize = 128;
const BEHIND_EVERY: Duration = Duration::from_millis(1);

/// Bytes of a bundle whose memory is kept for the next one.
const SPARE_BYTES_MAX: usize = 256 * 1024;
/// The same for all bundles of a core. It has so many for each other core.
const CORE_SPARE_BYTES_MAX: usize = 2 << 20;
const BUNDLES_OF_PEER: usize = 4;

/// The places in each ring of a node with so many cores.
fn ring_slots(cores: usize) -> usize {
    1 << (MAILBOX_MAX / (cores - 1).max(1)).ilog2()
}

fn spare_bytes_max(cores: usize) -> usize {
    SPARE_BYTES_MAX.min(CORE_SPARE_BYTES_MAX / BUNDLES_OF_PEER / (cores - 1).max(1))
}

/// What the queues of one of so many cores keep while they are empty.
pub fn bytes_max(cores: usize) -> usize {
    let bundle_bytes = spare_bytes_max(cores) + BUNDLE_MAX * size_of::<(RequestRow, usize)>();
    (cores - 1) * (ring_slots(cores) * size_of::<Mail>() + BUNDLES_OF_PEER * bundle_bytes)
}

/// How often a message to the other cores that found no room is tried again.
pub const ROOM_EVERY: Duration = Duration::from_millis(1);

/// What the clients' side of one core says to that of another. Only `front` knows what it means.
pub trait Letter: Any + Send {
    /// Bytes that it takes beside its own size.
    fn bytes(&self) -> usize {
        0
    }
}

/// The credits of streams bound these.
impl Letter for ringkv_peers::Notice {}

/// What one core says to another.
pub enum Mail {
    /// Requests for keys that the receiver owns, with their bodies.
    Requests(Bundle<RequestRow>),
    /// The answer has more bytes than there was room for: ask again when the client has room for `bytes`.
    NeedsRoom { ticket: u32, bytes: usize, form: Form, body: Vec<u8> },
    /// Answers' frames.
    Replies(Bundle<ReplyRow>),
    /// A connection that belongs to the receiver, and what it sent behind the hello.
    Connection { parcel: Parcel, greeting: Greeting, rest: Vec<u8> },
    /// What only the clients' side of both cores understands.
    Letter(Box<dyn Letter>),
    /// A link of another node that belongs to the receiver.
    Peer(PeerConnection),
    /// A topology that a peer gave, for core 0 to make durable.
    Learn(Arc<Topology>),
    /// A topology that is durable.
    Topology(Arc<Topology>),
    /// The namespaces as they are now.
    Namespaces(Arc<NamespaceTable>),
    /// An operator wants replicas compared anew.
    CompareAnew,
    /// The data folder is open: open your part of it.
    Open(Arc<NodeStore>),
    /// The sender has read its share of the old cores' logs; from core 0: all have.
    LogsRead,
    /// The sender's part is open, and its clock stands there; or why not.
    Opened(Result<u64, String>),
    /// Everyone is open: serve. The highest of all clocks, see `agree_on_clocks`.
    Serve { clock: u64 },
}

/// What a hello is answered to: its request id, and what it wants to be told.
#[derive(Clone, Copy, Debug)]
pub struct Greeting {
    pub id: u64,
    pub wants: HelloWants,
    /// Who the client is, and from where it comes.
    pub login: (UserId, SocketAddr),
}

/// A link that was taken, on its way to the core that it is for.
pub struct PeerConnection {
    pub parcel: Parcel,
    pub hello: PeerHello,
    pub nonce: [u8; 16],
    /// What came behind the hello.
    pub rest: Vec<u8>,
}

/// Of a request that was sent on.
#[derive(Clone, Copy, Debug)]
pub struct RequestRow {
    /// It comes back in the answer.
    pub ticket: u32,
    pub form: Form,
    pub id: u64,
    /// Bytes that its answer may have.
    pub room: usize,
}

/// Of an answer to one.
#[derive(Clone, Copy, Debug)]
pub struct ReplyRow {
    pub ticket: u32,
    /// No more frames follow.
    pub last: bool,
}

/// The ends of one core's queues.
pub struct MailboxEnds {
    ends: Vec<Option<(Producer<Mail>, Consumer<Mail>)>>,
}

/// One core's mailbox.
pub struct Mailbox {
    io: Io,
    peers: Vec<Option<Peer>>,
    forwards: RefCell<Vec<Option<Forward>>>,
    free: RefCell<Vec<u32>>,
    spare_bytes_max: usize,
    /// Mail waits for room at another core.
    is_behind: Rc<Cell<bool>>,
}

/// A request at another core: whom its answer is for, and its bytes as they count here.
struct Forward {
    ticket: Ticket,
    _held: Holds,
}

/// What a forward holds on to until its answer has come.
#[derive(Default)]
pub struct Holds {
    /// The request's bytes, as they count against its connection.
    pub kept: Option<Kept>,
    /// Room on its connection for the answer.
    pub room: Option<Promise>,
    /// Bytes that the answer may have.
    pub bytes: usize,
}

struct Peer {
    to: Producer<Mail>,
    slots: usize,
    /// What follows the mail in the ring.
    overflow: RefCell<VecDeque<Mail>>,
    from: Consumer<Mail>,
    outstanding: Cell<usize>,
    /// What the turn has for it so far.
    requests: RefCell<Bundle<RequestRow>>,
    replies: RefCell<Bundle<ReplyRow>>,
    /// Emptied ones for the next turn.
    spare_requests: Cell<Bundle<RequestRow>>,
    spare_replies: Cell<Bundle<ReplyRow>>,
    unwoken: Cell<bool>,
    /// Letters that there was no room for, and their bytes.
    letters: RefCell<VecDeque<Box<dyn Letter>>>,
    letters_bytes: Cell<usize>,
}

impl Peer {
    fn new((to, from): (Producer<Mail>, Consumer<Mail>)) -> Peer {
        Peer {
            slots: to.room(),
            to,
            overflow: RefCell::default(),
            from,
            outstanding: Cell::new(0),
            requests: RefCell::default(),
            replies: RefCell::default(),
            spare_requests: Cell::default(),
            spare_replies: Cell::default(),
            unwoken: Cell::new(false),
            letters: RefCell::default(),
            letters_bytes: Cell::new(0),
        }
    }

    fn has_room_for_others(&self) -> bool {
        self.slots - self.to.room() + self.overflow.borrow().len() < MAILBOX_MAX - FORWARDS_MAX * 3 - OTHERS_MAX
    }

    /// Sends the letters that there is room for, behind all that was said before. False: some still wait.
    fn post_letters(&self) -> bool {
        while self.has_room_for_others() {
            let Some(letter) = self.letters.borrow_mut().pop_front() else { return true };
            self.letters_bytes.set(self.letters_bytes.get() - LETTER_BYTES - letter.bytes());
            self.post();
            self.push(Mail::Letter(letter));
        }
        self.letters.borrow().is_empty()
    }

    /// Bounded by what may be under way, so there is always room.
    fn push(&self, mail: Mail) {
        let overflow = &mut *self.overflow.borrow_mut();
        if let Err(mail) = if overflow.is_empty() { self.to.push(mail) } else { Err(mail) } {
            assert!(overflow.len() < MAILBOX_MAX, "the bounds on forwards keep a mailbox from filling");
            overflow.push_back(mail);
        }
        self.unwoken.set(true);
    }

    /// Moves waiting mail into the ring. False: some still waits.
    fn refill(&self) -> bool {
        let overflow = &mut *self.overflow.borrow_mut();
        if overflow.is_empty() {
            return true;
        }
        for mail in overflow.drain(..self.to.room().min(overflow.len())) {
            assert!(self.to.push(mail).is_ok(), "the ring has that room");
            self.unwoken.set(true);
        }
        overflow.shrink_to(4 * overflow.len());
        overflow.is_empty()
    }

    /// Sends what was gathered.
    fn post(&self) {
        if !self.requests.borrow().is_empty() {
            self.push(Mail::Requests(self.requests.replace(self.spare_requests.take())));
        }
        if !self.replies.borrow().is_empty() {
            self.push(Mail::Replies(self.replies.replace(self.spare_replies.take())));
        }
    }
}

/// The queues of a node of `cores` cores.
pub fn mesh(cores: usize) -> Vec<MailboxEnds> {
    let mut all: Vec<MailboxEnds> = (0..cores).map(|_| MailboxEnds { ends: (0..cores).map(|_| None).collect() }).collect();
    let pairs = (0..cores).flat_map(|one| (one + 1..cores).map(move |two| (one, two)));
    for (one, two) in pairs {
        let (there, arrives) = spsc::channel(ring_slots(cores));
        let (back, returns) = spsc::channel(ring_slots(cores));
        all[one].ends[two] = Some((there, returns));
        all[two].ends[one] = Some((back, arrives));
    }
    all
}

impl MailboxEnds {
    /// Something has come in.
    fn any_waiting(peers: &[Option<Peer>]) -> bool {
        peers.iter().flatten().any(|peer| !peer.from.is_empty())
    }
}

impl Mailbox {
    pub fn new(io: Io, ends: MailboxEnds) -> Mailbox {
        let spare_bytes_max = spare_bytes_max(ends.ends.len());
        let peers = ends.ends.into_iter().map(|end| end.map(Peer::new)).collect();
        Mailbox { io, peers, forwards: RefCell::default(), free: RefCell::default(), spare_bytes_max, is_behind: Rc::default() }
    }

    /// How many cores there are.
    pub fn cores(&self) -> usize {
        self.peers.len()
    }

    /// Something has come in.
    pub fn any_waiting(&self) -> bool {
        MailboxEnds::any_waiting(&self.peers)
    }

    /// The next message and who sent it.
    pub fn pop(&self, core: usize) -> Option<Mail> {
        self.peers[core].as_ref()?.from.pop()
    }

    /// Sends a message that is no forward, behind all that was said before.
    pub fn send(&self, core: usize, mail: Mail) {
        let peer = self.peer(core);
        peer.post();
        peer.push(mail);
    }

    /// Tells the other cores that the node does not start, or does not go on.
    pub fn tell_failure(&self, failure: &StartFailure) {
        for core in (0..self.cores()).filter(|&core| core != self.io.core()) {
            self.send(core, Mail::Opened(Err(failure.to_string())));
        }
        self.flush();
    }

    /// Sends a letter. One request may lead to any number of them, so those that there is no room for wait here.
    pub fn send_letter(&self, core: usize, letter: Box<dyn Letter>) {
        let peer = self.peer(core);
        peer.letters_bytes.set(peer.letters_bytes.get() + LETTER_BYTES + letter.bytes());
        peer.letters.borrow_mut().push_back(letter);
        if !peer.post_letters() {
            self.keep_turning();
        }
    }

    fn keep_turning(&self) {
        if !self.is_behind.replace(true) {
            let (io, is_behind) = (self.io.clone(), self.is_behind.clone());
            // Each turn sends what there is room for then.
            drop(self.io.spawn(Class::Foreground, async move {
                while is_behind.get() && !io.is_shutting_down() {
                    io.sleep(BEHIND_EVERY).await;
                }
            }));
        }
    }

    /// More letters wait for a core than should.
    pub fn is_far_behind(&self, core: usize) -> bool {
        self.peers[core].as_ref().is_some_and(|peer| peer.letters_bytes.get() > LETTERS_BYTES_MAX)
    }

    fn peer(&self, core: usize) -> &Peer {
        self.peers[core].as_ref().expect("a core does not write to itself")
    }

    /// An answer's frame for a forward of `core`, which `write` appends; `last` unless more frames follow.
    pub fn reply(&self, core: usize, ticket: u32, last: bool, write: impl FnOnce(&mut Vec<u8>)) {
        let peer = self.peer(core);
        peer.replies.borrow_mut().push(ReplyRow { ticket, last }, write);
        if peer.replies.borrow().len() >= BUNDLE_MAX {
            peer.post();
        }
    }

    /// Keeps the buffers of what `core` sent for what is sent there.
    pub fn give_back_requests(&self, core: usize, requests: Bundle<RequestRow>) {
        self.peer(core).spare_requests.set(requests.emptied(self.spare_bytes_max));
    }

    /// The same.
    pub fn give_back_replies(&self, core: usize, replies: Bundle<ReplyRow>) {
        self.peer(core).spare_replies.set(replies.emptied(self.spare_bytes_max));
    }

    /// Another connection may be handed over; what is left then is for forwards and answers.
    pub fn has_room_for_connections(&self, core: usize) -> bool {
        self.peers[core].as_ref().is_some_and(|peer| peer.letters.borrow().is_empty() && peer.has_room_for_others())
    }

    /// Sends a request on, or gives the ticket back where too many are on their way to that core.
    pub fn forward(&self, core: usize, ticket: Ticket, held: Holds, form: Form, body: &[u8]) -> Result<(), Ticket> {
        let id = ticket.id;
        let peer = self.peer(core);
        if peer.outstanding.get() >= FORWARDS_MAX {
            return Err(ticket);
        }
        peer.outstanding.set(peer.outstanding.get() + 1);
        if let Origin::Connection(conn) = &ticket.origin {
            conn.away.set(conn.away.get() + 1);
        }
        let mut forwards = self.forwards.borrow_mut();
        let slot = self.free.borrow_mut().pop().unwrap_or_else(|| {
            forwards.push(None);
            forwards.len() as u32 - 1
        });
        let room = held.bytes;
        forwards[slot as usize] = Some(Forward { ticket, _held: held });
        drop(forwards);
        let mut requests = peer.requests.borrow_mut();
        requests.push(RequestRow { ticket: slot, form, id, room }, |out| out.extend_from_slice(body));
        let is_full = requests.len() >= BUNDLE_MAX;
        drop(requests);
        if is_full {
            peer.post();
        }
        Ok(())
    }

    /// Whom an answer from `core` is for; the last answer ends the forward.
    pub fn claim(&self, core: usize, slot: u32, last: bool) -> Ticket {
        let mut forwards = self.forwards.borrow_mut();
        let entry = &mut forwards[slot as usize];
        if !last {
            return entry.as_ref().expect("an answer to a forward under way").ticket.clone();
        }
        let peer = self.peer(core);
        peer.outstanding.set(peer.outstanding.get() - 1);
        self.free.borrow_mut().push(slot);
        let ticket = entry.take().expect("an answer to a forward under way").ticket;
        if let Origin::Connection(conn) = &ticket.origin {
            conn.away.set(conn.away.get() - 1);
        }
        ticket
    }

    /// Sends what the turn gathered, and wakes the cores that were written to since the last time.
    pub fn flush(&self) {
        let mut is_behind = false;
        for (core, peer) in self.peers.iter().enumerate() {
            let Some(peer) = peer else { continue };
            peer.post();
            is_behind |= !peer.post_letters();
            is_behind |= !peer.refill();
            if peer.unwoken.take() {
                self.io.wake(core);
            }
        }
        if is_behind { self.keep_turning() } else { self.is_behind.set(false) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::limits::CORES_MAX;
    use ringkv_io::executor::wakers::Wakers;
    use ringkv_io::sim::{Faults, World};

    #[test]
    fn the_queues_of_a_core_stay_small_with_any_number_of_cores() {
        assert!((1..=CORES_MAX).all(|cores| bytes_max(cores) <= 6 << 20));
        assert!(112 * bytes_max(112) <= 500 << 20);
    }

    #[test]
    fn mail_beyond_a_short_ring_arrives_in_order_from_an_idle_core() {
        const CORES: usize = 40;
        let (world, wakers, sent) = (World::new(1), Wakers::new(CORES), 5 * ring_slots(CORES) as u64);
        let (machine, mut ends) = (world.add_machine(Faults::default()), mesh(CORES));
        let [sender, receiver] = [0, 1].map(|core| Rc::new(Mailbox::new(world.spawn_core(machine, core, &wakers), ends.remove(0))));
        (0..sent).for_each(|clock| sender.send(1, Mail::Serve { clock }));
        sender.io.clone().set_turn_end(Box::new(move |_| {
            sender.flush();
            false
        }));
        world.wake(machine, 0);
        let mut arrived = Vec::new();
        for _ in 0..5 {
            world.run_for(10 * BEHIND_EVERY);
            while let Some(Mail::Serve { clock }) = receiver.pop(0) {
                arrived.push(clock);
            }
        }
        assert_eq!(arrived, Vec::from_iter(0..sent));
    }
}
