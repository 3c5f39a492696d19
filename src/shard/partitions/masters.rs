//! Where clients of Redis Cluster are sent, also while nodes are silent and from a node that is no member.

use super::Partitions;
use super::post::BEAT_EVERY;
use super::question::HEARTBEAT;
use super::tend::preference;
use ringkv_base::codec::Reader;
use ringkv_cluster::quorum::majority;
use ringkv_cluster::raft::message::NodeId;
use ringkv_io::signal::all;
use std::rc::Rc;

impl Partitions {
    /// Whether no core of a node is heard. Until there is a strict namespace there are no heartbeats, and links and gossip tell.
    pub(crate) fn is_silent(&self, node: NodeId) -> bool {
        let Some(cluster) = self.cluster.as_ref().filter(|_| node != self.me) else { return false };
        self.last_heard(node).map_or_else(|| !cluster.is_alive(node), |(_, is_silent)| is_silent)
    }

    /// The port for Redis Cluster clients that a node has, or had when it was last heard.
    pub(crate) fn last_port_of(&self, node: NodeId) -> Option<u16> {
        self.port_of(node).or_else(|| Some(self.last_heard(node)?.0)).filter(|port| *port != 0)
    }

    /// Whether this node hears a majority of the members.
    pub(crate) fn hears_most_members(&self) -> bool {
        let Some(topology) = self.cluster.as_ref().map(|cluster| cluster.topology()) else { return true };
        topology.members().filter(|node| !self.is_silent(node.spec.id)).count() >= majority(topology.members().count())
    }

    /// The master of a vnode in the map of slots.
    ///
    /// A node without a majority names a silent owner for each partition that it cannot serve. If it is the one that is cut off, that owner
    /// leads by now. So clients that ask it for the map get to the nodes that work.
    pub(crate) fn master_of(&self, vnode: u32, has_majority: bool) -> Option<NodeId> {
        let placement = self.placement(vnode)?;
        let usual = self.usual_node(vnode).filter(|_| has_majority || placement.most_owners(|node| !self.is_silent(node)));
        let silent = || preference(&placement).into_iter().filter(|node| self.is_silent(*node));
        usual.or_else(|| silent().min_by_key(|node| self.last_port_of(*node).is_none()))
    }

    /// Whether this node has a replica of a vnode.
    pub(crate) fn is_owner(&self, vnode: u32) -> bool {
        self.placement(vnode).is_some_and(|placement| placement.owners.contains(&self.me))
    }

    /// Members send heartbeats only to each other. A node on standby, or one that was removed, asks them for theirs.
    pub(crate) async fn keep_asking_members(self: Rc<Partitions>) {
        let Some(cluster) = &self.cluster else { return };
        while !self.is_ending() {
            if self.life.is_on.get() && cluster.topology().index_of(self.me).is_none() {
                let deadline = self.io.now().plus(2 * BEAT_EVERY);
                // Vnodes go round the cores of both nodes, so the first few of this core meet all.
                let vnodes = || (u32::from(self.core())..self.node.vnodes).step_by(self.node.cores.into());
                let cores = |node| vnodes().take(cluster.cores_of(node).into()).map(move |vnode| (node, vnode));
                let asked = self.nodes().into_iter().flat_map(cores).map(|(node, vnode)| self.ask(node, vnode, &[HEARTBEAT], deadline));
                for heartbeat in all(asked.collect()).await.into_iter().flatten() {
                    if self.take_letters(Reader::new(&heartbeat)).is_err() {
                        self.stats.malformed();
                    }
                }
            }
            self.io.sleep(BEAT_EVERY).await;
        }
    }
}
