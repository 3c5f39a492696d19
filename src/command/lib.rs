//! What each command of the data types means, without I/O: a function of its arguments and of what it sees of its database.
//!
//! `table` has a row for each command. `db` is what a command sees and writes. `collection` and `tree` say how hashes, sets, sorted sets
//! and lists are stored, from a few bytes in their key's own cell to millions of members. The rest is a file for each group of commands.

pub mod ahead;
pub mod bits;
pub mod collection;
pub mod db;
pub mod describe;
pub mod docs;
pub mod draw;
pub mod dump;
pub mod ends;
pub mod expiry;
pub mod field_expiry;
pub mod field_times;
pub mod field_values;
mod gathered;
pub mod geo;
pub mod geohash;
pub mod glob;
pub mod groups;
pub mod hashes;
pub mod hyperloglog;
pub mod key_groups;
pub mod keys;
pub mod lift;
pub mod lists;
pub mod members;
pub mod migrate;
pub mod nodes;
pub mod order;
pub mod packed;
pub mod pf;
pub mod queue;
pub mod quota;
pub mod rank_indexes;
pub mod ranks;
pub mod rdb;
pub mod scan;
pub mod score_range;
pub mod scored;
pub mod server;
pub mod set_algebra;
pub mod sets;
pub mod slices;
pub mod small;
pub mod sort;
pub mod sorted_sets;
pub mod stream;
pub mod streams;
pub mod strings;
pub mod table;
#[cfg(test)]
mod tests;
pub mod tree;
pub mod whole;
pub mod words;
mod writes;

/// The version of Redis whose commands and answers these are. Libraries refuse to work with an older one than they know.
pub const REDIS_VERSION: &str = "7.4.0";
