//! Single commands of several clients share a job. The leader runs it as it runs a pipeline: with one message, one note and one record.
//!
//! The commands were concurrent, so any order of them is right. A job takes those that have arrived, or waits for more writes (`waves`).
//!
//! No client waits for a lock because of another, and no reader for the disk. The leader ends a shared job at such a command, and
//! the clients without a reply send jobs of their own. That costs them a round trip, so the core then shares nothing for a while.

use super::lanes::{Lanes, Sent};
use super::waves::{Trip, Waves};
use super::{Caller, Job};
use crate::routing::coordinator::Choice;
use ringkv_acl::UserId;
use ringkv_base::limits::SLICE_US;
use ringkv_cluster::groups::GroupId;
use ringkv_command::table::{CommandSpec, Flag, How};
use ringkv_io::signal::Signal;
use ringkv_io::{Class, Io, within};
use ringkv_keyspace::forwarded::Forwarded;
use ringkv_keyspace::places::is_strict;
use ringkv_keyspace::program::Program;
use ringkv_wire::resp::Args;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// The limits of a shared job: its commands, and the bytes of each.
const COMMANDS_MAX: usize = 64;
const COMMAND_BYTES_MAX: usize = 2048;
/// A job has room for so many commands from the start.
const COMMANDS_USUAL: usize = 8;
/// For each command that a leader has left, so many others are not shared. So a second round trip does not reach the p99.
const PAUSE_COMMANDS: usize = 256;
const PAUSE_MAX: usize = COMMANDS_MAX * PAUSE_COMMANDS;

/// Commands share a job if they agree in all of this.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Sort {
    group: GroupId,
    number: u8,
    user: UserId,
    slots_node: Option<u64>,
    is_resp3: bool,
    writes: bool,
    is_crossing: bool,
    /// A script may publish, and its job then waits for the subscribers.
    is_script: bool,
}

/// Jobs that have not left. A task sends them.
#[derive(Default)]
struct Gathered {
    jobs: RefCell<Vec<(Sort, Rc<Sent>)>>,
    has_task: Cell<bool>,
    changed: Signal,
}

#[derive(Default)]
pub(super) struct Sharing {
    waves: RefCell<Waves>,
    of_turn: Gathered,
    of_wave: Gathered,
    /// So many more reads, and writes, get jobs of their own.
    pauses: [Cell<usize>; 2],
    joined: Cell<u64>,
}

/// What a session keeps of its last write.
#[derive(Default)]
pub(crate) struct Sharer {
    trip: Option<Trip>,
}

/// A command in a shared job.
pub(crate) struct Seat {
    pub sent: Rc<Sent>,
    pub position: usize,
    /// Set if it writes.
    trip: Option<Trip>,
}

impl Gathered {
    fn commands(&self) -> usize {
        self.jobs.borrow().iter().map(|(_, sent)| sent.edit(|job| job.commands.rows.len())).sum()
    }

    /// Returns when a poll of the driver has brought no new command, or after one slice. The core does not sleep meanwhile.
    async fn drain_input(&self, io: &Io) {
        let (until, mut seen) = (io.now().plus(Duration::from_micros(SLICE_US)), 0);
        while (seen + 1..COMMANDS_MAX).contains(&self.commands()) && io.now() < until {
            seen = self.commands();
            // This is due at once, and wakes the task behind the sessions of the next turn.
            io.sleep(Duration::from_nanos(1)).await;
        }
    }
}

impl Sharing {
    fn gathered(&self, is_wave: bool) -> &Gathered {
        if is_wave { &self.of_wave } else { &self.of_turn }
    }

    fn wake_whole_wave(&self) {
        if self.waves.borrow().is_whole() {
            self.of_wave.changed.raise();
        }
    }
}

impl Lanes {
    /// How many commands have joined the job of another client.
    pub fn shared_commands(&self) -> u64 {
        self.sharing.joined.get()
    }

    /// How many waves have left.
    pub fn waves(&self) -> u64 {
        self.sharing.waves.borrow().number
    }

