//! Clients that keep copies of keys (CLIENT TRACKING), and how they are told of changes.
//!
//! Each core remembers who has read which of its keys, and tells them once, at the next change. Clients in BCAST mode are told of all keys
//! that begin with their prefixes, in whatever database; who they are stands with the channels (`Kind::Prefix`).
//!
//! As in Redis, the databases share their tracked keys. Each strict namespace has its own. A client in BCAST mode is told only of keys that
//! its user may see.
//!
//! What a client has read stays with the core where it did. When its connection moves to another core, all of its copies are declared void.
//! So are those of everybody when a database is emptied.

use crate::client::{Client, Clients, Topic};
use crate::cores::words::{News, Word};
use crate::pubsub::channels::Channels;
use crate::pubsub::post::HOST;
use crate::pubsub::subscriptions::Scope;
use ringkv_base::checksum::hash64;
use ringkv_base::limits::TENANTS_VERSION;
use ringkv_base::record::SLOT_BITS;
use ringkv_command::db::{Space, Writes};
use ringkv_command::table::{Flag, find};
use ringkv_io::Class;
use ringkv_keyspace::database::DatabasePart;
use ringkv_keyspace::execution::program::Step;
use ringkv_keyspace::places::is_strict;
use ringkv_runtime::conn::SharedBytes;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::resp::Answer;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

/// What a remembered key takes beside its name.
const KEY_BYTES: usize = 128;
/// Keys that are forgotten at a time when there are too many.
const FORGOTTEN_AT_ONCE: usize = 100;
/// The same twice a second, for when the limit was made lower.
const FORGOTTEN_LATER: usize = 10_000;

/// The channel on which clients of RESP2 hear of changed keys.
pub(super) const CHANNEL: &[u8] = b"__redis__:invalidate";

/// A key and who has read it, by their numbers in order.
struct Tracked {
    key: Box<[u8]>,
    clients: Vec<u64>,
}

/// An invalidation of some keys, or of all. It is encoded at most once for RESP2 and once for RESP3.
struct Invalidation<'a> {
    keys: Option<&'a [Vec<u8>]>,
    encoded: [OnceCell<SharedBytes>; 2],
}

impl<'a> Invalidation<'a> {
    fn of(keys: Option<&'a [Vec<u8>]>) -> Invalidation<'a> {
        Invalidation { keys, encoded: Default::default() }
    }

    fn write(&self, answer: &mut Answer<'_>) {
        if answer.is_resp3 {
            answer.push(2);
            answer.bulk(b"invalidate");
        } else {
            answer.push(3);
            answer.bulk(b"message");
            answer.bulk(CHANNEL);
        }
        let Some(keys) = self.keys else { return answer.null() };
        answer.array(keys.len());
        for key in keys {
            answer.bulk(key);
        }
    }
}

/// What a core remembers.
pub(crate) struct Tracking {
    clients: Rc<Clients>,
    channels: Rc<Channels>,
    readers: Readers,
    /// Whose command runs now.
    acting: Cell<u64>,
    /// The client that caches what the running command reads.
    reader: Cell<Option<u64>>,
    /// Some readers may be clients of other cores.
    has_far_readers: Cell<bool>,
    /// The clients of this core that have sent CLIENT TRACKING ON.
    caching: RefCell<BTreeSet<u64>>,
}

/// Who has read which keys.
#[derive(Default)]
struct Readers {
    /// By the keys' hashes, so that one is easily drawn, and then by `scope_of`.
    keys: RefCell<BTreeMap<(u64, u8), Tracked>>,
    bytes: Cell<usize>,
}

fn scope_of(volume: u8) -> u8 {
    if is_strict(volume) { volume } else { 0 }
}

impl Readers {
    fn has_keys(&self) -> bool {
        !self.keys.borrow().is_empty()
    }

    /// Keys that are remembered, and for how many clients in all.
    fn sizes(&self) -> (usize, usize) {
        let keys = self.keys.borrow();
        (keys.len(), keys.values().map(|tracked| tracked.clients.len()).sum())
    }

    /// Remembers a reader. Gives who is to be told early because two keys have the same hash.
    fn add(&self, volume: u8, key: &[u8], client: u64) -> Option<Tracked> {
        let mut keys = self.keys.borrow_mut();
        let place = (hash64(key), scope_of(volume));
        let other = keys.get(&place).is_some_and(|tracked| *tracked.key != *key).then(|| keys.remove(&place)).flatten();
        let tracked = keys.entry(place).or_insert_with(|| {
            self.bytes.set(self.bytes.get() + KEY_BYTES + key.len());
            Tracked { key: key.into(), clients: Vec::new() }
        });
        if let Err(at) = tracked.clients.binary_search(&client) {
            tracked.clients.insert(at, client);
            self.bytes.set(self.bytes.get() + size_of::<u64>());
        }
        other.inspect(|other| self.let_go(other))
    }

