//! A client of Redis or memcached. It has one connection to each node, whose answers come in the order of the requests.
//!
//! With a lone server it repeats no request. In a Redis Cluster it sends a request to the master of its slot, and follows MOVED and ASK.
//! There it repeats reads and refused writes until their deadline, but never a write that may have arrived.

use super::handshake::CLUSTER_MARK;
use super::in_order::{Decoded, InOrder, decode, name};
use super::redis_cluster::{ASK_SLOTS, ASKING, Reply, SLOTS, redirection};
use super::{Answer, CONNECTION_LOST, Client, Ended, Ending, Protocol, Request, Server, Start, memcached_meta, memcached_text, resp};
use crate::data_type::DataType;
use crate::ledger::WriteEnd;
use crate::nodes::{NODES_MAX, Nodes};
use crate::plan::OpKind;
use crate::report::Tally;
use ringkv::base::record::slot_of;
use ringkv::client::router::{Action, LinkId, Mono};
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// Bytes waiting for the kernel above which a lone server gets no further request.
const OUT_BYTES_MAX: usize = 1 << 20;
/// Bounds the frames of all open requests.
const OPEN_BYTES_MAX: usize = 256 << 20;
/// A larger buffer is not kept for the next frame.
const SPARE_BYTES_MAX: usize = 4096;
/// Between two tries to reach a lost server.
const REDIAL_AFTER: Duration = Duration::from_millis(100);
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// The least time between two CLUSTER SLOTS.
const REFRESH_AFTER: Duration = Duration::from_millis(250);
/// In a cluster, a silent connection is closed after this time by default.
const CLUSTER_PATIENCE: Duration = Duration::from_secs(5);
/// After so many redirections the nodes disagree, and a request pauses before each further try.
const REDIRECTIONS_MAX: u8 = 5;

#[derive(Clone, Copy, PartialEq)]
enum State {
    Dialing,
    Open,
    ClosedUntil(Mono),
}

/// A request that has not ended.
struct Call {
    id: u64,
    kind: OpKind,
    slot: u16,
    redirections: u8,
    /// The node that was asked first.
    node: usize,
    started_at: Mono,
    frame: Vec<u8>,
}

enum Awaited {
    Call(Call),
    Asking,
    Slots,
}

struct Link {
    address: String,
    node: usize,
    /// The link's index, plus `NODES_MAX` for each dial.
    id: LinkId,
    state: State,
    reader: InOrder,
    /// The oldest first.
    awaited: VecDeque<Awaited>,
    /// When bytes last came, or requests began to wait.
    heard_at: Mono,
    out: Vec<u8>,
    sent_bytes: usize,
}

impl Link {
    fn write(&mut self, now: Mono, frame: &[u8], actions: &mut VecDeque<Action>) {
        if self.awaited.is_empty() {
            self.heard_at = now;
        }
        if self.out.is_empty() {
            actions.push_back(Action::Send(self.id));
        }
        self.out.extend_from_slice(frame);
    }
}

/// What the client knows of a Redis Cluster.
struct Cluster {
    /// The index of each slot's link.
    masters: Vec<u16>,
    /// The link that was last asked for the slots, and when the next may be.
    asked: usize,
    refresh_at: Mono,
}

pub struct TextClient {
    protocol: Protocol,
    data_type: DataType,
    /// `--any`: servers outside a cluster are taken for copies of each other, and each client uses one.
    keeps_one_address: bool,
    ttl_ms: u64,
    patience: Option<Duration>,
    deadline: Duration,
    nodes: Nodes,
    /// What the first server has said it is.
    greeting: String,
    server: Option<Result<Server, String>>,
    links: Vec<Link>,
    cluster: Option<Cluster>,
    actions: VecDeque<Action>,
    /// Requests that pause before another try, each until a time.
    paused: VecDeque<(Mono, Call)>,
    lost: Vec<(Call, WriteEnd)>,
    spare_frames: Vec<Vec<u8>>,
    open_bytes: usize,
    hops: u64,
    retries: u64,
}

