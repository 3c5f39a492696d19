//! The replicas of the databases on a node of a simulated cluster: what the threads of `ringkv-node` do.

use ringkv_base::limits::RECLAIM_AFTER_MS;
use ringkv_base::metrics::Report;
use ringkv_cluster::groups::GroupId;
use ringkv_databases::{Ended, Host, Setup, live};
use ringkv_engine::EngineConfig;
use ringkv_io::sim::{MachineId, World};
use ringkv_io::{Io, Task};
use ringkv_peers::bridge::{ReplicaInbox, core_of_group, folder_of};
use ringkv_peers::dial::Published;
use ringkv_runtime::plan::{ClusterPlan, Plan, StartFailure};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(20);

struct Life {
    task: Task<Result<Ended, StartFailure>>,
    io: Io,
}

impl Life {
    /// As on a real node, a life ends only after its last disk operation. A late one would meet the files of the next life.
    fn is_done(&self) -> bool {
        self.task.is_done() && self.io.is_finished()
    }
}

/// One node's replicas.
pub(super) struct Replicas {
    pub world: World,
    pub machine: MachineId,
    pub node: Arc<Plan>,
    /// The same at all nodes, so that each can store what another has committed.
    pub engine: EngineConfig,
}

struct ReplicaHost {
    io: Io,
    node: Arc<Plan>,
    group: GroupId,
}

fn cluster_of(node: &Plan) -> &ClusterPlan {
    node.cluster.as_ref().expect("it is a node of a cluster")
}

impl Host for ReplicaHost {
    fn clock_trouble(&self) -> Option<String> {
        cluster_of(&self.node).registry.as_ref()?.clock_trouble(self.io.now(), self.io.host_wall_ms())
    }

    fn folder_trouble(&self) -> Option<String> {
        None
    }

    fn warn(&self, sentence: &str) {
        (cluster_of(&self.node).warn)(&format!("{:.3} s: {sentence}", self.world_seconds()));
    }

    fn publish(&self, report: Report, _: usize) {
        self.node.registry.publish_databases(self.group, report);
    }
}

impl ReplicaHost {
    fn world_seconds(&self) -> f64 {
        self.io.now().0 as f64 / 1e9
    }
}

impl Replicas {
    /// Runs on a core of its own, until the node's cores have ended.
    pub(super) async fn run(self, io: Io) {
        let bridge = cluster_of(&self.node).bridge.clone().expect("the node has databases");
        let mut lives: BTreeMap<GroupId, Life> = BTreeMap::new();
        while !self.has_ended(lives.values().filter(|life| !life.is_done()).count()) && !io.is_shutting_down() {
            for (group, inbox) in bridge.replicas().into_iter().filter(|_| self.node.port.load(Ordering::Acquire) != 0) {
                if inbox.is_stopping() || lives.get(&group).is_some_and(|life| !life.is_done()) || !self.world.is_up(self.machine) {
                    continue;
                }
                match lives.remove(&group).and_then(|life| life.task.take_result()).unwrap_or(Ok(Ended::Again)) {
                    Ok(last_life) => _ = lives.insert(group, self.begin(group, inbox, last_life)),
                    Err(why) => {
                        self.node.registry.stopped(core_of_group(group), &why.to_string());
                        inbox.stop();
                    }
                }
            }
            io.sleep(LOOK_EVERY).await;
        }
        bridge.stop();
    }

    fn has_ended(&self, living: usize) -> bool {
        self.node.stop.load(Ordering::Acquire) || self.world.cores(self.machine) <= living + 1
    }

    fn begin(&self, group: GroupId, inbox: Arc<ReplicaInbox>, last_life: Ended) -> Life {
        let (node, cluster) = (self.node.clone(), cluster_of(&self.node));
        let (writer, forget_after_ms) = (cluster.node as u16, Some(10_000));
        let engine = EngineConfig { writer, forget_after_ms, reclaim_after_ms: RECLAIM_AFTER_MS, ..self.engine.clone() };
        let mut plan = Plan::of_replica(node.data.join(folder_of(group)), node.listen, node.memory_bytes, engine);
        plan.redis.strict = node.redis.strict.clone();
        let plan = Arc::new(plan);
        let mut handle = None;
        let task = self.world.start(self.machine, 0, &inbox.wakers.clone(), |io| {
            handle = Some(io.clone());
            let nodes = Published::of(&io, cluster.node, group, cluster.bridge.clone().expect("the node has databases"));
            let host = Rc::new(ReplicaHost { io: io.clone(), node, group });
            live(io, Setup { plan, nodes, host, inbox, last_life })
        });
        Life { task, io: handle.expect("`start` has called the closure") }
    }
}
