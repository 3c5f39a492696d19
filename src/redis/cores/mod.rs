//! Messages between the cores of a node, and between the groups of a cluster.

pub(crate) mod ask;
pub(crate) mod changes;
pub(crate) mod groups;
pub(crate) mod operate;
pub(crate) mod words;
