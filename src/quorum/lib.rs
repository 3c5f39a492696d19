//! Quorum replication on one core: the requests that it coordinates, its answers as a replica, repair, and moving vnodes. `ringkv_cluster`
//! decides, and this crate carries that out.
//!
//! A core builds one [`cluster::Cluster`], starts its tasks with [`upkeep::begin`], and calls `settle` at the end of each turn. This crate
//! is internal to ringkv and has no stable API.

pub mod cluster;
pub(crate) mod health;
pub mod merging;
mod metadata;
pub(crate) mod moves;
mod regions;
pub(crate) mod repair;
mod serving;
pub mod status;
pub mod upkeep;

// Other crates name these modules without their folder.
pub use metadata::{announce, bridge, care, decisions, namespace_changes, past, usage, users, visit, vitals};
pub use repair::hints;
pub use serving::{quorum, replicate, requests};
