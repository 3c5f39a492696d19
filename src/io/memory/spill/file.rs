//! The spill file and its mapping. The file has no name, so its space comes back when the process ends in any way.

use crate::driver::sys::checked;
use crate::host;
use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::ptr::{null_mut, with_exposed_provenance_mut};

/// These overwrite in place. On a file system that copies on write, a full disk would end the process with SIGBUS in spite of the
/// reserved space. The pages of tmpfs are RAM.
const FILE_SYSTEMS: [libc::c_long; 3] = [libc::EXT4_SUPER_MAGIC, libc::XFS_SUPER_MAGIC, libc::OVERLAYFS_SUPER_MAGIC];
/// The kernel reads ahead at least so much for one call.
const PREFILL_STEP_BYTES: usize = 128 * 1024;
/// This holds up a core for about 100 ms.
const PREFILL_BYTES_MAX: usize = 256 << 20;

/// It stays mapped until the process ends.
pub(super) struct SpillFile {
    file: File,
    address: usize,
    bytes: usize,
}

fn about_disk(file: &File) -> io::Result<libc::statfs> {
    // SAFETY: an open descriptor and a writable statfs, which all zeros are.
    unsafe {
        let mut about: libc::statfs = std::mem::zeroed();
        checked(libc::fstatfs(file.as_raw_fd(), &raw mut about)).map(|_| about)
    }
}

impl SpillFile {
    /// It has fewer bytes if the process's limits ask for that. It takes no disk space yet.
    pub(super) fn create(folder: &Path, bytes: usize) -> io::Result<SpillFile> {
        if !FILE_SYSTEMS.contains(&about_disk(&File::open(folder)?)?.f_type) {
            return Err(io::Error::new(io::ErrorKind::Unsupported, "the file system is neither ext4 nor xfs"));
        }
        let file = OpenOptions::new().read(true).write(true).mode(0o600).custom_flags(libc::O_TMPFILE | libc::O_EXCL).open(folder)?;
        let allowed = host::limits(libc::RLIMIT_FSIZE)?.rlim_cur.min(host::limits(libc::RLIMIT_AS)?.rlim_cur / 8);
        let bytes = bytes.min(allowed as usize);
        // SAFETY: a new mapping at an address of the kernel's choice touches nobody's memory.
        let start = unsafe { libc::mmap(null_mut(), bytes, libc::PROT_READ | libc::PROT_WRITE, libc::MAP_SHARED, file.as_raw_fd(), 0) };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        let file = SpillFile { file, address: start.expose_provenance(), bytes };
        file.advise(0..bytes, libc::MADV_DONTDUMP);
        Ok(file)
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn at(&self, offset: usize) -> *mut u8 {
        with_exposed_provenance_mut(self.address + offset)
    }

    /// Takes disk space for a hole, so that writes to it cannot fail. False: less than `free_bytes` would be left, or the disk has failed.
    pub(super) fn reserve(&self, range: Range<usize>, free_bytes: u64) -> bool {
        let has_room = about_disk(&self.file).is_ok_and(|disk| disk.f_bavail * disk.f_bsize as u64 >= free_bytes + range.len() as u64);
        // SAFETY: the call takes numbers, and changes no byte of the file.
        if !has_room || unsafe { libc::fallocate(self.file.as_raw_fd(), 0, range.start as i64, range.len() as i64) } != 0 {
            return false;
        }
        // This fills the page cache with small zeroed pages. Page faults would make folios of up to 2 MiB. One access maps a whole
        // folio, so the pager could not keep up.
        for start in range.take(PREFILL_BYTES_MAX).step_by(PREFILL_STEP_BYTES) {
            self.advise(start..start + PREFILL_STEP_BYTES, libc::MADV_WILLNEED);
        }
        true
    }

    /// Gives up the pages and the disk space of a range. It then reads as zeros.
    ///
    /// # Safety
    /// Nobody uses the range.
    pub(super) unsafe fn punch(&self, range: Range<usize>) -> bool {
        let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
        // SAFETY: the call takes numbers, and changes only that range.
        unsafe { libc::fallocate(self.file.as_raw_fd(), mode, range.start as i64, range.len() as i64) == 0 }
    }

    /// Leaves all pages to the page cache. The next access maps a page again, with its content.
    pub(super) fn unmap_pages(&self) {
        self.advise(0..self.bytes, libc::MADV_DONTNEED);
    }

    fn advise(&self, range: Range<usize>, advice: i32) {
        // SAFETY: the range lies in the mapping. It is a shared one, so none of this file's advice changes its content.
        let _ = unsafe { libc::madvise(self.at(range.start).cast(), range.len(), advice) };
    }
}
