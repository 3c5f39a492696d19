//! Runs the replicas of one core, on a real node and in the simulator. If a replica fails, the node goes on: it serves plain values, and
//! sends the commands of Redis clients to the other replicas.

use super::resources::{Resources, Role};
use super::stutter::{self, Pauses, Steadiness};
use super::{Ended, Host, Setup, folder, live};
use ringkv_base::metrics::Report;
use ringkv_cluster::groups::{FIRST, GroupId};
use ringkv_cluster::standing::{Found, Log, Moment};
use ringkv_engine::{EngineConfig, EngineError};
use ringkv_io::executor::signal::race;
use ringkv_io::{Boxed, Class, Io};
use ringkv_keyspace::readers::follower::Follower;
use ringkv_peers::Peers;
use ringkv_peers::bridge::{endpoint_of, folder_of, name_of};
use ringkv_peers::inbox::ReplicaInbox;
use ringkv_quorum::metadata::logs;
use ringkv_runtime::flow::account::Account;
use ringkv_runtime::mailbox::MailboxEnds;
use ringkv_runtime::plan::{Plan, StartFailure};
use ringkv_shard::front::shard::Shard;
use ringkv_shard::start;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const START_EVERY: Duration = Duration::from_millis(5);
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// A group that has ended still answers for this long, because other nodes hear of it a little later.
const ENDED_GRACE: Duration = Duration::from_secs(1);

/// The most that one replica may have.
#[derive(Clone)]
pub struct ReplicaSize {
    /// The bounds of a leader's commands follow from it, as from the memory of a core.
    pub memory_bytes: usize,
    pub engine: EngineConfig,
}

/// How a node runs its replicas.
#[derive(Clone)]
pub struct Replicas {
    pub resources: Arc<Resources>,
    pub first: ReplicaSize,
    pub other: ReplicaSize,
}

impl Replicas {
    /// For simulated nodes: all replicas have this engine, and the budget is enough for about four engines on each core.
    pub fn alike(node: &Plan, engine: EngineConfig) -> Replicas {
        let all_bytes = usize::from(node.cores) * (14 * engine.memtable_bytes + 2 * engine.cache_bytes);
        let (size, budget) =
            (ReplicaSize { memory_bytes: node.memory_bytes, engine }, super::Budget { all_bytes, replicas_bytes: all_bytes });
        Replicas { resources: Arc::new(Resources::new(budget)), first: size.clone(), other: size }
    }
}

/// One core's whole life, as `ringkv_shard::start::run`, with its replicas.
pub fn run_core(io: Io, ends: MailboxEnds, plan: Arc<Plan>, replicas: Replicas) -> Boxed<'static, Result<(), StartFailure>> {
    let node = plan.clone();
    let supervise = move |shard, peers| {
        Box::pin(Rc::new(Supervisor { shard, peers, node, replicas, steadiness: Cell::default() }).run()) as Boxed<'static, ()>
    };
    let life = start::run_with(io, ends, plan.clone(), Some(Box::new(supervise)));
    Box::pin(async move {
        life.await.map_err(|failure| match &plan.cluster {
            Some(cluster) => failure.with_remedy(&plan.data, cluster.node),
            None => failure,
        })
    })
}

struct Supervisor {
    shard: Rc<Shard>,
    peers: Rc<Peers>,
    node: Arc<Plan>,
    replicas: Replicas,
    steadiness: Cell<Steadiness>,
}

impl Supervisor {
    /// Runs until the core closes, and all its replicas have ended.
    async fn run(self: Rc<Supervisor>) {
        let (common, io) = (&self.shard.common, &self.shard.common.io);
        // The cores may still be moving a lone node's databases here.
        while self.node.port.load(Ordering::Acquire) == 0 && !common.is_ending() {
            io.sleep(START_EVERY).await;
        }
        drop(io.spawn(Class::Control, self.clone().keep_timing_pauses()));
        let mut running = BTreeMap::new();
        let starting = async {
            while !common.is_ending() {
                for (group, inbox) in self.peers.inboxes() {
                    running.entry(group).or_insert_with(|| io.spawn(Class::Foreground, self.clone().run_replica(group, inbox)));
                }
                running.retain(|_, task| !task.is_done());
                self.peers.opened.wait().await;
            }
        };
        let role = || Role { is_replica: false, has_clients: true, is_disk_full: common.engine.is_disk_full() };
        race(starting, self.replicas.resources.keep_sharing(io, common.core(), &common.engine, role)).await;
        self.peers.inboxes().values().for_each(|inbox| inbox.stop());
        for task in running.into_values() {
            task.await;
        }
    }

    async fn keep_timing_pauses(self: Rc<Supervisor>) {
        let (common, io, mut pauses) = (&self.shard.common, &self.shard.common.io, Pauses::default());
        while !common.is_ending() {
            self.steadiness.set(pauses.on_tick(io.now(), io.cpu_time()));
            io.tick(stutter::TICK).await;
        }
    }

