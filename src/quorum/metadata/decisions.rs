//! What all nodes of a cluster agree on, as this node keeps it: the topology and the namespaces. Core 0 makes each durable before any core
//! uses it, and tells the others.
//!
//! Both are values with an order (epoch, version); the newer one wins wherever two meet. Core 0 of each node compares its namespaces with
//! every other node's once in a while, so a node that was away when they changed gets them when it is back.

use crate::cluster::{Cluster, lost_disk};
use crate::store::records::{self, key_of};
use ringkv_base::limits::{CLUSTER_VERSION, PEER_FRAME_BYTES_MAX};
use ringkv_base::record::Version;
use ringkv_base::time::{HLC_COUNTER_BITS, Mono};
use ringkv_cluster::quorum::majority;
use ringkv_cluster::topology::codec as topology_codec;
use ringkv_cluster::topology::codec::DecodeError;
use ringkv_cluster::topology::decide::{Acceptor, Register, acceptors};
use ringkv_cluster::topology::{Change, Topology, founding, words};
use ringkv_engine::{Engine, EngineError, Seq};
use ringkv_io::executor::signal::all;
use ringkv_io::{Class, Io, Task};
use ringkv_peers::links::At;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::mailbox::Mail;
use ringkv_runtime::namespaces::NamespaceTable;
use ringkv_runtime::plan::{ClusterPlan, StartFailure};
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::frame::FrameReader;
use ringkv_wire::peer::{Holds, Message, Refusal, decode};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The key in the system's namespace under which the topology lies.
const TOPOLOGY_KEY: &[u8] = b"topology";
/// Beside it, the node's id in its cluster, where the data folder was made by a node alone, which drew another.
const NAME_KEY: &[u8] = b"name";
/// And what this node promised and accepted of the decision about the next one.
pub(crate) const DECISION_KEY: &[u8] = b"decision";
/// The same for the next table of namespaces.
pub(crate) const NAMESPACES_DECISION_KEY: &[u8] = b"namespaces decision";
/// A topology is not asked for more often.
const FETCH_EVERY: Duration = Duration::from_millis(5);
/// How often the namespaces are compared with the other nodes', and where nobody could be asked; how long one of them may take to answer.
const COMPARE_EVERY: Duration = Duration::from_secs(2);
const COMPARE_AGAIN: Duration = Duration::from_millis(100);
const TELL_MAX: Duration = Duration::from_secs(1);

/// Of the namespaces that a new node of a cluster begins with: older than any that somebody made, so what other nodes have goes before it.
pub fn first_table() -> Version {
    Version::put(1 << HLC_COUNTER_BITS, 0)
}

fn corrupt(what: &str, error: &dyn std::fmt::Display) -> EngineError {
    EngineError::Corrupt { file: what.to_owned(), offset: 0, what: error.to_string() }
}

/// The topology as stored, or the one that the node was told at its start, where that is newer or nothing is stored: it is then. Beside it
/// what the node has promised and accepted of the next.
///
/// # Errors
/// Of the disk; `Corrupt` where what is stored is no topology or no register; `Contradiction` where there is no topology at all, or one
/// that says that the node has lost what it had.
pub async fn load(
    io: &Io,
    engine: &Engine,
    (plan, told): (&ClusterPlan, &Topology),
    whose: Whose<'_>,
) -> Result<(Topology, Register), StartFailure> {
    let now_ms = io.wall_ms();
    let register = load_register(engine, DECISION_KEY, now_ms).await?;
    if whose.drawn != plan.node {
        check_name(engine, plan, &whose, now_ms).await?;
    }
    let before = stored_topology(engine).await?.unwrap_or_else(|| Topology::unknown(told.cluster(), told.vnodes()));
    if before.epoch() == 0
        && let Some(alone) = plan.alone.as_ref().filter(|_| whose.is_of_one(&plan.founding))
    {
        let factors = whose.namespaces.rows().iter().map(|row| usize::from(row.replicas));
        let first = alone.clone().with_factors(factors);
        store_name(engine, plan.node)?;
        store_topology(engine, &first).await?;
        (plan.warn)(&format!("the data of this node alone becomes that of a cluster, of which it is the first node, {}", plan.node));
        return Ok((first, register));
    }
    if before.epoch() == 0 && told.epoch() == 0 {
        let why = "none of these nodes tells the cluster's topology, and the data folder has none yet; a node that was alone begins a \
                   cluster with --founders and its own address";
        return Err(StartFailure::Contradiction(why.to_owned()));
    }
    // No witness has checked the node that told it. If that one was set back, a link will refuse it.
    if before.epoch() >= told.epoch() || !told.may_come_from(&before) {
        return Ok((before, register));
    }
    let said_yes = Acceptor::new(register.clone()).has_accepted(before.epoch());
    if told.is_founded()
        && let Some(why) = lost_disk((&before, told), plan.node, said_yes, &plan.taken, io.planted())
    {
        return Err(StartFailure::Contradiction(why));
    }
    store_topology(engine, told).await?;
    Ok((told.clone(), register))
}

