//! The command line: without a word it serves; with one it is the shell client or another tool.

use super::CertsRun;
use super::conflicts::{Conflicts, MergeTest, MergeVerb};
use super::target::{NodeFlags, StatusFlags, TargetFlags, behind_word};
use super::{Durability, PORT_DEFAULT, Refusal, Settings, guess, parse};
use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Args, FromArgMatches, Parser, Subcommand};
use export::ExportFlags;
use namespace::namespaces;
use ringkv_base::limits::{CORES_MAX, DATABASES, NODES_MAX, RF_MAX, VNODES_DEFAULT};
use ringkv_base::record::Version;
use ringkv_wire::command::{Compression, Condition, LevelsAsked};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Duration;

mod archive;
mod backup;
mod check;
mod database;
mod export;
mod feed;
mod from_redis;
pub(crate) mod help;
mod mirror;
pub mod moment;
mod namespace;
mod region;

/// What the process is to do.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    Serve(Box<super::Config>),
    Client(Client),
    /// Write everything that a cluster holds to a file, or `-`.
    Backup {
        file: PathBuf,
        namespace: Option<String>,
        no_users: bool,
        no_settings: bool,
        target: Whole,
    },
    /// Put back what such a file has.
    Restore {
        file: PathBuf,
        users: bool,
        settings: bool,
        selection: Selection,
        recovery: Recovery,
        target: Whole,
    },
    /// Copy the change feed into a folder or into S3, or look into such an archive.
    Archive(ArchiveRun, Whole),
    /// Copy a Redis server's databases into a node.
    Import(ImportRun),
    /// Write the Redis databases to an RDB file.
    Export(ExportRun),
    Feed(FeedRun),
    Mirror(MirrorRun),
    Region(RegionRun),
    /// Check a configuration file, or make one of those of Redis.
    Config(ConfigRun),
    /// Read every byte of a data folder that no node holds, and check it.
    Verify(PathBuf, Endpoint),
    /// Copy what is sound of a damaged data folder into a new one.
    Salvage {
        from: PathBuf,
        to: PathBuf,
    },
    Inspect(Inspect),
    /// Say what this host, and the file system of a data folder, give a node.
    Probe {
        dir: Option<PathBuf>,
        json: bool,
    },
    /// Draw the placement of a cluster that need not exist.
    Ring(RingRun),
    /// Run a cluster of processes on this machine.
    Local(LocalRun),
    /// Try a merge function on examples.
    MergeTest(MergeTest),
    Certs(CertsRun),
}

/// A cluster on loopback.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct LocalRun {
    /// Number of nodes
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=16))]
    pub nodes: u16,
    /// Folder of the nodes' data folders
    #[arg(long, value_name = "D", default_value = "./ringkv-local", value_parser = path())]
    pub dir: PathBuf,
    /// Native port of the first node; the others are 100 apart. Add 77 for Sentinel, 78 Redis Cluster, 79 Redis, 80 admin, 90 gossip
    #[arg(long, value_name = "P", default_value_t = PORT_DEFAULT)]
    pub port: u16,
    /// Load the nodes, kill, stop and restart them, and say how it goes; exit code 1 if anything was lost or wrong
    #[arg(long)]
    pub torture: bool,
    /// End by itself after so long
    #[arg(long, value_name = "N", requires = "torture")]
    pub seconds: Option<u64>,
    /// Give all nodes the certificate in this folder, as in ringkv-certs/localhost
    #[arg(long, value_name = "D", value_parser = path())]
    pub tls_dir: Option<PathBuf>,
    /// Cut this node of the running cluster off from the others; clients still reach it
    #[arg(long, value_name = "NODE", conflicts_with_all = ["torture", "heal"], value_parser = clap::value_parser!(u16).range(1..=16))]
    pub cut: Option<u16>,
    /// Let this node of the running cluster reach the others again
    #[arg(long, value_name = "NODE", conflicts_with = "torture", value_parser = clap::value_parser!(u16).range(1..=16))]
    pub heal: Option<u16>,
}

pub use super::import::ImportRun;
pub use super::target::{Target, Whole, flag_among};
pub use archive::{ArchiveRun, Endpoint, Recovery};
pub use backup::{Selection, SnapshotFlags};
pub use check::{ConfigRun, check};
pub use export::ExportRun;
pub use feed::{CopyFlags, FeedRun, FeedTask};
pub use from_redis::{Converted, Files, convert};
pub use mirror::{CatalogFlags, FollowFlags, MirrorRun, MirrorTask, SourceFlags};
pub use region::{OtherLogin, PARTS_MAX, RegionRun, RegionTask};

