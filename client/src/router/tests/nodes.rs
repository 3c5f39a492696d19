//! Six scripted nodes in three racks. They store nothing, log what arrives, and fail when a test says so.

use crate::request::{ClientConfig, Outcome};
use crate::router::{Action, LinkId, Mono, Options, Router};
use crate::{Routing, Version};
use ringkv_base::prng::Prng;
use ringkv_base::record::{token_of, vnode_of};
use ringkv_wire::call::Item;
use ringkv_wire::call_id::CallId;
use ringkv_wire::command::*;
use ringkv_wire::commands::{CommandInfo, Commands, Extent, KeySpec};
use ringkv_wire::frame::{Frame, FrameReader};
use ringkv_wire::key_map::KeyMap;
use ringkv_wire::native::{decode_request, encode_reply};
use ringkv_wire::routes::{NamespaceKind, Partition, RouteNamespace, RouteNode, Routes, Seat};
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) const NODES: usize = 6;
pub(super) const CORES: u16 = 2;
/// The leader of database 0.
pub(super) const LEADER: usize = 3;
const VNODES: u32 = 64;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum State {
    Up,
    /// It accepts connections and requests, and answers when it is up again.
    Frozen,
    Dead,
}

#[derive(Debug)]
pub(super) struct Seen {
    pub node: usize,
    pub name: String,
    /// The version or the call id.
    pub guard: Option<String>,
    pub is_refused: bool,
}

pub(super) struct Cluster {
    pub router: Router,
    pub options: Options,
    pub now: Mono,
    pub states: [State; NODES],
    /// The cluster of each node.
    pub ids: [[u8; 16]; NODES],
    /// The links up to this one lose all bytes.
    forgotten: Option<LinkId>,
    pub round_trip: Duration,
    /// So often a request takes 20 ms longer.
    pub slow_one_in: usize,
    /// The next node to get this request fails before it answers.
    pub fails_at: Option<(&'static str, State)>,
    /// This request is answered `Overloaded` so many times.
    pub refuses: (&'static str, u32),
    /// These nodes refuse puts, because their disks are full.
    pub full: Vec<usize>,
    /// Nodes fail, return and refuse at random.
    pub chaos: Option<Prng>,
    pub log: Vec<Seen>,
    pub dials: u32,
    /// The feature bits of each node.
    pub features: [u64; NODES],
    links: BTreeMap<LinkId, usize>,
    answers: Vec<(Mono, LinkId, Vec<u8>)>,
}

fn replicas(vnode: u32) -> [usize; 3] {
    [0, 1, 2].map(|step| (vnode as usize / 2 + step) % NODES)
}

pub(super) fn replicas_of(key: &[u8]) -> [usize; 3] {
    replicas(vnode_of(token_of(key), VNODES))
}

fn routes() -> Vec<u8> {
    let mut routes = Routes::default();
    (routes.epoch, routes.takes_call_ids) = (1, true);
    for node in 0..NODES {
        routes.nodes.push(RouteNode::new(node as u64 + 1, "node", node as u16 + 1, CORES));
        routes.nodes[node].rack = format!("rack{}", node % 3);
    }
    routes.vnodes = (0..VNODES).map(|vnode| replicas(vnode).map(|node| node as u16).to_vec()).collect();
    routes.namespaces.push(RouteNamespace::new(1, NamespaceKind::Plain, 3));
    routes.databases.push(KeyMap::plain(0));
    let mut partition = Partition::new(0, (LEADER..NODES).map(|node| Seat { node: node as u16, core: 1 }).collect());
    partition.leader = Some(partition.replicas[0]);
    routes.partitions.push(partition);
    routes.encode()
}

fn commands() -> Vec<u8> {
    let info = |name| {
        let key = KeySpec { keyword: String::new(), first: 1, extent: Extent::Words(1), step: 1 };
        let mut info = CommandInfo::new(name, if name == "dbsize" { Vec::new() } else { vec![key] });
        (info.only_reads, info.reads_replica) = (matches!(name, "get" | "dbsize"), name == "get");
        (info.may_block, info.takes_call_id) = (name == "blpop", name == "incr");
        info
    };
    Commands::new(["get", "incr", "blpop", "dbsize"].map(info).into()).encode()
}

impl Cluster {
    /// The first two nodes are the seeds.
    pub(super) fn new(routing: Routing) -> Cluster {
        Cluster {
            router: Router::new(
                ClientConfig { addresses: vec!["node:1".into(), "node:2".into()], ..ClientConfig::default() },
                routing,
                1,
                Mono(0),
            ),
            options: Options::default(),
            now: Mono(0),
            states: [State::Up; NODES],
            ids: [[1; 16]; NODES],
            forgotten: None,
            round_trip: Duration::from_micros(500),
            slow_one_in: usize::MAX,
            fails_at: None,
            refuses: ("", 0),
            full: Vec::new(),
            chaos: None,
            log: Vec::new(),
            dials: 0,
            features: [FEATURE_TTL_COVERS_ALL; NODES],
            links: BTreeMap::new(),
            answers: Vec::new(),
        }
    }

    pub(super) fn connected(mut self) -> Cluster {
        self.until(|router| router.status()).unwrap();
        self
    }

    pub(super) fn forget_connections(&mut self) {
        self.forgotten = self.links.keys().max().copied();
    }

    pub(super) fn ask(&mut self, command: Command<'_>) -> (Outcome, Duration) {
        let start = self.now;
        self.router.submit(start, 0, &self.options, command);
        (self.until(Router::poll_finished).1, self.now.since(start))
    }

    pub(super) fn until<T>(&mut self, mut check: impl FnMut(&mut Router) -> Option<T>) -> T {
        let limit = self.now.plus(Duration::from_secs(60));
        loop {
            if let Some(found) = check(&mut self.router) {
                return found;
            }
            assert!(self.now < limit, "the router hangs");
            self.step(limit);
        }
    }

    pub(super) fn pass(&mut self, time: Duration) {
        let limit = self.now.plus(time);
        while self.now < limit {
            self.step(limit);
        }
    }

    fn step(&mut self, limit: Mono) {
        if let Some(prng) = &mut self.chaos
            && prng.one_in(10)
        {
            self.states[prng.below(NODES as u64) as usize] = [State::Up, State::Up, State::Frozen, State::Dead][prng.below(4) as usize];
        }
        if let Some(action) = self.router.poll_action() {
            return self.act(action);
        }
        if let Some((link, _)) = self.links.iter().find(|(_, node)| self.states[**node] == State::Dead) {
            return self.router.closed(self.now, *link, "reset");
        }
        self.answers.retain(|(_, link, _)| self.links.contains_key(link));
        let timer = self.router.next_timeout().unwrap_or(limit).clamp(self.now, limit);
        let ready = self.answers.iter().enumerate().filter(|(_, (at, link, _))| *at <= timer && self.states[self.links[link]] == State::Up);
        if let Some((index, _)) = ready.min_by_key(|(_, (at, ..))| *at) {
            let (at, link, bytes) = self.answers.remove(index);
            self.now = self.now.max(at);
            self.router.receive(self.now, link, &bytes);
        } else {
            self.now = timer;
            self.router.handle_timeout(timer);
        }
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Dial(link, address) => {
                self.dials += 1;
                self.links.insert(link, address["node:".len()..].parse::<usize>().unwrap() - 1);
                self.act(Action::Send(link));
            }
            Action::Close(link) => drop(self.links.remove(&link)),
            Action::Send(link) => {
                let bytes = self.router.output(link).to_vec();
                self.router.mark_sent(link, bytes.len());
                if Some(link) <= self.forgotten {
                    return;
                }
                FrameReader::new(1 << 20).feed(&bytes).for_each(|frame| self.serve(link, &frame.unwrap()));
            }
        }
    }

    fn hello(&self, node: usize, core: u16) -> Reply<'static> {
        Reply::HelloOk(HelloOk {
            protocol_version: 1,
            core: core % CORES,
            cores: CORES,
            vnodes: VNODES,
            node_id: node as u64 + 1,
            cluster_id: self.ids[node],
            epoch: 1,
            features: self.features[node],
            limits: Limits::of_this_build(1000),
            nodes: List::Owned((1..=NODES as u16).map(|port| Node { id: port.into(), host: "node", port, cores: CORES }).collect()),
            owners: List::Owned((0..VNODES).map(|vnode| replicas(vnode)[0] as u16).collect()),
        })
    }

