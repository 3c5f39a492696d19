//! Spreads each strict namespace over all cores. Until then its home serves all of its keys.

use crate::front::leaders::maps::{map_of, watcher_of};
use crate::front::shard::Shard;
use ringkv_base::time::Mono;
use ringkv_cluster::groups::group_of;
use ringkv_redis::Redis;
use ringkv_spread::PartitionId;
use ringkv_spread::map::{KeyMap, Kind, Rule};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(50);
const FAILED_PAUSE: Duration = Duration::from_secs(1);

/// Core 0 of a single node runs this, or the leader of a cluster's first group. That one follows the nodes by `keep_even`.
pub(crate) async fn keep_opening(redis: Rc<Redis>) {
    let (common, by_slot, mut warned) = (&redis.common, Rule { kind: Kind::Spread, prefix: Vec::new() }, String::new());
    while !common.is_ending() && !redis.is_other_group() {
        for volume in common.node.redis().strict.volumes() {
            let map = redis.databases.map(volume);
            let has_other_cores = || redis.crossing.groups.is_none() && map.target().partitions() != redis.databases.partitions_for(volume);
            let open = async || {
                if map.epoch == 0 {
                    Box::pin(redis.crossing.record_new_namespace(volume)).await?;
                }
                redis.crossing.change(volume, Some(&by_slot), false).await
            };
            if (map.epoch == 0 || !map.is_moving() && has_other_cores())
                && let Err(stop) = open().await
            {
                if std::mem::replace(&mut warned, stop.text()) != warned && !common.is_ending() {
                    common.node.warn(&format!("a strict namespace cannot be spread yet: {warned}"));
                }
                common.io.sleep(FAILED_PAUSE).await;
            }
        }
        common.io.tick(LOOK_EVERY).await;
    }
}

/// The partitions of all strict namespaces, each with the node that leads it.
fn leaders(shard: &Shard) -> Vec<(PartitionId, Option<u64>)> {
    let table = shard.common.namespaces();
    let partitions: BTreeSet<PartitionId> = table.volumes().flat_map(|(volume, _)| map_of(shard, volume, KeyMap::partitions)).collect();
    let leader = |partition| watcher_of(shard).map_or(Some(shard.redis.me()), |first| Some(first.of(group_of(partition)).leader()?.node));
    partitions.into_iter().map(|partition| (partition, leader(partition))).collect()
}

/// Whether all strict namespaces are spread and at rest, and all their partitions have leaders.
pub(crate) fn are_open(shard: &Shard) -> bool {
    let is_spread = |(volume, _)| map_of(shard, volume, |map| map.epoch > 0 && !map.is_moving());
    shard.common.namespaces().volumes().all(is_spread) && leaders(shard).iter().all(|(_, leader)| leader.is_some())
}

pub(crate) async fn await_open(shard: &Shard, until: Mono) {
    while !are_open(shard) && shard.common.io.now() < until && !shard.common.is_ending() {
        shard.common.io.sleep(LOOK_EVERY / 5).await;
    }
}
