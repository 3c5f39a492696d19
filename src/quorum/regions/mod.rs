//! One core's part in carrying namespaces to their sinks. `ringkv_regions` has the rules, and docs/internals/regions.md their reasons.
//!
//! `sinks` keeps what the core owes. `give` hands it to tools, `receive` passes on what they bring, and `sessions` makes
//! forgetting wait.

mod figures;
pub mod give;
pub mod receive;
mod sessions;
pub mod sinks;

use crate::cluster::Cluster;
use ringkv_io::Class;
use std::rc::Rc;
use std::time::Duration;

/// A region's queue becomes a mark when its first cell has waited this long.
const STALE_MS: u64 = 3_000;
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Turns the queues of regions that do not answer into marks, for as long as the shard lives.
pub(crate) fn start(cluster: &Rc<Cluster>) {
    cluster.sinks.has_started.set(true);
    let (io, cluster) = (cluster.io.clone(), cluster.clone());
    drop(io.spawn(Class::Background, async move {
        while !cluster.is_ending() {
            cluster.sinks.confirmed.until(|| !cluster.sinks.backlog.borrow().is_empty()).await;
            cluster.io.sleep(LOOK_EVERY).await;
            let now_ms = cluster.now_ms();
            cluster.sinks.backlog.borrow_mut().spill_stale(now_ms.saturating_sub(STALE_MS.min(cluster.forget.times.lag_ms)), now_ms);
        }
    }));
}
