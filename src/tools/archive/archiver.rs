//! Appends the feed to an archive's log, one segment a second.
//!
//! The last segment is all its state, so it may be killed at any time. Several archivers may run: the store gives each number to one of
//! them, and the others go on from that one's segment.

use super::inspect::show_span;
use super::storage::{Archive, Tail, keep_private};
use super::tracker::{Gathered, Tracker};
use super::upkeep::{Notes, Upkeep};
use crate::backup::{quorum_keys, with_all_nodes};
use crate::feed::link::{Failure, Link};
use crate::feed::service::News;
use crate::local::Screen;
use ringkv_base::checksum::hash64;
use ringkv_base::time::Mono;
use ringkv_client::{Client, ClientConfig, ClientError, NamespaceInfo};
use ringkv_config::command::{ArchiveRun, moment};
use ringkv_feed::anchor::Anchor;
use ringkv_feed::archive::{Header, Segment, Step, Track, Writer};
use ringkv_feed::page::Page;
use ringkv_feed::state::{Point, Role, Status};
use ringkv_io::host;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const ROUND: Duration = Duration::from_secs(1);
/// A segment takes no further page once it has this size.
const SEGMENT_BYTES: usize = 16 << 20;
const TASK_EVERY: Duration = Duration::from_secs(60);
/// A report's name has at most 200 bytes.
const NAME_BYTES_MAX: usize = 200;
const FOREIGN: &str = "this archive belongs to another cluster; choose another place, or go on with it by --take-over";
const FORKED: &str = "this cluster lacks the archive's last changes: it was set back, or another cluster has written them. \
                      If this one is the right one, --take-over goes on with a new base";
const NOT_HANDED: &str = "this cluster was promoted or restored, and the archive belongs to another cluster; --take-over takes it";
const FORMER: &str = "the archiver of another cluster may still write";
const DAY_MS: u64 = 86_400_000;
const KEEP_MS_DEFAULT: u64 = 7 * DAY_MS;
const OFF: &str = "the change feed is off; see `ringkv feed on`";

/// Work that is repeated in a thread.
#[derive(Default)]
struct Task<T> {
    thread: Option<host::Thread<Result<T, String>>>,
    due: Mono,
    failures: u32,
}

impl<T: Send + 'static> Task<T> {
    fn is_due(&self) -> bool {
        self.thread.is_none() && host::mono() >= self.due
    }

    fn start_if_due(&mut self, every: Duration, work: impl FnOnce() -> Result<T, String> + Send + 'static) -> Result<(), String> {
        if self.is_due() {
            self.thread = Some(host::spawn_thread("archive", work).map_err(|error| format!("a thread cannot start: {error}"))?);
            self.due = host::mono().plus(every);
        }
        Ok(())
    }

    /// The result, once it is there. After a failure the work is due again, with a pause that grows to a minute.
    fn poll(&mut self, warn: fn(&str)) -> Option<T> {
        let outcome = self.thread.take_if(|thread| thread.is_finished())?.join().expect("it does not panic");
        if let Err(why) = &outcome {
            warn(&format!("{why}; trying again"));
            self.due = host::mono().plus(TASK_EVERY.min(ROUND.saturating_mul(self.failures.saturating_pow(2))));
        }
        self.failures = if outcome.is_ok() { 0 } else { self.failures + 1 };
        outcome.ok()
    }
}

