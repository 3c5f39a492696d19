//! Which nodes and links answer, and how fast. `gossip` has the membership protocol.

pub mod detector;
pub mod pulse;
pub mod registry;
