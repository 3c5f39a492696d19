//! Client commands that go to a quorum of their key's replicas.
//!
//! A get, a put or a delete starts at once, in the connection's turn (`coordinate`). A command with several steps runs as a task of
//! `perform`, which calls this module for each step. A get at ONE of a key that this node owns is answered locally.

use crate::cluster::Cluster;
use crate::serving::requests::{AsRead, Begin, BeginPut, Detail, OnBehalf, Stored, Then, Waiting};
use ringkv_base::limits::CONNECTION_OUT_BYTES_FREE;
use ringkv_base::record::{Body, NamespaceId, Record, Token, Version, token_of, vnode_of};
use ringkv_base::time::Mono;
use ringkv_cluster::coordinator::Outcome;
use ringkv_cluster::coordinator::admission::{self, Admission, is_in_time};
use ringkv_cluster::quorum::Level;
use ringkv_engine::EngineError;
use ringkv_io::executor::signal::all;
use ringkv_io::{Class, within};
use ringkv_runtime::answers::{ANSWER_BYTES_GUESS, NO_ROOM, TOO_LATE, TOO_MANY_WAIT};
use ringkv_runtime::conn::Promise;
use ringkv_runtime::flow::account::{Lease, Stage};
use ringkv_runtime::flow::admit::WAITING_BYTES;
use ringkv_runtime::flow::pace;
use ringkv_runtime::mailbox::Mail;
use ringkv_runtime::replies::{ttl_reply, value_bytes, value_reply};
use ringkv_runtime::ticket::{Origin, Ticket};
use ringkv_wire::command::{Command, Delete, ErrorCode, LevelsAsked, Put, PutItem, Request, TTL_NEVER};
use ringkv_wire::frame::HEADER_BYTES;
use ringkv_wire::native::{Form, decode_request, encode_request};
use ringkv_wire::peer::{OwnedCell, Refusal};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// Why a command of several steps failed.
pub enum Trouble {
    Engine(EngineError),
    /// The request to a key's replicas failed.
    Outcome(Outcome),
    /// This node's clock is wrong. The text says how.
    Clock(String),
}

impl From<EngineError> for Trouble {
    fn from(error: EngineError) -> Trouble {
        Trouble::Engine(error)
    }
}

impl From<Outcome> for Trouble {
    fn from(outcome: Outcome) -> Trouble {
        Trouble::Outcome(outcome)
    }
}

/// How many keys of one request are in flight at a time.
const AT_ONCE: usize = 32;
/// The same for their values. More would overflow the queue to a replica.
const AT_ONCE_BYTES: usize = 1 << 20;
/// The time before items are put again that overloaded replicas have refused.
const OVERLOADED_PAUSE: Duration = Duration::from_millis(10);
/// About what the wait for the other regions takes in one vnode: a question to each owner.
const REACH_BYTES: usize = 3 * WAITING_BYTES;
const NOT_IN_TIME: &str = "so many requests wait that this one would miss its deadline";

impl Cluster {
    /// The one gate for a client's new request (O2). Returns true if it has refused the request.
    #[inline]
    pub fn refuses(&self, ticket: &Ticket, request: &Request<'_>, deadline: Mono) -> bool {
        let why = match ticket.origin {
            _ if self.io.planted() == Some(admission::Planted::AdmitsAll) => return false,
            Origin::Connection(_) | Origin::Core { .. } if !self.admit.has_room() => TOO_MANY_WAIT,
            Origin::Connection(_) | Origin::Core { .. } if !is_in_time(self.io.now(), self.expected(ticket, request), deadline) => {
                NOT_IN_TIME
            }
            // The parts of a larger request were admitted with it.
            _ => return false,
        };
        self.fail(ticket, ErrorCode::Overloaded, why);
        true
    }

    /// Tells a gate how long a request has taken. One that has waited in vain for a silent replica has delayed no other.
    #[inline]
    pub(crate) fn learn(&self, gate: &RefCell<Admission>, (began, ahead): (Mono, usize), deadline: Mono, replicas: &[u64]) {
        let now = self.io.now();
        let is_silent = |node: &u64| *node != self.me && self.detector.borrow().is_silent_since(*node, began);
        if now < deadline || !replicas.iter().any(is_silent) {
            gate.borrow_mut().on_end(now, now.since(began), ahead, now >= deadline);
        }
    }

