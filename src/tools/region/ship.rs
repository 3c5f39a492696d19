//! `ringkv region ship`. It keeps no state, and never ends by itself.
//!
//! Each other region has a *scout* thread, which looks for namespaces that are linked to it. Each such namespace has a thread that drives
//! a `Shipper`. They write their progress on a board, and the first thread shows that.

use super::{Region, seconds, sink_of, with_sinks};
use crate::cells::{Caller, Pool};
use crate::feed::link::Failure;
use crate::feed::service::News;
use crate::local::Screen;
use crate::mirror::show_every;
use ringkv_base::time::{Mono, WallMs};
use ringkv_io::host::{self, Thread};
use ringkv_regions::shipper::{Shipper, Tally};
use ringkv_regions::words::{Description, NO_SINK, Part};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

/// How often the own cluster is asked for new links.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A cluster that is not the linked region is asked less and less often, since that crosses the WAN.
const REFUSED_PAUSE_MAX: Duration = Duration::from_secs(30);
const NOTE_EVERY: Duration = Duration::from_millis(100);
const WARN_EVERY: Duration = Duration::from_secs(10);
/// A namespace is in sync at this lag. After a warning, that is said again once the lag is so small.
const IN_SYNC_MS: u64 = 2_000;

#[derive(Clone)]
pub(super) struct Orders {
    pub(super) part: Part,
    pub(super) namespace: Option<String>,
    pub(super) screen: Screen,
    pub(super) is_terminal: bool,
}

#[derive(Clone, Copy, Default)]
struct Gauge {
    resolved_ms: WallMs,
    scans: u64,
    tally: Tally,
}

/// A shipper's thread. It ends when this is dropped.
struct Running {
    sink: u64,
    gauge: Arc<Mutex<Gauge>>,
    thread: Thread<()>,
}

/// The shippers of one other region, by namespace.
type Board = Arc<Mutex<BTreeMap<String, Running>>>;

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn no_thread(error: std::io::Error) -> Failure {
    Failure::Refused(format!("no thread can be started: {error}"))
}

pub(super) fn run(own: &Region, others: &[Region], orders: &Orders) -> Result<(), Failure> {
    let mut boards = Vec::new();
    for other in others {
        let (own, other, board) = (Way::new(own), Way::new(other), Board::default());
        boards.push((other.region.name.clone(), board.clone()));
        let scout = Scout { own, other, orders: orders.clone(), board, refusals: BTreeMap::new() };
        host::spawn_thread("scout", move || scout.run()).map_err(no_thread)?;
    }
    loop {
        host::sleep(show_every(orders.is_terminal));
        let lines = Vec::from_iter(boards.iter().filter_map(|(name, board)| progress(name, board)));
        if !lines.is_empty() {
            (orders.screen.show)(&lines.join("; "));
        }
    }
}

fn progress(name: &str, board: &Board) -> Option<String> {
    let gauges = Vec::from_iter(locked(board).values().map(|running| *locked(&running.gauge)));
    let lag = match gauges.iter().map(|gauge| gauge.resolved_ms).min()? {
        0 => "is catching up".to_owned(),
        ms => format!("is {} behind", seconds(host::wall_ms().saturating_sub(ms))),
    };
    let sum = |of: fn(&Gauge) -> u64| gauges.iter().map(of).sum::<u64>();
    let (scans, cells, mib) = (sum(|it| it.scans), sum(|it| it.tally.cells), sum(|it| it.tally.bytes) as f64 / f64::from(1 << 20));
    Some(format!("{name} {lag}, {scans} scans left, {cells} cells and {mib:.1} MiB sent"))
}

/// A scout's connection to a region.
struct Way {
    region: Region,
    caller: Caller,
}

impl Way {
    fn new(region: &Region) -> Way {
        Way { region: region.clone(), caller: region.cluster.caller() }
    }

    /// A cluster may be built anew at the same addresses. It is asked only if the known one fails, and gets cells only if it is linked.
    fn ask<T>(&mut self, ask: impl Fn(&mut Caller) -> Result<T, Failure>) -> Result<T, Failure> {
        ask(&mut self.caller).or_else(|failure| {
            let mut anew = Way::new(&Region::new(&self.region.config));
            let answer = ask(&mut anew.caller).map_err(|_| self.region.blame(failure))?;
            *self = anew;
            Ok(answer)
        })
    }
}

/// Why a namespace is not shipped, and when the other cluster is asked again.
#[derive(Default)]
struct Refusal {
    /// Of the links at that time. A change of them ends the pause.
    stamp: u64,
    pause: Duration,
    until: Mono,
    news: News,
}

