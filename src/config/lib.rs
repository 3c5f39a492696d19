//! The command line and the configuration file. This crate is internal to ringkv and has no stable API.
//!
//! `main` calls [`load`] once. It merges flags over a TOML file over defaults, and returns a [`Command`]: a node's [`Config`], or the
//! arguments of a tool. Otherwise it returns a [`Refusal`]: one sentence that names the setting, and an exit code.
//!
//! The crate does no I/O. The caller passes in a function that reads files and a [`Host`], so every refusal has a test.
//!
//! `tuning.md` has one row for each key; a test holds the table and the keys together.

mod announce;
pub mod cluster;
pub mod command;
mod conflicts;
mod cores;
mod file;
mod guess;
mod import;
mod memcached;
mod own_address;
pub mod parse;
mod redis;
pub mod security;
mod target;

pub use announce::Announce;
pub use cluster::{ClusterConfig, Founder, HostPort};
pub use command::{Client, Command, ImportRun, Input, Inspect, KeyForm, LocalRun, Namespaces, RingRun, Target, Whole, Word};
pub use conflicts::{Conflicts, MergeTest};
pub use cores::spell;
pub use own_address::Network;
use own_address::OwnAddress;
pub use redis::Sentinel;
pub use ringkv_io::driver::Backend;
pub use ringkv_wire::command::{Condition, Durability};
pub use security::{Access, AdminLogin, CertsRun, Security};

use parse::{Size, size};
use ringkv_base::limits::{DATABASES, VNODES_DEFAULT};
use ringkv_io::disk::trouble::explain_at;
use ringkv_io::net::unix::UnixSocket;
use ringkv_io::{IpAddr, SocketAddr};
use serde::Deserialize;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// What the process's exit code says.
pub mod exit {
    /// Ended as asked.
    pub const CLEAN: i32 = 0;
    /// It failed; standard error says how. For `get`, `ttl` and conditional writes also: no such key, condition not met.
    pub const FAILED: i32 = 1;
    /// The configuration or the command line cannot be used.
    pub const CONFIG: i32 = 2;
    /// A port is in use.
    pub const ADDRESS_IN_USE: i32 = 3;
    /// Another process holds the data folder.
    pub const DATA_IN_USE: i32 = 4;
    /// Bytes on disk are not what was written.
    pub const DATA_DAMAGED: i32 = 5;
    /// A shard stopped acknowledging, because a sync failed.
    pub const SHARD_STOPPED: i32 = 6;
    /// A snapshot was taken, but older ones could not be removed. A retry would only add another.
    pub const OLD_SNAPSHOTS_STAY: i32 = 7;
}

/// The native port unless another is named.
pub const PORT_DEFAULT: u16 = 7400;
/// The admin port unless another is named.
const ADMIN_PORT_DEFAULT: u16 = 7480;
/// The Redis port unless another is named.
const REDIS_PORT_DEFAULT: u16 = 7379;
/// Gossip's port unless another is named.
const GOSSIP_PORT_DEFAULT: u16 = 7490;
/// The address unless another is named.
const HOST_DEFAULT: &str = "127.0.0.1";
const SPIN_US_DEFAULT: u64 = 0;
/// Beyond a second nobody would call it spinning.
const SPIN_US_MAX: u64 = 1_000_000;
const DATA_DEFAULT: &str = "./ringkv-data";
/// The share of the host's memory that a node takes unless told otherwise, in percent.
const MEMORY_PERCENT_DEFAULT: u64 = 25;
/// The least memory a core can work with: a memtable that fills while another is flushed, and a cache.
pub const MEMORY_BYTES_MIN_PER_CORE: u64 = 16 << 20;
pub use ringkv_base::limits::VNODES_MAX;

/// Gives the text of a file; the seam's, or a test's.
type Read<'a> = &'a dyn Fn(&Path) -> std::io::Result<String>;

/// Why the process ends before it has begun: text for the operator and the exit code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub text: String,
    /// One of `exit`. `CLEAN` when help or the version was asked for; the text goes to standard output then.
    pub code: i32,
}

impl Refusal {
    /// A refusal of the configuration.
    fn config(text: impl Into<String>) -> Refusal {
        Refusal { text: text.into(), code: exit::CONFIG }
    }

    /// The network lacks something that may still come, as while a machine boots.
    fn not_yet(text: String) -> Refusal {
        Refusal { text, code: exit::FAILED }
    }
}

