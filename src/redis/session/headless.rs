//! Runs one command or transaction of a job at its leader, in a session without a socket.

use super::Session;
use super::exec::ABORTED;
use crate::client::{About, Client, Mode, Port};
use crate::jobs::lanes::after_ms;
use crate::jobs::running::Running;
use crate::jobs::serve::{add_looks, looks_of};
use crate::jobs::{Job, JobOutput};
use crate::swap::find_database;
use ringkv_command::table::How;
use ringkv_io::SocketAddr;
use ringkv_keyspace::forwarded::steps_of;
use ringkv_runtime::conn::Conn;
use ringkv_wire::resp::OwnedArgs;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::rc::Rc;

/// The session of a job, from its first command that needs one.
pub(crate) struct Headless(Box<Session>);

async fn open(running: &Rc<Running>) -> Headless {
    let (redis, Job { commands, caller, .. }) = (&running.redis, &*running.job);
    let about = About {
        is_resp3: commands.is_resp3,
        is_known: true,
        is_placed: true,
        user: caller.user,
        database: commands.number,
        port: caller.slots_node.map_or(Port::Redis, |node| Port::Slots { node }),
        ..About::new(caller.id, SocketAddr::from(([0, 0, 0, 0], 0)), redis.common.io.now())
    };
    let mut client = Client::new(about, Rc::new(Conn::of_job(&redis.common.admit)), &redis.clients);
    client.job = Some(running.clone());
    client.tally.is_no_touch.set(commands.is_untouched);
    let database = find_database(redis, commands.number).await.expect("a group has a part of each database");
    let mut session = Session::new(redis.clone(), Rc::new(client), database);
    if caller.tracking == Some(true) {
        session.client.about.borrow_mut().tracking = Some(Mode::default());
        session.client.conn.set_listening(true);
    }
    session.executor.deadline = caller.patience_ms.map(|ms| after_ms(redis.common.io.now(), ms));
    session.blocking.resumed = caller.left_ms.map(|ms| after_ms(redis.common.io.now(), ms));
    running.client.replace(Rc::downgrade(&session.client));
    running.apply_cancel();
    Headless(Box::new(session))
}

impl Running {
    /// Runs the next unit of a job, and adds its reply.
    pub(crate) async fn run_in_session(self: &Rc<Running>, session: &mut Option<Headless>) {
        let Headless(session) = match session {
            Some(session) => session,
            None => session.insert(open(self).await),
        };
        let (redis, client, unit) = (session.redis.clone(), session.client.clone(), self.next_unit());
        // Units may have run from memory since this session had its last one. A read must not skip their writes.
        session.executor.output.depend_on(self.progress.borrow().answered.replies.receipt);
        let (io, shared) = (&redis.common.io, &redis.shared);
        let (mut has_written, mut ns) = (false, 0);
        {
            let mut run = pin!(session.run_unit(self, &unit));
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
        let output = &mut session.executor.output;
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
            session.executor.database.turns.admitted(false).await;
        }
    }
}

impl Session {
    async fn run_unit(&mut self, running: &Running, unit: &Range<usize>) {
        let commands = &running.job.commands;
        let watched = running.take_watched();
        self.client.about.borrow_mut().has_lost_watch = watched.is_none();
        self.transaction.watched = watched.unwrap_or_default();
        let is_plain = || commands.rows[steps_of(unit)].iter().all(|row| matches!(row.how, How::Run(_) | How::Eval));
        if unit.len() > 1 && is_plain() && !self.redis.monitors.is_on() {
            self.transaction.adopt(&running.job, steps_of(unit));
        } else if unit.len() > 1 {
            self.transaction.begin(&self.client);
            for at in steps_of(unit) {
                if let Err(why) = self.transaction.enqueue(&self.redis, &self.client, commands.rows[at], commands.program.step(at).args) {
                    self.forget_transaction();
                    return self.answer().error(&format!("{ABORTED}{why}"));
                }
                self.client.take_turns(1).await;
            }
        }
        let (row, mut again) = (commands.rows[unit.end - 1], None::<OwnedArgs>);
        loop {
            self.carry_out(row, again.as_ref().map_or(commands.program.step(unit.end - 1).args, OwnedArgs::args)).await;
            let Some(restart) = self.blocking.again.take().filter(|_| self.executor.output.end.is_none()) else { break };
            (again, self.blocking.resumed) = (Some(restart.words), Some(restart.until));
        }
        running.keep_watched(std::mem::take(&mut self.transaction.watched));
    }
}
