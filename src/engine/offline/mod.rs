//! Tools for a data folder that no node holds: verify, inspect and salvage.

pub mod at_rest;
pub mod inspect;
#[cfg(test)]
mod inspect_tests;
pub(crate) mod pieces;
pub mod salvage;
#[cfg(test)]
mod salvage_tests;
pub mod verify_folder;
#[cfg(test)]
pub(crate) mod verify_folder_tests;
