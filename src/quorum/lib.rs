//! Quorum replication on one core: the requests that it coordinates, its answers as a replica, repair, and moving vnodes. `ringkv_cluster`
//! decides, and this crate carries that out.
//!
//! A core builds one [`cluster::Cluster`], starts its tasks with [`upkeep::begin`], and calls `settle` at the end of each turn. This crate
//! is internal to ringkv and has no stable API.

pub(crate) mod admin;
pub mod announce;
pub(crate) mod antientropy;
#[cfg(test)]
mod antientropy_tests;
pub mod bridge;
pub(crate) mod catch_up;
pub(crate) mod ceiling;
pub mod cluster;
pub(crate) mod coordinate;
pub mod decisions;
pub(crate) mod forget;
pub(crate) mod forgetting;
pub(crate) mod handoff;
pub(crate) mod health;
pub mod hints;
pub(crate) mod late;
mod listing;
pub mod merging;
pub(crate) mod moves;
pub mod namespace_changes;
pub mod past;
pub(crate) mod peers;
pub(crate) mod progress;
mod proposer;
pub mod quorum;
pub(crate) mod reach;
pub(crate) mod repair;
pub mod replicate;
pub mod requests;
mod scan;
pub(crate) mod shares;
mod stalls;
mod stored_routing;
pub(crate) mod takeovers;
pub(crate) mod trees;
pub mod upkeep;
pub mod users;
pub mod visit;
