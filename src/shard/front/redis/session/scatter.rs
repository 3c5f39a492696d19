//! Runs the simple commands of a pipeline in their partitions at the same time, if the database is spread.
//!
//! Each partition runs its commands in their order. The replies keep the order of the requests. Any other command waits for all before it.
//!
//! Consecutive quick reads of several keys, such as MGET, run as one crossing command instead. So they share its messages.

use super::Session;
use super::bundle::may_bundle;
use super::executor::{SessionError, Steps};
use super::routing::Route;
use crate::front::redis::router::only_key;
use ringkv_command::table::{CommandSpec, How};
use ringkv_command::words::row_of;
use ringkv_keyspace::figures::Count;
use ringkv_keyspace::places::Part;
use ringkv_keyspace::program::{Program, Step, Work};
use ringkv_keyspace::run::Bundle;
use ringkv_keyspace::unattended::{Forwarded, Replies};
use ringkv_wire::resp::{Ahead, Args, RequestReader};

/// The limits of one round: its commands, and the bytes of their requests.
const COMMANDS_MAX: usize = 512;
const BYTES_MAX: usize = 256 * 1024;
const CROSSING_READS_MAX: usize = 16;

/// The part of a session that holds the next round.
#[derive(Default)]
pub(super) struct Scatter {
    ahead: Ahead,
    planned: Vec<(&'static CommandSpec, Part)>,
    /// The round has reads of several keys.
    is_crossing: bool,
}

fn step_of<'a>(row: &CommandSpec, args: Args<'a>) -> Step<'a> {
    let How::Run(run) = row.how else { unreachable!("no other command is planned") };
    Step { run: Work::Pure(run), args }
}

impl Session {
    /// Looks at the next requests. Returns true if `scatter` is to run them.
    pub(super) fn plan_scatter(&mut self, reader: &RequestReader) -> bool {
        let Session { scatter: Scatter { ahead, planned, is_crossing }, executor, access, .. } = self;
        // In a cluster, the client's node does this.
        if reader.rest().is_empty()
            || self.redis.common.engine.has_journal()
            || !may_bundle(executor, access, &self.transaction, Bundle::Reads)
            || !executor.database.turns.admits(true)
        {
            return false;
        }
        if self.redis.profiler.wants_each_time() {
            return false;
        }
        let here = executor.database.part();
        let map = self.redis.databases.map(here.volume);
        let mut last = self.pipeline.last_row;
        ahead.clear();
        planned.clear();
        while planned.len() < COMMANDS_MAX && reader.look_ahead(ahead, BYTES_MAX) {
            let args = reader.args_ahead(ahead, planned.len());
            last = last.filter(|row| row.is_named(args)).or_else(|| row_of(args));
            let Some(row) = last.filter(|row| row.takes(args.len()) && access.has_rights(row, args)) else { break };
            let key = only_key(row, args);
            if planned.is_empty() {
                *is_crossing = key.is_none();
            }
            let is_quick_read = || matches!(row.how, How::Run(_)) && !row.is_write && self.redis.profiler.may_be_quick(row, args);
            match key {
                Some(key) if !*is_crossing => planned.push((row, Part { partition: map.owner(key), ..here })),
                None if *is_crossing && planned.len() < CROSSING_READS_MAX && is_quick_read() => planned.push((row, here)),
                _ => break,
            }
        }
        planned.len() > 1
    }

    /// Runs the planned requests, and returns how many they were.
    pub(super) async fn scatter(&mut self, reader: &mut RequestReader) -> usize {
        let (round, redis) = (std::mem::take(&mut self.scatter), self.redis.clone());
        if round.is_crossing {
            Box::pin(self.read_together(&round, reader)).await
        } else {
            self.run_in_parts(&round, reader).await
        }
        let count = round.planned.len();
        reader.skip(&round.ahead, count);
        redis.figures.add(Count::Commands, count as u64);
        self.pipeline.last_row = round.planned.last().map(|(row, _)| *row);
        self.client.last_command.set(self.pipeline.last_row);
        self.client.last.set(redis.common.io.now());
        self.scatter = round;
        count
    }

