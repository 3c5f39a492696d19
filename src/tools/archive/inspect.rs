//! Reads an archive without a cluster: what can be restored, where a change is, and whether all objects are sound.

use super::progress::Progress;
use super::storage::{Archive, Tail, Unreadable, base_name, damaged, segment_name};
use crate::backup;
use crate::feed::values::event_of;
use ringkv_base::checksum::{hash64, hash64_seeded};
use ringkv_base::record::Body;
use ringkv_base::units;
use ringkv_command::keys::glob;
use ringkv_config::command::{Endpoint, moment::show};
use ringkv_feed::archive::{Cursor, Log, Manifest, Segment, Survey, time_of};
use ringkv_feed::change::{Effect, Target};
use ringkv_regions::cell::{Cell, cells_of};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::Path;

const NO_BASE: &str = "this place has no archive with a complete base, so nothing can be restored";
/// Of a command that `find` prints.
const SHOWN_WORDS: usize = 6;
/// A cell may be newer than its segment, or reach the log later. `find` looks so far beyond its times.
const CELL_SLACK_MS: u64 = 5_000;
/// `find` remembers so many cells that it has printed, since the log may have them several times.
const PRINTED_MAX: usize = 1 << 20;

fn range(base: &Manifest, end_ms: u64) -> String {
    format!("restorable from {} to {}", show(base.time_ms), show(end_ms.max(base.time_ms)))
}

/// A line for each chain. It reads only their ends.
pub(super) fn ranges(archive: &Archive, bases: &[Manifest]) -> Result<Vec<String>, String> {
    bases.first().ok_or(NO_BASE)?;
    let chains = bases.chunk_by(|one, next| one.chain == next.chain);
    chains.map(|bases| Ok(range(&bases[0], archive.tail_of(&bases[0])?.header.time_ms))).collect()
}

/// A line for each stretch of each quorum namespace that has a log.
fn namespace_ranges(archive: &Archive, bases: &[Manifest]) -> Result<Vec<String>, String> {
    let mut lines = Vec::new();
    for bases in bases.chunk_by(|one, next| one.chain == next.chain) {
        for (name, stretches) in Survey::new(archive, archive.tail_of(&bases[0])?.number).stretches(bases)? {
            lines.extend(
                stretches.iter().map(|it| format!("namespace {name} is restorable between {} and {}", show(it.start), show(it.end - 1))),
            );
            lines.extend(stretches.is_empty().then(|| format!("namespace {name} has a log, but no restorable time yet")));
        }
    }
    Ok(lines)
}

/// The names of the quorum namespaces that had keys at one of these segments. Earlier releases have not noted that, so all count.
pub(super) fn unlogged(archive: &Archive, base: &Manifest, numbers: &[u64]) -> Result<String, String> {
    let mut names = BTreeSet::new();
    for number in numbers {
        match archive.segment_upto(*number)?.and_then(|segment| segment.unlogged) {
            Some(noted) => names.extend(noted.split_terminator(", ").map(str::to_owned)),
            None => names.extend(backup::namespaces_of(&mut &archive.catalog(base)?[..], false)?),
        }
    }
    Ok(Vec::from_iter(names).join(", "))
}

/// The end of a sentence, or nothing.
fn left_out(archive: &Archive, bases: &[Manifest]) -> Result<String, String> {
    let names = unlogged(archive, bases.last().ok_or(NO_BASE)?, &[u64::MAX])?;
    Ok(if names.is_empty() { names } else { format!("; only the bases have these quorum namespaces: {names}") })
}

/// As `--keep` takes it.
pub(super) fn show_span(ms: u64) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1000, "s")];
    let (size, name) = units.into_iter().find(|(size, _)| ms.is_multiple_of(*size)).unwrap_or((1, "ms"));
    format!("{}{name}", ms / size)
}

fn describe(base: &Manifest) -> String {
    format!("base {} of {}, {}", base_name(base), show(base.time_ms), units::bytes(base.bytes as f64))
}

pub(super) fn list(archive: &Archive, print: fn(&str)) -> Result<String, String> {
    let bases = archive.bases()?;
    bases.complete.iter().for_each(|base| print(&describe(base)));
    bases.incomplete.iter().for_each(|name| print(&format!("base {name} is incomplete")));
    ranges(archive, &bases.complete)?.iter().chain(&namespace_ranges(archive, &bases.complete)?).for_each(|line| print(line));
    let kept = Some(archive.tail()?.header.keep_ms).filter(|ms| *ms > 0).map_or("what its archiver says".to_owned(), show_span);
    Ok(format!("the archive keeps {kept}{}", left_out(archive, &bases.complete)?))
}

