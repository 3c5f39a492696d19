//! What this process has taken of its machine, and the wall clock to the microsecond. No call here waits for a disk, so a shard may ask now
//! and then.

use crate::host;
use std::sync::OnceLock;
use std::time::Duration;

#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// Time on CPUs: of programs, and of the kernel for them.
    pub user_us: u64,
    pub system_us: u64,
    /// The same of the calling thread.
    pub thread_user_us: u64,
    pub thread_system_us: u64,
    pub resident_bytes: u64,
}

pub fn usage() -> Usage {
    let ((user_us, system_us), (thread_user_us, thread_system_us)) = (times(libc::RUSAGE_SELF), times(libc::RUSAGE_THREAD));
    Usage { user_us, system_us, thread_user_us, thread_system_us, resident_bytes: host::resident_bytes().unwrap_or(0) }
}

/// The time that the calling thread has spent on a CPU.
pub(crate) fn thread_time() -> Duration {
    let (user_us, system_us) = times(libc::RUSAGE_THREAD);
    Duration::from_micros(user_us + system_us)
}

fn times(of: libc::c_int) -> (u64, u64) {
    // SAFETY: all zeros are a rusage, and the call writes no more than one.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(of, &raw mut usage);
        usage
    };
    let us = |time: libc::timeval| time.tv_sec as u64 * 1_000_000 + time.tv_usec as u64;
    (us(usage.ru_utime), us(usage.ru_stime))
}

/// Memory of the machine, or what its control groups allow.
pub fn machine_bytes() -> u64 {
    static BYTES: OnceLock<u64> = OnceLock::new();
    *BYTES.get_or_init(host::memory_total_bytes)
}

/// Microseconds since 1970.
pub fn wall_us() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).map_or(0, |time| time.as_micros() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_and_memory_are_measured() {
        let (before, from_us) = (usage(), wall_us());
        let mut sum = 0_u64;
        while usage().thread_user_us + usage().thread_system_us < before.thread_user_us + before.thread_system_us + 1_000 {
            sum = std::hint::black_box(sum + 1);
        }
        let after = usage();
        assert!(after.user_us + after.system_us >= before.user_us + before.system_us + 1_000);
        assert!(after.resident_bytes > 1 << 20 && machine_bytes() > after.resident_bytes);
        assert!(wall_us() > from_us && wall_us() / 1000 <= host::wall_ms());
    }
}