    async fn read_together(&mut self, round: &Scatter, reader: &RequestReader) {
        let rows: Vec<_> = round.planned.iter().map(|(row, _)| *row).collect();
        let steps: Vec<_> = rows.iter().enumerate().map(|(at, row)| step_of(row, reader.args_ahead(&round.ahead, at))).collect();
        self.redis.profiler.settle(&self.client.meter);
        if self.executor.run(&steps, None).await.is_ok() {
            self.client.meter.before_ns.take();
            self.client.meter.begin(self.redis.common.io.now());
            return self.redis.profiler.measured_together(&self.client, &rows);
        }
        for (row, step) in rows.into_iter().zip(steps) {
            Box::pin(self.run_left_over(row, step.args)).await;
        }
    }

    async fn run_in_parts(&mut self, round: &Scatter, reader: &RequestReader) {
        let redis = self.redis.clone();
        let jobs = self.jobs_of(round, reader);
        redis.profiler.settle(&self.client.meter);
        // If the log has failed, each command finds that out by itself.
        let answers = if self.executor.settle_here().await.is_ok() { redis.crossing.forward(jobs).await } else { Vec::new() };
        self.client.meter.begin(redis.common.io.now());
        let mut answers: Vec<(Part, Replies, usize)> =
            answers.into_iter().map(|(part, replies)| (part, replies.unwrap_or_default(), 0)).collect();
        for (at, (row, part)) in round.planned.iter().enumerate() {
            let args = reader.args_ahead(&round.ahead, at);
            let Some((_, replies, next)) = answers.iter_mut().find(|(from, replies, next)| from == part && *next < replies.ends.len())
            else {
                Box::pin(self.run_left_over(row, args)).await;
                continue;
            };
            let reply = &replies.bytes[next.checked_sub(1).map_or(0, |before| replies.ends[before])..replies.ends[*next]];
            self.executor.add_replies(reply);
            self.executor.output.depend_on(replies.receipt);
            if reply.first() == Some(&b'-') {
                redis.figures.answered(reply);
                redis.profiler.times.failed(row);
            }
            match replies.times.binary_search_by_key(next, |(position, _)| *position) {
                Ok(found) => redis.profiler.took(&self.client, row, args, replies.times[found].1),
                Err(_) => redis.profiler.measured_together(&self.client, &[row]),
            }
            *next += 1;
        }
    }

    fn jobs_of(&mut self, round: &Scatter, reader: &RequestReader) -> Vec<(Part, Forwarded)> {
        let mut jobs: Vec<(Part, Forwarded)> = Vec::new();
        for (at, (row, part)) in round.planned.iter().enumerate() {
            let Step { run, args } = step_of(row, reader.args_ahead(&round.ahead, at));
            let index = jobs.iter().position(|(known, _)| known == part).unwrap_or_else(|| {
                let count = round.planned[at..].iter().filter(|(_, other)| other == part).count();
                let program = Program::with_capacity(count, count * args.len(), (count * args.span_bytes()).min(BYTES_MAX));
                jobs.push((*part, Forwarded { program, rows: Vec::with_capacity(count), ..self.executor.job() }));
                jobs.len() - 1
            });
            let job = &mut jobs[index].1;
            job.program.push(run, args.iter());
            job.rows.push(row);
            job.writes |= row.is_write;
            self.executor.note_use(Some(self.redis.databases.core_of_partition(part.partition)), &args[1]);
        }
        jobs
    }

    /// Runs a command that its partition has left: its key has moved, the database was swapped, or the replies before it were large.
    async fn run_left_over(&mut self, row: &'static CommandSpec, args: Args<'_>) {
        let steps = [step_of(row, args)];
        let (executor, number) = (&mut self.executor, self.client.about.borrow().database);
        if executor.output.end_or_give().await.is_some() {
            return;
        }
        if row.may_add
            && let Err(text) = executor.find_room_in(number).await
        {
            return executor.output.answer().error(&text);
        }
        let mut done = executor.run(&steps, row.is_write.then_some(args.bytes())).await.map(drop);
        if matches!(done, Err(SessionError::Swapped)) {
            // The connection cannot follow its database now: later commands of the round have run.
            done = executor.run_elsewhere(Route::Crossing, &|| false, Steps::Few(&steps), row.is_write).await.map(drop);
        }
        if let Some(text) = done.err().and_then(|error| error.text()) {
            executor.output.answer().error(&text);
        }
        self.client.meter.begin(self.redis.common.io.now());
        self.redis.profiler.measured_together(&self.client, &[row]);
    }
}
