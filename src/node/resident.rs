//! Keeps resident memory within what `tuning.md` promises: `--memory` plus 64 MiB.
//!
//! Caches, parts of collections and orders of sorted sets take turns with the same budget, but their pieces have different sizes. The
//! allocators keep what one of them has freed. Near the bound, the main thread has them give it back.
//!
//! What still does not fit goes to the spill file (`ringkv_io::spill`).

use ringkv_base::time::Mono;
use ringkv_config::Config;
use ringkv_io::host;
use ringkv_io::spill::{self, SpillLimits, SpillStats};
use ringkv_runtime::mailbox;
use ringkv_runtime::stats::BEYOND_LIMIT_BYTES;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Memory is given back when the process has this much more than `--memory`. That holds up the cores for a moment, so not sooner.
const BEYOND_BYTES: u64 = 28 << 20;
/// If that was not enough, it is tried again when the process has grown by this much.
const GROWTH_BYTES: u64 = 4 << 20;
/// While small pieces spill, the process does not grow. So it is also tried again after this time.
const RETRY_EVERY: Duration = Duration::from_secs(1);
/// All pieces spill when the process has this much more than `--memory`. The rest of the bound is for mapped pages of the spill file.
const SPILL_BEYOND_BYTES: u64 = 32 << 20;
/// A smaller core or node spills as if it had this much. Its fixed buffers would make ordinary work spill.
const CORE_BYTES_MIN: u64 = 64 << 20;
const NODE_BYTES_MIN: u64 = 128 << 20;
const LOG_PAUSE: Duration = Duration::from_secs(60);
/// So much of the queues between cores lies in the 64 MiB.
const QUEUE_BYTES_FREE: usize = 8 << 20;

/// What the caches leave of `--memory` to the queues between so many cores.
pub(super) fn queue_bytes(cores: usize) -> usize {
    (cores * mailbox::bytes_max(cores)).saturating_sub(QUEUE_BYTES_FREE)
}

/// Call `turn` often.
#[derive(Default)]
pub(super) struct Resident {
    bytes_max: u64,
    /// The least that the process has had since memory was last given back.
    least: u64,
    looked: Mono,
    given_back: Mono,
    /// Why there is no spill file, and the resident bytes above which that is logged.
    no_spill: Option<(std::io::Error, u64)>,
    logged: SpillStats,
    quiet_until: Mono,
}

impl Resident {
    fn new(memory_bytes: u64) -> Resident {
        Resident { bytes_max: memory_bytes + BEYOND_BYTES, ..Resident::default() }
    }

    /// Opens the spill file. Call it before the cores begin.
    pub(super) fn start(config: &Config) -> Resident {
        let bytes = config.memory_bytes.max(CORE_BYTES_MIN * config.cores.len() as u64).max(NODE_BYTES_MIN);
        let (ram_bytes, bound) = ((bytes + SPILL_BEYOND_BYTES) as usize, bytes + BEYOND_LIMIT_BYTES);
        // A command writes up to a core's memory, to the log and to tables.
        let limits = SpillLimits { ram_bytes, resident_bytes: bound as usize, disk_free_bytes: 2 * bytes };
        Resident { no_spill: spill::start(&config.data, limits).err().map(|why| (why, bound)), ..Resident::new(config.memory_bytes) }
    }

    pub(super) fn turn(&mut self, now: Mono, warn: &dyn Fn(&str)) {
        if now.since(self.looked) >= LOOK_EVERY {
            self.looked = now;
            spill::check();
            let bytes = host::resident_bytes().unwrap_or(0);
            // Beyond the promise, each core gives back its own memory, too.
            host::set_memory_short(spill::is_short() || bytes > self.bytes_max + (BEYOND_LIMIT_BYTES - BEYOND_BYTES));
            if self.is_due(bytes) || spill::is_short() && now.since(self.given_back) >= RETRY_EVERY {
                self.given_back = now;
                host::give_memory_back();
            }
            let stats = spill::stats().unwrap_or_default();
            let is_first_failure = stats.failures > 0 && self.logged.failures == 0;
            if (now >= self.quiet_until || is_first_failure)
                && let Some(line) = self.news(bytes, stats)
            {
                self.quiet_until = now.plus(LOG_PAUSE);
                warn(&line);
            }
        }
    }

    fn news(&mut self, bytes: u64, stats: SpillStats) -> Option<String> {
        let before = std::mem::replace(&mut self.logged, stats);
        if let Some((why, _)) = self.no_spill.take_if(|(_, bound)| bytes > *bound) {
            Some(format!("memory is above its bound, and cannot spill to the data folder: {why}; --strict-memory refuses large commands"))
        } else if stats.failures > before.failures {
            Some("memory may exceed its bound: the disk has no room for the spill file".to_owned())
        } else {
            (stats.total_bytes > before.total_bytes).then(|| "work that does not fit into --memory has spilled to disk".to_owned())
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
        let mut resident = Resident::new(112 << 20);
        let due = [140, 141, 141, 144, 145, 120, 139, 141].map(|mib| resident.is_due(mib << 20));
        assert_eq!(due, [false, true, false, false, true, false, false, true]);
    }
}
