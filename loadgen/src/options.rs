//! The command line, and how its numbers, sizes, times, mixes and lists are read.

use crate::data_type::DataType;
use crate::draw::Shape;
use crate::keys::KeyNames;
use crate::plan::{KINDS, Mix, OpKind};
use crate::protocol::{Protocol, Target};
use crate::share::Share;
use crate::sizes::Sizes;
use clap::builder::PossibleValue;
use clap::{Args, Parser, Subcommand};
use ringkv::base::record::NAMESPACE_DEFAULT;
use ringkv::wire::command::LevelsAsked;
use std::path::PathBuf;
use std::time::Duration;

/// Of a client with several addresses that does not follow a ring, in milliseconds.
const PATIENCE_MS: u64 = 500;
const ELEMENTS_DEFAULT: u64 = 10;
const COUNT_MAX: u64 = 1_000_000_000_000_000;
const AVAILABLE_WITHIN_MS: u64 = 1000;

/// The name of each preset, and its `--mix`, `--dist` and `--value`. A record of YCSB has ten fields of 100 bytes.
const PRESETS: [(&str, [&str; 3]); 6] = [
    ("owner", ["get=10,put=1", "uniform", "1024"]),
    ("ycsb-a", ["get=50,put=50", "zipf:0.99", "1000"]),
    ("ycsb-b", ["get=95,put=5", "zipf:0.99", "1000"]),
    ("ycsb-c", ["get=100", "zipf:0.99", "1000"]),
    ("ycsb-d", ["get=95,put=5", "latest", "1000"]),
    ("ycsb-f", ["get=50,rmw=50", "zipf:0.99", "1000"]),
];

