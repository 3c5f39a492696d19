//! The async client (feature `tokio`). It drives a [`Router`](crate::router::Router) on tokio.
//!
//! A `Client` is a handle: clones share the connections, and their calls travel together. A connection belongs to the runtime on which it
//! was first needed. Dropping a future ends its retries or its wait, but a write that was sent may still take effect.
//!
//! ```no_run
//! use ringkv_client::{ClientConfig, tokio::Client};
//!
//! # async fn run() -> Result<(), ringkv_client::ClientError> {
//! let client = Client::connect(ClientConfig::default()).await?;
//! client.put(b"greeting", b"hello").await?;
//! let clone = client.clone();
//! let found = tokio::spawn(async move { clone.get(b"greeting").await }).await.expect("the task ends")?;
//! assert_eq!(found.expect("just put").value, b"hello");
//! # Ok(())
//! # }
//! ```

mod database;
mod driver;
mod pipeline;
mod scan;
mod socket;

use super::answer::{Answer, ClientError, KeyInfo, NamespaceInfo, OwnedPage, OwnedValue, ServerInfo, TimeToLive};
use super::convert::FromData;
use super::data::Argument;
use super::options::{Counters, Options, Routing};
use super::request::{self, ClientConfig, DeleteOptions, NamespaceChanges, NamespaceOptions, Outcome, PutOptions, ms};
use super::scan::{NamespacePages, ScanOptions};
pub use database::Database;
use driver::Driver;
pub use pipeline::Pipeline;
use ringkv_base::record::{NamespaceId, Version};
use ringkv_wire::command::{self, Command, Durability, Level, LevelsAsked};
pub use scan::Scan;
use std::sync::Arc;
use std::time::Duration;

/// A handle on a client of a node, or of a cluster through any of its nodes. Cheap to clone; all methods take `&self` and may run at once.
#[derive(Clone)]
pub struct Client {
    driver: Arc<Driver>,
    pub(crate) options: Options,
}

impl Client {
    /// Connects to the first address that answers, and learns the cluster from it. Each address gets `retries` further tries.
    ///
    /// # Errors
    /// `Failed` if the server refuses the credential, lacks the namespace or is older than 0.1.15. `Disconnected` if no server answers.
    pub async fn connect(config: ClientConfig) -> Result<Client, ClientError> {
        Client::connect_with(config, Routing::default()).await
    }

    /// As `connect`, with the client's rack or other options of routing.
    pub async fn connect_with(config: ClientConfig, routing: Routing) -> Result<Client, ClientError> {
        let name = (!config.is_default_namespace()).then(|| config.namespace.clone());
        let client = Client { driver: Arc::new(Driver::connect(config, routing).await?), options: Options::default() };
        let Some(name) = name else { return Ok(client) };
        let rows = client.server().namespaces;
        match client.router(|router| router.bind(client.options, &name, &rows)) {
            Ok(options) => Ok(client.with(options)),
            Err(_) => client.with_namespace(&name).await,
        }
    }

    fn with(&self, options: Options) -> Client {
        Client { driver: self.driver.clone(), options }
    }

    /// A handle whose reads and writes have this level. The manual's page on guarantees says what each level means.
    #[must_use]
    pub fn with_level(&self, level: Level) -> Client {
        self.with_levels(LevelsAsked::both(level))
    }

    /// As `with_level`, for reads and writes apart. A missing level stays as it is.
    #[must_use]
    pub fn with_levels(&self, levels: LevelsAsked) -> Client {
        self.with(Options { levels: levels.or(self.options.levels), ..self.options })
    }

    /// A handle whose operations each end within this time, retries included. A late write is `Unknown`.
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Client {
        self.with(Options { deadline: Some(deadline), ..self.options })
    }

    /// A handle on the same connections whose tries may each take this long.
    #[must_use]
    pub fn with_timeout(&self, request_timeout: Duration) -> Client {
        self.with(Options { timeout: Some(request_timeout), ..self.options })
    }

    /// A handle on the same connections for another namespace. It asks a node for the name.
    pub async fn with_namespace(&self, name: &str) -> Result<Client, ClientError> {
        let rows = self.namespaces().await?;
        Ok(self.with(self.router(|router| router.bind(self.options, name, &rows))?))
    }

    /// Sets what new connections log in with: a user's password, or without a user the nodes' secret. Open connections stay.
    pub fn set_password(&self, user: Option<&str>, password: &[u8]) {
        self.router(|router| router.set_password(user, password));
    }

    /// What the newest hello told.
    pub fn server(&self) -> ServerInfo {
        self.router(|router| router.server().cloned()).expect("the client has connected")
    }

    /// The namespace in use.
    pub fn namespace_id(&self) -> NamespaceId {
        self.router(|router| router.namespace_of(&self.options))
    }

    /// The numbers of requests, retries, hedges and hops so far, of all clones together.
    pub fn counters(&self) -> Counters {
        self.router(|router| router.counters())
    }

    /// All keys of the namespace, in no order. A key that exists throughout comes exactly once.
    pub fn scan_all(&self, options: ScanOptions) -> Scan<KeyInfo> {
        Scan::new(self, NamespacePages::new(options, self.server().vnodes))
    }

    pub(crate) fn now(&self) -> crate::Mono {
        self.driver.now()
    }

    /// For what needs no socket and no timer.
    pub(crate) fn router<T>(&self, with: impl FnOnce(&mut crate::router::Router) -> T) -> T {
        self.driver.inspect(with)
    }

    fn call(&self, command: Command<'_>) -> impl Future<Output = Outcome> {
        self.driver.call(&self.options, command)
    }

    pub(crate) async fn run(&self, options: Options, commands: Vec<Command<'_>>) -> Vec<Outcome> {
        self.driver.run(options, commands).await
    }
}

