//! Which nodes have the databases of a cluster, and who founds their Raft group. Pure.
//!
//! The owners of one vnode have a group (`groups`). When that vnode moves, the group changes its members first, and the vnode flips only
//! then. So a node that has left the cluster is needed no more.
//!
//! One rule founds the group wherever nobody can be elected: in a new cluster, on a node that was alone, after a restore from snapshots,
//! after most nodes were given up, and where the logs may have forked. Every node must say what it has, all at one epoch. The node with the
//! newest log founds the group, at a term and an index beyond all that it has heard of. So every other replica takes a copy of its data.
//!
//! A vnode without a group flips at once. So an empty group is not founded during a move: its voters could be nodes that have just left.

use crate::quorum::majority;
use crate::raft::members::Members;
use crate::raft::message::{EntryId, NodeId};
use crate::topology::{NodeState, Topology};
use ringkv_wire::relay::Status;
use std::collections::{BTreeMap, BTreeSet};

/// A new group begins so many terms and entries beyond the newest that any node has.
pub const LEAP: u64 = 1 << 10;
/// Each epoch has so many terms. A group that begins with those of the present epoch is above all that it has ever had.
pub const TERMS_OF_EPOCH: u64 = 1 << 16;

/// What the topology says about the databases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    pub epoch: u64,
    /// The epoch that last changed `owners` or `destination`.
    pub since: u64,
    pub owners: Vec<NodeId>,
    /// The owners once everything has moved.
    pub destination: Vec<NodeId>,
    /// All nodes of the cluster.
    pub nodes: Vec<NodeId>,
    /// The node that leaves or is replaced. It may be dead.
    pub leaving: Option<NodeId>,
    /// The logs of earlier terms may have forked. Nobody leads, votes or acknowledges in those terms any more.
    pub first_term: u64,
}

impl Placement {
    /// Of the group that the owners of a vnode have. None until the cluster is founded.
    pub fn of_vnode(topology: &Topology, vnode: u32) -> Option<Placement> {
        let (nodes, replicas) = (topology.nodes(), topology.group_replicas(vnode));
        let ids = |places: &[u16]| Vec::from_iter(places.iter().map(|at| nodes[usize::from(*at)].spec.id));
        let destination = ids(replicas.pending.unwrap_or(replicas.owners));
        topology.is_founded().then(|| Placement {
            epoch: topology.epoch(),
            since: topology.epoch_of(vnode),
            owners: ids(replicas.owners),
            first_term: topology.fork_among(&destination).map_or(0, |epoch| epoch.saturating_mul(TERMS_OF_EPOCH)),
            destination,
            nodes: nodes.iter().map(|node| node.spec.id).collect(),
            leaving: nodes.iter().find(|node| node.state == NodeState::Leaving).map(|node| node.spec.id),
        })
    }

    /// The nodes that have the databases, or are to get them.
    pub fn holders(&self) -> BTreeSet<NodeId> {
        self.owners.iter().chain(&self.destination).copied().collect()
    }

    /// The nodes that are to get the data. One may come back without its disk (M3 refuses only owners), also after it became a voter.
    pub fn newcomers(&self) -> impl Iterator<Item = NodeId> {
        self.destination.iter().copied().filter(|node| !self.owners.contains(node))
    }

    /// Whether this holds for a majority of the owners.
    pub fn most_owners(&self, holds: impl Fn(NodeId) -> bool) -> bool {
        self.owners.iter().filter(|node| holds(**node)).count() >= majority(self.owners.len())
    }

    /// Whether a group with these members can still elect a leader, if some nodes have no log. Those of them that are no owners have lost
    /// their disks, and do not vote.
    pub fn can_elect_without(&self, members: &Members, is_empty: impl Fn(NodeId) -> bool) -> bool {
        members.epoch > self.epoch || members.agree(|node| self.owners.contains(&node) || self.nodes.contains(&node) && !is_empty(node))
    }

    /// The first entry and the members of the group, if `me` is to found it. `members` are those that `me` knows, and `said` has what
    /// nodes have said, `me` among them.
    pub fn founding(&self, me: NodeId, members: &Members, said: &BTreeMap<NodeId, Status>) -> Option<(EntryId, Members)> {
        self.founding_by(me, members, said, |node| node)
    }

