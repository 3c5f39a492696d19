//! Coordinators and replicas on a small network in memory, from a seed; what clients saw is checked.
//!
//! The fault model. Messages are lost, late, repeated and in any order; links are cut, both ways or one way. Nodes crash, one at a time or
//! all at once, and come back with what was durable; with them go the coordinators they ran. Logs sync in groups, sometimes slowly. Who is
//! alive is known late, and sometimes wrongly. Wall clocks differ by up to 400 ms. A node joins, or one leaves (four or five in all), so
//! the vnode moves; nodes hear of each topology at once, late, or only when they are corrected. Cells travel also as copies and hints.
//!
//! One key, three replicas, clients that put unique values, delete and get at QUORUM, and retry what is unknown under its stamp. Checked:
//! the history is linearizable; at the end, with all faults over, a get sees every acknowledged put or something newer.

mod planted_tests;

use crate::checks::linearize::{Did, Op, is_linearizable};
use crate::coordinator::get::{Get, GetStart};
use crate::coordinator::put::{Put, PutStart};
use crate::coordinator::{Effect, From, Levels, Outcome, Planted, Roster, Turn, View};
use crate::quorum::Level;
use crate::replica::{Act, Fence, Held, Replica, Seq, Side};
use crate::topology::takeover::{MarksOf, Move, Part, Stage, TakeOver};
use crate::topology::{Change, NodeSpec, Proposal, Topology};
use ringkv_base::limits::PEER_FRAME_BYTES_MAX;
use ringkv_base::prng::{Prng, seeds};
use ringkv_base::record::{Body, Kind, Record, Version, token_of, vnode_of};
use ringkv_base::time::{HybridClock, Mono};
use ringkv_wire::frame::{Frame, FrameReader};
use ringkv_wire::peer::{Head, Message, OwnedCell, Place, Road, decode, encode};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::rc::Rc;
use std::time::Duration;

const RF: usize = 3;
/// At most, who is to join included.
const NODES_MAX: usize = 5;
const VNODES: u32 = 16;
const WALL_MS: u64 = 1_000_000;
const MS: u64 = 1_000_000;
/// Of a request at its coordinator, and of a client's patience.
const DEADLINE_MS: u64 = 100;
const PATIENCE_MS: u64 = 160;
const FAULTS_END_MS: u64 = 900;
const CLIENTS: usize = 3;
/// Frame ids of what no request waits for, and of a takeover.
const NOBODY: u64 = 0;
const TAKEOVER: u64 = 1 << 63;

#[derive(Clone, Debug)]
enum Event {
    Deliver {
        from: usize,
        to: usize,
        bytes: Vec<u8>,
    },
    Synced {
        node: usize,
        life: u32,
        upto: Seq,
    },
    Wake {
        node: usize,
        request: u64,
    },
    Crash {
        node: usize,
    },
    Restart {
        node: usize,
    },
    Cut {
        from: usize,
        to: usize,
        until_ms: u64,
    },
    Learn {
        node: usize,
        topology: Rc<Topology>,
    },
    Change,
    TakeOver,
    Flip,
    Next {
        client: usize,
    },
    Retry {
        client: usize,
        op: usize,
    },
    Answer {
        client: usize,
        op: usize,
        tries: u32,
        outcome: Outcome,
        value: u32,
        version: Version,
    },
    Patience {
        client: usize,
        op: usize,
        tries: u32,
    },
    Hint {
        node: usize,
        life: u32,
        to: u64,
        cell: OwnedCell,
    },
    Copy,
    /// When the clients are through, they get a last time.
    Finish,
}

enum Request {
    Put { put: Box<Put>, value: u32, origin: Origin },
    Get { get: Box<Get>, origin: Origin },
}

impl Request {
    fn next_wake(&self) -> Option<Mono> {
        match self {
            Request::Put { put, .. } => put.next_wake(),
            Request::Get { get, .. } => get.next_wake(),
        }
    }
}

/// Which try of which operation a request is.
#[derive(Clone, Copy)]
struct Origin {
    client: usize,
    op: usize,
    tries: u32,
}

struct Node {
    id: u64,
    up: bool,
    since_ms: u64,
    life: u32,
    ahead_ms: u64,
    topology: Rc<Topology>,
    clock: HybridClock,
    stamped: u64,
    log: Vec<OwnedCell>,
    durable: Seq,
    syncing: bool,
    cell: Option<OwnedCell>,
    waiting: Vec<(Seq, usize, u64, Vec<u8>)>,
    requests: BTreeMap<u64, Request>,
    /// Of a pending owner.
    takeover: Option<TakeOver>,
}