async fn stored_topology(engine: &Engine) -> Result<Option<Topology>, EngineError> {
    let stored = engine.read_value(key_of(TOPOLOGY_KEY), 0).await?;
    stored.map(|value| topology_codec::decode(&value.bytes).map_err(|error| corrupt("the topology", &error))).transpose()
}

/// Call it before `load`. A node that is alone in another founding gives way by itself, once this one calls it.
///
/// # Errors
/// `Contradiction` if the members that this node was told of are of another founding; as `load`.
pub async fn check_founding(engine: &Engine, told: &Topology) -> Result<(), StartFailure> {
    let is_other = |stored: Topology| founding::differ(stored.founding(), told.founding()) && told.nodes().len() > 1;
    if stored_topology(engine).await?.is_some_and(is_other) {
        return Err(StartFailure::Contradiction(words::other_founding("the nodes that its flags name")));
    }
    Ok(())
}

/// Whether the data folder has been part of a cluster.
pub(crate) async fn has_topology(engine: &Engine) -> Result<bool, EngineError> {
    Ok(engine.read_value(key_of(TOPOLOGY_KEY), 0).await?.is_some())
}

/// What a data folder says of whose it is.
pub struct Whose<'a> {
    /// The id that it was made with.
    pub drawn: u64,
    pub namespaces: &'a NamespaceTable,
    /// Of the namespaces.
    pub version: Version,
}

impl Whose<'_> {
    /// A node alone made the folder, and nobody told of a cluster. Such a node gives its first table a version of its clock.
    fn is_of_one(&self, told: &Topology) -> bool {
        self.version > first_table() && told.epoch() == 0
    }
}

/// The id by which a cluster knows a node that began alone is stored with its first topology, and is for good.
async fn check_name(engine: &Engine, plan: &ClusterPlan, whose: &Whose<'_>, now_ms: u64) -> Result<(), StartFailure> {
    let stored = engine.read_value(key_of(NAME_KEY), now_ms).await?;
    let known = stored.and_then(|value| value.bytes[..].try_into().ok()).map(u64::from_le_bytes);
    let may_begin = known.is_none() && plan.alone.is_some() && whose.is_of_one(&plan.founding);
    if known == Some(plan.node) || may_begin {
        return Ok(());
    }
    let (asked, node) = (plan.node, known.unwrap_or(whose.drawn));
    Err(StartFailure::Contradiction(format!("node-id {asked}: the data folder was made for node {node}, for good")))
}

/// Durable with what is written next.
fn store_name(engine: &Engine, node: u64) -> Result<Seq, EngineError> {
    records::put(engine, key_of(NAME_KEY), &node.to_le_bytes(), engine.next_version())
}

/// What this node has promised and accepted; nothing where it never was asked.
///
/// # Errors
/// Of the disk; `Corrupt` where what is stored is no register.
async fn load_register(engine: &Engine, key: &'static [u8], now_ms: u64) -> Result<Register, EngineError> {
    match engine.read_value(key_of(key), now_ms).await? {
        Some(value) => Register::decode(&value.bytes).map_err(|error| corrupt("what was promised in a decision", &error)),
        None => Ok(Register::default()),
    }
}

/// Stores a register; durable when the log is, up to what this gives.
pub(crate) fn store_register(engine: &Engine, key: &'static [u8], register: &[u8]) -> Result<Seq, EngineError> {
    records::put(engine, key_of(key), register, engine.next_version())
}

/// Returns when it is durable. A program that does not know its version refuses the folder before it could meet anything of that version.
async fn store_topology(engine: &Engine, topology: &Topology) -> Result<(), EngineError> {
    engine.raise_format(topology.version()).await?;
    let mut bytes = Vec::new();
    topology_codec::encode(topology, &mut bytes);
    engine.wait_durable(records::put(engine, key_of(TOPOLOGY_KEY), &bytes, engine.next_version())?).await
}

