//! The open operations. A ticket has the index of its operation, so a lookup needs no hash and a new operation no allocation.

use super::Ticket;
use super::operation::Operation;

/// A slab that a burst has made larger is freed when it is empty.
const KEPT_MAX: usize = 1024;

#[derive(Default)]
pub(super) struct Slab {
    entries: Vec<Option<Operation>>,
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
    pub(super) fn insert(&mut self, make: impl FnOnce() -> Operation) -> Ticket {
        let index = self.free.pop().unwrap_or_else(|| {
            self.entries.push(None);
            self.entries.len() - 1
        });
        Ticket(self.entries[index].get_or_insert_with(make).serial, index)
    }

    #[inline]
    pub(super) fn get(&self, &Ticket(serial, index): &Ticket) -> Option<&Operation> {
        self.entries.get(index)?.as_ref().filter(|operation| operation.serial == serial)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, &Ticket(serial, index): &Ticket) -> Option<&mut Operation> {
        self.entries.get_mut(index)?.as_mut().filter(|operation| operation.serial == serial)
    }

    #[inline]
    pub(super) fn remove(&mut self, ticket: Ticket) {
        if self.get(&ticket).is_some() {
            self.entries[ticket.1] = None;
            self.free.push(ticket.1);
        }
        if self.entries.len() > KEPT_MAX && self.is_empty() {
            *self = Slab::default();
        }
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (Ticket, &mut Operation)> {
        let entries = self.entries.iter_mut().enumerate();
        entries.filter_map(|(index, entry)| entry.as_mut().map(|operation| (Ticket(operation.serial, index), operation)))
    }
}

impl std::ops::Index<&Ticket> for Slab {
    type Output = Operation;

    #[inline]
    fn index(&self, ticket: &Ticket) -> &Operation {
        self.get(ticket).expect("the operation is open")
    }
}
