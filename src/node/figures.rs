//! What the admin port shows of a node: its figures, their last minutes, and what an operator should know of them.

mod activity;
mod cards;
mod cluster;
mod cores;
mod feed;
mod namespaces;
mod partitions;
mod ports;
mod sinks;
mod tables;
mod upkeep;

use cards::cards;
use cluster::NodeRow;
pub(crate) use ports::Bound;
use ringkv_base::metrics::{Buckets, Kind, Meaning, Report, gauge};
use ringkv_base::time::Mono;
use ringkv_base::units::{bytes, whole};
use ringkv_config::AdminLogin;
use ringkv_config::Config;
use ringkv_control::Sight;
use ringkv_control::Source;
use ringkv_control::gossip::GossipFigures;
use ringkv_control::overview::{Overview, Trouble};
use ringkv_io::SocketAddr;
use ringkv_io::host;
use ringkv_io::net::tls::NodeTls;
use ringkv_peers::view::DatabasesView;
use ringkv_runtime::health::{self, Ailment, Cause};
use ringkv_runtime::plan::Plan;
use ringkv_runtime::refusals::{REASONS, Reason, Row};
use ringkv_runtime::usage::Usage;
use ringkv_runtime::vitals::Load;
use ringkv_tls::node::date;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

/// The page warns so long before the certificate ends.
const CERTIFICATE_WARNING_S: i64 = 14 * 24 * 3600;

/// Samples of the last 15 minutes.
const EVERY: Duration = Duration::from_secs(5);
const SAMPLES: usize = 180;
/// With less of the disk free, an operator is told.
const FREE_SHARE_MIN: f64 = 0.1;
/// What was refused is shown for so long.
const REFUSED_FOR: Duration = Duration::from_secs(60);

static BADLY_PLACED: Meaning = gauge("vnodes_badly_placed", "Vnodes with too many copies in one rack.");
static LAST_SNAPSHOT: Meaning =
    gauge("last_snapshot_timestamp_seconds", "When this node's newest snapshot was taken, in seconds since 1970; 0 without one.");
static UPTIME: Meaning = gauge("uptime_seconds", "How long the node has run.");
static BUILD: Meaning = Meaning { name: "build_info", help: "1, with the version as its label.", kind: Kind::Gauge };
static UNHEALTHY: Meaning = gauge("unhealthy", "1 for each reason for which this node cannot serve, and /health says 503.");
static DISK_FREE: Meaning = gauge("disk_free_bytes", "Bytes of the data folder's file system that are free for data.");
static DISK_USED: Meaning = gauge("disk_used_bytes", "Bytes that the data folder takes on its file system.");
static DISK_SIZE: Meaning = gauge("disk_size_bytes", "Bytes of the data folder's file system.");
static MEMORY_LIMIT: Meaning = gauge("memory_limit_bytes", "The node's memory budget.");
static MEMORY_RESIDENT: Meaning = gauge("memory_resident_bytes", "Memory that the process has.");

/// The counters at one moment.
#[derive(Clone, Debug, Default)]
struct Sample {
    at: Mono,
    /// Seconds that each core has worked.
    busy: Vec<f64>,
    requests: f64,
    clients: f64,
    errors: f64,
    reads: f64,
    misses: f64,
    times: Buckets,
    /// The longest time of a request since the last sample, in seconds.
    longest: f64,
    memory: f64,
    keys: f64,
    /// What the data folder takes.
    used: f64,
    /// By reason.
    refused: [f64; REASONS.len()],
    /// By the label of the namespace. Older samples have none.
    usage: BTreeMap<String, Usage>,
}

impl Sample {
    /// The share of the time since an earlier sample that each core has worked.
    fn busy_since(&self, before: &Sample) -> Vec<f64> {
        let seconds = self.at.since(before.at).as_secs_f64();
        self.busy.iter().zip(&before.busy).map(|(last, before)| ((last - before) / seconds).clamp(0.0, 1.0)).collect()
    }