    fn let_go(&self, tracked: &Tracked) {
        self.bytes.set(self.bytes.get() - KEY_BYTES - tracked.key.len() - tracked.clients.len() * size_of::<u64>());
    }

    /// Forgets a key: who has read it.
    fn take(&self, volume: u8, key: &[u8]) -> Option<Tracked> {
        let mut keys = self.keys.borrow_mut();
        let place = (hash64(key), scope_of(volume));
        keys.get(&place).filter(|tracked| *tracked.key == *key)?;
        keys.remove(&place).inspect(|tracked| self.let_go(tracked))
    }

    /// Forgets a key that is drawn at random, if there are too many. `keys_max` may be 0: as many as there is memory for.
    fn take_surplus(&self, keys_max: usize, bytes_max: usize, random: u64) -> Option<Tracked> {
        let mut keys = self.keys.borrow_mut();
        let has_surplus = keys_max > 0 && keys.len() > keys_max || self.bytes.get() > bytes_max;
        let place = keys.range((random, 0)..).next().or_else(|| keys.iter().next()).map(|(place, _)| *place).filter(|_| has_surplus)?;
        keys.remove(&place).inspect(|tracked| self.let_go(tracked))
    }

    /// Forgets all keys, and hands them to who gives their memory back.
    fn take_all(&self) -> BTreeMap<(u64, u8), Tracked> {
        self.bytes.set(0);
        self.keys.take()
    }
}

impl Tracking {
    pub(crate) fn new(clients: &Rc<Clients>, channels: &Rc<Channels>) -> Tracking {
        let (clients, channels, readers) = (clients.clone(), channels.clone(), Readers::default());
        Tracking {
            clients,
            channels,
            readers,
            acting: Cell::new(0),
            reader: Cell::new(None),
            has_far_readers: Cell::new(false),
            caching: RefCell::default(),
        }
    }

    pub(crate) fn set_caching(&self, id: u64, caches: bool) {
        _ = if caches { self.caching.borrow_mut().insert(id) } else { self.caching.borrow_mut().remove(&id) };
    }

    pub(crate) fn has_clients(&self) -> bool {
        !self.caching.borrow().is_empty()
    }

    /// Somebody may want to hear of changed keys.
    pub(crate) fn is_on(&self) -> bool {
        self.readers.has_keys() || self.channels.has_prefixes()
    }

    /// Keys that are remembered, and for how many clients in all.
    pub(crate) fn sizes(&self) -> (usize, usize) {
        self.readers.sizes()
    }

    /// A client's commands are about to run. Where it keeps copies of what they read, that is noted at the database.
    pub(crate) fn begin<'a>(&self, client: &Client, database: &DatabasePart, steps: impl Iterator<Item = Step<'a>>) {
        self.acting.set(client.about.borrow().id);
        if client.keeps_reads() {
            self.begin_reads(client, database, keys_read_by(steps));
        }
    }

    fn begin_reads(&self, client: &Client, database: &DatabasePart, keys: Vec<Vec<u8>>) {
        self.reader.set(Some(client.about.borrow().id));
        self.has_far_readers.update(|has| has || client.job.is_some());
        database.reads.replace(Some(keys));
    }

    /// Runs a long command, and tracks the keys that it has noted in `DatabasePart::reads` after each slice. So a key that expires or
    /// changes before the command ends is invalidated, too.
    pub(crate) async fn track_slices<T>(&self, client: &Client, database: &DatabasePart, mut run: Pin<&mut impl Future<Output = T>>) -> T {
        poll_fn(|context| {
            if client.keeps_reads() {
                self.begin_reads(client, database, Vec::new());
            }
            let polled = run.as_mut().poll(context);
            self.track_reads(database, Receipt::FULFILLED);
            self.end(database);
            polled
        })
        .await
    }

    /// Moves the keys that the running command has read into the tracking table.
    #[inline]
    fn track_reads(&self, database: &DatabasePart, receipt: Receipt) {
        if let Some(reader) = self.reader.get()
            && let Some(reads) = database.reads.borrow_mut().as_mut()
        {
            let count = reads.len();
            for key in reads.drain(..) {
                self.readers.add(database.volume, &key, reader).iter().for_each(|early| self.tell_readers(early, 0, receipt));
            }
            self.forget_surplus(count + FORGOTTEN_AT_ONCE);
        }
    }

