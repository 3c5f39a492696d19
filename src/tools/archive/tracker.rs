//! The archiver's part for quorum namespaces: it keeps a sink at each of them, and gathers the tracks of the next segment.
//!
//! A sink's key is the chain. The log's last segment is all the state. Nodes forget cells when the next round asks for more, so the taps
//! go with the tracks, and come back only once those are stored.

use super::storage::Tail;
use crate::backup::quorum_namespaces;
use crate::cells::{Caller, Cluster};
use crate::feed::link::Failure;
use crate::feed::service::News;
use crate::feed::tapping::{Place, Tapping};
use crate::local::Screen;
use ringkv_base::time::WallMs;
use ringkv_client::{Client, ClientConfig};
use ringkv_config::command::ArchiveRun;
use ringkv_feed::archive::{Header, Track};
use ringkv_io::host;
use ringkv_regions::tap::Portion;
use ringkv_regions::ties::SinkKind;
use ringkv_regions::words::Ask;
use std::collections::BTreeMap;
use std::time::Duration;

/// A round waits so long for slow nodes.
const ANSWER_WITHIN: Duration = Duration::from_millis(300);
/// A segment takes the cells of no further namespace once it has so many bytes of them.
const CELL_BYTES: usize = 32 << 20;
/// The archiver says why a namespace is so far behind.
const BEHIND_MS: u64 = 10_000;
/// The version of a write may be so far ahead of the clock of the node that the archiver asks.
const AHEAD_MS: u64 = 1_000;

pub(super) struct Tracker {
    cluster: Cluster,
    caller: Caller,
    named: Vec<String>,
    takes_all: bool,
    /// Of the archive.
    name: String,
    screen: Screen,
    taps: BTreeMap<String, Tapping>,
    /// The segment behind which the taps go on.
    number: u64,
    /// The chain that this process has just begun. Its first base is still to come, so its sinks need no old cells.
    fresh_chain: Option<u64>,
    /// No stored cell is newer. Until the log covers this time, a cover that advances is worth a segment.
    newest_ms: WallMs,
    news: BTreeMap<String, News>,
}

/// The result of a round.
#[derive(Default)]
pub(super) struct Gathered {
    pub(super) tracks: Vec<Track>,
    /// They are worth a segment.
    pub(super) is_news: bool,
    /// A namespace has come or gone, so the segment needs the present catalog.
    pub(super) has_other_sinks: bool,
    pub(super) has_more: bool,
    taps: BTreeMap<String, Tapping>,
}

impl Tracker {
    pub(super) fn new(flags: &ArchiveRun, config: &ClientConfig, name: &str, screen: Screen) -> Tracker {
        let (cluster, (taps, news)) = (Cluster::new(config), Default::default());
        let (caller, named, takes_all, name) = (cluster.caller(), flags.namespaces.clone(), flags.all_namespaces, name.to_owned());
        Tracker { cluster, caller, named, takes_all, name, screen, taps, number: 0, fresh_chain: None, newest_ms: 0, news }
    }

