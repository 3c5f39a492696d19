//! When the keys of a database were last used, or how often: for eviction, and for OBJECT IDLETIME and FREQ.
//!
//! There is one slot of four bytes for all keys whose places have the same end, and each look at a key writes its slot. So a look costs one
//! memory access, and a database 1 MiB at most. Up to some 100,000 keys, most have a slot of their own; of those that share one, all count
//! as used when one is. Times begin when the database is first looked at after a start.
//!
//! With a policy that goes by frequency, a slot holds Redis's logarithmic counter and when it was last lowered, as evict.c describes it.

use ringkv_base::prefetch::prefetch;
use ringkv_base::time::WallMs;
use ringkv_command::db::Use;
use std::cell::{Cell, RefCell};

/// Slots of a core with much memory, and of one with little.
const SLOTS_MAX: usize = 1 << 18;
const SLOTS_MIN: usize = 1 << 14;
/// Milliseconds of one step of these times.
const STEP_MS: u64 = 64;
/// The counter of a key that is new.
const NEW_COUNTER: u32 = 5;
const COUNTER_MAX: u32 = 255;
/// Marks a slot that no key has used: the first use makes the key, and does not count.
const UNUSED: u32 = 1 << 24;

/// See the head of this file.
pub struct Uses {
    /// Empty until a key is looked at.
    slots: RefCell<Vec<u32>>,
    /// A power of two.
    slots_max: usize,
    counts: Cell<bool>,
    /// The last look: commands look at a key several times.
    last: Cell<(u64, WallMs)>,
    /// `lfu-log-factor` and `lfu-decay-time`.
    pub log_factor: Cell<u64>,
    pub decay_minutes: Cell<u64>,
    random: Cell<u64>,
}

impl Uses {
    pub fn new(core_bytes: usize) -> Uses {
        let slots_max = (core_bytes / 256).next_power_of_two().clamp(SLOTS_MIN, SLOTS_MAX);
        Uses {
            slots: RefCell::default(),
            slots_max,
            counts: Cell::new(false),
            last: Cell::default(),
            log_factor: Cell::new(10),
            decay_minutes: Cell::new(1),
            random: Cell::new(1),
        }
    }

    pub fn bytes(&self) -> usize {
        self.slots.borrow().len() * size_of::<u32>()
    }

    /// Whether frequencies are kept from now on, or times. What was known is forgotten.
    pub(crate) fn count_uses(&self, counts: bool) {
        if self.counts.replace(counts) != counts {
            self.slots.borrow_mut().clear();
        }
    }

    fn fresh(&self, now_ms: WallMs) -> u32 {
        if self.counts.get() { minutes(now_ms) << 8 | NEW_COUNTER | UNUSED } else { (now_ms / STEP_MS) as u32 }
    }

    fn with_slot<R>(&self, place: u64, now_ms: WallMs, see: impl FnOnce(&mut u32) -> R) -> R {
        let mut slots = self.slots.borrow_mut();
        if slots.is_empty() {
            *slots = vec![self.fresh(now_ms); self.slots_max];
        }
        see(&mut slots[self.slot_of(place)])
    }

    fn slot_of(&self, place: u64) -> usize {
        place as usize & (self.slots_max - 1)
    }

    /// Begins to load the slot of a key that is used soon.
    #[inline]
    pub fn prefetch(&self, place: u64) {
        self.slots.borrow().get(self.slot_of(place)..).inspect(|slot| prefetch(slot));
    }

    /// A key is used.
    pub(crate) fn touch(&self, place: u64, now_ms: WallMs) {
        if self.counts.get() && self.last.replace((place, now_ms)) == (place, now_ms) {
            return;
        }
        let fresh = self.fresh(now_ms);
        self.with_slot(place, now_ms, |slot| {
            *slot = match self.counts.get() {
                false => fresh,
                true if *slot & UNUSED != 0 => fresh & !UNUSED,
                true => minutes(now_ms) << 8 | self.raised(self.lowered(*slot, now_ms)),
            };
        });
    }

    /// A key is gone. Another of its name begins anew.
    pub fn forget(&self, place: u64, now_ms: WallMs) {
        if self.counts.get() {
            self.with_slot(place, now_ms, |slot| *slot = self.fresh(now_ms));
        }
    }