    fn load_since(&self, before: &Sample) -> Load {
        let (seconds, busy) = (self.at.since(before.at).as_secs_f64(), self.busy_since(before));
        Load {
            requests_per_s: (self.requests - before.requests).max(0.0) / seconds,
            errors_per_s: (self.errors - before.errors).max(0.0) / seconds,
            busy: busy.iter().fold(0.0, |mean, share| mean + share / busy.len() as f64),
            busiest_core: busy.into_iter().fold(0.0, f64::max),
            latencies: self.times.since(&before.times),
            longest_s: self.longest,
        }
    }
}

/// The last minutes.
#[derive(Default)]
pub(crate) struct History {
    samples: Mutex<VecDeque<Sample>>,
}

impl History {
    /// Takes a sample if it is time, and returns the load since the one before.
    fn turn(&self, now: Mono, measure: impl FnOnce() -> Sample) -> Option<Load> {
        let mut samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        if samples.back().is_some_and(|last| now.since(last.at) < EVERY) {
            return None;
        }
        let sample = Sample { at: now, ..measure() };
        let load = samples.back().map(|before| sample.load_since(before));
        samples.push_back(sample);
        if let Some(old) = samples.iter_mut().nth_back(namespaces::SAMPLES_WITH_USAGE) {
            old.usage.clear();
        }
        if samples.len() > SAMPLES + 1 {
            samples.pop_front();
        }
        load
    }

    fn all(&self) -> Vec<Sample> {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner).iter().cloned().collect()
    }
}

/// `vnodes`: of the data folder.
fn sample(report: &Report, vnodes: u32, longest: Duration) -> Sample {
    let native = |command| report.by_label("requests_total", "command").filter(|(name, _)| *name == command).map(|(_, count)| count).sum();
    // Whoever looks through all keys asks once for each vnode. That is one request to a person. A call counts as a Redis command, too.
    let (scans, calls): (f64, f64) = (native("scan"), native("call"));
    Sample {
        at: Mono::default(),
        busy: cores::busy_seconds(report),
        requests: report.total("requests_total") + report.total("redis_commands_total") - calls - scans + scans / f64::from(vnodes.max(1)),
        clients: report.total("clients"),
        errors: report.total("errors_total") + report.total("redis_errors_total"),
        reads: report.total("peeks_total"),
        misses: report.total("reads_total"),
        times: report.merged("request_duration_seconds"),
        longest: longest.as_secs_f64(),
        memory: report.total("memory_resident_bytes"),
        keys: 0.0,
        used: report.total("disk_used_bytes"),
        refused: refused(report),
        usage: BTreeMap::new(),
    }
}

fn refused(report: &Report) -> [f64; REASONS.len()] {
    let mut counts = [0.0; REASONS.len()];
    for (name, count) in report.by_label("refused_total", "reason") {
        REASONS.iter().position(|row| row.name == name).iter().for_each(|at| counts[*at] += count);
    }
    counts
}

/// The time within which 99 of 100 requests were answered, in seconds. The histogram knows only between which bounds it lies; the longest
/// time is no longer than that.
fn slowest(times: &Buckets, longest: f64) -> Option<f64> {
    let bound = times.quantile(0.99)?;
    let below = times.counts.iter().map(|(bound, _)| *bound).filter(|other| *other < bound).fold(0.0, f64::max);
    Some(if (below..bound).contains(&longest) { longest } else { bound })
}

/// What the control core shows.
pub(crate) struct Figures {
    pub plan: Arc<Plan>,
    /// In a cluster.
    pub gossip: Option<Arc<GossipFigures>>,
    pub history: History,
    pub native: SocketAddr,
    pub bound: OnceLock<Bound>,
    pub data: PathBuf,
    pub memory_bytes: u64,
    pub since: Mono,
    pub admin_login: AdminLogin,
}

impl Figures {
    pub(crate) fn new(config: &Config, plan: &Arc<Plan>, gossip: Option<Arc<GossipFigures>>, native: SocketAddr) -> Figures {
        Figures {
            plan: plan.clone(),
            gossip,
            history: History::default(),
            native,
            bound: OnceLock::new(),
            data: config.data.clone(),
            memory_bytes: config.memory_bytes,
            since: host::mono(),
            admin_login: config.security.admin_login,
        }
    }

