//! Suspends and resumes a long command: see `long`.

use crate::execution::queue::TicketGuard;
use crate::execution::scripting::Ended;
use ringkv_command::db::stress::{self, Path, Size};
use ringkv_command::db::{CommandError, Done, Space};
use ringkv_command::storage::nodes::Subtrees;
use std::cell::Cell;
use std::rc::Rc;

/// The work of one slice, in lookups. It takes a few milliseconds.
const SLICE: u32 = 1024;

/// Why a long command yields.
pub(crate) enum Want {
    Turn,
    Load(Vec<(Space, Vec<u8>)>),
    Store(Subtrees),
    /// Reserve the core's Lua machine, and put the reservation here.
    Machine(Rc<Cell<Option<TicketGuard>>>),
}

/// The handle with which a long command suspends its coroutine. `DatabasePart::run_long` does what it wants, and resumes it.
pub(crate) struct Yielder<'a> {
    pub inner: &'a corosensei::Yielder<(), Want>,
    pub ended: &'a Ended,
}

impl Yielder<'_> {
    /// Lets other tasks run. Returns the work that the next slice may do.
    ///
    /// # Errors
    /// The command was killed or abandoned.
    pub(crate) fn pause(&self) -> Result<u32, CommandError> {
        self.stop(Want::Turn).map(|()| stress::size(Size::Slice, SLICE as usize) as u32)
    }

    /// Waits until these keys are loaded.
    ///
    /// # Errors
    /// As `pause`.
    pub(crate) fn load(&self, missing: Vec<(Space, Vec<u8>)>) -> Done {
        self.stop(Want::Load(missing))
    }

    /// Waits until new nodes are stored.
    ///
    /// # Errors
    /// As `pause`.
    pub(crate) fn store(&self, subtrees: Subtrees) -> Done {
        stress::took(Path::StoredAhead);
        self.stop(Want::Store(subtrees))
    }

    /// Runs `script` with the core's Lua machine reserved. Only a crossing command needs this.
    ///
    /// # Errors
    /// As `pause`, or those of `script`.
    pub(crate) fn with_machine(&self, script: impl FnOnce() -> Done) -> Done {
        let reservation = Rc::default();
        self.stop(Want::Machine(Rc::clone(&reservation)))?;
        script()
    }

    /// Whether the command was killed or abandoned.
    pub(crate) fn is_ended(&self) -> bool {
        self.ended.get().is_some()
    }

    fn stop(&self, pause: Want) -> Done {
        if self.ended.get().is_none() {
            self.inner.suspend(pause);
        }
        self.ended.get().map_or(Ok(()), |why| Err(why.into()))
    }
}
