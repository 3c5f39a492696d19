//! A blocking client over std's sockets: a connection a core, a key straight to the node and core that own it, pipelines, reconnect,
//! retries.
//!
//! Connections are opened when first needed. In a cluster that happens beside (a thread each, a few at a time), for any node answers
//! any key: while the owner is not connected another node is asked, so a dead one holds up nobody who has not sent to it. A request that
//! certainly did nothing, and a write whose version is known, are tried again (`ClientConfig::retries`); any other unanswered write is
//! handed to the caller as `Unknown`.

mod connection;
mod pipeline;

use super::answer::{Answer, ClientError, NamespaceInfo, OwnedPage, OwnedValue, ServerInfo, TimeToLive, VersionedBytes};
use super::core::backoff;
use super::request::{self, ClientConfig, DeleteOptions, NamespaceChanges, NamespaceOptions, Outcome, PutOptions};
use super::request::{NAMESPACE_AT_FIRST, gone, ms};
use super::ring::{Ring, check_node};
use connection::Connection;
pub use pipeline::Pipeline;
use ringkv_base::prng::Prng;
use ringkv_base::record::{NamespaceId, Version};
use ringkv_base::time::Mono;
use ringkv_wire::command::*;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

/// Connections being opened beside at once.
const DIALS_MAX: usize = 4;

/// The place of one core's connection.
#[derive(Default)]
struct Slot {
    connection: Option<Connection>,
    /// Connects that failed in a row.
    failures: u32,
    not_before: Mono,
    /// It is being opened beside.
    is_dialed: bool,
}

/// A connection that was opened beside, for this node and core.
struct Dialed {
    node: u64,
    core: u16,
    opened: Result<(Connection, ServerInfo), ClientError>,
}

/// Connections being opened beside.
struct Dials {
    running: usize,
    tell: Sender<Dialed>,
    opened: Receiver<Dialed>,
}

/// A client of a node, or of a cluster through any of its nodes.
pub struct Client {
    config: Arc<ClientConfig>,
    start: Instant,
    prng: Prng,
    server: ServerInfo,
    /// Says whose the slots are.
    ring: Ring,
    /// Taken in before the next command: the slots of one that is under way stay where they are.
    news: Option<Box<ServerInfo>>,
    namespace: NamespaceId,
    slots: Vec<Slot>,
    dials: Dials,
    next_address: usize,
}

impl Default for Dials {
    fn default() -> Dials {
        let (tell, opened) = channel();
        Dials { running: 0, tell, opened }
    }
}

fn mono(start: Instant) -> Mono {
    Mono(u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX))
}

impl Client {
    /// Connects to the first address that answers, and learns cores and topology. Tries as long as `retries` allows.
    pub fn connect(config: ClientConfig) -> Result<Client, ClientError> {
        let start = Instant::now();
        let mut prng = Prng::new(RandomState::new().build_hasher().finish());
        let mut error = gone("no address given");
        for attempt in 0..=config.retries {
            if attempt > 0 {
                std::thread::sleep(backoff(attempt, config.backoff_min, config.backoff_max, prng.unit()));
            }
            for (index, address) in config.addresses.iter().enumerate() {
                match Connection::open(address, CORE_ANY, &config, start) {
                    Ok((connection, server)) => {
                        let mut client = Client {
                            ring: Ring::of(&server, &config),
                            config: Arc::new(config),
                            start,
                            prng,
                            server,
                            news: None,
                            namespace: NAMESPACE_AT_FIRST,
                            slots: Vec::new(),
                            dials: Dials::default(),
                            next_address: index,
                        };
                        client.slots.resize_with(client.ring.places(), Slot::default);
                        client.place(connection, 0);
                        client.find_namespace()?;
                        return Ok(client);
                    }
                    Err(why @ ClientError::Failed { .. }) => return Err(why),
                    Err(why) => error = why,
                }
            }
        }
        Err(error)
    }

    /// Puts a connection where its node and core belong, or at `otherwise` where that is not known or taken: any core answers any key.
    /// Where it is now.
    fn place(&mut self, connection: Connection, otherwise: usize) -> usize {
        let (node, core) = connection.end;
        let own = self.ring.place_at(node, core).filter(|own| self.slots[*own].connection.is_none());
        let at = own.unwrap_or(otherwise);
        self.slots[at] = Slot { connection: Some(connection), is_dialed: self.slots[at].is_dialed, ..Slot::default() };
        at
    }

    fn find_namespace(&mut self) -> Result<(), ClientError> {
        if !self.config.is_default_namespace() {
            let rows = std::mem::take(&mut self.server.namespaces);
            let rows = if rows.is_empty() { self.namespaces()? } else { rows };
            self.namespace = self.config.find_namespace(&rows)?;
        }
        Ok(())
    }

