//! Keeps resident memory within what `tuning.md` promises: `--memory` plus 64 MiB.
//!
//! Caches, parts of collections and orders of sorted sets take turns with the same budget, but their pieces have different sizes. The
//! allocators keep what one of them has freed. Near the bound, the main thread has them give it back.

use ringkv_base::time::Mono;
use ringkv_io::host;
use ringkv_runtime::stats::BEYOND_LIMIT_BYTES;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Memory is given back when the process has this much more than `--memory`. That holds up the cores for a moment, so not sooner.
const BEYOND_BYTES: u64 = 40 << 20;
/// If that was not enough, it is tried again when the process has grown by this much.
const GROWTH_BYTES: u64 = 4 << 20;

/// Call `turn` often.
pub(super) struct Resident {
    bytes_max: u64,
    /// The least that the process has had since memory was last given back.
    least: u64,
    looked: Mono,
}

impl Resident {
    pub(super) fn new(memory_bytes: u64) -> Resident {
        Resident { bytes_max: memory_bytes + BEYOND_BYTES, least: 0, looked: Mono(0) }
    }

    pub(super) fn turn(&mut self, now: Mono) {
        if now.since(self.looked) >= LOOK_EVERY {
            self.looked = now;
            let bytes = host::resident_bytes().unwrap_or(0);
            // Beyond the promise, each core gives back its own memory, too.
            host::set_memory_short(bytes > self.bytes_max + (BEYOND_LIMIT_BYTES - BEYOND_BYTES));
            if self.is_due(bytes) {
                host::give_memory_back();
            }
        }
    }

    fn is_due(&mut self, bytes: u64) -> bool {
        let is_due = bytes > self.bytes_max && bytes >= self.least + GROWTH_BYTES;
        self.least = if is_due { bytes } else { self.least.min(bytes) };
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_given_back_near_the_bound_and_again_only_after_growth() {
        let mut resident = Resident::new(100 << 20);
        let due = [140, 141, 141, 144, 145, 120, 139, 141].map(|mib| resident.is_due(mib << 20));
        assert_eq!(due, [false, true, false, false, true, false, false, true]);
    }
}
