//! The data of the Redis databases, without their clients.
//!
//! A `Database` owns the data of one database. Commands run in it and read through a `View`. Their writes are committed as one log record,
//! and a `Receipt` says when their replies may be sent. The client side learns of each commit through `Observer`. It calls this module
//! directly; this module reaches it only through that trait.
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
//! | `whole`, `counts` | operations on all keys; key counts |
//! | `reading`, `follower` | reading a strict namespace from an engine alone; a replica's answers to reads at `one` |
//! | `frozen`, `export` | reading the data of one moment; writing it as an RDB file |
//! | `room`, `size`, `gauge`, `uses`, `evict` | the size of a database and its limit; eviction |
//! | `due`, `expiry`, `sweep`, `upkeep` | removing expired data and unreferenced nodes |
//! | `figures`, `values` | statistics; settings |

pub(crate) mod changes;
pub(crate) mod commit;
pub(crate) mod computed;
pub(crate) mod counts;
pub(crate) mod crossing;
pub(crate) mod database;
pub(crate) mod databases;
pub(crate) mod due;
pub(crate) mod edit;
pub(crate) mod evict;
pub(crate) mod expiry;
pub(crate) mod export;
pub(crate) mod figures;
pub(crate) mod follower;
mod frozen;
mod gauge;
mod ids;
pub(crate) mod kept;
#[cfg(test)]
mod kept_tests;
pub(crate) mod long;
pub(crate) mod observer;
pub(crate) mod parts;
pub(crate) mod pins;
pub(crate) mod places;
pub(crate) mod program;
pub(crate) mod ranking;
mod read_ahead;
pub(crate) mod reading;
mod replay;
mod ring;
pub(crate) mod room;
pub(crate) mod run;
pub(crate) mod scripting;
pub(crate) mod shared;
mod size;
pub(crate) mod sweep;
pub(crate) mod turns;
pub(crate) mod unattended;
pub(crate) mod upkeep;
pub(crate) mod uses;
pub(crate) mod values;
pub(crate) mod view;
pub(crate) mod volumes;
pub(crate) mod watchers;
pub(crate) mod whole;
pub(crate) mod yielder;
