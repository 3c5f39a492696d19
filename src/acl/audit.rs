//! The entries of the audit log that wait to be written. Equal refusals are one entry with a count.

use ringkv_base::time::WallMs;
use std::collections::BTreeMap;

/// The bounds on what waits. Further entries are only counted.
const CHANGES_BYTES_MAX: usize = 4 << 20;
const REFUSALS_MAX: usize = 1024;
const REFUSAL_CHARS_MAX: usize = 512;
const ENTRY_BYTES: usize = 128;

/// Who did what, and from where. It has no values and no passwords.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deed {
    pub user: String,
    pub from: String,
    pub what: String,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Entry {
    pub at_ms: WallMs,
    pub deed: Deed,
    pub count: u64,
}

/// See the module.
#[derive(Debug, Default)]
pub struct Audit {
    changes: Vec<Entry>,
    changes_bytes: usize,
    /// The time of the first one, and the count.
    refusals: BTreeMap<Deed, (WallMs, u64)>,
    /// Changes and refusals that found no room.
    dropped: [u64; 2],
}

fn dropped_entry(count: u64, at_ms: WallMs) -> Option<Entry> {
    let deed = || Deed { user: String::new(), from: String::new(), what: "further entries came too fast to be listed".to_owned() };
    (count > 0).then(|| Entry { at_ms, deed: deed(), count })
}

impl Audit {
    pub fn add_change(&mut self, deed: Deed, at_ms: WallMs) {
        self.changes_bytes += ENTRY_BYTES + deed.user.len() + deed.from.len() + deed.what.len();
        if self.changes_bytes > CHANGES_BYTES_MAX {
            self.dropped[0] += 1;
        } else {
            self.changes.push(Entry { at_ms, deed, count: 1 });
        }
    }

    pub fn add_refusal(&mut self, mut deed: Deed, at_ms: WallMs) {
        deed.what = deed.what.chars().take(REFUSAL_CHARS_MAX).collect();
        // The last quarter is kept for users who have no entry yet, so that one user's flood hides no other's refusal.
        let first_of_user = Deed { user: deed.user.clone(), from: String::new(), what: String::new() };
        let is_new_user = self.refusals.range(first_of_user..).next().is_none_or(|(known, _)| known.user != deed.user);
        if self.refusals.contains_key(&deed) || self.refusals.len() < if is_new_user { REFUSALS_MAX } else { REFUSALS_MAX / 4 * 3 } {
            self.refusals.entry(deed).or_insert((at_ms, 0)).1 += 1;
        } else {
            self.dropped[1] += 1;
        }
    }

    pub fn take_changes(&mut self, now_ms: WallMs) -> Vec<Entry> {
        self.changes_bytes = 0;
        self.changes.drain(..).chain(dropped_entry(std::mem::take(&mut self.dropped[0]), now_ms)).collect()
    }

    /// In the order of their times.
    pub fn take_refusals(&mut self, now_ms: WallMs) -> Vec<Entry> {
        let refusals = std::mem::take(&mut self.refusals).into_iter().map(|(deed, (at_ms, count))| Entry { at_ms, deed, count });
        let mut entries = Vec::from_iter(refusals.chain(dropped_entry(std::mem::take(&mut self.dropped[1]), now_ms)));
        entries.sort_by_key(|entry| entry.at_ms);
        entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deed(user: &str, what: impl ToString) -> Deed {
        Deed { user: user.to_owned(), from: "here".to_owned(), what: what.to_string() }
    }

    #[test]
    fn a_flood_of_refusals_is_counted_and_hides_no_other_user() {
        let mut audit = Audit::default();
        (0..10_000).for_each(|at| audit.add_refusal(deed("flood", at / 2), 5));
        audit.add_refusal(deed("quiet", "key a"), 6);
        let entries = audit.take_refusals(7);
        assert!(entries.len() <= REFUSALS_MAX && entries[0].count == 2 && entries.iter().any(|entry| entry.deed.user == "quiet"));
        assert_eq!(entries.iter().map(|entry| entry.count).sum::<u64>(), 10_001);
        assert_eq!(audit.take_refusals(8), []);
    }

    #[test]
    fn changes_keep_their_order_within_a_bound() {
        let mut audit = Audit::default();
        (0..100).for_each(|at| audit.add_change(deed("ada", format!("{at:60000}")), at));
        let entries = audit.take_changes(100);
        assert!(entries.is_sorted_by_key(|entry| entry.at_ms) && entries.len() < 100);
        assert_eq!(entries.iter().map(|entry| entry.count).sum::<u64>(), 100);
    }
}