    /// Refuses flags that cannot work. An archive that exists goes on although a namespace was removed.
    pub(super) fn check(&mut self, is_new: bool) -> Result<(), String> {
        for name in self.named.iter().map(String::as_str).chain(self.takes_all.then_some("default")) {
            match self.caller.describe(name).map_err(|why| format!("namespace {}: {why}", name.escape_debug()))? {
                Some(map) if map.epoch == 0 => return Err(ALONE.to_owned()),
                None if is_new && !self.takes_all => return Err(format!("there is no quorum namespace {}", name.escape_debug())),
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) fn is_wanted(&self, name: &str) -> bool {
        self.takes_all || self.named.iter().any(|named| named == name)
    }

    fn place(&self, namespace: &str, chain: u64) -> Place {
        Place { namespace: namespace.to_owned(), kind: SinkKind::Archive, key: chain, name: self.name.clone() }
    }

    fn tell(&mut self, name: &str, print: fn(&str), line: &str) {
        self.news.entry(name.to_owned()).or_default().print(print, &format!("namespace {}: {line}", name.escape_debug()));
    }

    /// The tracks of the segment behind `tail`. A chain's first segment has none, since its id may never be stored.
    pub(super) fn gather(&mut self, client: &mut Client, tail: &Tail, chain: u64, now_ms: WallMs) -> Result<Gathered, String> {
        if chain != tail.header.chain || !self.takes_all && self.named.is_empty() {
            let has_ended = !tail.tracks.is_empty();
            return Ok(Gathered { is_news: has_ended, has_other_sinks: has_ended, ..Gathered::default() });
        }
        let names = Vec::from_iter(quorum_namespaces(client)?.into_iter().filter(|name| self.is_wanted(name)));
        self.news.retain(|name, _| names.contains(name) || self.named.contains(name));
        for name in self.named.clone().iter().filter(|name| !names.contains(name)) {
            self.tell(name, self.screen.warn, "there is no such quorum namespace; waiting for it");
        }
        let (mut known, mut gathered) = (std::mem::take(&mut self.taps), Gathered::default());
        for name in &names {
            let stored = tail.tracks.iter().find(|track| track.portion.name == *name);
            let goes_on = |tapping: &Tapping| self.number == tail.number && tapping.place.key == chain && tapping.tap.source.end.is_none();
            match known.remove(name).filter(goes_on).map_or_else(|| self.open(name, tail, stored), Ok) {
                Ok(mut tapping) => {
                    tapping.ask();
                    gathered.tracks.push(track_of(&tapping, stored, tail.number + 1));
                    gathered.taps.insert(name.clone(), tapping);
                }
                Err(why) => {
                    self.tell(name, self.screen.warn, &format!("{why}; trying again"));
                    // The track goes on without progress, so a restore refuses these moments.
                    gathered.tracks.extend(stored.cloned());
                }
            }
        }
        self.harvest(&mut gathered, tail, now_ms);
        let sinks = |tracks: &[Track]| BTreeMap::from_iter(tracks.iter().map(|it| (it.portion.name.clone(), it.portion.sink)));
        gathered.has_other_sinks = sinks(&gathered.tracks) != sinks(&tail.tracks);
        gathered.is_news |= gathered.has_other_sinks;
        Ok(gathered)
    }

    fn open(&mut self, name: &str, tail: &Tail, stored: Option<&Track>) -> Result<Tapping, Failure> {
        let (place, Header { chain, written_ms, .. }) = (self.place(name, tail.header.chain), tail.header);
        let map = self.caller.ask_once(None, &Ask::Describe { name: name.to_owned() })?;
        let found = match place.sink(&map) {
            // A sink that is newer than the segment has confirmed nothing, or else another archiver has written the next segment.
            Some(sink) if stored.is_some_and(|track| track.portion.sink == sink.id) || sink.since_ms >= written_ms => (map, sink),
            other => {
                other.iter().try_for_each(|sink| place.leave(&mut self.caller, sink))?;
                place.enrol(&mut self.caller, self.fresh_chain != Some(chain))?
            }
        };
        let mut tapping = Tapping::new(&self.cluster, place, found);
        match stored {
            Some(track) if track.portion.sink == tapping.sink.id => tapping.tap.resume(track.portion.cover),
            Some(_) => (self.screen.warn)(&format!("namespace {}: {LOST}", name.escape_debug())),
            None => {}
        }
        Ok(tapping)
    }

    fn harvest(&mut self, gathered: &mut Gathered, tail: &Tail, now_ms: WallMs) {
        let (until, mut bytes, count) = (host::mono().plus(ANSWER_WITHIN), 0, gathered.tracks.len());
        // Each namespace comes first in its turn.
        for at in (0..count).map(|at| (at + tail.number as usize) % count) {
            let track = &mut gathered.tracks[at];
            let (name, before) = (track.portion.name.clone(), track.covered());
            let Some(tapping) = gathered.taps.get_mut(&name).filter(|_| bytes < CELL_BYTES) else {
                track.advance(Default::default(), now_ms);
                continue;
            };
            tapping.await_answers(until);
            let harvest = tapping.tap.harvest(host::mono());
            bytes += harvest.cells.len();
            track.advance(harvest.cover, now_ms);
            let (covered, has_cells) = (track.covered(), !harvest.cells.is_empty());
            track.portion.cells.0 = harvest.cells;
            gathered.has_more |= harvest.has_more || bytes >= CELL_BYTES;
            gathered.is_news |= has_cells || covered.start != before.start || before.end <= self.newest_ms && covered.end > before.end;
            self.newest_ms = if has_cells { now_ms + AHEAD_MS } else { self.newest_ms.min(now_ms + AHEAD_MS) };
            if let Err(why) = tapping.renew_if_due(&mut self.caller) {
                (self.screen.warn)(&format!("namespace {}: its sink cannot be renewed: {why}", name.escape_debug()));
            }
            if now_ms > covered.end.max(track.portion.since_ms) + BEHIND_MS {
                self.tell(&name, self.screen.warn, &format!("its log is behind: {}", tapping.obstacle()));
            } else if !covered.is_empty() {
                self.tell(&name, self.screen.say, "its log is up to date");
            }
        }
    }

    /// The log ends with `last` now, and has the cells of this round. `tail` was its end before.
    pub(super) fn keep(&mut self, gathered: Gathered, tail: &Tail, last: &Header) {
        (self.taps, self.number) = (gathered.taps, last.number);
        let is_new_chain = last.chain != tail.header.chain;
        self.fresh_chain = is_new_chain.then_some(last.chain);
        for Track { portion: Portion { name, .. }, .. } in &tail.tracks {
            if !self.is_wanted(name) {
                (self.screen.warn)(&format!("namespace {}: its log ends here, since --namespace does not name it", name.escape_debug()));
            }
            if is_new_chain || !self.is_wanted(name) {
                self.leave(name, tail.header.chain);
            }
        }
    }

    /// Whether the next round enrols the sinks of a new chain. Its base must wait for that.
    pub(super) fn is_enrolling(&self) -> bool {
        self.fresh_chain.is_some() && (self.takes_all || !self.named.is_empty())
    }

    /// A base begins behind the last segment. A write that it misses must be in a later segment, even if an earlier one has a copy.
    pub(super) fn begin_base(&mut self) {
        self.taps.values_mut().for_each(|tapping| tapping.tap.forget_cells());
    }

    /// This cluster does not write the archive any more.
    pub(super) fn leave_all(&mut self) {
        for (name, tapping) in std::mem::take(&mut self.taps) {
            self.leave(&name, tapping.place.key);
        }
    }

    /// A sink holds tombstones back. If this fails, the cluster drops the sink after a day.
    fn leave(&mut self, name: &str, chain: u64) {
        let place = self.place(name, chain);
        if let Some(sink) = self.caller.ask_once(None, &Ask::Describe { name: name.to_owned() }).ok().and_then(|map| place.sink(&map)) {
            _ = place.leave(&mut self.caller, &sink);
        }
    }
}

const ALONE: &str = "this node is in no cluster, so its quorum namespaces have no log; leave out --namespace and --all-namespaces";
const LOST: &str = "the cluster has lost the archive's sink, so the time until a new scan has ended cannot be restored";

/// `number` is that of the next segment.
fn track_of(Tapping { place, sink, .. }: &Tapping, stored: Option<&Track>, number: u64) -> Track {
    stored.filter(|track| track.portion.sink == sink.id).cloned().unwrap_or_else(|| {
        let (name, is_whole, since_ms) = (place.namespace.clone(), sink.owes_all, sink.since_ms);
        Track { first: number, portion: Portion { name, sink: sink.id, is_whole, since_ms, ..Portion::default() } }
    })
}
