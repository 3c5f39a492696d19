//! Where an engine's records go: into its own log (`wal`), or to somebody else who keeps a log (`Journal`). Replicas of databases keep one
//! together (`databases`): there a record counts as durable once most of them have it, and tables never hold what may yet be undone.
//! Under `interval` it is enough that they have it in memory. Tables still wait for their disks.

use crate::wal::{DurableHook, FullHook, Wal, WalStats};
use crate::{EngineError, Seq};
use ringkv_io::executor::signal::Signal;
use std::cell::RefCell;
use std::rc::{Rc, Weak};

/// A log that replicas keep together. It tells the engine how far its records are committed (`Engine::commit`).
pub trait Journal {
    /// Whether a record of this size is taken now.
    ///
    /// # Errors
    /// `Overloaded`, `DiskFull`, `TooLarge`.
    fn admits(&self, bytes: usize) -> Result<(), EngineError>;

    /// Queues a record under its sequence, which is one above that of the last one. All records of a turn are committed together.
    fn append(&self, seq: Seq, record: &[u8]);

    /// Bytes that still fit beside the records of this turn, whatever `admits` says.
    fn room_bytes(&self) -> usize;

    /// Everything up to `upto` is in tables, durably.
    fn release(&self, upto: Seq);

    /// This replica's log.
    fn wal(&self) -> &Wal;

    /// No other node can have changed the data by now, so what is read here is the newest.
    fn has_lease(&self) -> bool;

    /// How many other replicas have the committed record `seq` on disk, and how many others there are.
    fn copies(&self, seq: Seq) -> (usize, usize);

    /// A turn of the core ends: what was queued in it goes out.
    fn end_turn(&self);

    /// Keeps the records after `seq` from going out, until the next call. `seq` is the last record of a turn, or `Seq::MAX`.
    fn hold_after(&self, seq: Seq);
}

type SharedHook = Rc<dyn Fn(Result<Seq, String>)>;

#[derive(Default)]
struct KeptState {
    last: Seq,
    committed: Seq,
    /// Up to here records count as durable. Only under `interval` is it ahead of `committed`.
    answered: Seq,
    stopped: Option<String>,
    hook: Option<SharedHook>,
    stats: WalStats,
}

/// The engine's side of a journal.
pub(crate) struct ReplicatedLog {
    /// `None` for a folder that is only read.
    journal: Option<Weak<dyn Journal>>,
    state: RefCell<KeptState>,
    progress: Signal,
}

impl ReplicatedLog {
    /// Tables hold everything up to `released`.
    pub(crate) fn new(journal: Option<Weak<dyn Journal>>, released: Seq) -> ReplicatedLog {
        let state = KeptState { last: released, committed: released, answered: released, ..KeptState::default() };
        ReplicatedLog { journal, state: RefCell::new(state), progress: Signal::new() }
    }

    fn append(&self, record: &[u8]) -> Result<Seq, EngineError> {
        let journal = self.journal.as_ref().and_then(Weak::upgrade).ok_or_else(|| EngineError::Stopped("closed".into()))?;
        journal.admits(record.len())?;
        Ok(self.append_admitted(&*journal, record))
    }

    pub(crate) fn append_admitted(&self, journal: &dyn Journal, record: &[u8]) -> Seq {
        let seq = self.state.borrow().last + 1;
        journal.append(seq, record);
        self.took(seq, record.len());
        seq
    }

    /// A record is here.
    pub(crate) fn took(&self, seq: Seq, bytes: usize) {
        let mut state = self.state.borrow_mut();
        state.last = seq;
        state.stats.records += 1;
        state.stats.record_bytes += bytes as u64;
    }

    /// Everything up to `upto` is committed.
    pub(crate) fn commit(&self, upto: Seq) {
        let committed = self.state.borrow().committed.max(upto);
        self.state.borrow_mut().committed = committed;
        self.answer(upto);
    }

    /// Everything up to `upto` counts as durable, but for tables.
    pub(crate) fn answer(&self, upto: Seq) {
        let hook = {
            let mut state = self.state.borrow_mut();
            state.answered = state.answered.max(upto);
            state.hook.clone()
        };
        self.progress.raise();
        let answered = self.state.borrow().answered;
        hook.iter().for_each(|hook| hook(Ok(answered)));
    }

    async fn wait(&self, is_there: impl Fn() -> bool) -> Result<(), EngineError> {
        loop {
            let wait = self.progress.wait();
            if is_there() {
                return Ok(());
            }
            if let Some(why) = self.stopped() {
                return Err(EngineError::Stopped(why));
            }
            wait.await;
        }
    }

    fn stopped(&self) -> Option<String> {
        self.state.borrow().stopped.clone()
    }

    /// Nothing is taken or committed any more.
    fn stop(&self, why: &str) {
        self.state.borrow_mut().stopped.get_or_insert_with(|| why.to_owned());
        self.progress.raise();
    }
}

/// See the module.
pub(crate) enum Log {
    Own(Wal),
    Replicated(Box<ReplicatedLog>),
}

impl Log {
    /// As `Wal::append`; `Journal::append`, where every record is urgent.
    pub(crate) fn append(&self, record: &[u8], urgent: bool) -> Result<Seq, EngineError> {
        match self {
            Log::Own(wal) => wal.append(record, urgent),
            Log::Replicated(kept) => kept.append(record),
        }
    }

    /// As `Wal::hurry`.
    pub(crate) fn hurry(&self) {
        if let Log::Own(wal) = self {
            wal.hurry();
        }
    }

