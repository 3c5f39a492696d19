//! A client of the native protocol. The routing core of `ringkv-client` finds the nodes, retries and gives up, as it does for a program.

use super::handshake::HELLO_TIMEOUT;
use super::{Answer, CONNECTION_LOST, Client, Ended, Ending, Refusal, Request, Server, Start, TIMED_OUT, WRONG_KIND, resp};
use crate::data_type::{DataType, Scalar};
use crate::ledger::WriteEnd;
use crate::nodes::{NO_NODE, Nodes, address_of};
use crate::plan::OpKind;
use crate::progress::tell;
use crate::report::Tally;
use ringkv::base::map::Map;
use ringkv::base::record::{NAMESPACE_DEFAULT, core_of, token_of, vnode_of};
use ringkv::client::router::{self, Action, LinkId, Mono, Router};
use ringkv::client::{self, Call, ClientConfig, ClientError, Command, Condition, Data, Delete, ErrorCode, Put, Routing, WriteOptions};
use std::hash::{BuildHasher, RandomState};
use std::sync::Once;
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
    data_type: DataType,
    /// The kind of each open command of Redis.
    calls: Map<u64, OpKind>,
    /// The address at which the client began.
    seed: String,
    nodes: Nodes,
    /// The number of each node in `nodes`, by its id.
    numbers: Map<u64, usize>,
}

impl Native {
    #[inline]
    fn number_of(&mut self, node: u64) -> usize {
        *self.numbers.entry(node).or_insert_with(|| {
            let ring = self.router.server().map_or(&[][..], |hello| &hello.nodes);
            self.nodes.number(&match ring.iter().find(|member| member.id == node) {
                _ if ring.len() < 2 => self.seed.clone(),
                Some(member) => address_of(&member.host, member.port),
                None => format!("node {node}"),
            })
        })
    }

    /// Starts a command of Redis. The default namespace has only strings, so database 0 stands in for it.
    fn call(&mut self, now: Mono, id: u64, kind: OpKind, words: &[&[u8]]) {
        let (words, is_database) = (words.into(), self.options.namespace == NAMESPACE_DEFAULT && !self.increments);
        let command = if is_database { Command::Call(Call { database: 0, words }) } else { Command::NamespaceCall { words } };
        self.calls.insert(id, kind);
        self.router.submit(now, id, &self.options, command);
    }

    fn end_of_call<'a>(&self, kind: OpKind, reply: &'a Result<Data, ClientError>) -> Ending<'a> {
        Ending::Answered(match reply {
            Ok(Data::Null) => self.data_type.answer(kind, Scalar::Null),
            Ok(Data::Number(number)) => self.data_type.answer(kind, Scalar::Number(*number)),
            Ok(Data::Bytes(bytes)) => self.data_type.answer(kind, Scalar::Bytes(bytes)),
            Err(ClientError::Failed { message, .. }) => Ok(Answer::Refused(resp::refusal(message.as_bytes()))),
            _ => Err(WRONG_KIND),
        })
    }
}

impl Client for Native {
    fn new(start: &Start<'_>, now: Mono) -> Native {
        let Start { options: asked, credential, number, ring, .. } = *start;
        let mut config = ClientConfig {
            addresses: start.addresses(),
            credential: credential.to_vec(),
            client_name: "loadgen".to_owned(),
            connect_timeout: HELLO_TIMEOUT,
            single_connection: asked.any,
            ..ClientConfig::default()
        };
        if start.namespace.is_none() {
            config.namespace.clone_from(&asked.namespace);
        }
        let (mut options, mut routing) = (router::Options::default(), Routing::default());
        (options.namespace, options.levels) = (start.namespace.unwrap_or(NAMESPACE_DEFAULT), asked.level.unwrap_or_default());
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
        Native {
            seed: config.addresses[0].clone(),
            router: Router::new(config, routing, random() << 64 | random(), now),
            options,
            ttl_ms: asked.ttl.unwrap_or(0),
            increments: asked.incr,
            strays: asked.any.then_some(0),
            data_type: asked.data_type,
            calls: Map::default(),
            nodes: start.nodes.clone(),
            numbers: Map::default(),
        }
    }