    /// How long a request would take. A stamp stands for its put, too. The put was admitted with it, so only other writes hold that up.
    #[inline]
    fn expected(&self, ticket: &Ticket, request: &Request<'_>) -> Duration {
        let (now, requests) = (self.io.now(), &self.requests);
        let read = || requests.reading.borrow().expected(now, self.admit.waiting());
        let write = || requests.writing.borrow().expected(now, requests.writes.get());
        match (&request.command, &ticket.origin) {
            (Command::Get { .. }, Origin::Connection(conn)) => conn.stretched(read()),
            (Command::Put(Put { write: options, .. }) | Command::Delete(Delete { write: options, .. }), _) if options.version.is_some() => {
                write()
            }
            (command, _) if command.may_write() || matches!(command, Command::Stamp { .. }) => read() + write(),
            _ => read(),
        }
    }

    /// Whether this is a get at ONE of a key that this node owns, which needs no other node.
    pub fn reads_here(&self, request: &Request<'_>, token: Token) -> bool {
        let level = self.levels(request).read;
        let vnode = || vnode_of(token, self.node.vnodes);
        level == Level::One && self.ring.has_copy(request.namespace, vnode()) && !self.engine.has_lost_in(request.namespace, vnode())
    }

    /// Begins a get. `room` is the space reserved for its answer on the client's connection.
    pub fn quorum_get(
        self: &Rc<Cluster>,
        ticket: Ticket,
        request: &Request<'_>,
        (key, token, told): (&[u8], Token, Detail),
        room: Option<Promise>,
        deadline: Mono,
    ) {
        let what = Begin { namespace: request.namespace, token, key, levels: self.levels(request), deadline };
        if let Some(then) = reply_then(self, ticket, told, OnBehalf { room, ..OnBehalf::default() }) {
            self.requests.begin_get(self, &what, then, None);
        }
    }

    /// Answers a get with the result from its replicas, or repeats it if the client's connection has no room for that.
    pub(crate) fn show_gathered(
        self: &Rc<Cluster>,
        (ticket, held): (Ticket, OnBehalf),
        asked: AsRead,
        key: &[u8],
        cell: Option<Record<'_>>,
    ) {
        let now_ms = self.now_ms();
        let reply = match asked.told {
            Detail::Ttl => Some(ttl_reply(cell.as_ref(), now_ms)),
            _ => value_reply(cell.as_ref(), now_ms),
        };
        let bytes = reply.as_ref().map_or(0, value_bytes);
        match (&ticket.origin, reply) {
            (Origin::Connection(conn), Some(reply)) if bytes > held.covered(&ticket).max(CONNECTION_OUT_BYTES_FREE) => {
                drop(held);
                let Some(_lease) = conn.try_cover(bytes) else { return self.repeat_get(ticket, asked, key, bytes) };
                self.answer(&ticket, &reply);
                conn.recount();
            }
            (Origin::Core { room, .. }, Some(_)) if bytes > *room => return self.repeat_get(ticket, asked, key, bytes),
            (_, Some(reply)) => self.answer(&ticket, &reply),
            (_, None) => self.fail(&ticket, ErrorCode::BadRequest, "that key holds no string"),
        }
        self.admit.end();
    }

