//! Keeps a node within its memory bound, whatever runs. A node has a private swap file for this.
//!
//! The account bounds the bytes of a crowd, but lets one command of any size finish. When a data core allocates a piece that RAM has no
//! room for, the allocator takes it from a shared mapping of the spill file instead. Its pages belong to the page cache. The kernel keeps
//! them while the host has free memory, and writes them to disk when it has none. No caller needs to know where its pieces are.
//!
//! Some threads help, and sleep while nothing spills. Each core's *pagers* unmap spilled pages, so that the kernel can reclaim them
//! cheaply. The *sweeper* gives freed space back to the disk.
//!
//! Nothing here allocates after `start`, since the allocator calls it.

mod file;
mod gauge;
mod space;

use crate::host;
use file::SpillFile;
use gauge::Gauge;
use ringkv_base::limits::{BLOCK_BYTES, POOL_BUFFER_BYTES_MAX};
use ringkv_base::time::Mono;
use space::{SLOT_BYTES_MAX, Space, UNIT_BYTES};
use std::alloc::Layout;
use std::cell::Cell;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicU64, AtomicUsize};
use std::sync::{Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::{self, Thread};
use std::time::Duration;

/// A thread asks for room once for so many bytes of smaller pieces.
const STEP_BYTES: usize = 256 * 1024;
/// A piece in RAM must leave room for so many times its size. So the largest pieces spill first, and small ones seldom do.
const HEADROOM_TIMES: usize = 3;
/// So many spilled bytes may stay mapped in any case.
const WINDOW_BYTES_MIN: usize = 6 << 20;
/// A core can map some MiB in this time.
const PAGE_EVERY: Duration = Duration::from_millis(1);
/// The scheduler holds a thread back for a whole tick after it has used its share. The other pager then takes over. Under random reads,
/// one pager let 76 MiB be mapped, and two 17 MiB.
const CORE_PAGERS: usize = 2;
/// The pagers sleep after so long without work.
const PAGE_FOR: Duration = Duration::from_secs(10);
const SWEEP_EVERY: Duration = Duration::from_millis(20);

static SPILL: OnceLock<Spill> = OnceLock::new();
/// The addresses of the mapping. They are set before the data cores begin.
static START: AtomicUsize = AtomicUsize::new(0);
static LENGTH: AtomicUsize = AtomicUsize::new(0);
static IS_SHORT: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// Bytes that this thread may take from RAM before it asks again. A thread that never spills has no end of them.
    static RAM_CREDIT: Cell<usize> = const { Cell::new(usize::MAX) };
    /// The same for the file.
    static FILE_CREDIT: Cell<usize> = const { Cell::new(0) };
}

