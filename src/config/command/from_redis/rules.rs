//! The directives of Redis and Valkey that become no setting, each with the reason.
//! A name that ends in `*` stands for all that begin so. The first match counts.

pub(super) const ANY_MAY_LEAD: &str = "every replica may be elected as the leader";
const FIXED_CIPHERS: &str = "the ciphers are fixed: ECDHE with AES-GCM or ChaCha20";

/// Directives that ringkv has no equal for, with the values that make them harmless.
pub(super) const NO_EQUAL: &[(&str, &[&str], &str)] = &[
    ("replicaof", &["no one"], "nodes form a cluster with `founders`; `ringkv import --follow` copies a Redis server"),
    ("cluster-enabled", &["no"], "`redis-cluster-port` shows a spread database to clients of Redis Cluster"),
    ("loadmodule", &[], "modules of Redis cannot run here"),
    ("rename-command", &[], "forbid the command with an ACL rule instead"),
    ("user", &[], "move the `user` lines into a file, and name that with `aclfile`"),
    ("acl-pubsub-default", &["resetchannels"], "give each user its channels, as with `allchannels`"),
    ("tls-auth-clients", &["no", "optional"], "a node does not check the certificates of clients; use passwords"),
    ("tls-auth-clients-user", &["off"], "a certificate does not log a user in"),
    ("tls-key-file-pass", &[], "store the key without a passphrase"),
    ("tls-ca-cert-dir", &[], "put the certificates into one file, and name that with `tls-ca`"),
    ("tls-protocols", &["", "tlsv1.2", "tlsv1.2 tlsv1.3", "tlsv1.3 tlsv1.2"], "a node always takes both TLS 1.2 and 1.3, and no other"),
    ("tls-ciphers", &[""], FIXED_CIPHERS),
    ("tls-ciphersuites", &[""], FIXED_CIPHERS),
    (
        "min-replicas-to-write",
        &["0"],
        "a single node has no replicas, and a cluster answers when most replicas have a write; `WAIT` asks for more",
    ),
    ("cluster-replica-no-failover", &["no"], ANY_MAY_LEAD),
    ("cluster-require-full-coverage", &["no"], "partitions that have a leader keep answering while others are down"),
    ("aof-load-truncated", &["yes"], "a node drops the unfinished end of its log and starts; it refuses other damage"),
    ("maxmemory-clients", &["0"], "clients share a fixed part of `memory`"),
    ("proto-max-bulk-len", &["512mb", "536870912"], "a value has at most 16 MiB"),
    ("sentinel notification-script", &[], "alert on the metrics, or subscribe to +switch-master"),
    ("sentinel client-reconfig-script", &[], "subscribe to +switch-master"),
];

/// Directives that only `CONFIG SET` changes, with their defaults.
pub(super) const AT_RUN_TIME: &[(&str, &[&str])] = &[
    ("busy-reply-threshold", &["5000"]),
    ("client-output-buffer-limit", &["normal 0 0 0", "pubsub 33554432 8388608 60"]),
    ("client-query-buffer-limit", &["1073741824"]),
    ("latency-monitor-threshold", &["0"]),
    ("latency-tracking", &["yes"]),
    ("lfu-decay-time", &["1"]),
    ("lfu-log-factor", &["10"]),
    ("lua-time-limit", &["5000"]),
    ("maxmemory-samples", &["5"]),
    ("replica-serve-stale-data", &["yes"]),
    ("slowlog-log-slower-than", &["10000"]),
    ("slowlog-max-len", &["128"]),
    ("tracking-table-max-keys", &["1000000"]),
];

/// Directives that are not needed, separated by spaces, and why.
const NOT_NEEDED: &[(&str, &str)] = &[
    (
        "save appendonly appendfilename appenddirname dbfilename rdb* aof-* auto-aof-* no-appendfsync-on-rewrite \
         stop-writes-on-bgsave-error sanitize-dump-payload key-load-delay",
        "every write goes to disk; `ringkv export` writes an RDB file",
    ),
    (
        "repl-* replica-* min-replicas-* masterauth masteruser primaryauth primaryuser propagation-error-behavior dual-channel-* \
         tls-replication tls-cluster tls-client-*",
        "the nodes of a cluster replicate with Raft, and a majority has each write",
    ),
    ("cluster-* availability-zone", "it is about Redis Cluster"),
    (
        "daemonize supervised pidfile set-proc-title proc-title-template oom-score-adj* shutdown-* always-show-logo ignore-warnings",
        "a node runs in the foreground, as under systemd",
    ),
    ("log* syslog-* crash-* hide-user-data-from-log", "a node logs to standard error"),
    (
        "lazyfree-* activedefrag active-* activerehashing jemalloc-* disable-thp hz dynamic-hz maxmemory-eviction-tenacity prefetch-*",
        "a node does its background work by itself",
    ),
    ("hash-max-* list-* set-max-* zset-max-* hll-sparse-* stream-* array-*", "collections are stored in another way"),
    ("io-threads* server-cpulist server_cpulist bio* aof_rewrite_cpulist bgsave*", "a node uses all cores, unless `cores` names some"),
    ("tcp-* maxclients max-new-* bind-source-addr socket-mark-id", "a node sets up its connections by itself"),
    ("tls-*", "a node speaks TLS 1.2 and 1.3 with safe ciphers"),
    ("enable-* locale-collate extended-redis-compatibility", "it has no effect here"),
    (
        "acllog-max-len latency-tracking-info-percentiles slowlog-entry-* commandlog-* key-memory-histograms",
        "a node has fixed values for it",
    ),
];

/// The name that the tables here use for a directive with several names. Valkey puts in its own names when it rewrites a file.
pub(super) fn usual_name(name: &str) -> String {
    match name {
        "commandlog-execution-slower-than" => "slowlog-log-slower-than".to_owned(),
        "commandlog-slow-execution-max-len" => "slowlog-max-len".to_owned(),
        _ => name.replace("slave", "replica").replace("ziplist", "listpack"),
    }
}

/// Why a directive is not needed.
pub(super) fn why_not_needed(name: &str) -> Option<&'static str> {
    let fits = |pattern: &str| pattern.strip_suffix('*').map_or(pattern == name, |start| name.starts_with(start));
    NOT_NEEDED.iter().find(|(names, _)| names.split_whitespace().any(fits)).map(|(_, why)| *why)
}