    pub(crate) fn report(&self, now: Mono) -> Report {
        let mut report = self.plan.registry.report();
        if let Some(gossip) = &self.gossip {
            gossip.report(&mut report);
        }
        let ailments = self.ailments(now);
        for (cause, name) in Cause::ALL {
            report.count(&UNHEALTHY, &[("reason", name)], u64::from(ailments.iter().any(|ailment| ailment.cause == cause)));
        }
        partitions::report(&self.plan.registry.health.databases(), self.plan.cluster.as_ref().map(|cluster| cluster.node), &mut report);
        upkeep::report(self.own_id(), &self.all_vitals(now), &mut report);
        report.count(&BADLY_PLACED, &[], self.plan.registry.health.bad_placement().map_or(0, |bad| bad.vnodes.into()));
        if let Some(members) = self.plan.registry.health.members() {
            cluster::report(&members, &mut report);
        }
        report.count(&LAST_SNAPSHOT, &[], self.plan.registry.last_snapshot_s().unwrap_or(0));
        report.number(&UPTIME, &[], now.since(self.since).as_secs_f64().round());
        report.count(&BUILD, &[("version", env!("CARGO_PKG_VERSION"))], 1);
        report.count(&MEMORY_LIMIT, &[], self.memory_bytes);
        host::resident_bytes().iter().for_each(|bytes| report.count(&MEMORY_RESIDENT, &[], *bytes));
        self.plan.redis.overdraft.report(&mut report);
        if let Ok((free, size)) = host::disk_room(&self.data) {
            // What a full disk has left is for flushes and merges.
            report.count(&DISK_FREE, &[], free.saturating_sub(report.total("disk_kept_free_bytes") as u64));
            report.count(&DISK_SIZE, &[], size);
        }
        self.plan.registry.used_bytes().iter().for_each(|bytes| report.count(&DISK_USED, &[], *bytes));
        report
    }

    /// Looks at everything now and then, for the lines of the page.
    pub(crate) fn turn(&self, now: Mono) {
        let registry = &self.plan.registry;
        let load = self.history.turn(now, || {
            let report = self.report(now);
            let keys = self.keys(&report, &self.databases(&report));
            Sample { keys, usage: registry.usage(), ..sample(&report, registry.vnodes(), registry.take_longest()) }
        });
        if let Some(load) = load {
            registry.health.publish_load(load);
        }
    }

    /// A node that is alone counts its databases itself. In a cluster the leader does.
    fn databases(&self, report: &Report) -> DatabasesView {
        if self.plan.cluster.is_some() {
            return self.plan.registry.health.databases();
        }
        // A spread database has keys on several cores.
        let keys_of = |number: u8| {
            let of_cores = report.by_label("redis_keys", "database").filter(|(other, _)| other.parse() == Ok(number));
            of_cores.map(|(_, keys)| keys as u64).reduce(|sum, keys| sum + keys)
        };
        let in_use: BTreeSet<u8> =
            report.by_label("redis_database_in_use", "database").filter_map(|(number, _)| number.parse().ok()).collect();
        let keys = in_use.into_iter().map(|number| (number, keys_of(number))).collect();
        DatabasesView { keys: Some(keys), is_current: true, ..DatabasesView::default() }
    }

    /// The keys of which this node has a copy.
    fn keys(&self, report: &Report, databases: &DatabasesView) -> f64 {
        let of_databases: f64 = databases.keys.iter().flatten().filter_map(|(_, keys)| *keys).map(|keys| keys as f64).sum();
        let share_of = |node| {
            let here: u64 = databases.replicas_on(node).filter_map(|(partition, _)| partition.keys).sum();
            here as f64 / databases.in_use().filter_map(|partition| partition.keys).sum::<u64>().max(1) as f64
        };
        report.total("keys") + of_databases * self.plan.cluster.as_ref().map_or(1.0, |cluster| share_of(cluster.node))
    }

    /// Why the node cannot serve.
    pub(crate) fn ailments(&self, now: Mono) -> Vec<Ailment> {
        health::ailments(&self.plan, now, host::wall_ms())
    }

