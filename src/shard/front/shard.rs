//! The parts that one core owns. Each is a type with its own file; `route` passes native requests to them.

use super::census::Census;
use super::redis::Redis;
use super::redis::jobs::serve::Guests;
use super::strict::queue::Lanes;
use super::tls_acceptor::TlsAcceptor;
use ringkv_base::time::WallMs;
use ringkv_cluster::groups::GroupId;
use ringkv_keyspace::follower::Follower;
use ringkv_peers::Peers;
use ringkv_quorum::cluster::Cluster;
use ringkv_quorum::merging::Merging;
use ringkv_runtime::Common;
use ringkv_runtime::namespaces::NamespaceTable;
use std::cell::RefCell;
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
    /// At the leader of a group: the lanes that lead here.
    pub(crate) guests: Guests,
    /// The shards of the groups that this core leads.
    pub(crate) leaders: RefCell<BTreeMap<GroupId, Weak<Shard>>>,
}

impl Shard {
    /// Says which shard takes the jobs of a group on this core.
    pub fn set_leader(&self, group: GroupId, leader: Option<&Rc<Shard>>) {
        let Some(lanes) = &self.redis.lanes else { return };
        match leader {
            Some(leader) => self.leaders.borrow_mut().insert(group, Rc::downgrade(leader)),
            None => self.leaders.borrow_mut().remove(&group),
        };
        lanes.set_leaders(&self.leaders.borrow());
        self.redis.set_leaders(self.leaders().iter().map(|leader| &leader.redis));
    }

    pub fn set_follower(&self, group: GroupId, follower: &Rc<Follower>) {
        self.redis.lanes.iter().for_each(|lanes| drop(lanes.followers.borrow_mut().insert(group, Rc::downgrade(follower))));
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
        self.redis.lanes.is_some()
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