/// Reads a table of namespaces behind its version, as nodes send it.
pub(crate) fn read_namespaces(bytes: &[u8]) -> Option<(Version, NamespaceTable)> {
    let (version, table) = bytes.split_first_chunk()?;
    Some((Version::from_bytes(*version), NamespaceTable::decode(table).ok()?))
}

/// How nodes tell each other the namespaces in a cluster of this version.
fn tell_namespaces(version: u16, bytes: &[u8]) -> Message<'_> {
    if version > CLUSTER_VERSION {
        return Message::NamespacesNext { bytes };
    }
    Message::Namespaces { bytes }
}

impl Cluster {
    /// Asks a node for its topology, which is newer; where it cannot be asked, another. Until one has come it is asked for again (`moves`).
    pub(crate) fn fetch_topology(self: &Rc<Cluster>, node: u64) {
        self.moves.chase(node);
        let is_known = node != self.me && self.ring.address_of(node).is_some() && self.is_alive(node);
        let node = if is_known { Some(node) } else { self.any_other() };
        let Some(node) = node.filter(|_| self.may_ask_topology()) else { return };
        tell(self, node, &Message::FetchTopology);
    }

    /// Whether a topology may be asked for now; it is then taken for asked for.
    pub(crate) fn may_ask_topology(&self) -> bool {
        let (now, asked) = (self.io.now(), self.asked_topology.get());
        let may = asked == Mono::default() || now.since(asked) >= FETCH_EVERY;
        if may {
            self.asked_topology.set(now);
        }
        may
    }

    /// A node knows an older topology.
    pub(crate) fn correct(self: &Rc<Cluster>, node: u64) {
        tell(self, node, &Message::Correct);
    }

    /// Who was corrected knows no way to this node, and asks over the link that it was told over.
    pub(crate) fn give_topology(self: &Rc<Cluster>, node: u64) {
        let mut bytes = Vec::new();
        topology_codec::encode(&self.topology(), &mut bytes);
        tell(self, node, &Message::Topology { bytes: &bytes });
    }

    /// Any node of the topology that seems to be there.
    pub(crate) fn any_other(&self) -> Option<u64> {
        let topology = self.topology();
        let others = topology.nodes().iter().map(|node| node.spec.id).filter(|node| *node != self.me && self.is_alive(*node));
        let others: Vec<u64> = others.collect();
        let at = self.io.random_u64().checked_rem(others.len() as u64)?;
        Some(others[at as usize])
    }

    /// A topology as a peer gives it.
    pub(crate) fn on_topology_bytes(self: &Rc<Cluster>, bytes: &[u8]) {
        let ours = self.topology();
        match topology_codec::decode(bytes) {
            Ok(topology) if topology.cluster() != ours.cluster() || topology.vnodes() != ours.vnodes() => self.stats.malformed(),
            Ok(topology) if founding::differ(topology.founding(), ours.founding()) => self.stats.malformed(),
            Ok(topology) if topology.epoch() <= ours.epoch() => self.moves.chased(),
            // Once for each time that it was asked for: a peer that sends more fills nobody's mailbox.
            Ok(_) if self.asked_topology.replace(Mono::default()) == Mono::default() => {}
            Ok(topology) if self.core() == 0 => self.adopt_topology(Arc::new(topology)),
            Ok(topology) if self.mailbox.has_room_for_connections(0) => self.mailbox.send(0, Mail::Learn(Arc::new(topology))),
            Ok(_) => {}
            Err(error @ DecodeError::Version(_)) => self.notice(0, "a later version", || error.to_string()),
            Err(DecodeError::Malformed(_)) => self.stats.malformed(),
        }
    }

    /// Core 0: makes a topology durable, then every core uses it.
    pub fn adopt_topology(self: &Rc<Cluster>, topology: Arc<Topology>) {
        let cluster = self.clone();
        drop(self.io.spawn(Class::Foreground, async move { cluster.use_topology(&topology).await }));
    }

