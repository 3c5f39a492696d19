//! Runs the jobs of a lane in batches, by the ways that the clients of the Redis port use: `Crossing::forward` on a single node, and
//! `redis::jobs` in a cluster. On a single node, a job that its partition hands back runs apart, through a dispatcher.

use super::queue::{Job, Lane};
use super::translate::{Shape, frames_of};
use crate::front::shard::Shard;
use ringkv_base::limits::{CHUNK_BYTES, ROUND_BYTES_MAX};
use ringkv_base::time::Mono;
use ringkv_cluster::groups::{GroupId, group_of};
use ringkv_cluster::quorum::majority;
use ringkv_io::{Class, within};
use ringkv_keyspace::execution::run::CLUSTER_DOWN;
use ringkv_keyspace::execution::unattended::Forwarded;
use ringkv_keyspace::figures::Count;
use ringkv_keyspace::messages::forwarded::Replies;
use ringkv_keyspace::places::Part;
use ringkv_keyspace::readers::follower::Freshness;
use ringkv_peers::watcher::LeaderWatcher;
use ringkv_quorum::merging::failure::Failure;
use ringkv_redis::calls;
use ringkv_redis::calls::replicas::{Confirmation, TOO_FEW_REPLICAS, Wanted};
use ringkv_redis::jobs::lanes::Sent;
use ringkv_redis::jobs::{self, Caller, Unanswered};
use ringkv_redis::routing::nearest;
use ringkv_redis::session::call::{dispatch_call, run_apart};
use ringkv_redis::session::gate::{GROWTH, allowance};
use ringkv_runtime::flow::account::Stage;
use ringkv_runtime::refusals::Reason;
use ringkv_runtime::ticket::Origin;
use ringkv_wire::command::ErrorCode;
use ringkv_wire::frame::{FLAG_FORWARDED, set_flag};
use std::collections::VecDeque;
use std::collections::btree_map::Entry;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

const BATCH_JOBS_MAX: usize = 256;
/// While a batch runs, the jobs behind it are checked this often for passed deadlines.
const LOOK_EVERY: Duration = Duration::from_millis(25);
/// A leader hands a job back if its group ends, or if a copy of a call still runs. It is sent again after this pause.
const RETURN_PAUSE: Duration = Duration::from_millis(20);
pub(super) const NO_PARTITION: &str = "the partition of this call id has ended, or is not known here yet; fetch the routes again";

/// Takes a job that `admit` has counted. It enters its lane when it can overtake no job that it depends on.
pub(super) fn submit(shard: &Rc<Shard>, lane: Lane, job: Job) {
    if job.position.as_ref().is_none_or(|position| position.try_enter(lane)) {
        return push(shard, lane, job);
    }
    let worker = Worker { shard: shard.clone(), lane };
    drop(shard.common.io.spawn(Class::Foreground, async move {
        match within(&worker.shard.common.io, job.deadline, job.position.as_ref().expect("it has to wait").wait(lane)).await {
            Some(()) => submit(&worker.shard, lane, job),
            None => worker.fail(&job, &Failure::late()),
        }
    }));
}

fn push(shard: &Rc<Shard>, lane: Lane, job: Job) {
    // The jobs before it may need that room.
    job.room.take();
    match shard.lanes.queues.borrow_mut().entry(lane) {
        Entry::Occupied(jobs) => jobs.into_mut().push_back(job),
        Entry::Vacant(place) => {
            place.insert(VecDeque::from([job]));
            drop(shard.common.io.spawn(Class::Foreground, Worker { shard: shard.clone(), lane }.run()));
        }
    }
}

/// The task of one lane.
#[derive(Clone)]
struct Worker {
    shard: Rc<Shard>,
    lane: Lane,
}

impl Worker {
    async fn run(self) {
        while let Some(mut batch) = self.next_batch() {
            if batch[0].wanted > 0 || batch[0].ticket.client().is_some_and(|conn| conn.out_bytes() > ROUND_BYTES_MAX) {
                let first = batch.remove(0);
                self.put_back(batch.into_iter());
                if !Box::pin(self.await_room(&first)).await {
                    continue;
                }
                self.put_back([first].into_iter());
                let Some(next) = self.next_batch() else { return };
                batch = next;
            }
            match self.watcher().filter(|_| self.lane.is_nearest) {
                _ if self.needs_dispatcher(&batch[0]) => Box::pin(self.dispatch_call(batch)).await,
                Some(watcher) => Box::pin(self.read_nearest(watcher, batch)).await,
                None => self.run_at_leader(batch).await,
            }
        }
    }