/// One request of the shell client and the node it goes to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Client {
    pub target: Target,
    pub word: Word,
    /// A database of Redis clients, in place of the target's namespace.
    pub database: Option<u8>,
    /// Print one JSON object instead of text.
    pub json: bool,
}

/// A request of the shell client. Keys and values are the argument's bytes as they are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Word {
    /// A command of Redis, on a database.
    Call {
        words: Vec<Vec<u8>>,
    },
    Put {
        key: Vec<u8>,
        value: Input,
        ttl: Option<Duration>,
        condition: Condition,
    },
    Get {
        key: Vec<u8>,
    },
    Del {
        key: Vec<u8>,
    },
    Ttl {
        key: Vec<u8>,
    },
    Expire {
        key: Vec<u8>,
        after: Duration,
    },
    Persist {
        key: Vec<u8>,
    },
    /// Keys of one vnode, or of all; at most `limit`.
    Scan {
        vnode: Option<u32>,
        limit: u64,
        /// Only keys that begin with it.
        prefix: Vec<u8>,
        form: KeyForm,
    },
    Info,
    Namespaces(Namespaces),
    Conflicts(Conflicts),
    /// Sets the limit of size of a namespace; 0 removes it. The word `first` makes or changes that namespace.
    MaxSize {
        name: String,
        bytes: u64,
        first: Option<Box<Word>>,
    },
    Snapshot {
        name: String,
        flags: SnapshotFlags,
    },
    /// Sends these words of the command DATABASE, if there are any. Then shows a database, or all that are in use.
    Database {
        change: Vec<Vec<u8>>,
        number: Option<u8>,
        /// Until the keys have moved.
        waits: bool,
    },
    /// Corrects the counts of collections, in one database, or in all and in the strict namespaces.
    Mend {
        number: Option<u8>,
    },
    /// Compares the replicas of all databases and strict namespaces.
    Compare,
    /// What is said to the cluster.
    Cluster {
        words: String,
    },
}

/// Where a value comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    Bytes(Vec<u8>),
    Standard,
    File(PathBuf),
}

/// How keys are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyForm {
    Text,
    Hexadecimal,
    Json,
}

/// What is done with namespaces. `ttl`: `None` leaves it, `Some(None)` takes it away.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Namespaces {
    List,
    Empty {
        name: String,
    },
    Remove {
        name: String,
    },
    Create {
        name: String,
        ttl: Option<Duration>,
        durability: Durability,
        compression: Compression,
        levels: LevelsAsked,
        replicas: Option<u8>,
    },
    Alter {
        name: String,
        ttl: Option<Option<Duration>>,
        durability: Option<Durability>,
        compression: Option<Compression>,
        levels: LevelsAsked,
    },
}

/// A file to be told about.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct Inspect {
    /// A file of a data folder: a segment of the log, a table, a manifest, CURRENT, LAYOUT
    #[arg(value_parser = path())]
    pub file: PathBuf,
    /// Tell at most this many of its groups, records, blocks, edits and cells
    #[arg(long, value_name = "N", default_value_t = 100)]
    pub limit: usize,
    /// Tell each cell, too: its place, version and what it holds (values are never shown)
    #[arg(long)]
    pub cells: bool,
    /// One JSON object a line
    #[arg(long)]
    pub json: bool,
}

/// A cluster to place.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct RingRun {
    /// Number of nodes
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..NODES_MAX as i64))]
    pub nodes: u16,
    /// Cores of each node
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = core_count())]
    pub cores: u16,
    /// Core counts of the nodes in turn, as in 4,8,16
    #[arg(long, value_name = "LIST", value_delimiter = ',', conflicts_with = "cores", value_parser = core_count())]
    pub mixed: Vec<u16>,
    /// Vnodes of the cluster, a power of two up to 16384
    #[arg(long, value_name = "N", default_value_t = VNODES_DEFAULT)]
    pub vnodes: u32,
    /// Replicas of a vnode
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=RF_MAX as i64))]
    pub rf: u8,
    /// Racks that the nodes are dealt out to
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    pub racks: u16,
    /// One JSON object
    #[arg(long)]
    pub json: bool,
}

