//! How many replicas the Raft groups have: three or five. All databases and strict namespaces share the groups, and so the number.
//!
//! A change is an ordinary move of every vnode. The vnode's group changes its voters, and then the vnode flips to the new size. So a
//! cancelled change leaves vnodes of both sizes.
//!
//! A size is always one of the replication factors. So the rules for lost disks (M3) and lost nodes cover every voter.

use crate::quorum::Replicas;
use crate::topology::{Refused, Topology, prefix};
use ringkv_base::limits::{RF_DEFAULT, RF_MAX};

const SIZES: [usize; 2] = [RF_DEFAULT, RF_MAX];

impl Topology {
    /// How many replicas every database and strict namespace has, if there are so many nodes.
    pub fn least_group_size(&self) -> usize {
        self.group_sizes.iter().min().map_or(RF_DEFAULT, |size| usize::from(*size))
    }

    /// Differs from the least size during a change, and after a cancelled one.
    pub fn largest_group_size(&self) -> usize {
        self.group_sizes.iter().chain(&self.next_group_size).max().map_or(RF_DEFAULT, |size| usize::from(*size))
    }

    pub(super) fn group_size(&self, vnode: u32) -> usize {
        self.group_sizes[vnode as usize].into()
    }

    pub(super) fn coming_group_size(&self, vnode: u32) -> usize {
        self.next_group_size.map_or(self.group_size(vnode), usize::from)
    }

    /// The replicas of a vnode's group. There are pending ones whenever the vnode moves.
    pub(crate) fn group_replicas(&self, vnode: u32) -> Replicas<'_> {
        let pending = self.pending_of(vnode).map(|pending| prefix(pending, self.coming_group_size(vnode)));
        Replicas { owners: self.owners_for(vnode, self.group_size(vnode)), pending }
    }

    pub(super) fn resize_groups(&mut self, replicas: usize) -> Result<(), Refused> {
        let refuse = |why| Err(Refused::GroupSize { why });
        if !SIZES.contains(&replicas) {
            return refuse("databases and strict namespaces have 3 or 5 replicas");
        }
        if (self.least_group_size(), self.largest_group_size()) == (replicas, replicas) {
            return Ok(());
        }
        if replicas == RF_MAX && self.nodes.iter().filter(|node| node.spec.weight > 0).count() < RF_MAX {
            return refuse("5 replicas need 5 nodes with a weight above 0; add nodes first");
        }
        self.add_factor(replicas)?;
        self.next_group_size = Some(replicas as u8);
        self.move_towards(&self.owners.clone())
    }

    pub(super) fn has_sound_group_sizes(&self) -> bool {
        let largest = self.largest_group_size();
        let is_settled = |vnode: u32| self.group_size(vnode) == self.coming_group_size(vnode) || self.pending_of(vnode).is_some();
        self.group_sizes.iter().chain(&self.next_group_size).all(|size| SIZES.contains(&usize::from(*size)))
            && (largest == RF_DEFAULT || self.has_factor(largest))
            && (self.next_group_size.is_none() || !self.pending.is_empty() && (0..self.vnodes()).all(is_settled))
    }
}
