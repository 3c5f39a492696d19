//! What a core keeps for repair: hash trees, the pairs of replicas that are compared, and what is counted. `repair` compares.

use crate::repair::hashing::Trees;
use crate::repair::page_pace::PagePace;
use ringkv_base::metrics::{Meaning, Report, counter, gauge};
use ringkv_base::record::NamespaceId;
use ringkv_cluster::repair::catch_up::Backlog;
use ringkv_cluster::repair::plan::RepairPlan;
use ringkv_runtime::flow::budget::{Budget, Reservation};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// Urgent comparisons at a time: with one node, and of the core. Two silent nodes do not take all places.
pub(crate) const PEER_COMPARISONS: usize = 4;
const CORE_COMPARISONS: usize = 3 * PEER_COMPARISONS;

/// What has happened since the backlogs were last filled.
#[derive(Default)]
pub(crate) struct Events {
    /// These nodes have gone or come back.
    pub nodes: BTreeSet<u64>,
    /// Vnodes of this epoch or a later one have moved.
    pub moved_from: Option<u64>,
}

/// The comparisons that are owed to one node.
#[derive(Default)]
pub(crate) struct Peer {
    pub backlog: RefCell<Backlog>,
    /// Tasks that work on it.
    pub workers: Cell<usize>,
}

/// The state of `catch_up`.
pub(crate) struct CatchUp {
    pub is_on: Cell<bool>,
    /// Some: a task is about to take them.
    pub events: RefCell<Option<Events>>,
    pub peers: RefCell<BTreeMap<u64, Rc<Peer>>>,
    pub places: Rc<Budget>,
}

impl Default for CatchUp {
    fn default() -> CatchUp {
        CatchUp { is_on: Cell::new(false), events: RefCell::default(), peers: RefCell::default(), places: Budget::new(CORE_COMPARISONS) }
    }
}

impl CatchUp {
    /// Comparisons that wait.
    fn waiting(&self) -> usize {
        self.peers.borrow().values().map(|peer| peer.backlog.borrow().len()).sum()
    }
}

/// One core's.
pub struct Repair {
    pub trees: Rc<Trees>,
    /// The namespaces that have trees and pairs. See `in_use`.
    pub(super) in_use: RefCell<BTreeSet<NamespaceId>>,
    pub(crate) plan: RefCell<RepairPlan>,
    pub(crate) catch_up: CatchUp,
    pub(crate) pages: PagePace,
    /// Copies of other nodes that are being stored.
    taken: Rc<Budget>,
    pub(crate) exchanges: Cell<u64>,
    pub(crate) sent: Cell<u64>,
    pub(crate) received: Cell<u64>,
    pub(crate) refused: Cell<u64>,
    pub(crate) mend_bytes: Cell<u64>,
}

pub(crate) fn add(cell: &Cell<u64>, more: usize) {
    cell.set(cell.get() + more as u64);
}

impl Repair {
    /// `trees_seed`: the cluster's; `seed`: this core's; `bytes_max`: of trees, and as much of copies that are being stored.
    pub fn new(trees_seed: u64, vnodes: u32, seed: u64, bytes_max: usize) -> Repair {
        Repair {
            trees: Rc::new(Trees::new(trees_seed, vnodes, bytes_max)),
            in_use: RefCell::default(),
            plan: RefCell::new(RepairPlan::new(seed)),
            catch_up: CatchUp::default(),
            pages: PagePace::default(),
            taken: Budget::new(bytes_max),
            exchanges: Cell::new(0),
            sent: Cell::new(0),
            received: Cell::new(0),
            refused: Cell::new(0),
            mend_bytes: Cell::new(0),
        }
    }

    /// Room for cells of another node while they wait to be stored; none: not now.
    pub fn room_for(&self, bytes: usize) -> Option<Reservation> {
        self.taken.try_take(bytes)
    }

    /// A link to the node came up.
    pub(crate) fn is_back(&self, node: u64) {
        self.plan.borrow_mut().is_back(node);
    }

    /// The topology changed: who refused may not any more.
    pub(crate) fn forgive(&self) {
        self.plan.borrow_mut().forgive();
    }

    pub fn report(&self, report: &mut Report) {
        let plan = self.plan.borrow();
        report.count(&DIFFERING, &[], plan.differing());
        report.count(&ROUNDS, &[], plan.rounds());
        report.count(&SENT, &[], self.sent.get());
        report.count(&RECEIVED, &[], self.received.get());
        report.count(&REFUSED, &[], self.refused.get());
        report.count(&MEND_BYTES, &[], self.mend_bytes.get());
        report.count(&URGENT, &[], self.catch_up.waiting() as u64);
        report.count(&DIRTY, &[], self.trees.dirty() as u64);
    }
}

static DIFFERING: Meaning = gauge("repair_differing", "Places that differed when pairs of replicas were compared last, of all pairs.");
static ROUNDS: Meaning = counter("repair_rounds_total", "Rounds begun in which every pair of replicas is compared once.");
static SENT: Meaning = counter("repair_sent_total", "Cells that another replica lacked and was given.");
static RECEIVED: Meaning = counter("repair_received_total", "Cells that this node lacked and stored.");
static REFUSED: Meaning = counter("repair_refused_total", "Cells that this node was given and refused, in part or as a whole.");
static URGENT: Meaning = gauge("repair_urgent", "Comparisons of replicas that wait after a start, a lost node or a move.");
static DIRTY: Meaning = gauge("repair_dirty_leaves", "Leaves of hash trees that wait for a scan.");
static MEND_BYTES: Meaning = counter("mend_received_bytes_total", "Lists and cells that this node has fetched for its lost ranges.");
