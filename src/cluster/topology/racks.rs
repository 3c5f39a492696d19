//! Judges how the copies of a topology lie in its racks. An earlier release or a cancelled change may have left them uneven.

use crate::placement::Seat;
use crate::placement::targets::{racks, rounds};
use crate::quorum::majority;
use crate::topology::Topology;
use std::collections::{BTreeMap, BTreeSet};

/// With fewer racks, no placement survives the loss of each.
const RACKS_MIN: usize = 3;

/// What is wrong with a placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadPlacement {
    /// The vnodes that it concerns.
    pub vnodes: u32,
    pub what: String,
    pub remedy: &'static str,
}

fn copies_in(rack: u32, seats: &[Seat], owners: &[u16]) -> usize {
    owners.iter().filter(|owner| seats[usize::from(**owner)].rack == rack).count()
}

impl Topology {
    /// The ids of the nodes in each rack. Nodes without a rack are left out.
    pub fn racks(&self) -> BTreeMap<&str, BTreeSet<u64>> {
        let mut racks = BTreeMap::<_, BTreeSet<_>>::new();
        for node in self.nodes().iter().filter(|node| !node.spec.rack.is_empty()) {
            racks.entry(node.spec.rack.as_str()).or_default().insert(node.spec.id);
        }
        racks
    }

    /// The vnodes of which one rack has two copies more than another rack that has a spare node.
    pub(super) fn uneven_vnodes(&self, rf: usize) -> u32 {
        let seats = self.seats().unwrap_or_default();
        let racks = racks(&seats);
        let is_uneven = |vnode: &u32| {
            let owners = self.replicas(*vnode, rf).owners;
            let copies = |seat: usize| copies_in(seats[seat].rack, &seats, owners);
            let most = owners.iter().map(|owner| copies(usize::from(*owner))).max().unwrap_or(0);
            most > 1 && racks.iter().any(|rack| copies(rack[0]) < rack.len().min(most - 1))
        };
        if racks.len() < 2 { 0 } else { (0..self.vnodes()).filter(is_uneven).count() as u32 }
    }

    /// How many vnodes have fewer copies than the nodes could hold.
    pub fn short_vnodes(&self) -> u32 {
        let holders = self.seats().unwrap_or_default().iter().filter(|seat| seat.weight > 0).count();
        let is_short = |vnode: &u32| self.factors().any(|rf| self.replicas(*vnode, rf).owners.len() < rf.min(holders));
        (0..self.vnodes()).filter(is_short).count() as u32
    }

    /// Judges the replication factors that are in use. None while vnodes move.
    pub fn bad_placement(&self) -> Option<BadPlacement> {
        let (seats, all) = (self.seats().ok().filter(|_| self.pending.is_empty())?, self.vnodes());
        if let vnodes @ 1.. = self.short_vnodes() {
            let what = format!("{vnodes} of {all} vnodes have too few copies, since a change was cancelled or a node was down");
            return Some(BadPlacement {
                vnodes,
                what,
                remedy: "they are made when all nodes are up, or at once with ringkv cluster rebalance",
            });
        }
        if let Some((vnodes @ 1.., rf)) = self.factors().map(|rf| (self.uneven_vnodes(rf), rf)).max() {
            let what = format!("the {rf} copies of {vnodes} of {all} vnodes lie unevenly in the racks");
            return Some(BadPlacement { vnodes, what, remedy: "move them with ringkv cluster rebalance" });
        }
        let racks = racks(&seats);
        let rounds = rounds(&racks);
        let copies = self.largest_factor().min(rounds.len());
        let in_one = rounds[copies - 1].number + 1;
        (racks.len() >= RACKS_MIN && copies - in_one < majority(copies)).then(|| BadPlacement {
            vnodes: all,
            what: format!("where keys have {copies} copies, one rack has {in_one}, so they have no quorum without it"),
            remedy: "add nodes to the smaller racks",
        })
    }
}
