//! This core among the replicas of its keys: links to other nodes, requests that it coordinates, what it answers as a replica, repair and
//! moves. `ringkv_cluster` decides; here are the hands.

pub(crate) mod admin;
pub(crate) mod announce;
pub(crate) mod antientropy;
#[cfg(test)]
mod antientropy_tests;
pub(crate) mod bridge;
pub(crate) mod catch_up;
pub(crate) mod ceiling;
pub(crate) mod cluster;
pub(crate) mod coordinate;
pub(crate) mod decisions;
pub(crate) mod forget;
pub(crate) mod forgetting;
pub(crate) mod handoff;
pub(crate) mod health;
pub(crate) mod hints;
pub(crate) mod late;
pub(crate) mod links;
pub(crate) mod moves;
pub(crate) mod namespace_changes;
pub(crate) mod past;
pub(crate) mod peers;
pub(crate) mod progress;
mod proposer;
pub(crate) mod quorum;
pub(crate) mod reach;
pub(crate) mod repair;
pub(crate) mod replicate;
pub(crate) mod requests;
pub(crate) mod shares;
mod stalls;
pub(crate) mod takeovers;
pub(crate) mod trees;
pub(crate) mod upkeep;
pub(crate) mod users;
pub mod visit;