fn core_count() -> clap::builder::RangedI64ValueParser<u16> {
    clap::value_parser!(u16).range(1..=CORES_MAX as i64)
}

/// The first look: either all is said, or a node's settings await the file.
#[allow(clippy::large_enum_variant, reason = "a process has one")]
pub(super) enum Parsed {
    Done(Command),
    Serve { file: Option<PathBuf>, settings: Box<Settings> },
}

#[derive(Parser)]
#[command(name = "ringkv", version, args_conflicts_with_subcommands = true, after_help = EXIT_CODES)]
/// A key-value store that also speaks Redis. Without a command it starts a node.
struct Line {
    /// Configuration file (TOML; keys are the flags' names); flags win over it
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    settings: Settings,
    #[command(subcommand)]
    verb: Option<Verb>,
}

const EXIT_CODES: &str = "Exit codes: 0 clean, 1 failed, 2 configuration (also io uring where there is none), 3 port in use, \
                          4 data folder in use, 5 data damaged, 6 a shard stopped, 7 old snapshots stay";

#[derive(Subcommand)]
enum Verb {
    /// Store a value
    Put {
        #[command(flatten)]
        key: Key,
        /// The value; `-` reads standard input, and `@FILE` a file
        #[arg(allow_negative_numbers = true)]
        value: OsString,
        /// Store the value as it stands here, also `-` and what begins with `@`
        #[arg(long)]
        literal: bool,
        /// Expire the key after this long, as in 10s, 5m, 2h, or 60 for seconds; or `never`, whatever the namespace's default is
        #[arg(long, value_parser = ttl_or_never)]
        ttl: Option<Duration>,
        /// Only if the key does not exist
        #[arg(long, conflicts_with_all = ["if_present", "if_version"])]
        if_absent: bool,
        /// Only if the key exists
        #[arg(long, conflicts_with = "if_version")]
        if_present: bool,
        /// Only over this version
        #[arg(long, value_name = "VERSION", value_parser = parse::version)]
        if_version: Option<Version>,
        /// Replace the values that `siblings` printed with this context
        #[arg(long, value_name = "CONTEXT", conflicts_with_all = ["if_absent", "if_present", "if_version", "database"])]
        context: Option<String>,
        #[command(flatten)]
        database: DatabaseFlag,
        #[command(flatten)]
        target: TargetFlags,
    },
    /// Run a Redis command, as in `call hset user:1 name Ada`; flags come first
    Call {
        #[command(flatten)]
        database: DatabaseFlag,
        #[command(flatten)]
        target: TargetFlags,
        #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
        words: Vec<OsString>,
    },
    /// Print a value
    Get(OneKey),
    /// Delete a key
    Del {
        #[command(flatten)]
        one: OneKey,
        /// Delete only the values that `siblings` printed with this context
        #[arg(long, value_name = "CONTEXT", conflicts_with = "database")]
        context: Option<String>,
    },
    /// Print the context of a key, then its concurrent values, a line each
    Siblings {
        #[command(flatten)]
        key: Key,
        #[command(flatten)]
        target: TargetFlags,
    },
    /// Try, store or list functions that merge concurrent values
    Merge {
        #[command(subcommand)]
        verb: MergeVerb,
    },
    /// Print how long a key has to live
    Ttl(OneKey),
    /// Set a key's time to live
    Expire {
        #[command(flatten)]
        key: Key,
        #[arg(value_parser = parse::duration)]
        duration: Duration,
        #[command(flatten)]
        database: DatabaseFlag,
        #[command(flatten)]
        target: TargetFlags,
    },
    /// Remove a key's time to live
    Persist(OneKey),
    /// Print keys
    Scan {
        /// Of this vnode only
        #[arg(long, value_name = "N")]
        vnode: Option<u32>,
        /// At most this many; without it, all keys
        #[arg(long, value_name = "N", default_value_t = u64::MAX, hide_default_value = true)]
        limit: u64,
        /// Only keys that begin with this
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        prefix: OsString,
        /// In hexadecimal digits, which `--hex` of the other commands takes back: for keys that are no text
        #[arg(long, conflicts_with = "json")]
        hex: bool,
        /// One JSON object a line
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        database: DatabaseFlag,
        #[command(flatten)]
        target: TargetFlags,
    },
    /// Print the node's metrics
    Info(StatusFlags),
    /// List, create, alter, empty or remove namespaces (alias: namespace)
    #[command(visible_alias = "namespace")]
    Ns {
        #[command(subcommand)]
        verb: NsVerb,
    },
    /// Write all keys, functions, users and settings to a file while the cluster serves
    ///
    /// The file holds the hashes of all passwords, so only its owner may read it. Anything that is left out is named, and the exit code
    /// is then 1.
    Backup {
        /// `-` is standard output
        #[arg(value_parser = path())]
        file: PathBuf,
        /// Save only this namespace, without users and settings
        #[arg(long, value_name = "NAME")]
        namespace: Option<String>,
        /// Do not save users and the hashes of their passwords
        #[arg(long)]
        no_users: bool,
        /// Do not save the settings that CONFIG GET shows
        #[arg(long)]
        no_settings: bool,
        #[command(flatten)]
        target: NodeFlags,
    },
    /// Copy all changes into a folder or into S3, so that any moment can be restored
    ///
    /// It needs `ringkv feed on`, and runs until it is stopped. Without --namespace, quorum namespaces are only in its daily backups.
    Archive {
        #[command(flatten)]
        run: ArchiveRun,
        #[command(flatten)]
        target: NodeFlags,
    },
    /// Put a backup file, or any moment of an archive, into the cluster
    ///
    /// A file goes over the keys that are there. Anything that fails is named, the rest is restored, and the exit code is then 1.
    /// An archive needs empty databases, or --replace. If that restore is interrupted, run it again.
    Restore {
        /// A backup file, `-` for standard input, or the folder or s3://BUCKET/PREFIX of an archive
        #[arg(value_parser = path())]
        file: PathBuf,
        /// Also restore the users with their passwords, `default` too; other users stay
        #[arg(long)]
        users: bool,
        /// Also restore the settings, and the options of namespaces that already exist
        #[arg(long)]
        settings: bool,
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        recovery: Recovery,
        #[command(flatten)]
        target: NodeFlags,
    },
    /// Copy a Redis server, or its dump.rdb or append-only files, into a running node
    Import(ImportRun),
    /// Write the Redis databases and functions to an RDB file while the cluster serves
    Export(ExportFlags),
    /// Turn the change feed on or off, show it, or copy it into a stream
    Feed(feed::FeedFlags),
    /// Keep a copy in another region, and switch or fail over to it
    Mirror(mirror::MirrorFlags),
    /// Link quorum namespaces between regions that all take writes
    Region(region::RegionFlags),
    /// Check a node's configuration file, or make one of a redis.conf
    Config(ConfigRun),
    /// Spread or gather a Redis database, mend its collections, or compare its replicas
    Database {
        #[command(subcommand)]
        verb: database::DatabaseVerb,
    },
    /// Take a snapshot of the files of a node, or of the whole cluster
    Snapshot {
        name: String,
        #[command(flatten)]
        flags: SnapshotFlags,
        #[command(flatten)]
        target: StatusFlags,
    },
    /// Show or change the cluster's nodes
    ///
    /// status              Print the nodes
    /// join NEW...         Let waiting nodes in; NEW is an id or HOST:PORT
    /// leave ID...         Move the data of these nodes to the others, then remove them
    /// replace DEAD NEW    Give a dead node's share to a new node
    /// weight ID N         Change a node's share; 0 empties it
    /// rack ID NAME...     Change the racks of nodes, given in pairs; - is none
    /// replicas 3|5        Change the replicas of all databases and strict namespaces
    /// rebalance           Move copies that lie unevenly in the racks
    /// plan CHANGE         Print what one of these changes would move
    /// cancel              Stop a change; what has not moved stays
    /// databases           Which nodes have the databases of Redis clients, and which leads
    /// partitions          Print each partition with its leader, replicas, lag, size and load
    /// can-stop [ID...]    Exit code 0 if the others can go on without these nodes, or without --rack NAME
    /// repair              Compare this node's replicas with the others'
    /// rate [WORK MIB]     Show or set the MiB a second of moves, repair or scrub
    /// scrub               Read all tables now, to find damage
    /// damage              Print what is damaged, and how far the scrub is
    /// accept-loss         Serve what is left of keys that have no sound copy
    /// lost ID...          Go on without nodes that never come back
    #[command(verbatim_doc_comment)]
    Cluster {
        /// As in `status`, `plan leave 3`, `replace 2 5`
        #[arg(required = true)]
        words: Vec<String>,
        /// For can-stop, join and leave: all nodes of this rack
        #[arg(long, value_name = "NAME")]
        rack: Option<String>,
        #[command(flatten)]
        target: StatusFlags,
    },
    /// Check the data folder of a stopped node, a snapshot, a backup file, or an archive
    Verify {
        /// `-` reads a backup from standard input
        #[arg(value_parser = path())]
        dir: PathBuf,
        /// Copy all that is provably sound into this new folder, and list what was lost; DIR is only read
        #[arg(long, value_name = "TO", value_parser = path())]
        salvage: Option<PathBuf>,
        #[command(flatten)]
        endpoint: Endpoint,
    },
    /// Describe a file of a data folder, damaged or not
    Inspect(Inspect),
    /// Print what this machine offers a node: io_uring, limits, clocks, direct I/O
    Probe {
        #[arg(value_parser = path())]
        dir: Option<PathBuf>,
        /// Print one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Print a cluster's balance, and what a join or leave moves; exit code 1 if it is poor
    Ring(RingRun),
    /// Make a CA and certificates for the nodes of a cluster
    Certs(CertsRun),
    /// Run a cluster of processes on this machine until Ctrl-C
    Local(LocalRun),
    /// Print a completion script for a shell, as in `source <(ringkv completion bash)`
    Completion { shell: clap_complete::Shell },
    /// Print the manual page, or that of a command: `ringkv man put | man -l -`
    Man { command: Option<String> },
}

#[derive(Args)]
struct Key {
    #[arg(allow_negative_numbers = true)]
    key: OsString,
    /// The key is written in hexadecimal digits, as `scan --hex` prints it
    #[arg(long)]
    hex: bool,
}

impl Key {
    fn bytes(self) -> Result<Vec<u8>, Refusal> {
        let bytes = self.key.into_vec();
        if !self.hex {
            return Ok(bytes);
        }
        parse::hexadecimal(&bytes).ok_or_else(|| Refusal::config(format!("`{}` is no key in hexadecimal digits", bytes.escape_ascii())))
    }
}

fn database_number() -> clap::builder::RangedI64ValueParser<u8> {
    clap::value_parser!(u8).range(..i64::from(DATABASES))
}

#[derive(Args)]
struct DatabaseFlag {
    /// A database of Redis clients, 0 to 15, in place of a namespace
    #[arg(long, value_name = "N", value_parser = database_number(), conflicts_with = "namespace")]
    database: Option<u8>,
}

#[derive(Args)]
struct OneKey {
    #[command(flatten)]
    key: Key,
    #[command(flatten)]
    database: DatabaseFlag,
    #[command(flatten)]
    target: TargetFlags,
}

impl OneKey {
    fn word(self, database: &mut Option<u8>, word: impl Fn(Vec<u8>) -> Word) -> Result<(TargetFlags, Word), Refusal> {
        *database = self.database.database;
        Ok((self.target, word(self.key.bytes()?)))
    }
}

#[derive(Subcommand)]
enum NsVerb {
    /// Print all namespaces
    List(StatusFlags),
    /// Make a namespace
    Create {
        name: String,
        /// How long keys live that are put without a TTL
        #[arg(long, value_parser = parse::duration)]
        ttl: Option<Duration>,
        /// When a write is acknowledged: sync (on disk) or interval (on disk within 100 ms)
        #[arg(long, value_name = "WHEN", default_value = "sync", value_parser = parse::durability)]
        durability: Durability,
        /// How tables keep its values: `lz4` where that saves an eighth, or `none`
        #[arg(long, value_name = "HOW", default_value = "none", value_parser = parse::compression)]
        compression: Compression,
        /// Consistency level of requests without --level [default: quorum, but see --on-conflict]
        #[arg(long = "default-level", value_name = "LEVEL")]
        levels: Option<LevelsAsked>,
        /// Copies of each key: 1, 3 or 5. A strict namespace follows `cluster replicas` [default: 3, in a cluster]
        #[arg(long, value_name = "N", value_parser = parse::replicas)]
        replicas: Option<u8>,
        /// What becomes of concurrent writes: newest (the default), siblings, crdt or merge:NAME. The last three use level `one`
        #[arg(long, value_name = "POLICY")]
        on_conflict: Option<String>,
        /// Give each key one leader: conditions, increments and all types of Redis work in a cluster, and everything is linearizable
        #[arg(long, conflicts_with = "on_conflict")]
        strict: bool,
        /// Show it to Redis clients as this database
        #[arg(long, value_name = "N", value_parser = database_number(), requires = "on_conflict")]
        redis_database: Option<u8>,
        /// Refuse writes once one copy of its live keys and values has this size, such as 10GiB
        #[arg(long, value_name = "SIZE", value_parser = parse::max_size)]
        max_size: Option<u64>,
        #[command(flatten)]
        target: TargetFlags,
    },
    /// Delete all keys of a namespace; its clients go on working
    Empty {
        name: String,
        /// Confirm that its keys are deleted for good
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        target: TargetFlags,
    },
    /// Remove a namespace with all its keys
    Remove {
        name: String,
        /// Confirm that its keys are deleted for good
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        target: TargetFlags,
    },
    /// Change a namespace
    Alter {
        name: String,
        /// How long keys live that are put without a TTL; `none` takes it away
        #[arg(long, value_parser = ttl_or_none)]
        ttl: Option<TtlChange>,
        /// Copies of each key: 1, 3 or 5. They are made while clients work
        #[arg(long, value_name = "N", conflicts_with_all = ["ttl", "durability", "compression", "levels", "redis_database", "max_size"])]
        replicas: Option<u8>,
        /// Show a namespace with a conflict policy to Redis clients as this database; `none` ends that
        #[arg(long, value_name = "N", conflicts_with_all = ["ttl", "durability", "compression", "levels"])]
        redis_database: Option<String>,
        /// When a write is acknowledged: sync (on disk) or interval (on disk within 100 ms)
        #[arg(long, value_name = "WHEN", value_parser = parse::durability)]
        durability: Option<Durability>,
        /// How tables keep its values, `none` or `lz4`; what is on disk follows as it is merged
        #[arg(long, value_name = "HOW", value_parser = parse::compression)]
        compression: Option<Compression>,
        /// Consistency level of requests without --level
        #[arg(long = "default-level", value_name = "LEVEL")]
        levels: Option<LevelsAsked>,
        /// Refuse writes once one copy of its live keys and values has this size, such as 10GiB; `none` removes the limit
        #[arg(long, value_name = "SIZE", value_parser = parse::max_size)]
        max_size: Option<u64>,
        #[command(flatten)]
        target: TargetFlags,
    },
}

/// A file or folder as an operator writes it, in any encoding.
pub(super) fn path() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().try_map(parse::path)
}

