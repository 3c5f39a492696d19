//! What a shard counts, and the registry on which all shards of a node publish it.

use super::latency::{Latencies, Latency};
use super::namespaces::NamespaceTable;
use super::refusals::{Reason, Refusals};
use super::usage::{CoreUsage, Counters, NodeUsage, Usage};
use ringkv_base::metrics::{Kind, Meaning, Report, counter, gauge};
use ringkv_base::time::Mono;
use ringkv_cluster::groups::{FIRST, GroupId};
use ringkv_engine::folder::live_files::LiveFiles;
use ringkv_peers::bridge::{group_at, name_of};
use ringkv_wire::call;
use ringkv_wire::command::{COMMANDS, ErrorCode};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU16;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// `tuning.md` promises that resident memory stays within `--memory` plus this.
pub const BEYOND_LIMIT_BYTES: u64 = 64 << 20;
/// Kinds of requests are small numbers; those of no command count at 0.
const KINDS: usize = 64;
const CODES: usize = 16;
/// The lines that wait for the log, and the length of one.
const WARNINGS_MAX: usize = 100;
const WARNING_CHARS_MAX: usize = 1024;
/// Where times of requests are counted that came to the Redis port.
pub(crate) const REDIS: u16 = 0;

/// A request whose time is measured: one at a time of each connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timed {
    pub id: u64,
    pub kind: u16,
    pub since: Mono,
}

/// What a native request is for.
#[derive(Clone, Copy)]
pub enum DataKind {
    Namespace,
    Strict,
    Database,
}

/// Counters of one core. Plain cells: nobody else touches them.
pub struct Stats {
    requests: [Cell<u64>; KINDS],
    errors: [Cell<u64>; CODES],
    forwarded: Cell<u64>,
    /// By `DataKind`: forwarded, and direct.
    routed: [[Cell<u64>; 2]; 3],
    memory_hits: Cell<u64>,
    memory_misses: Cell<u64>,
    malformed: Cell<u64>,
    hints_not_kept: Cell<u64>,
    times: [Latencies; KINDS],
    /// Since the core last published.
    longest: Cell<Duration>,
    /// When the last CLIENT PAUSE ends or has ended.
    pause_end: Cell<Mono>,
    pub refusals: Refusals,
    pub(crate) usage: CoreUsage,
}

impl Default for Stats {
    fn default() -> Stats {
        Stats {
            requests: [const { Cell::new(0) }; KINDS],
            errors: [const { Cell::new(0) }; CODES],
            forwarded: Cell::new(0),
            routed: Default::default(),
            memory_hits: Cell::new(0),
            memory_misses: Cell::new(0),
            malformed: Cell::new(0),
            hints_not_kept: Cell::new(0),
            times: std::array::from_fn(|_| Latencies::default()),
            longest: Cell::default(),
            pause_end: Cell::default(),
            refusals: Refusals::default(),
            usage: CoreUsage::default(),
        }
    }
}

fn bump(cell: &Cell<u64>) {
    cell.set(cell.get() + 1);
}

impl Stats {
    #[inline]
    pub fn request(&self, kind: u16) {
        bump(&self.requests[if usize::from(kind) < KINDS { usize::from(kind) } else { 0 }]);
    }

    /// A request that came at `since` is answered now. `counters` are those of its namespace.
    #[inline(always)]
    pub(crate) fn took(&self, kind: u16, counters: Option<&Counters>, since: Mono, now: Mono) {
        // The clock stands still during a turn, and most reads are answered in theirs.
        if since == now { self.add_time(kind, counters, Latency::ZERO) } else { self.took_turns(kind, counters, since, now) }
    }

    fn took_turns(&self, kind: u16, counters: Option<&Counters>, since: Mono, now: Mono) {
        // An operator has asked for the wait until the end of a pause.
        let pause_end = self.pause_end.get();
        // Another core or node may have held the request, and its pause may end before this one's. So the wait is unknown.
        if now < pause_end && matches!(kind, REDIS | call::KIND) {
            return;
        }
        let time = now.since(if pause_end <= now { since.max(pause_end) } else { since });
        self.add_time(kind, counters, Latency::of_us(time.as_micros() as u64));
        self.longest.set(self.longest.get().max(time));
    }

