//! What a shard knows of its node.

use super::health::{Health, ailments, vitals};
use super::namespaces::Durability;
use super::plan::{Plan, RedisPlan};
use super::vitals::Vitals;
use ringkv_base::limits::{CLUSTER_VERSION, REDIS_REQUEST_BYTES_MAX, REQUEST_PART, STRING_BYTES_MAX, VALUE_BYTES_MAX};
use ringkv_base::metrics::Report;
use ringkv_engine::folder::recover::NodeStore;
use ringkv_io::{Io, IpAddr};
use ringkv_peers::announce::Announcements;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// What a shard knows of its node.
pub struct NodeInfo {
    pub vnodes: u32,
    pub cores: u16,
    pub node_id: u64,
    pub cluster_id: [u8; 16],
    pub secret: Option<Vec<u8>>,
    /// The layout of the data folder.
    pub store: Arc<NodeStore>,
    data: PathBuf,
    plan: Arc<Plan>,
}

impl NodeInfo {
    pub fn new(plan: &Arc<Plan>, layout: &Arc<NodeStore>) -> NodeInfo {
        plan.registry.set_vnodes(layout.vnodes());
        let identity = layout.identity();
        let node_id = plan.cluster.as_ref().map_or(identity.node, |cluster| cluster.node);
        let restores = plan.cluster.as_ref().map_or(0, |cluster| cluster.key.restores());
        NodeInfo {
            vnodes: layout.vnodes(),
            cores: plan.cores,
            node_id,
            cluster_id: (u128::from(restores) << 64 | u128::from(identity.cluster)).to_be_bytes(),
            secret: plan.secret.clone(),
            store: layout.clone(),
            data: plan.data.clone(),
            plan: plan.clone(),
        }
    }

    /// Whether the node may store and send what this cluster version has added. Nothing else decides that.
    pub fn has_version(&self, version: u16) -> bool {
        let known = self.plan.registry.cluster_version.load(Ordering::Acquire);
        version <= if known == 0 { CLUSTER_VERSION } else { known }
    }

    /// Core 0 calls it with the version of each new topology. A lone node has that of its folder.
    pub fn set_version(&self, version: u16) {
        self.plan.registry.cluster_version.store(version, Ordering::Release);
    }

    /// What `ringkv info` begins with. Its state is what `/health` says.
    pub fn info(&self, io: &Io) -> String {
        let (wall_ms, report) = (io.host_wall_ms(), self.report());
        let ailments = ailments(&self.plan, io.read_clock(), wall_ms);
        let state = ailments.first().map_or("ok", |ailment| &ailment.why);
        let (cluster, figures) = (u128::from_be_bytes(self.cluster_id) as u64, report.info());
        let (about, took) = (self.plan.registry.about.get().map_or("", String::as_str), report.merged("request_duration_seconds"));
        let times = format!("server_time_usec:{}\ntimed_requests:{}\ntimed_seconds:{}\n", wall_ms * 1000, took.count(), took.sum);
        format!(
            "node_id:{:016x}\nvnodes:{}\ncores:{}\nstate:{state}\ncluster:{cluster:016x}\n{about}{times}{figures}",
            self.node_id, self.vnodes, self.cores
        )
    }

    pub fn vitals(&self, io: &Io) -> Vitals {
        vitals(&self.plan, io.read_clock(), io.host_wall_ms())
    }

    /// Names the cores and replicas that have stopped, with the causes.
    pub fn why_stopped(&self) -> Option<String> {
        self.plan.registry.trouble()
    }

    pub fn all_vitals(&self, io: &Io) -> BTreeMap<u64, Vitals> {
        crate::health::all_vitals(&self.plan, io.read_clock(), io.host_wall_ms())
    }

    /// No core or replica acknowledges anything more. The node still passes its clients' requests on.
    pub fn lose_folder(&self, why: &str) {
        self.plan.registry.lose(why);
        self.warn(&format!("writes are refused: {why}"));
    }

    pub fn care(&self) -> Option<&ringkv_engine::Care> {
        self.plan.engine.care.as_deref()
    }

    /// The longest value in a request of the Redis port.
    pub fn value_bytes_max(&self) -> usize {
        (self.plan.memory_bytes / REQUEST_PART).clamp(VALUE_BYTES_MAX, STRING_BYTES_MAX)
    }

    /// The largest request of the Redis port.
    pub fn request_bytes_max(&self) -> usize {
        self.value_bytes_max() + (REDIS_REQUEST_BYTES_MAX - VALUE_BYTES_MAX)
    }

    /// Of the namespace that a fresh node begins with.
    pub fn durability(&self) -> Durability {
        self.plan.durability
    }

    /// Says a sentence to whoever runs the node.
    pub fn warn(&self, sentence: &str) {
        match &self.plan.cluster {
            Some(cluster) => (cluster.warn)(sentence),
            None => self.plan.registry.warn(sentence),
        }
    }

    /// Every core ends as when it is told to.
    pub fn stop(&self) {
        self.plan.stop.store(true, Ordering::Release);
    }

    /// The port of the native protocol.
    pub fn port(&self) -> u16 {
        self.plan.port.load(Ordering::Relaxed)
    }

    /// The address on which the node listens.
    pub fn listen_ip(&self) -> IpAddr {
        self.plan.listen.ip()
    }

    pub fn announcements(&self) -> &Announcements {
        &self.plan.announcements
    }

    /// The port for Redis Cluster clients, as they are told it; 0: there is none.
    pub fn announced_slots_port(&self) -> u16 {
        self.plan.announcements.own().map_or(0, |own| own.redis_cluster)
    }

    /// How the Redis port is to be.
    pub fn redis(&self) -> &RedisPlan {
        &self.plan.redis
    }

    /// The number of the Redis port; 0: there is none.
    pub fn redis_port(&self) -> u16 {
        self.plan.redis_port.load(Ordering::Relaxed)
    }

    pub fn health(&self) -> &Health {
        &self.plan.registry.health
    }

    /// `--memory`; 0: unknown.
    pub fn memory_limit_bytes(&self) -> u64 {
        self.plan.registry.memory_limit_bytes()
    }

    /// All figures of the node, as they were published last.
    pub fn report(&self) -> Report {
        self.plan.registry.report()
    }

    /// A figure of the whole node, as it was published last.
    pub fn figure(&self, name: &str) -> f64 {
        self.plan.registry.report().total(name)
    }

    /// The keys that this node has of each namespace that it has counted.
    pub fn namespace_keys(&self) -> BTreeMap<String, f64> {
        self.plan.registry.namespace_keys()
    }

    /// The node is to ask to be let into its cluster.
    pub fn asks_in(&self) -> bool {
        self.plan.cluster.as_ref().is_some_and(|cluster| cluster.asks_in)
    }

    /// The data folder.
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// Where snapshots are, each a data folder of its own.
    pub fn snapshots_dir(&self) -> PathBuf {
        self.data.join(SNAPSHOTS_FOLDER)
    }
}

pub const SNAPSHOTS_FOLDER: &str = "snapshots";
/// The name of a cluster's snapshot begins with this until it has the cut.
pub const PARTIAL_SNAPSHOT: &str = "partial-";
pub const SNAPSHOT_NAMES: &str = "a snapshot's name has 1 to 64 letters, digits, '-' or '_'";

pub fn is_snapshot_name(name: &str) -> bool {
    (1..=64).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}
