//! This core among the replicas of its keys: links to other nodes, requests that it coordinates, what it answers as a replica, repair and
//! moves. `ringkv_cluster` decides; here are the hands.

pub mod admin;
pub mod antientropy;
#[cfg(test)]
mod antientropy_tests;
pub mod bridge;
pub mod catch_up;
pub mod ceiling;
pub mod cluster;
pub mod coordinate;
pub mod decisions;
pub mod forget;
pub mod forgetting;
pub mod handoff;
pub mod hints;
pub mod late;
pub mod links;
pub mod moves;
pub mod past;
pub mod peers;
pub mod quorum;
pub mod reach;
pub mod repair;
pub mod replicate;
pub mod requests;
pub mod shares;
pub mod takeovers;
pub mod trees;
pub mod upkeep;
pub mod users;
pub mod visit;
