//! What the databases of a core share.

use super::figures::Figures;
use super::observer::Observer;
use super::parts::Parts;
use super::places::{ALL_CHANGES, is_strict};
use super::values::SettingValues;
use crate::capacity::counts::Counts;
use crate::collections::kept::CollectionCache;
use crate::execution::cut_gate::CutGate;
use crate::execution::scripting::Scripting;
use crate::feed::Feed;
use ringkv_base::eviction::Limit;
use ringkv_base::limits::CHUNK_BYTES;
use ringkv_command::db::stress::{self, Size};
use ringkv_command::sorted_sets::rank_indexes::RankIndexes;
use ringkv_engine::EngineError;
use ringkv_io::executor::signal::Signal;
use ringkv_runtime::Common;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::command::Durability;
use std::cell::{Cell, OnceCell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

/// The pause before a retry while flushes and compactions are behind.
pub(super) const BEHIND_PAUSE: Duration = Duration::from_millis(5);
/// The most that a crossing command writes. An outbox row is one message to its host.
pub(crate) const CROSSING_BYTES_MAX: usize = 3_584 << 20;
/// What parts of collections and orders of sorted sets may take together, in percent of a core's memory. The engine's cache of blocks has
/// so much to lend.
const LENT_PERCENT: usize = 28;
/// A new leader may use this before its engine has been given any caches.
const LENT_BYTES_MIN: usize = 4 << 20;
/// Each of the two may take this part of a core's memory. Orders may grow by half beyond it, and parts give way to them.
const EACH_PART: usize = 6;
/// A row of changes for so many bytes of memory.
const CHANGE_ROW_PART: usize = 32 * 1024;
const CHANGE_ROWS_MIN: usize = 64;
/// The part of a core's memory for what one command has loaded.
const PINNED_PART: usize = 64;
const PINNED_BYTES_MIN: usize = 2 << 20;
/// A parcel has about 1 / this of the largest log record: 1 MiB.
const PARCEL_PART: usize = 17;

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
    pub kept: Rc<RefCell<CollectionCache>>,
    pub lent: Cell<usize>,
    pub(super) core_bytes: usize,
    /// Seeds hash tables: see `base::map`.
    pub(super) seed: u64,
    /// Orders of sorted sets in memory, and a signal that something is to be done for them.
    pub(crate) rank_indexes: Rc<RefCell<RankIndexes>>,
    pub(crate) has_ranking: Signal,
    /// Raised when parts are kept, until rows of changes are allowed.
    pub(crate) has_parts: Signal,
    /// A start has memory for so many rows of changes of a database.
    pub(crate) change_rows: u64,
    pub scripting: Scripting,
    pub feed: Feed,
    pub cut_gate: Rc<CutGate>,
    /// There is a part of a strict namespace. A group that has one answers nothing before the disk.
    pub has_named: Rc<Cell<bool>>,
    /// Covers the writes here that crossing commands have made or read. Clients of other partitions may depend on them before they are
    /// durable here, so no read may skip them.
    pub exposed: Cell<Receipt>,
    /// How many records `write_paced` has logged.
    paced_records: Cell<u64>,
    pub(super) parts: OnceCell<Weak<dyn Parts>>,
    observer: OnceCell<Weak<dyn Observer>>,
}

impl Shared {
    /// `seed` of the tables, see `base::map`.
    pub fn new(common: Rc<Common>, seed: u64, core_bytes: usize) -> Shared {
        common.engine.set_unread(ALL_CHANGES);
        Shared {
            feed: Feed::new(common.clone()),
            common,
            values: Rc::default(),
            limit: Cell::default(),
            events: RefCell::default(),
            are_scripts_shown: Cell::new(false),
            figures: Rc::default(),
            counts: Counts::new(seed, core_bytes),
            kept: Rc::new(RefCell::new(CollectionCache::new(core_bytes / EACH_PART, seed))),
            lent: Cell::default(),
            core_bytes,
            seed,
            exposed: Cell::default(),
            paced_records: Cell::new(0),
            parts: OnceCell::new(),
            rank_indexes: Rc::new(RefCell::new(RankIndexes::new(core_bytes / EACH_PART, seed))),
            has_ranking: Signal::new(),
            has_parts: Signal::new(),
            change_rows: (core_bytes / CHANGE_ROW_PART).max(CHANGE_ROWS_MIN) as u64,
            scripting: Scripting::default(),
            cut_gate: Rc::default(),
            has_named: Rc::default(),
            observer: OnceCell::new(),
        }
    }

