//! A cluster of whole simulated nodes, for tests. They have no gossip.

use super::figures::Figures;
use super::refusals_tests::{NATIVE, PATIENCE, VNODES, figures, frame, hello, plan};
use ringkv_cluster::gossip::wire::Key;
use ringkv_cluster::topology::{NodeSpec, Topology};
use ringkv_databases::{Replicas, run_core};
use ringkv_io::executor::wakers::Wakers;
use ringkv_io::sim::{Faults, MachineId, World};
use ringkv_io::{Class, Io, SocketAddr};
use ringkv_runtime::health::Cause;
use ringkv_runtime::mailbox;
use ringkv_runtime::plan::{ClusterPlan, ForgetTimes, Plan};
use ringkv_wire::command::{Command, LevelsAsked};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const STEP: Duration = Duration::from_millis(50);

/// A new cluster of the nodes from 1 on, which are the world's first machines.
pub(super) fn founding(nodes: u64, cores: u16, vnodes: u32) -> Topology {
    let address = |id, port| format!("10.0.0.{id}:{port}");
    let spec = |id| NodeSpec { id, native: address(id, NATIVE), gossip: address(id, 7490), cores, weight: 1, rack: String::new() };
    Topology::found(7, vnodes, (1..=nodes).map(spec).collect()).expect("the nodes differ")
}

/// Makes the plan that of a node of such a cluster. Returns the node's log.
pub(super) fn join(plan: &mut Plan, node: u64, founding: Topology) -> Arc<Mutex<String>> {
    let log = Arc::<Mutex<String>>::default();
    let written = log.clone();
    (plan.cores, plan.vnodes) = (founding.nodes()[0].spec.cores, Some(founding.vnodes()));
    plan.engine.writer = node as u16;
    (plan.engine.forget_after_ms, plan.engine.doubts_wall_clock) = (None, true);
    plan.cluster = Some(ClusterPlan {
        node,
        founding,
        alone: None,
        asks_in: false,
        key: Key::new(b""),
        boot: node,
        registry: None,
        warn: Box::new(move |line| written.lock().expect("no test panics here").extend([line, "\n"])),
        taken: Arc::default(),
        standing: Arc::default(),
        forget: ForgetTimes::default(),
        bridge: Some(Arc::default()),
        trusted: None,
        late: None,
    });
    log
}

pub(super) struct Node {
    id: u64,
    pub machine: MachineId,
    pub figures: Figures,
    pub log: Arc<Mutex<String>>,
}

impl Node {
    fn start(world: &World, id: u64, machine: MachineId, founding: &Topology) -> Node {
        let mut plan = plan(World::ip(machine), Arc::default());
        let is_large = founding.nodes().iter().map(|node| node.spec.cores).sum::<u16>() > 100;
        plan.publish_every = if is_large { 10 * STEP } else { 2 * STEP };
        let log = join(&mut plan, id, founding.clone());
        let plan = Arc::new(plan);
        let (mut replicas, wakers) = (Replicas::alike(&plan, plan.engine.clone()), Wakers::new(plan.cores.into()));
        if is_large {
            // The first group logs a map for each partition in one entry.
            (replicas.first.engine.wal_segment_bytes, replicas.first.engine.wal_pending_bytes_max) = (2 << 20, 4 << 20);
        }
        for (core, ends) in mailbox::mesh(plan.cores.into()).into_iter().enumerate() {
            drop(world.start(machine, core, &wakers, |io| run_core(io, ends, plan.clone(), replicas.clone())));
        }
        Node { id, machine, figures: figures(plan), log }
    }
}

/// The members, one more node on standby, and a client.
pub(super) struct Cluster {
    founding: Topology,
    pub world: World,
    nodes: Vec<Node>,
    client: (MachineId, Io),
}

impl Cluster {
    /// Three members. No client has come yet.
    pub(super) fn healthy() -> Cluster {
        Cluster::of(founding(3, 1, VNODES))
    }

    pub(super) fn of(founding: Topology) -> Cluster {
        let (world, members) = (World::new(7), founding.nodes().len() as u64);
        let nodes = (1..=members + 1).map(|id| Node::start(&world, id, world.add_machine(Faults::default()), &founding)).collect();
        let machine = world.add_machine(Faults::default());
        let client = (machine, world.spawn_core(machine, 0, &Wakers::new(1)));
        let mut cluster = Cluster { founding, world, nodes, client };
        cluster.within(30, |it| it.members().all(|id| it.causes(id).is_empty()) && it.leader().is_some());
        cluster
    }

    pub(super) fn members(&self) -> std::ops::RangeInclusive<u64> {
        1..=self.founding.nodes().len() as u64
    }

    /// Starts a node that was killed.
    pub(super) fn restart(&mut self, id: u64) {
        self.nodes[id as usize - 1] = Node::start(&self.world, id, self.node(id).machine, &self.founding);
    }