    /// The same, and waits for it; false: it could not be stored.
    pub(crate) async fn use_topology(self: &Rc<Cluster>, topology: &Arc<Topology>) -> bool {
        let _guard = self.locks.lock(0).await;
        if topology.epoch() <= self.epoch() {
            return true;
        }
        let ours = self.topology();
        let said_yes = self.moves.has_accepted(ours.epoch());
        if let Some(why) = lost_disk((&ours, topology), self.me, said_yes, &self.taken, self.planted) {
            self.end_for(StartFailure::Contradiction(why));
            return false;
        }
        if let Err(error) = store_topology(&self.engine, topology).await {
            self.notice(0, "topology", || format!("the topology of epoch {} cannot be stored: {error}", topology.epoch()));
            return false;
        }
        for core in (0..self.mailbox.cores()).filter(|&core| core != usize::from(self.core())) {
            self.mailbox.send(core, Mail::Topology(topology.clone()));
        }
        self.learn_topology(topology);
        true
    }

    /// Sees to it that there may be namespaces with `rf` replicas. Err: why there may not.
    pub async fn decide_factor(self: &Rc<Cluster>, rf: usize, deadline: Mono) -> Result<(), String> {
        if self.topology().has_factor(rf) {
            return Ok(());
        }
        let change = |ours: &Topology| Ok((!ours.has_factor(rf)).then_some(Change::Factor { rf }));
        self.propose(change, deadline).await.map(|_| ())
    }

    /// Core 0, at its start: reads what this node has promised and accepted of the next table.
    pub async fn load_namespaces_register(&self) -> Result<(), EngineError> {
        let register = load_register(&self.engine, NAMESPACES_DECISION_KEY, self.io.wall_ms()).await?;
        self.namespaces_acceptor.replace(Acceptor::new(register));
        Ok(())
    }

    /// Stores a table that came from another node or from a decision, unless ours is as new. False: it cannot be taken now.
    pub(crate) async fn take_newer_namespaces(self: &Rc<Cluster>, bytes: &[u8], deadline: Mono) -> bool {
        let Some((version, table)) = read_namespaces(bytes) else { return false };
        await_factors(self, &table, deadline).await;
        let _guard = self.locks.lock(0).await;
        knows_factors(self, &table) && (version <= self.namespaces_version.get() || adopt_namespaces(self, table, version).await.is_ok())
    }

    /// Begins `compare_namespaces` as a task.
    pub(crate) fn begin_comparing_namespaces(self: &Rc<Cluster>, node: u64) -> Task<bool> {
        let cluster = self.clone();
        self.io.spawn(Class::Foreground, async move { compare_namespaces(&cluster, node).await })
    }

    /// Tells every other node the namespaces; those that could not be told now are told when the nodes compare. False: none of
    /// them could be.
    pub async fn spread_namespaces(self: &Rc<Cluster>) -> bool {
        let nodes: Vec<u64> = self.topology().nodes().iter().map(|node| node.spec.id).filter(|node| *node != self.me).collect();
        let told: Vec<_> = nodes.into_iter().map(|node| self.begin_comparing_namespaces(node)).collect();
        let mut any = told.is_empty();
        for task in told {
            any |= task.await;
        }
        any
    }
}

/// Tells a node about topologies, where it can be told now.
fn tell(cluster: &Rc<Cluster>, node: u64, message: &Message<'_>) {
    if let Ok(link) = cluster.link(At { node, core: 0 }) {
        let now = cluster.io.now();
        cluster.say(&link, 0, cluster.head(now, Some(now.plus(TELL_MAX))), message);
    }
}

/// Namespaces from another node: stored, and told to all cores, if they are newer.
pub(crate) fn take_namespaces(cluster: &Rc<Cluster>, ticket: Ticket, bytes: &[u8], deadline: Mono) {
    let Some((version, table)) = read_namespaces(bytes) else {
        cluster.stats.malformed();
        return cluster.answer_peer(&ticket, Receipt::FULFILLED, deadline, &Message::Refused { why: Refusal::NotReplica });
    };
    if !cluster.admit.begin() {
        return cluster.answer_peer(&ticket, Receipt::FULFILLED, deadline, &Message::Refused { why: Refusal::Overloaded });
    }
    let this = cluster.clone();
    drop(cluster.io.spawn(Class::Foreground, async move {
        await_factors(&this, &table, deadline).await;
        let _guard = this.locks.lock(0).await;
        let ours = this.namespaces_version.get();
        if !knows_factors(&this, &table) {
            this.answer_peer(&ticket, Receipt::FULFILLED, deadline, &Message::Refused { why: Refusal::NotReplica });
        } else if ours > version {
            this.answer_peer(&ticket, Receipt::FULFILLED, deadline, &Message::Namespaces { bytes: &namespaces_bytes(&this) });
        } else if ours == version {
            this.answer_peer(&ticket, Receipt::FULFILLED, deadline, &Message::Stored { holds: Holds::Same });
        } else {
            let answer = match adopt_namespaces(&this, table, version).await {
                Ok(()) => Message::Stored { holds: Holds::Stored },
                Err(_) => Message::Refused { why: Refusal::Stopped },
            };
            this.answer_peer(&ticket, Receipt::FULFILLED, deadline, &answer);
        }
        this.admit.end();
    }));
}

