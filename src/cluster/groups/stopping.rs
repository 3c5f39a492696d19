//! Whether quorums and Raft groups go on without a pause when some nodes stop. This module is pure.
//!
//! The caller asks all replicas for their status, and takes the newest entry among them as the `goal`. The others have caught up if they
//! reach that entry within a moment. A busy group never has equal logs at one instant.

use crate::quorum::majority;
use crate::raft::message::NodeId;
use crate::topology::Topology;
use ringkv_wire::command::Level;
use ringkv_wire::relay::Status;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The nodes that an operator wants to stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stopping {
    /// The node that gets the question.
    Asked,
    Nodes(BTreeSet<NodeId>),
    Rack(String),
}

impl Stopping {
    /// Their ids. Only `me` may be outside the topology.
    ///
    /// # Errors
    /// A node or the rack is unknown.
    pub fn nodes(&self, topology: &Topology, me: NodeId) -> Result<BTreeSet<NodeId>, String> {
        match self {
            Stopping::Asked => Ok([me].into()),
            Stopping::Nodes(nodes) => match nodes.iter().find(|node| **node != me && topology.index_of(**node).is_none()) {
                Some(node) => Err(format!("there is no node {node}")),
                None => Ok(nodes.clone()),
            },
            Stopping::Rack(name) => {
                let mut racks = topology.racks();
                racks.remove(name.as_str()).ok_or_else(|| match Vec::from_iter(racks.into_keys()).join(", ").as_str() {
                    "" => format!("there is no rack {name}; no node has a rack"),
                    known => format!("there is no rack {name}; the racks are {known}"),
                })
            }
        }
    }
}

/// The share of the vnodes that cannot meet `level` without these nodes, from 0 to 1.
pub fn share_lost(topology: &Topology, stopping: &BTreeSet<NodeId>, rf: usize, level: Level) -> f64 {
    let stays = |index: u16| !stopping.contains(&topology.nodes()[usize::from(index)].spec.id);
    topology.share_of_vnodes(rf, |replicas| !replicas.can_write(level, stays))
}

/// What each replica of a group has said. A silent replica is missing.
pub type Statuses = BTreeMap<NodeId, Status>;

/// Why a group cannot do without a replica now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    Silent(NodeId),
    Behind(NodeId),
    /// The node's disk, and what is wrong with it.
    Disk(NodeId, &'static str),
    NoLeader,
    NoMajority,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::Silent(node) => write!(f, "the replica on node {node} does not answer"),
            Obstacle::Behind(node) => write!(f, "node {node} is still catching up"),
            Obstacle::Disk(node, trouble) => write!(f, "the disk of node {node} {trouble}"),
            Obstacle::NoLeader => f.write_str("there is no leader"),
            Obstacle::NoMajority => f.write_str("a partition would lose the majority of its replicas"),
        }
    }
}

/// Term and index of the newest entry that any replica has.
pub fn goal(said: &Statuses) -> (u64, u64) {
    said.values().map(|status| status.last).max().unwrap_or_default()
}

/// The first reason why the group of `owners` needs `stopping` now, if there is one.
pub fn obstacle(owners: &[NodeId], stopping: &BTreeSet<NodeId>, goal: (u64, u64), said: &Statuses) -> Option<Obstacle> {
    let staying: Vec<NodeId> = owners.iter().copied().filter(|node| !stopping.contains(node)).collect();
    if staying.len() == owners.len() {
        return None;
    }
    if staying.len() < majority(owners.len()) {
        return Some(Obstacle::NoMajority);
    }
    let of_replica = |&node: &NodeId| match said.get(&node) {
        None => Some(Obstacle::Silent(node)),
        Some(status) => {
            let is_behind = status.last < goal || status.is_in_doubt;
            status.disk.trouble().map(|trouble| Obstacle::Disk(node, trouble)).or(is_behind.then_some(Obstacle::Behind(node)))
        }
    };
    let lacks_leader = goal.1 > 0 && !said.values().any(|status| status.serves);
    staying.iter().find_map(of_replica).or(lacks_leader.then_some(Obstacle::NoLeader))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::NodeSpec;
    use ringkv_wire::relay::Disk;

    /// Node 1 leads.
    fn at(indexes: [u64; 3]) -> Statuses {
        (1..).zip(indexes).map(|(node, index)| (node, Status { last: (2, index), serves: node == 1, ..Status::default() })).collect()
    }

    fn without(stopping: NodeId, goal_index: u64, said: &Statuses) -> Option<Obstacle> {
        obstacle(&[1, 2, 3], &[stopping].into(), (2, goal_index), said)
    }

    #[test]
    fn a_group_needs_a_majority_of_its_replicas() {
        let said = at([9, 9, 9]);
        assert_eq!(obstacle(&[1, 2, 3], &[2, 3].into(), (2, 9), &said), Some(Obstacle::NoMajority));
        assert_eq!(obstacle(&[1, 2, 3, 4, 5], &[4, 5].into(), (2, 9), &said), None);
        assert_eq!(obstacle(&[4, 5, 6], &[1].into(), (2, 9), &said), None, "the group has no replica there");
    }

    #[test]
    fn one_rack_of_three_may_stop_and_one_of_two_may_not() {
        for (racks, loses) in [(3, false), (2, true)] {
            let address = |id, port| format!("10.0.0.{id}:{port}");
            let rack = |id| format!("r{}", id % racks);
            let spec = |id| NodeSpec { id, native: address(id, 1), gossip: address(id, 2), cores: 1, weight: 1, rack: rack(id) };
            let topology = Topology::found(1, 64, (1..=6).map(spec).collect()).unwrap();
            let nodes = Stopping::Rack("r1".to_owned()).nodes(&topology, 1).unwrap();
            assert_eq!((nodes.len() as u64, share_lost(&topology, &nodes, 3, Level::Quorum) > 0.0), (6 / racks, loses));
            assert!(Stopping::Rack("R1".to_owned()).nodes(&topology, 1).is_err_and(|why| why.contains("the racks are r0, r1")));
            assert_eq!(Stopping::Nodes([1, 7].into()).nodes(&topology, 1), Err("there is no node 7".to_owned()));
        }
    }

    #[test]
    fn only_the_replica_that_lags_may_stop() {
        let said = at([90, 90, 10]);
        assert_eq!(goal(&said), (2, 90));
        assert_eq!([1, 2, 3].map(|node| without(node, 90, &said)), [Some(Obstacle::Behind(3)), Some(Obstacle::Behind(3)), None]);
    }

    #[test]
    fn a_busy_group_has_caught_up_once_all_have_reached_the_goal() {
        assert_eq!(without(1, 90, &at([120, 118, 91])), None);
    }

    #[test]
    fn a_replica_that_could_not_vote_or_write_is_an_obstacle() {
        let with = |change: fn(&mut Status)| {
            let mut said = at([9, 9, 9]);
            said.entry(2).and_modify(change);
            without(1, 9, &said)
        };
        assert_eq!(with(|status| status.is_in_doubt = true), Some(Obstacle::Behind(2)));
        assert_eq!(with(|status| status.disk = Disk::Full), Some(Obstacle::Disk(2, "is full")));
        assert_eq!(with(|status| status.disk = Disk::Slow), Some(Obstacle::Disk(2, "hangs")));
        assert_eq!(with(|status| status.disk = Disk::Doubtful), None);
        let mut said = at([9, 9, 9]);
        said.remove(&1);
        assert_eq!((without(1, 9, &said), without(2, 9, &said)), (Some(Obstacle::NoLeader), Some(Obstacle::Silent(1))));
    }
}