/// A node's configuration, checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub data: PathBuf,
    /// Where the native port listens. Port 0 picks a free one.
    pub native: SocketAddr,
    /// Where the admin port listens. Port 0 picks a free one.
    pub admin: SocketAddr,
    /// The CPUs of the data cores, in order, no CPU twice. Its length is the number of shards.
    pub cores: Vec<usize>,
    /// Each core stays on its CPU. Where there are fewer cores than CPUs because a quota or little memory allows no more, the scheduler
    /// places them: other containers would take the same first CPUs.
    pub is_pinned: bool,
    /// Where the cores run and why so many, as people read it.
    pub cores_said: String,
    /// For the operator, if the node's own name leads to loopback.
    pub address_note: Option<String>,
    /// The memory budget of the whole node.
    pub memory_bytes: u64,
    /// The part of it that is set aside for a cluster's databases.
    pub redis_memory_bytes: Option<u64>,
    /// Whether the tables of the databases are compressed.
    pub compresses_databases: bool,
    /// Where Redis clients connect; `None`: nowhere.
    pub redis: Option<SocketAddr>,
    /// Nobody has named that port: where it is taken, the node serves without it.
    pub is_redis_optional: bool,
    /// Where clients of Redis Cluster connect, and the strict namespace that they see; `None`: nowhere, and the oldest.
    pub redis_cluster: Option<SocketAddr>,
    pub redis_replica: Option<SocketAddr>,
    pub redis_cluster_namespace: Option<String>,
    /// The database that they see instead.
    pub redis_cluster_database: Option<u8>,
    /// Where memcached clients connect, and the database that they see; `None`: nowhere.
    pub memcached: Option<SocketAddr>,
    pub memcached_database: u8,
    /// The databases that are spread over the cores if they are new.
    pub spread: Vec<u8>,
    /// Where clients of Redis Sentinel connect, and what they find.
    pub sentinel: Sentinel,
    /// Where Redis clients of this machine connect without TCP.
    pub unixsocket: Option<UnixSocket>,
    /// What clients are told about this node.
    pub announce: Announce,
    /// Holds the password of the Redis port.
    pub redis_password_file: Option<PathBuf>,
    /// What is said of its settings, in the words of CONFIG SET. `timeout` is that of native clients, too.
    pub redis_settings: Vec<(String, String)>,
    /// Of the default namespace when it is created.
    pub durability: Durability,
    /// Holds the credential that every hello must carry.
    pub secret_file: Option<PathBuf>,
    pub insecure: bool,
    pub security: Security,
    /// Refuse to start where something would only run slower than it could.
    pub strict_start: bool,
    /// Refuse a command that cannot run within the memory bound.
    pub strict_memory: bool,
    /// Say only what is wrong, no hints.
    pub quiet: bool,
    /// How long an idle data core looks for work before it sleeps.
    pub spin: Duration,
    /// What carries the I/O; `None`: what the host has.
    pub io: Option<Backend>,
    /// Equal arcs of the ring, if said. Fixed when the data folder is made; another number later is a contradiction.
    pub vnodes: Option<u32>,
    /// `None`: a node by itself.
    pub cluster: Option<ClusterConfig>,
}

impl Config {
    /// The vnodes of a data folder that is made now.
    pub fn vnodes_at_creation(&self) -> u32 {
        self.vnodes.unwrap_or(VNODES_DEFAULT)
    }
}

// The headings of `--help`.
const NODE: &str = "The node";
const NETWORK: &str = "Network";
const REDIS: &str = "Redis clients";
const DISCOVERY: &str = "Clients of Sentinel and of Redis Cluster";
const MEMCACHED: &str = "memcached clients";
const SECURITY: &str = "Security";
const CLUSTER: &str = "Cluster";

