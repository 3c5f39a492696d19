//! What the generator says and hears: one request and one answer, in four protocols.
//!
//! A [`Client`] decides what goes over which connection, and does no I/O. The native one is the routing core of `ringkv-client`. The other
//! protocols share `connection`, and each has a file of pure functions: `encode` appends a request, and `decode` reads an answer in place.

pub mod connection;
pub mod handshake;
pub mod in_order;
pub mod memcached_meta;
pub mod memcached_text;
pub mod native;
pub mod redis_cluster;
pub mod resp;

use crate::ledger::WriteEnd;
use crate::nodes::Nodes;
use crate::options::Options;
use crate::plan::OpKind;
use crate::report::Tally;
use ringkv::client::router::{Action, LinkId, Mono};
use ringkv::client::secure::TlsFiles;
use std::fmt;
use std::net::TcpStream;

/// A protocol that a server may speak.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Native,
    /// RESP2, as Redis and its kin speak it.
    Resp,
    /// The same, and behind each write a WAIT for one replica: what is answered is in two places.
    RespWait,
    /// `get`, `set`, `delete`.
    MemcachedText,
    /// `mg`, `ms`, `md`.
    MemcachedMeta,
}

impl Protocol {
    pub const ALL: [Protocol; 5] = [Protocol::Native, Protocol::Resp, Protocol::RespWait, Protocol::MemcachedText, Protocol::MemcachedMeta];

    /// What stands before `://` in a target.
    pub fn scheme(self) -> &'static str {
        ["native", "redis", "redis-wait", "memcached", "memcached-meta"][self as usize]
    }

    pub fn is_memcached(self) -> bool {
        matches!(self, Protocol::MemcachedText | Protocol::MemcachedMeta)
    }

    /// The longest key that the protocol's servers take.
    pub fn key_bytes_max(self) -> usize {
        if self.is_memcached() { 250 } else { ringkv::base::limits::KEY_BYTES_MAX }
    }

    /// How far a server of this protocol may miss a deadline, either way, in milliseconds: memcached counts in whole seconds, by a clock
    /// that a timer moves once a second, late on a busy machine; the others have millisecond grain, on a clock of their own.
    pub fn deadline_slack_ms(self) -> u32 {
        if self.is_memcached() { 3000 } else { 5 }
    }

    /// Whether a server of this protocol removes the value that a key had when it refuses to store another.
    pub fn refusals_drop(self) -> bool {
        self.is_memcached()
    }
}

/// Where the load goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub protocol: Protocol,
    /// `HOST:PORT` each; several are the nodes of one cluster.
    pub addresses: Vec<String>,
    pub tls: Option<TlsFiles>,
}

impl Target {
    pub fn is_cluster(&self) -> bool {
        self.addresses.len() > 1
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.protocol.scheme(), self.addresses.join(","))
    }
}

/// The error of a request whose connection has ended.
pub const CONNECTION_LOST: &str = "connection lost";
pub const TIMED_OUT: &str = "timed out";
pub const WRONG_KIND: &str = "an answer of another kind than its request";

/// A new connection.
pub struct Greeted {
    pub stream: Stream,
    /// What the server says it is. None: it has said nothing yet.
    pub server: Option<String>,
}

/// What a client has found at its target. Servers of other protocols count as one core.
#[derive(Clone, Debug, Default)]
pub struct Server {
    pub name: String,
    /// The `host:port` of each node, if they form a ring.
    pub nodes: Vec<String>,
    /// Of all nodes.
    pub cores: usize,
    /// Only ringkv tells it.
    pub cluster_id: Option<u128>,
    /// The name and the number of each, if `--namespace` is a name.
    pub namespaces: Vec<(String, u32)>,
}

/// What a new client gets.
#[derive(Clone, Copy)]
pub struct Start<'a> {
    pub options: &'a Options,
    pub credential: &'a [u8],
    /// None: the client is to learn the names of the namespaces.
    pub namespace: Option<u32>,
    /// Among the clients of the generator.
    pub number: usize,
    /// The nodes that the run has learned.
    pub ring: &'a [String],
    pub nodes: &'a Nodes,
}