enum Outcome {
    UpToDate,
    /// The next round begins at once.
    Behind,
    Waiting(String),
    Refused(&'static str),
}

/// `Segment::catalog` and `Segment::unlogged`.
type Catalog = (Vec<u8>, String);

fn read_catalog(shared: &Upkeep, config: &ClientConfig) -> Result<Catalog, String> {
    Ok((shared.read_catalog(config)?, Vec::from_iter(quorum_keys(config, 1)?.into_iter().map(|(name, _)| name)).join(", ")))
}

/// The options and the limits of size of all namespaces. They are cheap to read, so a change reaches the next segment.
type Definitions = (Vec<NamespaceInfo>, BTreeMap<String, u64>);

fn read_definitions(client: &mut Client) -> Result<Definitions, ClientError> {
    Ok((client.namespaces()?, client.max_sizes()?))
}

/// A list of names without some.
fn without(names: &str, is_left_out: impl Fn(&str) -> bool) -> String {
    Vec::from_iter(names.split_terminator(", ").filter(|name| !is_left_out(name))).join(", ")
}

/// An archive of an earlier release has not stored what it keeps, so it keeps as much as it has.
fn first_keep_ms(archive: &Archive, last: &Header) -> Result<u64, String> {
    let range_ms = archive.bases()?.complete.first().map_or(0, |oldest| last.written_ms.saturating_sub(oldest.time_ms));
    Ok(range_ms.next_multiple_of(DAY_MS).max(KEEP_MS_DEFAULT))
}

struct Archiver {
    shared: Arc<Upkeep>,
    config: ClientConfig,
    link: Link,
    /// In reports.
    name: String,
    /// None: it must be read from the store.
    tail: Option<Tail>,
    stored_at: Mono,
    /// Whether this process wrote the last segment. Only then does it take bases and prune.
    is_leading: bool,
    writer: Writer,
    /// The number of the last segment, and since when it is the last.
    seen: (u64, Mono),
    /// What the archive is to keep from now on. None: it stays as the last segment says.
    keep_ms: Option<u64>,
    is_source: bool,
    /// The log has all changes up to this time.
    newest_ms: u64,
    catalog: Catalog,
    /// What the catalog has at least.
    definitions: Definitions,
    is_catalog_stored: bool,
    reading_catalog: Task<Catalog>,
    upkeep: Task<()>,
    tracker: Tracker,
    /// The logs of all quorum namespaces have their writes up to this time.
    tracked_ms: u64,
}

/// Runs until a signal comes. Failures at the start end it; later ones are waited out.
pub(super) fn run(flags: &ArchiveRun, config: &ClientConfig, screen: Screen) -> Result<String, String> {
    host::block_signals().map_err(|error| format!("signals: {error}"))?;
    let (mut archiver, mut news) = (Archiver::new(flags, config, screen)?, News::default());
    loop {
        let (next, outcome) = (host::mono().plus(ROUND), archiver.round());
        archiver.report(&outcome);
        let (say, line) = match &outcome {
            Ok(Outcome::Refused(why)) => return Err((*why).to_owned()),
            Ok(Outcome::Waiting(why)) => (screen.say, format!("waiting: {why}")),
            Ok(_) => (screen.say, format!("archiving to {}", archiver.name)),
            Err(why) => (screen.warn, format!("{why}; trying again")),
        };
        news.print(say, &line);
        let pause = if matches!(outcome, Ok(Outcome::Behind)) { Duration::ZERO } else { next.since(host::mono()) };
        if host::wait_for_signal(Some(pause)).is_some() {
            return outcome.and_then(|_| archiver.end()).map_err(|why| format!("stopped without the last changes: {why}"));
        }
    }
}

impl Archiver {
    fn new(flags: &ArchiveRun, config: &ClientConfig, screen: Screen) -> Result<Archiver, String> {
        if let Err(why) = keep_private(&flags.archive) {
            (screen.warn)(&format!("other users of this machine may be able to read the archive: {why}"));
        }
        let mut link = Link::connect(config)?;
        if link.status()?.state.role == Role::Off {
            return Err(OFF.to_owned());
        }
        let archive = Archive::open_for_writing(&flags.archive, &flags.endpoint)?;
        let tail = archive.tail()?;
        let keep_ms = match (flags.keep.as_millis() as u64, tail.header.keep_ms) {
            (0, 0) => Some(first_keep_ms(&archive, &tail.header)?),
            (ms, _) => (ms > 0).then_some(ms),
        };
        // After so long a pause nearly all would be pruned. The clocks may be wrong instead.
        let is_late = tail.number > 0 && host::wall_ms() > tail.header.written_ms + keep_ms.unwrap_or(tail.header.keep_ms).max(DAY_MS);
        let readings = [(host::mono(), if is_late { tail.header.written_ms } else { host::wall_ms() }); 2];
        let place = if ringkv_objects::is_url(&flags.archive) { flags.archive.clone() } else { host::absolute(&flags.archive) };
        let name = place.to_string_lossy().trim_end_matches('/').replace(char::is_control, "?");
        let shared = Arc::new(Upkeep { archive, flags: flags.clone(), screen, notes: Notes { readings, ..Notes::default() }.into() });
        let definitions = read_definitions(&mut link.client).map_err(|error| error.to_string())?;
        let (catalog, site) = (read_catalog(&shared, config)?, hash64((host::machine_marks() + &config.addresses.join(",")).as_bytes()));
        let mut tracker = Tracker::new(flags, config, &name, screen);
        tracker.check(tail.number == 0)?;
        let unlogged = without(&catalog.1, |name| tracker.is_wanted(name));
        if !unlogged.is_empty() {
            (screen.warn)(&format!(
                "the feed leaves out these quorum namespaces: {unlogged}; without --namespace, only the bases have them"
            ));
        }
        Ok(Archiver {
            config: config.clone(),
            link,
            name: name[name.ceil_char_boundary(name.len().saturating_sub(NAME_BYTES_MAX))..].to_owned(),
            seen: (tail.number, host::mono()),
            tail: Some(tail),
            stored_at: host::mono(),
            is_leading: false,
            writer: Writer { site, takes_over: flags.take_over, ..Writer::default() },
            keep_ms,
            is_source: false,
            newest_ms: 0,
            catalog,
            definitions,
            is_catalog_stored: false,
            reading_catalog: Task { due: host::mono().plus(TASK_EVERY), ..Task::default() },
            upkeep: Task::default(),
            tracker,
            tracked_ms: u64::MAX,
            shared,
        })
    }

