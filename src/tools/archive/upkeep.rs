//! Takes a base when one is due, and removes what no restore needs. It runs in a thread of its own, so the log goes on meanwhile.

use super::inspect::show_span;
use super::progress::Progress;
use super::storage::{Archive, Bases, base_name};
use crate::backup::{self, Base, Contents, Extras};
use crate::feed::link::Link;
use crate::local::Screen;
use ringkv_base::time::Mono;
use ringkv_base::units;
use ringkv_client::ClientConfig;
use ringkv_config::command::{ArchiveRun, moment};
use ringkv_feed::archive::{Header, Manifest, SILENCE_MS, Track, outdated_bases, passes};
use ringkv_feed::state::{Role, Status};
use ringkv_io::host;
use std::io::{self, Write};
use std::sync::{Mutex, MutexGuard, PoisonError, atomic::Ordering};
use std::time::Duration;

const PART_BYTES: usize = 8 << 20;
/// A base outlasts an outage of the store for this long.
const PATIENCE: Duration = Duration::from_secs(1800);
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// How often the objects of the newest moment are listed. A clock that has leapt ahead is believed once it has stayed there for as long.
const AUDIT_EVERY: Duration = Duration::from_secs(3600);

/// What the archiver and the upkeep tell each other.
#[derive(Clone, Copy, Default)]
pub(super) struct Notes {
    /// The oldest base of the chain that the upkeep has looked at last.
    pub(super) oldest: Option<Manifest>,
    /// Of the base that is being taken.
    pub(super) percent: Option<u64>,
    pub(super) is_ending: bool,
    /// The last segment that the archiver has seen.
    pub(super) last: Header,
    /// The last two audits: when they were, and the time that the clocks showed. The older one comes first.
    pub(super) readings: [(Mono, u64); 2],
    /// When the next audit is due.
    pub(super) audit_at: Mono,
    /// The bases up to this segment lack an object on their way to the newest moment.
    pub(super) broken_upto: Option<u64>,
}

pub(super) struct Upkeep {
    pub(super) archive: Archive,
    pub(super) flags: ArchiveRun,
    pub(super) screen: Screen,
    pub(super) notes: Mutex<Notes>,
}

impl Upkeep {
    pub(super) fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn read_catalog(&self, config: &ClientConfig) -> Result<Vec<u8>, String> {
        let extras = Extras { users: !self.flags.no_users, settings: !self.flags.no_settings };
        backup::save_catalog(config, extras, &mut |why| (self.screen.warn)(&why))
    }

    /// `last` is a stored segment with these tracks, and `now_ms` the cluster's time.
    pub(super) fn run(&self, config: &ClientConfig, (last, tracks): (Header, &[Track]), now_ms: u64) -> Result<(), String> {
        let bases = self.archive.bases()?;
        let wall_ms = now_ms.min(host::wall_ms());
        self.audit(bases.complete.last().filter(|base| base.chain == last.chain), last, wall_ms)?;
        let Notes { readings, broken_upto, .. } = *self.notes();
        let of_chain = |base: &&Manifest| base.chain == last.chain && Some(base.segment) > broken_upto;
        // Clocks that leap ahead must not empty the archive.
        let sure_ms = readings.iter().map(|(at, ms)| ms + host::mono().since(*at).as_millis() as u64).fold(wall_ms, u64::min);
        // Nor may a broken base take the place of sound ones.
        let is_broken = bases.complete.last().is_some_and(|newest| Some(newest.segment) <= broken_upto);
        let (outdated, kept) = bases.complete.split_at(if is_broken { 0 } else { outdated_bases(&bases.complete, sure_ms, last.keep_ms) });
        self.notes().oldest = kept.iter().find(of_chain).copied();
        // This comes first, since a base needs the room. A store that forbids removals still gets its bases.
        if let Err(why) = self.prune(&bases, outdated, kept.first(), last.keep_ms) {
            (self.screen.warn)(&format!("old objects cannot be removed: {why}"));
        }
        let is_old = |base: &Manifest| u128::from(now_ms.abs_diff(base.begun_ms)) >= self.flags.base_every.as_millis();
        if kept.iter().rfind(of_chain).is_none_or(|base| is_old(base) || tracks.iter().any(|track| !track.fits(base))) {
            self.notes().percent = Some(0);
            let taken = self.take_base(config, last, &Vec::from_iter(tracks.iter().map(|track| track.portion.name.clone())));
            self.notes().percent = None;
            self.notes().oldest.get_or_insert(taken.map_err(|why| format!("a base cannot be taken: {why}"))?);
        }
        Ok(())
    }

    /// A rule of the bucket, or a person, may have removed objects.
    fn audit(&self, newest: Option<&Manifest>, last: Header, wall_ms: u64) -> Result<(), String> {
        if host::mono() < self.notes().audit_at {
            return Ok(());
        }
        if let Some(base) = newest
            && let Some(name) = self.archive.first_missing(base, last.number)?
        {
            (self.screen.warn)(&format!("the object {name} is missing, so the newest moment needs a new base"));
            self.notes().broken_upto = Some(base.segment);
        }
        let mut notes = self.notes();
        (notes.readings, notes.audit_at) = ([notes.readings[1], (host::mono(), wall_ms)], host::mono().plus(AUDIT_EVERY));
        Ok(())
    }

