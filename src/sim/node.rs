//! A whole simulated node, alone or in a cluster: its plan, and the cores that run it.

use crate::cluster::address;
use crate::databases::REDIS_PORT;
use crate::scenario::MEMCACHED_PORT;
use ringkv_engine::EngineConfig;
use ringkv_io::executor::wakers::Wakers;
use ringkv_io::sim::{MachineId, World};
use ringkv_io::{Boxed, Io, SocketAddr, Task};
use ringkv_runtime::mailbox::{self, MailboxEnds};
use ringkv_runtime::plan::{Plan, StartFailure};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The plan of a lone node with one core. A node with a memory account also opens the memcached port.
pub(crate) fn plan(machine: MachineId, data: PathBuf, engine: EngineConfig, has_redis: bool, account_bytes: Option<usize>) -> Plan {
    let mut plan = Plan { account_bytes, ..Plan::of_replica(data, address(machine), 4 << 20, engine) };
    plan.redis.listen = has_redis.then(|| SocketAddr::new(World::ip(machine), REDIS_PORT));
    plan.redis.memcached.listen = account_bytes.map(|_| SocketAddr::new(World::ip(machine), MEMCACHED_PORT));
    plan
}

/// A node that was started.
pub(crate) struct Life {
    pub plan: Arc<Plan>,
    tasks: Vec<Task<Result<(), StartFailure>>>,
    ready: Arc<AtomicBool>,
    /// A scrub was ordered since bits flipped last.
    pub is_scrubbed: bool,
    _wakers: Wakers,
}

impl Life {
    /// Starts the plan's cores. Each runs `main`.
    pub(crate) fn start(
        world: &World,
        machine: MachineId,
        plan: Plan,
        main: impl Fn(Io, MailboxEnds, Arc<Plan>) -> Boxed<'static, Result<(), StartFailure>>,
    ) -> Life {
        let (ready, cores) = (Arc::new(AtomicBool::new(false)), usize::from(plan.cores));
        let told = ready.clone();
        let plan = Arc::new(Plan { ready: Box::new(move |_| told.store(true, Ordering::Release)), ..plan });
        let (wakers, mut tasks) = (Wakers::new(cores), Vec::new());
        for (core, ends) in mailbox::mesh(cores).into_iter().enumerate() {
            tasks.push(world.start(machine, core, &wakers, |io| main(io, ends, plan.clone())));
        }
        Life { plan, tasks, ready, is_scrubbed: false, _wakers: wakers }
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.ready.load(Ordering::Acquire)
    }

    /// Takes the errors of the cores that have ended.
    pub(crate) fn failures(&self) -> impl Iterator<Item = StartFailure> {
        self.tasks.iter().filter_map(|task| task.take_result()?.err())
    }
}
