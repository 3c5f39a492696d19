//! Everything that one core of a node owns, and the path of a request through it.
//!
//! A node runs one shard per core, each on its own thread with its own storage engine. A shard serves the native and the Redis protocol.
//! It forwards a request to another core by mail, and to other nodes over links. This crate is internal to ringkv and has no stable API.
//!
//! # Main types
//!
//! - [`Plan`](ringkv_runtime::plan::Plan) says what to start: the data folder, the ports, the memory and the cluster.
//! - [`Shard`](front::shard::Shard) holds the parts of one core, and routes native requests to them.
//! - [`Common`](ringkv_runtime::Common) is the part that all others use: the engine, memory budgets, mail, and the way back to a client.
//! - [`Redis`](ringkv_redis::Redis) is the part for the Redis port: its databases, its clients and their subscriptions.
//!
//! # Order of calls
//!
//! 1. The node makes one `Plan`, connects the cores with `ringkv_runtime::mailbox::mesh`, and calls [`start::run`] on each core.
//! 2. `run` opens the engine, builds `Common`, then `Redis` and the other parts, and then the `Shard`. Core 0 starts to listen.
//! 3. Each connection is a task. A native one passes its requests to `Shard::handle_asked`; a Redis one passes them to its `Session`.
//! 4. An answer waits until the writes that it depends on are durable. At the end of each turn of the core, `start::settle` sends the
//!    answers that are ready and wakes the cores that have new mail.
//! 5. When the node stops, `run` answers the requests in flight, closes the engine and returns.
//!
//! The leader of a group of a cluster's databases has one more shard, which listens on no port. [`start::serve_group`] builds it.
//!
//! | module | contents |
//! | --- | --- |
//! | `start` | opens, runs and closes a shard |
//! | `adopt` | hands the databases of a single node over to its new cluster |
//! | `front` | connections, and the requests of native clients |

mod adopt;
pub mod front;
pub mod start;
mod warm_ups;