    fn server(&self) -> Option<Result<Server, String>> {
        if let Err(error) = self.router.status()? {
            return Some(Err(error.to_string()));
        }
        let hello = self.router.server()?;
        let cluster_id = Some(u128::from_be_bytes(hello.cluster_id));
        let namespaces = hello.namespaces.iter().map(|row| (row.name.clone(), row.id)).collect();
        Some(Ok(if hello.nodes.len() > 1 && hello.nodes.iter().any(|node| node.id == hello.node_id) {
            let cores = hello.nodes.iter().map(|node| usize::from(node.cores)).sum();
            let nodes = hello.nodes.iter().map(|node| address_of(&node.host, node.port)).collect();
            Server { name: format!("ringkv, {} nodes", hello.nodes.len()), nodes, cores, cluster_id, namespaces }
        } else {
            Server { name: format!("ringkv, {} cores", hello.cores), nodes: Vec::new(), cores: hello.cores.into(), cluster_id, namespaces }
        }))
    }

    fn has_room(&self) -> bool {
        self.router.has_room()
    }

    #[inline]
    fn submit(&mut self, now: Mono, id: u64, request: Request<'_>) {
        let Request { kind, key, value, .. } = request;
        if self.data_type != DataType::String {
            return self.data_type.with_words(request, |words| self.call(now, id, kind, words));
        }
        if let (Some(strays), Some(hello)) = (&mut self.strays, self.router.server()) {
            *strays += u64::from(core_of(vnode_of(token_of(key), hello.vnodes), hello.cores) != hello.core);
        }
        let (condition, write) = (Condition::Always, WriteOptions::default());
        let command = match kind {
            OpKind::Put if self.increments => return self.call(now, id, kind, &[b"incrby", key, b"1"]),
            OpKind::Get => Command::Get { key },
            OpKind::Put => Command::Put(Put { key, value, ttl_ms: self.ttl_ms, condition, write }),
            OpKind::Del => Command::Delete(Delete { key, condition, write }),
        };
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

    fn receive(&mut self, now: Mono, link: LinkId, bytes: &[u8], ended: impl Ended) -> Result<(), String> {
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

    fn take_ended(&mut self, mut ended: impl Ended) {
        let answered = |answer| Ending::Answered(Ok(answer));
        while let Some((id, node, result)) = self.router.poll_finished_with_node() {
            let node = node.map_or(NO_NODE, |node| self.number_of(node));
            let call = if self.calls.is_empty() { None } else { self.calls.remove(&id) };
            match (result, call) {
                (Ok(client::Answer::Value(found)), _) => {
                    ended(id, node, Ending::Answered(Ok(Answer::Value(&found.value))));
                    self.router.reuse(found.value);
                }
                (Ok(client::Answer::Absent), _) => ended(id, node, answered(Answer::Absent)),
                (Ok(client::Answer::Done(_)), _) => ended(id, node, answered(Answer::Done)),
                (Ok(client::Answer::Called(called)), Some(kind)) => ended(id, node, self.end_of_call(kind, &called.data())),
                (Ok(_), _) => ended(id, node, Ending::Answered(Err(WRONG_KIND))),
                (Err(error), _) => ended(id, node, failure(error)),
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

fn failure(error: ClientError) -> Ending<'static> {
    let refused = |code| Ending::Answered(Ok(Answer::Refused(refusal(code))));
    match error {
        ClientError::Failed { code, message } => {
            static TOLD: Once = Once::new();
            TOLD.call_once(|| tell(&format!("first refusal: {message}")));
            refused(code)
        }
        ClientError::Unavailable { .. } => refused(ErrorCode::Unavailable),
        ClientError::Unknown { .. } => Ending::Unanswered(error_name(ErrorCode::Unknown), WriteEnd::Unknown),
        ClientError::TimedOut | ClientError::Full => Ending::Unanswered(TIMED_OUT, WriteEnd::Failed),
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
