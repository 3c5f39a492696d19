//! Where commands meet the data: on a core of a single node, or at the leader of a group. Nothing here routes to other nodes.
//!
//! `entry` is the one way in, for connections, native calls and jobs. Commands on keys end in `DatabasePart::run_task`.
//!
//! | file | contents |
//! | --- | --- |
//! | `entry`, `executor` | what each kind of command needs; how commands on keys run |
//! | `state` | blocked clients, expired keys, and the lanes that lead here |
//! | `job` | the units of a job that must wait |
//! | `routing`, `selecting` | which part has the keys; which database the client has |
//! | `transaction`, `exec` | the state of MULTI and WATCH; EXEC |
//! | `blocking`, `queueing` | commands that wait for data |
//! | `whole`, `migrate` | KEYS, SCAN and the like; MIGRATE |

pub(crate) mod blocking;
pub(crate) mod entry;
mod exec;
pub(crate) mod executor;
mod job;
mod migrate;
mod queueing;
pub(crate) mod routing;
pub(crate) mod selecting;
pub(crate) mod state;
pub(crate) mod transaction;
mod whole;
