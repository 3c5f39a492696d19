//! The figures that a core publishes, for metrics and the operator's page.

use super::shard::Shard;
use super::size_limits::shares_sizes;
use ringkv_base::limits::DATABASES;
use ringkv_base::metrics::peak;
use ringkv_base::metrics::{Kind, Meaning, Report, counter, gauge};
use ringkv_cluster::groups::FIRST;
use ringkv_command::db::Space;
use ringkv_conflict::policy::Policy;
use ringkv_io::net::tls::NodeTls;
use ringkv_keyspace::figures::Count;
use ringkv_peers::routing::RoutingTable;
use ringkv_runtime::{refusals, stats};
use std::collections::BTreeMap;

static CERTIFICATE_END: Meaning =
    peak("tls_certificate_end_seconds", "When this node's certificate or its CA ends, in seconds since 1970.");
static DENIED: Meaning = peak("acl_denied", "Logins and requests that were refused since the start, by the reasons of ACL LOG.");
static REDIS_COMMANDS: Meaning = counter("redis_commands_total", "Commands that came to the Redis port of this node.");
static REDIS_ERRORS: Meaning = counter("redis_errors_total", "Commands of Redis clients that were answered with an error.");
static REDIS_EVICTED: Meaning = counter("redis_evicted_total", "Keys of Redis clients that made room for others.");
static REDIS_REFUSED: Meaning =
    counter("redis_writes_refused_total", "Writes of Redis clients refused because their database has reached its maxmemory.");
static REPEATED: Meaning = counter("redis_jobs_repeated_total", "Commands or pipelines that were sent again, as after a failover.");
static SHARED: Meaning = counter("redis_commands_shared_total", "Commands that went to their leader in the job of another client.");
static WAVES: Meaning = counter("redis_waves_total", "Times that the writes of busy clients were held back, to share one flush.");
static PARTITIONS: Meaning = gauge("database_partitions", "Partitions of a spread database.");
static MOVED: Meaning = gauge("database_move_ratio", "How far the keys of a database have moved, from 0 to 1, while they do.");
static CROSSINGS: Meaning = counter("crossing_commands_total", "Commands over several partitions.");
static SUGGESTED: Meaning = gauge("together_suggested", "1 if `ringkv database show` suggests a rule for the database.");
static CONFLICTS: Meaning = counter("crossing_conflicts_total", "Tries of crossing commands that gave way to an older command.");
static FETCHES: Meaning = counter("crossing_fetches_total", "Round trips of crossing commands for values of other cores or nodes.");
static FETCHED: Meaning = counter("crossing_fetched_bytes_total", "Bytes of the values that those round trips have brought.");
static REPLAYED: Meaning = counter("redis_changes_replayed_total", "Changes of a feed that a mirror or a restore has replayed.");
static OUTBOX_ROWS: Meaning = gauge("crossing_outbox_rows", "Committed writes for other partitions that these have not acknowledged.");
static BUSY: Meaning = counter("busy_seconds_total", "Time that the core has worked, without spinning and sleeping.");
static HANDSHAKES: Meaning = counter("tls_greetings_total", "New connections that this core has greeted, at a node with TLS.");
static TURNS: Meaning = Meaning {
    name: "turn_duration_seconds",
    help: "How long the core worked before it looked for new requests again.",
    kind: Kind::Histogram,
};
static CLIENTS: Meaning = gauge("clients", "Clients that are connected to this node, on all ports but the admin port.");
static NAMESPACE_KINDS: Meaning = gauge("namespace_info", "1 for each namespace, with its kind, replicas and Redis database as labels.");
static NAMESPACE_BYTES: Meaning = gauge("namespace_bytes", "Bytes of the live keys and values that this node has of each namespace.");
static NAMESPACE_MAX_BYTES: Meaning = peak("namespace_max_bytes", "The limit on one copy of a namespace's live keys and values.");

/// The numbers of this core's databases and strict namespaces that hold anything, each with its keys if they have been counted.
pub fn database_keys(shard: &Shard) -> Vec<(u8, Option<u64>)> {
    let (databases, mut keys) = (&shard.redis.databases, BTreeMap::new());
    for part in databases.all().filter(|part| part.has(Space::Keys)) {
        let sum = keys.entry(part.number.get()).or_insert(Some(0));
        *sum = sum.zip(part.estimated_size()).map(|(sum, size)| sum + size.keys);
    }
    keys.into_iter().collect()
}

/// This core's keys of a strict namespace. In a cluster core 0 gives the node's share of what the leaders have counted.
fn strict_keys(shard: &Shard, volume: u8) -> Option<u64> {
    let Some(cluster) = &shard.cluster else {
        return shard.redis.databases.parts_of(volume).map(|part| Some(part.estimated_size()?.keys)).sum();
    };
    let watcher = cluster.watcher.as_ref().filter(|_| cluster.core() == 0)?;
    Some(strict_share(shard, watcher.keys_of(volume)?))
}

