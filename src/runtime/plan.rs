//! What a node is to be, as its shards are told, and why one did not start.

use super::flow::overdraft::Overdraft;
use super::namespaces::Durability;
use super::node_connections::NodeConnections;
use super::sizes::Sizes;
use super::stats::StatsRegistry;
use super::strict::StrictNamespaces;
use super::users::Users;
use ringkv_base::limits::FORGET_PAUSE_MS;
use ringkv_cluster::gossip::wire::Key;
use ringkv_cluster::liveness::registry::MemberRegistry;
use ringkv_cluster::repair::forget::FORGET_LAG_MS;
use ringkv_cluster::standing::SharedStanding;
use ringkv_cluster::topology::Topology;
use ringkv_cluster::topology::takeover::TakenOver;
use ringkv_cluster::topology::words;
use ringkv_engine::folder::recover::TABLES;
use ringkv_engine::{EngineConfig, EngineError};
use ringkv_io::SocketAddr;
use ringkv_io::disk::trouble::at;
use ringkv_io::net::unix::UnixSocket;
use ringkv_peers::announce::Announcements;
use ringkv_peers::bridge::DatabasesBridge;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering};
use std::time::Duration;

/// What a node is to be: shared by its shards.
pub struct Plan {
    pub data: PathBuf,
    pub listen: SocketAddr,
    /// The names and ports that clients are told.
    pub announcements: Announcements,
    pub cores: u16,
    /// Of a data folder that does not exist yet; None: the default, and whatever an existing folder has.
    pub vnodes: Option<u32>,
    pub durability: Durability,
    pub secret: Option<Vec<u8>>,
    /// One core's budget.
    pub memory_bytes: usize,
    /// Sizes of the engine: everything in it that is the same for all cores.
    pub engine: EngineConfig,
    pub registry: Arc<StatsRegistry>,
    /// None: the node is alone.
    pub cluster: Option<ClusterPlan>,
    pub redis: RedisPlan,
    /// The port of the Redis port that was bound; 0: there is none.
    pub redis_port: AtomicU16,
    /// How often a shard publishes its figures.
    pub publish_every: Duration,
    /// The port that was bound; 0 until then.
    pub port: AtomicU16,
    /// Set, and every core woken, to end the node.
    pub stop: AtomicBool,
    /// After `stop`: the cores whose leaders have warmed their successors.
    pub warmed: AtomicUsize,
    /// Cores whose requests are all answered.
    pub drained: AtomicUsize,
    /// Told once, by core 0, when the node serves.
    pub ready: Box<dyn Fn(SocketAddr) + Send + Sync>,
    /// Keys are counted, for the operator and for limits of size. Simulations do without, because their seeds would take longer.
    pub has_census: bool,
    /// The limit of each core's memory account, if `memory_bytes` is not to decide it. Simulations use a small one.
    pub account_bytes: Option<usize>,
    /// See `CommandLimits`.
    pub strict_memory: bool,
}

/// What a node is told of its cluster when it starts.
pub struct ClusterPlan {
    /// Not 0; its low 16 bits are its writer number, so no two nodes of a cluster share them.
    pub node: u64,
    /// The topology that a fresh data folder begins with; `Topology::unknown` where the folder must have one.
    pub founding: Topology,
    /// What a folder that a node alone has made begins with: that node, and nobody else.
    pub alone: Option<Topology>,
    /// It asks to be let in where it is no member.
    pub asks_in: bool,
    pub key: Key,
    /// Drawn by this process: tells it from another that claims the same id.
    pub boot: u64,
    /// Where gossip says who is there; none in a world without gossip.
    pub registry: Option<Arc<MemberRegistry>>,
    /// Where sentences about peers go.
    pub warn: Box<dyn Fn(&str) + Send + Sync>,
    /// Of all cores.
    pub taken: Arc<TakenOver>,
    /// Of all cores. Core 0 reads it from the data folder.
    pub standing: Arc<SharedStanding>,
    /// When the dead are forgotten.
    pub forget: ForgetTimes,
    /// What the cores share about the databases. None: a simulated node has none.
    pub bridge: Option<Arc<DatabasesBridge>>,
    /// In a restored cluster, the addresses that the flags name. No other address of the topology is used: it may be the original's.
    pub trusted: Option<Vec<SocketAddr>>,
    /// For the simulator: messages that come late.
    pub late: Option<Late>,
}

/// When the dead are forgotten: constants, but for the simulator, whose days are short.
#[derive(Clone, Copy, Debug)]
pub struct ForgetTimes {
    /// How far behind its leader's clock a session's f lies.
    pub lag_ms: u64,
    /// Between two sessions of a core.
    pub pause: Duration,
    /// Between a session's comparisons and its floor: as if vnodes were large, where they are not.
    pub dwell: Duration,
}

impl Default for ForgetTimes {
    fn default() -> ForgetTimes {
        ForgetTimes { lag_ms: FORGET_LAG_MS, pause: Duration::from_millis(FORGET_PAUSE_MS), dwell: Duration::ZERO }
    }
}

