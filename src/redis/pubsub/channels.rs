//! Subscribes clients, and publishes messages to this core's subscribers and to the peers that have others.
//!
//! A message leaves once the writes before it are committed. Each core encodes it once for all its subscribers. No message is dropped for
//! lack of memory: publishers wait instead (`window`).

use crate::client::{About, Client, Port, Topic};
use crate::cores::words::Word;
use crate::pubsub::events::Subject;
use crate::pubsub::flow::Flow;
use crate::pubsub::post::{HOST, Post, WORD_BYTES, cost};
use crate::pubsub::subscriptions::{Scope, Subscriptions};
use crate::routing::exposure::Exposure;
use ringkv_io::Class;
use ringkv_runtime::Common;
use ringkv_runtime::conn::SharedBytes;
use ringkv_runtime::flow::account::Stage;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::resp::Answer;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

/// A longer message has a buffer apart from its header, which differs by pattern and protocol.
const JOINED_BYTES_MAX: usize = 1024;
/// A message has at most so many bytes of RESP around its strings.
const FRAMING_BYTES_MAX: usize = 64;

/// Who receives a message.
#[derive(Default)]
pub(crate) struct Receivers {
    /// The subscribers in the whole cluster.
    count: usize,
    pub peers: BTreeSet<usize>,
    /// This core has some of them, and is congested.
    is_congested: bool,
}

/// A word that waits for its commit. It counts in the window while it lives.
struct Held {
    /// It includes the receipts of all earlier ones.
    receipt: Receipt,
    peers: Vec<usize>,
    word: Word,
    flow: Rc<Flow>,
}

impl Drop for Held {
    fn drop(&mut self) {
        self.flow.update(|window| window.release(cost(&self.word)));
    }
}

/// Whose subscriptions of a kind a core announces to other nodes. Invalidations go to each core, and messages to the gateway.
fn announced_scope(kind: Topic, is_gateway: bool) -> Option<Scope> {
    if kind == Topic::Prefix { Some(Scope::Core) } else { is_gateway.then_some(Scope::Node) }
}

/// See the module.
pub(crate) struct Channels {
    held: RefCell<VecDeque<Held>>,
    common: Rc<Common>,
    pub table: RefCell<Subscriptions<Rc<Client>>>,
    pub post: Rc<Post>,
    pub exposure: Exposure,
    /// Running totals: the bytes that publishers must wait for, and those that have arrived. Keyspace notifications do not count.
    pub published: Cell<u64>,
    pub delivered: Cell<u64>,
}