/// What an average node has of so many keys or bytes of a strict namespace.
fn strict_share(shard: &Shard, all: u64) -> u64 {
    let members = shard.cluster.as_ref().map_or(1, |cluster| cluster.topology().members().count().max(1));
    all.saturating_mul(members.min(shard.group_size()) as u64) / members as u64
}

/// Core 0 reports for the whole node, so a namespace has at most two series.
fn report_sizes(shard: &Shard, report: &mut Report) {
    let (table, sizes) = (shard.common.namespaces(), &shard.common.node.redis().sizes);
    for row in table.rows() {
        let bytes = match &shard.cluster {
            Some(cluster) if row.policy == Policy::Strict => shares_sizes(cluster).then(|| strict_share(shard, sizes.total_bytes(row.id))),
            _ => sizes.held_bytes(row.id),
        };
        bytes.iter().for_each(|bytes| report.count(&NAMESPACE_BYTES, &[("namespace", &row.name)], *bytes));
        table.max_bytes(row.id).iter().for_each(|bytes| report.count(&NAMESPACE_MAX_BYTES, &[("namespace", &row.name)], *bytes));
    }
}

/// What the leader of a cluster's first group tells all nodes. It is empty for other groups.
pub fn routing_of(shard: &Shard) -> RoutingTable {
    let databases = &shard.redis.databases;
    let maps = databases.changed_maps().into_iter().filter(|(_, map)| !map.is_plain());
    let maps: Vec<_> = maps.map(|(volume, map)| (databases.volumes().number_of(volume), map)).collect();
    let groups = shard.redis.crossing.routing_of_groups();
    let Some(first) = shard.redis.crossing.groups.as_ref().filter(|groups| groups.me == FIRST) else { return RoutingTable::default() };
    let settings = shard.redis.shared_settings(first.leading.term);
    let (has_feed, is_read_only) = (shard.redis.has_feed(), shard.redis.is_read_only());
    RoutingTable { maps, settings, idle_seconds: shard.redis.idle_seconds(), has_feed, is_read_only, ..groups }
}

fn report_spread(shard: &Shard, report: &mut Report) {
    let (databases, crossing) = (&shard.redis.databases, &shard.redis.crossing);
    let map_of = |number| databases.volumes().of(number).map(|volume| databases.map(volume)).filter(|map| !map.is_plain());
    let routing = shard.peers().map(|peers| peers.watcher.routing().unwrap_or_default());
    for number in (0..DATABASES).filter(|_| databases.here() == 0) {
        let own = map_of(number);
        let Some(map) = routing.as_ref().map_or(own.as_deref(), |routing| routing.map(number)) else { continue };
        let labels = [("database", &*number.to_string())];
        report.count(&PARTITIONS, &labels, map.partitions().len() as u64);
        if map.is_moving() {
            report.number(&MOVED, &labels, map.progress_percent() / 100.0);
        }
    }
    // A prefix is part of a key's name, so only DATABASE SHOW has it.
    for number in 0..DATABASES {
        let (tally, name) = (crossing.tally.borrow(), number.to_string());
        let labels = [("database", name.as_str())];
        let prefixes = || tally.prefixes.iter().filter(|counted| counted.database == number);
        if prefixes().next().is_some() {
            report.count(&CROSSINGS, &labels, prefixes().map(|counted| counted.commands).sum());
        }
        if map_of(number).is_some_and(|map| prefixes().any(|counted| counted.is_suggested(&map))) {
            report.count(&SUGGESTED, &labels, 1);
        }
    }
    report.count(&CONFLICTS, &[], crossing.tally.borrow().conflicts);
    report.count(&FETCHES, &[], crossing.tally.borrow().fetches);
    report.count(&FETCHED, &[], crossing.tally.borrow().fetched_bytes);
    report.count(&REPLAYED, &[], crossing.tally.borrow().replayed);
    report.count(&OUTBOX_ROWS, &[], crossing.outbox_rows() as u64);
}

/// A client and its commands count at the node that has its connection, so the figures of all nodes add up.
fn report_clients(shard: &Shard, report: &mut Report) {
    let figures = &shard.redis.figures;
    report.count(&REDIS_COMMANDS, &[], figures.total(Count::Commands));
    report.count(&REDIS_ERRORS, &[], figures.total(Count::Errors));
    report.count(&REDIS_EVICTED, &[], figures.total(Count::Evicted));
    if let Some(lanes) = &shard.redis.lanes {
        report.count(&REPEATED, &[], lanes.repeated());
        report.count(&SHARED, &[], lanes.shared_commands());
        report.count(&WAVES, &[], lanes.waves());
    }
    report.count(&REDIS_REFUSED, &[], figures.total(Count::Refused));
    let served = shard.common.connections.all().iter().filter(|(conn, _)| conn.is_client.get() && !conn.closed.get()).count();
    report.count(&CLIENTS, &[], served as u64);
}