    fn own_id(&self) -> u64 {
        self.plan.cluster.as_ref().map_or(0, |cluster| cluster.node)
    }

    fn all_vitals(&self, now: Mono) -> BTreeMap<u64, ringkv_runtime::vitals::Vitals> {
        health::all_vitals(&self.plan, now, host::wall_ms())
    }

    /// What `/health` says. `ignored` is a cause that does not count.
    pub(crate) fn health_at(&self, now: Mono, ignored: Option<Cause>) -> Result<(), String> {
        self.ailments(now).into_iter().find(|ailment| Some(ailment.cause) != ignored).map_or(Ok(()), |ailment| Err(ailment.why))
    }

    /// What this node refuses, or has refused within the last minute.
    fn refusals(&self, now: Mono, report: &Report, is_minority: bool) -> Vec<Trouble> {
        let (data, registry) = (self.data.display(), &self.plan.registry);
        let before = self.history.all().into_iter().rfind(|sample| now.since(sample.at) >= REFUSED_FOR);
        let before = before.map_or([0.0; REASONS.len()], |sample| sample.refused);
        let lately = refused(report).into_iter().zip(before).map(|(count, before)| count - before);
        let told = |(row, count): (&Row, f64)| {
            let (what, remedy) = match row.reason {
                // These are known before anybody is refused, and when they are over.
                Reason::Stopped => (registry.trouble()?, row.remedy.to_owned()),
                Reason::DiskFull if registry.is_full() => (row.what.to_owned(), format!("{} The data is in {data}.", row.remedy)),
                Reason::DiskFull => return None,
                _ if count > 0.0 => {
                    let remedy = Cause::CutOff.remedy().filter(|_| is_minority && row.reason == Reason::Replicas).unwrap_or(row.remedy);
                    (format!("{} {} in the last minute.", row.what, whole(count)), remedy.to_owned())
                }
                _ => return None,
            };
            Some(Trouble { what, remedy })
        };
        REASONS.iter().zip(lately).filter_map(told).collect()
    }

    /// Why the node cannot serve comes first, then what users notice. `minority`: see `Health::minority`.
    fn troubles(&self, now: Mono, report: &Report, nodes: &[NodeRow], minority: Option<String>) -> Vec<Trouble> {
        let (is_minority, mut ailments) = (minority.is_some(), self.ailments(now));
        // The page says it at once, and `/health` only if it lasts.
        ailments.retain(|ailment| ailment.cause != Cause::CutOff);
        ailments.extend(minority.map(|why| Ailment { cause: Cause::CutOff, why }));
        if ailments.is_empty() {
            ailments.extend(self.plan.registry.health.databases().outage().map(|why| Ailment { cause: Cause::Databases, why }));
        }
        ailments.sort_by_key(|ailment| ailment.cause);
        let trouble = |ailment: &Ailment| Some(Trouble { what: sentence(&ailment.why), remedy: ailment.cause.remedy()?.to_owned() });
        let mut all: Vec<Trouble> = ailments.iter().filter_map(trouble).chain(self.refusals(now, report, is_minority)).collect();
        let mut tell = |what: String, remedy: String| all.push(Trouble { what, remedy });
        let (data, registry) = (self.data.display(), &self.plan.registry);
        let (free, size) = (report.total("disk_free_bytes"), report.total("disk_size_bytes"));
        if !registry.is_full() && size > 0.0 && free / size < FREE_SHARE_MIN {
            tell(format!("The disk has only {} left.", bytes(free)), format!("Make room beside {data}, or add a node."));
        }
        if let Some(registry) = self.plan.cluster.as_ref().and_then(|cluster| cluster.registry.as_ref()) {
            for trouble in registry.clock_troubles(host::mono(), host::wall_ms()) {
                tell(trouble, "Set the clock, as with chrony or systemd-timesyncd.".into());
            }
        }
        for Trouble { what, remedy } in cluster::troubles(nodes).into_iter().filter(|_| !is_minority) {
            tell(what, remedy);
        }
        for outage in registry.health.databases().namespace_outages().filter(|_| !is_minority) {
            tell(sentence(&outage), "Start the nodes that are down, and see to those that are unhealthy.".into());
        }
        if let Some(bad) = registry.health.bad_placement() {
            tell(sentence(&bad.what), sentence(bad.remedy));
        }
        if report.total("writes_waiting") > 0.0 {
            tell("Writes wait for the disk.".into(), "It does not keep up with merging. Add a node, or write less at once.".into());
        }
        all.extend(upkeep::troubles(self.own_id(), &self.all_vitals(now)));
        all.extend(sinks::troubles(report));
        all.extend(feed::troubles(report).into_iter().filter(|_| !is_minority));
        all
    }
}

