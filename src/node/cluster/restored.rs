//! Keeps a restored cluster apart from the one that its files came from.
//!
//! A data folder counts how often its cluster was restored, and the key of all gossip and all links is derived from that count. So a copy
//! and its original cannot talk, whatever addresses and key files they have. Two copies of one original have the same count. They stay
//! apart because a restored cluster never uses the addresses in its files, only those of its flags and of its own gossip.

use super::{ClusterConfig, layout_of, run_briefly};
use crate::Failure;
use ringkv_base::checksum::hash64;
use ringkv_cluster::gossip::wire::{Key, RESTORES_MAX};
use ringkv_config::{Config, exit};
use ringkv_engine::folder::recover::set_lineage;
use ringkv_engine::format::layout::Lineage;
use ringkv_io::driver::Backend;
use ringkv_io::host;
use ringkv_runtime::plan::StartFailure;
use std::cell::Cell;

/// The cluster key of a starting node. Call `new`, then ask other nodes, and call `settle` once the data folder exists.
pub(super) struct StartKey {
    pub of_file: Key,
    /// None: the folder is empty, so the node takes the count of the cluster that it joins.
    pub restores: Cell<Option<u16>>,
    stored: Lineage,
    site: u16,
}

impl StartKey {
    pub(super) fn new(of_file: Key, config: &Config, cluster: &ClusterConfig) -> Result<StartKey, Failure> {
        let site = if cluster.restored { site_of(config) } else { 0 };
        let layout = layout_of(config, cluster)?;
        let stored = layout.map(|layout| layout.lineage).unwrap_or_default();
        // A flag that was left in place restores nothing. A snapshot of a volume is not marked as a copy, but starts at another site.
        let restores =
            layout.map(|layout| stored.restores.saturating_add((cluster.restored && (layout.is_copy || stored.site != site)).into()));
        if restores > Some(RESTORES_MAX) {
            let why = format!("restored: this cluster was restored {RESTORES_MAX} times; use `ringkv restore` into a new cluster");
            return Err(Failure::new(exit::CONFIG, why));
        }
        Ok(StartKey { of_file, restores: Cell::new(restores), stored, site })
    }

    /// Stores the count in the folder, and returns the key of the node's cluster.
    pub(super) fn settle(self, config: &Config, backend: Backend, warn: &dyn Fn(&str)) -> Result<Key, Failure> {
        let (lineage, data) = (Lineage { restores: self.restores.get().unwrap_or(0), site: self.site }, config.data.clone());
        if lineage != self.stored {
            let written = run_briefly(backend, |io| async move { set_lineage(&io, &data, lineage).await })?;
            written.map_err(|error| Failure::from(StartFailure::from(error).about(&config.data)))?;
        }
        if lineage.restores != self.stored.restores {
            warn(&format!("this node belongs to restore {} of its cluster, and talks only to nodes of that restore", lineage.restores));
        }
        Ok(self.of_file.of_restore(lineage.restores))
    }
}

/// Names the folder and the address of this start. It is never 0.
fn site_of(config: &Config) -> u16 {
    (hash64(format!("{} {}", host::inode(&config.data).unwrap_or(0), config.native).as_bytes()) as u16).max(1)
}