    /// Adds a command to a shared job. `empty` is a job of its client without commands. None: it needs a job of its own.
    pub(crate) fn share(
        self: &Rc<Lanes>,
        sharer: &mut Sharer,
        Choice { group, is_crossing }: Choice,
        empty: Job,
        (row, args): (&'static CommandSpec, Args<'_>),
    ) -> Option<Seat> {
        let (sharing, last, writes) = (&self.sharing, sharer.trip.take(), !row.has_flag(Flag::ReadOnly));
        if let Some(trip) = last {
            sharing.waves.borrow_mut().on_back(trip);
            sharing.wake_whole_wave();
        }
        let Forwarded { number, is_resp3, is_untouched, sees_newest, allowance, .. } = empty.commands;
        let pause = &sharing.pauses[usize::from(writes)];
        let Caller { user, slots_node, tracking, .. } = empty.caller;
        // In a strict namespace, each write has a version of its own.
        let is_plain = tracking.is_none() && !is_untouched && !sees_newest && !is_strict(number);
        let is_paused = pause.replace(pause.get().saturating_sub(1)) > 0;
        if !is_plain || is_paused || args.span_bytes() > COMMAND_BYTES_MAX || !matches!(row.how, How::Run(_) | How::Eval) {
            return None;
        }
        let trip = writes.then(|| sharing.waves.borrow_mut().on_write(self.watcher.io.now(), last));
        let sort = Sort { group, number, user, slots_node, is_resp3, writes, is_crossing, is_script: matches!(row.how, How::Eval) };
        let sent = self.job_with_room(sort, trip.is_some_and(|trip| trip.wave.is_some()), empty.caller, args);
        let position = sent.edit(|job| {
            if !job.commands.rows.is_empty() {
                sharing.joined.update(|count| count + 1);
                job.caller.id = if is_crossing { Caller::SEVERAL_CROSSING } else { Caller::SEVERAL };
            }
            job.commands.allowance = allowance;
            job.commands.push(row, args, user);
            job.commands.rows.len() - 1
        });
        sharing.wake_whole_wave();
        Some(Seat { sent, position, trip })
    }

    fn job_with_room(self: &Rc<Lanes>, sort: Sort, is_wave: bool, caller: Caller, args: Args<'_>) -> Rc<Sent> {
        let gathered = self.sharing.gathered(is_wave);
        let mut jobs = gathered.jobs.borrow_mut();
        let newest = jobs.iter().rev().find(|(other, _)| *other == sort);
        if let Some((_, sent)) = newest.filter(|(_, sent)| sent.edit(|job| job.commands.rows.len() < COMMANDS_MAX)) {
            return sent.clone();
        }
        if !gathered.has_task.replace(true) {
            drop(self.watcher.io.spawn(Class::Foreground, self.clone().keep_launching(is_wave)));
        }
        if jobs.is_empty() {
            gathered.changed.raise();
        }
        let count = if is_wave { COMMANDS_MAX / 2 } else { COMMANDS_USUAL };
        let (program, rows) = (Program::with_capacity(count, count * args.len(), count * args.span_bytes()), Vec::with_capacity(count));
        let commands = Forwarded { number: sort.number, is_resp3: sort.is_resp3, program, rows, ..Forwarded::default() };
        let sent = self.prepare(sort.group, Rc::new(Job::new(commands, caller)));
        jobs.push((sort, sent.clone()));
        sent
    }

    /// Tasks run in the order of their wakes, so this one comes after the sessions that have input.
    async fn keep_launching(self: Rc<Lanes>, is_wave: bool) {
        let (io, waves, gathered, mut jobs) = (&self.watcher.io, &self.sharing.waves, self.sharing.gathered(is_wave), Vec::new());
        let mut had_company = false;
        loop {
            gathered.changed.until(|| !gathered.jobs.borrow().is_empty()).await;
            if is_wave {
                let until = waves.borrow().held_until();
                within(io, until, gathered.changed.until(|| waves.borrow().is_whole())).await;
                waves.borrow_mut().on_launch();
            } else {
                // A lone client does not pay for another poll.
                if had_company || gathered.commands() > 1 {
                    gathered.drain_input(io).await;
                }
                had_company = gathered.commands() > 1;
            }
            std::mem::swap(&mut jobs, &mut gathered.jobs.borrow_mut());
            for (_, sent) in jobs.drain(..) {
                sent.launch();
            }
        }
    }

    /// The job of a command is over. `is_left`: it has no reply to that command.
    pub(crate) fn leave(&self, sharer: &mut Sharer, seat: &Seat, is_left: bool) {
        sharer.trip = seat.trip.map(|trip| self.sharing.waves.borrow_mut().on_reply(self.watcher.io.now(), seat.sent.since(), trip));
        if is_left {
            self.sharing.pauses[usize::from(seat.trip.is_some())].update(|pause| PAUSE_MAX.min(pause + PAUSE_COMMANDS));
        }
    }
}
