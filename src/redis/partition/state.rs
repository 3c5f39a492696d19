//! What the partitions of a core, or those of a group at its leader, keep beside their data.

use crate::Redis;
use crate::blocking::consumers::Consumers;
use crate::blocking::queues::Queues;
use crate::blocking::wait::Waiters;
use crate::cores::changes::{Changes, Swaps};
use crate::jobs::serve::Guests;
use ringkv_io::executor::signal::Signal;
use ringkv_peers::masters::RecentScans;
use std::cell::{OnceCell, RefCell};
use std::rc::{Rc, Weak};

#[derive(Default)]
pub(crate) struct Partition {
    pub swaps: Swaps,
    pub waiters: Waiters,
    pub function_changes: Changes,
    /// Expired keys, with the indexes of their databases, of which clients have not been notified yet.
    pub expired: RefCell<Vec<(u16, Vec<u8>)>>,
    pub has_expired: Signal,
    /// At the leader of a group: the lanes that lead here.
    pub guests: Guests,
    /// At a leader: the `Redis` of its core.
    pub host: OnceCell<Weak<Redis>>,
    pub queues: Rc<Queues>,
    pub consumers: Consumers,
    pub scans: RefCell<RecentScans>,
}
