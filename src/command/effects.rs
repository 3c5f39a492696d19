//! Records what commands write, for the change feed (rule F1 of `docs/internals/feed.md`).
//!
//! An *effect* is a Redis command that gives the same data on any cluster, if it runs at the same time and finds the same keys. The
//! table says for each command in which `Form` it is recorded. `replay` runs effects.
//!
//! While the feed is off, `Writes` has no `Recorder`. That costs one branch for each command, read and write.

mod keys;
pub mod replay;

use crate::db::{CommandError, Db, Done, New, Space, Writes};
use crate::migrate::piece::RESTORE_PREFIX;
use crate::table::words::row_of;
use crate::table::{Command, Flag, NAME_BYTES_MAX};
use keys::UsedKeys;
use ringkv_base::limits::VALUE_BYTES_MAX;
use ringkv_base::time::WallMs;
use ringkv_feed::change::{Found, Kind, Recorded, Target, begin_change, end_change, put_effect};
use ringkv_wire::resp::{Answer, Args};
use std::iter::once;

pub const READONLY: &str = "READONLY You can't write against a read only replica.";
const UNRECORDED: &str = "ERR the change feed cannot record this command";
/// While a mirror takes its base, SET works only for a value of at least this size. Its piece may be too long for an argument.
pub const LOADED_BY_SET_BYTES_MIN: usize = VALUE_BYTES_MAX / 2;
/// A stored result is recorded as commands of so many elements.
pub(crate) const ELEMENTS_OF_EFFECT: usize = 1024;
const ROW_BYTES_MAX: usize = 1 << 30;
/// What an effect takes beside its keys and arguments, at most.
const EFFECT_BYTES: usize = 128;

/// How a command is recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// As it was given, with the keys that it used. It may call `Db::record` with other words instead.
    Words,
    /// Each write as SET, DEL, PEXPIREAT or PERSIST. The command writes no collection.
    Values,
    /// The command calls `Db::record_at`, because its words could give another result elsewhere, or would wait.
    Custom,
}

/// What the commands of one run may do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// They write, and nothing is recorded.
    #[default]
    Silent,
    Source,
    /// They change only how data is stored, unless they call `Db::record_at`.
    Upkeep,
    /// Writing commands get this error, and reads write nothing.
    Refuses(&'static str),
    /// Only the commands of a restore may write. All commands run at this time.
    Loading(WallMs),
}

/// What is known of the command that runs.
#[derive(Clone, Copy, Debug, Default)]
struct Running {
    /// `None` between commands, and if nothing is recorded.
    form: Option<Form>,
    only_reads: bool,
    has_written: bool,
    has_recorded: bool,
}

/// Collects the row of one commit.
#[derive(Debug, Default)]
pub struct Recorder {
    pub mode: Mode,
    /// The database of the next commands, unless they run in a strict `namespace`.
    pub number: u8,
    pub namespace: Option<String>,
    pub recorded: Recorded,
    /// Where the open change begins.
    begun: Option<usize>,
    /// What the commands of the request could take in the row. Those of scripts do not count.
    requested_bytes: usize,
    /// The time of this node, while a command runs at an earlier one.
    own_ms: WallMs,
    running: Running,
    keys: UsedKeys,
}

impl Recorder {
    /// Later effects belong to another change.
    pub fn end_change(&mut self) {
        self.begun = None;
    }

    /// Drops all effects, because their writes are dropped.
    pub fn clear(&mut self) {
        self.recorded = Recorded::default();
        self.begun = None;
    }

    pub fn target(&self) -> Target<'_> {
        self.namespace.as_ref().map_or(Target::Database(self.number), |name| Target::Namespace(name.as_bytes()))
    }

    #[inline]
    pub(crate) fn tracks_keys(&self) -> bool {
        self.running.form == Some(Form::Words)
    }
}

