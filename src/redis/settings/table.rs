//! The table of settings: names, bounds and defaults are those of Redis 7.4. See `settings.rs` for how to add one.

use super::Allowed::{Bytes, Checked, Number, OneOf, Text, YesNo};
use super::Home::{Cell, Fact, Fixed, Nowhere, Told};
use super::{OutputLimit, OutputLimits, Refusal, Setting, bytes_of, setting};
use ringkv_acl::DEFAULT;
use ringkv_base::events;
use ringkv_base::eviction::{Limit, Policy};
use ringkv_base::limits::{CORE_CONNECTIONS_MAX, DATABASES};
use ringkv_runtime::node::NodeInfo;

const MAX: i64 = i64::MAX;
const INT: i64 = i32::MAX as i64;

/// Names of older versions, and those of today.
pub(crate) const ALIASES: &[(&str, &str)] = &[
    ("hash-max-ziplist-entries", "hash-max-listpack-entries"),
    ("hash-max-ziplist-value", "hash-max-listpack-value"),
    ("list-max-ziplist-size", "list-max-listpack-size"),
    ("lua-time-limit", "busy-reply-threshold"),
    ("min-slaves-max-lag", "min-replicas-max-lag"),
    ("min-slaves-to-write", "min-replicas-to-write"),
    ("repl-ping-slave-period", "repl-ping-replica-period"),
    ("slave-priority", "replica-priority"),
    ("slave-read-only", "replica-read-only"),
    ("slave-serve-stale-data", "replica-serve-stale-data"),
    ("slaveof", "replicaof"),
    ("zset-max-ziplist-entries", "zset-max-listpack-entries"),
    ("zset-max-ziplist-value", "zset-max-listpack-value"),
];

