//! What the cores of a node know of the leaders of its partitions (`shard::partitions`). Each core writes its own vnodes, and all read all.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// What a replica knows of its group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Seat {
    pub leader: Option<u64>,
    /// This node leads, and a majority has answered in its term.
    pub is_ready: bool,
    /// The epoch of its members; 0 while they change.
    pub settled_epoch: u64,
}

/// See the module. It takes no memory until there is a strict namespace.
#[derive(Default)]
pub(crate) struct Leaders(OnceLock<Box<[[AtomicU64; 2]]>>);

impl Leaders {
    pub(crate) fn set(&self, vnodes: u32, vnode: u32, seat: Seat) {
        let [leader, epoch] = &self.0.get_or_init(|| (0..vnodes).map(|_| Default::default()).collect())[vnode as usize];
        leader.store(seat.leader.map_or(0, |leader| leader.wrapping_add(1)), Ordering::Relaxed);
        epoch.store(seat.settled_epoch << 1 | u64::from(seat.is_ready), Ordering::Relaxed);
    }

    pub(crate) fn get(&self, vnode: u32) -> Seat {
        let Some([leader, epoch]) = self.0.get().and_then(|seats| seats.get(vnode as usize)) else { return Seat::default() };
        let epoch = epoch.load(Ordering::Relaxed);
        Seat { leader: leader.load(Ordering::Relaxed).checked_sub(1), is_ready: epoch & 1 == 1, settled_epoch: epoch >> 1 }
    }
}
