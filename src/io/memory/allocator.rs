//! The program's allocator. A command makes and frees many small pieces, for which glibc takes 12 to 20 % of its CPU time. mimalloc gets
//! those. Larger ones stay with the system, which gives them back at once: mimalloc keeps freed memory for a while, beyond the budget.
//!
//! mimalloc goes through a whole page before it gives a freed piece out again, so each new piece misses the processor's nearest cache. A
//! thread with an executor therefore keeps the pieces that it has freed last, and takes these first.

use super::ledger;
use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ptr::null_mut;

/// Nodes of collections fit into this.
const SMALL_BYTES_MAX: usize = 2048;
/// Pieces that a thread may keep have a multiple of this size, and this alignment.
const STEP_BYTES: usize = 16;
const CLASSES: usize = SMALL_BYTES_MAX / STEP_BYTES;
/// Of each class: what a bundle of commands holds at once. All classes together then have about 1.4 MiB.
const SPARE_MAX: usize = 32;
/// The same for pieces above 1 KiB.
const LARGER_SPARE_MAX: usize = 4;

const _: () = assert!(CLASSES * STEP_BYTES <= SMALL_BYTES_MAX && STEP_BYTES >= size_of::<*mut u8>());

/// The free pieces of one class. Each begins with the address of the next.
struct Spare {
    first: Cell<*mut u8>,
    /// How many more it takes.
    room: Cell<usize>,
}

impl Spare {
    #[inline(always)]
    fn take(&self) -> Option<*mut u8> {
        let piece = Some(self.first.get()).filter(|piece| !piece.is_null())?;
        // SAFETY: `keep` has written an address there, and nobody else has the piece.
        self.first.set(unsafe { piece.cast::<*mut u8>().read() });
        self.room.set(self.room.get() + 1);
        Some(piece)
    }

    /// False: it has no room.
    ///
    /// # Safety
    /// The piece is of this class, and nobody uses it any more.
    #[inline(always)]
    unsafe fn keep(&self, piece: *mut u8) -> bool {
        let Some(room) = self.room.get().checked_sub(1) else { return false };
        // SAFETY: a piece of any class has the size and the alignment of an address.
        unsafe { piece.cast::<*mut u8>().write(self.first.replace(piece)) };
        self.room.set(room);
        true
    }
}

thread_local! {
    // Without a destructor, so it can be used at any time and allocates nothing.
    static SPARE: [Spare; CLASSES] = const { [const { Spare { first: Cell::new(null_mut()), room: Cell::new(0) } }; CLASSES] };
    static KEEPS_SPARE: Cell<bool> = const { Cell::new(false) };
    static GROWTH: Cell<Growth> = const { Cell::new(Growth { net_bytes: 0, largest_bytes: 0 }) };
}

/// Measures the large pieces that some work allocates on this thread.
#[derive(Clone, Copy, Debug, Default)]
pub struct Growth {
    net_bytes: usize,
    largest_bytes: usize,
}

impl Growth {
    /// Adds what `work` allocates and frees.
    pub fn during<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let outer = GROWTH.replace(*self);
        let result = work();
        *self = GROWTH.replace(outer);
        result
    }

    /// About what the work holds. It may also have freed the pieces of others, so its largest piece counts in any case.
    pub fn bytes(self) -> usize {
        self.net_bytes.max(self.largest_bytes)
    }

    fn record(freed: usize, taken: usize) {
        let Growth { net_bytes, largest_bytes } = GROWTH.get();
        GROWTH.set(Growth { net_bytes: net_bytes.saturating_sub(freed).saturating_add(taken), largest_bytes: largest_bytes.max(taken) });
    }
}

/// This thread keeps freed pieces from now on. For threads that live long: what they hold at their end is not given back.
pub(crate) fn keep_spare_pieces() {
    if !KEEPS_SPARE.replace(true) {
        let room = |class| if class * STEP_BYTES < 1024 { SPARE_MAX } else { LARGER_SPARE_MAX };
        SPARE.with(|classes| classes.iter().enumerate().for_each(|(class, spare)| spare.room.set(room(class))));
    }
}

