//! What one core owns, as the requests of its clients find it. Parts, not facts: each is a type of its own file.

use super::census::Census;
use super::redis::Redis;
use super::tls_acceptor::TlsAcceptor;
use crate::common::Common;
use crate::common::namespaces::NamespaceTable;
use crate::merging::Merging;
use crate::partitions::Partitions;
use crate::replica::cluster::Cluster;
use ringkv_base::time::WallMs;
use std::rc::Rc;
use std::sync::Arc;

/// See the module.
pub struct Shard {
    pub(crate) common: Rc<Common>,
    /// None where the node is alone.
    pub(crate) cluster: Option<Rc<Cluster>>,
    pub redis: Rc<Redis>,
    pub(crate) census: Rc<Census>,
    pub(crate) merging: Rc<Merging>,
    pub(crate) partitions: Rc<Partitions>,
    pub(crate) tls_acceptor: TlsAcceptor,
}

impl Shard {
    /// The node is in a cluster, whose databases have a thread of their own at their leader.
    pub(crate) fn has_databases_elsewhere(&self) -> bool {
        self.cluster.is_some()
    }

    /// Milliseconds since 1970, as most nodes of the cluster have it.
    pub(crate) fn now_ms(&self) -> WallMs {
        self.cluster.as_ref().map_or_else(|| self.common.io.wall_ms(), |cluster| cluster.now_ms())
    }

    pub(crate) fn set_namespaces(&self, table: Arc<NamespaceTable>) {
        match &self.cluster {
            Some(cluster) => cluster.set_namespaces(table),
            None => self.common.set_namespaces(table),
        }
    }

    /// Tells every core the namespaces as they are now.
    pub(crate) fn publish_namespaces(&self, table: Arc<NamespaceTable>) {
        self.common.tell_namespaces(&table);
        self.set_namespaces(table);
    }
}
