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

pub mod ahead;
pub mod audit;
mod bits;
mod bloom;
mod collection;
mod compare;
pub mod current;
pub mod db;
pub mod describe;
pub mod docs;
mod draw;
pub mod dump;
pub mod ends;
pub mod expiry;
pub mod field_expiry;
mod field_times;
mod field_values;
mod framing;
mod gathered;
mod geo;
mod geohash;
pub mod glob;
mod groups;
mod hashes;
mod hyperloglog;
mod idempotent;
mod increx;
mod json;
pub mod key_groups;
pub mod keys;
pub mod lift;
pub mod lists;
mod long_strings;
pub mod members;
pub mod memcached;
pub mod migrate;
pub mod native;
pub mod nodes;
mod order;
mod packed;
mod pf;
mod pieces;
mod queue;
pub mod quota;
pub mod rank_indexes;
mod ranks;
pub mod rdb;
pub mod scan;
mod score_range;
mod scored;
pub mod server;
mod set_algebra;
mod sets;
mod sieve;
mod slices;
pub mod small;
mod sort;
pub mod sorted_sets;
pub mod stream;
mod stream_deletes;
pub mod streams;
pub mod stress;
pub mod strings;
pub mod table;
#[cfg(test)]
mod tests;
pub mod tree;
mod versions;
mod whole;
pub mod window;
pub mod words;
mod writes;

pub use collection::roots_of;

/// The version of Redis whose commands and replies this crate implements. Client libraries refuse versions that are too old.
pub const REDIS_VERSION: &str = "7.4.0";
