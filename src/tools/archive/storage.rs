//! The names of an archive's objects, and how they are read and written in bounded memory.
//!
//! A folder of the log has 1,000 segments, so no listing is long. A base is stored in parts, so no upload is.
//!
//! | object | body |
//! | --- | --- |
//! | `ARCHIVE` | a line of plain text |
//! | `log/FOLDER/NUMBER` | a segment. Numbers have 12 digits and begin at 1. The folder is the number over 1,000, in 9 digits |
//! | `bases/TIME-ID/00000000` | the catalog of a base: a backup file without keys and function libraries |
//! | `bases/TIME-ID/00000001`, ... | a backup file without users and settings, in parts of 8 MiB. A key's later row replaces its earlier |
//! | `bases/TIME-ID.manifest` | the base's position in the feed, and its size. It is written last |

use super::progress::Progress;
use ringkv_base::codec::Malformed;
use ringkv_config::command::{Endpoint, moment};
use ringkv_feed::archive::{Header, LATER_RELEASE, Log, Manifest, Segment, Track, pack_as, unpack};
use ringkv_io::disk::private::{make_private, restrict_umask};
use ringkv_io::disk::trouble::explain;
use ringkv_objects::{Store, is_url};
use std::collections::VecDeque;
use std::io::{self, Read};
use std::ops::RangeInclusive;
use std::path::Path;

const MARKER: &str = "ARCHIVE";
const LOG: &str = "log";
const BASES: &str = "bases";
const MANIFEST: &str = ".manifest";
const FOLDER_SEGMENTS: u64 = 1000;
/// The bounds of the objects that are fetched together.
const FETCH_OBJECTS: usize = 32;
const FETCH_BYTES: u64 = 16 << 20;
/// An unfinished base that got no part in this time has no writer any more.
const ABANDONED_MS: u64 = 3_600_000;

/// Why an object cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Unreadable {
    /// It is missing or damaged.
    Lost(String),
    /// It may be sound: the store has failed, or this program is too old.
    Failed(String),
}

impl From<Unreadable> for String {
    fn from((Unreadable::Lost(why) | Unreadable::Failed(why)): Unreadable) -> String {
        why
    }
}

fn missing(name: &str) -> Unreadable {
    Unreadable::Lost(format!("the object {name} is missing"))
}

pub(super) fn damaged(name: &str, why: Malformed) -> Unreadable {
    if why == LATER_RELEASE {
        return Unreadable::Failed(format!("the object {name} cannot be read: {}", why.0));
    }
    Unreadable::Lost(format!("the object {name} is damaged: {}", why.0))
}

type Fetched = Result<Option<Vec<u8>>, String>;

fn body_of(name: &str, fetched: Fetched) -> Result<Vec<u8>, Unreadable> {
    unpack(name, &fetched.map_err(Unreadable::Failed)?.ok_or_else(|| missing(name))?).map_err(|why| damaged(name, why))
}

fn segment_of(number: u64, fetched: Fetched) -> Result<Segment, Unreadable> {
    let name = segment_name(number);
    Segment::decode(number, &body_of(&name, fetched)?).map_err(|why| damaged(&name, why))
}

fn folder_name(folder: u64) -> String {
    format!("{LOG}/{folder:09}")
}

pub(super) fn segment_name(number: u64) -> String {
    format!("{}/{number:012}", folder_name(number / FOLDER_SEGMENTS))
}

/// As in `20270131T130509Z-0123456789abcdef`.
pub(super) fn base_name(base: &Manifest) -> String {
    format!("{:.15}Z-{:016x}", moment::show(base.begun_ms).replace(['-', ':'], ""), base.id)
}

fn is_base_name(name: &str) -> bool {
    name.split_once("Z-").is_some_and(|(time, id)| (time.len(), id.len()) == (15, 16))
}

/// Part 0 is the catalog.
fn part_name(base: &Manifest, part: u64) -> String {
    format!("{BASES}/{}/{part:08}", base_name(base))
}

fn manifest_name(base: &str) -> String {
    format!("{BASES}/{base}{MANIFEST}")
}

/// Tells an archive from a backup file and a data folder.
pub fn is_archive(place: &Path) -> bool {
    is_url(place) || place.join(MARKER).is_file() || place.join(BASES).is_dir()
}

/// Keeps other users of the machine out of an archive in a folder: out of the objects that it has, and of those that this process adds.
pub(super) fn keep_private(place: &Path) -> Result<(), String> {
    if is_url(place) {
        return Ok(());
    }
    restrict_umask();
    let outcomes = [LOG, BASES].map(|folder| make_private(&place.join(folder)));
    outcomes.into_iter().collect::<io::Result<()>>().map_err(|error| explain(&error))
}