impl TextClient {
    /// The index of the link to an address. None: there are too many.
    fn link_to(&mut self, address: &str) -> Option<usize> {
        let at = self.links.iter().position(|link| link.address == address).unwrap_or(self.links.len());
        if at == self.links.len() && at < NODES_MAX {
            self.links.push(Link {
                address: address.to_owned(),
                node: self.nodes.number(address),
                id: LinkId(at),
                state: State::ClosedUntil(Mono(0)),
                reader: InOrder::default(),
                awaited: VecDeque::new(),
                heard_at: Mono(0),
                out: Vec::new(),
                sent_bytes: 0,
            });
        }
        (at < NODES_MAX).then_some(at)
    }

    /// Dials a closed link, unless it has just failed. Returns whether the link takes requests.
    fn dial(&mut self, now: Mono, at: usize) -> bool {
        let link = &mut self.links[at];
        if matches!(link.state, State::ClosedUntil(until) if until <= now) {
            (link.state, link.id) = (State::Dialing, LinkId(link.id.0 + NODES_MAX));
            self.actions.push_back(Action::Dial(link.id, link.address.clone()));
        }
        !matches!(link.state, State::ClosedUntil(_))
    }

    /// Until the slots are known, the link `at` gets them all.
    fn cluster(&mut self, at: usize) -> &mut Cluster {
        self.patience.get_or_insert(CLUSTER_PATIENCE);
        self.cluster.get_or_insert_with(|| Cluster { masters: vec![at as u16; SLOTS], asked: at, refresh_at: Mono(0) })
    }

    fn master_of(&self, slot: u16) -> usize {
        self.cluster.as_ref().map_or(0, |cluster| cluster.masters[usize::from(slot)].into())
    }

    #[inline]
    fn send(&mut self, now: Mono, at: usize, call: Call, is_asking: bool) {
        if !self.dial(now, at) {
            return self.retry(now, call);
        }
        let link = &mut self.links[at];
        if is_asking {
            link.write(now, ASKING, &mut self.actions);
            link.awaited.push_back(Awaited::Asking);
        }
        link.write(now, &call.frame, &mut self.actions);
        link.awaited.push_back(Awaited::Call(call));
    }

    fn may_retry(&self, now: Mono, call: &Call) -> bool {
        self.cluster.is_some() && now.since(call.started_at) + RETRY_AFTER < self.deadline
    }

    /// Plans another try of a request that has changed nothing.
    fn retry(&mut self, now: Mono, call: Call) {
        self.refresh(now);
        if self.may_retry(now, &call) {
            self.retries += 1;
            self.paused.push_back((now.plus(RETRY_AFTER), call));
        } else {
            self.lost.push((call, WriteEnd::Failed));
        }
    }

    /// Asks the nodes for the slots in turn, so that a silent one holds nothing up.
    fn refresh(&mut self, now: Mono) {
        let Some(cluster) = self.cluster.as_mut().filter(|cluster| cluster.refresh_at <= now) else { return };
        let at = (cluster.asked + 1) % self.links.len();
        (cluster.asked, cluster.refresh_at) = (at, now.plus(REFRESH_AFTER));
        if self.dial(now, at) {
            self.ask_slots(now, at);
        }
    }

    fn ask_slots(&mut self, now: Mono, at: usize) {
        self.links[at].write(now, ASK_SLOTS, &mut self.actions);
        self.links[at].awaited.push_back(Awaited::Slots);
    }

    fn take_slots(&mut self, at: usize, reply: &Reply<'_>) {
        let mut masters = BTreeSet::new();
        for (slots, address) in reply.masters(&self.links[at].address) {
            if let Some(master) = self.link_to(&address) {
                self.cluster(at).masters[slots].fill(master as u16);
                masters.insert(address);
            }
        }
        let (name, cores) = (format!("{}, {} masters", self.greeting, masters.len()), masters.len().max(1));
        self.server.get_or_insert_with(|| Ok(Server { name, nodes: masters.into_iter().collect(), cores, ..Server::default() }));
    }