fn preset_defaults(column: usize) -> [(&'static str, &'static str, &'static str); PRESETS.len()] {
    PRESETS.map(|(name, values)| ("preset", name, values[column]))
}

fn preset_names() -> [PossibleValue; PRESETS.len()] {
    PRESETS.map(|(name, [mix, dist, value])| PossibleValue::new(name).help(format!("--mix {mix} --dist {dist} --value {value}")))
}

/// Puts ringkv, Redis or memcached under load, prints the latencies, and judges them by bounds.
///
/// Open loop (--rate): arrivals are independent and exponential, and latency counts from the planned time, so a slow server cannot hide
/// its stalls. Closed loop (--closed, the default): --pipeline requests are kept in flight a connection. Search (--find-p99-us): open
/// loops at rising rates for --seconds each, then between the highest that holds the bound and the lowest that does not, then confirmed.
///
/// Targets: ringkv://HOST:PORT or native://HOST:PORT, redis://HOST:PORT (GET, SET, DEL), redis-wait://HOST:PORT (and WAIT 1 behind each
/// write), memcached://HOST:PORT (get, set, delete), memcached-meta://HOST:PORT (mg, ms, md). To the latter two --ttl counts in whole
/// seconds.
///
/// A cluster: ringkv://HOST:PORT,HOST:PORT,… One address leads to all nodes. Native requests are routed, retried and given up as by the
/// Rust client, so errors and latencies are those that a program sees. The JSON's `availability` has for each 100 ms what was answered,
/// errors by kind, and the longest wait. With redis:// one address leads to a whole Redis Cluster, and MOVED and ASK are followed.
///
/// Several generators: give all the same flags and the same --start-at, and each its own --share and --json. Then `merge` makes one report
/// of their files.
///
/// Sizes (--value, --key-size): 100; a range 100..1k, each alike; lognormal:MEDIAN,SIGMA, within four sigmas, or with bounds
/// lognormal:MEDIAN,SIGMA,MIN..MAX; a list with weights 64=80,1k=15,16k=5. Suffixes k and M are powers of 1024.
///
/// Keys (--dist): uniform; zipf:S, rank k gets a weight of k^-S; latest or latest:S, puts go round all keys, and gets and deletes ask by
/// Zipf for what was put last; hotspot:SHARE,OPS, a SHARE of the keys gets OPS of the requests (hotspot:0.1,0.9).
///
/// Check mode (--check): every value proves its key and its write; `lost` counts acknowledged writes that are absent or older, `wrong`
/// all else that was never written; what a cache evicts is lost. Crash runs: `--check --journal FILE` keeps what was issued and
/// acknowledged (and goes on from FILE if it is there already); when the server dies the run ends with code 3 and the journal written.
/// After a restart `--verify-journal FILE` reads every key back. Or `--check --reconnect`: stay through the restart and read everything
/// back at the end.
///
/// Exit codes: 0 passed, or no bound was given; 1 wrong or lost answers; 2 bad command line or file; 3 the run ended early, because the
/// server went away or a signal came; 4 the server could not be reached; 5 failed: a bound was missed, most requests of a kind failed, a
/// fill left keys out, or a search found no rate; 6 not shown: the generator was the limit, the run was too small or incomplete, keys were
/// absent, or the nodes' figures do not bear it out.
#[derive(Clone, Debug, Parser)]
#[command(name = "loadgen", version, about, long_about, max_term_width = 100, args_conflicts_with_subcommands = true)]
pub struct Options {
    #[command(subcommand)]
    pub tool: Option<Tool>,
    /// Where the server listens, and what it speaks
    #[arg(long, value_name = "SCHEME://HOST:PORT,…", default_value = "native://127.0.0.1:7400", value_parser = parse_target)]
    pub target: Target,
    /// How many replicas must answer: one, quorum, all, each_quorum or a number; or two of these for reads and writes, as in one,all
    #[arg(long, value_name = "R[,W]")]
    pub level: Option<LevelsAsked>,
    /// Give a silent node up after this time (in a cluster 30ms after a ping; with --any and several addresses 500ms)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration_ms)]
    pub patience: Option<u64>,
    /// Open loop: requests a second over all connections (suffixes k, M); with --find-p99-us the rate to begin with
    #[arg(long, value_name = "N", value_parser = parse_rate, conflicts_with = "closed")]
    pub rate: Option<f64>,
    /// Search for the highest rate at which the p99 of every kind of request stays within this many microseconds
    #[arg(long, value_name = "N", value_parser = parse_bound, conflicts_with_all = ["closed", "fill", "verify_journal"])]
    pub find_p99_us: Option<f64>,
    /// Closed loop (the default without --rate)
    #[arg(long)]
    pub closed: bool,
    /// A named workload; other flags override it
    #[arg(long, value_name = "NAME", value_parser = preset_names())]
    pub preset: Option<String>,
    /// Be generator I of N, counted from 1. --rate, --requests, --keys and --min-rate are those of all N together
    #[arg(long, value_name = "I/N", default_value = "1/1", conflicts_with = "find_p99_us")]
    pub share: Share,
    /// Begin the warm-up at this time, in seconds since 1970, such as $(date +%s -d '+15 seconds')
    #[arg(long, value_name = "SECONDS", value_parser = parse_unix_time, conflicts_with_all = ["find_p99_us", "verify_journal"])]
    pub start_at: Option<Duration>,
    /// What the keys hold, and so the commands for get, put and del
    #[arg(long = "type", value_name = "TYPE", default_value = "string")]
    pub data_type: DataType,
    /// Elements of each list, set or hash [default: 10]
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub elements: Option<u64>,
    /// What each key begins with [default: key:, list:, set: or hash:]
    #[arg(long, value_name = "TEXT")]
    pub key_prefix: Option<String>,
    /// Weights of get, put, del and rmw, which is a get and then a put of the same key
    #[arg(long, value_name = "KIND=WEIGHT,…", default_value = "get=91,put=9", value_parser = parse_mix)]
    #[arg(default_value_ifs = preset_defaults(0))]
    pub mix: Mix,
    /// How many keys there are (suffixes k, M, G)
    #[arg(long, value_name = "N", default_value = "1M", value_parser = parse_count)]
    pub keys: u64,
    /// Bytes of a key; a distribution gives each key a size of its own
    #[arg(long, value_name = "SIZES", default_value = "16", value_parser = Sizes::parse)]
    pub key_size: Sizes,
    /// Bytes of a value
    #[arg(long, value_name = "SIZES", default_value = "100", default_value_ifs = preset_defaults(2), value_parser = Sizes::parse)]
    pub value: Sizes,
    /// Which keys: uniform, zipf:S, latest, hotspot:SHARE,OPS
    #[arg(long, value_name = "SHAPE", default_value = "uniform", default_value_ifs = preset_defaults(1), value_parser = parse_shape)]
    pub dist: Shape,
    /// Connections. A native client has one to each core of each node, so the number is rounded up to whole clients
    #[arg(long, value_name = "N", default_value_t = 50)]
    pub conns: usize,
    /// Requests in flight a connection: kept in closed loop (default 1), at most in open loop (default 1024)
    #[arg(long, value_name = "N")]
    pub pipeline: Option<usize>,
    /// Cores of the generator, a pinned thread each: 0, or 0,2-5 (default: one thread, not pinned)
    #[arg(long, value_name = "LIST", value_parser = parse_cores)]
    pub cores: Option<CoreList>,
    /// Load before anything is counted, in each run of a search too
    #[arg(long, value_name = "SECONDS", default_value = "1", value_parser = parse_seconds)]
    pub warmup: f64,
    /// Load that is counted
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = parse_seconds)]
    pub seconds: f64,
    /// End the load when so many requests are answered, however long that takes; all are counted (suffixes k, M, G)
    #[arg(long, value_name = "N", value_parser = parse_count)]
    #[arg(conflicts_with_all = ["seconds", "warmup", "fill", "find_p99_us", "verify_journal"])]
    pub requests: Option<u64>,
    /// Judge every answer
    #[arg(long)]
    pub check: bool,
    /// Credential of the hello, or of AUTH: the file's content without its last newline
    #[arg(long, value_name = "FILE")]
    pub secret_file: Option<PathBuf>,
    /// Log in as this user; --secret-file has its password
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Connect with TLS, and trust the CAs of this system
    #[arg(long)]
    pub tls: bool,
    /// Connect with TLS, and trust this CA
    #[arg(long, value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// Write every key once, in random order, before the load
    #[arg(long)]
    pub preload: bool,
    /// Only write every key once, in random order, and report
    #[arg(long, conflicts_with_all = ["preload", "rate"])]
    pub fill: bool,
    /// With --fill or --preload: note the progress in this file each second, and go on from there
    #[arg(long, value_name = "FILE")]
    pub resume: Option<PathBuf>,
    /// Each put is an INCRBY, in a namespace with the policy crdt
    #[arg(long, requires = "namespace", conflicts_with_all = ["check", "ttl"])]
    pub incr: bool,
    /// Time to live of every put: 500ms, 10s, 5m, 1h
    #[arg(long, value_name = "DURATION", value_parser = parse_duration_ms)]
    pub ttl: Option<u64>,
    /// Deadline of a request to ringkv or a Redis Cluster, with all its tries
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration_ms)]
    pub deadline: u64,
    /// Seed of keys, arrivals and kinds; --start-at is mixed in [default: a new one for each run]
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Seed that chooses the hot keys, so that runs with different --seed share them [default: --seed, or 1]
    #[arg(long, value_name = "N")]
    pub hot_seed: Option<u64>,
    /// Namespace to work in, by name or number
    #[arg(long, value_name = "NAME", default_value = "default")]
    pub namespace: String,
    /// Send each request over a connection to the core that owns its key (the default)
    #[arg(long, conflicts_with = "any")]
    pub routed: bool,
    /// Give each client one connection, to one of the addresses, so that most requests hop between cores and nodes
    #[arg(long)]
    pub any: bool,
    /// With --check: track at most this many keys (32 bytes each); values of the others must still prove their key
    #[arg(long, value_name = "N", default_value = "16M", value_parser = parse_count)]
    pub check_keys: u64,
    /// With --check: keep the state of all writes in this file, and go on from it if it exists
    #[arg(long, value_name = "FILE", requires = "check")]
    pub journal: Option<PathBuf>,
    /// Read every key of this journal back and count what is lost or wrong; no load
    #[arg(long, value_name = "FILE", conflicts_with_all = ["journal", "check", "fill", "preload", "rate", "reconnect"])]
    pub verify_journal: Option<PathBuf>,
    /// Stay when the server goes away and go on when it is back (so it is with several addresses)
    #[arg(long)]
    pub reconnect: bool,
    /// With --check: read all tracked keys back at the end (so it is with --reconnect, --share or several addresses)
    #[arg(long, requires = "check")]
    pub verify: bool,
    /// With --check: read every key of the share at the end, and count an absent one as lost
    #[arg(long, requires = "check", conflicts_with = "ttl")]
    pub verify_all: bool,
    /// Ask the nodes nothing beside the load. Bounds are then not shown for ringkv://
    #[arg(long)]
    pub unobserved: bool,
    /// Never sleep between arrivals: less lateness for a whole core
    #[arg(long)]
    pub spin: bool,
    /// Sleep so many µs between rounds of sending and reading: less CPU, and latencies that are up to twice that much longer
    #[arg(long, value_name = "N", default_value_t = 0, conflicts_with = "spin", value_parser = clap::value_parser!(u64).range(..=10_000))]
    pub rest_us: u64,
    /// No progress lines
    #[arg(long)]
    pub quiet: bool,
    #[command(flatten, next_help_heading = "Bounds")]
    pub bounds: Bounds,
    #[command(flatten, next_help_heading = "Results")]
    pub outputs: Outputs,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Tool {
    /// Make one exact report of the --json files of several generators, and judge it
    Merge(Box<MergeOptions>),
    /// Show the figures of two --json files side by side
    Compare { old: PathBuf, new: PathBuf },
}