#[derive(Default)]
pub(super) struct Bases {
    /// The oldest comes first.
    pub(super) complete: Vec<Manifest>,
    /// A sentence for each damaged manifest.
    pub(super) damaged: Vec<String>,
    /// The names of bases without a sound manifest.
    pub(super) incomplete: Vec<String>,
}

/// The end of the log, or of a part of it.
#[derive(Default)]
pub(super) struct Tail {
    /// Of the last segment. It is 0 if there is none.
    pub(super) number: u64,
    /// Of the last sound segment.
    pub(super) header: Header,
    /// Why these two differ.
    pub(super) damage: Option<String>,
    /// Of the last sound segment, without their cells.
    pub(super) tracks: Vec<Track>,
}

pub(super) struct Archive(Store);

impl Log for Archive {
    fn segment_upto(&self, number: u64) -> Result<Option<Segment>, String> {
        match (1..u64::MAX).contains(&number).then(|| self.segment(number)) {
            Some(Ok(segment)) => Ok(Some(segment)),
            Some(Err(Unreadable::Failed(why))) => Err(why),
            _ if number == 0 => Ok(None),
            _ => Ok(self.search(number)?.1),
        }
    }
}

impl Archive {
    pub(super) fn open(place: &Path, endpoint: &Endpoint) -> Result<Archive, String> {
        Store::open(place, endpoint.url.as_deref(), false).map(Archive)
    }

    pub(super) fn open_for_writing(place: &Path, endpoint: &Endpoint) -> Result<Archive, String> {
        let store = Store::open(place, endpoint.url.as_deref(), true)?;
        let mark = |end: &str| store.create(MARKER, format!("This is an archive of ringkv. See `ringkv help archive`.{end}").into_bytes());
        if mark("\n")? && mark("\n\n")? {
            return Err("this store ignores If-None-Match, so two archivers could overwrite each other's objects".to_owned());
        }
        Ok(Archive(store))
    }

    fn put(&self, name: &str, body: &[u8], has_cells: bool) -> Result<bool, String> {
        self.0.create(name, pack_as(name, body, has_cells))
    }

    fn get(&self, name: &str) -> Result<Vec<u8>, Unreadable> {
        body_of(name, self.0.get(name))
    }

    /// False: its number is taken.
    pub(super) fn append(&self, segment: &Segment) -> Result<bool, String> {
        self.put(&segment_name(segment.header.number), &segment.encode(), !segment.tracks.is_empty())
    }

    pub(super) fn segment(&self, number: u64) -> Result<Segment, Unreadable> {
        segment_of(number, self.0.get(&segment_name(number)))
    }

    fn folders(&self) -> Result<Vec<u64>, String> {
        Ok(self.0.list(LOG)?.folders.iter().filter(|name| name.len() == 9).filter_map(|name| name.parse().ok()).collect())
    }

    /// The numbers and sizes of a folder's segments.
    fn listed(&self, folder: u64) -> Result<VecDeque<(u64, u64)>, String> {
        let objects = self.0.list(&folder_name(folder))?.objects.into_iter().filter(|object| object.name.len() == 12);
        let numbered = objects.filter_map(|object| Some((object.name.parse().ok()?, object.bytes)));
        Ok(numbered.filter(|(number, _)| number / FOLDER_SEGMENTS == folder).collect())
    }

    pub(super) fn tail(&self) -> Result<Tail, String> {
        self.tail_upto(u64::MAX)
    }

    pub(super) fn tail_upto(&self, number_max: u64) -> Result<Tail, String> {
        Ok(self.search(number_max)?.0)
    }

    fn search(&self, number_max: u64) -> Result<(Tail, Option<Segment>), String> {
        let mut tail = Tail::default();
        for folder in self.folders()?.into_iter().rev().filter(|folder| *folder <= number_max / FOLDER_SEGMENTS) {
            for (number, _) in self.listed(folder)?.into_iter().rev().filter(|(number, _)| *number <= number_max) {
                tail.number = tail.number.max(number);
                match self.segment(number) {
                    Ok(segment) => {
                        let tracks = segment.tracks.iter().map(Track::without_cells).collect();
                        return Ok((Tail { header: segment.header, tracks, ..tail }, Some(segment)));
                    }
                    Err(Unreadable::Lost(why)) => tail.damage = Some(why),
                    Err(Unreadable::Failed(why)) => return Err(why),
                }
            }
        }
        Ok((tail, None))
    }

