//! Where this core believes the keys of databases and strict namespaces to be.

use crate::front::shard::Shard;
use ringkv_cluster::groups::{FIRST, core_of_group, group_of};
use ringkv_peers::watcher::LeaderWatcher;
use ringkv_spread::PartitionId;
use ringkv_spread::map::KeyMap;
use std::rc::Rc;

/// The first group's watcher. It watches that group from now on.
pub(crate) fn watcher_of(shard: &Shard) -> Option<Rc<LeaderWatcher>> {
    Some(shard.cluster.as_ref()?.watcher.as_ref()?.of(FIRST))
}

/// Shows the newest map that this core knows, for the number of a database or the volume of a strict namespace.
pub(crate) fn map_of<R>(shard: &Shard, number: u8, look: impl FnOnce(&KeyMap) -> R) -> R {
    let databases = &shard.redis.databases;
    match watcher_of(shard).and_then(|watcher| watcher.routing()).as_ref().and_then(|routing| routing.map(number)) {
        Some(map) => look(map),
        None => look(&databases.map(databases.volumes().of(number).unwrap_or(number))),
    }
}

/// Whether this core leads a partition, or with `any_replica` has a replica of it.
pub(super) fn is_served_here(shard: &Shard, partition: PartitionId, any_replica: bool) -> bool {
    let Some(first) = watcher_of(shard) else { return shard.redis.databases.is_here(partition) };
    let (watcher, me) = (first.of(group_of(partition)), first.nodes.me());
    let is_replica = || any_replica && watcher.nodes.placement().is_some_and(|placement| placement.owners.contains(&me));
    core_of_group(watcher.group(), shard.common.node.cores) == shard.common.core()
        && (watcher.leader().is_some_and(|leader| leader.node == me) || is_replica())
}