/// The keys of the configuration file, and with dashes before them the flags. The file's spelling is the flag's.
#[derive(clap::Args, Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
struct Settings {
    /// Folder of the node's data [default: ./ringkv-data]
    #[arg(long, value_name = "DIR", help_heading = NODE)]
    pub data: Option<PathBuf>,
    /// Memory budget of the node, as in 256MiB, 2G or 25% [default: 25%]
    #[arg(long, value_name = "SIZE", help_heading = NODE)]
    pub memory: Option<String>,
    /// CPUs of the data cores, one shard each, as in 0 or 0,2-5; more cores than CPUs run unpinned [default: all allowed CPUs]
    #[arg(long, value_name = "LIST", help_heading = NODE)]
    pub cores: Option<String>,
    /// When a write of the default namespace is acknowledged: sync (on disk) or interval (on disk within 100 ms) [default: sync]
    #[arg(long, value_name = "WHEN", help_heading = NODE)]
    pub durability: Option<String>,
    /// Microseconds that an idle data core looks for work before it sleeps [default: 0]
    #[arg(long, value_name = "N", help_heading = NODE)]
    pub spin_us: Option<u64>,
    /// I/O driver: uring, epoll, or auto, which prefers uring [default: auto]
    #[arg(long, value_name = "WHAT", help_heading = NODE)]
    pub io: Option<String>,
    /// Refuse to start where the host would make the node slower than it could be
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = NODE)]
    pub strict_start: Option<bool>,
    /// Refuse a command or transaction that is too large to run within --memory
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = NODE)]
    pub strict_memory: Option<bool>,
    /// Print only the ready line, changes and problems
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = NODE)]
    pub quiet: Option<bool>,
    /// Address or host name to listen on [default: 127.0.0.1]
    #[arg(long, value_name = "ADDR", help_heading = NETWORK)]
    pub host: Option<String>,
    /// Name and ports that clients are told, as in db1.example.net,redis=16379 [default: the name in --founders or --host]
    #[arg(long, value_name = "HOST", help_heading = NETWORK)]
    pub announce: Option<String>,
    /// Native port; 0 picks a free one [default: 7400]
    #[arg(long, value_name = "N", help_heading = NETWORK)]
    pub port: Option<u16>,
    /// Port of metrics, health and the admin page; 0 picks a free one [default: 7480]
    #[arg(long, value_name = "N", help_heading = NETWORK)]
    pub admin_port: Option<u16>,
    /// Seconds after which a client's connection without a request is closed; 0: never [default: 0]
    #[arg(long, value_name = "N", help_heading = NETWORK)]
    pub idle_seconds: Option<u32>,
    /// Port for Redis clients; 0 picks a free one, off leaves it out [default: 7379]
    #[arg(long, value_name = "N", help_heading = REDIS)]
    pub redis_port: Option<parse::Port>,
    /// Unix socket for Redis clients, beside the Redis port
    #[arg(long, value_name = "PATH", help_heading = REDIS)]
    pub unixsocket: Option<PathBuf>,
    /// Permissions of that socket in octal, as in 770 [default: by the umask]
    #[arg(long, value_name = "MODE", help_heading = REDIS)]
    pub unixsocketperm: Option<String>,
    /// File with the password of the Redis port [default: that of --secret-file]
    #[arg(long, value_name = "FILE", help_heading = REDIS)]
    pub redis_password_file: Option<PathBuf>,
    /// When a write of the Redis port is acknowledged: sync (on disk) or interval (on disk within 100 ms) [default: sync]
    #[arg(long, value_name = "WHEN", help_heading = REDIS)]
    pub redis_durability: Option<String>,
    /// Compression of the databases on disk: lz4 or none [default: lz4]
    #[arg(long, value_name = "HOW", help_heading = REDIS)]
    pub redis_compression: Option<String>,
    /// In a cluster: the most memory that the databases get, as in 6GiB or 75% [default: no cap]
    #[arg(long, value_name = "SIZE", help_heading = REDIS)]
    pub redis_memory: Option<String>,
    /// Limit on the data of each database, as in 10GiB [default: no limit]
    #[arg(long, value_name = "SIZE", help_heading = REDIS)]
    pub redis_maxmemory: Option<String>,
    /// Eviction policy: noeviction, allkeys-lru, allkeys-lfu, allkeys-random, volatile-lru, volatile-lfu, volatile-random or
    /// volatile-ttl [default: noeviction]
    #[arg(long, value_name = "NAME", help_heading = REDIS)]
    pub redis_maxmemory_policy: Option<String>,
    /// Events of keys that Redis clients are told of, as in Ex: the letters of Redis's notify-keyspace-events
    #[arg(long, value_name = "LETTERS", help_heading = REDIS)]
    pub redis_notify_keyspace_events: Option<String>,
    /// Databases of a new data folder that use all cores and nodes, as in 0 or 0,15; `ringkv database` changes those in use
    #[arg(long, value_name = "LIST", help_heading = REDIS)]
    pub spread: Option<String>,
    /// Port for clients of Redis Sentinel; 0 picks a free one [default: no port]
    #[arg(long, value_name = "N", help_heading = DISCOVERY)]
    pub sentinel_port: Option<u16>,
    /// The name by which these clients ask for the master [default: mymaster]
    #[arg(long, value_name = "NAME", help_heading = DISCOVERY)]
    pub sentinel_name: Option<String>,
    /// The Sentinel port tells addresses without a login, as a Sentinel without a password does
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = DISCOVERY)]
    pub sentinel_open: Option<bool>,
    /// Port that shows a spread database or a strict namespace to clients of Redis Cluster; 0 picks a free one [default: no port]
    #[arg(long, value_name = "N", help_heading = DISCOVERY)]
    pub redis_cluster_port: Option<u16>,
    /// A second such port, for reads from this node's replicas [default: no port]
    #[arg(long, value_name = "N", help_heading = DISCOVERY)]
    pub redis_replica_port: Option<u16>,
    /// The strict namespace that these ports show [default: the first client fixes the choice]
    #[arg(long, value_name = "NAME", help_heading = DISCOVERY)]
    pub redis_cluster_namespace: Option<String>,
    /// The database that they show instead [default: the first client fixes the choice]
    #[arg(long, value_name = "N", help_heading = DISCOVERY)]
    pub redis_cluster_database: Option<u8>,
    /// Port for memcached clients, usually 11211; 0 picks a free one [default: no port]
    #[arg(long, value_name = "N", help_heading = MEMCACHED)]
    pub memcached_port: Option<u16>,
    /// The database of Redis clients that this port shows [default: 15]
    #[arg(long, value_name = "N", help_heading = MEMCACHED)]
    pub memcached_database: Option<u8>,
    /// File with the credential that every client must present
    #[arg(long, value_name = "FILE", help_heading = SECURITY)]
    pub secret_file: Option<PathBuf>,
    /// Listen beyond loopback without a credential
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = SECURITY)]
    pub insecure: Option<bool>,
    /// Folder with tls.crt, tls.key and ca.crt, as `ringkv certs` makes it; switches TLS on for all ports
    #[arg(long, value_name = "D", help_heading = SECURITY)]
    pub tls_dir: Option<PathBuf>,
    /// This node's certificate, and those between it and its CA; read again when it changes
    #[arg(long, value_name = "FILE", help_heading = SECURITY)]
    pub tls_cert: Option<PathBuf>,
    /// The key of that certificate
    #[arg(long, value_name = "FILE", help_heading = SECURITY)]
    pub tls_key: Option<PathBuf>,
    /// The CA of the cluster's certificates
    #[arg(long, value_name = "FILE", help_heading = SECURITY)]
    pub tls_ca: Option<PathBuf>,
    /// With TLS: where connections without it are allowed [default: local]
    #[arg(long, value_name = "WHERE", help_heading = SECURITY)]
    pub tls_plain: Option<security::TlsPlain>,
    /// Users as Redis keeps them; loaded at a start if it has changed, and by ACL LOAD
    #[arg(long, value_name = "FILE", help_heading = SECURITY)]
    pub aclfile: Option<PathBuf>,
    /// When the admin port asks for a login. auto: other machines, once the node has TLS or users [default: auto]
    #[arg(long, value_name = "WHEN", help_heading = SECURITY)]
    pub admin_login: Option<AdminLogin>,
    /// All nodes that a cluster begins with, this one among them, as in 1=10.0.0.1:7400,2=db2:7400; the same list for each. Once the
    /// cluster exists, only addresses at which it is looked for
    #[arg(long, value_name = "LIST", help_heading = CLUSTER)]
    pub founders: Option<String>,
    /// Join the running cluster of which these are some nodes, by the addresses that clients use, as in 10.0.0.1:7400,db2:7400
    #[arg(long, value_name = "LIST", help_heading = CLUSTER)]
    pub join: Option<String>,
    /// This node's id in its cluster, not 0; only when the data folder is made [default: a random id]
    #[arg(long, value_name = "N", help_heading = CLUSTER)]
    pub node_id: Option<u64>,
    /// File with the key that all nodes of the cluster share
    #[arg(long, value_name = "FILE", help_heading = CLUSTER)]
    pub cluster_key: Option<PathBuf>,
    /// Port of gossip, UDP and TCP; 0 picks a free one [default: 7490]
    #[arg(long, value_name = "N", help_heading = CLUSTER)]
    pub gossip_port: Option<u16>,
    /// As a new node of a running cluster: hold no data until an operator says `ringkv cluster join` or `ringkv cluster replace`
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = CLUSTER)]
    pub standby: Option<bool>,
    /// This node's failure domain; replicas go to different racks first
    #[arg(long, value_name = "NAME", help_heading = CLUSTER)]
    pub rack: Option<String>,
    /// This node's relative capacity [default: its number of cores]
    #[arg(long, value_name = "N", help_heading = CLUSTER)]
    pub weight: Option<u32>,
    /// Equal arcs of the ring, a power of two; only when the data folder is made [default: 4096]
    #[arg(long, value_name = "N", help_heading = CLUSTER)]
    pub vnodes: Option<u32>,
    /// All nodes start on copies of their data folders, as a new cluster that never talks to the original
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = CLUSTER)]
    pub restored: Option<bool>,
}