impl Writes {
    /// What the commit adds to the feed. `None`: the feed was off when the commands began.
    #[inline]
    pub fn recorded(&self) -> Option<&Recorded> {
        self.recorder.as_ref().map(|recorder| &recorder.recorded)
    }

    /// See `Recorder::end_change`.
    #[inline]
    pub fn end_change(&mut self) {
        if let Some(recorder) = &mut self.recorder {
            recorder.end_change();
        }
    }

    /// The row has a bound of its own, so it takes no room from the writes. It has each key twice.
    fn put_effect<'k, 'w>(
        &mut self,
        now_ms: WallMs,
        keys: impl Iterator<Item = (&'k [u8], Found)> + Clone,
        words: impl Iterator<Item = &'w [u8]> + Clone,
    ) {
        let Some(recorder) = &mut self.recorder else { return };
        let bytes = EFFECT_BYTES + keys.clone().map(|(key, _)| key.len()).chain(words.clone().map(<[u8]>::len)).sum::<usize>();
        let bytes_max = self.memory_max.saturating_add(recorder.requested_bytes).saturating_mul(2).min(ROW_BYTES_MAX);
        if recorder.recorded.row.len() + bytes > bytes_max {
            return self.abort();
        }
        let mut row = std::mem::take(&mut recorder.recorded.row);
        row.reserve(bytes);
        let begun = *recorder.begun.get_or_insert_with(|| begin_change(&mut row));
        put_effect(&mut row, (Kind::Command, recorder.target(), now_ms), keys, words);
        end_change(&mut row, begun);
        recorder.recorded.row = row;
    }
}

/// Like `Args::iter`, but it can be cloned.
pub(crate) fn words_of(args: Args<'_>) -> impl Iterator<Item = &[u8]> + Clone {
    (0..args.len()).filter_map(move |at| args.get(at))
}

/// A time as an argument.
pub(crate) fn time_word(time_ms: WallMs) -> Vec<u8> {
    time_ms.min(i64::MAX as u64).to_string().into_bytes()
}

/// Whether `ringkv restore` sends such a write. It probes for evicted keys by renaming them to themselves.
fn is_of_restore(args: Args<'_>) -> bool {
    ["restore-keys", "restore-piece", "flushall", "flushdb"].iter().any(|name| args.is(0, name))
        || args.get(1).is_some_and(|key| key.starts_with(RESTORE_PREFIX.as_bytes()))
        || args.is(0, "set") && args.get(2).is_some_and(|value| value.len() >= LOADED_BY_SET_BYTES_MIN)
        || args.is(0, "renamenx") && args.get(1) == args.get(2)
}

impl Db<'_> {
    fn mode(&self) -> Mode {
        self.writes.recorder.as_ref().map_or(Mode::Silent, |recorder| recorder.mode)
    }

    fn recorder(&mut self) -> &mut Recorder {
        self.writes.recorder.get_or_insert_default()
    }

    /// Call it before a writing command that does not pass `run`.
    ///
    /// # Errors
    /// The role of the cluster does not allow that command.
    pub fn check_writable(&self, args: Args<'_>) -> Done {
        match self.mode() {
            Mode::Refuses(why) => Err(why.into()),
            Mode::Loading(_) if !is_of_restore(args) => Err(READONLY.into()),
            _ => Ok(()),
        }
    }

    /// Whether a read must not store what it would like to. A replayed PFCOUNT does store its estimate.
    pub(crate) fn is_read_only(&self) -> bool {
        self.writes.recorder.as_ref().is_some_and(|it| it.running.only_reads && matches!(it.mode, Mode::Refuses(_) | Mode::Loading(_)))
    }

    /// Whether effects are wanted. Ask before building words.
    #[inline]
    pub(crate) fn is_recording(&self) -> bool {
        self.writes.recorder.as_ref().is_some_and(|recorder| recorder.running.form.is_some())
    }

    /// The time by which caches age.
    pub(crate) fn own_ms(&self) -> WallMs {
        self.writes.recorder.as_ref().map_or(self.now_ms, |recorder| recorder.own_ms.max(self.now_ms))
    }