    /// Begins an admitted get again once its connection and this core have room for `bytes`. So no value waits for a slow reader.
    pub(crate) fn repeat_get(self: &Rc<Cluster>, ticket: Ticket, asked: AsRead, key: &[u8], bytes: usize) {
        let AsRead { told, levels, namespace, deadline } = asked;
        let reply_bytes = if told == Detail::Value { bytes } else { 0 };
        if let Origin::Core { core, ticket, room } = ticket.origin
            && reply_bytes > room
        {
            let levels = LevelsAsked { read: Some(levels.read), write: Some(levels.write) };
            let deadline_ms = u32::try_from(deadline.since(self.io.now()).as_millis().max(1)).unwrap_or(u32::MAX);
            let (request, mut frame) = (Request { deadline_ms, namespace, levels, command: Command::Get { key } }, Vec::new());
            encode_request(&mut frame, 0, &request);
            let (form, body) = (Form::from(&request), frame.split_off(HEADER_BYTES));
            self.mailbox.send(usize::from(core), Mail::NeedsRoom { ticket, bytes, form, body });
            return self.admit.end();
        }
        let (cluster, key, kept) = (self.clone(), key.to_vec(), self.keep(&ticket, key.len()));
        drop(self.io.spawn(Class::Foreground, async move {
            let rooms = async {
                let room = cluster.room_for(&ticket, reply_bytes.max(ANSWER_BYTES_GUESS), deadline).await?;
                Ok((room, cluster.room_to_gather(bytes, deadline).await.ok_or((ErrorCode::DeadlinePassed, NO_ROOM))?))
            };
            match rooms.await {
                Ok((room, lease)) => {
                    let what = Begin { namespace, token: token_of(&key), key: &key, levels, deadline };
                    let then = Then::Reply { ticket, told, held: OnBehalf { _request: kept, room } };
                    cluster.requests.begin_get(&cluster, &what, then, Some(lease));
                }
                Err((code, why)) => {
                    cluster.fail(&ticket, code, why);
                    cluster.admit.end();
                }
            }
        }));
    }

    /// `arrived` is set if the write has waited: see `Running::began`.
    pub fn coordinate_write(
        self: &Rc<Cluster>,
        ticket: Ticket,
        request: &Request<'_>,
        token: Token,
        deadline: Mono,
        arrived: Option<(Mono, usize)>,
    ) {
        let (key, write, stored) = match &request.command {
            Command::Put(put) => {
                let ttl_ms = ttl_of(self, request.namespace, put.ttl_ms);
                (put.key, put.write, Stored::Value { bytes: put.value, ttl_ms })
            }
            Command::Delete(delete) => (delete.key, delete.write, Stored::Tombstone),
            _ => unreachable!("only these are coordinated in one step"),
        };
        if let (None, Some(why)) = (write.version, self.clock.why_not_stamp()) {
            return self.fail(&ticket, ErrorCode::Failed, &why);
        }
        let bytes = key.len() + if let Stored::Value { bytes, .. } = stored { bytes.len() } else { 0 };
        let held = OnBehalf { _request: self.keep(&ticket, bytes), ..OnBehalf::default() };
        let what = Begin { namespace: request.namespace, token, key, levels: self.levels(request), deadline };
        let put = BeginPut { arrived, ..BeginPut::new(stored, write.version) };
        if let Some(then) = reply_then(self, ticket, Detail::Written { announce: write.announce }, held) {
            self.requests.begin_put(self, &what, put, then);
        }
    }

    /// Begins a stamp for one key in a slot, without a task. Call it only if the clock may stamp.
    pub fn coordinate_stamp(self: &Rc<Cluster>, ticket: Ticket, request: &Request<'_>, key: &[u8], deadline: Mono) {
        if let Some(why) = self.clock.why_not_stamp() {
            return self.fail(&ticket, ErrorCode::Failed, &why);
        }
        let what = Begin { namespace: request.namespace, token: token_of(key), key, levels: self.levels(request), deadline };
        let held = OnBehalf { _request: self.keep(&ticket, key.len()), ..OnBehalf::default() };
        if let Some(then) = reply_then(self, ticket, Detail::Written { announce: false }, held) {
            self.requests.begin_put(self, &what, BeginPut::stamp(), then);
        }
    }