impl Settings {
    /// Reads a configuration file's text. `file` is its name, for the refusal.
    fn from_toml(text: &str, file: &Path) -> Result<Settings, Refusal> {
        let text = &text.replace("\r\n", "\n").replace('\r', "\n");
        let refused = |number: usize, what: &str| {
            let line = text.lines().nth(number).unwrap_or("").trim_start_matches('\u{feff}').trim();
            Refusal::config(format!("{} line {}: `{line}`: {what}", file.display(), number + 1))
        };
        let plain = file::plain(text, &command::settings()).map_err(|(number, why)| refused(number, &why))?;
        toml::from_str(&plain).map_err(|error| {
            let before = error.span().map_or("", |span| &plain[..span.start.min(plain.len())]);
            refused(before.matches('\n').count(), &error.message().trim().replace('\n', " "))
        })
    }

    /// These settings, and where they say nothing, `under`'s.
    fn over(self, under: Settings) -> Settings {
        Settings {
            data: self.data.or(under.data),
            host: self.host.or(under.host),
            port: self.port.or(under.port),
            admin_port: self.admin_port.or(under.admin_port),
            redis_port: self.redis_port.or(under.redis_port),
            redis_cluster_port: self.redis_cluster_port.or(under.redis_cluster_port),
            redis_cluster_namespace: self.redis_cluster_namespace.or(under.redis_cluster_namespace),
            redis_cluster_database: self.redis_cluster_database.or(under.redis_cluster_database),
            redis_replica_port: self.redis_replica_port.or(under.redis_replica_port),
            memcached_port: self.memcached_port.or(under.memcached_port),
            spread: self.spread.or(under.spread),
            memcached_database: self.memcached_database.or(under.memcached_database),
            sentinel_port: self.sentinel_port.or(under.sentinel_port),
            sentinel_name: self.sentinel_name.or(under.sentinel_name),
            sentinel_open: self.sentinel_open.or(under.sentinel_open),
            unixsocket: self.unixsocket.or(under.unixsocket),
            unixsocketperm: self.unixsocketperm.or(under.unixsocketperm),
            announce: self.announce.or(under.announce),
            redis_password_file: self.redis_password_file.or(under.redis_password_file),
            redis_durability: self.redis_durability.or(under.redis_durability),
            redis_memory: self.redis_memory.or(under.redis_memory),
            redis_compression: self.redis_compression.or(under.redis_compression),
            redis_maxmemory: self.redis_maxmemory.or(under.redis_maxmemory),
            redis_maxmemory_policy: self.redis_maxmemory_policy.or(under.redis_maxmemory_policy),
            redis_notify_keyspace_events: self.redis_notify_keyspace_events.or(under.redis_notify_keyspace_events),
            cores: self.cores.or(under.cores),
            memory: self.memory.or(under.memory),
            durability: self.durability.or(under.durability),
            secret_file: self.secret_file.or(under.secret_file),
            insecure: self.insecure.or(under.insecure),
            tls_dir: self.tls_dir.or(under.tls_dir),
            tls_cert: self.tls_cert.or(under.tls_cert),
            tls_key: self.tls_key.or(under.tls_key),
            tls_ca: self.tls_ca.or(under.tls_ca),
            aclfile: self.aclfile.or(under.aclfile),
            tls_plain: self.tls_plain.or(under.tls_plain),
            admin_login: self.admin_login.or(under.admin_login),
            strict_start: self.strict_start.or(under.strict_start),
            strict_memory: self.strict_memory.or(under.strict_memory),
            quiet: self.quiet.or(under.quiet),
            spin_us: self.spin_us.or(under.spin_us),
            idle_seconds: self.idle_seconds.or(under.idle_seconds),
            io: self.io.or(under.io),
            vnodes: self.vnodes.or(under.vnodes),
            node_id: self.node_id.or(under.node_id),
            founders: self.founders.or(under.founders),
            join: self.join.or(under.join),
            standby: self.standby.or(under.standby),
            restored: self.restored.or(under.restored),
            rack: self.rack.or(under.rack),
            weight: self.weight.or(under.weight),
            gossip_port: self.gossip_port.or(under.gossip_port),
            cluster_key: self.cluster_key.or(under.cluster_key),
        }
    }

