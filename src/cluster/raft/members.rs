//! The members of a group, and what counts as a majority. During a membership change the configuration is *joint*: a commit or an election
//! needs a majority of the old voters and a majority of the new ones (section 6 of the Raft paper).

use super::message::NodeId;
use crate::quorum;

/// One configuration of a group. Groups with the same members can share one value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// The epoch of the topology that named the newest voters.
    pub epoch: u64,
    pub(crate) voters: Box<[NodeId]>,
    /// The new voters; empty unless the configuration is joint.
    pub(crate) next: Box<[NodeId]>,
    /// Learners receive all entries, but do not vote and do not count towards a majority.
    pub(crate) learners: Box<[NodeId]>,
}

impl Members {
    pub fn learners(&self) -> &[NodeId] {
        &self.learners
    }

    /// A configuration that is not joint and has no learners.
    pub fn new(epoch: u64, voters: &[NodeId]) -> Members {
        Members { epoch, voters: voters.into(), ..Members::default() }
    }

    pub(crate) fn is_joint(&self) -> bool {
        !self.next.is_empty()
    }

    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.next.contains(&node)
    }

    /// Whether `node` is the only voter.
    pub fn is_alone(&self, node: NodeId) -> bool {
        !self.is_joint() && *self.voters == [node]
    }

    /// All members, each once.
    pub fn all(&self) -> impl Iterator<Item = NodeId> + '_ {
        let next = self.next.iter().filter(|node| !self.voters.contains(node));
        let learners = self.learners.iter().filter(|node| !self.is_voter(**node));
        self.voters.iter().chain(next).chain(learners).copied()
    }

    /// The highest value that a majority has reached; in a joint configuration both majorities.
    pub(crate) fn reached(&self, value: impl Fn(NodeId) -> u64) -> u64 {
        let voters = reached(&self.voters, &value);
        if self.is_joint() { voters.min(reached(&self.next, &value)) } else { voters }
    }

    /// Whether a majority agrees; in a joint configuration both majorities.
    pub fn agree(&self, agrees: impl Fn(NodeId) -> bool) -> bool {
        let is_majority = |nodes: &[NodeId]| nodes.iter().filter(|node| agrees(**node)).nth(quorum::majority(nodes.len()) - 1).is_some();
        is_majority(&self.voters) && (!self.is_joint() || is_majority(&self.next))
    }

    /// The configuration that follows a joint one.
    pub(super) fn after_joint(&self) -> Members {
        Members::new(self.epoch, &self.next)
    }
}

fn reached(nodes: &[NodeId], value: &impl Fn(NodeId) -> u64) -> u64 {
    if let [one, two, three] = *nodes {
        let (one, two) = (value(one), value(two));
        return value(three).clamp(one.min(two), one.max(two));
    }
    let need = quorum::majority(nodes.len());
    let is_reached = |least: &u64| nodes.iter().filter(|node| value(**node) >= *least).count() >= need;
    nodes.iter().map(|node| value(*node)).filter(is_reached).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_joint_configuration_needs_both_majorities() {
        let mut members = Members::new(1, &[1, 2, 3]);
        assert_eq!(members.reached(|node| node * 10), 20);
        assert!(members.agree(|node| node != 2) && !members.agree(|node| node == 2));
        members.next = Box::new([3, 4, 5]);
        members.learners = Box::new([6, 4]);
        assert!(!members.agree(|node| node <= 3) && !members.agree(|node| node >= 3) && members.agree(|node| node != 2 && node != 5));
        assert_eq!(members.reached(|node| node * 10), 20);
        assert_eq!(members.all().collect::<Vec<_>>(), [1, 2, 3, 4, 5, 6]);
        assert!(!Members::default().agree(|_| true));
    }
}
