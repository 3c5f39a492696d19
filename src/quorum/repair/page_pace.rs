//! Spaces the pages that a core sends to new owners, so that its clients keep most of the CPU and the disk. Pure.
//!
//! Pages get a duty cycle, as flushes and merges do. A page takes longer on a crowded core or disk, and so do the pauses then.

use ringkv_base::limits::{REPAIR_ANSWER_MS_MAX, REPAIR_PAGE_BYTES};
use ringkv_base::time::Mono;
use std::cell::Cell;
use std::time::Duration;

/// Full pages begin at most this far apart, and smaller ones in proportion. So a core may send 3 MiB a second under any load.
const PERIOD_MAX: Duration = Duration::from_millis(20);
/// No page waits longer, so that its asker does not give up.
const WAIT_MAX: Duration = Duration::from_millis(REPAIR_ANSWER_MS_MAX / 5);

/// All comparisons of a core share it.
#[derive(Default)]
pub(crate) struct PagePace {
    next_start: Cell<Mono>,
    /// The time and the bytes of the last page. The next one is expected to be like it.
    last: Cell<(Duration, usize)>,
}

impl PagePace {
    /// Reserves the time at which a page may begin. `duty` is the part of the time that pages may take.
    pub(crate) fn reserve(&self, now: Mono, duty: f64) -> Mono {
        if duty >= 1.0 {
            return now;
        }
        let start = self.next_start.get().clamp(now, now.plus(WAIT_MAX));
        let (took, bytes) = self.last.get();
        let period_max = PERIOD_MAX * bytes.min(REPAIR_PAGE_BYTES) as u32 / REPAIR_PAGE_BYTES as u32;
        self.next_start.set(start.plus(took.div_f64(duty).min(period_max)));
        start
    }

    pub(crate) fn note_page(&self, took: Duration, bytes: usize) {
        self.last.set((took, bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The waits in ms of pages that are asked for at one moment.
    fn waits(pace: &PagePace, now_ms: u64, duty: f64, pages: usize) -> Vec<u128> {
        let now = Mono::default().plus(Duration::from_millis(now_ms));
        (0..pages).map(|_| pace.reserve(now, duty).since(now).as_millis()).collect()
    }

    #[test]
    fn pages_share_one_duty_cycle_and_save_no_credit() {
        let pace = PagePace::default();
        pace.note_page(Duration::from_millis(1), REPAIR_PAGE_BYTES);
        assert_eq!(waits(&pace, 100, 0.125, 3), [0, 8, 16]);
        assert_eq!(waits(&pace, 110, 0.125, 1), [14]);
        assert_eq!(waits(&pace, 110, 1.0, 2), [0, 0]);
        assert_eq!(waits(&pace, 9_000, 0.125, 2), [0, 8]);
        pace.note_page(Duration::from_millis(1), REPAIR_PAGE_BYTES / 4);
        assert_eq!(waits(&pace, 10_000, 0.125, 2), [0, 5]);
    }

    #[test]
    fn a_stalled_disk_and_many_askers_cause_bounded_waits() {
        let pace = PagePace::default();
        pace.note_page(Duration::from_secs(60), 9 * REPAIR_PAGE_BYTES);
        let waits = waits(&pace, 0, 0.125, 500);
        assert_eq!((waits[1], waits[499]), (PERIOD_MAX.as_millis(), WAIT_MAX.as_millis()));
    }
}