    /// The end of a base's chain.
    pub(super) fn tail_of(&self, base: &Manifest) -> Result<Tail, String> {
        let mut tail = self.tail()?;
        while tail.header.chain_start > base.segment {
            tail = self.tail_upto(tail.header.chain_start - 1)?;
        }
        Ok(tail)
    }

    /// Gives each number with its segment. Consecutive missing segments give one error, with the last of their numbers.
    pub(super) fn segments(&self, numbers: RangeInclusive<u64>) -> Result<Segments<'_>, String> {
        let (next, last) = numbers.into_inner();
        let folders = self.folders()?.into_iter().filter(|folder| (next / FOLDER_SEGMENTS..=last / FOLDER_SEGMENTS).contains(folder));
        Ok(Segments { archive: self, next, last, folders: folders.collect(), listed: VecDeque::new(), fetched: VecDeque::new() })
    }

    pub(super) fn remove_segments_before(&self, first: u64) -> Result<(), String> {
        for folder in self.folders()?.into_iter().filter(|folder| *folder < first / FOLDER_SEGMENTS) {
            self.0.remove_folder(&folder_name(folder))?;
        }
        let numbers = self.listed(first / FOLDER_SEGMENTS)?.into_iter().map(|(number, _)| number);
        self.0.remove(&Vec::from_iter(numbers.filter(|number| *number < first).map(segment_name)))
    }

    pub(super) fn bases(&self) -> Result<Bases, String> {
        let (listing, mut bases) = (self.0.list(BASES)?, Bases::default());
        let names = Vec::from_iter(listing.objects.iter().filter_map(|object| object.name.strip_suffix(MANIFEST)).map(manifest_name));
        for (name, fetched) in names.iter().zip(names.chunks(FETCH_OBJECTS).flat_map(|names| self.0.get_all(names))) {
            // It was pruned after the listing.
            if fetched == Ok(None) {
                continue;
            }
            match body_of(name, fetched).and_then(|body| Manifest::decode(&body).map_err(|why| damaged(name, why))) {
                Ok(base) => bases.complete.push(base),
                Err(Unreadable::Lost(why)) => bases.damaged.push(why),
                Err(Unreadable::Failed(why)) => return Err(why),
            }
        }
        bases.complete.sort_by_key(|base| (base.segment, base.point.id));
        let complete = Vec::from_iter(bases.complete.iter().map(base_name));
        bases.incomplete = listing.folders.into_iter().filter(|name| is_base_name(name) && !complete.contains(name)).collect();
        Ok(bases)
    }

    /// The name of a base is random, so nobody else takes it.
    pub(super) fn put_part(&self, base: &Manifest, part: u64, bytes: &[u8]) -> Result<(), String> {
        self.put(&part_name(base, part), bytes, false).map(drop)
    }

    /// False: it lacks a part.
    pub(super) fn complete_base(&self, base: &Manifest, has_cells: bool) -> Result<bool, String> {
        Ok(self.first_missing(base, 0)?.is_none() && self.put(&manifest_name(&base_name(base)), &base.encode(), has_cells)?)
    }

    /// The first object that a restore from this base up to a segment needs, and that is not listed.
    pub(super) fn first_missing(&self, base: &Manifest, last: u64) -> Result<Option<String>, String> {
        let parts = self.0.list(&format!("{BASES}/{}", base_name(base)))?.objects;
        if let Some(part) = (0..=base.parts).find(|part| parts.binary_search_by(|it| it.name.cmp(&format!("{part:08}"))).is_err()) {
            return Ok(Some(part_name(base, part)));
        }
        for folder in base.segment / FOLDER_SEGMENTS..=last / FOLDER_SEGMENTS {
            let (listed, first) = (self.listed(folder)?, folder * FOLDER_SEGMENTS);
            let mut needed = first.max(base.segment + 1)..=last.min(first + FOLDER_SEGMENTS - 1);
            if let Some(number) = needed.find(|number| listed.binary_search_by_key(number, |it| it.0).is_err()) {
                return Ok(Some(segment_name(number)));
            }
        }
        Ok(None)
    }

    pub(super) fn is_abandoned(&self, name: &str, now_ms: u64) -> Result<bool, String> {
        let parts = self.0.list(&format!("{BASES}/{name}"))?.objects;
        Ok(parts.iter().all(|part| now_ms.saturating_sub(part.modified_ms) > ABANDONED_MS))
    }

    pub(super) fn remove_base(&self, name: &str) -> Result<(), String> {
        self.0.remove(&[manifest_name(name)])?;
        self.0.remove_folder(&format!("{BASES}/{name}"))
    }

    pub(super) fn catalog(&self, base: &Manifest) -> Result<Vec<u8>, Unreadable> {
        self.get(&part_name(base, 0))
    }

    /// Lets `read` read a base as a backup file. If a part is unreadable, that is the error.
    pub(super) fn read_base<T>(&self, base: &Manifest, progress: Progress, read: impl FnOnce(&mut dyn Read) -> T) -> Result<T, Unreadable> {
        let mut parts = Parts { archive: self, base, progress, number: 0, unread: VecDeque::new(), failure: None };
        let outcome = read(&mut parts);
        parts.failure.map_or(Ok(outcome), Err)
    }
}

