//! The databases of a cluster have a thread of their own beside the cores (`databases`). This is what the two sides share. Core 0 says
//! where the other nodes are, and passes on the connections that are for the databases.

use ringkv_cluster::databases::Placement;
use ringkv_cluster::gossip::wire::Key;
use ringkv_command::memcached::Translator;
use ringkv_engine::EngineError;
use ringkv_io::wakers::Wakers;
use ringkv_io::{Io, Parcel, SocketAddr};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

/// The core that a link names when it is for a node's databases. No node has so many.
pub const DATABASES_CORE: u16 = u16::MAX;
/// The databases' folder in a data folder.
pub const DATABASES_FOLDER: &str = "databases";
/// In that folder: the data that the node had when it was alone.
pub const ADOPTED_FOLDER: &str = "data-0";
/// Deliveries that wait. Further ones are dropped, which ends their connections.
const WAITING_MAX: usize = 4096;
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// What a node says of itself when it calls another.
#[derive(Clone)]
pub(crate) struct Caller {
    pub me: u64,
    /// Tells this process from another that claims the same id.
    pub boot: u64,
    pub key: Key,
    pub cluster: u64,
    pub vnodes: u32,
    pub epoch: u64,
}

/// What core 0 knows of the cluster.
pub(crate) struct Directory {
    pub caller: Caller,
    pub addresses: Vec<(u64, SocketAddr)>,
    pub placement: Option<Arc<Placement>>,
    /// See `Nodes::why_refused`.
    pub why_refused: Option<String>,
    /// The nodes that gossip does not hold for alive.
    pub doubted: Vec<u64>,
}

/// Work for the databases. `rest` is what came over a connection already.
pub enum Delivery {
    /// A link from a node that has shown the cluster's key.
    Peer { from: u64, parcel: Parcel, rest: Vec<u8> },
    /// A Redis or memcached client of the node that leads. `rest` is in RESP.
    Client { parcel: Parcel, address: SocketAddr, translator: Option<Box<Translator>>, rest: Vec<u8> },
    /// If this node leads, it is to hand over to another.
    HandOver,
    /// The databases' part of a snapshot is to be put into this data folder.
    Snapshot { to: PathBuf, done: mpsc::Sender<Result<(), EngineError>> },
}

/// See the module.
pub struct DatabasesBridge {
    directory: Mutex<Option<Arc<Directory>>>,
    deliveries: Mutex<VecDeque<Delivery>>,
    is_stopping: AtomicBool,
    blocked_leader: Mutex<Option<u64>>,
    /// Of the databases' thread.
    pub wakers: Wakers,
    /// Memory that the databases take from the caches of the cores.
    pub borrowed_bytes: AtomicUsize,
    /// When the databases last stored a part of a copy, as `Mono`; 0: never.
    pub copied_at: AtomicU64,
    /// For `shard::adopt`: cores that hold data of databases, and how often a core has ended a step.
    pub(crate) adopting: AtomicUsize,
    pub(crate) adoption_steps: AtomicUsize,
}

impl Default for DatabasesBridge {
    fn default() -> DatabasesBridge {
        DatabasesBridge {
            directory: Mutex::default(),
            deliveries: Mutex::default(),
            is_stopping: AtomicBool::default(),
            blocked_leader: Mutex::default(),
            wakers: Wakers::new(1),
            borrowed_bytes: AtomicUsize::default(),
            copied_at: AtomicU64::default(),
            adopting: AtomicUsize::default(),
            adoption_steps: AtomicUsize::default(),
        }
    }
}

impl DatabasesBridge {
    pub(crate) fn publish(&self, directory: Directory) {
        *self.directory.lock().expect("nobody panics with it") = Some(Arc::new(directory));
    }

    /// None until the cores have opened the data folder.
    pub(crate) fn directory(&self) -> Option<Arc<Directory>> {
        self.directory.lock().expect("nobody panics with it").clone()
    }

    /// Core 0 names the leader while it cannot open connections to it. The replica tells that leader over a connection that still works.
    pub fn set_blocked_leader(&self, node: Option<u64>) {
        *self.blocked_leader.lock().expect("nobody panics with it") = node;
    }

    pub fn blocked_leader(&self) -> Option<u64> {
        *self.blocked_leader.lock().expect("nobody panics with it")
    }

    pub fn deliver(&self, delivery: Delivery) {
        let mut waiting = self.deliveries.lock().expect("nobody panics with it");
        if waiting.len() < WAITING_MAX && !self.is_stopping() {
            waiting.push_back(delivery);
        }
        drop(waiting);
        self.wakers.wake_from_outside(0);
    }

    pub fn take(&self) -> Option<Delivery> {
        self.deliveries.lock().expect("nobody panics with it").pop_front()
    }

    pub fn has_deliveries(&self) -> bool {
        !self.deliveries.lock().expect("nobody panics with it").is_empty()
    }

    /// The databases' thread is to end, or has.
    pub fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
        self.deliveries.lock().expect("nobody panics with it").clear();
        self.wakers.wake_from_outside(0);
    }

    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// Adds the databases to the snapshot in `to`.
    ///
    /// # Errors
    /// Of the disk; `Stopped` if the replica ended meanwhile.
    pub(crate) async fn snapshot(&self, io: &Io, to: PathBuf) -> Result<(), EngineError> {
        let (done, outcome) = mpsc::channel();
        self.deliver(Delivery::Snapshot { to, done });
        loop {
            match outcome.try_recv() {
                Ok(outcome) => return outcome,
                Err(mpsc::TryRecvError::Empty) => io.sleep(LOOK_EVERY).await,
                Err(mpsc::TryRecvError::Disconnected) => return Err(EngineError::Stopped("this node's databases are not open".into())),
            }
        }
    }
}
