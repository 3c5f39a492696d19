//! What was copied so far, as a line of progress and as the last line.

use super::facts::Database;
use super::plan::Kind;
use super::show;
use crate::local::Screen;
use ringkv_base::bar::bar;
use ringkv_base::limits::DATABASES;
use ringkv_base::time::Mono;
use ringkv_io::host;
use std::time::Duration;

/// How often progress is shown, on a terminal and elsewhere.
const SHOW_EVERY: Duration = Duration::from_millis(200);
const LINE_EVERY: Duration = Duration::from_secs(10);
/// Keys that are named, each with the reason why it was not copied. More are only counted.
const NAMED_MAX: u64 = 1000;

pub(crate) struct Tally {
    screen: Screen,
    is_terminal: bool,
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
    pub skipped: u64,
}

impl Tally {
    pub(crate) fn new(screen: Screen, is_terminal: bool) -> Tally {
        let (began, copied) = (host::mono(), [0; Kind::ALL.len()]);
        Tally { screen, is_terminal, began, shown: began, all: 0, database: 0, copied, same: 0, gone: 0, deleted: 0, skipped: 0 }
    }

    pub(crate) fn begin(&mut self, keys: u64) {
        (self.all, self.began) = (keys, host::mono());
    }

    pub(crate) fn say(&self, line: &str) {
        (self.screen.say)(line);
    }

    pub(crate) fn copied(&mut self, kind: Kind) {
        self.copied[kind as usize] += 1;
    }

    pub(crate) fn skip(&mut self, key: &[u8], why: &str) {
        self.skipped += 1;
        match self.skipped {
            ..=NAMED_MAX => self.say(&format!("skipped {} of database {}: {why}", show(key), self.database)),
            skipped if skipped == NAMED_MAX + 1 => self.say("more keys are skipped, which are only counted"),
            _ => {}
        }
    }

    pub(crate) fn skip_database(&mut self, database: &Database) {
        let Database { number, keys, .. } = database;
        self.skipped += keys;
        self.say(&format!("skipped {keys} keys of database {number}: a node has databases 0 to {}", DATABASES - 1));
    }

    /// Keys that were dealt with.
    pub(crate) fn done(&self) -> u64 {
        self.copied.iter().sum::<u64>() + self.same + self.gone + self.skipped
    }

    /// Shows progress, if it is time to.
    pub(crate) fn show(&mut self) {
        let now = host::mono();
        if now.since(self.shown) >= if self.is_terminal { SHOW_EVERY } else { LINE_EVERY } {
            self.shown = now;
            (self.screen.show)(&line(self.done(), self.all, now.since(self.began), self.database));
        }
    }

    /// Says what was done, if anything was or all went well.
    pub(crate) fn finish(&self, is_well: bool) {
        if self.is_terminal {
            (self.screen.show)("");
        }
        if is_well || self.done() > 0 {
            self.say(&self.summary(host::mono().since(self.began)));
        }
    }

    fn summary(&self, took: Duration) -> String {
        let kinds = Kind::ALL.into_iter().zip(self.copied).filter(|(_, count)| *count > 0);
        let kinds: Vec<String> = kinds.map(|(kind, count)| format!("{count} {}", kind.plural())).collect();
        let mut text = format!("copied {} keys in {:.1} s", self.copied.iter().sum::<u64>(), took.as_secs_f64());
        if !kinds.is_empty() {
            text += &format!(": {}", kinds.join(", "));
        }
        for (count, what) in [(self.same, "were up to date"), (self.deleted, "deleted"), (self.skipped, "skipped")] {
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