    /// Handles the first answer, and returns its length. 0: more must arrive.
    #[inline]
    fn take_answer(&mut self, now: Mono, at: usize, input: &[u8], ended: &mut impl Ended) -> Result<usize, String> {
        let broken = |reason: &str| format!("{reason}: {:?}", name(input));
        let awaited = &mut self.links[at].awaited;
        let Awaited::Call(Call { kind, .. }) = *awaited.front().ok_or_else(|| broken("an answer to no request"))? else {
            let Some((reply, used)) = Reply::parse(input).map_err(broken)? else { return Ok(0) };
            if let Some(Awaited::Slots) = awaited.pop_front() {
                self.take_slots(at, &reply);
            }
            return Ok(used);
        };
        let decoded = match self.data_type {
            DataType::String => decode(self.protocol, input, kind),
            data_type => resp::decode_element(input, data_type, kind),
        };
        let (answer, used) = match decoded {
            Decoded::More => return Ok(0),
            Decoded::Answer(answer, used) => (Ok(answer), used),
            Decoded::Odd(reason, used) => (Err(reason), used),
            Decoded::Broken(reason) => return Err(broken(reason)),
        };
        let Some(Awaited::Call(mut call)) = awaited.pop_front() else { unreachable!("it was the first") };
        if let Ok(Answer::Refused(refusal)) = answer {
            let Some(refused) = self.follow(now, at, call, input) else { return Ok(used) };
            call = refused;
            if refusal.is_worth_retrying && self.may_retry(now, &call) {
                self.retry(now, call);
                return Ok(used);
            }
        }
        self.end(call, Ending::Answered(answer), ended);
        Ok(used)
    }

    /// Follows a redirection. It gives the request back after any other error, and after too many redirections.
    fn follow(&mut self, now: Mono, at: usize, call: Call, error: &[u8]) -> Option<Call> {
        let Some(to) = redirection(error, &self.links[at].address) else { return Some(call) };
        let Some(next) = self.link_to(&to.address) else { return Some(call) };
        let cluster = self.cluster(at);
        if !to.is_ask {
            cluster.masters[usize::from(to.slot)] = next as u16;
            self.refresh(now);
        }
        if call.redirections == REDIRECTIONS_MAX {
            return Some(Call { redirections: 0, ..call });
        }
        self.hops += 1;
        self.send(now, next, Call { slot: to.slot, redirections: call.redirections + 1, ..call }, to.is_ask);
        None
    }

    #[inline]
    fn end(&mut self, mut call: Call, ending: Ending<'_>, ended: &mut impl Ended) {
        ended(call.id, call.node, ending);
        self.open_bytes -= call.frame.len();
        if call.frame.capacity() <= SPARE_BYTES_MAX {
            call.frame.clear();
            self.spare_frames.push(call.frame);
        }
    }

    fn timeout_of(&self, link: &Link) -> Option<Mono> {
        match link.state {
            State::ClosedUntil(until) if self.cluster.is_none() && self.server.is_some() => Some(until),
            State::Open if !link.awaited.is_empty() => Some(link.heard_at.plus(self.patience?)),
            _ => None,
        }
    }
}

impl Client for TextClient {
    fn new(start: &Start<'_>, now: Mono) -> TextClient {
        let options = start.options;
        let mut client = TextClient {
            protocol: options.target.protocol,
            data_type: options.data_type,
            keeps_one_address: options.any,
            ttl_ms: options.ttl.unwrap_or(0),
            patience: options.patience.map(Duration::from_millis),
            deadline: if options.deadline > 0 { Duration::from_millis(options.deadline) } else { CLUSTER_PATIENCE },
            nodes: start.nodes.clone(),
            greeting: String::new(),
            server: None,
            links: Vec::new(),
            cluster: None,
            actions: VecDeque::new(),
            paused: VecDeque::new(),
            lost: Vec::new(),
            spare_frames: Vec::new(),
            open_bytes: 0,
            hops: 0,
            retries: 0,
        };
        for address in start.addresses() {
            client.link_to(&address);
        }
        client.dial(now, 0);
        client
    }

    fn server(&self) -> Option<Result<Server, String>> {
        self.server.clone()
    }

    fn has_room(&self) -> bool {
        let lone = &self.links[0];
        let is_ready = self.cluster.is_some() || lone.state == State::Open && lone.out.len() - lone.sent_bytes < OUT_BYTES_MAX;
        is_ready && self.open_bytes < OPEN_BYTES_MAX
    }

