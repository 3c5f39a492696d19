//! The Raft groups of a cluster's databases, and which of them a spread database uses. Pure.
//!
//! A group is named by its partition. The *first* group has all partitions below `CORES_MAX`: the homes of the databases, and those that a
//! single node had before it became a cluster. Every other group has one partition, and lives on the owners of one vnode. The first of
//! these owners leads it.

pub mod databases;
pub mod lease;
#[cfg(test)]
pub(crate) mod lease_sim;
pub mod stopping;

use super::raft::message::NodeId;
use super::topology::{NodeState, Topology};
use crate::groups::databases::Placement;
use ringkv_base::limits::{CORES_MAX, VNODES_DEFAULT};
use ringkv_base::record::core_of;

/// The number of a group, which is also that of its partition.
pub type GroupId = u16;

/// It has the databases that are not spread, the maps, the functions and the subscribers.
pub const FIRST: GroupId = 0;
/// The most groups of a cluster beside the first.
pub const GROUPS_MAX: usize = 1024;
/// The group of vnode n is this plus n.
const OFFSET: GroupId = CORES_MAX as GroupId;
/// A partition is also a vnode of its replica's engine, which has the default number of them.
const END: GroupId = VNODES_DEFAULT as GroupId;

/// In the choice of followers, the load of a core counts 1 / this of the load of its node.
const CORE_WEIGHT_PART: usize = 4;
/// The last node may find only busy followers. So each node chooses its new groups again, once it knows those of all others.
const ROUNDS: usize = 3;

/// The group that has a partition.
#[inline]
pub fn group_of(partition: u16) -> GroupId {
    if partition < OFFSET { FIRST } else { partition }
}

/// Whether a group can have this number.
pub fn is_group(group: GroupId) -> bool {
    group == FIRST || (OFFSET + 1..END).contains(&group)
}

/// The vnode whose owners have a group.
pub fn vnode_of(group: GroupId) -> u32 {
    group.saturating_sub(OFFSET).into()
}

/// The core that runs a group on a node with so many.
pub fn core_of_group(group: GroupId, cores: u16) -> u16 {
    if group == FIRST { cores - 1 } else { core_of(vnode_of(group), cores) }
}

/// A node, and the groups that it would lead.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Seat {
    node: NodeId,
    cores: u16,
    /// How many groups it should lead.
    quota: usize,
    candidates: Vec<GroupId>,
    /// It has a replica of the first group.
    has_first: bool,
}

/// Where groups can be led.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlacementPlan {
    seats: Vec<Seat>,
    /// For each vnode that can have a group: its owners, as indexes of `seats`.
    owners: Vec<Vec<u16>>,
}

impl PlacementPlan {
    /// There is one group for each core of the cluster, and nodes lead them in proportion to their weights. None while vnodes move.
    pub fn of(topology: &Topology) -> Option<PlacementPlan> {
        let nodes = topology.nodes();
        if !topology.is_founded() || topology.moving().len() > 0 || nodes.iter().any(|node| node.state != NodeState::Member) {
            return None;
        }
        let cores: u64 = nodes.iter().filter(|node| node.spec.weight > 0).map(|node| u64::from(node.spec.cores)).sum();
        let weights: u64 = nodes.iter().map(|node| u64::from(node.spec.weight)).sum();
        // Half of the groups stay free for later changes of the cluster.
        let groups = cores.min(GROUPS_MAX as u64 / 2);
        let quota = |weight: u64| ((weight * groups + weights / 2) / weights.max(1)).max(weight.min(1)) as usize;
        let seat = |spec: &super::topology::NodeSpec| Seat {
            node: spec.id,
            cores: spec.cores.max(1),
            quota: quota(spec.weight.into()),
            candidates: Vec::new(),
            has_first: false,
        };
        let mut seats: Vec<Seat> = nodes.iter().map(|node| seat(&node.spec)).collect();
        let owners = Placement::of_vnode(topology, vnode_of(FIRST))?.destination;
        seats.iter_mut().for_each(|seat| seat.has_first = owners.contains(&seat.node));
        for group in (OFFSET + 1..END).take_while(|group| vnode_of(*group) < topology.vnodes()) {
            if let Some(first) = topology.destination(vnode_of(group)).first() {
                seats[usize::from(*first)].candidates.push(group);
            }
        }
        let owners_of = |vnode| topology.group_replicas(vnode).owners.to_vec();
        Some(PlacementPlan { seats, owners: (0..topology.vnodes().min(vnode_of(END))).map(owners_of).collect() })
    }

    /// The same without groups that must not be used again.
    pub fn without(mut self, is_spent: impl Fn(GroupId) -> bool) -> PlacementPlan {
        for seat in &mut self.seats {
            seat.candidates.retain(|group| !is_spent(*group));
        }
        self
    }