/// Of messages that bring cells.
#[derive(Clone, Debug)]
pub struct Late {
    /// Of one put in so many every message comes late, each by up to so many milliseconds.
    pub puts_one_in: u64,
    pub puts_ms_max: u64,
    /// One cell in so many comes again, and one of so many messages of comparisons, up to so many milliseconds later.
    pub cells_one_in: u64,
    pub pushes_one_in: u64,
    pub again_ms_max: u64,
    /// From then on every message comes in time, and once.
    pub is_over: Arc<AtomicBool>,
}

/// How the port is to be.
#[derive(Clone, Debug)]
pub struct RedisPlan {
    /// None: there is no port.
    pub listen: Option<SocketAddr>,
    pub password: Option<Vec<u8>>,
    /// What flags and the configuration file say, in the words of CONFIG SET.
    pub settings: Vec<(String, String)>,
    /// Where the port is taken, the node serves without it.
    pub is_optional: bool,
    /// Without a password, clients of other machines are refused.
    pub is_protected: bool,
    /// A bit for each database behind which a namespace stands. All threads of the node share it.
    pub merging: Arc<AtomicU16>,
    pub strict: Arc<StrictNamespaces>,
    /// Of all kinds of namespaces. All threads of the node share it.
    pub sizes: Arc<Sizes>,
    /// Of all ports and threads of the node.
    pub users: Arc<Users>,
    /// These databases are spread over the cores, if they are new.
    pub spread: Vec<u8>,
    pub slots: SlotsPlan,
    pub sentinel: SentinelPlan,
    pub memcached: MemcachedPlan,
    pub unixsocket: Option<UnixSocket>,
    /// The data folder has a `dump.rdb`, which this program does not write.
    pub has_redis_dump: Arc<AtomicBool>,
    /// The highest stamp of the change feed that any thread of the node has given or heard of. 0: the feed has not been on.
    pub feed_clock: Arc<std::sync::atomic::AtomicU64>,
    /// All threads of the node share it.
    pub overdraft: Arc<Overdraft>,
    pub connections: Arc<NodeConnections>,
}

/// How the port for Redis Sentinel clients is to be.
#[derive(Clone, Debug, Default)]
pub struct SentinelPlan {
    /// None: there is no such port.
    pub listen: Option<SocketAddr>,
    /// The name of the master.
    pub name: String,
    /// Clients may ask and subscribe without a login.
    pub is_open: bool,
    /// Its number, once it listens.
    pub bound: Arc<AtomicU16>,
}

impl SentinelPlan {
    /// 0: there is none.
    pub fn port(&self) -> u16 {
        self.bound.load(Ordering::Relaxed)
    }
}

/// How the port for memcached clients is to be.
#[derive(Clone, Debug, Default)]
pub struct MemcachedPlan {
    /// None: there is no such port.
    pub listen: Option<SocketAddr>,
    /// The database that it shows.
    pub database: u8,
    /// Its number, once it listens.
    pub bound: Arc<AtomicU16>,
}

impl MemcachedPlan {
    /// 0: there is none.
    pub fn port(&self) -> u16 {
        self.bound.load(Ordering::Relaxed)
    }
}

/// How the port for Redis Cluster clients is to be.
#[derive(Clone, Debug, Default)]
pub struct SlotsPlan {
    /// None: there is no such port.
    pub listen: Option<SocketAddr>,
    /// The same port once more, for the clients of its replicas.
    pub as_replica: Option<SocketAddr>,
    /// The strict namespace that it shows.
    pub namespace: Option<String>,
    /// The database that it shows instead. With neither, the table of namespaces has the choice: see `PortChoice`.
    pub database: Option<u8>,
    /// Its number, once it listens.
    pub bound: Arc<AtomicU16>,
}

impl SlotsPlan {
    /// 0: there is none.
    pub fn port(&self) -> u16 {
        self.bound.load(Ordering::Relaxed)
    }
}

impl Plan {
    /// Of the one shard that serves a cluster's databases. It listens on no port; `listen` is its node's address.
    pub fn of_replica(data: PathBuf, listen: SocketAddr, memory_bytes: usize, engine: EngineConfig) -> Plan {
        Plan {
            data,
            listen,
            announcements: Announcements::at(listen.ip()),
            cores: 1,
            vnodes: None,
            durability: Durability::Sync,
            secret: None,
            memory_bytes,
            engine,
            registry: Arc::default(),
            cluster: None,
            redis: RedisPlan::off(),
            redis_port: 0.into(),
            publish_every: Duration::from_millis(500),
            port: 0.into(),
            stop: false.into(),
            warmed: 0.into(),
            drained: 0.into(),
            ready: Box::new(|_| ()),
            has_census: false,
            account_bytes: None,
            strict_memory: false,
        }
    }
}