fn show_effect(effect: &Effect<'_>) -> String {
    let mut words = Vec::from_iter(effect.words().take(SHOWN_WORDS).map(backup::show));
    words[0].make_ascii_uppercase();
    words.extend(effect.words().nth(SHOWN_WORDS).map(|_| "...".to_owned()));
    match effect.target {
        Target::Database(number) => format!("database {number}: {}", words.join(" ")),
        Target::Namespace(name) => format!("namespace {}: {}", backup::show(name), words.join(" ")),
    }
}

/// The cells of a segment, each with its namespace.
fn cells_in(Segment { header, tracks, .. }: &Segment) -> Result<Vec<(&str, Cell<'_>)>, Unreadable> {
    let mut all = Vec::new();
    for portion in tracks.iter().map(|track| &track.portion) {
        let cells = cells_of(&portion.cells.0).map_err(|why| damaged(&segment_name(header.number), why))?;
        all.extend(cells.into_iter().map(|cell| (portion.name.as_str(), cell)));
    }
    Ok(all)
}

/// Its id is only a time.
fn show_cell(name: &str, cell: &Cell<'_>) -> String {
    let (time_ms, event) = (cell.record.newest().begun_ms(), event_of(cell));
    let rest = match cell.record.body {
        Body::Bytes(value) if event == "put" => format!(" {}", backup::show(value)),
        _ => String::new(),
    };
    format!("{time_ms}-0 {} namespace {name}: {} {}{rest}", show(time_ms), event.to_ascii_uppercase(), backup::show(cell.key))
}

/// Prints each change that has a matching command or key, with the first such command.
pub(super) fn find(
    archive: &Archive,
    pattern: &[u8],
    times: RangeInclusive<u64>,
    print: fn(&str),
    warn: fn(&str),
) -> Result<String, String> {
    glob::check(pattern)?;
    let matches = |effect: &Effect<'_>| {
        effect.words().next().is_some_and(|name| pattern == b"*" || name.eq_ignore_ascii_case(pattern))
            || effect.keys().any(|(key, _)| glob::fits(pattern, key))
    };
    let (bases, Tail { number: last, header, .. }) = (archive.bases()?.complete, archive.tail()?);
    let (mut printed, slack_ms) = (BTreeSet::new(), |segment: &Segment| if segment.tracks.is_empty() { 0 } else { CELL_SLACK_MS });
    let (mut first, mut above) = (bases.first().ok_or(NO_BASE)?.segment, last);
    // After a clock was set back, a time can lie anywhere.
    let is_sorted = header.stepped <= first;
    while is_sorted && first < above && *times.start() > 0 {
        let middle = first.midpoint(above);
        let is_earlier = archive.segment(middle).is_ok_and(|segment| segment.header.time_ms + slack_ms(&segment) < *times.start());
        (first, above) = if is_earlier { (middle + 1, above) } else { (first, middle) };
    }
    let (mut found, mut is_complete, mut progress) = (0, true, Progress::new(warn));
    for (number, segment) in archive.segments(first..=last)? {
        progress.show(number - first, last - first, || "searching the log".to_owned());
        let Some(segment) = unless_lost(segment, &mut is_complete, warn)? else { continue };
        let (mut lines, mut cells) = (Vec::new(), unless_lost(cells_in(&segment), &mut is_complete, warn)?.unwrap_or_default());
        cells.retain(|(_, cell)| pattern.eq_ignore_ascii_case(event_of(cell).as_bytes()) || glob::fits(pattern, cell.key));
        cells.sort_by_key(|(_, cell)| cell.record.newest());
        for (name, cell) in cells.iter().filter(|(_, cell)| times.contains(&cell.record.newest().begun_ms())) {
            if printed.len() >= PRINTED_MAX {
                printed.pop_first();
            }
            // All cells of one command have one version.
            if printed.insert((cell.record.newest(), hash64_seeded(cell.key, hash64(name.as_bytes())))) {
                lines.push((cell.record.newest().begun_ms(), show_cell(name, cell)));
            }
        }
        let has_cells = !lines.is_empty();
        for (id, change) in segment.page.changes().filter(|(id, change)| times.contains(&time_of(*id, *change))) {
            if let Some(effect) = change.effects().find(matches) {
                lines.push((id.ms(), format!("{id} {} {}", show(time_of(id, change)), show_effect(&effect))));
            }
        }
        if has_cells {
            lines.sort_by_key(|(time_ms, _)| *time_ms);
        }
        lines.iter().for_each(|(_, line)| print(line));
        found += lines.len();
        let is_covered = segment.tracks.iter().all(|track| track.covered().end > times.end().saturating_add(CELL_SLACK_MS));
        if is_sorted && segment.header.time_ms > *times.end() && is_covered {
            break;
        }
    }
    match (found, is_complete) {
        (_, false) => Err(format!("found {found} changes, but a part of the log cannot be read")),
        (0, _) => Err(format!("no change matches{}", left_out(archive, &bases)?)),
        _ => Ok(format!("found {found} changes{}", left_out(archive, &bases)?)),
    }
}

