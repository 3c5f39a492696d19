//! INFO: the figures of all cores together, under the names that dashboards and exporters look for. What a node does not have, such as
//! replicas or forks, is 0 there, as it is on a Redis server without them.
//!
//! In a cluster, figures about clients and commands are those of the node that was asked.

use super::alone::{MODULE_VERSION, MODULES};
use super::memory::MemoryUse;
use crate::Redis;
use crate::client::Topic;
use crate::cores::words::Question;
use crate::pubsub::subscriptions::Scope;
use crate::stats::count::{core_facts, good_facts};
use crate::stats::facts::Facts;
use crate::stats::times::Figure;
use ringkv_base::limits::{CORE_CONNECTIONS_MAX, DATABASES};
use ringkv_command::REDIS_VERSION;
use ringkv_io::host::usage::{machine_bytes, usage};
use ringkv_keyspace::capacity::counts::Size;
use ringkv_keyspace::figures::Count;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::command::Durability;
use ringkv_wire::resp::Args;
use std::fmt::Write as _;
use std::rc::Rc;

type Section = fn(&Redis, &Facts, &mut String);

const SECTIONS: [(&str, Section); 16] = [
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", replication),
    ("CPU", cpu),
    ("Modules", |_, _, text| {
        for name in MODULES {
            _ = write!(text, "module:name={name},ver={MODULE_VERSION},api=1,filters=0,usedby=[],using=[],options=[]\r\n");
        }
    }),
    ("Commandstats", command_stats),
    ("Errorstats", |_, facts, text| {
        facts.counted.errors.iter().for_each(|(code, count)| _ = write!(text, "errorstat_{code}:count={count}\r\n"));
    }),
    ("Latencystats", latency_stats),
    ("Cluster", |_, _, text| text.push_str("cluster_enabled:0\r\n")),
    ("Spread", crate::spread::info),
    ("Feed", |redis, _, text| text.extend(redis.feed_overview().map(|overview| overview.text("\r\n")))),
    ("Memcached", |_, facts, text| facts.counted.memcached().for_each(|(name, count)| _ = write!(text, "memcached_{name}:{count}\r\n"))),
    ("Keyspace", |redis, facts, text| {
        let volumes = redis.databases.volumes();
        let mut sizes = [Size::default(); DATABASES as usize];
        facts.sizes.iter().for_each(|size| sizes[usize::from(volumes.number_of(size.database as u8 % DATABASES))].add(size));
        for (number, Size { keys, expires, ttl_ms, .. }) in sizes.into_iter().enumerate().filter(|(_, size)| size.keys > 0) {
            _ = write!(text, "db{number}:keys={keys},expires={expires},avg_ttl={ttl_ms},subexpiry=0\r\n");
        }
    }),
];

/// They are long, so they are shown only where somebody asks for them, or for all.
const ON_REQUEST: [&str; 3] = ["Commandstats", "Latencystats", "Memcached"];

/// Whether these arguments of INFO ask for a section.
fn is_wanted(sections: Args<'_>, name: &str) -> bool {
    let is_said = |word: &str| (0..sections.len()).any(|at| sections.is(at, word));
    let is_one = is_said(name) || name == "Modules" && is_said("module_list");
    let is_usual = !ON_REQUEST.contains(&name) && (sections.is_empty() || is_said("default"));
    is_one || is_usual || is_said("all") || is_said("everything")
}

/// The same text for a client of Redis Cluster.
pub(crate) fn in_cluster_mode(text: &str) -> String {
    text.replace("\ncluster_enabled:0", "\ncluster_enabled:1").replace("\nredis_mode:standalone", "\nredis_mode:cluster")
}

/// What this core can say, with the facts of the others.
pub(crate) fn info_text(redis: &Redis, sections: Args<'_>, others: &[Facts]) -> String {
    let mut facts = core_facts(redis);
    others.iter().for_each(|other| facts.add(other));
    let mut text = String::new();
    for (name, write) in SECTIONS.into_iter().filter(|(name, _)| is_wanted(sections, name)) {
        _ = write!(text, "{}# {name}\r\n", if text.is_empty() { "" } else { "\r\n" });
        write(redis, &facts, &mut text);
    }
    text
}

/// The same once all have answered.
pub(crate) async fn ask_info(redis: &Rc<Redis>, sections: Args<'_>) -> String {
    if is_wanted(sections, "Feed") {
        redis.fetch_feed_overview().await;
    }
    let needs_sizes = is_wanted(sections, "Keyspace") || is_wanted(sections, "Memory") && redis.shared.limit.get().bytes_max > 0;
    let told = redis.ask_others(Question::Facts { needs_sizes }).await;
    if needs_sizes {
        good_facts(redis).await;
    }
    info_text(redis, sections, &told.facts)
}

