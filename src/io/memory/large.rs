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
/// Many small requests come and go faster. If caches stayed small after them, a node would stay slow after an overload.
pub const IN_FLIGHT_HOLDS: Duration = Duration::from_secs(1);

/// The most bytes above the usual size, and until when they count.
type Excess = Cell<(usize, Mono)>;

#[derive(Default)]
pub(crate) struct Large {
    of_values: Excess,
    in_flight: Excess,
    grown: Signal,
}

impl Io {
    /// Says that this core is about to hold a value, a request or a message of this size.
    #[inline]
    pub fn expect_value(&self, bytes: usize) {
        if bytes > USUAL_BYTES {
            self.raise_excess(&self.inner.large.of_values, bytes - USUAL_BYTES, LARGE_HOLDS);
        }
    }

    /// Makes as much room for bytes in flight as for a value that exceeds the usual size by so much. Repeat it while they are there.
    pub fn expect_in_flight(&self, excess_bytes: usize) {
        self.raise_excess(&self.inner.large.in_flight, excess_bytes, IN_FLIGHT_HOLDS);
    }

    fn raise_excess(&self, excess: &Excess, bytes: usize, holds: Duration) {
        if bytes > self.large_excess_bytes() {
            self.inner.large.grown.raise();
        }
        if bytes >= self.bytes_of(excess) {
            excess.set((bytes, self.now().plus(holds)));
        }
    }

    fn bytes_of(&self, excess: &Excess) -> usize {
        let (bytes, until) = excess.get();
        if self.now() < until { bytes } else { 0 }
    }

    /// By how much the largest recent value exceeds the usual size.
    pub fn large_excess_bytes(&self) -> usize {
        self.bytes_of(&self.inner.large.of_values).max(self.bytes_of(&self.inner.large.in_flight))
    }

    /// Waits until that is above `bytes`.
    pub async fn large_excess_above(&self, bytes: usize) {
        self.inner.large.grown.until(|| self.large_excess_bytes() > bytes).await;
    }
}