impl Start<'_> {
    /// In the order to try. Clients begin at different ones.
    fn addresses(&self) -> Vec<String> {
        let given = &self.options.target.addresses;
        let mut addresses = given.clone();
        addresses.rotate_left(((self.options.share.number as usize - 1) * self.options.conns + self.number) % given.len());
        addresses.extend(self.ring.iter().filter(|node| !given.contains(node)).cloned());
        addresses
    }
}

#[derive(Clone, Copy)]
pub struct Request<'a> {
    pub kind: OpKind,
    pub key: &'a [u8],
    /// The index, member or field in a list, a set or a hash.
    pub element: u64,
    pub value: &'a [u8],
}

/// Takes the end of a request, with its id and the number of the node that was asked first.
pub trait Ended: FnMut(u64, usize, Ending<'_>) {}
impl<F: FnMut(u64, usize, Ending<'_>)> Ended for F {}

/// One user of the server. The methods follow `ringkv::client::router::Router`, which describes their order.
pub trait Client: Send {
    /// Begins to connect.
    fn new(start: &Start<'_>, now: Mono) -> Self;
    /// The result of the first connect, once there is one.
    fn server(&self) -> Option<Result<Server, String>>;
    fn has_room(&self) -> bool;
    /// Starts a request. `receive` or `take_ended` reports its end once, with `id`.
    fn submit(&mut self, now: Mono, id: u64, request: Request<'_>);
    fn poll_action(&mut self) -> Option<Action>;
    /// A dial has succeeded, and the server has said what it is.
    fn greeted(&mut self, _now: Mono, _link: LinkId, _server: String) {}
    fn output(&self, link: LinkId) -> &[u8];
    fn mark_sent(&mut self, link: LinkId, bytes: usize);
    /// An error says why the connection must end.
    fn receive(&mut self, now: Mono, link: LinkId, bytes: &[u8], ended: impl Ended) -> Result<(), String>;
    fn closed(&mut self, now: Mono, link: LinkId, why: &str);
    fn next_timeout(&self) -> Option<Mono>;
    /// Call it only when `next_timeout` is due.
    fn handle_timeout(&mut self, now: Mono);
    fn take_ended(&mut self, ended: impl Ended);
    /// Adds what only the client has counted.
    fn count(&self, _tally: &mut Tally) {}
}

/// How a request has ended.
pub enum Ending<'a> {
    /// An error says why the answer makes no sense.
    Answered(Result<Answer<'a>, &'static str>),
    /// The name of the error, and whether a write may be in.
    Unanswered(&'static str, WriteEnd),
}

/// An answer, as far as the generator cares.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Answer<'a> {
    Value(&'a [u8]),
    /// A set has the member.
    Present,
    Absent,
    Done,
    Refused(Refusal<'a>),
}

/// An error of the server's.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Refusal<'a> {
    /// For the table of errors.
    pub name: &'a str,
    /// Whether a write that was answered so may be in.
    pub end: WriteEnd,
    /// Trying again may help, and the request surely did nothing.
    pub is_worth_retrying: bool,
}

/// A connection, with TLS or without.
pub type Stream = ringkv::tls::pipe::Secured<TcpStream>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_shown_as_they_are_given() {
        let names = Protocol::ALL.map(|protocol| Target { tls: None, protocol, addresses: vec!["h:1".into()] }.to_string());
        assert_eq!(names, ["native://h:1", "redis://h:1", "redis-wait://h:1", "memcached://h:1", "memcached-meta://h:1"]);
        let cluster = Target { tls: None, protocol: Protocol::Native, addresses: vec!["h:1".into(), "i:2".into()] };
        assert_eq!(cluster.to_string(), "native://h:1,i:2");
    }
}
