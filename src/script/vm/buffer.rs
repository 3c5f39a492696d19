//! Bytes that a native puts together outside Lua. They count as work, and all buffers of a state share one limit.

use super::Error;
use super::meter::BYTES_PER_STEP;
use super::run::Run;

const CAPACITY_MIN: usize = 64;

/// See the module.
pub(crate) struct Buffer<'a> {
    run: &'a Run,
    bytes: Vec<u8>,
}

impl<'a> Buffer<'a> {
    pub(super) fn new(run: &'a Run) -> Buffer<'a> {
        Buffer { run, bytes: Vec::new() }
    }

    /// # Errors
    /// There is no memory for it, or the run was stopped.
    #[inline]
    pub(crate) fn extend(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.reserve(bytes.len())?;
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    /// Appends `times` copies of `bytes`.
    ///
    /// # Errors
    /// As `extend`.
    pub(crate) fn repeat(&mut self, bytes: &[u8], times: usize) -> Result<(), Error> {
        let (start, total) = (self.bytes.len(), bytes.len().saturating_mul(times));
        self.reserve(total)?;
        self.bytes.extend_from_slice(&bytes[..total.min(bytes.len())]);
        while self.bytes.len() - start < total {
            let done = self.bytes.len() - start;
            self.bytes.extend_from_within(start..start + done.min(total - done));
        }
        Ok(())
    }

    #[inline]
    fn reserve(&mut self, more: usize) -> Result<(), Error> {
        if more > self.bytes.capacity() - self.bytes.len() {
            self.grow(more)?;
        }
        self.run.spend(1 + more / BYTES_PER_STEP)
    }

    fn grow(&mut self, more: usize) -> Result<(), Error> {
        let heap = &self.run.shared.heap;
        let (needed, of_others) = (self.bytes.len().saturating_add(more), heap.buffered.get() - self.bytes.capacity());
        let room = heap.limit.saturating_sub(of_others);
        if needed > room {
            return Err(Error::Memory);
        }
        let capacity = needed.max(2 * self.bytes.capacity()).max(CAPACITY_MIN).min(room);
        self.bytes.reserve_exact(capacity - self.bytes.len());
        heap.buffered.set(of_others + self.bytes.capacity());
        Ok(())
    }
}

impl std::ops::Deref for Buffer<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Buffer<'_> {
    fn drop(&mut self) {
        self.run.shared.heap.buffered.update(|buffered| buffered - self.bytes.capacity());
    }
}
