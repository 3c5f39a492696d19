//! The cluster that directed tests begin with.

use crate::cluster::shape::Shape;
use crate::cluster::{FaultSet, Run, Setup};
use ringkv_base::limits::RF_DEFAULT;
use ringkv_cluster::coordinator::Planted;
use ringkv_cluster::repair::forget::FORGET_LAG_MS;
use std::sync::atomic::Ordering;
use std::time::Duration;

impl Run {
    /// No node runs yet. There is no gossip, no message is late, and no tombstone is dropped.
    pub(super) fn without_faults(seed: u64, planted: Option<Planted>, nodes: usize, cores: u16) -> Run {
        let mut run = Run::of_shape(&Setup { faults: FaultSet::NONE, cores: Some(cores), ..Setup::of(seed, planted) }, Shape::of(nodes));
        (run.air, run.replicas, run.pace.lag_ms) = (None, RF_DEFAULT, FORGET_LAG_MS);
        run.late.is_over.store(true, Ordering::Relaxed);
        run
    }

    /// Starts the nodes with their databases, and gives them time to elect a leader.
    pub(super) fn boot_with_groups(&mut self) {
        self.add_groups(1);
        self.boot().unwrap();
        self.look_at_operator();
        self.world.run_for(Duration::from_secs(3));
    }

    /// Kills a node's process. Only the test starts it again.
    pub(crate) fn kill(&mut self, node: usize) {
        self.world.kill(self.nodes[node].machine);
        self.nodes[node].life = None;
    }
}
