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

pub(crate) mod changes;
pub mod coded;
pub(crate) mod commit;
pub(crate) mod computed;
pub mod counts;
pub mod crossing;
pub mod database;
pub mod databases;
pub(crate) mod due;
pub(crate) mod edit;
pub(crate) mod evict;
pub(crate) mod expiry;
pub mod figures;
pub mod follower;
pub mod forwarded;
mod frozen;
mod gauge;
mod ids;
pub(crate) mod kept;
#[cfg(test)]
mod kept_tests;
pub mod leading;
pub(crate) mod long;
pub mod moment;
pub mod observer;
pub mod outgoing;
pub mod parts;
pub(crate) mod pins;
pub mod places;
pub mod program;
mod random;
pub mod ranking;
mod read_ahead;
pub mod reading;
mod replay;
mod ring;
pub mod room;
pub mod row_index;
pub mod run;
pub(crate) mod scripting;
pub mod shared;
mod size;
mod stress;
pub(crate) mod sweep;
pub mod turns;
pub mod unattended;
pub mod upkeep;
pub(crate) mod uses;
pub mod values;
pub mod verify;
pub mod view;
pub mod volumes;
pub mod watchers;
pub(crate) mod whole;
pub(crate) mod yielder;
