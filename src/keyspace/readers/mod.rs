//! Reads without a leader's memory: on a follower, from a snapshot, or from a closed folder.

pub mod compare;
pub mod follower;
pub(crate) mod frozen;
mod listing;
pub mod moment;
pub mod reading;
pub mod row_index;
pub mod streamed;
pub mod verify;
