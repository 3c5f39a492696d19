//! Keeps resident memory within what `tuning.md` promises: `--memory` plus 64 MiB.
//!
//! Caches, parts of collections and orders of sorted sets take turns with the same budget, but their pieces have different sizes. The
//! allocators keep what one of them has freed. Near the bound, the main thread has them give it back.
//!
//! If that is not enough, the caches shrink. That covers what no account knows, such as the buffers of merges and the allocators' gaps.
//!
//! One command at a time may exceed the bound: see `ringkv_runtime::flow::overdraft`.

use ringkv_base::time::Mono;
use ringkv_io::host;
use ringkv_runtime::flow::overdraft::{Gauge, Overdraft};
use ringkv_runtime::mailbox;
use ringkv_runtime::stats::BEYOND_LIMIT_BYTES;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Memory is given back when the process has this much more than `--memory`. That holds up the cores for a moment, so not sooner.
const BEYOND_BYTES: u64 = 28 << 20;
/// If that was not enough, it is tried again when the process has grown by this much.
const GROWTH_BYTES: u64 = 4 << 20;
/// The caches shrink above so much more than `--memory`, and grow again below `GROWTH_BYTES` less. Cores follow within `SHRINK_EVERY`.
const SHRINK_BEYOND_BYTES: u64 = 48 << 20;
const SHRINK_EVERY: Duration = Duration::from_millis(600);
const LOG_PAUSE: Duration = Duration::from_secs(60);
/// So much of the queues between cores lies in the 64 MiB.
const QUEUE_BYTES_FREE: usize = 8 << 20;

/// What the caches leave of `--memory` to the queues between so many cores.
pub(super) fn queue_bytes(cores: usize) -> usize {
    (cores * mailbox::bytes_max(cores)).saturating_sub(QUEUE_BYTES_FREE)
}

pub(super) fn overdraft(memory_bytes: u64) -> Arc<Overdraft> {
    let resident = Box::new(|| host::resident_bytes().unwrap_or(0));
    Arc::new(Overdraft::new(Gauge { usual_bytes: memory_bytes + BEYOND_BYTES, limit_bytes: host::memory_total_bytes(), resident }))
}

/// Call `turn` often.
#[derive(Default)]
pub(super) struct Resident {
    bytes_max: u64,
    /// The least that the process has had since memory was last given back.
    least: u64,
    looked: Mono,
    /// What the caches have given up, and when that last changed.
    owed_bytes: u64,
    shrunk: Mono,
    /// The overdrafts and the refusals that the log has named.
    logged: (u64, u64),
    quiet_until: Mono,
}

impl Resident {
    pub(super) fn new(memory_bytes: u64) -> Resident {
        Resident { bytes_max: memory_bytes + BEYOND_BYTES, ..Resident::default() }
    }

    pub(super) fn turn(&mut self, now: Mono, overdraft: &Overdraft, warn: &dyn Fn(&str)) {
        if now.since(self.looked) >= LOOK_EVERY {
            self.looked = now;
            let bytes = host::resident_bytes().unwrap_or(0);
            // Beyond the promise, each core gives back its own memory, too.
            let is_beyond = bytes > self.bytes_max + (BEYOND_LIMIT_BYTES - BEYOND_BYTES);
            host::set_memory_short(is_beyond);
            if self.is_due(bytes) | self.shrinks_caches(now, bytes) {
                host::give_memory_back();
            }
            overdraft.owed_bytes.store(self.owed_bytes, Relaxed);
            let (overdrafts, refusals) = overdraft.counts();
            let line = if refusals > self.logged.1 && (self.logged.1 == 0 || now >= self.quiet_until) {
                "a large command was refused, because the control group or the host has no memory left for it"
            } else if overdrafts > self.logged.0 && is_beyond && now >= self.quiet_until {
                "a large command has taken the node above its memory bound; --strict-memory refuses such commands"
            } else {
                return;
            };
            (self.logged, self.quiet_until) = ((overdrafts, refusals), now.plus(LOG_PAUSE));
            warn(line);
        }
    }

    /// Sets what the caches owe. Returns whether that has grown.
    fn shrinks_caches(&mut self, now: Mono, bytes: u64) -> bool {
        let (memory_bytes, before) = (self.bytes_max - BEYOND_BYTES, self.owed_bytes);
        if now.since(self.shrunk) >= SHRINK_EVERY {
            let (high, low) = (memory_bytes + SHRINK_BEYOND_BYTES, memory_bytes + SHRINK_BEYOND_BYTES - GROWTH_BYTES);
            let owed = if bytes > high { before + bytes - low } else { before.saturating_sub(low.saturating_sub(bytes).div_ceil(2)) };
            self.owed_bytes = owed.min(memory_bytes);
            self.shrunk = if self.owed_bytes == before { self.shrunk } else { now };
        }
        self.owed_bytes > before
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
    fn caches_give_up_what_the_process_has_near_its_bound_and_get_it_back() {
        let (mut resident, mut now) = (Resident::new(64 << 20), Mono(0));
        let owed = [112, 118, 113, 110, 100, 60, 500].map(|mib: u64| {
            now = now.plus(SHRINK_EVERY);
            resident.shrinks_caches(now, mib << 20);
            resident.owed_bytes >> 20
        });
        assert_eq!(owed, [0, 10, 15, 15, 11, 0, 64]);
    }

    #[test]
    fn memory_is_given_back_near_the_bound_and_again_only_after_growth() {
        let mut resident = Resident::new(112 << 20);
        let due = [140, 141, 141, 144, 145, 120, 139, 141].map(|mib| resident.is_due(mib << 20));
        assert_eq!(due, [false, true, false, false, true, false, false, true]);
    }
}