    /// They have run.
    pub(crate) fn end(&self, database: &DatabasePart) {
        self.acting.set(0);
        if self.reader.take().is_some() {
            database.reads.take();
        }
    }

    /// Commands have run: remembers what they read, and tells who keeps copies of what they wrote.
    pub(crate) fn wrote(&self, database: &DatabasePart, writes: &Writes, receipt: Receipt) {
        self.track_reads(database, receipt);
        self.wrote_as(self.acting.get(), database.volume, writes, receipt);
    }

    /// Remembers a read of a crossing command. Its client may be on another core.
    pub(crate) fn has_read(&self, client: u64, volume: u8, key: &[u8]) {
        self.has_far_readers.set(true);
        self.readers.add(volume, key, client).iter().for_each(|early| self.tell_readers(early, 0, Receipt::FULFILLED));
        self.forget_surplus(FORGOTTEN_AT_ONCE);
    }

    /// Some keys at these places have left for another core, which does not know their readers.
    pub(crate) fn moved(&self, volume: u8, places: &Range<u64>, has_left: impl Fn(&[u8]) -> bool) {
        let keys = self.readers.keys.borrow();
        let within = keys.range((places.start << SLOT_BITS, 0)..).take_while(|((hash, _), _)| *hash >> SLOT_BITS < places.end);
        let left: Vec<_> = within.map(|(_, tracked)| &tracked.key).filter(|key| has_left(key)).cloned().collect();
        drop(keys);
        left.iter().filter_map(|key| self.readers.take(volume, key)).for_each(|tracked| self.tell_readers(&tracked, 0, Receipt::FULFILLED));
    }

    /// Tells who keeps copies of what the client `by` has written.
    #[inline]
    pub(crate) fn wrote_as(&self, by: u64, volume: u8, writes: &Writes, receipt: Receipt) {
        if writes.rows().is_empty() || !self.is_on() {
            return;
        }
        let keys = writes.rows().iter().filter(|write| write.space == Space::Keys).map(|write| write.key.clone()).collect();
        self.channels.for_commit(|| self.changed(volume, keys, by, receipt));
    }

    /// These keys have changed, or expired.
    pub(crate) fn changed(&self, volume: u8, keys: Vec<Vec<u8>>, by: u64, receipt: Receipt) {
        for key in &keys {
            self.readers.take(volume, key).iter().for_each(|tracked| self.tell_readers(tracked, by, receipt));
        }
        if !keys.is_empty() && self.channels.has_prefixes() {
            self.broadcast(Some(volume), keys.into(), by, receipt);
        }
    }

    /// Invalidates keys for the clients in BCAST mode, on all cores and nodes. During an upgrade, the volume may be unknown.
    pub(crate) fn broadcast(&self, volume: Option<u8>, keys: Arc<[Vec<u8>]>, by: u64, receipt: Receipt) {
        self.tell_by_prefix(volume, &keys, by, receipt);
        self.channels.send_after(receipt, self.channels.peers_tracking(&keys), || {
            Word::Cached(match volume.filter(|_| self.clients.common.node.has_version(TENANTS_VERSION)) {
                Some(volume) => News::ChangedIn { volume, keys, by },
                None => News::Changed { keys, by },
            })
        });
    }

    fn tell_readers(&self, tracked: &Tracked, by: u64, receipt: Receipt) {
        if self.has_far_readers.get() && tracked.clients.iter().any(|id| self.clients.get(*id).is_none()) {
            // The invalidation leaves before the commit, so no read may skip that write.
            self.clients.shared.exposed.update(|exposed| exposed.and(receipt));
            let news = News::Read { key: tracked.key[..].into(), clients: tracked.clients[..].into(), by };
            self.tell_cores(&Word::Cached(news));
        }
        self.tell_readers_here(&tracked.key, &tracked.clients, by, receipt);
    }

    fn tell_readers_here(&self, key: &[u8], clients: &[u64], by: u64, receipt: Receipt) {
        let key = [key.to_vec()];
        let invalidation = Invalidation::of(Some(&key));
        for client in clients.iter().filter_map(|id| self.clients.get(*id)) {
            let wants =
                client.about.borrow().tracking.as_ref().is_some_and(|mode| !(mode.is_broadcast || mode.skips_own && is(&client, by)));
            if wants {
                self.invalidate(&client, &invalidation, receipt);
            }
        }
    }

