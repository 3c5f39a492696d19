//! What `ringkv cluster partitions` says.

use super::shard::Shard;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long it waits for elections.
const FIND_MAX: Duration = Duration::from_secs(2);

pub(super) async fn describe(shard: &Shard) -> String {
    let Some((cluster, peers)) = shard.cluster.as_ref().zip(shard.peers()) else {
        let all = shard.redis.databases.changed_maps().iter().flat_map(|(_, map)| map.partitions()).collect::<BTreeSet<_>>().len();
        return format!("node 0 leads {all} partitions\n0 of {all} partitions have no leader\n");
    };
    let find = async {
        peers.watcher.find().await;
        for other in peers.watcher.others() {
            other.find().await;
        }
    };
    shard.common.io.within(FIND_MAX, find).await;
    let view = cluster.view();
    let led_by = |node| view.in_use().filter(|partition| partition.leader == node).count();
    let mut text = String::new();
    for node in cluster.topology().nodes().iter().map(|node| node.spec.id) {
        let is_silent = node != cluster.me && !cluster.is_alive(node);
        text += &if is_silent {
            format!("node {node} does not answer\n")
        } else {
            format!("node {node} leads {} partitions\n", led_by(Some(node)))
        };
    }
    text += &format!("{} of {} partitions have no leader\n", led_by(None), view.in_use().count());
    text.extend(view.outage().into_iter().chain(shard.common.node.health().moves()).map(|line| line + "\n"));
    text + "\n" + &view.table()
}
