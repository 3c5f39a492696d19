//! Runs a round of requests (`plan`) as jobs, one for each partition. They go by call, by mail or over a lane, all at the same time.
//!
//! Each partition runs its commands in their order, and the replies keep the order of the requests.

use super::Session;
use super::gate::{Gate, allowance};
use super::output::End;
use super::plan::{APART, BYTES_MAX, REDIRECTED, Round};
use super::responder::SessionError;
use super::room::free_consumed;
use crate::client::Wants;
use crate::jobs::lanes::Sent;
use crate::jobs::{Answered, Job, Unanswered};
use crate::partition::executor::Steps;
use crate::partition::routing::Route;
use crate::routing::coordinator::Choice;
use ringkv_base::limits::CONNECTION_OUT_BYTES_FREE;
use ringkv_base::time::Mono;
use ringkv_command::table::{CommandSpec, Flag, How, Server};
use ringkv_io::executor::signal::either;
use ringkv_keyspace::execution::program::{Program, Step, Work};
use ringkv_keyspace::execution::unattended::Forwarded;
use ringkv_keyspace::messages::forwarded::Replies;
use ringkv_keyspace::places::Part;
use ringkv_runtime::flow::account::{Lease, Stage};
use ringkv_spread::PartitionId;
use ringkv_wire::resp::{Args, RequestReader};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;

/// During a round of more commands, the session receives the next ones.
const LONG_ROUND: usize = 32;

/// What one partition has answered.
struct Share {
    partition: PartitionId,
    replies: Result<Replies, Unanswered>,
    /// The first reply that the client has not got.
    next: usize,
    /// There was no memory for so many bytes of replies, so they were dropped or not made.
    dropped: usize,
    may_repeat: bool,
    /// Pays for large replies until the client has got them.
    lease: Option<Lease>,
}

impl Share {
    fn new(partition: PartitionId, replies: Result<Replies, Unanswered>, may_repeat: bool) -> Share {
        let dropped = replies.as_ref().map_or(0, |replies| replies.wanted);
        Share { partition, replies, next: 0, dropped, may_repeat, lease: None }
    }

    fn bytes(&self) -> usize {
        self.replies.as_ref().map_or(0, |replies| replies.bytes.len())
    }

    fn is_used_up(&self) -> bool {
        self.replies.as_ref().is_ok_and(|replies| replies.ends.len() == self.next)
    }

    /// Frees the replies. The commands of those that the client has not got run again.
    fn drop_replies(&mut self) {
        let dropped = if self.is_used_up() { self.dropped } else { self.bytes() };
        *self = Share { dropped, ..Share::new(self.partition, Ok(Replies::default()), false) };
    }
}

/// Waits until one of the jobs is over, and returns its position.
async fn first_over(open: &[(PartitionId, bool, Rc<Sent>)]) -> usize {
    poll_fn(|context| match open.iter().position(|(.., sent)| sent.is_over()) {
        Some(at) => Poll::Ready(at),
        None => {
            // A signal keeps the waker.
            open.iter().for_each(|(.., sent)| _ = pin!(sent.changed.wait()).poll(context));
            Poll::Pending
        }
    })
    .await
}

fn step_of<'a>(row: &CommandSpec, args: Args<'a>) -> Step<'a> {
    let How::Run(run) = row.how else { unreachable!("no other command is planned") };
    Step { run: Work::Pure(run), args }
}

impl Session {
    /// Runs the planned requests, and returns how many they were.
    pub(super) async fn scatter(&mut self, reader: &mut RequestReader) -> usize {
        let (mut round, redis) = (std::mem::take(&mut self.round), self.redis.clone());
        for (at, (row, _)) in round.planned.iter().enumerate().take_while(|_| redis.monitors.is_on()) {
            self.dispatcher.responder.show(row, reader.args_ahead(&round.ahead, at));
        }
        self.dispatcher.responder.deliver_published().await;
        self.client.conn.begin_request();
        self.client.begin_answer();
        if round.is_crossing {
            Box::pin(self.read_together(&round, reader)).await
        } else if self.run_shared(&round, reader).await.is_none() {
            Box::pin(self.run_in_parts(&round, reader)).await
        }
        self.dispatcher.responder.output.end_answer(false);
        self.client.conn.end_request();
        let count = round.planned.len();
        reader.skip(&round.ahead, count);
        if !self.dispatcher.blocking.behind.bytes.is_empty() {
            free_consumed(reader);
            self.take_input_behind(reader);
            self.read_ahead = Some(redis.common.admit.account.charge(Stage::Request, reader.rest().len()));
        }
        self.note_ran(count, round.planned.last().map(|(row, _)| *row));
        round.redirections.clear();
        self.round = round;
        count
    }