impl Source for Figures {
    fn metrics(&self) -> String {
        self.report(host::mono()).prometheus()
    }

    fn health(&self) -> Result<(), String> {
        self.health_at(host::mono(), None)
    }

    fn health_without_databases(&self) -> Result<(), String> {
        self.health_at(host::mono(), Some(Cause::Databases))
    }

    fn outages(&self) -> Vec<String> {
        let health = &self.plan.registry.health;
        health.partitions_down().into_values().chain(health.databases().namespace_outages()).collect()
    }

    fn info(&self) -> String {
        let state = self.health().err().unwrap_or_else(|| "ok".to_owned());
        format!("state:{state}\ncores:{}\n{}", self.plan.cores, self.report(host::mono()).info())
    }

    fn overview(&self, sight: Sight) -> Overview {
        let mut overview = self.overview_at(host::mono());
        overview.tables.retain(|table| sight == Sight::KeyNames || !activity::TITLES.contains(&table.title));
        if let Some(taken_s) = self.plan.registry.last_snapshot_s() {
            overview.about +=
                &format!(", last snapshot {} ago", age(Duration::from_secs((host::wall_ms() / 1000).saturating_sub(taken_s))));
        }
        if let Some(ends_s) = NodeTls::current().map(|tls| tls.credentials.ends_s) {
            overview.about += &format!(", certificate until {}", date(ends_s));
            // One that has ended is among the troubles already.
            if (0..CERTIFICATE_WARNING_S).contains(&(ends_s - (host::wall_ms() / 1000) as i64)) {
                let remedy = "Replace its files; the node takes them without a restart.".to_owned();
                overview.troubles.push(Trouble { what: format!("The certificate is valid only until {}.", date(ends_s)), remedy });
            }
        }
        overview
    }

    fn note_addresses(&self, admin: SocketAddr, gossip: Option<SocketAddr>) {
        self.bound.get_or_init(|| Bound { admin, gossip });
    }

    fn admits(&self, from: SocketAddr, login: Option<(&[u8], &[u8])>) -> Option<Sight> {
        super::security::admits(&self.plan, self.admin_login, from, login)
    }
}

impl Figures {
    /// The page as it is at that time.
    pub(crate) fn overview_at(&self, now: Mono) -> Overview {
        let minority = self.plan.registry.health.minority();
        let (report, nodes) = (self.report(now), cluster::nodes(&self.plan, now, minority.is_some()));
        let databases = self.databases(&report);
        let activity = self.plan.registry.health.activity();
        let uptime = age(now.since(self.since));
        Overview {
            title: format!("at {}", self.native),
            about: format!(
                "version {}, {} core{}, up {uptime}",
                env!("CARGO_PKG_VERSION"),
                self.plan.cores,
                if self.plan.cores == 1 { "" } else { "s" }
            ),
            cluster: self
                .plan
                .registry
                .health
                .members()
                .map(|members| cluster::summary(&nodes, &databases, members.topology.is_founded(), minority.is_some())),
            troubles: self.troubles(now, &report, &nodes, minority),
            nodes: tables::nodes(&nodes, &databases),
            moves: self
                .plan
                .registry
                .health
                .moves()
                .into_iter()
                .chain(upkeep::progress(&self.all_vitals(now)))
                .map(|words| sentence(&words))
                .collect(),
            cards: cards(&self.history.all(), &report, self.memory_bytes, self.keys(&report, &databases)),
            tables: vec![
                partitions::table(&databases),
                feed::table(&report),
                sinks::table(&report),
                activity::hot_keys(&activity),
                activity::slow_commands(&activity, host::wall_ms() / 1000),
                cores::table(&self.history.all(), &report, self.plan.cluster.is_none()),
                tables::databases(&databases),
                cores::spread(&report),
                namespaces::table(&report, (now, &self.plan.registry.usage()), &self.history.all(), self.plan.cluster.is_some()),
                ports::table(self),
            ],
        }
    }
}

