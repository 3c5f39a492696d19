//! Requests at a consistency level: the coordinator, the replica, and the links between them.

pub mod cells;
pub(crate) mod coordinate;
mod large;
pub(crate) mod late;
pub(crate) mod listing;
pub(crate) mod peers;
pub mod quorum;
pub mod replicate;
pub mod requests;
pub mod scan;
pub(crate) mod shares;
mod wakes;