/// Those of the wanted sections that are about the databases. In a cluster, the first group has them.
pub(crate) fn sections_of_data(sections: Args<'_>) -> impl Iterator<Item = &'static [u8]> {
    ["Memory", "Persistence", "Replication", "Spread", "Feed", "Keyspace"]
        .into_iter()
        .filter(move |name| is_wanted(sections, name))
        .map(str::as_bytes)
}

/// The text of a node in a cluster. `of_data` is the first group's, as far as that has answered.
pub(crate) async fn ask_info_of_node(redis: &Rc<Redis>, sections: Args<'_>, of_data: &str) -> String {
    let question = Question::Facts { needs_sizes: false };
    let mut facts = redis.ask_others(question.clone()).await.facts;
    if is_wanted(sections, "Clients") || is_wanted(sections, "Stats") {
        for other in redis.ask_nodes(None, question).await.facts {
            let mut sums = Facts { all_clients: other.all_clients, ..Facts::default() };
            (sums.counted.all_commands, sums.counted.all_evicted) = (other.counted.all_commands, other.counted.all_evicted);
            facts.push(sums);
        }
    }
    let own = info_text(redis, sections, &facts);
    let better = |section: &str| of_data.split("\r\n\r\n").find(|other| other.lines().next() == section.lines().next());
    own.split_terminator("\r\n\r\n")
        .map(|section| format!("{}\r\n", better(section).unwrap_or(section).trim_end()))
        .collect::<Vec<_>>()
        .join("\r\n")
}

/// Lines of names and values.
macro_rules! lines {
    ($text:expr, $($name:literal: $value:expr),+ $(,)?) => {
        $(_ = write!($text, concat!($name, ":{}\r\n"), $value);)+
    };
}

/// Bytes as people read them.
fn human(bytes: u64) -> String {
    match bytes {
        0..1024 => format!("{bytes}B"),
        1024..0x10_0000 => format!("{:.2}K", bytes as f64 / 1024.0),
        0x10_0000..0x4000_0000 => format!("{:.2}M", bytes as f64 / 1_048_576.0),
        _ => format!("{:.2}G", bytes as f64 / 1_073_741_824.0),
    }
}

fn share(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}

fn server(redis: &Redis, _: &Facts, text: &mut String) {
    let now_ms = redis.common.io.wall_ms();
    let (up_s, port) = (now_ms.saturating_sub(redis.started_ms) / 1000, redis.common.node.redis_port());
    let host = redis.common.node.redis().listen.map_or(String::new(), |address| address.ip().to_string());
    lines!(text,
        "redis_version": REDIS_VERSION,
        "redis_git_sha1": "00000000",
        "redis_git_dirty": 0,
        "redis_build_id": "0",
        "ringkv_version": env!("CARGO_PKG_VERSION"),
        "redis_mode": "standalone",
        "os": "Linux",
        "arch_bits": 64,
        "monotonic_clock": "POSIX clock_gettime",
        "multiplexing_api": "io_uring or epoll",
        "process_id": std::process::id(),
        "process_supervised": "no",
        "run_id": format_args!("{:040x}", redis.common.node.node_id),
        "tcp_port": port,
        "server_time_usec": redis.time_us(),
        "uptime_in_seconds": up_s,
        "uptime_in_days": up_s / 86_400,
        "hz": 10,
        "configured_hz": 10,
        "lru_clock": now_ms / 1000 % (1 << 24),
        "executable": "ringkv",
        "config_file": "",
        "io_threads_active": u8::from(redis.common.node.cores > 1),
        "listener0": format_args!("name=tcp,bind={host},port={port}"),
    );
}

fn clients(_: &Redis, facts: &Facts, text: &mut String) {
    lines!(text,
        "connected_clients": facts.clients,
        "cluster_connections": 0,
        "maxclients": CORE_CONNECTIONS_MAX,
        "blocked_clients": facts.blocked,
        "total_blocking_keys": facts.blocking_keys,
        "total_blocking_keys_on_nokey": facts.group_keys,
        "total_watched_keys": facts.watched_keys,
        "watching_clients": facts.watching,
        "pubsub_clients": facts.subscribed,
        "tracking_clients": facts.tracking,
        "ringkv_clients_of_all_nodes": facts.all_clients,
    );
}

fn memory(redis: &Redis, facts: &Facts, text: &mut String) {
    let (limit, machine) = (redis.shared.limit.get(), machine_bytes());
    let memory = MemoryUse::of(redis, facts);
    let MemoryUse { used, peak, dataset, resident, .. } = memory;
    lines!(text,
        "used_memory": used,
        "used_memory_human": human(used),
        "used_memory_rss": resident,
        "used_memory_rss_human": human(resident),
        "used_memory_peak": peak,
        "used_memory_peak_human": human(peak),
        "used_memory_peak_perc": format_args!("{:.2}%", 100.0 * share(used, peak)),
        "used_memory_overhead": used - dataset,
        "used_memory_startup": 0,
        "used_memory_dataset": dataset,
        "used_memory_dataset_perc": format_args!("{:.2}%", 100.0 * share(dataset, used)),
        "total_system_memory": machine,
        "total_system_memory_human": human(machine),
        "maxmemory": limit.bytes_max,
        "maxmemory_human": human(limit.bytes_max),
        "maxmemory_policy": limit.policy.name(),
        "mem_not_counted_for_evict": 0,
        "mem_fragmentation_ratio": format_args!("{:.2}", memory.fragmentation()),
        "mem_fragmentation_bytes": memory.excess_bytes(),
        "mem_clients_slaves": 0,
        "mem_clients_normal": facts.memory.clients,
        "mem_replication_backlog": 0,
        "mem_cluster_links": 0,
        "mem_allocator": "libc",
        "active_defrag_running": 0,
        "lazyfree_pending_objects": 0,
        "lazyfreed_objects": facts.counted.count(Count::Freed),
        "ringkv_memory_in_use": facts.memory.total(),
        "ringkv_memory_limit": memory.limit,
    );
}

fn persistence(redis: &Redis, facts: &Facts, text: &mut String) {
    let when = if redis.shared.values.durability() == Durability::Sync { "sync" } else { "interval" };
    lines!(text,
        "loading": 0,
        "async_loading": 0,
        "rdb_changes_since_last_save": facts.counted.count(Count::Changes),
        "rdb_bgsave_in_progress": 0,
        "rdb_last_save_time": facts.counted.saved_ms.max(redis.started_ms) / 1000,
        "rdb_last_bgsave_status": "ok",
        "rdb_last_bgsave_time_sec": -1,
        "rdb_current_bgsave_time_sec": -1,
        "aof_enabled": 1,
        "aof_rewrite_in_progress": 0,
        "aof_rewrite_scheduled": 0,
        "aof_last_rewrite_time_sec": -1,
        "aof_current_rewrite_time_sec": -1,
        "aof_last_bgrewrite_status": "ok",
        "aof_last_write_status": if redis.common.engine.stopped().is_some() { "err" } else { "ok" },
        "aof_current_size": facts.log_bytes,
        "aof_pending_bio_fsync": u8::from(facts.unsynced > 0),
        "ringkv_durability": when,
        "ringkv_databases_swapped": redis.databases.volumes().swaps(),
    );
}

fn stats(redis: &Redis, facts: &Facts, text: &mut String) {
    let (channels, count) = (&redis.channels, |what| facts.counted.count(what));
    lines!(text,
        "total_connections_received": count(Count::Connections),
        "total_commands_processed": count(Count::Commands),
        "instantaneous_ops_per_sec": facts.counted.rate(Count::Commands).round(),
        "total_net_input_bytes": count(Count::BytesIn),
        "total_net_output_bytes": count(Count::BytesOut),
        "total_net_repl_input_bytes": 0,
        "total_net_repl_output_bytes": 0,
        "instantaneous_input_kbps": format_args!("{:.2}", facts.counted.rate(Count::BytesIn) / 1024.0),
        "instantaneous_output_kbps": format_args!("{:.2}", facts.counted.rate(Count::BytesOut) / 1024.0),
        "rejected_connections": count(Count::Rejected),
        "sync_full": 0,
        "sync_partial_ok": 0,
        "sync_partial_err": 0,
        "expired_keys": count(Count::Expired),
        "expired_stale_perc": "0.00",
        "expired_time_cap_reached_count": 0,
        "evicted_keys": count(Count::Evicted),
        "evicted_clients": 0,
        "keyspace_hits": count(Count::Hits),
        "keyspace_misses": count(Count::Misses),
        "pubsub_channels": channels.table.borrow().total(Topic::Channel, Scope::Node),
        "pubsub_patterns": channels.table.borrow().total(Topic::Pattern, Scope::Node),
        "pubsubshard_channels": channels.table.borrow().total(Topic::Shard, Scope::Node),
        "latest_fork_usec": 0,
        "total_forks": 0,
        "migrate_cached_sockets": 0,
        "tracking_total_keys": facts.tracked_keys,
        "tracking_total_items": facts.tracked_items,
        "tracking_total_prefixes": channels.table.borrow().total(Topic::Prefix, Scope::Node),
        "acl_access_denied_auth": redis.common.users.known().log.counts.get("auth").copied().unwrap_or(0),
        "acl_access_denied_cmd": redis.common.users.known().log.counts.get("command").copied().unwrap_or(0),
        "acl_access_denied_key": redis.common.users.known().log.counts.get("key").copied().unwrap_or(0),
        "acl_access_denied_channel": redis.common.users.known().log.counts.get("channel").copied().unwrap_or(0),
        "total_error_replies": count(Count::Errors),
        "ringkv_refused_writes": count(Count::Refused),
        "ringkv_commands_of_all_nodes": facts.counted.all_commands,
        "ringkv_evicted_keys_of_all_nodes": facts.counted.all_evicted,
    );
}

fn replication(redis: &Redis, _: &Facts, text: &mut String) {
    lines!(text,
        "role": if redis.is_read_only() { "slave" } else { "master" },
        "connected_slaves": Receipt::FULFILLED.copies(&redis.common.engine).0,
        "master_failover_state": "no-failover",
        "master_replid": format_args!("{:040x}", redis.common.node.node_id),
        "master_replid2": "0000000000000000000000000000000000000000",
        "master_repl_offset": 0,
        "second_repl_offset": -1,
        "repl_backlog_active": 0,
        "repl_backlog_size": 0,
        "repl_backlog_first_byte_offset": 0,
        "repl_backlog_histlen": 0,
    );
}

fn cpu(_: &Redis, _: &Facts, text: &mut String) {
    let (usage, seconds) = (usage(), |us: u64| format!("{}.{:06}", us / 1_000_000, us % 1_000_000));
    lines!(text,
        "used_cpu_sys": seconds(usage.system_us),
        "used_cpu_user": seconds(usage.user_us),
        "used_cpu_sys_children": "0.000000",
        "used_cpu_user_children": "0.000000",
        "used_cpu_sys_main_thread": seconds(usage.thread_system_us),
        "used_cpu_user_main_thread": seconds(usage.thread_user_us),
    );
}

/// Every command that ran, by name.
fn commands(facts: &Facts) -> Vec<&(&'static str, Figure)> {
    let mut all: Vec<_> = facts.times.iter().filter(|(_, figure)| figure.calls > 0).collect();
    all.sort_by_key(|(name, _)| *name);
    all
}

/// What was refused counts as failed.
fn command_stats(_: &Redis, facts: &Facts, text: &mut String) {
    for (name, Figure { calls, ns, failed, .. }) in commands(facts) {
        let (us, each) = (ns / 1000, share(*ns, *calls) / 1000.0);
        _ = write!(text, "cmdstat_{name}:calls={calls},usec={us},usec_per_call={each:.2},rejected_calls=0,failed_calls={failed}\r\n");
    }
}

fn latency_stats(redis: &Redis, facts: &Facts, text: &mut String) {
    let settings = &redis.settings;
    if settings.values.latency_tracking.get() == 0 {
        return;
    }
    let shares = settings.text_of("latency-tracking-info-percentiles");
    for (name, figure) in commands(facts) {
        let percentile = |share: &str| format!("p{share}={:.3}", figure.percentile(share.parse().unwrap_or(0.0) / 100.0));
        let all: Vec<String> = shares.split(' ').filter(|share| !share.is_empty()).map(percentile).collect();
        _ = write!(text, "latency_percentiles_usec_{name}:{}\r\n", all.join(","));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_wire::resp::OwnedArgs;

    #[test]
    fn sections_are_chosen_as_in_redis_and_sizes_are_readable() {
        let wanted = |words: &str| {
            let mut args = OwnedArgs::default();
            words.split_whitespace().for_each(|word| args.push(word.as_bytes()));
            SECTIONS.iter().filter(|(name, _)| is_wanted(args.args(), name)).map(|(name, ..)| *name).collect::<Vec<_>>()
        };
        assert_eq!(wanted("server KEYSPACE nope"), ["Server", "Keyspace"]);
        assert_eq!(wanted("everything").len(), SECTIONS.len());
        assert_eq!((wanted(""), wanted("").len()), (wanted("default"), SECTIONS.len() - ON_REQUEST.len()));
        assert_eq!(wanted("commandstats"), ["Commandstats"]);
        assert_eq!((wanted("nope").len(), wanted("module_list")), (0, vec!["Modules"]));
        assert_eq!([0, 1023, 1536, 1 << 20, 3 << 30].map(human), ["0B", "1023B", "1.50K", "1.00M", "3.00G"]);
    }
}
