//! Bounds the memory that one command takes for its answer, or for the elements that it gathers. A collection can be larger than memory,
//! and a command can name it many times. `Writes` bounds what a command writes.

use crate::db::outlet::{Outlet, piece_bytes};
use crate::db::{CommandError, Done};
use ringkv_wire::resp::Answer;
use std::rc::Rc;

/// What an element takes in an answer beside its own bytes, about.
const ANSWER_BYTES: usize = 8;
/// The same in memory: its place in a list that may be half full, and the allocator's rounding.
pub(crate) const HELD_BYTES: usize = 64;

/// Memory that is left for one purpose. `Db::quota` gives one.
#[derive(Debug)]
pub struct Quota {
    left: usize,
    max: usize,
    outlet: Option<Rc<Outlet>>,
}

impl Quota {
    pub fn new(max: usize) -> Quota {
        Quota { left: max, max, outlet: None }
    }

    #[inline]
    pub(super) fn with_outlet(self, outlet: Option<Rc<Outlet>>) -> Quota {
        Quota { outlet, ..self }
    }

    #[inline]
    pub(crate) fn is_streamed(&self) -> bool {
        self.outlet.is_some()
    }

    /// If the reply is streamed, this may take all that is written of it. No header may be cut, and no offset into `out` stays valid.
    #[inline]
    pub(crate) fn pass_on(&self, out: &mut Answer<'_>) {
        if let Some(outlet) = &self.outlet
            && out.out.len() >= piece_bytes()
        {
            outlet.push(out.out);
        }
    }

    /// Takes exactly `bytes`, for a limit with an error of its own.
    ///
    /// # Errors
    /// `error`, if fewer bytes are left.
    #[inline]
    pub(crate) fn take(&mut self, bytes: usize, error: impl FnOnce() -> CommandError) -> Done {
        self.left = self.left.checked_sub(bytes).ok_or_else(error)?;
        Ok(())
    }

    /// Counts an element that goes into the answer.
    ///
    /// # Errors
    /// The answer is too large.
    #[inline]
    pub fn answer(&mut self, bytes: usize) -> Done {
        self.left = self.left.checked_sub(bytes + ANSWER_BYTES).ok_or_else(|| answer_too_large(self.max))?;
        Ok(())
    }

    /// Counts the bytes of a long string. The longest one fits a quota of its own size.
    ///
    /// # Errors
    /// The answer is too large.
    pub(crate) fn value(&mut self, bytes: usize) -> Done {
        self.left = self.left.checked_sub(bytes).ok_or_else(|| answer_too_large(self.max))?;
        Ok(())
    }

    /// Counts an element that is copied into memory.
    ///
    /// # Errors
    /// The command has gathered too much.
    #[inline]
    pub(crate) fn hold(&mut self, bytes: usize) -> Done {
        self.left = self.left.checked_sub(bytes + HELD_BYTES).ok_or_else(|| needs_too_much(self.max))?;
        Ok(())
    }
}

#[cold]
fn answer_too_large(max: usize) -> CommandError {
    format!("ERR the answer would have more than {} MiB; the bound is a quarter of what a core has of --memory", max >> 20).into()
}

#[cold]
pub(crate) fn needs_too_much(max: usize) -> CommandError {
    format!("ERR the command would need more than {} MiB of memory", max >> 20).into()
}
