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

pub(crate) mod changes;
pub(crate) mod commit;
pub(crate) mod computed;
pub(crate) mod counts;
pub(crate) mod database;
pub(crate) mod databases;
pub(crate) mod due;
pub(crate) mod edit;
pub(crate) mod evict;
pub(crate) mod expiry;
pub(crate) mod figures;
pub(crate) mod kept;
#[cfg(test)]
mod kept_tests;
pub(crate) mod long;
pub(crate) mod observer;
pub(crate) mod pins;
pub(crate) mod places;
pub(crate) mod program;
pub(crate) mod ranking;
mod read_ahead;
mod replay;
mod ring;
pub(crate) mod room;
pub(crate) mod run;
pub(crate) mod scripting;
pub(crate) mod shared;
pub(crate) mod sweep;
pub(crate) mod turns;
pub(crate) mod upkeep;
pub(crate) mod uses;
pub(crate) mod values;
pub(crate) mod view;
pub(crate) mod volumes;
pub(crate) mod watchers;
pub(crate) mod whole;
pub(crate) mod yielder;
