//! The leader of a cluster's databases runs the commands of all nodes' clients, and counts them for the node that has the connection: the
//! client's *origin*. So INFO through a node shows that node's clients, and the figures of one exporter for each node add up.
//!
//! Counting knows nothing of this. While a session of another node runs, that node's counters are swapped in for the leader's own.

use super::Redis;
use crate::front::shard::Shard;
use ringkv_io::Boxed;
use ringkv_keyspace::figures::Count;
use ringkv_peers::summary::Traffic;
use std::future::poll_fn;

/// Runs the session of a client that another node relays.
pub fn count_for<'a>(shard: &'a Shard, node: u64, session: Boxed<'a, ()>) -> impl Future<Output = ()> + 'a {
    count_in(&shard.redis, node, session)
}

/// The same for any work of such a client.
pub(super) fn count_in<'a, T: 'a>(redis: &'a Redis, node: u64, mut session: Boxed<'a, T>) -> impl Future<Output = T> + 'a {
    let (figures, times) = (&redis.figures, &redis.profiler.times);
    let (its_counters, its_times) = (figures.of_node(node), times.of_node(node));
    poll_fn(move |context| {
        let switch_to = |origin| {
            figures.current.swap(&its_counters);
            times.swap(&its_times);
            figures.origin.set(origin);
        };
        debug_assert_eq!(figures.origin.get(), None, "a session runs inside another");
        switch_to(Some(node));
        let polled = session.as_mut().poll(context);
        switch_to(None);
        polled
    })
}

/// What another node's clients have done since this node began to lead.
pub fn traffic_of(shard: &Shard, node: u64) -> Traffic {
    let counters = shard.redis.figures.of_node(node);
    Traffic { commands: counters.get(Count::Commands), errors: counters.get(Count::Errors) }
}
