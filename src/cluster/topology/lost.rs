//! Going on without nodes that never come back, where those that are left are too few to decide or to have everything: the only change
//! that no majority decides. An operator asks for it, and is told what may be lost.
//!
//! **Eras.** It cannot be known what the lost nodes decided last, so the next topology has an epoch that they cannot have reached, one
//! of the next era's first. The low digits are those of the node that was asked, so that two operators at two nodes make two epochs, and
//! the higher one stays.
//!
//! **Who owns what.** What is left of a vnode's replicas owns it, and what that has counts as complete. The usual moves then make new
//! copies. A vnode without any begins anew, empty.

use crate::placement::{NOBODY, Owners, UNOWNED, place};
use crate::quorum::majority;
use crate::topology::{NodeState, Refused, Topology};
use std::fmt;

/// Epochs of an era: no cluster changes its topology so often.
const ERA_EPOCHS: u64 = 1_000_000_000;

/// The era of an epoch: how often the cluster has gone on without nodes that were lost.
pub(crate) fn era(epoch: u64) -> u64 {
    epoch / ERA_EPOCHS
}

/// What the survivors lack.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Damage {
    pub(crate) vnodes: u32,
    /// Vnodes of which a majority of the replicas is lost, but not all.
    pub(crate) uncertain: u32,
    /// Vnodes of which all replicas are lost.
    pub(crate) gone: u32,
    /// There may be namespaces of 1 replica, of which more is lost.
    pub(crate) has_singles: bool,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Damage { vnodes, uncertain, gone, has_singles } = *self;
        write!(
            f,
            "of {vnodes} vnodes {uncertain} have lost most of their copies: the latest writes to them may be lost, and deleted keys may be \
             back; {gone} have lost all: their keys are gone"
        )?;
        if has_singles { f.write_str("; so is what namespaces of 1 replica had on the lost nodes") } else { Ok(()) }
    }
}

impl Topology {
    /// What follows where nodes `lost` never come back, as node `asked` has it, and what that costs.
    ///
    /// # Errors
    /// `UnknownNode`; `NobodyLeft`; `NotNeeded` where nothing is lost by the usual changes.
    pub fn without(&self, lost: &[u64], asked: u64) -> Result<(Topology, Damage), Refused> {
        if let Some(id) = lost.iter().copied().find(|id| self.index_of(*id).is_none()) {
            return Err(Refused::UnknownNode { id });
        }
        let is_left: Vec<bool> = self.nodes.iter().map(|node| !lost.contains(&node.spec.id)).collect();
        let mut next = Topology { epoch: (era(self.epoch) + 1) * ERA_EPOCHS + u64::from(asked as u16), ..self.clone() };
        next.pending.clear();
        next.next_group_size = None;
        next.nodes.retain(|node| !lost.contains(&node.spec.id));
        next.nodes.iter_mut().for_each(|node| node.state = NodeState::Member);
        if next.nodes.is_empty() {
            return Err(Refused::NobodyLeft);
        }
        let renamed: Vec<u16> = (0..is_left.len()).map(|at| is_left[..at].iter().filter(|left| **left).count() as u16).collect();
        let left_of = |list: &[u16]| -> Vec<u16> {
            list.iter().map(|index| usize::from(*index)).filter(|index| is_left[*index]).map(|index| renamed[index]).collect()
        };
        let mut damage = Damage { vnodes: self.vnodes(), has_singles: self.has_factor(1), ..Damage::default() };
        for vnode in 0..self.vnodes() {
            let replicas = self.replicas(vnode, ringkv_base::limits::RF_MAX);
            let mut left = left_of(replicas.owners);
            if left.is_empty() {
                // Who was taking it over has a part.
                left = left_of(replicas.pending.unwrap_or_default());
            }
            let has_majority = |rf: usize| {
                let owners = self.replicas(vnode, rf).owners;
                left_of(owners).len() >= majority(owners.len())
            };
            match left.is_empty() {
                true => damage.gone += 1,
                false => damage.uncertain += u32::from(!self.factors().filter(|rf| *rf > 1).all(has_majority)),
            }
            next.owners[vnode as usize] = list_of(&left);
        }
        let members = |topology: &Topology| topology.members().count();
        let can_decide = self.members().filter(|node| !lost.contains(&node.spec.id)).count() >= majority(members(self));
        if can_decide && (damage.uncertain, damage.gone) == (0, 0) {
            return Err(Refused::NotNeeded);
        }
        next.since.fill(next.epoch);
        let placed = place(&next.seats()?, &next.owners);
        for (vnode, list) in (0u32..).zip(placed) {
            let owners = &mut next.owners[vnode as usize];
            if *owners == UNOWNED {
                *owners = list;
            } else if *owners != list {
                next.pending.push((vnode, list));
            }
        }
        next.is_sound().map_err(|why| Refused::Node { why })?;
        Ok((next, damage))
    }
}

