//! How a core reaches other nodes. This crate is internal to ringkv and has no stable API.

pub mod announce;
pub mod atlas;
pub mod bridge;
pub mod dial;
pub mod gateway;
pub mod line;
pub mod links;
pub mod masters;
pub mod summary;
