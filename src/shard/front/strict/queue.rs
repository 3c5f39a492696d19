//! The native requests for strict namespaces that wait on one core: see `lanes`.

use super::translate::Shape;
use ringkv_acl::UserId;
use ringkv_base::time::Mono;
use ringkv_command::table::{CommandSpec, Flag, How};
use ringkv_runtime::conn::Kept;
use ringkv_runtime::ticket::Ticket;
use ringkv_spread::PartitionId;
use ringkv_wire::resp::OwnedArgs;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};

/// The requests of one connection for one partition. They run in their order, and no other lane waits for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lane {
    /// 0: the node's own requests.
    pub connection: u32,
    pub volume: u8,
    pub partition: PartitionId,
    /// They are reads that any replica may answer.
    pub is_nearest: bool,
}

/// A request, as a command.
pub(super) struct Job {
    pub ticket: Ticket,
    pub shape: Shape,
    pub row: &'static CommandSpec,
    pub args: OwnedArgs,
    /// Its connection has checked the rights. So only a script runs as another user than `NODE`.
    pub user: UserId,
    pub deadline: Mono,
    /// It needs a session of its own, because it may wait or have keys of other partitions.
    pub is_apart: bool,
    /// It is a read at level `one`, and has not been to the leader yet.
    pub may_go_back: bool,
    /// The client has its answer.
    pub is_over: Cell<bool>,
    pub _bytes: Option<Kept>,
}

impl Job {
    pub(super) fn may_write(&self) -> bool {
        self.row.is_write || self.is_script() && !self.row.has_flag(Flag::ReadOnly)
    }

    pub(super) fn is_script(&self) -> bool {
        matches!(self.row.how, How::Eval)
    }

    pub(super) fn may_block(&self) -> bool {
        matches!(self.row.how, How::Wait(..) | How::WaitIf(_))
    }
}

/// A lane is listed for as long as its task runs.
#[derive(Default)]
pub(crate) struct Lanes(pub(super) RefCell<BTreeMap<Lane, VecDeque<Job>>>);
