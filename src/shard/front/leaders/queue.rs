//! The native requests for partitions that wait on one core: see `lanes`.

use super::order::{Order, Position};
use super::translate::Shape;
use ringkv_acl::UserId;
use ringkv_base::time::Mono;
use ringkv_redis::calls::Terms;
use ringkv_redis::calls::commands::CallCommands;
use ringkv_runtime::conn::{Kept, Promise};
use ringkv_runtime::ticket::Ticket;
use ringkv_spread::PartitionId;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

/// The requests of one connection for the same partitions. They run in their order, and no other lane waits for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lane {
    /// 0: the node's own requests.
    pub connection: u32,
    /// The number of a database, or the volume of a strict namespace.
    pub volume: u8,
    pub partition: PartitionId,
    /// A bit for each further partition, modulo 64.
    pub others: u64,
    /// They are reads that any replica may answer.
    pub is_nearest: bool,
}

/// A request, as commands.
pub(super) struct Job {
    pub ticket: Ticket,
    pub shape: Shape,
    pub commands: CallCommands,
    pub user: UserId,
    pub deadline: Mono,
    pub terms: Terms,
    /// The node's own requests have none.
    pub position: Option<Position<Lane>>,
    /// It runs by itself, and may need a dispatcher.
    pub is_apart: bool,
    /// It is a read at level `one`, and has not been to the leader yet.
    pub may_go_back: bool,
    /// The client has its answer, or gets it from another task.
    pub is_over: Cell<bool>,
    /// The length of a reply that found no room. The job runs again, alone, when it has reserved that much.
    pub wanted: usize,
    pub room: Cell<Option<Promise>>,
    pub _bytes: Option<Kept>,
}

impl Job {
    pub(super) fn may_write(&self) -> bool {
        !self.commands.only_reads()
    }
}

/// By connection and volume.
type Orders = BTreeMap<(u32, u8), Rc<Order<Lane>>>;

#[derive(Default)]
pub(crate) struct Lanes {
    /// A lane is listed for as long as its task runs.
    pub(super) queues: RefCell<BTreeMap<Lane, VecDeque<Job>>>,
    pub(super) orders: RefCell<Orders>,
}

impl Lanes {
    /// The connection with this number takes in nothing more.
    pub(crate) fn end_connection(&self, connection: u32) {
        for (_, order) in self.orders.borrow_mut().extract_if((connection, 0)..=(connection, u8::MAX), |_, _| true) {
            order.has_ended.set(true);
        }
    }
}