    #[inline(always)]
    fn add_time(&self, kind: u16, counters: Option<&Counters>, latency: Latency) {
        self.times[if usize::from(kind) < KINDS { usize::from(kind) } else { 0 }].add(latency);
        if let Some(counters) = counters {
            counters.times.add(latency);
        }
    }

    /// CLIENT PAUSE holds clients back until then.
    pub fn pause_until(&self, end: Mono) {
        self.pause_end.set(end);
    }

    pub fn error(&self, code: ErrorCode) {
        bump(&self.errors[code as usize % CODES]);
        Reason::of(code).iter().for_each(|reason| self.refusals.add(*reason));
    }

    pub fn forwarded(&self) {
        bump(&self.forwarded);
    }

    /// Counts a client's request with keys. It is direct if it came to a node and core that serve them.
    #[inline]
    pub fn routed(&self, data: DataKind, is_direct: bool) {
        self.routed[data as usize][usize::from(is_direct)].update(|count| count + 1);
    }

    /// A link was closed because what came over it was no message.
    pub fn malformed(&self) {
        bump(&self.malformed);
    }

    /// A replica missed a write, and nothing was kept for it.
    pub fn hint_not_kept(&self) {
        bump(&self.hints_not_kept);
    }

    /// A read was answered from memory, or had to go on to a disk.
    #[inline]
    pub fn peeked(&self, hit: bool) {
        bump(if hit { &self.memory_hits } else { &self.memory_misses });
    }

    /// Everything counted so far.
    pub fn report(&self, report: &mut Report) {
        for row in COMMANDS {
            report.count(&REQUESTS, &[("command", row.name)], self.requests[usize::from(row.kind)].get());
        }
        let names = COMMANDS.iter().map(|row| (row.name, row.kind)).chain([("redis", REDIS)]);
        for (name, kind) in names {
            let buckets = self.times[usize::from(kind)].buckets();
            if buckets.count() > 0 || name == "get" {
                report.buckets(&REQUEST_TIMES, &[("command", name)], buckets);
            }
        }
        for code in (1..).map_while(ErrorCode::from_u16) {
            let count = self.errors[code as usize].get();
            if count > 0 {
                report.count(&ERRORS, &[("code", &format!("{code:?}"))], count);
            }
        }
        report.count(&FORWARDED, &[], self.forwarded.get());
        for (data, [forwarded, direct]) in ["namespace", "strict", "database"].into_iter().zip(&self.routed) {
            report.count(&ROUTED, &[("data", data), ("route", "direct")], direct.get());
            report.count(&ROUTED, &[("data", data), ("route", "forwarded")], forwarded.get());
        }
        report.count(&MEMORY_HITS, &[], self.memory_hits.get());
        report.count(&MEMORY_MISSES, &[], self.memory_misses.get());
        if self.malformed.get() + self.hints_not_kept.get() > 0 {
            report.count(&MALFORMED, &[], self.malformed.get());
            report.count(&HINTS_NOT_LOGGED, &[], self.hints_not_kept.get());
        }
    }
}

static REQUESTS: Meaning = counter("requests_total", "Requests taken in, by command.");
static REQUEST_TIMES: Meaning = Meaning {
    name: "request_duration_seconds",
    help: "From a request's last byte to its answer, without waits that were asked for. One request at a time of each connection counts.",
    kind: Kind::Histogram,
};
static ERRORS: Meaning = counter("errors_total", "Requests answered with an error, by code.");
static FORWARDED: Meaning = counter("forwarded_total", "Requests sent on to the core that owns their key.");
static ROUTED: Meaning =
    counter("native_routed_total", "Native requests with keys, by kind of data and by whether they came to the right node and core.");