/// The system's allocator. It also reports to `Growth`, and to the simulator's `ledger`.
struct Large;

// SAFETY: `System` makes and frees all pieces. The ledger touches no piece and does not unwind.
unsafe impl GlobalAlloc for Large {
    // SAFETY: the caller keeps the contract of `GlobalAlloc`.
    #[inline(never)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: `System` has the same contract.
        let piece = unsafe { System.alloc(layout) };
        ledger::record(null_mut(), piece, layout.size());
        Growth::record(0, layout.size());
        piece
    }

    // SAFETY: the caller keeps the contract of `GlobalAlloc`.
    #[inline(never)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`.
        let piece = unsafe { System.alloc_zeroed(layout) };
        ledger::record(null_mut(), piece, layout.size());
        Growth::record(0, layout.size());
        piece
    }

    // SAFETY: the caller keeps the contract of `GlobalAlloc`.
    #[inline(never)]
    unsafe fn dealloc(&self, piece: *mut u8, layout: Layout) {
        ledger::record(piece, null_mut(), 0);
        Growth::record(layout.size(), 0);
        // SAFETY: as in `alloc`.
        unsafe { System.dealloc(piece, layout) }
    }

    // SAFETY: the caller keeps the contract of `GlobalAlloc`.
    #[inline(never)]
    unsafe fn realloc(&self, piece: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: as in `alloc`.
        let new = unsafe { System.realloc(piece, layout, bytes) };
        if !new.is_null() {
            ledger::record(piece, new, bytes);
            Growth::record(layout.size(), bytes);
        }
        new
    }
}

/// Chooses an allocator by the size of a piece.
pub struct BySize;

fn is_small(bytes: usize) -> bool {
    bytes <= SMALL_BYTES_MAX
}

/// The class of a piece that threads may keep, and the layout that all pieces of that class have.
#[inline]
fn class_of(layout: Layout) -> Option<(usize, Layout)> {
    let class = layout.size().wrapping_sub(1) / STEP_BYTES;
    if class >= CLASSES || layout.align() > STEP_BYTES {
        return None;
    }
    Some((class, Layout::from_size_align((class + 1) * STEP_BYTES, STEP_BYTES).ok()?))
}

