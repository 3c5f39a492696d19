//! Saves the changes of a lost source that its mirror never got. Without its comments, the file is input for `redis-cli`.

use crate::feed::link::{Failure, Link};
use crate::local::Screen;
use ringkv_config::command::moment;
use ringkv_feed::anchor::Anchor;
use ringkv_feed::change::{Change, Kind, Target};
use ringkv_feed::id::Id;
use ringkv_feed::state::Point;
use ringkv_io::disk::draft::Draft;
use ringkv_io::disk::trouble::explain_at;
use ringkv_io::host;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

/// Writes and syncs the file, unless an earlier run has. Returns false if the new file may lack changes.
pub(super) fn save(fenced: &mut Link, (after, anchor): (Point, Anchor), folder: &Path, screen: Screen) -> Result<bool, Failure> {
    let path = host::absolute(&folder.join(format!("unreplayed-{:016x}-{}.txt", after.history, after.id)));
    // The feed may have been trimmed since.
    if host::inode(&path).is_ok() {
        (screen.say)(&format!("the changes that the mirror never got are in {}", path.display()));
        return Ok(true);
    }
    let cannot = |error| Failure::Refused(format!("the unreplayed changes cannot be saved: {}", explain_at(&path, error)));
    let (status, mut file, mut count) = (fenced.status()?, Draft::create(&path).map_err(cannot)?, 0_u64);
    set_earlier_aside(folder, screen).map_err(cannot)?;
    // A source that was set back has parted from its mirror at an unknown earlier point.
    let is_forked = fenced.read((after, anchor), Duration::ZERO).is_err_and(|why| why.is("FEEDFORK"));
    let mut at = Point { id: if is_forked { status.first } else { after.id.max(status.first) }, ..after };
    let is_whole = at == after && !is_forked;
    let note = if is_whole { "It has all earlier ones." } else { "It may have some of them, and may lack earlier ones." };
    writeln!(file, "# The changes after {}, which the promoted mirror never got. {note}", at.id).map_err(cannot)?;
    while at.id < Id::end_of(status.state.until) {
        let page = fenced.read((at, Anchor::default()), Duration::from_secs(1))?;
        for (id, change) in page.changes() {
            count += u64::from(write_change(&mut file, id, change).map_err(cannot)?);
        }
        at.id = page.end;
    }
    file.finish().map_err(cannot)?;
    (screen.say)(&format!("saved {count} changes that the mirror never got in {}", path.display()));
    if is_forked {
        (screen.warn)("this cluster was set back, so the file has its whole feed; the mirror has the older part of it");
    } else if !is_whole {
        (screen.warn)(&format!("the mirror may also lack changes up to {}, which the feed does not have", status.first));
    }
    Ok(is_whole)
}

/// The manual applies `unreplayed-*.txt`, which must not match the file of an earlier loss.
fn set_earlier_aside(folder: &Path, screen: Screen) -> io::Result<()> {
    for name in host::names(folder)?.iter().filter(|name| name.starts_with("unreplayed-") && name.ends_with(".txt")) {
        host::rename(&folder.join(name), &folder.join(format!("earlier-{name}")))?;
        (screen.say)(&format!("the file of an earlier loss is now earlier-{}", name.escape_debug()));
    }
    Ok(())
}

/// Returns false, and writes nothing, if keys have only expired.
fn write_change(out: &mut impl Write, id: Id, change: Change<'_>) -> io::Result<bool> {
    let effects = change.effects().filter(|effect| effect.kind == Kind::Command);
    let (count, mut selected) = (effects.clone().count(), None);
    if count == 0 {
        return Ok(false);
    }
    writeln!(out, "# {id} {}{}", moment::show(id.ms()), if count > 1 { "\nMULTI" } else { "" })?;
    for effect in effects {
        match effect.target {
            Target::Database(number) if selected.replace(number) != Some(number) => writeln!(out, "SELECT {number}")?,
            Target::Database(_) => {}
            // The Redis port does not reach it.
            Target::Namespace(name) => write!(out, "# in the namespace {}: ", name.escape_ascii())?,
        }
        for (at, word) in effect.words().enumerate() {
            let is_plain = !word.is_empty() && word.iter().all(|byte| byte.is_ascii_graphic() && !b"\"'\\".contains(byte));
            let (space, quote) = (if at == 0 { "" } else { " " }, if is_plain { "" } else { "\"" });
            write!(out, "{space}{quote}{}{quote}", word.escape_ascii())?;
        }
        writeln!(out)?;
    }
    out.write_all(if count > 1 { b"EXEC\n" } else { b"" }).map(|()| true)
}
