//! What the nodes say of a run. `observer` asks them, `checks` holds it against the generators' figures, and `cause` explains a miss.

pub mod cause;
pub mod checks;
pub mod observer;
#[cfg(test)]
mod tests;

use crate::chart::short;
use serde::{Deserialize, Serialize};

/// What one generator has learned.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Evidence {
    /// It is empty unless the server is ringkv.
    pub cluster: String,
    /// Copies, levels and durability of the namespace.
    pub terms: String,
    pub nodes: Vec<Testimony>,
}

/// Of one node. Times count from the start of the counted time.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Testimony {
    pub address: String,
    /// Why the last question has failed.
    pub trouble: Option<String>,
    /// The start of the counted time by the node's clock.
    pub counted_from_unix_ms: Option<u64>,
    pub absences: Vec<Absence>,
    pub equipment: Equipment,
    /// Since its last absence.
    pub samples: Vec<Sample>,
}

/// A node did not answer.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Absence {
    pub from_s: f64,
    /// None: it has not come back.
    pub until_s: Option<f64>,
}

/// The fields are empty or 0 where the node has not told them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Equipment {
    pub release: String,
    pub cores: f64,
    pub memory_bytes: f64,
    pub io: String,
    pub disk: String,
    pub disk_bytes: f64,
}

/// A node's metrics at one moment.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Sample {
    pub at_s: f64,
    /// Of the kinds that generators send.
    pub requests: f64,
    pub busy_s: f64,
    pub memory_hits: f64,
    pub memory_misses: f64,
    /// Blocks that were read for requests.
    pub disk_reads: f64,
    pub background_read_bytes: f64,
    pub background_written_bytes: f64,
    pub writes_slowed: f64,
    /// Writes that a replica has missed, and has not got since.
    pub hints: f64,
    /// The requests that the node has timed, and how long they took there.
    pub timed: f64,
    pub timed_s: f64,
    /// `compaction_backlog_ratio`
    pub backlog: f64,
}

pub type Figure = fn(&Sample) -> f64;

impl Testimony {
    /// How much a figure has risen from the first sample to the last one.
    pub fn rise(&self, figure: Figure) -> f64 {
        self.samples.first().zip(self.samples.last()).map_or(0.0, |(first, last)| (figure(last) - figure(first)).max(0.0))
    }

    pub fn seconds(&self) -> f64 {
        self.rise(|it| it.at_s)
    }

    pub fn rate(&self, figure: Figure) -> f64 {
        self.rise(figure) / self.seconds().max(1e-3)
    }

    /// The share of time in which its cores have worked.
    pub fn busy(&self) -> f64 {
        self.rate(|it| it.busy_s) / self.equipment.cores.max(1.0)
    }

    /// The cells under `HEADS`.
    pub fn cells(&self) -> [String; HEADS.len()] {
        let Equipment { release, cores, memory_bytes, io, disk, disk_bytes } = &self.equipment;
        let (hits, misses) = (self.rise(|it| it.memory_hits), self.rise(|it| it.memory_misses));
        let backlog = |sample: Option<&Sample>| sample.map_or(0.0, |it| it.backlog);
        let shown = |is_known: bool, text: String| if is_known { text } else { "unknown".to_owned() };
        let (is_told, is_counted) = (!release.is_empty(), self.samples.len() > 1);
        let [read, written] = [self.rate(|it| it.background_read_bytes), self.rate(|it| it.background_written_bytes)].map(|it| it / 1e6);
        [
            self.address.clone(),
            shown(is_told, release.clone()),
            shown(*cores > 0.0, cores.to_string()),
            shown(is_told, size(*memory_bytes)),
            shown(is_told, if io == "uring" { "io_uring".to_owned() } else { io.clone() }),
            shown(is_told, format!("{disk}, {}", size(*disk_bytes))),
            shown(is_counted, format!("{}/s", short(self.rate(|it| it.requests)))),
            shown(is_counted, format!("{:.0} %", self.busy() * 100.0)),
            shown(hits + misses > 0.0, format!("{:.0} %", hits * 100.0 / (hits + misses))),
            shown(is_counted, format!("{read:.1} + {written:.1} MB/s")),
            shown(is_counted && is_told, format!("{:.1} to {:.1}", backlog(self.samples.first()), backlog(self.samples.last()))),
        ]
    }
}

/// The first `EQUIPMENT_HEADS` say what a node is, and the others what it did.
pub const HEADS: [&str; 11] = [
    "node",
    "release",
    "cores",
    "memory",
    "I/O",
    "disk",
    "requests",
    "CPU",
    "reads from memory",
    "background reads + writes",
    "compaction backlog",
];
pub const EQUIPMENT_HEADS: usize = 6;

fn size(bytes: f64) -> String {
    let mib = bytes / f64::from(1 << 20);
    if mib < 10_240.0 { format!("{mib:.0} MiB") } else { format!("{:.0} GiB", mib / 1024.0) }
}

impl Evidence {
    /// Of all nodes together.
    pub fn rate(&self, figure: Figure) -> f64 {
        self.nodes.iter().map(|node| node.rate(figure)).sum()
    }

    /// Whether any node has told its metrics.
    pub fn has_figures(&self) -> bool {
        self.nodes.iter().any(|node| !node.samples.is_empty())
    }

    /// The start of the counted time by the median of the nodes' clocks.
    pub fn counted_from_unix_ms(&self) -> Option<u64> {
        let mut times = Vec::from_iter(self.nodes.iter().filter_map(|node| node.counted_from_unix_ms));
        times.sort_unstable();
        times.get(times.len() / 2).copied()
    }

    /// What makes the figures better or worse than those of a cluster in production.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let named = |what: &str, holds: fn(&Testimony) -> bool| {
            let nodes = Vec::from_iter(self.nodes.iter().filter(|node| holds(node)).map(|node| node.address.as_str()));
            (!nodes.is_empty()).then(|| format!("{what}: {}", nodes.join(", ")))
        };
        let is_volatile = |node: &Testimony| ["tmpfs ", "ramfs "].iter().any(|kind| node.equipment.disk.starts_with(kind));
        let slow = named("these nodes serve on epoll, since they lack io_uring", |node| node.equipment.io == "epoll");
        slow.into_iter().chain(named("these nodes keep their data in RAM, and on no disk", is_volatile))
    }
}

/// What a workload expects of the stored keys.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Premises {
    /// The share of reads that deletes and times to live can leave without a value.
    pub absent_share_max: f64,
    /// The least size of all values, if gets ask for each key alike. Otherwise 0.
    pub uniform_bytes: f64,
    /// The values are counters, and so have no size.
    pub has_counters: bool,
}