    /// A slot's counter, less one for each period in which it was not used.
    fn lowered(&self, slot: u32, now_ms: WallMs) -> u32 {
        let idle = u64::from(minutes(now_ms).wrapping_sub(slot >> 8) & 0xFFFF);
        (slot & 0xFF).saturating_sub(idle.checked_div(self.decay_minutes.get()).unwrap_or(0) as u32)
    }

    /// The higher a counter is, the more rarely it rises.
    fn raised(&self, counter: u32) -> u32 {
        let mut random = self.random.get();
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        self.random.set(random);
        let one_in = u64::from(counter.saturating_sub(NEW_COUNTER)).saturating_mul(self.log_factor.get()).saturating_add(1);
        (counter + u32::from((random >> 11).is_multiple_of(one_in))).min(COUNTER_MAX)
    }

    #[inline]
    pub fn of(&self, place: u64, now_ms: WallMs) -> Use {
        self.with_slot(place, now_ms, |slot| match self.counts.get() {
            true => Use::Frequency(self.lowered(*slot, now_ms) as u8),
            false => Use::IdleMs(idle_ms(*slot, now_ms)),
        })
    }

    #[inline]
    pub(crate) fn of_new_key(&self) -> Use {
        if self.counts.get() { Use::Frequency(self.lowered(self.fresh(0), 0) as u8) } else { Use::IdleMs(0) }
    }

    /// Smaller ones go first.
    pub(crate) fn rank(&self, place: u64, now_ms: WallMs) -> u64 {
        match self.of(place, now_ms) {
            Use::Frequency(frequency) => u64::from(frequency),
            Use::IdleMs(idle_ms) => u64::MAX - idle_ms,
        }
    }
}

/// Steps are counted round and round. A use that seems to lie ahead is one of this moment.
fn idle_ms(slot: u32, now_ms: WallMs) -> u64 {
    let steps = ((now_ms / STEP_MS) as u32).wrapping_sub(slot);
    if steps > u32::MAX / 2 { 0 } else { u64::from(steps) * STEP_MS + now_ms % STEP_MS }
}

/// Of these, 16 bits are kept.
fn minutes(now_ms: WallMs) -> u32 {
    (now_ms / 60_000) as u32 & 0xFFFF
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: WallMs = 1_700_000_000_000;

    #[test]
    fn times_of_use_are_kept_and_the_longest_idle_goes_first() {
        let uses = Uses::new(16 << 20);
        assert_eq!(uses.bytes(), 0);
        uses.touch(1, NOW_MS);
        uses.touch(2, NOW_MS + 5_000);
        let idle = |place| if let Use::IdleMs(ms) = uses.of(place, NOW_MS + 10_000) { ms / 1000 } else { 99 };
        assert_eq!((idle(1), idle(2), idle(3)), (10, 5, 10), "of others, since the first look");
        assert!(uses.rank(1, NOW_MS + 10_000) < uses.rank(2, NOW_MS + 10_000));
        assert_eq!(uses.of(2, NOW_MS), Use::IdleMs(0), "a clock that was set back");
        assert_eq!(uses.bytes(), 4 << 16);
    }

    #[test]
    fn frequencies_rise_slowly_and_fall_with_time() {
        let uses = Uses::new(1 << 30);
        uses.count_uses(true);
        let count = |place, now_ms| if let Use::Frequency(count) = uses.of(place, now_ms) { count } else { 0 };
        assert_eq!(count(1, NOW_MS), 5);
        (0..1_000).for_each(|at| uses.touch(1, NOW_MS + at));
        let busy = count(1, NOW_MS + 1_000);
        // Redis's own table says 18 after 1,000 hits with a factor of 10.
        assert!((12..25).contains(&busy), "{busy}");
        (0..1_000).for_each(|_| uses.touch(2, NOW_MS));
        assert_eq!(count(2, NOW_MS), 5, "one command, which makes it");
        assert_eq!(count(1, NOW_MS + 3 * 60_000 + 1_000), busy - 3);
        assert_eq!(count(1, NOW_MS + 3_600_000), 0);
        uses.decay_minutes.set(0);
        assert_eq!(count(1, NOW_MS + 3_600_000), busy);
        uses.forget(1, NOW_MS);
        assert_eq!(count(1, NOW_MS), 5);
    }
}
