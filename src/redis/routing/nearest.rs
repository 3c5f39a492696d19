//! Reads at level `one`, or after READONLY, in a cluster. The former go to the nearest replica that answers (`keyspace::follower`).
//! The latter go only to this node's replica, because no other knows what the node has shown.

use crate::Redis;
use ringkv_base::codec::Reader;
use ringkv_cluster::groups::GroupId;
use ringkv_command::table::{CommandSpec, Flag, How};
use ringkv_io::Boxed;
use ringkv_keyspace::readers::follower::Freshness;
use ringkv_peers::stream::Stream;
use ringkv_peers::watcher::LeaderWatcher;
use ringkv_runtime::flow::budget::Budget;
use ringkv_wire::relay::Purpose;
use ringkv_wire::resp::{Answer, Args};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// After this long the next replica is asked.
const ANSWER_MAX: Duration = Duration::from_millis(1500);

/// The most streams of a core to one replica.
const STREAMS_MAX: usize = 4;

/// The streams to one replica. Each takes one question at a time.
pub(crate) struct Pool {
    turns: Rc<Budget>,
    idle: RefCell<Vec<Stream>>,
}

/// By group and node.
pub(crate) type Pools = RefCell<BTreeMap<(GroupId, u64), Rc<Pool>>>;

/// Whether a replica can answer a command. It knows no users, so it runs only the scripts of a user without limits.
pub fn may_read(row: &CommandSpec, args: Args<'_>, is_unbounded: bool) -> bool {
    let is_offered = matches!(row.how, How::Run(_)) || is_unbounded && args.is(0, "eval_ro");
    is_offered && row.has_flag(Flag::ReadOnly) && row.takes(args.len()) && !row.has_words
}

/// The replicas to ask, in turn. A node that has started without a majority has no map, and tries all of its own.
fn replicas(redis: &Redis, first: &Rc<LeaderWatcher>, group: GroupId, freshness: Freshness) -> Vec<(GroupId, u64)> {
    let (watcher, me) = (first.of(group), redis.me());
    if freshness != Freshness::Any {
        return Vec::from_iter(watcher.nodes.placement().filter(|it| it.holders().contains(&me)).map(|_| (group, me)));
    }
    if first.routing().is_none() {
        return first.bridge.replicas().into_iter().map(|group| (group, me)).collect();
    }
    let mut nodes: Vec<u64> = watcher.nodes.placement().iter().flat_map(|it| it.holders()).filter(|node| watcher.hears(*node)).collect();
    let turn = me as usize % nodes.len().max(1);
    nodes.rotate_left(turn);
    nodes.sort_by_key(|node| *node != me);
    nodes.into_iter().map(|node| (group, node)).collect()
}

/// The replies to the first requests, at least one. None: all replicas have declined, so the leader must answer.
pub fn read<'a>(
    redis: &'a Redis,
    first: &'a Rc<LeaderWatcher>,
    (group, volume): (GroupId, u8),
    freshness: Freshness,
    is_resp3: bool,
    requests: &'a [Args<'a>],
) -> Boxed<'a, Vec<Option<Vec<u8>>>> {
    Box::pin(async move {
        let (mut replies, mut is_cut) = (vec![None; requests.len()], false);
        for replica in replicas(redis, first, group, freshness) {
            let open: Vec<usize> = (0..replies.len()).filter(|at| replies[*at].is_none()).collect();
            if open.is_empty() {
                break;
            }
            let mut question = vec![volume, freshness.flags(is_resp3)];
            let mut request = Answer { out: &mut question, is_resp3: false };
            for args in open.iter().map(|at| requests[*at]) {
                request.array(args.len());
                args.iter().for_each(|word| request.bulk(word));
            }
            let Some(answer) = first.io.within(ANSWER_MAX, ask(redis, first, replica, &question)).await.flatten() else { continue };
            let mut reader = Reader::new(&answer);
            for at in open {
                match reader.bytes() {
                    Ok(reply) => replies[at] = (!reply.is_empty()).then(|| reply.to_vec()),
                    // The answer is full. The caller asks for the rest again.
                    Err(_) if at > 0 && !is_cut => {
                        replies.truncate(at);
                        is_cut = true;
                        break;
                    }
                    Err(_) => break,
                }
            }
        }
        replies
    })
}

async fn ask(redis: &Redis, first: &Rc<LeaderWatcher>, (group, node): (GroupId, u64), question: &[u8]) -> Option<Vec<u8>> {
    let new = || Rc::new(Pool { turns: Budget::new(STREAMS_MAX), idle: RefCell::default() });
    let pool = redis.port.pools.borrow_mut().entry((group, node)).or_insert_with(new).clone();
    let _turn = pool.turns.take(1).await;
    let idle = std::iter::from_fn(|| pool.idle.borrow_mut().pop()).find(|line| !first.io.has_ended(&line.socket));
    let mut line = match idle {
        Some(line) => line,
        None => first.nodes.of_group(group).open(node, &Purpose::Reads).await.ok()?,
    };
    line.send(|out| out.extend_from_slice(question)).await?;
    let answer = line.receive().await?.to_vec();
    pool.idle.borrow_mut().push(line);
    Some(answer)
}
