//! A client of Redis or memcached: one connection, whose answers come in the order of the requests. It repeats no request.

use super::in_order::{Decoded, InOrder, decode, name};
use super::{CONNECTION_LOST, Client, Ending, Protocol, Server, memcached_meta, memcached_text, resp};
use crate::ledger::WriteEnd;
use crate::options::Options;
use crate::plan::OpKind;
use ringkv::client::router::{Action, LinkId, Mono};
use std::collections::VecDeque;
use std::time::Duration;

/// Bytes waiting for the kernel above which no further request is encoded.
const OUT_BYTES_MAX: usize = 1 << 20;
/// Between two tries to reach a lost server.
const REDIAL_AFTER: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq)]
enum State {
    Dialing,
    Open,
    DialsAt(Mono),
}

pub struct Connection {
    address: String,
    ttl_ms: u64,
    patience: Option<Duration>,
    server: Option<Result<Server, String>>,
    state: State,
    link: LinkId,
    action: Option<Action>,
    reader: InOrder,
    /// The oldest first.
    inflight: VecDeque<(u64, OpKind)>,
    /// When bytes last came, or requests began to wait.
    heard_at: Mono,
    out: Vec<u8>,
    sent_bytes: usize,
}

impl Connection {
    pub fn new(options: &Options) -> Connection {
        Connection {
            address: options.target.addresses[0].clone(),
            ttl_ms: options.ttl.unwrap_or(0),
            patience: options.patience(),
            server: None,
            state: State::Dialing,
            link: LinkId(0),
            action: Some(Action::Dial(LinkId(0), options.target.addresses[0].clone())),
            reader: InOrder::new(options.target.protocol),
            inflight: VecDeque::new(),
            heard_at: Mono(0),
            out: Vec::new(),
            sent_bytes: 0,
        }
    }
}

impl Client for Connection {
    fn server(&self) -> Option<Result<Server, String>> {
        self.server.clone()
    }

    fn has_room(&self) -> bool {
        self.state == State::Open && self.out.len() - self.sent_bytes < OUT_BYTES_MAX
    }

    #[inline]
    fn submit(&mut self, now: Mono, id: u64, kind: OpKind, key: &[u8], value: &[u8]) {
        if self.inflight.is_empty() {
            self.heard_at = now;
        }
        if self.out.is_empty() {
            self.action = Some(Action::Send(self.link));
        }
        self.inflight.push_back((id, kind));
        encode(&mut self.out, self.reader.protocol(), self.ttl_ms, kind, key, value);
    }

    fn poll_action(&mut self) -> Option<Action> {
        self.action.take()
    }

    fn greeted(&mut self, name: String) {
        (self.state, self.server) = (State::Open, Some(Ok(Server { name, nodes: Vec::new(), cores: 1 })));
    }

    fn output(&self, _link: LinkId) -> &[u8] {
        &self.out[self.sent_bytes..]
    }

    fn mark_sent(&mut self, _link: LinkId, bytes: usize) {
        self.sent_bytes += bytes;
        if 2 * self.sent_bytes >= self.out.len() {
            self.out.drain(..std::mem::take(&mut self.sent_bytes));
        }
    }

    fn receive(&mut self, now: Mono, _link: LinkId, bytes: &[u8], mut ended: impl FnMut(u64, Ending<'_>)) -> Result<(), String> {
        self.heard_at = now;
        let protocol = self.reader.protocol();
        self.reader.feed(bytes, |input| {
            let &(id, kind) = self.inflight.front().ok_or_else(|| format!("an answer to no request: {:?}", name(input)))?;
            let (answer, used) = match decode(protocol, input, kind) {
                Decoded::More => return Ok(0),
                Decoded::Answer(answer, used) => (Ok(answer), used),
                Decoded::Odd(reason, used) => (Err(reason), used),
                Decoded::Broken(reason) => return Err(format!("{reason}: {:?}", name(input))),
            };
            self.inflight.pop_front();
            ended(id, Ending::Answered(answer));
            Ok(used)
        })
    }

    fn closed(&mut self, now: Mono, _link: LinkId, why: &str) {
        self.server.get_or_insert_with(|| Err(why.to_owned()));
        self.state = State::DialsAt(if self.state == State::Open { now } else { now.plus(REDIAL_AFTER) });
        (self.reader, self.out, self.sent_bytes) = (InOrder::new(self.reader.protocol()), Vec::new(), 0);
    }

    fn next_timeout(&self) -> Option<Mono> {
        match self.state {
            State::DialsAt(at) => Some(at),
            State::Open if !self.inflight.is_empty() => Some(self.heard_at.plus(self.patience?)),
            State::Open | State::Dialing => None,
        }
    }

    fn handle_timeout(&mut self, now: Mono) {
        if self.state == State::Open {
            self.closed(now, self.link, "silence");
            self.action = Some(Action::Close(self.link));
        } else {
            (self.state, self.link) = (State::Dialing, LinkId(self.link.0 + 1));
            self.action = Some(Action::Dial(self.link, self.address.clone()));
        }
    }

    fn take_ended(&mut self, mut ended: impl FnMut(u64, Ending<'_>)) {
        if self.state != State::Open {
            self.inflight.drain(..).for_each(|(id, _)| ended(id, Ending::Unanswered(CONNECTION_LOST, WriteEnd::Unknown)));
        }
    }
}

/// Appends a request.
#[inline]
pub fn encode(out: &mut Vec<u8>, protocol: Protocol, ttl_ms: u64, kind: OpKind, key: &[u8], value: &[u8]) {
    match protocol {
        Protocol::Resp => resp::encode(out, ttl_ms, kind, key, value),
        Protocol::RespWait => resp::encode_and_wait(out, ttl_ms, kind, key, value),
        Protocol::MemcachedText => memcached_text::encode(out, ttl_ms, kind, key, value),
        Protocol::MemcachedMeta => memcached_meta::encode(out, ttl_ms, kind, key, value),
        Protocol::Native => unreachable!("the native protocol has a client of its own"),
    }
}
