//! One host's part of the change feed: its state and its rows. `crossing::feed` joins the hosts, and `ringkv_feed` has the rules.
//!
//! | file | contents |
//! | --- | --- |
//! | `stored` | the cells on disk, and loading them |
//! | `append` | adding a row to the record of a commit (F2) |
//! | `rows` | reading rows |
//! | `trim` | dropping old rows (F7) |
//! | `expired` | entries for keys that have expired |

pub(crate) mod append;
mod expired;
mod rows;
mod stored;
pub(crate) mod trim;

use ringkv_base::record::Version;
use ringkv_base::time::hlc_ms;
use ringkv_engine::{Batch, EngineError, Seq};
use ringkv_feed::Planted;
use ringkv_feed::anchor::{is_time, salted};
use ringkv_feed::id::Stamp;
use ringkv_feed::retention::Ring;
use ringkv_feed::state::{Role, State};
use ringkv_io::executor::signal::Signal;
use ringkv_runtime::Common;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_spread::PartitionId;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub use stored::FEED_STATE;

/// A clock that is ahead leaps by up to 64 ms in each run. Otherwise two copies of a folder would count up the same stamps.
const LEAP_MAX: Stamp = 1 << 22;
/// The pause before a retry while the log is behind.
const BEHIND_PAUSE: Duration = Duration::from_millis(5);

/// A start calls `load`. A commit calls `stamp`, `put` and `stored` within one turn. The first host's requests lead to `adopt`, `seal`
/// and `page`.
pub struct Feed {
    pub(crate) common: Rc<Common>,
    /// The partition that takes new rows.
    here: Cell<PartitionId>,
    role: Cell<Role>,
    state: Cell<State>,
    /// The record that has the state, and the state before it.
    state_seq: Cell<Seq>,
    previous: Cell<State>,
    /// Tells whether the data was set back: see `stored::is_set_back`.
    origin: Cell<u64>,
    run: OnceCell<u64>,
    /// This host may have lost changes of the present history.
    has_lost: Cell<bool>,
    /// After a start with fewer cores, a core also has the rows of other partitions.
    rings: RefCell<BTreeMap<PartitionId, Ring>>,
    /// The own ring has changed since it was logged.
    has_grown: Cell<bool>,
    /// With so many bytes in the open segment, the next look at the ring cannot wait. Then the signal is raised.
    look_at_bytes: Cell<u64>,
    needs_look: Signal,
    /// The highest stamp that the feed has logged, and the highest at which it is sealed (F4).
    logged: Cell<Stamp>,
    sealed: Cell<Stamp>,
    /// Each row that is logged ahead holds a clone. Its segment stays open meanwhile.
    ahead: Rc<()>,
    expired: expired::ExpiredKeys,
    /// Raised with each new state.
    pub changed: Signal,
}

/// What a host tells the first one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    pub clock: Stamp,
    pub now_ms: u64,
    /// No row has a higher stamp.
    pub newest: Stamp,
    pub floor: Stamp,
    pub bytes: u64,
    pub has_lost: bool,
}

impl Feed {
    pub(crate) fn new(common: Rc<Common>) -> Feed {
        let (here, role, state, state_seq, previous, origin, has_lost, rings, has_grown, logged, sealed, ahead) = Default::default();
        let (look_at_bytes, needs_look, expired, changed) = Default::default();
        Feed {
            common,
            here,
            role,
            state,
            state_seq,
            previous,
            origin,
            run: OnceCell::new(),
            has_lost,
            rings,
            has_grown,
            look_at_bytes,
            needs_look,
            logged,
            sealed,
            ahead,
            expired,
            changed,
        }
    }

    #[inline]
    pub fn role(&self) -> Role {
        self.role.get()
    }

    pub fn state(&self) -> State {
        self.state.get()
    }

    /// The partition that has this host's cells.
    pub fn here(&self) -> PartitionId {
        self.here.get()
    }

    /// The state for other hosts. Only the first host can have one that is not decided.
    pub(crate) fn decided_state(&self) -> State {
        if self.here() != 0 || self.state_seq.get() <= self.common.engine.synced() { self.state() } else { self.previous.get() }
    }

    /// Waits until the state is decided, and this leader has its lease.
    pub(crate) async fn confirm(&self) -> Result<(), EngineError> {
        Receipt::of(self.state_seq.get()).synced(&self.common.engine).await
    }

    #[inline(always)]
    pub(crate) fn is_planted(&self, bug: Planted) -> bool {
        self.common.io.planted() == Some(bug)
    }

    pub(crate) fn observe(&self, clock: Stamp) {
        self.common.engine.observe(Version::put(clock, 0));
    }

    /// F11: a random number for this start, or for this term of a leader.
    pub(crate) fn run(&self) -> u64 {
        *self.run.get_or_init(|| {
            let (run, clock) = (self.common.io.random_u64().max(1), self.common.engine.clock());
            // The nodes of a cluster watch each other's clocks.
            if !self.common.engine.has_journal() && hlc_ms(clock) > self.common.io.wall_ms() + ringkv_base::limits::CLOCK_SKEW_MS_MAX {
                self.observe(clock.saturating_add(run % LEAP_MAX));
            }
            run
        })
    }

