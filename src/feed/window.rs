//! How a mirror divides the feed (F9). A *window* is the changes that it decides at once. It runs in *rounds*, one after the other. The
//! *batches* of a round share no key, so they run side by side.
//!
//! A change whose keys lie in one part joins that part's batch. Any other joins the crossing batch, which is the next round. A later change
//! of one of its keys must follow it there, and costs several times as much. Once that has cost about as much as two more rounds would, two
//! more begin. So one crossing change of a hot key slows a bounded number of others.
//!
//! ```text
//! window:  batch …, in the order of their rounds
//! batch:   round varint | partition u16 | slot u16 | length u64 | (id | change with its length) …
//! ```
//!
//! `FLUSHALL`, `SWAPDB` and changes of functions each get a window alone.

use crate::change::{Change, Effect, Kind, Target};
use crate::id::Id;
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::map::{Seeded, Set};
use ringkv_base::time::WallMs;
use std::collections::BTreeMap;

/// A mirror keeps expired data this long behind its position (F8). A command's time lies before its stamp, by as long as it has run.
pub const RECLAIM_LAG_MS: u64 = 10 * 60 * 1000;
/// The id and the length in front of a change, at most.
const CHANGE_HEADER_BYTES: usize = 24;

#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub changes: usize,
    /// A longer change gets a window alone.
    pub bytes: usize,
    /// How many changes of single parts a crossing batch takes.
    pub pulled: usize,
}

impl Bounds {
    /// Planning such a window takes about a millisecond.
    pub const USUAL: Bounds = Bounds { changes: 8192, bytes: 4 << 20, pulled: 128 };
}

/// Where a batch runs, and stores its mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Site {
    pub partition: u16,
    /// The volume of a part, or a number above all volumes.
    pub slot: u16,
}

impl Site {
    pub const CROSSING: Site = Site { partition: 0, slot: 256 };
    /// For SWAPDB and FUNCTION, which are no commands of a database.
    pub const SERVER: Site = Site { partition: 0, slot: 257 };

    pub fn of_part(partition: u16, volume: u8) -> Site {
        Site { partition, slot: volume.into() }
    }

    pub fn volume(self) -> Option<u8> {
        self.slot.try_into().ok()
    }
}

/// What the planner asks of a mirror. An error ends the window before its change.
pub trait Shape {
    type Error;