#[derive(Clone, Debug, Args)]
pub struct MergeOptions {
    /// What the generators of one run have written with --json
    #[arg(value_name = "FILE", required = true)]
    pub files: Vec<PathBuf>,
    /// The files of a second run, in which a node was lost. Only its availability and its data are judged
    #[arg(long, value_name = "FILE", num_args = 1..)]
    pub outage: Vec<PathBuf>,
    #[command(flatten, next_help_heading = "Bounds")]
    pub bounds: Bounds,
    #[command(flatten, next_help_heading = "Results")]
    pub outputs: Outputs,
}

#[derive(Clone, Copy, Debug, Args)]
pub struct Bounds {
    /// So many requests a second must be answered (suffixes k, M). It may equal --rate
    #[arg(long, value_name = "N", value_parser = parse_rate)]
    pub min_rate: Option<f64>,
    /// The p99 of every kind of request must stay within this many microseconds
    #[arg(long, value_name = "N", value_parser = parse_bound)]
    pub max_p99_us: Option<f64>,
    /// So many percent of the planned requests must succeed, such as 99.99
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent)]
    pub min_availability: Option<f64>,
    /// A later answer counts against the availability
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_duration_ms)]
    pub available_within: u64,
}

impl Default for Bounds {
    fn default() -> Bounds {
        Bounds { min_rate: None, max_p99_us: None, min_availability: None, available_within: AVAILABLE_WITHIN_MS }
    }
}

