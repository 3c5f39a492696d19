//! A cluster of real nodes on loopback. A node's index is its id minus one.

use super::{BINARY, Ended, Folder, Node, PATIENCE, becomes, cpus, eventually, free_ports, with_defaults};
use ringkv::client::{Client, ClientConfig, Routing};
use ringkv::wire::command::{Level, LevelsAsked};
use std::path::PathBuf;
use std::time::Duration;

/// The usual number of founders.
pub const NODES: usize = 3;
/// Founders and nodes that join.
const NODES_MAX: usize = 5;

/// `start` gives a running cluster. After `plan`, a test starts each node itself: `restart` keeps it here, and `launch` hands it over.
pub struct Cluster {
    pub nodes: [Option<Node>; NODES_MAX],
    /// The native ports, which stay reserved over restarts. Gossip has the port above each.
    pub ports: Vec<u16>,
    /// The nodes after so many join through the first one.
    pub founders: usize,
    pub folder: Folder,
    flags: Vec<&'static str>,
    cpus: Vec<usize>,
    killed_logs: String,
}

impl Cluster {
    /// Three founders that have found each other.
    pub fn start() -> Cluster {
        Cluster::plan(NODES, &[]).found()
    }

    /// Reserves a folder and ports. Every node gets `flags`.
    pub fn plan(founders: usize, flags: &[&'static str]) -> Cluster {
        let flags = with_defaults(flags, &[["--redis-cluster-port", "0"], ["--redis-replica-port", "0"], ["--sentinel-port", "0"]]);
        let (ports, folder) = (free_ports(NODES_MAX, &[0, 1]), Folder::in_memory());
        let cluster = Cluster { nodes: Default::default(), ports, founders, folder, flags, cpus: cpus(), killed_logs: String::new() };
        if founders == 1 {
            std::fs::create_dir(cluster.data(0))
                .and_then(|()| std::fs::write(cluster.data(0).join("FOUND"), ""))
                .expect("the order to found");
        }
        cluster
    }

    /// Starts all founders, and waits until they have found each other and begun the databases.
    pub fn found(mut self) -> Cluster {
        (0..self.founders).for_each(|at| self.restart(at));
        self.is_whole_again();
        let replicas = || self.nodes.iter().flatten().filter(|node| node.metric("ringkv_databases_log_index") > 0.0).count();
        assert!(becomes(PATIENCE, || replicas() >= self.founders.min(NODES)), "the databases begin: {}", self.said());
        self
    }

    /// Starts a node, or tells how it ended. `more` overrides its own flags, as in `Node::command`.
    pub fn try_launch(&self, program: &str, at: usize, more: &[&str]) -> Result<Node, Ended> {
        let address = |at: usize| format!("127.0.0.1:{}", self.ports[at]);
        let founders: Vec<_> = (0..self.founders).map(|at| format!("{}={}", at + 1, address(at))).collect();
        let (way, seeds) = if at < self.founders { ("--founders", founders.join(",")) } else { ("--join", address(0)) };
        let port = usize::from(self.ports[at]);
        let [id, port, gossip, cpu] = [at + 1, port, port + 1, self.cpus[at % self.cpus.len()]].map(|number| number.to_string());
        let own = [["--node-id", &id], [way, &seeds], ["--port", &port], ["--gossip-port", &gossip], ["--cores", &cpu]];
        Node::try_start_program(program, &self.data(at), &with_defaults(&[&self.flags[..], more].concat(), &own))
    }

    pub fn launch(&self, at: usize, more: &[&str]) -> Node {
        self.try_launch(BINARY, at, more).unwrap_or_else(|ended| panic!("node {} ended before it was ready: {ended:?}", at + 1))
    }

    /// Starts a node that must end before it is ready.
    #[track_caller]
    pub fn refused(&self, at: usize, more: &[&str]) -> Ended {
        self.try_launch(BINARY, at, more).err().expect("the node is refused")
    }

    pub fn restart(&mut self, at: usize) {
        self.nodes[at] = Some(self.launch(at, &[]));
    }

    pub fn kill(&mut self, at: usize) {
        self.killed_logs += &self.node(at).said();
        self.nodes[at].take().expect("it runs").kill();
    }

    /// Gives a node another port from its next start on.
    pub fn change_port(&mut self, at: usize) {
        self.ports[at] = free_ports(1, &[0, 1])[0];
    }

    pub fn data(&self, at: usize) -> PathBuf {
        self.folder.path().join(format!("node{}", at + 1))
    }

    pub fn node(&self, at: usize) -> &Node {
        self.nodes[at].as_ref().expect("it runs")
    }

    /// The logs of the nodes that run or were killed.
    pub fn said(&self) -> String {
        self.nodes.iter().flatten().map(Node::said).collect::<String>() + &self.killed_logs
    }

    /// Takes a snapshot of a node. A try fails while keys move, or if a replica restarts meanwhile, and may leave a part behind.
    pub fn snapshot(&self, at: usize, name: &str) {
        eventually(|| {
            _ = std::fs::remove_dir_all(self.data(at).join("snapshots").join(name));
            let ended = self.node(at).run(&["snapshot", name]);
            let is_refused = ["keys move between partitions", "databases are not open"].iter().any(|why| ended.err.contains(why));
            assert!(ended.code == 0 || is_refused, "{ended:?}");
            if is_refused { Err(ended) } else { Ok(()) }
        });
    }

    /// A client of one node that tries nothing twice.
    pub fn client(&self, at: usize, level: Level) -> Client {
        let levels = LevelsAsked::both(level);
        Client::connect(ClientConfig { levels, retries: 0, ..self.node(at).config() }).expect("the node takes a client in")
    }

    /// A client that goes on at the next node when it loses its own.
    pub fn client_from(&self, first: usize) -> Client {
        let addresses = (0..NODES).map(|at| format!("127.0.0.1:{}", self.ports[(first + at) % NODES])).collect();
        let levels = LevelsAsked::both(Level::Quorum);
        let config = ClientConfig { addresses, levels, request_timeout: Duration::from_secs(2), ..ClientConfig::default() };
        Client::connect(config).expect("a node takes a client in")
    }

    /// A client that is given one node and asks each for what it owns, however slow it is. A put is one request.
    pub fn client_of_all(&self, at: usize) -> Client {
        let levels = LevelsAsked::both(Level::Quorum);
        let config = ClientConfig { levels, follow_ring: true, announce: true, ..self.node(at).config() };
        Client::connect_with(config, Routing::default().with_stamps(false).with_hedging(false).with_failover_after(PATIENCE))
            .expect("the node takes a client in")
    }

    pub fn clients(&self, level: Level) -> Vec<Client> {
        (0..NODES).map(|at| self.client(at, level)).collect()
    }

    /// Waits until all replicas take writes, whichever node is asked. It leaves no key behind.
    pub fn is_whole_again(&self) {
        for at in (0..NODES_MAX).filter(|at| self.nodes[*at].is_some()) {
            let mut client = self.client(at, Level::All);
            eventually(|| (0..8u8).try_for_each(|key| client.delete(&[b'w', key]).map(drop)));
        }
    }
}
