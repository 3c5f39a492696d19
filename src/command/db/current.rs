//! Decides what a key holds now. Every read of a key by a command passes `Db::current`.
//!
//! The first of these that has the key counts:
//!
//! 1. the writes of the transaction;
//! 2. the kept head, which the transaction and earlier ones may have edited in place;
//! 3. the stored cell, from the engine's memory or from a pin. Those two are equal.

use crate::db::{Db, Done, Keyspace, New, Space, Stored, Write, has_gone, live};
use ringkv_feed::change::Found;

/// How far a read searches.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Search {
    Everywhere,
    /// Only where a head can be edited in place. Nothing is shown if the key is not there.
    Editable,
}

/// Steps 2 and 3, for readers without writes of their own. It shows expired values, too.
///
/// # Errors
/// `Retry`.
#[inline]
pub fn committed(keys: &mut dyn Keyspace, key: &[u8], show: &mut dyn FnMut(Option<Stored<'_>>)) -> Done {
    below_writes(keys, (Space::Keys, key), Search::Everywhere, show)
}

#[inline]
fn below_writes(keys: &mut dyn Keyspace, (space, key): (Space, &[u8]), search: Search, show: &mut dyn FnMut(Option<Stored<'_>>)) -> Done {
    let is_kept = space == Space::Keys && keys.look_at_head(key, &mut |head| show(Some(head)))?;
    if is_kept || search == Search::Editable { Ok(()) } else { keys.look(space, key, show) }
}

impl Db<'_> {
    /// Calls `show` with the value of a key, or with `None` if it is missing or expired.
    ///
    /// # Errors
    /// `Retry`.
    #[inline]
    pub(crate) fn current(&mut self, place: (Space, &[u8]), search: Search, mut show: impl FnMut(Option<Stored<'_>>)) -> Done {
        if self.writes.recorder.as_ref().is_some_and(|recorder| recorder.tracks_keys()) {
            return self.show_and_note(place, search, &mut show);
        }
        self.show_current(place, search, show)
    }

    #[cold]
    #[inline(never)]
    fn show_and_note(&mut self, (space, key): (Space, &[u8]), search: Search, show: &mut dyn FnMut(Option<Stored<'_>>)) -> Done {
        let (now_ms, mut found) = (self.now_ms, None);
        self.show_current((space, key), search, |stored| {
            found = Some(if stored.is_some_and(|stored| !has_gone(&stored, now_ms)) { Found::Present } else { Found::Missing });
            show(stored);
        })?;
        if let (Space::Keys, Some(found)) = (space, found) {
            self.note_read(key, found);
        }
        Ok(())
    }

    #[inline(always)]
    fn show_current(&mut self, (space, key): (Space, &[u8]), search: Search, mut show: impl FnMut(Option<Stored<'_>>)) -> Done {
        let now_ms = self.now_ms;
        let deadline_ms = match self.writes.find(space, key) {
            None | Some(Write { new: New::Parts, .. }) => None,
            Some(Write { new: New::Deadline, deadline_ms, .. }) => Some(*deadline_ms),
            Some(write) => {
                show(live(write.stored(), now_ms));
                return Ok(());
            }
        };
        below_writes(self.keys, (space, key), search, &mut |stored| {
            show(live(stored.map(|stored| Stored { deadline_ms: deadline_ms.unwrap_or(stored.deadline_ms), ..stored }), now_ms));
        })
    }
}
