//! Metrics of the most siblings, the longest version vector and the largest key, and of merge functions that fail.
//!
//! Whoever may see metrics need not have a right to any key. So only the node's log names the key, and the function's error.

use ringkv_base::metrics::{Meaning, Report, counter, peak};
use ringkv_base::time::Mono;
use ringkv_conflict::edit::Found;
use std::cell::{Cell, RefCell};
use std::time::Duration;

/// A key is shown for so long after its last command.
const SHOWN: Duration = Duration::from_secs(600);
const KEY_BYTES_SHOWN: usize = 96;
/// The log gets at most one line of each kind in this time.
const LOG_PAUSE: Duration = Duration::from_secs(10);

/// Each with the least value that is worth showing.
static PEAKS: [(Meaning, usize); 3] = [
    (peak("conflict_siblings", "Siblings of the key that had most in the last ten minutes, from 4 on."), 4),
    (peak("conflict_clock_entries", "Replicas in the longest version vector of the last ten minutes, from 8 on."), 8),
    (peak("conflict_key_bytes", "Memory of the largest key with a conflict policy in the last ten minutes, from 1 MiB on."), 1 << 20),
];
static MERGE_ERRORS: Meaning = counter("conflict_merge_errors_total", "Times that a merge function failed and left the siblings.");
static MERGE_ERROR: Meaning =
    peak("conflict_merge_error", "1 if a merge failed within ten minutes. The node's log has the key and the error.");
static TIDIED: Meaning = counter("conflict_tidied_total", "Shares from which this node took what no replica needs any more.");

#[derive(Default)]
struct Peak {
    value: usize,
    namespace: String,
    until: Mono,
    /// The key in the last line of the log, and when the next line may follow.
    logged: (Vec<u8>, Mono),
}

impl Peak {
    /// Returns whether the log is to name the key.
    fn set(&mut self, now: Mono, value: usize, namespace: &str, key: &[u8]) -> bool {
        let is_news = now >= self.logged.1 && (self.logged.0 != key || self.namespace != namespace || now > self.until);
        (self.value, self.namespace, self.until) = (value, namespace.to_owned(), now.plus(SHOWN));
        if is_news {
            self.logged = (key.to_vec(), now.plus(LOG_PAUSE));
        }
        is_news
    }
}

/// One core's.
#[derive(Default)]
pub struct Figures {
    peaks: RefCell<[Peak; 3]>,
    last_error: RefCell<Peak>,
    merge_errors: Cell<u64>,
    pub(super) tidied: Cell<u64>,
}

impl Figures {
    /// Takes what a command has found. `log` gets a line that names its key.
    pub(super) fn note(&self, now: Mono, (namespace, key): (&str, &[u8]), found: &Found, bytes: usize, log: impl Fn(&str)) {
        let key = &key[..key.len().min(KEY_BYTES_SHOWN)];
        let say = |what: &str| log(&format!("the key \"{}\" of the namespace {namespace} {what}", key.escape_ascii()));
        for ((peak, (meaning, least)), value) in self.peaks.borrow_mut().iter_mut().zip(&PEAKS).zip([found.siblings, found.replicas, bytes])
        {
            if value >= *least && (value > peak.value || now > peak.until) && peak.set(now, value, namespace, key) {
                say(&format!("raises ringkv_{} to {value}", meaning.name));
            }
        }
        if let Some(why) = &found.merge_error {
            self.merge_errors.update(|count| count + 1);
            if self.last_error.borrow_mut().set(now, 1, namespace, key) {
                say(&format!("keeps its siblings, because its merge function has failed: {why}"));
            }
        }
    }

    pub fn report(&self, now: Mono, report: &mut Report) {
        report.count(&MERGE_ERRORS, &[], self.merge_errors.get());
        report.count(&TIDIED, &[], self.tidied.get());
        let mut show = |meaning, peak: &Peak| {
            if now < peak.until {
                report.count(meaning, &[("namespace", &*peak.namespace)], peak.value as u64);
            }
        };
        self.peaks.borrow().iter().zip(&PEAKS).for_each(|(peak, (meaning, _))| show(meaning, peak));
        show(&MERGE_ERROR, &self.last_error.borrow());
    }
}