    /// Where these two ports listen.
    fn native_and_admin(&self, ip: IpAddr) -> Result<(SocketAddr, SocketAddr), Refusal> {
        let native = SocketAddr::new(ip, self.port.unwrap_or(PORT_DEFAULT));
        let admin = SocketAddr::new(ip, self.admin_port.unwrap_or(ADMIN_PORT_DEFAULT));
        if native.port() == admin.port() && native.port() != 0 {
            return Err(Refusal::config(format!("port and admin-port are both {}; give them different ones", native.port())));
        }
        Ok((native, admin))
    }

    /// The configuration these settings and defaults give on `host`.
    fn resolve(mut self, host: &Host) -> Result<Config, Refusal> {
        self.resolve_paths()?;
        let named = self.host.as_deref().unwrap_or(HOST_DEFAULT);
        let mut own_address = OwnAddress::new(host.network, cluster::listed(&self));
        let ip = address(named, &mut own_address)?;
        let (native, admin) = self.native_and_admin(ip)?;
        let redis = self.redis(native, admin)?;
        let redis_cluster = self.redis_cluster(native, admin, redis)?;
        let taken = [("port", Some(native)), ("admin-port", Some(admin)), ("redis-port", redis), ("redis-cluster-port", redis_cluster)];
        let redis_replica = self.redis_replica(redis_cluster, &taken)?;
        let taken = [&taken[..], &[("redis-replica-port", redis_replica)]].concat();
        let sentinel = redis::sentinel(&self, native.ip(), redis.is_some(), &taken)?;
        let (memcached, memcached_database) =
            memcached::resolve(&self, native, &[&taken[..], &[("sentinel-port", sentinel.listen)]].concat())?;
        let (insecure, security) = (self.insecure.unwrap_or(false), Security::of(&self)?);
        if insecure && self.secret_file.is_some() {
            return Err(Refusal::config("insecure and secret-file contradict each other; leave one out"));
        }
        if !native.ip().is_loopback() && self.secret_file.is_none() && !insecure {
            return Err(Refusal::config(format!(
                "host {named} is reachable from other machines, so secret-file must name a credential (or say insecure)"
            )));
        }
        let cores::Cores { cpus: cores, is_pinned, said: cores_said } = cores::choose(self.cores.as_deref(), host)?;
        let (announce, unixsocket) = (Announce::of(&self)?, redis::unixsocket(&self)?);
        let cluster = cluster::resolve(&self, (native, admin), &announce, cores.len(), &mut own_address)?;
        let announce = announce.or_own_host(named, native, cluster.as_ref());
        let redis_settings = redis::settings(&self)?;
        let memory_bytes = check_memory(self.memory.as_deref(), host.memory_bytes, cores.len() as u64)?;
        let redis_memory_bytes = redis::memory(&self, memory_bytes, cores.len() as u64)?.filter(|_| cluster.is_some());
        let durability = self.durability.as_deref().map_or(Ok(Durability::Sync), parse::durability);
        Ok(Config {
            spread: redis::spread(self.spread.as_deref())?,
            data: self.data.unwrap_or_else(|| PathBuf::from(DATA_DEFAULT)),
            native,
            admin,
            cores,
            is_pinned,
            cores_said,
            address_note: own_address.note,
            memory_bytes,
            redis_memory_bytes,
            compresses_databases: redis::compresses(self.redis_compression.as_deref())?,
            durability: durability.map_err(|why| Refusal::config(format!("durability: {why}")))?,
            redis,
            is_redis_optional: self.redis_port.is_none() && sentinel.listen.is_none(),
            sentinel,
            unixsocket,
            announce,
            redis_cluster,
            redis_replica,
            memcached,
            memcached_database,
            redis_cluster_namespace: self.redis_cluster_namespace,
            redis_cluster_database: self.redis_cluster_database,
            redis_password_file: self.redis_password_file.or_else(|| self.secret_file.clone()),
            redis_settings,
            secret_file: self.secret_file,
            insecure,
            security,
            strict_start: self.strict_start.unwrap_or(false),
            strict_memory: self.strict_memory.unwrap_or(false),
            quiet: self.quiet.unwrap_or(false),
            spin: check_micros("spin-us", self.spin_us.unwrap_or(SPIN_US_DEFAULT), SPIN_US_MAX)?,
            io: self.io.as_deref().map_or(Ok(None), parse::backend).map_err(|why| Refusal::config(format!("io: {why}")))?,
            vnodes: self.vnodes.map(check_vnodes).transpose()?,
            cluster,
        })
    }
}