    /// The volume in which an effect runs, if the mirror can run it.
    fn volume_of(&mut self, id: Id, effect: &Effect<'_>) -> Result<u8, Self::Error>;

    /// An outdated answer only makes replay slower.
    fn partition_of(&self, volume: u8, key: &[u8]) -> u16;
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Window {
    /// Its last change, if others remain.
    pub cut_after: Option<Id>,
    /// The source's time of its last effect, or 0.
    pub time_ms: WallMs,
    pub bytes: Vec<u8>,
}

/// Changes that run in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batch<'a> {
    pub round: u64,
    pub site: Site,
    /// With its header.
    pub bytes: &'a [u8],
    changes: &'a [u8],
}

impl<'a> Batch<'a> {
    pub fn read(reader: &mut Reader<'a>) -> Result<Batch<'a>, Malformed> {
        let rest = reader.rest();
        let (round, site, len) = (reader.varint()?, Site { partition: reader.u16()?, slot: reader.u16()? }, reader.u64()?);
        let changes = reader.take(len as usize)?;
        Ok(Batch { round, site, bytes: &rest[..rest.len() - reader.rest().len()], changes })
    }

    pub fn changes(&self) -> Result<Vec<(Id, Change<'a>)>, Malformed> {
        read_all(self.changes, |reader| Ok((Id::read(reader)?, Change(reader.bytes()?))))
    }
}

/// The batches in the bytes of a window.
pub fn batches_of(window: &[u8]) -> Result<Vec<Batch<'_>>, Malformed> {
    read_all(window, Batch::read)
}

fn read_all<'a, T>(bytes: &'a [u8], read: impl Fn(&mut Reader<'a>) -> Result<T, Malformed>) -> Result<Vec<T>, Malformed> {
    let mut reader = Reader::new(bytes);
    std::iter::from_fn(|| (!reader.is_empty()).then(|| read(&mut reader))).collect()
}

/// Plans the window that begins with the first of these changes. `seed` seeds a hash table.
///
/// # Errors
/// The mirror cannot run the first change.
pub fn plan<'a, S: Shape>(
    changes: impl Iterator<Item = (Id, Change<'a>)>,
    shape: &mut S,
    bounds: Bounds,
    seed: u64,
) -> Result<Window, S::Error> {
    let mut rounds = Rounds { batches: BTreeMap::new(), round: 0, crossing_keys: Set::with_hasher(Seeded(seed)), pulled: 0 };
    let (mut window, mut last, mut bytes, mut is_full) = (Window::default(), None, 0, false);
    for (count, (id, change)) in changes.enumerate() {
        bytes += change.0.len();
        let reach = match reach_of(id, change, shape) {
            reach if last.is_none() => reach?,
            Ok(reach) if !is_full && !reach.is_alone && count < bounds.changes && bytes <= bounds.bytes => reach,
            _ => {
                window.cut_after = last;
                break;
            }
        };
        if let Some(site) = reach.site {
            rounds.add((id, change), site, bounds.pulled);
        }
        (last, is_full, window.time_ms) = (Some(id), reach.is_alone, reach.time_ms);
    }
    Ok(Window { bytes: rounds.encode(), ..window })
}

/// What one change touches.
#[derive(Default)]
struct Reach {
    /// `None`: it has nothing to replay.
    site: Option<Site>,
    /// It concerns whole databases or the server.
    is_alone: bool,
    time_ms: WallMs,
}

fn reach_of<S: Shape>(id: Id, change: Change<'_>, shape: &mut S) -> Result<Reach, S::Error> {
    let mut reach = Reach::default();
    for effect in change.effects() {
        reach.time_ms = effect.now_ms;
        if effect.kind == Kind::Expired {
            continue;
        }
        let volume = shape.volume_of(id, &effect)?;
        let mut sites = effect.keys().map(|(key, _)| Site::of_part(shape.partition_of(volume, key), volume));
        let first = sites.next();
        reach.is_alone |= first.is_none();
        let is_for_server = |name: &[u8]| name.eq_ignore_ascii_case(b"SWAPDB") || name.eq_ignore_ascii_case(b"FUNCTION");
        reach.site = Some(match first {
            None if reach.site.is_none() && effect.words().next().is_some_and(is_for_server) => Site::SERVER,
            Some(site) if effect.other_key().is_none() && sites.chain(reach.site).all(|other| other == site) => site,
            _ => Site::CROSSING,
        });
    }
    Ok(reach)
}

fn keys_of(change: Change<'_>) -> impl Iterator<Item = (Target<'_>, &[u8])> {
    change.effects().flat_map(|effect| effect.keys().map(move |(key, _)| (effect.target, key)).chain(effect.other_key()))
}

struct Rounds<'a> {
    batches: BTreeMap<(u64, Site), Vec<(Id, Change<'a>)>>,
    /// The round of the parts' batches that take changes now. The crossing batch has the next one.
    round: u64,
    crossing_keys: Set<(Target<'a>, &'a [u8])>,
    pulled: usize,
}

impl<'a> Rounds<'a> {
    fn add(&mut self, (id, change): (Id, Change<'a>), mut site: Site, pulled_max: usize) {
        if site != Site::CROSSING && !self.crossing_keys.is_empty() && keys_of(change).any(|key| self.crossing_keys.contains(&key)) {
            if self.pulled < pulled_max {
                (site, self.pulled) = (Site::CROSSING, self.pulled + 1);
            } else {
                (self.round, self.pulled) = (self.round + 2, 0);
                self.crossing_keys.clear();
            }
        }
        if site == Site::CROSSING {
            self.crossing_keys.extend(keys_of(change));
        }
        self.batches.entry((self.round + u64::from(site == Site::CROSSING), site)).or_default().push((id, change));
    }

    fn encode(self) -> Vec<u8> {
        let bytes: usize = self.batches.values().flatten().map(|(_, change)| CHANGE_HEADER_BYTES + change.0.len()).sum();
        let mut out = Vec::with_capacity(bytes + CHANGE_HEADER_BYTES * self.batches.len());
        for ((round, site), changes) in self.batches {
            put_varint(&mut out, round);
            out.extend(site.partition.to_le_bytes().into_iter().chain(site.slot.to_le_bytes()).chain([0; 8]));
            let begun = out.len();
            for (id, change) in changes {
                id.put(&mut out);
                put_bytes(&mut out, change.0);
            }
            let len = (out.len() - begun) as u64;
            out[begun - 8..begun].copy_from_slice(&len.to_le_bytes());
        }
        out
    }
}

#[cfg(test)]
mod tests;
