//! The memory of a Lua state: its allocator, its limit, and when all garbage is collected.
//!
//! Lua 5.1 does not collect garbage when an allocation fails, and its own collector waits until memory has doubled. So a full collection
//! runs whenever half of the remaining room has been taken.

use super::Shared;
use mlua_sys as ffi;
use std::alloc::{Layout, alloc, dealloc, handle_alloc_error, realloc};
use std::cell::Cell;
use std::ffi::c_void;
use std::ptr::null_mut;

/// Blocks from this size on are tracked, because one instruction on such a string or table may take long.
pub(crate) const LARGE_BYTES: usize = 128 * 1024;
/// The least growth between two full collections.
const GROWTH_BYTES_MIN: usize = 256 * 1024;
const ALIGNMENT: usize = 16;

/// See the module.
pub(crate) struct Heap {
    pub limit: usize,
    pub used: Cell<usize>,
    /// Bytes in `Buffer`s. They have a limit of the same size.
    pub buffered: Cell<usize>,
    /// Bytes that were allocated and not yet paid for.
    pub unpaid: Cell<usize>,
    /// A full collection is due when more than this is used.
    collect_at: Cell<usize>,
    /// How many large blocks there are, by the binary logarithm of their size.
    large: [Cell<u32>; usize::BITS as usize],
    /// Has a bit for each of those counts that is not zero.
    large_sizes: Cell<usize>,
}

impl Heap {
    pub(crate) fn new(limit: usize) -> Heap {
        Heap {
            limit,
            used: Cell::new(0),
            buffered: Cell::new(0),
            unpaid: Cell::new(0),
            collect_at: Cell::new(limit / 4),
            large: [const { Cell::new(0) }; usize::BITS as usize],
            large_sizes: Cell::new(0),
        }
    }

    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        self.used.get().saturating_add(bytes) <= self.limit
    }

    /// The largest block has less than twice this size, which is at least `LARGE_BYTES`.
    pub(crate) fn largest_bytes(&self) -> usize {
        1 << (self.large_sizes.get() | LARGE_BYTES).ilog2()
    }

    pub(crate) fn is_collection_due(&self) -> bool {
        self.used.get() > self.collect_at.get()
    }

    /// Plans the next full collection, after one has ended.
    pub(crate) fn plan_collection(&self) {
        let live = self.used.get();
        let half_of_the_room = self.limit.saturating_sub(live) / 2;
        self.collect_at.set((live + live.min(half_of_the_room).max(GROWTH_BYTES_MIN)).max(self.limit / 4));
    }

    /// Much of what was alive at the last collection may be garbage now.
    pub(crate) fn expect_garbage(&self) {
        self.collect_at.set(self.limit / 4);
    }

    fn count_large(&self, bytes: usize, change: i32) {
        if bytes >= LARGE_BYTES {
            let size = bytes.ilog2();
            let count = &self.large[size as usize];
            count.set(count.get().wrapping_add_signed(change));
            self.large_sizes.set(self.large_sizes.get() & !(1 << size) | usize::from(count.get() > 0) << size);
        }
    }
}

/// Lua's allocator.
///
/// # Safety
/// `data` is the state's `Shared`. `block` is null, or this function has returned it for `old_bytes`.
pub(crate) unsafe extern "C" fn allocate(data: *mut c_void, block: *mut c_void, old_bytes: usize, new_bytes: usize) -> *mut c_void {
    // SAFETY: see above.
    let shared = unsafe { &*data.cast::<Shared>() };
    let heap = &shared.heap;
    if new_bytes > old_bytes {
        if shared.is_in_lua.get() && !heap.has_room(new_bytes - old_bytes) {
            heap.expect_garbage();
            return null_mut();
        }
        heap.unpaid.set(heap.unpaid.get() + (new_bytes - old_bytes));
    }
    heap.used.set(heap.used.get() - old_bytes + new_bytes);
    if old_bytes.max(new_bytes) >= LARGE_BYTES {
        heap.count_large(old_bytes, -1);
        heap.count_large(new_bytes, 1);
    }
    // The hook runs before the next instruction, collects garbage, and chooses a new interval.
    if new_bytes > old_bytes && (new_bytes >= LARGE_BYTES || heap.is_collection_due()) && !shared.thread.get().is_null() {
        // SAFETY: the thread is running, so it is alive. Lua allows this call at any moment.
        unsafe { ffi::lua_sethook(shared.thread.get(), Some(super::hook), ffi::LUA_MASKCOUNT, 1) };
    }
    // SAFETY: sizes were checked against the limit, here or by a native, so they make valid layouts. Empty blocks are never allocated.
    unsafe {
        let layout = |bytes| Layout::from_size_align_unchecked(bytes, ALIGNMENT);
        let new_block = match (block.is_null(), new_bytes) {
            (true, 0) => return null_mut(),
            (false, 0) => {
                dealloc(block.cast(), layout(old_bytes));
                return null_mut();
            }
            (true, _) => alloc(layout(new_bytes)),
            (false, _) => realloc(block.cast(), layout(old_bytes), new_bytes),
        };
        if new_block.is_null() {
            handle_alloc_error(layout(new_bytes));
        }
        new_block.cast()
    }
}
