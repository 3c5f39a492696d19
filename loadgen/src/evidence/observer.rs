//! Asks the nodes during the counted time, each from a thread of its own, so that a silent one holds up nobody.
//!
//! Pings show when a node is away. Its metrics cost it a moment, so they are read only a few times.

use super::{Absence, Equipment, Evidence, Sample, Testimony};
use crate::data_type::DataType;
use crate::options::Options;
use crate::protocol::{Protocol, Server, Stream, handshake};
use ringkv::client::{Client, ClientConfig, ClientError};
use std::collections::BTreeMap;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

const PING_EVERY: Duration = Duration::from_millis(250);
/// A node is away if it does not answer within this time.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// The first share reads the metrics after each of so many parts of the run, and the others only at both ends.
const PARTS: u32 = 8;
const PART_MIN: Duration = Duration::from_secs(2);
/// Further absences of a node lengthen its last one.
const ABSENCES_MAX: usize = 100;

pub struct Observer<'a> {
    pub options: &'a Options,
    pub credential: &'a [u8],
    pub server: &'a Server,
    pub namespace: u32,
    pub counted_from: Instant,
    /// None: the run ends with its last request.
    pub counted: Option<Duration>,
}

/// Set when the load is over.
#[derive(Default)]
struct End(Mutex<bool>, Condvar);

impl End {
    /// Returns whether the load is over.
    fn wait_until(&self, at: Instant) -> bool {
        let (is_over, left) = (self.0.lock().unwrap_or_else(PoisonError::into_inner), at.saturating_duration_since(Instant::now()));
        *self.1.wait_timeout_while(is_over, left, |is_over| !*is_over).unwrap_or_else(PoisonError::into_inner).0
    }
}

/// Sets the end when it is dropped, also by a panic.
struct Running<'a>(&'a End);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        *self.0.0.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.0.1.notify_all();
    }
}

enum Line {
    Native(Box<Client>),
    Text(Box<Stream>),
}

impl Observer<'_> {
    /// Watches the nodes while the load runs.
    pub fn during<T>(&self, load: impl FnOnce() -> T) -> (T, Evidence) {
        let Observer { options, server, .. } = self;
        let (addresses, end) = (if server.nodes.is_empty() { &options.target.addresses } else { &server.nodes }, &End::default());
        std::thread::scope(|scope| {
            let running = Running(end);
            let threads = Vec::from_iter(addresses.iter().map(|address| scope.spawn(move || self.watch(address, end))));
            let outcome = load();
            drop(running);
            let (nodes, infos): (_, Vec<_>) = threads.into_iter().map(|thread| thread.join().expect("it does not panic")).unzip();
            let terms = infos.iter().find_map(|info| self.terms(info)).unwrap_or_default();
            (outcome, Evidence { cluster: server.cluster_id.map(|id| format!("{id:x}")).unwrap_or_default(), terms, nodes })
        })
    }

    /// Also returns the node's last `info`.
    fn watch(&self, address: &str, end: &End) -> (Testimony, String) {
        let (mut node, mut last) = (Testimony { address: address.to_owned(), ..Testimony::default() }, String::new());
        let until = self.counted.map(|counted| self.counted_from + counted);
        let part = self.counted.filter(|_| self.options.share.number == 1).map(|counted| PART_MIN.max(counted / PARTS));
        let (mut line, mut next, mut sample_at) = (self.connect(address).ok(), self.counted_from, Some(self.counted_from));
        loop {
            let is_last = end.wait_until(next) || until.is_some_and(|until| Instant::now() >= until);
            let (asked, is_away) = (Instant::now(), node.absences.last().is_some_and(|it| it.until_s.is_none()));
            let at_s = asked.saturating_duration_since(self.counted_from).as_secs_f64();
            if is_last && is_away {
                return (node, last);
            }
            let wants_info = is_last || is_away || sample_at.is_some_and(|at| asked >= at);
            match self.ask(address, &mut line, wants_info) {
                Ok(info) => {
                    node.absences
                        .last_mut()
                        .into_iter()
                        .for_each(|it| _ = it.until_s.get_or_insert(self.counted_from.elapsed().as_secs_f64()));
                    if wants_info {
                        // A new connection may have taken long, and the answer itself did not.
                        node.take(&info, self.commands(), self.counted_from.elapsed().as_secs_f64());
                        (last, sample_at) = (info, part.map(|part| asked + part));
                    }
                }
                Err(why) => node.miss(at_s, why),
            }
            if is_last {
                return (node, last);
            }
            next = until.into_iter().fold(asked + PING_EVERY, Instant::min);
        }
    }

    /// Each request of the load is one of these. In a cluster, writes of strings also fetch versions with `namespace_call`.
    fn commands(&self) -> &'static [&'static str] {
        if self.options.data_type == DataType::String { &["get", "put", "delete"] } else { &["call", "namespace_call"] }
    }

    fn connect(&self, address: &str) -> Result<Line, String> {
        let target = &self.options.target;
        if target.protocol != Protocol::Native {
            let stream = handshake::connect(target, address, self.credential).map_err(|why| why.to_string())?.stream;
            stream.set_nonblocking(false).and_then(|()| stream.set_read_timeout(Some(SILENCE_MAX))).map_err(|why| why.to_string())?;
            return Ok(Line::Text(stream.into()));
        }
        let config = ClientConfig {
            addresses: vec![address.to_owned()],
            credential: self.credential.to_vec(),
            client_name: "loadgen".to_owned(),
            connect_timeout: SILENCE_MAX,
            request_timeout: SILENCE_MAX,
            retries: 0,
            single_connection: true,
            follow_ring: false,
            ..ClientConfig::default()
        };
        let config = target.tls.iter().fold(config, |config, tls| config.with_tls(tls.ca.as_deref()));
        Client::connect(config).map(|client| Line::Native(client.into())).map_err(|why| why.to_string())
    }

    /// Returns lines of `name:value`. A refusal is an answer, too.
    fn ask(&self, address: &str, kept: &mut Option<Line>, wants_info: bool) -> Result<String, String> {
        let mut line = kept.take().map_or_else(|| self.connect(address), Ok)?;
        let info = match &mut line {
            Line::Text(stream) => handshake::info(stream, self.options.target.protocol).map_err(|why| why.to_string())?,
            Line::Native(client) => match if wants_info { client.info() } else { client.ping().map(|()| String::new()) } {
                Err(ClientError::Failed { message, .. }) => format!("refused:{message}"),
                info => info.map_err(|why| why.to_string())?,
            },
        };
        *kept = Some(line);
        Ok(info)
    }

    fn terms(&self, info: &str) -> Option<String> {
        let (name, row) = info.lines().find_map(|line| line.strip_prefix("namespace_")?.split_once(&format!(":id={} ", self.namespace)))?;
        if self.options.uses_database() {
            return Some("database 0, with the copies and the durability of the cluster's databases".to_owned());
        }
        let word = |name: &str| row.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
        let kind = info.split_once(&format!("namespace_info.namespace={name}.kind=")).and_then(|(_, rest)| rest.split('.').next());
        let copies = word("rf").and_then(|rf| rf.parse().ok()).unwrap_or(1).min(self.server.nodes.len().max(1));
        let levels = self.options.level.map_or(word("level").unwrap_or("one").to_owned(), |levels| levels.to_string());
        let (read, write) = levels.split_once(',').unwrap_or((&levels, &levels));
        let levels = if kind == Some("strict") { "strict".to_owned() } else { format!("reads at {read}, writes at {write}") };
        Some(format!("{copies} {}, {levels}, durability {}", if copies == 1 { "copy" } else { "copies" }, word("durability")?))
    }
}

