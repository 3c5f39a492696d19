//! A replica without a leader polls the other nodes. It may find that it has to found the group (`ringkv_cluster::groups::databases`), or
//! that the databases have moved away from it.

use super::folder::Start;
use super::replica::{Over, Replica};
use ringkv_cluster::groups::FIRST;
use ringkv_cluster::groups::databases::{Placement, TERMS_OF_EPOCH};
use ringkv_cluster::raft::members::Members;
use ringkv_cluster::raft::message::{EntryId, NodeId};
use ringkv_io::executor::signal::all;
use ringkv_wire::relay::{Purpose, Status};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// The pause between polls. It doubles while they have no result.
const LOOK_EVERY: Duration = Duration::from_millis(50);
const LOOK_EVERY_MAX: Duration = Duration::from_secs(1);
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// Nodes that are asked at a time.
const AT_ONCE: usize = 32;

pub(crate) async fn keep_looking(replica: Rc<Replica>) {
    let mut pause = LOOK_EVERY;
    while !replica.is_over() {
        if replica.leader().is_some() {
            replica.changed.until(|| replica.leader().is_none()).await;
            pause = LOOK_EVERY;
        }
        replica.io.sleep(pause).await;
        let is_concerned =
            |it: &Placement| it.owners.contains(&replica.me) || it.nodes.contains(&replica.me) && replica.status().has_data();
        let Some(placement) = replica.setup.nodes.placement().filter(|placement| replica.is_free() && is_concerned(placement)) else {
            pause = LOOK_EVERY;
            continue;
        };
        if replica.may_have_forked()
            || !placement.can_elect_without(&replica.members(), |_| true)
            || !placement.holders().contains(&replica.me)
        {
            look(&replica, &placement).await;
            pause = (pause * 2).min(LOOK_EVERY_MAX);
        }
    }
}

async fn look(replica: &Replica, placement: &Placement) {
    let before = replica.status();
    let mut said = BTreeMap::from([(replica.me, before.clone())]);
    for some in placement.nodes.chunks(AT_ONCE) {
        let asked = some.iter().filter(|node| **node != replica.me).map(|node| ask(replica, *node));
        said.extend(all(asked.collect()).await.into_iter().flatten());
    }
    // The replica must not have changed during the poll. If it acts on the result, it sends nothing more in this life.
    if replica.status() != before || !replica.is_free() {
        return;
    }
    let start = replica.start();
    let host = &replica.setup.host;
    let is_settled = |status: &Status| status.serves && status.epoch == placement.epoch && status.settled_epoch >= placement.since;
    let is_first = replica.setup.nodes.group() == FIRST;
    let rank = |node| if is_first { node } else { u64::from(placement.owners.first() == Some(&node)) };
    // Other groups remember a group's terms. So it must begin above them, even if all its replicas are lost.
    if !is_first {
        said.values_mut().for_each(|status| status.term = status.term.max(placement.since * TERMS_OF_EPOCH));
    }
    if let Some((applied, members)) = placement.founding_by(replica.me, &replica.members(), &said, rank) {
        if before.has_data() {
            host.warn(&format!("{} go on with this node's data, which is the newest that any node has", replica.setup.name()));
        }
        replica.end(Over::Founds(Start { applied, members, ..start }));
    } else if !placement.holders().contains(&replica.me) && said.values().any(is_settled) {
        host.warn(&format!("{} have moved to other nodes, so this node drops its copy", replica.setup.name()));
        let dropped = start.dropped.max(EntryId { term: before.last.0, index: before.last.1 });
        // The folder with the next number may hold a partial copy.
        replica.end(Over::Replaced(Start {
            data: start.data + 2,
            applied: EntryId::default(),
            members: Members::default(),
            dropped,
            ..start
        }));
    }
}

/// The status of a node's replica, if the node answers in time.
pub(crate) async fn ask(replica: &Replica, node: NodeId) -> Option<(NodeId, Status)> {
    let asked = async {
        let mut line = replica.setup.nodes.open(node, &Purpose::Status).await.ok()?;
        Some((node, Status::read(line.receive().await?).ok()?))
    };
    replica.io.within(ANSWER_MAX, asked).await.flatten()
}
