//! Each replica of a cluster's databases has a thread of its own beside the cores (`databases`). This is what the two sides share. Core 0
//! says where the other nodes are, and passes on the connections that are for a replica.

use super::announce::Contacts;
use ringkv_cluster::gossip::wire::Key;
use ringkv_cluster::groups::{FIRST, GroupId, is_group};
use ringkv_cluster::topology::Topology;
use ringkv_command::memcached::Translator;
use ringkv_engine::EngineError;
use ringkv_io::wakers::Wakers;
use ringkv_io::{Io, Parcel, SocketAddr};
use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::time::Duration;

/// The first group's folder in a data folder.
pub const DATABASES_FOLDER: &str = "databases";
/// In that folder: the data that the node had when it was alone.
pub const ADOPTED_FOLDER: &str = "data-0";
/// Deliveries that wait. Further ones are dropped, which ends their connections.
const WAITING_MAX: usize = 4096;
/// A replica drops its tasks when it gives up the lead. Its next life is then asked for the snapshot.
const SNAPSHOT_TRIES: usize = 3;
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// The core that a link names when it is for the replica of a group. No node has so many.
pub fn core_of_group(group: GroupId) -> u16 {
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

/// The group whose replica has this folder.
pub fn group_in(folder: &str) -> Option<GroupId> {
    let number = folder.strip_prefix(DATABASES_FOLDER)?.strip_prefix('-').map_or(Some(FIRST), |number| number.parse().ok())?;
    Some(number).filter(|group| is_group(*group) && folder_of(*group) == folder)
}

/// How messages name a group.
pub fn name_of(group: GroupId) -> String {
    if group == FIRST { "the databases".to_owned() } else { format!("the databases of partition {group}") }
}

/// What a node says of itself when it calls another.
#[derive(Clone)]
pub struct Caller {
    pub me: u64,
    /// Tells this process from another that claims the same id.
    pub boot: u64,
    pub key: Key,
    pub cluster: u64,
    pub vnodes: u32,
    pub epoch: u64,
}

/// What core 0 knows of the cluster.
pub struct Directory {
    pub caller: Caller,
    pub addresses: Vec<(u64, SocketAddr)>,
    pub topology: Arc<Topology>,
    /// See `Nodes::why_refused`.
    pub why_refused: Option<String>,
    /// The nodes that gossip does not hold for alive.
    pub doubted: Vec<u64>,
    pub contacts: Arc<Contacts>,
}

/// Work for a replica. `rest` is what came over a connection already.
pub enum Delivery {
    /// A link from a node that has shown the cluster's key.
    Peer { from: u64, parcel: Parcel, rest: Vec<u8> },
    /// A Redis or memcached client of the node that leads. `rest` is in RESP.
    Client { parcel: Parcel, address: SocketAddr, translator: Option<Box<Translator>>, rest: Vec<u8> },
    /// If this node leads, it is to hand over to another.
    HandOver,
    /// The replica's part of a snapshot is to be put into this data folder.
    Snapshot { to: PathBuf, done: mpsc::Sender<Result<(), EngineError>> },
}

/// What the shard of a group's leader is told by its replica.
#[derive(Clone)]
pub struct Leading {
    pub nodes: std::rc::Rc<dyn super::line::Nodes>,
    pub term: u64,
    pub inbox: Arc<ReplicaInbox>,
}

/// Bugs that the simulator plants in the leaders of groups, to check its checker. They come only from `Io::planted`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// A new leader serves before its guests have settled.
    ServesUnsettled,
    /// A command commits although the line to one of its hosts has ended.
    KeepsLostLocks,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nobody panics with it")
}

/// What the cores share with the thread of one replica.
pub struct ReplicaInbox {
    deliveries: Mutex<VecDeque<Delivery>>,
    /// Connections that the replica gives back to core 0.
    returned: Mutex<Vec<Box<dyn Any + Send>>>,
    is_stopping: AtomicBool,
    blocked_leader: Mutex<Option<u64>>,
    preferred_leader: Mutex<Option<u64>>,
    /// Of the replica's thread.
    pub wakers: Wakers,
    /// Memory that the replica takes from the caches of the cores.
    pub borrowed_bytes: AtomicUsize,
}

impl Default for ReplicaInbox {
    fn default() -> ReplicaInbox {
        let (deliveries, returned, is_stopping, blocked_leader, preferred_leader, borrowed_bytes) = Default::default();
        ReplicaInbox { deliveries, returned, is_stopping, blocked_leader, preferred_leader, wakers: Wakers::new(1), borrowed_bytes }
    }
}

impl ReplicaInbox {
    /// While a database is spread, the first group's leader names the node that should lead that group.
    pub fn set_preferred_leader(&self, node: Option<u64>) {
        *lock(&self.preferred_leader) = node;
    }

    pub fn preferred_leader(&self) -> Option<u64> {
        *lock(&self.preferred_leader)
    }

    /// Core 0 names the leader while it cannot open connections to it. The replica tells that leader over a connection that still works.
    pub fn set_blocked_leader(&self, node: Option<u64>) {
        *lock(&self.blocked_leader) = node;
    }

    pub fn blocked_leader(&self) -> Option<u64> {
        *lock(&self.blocked_leader)
    }

    pub fn deliver(&self, io: &Io, delivery: Delivery) {
        let mut waiting = lock(&self.deliveries);
        if waiting.len() < WAITING_MAX && !self.is_stopping() {
            waiting.push_back(delivery);
        }
        drop(waiting);
        io.wake_thread(&self.wakers);
    }

