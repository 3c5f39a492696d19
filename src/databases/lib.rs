//! The databases of a cluster: one Raft group on three nodes (`cluster::databases` says which). Each replica has an engine and a thread of
//! its own, beside the node's cores. The leader serves the databases as a node by itself would, and answers once a majority has the change
//! on disk, or under `interval` in memory. Other nodes relay their clients to it (`shard::common::upstream`).
//!
//! | files | what they have |
//! | --- | --- |
//! | `life` | a replica from opening to closing, and the connections that come to it |
//! | `replica` | the group's log, elections, leases and clock; committed entries go to the engine |
//! | `lines` | connections between replicas |
//! | `copy` | data for a replica that lacks too much of the log |
//! | `founding` | a new group where none can elect a leader; dropping data that has moved |
//! | `folder` | the files of a replica, its snapshots, and their verification |
//! | `figures` | metrics |

mod copy;
mod figures;
mod folder;
mod founding;
mod life;
mod lines;
mod replica;

pub use folder::verify;
pub use life::{Ended, live};
pub use ringkv_shard::common::bridge::DATABASES_FOLDER;

use ringkv_base::metrics::Report;
use ringkv_shard::common::bridge::DatabasesBridge;
use ringkv_shard::common::line::Nodes;
use ringkv_shard::common::plan::Plan;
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

    /// Takes the replica's figures, and the bytes of memory that it uses.
    fn publish(&self, report: Report, memory_bytes: usize);
}

/// Bugs that the simulator plants, to check its checker. They come only from `Io::planted`, so a serving node has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// A leader answers reads without a lease.
    LeaseIgnored,
    /// A replica acknowledges entries that are not on its disk.
    AcknowledgesEarly,
    /// A repeated round runs again from its beginning.
    NoteIgnored,
    /// A follower reclaims expired values by its own clock.
    OwnClock,
    /// A replica that was killed under `interval` votes at once.
    KilledVotes,
    /// A node to which the databases move votes though it has lost its disk.
    NewcomerVotes,
}

/// What a replica is given.
#[derive(Clone)]
pub struct Setup {
    /// As of a node by itself with one core. Its data folder is the replica's.
    pub plan: Arc<Plan>,
    pub nodes: Rc<dyn Nodes>,
    pub host: Rc<dyn Host>,
    pub bridge: Arc<DatabasesBridge>,
    /// False only right after `Ended::Founded`: no lease of an earlier life is in force.
    pub may_have_granted: bool,
}
