//! What all threads of a node know of its strict namespaces. The replicas of a cluster's databases have no table of namespaces.

use super::namespaces::NamespaceTable;
use ringkv_base::limits::DATABASES;
use ringkv_base::record::NamespaceId;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};

/// See the module. Core 0 keeps it up to date.
#[derive(Debug, Default)]
pub struct StrictNamespaces {
    table: RwLock<Option<Arc<NamespaceTable>>>,
    /// While they pause: all nodes run a program that has them as databases.
    pub are_nodes_upgraded: AtomicBool,
    /// While they pause: the cores whose vnodes are all converted.
    pub converted_cores: AtomicUsize,
}

impl StrictNamespaces {
    pub(super) fn set_table(&self, table: &Arc<NamespaceTable>) {
        *self.table.write().expect("nobody panics with it") = Some(table.clone());
    }

    fn table(&self) -> Option<Arc<NamespaceTable>> {
        self.table.read().expect("nobody panics with it").clone()
    }

    /// The name of the namespace that a volume is. None: it is a numbered database. A name that this node does not know yet is empty.
    #[inline]
    pub fn name_of(&self, volume: u8) -> Option<String> {
        let named = || self.table()?.volumes().find(|(known, _)| *known == volume).map(|(_, row)| row.name.clone());
        (volume >= DATABASES).then(|| named().unwrap_or_default())
    }

    /// The volumes that may get a map now. That makes older programs refuse the folder.
    pub fn volumes(&self) -> Vec<u8> {
        let table = self.table().filter(|table| !table.is_paused() || self.are_nodes_upgraded.load(Ordering::Acquire));
        table.map(|table| table.volumes().map(|(volume, _)| volume).collect()).unwrap_or_default()
    }

    pub fn removed_volumes(&self) -> Vec<u8> {
        self.table().map(|table| table.removed_volumes().collect()).unwrap_or_default()
    }

    /// The namespaces of the engine whose tables are packed.
    pub fn packed(&self) -> Vec<NamespaceId> {
        self.table().map(|table| table.packed()).unwrap_or_default()
    }
}
