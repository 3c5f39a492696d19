//! What checks the rules: linearizability, planted bugs, fuzz targets and golden dialogues.

#[cfg(test)]
mod dialogue_tests;
pub mod fuzz;
pub mod linearize;
pub(crate) mod plant;
