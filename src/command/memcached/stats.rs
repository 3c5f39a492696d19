//! The figures of `stats`. They are taken from INFO, whose section `Memcached` has what the translators have counted.

use super::VERSION;

/// The names of the counters. `Counted` gives places in this list, and messages between nodes have them in this order.
pub const COUNTERS: [&str; 15] = [
    "cmd_set",
    "total_items",
    "cmd_flush",
    "cas_hits",
    "cas_misses",
    "cas_badval",
    "cmd_touch",
    "touch_hits",
    "touch_misses",
    "delete_hits",
    "delete_misses",
    "incr_hits",
    "incr_misses",
    "decr_hits",
    "decr_misses",
];

/// Other figures, and the field of INFO that each is taken from.
const FIELDS: [(&str, &str); 15] = [
    ("pid", "process_id"),
    ("uptime", "uptime_in_seconds"),
    ("rusage_user", "used_cpu_user"),
    ("rusage_system", "used_cpu_sys"),
    ("max_connections", "maxclients"),
    ("curr_connections", "connected_clients"),
    ("total_connections", "total_connections_received"),
    ("rejected_connections", "rejected_connections"),
    ("get_hits", "keyspace_hits"),
    ("get_misses", "keyspace_misses"),
    ("bytes_read", "total_net_input_bytes"),
    ("bytes_written", "total_net_output_bytes"),
    ("bytes", "used_memory"),
    ("limit_maxbytes", "maxmemory"),
    ("evictions", "evicted_keys"),
];
const SETTINGS: [(&str, &str); 2] = [("maxbytes", "maxmemory"), ("maxconns", "maxclients")];

/// A request that has counters.
#[derive(Clone, Copy, Debug)]
pub(super) enum Counted {
    Set,
    Cas,
    Touch,
    Delete,
    Incr,
    Decr,
    Flush,
}

const fn place(name: &str) -> usize {
    let mut at = 0;
    while !COUNTERS[at].eq_ignore_ascii_case(name) {
        at += 1;
    }
    at
}

impl Counted {
    /// The counters that rise for a text reply with this first byte.
    /// N begins `NF`, `NS` and their long forms, E `EX` and `EXISTS`, and C an error.
    pub(super) fn counters(self, first: Option<u8>) -> &'static [usize] {
        macro_rules! places {
            ($($name:literal),*) => { const { &[$(place($name)),*] } };
        }
        match (self, first) {
            (_, Some(b'C')) | (Counted::Delete | Counted::Incr | Counted::Decr, Some(b'E')) => &[],
            (Counted::Set, Some(b'N' | b'E')) => places!("cmd_set"),
            (Counted::Set, _) => places!("cmd_set", "total_items"),
            (Counted::Cas, Some(b'N')) => places!("cmd_set", "cas_misses"),
            (Counted::Cas, Some(b'E')) => places!("cmd_set", "cas_badval"),
            (Counted::Cas, _) => places!("cmd_set", "cas_hits", "total_items"),
            (Counted::Touch, None | Some(b'N')) => places!("cmd_touch", "touch_misses"),
            (Counted::Touch, _) => places!("cmd_touch", "touch_hits"),
            (Counted::Delete, Some(b'N')) => places!("delete_misses"),
            (Counted::Delete, _) => places!("delete_hits"),
            (Counted::Incr, Some(b'N')) => places!("incr_misses"),
            (Counted::Incr, _) => places!("incr_hits"),
            (Counted::Decr, Some(b'N')) => places!("decr_misses"),
            (Counted::Decr, _) => places!("decr_hits"),
            (Counted::Flush, _) => places!("cmd_flush"),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Group {
    General,
    Settings,
    Empty,
}

/// The command for the argument of `stats`.
pub(super) fn command(argument: &[u8]) -> Option<(&'static [&'static [u8]], Group)> {
    Some(match argument {
        b"" => (&[b"info", b"default", b"memcached"], Group::General),
        b"settings" => (&[b"info", b"clients", b"memory"], Group::Settings),
        b"reset" => (&[b"config", b"resetstat"], Group::Empty),
        // There are no slabs.
        b"items" | b"slabs" | b"sizes" | b"conns" => (&[b"ping"], Group::Empty),
        _ => return None,
    })
}

/// Calls `put` with the name and the value of each figure.
pub(super) fn each(group: Group, info: &[u8], database: u8, mut put: impl FnMut(&str, &str)) {
    let info = String::from_utf8_lossy(info);
    let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap_or("0");
    let count = |name| field(name).parse::<u64>().unwrap_or(0);
    match group {
        Group::Empty => {}
        Group::Settings => SETTINGS.iter().for_each(|(name, from)| put(name, field(from))),
        Group::General => {
            let items = field(&format!("db{database}")).strip_prefix("keys=").and_then(|sizes| sizes.split(',').next());
            put("version", VERSION);
            put("time", &(count("server_time_usec") / 1_000_000).to_string());
            put("pointer_size", &usize::BITS.to_string());
            FIELDS.iter().for_each(|(name, from)| put(name, field(from)));
            put("cmd_get", &(count("keyspace_hits") + count("keyspace_misses")).to_string());
            COUNTERS.iter().for_each(|name| put(name, field(&format!("memcached_{name}"))));
            put("curr_items", items.unwrap_or("0"));
        }
    }
}
