//! Messages: who listens to which channel, on this core and on the others.
//!
//! A message goes out once the writes before it are durable, to other cores by mail. Each core knows how many clients the others have for
//! a channel, so PUBLISH can say how many heard it.
//!
//! Too much may wait for a core that is busy. PUBLISH waits then. Scripts and events of keys cannot: their messages are lost, and the core
//! disconnects its subscribers, who subscribe again. None stays connected and misses something.

use crate::client::{Client, Port, Topic};
use crate::cores::words::Word;
use crate::pubsub::post::{HOST, Post};
use crate::pubsub::subscriptions::{Scope, Subscriptions};
use crate::routing::exposure::Exposure;
use ringkv_runtime::Common;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::mailbox::Letter;
use ringkv_wire::resp::Answer;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

/// Beyond this, messages go to other cores without waiting for the disk.
const HELD_BYTES_MAX: usize = 8 << 20;

/// Whose subscriptions of a kind a core announces to other nodes. Invalidations go to each core, and messages to the gateway.
fn announced_scope(kind: Topic, is_gateway: bool) -> Option<Scope> {
    if kind == Topic::Prefix { Some(Scope::Core) } else { is_gateway.then_some(Scope::Node) }
}

/// See the module.
pub(crate) struct Channels {
    /// Messages for other cores that wait for their receipts, in their order, and their bytes.
    held: RefCell<VecDeque<(Receipt, usize, Word)>>,
    held_bytes: Cell<usize>,
    common: Rc<Common>,
    pub table: RefCell<Subscriptions<Rc<Client>>>,
    pub post: Rc<Post>,
    pub exposure: Exposure,
    /// How many messages were meant for other cores, and how many of those are known to be there. Events of keys do not count.
    pub published: Cell<u64>,
    pub delivered: Cell<u64>,
    /// The cores that may not have all words yet, each with the number of its last one.
    pub owed: RefCell<BTreeMap<usize, u64>>,
    sent: Cell<u64>,
}

impl Channels {
    pub(crate) fn new(common: &Rc<Common>, post: &Rc<Post>, exposure: Exposure) -> Channels {
        Channels {
            post: post.clone(),
            exposure,
            published: Cell::new(0),
            delivered: Cell::new(0),
            owed: RefCell::default(),
            sent: Cell::new(0),
            held: RefCell::default(),
            held_bytes: Cell::new(0),
            common: common.clone(),
            table: RefCell::default(),
        }
    }

    fn announced(&self) -> impl Iterator<Item = (Topic, Scope)> {
        Topic::ALL.into_iter().filter_map(|kind| Some((kind, announced_scope(kind, self.post.is_gateway())?)))
    }

    /// Whether this core has subscriptions to announce to other nodes.
    pub(crate) fn has_announcements(&self) -> bool {
        self.announced().any(|(kind, scope)| self.table.borrow().total(kind, scope) > 0)
    }

    pub(crate) fn announcements(&self) -> Vec<Word> {
        let (table, mut words) = (self.table.borrow(), Vec::new());
        for (kind, scope) in self.announced() {
            words.extend(table.names(kind, scope).map(|(name, it)| Word::Listeners { kind, name: name.into(), count: it.count(scope) }));
        }
        words
    }

    /// Whether a published message may still be on its way.
    #[inline]
    pub(crate) fn is_owing(&self) -> bool {
        self.published.get() != self.delivered.get()
    }

    pub(crate) fn last_held(&self) -> Option<Receipt> {
        self.held.borrow().iter().map(|(receipt, ..)| *receipt).max()
    }

    /// How many clients of the cluster would receive a message.
    pub(crate) fn listeners(&self, kind: Topic, channel: &[u8]) -> usize {
        match self.post.host() {
            Some(host) => host.listeners(kind, channel).unwrap_or(0),
            None => self.table.borrow().matching(kind, channel).map(|(_, subscribers)| subscribers.count(Scope::Cluster)).sum(),
        }
    }

    /// Whether some client of the cluster tracks keys in BCAST mode.
    pub(crate) fn has_prefixes(&self) -> bool {
        self.table.borrow().total(Topic::Prefix, Scope::Cluster) > 0 || self.post.host().is_some_and(|host| host.has_prefixes())
    }

    /// The peers whose clients track one of these keys in BCAST mode.
    pub(crate) fn peers_tracking(&self, keys: &[Vec<u8>]) -> BTreeSet<usize> {
        let table = self.table.borrow();
        let matching = table.names(Topic::Prefix, Scope::Cluster).filter(|(prefix, _)| keys.iter().any(|key| key.starts_with(prefix)));
        matching.flat_map(|(_, subscribers)| subscribers.peers()).chain(self.post.host.get().map(|_| HOST)).collect()
    }

    /// Subscribes a client.
    pub(crate) fn listen_to(&self, client: &Rc<Client>, kind: Topic, name: &[u8]) {
        client.conn.set_listening(true);
        // The Sentinel port has channels of its own (`sentinel::events`).
        if client.about.borrow().port != Port::Sentinel {
            self.set_subscribed(client, kind, name, true);
        }
    }

    pub(crate) fn stop_listening(&self, client: &Rc<Client>, kind: Topic, name: &[u8]) {
        self.set_subscribed(client, kind, name, false);
    }