    /// What the newest hello told.
    pub fn server(&self) -> &ServerInfo {
        &self.server
    }

    /// The namespace in use.
    pub fn namespace_id(&self) -> NamespaceId {
        self.namespace
    }

    /// Keeps what a server said of itself or its cluster, if that is news.
    fn hear(&mut self, told: Box<ServerInfo>) {
        if self.ring.is_news(&told, self.news.as_deref().unwrap_or(&self.server)) {
            self.news = Some(told);
        }
    }

    /// Takes in what was heard since the last command: connections go to where they belong now.
    fn take_news(&mut self) {
        let Some(told) = self.news.take() else { return };
        let ring = Ring::of(&told, &self.config);
        self.server = *told;
        if ring == self.ring {
            return;
        }
        self.ring = ring;
        let places = self.ring.places();
        let old = std::mem::replace(&mut self.slots, std::iter::repeat_with(Slot::default).take(places).collect());
        for connection in old.into_iter().filter_map(|slot| slot.connection) {
            let (node, core) = connection.end;
            if self.ring.place_at(node, core).is_some_and(|at| self.slots[at].connection.is_none()) {
                self.place(connection, 0);
            }
        }
    }

    /// Whether a slot has a connection; one that the server has ended meanwhile is forgotten.
    fn is_connected(&mut self, at: usize) -> bool {
        if self.slots[at].connection.as_mut().is_some_and(|connection| connection.is_over()) {
            self.look_at(at);
        }
        self.slots[at].connection.is_some()
    }

    /// The slot that serves in place of `at`: itself, where it has a connection. In a cluster its connection is opened beside, and another
    /// node asked until it is there; where none is connected, one is opened here, waiting out the backoff.
    fn ensure(&mut self, at: usize, deadline: Mono) -> Result<usize, ClientError> {
        loop {
            self.take_dialed();
            if self.is_connected(at) {
                return Ok(at);
            }
            if self.ring.is_cluster() {
                self.dial(at);
                let others: Vec<usize> = self.ring.instead(at).filter(|other| self.slots[*other].connection.is_some()).collect();
                if let Some(other) = others.into_iter().find(|other| self.is_connected(*other)) {
                    return Ok(other);
                }
            }
            let wait = self.slots[at].not_before.since(mono(self.start));
            if mono(self.start).plus(wait) >= deadline {
                return Err(gone("no connection in time"));
            }
            std::thread::sleep(wait);
            let core = if self.ring.is_cluster() { CORE_ANY } else { self.ring.target(at).1 };
            match Connection::open(&self.address(), core, &self.config, self.start) {
                Ok((connection, server)) => {
                    self.hear(Box::new(server));
                    return Ok(self.place(connection, at));
                }
                Err(error @ ClientError::Failed { .. }) => return Err(error),
                Err(_) => {
                    self.next_address += 1;
                    self.back_off(at);
                }
            }
        }
    }

    /// The address to try next, among those given and those that the cluster named.
    fn address(&self) -> String {
        let given = self.config.addresses.iter().map(String::as_str);
        let all: Vec<&str> = given.chain(self.ring.addresses()).collect();
        all[self.next_address % all.len()].to_owned()
    }

    fn back_off(&mut self, at: usize) {
        let (min, max) = (self.config.backoff_min, self.config.backoff_max);
        let slot = &mut self.slots[at];
        slot.failures += 1;
        slot.not_before = mono(self.start).plus(backoff(slot.failures, min, max, self.prng.unit()));
    }

    /// Begins to open the connection of a slot beside, unless that is under way or its time has not come.
    fn dial(&mut self, at: usize) {
        let slot = &self.slots[at];
        if slot.is_dialed || self.dials.running >= DIALS_MAX || slot.not_before > mono(self.start) {
            return;
        }
        let (node, core) = self.ring.target(at);
        let (address, config, start, tell) = (self.ring.address(at).to_owned(), self.config.clone(), self.start, self.dials.tell.clone());
        let open = move || {
            let opened = Connection::open(&address, core, &config, start);
            let opened = opened.and_then(|opened| check_node(node, &opened.1).map(|()| opened));
            // The client may be gone by now.
            _ = tell.send(Dialed { node, core, opened });
        };
        match std::thread::Builder::new().name("ringkv-dial".into()).spawn(open) {
            Ok(_) => {
                self.dials.running += 1;
                self.slots[at].is_dialed = true;
            }
            Err(_) => self.back_off(at),
        }
    }

