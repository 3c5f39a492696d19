//! `ringkv restore` of an archive. The cluster becomes a mirror, loads a base, replays the log up to the goal, and is promoted.
//!
//! The cluster's state tells how far an earlier run has come. Clients cannot write until the end.

use super::inspect::{check_base, quorum_namespaces, ranges};
use super::progress::Progress;
use super::storage::{Archive, Unreadable, base_name, damaged, segment_name};
use crate::backup::{self, Contents, Extras, with_all_nodes};
use crate::feed::link::Link;
use ringkv_client::ClientConfig;
use ringkv_config::command::{Recovery, moment::show};
use ringkv_feed::archive::{Cursor, Goal, Header, IDLE_MS, Manifest, Segment};
use ringkv_feed::id::Id;
use ringkv_feed::page::Page;
use ringkv_feed::state::{Order, Point, Role, State, Status};
use ringkv_io::host;
use std::path::Path;
use std::time::Duration;

/// Small segments are replayed together, within these bounds.
const BATCH_SEGMENTS: u32 = 128;
const BATCH_BYTES: usize = 1 << 20;
/// A running archiver stores a change within this time.
const LAG_MS: u64 = 5_000;
const POLL_EVERY: Duration = Duration::from_millis(200);
const REPLACE: &str = "restore into a new cluster, or add --replace to delete its databases, strict namespaces and functions";

struct Restore<'a> {
    archive: Archive,
    bases: Vec<Manifest>,
    flags: &'a Recovery,
    goal: Goal,
    warn: fn(&str),
}

/// What a pass over the log has found.
struct Replayed {
    cursor: Cursor,
    changes: u64,
    /// The last one before the goal.
    catalog: Vec<u8>,
}

/// Returns its last sentence. `warn` takes all others.
pub fn restore(place: &Path, flags: &Recovery, extras: Extras, config: &ClientConfig, warn: fn(&str)) -> Result<String, String> {
    let archive = Archive::open(place, &flags.endpoint)?;
    let bases = archive.bases()?;
    bases.damaged.iter().for_each(|why| warn(why));
    let goal = flags.before.map(|(ms, sequence)| Goal::Before(Id::of_stream(ms, sequence))).or(flags.at.map(Goal::At));
    let restore = Restore { archive, bases: bases.complete, flags, goal: goal.unwrap_or(Goal::Newest), warn };
    let (base, last) = restore.plan()?;
    let link = &mut Link::connect(config)?;
    let (config, found) = (&with_all_nodes(config, &link.client), link.status()?);
    if (found.state.role, found.state.base) == (Role::Mirror, base.point) && found.position <= restore.goal.limit() {
        warn(&format!("an earlier restore has come to {}; going on from there", show(found.position.ms())));
    } else {
        let successor = restore.begin(link, config, &found.state, (base, last)).map_err(|why| format!("{why}; nothing was deleted"))?;
        restore.load(config, base).map_err(unfinished)?;
        link.order(Order::Loaded { successor }).map_err(unfinished)?;
    }
    let replayed = restore.replay(link, base, last).map_err(unfinished)?;
    if found.state.role == Role::Off {
        link.order(Order::Off)?;
    } else {
        warn("the change feed is on, with a new history");
    }
    restore.finish(config, extras, base, &replayed)
}

fn unfinished(why: impl Into<String>) -> String {
    format!("{}. The cluster takes no writes until a restore has finished", why.into())
}

fn last_good(why: &str, cursor: &Cursor) -> String {
    let (ms, sequence) = (cursor.point.id.ms(), cursor.point.id.sequence());
    let next = Some(Id::of_stream(ms, sequence + 1)).filter(|next| *next > cursor.point.id).unwrap_or(Id::of_stream(ms + 1, 0));
    format!("{why}; the last good moment is {}, and --before {next} restores it", show(cursor.time_ms))
}

/// Whether an archiver seems to run.
fn is_live(last: &Header) -> bool {
    host::wall_ms().abs_diff(last.written_ms) < IDLE_MS + LAG_MS
}