    /// Waits until the client has read enough. False: the job has failed without running.
    async fn await_room(&self, job: &Job) -> bool {
        let reserving = self.shard.common.room_for(&job.ticket, job.wanted.max(1), job.deadline);
        job.room.take();
        match self.await_batch(&[], reserving, || false).await.unwrap_or(Ok(None)) {
            Ok(room) => job.room.set(room.filter(|_| job.wanted > 0)),
            Err((code, why)) => self.fail(job, &Failure::new(code, why)),
        }
        !job.is_over.get()
    }

    fn watcher(&self) -> Option<&Rc<LeaderWatcher>> {
        self.shard.cluster.as_ref()?.watcher.as_ref()
    }

    /// Whether a call to a database passes a dispatcher on this core. Only that waits for the end of a pause, and feeds monitors.
    /// It also reads the change feed, for strict namespaces too.
    fn needs_dispatcher(&self, job: &Job) -> bool {
        let redis = &self.shard.redis;
        let reads_feed = || self.watcher().is_some() && job.commands.single().is_some_and(|(row, args)| redis.needs_session(row, args));
        if job.shape == Shape::Database { job.is_apart || redis.is_paused_or_monitored() } else { job.is_apart && reads_feed() }
    }

    fn queued<R>(&self, look: impl FnOnce(&mut VecDeque<Job>) -> R) -> R {
        look(self.shard.lanes.queues.borrow_mut().get_mut(&self.lane).expect("a lane is listed while its task runs"))
    }

    /// None: the lane has ended.
    fn next_batch(&self) -> Option<Vec<Job>> {
        self.expire_queued();
        let batch = self.queued(|jobs| {
            let (first, mut bytes) = (jobs.front()?, 0);
            let joins = |job: &&Job| {
                bytes += job.commands.words.args().span_bytes();
                !job.is_apart && job.wanted == 0 && !self.needs_dispatcher(job) && job.user == first.user && bytes <= ROUND_BYTES_MAX / 2
            };
            let count = jobs.iter().take(BATCH_JOBS_MAX).take_while(joins).count().max(1);
            Some(jobs.drain(..count).collect())
        });
        if batch.is_none() {
            self.shard.lanes.queues.borrow_mut().remove(&self.lane);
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
            let failure = match self.watcher().map(|first| first.of(group_of(self.lane.partition))) {
                _ if is_closing => Failure::new(ErrorCode::ShuttingDown, "this node is shutting down"),
                Some(watcher) if late[0].shape == Shape::Database && watcher.leader().is_none() => {
                    self.shard.common.stats.refusals.add(Reason::NoLeader);
                    format!("{CLUSTER_DOWN}{}", watcher.trouble()).into()
                }
                _ => Failure::late(),
            };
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
            let is_closing = self.shard.common.is_closing() && self.watcher().is_some();
            let is_late = |job: &&Job| io.now() >= job.deadline || is_closing && job.shape != Shape::Database;
            if open().any(|job| is_late(&job)) && withdraw() {
                return None;
            }
            open().filter(is_late).for_each(|job| self.fail(job, &if job.may_write() { Failure::unknown() } else { Failure::late() }));
        }
    }

