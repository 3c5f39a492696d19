//! What both clients share: their settings, how a command is made, and how its answer is read. No I/O, no clock.

use super::answer::{Answer, ClientError, NamespaceInfo, OwnedPage, OwnedValue, ServerInfo, TimeToLive};
use ringkv_base::limits::RF_DEFAULT;
use ringkv_base::record::{NamespaceId, Version};
use ringkv_wire::command::*;
use std::time::Duration;

/// Requests of one connection in flight.
pub(super) const IN_FLIGHT_MAX: usize = 1024;
/// What one read from a socket takes at most.
pub(super) const READ_BYTES: usize = 256 * 1024;

pub(super) const CLOSED: &str = "the server closed the connection";
pub(super) const UNEXPECTED: ClientError = ClientError::Protocol("an answer of another kind than asked");

pub(super) type Outcome = Result<Answer, ClientError>;

/// How to reach a server and how patient to be.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// `host:port`, tried in turn. One of them leads to all of a cluster. If one is `tls://host:port` or `tls://host:port?ca=FILE`,
    /// all connections have TLS; `with_tls` writes that.
    pub addresses: Vec<String>,
    /// The server's secret. `with_user` sets a user's name and password instead.
    pub credential: Vec<u8>,
    /// A name for people who look at connections.
    pub client_name: String,
    /// By name.
    pub namespace: String,
    /// How many replicas must answer in a namespace; a missing level is the namespace's own. Databases take a level from `with_level`.
    pub levels: LevelsAsked,
    /// The limit of one connect, with TLS and hello.
    pub connect_timeout: Duration,
    /// Of one try.
    pub request_timeout: Duration,
    /// Further tries of what may safely be tried again.
    pub retries: u32,
    /// Asks to be told the version of each write before it is stored, so that an unanswered one can be retried. Costs a frame a write.
    pub announce: bool,
    /// The pause before the first retry at the same node. It doubles with each further one.
    pub backoff_min: Duration,
    /// The longest such pause.
    pub backoff_max: Duration,
    /// Everything over one connection, whatever core the server hands it to.
    pub single_connection: bool,
    /// Asks a cluster's nodes themselves for the keys that they own. Where clients cannot reach the addresses that the nodes know each
    /// other by, they are asked through the nodes that can be reached in any case.
    pub follow_ring: bool,
}

impl Default for ClientConfig {
    fn default() -> ClientConfig {
        ClientConfig {
            addresses: vec!["127.0.0.1:7400".into()],
            credential: Vec::new(),
            client_name: "ringkv-rust".into(),
            namespace: "default".into(),
            levels: LevelsAsked::default(),
            connect_timeout: Duration::from_secs(2),
            request_timeout: Duration::from_secs(5),
            retries: 2,
            announce: false,
            backoff_min: Duration::from_millis(20),
            backoff_max: Duration::from_secs(2),
            single_connection: false,
            follow_ring: true,
        }
    }
}

impl ClientConfig {
    /// The first command of a connection to `core`. One of a node's connections is enough to hear of changes.
    pub(super) fn hello(&self, core: u16, needs_namespaces: bool) -> Command<'_> {
        Command::Hello(Hello {
            version_min: PROTOCOL_VERSION_MIN,
            version_max: PROTOCOL_VERSION,
            core,
            credential: &self.credential,
            client_name: &self.client_name,
            wants: HelloWants {
                namespaces: needs_namespaces || !self.is_default_namespace(),
                news: self.follow_ring && matches!(core, 0 | CORE_ANY),
            },
        })
    }

    /// A command as it is sent.
    pub(super) fn prepared<'a>(&self, mut command: Command<'a>) -> Command<'a> {
        if let Some(write) = write_of(&mut command) {
            write.announce |= self.announce;
        }
        command
    }

    pub(super) fn time_of_all_tries(&self, timeout: Duration) -> Duration {
        timeout.saturating_mul(self.retries.saturating_add(1))
    }

    pub(super) fn is_default_namespace(&self) -> bool {
        self.namespace == "default"
    }
}

