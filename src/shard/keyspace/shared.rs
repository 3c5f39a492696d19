//! What the partitions of a core share.

use super::audience::Audience;
use super::counts::Counts;
use super::figures::Figures;
use super::kept::Kept;
use super::scripting::Scripting;
use super::values::SettingValues;
use crate::base::eviction::Limit;
use crate::command::boards::Boards;
use crate::io::signal::Signal;
use crate::shard::common::Common;
use crate::wire::command::Durability;
use std::cell::{Cell, OnceCell, RefCell};
use std::rc::{Rc, Weak};

/// The part of a core's memory that parts of collections may take. It counts against the engine's cache.
const KEPT_PART: usize = 6;
/// The same for orders of sorted sets.
const BOARDS_PART: usize = 8;
/// A row of changes for so many bytes of memory.
const CHANGE_ROW_PART: usize = 32 * 1024;
const CHANGE_ROWS_MIN: usize = 64;
const CHANGE_ROWS_MAX: usize = 32 * 1024;

/// See the module.
pub struct Shared {
    pub common: Rc<Common>,
    pub values: Rc<SettingValues>,
    /// What each database may take.
    pub limit: Cell<Limit>,
    /// Which events clients hear of, as the letters of `notify-keyspace-events`.
    pub events: RefCell<String>,
    /// Monitors are shown the commands of scripts.
    pub are_scripts_shown: Cell<bool>,
    pub figures: Rc<Figures>,
    pub counts: Counts,
    /// Parts of collections in memory, and what the engine's cache gives for them.
    pub kept: Rc<RefCell<Kept>>,
    pub lent: Cell<usize>,
    /// Orders of sorted sets in memory, and a signal that something is to be done for them.
    pub boards: Rc<RefCell<Boards>>,
    pub has_ranking: Signal,
    /// Raised when there is a large collection, until rows of changes are allowed.
    pub has_nodes: Signal,
    /// So many rows of changes does each database have.
    pub change_rows: u64,
    pub scripting: Scripting,
    audience: OnceCell<Weak<dyn Audience>>,
}

impl Shared {
    /// `seed` of the tables, see `base::map`.
    pub fn new(common: Rc<Common>, seed: u64, core_bytes: usize) -> Shared {
        Shared {
            common,
            values: Rc::default(),
            limit: Cell::default(),
            events: RefCell::default(),
            are_scripts_shown: Cell::new(false),
            figures: Rc::default(),
            counts: Counts::new(seed, core_bytes),
            kept: Rc::new(RefCell::new(Kept::new(core_bytes / KEPT_PART, seed))),
            lent: Cell::default(),
            boards: Rc::new(RefCell::new(Boards::new(core_bytes / BOARDS_PART, seed))),
            has_ranking: Signal::new(),
            has_nodes: Signal::new(),
            change_rows: (core_bytes / CHANGE_ROW_PART).clamp(CHANGE_ROWS_MIN, CHANGE_ROWS_MAX) as u64,
            scripting: Scripting::default(),
            audience: OnceCell::new(),
        }
    }

    /// Said once, before anything runs.
    pub fn set_audience(&self, audience: Weak<dyn Audience>) {
        assert!(self.audience.set(audience).is_ok(), "there is one audience");
    }

    /// None: the core has ended, or nobody has clients.
    pub fn audience(&self) -> Option<Rc<dyn Audience>> {
        self.audience.get()?.upgrade()
    }

    /// When a write is acknowledged.
    pub fn durability(&self) -> Durability {
        // In a cluster, answers always wait for a majority. The journal decides whether its memory is enough.
        if self.common.engine.has_journal() { Durability::Sync } else { self.values.durability() }
    }
}
