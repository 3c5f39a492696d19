//! Going on without nodes that never come back, where those that are left are too few to decide or to have everything: the only change
//! that no majority decides. An operator asks for it, and is told what may be lost.
//!
//! **Eras.** It cannot be known what the lost nodes decided last, so the next topology has an epoch that they cannot have reached, one
//! of the next era's first. The low digits are those of the node that was asked, so that two operators at two nodes make two epochs, and
//! the higher one stays.
//!
//! **Who owns what.** What is left of a vnode's replicas owns it, and what that has counts as complete. The usual moves then make new
//! copies. A vnode without any begins anew, empty.
//!
//! No node may become a replica of data that survives elsewhere, except by a move. Its absent keys would count as deleted below the floor
//! (G4). So the fourth and fifth owners never move up: they are dropped if nothing has five replicas, and else stay *partial*.

use super::around::list_of;
use crate::coordinator::Planted;
use crate::placement::{UNOWNED, place};
use crate::quorum::majority;
use crate::topology::{NodeState, Refused, Topology, prefix};
use ringkv_base::limits::{RF_DEFAULT, RF_MAX};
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
    /// Vnodes of which all three replicas are lost. Data with five may survive there.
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
    /// How often the cluster has gone on without nodes that were lost.
    pub fn era(&self) -> u64 {
        era(self.epoch)
    }

    /// What follows where nodes `lost` never come back, as node `asked` has it, and what that costs.
    ///
    /// # Errors
    /// `UnknownNode`; `NobodyLeft`; `NotNeeded` where nothing is lost by the usual changes.
    pub fn without(&self, lost: &[u64], asked: u64, planted: Option<Planted>) -> Result<(Topology, Damage), Refused> {
        if let Some(id) = lost.iter().copied().find(|id| self.index_of(*id).is_none()) {
            return Err(Refused::UnknownNode { id });
        }
        let is_left: Vec<bool> = self.nodes.iter().map(|node| !lost.contains(&node.spec.id)).collect();
        let mut next = Topology { epoch: (era(self.epoch) + 1) * ERA_EPOCHS + u64::from(asked as u16), ..self.clone() };
        next.pending.clear();
        next.partial.clear();
        next.next_group_size = None;
        next.settings.resize = None;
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
        let mut needs_it = false;
        for vnode in 0..self.vnodes() {
            let (three, all) = (self.replicas(vnode, RF_DEFAULT), self.replicas(vnode, self.largest_factor()));
            let (mut first, mut others) = (left_of(three.owners), left_of(&all.owners[three.owners.len()..]));
            let has_majority = |owners: &[u16]| left_of(owners).len() >= majority(owners.len());
            let is_certain = has_majority(three.owners) && has_majority(all.owners);
            let is_gone = first.is_empty();
            if is_gone {
                // A node that was taking it over may have a part of it.
                let is_safe = |taker: &u16| others.is_empty() || others.contains(taker);
                first.extend(left_of(three.pending.unwrap_or_default()).into_iter().find(is_safe));
                others.retain(|other| !first.contains(other));
            }
            if Planted::LostPromotesSpares.is_in(planted) {
                (first, others) = (left_of(self.replicas(vnode, RF_MAX).owners), Vec::new());
            }
            if (1..RF_DEFAULT).contains(&first.len()) && !others.is_empty() {
                next.partial.push((vnode, first.len() as u8));
            }
            damage.gone += u32::from(is_gone);
            damage.uncertain += u32::from(!is_gone && !is_certain);
            needs_it |= !has_majority(three.owners) || !has_majority(all.owners);
            next.owners[vnode as usize] = list_of(first.iter().chain(&others));
        }
        let members = |topology: &Topology| topology.members().count();
        let can_decide = self.members().filter(|node| !lost.contains(&node.spec.id)).count() >= majority(members(self));
        if can_decide && !needs_it {
            return Err(Refused::NotNeeded);
        }
        next.since.fill(next.epoch);
        let placed = place(&next.seats()?, &next.owners);
        for (vnode, list) in (0u32..).zip(placed) {
            if next.owners[vnode as usize] == UNOWNED {
                next.owners[vnode as usize] = list;
            } else if next.owners[vnode as usize] != list || next.partial_of(vnode).is_some() {
                next.pending.push((vnode, list));
            }
        }
        next.is_sound().map_err(|why| Refused::Node { why })?;
        Ok((next, damage))
    }

    /// Whether new replicas of a vnode must copy from every owner. If three of five are left, a write may be on only one of them.
    pub fn needs_every_owner(&self, vnode: u32, rf: usize) -> bool {
        let replicas = self.replicas(vnode, rf);
        let grows = replicas.pending.is_some_and(|pending| pending.len() > replicas.owners.len());
        era(self.epoch) > 0 && grows && replicas.owners.len() == RF_DEFAULT && self.nodes.iter().all(|node| node.state == NodeState::Member)
    }

    pub(super) fn has_sound_partial_owners(&self) -> bool {
        let is_sound = |(vnode, left): &(u32, u8)| {
            self.owners.get(*vnode as usize).is_some_and(|list| (1..prefix(list, RF_DEFAULT).len()).contains(&usize::from(*left)))
        };
        let may_have_some = self.has_factor(RF_MAX);
        (may_have_some || self.partial.is_empty()) && self.partial.is_sorted_by(|a, b| a.0 < b.0) && self.partial.iter().all(is_sound)
    }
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
        let (next, damage) = three.without(&[1, 3], 2, None).expect("one is left");
        assert_eq!((damage.vnodes, damage.uncertain, damage.gone, damage.has_singles), (64, 64, 0, false));
        assert_eq!((era(next.epoch()), next.epoch() % ERA_EPOCHS, next.moving().len()), (1, 2, 0));
        assert!((0..64).all(|vnode| ids(&next, next.replicas(vnode, 3).owners) == [2]));
        assert!(!three.has_forgotten(&next, 2, true, |_, _| false), "it has what it had");
        let mut bytes = Vec::new();
        encode(&next, &mut bytes);
        assert_eq!(decode(&bytes), Ok(next.clone()));
        let join =
            Change::Join(NodeSpec { id: 9, native: "10.0.0.9:1".into(), gossip: "10.0.0.9:2".into(), ..next.nodes()[0].spec.clone() });
        let grown = next.apply(&Proposal { cluster: 1, vnodes: 64, epoch: next.epoch(), change: join });
        assert_eq!(grown.map(|grown| grown.moving().len()), Ok(64), "and others join it");
    }

    fn changed(topology: &Topology, change: Change) -> Topology {
        topology.apply(&Proposal { cluster: 1, vnodes: 64, epoch: topology.epoch(), change }).expect("the change is possible")
    }

    fn holders(topology: &Topology, vnode: u32, rf: usize) -> Vec<u64> {
        ids(topology, topology.replicas(vnode, rf).owners)
    }

    /// Seven nodes, without and with data of five replicas.
    fn sevens() -> [Topology; 2] {
        let three = founded(7);
        [changed(&three, Change::Factor { rf: 5 }), three]
    }

    #[test]
    fn exactly_the_survivors_that_have_a_copy_own_it() {
        for before in sevens() {
            for lost in
                (0u32..127).filter(|set| set.count_ones() >= 2).map(|set| Vec::from_iter((1..=7).filter(|id| set >> (id - 1) & 1 == 1)))
            {
                let asked = (1..=7).find(|id| !lost.contains(id)).expect("one is left");
                let (next, damage) = before.without(&lost, asked, None).expect("two lost nodes share a vnode");
                let left = |vnode, rf| Vec::from_iter(holders(&before, vnode, rf).into_iter().filter(|id| !lost.contains(id)));
                for (vnode, rf) in (0..64).flat_map(|vnode| before.factors().map(move |rf| (vnode, rf))) {
                    assert!(left(vnode, rf).is_empty() || holders(&next, vnode, rf) == left(vnode, rf), "{lost:?}: vnode {vnode}");
                }
                let with_copies = |count| (0..64).filter(|vnode| left(*vnode, 3).len() == count).count() as u32;
                assert!(damage.gone == with_copies(0) && damage.uncertain >= with_copies(1), "{lost:?}: {damage}");
                let mut bytes = Vec::new();
                encode(&next, &mut bytes);
                assert_eq!(decode(&bytes).as_ref(), Ok(&next));
                assert!(next.nodes().iter().all(|node| !before.has_forgotten(&next, node.spec.id, true, |_, _| false)));
            }
        }
    }

    #[test]
    fn partial_owners_take_the_first_three_copies_over_also_after_a_cancel() {
        let [five, _] = sevens();
        let (next, _) = five.without(&[2, 4], 1, None).expect("five are left");
        let (vnode, _) = *next.partial.iter().find(|(_, left)| *left == 1).expect("both were among the first three of some vnode");
        assert!(next.needs_every_owner(vnode, 5) && !next.needs_every_owner(vnode, 3));
        let cancelled = changed(&next, Change::Cancel);
        assert_eq!((holders(&cancelled, vnode, 3).len(), cancelled.group_replicas(vnode).owners.len()), (1, 1));
        assert!(cancelled.bad_placement().is_some_and(|bad| bad.remedy.ends_with("rebalance")));
        let moving = changed(&cancelled, Change::Rebalance);
        let whole = changed(&moving, Change::MoveDone { vnodes: moving.moving().collect() });
        assert!((0..64).all(|vnode| (holders(&whole, vnode, 3).len(), holders(&whole, vnode, 5).len()) == (3, 5)));
    }

    #[test]
    fn what_the_usual_changes_can_do_is_left_to_them() {
        let three = founded(3);
        assert_eq!(three.without(&[2], 1, None), Err(Refused::NotNeeded));
        assert_eq!(three.without(&[1, 2, 3], 1, None), Err(Refused::NobodyLeft));
        assert_eq!(three.without(&[4], 1, None), Err(Refused::UnknownNode { id: 4 }));
    }
}
