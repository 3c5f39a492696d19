//! A node's part in a cluster, as its process begins it: who it is, by what key it is believed, and gossip.
//!
//! What a node is called is settled before its shards open the data folder: a folder that is made now is made with the id that was asked
//! for and, where the node is a founder, with the id of the cluster; an older one has both already.

mod elsewhere;
mod found;
mod join;
pub(super) mod names;
mod older;
mod restored;

use super::Failure;
use ringkv_base::limits::{PEER_VERSION_MIN, SEEDS_MAX, cluster_version};
use ringkv_base::record::core_of;
use ringkv_cluster::gossip::member::{Address, Profile, Rack, Versions};
use ringkv_cluster::gossip::wire::Key;
use ringkv_cluster::gossip::{Me, Timing};
use ringkv_cluster::liveness::registry::MemberRegistry;
use ringkv_cluster::topology::Topology;
use ringkv_cluster::topology::words;
use ringkv_config::{ClusterConfig, Config, HostPort, exit};
use ringkv_control::gossip::{GossipFigures, GossipSetup, Warn, to_address};
use ringkv_engine::folder::recover::{NodeConfig, NodeStore};
use ringkv_engine::format::Identity;
use ringkv_engine::format::layout::{BadLayout, Layout, parse_layout};
use ringkv_engine::in_place::STANDING;
use ringkv_io::driver::{Backend, Driver};
use ringkv_io::executor::Executor;
use ringkv_io::executor::wakers::Wakers;
use ringkv_io::{Io, SocketAddr, host};
use ringkv_quorum::metadata::standing;
use ringkv_runtime::plan::ClusterPlan;
use ringkv_runtime::plan::ForgetTimes;
use ringkv_runtime::plan::StartFailure;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The cluster versions at which this program works with other nodes.
fn versions() -> Versions {
    Versions { min: PEER_VERSION_MIN, max: cluster_version() }
}

/// Who this node is, and what it begins with.
struct Settled {
    identity: Identity,
    vnodes: u32,
    /// The topology that the founders begin with, or that a member told; unknown where only the data folder has it.
    founding: Topology,
    /// What a folder that this node made alone begins with.
    alone: Option<Topology>,
    /// It asks to be let in where it is no member.
    asks_in: bool,
}

/// What is settled before anything starts.
pub(super) struct Membership {
    settled: Settled,
    key: Key,
    /// See `ClusterPlan`.
    trusted: Option<Vec<SocketAddr>>,
    registry: Arc<MemberRegistry>,
    pub figures: Arc<GossipFigures>,
}

impl Membership {
    /// Reads the key and settles the identity; a data folder that is not there yet is made. `wakers` are the shards'.
    pub(crate) fn prepare(config: &Config, backend: Backend, wakers: &Wakers, warn: &dyn Fn(&str)) -> Result<Option<Membership>, Failure> {
        let Some(cluster) = &config.cluster else { return refuse_member(config, backend).map(|()| None) };
        let key = match &cluster.key_file {
            Some(path) => Key::new(&super::read_credential("cluster-key", path)?),
            None => {
                if !config.quiet {
                    warn("gossip runs under the key that every node on loopback has; cluster-key names one of the cluster's own");
                }
                Key::new(b"")
            }
        };
        let key = restored::StartKey::new(key, config, cluster)?;
        let is_new = layout_of(config, cluster)?.is_none();
        older::check(&cluster.seeds, &key, backend)?;
        let settled = match cluster.founders.is_empty() {
            true => join::settle(config, cluster, backend, &key, warn)?,
            false => found::settle(config, cluster, backend, &key, warn)?,
        };
        let key = key.settle(config, backend, warn)?;
        let (wakers, cores) = (wakers.clone(), config.cores.len());
        let wake = move || (0..cores).for_each(|core| wakers.wake_from_outside(core));
        let registry = Arc::new(MemberRegistry::new(Box::new(wake)));
        let away = cluster.gossip_away(config.native);
        let names = cluster
            .seeds
            .iter()
            .filter(|seed| seed.ip().is_none() && cluster.gossip.port() != 0)
            .filter_map(|seed| seed.away(away))
            .collect();
        names::keep_looking(names, &registry)
            .map_err(|error| Failure::new(exit::FAILED, format!("the thread that looks up names: {error}")))?;
        let trusted = (key.restores() > 0).then(|| cluster.seeds.iter().filter_map(|seed| seed.resolve(host::lookup)).collect());
        let membership = Membership { settled, key, trusted, registry, figures: Arc::default() };
        if !is_new && !cluster.restored {
            elsewhere::check(&membership, config, cluster, warn)?;
        }
        Ok(Some(membership))
    }

    /// What the shards are told. `say` gets sentences for the operator.
    pub(crate) fn plan(&self, say: Box<dyn Fn(&str) + Send + Sync>) -> ClusterPlan {
        let (node, founding, asks_in) = (self.settled.identity.node, self.settled.founding.clone(), self.settled.asks_in);
        let alone = self.settled.alone.clone();
        let (key, boot, registry) = (self.key.clone(), host::random_u64(), Some(self.registry.clone()));
        let (taken, forget) = (Arc::default(), ForgetTimes::default());
        ClusterPlan {
            node,
            founding,
            alone,
            asks_in,
            key,
            boot,
            registry,
            warn: say,
            taken,
            standing: Arc::default(),
            forget,
            late: None,
            bridge: Some(Arc::default()),
            trusted: self.trusted.clone(),
        }
    }