    /// Delays a write until compaction has caught up and it is safe to issue a version.
    pub fn write_later(self: &Rc<Cluster>, ticket: Ticket, form: Form, body: Vec<u8>, deadline: Mono) {
        if !self.admit.begin() {
            return self.fail(&ticket, ErrorCode::Overloaded, TOO_MANY_WAIT);
        }
        let (cluster, arrived) = (self.clone(), (self.io.now(), self.requests.writes.replace(self.requests.writes.get() + 1)));
        let kept = self.keep(&ticket, body.len());
        let turn = self.pace.join(pace::cost(body.len(), 1), self.io.now(), &self.engine);
        drop(self.io.spawn(Class::Foreground, async move {
            let _kept = kept;
            let _ = within(&cluster.io, deadline, turn.come()).await;
            let safe = cluster.clock.stamps_are_safe().await;
            cluster.admit.end();
            cluster.requests.writes.update(|writes| writes - 1);
            match safe {
                _ if cluster.io.now() >= deadline => {
                    cluster.requests.writing.borrow_mut().on_end(cluster.io.now(), deadline.since(arrived.0), arrived.1, true);
                    cluster.fail(&ticket, ErrorCode::DeadlinePassed, TOO_LATE);
                }
                Err(error) => cluster.fail_by_engine(&ticket, &error),
                Ok(()) => {
                    let request = decode_request(form, &body).expect("decoded once before");
                    let token = request.command.key().map_or(0, token_of);
                    cluster.coordinate_write(ticket, &request, token, deadline, Some(arrived));
                }
            }
        }));
    }

    /// Begins a request for each item, and waits for all. The outcomes are in the order of the items.
    async fn all_of<T>(&self, all: &[T], begin: impl Fn(&T, Rc<Waiting>)) -> Vec<Outcome> {
        let waiting: Vec<Rc<Waiting>> = all.iter().map(|_| Rc::default()).collect();
        all.iter().zip(&waiting).for_each(|(one, waiting)| begin(one, waiting.clone()));
        let mut outcomes = Vec::with_capacity(all.len());
        for waiting in waiting {
            outcomes.push(waiting.outcome().await);
        }
        outcomes
    }

    /// Finds one version above the clocks of these keys' replicas, for puts that share a version (P1, first round).
    pub async fn quorum_stamp(self: &Rc<Cluster>, request: &Request<'_>, keys: &[&[u8]], deadline: Mono) -> Result<Version, Trouble> {
        self.clock.stamps_are_safe().await?;
        if let Some(why) = self.clock.why_not_stamp() {
            return Err(Trouble::Clock(why));
        }
        let levels = self.levels(request);
        let vnodes: BTreeMap<u32, &[u8]> = keys.iter().map(|key| (vnode_of(token_of(key), self.node.vnodes), *key)).collect();
        let keys: Vec<&[u8]> = vnodes.into_values().collect();
        let mut highest = Version::ZERO;
        for some in keys.chunks(AT_ONCE) {
            let begin = |key: &&[u8], waiting| {
                let what = Begin { namespace: request.namespace, token: token_of(key), key, levels, deadline };
                self.requests.begin_put(self, &what, BeginPut::stamp(), Then::Wake(waiting));
            };
            for outcome in self.all_of(some, begin).await {
                match outcome {
                    Outcome::Stamped { version } => highest = highest.max(version),
                    other => return Err(other.into()),
                }
            }
        }
        Ok(highest)
    }

