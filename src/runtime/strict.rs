//! What all threads of a node know of its strict namespaces. The replicas of a cluster's databases have no table of namespaces.

use super::namespaces::NamespaceTable;
use ringkv_base::limits::DATABASES;
use ringkv_base::record::NamespaceId;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};

/// See the module. Core 0 keeps it up to date.
#[derive(Debug, Default)]
pub struct StrictNamespaces {
    table: RwLock<Option<Arc<NamespaceTable>>>,
    /// The names that volumes have had since the start. The table keeps none for a removed namespace.
    names: RwLock<BTreeMap<u8, String>>,
    default_ttls_ms: ByVolume,
    max_bytes: MaxBytes,
    /// While they pause: all nodes run a program that has them as databases.
    pub are_nodes_upgraded: AtomicBool,
    /// While they pause: the cores whose vnodes are all converted.
    pub converted_cores: AtomicUsize,
}

/// Each command reads one, so there is no lock.
#[derive(Debug)]
struct ByVolume([AtomicU64; 1 << u8::BITS]);

impl Default for ByVolume {
    fn default() -> ByVolume {
        ByVolume([const { AtomicU64::new(0) }; 1 << u8::BITS])
    }
}

/// The limit of size of each volume, or 0. Each part of a volume holds on to its entry.
#[derive(Debug)]
struct MaxBytes([Arc<AtomicU64>; 1 << u8::BITS]);

impl Default for MaxBytes {
    fn default() -> MaxBytes {
        MaxBytes(std::array::from_fn(|_| Arc::default()))
    }
}

impl StrictNamespaces {
    pub(super) fn set_table(&self, table: &Arc<NamespaceTable>) {
        for (volume, row) in table.volumes() {
            let ttl_ms = if table.ttl_covers_all(row.id) { row.default_ttl_ms } else { 0 };
            self.default_ttls_ms.0[usize::from(volume)].store(ttl_ms, Ordering::Relaxed);
            self.max_bytes(volume).store(table.max_bytes(row.id).unwrap_or(0), Ordering::Relaxed);
        }
        table.removed_volumes().for_each(|volume| self.max_bytes(volume).store(0, Ordering::Relaxed));
        self.names.write().expect("nobody panics with it").extend(table.volumes().map(|(volume, row)| (volume, row.name.clone())));
        *self.table.write().expect("nobody panics with it") = Some(table.clone());
    }

    /// The limit of size of a volume. It is 0 without one, and for a numbered database.
    pub fn max_bytes(&self, volume: u8) -> &Arc<AtomicU64> {
        &self.max_bytes.0[usize::from(volume)]
    }

    pub fn table(&self) -> Option<Arc<NamespaceTable>> {
        self.table.read().expect("nobody panics with it").clone()
    }

    /// The time to live that commands of Redis give to new keys in a volume, or 0.
    #[inline]
    pub fn default_ttl_ms(&self, volume: u8) -> u64 {
        self.default_ttls_ms.0[usize::from(volume)].load(Ordering::Relaxed)
    }

    /// The name of the namespace that a volume is. None: it is a numbered database. A name that this node does not know yet is empty.
    #[inline]
    pub fn name_of(&self, volume: u8) -> Option<String> {
        let named = || self.table()?.volumes().find(|(known, _)| *known == volume).map(|(_, row)| row.name.clone());
        (volume >= DATABASES).then(|| named().unwrap_or_default())
    }

    /// The name of a removed namespace, if this node still knows it and no later one has taken it.
    pub fn former_name_of(&self, volume: u8) -> Option<String> {
        let names = self.names.read().expect("nobody panics with it");
        names.get(&volume).filter(|name| !names.range(volume..).skip(1).any(|(_, later)| later == *name)).cloned()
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
