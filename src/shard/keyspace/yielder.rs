//! Where a long command stops, and goes on later: see `long`.

use super::scripting::Ended;
use ringkv_command::db::{CommandError, Done, Space};
use ringkv_command::nodes::Subtrees;

/// Lookups of one slice: a few milliseconds.
const SLICE: u32 = 1024;

/// What a long command stops for.
pub(crate) enum Want {
    Turn,
    Load(Vec<(Space, Vec<u8>)>),
    Store(Subtrees),
}

/// See the module.
pub(crate) struct Yielder<'a> {
    pub inner: &'a corosensei::Yielder<(), Want>,
    pub ended: &'a Ended,
}

impl Yielder<'_> {
    /// Lets others work.
    ///
    /// # Errors
    /// Somebody has ended the command.
    pub(crate) fn pause(&self) -> Result<u32, CommandError> {
        self.stop(Want::Turn).map(|()| SLICE)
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
        self.stop(Want::Store(subtrees))
    }

    /// Somebody has ended the command.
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