pub static MEMORY_HITS: Meaning = counter("memory_hits_total", "Reads answered from memory.");
pub static MEMORY_MISSES: Meaning = counter("memory_misses_total", "Reads that memory could not answer.");
static MALFORMED: Meaning = counter("peer_frames_malformed_total", "Links closed, or messages dropped, because what came was no message.");
static HINTS_NOT_LOGGED: Meaning = counter("hints_not_logged_total", "Hints that the log of hints had no room for.");
/// Writes kept for replicas that missed them.
pub static HINTS: Meaning = gauge("hints", "Writes kept for replicas that missed them.");
pub static HINT_BYTES: Meaning = gauge("hint_bytes", "Bytes of the writes kept for replicas that missed them.");
pub static HINTS_SENT: Meaning = counter("hints_sent_total", "Hints that a replica has taken, or does not want.");
pub static HINTS_DROPPED: Meaning = counter("hints_dropped_total", "Hints not kept for want of room, or dropped for their age.");
/// Links to cores of other nodes that are up.
pub static LINKS: Meaning = gauge("links", "Links to cores of other nodes that are up.");
pub static COORDINATED: Meaning = gauge("coordinated", "Requests that this core coordinates now.");
pub static COMING: Meaning =
    gauge("vnodes_coming", "Vnodes that this node has yet to take over, counted for each replication factor that moves.");
pub static TAKEN_OVER: Meaning =
    gauge("vnodes_taken_over", "Vnodes that this node has taken over and that have yet to become its own, counted alike.");
pub static EPOCH: Meaning = gauge("topology_epoch", "Epoch of the topology in use.");
pub static VERSION: Meaning =
    gauge("cluster_version", "Version of what nodes of the cluster keep and say to each other, which all of them know.");
pub static REDIS_DATABASES: Meaning = gauge("redis_database_in_use", "1 for each database of the Redis port that holds anything.");
/// Both are estimates where there are many.
pub static REDIS_KEYS: Meaning = gauge("redis_keys", "Keys of each database of the Redis port.");
pub static KEYS: Meaning = gauge("keys", "Keys that this node has of each namespace.");
pub static NAMESPACES: Meaning =
    gauge("namespace_default_ttl_seconds", "How long keys of a namespace live unless they say; 0: until deleted.");
/// Connections that are open.
pub static CONNECTIONS: Meaning = gauge("connections", "Connections open.");
/// Requests that wait for a disk, a lock, another core or the log.
pub static WAITING: Meaning = gauge("requests_waiting", "Requests that wait for a disk, a lock, another core or the log.");

/// How fast writes go in.
pub static WRITE_RATE: Meaning =
    gauge("write_rate_bytes", "Bytes of writes a second that flushes and merges keep up with; 0 while nothing is slowed.");
/// Writes that were slowed down.
pub static WRITES_SLOWED: Meaning = counter("writes_slowed_total", "Writes that waited for flushes and merges.");
/// Writes that wait for their turn.
pub static WRITES_WAITING: Meaning = gauge("writes_waiting", "Writes that wait for flushes and merges now.");

const _: () = {
    let mut index = 0;
    while index < COMMANDS.len() {
        assert!((COMMANDS[index].kind as usize) < KINDS);
        index += 1;
    }
};

/// Where the shards of a node publish what they count, for the control core and `info`.
#[derive(Default)]
pub struct StatsRegistry {
    /// See `NodeInfo::has_version`. 0: it is not set.
    pub(crate) cluster_version: AtomicU16,
    /// Lines for `info` about the program and its machine.
    pub about: std::sync::OnceLock<String>,
    rows: Mutex<Rows>,
    pub health: super::health::Health,
}

