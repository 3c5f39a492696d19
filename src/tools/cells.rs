//! How tools send the requests of `ringkv_regions::words` to nodes.
//!
//! A [`Cluster`] knows the addresses of its nodes. A [`Caller`] has one connection, and waits for each answer. A [`Pool`] runs the calls of
//! a `Source` or a `Shipper` side by side.

use crate::feed::link::Failure;
use ringkv_base::time::Mono;
use ringkv_client::{Answer as Reply, Client, ClientConfig, ClientError, Data, NodeInfo, Routing};
use ringkv_io::host;
use ringkv_regions::source::{Answer, Core, Target};
use ringkv_regions::wire::Wire;
use ringkv_regions::words::{Ask, CELLS, Description, NO_SINK, PIECE_BYTES};
use ringkv_wire::command::Command;
use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A call fails after this time, plus the time that its bytes take on a slow link.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const SLOW_BYTES_PER_MS: usize = 128;
const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(180);
/// A node in another region is not down because its ping waits behind a delivery.
const FAILOVER_AFTER: Duration = Duration::from_secs(5);
/// `Caller::ask` repeats a call for this long, which is longer than an election.
const PATIENCE: Duration = Duration::from_secs(15);
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// A shipper needs a thread for each core of its source, and a few for its sink.
const THREADS_MAX: usize = 4096;
/// A pool ends the thread of a target that has had no call for this long.
const IDLE_MAX: Duration = Duration::from_secs(2 * CALL_TIMEOUT_MAX.as_secs());

/// What the hellos of a cluster have said.
#[derive(Default)]
struct Known {
    id: Option<u64>,
    /// The address of each node. It is empty if there is only one, because that may know itself by an address behind NAT.
    nodes: BTreeMap<u64, String>,
}

/// The way to one cluster. It keeps to the cluster that answers first (rule T12). Clones share what they learn.
#[derive(Clone)]
pub(crate) struct Cluster {
    config: Arc<ClientConfig>,
    known: Arc<Mutex<Known>>,
}

impl Cluster {
    /// `config` has the login, and the addresses of some nodes. Nothing is connected yet.
    pub(crate) fn new(config: &ClientConfig) -> Cluster {
        let (namespace, request_timeout) = ("default".to_owned(), CALL_TIMEOUT_MAX);
        let config = ClientConfig { namespace, request_timeout, single_connection: true, follow_ring: false, retries: 0, ..config.clone() };
        Cluster { config: Arc::new(config), known: Arc::default() }
    }

    pub(crate) fn caller(&self) -> Caller {
        Caller { cluster: self.clone(), client: None, turn: 0 }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A configuration for each given address, and then for each known node.
    fn ways(&self) -> Vec<ClientConfig> {
        let given = self.config.addresses.iter().map(|address| ClientConfig { addresses: vec![address.clone()], ..(*self.config).clone() });
        given.chain(self.known().nodes.values().map(|address| self.way_to(address))).collect()
    }

    fn way_to(&self, address: &str) -> ClientConfig {
        (*self.config).clone().with_address(address)
    }

    fn connect(&self, way: ClientConfig) -> Result<Client, Failure> {
        let (routing, id) = (Routing::default().with_hedging(false).with_failover_after(FAILOVER_AFTER), self.known().id);
        let client = Client::connect_with(way, id.into_iter().fold(routing, Routing::with_cluster))?;
        let (server, mut known) = (client.server(), self.known());
        if *known.id.get_or_insert(server.cluster()) != server.cluster() {
            return Err(Failure::Refused("the given addresses belong to different clusters".to_owned()));
        }
        let nodes = server.nodes.iter().filter(|_| server.nodes.len() > 1);
        known.nodes = nodes.map(|node| (node.id, address_of(node))).collect();
        Ok(client)
    }
}

/// One connection to a cluster. It connects when a call needs it.
pub(crate) struct Caller {
    cluster: Cluster,
    client: Option<Client>,
    /// Which of the cluster's ways is tried first for a call to any node.
    turn: usize,
}

impl Caller {
    /// Asks one core, or any node. It repeats the call while the cluster is unavailable, for at most 15 s.
    pub(crate) fn ask<T: Wire>(&mut self, core: Option<Core>, ask: &Ask) -> Result<T, Failure> {
        self.repeat(|caller| caller.ask_once(core, ask))
    }

