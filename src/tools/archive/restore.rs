//! `ringkv restore` of an archive. The cluster becomes a mirror, loads a base, replays the log up to the goal, and is promoted.
//!
//! The cluster's state tells how far an earlier run has come, and it keeps that run's goal. Clients cannot write until the end,
//! except to quorum namespaces. Those with a log are loaded last, before the promotion.

use super::inspect::{check_base, ranges, unlogged};
use super::namespaces::{Namespaces, refusal};
use super::progress::Progress;
use super::storage::{Archive, Unreadable, base_name, damaged, segment_name};
use crate::backup::{self, Contents, Extras, Tally, with_all_nodes};
use crate::feed::link::{Failure, Link, create_strict};
use ringkv_base::checksum::hash64;
use ringkv_client::ClientConfig;
use ringkv_config::command::{Recovery, moment::show};
use ringkv_feed::archive::{Cursor, Gap, Goal, Header, IDLE_MS, Manifest, Miss, Moment, Plan, Request, Segment, Survey, is_restoring};
use ringkv_feed::id::Id;
use ringkv_feed::page::Page;
use ringkv_feed::state::{Note, Order, Role, State, Status};
use ringkv_io::host;
use std::path::Path;
use std::time::Duration;

/// Small segments are replayed together, within these bounds.
const BATCH_SEGMENTS: u32 = 128;
const BATCH_BYTES: usize = 1 << 20;
/// A running archiver stores a change within this time.
const LAG_MS: u64 = 5_000;
const POLL_EVERY: Duration = Duration::from_millis(200);
/// A message names so many of the changes at which a time may lie.
const CANDIDATES_MAX: usize = 4;
const REPLACE: &str = "restore into a new cluster, or add --replace to delete its databases, strict namespaces and functions";

/// Takes a page of the log, and a catalog that was read after it. That catalog may be later than the goal.
type Apply<'a> = &'a mut dyn FnMut(Page, &[u8]) -> Result<(), String>;

struct Restore<'a> {
    archive: Archive,
    bases: Vec<Manifest>,
    flags: &'a Recovery,
    plan: Plan,
    namespaces: Namespaces,
    warn: fn(&str),
}

/// What a pass over the log has found.
struct Replayed {
    cursor: Cursor,
    changes: u64,
    /// The last one before the goal.
    catalog: Vec<u8>,
    /// The last segment that it has read.
    number: u64,
}

/// Returns its last sentence. `warn` takes all others.
pub fn restore(place: &Path, flags: &Recovery, extras: Extras, config: &ClientConfig, warn: fn(&str)) -> Result<String, String> {
    let archive = Archive::open(place, &flags.endpoint)?;
    let bases = archive.bases()?;
    bases.damaged.iter().for_each(|why| warn(why));
    let mut restore = Restore { archive, bases: bases.complete, flags, plan: Plan::default(), namespaces: Namespaces::default(), warn };
    let link = &mut Link::connect(config)?;
    let (config, found) = (&with_all_nodes(config, &link.client), link.status()?);
    let base = &restore.fix_plan(link, config, &found)?;
    let last = restore.archive.tail_of(base)?.number;
    if (found.state.role, found.state.base) == (Role::Mirror, base.alias()) && found.position <= restore.plan.moment.limit {
        warn(&format!("an earlier restore has come to {}; going on from there", show(found.position.ms())));
    } else {
        let begun = restore.begin(link, &found.state, (base, last)).map_err(|why| format!("{why}; nothing was deleted"));
        // A cluster that is in use has refused the command. Any other failure is an interruption.
        if begun.is_err() && !flags.replace && !is_restoring(&link.status()?.state) {
            link.set_note(Note::Restore, b"")?;
        }
        let successor = begun?;
        restore.plan.missed_keys = restore.load(config, base).map_err(unfinished)?;
        link.set_note(Note::Restore, &restore.plan.encode()).map_err(unfinished)?;
        link.order(Order::Loaded { successor }).map_err(unfinished)?;
    }
    let replayed = restore.replay(link, config, base, last).map_err(unfinished)?;
    if restore.plan.was_off {
        link.order(Order::Off)?;
    } else {
        warn("the change feed is on, with a new history");
    }
    let said = restore.finish(config, extras, base, &replayed)?;
    // This user may have lost its rights by now. A plan that stays only makes the next restore ask for an exact time.
    let _ = link.set_note(Note::Restore, b"");
    Ok(said)
}