    /// How many groups may ever end. Their numbers are not used again, and each node must keep enough to choose from.
    pub fn ended_max(&self) -> usize {
        self.owners.len() / 3
    }

    fn owners_of(&self, group: GroupId) -> impl Iterator<Item = usize> {
        self.owners[vnode_of(group) as usize].iter().map(|at| usize::from(*at))
    }

    /// The count of the core that runs a group on a node. `followed` has a count for each core of each node.
    fn followed_by<'a>(&self, at: usize, group: GroupId, followed: &'a mut [Vec<usize>]) -> &'a mut usize {
        &mut followed[at][usize::from(core_of_group(group, self.seats[at].cores))]
    }

    /// How busy the followers of a group would be: their nodes and their cores.
    fn follower_load(&self, group: GroupId, followed: &[Vec<usize>]) -> usize {
        let load = |at: usize| {
            let Seat { cores, quota, .. } = self.seats[at];
            let of_core = followed[at][usize::from(core_of_group(group, cores))] * usize::from(cores) / CORE_WEIGHT_PART;
            (followed[at].iter().sum::<usize>() + 1 + of_core) * GROUPS_MAX / quota.max(1)
        };
        self.owners_of(group).skip(1).map(load).sum()
    }

    /// The node that should lead the first group, beside the `current` partitions of a spread database: an owner of it that lacks a group.
    /// `leader` leads it now, and keeps it if it can.
    pub fn leader_of_first(&self, current: &[u16], leader: NodeId) -> Option<NodeId> {
        let lacks = |seat: &&Seat| seat.has_first && seat.take_from(current).count() < seat.quota;
        let of_leader = self.seats.iter().find(|seat| seat.node == leader && seat.quota > 0);
        of_leader.filter(lacks).or_else(|| self.seats.iter().find(lacks)).or(of_leader).map(|seat| seat.node)
    }

    /// The partitions that a spread database should have beside its home. It has `current` now, `founded` are all groups that exist, and
    /// `leader` leads the first group.
    ///
    /// A partition keeps its position if it can, because that decides its slots. The first group counts for a node that lacks one. So the
    /// result stays the same when that group gets another leader.
    pub fn choose(&self, current: &[u16], founded: &[GroupId], leader: NodeId) -> Vec<GroupId> {
        let mut led: Vec<Vec<GroupId>> = self.seats.iter().map(|seat| seat.take_from(current).take(seat.quota).collect()).collect();
        let with_first = self.leader_of_first(current, leader);
        let mut room = GROUPS_MAX.saturating_sub(founded.len());
        let mut followed: Vec<_> = self.seats.iter().map(|seat| vec![0; seat.cores.into()]).collect();
        for at in self.owners_of(FIRST).filter(|at| with_first != Some(self.seats[*at].node)) {
            *self.followed_by(at, FIRST, &mut followed) += 1;
        }
        for group in led.iter().flatten() {
            self.owners_of(*group).skip(1).for_each(|at| *self.followed_by(at, *group, &mut followed) += 1);
        }
        for (index, seat) in self.seats.iter().enumerate().cycle().take(ROUNDS * self.seats.len()) {
            let (led, leads_first) = (&mut led[index], with_first == Some(seat.node));
            let quota = seat.quota - usize::from(leads_first);
            led.truncate(quota);
            for group in led.extract_if(.., |group| !current.contains(group)) {
                room += usize::from(!founded.contains(&group));
                self.owners_of(group).skip(1).for_each(|at| *self.followed_by(at, group, &mut followed) -= 1);
            }
            while led.len() < quota
                && let Some(group) = seat.next(led, founded, leads_first, |group| self.follower_load(group, &followed))
                && (room > 0 || founded.contains(&group))
            {
                room -= usize::from(!founded.contains(&group));
                self.owners_of(group).skip(1).for_each(|at| *self.followed_by(at, group, &mut followed) += 1);
                led.push(group);
            }
        }
        in_order_of(current, &led.concat())
    }
}

impl Seat {
    fn take_from<'a>(&'a self, groups: &'a [u16]) -> impl Iterator<Item = GroupId> + 'a {
        groups.iter().copied().filter(|group| self.candidates.binary_search(group).is_ok())
    }

    /// Another group for this node: one that exists, or else one on its least used core, with the least busy followers. The first group
    /// runs on the last core.
    fn next(&self, led: &[GroupId], founded: &[GroupId], leads_first: bool, follower_load: impl Fn(GroupId) -> usize) -> Option<GroupId> {
        let core = |group: GroupId| core_of(vnode_of(group), self.cores);
        let load = |at: u16| led.iter().filter(|group| core(**group) == at).count() + usize::from(leads_first && at + 1 == self.cores);
        self.candidates
            .iter()
            .copied()
            .filter(|group| !led.contains(group))
            .min_by_key(|group| (!founded.contains(group), load(core(*group)), follower_load(*group)))
    }
}

