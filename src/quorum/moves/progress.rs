//! What a core knows of the progress of moves. `stalls` watches it.

use ringkv_base::time::Mono;
use std::cell::{Cell, RefCell};

/// See the module.
#[derive(Default)]
pub struct Progress {
    /// When this core last copied data for a move.
    pub(crate) copied_at: Cell<Option<Mono>>,
    /// The epoch that core 0 watches, and the last progress that it knows of.
    pub(crate) epoch: Cell<u64>,
    pub(crate) progress_at: Cell<Mono>,
    pub(crate) is_asking: Cell<bool>,
    /// The most vnodes that were seen moving in this change.
    pub(crate) vnodes: Cell<usize>,
    /// When it may ask the other nodes again.
    pub(crate) ask_at: Cell<Mono>,
    /// Set during a stall.
    pub(crate) reasons: RefCell<Option<String>>,
}

impl Progress {
    pub(crate) fn note_copied(&self, now: Mono) {
        self.copied_at.set(Some(now));
    }

    /// The line for the operator, during a stall.
    pub fn describe(&self, now: Mono) -> Option<String> {
        let seconds = now.since(self.progress_at.get()).as_secs();
        self.reasons.borrow().as_ref().map(|reasons| format!("the move has made no progress for {seconds} s: {reasons}"))
    }

    pub(crate) fn note_progress(&self, at: Mono) {
        self.progress_at.update(|known| known.max(at));
        self.reasons.take();
    }
}
