//! Core 0 stores the routing table of the databases. So a node that starts while the first group is down still finds the other groups.
//!
//! A table is only a hint. An old one costs time, and a damaged one counts as none.

use crate::cluster::Cluster;
use crate::store::records;
use ringkv_base::codec::Reader;
use ringkv_engine::KeyRef;
use ringkv_peers::routing::RoutingTable;
use ringkv_peers::watcher::LeaderWatcher;
use std::rc::Rc;
use std::time::Duration;

const KEY: KeyRef<'static> = records::key_of(b"routing");
/// A leader has this long to send its table, before the stored one is used.
const PATIENCE: Duration = Duration::from_millis(500);
const STORE_EVERY: Duration = Duration::from_secs(1);

/// Runs as long as the shard does.
pub(crate) async fn keep(cluster: Rc<Cluster>, watcher: Rc<LeaderWatcher>) {
    cluster.io.sleep(PATIENCE).await;
    let value = cluster.engine.read_value(KEY, 0).await.ok().flatten();
    let mut stored = Rc::new(value.and_then(|value| RoutingTable::read(&mut Reader::new(&value.bytes)).ok()).unwrap_or_default());
    if !stored.maps.is_empty() {
        // Ends of groups and settings count only from a leader: snapshots may have been restored, or the flags changed.
        watcher.assume(RoutingTable { groups: stored.groups.clone(), maps: stored.maps.clone(), ..RoutingTable::default() });
    }
    while !cluster.is_closing() {
        if let Some(routing) =
            watcher.routing().filter(|routing| *routing != stored && !(routing.maps.is_empty() && stored.maps.is_empty()))
        {
            let mut bytes = Vec::new();
            routing.put(&mut bytes);
            if records::put(&cluster.engine, KEY, &bytes, cluster.engine.next_version()).is_ok() {
                stored = routing;
            }
        }
        cluster.io.tick(STORE_EVERY).await;
    }
}
