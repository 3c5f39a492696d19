//! The requests that one client has in flight.

use crate::ledger::{ReadTicket, WriteTicket};
use crate::plan::{OpKind, RMW};

/// A request that is due, or will be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Planned {
    pub at_ns: u64,
    pub key: u64,
    pub kind: OpKind,
    /// It is the get or the put of a read-modify-write. Both have the same planned time.
    pub is_rmw: bool,
}

impl Planned {
    /// The index in `KINDS` under which it counts.
    pub fn counted_kind(&self) -> usize {
        if self.is_rmw { RMW } else { self.kind as usize }
    }
}

/// A request in flight.
#[derive(Clone, Copy, Debug)]
pub struct Slot {
    pub planned: Planned,
    pub write: WriteTicket,
    pub read: ReadTicket,
    generation: u32,
    is_used: bool,
}

/// Requests in flight, found again by the id that their answers carry.
#[derive(Debug)]
pub struct Slots {
    slots: Vec<Slot>,
    free: Vec<u32>,
    /// When a slot last became free while all were taken.
    pub freed_ns: u64,
}

impl Slots {
    pub fn new(inflight_max: usize) -> Slots {
        let planned = Planned { at_ns: 0, key: 0, kind: OpKind::Get, is_rmw: false };
        let slot = Slot { planned, write: WriteTicket::default(), read: ReadTicket::default(), generation: 0, is_used: false };
        Slots { slots: vec![slot; inflight_max], free: (0..inflight_max as u32).rev().collect(), freed_ns: 0 }
    }

    pub fn inflight(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    pub fn has_room(&self) -> bool {
        !self.free.is_empty()
    }

    /// Takes a slot; there must be one. Returns the request's id.
    pub fn take(&mut self, planned: Planned, write: WriteTicket, read: ReadTicket) -> u64 {
        let index = self.free.pop().expect("has_room was asked");
        let slot = &mut self.slots[index as usize];
        let generation = slot.generation.wrapping_add(1);
        *slot = Slot { planned, write, read, generation, is_used: true };
        u64::from(generation) << 32 | u64::from(index)
    }

    /// What is in flight under an id.
    pub fn get(&self, id: u64) -> Option<Slot> {
        let slot = self.slots.get((id & 0xFFFF_FFFF) as usize)?;
        (slot.is_used && u64::from(slot.generation) == id >> 32).then_some(*slot)
    }

    /// Gives a slot back; `get` must have found it.
    pub fn release(&mut self, id: u64, now_ns: u64) {
        let index = (id & 0xFFFF_FFFF) as u32;
        let slot = &mut self.slots[index as usize];
        assert!(slot.is_used, "slot {index} is free already");
        slot.is_used = false;
        if self.free.is_empty() {
            self.freed_ns = now_ns;
        }
        self.free.push(index);
    }

    pub fn open(&self) -> impl Iterator<Item = &Slot> {
        self.slots.iter().filter(|slot| slot.is_used)
    }

    /// Gives all slots back; what was in flight.
    pub fn drain(&mut self) -> Vec<Slot> {
        let lost = self.open().copied().collect();
        self.slots.iter_mut().for_each(|slot| slot.is_used = false);
        self.free = (0..self.slots.len() as u32).rev().collect();
        lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_finds_its_request_and_only_once() {
        let mut slots = Slots::new(2);
        let planned = |key| Planned { at_ns: 0, key, kind: OpKind::Get, is_rmw: false };
        let first = slots.take(planned(1), WriteTicket::default(), ReadTicket::default());
        let second = slots.take(planned(2), WriteTicket::default(), ReadTicket::default());
        assert!(!slots.has_room());
        assert_eq!(slots.get(first).unwrap().planned.key, 1);
        slots.release(first, 77);
        assert_eq!((slots.freed_ns, slots.inflight()), (77, 1));
        assert!(slots.get(first).is_none(), "a second answer");
        let third = slots.take(planned(3), WriteTicket::default(), ReadTicket::default());
        assert!(slots.get(first).is_none() && slots.get(third).is_some(), "the slot is taken by another");
        assert!(slots.get(999).is_none());
        assert_eq!(slots.drain().len(), 2);
        assert!(slots.get(second).is_none() && slots.inflight() == 0);
    }
}
