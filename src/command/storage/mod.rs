//! How collections and long values are stored. The commands of several types share this code.

pub mod ahead;
pub(crate) mod collection;
pub(crate) mod draw;
pub mod ends;
pub mod members;
pub mod nodes;
pub(crate) mod order;
pub(crate) mod pieces;
pub mod small;
pub mod tree;
