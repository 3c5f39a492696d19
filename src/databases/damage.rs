//! Mends a replica that has lost ranges of its tables to damage.
//!
//! Its log is sound, so it votes and acknowledges. But it serves no reads and declines to lead. It fetches a copy from a sound leader, and
//! checks all of it before its own tables go. If no replica is sound, the leader serves what it has until the operator accepts the loss.
//!
//! Until then that leader gives no copy. Else it could commit entries with a replica that shares its loss, and a sound replica that is down
//! would fall so far behind that it needs that copy too.
//!
//! Another replica may still have some of the lost keys, or older values of them. The leader's copy would replace those, so each replica
//! sets its tables aside before the leader gives anything up.

use crate::copy::{Part, ask_to_keep};
use crate::founding;
use crate::replica::{Over, Replica};
use ringkv_cluster::raft::message::NodeId;
use ringkv_engine::offline::verify_folder::verify_folder;
use ringkv_wire::relay::Purpose;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

const AGAIN: Duration = Duration::from_millis(200);
/// After so many looks a leader says that it has no successor, or resigns for one.
const LOOKS_MAX: u32 = 10;

pub(crate) async fn keep_mending(replica: Rc<Replica>) {
    let (engine, name, mut looks, mut hand_overs) = (replica.engine(), replica.setup.name(), 0, 0);
    while !replica.is_over() {
        engine.damage_changed().until(|| engine.has_lost_ranges()).await;
        let others = Vec::from_iter(replica.members().all().filter(|node| *node != replica.me));
        let fit = Vec::from_iter(others.iter().copied().filter(|node| replica.lines.is_fit(*node)));
        looks = if replica.leader() == Some(replica.me) && !replica.hand_over_to_any(&fit) { LOOKS_MAX.min(looks + 1) } else { 0 };
        // A hand-over needs a commit, and that may need a replica that waits for a copy. An election does not.
        hand_overs = if replica.leader() == Some(replica.me) && fit.iter().any(|node| replica.is_near(*node)) { hand_overs + 1 } else { 0 };
        if hand_overs > LOOKS_MAX {
            return replica.end(Over::Resigned);
        }
        // The removal of a dead node may wait for this group's majority, and that for a copy.
        let leaving = replica.setup.nodes.placement().and_then(|placement| placement.leaving);
        let silent = others.iter().find(|node| !replica.lines.is_up(**node) && Some(**node) != leaving);
        let obstacle = (looks == LOOKS_MAX).then(|| match silent {
            Some(node) => format!("{name} need the copy of node {node}: start that node, replace it, or let it leave"),
            None => format!("no sound replica of {name} can lead; ringkv cluster accept-loss serves what is left on this one"),
        });
        engine.set_obstacle(obstacle.as_deref());
        if engine.take_acceptance() && obstacle.is_some() && silent.is_none() {
            for &node in others.iter().filter(|node| replica.lines.is_up(**node)) {
                if !ask_to_keep(&replica, node).await {
                    replica
                        .setup
                        .host
                        .warn(&format!("node {node} has not set its copy of {name} aside, and the loss is accepted without that"));
                }
            }
            // After a failure the status still names the loss.
            drop(engine.give_up_losses(|_, _| true).await);
        }
        if let Some(leader) = replica.leader().filter(|leader| fit.contains(leader) && replica.copy_from.get().is_none())
            && founding::ask(&replica, leader).await.is_some_and(|(_, status)| status.serves)
        {
            replica.copy_from.set(Some(leader));
            replica.changed.raise();
        }
        replica.io.sleep(AGAIN).await;
    }
}

/// For a leader that damage keeps from serving. It hands over meanwhile, or else begins anew when the damage is gone.
pub(crate) async fn await_end(replica: &Replica) {
    while replica.engine().has_damage() && !replica.is_over() {
        replica.io.sleep(AGAIN).await;
    }
    replica.end(Over::Resigned);
}

/// Whether a copy may replace the replica's tables. Damage would spread with each copy, until no replica is sound.
pub(crate) async fn is_sound(replica: &Replica, from: NodeId, copy: &Path) -> bool {
    let Ok(report) = verify_folder(&replica.io, copy).await else { return false };
    let Some(damage) = report.damage.first() else { return true };
    replica.setup.host.warn(&format!("the copy of {} from node {from} is damaged: {damage}", replica.setup.name()));
    if let Ok(mut stream) = replica.setup.nodes.open(from, &Purpose::Copy).await
        && Part::Damaged.send(replica, &stream).await.is_ok()
    {
        replica.io.within(AGAIN, stream.receive()).await;
    }
    false
}

/// For a replica that gets no sound copy. It cannot be the leader's successor, and asks again later.
pub(crate) async fn go_without_copy(replica: &Replica, from: NodeId, pause: Duration) {
    replica.stuck_at.set(Some(replica.commit()));
    replica.io.within(pause, replica.changed.until(|| replica.leader() != Some(from))).await;
}