#[derive(Clone, Copy, Debug)]
pub struct SpillLimits {
    /// Of anonymous memory and the program's code.
    pub ram_bytes: usize,
    /// Of all resident memory, with the mapped part of the file.
    pub resident_bytes: usize,
    /// The file leaves so much of its disk to the data.
    pub disk_free_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct SpillStats {
    /// Of the pieces that are in the file now.
    pub bytes: u64,
    /// All disk space that the file has ever taken.
    pub total_bytes: u64,
    /// Times that the file could not grow, so that pieces stayed in RAM.
    pub failures: u64,
}

struct Spill {
    limits: SpillLimits,
    file: SpillFile,
    gauge: Gauge,
    space: Mutex<Space>,
    /// Bytes that all threads together may take from RAM before one of them measures again.
    credit: AtomicIsize,
    bytes: AtomicUsize,
    total_bytes: AtomicU64,
    failures: AtomicU64,
    /// The file could not grow. It is tried again after the next `check`.
    is_full: AtomicBool,
    page_until: Mutex<Mono>,
    paging: Condvar,
    sweeper: Thread,
}

/// Opens the process's spill file in this folder. Call it once, before the threads that spill begin.
///
/// # Errors
/// The file system or the host does not allow it. All pieces then stay in RAM.
pub fn start(folder: &Path, limits: SpillLimits) -> io::Result<()> {
    // This is only address space. With much of it, a growing buffer seldom has to move.
    let file = SpillFile::create(folder, 16 * limits.ram_bytes + (32 << 30))?;
    let (gauge, space) = (Gauge::open()?, Mutex::new(Space::new(file.bytes() / UNIT_BYTES)));
    let sweeper = host::spawn_thread("spill-sweeper", || SPILL.wait().keep_sweeping())?.thread().clone();
    let (credit, bytes, total_bytes, failures, is_full, page_until, paging) = Default::default();
    let spill = Spill { limits, file, gauge, space, credit, bytes, total_bytes, failures, is_full, page_until, paging, sweeper };
    let file = &SPILL.get_or_init(|| spill).file;
    START.store(file.at(0).addr(), Relaxed);
    LENGTH.store(file.bytes(), Relaxed);
    Ok(())
}

/// This thread's pieces may spill from now on. It can then wait for the disk at any access to them.
///
/// Call it after pinning. The pagers inherit the thread's CPU, so they cannot be stuck on a busy CPU while this thread maps pages.
///
/// # Errors
/// A pager cannot start.
pub fn allow_on_this_thread() -> io::Result<()> {
    if let Some(spill) = SPILL.get() {
        for _ in 0..CORE_PAGERS {
            host::spawn_thread("spill-pager", || spill.keep_paging())?;
        }
        RAM_CREDIT.set(0);
    }
    Ok(())
}

/// Measures the process. Call it periodically, since memory also comes and goes without the allocator.
pub fn check() {
    if let Some(spill) = SPILL.get() {
        spill.is_full.store(false, Relaxed);
        spill.measure_room();
        if spill.space().has_freed() {
            spill.sweeper.unpark();
        }
    }
}

/// Whether RAM has no room even for small pieces.
#[inline]
pub fn is_short() -> bool {
    IS_SHORT.load(Relaxed)
}

/// None: the process has no spill file.
pub fn stats() -> Option<SpillStats> {
    let Spill { bytes, total_bytes, failures, .. } = SPILL.get()?;
    Some(SpillStats { bytes: bytes.load(Relaxed) as u64, total_bytes: total_bytes.load(Relaxed), failures: failures.load(Relaxed) })
}

#[inline(always)]
pub(super) fn contains(piece: *mut u8) -> bool {
    piece.addr().wrapping_sub(START.load(Relaxed)) < LENGTH.load(Relaxed)
}

/// Whether RAM has room for a piece of `bytes`, of which `new_bytes` are not there yet.
#[inline(always)]
pub(super) fn fits_ram(bytes: usize, new_bytes: usize) -> bool {
    spend(&RAM_CREDIT, new_bytes) || ask_for_ram(bytes, new_bytes)
}

#[inline(always)]
fn spend(credit: &'static thread::LocalKey<Cell<usize>>, bytes: usize) -> bool {
    credit.get().checked_sub(bytes).map(|left| credit.set(left)).is_some()
}

#[cold]
fn ask_for_ram(bytes: usize, new_bytes: usize) -> bool {
    let Some(spill) = SPILL.get() else { return true };
    if bytes >= STEP_BYTES {
        return spill.take_room(new_bytes, bytes.saturating_mul(HEADROOM_TIMES));
    }
    if is_short() && spend(&FILE_CREDIT, bytes) {
        return false;
    }
    let fits = spill.take_room(STEP_BYTES, 0);
    if fits { &RAM_CREDIT } else { &FILE_CREDIT }.set(STEP_BYTES - new_bytes);
    fits
}

/// Says that RAM has a new piece. Its pages count before they are touched.
#[inline]
pub(super) fn track(piece: *mut u8, bytes: usize) {
    if bytes >= gauge::TRACKED_BYTES_MIN && !piece.is_null() {
        SPILL.get().inspect(|spill| spill.gauge.track(piece.addr(), bytes));
    }
}

/// Call it before a piece in RAM is freed or resized.
#[inline]
pub(super) fn untrack(piece: *mut u8, bytes: usize) {
    if bytes >= gauge::TRACKED_BYTES_MIN {
        SPILL.get().inspect(|spill| spill.gauge.untrack(piece.addr(), bytes));
    }
}

/// Why a piece is allocated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Plain,
    Zeroed,
    /// It replaces a smaller one, and may grow again.
    Growing,
}

