//! Bugs that tests plant to check the checker. Outside tests a `Plant` takes no memory and has no bug.

/// The bugs in [`crate::line`]. Those of a driver are in the checker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Planted {
    /// A host answers with a value that is not decided.
    ShowsUndecided,
    /// A host answers before its log names the guest.
    GuestNotLogged,
    /// A row is sent before it is decided.
    DeliversUndecided,
    /// A host stores a repeated row.
    NoMark,
    /// A host acknowledges a row that it has not decided.
    AcknowledgesEarly,
    /// A coordinator settles before its fence is decided.
    SettlesEarly,
    /// A command commits with locks of an old line.
    KeepsRunning,
    /// A host goes back to an older line.
    OldLineTaken,
    /// A coordinator goes back to an older leader of the host.
    NoFence,
    /// A new leader serves before its guests have settled.
    ServesUnsettled,
}

/// A planted bug, if there is one.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Plant {
    #[cfg(test)]
    pub(crate) bug: Option<Planted>,
}

impl Plant {
    #[cfg(test)]
    pub(crate) fn has(self, bug: Planted) -> bool {
        self.bug == Some(bug)
    }

    #[cfg(not(test))]
    pub(crate) const fn has(self, _bug: Planted) -> bool {
        false
    }
}
