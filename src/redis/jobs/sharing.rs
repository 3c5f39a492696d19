//! Single commands of several clients share a job. The leader runs it as it runs a pipeline: with one message, one note and one record.
//!
//! The commands were concurrent, so any order of them is right. A job takes commands until it leaves (`gathering`).
//!
//! No client waits for a lock because of another, and no reader for the disk. The leader ends a shared job at such a command, and
//! the clients without a reply send jobs of their own. That costs them a round trip, so the core then shares nothing for a while.

use super::gathering::Departure;
use super::lanes::{Lanes, Sent};
use super::waves::Writer;
use super::{Caller, Job};
use crate::routing::coordinator::Choice;
use ringkv_acl::UserId;
use ringkv_cluster::groups::GroupId;
use ringkv_command::table::{CommandSpec, Flag, How};
use ringkv_keyspace::execution::program::Program;
use ringkv_keyspace::messages::forwarded::Forwarded;
use ringkv_keyspace::places::is_strict;
use ringkv_wire::resp::Args;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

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

type OpenJobs = RefCell<Vec<(Sort, Rc<Sent>)>>;

#[derive(Default)]
pub(super) struct Sharing {
    /// The shared jobs of this turn, and of the next wave.
    open: [OpenJobs; 2],
    /// So many more reads, and writes, get jobs of their own.
    pauses: [Cell<usize>; 2],
    joined: Cell<u64>,
}

/// A command in a shared job.
pub(crate) struct Seat {
    pub sent: Rc<Sent>,
    pub position: usize,
    departure: Departure,
}

impl Sharing {
    /// These jobs leave, and take no more commands.
    pub(super) fn close_jobs(&self, is_wave: bool) {
        self.open[usize::from(is_wave)].borrow_mut().clear();
    }
}

impl Lanes {
    /// How many commands have joined the job of another client.
    pub fn shared_commands(&self) -> u64 {
        self.sharing.joined.get()
    }

    /// Adds a command to a shared job. `empty` is a job of its client without commands. None: it needs a job of its own.
    pub(crate) fn share(
        self: &Rc<Lanes>,
        writer: &mut Writer,
        Choice { group, is_crossing }: Choice,
        empty: Job,
        (row, args): (&'static CommandSpec, Args<'_>),
    ) -> Option<Seat> {
        let (sharing, writes) = (&self.sharing, !row.has_flag(Flag::ReadOnly));
        let Forwarded { number, is_resp3, is_untouched, sees_newest, allowance, .. } = empty.commands;
        let pause = &sharing.pauses[usize::from(writes)];
        let Caller { user, slots_node, tracking, .. } = empty.caller;
        // In a strict namespace, each write has a version of its own.
        let is_plain = tracking.is_none() && !is_untouched && !sees_newest && !is_strict(number);
        let is_paused = pause.replace(pause.get().saturating_sub(1)) > 0;
        if !is_plain || is_paused || args.span_bytes() > COMMAND_BYTES_MAX || !matches!(row.how, How::Run(_) | How::Eval) {
            return None;
        }
        let departure = self.join(writer, writes, 1);
        let sort = Sort { group, number, user, slots_node, is_resp3, writes, is_crossing, is_script: matches!(row.how, How::Eval) };
        let sent = self.job_with_room(sort, departure, empty.caller, args);
        let position = sent.edit(|job| {
            if !job.commands.rows.is_empty() {
                sharing.joined.update(|count| count + 1);
                job.caller.id = if is_crossing { Caller::SEVERAL_CROSSING } else { Caller::SEVERAL };
            }
            job.commands.allowance = allowance;
            job.commands.push(row, args, user);
            job.commands.rows.len() - 1
        });
        Some(Seat { sent, position, departure })
    }

    fn job_with_room(self: &Rc<Lanes>, sort: Sort, departure: Departure, caller: Caller, args: Args<'_>) -> Rc<Sent> {
        let mut jobs = self.sharing.open[usize::from(departure.is_wave())].borrow_mut();
        let newest = jobs.iter().rev().find(|(other, _)| *other == sort);
        if let Some((_, sent)) = newest.filter(|(_, sent)| sent.edit(|job| job.commands.rows.len() < COMMANDS_MAX)) {
            return sent.clone();
        }
        let count = if departure.is_wave() { COMMANDS_MAX / 2 } else { COMMANDS_USUAL };
        let (program, rows) = (Program::with_capacity(count, count * args.len(), count * args.span_bytes()), Vec::with_capacity(count));
        let commands = Forwarded { number: sort.number, is_resp3: sort.is_resp3, program, rows, ..Forwarded::default() };
        let sent = self.send_at(departure, sort.group, Rc::new(Job::new(commands, caller)));
        jobs.push((sort, sent.clone()));
        sent
    }

    /// The job of a command is over. `is_left`: it has no reply to that command.
    pub(crate) fn leave(&self, writer: &mut Writer, seat: &Seat, is_left: bool) {
        self.on_reply(writer, seat.departure, &seat.sent);
        if is_left {
            let writes = matches!(seat.departure, Departure::Write(_));
            self.sharing.pauses[usize::from(writes)].update(|pause| PAUSE_MAX.min(pause + PAUSE_COMMANDS));
        }
    }
}