    /// Sends an answer once the client's connection has room for it.
    async fn answer(&self, job: &Job, answer: &[u8]) {
        let common = &self.shard.common;
        let mut frames = match frames_of(job.shape, job.ticket.id, answer, || self.shard.group_size()) {
            _ if job.is_over.get() => return,
            Ok(frames) => frames,
            Err(failure) => return self.fail(job, &failure),
        };
        if job.shape == Shape::Database {
            self.shard.redis.figures.add(Count::Commands, job.commands.rows() as u64);
            self.shard.redis.figures.answered(answer);
        }
        if job.terms.is_forwarded {
            set_flag(&mut frames, FLAG_FORWARDED);
        }
        let room = match job.room.take() {
            None if frames.len() > CHUNK_BYTES => {
                let _lease = common.admit.account.charge(Stage::Call, frames.len());
                Box::pin(common.room_for(&job.ticket, frames.len(), job.deadline)).await
            }
            reserved => Ok(reserved),
        };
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

    /// The lane goes on when the call has its answer, or blocks.
    async fn dispatch_call(&self, mut batch: Vec<Job>) {
        batch[0].room.take();
        let Job { ticket, commands, user, deadline, terms, position, _bytes: bytes, .. } = batch.remove(0);
        let call = calls::Job::new(ticket, (self.lane.volume, user), commands.words, deadline, terms, bytes);
        let has_ended = || position.as_ref().is_some_and(|position| position.order.has_ended.get());
        self.await_batch(&[], dispatch_call(&self.shard.redis, self.lane.connection, call, &has_ended), || false).await;
        self.shard.common.admit.end();
    }

    async fn run_at_leader(&self, batch: Vec<Job>) {
        let (group, sent) = self.watcher().map(|_| self.send_job(&batch)).unzip();
        let running = async {
            match &sent {
                Some(sent) => sent.outcome().await.map(|answered| answered.replies),
                None => Box::pin(self.run_here(&batch)).await,
            }
        };
        let left = match (self.await_batch(&batch, running, || sent.as_ref().is_some_and(|sent| sent.withdraw())).await, group) {
            (None, _) => batch,
            (Some(Ok(replies)), _) if !replies.ends.is_empty() || replies.wanted > 0 => self.answer_all(batch, &replies).await,
            (Some(Ok(_)), _) => Box::pin(self.take_back(batch)).await,
            (Some(Err(Unanswered::Refused(why))), Some(group)) => return batch.into_iter().for_each(|job| self.refuse(job, group, &why)),
            (Some(Err(_)), _) => {
                for job in &batch {
                    self.fail_unanswered(job);
                }
                batch
            }
        };
        self.put_back(left.into_iter());
    }

    /// Returns the jobs that have not run.
    async fn answer_all(&self, batch: Vec<Job>, replies: &Replies) -> Vec<Job> {
        let (mut rows, mut left, mut confirming) = (0, Vec::new(), None);
        for job in batch {
            // A dispatcher of a single node gives one reply, also for a transaction.
            rows += if self.watcher().is_some() { job.commands.rows() } else { 1 };
            match replies.get(rows - 1) {
                None => left.push(job),
                Some([]) if job.may_write() => self.fail(&job, &Failure::unknown()),
                Some(reply) if job.terms.replicas.is_empty() => self.answer(&job, reply).await,
                Some(reply) => self.answer_when_replicated(job, reply, &mut confirming),
            }
        }
        if let Some(next) = left.first_mut() {
            next.wanted = replies.wanted;
        }
        left
    }

    /// The lane goes on meanwhile. `last` lets the jobs of a batch share one wait.
    fn answer_when_replicated(&self, job: Job, reply: &[u8], last: &mut Option<(Wanted, Rc<Confirmation>)>) {
        let (common, wanted) = (&self.shard.common, &job.terms.replicas);
        last.take_if(|(known, _)| known != wanted);
        let confirm = || (wanted.clone(), Rc::new(wanted.confirm(self.shard.redis.lanes.as_ref().expect("a cluster has lanes"))));
        let (worker, confirmation, reply) = (self.clone(), last.get_or_insert_with(confirm).1.clone(), reply.to_vec());
        let kept = common.keep(&job.ticket, reply.len());
        drop(common.io.spawn(Class::Foreground, async move {
            let is_confirmed = within(&worker.shard.common.io, job.deadline, confirmation.wait()).await == Some(true);
            drop((kept, confirmation));
            if is_confirmed {
                worker.answer(&job, &reply).await;
            } else {
                worker.fail(&job, &Failure::new(ErrorCode::Unknown, TOO_FEW_REPLICAS));
            }
        }));
    }

    /// The partition has run no job of the batch.
    async fn take_back(&self, mut batch: Vec<Job>) -> Vec<Job> {
        if let Some(first) = self.watcher() {
            for job in batch.iter().filter(|job| job.terms.id.is_some() && first.of(group_of(self.lane.partition)).is_ending()) {
                self.fail(job, &Failure::new(ErrorCode::Overloaded, NO_PARTITION));
            }
            self.shard.common.io.sleep(RETURN_PAUSE).await;
        } else if std::mem::replace(&mut batch[0].is_apart, true) {
            self.fail(&batch[0], &Failure::new(ErrorCode::Overloaded, "the partition did not run the request"));
        }
        batch
    }

    /// Nobody knows whether the job has run. A simple read of a strict namespace is left to run again.
    fn fail_unanswered(&self, job: &Job) {
        if job.may_write() {
            self.fail(job, &Failure::unknown());
        } else if job.shape == Shape::Database {
            self.fail(job, &Failure::new(ErrorCode::Overloaded, calls::NO_ANSWER));
        } else if job.commands.has_script() || job.is_apart {
            // Clients do not repeat a request after this code. It may be what ends leaders.
            self.fail(job, &"two leaders were lost while they had this request, or its line has broken".into());
        }
    }

    /// The job has not run, because its group has no leader.
    fn refuse(&self, mut job: Job, group: GroupId, why: &str) {
        if std::mem::take(&mut job.may_go_back) && !job.is_over.get() {
            // The replicas have declined a write that was not committed. Its leader is gone by now.
            return push(&self.shard, Lane { is_nearest: true, ..self.lane }, job);
        }
        if job.shape == Shape::Database {
            self.shard.common.stats.refusals.add(Reason::NoLeader);
            return self.fail(&job, &why.to_owned().into());
        }
        let watcher = self.watcher().expect("only a cluster refuses").of(group);
        let owners = watcher.nodes.placement().map(|placement| placement.owners.clone()).unwrap_or_default();
        let (need, alive) = (majority(owners.len()), owners.iter().filter(|node| watcher.hears(**node)).count());
        let failure = if alive < need { Failure::unavailable((need as u16, alive as u16)) } else { Failure::late() };
        self.fail(&job, &Failure { message: why.trim_start_matches("CLUSTERDOWN ").to_owned().into(), ..failure });
    }

    /// A blocking command answers at once.
    fn job_of(&self, batch: &[Job]) -> jobs::Job {
        let caller = Caller { user: batch[0].user, patience_ms: batch[0].commands.may_block().then_some(0), ..Caller::default() };
        let mut all = jobs::Job::new(Forwarded { number: self.lane.volume, is_resp3: true, ..Forwarded::default() }, caller);
        for job in batch {
            job.commands.push_to(&mut all.commands, job.user);
            all.ids.extend(job.terms.id.map(|id| (all.commands.rows.len() - 1, id)));
        }
        if batch[0].ticket.client().is_some() {
            all.commands.allowance = allowance(&self.shard.common.admit, false).max(Some(GROWTH * batch[0].wanted));
        }
        all
    }

    fn send_job(&self, batch: &[Job]) -> (GroupId, Rc<Sent>) {
        let (redis, job) = (&self.shard.redis, self.job_of(batch));
        let group = job.pinned_group().unwrap_or_else(|| redis.group_for(&job.commands));
        (group, redis.lanes.as_ref().expect("a cluster has lanes").send(group, Rc::new(job)))
    }

    /// On a single node.
    async fn run_here(&self, batch: &[Job]) -> Result<Replies, Unanswered> {
        let (shard, first, volume) = (&self.shard, &batch[0], self.lane.volume);
        let replies = if first.is_apart {
            let until = if first.commands.may_block() { shard.common.io.now() } else { first.deadline };
            let (receipt, answer) = run_apart(&shard.redis, (volume, first.user), until, &first.commands.words).await.unwrap_or_default();
            Replies { receipt, ends: Vec::from_iter(Some(answer.len()).filter(|len| *len > 0)), bytes: answer, ..Replies::default() }
        } else {
            let all = self.job_of(batch).commands;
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
        let (shard, requests) = (&self.shard, Vec::from_iter(batch.iter().map(|job| job.commands.words.args())));
        let reading =
            nearest::read(&shard.redis, watcher, (group_of(self.lane.partition), self.lane.volume), Freshness::Any, true, &requests);
        let answers = self.await_batch(&batch, reading, || false).await.unwrap_or_default();
        self.put_back(batch.split_off(answers.len()).into_iter());
        for (mut job, answer) in batch.into_iter().zip(answers) {
            let lacks_room = |bytes| matches!(&job.ticket.origin, Origin::Connection(conn) if conn.try_promise(bytes).is_none());
            match answer {
                Some(answer) if answer.len() > CHUNK_BYTES.max(GROWTH * job.wanted) && lacks_room(answer.len()) => {
                    job.wanted = answer.len();
                    self.put_back([job].into_iter());
                }
                Some(answer) => self.answer(&job, &answer).await,
                None if job.is_over.get() => {}
                None => push(shard, Lane { is_nearest: false, ..self.lane }, job),
            }
        }
    }
}
