//! Bits flip in a node's tables (rule T9), and the node must get well by itself. A little later the operator orders a scrub.
//!
//! While clients work, one node rots at a time, because a new write may have only two copies. `hardships` lets several rot at once.

use crate::cluster::Run;
use ringkv_base::prng::Prng;
use ringkv_base::record::NAMESPACE_SYSTEM;
use ringkv_cluster::coordinator::Planted;
use ringkv_engine::Care;
use ringkv_io::sim::{MachineId, World};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// What runs count.
pub(crate) const ROT: &str = "tables rotten";
pub(crate) const MENDED: &str = "damage mended";
/// A restart met damage in the node's own records before a scrub did. The message names `replace`.
const BEYOND_MENDING: &str = "damaged node replaced";

/// Flips bits in the tables below a folder, or makes sectors of them unreadable. Returns false if there are none.
pub(crate) fn flip_bits(world: &World, machine: MachineId, folder: &str, prng: &mut Prng) -> bool {
    let mut tables = world.tree(machine).into_iter().collect::<Vec<(String, u64)>>();
    tables.retain(|(name, bytes)| name.starts_with(folder) && name.ends_with(".table") && *bytes > 0);
    if tables.is_empty() {
        return false;
    }
    let has_bad_sectors = prng.one_in(3);
    for _ in 0..prng.between(1, 20) {
        let (name, bytes) = prng.pick(&tables).expect("there are some");
        let (path, offset) = (Path::new(name), prng.below(*bytes));
        // Where nothing was written there is nothing to flip.
        let _ = if has_bad_sectors { world.spoil(machine, path, offset) } else { world.rot(machine, path, offset) };
    }
    true
}

impl Run {
    pub(crate) fn care(&self, node: usize) -> Option<Arc<Care>> {
        self.nodes[node].life.as_ref().filter(|life| life.is_ready())?.plan.engine.care.clone()
    }

    pub(crate) fn rot_tables(&mut self, node: usize) {
        let (machine, data) = (self.nodes[node].machine, format!("{}/", self.nodes[node].data()));
        if !flip_bits(&self.world, machine, &data, &mut self.prng) {
            return;
        }
        self.note(format!("bits flip in tables of node {}", node + 1));
        self.nodes[node].rotten_until = Some(self.world.now().plus(Duration::from_millis(self.prng.between(100, 4_000))));
        self.nodes[node].has_rotted = true;
        self.nodes[node].life.iter_mut().for_each(|life| life.is_scrubbed = false);
        self.happened(ROT);
    }

    /// A rotten node counts as whole again when a scrub has ended and nothing is left to mend.
    pub(crate) fn look_at_rot(&mut self, node: usize) {
        let Some(care) = self.care(node) else { return };
        let (found, is_due) = (care.condition(), self.nodes[node].rotten_until.is_some_and(|at| at <= self.world.now()));
        for line in care.take_news() {
            self.note(format!("node {}: {line}", node + 1));
            if !self.outcome.faults.contains_key(ROT) && line.starts_with("damage") {
                self.fail(format!("node {} finds damage, and no bit has flipped: {line}", node + 1));
            }
        }
        if found.first_lost.is_some_and(|lost| lost.tokens.namespace == NAMESPACE_SYSTEM) && found.obstacle.is_some() {
            self.happened(BEYOND_MENDING);
            return self.bury(node);
        }
        // The operator does as he is advised. The checkers see whether that loses a write.
        if found.obstacle.as_ref().is_some_and(|advice| advice.contains("accept-loss")) {
            care.accept_loss();
        }
        let Some(life) = self.nodes[node].life.as_mut().filter(|_| is_due) else { return };
        if !std::mem::replace(&mut life.is_scrubbed, true) {
            care.order_scrub();
        } else if found.scrub_percent.is_none() && found.waiting_tables + found.lost_ranges == 0 {
            self.nodes[node].rotten_until = None;
            self.note(format!("node {} is sound", node + 1));
            if found.damaged_tables > 0 {
                self.happened(MENDED);
            }
        }
    }

    pub(crate) fn has_scrubs(&self) -> bool {
        self.setup.planted != Some(Planted::DamageStopsCore)
    }

    /// A node that is not dead, and not known to be sound.
    pub(crate) fn rotten_node(&self) -> Option<usize> {
        self.nodes.iter().position(|node| self.has_scrubs() && node.rotten_until.is_some() && !node.is_dead)
    }
}