#[derive(Default)]
struct Client {
    left: u32,
    op: usize,
    tries: u32,
    /// A try is under way.
    waits: bool,
    stamp: Option<Version>,
}

struct World {
    now: u64,
    prng: Prng,
    planted: Option<Planted>,
    queue: BinaryHeap<Reverse<(u64, u64)>>,
    events: BTreeMap<u64, Event>,
    next: u64,
    nodes: Vec<Node>,
    clients: Vec<Client>,
    history: Vec<Op>,
    acked: Vec<Version>,
    cut: Vec<Vec<u64>>,
    change: Change,
    newest: Rc<Topology>,
    key: Vec<u8>,
    vnode: u32,
    finals: Vec<Version>,
    ended: bool,
    /// The kinds of events that happened.
    seen: BTreeSet<&'static str>,
}

/// Who is alive, as one node believes.
struct Beliefs {
    alive: Vec<(u64, bool)>,
    order: [u64; NODES_MAX],
}

impl View for Beliefs {
    fn is_alive(&self, node: u64) -> bool {
        self.alive.iter().any(|(known, alive)| *known == node && *alive)
    }

    fn p99(&self, _node: u64) -> Option<Duration> {
        Some(Duration::from_millis(8))
    }

    fn order(&self, nodes: &mut [u64]) {
        nodes.sort_by_key(|node| self.order[*node as usize - 1]);
    }

    fn try_hedge(&self) -> bool {
        true
    }
}

fn spec(id: u64) -> NodeSpec {
    let (native, gossip) = (format!("10.0.0.{id}:7400"), format!("10.0.0.{id}:7490"));
    NodeSpec { id, native, gossip, cores: 1, weight: 1, rack: String::new() }
}

fn proposal(topology: &Topology, change: Change) -> Proposal {
    Proposal { cluster: 1, vnodes: VNODES, epoch: topology.epoch(), change }
}

/// A key whose replicas the change changes.
fn moving_key(topology: &Topology, change: &Change) -> (Vec<u8>, u32) {
    let next = topology.apply(&proposal(topology, change.clone())).expect("a sound change");
    (0..1000)
        .map(|number| format!("key{number}").into_bytes())
        .map(|key| (key.clone(), vnode_of(token_of(&key), VNODES)))
        .find(|(_, vnode)| next.replicas(*vnode, RF).pending.is_some())
        .expect("something moves")
}

impl World {
    fn new(seed: u64) -> World {
        let mut prng = Prng::new(seed);
        let joins = prng.one_in(2);
        let nodes = 4 + prng.below(2);
        let change = if joins { Change::Join(spec(nodes)) } else { Change::Leave { node: 1 + prng.below(nodes) } };
        let mut world = World::without_faults(prng, nodes, change, None);
        world.plan();
        world
    }

    fn without_faults(mut prng: Prng, nodes: u64, change: Change, planted: Option<Planted>) -> World {
        let members = nodes - u64::from(matches!(change, Change::Join(_)));
        let topology = Rc::new(Topology::found(1, VNODES, (1..=members).map(spec).collect()).expect("a sound cluster"));
        let (key, vnode) = moving_key(&topology, &change);
        let node = |id: u64, prng: &mut Prng| Node {
            id,
            up: true,
            since_ms: 0,
            life: 0,
            ahead_ms: prng.below(400),
            topology: topology.clone(),
            clock: HybridClock::new(0, 0, 1),
            stamped: 0,
            log: Vec::new(),
            durable: 0,
            syncing: false,
            cell: None,
            waiting: Vec::new(),
            requests: BTreeMap::new(),
            takeover: None,
        };
        let nodes: Vec<Node> = (1..=nodes).map(|id| node(id, &mut prng)).collect();
        World {
            now: 0,
            planted,
            queue: BinaryHeap::new(),
            events: BTreeMap::new(),
            next: 1,
            nodes,
            clients: (0..CLIENTS).map(|_| Client { left: 8, ..Client::default() }).collect(),
            history: Vec::new(),
            acked: Vec::new(),
            cut: vec![vec![0; NODES_MAX]; NODES_MAX],
            change,
            newest: topology,
            key,
            vnode,
            finals: Vec::new(),
            ended: false,
            seen: BTreeSet::new(),
            prng,
        }
    }