impl Restore<'_> {
    fn out_of_range<T>(&self, why: &str) -> Result<T, String> {
        Err(format!("{why}; the archive is {}", ranges(&self.archive, &self.bases)?.join(", and ")))
    }

    /// Chooses the base, and finds the last segment of its chain.
    fn plan(&self) -> Result<(&Manifest, u64), String> {
        let named = self.flags.base.as_ref().map(|name| {
            self.bases.iter().find(|base| base_name(base) == *name).ok_or(format!("there is no base {name}; see `ringkv archive --list`"))
        });
        let goal_ms = self.goal.limit().ms();
        let Some(base) = self.goal.base(named.transpose()?.map_or(&self.bases, std::slice::from_ref)) else {
            return self.out_of_range(&format!("{} lies before the base", show(goal_ms)));
        };
        let (mut cursor, began_ms) = (Cursor::new(base, self.goal), host::wall_ms());
        for polls in 0.. {
            let tail = self.archive.tail_of(base)?;
            if tail.number < base.segment && !cursor.has_reached_goal() {
                return Err(last_good(&format!("the objects from {} on are missing", segment_name(base.segment)), &cursor));
            }
            cursor.skip(&tail.header);
            if cursor.has_reached_goal() {
                return Ok((base, tail.number));
            }
            let is_last_chain = self.archive.tail()?.header.chain == base.chain;
            match (tail.damage, self.goal) {
                (Some(why), _) => return Err(last_good(&why, &cursor)),
                (_, Goal::Newest) if is_last_chain => return Ok((base, tail.number)),
                (_, Goal::Newest) => return Err(last_good("no base leads to the newest changes", &cursor)),
                _ if !is_last_chain || !is_live(&tail.header) || goal_ms > began_ms || tail.header.time_ms > goal_ms + LAG_MS => break,
                _ if polls == 0 => (self.warn)(&format!("waiting until the archive reaches {}", show(goal_ms))),
                _ => host::sleep(POLL_EVERY),
            }
        }
        self.out_of_range(&last_good(&format!("the log does not have {}", show(goal_ms)), &cursor))
    }

    /// Makes the cluster ready for a base, and returns its successor.
    fn begin(&self, link: &mut Link, config: &ClientConfig, state: &State, (base, last): (&Manifest, u64)) -> Result<u64, String> {
        // An unfinished restore has a base of this archive. A mirror of a live cluster has another one.
        let is_begun = matches!(state.role, Role::Loading | Role::Mirror) && self.bases.iter().any(|base| base.point == state.base);
        if !is_begun && !self.flags.replace && !state.role.takes_writes() {
            return Err(format!("the role of this cluster is {}; {REPLACE}", state.role.name()));
        }
        if !is_begun
            && self.flags.quorum.is_none()
            && let Some(name) = backup::quorum_namespace_in_use(config)?
        {
            let time = show(base.begun_ms);
            return Err(format!("the quorum namespace {name} has keys; add --quorum keep, or --quorum restore for its values of {time}"));
        }
        if !is_begun && self.flags.replace {
            check_base(&self.archive, base, self.warn).map_err(|why| self.without_base(base, why))?;
            self.read_log(base, last, "checking", &mut |_| Ok(()))?;
            if state.role == Role::Source {
                self.fence(link, state.history)?;
            }
        }
        match link.order(Order::Load { base: base.point, replaces: is_begun || self.flags.replace }) {
            Err(failure) if failure.is("NOTEMPTY") || failure.is("FEEDROLE") => Err(format!("this cluster is in use; {REPLACE}")),
            loading => Ok(loading?.state.successor),
        }
    }

    /// Stops all writes, and lets a running archiver store the last ones. Then the restore itself can be undone.
    fn fence(&self, link: &mut Link, history: u64) -> Result<(), String> {
        let until = Id::end_of(link.order(Order::Fence { history, successor: host::random_u64() | 1 })?.state.until);
        loop {
            let last = self.archive.tail().map_err(unfinished)?.header;
            if last.end.history != history || last.end.id >= until {
                return Ok(());
            }
            if !is_live(&last) {
                (self.warn)(&format!("no archiver runs, so the writes after {} are in no archive", show(last.time_ms)));
                return Ok(());
            }
            host::sleep(POLL_EVERY);
        }
    }

    /// Says what is left if a base cannot be read.
    fn without_base(&self, base: &Manifest, why: Unreadable) -> String {
        let Unreadable::Lost(why) = why else { return why.into() };
        match self.bases.iter().take_while(|older| *older != base).last() {
            Some(older) if older.chain == base.chain => {
                let (time, name) = (show(base.point.id.ms().saturating_sub(1)), base_name(older));
                format!("{why}; the last good moment is {time}, and --base {name} also reaches later ones")
            }
            Some(older) => {
                let mut cursor = Cursor::new(older, self.goal);
                self.archive.tail_of(older).iter().for_each(|tail| cursor.skip(&tail.header));
                last_good(&why, &cursor)
            }
            None => format!("{why}; this is the oldest base, so there is no good moment before it"),
        }
    }

    fn keeps_quorum(&self) -> bool {
        self.flags.quorum.as_deref() == Some("keep")
    }

    fn load(&self, config: &ClientConfig, base: &Manifest) -> Result<(), String> {
        backup::empty(config)?;
        let (contents, mut missed) = (Contents { extras: Extras { users: false, settings: false }, quorum_keys: !self.keeps_quorum() }, 0);
        let loaded = self.archive.read_base(base, Progress::new(self.warn), |file| {
            backup::load_base(config, contents, file, &mut |why| {
                missed += 1;
                (self.warn)(&why);
            })
        });
        let keys = loaded.map_err(|why| self.without_base(base, why))??.keys;
        (self.warn)(&format!("loaded {keys} keys from the base of {}", show(base.point.id.ms())));
        if missed == 0 { Ok(()) } else { Err(format!("the {missed} things named above are not restored, so the log cannot be replayed")) }
    }

    /// Gives `apply` all changes from the base to the goal, or to the first object that cannot be read.
    fn read_log(
        &self,
        base: &Manifest,
        last: u64,
        verb: &str,
        apply: &mut dyn FnMut(Page) -> Result<(), String>,
    ) -> Result<Replayed, String> {
        let (mut cursor, mut progress, mut changes) = (Cursor::new(base, self.goal), Progress::new(self.warn), 0);
        let mut catalog = self.archive.catalog(base).map_err(|why| self.without_base(base, why))?;
        let (mut batch, mut batched, mut failure, limit) = (None::<Page>, 0, None, self.goal.limit());
        let (first_ms, last_ms) = (cursor.time_ms, self.archive.segment(last).map_or(0, |last| last.header.time_ms).min(limit.ms()));
        for (number, segment) in self.archive.segments(base.segment.saturating_add(1)..=last)? {
            let advanced = segment.and_then(|Segment { header, catalog: changed, page }| {
                let page = cursor.advance(&header, page).map_err(|why| damaged(&segment_name(number), why))?;
                if !changed.is_empty() && (base.begun_ms..=limit.ms()).contains(&header.written_ms) {
                    catalog = changed;
                }
                // The mirror knows only the history of its base.
                Ok(page.map(|page| Page { history: base.point.history, complete_ms: 0, ..page }))
            });
            match (advanced, &mut batch) {
                (Ok(Some(page)), Some(batch)) => batch.append(&page).expect("the cursor leaves no gap"),
                (Ok(page), None) => (batch, batched) = (page, 0),
                (Ok(None), _) => {}
                (Err(why), _) => failure = Some(why),
            }
            batched += 1;
            let is_over = failure.is_some() || number == last || cursor.point.id >= limit;
            if let Some(page) = batch.take_if(|page| is_over || batched >= BATCH_SEGMENTS || page.rows.len() >= BATCH_BYTES) {
                changes += page.changes().count() as u64;
                apply(page)?;
            }
            if is_over {
                break;
            }
            let what = || format!("{verb} the log, {changes} changes up to {}", show(cursor.time_ms));
            progress.show(cursor.time_ms - first_ms, last_ms.saturating_sub(first_ms), what);
        }
        match failure.filter(|_| !cursor.has_reached_goal()) {
            Some(Unreadable::Lost(why)) => Err(last_good(&why, &cursor)),
            Some(Unreadable::Failed(why)) => Err(why),
            None => Ok(Replayed { cursor, changes, catalog }),
        }
    }

    /// Replays what the mirror lacks, and promotes it.
    fn replay(&self, link: &mut Link, base: &Manifest, last: u64) -> Result<Replayed, String> {
        const OTHER_RUN: &str = "another process has changed this cluster meanwhile";
        let Status { mut state, mut position, .. } = link.status()?;
        if (state.role, state.base) != (Role::Mirror, base.point) {
            return Err(OTHER_RUN.to_owned());
        }
        let replayed = self.read_log(base, last, "replaying", &mut |page| {
            if page.end > position {
                position = link.apply(state.successor, &Page { after: page.after.max(position), ..page })?;
            }
            Ok(())
        })?;
        let point = replayed.cursor.point;
        if link.status()?.position != point.id {
            return Err(OTHER_RUN.to_owned());
        }
        // The promotion records its parent, by which an archiver finds out whether the chain goes on.
        if point.history != base.point.history {
            state = link.order(Order::Follow { at: Point { id: point.id, ..base.point }, base: point })?.state;
        }
        link.order(Order::Promote { successor: state.successor, is_forced: false })?;
        Ok(replayed)
    }

    /// Users come last, since the restoring user may lose its rights.
    fn finish(&self, config: &ClientConfig, extras: Extras, base: &Manifest, replayed: &Replayed) -> Result<String, String> {
        let (warn, mut missed) = (self.warn, base.left_out);
        if missed > 0 {
            warn(&format!("the base lacks {missed} things, which its archiver has named"));
        }
        let tally = backup::load_catalog(config, extras, &replayed.catalog, &mut |why| {
            missed += 1;
            warn(&why);
        })?;
        if tally.users_not_asked > 0 {
            warn(&format!("the archive also has {} users; --users restores them", tally.users_not_asked));
        }
        let read = format!("are as the base read them between {} and {}", show(base.begun_ms), show(base.ended_ms));
        let fate = if self.keeps_quorum() { "stay as they were" } else { &read };
        warn(&format!("the log leaves out these quorum namespaces, so they {fate}: {}", quorum_namespaces(&replayed.catalog)?));
        let Replayed { cursor, changes, .. } = replayed;
        let before = if let Goal::Before(id) = self.goal { format!(", just before {id}") } else { String::new() };
        let also =
            if extras.users || extras.settings { format!("; also {} users, {} settings", tally.users, tally.settings) } else { "".into() };
        let said = format!("restored to {}{before}: the base and {changes} changes{also}", show(cursor.time_ms));
        if missed == 0 { Ok(said) } else { Err(format!("{said}; the restore is incomplete, and lacks the {missed} things named above")) }
    }
}
