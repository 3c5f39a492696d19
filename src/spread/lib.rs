//! The rules by which one database lies on several partitions. The crate has no I/O, clock or randomness.
//!
//! A command over several partitions locks its keys and commits in one log. The partition that gets the command is its *coordinator*;
//! the others are *hosts*.
//!
//! - `map` says which partition owns a key, also while keys move.
//! - [`locks`] is the lock table of one partition's part of a database.
//! - [`outbox`] brings committed writes from the coordinator to a host exactly once.
//! - [`mod@line`] recovers from broken connections and lost leaders.
//!
//! The tests in `checker/` run all four under random faults, and show how to drive them.

#[cfg(test)]
mod checker;
pub mod line;
pub mod locks;
pub mod outbox;
mod plant;

// Clients route by the same maps.
pub use ringkv_wire::key_map::{self as map, PartitionId};
