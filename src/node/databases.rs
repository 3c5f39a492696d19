//! The threads that have this node's replicas of a cluster's databases (`ringkv-databases`). Each life of a replica has an executor of its
//! own. If a replica fails, the node goes on: it serves plain values, and relays Redis clients to the other replicas.

use super::{FORGET_AFTER_MS, Failure};
use ringkv_base::limits::RECLAIM_AFTER_MS;
use ringkv_base::metrics::Report;
use ringkv_base::record::core_of;
use ringkv_cluster::groups::{FIRST, GroupId, vnode_of};
use ringkv_config::{Config, MEMORY_BYTES_MIN_PER_CORE, exit};
use ringkv_databases::{Ended, Host, Setup, live};
use ringkv_engine::EngineConfig;
use ringkv_io::driver::{Backend, Driver};
use ringkv_io::executor::Executor;
use ringkv_io::{Class, Io, host};
use ringkv_peers::bridge::{DatabasesBridge, ReplicaInbox, core_of_group, folder_of, name_of};
use ringkv_peers::dial::Published;
use ringkv_peers::line::Nodes;
use ringkv_runtime::plan::Plan;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Without `--redis-memory`, the databases may borrow this part of a node's memory. The cores' caches of blocks have more than that.
const BORROWED_PART: u64 = 4;
/// Memory is borrowed in steps of this.
const BORROWED_STEP: usize = 1 << 20;
/// A segment of the log takes the largest entry. A start reads the whole log into memory, so little memory means few segments.
const SEGMENT_BYTES: usize = 20 << 20;
const SEGMENTS: (usize, usize) = (4, 16);
const LOOK_EVERY: Duration = Duration::from_millis(10);
const START_EVERY: Duration = Duration::from_millis(50);
const BEAT_EVERY: Duration = Duration::from_millis(100);

/// Starts a thread for each replica that the cores ask for.
#[derive(Clone)]
pub(super) struct Replicas {
    node: Arc<Plan>,
    me: u64,
    bridge: Arc<DatabasesBridge>,
    backend: Backend,
    /// Those of the cores, if they are pinned.
    cpus: Option<Vec<usize>>,
    /// For all replicas together.
    memory_bytes: usize,
    is_memory_borrowed: bool,
    /// `--memory` of the whole node.
    node_bytes: u64,
}

impl Replicas {
    /// None on a node by itself.
    pub(crate) fn new(config: &Config, node: &Arc<Plan>, backend: Backend) -> Option<Replicas> {
        let cluster = node.cluster.as_ref()?;
        let borrowed = (config.memory_bytes / BORROWED_PART).max(MEMORY_BYTES_MIN_PER_CORE);
        Some(Replicas {
            node: node.clone(),
            me: cluster.node,
            bridge: cluster.bridge.clone()?,
            backend,
            cpus: config.is_pinned.then(|| config.cores.clone()),
            memory_bytes: config.redis_memory_bytes.unwrap_or(borrowed) as usize,
            is_memory_borrowed: config.redis_memory_bytes.is_none(),
            node_bytes: config.memory_bytes,
        })
    }

    /// Runs until the node stops, and all replicas have ended.
    pub(crate) fn run(self) {
        // The cores may still be moving a lone node's databases here.
        while self.node.port.load(Ordering::Acquire) == 0 && !self.bridge.is_stopping() {
            host::sleep(LOOK_EVERY);
        }
        let mut threads = BTreeMap::new();
        while !self.bridge.is_stopping() {
            for (group, inbox) in self.bridge.replicas() {
                threads.entry(group).or_insert_with(|| {
                    let thread = ReplicaThread { all: self.clone(), group, inbox: inbox.clone() };
                    let name = if group == FIRST { "ringkv-databases".to_owned() } else { format!("ringkv-p{group}") };
                    let spawned = host::spawn_thread(&name, || thread.run());
                    spawned.inspect_err(|error| self.give_up(group, &inbox, &format!("no thread for it: {error}"))).ok()
                });
            }
            host::sleep(START_EVERY);
        }
        for thread in threads.into_values().flatten() {
            let _ = thread.join();
        }
    }

    fn warn(&self, sentence: &str) {
        self.node.cluster.iter().for_each(|cluster| (cluster.warn)(sentence));
    }

    fn give_up(&self, group: GroupId, inbox: &ReplicaInbox, why: &str) {
        self.warn(&format!("this node's replica of {} has stopped: {why}", name_of(group)));
        self.node.registry.stopped(core_of_group(group), why);
        inbox.stop();
    }
}

/// The thread of one replica. It shares the CPU of its vnode's core, or for the first group that of the last core.
struct ReplicaThread {
    all: Replicas,
    group: GroupId,
    inbox: Arc<ReplicaInbox>,
}