    async fn run_replica(self: Rc<Supervisor>, group: GroupId, inbox: Rc<ReplicaInbox>) {
        let (common, io, watcher) = (&self.shard.common, &self.shard.common.io, &self.peers.watcher);
        let setup = Setup {
            plan: Arc::new(self.plan_of(group)),
            nodes: watcher.nodes.of_group(group),
            watcher: watcher.clone(),
            host: Rc::new(NodeHost { core: self.clone(), group }),
            inbox: inbox.clone(),
            resources: self.replicas.resources.clone(),
            last_life: Ended::Again,
        };
        let end = || async {
            while !watcher.has_ended(group) && !common.is_ending() {
                io.tick(LOOK_EVERY).await;
            }
        };
        let stopping = async {
            end().await;
            io.sleep(ENDED_GRACE).await;
            inbox.stop();
            std::future::pending().await
        };
        let living = async {
            if let Err(failure) = live(io.clone(), setup.clone()).await {
                let why = failure.about(&setup.plan.data).with_remedy(&setup.plan.data, setup.nodes.me()).explain();
                setup.host.warn(&format!("this node's replica of {} has stopped: {why}", name_of(group)));
                self.node.registry.stopped(endpoint_of(group), &why);
                inbox.stop();
            }
        };
        race(living, stopping).await;
        self.node.registry.health.forget(endpoint_of(group));
        end().await;
        let is_forgotten = || self.node.cluster.iter().all(|cluster| cluster.standing.lock().forget_log(Log::Replica(group)));
        while watcher.has_ended(group) && !is_forgotten() && !common.is_ending() {
            io.tick(LOOK_EVERY).await;
        }
        if watcher.has_ended(group) && is_forgotten() {
            self.peers.forget(group);
            setup.host.warn(&match folder::remove(io, &setup.plan.data).await {
                Ok(()) => format!("partition {group} has ended without keys, so this node has removed its folder"),
                Err(error) => format!("partition {group} has ended, but its folder stays until the next start: {error}"),
            });
        }
    }

    fn plan_of(&self, group: GroupId) -> Plan {
        let node = &self.node;
        let ReplicaSize { memory_bytes, engine } = if group == FIRST { &self.replicas.first } else { &self.replicas.other };
        let engine = EngineConfig { writer: node.engine.writer, care: node.engine.care.clone(), ..engine.clone() }.shared();
        let plan = Plan {
            redis: node.redis.clone(),
            redis_port: node.redis_port.load(Ordering::Relaxed).into(),
            port: node.port.load(Ordering::Relaxed).into(),
            strict_memory: node.strict_memory,
            has_census: node.has_census,
            ..Plan::of_replica(node.data.join(folder_of(group)), node.listen, *memory_bytes, engine)
        };
        plan.registry.set_memory_limit_bytes(node.registry.memory_limit_bytes());
        plan
    }
}

struct NodeHost {
    core: Rc<Supervisor>,
    group: GroupId,
}

impl Host for NodeHost {
    fn clock_trouble(&self) -> Option<String> {
        let io = &self.core.shard.common.io;
        self.core.node.cluster.as_ref()?.registry.as_ref()?.clock_trouble(io.now(), io.host_wall_ms())
    }

    fn folder_trouble(&self) -> Option<String> {
        self.core.node.registry.lost()
    }

    fn blocked_leader(&self) -> Option<u64> {
        if self.group == FIRST { self.core.peers.watcher.blocked_leader() } else { None }
    }

    fn warn(&self, sentence: &str) {
        self.core.shard.common.node.warn(sentence);
    }

    fn publish(&self, report: Report) {
        self.core.node.registry.publish_databases(self.group, report);
    }

    fn publish_learners(&self, nodes: &[u64]) {
        self.core.node.registry.health.publish_learners(endpoint_of(self.group), nodes);
    }

    fn beat(&self, io: &Io) {
        self.core.node.registry.health.beat(endpoint_of(self.group), io);
    }

    fn steadiness(&self) -> Steadiness {
        self.core.steadiness.get()
    }

    fn has_observers(&self) -> bool {
        self.core.node.has_census
    }

    fn account(&self) -> Option<Rc<Account>> {
        Some(self.core.shard.common.admit.account.clone())
    }

    fn note_copied(&self) {
        self.core.peers.bridge.copied_at.store(self.core.shard.common.io.now().0, Ordering::Relaxed);
    }

    fn note_log(&self, durable: u64) {
        self.core.shard.cluster.iter().for_each(|cluster| logs::note_log(cluster, Log::Replica(self.group), durable));
    }

    fn check_start(&self, path: &Path, life: Option<Moment>) -> Result<Option<Moment>, EngineError> {
        let Some(cluster) = &self.core.shard.cluster else { return Ok(None) };
        logs::check_part(cluster, Log::Replica(self.group), path, Found { last: u64::MAX, life })
    }

    fn check_log<'a>(&'a self, dir: &'a Path, last: u64) -> Boxed<'a, Result<(), EngineError>> {
        Box::pin(self.core.shard.check_log(Log::Replica(self.group), dir, last))
    }

    fn set_follower(&self, follower: &Rc<Follower>) {
        self.core.shard.redis.set_follower(self.group, follower);
    }

    fn set_leader(&self, leader: Option<&Rc<Shard>>) {
        self.core.shard.redis.set_leader(self.group, leader.map(|leader| &leader.redis));
    }
}