    pub fn take(&self) -> Option<Delivery> {
        lock(&self.deliveries).pop_front()
    }

    pub fn has_deliveries(&self) -> bool {
        !lock(&self.deliveries).is_empty()
    }

    /// There are at most as many as the replica had clients.
    pub fn give_back(&self, connection: Box<dyn Any + Send>) {
        lock(&self.returned).push(connection);
    }

    pub fn take_back(&self) -> Vec<Box<dyn Any + Send>> {
        std::mem::take(&mut *lock(&self.returned))
    }

    /// The replica's thread is to end, or has.
    pub fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
        lock(&self.deliveries).clear();
        self.wakers.wake_from_outside(0);
    }

    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    async fn snapshot(&self, io: &Io, to: PathBuf) -> Result<(), EngineError> {
        for _ in 0..SNAPSHOT_TRIES {
            let (done, outcome) = mpsc::channel();
            self.deliver(io, Delivery::Snapshot { to: to.clone(), done });
            loop {
                match outcome.try_recv() {
                    Ok(outcome) => return outcome,
                    Err(mpsc::TryRecvError::Empty) => io.sleep(LOOK_EVERY).await,
                    Err(mpsc::TryRecvError::Disconnected) => break,
                }
            }
        }
        Err(EngineError::Stopped("this node's databases are not open".into()))
    }
}

/// See the module.
#[derive(Default)]
pub struct DatabasesBridge {
    directory: Mutex<Option<Arc<Directory>>>,
    /// Every node has a replica of the first group, if only an empty one.
    pub first: Arc<ReplicaInbox>,
    /// Those of the other groups. The node runs a replica for each.
    others: Mutex<BTreeMap<GroupId, Arc<ReplicaInbox>>>,
    is_stopping: AtomicBool,
    /// When a replica last stored a part of a copy, as `Mono`; 0: never.
    pub copied_at: AtomicU64,
    /// For `shard::adopt`: cores that hold data of databases, and how often a core has ended a step.
    pub adopting: AtomicUsize,
    pub adoption_steps: AtomicUsize,
}

impl DatabasesBridge {
    pub fn publish(&self, directory: Directory) {
        *lock(&self.directory) = Some(Arc::new(directory));
    }

    /// None until the cores have opened the data folder.
    pub fn directory(&self) -> Option<Arc<Directory>> {
        lock(&self.directory).clone()
    }

    /// The inbox of a group's replica, if this node has one.
    pub fn inbox(&self, group: GroupId) -> Option<Arc<ReplicaInbox>> {
        if group == FIRST { Some(self.first.clone()) } else { lock(&self.others).get(&group).cloned() }
    }

    /// This node has a replica of a group from now on.
    pub fn open(&self, group: GroupId) {
        let mut others = lock(&self.others);
        if group != FIRST && !self.is_stopping() {
            others.entry(group).or_default();
        }
    }

    /// All replicas of this node.
    pub fn replicas(&self) -> Vec<(GroupId, Arc<ReplicaInbox>)> {
        let others = lock(&self.others);
        std::iter::once((FIRST, self.first.clone())).chain(others.iter().map(|(group, inbox)| (*group, inbox.clone()))).collect()
    }

    /// All replicas are to end.
    pub fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
        self.replicas().iter().for_each(|(_, inbox)| inbox.stop());
    }

    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// Adds all replicas to the snapshot in `to`.
    ///
    /// # Errors
    /// Of the disk; `Stopped` if a replica has stopped, or restarts again and again.
    pub async fn snapshot(&self, io: &Io, to: PathBuf) -> Result<(), EngineError> {
        let replicas = self.replicas();
        ringkv_io::signal::all(replicas.iter().map(|(_, inbox)| inbox.snapshot(io, to.clone())).collect()).await.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_io::Class;
    use ringkv_io::sim::{Faults, World};

    #[test]
    fn a_snapshot_is_asked_for_again_when_the_replica_restarts() {
        for restarts in 0..=SNAPSHOT_TRIES {
            let world = World::new(1);
            let is_taken = world.run_task(world.add_machine(Faults::default()), Duration::from_secs(60), move |io| async move {
                let inbox = Arc::new(ReplicaInbox::default());
                let (asked, asking) = (inbox.clone(), io.clone());
                let snapshot = io.spawn(Class::Foreground, async move { asked.snapshot(&asking, "/to".into()).await });
                for life in 0..=restarts {
                    io.sleep(2 * LOOK_EVERY).await;
                    if let Some(Delivery::Snapshot { done, .. }) = inbox.take().filter(|_| life == restarts) {
                        done.send(Ok(())).unwrap();
                    }
                }
                snapshot.await.is_ok()
            });
            assert_eq!(is_taken, restarts < SNAPSHOT_TRIES);
        }
    }

    #[test]
    fn groups_have_folders_and_cores_of_their_own() {
        assert_eq!([FIRST, 300].map(folder_of), ["databases", "databases-300"]);
        assert_eq!(["databases", "databases-300"].map(group_in), [Some(FIRST), Some(300)]);
        assert_eq!(["databases.new", "databases-0300", "databases-0", "databases-7", "shard-0"].map(group_in), [None; 5]);
        assert_eq!([u16::MAX, core_of_group(300), 255].map(group_at), [Some(FIRST), Some(300), None]);
    }
}
