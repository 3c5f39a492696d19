//! What a node has heard of one group. The group's core writes it, and all cores read it.

use super::dial::Unreached;
use super::routing::RoutingTable;
use super::summary::Summary;
use ringkv_base::time::Mono;
use ringkv_wire::relay::Status;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, PoisonError};

/// A node that serves a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Leader {
    pub term: u64,
    pub node: u64,
}

#[derive(Clone, Default)]
pub(crate) struct Heard {
    /// What each watched node said last. None: it is being dialled, and has not failed yet.
    pub said: BTreeMap<u64, Option<Result<Status, Unreached>>>,
    /// When each watched node last gave a sign of life.
    pub heard_at: BTreeMap<u64, Mono>,
    pub leader: Option<Leader>,
    /// When there last was a leader, and a majority. None before the first use.
    pub last_seen: Option<(Mono, Mono)>,
    /// A client has asked for the leader, or there has been one.
    pub is_awaited: bool,
    /// Nodes that run, and to which dials fail: since when, and why.
    pub blocked: BTreeMap<u64, (Mono, Unreached)>,
    /// The last summary, and the leader that sent it.
    pub summary: Option<(Leader, Summary)>,
    /// None until a leader was heard.
    pub routing: Option<Arc<RoutingTable>>,
}

/// Readers take the whole state and hold no lock. Requests need it only while their group has no leader.
#[derive(Default)]
pub(crate) struct SharedHeard {
    state: Mutex<Arc<Heard>>,
    /// See `DatabasesBridge::exposures`. Any core raises it.
    pub exposures: Arc<AtomicU64>,
}

impl SharedHeard {
    pub(crate) fn get(&self) -> Arc<Heard> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// `change` must not call `get`.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut Heard) -> T) -> T {
        change(Arc::make_mut(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner)))
    }
}
