//! What was copied so far, as a line of progress and as the last line.

use super::facts::Database;
use super::plan::Kind;
use super::show;
use crate::local::Screen;
use ringkv_base::bar::bar;
use ringkv_base::limits::DATABASES;
use ringkv_base::time::Mono;
use ringkv_io::host;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// How often progress is shown, on a terminal and elsewhere.
const SHOW_EVERY: Duration = Duration::from_millis(200);
const LINE_EVERY: Duration = Duration::from_secs(10);
/// Masters that are followed together share the line of a terminal. Each has it for so long.
const TURN_MS: u64 = 2_000;
/// Keys that are named, each with the reason why it was not copied. More are only counted.
const NAMED_MAX: u64 = 1000;

pub(crate) struct Tally {
    screen: Screen,
    is_terminal: bool,
    /// The index of the master that is counted here, and the number of those that are followed together.
    master: (usize, usize),
    began: Mono,
    shown: Mono,
    /// Keys that the source has.
    all: u64,
    /// The one that is being copied.
    pub database: u8,
    copied: [u64; Kind::ALL.len()],
    /// The node had the same already.
    pub same: u64,
    /// Keys that were there no more when they were read.
    pub gone: u64,
    pub deleted: u64,
    /// Keys of the node that the source does not have, and that were not to be deleted.
    pub surplus: u64,
    /// Before this pass, the node had a key that the source has too. Otherwise the pass adds a server to other data.
    pub is_second_pass: bool,
    pub skipped: u64,
    /// The keys that `doubt` has named.
    doubted: BTreeSet<(u8, Vec<u8>)>,
    /// Keys of a file whose deadline had passed.
    pub expired: u64,
    pub libraries: u64,
    /// Commands that were replayed.
    pub commands: u64,
    /// Set if files are read: progress is counted in their bytes.
    files: Option<FileBytes>,
    /// How long the copy took, once the source is followed.
    copy_took: Option<Duration>,
    /// The last trouble that was told, until it is over.
    trouble: String,
    has_warned_of_deadlines: bool,
}

struct FileBytes {
    /// 0: unknown.
    all: u64,
    read: Arc<AtomicU64>,
}

impl Tally {
    pub(crate) fn new(screen: Screen, is_terminal: bool) -> Tally {
        let began = host::mono();
        Tally {
            screen,
            is_terminal,
            master: (0, 1),
            began,
            shown: began,
            all: 0,
            database: 0,
            copied: [0; Kind::ALL.len()],
            same: 0,
            gone: 0,
            deleted: 0,
            surplus: 0,
            is_second_pass: false,
            skipped: 0,
            doubted: BTreeSet::new(),
            expired: 0,
            libraries: 0,
            commands: 0,
            files: None,
            copy_took: None,
            trouble: String::new(),
            has_warned_of_deadlines: false,
        }
    }

    pub(crate) fn for_master(&self, at: usize, count: usize) -> Tally {
        Tally { master: (at, count), ..Tally::new(self.screen, self.is_terminal) }
    }

    /// Adds what a follower has counted.
    pub(crate) fn add(&mut self, other: &Tally) {
        self.copied.iter_mut().zip(other.copied).for_each(|(sum, count)| *sum += count);
        self.skipped += other.skipped;
        self.expired += other.expired;
        self.commands += other.commands;
        self.libraries = self.libraries.max(other.libraries);
        self.copy_took = self.copy_took.max(other.copy_took);
        self.has_warned_of_deadlines |= other.has_warned_of_deadlines;
    }

    /// Whether nothing that was counted makes the node differ from the source.
    pub(crate) fn is_equal(&self) -> bool {
        let misses_deletes = self.surplus > 0 && (self.is_second_pass || self.done() == 0);
        self.skipped == 0 && !misses_deletes && !self.has_warned_of_deadlines
    }

