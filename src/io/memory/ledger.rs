//! Heap memory by simulated machine, so that a simulation can compare a node's account with what the node has really allocated.
//!
//! An allocation belongs to the machine whose core made it, whoever frees it. Simulated disks and sockets belong to no machine. Each
//! thread has its own ledger, like its own world.
//!
//! Only `allocator::BySize` reports here, and only allocations above 2 KiB. It passes those to the system, so its fast path has no work.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::marker::PhantomData;

#[derive(Default)]
struct Entries {
    /// The machine and the size of each allocation, by its address.
    allocations: BTreeMap<usize, (usize, usize)>,
    machines: BTreeMap<usize, HeapUse>,
}

thread_local! {
    // These two have no destructor, so the allocator can read them at any time.
    static IS_OPEN: Cell<bool> = const { Cell::new(false) };
    static OWNER: Cell<Option<usize>> = const { Cell::new(None) };
    static ENTRIES: RefCell<Entries> = RefCell::default();
}

/// What a machine has allocated since the ledger was opened, and not freed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeapUse {
    pub bytes: usize,
    pub peak_bytes: usize,
}

/// Counts this thread's allocations until it is dropped.
pub struct HeapLedger(PhantomData<*const ()>);

impl HeapLedger {
    /// # Panics
    /// If this thread has an open ledger.
    pub fn open() -> HeapLedger {
        assert!(!IS_OPEN.get(), "a thread has one ledger");
        ENTRIES.take();
        IS_OPEN.set(true);
        HeapLedger(PhantomData)
    }

    pub fn of(&self, machine: usize) -> HeapUse {
        ENTRIES.with_borrow(|entries| entries.machines.get(&machine).copied().unwrap_or_default())
    }
}

impl Drop for HeapLedger {
    fn drop(&mut self) {
        IS_OPEN.set(false);
        ENTRIES.take();
    }
}

/// What `work` allocates belongs to this machine, or to none.
#[cfg(debug_assertions)]
pub(crate) fn owned_by<T>(machine: Option<usize>, work: impl FnOnce() -> T) -> T {
    let before = OWNER.replace(machine);
    let result = work();
    OWNER.set(before);
    result
}

/// Records that `old` was freed, and that `new` has so many bytes. Either may be null.
#[inline]
pub(super) fn record(old: *mut u8, new: *mut u8, bytes: usize) {
    if cfg!(debug_assertions) && IS_OPEN.get() {
        update(old.addr(), new.addr(), bytes);
    }
}

#[cold]
fn update(old: usize, new: usize, bytes: usize) {
    // An allocator must not panic. The entries are borrowed while they allocate for themselves.
    let _ = ENTRIES.try_with(|entries| {
        let Ok(mut entries) = entries.try_borrow_mut() else { return };
        if let Some((machine, bytes)) = entries.allocations.remove(&old) {
            entries.machines.entry(machine).or_default().bytes -= bytes;
        }
        if let Some(machine) = OWNER.get().filter(|_| new != 0) {
            entries.allocations.insert(new, (machine, bytes));
            let used = entries.machines.entry(machine).or_default();
            used.bytes += bytes;
            used.peak_bytes = used.peak_bytes.max(used.bytes);
        }
    });
}