    #[inline]
    pub(super) fn note_ran(&mut self, count: usize, last: Option<&'static CommandSpec>) {
        self.redis.count_commands(&self.client, count);
        self.pipeline.last_row = last;
        self.client.last_command.set(last);
        self.client.last.set(self.redis.common.io.now());
    }

    async fn read_together(&mut self, round: &Round, reader: &RequestReader) {
        let rows: Vec<_> = round.planned.iter().map(|(row, _)| *row).collect();
        let steps: Vec<_> = rows.iter().enumerate().map(|(at, row)| step_of(row, reader.args_ahead(&round.ahead, at))).collect();
        self.redis.profiler.settle(&self.client.meter);
        if self.dispatcher.runner().run(&steps, None).await.is_ok() {
            self.client.meter.before_ns.take();
            self.client.meter.begin(self.redis.common.io.now());
            return self.redis.profiler.measured_together(&self.client, &rows);
        }
        for (row, step) in rows.into_iter().zip(steps) {
            Box::pin(self.run_left_over(row, step.args)).await;
        }
    }

    /// Runs a round of one command in a job with those of other clients. None: it has had no effect, and needs a job of its own.
    async fn run_shared(&mut self, round: &Round, reader: &RequestReader) -> Option<()> {
        let [(row, group @ ..APART)] = round.planned[..] else { return None };
        let (lanes, args) = (self.redis.lanes.clone()?, reader.args_ahead(&round.ahead, 0));
        let choice = Choice { group, is_crossing: round.begins_crossing };
        let mut empty = self.dispatcher.responder.job_of(&[]);
        empty.commands.allowance = allowance(&self.redis.common.admit, row.has_flag(Flag::ReadOnly));
        let seat = lanes.share(&mut self.dispatcher.writer, choice, empty, (row, args))?;
        self.redis.profiler.settle(&self.client.meter);
        seat.sent.changed.until(|| seat.sent.is_over()).await;
        self.client.meter.begin(lanes.watcher.io.now());
        let is_left = seat.sent.shared_outcome().as_ref().is_ok_and(|answered| answered.replies.ends.len() <= seat.position);
        lanes.leave(&mut self.dispatcher.writer, &seat, is_left);
        let begun = self.dispatcher.responder.output.bytes.len();
        let ns = match &mut *seat.sent.shared_outcome() {
            Ok(answered) => {
                if seat.position == 0 {
                    self.dispatcher.responder.note_answered(answered);
                }
                let Answered { replies, shared_ns, .. } = answered;
                let reply = replies.get(seat.position)?;
                self.dispatcher.responder.output.settle(reply.len(), None, || row.has_flag(Flag::ReadOnly)).then_some(())?;
                self.dispatcher.note_leader_reply(row, || args);
                replies.pass_on(seat.position, &mut self.dispatcher.responder.output.bytes);
                replies.time_of(seat.position).unwrap_or(*shared_ns / replies.ends.len() as u64)
            }
            Err(why) => {
                self.dispatcher.responder.say_unanswered(why);
                0
            }
        };
        self.count_reply(row, begun, Some((ns, args)));
        Some(())
    }

    async fn run_in_parts(&mut self, round: &Round, reader: &RequestReader) {
        let jobs = self.jobs_of(round, reader, 0..round.planned.len());
        let behind = reader.rest().len() - round.ahead.range(round.planned.len() - 1).end;
        let is_long = (round.planned.len() > LONG_ROUND || behind > 0) && behind < BYTES_MAX / 4;
        let mut shares = self.run_jobs(jobs, is_long).await;
        let (mut redirections, mut is_in_multi) = (round.redirections.iter(), false);
        for (at, (row, partition)) in round.planned.iter().enumerate() {
            let args = || reader.args_ahead(&round.ahead, at);
            let index = shares.iter().position(|share| share.partition == *partition);
            if let Some(index) = index.filter(|index| shares[*index].is_used_up()) {
                self.prepare_to_wait(&mut shares, index);
                if !self.dispatcher.access.has_databases_elsewhere {
                    Box::pin(self.run_left_over(row, args())).await;
                    continue;
                }
                shares[index] = Box::pin(self.run_rest(round, reader, at, shares[index].dropped)).await;
            }
            let (begun, mut ns) = (self.dispatcher.responder.output.bytes.len(), None);
            let was_in_multi = is_in_multi;
            is_in_multi = matches!(row.how, How::Own(Server::Multi)) || is_in_multi && !matches!(row.how, How::Own(Server::Exec));
            if is_in_multi {
                self.dispatcher.answer().status(if was_in_multi { "QUEUED" } else { "OK" });
            }
            match index.map(|index| &mut shares[index]) {
                None => self.dispatcher.answer().error(redirections.next().expect("a command without a job is redirected")),
                Some(Share { replies: Ok(replies), next, .. }) => {
                    self.dispatcher.note_leader_reply(row, args);
                    replies.pass_on(*next, &mut self.dispatcher.responder.output.bytes).expect("the rest was sent again");
                    self.dispatcher.responder.output.depend_on(replies.receipt);
                    ns = replies.time_of(*next);
                    *next += 1;
                }
                Some(Share { replies: Err(Unanswered::Unknown), .. }) => return self.dispatcher.responder.output.end = Some(End::Done),
                Some(_) if is_in_multi => {}
                Some(Share { replies: Err(why), .. }) => self.dispatcher.responder.say_unanswered(why),
            }
            self.count_reply(row, begun, ns.map(|ns| (ns, args())));
        }
        self.dispatcher.responder.output.reservations.extend(shares.into_iter().filter_map(|share| share.lease));
    }

