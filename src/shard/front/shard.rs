//! The parts that one core owns. Each is a type with its own file; `route` passes native requests to them.

use super::census::Census;
use super::redis::Redis;
use super::strict::queue::Lanes;
use super::tls_acceptor::TlsAcceptor;
use ringkv_base::time::WallMs;
use ringkv_cluster::groups::GroupId;
use ringkv_peers::Peers;
use ringkv_quorum::cluster::Cluster;
use ringkv_quorum::merging::Merging;
use ringkv_runtime::Common;
use ringkv_runtime::namespaces::NamespaceTable;
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;

/// Everything that one core owns. `start` assembles it.
pub struct Shard {
    pub common: Rc<Common>,
    /// `None` on a single node.
    pub(crate) cluster: Option<Rc<Cluster>>,
    pub redis: Rc<Redis>,
    pub(crate) census: Rc<Census>,
    pub(crate) merging: Rc<Merging>,
    pub(crate) lanes: Lanes,
    pub(crate) tls_acceptor: TlsAcceptor,
    /// The shards of the groups that this core leads.
    pub(crate) leaders: RefCell<BTreeMap<GroupId, Weak<Shard>>>,
    /// In such a shard: that of the core.
    pub(crate) host: OnceCell<Weak<Shard>>,
}

impl Shard {
    /// Says which shard takes the clients of a group on this core.
    pub fn set_leader(self: &Rc<Shard>, group: GroupId, leader: Option<&Rc<Shard>>) {
        self.leaders.borrow_mut().remove(&group);
        if let Some(leader) = leader {
            leader.host.get_or_init(|| Rc::downgrade(self));
            self.leaders.borrow_mut().insert(group, Rc::downgrade(leader));
        }
    }

    pub(crate) fn leader_of(&self, group: GroupId) -> Option<Rc<Shard>> {
        self.leaders.borrow().get(&group)?.upgrade()
    }

    pub(crate) fn leaders(&self) -> Vec<Rc<Shard>> {
        self.leaders.borrow().values().filter_map(Weak::upgrade).collect()
    }

    pub(crate) fn peers(&self) -> Option<&Rc<Peers>> {
        self.cluster.as_ref()?.peers.as_ref()
    }

    /// This node's id in its cluster; 0 for a single node.
    pub(crate) fn me(&self) -> u64 {
        self.cluster.as_ref().map_or(0, |cluster| cluster.me)
    }

    /// Whether the node is in a cluster. The Redis databases then run at the leaders of their groups.
    pub(crate) fn has_databases_elsewhere(&self) -> bool {
        self.cluster.is_some()
    }

    /// Milliseconds since 1970. In a cluster, a wall clock that is far off is corrected by those of the other nodes.
    #[inline]
    pub(crate) fn now_ms(&self) -> WallMs {
        self.cluster.as_ref().map_or_else(|| self.common.io.wall_ms(), |cluster| cluster.now_ms())
    }

    pub(crate) fn set_namespaces(&self, table: Arc<NamespaceTable>) {
        match &self.cluster {
            Some(cluster) => cluster.set_namespaces(table),
            None => self.common.set_namespaces(table),
        }
    }

    /// Installs a new table of namespaces on every core.
    pub(crate) fn publish_namespaces(&self, table: Arc<NamespaceTable>) {
        self.common.tell_namespaces(&table);
        self.set_namespaces(table);
    }
}
