//! Reads what all replicas of a namespace owe to one sink. The shipper and the tap are built on it.
//!
//! Each core has a *line*, so one slow node delays no other. `poll` gives the calls that are due, and `on_answer` takes their answers.
//! `settle` ends a batch, and the line's next call confirms it.
//!
//! A line asks on while earlier batches are under way, so that no cell waits for a round trip before its own. A claim covers all earlier
//! cells of its vnode. So batches count in their order, and a vnode that fails in one fails in all that were asked for behind it.

use crate::Planted;
use crate::resolved::{Cover, Report, Resolver};
use crate::wire::Wire;
use crate::words::{Ask, Batch, Claim, Description, NO_SINK, Notice, Part, Standing, Take};
use ringkv_base::record::core_of;
use ringkv_base::time::Mono;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// The pause after a failure, and the least time between two requests for the topology.
pub(crate) const RETRY_AFTER: Duration = Duration::from_millis(200);
/// The topology is read this often, in case all known nodes have gone.
const DESCRIBE_EVERY: Duration = Duration::from_secs(10);

/// A node's id and one of its cores.
pub type Core = (u64, u16);
/// A number that rises with each batch, and its core.
pub type BatchId = (u64, Core);

/// Where a call goes. Each target has one call at a time, so it names the answer too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// Any node of the source.
    Source,
    Replica(Core),
    /// Any node of the sink, on the connection with this number, or on that for news.
    Sink(Option<u16>),
}

/// The bytes of an answer, or why there is none.
pub type Answer = Result<Vec<u8>, String>;

/// How a source reads.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    pub sink: u64,
    pub part: Part,
    pub batch_bytes: u32,
    /// A line holds at most this many batches. It asks for none while they have `batch_bytes` together.
    pub window: usize,
    /// The least time between two calls to a core, while it has cells and while it has none.
    pub busy_pause: Duration,
    pub idle_pause: Duration,
}

struct Held {
    number: u64,
    batch: Batch,
    bytes: usize,
    failed: BTreeSet<u32>,
    is_settled: bool,
}

impl Held {
    fn claims(&self) -> impl Iterator<Item = Claim> {
        self.batch.parcels.iter().map(|parcel| parcel.claim.clone()).filter(|claim| !self.failed.contains(&claim.vnode))
    }
}

/// A call for a batch.
struct Asking {
    at: Mono,
    /// It confirms this many of the line's claims.
    claims: usize,
    failed: BTreeSet<u32>,
}

#[derive(Default)]
struct Line {
    asking: Option<Asking>,
    due: Mono,
    held: VecDeque<Held>,
    life: u64,
    claims: Vec<Claim>,
    /// Vnodes that have failed, and until when they are left out.
    skipped: BTreeMap<u32, Mono>,
    fenced: Vec<u32>,
    notices: Vec<Notice>,
    scans: u32,
}

impl Line {
    fn has_room(&self, reading: &Reading) -> bool {
        let bytes = || self.held.iter().map(|held| held.bytes).sum::<usize>();
        self.asking.is_none() && self.held.len() < reading.window && bytes() < reading.batch_bytes as usize
    }
}

/// See the module.
pub struct Source {
    name: String,
    reading: Reading,
    pub map: Description,
    lines: BTreeMap<Core, Line>,
    batches: u64,
    pub resolver: Resolver,
    cover: Cover,
    has_reports: bool,
    /// `None` while the topology is being asked for.
    describe_at: Option<Mono>,
    described: Mono,
    /// The last failure of a call.
    pub trouble: Option<String>,
    /// Why the sink is gone for good.
    pub end: Option<String>,
}

impl Source {
    pub fn new(name: &str, map: Description, reading: Reading, now: Mono) -> Source {
        let (lines, resolver, cover) = Default::default();
        let (name, describe_at) = (name.to_owned(), Some(now.plus(DESCRIBE_EVERY)));
        let mut source = Source {
            name,
            reading,
            map,
            lines,
            batches: 0,
            resolver,
            cover,
            has_reports: false,
            describe_at,
            described: now,
            trouble: None,
            end: None,
        };
        source.set_lines();
        source
    }

