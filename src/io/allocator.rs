//! The program's allocator. A command makes and frees many small pieces, for which glibc takes 12 to 20 % of its CPU time. mimalloc gets
//! those. Larger ones stay with the system, which gives them back at once: mimalloc keeps freed memory for a while, beyond the budget.

use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout, System};

/// Nodes of collections fit into this.
const SMALL_BYTES_MAX: usize = 2048;

/// Chooses an allocator by the size of a piece.
pub struct BySize;

fn is_small(bytes: usize) -> bool {
    bytes <= SMALL_BYTES_MAX
}

// SAFETY: a piece is freed and resized with the layout that it was made with, so it goes back to the allocator that made it.
unsafe impl GlobalAlloc for BySize {
    // SAFETY: the caller keeps the contract of `GlobalAlloc`.
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: both ask of the layout what our caller promises.
        unsafe { if is_small(layout.size()) { MiMalloc.alloc(layout) } else { System.alloc(layout) } }
    }

    // SAFETY: the caller keeps the contract of `GlobalAlloc`.
    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`.
        unsafe { if is_small(layout.size()) { MiMalloc.alloc_zeroed(layout) } else { System.alloc_zeroed(layout) } }
    }

    // SAFETY: the caller keeps the contract of `GlobalAlloc`.
    #[inline]
    unsafe fn dealloc(&self, piece: *mut u8, layout: Layout) {
        // SAFETY: the size chooses the allocator that made the piece.
        unsafe { if is_small(layout.size()) { MiMalloc.dealloc(piece, layout) } else { System.dealloc(piece, layout) } }
    }

    // SAFETY: the caller keeps the contract of `GlobalAlloc`.
    #[inline]
    unsafe fn realloc(&self, piece: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the caller promises that `bytes` with this alignment is a layout. A small piece is copied into a
        // new one, which cannot overlap it, up to the smaller size.
        unsafe {
            if !is_small(layout.size()) && !is_small(bytes) {
                return System.realloc(piece, layout, bytes);
            }
            let new = self.alloc(Layout::from_size_align_unchecked(bytes, layout.align()));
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
}
