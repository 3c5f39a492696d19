//! Quorum replication on one core: the requests that it coordinates, its answers as a replica, repair, and moving vnodes. `ringkv_cluster`
//! decides, and this crate carries that out.
//!
//! A core builds one [`cluster::Cluster`], starts its tasks with [`upkeep::begin`], and calls `settle` at the end of each turn. This crate
//! is internal to ringkv and has no stable API.

pub mod cluster;
pub(crate) mod health;
pub mod merging;
pub mod metadata;
pub(crate) mod moves;
mod regions;
pub mod repair;
pub mod serving;
pub mod status;
pub mod upkeep;