pub(super) fn find_namespace(name: &str, rows: &[NamespaceInfo]) -> Result<NamespaceId, ClientError> {
    let found = rows.iter().find(|row| row.name == name).map(|row| row.id);
    found.ok_or_else(|| no_such_namespace(name))
}

pub(super) fn no_such_namespace(name: &str) -> ClientError {
    ClientError::Failed { code: ErrorCode::NoSuchNamespace, message: format!("no namespace is called '{name}'") }
}

/// As a put's time to live: it never expires, whatever the namespace's default is. (The longest there is.)
pub const NEVER: Duration = Duration::MAX;

/// What a put may carry beside key and value.
#[derive(Clone, Copy, Debug, Default)]
pub struct PutOptions {
    /// `None` takes the namespace's default; `NEVER` takes none.
    pub ttl: Option<Duration>,
    /// In a cluster, conditions need a strict namespace.
    pub condition: Condition,
    /// From an earlier try of the same write. Compare-and-set is `Condition::IfVersion`.
    pub version: Option<Version>,
}

/// What a delete may carry beside its key.
#[derive(Clone, Copy, Debug, Default)]
pub struct DeleteOptions {
    /// In a cluster, conditions need a strict namespace.
    pub condition: Condition,
    /// From an earlier try of the same write. Compare-and-set is `Condition::IfVersion`.
    pub version: Option<Version>,
}

/// What a namespace is made with.
#[derive(Clone, Copy, Debug, Default)]
pub struct NamespaceOptions {
    /// Zero: none.
    pub default_ttl: Duration,
    /// When a write is acknowledged.
    pub durability: Durability,
    /// How tables are compressed.
    pub compression: Compression,
    /// Of requests that name none, in a cluster.
    pub levels: LevelsAsked,
    /// How many replicas each key has, in a cluster: 1, 3 or 5; 3 where this says nothing. It cannot be changed later.
    pub replicas: Option<u8>,
}

impl NamespaceOptions {
    pub(super) fn spec(self, name: &str) -> NamespaceSpec<'_> {
        let NamespaceOptions { default_ttl, durability, compression, levels, replicas } = self;
        let replicas = replicas.unwrap_or(RF_DEFAULT as u8);
        NamespaceSpec { name, default_ttl_ms: ms(default_ttl), durability, compression, levels, replicas }
    }
}

/// What is to change of a namespace; `None` leaves as it is.
#[derive(Clone, Copy, Debug, Default)]
pub struct NamespaceChanges {
    /// Zero: none from now on.
    pub default_ttl: Option<Duration>,
    /// When a write is acknowledged.
    pub durability: Option<Durability>,
    /// How new tables are compressed.
    pub compression: Option<Compression>,
    /// The levels of requests that name none.
    pub levels: LevelsAsked,
}

impl NamespaceChanges {
    pub(super) fn change(self, name: &str) -> NamespaceChange<'_> {
        let NamespaceChanges { default_ttl, durability, compression, levels } = self;
        NamespaceChange { name, default_ttl_ms: default_ttl.map(ms), durability, compression, levels }
    }
}

pub(super) fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// A time to live in whole milliseconds; one that is there is at least 1.
fn ttl_ms(ttl: Option<Duration>) -> u64 {
    ttl.map_or(0, |ttl| if ttl == NEVER { TTL_NEVER } else { ms(ttl).clamp(1, TTL_NEVER - 1) })
}

pub(super) fn gone(error: impl std::fmt::Display) -> ClientError {
    ClientError::Disconnected(error.to_string())
}

/// Whether a server refused a hello to this core because it has fewer cores now: one to any core tells how many.
pub(super) fn has_no_such_core(core: u16, refused: &ClientError) -> bool {
    core != CORE_ANY && matches!(refused, ClientError::Failed { code: ErrorCode::BadRequest, .. })
}