struct Scout {
    own: Way,
    other: Way,
    orders: Orders,
    board: Board,
    refusals: BTreeMap<String, Refusal>,
}

impl Scout {
    fn run(mut self) {
        let (mut news, screen) = (News::default(), self.orders.screen);
        loop {
            match self.look() {
                Ok(true) => news = News::default(),
                Ok(false) => news.print(screen.say, "no namespace is linked to another region; waiting for `ringkv region link`"),
                Err(why) => news.print(screen.warn, &format!("{why}; trying again")),
            }
            host::sleep(LOOK_EVERY);
        }
    }

    /// Starts and ends shippers. Returns whether any namespace has links.
    fn look(&mut self) -> Result<bool, Failure> {
        let mut all = self.own.ask(|caller| with_sinks(caller, self.orders.namespace.as_deref()))?;
        all.retain(|(_, map)| map.ties.regions().next().is_some());
        let has_sink = |name: &str, sink| all.iter().any(|(known, map)| known == name && map.ties.sink(sink).is_some());
        locked(&self.board).retain(|name, running| !running.thread.is_finished() && has_sink(name, running.sink));
        self.refusals.retain(|name, refusal| all.iter().any(|(known, map)| known == name && map.ties.stamp() == refusal.stamp));
        let has_links = !all.is_empty();
        for (name, map) in all {
            if !locked(&self.board).contains_key(&name) && self.refusals.get(&name).is_none_or(|refusal| refusal.until <= host::mono()) {
                self.start(name, map)?;
            }
        }
        Ok(has_links)
    }

    fn start(&mut self, name: String, map: Description) -> Result<(), Failure> {
        let theirs = self.other.ask(|caller| caller.describe(&name))?;
        let (screen, title) = (self.orders.screen, format!("{name} to {}", self.other.region.name));
        let sink = match sink_of(&map, theirs.as_ref()) {
            Ok(sink) => sink.id,
            Err(why) => {
                let refusal = self.refusals.entry(name).or_default();
                (refusal.stamp, refusal.pause) = (map.ties.stamp(), (2 * refusal.pause).clamp(LOOK_EVERY / 2, REFUSED_PAUSE_MAX));
                refusal.until = host::mono().plus(refusal.pause);
                refusal.news.print(screen.warn, &format!("{title} is not shipped: {why}"));
                return Ok(());
            }
        };
        self.refusals.remove(&name);
        (screen.say)(&format!("shipping {title}"));
        let shipper = Shipper::new(&name, map, (sink, self.orders.part), host::mono());
        let (pool, gauge) = (Pool::new(&self.own.region.cluster, Some(&self.other.region.cluster)), Arc::default());
        let watched = Arc::downgrade(&gauge);
        let thread = host::spawn_thread("shipper", move || drive(shipper, pool, &watched, &title, screen)).map_err(no_thread)?;
        locked(&self.board).insert(name, Running { sink, gauge, thread });
        Ok(())
    }
}

/// Runs a shipper until its link ends, or its scout drops it.
fn drive(mut shipper: Shipper, mut pool: Pool, gauge: &Weak<Mutex<Gauge>>, title: &str, screen: Screen) {
    let (mut note_at, mut warn_at, mut news) = (host::mono(), host::mono(), News::default());
    loop {
        let now = host::mono();
        pool.send(shipper.poll(now));
        for (target, answer) in pool.wait(shipper.next_due(now)) {
            shipper.on_answer(host::mono(), target, answer);
        }
        if let Some(why) = shipper.source.end.as_ref().or(shipper.trouble.as_ref()).and_then(|why| why.strip_prefix(NO_SINK)) {
            return (screen.warn)(&format!("{title} has stopped:{why}"));
        }
        if now < note_at {
            continue;
        }
        let Some(gauge) = gauge.upgrade() else { return (screen.say)(&format!("{title} has stopped: it is unlinked")) };
        let (resolved_ms, scans) = (shipper.resolved_ms(), shipper.source.scans());
        (*locked(&gauge), note_at) = (Gauge { resolved_ms, scans, tally: shipper.tally }, now.plus(NOTE_EVERY));
        if now < warn_at {
            continue;
        }
        if let Some(why) = shipper.trouble.clone().or(shipper.source.trouble.take()) {
            news.print(screen.warn, &format!("{title}: {why}; trying again"));
            warn_at = now.plus(WARN_EVERY);
        } else if host::wall_ms().saturating_sub(resolved_ms) <= IN_SYNC_MS {
            news.print(screen.say, &format!("{title} is in sync"));
        }
    }
}