    fn round(&mut self) -> Result<Outcome, String> {
        let tail = self.tail.take().map_or_else(|| self.shared.archive.tail(), Ok)?;
        let (status, warn) = (self.link.status()?, self.shared.screen.warn);
        self.upkeep.poll(warn);
        if let Some(catalog) = self.reading_catalog.poll(warn).filter(|catalog| *catalog != self.catalog) {
            (self.catalog, self.is_catalog_stored) = (catalog, false);
        }
        let (shared, config) = self.for_thread();
        self.reading_catalog.start_if_due(TASK_EVERY, move || read_catalog(&shared, &config))?;
        self.observe(&tail, &status);
        let now = Point { history: status.state.history, id: status.last };
        let anew = Header { number: tail.number, ..tail.header }.with_new_chain(host::random_u64(), now);
        let (mut last, after) = match self.writer.next_step(&tail.header, &status) {
            Step::Continue(after) if tail.damage.is_none() => (tail.header, after),
            Step::Continue(_) | Step::NewChain => (anew, now),
            Step::AwaitSource => return self.await_source(&status),
            Step::AwaitFormer => return Ok(Outcome::Waiting(FORMER.to_owned())),
            Step::AwaitHandOver => return Ok(Outcome::Waiting(NOT_HANDED.to_owned())),
            Step::Refuse => return Ok(Outcome::Refused(FOREIGN)),
        };
        let page = match self.read(after, last.anchor) {
            Err(failure) if failure.is("FEEDFORK") && status.state.role != Role::Source => return self.await_source(&status),
            Err(failure) if failure.is("FEEDFORK") && self.writer.takes_over => {
                last = anew;
                self.read(now, last.anchor)?
            }
            // Another archiver of this cluster may have taken over meanwhile.
            Err(failure) if failure.is("FEEDFORK") && self.shared.archive.tail()?.header.chain != last.chain => return Ok(Outcome::Behind),
            Err(failure) if failure.is("FEEDFORK") => return Ok(Outcome::Refused(FORKED)),
            // A history without any change.
            Err(failure) if failure.is("FEEDENDED") && after.history != last.end.history => {
                Page { history: after.history, after: after.id, end: after.id, ..Page::default() }
            }
            Err(failure) if failure.is_outdated() => return Ok(Outcome::Waiting("the state of the feed is changing".to_owned())),
            page => page?,
        };
        self.append(tail, last, page, &status)
    }