impl Bounds {
    pub fn is_set(&self) -> bool {
        self.min_rate.or(self.max_p99_us).or(self.min_availability).is_some()
    }

    /// The tightest bound on latency. None: there are no bounds at all.
    pub fn latency_us(&self) -> Option<f64> {
        self.is_set().then(|| self.max_p99_us.unwrap_or(f64::MAX).min(self.available_within as f64 * 1e3))
    }
}

#[derive(Clone, Debug, Args)]
pub struct Outputs {
    /// Write the result here as JSON
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Write a report here: HTML with drawings, readable without network
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Write the latencies of each second here, as an interval log of HdrHistogram
    #[arg(long, value_name = "FILE")]
    pub hdr_log: Option<PathBuf>,
    /// The heading of the HTML report
    #[arg(long, value_name = "TEXT")]
    pub title: Option<String>,
}

/// Cores to pin to, a thread each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CoreList(pub Vec<usize>);

impl Options {
    /// Of each key. A string has one.
    pub fn elements(&self) -> u64 {
        if self.data_type == DataType::String { 1 } else { self.elements.unwrap_or(ELEMENTS_DEFAULT) }
    }

    /// The elements of all keys.
    pub fn items(&self) -> u64 {
        self.keys.saturating_mul(self.elements())
    }

    /// It stays the same from run to run: the order of a fill and the hot keys follow from it.
    pub fn lasting_seed(&self) -> u64 {
        self.seed.unwrap_or(1)
    }

    /// Whether native requests go to database 0.
    pub fn uses_database(&self) -> bool {
        self.data_type != DataType::String && self.namespace_id() == Some(NAMESPACE_DEFAULT)
    }

    /// None: only the server knows it.
    pub fn namespace_id(&self) -> Option<u32> {
        if self.namespace == "default" { Some(NAMESPACE_DEFAULT) } else { self.namespace.parse().ok() }
    }

