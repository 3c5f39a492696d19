//! The level `each_quorum` during an upgrade. Older nodes understand neither a request nor a table of namespaces that names it.

use super::shard::Shard;
use ringkv_base::limits::REGIONS_VERSION;
use ringkv_base::time::Mono;
use ringkv_quorum::merging::failure::Failure;
use ringkv_wire::command::{Level, LevelsAsked};

#[inline]
pub(super) fn is_named(levels: LevelsAsked) -> bool {
    levels.write == Some(Level::EACH_QUORUM) || levels.read == Some(Level::EACH_QUORUM)
}

pub(super) fn is_too_new(shard: &Shard) -> bool {
    shard.cluster.as_ref().is_some_and(|cluster| cluster.topology().version() < REGIONS_VERSION)
}

/// Fails unless all nodes know the level. A new cluster gets the time to decide its version.
pub(super) async fn await_upgrade(shard: &Shard, deadline: Mono) -> Result<(), Failure> {
    let is_known = shard.merging.await_version(REGIONS_VERSION, deadline).await;
    if is_known { Ok(()) } else { Err("the level each_quorum needs release 0.1.15 on all nodes".into()) }
}