fn request_of(flags: &Recovery) -> Request {
    let (goal, words) = match (flags.before, &flags.at) {
        (Some((ms, sequence)), _) => (Goal::Before(Id::of_stream(ms, sequence)), format!("before {ms}-{sequence}")),
        (_, Some((ms, words))) => (Goal::At(*ms), words.clone()),
        _ => (Goal::Newest, String::new()),
    };
    Request { words: hash64(words.as_bytes()), goal }
}

fn unfinished(why: impl Into<String>) -> String {
    format!("{}. The cluster takes no writes until a restore has finished", why.into())
}

fn last_good(why: &str, cursor: &Cursor) -> String {
    format!("{why}; the last good moment is {}, and --before {} restores it", show(cursor.time_ms), cursor.point.id.next())
}

/// Whether an archiver seems to run.
fn is_live(last: &Header) -> bool {
    host::wall_ms().abs_diff(last.written_ms) < IDLE_MS + LAG_MS
}

impl Restore<'_> {
    fn out_of_range<T>(&self, why: &str) -> Result<T, String> {
        Err(format!("{why}; the archive is {}", ranges(&self.archive, &self.bases)?.join(", and ")))
    }

    /// The bases that the flags allow.
    fn allowed_bases(&self) -> Result<&[Manifest], String> {
        let named = self.flags.base.as_ref().map(|name| {
            self.bases.iter().find(|base| base_name(base) == *name).ok_or(format!("there is no base {name}; see `ringkv archive --list`"))
        });
        Ok(named.transpose()?.map_or(&self.bases[..], std::slice::from_ref))
    }

    /// `--find` gives a change of a quorum namespace the id `ms-0`. That is only a time, which the feed of idle databases never reaches.
    fn locate_once<'b>(&self, goal: Goal, bases: &'b [Manifest]) -> Result<(&'b Manifest, Moment), Miss> {
        if let Goal::Before(id) = goal
            && id.sequence() == 0
            && let Ok((base, moment)) = Goal::At(id.ms().saturating_sub(1)).locate(&self.archive, bases)
            && self.archive.tail_of(base).is_ok_and(|tail| !tail.tracks.is_empty() || tail.header.end.id < id.previous())
        {
            return Ok((base, moment));
        }
        goal.locate(&self.archive, bases)
    }

    /// Finds the cells of a moment, and a base that was complete by then. It waits for a running archiver.
    fn survey(&self, mut base: Manifest, moment: Moment) -> Result<(Manifest, Namespaces), String> {
        let time_ms = match request_of(self.flags).goal {
            Goal::Newest => None,
            Goal::Before(id) => Some(id.ms().saturating_sub(1)),
            _ => Some(moment.time_ms),
        };
        let bases = Vec::from_iter(self.allowed_bases()?.iter().filter(|other| other.chain == base.chain).copied());
        let (began, mut has_waited) = (host::mono(), false);
        loop {
            let tail = self.archive.tail_of(&base)?;
            let mut survey = Survey::new(&self.archive, tail.number);
            let may_wait = is_live(&tail.header) && host::mono().since(began) < Duration::from_millis(IDLE_MS + 2 * LAG_MS);
            match (survey.courses(&base, time_ms), bases.iter().take_while(|older| **older != base).last()) {
                (Ok(mut courses), _) => {
                    courses.retain(|course| course.until_ms.is_some() || !self.keeps_unlogged());
                    return Ok((base, Namespaces { courses, time_ms }));
                }
                (Err(Gap::BeforeBase), Some(older)) => base = *older,
                (Err(Gap::Beyond(name)), _) if may_wait && self.archive.tail()?.header.chain == base.chain => {
                    if !std::mem::replace(&mut has_waited, true) {
                        (self.warn)(&format!("waiting until the log of the namespace {name} has this moment"));
                    }
                    host::sleep(POLL_EVERY);
                }
                (Err(gap), _) => return Err(refusal(&mut survey, &bases, gap, time_ms)?),
            }
        }
    }

    /// Finds the moment and its base. It waits for a running archiver.
    fn locate(&self, goal: Goal) -> Result<(Manifest, Moment), String> {
        let (bases, began_ms, mut has_waited) = (self.allowed_bases()?, host::wall_ms(), false);
        let goal_ms = match goal {
            Goal::At(time_ms) | Goal::Fixed(Moment { time_ms, .. }) => time_ms,
            Goal::Before(id) => id.ms(),
            Goal::Newest => began_ms,
        };
        loop {
            let (newest, time) = (self.archive.tail()?, show(goal_ms));
            let chain = match self.locate_once(goal, bases) {
                Ok((base, _)) if goal == Goal::Newest && newest.damage.is_some() => base.chain,
                Ok((base, moment)) => return Ok((*base, moment)),
                Err(Miss::Beyond(chain)) => chain,
                Err(Miss::BeforeBase) => return self.out_of_range(&format!("{time} lies before the base")),
                Err(Miss::Failed(why)) => return Err(why),
                Err(Miss::Unclear(places)) => {
                    let flags =
                        Vec::from_iter(places.iter().take(CANDIDATES_MAX).map(|id| format!("--before {}", id.next()))).join(", or ");
                    let advice = "`ringkv archive --find` lists the changes";
                    return Err(format!(
                        "the source's clock was wrong, so the archive cannot tell what was there at {time}. It may be {flags}; {advice}"
                    ));
                }
            };
            let lacks = format!("the log does not have {time}");
            let Some(base) = bases.iter().rfind(|base| base.chain == chain) else { return self.out_of_range(&lacks) };
            let (tail, mut cursor) = (self.archive.tail_of(base)?, Cursor::endless(base));
            if tail.number < base.segment {
                return Err(last_good(&format!("the objects from {} on are missing", segment_name(base.segment)), &cursor));
            }
            cursor.skip(&tail.header);
            let newest = newest.header;
            match tail.damage {
                Some(why) => return Err(last_good(&why, &cursor)),
                _ if goal == Goal::Newest => return Err(last_good("no base leads to the newest changes", &cursor)),
                _ if newest.chain != chain || !is_live(&newest) || goal_ms > began_ms || newest.time_ms > goal_ms + LAG_MS => {
                    return self.out_of_range(&last_good(&lacks, &cursor));
                }
                _ if std::mem::replace(&mut has_waited, true) => host::sleep(POLL_EVERY),
                _ => (self.warn)(&format!("waiting until the archive reaches {time}")),
            }
        }
    }

    /// An unfinished restore has a base of this archive. Releases before 0.1.15 loaded it under its own history.
    fn is_begun(&self, state: &State) -> bool {
        let is_loaded = |base: &Manifest| base.alias() == state.base || !base.is_in_log && base.point == state.base;
        matches!(state.role, Role::Loading | Role::Mirror) && self.bases.iter().any(is_loaded)
    }

    /// Chooses the goal and its base. The cluster keeps the plan before any long or lasting step.
    fn fix_plan(&mut self, link: &mut Link, config: &ClientConfig, Status { state, is_heir, .. }: &Status) -> Result<Manifest, String> {
        let (request, earlier) = (request_of(self.flags), Plan::decode(&link.note(Note::Restore)?).ok());
        let goal = request.goal_after(earlier, state, &self.bases).map_err(|then_ms| {
            let (then, now) = (show(then_ms), show(self.flags.at.as_ref().map_or(0, |at| at.0)));
            format!("an interrupted restore meant --at {then} by these words, and now they mean --at {now}; give one of the two")
        })?;
        let is_relative = self.flags.at.as_ref().is_some_and(|(_, words)| words.ends_with("ago") || words == "now");
        if earlier.is_none() && is_relative && self.is_begun(state) {
            return Err("an interrupted restore has not stored its goal, so --at must name the date and the time".to_owned());
        }
        let (mut base, moment) = self.locate(goal)?;
        if !self.keeps_quorum() {
            (base, self.namespaces) = self.survey(base, moment)?;
            self.namespaces.check_target(config).map_err(|why| format!("{why}; nothing was deleted"))?;
        }
        let is_own_source = state.role == Role::Source && state.history == base.point.history;
        if !self.is_begun(state) && !self.flags.replace && (is_own_source || !state.role.takes_writes()) {
            return Err(format!("the role of this cluster is {}; {REPLACE}; nothing was deleted", state.role.name()));
        }
        let before = match earlier.filter(|_| is_restoring(state)) {
            Some(earlier) => earlier,
            None => {
                let had_quorum_keys = !backup::quorum_keys(config, 1)?.is_empty();
                // A rehearsal has no archive that it could keep.
                let is_rightful = state.parent.history == 0 || *is_heir || self.archive.tail()?.header.end.history == state.history;
                Plan {
                    was_off: state.role == Role::Off,
                    was_source: state.role == Role::Source && is_rightful,
                    had_quorum_keys,
                    ..Plan::default()
                }
            }
        };
        if before.had_quorum_keys && self.flags.quorum.is_none() && (earlier.is_some() || !self.is_begun(state)) {
            let (time, names) = (show(base.begun_ms), self.namespaces.names().join(", "));
            let choice = match names.is_empty() {
                true => format!("--quorum restore for their values of {time}"),
                false => format!("--quorum logged to replace {names}, or --quorum restore to also give the others their values of {time}"),
            };
            return Err(format!("quorum namespaces have keys; add --quorum keep, or {choice}; nothing was deleted"));
        }
        self.plan = Plan { words: request.words, moment, ..before };
        link.set_note(Note::Restore, &self.plan.encode())?;
        let whose = if goal == request.goal { "" } else { ", as in the interrupted run" };
        (self.warn)(&format!("the goal is {}, before the change {}{whose}", show(moment.time_ms), moment.limit.next()));
        Ok(base)
    }

    /// Makes the cluster ready for a base, and returns its successor.
    fn begin(&self, link: &mut Link, state: &State, (base, last): (&Manifest, u64)) -> Result<u64, String> {
        let is_begun = self.is_begun(state);
        if !is_begun && (self.flags.replace || self.plan.had_quorum_keys && !self.namespaces.courses.is_empty()) {
            check_base(&self.archive, base, self.warn).map_err(|why| self.without_base(base, why))?;
            self.read_log(base, last, "checking", &mut |_, _| Ok(()))?;
            self.namespaces.read_log(&self.archive, ("checking", self.warn), &mut |_, _| Ok(()))?;
            if state.role == Role::Source && self.flags.replace {
                self.fence(link, state.history, base.alias().history)?;
            }
        }
        match link.order(Order::Load { base: base.alias(), replaces: is_begun || self.flags.replace }) {
            Err(failure) if failure.is("NOTEMPTY") || failure.is("FEEDROLE") => Err(format!("this cluster is in use; {REPLACE}")),
            loading => Ok(loading?.state.successor),
        }
    }

    /// Stops all writes, and lets a running archiver store the last ones. Then the restore itself can be undone.
    fn fence(&self, link: &mut Link, history: u64, successor: u64) -> Result<(), String> {
        let until = Id::end_of(link.order(Order::Fence { history, successor })?.state.until);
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
                let (time, name) = (show(base.time_ms.saturating_sub(1)), base_name(older));
                format!("{why}; the last good moment is {time}, and --base {name} also reaches later ones")
            }
            Some(older) => {
                let mut cursor = Cursor::endless(older);
                self.archive.tail_of(older).iter().for_each(|tail| cursor.skip(&tail.header));
                last_good(&why, &cursor)
            }
            None => format!("{why}; this is the oldest base, so there is no good moment before it"),
        }
    }

    fn keeps_quorum(&self) -> bool {
        self.flags.quorum.as_deref() == Some("keep")
    }

    fn keeps_unlogged(&self) -> bool {
        matches!(self.flags.quorum.as_deref(), Some("keep" | "logged"))
    }

    /// Returns how many keys quorum namespaces have refused. The log does not build on those.
    fn load(&self, config: &ClientConfig, base: &Manifest) -> Result<u64, String> {
        backup::empty(config)?;
        let (extras, logged) = (Extras { users: false, settings: false }, &self.namespaces.names());
        let (contents, mut missed) = (Contents { extras, quorum_keys: !self.keeps_unlogged(), logged }, 0);
        let loaded = self.archive.read_base(base, Progress::new(self.warn), |file| {
            backup::load_base(config, contents, file, &mut |why| {
                missed += 1;
                (self.warn)(&why);
            })
        });
        let Tally { keys, quorum_keys_missed, .. } = loaded.map_err(|why| self.without_base(base, why))??;
        (self.warn)(&format!("loaded {keys} keys from the base of {}", show(base.time_ms)));
        if missed > quorum_keys_missed {
            return Err(format!("the {missed} things named above are not restored, so the log cannot be replayed"));
        }
        Ok(missed)
    }

    /// Gives `apply` all changes from the base to the goal, or to the first object that cannot be read.
    fn read_log(&self, base: &Manifest, last: u64, verb: &str, apply: Apply<'_>) -> Result<Replayed, String> {
        let (mut cursor, mut progress, mut changes) = (Cursor::new(base, self.plan.moment), Progress::new(self.warn), 0);
        let mut catalog = self.archive.catalog(base).map_err(|why| self.without_base(base, why))?;
        let (mut batch, mut batched, mut failure, goal) = (None::<Page>, 0, None, self.plan.moment);
        let (mut is_past, mut read, mut later_catalog) = (false, base.segment, None);
        let (first_ms, last_ms) = (cursor.time_ms, goal.time_ms);
        for (number, segment) in self.archive.segments(base.segment.saturating_add(1)..=last)? {
            let advanced = segment.and_then(|Segment { header, catalog: changed, page, .. }| {
                let page = cursor.advance(&header, page).map_err(|why| damaged(&segment_name(number), why))?;
                (is_past, read) = (header.end.id > goal.limit || cursor.has_reached_goal() && header.written_ms > goal.time_ms, number);
                match header.written_ms {
                    written_ms if changed.is_empty() || written_ms < base.begun_ms => {}
                    written_ms if written_ms <= goal.time_ms => (catalog, later_catalog) = (changed, None),
                    _ => later_catalog = Some(changed),
                }
                // The mirror knows only the history of its base.
                Ok(page.map(|page| Page { history: base.alias().history, complete_ms: 0, ..page }))
            });
            match (advanced, &mut batch) {
                (Ok(Some(page)), Some(batch)) => batch.append(&page).expect("the cursor leaves no gap"),
                (Ok(page), None) => (batch, batched) = (page, 0),
                (Ok(None), _) => {}
                (Err(why), _) => failure = Some(why),
            }
            batched += 1;
            let is_over = failure.is_some() || number == last || is_past;
            if let Some(page) = batch.take_if(|page| is_over || batched >= BATCH_SEGMENTS || page.rows.len() >= BATCH_BYTES) {
                changes += page.changes().count() as u64;
                apply(page, later_catalog.as_ref().unwrap_or(&catalog))?;
            }
            if is_over {
                break;
            }
            let what = || format!("{verb} the log, {changes} changes up to {}", show(cursor.time_ms));
            progress.show(cursor.time_ms.saturating_sub(first_ms), last_ms.saturating_sub(first_ms), what);
        }
        match failure.filter(|_| !cursor.has_reached_goal()) {
            Some(Unreadable::Lost(why)) => Err(last_good(&why, &cursor)),
            Some(Unreadable::Failed(why)) => Err(why),
            None if !cursor.has_reached_goal() => Err(last_good("the log ends before the goal", &cursor)),
            None => Ok(Replayed { cursor, changes, catalog, number: read }),
        }
    }

    /// Replays what the mirror lacks, and promotes it.
    fn replay(&self, link: &mut Link, config: &ClientConfig, base: &Manifest, last: u64) -> Result<Replayed, String> {
        const OTHER_RUN: &str = "another process has changed this cluster meanwhile";
        let Status { state, mut position, .. } = link.status()?;
        if (state.role, state.base) != (Role::Mirror, base.alias()) {
            return Err(OTHER_RUN.to_owned());
        }
        // The source has removed a quorum namespace before it made a strict one of that name.
        let may_delete: fn(&str) -> bool = if self.plan.had_quorum_keys || self.keeps_unlogged() { |_| false } else { |_| true };
        let replayed = self.read_log(base, last, "replaying", &mut |page, catalog| {
            let mut create = |client: &mut _, name: &str| {
                backup::make_way(config, client, (name, "strict"), may_delete).map_err(Failure::Unavailable)?;
                backup::define_strict(config, name, catalog).map_err(Failure::Unavailable)?;
                create_strict(client, name)
            };
            if page.end > position {
                position = link.apply(state.successor, &Page { after: page.after.max(position), ..page }, &mut create)?;
            }
            Ok(())
        })?;
        self.namespaces.load(&self.archive, base, &replayed.catalog, config, self.warn)?;
        let point = replayed.cursor.point;
        if link.status()?.position != point.id {
            return Err(OTHER_RUN.to_owned());
        }
        if self.plan.was_source {
            link.order(Order::Inherit { successor: state.successor })?;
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
        if self.plan.missed_keys > 0 {
            missed += self.plan.missed_keys;
            warn(&format!("quorum namespaces have refused {} keys of the base", self.plan.missed_keys));
        }
        let tally = backup::load_catalog(config, extras, &replayed.catalog, &mut |why| {
            missed += 1;
            warn(&why);
        })?;
        if tally.users_not_asked > 0 {
            warn(&format!("the archive also has {} users; --users restores them", tally.users_not_asked));
        }
        let read = format!("are as the base read them between {} and {}", show(base.begun_ms), show(base.ended_ms));
        let fate = if self.keeps_unlogged() { "stay as they were" } else { &read };
        let (names, restored) = (unlogged(&self.archive, base, &[base.segment, replayed.number, u64::MAX])?, self.namespaces.names());
        let names = Vec::from_iter(names.split_terminator(", ").filter(|name| restored.iter().all(|it| it != name))).join(", ");
        if !names.is_empty() {
            warn(&format!("the log leaves out these quorum namespaces, so they {fate}: {names}"));
        }
        let Replayed { cursor, changes, .. } = replayed;
        let before = if let Goal::Before(id) = request_of(self.flags).goal { format!(", just before {id}") } else { String::new() };
        let also =
            if extras.users || extras.settings { format!("; also {} users, {} settings", tally.users, tally.settings) } else { "".into() };
        let said = format!("restored to {}{before}: the base and {changes} changes{also}", show(cursor.time_ms));
        if missed == 0 { Ok(said) } else { Err(format!("{said}; the restore is incomplete, and lacks the {missed} things named above")) }
    }
}