pub(crate) static SETTINGS: &[Setting] = &[
    setting("acl-pubsub-default", OneOf(&["allchannels", "resetchannels"]), "resetchannels", Nowhere),
    setting("aclfile", Text, "", Fact(|node| node.redis().users.file.iter().map(|(path, _)| path.display().to_string()).collect())),
    setting("acllog-max-len", Number(0, MAX), "128", Nowhere),
    setting("activedefrag", YesNo, "no", Nowhere),
    setting("active-defrag-cycle-max", Number(1, 99), "25", Nowhere),
    setting("active-defrag-cycle-min", Number(1, 99), "1", Nowhere),
    setting("active-defrag-ignore-bytes", Bytes(1, MAX), "104857600", Nowhere),
    setting("active-defrag-max-scan-fields", Number(1, MAX), "1000", Nowhere),
    setting("active-defrag-threshold-lower", Number(0, 1000), "10", Nowhere),
    setting("active-defrag-threshold-upper", Number(0, 1000), "100", Nowhere),
    setting("active-expire-effort", Number(1, 10), "1", Nowhere),
    setting("activerehashing", YesNo, "yes", Nowhere),
    setting("aof-load-truncated", YesNo, "yes", Fixed),
    setting("aof-rewrite-incremental-fsync", YesNo, "yes", Nowhere),
    setting("aof-timestamp-enabled", YesNo, "no", Nowhere),
    setting("aof-use-rdb-preamble", YesNo, "yes", Nowhere),
    setting("appendfsync", OneOf(&["everysec", "always", "no"]), "always", Cell(|values| &values.appendfsync)),
    setting("appendonly", YesNo, "yes", Fixed),
    setting("auto-aof-rewrite-min-size", Bytes(0, MAX), "67108864", Nowhere),
    setting("auto-aof-rewrite-percentage", Number(0, INT), "100", Nowhere),
    setting("bind", Text, "", Fact(|node| node.redis().listen.map_or(String::new(), |address| address.ip().to_string()))),
    setting("busy-reply-threshold", Number(0, MAX), "5000", Cell(|values| &values.busy_reply_ms)),
    setting(
        "client-output-buffer-limit",
        Checked(output_limits),
        OUTPUT_LIMITS,
        Told(|databases, text, _| {
            databases.shared.values.output_limits.set(limits_of(text).unwrap_or_default());
        }),
    ),
    setting("client-query-buffer-limit", Bytes(1 << 20, MAX), "1073741824", Cell(|values| &values.query_bytes_max)),
    setting("cluster-enabled", YesNo, "no", Fixed),
    setting("crash-log-enabled", YesNo, "yes", Nowhere),
    setting("daemonize", YesNo, "no", Fixed),
    setting("databases", Text, "", Fact(|_| DATABASES.to_string())),
    setting("dbfilename", Text, "dump.rdb", Fixed),
    setting("dir", Text, "", Fact(|node| node.data().display().to_string())),
    setting("dynamic-hz", YesNo, "yes", Nowhere),
    setting("hash-max-listpack-entries", Number(0, MAX), "512", Cell(|values| &values.hash_entries_max)),
    setting("hash-max-listpack-value", Bytes(0, MAX), "64", Cell(|values| &values.hash_value_max)),
    setting("hll-sparse-max-bytes", Bytes(0, MAX), "3000", Cell(|values| &values.hll_sparse_bytes_max)),
    setting("hz", Number(0, INT), "10", Nowhere),
    setting("io-threads", Text, "", Fact(|node| node.cores.to_string())),
    setting("latency-monitor-threshold", Number(0, MAX), "0", Cell(|values| &values.latency_threshold_ms)),
    setting("latency-tracking", YesNo, "yes", Cell(|values| &values.latency_tracking)),
    setting("latency-tracking-info-percentiles", Checked(percentiles), "50 99 99.9", Nowhere),
    setting("lazyfree-lazy-eviction", YesNo, "no", Nowhere),
    setting("lazyfree-lazy-expire", YesNo, "no", Nowhere),
    setting("lazyfree-lazy-server-del", YesNo, "no", Nowhere),
    setting("lazyfree-lazy-user-del", YesNo, "no", Nowhere),
    setting("lazyfree-lazy-user-flush", YesNo, "no", Nowhere),
    setting(
        "lfu-decay-time",
        Number(0, INT),
        "1",
        Told(|databases, _, minutes| {
            databases.shared.values.lfu_decay_minutes.set(minutes);
            databases.all().for_each(|database| database.room.uses.decay_minutes.set(minutes as u64));
        }),
    ),
    setting(
        "lfu-log-factor",
        Number(0, INT),
        "10",
        Told(|databases, _, factor| {
            databases.shared.values.lfu_log_factor.set(factor);
            databases.all().for_each(|database| database.room.uses.log_factor.set(factor as u64));
        }),
    ),
    setting("list-compress-depth", Number(0, INT), "0", Nowhere),
    setting("list-max-listpack-size", Number(-INT - 1, INT), "-2", Cell(|values| &values.list_size_max)),
    setting("logfile", Text, "", Fixed),
    setting("loglevel", OneOf(&["debug", "verbose", "notice", "warning", "nothing"]), "notice", Nowhere),
    setting("maxclients", Text, "", Fact(|_| CORE_CONNECTIONS_MAX.to_string())),
    setting(
        "maxmemory",
        Bytes(0, MAX),
        "0",
        Told(|databases, _, bytes| {
            databases.set_limit(Limit { bytes_max: bytes as u64, ..databases.shared.limit.get() });
        }),
    ),
    setting("maxmemory-clients", Text, "0", Fixed),
    setting("maxmemory-eviction-tenacity", Number(0, 100), "10", Nowhere),
    setting(
        "maxmemory-policy",
        OneOf(&Policy::NAMES),
        "noeviction",
        Told(|databases, name, _| {
            databases.set_limit(Limit { policy: Policy::of(name).unwrap_or_default(), ..databases.shared.limit.get() });
        }),
    ),
    setting("maxmemory-samples", Number(1, 64), "5", Cell(|values| &values.eviction_samples)),
    setting("min-replicas-max-lag", Number(0, INT), "10", Nowhere),
    setting("min-replicas-to-write", Text, "0", Fixed),
    setting("no-appendfsync-on-rewrite", YesNo, "no", Nowhere),
    setting(
        "notify-keyspace-events",
        Checked(event_letters),
        "",
        Told(|databases, text, _| {
            *databases.shared.events.borrow_mut() = events::letters_of(text).unwrap_or_default();
        }),
    ),
    setting("port", Text, "", Fact(|node| node.redis_port().to_string())),
    setting("proto-max-bulk-len", Text, "", Fact(|node| node.value_bytes_max().to_string())),
    setting("protected-mode", Text, "", Fact(|node| if node.redis().is_protected { "yes" } else { "no" }.to_owned())),
    setting("rdb-key-save-delay", Number(-INT - 1, INT), "0", Nowhere),
    setting("rdbchecksum", YesNo, "yes", Fixed),
    setting("rdbcompression", YesNo, "yes", Nowhere),
    setting("repl-backlog-size", Bytes(1, MAX), "1048576", Nowhere),
    setting("repl-backlog-ttl", Number(0, MAX), "3600", Nowhere),
    setting("repl-diskless-sync", YesNo, "yes", Nowhere),
    setting("repl-diskless-sync-delay", Number(0, INT), "5", Nowhere),
    setting("repl-ping-replica-period", Number(1, INT), "10", Nowhere),
    setting("repl-timeout", Number(1, INT), "60", Nowhere),
    setting("replica-priority", Checked(replica_priority), "100", Nowhere),
    setting("replica-read-only", YesNo, "yes", Nowhere),
    setting("replica-serve-stale-data", YesNo, "yes", Cell(|values| &values.serves_stale)),
    setting("replicaof", Text, "", Fixed),
    // Whoever may ask knows the password, and whoever looks over the shoulder need not.
    setting("requirepass", Text, "", Fact(shown_password)),
    setting("sanitize-dump-payload", OneOf(&["no", "yes", "clients"]), "yes", Nowhere),
    setting("save", Checked(save_points), "", Nowhere),
    setting("set-max-intset-entries", Number(0, MAX), "512", Cell(|values| &values.intset_entries_max)),
    setting("set-max-listpack-entries", Number(0, MAX), "128", Cell(|values| &values.set_entries_max)),
    setting("set-max-listpack-value", Number(0, MAX), "64", Cell(|values| &values.set_value_max)),
    setting("shutdown-timeout", Number(0, INT), "10", Nowhere),
    setting("slowlog-log-slower-than", Number(-1, MAX), "10000", Cell(|values| &values.slowlog_slower_us)),
    setting("slowlog-max-len", Number(0, MAX), "128", Cell(|values| &values.slowlog_len_max)),
    setting("stop-writes-on-bgsave-error", YesNo, "yes", Nowhere),
    setting("stream-idmp-duration", Text, "100", Fixed),
    setting("stream-idmp-maxsize", Text, "100", Fixed),
    setting("stream-node-max-bytes", Bytes(0, MAX), "4096", Nowhere),
    setting("stream-node-max-entries", Number(0, MAX), "100", Cell(|values| &values.stream_entries_max)),
    setting("supervised", Text, "no", Fixed),
    setting("tcp-backlog", Text, "511", Fixed),
    setting("tcp-keepalive", Number(0, INT), "300", Nowhere),
    setting("timeout", Number(0, INT), "0", Cell(|values| &values.idle_seconds)),
    setting("tls-port", Text, "0", Fact(|node| ringkv_io::net::tls::NodeTls::current().map_or(0, |_| node.redis_port()).to_string())),
    setting("tracking-table-max-keys", Number(0, MAX), "1000000", Cell(|values| &values.tracking_keys_max)),
    setting("unixsocket", Text, "", Fixed),
    setting("zset-max-listpack-entries", Number(0, MAX), "128", Cell(|values| &values.zset_entries_max)),
    setting("zset-max-listpack-value", Bytes(0, MAX), "64", Cell(|values| &values.zset_value_max)),
];

