//! Whether a Raft group goes on without a pause when one of its replicas stops. This module is pure.
//!
//! The caller asks all replicas for their status, and takes the newest entry among them as the `goal`. The others have caught up if they
//! reach that entry within a moment. A busy group never has equal logs at one instant.

use crate::raft::message::NodeId;
use ringkv_wire::relay::Status;
use std::collections::BTreeMap;
use std::fmt;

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
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::Silent(node) => write!(f, "the replica on node {node} does not answer"),
            Obstacle::Behind(node) => write!(f, "node {node} is still catching up"),
            Obstacle::Disk(node, trouble) => write!(f, "the disk of node {node} {trouble}"),
            Obstacle::NoLeader => f.write_str("there is no leader"),
        }
    }
}

/// Term and index of the newest entry that any replica has.
pub fn goal(said: &Statuses) -> (u64, u64) {
    said.values().map(|status| status.last).max().unwrap_or_default()
}

/// The first reason why the group of `owners` needs `stopping` now, if there is one.
pub fn obstacle(owners: &[NodeId], stopping: NodeId, goal: (u64, u64), said: &Statuses) -> Option<Obstacle> {
    let of_replica = |&node: &NodeId| match said.get(&node) {
        None => Some(Obstacle::Silent(node)),
        Some(status) => {
            let is_behind = status.last < goal || status.is_in_doubt;
            status.disk.trouble().map(|trouble| Obstacle::Disk(node, trouble)).or(is_behind.then_some(Obstacle::Behind(node)))
        }
    };
    let lacks_leader = goal.1 > 0 && !said.values().any(|status| status.serves);
    owners.iter().filter(|node| **node != stopping).find_map(of_replica).or(lacks_leader.then_some(Obstacle::NoLeader))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_wire::relay::Disk;

    /// Node 1 leads.
    fn at(indexes: [u64; 3]) -> Statuses {
        (1..).zip(indexes).map(|(node, index)| (node, Status { last: (2, index), serves: node == 1, ..Status::default() })).collect()
    }

    fn without(stopping: NodeId, goal_index: u64, said: &Statuses) -> Option<Obstacle> {
        obstacle(&[1, 2, 3], stopping, (2, goal_index), said)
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
