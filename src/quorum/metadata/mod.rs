//! What the nodes know of each other and agree on: topology, namespaces, users and addresses.

pub mod admin;
pub mod announce;
pub mod bridge;
pub mod care;
pub mod decisions;
pub mod folder;
pub mod logs;
pub mod namespace_changes;
pub(crate) mod proposer;
pub(crate) mod reach;
pub(crate) mod renewal;
pub mod standing;
pub(crate) mod stored_routing;
pub mod usage;
pub mod users;
pub mod visit;
pub mod vitals;
