//! The command line of the simulator.

use clap::Parser;

/// Run nodes and clusters of ringkv on a simulated disk, network and clock, and check every answer
#[derive(Parser, Clone, Debug, Default, PartialEq, Eq)]
#[command(name = "ringkv-sim", bin_name = "cargo sim")]
pub struct SimRun {
    /// Run this one seed, and say what happened
    #[arg(long, value_name = "N", conflicts_with = "seeds")]
    pub seed: Option<u64>,
    /// Run this many seeds, from 1
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub seeds: Option<u64>,
    /// Run fresh seeds for this time. The clock picks the first one, unless --first names it
    #[arg(long, value_name = "N", conflicts_with_all = ["seed", "seeds"], value_parser = clap::value_parser!(u64).range(1..))]
    pub seconds: Option<u64>,
    /// Plant this bug; the run passes when it is found
    #[arg(long, value_name = "NAME")]
    pub planted: Option<String>,
    /// A cluster of nodes instead of one node
    #[arg(long)]
    pub cluster: bool,
    /// The databases of a cluster, with Redis clients
    #[arg(long, conflicts_with_all = ["cluster", "cores"])]
    pub databases: bool,
    /// A cluster whose clients write siblings, sets and counters on both sides of partitions
    #[arg(long, conflicts_with_all = ["cluster", "databases"])]
    pub conflicts: bool,
    /// A cluster with a strict namespace, and native clients
    #[arg(long, conflicts_with_all = ["cluster", "databases", "conflicts"])]
    pub strict: bool,
    /// A cluster whose databases are spread over its nodes
    #[arg(long, conflicts_with_all = ["cluster", "databases", "conflicts", "strict"])]
    pub spread: bool,
    /// All Redis commands on nodes and clusters that are short of memory, compared with a plain map
    #[arg(long, conflicts_with_all = ["cluster", "databases", "conflicts", "strict", "spread"])]
    pub stress: bool,
    /// Hundreds of slow, frozen, blocked and large clients, which must not harm each other
    #[arg(long, conflicts_with_all = ["cluster", "databases", "conflicts", "strict", "spread", "stress"])]
    pub crowds: bool,
    /// Several times the requests that a cluster can serve, beside a slow replica, large values and many namespaces
    #[arg(long, conflicts_with_all = ["cluster", "databases", "conflicts", "strict", "spread", "stress", "crowds"])]
    #[arg(conflicts_with_all = ["clients", "archives", "regions", "feed"])]
    pub overload: bool,
    /// Programs on the native clients: pipelines, cancelled waits, and other clusters at their addresses
    #[arg(long, conflicts_with_all = ["cluster", "databases", "conflicts", "strict", "spread", "stress", "crowds", "feed"])]
    pub clients: bool,
    /// An archive, a mirror and a consumer, with disks that are set back, wrong clocks, and an operator who rehearses
    #[arg(long, conflicts_with_all = ["cluster", "databases", "conflicts", "strict", "spread", "stress", "crowds", "clients"])]
    pub archives: bool,
    /// Two or three linked regions that all take writes, with cuts of days
    #[arg(long, conflicts_with_all = ["cluster", "databases", "conflicts", "strict", "spread", "stress", "crowds", "clients"])]
    #[arg(conflicts_with_all = ["archives", "feed"])]
    pub regions: bool,
    /// Turn the change feed on in every seed, and replay it into a cluster of another shape [default: the seed decides]
    #[arg(long, conflicts_with_all = ["cluster", "conflicts", "crowds", "planted"])]
    pub feed: bool,
    /// Programs of two versions in the cluster, upgraded under way
    #[arg(long, requires = "cluster")]
    pub upgrades: bool,
    /// Begin with this seed instead of 1
    #[arg(long, value_name = "N", conflicts_with = "seed")]
    pub first: Option<u64>,
    /// Seeds that run at once, a thread each [default: one for each CPU]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub jobs: Option<u16>,
    /// Shards of each simulated node [default: the seed decides]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=64))]
    pub cores: Option<u16>,
    /// Client commands of each seed
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub commands: Option<u64>,
    /// Groups of faults that do not happen, behind commas
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub without: Vec<String>,
}
