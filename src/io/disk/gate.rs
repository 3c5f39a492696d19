//! A switch by which a node keeps the logs of all its cores from being written. Nothing is acknowledged meanwhile.

use crate::Io;
use ringkv_base::time::Mono;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

impl Io {
    /// The logs of this core wait from now on while `is_held` is set.
    pub fn hold_logs_by(&self, is_held: &Arc<AtomicBool>) {
        self.inner.are_logs_held.replace(Some(is_held.clone()));
    }

    /// For a core that stops. From then on, a log that is held fails instead of waiting.
    pub fn end_hold_at(&self, end: Mono) {
        self.inner.hold_ends.set(Some(end));
    }

    pub fn has_hold_ended(&self) -> bool {
        self.inner.hold_ends.get().is_some_and(|end| self.now() >= end)
    }

    #[inline]
    pub fn are_logs_held(&self) -> bool {
        self.inner.are_logs_held.borrow().as_ref().is_some_and(|is_held| is_held.load(Relaxed))
    }
}