    /// # Errors
    /// A sentence that names the flag.
    pub fn key_names(&self) -> Result<KeyNames, String> {
        let names = KeyNames::new(self.key_prefix.as_deref().unwrap_or(self.data_type.key_prefix()), &self.key_size, self.keys)?;
        match &self.key_prefix {
            Some(prefix) if prefix.contains(|c: char| c.is_whitespace() || c.is_control()) => Err("--key-prefix must be one word".into()),
            Some(prefix) if names.uncut_bytes() > self.key_size.bytes_min => {
                Err(format!("--key-prefix {prefix} needs --key-size {} or more", names.uncut_bytes()))
            }
            _ => Ok(names),
        }
    }

    /// Requests come when they are due, not when answers do.
    pub fn is_open(&self) -> bool {
        self.rate.is_some() || self.find_p99_us.is_some()
    }

    /// Requests in flight a connection.
    pub fn inflight_max(&self) -> usize {
        self.pipeline.unwrap_or(if self.is_open() { 1024 } else { 1 })
    }

    /// Lost connections are made again.
    pub fn reconnects(&self) -> bool {
        self.reconnect || self.target.is_cluster()
    }

    /// How long a connection may be silent while requests wait on it.
    pub fn patience(&self) -> Option<Duration> {
        let ms = self.patience.or(self.target.is_cluster().then_some(PATIENCE_MS));
        ms.map(Duration::from_millis)
    }

    /// Contradictions that no single flag shows.
    ///
    /// # Errors
    /// A sentence that names the flag.
    pub fn validate(&self) -> Result<(), String> {
        if self.conns == 0 || self.conns > 65_536 {
            return Err(format!("--conns {} must lie between 1 and 65536", self.conns));
        }
        if self.inflight_max() == 0 || self.inflight_max() > 65_536 {
            return Err(format!("--pipeline {} must lie between 1 and 65536", self.inflight_max()));
        }
        if self.keys == 0 {
            return Err("--keys must be at least 1".into());
        }
        if self.requests == Some(0) {
            return Err("--requests must be at least 1".into());
        }
        if self.value.bytes_max > ringkv::base::limits::VALUE_BYTES_MAX {
            return Err(format!("--value {} is over the largest value, {}", self.value.bytes_max, ringkv::base::limits::VALUE_BYTES_MAX));
        }
        if self.check && self.value.bytes_min < crate::value::HEADER_BYTES {
            return Err(format!("--check needs --value {} or more: a value must prove itself", crate::value::HEADER_BYTES));
        }
        if self.seconds <= 0.0 {
            return Err("--seconds must be above 0".into());
        }
        if self.deadline > u64::from(u32::MAX) || self.ttl.is_some_and(|ttl| ttl == 0 || (self.check && ttl > u64::from(u32::MAX / 2))) {
            return Err("--ttl or --deadline is too long, or zero".into());
        }
        self.validate_protocol()?;
        self.validate_data_type()?;
        if self.share.count > self.items().min(self.requests.unwrap_or(u64::MAX)) {
            return Err(format!("--share {} needs a key and a request for each generator", self.share));
        }
        if self.verify_all && self.mix.weights[OpKind::Del as usize] > 0 {
            return Err("--verify-all needs a mix without deletes".into());
        }
        if self.resume.is_some() && !self.fill && !self.preload {
            return Err("--resume is for --fill or --preload".into());
        }
        if self.bounds.is_set() && (self.find_p99_us.is_some() || self.fill || self.verify_journal.is_some()) {
            return Err("bounds are for a load, and not for --fill, --find-p99-us or --verify-journal".into());
        }
        self.key_names().map(drop)
    }

    fn validate_data_type(&self) -> Result<(), String> {
        let problem = match self.data_type {
            DataType::String if self.elements.is_some() => "has no --elements",
            DataType::String => return Ok(()),
            _ if !(1..=COUNT_MAX).contains(&self.items()) => "needs between 1 and 10^15 --elements in all",
            _ if !matches!(self.target.protocol, Protocol::Native | Protocol::Resp) => "needs a target with ringkv:// or redis://",
            _ if self.ttl.is_some() || self.incr => "takes neither --ttl nor --incr",
            DataType::List if self.check => "takes no --check, since each push moves all elements",
            _ => return Ok(()),
        };
        Err(format!("--type {} {problem}", self.data_type.name()))
    }

