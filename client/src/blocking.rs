//! The blocking client. It drives a [`Router`](crate::router::Router) on the caller's thread, and does nothing between calls.

pub(crate) mod driver;
mod pipeline;
mod scan;
pub(crate) mod socket;

use super::answer::{Answer, ClientError, KeyInfo, NamespaceInfo, OwnedPage, OwnedValue, ServerInfo, TimeToLive};
use super::convert::FromData;
use super::data::Argument;
use super::options::{Counters, Options, Routing};
use super::request::{self, ClientConfig, DeleteOptions, NamespaceChanges, NamespaceOptions, Outcome, PutOptions, ms};
use super::scan::{NamespacePages, ScanOptions};
use driver::Driver;
pub use pipeline::Pipeline;
use ringkv_base::prng::Prng;
use ringkv_base::record::{NamespaceId, Version};
use ringkv_wire::command::{self, Command, Durability, Level, LevelsAsked};
pub use scan::Scan;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

/// A client of a node, or of a cluster through any of its nodes. Each thread needs its own.
///
/// The methods `with_level`, `with_deadline` and `with_namespace` change the operations that are called on their result:
///
/// ```no_run
/// use ringkv_client::{Client, ClientConfig, Level};
/// use std::time::Duration;
///
/// let mut client = Client::connect(ClientConfig::default())?;
/// let found = client.with_level(Level::One).with_deadline(Duration::from_millis(50)).get(b"greeting")?;
/// # Ok::<(), ringkv_client::ClientError>(())
/// ```
pub struct Client {
    driver: Box<Driver>,
    pub(crate) options: Options,
}

/// A client with other options. It has all methods of [`Client`], which gets its own options back when this is dropped.
pub struct Scoped<'c> {
    client: &'c mut Client,
    before: Options,
}

impl Deref for Scoped<'_> {
    type Target = Client;

    fn deref(&self) -> &Client {
        self.client
    }
}

impl DerefMut for Scoped<'_> {
    fn deref_mut(&mut self) -> &mut Client {
        self.client
    }
}

impl Drop for Scoped<'_> {
    fn drop(&mut self) {
        self.client.options = self.before;
    }
}

impl Scoped<'_> {
    /// The same client, whose reads and writes have this level. The manual's page on guarantees says what each level means.
    #[must_use]
    pub fn with_level(self, level: Level) -> Self {
        self.with_levels(LevelsAsked::both(level))
    }

    /// As `with_level`, for reads and writes apart. A missing level stays as it is.
    #[must_use]
    pub fn with_levels(self, levels: LevelsAsked) -> Self {
        self.client.options.levels = levels.or(self.options.levels);
        self
    }

    /// The same client, whose operations each end within this time, retries included. A late write is `Unknown`.
    #[must_use]
    pub fn with_deadline(self, deadline: Duration) -> Self {
        self.client.options.deadline = Some(deadline);
        self
    }
}

impl Client {
    /// Connects to the first address that answers, and learns the cluster from it. Each address gets `retries` further tries.
    ///
    /// # Errors
    /// `Failed` if the server refuses the credential, lacks the namespace or is older than 0.1.15. `Disconnected` if no server answers.
    pub fn connect(config: ClientConfig) -> Result<Client, ClientError> {
        Client::connect_with(config, Routing::default())
    }

    /// As `connect`, with the client's rack or other options of routing.
    pub fn connect_with(config: ClientConfig, routing: Routing) -> Result<Client, ClientError> {
        let name = (!config.is_default_namespace()).then(|| config.namespace.clone());
        let mut client = Client { driver: Box::new(Driver::connect(config, routing)?), options: Options::default() };
        if let Some(name) = name {
            let rows = client.server().namespaces.clone();
            let known = client.driver.router.bind(client.options, &name, &rows);
            client.options = known.or_else(|_| client.with_namespace(&name).map(|scoped| scoped.options))?;
        }
        Ok(client)
    }