    fn labelled(&self, line: &str) -> String {
        let (at, count) = self.master;
        if count > 1 { format!("master {} of {count}: {line}", at + 1) } else { line.to_owned() }
    }

    /// A new copy takes the place of all that was counted.
    pub(crate) fn begin_again(&mut self, keys: u64) {
        *self = Tally { all: keys, master: self.master, ..Tally::new(self.screen, self.is_terminal) };
    }

    /// Gives the count of bytes that were read, for the reader to raise.
    pub(crate) fn begin_bytes(&mut self, all: u64) -> Arc<AtomicU64> {
        self.files.insert(FileBytes { all, read: Arc::default() }).read.clone()
    }

    /// The snapshot is loaded, and following begins.
    pub(crate) fn end_copy(&mut self) {
        let took = *self.copy_took.insert(host::mono().since(self.began));
        self.say(&format!("loaded the snapshot of {} keys in {:.1} s; following", self.done(), took.as_secs_f64()));
    }

    /// Tells a trouble once, however often it comes in a row.
    pub(crate) fn trouble(&mut self, line: &str) {
        if self.trouble != line {
            self.say(line);
            line.clone_into(&mut self.trouble);
        }
    }

    pub(crate) fn recovered(&mut self) {
        self.trouble.clear();
    }

    pub(crate) fn warn_of_deadlines(&mut self) {
        if !std::mem::replace(&mut self.has_warned_of_deadlines, true) {
            self.say("too many keys have a deadline to watch them all; one that expires here before its extension arrives is lost");
        }
    }

    /// A server with so many keys comes next.
    pub(crate) fn begin(&mut self, keys: u64) {
        if self.all == 0 {
            self.began = host::mono();
        }
        self.all += keys;
    }

    pub(crate) fn say(&self, line: &str) {
        (self.screen.say)(&self.labelled(line));
    }

    pub(crate) fn copied(&mut self, kind: Kind) {
        self.copied[kind as usize] += 1;
    }

    pub(crate) fn skip(&mut self, key: &[u8], why: &str) {
        self.leave_out(&format!("{} of database {}", show(key), self.database), why);
    }

    /// Names a key, a command or other data that the node does not get.
    pub(crate) fn leave_out(&mut self, what: &str, why: &str) {
        self.skipped += 1;
        match self.skipped {
            ..=NAMED_MAX => self.say(&format!("skipped {what}: {why}")),
            skipped if skipped == NAMED_MAX + 1 => self.say("more keys are skipped, which are only counted"),
            _ => {}
        }
    }

    /// Names a key that was written, but may differ from the source's. A key is named once.
    pub(crate) fn doubt(&mut self, database: u8, key: &[u8], why: &str) {
        if self.skipped > NAMED_MAX || self.doubted.insert((database, key.to_vec())) {
            self.leave_out(&format!("an exact copy of {} of database {database}", show(key)), why);
        }
    }

    pub(crate) fn skip_database(&mut self, database: &Database) {
        let Database { number, keys, .. } = database;
        self.skipped += keys;
        self.say(&format!("skipped {keys} keys of database {number}: a node has databases 0 to {}", DATABASES - 1));
    }

    /// Keys that were dealt with.
    pub(crate) fn done(&self) -> u64 {
        self.copied.iter().sum::<u64>() + self.same + self.gone + self.skipped + self.expired
    }

    fn is_time_to_show(&mut self) -> bool {
        let now = host::mono();
        let is_time = now.since(self.shown) >= if self.is_terminal { SHOW_EVERY } else { LINE_EVERY };
        if is_time {
            self.shown = now;
        }
        is_time && (!self.is_terminal || (host::wall_ms() / TURN_MS) as usize % self.master.1 == self.master.0)
    }

    /// Shows progress, if it is time to.
    pub(crate) fn show(&mut self) {
        if self.is_time_to_show() {
            let took = self.shown.since(self.began);
            (self.screen.show)(&self.labelled(&match &self.files {
                Some(files) => line_of_files(files, self.done(), self.commands, took),
                None => line(self.done(), self.all, took, self.database),
            }));
        }
    }

