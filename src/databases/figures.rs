//! What a replica adds to its node's metrics, and what a leader tells the other nodes for theirs.

use super::replica::Replica;
use ringkv_base::metrics::{Meaning, Report, counter, gauge};
use ringkv_base::time::Mono;
use ringkv_keyspace::figures::Count;
use ringkv_peers::routing::RoutingTable;
use ringkv_peers::summary::Summary;
use ringkv_runtime::stats::{MEMORY_HITS, MEMORY_MISSES};
use ringkv_shard::front::report::{database_keys, report, routing_of};
use ringkv_shard::front::shard::Shard;
use std::time::Duration;

static PARTITIONS: Meaning = gauge("partitions", "Partitions that this node has a replica of.");
static PARTITIONS_LED: Meaning = gauge("partitions_leading", "Partitions that this node leads.");
static PARTITIONS_LEADERLESS: Meaning = gauge("partitions_leaderless", "Partitions of this node that have no leader that it hears.");
static STUTTERING: Meaning = gauge("partitions_stuttering", "Partitions of this node whose core has stuttered, so that others lead them.");
static PARTITION_TERMS: Meaning = gauge("partition_terms", "The sum of the Raft terms of this node's partitions.");
static LEADS: Meaning = gauge("databases_leading", "1 if this node leads the databases of its cluster.");
static LEADERLESS: Meaning = gauge("databases_leaderless", "1 if this node has a replica of the databases and hears no leader.");
static IN_DOUBT: Meaning = gauge("databases_in_doubt", "1 if this replica was killed under durability interval and has not caught up.");
static TERM: Meaning = gauge("databases_term", "The Raft term of the databases. It rises with each election.");
static INDEX: Meaning = gauge("databases_log_index", "The last entry in this node's log of the databases.");
static LAG: Meaning = gauge("databases_replica_lag_entries", "At the leader: entries of the log that a replica does not have on disk.");
static TABLES: Meaning = gauge("databases_table_bytes", "Bytes of the tables of this node's replica of the databases.");
static BACKLOG: Meaning = gauge("databases_backlog_bytes", "Entries that this node keeps on disk for replicas that are away.");
static LOGGED: Meaning = counter("databases_logged_bytes_total", "Bytes of the log entries that this node's replicas have applied.");
static MEMORY: Meaning = gauge("databases_memory_bytes", "Memory that this node's replica of the databases uses.");

/// `shard` is set if this node leads.
pub(crate) fn publish(replica: &Replica, shard: Option<&Shard>) {
    let status = replica.status();
    let stats = replica.engine().stats();
    let mut figures = shard.map_or_else(Report::new, report);
    figures.retain(|name| {
        name.starts_with("redis_")
            || name.starts_with("crossing_")
            || ["together_suggested", "refused_total", "request_duration_seconds"].contains(&name)
            || name.starts_with("write")
    });
    let mut of_engine = Report::new();
    replica.engine().report(&mut of_engine);
    // The tables have a name of their own, and the log is not the engine's.
    of_engine.retain(|name| name != "table_bytes" && !name.starts_with("wal_"));
    figures.append(of_engine);
    figures.count(&MEMORY_HITS, &[], stats.peeks - stats.peek_misses);
    figures.count(&MEMORY_MISSES, &[], stats.peek_misses);
    figures.count(&LOGGED, &[], replica.applied_bytes());
    figures.count(&BACKLOG, &[], replica.backlog.file_bytes());
    for (node, entries) in replica.lags() {
        figures.count(&LAG, &[("replica", &node.to_string())], entries);
    }
    let of_engine = stats.memtable_bytes + stats.table_memory_bytes + stats.cache.bytes + stats.cells.bytes;
    let memory_bytes = of_engine + shard.map_or(0, |shard| shard.redis.shared.lent.get());
    let is_owner = replica.setup.nodes.placement().is_some_and(|placement| placement.owners.contains(&replica.me));
    let is_leaderless = is_owner && status.has_data() && !status.has_leader;
    figures.count(&PARTITIONS, &[], u64::from(status.has_data()));
    // Dashboards know each of these figures by two names.
    for (names, count) in [
        ([&LEADS, &PARTITIONS_LED], u64::from(shard.is_some())),
        ([&LEADERLESS, &PARTITIONS_LEADERLESS], u64::from(is_leaderless)),
        ([&TERM, &PARTITION_TERMS], status.term),
    ] {
        names.into_iter().for_each(|name| figures.count(name, &[], count));
    }
    figures.count(&STUTTERING, &[], u64::from(is_owner && replica.setup.host.steadiness().is_on_probation));
    figures.count(&IN_DOUBT, &[], u64::from(status.is_in_doubt));
    figures.count(&INDEX, &[], status.last.1);
    figures.count(&TABLES, &[], stats.table_bytes);
    figures.count(&MEMORY, &[], memory_bytes as u64);
    replica.setup.host.publish(figures);
}

const MEASURE_EVERY: Duration = Duration::from_secs(2);

/// The summaries that go to one node over one connection.
#[derive(Default)]
pub(crate) struct Summaries {
    /// The last routing table that was sent.
    routing: RoutingTable,
    /// When size and load were last measured, and how many keys had been used by then.
    measured: Option<(Mono, u64)>,
    bytes: u64,
    load: u64,
}

impl Summaries {
    pub(crate) fn next(&mut self, replica: &Replica, shard: &Shard) -> Option<Summary> {
        let routing = Some(routing_of(shard)).filter(|routing| *routing != self.routing);
        if !replica.setup.host.has_observers() && routing.is_none() {
            return None;
        }
        if let Some(routing) = &routing {
            self.routing.clone_from(routing);
        }
        self.measure(replica, shard);
        let copies = replica.copies.borrow().iter().map(|(node, percent)| (*node, *percent)).collect();
        Some(Summary { keys: database_keys(shard), lags: replica.lags(), copies, bytes: self.bytes, load: self.load, routing })
    }

    fn measure(&mut self, replica: &Replica, shard: &Shard) {
        let now = replica.io.now();
        if self.measured.is_some_and(|(at, _)| now.since(at) < MEASURE_EVERY) {
            return;
        }
        let used: u64 = [Count::Hits, Count::Misses, Count::Changes].into_iter().map(|count| shard.redis.figures.total(count)).sum();
        if let Some((at, before)) = self.measured.replace((now, used)) {
            self.load = (used.saturating_sub(before) as f64 / now.since(at).as_secs_f64()).ceil() as u64;
        }
        let stats = replica.engine().stats();
        self.bytes = stats.table_bytes + stats.memtable_bytes as u64;
    }
}
