//! What the keyspace of a group's leader gets from its replica.

use ringkv_engine::{EngineError, Frozen};
use ringkv_io::Boxed;
use ringkv_peers::inbox::ReplicaInbox;
use ringkv_peers::nodes::Nodes;
use ringkv_peers::watcher::LeaderWatcher;
use ringkv_runtime::flow::account::Account;
use std::rc::{Rc, Weak};

#[derive(Clone)]
pub struct Leading {
    pub nodes: Nodes,
    /// The core's watcher of the first group.
    pub watcher: Rc<LeaderWatcher>,
    /// The account of the core's own shard. None: a simulated replica runs without one.
    pub account: Option<Rc<Account>>,
    pub term: u64,
    pub inbox: Rc<ReplicaInbox>,
    pub replica: Weak<dyn Snapshots>,
}

pub trait Snapshots {
    /// Puts decided data into this node's snapshot of that name, as the newest copy of the group.
    fn snapshot<'a>(&'a self, frozen: &'a Frozen, name: &'a str) -> Boxed<'a, Result<(), EngineError>>;
}

/// Bugs that the simulator plants in the leaders of groups, to check its checker. They come only from `Io::planted`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// A new leader serves before its guests have settled.
    ServesUnsettled,
    /// A command commits although the line to one of its hosts has ended.
    KeepsLostLocks,
    /// A cut keeps no writer out.
    CutsWithoutHold,
    /// A read goes on after its host has freed the locks, although it needs another key.
    ReadsOnUnlocked,
    /// A command reads a head from its pin, although it has edited the kept one. A lone node has this bug, too.
    PinHidesHead,
}