    /// Puts each item to its own replicas, all with one version. Returns `Done` if all succeeded, and the first failure if certainly none
    /// was stored. Otherwise the outcome is `Unknown`.
    ///
    /// The pace admits the items as one write, and they may be more than the replicas' memtables take. So an item that overloaded replicas
    /// refuse is put again, as a client would retry it.
    pub async fn quorum_puts(
        self: &Rc<Cluster>,
        request: &Request<'_>,
        (items, body): (&[PutItem<'_>], &Rc<[u8]>),
        version: Version,
        deadline: Mono,
    ) -> Outcome {
        let levels = self.levels(request);
        let (mut failed, mut certain) = (None, true);
        let largest = items.iter().map(|item| item.key.len() + item.value.len()).max().unwrap_or(0);
        let begin = |item: &&PutItem<'_>, waiting| {
            let what = Begin { namespace: request.namespace, token: token_of(item.key), key: item.key, levels, deadline };
            let stored = Stored::Value { bytes: item.value, ttl_ms: ttl_of(self, request.namespace, item.ttl_ms) };
            let put = BeginPut { buffer: Some(body), ..BeginPut::new(stored, Some(version)) };
            self.requests.begin_put(self, &what, put, Then::Wake(waiting));
        };
        for some in items.chunks((AT_ONCE_BYTES / largest.max(1)).clamp(1, AT_ONCE)) {
            let mut left = Vec::from_iter(some);
            while !left.is_empty() {
                let outcomes = self.all_of(&left, begin).await;
                let has_time = self.io.now().plus(OVERLOADED_PAUSE) < deadline && !self.io.is_shutting_down();
                for (item, outcome) in std::mem::take(&mut left).into_iter().zip(outcomes) {
                    certain &= !matches!(outcome, Outcome::Done { .. } | Outcome::Unknown { .. });
                    match outcome {
                        Outcome::Done { .. } => {}
                        Outcome::Unknown { why: Some(Refusal::Overloaded), .. } if has_time => left.push(item),
                        Outcome::Unknown { .. } => failed = Some(outcome),
                        _ => failed = failed.or(Some(outcome)),
                    }
                }
                if !left.is_empty() {
                    self.io.sleep(OVERLOADED_PAUSE).await;
                }
            }
        }
        if failed.is_none() && self.awaits_regions(levels.write) {
            let tokens = items.iter().map(|item| token_of(item.key));
            let vnodes = BTreeMap::from_iter(tokens.map(|token| (vnode_of(token, self.node.vnodes), token)));
            let room = within(&self.io, deadline, self.admit.account.reserve(Stage::Waiting, vnodes.len() * REACH_BYTES)).await;
            let reach = |token| self.reach_regions(request.namespace, token, deadline);
            let is_reached = room.is_some() && !all(vnodes.into_values().map(reach).collect()).await.contains(&false);
            failed = (!is_reached).then_some(Outcome::Unknown { version, why: None });
        }
        match failed {
            None => Outcome::Done { version },
            Some(outcome @ Outcome::Unknown { .. }) => outcome,
            Some(outcome) if certain => outcome,
            Some(_) => Outcome::Unknown { version, why: None },
        }
    }

    /// Changes only a key's expiry, and answers the client.
    pub fn quorum_expire(
        self: &Rc<Cluster>,
        ticket: &Ticket,
        request: &Request<'_>,
        (key, ttl_ms): (&[u8], u64),
        (owned, room): (&OwnedCell, Option<Lease>),
        deadline: Mono,
    ) {
        let cell = owned.as_cell();
        let Body::Bytes(bytes) = cell.body else { return self.fail(ticket, ErrorCode::BadRequest, "that key holds no string") };
        let (Command::Expire { write, .. } | Command::Persist { write, .. }) = &request.command else {
            unreachable!("only these change a deadline")
        };
        if let (None, Some(why)) = (write.version, self.clock.why_not_stamp()) {
            return self.fail(ticket, ErrorCode::Failed, &why);
        }
        let levels = self.levels(request);
        let what = Begin { namespace: request.namespace, token: token_of(key), key, levels, deadline };
        let stored = Stored::Deadline { ttl_ms, of: cell.version, bytes };
        let put = BeginPut { buffer: Some(owned.bytes()), room, ..BeginPut::new(stored, write.version) };
        if let Some(then) = reply_then(self, ticket.clone(), Detail::Written { announce: write.announce }, OnBehalf::default()) {
            self.requests.begin_put(self, &what, put, then);
        }
    }
}

/// The time to live of a put in ms, with the namespace's default filled in. 0 means that it never expires.
fn ttl_of(cluster: &Cluster, namespace: NamespaceId, ttl_ms: u64) -> u64 {
    match ttl_ms {
        0 => cluster.namespace(namespace).map_or(0, |row| row.default_ttl_ms),
        TTL_NEVER => 0,
        ttl_ms => ttl_ms,
    }
}

/// Admits a client's request. If the core is overloaded, fails the request and returns `None`.
fn reply_then(cluster: &Cluster, ticket: Ticket, told: Detail, held: OnBehalf) -> Option<Then> {
    if !cluster.admit.begin() {
        cluster.fail(&ticket, ErrorCode::Overloaded, TOO_MANY_WAIT);
        return None;
    }
    Some(Then::Reply { ticket, told, held })
}
