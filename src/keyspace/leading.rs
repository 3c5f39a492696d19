//! What the keyspace of a group's leader gets from its replica.

use ringkv_peers::inbox::ReplicaInbox;
use ringkv_peers::nodes::Nodes;
use ringkv_peers::watcher::LeaderWatcher;
use std::rc::Rc;

#[derive(Clone)]
pub struct Leading {
    pub nodes: Nodes,
    /// The core's watcher of the first group.
    pub watcher: Rc<LeaderWatcher>,
    pub term: u64,
    pub inbox: Rc<ReplicaInbox>,
}

/// Bugs that the simulator plants in the leaders of groups, to check its checker. They come only from `Io::planted`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// A new leader serves before its guests have settled.
    ServesUnsettled,
    /// A command commits although the line to one of its hosts has ended.
    KeepsLostLocks,
}
