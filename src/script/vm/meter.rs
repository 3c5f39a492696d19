//! Counts the work of a script, in steps. A step is one ordinary instruction of Lua, or as much work in a library function.
//!
//! Counting is not enough, because one instruction can compare two strings of 16 MiB or walk a long hash chain. So the meter also reads
//! the stopwatch, and the script pays for its steps or for its time, whichever is more. The larger the largest string or table is, the more
//! often the meter is checked.

use super::heap::LARGE_BYTES;
use crate::host::Work;
use ringkv_base::stopwatch;
use ringkv_base::time::Mono;
use std::cell::Cell;

/// Copying or allocating this many bytes is one step.
pub(crate) const BYTES_PER_STEP: usize = 32;
/// Steps in one unit of `Work::cost`, which is about a microsecond.
const STEPS_PER_COST: usize = 100;
/// The most steps between two checks.
const CHECK_STEPS: usize = 1024;
/// Smaller amounts are not worth a call of the host.
const PAYMENT_MIN: u32 = 100;
/// A payment above this shows that checks are too rare.
const PAYMENT_LATE: u32 = 2_000;

/// See the module.
pub(crate) struct Meter {
    /// Steps that may pass before the next check.
    left: Cell<isize>,
    steps: Cell<usize>,
    instructions: Cell<usize>,
    paid_at: Cell<Mono>,
    /// Instructions between two checks, if there are no large blocks.
    interval: Cell<usize>,
}

impl Meter {
    pub(crate) fn new() -> Meter {
        Meter {
            left: Cell::new(CHECK_STEPS as isize),
            steps: Cell::new(0),
            instructions: Cell::new(0),
            paid_at: Cell::new(stopwatch::read()),
            interval: Cell::new(CHECK_STEPS),
        }
    }

    /// Counts steps, which may have taken as long as `steps_max`. Returns whether a check is due.
    #[inline]
    pub(crate) fn count(&self, steps: usize, steps_max: usize) -> bool {
        self.steps.set(self.steps.get() + steps);
        self.left.set(self.left.get() - steps_max as isize);
        self.left.get() < 0
    }

    pub(crate) fn count_instructions(&self, count: usize) {
        self.instructions.set(self.instructions.get() + count);
    }

    /// How many instructions may run until the next check.
    pub(crate) fn interval(&self, largest_bytes: usize) -> usize {
        self.interval.get().min(CHECK_STEPS * LARGE_BYTES / largest_bytes).max(1)
    }

    pub(crate) fn unpaid(&self) -> Work {
        let counted = (self.steps.get() + self.instructions.get()) / STEPS_PER_COST;
        let measured = stopwatch::read().0.saturating_sub(self.paid_at.get().0) / 1_000;
        Work { cost: u32::try_from(measured.max(counted as u64)).unwrap_or(u32::MAX), instructions: self.instructions.get() as u32 }
    }

    /// Returns the work that has to be paid now. Call `paid` afterwards.
    pub(crate) fn check(&self) -> Option<Work> {
        self.left.set(CHECK_STEPS as isize);
        let work = self.unpaid();
        if work.cost < PAYMENT_MIN {
            return None;
        }
        self.interval.update(|interval| if work.cost > PAYMENT_LATE { (interval / 8).max(1) } else { (interval * 2).min(CHECK_STEPS) });
        Some(work)
    }

    /// The time that the host has taken does not count.
    pub(crate) fn paid(&self) {
        self.steps.set(0);
        self.instructions.set(0);
        self.paid_at.set(stopwatch::read());
    }

    /// The next step leads to a check.
    pub(crate) fn exhaust(&self) {
        self.left.set(-1);
    }
}
