//! Users and what they may do, as in the ACL of Redis 7.4, for all ports. No I/O.
//!
//! A `user` has passwords and selectors. A `selector` allows commands (`commands`) on keys (`patterns`), channels and namespaces. The
//! `table` has all users, and merges with those of other nodes. `files` tells old aclfiles from new ones. The `log` keeps what
//! was refused.

pub mod commands;
pub mod files;
pub mod log;
mod patterns;
pub mod selector;
pub mod table;
#[cfg(test)]
mod tests;
pub mod user;

/// Names a user from its creation to its deletion. A new user of the same name has another.
pub type UserId = u64;
/// The user `default`.
pub const DEFAULT: UserId = 0;
/// The node itself, which may do everything.
pub const NODE: UserId = u64::MAX;