    /// Adds the cells of quorum namespaces to a page, and stores both.
    fn append(&mut self, tail: Tail, last: Header, page: Page, status: &Status) -> Result<Outcome, String> {
        let mut gathered = self.tracker.gather(&mut self.link.client, &tail, last.chain, status.now_ms)?;
        // It is read after the page, so the catalog has each namespace that the page names.
        let definitions = read_definitions(&mut self.link.client).map_err(|error| error.to_string())?;
        if gathered.has_other_sinks || definitions != self.definitions {
            // A read that is under way may be older.
            self.reading_catalog.thread = None;
            (self.catalog, self.is_catalog_stored) = (read_catalog(&self.shared, &self.for_thread().1)?, false);
            self.definitions = definitions;
        }
        let (is_behind, tracks) =
            (page.complete_ms == 0 || gathered.has_more, Vec::from_iter(gathered.tracks.iter().map(Track::without_cells)));
        let Some(header) = self.store(&tail, last, (page, &mut gathered), status)? else {
            // The other archiver writes again before the next round, so it stays the leader.
            self.is_leading = false;
            self.tail = Some(self.shared.archive.tail()?);
            return Ok(Outcome::UpToDate);
        };
        self.tracker.keep(gathered, &tail, &header);
        self.tracked_ms = tracks.iter().map(|track| track.covered().end.max(track.portion.since_ms)).min().unwrap_or(u64::MAX);
        let tracks = if header.number == tail.number { tail.tracks } else { tracks };
        self.tail = Some(Tail { number: header.number, header, damage: None, tracks: tracks.clone() });
        (self.writer.takes_over, self.keep_ms, self.shared.notes().last) = (false, None, header);
        if self.tracker.is_enrolling() {
            return Ok(Outcome::Behind);
        }
        self.start_upkeep((header, tracks), status)?;
        Ok(if is_behind { Outcome::Behind } else { Outcome::UpToDate })
    }

    fn for_thread(&self) -> (Arc<Upkeep>, ClientConfig) {
        (self.shared.clone(), with_all_nodes(&self.config, &self.link.client))
    }

    fn observe(&mut self, tail: &Tail, status: &Status) {
        if self.seen.0 != tail.number {
            self.seen = (tail.number, host::mono());
        }
        self.writer.silent_ms = host::mono().since(self.seen.1).as_millis() as u64;
        // The upper half of a cluster's id counts its restores from snapshots.
        self.writer.cluster = u128::from_be_bytes(self.link.client.server().cluster_id) as u64;
        (self.is_source, self.shared.notes().last) = (status.state.role == Role::Source, tail.header);
    }

    fn await_source(&mut self, status: &Status) -> Result<Outcome, String> {
        // The flag is meant for the source of now, and not for a later rehearsal.
        self.writer.takes_over &= status.state.role != Role::Mirror;
        // A mirror must not raise an alert about the age of the archive.
        if self.is_leading && status.state.role == Role::Mirror {
            self.link.forget("archive", &self.name)?;
            self.tracker.leave_all();
            self.is_leading = false;
        }
        Ok(Outcome::Waiting(match status.state.role {
            Role::Off => OFF.to_owned(),
            role => format!("the role of this cluster is {}", role.name()),
        }))
    }

    fn read(&mut self, after: Point, anchor: Anchor) -> Result<Page, Failure> {
        // Without any wait, the node would resolve the feed once more.
        let (wait, began) = (Duration::from_millis(1), host::mono());
        let mut page = self.link.read((after, anchor), wait)?;
        while page.complete_ms == 0 && page.rows.len() < SEGMENT_BYTES && host::mono().since(began) < ROUND / 2 {
            // The next round meets the failure again, after these changes are safe.
            let Ok(next) = self.link.read((Point { id: page.end, ..after }, anchor.after(&page)), wait) else { break };
            page.append(&next)?;
        }
        Ok(page)
    }

