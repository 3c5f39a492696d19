//! The parts that one core owns. Each is a type with its own file; `route` passes native requests to them.

use super::census::Census;
use super::leaders::queue::Lanes;
use super::size_limits::SizeLimits;
use ringkv_base::limits::RF_DEFAULT;
use ringkv_base::time::WallMs;
use ringkv_cluster::standing::Log;
use ringkv_conflict::policy::Policy;
use ringkv_engine::EngineError;
use ringkv_peers::Peers;
use ringkv_quorum::cluster::Cluster;
use ringkv_quorum::merging::Merging;
use ringkv_quorum::metadata::logs;
use ringkv_redis::Redis;
use ringkv_runtime::Common;
use ringkv_runtime::namespaces::{Namespace, NamespaceTable};
use ringkv_runtime::replies::wire_namespace;
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::command::{Namespace as WireNamespace, Request};
use ringkv_wire::routes::Routes;
use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

/// Everything that one core owns. `start` assembles it.
pub struct Shard {
    pub common: Rc<Common>,
    /// `None` on a single node.
    pub cluster: Option<Rc<Cluster>>,
    pub redis: Rc<Redis>,
    pub(crate) census: Rc<Census>,
    pub(crate) size_limits: SizeLimits,
    pub(crate) merging: Rc<Merging>,
    pub(crate) lanes: Lanes,
    pub(crate) routes: RefCell<CachedRoutes>,
}

/// The routing table that a client of this core has got last.
#[derive(Default)]
pub(crate) struct CachedRoutes {
    pub without_vnodes: Routes,
    pub table: Vec<u8>,
    pub digest: u64,
}

impl Shard {
    /// # Errors
    /// As `logs::check_log`. A lone node keeps no record of its logs.
    pub async fn check_log(&self, log: Log, dir: &Path, last: u64) -> Result<(), EngineError> {
        let Some(cluster) = &self.cluster else { return Ok(()) };
        logs::check_log(cluster, log, dir, last).await
    }

    /// How many replicas databases and strict namespaces have, if there are so many nodes.
    pub(crate) fn group_size(&self) -> usize {
        self.cluster.as_ref().map_or(RF_DEFAULT, |cluster| cluster.topology().least_group_size())
    }

    /// A namespace as clients see it.
    pub(crate) fn shown<'a>(&self, row: &'a Namespace) -> WireNamespace<'a> {
        let replicas = if row.policy == Policy::Strict {
            self.group_size() as u8
        } else {
            self.cluster.as_ref().map_or(row.replicas, |cluster| cluster.ring.copies(row))
        };
        WireNamespace { replicas, ..wire_namespace(row) }
    }

    /// See `SizeLimits::refuses`.
    #[inline(never)]
    pub(crate) fn is_refused_for_size(&self, ticket: &Ticket, request: &Request<'_>) -> bool {
        self.size_limits.refuses(&self.common, self.cluster.as_deref(), ticket, request)
    }

    pub(crate) fn peers(&self) -> Option<&Rc<Peers>> {
        self.cluster.as_ref()?.peers.as_ref()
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
