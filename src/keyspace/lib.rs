//! The data of the Redis databases, without their clients.
//!
//! A `DatabasePart` owns the data of one database. Commands run in it and read through a `View`. Their writes are committed as one log
//! record, and a `Receipt` says when their replies may be sent. The client side learns of each commit through `Observer`. It calls this
//! crate directly; this crate reaches it only through that trait.
//!
//! | files | contents |
//! | --- | --- |
//! | `databases`, `volumes`, `places` | which databases this core owns; where keys are stored |
//! | `database`, `shared` | the state of one database; the state that the databases of a core share |
//! | `run`, `view`, `pins`, `program` | running commands, and what they see |
//! | `long`, `yielder`, `scripting` | long commands; scripts |
//! | `unattended` | commands without a session: internal ones, and those that another core forwards |
//! | `crossing`, `parts` | commands over several partitions; moving keys between partitions |
//! | `commit`, `computed`, `observer` | storing the writes of commands; notifications |
//! | `kept`, `edit`, `changes`, `ring`, `replay` | the cache of collection parts, and the rows that store their edits |
//! | `ranking`, `read_ahead`, `ids` | rank indexes of sorted sets; the next leaves of long queues; the ids of nodes |
//! | `turns`, `watchers` | the locks of a database; watched keys |
//! | `whole`, `random`, `counts` | operations on all keys; a random key; key counts |
//! | `reading`, `follower` | reading a strict namespace from an engine alone; a replica's answers to reads at `one` |
//! | `frozen`, `moment` | reading the data of one moment; a host's steps in a cut |
//! | `room`, `size`, `gauge`, `uses`, `evict` | the size of a database and its limit; eviction |
//! | `due`, `expiry`, `sweep`, `upkeep` | removing expired data and unreferenced nodes |
//! | `verify` | checking the collections of a folder at rest |
//! | `stress` | dropping caches between commands, for tests |
//! | `figures`, `values` | statistics; settings |
//! | `leading`, `coded` | what a group's leader is given; the bytes of messages between the leaders of groups |
//!
//! This crate is internal to ringkv and has no stable API.

mod capacity;
mod collections;
pub mod crossing;
pub mod database;
pub mod databases;
mod execution;
pub mod figures;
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
pub use execution::{program, run, turns, unattended, view, watchers};
pub use messages::{coded, forwarded, outgoing};
pub use readers::{follower, moment, reading, row_index, verify};
