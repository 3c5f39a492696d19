//! The part of a group's log that is in memory: uncommitted entries, and committed ones that other replicas may still lack.

use super::message::{Entry, EntryId};
use std::collections::VecDeque;

#[derive(Clone, Debug)]
pub(super) struct Log<P> {
    /// The newest entry that has been dropped from memory. It is committed and applied.
    base: EntryId,
    entries: VecDeque<Entry<P>>,
}

impl<P> Log<P> {
    pub(super) fn new(base: EntryId) -> Log<P> {
        Log { base, entries: VecDeque::new() }
    }

    pub(super) fn base(&self) -> EntryId {
        self.base
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn last_index(&self) -> u64 {
        self.base.index + self.entries.len() as u64
    }

    pub(super) fn last(&self) -> EntryId {
        EntryId { term: self.entries.back().map_or(self.base.term, |entry| entry.term), index: self.last_index() }
    }

    pub(super) fn get(&self, index: u64) -> Option<&Entry<P>> {
        self.entries.get(usize::try_from(index.checked_sub(self.base.index + 1)?).ok()?)
    }

    /// The term of an entry in memory, or of the base.
    pub(super) fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.base.index { Some(self.base.term) } else { self.get(index).map(|entry| entry.term) }
    }

    pub(super) fn has(&self, id: EntryId) -> bool {
        self.term_at(id.index) == Some(id.term)
    }

    pub(super) fn push(&mut self, entry: Entry<P>) {
        self.entries.push_back(entry);
    }

    /// Removes the entry at `index` and all later ones. `index` must be after the base.
    pub(super) fn truncate(&mut self, index: u64) {
        assert!(index > self.base.index, "the base is committed");
        self.entries.truncate((index - self.base.index - 1) as usize);
    }

    /// Drops the oldest entry, which becomes the base.
    pub(super) fn release_first(&mut self) -> Option<Entry<P>> {
        let entry = self.entries.pop_front()?;
        self.base = EntryId { term: entry.term, index: self.base.index + 1 };
        Some(entry)
    }

    /// Gives the memory of an empty log back.
    pub(super) fn shrink(&mut self) {
        if self.entries.is_empty() {
            self.entries = VecDeque::new();
        }
    }

    /// The entries with their indexes, newest first.
    pub(super) fn newest_first(&self) -> impl Iterator<Item = (u64, &Entry<P>)> {
        self.entries.iter().enumerate().rev().map(|(at, entry)| (self.base.index + 1 + at as u64, entry))
    }
}