    fn validate_protocol(&self) -> Result<(), String> {
        let protocol = self.target.protocol;
        if self.key_size.bytes_max > protocol.key_bytes_max() {
            return Err(format!("--key-size {} is over the longest key of {protocol:?}, {}", self.key_size, protocol.key_bytes_max()));
        }
        if protocol != Protocol::Native && self.namespace_id() != Some(NAMESPACE_DEFAULT) {
            return Err(format!("--namespace means nothing to {}", self.target));
        }
        if protocol != Protocol::Native && self.level.is_some() {
            return Err(format!("--level means nothing to {}", self.target));
        }
        if protocol.is_memcached() && self.target.is_cluster() {
            return Err(format!("several addresses mean nothing to {}", self.target));
        }
        if self.patience == Some(0) || (self.patience.is_some() && !self.reconnects()) {
            return Err("--patience must be above 0, and is for --reconnect or several addresses".into());
        }
        if protocol.is_memcached() && self.secret_file.is_some() {
            return Err(format!("--secret-file means nothing to {}", self.target));
        }
        // From 30 days on, memcached takes a number of seconds for a date.
        if protocol.is_memcached() && self.ttl.is_some_and(|ttl| ttl % 1000 != 0 || ttl > 2_592_000_000) {
            return Err("--ttl must be whole seconds, up to 30 days, for memcached".into());
        }
        Ok(())
    }
}

fn parse_target(text: &str) -> Result<Target, String> {
    let bad = "a target looks like ringkv://HOST:PORT or ringkv://HOST:PORT,HOST:PORT, redis://HOST:PORT, redis-wait://HOST:PORT, \
               memcached://HOST:PORT or memcached-meta://HOST:PORT";
    let (scheme, address) = text.split_once("://").ok_or(bad)?;
    let scheme = if scheme == "ringkv" { Protocol::Native.scheme() } else { scheme };
    let protocol = Protocol::ALL.into_iter().find(|protocol| protocol.scheme() == scheme).ok_or(bad)?;
    let addresses: Vec<String> = address.trim_end_matches('/').split(',').map(str::to_owned).collect();
    let is_address = |address: &String| {
        address.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok())
    };
    if addresses.iter().all(is_address) { Ok(Target { tls: None, protocol, addresses }) } else { Err(bad.into()) }
}

/// A number with an optional suffix out of `units`.
pub(crate) fn scaled(text: &str, units: &[(&str, f64)]) -> Result<f64, String> {
    let split = text.find(|c: char| c.is_ascii_alphabetic()).unwrap_or(text.len());
    let number: f64 = text[..split].parse().map_err(|_| format!("{text:?} does not begin with a number"))?;
    let suffix = &text[split..];
    let (_, factor) = units.iter().find(|(unit, _)| *unit == suffix).ok_or_else(|| match suffix {
        "" => format!("{text:?} needs a unit"),
        _ => format!("{suffix:?} is no unit here"),
    })?;
    if number.is_finite() && number >= 0.0 { Ok(number * factor) } else { Err(format!("{text:?} must not be negative")) }
}

fn parse_rate(text: &str) -> Result<f64, String> {
    let rate = scaled(text, &[("", 1.0), ("k", 1e3), ("K", 1e3), ("M", 1e6)])?;
    if rate > 0.0 { Ok(rate) } else { Err("a rate must be above 0".into()) }
}

fn parse_bound(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(bound) if (1.0..=60e6).contains(&bound) => Ok(bound),
        _ => Err("a bound lies between 1 µs and a minute".into()),
    }
}

/// It refuses 0.9999, which is meant as a fraction and would let any run pass.
fn parse_percent(text: &str) -> Result<f64, String> {
    match text.trim_end_matches(['%', ' ']).parse::<f64>() {
        Ok(percent) if percent > 1.0 && percent <= 100.0 => Ok(percent),
        _ => Err("an availability is in percent, above 1 and up to 100, such as 99.99".into()),
    }
}

fn parse_unix_time(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().ok().filter(|seconds| (0.0..1e10).contains(seconds));
    seconds.map(Duration::from_secs_f64).ok_or_else(|| "a time is in seconds since 1970, as `date +%s` prints it".into())
}

fn parse_count(text: &str) -> Result<u64, String> {
    let count = scaled(text, &[("", 1.0), ("k", 1e3), ("K", 1e3), ("M", 1e6), ("G", 1e9)])?;
    if count <= COUNT_MAX as f64 { Ok(count.round() as u64) } else { Err(format!("{text:?} is too many")) }
}

