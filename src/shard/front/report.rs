//! The figures that a core publishes, for metrics and the operator's page.

use super::shard::Shard;
use crate::common::{refusals, stats};
use crate::keyspace::figures::Count;
use ringkv_base::metrics::peak;
use ringkv_base::metrics::{Meaning, Report, counter};
use ringkv_command::db::Space;
use ringkv_io::tls::NodeTls;

static CERTIFICATE_END: Meaning =
    peak("tls_certificate_end_seconds", "When this node's certificate or its CA ends, in seconds since 1970.");
static DENIED: Meaning = peak("acl_denied", "Logins and requests that were refused since the start, by the reasons of ACL LOG.");
static REDIS_COMMANDS: Meaning = counter("redis_commands_total", "Commands that came to the Redis port.");
static REDIS_ERRORS: Meaning = counter("redis_errors_total", "Commands of Redis clients that were answered with an error.");
static REDIS_EVICTED: Meaning = counter("redis_evicted_total", "Keys of Redis clients that made room for others.");
static REDIS_REFUSED: Meaning =
    counter("redis_writes_refused_total", "Writes of Redis clients refused because their database has reached its maxmemory.");
/// What is counted of Redis clients, for INFO too.
static REDIS_COUNTS: [(&Meaning, Count); 4] = [
    (&REDIS_COMMANDS, Count::Commands),
    (&REDIS_ERRORS, Count::Errors),
    (&REDIS_EVICTED, Count::Evicted),
    (&REDIS_REFUSED, Count::Refused),
];

/// All figures of this core.
pub fn report(shard: &Shard) -> Report {
    let mut report = Report::new();
    shard.common.stats.report(&mut report);
    shard.merging.figures.report(shard.common.io.now(), &mut report);
    shard.partitions.report(&mut report);
    refusals::report(&[&shard.common.stats.refusals, &shard.redis.figures.refusals], &mut report);
    report.count(&stats::CONNECTIONS, &[], shard.common.connections.count() as u64);
    report.count(&stats::WAITING, &[], shard.common.admit.waiting() as u64);
    for (meaning, what) in &REDIS_COUNTS {
        report.count(meaning, &[], shard.redis.figures.total(*what));
    }
    for database in shard.redis.databases.all().filter(|database| database.has(Space::Keys)) {
        let number = database.number.get().to_string();
        report.count(&stats::REDIS_DATABASES, &[("database", &number)], 1);
        let counts = &shard.redis.shared.counts;
        if counts.has_estimate(database.volume) {
            report.count(&stats::REDIS_KEYS, &[("database", &number)], counts.size(database.volume, shard.common.io.wall_ms()).keys);
        }
    }
    for row in shard.common.namespaces().rows() {
        let keys = shard.census.keys(row.id);
        keys.iter().for_each(|keys| report.count(&stats::KEYS, &[("namespace", &row.name)], *keys));
    }
    if shard.common.core() == 0 {
        NodeTls::current().iter().for_each(|tls| report.count(&CERTIFICATE_END, &[], tls.credentials.ends_s as u64));
        shard.common.users.known().log.counts.iter().for_each(|(reason, count)| report.count(&DENIED, &[("reason", reason)], *count));
        for row in shard.common.namespaces().rows() {
            report.number(&stats::NAMESPACES, &[("namespace", &row.name)], row.default_ttl_ms as f64 / 1000.0);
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
        cluster.repair.report(&mut report);
        cluster.forget.report(&mut report, &shard.common.engine, shard.common.io.wall_ms());
    }
    report
}