    /// Frees the replies that the client has got. If there is no room for the next ones, it also frees those that can be made again.
    fn prepare_to_wait(&mut self, shares: &mut [Share], next: usize) {
        let is_short = shares[next].dropped > 0;
        if shares.iter().any(|share| share.lease.is_some()) {
            self.dispatcher.responder.output.give();
        }
        for share in shares.iter_mut().filter(|share| share.is_used_up() || is_short && share.may_repeat && share.lease.is_some()) {
            share.drop_replies();
        }
    }

    /// A command that ran by itself comes with its nanoseconds, and with its words for the slow log.
    #[inline]
    fn count_reply(&mut self, row: &'static CommandSpec, begun: usize, timed: Option<(u64, Args<'_>)>) {
        let (redis, bytes) = (&self.redis, &mut self.dispatcher.responder.output.bytes);
        if bytes.get(begun) == Some(&b'-') {
            redis.count_answer(&self.client, &bytes[begun..]);
            redis.profiler.times.failed(row);
        }
        match timed {
            Some((ns, args)) => redis.profiler.took(&self.client, row, args, ns),
            None => redis.profiler.measured_together(&self.client, &[row]),
        }
        if self.client.wants.get() != Wants::All {
            bytes.truncate(begun);
        }
    }

    /// The jobs for some requests of a round.
    fn jobs_of(&mut self, round: &Round, reader: &RequestReader, requests: impl Iterator<Item = usize>) -> Vec<(Part, Forwarded)> {
        let (mut jobs, user) = (Vec::<(Part, Forwarded)>::new(), self.dispatcher.access.user());
        // A leader finds the volume by the job's number.
        let volume = self.dispatcher.selected.as_ref().map_or(0, |selected| selected.database.volume);
        for at in requests.filter(|at| round.planned[*at].1 != REDIRECTED) {
            let ((row, partition), args) = (round.planned[at], reader.args_ahead(&round.ahead, at));
            let index = jobs.iter().position(|(known, _)| known.partition == partition).unwrap_or_else(|| {
                let count = round.planned[at..].iter().filter(|(_, other)| *other == partition).count();
                let program = Program::with_capacity(count, count * args.len(), (count * args.span_bytes()).min(BYTES_MAX));
                jobs.push((
                    Part { partition, volume },
                    Forwarded { program, rows: Vec::with_capacity(count), ..self.dispatcher.responder.job() },
                ));
                jobs.len() - 1
            });
            jobs[index].1.push(row, args, user);
            if !self.dispatcher.access.has_databases_elsewhere {
                let core = self.redis.databases.core_of_partition(partition);
                self.dispatcher.runner().note_use(Some(core), &args[1]);
            }
        }
        for (_, job) in &mut jobs {
            job.allowance = allowance(&self.redis.common.admit, !job.writes);
        }
        jobs
    }

    /// Sends all jobs, and waits for them. With `receives`, more input arrives meanwhile.
    async fn run_jobs(&mut self, jobs: Vec<(Part, Forwarded)>, receives: bool) -> Vec<Share> {
        let (redis, mut shares, mut ns) = (self.redis.clone(), Vec::with_capacity(jobs.len()), 0);
        redis.profiler.settle(&self.client.meter);
        if let Some(lanes) = &redis.lanes {
            let caller = self.dispatcher.responder.caller();
            let departure = lanes.departure_of(&mut self.dispatcher.writer, jobs.iter().map(|(_, commands)| commands));
            let send = |(part, commands): (Part, Forwarded)| {
                let job = Job::new(commands, caller);
                (part.partition, job.may_repeat(), lanes.send_at(departure, part.partition & !APART, Rc::new(job)))
            };
            let mut open: Vec<_> = jobs.into_iter().map(send).collect();
            while !open.is_empty() {
                if receives {
                    let bytes_max = self.read_ahead_bytes();
                    Box::pin(either(first_over(&open), self.client.conn.take_in(&mut self.dispatcher.blocking.behind.bytes, bytes_max)))
                        .await;
                }
                // Replies are paid for as they arrive.
                let (partition, may_repeat, sent) = open.swap_remove(first_over(&open).await);
                if open.is_empty() {
                    lanes.on_reply(&mut self.dispatcher.writer, departure, &sent);
                }
                let outcome = sent.outcome().await.inspect(|answered| ns += answered.shared_ns);
                let replies = outcome.map(|answered| self.dispatcher.responder.take_answered(answered));
                shares.push(self.new_share(partition, replies, may_repeat));
            }
        } else {
            shares.extend(jobs.iter().map(|(part, job)| Share::new(part.partition, Ok(Replies::default()), !job.writes)));
            // If the log has failed, each command finds that out by itself.
            let is_settled = self.dispatcher.responder.settle_here().await.is_ok();
            for (part, replies) in if is_settled { Box::pin(redis.crossing.forward(jobs)).await } else { Vec::new() } {
                let share = shares.iter_mut().find(|share| share.partition == part.partition).expect("it was asked");
                *share = self.new_share(part.partition, Ok(replies.unwrap_or_default()), share.may_repeat);
            }
        }
        self.client.meter.begin(Mono(redis.common.io.read_clock().0.saturating_sub(ns)));
        shares
    }

    /// Reads for whose replies there is no memory run again later.
    fn new_share(&self, partition: PartitionId, replies: Result<Replies, Unanswered>, may_repeat: bool) -> Share {
        let (mut share, account) = (Share::new(partition, replies, may_repeat), &self.redis.common.admit.account);
        if share.bytes() > CONNECTION_OUT_BYTES_FREE {
            // The session may wait for more room while it keeps this, so the lease must not be an overdraft.
            if may_repeat && !account.fits(Stage::Reply, share.bytes()) {
                share.drop_replies();
            } else {
                share.lease = Some(account.charge(Stage::Reply, share.bytes()));
            }
        }
        share
    }

    /// Sends the requests from `at` on again that their partition has left, once the client has room for more replies.
    async fn run_rest(&mut self, round: &Round, reader: &RequestReader, at: usize, wanted: usize) -> Share {
        let partition = round.planned[at].1;
        self.dispatcher.responder.output.give();
        self.client.room().await;
        let room = if wanted > 0 { self.dispatcher.responder.output.reserve(wanted).await } else { None };
        if self.dispatcher.responder.output.end == Some(End::Done) || self.client.conn.closed.get() {
            return self.new_share(partition, Err(Unanswered::Unknown), false);
        }
        let end = if self.dispatcher.responder.asks_for_pieces(round.planned[at].0, wanted) { at + 1 } else { round.planned.len() };
        let (_, commands) = self.jobs_of(round, reader, (at..end).filter(|at| round.planned[*at].1 == partition)).remove(0);
        self.redis.profiler.settle(&self.client.meter);
        let mut job = Rc::new(Job::new(commands, self.dispatcher.responder.caller()));
        let outcome = self.dispatcher.outcome_with(&mut job, Some(partition & !APART), room).await;
        self.client.meter.begin(self.redis.common.io.now());
        let replies = outcome.map(|answered| self.dispatcher.responder.take_answered(answered));
        // The output pays for the first reply. Others may stay here for longer.
        let later = replies.as_ref().map_or(0, |replies| replies.bytes.len() - replies.ends.iter().find(|end| **end > 0).unwrap_or(&0));
        let lease = (later > CONNECTION_OUT_BYTES_FREE).then(|| self.redis.common.admit.account.charge(Stage::Reply, later));
        Share { lease, ..Share::new(partition, replies, job.may_repeat()) }
    }

    /// Runs a command that its partition has left: its key has moved, the database was swapped, or the replies before it were large.
    async fn run_left_over(&mut self, row: &'static CommandSpec, args: Args<'_>) {
        let steps = [step_of(row, args)];
        let number = self.client.about.borrow().database;
        let mut runner = self.dispatcher.runner();
        if runner.output.end_or_give().await.is_some() {
            return;
        }
        if row.may_add
            && let Err(text) = runner.find_room_in(number).await
        {
            return runner.output.answer().error(&text);
        }
        let mut done = runner.run(&steps, row.is_write.then_some(args.bytes())).await.map(drop);
        if matches!(done, Err(SessionError::Swapped)) {
            // The connection cannot follow its database now: later commands of the round have run.
            done = runner.run_elsewhere(Route::Crossing, (&|| false, &Gate::default()), Steps::Few(&steps), row.is_write).await.map(drop);
        }
        if let Some(text) = done.err().and_then(|error| error.text()) {
            runner.output.answer().error(&text);
        }
        self.client.meter.begin(self.redis.common.io.now());
        self.redis.profiler.measured_together(&self.client, &[row]);
    }
}