/// The topology has the replication factors of all these namespaces. Before that a table is not taken: moves would overlook them.
fn knows_factors(cluster: &Rc<Cluster>, table: &NamespaceTable) -> bool {
    let topology = cluster.topology();
    let knows = table.rows().iter().all(|row| topology.has_factor(row.replicas.into()));
    if !knows && let Some(node) = cluster.any_other() {
        cluster.fetch_topology(node);
    }
    knows
}

/// What was decided before a table was made is on its way as the table is.
async fn await_factors(cluster: &Rc<Cluster>, table: &NamespaceTable, deadline: Mono) {
    while !knows_factors(cluster, table) && cluster.io.now() < deadline {
        cluster.io.sleep(FETCH_EVERY).await;
    }
}

fn namespaces_bytes(cluster: &Cluster) -> Vec<u8> {
    let mut bytes = cluster.namespaces_version.get().to_bytes().to_vec();
    bytes.extend_from_slice(&cluster.namespaces().encode());
    bytes
}

async fn adopt_namespaces(cluster: &Rc<Cluster>, table: NamespaceTable, version: Version) -> Result<(), EngineError> {
    cluster.engine.observe(version);
    cluster.store_namespaces(&table, version).await?;
    cluster.publish_namespaces(Arc::new(table));
    Ok(())
}

/// False: no answer, or one that cannot be taken yet.
async fn compare_namespaces(cluster: &Rc<Cluster>, node: u64) -> bool {
    let deadline = cluster.io.now().plus(TELL_MAX);
    let bytes = namespaces_bytes(cluster);
    let question = tell_namespaces(cluster.topology().version(), &bytes);
    let answer = cluster.requests.ask(cluster, At { node, core: 0 }, &question, deadline).await;
    let Some(answer) = answer else { return false };
    let mut reader = FrameReader::new(PEER_FRAME_BYTES_MAX);
    for frame in reader.feed(&answer).flatten() {
        if let Ok((_, Message::Namespaces { bytes })) = decode(&frame)
            && !cluster.take_newer_namespaces(bytes, deadline).await
        {
            return false;
        }
    }
    true
}

/// Whether most members have no namespace of one replica. This core's own table may be behind.
pub(crate) async fn majority_knows_no_singles(cluster: &Rc<Cluster>) -> bool {
    // A node answers the oldest of all tables with its own.
    let bytes = [&Version::ZERO.to_bytes()[..], &cluster.namespaces().encode()].concat();
    let (members, question) = (acceptors(&cluster.topology()), tell_namespaces(cluster.topology().version(), &bytes));
    let has_singles = async |node: u64| {
        let answer = cluster.requests.ask(cluster, At { node, core: 0 }, &question, cluster.io.now().plus(TELL_MAX)).await?;
        let mut reader = FrameReader::new(PEER_FRAME_BYTES_MAX);
        let (_, Message::Namespaces { bytes }) = decode(&reader.feed(&answer).next()?.ok()?).ok()? else { return None };
        Some(read_namespaces(bytes)?.1.rows().iter().any(|row| cluster.ring.copies(row) == 1))
    };
    let said = all(members.iter().filter(|node| cluster.is_alive(**node)).map(|node| has_singles(*node)).collect()).await;
    !said.contains(&Some(true)) && said.iter().flatten().count() >= majority(members.len())
}

/// Core 0, as long as the shard lives.
pub(crate) async fn compare_with_all(cluster: &Rc<Cluster>) {
    while !cluster.io.is_shutting_down() && !cluster.is_closing() {
        let has_compared = cluster.spread_namespaces().await;
        // A node that has just started may know less than its clients.
        cluster.io.sleep(if has_compared { COMPARE_EVERY } else { COMPARE_AGAIN }).await;
    }
}