/// A default TTL to set, or none. (A type of its own: clap reads meaning into nested options.)
#[derive(Clone)]
struct TtlChange(Option<Duration>);

fn ttl_or_none(text: &str) -> Result<TtlChange, String> {
    if text == "none" { Ok(TtlChange(None)) } else { parse::duration(text).map(|ttl| TtlChange(Some(ttl))) }
}

fn ttl_or_never(text: &str) -> Result<Duration, String> {
    if text == "never" { Ok(Duration::MAX) } else { parse::duration(text) }
}

pub(super) fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Parsed, Refusal> {
    let args = behind_word(args.into_iter().collect());
    if args.get(1).is_some_and(|word| word == "sim") {
        return Err(Refusal::config("the simulator is a separate program: run `cargo sim` in a clone of the source, with the same flags"));
    }
    let matches = help::grouped().try_get_matches_from(&args);
    let line = matches.and_then(|mut matches| Line::from_arg_matches_mut(&mut matches)).map_err(|error| refusal(error, &args))?;
    let Some(verb) = line.verb else {
        return Ok(Parsed::Serve { file: line.config, settings: Box::new(line.settings) });
    };
    let (mut database, mut json) = (None, false);
    let (target, word) = match verb {
        Verb::Verify { dir, salvage: None, endpoint } => return Ok(Parsed::Done(Command::Verify(dir, endpoint))),
        Verb::Verify { dir, salvage: Some(to), .. } => return Ok(Parsed::Done(Command::Salvage { from: dir, to })),
        Verb::Inspect(inspect) => return Ok(Parsed::Done(Command::Inspect(inspect))),
        Verb::Probe { dir, json } => return Ok(Parsed::Done(Command::Probe { dir, json })),
        Verb::Ring(run) => {
            super::check_vnodes(run.vnodes)?;
            return Ok(Parsed::Done(Command::Ring(run)));
        }
        Verb::Backup { file, namespace, no_users, no_settings, target } => {
            return Ok(Parsed::Done(Command::Backup { file, namespace, no_users, no_settings, target: whole(target)? }));
        }
        Verb::Restore { file, users, settings, selection, recovery, target } => {
            return Ok(Parsed::Done(Command::Restore { file, users, settings, selection, recovery, target: whole(target)? }));
        }
        Verb::Archive { run, target } => return Ok(Parsed::Done(Command::Archive(run, whole(target)?))),
        Verb::Completion { shell } => return Err(help::completion(shell)),
        Verb::Man { command } => return Err(help::manual(command.as_deref())),
        Verb::Import(run) => {
            return Ok(Parsed::Done(Command::Import(ImportRun { access: run.access.or(|name| std::env::var_os(name)), ..run })));
        }
        Verb::Export(flags) => return Ok(Parsed::Done(Command::Export(flags.resolve()?))),
        Verb::Feed(flags) => return Ok(Parsed::Done(Command::Feed(flags.resolve()?))),
        Verb::Mirror(flags) => return Ok(Parsed::Done(Command::Mirror(flags.resolve()?))),
        Verb::Region(flags) => return Ok(Parsed::Done(Command::Region(flags.resolve()?))),
        Verb::Config(run) => return Ok(Parsed::Done(Command::Config(run))),
        Verb::Certs(run) => return Ok(Parsed::Done(Command::Certs(run))),
        Verb::Local(run) => return Ok(Parsed::Done(Command::Local(run))),
        Verb::Merge { verb: MergeVerb::Test(test) } => return Ok(Parsed::Done(Command::MergeTest(test))),
        Verb::Merge { verb: MergeVerb::List(target) } => (target.split(&mut json), Word::Conflicts(Conflicts::Functions)),
        Verb::Merge { verb: MergeVerb::Store { name, file, target } } => {
            (target, Word::Conflicts(Conflicts::Function { name, file: Some(file) }))
        }
        Verb::Merge { verb: MergeVerb::Delete { name, target } } => (target, Word::Conflicts(Conflicts::Function { name, file: None })),
        Verb::Info(target) => (target.split(&mut json), Word::Info),
        Verb::Ns { verb } => namespaces(verb, &mut json)?,
        Verb::Database { verb } => verb.word(&mut json),
        Verb::Snapshot { name, flags, target } => (target.split(&mut json), Word::Snapshot { name, flags }),
        Verb::Cluster { words, rack, target } => (target.split(&mut json), cluster_word(&words, rack)?),
        about_keys => word_about_keys(about_keys, &mut database)?,
    };
    Ok(Parsed::Done(Command::Client(Client { target: target.resolve()?, word, database, json })))
}

