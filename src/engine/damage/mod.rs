//! Damage in tables: how it is found, what it costs, and how it ends.
//!
//! 1. Any reader that meets a bad checksum or sector fails, and marks the table. The `scrub` reads the tables that nobody else does.
//! 2. The merge loop writes a marked table anew without its bad blocks (`rewrite`). The same edit of the manifest records their ranges of
//!    keys as `lost`. From then on reads of those keys fail, unless the keys were written again.
//! 3. The engine's owner gets the range from other replicas (`restore`), or the operator accepts the loss.
//!
//! All of this runs only in an engine that has a [`Care`]. Damage stops any other engine at its next merge.

mod care;
mod lost;
mod notes;
mod restore;
mod rewrite;
mod scrub;
#[cfg(test)]
mod tests;

pub use care::{Care, Condition};
pub use lost::LostRange;
pub(crate) use lost::LostRanges;
pub(crate) use rewrite::rebuild;
pub(crate) use scrub::keep_scrubbing;

use std::cell::{Cell, RefCell};

/// What one engine keeps for this module.
pub(crate) struct Damage {
    seat: Option<care::Seat>,
    /// How often ranges were lost since the start.
    losses: Cell<u64>,
    /// Rewrites in a row that met more damage.
    failures: Cell<u32>,
    /// See `Engine::scrub_soon`.
    is_scrub_wanted: Cell<bool>,
    notes: RefCell<Option<notes::Notes>>,
}

impl Damage {
    pub(crate) fn new(care: Option<&std::sync::Arc<Care>>, folder: &std::path::Path) -> Damage {
        let (losses, failures, is_scrub_wanted, notes) = Default::default();
        Damage { seat: care.map(|care| care::Seat::new(care, folder)), losses, failures, is_scrub_wanted, notes }
    }
}