    pub(crate) fn scoped(&mut self, options: Options) -> Scoped<'_> {
        Scoped { before: std::mem::replace(&mut self.options, options), client: self }
    }

    /// A view of the client whose reads and writes have this level. The manual's page on guarantees says what each level means.
    #[must_use]
    pub fn with_level(&mut self, level: Level) -> Scoped<'_> {
        self.with_levels(LevelsAsked::both(level))
    }

    /// As `with_level`, for reads and writes apart. A missing level stays as it is.
    #[must_use]
    pub fn with_levels(&mut self, levels: LevelsAsked) -> Scoped<'_> {
        self.scoped(self.options).with_levels(levels)
    }

    /// A view of the client whose operations each end within this time, retries included. A late write is `Unknown`.
    #[must_use]
    pub fn with_deadline(&mut self, deadline: Duration) -> Scoped<'_> {
        self.scoped(self.options).with_deadline(deadline)
    }

    /// A view of the client in another namespace. It asks a node for the name.
    pub fn with_namespace(&mut self, name: &str) -> Result<Scoped<'_>, ClientError> {
        let rows = self.namespaces()?;
        let options = self.driver.router.bind(self.options, name, &rows)?;
        Ok(self.scoped(options))
    }

    /// Sets what new connections log in with: a user's password, or without a user the nodes' secret. Open connections stay.
    pub fn set_password(&mut self, user: Option<&str>, password: &[u8]) {
        self.router(|router| router.set_password(user, password));
    }

    /// What the newest hello told.
    pub fn server(&self) -> &ServerInfo {
        self.driver.router.server().expect("the client has connected")
    }

    /// The namespace in use.
    pub fn namespace_id(&self) -> NamespaceId {
        self.driver.router.namespace_of(&self.options)
    }

    /// The numbers of requests, retries, hedges and hops so far.
    pub fn counters(&self) -> Counters {
        self.driver.router.counters()
    }

    /// All keys of the namespace, in no order. A key that exists throughout comes exactly once.
    pub fn scan_all(&mut self, options: ScanOptions) -> Scan<'_, KeyInfo> {
        Scan::new(self.options, NamespacePages::new(options, self.server().vnodes), self)
    }

    /// Waits before a further try of a request. The first one is attempt 1.
    #[doc(hidden)]
    pub fn wait_before_try(&mut self, attempt: u32) {
        let (config, unit) = (&self.driver.config, Prng::new(driver::random_seed() as u64).unit());
        std::thread::sleep(crate::core::backoff(attempt, config.backoff_min, config.backoff_max, unit));
    }

    pub(crate) fn now(&self) -> crate::Mono {
        self.driver.now()
    }

    pub(crate) fn router<T>(&mut self, with: impl FnOnce(&mut crate::router::Router) -> T) -> T {
        with(&mut self.driver.router)
    }

    fn call(&mut self, command: Command<'_>) -> Outcome {
        self.driver.call(&self.options, command)
    }

    pub(crate) fn run(&mut self, options: Options, commands: Vec<Command<'_>>) -> Vec<Outcome> {
        self.driver.run(options, commands)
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

    /// Checks that a node answers.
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

    /// A get that converts the value, as in `get_as::<u64>("visits")`. It has the errors of [`Data::to`](crate::Data::to).
    pub fn get_as<T: FromData>(&mut self, key: impl Argument) -> Result<Option<T>, ClientError> {
        self.get(&key.to_bytes())?.map(OwnedValue::to).transpose()
    }

    /// A put whose key and value are text, bytes or numbers.
    pub fn put_as(&mut self, key: impl Argument, value: impl Argument) -> Result<Version, ClientError> {
        self.put(&key.to_bytes(), &value.to_bytes())
    }

    /// Stores a value, and returns its version.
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

    /// How long a key still lives.
    pub fn ttl(&mut self, key: &[u8]) -> Result<TimeToLive, ClientError> {
        request::time_to_live(self.call(Command::Ttl { key })?)
    }

    /// One page of a vnode's keys; an empty cursor starts, and an empty one in the page says that the vnode is through.
    pub fn scan(&mut self, vnode: u32, cursor: &[u8], limit: u32, with_values: bool) -> Result<OwnedPage, ClientError> {
        request::page(self.call(Command::Scan(command::Scan { vnode, cursor, limit, with_values }))?)
    }

    /// All namespaces.
    pub fn namespaces(&mut self) -> Result<Vec<NamespaceInfo>, ClientError> {
        request::namespaces(self.call(Command::NamespaceTerms)?)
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

    /// As `namespace_create`, with compression, levels and the number of replicas.
    pub fn namespace_create_with(&mut self, name: &str, options: NamespaceOptions) -> Result<NamespaceInfo, ClientError> {
        request::namespace(self.call(Command::NamespaceMake(options.spec(name)))?)
    }

    /// As `namespace_alter`, with compression and levels. Stored tables take on another compression as compactions rewrite them.
    pub fn namespace_alter_with(&mut self, name: &str, changes: NamespaceChanges) -> Result<NamespaceInfo, ClientError> {
        request::namespace(self.call(Command::NamespaceChange(changes.change(name)))?)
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
