//! The allocator, and the buffers of disk and socket operations.

pub mod allocator;
pub mod buffer;
pub mod large;
pub mod ledger;
pub mod pages;
pub(crate) mod pool;
