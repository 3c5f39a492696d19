//! The cluster that directed tests begin with.

use crate::cluster::operator::Operator;
use crate::cluster::shape::Shape;
use crate::cluster::{FaultSet, Run, Setup};
use ringkv_base::limits::RF_DEFAULT;
use ringkv_cluster::coordinator::Planted;
use ringkv_cluster::forget::FORGET_LAG_MS;
use ringkv_cluster::topology::Topology;
use std::rc::Rc;
use std::sync::atomic::Ordering;

impl Run {
    /// No node runs yet. There is no gossip, no message is late, and no tombstone is dropped.
    pub(super) fn without_faults(seed: u64, planted: Option<Planted>, nodes: usize, cores: u16) -> Run {
        let mut run = Run::of_shape(&Setup { faults: FaultSet::NONE, cores: Some(cores), ..Setup::of(seed, planted) }, Shape::of(nodes));
        (run.air, run.replicas, run.pace.lag_ms) = (None, RF_DEFAULT, FORGET_LAG_MS);
        run.late.is_over.store(true, Ordering::Relaxed);
        run
    }

    /// Makes the first three nodes the only founders.
    pub(super) fn found_with_three(&mut self, vnodes: u32) {
        self.founding = Topology::found(super::CLUSTER, vnodes, self.specs[..3].to_vec()).unwrap();
        self.operator = Rc::new(Operator::new(self.founding.clone()));
    }
}