    /// Takes in the connections that were opened beside.
    fn take_dialed(&mut self) {
        while self.dials.running > 0 {
            let Ok(Dialed { node, core, opened }) = self.dials.opened.try_recv() else { return };
            self.dials.running -= 1;
            // What is no place of the ring any more is not needed either.
            let Some(at) = self.ring.place_at(node, core) else { continue };
            self.slots[at].is_dialed = false;
            match opened {
                Ok((connection, server)) => {
                    self.hear(Box::new(server));
                    let slot = &mut self.slots[at];
                    if slot.connection.is_none() {
                        *slot = Slot { connection: Some(connection), ..Slot::default() };
                    }
                }
                Err(_) => self.back_off(at),
            }
        }
    }

    /// One try of one command.
    fn try_once(&mut self, command: Command<'_>, give_up: Mono) -> Outcome {
        let (start, patience) = (self.start, self.config.request_timeout);
        let deadline = mono(start).plus(patience).min(give_up);
        self.take_news();
        let at = self.ensure(self.ring.place_of(&command), deadline)?;
        let connection = self.slots[at].connection.as_mut().expect("ensured");
        let id = connection.core.submit(mono(start), deadline, self.namespace, command)?;
        let outcome = connection.wait(id);
        self.look_at(at);
        self.take_news();
        outcome
    }

    /// Hears what came unasked on a connection, and forgets it if it was lost.
    fn look_at(&mut self, at: usize) {
        let Some(connection) = &mut self.slots[at].connection else { return };
        let (news, is_lost) = (connection.said.news.take(), connection.lost);
        if is_lost {
            self.slots[at].connection = None;
        }
        if let Some(news) = news {
            self.hear(news);
        }
    }

    /// Tries a command, and again where that cannot act twice.
    fn call(&mut self, command: Command<'_>) -> Outcome {
        let command = self.config.prepared(command);
        let give_up = self.give_up();
        let first = self.try_once(command.clone(), give_up);
        self.retry(command, first, give_up)
    }

    /// Waits before a further try of a request. The first one is attempt 1.
    #[doc(hidden)]
    pub fn wait_before_try(&mut self, attempt: u32) {
        std::thread::sleep(backoff(attempt, self.config.backoff_min, self.config.backoff_max, self.prng.unit()));
    }

    /// When even the last try of what begins now is over.
    fn give_up(&self) -> Mono {
        mono(self.start).plus(self.config.request_timeout.saturating_mul(self.config.retries.saturating_add(1)))
    }

    fn retry(&mut self, mut command: Command<'_>, mut outcome: Outcome, give_up: Mono) -> Outcome {
        for attempt in 1..=self.config.retries {
            if mono(self.start) >= give_up || !request::may_try_again(&mut command, &outcome) {
                break;
            }
            self.wait_before_try(attempt);
            let next = self.try_once(command.clone(), give_up);
            outcome = request::after_another(outcome, next);
        }
        outcome
    }
}

/// The commands, one method each. Errors are `ClientError`'s; a write's result is its version.
impl Client {
    /// Any command; for what the methods below do not cover.
    pub fn command(&mut self, command: Command<'_>) -> Result<Answer, ClientError> {
        self.call(command)
    }

