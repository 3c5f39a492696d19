//! From when on something is due in a database: see `expiry`.

use ringkv_base::time::WallMs;
use ringkv_io::executor::signal::Signal;
use std::cell::Cell;

/// See the module.
pub(crate) struct Due {
    pub from_ms: Cell<WallMs>,
    pub sooner: Signal,
}

impl Default for Due {
    /// It is not known yet.
    fn default() -> Due {
        Due { from_ms: Cell::new(0), sooner: Signal::default() }
    }
}

impl Due {
    /// Something is due at this time: the background looks from there on.
    pub(crate) fn at(&self, at_ms: WallMs) {
        if at_ms < self.from_ms.get() {
            self.from_ms.set(at_ms);
            self.sooner.raise();
        }
    }
}
