//! The open operations. A ticket has the index of its operation, so a lookup needs no hash and a new operation no allocation.

use super::Ticket;
use super::operation::Operation;

/// A slab that a burst has made larger shrinks again.
const KEPT_MAX: usize = 4096;

#[derive(Default)]
pub(super) struct Slab {
    entries: Vec<Option<Operation>>,
    /// The serial number of each entry's ticket, or 0 if it is free. A sweep reads only these for the free entries.
    serials: Vec<u64>,
    /// The last one is used first, since the CPU's cache has it.
    free: Vec<usize>,
}

impl Slab {
    pub(super) fn len(&self) -> usize {
        self.entries.len() - self.free.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// `make` lets the compiler build the operation in its place.
    #[inline]
    pub(super) fn insert(&mut self, serial: u64, make: impl FnOnce() -> Operation) -> Ticket {
        let index = self.free.pop().unwrap_or_else(|| {
            self.entries.push(None);
            self.serials.push(0);
            self.entries.len() - 1
        });
        self.entries[index].get_or_insert_with(make);
        self.serials[index] = serial;
        Ticket(serial, index)
    }

    #[inline]
    pub(super) fn get(&self, &Ticket(serial, index): &Ticket) -> Option<&Operation> {
        self.entries.get(index)?.as_ref().filter(|_| self.serials[index] == serial)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, &Ticket(serial, index): &Ticket) -> Option<&mut Operation> {
        self.entries.get_mut(index)?.as_mut().filter(|_| self.serials[index] == serial)
    }

    #[inline]
    pub(super) fn remove(&mut self, ticket: Ticket) {
        if self.get(&ticket).is_some() {
            self.entries[ticket.1] = None;
            self.serials[ticket.1] = 0;
            self.free.push(ticket.1);
        }
        if self.is_empty() {
            self.trim();
        }
    }

    /// Frees the end of a slab that is mostly empty. New operations then get the lowest indexes, so that the rest can follow.
    pub(super) fn trim(&mut self) {
        if self.entries.len() > KEPT_MAX.max(8 * self.len()) {
            let end = self.serials.iter().rposition(|serial| *serial != 0).map_or(0, |last| last + 1);
            self.entries.truncate(end);
            self.entries.shrink_to(KEPT_MAX);
            self.serials.truncate(end);
            self.free = (0..end).rev().filter(|index| self.serials[*index] == 0).collect();
        }
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (Ticket, &mut Operation)> {
        let used = self.serials.iter().zip(&mut self.entries).enumerate().filter(|(_, (serial, _))| **serial != 0);
        used.filter_map(|(index, (serial, entry))| Some((Ticket(*serial, index), entry.as_mut()?)))
    }
}

impl std::ops::Index<&Ticket> for Slab {
    type Output = Operation;

    #[inline]
    fn index(&self, ticket: &Ticket) -> &Operation {
        self.get(ticket).expect("the operation is open")
    }
}