/// Names a lost object, and goes on.
fn unless_lost<T>(outcome: Result<T, Unreadable>, is_sound: &mut bool, warn: fn(&str)) -> Result<Option<T>, String> {
    let Err(Unreadable::Lost(why)) = &outcome else { return Ok(Some(outcome?)) };
    warn(why);
    *is_sound = false;
    Ok(None)
}

/// Returns a line for each namespace and database.
pub(super) fn check_base(archive: &Archive, base: &Manifest, warn: fn(&str)) -> Result<Vec<String>, Unreadable> {
    archive.catalog(base)?;
    archive.read_base(base, Progress::new(warn), backup::check)?.map_err(|why| Unreadable::Lost(format!("base {}: {why}", base_name(base))))
}

/// Reads every object that a restore may need, and prints the times that can be restored.
pub fn verify(place: &Path, endpoint: &Endpoint, print: fn(&str), warn: fn(&str)) -> Result<String, String> {
    let archive = Archive::open(place, endpoint)?;
    let (bases, mut sound) = (archive.bases()?, Vec::new());
    let mut is_sound = bases.damaged.is_empty();
    bases.damaged.iter().for_each(|why| warn(why));
    bases.incomplete.iter().for_each(|name| print(&format!("base {name} is incomplete")));
    for base in &bases.complete {
        if let Some(places) = unless_lost(check_base(&archive, base, warn), &mut is_sound, warn)? {
            print(&format!("{}; {}", describe(base), places.join("; ")));
            sound.push(*base);
        }
        if base.left_out > 0 {
            warn(&format!("base {} lacks {} things, which its archiver has named", base_name(base), base.left_out));
            is_sound = false;
        }
    }
    is_sound &= verify_log(&archive, &sound, print, warn)?;
    if is_sound {
        namespace_ranges(&archive, &sound)?.iter().for_each(|line| print(line));
    }
    match is_sound {
        true => Ok(format!("the archive is sound{}", left_out(&archive, &sound)?)),
        false if archive.bases()?.complete.first() != bases.complete.first() => {
            Err("the archive was pruned meanwhile; verify again".into())
        }
        false => Err("the archive is not sound; only the times above can be restored".to_owned()),
    }
}

fn verify_log(archive: &Archive, bases: &[Manifest], print: fn(&str), warn: fn(&str)) -> Result<bool, String> {
    let (oldest, newest) = bases.first().zip(bases.last()).ok_or(NO_BASE)?;
    let (first, last) = (oldest.segment, archive.tail()?.number.max(newest.segment));
    let (mut is_sound, mut progress, mut bases) = (true, Progress::new(warn), bases.iter().peekable());
    let mut open: Option<(&Manifest, Cursor)> = None;
    for (number, segment) in archive.segments(first..=last)? {
        progress.show(number - first, last - first, || "reading the log".to_owned());
        let segment = segment.and_then(|segment| cells_in(&segment).map(drop).map(|()| segment));
        let goes_on = segment.and_then(|segment| match &mut open {
            Some((_, cursor)) if segment.header.chain_start < number => {
                cursor.advance(&segment.header, segment.page).map(|_| true).map_err(|why| damaged(&segment_name(number), why))
            }
            _ => Ok(false),
        });
        if unless_lost(goes_on, &mut is_sound, warn)? != Some(true)
            && let Some((base, cursor)) = open.take()
        {
            print(&range(base, cursor.time_ms));
        }
        while let Some(base) = bases.next_if(|base| base.segment <= number) {
            if base.segment < number {
                print(&range(base, 0));
            } else {
                open.get_or_insert((base, Cursor::endless(base)));
            }
        }
    }
    match open {
        Some((base, cursor)) => print(&range(base, cursor.time_ms)),
        None => warn("no base leads to the newest changes"),
    }
    Ok(is_sound && open.is_some())
}
