//! The top layer of a core: connections, and the requests of their clients. It imports all other layers, and none of them imports it.

mod audit;
mod catalog;
pub(crate) mod cells;
pub(crate) mod census;
pub(crate) mod clustered;
mod compare;
mod counting;
pub(crate) mod execute;
pub(crate) mod for_redis;
pub(crate) mod gather;
pub(crate) mod leaders;
mod limited;
mod max_size;
mod operations;
mod own;
mod own_keys;
pub(crate) mod perform;
pub mod report;
pub(crate) mod rights;
pub(crate) mod route;
mod routes;
mod scan_task;
pub(crate) mod session;
mod several;
pub mod shard;
pub(crate) mod size_limits;
mod stamp;
pub(crate) mod strict;
mod usage;
pub(crate) mod welcome;

pub use ringkv_redis as redis;
pub(crate) mod removed;
mod snapshots;
