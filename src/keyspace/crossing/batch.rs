//! Runs the commands and transactions (*units*) of several clients as one crossing command.
//!
//! A batch runs again after each round of fetches, so it must find its values in few rounds:
//!
//! - A unit that lacks a value does not stop the others.
//! - A key that is not here yet is *guessed* not to exist, so a script goes on to its other keys. Such a run is thrown away.
//! - The nodes that the last commands have used come with their keys (`hot_nodes`).
//!
//! A batch ends before a unit that fails or does not fit. If that is its first one, it is refused.

use super::commands::{Commands, Ran};
use super::draft::Draft;
use super::transaction::{Outcome, Stop, Transaction};
use crate::execution::program::{Portion, Work};
use ringkv_command::db::{Class, CommandError, FIRST_SLICE};
use ringkv_wire::resp::Answer;
use std::cell::Cell;
use std::ops::Range;
use std::time::Duration;

/// A command with a longer reply runs by itself, which counts that memory.
const REPLIES_BYTES_MAX: usize = 1 << 20;
/// A run does not yield. Beyond the work of one command, it takes no further unit after this long, or after this much work.
const RUN_MAX: Duration = Duration::from_millis(4);
const WORK_MAX: u32 = 4 * FIRST_SLICE;
const APART: &str = "ERR these commands cannot share a commit";

struct Batch {
    portion: Portion,
    units: Vec<Range<usize>>,
    /// So many of the units are still in it.
    count: Cell<usize>,
    number: u8,
    volume: u8,
    is_resp3: bool,
}

impl Transaction {
    /// The keys that the commands name are locked already.
    pub(super) async fn run_batch(&mut self, commands: &Commands<'_>, volume: u8) -> Result<(Ran, Outcome), Stop> {
        let &Commands { ref portion, units, number, is_resp3, .. } = commands;
        self.fetched.borrow_mut().guesses = portion.steps().any(|step| matches!(step.run, Work::Script(_)));
        let batch = Batch { portion: portion.clone(), units: units.to_vec(), count: Cell::new(units.len()), number, volume, is_resp3 };
        // A batch is taken apart instead of running long.
        self.ignores_cuts = true;
        self.compute(move |draft| batch.run(draft)).await
    }
}

impl Batch {
    fn run(&self, draft: &mut Draft<'_>) -> Result<Ran, CommandError> {
        if draft.yielder.is_some() || draft.databases.shared.events.borrow().contains(Class::Miss as u8 as char) {
            return Err(APART.into());
        }
        let mut ran = Ran { number: self.number, replies: Vec::with_capacity(draft.fetched.borrow().bytes * 5 / 4 + 64), ..Ran::default() };
        let io = &draft.databases.shared.common.io;
        let (until, mut work) = (io.read_clock().plus(RUN_MAX), 0);
        for (at, unit) in self.units[..self.count.get()].iter().enumerate() {
            if work >= WORK_MAX || work >= FIRST_SLICE && io.read_clock() >= until {
                self.count.set(at);
                break;
            }
            let has_run = self.run_unit(draft, unit.clone(), &mut ran);
            if let Some(recorder) = &mut draft.recorder {
                recorder.end_change();
            }
            let fetched = &mut *draft.fetched.borrow_mut();
            let is_over = fetched.need.take().is_some() | std::mem::take(&mut fetched.is_long) || ran.replies.len() > REPLIES_BYTES_MAX;
            // After a missing value, a failure says nothing about the unit.
            if (is_over || !has_run) && !fetched.lacks_any() {
                self.count.set(at);
                return Err(if at == 0 { APART.into() } else { CommandError::Retry });
            } else if is_over {
                break;
            }
            work += draft.sections.first_mut().map_or(0, |section| section.writes.renew_slice());
        }
        if draft.fetched.borrow().lacks_any() { Err(CommandError::Retry) } else { Ok(Ran { units: self.count.get(), ..ran }) }
    }

    /// Returns whether all its commands have succeeded.
    fn run_unit(&self, draft: &mut Draft<'_>, unit: Range<usize>, ran: &mut Ran) -> bool {
        let (shared, mut has_run) = (&draft.databases.shared, true);
        for step in self.portion.program().steps(unit) {
            let answer = &mut Answer { out: &mut ran.replies, is_resp3: self.is_resp3 };
            has_run &= draft.with(self.volume, |db| shared.run_step(db, self.volume, step, answer)).is_ok();
            draft.ran.looked(step.args, draft.looks);
            ran.ends.push(ran.replies.len());
            if draft.check_bounds(ran.replies.len()).is_err() || ran.replies.len() > REPLIES_BYTES_MAX {
                return false;
            }
        }
        has_run
    }
}