    /// Runs something at the time of another cluster.
    fn at_time<R>(&mut self, now_ms: WallMs, run: impl FnOnce(&mut Self) -> R) -> R {
        let own_ms = std::mem::replace(&mut self.now_ms, now_ms);
        self.recorder().own_ms = own_ms;
        let done = run(self);
        self.now_ms = own_ms;
        done
    }

    /// `run` with a recorder. The node's own commands have no row in the table, and record their effects themselves.
    #[inline(never)]
    pub(crate) fn run_recorded(&mut self, command: Command, args: Args<'_>, out: &mut Answer<'_>) -> Done {
        let (mode, row) = (self.mode(), row_of(args));
        if row.is_some_and(|row| row.has_flag(Flag::Write)) {
            self.check_writable(args)?;
        }
        let is_of_client = !matches!(mode, Mode::Silent | Mode::Upkeep);
        let form = match (mode, row) {
            (Mode::Silent, _) | (Mode::Loading(_), Some(_)) => None,
            (Mode::Upkeep, _) => Some(Form::Custom),
            // If the role takes no writes, the commit refuses a row.
            _ => Some(row.map_or(Form::Words, |row| row.form)),
        };
        let only_reads = row.map_or(!is_of_client, |row| !row.has_flag(Flag::Write));
        let requested_bytes = if self.is_in_script { 0 } else { args.span_bytes() + EFFECT_BYTES * args.len() };
        let recorder = self.recorder();
        recorder.running = Running { form, only_reads, ..Running::default() };
        recorder.requested_bytes += requested_bytes;
        recorder.keys.clear();
        let now_ms = if let Mode::Loading(now_ms) = mode { now_ms } else { self.now_ms };
        let mut done = self.at_time(now_ms, |db| db.run_unrecorded(command, args, out));
        let Running { has_written, has_recorded, .. } = self.recorder().running;
        match &done {
            Ok(()) if has_recorded || !has_written || !is_of_client => {}
            Ok(()) if form == Some(Form::Words) && row.is_some() => self.record_as_given(args),
            Ok(()) => {
                self.writes.abort();
                done = Err(UNRECORDED.into());
            }
            // No effect describes half a command.
            Err(CommandError::Reply(_)) if has_written || has_recorded => self.writes.abort(),
            Err(_) => {}
        }
        self.recorder().running = Running::default();
        done
    }

    fn record_as_given(&mut self, args: Args<'_>) {
        let name = &mut [0; NAME_BYTES_MAX][..args[0].len()];
        name.copy_from_slice(&args[0]);
        name.make_ascii_uppercase();
        self.record(name, words_of(args.from(1)));
    }

