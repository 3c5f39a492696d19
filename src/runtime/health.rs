//! Why a node cannot serve. `/health`, the metric `ringkv_unhealthy`, the operator's page and the log all show the list that [`ailments`]
//! gives. An ailment means that another node would serve better, or that this one serves nothing. A partition that is down for all nodes
//! is none, while others are served.
//!
//! The node's threads leave what they know in [`Health`], and the reader judges it by its own clock. So a thread that blocks in the kernel
//! shows as one that has fallen silent, and the reader never waits for it.

use super::plan::Plan;
use crate::activity::Activity;
use crate::upkeep::Upkeep;
use crate::vitals::{Load, Vitals};
use ringkv_base::limits::DISK_WAIT_MS_MAX;
use ringkv_base::time::{Mono, WallMs};
use ringkv_cluster::groups::{FIRST, GroupId};
use ringkv_cluster::repair::plan::Arrears;
use ringkv_cluster::topology::Topology;
use ringkv_cluster::topology::racks::BadPlacement;
use ringkv_io::Io;
use ringkv_io::net::tls::NodeTls;
use ringkv_peers::bridge::{group_at, name_of};
use ringkv_peers::view::DatabasesView;
use ringkv_tls::node::date;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A write or a thread that takes longer makes the node unhealthy. A leader resigns sooner: that costs less than losing all clients.
const HUNG_AFTER: Duration = Duration::from_millis(2 * DISK_WAIT_MS_MAX);

/// The kinds of ailments. A cause comes before those that it may bring about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    Stopping,
    Stopped,
    DiskFull,
    DiskHangs,
    Clock,
    Certificate,
    Unfounded,
    NoMember,
    CutOff,
    Databases,
}

impl Cause {
    /// Each with its label in `ringkv_unhealthy`.
    pub const ALL: [(Cause, &str); 10] = [
        (Cause::Stopping, "stopping"),
        (Cause::Stopped, "stopped"),
        (Cause::DiskFull, "disk_full"),
        (Cause::DiskHangs, "disk_hangs"),
        (Cause::Clock, "clock"),
        (Cause::Certificate, "certificate"),
        (Cause::Unfounded, "unfounded"),
        (Cause::NoMember, "no_member"),
        (Cause::CutOff, "cut_off"),
        (Cause::Databases, "databases"),
    ];

    /// What helps. None: the page and the log tell of this cause in other ways.
    pub fn remedy(self) -> Option<&'static str> {
        match self {
            Cause::Stopping | Cause::Stopped | Cause::DiskFull | Cause::Clock => None,
            Cause::DiskHangs => Some("Look at the disk and at the system log. The node goes on when the disk answers."),
            Cause::Certificate => Some("Replace its files. The node takes them without a restart."),
            Cause::Unfounded => Some("Start all founders, and check their ports, key and clocks."),
            Cause::NoMember => Some("Add it with ringkv cluster join or replace, or stop it."),
            Cause::CutOff => Some("Ask another node with ringkv cluster status. If that one sees a majority, mend this node's network."),
            Cause::Databases => {
                Some("Ask the other nodes with ringkv cluster databases. Start those that are down, or mend the way to them.")
            }
        }
    }
}

/// One reason why a node cannot serve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ailment {
    pub cause: Cause,
    /// One sentence.
    pub why: String,
}

/// What core 0 has found out about the node's place in its cluster (`replica::health`).
#[derive(Clone, Debug, Default)]
pub struct Standing {
    pub ailments: Vec<Ailment>,
    /// Set as soon as the node hears no majority. That becomes an ailment only if it lasts.
    pub minority: Option<String>,
    pub databases: DatabasesView,
    /// A sentence for each move that is under way.
    pub moves: Vec<String>,
    pub bad_placement: Option<BadPlacement>,
    /// None: the node is alone, or has just started.
    pub members: Option<Members>,
}

/// The nodes of the cluster.
#[derive(Clone, Debug)]
pub struct Members {
    pub topology: Arc<Topology>,
    /// Whether this node hears each of them.
    pub heard: Vec<bool>,
}

impl Members {
    pub fn is_heard(&self, node: u64) -> bool {
        self.topology.index_of(node).is_some_and(|index| self.heard[usize::from(index)])
    }
}

