//! What all engines of a node share about damage: the operator's orders, the pace of the scrub, and the state that each engine reports.

use super::LostRange;
use ringkv_base::limits::SCRUB_BYTES_A_SECOND;
use ringkv_base::time::Mono;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Lines that wait for the log. Later ones are dropped; the counts stay right.
const NEWS_MAX: usize = 64;
/// While gets read the disk, a scrub at the default rate takes this part of it, or what reads all tables within `PASS_SECONDS`.
const BUSY_PART: u64 = 4;
const PASS_SECONDS: u64 = 3 * 24 * 3600;

/// The state of all engines of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Condition {
    /// Since the start: tables in which damage was found, and bytes that scrubs have read.
    pub damaged_tables: u64,
    pub scrubbed_bytes: u64,
    /// Damaged tables that are not rewritten yet.
    pub waiting_tables: u64,
    pub lost_ranges: u64,
    pub first_lost: Option<LostRange>,
    /// Set if a lost range cannot be mended now: why, and what helps.
    pub obstacle: Option<String>,
    /// The progress of a scrub that the operator has ordered.
    pub scrub_percent: Option<u8>,
}

/// One engine's part.
#[derive(Debug, Default)]
pub(super) struct Row {
    pub waiting_tables: u64,
    pub lost_ranges: u64,
    pub first_lost: Option<LostRange>,
    pub obstacle: Option<String>,
    /// Orders that the engine has not taken yet.
    pub is_scrub_ordered: bool,
    pub is_loss_accepted: bool,
    /// The bytes of the last ordered scrub: those that are left, and all.
    pub scrub: (u64, u64),
    pub table_bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct Book {
    rows: BTreeMap<u64, Row>,
    /// Set once a scrub is ordered: the folders whose engines have finished it and have ended since. There is at most one for each group.
    scrubbed: Option<BTreeSet<PathBuf>>,
    news: Vec<String>,
    pub damaged_tables: u64,
    scrubbed_bytes: u64,
    scrub_bytes_a_second: Option<u64>,
    next_read: Mono,
}

/// One for each node. See the module.
#[derive(Debug, Default)]
pub struct Care(Mutex<Book>);

impl Care {
    pub(super) fn book(&self) -> MutexGuard<'_, Book> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Each engine reads all its tables, from the start. So does one that opens later, or that begins anew before it is done.
    pub fn order_scrub(&self) {
        let mut book = self.book();
        book.scrubbed = Some(BTreeSet::new());
        book.rows.values_mut().for_each(|row| row.is_scrub_ordered = true);
    }

    /// The ranges that no replica has are served again, with what is left of them. Later damage is not covered.
    pub fn accept_loss(&self) {
        self.book().rows.values_mut().for_each(|row| row.is_loss_accepted = row.obstacle.is_some());
    }

    pub fn set_scrub_rate(&self, bytes_a_second: u64) {
        self.book().scrub_bytes_a_second = Some(bytes_a_second.max(1));
    }

    pub fn scrub_rate(&self) -> u64 {
        self.book().scrub_bytes_a_second.unwrap_or(SCRUB_BYTES_A_SECOND as u64)
    }

    /// The lines for the log since the last call.
    pub fn take_news(&self) -> Vec<String> {
        std::mem::take(&mut self.book().news)
    }

    pub fn condition(&self) -> Condition {
        let book = self.book();
        let sum = |of: fn(&Row) -> u64| book.rows.values().map(of).sum::<u64>();
        let (left, all) = (sum(|row| row.scrub.0), sum(|row| row.scrub.1));
        let is_ordered = book.rows.values().any(|row| row.is_scrub_ordered);
        Condition {
            damaged_tables: book.damaged_tables,
            scrubbed_bytes: book.scrubbed_bytes,
            waiting_tables: sum(|row| row.waiting_tables),
            lost_ranges: sum(|row| row.lost_ranges),
            first_lost: book.rows.values().find_map(|row| row.first_lost),
            obstacle: book.rows.values().find_map(|row| row.obstacle.clone()),
            scrub_percent: if is_ordered { Some(0) } else { (left > 0).then(|| (100 * (all - left) / all) as u8) },
        }
    }

    /// Counts bytes that a scrub has read. Returns when it may go on.
    pub(super) fn pay(&self, now: Mono, bytes: u64, has_gets: bool) -> Mono {
        let (mut rate, mut book) = (self.scrub_rate(), self.book());
        if rate == SCRUB_BYTES_A_SECOND as u64 {
            let needed = book.rows.values().map(|row| row.table_bytes).sum::<u64>() / PASS_SECONDS;
            rate = needed.max(if has_gets { rate / BUSY_PART } else { rate });
        }
        let time = Duration::from_secs_f64(bytes as f64 / rate as f64);
        book.scrubbed_bytes += bytes;
        book.next_read = book.next_read.plus(time).max(now);
        book.next_read
    }

    pub(super) fn say(&self, line: String) {
        let news = &mut self.book().news;
        if news.len() < NEWS_MAX {
            news.push(line);
        }
    }
}

/// An engine has a row as long as it holds this.
pub(super) struct Seat {
    pub care: Arc<Care>,
    id: u64,
    /// It is the same for all lives of a replica.
    folder: PathBuf,
}

impl Seat {
    pub(super) fn new(care: &Arc<Care>, folder: &Path) -> Seat {
        let mut book = care.book();
        let id = book.rows.last_key_value().map_or(0, |(id, _)| id + 1);
        let is_scrub_ordered = book.scrubbed.as_ref().is_some_and(|scrubbed| !scrubbed.contains(folder));
        book.rows.insert(id, Row { is_scrub_ordered, ..Row::default() });
        Seat { care: care.clone(), id, folder: folder.to_owned() }
    }

    pub(super) fn with<R>(&self, change: impl FnOnce(&mut Row) -> R) -> R {
        change(self.care.book().rows.get_mut(&self.id).expect("a seat has its row"))
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut book = self.care.book();
        let is_done = book.rows.remove(&self.id).is_some_and(|row| !row.is_scrub_ordered && row.scrub.0 == 0);
        if let Some(scrubbed) = book.scrubbed.as_mut().filter(|_| is_done) {
            scrubbed.insert(std::mem::take(&mut self.folder));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ordered_scrub_holds_for_a_replica_until_one_of_its_lives_has_finished_it() {
        let care = Arc::new(Care::default());
        let live = |left: u64| {
            Seat::new(&care, Path::new("databases")).with(|row| {
                row.scrub = (left, 10);
                std::mem::take(&mut row.is_scrub_ordered)
            })
        };
        assert!(!live(0));
        for _ in 0..2 {
            care.order_scrub();
            assert_eq!([live(5), live(0), live(0)], [true, true, false]);
        }
    }

    #[test]
    fn the_default_rate_yields_to_gets_and_still_reads_a_large_node_in_time() {
        let seconds = |table_bytes, rate: Option<u64>, has_gets| {
            let seat = Seat::new(&Arc::default(), Path::new("data"));
            seat.with(|row| row.table_bytes = table_bytes);
            rate.iter().for_each(|rate| seat.care.set_scrub_rate(*rate));
            seat.care.pay(Mono(0), table_bytes, has_gets).since(Mono(0)).as_secs()
        };
        assert_eq!([seconds(1 << 30, None, false), seconds(1 << 30, None, true), seconds(1 << 30, Some(1 << 20), true)], [128, 512, 1024]);
        assert_eq!(seconds(30 << 40, None, true), PASS_SECONDS);
    }
}