    fn set_lines(&mut self) {
        let cores = Vec::from_iter(self.map.nodes.iter().flat_map(|node| (0..node.cores).map(|core| (node.id, core))));
        self.lines.retain(|core, line| line.asking.is_some() || !line.held.is_empty() || cores.contains(core));
        cores.into_iter().for_each(|core| _ = self.lines.entry(core).or_default());
    }

    fn describe_soon(&mut self) {
        self.describe_at = self.describe_at.map(|at| at.min(self.described.plus(RETRY_AFTER)));
    }

    /// Appends the calls that are due.
    pub fn poll(&mut self, now: Mono, calls: &mut Vec<(Target, Ask)>) {
        if self.describe_at.take_if(|at| *at <= now).is_some() {
            calls.push((Target::Source, Ask::Describe { name: self.name.clone() }));
        }
        let Reading { sink, part, batch_bytes: bytes_max, .. } = self.reading;
        for (core, line) in self.lines.iter_mut().filter(|(_, line)| line.due <= now && line.has_room(&self.reading)) {
            line.skipped.retain(|_, until| now < *until);
            line.asking = Some(Asking { at: now, claims: line.claims.len(), failed: BTreeSet::new() });
            let under_way = line.held.iter().filter(|held| held.batch.life == line.life).flat_map(Held::claims).collect();
            let (skipped, fenced, claims) = (line.skipped.keys().copied().collect(), std::mem::take(&mut line.fenced), line.claims.clone());
            let (namespace, life, resolved_ms) = (self.map.namespace, line.life, self.cover.until_ms);
            let take = Take { namespace, sink, part, bytes_max, life, claims, under_way, skipped, fenced, resolved_ms };
            calls.push((Target::Replica(*core), Ask::Take { take }));
        }
    }

    /// When `poll` has calls next, unless an answer comes first.
    pub fn next_due(&self) -> Option<Mono> {
        self.lines.values().filter(|line| line.has_room(&self.reading)).map(|line| line.due).chain(self.describe_at).min()
    }

    pub fn is_asking(&self) -> bool {
        self.lines.values().any(|line| line.asking.is_some())
    }

    pub fn on_answer(&mut self, now: Mono, target: Target, answer: Answer) {
        let Target::Replica(core) = target else { return self.on_description(now, answer) };
        let Some((asking, line)) = self.lines.get_mut(&core).and_then(|line| Some((line.asking.take()?, line))) else { return };
        match answer.and_then(|bytes| Batch::decode(&bytes).map_err(|why| why.to_string())) {
            Ok(mut batch) => {
                let is_newer = batch.epoch > self.map.epoch;
                line.claims.drain(..if batch.life == line.life { asking.claims } else { line.claims.len() });
                (line.life, line.notices, line.scans) = (batch.life, std::mem::take(&mut batch.notices), batch.scans);
                let pause = if batch.parcels.is_empty() { self.reading.idle_pause } else { self.reading.busy_pause };
                line.due = if batch.has_more { now } else { asking.at.plus(pause) };
                let bytes = batch.parcels.iter().map(|parcel| parcel.cells.0.len()).sum();
                self.batches += 1;
                line.held.push_back(Held { number: self.batches, batch, bytes, failed: asking.failed, is_settled: false });
                if is_newer {
                    self.describe_soon();
                }
            }
            Err(why) => {
                (line.due, line.notices) = (now.plus(RETRY_AFTER), Vec::new());
                self.trouble = Some(format!("node {}: {why}", core.0));
                self.describe_soon();
            }
        }
    }

    fn on_description(&mut self, now: Mono, answer: Answer) {
        (self.describe_at, self.described) = (Some(now.plus(DESCRIBE_EVERY)), now);
        match answer.and_then(|bytes| Description::decode(&bytes).map_err(|why| why.to_string())) {
            // The node is behind.
            Ok(map) if map.epoch < self.map.epoch || map.namespace < self.map.namespace => self.describe_soon(),
            Ok(map) if map.ties.sink(self.reading.sink).is_some_and(|sink| sink.lineage == map.lineage) => {
                self.map = map;
                self.set_lines();
            }
            Ok(_) => self.end = Some(format!("{NO_SINK} the namespace {} no longer has this sink", self.name)),
            Err(why) if why.starts_with(NO_SINK) => self.end = Some(why),
            Err(why) => {
                self.trouble = Some(why);
                self.describe_soon();
            }
        }
    }

