//! A node that joins the group and loses its disk, again and again, as a learner or as a voter. Each time it says nothing until the leader
//! that holds the lease has admitted it (`Group::admit_empty`) and has given it a copy.

use super::{NODES, Node, Planted, Theme, World, id, some_owners};
use crate::raft::Group;
use crate::raft::members::Members;
use crate::raft::message::NodeId;
use crate::raft::recover::Start;
use crate::raft::seal::Durable;
use ringkv_base::prng::Prng;

/// The node that loses its disk.
pub(super) const WIPED: usize = NODES - 1;

/// Owners that keep a majority without the node.
pub(super) fn enough_owners(prng: &mut Prng) -> Vec<NodeId> {
    std::iter::repeat_with(|| some_owners(prng)).find(|owners| owners.len() >= 3).expect("it goes on until there are some")
}

impl World {
    pub(in crate::raft) fn with_wipes(seed: u64) -> World {
        let mut world = World::among(Prng::new(seed), vec![1, 2, 3], Theme::Members, None);
        world.has_wipes = true;
        world.owners.push(vec![1, 2, id(WIPED)]);
        world
    }

    pub(super) fn step_wipes(&mut self, at: usize) {
        match self.prng.below(400) {
            0 if self.nodes[WIPED].group.last().index > 0 => self.wipe(),
            1..40 => self.admit(at),
            _ => {}
        }
    }

    pub(super) fn is_newcomer(&self, at: usize) -> bool {
        self.has_wipes && self.planted != Some(Planted::NewcomerVotes) && at == WIPED && self.nodes[at].group.last().index == 0
    }

    /// Its connections end with it, so nothing that it has sent arrives later.
    pub(super) fn wipe(&mut self) {
        let old = &self.nodes[WIPED];
        let what = if old.group.members().is_voter(id(WIPED)) { "wiped voter" } else { "wiped learner" };
        self.nodes[WIPED] = Node { lives: old.lives + 1, ..Node::new(Group::new(id(WIPED), Start::default()), Start::default()) };
        [&mut self.net, &mut self.late].into_iter().for_each(|sent| sent.retain(|(from, ..)| *from != id(WIPED)));
        self.saw(what);
    }

    /// The newcomer asks a node for a copy. A lease tells that node that there is no later leader.
    pub(super) fn admit(&mut self, at: usize) {
        let has_lease = self.leaders.last_key_value() == Some((&self.nodes[at].group.term(), &id(at)));
        if !self.is_newcomer(WIPED) || !self.nodes[WIPED].is_up || !self.nodes[at].is_up || !has_lease {
            return;
        }
        let leader = &mut self.nodes[at];
        let is_admitted = leader.group.admit_empty(id(WIPED), &mut leader.out);
        self.settle(at);
        self.flush(at, true);
        let leader = &self.nodes[at];
        let Some(start) = leader.group.start(Durable::up_to(leader.flushed)).filter(|_| is_admitted) else { return };
        let (data, lives, ballot) = (leader.data.clone(), self.nodes[WIPED].lives, self.nodes[WIPED].group.ballot());
        let mut group = Group::new(id(WIPED), start.clone());
        group.remember(ballot);
        self.nodes[WIPED] = Node { lives, data: data.clone(), stored: (start.clone(), data), ..Node::new(group, start) };
        self.saw("admitted");
    }

    /// Whether these members follow from `Group::admit_empty`: the owners without the node, at the epoch before theirs.
    pub(super) fn is_removal(&self, members: &Members) -> bool {
        let voters = if members.is_joint() { &members.next } else { &members.voters };
        let is_rest = |owners: &Vec<NodeId>| owners.contains(&id(WIPED)) && owners.iter().filter(|node| **node != id(WIPED)).eq(voters);
        self.has_wipes && self.owners.get(members.epoch as usize + 1).is_some_and(is_rest)
    }
}