    /// The faults of this seed.
    fn plan(&mut self) {
        let nodes = self.nodes.len();
        for client in 0..CLIENTS {
            let at = self.prng.below(20);
            self.at(at, Event::Next { client });
        }
        self.at(FAULTS_END_MS + 300, Event::Finish);
        for _ in 0..self.prng.below(6) {
            let (node, at) = (self.any_node(), self.prng.below(FAULTS_END_MS - 100));
            let back = at + 5 + self.prng.below(120);
            self.at(at, Event::Crash { node });
            self.at(back, Event::Restart { node });
        }
        if self.prng.one_in(3) {
            // A power loss.
            let at = self.prng.below(FAULTS_END_MS - 100);
            for node in 0..nodes {
                let back = at + 5 + self.prng.below(50);
                self.at(at, Event::Crash { node });
                self.at(back, Event::Restart { node });
            }
        }
        for _ in 0..self.prng.below(8) {
            let (from, to) = (self.any_node(), self.any_node());
            let at = self.prng.below(FAULTS_END_MS - 300);
            let until_ms = at + 10 + self.prng.below(290);
            self.at(at, Event::Cut { from, to, until_ms });
            if self.prng.one_in(2) {
                self.at(at, Event::Cut { from: to, to: from, until_ms });
            }
        }
        for _ in 0..self.prng.below(10) {
            let at = self.prng.below(FAULTS_END_MS);
            self.at(at, Event::Copy);
        }
        if !self.prng.one_in(3) {
            let at = self.prng.below(400);
            self.at(at, Event::Change);
        }
    }

    fn at(&mut self, at_ms: u64, event: Event) {
        self.at_ns((at_ms * MS).max(self.now), event);
    }

    fn later(&mut self, after_ms: u64, event: Event) {
        self.at_ns(self.now + after_ms * MS, event);
    }

    fn at_ns(&mut self, at: u64, event: Event) {
        self.queue.push(Reverse((at, self.next)));
        self.events.insert(self.next, event);
        self.next += 1;
    }

    fn any_node(&mut self) -> usize {
        self.prng.below(self.nodes.len() as u64) as usize
    }

    fn now_ms(&self) -> u64 {
        self.now / MS
    }

    fn faulty(&self) -> bool {
        self.now_ms() < FAULTS_END_MS
    }

    fn run(mut self) -> Result<World, String> {
        while let Some(Reverse((at, number))) = self.queue.pop() {
            let event = self.events.remove(&number).expect("queued");
            self.now = at;
            self.on(event);
            if self.now_ms() > 3000 {
                return Err("no end".into());
            }
            if self.finals.len() == CLIENTS {
                break;
            }
        }
        self.check()
    }

    fn check(self) -> Result<World, String> {
        if self.finals.len() < CLIENTS {
            return Err("a last get was never answered".into());
        }
        let least = self.finals.iter().min().expect("some");
        if let Some(lost) = self.acked.iter().find(|acked| *acked > least) {
            return Err(format!("{lost:?} was acknowledged, and a last get shows {least:?}"));
        }
        if !is_linearizable(&self.history) {
            return Err("the history is not linearizable".into());
        }
        Ok(self)
    }

    fn on(&mut self, event: Event) {
        match event {
            Event::Deliver { from, to, bytes } => self.deliver(from, to, &bytes),
            Event::Synced { node, life, upto } if self.nodes[node].life == life => self.synced(node, upto),
            Event::Synced { .. } => {}
            Event::Wake { node, request } => self.wake(node, request),
            Event::Crash { node } => self.crash(node),
            Event::Restart { node } => self.restart(node),
            Event::Cut { from, to, until_ms } => self.cut[from][to] = until_ms,
            Event::Learn { node, topology } => self.learn(node, topology),
            Event::Change => {
                let next = self.newest.apply(&proposal(&self.newest, self.change.clone())).expect("a sound change");
                self.decided(next);
                self.later(5, Event::TakeOver);
            }
            Event::TakeOver => self.take_over(),
            Event::Flip => {
                self.seen.insert("flip");
                let flip = Change::MoveDone { vnodes: self.newest.moving().collect() };
                let next = self.newest.apply(&proposal(&self.newest, flip)).expect("they move");
                self.decided(next);
            }
            Event::Next { client } => self.next_op(client),
            Event::Retry { client, op } if self.clients[client].op == op => self.begin(client, op),
            Event::Retry { .. } => {}
            Event::Answer { client, op, tries, outcome, value, version } if self.is_current(client, op, tries) => {
                self.answered(client, outcome, value, version);
            }
            Event::Patience { client, op, tries } if self.is_current(client, op, tries) => {
                match self.clients[client].stamp {
                    Some(version) => self.answered(client, Outcome::Unknown { version, why: None }, 0, version),
                    // Its coordinator may be alive and at work.
                    None => self.give_up(client),
                }
            }
            Event::Answer { .. } | Event::Patience { .. } => {}
            Event::Hint { node, life, to, cell } if self.nodes[node].life == life => self.send_cell(node, to, Road::Hint, &cell),
            Event::Hint { .. } => {}
            Event::Copy => self.copy(),
            Event::Finish if self.clients.iter().any(|client| client.left > 0) => self.later(50, Event::Finish),
            Event::Finish => {
                self.ended = true;
                self.clients.iter_mut().for_each(|client| client.left = 1);
                (0..CLIENTS).for_each(|client| self.later(1, Event::Next { client }));
            }
        }
    }