#[derive(Default)]
struct Rows {
    reports: Vec<(u16, Report)>,
    /// Of the node's replicas of a cluster's databases.
    databases: std::collections::BTreeMap<GroupId, Report>,
    stopped: Vec<(u16, String)>,
    /// Cores that find no room on the disk.
    full: Vec<u16>,
    /// Why the data folder counts as lost.
    lost: Option<String>,
    /// Lines for the log of a single node.
    warnings: Vec<String>,
    /// How often each core published.
    beats: Vec<u64>,
    /// What each core has on the disk, and its beats when it said so.
    files: Vec<(u16, u64, Arc<LiveFiles>)>,
    /// The longest time of a request since somebody asked.
    longest: Duration,
    /// Bytes of the data folder; none: nobody has looked yet.
    used_bytes: Option<u64>,
    usage: NodeUsage,
    last_snapshot_s: Option<u64>,
    vnodes: u32,
    memory_limit_bytes: u64,
}

impl StatsRegistry {
    fn rows(&self) -> std::sync::MutexGuard<'_, Rows> {
        // Rows are replaced whole, so a panic elsewhere leaves nothing half done.
        self.rows.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Replaces a core's report.
    pub fn publish(&self, core: u16, report: Report) {
        let mut rows = self.rows();
        rows.reports.retain(|(other, _)| *other != core);
        rows.reports.push((core, report));
        rows.reports.sort_by_key(|(core, _)| *core);
        let at = usize::from(core);
        if rows.beats.len() <= at {
            rows.beats.resize(at + 1, 0);
        }
        rows.beats[at] += 1;
    }

    pub fn publish_databases(&self, group: GroupId, report: Report) {
        self.rows().databases.insert(group, report);
    }

    /// Takes what a core has counted for the whole node since its last call: the longest time, and the use of each namespace.
    pub fn take_from(&self, stats: &Stats, table: &NamespaceTable) {
        let mut rows = self.rows();
        rows.longest = rows.longest.max(stats.longest.take());
        rows.usage.take_from(&stats.usage, table);
    }

    /// By the label of the namespace.
    pub fn usage(&self) -> BTreeMap<String, Usage> {
        self.rows().usage.all().map(|(label, usage)| (label.to_owned(), usage.clone())).collect()
    }

    /// The longest time of a request on all cores, since this was asked last.
    pub fn take_longest(&self) -> Duration {
        std::mem::take(&mut self.rows().longest)
    }

    /// What the data folder takes on its disk.
    pub fn set_used_bytes(&self, bytes: u64) {
        self.rows().used_bytes = Some(bytes);
    }

    pub fn used_bytes(&self) -> Option<u64> {
        self.rows().used_bytes
    }

    /// When the newest snapshot was taken, in seconds since 1970.
    pub fn set_last_snapshot_s(&self, time_s: u64) {
        self.rows().last_snapshot_s = Some(time_s);
    }

    pub fn last_snapshot_s(&self) -> Option<u64> {
        self.rows().last_snapshot_s
    }

    /// `--memory` of the whole node.
    pub fn set_memory_limit_bytes(&self, bytes: u64) {
        self.rows().memory_limit_bytes = bytes;
    }

    pub fn memory_limit_bytes(&self) -> u64 {
        self.rows().memory_limit_bytes
    }

    /// Of the data folder.
    pub(crate) fn set_vnodes(&self, vnodes: u32) {
        self.rows().vnodes = vnodes;
    }

    /// 0: the data folder is not open yet.
    pub fn vnodes(&self) -> u32 {
        self.rows().vnodes
    }

    /// How often each of `cores` has published: a count that stands still is a core that does not turn.
    pub fn beats(&self, cores: usize) -> Vec<u64> {
        let mut beats = self.rows().beats.clone();
        beats.resize(cores, 0);
        beats
    }

    /// Replaces what a core says that it has on the disk.
    pub fn publish_files(&self, core: u16, files: LiveFiles) {
        let mut rows = self.rows();
        let beats = rows.beats.get(usize::from(core)).copied().unwrap_or(0);
        rows.files.retain(|(other, ..)| *other != core);
        rows.files.push((core, beats, Arc::new(files)));
    }

    /// What every core has on the disk, each with a count that rises whenever the core says it anew.
    pub fn files(&self) -> Vec<(u16, u64, Arc<LiveFiles>)> {
        self.rows().files.clone()
    }