fn cluster_word(words: &[String], rack: Option<String>) -> Result<Word, Refusal> {
    match rack {
        None => Ok(Word::Cluster { words: words.join(" ") }),
        Some(rack) if matches!(&*words.join(" "), "can-stop" | "join" | "leave" | "plan join" | "plan leave") => {
            Ok(Word::Cluster { words: format!("{} rack {rack}", words.join(" ")) })
        }
        Some(_) => Err(Refusal::config("--rack goes only with can-stop, join and leave, in place of the ids of nodes")),
    }
}

fn word_about_keys(verb: Verb, database: &mut Option<u8>) -> Result<(TargetFlags, Word), Refusal> {
    Ok(match verb {
        Verb::Siblings { key, target } => (target, Word::Conflicts(Conflicts::Siblings { key: key.bytes()? })),
        Verb::Put { key, value, literal, ttl, context: Some(context), target, .. } => {
            (target, Word::Conflicts(Conflicts::Resolve { key: key.bytes()?, context, value: Some(input(value, literal)?), ttl }))
        }
        Verb::Del { one, context: Some(context) } => {
            (one.target, Word::Conflicts(Conflicts::Resolve { key: one.key.bytes()?, context, value: None, ttl: None }))
        }
        Verb::Put { key, value, literal, ttl, if_absent, if_present, if_version, database: flag, target, context: None } => {
            *database = flag.database;
            let condition = match (if_absent, if_present, if_version) {
                (true, ..) => Condition::IfAbsent,
                (_, true, _) => Condition::IfPresent,
                (_, _, Some(version)) => Condition::IfVersion(version),
                _ => Condition::Always,
            };
            (target, Word::Put { key: key.bytes()?, value: input(value, literal)?, ttl, condition })
        }
        Verb::Call { database: flag, target, words } => {
            *database = flag.database.or(target.is_default_namespace().then_some(0));
            (target, Word::Call { words: words.into_iter().map(OsString::into_vec).collect() })
        }
        Verb::Get(one) => one.word(database, |key| Word::Get { key })?,
        Verb::Del { one, context: None } => one.word(database, |key| Word::Del { key })?,
        Verb::Ttl(one) => one.word(database, |key| Word::Ttl { key })?,
        Verb::Persist(one) => one.word(database, |key| Word::Persist { key })?,
        Verb::Expire { key, duration, database: flag, target } => {
            *database = flag.database;
            (target, Word::Expire { key: key.bytes()?, after: duration })
        }
        Verb::Scan { vnode, limit, prefix, hex, json, database: flag, target } => {
            *database = flag.database;
            let form = match (hex, json) {
                (true, _) => KeyForm::Hexadecimal,
                (_, true) => KeyForm::Json,
                _ => KeyForm::Text,
            };
            (target, Word::Scan { vnode, limit, prefix: prefix.into_vec(), form })
        }
        _ => unreachable!("`parse` has the other verbs"),
    })
}