    /// Nothing up to here can be lost or undone, unless most replicas of a journal are killed under `interval`.
    #[inline]
    pub(crate) fn durable(&self) -> Seq {
        match self {
            Log::Own(wal) => wal.durable(),
            Log::Replicated(kept) => kept.state.borrow().answered,
        }
    }

    /// Everything up to here is on disk; for a journal, on those of most replicas.
    pub(crate) fn synced(&self) -> Seq {
        match self {
            Log::Own(wal) => wal.durable(),
            Log::Replicated(kept) => kept.state.borrow().committed,
        }
    }

    /// The sequence of the last record.
    pub(crate) fn last(&self) -> Seq {
        match self {
            Log::Own(wal) => wal.last(),
            Log::Replicated(kept) => kept.state.borrow().last,
        }
    }

    /// As `Wal::last_group`. Records of a journal are committed one by one.
    pub(crate) fn last_group(&self) -> Seq {
        match self {
            Log::Own(wal) => wal.last_group(),
            Log::Replicated(kept) => kept.state.borrow().last,
        }
    }

    /// Waits until `seq` is durable, and the engine `has_lease`.
    ///
    /// # Errors
    /// `Stopped` when it never will be.
    pub(crate) async fn wait(&self, seq: Seq) -> Result<(), EngineError> {
        match self {
            Log::Own(wal) => wal.wait(seq).await,
            Log::Replicated(kept) => kept.wait(|| self.durable() >= seq && self.has_lease()).await,
        }
    }

    /// Waits until nothing up to `seq` can be undone. What is in an engine's own log never is.
    ///
    /// # Errors
    /// `Stopped` when that will never be.
    pub(crate) async fn settled(&self, seq: Seq) -> Result<(), EngineError> {
        match self {
            Log::Own(_) => Ok(()),
            Log::Replicated(kept) => kept.wait(|| self.synced() >= seq).await,
        }
    }

    /// As `Wal::raise_clock`. A journal's next leader finds the clock in its records.
    #[inline]
    pub(crate) fn raise_clock(&self, hlc: u64) {
        if let Log::Own(wal) = self {
            wal.raise_clock(hlc);
        }
    }

    pub(crate) fn release(&self, upto: Seq) {
        match self {
            Log::Own(wal) => wal.release(upto),
            Log::Replicated(kept) => kept.journal.as_ref().and_then(Weak::upgrade).iter().for_each(|journal| journal.release(upto)),
        }
    }

    pub(crate) fn on_durable(&self, hook: DurableHook) {
        match self {
            Log::Own(wal) => wal.on_durable(hook),
            Log::Replicated(kept) => kept.state.borrow_mut().hook = Some(Rc::from(hook)),
        }
    }

    pub(crate) fn on_full(&self, hook: FullHook) {
        if let Log::Own(wal) = self {
            wal.on_full(hook);
        }
    }

    pub(crate) fn hold(&self, held: bool) {
        if let Log::Own(wal) = self {
            wal.hold(held);
        }
    }

    pub(crate) fn wanted_bytes(&self) -> u64 {
        if let Log::Own(wal) = self { wal.wanted_bytes() } else { 0 }
    }

    pub(crate) fn is_disk_full(&self) -> bool {
        matches!(self, Log::Own(wal) if wal.is_disk_full())
    }

    pub(crate) fn stopped(&self) -> Option<String> {
        match self {
            Log::Own(wal) => wal.stopped(),
            Log::Replicated(kept) => kept.stopped(),
        }
    }

    /// Calls `f` with the log that has the records on this disk. `None`: the journal is gone.
    #[inline]
    pub(crate) fn with_wal<R>(&self, f: impl FnOnce(&Wal) -> R) -> Option<R> {
        match self {
            Log::Own(wal) => Some(f(wal)),
            Log::Replicated(_) => self.journal().map(|journal| f(journal.wal())),
        }
    }

    pub(crate) fn fullness(&self) -> f64 {
        self.with_wal(Wal::fullness).unwrap_or(0.0)
    }

    pub(crate) fn segment_numbers(&self) -> Vec<u64> {
        if let Log::Own(wal) = self { wal.segment_numbers() } else { Vec::new() }
    }

    pub(crate) fn stats(&self) -> WalStats {
        match self {
            Log::Own(wal) => wal.stats(),
            Log::Replicated(kept) => kept.state.borrow().stats,
        }
    }

    /// As `Wal::close`. A journal goes on: who keeps it ends it.
    ///
    /// # Errors
    /// `Stopped` where something never became durable.
    pub(crate) async fn close(&self) -> Result<(), EngineError> {
        match self {
            Log::Own(wal) => wal.close().await,
            Log::Replicated(kept) => {
                kept.stop("closed");
                Ok(())
            }
        }
    }

    /// The engine's side of its journal, if it has one.
    pub(crate) fn kept(&self) -> Option<&ReplicatedLog> {
        if let Log::Replicated(kept) = self { Some(kept) } else { None }
    }

    #[inline]
    pub(crate) fn has_lease(&self) -> bool {
        match self {
            Log::Own(_) => true,
            Log::Replicated(kept) => kept.journal.as_ref().and_then(Weak::upgrade).is_some_and(|journal| journal.has_lease()),
        }
    }

    #[inline]
    pub(crate) fn journal(&self) -> Option<Rc<dyn Journal>> {
        self.kept()?.journal.as_ref().and_then(Weak::upgrade)
    }
}
