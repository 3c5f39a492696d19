//! The work that waits for one replica. The inbox outlasts the replica's lives.

use super::notice::Order;
use super::stream::Stream;
use ringkv_io::executor::signal::Signal;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

/// Deliveries that wait. Further ones are dropped, which ends their streams.
const WAITING_MAX: usize = 16 * 1024;

pub enum Delivery {
    Stream { from: u64, line: Stream },
    Order(Order),
}

#[derive(Default)]
pub struct ReplicaInbox {
    deliveries: RefCell<VecDeque<Delivery>>,
    is_stopping: Cell<bool>,
    /// Raised at each delivery, and at the stop.
    pub changed: Signal,
    /// While a database is spread, the first group's leader names the node that should lead that group.
    pub preferred_leader: Cell<Option<u64>>,
}

impl ReplicaInbox {
    pub(crate) fn deliver(&self, delivery: Delivery) {
        if self.deliveries.borrow().len() < WAITING_MAX && !self.is_stopping() {
            self.deliveries.borrow_mut().push_back(delivery);
            self.changed.raise();
        }
    }

    pub fn take(&self) -> Option<Delivery> {
        self.deliveries.borrow_mut().pop_front()
    }

    /// The replica is to end, or has.
    pub fn stop(&self) {
        self.is_stopping.set(true);
        self.deliveries.take();
        self.changed.raise();
    }

    pub fn is_stopping(&self) -> bool {
        self.is_stopping.get()
    }
}