impl ReplicaThread {
    /// Runs until the node stops, or the replica fails.
    fn run(self) {
        if let Some(cpus) = &self.all.cpus {
            let core = if self.group == FIRST { cpus.len() - 1 } else { core_of(vnode_of(self.group), cpus.len() as u16).into() };
            // The cores say so if pinning does not work.
            let _ = host::pin_to_cpu(cpus[core]);
        }
        let (thread, mut last) = (Rc::new(self), Ended::Again);
        while !thread.inbox.is_stopping() {
            match thread.run_life(last) {
                Ok(ended) => last = ended,
                Err(Failure { text, .. }) => thread.all.give_up(thread.group, &thread.inbox, &text),
            }
            thread.publish(Report::new(), 0);
        }
        thread.all.node.registry.health.forget(core_of_group(thread.group));
    }

    fn run_life(self: &Rc<ReplicaThread>, last: Ended) -> Result<Ended, Failure> {
        let (all, inbox) = (&self.all, self.inbox.clone());
        // The cores may have taken all memory that io_uring may lock.
        let opened = Driver::open(all.backend, 0, &inbox.wakers).or_else(|_| Driver::open(Backend::Epoll, 0, &inbox.wakers));
        let (driver, _) = opened.map_err(|error| Failure::new(exit::FAILED, error.to_string()))?;
        let mut executor = Executor::new(driver, 0, inbox.wakers.clone());
        executor.set_spin(Duration::ZERO);
        let io = executor.handle();
        drop(io.spawn(Class::Foreground, keep_beating(io.clone(), self.group, all.node.clone())));
        let nodes = Published::of(&io, all.me, self.group, all.bridge.clone());
        let plan = Arc::new(self.plan(self.memory_bytes(&*nodes)));
        let setup = Setup { plan: plan.clone(), nodes, host: self.clone(), inbox, last_life: last };
        executor.run(live(io, setup)).map_err(|failure| failure.about(&plan.data).into())
    }

    /// The only replica has all the memory. Else a core has about one leader, which gets half of its share, and two followers.
    fn memory_bytes(&self, nodes: &dyn Nodes) -> usize {
        let all = &self.all;
        if all.bridge.replicas().len() == 1 {
            return all.memory_bytes;
        }
        let should_lead = self.group == FIRST || nodes.placement().is_none_or(|placement| placement.destination.first() == Some(&all.me));
        (all.memory_bytes / usize::from(all.node.cores) / if should_lead { 2 } else { 4 }).max(MEMORY_BYTES_MIN_PER_CORE as usize)
    }

    fn plan(&self, memory_bytes: usize) -> Plan {
        let node = &self.all.node;
        let engine = EngineConfig {
            writer: self.all.me as u16,
            forget_after_ms: Some(FORGET_AFTER_MS),
            reclaim_after_ms: RECLAIM_AFTER_MS,
            wal_segment_bytes: SEGMENT_BYTES,
            wal_segments_max: (memory_bytes / SEGMENT_BYTES).clamp(SEGMENTS.0, SEGMENTS.1),
            wal_pending_bytes_max: 2 * SEGMENT_BYTES,
            ..EngineConfig::new(0, memory_bytes, host::random_u64())
        };
        let plan = Plan {
            redis: node.redis.clone(),
            redis_port: node.redis_port.load(Ordering::Relaxed).into(),
            port: node.port.load(Ordering::Relaxed).into(),
            ..Plan::of_replica(node.data.join(folder_of(self.group)), node.listen, memory_bytes, engine)
        };
        plan.registry.set_memory_limit_bytes(self.all.node_bytes);
        plan
    }
}

/// Tells the node's health that this thread turns, and how long its disk takes.
pub(super) async fn keep_beating(io: Io, group: GroupId, node: Arc<Plan>) {
    loop {
        node.registry.health.beat(core_of_group(group), &io);
        io.tick(BEAT_EVERY).await;
    }
}

impl Host for ReplicaThread {
    fn clock_trouble(&self) -> Option<String> {
        self.all.node.cluster.as_ref()?.registry.as_ref()?.clock_trouble(host::mono(), host::wall_ms())
    }

    fn folder_trouble(&self) -> Option<String> {
        self.all.node.registry.lost()
    }

    fn warn(&self, sentence: &str) {
        self.all.warn(sentence);
    }

    fn has_observers(&self) -> bool {
        true
    }

    fn note_copied(&self) {
        self.all.bridge.copied_at.store(host::mono().0, Ordering::Relaxed);
    }

    fn publish(&self, report: Report, memory_bytes: usize) {
        self.all.node.registry.publish_databases(self.group, report);
        if self.all.is_memory_borrowed {
            self.inbox.borrowed_bytes.store(memory_bytes / BORROWED_STEP * BORROWED_STEP, Ordering::Relaxed);
        }
    }
}