    /// Writes a segment if there is a reason. Returns the log's last header, or None if the log does not end at `tail` any more.
    fn store(
        &mut self,
        tail: &Tail,
        last: Header,
        (page, gathered): (Page, &mut Gathered),
        status: &Status,
    ) -> Result<Option<Header>, String> {
        let catalog = if self.is_catalog_stored { Vec::new() } else { self.catalog.0.clone() };
        let keep_ms = self.keep_ms.or(Some(last.keep_ms).filter(|ms| *ms > 0)).unwrap_or(KEEP_MS_DEFAULT);
        let (next, archive) = (Header { keep_ms, ..last }.next(&self.writer, status, page), &self.shared.archive);
        let tracks = std::mem::take(&mut gathered.tracks);
        let unlogged = Some(without(&self.catalog.1, |name| tracks.iter().any(|track| track.portion.name == name)));
        let segment = Segment { catalog, unlogged, tracks, nonce: host::random_u64(), ..next };
        let (header, is_new_chain) = (segment.header, last.chain != tail.header.chain);
        if !header.is_news_after(&tail.header) && !gathered.is_news && self.is_catalog_stored && !self.shared.notes().is_ending {
            self.newest_ms = header.time_ms;
            return Ok(Some(last));
        }
        // During a long pause, another archiver may have written this number and pruned it again.
        let has_paused = host::mono().since(std::mem::replace(&mut self.stored_at, host::mono())) > 3 * ROUND;
        if has_paused && tail.damage.is_none() && tail.number > 0 && archive.segment(tail.number).is_err() || !archive.append(&segment)? {
            return Ok(None);
        }
        if keep_ms != last.keep_ms {
            (self.shared.screen.say)(&format!("the archive keeps {} from now on", show_span(keep_ms)));
        }
        if is_new_chain && tail.number > 0 {
            let is_trimmed = header.end.history == tail.header.end.history && status.first > tail.header.end.id;
            let why = if is_trimmed { "the feed was trimmed before it was archived" } else { "the cluster has a new history" };
            let (why, since) = (tail.damage.as_deref().unwrap_or(why), moment::show(tail.header.time_ms));
            (self.shared.screen.warn)(&format!("{why}: the time from {since} until the next base cannot be restored"));
        }
        if is_new_chain {
            self.upkeep.due = host::mono();
        }
        (self.is_leading, self.is_catalog_stored, self.newest_ms) = (true, true, header.time_ms);
        Ok(Some(header))
    }

    fn start_upkeep(&mut self, (last, tracks): (Header, Vec<Track>), &Status { state, now_ms, .. }: &Status) -> Result<(), String> {
        if !self.is_leading || state.role != Role::Source || self.shared.notes().is_ending {
            return Ok(());
        }
        let (shared, config) = self.for_thread();
        if self.upkeep.is_due() {
            self.tracker.begin_base();
            let every = TASK_EVERY.min(shared.flags.base_every / 4);
            self.upkeep.start_if_due(every, move || shared.run(&config, (last, &tracks), now_ms))?;
        }
        Ok(())
    }

    /// A chain without a base cannot be restored, so it reports no times. The cluster then keeps the last ones, and its alert fires.
    fn report(&mut self, outcome: &Result<Outcome, String>) {
        let Notes { oldest, percent, .. } = *self.shared.notes();
        let oldest = oldest.filter(|base| self.tail.as_ref().is_some_and(|tail| tail.header.chain == base.chain));
        let (oldest_ms, newest_ms) = oldest.map_or((0, 0), |base| (base.time_ms, self.newest_ms.min(self.tracked_ms)));
        let fields = [("oldest_ms", oldest_ms), ("newest_ms", newest_ms), ("progress_percent", percent.unwrap_or(100))];
        // A source that is not archived must raise the alert. A mistyped place must not.
        let is_missed = self.is_source && matches!(outcome, Err(_) | Ok(Outcome::Waiting(_) | Outcome::Refused(FORKED)));
        if self.is_leading || is_missed {
            // The next report comes in a second.
            let _ = self.link.report("archive", &self.name, &fields);
        }
    }

    /// Stores the last changes, and gives a base a moment to end its cut.
    fn end(mut self) -> Result<String, String> {
        self.shared.notes().is_ending = true;
        let began = host::mono();
        while host::mono().since(began) < 10 * ROUND {
            match self.round()? {
                Outcome::Behind => {}
                Outcome::UpToDate if !self.is_leading => {}
                Outcome::Refused(why) => return Err(why.to_owned()),
                _ => break,
            }
        }
        while self.upkeep.thread.as_ref().is_some_and(|thread| !thread.is_finished()) && host::mono().since(began) < 3 * ROUND {
            host::sleep(ROUND / 50);
        }
        Ok(self.tail.map_or("stopped".to_owned(), |tail| format!("stopped; the log ends at {}", moment::show(tail.header.time_ms))))
    }
}
