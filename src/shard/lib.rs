//! A shard: everything one core owns, and the life of a request on it.
//!
//! | rooms | what they have |
//! | --- | --- |
//! | `front` | connections; native and Redis clients, and what they ask for |
//! | `partitions` | strict namespaces: a Raft group for each vnode, and commands at its leader |
//! | `keyspace` | databases: running commands, storing what they come to |
//! | `merging` | namespaces with a conflict policy: their keys in memory, and commands at a replica |
//! | `replica` | other nodes: requests that this core coordinates, what it answers as a replica, repair and moves |
//! | `common` | what all of them use: the engine, answers on their way, mail to other cores |
//! | `flow` | what may run now: budgets, locks, the pace of writes; receipts of commits |
//!
//! A room sees those below it, and none above. `start` opens and ends it all, and `adopt` hands the databases of a lone node to its new
//! cluster. Answers are encoded straight into the connection's outgoing bytes; `settle` ends each turn of the core: it sends them and wakes
//! the cores that were written to.

mod adopt;
pub mod common;
mod flow;
pub mod front;
mod keyspace;
mod merging;
mod partitions;
pub mod replica;
pub mod start;
