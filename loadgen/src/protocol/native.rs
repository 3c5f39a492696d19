//! A client of the native protocol. The routing core of `ringkv-client` finds the nodes, retries and gives up, as it does for a program.

use super::handshake::HELLO_TIMEOUT;
use super::{Answer, CONNECTION_LOST, Client, Ending, Refusal, Server, WRONG_KIND};
use crate::ledger::WriteEnd;
use crate::options::Options;
use crate::plan::OpKind;
use crate::report::Tally;
use ringkv::base::record::{core_of, token_of, vnode_of};
use ringkv::client::router::{self, Action, LinkId, Mono, Router};
use ringkv::client::{self, ClientConfig, ClientError, Command, Condition, Delete, ErrorCode, NodeInfo, Put, Routing, WriteOptions};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

pub struct Native {
    router: Router,
    options: router::Options,
    /// 0: for ever.
    ttl_ms: u64,
    /// Puts are increments.
    increments: bool,
    /// Under `--any`: the requests for other cores than the connection's.
    strays: Option<u64>,
}

impl Native {
    /// The clients of a run begin at different addresses, by their `number`. `ring` has the nodes that the run has learned.
    pub fn new(asked: &Options, credential: &[u8], number: usize, ring: &[String], now: Mono) -> Native {
        let mut config = ClientConfig {
            addresses: asked.target.addresses.clone(),
            credential: credential.to_vec(),
            client_name: "loadgen".to_owned(),
            connect_timeout: HELLO_TIMEOUT,
            single_connection: asked.any,
            ..ClientConfig::default()
        };
        config.addresses.rotate_left(number % asked.target.addresses.len());
        config.addresses.extend(ring.iter().filter(|node| !asked.target.addresses.contains(node)).cloned());
        let (mut options, mut routing) = (router::Options::default(), Routing::default());
        (options.namespace, options.levels) = (asked.namespace, asked.level.unwrap_or_default());
        options.deadline = (asked.deadline > 0).then(|| Duration::from_millis(asked.deadline));
        if let Some(ms) = asked.patience {
            routing = routing.with_failover_after(Duration::from_millis(ms));
        }
        // Outside a ring the core sends no pings. It gives a connection up when a try times out.
        if let Some(patience) = asked.patience().filter(|_| ring.is_empty()) {
            config.request_timeout = patience;
            options.deadline.take_if(|deadline| *deadline > patience);
        }
        let random = || u128::from(RandomState::new().hash_one(number));
        let router = Router::new(config, routing, random() << 64 | random(), now);
        Native { router, options, ttl_ms: asked.ttl.unwrap_or(0), increments: asked.incr, strays: asked.any.then_some(0) }
    }
}

impl Client for Native {
    fn server(&self) -> Option<Result<Server, String>> {
        if let Err(error) = self.router.status()? {
            return Some(Err(error.to_string()));
        }
        let hello = self.router.server()?;
        Some(Ok(if hello.nodes.len() > 1 && hello.nodes.iter().any(|node| node.id == hello.node_id) {
            let cores = hello.nodes.iter().map(|node| usize::from(node.cores)).sum();
            Server { name: format!("ringkv, {} nodes", hello.nodes.len()), nodes: hello.nodes.iter().map(address_of).collect(), cores }
        } else {
            Server { name: format!("ringkv, {} cores", hello.cores), nodes: Vec::new(), cores: hello.cores.into() }
        }))
    }

    fn has_room(&self) -> bool {
        self.router.has_room()
    }

    #[inline]
    fn submit(&mut self, now: Mono, id: u64, kind: OpKind, key: &[u8], value: &[u8]) {
        let (condition, write) = (Condition::Always, WriteOptions::default());
        let words = [b"incrby", key, b"1"];
        let command = match kind {
            OpKind::Put if self.increments => Command::NamespaceCall { words: words[..].into() },
            OpKind::Get => Command::Get { key },
            OpKind::Put => Command::Put(Put { key, value, ttl_ms: self.ttl_ms, condition, write }),
            OpKind::Del => Command::Delete(Delete { key, condition, write }),
        };
        if let (Some(strays), Some(hello)) = (&mut self.strays, self.router.server()) {
            *strays += u64::from(core_of(vnode_of(token_of(key), hello.vnodes), hello.cores) != hello.core);
        }
        self.router.submit(now, id, &self.options, command);
    }

