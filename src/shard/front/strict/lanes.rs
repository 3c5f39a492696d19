//! Runs the jobs of a lane in batches, by the ways that the clients of the Redis port use: `Crossing::forward` on a single node, and
//! `redis::jobs` in a cluster. A job that its partition hands back runs apart, in a session.

use super::queue::{Job, Lane};
use super::translate::frames_of;
use crate::front::shard::Shard;
use ringkv_base::limits::{CHUNK_BYTES, ROUND_BYTES_MAX};
use ringkv_base::time::Mono;
use ringkv_cluster::groups::group_of;
use ringkv_cluster::quorum::majority;
use ringkv_io::{Class, within};
use ringkv_keyspace::follower::Freshness;
use ringkv_keyspace::forwarded::Replies;
use ringkv_keyspace::places::Part;
use ringkv_keyspace::unattended::Forwarded;
use ringkv_peers::watcher::LeaderWatcher;
use ringkv_quorum::merging::failure::Failure;
use ringkv_redis::jobs::lanes::Sent;
use ringkv_redis::jobs::{self, Caller, Unanswered};
use ringkv_redis::nearest;
use ringkv_redis::session::call::run_apart;
use ringkv_wire::command::ErrorCode;
use std::collections::VecDeque;
use std::collections::btree_map::Entry;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

const BATCH_JOBS_MAX: usize = 256;
/// While a batch runs, the jobs behind it are checked this often for passed deadlines.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Appends a job that `admit` has counted.
pub(super) fn push(shard: &Rc<Shard>, lane: Lane, job: Job) {
    match shard.lanes.0.borrow_mut().entry(lane) {
        Entry::Occupied(jobs) => jobs.into_mut().push_back(job),
        Entry::Vacant(place) => {
            place.insert(VecDeque::from([job]));
            drop(shard.common.io.spawn(Class::Foreground, Worker { shard: shard.clone(), lane }.run()));
        }
    }
}

/// The task of one lane.
struct Worker {
    shard: Rc<Shard>,
    lane: Lane,
}

impl Worker {
    async fn run(self) {
        while let Some(batch) = self.next_batch() {
            match self.watcher().filter(|_| self.lane.is_nearest) {
                Some(watcher) => Box::pin(self.read_nearest(watcher, batch)).await,
                None => self.run_at_leader(batch).await,
            }
        }
    }

    fn watcher(&self) -> Option<&Rc<LeaderWatcher>> {
        self.shard.cluster.as_ref()?.watcher.as_ref()
    }

    fn queued<R>(&self, look: impl FnOnce(&mut VecDeque<Job>) -> R) -> R {
        look(self.shard.lanes.0.borrow_mut().get_mut(&self.lane).expect("a lane is listed while its task runs"))
    }

    /// None: the lane has ended.
    fn next_batch(&self) -> Option<Vec<Job>> {
        self.expire_queued();
        let batch = self.queued(|jobs| {
            let (first, mut bytes) = (jobs.front()?, 0);
            let joins = |job: &&Job| {
                bytes += job.args.args().span_bytes();
                !job.is_apart && job.user == first.user && bytes <= ROUND_BYTES_MAX / 2
            };
            let count = jobs.iter().take(BATCH_JOBS_MAX).take_while(joins).count().max(1);
            Some(jobs.drain(..count).collect())
        });
        if batch.is_none() {
            self.shard.lanes.0.borrow_mut().remove(&self.lane);
        }
        batch
    }

    fn fail(&self, job: &Job, failure: &Failure) {
        if !job.is_over.replace(true) {
            failure.tell(&self.shard.common, &job.ticket);
            self.shard.common.admit.end();
        }
    }

