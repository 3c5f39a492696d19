//! Rule F12: which cluster may write an archive, and whether its chain goes on.

use super::{Header, SILENCE_MS};
use crate::id::Id;
use crate::state::{Point, Role, Status};

/// What an archiver knows of itself.
#[derive(Clone, Copy, Debug, Default)]
pub struct Writer {
    pub cluster: u64,
    /// A hash of its machine and of the addresses that it was given. It proves nothing, and only spares a wait after a restart.
    pub site: u64,
    /// For how long it has seen the same last segment.
    pub silent_ms: u64,
    /// The operator has handed the archive to it.
    pub takes_over: bool,
}

/// What an archiver does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The chain goes on with the changes after this point, if the source has the log's last change.
    Continue(Point),
    NewChain,
    /// The cluster records no changes now.
    AwaitSource,
    /// Another archiver may still write: that of the former source, or that of the cluster of which this one is a clone.
    AwaitFormer,
    /// The cluster was promoted or restored, and nobody has handed the archive to it.
    AwaitHandOver,
    /// The archive belongs to another cluster.
    Refuse,
}

impl Writer {
    /// `last` is the default for an empty log.
    pub fn next_step(&self, last: &Header, status: &Status) -> Step {
        let (Status { state, first, anchor, .. }, since) = (*status, Id::end_of(status.state.since));
        let is_readable = state.history != 0 && state.since != 0;
        let (is_same, is_child) = (state.history == last.end.history, state.parent.history == last.end.history && last.end.history != 0);
        // A clone has the ids of its original. Until one of them takes a write, only this tells them apart.
        let is_familiar = last.run == 0 || last.run == status.run || last.site == self.site;
        let is_free = self.takes_over || self.silent_ms >= SILENCE_MS;
        if is_readable && is_same && first <= last.end.id && (state.until == 0 || last.end.id < Id::end_of(state.until)) {
            return if is_familiar || is_free { Step::Continue(last.end) } else { Step::AwaitFormer };
        }
        let (is_promoted, is_heir) = (state.parent.history != 0, is_child && status.is_heir);
        let has_written = is_same || last.cluster == self.cluster && (!is_promoted || is_child || status.is_heir);
        let is_own = self.takes_over || last.cluster == 0 || has_written && is_familiar;
        // The log and the parent each have a stretch without changes at their end. They are equal if those overlap, behind one change.
        let changed = if anchor.is_known() { anchor.id } else { state.parent.id };
        let is_one_change = !anchor.is_known() || last.anchor.names(anchor);
        let has_same_data = is_child && is_one_change && changed <= last.end.id && last.anchor.id <= state.parent.id;
        if is_readable && (is_own || is_heir) && has_same_data && last.end.id.max(first) <= since {
            return Step::Continue(Point { history: state.history, id: since });
        }
        match () {
            () if !is_readable || state.role != Role::Source => Step::AwaitSource,
            () if is_own || is_heir && (is_free || last.end.id >= changed) => Step::NewChain,
            () if is_heir || has_written && !is_free => Step::AwaitFormer,
            () if is_child || state.is_copy() && !has_written => Step::AwaitHandOver,
            () => Step::Refuse,
        }
    }
}