    pub(crate) fn show_following(&mut self, lag: impl FnOnce() -> String) {
        if self.is_time_to_show() {
            (self.screen.show)(&self.labelled(&format!("following: {}; {} commands applied", lag(), self.commands)));
        }
    }

    /// Says what was done, if anything was or all went well.
    pub(crate) fn finish(&self, is_well: bool) {
        if self.is_terminal {
            (self.screen.show)("");
        }
        if is_well || self.done() + self.commands > 0 {
            self.say(&self.summary(self.copy_took.unwrap_or_else(|| host::mono().since(self.began))));
        }
        if is_well && self.surplus > 0 {
            (self.screen.warn)(&format!("the node has {} keys that the source does not have; --delete deletes them", self.surplus));
        }
        if self.has_warned_of_deadlines {
            (self.screen.warn)("keys may have expired on the node too early; a pass over the server with --delete restores them");
        }
    }

    fn summary(&self, took: Duration) -> String {
        let kinds = Kind::ALL.into_iter().zip(self.copied).filter(|(_, count)| *count > 0);
        let kinds: Vec<String> = kinds.map(|(kind, count)| format!("{count} {}", kind.plural())).collect();
        let mut text = format!("copied {} keys in {:.1} s", self.copied.iter().sum::<u64>(), took.as_secs_f64());
        if !kinds.is_empty() {
            text += &format!(": {}", kinds.join(", "));
        }
        let counts = [
            (self.libraries, "libraries of functions"),
            (self.commands, "commands applied"),
            (self.expired, "had expired"),
            (self.same, "were up to date"),
            (self.deleted, "deleted"),
            (self.skipped, "skipped"),
        ];
        for (count, what) in counts {
            if count > 0 {
                text += &format!("; {count} {what}");
            }
        }
        text
    }
}

fn line(done: u64, all: u64, took: Duration, database: u8) -> String {
    // Keys that came later make no more than all.
    let all = all.max(done);
    let rate = done as f64 / took.as_secs_f64().max(0.001);
    format!("{} {done} of {all} keys, {rate:.0} a second, database {database}", bar(done as usize, all as usize))
}

fn line_of_files(files: &FileBytes, keys: u64, commands: u64, took: Duration) -> String {
    let (all, read) = (files.all, files.read.load(Relaxed));
    let rate = (read >> 20) as f64 / took.as_secs_f64().max(0.001);
    let commands = if commands > 0 { format!(", {commands} commands") } else { String::new() };
    let part = match all {
        0 => (read >> 20).to_string(),
        _ => format!("{} {} of {}", bar(read as usize, all.max(read) as usize), read >> 20, all.max(read) >> 20),
    };
    format!("{part} MiB, {rate:.0} a second; {keys} keys{commands}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_and_the_end_are_one_line_each() {
        let quiet = Screen { say: |_| {}, show: |_| {}, warn: |_| {} };
        let mut tally = Tally::new(quiet, false);
        assert_eq!(tally.summary(Duration::ZERO), "copied 0 keys in 0.0 s");
        (0..3).for_each(|_| tally.copied(Kind::String));
        tally.copied(Kind::SortedSet);
        (tally.same, tally.skipped) = (7, 1);
        let end = "copied 4 keys in 1.5 s: 3 strings, 1 sorted sets; 7 were up to date; 1 skipped";
        assert_eq!(tally.summary(Duration::from_millis(1500)), end);
        let shown = line(50, 100, Duration::from_secs(2), 3);
        assert!(shown.contains("50 %") && shown.ends_with("50 of 100 keys, 25 a second, database 3"), "{shown}");
        assert!(line(5, 0, Duration::ZERO, 0).contains("100 %") && line(0, 0, Duration::ZERO, 0).contains("0 of 0"));
    }
}
