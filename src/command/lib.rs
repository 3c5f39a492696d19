//! What each command of the data types means, without I/O: a function of its arguments and of what it sees of its database.
//!
//! `table` has a row for each command. `db` is what a command sees and writes. `collection` and `tree` say how hashes, sets, sorted sets
//! and lists are stored, from a few bytes in their key's own cell to millions of members. The rest is a file for each group of commands.

pub mod ahead;
mod bits;
mod collection;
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
mod gathered;
mod geo;
mod geohash;
pub mod glob;
mod groups;
mod hashes;
mod hyperloglog;
pub mod key_groups;
pub mod keys;
pub mod lift;
pub mod lists;
pub mod members;
pub mod migrate;
pub mod nodes;
mod order;
mod packed;
mod pf;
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
mod slices;
pub mod small;
mod sort;
pub mod sorted_sets;
pub mod stream;
pub mod streams;
pub mod strings;
pub mod table;
#[cfg(test)]
mod tests;
pub mod tree;
mod whole;
pub mod words;
mod writes;

/// The version of Redis whose commands and answers these are. Libraries refuse to work with an older one than they know.
pub const REDIS_VERSION: &str = "7.4.0";
