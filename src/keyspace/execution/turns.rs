//! Who may use a database now. Most commands take no time and no lock. Long commands and crossing ones keep others away for a while.
//!
//! All who hold something stand in one table (`ringkv_spread::locks`), which orders them by age and prevents deadlocks. The commands
//! without locks that have waited for one holder run before the next.

use crate::execution::queue::WaitQueue;
use crate::places::PLACES;
use ringkv_base::time::WallMs;
use ringkv_engine::EngineError;
use ringkv_io::executor::signal::Signal;
use ringkv_spread::PartitionId;
use ringkv_spread::locks::{Claim, Locks, Mode, Owner, Verdict};
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

/// The most keys that are locked in one part of a database.
pub(crate) const LOCKS_MAX: usize = 1 << 20;
/// The age of a caller that takes several databases, one after the other. Crossing commands give way to it, so it cannot deadlock.
pub(crate) const OLDEST: WallMs = 0;

/// The locks of a database: an exclusive one (`take`), one that keeps only writers out (`take_writes`), and those on keys (`acquire`).
pub struct Turns {
    /// Somebody has the database alone; all others wait.
    is_taken: Cell<bool>,
    /// A long command goes through it: writes wait, and reads go on.
    is_quiet: Cell<bool>,
    locks: RefCell<Locks>,
    last_number: Cell<u64>,
    /// Set if some locks stay until the next start, because a log has failed.
    failure: OnceCell<String>,
    stalls: RefCell<Stalls>,
    /// Wakes the claims in `locks`.
    changed: Signal,
    /// The commands that wait for `admits`.
    pub(crate) admission: WaitQueue,
}

/// What `Turns::stall` was told.
#[derive(Default)]
struct Stalls {
    count: u64,
    why: String,
    /// The owners of the last call, and those of them that the call before it named too.
    named: BTreeSet<Owner>,
    stuck: BTreeSet<Owner>,
}

/// The claim of a command that works on all keys. Commands without locks are kept out by `admits`.
pub(crate) fn claim_of_all(stops_local: bool) -> Claim {
    Claim { mode: Mode::Exclusive, places: Vec::new(), range: Some(0..PLACES), stops_local }
}

impl Turns {
    /// `seed` seeds the hash table: see `base::map`.
    pub fn new(seed: u64) -> Turns {
        Turns {
            is_taken: Cell::new(false),
            is_quiet: Cell::new(false),
            locks: RefCell::new(Locks::new(seed, LOCKS_MAX)),
            last_number: Cell::new(0),
            failure: OnceCell::new(),
            stalls: RefCell::default(),
            changed: Signal::new(),
            admission: WaitQueue::default(),
        }
    }

    /// Whether a command may run now.
    pub fn admits(&self, writes: bool) -> bool {
        !(self.is_taken.get() || writes && self.is_quiet.get())
    }

    /// Waits until a command may run.
    pub async fn admitted(&self, writes: bool) {
        self.admission.until(|| self.admits(writes)).await;
    }

    /// Whether no lock is held or awaited.
    pub(crate) fn is_free(&self) -> bool {
        self.locks.borrow().is_empty()
    }

    /// Waits behind all older claims. Without this, a stream of callers of `take` would starve them. The caller must hold no lock.
    ///
    /// # Errors
    /// As `Held::acquire`.
    pub async fn wait_for_older(self: &Rc<Turns>, age: WallMs) -> Result<(), EngineError> {
        if !self.is_free() {
            self.holder(self.owner(age)).acquire(&claim_of_all(false), true).await?;
        }
        Ok(())
    }

    /// Whether a crossing command has locked a place against this use.
    pub fn blocks(&self, place: u64, writes: bool) -> bool {
        self.locks.borrow().blocks(place, writes)
    }

    /// The oldest command that holds a lock.
    pub(crate) fn oldest_holder(&self) -> Option<Owner> {
        self.locks.borrow().oldest_holder()
    }

    pub(crate) fn holders(&self) -> BTreeSet<Owner> {
        self.locks.borrow().holders()
    }

