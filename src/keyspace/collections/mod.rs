//! The parts of large collections: their cache, their change rows and their cleanup.

pub(crate) mod changes;
pub(crate) mod edit;
pub(crate) mod ids;
pub(crate) mod kept;
#[cfg(test)]
mod kept_tests;
pub mod ranking;
pub(crate) mod read_ahead;
pub(crate) mod replay;
pub(crate) mod ring;
pub(crate) mod sweep;
