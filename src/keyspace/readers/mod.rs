//! Reads without a leader's memory: on a follower, from a snapshot, or from a closed folder.

pub mod follower;
pub(crate) mod frozen;
pub mod moment;
pub mod reading;
pub mod row_index;
pub mod verify;
