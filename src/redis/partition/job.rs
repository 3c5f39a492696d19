//! Runs the units of a job that cannot run from memory. The caller's own node has checked the login, the rights and the arguments.

use super::blocking::Blocking;
use super::entry::Pending;
use super::executor::{CommandRunner, Selected};
use super::transaction::{ABORTED, Transaction};
use crate::client::{About, Client, Mode, Port};
use crate::jobs::lanes::after_ms;
use crate::jobs::running::Running;
use crate::jobs::serve::{add_looks, looks_of};
use crate::jobs::{Job, JobOutput};
use crate::session::access::Access;
use crate::session::responder::Responder;
use crate::swap::find_database;
use ringkv_command::table::How;
use ringkv_io::SocketAddr;
use ringkv_keyspace::messages::forwarded::steps_of;
use ringkv_runtime::conn::Conn;
use ringkv_wire::resp::OwnedArgs;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::rc::Rc;

/// What a partition keeps for a job, from its first unit that must wait.
pub(crate) struct JobState {
    responder: Responder,
    selected: Selected,
    blocking: Blocking,
    transaction: Transaction,
}

async fn open(running: &Rc<Running>) -> Box<JobState> {
    let (redis, Job { commands, caller, .. }) = (&running.redis, &*running.job);
    let about = About {
        is_resp3: commands.is_resp3,
        is_placed: true,
        tracking: (caller.tracking == Some(true)).then(Mode::default),
        user: caller.user,
        database: commands.number,
        port: caller.slots_node.map_or(Port::Redis, |node| Port::Slots { node }),
        ..About::new(caller.id, SocketAddr::from(([0, 0, 0, 0], 0)), redis.common.io.now())
    };
    let mut client = Client::new(about, Rc::new(Conn::of_job(&redis.common.admit)), &redis.clients);
    client.job = Some(running.clone());
    client.tally.is_no_touch.set(commands.is_untouched);
    let database = find_database(redis, commands.number).await.expect("a group has a part of each database");
    client.conn.set_listening(caller.tracking == Some(true));
    let (mut responder, mut blocking) = (Responder::new(redis.clone(), Rc::new(client)), Blocking::default());
    responder.deadline = caller.patience_ms.map(|ms| after_ms(redis.common.io.now(), ms));
    blocking.resumed = caller.left_ms.map(|ms| after_ms(redis.common.io.now(), ms));
    running.client.replace(Rc::downgrade(&responder.client));
    running.apply_cancel();
    Box::new(JobState { responder, selected: Selected::new(database), blocking, transaction: Transaction::default() })
}

impl Running {
    /// Runs the next unit of a job, and adds its reply.
    pub(crate) async fn run_waiting(self: &Rc<Running>, state: &mut Option<Box<JobState>>) {
        let state = match state {
            Some(state) => state,
            None => state.insert(open(self).await),
        };
        let (redis, client, unit) = (self.redis.clone(), state.responder.client.clone(), self.next_unit());
        // Units may have run from memory since the last one that waited. A read must not skip their writes.
        state.responder.output.depend_on(self.progress.borrow().answered.replies.receipt);
        let (io, shared) = (&redis.common.io, &redis.shared);
        let (mut has_written, mut ns) = (false, 0);
        {
            let mut run = pin!(state.run_unit(self, &unit));
            // A write must be noted in its turn: with its reply, or as in doubt.
            poll_fn(|context| {
                let (commits, began, looks) = (shared.commits(), io.read_clock(), looks_of(&redis));
                let polled = run.as_mut().poll(context);
                ns += io.read_clock().since(began).as_nanos() as u64;
                add_looks(&redis, looks, &mut self.progress.borrow_mut().answered);
                // A blocked command notes its own reply when it is served.
                if shared.commits() != commits && !(polled.is_pending() && client.is_served.get()) {
                    has_written = true;
                    self.note_doubt();
                }
                // A command that blocks has at most created its consumer, so it may run again.
                if client.is_waiting.get() && std::mem::take(&mut has_written) {
                    self.note_replies();
                }
                polled
            })
            .await;
        }
        let output = &mut state.responder.output;
        self.progress.borrow_mut().reservations.append(&mut output.reservations);
        output.give();
        self.progress.borrow_mut().answered.closes = output.end.is_some();
        if self.progress.borrow().answered.replies.wanted == 0 {
            self.progress.borrow_mut().answered.replies.end_unit(&unit, ns);
        }
        if has_written && output.end.is_none() {
            self.note_replies();
        }
        if has_written || client.is_served.get() {
            // A commit in parcels is still being stored, and commands about all keys would miss it.
            state.selected.database.turns.admitted(false).await;
        }
    }
}

impl JobState {
    async fn run_unit(&mut self, running: &Running, unit: &Range<usize>) {
        let JobState { responder, selected, blocking, transaction } = self;
        let (commands, watched) = (&running.job.commands, running.take_watched());
        responder.client.about.borrow_mut().has_lost_watch = watched.is_none();
        transaction.watched = watched.unwrap_or_default();
        let is_plain = || commands.rows[steps_of(unit)].iter().all(|row| matches!(row.how, How::Run(_) | How::Eval));
        if unit.len() > 1 && is_plain() {
            transaction.adopt(&running.job, steps_of(unit));
        } else if unit.len() > 1 {
            transaction.begin(&responder.client);
            for at in steps_of(unit) {
                if let Err(why) =
                    transaction.enqueue(&responder.redis, &responder.client, commands.rows[at], commands.program.step(at).args)
                {
                    transaction.forget(&responder.client);
                    return responder.answer().error(&format!("{ABORTED}{why}"));
                }
                responder.client.take_turns(1).await;
            }
        }
        let (row, mut again) = (commands.rows[unit.end - 1], None::<OwnedArgs>);
        let access = Access::new(&responder.redis, responder.client.clone());
        loop {
            let args = again.as_ref().map_or(commands.program.step(unit.end - 1).args, OwnedArgs::args);
            // A blocked command restarts when its user loses a right, and comes again after a failover.
            if unit.len() == 1 && !access.has_rights(row, args) {
                let why = access.deny(&mut responder.output, row, args, false);
                responder.answer().error(&why);
                blocking.ticket = None;
                break;
            }
            CommandRunner::new(responder, selected).execute(&mut Pending { blocking, transaction }, row, args).await;
            let Some(restart) = blocking.again.take().filter(|_| responder.output.end.is_none()) else { break };
            (again, blocking.resumed) = (Some(restart.words), Some(restart.until));
        }
        running.keep_watched(std::mem::take(&mut transaction.watched));
    }
}
