//! Calls of native clients in a cluster. The core relays them to the leader as a Redis client would send them, those of a lane together.

use super::call::show;
use crate::front::redis::calls::{Job, Lane};
use crate::front::redis::client::Client;
use crate::front::redis::upstream::{Event, Upstream};
use crate::front::shard::Shard;
use ringkv_base::limits::ROUND_BYTES_MAX;
use ringkv_base::time::Mono;
use ringkv_command::table::How;
use ringkv_io::signal::{Either, either};
use ringkv_io::within;
use ringkv_peers::watcher::LeaderWatcher;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::refusals::Reason;
use ringkv_wire::call::AnswerEnds;
use ringkv_wire::command::ErrorCode;
use ringkv_wire::relay::{Introduction, SessionState};
use ringkv_wire::resp::Answer;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// Calls of one round.
const TOGETHER_MAX: usize = 256;
/// Connections to the leader that a core keeps for later calls.
const IDLE_MAX: usize = 64;
/// A call that waits for others is ended by the leader at its deadline. The answer may take this long on top.
const WAY_BACK: Duration = Duration::from_secs(1);
const NO_ANSWER: &str = "the leader of the databases did not answer";

fn is_plain(job: &Job) -> bool {
    job.row().is_some_and(|row| matches!(row.how, How::Run(_) | How::Eval))
}

/// Has the leader carry out a call, and the plain ones behind it in its lane. `client` says when the call waits for others.
pub(super) async fn relay_calls(shard: &Rc<Shard>, watcher: &Rc<LeaderWatcher>, lane: Lane, first: Job, client: &Client) {
    let may_wait = first.row().is_some_and(|row| matches!(row.how, How::Wait(..) | How::WaitIf(_)));
    let Some(mut upstream) = within(&shard.common.io, first.deadline, upstream_for(shard, watcher, &first, may_wait)).await.flatten()
    else {
        shard.common.stats.refusals.add(Reason::NoLeader);
        return shard.common.fail(&first.ticket, ErrorCode::Failed, &format!("CLUSTERDOWN {}", watcher.trouble()));
    };
    let (mut jobs, mut requests, mut next) = (VecDeque::new(), Vec::new(), Some(first));
    while let Some(job) = next {
        let mut request = Answer { out: &mut requests, is_resp3: false };
        request.array(job.args.len());
        job.args.args().iter().for_each(|word| request.bulk(word));
        let has_room = is_plain(&job) && jobs.len() + 1 < TOGETHER_MAX && requests.len() < ROUND_BYTES_MAX;
        jobs.push_back(job);
        next = shard
            .redis
            .calls
            .next_if(lane, |job| has_room && is_plain(job) && job.user == upstream.user() && shard.common.io.now() < job.deadline);
    }
    let taken = jobs.len() - 1;
    let until = jobs.iter().map(|job| job.deadline).max().unwrap_or_default().plus(if may_wait { WAY_BACK } else { Duration::ZERO });
    upstream.send(&requests).await;
    let is_through = answer_calls(shard, &mut upstream, &mut jobs, until, client).await.is_some();
    for job in jobs {
        match job.stamp() {
            Some(version) => shard.common.unknown(&job.ticket, version, NO_ANSWER),
            None => shard.common.fail(&job.ticket, ErrorCode::Overloaded, NO_ANSWER),
        }
    }
    (0..taken).for_each(|_| shard.common.admit.end());
    let mut idle = shard.redis.calls.upstreams.borrow_mut();
    if is_through && !may_wait && idle.len() < IDLE_MAX {
        idle.push((lane.database, upstream));
    }
}

async fn upstream_for(shard: &Shard, watcher: &Rc<LeaderWatcher>, job: &Job, may_wait: bool) -> Option<Upstream> {
    if !may_wait {
        let mut idle = shard.redis.calls.upstreams.borrow_mut();
        idle.retain(|(_, upstream)| upstream.is_current());
        if let Some(at) = idle.iter().position(|(database, upstream)| *database == job.database && upstream.user() == job.user) {
            return Some(idle.swap_remove(at).1);
        }
    }
    let patience_ms = if may_wait { job.deadline.since(shard.common.io.now()).as_millis().max(1) as u32 } else { 0 };
    let state = SessionState { database: job.database, is_resp3: true, is_known: true, user: job.user, ..SessionState::default() };
    let mut upstream = Upstream::new(watcher, Introduction { patience_ms, state, ..Introduction::default() });
    upstream.connect().await.ok().map(|()| upstream)
}

/// Answers each call as its answer comes. None: the round did not end, and the calls without an answer are left.
async fn answer_calls(shard: &Rc<Shard>, upstream: &mut Upstream, jobs: &mut VecDeque<Job>, until: Mono, client: &Client) -> Option<()> {
    let (mut answers, mut ends, conn) = (Vec::new(), AnswerEnds::default(), &client.conn);
    loop {
        let heard = either(upstream.receive(&mut answers), conn.drained.until(|| conn.closed.get()));
        let Either::One(event) = within(&shard.common.io, until, heard).await? else { return None };
        let mut at = 0;
        while let Some(len) = ends.next(&answers[at..]) {
            // With its room, an answer is never made a second time.
            let reservation = within(&shard.common.io, until, shard.common.admit.called.take(len)).await??;
            let mut job = Job { reservation: Some(reservation), ..jobs.pop_front()? };
            job.ran(Receipt::FULFILLED, &answers[at..at + len]);
            show(shard, job).await;
            at += len;
        }
        answers.drain(..at);
        match event {
            Event::Answers => {}
            Event::Waits => client.is_waiting.set(true),
            Event::End => return Some(()),
            Event::Bye | Event::ShutDown => return None,
            Event::Lost => {
                within(&shard.common.io, until, upstream.connect()).await?.ok().filter(|()| !conn.closed.get())?;
                upstream.repeat().await;
            }
        }
    }
}