/// A thread's last sign of life.
#[derive(Clone, Copy)]
struct Heartbeat {
    at: Mono,
    disk_wait: Duration,
}

/// See the module. Each lock is held only to copy its value.
#[derive(Default)]
pub struct Health {
    /// By core.
    heartbeats: Mutex<BTreeMap<u16, Heartbeat>>,
    standing: Mutex<Standing>,
    activity: Mutex<BTreeMap<u16, Activity>>,
    arrears: Mutex<BTreeMap<u16, Arrears>>,
    /// By the endpoints of their groups.
    learners: Mutex<BTreeMap<u16, Vec<u64>>>,
    load: Mutex<Option<Load>>,
    has_new_load: AtomicBool,
    /// Of the other nodes that have replied in the last round.
    vitals: Mutex<BTreeMap<u64, Vitals>>,
}

impl Health {
    /// The thread of `core` calls this several times a second.
    pub fn beat(&self, core: u16, io: &Io) {
        lock(&self.heartbeats).insert(core, Heartbeat { at: io.now(), disk_wait: io.disk_wait() });
    }

    /// The thread of `core` has ended.
    pub fn forget(&self, core: u16) {
        lock(&self.heartbeats).remove(&core);
        lock(&self.learners).remove(&core);
    }

    pub fn publish(&self, standing: Standing) {
        *lock(&self.standing) = standing;
    }

    /// If this node hears no majority, a sentence that says so. What it believes of the other nodes may then be wrong.
    pub fn minority(&self) -> Option<String> {
        lock(&self.standing).minority.clone()
    }

    /// What this node knows of its cluster's databases.
    pub fn databases(&self) -> DatabasesView {
        lock(&self.standing).databases.clone()
    }

    /// The partitions with keys that this node cannot serve, each with a sentence that says why.
    pub fn partitions_down(&self) -> BTreeMap<GroupId, String> {
        lock(&self.standing).databases.down().filter_map(|partition| Some((partition.group, partition.trouble.clone()?))).collect()
    }

    /// See `Standing::moves`.
    pub fn moves(&self) -> Vec<String> {
        lock(&self.standing).moves.clone()
    }

    pub fn bad_placement(&self) -> Option<BadPlacement> {
        lock(&self.standing).bad_placement.clone()
    }

    pub fn members(&self) -> Option<Members> {
        lock(&self.standing).members.clone()
    }

    pub fn publish_load(&self, load: Load) {
        *lock(&self.load) = Some(load);
        self.has_new_load.store(true, Ordering::Relaxed);
    }

    /// Whether this node has measured its load since the last call.
    pub fn take_new_load(&self) -> bool {
        self.has_new_load.swap(false, Ordering::Relaxed)
    }

    pub fn publish_vitals_of_others(&self, vitals: BTreeMap<u64, Vitals>) {
        *lock(&self.vitals) = vitals;
    }

    pub fn vitals_of_others(&self) -> BTreeMap<u64, Vitals> {
        lock(&self.vitals).clone()
    }

    pub fn publish_arrears(&self, core: u16, arrears: Arrears) {
        lock(&self.arrears).insert(core, arrears);
    }

    pub fn publish_learners(&self, endpoint: u16, nodes: &[u64]) {
        lock(&self.learners).insert(endpoint, nodes.to_vec());
    }

    pub fn publish_activity(&self, core: u16, activity: Activity) {
        lock(&self.activity).insert(core, activity);
    }

    /// Of all cores together.
    pub fn activity(&self) -> Activity {
        let mut all = Activity::default();
        lock(&self.activity).values().for_each(|of_core| all.add(of_core));
        all
    }

    /// Whether the first group is down for all nodes, and this node serves other partitions.
    pub fn serves_without_first_group(&self) -> bool {
        let standing = lock(&self.standing);
        standing.databases.down().any(|it| it.group == FIRST) && standing.ailments.is_empty() && standing.minority.is_none()
    }