const OUTPUT_LIMITS: &str = "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60";

fn event_letters(_: &str, text: &str) -> Result<String, Refusal> {
    let letters = events::letters_of(text).ok_or("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")?;
    Ok(events::shown(&letters))
}

/// In Redis, 0 promises that a replica never becomes the master.
fn replica_priority(_: &str, text: &str) -> Result<String, Refusal> {
    match text.parse::<i64>().or(Err("argument couldn't be parsed into an integer"))? {
        0 => Err("every replica may be elected as the leader".into()),
        number @ 1..=INT => Ok(number.to_string()),
        _ => Err(format!("argument must be between 0 and {INT} inclusive").into()),
    }
}

/// Pairs of seconds and changes. Every write is on disk anyway, so nobody reads them.
fn save_points(_: &str, text: &str) -> Result<String, Refusal> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let is_right = |(at, word): (usize, &&str)| word.parse::<i64>().is_ok_and(|number| number >= i64::from(at % 2 == 0));
    if !words.len().is_multiple_of(2) || !words.iter().enumerate().all(is_right) {
        return Err("Invalid save parameters".into());
    }
    Ok(words.join(" "))
}

fn percentiles(_: &str, text: &str) -> Result<String, Refusal> {
    let mut shares = Vec::new();
    for word in text.split_whitespace() {
        let share: f64 = word.parse().map_err(|_| "Invalid latency-tracking-info-percentiles parameters")?;
        if !(0.0..=100.0).contains(&share) {
            return Err("latency-tracking-info-percentiles should contain values between 0.0 and 100.0".into());
        }
        // INFO has them in its names: 50.0 is p50 there.
        shares.push(share.to_string());
    }
    Ok(shares.join(" "))
}

