//! A node's data folder: recovery, snapshots, and moves to another list of cores.

pub mod live_files;
pub(crate) mod moving;
#[cfg(test)]
mod moving_tests;
pub mod recover;
#[cfg(test)]
mod recover_tests;
pub mod set_aside;
pub(crate) mod snapshot;