    /// The cores and replicas that hang, each with a sentence that names it.
    pub fn hung_threads(&self, now: Mono) -> Vec<(u16, String)> {
        let why_hung = |core: &u16, heartbeat: &Heartbeat| {
            let thread = || group_at(*core).map_or_else(|| format!("core {core}"), name_of);
            let silence = now.since(heartbeat.at);
            if silence > HUNG_AFTER {
                return Some(format!("{} has stood still for {} s; the disk may hang", thread(), silence.as_secs()));
            }
            let wait = heartbeat.disk_wait;
            (wait > HUNG_AFTER).then(|| format!("the disk hangs: a write of {} has waited for {} s", thread(), wait.as_secs()))
        };
        lock(&self.heartbeats).iter().filter_map(|(core, heartbeat)| Some((*core, why_hung(core, heartbeat)?))).collect()
    }
}

/// Values are replaced whole, so a panic elsewhere leaves nothing half done.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// If this node's certificate has ended, a sentence that says so.
pub fn ended_certificate(wall_ms: WallMs) -> Option<String> {
    let ends_s = NodeTls::current()?.credentials.ends_s;
    ((wall_ms / 1000) as i64 > ends_s)
        .then(|| format!("this node's certificate ended on {}, so no new connection with TLS works", date(ends_s)))
}

/// All that keeps the node from serving, in the order of `Cause`.
pub fn ailments(plan: &Plan, now: Mono, wall_ms: WallMs) -> Vec<Ailment> {
    let (registry, members) = (&plan.registry, plan.cluster.as_ref().and_then(|cluster| cluster.registry.as_ref()));
    let data = plan.data.display();
    let full = || format!("the disk of {data} is full: writes are refused, reads and deletes go on; make room there, or delete keys");
    let own = [
        (Cause::Stopping, plan.stop.load(Ordering::Acquire).then(|| "this node is stopping".to_owned())),
        (Cause::Stopped, registry.trouble()),
        (Cause::DiskFull, registry.is_full().then(full)),
        (Cause::DiskHangs, registry.health.hung_threads(now).into_iter().next().map(|(_, why)| why)),
        (Cause::Clock, members.and_then(|members| members.clock_trouble(now, wall_ms))),
        (Cause::Certificate, ended_certificate(wall_ms)),
    ];
    let in_cluster = lock(&registry.health.standing).ailments.clone();
    own.into_iter().filter_map(|(cause, why)| Some(Ailment { cause, why: why? })).chain(in_cluster).collect()
}

/// What this node reports to the others. They see for themselves what is wrong with the cluster.
pub fn vitals(plan: &Plan, now: Mono, wall_ms: WallMs) -> Vitals {
    let is_own = |ailment: &Ailment| !matches!(ailment.cause, Cause::Unfounded | Cause::NoMember | Cause::Databases);
    let (health, ailments, mut arrears) = (&plan.registry.health, ailments(plan, now, wall_ms), Arrears::default());
    let refuses = ailments.iter().any(|ailment| matches!(ailment.cause, Cause::Stopped | Cause::DiskFull | Cause::DiskHangs));
    let is_of_cores = plan.registry.lost().is_some()
        || plan.registry.stopped_threads().iter().any(|(thread, _)| group_at(*thread).is_none())
        || ailments.iter().any(|ailment| matches!(ailment.cause, Cause::DiskFull | Cause::DiskHangs));
    lock(&health.arrears).values().for_each(|of_core| arrears.add(of_core));
    let learners = lock(&health.learners).values().flatten().copied().collect();
    let condition = plan.engine.care.as_ref().map(|care| care.condition()).unwrap_or_default();
    let upkeep = Upkeep::new((refuses, refuses && !is_of_cores), condition, arrears, learners);
    Vitals { ailment: ailments.into_iter().find(is_own).map(|ailment| ailment.why), load: lock(&health.load).clone(), upkeep: Some(upkeep) }
}

/// The vitals of this node, and those that the others have told last. A lone node has the id 0.
pub fn all_vitals(plan: &Plan, now: Mono, wall_ms: WallMs) -> BTreeMap<u64, Vitals> {
    let mut all = plan.registry.health.vitals_of_others();
    all.insert(plan.cluster.as_ref().map_or(0, |cluster| cluster.node), vitals(plan, now, wall_ms));
    all
}
