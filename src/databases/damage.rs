//! Mends a replica that has lost ranges of its tables to damage.
//!
//! Its log is sound, so it votes and acknowledges. But it serves no reads and declines to lead. It fetches a copy from a sound leader, and
//! checks all of it before its own tables go. If no replica is sound, the leader serves what it has until the operator accepts the loss.

use crate::copy::Part;
use crate::founding;
use crate::replica::{Over, Replica};
use ringkv_cluster::raft::message::NodeId;
use ringkv_engine::folder::recover::TABLES;
use ringkv_engine::offline::verify_folder::verify_folder;
use ringkv_wire::relay::Purpose;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

const AGAIN: Duration = Duration::from_millis(200);
/// A leader says that it has no successor after so many looks.
const LOOKS_MAX: u32 = 10;

pub(crate) async fn keep_mending(replica: Rc<Replica>) {
    let (engine, name, mut looks) = (replica.engine(), replica.setup.name(), 0);
    while !replica.is_over() {
        engine.damage_changed().until(|| engine.has_lost_ranges()).await;
        let others = Vec::from_iter(replica.members().all().filter(|node| *node != replica.me));
        let fit = Vec::from_iter(others.iter().copied().filter(|node| replica.lines.is_fit(*node)));
        looks = if replica.leader() == Some(replica.me) && !replica.hand_over_to_any(&fit) { LOOKS_MAX.min(looks + 1) } else { 0 };
        let silent = others.iter().find(|node| !replica.lines.is_up(**node));
        let obstacle = (looks == LOOKS_MAX).then(|| match silent {
            Some(node) => format!("{name} need the copy of node {node}: start that node, replace it, or let it leave"),
            None => format!("no sound replica of {name} can lead; ringkv cluster accept-loss serves what is left on this one"),
        });
        engine.set_obstacle(obstacle.as_deref());
        if engine.take_acceptance() && obstacle.is_some() && silent.is_none() {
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

/// What the check of a copy has found.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Checked {
    Sound,
    /// The leader knows that it has lost keys. This replica's older tables may be the last to have them.
    LacksKeys,
    /// It must not replace the replica's tables.
    Refused,
}

/// A bad block that nobody has found would spread with each copy, until no replica is sound. A known loss may come along, because the
/// group may need this replica for a majority. It does not mend a replica that has a loss of its own.
pub(crate) async fn check(replica: &Replica, from: NodeId, copy: &Path) -> Checked {
    let Ok(report) = verify_folder(&replica.io, copy).await else { return Checked::Refused };
    let Some(damage) = report.damage.iter().find(|damage| damage.file != TABLES || replica.engine().has_lost_ranges()) else {
        return if report.damage.is_empty() { Checked::Sound } else { Checked::LacksKeys };
    };
    replica.setup.host.warn(&format!("the copy of {} from node {from} is damaged: {damage}", replica.setup.name()));
    if let Ok(mut stream) = replica.setup.nodes.open(from, &Purpose::Copy).await
        && Part::Damaged.send(replica, &stream).await.is_ok()
    {
        replica.io.within(AGAIN, stream.receive()).await;
    }
    Checked::Refused
}