impl Testimony {
    fn miss(&mut self, at_s: f64, why: String) {
        let is_full = self.absences.len() == ABSENCES_MAX;
        self.trouble = Some(why);
        match self.absences.last_mut() {
            Some(last) if is_full || last.until_s.is_none() => last.until_s = None,
            _ => self.absences.push(Absence { from_s: at_s, until_s: None }),
        }
        // It may start again, with all counters at 0.
        self.samples.clear();
    }

    /// Takes an `info` that has arrived at this time.
    fn take(&mut self, info: &str, commands: &[&str], at_s: f64) {
        let lines: BTreeMap<&str, &str> = info.lines().filter_map(|line| line.split_once(':')).collect();
        let text = |name: &str| lines.get(name).map(|text| text.replace(char::is_control, " "));
        let number = |name: &str| lines.get(name).and_then(|text| text.parse().ok()).filter(|it| (0.0..1e16).contains(it)).unwrap_or(0.0);
        let sum = |name: &str| lines.keys().filter(|key| key.split('.').next() == Some(name)).map(|key| number(key)).sum::<f64>().abs();
        // An answer that was slow makes the start look earlier.
        let counted_from_ms = Some((number("server_time_usec") / 1e3 - at_s * 1e3) as u64).filter(|ms| *ms > 0);
        self.counted_from_unix_ms = self.counted_from_unix_ms.max(counted_from_ms);
        self.trouble = text("refused").or(self.trouble.take());
        if !lines.contains_key("vnodes") {
            return;
        }
        let [release, io, disk] = ["release", "io", "disk"].map(|name| text(name).unwrap_or_default());
        let [cores, memory_bytes, disk_bytes] = ["cores", "memory_limit_bytes", "disk_size_bytes"].map(number);
        self.equipment = Equipment { release, cores, memory_bytes, io, disk, disk_bytes };
        self.samples.push(Sample {
            at_s,
            requests: commands.iter().map(|name| number(&format!("requests_total.command={name}"))).sum(),
            busy_s: number("busy_seconds_total"),
            memory_hits: number("memory_hits_total"),
            memory_misses: number("memory_misses_total"),
            disk_reads: number("disk_reads_total"),
            background_read_bytes: sum("background_read_bytes_total"),
            background_written_bytes: sum("background_written_bytes_total"),
            writes_slowed: number("writes_slowed_total"),
            hints: number("hints") + number("hints_dropped_total"),
            timed: number("timed_requests"),
            timed_s: number("timed_seconds"),
            backlog: number("compaction_backlog_ratio"),
        });
    }
}
