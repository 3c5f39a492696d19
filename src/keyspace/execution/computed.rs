//! What commands came to, before any of it is stored.

use crate::figures::RunCounts;
use crate::shared::Shared;
use ringkv_command::db::Writes;
use ringkv_runtime::flow::receipt::Receipt;
use std::rc::Rc;

/// The result of running commands, before it is committed. Dropping it undoes their uncommitted edits.
pub(crate) struct Computed {
    pub writes: Writes,
    /// Of everything that the commands have seen: their answers show it.
    pub seen: Receipt,
    pub ran: RunCounts,
    #[expect(dead_code, reason = "held until it is dropped")]
    pub edits: Edits,
}

/// What commands have changed in place, in what their core keeps in memory. It is undone with the end of this, unless it was stored.
pub(crate) struct Edits(pub Rc<Shared>);

impl Edits {
    /// Commands have not come to their end.
    pub(crate) fn forget(&self, writes: &mut Writes) {
        writes.clear();
        self.undo();
    }

    fn undo(&self) {
        self.0.kept.borrow_mut().undo();
        self.0.rank_indexes.borrow_mut().undo();
    }
}

impl Drop for Edits {
    fn drop(&mut self) {
        self.undo();
    }
}
