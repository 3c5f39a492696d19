//! Reads a part of a string that is stored whole, or none of it. The engine stores one above 64 KiB in chunks, and joining them all costs
//! far more than a command on one bit or on the deadline.

use crate::db::{CommandError, Content, Db, Done, damaged};
use std::ops::Range;

/// While a keyspace has a window, it may show only those bytes of a string.
#[derive(Clone, Debug)]
pub struct Window {
    pub bytes: Range<usize>,
    /// The length of the string, if the keyspace has done so.
    pub whole_len: Option<usize>,
}

impl Window {
    /// Those of the bytes that a string of this length has.
    pub fn within(&self, len: usize) -> Range<usize> {
        self.bytes.start.min(len)..self.bytes.end.min(len)
    }
}

impl Db<'_> {
    /// Runs `read`, which must not use the bytes of any string.
    #[inline]
    pub(crate) fn without_bytes<R>(&mut self, read: impl FnOnce(&mut Self) -> R) -> R {
        self.keys.set_window(Some(0..0));
        let found = read(self);
        self.keys.set_window(None);
        found
    }

    /// Like `want`, for keys whose values will not be read.
    pub(crate) fn want_heads<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) -> Done {
        self.without_bytes(|db| db.want(keys))
    }

    /// Calls `show` with some bytes of a string that is stored whole. They lie before its end.
    pub(crate) fn see_window<R>(&mut self, key: &[u8], bytes: Range<usize>, show: impl FnOnce(&[u8]) -> R) -> Result<R, CommandError> {
        self.keys.set_window(Some(bytes.clone()));
        // The keyspace shows the window or the whole string. If these are equally long, they are the same.
        let found = self.look(key, |stored| match stored?.content {
            Content::String(shown) if shown.len() == bytes.len() => Some(show(shown)),
            Content::String(whole) => whole.get(bytes).map(show),
            Content::Collection { .. } => None,
        });
        self.keys.set_window(None);
        found?.ok_or_else(damaged)
    }
}
