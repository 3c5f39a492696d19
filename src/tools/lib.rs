//! The commands of the program other than the node and the simulator. This crate is internal to ringkv.

pub mod backup;
pub mod import;
pub mod local;
pub mod probe;
pub mod shell;
pub mod verify;