fn whole(flags: NodeFlags) -> Result<Whole, Refusal> {
    flags.resolve(|name| std::env::var_os(name))
}

fn input(value: OsString, is_literal: bool) -> Result<Input, Refusal> {
    let bytes = value.into_vec();
    Ok(match &bytes[..] {
        b"-" if !is_literal => Input::Standard,
        [b'@', file @ ..] if !is_literal => {
            let file = parse::path(OsString::from_vec(file.to_vec())).map_err(|why| Refusal::config(format!("value: {why}")))?;
            Input::File(file)
        }
        _ => Input::Bytes(bytes),
    })
}

/// One sentence out of clap's page; its page as it is when help was asked for.
fn refusal(error: clap::Error, args: &[OsString]) -> Refusal {
    let page = error.render().to_string();
    if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
        return Refusal { text: page.trim_end().to_owned(), code: super::exit::CLEAN };
    }
    if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        return Refusal::config("this command needs a word after it; see --help");
    }
    let typed = |kind| match error.get(kind) {
        Some(ContextValue::String(word)) => Some(word.as_str()),
        _ => None,
    };
    let line = <Line as clap::CommandFactory>::command();
    if let Some(word) =
        typed(ContextKind::InvalidSubcommand).or_else(|| typed(ContextKind::InvalidArg).filter(|word| !word.starts_with('-')))
    {
        let names = line.get_subcommands().map(clap::Command::get_name);
        if let (Some(meant), false) = (guess::command(word, names), line.find_subcommand(word).is_some()) {
            return Refusal::config(format!("there is no command `{word}`; {meant}"));
        }
    }
    // Only the flags of the command that was typed are worth a hint.
    let command = args.iter().skip(1).try_fold(&line, |command, word| command.find_subcommand(word).ok_or(command));
    let flags: Vec<&str> = command.unwrap_or_else(|last| last).get_arguments().filter_map(clap::Arg::get_long).collect();
    let meant = typed(ContextKind::InvalidArg).filter(|_| error.kind() == ErrorKind::UnknownArgument);
    let meant = meant.and_then(|flag| guess::flag(flag.strip_prefix("--")?, flags.iter().copied()));
    let meant = meant.map(|flag| format!("did you mean --{flag}?"));
    let said: Vec<&str> = page.lines().map(str::trim).take_while(|line| !line.is_empty()).collect();
    let tips: Vec<&str> = page.lines().filter_map(|line| line.trim().strip_prefix("tip: ")).collect();
    let sentence = [&[said.join(" ").as_str()][..], &tips, meant.as_deref().as_slice()].concat().join("; ");
    Refusal::config(sentence.strip_prefix("error: ").unwrap_or(&sentence))
}

/// Every flag of a node, dashes included.
#[cfg(test)]
pub(super) fn server_flags() -> Vec<String> {
    settings().into_iter().chain(["config".to_owned()]).map(|long| format!("--{long}")).collect()
}

/// The names of all settings that a file may have.
pub(super) fn settings() -> Vec<String> {
    let line = <Line as clap::CommandFactory>::command();
    line.get_arguments().filter_map(clap::Arg::get_long).filter(|long| *long != "config").map(str::to_owned).collect()
}
