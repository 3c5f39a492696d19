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
pub mod resp;

use crate::ledger::WriteEnd;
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
        if self.is_memcached() { 250 } else { ringkv::limits::KEY_BYTES_MAX }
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
pub const WRONG_KIND: &str = "an answer of another kind than its request";

/// A new connection.
pub struct Greeted {
    pub stream: Stream,
    /// What the server says it is. None: it has said nothing yet.
    pub server: Option<String>,
}

/// What a client has found at its target. Servers of other protocols count as one core.
#[derive(Clone, Debug)]
pub struct Server {
    pub name: String,
    /// The `host:port` of each node, if they form a ring.
    pub nodes: Vec<String>,
    /// Of all nodes.
    pub cores: usize,
}

/// One user of the server. The methods follow `ringkv::client::router::Router`, which describes their order.
pub trait Client: Send {
    /// The result of the first connect, once there is one.
    fn server(&self) -> Option<Result<Server, String>>;
    fn has_room(&self) -> bool;
    /// Starts a request. `receive` or `take_ended` reports its end once, with `id`.
    fn submit(&mut self, now: Mono, id: u64, kind: OpKind, key: &[u8], value: &[u8]);
    fn poll_action(&mut self) -> Option<Action>;
    /// A dial has succeeded, and the server has said what it is.
    fn greeted(&mut self, _server: String) {}
    fn output(&self, link: LinkId) -> &[u8];
    fn mark_sent(&mut self, link: LinkId, bytes: usize);
    /// An error says why the connection must end.
    fn receive(&mut self, now: Mono, link: LinkId, bytes: &[u8], ended: impl FnMut(u64, Ending<'_>)) -> Result<(), String>;
    fn closed(&mut self, now: Mono, link: LinkId, why: &str);
    fn next_timeout(&self) -> Option<Mono>;
    /// Call it only when `next_timeout` is due.
    fn handle_timeout(&mut self, now: Mono);
    fn take_ended(&mut self, ended: impl FnMut(u64, Ending<'_>));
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
