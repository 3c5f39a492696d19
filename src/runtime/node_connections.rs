//! The connections of all cores together. They share the process's limit of open files.

use std::sync::atomic::AtomicUsize;

/// A quarter of the files, within these bounds, is kept for tables, logs, the admin port, and connections that are being refused.
const KEPT_FILES_MIN: usize = 256;
const KEPT_FILES_MAX: usize = 4096;

/// See the module.
#[derive(Debug)]
pub struct NodeConnections {
    pub(crate) count: AtomicUsize,
    pub(crate) max: usize,
}

impl NodeConnections {
    pub fn within(files: usize) -> NodeConnections {
        let kept = (files / 4).clamp(KEPT_FILES_MIN, KEPT_FILES_MAX);
        NodeConnections { count: AtomicUsize::new(0), max: files.saturating_sub(kept).max(files / 4) }
    }
}
