//! Keys that take writes on replicas that cannot hear each other: siblings, merged values, counters, sets and hashes. No I/O.
//!
//! A key has *items*: its value, its deadline, and each member or field. An item is a dotted version vector set (Preguiça and others,
//! "Dotted version vectors", 2012). A write touches only its items, as the deltas of Almeida, Shoker and Baquero do ("Delta state
//! replicated data types", 2018).
//!
//! Each replica keeps its *share* of an item in a cell of its own: the writes that it took, and how far it has replaced those of others.
//! A share has one writer, so its newest version has all that matters. Hints, repair, moves and forgetting treat it as any other cell.
//! docs/replication.md has the rules C1 to C5.
//!
//! | file | what it has |
//! | --- | --- |
//! | `share` | one replica's share of an item, and its bytes |
//! | `item` | the shares of an item, read together |
//! | `state` | all items of a key: the join |
//! | `edit` | what one write changes |
//! | `commands`, `siblings`, `types`, `export` | what each command means |
//! | `context` | what a client has read, as text |
//! | `policy`, `merge` | what a namespace does with concurrent values |
//! | `compare` | how two replicas find what differs in a key |
//! | `tidy` | which shares nobody needs any more |

pub mod commands;
pub mod compare;
mod context;
pub mod edit;
pub mod export;
mod item;
pub mod merge;
pub mod policy;
mod share;
mod siblings;
pub mod state;
#[cfg(test)]
mod tests;
pub mod tidy;
mod types;
