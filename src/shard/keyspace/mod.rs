//! Databases: their data, without the clients.
//!
//! A `Database` owns the data of one database. Commands run in it and see it by a `View`; what they came to is committed as one record,
//! and the receipt says when their answers may be shown. The clients' side is told of each commit (`Observer`). It calls this room, never
//! the other way round.
//!
//! | files | what they have |
//! | --- | --- |
//! | `databases`, `volumes`, `places` | which databases this core has; where keys lie |
//! | `database`, `shared` | what belongs to one database; what those of a core share |
//! | `run`, `view`, `pins`, `program` | running commands, and what they see |
//! | `long`, `yielder`, `scripting` | those that take long; scripts |
//! | `commit`, `computed`, `observer` | storing what commands came to, and telling of it |
//! | `kept`, `edit`, `changes`, `ring`, `replay` | parts of collections in memory, and what is stored of their changes |
//! | `ranking`, `read_ahead` | orders of sorted sets in memory; the next leaves of long queues |
//! | `turns`, `watchers` | who has a database alone; who watches keys |
//! | `whole`, `counts` | what concerns all keys; how many there are |
//! | `room`, `uses`, `evict` | the size of a database and its limit; which keys go |
//! | `due`, `expiry`, `sweep`, `upkeep` | removing what has expired and what large collections leave behind |
//! | `figures`, `values` | what is counted; the settings that code reads |

pub mod changes;
pub mod commit;
pub mod computed;
pub mod counts;
pub mod database;
pub mod databases;
pub mod due;
pub mod edit;
pub mod evict;
pub mod expiry;
pub mod figures;
pub mod kept;
#[cfg(test)]
mod kept_tests;
pub mod long;
pub mod observer;
pub mod pins;
pub mod places;
pub mod program;
pub mod ranking;
mod read_ahead;
mod replay;
mod ring;
pub mod room;
pub mod run;
pub mod scripting;
pub mod shared;
pub mod sweep;
pub mod turns;
pub mod upkeep;
pub mod uses;
pub mod values;
pub mod view;
pub mod volumes;
pub mod watchers;
pub mod whole;
pub mod yielder;