    fn poll_action(&mut self) -> Option<Action> {
        self.router.poll_action()
    }

    fn output(&self, link: LinkId) -> &[u8] {
        self.router.output(link)
    }

    fn mark_sent(&mut self, link: LinkId, bytes: usize) {
        self.router.mark_sent(link, bytes);
    }

    fn receive(&mut self, now: Mono, link: LinkId, bytes: &[u8], ended: impl FnMut(u64, Ending<'_>)) -> Result<(), String> {
        self.router.receive(now, link, bytes);
        self.take_ended(ended);
        Ok(())
    }

    fn closed(&mut self, now: Mono, link: LinkId, why: &str) {
        self.router.closed(now, link, why);
    }

    fn next_timeout(&self) -> Option<Mono> {
        self.router.next_timeout()
    }

    fn handle_timeout(&mut self, now: Mono) {
        self.router.handle_timeout(now);
    }

    fn take_ended(&mut self, mut ended: impl FnMut(u64, Ending<'_>)) {
        let answered = |answer| Ending::Answered(Ok(answer));
        while let Some((id, result)) = self.router.poll_finished() {
            match result {
                Ok(client::Answer::Value(found)) => ended(id, Ending::Answered(Ok(Answer::Value(&found.value)))),
                Ok(client::Answer::Absent) => ended(id, answered(Answer::Absent)),
                Ok(client::Answer::Done(_)) => ended(id, answered(Answer::Done)),
                Ok(client::Answer::Called(called)) => ended(id, called.data().map_or_else(failure, |_| answered(Answer::Done))),
                Ok(_) => ended(id, Ending::Answered(Err(WRONG_KIND))),
                Err(error) => ended(id, failure(error)),
            }
        }
    }

    fn count(&self, tally: &mut Tally) {
        let counters = self.router.counters();
        tally.hops += self.strays.unwrap_or(counters.hops);
        tally.retries += counters.retries;
        tally.hedges += counters.hedges;
    }
}

fn address_of(NodeInfo { host, port, .. }: &NodeInfo) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

fn failure(error: ClientError) -> Ending<'static> {
    let refused = |code| Ending::Answered(Ok(Answer::Refused(refusal(code))));
    match error {
        ClientError::Failed { code, .. } => refused(code),
        ClientError::Unavailable { .. } => refused(ErrorCode::Unavailable),
        ClientError::Unknown { .. } => Ending::Unanswered(error_name(ErrorCode::Unknown), WriteEnd::Unknown),
        ClientError::TimedOut | ClientError::Full => Ending::Unanswered("timed out", WriteEnd::Failed),
        ClientError::Disconnected(_) => Ending::Unanswered(CONNECTION_LOST, WriteEnd::Failed),
        ClientError::Protocol(what) => Ending::Answered(Err(what)),
        ClientError::NotMet { .. } => Ending::Answered(Err(WRONG_KIND)),
    }
}

fn refusal(code: ErrorCode) -> Refusal<'static> {
    let end = match code {
        ErrorCode::Unknown | ErrorCode::Stopped | ErrorCode::ShuttingDown => WriteEnd::Unknown,
        _ => WriteEnd::Failed,
    };
    let is_worth_retrying = matches!(code, ErrorCode::Overloaded | ErrorCode::Unavailable | ErrorCode::DeadlinePassed);
    Refusal { name: error_name(code), end, is_worth_retrying }
}

fn error_name(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::BadRequest => "bad request",
        ErrorCode::TooLarge => "too large",
        ErrorCode::UnknownKind => "unknown kind",
        ErrorCode::UnsupportedVersion => "unsupported version",
        ErrorCode::Unauthorized => "unauthorized",
        ErrorCode::NoSuchNamespace => "no such namespace",
        ErrorCode::Overloaded => "overloaded",
        ErrorCode::DiskFull => "disk full",
        ErrorCode::Unavailable => "unavailable",
        ErrorCode::Unknown => "unknown outcome",
        ErrorCode::Stopped => "stopped",
        ErrorCode::DeadlinePassed => "deadline passed",
        ErrorCode::Failed => "failed",
        ErrorCode::ShuttingDown => "shutting down",
    }
}