fn parse_seconds(text: &str) -> Result<f64, String> {
    scaled(text, &[("", 1.0), ("s", 1.0), ("ms", 1e-3), ("m", 60.0), ("h", 3600.0)])
}

fn parse_duration_ms(text: &str) -> Result<u64, String> {
    Ok(scaled(text, &[("ms", 1.0), ("s", 1e3), ("m", 60e3), ("h", 3600e3), ("d", 86_400e3)])?.round() as u64)
}

fn parse_shape(text: &str) -> Result<Shape, String> {
    let exponent = |text: &str| match text.parse::<f64>() {
        Ok(exponent) if exponent > 0.0 && exponent <= 10.0 => Ok(exponent),
        _ => Err("an exponent lies above 0 and up to 10".to_owned()),
    };
    let share = |text: &str| match text.parse::<f64>() {
        Ok(share) if share > 0.0 && share <= 1.0 => Ok(share),
        _ => Err("a share lies above 0 and up to 1".to_owned()),
    };
    match text.split_once(':').unwrap_or((text, "0.99")) {
        ("uniform", _) if text == "uniform" => Ok(Shape::Uniform),
        ("zipf", number) => Ok(Shape::Zipf(exponent(number)?)),
        ("latest", number) => Ok(Shape::Latest(exponent(number)?)),
        ("hotspot", numbers) => {
            let (keys, requests) = numbers.split_once(',').ok_or("a hot spot looks like hotspot:SHARE,OPS")?;
            Ok(Shape::Hotspot { keys: share(keys)?, requests: share(requests)? })
        }
        _ => Err("a shape is uniform, zipf:S, latest, latest:S or hotspot:SHARE,OPS".into()),
    }
}

fn parse_mix(text: &str) -> Result<Mix, String> {
    let mut weights = [0u32; KINDS.len()];
    for part in text.split(',') {
        let (kind, weight) = part.split_once('=').ok_or("a mix looks like get=91,put=9")?;
        let kind = KINDS.iter().position(|name| *name == kind).ok_or_else(|| format!("{kind:?} is not get, put, del or rmw"))?;
        weights[kind] = weight.parse::<u32>().ok().filter(|&w| w <= 1_000_000).ok_or_else(|| format!("{weight:?} is no weight"))?;
    }
    if weights.iter().any(|&weight| weight > 0) { Ok(Mix { weights }) } else { Err("a mix needs a weight above 0".into()) }
}

