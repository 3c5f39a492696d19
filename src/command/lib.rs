//! The Redis commands for strings, hashes, sets, sorted sets, lists and streams. Each command is a function of its arguments and of what it
//! reads from its database. The crate does no I/O.
//!
//! The main types are:
//!
//! - [`table::CommandSpec`]: the facts about one command, such as its arity, flags, keys and function.
//! - [`db::Keyspace`]: the storage of one database. The caller implements it.
//! - [`db::Writes`]: the buffered writes of a command or transaction.
//! - [`db::Db`]: a command's handle to both.
//!
//! A caller runs a command in these steps:
//!
//! 1. `table::find` looks up the command's name.
//! 2. `Writes::new` and `Db::new` prepare the run, and `Db::run` calls the command, which encodes its reply.
//! 3. If the result is `CommandError::Retry`, the caller discards the writes, loads the missing keys and starts again.
//! 4. Otherwise the caller stores the writes atomically, and sends the reply.
//!
//! The modules `collection` and `tree` define how collections are stored, from a few bytes in the key's own cell to millions of members.
//! Most other modules hold one group of commands each.
//!
//! This crate is internal to ringkv and has no stable API.

pub mod blocking;
mod bloom;
pub mod db;
pub mod effects;
pub mod hashes;
mod json;
pub mod keys;
pub mod lists;
pub mod memcached;
pub mod migrate;
pub mod native;
pub mod rdb;
pub mod server;
mod sets;
pub mod sorted_sets;
pub mod storage;
pub mod streams;
pub mod strings;
pub mod table;
#[cfg(test)]
mod tests;

pub use storage::collection::roots_of;

/// The version of Redis whose commands and replies this crate implements. Client libraries refuse versions that are too old.
pub const REDIS_VERSION: &str = "7.4.0";
