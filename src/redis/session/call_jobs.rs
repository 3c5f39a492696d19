//! Calls of native clients in a cluster. The plain calls that wait in a lane go to one partition as one job, which keeps their order.

use super::call::show;
use super::forward::RETURN_PAUSE;
use crate::Redis;
use crate::calls::{Job as Call, Lane};
use crate::jobs::{Caller, Job, Unanswered};
use crate::routing::nearest;
use ringkv_base::limits::ROUND_BYTES_MAX;
use ringkv_command::table::How;
use ringkv_io::within;
use ringkv_keyspace::figures::Count;
use ringkv_keyspace::follower::Freshness;
use ringkv_keyspace::run::CLUSTER_DOWN;
use ringkv_keyspace::unattended::Forwarded;
use ringkv_peers::watcher::LeaderWatcher;
use ringkv_runtime::flow::account::Stage;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::refusals::Reason;
use ringkv_wire::command::ErrorCode;
use std::collections::VecDeque;
use std::rc::Rc;

/// The most calls of a job.
const TOGETHER_MAX: usize = 256;
const NO_ANSWER: &str = "the leader of the databases did not answer";

/// Whether a call needs no session.
pub(super) fn is_plain(redis: &Redis, call: &Call) -> bool {
    let is_free = !redis.pause.is_on() && !redis.monitors.is_on() && !redis.common.node.redis().is_merging(call.database);
    let row = call.row().filter(|row| is_free && !redis.is_too_new(row));
    row.is_some_and(|row| matches!(row.how, How::Run(_) | How::Eval) && !row.has_words && row.takes(call.args.len()))
}

/// The reply of a replica to a read at level `one`. None: it is for the leader.
pub(super) async fn read_nearest(redis: &Redis, watcher: &Rc<LeaderWatcher>, call: &Call) -> Option<Vec<u8>> {
    let (args, is_unbounded) = (call.args.args(), redis.common.users.is_unbounded(call.user));
    let row = call.row().filter(|row| call.reads_anywhere && is_plain(redis, call) && nearest::may_read(row, args, is_unbounded))?;
    let group = redis.choose(watcher.routing().as_ref().and_then(|routing| routing.map(call.database)), [(row, args)].into_iter()).group;
    nearest::read(redis, watcher, (group, call.database), Freshness::Any, true, &[args]).await.pop()?
}

pub(super) fn fail_call(redis: &Redis, call: &Call, why: &Unanswered) {
    match (why, call.stamp()) {
        (Unanswered::Refused(text), _) => redis.common.fail(&call.ticket, ErrorCode::Failed, text),
        (Unanswered::Unknown, Some(version)) => redis.common.unknown(&call.ticket, version, NO_ANSWER),
        (Unanswered::Unknown, None) => redis.common.fail(&call.ticket, ErrorCode::Overloaded, NO_ANSWER),
    }
}

/// Runs a plain call, and the plain ones behind it.
pub(super) async fn send_calls(redis: &Rc<Redis>, lane: Lane, first: Call) {
    let (user, mut bytes) = (first.user, first.args.args().bytes());
    let mut calls = VecDeque::from([first]);
    while calls.len() < TOGETHER_MAX
        && bytes < ROUND_BYTES_MAX
        && let Some(call) = redis.calls.next_if(lane, |it| is_plain(redis, it) && it.user == user && redis.common.io.now() < it.deadline)
    {
        bytes += call.args.args().bytes();
        calls.push_back(call);
    }
    let taken = calls.len() - 1;
    if let Err(why) = answer_calls(redis, &mut calls).await {
        if why != Unanswered::Unknown {
            redis.common.stats.refusals.add(Reason::NoLeader);
        }
        calls.iter().for_each(|call| fail_call(redis, call, &why));
    }
    (0..taken).for_each(|_| redis.common.admit.end());
}

/// The calls that get no reply are left.
async fn answer_calls(redis: &Rc<Redis>, calls: &mut VecDeque<Call>) -> Result<(), Unanswered> {
    let io = &redis.common.io;
    let (lanes, until) =
        (redis.lanes.as_ref().expect("a cluster has lanes"), calls.iter().map(|call| call.deadline).max().unwrap_or_default());
    while let Some(&Call { database, user, .. }) = calls.front() {
        let mut commands = Forwarded { number: database, is_resp3: true, ..Forwarded::default() };
        calls.iter().for_each(|call| commands.push(call.row().expect("it is plain"), call.args.args(), user));
        let group = redis.group_for(&commands);
        let sent = lanes.send(group, Rc::new(Job { commands, caller: Caller { user, ..Caller::default() } }));
        let refusal = || Unanswered::Refused(format!("{CLUSTER_DOWN}{}", lanes.watcher.of(group).trouble()));
        let answered =
            within(io, until, sent.outcome()).await.ok_or_else(|| if sent.withdraw() { refusal() } else { Unanswered::Unknown })??;
        if answered.replies.ends.is_empty() {
            within(io, until, io.sleep(RETURN_PAUSE)).await.ok_or_else(refusal)?;
        }
        redis.figures.add(Count::Commands, answered.replies.ends.len() as u64);
        for reply in answered.replies.iter() {
            // With its room, a reply is never made a second time.
            let reservation =
                within(io, until, redis.common.admit.account.reserve(Stage::Call, reply.len())).await.ok_or(Unanswered::Unknown)?;
            let mut call = Call { reservation: Some(reservation), ..calls.pop_front().ok_or(Unanswered::Unknown)? };
            redis.figures.answered(reply);
            call.ran(Receipt::FULFILLED, reply);
            show(redis, call).await;
        }
    }
    Ok(())
}
