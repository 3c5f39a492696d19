//! Bloom filters.

use super::db::{CommandError, Db, damaged};
use super::ends::Roots;

/// The roots of the filter's trees.
pub(crate) fn roots(_head: &[u8]) -> Result<Roots, CommandError> {
    Err(damaged())
}

/// Copies a filter with all its nodes, and returns the head of the copy.
pub(crate) fn copied(_db: &mut Db<'_>, _head: &[u8]) -> Result<Vec<u8>, CommandError> {
    Err(damaged())
}

/// About the bytes of the filter's nodes, for MEMORY USAGE.
pub(crate) fn node_bytes(_db: &mut Db<'_>, _head: &[u8]) -> Result<u64, CommandError> {
    Err(damaged())
}