struct Parts<'a> {
    archive: &'a Archive,
    base: &'a Manifest,
    progress: Progress,
    number: u64,
    unread: VecDeque<u8>,
    failure: Option<Unreadable>,
}

impl Read for Parts<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() && self.number < self.base.parts && self.failure.is_none() {
            self.progress.show(self.number, self.base.parts, || format!("reading the base {}", base_name(self.base)));
            self.number += 1;
            match self.archive.get(&part_name(self.base, self.number)) {
                Ok(bytes) => self.unread = bytes.into(),
                Err(failure) => self.failure = Some(failure),
            }
        }
        self.unread.read(out)
    }
}

pub(super) struct Segments<'a> {
    archive: &'a Archive,
    next: u64,
    last: u64,
    folders: VecDeque<u64>,
    listed: VecDeque<(u64, u64)>,
    fetched: VecDeque<(u64, Fetched)>,
}

impl Segments<'_> {
    fn fetch(&mut self) -> Result<(), String> {
        while self.listed.is_empty()
            && let Some(folder) = self.folders.pop_front()
        {
            self.listed = self.archive.listed(folder)?;
            self.listed.retain(|(number, _)| (self.next..=self.last).contains(number));
        }
        let (mut numbers, mut bytes) = (Vec::new(), 0);
        while numbers.len() < FETCH_OBJECTS
            && bytes < FETCH_BYTES
            && let Some((number, size)) = self.listed.pop_front()
        {
            numbers.push(number);
            bytes += size;
        }
        let names = Vec::from_iter(numbers.iter().copied().map(segment_name));
        self.fetched.extend(numbers.into_iter().zip(self.archive.0.get_all(&names)));
        Ok(())
    }
}

impl Iterator for Segments<'_> {
    type Item = (u64, Result<Segment, Unreadable>);

    fn next(&mut self) -> Option<Self::Item> {
        let number = Some(self.next).filter(|number| *number <= self.last)?;
        if self.fetched.is_empty()
            && let Err(why) = self.fetch()
        {
            self.next = self.last + 1;
            return Some((number, Err(Unreadable::Failed(why))));
        }
        self.next = self.fetched.front().map_or(self.last + 1, |(found, _)| *found);
        let segment = match self.next - number {
            0 => {
                self.next += 1;
                segment_of(number, self.fetched.pop_front()?.1)
            }
            1 => Err(missing(&segment_name(number))),
            count => Err(Unreadable::Lost(format!("{count} objects from {} on are missing", segment_name(number)))),
        };
        Some((self.next - 1, segment))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_io::host;

    #[test]
    fn the_log_is_read_and_pruned_across_folders_and_holes() {
        let place = std::env::temp_dir().join(format!("ringkv-archive-{:x}", host::random_u64()));
        let archive = Archive::open_for_writing(&place, &Endpoint::default()).unwrap();
        let append = |number| {
            archive.append(&Segment {
                header: Header { number, chain_start: 1, ..Header::default() },
                nonce: host::random_u64(),
                ..Segment::default()
            })
        };
        assert_eq!([998, 999, 1000, 1002, 604_999].map(append), [const { Ok(true) }; 5]);
        assert_eq!((append(999), archive.0.create(&segment_name(605_000), Vec::new())), (Ok(false), Ok(true)));
        let read = |numbers| Vec::from_iter(archive.segments(numbers).unwrap().map(|(number, segment)| (number, segment.is_ok())));
        assert_eq!(read(999..=604_999), [(999, true), (1000, true), (1001, false), (1002, true), (604_998, false), (604_999, true)]);
        let tail = archive.tail().unwrap();
        assert_eq!((tail.number, tail.header.number, tail.damage.is_some()), (605_000, 604_999, true));
        archive.remove_segments_before(1002).unwrap();
        assert_eq!(read(1..=1005), [(1001, false), (1002, true), (1005, false)]);
        host::remove_folder(&place).unwrap();
    }
}
