//! Places a change around the nodes that are down. A move to such a node would wait for it, and keep every later change waiting.
//!
//! A vnode that would wait stays where it is, if it may. Else it is placed as if the dead nodes had no weight. The result can be uneven;
//! `Change::Rebalance` evens it out when they are back.

use super::takeover::takers_among;
use super::{NodeState, Refused, Topology, prefix};
use crate::placement::{Owners, UNOWNED, place};
use ringkv_base::limits::{RF_DEFAULT, RF_MAX};

/// What a change must get along without.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outage {
    pub down: Vec<u64>,
    /// Whether a namespace of one replica exists. Its vnodes cannot leave a node that is down.
    pub has_singles: bool,
}

pub(super) fn list_of<'a>(owners: impl Iterator<Item = &'a u16>) -> Owners {
    let mut list = UNOWNED;
    list.iter_mut().zip(owners).for_each(|(slot, owner)| *slot = *owner);
    list
}

impl Topology {
    /// Reworks the moves of a change that was just made to `before`.
    pub(super) fn go_around(&mut self, before: &Topology, outage: &Outage) -> Result<(), Refused> {
        let (seats, is_down) = (self.seats()?, Vec::from_iter(self.nodes.iter().map(|node| outage.down.contains(&node.spec.id))));
        let mut live_seats = seats.clone();
        live_seats.iter_mut().zip(&is_down).filter(|(_, is_down)| **is_down).for_each(|(seat, _)| seat.weight = 0);
        if live_seats.iter().all(|seat| seat.weight == 0) {
            return Err(Refused::NobodyLeft);
        }
        let on_live = place(&live_seats, &self.owners);
        for (vnode, placed) in std::mem::take(&mut self.pending) {
            let (old, live) = (self.owners[vnode as usize], prefix(&on_live[vnode as usize], RF_MAX));
            let may_stay = |owner: &&u16| seats[usize::from(**owner)].weight > 0;
            let dead = || prefix(&old, RF_MAX).iter().filter(may_stay).filter(|owner| is_down[usize::from(**owner)]);
            let stays = prefix(&old, RF_MAX).iter().all(|owner| may_stay(&owner)).then_some(old);
            let others = [list_of(live.iter().chain(dead())), list_of(live.iter()), list_of(dead().take(1).chain(live))];
            let copies_min = prefix(&placed, RF_DEFAULT).len().min(prefix(&old, RF_DEFAULT).len());
            let fits = |list: &Owners| prefix(list, RF_MAX).len() >= copies_min && self.obstacle(vnode, list, outage).is_none();
            let chosen = match self.obstacle(vnode, &placed, outage) {
                None => placed,
                Some(refusal) => stays.into_iter().chain(others).find(fits).ok_or(refusal)?,
            };
            if chosen == old && self.partial_of(vnode).is_none() {
                self.since[vnode as usize] = before.since[vnode as usize];
            } else {
                self.pending.push((vnode, chosen));
            }
        }
        Ok(())
    }

    /// Why the move of a vnode to these owners would wait.
    fn obstacle(&self, vnode: u32, next: &Owners, outage: &Outage) -> Option<Refused> {
        let down = |index: u16| Some(self.nodes[usize::from(index)].spec.id).filter(|node| outage.down.contains(node));
        let first = self.owners[vnode as usize][0];
        if let Some(node) = down(first).filter(|_| outage.has_singles && next[0] != first && !self.is_replaced(first)) {
            return Some(Refused::OnlyCopyDown { node });
        }
        let mut takers = self.factors().flat_map(|rf| takers_among(self.owners_for(vnode, rf), prefix(next, rf), self.version));
        takers.find_map(down).map(|node| Refused::TakerDown { node })
    }

    /// Whether another node is taking this one's place.
    pub fn is_replaced(&self, index: u16) -> bool {
        let old = &self.nodes[usize::from(index)];
        old.state == NodeState::Leaving && self.nodes.iter().any(|node| node.token_id == old.token_id && node.spec.id != old.spec.id)
    }
}
