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

mod delivery;
pub(crate) mod visitors;
pub(crate) mod visits;

use crate::client::Topic;
use crate::cores::words::{Question, Told, Word};
use crate::pubsub::subscriptions::VISITORS_FROM;
use ringkv_keyspace::coded::coded_enum;
use ringkv_runtime::Common;
use std::cell::OnceCell;
use std::rc::{Rc, Weak};

/// The core that receives the Pub/Sub messages of other nodes.
pub(crate) const GATEWAY: u16 = 0;
/// The leader of a group gives words for clients to the core that it runs on.
pub(crate) const HOST: usize = usize::MAX;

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
}

/// The ways from one client side to all others.
pub(crate) struct Post {
    common: Rc<Common>,
    /// Set at the leader of a group.
    pub host: OnceCell<Weak<dyn Host>>,
    pub visits: visits::Visits,
    visitors: visitors::Visitors,
}

impl Post {
    pub(crate) fn new(common: &Rc<Common>) -> Post {
        Post { common: common.clone(), host: OnceCell::new(), visits: Default::default(), visitors: Default::default() }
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

    /// Sends a word that nobody can wait with. False: it was lost, and the receiver will hear of that.
    pub(crate) fn send_message(&self, to: usize, word: Word) -> bool {
        match self.core_of(to) {
            _ if to == HOST => self.host().map(|host| host.pass_on(word)).is_some(),
            core if core == to => word.send_message(&self.common, core),
            core if core == usize::from(self.common.core()) => self.visitors.send(Some(to), word),
            core => Word::For(Some(to), Box::new(word)).send_message(&self.common, core),
        }
    }

    /// Says to all cores and nodes what the clients of this core listen to.
    pub(crate) fn tell_interest(&self, word: Word) {
        word.tell_others(&self.common);
        self.visits.tell(word);
    }
}