/// A piece of the file. None: it must be in RAM all the same.
#[cold]
pub(super) fn allocate(layout: Layout, purpose: Purpose) -> Option<*mut u8> {
    // The kernel pins the rings of io_uring for good, which a file does not allow. Pooled disk buffers live long, too.
    if layout.align() > BLOCK_BYTES || layout.align() == BLOCK_BYTES && layout.size() <= POOL_BUFFER_BYTES_MAX {
        return None;
    }
    let (spill, bytes) = (SPILL.get()?, layout.pad_to_align().size());
    let is_slot = bytes <= SLOT_BYTES_MAX;
    let offset = if is_slot { spill.take_slot(bytes)? } else { spill.take_run(bytes.div_ceil(UNIT_BYTES), purpose)? * UNIT_BYTES };
    let piece = spill.file.at(offset);
    // A run was a hole of the file, so it has zeros already.
    if is_slot && purpose == Purpose::Zeroed {
        // SAFETY: the slot has at least so many bytes, and nobody else has it.
        unsafe { piece.write_bytes(0, bytes) };
    }
    spill.bytes.fetch_add(bytes, Relaxed);
    Some(piece)
}

/// Frees a piece of the file.
///
/// # Safety
/// The piece has this layout, and nobody uses it any more.
#[cold]
pub(super) unsafe fn free(piece: *mut u8, layout: Layout) {
    let Some(spill) = SPILL.get() else { return };
    let (offset, bytes) = (piece.addr() - START.load(Relaxed), layout.pad_to_align().size());
    spill.bytes.fetch_sub(bytes, Relaxed);
    if bytes <= SLOT_BYTES_MAX {
        spill.space().free_slot(offset);
    } else {
        spill.free_run(offset / UNIT_BYTES..(offset + bytes).div_ceil(UNIT_BYTES));
    }
}

/// Resizes a piece of the file in place. False: it must move.
///
/// # Safety
/// The piece has the layout `old`. After success nobody uses it beyond `new`.
#[cold]
pub(super) unsafe fn resize(piece: *mut u8, old: Layout, new: Layout) -> bool {
    let (offset, old_bytes, new_bytes) = (piece.addr() - START.load(Relaxed), old.pad_to_align().size(), new.pad_to_align().size());
    // A buffer that shrinks this far may live long, so it gets a chance to return to RAM.
    let Some(spill) = SPILL.get().filter(|_| old_bytes.min(new_bytes) > SLOT_BYTES_MAX && new_bytes >= old_bytes / 4) else { return false };
    let [old_end, new_end] = [old_bytes, new_bytes].map(|bytes| (offset + bytes).div_ceil(UNIT_BYTES));
    if new_end < old_end {
        spill.free_run(new_end..old_end);
    } else if new_end > old_end {
        let is_free = spill.space().take_exactly(old_end..new_end);
        if !is_free || !spill.back(old_end..new_end) {
            return false;
        }
    }
    spill.bytes.fetch_add(new_bytes.wrapping_sub(old_bytes), Relaxed);
    true
}

fn bytes_of(units: &Range<usize>) -> Range<usize> {
    units.start * UNIT_BYTES..units.end * UNIT_BYTES
}

impl Spill {
    /// Nobody waits for the disk with this lock.
    fn space(&self) -> MutexGuard<'_, Space> {
        self.space.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take_room(&self, bytes: usize, headroom: usize) -> bool {
        let need = bytes.saturating_add(headroom);
        let fits = usize::try_from(self.credit.load(Relaxed)).is_ok_and(|credit| credit >= need) || self.measure_room() >= need;
        if fits {
            self.credit.fetch_sub(bytes as isize, Relaxed);
        }
        fits
    }