impl Settings {
    fn resolve_paths(&mut self) -> Result<(), Refusal> {
        for (key, path) in [
            ("data", &mut self.data),
            ("secret-file", &mut self.secret_file),
            ("tls-dir", &mut self.tls_dir),
            ("tls-cert", &mut self.tls_cert),
            ("tls-key", &mut self.tls_key),
            ("tls-ca", &mut self.tls_ca),
            ("aclfile", &mut self.aclfile),
            ("redis-password-file", &mut self.redis_password_file),
            ("cluster-key", &mut self.cluster_key),
            ("unixsocket", &mut self.unixsocket),
        ] {
            if path.as_ref().is_some_and(|path| path.as_os_str().is_empty()) {
                return Err(Refusal::config(format!("{key} is empty; name a path, or leave it out")));
            }
            *path = path.take().map(parse::path).transpose().map_err(|why| Refusal::config(format!("{key}: {why}")))?;
        }
        Ok(())
    }

    /// Where Redis clients connect. The usual port gives way to another port of this node that has its number.
    fn redis(&self, native: SocketAddr, admin: SocketAddr) -> Result<Option<SocketAddr>, Refusal> {
        let port = match self.redis_port {
            Some(parse::Port::Off) => return Ok(None),
            Some(parse::Port::Number(port)) => port,
            None => REDIS_PORT_DEFAULT,
        };
        let same = [("port", native.port()), ("admin-port", admin.port())].into_iter().find(|(_, other)| *other == port && port != 0);
        match same {
            Some((name, _)) if self.redis_port.is_some() => {
                Err(Refusal::config(format!("{name} and redis-port are both {port}; give them different ones")))
            }
            Some(_) => Ok(None),
            None => Ok(Some(SocketAddr::new(native.ip(), port))),
        }
    }

