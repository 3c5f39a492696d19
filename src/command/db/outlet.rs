//! Takes a large reply out of its command in pieces, so that memory never holds all of it.
//!
//! Such a command has `Flag::Streams`. It writes each header before the elements, and calls `Quota::pass_on` between them.

use crate::db::framing::Framing;
use crate::db::stress::{self, Size};
use crate::db::{Db, Done, damaged};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

const PIECE_BYTES: usize = 256 * 1024;

/// The pieces of one reply that its reader has not taken yet.
#[derive(Debug, Default)]
pub struct Outlet {
    pieces: RefCell<VecDeque<Vec<u8>>>,
    framing: RefCell<Framing>,
}

/// The size from which bytes make a piece.
pub(crate) fn piece_bytes() -> usize {
    stress::size(Size::Reply, PIECE_BYTES)
}

impl Outlet {
    /// Makes a piece of all these bytes.
    pub fn push(&self, bytes: &mut Vec<u8>) {
        if !bytes.is_empty() {
            self.framing.borrow_mut().feed(bytes);
            self.pieces.borrow_mut().push_back(std::mem::take(bytes));
        }
    }

    pub fn pop(&self) -> Option<Vec<u8>> {
        self.pieces.borrow_mut().pop_front()
    }

    /// Call it after the last piece.
    ///
    /// # Errors
    /// The pieces were not exactly one reply, so the data is damaged.
    pub fn check(&self) -> Done {
        if self.framing.borrow().is_whole() { Ok(()) } else { Err(damaged()) }
    }
}

impl Db<'_> {
    /// The next command passes its reply to this outlet. That reply may have `quota_bytes`.
    pub fn stream_to(&mut self, outlet: Rc<Outlet>, quota_bytes: usize) {
        (self.writes.outlet, self.writes.quota_bytes) = (Some(outlet), quota_bytes);
    }
}