/// Classes that are not named stay as they are.
fn output_limits(before: &str, text: &str) -> Result<String, Refusal> {
    if !text.split_whitespace().count().is_multiple_of(4) {
        return Err("Wrong number of arguments in buffer limit configuration.".into());
    }
    let OutputLimits { normal, replica, pubsub } = limits_of(&format!("{before} {text}"))?;
    let shown = |name: &str, limit: OutputLimit| format!("{name} {} {} {}", limit.hard_bytes, limit.soft_bytes, limit.soft_seconds);
    Ok([shown("normal", normal), shown("slave", replica), shown("pubsub", pubsub)].join(" "))
}

fn limits_of(text: &str) -> Result<OutputLimits, Refusal> {
    let (mut limits, words) = (OutputLimits::default(), text.split_whitespace().collect::<Vec<_>>());
    for group in words.as_chunks::<4>().0 {
        let limit = match group[0].to_ascii_lowercase().as_str() {
            "normal" => &mut limits.normal,
            "slave" | "replica" => &mut limits.replica,
            "pubsub" => &mut limits.pubsub,
            _ => return Err("Invalid client class specified in buffer limit configuration.".into()),
        };
        let (hard, soft, seconds) = (bytes_of(group[1]), bytes_of(group[2]), group[3].parse().ok());
        let (Some(hard), Some(soft), Some(soft_seconds)) = (hard, soft, seconds) else {
            return Err("Error in hard, soft or soft_seconds setting in buffer limit configuration.".into());
        };
        *limit = OutputLimit { hard_bytes: hard as u64, soft_bytes: soft as u64, soft_seconds };
    }
    Ok(limits)
}

/// Only hashes of passwords are kept, so stars stand for one.
fn shown_password(node: &NodeInfo) -> String {
    let redis = node.redis();
    let has_one = redis.password.is_some() || redis.users.known().table.get(DEFAULT).is_some_and(|user| !user.hashes.is_empty());
    if has_one { "********" } else { "" }.to_owned()
}