    /// Waits until these owners have freed their locks, or never will. It keeps nobody out.
    pub(crate) async fn wait_for_release(&self, owners: &BTreeSet<Owner>) {
        for owner in owners {
            self.changed.until(|| !self.locks.borrow().is_holder(*owner) || self.failure.get().is_some()).await;
        }
    }

    /// How many keys and ranges are locked.
    pub fn locked(&self) -> usize {
        self.locks.borrow().len()
    }

    /// Waits in line until a place is free. It stays free until the caller awaits something else.
    ///
    /// # Errors
    /// As `Held::acquire`.
    pub(crate) async fn wait_for_place(self: &Rc<Turns>, place: u64, writes: bool, age: WallMs) -> Result<(), EngineError> {
        let mode = if writes { Mode::Exclusive } else { Mode::Shared };
        let claim = Claim { mode, places: vec![place], range: None, stops_local: true };
        if self.holder(self.owner(age)).acquire(&claim, true).await? == Verdict::Full && self.blocks(place, writes) {
            self.changed.wait().await;
        }
        Ok(())
    }

    fn owner(&self, age: WallMs) -> Owner {
        self.last_number.set(self.last_number.get() + 1);
        Owner { age, coordinator: PartitionId::MAX, number: self.last_number.get() }
    }

    /// A holder without locks so far.
    pub(crate) fn holder(self: &Rc<Turns>, owner: Owner) -> Held {
        Held { turns: self.clone(), owner, is_quiet: Cell::new(false) }
    }

    /// Waits until nobody writes, and has the database alone from then on.
    ///
    /// # Errors
    /// As `Held::acquire`.
    pub async fn take(self: &Rc<Turns>) -> Result<Alone, EngineError> {
        let held = self.take_writes(OLDEST).await?;
        let mut alone = self.interrupt();
        alone.held = Some(held);
        Ok(alone)
    }

    /// The same at once, for whoever keeps writers away already.
    pub(crate) fn interrupt(self: &Rc<Turns>) -> Alone {
        Alone { was_taken: self.is_taken.replace(true), turns: self.clone(), held: None }
    }

    /// Waits until nobody writes, and keeps all others from it from then on.
    ///
    /// # Errors
    /// As `Held::acquire`.
    pub async fn take_writes(self: &Rc<Turns>, age: WallMs) -> Result<Held, EngineError> {
        let held = self.holder(self.owner(age));
        let verdict = held.acquire(&claim_of_all(false), true).await?;
        assert_eq!(verdict, Verdict::Granted, "a patient claim without places is granted in the end");
        held.keep_writers_out().await;
        Ok(held)
    }

    /// Called again and again while a group without a majority holds locks. A command that waits through two calls gets an error. Those
    /// that wait for other locks do not wait so long. Later commands that meet these owners fail at once, or the waits of a pipeline
    /// would add up.
    pub(crate) fn stall(&self, named: BTreeSet<Owner>, why: &str) {
        self.stalls.replace_with(|last| Stalls { count: last.count + 1, why: why.to_owned(), stuck: &last.named & &named, named });
        self.changed.raise();
    }

    /// From now on a command that meets a lock gets an error, and does not wait.
    pub(crate) fn fail(&self, why: &str) {
        self.failure.get_or_init(|| why.to_owned());
        self.changed.raise();
    }
}

/// Somebody has a database alone, until this is dropped.
pub struct Alone {
    turns: Rc<Turns>,
    was_taken: bool,
    held: Option<Held>,
}

impl Drop for Alone {
    fn drop(&mut self) {
        self.turns.is_taken.set(self.was_taken);
        self.turns.admission.wake_all();
    }
}

/// The locks of one owner. Dropping it frees them.
pub struct Held {
    turns: Rc<Turns>,
    owner: Owner,
    is_quiet: Cell<bool>,
}

