//! Metrics that show the key with most siblings, the longest version vector and the largest size, and merge functions that fail.

use ringkv_base::metrics::{Meaning, Report, counter, peak};
use ringkv_base::time::Mono;
use ringkv_conflict::edit::Found;
use std::cell::{Cell, RefCell};
use std::time::Duration;

/// A key is shown for so long after its last command.
const SHOWN: Duration = Duration::from_secs(600);
const LABEL_BYTES: usize = 96;

/// Each with the least value that is worth showing.
static PEAKS: [(Meaning, usize); 3] = [
    (peak("conflict_siblings", "Siblings of the key that had most in the last ten minutes, from 4 on."), 4),
    (peak("conflict_clock_entries", "Replicas in the longest version vector of the last ten minutes, from 8 on."), 8),
    (peak("conflict_key_bytes", "Memory of the largest key with a conflict policy in the last ten minutes, from 1 MiB on."), 1 << 20),
];
static MERGE_ERRORS: Meaning = counter("conflict_merge_errors_total", "Times that a merge function failed and left the siblings.");
static MERGE_ERROR: Meaning = peak("conflict_merge_error", "The last key whose merge failed within ten minutes, and why.");
static TIDIED: Meaning = counter("conflict_tidied_total", "Shares from which this node took what no replica needs any more.");

#[derive(Default)]
struct Peak {
    value: usize,
    namespace: String,
    key: Vec<u8>,
    until: Mono,
}

/// One core's.
#[derive(Default)]
pub struct Figures {
    peaks: RefCell<[Peak; 3]>,
    last_error: RefCell<(Peak, String)>,
    merge_errors: Cell<u64>,
    pub(super) tidied: Cell<u64>,
}

impl Figures {
    /// What a command has found.
    pub(super) fn note(&self, now: Mono, namespace: &str, key: &[u8], found: &Found, bytes: usize) {
        let key = &key[..key.len().min(LABEL_BYTES)];
        let of = |value| Peak { value, namespace: namespace.to_owned(), key: key.to_vec(), until: now.plus(SHOWN) };
        for ((peak, (_, least)), value) in self.peaks.borrow_mut().iter_mut().zip(&PEAKS).zip([found.siblings, found.replicas, bytes]) {
            if value >= *least && (value > peak.value || now > peak.until) {
                *peak = of(value);
            }
        }
        if let Some(why) = &found.merge_error {
            self.merge_errors.update(|count| count + 1);
            self.last_error.replace((of(1), why.chars().filter(|letter| !letter.is_control()).take(2 * LABEL_BYTES).collect()));
        }
    }

    pub fn report(&self, now: Mono, report: &mut Report) {
        report.count(&MERGE_ERRORS, &[], self.merge_errors.get());
        report.count(&TIDIED, &[], self.tidied.get());
        let mut show = |meaning, peak: &Peak, more: &[(&'static str, &str)]| {
            if now < peak.until {
                let key = peak.key.escape_ascii().to_string();
                report.count(meaning, &[&[("namespace", &*peak.namespace), ("key", &key)], more].concat(), peak.value as u64);
            }
        };
        self.peaks.borrow().iter().zip(&PEAKS).for_each(|(peak, (meaning, _))| show(meaning, peak, &[]));
        let (peak, why) = &*self.last_error.borrow();
        show(&MERGE_ERROR, peak, &[("error", why)]);
    }
}