impl Channels {
    pub(crate) fn new(common: &Rc<Common>, post: &Rc<Post>, exposure: Exposure) -> Channels {
        Channels {
            post: post.clone(),
            exposure,
            published: Cell::new(0),
            delivered: Cell::new(0),
            held: RefCell::default(),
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
        self.held.borrow().back().map(|held| held.receipt)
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
        let to_host = |count| Receivers { count, peers: [HOST].into(), is_congested: false };
        let receivers = match self.post.host() {
            Some(host) => host.listeners(kind, channel).map(to_host).unwrap_or_default(),
            None => self.deliver(kind, channel, text, receipt),
        };
        if receivers.is_congested || !receivers.peers.is_empty() {
            self.published.update(|published| published + (WORD_BYTES + channel.len() + text.len()) as u64);
        }
        self.send_after(receipt, receivers.peers, || Word::Message { kind, channel: channel.into(), text: text.into() });
        receivers.count
    }

    /// Sends the push messages of a commit, which cannot wait. If they pile up, the next writes of this core or leader wait instead.
    pub(crate) fn for_commit(&self, send: impl FnOnce()) {
        let (flow, common) = (self.post.flow(), self.common.clone());
        let before = flow.window().outstanding();
        send();
        if flow.update(|window| window.count_commit(before)) && !common.pace.set_paused(true, common.io.now(), &common.engine) {
            common.admit.account.count_slowed(Stage::Message);
            drop(self.common.io.spawn(Class::Foreground, async move {
                flow.until(|window| !window.is_full()).await;
                common.pace.set_paused(false, common.io.now(), &common.engine);
            }));
        }
    }

    fn may_leave(&self, receipt: Receipt) -> bool {
        receipt.is_fulfilled(&self.common.engine) && self.post.host().is_none_or(|host| host.is_ready())
    }

    /// Sends a word to peers once the receipt is fulfilled, so that their clients can read what it is about.
    pub(crate) fn send_after(&self, receipt: Receipt, peers: BTreeSet<usize>, word: impl FnOnce() -> Word) {
        if peers.is_empty() {
            return;
        }
        let (word, flow, last) = (word(), self.post.flow(), self.last_held());
        if last.is_none() && self.may_leave(receipt) {
            return self.post.send(peers, &word);
        }
        flow.update(|window| window.hold(cost(&word)));
        self.held.borrow_mut().push_back(Held { receipt: receipt.and(last.unwrap_or_default()), peers: Vec::from_iter(peers), word, flow });
        self.send_held();
    }

    /// Called when more of the log is durable.
    pub(crate) fn send_held(&self) {
        let mut held = self.held.borrow_mut();
        while held.front().is_some_and(|first| self.may_leave(first.receipt))
            && let Some(first) = held.pop_front()
        {
            self.post.send(first.peers.iter().copied(), &first.word);
        }
    }

    /// The log has failed, or this node leads no longer. The next leader may still commit what the held messages are about.
    pub(crate) fn drop_uncommitted(&self) {
        if !self.held.take().is_empty() {
            self.post.send(self.common.other_cores().chain([HOST]), &Word::Missed);
        }
    }

    /// Encodes a push message of about `bytes` into a buffer for many clients.
    pub(crate) fn encode(&self, bytes: usize, is_resp3: bool, write: impl FnOnce(&mut Answer<'_>)) -> SharedBytes {
        let mut out = Vec::with_capacity(bytes + FRAMING_BYTES_MAX);
        write(&mut Answer { out: &mut out, is_resp3 });
        SharedBytes::charged(&self.common.admit.account, out)
    }

    /// Pushes a message to this core's subscribers.
    pub(crate) fn deliver(&self, kind: Topic, channel: &[u8], text: &[u8], receipt: Receipt) -> Receivers {
        let (mut receivers, mut body, mut has_clients, mut is_at_replica) = (Receivers::default(), None, false, false);
        let (bytes, is_joined) = (channel.len() + text.len(), channel.len() + text.len() <= JOINED_BYTES_MAX);
        let write_body = |answer: &mut Answer<'_>| {
            answer.bulk(channel);
            answer.bulk(text);
        };
        let subject = Subject::of(channel, text);
        for (pattern, subscribers) in self.table.borrow().matching(kind, channel) {
            receivers.count += subscribers.count(Scope::Cluster);
            receivers.peers.extend(subscribers.peers());
            let write_head = |answer: &mut Answer<'_>| {
                write_header(answer, kind, pattern);
                if is_joined {
                    write_body(answer);
                }
            };
            let (mut heads, head_bytes) = ([None, None], pattern.map_or(0, <[u8]>::len) + if is_joined { bytes } else { 0 });
            for client in subscribers.clients() {
                let About { is_resp3, reads_anywhere, is_at_replica_port, user, .. } = *client.about.borrow();
                if subject.is_some_and(|subject| !subject.is_shown_to(&self.common, user)) {
                    continue;
                }
                has_clients = true;
                is_at_replica |= reads_anywhere || is_at_replica_port;
                client.push_shared(
                    receipt,
                    heads[usize::from(is_resp3)].get_or_insert_with(|| self.encode(head_bytes, is_resp3, write_head)),
                );
                if !is_joined {
                    client.push_shared(receipt, body.get_or_insert_with(|| self.encode(bytes, is_resp3, write_body)));
                }
            }
        }
        if has_clients {
            self.exposure.of_message(channel, text, is_at_replica);
            receivers.is_congested = self.post.count_pushed(WORD_BYTES + bytes);
        }
        receivers
    }
}

/// Writes what comes before the channel of a message.
fn write_header(answer: &mut Answer<'_>, kind: Topic, pattern: Option<&[u8]>) {
    if let Some(pattern) = pattern {
        answer.push(4);
        answer.bulk(b"pmessage");
        answer.bulk(pattern);
    } else {
        answer.push(3);
        answer.bulk(if kind == Topic::Shard { b"smessage" } else { b"message" });
    }
}
