//! The messages between partitions, and their bytes.

pub mod coded;
pub mod forwarded;
pub mod outgoing;