    /// This node as gossip names it.
    fn me(&self, cluster: &ClusterConfig, cores: u16, native: SocketAddr) -> Me {
        let at = |port| to_address(SocketAddr::new(cluster.ip, port));
        let profile = Profile {
            native: at(native.port()),
            gossip: at(cluster.gossip.port()),
            cores,
            weight: cluster.weight,
            rack: Rack::new(&cluster.rack).expect("the configuration bounds it"),
            protocol: versions(),
            format: versions(),
        };
        Me { node: self.settled.identity.node, profile }
    }

    /// Gossip of a node whose native port is that of `native`.
    pub(crate) fn setup(&self, cluster: &ClusterConfig, cores: u16, native: SocketAddr, warn: Warn) -> GossipSetup {
        GossipSetup {
            listen: cluster.gossip,
            cluster: self.settled.identity.cluster,
            vnodes: self.settled.vnodes,
            key: self.key.clone(),
            me: self.me(cluster, cores, native),
            seeds: self.seeds(cluster, native),
            timing: Timing::default(),
            registry: self.registry.clone(),
            figures: self.figures.clone(),
            warn,
        }
    }
}

impl Membership {
    /// Where gossip begins: at the members that the topology names, and at the addresses that were given where it has no node there.
    fn seeds(&self, cluster: &ClusterConfig, native: SocketAddr) -> Vec<Address> {
        let nodes = self.settled.founding.nodes();
        let is_known = |seed: &HostPort| nodes.iter().any(|node| node.spec.native == seed.to_string());
        let away = cluster.gossip_away(native);
        let given = cluster.seeds.iter().filter(|seed| cluster.gossip.port() != 0 && !is_known(seed));
        let given = given.filter_map(|seed| Some(SocketAddr::new(seed.ip()?, seed.away(away)?.port)));
        let others = nodes.iter().filter(|node| node.spec.id != self.settled.identity.node);
        let is_trusted = |native: &str| self.trusted.as_ref().is_none_or(|all| native.parse().is_ok_and(|at| all.contains(&at)));
        let others = others.filter(|node| is_trusted(&node.spec.native));
        given.chain(others.filter_map(|node| node.spec.gossip.parse().ok())).map(to_address).take(SEEDS_MAX).collect()
    }
}

/// What the data folder says about itself; None: it is empty.
///
/// # Errors
/// It cannot be read, is damaged, or belongs to another node than the one that is asked for.
fn layout_of(config: &Config, cluster: &ClusterConfig) -> Result<Option<Layout>, Failure> {
    let path = config.data.join("LAYOUT");
    let failure = |code, why: String| Failure::new(code, format!("{}: {why}", path.display()));
    let layout = match host::read(&path) {
        Ok(bytes) => parse_layout(&bytes).map_err(|bad| match bad {
            BadLayout::Damaged(_) => failure(exit::DATA_DAMAGED, format!("{bad}; replace this node: ringkv cluster replace ID NEW")),
            BadLayout::TooNew => failure(exit::DATA_DAMAGED, bad.to_string()),
        })?,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failure(exit::FAILED, error.to_string())),
    };
    let node = layout.identity.node;
    match cluster.node_id.filter(|asked| *asked != node) {
        // It may have been given this one when its cluster began: the shards look.
        Some(asked) if words::is_drawn_alone(node) && !words::is_drawn_alone(asked) => {
            Ok(Some(Layout { identity: Identity { node: asked, ..layout.identity }, ..layout }))
        }
        Some(asked) => Err(Failure::new(exit::CONFIG, format!("node-id {asked}: the data folder was made for node {node}, for good"))),
        // What it has acknowledged since, and promised, it knows nothing of (rule M3).
        None if layout.is_copy && !cluster.restored => Err(Failure::new(exit::CONFIG, words::is_copy(node))),
        None => Ok(Some(layout)),
    }
}

/// A member that ran by itself would answer at `quorum` from one replica.
fn refuse_member(config: &Config, backend: Backend) -> Result<(), Failure> {
    let data = config.data.clone();
    if !host::names(&data).is_ok_and(|names| names.iter().any(|name| name == STANDING)) {
        return Ok(());
    }
    let stored = run_briefly(backend, |io| async move { standing::read(&io, &data).await.map(|(_, record)| record) })?;
    if stored.map_err(|error| Failure::from(StartFailure::from(error).about(&config.data)))?.is_some_and(|record| record.knows_others()) {
        let why = "the data folder is that of a member of a cluster: start the node with its --founders or --join";
        return Err(Failure::new(exit::CONFIG, why.to_owned()));
    }
    Ok(())
}

/// Makes an empty data folder, on an executor that lives no longer than this.
fn make_folder(config: &Config, identity: Identity, vnodes: u32, backend: Backend) -> Result<(), Failure> {
    let (data, cores) = (config.data.clone(), config.cores.len() as u16);
    let layout = NodeConfig { cores, vnodes, identity: Some(identity), core_of };
    let made = run_briefly(backend, |io| async move { NodeStore::open(&io, Path::new(&data), layout).await.map(drop) })?;
    made.map_err(|error| Failure::from(StartFailure::from(error).about(&config.data).with_remedy(&config.data, identity.node)))
}

/// Runs a task on an executor that lives no longer than this.
fn run_briefly<T: 'static, F: Future<Output = T> + 'static>(backend: Backend, task: impl FnOnce(Io) -> F) -> Result<T, Failure> {
    let wakers = Wakers::new(1);
    let (driver, _) = Driver::open(backend, 0, &wakers).map_err(|error| Failure::new(exit::FAILED, error.to_string()))?;
    let mut executor = Executor::new(driver, 0, wakers);
    executor.set_spin(Duration::ZERO);
    let io = executor.handle();
    let task = task(io);
    Ok(executor.run(task))
}