    /// The bytes that RAM has room for.
    fn measure_room(&self) -> usize {
        // The more has spilled, the more room its mapped pages get. That grows more slowly than the file, so spilling can end.
        let ram_bytes = self.limits.ram_bytes - (self.bytes.load(Relaxed) / 2).min(self.limits.ram_bytes / 8);
        // In this order, a page that is touched meanwhile counts twice and not never.
        let room = ram_bytes.saturating_sub(self.gauge.untouched_bytes() + self.unmap_if_due());
        self.credit.store((room / 2) as isize, Relaxed);
        if is_short() != (room < STEP_BYTES) {
            IS_SHORT.store(room < STEP_BYTES, Relaxed);
        }
        room
    }

    /// Unmaps the file's pages once they take a sixth of what the bound leaves. The rest is for those that are mapped until the next
    /// check. Returns the other resident bytes.
    fn unmap_if_due(&self) -> usize {
        let usage = self.gauge.read(self.bytes.load(Relaxed) == 0 && self.space().is_empty());
        let left = self.limits.resident_bytes.saturating_sub(usage.ram);
        if usage.spilled > (left / 6).max(WINDOW_BYTES_MIN) {
            self.file.unmap_pages();
            self.gauge.note_unmapped();
            self.wake_pagers();
        }
        usage.ram
    }

    fn wake_pagers(&self) {
        *self.page_until.lock().unwrap_or_else(PoisonError::into_inner) = host::mono().plus(PAGE_FOR);
        self.paging.notify_all();
    }

    fn take_slot(&self, bytes: usize) -> Option<usize> {
        let offset = self.space().take_slot(bytes);
        offset.or_else(|| self.take_run(1, Purpose::Plain).map(|unit| self.space().open_slab(unit, bytes)))
    }

    /// Returns the first unit.
    fn take_run(&self, units: usize, purpose: Purpose) -> Option<usize> {
        if self.is_full.load(Relaxed) {
            return None;
        }
        let first = self.space().take_run(units, purpose == Purpose::Growing);
        if first.is_none() {
            self.note_full();
        }
        first.filter(|first| self.back(*first..first + units))
    }

    /// Gives disk space to units that were just taken, or frees them.
    fn back(&self, units: Range<usize>) -> bool {
        let is_backed = self.file.reserve(bytes_of(&units), self.limits.disk_free_bytes);
        if is_backed {
            self.total_bytes.fetch_add(bytes_of(&units).len() as u64, Relaxed);
            self.wake_pagers();
        } else {
            self.note_full();
            self.free_run(units);
        }
        is_backed
    }

    fn note_full(&self) {
        self.is_full.store(true, Relaxed);
        self.failures.fetch_add(1, Relaxed);
    }

    fn free_run(&self, units: Range<usize>) {
        self.space().free_run(units);
        self.sweeper.unpark();
    }

    fn keep_paging(&self) {
        gauge::prefer_prompt_wakeups();
        let is_idle = |until: &mut Mono| host::mono() >= *until || self.space().is_empty();
        loop {
            drop(self.paging.wait_while(self.page_until.lock().unwrap_or_else(PoisonError::into_inner), is_idle));
            thread::sleep(PAGE_EVERY);
            self.unmap_if_due();
        }
    }

    fn keep_sweeping(&self) {
        loop {
            thread::park();
            let mut from = 0;
            let next = |from| self.space().take_freed(from);
            while let Some(units) = next(from) {
                from = units.end;
                // SAFETY: no piece lies in these units, and none is put there before `release`.
                if unsafe { self.file.punch(bytes_of(&units)) } {
                    self.space().release(units);
                } else {
                    self.space().free_run(units);
                }
            }
            thread::sleep(SWEEP_EVERY);
        }
    }
}
