//! What all cores of a node share about the databases of its cluster, and the names of groups.

use super::announce::Contacts;
use super::dial::Caller;
use super::heard::SharedHeard;
use ringkv_cluster::groups::{FIRST, GroupId, is_group};
use ringkv_cluster::topology::Topology;
use ringkv_io::SocketAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// The first group's folder in a data folder.
pub const DATABASES_FOLDER: &str = "databases";
/// The folder of a group that has ended gets this suffix before it is removed.
pub const ENDED_SUFFIX: &str = ".ended";
/// In the first group's folder: the data that the node had when it was alone.
pub const ADOPTED_FOLDER: &str = "data-0";

/// The number that stands for a group's replica where a core is named, as in a hello. No node has so many cores.
pub fn endpoint_of(group: GroupId) -> u16 {
    u16::MAX - group
}

/// The group that a core stands for, if it is such a one.
pub fn group_at(core: u16) -> Option<GroupId> {
    Some(u16::MAX - core).filter(|group| is_group(*group))
}

/// The name of a replica's folder in a data folder.
pub fn folder_of(group: GroupId) -> String {
    if group == FIRST { DATABASES_FOLDER.to_owned() } else { format!("{DATABASES_FOLDER}-{group}") }
}

/// The folder of a replica's log, below that of the replica.
pub const LOG_FOLDER: &str = "log";

/// That folder, in a node's data folder.
pub fn log_of(data: &Path, group: GroupId) -> PathBuf {
    data.join(folder_of(group)).join(LOG_FOLDER)
}

/// The group whose replica has this folder.
pub fn group_in(folder: &str) -> Option<GroupId> {
    let number = folder.strip_prefix(DATABASES_FOLDER)?.strip_prefix('-').map_or(Some(FIRST), |number| number.parse().ok())?;
    Some(number).filter(|group| is_group(*group) && folder_of(*group) == folder)
}

/// How messages name a group.
pub fn name_of(group: GroupId) -> String {
    if group == FIRST { "the databases".to_owned() } else { format!("the databases of partition {group}") }
}

/// What core 0 knows of the cluster.
pub struct Directory {
    pub caller: Caller,
    pub addresses: Vec<(u64, SocketAddr)>,
    pub topology: Arc<Topology>,
    /// See `Network::why_refused`.
    pub why_refused: Option<String>,
    /// The nodes that gossip does not hold for alive.
    pub doubted: Vec<u64>,
    pub contacts: Arc<Contacts>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nobody panics with it")
}

/// Each lock is held only to copy its value.
#[derive(Default)]
pub struct DatabasesBridge {
    directory: Mutex<Option<Arc<Directory>>>,
    generation: AtomicU64,
    replicas: Mutex<BTreeSet<GroupId>>,
    heard: Mutex<BTreeMap<GroupId, Arc<SharedHeard>>>,
    /// When a replica last stored a part of a copy, as `Mono`; 0: never.
    pub copied_at: AtomicU64,
    /// For `shard::adopt`: cores that hold data of databases, and how often a core has ended a step.
    pub adopting: AtomicUsize,
    pub adoption_steps: AtomicUsize,
}

impl DatabasesBridge {
    pub fn publish(&self, directory: Directory) {
        *lock(&self.directory) = Some(Arc::new(directory));
        self.generation.fetch_add(1, Ordering::Release);
    }

    /// None until the cores have opened the data folder.
    pub fn directory(&self) -> Option<Arc<Directory>> {
        lock(&self.directory).clone()
    }

    /// Rises with each directory.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    pub(crate) fn heard(&self, group: GroupId) -> Arc<SharedHeard> {
        lock(&self.heard).entry(group).or_default().clone()
    }

    /// Counts how often clients of this node were shown a state of the group that the node's replica may not have yet.
    pub fn exposures(&self, group: GroupId) -> Arc<AtomicU64> {
        self.heard(group).exposures.clone()
    }

    pub(crate) fn set_replica(&self, group: GroupId, is_here: bool) {
        _ = if is_here { lock(&self.replicas).insert(group) } else { lock(&self.replicas).remove(&group) };
    }

    /// The groups of which this node has a replica. The first one is always among them, if only as an empty one.
    pub fn replicas(&self) -> BTreeSet<GroupId> {
        lock(&self.replicas).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_have_folders_and_cores_of_their_own() {
        assert_eq!([FIRST, 300].map(folder_of), ["databases", "databases-300"]);
        assert_eq!(["databases", "databases-300"].map(group_in), [Some(FIRST), Some(300)]);
        assert_eq!(["databases.new", "databases-0300", "databases-0", "databases-7", "shard-0"].map(group_in), [None; 5]);
        assert_eq!([u16::MAX, endpoint_of(300), 255].map(group_at), [Some(FIRST), Some(300), None]);
    }
}
