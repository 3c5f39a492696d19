//! Makes the copies that a cancelled change has left out.
//!
//! A cancelled join to a third node can leave a vnode with two owners, and its Raft group with two voters. Such a group survives the loss
//! of neither. So the steward rebalances by itself, unless the operator begins another change first.

use super::{DECIDE_MAX, lives};
use crate::cluster::Cluster;
use ringkv_cluster::topology::takeover::steward;
use ringkv_cluster::topology::{Change, Topology};
use std::rc::Rc;
use std::time::Duration;

/// The operator has this long to remove the node instead.
pub(crate) const GRACE: Duration = Duration::from_secs(20);
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Runs on core 0 until the shard stops.
pub(super) async fn keep_complete(cluster: &Rc<Cluster>) {
    let (mut epoch, mut due) = (0, None);
    while lives(cluster) {
        cluster.io.tick(LOOK_EVERY).await;
        let (topology, now) = (cluster.topology(), cluster.io.now());
        if std::mem::replace(&mut epoch, topology.epoch()) != epoch {
            due = (topology.moving().len() == 0 && topology.short_vnodes() > 0).then(|| now.plus(GRACE));
        }
        // A move to a dead node would keep the operator from replacing it.
        let are_all_up = || topology.nodes().iter().all(|node| cluster.is_alive(node.spec.id));
        if due.is_none_or(|due| now < due) || !are_all_up() || steward(&topology, |_| true) != Some(cluster.me) {
            continue;
        }
        let change = |ours: &Topology| Ok((ours.epoch() == epoch).then_some(Change::Rebalance));
        match cluster.propose(change, now.plus(DECIDE_MAX)).await {
            Ok(_) => cluster.node.warn(&format!("{} vnodes get the copies that a cancelled change left out", topology.short_vnodes())),
            Err(why) => cluster.notice(0, "copies", || format!("missing copies are not made yet: {why}")),
        }
    }
}