    /// Makes other requests to any node, with the patience of `ask`.
    pub(crate) fn with_client<T>(&mut self, call: impl Fn(&mut Client) -> Result<T, ClientError>) -> Result<T, Failure> {
        self.repeat(|caller| {
            let outcome = call(&mut caller.client()?.with_deadline(CALL_TIMEOUT));
            outcome.inspect_err(|_| caller.move_on()).map_err(Failure::from)
        })
    }

    fn repeat<T>(&mut self, call: impl Fn(&mut Caller) -> Result<T, Failure>) -> Result<T, Failure> {
        let began = host::mono();
        loop {
            match call(self) {
                Err(Failure::Unavailable(_)) if host::mono().since(began) < PATIENCE => host::sleep(RETRY_AFTER),
                outcome => return outcome,
            }
        }
    }

    fn move_on(&mut self) {
        (self.client, self.turn) = (None, self.turn.wrapping_add(1));
    }

    /// As `ask`, with one try.
    pub(crate) fn ask_once<T: Wire>(&mut self, core: Option<Core>, ask: &Ask) -> Result<T, Failure> {
        T::decode(&self.call(core, ask)?).map_err(|why| Failure::Refused(format!("the node's answer cannot be read: {why}")))
    }

    /// `None` if the cluster has no quorum namespace of this name.
    pub(crate) fn describe(&mut self, name: &str) -> Result<Option<Description>, Failure> {
        match self.ask(None, &Ask::Describe { name: name.to_owned() }) {
            Err(failure) if failure.is(NO_SINK) => Ok(None),
            outcome => outcome.map(Some),
        }
    }

    /// The client of any node, for other requests.
    pub(crate) fn client(&mut self) -> Result<&mut Client, Failure> {
        self.reach(None)
    }

    fn call(&mut self, core: Option<Core>, ask: &Ask) -> Result<Vec<u8>, Failure> {
        let (bytes, number) = (ask.encode(), core.map(|(_, core)| core.to_string()).unwrap_or_default());
        let words = Vec::from_iter([CELLS, number.as_bytes()].into_iter().chain(bytes.chunks(PIECE_BYTES)));
        let deadline = CALL_TIMEOUT + Duration::from_millis((bytes.len() / SLOW_BYTES_PER_MS) as u64);
        let client = self.reach(core.map(|(node, _)| node))?;
        let reply = client.with_deadline(deadline).command(Command::Catalog { words: words.into() });
        let outcome = match core {
            // The client connects again by itself.
            Some((node, _)) if client.server().node_id != node => Err(moved(node)),
            // The client takes every request of the catalog for a write. These can all be repeated.
            _ if matches!(reply, Err(ClientError::Unknown { .. })) => Err(Failure::Unavailable("no answer".to_owned())),
            _ => reply.map_err(Failure::from).and_then(joined),
        };
        if matches!(&outcome, Err(failure) if core.is_none() && !failure.is(NO_SINK) || matches!(failure, Failure::Unavailable(_))) {
            self.move_on();
        }
        outcome
    }

    fn reach(&mut self, node: Option<u64>) -> Result<&mut Client, Failure> {
        let client = match (self.client.take(), node) {
            (Some(client), _) if node.is_none_or(|node| client.server().node_id == node) => client,
            (_, Some(node)) => self.connect_to(node)?,
            (_, None) => self.connect_to_any()?,
        };
        Ok(self.client.insert(client))
    }

    /// A refusal, such as that of a password, says more than a node that does not answer.
    fn connect_to_any(&mut self) -> Result<Client, Failure> {
        let (ways, mut first) = (self.cluster.ways(), None);
        for _ in 0..ways.len() {
            match self.cluster.connect(ways[self.turn % ways.len()].clone()) {
                Ok(client) => return Ok(client),
                Err(failure @ Failure::Refused(_)) => first = Some(failure),
                Err(failure) => first = first.or(Some(failure)),
            }
            self.turn = self.turn.wrapping_add(1);
        }
        Err(first.unwrap_or_else(|| Failure::Refused("no address is given".to_owned())))
    }

