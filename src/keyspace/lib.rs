//! The data of the Redis databases, without their clients.
//!
//! A `DatabasePart` owns the data of one database. Commands run in it and read through a `View`. Their writes are committed as one log
//! record, and a `Receipt` says when their replies may be sent. The client side learns of each commit through `Observer`. It calls this
//! crate directly; this crate reaches it only through that trait.
//!
//! | module | contents |
//! | --- | --- |
//! | `databases`, `volumes`, `places` | which databases this core owns; where keys are stored |
//! | `database`, `shared` | the state of one database; the state that the databases of a core share |
//! | `execution` | running a command: its locks, its reads and its commit; long commands and scripts |
//! | `crossing`, `parts` | commands over several partitions; moving keys between partitions |
//! | `feed` | a host's rows of the change feed |
//! | `collections` | the parts of large collections: their cache, their change rows and their cleanup |
//! | `readers` | reads on a follower, from a snapshot, or from a closed folder; the comparison of replicas |
//! | `capacity` | the size of a database and its limit; eviction |
//! | `upkeep` | background work, such as removing expired data |
//! | `observer`, `figures`, `values` | notifications; statistics; settings |
//! | `leading`, `messages` | what a group's leader is given; the messages between leaders |
//!
//! This crate is internal to ringkv and has no stable API.

mod capacity;
mod collections;
pub mod crossing;
pub mod database;
pub mod databases;
mod execution;
pub mod feed;
pub mod figures;
pub mod hot;
pub mod leading;
mod messages;
pub mod observer;
pub mod parts;
pub mod places;
mod readers;
pub mod shared;
pub mod upkeep;
pub mod values;
pub mod volumes;

// Other crates name these modules without their folder.
pub use capacity::{counts, room};
pub use collections::ranking;
pub use execution::{cut_gate, long, program, run, task, turns, unattended, view, watchers, whole};
pub use messages::{coded, forwarded, outgoing};
pub use readers::{compare, follower, moment, reading, row_index, streamed, verify};
