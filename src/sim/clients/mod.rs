//! Simulated clients of the native protocol.

pub(crate) mod routed;
pub(crate) mod scans;
pub(crate) mod tellers;
pub(crate) mod workload;
pub(crate) mod writers;