    /// Keeps a sentence for the log, as one line. Scripts can say anything, so long ones are cut and a flood is dropped.
    pub fn warn(&self, sentence: &str) {
        let mut rows = self.rows();
        if rows.warnings.len() < WARNINGS_MAX {
            rows.warnings.push(sentence.chars().take(WARNING_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect());
        }
    }

    pub fn take_warnings(&self) -> Vec<String> {
        std::mem::take(&mut self.rows().warnings)
    }

    /// A shard acknowledges nothing any more.
    pub fn stopped(&self, core: u16, why: &str) {
        let mut rows = self.rows();
        if rows.stopped.iter().all(|(other, _)| *other != core) {
            rows.stopped.push((core, why.to_owned()));
        }
    }

    /// A shard finds the disk full, or takes writes again.
    pub fn full(&self, core: u16, is_full: bool) {
        let mut rows = self.rows();
        rows.full.retain(|&other| other != core);
        rows.full.extend(is_full.then_some(core));
    }

    /// Some shard refuses writes because the disk is full.
    pub fn is_full(&self) -> bool {
        !self.rows().full.is_empty()
    }

    /// What is written from now on would be lost: every shard is to stop acknowledging.
    pub fn lose(&self, why: &str) {
        self.rows().lost.get_or_insert(why.to_owned());
    }

    /// Why the data folder counts as lost, if it does.
    pub fn lost(&self) -> Option<String> {
        self.rows().lost.clone()
    }

    /// All shards' figures, labelled by core, and the use of each namespace.
    pub fn report(&self) -> Report {
        let mut whole = Report::new();
        for (core, report) in &self.rows().reports {
            whole.absorb(report.clone(), ("core", &core.to_string()));
        }
        for (group, report) in &self.rows().databases {
            whole.absorb(report.clone(), ("core", &if *group == FIRST { "databases".to_owned() } else { format!("partition-{group}") }));
        }
        self.rows().usage.report(&mut whole);
        whole
    }

    /// The keys that this node has of each namespace that it has counted.
    pub(crate) fn namespace_keys(&self) -> BTreeMap<String, f64> {
        let mut sums = BTreeMap::new();
        for (name, keys) in self.rows().reports.iter().flat_map(|(_, report)| report.by_label(KEYS.name, "namespace")) {
            *sums.entry(name.to_owned()).or_default() += keys;
        }
        sums
    }

    /// The cores and replicas that have stopped, each with a sentence that names it and the cause.
    pub fn stopped_threads(&self) -> Vec<(u16, String)> {
        let say = |(core, why): &(u16, String)| match group_at(*core) {
            Some(group) => (*core, format!("the replica of {} has stopped: {why}", name_of(group))),
            None => (*core, format!("core {core} stopped acknowledging: {why}")),
        };
        self.rows().stopped.iter().map(say).collect()
    }

    /// Why the node does not acknowledge everything, in words.
    pub fn trouble(&self) -> Option<String> {
        if let Some(why) = self.lost() {
            return Some(format!("writes are refused: {why}"));
        }
        self.stopped_threads().into_iter().map(|(_, why)| why).reduce(|all, why| format!("{all}; {why}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_no_latency_even_if_it_ends_earlier_on_another_core() {
        let longest_ms = |kind, answered_ms: u64| {
            let stats = Stats::default();
            stats.pause_until(Mono(5_000_000_000));
            stats.took(kind, None, Mono(0), Mono(answered_ms * 1_000_000));
            stats.longest.get().as_millis()
        };
        for kind in [REDIS, call::KIND] {
            assert_eq!([longest_ms(kind, 4_999), longest_ms(kind, 5_007)], [0, 7]);
        }
        let get = COMMANDS.iter().find(|row| row.name == "get").expect("a command").kind;
        assert_eq!(longest_ms(get, 30), 30, "no pause holds a request to a namespace");
    }
}