/// Parses `0`, `0,2-5`.
pub fn parse_cores(text: &str) -> Result<CoreList, String> {
    let bad = || format!("{text:?} is no list of cores like 0,2-5");
    let mut cores = Vec::new();
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (first, last): (usize, usize) = (first.trim().parse().map_err(|_| bad())?, last.trim().parse().map_err(|_| bad())?);
        if first > last || last >= 1024 {
            return Err(bad());
        }
        cores.extend(first..=last);
    }
    let mut sorted = cores.clone();
    sorted.sort_unstable();
    sorted.dedup();
    if sorted.len() == cores.len() { Ok(CoreList(cores)) } else { Err(format!("{text:?} names a core twice")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options, String> {
        let options = Options::try_parse_from(std::iter::once("loadgen").chain(line.split_whitespace())).map_err(|e| e.to_string())?;
        options.validate().map(|()| options)
    }

    #[test]
    fn the_promised_command_line_is_understood() {
        let line = "--target native://127.0.0.1:9 --rate 50k --mix get=91,put=9 --keys 4M --value 1KiB --dist zipf:0.99 --conns 8 \
                    --pipeline 16 --cores 0,2-3 --warmup 2 --seconds 0.5 --check --json /tmp/x";
        let options = parse(line).unwrap();
        assert_eq!((options.target.to_string().as_str(), options.rate), ("native://127.0.0.1:9", Some(50_000.0)));
        assert_eq!((&options.value, options.keys), (&Sizes::uniform(1024, 1024), 4_000_000));
        assert_eq!(options.cores, Some(CoreList(vec![0, 2, 3])));
        assert!(options.check && options.inflight_max() == 16 && options.mix.weights == [91, 9, 0, 0]);
        assert_eq!(parse("--closed").unwrap().inflight_max(), 1);
        assert_eq!(parse("--rate 1").unwrap().inflight_max(), 1024);
        assert_eq!(parse("--ttl 1.5s --value 32..64").unwrap().ttl, Some(1500));
    }

    #[test]
    fn every_target_and_shape_is_understood() {
        for protocol in Protocol::ALL {
            let options = parse(&format!("--target {}://[::1]:9/ --ttl 2s", protocol.scheme())).unwrap();
            assert_eq!(options.target, Target { tls: None, protocol, addresses: vec!["[::1]:9".into()] });
        }
        for (text, shape) in [
            ("uniform", Shape::Uniform),
            ("zipf:1.2", Shape::Zipf(1.2)),
            ("zipf", Shape::Zipf(0.99)),
            ("latest", Shape::Latest(0.99)),
            ("hotspot:0.1,0.9", Shape::Hotspot { keys: 0.1, requests: 0.9 }),
        ] {
            assert_eq!(parse(&format!("--dist {text}")).unwrap().dist, shape);
        }
        let find = parse("--find-p99-us 1000 --rate 5k --key-size lognormal:30,0.3,16..64 --mix get=90,put=9,del=1 --html x").unwrap();
        assert_eq!((find.find_p99_us, find.inflight_max(), find.mix.weights), (Some(1000.0), 1024, [90, 9, 1, 0]));
    }

    #[test]
    fn a_cluster_has_several_addresses_and_levels() {
        let options = parse("--target ringkv://a:1,b:2,[::1]:3 --level one,all").unwrap();
        assert_eq!(options.target.addresses, ["a:1", "b:2", "[::1]:3"]);
        assert_eq!(options.level, Some("one,all".parse().unwrap()));
        assert!(options.reconnects() && options.patience() == Some(Duration::from_millis(500)));
        let one = parse("--target ringkv://a:1").unwrap();
        assert!(!one.reconnects() && one.patience().is_none() && one.level.is_none());
        assert_eq!(parse("--reconnect --patience 2s").unwrap().patience(), Some(Duration::from_secs(2)));
    }

    #[test]
    fn contradictions_are_refused() {
        for line in [
            "--closed --rate 5",
            "--rate 0",
            "--mix get=0",
            "--mix scan=1",
            "--value 10 --check",
            "--value 64..32",
            "--dist zipf:-1",
            "--target 127.0.0.1:7400",
            "--target native://nowhere",
            "--journal x",
            "--conns 0",
            "--key-size 2",
            "--ttl 5",
            "--value 17M",
            "--target http://localhost:1",
            "--target memcached://localhost:1 --ttl 1500ms",
            "--target memcached://localhost:1 --key-size 251",
            "--target memcached-meta://localhost:1 --secret-file x",
            "--target redis://localhost:1 --namespace 2",
            "--target redis://localhost:1 --level quorum",
            "--target memcached://localhost:1,localhost:2",
            "--target memcached://localhost:1 --type set",
            "--type list --check",
            "--type hash --elements 0",
            "--elements 5",
            "--share 1/3 --keys 2",
            "--resume x",
            "--key-prefix much-too-long:",
            "--min-availability 0.9999",
            "--fill --min-rate 5",
            "--start-at 1800000000000",
            "--target ringkv://localhost:1,",
            "--target ringkv://localhost:1,ringkv://localhost:2",
            "--level most",
            "--patience 1s",
            "--patience 0s --reconnect",
            "--dist hotspot:0.1",
            "--dist hotspot:0,1",
            "--dist uniform:2",
            "--find-p99-us 0",
            "--find-p99-us 100 --closed",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn core_lists_are_read_and_bad_ones_refused() {
        assert_eq!(parse_cores("0"), Ok(CoreList(vec![0])));
        assert_eq!(parse_cores("0,2-5"), Ok(CoreList(vec![0, 2, 3, 4, 5])));
        for bad in ["", "a", "3-1", "0,0", "1-3,2", "-1", "0,", "9999"] {
            assert!(parse_cores(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn flags_override_a_preset() {
        assert!(PRESETS.iter().all(|(name, _)| parse(&format!("--preset {name}")).is_ok()));
        let options = parse("--value 64 --preset ycsb-f").unwrap();
        assert_eq!((options.mix.weights, options.dist, options.value.bytes_max), ([50, 0, 0, 50], Shape::Zipf(0.99), 64));
        assert_eq!(options.bounds.available_within, AVAILABLE_WITHIN_MS);
    }
}