    /// What parts of collections may take while orders take so much.
    pub(super) fn kept_bytes_max(&self, orders: usize) -> usize {
        let lendable = self.common.engine.lendable_bytes().map_or(usize::MAX, |bytes| bytes.max(LENT_BYTES_MIN));
        (self.core_bytes / 100 * LENT_PERCENT).min(lendable).saturating_sub(orders).min(self.core_bytes / EACH_PART)
    }

    /// What a command holds of values that it has loaded, before it lets go of them.
    pub(super) fn pinned_bytes_max(&self) -> usize {
        stress::size(Size::Loaded, (self.core_bytes / PINNED_PART).max(PINNED_BYTES_MIN))
    }

    /// The size of a command's `Quota`, and the bound on all answers of a transaction.
    pub(crate) fn quota_bytes(&self) -> usize {
        self.common.admit.limits.reply_bytes
    }

    /// See `Keyspace::has_large_values`. A strict namespace serves native clients, which get and put whole values.
    pub(crate) fn has_large_values(&self, volume: u8) -> bool {
        !is_strict(volume)
    }

    /// A commit with more bytes is stored as several log records, if `has_large_values`.
    #[inline]
    pub(crate) fn commit_bytes_max(&self) -> usize {
        let usual = self.common.engine.record_bytes_max() / 4 * 3;
        // A node above this size is stored in chunks.
        stress::size(Size::Commit, usual).max(usual.min(CHUNK_BYTES))
    }

    /// The size of each of those records.
    pub(crate) fn parcel_bytes(&self) -> usize {
        (self.common.engine.record_bytes_max() / PARCEL_PART).next_multiple_of(CHUNK_BYTES)
    }

    /// Waits until a write of this `pace::cost` has its turn.
    pub(crate) async fn wait_for_pace(&self, cost: usize) {
        let common = &self.common;
        if !common.may_write(cost) {
            common.pace.join(cost, common.io.now(), &common.engine).come().await;
        }
    }

    /// Calls `write` again while flushes, compactions or the log are behind.
    pub async fn write_when_possible<T>(&self, write: impl Fn() -> Result<T, EngineError>) -> Result<T, EngineError> {
        loop {
            match if self.common.engine.is_behind() { Err(EngineError::Overloaded) } else { write() } {
                Err(EngineError::Overloaded) if !self.common.is_ending() => self.common.io.sleep(BEHIND_PAUSE).await,
                other => return other,
            }
        }
    }

    /// The same, and then it waits for the disk. Otherwise a series of large records would pile up in the log's buffer. Such a record
    /// is no commit: it prepares one, or stores a part of an earlier one.
    pub(crate) async fn write_paced<T>(&self, write: impl Fn() -> Result<T, EngineError>) -> Result<(), EngineError> {
        let engine = &self.common.engine;
        let counted = || {
            let last = engine.last();
            write().inspect(|_| self.paced_records.update(|records| records + (engine.last() - last)))
        };
        self.write_when_possible(counted).await?;
        engine.hurry();
        Receipt::of_all(engine).fulfilled(engine).await
    }

    /// Rises with each commit. A command that has not raised it may run again.
    pub fn commits(&self) -> u64 {
        self.common.engine.last() - self.paced_records.get()
    }

    /// Said once, before anything runs.
    pub fn set_observer(&self, observer: Weak<dyn Observer>) {
        assert!(self.observer.set(observer).is_ok(), "there is one audience");
    }

    /// None: the core has ended, or nobody has clients.
    pub fn observer(&self) -> Option<Rc<dyn Observer>> {
        self.observer.get()?.upgrade()
    }

    /// The way to other partitions.
    pub(super) fn parts(&self) -> Result<Rc<dyn Parts>, EngineError> {
        self.parts.get().and_then(Weak::upgrade).ok_or_else(|| EngineError::Stopped("the node stops".to_owned()))
    }

    /// When a write is acknowledged.
    pub fn durability(&self) -> Durability {
        // In a cluster, answers always wait for a majority. The journal decides whether its memory is enough.
        if self.common.engine.has_journal() { Durability::Sync } else { self.values.durability() }
    }
}