    fn set_subscribed(&self, client: &Rc<Client>, kind: Topic, name: &[u8], listens: bool) {
        if !self.table.borrow_mut().set_client(kind, name, client.about.borrow().id, listens.then(|| client.clone())) {
            return;
        }
        if client.about.borrow().is_at_replica_port {
            self.table.borrow_mut().count_at_replica_port(kind, name, listens);
            Word::ReplicaListener { kind, name: name.into(), listens }.tell_others(&self.common);
        }
        self.count_word(kind, name, Scope::Core).tell_others(&self.common);
        if let Some(scope) = announced_scope(kind, self.post.is_gateway()) {
            self.post.visits.tell(self.count_word(kind, name, scope));
        }
    }

    /// A peer has so many subscribers now.
    pub(crate) fn set_peer(&self, peer: usize, (kind, name): (Topic, &[u8]), count: usize) {
        self.table.borrow_mut().set_peer(kind, name, peer, count);
        if !Post::is_visitor(peer) && announced_scope(kind, self.post.is_gateway()) == Some(Scope::Node) {
            self.post.visits.tell(self.count_word(kind, name, Scope::Node));
        }
    }

    fn count_word(&self, kind: Topic, name: &[u8], scope: Scope) -> Word {
        Word::Listeners { kind, name: name.into(), count: self.table.borrow().count(kind, name, scope) }
    }

    /// Sends the event of a key to all who listen, once the receipt is fulfilled. No writer waits for it.
    pub(crate) fn notify(&self, channel: &[u8], text: &[u8], receipt: Receipt) {
        let published = self.published.get();
        self.publish_as(Topic::Channel, channel, text, receipt);
        self.published.set(published);
    }

    /// Sends a message to all who listen, once the receipt is fulfilled: how many they are.
    pub(crate) fn publish_as(&self, kind: Topic, channel: &[u8], text: &[u8], receipt: Receipt) -> usize {
        let (count, peers) = match self.post.host() {
            Some(host) => host.listeners(kind, channel).map(|count| (count, [HOST].into())).unwrap_or_default(),
            None => self.deliver(kind, channel, text, receipt),
        };
        let mut word = None;
        for peer in peers {
            let word = word.get_or_insert_with(|| Word::Message { kind, channel: channel.into(), text: text.into() });
            self.send_after(receipt, peer, word.clone());
            self.published.update(|published| published + 1);
        }
        count
    }

    fn may_leave(&self, receipt: Receipt) -> bool {
        receipt.is_fulfilled(&self.common.engine) && self.post.host().is_none_or(|host| host.is_ready())
    }

    fn send(&self, to: usize, word: Word) -> bool {
        self.sent.update(|sent| sent + 1);
        self.owed.borrow_mut().insert(self.post.core_of(to), self.sent.get());
        self.post.send_message(to, word)
    }

    /// Sends a message to another core once the receipt is fulfilled, so that its clients can read what it is about. False: it was lost.
    pub(crate) fn send_after(&self, receipt: Receipt, core: usize, word: Word) -> bool {
        if self.held.borrow().is_empty() && self.may_leave(receipt) {
            return self.send(core, word);
        }
        self.held_bytes.update(|bytes| bytes + size_of::<Word>() + word.bytes());
        self.held.borrow_mut().push_back((receipt, core, word));
        self.send_held();
        true
    }

    /// Called when more of the log is durable.
    pub(crate) fn send_held(&self) {
        let mut held = self.held.borrow_mut();
        while held.front().is_some_and(|(receipt, ..)| self.may_leave(*receipt) || self.held_bytes.get() > HELD_BYTES_MAX) {
            let Some((_, core, word)) = held.pop_front() else { return };
            self.held_bytes.update(|bytes| bytes - size_of::<Word>() - word.bytes());
            self.send(core, word);
        }
    }

    /// Pushes a message to this core's subscribers. Returns how many the cluster has, and the peers that have the others.
    pub(crate) fn deliver(&self, kind: Topic, channel: &[u8], text: &[u8], receipt: Receipt) -> (usize, BTreeSet<usize>) {
        let mut heard = 0;
        let mut is_exposed = false;
        let mut say = |client: &Rc<Client>, words: &[&[u8]]| {
            let (mut out, is_resp3) = (Vec::new(), client.about.borrow().is_resp3);
            let mut answer = Answer { out: &mut out, is_resp3 };
            answer.push(words.len());
            words.iter().for_each(|word| answer.bulk(word));
            let is_at_replica = client.about.borrow().reads_anywhere || client.about.borrow().is_at_replica_port;
            if heard == 0 || is_at_replica && !is_exposed {
                self.exposure.of_message(channel, text, is_at_replica);
                is_exposed = is_at_replica;
            }
            client.push(receipt, &mut out);
            heard += 1;
        };
        let word: &[u8] = if kind == Topic::Shard { b"smessage" } else { b"message" };
        let (mut count, mut peers) = (0, BTreeSet::new());
        for (pattern, subscribers) in self.table.borrow().matching(kind, channel) {
            count += subscribers.count(Scope::Cluster);
            peers.extend(subscribers.peers());
            for client in subscribers.clients() {
                match pattern {
                    Some(pattern) => say(client, &[b"pmessage", pattern, channel, text]),
                    None => say(client, &[word, channel, text]),
                }
            }
        }
        (count, peers)
    }
}
