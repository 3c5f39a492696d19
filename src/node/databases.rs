//! The thread that has this node's replica of a cluster's databases (`ringkv-databases`). Each life of the replica has an executor of its
//! own. If the replica fails, the node goes on: it serves plain values, and relays Redis clients to the other replicas.

use super::{FORGET_AFTER_MS, Failure};
use ringkv_base::limits::RECLAIM_AFTER_MS;
use ringkv_base::metrics::Report;
use ringkv_config::{Config, MEMORY_BYTES_MIN_PER_CORE, exit};
use ringkv_databases::{Ended, Host, Setup, live};
use ringkv_engine::EngineConfig;
use ringkv_io::driver::{Backend, Driver};
use ringkv_io::executor::Executor;
use ringkv_io::{Class, Io, host};
use ringkv_shard::common::bridge::{DATABASES_CORE, DATABASES_FOLDER, DatabasesBridge};
use ringkv_shard::common::dial::Published;
use ringkv_shard::common::plan::Plan;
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
const BEAT_EVERY: Duration = Duration::from_millis(100);

/// See the module.
pub(super) struct DatabasesThread {
    node: Arc<Plan>,
    me: u64,
    bridge: Arc<DatabasesBridge>,
    backend: Backend,
    /// It shares the CPU of the last core.
    cpu: Option<usize>,
    memory_bytes: usize,
    is_memory_borrowed: bool,
    /// `--memory` of the whole node.
    node_bytes: u64,
}

impl DatabasesThread {
    /// None on a node by itself.
    pub(crate) fn new(config: &Config, node: &Arc<Plan>, backend: Backend) -> Option<DatabasesThread> {
        let cluster = node.cluster.as_ref()?;
        let borrowed = (config.memory_bytes / BORROWED_PART).max(MEMORY_BYTES_MIN_PER_CORE);
        Some(DatabasesThread {
            node: node.clone(),
            me: cluster.node,
            bridge: cluster.bridge.clone()?,
            backend,
            cpu: config.cores.last().copied().filter(|_| config.is_pinned),
            memory_bytes: config.redis_memory_bytes.unwrap_or(borrowed) as usize,
            is_memory_borrowed: config.redis_memory_bytes.is_none(),
            node_bytes: config.memory_bytes,
        })
    }

    /// Runs until the node stops, or the replica fails.
    pub(crate) fn run(self) {
        if let Some(cpu) = self.cpu {
            // The cores say so if pinning does not work.
            let _ = host::pin_to_cpu(cpu);
        }
        // The cores may still be moving a lone node's databases here.
        while self.node.port.load(Ordering::Acquire) == 0 && !self.bridge.is_stopping() {
            host::sleep(LOOK_EVERY);
        }
        let (thread, mut last) = (Rc::new(self), Ended::Again);
        while !thread.bridge.is_stopping() {
            match thread.run_life(last) {
                Ok(ended) => last = ended,
                Err(Failure { text, .. }) => {
                    thread.warn(&format!("this node's replica of the databases has stopped: {text}"));
                    thread.node.registry.stopped(DATABASES_CORE, &text);
                    thread.bridge.stop();
                }
            }
            thread.publish(Report::new(), 0);
        }
        thread.node.registry.health.forget(DATABASES_CORE);
    }

    fn run_life(self: &Rc<DatabasesThread>, last: Ended) -> Result<Ended, Failure> {
        let (plan, bridge) = (Arc::new(self.plan()), self.bridge.clone());
        // The cores may have taken all memory that io_uring may lock.
        let opened = Driver::open(self.backend, 0, &bridge.wakers).or_else(|_| Driver::open(Backend::Epoll, 0, &bridge.wakers));
        let (driver, _) = opened.map_err(|error| Failure::new(exit::FAILED, error.to_string()))?;
        let mut executor = Executor::new(driver, 0, bridge.wakers.clone());
        executor.set_spin(Duration::ZERO);
        let io = executor.handle();
        drop(io.spawn(Class::Foreground, keep_beating(io.clone(), self.node.clone())));
        let nodes = Rc::new(Published { io: io.clone(), me: self.me, bridge: bridge.clone() });
        let setup = Setup { plan: plan.clone(), nodes, host: self.clone(), bridge, last_life: last };
        executor.run(live(io, setup)).map_err(|failure| failure.about(&plan.data).into())
    }

    fn plan(&self) -> Plan {
        let node = &self.node;
        let engine = EngineConfig {
            writer: self.me as u16,
            forget_after_ms: Some(FORGET_AFTER_MS),
            reclaim_after_ms: RECLAIM_AFTER_MS,
            wal_segment_bytes: SEGMENT_BYTES,
            wal_segments_max: (self.memory_bytes / SEGMENT_BYTES).clamp(SEGMENTS.0, SEGMENTS.1),
            wal_pending_bytes_max: 2 * SEGMENT_BYTES,
            ..EngineConfig::new(0, self.memory_bytes, host::random_u64())
        };
        let plan = Plan {
            redis: node.redis.clone(),
            redis_port: node.redis_port.load(Ordering::Relaxed).into(),
            port: node.port.load(Ordering::Relaxed).into(),
            ..Plan::of_replica(node.data.join(DATABASES_FOLDER), node.listen, self.memory_bytes, engine)
        };
        plan.registry.set_memory_limit_bytes(self.node_bytes);
        plan
    }
}

/// Tells the node's health that this thread turns, and how long its disk takes.
pub(super) async fn keep_beating(io: Io, node: Arc<Plan>) {
    loop {
        node.registry.health.beat(DATABASES_CORE, &io);
        io.sleep(BEAT_EVERY).await;
    }
}

impl Host for DatabasesThread {
    fn clock_trouble(&self) -> Option<String> {
        self.node.cluster.as_ref()?.registry.as_ref()?.clock_trouble(host::mono(), host::wall_ms())
    }

    fn folder_trouble(&self) -> Option<String> {
        self.node.registry.lost()
    }

    fn warn(&self, sentence: &str) {
        self.node.cluster.iter().for_each(|cluster| (cluster.warn)(sentence));
    }

    fn has_observers(&self) -> bool {
        true
    }

    fn note_copied(&self) {
        self.bridge.copied_at.store(host::mono().0, Ordering::Relaxed);
    }

    fn publish(&self, report: Report, memory_bytes: usize) {
        self.node.registry.publish_databases(report);
        if self.is_memory_borrowed {
            self.bridge.borrowed_bytes.store(memory_bytes / BORROWED_STEP * BORROWED_STEP, Ordering::Relaxed);
        }
    }
}