    fn redis_replica(&self, redis_cluster: Option<SocketAddr>, taken: Ports<'_>) -> Result<Option<SocketAddr>, Refusal> {
        let Some(port) = self.redis_replica_port else { return Ok(None) };
        let beside = redis_cluster.ok_or_else(|| Refusal::config("redis-replica-port needs a redis-cluster-port"))?;
        check_port("redis-replica-port", port, taken).map(|()| Some(SocketAddr::new(beside.ip(), port)))
    }

    /// Where clients of Redis Cluster connect.
    fn redis_cluster(&self, native: SocketAddr, admin: SocketAddr, redis: Option<SocketAddr>) -> Result<Option<SocketAddr>, Refusal> {
        let others = [("port", Some(native)), ("admin-port", Some(admin)), ("redis-port", redis)];
        let Some(port) = self.redis_cluster_port else {
            return match (&self.redis_cluster_namespace, self.redis_cluster_database) {
                (Some(_), _) => Err(Refusal::config("redis-cluster-namespace needs a redis-cluster-port")),
                (_, Some(_)) => Err(Refusal::config("redis-cluster-database needs a redis-cluster-port")),
                _ => Ok(None),
            };
        };
        if self.redis_cluster_database.is_some() && self.redis_cluster_namespace.is_some() {
            return Err(Refusal::config("give either redis-cluster-database or redis-cluster-namespace"));
        }
        if self.redis_cluster_database.is_some_and(|number| number >= DATABASES) {
            return Err(Refusal::config(format!("redis-cluster-database is a number from 0 to {}", DATABASES - 1)));
        }
        check_port("redis-cluster-port", port, &others)?;
        Ok(Some(SocketAddr::new(native.ip(), port)))
    }
}

