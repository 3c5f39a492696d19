//! A node that is told to stop goes on serving until the leaders on all its cores have warmed their successors.

use crate::front::shard::Shard;
use ringkv_base::time::Mono;
use ringkv_io::Io;
use ringkv_peers::Order;
use ringkv_peers::nodes::WARM_UP_MAX;
use ringkv_runtime::plan::Plan;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, TryRecvError, channel};

pub(crate) struct WarmUps {
    /// Each replica of this core holds a sender until it is done.
    running: Option<Receiver<()>>,
    until: Mono,
}

impl WarmUps {
    pub(crate) fn begin(shard: &Shard) -> WarmUps {
        let ((sender, running), now) = (channel(), shard.common.io.now());
        let Some(peers) = shard.peers() else { return WarmUps { running: Some(running), until: now } };
        for group in peers.inboxes().into_keys() {
            peers.order(group, Order::WarmUp(sender.clone()));
        }
        WarmUps { running: Some(running), until: now.plus(WARM_UP_MAX) }
    }

    pub(crate) fn are_over(&mut self, io: &Io, plan: &Plan) -> bool {
        if self.running.take_if(|running| running.try_recv() == Err(TryRecvError::Disconnected)).is_some() {
            plan.warmed.fetch_add(1, Ordering::AcqRel);
        }
        // A core that has failed counts only as drained.
        let are_all_done = plan.warmed.load(Ordering::Acquire) == usize::from(plan.cores) || plan.drained.load(Ordering::Acquire) > 0;
        are_all_done || io.now() >= self.until || io.is_shutting_down()
    }
}
