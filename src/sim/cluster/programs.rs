//! Programs of two versions in one simulated cluster: under `--upgrades` some nodes begin as today's program, and get the next version
//! at a start. (Both run the same code; an old one says that it does not know the newer version.) Without the flag there is one version.
//!
//! What must hold: the cluster is never at a version that one of its nodes does not know, and once all know it, it comes to be.

use crate::cluster::{Run, STUCK};
use ringkv_base::limits::{CLUSTER_VERSION, cluster_version};
use ringkv_cluster::topology::Topology;
use std::time::Duration;

/// The cluster rose to a version.
pub(crate) const RISEN: &str = "version risen";
/// A node of an older program served beside newer ones.
pub(crate) const OLDER: &str = "older program";
/// What must happen in many runs, where there are two versions at all.
pub(crate) const FAULTS_WANTED: &[&str] = &[RISEN, OLDER];
/// Programs of two versions are simulated.
pub(crate) fn are_several() -> bool {
    cluster_version() > CLUSTER_VERSION
}

impl Run {
    /// Which nodes begin with an older program.
    pub(crate) fn draw_programs(&mut self) {
        if !are_several() || !self.prng.one_in(2) {
            return;
        }
        for node in 0..self.nodes.len() {
            if self.prng.one_in(2) {
                self.nodes[node].knows = CLUSTER_VERSION;
            }
        }
    }

    /// A node begins: perhaps its program was made newer.
    pub(crate) fn perhaps_renew(&mut self, node: usize) {
        if self.nodes[node].knows < cluster_version() && self.prng.one_in(2) {
            self.note(format!("node {} has a newer program", node + 1));
            self.nodes[node].knows = cluster_version();
        }
        if self.nodes[node].knows < cluster_version() {
            self.happened(OLDER);
        }
    }

    /// A newer topology was seen.
    pub(crate) fn check_version(&mut self, topology: &Topology) {
        if topology.version() > self.seen_version {
            self.seen_version = topology.version();
            self.note(format!("the cluster is at version {}", topology.version()));
            self.happened(RISEN);
        }
        let old = |node: &u64| self.nodes[*node as usize - 1].knows < topology.version();
        if let Some(old) = topology.nodes().iter().map(|node| node.spec.id).find(old) {
            self.fail(format!("the cluster is at version {}, and node {old} does not know it", topology.version()));
        }
    }

    /// After the faults, with everybody up: what all know is switched on. Only gossip tells the nodes what the others know.
    pub(crate) fn await_version(&mut self) -> Result<(), String> {
        if self.air.is_none() {
            return Ok(());
        }
        let until = self.world.now().plus(STUCK);
        loop {
            self.look_at_operator();
            let known = self.operator.known();
            let all = known.nodes().iter().map(|node| self.nodes[node.spec.id as usize - 1].knows).min().unwrap_or(CLUSTER_VERSION);
            if known.version() >= all {
                return Ok(());
            }
            if self.world.now() >= until {
                return Err(format!("all nodes have known version {all} for a minute, and the cluster is at version {}", known.version()));
            }
            self.world.run_for(Duration::from_millis(50));
        }
    }
}
