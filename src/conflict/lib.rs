//! Keys that accept writes on replicas that cannot reach each other: siblings, merged values, and CRDT counters, lists, sets and hashes.
//! The crate does no I/O.
//!
//! A key has *items*: its value, its deadline, and each member or field. An item is a dotted version vector set (Preguiça and others,
//! "Dotted version vectors", 2012). A write touches only its items, as the deltas of Almeida, Shoker and Baquero do ("Delta state
//! replicated data types", 2018).
//!
//! Each replica keeps its *share* of an item in a separate cell. A share holds the writes that the replica accepted, and records which
//! writes of other replicas it has replaced. A share has one writer, so its newest version supersedes all others. Hinted handoff, repair,
//! moves and tombstone removal treat it like any other cell. `docs/internals/replication.md` has the rules C1 to C5.
//!
//! The main types are:
//!
//! - [`policy::Policy`]: what a namespace does with concurrent values.
//! - [`state::State`]: all shares of one key that a replica knows.
//! - [`edit::Edit`]: the changes of one command.
//! - [`state::ShareCell`]: a share, encoded for storage.
//!
//! The caller finds a command with `commands::find`, and passes the key's stored cells to `State::join`. It runs the command on an
//! `Edit::new` of that state. Then it stores and replicates the result of `Edit::cells`.
//!
//! This crate is internal to ringkv and has no stable API.
//!
//! | modules | contents |
//! | --- | --- |
//! | `share` | one replica's share of an item, and its bytes |
//! | `item` | the shares of an item, read together |
//! | `state` | all items of a key: the join |
//! | `edit` | what one write changes |
//! | `commands`, `siblings`, `types`, `lists`, `export` | what each command means |
//! | `context` | what a client has read, as text |
//! | `policy`, `merge` | what a namespace does with concurrent values |
//! | `compare` | how two replicas find what differs in a key |
//! | `describe` | a share as an entry of a feed |
//! | `tidy` | removing obsolete shares |

pub mod commands;
pub mod compare;
mod context;
pub mod describe;
pub mod edit;
pub mod export;
mod item;
mod lists;
pub mod merge;
pub mod policy;
mod share;
mod siblings;
pub mod state;
#[cfg(test)]
mod tests;
pub mod tidy;
mod types;
