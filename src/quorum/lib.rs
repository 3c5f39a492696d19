//! Quorum replication on one core: the requests that it coordinates, its answers as a replica, repair, and moving vnodes. `ringkv_cluster`
//! decides, and this crate carries that out.
//!
//! A core builds one [`cluster::Cluster`], starts its tasks with [`upkeep::begin`], and calls `settle` at the end of each turn. This crate
//! is internal to ringkv and has no stable API.

pub mod clock;
pub mod cluster;
pub(crate) mod health;
pub mod merging;
pub mod metadata;
pub mod moves;
pub mod regions;
pub mod repair;
pub mod ring;
pub mod serving;
pub mod status;
pub(crate) mod store;
pub mod upkeep;