    /// Manifests go first, so an interruption leaves no base without its parts or its log.
    fn prune(&self, bases: &Bases, outdated: &[Manifest], oldest: Option<&Manifest>, keep_ms: u64) -> Result<(), String> {
        for name in outdated.iter().map(base_name) {
            self.archive.remove_base(&name)?;
            (self.screen.say)(&format!("removed the base {name} and its log, since the archive keeps {}", show_span(keep_ms)));
        }
        for name in &bases.incomplete {
            if self.archive.is_abandoned(name, host::wall_ms())? {
                self.archive.remove_base(name)?;
                (self.screen.say)(&format!("removed the unfinished base {name}"));
            }
        }
        // Another archiver may be writing a base that began before the oldest one.
        let oldest =
            oldest.filter(|oldest| bases.incomplete.iter().all(|name| name.split('-').next() > base_name(oldest).split('-').next()));
        oldest.map_or(Ok(()), |oldest| self.archive.remove_segments_before(oldest.segment))
    }

    /// Repeats a request to the store, which has had its own short tries.
    fn insist<T>(&self, request: impl Fn() -> Result<T, String>) -> Result<T, String> {
        let began = host::mono();
        loop {
            match request() {
                Err(why) if !self.notes().is_ending && host::mono().since(began) < PATIENCE => {
                    (self.screen.warn)(&format!("{why}; trying again"))
                }
                outcome => return outcome,
            }
            host::sleep(host::mono().since(began).clamp(Duration::from_secs(1), Duration::from_secs(30)));
        }
    }

    /// A source that was set back meanwhile may have given the base changes that the log never gets.
    fn await_log(&self, base: &Manifest) -> Result<(), String> {
        let began = host::mono();
        let is_awaited = |last: Header| last.chain == base.chain && last.end.id < base.point.id && last.time_ms < base.time_ms + SILENCE_MS;
        while is_awaited(self.notes().last) && host::mono().since(began) < PATIENCE {
            host::sleep(LOOK_EVERY);
        }
        let is_in_log = self.insist(|| passes(&self.archive, base.segment..=self.archive.tail_of(base)?.number, base.point.id))?;
        if is_in_log { Ok(()) } else { Err("the log does not have its last change".to_owned()) }
    }

    fn take_base(&self, config: &ClientConfig, last: Header, logged: &[String]) -> Result<Manifest, String> {
        let (base, Screen { say, warn, .. }) = (Base::begin(config)?, self.screen);
        let (Status { state, now_ms, .. }, began) = (Link::connect(config)?.status()?, host::mono());
        // After a fence, the position of a base could lie among the changes of the next history.
        if state.role != Role::Source || [state.history, base.origin.point.history] != [last.end.history; 2] {
            return Err("the history of the cluster has ended meanwhile".to_owned());
        }
        let mut manifest =
            Manifest { id: host::random_u64(), chain: last.chain, segment: last.number, begun_ms: now_ms, ..Manifest::default() };
        self.archive.put_part(&manifest, 0, &self.read_catalog(config)?)?;
        let (percent, mut progress, mut left_out) = (base.progress(), Progress::new(say), 0);
        let put = |part: &[u8]| {
            (manifest.parts, manifest.bytes) = (manifest.parts + 1, manifest.bytes + part.len() as u64);
            let percent = *self.notes().percent.insert(percent.load(Ordering::Relaxed));
            progress.show(percent, 100, || format!("taking a base, {} so far", units::bytes(manifest.bytes as f64)));
            if self.notes().is_ending {
                return Err("the archiver ends".to_owned());
            }
            let put = || self.archive.put_part(&manifest, manifest.parts, part);
            // A full folder needs the room of this base for its log.
            if ringkv_objects::is_url(&self.flags.archive) { self.insist(put) } else { put() }
        };
        let contents = Contents { extras: Extras { users: false, settings: false }, quorum_keys: true, logged };
        let mut miss = |why: String| {
            left_out += 1;
            warn(&why);
        };
        let saved = base.save(contents, &mut Parts { put, unwritten: Vec::new() }, &mut miss, warn);
        let time_at = |at: Mono| now_ms + at.max(began).since(began).as_millis() as u64;
        let checked = saved.and_then(|(tally, origin)| {
            let ended = Manifest { left_out, ended_ms: time_at(host::mono()), ..manifest };
            let ended = ended.of_cut(origin.point, origin.anchor, time_at(origin.taken_at));
            if ended.is_in_log { self.await_log(&ended) } else { Ok(()) }.map(|()| (tally, ended))
        });
        // Pruning removes the parts later if this fails too.
        let (tally, manifest) = checked.inspect_err(|_| drop(self.archive.remove_base(&base_name(&manifest))))?;
        if !self.insist(|| self.archive.complete_base(&manifest, !logged.is_empty()))? {
            return Err("some of its parts were removed meanwhile".to_owned());
        }
        say(&format!("saved a base of {}: {} keys, {}", moment::show(manifest.time_ms), tally.keys, units::bytes(tally.bytes as f64)));
        Ok(manifest)
    }
}

/// Cuts a backup file into parts.
struct Parts<Put> {
    put: Put,
    unwritten: Vec<u8>,
}

impl<Put: FnMut(&[u8]) -> Result<(), String>> Write for Parts<Put> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unwritten.len() == PART_BYTES {
            self.flush()?;
        }
        self.unwritten.write(&bytes[..bytes.len().min(PART_BYTES - self.unwritten.len())])
    }

    fn flush(&mut self) -> io::Result<()> {
        if !self.unwritten.is_empty() {
            (self.put)(&self.unwritten).map_err(io::Error::other)?;
            self.unwritten.clear();
        }
        Ok(())
    }
}
