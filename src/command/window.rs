//! Reads a part of a long string, or none of it. The engine stores such a string in chunks, and joining them all costs far more than a
//! command on one bit or on the deadline.

use super::db::{CommandError, Content, Db, Done, Stored, WRONG_TYPE};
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

    /// Those of some bytes that a string has, and its length. A missing key is an empty string.
    ///
    /// # Errors
    /// The key holds something else.
    pub(crate) fn string_part(&mut self, key: &[u8], bytes: Range<usize>) -> Result<(Vec<u8>, usize), CommandError> {
        let window = Window { bytes: bytes.clone(), whole_len: None };
        self.keys.set_window(Some(bytes));
        // Only afterwards is it known whether these are all bytes. More than the window has are.
        let found = self.look(key, |stored| match stored {
            None => Ok((Vec::new(), None)),
            Some(Stored { content: Content::String(shown), .. }) if shown.len() > window.bytes.len() => {
                Ok((shown[window.within(shown.len())].to_vec(), Some(shown.len())))
            }
            Some(Stored { content: Content::String(shown), .. }) => Ok((shown.to_vec(), Some(shown.len()))),
            Some(_) => Err(WRONG_TYPE),
        });
        let whole_len = self.keys.set_window(None);
        Ok(match (found??, whole_len) {
            ((part, None), _) => (part, 0),
            ((part, Some(_)), Some(len)) => (part, len),
            ((part, Some(len)), None) if len > window.bytes.len() => (part, len),
            ((all, Some(len)), None) => (all[window.within(len)].to_vec(), len),
        })
    }
}
