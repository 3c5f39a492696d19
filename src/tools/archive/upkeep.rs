//! Takes a base when one is due, and removes what no restore needs. It runs in a thread of its own, so the log goes on meanwhile.

use super::progress::Progress;
use super::storage::{Archive, Bases, base_name};
use crate::backup::{self, Base, Contents, Extras};
use crate::feed::link::Link;
use crate::local::Screen;
use ringkv_base::units;
use ringkv_client::ClientConfig;
use ringkv_config::command::{ArchiveRun, moment};
use ringkv_feed::archive::{Header, Manifest, outdated_bases};
use ringkv_feed::state::{Role, Status};
use ringkv_io::host;
use std::io::{self, Write};
use std::sync::{Mutex, MutexGuard, PoisonError, atomic::Ordering};

const PART_BYTES: usize = 8 << 20;

/// What the archiver and the upkeep tell each other.
#[derive(Clone, Copy, Default)]
pub(super) struct Notes {
    /// The oldest base of the chain that the upkeep has looked at last.
    pub(super) oldest: Option<Manifest>,
    /// Of the base that is being taken.
    pub(super) percent: Option<u64>,
    pub(super) is_ending: bool,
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

    /// `last` is a stored segment, and `now_ms` the cluster's time.
    pub(super) fn run(&self, config: &ClientConfig, last: Header, now_ms: u64) -> Result<(), String> {
        let bases = self.archive.bases()?;
        let of_chain = |base: &&Manifest| base.chain == last.chain;
        // One clock that jumps ahead must not empty the archive.
        let oldest_ms = now_ms.min(host::wall_ms()).saturating_sub(self.flags.keep.as_millis() as u64);
        let (outdated, kept) = bases.complete.split_at(outdated_bases(&bases.complete, oldest_ms));
        self.notes().oldest = kept.iter().find(of_chain).copied();
        // This comes first, since a base needs the room. A store that forbids removals still gets its bases.
        if let Err(why) = self.prune(&bases, outdated, kept.first()) {
            (self.screen.warn)(&format!("old objects cannot be removed: {why}"));
        }
        if kept.iter().rfind(of_chain).is_none_or(|base| u128::from(now_ms.abs_diff(base.begun_ms)) >= self.flags.base_every.as_millis()) {
            self.notes().percent = Some(0);
            let taken = self.take_base(config, last);
            self.notes().percent = None;
            self.notes().oldest.get_or_insert(taken.map_err(|why| format!("a base cannot be taken: {why}"))?);
        }
        Ok(())
    }

    /// Manifests go first, so an interruption leaves no base without its parts or its log.
    fn prune(&self, bases: &Bases, outdated: &[Manifest], oldest: Option<&Manifest>) -> Result<(), String> {
        outdated.iter().try_for_each(|base| self.archive.remove_base(&base_name(base)))?;
        for name in &bases.incomplete {
            if self.archive.is_abandoned(name, host::wall_ms())? {
                self.archive.remove_base(name)?;
            }
        }
        // Another archiver may be writing a base that began before the oldest one.
        let oldest =
            oldest.filter(|oldest| bases.incomplete.iter().all(|name| name.split('-').next() > base_name(oldest).split('-').next()));
        oldest.map_or(Ok(()), |oldest| self.archive.remove_segments_before(oldest.segment))
    }

    fn take_base(&self, config: &ClientConfig, last: Header) -> Result<Manifest, String> {
        let (base, Screen { say, warn, .. }) = (Base::begin(config)?, self.screen);
        let (Status { state, now_ms, .. }, began) = (Link::connect(config)?.status()?, host::mono());
        // After a fence, the position of a base could lie among the changes of the next history.
        if state.role != Role::Source || [state.history, base.point.history] != [last.end.history; 2] {
            return Err("the history of the cluster has ended meanwhile".to_owned());
        }
        let (id, point) = (host::random_u64(), base.point);
        let mut manifest = Manifest { id, chain: last.chain, segment: last.number, begun_ms: now_ms, point, ..Manifest::default() };
        self.archive.put_part(&manifest, 0, &self.read_catalog(config)?)?;
        let (percent, mut progress, mut left_out) = (base.progress(), Progress::new(say), 0);
        let put = |part: &[u8]| {
            (manifest.parts, manifest.bytes) = (manifest.parts + 1, manifest.bytes + part.len() as u64);
            let percent = *self.notes().percent.insert(percent.load(Ordering::Relaxed));
            progress.show(percent, 100, || format!("taking a base, {} so far", units::bytes(manifest.bytes as f64)));
            if self.notes().is_ending {
                Err("the archiver ends".to_owned())
            } else {
                self.archive.put_part(&manifest, manifest.parts, part)
            }
        };
        let contents = Contents { extras: Extras { users: false, settings: false }, quorum_keys: true };
        let saved = base.save(contents, &mut Parts { put, unwritten: Vec::new() }, &mut |why| {
            left_out += 1;
            warn(&why);
        });
        // Pruning removes the parts later if this fails too.
        let tally = saved.inspect_err(|_| drop(self.archive.remove_base(&base_name(&manifest))))?;
        let manifest = Manifest { left_out, ended_ms: now_ms + host::mono().since(began).as_millis() as u64, ..manifest };
        self.archive.complete_base(&manifest)?;
        say(&format!("saved a base of {}: {} keys, {}", moment::show(point.id.ms()), tally.keys, units::bytes(tally.bytes as f64)));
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
