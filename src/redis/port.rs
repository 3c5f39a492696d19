//! What a core keeps for the clients of its ports, beside their sessions.

use crate::Redis;
use crate::blocking::replies::Recent;
use crate::calls::Calls;
use crate::routing::coordinator::Contended;
use crate::routing::nearest::Pools;
use crate::stats::sampler::Sampler;
use ringkv_cluster::groups::GroupId;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Weak;

#[derive(Default)]
pub(crate) struct PortState {
    /// Calls of native clients.
    pub calls: Calls,
    /// The Sentinel port has named this node for want of a leader, and subscribers have not heard of one since.
    pub is_stand_in: Cell<bool>,
    /// At a node of a cluster: its streams for reads at level `one`.
    pub pools: Pools,
    /// The leaders of groups on this core. Each of them has this core as its host.
    pub leaders: RefCell<BTreeMap<GroupId, Weak<Redis>>>,
    /// How many rounds of this core were one read: see `session::round_size`.
    pub single_reads: Cell<u64>,
    pub contended: Contended,
    pub sampler: Sampler,
    pub recent_replies: Recent,
}
