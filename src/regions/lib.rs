//! The rules by which quorum namespaces reach other regions, archives and consumers. The crate does no I/O.
//!
//! Every replica owes each cell that it stores to every *sink* of the namespace. Cells keep their versions, so order and repetition do no
//! harm. docs/internals/regions.md has the rules S1 to S10.
//!
//! | module | contents | runs in |
//! | --- | --- | --- |
//! | [`ties`] | the sinks of a namespace, and their changes (S1) | the table of namespaces |
//! | [`link`] | which changes link some clusters (S1) | a tool |
//! | [`cell`], [`words`] | what travels between nodes and tools | both |
//! | [`backlog`] | what a core owes (S3, S5) | a node |
//! | [`accord`] | the fences of other regions (S7, S8) | a node |
//! | [`source`], [`resolved`] | reading all replicas, and the resolved point (S6) | a tool |
//! | [`shipper`] | writing to another region (S4) | a tool |
//! | [`tap`] | reading for an archive or a consumer (S10) | a tool |
//!
//! This crate is internal to ringkv and has no stable API.

pub mod accord;
pub mod backlog;
pub mod cell;
pub mod link;
mod planted;
pub mod resolved;
pub mod shipper;
pub mod source;
pub mod tap;
#[cfg(test)]
mod tests;
pub mod ties;
pub mod wire;
pub mod words;

pub use planted::Planted;