    fn tell_by_prefix(&self, volume: Option<u8>, keys: &[Vec<u8>], by: u64, receipt: Receipt) {
        for (prefix, subscribers) in self.channels.table.borrow().names(Topic::Prefix, Scope::Core) {
            let meant: Vec<Vec<u8>> = keys.iter().filter(|key| key.starts_with(prefix)).cloned().collect();
            let invalidation = Invalidation::of(Some(&meant));
            let skips = |client: &Client| is(client, by) && client.about.borrow().tracking.as_ref().is_none_or(|mode| mode.skips_own);
            for client in subscribers.clients().take_while(|_| !meant.is_empty()).filter(|client| !skips(client)) {
                let grant = self.clients.common.grant(client.about.borrow().user);
                if grant.is_unbounded() {
                    self.invalidate(client, &invalidation, receipt);
                } else if let Some(volume) = volume {
                    let namespace = self.clients.common.node.redis().strict.name_of(volume);
                    let seen = Vec::from_iter(meant.iter().filter(|key| grant.sees(namespace.as_deref(), Some(key))).cloned());
                    if !seen.is_empty() {
                        self.void(client, Some(&seen), receipt);
                    }
                } else {
                    self.void(client, None, receipt);
                }
            }
        }
    }

    /// Tells a client, or who is told in its place, that its copies of these keys are void, or all.
    pub(crate) fn void(&self, client: &Rc<Client>, keys: Option<&[Vec<u8>]>, receipt: Receipt) {
        self.invalidate(client, &Invalidation::of(keys), receipt);
    }

    fn invalidate(&self, client: &Rc<Client>, invalidation: &Invalidation<'_>, receipt: Receipt) {
        let (redirect, is_gone) = match &client.about.borrow().tracking {
            Some(mode) => (mode.redirect, mode.is_target_gone),
            None => return,
        };
        let is_resp3 = client.about.borrow().is_resp3;
        if redirect == 0 {
            if is_resp3 {
                self.push(client, invalidation, receipt);
            }
        } else if is_gone {
            client.about.borrow_mut().tracking.iter_mut().for_each(|mode| mode.is_broken = true);
            if is_resp3 {
                let mut out = Vec::new();
                let mut answer = Answer { out: &mut out, is_resp3 };
                answer.push(2);
                answer.bulk(b"tracking-redir-broken");
                answer.int(redirect as i64);
                client.push(receipt, &mut out);
            }
        } else if let Some(target) = self.clients.get(redirect) {
            self.push(&target, invalidation, receipt);
        } else {
            let news = News::Void { to: redirect, keys: invalidation.keys.map(Into::into) };
            self.tell_cores(&Word::Cached(news));
        }
    }

    /// A client comes from another core, where its keys were remembered: its copies are void, and those of others whom it stands for.
    pub(crate) fn void_after_move(&self, client: &Rc<Client>) {
        let (tracks, is_target) = (client.about.borrow().tracking.is_some(), client.about.borrow().is_target);
        if tracks || is_target {
            client.conn.set_listening(true);
        }
        self.void(client, None, Receipt::FULFILLED);
        if is_target {
            self.push(client, &Invalidation::of(None), Receipt::FULFILLED);
        }
    }

    fn push(&self, client: &Rc<Client>, invalidation: &Invalidation<'_>, receipt: Receipt) {
        let (is_resp3, keys) = (client.about.borrow().is_resp3, invalidation.keys.unwrap_or_default());
        let encode = || {
            for key in keys {
                self.channels.exposure.of_change(Some(key));
            }
            let encoded = self.channels.encode(keys.iter().map(Vec::len).sum(), is_resp3, |answer| invalidation.write(answer));
            self.channels.post.count_pushed(encoded.len());
            encoded
        };
        if is_resp3 || client.is_subscribed() {
            client.push_shared(receipt, invalidation.encoded[usize::from(is_resp3)].get_or_init(encode));
        }
    }

    /// A database was emptied: nobody knows which keys had copies.
    pub(crate) fn void_all(&self) {
        self.void_here();
        self.tell_cores(&Word::Cached(News::AllVoid));
    }

    /// Invalidations may have been lost. Targets of REDIRECT are told directly, because their tracking clients may be on a lost node.
    pub(crate) fn invalidate_after_gap(&self) {
        let mut clients = self.clients.all();
        clients.retain(|client| client.about.borrow().is_target || client.about.borrow().tracking.is_some());
        if !clients.is_empty() {
            self.channels.exposure.of_change(None);
        }
        for client in &clients {
            self.void_after_move(client);
        }
    }