impl Held {
    /// Waits until a claim is granted or refused. A patient owner holds nothing anywhere, and never has to give way.
    ///
    /// # Errors
    /// It would have to wait, and a log has failed or a group has no majority.
    pub(crate) async fn acquire(&self, claim: &Claim, is_patient: bool) -> Result<Verdict, EngineError> {
        let turns = &self.turns;
        let stalls = turns.stalls.borrow().count;
        loop {
            let verdict = turns.locks.borrow_mut().acquire(self.owner, claim, is_patient);
            if verdict != Verdict::Wait {
                turns.changed.raise();
                return Ok(verdict);
            }
            if let Some(why) = turns.failure.get() {
                return Err(EngineError::Stopped(why.clone()));
            }
            if let Stalls { count, why, stuck, .. } = &*turns.stalls.borrow()
                && (*count >= stalls + 2 || !stuck.is_empty() && turns.locks.borrow().is_barred_by(stuck, claim))
            {
                return Err(EngineError::Stopped(why.clone()));
            }
            turns.changed.wait().await;
        }
    }

    /// For an owner with `claim_of_all`: commands without locks do not write either.
    pub(crate) async fn keep_writers_out(&self) {
        self.turns.admission.let_woken_run().await;
        assert_eq!(self.turns.is_quiet.get(), self.is_quiet.get(), "only one command at a time keeps writers out");
        self.is_quiet.set(true);
        self.turns.is_quiet.set(true);
    }

    /// Undoes `keep_writers_out`. The locks on keys stay.
    pub(crate) fn let_writers_in(&self) {
        if self.is_quiet.take() {
            self.turns.is_quiet.set(false);
            self.turns.admission.wake_all();
        }
        self.turns.changed.raise();
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.turns.locks.borrow_mut().release(self.owner);
        self.let_writers_in();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    #[test]
    fn a_long_command_keeps_writers_away_and_who_is_alone_everybody() {
        let (turns, context) = (Rc::new(Turns::new(1)), &mut Context::from_waker(Waker::noop()));
        let Poll::Ready(quiet) = pin!(turns.take_writes(5)).poll(context) else { panic!("nobody writes") };
        assert!(turns.admits(false) && !turns.admits(true));
        let mut waits = pin!(turns.take());
        assert!(waits.as_mut().poll(context).is_pending());
        drop(turns.interrupt());
        assert!(turns.admits(false), "the interruption is over");
        drop(quiet);
        let Poll::Ready(alone) = waits.as_mut().poll(context) else { panic!("its turn has come") };
        drop(turns.interrupt());
        assert!(!turns.admits(false), "it was taken before");
        drop(alone);
        assert!(turns.admits(true));
    }

    #[test]
    fn only_the_first_command_waits_for_the_lock_of_a_group_that_is_down() {
        let (turns, context) = (Rc::new(Turns::new(1)), &mut Context::from_waker(Waker::noop()));
        let [(stuck, _stuck), _sound] = [7, 8].map(|place| {
            let (owner, claim) = (turns.owner(1), Claim { mode: Mode::Exclusive, places: vec![place], range: None, stops_local: true });
            let held = turns.holder(owner);
            assert!(pin!(held.acquire(&claim, true)).poll(context).is_ready());
            (owner, held)
        });
        let mut first = pin!(turns.wait_for_place(7, false, 2));
        for _ in 0..2 {
            assert!(first.as_mut().poll(context).is_pending());
            turns.stall([stuck].into(), "down");
        }
        assert!(matches!(first.poll(context), Poll::Ready(Err(_))));
        assert!(matches!(pin!(turns.wait_for_place(7, false, 3)).poll(context), Poll::Ready(Err(_))));
        assert!(pin!(turns.wait_for_place(8, false, 3)).poll(context).is_pending());
    }

    #[test]
    fn a_waiting_writer_runs_between_two_long_commands() {
        let (turns, context) = (Rc::new(Turns::new(1)), &mut Context::from_waker(Waker::noop()));
        let first = pin!(turns.take_writes(5)).poll(context);
        let (mut second, mut writer) = (pin!(turns.take_writes(6)), pin!(turns.admitted(true)));
        assert!(second.as_mut().poll(context).is_pending() && writer.as_mut().poll(context).is_pending());
        drop(first);
        assert!(second.as_mut().poll(context).is_pending());
        assert!(writer.poll(context).is_ready() && second.poll(context).is_ready());
    }
}
