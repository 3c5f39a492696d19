//! Takes words and questions (`words`) to the client sides of other nodes. No group takes part in that.
//!
//! A core *visits* every other node: it opens a stream there, and announces its subscriptions. To the cores of that node, a visitor
//! looks like one more core. Their words come back over its stream, so it knows when it may have missed one.
//!
//! Tracking clients and monitors make their own core visit. One core, the *gateway*, visits for the Pub/Sub subscribers of all cores. So
//! a message crosses to each node once.
//!
//! | file | contents |
//! | --- | --- |
//! | `visits` | a core's streams to other nodes |
//! | `visitors` | their other ends |
//! | `delivery` | the words of a leader; a publisher's wait |
//! | `backpressure` | acknowledgements and congestion |

mod backpressure;
mod delivery;
pub(crate) mod visitors;
pub(crate) mod visits;

use crate::client::Topic;
use crate::cores::words::{Question, Told, Word};
use crate::pubsub::flow::Flow;
use crate::pubsub::subscriptions::VISITORS_FROM;
use ringkv_keyspace::messages::coded::coded_enum;
use ringkv_runtime::Common;
use ringkv_runtime::flow::account::Lease;
use ringkv_runtime::mailbox::Letter;
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

/// The core that receives the Pub/Sub messages of other nodes.
pub(crate) const GATEWAY: u16 = 0;
/// The leader of a group gives words for clients to the core that it runs on.
pub(crate) const HOST: usize = usize::MAX;

/// The tickets with which a visitor says whether its node is congested.
const CONGESTED: u64 = u64::MAX - 1;
const UNCONGESTED: u64 = u64::MAX - 2;
/// What a word takes in a queue, beside its payload.
pub(crate) const WORD_BYTES: usize = 192;

pub(crate) fn cost(word: &Word) -> usize {
    WORD_BYTES + word.bytes()
}

enum Frame {
    Word(Word),
    Ask(u64, Question),
    Told(u64, Told),
    /// The visitor has taken so many words.
    Taken(u64),
    /// The node stops, and will have sent all its messages when the stream ends.
    Bye,
}

coded_enum!(Frame { 0 => Word(word), 1 => Ask(ticket, question), 2 => Told(ticket, told), 3 => Taken(count), 4 => Bye });

/// The client side of the core that a leader runs on.
pub(crate) trait Host {
    /// Takes a word of the leader to the clients that it is for.
    fn pass_on(self: Rc<Self>, word: Word);
    /// How many would hear a message. None: it need not be sent.
    fn listeners(&self, kind: Topic, channel: &[u8]) -> Option<usize>;
    fn has_prefixes(&self) -> bool;
    /// Whether it knows who listens at other nodes. If not, it begins to ask them.
    fn is_ready(self: Rc<Self>) -> bool;
    fn flow(&self) -> Rc<Flow>;
    /// Called after messages were sent or pushed.
    fn regulate(self: Rc<Self>);
}

/// The ways from one client side to all others.
pub(crate) struct Post {
    common: Rc<Common>,
    /// Set at the leader of a group.
    pub host: OnceCell<Weak<dyn Host>>,
    /// The client side that this belongs to.
    pub owner: OnceCell<Weak<dyn Host>>,
    own_flow: Rc<Flow>,
    /// The cores that have not acknowledged all words, each with the window's position after its last one.
    unacknowledged: RefCell<BTreeMap<usize, usize>>,
    pub visits: visits::Visits,
    visitors: visitors::Visitors,
}

impl Post {
    pub(crate) fn new(common: &Rc<Common>, in_transit: &Rc<Lease>) -> Post {
        let (host, owner, unacknowledged, visits, visitors) = Default::default();
        let own_flow = Rc::new(Flow::new(&common.admit.account, in_transit));
        Post { common: common.clone(), host, owner, own_flow, unacknowledged, visits, visitors }
    }

    /// The flow control of this core.
    pub(crate) fn flow(&self) -> Rc<Flow> {
        self.host().map_or_else(|| self.own_flow.clone(), |host| host.flow())
    }

    fn regulate(&self) {
        if let Some(owner) = self.owner.get().and_then(Weak::upgrade) {
            owner.regulate();
        }
    }

    fn congestion_frame(&self) -> Frame {
        let is_congested = self.own_flow.window().congested().any(|receiver| !Post::is_visitor(receiver));
        Frame::Ask(if is_congested { CONGESTED } else { UNCONGESTED }, Question::Nothing)
    }

    /// Counts bytes that were pushed to clients of this core. Returns whether it was congested before.
    pub(crate) fn count_pushed(&self, bytes: usize) -> bool {
        let was_congested = self.own_flow.update(|window| window.count_excess(self.common.core().into(), bytes));
        self.regulate();
        was_congested
    }

    #[inline]
    pub(crate) fn host(&self) -> Option<Rc<dyn Host>> {
        self.host.get()?.upgrade()
    }

    pub(crate) fn is_gateway(&self) -> bool {
        self.common.core() == GATEWAY
    }

    pub(crate) fn is_visitor(to: usize) -> bool {
        to >= VISITORS_FROM
    }

    /// The core that gets the words for a core or a visitor.
    pub(crate) fn core_of(&self, to: usize) -> usize {
        to.checked_sub(VISITORS_FROM).map_or(to, |number| number % self.common.mailbox.cores())
    }

    /// Sends a word to some peers, and counts it in the window once.
    pub(crate) fn send(&self, peers: impl IntoIterator<Item = usize>, word: &Word) {
        let mut position = None;
        for peer in peers {
            if peer != HOST {
                let position = *position.get_or_insert_with(|| self.count_sent(word));
                self.unacknowledged.borrow_mut().insert(self.core_of(peer), position);
                self.own_flow.update(|window| window.count_excess(peer, cost(word)));
            }
            self.route(peer, word.clone());
        }
    }

    fn count_sent(&self, word: &Word) -> usize {
        self.own_flow.update(|window| window.send(cost(word)));
        self.regulate();
        self.own_flow.window().position()
    }

    /// Sends a word without flow control.
    pub(crate) fn route(&self, peer: usize, word: Word) {
        match self.core_of(peer) {
            _ if peer == HOST => _ = self.host().map(|host| host.pass_on(word)),
            core if core == peer => word.send(&self.common, core),
            core if core == usize::from(self.common.core()) => self.visitors.send(Some(peer), word),
            core => Word::For(Some(peer), Box::new(word)).send(&self.common, core),
        }
    }

    /// Says to all cores and nodes what the clients of this core listen to.
    pub(crate) fn tell_interest(&self, word: Word) {
        word.tell_others(&self.common);
        self.visits.tell(word);
    }
}
