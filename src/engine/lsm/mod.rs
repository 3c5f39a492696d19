//! The LSM tree: its levels of tables, and the manifest that lists them.

pub(crate) mod levels;
pub(crate) mod manifest;
#[cfg(test)]
mod manifest_tests;
pub(crate) mod tables;
#[cfg(test)]
mod tables_tests;
pub(crate) mod vnode_set;
