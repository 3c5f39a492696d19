//! Counts the reads and writes of tables by their cause. The cause also decides whether a read needs a permit of the disk's budget.

use ringkv_io::disk::budget::Urgency;
use ringkv_io::executor::signal::Signal;
use std::cell::Cell;

/// Why a table is read or written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A request needs one key.
    Lookup,
    /// A request needs a range of keys.
    Scan,
    Flush,
    Compaction,
    Repair,
    /// A vnode goes to a new owner.
    Move,
    /// A version index is loaded.
    Versions,
    /// Garbage is estimated.
    Survey,
    Expiry,
    Scrub,
    /// Damage is mended. Such reads see what is left in a lost range.
    Mend,
    /// Filter and index are loaded.
    Open,
}

const CAUSES: usize = Cause::Open as usize + 1;

impl Cause {
    /// The causes of `background_read_bytes_total`.
    pub(crate) const OF_READS: [Cause; 10] = [
        Cause::Scan,
        Cause::Compaction,
        Cause::Repair,
        Cause::Move,
        Cause::Versions,
        Cause::Survey,
        Cause::Expiry,
        Cause::Scrub,
        Cause::Mend,
        Cause::Open,
    ];
    pub(crate) const OF_WRITES: [Cause; 4] = [Cause::Flush, Cause::Compaction, Cause::Move, Cause::Mend];

    pub(crate) fn label(self) -> &'static str {
        match self {
            Cause::Lookup => "lookup",
            Cause::Scan => "scan",
            Cause::Flush => "flush",
            Cause::Compaction => "compaction",
            Cause::Repair => "repair",
            Cause::Move => "move",
            Cause::Versions => "versions",
            Cause::Survey => "survey",
            Cause::Expiry => "expiry",
            Cause::Scrub => "scrub",
            Cause::Mend => "mend",
            Cause::Open => "open",
        }
    }
}

/// Counters that all tables of a core share.
#[derive(Default)]
pub(crate) struct TableStats {
    reads: [Cell<u64>; CAUSES],
    read_bytes: [Cell<u64>; CAUSES],
    written_bytes: [Cell<u64>; CAUSES],
    /// Whether the compaction under way is ahead of the writes.
    pub is_merge_paced: Cell<bool>,
    /// Whether any table was marked as damaged since the start.
    pub has_met_damage: Cell<bool>,
    /// See `Engine::damage_changed`.
    pub damage_changed: Signal,
    /// Lookups that found no cell at the place after the filter let them through. A missing element of a key that is there counts too.
    pub filter_false_positives: Cell<u64>,
}

impl TableStats {
    pub(crate) fn note_read(&self, cause: Cause, bytes: u64) {
        self.reads[cause as usize].update(|reads| reads + 1);
        self.read_bytes[cause as usize].update(|sum| sum + bytes);
    }

    pub(crate) fn note_written(&self, cause: Cause, bytes: u64) {
        self.written_bytes[cause as usize].update(|sum| sum + bytes);
    }

    pub(crate) fn reads(&self, cause: Cause) -> u64 {
        self.reads[cause as usize].get()
    }

    pub(crate) fn read_bytes(&self, cause: Cause) -> u64 {
        self.read_bytes[cause as usize].get()
    }

    pub(crate) fn written_bytes(&self, cause: Cause) -> u64 {
        self.written_bytes[cause as usize].get()
    }

    /// `None` if a client waits for such a read. It then needs no permit.
    pub(super) fn urgency(&self, cause: Cause) -> Option<Urgency> {
        match cause {
            Cause::Lookup | Cause::Scan => None,
            Cause::Compaction if !self.is_merge_paced.get() => Some(Urgency::Hurried),
            _ => Some(Urgency::Paced),
        }
    }
}