    /// F3: a stamp above all that this node has given or heard of.
    fn next_stamp(&self) -> Version {
        let (of_node, now_ms) = (&self.common.node.redis().feed_clock, self.common.io.wall_ms());
        self.observe(of_node.load(Ordering::Acquire).max(salted(now_ms, self.run())));
        let mut version = self.common.engine.stamp(now_ms);
        while is_time(version.hlc()) && version.hlc() < Stamp::MAX {
            version = self.common.engine.stamp(now_ms);
        }
        of_node.fetch_max(version.hlc(), Ordering::AcqRel);
        version
    }

    /// Logs small cells, also on a full disk. A group's log always takes them.
    fn log(&self, fill: impl FnOnce(&mut Batch, Version)) -> Result<Seq, EngineError> {
        let engine = &self.common.engine;
        let (mut batch, version) = (Batch::new(true), engine.stamp(self.common.io.wall_ms()));
        fill(&mut batch, version);
        batch.admit_like_deletes();
        if engine.has_journal() {
            engine.write_beside(&batch);
        } else {
            engine.write_stamped(&batch)?;
        }
        self.logged.set(version.hlc());
        Ok(engine.last())
    }

    /// Calls `write` again while the log is behind.
    pub(crate) async fn when_possible<T>(&self, write: impl Fn() -> Result<T, EngineError>) -> Result<T, EngineError> {
        loop {
            match write() {
                Err(EngineError::Overloaded) if !self.common.is_ending() => self.common.io.sleep(BEHIND_PAUSE).await,
                other => return other,
            }
        }
    }

    /// Logs a state, if it is newer. `add` gets its record. It holds for all later commits.
    pub(crate) fn adopt(&self, state: State, add: impl FnOnce(&mut Batch, Version)) -> Result<(), EngineError> {
        let had = self.state();
        if state.epoch <= had.epoch {
            return Ok(());
        }
        let has_lost = self.has_lost.get() && (had.history, had.base) == (state.history, state.base);
        self.observe(state.since);
        self.state_seq.set(self.log(|batch, version| {
            self.put_state(batch, &state, has_lost, version);
            self.put_ring(batch, self.here(), &self.rings.borrow()[&self.here()], version);
            add(batch, version);
        })?);
        self.previous.set(had);
        self.set_state(state, has_lost);
        Ok(())
    }

    fn set_state(&self, state: State, has_lost: bool) {
        self.state.set(state);
        self.role.set(state.role);
        self.has_lost.set(has_lost);
        self.look_at_bytes.set(0);
        if state.role != Role::Off {
            self.common.node.redis().feed_clock.fetch_max(self.common.engine.clock(), Ordering::AcqRel);
        }
        self.changed.raise();
    }

    pub(crate) fn has_lost(&self) -> bool {
        self.has_lost.get() && self.role() != Role::Off
    }

    /// Logs that the present history has a gap.
    pub(crate) fn record_loss(&self) -> Result<(), EngineError> {
        if self.role() != Role::Off && !self.has_lost.replace(true) {
            self.changed.raise();
            self.log_state()?;
        }
        Ok(())
    }

    /// Logs the state again, with the origin of this start.
    pub(crate) fn log_state(&self) -> Result<(), EngineError> {
        self.log(|batch, version| self.put_state(batch, &self.state(), self.has_lost.get(), version)).map(drop)
    }

    fn log_ring(&self) -> Result<(), EngineError> {
        self.log(|batch, version| self.put_ring(batch, self.here(), &self.rings.borrow()[&self.here()], version))?;
        self.has_grown.set(false);
        Ok(())
    }

    /// Later rows get higher stamps. That holds for later leaders, too, once all records so far are decided.
    pub(crate) fn log_seal(&self, stamp: Stamp) -> Result<(), EngineError> {
        self.observe(stamp);
        if self.logged.get() >= stamp || self.is_planted(Planted::SealInMemory) { Ok(()) } else { self.log_ring() }
    }

    /// F4: waits until this host's rows up to a stamp are final.
    pub(crate) async fn seal(&self, stamp: Stamp) -> Result<(), EngineError> {
        if self.sealed.get() < stamp {
            let engine = &self.common.engine;
            self.when_possible(|| self.log_seal(stamp)).await?;
            engine.hurry();
            Receipt::of_all(engine).synced(engine).await?;
            self.sealed.update(|sealed| sealed.max(stamp));
        }
        Ok(())
    }

    pub(crate) fn summary(&self) -> Summary {
        let (rings, now_ms) = (self.rings.borrow(), self.common.io.wall_ms());
        Summary {
            clock: self.common.engine.clock().max(now_ms << ringkv_base::time::HLC_COUNTER_BITS),
            now_ms,
            newest: rings.values().map(Ring::newest).max().unwrap_or(0),
            floor: rings.values().map(|ring| ring.floor).max().unwrap_or(0),
            bytes: rings.values().map(Ring::bytes).sum(),
            has_lost: self.has_lost(),
        }
    }
}