    /// A metric, summed over its labels.
    pub(super) fn total(&self, id: u64, name: &str) -> u64 {
        self.node(id).figures.plan.registry.report().total(name) as u64
    }

    pub(super) fn node(&self, id: u64) -> &Node {
        &self.nodes[id as usize - 1]
    }

    pub(super) fn step(&mut self) {
        self.world.run_for(STEP);
    }

    /// Runs until this holds, which takes no longer than so many simulated seconds.
    #[track_caller]
    pub(super) fn within(&mut self, seconds: u64, holds: impl Fn(&Cluster) -> bool) {
        let until = self.world.now().plus(Duration::from_secs(seconds));
        while !holds(self) {
            let ailments = || self.nodes.iter().map(|node| node.figures.ailments(self.world.now())).collect::<Vec<_>>();
            assert!(self.world.now() < until, "{:?}", ailments());
            self.step();
        }
    }

    /// These nodes are healthy all the time.
    #[track_caller]
    pub(super) fn stay_healthy(&mut self, seconds: u64, ids: &[u64]) {
        let until = self.world.now().plus(Duration::from_secs(seconds));
        while self.world.now() < until {
            self.step();
            ids.iter().for_each(|id| assert_eq!(self.node(*id).figures.health_at(self.world.now(), None), Ok(()), "node {id}"));
        }
    }

    pub(super) fn causes(&self, id: u64) -> Vec<Cause> {
        self.node(id).figures.ailments(self.world.now()).iter().map(|ailment| ailment.cause).collect()
    }

    pub(super) fn figure(&self, id: u64, name: &str, reason: &str) -> f64 {
        let report = self.node(id).figures.report(self.world.now());
        report.by_label(name, "reason").filter(|(label, _)| *label == reason).map(|(_, count)| count).sum()
    }

    pub(super) fn leader(&self) -> Option<u64> {
        self.members().find(|id| self.total(*id, "databases_leading") > 0)
    }

    /// The leader and the two others.
    pub(super) fn roles(&self) -> [u64; 3] {
        let leader = self.leader().expect("a node leads");
        [leader, leader % 3 + 1, (leader + 1) % 3 + 1]
    }

    pub(super) fn set_cut(&self, id: u64, others: &[u64], is_cut: bool) {
        let here = self.node(id).machine;
        for (from, to) in others.iter().map(|other| self.node(*other).machine).flat_map(|there| [(here, there), (there, here)]) {
            if is_cut { self.world.cut(from, to) } else { self.world.heal(from, to) }
        }
    }

    /// Sends requests over a new connection. The last answer must come within so many seconds.
    #[track_caller]
    pub(super) fn talk(&mut self, seconds: u64, (id, port): (u64, u16), requests: Vec<Vec<u8>>) -> String {
        let (io, address) = (self.client.1.clone(), SocketAddr::new(World::ip(self.node(id).machine), port));
        let task = self.client.1.spawn(Class::Foreground, async move {
            let (socket, mut answer) = (io.connect(address).await.expect("the port is open"), String::new());
            for request in requests {
                io.send(&socket, request).await.expect("it is taken in");
                answer = String::from_utf8_lossy(&io.receive_chunk(&socket).await.ok().flatten().expect("an answer")).into_owned();
            }
            answer
        });
        self.world.wake(self.client.0, 0);
        self.within(seconds, |_| task.is_done());
        task.take_result().expect("it is done")
    }

    #[track_caller]
    pub(super) fn ask(&mut self, at: (u64, u16), line: &str) -> String {
        self.talk(1, at, vec![format!("{line}\r\n").into_bytes()])
    }

    #[track_caller]
    pub(super) fn ask_native(&mut self, seconds: u64, id: u64, command: Command<'_>) -> String {
        self.talk(seconds, (id, NATIVE), [Command::Hello(hello()), command].map(|it| frame(LevelsAsked::default(), 0, it)).into())
    }

    pub(super) fn with_strict_namespace() -> Cluster {
        let mut cluster = Cluster::healthy();
        // Without gossip, no node asks for the ports of the others.
        let plans = || cluster.nodes.iter().map(|node| (node.id, &node.figures.plan));
        for (_, plan) in plans() {
            plan.announcements.change_others(|all| all.extend(plans().filter_map(|(id, it)| Some((id, it.announcements.own()?.clone())))));
        }
        let words = ["create", "shop", "strict", "", "0", "sync", "none", "", "3"].map(str::as_bytes);
        cluster.ask_native(PATIENCE.as_secs(), 1, Command::Catalog { words: words[..].into() });
        cluster.stay_healthy(4, &[1, 2, 3]);
        cluster.within(30, |it| (1..=3).all(|id| it.total(id, "partitions_leading") == 1));
        cluster.stay_healthy(2, &[1, 2, 3]);
        cluster
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.world.end();
    }
}