    /// The same, where of owners with equal logs the one with the highest `rank` founds it.
    pub fn founding_by(
        &self,
        me: NodeId,
        members: &Members,
        said: &BTreeMap<NodeId, Status>,
        rank: impl Fn(NodeId) -> u64,
    ) -> Option<(EntryId, Members)> {
        let silent: Vec<NodeId> = self.nodes.iter().copied().filter(|node| !said.contains_key(node)).collect();
        let has_heard_all = silent.iter().all(|node| self.leaving == Some(*node)) && self.most_owners(|node| said.contains_key(&node));
        let is_calm = said.values().all(|status| status.epoch == self.epoch && !status.has_leader);
        let (newest, Status { last: (last_term, _), .. }) =
            said.iter().max_by_key(|(node, status)| (status.last, self.owners.contains(node), rank(**node), **node))?;
        let can_elect = self.can_elect_without(members, |node| said.get(&node).is_some_and(|status| !status.has_data()));
        let may_flip = self.owners != self.destination && !said.values().any(Status::has_data);
        if can_elect && *last_term >= self.first_term
            || may_flip
            || !has_heard_all
            || !is_calm
            || *newest != me
            || !self.nodes.contains(&me)
        {
            return None;
        }
        // The silent node may have founded a group that nobody has heard of. This one must be newer.
        let leap = LEAP * (1 + silent.len() as u64);
        let beyond = |of: fn(&Status) -> u64| said.values().map(of).max()?.checked_add(leap);
        let voters: BTreeSet<NodeId> = self.owners.iter().copied().chain([me]).collect();
        // At the epoch before, so that the first leader goes on to the destination.
        let members = Members::new(self.since - 1, &Vec::from_iter(voters));
        Some((EntryId { term: beyond(|status| status.term)?.max(self.first_term), index: beyond(|status| status.last.1)? }, members))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn placement(owners: &[NodeId], nodes: &[NodeId]) -> Placement {
        Placement { epoch: 5, since: 3, owners: owners.into(), destination: owners.into(), nodes: nodes.into(), ..Placement::default() }
    }

    /// Nodes with the indexes of their last entries.
    fn said(rows: &[(NodeId, u64)]) -> BTreeMap<NodeId, Status> {
        rows.iter().map(|(node, index)| (*node, Status { epoch: 5, last: (0, *index), ..Status::default() })).collect()
    }

    fn founders(placement: &Placement, members: &Members, said: &BTreeMap<NodeId, Status>) -> Vec<NodeId> {
        said.keys().copied().filter(|me| placement.founding(*me, members, said).is_some()).collect()
    }

    #[test]
    fn one_node_founds_the_group_once_all_have_answered_at_one_epoch() {
        let (placement, nobody) = (placement(&[1, 2, 3], &[1, 2, 3, 4]), Members::default());
        let empty = said(&[(1, 0), (2, 0), (3, 0), (4, 0)]);
        assert_eq!(founders(&placement, &nobody, &empty), [3], "an owner");
        assert_eq!(founders(&placement, &nobody, &said(&[(1, 9), (2, 8), (3, 0), (4, 0)])), [1], "the newest log");
        assert_eq!(founders(&placement, &nobody, &said(&[(1, 0), (2, 0), (3, 0)])), [0_u64; 0], "node 4 may have data");
        for other in [Status { epoch: 6, ..Status::default() }, Status { epoch: 5, has_leader: true, ..Status::default() }] {
            assert_eq!(founders(&placement, &nobody, &empty.clone().into_iter().chain([(4, other)]).collect()), [0_u64; 0]);
        }
    }

    #[test]
    fn a_group_is_founded_anew_only_if_it_can_elect_nobody() {
        let members = Members::new(2, &[1, 2, 3]);
        assert_eq!(founders(&placement(&[1, 2], &[1, 2]), &members, &said(&[(1, 9), (2, 8)])), [0_u64; 0]);
        let found = placement(&[1], &[1, 4]).founding(1, &members, &said(&[(1, 9), (4, 0)]));
        assert_eq!(found, Some((EntryId { term: LEAP, index: 9 + LEAP }, Members::new(2, &[1]))));
        assert_eq!(founders(&placement(&[1], &[1]), &Members::new(6, &[1, 2, 3]), &said(&[(1, 9)])), [0_u64; 0], "its topology is old");
    }

    #[test]
    fn logs_that_may_have_forked_give_way_to_the_newest_once() {
        let healing = Placement { destination: vec![1, 2, 3], first_term: 3 * TERMS_OF_EPOCH, ..placement(&[1, 3], &[1, 2, 3]) };
        let (members, mut said) = (Members::new(2, &[1, 2, 3]), said(&[(1, 9), (2, 0), (3, 8)]));
        assert_eq!(founders(&healing, &members, &said), [1]);
        let (first, members) = healing.founding(1, &members, &said).unwrap();
        said.get_mut(&1).unwrap().last = (first.term, first.index);
        assert_eq!((first.term, founders(&healing, &members, &said)), (healing.first_term, vec![]));
    }

    #[test]
    fn a_voter_that_has_lost_its_disk_before_it_became_an_owner_counts_as_gone() {
        let (joining, members) = (placement(&[1], &[1, 2]), Members::new(3, &[1, 2]));
        assert_eq!(founders(&joining, &members, &said(&[(1, 9), (2, 8)])), [0_u64; 0]);
        assert_eq!(founders(&joining, &members, &said(&[(1, 9), (2, 0)])), [1]);
        assert_eq!(founders(&placement(&[1, 2], &[1, 2]), &members, &said(&[(1, 9), (2, 0)])), [0_u64; 0], "an owner waits for its copy");
    }

    #[test]
    fn a_node_that_is_replaced_need_not_answer_unless_it_has_the_only_copy() {
        let leaving = |owners, nodes| Placement { leaving: Some(3), ..placement(owners, nodes) };
        let found = leaving(&[1, 2, 3], &[1, 2, 3]).founding(2, &Members::default(), &said(&[(1, 0), (2, 0)]));
        assert_eq!(found.map(|(first, _)| first.term), Some(2 * LEAP));
        assert_eq!(founders(&leaving(&[3], &[3, 4]), &Members::default(), &said(&[(4, 0)])), [0_u64; 0]);
    }

    #[test]
    fn an_empty_group_is_not_founded_while_its_vnode_moves() {
        let moving = Placement { destination: vec![1, 2, 4], leaving: Some(3), ..placement(&[1, 2, 3], &[1, 2, 3, 4]) };
        assert_eq!(founders(&moving, &Members::default(), &said(&[(1, 0), (2, 0), (4, 0)])), [0_u64; 0]);
        assert_eq!(founders(&moving, &Members::default(), &said(&[(1, 9), (2, 0), (4, 0)])), [1], "the vnode waits for this data");
    }
}