fn report_core(shard: &Shard, report: &mut Report) {
    let turns = shard.common.io.turn_times();
    report.number(&BUSY, &[], turns.sum);
    report.buckets(&TURNS, &[], turns);
    report.count(&HANDSHAKES, &[], shard.common.tls_acceptor.count());
}

/// All figures of this core.
pub fn report(shard: &Shard) -> Report {
    let mut report = Report::new();
    shard.common.stats.report(&mut report);
    shard.common.pressure.report(&mut report);
    shard.common.admit.account.report(&mut report);
    shard.merging.figures.report(shard.common.io.now(), &mut report);
    refusals::report(&[&shard.common.stats.refusals, &shard.redis.figures.refusals], &mut report);
    report.count(&stats::CONNECTIONS, &[], shard.common.connections.count() as u64);
    report.count(&stats::WAITING, &[], shard.common.admit.waiting() as u64);
    report_clients(shard, &mut report);
    report_spread(shard, &mut report);
    if shard.common.core() == 0 && shard.redis.crossing.groups.is_none() {
        shard.redis.report_feed(&mut report);
    }
    report_core(shard, &mut report);
    for (number, keys) in database_keys(shard).into_iter().filter(|(number, _)| *number < DATABASES) {
        let labels = [("database", &*number.to_string())];
        report.count(&stats::REDIS_DATABASES, &labels, 1);
        keys.iter().for_each(|keys| report.count(&stats::REDIS_KEYS, &labels, *keys));
    }
    let table = shard.common.namespaces();
    for row in table.rows() {
        let keys = table.volume_of(row.id).map_or_else(|| shard.census.keys(row.id), |volume| strict_keys(shard, volume));
        keys.iter().for_each(|keys| report.count(&stats::KEYS, &[("namespace", &row.name)], *keys));
    }
    if shard.common.core() == 0 {
        report_sizes(shard, &mut report);
        NodeTls::current().iter().for_each(|tls| report.count(&CERTIFICATE_END, &[], tls.credentials.ends_s as u64));
        shard.common.users.known().log.counts.iter().for_each(|(reason, count)| report.count(&DENIED, &[("reason", reason)], *count));
        for row in shard.common.namespaces().rows() {
            report.number(&stats::NAMESPACES, &[("namespace", &row.name)], row.default_ttl_ms as f64 / 1000.0);
            let (kind, replicas) = (row.policy.to_string(), shard.shown(row).replicas.to_string());
            let database = row.database.map(|number| number.to_string()).unwrap_or_default();
            report.count(
                &NAMESPACE_KINDS,
                &[("namespace", &row.name), ("kind", &kind), ("replicas", &replicas), ("database", &database)],
                1,
            );
        }
    }
    if let Some(cluster) = &shard.cluster {
        let hints = cluster.handoff.figures();
        report.count(&stats::HINTS, &[], hints.hints as u64);
        report.count(&stats::HINT_BYTES, &[], hints.bytes as u64);
        report.count(&stats::HINTS_SENT, &[], hints.replayed);
        report.count(&stats::HINTS_DROPPED, &[], hints.not_kept + hints.expired);
        report.count(&stats::LINKS, &[], cluster.links.up() as u64);
        report.count(&stats::COORDINATED, &[], cluster.requests.running() as u64);
        report.count(&stats::EPOCH, &[], cluster.epoch());
        report.count(&stats::VERSION, &[], u64::from(cluster.topology().version()));
        let (coming, taken_over) = cluster.moves.progress();
        report.count(&stats::COMING, &[], coming as u64);
        report.count(&stats::TAKEN_OVER, &[], taken_over as u64);
    }
    let (waited, wait) = shard.common.pace.waited();
    report.count(&stats::WRITE_RATE, &[], shard.common.pace.rate());
    report.count(&stats::WRITES_SLOWED, &[], waited);
    report.count(&stats::WRITES_WAITING, &[], wait as u64);
    shard.common.engine.report(&mut report);
    if let Some(cluster) = &shard.cluster {
        if let Some(peers) = &cluster.peers {
            peers.report(&mut report);
        }
        cluster.repair.report(&mut report);
        cluster.sinks.report(&mut report);
        cluster.forget.report(&mut report, &shard.common.engine, shard.common.io.wall_ms());
    }
    report
}