    /// Ends the jobs that have not begun in time.
    fn expire_queued(&self) {
        let (now, is_closing) = (self.shard.common.io.now(), self.shard.common.is_closing());
        let is_late = |job: &Job| now >= job.deadline || is_closing;
        if self.queued(|jobs| jobs.iter().any(is_late)) {
            let (late, others): (VecDeque<Job>, _) = self.queued(std::mem::take).into_iter().partition(is_late);
            self.queued(|jobs| *jobs = others);
            let failure = if is_closing { Failure::new(ErrorCode::ShuttingDown, "this node is shutting down") } else { Failure::late() };
            late.iter().for_each(|job| self.fail(job, &failure));
        }
    }

    /// Waits for a batch, and tells the clients whose deadlines pass meanwhile. None: `withdraw` has taken it back before it began.
    async fn await_batch<T>(&self, batch: &[Job], running: impl Future<Output = T>, withdraw: impl Fn() -> bool) -> Option<T> {
        let (io, mut running) = (&self.shard.common.io, pin!(running));
        loop {
            let open = || batch.iter().filter(|job| !job.is_over.get());
            let until = open().map(|job| job.deadline).fold(io.now().plus(LOOK_EVERY), Mono::min);
            if let Some(ran) = within(io, until, running.as_mut()).await {
                return Some(ran);
            }
            self.expire_queued();
            let is_late = |job: &&Job| io.now() >= job.deadline || self.shard.common.is_closing() && self.watcher().is_some();
            if open().any(|job| is_late(&job)) && withdraw() {
                return None;
            }
            open().filter(is_late).for_each(|job| self.fail(job, &if job.may_write() { Failure::unknown() } else { Failure::late() }));
        }
    }

    /// Sends an answer once the client's connection has room for it.
    async fn answer(&self, job: &Job, answer: &[u8]) {
        let common = &self.shard.common;
        let frames = match frames_of(job.shape, job.ticket.id, answer) {
            _ if job.is_over.get() => return,
            Ok(frames) => frames,
            Err(failure) => return self.fail(job, &failure),
        };
        let room =
            if frames.len() > CHUNK_BYTES { Box::pin(common.room_for(&job.ticket, frames.len(), job.deadline)).await } else { Ok(None) };
        if let Err((code, why)) = room {
            return self.fail(job, &Failure::new(if job.may_write() { ErrorCode::Unknown } else { code }, why));
        }
        job.is_over.set(true);
        common.answer_frame(&job.ticket, frames, true);
        common.admit.end();
    }

    /// These run next, in their order.
    fn put_back(&self, jobs: impl DoubleEndedIterator<Item = Job>) {
        self.queued(|queued| jobs.rev().filter(|job| !job.is_over.get()).for_each(|job| queued.push_front(job)));
    }

    async fn run_at_leader(&self, mut batch: Vec<Job>) {
        let sent = self.watcher().map(|_| self.send_job(&batch));
        let running = async {
            match &sent {
                Some(sent) => sent.outcome().await.map(|answered| answered.replies),
                None => Box::pin(self.run_here(&batch)).await,
            }
        };
        let Some(outcome) = self.await_batch(&batch, running, || sent.as_ref().is_some_and(|sent| sent.withdraw())).await else {
            return self.put_back(batch.into_iter());
        };
        for (job, answer) in batch.iter().zip(outcome.iter().flat_map(Replies::iter)) {
            self.answer(job, answer).await;
        }
        let mut left = batch.split_off(outcome.as_ref().map_or(0, |replies| replies.ends.len()));
        match outcome {
            Ok(replies) if !replies.ends.is_empty() => {}
            Ok(_) if !left[0].is_apart => left[0].is_apart = true,
            Ok(_) => self.fail(&left[0], &Failure::new(ErrorCode::Overloaded, "the partition did not run the request")),
            Err(Unanswered::Refused(why)) => return left.into_iter().for_each(|job| self.refuse(job, &why)),
            Err(Unanswered::Unknown) => {
                // Clients do not repeat a request after this code. It may be what ends leaders.
                let lost = Failure::new(ErrorCode::Failed, "two leaders were lost while they had this request, or its line has broken");
                for job in left.iter().filter(|job| job.may_write() || job.is_script() || job.is_apart) {
                    self.fail(job, &if job.may_write() { Failure::unknown() } else { lost.clone() });
                }
            }
        }
        self.put_back(left.into_iter());
    }