// Commands of the typed methods.

pub(super) fn put<'a>(key: &'a [u8], value: &'a [u8], options: PutOptions) -> Command<'a> {
    let write = WriteOptions { version: options.version, announce: false };
    Command::Put(Put { key, value, ttl_ms: ttl_ms(options.ttl), condition: options.condition, write })
}

pub(super) fn delete(key: &[u8], options: DeleteOptions) -> Command<'_> {
    let write = WriteOptions { version: options.version, announce: false };
    Command::Delete(Delete { key, condition: options.condition, write })
}

pub(super) fn expire(key: &[u8], ttl: Duration) -> Command<'_> {
    Command::Expire { key, ttl_ms: ttl_ms(Some(ttl)), write: WriteOptions::default() }
}

pub(super) fn persist(key: &[u8]) -> Command<'_> {
    Command::Persist { key, write: WriteOptions::default() }
}

impl ServerInfo {
    /// A hello's answer that a client can work with.
    pub(super) fn of_hello(answer: Answer) -> Result<ServerInfo, ClientError> {
        match answer {
            Answer::Hello(info) if info.cores > 0 && info.vnodes.is_power_of_two() && info.vnodes > 1 => Ok(*info),
            _ => Err(UNEXPECTED),
        }
    }
}

fn write_of<'c>(command: &'c mut Command<'_>) -> Option<&'c mut WriteOptions> {
    match command {
        Command::Put(put) => Some(&mut put.write),
        Command::Delete(delete) => Some(&mut delete.write),
        Command::MultiPut(multi) => Some(&mut multi.write),
        Command::Expire { write, .. } | Command::Persist { write, .. } => Some(write),
        _ => None,
    }
}

// How an answer is read.

fn expect<T>(answer: Answer, f: impl FnOnce(Answer) -> Option<T>) -> Result<T, ClientError> {
    f(answer).ok_or(UNEXPECTED)
}

pub(super) fn pong(answer: Answer) -> Result<(), ClientError> {
    expect(answer, |answer| matches!(answer, Answer::Pong).then_some(()))
}

pub(super) fn text(answer: Answer) -> Result<String, ClientError> {
    expect(answer, |answer| if let Answer::Text(text) = answer { Some(text) } else { None })
}

pub(super) fn value(answer: Answer) -> Result<Option<OwnedValue>, ClientError> {
    expect(answer, |answer| match answer {
        Answer::Value(value) => Some(Some(value)),
        Answer::Absent => Some(None),
        _ => None,
    })
}

pub(super) fn done(answer: Answer) -> Result<Version, ClientError> {
    expect(answer, |answer| if let Answer::Done(version) = answer { Some(version) } else { None })
}

pub(super) fn done_or_absent(answer: Answer) -> Result<Option<Version>, ClientError> {
    if answer == Answer::Absent { Ok(None) } else { done(answer).map(Some) }
}

pub(super) fn time_to_live(answer: Answer) -> Result<TimeToLive, ClientError> {
    expect(answer, |answer| match answer {
        Answer::Ttl(None) => Some(TimeToLive::Never),
        Answer::Ttl(Some(remaining)) => Some(TimeToLive::Remaining(remaining)),
        Answer::Absent => Some(TimeToLive::Absent),
        _ => None,
    })
}

pub(super) fn page(answer: Answer) -> Result<OwnedPage, ClientError> {
    expect(answer, |answer| if let Answer::Page(page) = answer { Some(page) } else { None })
}

pub(super) fn namespaces(answer: Answer) -> Result<Vec<NamespaceInfo>, ClientError> {
    expect(answer, |answer| if let Answer::Namespaces(rows) = answer { Some(rows) } else { None })
}

pub(super) fn namespace(answer: Answer) -> Result<NamespaceInfo, ClientError> {
    namespaces(answer)?.pop().ok_or(UNEXPECTED)
}
