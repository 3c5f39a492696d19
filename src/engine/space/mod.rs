//! Disk space: how much the live data takes, and what happens on a full disk.

pub(crate) mod log_size;
pub mod range_sample;
pub(crate) mod room;
pub(crate) mod size_sample;
pub mod spool;
pub mod usage;