    /// The job has not run, because its group has no leader.
    fn refuse(&self, mut job: Job, why: &str) {
        if std::mem::take(&mut job.may_go_back) && !job.is_over.get() {
            // The replicas have declined a write that was not committed. Its leader is gone by now.
            return push(&self.shard, Lane { is_nearest: true, ..self.lane }, job);
        }
        let watcher = self.watcher().expect("only a cluster refuses").of(group_of(self.lane.partition));
        let owners = watcher.nodes.placement().map(|placement| placement.owners.clone()).unwrap_or_default();
        let (need, alive) = (majority(owners.len()), owners.iter().filter(|node| watcher.hears(**node)).count());
        let failure = if alive < need { Failure::unavailable((need as u16, alive as u16)) } else { Failure::late() };
        self.fail(&job, &Failure { message: why.trim_start_matches("CLUSTERDOWN ").to_owned().into(), ..failure });
    }

    fn commands_of(&self, batch: &[Job]) -> Forwarded {
        let mut commands = Forwarded { number: self.lane.volume, is_resp3: true, ..Forwarded::default() };
        batch.iter().for_each(|job| commands.push(job.row, job.args.args(), job.user));
        commands
    }

    /// A blocking command answers at once.
    fn send_job(&self, batch: &[Job]) -> Rc<Sent> {
        let caller = Caller { user: batch[0].user, patience_ms: batch[0].may_block().then_some(0), ..Caller::default() };
        let job = jobs::Job { commands: self.commands_of(batch), caller };
        self.shard.redis.lanes.as_ref().expect("a cluster has lanes").send(group_of(self.lane.partition), Rc::new(job))
    }

    /// On a single node.
    async fn run_here(&self, batch: &[Job]) -> Result<Replies, Unanswered> {
        let (shard, first, volume) = (&self.shard, &batch[0], self.lane.volume);
        let replies = if first.is_apart {
            let until = if first.may_block() { shard.common.io.now() } else { first.deadline };
            let (receipt, answer) = run_apart(&shard.redis, (volume, first.user), until, &first.args).await.unwrap_or_default();
            Replies { receipt, ends: Vec::from_iter(Some(answer.len()).filter(|len| *len > 0)), bytes: answer, ..Replies::default() }
        } else {
            let all = self.commands_of(batch);
            let part = Part { partition: self.lane.partition, volume };
            shard.redis.crossing.forward(vec![(part, all)]).await.remove(0).1.map_err(|_| Unanswered::Unknown)?
        };
        if let Err(error) = replies.receipt.fulfilled(&shard.common.engine).await {
            let failure = Failure::from(error);
            batch.iter().filter(|job| !job.may_write()).for_each(|job| self.fail(job, &failure));
            return Err(Unanswered::Unknown);
        }
        Ok(replies)
    }

    async fn read_nearest(&self, watcher: &Rc<LeaderWatcher>, mut batch: Vec<Job>) {
        let (shard, requests) = (&self.shard, Vec::from_iter(batch.iter().map(|job| job.args.args())));
        let reading =
            nearest::read(&shard.redis, watcher, (group_of(self.lane.partition), self.lane.volume), Freshness::Any, true, &requests);
        let answers = self.await_batch(&batch, reading, || false).await.unwrap_or_default();
        self.put_back(batch.split_off(answers.len()).into_iter());
        for (job, answer) in batch.into_iter().zip(answers) {
            match answer {
                Some(answer) => self.answer(&job, &answer).await,
                None if job.is_over.get() => {}
                None => push(shard, Lane { is_nearest: false, ..self.lane }, job),
            }
        }
    }
}