fn list_of(owners: &[u16]) -> Owners {
    let mut list = UNOWNED;
    list.iter_mut().zip(owners).for_each(|(slot, owner)| *slot = *owner);
    debug_assert!(!owners.contains(&NOBODY));
    list
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::codec::{decode, encode};
    use crate::topology::{Change, NodeSpec, Proposal};

    fn founded(nodes: u64) -> Topology {
        let spec = |id: u64| {
            let at = |port| format!("10.0.0.{id}:{port}");
            NodeSpec { id, native: at(7400), gossip: at(7490), cores: 1, weight: 1, rack: String::new() }
        };
        Topology::found(1, 64, (1..=nodes).map(spec).collect()).and_then(|first| first.founded()).expect("a sound cluster")
    }

    fn ids(topology: &Topology, owners: &[u16]) -> Vec<u64> {
        owners.iter().map(|index| topology.nodes()[usize::from(*index)].spec.id).collect()
    }

    #[test]
    fn the_last_of_three_goes_on_with_everything() {
        let three = founded(3);
        let (next, damage) = three.without(&[1, 3], 2).expect("one is left");
        assert_eq!((damage.vnodes, damage.uncertain, damage.gone, damage.has_singles), (64, 64, 0, false));
        assert_eq!((era(next.epoch()), next.epoch() % ERA_EPOCHS, next.moving().len()), (1, 2, 0));
        assert!((0..64).all(|vnode| ids(&next, next.replicas(vnode, 3).owners) == [2]));
        assert!(!three.has_forgotten(&next, 2, true, |_, _| false), "it has what it had");
        let mut bytes = Vec::new();
        encode(&next, &mut bytes);
        assert_eq!(decode(&bytes), Ok(next.clone()), "older programs read it, too");
        let join =
            Change::Join(NodeSpec { id: 9, native: "10.0.0.9:1".into(), gossip: "10.0.0.9:2".into(), ..next.nodes()[0].spec.clone() });
        let grown = next.apply(&Proposal { cluster: 1, vnodes: 64, epoch: next.epoch(), change: join });
        assert_eq!(grown.map(|grown| grown.moving().len()), Ok(64), "and others join it");
    }

    #[test]
    fn of_seven_three_are_lost_and_what_is_left_makes_new_copies() {
        let seven = founded(7);
        let (next, damage) = seven.without(&[2, 4, 6], 1).expect("four are left");
        let left = |vnode| ids(&seven, seven.replicas(vnode, 3).owners).into_iter().filter(|id| id % 2 == 1).count();
        let of_five = |vnode| ids(&seven, seven.replicas(vnode, 5).owners).into_iter().filter(|id| id % 2 == 1).count();
        assert_eq!(damage.uncertain as usize, (0..64).filter(|vnode| left(*vnode) < 2 && of_five(*vnode) > 0).count());
        assert!(damage.uncertain > 0 && damage.gone == 0 && next.moving().len() > 0);
        for vnode in 0..64 {
            let owners = ids(&next, next.replicas(vnode, 5).owners);
            assert!(!owners.is_empty() && owners.iter().all(|id| id % 2 == 1), "vnode {vnode}: {owners:?}");
        }
        assert!([1, 3, 5, 7].iter().all(|me| !seven.has_forgotten(&next, *me, true, |_, _| false)));
    }

    #[test]
    fn what_the_usual_changes_can_do_is_left_to_them() {
        let three = founded(3);
        assert_eq!(three.without(&[2], 1), Err(Refused::NotNeeded));
        assert_eq!(three.without(&[1, 2, 3], 1), Err(Refused::NobodyLeft));
        assert_eq!(three.without(&[4], 1), Err(Refused::UnknownNode { id: 4 }));
    }
}