    #[inline]
    fn submit(&mut self, now: Mono, id: u64, request: Request<'_>) {
        let mut frame = self.spare_frames.pop().unwrap_or_default();
        match self.data_type {
            DataType::String => encode(&mut frame, self.protocol, self.ttl_ms, request.kind, request.key, request.value),
            data_type => data_type.with_words(request, |words| resp::put_command(&mut frame, words)),
        }
        self.open_bytes += frame.len();
        let slot = if self.cluster.is_some() { slot_of(request.key) } else { 0 };
        let at = self.master_of(slot);
        let call = Call { id, kind: request.kind, slot, redirections: 0, node: self.links[at].node, started_at: now, frame };
        self.send(now, at, call, false);
    }

    fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    fn greeted(&mut self, now: Mono, link: LinkId, name: String) {
        let at = link.0 % NODES_MAX;
        (self.links[at].state, self.links[at].heard_at) = (State::Open, now);
        if self.server.is_some() {
            return;
        }
        if name.ends_with(CLUSTER_MARK) {
            self.greeting = name;
            self.cluster(at);
            self.ask_slots(now, at);
        } else if self.links.len() > 1 && !(self.keeps_one_address && at == 0) {
            self.server = Some(Err(format!("several addresses must be nodes of a Redis Cluster, and {} is not", self.links[at].address)));
        } else {
            self.links.truncate(1);
            self.server = Some(Ok(Server { name, cores: 1, ..Server::default() }));
        }
    }

    fn output(&self, link: LinkId) -> &[u8] {
        let link = &self.links[link.0 % NODES_MAX];
        &link.out[link.sent_bytes..]
    }

    fn mark_sent(&mut self, link: LinkId, bytes: usize) {
        let link = &mut self.links[link.0 % NODES_MAX];
        link.sent_bytes += bytes;
        if 2 * link.sent_bytes >= link.out.len() {
            link.out.drain(..std::mem::take(&mut link.sent_bytes));
        }
    }

    fn receive(&mut self, now: Mono, link: LinkId, bytes: &[u8], mut ended: impl Ended) -> Result<(), String> {
        let at = link.0 % NODES_MAX;
        self.links[at].heard_at = now;
        let mut reader = std::mem::take(&mut self.links[at].reader);
        reader.feed(bytes, |input| self.take_answer(now, at, input, &mut ended))?;
        self.links[at].reader = reader;
        Ok(())
    }

    fn closed(&mut self, now: Mono, link: LinkId, why: &str) {
        let at = link.0 % NODES_MAX;
        let link = &mut self.links[at];
        let was_open = link.state == State::Open;
        link.state = State::ClosedUntil(if was_open { now } else { now.plus(REDIAL_AFTER) });
        (link.reader, link.out, link.sent_bytes) = (InOrder::default(), Vec::new(), 0);
        for awaited in std::mem::take(&mut link.awaited) {
            match awaited {
                Awaited::Call(call) if was_open && call.kind != OpKind::Get => self.lost.push((call, WriteEnd::Unknown)),
                Awaited::Call(call) => self.retry(now, call),
                Awaited::Asking | Awaited::Slots => {}
            }
        }
        if self.server.is_some() {
            self.refresh(now);
        } else if at + 1 < self.links.len() {
            self.dial(now, at + 1);
        } else {
            self.server = Some(Err(why.to_owned()));
        }
    }

    fn next_timeout(&self) -> Option<Mono> {
        self.links.iter().filter_map(|link| self.timeout_of(link)).chain(self.paused.front().map(|(until, _)| *until)).min()
    }

    fn handle_timeout(&mut self, now: Mono) {
        for at in 0..self.links.len() {
            let link = &self.links[at];
            match (self.timeout_of(link).is_some_and(|due| due <= now), link.state, link.id) {
                (false, ..) => {}
                (true, State::Open, id) => {
                    self.actions.push_back(Action::Close(id));
                    self.closed(now, id, "the server is silent");
                }
                (true, ..) => _ = self.dial(now, at),
            }
        }
        while self.paused.front().is_some_and(|(until, _)| *until <= now)
            && let Some((_, call)) = self.paused.pop_front()
        {
            self.send(now, self.master_of(call.slot), call, false);
        }
    }

    fn take_ended(&mut self, mut ended: impl Ended) {
        while let Some((call, end)) = self.lost.pop() {
            self.end(call, Ending::Unanswered(CONNECTION_LOST, end), &mut ended);
        }
    }

    fn count(&self, tally: &mut Tally) {
        tally.hops += self.hops;
        tally.retries += self.retries;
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