/// Sorts `wanted` so that as many as possible keep their positions in `current`.
fn in_order_of(current: &[u16], wanted: &[GroupId]) -> Vec<GroupId> {
    let stays = &current[..current.len().min(wanted.len())];
    let mut others = wanted.iter().copied().filter(|group| !stays.contains(group));
    let at = |at: usize| stays.get(at).copied().filter(|group| wanted.contains(group)).or_else(|| others.next());
    (0..wanted.len()).filter_map(at).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::NodeSpec;
    use ringkv_base::limits::RF_DEFAULT;

    fn seats(nodes: u64, cores: u16) -> PlacementPlan {
        let spec = |id| NodeSpec { id, native: format!("n:{id}"), gossip: format!("g:{id}"), cores, weight: 1, rack: String::new() };
        let topology = Topology::found(7, VNODES_DEFAULT, (1..=nodes).map(spec).collect()).and_then(|topology| topology.founded());
        PlacementPlan::of(&topology.expect("it is sound")).expect("nothing moves")
    }

    fn led(seats: &PlacementPlan, groups: &[GroupId]) -> Vec<usize> {
        seats.seats.iter().map(|seat| seat.take_from(groups).count()).collect()
    }

    #[test]
    fn each_core_leads_one_group_and_the_first_group_counts() {
        let seats = seats(3, 4);
        let chosen = seats.choose(&[], &[], 2);
        assert_eq!(led(&seats, &chosen), [4, 3, 4]);
        assert!(chosen.iter().all(|group| is_group(*group) && group_of(*group) == *group && vnode_of(*group) > 0));
        let mut cores: Vec<u16> = seats.seats[1].take_from(&chosen).map(|group| core_of(vnode_of(group), 4)).collect();
        cores.sort_unstable();
        assert_eq!(cores, [0, 1, 2]);
        assert_eq!(seats.choose(&chosen, &chosen, 3), chosen, "a failover of the first group moves no key");
        assert_eq!([1, 2, 3].map(|leader| seats.leader_of_first(&chosen, leader)), [Some(2); 3], "it goes back");
    }

    #[test]
    fn a_new_node_gets_its_share_and_others_keep_their_positions() {
        let before = seats(3, 2).choose(&[], &[], 3);
        let more = seats(4, 2);
        let after = more.choose(&before, &before, 3);
        assert_eq!(after.len(), 7);
        assert_eq!(led(&more, &after).iter().filter(|count| **count == 2).count(), 3);
        assert!(before.iter().enumerate().all(|(at, group)| after[at] == *group || !after.contains(group)));
        assert_eq!(more.choose(&after, &after, 1), after);
    }

    #[test]
    fn partitions_of_a_single_node_give_way_and_idle_groups_are_used_again() {
        let seats = seats(2, 1);
        let idle = *seats.seats[1].candidates.last().expect("it is the first owner of some");
        assert_eq!(seats.choose(&[1, 2, 3], &[idle], 1), [idle]);
        assert_eq!(in_order_of(&[300, 301, 302, 303], &[303, 300, 302]), [300, 303, 302]);
        assert_eq!(seats.choose(&[], &[4000; GROUPS_MAX], 1), [0_u16; 0], "no more groups can be founded");
    }

    #[test]
    fn the_nodes_of_a_small_cluster_get_the_same_number_of_replicas() {
        for (nodes, cores) in (4..=7).flat_map(|nodes| [(nodes, 1), (nodes, 2)]) {
            let seats = seats(nodes, cores);
            for leader in seats.owners_of(FIRST) {
                let mut replicas = vec![0; nodes as usize];
                let groups = seats.choose(&[], &[], seats.seats[leader].node).into_iter().chain([FIRST]);
                groups.flat_map(|group| seats.owners_of(group)).for_each(|at| replicas[at] += 1);
                assert_eq!(replicas, vec![RF_DEFAULT * usize::from(cores); nodes as usize]);
            }
        }
    }

    #[test]
    fn no_node_has_many_more_replicas_than_its_share() {
        for (nodes, cores) in [(6, 1), (8, 4), (20, 16)] {
            let seats = seats(nodes, cores);
            let mut replicas = vec![vec![0; cores.into()]; nodes as usize];
            for group in seats.choose(&[], &[], 1).into_iter().chain([FIRST]) {
                seats.owners_of(group).for_each(|at| *seats.followed_by(at, group, &mut replicas) += 1);
            }
            assert!(replicas.iter().flatten().all(|count| *count <= RF_DEFAULT + 2), "a core has too many: {replicas:?}");
            let replicas: Vec<usize> = replicas.iter().map(|cores| cores.iter().sum()).collect();
            let share = RF_DEFAULT * usize::from(cores);
            assert!(replicas.iter().all(|count| *count <= share + share.div_ceil(20)), "{nodes} nodes of {cores} cores: {replicas:?}");
        }
    }
}