    fn void_here(&self) {
        let (mut old, io) = (self.readers.take_all(), self.clients.common.io.clone());
        if !old.is_empty() {
            // There may be a million, which would keep others waiting.
            drop(self.clients.common.io.spawn(Class::Background, async move {
                while old.pop_first().is_some() {
                    if io.slice_is_over() {
                        io.yield_now().await;
                    }
                }
            }));
        }
        self.clients.all().iter().for_each(|client| self.void(client, None, Receipt::FULFILLED));
    }

    /// Forgets keys until there are few enough, and tells who has read them.
    fn forget_surplus(&self, at_once: usize) {
        let (common, values) = (&self.clients.common, &self.clients.shared.values);
        let keys_max = usize::try_from(values.tracking_keys_max.get()).unwrap_or(0);
        for _ in 0..at_once {
            let Some(tracked) = self.readers.take_surplus(keys_max, common.admit.account.limit() / 3 * 2, common.io.random_u64()) else {
                return;
            };
            self.tell_readers(&tracked, 0, Receipt::FULFILLED);
        }
    }

    /// `tracking-table-max-keys` may be lower than it was.
    pub(crate) fn keep_table_small(&self) {
        self.forget_surplus(FORGOTTEN_LATER);
    }

    /// Somebody asks to be told in the place of others. False: there is no such client on this core.
    pub(crate) fn make_target(&self, id: u64) -> bool {
        let target = self.clients.get(id);
        if let Some(target) = &target {
            target.about.borrow_mut().is_target = true;
            target.conn.set_listening(true);
        }
        target.is_some()
    }

    /// A client of this core has gone that was told in the place of others.
    pub(crate) fn target_gone(&self, id: u64) {
        self.hear(News::Gone(id));
        self.channels.post.tell_interest(Word::Cached(News::Gone(id)));
    }

    fn tell_cores(&self, word: &Word) {
        self.channels.post.visits.tell(word.clone());
        self.channels.post.send(self.clients.common.other_cores().chain([HOST]), word);
    }

    /// What another core says of changed keys.
    pub(crate) fn hear(&self, news: News) {
        match news {
            News::Changed { keys, by } => self.tell_by_prefix(None, &keys, by, Receipt::FULFILLED),
            News::ChangedIn { volume, keys, by } => self.tell_by_prefix(Some(volume), &keys, by, Receipt::FULFILLED),
            News::Read { key, clients, by } => self.tell_readers_here(&key, &clients, by, Receipt::FULFILLED),
            News::Void { to, keys } => {
                self.clients.get(to).iter().for_each(|client| self.push(client, &Invalidation::of(keys.as_deref()), Receipt::FULFILLED))
            }
            News::AllVoid => self.void_here(),
            News::Gone(id) => {
                for client in self.clients.all() {
                    let mut about = client.about.borrow_mut();
                    about.tracking.iter_mut().filter(|mode| mode.redirect == id).for_each(|mode| mode.is_target_gone = true);
                }
            }
        }
    }
}

/// The keys that read-only commands name. A script notes its reads while it runs.
pub(crate) fn keys_read_by<'a>(steps: impl Iterator<Item = Step<'a>>) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    for Step { args, .. } in steps {
        if let Some(row) = find(&args[0]).filter(|row| row.has_flag(Flag::ReadOnly) && !row.has_flag(Flag::InScriptingGroup)) {
            keys.extend(row.key_places(args).into_iter().map(|at| args[at].to_vec()));
        }
    }
    keys
}

fn is(client: &Client, id: u64) -> bool {
    client.about.borrow().id == id
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_are_remembered_once_and_surplus_keys_are_given_back() {
        let tracking = Readers::default();
        for (key, client) in [("a", 7), ("a", 3), ("a", 7), ("b", 3)] {
            assert!(tracking.add(0, key.as_bytes(), client).is_none());
        }
        assert_eq!(tracking.sizes(), (2, 3));
        assert!(tracking.take(ringkv_base::limits::DATABASES, b"a").is_none(), "a strict namespace has keys of its own");
        assert_eq!(tracking.take(1, b"a").map(|tracked| tracked.clients), Some(vec![3, 7]));
        assert!(tracking.take(0, b"a").is_none());
        (0..100u8).for_each(|at| _ = tracking.add(0, &[at], 1));
        assert!(tracking.take_surplus(0, usize::MAX, 5).is_none());
        let surplus = (0..200).filter(|at| tracking.take_surplus(10, usize::MAX, hash64(&[*at])).is_some()).count();
        assert_eq!((surplus, tracking.sizes().0), (90, 10));
        while tracking.take_surplus(0, 0, 0).is_some() {}
        assert_eq!((tracking.sizes(), tracking.bytes.get()), ((0, 0), 0));
    }
}
