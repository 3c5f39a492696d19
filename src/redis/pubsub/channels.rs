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
use crate::routing::exposure::Exposure;
use ringkv_command::glob::fits;
use ringkv_runtime::Common;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::mailbox::Letter;
use ringkv_wire::resp::Answer;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

/// Beyond this, messages go to other cores without waiting for the disk.
const HELD_BYTES_MAX: usize = 8 << 20;

/// Names with those who listen, by kind.
type Names<T> = [BTreeMap<Vec<u8>, T>; Topic::ALL.len()];

/// See the module.
pub(crate) struct Channels {
    /// Messages for other cores that wait for their receipts, in their order, and their bytes.
    held: RefCell<VecDeque<(Receipt, usize, Word)>>,
    held_bytes: Cell<usize>,
    common: Rc<Common>,
    here: RefCell<Names<Vec<Rc<Client>>>>,
    /// How many each other core or visitor has.
    elsewhere: RefCell<Names<BTreeMap<usize, usize>>>,
    /// How many of this node's listeners came through the replica port.
    at_replica_port: RefCell<Names<usize>>,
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
            here: RefCell::default(),
            elsewhere: RefCell::default(),
            at_replica_port: RefCell::default(),
        }
    }

    /// Whether a client of this core listens.
    pub(crate) fn has_own(&self) -> bool {
        self.here.borrow().iter().any(|names| !names.is_empty())
    }

    /// The words that tell another node of them.
    pub(crate) fn own_interests(&self) -> Vec<Word> {
        let here = self.here.borrow();
        let of_kind =
            |kind| here[kind as usize].iter().map(move |(name, all)| Word::Listeners { kind, name: name[..].into(), count: all.len() });
        Topic::ALL.into_iter().flat_map(of_kind).collect()
    }

    /// Whether a published message may still be on its way.
    #[inline]
    pub(crate) fn is_owing(&self) -> bool {
        self.published.get() != self.delivered.get()
    }

    pub(crate) fn last_held(&self) -> Option<Receipt> {
        self.held.borrow().iter().map(|(receipt, ..)| *receipt).max()
    }

    /// Channels that somebody of this node listens to, with how many do; those that fit a pattern.
    pub(crate) fn active(&self, pattern: Option<&[u8]>) -> BTreeMap<Vec<u8>, usize> {
        self.active_as(Topic::Channel, pattern)
    }

    /// The same for names of any kind.
    pub(crate) fn active_as(&self, kind: Topic, pattern: Option<&[u8]>) -> BTreeMap<Vec<u8>, usize> {
        self.active_among(kind, pattern, false)
    }

    /// The same, and `with_visitors` also at the other nodes.
    pub(crate) fn active_among(&self, kind: Topic, pattern: Option<&[u8]>, with_visitors: bool) -> BTreeMap<Vec<u8>, usize> {
        let mut all: BTreeMap<Vec<u8>, usize> = BTreeMap::new();
        for (name, clients) in &self.here.borrow()[kind as usize] {
            *all.entry(name.clone()).or_default() += clients.len();
        }
        for (name, counts) in &self.elsewhere.borrow()[kind as usize] {
            *all.entry(name.clone()).or_default() +=
                counts.iter().filter(|(at, _)| with_visitors || !Post::is_visitor(**at)).map(|(_, count)| count).sum::<usize>();
        }
        all.retain(|name, count| *count > 0 && pattern.is_none_or(|pattern| fits(pattern, name)));
        all
    }

    /// The same for the listeners at this node's replica port, or for those at its other ports.
    pub(crate) fn active_at_port(&self, kind: Topic, pattern: Option<&[u8]>, is_replica_port: bool) -> BTreeMap<Vec<u8>, usize> {
        let mut all = self.active_as(kind, pattern);
        all.retain(|name, count| {
            let at_replica_port = self.at_replica_port.borrow()[kind as usize].get(name).copied().unwrap_or(0);
            *count = if is_replica_port { at_replica_port } else { count.saturating_sub(at_replica_port) };
            *count > 0
        });
        all
    }

    /// How many would hear a message.
    pub(crate) fn listeners(&self, kind: Topic, channel: &[u8]) -> usize {
        let here = self.here.borrow();
        let patterns = here[Topic::Pattern as usize].iter().filter(|(pattern, _)| kind == Topic::Channel && fits(pattern, channel));
        let patterns = patterns.map(|(_, clients)| clients.len());
        let others = self.listeners_elsewhere(kind, channel);
        here[kind as usize].get(channel).map_or(0, Vec::len) + patterns.sum::<usize>() + others.values().sum::<usize>()
    }

    /// The same of each other core.
    fn listeners_elsewhere(&self, kind: Topic, channel: &[u8]) -> BTreeMap<usize, usize> {
        let (elsewhere, mut cores) = (self.elsewhere.borrow(), BTreeMap::new());
        let patterns = elsewhere[Topic::Pattern as usize].iter().filter(|(pattern, _)| kind == Topic::Channel && fits(pattern, channel));
        for counts in elsewhere[kind as usize].get(channel).into_iter().chain(patterns.map(|(_, counts)| counts)) {
            counts.iter().for_each(|(at, count)| *cores.entry(*at).or_default() += count);
        }
        cores.extend(self.post.host().and_then(|host| host.listeners(kind, channel)).map(|count| (HOST, count)));
        cores
    }

    /// Different patterns that somebody listens to.
    pub(crate) fn patterns(&self) -> usize {
        self.active_as(Topic::Pattern, None).len()
    }

    /// Somebody wants to know of changed keys by their beginnings.
    pub(crate) fn has_prefixes(&self) -> bool {
        let at = Topic::Prefix as usize;
        !self.here.borrow()[at].is_empty()
            || !self.elsewhere.borrow()[at].is_empty()
            || self.post.host().is_some_and(|host| host.has_prefixes())
    }

    /// Clients of this core by the beginnings of keys that they want to know of.
    pub(crate) fn by_prefix(&self) -> Vec<(Vec<u8>, Vec<Rc<Client>>)> {
        self.here.borrow()[Topic::Prefix as usize].iter().map(|(prefix, clients)| (prefix.clone(), clients.clone())).collect()
    }

    /// Other cores with clients that want to know of such a key.
    pub(crate) fn cores_with_prefix(&self, is_wanted: impl Fn(&[u8]) -> bool) -> BTreeSet<usize> {
        let elsewhere = self.elsewhere.borrow();
        let wanted: Vec<_> = elsewhere[Topic::Prefix as usize].iter().filter(|(prefix, _)| is_wanted(prefix)).collect();
        wanted.iter().flat_map(|(_, counts)| counts.keys().copied()).chain(self.post.host.get().map(|_| HOST)).collect()
    }
}

