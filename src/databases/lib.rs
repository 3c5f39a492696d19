//! The Redis databases of a cluster, replicated by Raft groups on 3 or 5 nodes each (`ringkv_cluster::groups`). There is one group until a
//! database is spread. Each replica has its own engine and log, and runs on its group's core. A leader serves its partition as a core of a
//! single node would. It answers a write once a majority has it on disk, or under `interval` in memory. Commands come to it as jobs
//! (`ringkv_redis::jobs`).
//!
//! A node fills [`Replicas`], and calls [`run_core`] on each core. That calls [`live`] for each replica, with a [`Setup`] and a [`Host`].
//! [`verify`] checks the folder of a replica that is not running.
//!
//! | module | content |
//! | --- | --- |
//! | `supervisor` | starts and ends the replicas of a core |
//! | `resources`, `memory` | the node's memory, disk and turns for copies; the rule that divides memory |
//! | `life` | a replica from opening to closing, and its incoming connections |
//! | `replica` | drives the Raft group: log, elections, leases and clock; applies committed entries to the engine |
//! | `stutter` | whether a core pauses so often that others should lead |
//! | `lines`, `send_queue` | the streams to the other replicas; what waits for them |
//! | `copy` | brings a replica up to date that is far behind: with the backlog, or with a copy |
//! | `lost_base` | mends a replica whose tables lack a value that its log builds on |
//! | `warm_up` | fills the next leader's caches before a planned hand-over |
//! | `founding` | founding a new group if none can elect a leader; dropping data that has moved away |
//! | `folder` | the files of a replica, and its snapshots |
//! | `verify` | checks a node's folder at rest |
//! | `figures` | metrics, and the leader's summary for other nodes |
//!
//! # Rules
//!
//! docs/internals/replication.md has the rules that the simulator breaks with a planted bug. These hold, too:
//!
//! - Long replies go to the job's sender before the commit, and the entry has their digest. Otherwise a large element is popped, and lost
//!   with the leader.
//! - Replies of a few KiB go there, too. If the sender has not confirmed them within 5 ms, the same entry gets them whole. Otherwise a sick
//!   node delays the writes of all others.
//! - A follower reads the bases of an entry's deltas before it applies any of its records. Otherwise a reader sees a part of an entry.
//! - A client gets no reply of a job before the job has ended, so the next leader can run all of it. Otherwise a pop that was answered with
//!   nil runs again, and its element is lost.
//! - A new deadline carries the value along if the old one has passed by the entry's own clock. Otherwise a follower has reclaimed the
//!   value, because stamps run ahead of the wall clock.
//! - A replica that lacks the base of a delta applies nothing more, and fetches a copy. The key is deleted only if every replica lacks the
//!   base. Otherwise the replica never starts again.
//! - Tables hold only decided entries. A deposed leader drops its memory and starts from its disk. Otherwise an undecided write stays on
//!   one replica.
//! - Vnode 0 moves only after the group has changed its members. Otherwise a node leaves while the group needs it.
//! - `cancel` keeps a joining node that has a replica, and is refused while a group may wait for that node. Otherwise a group loses a
//!   voter, and with one dead owner its majority.
//! - A group is founded only when all nodes have answered at one epoch; the newest log founds it. Otherwise two groups begin, or an empty
//!   one hides data.
//! - A leader whose writes stall while it prepares a copy steps down. Otherwise the copy waits for those writes, and they wait for the
//!   replica that needs the copy.
//! - An empty group is not founded while its vnode moves. Otherwise a node that has left stays a voter, and the next failure takes the
//!   majority.
//!
//! This crate is internal to ringkv and has no stable API.

mod copy;
mod damage;
mod figures;
mod folder;
mod founding;
mod life;
mod lines;
mod lost_base;
mod memory;
mod replica;
mod resources;
mod send_queue;
mod stutter;
mod supervisor;
mod verify;
mod warm_up;

pub use life::{Ended, live};
pub use memory::Budget;
pub use resources::Resources;
pub use ringkv_peers::bridge::DATABASES_FOLDER;
pub use stutter::Steadiness;
pub use supervisor::{ReplicaSize, Replicas, run_core};
pub use verify::verify;

