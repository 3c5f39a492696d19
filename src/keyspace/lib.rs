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

pub mod capacity;
pub mod collections;
pub mod crossing;
pub mod database;
pub mod databases;
pub mod execution;
pub mod feed;
pub mod figures;
pub mod hot;
pub mod leading;
pub mod messages;
pub mod observer;
pub mod parts;
pub mod places;
pub mod readers;
pub mod shared;
pub mod upkeep;
pub mod values;
pub mod volumes;
