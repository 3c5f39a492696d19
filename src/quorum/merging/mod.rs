//! Namespaces with a conflict policy, on the core that has a key. `conflict` decides; this module reads, stores and sends.
//!
//! A request goes to a replica of its key (`serve`). That has the key in memory (`open`), compares it with as many others as the read level
//! says (`sync`), runs the command, makes its shares durable and sends them on (`run`). `sweep` tidies up in the background.

pub mod failure;
mod figures;
mod open;
mod run;
mod scan;
mod serve;
mod sweep;
mod sync;
mod under_way;

use crate::cluster::Cluster;
use ringkv_base::limits::MULTI_BYTES_MAX;
use ringkv_base::time::WallMs;
use ringkv_runtime::Common;
use ringkv_runtime::flow::budget::Budget;
use ringkv_runtime::flow::locks::KeyLocks;
use std::ops::Deref;
use std::rc::Rc;

/// Keys in memory take this part of a core's budget, beside those in use.
const OPEN_SHARE: usize = 8;

/// See the module.
pub struct Merging {
    common: Rc<Common>,
    cluster: Option<Rc<Cluster>>,
    keys: Rc<open::OpenKeys>,
    /// Commands of a key take effect in the order in which they came.
    order: Rc<KeyLocks>,
    under_way: under_way::UnderWay,
    /// Large answers that are not sent yet.
    large: Rc<Budget>,
    pub figures: figures::Figures,
}

impl Deref for Merging {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.common
    }
}

impl Merging {
    /// `seed` of the tables, see `base::map`.
    pub fn new(common: &Rc<Common>, cluster: Option<&Rc<Cluster>>, seed: u64, memory_bytes: usize) -> Merging {
        Merging {
            common: common.clone(),
            cluster: cluster.cloned(),
            keys: open::OpenKeys::new(common, seed, memory_bytes / OPEN_SHARE),
            order: KeyLocks::new(seed),
            under_way: under_way::UnderWay::default(),
            large: Budget::new(MULTI_BYTES_MAX),
            figures: figures::Figures::default(),
        }
    }

    fn now_ms(&self) -> WallMs {
        self.cluster.as_ref().map_or_else(|| self.io.wall_ms(), |cluster| cluster.now_ms())
    }
}