    // Clients.

    fn is_current(&self, client: usize, op: usize, tries: u32) -> bool {
        let client = &self.clients[client];
        client.op == op && client.tries == tries && client.waits
    }

    fn next_op(&mut self, client: usize) {
        let last = self.ended;
        let it = &mut self.clients[client];
        if it.left == 0 {
            return;
        }
        it.left -= 1;
        (it.op, it.tries, it.stamp) = (self.history.len(), 0, None);
        let unique = self.history.len() as u32 + 1;
        let did = match self.prng.below(10) {
            _ if last => Did::Got(0),
            0..5 => Did::Got(0),
            5 => Did::Put(0),
            _ => Did::Put(unique),
        };
        let op = self.history.len();
        self.history.push(Op { began: self.now, ended: None, did });
        self.begin(client, op);
    }

    /// One try, at any node that is up.
    fn begin(&mut self, client: usize, op: usize) {
        let up: Vec<usize> = (0..self.nodes.len()).filter(|node| self.nodes[*node].up && self.is_member(*node)).collect();
        if up.is_empty() {
            return self.later(10, Event::Retry { client, op });
        }
        let node = up[self.prng.below(up.len() as u64) as usize];
        self.begin_at(node, client, op);
    }

    fn begin_at(&mut self, node: usize, client: usize, op: usize) {
        (self.clients[client].tries, self.clients[client].waits) = (self.clients[client].tries + 1, true);
        let tries = self.clients[client].tries;
        self.later(PATIENCE_MS, Event::Patience { client, op, tries });
        let origin = Origin { client, op, tries };
        let roster = Roster::new(&self.nodes[node].topology, self.vnode, RF);
        let (levels, deadline) = (Levels::both(Level::Quorum), Mono(self.now + DEADLINE_MS * MS));
        let (planted, version, writer) = (self.planted, self.clients[client].stamp, self.nodes[node].id as u16);
        let did = self.history[op].did;
        let id = self.next << 8;
        self.next += 1;
        let start = |turn: &mut Turn<'_>| match did {
            Did::Put(value) => Request::Put {
                put: Box::new(Put::start(
                    turn,
                    PutStart { region: None, roster, levels, version, writer, deadline, stamp_only: false, planted },
                )),
                value,
                origin,
            },
            Did::Got(_) => {
                Request::Get { get: Box::new(Get::start(turn, GetStart { roster, levels, deadline, value_bytes: 0, planted })), origin }
            }
        };
        let mut effects = Vec::new();
        let request = self.turn(node, &mut effects, start);
        self.perform(node, id, request, effects);
    }

    fn is_member(&self, node: usize) -> bool {
        self.nodes[node].topology.index_of(self.nodes[node].id).is_some()
    }

    fn answered(&mut self, client: usize, outcome: Outcome, value: u32, version: Version) {
        let op = self.clients[client].op;
        self.clients[client].waits = false;
        match (outcome, self.history[op].did) {
            (Outcome::Done { version }, _) => {
                self.seen.insert("acknowledgement");
                self.acked.push(version);
                self.end_op(client);
            }
            (Outcome::Read, _) => {
                self.history[op].did = Did::Got(value);
                if self.ended {
                    self.finals.push(version);
                }
                self.end_op(client);
            }
            (_, Did::Got(_)) if self.ended => self.later(5, Event::Retry { client, op }),
            (_, Did::Got(_)) => self.give_up(client),
            (Outcome::Unknown { version, .. }, _) => {
                self.clients[client].stamp = Some(version);
                self.retry(client);
            }
            _ if self.clients[client].stamp.is_some() => self.retry(client),
            // Not executed.
            _ if self.clients[client].tries == 1 => {
                self.history[op].did = Did::Got(0);
                self.give_up(client);
            }
            _ => self.give_up(client),
        }
    }

    fn retry(&mut self, client: usize) {
        self.seen.insert("retry");
        if self.clients[client].tries >= 4 || self.prng.one_in(5) {
            return self.give_up(client);
        }
        let after = [1, 20, 100, 300][self.prng.below(4) as usize];
        let op = self.clients[client].op;
        self.later(after, Event::Retry { client, op });
    }

    fn end_op(&mut self, client: usize) {
        let op = self.clients[client].op;
        self.history[op].ended = Some(self.now);
        self.give_up(client);
    }

    fn give_up(&mut self, client: usize) {
        let after = self.prng.below(30);
        if self.ended && self.history[self.clients[client].op].ended.is_none() {
            self.clients[client].left = 1;
        }
        (self.clients[client].op, self.clients[client].waits) = (usize::MAX, false);
        self.later(after, Event::Next { client });
    }

    // Coordinators.

    fn turn<T>(&mut self, node: usize, out: &mut Vec<Effect>, act: impl FnOnce(&mut Turn<'_>) -> T) -> T {
        let now_ms = self.now_ms();
        let alive = (0..self.nodes.len()).map(|peer| (self.nodes[peer].id, self.believes(node, peer))).collect();
        let beliefs = Beliefs { alive, order: [0; NODES_MAX].map(|_: u64| self.prng.next_u64()) };
        let it = &mut self.nodes[node];
        let now = Mono(self.now);
        act(&mut Turn { now, now_ms: WALL_MS + now_ms + it.ahead_ms, clock: &mut it.clock, ceiling: u64::MAX, view: &beliefs, out })
    }

    /// A crash, and a return, is known after 15 ms; now and then somebody is believed dead.
    fn believes(&mut self, node: usize, peer: usize) -> bool {
        let (it, now_ms) = (&self.nodes[peer], self.now_ms());
        let known = if now_ms - it.since_ms < 15 && it.life > 0 { !it.up } else { it.up };
        node == peer || known && !(self.faulty() && self.prng.one_in(40))
    }

    fn drive(&mut self, node: usize, id: u64, act: impl FnOnce(&mut Request, &mut Turn<'_>)) {
        let Some(mut request) = self.nodes[node].requests.remove(&(id & !0xFF)) else { return };
        let mut effects = Vec::new();
        self.turn(node, &mut effects, |turn| act(&mut request, turn));
        self.perform(node, id & !0xFF, request, effects);
    }

    fn wake(&mut self, node: usize, id: u64) {
        self.drive(node, id, |request, turn| {
            match request {
                Request::Put { put, .. } => put.on_tick(turn),
                Request::Get { get, .. } => get.on_tick(turn),
            }
            assert!(request.next_wake().is_none_or(|at| at > turn.now), "it was woken, and wants to be again at once");
        });
    }

    fn perform(&mut self, node: usize, id: u64, request: Request, effects: Vec<Effect>) {
        for effect in effects {
            self.effect(node, id, &request, effect);
        }
        if let Some(Mono(at)) = request.next_wake() {
            self.nodes[node].requests.insert(id, request);
            assert!(at >= self.now, "a wake in the past");
            self.at_ns(at, Event::Wake { node, request: id });
        }
    }

    fn effect(&mut self, node: usize, id: u64, request: &Request, effect: Effect) {
        let (attempt, origin) = match request {
            Request::Put { put, origin, .. } => (put.attempt(), *origin),
            Request::Get { get, origin } => (get.attempt(), *origin),
        };
        if attempt > 0 {
            self.seen.insert("later attempt");
        }
        let id = id | u64::from(attempt);
        let cell = || match request {
            Request::Put { put, value, .. } => put_cell(put.version().expect("stamped"), *value),
            Request::Get { get, .. } => OwnedCell::new(&get.cell().expect("only what is there is written")),
        };
        let key = self.key.clone();
        match effect {
            Effect::AskClock { to } => self.send(node, to, id, &Message::AskClock),
            Effect::Store { to, road } => {
                self.seen.insert(if road == Road::WriteBack { "write-back" } else { "store" });
                let cell = cell();
                self.send(node, to, id, &Message::Store { place: place(&key), road, cell: cell.as_cell() });
            }
            Effect::Read { to, full } => {
                self.send(node, to, id, &Message::Read { place: place(&key), full, small_only: false, now_ms: WALL_MS })
            }
            Effect::Stamped { version } => {
                let it = &mut self.nodes[node];
                it.stamped = it.stamped.max(version.hlc());
                if self.is_current(origin.client, origin.op, origin.tries) && !self.prng.one_in(3) {
                    self.clients[origin.client].stamp.get_or_insert(version);
                }
            }
            Effect::Answer(outcome) => {
                let (value, version) = match request {
                    Request::Get { get, .. } => (value_of(get.cell()), get.version()),
                    Request::Put { .. } => (0, Version::ZERO),
                };
                let Origin { client, op, tries } = origin;
                let after = 1 + self.prng.below(3);
                self.later(after, Event::Answer { client, op, tries, outcome, value, version });
            }
            Effect::Hint { to } => {
                self.seen.insert("hint");
                let (life, after) = (self.nodes[node].life, 10 + self.prng.below(200));
                self.later(after, Event::Hint { node, life, to, cell: cell() });
            }
            Effect::Repair { to } => {
                self.seen.insert("repair");
                self.send_cell(node, to, Road::Copy, &cell());
            }
            Effect::Correct { node: to } => {
                self.seen.insert("correction");
                self.send(node, to, NOBODY, &Message::Correct);
            }
            Effect::FetchTopology { node: from, .. } => {
                self.seen.insert("fetch of a topology");
                self.fetch(node, from as usize - 1);
            }
            Effect::Answered { .. } | Effect::GaveUp { .. } | Effect::Skewed { .. } | Effect::RaiseCeiling => {}
        }
    }

    // The network.

    fn send(&mut self, from: usize, to: u64, id: u64, message: &Message<'_>) {
        let mut bytes = Vec::new();
        encode(&mut bytes, id, Head { epoch: self.nodes[from].topology.epoch(), deadline_ms: 100 }, message);
        self.send_bytes(from, to as usize - 1, bytes);
    }

    fn send_bytes(&mut self, from: usize, to: usize, bytes: Vec<u8>) {
        let copies = match self.prng.below(20) {
            _ if from == to || !self.faulty() => 1,
            0 => 0,
            1 | 2 => 2,
            _ => 1,
        };
        if self.cut[from][to] > self.now_ms() && from != to {
            return;
        }
        for _ in 0..copies {
            let after = match self.prng.below(12) {
                _ if from == to => 0,
                0 => self.prng.below(150),
                1 | 2 => self.prng.below(30),
                _ => 1 + self.prng.below(4),
            };
            self.later(after, Event::Deliver { from, to, bytes: bytes.clone() });
        }
    }

    fn send_cell(&mut self, node: usize, to: u64, road: Road, cell: &OwnedCell) {
        let key = self.key.clone();
        self.send(node, to, NOBODY, &Message::Store { place: place(&key), road, cell: cell.as_cell() });
    }

    fn deliver(&mut self, from: usize, to: usize, bytes: &[u8]) {
        if !self.nodes[to].up {
            return;
        }
        let mut reader = FrameReader::new(PEER_FRAME_BYTES_MAX);
        let frame: Frame<'_> = reader.feed(bytes).next().expect("a frame").expect("whole");
        let (head, message) = decode(&frame).expect("ours");
        let id = frame.id;
        let asked = From { node: self.nodes[from].id, epoch: head.epoch, attempt: (id & 0xFF) as u32 };
        match message {
            Message::AskClock | Message::Store { .. } | Message::Read { .. } | Message::Correct => self.serve(from, to, id, head, &message),
            Message::ReadFull { cell } if id == TAKEOVER => self.joined(to, asked.node, cell.ok()),
            message => self.drive(to, id, |request, turn| match (request, message) {
                (Request::Put { put, .. }, Message::Clock { hlc }) => put.on_clock(turn, asked, hlc),
                (Request::Put { put, .. }, Message::Stored { holds }) => put.on_stored(turn, asked, holds),
                (Request::Put { put, .. }, Message::Refused { why }) => put.on_refused(turn, asked, why),
                (Request::Get { get, .. }, Message::ReadFull { cell }) => get.on_full(turn, asked, cell),
                (Request::Get { get, .. }, Message::ReadDigest { digest }) => get.on_digest(turn, asked, digest),
                (Request::Get { get, .. }, Message::Stored { .. }) => get.on_stored(turn, asked),
                (Request::Get { get, .. }, Message::Refused { why }) => get.on_refused(turn, asked, why),
                _ => {}
            }),
        }
    }

    // Replicas.

    fn serve(&mut self, from: usize, to: usize, id: u64, head: Head, message: &Message<'_>) {
        let now_ms = WALL_MS + self.now_ms() + self.nodes[to].ahead_ms;
        let planted = self.planted;
        let node = &mut self.nodes[to];
        let topology = node.topology.clone();
        let mut replica = Replica { me: node.id, topology: &topology, rf: RF, votes: true, clock: &mut node.clock, now_ms, planted };
        let (answer, side): (Option<(Seq, Message<'_>)>, Option<Side>) = match message {
            Message::AskClock => {
                let (answer, side) = replica.on_ask_clock(head);
                (Some((0, answer)), side)
            }
            Message::Correct => (None, replica.on_correct(head)),
            Message::Store { place, road, cell } => {
                let held = node.cell.as_ref().map(|held| held.as_cell());
                let seq = node.log.len() as Seq;
                let held = held.map(|held| Held {
                    version: held.version,
                    expiry: held.expiry.version,
                    is_gone: held.body == Body::Tombstone,
                    seq,
                });
                let (act, side) = replica.on_store(head, token_of(place.key), *road, cell, held, Fence::Open);
                (Some(node.act(act, cell)), side)
            }
            Message::Read { place, full, .. } => {
                let (served, side) = replica.on_read(head, token_of(place.key));
                let cell = node.cell.as_ref().map(|cell| cell.as_cell()).ok_or(Version::ZERO);
                let seq = node.log.len() as Seq;
                let answer = match served {
                    Ok(()) => (seq, Replica::read_answer(*full, cell, 0)),
                    Err(why) => (0, Message::Refused { why }),
                };
                (Some(answer), side)
            }
            _ => unreachable!("an answer"),
        };
        if let Some((seq, answer)) = answer {
            let mut bytes = Vec::new();
            encode(&mut bytes, id, Head { epoch: topology.epoch(), deadline_ms: 0 }, &answer);
            node.waiting.push((seq, from, id, bytes));
        }
        if let Some(Side::FetchTopology { .. }) = side {
            self.fetch(to, from);
        }
        self.sync(to);
        self.release(to);
    }

    fn sync(&mut self, node: usize) {
        let it = &mut self.nodes[node];
        if it.syncing || it.durable == it.log.len() as Seq {
            return;
        }
        it.syncing = true;
        let (life, upto) = (it.life, it.log.len() as Seq);
        let after = if self.prng.one_in(6) { self.prng.below(60) } else { 1 + self.prng.below(6) };
        self.later(after, Event::Synced { node, life, upto });
    }

    fn synced(&mut self, node: usize, upto: Seq) {
        (self.nodes[node].durable, self.nodes[node].syncing) = (upto, false);
        self.sync(node);
        self.release(node);
    }

    /// Sends what is durable by now.
    fn release(&mut self, node: usize) {
        let durable = self.nodes[node].durable;
        let due: Vec<_> = self.nodes[node].waiting.extract_if(.., |(seq, ..)| *seq <= durable).collect();
        due.into_iter().for_each(|(_, to, _, bytes)| self.send_bytes(node, to, bytes));
    }

    fn crash(&mut self, node: usize) {
        let now_ms = self.now_ms();
        let it = &mut self.nodes[node];
        if it.up {
            (it.up, it.since_ms, it.life, it.syncing) = (false, now_ms, it.life + 1, false);
            it.log.truncate(it.durable as usize);
            it.waiting.clear();
            it.requests.clear();
            it.takeover = None;
        }
    }

    fn restart(&mut self, node: usize) {
        let now_ms = self.now_ms();
        let it = &mut self.nodes[node];
        if it.up {
            return;
        }
        (it.up, it.since_ms, it.life, it.cell) = (true, now_ms, it.life + 1, None);
        let mut above = it.stamped;
        for cell in &it.log {
            above = above.max(cell.as_cell().newest().hlc());
            absorb(&mut it.cell, &cell.as_cell());
        }
        it.clock = HybridClock::new(above, 0, 1);
    }

    /// A replica's cell, durable or not, goes to another.
    fn copy(&mut self) {
        let (from, to) = (self.any_node(), 1 + self.any_node() as u64);
        let durable = self.nodes[from].log[..self.nodes[from].durable as usize].last().cloned();
        if let (Some(cell), true) = (durable, self.nodes[from].up) {
            self.send_cell(from, to, Road::Copy, &cell);
        }
    }

    // Topology.

    fn decided(&mut self, topology: Topology) {
        self.newest = Rc::new(topology);
        for node in 0..self.nodes.len() {
            let after = match self.prng.below(3) {
                0 => 1,
                1 => self.prng.below(60),
                _ => 100 + self.prng.below(400),
            };
            self.later(after, Event::Learn { node, topology: self.newest.clone() });
        }
    }

    fn fetch(&mut self, node: usize, from: usize) {
        if !self.prng.one_in(3) || !self.faulty() {
            let (after, topology) = (2 + self.prng.below(8), self.nodes[from].topology.clone());
            self.later(after, Event::Learn { node, topology });
        }
    }

    fn learn(&mut self, node: usize, topology: Rc<Topology>) {
        if topology.epoch() <= self.nodes[node].topology.epoch() {
            return;
        }
        self.nodes[node].topology = topology.clone();
        let requests: Vec<u64> = self.nodes[node].requests.keys().copied().collect();
        for id in requests {
            self.drive(node, id, |request, turn| match request {
                Request::Put { put, .. } => put.on_topology(turn, &topology),
                Request::Get { get, .. } => get.on_topology(turn, &topology),
            });
        }
    }

    /// M2: whoever is new among the pending owners asks the old ones, until a majority that knows the pending epoch has answered.
    fn take_over(&mut self) {
        let (newest, key) = (self.newest.clone(), self.key.clone());
        let replicas = newest.replicas(self.vnode, RF);
        let Some(pending) = replicas.pending else { return };
        let id_of = |index: &u16| newest.nodes()[usize::from(*index)].spec.id;
        let part = Part { of: Move { vnode: self.vnode, since: newest.epoch() }, rf: RF as u8 };
        let mut done = true;
        for new in pending.iter().filter(|index| !replicas.owners.contains(index)).map(|index| id_of(index) as usize - 1) {
            let it = &mut self.nodes[new];
            let fresh = || TakeOver::new(part, replicas.owners.iter().map(id_of).collect(), true, self.planted);
            let is_durable = it.durable == it.log.len() as Seq;
            done &= it.up && it.takeover.get_or_insert_with(fresh).stage() == Stage::Joined && is_durable;
            if it.up && it.topology.epoch() == newest.epoch() {
                for owner in replicas.owners.iter().map(id_of) {
                    let message = Message::Read { place: place(&key), full: true, small_only: false, now_ms: WALL_MS };
                    self.send(new, owner, TAKEOVER, &message);
                }
            }
        }
        if done {
            let after = self.prng.below(200);
            return self.later(after, Event::Flip);
        }
        self.later(15, Event::TakeOver);
    }

    fn joined(&mut self, new: usize, owner: u64, cell: Option<Record<'_>>) {
        let it = &mut self.nodes[new];
        let Some(takeover) = it.takeover.as_mut().filter(|takeover| takeover.stage() < Stage::Joined) else { return };
        // The answer has the owner's only cell, so no namespace is left to compare.
        takeover.told(owner, &MarksOf { links: 0, part: takeover.part(), namespaces: Vec::new() });
        if let Some(cell) = cell {
            it.clock.observe(cell.newest().hlc());
            it.append(&cell);
            self.sync(new);
        }
    }
}

impl Node {
    fn append(&mut self, cell: &Record<'_>) {
        self.log.push(OwnedCell::new(cell));
        absorb(&mut self.cell, cell);
    }

    /// Does what the replica decided: when to answer, and what.
    fn act(&mut self, act: Act, cell: &Record<'_>) -> (Seq, Message<'static>) {
        match act {
            Act::Append => {
                self.append(cell);
                (self.log.len() as Seq, Message::Stored { holds: ringkv_wire::peer::Holds::Stored })
            }
            Act::AnswerWhenDurable { seq, holds } => (seq, Message::Stored { holds }),
            Act::Refuse { why } => (0, Message::Refused { why }),
        }
    }
}

fn absorb(into: &mut Option<OwnedCell>, cell: &Record<'_>) {
    match into {
        Some(ours) => ours.absorb(cell),
        None => *into = Some(OwnedCell::new(cell)),
    }
}

fn place(key: &[u8]) -> Place<'_> {
    Place { namespace: 1, key, kind: Kind::Head, element: b"" }
}

/// 0 deletes.
fn put_cell(version: Version, value: u32) -> OwnedCell {
    match value {
        0 => OwnedCell::new(&Record::tombstone(version)),
        value => OwnedCell::new(&Record::value(version, &value.to_le_bytes())),
    }
}

fn value_of(cell: Option<Record<'_>>) -> u32 {
    match cell.map(|cell| cell.body) {
        Some(Body::Bytes(bytes)) => u32::from_le_bytes(bytes.try_into().expect("four bytes")),
        _ => 0,
    }
}

#[test]
fn histories_are_linearizable_and_nothing_acknowledged_is_lost() {
    let run = |seed| World::new(seed).run().unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    let seen: BTreeSet<_> = seeds(2500).flat_map(|seed| run(seed).seen).collect();
    assert!(seeds(2500).count() < 2500 || seen.len() == 10, "the runs are too tame: {seen:?}");
}

#[test]
fn the_same_seed_gives_the_same_history() {
    let history = |seed| World::new(seed).run().map(|world| world.history).ok();
    assert!(seeds(20).all(|seed| history(seed).is_some() && history(seed) == history(seed)));
}