impl Channels {
    fn tell_listeners(&self, kind: Topic, name: &[u8], count: usize) {
        self.post.tell_interest(Word::Listeners { kind, name: name.into(), count });
    }

    fn tell_port(&self, client: &Client, kind: Topic, name: &[u8], listens: bool) {
        if client.about.borrow().is_at_replica_port {
            self.count_at_replica_port(kind, name, listens);
            Word::ReplicaListener { kind, name: name.into(), listens }.tell_others(&self.common);
        }
    }

    /// See `Word::ReplicaListener`.
    pub(crate) fn count_at_replica_port(&self, kind: Topic, name: &[u8], listens: bool) {
        let names = &mut self.at_replica_port.borrow_mut()[kind as usize];
        let count = names.remove(name).unwrap_or(0).saturating_add_signed(if listens { 1 } else { -1 });
        if count > 0 {
            names.insert(name.to_vec(), count);
        }
    }

    /// A client listens from now on.
    pub(crate) fn listen_to(&self, client: &Rc<Client>, kind: Topic, name: &[u8]) {
        // The Sentinel port has channels of its own (`sentinel::events`).
        if client.about.borrow().port == Port::Sentinel {
            return client.conn.set_listening(true);
        }
        let mut here = self.here.borrow_mut();
        let clients = here[kind as usize].entry(name.to_vec()).or_default();
        if !clients.iter().any(|other| Rc::ptr_eq(other, client)) {
            clients.push(client.clone());
            client.conn.set_listening(true);
            self.tell_port(client, kind, name, true);
            self.tell_listeners(kind, name, clients.len());
        }
    }

    pub(crate) fn stop_listening(&self, client: &Rc<Client>, kind: Topic, name: &[u8]) {
        let mut here = self.here.borrow_mut();
        let names = &mut here[kind as usize];
        let Some(clients) = names.get_mut(name) else { return };
        if let Some(at) = clients.iter().position(|other| Rc::ptr_eq(other, client)) {
            clients.remove(at);
            self.tell_port(client, kind, name, false);
        }
        let count = clients.len();
        if count == 0 {
            names.remove(name);
        }
        self.tell_listeners(kind, name, count);
    }

    /// Sends the event of a key to all who listen, once the receipt is fulfilled. No writer waits for it.
    pub(crate) fn notify(&self, channel: &[u8], text: &[u8], receipt: Receipt) {
        let published = self.published.get();
        self.publish_as(Topic::Channel, channel, text, receipt);
        self.published.set(published);
    }

    /// Sends a message to all who listen, once the receipt is fulfilled: how many they are.
    pub(crate) fn publish_as(&self, kind: Topic, channel: &[u8], text: &[u8], receipt: Receipt) -> usize {
        let (mut heard, mut word) = (self.deliver(kind, channel, text, receipt), None);
        for (to, count) in self.listeners_elsewhere(kind, channel) {
            let word = word.get_or_insert_with(|| Word::Message { kind, channel: channel.into(), text: text.into() });
            heard += if self.send_after(receipt, to, word.clone()) { count } else { 0 };
            self.published.update(|published| published + 1);
        }
        heard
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

    /// Sends a message to those of this core who listen: how many they are.
    pub(crate) fn deliver(&self, kind: Topic, channel: &[u8], text: &[u8], receipt: Receipt) -> usize {
        let here = self.here.borrow();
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
        for client in here[kind as usize].get(channel).into_iter().flatten() {
            say(client, &[word, channel, text]);
        }
        let patterns = here[Topic::Pattern as usize].iter().filter(|(pattern, _)| kind == Topic::Channel && fits(pattern, channel));
        for (pattern, clients) in patterns {
            clients.iter().for_each(|client| say(client, &[b"pmessage", pattern, channel, text]));
        }
        heard
    }

    /// A visitor has left.
    pub(crate) fn forget_listeners_of(&self, visitor: usize) {
        for names in self.elsewhere.borrow_mut().iter_mut() {
            names.retain(|_, counts| counts.remove(&visitor).is_none() || !counts.is_empty());
        }
    }

    /// Another core has so many clients now that listen there.
    pub(crate) fn hear_of_listeners(&self, from: usize, (kind, name): (Topic, &[u8]), count: usize) {
        let mut elsewhere = self.elsewhere.borrow_mut();
        let names = &mut elsewhere[kind as usize];
        let counts = names.entry(name.to_vec()).or_default();
        _ = if count > 0 { counts.insert(from, count) } else { counts.remove(&from) };
        if counts.is_empty() {
            names.remove(name);
        }
    }
}
