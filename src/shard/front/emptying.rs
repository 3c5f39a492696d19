//! `catalog empty NAME`: one decision gives a namespace a new id and removes the old one, with all its keys and hints. Core 0 does it.
//!
//! A node that has missed the decision still serves the old id. So the answer is OK only if such nodes are no quorum of any vnode. They
//! then complete no request at `quorum`, because the other replicas refuse the old id.

use super::catalog::{await_cores, change_catalog};
use super::shard::Shard;
use ringkv_base::limits::EMPTYING_VERSION;
use ringkv_base::record::{NAMESPACE_SYSTEM, NamespaceId};
use ringkv_base::time::Mono;
use ringkv_io::Class;
use ringkv_io::executor::signal::all;
use ringkv_quorum::cluster::Cluster;
use ringkv_quorum::merging::failure::Failure;
use ringkv_runtime::errand::Errand;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::namespaces::{Namespace, NamespaceError, NamespaceTable};
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::call::NEEDS_DELETES;
use ringkv_wire::peer::{Message, Refusal};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// How long a node may take to confirm.
const CONFIRM_MAX: Duration = Duration::from_secs(1);
/// While too few nodes have confirmed, the others are told again after this pause, for at most `INFORM_MAX`.
const INFORM_AGAIN: Duration = Duration::from_millis(100);
const INFORM_MAX: Duration = Duration::from_secs(3);

pub(super) async fn empty(shard: &Rc<Shard>, name: &str, deadline: Mono) -> Result<(), Failure> {
    if !shard.common.node.has_version(EMPTYING_VERSION) {
        return Err(NEEDS_DELETES.into());
    }
    // Another change may come first. The last call has seen the table that the decision follows.
    let old = Cell::new((NAMESPACE_SYSTEM, 0));
    let change = |table: &NamespaceTable| {
        let row = table.by_name(name).ok_or(NamespaceError::Missing)?;
        old.set((row.id, row.replicas));
        table.emptied(name, shard.cluster.as_ref().map_or(row.replicas, |cluster| replicas_after(cluster, row)))
    };
    change_catalog(shard, deadline, &change).await?;
    let Some(cluster) = &shard.cluster else { return Ok(()) };
    await_confirmations(cluster, old.get(), deadline).await.map_err(|nodes| {
        let nodes = Vec::from_iter(nodes.iter().map(u64::to_string)).join(", ");
        format!("the emptying is decided, but these nodes do not know it yet, and may serve old keys until they do: {nodes}").into()
    })
}

/// The namespace keeps its number of replicas. If that is being changed, it gets the new one at once, since it has nothing to move.
fn replicas_after(cluster: &Cluster, row: &Namespace) -> u8 {
    cluster.topology().resize().filter(|resize| resize.namespace == row.id).map_or_else(|| cluster.ring.copies(row), |resize| resize.to)
}

/// Waits until the nodes that may still serve the old id are no quorum of any vnode. The error has those nodes.
async fn await_confirmations(cluster: &Rc<Cluster>, (namespace, created): (NamespaceId, u8), deadline: Mono) -> Result<(), Vec<u64>> {
    let (until, mut informed) = (deadline.min(cluster.io.now().plus(INFORM_MAX)), vec![cluster.me]);
    let confirm = async |node: u64| {
        let answer = cluster.errand(node, 0, Errand::ConfirmRemoval { namespace }, cluster.io.now().plus(CONFIRM_MAX)).await;
        answer.is_ok().then_some(node)
    };
    loop {
        let topology = cluster.topology();
        let mut others = Vec::from_iter(topology.nodes().iter().map(|node| node.spec.id).filter(|node| !informed.contains(node)));
        let asked = others.iter().filter(|node| cluster.is_alive(**node)).map(|node| confirm(*node));
        informed.extend(all(asked.collect()).await.into_iter().flatten());
        others.retain(|node| !informed.contains(node));
        let is_uninformed = |index: u16| others.contains(&topology.nodes()[usize::from(index)].spec.id);
        let factor = topology.factor_of(namespace, created.into());
        if !(0..topology.vnodes()).any(|vnode| topology.replicas(vnode, factor).has_majority(is_uninformed)) {
            return Ok(());
        }
        if cluster.io.now() >= until || others.iter().all(|node| cluster.is_gone(*node)) {
            return Err(others);
        }
        cluster.io.sleep(INFORM_AGAIN).await;
        cluster.spread_namespaces().await;
    }
}

/// Answers `Errand::ConfirmRemoval`. Core 0 uses a table only after it has stored it.
pub(crate) fn confirm_removal(shard: &Rc<Shard>, ticket: Ticket, namespace: NamespaceId) {
    if shard.common.core() != 0 || !shard.common.namespaces().is_removed(namespace) {
        return shard.common.refuse_peer(&ticket, Refusal::NotReplica);
    }
    if !shard.common.admit.begin() {
        return shard.common.refuse_peer(&ticket, Refusal::Overloaded);
    }
    let shard = shard.clone();
    drop(shard.common.io.clone().spawn(Class::Foreground, async move {
        await_cores(&shard).await;
        shard.common.answer_peer(&ticket, Receipt::FULFILLED, Mono::default(), &Message::Errand { bytes: &[] });
        shard.common.admit.end();
    }));
}
