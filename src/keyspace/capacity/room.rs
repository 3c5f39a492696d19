//! What is known of a database's size, against the limit that caches have, and when its keys were used. `evict` makes room.

use crate::capacity::gauge::Gauge;
use crate::capacity::uses::Uses;
use crate::places::{Part, place_of};
use ringkv_base::eviction::{Limit, Policy};
use ringkv_base::time::{Mono, WallMs};
use ringkv_command::db::{New, Write};
use ringkv_command::migrate::piece::{IMPORT_PREFIX, RESTORE_PREFIX};
use ringkv_engine::space::usage::ROW_BYTES;
use ringkv_engine::store::scan::Head;
use ringkv_io::executor::signal::Signal;
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The size is measured again when 1 / this of the limit was written.
pub(crate) const LOOK_AGAIN: u64 = 32;

/// The size of a database as monitoring sees it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Measured {
    pub bytes: u64,
    /// The most that was measured.
    pub peak_bytes: u64,
}

impl Measured {
    pub fn max(self, other: Measured) -> Measured {
        Measured { bytes: self.bytes.max(other.bytes), peak_bytes: self.peak_bytes.max(other.peak_bytes) }
    }
}

/// See the module.
pub struct Room {
    /// `maxmemory` holds for it.
    pub is_limited: bool,
    /// The limit of a strict namespace, or 0.
    max_bytes: Arc<AtomicU64>,
    /// What `DatabasePart::measure` found last. Unlike `taken` it also follows deletes and expiry.
    pub size: Cell<Measured>,
    /// Until when that holds, and for about how many keys.
    pub size_holds: Cell<Option<(Mono, u64)>>,
    /// The size as it was last measured, and what was written since.
    pub taken: Cell<u64>,
    pub written: Cell<u64>,
    pub is_known: Cell<bool>,
    /// The number of parts of the database. `taken` is the size of all, and `written` counts the writes to this one.
    pub parts: Cell<u64>,
    /// Somebody makes room; others wait until it is `made`.
    pub is_making: Cell<bool>,
    pub made: Signal,
    /// When there was none to make.
    pub refused: Cell<Option<Mono>>,
    /// Where keys are looked at next. It goes round, so that all parts of the database lose about as many.
    pub hand: Cell<u64>,
    /// At the home of a spread database: what each part has last said of its size.
    pub last_sizes: Cell<Vec<(Part, u64)>>,
    pub gauge: Gauge,
    pub uses: Uses,
    /// The commands that run now do not count as a use of their keys.
    pub is_untouched: Cell<bool>,
}

impl Room {
    pub fn new(core_bytes: usize, is_limited: bool, max_bytes: Arc<AtomicU64>) -> Room {
        Room {
            is_limited,
            max_bytes,
            size: Cell::default(),
            size_holds: Cell::default(),
            taken: Cell::default(),
            written: Cell::default(),
            is_known: Cell::default(),
            parts: Cell::new(1),
            is_making: Cell::default(),
            made: Signal::default(),
            refused: Cell::default(),
            hand: Cell::default(),
            last_sizes: Cell::default(),
            gauge: Gauge::default(),
            uses: Uses::new(core_bytes),
            is_untouched: Cell::default(),
        }
    }

    #[inline(always)]
    pub(crate) fn use_key(&self, key: &[u8], now_ms: WallMs) {
        if self.is_untouched.get() || !self.is_limited {
            return;
        }
        self.uses.touch(place_of(key), now_ms);
    }

    /// A write is a use of its key; what is removed begins anew.
    pub(crate) fn stored(&self, write: &Write, now_ms: WallMs) {
        match write.new {
            New::Absent => self.uses.forget(place_of(&write.key), now_ms),
            _ => self.use_key(&write.key, now_ms),
        }
    }

    /// The limit that holds here: `maxmemory`, or that of a strict namespace, which never evicts.
    pub(crate) fn limit(&self, maxmemory: Limit) -> Limit {
        if self.is_limited { maxmemory } else { Limit { bytes_max: self.max_bytes.load(Ordering::Relaxed), policy: Policy::Noeviction } }
    }

    /// The database is within its limit, as far as is known.
    #[inline]
    pub fn is_enough(&self, maxmemory: Limit) -> bool {
        (maxmemory.bytes_max | self.max_bytes.load(Ordering::Relaxed)) == 0 || self.is_within(maxmemory)
    }

    fn is_within(&self, maxmemory: Limit) -> bool {
        let limit = self.limit(maxmemory);
        if limit.bytes_max == 0 {
            return true;
        }
        let is_fresh = self.is_known.get() && self.written.get() * self.parts.get() <= limit.bytes_max / LOOK_AGAIN;
        is_fresh && self.taken.get() + self.written.get() <= limit.bytes_max && !self.awaits_count(limit)
    }

    /// Whether writers must wait until more of this part is counted: see `size`.
    pub(crate) fn awaits_count(&self, limit: Limit) -> bool {
        self.gauge.is_behind(limit.bytes_max / self.parts.get())
    }

    /// The size may have changed in any way.
    pub(crate) fn forget(&self) {
        self.is_known.set(false);
        self.refused.set(None);
    }

    /// It had reached its limit when it was last looked at.
    pub fn is_full(&self, maxmemory: Limit) -> bool {
        let limit = self.limit(maxmemory);
        limit.bytes_max > 0 && self.is_known.get() && self.taken.get() > limit.bytes_max
    }

    /// So many rows were written, with so many bytes of keys and values.
    pub fn wrote(&self, rows: usize, bytes: usize) {
        let bytes = (rows * ROW_BYTES + bytes) as u64;
        self.gauge.wrote(bytes);
        self.add_written(bytes);
    }

    /// Bytes were written to any part of the database.
    pub(crate) fn add_written(&self, bytes: u64) {
        self.written.set(self.written.get() + bytes);
        self.refused.set(None);
    }

    /// Takes a new limit. Its policy decides what is noted of keys: how often they are used, or when.
    pub(crate) fn limit_to(&self, maxmemory: Limit) {
        let limit = self.limit(maxmemory);
        self.forget();
        if limit.bytes_max == 0 {
            self.gauge.reset();
        }
        self.uses.count_uses(matches!(maxmemory.policy, Policy::AllkeysLfu | Policy::VolatileLfu));
    }

    /// Of the keys that `may_evict` allows, those with smaller ranks go first.
    pub(crate) fn rank(&self, head: &Head, policy: Policy, now_ms: WallMs, random: u64) -> u64 {
        match policy {
            Policy::AllkeysLru | Policy::AllkeysLfu | Policy::VolatileLru | Policy::VolatileLfu => {
                self.uses.rank(place_of(&head.key), now_ms)
            }
            Policy::AllkeysRandom | Policy::VolatileRandom | Policy::Noeviction => random,
            Policy::VolatileTtl => head.deadline_ms,
        }
    }
}

/// Whether a policy evicts only keys with a deadline.
pub(crate) fn is_volatile(policy: Policy) -> bool {
    matches!(policy, Policy::VolatileLru | Policy::VolatileLfu | Policy::VolatileRandom | Policy::VolatileTtl)
}

pub(crate) fn may_evict(head: &Head, policy: Policy) -> bool {
    let is_temporary = [RESTORE_PREFIX, IMPORT_PREFIX].iter().any(|prefix| head.key.starts_with(prefix.as_bytes()));
    policy != Policy::Noeviction && (head.deadline_ms != 0 || !is_volatile(policy)) && !is_temporary
}
