//! A member has `Change::Renew` decided for a node whose folder was set back (rule I4). `folder` has that node's steps.

use super::decisions::majority_knows_no_singles;
use super::visit::VISIT_MAX;
use crate::cluster::Cluster;
use ringkv_base::limits::STANDING_VERSION;
use ringkv_cluster::topology::{Change, Proposal, Refused, Topology, codec};
use ringkv_io::Class;
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::peer::Refusal;
use ringkv_wire::peer_moves::{MoveMessage, Renewal};
use std::rc::Rc;

/// Answers `MoveMessage::Renew`.
pub(crate) fn answer(cluster: &Rc<Cluster>, ticket: Ticket, node: u64, has_voted: bool) {
    if !cluster.admit.begin() {
        return cluster.refuse_peer(&ticket, Refusal::Overloaded);
    }
    let ours = cluster.clone();
    drop(cluster.io.spawn(Class::Foreground, async move {
        let renewal = renew(&ours, node, has_voted).await;
        ours.answer_move(&ticket, &MoveMessage::Renewal(renewal));
        ours.admit.end();
    }));
}

async fn renew(cluster: &Rc<Cluster>, node: u64, has_voted: bool) -> Renewal {
    // Its next folder must not be among them, however long this takes.
    let (folders, deadline) = (cluster.standing.lock().folders_of(node), cluster.io.now().plus(VISIT_MAX));
    let (topology, change) = (cluster.topology(), Change::Renew { node, has_voted });
    let proposal = Proposal { cluster: topology.cluster(), vnodes: topology.vnodes(), epoch: topology.epoch(), change: change.clone() };
    match topology.apply(&proposal) {
        _ if cluster.ring.has_singles() => return Renewal::Never("namespaces of 1 replica have no other copy".to_owned()),
        Err(Refused::UnknownNode { .. }) => return Renewal::Never("it is no member, so it only needs an empty folder to join".to_owned()),
        Err(refused) if topology.moving().len() == 0 => return Renewal::Never(refused.to_string()),
        _ => {}
    }
    cluster.try_all(&topology).await;
    if topology.has_factor(1) && !majority_knows_no_singles(cluster).await {
        return Renewal::Later("there may be namespaces of 1 replica".to_owned());
    }
    match cluster.propose(|ours| check(cluster, ours, node).map(|()| Some(change.clone())), deadline).await {
        Ok(renewed) => {
            cluster.standing.lock().retire(node, &folders);
            cluster.node.warn(&format!("the data folder of node {node} was set back, so it takes its vnodes over anew"));
            let mut bytes = Vec::new();
            codec::encode(&renewed, &mut bytes);
            Renewal::Decided(bytes)
        }
        Err(why) => Renewal::Later(why),
    }
}

/// The node gives its vote up, so all others must be there. A move that waited for one of them would keep the operator from replacing it.
fn check(cluster: &Cluster, topology: &Topology, node: u64) -> Result<(), String> {
    if topology.version() < STANDING_VERSION {
        return Err("the upgrade of the cluster is not complete".to_owned());
    }
    if node == cluster.me || cluster.links.is_up(node) {
        return Err(format!("node {node} runs on another folder"));
    }
    let is_down = |other: &u64| *other != node && (!cluster.is_alive(*other) || cluster.links.is_connecting(*other));
    topology.nodes().iter().map(|it| it.spec.id).find(is_down).map_or(Ok(()), |down| Err(format!("node {down} is down")))
}