use ringkv_base::metrics::Report;
use ringkv_cluster::standing::Moment;
use ringkv_engine::EngineError;
use ringkv_io::{Boxed, Io};
use ringkv_keyspace::readers::follower::Follower;
use ringkv_peers::inbox::ReplicaInbox;
use ringkv_peers::nodes::Nodes;
use ringkv_peers::watcher::LeaderWatcher;
use ringkv_runtime::flow::account::Account;
use ringkv_runtime::plan::Plan;
use ringkv_shard::front::shard::Shard;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

/// The node that a replica runs in.
pub trait Host {
    /// Why the node's wall clock is not to be trusted.
    fn clock_trouble(&self) -> Option<String>;

    /// Why the data folder counts as lost.
    fn folder_trouble(&self) -> Option<String>;

    /// Says a sentence to the operator.
    fn warn(&self, sentence: &str);

    /// The nodes for whose copies this leader waits.
    fn publish_learners(&self, _nodes: &[u64]) {}

    /// The leader, while this node cannot open connections to it. The replica tells it so over a link that still works.
    fn blocked_leader(&self) -> Option<u64>;

    /// The recent pauses of the replica's core.
    fn steadiness(&self) -> Steadiness {
        Steadiness::default()
    }

    /// The memory account of the replica's core.
    fn account(&self) -> Option<Rc<Account>> {
        None
    }

    /// Takes the replica's figures.
    fn publish(&self, _report: Report) {}

    /// Called several times a second, with the `Io` of the present life.
    fn beat(&self, _io: &Io) {}

    /// The replica takes clients in this shard, or no longer does.
    fn set_leader(&self, _leader: Option<&Rc<Shard>>) {}

    /// The clients of this core may read there, as long as it lives.
    fn set_follower(&self, _follower: &Rc<Follower>) {}

    /// Whether people look at the nodes, so that a leader sends them a `Summary`. Simulations do without.
    fn has_observers(&self) -> bool {
        false
    }

    /// The replica has stored a part of a copy, so a move that waits for it makes progress.
    fn note_copied(&self) {}

    /// The replica's log is durable up to this record.
    fn note_log(&self, _durable: u64) {}

    /// Returns the life that `START` is to name in the place of this one.
    ///
    /// # Errors
    /// Damage: the file is of another copy of the node.
    fn check_start(&self, _path: &Path, _life: Option<Moment>) -> Result<Option<Moment>, EngineError> {
        Ok(None)
    }

    /// # Errors
    /// Damage: the log in this folder has had more than its `last` record, or is of another copy of the node.
    fn check_log<'a>(&'a self, _dir: &'a Path, _last: u64) -> Boxed<'a, Result<(), EngineError>> {
        Box::pin(async { Ok(()) })
    }
}

/// Bugs that the simulator plants, to check its checker. They come only from `Io::planted`, so a serving node has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// A leader answers reads without a lease.
    LeaseIgnored,
    /// A replica acknowledges entries that are not on its disk.
    AcknowledgesEarly,
    /// A repeated job runs again from its beginning.
    NoteIgnored,
    /// A follower reclaims expired values by its own clock.
    OwnClock,
    /// A replica that starts takes its stored floor for the time up to which it has applied its log.
    FloorIsClock,
    /// A replica that was killed under `interval` votes at once.
    KilledVotes,
    /// A node to which the databases move votes though it has lost its disk.
    NewcomerVotes,
}

ringkv_base::plantable!(pub(crate) Planted);

/// What a replica is given.
#[derive(Clone)]
pub struct Setup {
    /// As of a node by itself with one core. Its data folder is the replica's.
    pub plan: Arc<Plan>,
    pub nodes: Nodes,
    /// The core's watcher of the first group.
    pub watcher: Rc<LeaderWatcher>,
    pub host: Rc<dyn Host>,
    pub inbox: Rc<ReplicaInbox>,
    pub resources: Arc<Resources>,
    /// How the life before this one ended; `Ended::Again` for the first life of a process.
    pub last_life: Ended,
}

impl Setup {
    /// How messages name the replica's group.
    fn name(&self) -> String {
        ringkv_peers::bridge::name_of(self.nodes.group())
    }
}