/// The commands, one method each. Errors are `ClientError`'s; a write's result is its version.
impl Client {
    /// Any command; for what the methods below do not cover.
    pub async fn command(&self, command: Command<'_>) -> Result<Answer, ClientError> {
        self.call(command).await
    }

    /// Several commands at once: sent together, each to the core of its key, and answered in the order they were added. Calls on clones
    /// that run at the same time are sent together just as well; this is for many commands of one caller.
    pub fn pipeline<'a>(&self) -> Pipeline<'a> {
        Pipeline { client: self.clone(), commands: Vec::new() }
    }

    /// Checks that a node answers.
    pub async fn ping(&self) -> Result<(), ClientError> {
        request::pong(self.call(Command::Ping).await?)
    }

    /// Lines of `key:value` about the node.
    pub async fn info(&self) -> Result<String, ClientError> {
        request::text(self.call(Command::Info).await?)
    }

    /// `None` where the key is absent.
    pub async fn get(&self, key: &[u8]) -> Result<Option<OwnedValue>, ClientError> {
        request::value(self.call(Command::Get { key }).await?)
    }

    /// A get that converts the value, as in `get_as::<u64>("visits")`. It has the errors of [`Data::to`](crate::Data::to).
    pub async fn get_as<T: FromData>(&self, key: impl Argument) -> Result<Option<T>, ClientError> {
        self.get(&key.to_bytes()).await?.map(OwnedValue::to).transpose()
    }

    /// A put whose key and value are text, bytes or numbers.
    pub async fn put_as(&self, key: impl Argument, value: impl Argument) -> Result<Version, ClientError> {
        self.put(&key.to_bytes(), &value.to_bytes()).await
    }

    /// Stores a value, and returns its version.
    pub async fn put(&self, key: &[u8], value: &[u8]) -> Result<Version, ClientError> {
        self.put_with(key, value, PutOptions::default()).await
    }

    /// A put with a time to live, a condition, or the version of an earlier try.
    pub async fn put_with(&self, key: &[u8], value: &[u8], options: PutOptions) -> Result<Version, ClientError> {
        request::done(self.call(request::put(key, value, options)).await?)
    }

    /// Also succeeds where there was no such key.
    pub async fn delete(&self, key: &[u8]) -> Result<Version, ClientError> {
        self.delete_with(key, DeleteOptions::default()).await
    }

    /// A delete with a condition, or the version of an earlier try.
    pub async fn delete_with(&self, key: &[u8], options: DeleteOptions) -> Result<Version, ClientError> {
        request::done(self.call(request::delete(key, options)).await?)
    }

    /// Gives a key a time to live. `None` where the key is absent.
    pub async fn expire(&self, key: &[u8], ttl: Duration) -> Result<Option<Version>, ClientError> {
        request::done_or_absent(self.call(request::expire(key, ttl)).await?)
    }

    /// Takes a key's time to live away. `None` where the key is absent.
    pub async fn persist(&self, key: &[u8]) -> Result<Option<Version>, ClientError> {
        request::done_or_absent(self.call(request::persist(key)).await?)
    }

    /// How long a key still lives.
    pub async fn ttl(&self, key: &[u8]) -> Result<TimeToLive, ClientError> {
        request::time_to_live(self.call(Command::Ttl { key }).await?)
    }

    /// One page of a vnode's keys; an empty cursor starts, and an empty one in the page says that the vnode is through.
    pub async fn scan(&self, vnode: u32, cursor: &[u8], limit: u32, with_values: bool) -> Result<OwnedPage, ClientError> {
        request::page(self.call(Command::Scan(command::Scan { vnode, cursor, limit, with_values })).await?)
    }

    /// All namespaces.
    pub async fn namespaces(&self) -> Result<Vec<NamespaceInfo>, ClientError> {
        request::namespaces(self.call(Command::NamespaceTerms).await?)
    }

    /// A zero TTL is none.
    pub async fn namespace_create(&self, name: &str, ttl: Duration, durability: Durability) -> Result<NamespaceInfo, ClientError> {
        let command = Command::NamespaceCreate { name, default_ttl_ms: ms(ttl), durability };
        request::namespace(self.call(command).await?)
    }

    /// `None` leaves as it is.
    pub async fn namespace_alter(
        &self,
        name: &str,
        default_ttl: Option<Duration>,
        durability: Option<Durability>,
    ) -> Result<NamespaceInfo, ClientError> {
        let command = Command::NamespaceAlter { name, default_ttl_ms: default_ttl.map(ms), durability };
        request::namespace(self.call(command).await?)
    }

    /// As `namespace_create`, with compression, levels and the number of replicas.
    pub async fn namespace_create_with(&self, name: &str, options: NamespaceOptions) -> Result<NamespaceInfo, ClientError> {
        request::namespace(self.call(Command::NamespaceMake(options.spec(name))).await?)
    }

    /// As `namespace_alter`, with compression and levels. Stored tables take on another compression as compactions rewrite them.
    pub async fn namespace_alter_with(&self, name: &str, changes: NamespaceChanges) -> Result<NamespaceInfo, ClientError> {
        request::namespace(self.call(Command::NamespaceChange(changes.change(name))).await?)
    }

    /// A snapshot on the node under this name; lines of `key:value` about it.
    pub async fn snapshot(&self, name: &str) -> Result<String, ClientError> {
        request::text(self.call(Command::Snapshot { name }).await?)
    }

    /// The state of the cluster, or a change of its nodes, in words as behind `ringkv cluster`: text for people.
    pub async fn cluster(&self, words: &str) -> Result<String, ClientError> {
        request::text(self.call(Command::Cluster { words }).await?)
    }
}
