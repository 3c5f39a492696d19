//! A hint to the processor: this line of memory is needed soon.

/// Begins to load the cache line that holds the first element. Where the processor has no such instruction, nothing.
#[inline(always)]
pub fn prefetch<T>(slice: &[T]) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: a prefetch reads nothing that the program can see and faults at no address; the pointer is a reference's.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(slice.as_ptr().cast());
    }
    #[cfg(any(not(target_arch = "x86_64"), miri))]
    let _ = slice;
}

/// The same for the first KiB, which is about to be searched. Its lines then arrive together, and not one after the other.
#[inline]
pub fn prefetch_lines<T>(slice: &[T]) {
    let line = (64 / size_of::<T>()).max(1);
    for at in (0..16).map(|number| number * line).take_while(|at| *at < slice.len()) {
        prefetch(&slice[at..]);
    }
    // A slice that begins within a line may reach into one more.
    prefetch(&slice[slice.len().min(16 * line).saturating_sub(1)..]);
}