    fn serve(&mut self, link: LinkId, frame: &Frame<'_>) {
        let (node, command) = (self.links[&link], decode_request(frame, frame.body).unwrap().command);
        let call_id = CallId::of(frame.flags, frame.body).unwrap();
        let (mut out, mut at) = (Vec::new(), self.now.plus(self.round_trip));
        let mut reply = |reply: Reply<'_>| encode_reply(&mut out, frame.id, &reply);
        match &command {
            Command::Hello(hello) => reply(self.hello(node, hello.core)),
            Command::Ping => reply(Reply::Pong),
            Command::Catalog { words } if words[0] == b"commands" => reply(Reply::Called(vec![Item::Bytes(&commands())].into())),
            Command::Catalog { .. } => reply(Reply::Called(vec![Item::Array(2), Item::Number(1), Item::Bytes(&routes())].into())),
            _ => {
                reply(self.run(node, &command, call_id));
                at = at.plus(Duration::from_millis(if self.log.len().is_multiple_of(self.slow_one_in) { 20 } else { 0 }));
            }
        }
        self.answers.push((at, link, out));
    }

    fn run(&mut self, node: usize, command: &Command<'_>, call_id: Option<CallId>) -> Reply<'static> {
        let words = crate::router::operation::words_of(command).map(|words| String::from_utf8(words.join(&b' ')).unwrap());
        let (name, version) = (words.unwrap_or(command.row().name.to_owned()), crate::core::version_of(command));
        if let Some((_, state)) = self.fails_at.take_if(|(request, _)| *request == name) {
            self.states[node] = state;
        }
        let is_refused = self.refuses.0 == name && self.refuses.1 > 0 || self.chaos.as_mut().is_some_and(|prng| prng.one_in(10));
        self.refuses.1 = self.refuses.1.saturating_sub(is_refused.into());
        let guard = version.map(|version| format!("{version:?}")).or(call_id.map(|id| format!("{id:?}")));
        self.log.push(Seen { node, name, guard, is_refused });
        match command {
            _ if is_refused => Reply::Error(ErrorReply::new(ErrorCode::Overloaded, "busy")),
            Command::Put(_) if self.full.contains(&node) => Reply::Error(ErrorReply::new(ErrorCode::DiskFull, "the disk is full")),
            Command::Get { .. } => Reply::Absent,
            Command::Call(_) => Reply::Called(vec![Item::Null].into()),
            _ => Reply::Done { version: version.unwrap_or(Version::put(self.now.0, 1)) },
        }
    }
}