    fn connect_to(&mut self, node: u64) -> Result<Client, Failure> {
        let address = |cluster: &Cluster| cluster.known().nodes.get(&node).cloned();
        let at = |cluster: &Cluster, address: &str| {
            let client = cluster.connect(cluster.way_to(address))?;
            if client.server().node_id == node { Ok(client) } else { Err(moved(node)) }
        };
        let tried = address(&self.cluster);
        let failure = match tried.as_deref().map(|tried| at(&self.cluster, tried)) {
            Some(Ok(client)) => return Ok(client),
            Some(Err(failure)) => failure,
            None => Failure::Unavailable(format!("the address of node {node} is not known")),
        };
        // The node may be new, or have a new address.
        let any = self.connect_to_any()?;
        if any.server().node_id == node {
            return Ok(any);
        }
        address(&self.cluster).filter(|new| Some(new) != tried.as_ref()).map_or(Err(failure), |new| at(&self.cluster, &new))
    }
}

pub(crate) fn address_of(NodeInfo { host, port, .. }: &NodeInfo) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

fn moved(node: u64) -> Failure {
    Failure::Unavailable(format!("another node answers at the address of node {node}"))
}

fn joined(reply: Reply) -> Result<Vec<u8>, Failure> {
    let odd = || Failure::Refused("the node's answer is no list of pieces".to_owned());
    let Reply::Called(called) = reply else { return Err(odd()) };
    let Data::Array(pieces) = called.data()? else { return Err(odd()) };
    pieces.into_iter().try_fold(Vec::new(), |all, piece| match piece {
        Data::Bytes(piece) if all.is_empty() => Ok(piece),
        Data::Bytes(piece) => Ok([all, piece].concat()),
        _ => Err(odd()),
    })
}

struct Worker {
    calls: Sender<Ask>,
    used: Mono,
}

/// Runs calls side by side, with a thread and a connection for each target. Each call gets exactly one answer, also if it fails.
///
/// A target has at most one call under way, which bounds the channels. The threads end after the pool is dropped.
pub(crate) struct Pool {
    source: Cluster,
    sink: Option<Cluster>,
    workers: BTreeMap<Target, Worker>,
    answering: Sender<(Target, Answer)>,
    answers: Receiver<(Target, Answer)>,
}

impl Pool {
    /// Only a shipper has a `sink`.
    pub(crate) fn new(source: &Cluster, sink: Option<&Cluster>) -> Pool {
        let (answering, answers) = channel();
        Pool { source: source.clone(), sink: sink.cloned(), workers: BTreeMap::new(), answering, answers }
    }

    pub(crate) fn send(&mut self, calls: impl IntoIterator<Item = (Target, Ask)>) {
        let now = host::mono();
        for (target, ask) in calls {
            if let Err(why) = self.hand_over(now, target, ask) {
                _ = self.answering.send((target, Err(why)));
            }
        }
    }

    /// Waits for the first answer until this time, and returns all that have come.
    pub(crate) fn wait(&mut self, until: Mono) -> Vec<(Target, Answer)> {
        let first = self.answers.recv_timeout(until.since(host::mono())).ok();
        first.into_iter().chain(self.answers.try_iter()).collect()
    }

    fn hand_over(&mut self, now: Mono, target: Target, ask: Ask) -> Result<(), String> {
        let worker = match self.workers.remove(&target) {
            Some(worker) => worker.calls,
            None => self.start(now, target)?,
        };
        worker.send(ask).map_err(|_| "a thread has ended")?;
        self.workers.insert(target, Worker { calls: worker, used: now });
        Ok(())
    }

    fn start(&mut self, now: Mono, target: Target) -> Result<Sender<Ask>, String> {
        self.workers.retain(|_, worker| now.since(worker.used) < IDLE_MAX);
        if self.workers.len() >= THREADS_MAX {
            return Err(format!("the cluster has too many cores for {THREADS_MAX} connections"));
        }
        let (cluster, core) = match target {
            Target::Source => (&self.source, None),
            Target::Replica(core) => (&self.source, Some(core)),
            Target::Sink(_) => (self.sink.as_ref().ok_or("there is no other region")?, None),
        };
        // Deliveries are spread over the sink's nodes.
        let turn = self.workers.keys().filter(|other| matches!((other, target), (Target::Sink(_), Target::Sink(_)))).count();
        let (mut caller, answers, (calls, asks)) = (Caller { turn, ..cluster.caller() }, self.answering.clone(), channel());
        let work = move || asks.iter().try_for_each(|ask| answers.send((target, caller.call(core, &ask).map_err(String::from))).ok());
        host::spawn_thread("cells", work).map_err(|error| format!("no thread can be started: {error}"))?;
        Ok(calls)
    }
}