/// The ports of a node, each with the name of its setting.
type Ports<'a> = &'a [(&'a str, Option<SocketAddr>)];

/// Refuses a port that is one of `others`.
fn check_port(setting: &str, port: u16, others: Ports<'_>) -> Result<(), Refusal> {
    match others.iter().find(|(_, other)| port != 0 && other.is_some_and(|other| other.port() == port)) {
        Some((name, _)) => Err(Refusal::config(format!("{name} and {setting} are both {port}; give them different ones"))),
        None => Ok(()),
    }
}

fn check_micros(key: &str, us: u64, us_max: u64) -> Result<Duration, Refusal> {
    if us > us_max { Err(Refusal::config(format!("{key} must be at most {us_max}"))) } else { Ok(Duration::from_micros(us)) }
}

fn address(host: &str, own_address: &mut OwnAddress) -> Result<IpAddr, Refusal> {
    let numeric = if host == "localhost" { HOST_DEFAULT } else { host };
    match numeric.trim_start_matches('[').trim_end_matches(']').parse() {
        Ok(ip) => Ok(ip),
        Err(_) if parse::is_name(host) => own_address.find("host", host, false),
        Err(_) => Err(Refusal::config(format!("host `{host}` is neither an IP address nor a name"))),
    }
}

fn check_memory(given: Option<&str>, host_bytes: u64, cores: u64) -> Result<u64, Refusal> {
    let least = MEMORY_BYTES_MIN_PER_CORE * cores;
    let bytes = match given {
        None if least > host_bytes => {
            let (least, has) = (least >> 20, host_bytes >> 20);
            return Err(Refusal::config(format!("memory: {cores} cores need {least} MiB, and this host, or its control group, has {has}")));
        }
        None => (host_bytes / 100 * MEMORY_PERCENT_DEFAULT).max(least),
        Some(text) => match size(text).map_err(|why| Refusal::config(format!("memory: {why}")))? {
            Size::Bytes(bytes) => bytes,
            Size::Percent(percent) => host_bytes / 100 * percent,
        },
    };
    if bytes > host_bytes {
        return Err(Refusal::config(format!(
            "memory {} is more than the {host_bytes} bytes that this host, or its control group, has",
            given.unwrap_or("")
        )));
    }
    if bytes < least {
        return Err(Refusal::config(format!(
            "memory {} is too little for {cores} cores: at least {} MiB",
            given.unwrap_or(""),
            least >> 20
        )));
    }
    Ok(bytes)
}

fn check_vnodes(vnodes: u32) -> Result<u32, Refusal> {
    if vnodes.is_power_of_two() && vnodes <= VNODES_MAX {
        return Ok(vnodes);
    }
    Err(Refusal::config(format!("vnodes must be a power of two up to {VNODES_MAX}, and {vnodes} is not")))
}

/// A word as a shell takes it.
pub fn in_shell(text: &str) -> String {
    let is_plain = !text.is_empty() && text.chars().all(|c| c.is_alphanumeric() || "/._-+,:@%=".contains(c));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Where a name leads now; None: nobody knows it.
type Lookup = fn(&str) -> Option<IpAddr>;

/// What the host says about itself (the seam's `host` asks it).
#[derive(Clone, Debug)]
pub struct Host {
    pub network: Network,
    /// The CPUs this process may run on, ascending; never empty.
    pub cpus: Vec<usize>,
    /// CPU time that the control groups around this process allow, in thousandths of a CPU; `None`: all of its CPUs'.
    pub cpu_quota_millis: Option<u64>,
    /// Installed memory, or the least limit of the control groups around this process.
    pub memory_bytes: u64,
}

/// From the arguments (the program's name first) to what is to be done.
///
/// `host` is only asked when a node is to serve. Errors: `Refusal`; also for `--help` and `--version`, with `exit::CLEAN`.
pub fn load(args: impl IntoIterator<Item = std::ffi::OsString>, read: Read, host: impl FnOnce() -> Host) -> Result<Command, Refusal> {
    let (file, settings) = match command::parse(args)? {
        command::Parsed::Done(command) => return Ok(command),
        command::Parsed::Serve { file, settings } => (file, settings),
    };
    let under = match &file {
        Some(path) => {
            let path = parse::path(path).map_err(|why| Refusal::config(format!("config: {why}")))?;
            let text = read(&path).map_err(|error| Refusal::config(format!("config cannot be read: {}", explain_at(&path, error))))?;
            Settings::from_toml(&text, &path)?
        }
        None => Settings::default(),
    };
    let (settings, host) = (settings.over(under), host());
    loop {
        match settings.clone().resolve(&host) {
            Err(Refusal { text, code: exit::FAILED }) => (host.network.wait)(&text).map_err(|code| Refusal { text, code })?,
            resolved => return Ok(Command::Serve(Box::new(resolved?))),
        }
    }
}

#[cfg(test)]
mod tests;
