//! The connections of all cores together. They share the process's limit of open files.

use std::sync::atomic::AtomicUsize;

/// A quarter of the files, and at most so many, are kept for tables, logs, other nodes and administrators.
const KEPT_FILES_MAX: usize = 4096;

/// See the module.
#[derive(Debug)]
pub struct NodeConnections {
    pub(crate) count: AtomicUsize,
    /// Further ones are only for administrators and other nodes.
    pub(crate) unreserved: usize,
}

impl NodeConnections {
    pub fn within(files: usize) -> NodeConnections {
        NodeConnections { count: AtomicUsize::new(0), unreserved: files - (files / 4).min(KEPT_FILES_MAX) }
    }
}