    /// The batches that are not settled, the oldest first.
    pub fn held(&self) -> Vec<BatchId> {
        let all = self.lines.iter().flat_map(|(core, line)| line.held.iter().map(move |held| (held, *core)));
        let mut open = Vec::from_iter(all.filter(|(held, _)| !held.is_settled).map(|(held, core)| (held.number, core)));
        open.sort_unstable();
        open
    }

    pub fn batch(&self, (number, core): BatchId) -> Option<&Batch> {
        self.lines.get(&core)?.held.iter().find(|held| held.number == number).map(|held| &held.batch)
    }

    /// Ends a batch. The sink has all its parcels, except those of the `failed` vnodes.
    pub fn settle(&mut self, now: Mono, (number, core): BatchId, failed: &[u32]) {
        let Some(line) = self.lines.get_mut(&core) else { return };
        let last = if Planted::LaterBatchConfirms.is_in(self.resolver.planted) { number } else { u64::MAX };
        for held in line.held.iter_mut().filter(|held| (number..=last).contains(&held.number)) {
            held.is_settled |= held.number == number;
            held.failed.extend(failed);
        }
        line.asking.iter_mut().for_each(|asking| asking.failed.extend(failed));
        line.skipped.extend(failed.iter().map(|vnode| (*vnode, now.plus(RETRY_AFTER))));
        let count = line.held.iter().take_while(|held| held.is_settled).count();
        for held in line.held.drain(..count) {
            line.claims.extend(held.claims().filter(|_| held.batch.life == line.life));
            let Batch { epoch, cores, time_ms, standings, .. } = held.batch;
            let stuck = held.failed.into_iter().map(|vnode| Standing { vnode, passed_ms: 0, exact_ms: 0 });
            let standings = standings.into_iter().chain(stuck).map(|standing| (standing.vnode, standing)).collect();
            self.resolver.add(core, Report { epoch, cores, time_ms, standings });
            self.has_reports = true;
        }
    }

    /// Tells the owners of a vnode that the sink's fence refuses its cells. One of them then begins a session (S7).
    pub fn note_fenced(&mut self, vnode: u32) {
        for seat in self.map.vnodes.get(vnode as usize).into_iter().flat_map(|seats| &seats.owners) {
            let node = self.map.nodes.get(usize::from(*seat)).filter(|node| node.cores > 0);
            if let Some(line) = node.and_then(|node| self.lines.get_mut(&(node.id, core_of(vnode, node.cores))))
                && !line.fenced.contains(&vnode)
            {
                line.fenced.push(vnode);
            }
        }
    }

    /// What the settled batches have brought. It looks at every vnode.
    pub fn advance(&mut self) -> Cover {
        if std::mem::take(&mut self.has_reports) {
            self.cover = self.resolver.advance(&self.map, self.reading.part);
        }
        self.cover
    }

    pub fn notices(&self) -> Vec<Notice> {
        self.lines.values().flat_map(|line| &line.notices).copied().collect()
    }

    /// Those of one core's last batch.
    pub fn notices_of(&self, core: Core) -> &[Notice] {
        self.lines.get(&core).map_or(&[], |line| &line.notices)
    }

    /// How many replicas of vnodes have yet to be scanned.
    pub fn scans(&self) -> u64 {
        self.lines.values().map(|line| u64::from(line.scans)).sum()
    }
}

/// The ids of cells that have arrived lately. All replicas owe the same cells at about the same time, so this drops most copies.
#[derive(Default)]
pub(crate) struct Arrived {
    newer: ringkv_base::map::Map<u128, ()>,
    older: ringkv_base::map::Map<u128, ()>,
}

impl Arrived {
    const GENERATION: usize = 400_000;

    pub(crate) fn has(&self, id: u128) -> bool {
        self.newer.contains_key(&id) || self.older.contains_key(&id)
    }

    pub(crate) fn add(&mut self, id: u128) {
        if self.newer.len() >= Arrived::GENERATION {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(id, ());
    }
}