    /// Records the running command of `Form::Words` with these words. Call it after its last read and write.
    #[inline]
    pub(crate) fn record<'w>(&mut self, name: &'w [u8], arguments: impl IntoIterator<Item = &'w [u8], IntoIter: Clone>) {
        if self.is_recording() && self.recorder().running.has_written {
            let keys = std::mem::take(&mut self.recorder().keys);
            self.writes.put_effect(self.now_ms, keys.iter(), once(name).chain(arguments));
            self.recorder().keys = keys;
            self.recorder().running.has_recorded = true;
        }
    }

    /// Records `name key arguments`. From then on, the running command records only what it says itself.
    #[inline]
    pub(crate) fn record_at<'w>(
        &mut self,
        name: &'w [u8],
        (key, found): (&'w [u8], Found),
        arguments: impl IntoIterator<Item = &'w [u8], IntoIter: Clone>,
    ) {
        self.record_timed(self.now_ms, (key, found), [name, key].into_iter().chain(arguments));
    }

    /// The same with any words, which are replayed at the given time.
    #[inline]
    pub(crate) fn record_timed<'w>(&mut self, at_ms: WallMs, key: (&[u8], Found), words: impl Iterator<Item = &'w [u8]> + Clone) {
        if self.is_recording() {
            self.writes.put_effect(at_ms, once(key), words);
            self.recorder().running.has_recorded = true;
        }
    }

    pub(crate) fn record_removal(&mut self, key: &[u8]) {
        self.record_at(b"DEL", (key, Found::Unread), []);
    }

    /// Records a pop of so many elements.
    #[inline]
    pub(crate) fn record_pop(&mut self, name: &[u8], key: &[u8], count: usize) {
        if self.is_recording() {
            self.record_at(name, (key, Found::Present), (count > 1).then(|| count.to_string()).as_ref().map(String::as_bytes));
        }
    }

    /// Records a command that does not pass `run`.
    pub fn record_own(&mut self, keys: &[(&[u8], Found)], words: &[&[u8]]) {
        if self.mode() == Mode::Source {
            self.writes.put_effect(self.now_ms, keys.iter().copied(), words.iter().copied());
        }
    }

    /// Whether the running command may remove a hash whose fields have all expired. A read may run beside a long command that still
    /// sees those fields, so its effect could come too early.
    pub(crate) fn may_remove_expired(&self) -> bool {
        self.writes.recorder.as_ref().is_none_or(|recorder| !recorder.running.only_reads)
    }

    /// Records the writes of `write` as values, whatever the form of the running command. They stay if that fails later.
    pub(crate) fn recording_values(&mut self, write: impl FnOnce(&mut Self)) {
        if !self.is_recording() {
            return write(self);
        }
        let running = std::mem::replace(&mut self.recorder().running, Running { form: Some(Form::Values), ..Running::default() });
        write(self);
        self.recorder().running = running;
    }

    pub(crate) fn note_read(&mut self, key: &[u8], found: Found) {
        let seed = self.writes.seed;
        self.recorder().keys.read(key, found, seed);
    }

    /// Call it before each write, if there is a recorder.
    #[inline(never)]
    pub(crate) fn note_write(&mut self, space: Space, key: &[u8], new: &New, deadline_ms: WallMs) {
        let (Running { form: Some(form), has_recorded: false, .. }, Space::Keys) = (self.recorder().running, space) else { return };
        let (now_ms, seed) = (self.now_ms, self.writes.seed);
        let mut put = |found, words: &[&[u8]]| self.writes.put_effect(now_ms, once((key, found)), words.iter().copied());
        match (form, new) {
            (Form::Values, New::String(value)) => self.note_string(key, value, deadline_ms),
            (Form::Values, New::Absent) => put(Found::Unread, &[b"DEL", key]),
            (Form::Values, New::Deadline) if deadline_ms == 0 => put(Found::Present, &[b"PERSIST", key]),
            (Form::Values, New::Deadline) => put(Found::Present, &[b"PEXPIREAT", key, &time_word(deadline_ms)]),
            _ => {
                let recorder = self.recorder();
                recorder.running.has_written = true;
                if form == Form::Words {
                    recorder.keys.wrote(key, seed);
                }
            }
        }
    }

    /// Call it after a string was set in pieces. `note_write` has seen only its head.
    pub(crate) fn note_long_string(&mut self, key: &[u8], value: &[u8], deadline_ms: WallMs) {
        if self.is_recording() && matches!(self.recorder().running, Running { form: Some(Form::Values), has_recorded: false, .. }) {
            self.note_string(key, value, deadline_ms);
            self.recorder().running.has_written = false;
        }
    }

    fn note_string(&mut self, key: &[u8], value: &[u8], deadline_ms: WallMs) {
        let (time, count) = if deadline_ms == 0 { (Vec::new(), 3) } else { (time_word(deadline_ms), 5) };
        let words: [&[u8]; 5] = [b"SET", key, value, b"PXAT", &time];
        self.writes.put_effect(self.now_ms, once((key, Found::Unread)), words[..count].iter().copied());
    }
}