impl RedisPlan {
    /// Whether a namespace stands behind a database.
    #[inline]
    pub fn is_merging(&self, database: u8) -> bool {
        self.merging.load(Ordering::Relaxed).checked_shr(database.into()).is_some_and(|bits| bits & 1 == 1)
    }

    #[inline]
    pub fn has_merging(&self) -> bool {
        self.merging.load(Ordering::Relaxed) != 0
    }

    pub(crate) fn set_merging(&self, databases: impl Iterator<Item = u8>) {
        self.merging.store(databases.fold(0, |bits, number| bits | 1 << number), Ordering::Relaxed);
    }

    pub fn password_hash(&self) -> Option<[u8; 32]> {
        self.password.as_deref().map(|password| blake3::hash(password).into())
    }

    /// There is no port.
    pub fn off() -> RedisPlan {
        RedisPlan {
            spread: Vec::new(),
            listen: None,
            password: None,
            settings: Vec::new(),
            is_optional: false,
            is_protected: false,
            merging: Arc::default(),
            strict: Arc::default(),
            sizes: Arc::default(),
            users: Arc::default(),
            slots: SlotsPlan::default(),
            memcached: MemcachedPlan::default(),
            sentinel: SentinelPlan::default(),
            unixsocket: None,
            has_redis_dump: Arc::default(),
            feed_clock: Arc::default(),
            overdraft: Arc::default(),
            connections: Arc::new(NodeConnections::within(usize::MAX)),
        }
    }
}

/// Why a shard ended before its time.
#[derive(Debug)]
pub enum StartFailure {
    Engine(EngineError),
    /// The address that could not be bound.
    Listen(SocketAddr, std::io::Error),
    /// The Unix socket that could not be bound.
    ListenUnix(PathBuf, std::io::Error),
    /// The disk has no room for moving the data from so many cores to so many; nothing has changed.
    NoRoom {
        before: u16,
        cores: u16,
    },
    /// What is configured is not what the data folder is made for.
    Contradiction(String),
    /// An only founder has an empty folder, and this file is not in it (rule I5).
    NeedsOrder {
        node: u64,
        order: PathBuf,
    },
    /// The folder was set back, and the node is to start again at once in order to heal (rule I4).
    Heals(String),
    /// The same, but something is in the way that may pass.
    HealsLater(String),
    /// Another core failed first.
    Other(String),
    /// The node was told to stop while it started.
    Stopped,
}

impl StartFailure {
    /// In words for the operator.
    pub fn explain(&self) -> String {
        if let StartFailure::Engine(error) = self { error.explain() } else { self.to_string() }
    }

    /// The same; where the disk failed without naming a file, it names the data folder.
    pub fn about(self, data: &Path) -> StartFailure {
        match self {
            StartFailure::Engine(EngineError::Io(error)) => StartFailure::Engine(EngineError::Io(at(data, error))),
            StartFailure::Engine(EngineError::DiskFull) => {
                StartFailure::Engine(EngineError::Io(at(data, std::io::ErrorKind::StorageFull.into())))
            }
            other => other,
        }
    }

    /// For a member of a cluster. Damage that ends the node or a replica names a place in `data`, and the remedy.
    pub fn with_remedy(self, data: &Path, node: u64) -> StartFailure {
        let (file, offset, what) = match self {
            StartFailure::Engine(EngineError::Corrupt { file, offset, what }) => (file, offset, what),
            StartFailure::Engine(EngineError::Lost(range)) => (data.join(TABLES).display().to_string(), 0, format!("{range} are lost")),
            other => return other,
        };
        let file = if Path::new(&file).starts_with(data) { file } else { format!("{}: {file}", data.display()) };
        let what = format!("{what}; stop this node, and say: ringkv cluster replace {node} NEW (in a cluster of two: cluster lost {node})");
        StartFailure::Engine(EngineError::Corrupt { file, offset, what })
    }
}

impl From<EngineError> for StartFailure {
    fn from(error: EngineError) -> StartFailure {
        StartFailure::Engine(error)
    }
}

impl std::fmt::Display for StartFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            StartFailure::Engine(error) => error.fmt(f),
            StartFailure::Listen(address, error) => write!(f, "cannot listen on {address}: {error}"),
            StartFailure::ListenUnix(path, error) => write!(f, "cannot listen on {}: {error}; --unixsocket moves it", path.display()),
            StartFailure::NoRoom { before, cores } => write!(
                f,
                "the disk is full: moving the data from {before} cores to {cores} takes room for what the logs hold; nothing has changed, \
                 so make room, or start with {before} cores as before"
            ),
            StartFailure::Contradiction(why) | StartFailure::Other(why) => f.write_str(why),
            StartFailure::Heals(why) | StartFailure::HealsLater(why) => f.write_str(why),
            StartFailure::NeedsOrder { node, order } => f.write_str(&words::needs_order(*node, &order.to_string_lossy())),
            StartFailure::Stopped => f.write_str("stopped while it started"),
        }
    }
}