    /// Several commands at once: sent together, each to the core of its key, and answered in the order they were added.
    pub fn pipeline<'a>(&mut self) -> Pipeline<'_, 'a> {
        Pipeline { client: self, commands: Vec::new() }
    }

    pub fn ping(&mut self) -> Result<(), ClientError> {
        request::pong(self.call(Command::Ping)?)
    }

    /// Lines of `key:value` about the node.
    pub fn info(&mut self) -> Result<String, ClientError> {
        request::text(self.call(Command::Info)?)
    }

    /// `None` where the key is absent.
    pub fn get(&mut self, key: &[u8]) -> Result<Option<OwnedValue>, ClientError> {
        request::value(self.call(Command::Get { key })?)
    }

    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<Version, ClientError> {
        self.put_with(key, value, PutOptions::default())
    }

    /// A put with a time to live, a condition, or the version of an earlier try.
    pub fn put_with(&mut self, key: &[u8], value: &[u8], options: PutOptions) -> Result<Version, ClientError> {
        request::done(self.call(request::put(key, value, options))?)
    }

    /// Also succeeds where there was no such key.
    pub fn delete(&mut self, key: &[u8]) -> Result<Version, ClientError> {
        self.delete_with(key, DeleteOptions::default())
    }

    /// A delete with a condition, or the version of an earlier try.
    pub fn delete_with(&mut self, key: &[u8], options: DeleteOptions) -> Result<Version, ClientError> {
        request::done(self.call(request::delete(key, options))?)
    }

    /// Gives a key a time to live. `None` where the key is absent.
    pub fn expire(&mut self, key: &[u8], ttl: Duration) -> Result<Option<Version>, ClientError> {
        request::done_or_absent(self.call(request::expire(key, ttl))?)
    }

    /// Takes a key's time to live away. `None` where the key is absent.
    pub fn persist(&mut self, key: &[u8]) -> Result<Option<Version>, ClientError> {
        request::done_or_absent(self.call(request::persist(key))?)
    }

    pub fn ttl(&mut self, key: &[u8]) -> Result<TimeToLive, ClientError> {
        request::time_to_live(self.call(Command::Ttl { key })?)
    }

    /// Values in the order of the keys. Split by core and in parts of at most the server's bound; not one snapshot across them.
    pub fn multi_get(&mut self, keys: &[&[u8]]) -> Result<Vec<Option<VersionedBytes>>, ClientError> {
        self.take_news();
        let parts = self.ring.parts(keys.iter().copied(), self.server.limits.multi_keys_max);
        let lists: Vec<Vec<&[u8]>> = parts.iter().map(|part| part.iter().map(|&index| keys[index]).collect()).collect();
        let outcomes = self.run(lists.iter().map(|keys| Command::MultiGet { keys: List::Borrowed(keys) }).collect());
        request::join_values(keys.len(), &parts, outcomes)
    }

    /// Several puts, each item's version in the order of the items. Split by core; what goes to one core goes in requests of at most the
    /// server's bound of keys, and such a request is atomic. Where parts fail, the first error comes back and others may have been stored.
    pub fn multi_put(&mut self, items: &[PutItem<'_>]) -> Result<Vec<Version>, ClientError> {
        self.take_news();
        let parts = self.ring.parts(items.iter().map(|item| item.key), self.server.limits.multi_keys_max);
        let lists: Vec<Vec<PutItem<'_>>> = parts.iter().map(|part| part.iter().map(|&index| items[index]).collect()).collect();
        let outcomes = self.run(lists.iter().map(|items| request::multi_put(items)).collect());
        request::join_versions(items.len(), &parts, outcomes)
    }

    /// One page of a vnode's keys; an empty cursor starts, and an empty one in the page says that the vnode is through.
    pub fn scan(&mut self, vnode: u32, cursor: &[u8], limit: u32, with_values: bool) -> Result<OwnedPage, ClientError> {
        request::page(self.call(Command::Scan(Scan { vnode, cursor, limit, with_values }))?)
    }

    pub fn namespaces(&mut self) -> Result<Vec<NamespaceInfo>, ClientError> {
        request::namespaces(self.call(request::namespace_list(&self.server))?)
    }

    /// A zero TTL is none.
    pub fn namespace_create(&mut self, name: &str, default_ttl: Duration, durability: Durability) -> Result<NamespaceInfo, ClientError> {
        let command = Command::NamespaceCreate { name, default_ttl_ms: ms(default_ttl), durability };
        request::namespace(self.call(command)?)
    }

    /// `None` leaves as it is.
    pub fn namespace_alter(
        &mut self,
        name: &str,
        default_ttl: Option<Duration>,
        durability: Option<Durability>,
    ) -> Result<NamespaceInfo, ClientError> {
        let command = Command::NamespaceAlter { name, default_ttl_ms: default_ttl.map(ms), durability };
        request::namespace(self.call(command)?)
    }

    /// As `namespace_create`, with more said. A node that knows no compression answers `UnknownKind`; one that knows no
    /// levels of a namespace, or no other number of replicas than 3, does the rest, and this says so with the same code.
    pub fn namespace_create_with(&mut self, name: &str, options: NamespaceOptions) -> Result<NamespaceInfo, ClientError> {
        request::namespace_with(self.call(Command::NamespaceMake(options.spec(name)))?, options.levels, options.replicas)
    }

    /// As `namespace_alter`, with more said. A node that knows no compression answers `UnknownKind`; one that knows no
    /// levels of a namespace does the rest, and this says so with the same code. What is on disk takes on another
    /// compression little by little, as merges rewrite it.
    pub fn namespace_alter_with(&mut self, name: &str, changes: NamespaceChanges) -> Result<NamespaceInfo, ClientError> {
        request::namespace_with(self.call(Command::NamespaceChange(changes.change(name)))?, changes.levels, None)
    }

    /// A snapshot on the node under this name; lines of `key:value` about it.
    pub fn snapshot(&mut self, name: &str) -> Result<String, ClientError> {
        request::text(self.call(Command::Snapshot { name })?)
    }

    /// The state of the cluster, or a change of its nodes, in words as behind `ringkv cluster`: text for people.
    pub fn cluster(&mut self, words: &str) -> Result<String, ClientError> {
        request::text(self.call(Command::Cluster { words })?)
    }
}