// SAFETY: a piece is freed and resized with the layout that it was made with, so it goes back to the allocator that made it. All pieces of
// a class have one layout, which covers each layout of that class.
unsafe impl GlobalAlloc for BySize {
    // SAFETY: the caller keeps the contract of `GlobalAlloc`.
    #[inline(always)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let Some((class, whole)) = class_of(layout) else {
            // SAFETY: both ask of the layout what our caller promises.
            return unsafe { if is_small(layout.size()) { MiMalloc.alloc(layout) } else { Large.alloc(layout) } };
        };
        // SAFETY: no class is of size 0.
        SPARE.with(|classes| classes[class].take()).unwrap_or_else(|| unsafe { MiMalloc.alloc(whole) })
    }

    // SAFETY: the caller keeps the contract of `GlobalAlloc`.
    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let layout = class_of(layout).map_or(layout, |(_, whole)| whole);
        // SAFETY: as in `alloc`.
        unsafe { if is_small(layout.size()) { MiMalloc.alloc_zeroed(layout) } else { Large.alloc_zeroed(layout) } }
    }

    // SAFETY: the caller keeps the contract of `GlobalAlloc`.
    #[inline]
    unsafe fn dealloc(&self, piece: *mut u8, layout: Layout) {
        let Some((class, whole)) = class_of(layout) else {
            // SAFETY: the size chooses the allocator that made the piece.
            return unsafe { if is_small(layout.size()) { MiMalloc.dealloc(piece, layout) } else { Large.dealloc(piece, layout) } };
        };
        // SAFETY: the caller has given the piece up. mimalloc has made it with this layout, and takes it back from any thread.
        unsafe {
            if !SPARE.with(|classes| classes[class].keep(piece)) {
                MiMalloc.dealloc(piece, whole);
            }
        }
    }

    // SAFETY: the caller keeps the contract of `GlobalAlloc`.
    #[inline]
    unsafe fn realloc(&self, piece: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the caller promises that `bytes` with this alignment is a layout. A small piece that leaves its class is copied into
        // a new one, which cannot overlap it, up to the smaller size.
        unsafe {
            if !is_small(layout.size()) && !is_small(bytes) {
                return Large.realloc(piece, layout, bytes);
            }
            let wanted = Layout::from_size_align_unchecked(bytes, layout.align());
            if class_of(layout).is_some_and(|class| class_of(wanted) == Some(class)) {
                return piece;
            }
            let new = self.alloc(wanted);
            if !new.is_null() {
                new.copy_from_nonoverlapping(piece, layout.size().min(bytes));
                self.dealloc(piece, layout);
            }
            new
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_counts_only_the_pieces_of_its_own_work() {
        let mut growth = Growth::default();
        growth.during(|| Growth::record(0, 5_000));
        Growth::record(0, 1 << 30);
        growth.during(|| (Growth::record(5_000, 9_000), Growth::record(0, 3_000)));
        assert_eq!(growth.bytes(), 12_000);
        growth.during(|| Growth::record(1 << 20, 0));
        assert_eq!(growth.bytes(), 9_000);
    }

    #[test]
    fn piece_keeps_its_bytes_and_alignment_when_it_changes_its_allocator() {
        let layout = |bytes| Layout::from_size_align(bytes, 64).unwrap();
        // SAFETY: each call gets the piece and the layout of the call before it, and no size is below the 16 bytes that are used.
        unsafe {
            let (mut piece, mut had) = (BySize.alloc_zeroed(layout(16)), 16);
            assert_eq!(piece.cast::<[u8; 16]>().replace([7; 16]), [0; 16]);
            for bytes in [SMALL_BYTES_MAX, SMALL_BYTES_MAX + 1, 1 << 20, SMALL_BYTES_MAX, 16] {
                (piece, had) = (BySize.realloc(piece, layout(had), bytes), bytes);
                assert_eq!((piece.addr() % 64, piece.cast::<[u8; 16]>().read()), (0, [7; 16]));
            }
            BySize.dealloc(piece, layout(had));
        }
    }

    #[test]
    fn a_thread_takes_the_piece_that_it_freed_last_and_keeps_a_bounded_number() {
        keep_spare_pieces();
        let layout = |bytes| Layout::from_size_align(bytes, 8).unwrap();
        // SAFETY: each piece is used within its size, and freed once with its layout.
        unsafe {
            let pieces: Vec<*mut u8> = (0..2 * SPARE_MAX).map(|_| BySize.alloc(layout(33))).collect();
            pieces.iter().for_each(|piece| piece.write_bytes(7, 33));
            pieces.iter().for_each(|piece| BySize.dealloc(*piece, layout(33)));
            let again: Vec<*mut u8> = (0..SPARE_MAX).map(|_| BySize.alloc(layout(48))).collect();
            assert!(again.iter().eq(pieces[..SPARE_MAX].iter().rev()));
            assert!(SPARE.with(|classes| classes.iter().all(|spare| spare.first.get().is_null()) && classes[2].room.get() == SPARE_MAX));
            again.iter().for_each(|piece| BySize.dealloc(*piece, layout(48)));

            let zeroed = BySize.alloc_zeroed(layout(33));
            assert_eq!(zeroed.cast::<[u8; 33]>().replace([9; 33]), [0; 33]);
            assert_eq!(BySize.realloc(zeroed, layout(33), 48), zeroed, "it stays in its class");
            let moved = BySize.realloc(zeroed, layout(48), 49);
            assert_eq!((moved == zeroed, moved.cast::<[u8; 33]>().read()), (false, [9; 33]));
            BySize.dealloc(moved, layout(49));
        }
    }
}