/// With a capital and a full stop.
fn sentence(words: &str) -> String {
    let mut letters = words.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).chain(['.']).collect()
}

fn count(value: f64) -> String {
    match value {
        ..10.0 if value > 0.0 => format!("{value:.1}"),
        ..10_000.0 => format!("{value:.0}"),
        ..10_000_000.0 => format!("{:.0}k", value / 1e3),
        _ => format!("{:.0}M", value / 1e6),
    }
}

fn percent(share: f64) -> String {
    format!("{:.0}\u{a0}%", 100.0 * share)
}

fn time(seconds: f64) -> String {
    match seconds {
        ..0.01 => format!("{} ms", (seconds * 1e5).round() / 100.0),
        ..0.9995 => format!("{:.0} ms", seconds * 1e3),
        f64::INFINITY => "over 5 s".to_owned(),
        _ => format!("{} s", (seconds * 10.0).round() / 10.0),
    }
}

fn age(time: Duration) -> String {
    let seconds = time.as_secs();
    match seconds {
        ..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    static REQUESTS: Meaning = ringkv_base::metrics::counter("requests_total", "");

    #[test]
    fn amounts_are_short() {
        assert_eq!([0.0, 0.4, 99.0, 12_345.0, 2e7].map(count), ["0", "0.4", "99", "12k", "20M"]);
        assert_eq!([0.0, 1536.0, 3e9, 5e13].map(bytes), ["0 B", "1.5 KiB", "2.8 GiB", "45 TiB"]);
        assert_eq!([0.0001, 0.0025, 0.28834, 1.0, f64::INFINITY].map(time), ["0.1 ms", "2.5 ms", "288 ms", "1 s", "over 5 s"]);
        assert_eq!([0.0, 999.0, 1_000.0, 1_234_567.0].map(whole), ["0", "999", "1,000", "1,234,567"]);
        assert_eq!([90, 600, 90_000, 900_000].map(|seconds| age(Duration::from_secs(seconds))), ["90 s", "10 min", "25 h", "10 days"]);
    }

    #[test]
    fn a_scan_is_one_request_and_times_are_as_they_were() {
        let mut report = Report::new();
        report.count(&REQUESTS, &[("command", "scan")], 4096);
        report.count(&REQUESTS, &[("command", "put")], 3);
        assert_eq!(sample(&report, 4096, Duration::ZERO).requests, 4.0);
        let times = Buckets { counts: vec![(0.25, 98), (1.0, 1), (f64::INFINITY, 0)], sum: 1.0 };
        assert_eq!(slowest(&times, 0.288), Some(0.288));
        // Measured just before or after the others.
        assert_eq!(slowest(&times, 0.1), Some(1.0));
        assert_eq!(slowest(&Buckets::default(), 0.1), None);
    }

    #[test]
    fn the_last_minutes_are_rates_and_no_more_are_kept() {
        let history = History::default();
        let at = |seconds: u64| Mono(seconds * 1_000_000_000);
        for seconds in 0..2_000 {
            history.turn(at(seconds), || {
                let mut report = Report::new();
                report.count(&REQUESTS, &[], seconds * 7);
                sample(&report, 1, Duration::ZERO)
            });
        }
        let samples = history.all();
        assert_eq!(samples.len(), SAMPLES + 1);
        let cards = cards(&samples, &Report::new(), 1 << 30, 0.0);
        assert_eq!((cards[1].value.as_str(), cards[1].points.len()), ("7.0", SAMPLES));
        let few = super::cards(&samples[..3], &Report::new(), 1 << 30, 0.0);
        assert_eq!((few[1].points.len(), few[1].points.iter().flatten().count()), (SAMPLES, 2));
    }
}
