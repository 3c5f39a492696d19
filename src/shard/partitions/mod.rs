//! Strict namespaces. Each vnode is a partition: one Raft group on its three owners, for all strict namespaces together. The core that owns
//! the vnode drives the group, and keeps its log and its data in the core's own engine. So all partitions of a core share each flush. A
//! node alone has groups of one.
//!
//! The leader runs a request against the applied data and its own undecided batches, and proposes the cells that change. Engines get only
//! what is decided. `docs/replication.md` has the rules.
//!
//! | files | what they have |
//! | --- | --- |
//! | `serve`, `job` | a request on its way to the leader, through changes of the leader; what it asks for |
//! | `run`, `long`, `compute`, `view`, `steps`, `native` | carrying it out at a replica |
//! | `absent` | what a leader remembers of absent keys that clients watch |
//! | `replica`, `lead`, `save` | one group: its events, its leader's undecided batches, its writes to the engine |
//! | `row`, `stored` | the bytes of batches and of a group's state; where cells lie |
//! | `post`, `question` | letters, heartbeats and leases between cores; what cores ask each other |
//! | `upkeep`, `tend` | start and stop; elections, changes of members and hand-over |
//! | `fitness` | whether a core can lead, and when a leader resigns |
//! | `founding`, `copy` | a new group where none can elect a leader; data for a replica that lacks too much of the log |
//! | `masters` | where clients of Redis Cluster are sent |
//! | `sweep`, `figures` | removing what large collections leave behind; metrics |

mod absent;
mod compute;
mod copy;
mod figures;
mod fitness;
mod founding;
pub(crate) mod job;
mod lead;
mod long;
mod masters;
mod native;
mod post;
mod question;
mod replica;
pub(crate) mod row;
mod run;
mod save;
mod serve;
mod steps;
mod stored;
mod sweep;
mod tend;
mod upkeep;
mod view;

use crate::common::Common;
use crate::flow::locks::KeyLocks;
use crate::keyspace::scripting::Scripting;
use crate::replica::cluster::Cluster;
use replica::Replica;
use ringkv_base::time::WallMs;
use ringkv_cluster::coordinator::Planted;
use ringkv_cluster::databases::Placement;
use ringkv_cluster::raft::message::NodeId;
use ringkv_engine::Seq;
use ringkv_io::signal::Signal;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::ops::Deref;
use std::rc::Rc;

/// The id of a node that is alone. No node of a cluster has it, so a node that grows into one founds its groups anew.
const ALONE: NodeId = 0;

/// The partitions of one core.
pub(crate) struct Partitions {
    common: Rc<Common>,
    cluster: Option<Rc<Cluster>>,
    me: NodeId,
    memory_bytes: usize,
    life: Life,
    health: fitness::Health,
    /// By vnode; empty until there is one.
    replicas: RefCell<Vec<Option<Rc<Replica>>>>,
    work: Work,
    post: post::Post,
    /// The requests of a partition run one at a time, in the order in which they came.
    order: Rc<KeyLocks>,
    absent: RefCell<absent::AbsentKeys>,
    scripting: Scripting,
    seats: serve::Seats,
}

/// How far the core is.
#[derive(Default)]
struct Life {
    /// The groups that the engine has were read.
    is_loaded: Cell<bool>,
    /// Another node has partitions, whether or not this one has heard of their namespace.
    is_wanted: Cell<bool>,
    /// Groups run.
    is_on: Cell<bool>,
    /// The node stops, and hands its groups over.
    is_leaving: Cell<bool>,
}

/// The replicas that something is to be done for. An idle one is in none of these.
#[derive(Default)]
struct Work {
    /// They have something for the engine.
    dirty: RefCell<Vec<Rc<Replica>>>,
    /// Records of the engine, each with the replica whose changes it has, and their number.
    flushing: RefCell<VecDeque<(Seq, Rc<Replica>, u64)>>,
    /// They have timers.
    awake: RefCell<BTreeSet<u32>>,
    /// They may have to found their group, or to drop their data.
    unsure: RefCell<BTreeSet<u32>>,
    /// They need a copy.
    lagging: RefCell<VecDeque<Rc<Replica>>>,
    has_lagging: Signal,
    /// Bytes of applied entries that are kept for others.
    kept_bytes: Cell<usize>,
    /// Hand-overs that were begun in this tick.
    handed: Cell<usize>,
    /// Copies that were made, their pages that were stored, and rows of lists that were swept.
    copies: Cell<u64>,
    pages: Cell<u64>,
    swept: Cell<u64>,
}

impl Deref for Partitions {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.common
    }
}

impl Partitions {
    /// `seed` of the tables, see `base::map`.
    pub(crate) fn new(common: &Rc<Common>, cluster: Option<&Rc<Cluster>>, seed: u64, memory_bytes: usize) -> Partitions {
        Partitions {
            common: common.clone(),
            cluster: cluster.cloned(),
            me: cluster.map_or(ALONE, |cluster| cluster.me),
            memory_bytes,
            life: Life::default(),
            health: fitness::Health::default(),
            replicas: RefCell::default(),
            work: Work::default(),
            post: post::Post::new(common.io.now()),
            order: KeyLocks::new(seed),
            absent: RefCell::default(),
            scripting: Scripting::default(),
            seats: serve::Seats::new(seed),
        }
    }

    /// This node's id in its groups.
    pub(crate) fn me(&self) -> NodeId {
        self.me
    }

    fn now_ms(&self) -> WallMs {
        self.cluster.as_ref().map_or_else(|| self.io.wall_ms(), |cluster| cluster.now_ms())
    }

    fn epoch(&self) -> u64 {
        self.cluster.as_ref().map_or(1, |cluster| cluster.epoch())
    }

    fn is_planted(&self, bug: Planted) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.planted == Some(bug))
    }

    fn replica(&self, vnode: u32) -> Option<Rc<Replica>> {
        self.replicas.borrow().get(vnode as usize)?.clone()
    }

    fn add_replica(&self, replica: &Rc<Replica>) {
        let mut replicas = self.replicas.borrow_mut();
        replicas.resize(self.node.vnodes as usize, None);
        replicas[replica.token_range.vnode as usize] = Some(replica.clone());
    }

    fn all_replicas(&self) -> Vec<Rc<Replica>> {
        self.replicas.borrow().iter().flatten().cloned().collect()
    }

    /// None until the cluster is founded.
    fn placement(&self, vnode: u32) -> Option<Placement> {
        let Some(cluster) = &self.cluster else {
            return Some(Placement {
                epoch: 1,
                since: 1,
                owners: vec![ALONE],
                destination: vec![ALONE],
                nodes: vec![ALONE],
                leaving: None,
            });
        };
        Placement::of_vnode(&cluster.topology(), vnode)
    }

    /// Says a sentence to the operator, once in a while.
    fn notice(&self, what: &'static str, sentence: impl FnOnce() -> String) {
        if let Some(cluster) = &self.cluster {
            cluster.notice(0, what, sentence);
        }
    }
}
