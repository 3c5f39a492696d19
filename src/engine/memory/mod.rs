//! What an engine holds in memory: memtables, caches, and their budget.

pub mod budget;
pub mod cache;
pub mod cell_cache;
pub(crate) mod chains;
pub mod memtable;
pub(crate) mod place_index;
