//! Measures the process's memory in a few microseconds, without an allocation.

use crate::driver::sys::page_bytes;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::ptr::without_provenance_mut;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Smaller pieces count only once they are touched.
pub(super) const TRACKED_BYTES_MIN: usize = 4 << 20;
const TRACKED_MAX: usize = 64;
const PROBE_STEP_BYTES: usize = 1 << 20;
/// The estimate of the code rises slowly, since cores map spilled pages again while it is measured.
const CODE_STEP_BYTES: usize = 64 * 1024;

/// Resident bytes.
pub(super) struct Usage {
    /// All but those of the spill file.
    pub ram: usize,
    pub spilled: usize,
}

pub(super) struct Gauge {
    statm: File,
    /// Resident bytes of all files but the spill file.
    code_bytes: AtomicUsize,
    /// The untouched ends of large pieces, such as the spare capacity of a vector. They become resident without an allocation.
    untouched: Mutex<[Range<usize>; TRACKED_MAX]>,
}

impl Gauge {
    pub(super) fn open() -> io::Result<Gauge> {
        Ok(Gauge { statm: File::open("/proc/self/statm")?, code_bytes: 0.into(), untouched: Mutex::new([const { 0..0 }; TRACKED_MAX]) })
    }

    /// All resident bytes, and those of files: the second and third number of proc_pid_statm(5).
    fn resident(&self) -> [usize; 2] {
        let mut text = [0; 160];
        let len = self.statm.read_at(&mut text, 0).unwrap_or(0);
        let mut words = str::from_utf8(&text[..len]).unwrap_or_default().split(' ').skip(1);
        [(); 2].map(|()| words.next().and_then(|pages| pages.parse().ok()).unwrap_or(0) * page_bytes())
    }

    pub(super) fn read(&self, is_file_empty: bool) -> Usage {
        let [all, of_files] = self.resident();
        if is_file_empty {
            self.code_bytes.store(of_files, Relaxed);
        }
        let spilled = of_files.saturating_sub(self.code_bytes.load(Relaxed));
        Usage { ram: all.saturating_sub(spilled), spilled }
    }

    /// Call it when the spill file has just been unmapped.
    pub(super) fn note_unmapped(&self) {
        self.code_bytes.store(self.resident()[1].min(self.code_bytes.load(Relaxed) + CODE_STEP_BYTES), Relaxed);
    }

    fn untouched(&self) -> MutexGuard<'_, [Range<usize>; TRACKED_MAX]> {
        self.untouched.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Of too many pieces, the smallest is forgotten.
    pub(super) fn track(&self, address: usize, bytes: usize) {
        if let Some(smallest) = self.untouched().iter_mut().min_by_key(|range| range.len()) {
            *smallest = address..address + bytes;
        }
    }

    pub(super) fn untrack(&self, address: usize, bytes: usize) {
        if let Some(range) = self.untouched().iter_mut().find(|range| range.end == address + bytes) {
            *range = 0..0;
        }
    }

    /// It assumes that pieces fill from their start.
    pub(super) fn untouched_bytes(&self) -> usize {
        let mut ranges = self.untouched();
        for range in ranges.iter_mut() {
            while range.start < range.end && is_resident(range.start) {
                range.start += PROBE_STEP_BYTES;
            }
        }
        ranges.iter().map(Range::len).sum()
    }
}

fn is_resident(address: usize) -> bool {
    let mut state = 0;
    // SAFETY: the call writes one byte for one page, and does not touch that page.
    unsafe { libc::mincore(without_provenance_mut(address - address % page_bytes()), 1, &raw mut state) == 0 && state & 1 == 1 }
}

/// Asks for the shortest time slice. From Linux 6.12 on, this thread then preempts a busy core when it wakes. Older kernels ignore it.
pub(super) fn prefer_prompt_wakeups() {
    const SLICE_NS: u64 = 100_000;
    // SAFETY: all zeros are a sched_attr. The first call is given its size, and fills in the size for the second.
    unsafe {
        let mut attributes: libc::sched_attr = std::mem::zeroed();
        if libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, size_of::<libc::sched_attr>(), 0) == 0 {
            attributes.sched_runtime = SLICE_NS;
            libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::Pages;

    #[test]
    fn a_piece_counts_until_it_is_touched_or_freed() {
        let (gauge, mut pages) = (Gauge::open().unwrap(), Pages::new(16 << 20));
        gauge.track(pages.as_ptr().addr(), pages.len());
        assert_eq!(gauge.untouched_bytes(), 16 << 20);
        pages[..6 << 20].fill(1);
        assert_eq!(gauge.untouched_bytes(), 10 << 20);
        gauge.untrack(pages.as_ptr().addr(), pages.len());
        assert_eq!(gauge.untouched_bytes(), 0);
        assert!(gauge.read(true).ram >= 4 << 20);
    }
}
