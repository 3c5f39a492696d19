//! A node whose folder was set back becomes a new owner of its own vnodes (rule I4).
//!
//! It leaves the owners of each vnode, and stays among the pending ones. So it votes on nothing until it has taken the vnode over from a
//! majority of the others (M2). Of three or five owners, every majority of the others meets every majority of all.
//!
//! The other nodes decide this without it. So it has never promised or accepted anything for the epoch that follows.
//!
//! If the node has voted on its old folder, the logs of its Raft groups may have *forked*: two replicas can have other entries under the
//! same term and index. Raft cannot notice or mend that. So these groups are founded anew on the newest log (`groups::databases`).

use super::around::list_of;
use super::settings::Fork;
use crate::topology::{Refused, Topology};
use ringkv_base::limits::{RF_DEFAULT, RF_MAX};

impl Topology {
    /// Moves that are under way go on. Those that involve the node begin again.
    pub(super) fn renew(&mut self, id: u64, has_voted: bool) -> Result<(), Refused> {
        let (node, largest) = (self.find(id)?, self.largest_factor());
        if self.resize().is_some() || self.next_group_size.is_some() {
            return Err(Refused::MovePending { vnodes: self.pending.len() });
        }
        let is_held = |vnode: &u32| self.owners_for(*vnode, largest).contains(&node);
        let is_involved = |vnode: &u32| is_held(vnode) || self.destination(*vnode).iter().take(largest).any(|index| *index == node);
        for vnode in Vec::from_iter((0..self.vnodes()).filter(is_involved)) {
            // With an even number, an earlier change may have left a write on only half of them.
            let is_short = |owners: &[u16]| owners.contains(&node) && ![RF_DEFAULT, RF_MAX].contains(&owners.len());
            if self.factors().filter(|rf| *rf > 1).any(|rf| is_short(self.owners_for(vnode, rf))) {
                return Err(Refused::TooFewCopies { id });
            }
            if let Err(at) = self.pending.binary_search_by_key(&vnode, |(vnode, _)| *vnode) {
                self.pending.insert(at, (vnode, self.owners[vnode as usize]));
            }
            self.since[vnode as usize] = self.epoch;
            self.disown(vnode, node);
        }
        if has_voted {
            self.settings.fork = Some(Fork { node: id, epoch: self.epoch });
        }
        Ok(())
    }

    /// The epoch that has renewed one of these nodes after it had voted. It is forgotten when all moves have ended.
    pub(crate) fn fork_among(&self, nodes: &[u64]) -> Option<u64> {
        self.settings.fork.filter(|fork| nodes.contains(&fork.node)).map(|fork| fork.epoch)
    }

    /// No other node moves up: it would count as an owner of data that it does not have.
    fn disown(&mut self, vnode: u32, node: u16) {
        let others = |rf| Vec::from_iter(self.owners_for(vnode, rf).iter().copied().filter(|owner| *owner != node));
        let (first, all) = (others(RF_DEFAULT), others(self.largest_factor()));
        self.owners[vnode as usize] = list_of(all.iter());
        self.partial.retain(|(other, _)| *other != vnode);
        if first.len() < all.len().min(RF_DEFAULT) {
            self.partial.insert(self.partial.partition_point(|(other, _)| *other < vnode), (vnode, first.len() as u8));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::topology::codec::{decode, encode};
    use crate::topology::takeover::all_takers;
    use crate::topology::{Change, NodeSpec, Proposal, Refused, Topology};

    fn spec(id: u64) -> NodeSpec {
        let at = |port| format!("10.0.0.{id}:{port}");
        NodeSpec { id, native: at(7400), gossip: at(7490), cores: 1, weight: 1, rack: String::new() }
    }

    fn apply(topology: &Topology, change: Change) -> Result<Topology, Refused> {
        topology.apply(&Proposal { cluster: 1, vnodes: 64, epoch: topology.epoch(), change })
    }

    fn founded(nodes: u64, factor: usize) -> Topology {
        Topology::found(1, 64, (1..=nodes).map(spec).collect()).unwrap().with_factors([factor].into_iter()).founded().unwrap()
    }

    fn renew(node: u64, has_voted: bool) -> Change {
        Change::Renew { node, has_voted }
    }

    fn finish(topology: &Topology) -> Topology {
        apply(topology, Change::MoveDone { vnodes: topology.moving().collect() }).unwrap()
    }

    #[test]
    fn the_node_takes_over_all_that_it_had_and_nobody_else_gets_a_vote() {
        for (nodes, factor) in [(3, 3), (3, 5), (4, 1), (4, 3), (5, 5), (9, 3), (9, 5)] {
            let calm = founded(nodes, factor);
            for before in [apply(&calm, Change::Join(spec(20))).unwrap(), calm] {
                // A second time is the same, because the first answer may be lost.
                let renewed = apply(&apply(&before, renew(2, true)).unwrap(), renew(2, false)).unwrap();
                assert_eq!([&renewed, &finish(&renewed)].map(|it| it.fork_among(&[2])), [Some(before.epoch() + 1), None]);
                for (vnode, rf) in (0..64).flat_map(|vnode| [(vnode, 3), (vnode, factor.max(3))]) {
                    let others = Vec::from_iter(before.replicas(vnode, rf).owners.iter().copied().filter(|index| *index != 1));
                    assert_eq!(renewed.replicas(vnode, rf).owners, others);
                    assert_eq!(renewed.destination(vnode), before.destination(vnode));
                    let comes = before.destination(vnode).iter().take(rf).any(|index| *index == 1);
                    assert!(!comes || all_takers(&renewed, vnode).contains(&2) && renewed.epoch_of(vnode) == renewed.epoch());
                }
                let mut bytes = Vec::new();
                encode(&renewed, &mut bytes);
                assert_eq!(decode(&bytes).as_ref(), Ok(&renewed));
                assert!(!Topology::unknown(1, 64).has_forgotten(&renewed, 2, false, |_, _| false), "an empty folder may start");
                assert!((1..=nodes).all(|node| !before.has_forgotten(&renewed, node, true, |_, _| false)));
                assert_eq!(finish(&renewed).short_vnodes(), 0);
            }
        }
    }

    #[test]
    fn a_node_is_not_renewed_where_the_others_may_lack_a_write() {
        let refused = |topology: &Topology| apply(topology, renew(1, false)) == Err(Refused::TooFewCopies { id: 1 });
        assert!(refused(&founded(1, 3)) && refused(&founded(2, 3)) && refused(&founded(4, 5)));
        for three_or_five in [founded(3, 3), founded(5, 5)] {
            let healing = apply(&three_or_five, renew(2, false)).unwrap();
            assert!(refused(&healing) && refused(&apply(&healing, Change::Cancel).unwrap()) && !refused(&finish(&healing)));
        }
    }
}
