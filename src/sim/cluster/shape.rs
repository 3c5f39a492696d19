//! The shape of a simulated cluster. With three nodes and three copies every node has every key, which hides all faults of routing.

use crate::cluster::operator::Operator;
use crate::cluster::{CLUSTER, Run, VNODES};
use crate::faults::fates::any_of;
use ringkv_base::prng::Prng;
use ringkv_cluster::topology::Topology;
use std::rc::Rc;

/// What a run counts, so that many seeds are known to have had each.
pub(crate) const FEW_NODES: &str = "one or two founders";
pub(crate) const MANY_NODES: &str = "six or seven founders";
pub(crate) const RACKS: &str = "nodes in racks";

/// The default has three to five founders and no racks. `Run::new` draws cores and copies for every shape.
#[derive(Clone, Copy, Default)]
pub(crate) struct Shape {
    pub founders: Option<usize>,
    pub racks: Option<usize>,
}

/// Whether a seed's Raft groups begin with five replicas, if it has the nodes.
pub(crate) fn wants_five_replicas(seed: u64) -> bool {
    seed % 4 == 3
}

/// Some runs have few vnodes, so that each is large.
pub(crate) fn draw_vnodes(seed: u64) -> u32 {
    any_of(&mut Prng::new(seed ^ 0x0070_0DE5), &[4, VNODES, VNODES, VNODES])
}

impl Run {
    /// Makes the first nodes the only founders. Call it before any node starts.
    pub(super) fn found_with(&mut self, founders: usize, vnodes: u32) {
        self.founding = Topology::found(CLUSTER, vnodes, self.specs[..founders].to_vec()).expect("a sound cluster");
        self.operator = Rc::new(Operator::new(self.founding.clone()));
    }
}

impl Shape {
    /// The default, or five or six nodes in three racks for five replicas.
    pub(crate) fn for_groups(seed: u64) -> Shape {
        if wants_five_replicas(seed) { Shape { founders: Some(5 + (seed / 4 % 2) as usize), racks: Some(3) } } else { Shape::default() }
    }

    /// It has random numbers of its own, so the seed's other choices do not depend on it.
    pub(crate) fn draw(seed: u64) -> Shape {
        let mut prng = Prng::new(seed ^ 0x5A_A9E5);
        let founders = prng.one_in(2).then(|| any_of(&mut prng, &[1, 2, 6, 6, 7, 7]));
        Shape { founders, racks: prng.one_in(2).then(|| prng.between(2, 4) as usize) }
    }

    pub(crate) fn of(founders: usize) -> Shape {
        Shape { founders: Some(founders), racks: None }
    }

    pub(crate) fn rack_of(self, node: usize) -> String {
        self.racks.map(|racks| format!("rack{}", node % racks)).unwrap_or_default()
    }

    pub(crate) fn traits(self) -> impl Iterator<Item = &'static str> {
        self.founders.map(|founders| if founders < 3 { FEW_NODES } else { MANY_NODES }).into_iter().chain(self.racks.map(|_| RACKS))
    }
}
