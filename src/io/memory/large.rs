//! The largest value that has recently passed a core. Memory holds several copies of such a value, so caches make room for them.

use crate::Io;
use crate::executor::signal::Signal;
use ringkv_base::time::Mono;
use std::cell::Cell;
use std::time::Duration;

/// Values up to this size fit into a node's buffers.
const USUAL_BYTES: usize = 3 << 20;
/// A larger one counts for this long.
pub const LARGE_HOLDS: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(crate) struct Large {
    excess_bytes: Cell<usize>,
    until: Cell<Mono>,
    grown: Signal,
}

impl Io {
    /// Says that this core is about to hold a value, a request or a message of this size.
    #[inline]
    pub fn expect_value(&self, bytes: usize) {
        if bytes > USUAL_BYTES && bytes - USUAL_BYTES >= self.large_excess_bytes() {
            let large = &self.inner.large;
            if bytes - USUAL_BYTES > self.large_excess_bytes() {
                large.grown.raise();
            }
            large.excess_bytes.set(bytes - USUAL_BYTES);
            large.until.set(self.now().plus(LARGE_HOLDS));
        }
    }

    /// By how much the largest recent value exceeds the usual size.
    pub fn large_excess_bytes(&self) -> usize {
        if self.now() < self.inner.large.until.get() { self.inner.large.excess_bytes.get() } else { 0 }
    }

    /// Waits until that is above `bytes`.
    pub async fn large_excess_above(&self, bytes: usize) {
        self.inner.large.grown.until(|| self.large_excess_bytes() > bytes).await;
    }
}
